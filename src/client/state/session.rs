//! The state of a session, shared by its handles and the host.
//!
//! The host records renewals and the end of the session here, and handles read them without a
//! request.

use std::{
    fmt,
    sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering},
    time::Duration,
};

use crate::{
    base::{
        id::{Secret, SessionId},
        mutant::Mutant,
        time::as_micros,
    },
    client::{
        Error,
        state::{
            expiry::Expiry,
            gate::{RefusalGate, Seen},
        },
    },
    core::request::Detach,
};

/// The credentials for attaching a session elsewhere. Protect the secret like a password.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct SessionKey {
    /// The session.
    pub session: SessionId,
    /// The secret that proves ownership of the session.
    pub secret: Secret,
    /// The epoch of the latest attachment. The next attachment must have a greater one.
    pub epoch: u64,
}

impl SessionKey {
    /// Creates a key from its parts.
    pub fn new(session: SessionId, secret: Secret, epoch: u64) -> Self {
        Self { session, secret, epoch }
    }
}

/// The state that the host and the handles of one session share.
pub(crate) struct SessionCell {
    pub(crate) id: SessionId,
    pub(crate) secret: Secret,
    /// The TTL in force. The option `fast_takeover` asks for a TTL below the usual minimum, which
    /// the cluster may grant only after the session has opened. This value then falls.
    ttl_us: AtomicU64,
    /// The number of the current attachment. A remote client attaches again after each failover.
    pub(crate) epoch: AtomicU64,
    /// The gate that closes when the host refuses a write. It withholds the writes that are queued
    /// behind the refused one.
    pub(crate) host_gate: RefusalGate,
    /// The gate that closes when a full mailbox refuses a write. The writes in the mailbox precede
    /// the refused one and may proceed, so this gate is checked only when a write is about to enter
    /// the mailbox.
    pub(crate) mailbox_gate: RefusalGate,
    pub(crate) expiry: Expiry,
    /// The reason why the session has ended, as [`end`](Self::end) encodes it, or 0 while it lives.
    over: AtomicU8,
    /// Whether a handle has closed the session, or left it to be attached elsewhere. This is set at
    /// the call, whereas `over` is set only when the host confirms the end.
    is_closing: AtomicBool,
}

impl SessionCell {
    /// Creates the state of a session whose lease lasts to `until`, a time on the client's clock.
    pub(crate) fn new(key: SessionKey, ttl: Duration, until: Duration) -> Self {
        Self {
            id: key.session,
            secret: key.secret,
            ttl_us: AtomicU64::new(as_micros(ttl)),
            epoch: AtomicU64::new(key.epoch),
            host_gate: RefusalGate::default(),
            mailbox_gate: RefusalGate::default(),
            expiry: Expiry::new(ttl, until),
            over: AtomicU8::new(0),
            is_closing: AtomicBool::new(false),
        }
    }

    pub(crate) fn ttl(&self) -> Duration {
        Duration::from_micros(self.ttl_us.load(Ordering::Relaxed))
    }

    pub(crate) fn set_ttl(&self, ttl: Duration) {
        self.ttl_us.store(as_micros(ttl), Ordering::Relaxed);
    }

    /// Returns whether a queued write must be withheld, because its caller did not know of an
    /// earlier refusal by the host, and so of the gap in its writes. `seen` is the number of
    /// refusals that the caller had seen when it made the write.
    pub(crate) fn withholds(&self, seen: Seen) -> bool {
        !self.host_gate.admits(seen) && !Mutant::LaterTaken.active()
    }

    /// Returns the number of refusals that the application has seen at both gates, for the checks
    /// of the simulator.
    #[cfg(quorate_dev)]
    pub(crate) fn refusals_seen(&self) -> u64 {
        self.host_gate.seen().0 + self.mailbox_gate.seen().0
    }

    /// Returns whether the session's locks may have new holders. A session that a handle has closed
    /// or left may end elsewhere before this member learns of it.
    pub(crate) fn is_lost(&self) -> bool {
        self.over().is_some() || self.is_closing.load(Ordering::Acquire)
    }

    /// Marks the session as closed or left. Returns `false` if it already was.
    pub(in crate::client) fn begin_closing(&self) -> bool {
        let was_open = !self.is_closing.swap(true, Ordering::AcqRel);
        self.expiry.notify();
        was_open
    }

    /// Records why the session has ended, unless a cause is already known, and wakes its observers.
    pub(crate) fn end(&self, cause: Detach) {
        let code = match cause {
            Detach::Closed => 1,
            Detach::Expired => 2,
            Detach::Moved => 3,
            Detach::NodeEnded => 4,
            // The cluster has lost changes that this remote client had seen.
            Detach::RolledBack => 5,
        };
        let _ = self.over.compare_exchange(0, code, Ordering::AcqRel, Ordering::Acquire);
        self.expiry.notify();
    }

    /// Returns the reason why the session has ended for this client, if it has.
    pub(crate) fn over(&self) -> Option<Detach> {
        match self.over.load(Ordering::Acquire) {
            0 => None,
            1 => Some(Detach::Closed),
            2 => Some(Detach::Expired),
            3 => Some(Detach::Moved),
            4 => Some(Detach::NodeEnded),
            _ => Some(Detach::RolledBack),
        }
    }

    /// Returns the error for a write if the session has ended.
    pub(crate) fn over_error(&self) -> Option<Error> {
        let session = self.id;
        self.over().map(|cause| Error::SessionOver { session, cause })
    }
}

impl fmt::Debug for SessionCell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session")
            .field("id", &self.id)
            .field("epoch", &self.epoch)
            .field("until", &self.expiry.renewed_until())
            .field("over", &self.over())
            .finish()
    }
}
