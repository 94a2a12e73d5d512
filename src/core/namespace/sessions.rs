//! The set of sessions, with indexes by secret and by deadline (docs/design/sessions.md).
//!
//! `base_us` is always the time on the replicated clock from which a TTL counts. The methods for
//! additional leases are in `lease`.
//!
//! Invariant: `by_deadline` has one entry for each session and each lease, `by_secret` one for each
//! session, and no other. `ttl_counts` counts the sessions.
//!
//! A session becomes short through its keep-alives, so one that was opened before the cluster
//! allowed short sessions can be shortened later without being replaced.

use std::{ops::Bound, sync::Arc};

use imbl::{OrdMap, OrdSet};

use crate::{
    base::{
        config::Parameters,
        id::{LeaseId, SecretHash, SessionId, Zxid},
        mutant::Mutant,
        op::{Identities, LimitName, OpError, Reply},
    },
    core::{
        command::KeepAlive,
        namespace::{
            digest::{self, Fingerprint, Sum},
            lease::Lease,
            session::{FIRST_EPOCH, Opener, ReplyWindow, SequenceAdmission, Session, SessionState},
        },
    },
};

/// All sessions and leases. Cloning is O(1).
#[derive(Clone)]
pub(super) struct Sessions {
    /// A session is copied only if it is changed while a clone of the set shares it. Every write
    /// must check for such sharing, which is cheaper with this `Arc`, because it has no weak count.
    pub(super) by_id: OrdMap<SessionId, triomphe::Arc<Session>>,
    /// The additional leases, which sessions were granted besides their own.
    pub(super) leases: OrdMap<LeaseId, Arc<Lease>>,
    pub(super) by_deadline: OrdSet<(u64, LeaseId)>,
    /// Finds the session of a retried open.
    by_secret: OrdMap<SecretHash, SessionId>,
    /// The number of sessions with each TTL, which gives the shortest TTL without a search.
    ttl_counts: OrdMap<u64, u64>,
    /// The id of the next session or lease.
    next: u64,
    /// The sum of the hashes of all sessions and leases, which is a part of the state digest.
    pub(super) sum: Sum,
}

impl Sessions {
    pub(super) fn new() -> Self {
        Self::starting_at(1)
    }

    /// Creates an empty set in which the next session or lease gets the id `next`.
    pub(super) fn starting_at(next: u64) -> Self {
        Self {
            by_id: OrdMap::new(),
            leases: OrdMap::new(),
            by_deadline: OrdSet::new(),
            by_secret: OrdMap::new(),
            ttl_counts: OrdMap::new(),
            next,
            sum: Sum::default(),
        }
    }

    /// Creates a session in the transaction `zxid`, attached with epoch 1. Its TTL is the requested
    /// one within the cluster's limits.
    pub(super) fn open(
        &mut self,
        secret: SecretHash,
        (opener, identities): (Opener, Identities),
        ttl_us: u64,
        (base_us, zxid): (u64, Zxid),
        parameters: &Parameters,
    ) -> Result<SessionState, OpError> {
        let full = OpError::Limit {
            limit: LimitName::Sessions,
            value: self.by_id.len() as u64 + 1,
            max: parameters.sessions_max,
        };
        if self.by_id.len() as u64 >= parameters.sessions_max {
            return Err(full);
        }
        // Exhausted ids have no error of their own, and are reported as the limit on sessions.
        let id = self.take_id().ok_or(full)?.session();
        let ttl_us = ttl_us.min(parameters.ttl_us_max).max(parameters.ttl_us_min);
        let mut session = Session::new(secret, ttl_us, base_us.saturating_add(ttl_us), zxid);
        session.opener = Some(opener);
        session.set_identities(identities);
        let state = session.state(id);
        self.insert(id, session);
        Ok(state)
    }

    /// Simulates memory corruption of a session's oldest cached reply.
    #[cfg(test)]
    pub(super) fn corrupt(&mut self, id: SessionId) {
        triomphe::Arc::make_mut(self.by_id.get_mut(&id).expect("the session exists")).corrupt();
    }

