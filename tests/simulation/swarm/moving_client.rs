//! A client that moves between members, and carries the last zxid that it has seen. Its watch must
//! resume without a gap, and its reads must not go back in time.
//!
//! There is one such client in a run. Its position is in the shared `Journal`, and each worker has
//! a `MovingClient`, which takes it over at random times. One stay on a member is a *visit*. The
//! reads are not tied to a visit: any worker makes them, with the last acknowledged write as their
//! minimum.

use std::{
    task::{Context, Poll, Waker},
    time::Duration,
};

use crate::{
    base::{id::Zxid, op::Filter, path::Path},
    client::{Answer, Completion, Watcher},
    core::{node::ReadOp, request::Consistency},
    sim::Instance,
};

use super::journal::Journal;

/// One member's state for the moving client.
#[derive(Debug, Default)]
pub(super) struct MovingClient {
    /// The number of the client's last visit to this member.
    visit: u64,
    /// The time at which the client next moves to this member.
    next_at: Option<Duration>,
    /// The watch of the current visit. It is `Err` while the registration is pending.
    watch: Option<Result<Watcher, Completion<Watcher>>>,
    /// Pending reads, each with the minimum zxid that it must reflect.
    reads: Vec<(Zxid, Completion<Answer>)>,
}

/// The state that the client carries between members.
#[derive(Debug, Default)]
pub(super) struct ClientPosition {
    /// The number of visits so far.
    visits: u64,
    /// The zxid up to which its watch has delivered everything, or `None` if it must start over.
    told: Option<Zxid>,
    /// The last write that the client knows of.
    pub(super) last_write: Zxid,
}

impl MovingClient {
    /// Starts a visit if one is due, and checks the events and responses that have arrived.
    pub(super) fn poll(&mut self, journal: &mut Journal, at: &mut Instance<'_>) {
        let arrives = self.next_at.is_some_and(|next| at.now >= next);
        // The first poll only schedules the first visit.
        if arrives || self.next_at.is_none() {
            self.next_at = Some(at.now + at.rng.exponential(AWAY));
        }
        if arrives {
            journal.client_position.visits += 1;
            self.visit = journal.client_position.visits;
            let everything = Filter::Subtree(Path::root());
            self.watch = Some(Err(at.client.watch(everything, journal.client_position.told)));
        }
        if self.visit == journal.client_position.visits {
            self.watch(journal);
        } else {
            // The client now receives its events from another member.
            self.watch = None;
        }
        self.reads.retain_mut(|(last_write, read)| match read.try_take() {
            None => true,
            Some(answer) => {
                if let Some(answer) = answer.ok().filter(|answer| answer.zxid < *last_write) {
                    let why = format!(
                        "{} read at {}, before the requested {last_write}",
                        at.node, answer.zxid
                    );
                    journal.broken("reads after", why);
                }
                false
            }
        });
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.reads.is_empty()
    }

    /// Reads a state at least as new as the last write that the client knows of.
    pub(super) fn read(&mut self, journal: &Journal, at: &Instance<'_>) {
        if self.reads.len() < IN_FLIGHT_MAX {
            let last_write = journal.client_position.last_write;
            let read =
                at.client.read(ReadOp::Exists(Path::root()), Consistency::AtLeast(last_write));
            self.reads.push((last_write, read));
        }
    }

    /// Passes the deliveries to the checker. A watch that resumes continues the same stream there,
    /// so a gap between two visits is detected.
    fn watch(&mut self, journal: &mut Journal) {
        let mut watcher = match self.watch.take() {
            Some(Ok(watcher)) => watcher,
            Some(Err(mut arming)) => match arming.try_take() {
                None => {
                    self.watch = Some(Err(arming));
                    return;
                }
                Some(Ok(watcher)) => {
                    // A watch that does not resume starts a new stream, at the zxid of its view.
                    if journal.client_position.told.is_none() {
                        let now = watcher.view().zxid();
                        journal.client_position.told = Some(now);
                        journal.watches.armed(NAME, now);
                    }
                    watcher
                }
                // The history is no longer retained, or this member has not reached that zxid in
                // time.
                Some(Err(_)) => {
                    journal.client_position.told = None;
                    return;
                }
            },
            None => return,
        };
        let mut context = Context::from_waker(Waker::noop());
        loop {
            match watcher.poll_next(&mut context) {
                Poll::Pending => break,
                Poll::Ready(Some(Ok(changes))) => {
                    journal.client_position.told = Some(changes.zxid);
                    if let Err(why) = journal.watches.told(NAME, &changes) {
                        journal.broken("watches", why);
                    }
                }
                // The watch has failed or ended, so the next visit starts over.
                Poll::Ready(_) => {
                    journal.client_position.told = None;
                    return;
                }
            }
        }
        self.watch = Some(Ok(watcher));
    }
}

/// The name of the client's watch, on any member.
const NAME: &str = "the moving client's watch";
/// The mean time until the client returns to a member.
const AWAY: Duration = Duration::from_secs(4);
/// The most pending reads of one worker.
const IN_FLIGHT_MAX: usize = 3;
