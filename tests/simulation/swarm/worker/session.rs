//! A worker's session: opening or attaching it, watching in it, handing it over and closing it.
//!
//! A worker hands its session over by putting the key into `Journal::offered`, from which any
//! worker may attach it under the next epoch. Half of the time, the first worker goes on using it,
//! and the cluster must fence that worker off.

use std::{
    rc::Rc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use super::Worker;
use crate::{
    base::{
        id::Secret,
        op::{Filter, Op},
        path::Path,
    },
    client::{Completion, Error, Session, SessionKey},
    core::request::{Detach, RequestError, Unknown},
    sim::{
        Instance,
        swarm::{journal::Journal, queue::Queue},
    },
};

#[derive(Debug)]
pub(super) enum SessionState {
    None,
    /// The open requests (one, or two with the same secret), and the resulting session.
    Opening(Vec<Completion<Session>>, Option<Session>),
    Attaching(Completion<Session>),
    /// An open session, and the virtual time from which it may be closed.
    Open(Session, Duration),
}

impl Worker {
    /// Checks that the last request before a session was closed has a definite outcome.
    pub(super) fn check_last_request(&mut self, journal: &mut Journal, now: Duration) {
        let Some((last, session)) = &mut self.last_request else { return };
        let Some(result) = last.try_take() else { return };
        let ended = Error::Request(RequestError::Unknown(Unknown::SessionEnded));
        // If the session has expired or moved, its end may overtake the request.
        let lived = now < session.until() && session.over() != Some(Detach::Moved);
        // A member that catches up from a snapshot may apply neither the last request nor the close
        // itself. It then finds the session and its replies gone, and reports an expiry.
        let was_skipped = !session.client().is_remote() && session.over() == Some(Detach::Expired);
        if lived && !was_skipped && result.is_err_and(|error| error == ended) {
            let id = session.id();
            journal.broken("answers", format!("session {id} was closed before its last response"));
        }
        self.last_request = None;
    }

    /// Takes the next step in the life of the worker's session.
    pub(super) fn keep_session(&mut self, at: &mut Instance<'_>) {
        let journal = Rc::clone(&self.journal);
        let journal = &mut *journal.borrow_mut();
        self.check_last_request(journal, at.now);
        self.session = match std::mem::replace(&mut self.session, SessionState::None) {
            SessionState::None if journal.over => SessionState::None,
            SessionState::None => self.seek_session(journal, at),
            SessionState::Opening(asked, got) => self.open((asked, got), journal, at),
            SessionState::Attaching(mut attaching) => match attaching.try_take() {
                None => SessionState::Attaching(attaching),
                Some(Err(_)) => SessionState::None,
                // Do not close the session before the deadline promised to its previous owner,
                // which is at most a TTL ahead. The further tenth is a margin.
                Some(Ok(session)) => {
                    self.opened(session, journal.now + journal.ttl() * 11 / 10, at)
                }
            },
            SessionState::Open(session, since) => self.hold_session((session, since), journal, at),
        };
    }

    /// Opens a new session, or attaches one that another worker holds or has abandoned.
    fn seek_session(&self, journal: &mut Journal, at: &mut Instance<'_>) -> SessionState {
        // A remote client takes its identity from its connection.
        let client = if at.client.is_remote() {
            at.client.clone()
        } else {
            at.client.with_identities(self.acl_reader.identities())
        };
        let Some(key) = journal.offered.pop_front() else {
            // A remote client can repeat an open on another member only if it has generated the
            // secret itself, as it does in `open_session`. Most of its opens therefore use that
            // call.
            if at.client.is_remote() && at.rng.chance(700_000) {
                return SessionState::Opening(vec![client.open_session(journal.ttl())], None);
            }
            // Two requests with the same secret stand for the retry of an open.
            let times = if at.rng.chance(300_000) { 2 } else { 1 };
            let secret = Secret::from_bytes(at.rng.bytes());
            let asked = (0..times).map(|_| client.open_session_with(secret, journal.ttl()));
            return SessionState::Opening(asked.collect(), None);
        };
        let epoch = key.epoch + 1;
        let asked = journal.epochs.entry(key.session).or_default();
        *asked = epoch.max(*asked);
        SessionState::Attaching(client.attach(SessionKey::new(key.session, key.secret, epoch)))
    }

    /// Checks that two open requests with the same secret yield the same session.
    fn open(
        &mut self,
        (mut asked, mut got): (Vec<Completion<Session>>, Option<Session>),
        journal: &mut Journal,
        at: &Instance<'_>,
    ) -> SessionState {
        asked.retain_mut(|opening| {
            let session = match opening.try_take() {
                None => return true,
                Some(Err(_)) => return false,
                Some(Ok(session)) => session,
            };
            // If the session of the first response has ended meanwhile, the second request rightly
            // opens a new one.
            let lives = got.as_ref().filter(|other| other.over().is_none());
            if let Some(other) = lives.filter(|other| other.id() != session.id()) {
                let why = format!("{} and {} have the same secret", other.id(), session.id());
                journal.broken("openings", why);
            }
            got = Some(session);
            false
        });
        match got {
            got if !asked.is_empty() => SessionState::Opening(asked, got),
            Some(session) => self.opened(session, journal.now, at),
            None => SessionState::None,
        }
    }

    /// Starts the queue and the watch of a session, which must not be closed before `since`.
    fn opened(&mut self, session: Session, since: Duration, at: &Instance<'_>) -> SessionState {
        self.sessions += 1;
        let name = format!("{}.{}.{}", at.node, at.life, self.sessions);
        self.queue = Some(Queue::new(name, session.key()));
        let filter = Filter::Node("/register-0".parse().expect("valid"));
        self.own_watch = Some(Err(session.watch(filter, None)));
        SessionState::Open(session, since)
    }

    /// Checks and records the session's deadline, and at random hands the session over or closes
    /// it.
    fn hold_session(
        &mut self,
        (session, since): (Session, Duration),
        journal: &mut Journal,
        at: &mut Instance<'_>,
    ) -> SessionState {
        let over = session.over();
        let key = session.key();
        // Once another worker has asked to attach the session, the deadlines of this attachment are
        // neither checked nor recorded.
        let latest = journal.is_latest(key);
        if latest && over == Some(Detach::Expired) && at.now < session.until() {
            let id = session.id();
            let until = session.until();
            journal.broken("leases", format!("session {id} expired before {until:?}"));
        }
        // All sessions close at the end. A previous owner may have left a contender behind, which
        // would block the others for as long as the session lives.
        let ends = journal.over && self.queue.as_ref().is_none_or(|queue| !queue.is_waiting());
        // These chances apply at each poll, which is at least every 10 ms.
        let closes = (at.rng.chance(300) && !journal.over || ends) && journal.now >= since;
        let leaves = at.rng.chance(150) && !journal.over;
        if over.is_none() && leaves {
            journal.offered.push_back(key);
            // A worker that continues to use the session must be fenced off.
            if at.rng.chance(500_000) {
                // The session lives on, so `part` below keeps the promises of its leases in force.
                session.leave();
                self.expiry.part(journal);
                self.forget_session();
                return SessionState::None;
            }
        }
        if over.is_some() || closes {
            // The leases of a session that has moved live on (`part`). Otherwise they end with it.
            if over == Some(Detach::Moved) {
                self.expiry.part(journal);
            } else {
                self.expiry.end(journal);
                journal.leases.over(session.id().lease());
            }
            // The contenders of the locks detect the end of the session on their own. One more
            // request is sent just ahead of the close, for `check_last_request`.
            let last = session.txn(Op::Exists { path: Path::root() }.into());
            self.last_request = Some((last, session.clone()));
            drop(session.close());
            self.forget_session();
            return SessionState::None;
        }
        if latest {
            journal.leases.promised(session.id().lease(), at.node, at.life, session.until());
        }
        SessionState::Open(session, since)
    }

    fn forget_session(&mut self) {
        self.queue = None;
        self.own_watch = None;
    }

    /// Records the events of the session's watch. The check requires their zxids to be lower than
    /// those of the writes of any later attachment.
    pub(super) fn watch_in_session(&mut self) {
        let Some(watch) = self.own_watch.take() else { return };
        let SessionState::Open(session, _) = &self.session else { return };
        // `Err` holds a registration that is still pending.
        let mut watcher = match watch {
            Ok(watcher) => watcher,
            Err(mut arming) => match arming.try_take() {
                None => {
                    self.own_watch = Some(Err(arming));
                    return;
                }
                Some(Ok(watcher)) => Box::new(watcher),
                Some(Err(_)) => return,
            },
        };
        let mut journal = self.journal.borrow_mut();
        let key = session.key();
        let mut context = Context::from_waker(Waker::noop());
        loop {
            match watcher.poll_next(&mut context) {
                Poll::Pending => break,
                Poll::Ready(Some(Ok(changes))) => {
                    journal.moves.told(key.session, key.epoch, changes.zxid);
                }
                Poll::Ready(_) => return,
            }
        }
        self.own_watch = Some(Ok(watcher));
    }
}
