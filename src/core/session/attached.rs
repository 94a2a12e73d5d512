//! The sessions that are attached through one endpoint: their owners, the sequence numbers of their
//! writes, and their keep-alives (docs/design/sessions.md, "Sequence numbers").
//!
//! A member holds back a session whose reply window is full. A keep-alive is therefore sent early,
//! to acknowledge replies, once 128 KiB of them have arrived since the writes in flight were sent.

use std::{collections::HashMap, mem, time::Duration};

use foldhash::fast::FixedState;
use slog::Logger;

use crate::{
    base::{
        collections,
        collections::{SlabMap, SlabSet},
        id::{LeaseId, SessionId},
        mutant::Mutant,
    },
    core::request::{Attachment, Request, Seq, SessionEndpoint, SubmitError, Ticket},
};

/// The client that uses an attached session.
pub(crate) trait SessionOwner {
    /// The owner's reference to one of the session's additional leases.
    type Lease;

    /// Returns whether the owner runs in this process, and so leaves its keep-alives to
    /// [`Sessions`]. A client in another process asks for each one itself.
    fn is_local(&self) -> bool;

    /// Returns whether the owner may rely on the session's lease at `now`.
    fn has_valid_lease(&self, now: Duration) -> bool;

    /// Returns whether a lease still needs keep-alives.
    fn wants(_lease: &Self::Lease) -> bool {
        true
    }

    /// Reports that the endpoint has refused a keep-alive, because the lease has ended.
    fn end(_lease: &Self::Lease) {}
}

/// The attached sessions, and the schedule of their keep-alives.
pub(crate) struct Sessions<O: SessionOwner> {
    attached: HashMap<SessionId, AttachedSession<O>, FixedState>,
    /// The due time of the next keep-alive of each local session and lease. The lease is `None` for
    /// the session itself. Another session has an entry only to retry a keep-alive that was
    /// refused.
    keep_alives: SlabSet<(Duration, SessionId, Option<LeaseId>)>,
}

struct AttachedSession<O: SessionOwner> {
    id: SessionId,
    /// The number of this attachment. Outputs with another epoch are for an earlier owner.
    epoch: u64,
    ttl: Duration,
    /// The sequence number of the last write that the endpoint accepted.
    last_seq: u64,
    /// The sequence number that the next command acknowledges. Every write up to it has been
    /// answered or has timed out.
    acked: u64,
    /// The total size of the replies that arrived after the writes in flight were sent. Those
    /// writes cannot acknowledge them.
    unacknowledged_bytes: u64,
    /// The number of writes that have timed out since the last reply, less the keep-alives that
    /// were sent since. While it is above zero, keep-alives are sent early (see
    /// [`Sessions::timed_out`]).
    timed_out_writes: u8,
    /// The due time of its entry in `Sessions::keep_alives`, if it has one.
    keep_alive_at: Option<Duration>,
    leases: SlabMap<LeaseId, KeptLease<O::Lease>>,
    /// Set while the session has a longer TTL than it has asked for.
    shortening: Option<Shortening>,
    owner: O,
}

/// A request for a TTL below the cluster's minimum that has not been granted yet.
#[derive(Debug)]
struct Shortening {
    ttl: Duration,
    /// The time of the next warning that the request is not granted.
    warn_at: Duration,
}

/// A lease that is kept alive while its owner wants it.
struct KeptLease<L> {
    lease: L,
    ttl: Duration,
    keep_alive_at: Duration,
}

/// The session and sequence number of a write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SessionWrite {
    pub(crate) session: SessionId,
    seq: u64,
}

impl<O: SessionOwner> Default for Sessions<O> {
    fn default() -> Self {
        Self { attached: HashMap::default(), keep_alives: SlabSet::new() }
    }
}

