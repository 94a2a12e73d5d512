//! The routing tables from an endpoint's tickets and watches to their owners.

use std::{
    cell::Cell,
    collections::{HashMap, VecDeque},
    mem,
    sync::Arc,
    time::Duration,
};

use foldhash::fast::FixedState;

use crate::{
    client::{
        Lease, NodeGone, Session, Watcher,
        answer::Reply,
        completion::{Failure, Promise},
        state::{
            stream::{Delivery, Stream},
            writes::QueuedWrite,
        },
    },
    dispatch::{
        ids::{ConnectionId, RecipeRequest},
        sessions::{SessionWrite, Sessions},
    },
    id::{LeaseId, Secret, SessionId, Zxid},
    namespace::outcome_bytes,
    op::Identities,
    request::{
        ClaimStatus, Detach, Endpoint, Load, Output, Read, RequestError, SubmitError, Ticket,
        Unknown, Watch, WatchEnd, WatchId,
    },
    task::wake,
};

#[derive(Default)]
pub(crate) struct Routes {
    pub(crate) sessions: Sessions,
    /// The requests in flight.
    requests: HashMap<Ticket, Expected, FixedState>,
    watches: HashMap<WatchId, Watching, FixedState>,
    /// The outputs that the host's server has yet to take.
    routed: VecDeque<(ConnectionId, Routed)>,
    /// The responses and events for the handles in this process.
    pub(crate) local_load: Load,
    /// The start of the current turn.
    pub(crate) now: Duration,
    /// A lower bound for the submission time of the requests that have not timed out.
    oldest_request: Duration,
    #[cfg(test)]
    pub(super) submitted: crate::client::state::test_hooks::RequestCounts,
}

/// A request in flight.
struct Expected {
    waiter: Waiter,
    /// The sequence number, if the request is a write of a session.
    write: Option<SessionWrite>,
    requested_at: Duration,
}

/// The recipient of a response.
pub(crate) enum Waiter {
    /// A caller that takes the output as it is. The other kinds change the state of the dispatcher.
    Reply(Reply),
    /// The write queue of a service.
    Queued(QueuedWrite),
    /// Followers that wait for the tree to catch up.
    Barrier,
    /// A call that opens or attaches a session.
    Session(Promise<Session>, Secret, Identities),
    Closed(Promise<()>),
    /// A lease grant, with the time at which it was requested.
    Granted(Promise<Lease>, Session, Duration),
    KeptLease(Promise<Lease>, Session),
    /// A watch that waits for its starting zxid to be applied.
    Watch(Box<Watch>, Promise<Watcher>),
    Recipe(u64, RecipeRequest),
    /// A client in another process, with its number of the request if it has one.
    Connection(ConnectionId, u64),
}

/// The owner of a watch.
#[derive(Debug)]
pub(crate) enum Watching {
    /// A handle, with the credit that it has yet to return.
    Handle(Arc<Stream<Delivery>>, Cell<u64>),
    /// A handle that waits for the watch to be armed, with the size of its buffer.
    Arming(Promise<Watcher>, u32),
    Recipe(u64),
    /// A group of followers.
    Follower(u64),
    /// A remote client with its number of the watch, or a whole gateway.
    Connection(ConnectionId, u64),
}

/// An output for a client in another process. Numbers are the client's own.
#[derive(Debug)]
pub(crate) enum Routed {
    Answer(u64, Output),
    Refused(u64, SubmitError),
    /// The keep-alives that the node had taken at `asked` have renewed the session for `ttl`.
    Renewed {
        session: SessionId,
        until: Duration,
        asked: Duration,
        ttl: Duration,
    },
    LeaseRenewed {
        session: SessionId,
        lease: LeaseId,
        until: Duration,
    },
    LeaseEnded {
        session: SessionId,
        lease: LeaseId,
    },
    Detached {
        session: SessionId,
        cause: Detach,
    },
    Changes(u64, Delivery),
    Progress(u64, Zxid),
    WatchEnded(u64, WatchEnd),
    Claim(u64, ClaimStatus),
}

impl Routes {
    /// Registers the recipient of a response.
    pub(crate) fn expect(&mut self, ticket: Ticket, write: Option<SessionWrite>, waiter: Waiter) {
        #[cfg(test)]
        {
            self.submitted.all += 1;
            self.submitted.writes +=
                u64::from(write.is_some() || matches!(waiter, Waiter::Session(..)));
        }
        let before =
            self.requests.insert(ticket, Expected { waiter, write, requested_at: self.now });
        debug_assert!(before.is_none(), "{ticket:?} has two recipients");
    }

    /// Submits a handle's read, and registers its waiter.
    pub(super) fn read<T>(
        &mut self,
        read: Read,
        promise: Promise<T>,
        waiter: impl FnOnce(Promise<T>) -> Waiter,
        endpoint: &mut dyn Endpoint,
    ) {
        let room = read.caller.session().map_or(Ok(()), |session| endpoint.check_backlog(session));
        match room.and_then(|()| endpoint.read(read)) {
            Ok(ticket) => self.expect(ticket, None, waiter(promise)),
            Err(error) => promise.fill(Err(error.into())),
        }
    }

