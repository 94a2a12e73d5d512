//! The write queues of services, which the host drains itself (docs/design/service.md, "Writes").
//!
//! They are listed here, and not in the dispatcher, because their writes must survive when the
//! member's node is replaced by a new one.
//!
//! A queue is *listed* while it has unresolved writes, and *woken* while it needs the host's next
//! turn.

use std::{
    mem,
    sync::{Arc, Weak},
    task::Waker,
};

use parking_lot::Mutex;

use crate::{
    base::{collections::SlabMap, op::Txn},
    client::state::session::SessionCell,
    core::session::{Error, NodeGone, written::Written},
    sys::task::HostSignal,
};

/// A service's queue of writes, as its host sees it. The queue alone decides their order.
pub(crate) trait WriteQueue: Send + Sync {
    /// Moves the writes that callers have queued to the host's side, so that the next `advance` may
    /// send them.
    fn accept(&self);

    /// Sends the writes that may be sent now, and fails those that have waited for too long.
    /// Returns the number that have failed.
    fn advance(self: Arc<Self>, outlet: Outlet<'_>) -> usize;

    /// Handles the result of the write at `position`, and adds the callers to wake to `wakers`.
    fn respond(&self, position: u64, result: Result<Written, Error>, wakers: &mut Vec<Waker>);

    /// Fails all writes, because the host has stopped for good.
    fn end(&self, gone: &NodeGone);
}

/// The destination of a queue's writes in one turn.
pub(crate) enum Outlet<'a> {
    /// The host takes writes, through this function.
    Open(Submit<'a>),
    /// The host takes no input, for this reason.
    Blocked(&'a Error),
}

/// A function that submits a write, or returns its refusal.
type Submit<'a> = &'a mut dyn FnMut(&Arc<SessionCell>, Txn, QueuedWrite) -> Result<(), Error>;

/// The recipient of a write's result.
pub(crate) struct QueuedWrite {
    /// Weak, so that a write that has timed out does not keep its service's session open.
    pub(crate) queue: Weak<dyn WriteQueue>,
    /// The number of the write in its queue.
    pub(crate) position: u64,
}

impl QueuedWrite {
    pub(crate) fn respond(self, result: Result<Written, Error>, wakers: &mut Vec<Waker>) {
        if let Some(queue) = self.queue.upgrade() {
            queue.respond(self.position, result, wakers);
        }
    }
}

/// The queues that have unresolved writes. Being listed keeps a service alive.
pub(crate) struct WriteQueues {
    state: Mutex<QueuesState>,
    signal: Arc<HostSignal>,
}

#[derive(Default)]
struct QueuesState {
    /// The queues by the id of their service. The flag tells whether the queue is in `woken`.
    listed: SlabMap<u64, (Arc<dyn WriteQueue>, bool)>,
    /// The queues that must be advanced, in the order in which they were woken. Some may have been
    /// removed since.
    woken: Vec<u64>,
    /// The reason why the host has stopped for good, once it has.
    gone: Option<NodeGone>,
}

impl WriteQueues {
    pub(crate) fn new(signal: Arc<HostSignal>) -> Self {
        Self { state: Mutex::default(), signal }
    }

    /// Lists a queue. Fails if the host has stopped.
    pub(crate) fn insert(&self, id: u64, queue: Arc<dyn WriteQueue>) -> Result<(), Error> {
        let mut state = self.state.lock();
        if let Some(gone) = &state.gone {
            return Err(gone.error_without_effect());
        }
        let before = state.listed.insert(id, (queue, false));
        debug_assert!(before.is_none(), "a queue is listed once");
        Ok(())
    }

    /// Removes a queue that has become idle. The caller must hold a reference to it, because
    /// dropping the last one here would run the service's destructor under the lock.
    pub(crate) fn remove(&self, id: u64) {
        self.state.lock().listed.remove(&id);
    }

    /// Makes the host advance a queue in its next turn.
    pub(crate) fn wake(&self, id: u64) {
        let mut state = self.state.lock();
        let Some((_, is_woken)) = state.listed.get_mut(&id) else { return };
        if !mem::replace(is_woken, true) {
            state.woken.push(id);
        }
        drop(state);
        self.signal.request_turn();
    }

    pub(crate) fn has_woken(&self) -> bool {
        !self.state.lock().woken.is_empty()
    }

    /// Returns the woken queues, which the host must advance in this turn.
    ///
    /// The host calls this before it empties its mailbox, and advances the queues afterwards. So no
    /// write overtakes an earlier call, such as the release of a lock.
    pub(crate) fn accept(&self) -> Vec<Arc<dyn WriteQueue>> {
        let mut state = self.state.lock();
        let QueuesState { listed, woken, .. } = &mut *state;
        let mut queues = Vec::new();
        for id in woken.drain(..) {
            let Some((queue, is_woken)) = listed.get_mut(&id) else { continue };
            // The id can be in the list twice, if the queue was removed and listed again.
            if mem::take(is_woken) {
                queues.push(Arc::clone(queue));
            }
        }
        drop(state);

        // The lock is released first, because the application's threads take a queue's own lock
        // before this one, and the opposite order could deadlock.
        for queue in &queues {
            queue.accept();
        }
        queues
    }

    /// Enforces the deadlines of the woken queues while the host takes no input. They stay woken.
    /// Returns the number of writes that have failed.
    pub(crate) fn give_up(&self, why: &Error) -> usize {
        let mut state = self.state.lock();
        let QueuesState { listed, woken, .. } = &mut *state;
        // The list must not grow while nothing drains it.
        woken.retain(|id| listed.contains_key(id));
        woken.sort_unstable();
        woken.dedup();
        let queues: Vec<_> = woken.iter().map(|id| Arc::clone(&listed[id].0)).collect();
        drop(state);

        for queue in &queues {
            queue.accept();
        }
        let mut failed = 0;
        for queue in queues {
            failed += queue.advance(Outlet::Blocked(why));
        }
        failed
    }

    /// Fails all writes, and accepts no more.
    pub(crate) fn stop(&self, gone: &NodeGone) {
        let mut state = self.state.lock();
        state.gone.get_or_insert_with(|| gone.clone());
        state.woken.clear();
        let listed = mem::take(&mut state.listed);
        drop(state);
        for (queue, _) in listed.into_values() {
            queue.end(gone);
        }
    }

    #[cfg(all(test, quorate_dev))]
    pub(crate) fn len(&self) -> usize {
        self.state.lock().listed.len()
    }
}
