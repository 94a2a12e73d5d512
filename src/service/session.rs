//! The current session of a service, which is opened on demand and replaced when it is lost.
//!
//! `session/fallback.rs` lengthens the TTL while the network is too slow for it, and
//! `session/idle.rs` closes a session that is not in use.

mod fallback;
mod idle;

use std::{
    fmt,
    pin::Pin,
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use parking_lot::Mutex;
use slog::warn;

use self::fallback::Fallback;
use crate::{
    client::{Client, Completion, Error, LeaseState, Session, SessionKey},
    core::request::Detach,
    sys::task::{Notify, Task},
};

/// The TTL that a service asks for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Ttl {
    /// A TTL that is clamped to the cluster's limits.
    Regular(Duration),
    /// A TTL that may be below the cluster's minimum. The application asks for it with
    /// `fast_takeover`, so that its locks move sooner after a crash.
    Short(Duration),
}

/// The holder of a service's session. No task opens the session: the calls that need one poll the
/// request themselves.
pub(super) struct SessionSlot {
    /// The TTL that the application has configured.
    ttl: Ttl,
    fallback: Mutex<Fallback>,
    has_warned_of_ttl: AtomicBool,
    /// Whether a call has asked for the session since the last idle check.
    was_used: AtomicBool,
    /// Whether the current session must not be closed for being unused, because it may own a znode
    /// or a lease to which no handle refers. `keep_open` sets this.
    stays_open: AtomicBool,
    /// Whether the last session was closed for being unused, and no other has been opened since. A
    /// member with a full disk refuses new sessions, but admits the next one of this service:
    /// closing an idle session must not leave the service worse off than keeping it.
    was_closed_unused: AtomicBool,
    /// The task that closes unused sessions.
    idle_check: OnceLock<Task>,
    state: Mutex<SlotState>,
    /// Notified when [`try_get`](Self::try_get) may have a result.
    pub(super) changed: Notify,
    /// Called with the key of each new session, before the session is used.
    observer: OnceLock<Box<dyn Fn(SessionKey) + Send + Sync>>,
}

#[cfg(feature = "tcp")]
impl super::Service {
    /// Calls `observer` with each session that is opened from now on, before it is used. The
    /// observer is dropped once the service's last job has ended and its last clone is gone. Only
    /// the first call has an effect.
    pub(crate) fn on_session(&self, observer: impl Fn(SessionKey) + Send + Sync + 'static) {
        let _ = self.inner.session.observer.set(Box::new(observer));
    }
}

enum SlotState {
    /// There is no session, and the next call opens one.
    Empty,
    Opening(Completion<Session>),
    /// The session, with the TTL that it was first granted. It may have been shortened since, or
    /// have ended.
    Open(Session, Duration),
    /// The last attempt failed. All callers get its error until the next one is due.
    Failed {
        error: Error,
        retry_at: Duration,
    },
    /// The service has shut down, and opens no further session.
    Closed,
}

impl SessionSlot {
    pub(super) fn new(ttl: Ttl) -> Self {
        Self {
            ttl,
            fallback: Mutex::default(),
            has_warned_of_ttl: AtomicBool::new(false),
            was_used: AtomicBool::new(false),
            stays_open: AtomicBool::new(false),
            was_closed_unused: AtomicBool::new(false),
            idle_check: OnceLock::new(),
            state: Mutex::new(SlotState::Empty),
            changed: Notify::default(),
            observer: OnceLock::new(),
        }
    }

    /// Returns the session, or `None` while one is being opened.
    pub(super) fn try_get(&self, client: &Client) -> Option<Result<Session, Error>> {
        // Dropping a session calls wakers, which must not happen under the lock.
        let mut outdated = Vec::new();
        let result = self.advance(client, &mut outdated);

        // The replaced states tell what has happened: a session has expired, or one was opened.
        for state in &outdated {
            match (state, &result) {
                (SlotState::Open(session, _), _) if session.over() == Some(Detach::Expired) => {
                    warn!(client.shared().logger(), "the session has expired, so its locks and \
                        registrations have ended: check the network, and whether this process was \
                        paused"; "session" => %session.id(), "ttl" => ?session.ttl());
                }
                (SlotState::Opening(_), Some(Ok(session))) => self.check_ttl(session),
                _ => {}
            }
        }
        result
    }

    /// Warns once if the cluster has not granted the TTL that the application has chosen.
    fn check_ttl(&self, session: &Session) {
        let Ttl::Regular(ttl) = self.ttl else { return };
        // During a fallback the service has asked for another TTL, and has already warned of that.
        if self.fallback.lock().ttl.is_some() {
            return;
        }
        // The default TTL is not a choice of the application, and a difference below 1 ms is only
        // rounding.
        if ttl == super::Service::TTL || session.ttl().abs_diff(ttl) < Duration::from_millis(1) {
            return;
        }
        if !self.has_warned_of_ttl.swap(true, Ordering::Relaxed) {
            warn!(session.client().shared().logger(), "the TTL is outside the cluster's limits, \
                and was changed: choose another, or use `fast_takeover` for a shorter one";
                "requested" => ?ttl, "granted" => ?session.ttl());
        }
    }

