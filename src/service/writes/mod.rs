//! The queue through which all writes of a service pass, in call order (docs/design/service.md,
//! "Writes").
//!
//! Callers append to the queue. A task on the host runs the [`Pipeline`], and exists only while a
//! write is unresolved, so that an idle queue does not keep its service alive.

mod creation;
mod pipeline;
mod plan;
mod write;

use std::{
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;

pub(super) use self::{creation::Creation, plan::Plan, write::Origin};
use self::{pipeline::Pipeline, write::Write};
use super::inner::Inner;
use crate::{
    client::{Completion, Error, Written},
    mutant::Mutant,
    op::Txn,
};

#[derive(Default)]
pub(super) struct WriteQueue(Mutex<State>);

#[derive(Default)]
struct State {
    arrivals: Vec<Entry>,
    /// The number of entries in the pipeline.
    accepted: usize,
    is_running: bool,
    waker: Option<Waker>,
    /// The pipeline, while no task runs it.
    parked: Option<Box<Pipeline>>,
}

enum Entry {
    Write(Box<Write>),
    /// Called when all earlier writes are resolved.
    Callback(Callback),
}

type Callback = Box<dyn FnOnce() + Send>;

impl WriteQueue {
    /// Returns the number of unresolved writes.
    pub(super) fn len(&self) -> usize {
        let state = self.0.lock();
        state.accepted + state.arrivals.len()
    }
}

impl Inner {
    /// Queues a write.
    pub(super) fn write(self: &Arc<Self>, origin: Origin, plan: Plan) -> Completion<()> {
        let (completion, promise) = self.client.decoding(|result: Result<_, _>| result.map(drop));
        self.push_write(Write::new(origin, plan, promise));
        completion
    }

    /// Queues a transaction.
    pub(super) fn txn(self: &Arc<Self>, origin: Origin, txn: Txn) -> Completion<Written> {
        let (completion, promise) = self.client.promise();
        self.push_write(Write::new(origin, Plan::Txn(txn), promise));
        completion
    }

    /// Calls `callback` once all earlier writes are resolved. It is dropped if the host stops.
    pub(super) fn after_writes(self: &Arc<Self>, callback: impl FnOnce() + Send + 'static) {
        let is_running = self.writes.0.lock().is_running;
        if is_running {
            self.push(Entry::Callback(Box::new(callback)));
        } else {
            callback();
        }
    }

    /// Completes once all earlier writes are resolved.
    pub(super) fn flush(self: &Arc<Self>) -> Completion<()> {
        let (flushed, promise) = self.client.promise();
        self.after_writes(|| promise.fill(Ok(())));
        flushed
    }

    fn push_write(self: &Arc<Self>, write: Write) {
        match self.check_open() {
            // A job may save its progress while the shutdown waits for it.
            Err(closed) if write.term().is_none() => write.refuse(closed),
            _ if self.writes.len() >= QUEUED_MAX => write.refuse(Error::Full { max: QUEUED_MAX }),
            _ => self.push(Entry::Write(Box::new(write))),
        }
    }

    fn push(self: &Arc<Self>, entry: Entry) {
        let mut state = self.writes.0.lock();
        state.arrivals.push(entry);
        if mem::replace(&mut state.is_running, true) {
            let waker = state.waker.take();
            drop(state);
            waker.into_iter().for_each(Waker::wake);
        } else {
            let pipeline = Some(state.parked.take().unwrap_or_default());
            drop(state);
            self.client.spawn(WriteTask { service: Arc::clone(self), pipeline });
        }
    }
}

/// Runs the pipeline until all writes are resolved.
struct WriteTask {
    service: Arc<Inner>,
    /// `None` once it is parked.
    pipeline: Option<Box<Pipeline>>,
}

impl Future for WriteTask {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Self { service, pipeline: slot } = &mut *self;
        let Some(pipeline) = slot else { return Poll::Ready(()) };
        let mut state = service.writes.0.lock();
        state.waker = Some(cx.waker().clone());
        let mut arrivals = mem::take(&mut state.arrivals);
        state.accepted += arrivals.len();
        drop(state);
        if Mutant::WritesOvertake.active() {
            arrivals.reverse();
        }
        pipeline.advance(service, arrivals, cx);
        let mut state = service.writes.0.lock();
        state.accepted = pipeline.len();
        if state.accepted > 0 || !state.arrivals.is_empty() {
            return Poll::Pending;
        }
        *state = State { parked: slot.take(), ..State::default() };
        Poll::Ready(())
    }
}

impl Drop for WriteTask {
    fn drop(&mut self) {
        if self.pipeline.is_some() {
            // The host has stopped. Dropping the queued writes, outside the lock, fails them.
            let state = mem::take(&mut *self.service.writes.0.lock());
            drop(state);
        }
    }
}

/// The most unresolved writes of one service.
const QUEUED_MAX: usize = 1 << 17;
