//! The queue through which all writes of a service pass, in call order (docs/design/service.md,
//! "Writes").
//!
//! Callers append to the [`Intake`]. In its turns, the host moves those writes to the [`Pipeline`],
//! which sends and retries them. The queue is registered with the host only while a write is
//! unresolved, so that an idle queue does not keep its service alive.
//!
//! The host takes writes from the queue in its turns, in bounded batches, and hands each result
//! straight back to the queue. The writes bypass the mailbox, and also the session's
//! `RefusalGate`s. A result that the application never reads thus holds up no later write.
//!
//! A turn handles the mailbox before the queue, so that no write overtakes an earlier call, such as
//! the release of a lock.
//!
//! The queue enforces its own deadlines. Those also apply while the disk hangs or the member has no
//! `Node`, because the queue outlasts a node that is replaced, as in the repair of a store.

mod guard;
mod pipeline;
mod reads;
mod withdrawal;
mod write;

use std::{
    mem,
    sync::Arc,
    task::{Wake, Waker},
};

use parking_lot::{Mutex, MutexGuard};

pub(super) use self::{guard::unchanged, withdrawal::WithdrawOnDrop, write::WriteOrigin};
use self::{
    pipeline::Pipeline, reads::ReadRequest, withdrawal::WritePosition, write::ServiceWrite,
};
use super::inner::Inner;
use crate::{
    base::{mutant::Mutant, op::Txn},
    client::{
        Completion, Error, NodeGone, Written,
        state::writes::{Outlet, WriteQueue},
    },
    core::session::write_order::QUEUED_MAX,
    sys::task::WakeOnDrop,
};

/// The two sides of a service's write queue. They have separate locks, so that a caller never waits
/// while the host sends.
#[derive(Default)]
pub(super) struct Writes {
    intake: Mutex<Intake>,
    /// The host's side of the queue. Only the host locks it, and it does so before locking
    /// `intake`.
    pipeline: Mutex<Pipeline>,
}

/// The callers' side of the queue.
#[derive(Default)]
struct Intake {
    /// The entries that the host has not moved to the pipeline yet.
    arrivals: Vec<Arrival>,
    /// The number of writes in the pipeline.
    accepted: usize,
    /// Whether the queue is registered with the host, which is the case while any write is
    /// unresolved.
    is_registered: bool,
}

enum Arrival {
    Write(Box<ServiceWrite>),
    /// Sent when all earlier writes are resolved.
    Read(Box<ReadRequest>),
    /// Called when all earlier writes are resolved.
    Callback(Callback),
    /// The earlier write at this position is no longer wanted.
    Withdrawal(Arc<WritePosition>),
}

type Callback = Box<dyn FnOnce() + Send>;

impl Writes {
    /// Returns the number of unresolved writes.
    pub(super) fn len(&self) -> usize {
        self.intake.lock().len()
    }
}

impl Intake {
    fn len(&self) -> usize {
        self.accepted + self.arrivals.len()
    }
}

impl Inner {
    /// Queues a write.
    pub(super) fn write(self: &Arc<Self>, origin: WriteOrigin, txn: Txn) -> Completion<()> {
        let (completion, promise) = self.client.decoding(|result: Result<_, _>| result.map(drop));
        self.push_write(ServiceWrite::new(origin, txn, promise));
        completion
    }

    /// Queues a transaction, and returns its result.
    pub(super) fn txn(self: &Arc<Self>, origin: WriteOrigin, txn: Txn) -> Completion<Written> {
        let (completion, promise) = self.client.promise();
        self.push_write(ServiceWrite::new(origin, txn, promise));
        completion
    }

    /// Calls `callback` once all earlier writes are resolved.
    pub(super) fn after_writes(&self, callback: impl FnOnce() + Send + 'static) {
        let intake = self.writes.intake.lock();
        if intake.is_registered {
            self.push(intake, Arrival::Callback(Box::new(callback)));
        } else {
            drop(intake);
            callback();
        }
    }

    /// Completes once all earlier writes are resolved.
    pub(super) fn flush(&self) -> Completion<()> {
        let (flushed, promise) = self.client.promise();
        self.after_writes(|| promise.fill(Ok(())));
        flushed
    }

