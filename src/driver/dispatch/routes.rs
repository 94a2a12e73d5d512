//! The owners of the requests and watches that a host has on its endpoint.
//!
//! The outputs for connections are queued here for the *server*, the part of a member's host that
//! serves all connections.

use std::{cell::Cell, collections::VecDeque, mem, sync::Arc, time::Duration};

use crate::{
    base::{
        id::{LeaseId, Lineage, Secret, SessionId, Zxid},
        op::Identities,
    },
    client::{
        Error, Lease, NodeGone, Session, Watcher,
        answer::Reply,
        completion::{Failure, Promise},
        state::{
            stream::{Delivery, Stream},
            writes::QueuedWrite,
        },
    },
    core::{
        request::{
            Access, ClaimStatus, Detach, Endpoint, Load, Output, Read, SubmitError, Ticket, Watch,
            WatchEnd,
        },
        session::routes::{self, Owners, RequestKind},
    },
    driver::dispatch::{ids::ConnectionId, sessions::SessionOwner},
    sys::task::wake,
};

/// The routing tables of a host.
pub(crate) type Routes = routes::Routes<Clients>;

/// The handles and connections of a host.
#[derive(Default)]
pub(crate) struct Clients {
    /// The outputs that the host's server has yet to take.
    routed: VecDeque<(ConnectionId, Routed)>,
    /// The counts of responses and events for the handles in this process.
    pub(crate) local_load: Load,
    /// The counts of submitted requests, which tests read.
    #[cfg(test)]
    pub(super) submitted: crate::client::state::test_hooks::RequestCounts,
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

impl Owners for Clients {
    type Session = SessionOwner;
    type Waiter = Waiter;
    type Watch = WatchOwner;

    fn runner_waiter(id: u64, kind: RequestKind) -> Waiter {
        Waiter::Runner(id, kind)
    }

    fn runner_watch(id: u64) -> WatchOwner {
        WatchOwner::Runner(id)
    }

    #[cfg(test)]
    fn count_request(&mut self, waiter: &Waiter, is_session_write: bool) {
        let is_opening = matches!(waiter, Waiter::Opened(..) | Waiter::Attached(..));
        self.submitted.all += 1;
        self.submitted.writes += u64::from(is_session_write || is_opening);
    }
}

impl Routes {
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

    /// Returns whether the handle that has made a request no longer waits for its response.
    pub(crate) fn is_abandoned(&self, ticket: Ticket) -> bool {
        matches!(self.waiter(ticket), Some(Waiter::Reply(reply)) if reply.is_abandoned())
    }

    /// Returns whether a session is being closed.
    pub(super) fn is_closing_session(&self) -> bool {
        self.waiters().any(|waiter| matches!(waiter, Waiter::Closed(_)))
    }

    /// Queues an output for the server of a connection.
    pub(super) fn route(&mut self, to: ConnectionId, routed: Routed) {
        self.owners.routed.push_back((to, routed));
    }

    /// Takes the oldest output for a client in another process.
    pub(crate) fn next_routed(&mut self) -> Option<(ConnectionId, Routed)> {
        self.owners.routed.pop_front()
    }

    /// Fails the requests and watches of handles, because the endpoint has stopped.
    pub(super) fn end(&mut self, gone: &NodeGone) {
        let (waiters, watches) = self.take_all();
        for waiter in waiters {
            waiter.fail(Failure::Gone(gone));
        }
        for owner in watches {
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
    pub(super) fn give_up(&mut self) {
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
