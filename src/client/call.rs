//! What handles ask of the driver.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;

use crate::{
    client::{
        Error, LeaderGuard, Lease, LockGuard, Session, SessionKey, Watcher, Written,
        answer::ReadPromise,
        completion::{Adopt, Promise},
        local::LocalCall,
        state::{
            gateway::{GatewayCell, GatewayRequest},
            place::PlaceCell,
            remote_queue::{ConnectionEvent, RemoteQueue},
            session::SessionCell,
            stream::Stream,
        },
    },
    id::{LeaseId, Secret},
    op::{Identities, Txn},
    path::Path,
    recipes::{Layout, Leadership},
    request::{Read, Request, Watch, WatchId},
};

/// One call. The driver fills every promise in it.
#[derive(Debug)]
pub(crate) enum Call {
    Txn {
        identities: Identities,
        txn: Txn,
        promise: Promise<Written>,
    },
    SessionTxn {
        session: Arc<SessionCell>,
        /// What the handle had seen when it submitted.
        generation: u64,
        txn: Txn,
        timeout: Timeout,
        promise: Promise<Written>,
    },
    /// Grants the session a lease.
    Grant {
        session: Session,
        /// What the handle had seen when it submitted.
        generation: u64,
        ttl: Duration,
        promise: Promise<Lease>,
    },
    /// Keeps a lease alive that was granted to the session before.
    KeepLease {
        session: Session,
        lease: LeaseId,
        promise: Promise<Lease>,
    },
    Read {
        read: Read,
        promise: ReadPromise,
    },
    Watch {
        watch: Watch,
        promise: Promise<Watcher>,
    },
    Progress(WatchId),
    Credit(WatchId, u32),
    Unwatch(WatchId),
    Open {
        /// Drawn by the driver unless given.
        secret: Option<Secret>,
        ttl: Duration,
        identities: Identities,
        promise: Promise<Session>,
    },
    Attach {
        key: SessionKey,
        identities: Identities,
        promise: Promise<Session>,
    },
    Close {
        session: Arc<SessionCell>,
        promise: Option<Promise<()>>,
    },
    /// Stops the keep-alives; the session lives on.
    Leave(Arc<SessionCell>),
    Lock {
        /// Keeps the session open until the place is given up.
        session: Session,
        layout: Layout,
        path: Path,
        data: Bytes,
        cell: Arc<PlaceCell>,
        promise: Promise<LockGuard>,
    },
    Campaign {
        session: Session,
        layout: Layout,
        path: Path,
        proposal: Bytes,
        cell: Arc<PlaceCell>,
        promise: Promise<LeaderGuard>,
    },
    /// Gives up a place in a queue; answered when the own znode is gone.
    Release {
        cell: Arc<PlaceCell>,
        promise: Option<Promise<()>>,
    },
    Observe {
        id: u64,
        who: Identities,
        path: Path,
        cell: Arc<Stream<Leadership>>,
    },
    Unobserve(u64),
    Unfollow(u64),
    /// Completes when the sessions of a remote client have no request in flight.
    #[cfg(feature = "tcp")]
    Flush(Promise<()>),
    /// Changes the members.
    Change {
        request: Request,
        promise: Promise<()>,
    },
    Local(LocalCall),
    /// What clients of a gateway ask; the first call makes it known.
    Gateway {
        gateway: Arc<GatewayCell>,
        requests: Vec<(u64, GatewayRequest)>,
    },
    GatewayGone(u64),
    /// What happens at the connections of clients outside the cluster.
    Remote {
        remote_queue: Arc<RemoteQueue>,
        connection_events: Vec<(u64, ConnectionEvent)>,
    },
}

/// The time that a session's write waits for its response.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Timeout {
    /// The request timeout.
    Request,
    /// Until the session ends. The caller enforces its own deadline.
    Session,
}

/// A call that has waited too long for a host that can take nothing.
pub(crate) struct GivenUp {
    /// What is done later all the same.
    pub(crate) stays: Option<Call>,
    /// Who is answered now; nobody if it waits for others by nature.
    pub(crate) answered: Option<Call>,
}