    /// Appends a write and registers the queue with the host, or fails the write at once.
    fn push_write(self: &Arc<Self>, write: ServiceWrite) {
        let write = Box::new(write);
        let mut intake = self.writes.intake.lock();
        // The last arm registers the queue with the host, which fails if the host has stopped.
        let admitted = match self.check_open() {
            // A closed service still takes the writes of a term, because a job may save its
            // progress while the shutdown waits for it.
            Err(closed) if write.term().is_none() => Err(closed),
            _ if intake.len() >= QUEUED_MAX => Err(Error::Full { max: QUEUED_MAX }),
            _ if intake.is_registered => Ok(()),
            _ => self.client.shared().writes.insert(self.id, self.clone()),
        };
        if let Err(error) = admitted {
            drop(intake);
            // The caller does not have the completion yet, so there is no task to wake.
            write.resolve(Err(error), &mut Vec::new());
            return;
        }
        intake.is_registered = true;
        self.push(intake, Arrival::Write(write));
    }

    /// Appends an entry, and releases the lock.
    fn push(&self, mut intake: MutexGuard<'_, Intake>, arrival: Arrival) {
        intake.arrivals.push(arrival);
        let is_first = intake.arrivals.len() == 1;
        drop(intake);
        // If there are earlier arrivals, the host has already been woken for them.
        if is_first {
            self.wake_writes();
        }
    }

    /// Asks the host to advance this queue in its next turn.
    fn wake_writes(&self) {
        self.client.shared().writes.wake(self.id);
    }

    /// Ends each call of `advance` or `respond`. Runs the callbacks that are due, and publishes the
    /// length of the pipeline to the callers. Unregisters the queue if it is now empty.
    fn finish_step(&self, pipeline: &mut Pipeline) {
        pipeline.release_waiters(&self.client);
        let mut intake = self.writes.intake.lock();
        intake.accepted = pipeline.len();
        if intake.len() == 0 && intake.is_registered {
            intake.is_registered = false;
            self.client.shared().writes.remove(self.id);
        }
    }
}

impl WriteQueue for Inner {
    fn accept(&self) {
        let mut pipeline = self.writes.pipeline.lock();
        let mut intake = self.writes.intake.lock();
        let mut arrivals = mem::take(&mut intake.arrivals);
        // The writes must stay counted while they move. `finish_step` sets the exact number.
        intake.accepted += arrivals.len();
        drop(intake);
        if Mutant::WritesOvertake.active() {
            arrivals.reverse();
        }
        pipeline.accept(arrivals, &self.client);
    }

    /// Sends the writes that are ready through `outlet`. Returns the number that have failed.
    fn advance(self: Arc<Self>, outlet: Outlet<'_>) -> usize {
        // It is declared first, so that the callers are woken once the queue is unlocked.
        let mut wakers = WakeOnDrop::default();
        let mut pipeline = self.writes.pipeline.lock();
        let failed = pipeline.advance(&self, outlet, &mut wakers.0);
        self.finish_step(&mut pipeline);
        failed
    }

    /// Passes on the result for the write at `position`, which is its number in the queue.
    fn respond(&self, position: u64, result: Result<Written, Error>, wakers: &mut Vec<Waker>) {
        let mut pipeline = self.writes.pipeline.lock();
        pipeline.respond(self, position, result, wakers);
        // If no write and no callback is left, no further turn is needed. A callback that is due
        // runs in `finish_step` below, but still counts as work: it may make a call, which the host
        // handles only in a further turn.
        if pipeline.has_work() {
            self.wake_writes();
        }
        self.finish_step(&mut pipeline);
    }

    /// Fails all writes, because the host has stopped for good.
    fn end(&self, gone: &NodeGone) {
        let Intake { arrivals, .. } = mem::take(&mut *self.writes.intake.lock());
        let mut pipeline = mem::take(&mut *self.writes.pipeline.lock());
        pipeline.accept(arrivals, &self.client);
        pipeline.end(gone, &self.client);
    }
}

/// The pipeline uses its service as the waker for its next timeout or retry, and for the changes of
/// a session.
impl Wake for Inner {
    fn wake(self: Arc<Self>) {
        self.wake_writes();
    }
}
