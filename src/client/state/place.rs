//! The state of a position in the queue of a lock or election, shared by its handle and the host.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::{
    client::{Error, notify::Notify},
    op::OpError,
    request::RequestError,
};

/// The state that the host and the handle of one contender share.
#[derive(Debug)]
pub(crate) struct PlaceCell {
    pub(crate) id: u64,
    pub(in crate::client) phase: Mutex<PlacePhase>,
    /// Whether the handle has left the queue. If so, it is not held, whatever the host reports.
    given_up: AtomicBool,
    /// Notified when the phase changes.
    pub(in crate::client) changed: Notify,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum PlacePhase {
    Waiting(Option<usize>),
    Held,
    Lost,
    Left,
    Failed(OpError),
}

impl PlaceCell {
    pub(crate) fn new(id: u64) -> Self {
        let phase = Mutex::new(PlacePhase::Waiting(None));
        Self { id, phase, given_up: AtomicBool::new(false), changed: Notify::default() }
    }

    pub(in crate::client) fn phase(&self) -> PlacePhase {
        match self.given_up.load(Ordering::Acquire) {
            true => PlacePhase::Left,
            false => self.phase.lock().clone(),
        }
    }

    pub(in crate::client) fn give_up(&self) {
        self.given_up.store(true, Ordering::Release);
        self.changed.notify_all();
    }

    pub(crate) fn set(&self, phase: PlacePhase) {
        *self.phase.lock() = phase;
        self.changed.notify_all();
    }
}

impl PlacePhase {
    /// Returns the error for a failed wait.
    pub(crate) fn error(&self) -> Error {
        match self {
            Self::Failed(error) => Error::Request(RequestError::Op(error.clone())),
            _ => Error::PlaceLost,
        }
    }
}
