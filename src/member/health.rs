//! Liveness, readiness and pre-stop probes.

use std::{sync::atomic::Ordering, time::Duration};

use thiserror::Error;

use super::{Member, reserved::ReservedZnodes};
use crate::{
    client::{Completion, Error},
    id::NodeId,
    node::{Consistency, Status, Waiting},
    op::{Check, CreateMode, Guard, Lifetime, Op, Relation, Txn, reserved},
    path::Path,
};

/// The liveness and readiness of an instance. Each `Err` holds the reason as text;
/// [`check_alive`](Self::check_alive) and [`check_ready`](Self::check_ready) return it as an
/// error type.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Health {
    /// For a liveness probe. If this fails, restart the process.
    pub alive: Result<(), String>,
    /// For a readiness probe: the instance is a member, has caught up, and can reach the leader.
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
    /// The node did not respond within a second.
    #[error("the node is unresponsive")]
    Unresponsive,
    /// The instance has stopped, for this reason.
    #[error("{0}")]
    Stopped(String),
    /// The instance cannot serve yet, for example because it has not joined or has no quorum.
    #[error("{message}")]
    Waiting {
        /// The condition that it waits for.
        cause: Waiting,
        /// The same as [`Member::waiting`].
        message: String,
    },
    /// An election is in progress.
    #[error("no leader is known: an election usually takes about a second")]
    NoLeader,
    /// The instance has too many committed entries left to apply.
    #[error("the instance is catching up, and is {entries} entries behind")]
    Lagging {
        /// The number of those entries.
        entries: u64,
    },
    /// The instance hears the leader, but cannot send requests to it.
    #[error("cannot connect to the leader, member {leader}: check DNS and outgoing connections")]
    LeaderUnreachable {
        /// The leader.
        leader: NodeId,
    },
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
    /// first time that the member is ready.
    ///
    /// ```no_run
    /// # fn example(member: &quorate::Member) {
    /// let health = member.health();
    /// let code = if health.ready.is_ok() { 200 } else { 503 };
    /// # }
    /// ```
    pub fn health(&self) -> Health {
        let ready = self.status().and_then(|status| self.readiness(&status).map(|()| status.id));
        if let Ok(id) = ready {
            if !self.is_back.swap(true, Ordering::Relaxed) {
                self.release_permission(id);
            }
        }
        Health::new(ready.err(), self.controller.lock().report().warnings.clone())
    }

    /// Checks that the cluster keeps its quorum without this instance. For a pre-stop probe.
    ///
    /// Only one voter at a time gets permission to stop. The permission ends after a minute, or
    /// when the instance has restarted and its [`health`](Self::health) is ready. Learners may
    /// always stop. Usually returns within milliseconds, and at the latest after 6 s.
    ///
    /// # Errors
    ///
    /// Returns the reason why the instance should not stop yet. Retry later.
    pub fn may_stop(&self) -> Result<(), String> {
        let status = self.status().map_err(|it| it.to_string())?;
        if !status.members.get(&status.id).is_some_and(|it| it.voter) {
            return Ok(());
        }
        self.is_back.store(true, Ordering::Relaxed);
        self.acquire_permission(status.id)?;
        self.check_quorum_without_self(&status).inspect_err(|_| self.release_permission(status.id))
    }

    fn status(&self) -> Result<Status, Unhealthy> {
        let result = self.client.status().wait_timeout(TIMEOUT).ok_or(Unhealthy::Unresponsive)?;
        result.map_err(|error| {
            Unhealthy::Stopped(self.waiting().unwrap_or_else(|| error.to_string()))
        })
    }

    fn readiness(&self, status: &Status) -> Result<(), Unhealthy> {
        let outsider = Some(Waiting::Admission).filter(|_| !status.belongs);
        if let Some(cause) = status.waiting.clone().or(outsider) {
            let message = self.waiting().unwrap_or_else(|| cause.to_string());
            return Err(Unhealthy::Waiting { cause, message });
        }
        let leader = status.leader.ok_or(Unhealthy::NoLeader)?;
        let entries = status.commit.saturating_sub(status.applied);
        if entries > LAG_MAX {
            return Err(Unhealthy::Lagging { entries });
        }
        let peers = self.transport.status().peers;
        if leader != status.id && !peers.iter().any(|it| it.peer == leader && it.connected) {
            return Err(Unhealthy::LeaderUnreachable { leader });
        }
        Ok(())
    }

    fn acquire_permission(&self, id: NodeId) -> Result<(), String> {
        let znodes = ReservedZnodes::new(&self.client);
        let own = id.to_string();
        create(znodes.create(reserved::ROOT, "", CreateMode::Persistent))?;
        if create(znodes.create(reserved::STOPPING, &own, CreateMode::Ttl(PERMISSION)))? {
            return Ok(());
        }
        let read = znodes.client().get(&stopping(), Consistency::Linearizable);
        let (holder, stat) = wait(read)?.map_err(|error| format!("retry: {error}"))?;
        // A client of a 0.2 member could create a znode there that never expires.
        if stat.lifetime != Lifetime::Ttl(PERMISSION) || stat.children > 0 {
            let unchanged = Guard { path: stopping(), check: Check::Czxid(stat.czxid) };
            let _ =
                wait(znodes.txn(Txn::new(Op::DeleteTree { path: stopping() }).guard(unchanged)));
            return Err(format!("{} was not written by a member: retry", reserved::STOPPING));
        }
        if holder == own.as_bytes() {
            return Ok(());
        }
        let holder = String::from_utf8_lossy(&holder);
        Err(format!("member {holder} has permission to stop, and only one may at a time: retry"))
    }

    /// Releases the permission if this member has it. If that fails, the permission expires.
    fn release_permission(&self, id: NodeId) {
        let check = Check::Value { is: Relation::Equal, to: id.to_string().into() };
        let delete = Txn::new(Op::Delete { path: stopping(), version: None });
        let delete = delete.guard(Guard { path: stopping(), check });
        let _ = wait(ReservedZnodes::new(&self.client).txn(delete));
    }

    /// Asks the leader whether the other voters that have caught up are a quorum.
    fn check_quorum_without_self(&self, status: &Status) -> Result<(), String> {
        let since = self.clock.now().mono;
        self.controller.lock().refresh();
        self.wake();
        let synced = loop {
            if let Some(synced) = self.controller.lock().synced(since) {
                break synced;
            }
            if self.clock.now().mono >= since + TIMEOUT {
                return Err("the leader has not reported which voters are up: retry".to_owned());
            }
            std::thread::park_timeout(POLL_INTERVAL);
        };
        let voters = status.members.iter().filter(|it| it.1.voter).map(|it| *it.0);
        // A closed connection shows a crash an election timeout before the leader reports it.
        let peers = self.transport.status().peers;
        let is_connected = |id: &NodeId| peers.iter().any(|it| it.peer == *id && it.connected);
        let up = voters.clone().filter(|id| synced.contains(id) && is_connected(id)).count();
        let voters = voters.count();
        if up * 2 > voters {
            return Ok(());
        }
        Err(format!(
            "only {up} of {voters} voters would remain, which is not a majority: start the ones \
             that are down first"
        ))
    }
}

fn stopping() -> Path {
    Path::new(reserved::STOPPING).expect("the constant is a valid path")
}

fn wait<T>(mut call: Completion<T>) -> Result<Result<T, Error>, String> {
    call.wait_timeout(TIMEOUT)
        .ok_or_else(|| format!("the cluster did not respond within {TIMEOUT:?}"))
}

/// Waits for the creation of a znode. Returns `false` if it already existed.
fn create<T>(call: Completion<T>) -> Result<bool, String> {
    match wait(call)? {
        Ok(_) => Ok(true),
        Err(error) if ReservedZnodes::already_exists(&error) => Ok(false),
        Err(error) => Err(format!("cannot record the permission to stop: {error}")),
    }
}

/// The time for which a probe waits for each response.
const TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const PERMISSION: Duration = Duration::from_secs(60);
/// The number of committed entries that a ready instance may still have to apply.
const LAG_MAX: u64 = 1_000;