impl Call {
    /// How many requests it stands for.
    pub(crate) fn requests(&self) -> usize {
        match self {
            Self::Gateway { requests, .. } => requests.len(),
            Self::Remote { connection_events, .. } => connection_events.len(),
            _ => 1,
        }
    }

    /// Gives up the wait for its answer.
    pub(crate) fn give_up(self) -> GivenUp {
        let (stays, answered) = match self {
            Self::Close { session, promise: promise @ Some(_) } => {
                let silent = Self::Close { session: Arc::clone(&session), promise: None };
                (Some(silent), Some(Self::Close { session, promise }))
            }
            Self::Release { cell, promise: promise @ Some(_) } => {
                let silent = Self::Release { cell: Arc::clone(&cell), promise: None };
                (Some(silent), Some(Self::Release { cell, promise }))
            }
            Self::Lock { .. }
            | Self::Campaign { .. }
            | Self::Observe { .. }
            | Self::Gateway { .. }
            | Self::Remote { .. }
            | Self::Progress(_) => (Some(self), None),
            call if !call.is_bounded() => (Some(call), None),
            call => (None, Some(call)),
        };
        GivenUp { stays, answered }
    }

    /// Whether others wait for what it gives back.
    pub(crate) fn gives_back(&self) -> bool {
        matches!(self, Self::Close { .. } | Self::Release { .. })
    }

    /// Whether it may be refused because there are too many; what gives something back may not.
    pub(crate) fn is_bounded(&self) -> bool {
        !matches!(
            self,
            Self::Credit(..)
                | Self::Unwatch(_)
                | Self::Close { .. }
                | Self::Leave(_)
                | Self::Release { .. }
                | Self::Unobserve(_)
                | Self::Unfollow(_)
                | Self::GatewayGone(_)
                | Self::Remote { .. }
        )
    }

    /// The session whose sequence it is a part of, if it is a write of one.
    pub(crate) fn session(&self) -> Option<&SessionCell> {
        match self {
            Self::SessionTxn { session, .. } => Some(session),
            Self::Grant { session, .. } => Some(session.cell()),
            _ => None,
        }
    }

    /// Answers it without having done anything; whoever looks at a session's write adopts what the
    /// refusal says of its sequence.
    pub(crate) fn refuse_adopting(self, error: Error, adopt: Option<Adopt>) {
        match self {
            Self::SessionTxn { promise, .. } => promise.fill_adopting(Err(error), adopt),
            Self::Grant { promise, .. } => promise.fill_adopting(Err(error), adopt),
            call => call.refuse(error),
        }
    }

    /// Answers it without having done anything.
    pub(crate) fn refuse(self, error: Error) {
        match self {
            Self::Txn { promise, .. } | Self::SessionTxn { promise, .. } => {
                promise.fill(Err(error));
            }
            Self::Grant { promise, .. } | Self::KeepLease { promise, .. } => {
                promise.fill(Err(error));
            }
            Self::Read { promise, .. } => promise.refuse(error),
            Self::Watch { promise, .. } => promise.fill(Err(error)),
            Self::Open { promise, .. } | Self::Attach { promise, .. } => promise.fill(Err(error)),
            Self::Lock { promise, .. } => promise.fill(Err(error)),
            Self::Campaign { promise, .. } => promise.fill(Err(error)),
            Self::Observe { cell, .. } => cell.end(error),
            Self::Change { promise, .. } => promise.fill(Err(error)),
            #[cfg(feature = "tcp")]
            Self::Flush(promise) => promise.fill(Err(error)),
            Self::Close { promise, .. } | Self::Release { promise, .. } => {
                if let Some(promise) = promise {
                    promise.fill(Err(error));
                }
            }
            Self::Local(call) => call.refuse(error),
            // Some of its requests are lost: nothing after them may be answered.
            Self::Gateway { gateway, .. } => gateway.end(error),
            Self::Remote { remote_queue, .. } => remote_queue.end(),
            Self::Unfollow(_)
            | Self::Progress(_)
            | Self::Credit(..)
            | Self::Unwatch(_)
            | Self::Leave(_)
            | Self::Unobserve(_)
            | Self::GatewayGone(_) => {}
        }
    }
}
