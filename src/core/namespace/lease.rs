//! Leases, which own ephemeral znodes. Each session is a lease, and can be granted additional ones.
//!
//! An additional lease has its own TTL, deadline and keep-alives. It belongs to its session: it
//! moves with the session's attachment, and ends no later than the session. Sessions and leases
//! share one id sequence, so a single id identifies a znode's owner.
//!
//! Each change of a lease subtracts its old hash from `sum`, the sessions' part of the state
//! digest, and adds the new one.
//!
//! Invariants:
//! - A session lists exactly the leases that refer to it, and all of them are newer than it.
//! - A lease's `ephemerals` are exactly the znodes that have it as their owner. A session's `owned`
//!   counts its own ephemeral znodes and those of its leases.

use std::{iter, mem, ops::Bound, sync::Arc, time::Duration};

use imbl::OrdSet;

use crate::{
    base::{
        config::Parameters,
        id::{LeaseId, SessionId, Zxid},
        op::{LeaseStat, LimitName, OpError},
    },
    core::{
        command::KeepAlive,
        namespace::{digest, session::Session, sessions::Sessions},
    },
};

/// An additional lease. Its id is the key in the map.
#[derive(Clone)]
pub(super) struct Lease {
    pub(super) session: SessionId,
    pub(super) ttl_us: u64,
    pub(super) deadline_us: u64,
    /// The epoch of the newest keep-alive, or of the grant. Keep-alive numbers restart each epoch.
    pub(super) epoch: u64,
    /// The number of the newest keep-alive in that epoch.
    pub(super) keep_alive: u64,
    /// The zxid of the transaction that granted the lease.
    pub(super) granted: Zxid,
    pub(super) ephemerals: OrdSet<Arc<str>>,
}

impl Sessions {
    /// Grants a lease to a live session, in the transaction `zxid`. Returns its id and the granted
    /// TTL, which is the requested one within the cluster's limits.
    pub(super) fn grant(
        &mut self,
        id: SessionId,
        ttl_us: u64,
        (base_us, zxid): (u64, Zxid),
        parameters: &Parameters,
    ) -> Result<(LeaseId, u64), OpError> {
        let session = self.get(id).ok_or(OpError::SessionEnded { session: id })?;
        for (limit, value, max) in [
            (LimitName::SessionLeases, session.leases.len(), parameters.session_leases_max),
            (LimitName::Leases, self.leases.len(), parameters.leases_max),
        ] {
            let value = value as u64 + 1;
            if value > max {
                return Err(OpError::Limit { limit, value, max });
            }
        }
        // Exhausted ids have no error of their own, and are reported as the limit on leases.
        let lease = self.take_id().ok_or(OpError::Limit {
            limit: LimitName::Leases,
            value: self.leases.len() as u64 + 1,
            max: parameters.leases_max,
        })?;
        let ttl_us = ttl_us.min(parameters.ttl_us_max).max(parameters.ttl_us_min);
        let granted = Lease {
            session: id,
            ttl_us,
            deadline_us: base_us.saturating_add(ttl_us),
            epoch: self.get(id).map_or(0, |session| session.epoch),
            keep_alive: 0,
            granted: zxid,
            ephemerals: OrdSet::new(),
        };
        if let Some(session) = self.by_id.get_mut(&id).map(triomphe::Arc::make_mut) {
            session.leases.insert(lease);
        }
        self.insert_lease(lease, granted);
        Ok((lease, ttl_us))
    }

    /// Inserts a lease that its session already lists.
    pub(super) fn insert_lease(&mut self, id: LeaseId, lease: Lease) {
        self.by_deadline.insert((lease.deadline_us, id));
        self.sum.add(digest::of_lease(id, &lease));
        self.leases.insert(id, Arc::new(lease));
    }

    /// Removes a lease. Returns its session, and its ephemeral znodes in path order.
    pub(super) fn remove_lease(&mut self, id: LeaseId) -> Option<(SessionId, OrdSet<Arc<str>>)> {
        let (session, ephemerals) = self.take_lease(id)?;
        if let Some(owner) = self.by_id.get_mut(&session).map(triomphe::Arc::make_mut) {
            owner.leases.remove(&id);
            owner.owned -= ephemerals.len() as u64;
        }
        Some((session, ephemerals))
    }

