//! The model's additional leases and their ephemeral znodes.

use std::time::Duration;

use super::{Change, Granted, Model};
use crate::base::{
    id::{LeaseId, SessionId},
    op::{LimitName, OpError, Outcome},
};

impl Model {
    /// Returns the lease that will own a new ephemeral znode of `actor`: `lease`, or else the
    /// session's own. Fails for a foreign lease, or if the session may own no more znodes.
    pub(super) fn check_owner(
        &self,
        actor: SessionId,
        lease: Option<LeaseId>,
    ) -> Result<LeaseId, OpError> {
        let lease = lease.unwrap_or(actor.lease());
        if lease != actor.lease() && !self.leases(actor).contains(&lease) {
            return Err(OpError::NoLease { lease });
        }
        let (value, max) = (self.owned(actor).len() as u64 + 1, self.parameters.ephemerals_max);
        match value > max {
            true => Err(OpError::Limit { limit: LimitName::Ephemerals, value, max }),
            false => Ok(lease),
        }
    }

    pub(super) fn revoke(
        &mut self,
        lease: LeaseId,
        actor: Option<SessionId>,
        done: &mut Vec<Change>,
    ) -> Result<Outcome, OpError> {
        let actor = actor.ok_or(OpError::LeaseWithoutSession)?;
        if !self.leases(actor).contains(&lease) {
            return Err(OpError::NoLease { lease });
        }
        // A revocation takes a zxid even if the lease owns no znode. `quiet` marks a transaction
        // that has changed something other than a znode.
        self.quiet = true;
        let changes = self.end_lease(lease);
        let nodes = changes.len() as u64;
        done.extend(changes);
        Ok(Outcome::Revoked { lease, nodes })
    }

    pub(super) fn grant(&mut self, session: SessionId, ttl: Duration) -> Result<Outcome, OpError> {
        for (limit, count, max) in [
            (
                LimitName::SessionLeases,
                self.leases(session).len(),
                self.parameters.session_leases_max,
            ),
            (LimitName::Leases, self.granted.len(), self.parameters.leases_max),
        ] {
            let value = count as u64 + 1;
            if value > max {
                return Err(OpError::Limit { limit, value, max });
            }
        }
        let (min, max) = (self.parameters.ttl_us_min, self.parameters.ttl_us_max);
        let ttl_us = (ttl.as_micros() as u64).clamp(min, max);
        // Sessions and leases take their ids from one sequence.
        let lease = LeaseId::new(self.next_session).unwrap();
        self.next_session += 1;
        // Every deadline has a margin of one tick, because the replicated clock may lag by that
        // much.
        let deadline_us = self.clock_us + self.parameters.tick_us + ttl_us;
        // This is the epoch and the number of the lease's latest keep-alive. A new lease has had
        // none, so it starts at the number 0 of its session's current epoch.
        let heard = (self.sessions[&session].epoch, 0);
        self.granted.insert(lease, Granted { session, ttl_us, deadline_us, heard });
        Ok(Outcome::Granted { lease, ttl: Duration::from_micros(ttl_us) })
    }

    /// Returns the additional leases of a session.
    pub(in crate::core::namespace) fn leases(&self, session: SessionId) -> Vec<LeaseId> {
        let of = self.granted.iter().filter(|it| it.1.session == session);
        of.map(|it| *it.0).collect()
    }

    /// Returns the paths of the ephemeral znodes of a session and of its additional leases, in
    /// order.
    pub(in crate::core::namespace) fn owned(&self, session: SessionId) -> Vec<String> {
        let mut all = self.ephemerals(session.lease());
        all.extend(self.leases(session).into_iter().flat_map(|it| self.ephemerals(it)));
        all.sort();
        all
    }

    /// Removes an additional lease and its znodes. Returns the deletions, for the caller to commit.
    pub(in crate::core::namespace) fn end_lease(&mut self, id: LeaseId) -> Vec<Change> {
        self.granted.remove(&id);
        let owned = self.ephemerals(id);
        owned.into_iter().map(|path| self.unlink(&path)).collect()
    }

    pub(in crate::core::namespace) fn ephemerals(&self, id: LeaseId) -> Vec<String> {
        let owned = self.nodes.iter().filter(|it| it.1.stat.owner == Some(id));
        owned.map(|it| it.0.clone()).collect()
    }
}
