//! Lets the endpoint track each contender's own znode, so that the holder learns of its removal
//! before any later renewal (docs/design/claims.md).
//!
//! A contender asks for an ordinary watch on its znode, but a watch can be refused or delayed, and
//! an ACL can hide its event. This file turns that request into a tracked claim, whose status
//! arrives under a [`WatchId`] too.

use super::{ArmedWatch, Reports, Runner, Runners, Standing, refusals::RefusedAction};
use crate::{
    base::{id::Zxid, op::Filter},
    core::{
        request::{Claim, ClaimStatus, SessionEndpoint, WatchId},
        session::routes::RunnerRoutes,
    },
};

impl Runners {
    /// Handles a change in the status of the claim that the runner `id` tracks as `watch`.
    pub(crate) fn claim_updated(&mut self, id: u64, watch: WatchId, status: ClaimStatus) {
        if let Some(runner) = self.running.get_mut(&id) {
            runner.claim_updated(watch, status, &mut self.reports);
            self.dirty.insert(id);
        }
    }
}

impl Runner {
    /// Returns the claim to track in place of a watch, if `filter` selects the znode of this
    /// runner's own contender. `from` is the zxid after which that watch would start.
    pub(super) fn own_claim(&mut self, filter: &Filter, from: Zxid) -> Option<Claim> {
        let contention = self.contention()?;
        if !contention.contender.is_own(filter) {
            return None;
        }
        // The contender's znode was created at or before `from`. A znode that was created later at
        // the same path is therefore not this claim.
        Some(Claim { session: contention.session, path: filter.path().clone(), as_of: from })
    }

    /// Asks the endpoint to track the claim. Returns a refusal, except one by the rate limit, which
    /// is retried at the next tick.
    pub(super) fn track_claim(
        &mut self,
        claim: Claim,
        endpoint: &mut dyn SessionEndpoint,
        routes: &mut dyn RunnerRoutes,
        reports: &mut Reports,
    ) -> Option<RefusedAction> {
        let filter = Filter::Node(claim.path.clone());
        let from = claim.as_of;
        let (id, status) = match endpoint.track_claim(claim) {
            Ok(tracked) => tracked,
            Err(error) => return self.watch_refused(filter, from, error),
        };
        self.watches.push(ArmedWatch { id, filter, from, is_present_claim: false });
        routes.expect_events(id, self.id);
        // A node knows the status at once. A remote client receives it later.
        if let Some(status) = status {
            self.claim_updated(id, status, reports);
        }
        None
    }

    /// Returns whether the endpoint has found the contender's znode, and will report its removal.
    pub(super) fn has_present_claim(&self) -> bool {
        self.watches.iter().any(|watch| watch.is_present_claim)
    }

    /// Records the status of the claim that is tracked as `id`, and reports its removal at once.
    fn claim_updated(&mut self, id: WatchId, status: ClaimStatus, reports: &mut Reports) {
        let Some(watch) = self.watches.iter_mut().find(|watch| watch.id == id) else { return };
        watch.is_present_claim = status == ClaimStatus::Present;
        // Only a removal needs action here. If the claim has ended because its session was
        // detached, `session_over` reports that, with the cause.
        if status != ClaimStatus::Removed {
            return;
        }
        if let Some(contention) = self.contention() {
            contention.contender.own_znode_deleted();
            // The very next output may be a renewal of the session. The holder must not see the
            // extended lease while the claim still looks held, so this cannot wait for the next
            // `pump`, which reports all other changes.
            contention.report(Standing::Lost, reports);
        }
    }
}
