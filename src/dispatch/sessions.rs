//! The sessions that are attached through this host: their owners, the sequence numbers of their
//! writes, and their keep-alives (docs/design/sessions.md, "Sequence numbers").

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    mem,
    sync::{Arc, Weak},
    time::Duration,
};

use foldhash::fast::FixedState;
use slog::Logger;

use crate::{
    client::{
        Error, NodeGone,
        lease::LeaseCell,
        state::{gate::UnreadRefusal, session::SessionCell},
    },
    collections::{self, CollectOrdered},
    dispatch::ids::ConnectionId,
    id::{LeaseId, SessionId},
    mutant::Mutant,
    op::Txn,
    request::{Attachment, Detach, Endpoint, Request, Seq, SubmitError, Ticket},
};

/// The attached sessions, and the schedule of their keep-alives.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    attached: HashMap<SessionId, AttachedSession, FixedState>,
    /// The due time of the next keep-alive of each session and lease that has a handle. The lease
    /// is `None` for the session itself. A session of a connection has an entry only to retry a
    /// keep-alive that was refused.
    keep_alives: BTreeSet<(Duration, SessionId, Option<LeaseId>)>,
}

#[derive(Debug)]
struct AttachedSession {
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
    owner: SessionOwner,
}

/// The owner of an attached session.
#[derive(Debug)]
pub(super) enum SessionOwner {
    Handle(HandleSession),
    /// A client in another process, which requests its own keep-alives.
    Connection(ConnectionId),
}

/// The additional state of a session that a handle owns.
#[derive(Debug)]
pub(super) struct HandleSession {
    pub(super) cell: Arc<SessionCell>,
    /// Whether a remote member has refused a write, so that it and all later ones were taken back,
    /// and no result for the application reports that yet.
    has_unreported_gap: bool,
    leases: BTreeMap<LeaseId, KeptLease>,
    /// Set while the session has a longer TTL than it has asked for.
    shortening: Option<Shortening>,
}

/// A request for a TTL below the cluster's minimum that has not been granted yet.
#[derive(Debug)]
struct Shortening {
    ttl: Duration,
    /// The time of the next warning that the request is not granted.
    warn_at: Duration,
}

/// A lease that is kept alive while it has handles.
#[derive(Debug)]
struct KeptLease {
    cell: Weak<LeaseCell>,
    keep_alive_at: Duration,
}

/// The session and sequence number of a write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SessionWrite {
    session: SessionId,
    seq: u64,
}

impl Sessions {
    /// Returns up to `max` of the sessions that handles own, oldest first.
    pub(crate) fn of_handles(&self, max: usize) -> Vec<SessionId> {
        let owned = self
            .attached
            .values()
            .filter(|session| matches!(session.owner, SessionOwner::Handle(_)));
        let ids = owned.map(|session| session.id).collect_set();
        ids.into_iter().take(max).collect()
    }

    /// Registers a session that a handle has attached. Returns the previous local owner.
    pub(super) fn attach_handle(
        &mut self,
        cell: Arc<SessionCell>,
        attachment: &Attachment,
    ) -> Option<SessionOwner> {
        let keep_alive_at = first_keep_alive(attachment.until, cell.ttl());
        let leases = BTreeMap::new();
        let handle = HandleSession { cell, has_unreported_gap: false, leases, shortening: None };
        let previous_owner = self.attach(attachment, SessionOwner::Handle(handle));
        self.schedule_keep_alive(attachment.session, Some(keep_alive_at));
        previous_owner
    }

    /// Registers an attached session. Returns the previous local owner.
    pub(super) fn attach(
        &mut self,
        attachment: &Attachment,
        owner: SessionOwner,
    ) -> Option<SessionOwner> {
        let &Attachment { session: id, epoch, ttl, last_seq, .. } = attachment;
        let previous_owner = self.remove(id);
        let session = AttachedSession {
            id,
            epoch,
            ttl,
            last_seq,
            acked: last_seq,
            unacknowledged_bytes: 0,
            timed_out_writes: 0,
            keep_alive_at: None,
            owner,
        };
        self.attached.insert(id, session);
        previous_owner
    }

    /// Removes a session, and returns its owner.
    pub(super) fn remove(&mut self, id: SessionId) -> Option<SessionOwner> {
        let session = self.attached.remove(&id)?;
        session.forget_keep_alives(&mut self.keep_alives);
        Some(session.owner)
    }

