//! The claims of the sessions that are attached to this member (docs/design/claims.md, "On a
//! member").
//!
//! Invariant: the znode of each tracked claim is in the tree, and its session is attached here. A
//! claim leaves the table, with an update for its holder, in the step that breaks either condition.
//! Checked by `check_claims`.
//!
//! Applying a write costs one lookup in the table for each deleted znode. A renewal costs nothing,
//! because it does not visit the claims.

use std::collections::{HashMap, VecDeque};

use foldhash::fast::FixedState;

#[cfg(any(test, feature = "sim"))]
use crate::base::invariant::{SCAN_MAX, ensure};
use crate::{
    base::{
        collections::{SlabMap, SlabSet},
        id::SessionId,
        mutant::Mutant,
        op::EventKind,
        path::Path,
    },
    core::{
        namespace::{Change, Namespace},
        node::Node,
        request::{Claim, ClaimStatus, WatchId},
    },
};

/// The tracked claims. A znode has at most one, so the limit on ephemeral znodes bounds them.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    /// The claims, by an id from the same counter as those of watches, so that `unwatch` can end
    /// either.
    by_id: SlabMap<WatchId, Claim>,
    /// This map is never iterated, so its order cannot affect a run.
    by_path: HashMap<Path, WatchId, FixedState>,
    by_session: SlabSet<(SessionId, WatchId)>,
    /// The claims that have left the table, until the host takes them.
    updates: VecDeque<(WatchId, ClaimStatus)>,
}

impl Node {
    /// Checks a claim against the tree, and tracks it under the returned id if it is present.
    pub(crate) fn check_and_track_claim(&mut self, claim: Claim) -> (WatchId, ClaimStatus) {
        let id = WatchId(self.pending.take_ticket().0);
        // `pending` knows only the sessions that are attached here. A member that has attached the
        // session has also applied the creation of its claims. Any other member could mistake a
        // claim that it has yet to see for a removed one.
        if self.pending.session(claim.session).is_none() {
            return (id, ClaimStatus::Detached);
        }
        if !is_present(&claim, &self.namespace) {
            return (id, ClaimStatus::Removed);
        }
        self.claims.insert(id, claim);
        (id, ClaimStatus::Present)
    }

    /// Returns whether the claim with this id is still present.
    #[cfg(test)]
    pub(crate) fn tracks_claim(&self, id: WatchId) -> bool {
        self.claims.by_id.contains_key(&id)
    }

    /// Returns whether a claim has ended since the host last took the updates.
    #[cfg(feature = "driver")]
    pub(crate) fn has_claim_updates(&self) -> bool {
        !self.claims.updates.is_empty()
    }

    #[cfg(any(test, feature = "sim"))]
    pub(in crate::core::node) fn check_claims(&self) -> Result<(), String> {
        for claim in self.claims.by_id.values().take(SCAN_MAX) {
            let is_attached = self.pending.session(claim.session).is_some();
            ensure!(is_attached, "{claim:?} is tracked, but its session is not attached");
            ensure!(is_present(claim, &self.namespace), "{claim:?} is tracked, but was removed");
        }
        Ok(())
    }
}

impl Claims {
    /// Ends the claims whose znodes a transaction has deleted. `namespace` has applied `changes`.
    pub(crate) fn record(&mut self, changes: &[Change], namespace: &Namespace) {
        if self.by_id.is_empty() || Mutant::ExtendsRemovedClaim.active() {
            return;
        }
        for change in changes {
            if change.kind != Some(EventKind::Deleted) {
                continue;
            }
            let Some(&id) = self.by_path.get(&change.path) else { continue };
            // A session that has ended is detached next. Reporting its claims as removed would make
            // their holders blame an eviction for the loss.
            if namespace.session(self.by_id[&id].session).is_some() {
                self.end(id, ClaimStatus::Removed);
            }
        }
    }

    /// Ends the claims whose znodes are missing from an installed snapshot. A snapshot replaces the
    /// tree without reporting changes, so [`record`](Self::record) does not see those deletions.
    pub(crate) fn installed(&mut self, namespace: &Namespace) {
        let mut removed = Vec::new();
        for (&id, claim) in &self.by_id {
            if !is_present(claim, namespace) {
                removed.push(id);
            }
        }
        for id in removed {
            self.end(id, ClaimStatus::Removed);
        }
    }

    /// Ends the claims of a session that was detached.
    pub(crate) fn detach(&mut self, session: SessionId) {
        let of_session = (session, WatchId(0))..=(session, WatchId(u64::MAX));
        while let Some(&(_, id)) = self.by_session.range(of_session.clone()).next() {
            self.end(id, ClaimStatus::Detached);
        }
    }

    /// Ends all claims because the node has stopped.
    pub(crate) fn detach_all(&mut self) {
        while let Some(&(session, _)) = self.by_session.first() {
            self.detach(session);
        }
    }

    /// Stops tracking a claim, without an update.
    pub(crate) fn remove(&mut self, id: WatchId) {
        let Some(claim) = self.by_id.remove(&id) else { return };
        self.by_path.remove(&claim.path);
        self.by_session.remove(&(claim.session, id));
    }

    /// Takes the oldest update: the id of a claim that has ended, and the cause.
    #[cfg(feature = "driver")]
    pub(crate) fn next_update(&mut self) -> Option<(WatchId, ClaimStatus)> {
        self.updates.pop_front()
    }

    /// Takes the updates of the claims that `is_own` selects, oldest first.
    pub(crate) fn take_updates(
        &mut self,
        is_own: impl Fn(WatchId) -> bool,
    ) -> Vec<(WatchId, ClaimStatus)> {
        let own = self.updates.iter().copied().filter(|&(id, _)| is_own(id)).collect();
        self.updates.retain(|&(id, _)| !is_own(id));
        own
    }

    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    fn insert(&mut self, id: WatchId, claim: Claim) {
        // Only a faulty client names one znode twice. Keeping both claims would let it grow the
        // table without bound. The first one ends with an update, or its holder would keep working
        // on a claim that is no longer tracked.
        if let Some(&earlier) = self.by_path.get(&claim.path) {
            self.end(earlier, ClaimStatus::Removed);
        }
        self.by_path.insert(claim.path.clone(), id);
        self.by_session.insert((claim.session, id));
        self.by_id.insert(id, claim);
        debug_assert_eq!(self.by_path.len(), self.by_id.len(), "each claim has its own path");
    }

    fn end(&mut self, id: WatchId, status: ClaimStatus) {
        self.remove(id);
        self.updates.push_back((id, status));
    }
}

/// Returns whether the claim's znode exists, belongs to its session, and is not a later znode with
/// the same path.
fn is_present(claim: &Claim, namespace: &Namespace) -> bool {
    namespace.has_owned_since(claim.session, &claim.path, claim.as_of)
}
