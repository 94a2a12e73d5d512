//! The turns in which lagging watches catch up (docs/design/flow-control.md, "Events").

use std::collections::BTreeSet;

use crate::{
    flow::{Admission, FairQueue, Flow},
    request::WatchId,
};

/// The lagging watches that have credit. They take turns by flow.
#[derive(Debug, Default)]
pub(super) struct Runnable {
    /// The queue has each of these, and may also have watches that have ended.
    ids: BTreeSet<WatchId>,
    queue: FairQueue<WatchId>,
}

impl Runnable {
    pub(super) fn insert(&mut self, id: WatchId, flow: Flow) {
        if self.ids.insert(id) {
            self.queue.push(flow, 1, id);
        }
    }

    pub(super) fn remove(&mut self, id: WatchId) {
        if self.ids.remove(&id) && self.ids.is_empty() {
            *self = Self::default();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// Removes and returns the watch whose turn it is.
    pub(super) fn pop(&mut self) -> Option<WatchId> {
        self.queue.separate();
        let ids = &mut self.ids;
        self.queue.pop(|_, id| if ids.remove(id) { Admission::Take } else { Admission::Discard })
    }
}
