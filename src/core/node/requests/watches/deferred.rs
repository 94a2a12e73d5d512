//! The watches that wait for their member to regain its state. `node::requests::restoring` decides
//! when they start.

use super::Watches;
use crate::{
    base::{flow::Flow, op::Identities},
    core::{
        namespace::{Namespace, View},
        request::{Watch, WatchId},
    },
};

#[derive(Debug, Default)]
pub(super) struct Deferred {
    /// The watches that have not started. There are some only just after the node has opened.
    waiting: Vec<(WatchId, Watch, Identities, Flow)>,
    /// The watches that have started since the host last asked, each with its initial tree.
    started: Vec<(WatchId, View)>,
    /// Whether the member has regained its state since it had to wait for it.
    pub(super) is_restored: bool,
}

impl Deferred {
    pub(super) fn remove(&mut self, id: WatchId) {
        self.waiting.retain(|(waiting, ..)| *waiting != id);
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = WatchId> {
        self.waiting.iter().map(|(id, ..)| *id)
    }

    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }
}

impl Watches {
    /// Adds a watch that starts at the next [`start_deferred`](Self::start_deferred).
    #[cfg(feature = "driver")]
    pub(crate) fn defer(&mut self, id: WatchId, watch: Watch, identities: Identities, flow: Flow) {
        self.deferred.waiting.push((id, watch, identities, flow));
    }

    /// Starts the deferred watches from the present state.
    pub(crate) fn start_deferred(&mut self, namespace: &Namespace, is_provisional: bool) {
        for (id, watch, identities, flow) in std::mem::take(&mut self.deferred.waiting) {
            self.deferred.started.push((id, namespace.view().seen_by(identities.clone())));
            self.insert(id, watch, identities, namespace.zxid(), flow, namespace);
            self.cursors.get_mut(&id).expect("it was just inserted").is_provisional =
                is_provisional;
        }
    }

    /// Lets the provisional watches report events, because all further changes are new. One that
    /// lags must first get through the old changes without an event.
    pub(crate) fn confirm_provisional(&mut self) {
        self.deferred.is_restored = true;
        for cursor in self.cursors.values_mut() {
            cursor.is_provisional &= cursor.lags;
        }
    }

    /// Takes the deferred watches that have started, each with the tree from which it did. Their
    /// owners must get that before any of their events.
    #[cfg(feature = "driver")]
    pub(crate) fn take_started(&mut self) -> Vec<(WatchId, View)> {
        std::mem::take(&mut self.deferred.started)
    }
}
