//! The current session of a service, which is opened on demand and replaced when it is lost.

use std::{
    fmt,
    pin::Pin,
    sync::OnceLock,
    task::{Context, Poll},
    time::Duration,
};

use parking_lot::Mutex;

use crate::{
    client::{Client, Completion, Error, LeaseState, Session, SessionKey},
    task::Notify,
};

/// The TTL that a service asks for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Ttl {
    /// It is clamped to the cluster's limits.
    Regular(Duration),
    /// It may be below the cluster's minimum.
    Short(Duration),
}

pub(super) struct SessionSlot {
    ttl: Ttl,
    state: Mutex<SlotState>,
    /// Notified when [`try_get`](Self::try_get) may have a result.
    pub(super) changed: Notify,
    /// Called with each new session, before it is used.
    observer: OnceLock<Box<dyn Fn(SessionKey) + Send + Sync>>,
}

#[cfg(feature = "tcp")]
impl super::Service {
    /// Calls `observer` with each session that is opened from now on, before it is used. It is
    /// dropped after the last job and clone of the service. Only the first call has an effect.
    pub(crate) fn on_session(&self, observer: impl Fn(SessionKey) + Send + Sync + 'static) {
        let _ = self.inner.session.observer.set(Box::new(observer));
    }
}

enum SlotState {
    Empty,
    Opening(Completion<Session>),
    Open(Session),
    /// The last attempt failed. All callers get its error until the next one is due.
    Failed {
        error: Error,
        retry_at: Duration,
    },
    Closed,
}

impl SessionSlot {
    pub(super) fn new(ttl: Ttl) -> Self {
        Self {
            ttl,
            state: Mutex::new(SlotState::Empty),
            changed: Notify::default(),
            observer: OnceLock::new(),
        }
    }

    /// Returns the session, or `None` while one is being opened.
    pub(super) fn try_get(&self, client: &Client) -> Option<Result<Session, Error>> {
        // Declared first, so that it is dropped after the lock: dropping a session calls wakers.
        let mut outdated = Vec::new();
        let mut state = self.state.lock();
        loop {
            let next = match &mut *state {
                SlotState::Open(session) if session.over().is_none() => {
                    return Some(Ok(session.clone()));
                }
                SlotState::Failed { error, retry_at } if client.now() < *retry_at => {
                    return Some(Err(error.clone()));
                }
                SlotState::Closed => return Some(Err(Error::ServiceClosed)),
                SlotState::Opening(opening) => {
                    let waker = self.changed.waker();
                    match Pin::new(opening).poll(&mut Context::from_waker(&waker)) {
                        Poll::Pending => return None,
                        Poll::Ready(Ok(session)) => {
                            if let Some(observer) = self.observer.get() {
                                observer(session.key());
                            }
                            if let Ttl::Short(ttl) = self.ttl {
                                session.shorten(ttl);
                            }
                            SlotState::Open(session)
                        }
                        Poll::Ready(Err(error)) => {
                            let retry_at = client.now().saturating_add(super::RETRY_DELAY);
                            *state = SlotState::Failed { error: error.clone(), retry_at };
                            return Some(Err(error));
                        }
                    }
                }
                _ => {
                    let (Ttl::Regular(ttl) | Ttl::Short(ttl)) = self.ttl;
                    SlotState::Opening(client.open_session(ttl))
                }
            };
            outdated.push(std::mem::replace(&mut *state, next));
        }
    }

    /// Returns whether there is a session whose lease may have run out.
    pub(super) fn is_suspended(&self) -> bool {
        let state = self.state.lock();
        matches!(&*state, SlotState::Open(session) if session.state() == LeaseState::Suspended)
    }

    /// Lets the current session expire. The next call opens another.
    pub(super) fn abandon(&self) {
        let mut state = self.state.lock();
        let SlotState::Open(session) = &*state else { return };
        let session = session.clone();
        *state = SlotState::Empty;
        drop(state);
        session.leave();
    }

    /// Takes the session if it is live, and opens no other.
    pub(super) fn take(&self) -> Option<Session> {
        let state = std::mem::replace(&mut *self.state.lock(), SlotState::Closed);
        self.changed.notify_all();
        match state {
            SlotState::Open(session) if session.over().is_none() => Some(session),
            _ => None,
        }
    }
}

impl fmt::Debug for SessionSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.state.lock() {
            SlotState::Open(session) => session.fmt(f),
            SlotState::Closed => f.write_str("closed"),
            _ => f.write_str("none yet"),
        }
    }
}