    /// Removes a session if it is attached with `epoch`, and returns its owner.
    pub(super) fn remove_attachment(&mut self, id: SessionId, epoch: u64) -> Option<SessionOwner> {
        self.owner(id, epoch)?;
        self.remove(id)
    }

    /// Returns the owner of a session if it is attached with `epoch`.
    pub(super) fn owner(&self, id: SessionId, epoch: u64) -> Option<&SessionOwner> {
        let session = self.attached.get(&id).filter(|session| session.epoch == epoch)?;
        Some(&session.owner)
    }

    /// Forgets a session of a client that has disconnected, unless another owner has attached it.
    /// The session stays open.
    pub(crate) fn release(&mut self, id: SessionId, client: ConnectionId) {
        let owner = self.attached.get(&id).map(|session| &session.owner);
        if matches!(owner, Some(SessionOwner::Connection(owner)) if *owner == client) {
            self.remove(id);
        }
    }

    /// Returns whether the session of `cell` is attached here, and the handle with this cell owns
    /// it.
    pub(super) fn is_owned_by(&self, cell: &Arc<SessionCell>) -> bool {
        let handle = self.attached.get(&cell.id).and_then(AttachedSession::handle);
        handle.is_some_and(|handle| Arc::ptr_eq(&handle.cell, cell))
    }

    /// Submits the next write of a session.
    pub(crate) fn submit(
        &mut self,
        endpoint: &mut dyn Endpoint,
        id: SessionId,
        request: impl FnOnce(Seq) -> Request,
    ) -> Result<(Ticket, SessionWrite), SubmitError> {
        // A session that is not attached has no epoch, so the error has a placeholder.
        let session =
            self.attached.get_mut(&id).ok_or(SubmitError::NotAttached { session: id, epoch: 0 })?;
        session.submit(endpoint, request)
    }

    /// Like [`submit`](Self::submit), if this handle still owns the session.
    pub(super) fn submit_for_handle(
        &mut self,
        endpoint: &mut dyn Endpoint,
        cell: &Arc<SessionCell>,
        txn: Txn,
    ) -> Result<(Ticket, SessionWrite), Error> {
        if !self.is_owned_by(cell) {
            return Err(session_over_error(cell));
        }
        // Fails if too many of the session's requests are waiting. Contenders call `submit`
        // directly, so that the application's load cannot keep them from releasing a lock.
        endpoint.check_backlog(cell.id)?;
        Ok(self.submit(endpoint, cell.id, |seq| Request::SessionTxn { seq, txn })?)
    }

    /// Closes a handle's session.
    pub(super) fn close(
        &mut self,
        endpoint: &mut dyn Endpoint,
        cell: &Arc<SessionCell>,
    ) -> Result<(Ticket, SessionWrite), Error> {
        if !self.is_owned_by(cell) {
            return Err(session_over_error(cell));
        }
        // Stop the keep-alives first, so that the session expires if the close fails.
        self.attached[&cell.id].forget_keep_alives(&mut self.keep_alives);
        Ok(self.submit(endpoint, cell.id, |seq| Request::CloseSession { seq })?)
    }

    /// Frees the sequence numbers of a write that the member refused, and of all later ones.
    pub(super) fn take_back(&mut self, write: SessionWrite) {
        let Some(session) = self.attached.get_mut(&write.session) else { return };
        session.last_seq = session.last_seq.min(write.seq.saturating_sub(1));
        if let Some(handle) = session.handle_mut() {
            handle.has_unreported_gap = true;
        }
    }

    /// Withholds further writes until the application has read the result of `write`, if that is
    /// the first of the application's writes to be taken back. The write that the member refused
    /// may have been a contender's, whose result the application never sees.
    pub(super) fn report_gap(&mut self, write: SessionWrite) -> Option<UnreadRefusal> {
        let handle = self.attached.get_mut(&write.session)?.handle_mut()?;
        if !handle.has_unreported_gap {
            return None;
        }
        handle.has_unreported_gap = false;
        // The gate fails the handle's later writes until the returned value is dropped, which
        // happens when the application reads the result.
        Some(handle.cell.host_gate.refuse())
    }