impl<O: SessionOwner> Sessions<O> {
    /// Registers an attached session. Returns its previous owner on this endpoint.
    pub(crate) fn attach(&mut self, attachment: &Attachment, owner: O) -> Option<O> {
        let &Attachment { session: id, epoch, ttl, last_seq, until, .. } = attachment;
        let previous_owner = self.remove(id);
        let keep_alive_at = owner.is_local().then(|| first_keep_alive(until, ttl));
        let session = AttachedSession {
            id,
            epoch,
            ttl,
            last_seq,
            acked: last_seq,
            unacknowledged_bytes: 0,
            timed_out_writes: 0,
            keep_alive_at: None,
            leases: SlabMap::new(),
            shortening: None,
            owner,
        };
        self.attached.insert(id, session);
        self.schedule_keep_alive(id, keep_alive_at);
        previous_owner
    }

    /// Removes a session, and returns its owner.
    pub(crate) fn remove(&mut self, id: SessionId) -> Option<O> {
        self.stop_keep_alives(id);
        Some(self.attached.remove(&id)?.owner)
    }

    /// Removes a session if it is attached with `epoch`, and returns its owner.
    pub(crate) fn remove_attachment(&mut self, id: SessionId, epoch: u64) -> Option<O> {
        self.owner_in(id, epoch)?;
        self.remove(id)
    }

    pub(crate) fn owner(&self, id: SessionId) -> Option<&O> {
        Some(&self.attached.get(&id)?.owner)
    }

    pub(crate) fn owner_mut(&mut self, id: SessionId) -> Option<&mut O> {
        Some(&mut self.attached.get_mut(&id)?.owner)
    }

    /// Returns the owner of a session if it is attached with `epoch`.
    pub(crate) fn owner_in(&self, id: SessionId, epoch: u64) -> Option<&O> {
        let session = self.attached.get(&id).filter(|session| session.epoch == epoch)?;
        Some(&session.owner)
    }

    /// Returns the sessions that have local owners, in no particular order.
    pub(crate) fn local(&self) -> impl Iterator<Item = SessionId> {
        let local = self.attached.values().filter(|session| session.owner.is_local());
        local.map(|session| session.id)
    }

    /// Submits the next write of a session.
    pub(crate) fn submit(
        &mut self,
        endpoint: &mut dyn SessionEndpoint,
        id: SessionId,
        request: impl FnOnce(Seq) -> Request,
    ) -> Result<(Ticket, SessionWrite), SubmitError> {
        // A session that is not attached has no epoch, so the error has a placeholder.
        let session =
            self.attached.get_mut(&id).ok_or(SubmitError::NotAttached { session: id, epoch: 0 })?;
        session.submit(endpoint, request)
    }

    /// Cancels the keep-alives of a session and its leases.
    pub(crate) fn stop_keep_alives(&mut self, id: SessionId) {
        let Some(session) = self.attached.get(&id) else { return };
        if let Some(at) = session.keep_alive_at {
            self.keep_alives.remove(&(at, id, None));
        }
        for (&lease, kept) in &session.leases {
            self.keep_alives.remove(&(kept.keep_alive_at, id, Some(lease)));
        }
    }

    /// Frees the sequence numbers of a write that the member refused, and of all later ones.
    pub(crate) fn take_back(&mut self, write: SessionWrite) {
        let Some(session) = self.attached.get_mut(&write.session) else { return };
        session.last_seq = session.last_seq.min(write.seq.saturating_sub(1));
    }

    /// Records that a write has timed out.
    ///
    /// If the write is applied later, the cluster caches its reply, which may fill the session's
    /// reply window. The client is not told when that happens, so an early keep-alive acknowledges
    /// the reply. The keep-alive that is already scheduled keeps its time, and the one after it
    /// follows within `LATE_REPLY_INTERVAL`.
    pub(super) fn timed_out(&mut self, write: SessionWrite) {
        let Some(session) = self.attached.get_mut(&write.session) else { return };
        session.acknowledge(write);
        session.timed_out_writes = session.timed_out_writes.saturating_add(1);
    }