    /// Moves the slot towards an open session, as far as that is possible without waiting. Adds the
    /// states that it replaces to `outdated`, which the caller drops outside the lock.
    fn advance(
        &self,
        client: &Client,
        outdated: &mut Vec<SlotState>,
    ) -> Option<Result<Session, Error>> {
        let mut state = self.state.lock();
        self.was_used.store(true, Ordering::Relaxed);
        loop {
            let next = match &mut *state {
                SlotState::Open(session, _) if session.over().is_none() => {
                    return Some(Ok(session.clone()));
                }
                SlotState::Failed { error, retry_at } if client.now() < *retry_at => {
                    return Some(Err(error.clone()));
                }
                SlotState::Closed => return Some(Err(Error::ServiceClosed)),
                SlotState::Opening(opening) => {
                    // Any number of calls may be waiting, so the result wakes them all through
                    // `changed`.
                    let waker = self.changed.waker();
                    match Pin::new(opening).poll(&mut Context::from_waker(&waker)) {
                        Poll::Pending => return None,
                        Poll::Ready(Ok(session)) => self.finish_open(session),
                        Poll::Ready(Err(error)) => {
                            let retry_at = client.now().saturating_add(super::RETRY_DELAY);
                            *state = SlotState::Failed { error: error.clone(), retry_at };
                            return Some(Err(error));
                        }
                    }
                }
                // There is no session, it has ended, or the delay after a failure has passed.
                SlotState::Empty | SlotState::Open(..) | SlotState::Failed { .. } => {
                    self.start_open(client)
                }
            };
            outdated.push(std::mem::replace(&mut *state, next));
        }
    }

    /// Asks for a new session, and returns the state that waits for it.
    fn start_open(&self, client: &Client) -> SlotState {
        let (Ttl::Regular(ttl) | Ttl::Short(ttl)) = self.next_ttl();
        self.stays_open.store(false, Ordering::Relaxed);
        let is_reopening = self.was_closed_unused.load(Ordering::Relaxed);
        SlotState::Opening(client.open_or_reopen_session(ttl, is_reopening))
    }

    /// Prepares a session that has just been opened, and returns the state that holds it.
    fn finish_open(&self, session: Session) -> SlotState {
        if let Some(observer) = self.observer.get() {
            observer(session.key());
        }
        self.was_closed_unused.store(false, Ordering::Relaxed);

        // A session opens with at least the cluster's minimum TTL, and then asks for a shorter one.
        let granted = session.ttl();
        if let Ttl::Short(ttl) = self.next_ttl() {
            session.shorten(ttl);
        }
        SlotState::Open(session, granted)
    }

    /// Returns the TTL that a new session asks for.
    fn next_ttl(&self) -> Ttl {
        match self.fallback.lock().ttl {
            Some(longer) => Ttl::Regular(longer),
            None => self.ttl,
        }
    }

    /// Returns the session if it is live, and the TTL that it was first granted, before any
    /// shortening. This never opens a session, and does not count as a use.
    pub(super) fn current(&self) -> Option<(Session, Duration)> {
        match &*self.state.lock() {
            SlotState::Open(session, ttl) if session.over().is_none() => {
                Some((session.clone(), *ttl))
            }
            _ => None,
        }
    }

    /// Returns whether there is a session whose lease may have run out.
    pub(super) fn is_suspended(&self) -> bool {
        let state = self.state.lock();
        matches!(&*state, SlotState::Open(session, _) if session.state() == LeaseState::Suspended)
    }

    /// Stops the keep-alives of the current session, so that it expires. Closing the session
    /// instead would release its locks at once, while a job may still rely on the lease. The next
    /// call opens another session.
    pub(super) fn abandon(&self) {
        let mut state = self.state.lock();
        let SlotState::Open(session, _) = &*state else { return };
        let session = session.clone();
        *state = SlotState::Empty;
        drop(state);
        session.leave();
    }

    /// Closes the slot for good, and returns its session if that is live.
    pub(super) fn take(&self) -> Option<Session> {
        let state = std::mem::replace(&mut *self.state.lock(), SlotState::Closed);
        self.changed.notify_all();
        match state {
            SlotState::Open(session, _) if session.over().is_none() => Some(session),
            _ => None,
        }
    }
}

impl fmt::Debug for SessionSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.state.lock() {
            SlotState::Open(session, _) => session.fmt(f),
            SlotState::Closed => f.write_str("closed"),
            _ => f.write_str("none yet"),
        }
    }
}
