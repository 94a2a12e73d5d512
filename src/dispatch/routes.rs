//! The routing tables from an endpoint's tickets and watches to their owners.
//!
//! The outputs for connections are queued here for the *server*, the part of a member's host that
//! serves all connections.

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
        Error, Lease, NodeGone, Session, Watcher,
        answer::Reply,
        completion::{Failure, Promise},
        state::{
            stream::{Delivery, Stream},
            writes::QueuedWrite,
        },
    },
    collections,
    dispatch::{
        ids::{ConnectionId, RequestKind},
        sessions::{SessionWrite, Sessions},
    },
    id::{LeaseId, Lineage, Secret, SessionId, Zxid},
    namespace::outcome_bytes,
    op::Identities,
    request::{
        Access, ClaimStatus, Detach, Endpoint, Load, Output, Read, RequestError, SubmitError,
        Ticket, Unknown, Watch, WatchEnd, WatchId,
    },
    task::wake,
};

/// The owner of each request and watch that the dispatcher has on its endpoint.
#[derive(Default)]
pub(crate) struct Routes {
    pub(crate) sessions: Sessions,
    /// The requests in flight.
    requests: HashMap<Ticket, PendingRequest, FixedState>,
    watches: HashMap<WatchId, WatchOwner, FixedState>,
    /// The outputs that the host's server has yet to take.
    routed: VecDeque<(ConnectionId, Routed)>,
    /// The counts of responses and events for the handles in this process.
    pub(crate) local_load: Load,
    /// The start of the current turn.
    pub(crate) now: Duration,
    /// The part of its timeout that the call which is being submitted has spent in a queue.
    pub(super) queued_for: Duration,
    /// A lower bound for [`PendingRequest::called_at`] of the requests that have not timed out.
    oldest_request_at: Duration,
    /// The counts of submitted requests, which tests read.
    #[cfg(test)]
    pub(super) submitted: crate::client::state::test_hooks::RequestCounts,
}

/// A request in flight.
struct PendingRequest {
    waiter: Waiter,
    /// The sequence number, if the request is a write of a session.
    write: Option<SessionWrite>,
    /// The time from which the timeout counts.
    called_at: Duration,
    /// The time from which the latency counts.
    requested_at: Duration,
}

/// The recipient of a response.
pub(crate) enum Waiter {
    /// A handle's call that receives the output unchanged, with no effect on the dispatcher.
    Reply(Reply),
    /// A write from the write queue of a service.
    Queued(QueuedWrite),
    /// The followers that wait for a linearizable read, which shows that the tree is current.
    Barrier,
    /// A call that opens a session.
    Opened(Promise<Session>, Secret, Identities),
    /// A call that attaches a session.
    Attached(Promise<Session>, Secret, Identities),
    /// A call that closes a session.
    Closed(Promise<()>),
    /// A lease grant, with the time at which it was requested.
    Granted(Promise<Lease>, Session, Duration),
    /// A call that creates a handle for an existing lease, and waits for the lease's stat.
    KeptLease(Promise<Lease>, Session),
    /// A watch that waits for its starting zxid to be applied.
    Watch(Box<Watch>, Promise<Watcher>),
    /// The runner with this id.
    Runner(u64, RequestKind),
    /// A client in another process, with the number that a remote client has given the request. The
    /// number is 0 for the client of a gateway.
    Connection(ConnectionId, u64),
}

/// The owner of a watch.
#[derive(Debug)]
pub(crate) enum WatchOwner {
    /// A `Watcher`, with the credit for delivered events that it has yet to return. Only a debug
    /// assertion reads that count.
    Handle(Arc<Stream<Delivery>>, Cell<u64>),
    /// A call of a remote client that waits for its member to confirm the watch, with the size of
    /// the buffer for its events.
    Arming(Promise<Watcher>, u32),
    /// The runner with this id.
    Runner(u64),
    /// The group of followers with this id.
    Follower(u64),
    /// A remote client, with the number that it has given the watch, or a gateway, which has one
    /// watch for all its clients.
    Connection(ConnectionId, u64),
}

/// An output for a client in another process. A leading `u64` is the number that the client has
/// given the request, watch or claim.
#[derive(Debug)]
pub(crate) enum Routed {
    Answer(u64, Output),
    /// A request that the endpoint had accepted, and has then refused without any effect.
    Refused(u64, SubmitError),
    /// The session is renewed for `ttl`, and lasts `until` on this member's clock. The renewal
    /// covers the keep-alives that the node had accepted by the time `asked`.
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
    /// A watch that had to wait has started after this zxid.
    Armed(u64, Zxid, Lineage),
    /// The events of one transaction for a watch.
    Changes(u64, Delivery),
    /// A watch has had all its events up to this zxid.
    Progress(u64, Zxid),
    /// A report of what ACLs hide from the watch of a follower.
    Access(u64, Access),
    WatchEnded(u64, WatchEnd),
    /// The new status of the znode through which the client holds or awaits a lock.
    Claim(u64, ClaimStatus),
}

