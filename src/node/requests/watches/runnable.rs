//! The turns in which lagging watches catch up (docs/design/flow-control.md, "Events").

use std::collections::{BTreeSet, VecDeque};

use crate::{
    flow::{Admission, FairQueue, Flow},
    request::WatchId,
};

/// The lagging watches that have credit. Those of claims go first, and the others by flow.
#[derive(Debug, Default)]
pub(super) struct Runnable {
    /// The queues have each of these, and may also have watches that have ended.
    ids: BTreeSet<WatchId>,
    claims: VecDeque<WatchId>,
    others: FairQueue<WatchId>,
}

/// The place of a watch in the turns.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Lane {
    /// Its holder goes on renewing until the watch tells it that its claim is gone.
    #[cfg_attr(not(feature = "driver"), allow(dead_code, reason = "only recipes have claims"))]
    Claim,
    Of(Flow),
}

impl Runnable {
    pub(super) fn insert(&mut self, id: WatchId, lane: Lane) {
        match lane {
            _ if !self.ids.insert(id) => {}
            Lane::Claim => self.claims.push_back(id),
            Lane::Of(flow) => self.others.push(flow, 1, id),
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
        while let Some(id) = self.claims.pop_front() {
            if self.ids.remove(&id) {
                return Some(id);
            }
        }
        self.others.separate();
        let ids = &mut self.ids;
        self.others.pop(|_, id| if ids.remove(id) { Admission::Take } else { Admission::Discard })
    }
}
