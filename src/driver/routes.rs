//! What a driver waits for from its endpoint, and for whom.

use std::{collections::HashMap, mem, sync::Arc, time::Duration};

use foldhash::fast::FixedState;

use crate::{
    client::{
        Changes, Error, Lease, NodeGone, Session, Watcher, Written,
        answer::ReadPromise,
        call::Timeout,
        completion::{Adopt, Promise},
        state::{followed::FollowedCell, stream::Stream},
    },
    driver::{
        ids::{ClientId, RecipeRequest, RemoteId},
        sessions::{SessionWrite, Sessions},
    },
    id::Secret,
    op::Identities,
    request::{Endpoint, RequestError, Ticket, Watch, WatchId},
};

#[derive(Default)]
pub(super) struct Routes {
    pub(super) sessions: Sessions,
    /// The requests that are not answered.
    requests: HashMap<Ticket, Expected, FixedState>,
    watches: HashMap<WatchId, Watching, FixedState>,
    /// When this turn began.
    pub(super) now: Duration,
    /// Whoever waits for an answer has asked for it then, or later.
    oldest_request: Duration,
}

/// A request that is not answered.
struct Expected {
    waiter: Waiter,
    /// Its place in the session, if it is a write of one.
    write: Option<SessionWrite>,
    requested_at: Duration,
}

/// Who waits for the answer to a request.
pub(super) enum Waiter {
    Written(Promise<Written>, Timeout),
    /// Followers that wait for the tree to catch up.
    Barrier,
    Answer(ReadPromise),
    /// Whoever opens or attaches a session.
    Session(Promise<Session>, Secret, Identities),
    Done(Promise<()>),
    /// The end of a session, whether or not somebody waits for it.
    Closed(Option<Promise<()>>),
    /// Who waited has given up.
    Nobody,
    /// Whoever is granted a lease that was asked for at that moment.
    Granted(Promise<Lease>, Session, Duration),
    KeptLease(Promise<Lease>, Session),
    /// Until what the watch is to start from was applied.
    Watch(Box<Watch>, Promise<Watcher>),
    Recipe(u64, RecipeRequest),
    Gateway(ClientId),
    /// A client outside the cluster, which has given it this number.
    Remote(RemoteId, u64),
}

/// Who watches.
#[derive(Debug)]
pub(super) enum Watching {
    Handle(Arc<Stream<Changes>>),
    /// A handle, once the watch stands; with the size of its buffer.
    Arming(Promise<Watcher>, u32),
    Recipe(u64),
    Gateway(u64),
    Follower(Arc<FollowedCell>),
    Remote(RemoteId, u64),
}

impl Routes {
    /// Keeps whom the answer to a request is for.
    pub(super) fn expect(&mut self, ticket: Ticket, write: Option<SessionWrite>, waiter: Waiter) {
        self.requests.insert(ticket, Expected { waiter, write, requested_at: self.now });
    }

    /// Answers those who have waited since before `late`: the requests take their course.
    pub(super) fn give_up(&mut self, late: Duration) {
        if self.oldest_request >= late {
            return;
        }
        self.oldest_request = self.now;
        let mut tickets = Vec::new();
        for (&ticket, expected) in &self.requests {
            match expected.requested_at < late {
                true => tickets.push(ticket),
                false => self.oldest_request = self.oldest_request.min(expected.requested_at),
            }
        }
        tickets.sort_unstable();
        for ticket in tickets {
            if let Some(expected) = self.requests.get_mut(&ticket) {
                expected.waiter.give_up();
            }
        }
    }

    /// Whether a session is being closed.
    pub(super) fn closes(&self) -> bool {
        self.requests.values().any(|it| matches!(it.waiter, Waiter::Closed(_)))
    }

    /// Whom an answer is for. Its session acknowledges it from now on.
    pub(super) fn answered(&mut self, ticket: Ticket) -> Option<Waiter> {
        let Expected { waiter, write, .. } = self.requests.remove(&ticket)?;
        if let Some(write) = write {
            self.sessions.replied(write);
        }
        Some(waiter)
    }

    /// Whom a refusal is for, which came later, and the place that the write has had.
    pub(super) fn refused(&mut self, ticket: Ticket) -> Option<(Waiter, Option<SessionWrite>)> {
        let Expected { waiter, write, .. } = self.requests.remove(&ticket)?;
        Some((waiter, write))
    }

    /// Keeps whom the events of a watch are for.
    pub(super) fn watch(&mut self, watch: WatchId, watching: Watching) {
        self.watches.insert(watch, watching);
    }

