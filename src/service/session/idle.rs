//! Closes the session of a service that does not use it (docs/design/service.md, "Unused
//! sessions").
//!
//! The periodic check runs only while there are jobs, so a separate timer looks for an unused
//! session. It is closed only if all these conditions hold:
//!
//! - No call has asked for the session since the last check, and no job or write waits. Otherwise a
//!   service that is in use would close and open one session after another.
//! - No job has failed within a minute, because `quorate jobs` shows the failure from the session's
//!   report.
//! - No handle, term or registration refers to the session. Otherwise a lock could move while its
//!   holder relies on the lease.
//! - The application has never asked for a lease or an ephemeral znode in this session. Otherwise a
//!   lease whose handle was dropped could end before its TTL, or a znode could be deleted that an
//!   ACL hides from the following read.
//! - A linearizable read finds no znode of the session but its report, because a recipe may have
//!   left one to last as long as the session.
//! - After that read, an empty transaction has committed in the session. Otherwise a write that has
//!   timed out could be applied after the writes of the next session.
//! - The service does not use fast takeover. Otherwise a lock of the next session would move late
//!   after a crash, because every session begins with the cluster's minimum TTL.

use std::{
    mem,
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};

use super::{SessionSlot, SlotState, Ttl};
use crate::{
    base::{
        id::SessionId,
        op::{Op, Txn},
    },
    client::{Client, Error},
    core::request::Consistency,
    service::{inner::Inner, operating::SessionRecord, writes::WriteOrigin},
};

impl Inner {
    /// Starts the task that closes unused sessions. It ends with the service.
    pub(in crate::service) fn close_unused_sessions(self: &Arc<Self>) {
        // A service whose TTL is below the cluster's minimum (`fast_takeover`) keeps its session. A
        // new session would begin with that minimum, so after a crash its first lock would move
        // late.
        if matches!(self.session.ttl, Ttl::Short(_)) {
            return;
        }
        let checks = check_periodically(Arc::downgrade(self), self.client.clone());
        self.session.idle_check.get_or_init(|| self.client.spawn_cancellable(checks));
    }

    /// Returns whether the service needs its session: for a write, a job, a waiting call, its
    /// shutdown, or the report of a recent failure.
    fn has_work(&self) -> bool {
        self.writes.len() > 0
            || self.fitness.has_job_calls()
            || self.shutdown.begun.get().is_some()
            || self.reporter.shows_failure(self.client.now())
    }
}

impl SessionSlot {
    /// Keeps the current session open, because it may own a znode or a lease to which no handle
    /// refers.
    pub(in crate::service) fn keep_open(&self) {
        self.stays_open.store(true, Ordering::Relaxed);
    }

    /// Keeps the current session open if the application's `txn` may give it a znode or a lease.
    /// The read in `check`, which finds the znodes that recipes have left, is not enough here,
    /// because an ACL can hide a znode from its owner.
    pub(in crate::service) fn keep_open_for(&self, txn: &Txn) {
        if txn.ops().any(binds_to_session) {
            self.keep_open();
        }
    }

    /// Completes the opening of a session if the call that asked for it has stopped waiting. Such a
    /// session is renewed like any other, and could otherwise never be closed.
    fn adopt_unclaimed_session(&self, client: &Client) {
        let is_done =
            matches!(&*self.state.lock(), SlotState::Opening(opening) if opening.is_done());
        if is_done {
            drop(self.try_get(client));
        }
    }

    /// Returns the session if no other handle, claim or write refers to it, and no call has taken
    /// it since the last check.
    fn unused_session(&self, state: &SlotState) -> Option<SessionId> {
        let SlotState::Open(session, _) = state else { return None };
        let is_needed = self.was_used.load(Ordering::Relaxed)
            || self.stays_open.load(Ordering::Relaxed)
            || session.is_shared();
        if is_needed || session.over().is_some() { None } else { Some(session.id()) }
    }

    /// Returns the session if it was unused for the whole interval, and begins the next interval.
    fn end_interval(&self, client: &Client) -> Option<SessionId> {
        self.adopt_unclaimed_session(client);
        let state = self.state.lock();
        let unused = self.unused_session(&state);
        self.was_used.store(false, Ordering::Relaxed);
        unused
    }

    /// Closes the session `id`, unless a call has taken it in the meantime.
    fn close_if_unused(&self, id: SessionId) {
        // Calls take the session under this lock, so none gets it between the check and the close.
        let mut state = self.state.lock();
        if self.unused_session(&state) == Some(id) {
            // A member with a full disk refuses new sessions. This flag exempts the service's next
            // one, so that closing the session leaves the service no worse off than keeping it.
            self.was_closed_unused.store(true, Ordering::Relaxed);
            let last_handle = mem::replace(&mut *state, SlotState::Empty);
            // Dropping a session calls wakers, which must not happen under the lock.
            drop(state);
            drop(last_handle);
        }
    }
}

/// Returns whether `op` creates a znode or a lease that ends with its session.
fn binds_to_session(op: &Op) -> bool {
    match op {
        Op::Create { mode, .. } => mode.is_ephemeral(),
        op => matches!(op, Op::PutLeased { lease: Some(_), .. } | Op::Grant { .. }),
    }
}

/// Checks for an unused session at each [`CHECK_INTERVAL`].
async fn check_periodically(weak: Weak<Inner>, client: Client) {
    // On a stopped host, or once the clock has reached `Duration::MAX`, a sleep ends at once and
    // this loop would spin.
    while !client.is_stopped() && client.now() < Duration::MAX {
        client.sleep(CHECK_INTERVAL).await;
        // After an error the session stays open, and the next check tries again.
        let _ = check(&weak, &client).await;
    }
}

/// Closes the session if it has been unused since the last check, and owns nothing.
async fn check(weak: &Weak<Inner>, client: &Client) -> Result<(), Error> {
    let Some(service) = service_without_work(weak) else { return Ok(()) };
    let Some(id) = service.session.end_interval(client) else { return Ok(()) };
    // The read below must not keep the service alive.
    drop(service);

    // A recipe may have left a znode that is meant to last as long as the session.
    let owned = client.owned(id.lease(), None, Consistency::Linearizable).await?;
    // `resume` means that there is a further page, and so more than the report.
    if owned.resume.is_some() || owned.paths.iter().any(|path| *path != SessionRecord::path(id)) {
        return Ok(());
    }

    let Some(service) = service_without_work(weak) else { return Ok(()) };
    let Some((session, _)) = service.session.current() else { return Ok(()) };
    // A write that has timed out may still be applied, and must not follow the writes of the next
    // session. Once this empty transaction has committed, no such write is left.
    service.txn(WriteOrigin::Session(Arc::clone(session.cell())), Txn::all([])).await?;
    // This handle would count as a use of the session.
    drop(session);
    if !service.has_work() {
        service.session.close_if_unused(id);
    }
    Ok(())
}

/// Returns the service if it still exists, and has no work.
fn service_without_work(weak: &Weak<Inner>) -> Option<Arc<Inner>> {
    weak.upgrade().filter(|service| !service.has_work())
}

/// The interval of the checks. A session is closed one to two intervals after its last use. Closing
/// it and opening the next take three commits, and keeping it for one interval takes thirty.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