    /// Like `remove_lease`, but does not update the session.
    pub(super) fn take_lease(&mut self, id: LeaseId) -> Option<(SessionId, OrdSet<Arc<str>>)> {
        let lease = self.leases.remove(&id)?;
        self.sum.remove(digest::of_lease(id, &lease));
        self.by_deadline.remove(&(lease.deadline_us, id));
        Some((lease.session, lease.ephemerals.clone()))
    }

    /// Renews a lease if the keep-alive is the newest of the current attachment, and returns
    /// whether it was.
    pub(super) fn keep_lease_alive(&mut self, id: LeaseId, item: &KeepAlive, base_us: u64) -> bool {
        let is_attached = self.get(item.session).is_some_and(|session| session.epoch == item.epoch);
        // A delayed or repeated keep-alive must not extend the lease again.
        let is_newest = self.lease(id).is_some_and(|lease| {
            let last_applied = (lease.epoch, lease.keep_alive);
            lease.session == item.session && last_applied < (item.epoch, item.number)
        });
        let lease = match self.leases.get_mut(&id) {
            Some(lease) if is_attached && is_newest => lease,
            _ => return false,
        };
        let lease = Arc::make_mut(lease);
        self.sum.remove(digest::of_lease(id, lease));
        lease.epoch = item.epoch;
        lease.keep_alive = item.number;
        self.by_deadline.remove(&(lease.deadline_us, id));
        lease.deadline_us = base_us.saturating_add(lease.ttl_us);
        self.by_deadline.insert((lease.deadline_us, id));
        self.sum.add(digest::of_lease(id, lease));
        true
    }

    /// Fails unless `lease` is the session's own, or was granted to it.
    pub(super) fn check_lease(&self, session: SessionId, lease: LeaseId) -> Result<(), OpError> {
        let is_granted = || self.lease(lease).is_some_and(|granted| granted.session == session);
        if lease != session.lease() && !is_granted() {
            return Err(OpError::NoLease { lease });
        }
        Ok(())
    }

    /// Returns the owner for a new ephemeral znode. Fails if the lease does not belong to the
    /// session, or if the session has reached its limit of ephemeral znodes.
    pub(super) fn check_owner(
        &self,
        session: SessionId,
        lease: Option<LeaseId>,
        parameters: &Parameters,
    ) -> Result<LeaseId, OpError> {
        let lease = lease.unwrap_or(session.lease());
        self.check_lease(session, lease)?;
        let value = self.get(session).map_or(0, |holder| holder.owned) + 1;
        let max = parameters.ephemerals_max;
        if value > max {
            return Err(OpError::Limit { limit: LimitName::Ephemerals, value, max });
        }
        Ok(lease)
    }

    /// Adds an ephemeral znode to its lease.
    pub(super) fn own(&mut self, id: LeaseId, path: &Arc<str>) {
        // No digest update is needed: the znode's own hash covers its owner.
        self.change_ephemerals(id, |ephemerals, owned| {
            ephemerals.insert(Arc::clone(path));
            *owned += 1;
        });
    }

    /// Removes an ephemeral znode from its lease.
    pub(super) fn disown(&mut self, id: LeaseId, path: &str) {
        self.change_ephemerals(id, |ephemerals, owned| {
            ephemerals.remove(path);
            *owned -= 1;
        });
    }

    /// Passes the ephemeral znodes of the lease `id`, and its session's total count, to `change`.
    /// The lease may be a session's own or an additional one.
    fn change_ephemerals(
        &mut self,
        id: LeaseId,
        change: impl FnOnce(&mut OrdSet<Arc<str>>, &mut u64),
    ) {
        // An id that is not that of an additional lease is that of a session.
        let Some(lease) = self.leases.get_mut(&id).map(Arc::make_mut) else {
            if let Some(owner) = self.by_id.get_mut(&id.session()).map(triomphe::Arc::make_mut) {
                change(&mut owner.ephemerals, &mut owner.owned);
            }
            return;
        };
        if let Some(session) = self.by_id.get_mut(&lease.session).map(triomphe::Arc::make_mut) {
            change(&mut lease.ephemerals, &mut session.owned);
        }
    }