impl Routes {
    /// Registers the recipient of a response.
    pub(crate) fn expect(&mut self, ticket: Ticket, write: Option<SessionWrite>, waiter: Waiter) {
        #[cfg(test)]
        {
            self.submitted.all += 1;
            self.submitted.writes += u64::from(
                write.is_some() || matches!(waiter, Waiter::Opened(..) | Waiter::Attached(..)),
            );
        }
        let called_at = self.now.saturating_sub(self.queued_for);
        self.oldest_request_at = self.oldest_request_at.min(called_at);
        let request = PendingRequest { waiter, write, called_at, requested_at: self.now };
        let before = self.requests.insert(ticket, request);
        debug_assert!(before.is_none(), "{ticket:?} has two recipients");
    }

    /// Submits a handle's read, and registers its waiter. Fails `promise` if the read is refused.
    pub(super) fn read<T>(
        &mut self,
        read: Read,
        promise: Promise<T>,
        waiter: impl FnOnce(Promise<T>) -> Waiter,
        endpoint: &mut dyn Endpoint,
    ) {
        // A read in a session waits behind that session's requests, so it fails if too many of them
        // are waiting already.
        if let Some(session) = read.caller.session() {
            if let Err(error) = endpoint.check_backlog(session) {
                promise.fill(Err(error.into()));
                return;
            }
        }
        match endpoint.read(read) {
            Ok(ticket) => self.expect(ticket, None, waiter(promise)),
            Err(error) => promise.fill(Err(error.into())),
        }
    }

    /// Times out the waiters of requests made before `cutoff`. The requests stay in flight.
    pub(super) fn give_up(&mut self, cutoff: Duration) {
        // Most calls find nothing to do, and need not visit every request.
        if self.oldest_request_at >= cutoff {
            return;
        }

        self.oldest_request_at = self.now;
        let mut tickets = Vec::new();
        for (&ticket, pending) in &self.requests {
            if pending.called_at < cutoff {
                tickets.push(ticket);
            } else {
                self.oldest_request_at = self.oldest_request_at.min(pending.called_at);
            }
        }

        // Fail the callers in the order of their requests, and not in that of the hash map.
        collections::sort(&mut tickets);
        for ticket in tickets {
            if let Some(pending) = self.requests.get_mut(&ticket) {
                pending.waiter.give_up();
            }
        }
    }

    /// Returns whether the handle that has made a request no longer waits for its response.
    pub(crate) fn is_abandoned(&self, ticket: Ticket) -> bool {
        let waiter = self.requests.get(&ticket).map(|pending| &pending.waiter);
        matches!(waiter, Some(Waiter::Reply(reply)) if reply.is_abandoned())
    }

    /// Returns whether a session is being closed.
    pub(super) fn is_closing_session(&self) -> bool {
        self.requests.values().any(|pending| matches!(pending.waiter, Waiter::Closed(_)))
    }