    /// Records that the reply to a write has reached its client. The reply has `bytes` of results.
    ///
    /// The cluster caches a reply until a later command acknowledges it, and pauses a session that
    /// has too many. Writes that are already in flight cannot acknowledge this reply, so a
    /// keep-alive is sent once enough has accumulated.
    pub(super) fn replied(&mut self, write: SessionWrite, bytes: u64, now: Duration) {
        let Some(session) = self.attached.get_mut(&write.session) else { return };
        session.acknowledge(write);
        // Writes are applied in order, so no earlier write can still be applied after this one.
        session.timed_out_writes = 0;

        // With no write in flight, the next write acknowledges everything. A client in another
        // process sends its own keep-alives.
        if session.acked == session.last_seq || !session.owner.is_local() {
            session.unacknowledged_bytes = 0;
            return;
        }
        session.unacknowledged_bytes += bytes;
        if session.unacknowledged_bytes >= UNACKNOWLEDGED_BYTES_MAX {
            session.unacknowledged_bytes = 0;
            self.schedule_keep_alive(write.session, Some(now));
        }
    }

    /// Submits a session's keep-alive, and schedules its retry or, if it is local, the next one.
    pub(crate) fn keep_alive(
        &mut self,
        endpoint: &mut dyn SessionEndpoint,
        id: SessionId,
        now: Duration,
    ) {
        let Some(session) = self.attached.get_mut(&id) else { return };
        let &mut AttachedSession { epoch, ttl, acked, timed_out_writes, .. } = session;
        session.timed_out_writes = timed_out_writes.saturating_sub(1);
        let submitted = endpoint.submit(Request::KeepAlive { session: id, epoch, acked });

        let next = if let Some(retry) = retry_at(&submitted, now, ttl) {
            Some(retry)
        } else if !session.owner.is_local() {
            // A client in another process asks for each keep-alive itself.
            None
        } else if timed_out_writes > 0 {
            // A write that has timed out may still be applied, and its reply must be acknowledged.
            Some(next_keep_alive(now, ttl).min(now.saturating_add(LATE_REPLY_INTERVAL)))
        } else {
            Some(next_keep_alive(now, ttl))
        };
        self.schedule_keep_alive(id, next);
    }

    /// Makes a local session ask for a TTL below the cluster's minimum, with each keep-alive. The
    /// option `fast_takeover` uses this.
    pub(crate) fn shorten(
        &mut self,
        endpoint: &mut dyn SessionEndpoint,
        id: SessionId,
        ttl: Duration,
        now: Duration,
    ) {
        let Some(session) = self.attached.get_mut(&id).filter(|session| ttl < session.ttl) else {
            return;
        };
        let warn_at = now.saturating_add(SHORTENING_WARNING_DELAY);
        session.shortening = Some(Shortening { ttl, warn_at });
        endpoint.shorten_session(id, ttl);
        self.hasten_keep_alive(id, now);
    }

    /// Checks whether a renewal has granted the shorter TTL that a session has asked for. Adopts
    /// and returns that TTL, or warns if the cluster keeps ignoring the request.
    pub(crate) fn check_shortening(
        &mut self,
        endpoint: &dyn SessionEndpoint,
        id: SessionId,
        now: Duration,
        logger: impl FnOnce() -> Logger,
    ) -> Option<Duration> {
        let session = self.attached.get_mut(&id)?;
        let shortening = session.shortening.as_mut()?;
        if let Some(ttl) = endpoint.session_ttl(id).filter(|ttl| *ttl < session.ttl) {
            session.ttl = ttl;
            session.shortening = None;
            // The next keep-alive was scheduled for the longer TTL, and would come too late.
            self.hasten_keep_alive(id, now);
            return Some(ttl);
        }
        if now >= shortening.warn_at {
            shortening.warn_at = now.saturating_add(SHORTENING_WARNING_INTERVAL);
            slog::warn!(logger(), "jobs move more slowly than `fast_takeover` asks for: finish \
                the upgrade of the cluster, and set that option on a member";
                "ttl" => ?session.ttl, "wanted" => ?shortening.ttl);
        }
        None
    }