    /// Records that a write has timed out.
    ///
    /// If the write is applied later, the cluster caches its reply, which may fill the session's
    /// reply window. This host is not told when that happens, so an early keep-alive acknowledges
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
        if session.acked == session.last_seq || session.handle().is_none() {
            session.unacknowledged_bytes = 0;
            return;
        }
        session.unacknowledged_bytes += bytes;
        if session.unacknowledged_bytes >= UNACKNOWLEDGED_BYTES_MAX {
            session.unacknowledged_bytes = 0;
            self.schedule_keep_alive(write.session, Some(now));
        }
    }

    /// Submits a session's keep-alive, and schedules its retry or, for a handle, the next one.
    pub(crate) fn keep_alive(&mut self, endpoint: &mut dyn Endpoint, id: SessionId, now: Duration) {
        let Some(session) = self.attached.get_mut(&id) else { return };
        let &mut AttachedSession { epoch, ttl, acked, timed_out_writes, .. } = session;
        session.timed_out_writes = timed_out_writes.saturating_sub(1);
        let submitted = endpoint.submit(Request::KeepAlive { session: id, epoch, acked });

        let next = if let Some(retry) = retry_at(&submitted, now, ttl) {
            Some(retry)
        } else if session.handle().is_none() {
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

    /// Makes a handle's session ask for a TTL below the cluster's minimum, with each keep-alive.
    /// The option `fast_takeover` of a service uses this.
    pub(super) fn shorten(
        &mut self,
        endpoint: &mut dyn Endpoint,
        cell: &Arc<SessionCell>,
        ttl: Duration,
        now: Duration,
    ) {
        if !self.is_owned_by(cell) || ttl >= cell.ttl() {
            return;
        }
        if let Some(handle) = self.attached.get_mut(&cell.id).and_then(AttachedSession::handle_mut)
        {
            let warn_at = now.saturating_add(SHORTENING_WARNING_DELAY);
            handle.shortening = Some(Shortening { ttl, warn_at });
        }
        endpoint.shorten_session(cell.id, ttl);
        self.hasten_keep_alive(cell.id, now);
    }

    /// Checks whether a renewal has granted the shorter TTL that a handle's session has asked for.
    /// Adopts that TTL, or warns if the cluster keeps ignoring the request.
    pub(super) fn check_shortening(
        &mut self,
        endpoint: &dyn Endpoint,
        id: SessionId,
        now: Duration,
        logger: impl FnOnce() -> Logger,
    ) {
        let Some(session) = self.attached.get_mut(&id) else { return };
        let SessionOwner::Handle(handle) = &mut session.owner else { return };
        let Some(shortening) = &mut handle.shortening else { return };
        if let Some(ttl) = endpoint.session_ttl(id).filter(|ttl| *ttl < session.ttl) {
            session.ttl = ttl;
            handle.cell.set_ttl(ttl);
            handle.shortening = None;
            // The next keep-alive was scheduled for the longer TTL, and would come too late.
            self.hasten_keep_alive(id, now);
        } else if now >= shortening.warn_at {
            shortening.warn_at = now.saturating_add(SHORTENING_WARNING_INTERVAL);
            slog::warn!(logger(), "jobs move more slowly than `fast_takeover` asks for: finish \
                the upgrade of the cluster, and set that option on a member";
                "ttl" => ?session.ttl, "wanted" => ?shortening.ttl);
        }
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

    /// Sends keep-alives for a lease from the time `first_at` on, while it has handles.
    pub(super) fn keep_lease(&mut self, cell: &Arc<LeaseCell>, id: SessionId, first_at: Duration) {
        let Some(session) = self.attached.get_mut(&id) else { return };
        let Some(handle) = session.handle_mut() else { return };
        let kept = KeptLease { cell: Arc::downgrade(cell), keep_alive_at: first_at };
        if let Some(previous) = handle.leases.insert(cell.id, kept) {
            self.keep_alives.remove(&(previous.keep_alive_at, id, Some(cell.id)));
        }
        self.keep_alives.insert((first_at, id, Some(cell.id)));
    }

    /// Returns the lease if it has handles here.
    pub(super) fn lease(&self, id: SessionId, lease: LeaseId) -> Option<Arc<LeaseCell>> {
        self.attached.get(&id)?.handle()?.leases.get(&lease)?.cell.upgrade()
    }

    /// Ends a lease if its session is attached with `epoch`.
    pub(super) fn lease_ended(&mut self, id: SessionId, epoch: u64, lease: LeaseId) {
        let Some(session) = self.attached.get_mut(&id) else { return };
        if session.epoch != epoch {
            return;
        }
        let Some(handle) = session.handle_mut() else { return };
        let Some(kept) = handle.leases.remove(&lease) else { return };

        self.keep_alives.remove(&(kept.keep_alive_at, id, Some(lease)));
        if let Some(cell) = kept.cell.upgrade() {
            cell.end();
        }
    }

    pub(super) fn next_keep_alive(&self) -> Option<Duration> {
        self.keep_alives.first().map(|(at, ..)| *at)
    }

    /// Submits the keep-alives that are due.
    pub(super) fn tick(&mut self, endpoint: &mut dyn Endpoint, now: Duration) {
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

    /// Forgets all sessions, because the endpoint has stopped. If another endpoint follows, the
    /// sessions and leases of handles end, and must be opened again.
    pub(super) fn end(&mut self, gone: &NodeGone) {
        self.keep_alives.clear();
        let mut sessions: Vec<_> = self.attached.drain().collect();
        // The order in which handles are woken must not depend on the hash map.
        collections::sort_by_key(&mut sessions, |(id, _)| *id);
        // If the host has stopped for good, the handles find that out from the host itself.
        if !matches!(gone, NodeGone::Replaced) {
            return;
        }

        for (_, session) in sessions {
            let SessionOwner::Handle(handle) = session.owner else { continue };
            handle.cell.end(Detach::NodeEnded);
            for lease in handle.leases.values().filter_map(|kept| kept.cell.upgrade()) {
                lease.end();
            }
        }
    }
}

impl AttachedSession {
    fn handle(&self) -> Option<&HandleSession> {
        match &self.owner {
            SessionOwner::Handle(handle) => Some(handle),
            SessionOwner::Connection(_) => None,
        }
    }

    fn handle_mut(&mut self) -> Option<&mut HandleSession> {
        match &mut self.owner {
            SessionOwner::Handle(handle) => Some(handle),
            SessionOwner::Connection(_) => None,
        }
    }

    /// Lets later commands acknowledge `write` and all earlier writes.
    fn acknowledge(&mut self, write: SessionWrite) {
        // A number above `last_seq` has been taken back, and will be used for another write.
        let seq = write.seq.min(self.last_seq);
        self.acked = self.acked.max(seq);
    }

    /// Submits a write with the next sequence number.
    fn submit(
        &mut self,
        endpoint: &mut dyn Endpoint,
        request: impl FnOnce(Seq) -> Request,
    ) -> Result<(Ticket, SessionWrite), SubmitError> {
        let &mut Self { id: session, epoch, last_seq, acked, .. } = self;
        let seq = last_seq + 1;
        let ticket = endpoint.submit(request(Seq { session, epoch, seq, acked }))?;
        // A refused write does not use up its number, so the sequence has no gaps.
        self.last_seq = seq;
        Ok((ticket, SessionWrite { session, seq }))
    }

    /// Submits a lease's keep-alive. Returns the time of the next one, if the lease has handles.
    fn keep_lease_alive(
        &mut self,
        endpoint: &mut dyn Endpoint,
        lease: LeaseId,
        now: Duration,
    ) -> Option<Duration> {
        let &mut Self { id: session, epoch, .. } = self;
        let leases = &mut self.handle_mut()?.leases;
        let kept = leases.get_mut(&lease)?;
        if let Some(cell) = kept.cell.upgrade().filter(|cell| !cell.is_over()) {
            match endpoint.submit(Request::KeepLeaseAlive { session, epoch, lease }) {
                Err(SubmitError::NoLease { .. }) => cell.end(),
                submitted => {
                    kept.keep_alive_at = retry_at(&submitted, now, cell.ttl)
                        .unwrap_or_else(|| next_keep_alive(now, cell.ttl));
                    return Some(kept.keep_alive_at);
                }
            }
        }
        // The lease has ended or has no handle left, so its keep-alives stop.
        leases.remove(&lease);
        None
    }

    /// Cancels the keep-alives of the session and its leases.
    fn forget_keep_alives(
        &self,
        keep_alives: &mut BTreeSet<(Duration, SessionId, Option<LeaseId>)>,
    ) {
        if let Some(at) = self.keep_alive_at {
            keep_alives.remove(&(at, self.id, None));
        }
        if let Some(handle) = self.handle() {
            for (&lease, kept) in &handle.leases {
                keep_alives.remove(&(kept.keep_alive_at, self.id, Some(lease)));
            }
        }
    }
}

/// Returns the error for a write of a session that is not attached here. If the cell has not
/// recorded why, another owner has attached the session.
pub(super) fn session_over_error(cell: &SessionCell) -> Error {
    cell.over_error().unwrap_or(Error::SessionOver { session: cell.id, cause: Detach::Moved })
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
pub(super) fn first_keep_alive(until: Duration, ttl: Duration) -> Duration {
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
