//! A workload that writes numbered items in one session, several at a time.
//!
//! Each item is a sequential child of `QUEUE`, and has the writer's name and its number as its
//! data. At the end, `Journal` checks that the items were created exactly once, and in the order of
//! their numbers. A refused item is written again under the same number, so the numbers have no
//! gaps. This file also checks that a local read in the session comes after the session's earlier
//! writes.

use std::collections::VecDeque;

use crate::{
    base::{
        op::{CreateMode, Stat},
        path::Path,
    },
    client::{Completion, Error, Session, SessionKey, Written},
    core::request::{Consistency, RequestError, Unknown},
    sim::check::ExactlyOnce,
};

use super::{
    journal::{Journal, QUEUE},
    limits::SESSION_BYTES_MAX,
};

/// The items of one session.
#[derive(Debug)]
pub(super) struct Queue {
    /// The writer's name, which is unique to one attachment of the session.
    pub(super) name: String,
    key: SessionKey,
    /// The number of the next item.
    next: u64,
    /// The pending writes with their numbers, oldest first.
    out: VecDeque<(u64, Completion<Written>)>,
    /// A pending read of the queue, with the last item written before it.
    look: Option<(u64, Completion<Option<Stat>>)>,
    /// The first refused item, from which writing continues once all later items have their
    /// responses.
    refused: Option<u64>,
    /// The number of refusals that any workload of the session had read when the last item was
    /// written.
    refusals: u64,
    /// Whether an item has an unknown outcome, after which no more are written.
    over: bool,
}

impl Queue {
    pub(super) fn new(name: String, key: SessionKey) -> Self {
        Self {
            name,
            key,
            next: 1,
            out: VecDeque::new(),
            look: None,
            refused: None,
            refusals: 0,
            over: false,
        }
    }

    /// Writes three items at once. The second is refused if the first is still pending, because
    /// together they exceed the session's limit. The third must then fail too.
    pub(super) fn push_large(&mut self, session: &Session, queued: &mut ExactlyOnce) {
        [0, LARGE_BYTES, 0].into_iter().for_each(|bytes| self.push(session, bytes, queued));
    }

    /// Writes the next item with `bytes` of padding, if there is capacity.
    pub(super) fn push(&mut self, session: &Session, bytes: usize, queued: &mut ExactlyOnce) {
        if self.over || self.refused.is_some() || self.out.len() >= IN_FLIGHT_MAX {
            return;
        }
        // After a refusal, a session fails its later writes until the application has read that
        // refusal. If another workload has read one, a new item could overtake pending items that
        // have failed.
        let refusals = session.cell().refusals_seen();
        if refusals != self.refusals && !self.out.is_empty() {
            return;
        }
        self.refusals = refusals;
        // This number may have been refused before. The checker must allow it to take effect this
        // time.
        queued.asked_again(&self.name, self.next);
        let prefix = Path::sequential_prefix(&format!("{QUEUE}/i-")).expect("valid");
        let data = format!("{} {} {}", self.name, self.next, ".".repeat(bytes));
        let create = session.create_sequential(prefix, data, CreateMode::PersistentSequential);
        self.out.push_back((self.next, create));
        if self.look.is_none() {
            let path: Path = QUEUE.parse().expect("valid");
            self.look = Some((self.next, session.exists(&path, Consistency::Local)));
        }
        self.next += 1;
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.out.is_empty() || self.look.is_some()
    }

    /// Collects responses, and returns the writes that took effect.
    pub(super) fn poll(&mut self, journal: &mut Journal) -> Vec<Written> {
        let mut made = Vec::new();
        while let Some((number, write)) = self.out.front_mut() {
            let number = *number;
            let Some(answer) = write.try_take() else {
                break;
            };
            self.out.pop_front();
            journal.answered += 1;
            match answer {
                Ok(written) => {
                    journal.queued.acknowledged(&self.name, number);
                    // `moves` checks that no write of an earlier attachment follows one of a later
                    // attachment.
                    let zxid = written.stat().map_or(written.zxid, |stat| stat.czxid);
                    journal.moves.wrote(self.key.session, self.key.epoch, zxid);
                    made.push(written);
                }
                // This error means that the member has skipped the write with a snapshot that lacks
                // its response. That is a bug, because the cluster retains every response that a
                // live attachment has not received.
                Err(Error::Request(RequestError::Unknown(Unknown::SnapshotInstalled))) => {
                    let name = &self.name;
                    journal.broken(
                        "replies",
                        format!("the reply to write {number} of {name} is gone"),
                    );
                }
                // The item may exist, and later items would have to be ordered after it.
                Err(error) if error.outcome_unknown() => self.over = true,
                Err(_) => {
                    journal.queued.refused(&self.name, number);
                    self.refused = self.refused.or(Some(number));
                }
            }
        }
        if let Some((after, answer)) = self.look.take() {
            self.looked(after, answer, journal);
        }
        if self.out.is_empty() {
            if let Some(number) = self.refused.take() {
                self.next = number;
                // The read was requested before these numbers are reused, so it need not follow the
                // new writes.
                self.look = None;
            }
        }
        made
    }

    /// Checks that the read `look`, which was requested behind item `after`, is not answered before
    /// any item up to that one.
    fn looked(&mut self, after: u64, mut look: Completion<Option<Stat>>, journal: &mut Journal) {
        // The oldest write without a response. The read must not be answered before it.
        let first = self.out.front().map_or(u64::MAX, |(number, _)| *number);
        match look.try_take() {
            None => self.look = Some((after, look)),
            Some(Ok(_)) if first <= after => {
                let name = &self.name;
                let why = format!("{name} reads behind write {after}, before {first}");
                journal.broken("own writes", why);
            }
            Some(_) => {}
        }
    }
}

/// The limit on the pending writes of one queue.
const IN_FLIGHT_MAX: usize = 6;
/// The padding of an item that, with any other pending write, exceeds the session's limit on
/// pending bytes.
const LARGE_BYTES: usize = SESSION_BYTES_MAX;
