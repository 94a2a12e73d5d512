//! The result of the liveness and readiness probes.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use thiserror::Error;

use crate::{
    base::id::NodeId,
    core::node::{NotReady, Status, Waiting},
};

/// The liveness and readiness of a member. Each `Err` holds the reason as text;
/// [`check_alive`](Self::check_alive) and [`check_ready`](Self::check_ready) return it as an
/// error type.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Health {
    /// For a liveness probe. If this fails, restart the process.
    pub alive: Result<(), String>,
    /// For a readiness probe: the instance can read and write now, and its tree is at most 5 s
    /// behind the leader's. An instance that replaces a voter is ready only once it votes. See
    /// [`Status::check_ready`].
    pub ready: Result<(), String>,
    /// For the readiness probe of a service that has work to do without a quorum. This fails as
    /// `ready` does until a probe has found the instance ready, which paces a rolling update. From
    /// then on, it fails only if the member has stopped. Alert on `ready`.
    pub has_been_ready: Result<(), String>,
    /// Problems that need an operator but do not affect the probes, such as another cluster with
    /// the same name, voters that differ from the founders, or a certificate that expires soon.
    /// Each is also logged, unless it is a brief effect of an ordinary update.
    pub warnings: Vec<String>,
    /// The reason why the instance is not ready, which may also mean that it is not alive.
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
        /// The condition and its remedy, as text.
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
    /// Derives the results of all probes from `cause`, which is `None` for a ready member.
    ///
    /// `was_ready` records whether any probe of this member has found it ready, and is updated
    /// here.
    pub(crate) fn new(
        cause: Option<Unhealthy>,
        warnings: Vec<String>,
        was_ready: &AtomicBool,
    ) -> Self {
        let has_stopped = matches!(cause, Some(Unhealthy::Stopped(_)));
        let was_ready_before = was_ready.fetch_or(cause.is_none(), Ordering::SeqCst);
        let keeps_passing = was_ready_before && !has_stopped;
        let mut health =
            Self { alive: Ok(()), ready: Ok(()), has_been_ready: Ok(()), warnings, cause };
        health.alive = health.check_alive().map_err(|why| why.to_string());
        health.ready = health.check_ready().map_err(|why| why.to_string());
        if !keeps_passing {
            health.has_been_ready = health.ready.clone();
        }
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
        match &self.cause {
            Some(cause) => Err(cause.clone()),
            None => Ok(()),
        }
    }
}

impl Unhealthy {
    /// Applies the node's rule for readiness, and adds two facts that only its owner knows: whether
    /// the connection to the leader is open at this moment, and the names of the members, which
    /// `describe` uses in the text of a `Waiting`.
    pub(crate) fn check(
        status: &Status,
        is_connected: impl Fn(NodeId) -> bool,
        describe: impl FnOnce(&Waiting) -> String,
    ) -> Result<(), Self> {
        let unreachable_leader =
            status.leader.filter(|leader| *leader != status.id && !is_connected(*leader));
        match (status.check_ready(), unreachable_leader) {
            (Ok(()), None) => Ok(()),
            (Err(NotReady::Waiting(cause)), _) => {
                Err(Self::Waiting { message: describe(&cause), cause })
            }
            (Err(NotReady::NoLeader), _) => Err(Self::NoLeader),
            // An unreachable leader is the likely cause of a lag, so it is reported in place of the
            // lag.
            (_, Some(leader)) => Err(Self::LeaderUnreachable { leader }),
            (Err(NotReady::Lagging { entries, .. }), None) => Err(Self::Lagging { entries }),
            (Err(cause), None) => Err(Self::NotReady(cause)),
        }
    }
}

/// The time that a probe gives its own node, which needs no disk or peer to respond.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