    /// Makes the next keep-alive of a session due now, unless it is being closed.
    fn hasten_keep_alive(&mut self, id: SessionId, now: Duration) {
        // A session that is being closed still has a due time, but no entry in `keep_alives`.
        let due_at = self.attached.get(&id).and_then(|session| session.keep_alive_at);
        if due_at.is_some_and(|at| self.keep_alives.contains(&(at, id, None))) {
            self.schedule_keep_alive(id, Some(now));
        }
    }

    /// Replaces the due time of a session's next keep-alive. `None` cancels it.
    fn schedule_keep_alive(&mut self, id: SessionId, at: Option<Duration>) {
        let Some(session) = self.attached.get_mut(&id) else { return };
        if let Some(previous) = mem::replace(&mut session.keep_alive_at, at) {
            self.keep_alives.remove(&(previous, id, None));
        }
        if let Some(at) = at {
            self.keep_alives.insert((at, id, None));
        }
    }

    /// Sends keep-alives for the lease `id` from the time `first_at` on, while it is wanted.
    pub(crate) fn keep_lease(
        &mut self,
        session: SessionId,
        id: LeaseId,
        lease: O::Lease,
        ttl: Duration,
        first_at: Duration,
    ) {
        self.forget_lease(session, id);
        let Some(attached) = self.attached.get_mut(&session) else { return };
        if attached.owner.is_local() {
            attached.leases.insert(id, KeptLease { lease, ttl, keep_alive_at: first_at });
            self.keep_alives.insert((first_at, session, Some(id)));
        }
    }

    /// Returns the owner's reference to a lease that is kept alive.
    pub(crate) fn lease(&self, session: SessionId, id: LeaseId) -> Option<&O::Lease> {
        Some(&self.attached.get(&session)?.leases.get(&id)?.lease)
    }

    /// Stops the keep-alives of a lease, and returns the owner's reference to it.
    pub(crate) fn forget_lease(&mut self, session: SessionId, id: LeaseId) -> Option<O::Lease> {
        let kept = self.attached.get_mut(&session)?.leases.remove(&id)?;
        self.keep_alives.remove(&(kept.keep_alive_at, session, Some(id)));
        Some(kept.lease)
    }

    pub(crate) fn next_keep_alive(&self) -> Option<Duration> {
        self.keep_alives.first().map(|(at, ..)| *at)
    }

    /// Submits the keep-alives that are due.
    pub(crate) fn tick(&mut self, endpoint: &mut dyn SessionEndpoint, now: Duration) {
        // Collect first, so that each session and lease sends one keep-alive, even if its next one
        // is already due.
        let due = self.keep_alives.iter().take_while(|(at, ..)| *at <= now);
        let due: Vec<_> = due.copied().collect();
        for (at, id, lease) in due {
            self.keep_alives.remove(&(at, id, lease));
            let Some(lease) = lease else {
                self.keep_alive(endpoint, id, now);
                continue;
            };
            let Some(session) = self.attached.get_mut(&id) else { continue };
            if let Some(next) = session.keep_lease_alive(endpoint, lease, now) {
                self.keep_alives.insert((next, id, Some(lease)));
            }
        }
    }

    /// Forgets all sessions, and returns their owners with their leases.
    pub(crate) fn take_all(&mut self) -> Vec<(O, Vec<O::Lease>)> {
        self.keep_alives.clear();
        let mut sessions: Vec<_> = self.attached.drain().map(|(_, session)| session).collect();
        // The order in which owners are told must not depend on the hash map.
        collections::sort_by_key(&mut sessions, |session| session.id);
        let parts = sessions.into_iter().map(|AttachedSession { owner, leases, .. }| {
            (owner, leases.into_values().map(|kept| kept.lease).collect())
        });
        parts.collect()
    }
}

