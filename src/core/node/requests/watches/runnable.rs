//! The order in which lagging watches catch up (docs/design/flow-control.md, "Events").

use crate::{
    base::{
        collections::SlabSet,
        flow::{FairQueue, Flow, FlowAdmission},
    },
    core::request::WatchId,
};

/// The lagging watches that have credit, and so are *runnable*. Each flow gets an equal share, so
/// that a client with many watches does not delay the watches of other clients.
#[derive(Debug, Default)]
pub(super) struct Runnable {
    /// The runnable watches. `queue` has each of them, and may also have watches that have ended.
    ids: SlabSet<WatchId>,
    queue: FairQueue<WatchId>,
}

impl Runnable {
    /// Queues a watch, unless it is already queued.
    pub(super) fn insert(&mut self, id: WatchId, flow: Flow) {
        if self.ids.insert(id) {
            // Each watch has the same cost, so the flows take turns.
            self.queue.push(flow, 1, id);
        }
    }

    pub(super) fn remove(&mut self, id: WatchId) {
        // The queue keeps the id until `pop` reaches it. If no watch is left, `pop` is not called,
        // so the stale ids are dropped here.
        if self.ids.remove(&id) && self.ids.is_empty() {
            *self = Self::default();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// Removes and returns the next watch to advance.
    pub(super) fn pop(&mut self) -> Option<WatchId> {
        // The queue would otherwise serve the watches in the order of their arrival.
        self.queue.separate_flows();
        let ids = &mut self.ids;
        self.queue
            .pop(|_, id| if ids.remove(id) { FlowAdmission::Take } else { FlowAdmission::Discard })
    }
}