    /// Returns an additional lease.
    pub(super) fn lease(&self, id: LeaseId) -> Option<&Lease> {
        self.leases.get(&id).map(|lease| &**lease)
    }

    /// Returns the state at `clock_us` of a session's own lease or an additional one.
    pub(super) fn lease_stat(&self, id: LeaseId, clock_us: u64) -> Option<LeaseStat> {
        let (session, ttl_us, deadline_us, nodes) = match (self.get(id.session()), self.lease(id)) {
            (Some(session), _) => {
                (id.session(), session.ttl_us, session.deadline_us, session.ephemerals.len())
            }
            (None, Some(lease)) => {
                (lease.session, lease.ttl_us, lease.deadline_us, lease.ephemerals.len())
            }
            (None, None) => return None,
        };
        Some(LeaseStat {
            lease: id,
            session,
            ttl: Duration::from_micros(ttl_us),
            remaining: Duration::from_micros(deadline_us.saturating_sub(clock_us)),
            nodes: nodes as u64,
        })
    }

    /// Returns the ephemeral znodes of a session's own lease or an additional one.
    pub(super) fn ephemerals(&self, id: LeaseId) -> Option<&OrdSet<Arc<str>>> {
        let own = self.get(id.session()).map(|session| &session.ephemerals);
        own.or_else(|| self.lease(id).map(|lease| &lease.ephemerals))
    }

    /// Returns the ids of all leases after `after`, in order, including the sessions' own.
    pub(super) fn leases_after(&self, after: Option<LeaseId>) -> impl Iterator<Item = LeaseId> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let session_start =
            after.map_or(Bound::Unbounded, |lease| Bound::Excluded(lease.session()));
        let mut own = self.by_id.range((session_start, Bound::Unbounded)).map(|(id, _)| id.lease());
        let mut granted = self.leases.range((start, Bound::Unbounded)).map(|(id, _)| *id);
        let mut next_own = own.next();
        let mut next_granted = granted.next();
        // Merges the two sorted sequences.
        iter::from_fn(move || match (next_own, next_granted) {
            (Some(own_id), granted_id) if granted_id.is_none_or(|id| own_id < id) => {
                mem::replace(&mut next_own, own.next())
            }
            (_, _) => mem::replace(&mut next_granted, granted.next()),
        })
    }

    /// Returns the number of additional leases.
    pub(super) fn leases(&self) -> usize {
        self.leases.len()
    }

    /// Returns the sessions and leases whose deadline is at or before `clock_us`, earliest first.
    /// Stops at `max`, or when together they would own more than `nodes_max` znodes, but always
    /// includes the first. That bounds the time needed to apply the expiries.
    pub(super) fn due(&self, clock_us: u64, max: usize, nodes_max: u64) -> Vec<LeaseId> {
        let mut nodes = 0;
        let mut due = Vec::new();
        for (deadline_us, id) in self.by_deadline.iter().take(max) {
            // A session's count includes its leases, which end with it.
            let owned = self.get(id.session()).map(|session| session.owned);
            let owned =
                owned.or_else(|| self.lease(*id).map(|lease| lease.ephemerals.len() as u64));
            nodes += owned.unwrap_or(0);
            if *deadline_us > clock_us || (nodes > nodes_max && !due.is_empty()) {
                break;
            }
            due.push(*id);
        }
        due
    }
}

impl Session {
    /// Returns the first lease after `id`, or the first lease if `id` is `None`.
    pub(super) fn lease_after(&self, id: Option<LeaseId>) -> Option<LeaseId> {
        let start = id.map_or(std::ops::Bound::Unbounded, std::ops::Bound::Excluded);
        self.leases.range((start, std::ops::Bound::Unbounded)).next().copied()
    }
}
