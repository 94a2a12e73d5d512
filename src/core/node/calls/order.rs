//! The calls that take turns with the writes: reads, and the starts and releases of claims.
//!
//! A read waits until the earlier writes are resolved, and later writes wait for its answer. The
//! other steps wait only until the earlier writes are sent, because the session keeps them in order
//! from then on.

use std::{collections::VecDeque, mem, time::Duration};

use super::{ByNumber, Calls, Event, numbers, routing::Waiter};
use crate::core::{
    node::Node,
    request::{Caller, Consistency, Read, ReadOp, ReadOutcome, SessionEndpoint},
    session::Error,
};

#[derive(Default)]
pub(super) struct Order {
    /// The steps that wait for their turn, with their positions.
    steps: VecDeque<(u64, Step)>,
    /// The unanswered reads. The step of one that has ended is skipped.
    reads: ByNumber<PendingRead>,
    /// The number of those that have had their turn.
    begun_reads: usize,
    /// The reads that have a timeout, earliest first. An entry may outlast its read.
    deadlines: VecDeque<(Duration, u64)>,
    /// The reads that have failed for a transient cause, and wait for the next tick.
    refused: Vec<u64>,
    /// The reads to send again.
    repeats: Vec<u64>,
}

#[derive(Clone, Copy)]
enum Step {
    Read(u64),
    StartClaim(u64),
    Release(u64),
}

struct PendingRead {
    /// A barrier is the read with which a watch starts.
    op: ReadOp,
    has_begun: bool,
    /// The last transient error, which explains a timeout.
    obstacle: Option<Error>,
}

impl Order {
    pub(super) fn len(&self) -> usize {
        self.steps.len() + self.begun_reads
    }

    /// Returns whether the write at `position` must wait for an earlier step.
    pub(super) fn holds_up(&self, position: u64) -> bool {
        self.begun_reads > 0 || self.steps.front().is_some_and(|&(first, _)| first < position)
    }

    /// Forgets a read, whose response is then ignored.
    pub(super) fn remove_read(&mut self, call: u64) -> Option<Option<Error>> {
        let read = self.reads.remove(&call)?;
        self.begun_reads -= usize::from(read.has_begun);
        while self.deadlines.front().is_some_and(|(_, call)| !self.reads.contains_key(call)) {
            self.deadlines.pop_front();
        }
        Some(read.obstacle)
    }
}

impl Calls {
    pub(super) fn queue_timed_read(&mut self, call: u64, op: ReadOp) {
        self.order.deadlines.push_back((self.elapsed.saturating_add(self.request_timeout), call));
        self.queue_read(call, op);
    }

    pub(super) fn queue_read(&mut self, call: u64, op: ReadOp) {
        self.order.reads.insert(call, PendingRead { op, has_begun: false, obstacle: None });
        self.order.steps.push_back((call, Step::Read(call)));
    }

    pub(super) fn queue_claim(&mut self, call: u64) {
        self.order.steps.push_back((call, Step::StartClaim(call)));
    }

    pub(super) fn queue_release(&mut self, call: u64) {
        let position = self.next_number();
        self.order.steps.push_back((position, Step::Release(call)));
    }

    /// Takes the steps whose turn has come. Returns whether there were any.
    pub(super) fn take_steps(&mut self, node: &mut Node) -> bool {
        let has_repeats = !self.order.repeats.is_empty();
        for call in mem::take(&mut self.order.repeats) {
            self.send_read(call, node);
        }
        let waiting = self.order.steps.len();
        while let Some(&(position, step)) = self.order.steps.front() {
            let is_earlier = |write: Option<u64>| write.is_some_and(|write| write < position);
            let must_wait = match step {
                Step::Read(call) => {
                    self.order.reads.contains_key(&call) && is_earlier(self.writes.oldest())
                }
                // A later call for the same path must follow the delete, which needs that result.
                Step::Release(call) if self.is_creating(call) => true,
                Step::StartClaim(_) | Step::Release(_) => {
                    self.order.begun_reads > 0 || is_earlier(self.writes.oldest_unsent())
                }
            };
            if must_wait {
                break;
            }
            self.order.steps.pop_front();
            match step {
                Step::Read(call) => self.send_read(call, node),
                Step::StartClaim(call) => self.claim_may_start(call),
                Step::Release(call) => {
                    self.start_claim_release(call);
                    self.start_lease_release(call, position);
                    // The next step must not overtake the requests of this one.
                    break;
                }
            }
        }
        has_repeats || self.order.steps.len() < waiting
    }

    fn send_read(&mut self, call: u64, node: &mut Node) {
        let Some(read) = self.order.reads.get_mut(&call) else { return };
        self.order.begun_reads += usize::from(!mem::replace(&mut read.has_begun, true));
        let caller = Caller::Plain(self.options.identities.clone());
        let read = Read { caller, op: read.op.clone(), consistency: Consistency::Linearizable };
        match SessionEndpoint::read(node, read) {
            Ok(ticket) => self.routes.expect(ticket, None, Waiter::Read(call)),
            Err(error) => self.read_answered(call, Err(error.into())),
        }
    }

    pub(super) fn read_answered(&mut self, call: u64, result: Result<ReadOutcome, Error>) {
        let Some(read) = self.order.reads.get_mut(&call) else { return };
        if let Some(error) = result.as_ref().err().filter(|error| error.is_transient()) {
            read.obstacle = Some(error.clone());
            self.order.refused.push(call);
            return;
        }
        let is_of_watch = read.op == ReadOp::Barrier;
        self.order.remove_read(call);
        match result {
            result if is_of_watch => self.watch_may_start(call, result.map(drop)),
            Ok(ReadOutcome::Node { data, stat }) => {
                self.emit(call, |call| Event::Value { call, znode: Some((data, stat)) });
            }
            Ok(ReadOutcome::View(view)) => self.emit(call, |call| Event::Loaded { call, view }),
            Ok(_) => self.fail(call, Error::unexpected_read_response()),
            Err(error) if error.is_no_node() => {
                self.emit(call, |call| Event::Value { call, znode: None });
            }
            Err(error) => self.fail(call, error),
        }
    }

    pub(super) fn tick_reads(&mut self) {
        self.order.repeats.append(&mut self.order.refused);
    }

    /// Fails the reads whose deadline has passed.
    pub(super) fn expire_reads(&mut self, timed_out: &dyn Fn() -> Error) {
        while let Some(&(at, call)) = self.order.deadlines.front() {
            if at > self.elapsed {
                return;
            }
            self.order.deadlines.pop_front();
            if let Some(obstacle) = self.order.remove_read(call) {
                self.fail(call, obstacle.unwrap_or_else(timed_out));
            }
        }
    }

    /// Fails all reads. Those of watches must have been removed.
    pub(super) fn end_reads(&mut self, error: &Error) {
        for call in numbers(&mem::take(&mut self.order).reads, |_| true) {
            self.fail(call, error.clone());
        }
    }
}