    pub(super) fn watching(&self, watch: WatchId) -> Option<&Watching> {
        self.watches.get(&watch)
    }

    /// A watch has ended; returns whose it was.
    pub(super) fn watch_ended(&mut self, watch: WatchId) -> Option<Watching> {
        self.watches.remove(&watch)
    }

    /// Ends a watch.
    pub(super) fn unwatch(&mut self, watch: WatchId, endpoint: &mut dyn Endpoint) {
        self.watches.remove(&watch);
        endpoint.unwatch(watch);
    }

    /// Fails the requests and watches of handles, because the endpoint has stopped.
    pub(super) fn end(&mut self, gone: &NodeGone) {
        let mut requests: Vec<_> = mem::take(&mut self.requests).into_iter().collect();
        requests.sort_by_key(|(ticket, _)| *ticket);
        for (_, expected) in requests {
            expected.waiter.close(gone);
        }
        let mut watches: Vec<_> = mem::take(&mut self.watches).into_iter().collect();
        watches.sort_by_key(|(watch, _)| *watch);
        for (_, watching) in watches {
            match watching {
                Watching::Handle(stream) => stream.end(gone.error(false)),
                Watching::Arming(promise, _) => promise.close(gone),
                Watching::Follower(_)
                | Watching::Recipe(_)
                | Watching::Gateway(_)
                | Watching::Remote(..) => {}
            }
        }
        self.sessions.end(gone);
    }
}

impl Waiter {
    /// Says that no answer came in time, to whom that is of use.
    fn give_up(&mut self) {
        let late = || Error::Request(RequestError::TimedOut);
        match mem::replace(self, Self::Nobody) {
            Self::Written(promise, Timeout::Request) => promise.fill(Err(Error::timed_out())),
            Self::Session(promise, ..) => promise.fill(Err(Error::timed_out())),
            Self::Done(promise) => promise.fill(Err(Error::timed_out())),
            Self::Granted(promise, ..) => promise.fill(Err(Error::timed_out())),
            Self::Answer(promise) => promise.refuse(late()),
            Self::KeptLease(promise, _) => promise.fill(Err(late())),
            Self::Watch(_, promise) => promise.fill(Err(late())),
            Self::Closed(promise) => {
                *self = Self::Closed(None);
                if let Some(promise) = promise {
                    promise.fill(Err(Error::timed_out()));
                }
            }
            // They wait for others by nature, or tell theirs themselves.
            waiter @ (Self::Written(_, Timeout::Session)
            | Self::Recipe(..)
            | Self::Gateway(_)
            | Self::Remote(..)
            | Self::Barrier
            | Self::Nobody) => *self = waiter,
        }
    }

    /// Says why the request was not taken; whoever looks at that adopts something.
    pub(super) fn refuse(self, error: Error, adopt: Option<Adopt>) {
        match self {
            Self::Written(promise, _) => promise.fill_adopting(Err(error), adopt),
            Self::Granted(promise, ..) => promise.fill_adopting(Err(error), adopt),
            Self::Answer(promise) => promise.refuse(error),
            Self::Session(promise, ..) => promise.fill(Err(error)),
            Self::Done(promise) | Self::Closed(Some(promise)) => promise.fill(Err(error)),
            Self::KeptLease(promise, _) => promise.fill(Err(error)),
            Self::Watch(_, promise) => promise.fill(Err(error)),
            Self::Closed(None)
            | Self::Recipe(..)
            | Self::Gateway(_)
            | Self::Remote(..)
            | Self::Barrier
            | Self::Nobody => {}
        }
    }

    /// Whether somebody looks at the answer to a write.
    pub(super) fn is_looked_at(&self) -> bool {
        matches!(self, Self::Written(..) | Self::Granted(..))
    }

    /// Says that the endpoint is gone.
    fn close(self, gone: &NodeGone) {
        match self {
            Self::Written(promise, _) => promise.close(gone),
            Self::Answer(promise) => promise.close(gone),
            Self::Session(promise, ..) => promise.close(gone),
            Self::Done(promise) => promise.close(gone),
            Self::Granted(promise, ..) | Self::KeptLease(promise, _) => promise.close(gone),
            Self::Watch(_, promise) => promise.close(gone),
            Self::Closed(promise) => promise.into_iter().for_each(|it| it.close(gone)),
            Self::Recipe(..)
            | Self::Gateway(_)
            | Self::Remote(..)
            | Self::Barrier
            | Self::Nobody => {}
        }
    }
}