    /// Handles a retried open by renewing the existing session.
    ///
    /// A retry from another member, or from a later boot, attaches the session there with the next
    /// epoch, because two origins never share an epoch. In that case the previous epoch is also
    /// returned.
    ///
    /// # Errors
    ///
    /// Returns [`OpError::Moved`] if the session has been attached since, which makes the retry
    /// stale. Returns [`OpError::OtherIdentities`] if it is the same attachment with different
    /// identities: the order of two opens is arbitrary, so neither may override the other.
    pub(super) fn reopen(
        &mut self,
        id: SessionId,
        (opener, identities): (Opener, Identities),
        base_us: u64,
    ) -> Result<(SessionState, Option<u64>), OpError> {
        let session = self.get(id).ok_or(OpError::SessionEnded { session: id })?;
        let epoch = session.epoch;
        let is_same_origin = session.opener == Some(opener);
        // An open from another origin can replace only the first attachment. Otherwise a delayed
        // copy of the first request could take the session back. `opener` is `None` after an
        // explicit attach.
        let has_moved = session.opener.is_none() || epoch != FIRST_EPOCH;
        if !is_same_origin && has_moved {
            return Err(OpError::Moved { session: id, epoch });
        }
        if is_same_origin && session.identities() != &identities {
            return Err(OpError::OtherIdentities { session: id });
        }
        self.renew(id, base_us, |session| {
            if !is_same_origin {
                session.opener = Some(opener);
                session.epoch += 1;
                session.set_identities(identities);
                session.keep_alive = 0;
            }
        });
        let session = self.get(id).ok_or(OpError::SessionEnded { session: id })?;
        let moved_from = if is_same_origin { None } else { Some(epoch) };
        Ok((session.state(id), moved_from))
    }

    /// Attaches a session with a greater epoch and renews it. Also returns the previous epoch.
    pub(super) fn attach(
        &mut self,
        id: SessionId,
        secret: SecretHash,
        (epoch, identities): (u64, Identities),
        base_us: u64,
    ) -> Result<(SessionState, u64), OpError> {
        let session = self.get(id).ok_or(OpError::SessionEnded { session: id })?;
        if session.secret != secret {
            return Err(OpError::BadSecret { session: id });
        }
        let old_epoch = session.epoch;
        // A delayed request must not take the session back from a later attachment.
        if epoch <= old_epoch && !Mutant::EpochTakenAgain.active() {
            return Err(OpError::Moved { session: id, epoch: old_epoch });
        }
        self.renew(id, base_us, |session| {
            session.opener = None;
            session.epoch = epoch;
            session.set_identities(identities);
            session.keep_alive = 0;
        });
        let session = self.get(id).ok_or(OpError::SessionEnded { session: id })?;
        Ok((session.state(id), old_epoch))
    }

    /// Returns a session's identities if `epoch` is its current epoch.
    pub(super) fn identities(&self, id: SessionId, epoch: u64) -> Result<&Identities, OpError> {
        let session = self.get(id).ok_or(OpError::SessionEnded { session: id })?;
        if session.epoch != epoch {
            return Err(OpError::Moved { session: id, epoch: session.epoch });
        }
        Ok(session.identities())
    }

    /// Renews a session or a lease if the keep-alive is the newest of the current attachment
    /// (docs/design/sessions.md, "Keep-alives"), and returns whether it was. A session is first
    /// shortened to `short_ttl_us`, if that is given.
    pub(super) fn keep_alive(
        &mut self,
        item: &KeepAlive,
        base_us: u64,
        short_ttl_us: Option<u64>,
        parameters: &Parameters,
    ) -> bool {
        if let Some(lease) = item.lease {
            return self.keep_lease_alive(lease, item, base_us);
        }
        let is_newest = self
            .get(item.session)
            .is_some_and(|session| session.epoch == item.epoch && session.keep_alive < item.number);
        if is_newest {
            if let Some(ttl_us) = short_ttl_us {
                self.shorten(item.session, ttl_us, parameters);
            }
            self.renew(item.session, base_us, |session| {
                session.record_keep_alive(item.number, item.acked)
            });
        }
        is_newest
    }