impl<O: SessionOwner> AttachedSession<O> {
    /// Lets later commands acknowledge `write` and all earlier writes.
    fn acknowledge(&mut self, write: SessionWrite) {
        // A number above `last_seq` has been taken back, and will be used for another write.
        let seq = write.seq.min(self.last_seq);
        self.acked = self.acked.max(seq);
    }

    /// Submits a write with the next sequence number.
    fn submit(
        &mut self,
        endpoint: &mut dyn SessionEndpoint,
        request: impl FnOnce(Seq) -> Request,
    ) -> Result<(Ticket, SessionWrite), SubmitError> {
        let &mut Self { id: session, epoch, last_seq, acked, .. } = self;
        let seq = last_seq + 1;
        let ticket = endpoint.submit(request(Seq { session, epoch, seq, acked }))?;
        // A refused write does not use up its number, so the sequence has no gaps.
        self.last_seq = seq;
        Ok((ticket, SessionWrite { session, seq }))
    }

    /// Submits a lease's keep-alive. Returns the time of the next one, if the lease is wanted.
    fn keep_lease_alive(
        &mut self,
        endpoint: &mut dyn SessionEndpoint,
        lease: LeaseId,
        now: Duration,
    ) -> Option<Duration> {
        let &mut Self { id: session, epoch, .. } = self;
        let kept = self.leases.get_mut(&lease)?;
        if O::wants(&kept.lease) {
            match endpoint.submit(Request::KeepLeaseAlive { session, epoch, lease }) {
                Err(SubmitError::NoLease { .. }) => O::end(&kept.lease),
                submitted => {
                    kept.keep_alive_at = retry_at(&submitted, now, kept.ttl)
                        .unwrap_or_else(|| next_keep_alive(now, kept.ttl));
                    return Some(kept.keep_alive_at);
                }
            }
        }
        self.leases.remove(&lease);
        None
    }
}

/// Returns the time at which to repeat a keep-alive, if it was refused. Whatever the reason, the
/// lease ends unless one is accepted, so it is repeated at ten times the regular rate for as long
/// as the session is attached.
fn retry_at(
    submitted: &Result<Ticket, SubmitError>,
    now: Duration,
    ttl: Duration,
) -> Option<Duration> {
    if submitted.is_ok() || Mutant::DropsKeepAlive.active() {
        return None;
    }
    Some(now.saturating_add(ttl / (10 * KEEP_ALIVES_PER_TTL)))
}

/// Returns the time of the next regular keep-alive.
fn next_keep_alive(now: Duration, ttl: Duration) -> Duration {
    now.saturating_add(ttl / KEEP_ALIVES_PER_TTL)
}

/// Returns the time of the first keep-alive for a lease that lasts `until`. The TTL counts from the
/// request, so little of it may be left when the response arrives.
pub(crate) fn first_keep_alive(until: Duration, ttl: Duration) -> Duration {
    next_keep_alive(until.saturating_sub(ttl), ttl)
}

/// The regular keep-alives within one TTL. With three, a lease survives the loss of one.
const KEEP_ALIVES_PER_TTL: u32 = 3;
/// The size of unacknowledged replies at which a keep-alive is sent early. It is well below the
/// size at which the cluster, with the default `Limits::window_bytes_max`, pauses a session's
/// writes.
const UNACKNOWLEDGED_BYTES_MAX: u64 = 128 << 10;
/// The delay of the first warning that a short TTL is not granted. A cluster that has just started
/// needs up to this long to allow short TTLs and grant one.
const SHORTENING_WARNING_DELAY: Duration = Duration::from_secs(3);
/// The time between two further warnings.
const SHORTENING_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The longest time from a keep-alive that finds `timed_out_writes` above zero to the next one.
/// Without it, a late reply could keep the session's reply window full until the next regular
/// keep-alive.
const LATE_REPLY_INTERVAL: Duration = Duration::from_millis(500);
