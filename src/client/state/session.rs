//! The state of a session, shared by its handles and the host.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU8, AtomicU64, Ordering},
    },
    time::Duration,
};

use crate::{
    client::{Error, completion::Adopt, state::expiry::Expiry},
    id::{Secret, SessionId},
    request::Detach,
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
    pub(crate) ttl: Duration,
    pub(crate) epoch: AtomicU64,
    /// The generation of the last rejection by the host that the application has seen.
    pub(crate) generation: Arc<AtomicU64>,
    /// Writes that the inbox refused, and how many of these refusals the application has seen.
    overflows: AtomicU64,
    overflows_seen: Arc<AtomicU64>,
    pub(crate) expiry: Expiry,
    /// The encoded reason why the session ended, or 0.
    over: AtomicU8,
    /// 1 once a handle has closed or left it.
    closing: AtomicU8,
}

impl SessionCell {
    pub(crate) fn new(key: SessionKey, ttl: Duration, until: Duration) -> Self {
        Self {
            id: key.session,
            secret: key.secret,
            ttl,
            epoch: AtomicU64::new(key.epoch),
            generation: Arc::default(),
            overflows: AtomicU64::new(0),
            overflows_seen: Arc::default(),
            expiry: Expiry::new(ttl, until),
            over: AtomicU8::new(0),
            closing: AtomicU8::new(0),
        }
    }

    /// Records that the inbox rejected a write. The caller must hold the inbox's lock.
    pub(crate) fn overflow(&self) -> Adopt {
        let generation = self.overflows.fetch_add(1, Ordering::AcqRel) + 1;
        Adopt { handle: Arc::clone(&self.overflows_seen), generation }
    }

    /// Returns whether writes are withheld because the application has not seen an inbox overflow.
    pub(crate) fn has_unseen_overflow(&self) -> bool {
        self.overflows_seen.load(Ordering::Acquire) < self.overflows.load(Ordering::Acquire)
    }

    /// Returns the number of rejections that the application has seen, and so knows to have
    /// withheld later writes.
    #[cfg(feature = "sim")]
    pub(crate) fn refusals_seen(&self) -> u64 {
        let overflows = self.overflows_seen.load(Ordering::Acquire);
        self.generation.load(Ordering::Acquire) + overflows
    }

    /// Returns whether the session's locks may have new holders. A session that a handle has closed
    /// or left may end elsewhere before this member learns of it.
    pub(crate) fn is_lost(&self) -> bool {
        self.over().is_some() || self.closing.load(Ordering::Acquire) != 0
    }

    /// Marks the session as closed or left. Returns `false` if it already was.
    pub(in crate::client) fn begin_closing(&self) -> bool {
        let was_open = self.closing.swap(1, Ordering::AcqRel) == 0;
        self.expiry.notify();
        was_open
    }

    pub(crate) fn end(&self, cause: Detach) {
        let code = match cause {
            Detach::Closed => 1,
            Detach::Expired => 2,
            Detach::Moved => 3,
            Detach::NodeEnded => 4,
            Detach::RolledBack => 5,
        };
        let _ = self.over.compare_exchange(0, code, Ordering::AcqRel, Ordering::Acquire);
        self.expiry.notify();
    }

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
