//! Liveness, readiness and pre-stop probes.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use crossbeam_channel::Sender;
use parking_lot::Mutex;
use thiserror::Error;

use super::{
    Member,
    background::Background,
    controller::Controller,
    runtime::Signal,
    stopping::{self, StopRequest},
};
use crate::{
    client::Client,
    id::NodeId,
    node::{NotReady, Status, Waiting},
    tcp::TcpHandle,
};

/// The liveness and readiness of an instance. Each `Err` holds the reason as text;
/// [`check_alive`](Self::check_alive) and [`check_ready`](Self::check_ready) return it as an
/// error type.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Health {
    /// For a liveness probe. If this fails, restart the process.
    pub alive: Result<(), String>,
    /// For a readiness probe: the instance can read and write now, and its tree is at most 5 s
    /// behind the leader's. See [`Status::check_ready`].
    pub ready: Result<(), String>,
    /// Problems that need an operator but do not affect the probes, such as another cluster with
    /// the same name, or voters that differ from the founders. Each is also logged.
    pub warnings: Vec<String>,
    cause: Option<Unhealthy>,
}

/// The reason why an instance is not alive or not ready.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum Unhealthy {
    /// The node did not respond within a second. Check for CPU starvation or a waker that blocks,
    /// and restart the process if it persists.
    #[error("the node is unresponsive")]
    Unresponsive,
    /// The instance has stopped, for this reason. The text gives the remedy.
    #[error("{0}")]
    Stopped(String),
    /// The instance cannot serve yet, for example because it has not joined or has no quorum. The
    /// message gives the remedy.
    #[error("{message}")]
    Waiting {
        /// The condition that it waits for.
        cause: Waiting,
        /// The same as [`Member::waiting`].
        message: String,
    },
    /// An election is in progress. If it does not end, start the voters that are down.
    #[error("no leader is known: an election usually takes about a second")]
    NoLeader,
    /// The instance's tree is too far behind the leader's. Wait for it to catch up.
    #[error("the instance is catching up, and is {entries} entries behind")]
    Lagging {
        /// The number of entries that it is known to lack.
        entries: u64,
    },
    /// The instance hears the leader, but cannot send requests to it. Check its DNS, and its
    /// firewall rules for outgoing connections.
    #[error("cannot connect to the leader: check DNS and outgoing connections")]
    LeaderUnreachable {
        /// The leader.
        leader: NodeId,
    },
    /// The node is not ready for another reason, such as a full disk.
    #[error(transparent)]
    NotReady(NotReady),
}

impl Health {
    fn new(cause: Option<Unhealthy>, warnings: Vec<String>) -> Self {
        let mut health = Self { alive: Ok(()), ready: Ok(()), warnings, cause };
        health.alive = health.check_alive().map_err(|it| it.to_string());
        health.ready = health.check_ready().map_err(|it| it.to_string());
        health
    }

    /// Returns [`alive`](Self::alive) with a typed cause.
    ///
    /// # Errors
    ///
    /// Fails with [`Unhealthy::Unresponsive`] or [`Unhealthy::Stopped`].
    pub fn check_alive(&self) -> Result<(), Unhealthy> {
        match self.cause {
            Some(Unhealthy::Unresponsive | Unhealthy::Stopped(_)) => self.check_ready(),
            _ => Ok(()),
        }
    }

    /// Returns [`ready`](Self::ready) with a typed cause.
    ///
    /// # Errors
    ///
    /// Fails if the instance should not receive requests.
    pub fn check_ready(&self) -> Result<(), Unhealthy> {
        self.cause.clone().map_or(Ok(()), Err)
    }
}

impl Member {
    /// Returns the liveness and readiness of this member. Blocks for at most 1 s, or for 2 s the
    /// first time that the member is ready. In async code use [`health_async`](Self::health_async).
    ///
    /// ```no_run
    /// # fn example(member: &quorate::Member) {
    /// let health = member.health();
    /// let code = if health.ready.is_ok() { 200 } else { 503 };
    /// # }
    /// ```
    pub fn health(&self) -> Health {
        self.prober().health()
    }

    /// Returns the [`health`](Self::health) without blocking the caller, on any runtime.
    ///
    /// The check runs on a thread of its own, so that it also completes if the member's thread
    /// hangs. Concurrent calls share one check.
    ///
    /// ```no_run
    /// # async fn example(member: &quorate::Member) {
    /// let code = if member.health_async().await.ready.is_ok() { 200 } else { 503 };
    /// # }
    /// ```
    pub async fn health_async(&self) -> Health {
        let prober = self.prober();
        self.probes.health.run(move || prober.health()).await
    }