    /// Times out the waiters of requests made before `late`. The requests stay in flight.
    pub(super) fn give_up(&mut self, late: Duration) {
        if self.oldest_request >= late {
            return;
        }
        self.oldest_request = self.now;
        let mut tickets = Vec::new();
        for (&ticket, expected) in &self.requests {
            if expected.requested_at < late {
                tickets.push(ticket);
            } else {
                self.oldest_request = self.oldest_request.min(expected.requested_at);
            }
        }
        tickets.sort_unstable();
        for ticket in tickets {
            if let Some(expected) = self.requests.get_mut(&ticket) {
                expected.waiter.give_up();
            }
        }
    }

    /// Returns whether a session is being closed.
    pub(super) fn closes(&self) -> bool {
        self.requests.values().any(|expected| matches!(expected.waiter, Waiter::Closed(_)))
    }

    /// Takes the recipient of a response, and the time that it has waited. The session acknowledges
    /// the response from now on.
    pub(super) fn answered(
        &mut self,
        ticket: Ticket,
        output: &Output,
    ) -> Option<(Waiter, Duration)> {
        let Expected { waiter, write, requested_at } = self.requests.remove(&ticket)?;
        if !matches!(waiter, Waiter::Connection(..)) {
            self.local_load.count_response(output);
        }
        if let Some(write) = write {
            match output {
                Output::Reply { result: Ok(Some(outcome)), .. } => {
                    self.sessions.replied(write, outcome_bytes(outcome), self.now);
                }
                Output::Reply { result: Err(RequestError::Unknown(Unknown::TimedOut)), .. } => {
                    self.sessions.timed_out(write);
                }
                _ => self.sessions.replied(write, 0, self.now),
            }
        }
        Some((waiter, self.now.saturating_sub(requested_at)))
    }

    /// Takes the recipient of a late refusal, and the sequence number of the write.
    pub(super) fn refused(&mut self, ticket: Ticket) -> Option<(Waiter, Option<SessionWrite>)> {
        let Expected { waiter, write, .. } = self.requests.remove(&ticket)?;
        Some((waiter, write))
    }

    /// Queues an output for the server of a connection.
    pub(super) fn route(&mut self, to: ConnectionId, routed: Routed) {
        self.routed.push_back((to, routed));
    }

    pub(crate) fn next_routed(&mut self) -> Option<(ConnectionId, Routed)> {
        self.routed.pop_front()
    }

    /// Registers the owner of a watch.
    pub(crate) fn watch(&mut self, watch: WatchId, watching: Watching) {
        let before = self.watches.insert(watch, watching);
        debug_assert!(before.is_none(), "{watch:?} has two owners");
    }

    pub(super) fn watching(&self, watch: WatchId) -> Option<&Watching> {
        self.watches.get(&watch)
    }

    /// Removes a watch that has ended, and returns its owner.
    pub(super) fn watch_ended(&mut self, watch: WatchId) -> Option<Watching> {
        self.watches.remove(&watch)
    }

    /// Cancels a watch.
    pub(crate) fn unwatch(&mut self, watch: WatchId, endpoint: &mut dyn Endpoint) {
        self.watches.remove(&watch);
        endpoint.unwatch(watch);
    }

    /// Fails the requests and watches of handles, because the endpoint has stopped.
    pub(super) fn end(&mut self, gone: &NodeGone) {
        let mut requests: Vec<_> = mem::take(&mut self.requests).into_iter().collect();
        requests.sort_by_key(|(ticket, _)| *ticket);
        for (_, expected) in requests {
            expected.waiter.fail(Failure::Gone(gone));
        }
        let mut watches: Vec<_> = mem::take(&mut self.watches).into_iter().collect();
        watches.sort_by_key(|(watch, _)| *watch);
        for (_, watching) in watches {
            match watching {
                Watching::Handle(stream, _) => stream.end(gone.error(false)),
                Watching::Arming(promise, _) => promise.fail(Failure::Gone(gone)),
                Watching::Follower(_) | Watching::Recipe(_) | Watching::Connection(..) => {}
            }
        }
        self.sessions.end(gone);
    }
}

impl Waiter {
    /// Fails the caller with a timeout, if it has one. The response is then discarded.
    fn give_up(&mut self) {
        let discard = match self {
            // These wait indefinitely by design, or handle timeouts themselves.
            Self::Queued(_) | Self::Recipe(..) | Self::Connection(..) | Self::Barrier => return,
            // A stopping host still waits for it.
            Self::Closed(_) => Self::Closed(Promise::default()),
            _ => Self::Reply(Reply::default()),
        };
        mem::replace(self, discard).fail(Failure::TimedOut);
    }

    /// Fails the caller, if the waiter is one.
    pub(super) fn fail(self, failure: Failure<'_>) {
        match self {
            Self::Reply(reply) => reply.fail(failure),
            Self::Queued(write) => {
                let mut wakers = Vec::new();
                write.respond(Err(failure.into_error(true).0), &mut wakers);
                wakers.into_iter().for_each(wake);
            }
            Self::Session(promise, ..) => promise.fail(failure),
            Self::Closed(promise) => promise.fail(failure),
            Self::Granted(promise, ..) | Self::KeptLease(promise, _) => promise.fail(failure),
            Self::Watch(_, promise) => promise.fail(failure),
            Self::Recipe(..) | Self::Connection(..) | Self::Barrier => {}
        }
    }

    /// Returns whether the application reads the result of this write.
    pub(super) fn is_looked_at(&self) -> bool {
        match self {
            Self::Reply(reply) => reply.has_completion(),
            waiter => matches!(waiter, Self::Granted(..)),
        }
    }
}