    /// Takes the recipient of a response, and the time that it has waited. If the request was a
    /// session's write, the session's later commands tell the cluster that it can drop its cached
    /// copy of this response.
    pub(super) fn take_answered(
        &mut self,
        ticket: Ticket,
        output: &Output,
    ) -> Option<(Waiter, Duration)> {
        let PendingRequest { waiter, write, requested_at, .. } = self.requests.remove(&ticket)?;
        // The server counts the load of each connection separately.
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
                // The size matters because the cluster caches each reply until it is acknowledged.
                // Errors and replies without an outcome are too small to count.
                _ => self.sessions.replied(write, 0, self.now),
            }
        }
        Some((waiter, self.now.saturating_sub(requested_at)))
    }

    /// Takes the recipient of a request that the endpoint has refused after accepting it, and the
    /// sequence number if the request was a session's write.
    pub(super) fn take_refused(
        &mut self,
        ticket: Ticket,
    ) -> Option<(Waiter, Option<SessionWrite>)> {
        let PendingRequest { waiter, write, .. } = self.requests.remove(&ticket)?;
        Some((waiter, write))
    }

    /// Queues an output for the server of a connection.
    pub(super) fn route(&mut self, to: ConnectionId, routed: Routed) {
        self.routed.push_back((to, routed));
    }

    /// Takes the oldest output for a client in another process.
    pub(crate) fn next_routed(&mut self) -> Option<(ConnectionId, Routed)> {
        self.routed.pop_front()
    }

    /// Registers the owner of a watch.
    pub(crate) fn watch(&mut self, watch: WatchId, owner: WatchOwner) {
        let before = self.watches.insert(watch, owner);
        debug_assert!(before.is_none(), "{watch:?} has two owners");
    }

    pub(super) fn watch_owner(&self, watch: WatchId) -> Option<&WatchOwner> {
        self.watches.get(&watch)
    }

    /// Removes a watch from the table without cancelling it, and returns its owner.
    pub(super) fn take_watch_owner(&mut self, watch: WatchId) -> Option<WatchOwner> {
        self.watches.remove(&watch)
    }

    /// Cancels a watch.
    pub(crate) fn unwatch(&mut self, watch: WatchId, endpoint: &mut dyn Endpoint) {
        self.watches.remove(&watch);
        endpoint.unwatch(watch);
    }

    /// Fails the requests and watches of handles, because the endpoint has stopped.
    pub(super) fn end(&mut self, gone: &NodeGone) {
        // The sorts make the order of the failures independent of the hash maps.
        let mut requests: Vec<_> = mem::take(&mut self.requests).into_iter().collect();
        collections::sort_by_key(&mut requests, |(ticket, _)| *ticket);
        for (_, pending) in requests {
            pending.waiter.fail(Failure::Gone(gone));
        }

        let mut watches: Vec<_> = mem::take(&mut self.watches).into_iter().collect();
        collections::sort_by_key(&mut watches, |(watch, _)| *watch);
        for (_, owner) in watches {
            match owner {
                // No request has failed, so the error of one would name the wrong cause and remedy.
                WatchOwner::Handle(stream, _) if matches!(gone, NodeGone::Replaced) => {
                    stream.end(Error::WatchEnded(WatchEnd::NodeEnded));
                }
                WatchOwner::Handle(stream, _) => {
                    // A watch changes nothing, so its error must not report an unknown outcome.
                    stream.end(gone.error_without_effect());
                }
                WatchOwner::Arming(promise, _) => promise.fail(Failure::Gone(gone)),
                // These owners are ended by their own modules, or by the server.
                WatchOwner::Follower(_) | WatchOwner::Runner(_) | WatchOwner::Connection(..) => {}
            }
        }
        self.sessions.end(gone);
    }
}

impl Waiter {
    /// Fails the caller with a timeout, if it has one. The response is then discarded.
    fn give_up(&mut self) {
        let replacement = match self {
            // A write queue and a connection have their own deadlines. Runners and followers wait
            // for as long as it takes.
            Self::Queued(_) | Self::Runner(..) | Self::Connection(..) | Self::Barrier => return,
            // The waiter keeps its kind, because a stopping host still waits for the session to
            // close.
            Self::Closed(_) => Self::Closed(Promise::default()),
            // An empty reply has no caller, so it discards the response.
            _ => Self::Reply(Reply::default()),
        };
        mem::replace(self, replacement).fail(Failure::TimedOut);
    }

    /// Reports `failure` to the handle or the write queue that waits. Does nothing for other
    /// waiters.
    pub(super) fn fail(self, failure: Failure<'_>) {
        match self {
            Self::Reply(reply) => reply.fail(failure),
            Self::Queued(write) => {
                let mut wakers = Vec::new();
                // The write is in flight, so a timeout or a stop leaves its outcome unknown.
                let was_submitted = true;
                let (error, _) = failure.into_error(was_submitted);
                write.respond(Err(error), &mut wakers);
                for waker in wakers {
                    wake(waker);
                }
            }
            Self::Opened(promise, ..) | Self::Attached(promise, ..) => promise.fail(failure),
            Self::Closed(promise) => promise.fail(failure),
            Self::Granted(promise, ..) | Self::KeptLease(promise, _) => promise.fail(failure),
            Self::Watch(_, promise) => promise.fail(failure),
            Self::Runner(..) | Self::Connection(..) | Self::Barrier => {}
        }
    }

    /// Returns whether the application reads the result of this write directly. If such a write is
    /// refused, the session's later writes are withheld until the application has read the refusal.
    /// The application never reads the results of a runner or of a service's queue, so their
    /// refusals must not start that wait.
    pub(super) fn is_read_by_application(&self) -> bool {
        match self {
            Self::Reply(reply) => reply.has_completion(),
            waiter => matches!(waiter, Self::Granted(..)),
        }
    }
}