    /// Checks that the cluster keeps its quorum without this instance. For a pre-stop probe.
    ///
    /// Only one voter at a time gets permission to stop. The permission ends after a minute, or
    /// when the instance has restarted and its [`health`](Self::health) is ready. Learners may
    /// always stop.
    ///
    /// Usually returns after one write and one exchange with the leader. It waits for a voter that
    /// is running but has not caught up, for at most the request timeout (10 s by default).
    ///
    /// # Errors
    ///
    /// Returns the reason why the instance should not stop yet. Retry later.
    pub fn may_stop(&self) -> Result<(), String> {
        self.prober().may_stop()
    }

    /// Checks as [`may_stop`](Self::may_stop) does, without blocking the caller.
    ///
    /// Concurrent calls share one check. Dropping the future does not cancel it, so the instance
    /// may still get the permission.
    ///
    /// # Errors
    ///
    /// Returns the reason why the instance should not stop yet. Retry later.
    pub async fn may_stop_async(&self) -> Result<(), String> {
        let prober = self.prober();
        self.probes.may_stop.run(move || prober.may_stop()).await
    }

    fn prober(&self) -> Prober {
        Prober {
            client: self.client.clone(),
            controller: Arc::clone(&self.controller),
            transport: self.transport.clone(),
            signals: self.signals.clone(),
            state: Arc::clone(&self.probes),
        }
    }
}

/// The state that the probes of an instance share.
#[derive(Debug, Default)]
pub(super) struct Probes {
    /// Whether a permission to stop from before this start no longer needs to be released.
    is_back: AtomicBool,
    health: Background<Health>,
    may_stop: Background<Result<(), String>>,
}

/// The parts of a [`Member`] that its probes need. Dropping this does not stop the instance.
#[derive(Clone)]
struct Prober {
    client: Client,
    controller: Arc<Mutex<Controller>>,
    transport: TcpHandle,
    signals: Sender<Signal>,
    state: Arc<Probes>,
}

impl Prober {
    fn health(&self) -> Health {
        let ready = self.status().and_then(|status| {
            let peers = self.transport.status().peers;
            let is_connected = |id| peers.iter().any(|peer| peer.peer == id && peer.connected);
            readiness(&status, &self.controller.lock(), is_connected).map(|()| status.id)
        });
        if let Ok(id) = ready {
            if !self.state.is_back.swap(true, Ordering::Relaxed) {
                // The release continues if this gives up.
                let _ = stopping::release(&self.client, id).wait_timeout(TIMEOUT);
            }
        }
        Health::new(ready.err(), self.controller.lock().report().warnings.clone())
    }

    fn may_stop(&self) -> Result<(), String> {
        let status = self.status().map_err(|it| it.to_string())?;
        if !status.members.get(&status.id).is_some_and(|it| it.voter) {
            return Ok(());
        }
        self.state.is_back.store(true, Ordering::Relaxed);
        // A full channel already has a signal.
        let wake = || drop(self.signals.try_send(Signal::Wake));
        let request = StopRequest::new(&self.client, Arc::clone(&self.controller), wake);
        let timeout = request.timeout();
        // The request keeps its own deadline, unless the node's thread hangs.
        let result = self.client.block_on(Some(timeout + TIMEOUT), request.run(status.id));
        result.unwrap_or_else(|| Err(stopping::timed_out(timeout)))
    }

    fn status(&self) -> Result<Status, Unhealthy> {
        let result = self.client.status().wait_timeout(TIMEOUT).ok_or(Unhealthy::Unresponsive)?;
        result.map_err(|error| {
            let waiting = self.controller.lock().waiting().map(str::to_owned);
            Unhealthy::Stopped(waiting.unwrap_or_else(|| error.to_string()))
        })
    }
}

/// Applies the node's rule, and adds what only the instance knows: the addresses of the members,
/// and whether the connection to the leader is open at this moment.
pub(crate) fn readiness(
    status: &Status,
    controller: &Controller,
    is_connected: impl Fn(NodeId) -> bool,
) -> Result<(), Unhealthy> {
    let unreachable = status.leader.filter(|leader| *leader != status.id && !is_connected(*leader));
    Err(match (status.check_ready(), unreachable) {
        (Ok(()), None) => return Ok(()),
        (Err(NotReady::Waiting(cause)), _) => {
            let message =
                controller.waiting().map_or_else(|| controller.describe(&cause), str::to_owned);
            Unhealthy::Waiting { cause, message }
        }
        (Err(NotReady::NoLeader), _) => Unhealthy::NoLeader,
        (_, Some(leader)) => Unhealthy::LeaderUnreachable { leader },
        (Err(NotReady::Lagging { entries, .. }), None) => Unhealthy::Lagging { entries },
        (Err(cause), None) => Unhealthy::NotReady(cause),
    })
}

/// The time for which a probe waits for the status of its own node, which needs no disk or peer.
const TIMEOUT: Duration = Duration::from_secs(1);