    /// Lowers the TTL of a session, for a fast takeover (docs/design/sessions.md, "Short
    /// sessions").
    ///
    /// A session that wants this is opened with the cluster's minimum TTL, so one with a longer TTL
    /// is left alone. The deadline does not change, because the client may already rely on it.
    fn shorten(&mut self, id: SessionId, ttl_us: u64, parameters: &Parameters) {
        let ttl_us = ttl_us.max(parameters.short_ttl_us_min());
        let Some(before_us) = self.get(id).map(|session| session.ttl_us) else { return };
        if ttl_us < before_us && before_us <= parameters.ttl_us_min {
            self.change(id, |session| session.ttl_us = ttl_us);
            self.uncount_ttl(before_us);
            *self.ttl_counts.entry(ttl_us).or_default() += 1;
        }
    }

    fn uncount_ttl(&mut self, ttl_us: u64) {
        let count = self.ttl_counts.get_mut(&ttl_us).expect("every session is counted");
        *count -= 1;
        if *count == 0 {
            self.ttl_counts.remove(&ttl_us);
        }
    }

    /// Returns the least TTL of any session.
    pub(super) fn shortest_ttl_us(&self) -> Option<u64> {
        self.ttl_counts.get_min().map(|(ttl_us, _)| *ttl_us)
    }

    /// Decides whether to execute a session's command; see [`Session::admit`].
    pub(super) fn admit(
        &mut self,
        id: SessionId,
        epoch: u64,
        seq: u64,
        window: Option<ReplyWindow>,
        parameters: &Parameters,
    ) -> SequenceAdmission {
        let admission =
            self.change(id, |session| session.admit(id, epoch, seq, window, parameters));
        admission.unwrap_or(SequenceAdmission::Refuse(OpError::SessionEnded { session: id }))
    }

    /// Like `admit` for a transaction, and also returns the session's identities. `window` says
    /// which replies the client has acknowledged, and how large this reply can be.
    ///
    /// If the command is admitted, the digest excludes the session until the reply is
    /// [recorded](Self::record). Each write thus hashes its session twice, and not four times.
    pub(super) fn begin(
        &mut self,
        id: SessionId,
        epoch: u64,
        seq: u64,
        window: ReplyWindow,
        parameters: &Parameters,
    ) -> (SequenceAdmission, Identities) {
        let Some(session) = self.by_id.get_mut(&id).map(triomphe::Arc::make_mut) else {
            let ended = OpError::SessionEnded { session: id };
            return (SequenceAdmission::Refuse(ended), Identities::none());
        };
        self.sum.remove(digest::of_session(id, session));
        let admission = session.admit(id, epoch, seq, Some(window), parameters);
        if !matches!(admission, SequenceAdmission::Next) {
            self.sum.add(digest::of_session(id, session));
        }
        (admission, session.identities().clone())
    }

    /// Caches the reply to a transaction that was [begun](Self::begin), and consumes its sequence
    /// number.
    pub(super) fn record(&mut self, id: SessionId, reply: Reply, fingerprint: Option<Fingerprint>) {
        if let Some(session) = self.by_id.get_mut(&id).map(triomphe::Arc::make_mut) {
            session.record(reply, fingerprint);
            self.sum.add(digest::of_session(id, session));
        }
    }

