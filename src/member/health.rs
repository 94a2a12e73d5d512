//! Liveness, readiness and pre-stop probes.

use std::{sync::atomic::Ordering, time::Duration};

use super::{Member, reserved::ReservedZnodes};
use crate::{
    client::{Completion, Error},
    id::NodeId,
    node::{Consistency, Status},
    op::{Check, CreateMode, Guard, Lifetime, Op, Relation, Txn, reserved},
    path::Path,
};

/// The liveness and readiness of an instance. Each `Err` holds the reason.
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
        let warnings = self.controller.lock().report().warnings.clone();
        let status = match self.status() {
            Ok(status) => status,
            Err(reason) => {
                return Health { alive: Err(reason.clone()), ready: Err(reason), warnings };
            }
        };
        let ready = self.readiness(&status);
        if ready.is_ok() && !self.is_back.swap(true, Ordering::Relaxed) {
            self.release_permission(status.id);
        }
        Health { alive: Ok(()), ready, warnings }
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
        let status = self.status()?;
        if !status.members.get(&status.id).is_some_and(|it| it.voter) {
            return Ok(());
        }
        self.is_back.store(true, Ordering::Relaxed);
        self.acquire_permission(status.id)?;
        self.check_quorum_without_self(&status).inspect_err(|_| self.release_permission(status.id))
    }

    fn status(&self) -> Result<Status, String> {
        let result =
            self.client.status().wait_timeout(TIMEOUT).ok_or("the node is unresponsive")?;
        result.map_err(|error| self.waiting().unwrap_or_else(|| error.to_string()))
    }

    fn readiness(&self, status: &Status) -> Result<(), String> {
        if let Some(waiting) = &status.waiting {
            return Err(self.waiting().unwrap_or_else(|| waiting.to_string()));
        }
        if !status.belongs {
            return Err("the instance is not a member yet".to_owned());
        }
        if status.leader.is_none() {
            return Err("no leader is known: an election usually takes about a second".to_owned());
        }
        let behind = status.commit.saturating_sub(status.applied);
        if behind > LAG_MAX {
            return Err(format!("the instance is catching up, and is {behind} entries behind"));
        }
        let peers = self.transport.status().peers;
        let is_connected = |id: NodeId| peers.iter().any(|it| it.peer == id && it.connected);
        if status.leader.is_some_and(|id| id != status.id && !is_connected(id)) {
            return Err(self
                .waiting()
                .unwrap_or_else(|| "cannot connect to the leader".to_owned()));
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
        let up = voters.clone().filter(|id| *id != status.id && synced.contains(id)).count();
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