    /// Removes a session and its leases. Returns all their ephemeral znodes in path order.
    pub(super) fn remove(&mut self, id: SessionId) -> OrdSet<Arc<str>> {
        let Some(session) = self.by_id.remove(&id) else {
            return OrdSet::new();
        };
        self.sum.remove(digest::of_session(id, &session));
        self.by_deadline.remove(&(session.deadline_us, id.lease()));
        self.by_secret.remove(&session.secret);
        self.uncount_ttl(session.ttl_us);

        let mut ephemerals = session.ephemerals.clone();
        for lease in &session.leases {
            if let Some((_, of_lease)) = self.take_lease(*lease) {
                ephemerals = ephemerals.union(of_lease);
            }
        }
        ephemerals
    }

    /// Inserts a session that does not exist yet.
    pub(super) fn insert(&mut self, id: SessionId, session: Session) {
        // `id.lease()` is the session's own lease, which has the same number as the session.
        self.by_deadline.insert((session.deadline_us, id.lease()));
        self.by_secret.insert(session.secret, id);
        *self.ttl_counts.entry(session.ttl_us).or_default() += 1;
        self.sum.add(digest::of_session(id, &session));
        self.by_id.insert(id, triomphe::Arc::new(session));
    }

    /// Modifies a session and updates the digest.
    pub(super) fn change<T>(
        &mut self,
        id: SessionId,
        change: impl FnOnce(&mut Session) -> T,
    ) -> Option<T> {
        let session = triomphe::Arc::make_mut(self.by_id.get_mut(&id)?);
        self.sum.remove(digest::of_session(id, session));
        let result = change(session);
        self.sum.add(digest::of_session(id, session));
        Some(result)
    }

    /// Returns the contribution of sessions and leases to the digest.
    pub(super) fn sum(&self) -> Sum {
        self.sum
    }

    pub(super) fn get(&self, id: SessionId) -> Option<&Session> {
        self.by_id.get(&id).map(|session| &**session)
    }

    pub(super) fn with_secret(&self, secret: SecretHash) -> Option<SessionId> {
        self.by_secret.get(&secret).copied()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Returns the id that the next session or lease will get.
    pub(super) fn next_id(&self) -> u64 {
        self.next
    }

    /// Allocates the id of a new session or lease. Returns `None` if the ids are exhausted.
    pub(super) fn take_id(&mut self) -> Option<LeaseId> {
        let id = LeaseId::new(self.next)?;
        self.next += 1;
        Some(id)
    }

    /// Returns the first session after `id`, or the first session if `id` is `None`.
    pub(super) fn after(&self, id: Option<SessionId>) -> Option<(SessionId, &Session)> {
        let start = id.map_or(Bound::Unbounded, Bound::Excluded);
        self.by_id
            .range::<_, SessionId>((start, Bound::Unbounded))
            .next()
            .map(|(id, session)| (*id, &**session))
    }

    /// Applies `change` to a session, and extends its deadline to one TTL after `base_us`.
    fn renew(&mut self, id: SessionId, base_us: u64, change: impl FnOnce(&mut Session)) {
        let Some(session) = self.by_id.get_mut(&id).map(triomphe::Arc::make_mut) else {
            return;
        };
        self.sum.remove(digest::of_session(id, session));
        change(session);
        let deadline_us = base_us.saturating_add(session.ttl_us);
        // The deadline never moves back. After the TTL was shortened, the client may still rely on
        // the deadline of the longer one.
        if deadline_us > session.deadline_us || Mutant::ShortensDeadline.active() {
            self.by_deadline.remove(&(session.deadline_us, id.lease()));
            self.by_deadline.insert((deadline_us, id.lease()));
            session.deadline_us = deadline_us;
        }
        self.sum.add(digest::of_session(id, session));
    }

    /// Returns the indexes, for a test that rebuilds them.
    #[cfg(any(test, fuzzing))]
    #[expect(clippy::type_complexity, reason = "two lists, for one test")]
    pub(super) fn indexes(&self) -> (Vec<(u64, LeaseId)>, Vec<(SecretHash, SessionId)>) {
        (
            self.by_deadline.iter().copied().collect(),
            self.by_secret.iter().map(|(k, v)| (*k, *v)).collect(),
        )
    }
}
