//! The permission to stop, which one voter at a time holds in `/quorate/stopping`.
//!
//! No step has a time limit of its own, because its duration depends on the network and the disks.
//! All steps share one deadline.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use super::{
    permission::{Permission, STOPPING},
    reserved::ReservedZnodes,
};
use crate::{
    client::Client,
    id::NodeId,
    mutant::Mutant,
    node::{Consistency, Status, Waiting},
    op::{Check, CreateMode, Guard, Lifetime, Op, Txn, reserved},
    task::Until,
};

/// One request for the permission.
pub(crate) struct StopRequest<V> {
    client: Client,
    znodes: ReservedZnodes,
    voters: V,
    timeout: Duration,
    deadline: Duration,
}

/// A member's knowledge of the other voters.
pub(crate) trait Voters {
    /// Judges them by the leader's reports since `reported_since`, and by the probes since
    /// `probed_since`.
    fn remainder(&self, reported_since: Duration, probed_since: Duration) -> Remainder;

    /// Asks them for their state.
    fn probe(&self);

    fn name(&self, id: NodeId) -> String;
}

/// The state of the voters that remain if this member stops.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Remainder {
    /// Those that are up and have caught up are a quorum.
    Quorum,
    /// They may be a quorum in a moment. The text gives the reason why they do not count yet.
    Undecided(String),
    /// Too many are down. The text names them.
    NoQuorum(String),
}

impl<V: Voters> StopRequest<V> {
    /// Creates a request that is decided within the request timeout of `client`.
    pub(crate) fn new(client: &Client, voters: V) -> Self {
        let timeout = client.call_timeout();
        Self {
            client: client.clone(),
            znodes: ReservedZnodes::new(client),
            voters,
            timeout,
            deadline: client.now().saturating_add(timeout),
        }
    }

    #[cfg(feature = "tcp")]
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Obtains the permission for the voter `id`, or returns the reason why it must not stop.
    pub(crate) async fn run(self, id: NodeId, permission: &Arc<Permission>) -> Result<(), String> {
        if permission.is_disk_hung() {
            // It cannot write, and the others do not count on it. That must not change until it
            // has stopped.
            self.await_quorum(self.client.now()).await?;
            if permission.withdraw_if_hung(self.client.now().saturating_add(PERMISSION)) {
                return Ok(());
            }
        }
        if let Some(left) = permission.withdrawal_left(self.client.now()) {
            return Err(format!(
                "this member was allowed to stop while its disk hung, and takes no part for {} s \
                 more: retry",
                left.as_secs() + 1
            ));
        }
        let result = self.obtain(id, permission).await;
        if result.is_err() && self.is_disk_stalled().await {
            return Err(format!("{}; retry", Waiting::Disk));
        }
        result
    }

    async fn obtain(&self, id: NodeId, permission: &Arc<Permission>) -> Result<(), String> {
        let asking = permission.ask();
        self.in_time(permission.released()).await?;
        // Waiting for a voter with the permission in hand would keep that voter from stopping.
        self.await_quorum(Duration::ZERO).await?;
        asking.set_granted(false);
        let result = self.acquire_and_confirm(id).await;
        asking.set_granted(result.is_ok());
        drop(asking);
        if result.is_err() {
            // If a write that has timed out is applied only later, the host releases it.
            permission.release(&self.client, id);
            let _ = self.in_time(permission.released()).await;
        }
        result
    }

    async fn is_disk_stalled(&self) -> bool {
        self.client.status().await.is_ok_and(|status| status.waiting == Some(Waiting::Disk))
    }

    async fn acquire_and_confirm(&self, id: NodeId) -> Result<(), String> {
        self.acquire(id).await?;
        // An earlier report could count the previous holder, which has stopped since.
        self.await_quorum(self.client.now()).await
    }

    async fn acquire(&self, id: NodeId) -> Result<(), String> {
        let own = id.to_string();
        // The writes travel together, and the second fails if the first has not had its effect.
        let _root = self.znodes.create(reserved::ROOT, "", CreateMode::Persistent);
        let (holder, stat) = loop {
            let create = self.znodes.create(reserved::STOPPING, &own, CreateMode::Ttl(PERMISSION));
            match self.in_time(create).await? {
                Ok(_) => return Ok(()),
                Err(error) if ReservedZnodes::already_exists(&error) => {}
                Err(error) => return Err(format!("cannot record the permission to stop: {error}")),
            }
            let read = self.znodes.client().get(&STOPPING, Consistency::Linearizable);
            match self.in_time(read).await? {
                // The previous holder has just released it.
                Err(error) if error.is_no_node() => {}
                found => break found.map_err(|error| format!("retry: {error}"))?,
            }
        };
        // A client of a 0.2 member could create a znode there that never expires.
        if stat.lifetime != Lifetime::Ttl(PERMISSION) || stat.children > 0 {
            let unchanged = Guard { path: STOPPING.clone(), check: Check::Czxid(stat.czxid) };
            let delete = Txn::new(Op::DeleteTree { path: STOPPING.clone() }).guard(unchanged);
            let _ = self.in_time(self.znodes.txn(delete)).await;
            return Err(format!("{} was not written by a member: retry", reserved::STOPPING));
        }
        if holder == own.as_bytes() {
            // The permission may be about to expire.
            let unchanged = Guard { path: STOPPING.clone(), check: Check::Czxid(stat.czxid) };
            let renew = Op::Set { path: STOPPING.clone(), data: holder, version: None };
            let renewal = self.in_time(self.znodes.txn(Txn::new(renew).guard(unchanged))).await?;
            return renewal.map(drop).map_err(|error| format!("retry: {error}"));
        }
        let holder = String::from_utf8_lossy(&holder).parse().ok().and_then(NodeId::new);
        let holder = holder.map_or("another member".to_owned(), |id| self.voters.name(id));
        Err(format!("{holder} has permission to stop, and only one member may at a time: retry"))
    }

    /// Waits until a report that the leader has made since `reported_since` shows a quorum without
    /// this instance. Fails as soon as too many voters are known to be down.
    async fn await_quorum(&self, reported_since: Duration) -> Result<(), String> {
        let start = self.client.now();
        let mut next_probes = start;
        loop {
            let now = self.client.now();
            let remainder = self.voters.remainder(reported_since, start);
            match remainder {
                Remainder::Quorum => return Ok(()),
                Remainder::Undecided(_) if now < self.deadline && !self.client.is_stopped() => {}
                Remainder::Undecided(reason) | Remainder::NoQuorum(reason) => return Err(reason),
            }
            if now >= next_probes {
                next_probes = now + PROBE_INTERVAL;
                self.voters.probe();
            }
            self.client.sleep(POLL_INTERVAL).await;
        }
    }

    async fn in_time<T>(&self, call: impl Future<Output = T>) -> Result<T, String> {
        let expiry = self.client.sleep(self.deadline.saturating_sub(self.client.now()));
        call.until(expiry).await.map_err(|()| timed_out(self.timeout))
    }
}

impl Remainder {
    /// Judges the voters other than the member of `status`.
    ///
    /// A voter is up if the leader has reported it as `synced`, and it is connected. One that is
    /// neither up nor known to be down may just have started.
    pub(crate) fn new(
        status: &Status,
        synced: Option<&BTreeSet<NodeId>>,
        is_connected: impl Fn(NodeId) -> bool,
        is_down: impl Fn(NodeId) -> bool,
        name: impl Fn(&[NodeId]) -> String,
    ) -> Self {
        let is_up = |id: &NodeId| is_connected(*id) && synced.is_some_and(|ids| ids.contains(id));
        let others: Vec<NodeId> = voters(status).filter(|id| *id != status.id).collect();
        let voters = voters(status).count();
        let missing: Vec<NodeId> = others.iter().copied().filter(|id| !is_up(id)).collect();
        let down: Vec<NodeId> = missing.iter().copied().filter(|id| is_down(*id)).collect();
        let quorum = if Mutant::HalfMayStop.active() { voters.div_ceil(2) } else { voters / 2 + 1 };
        let is_quorum_without = |absent: &[NodeId]| others.len() - absent.len() >= quorum;
        let shortage = |absent: &[NodeId]| {
            let remaining = others.len() - absent.len();
            format!("only {remaining} of {voters} voters would remain, which is not a majority")
        };

        if is_quorum_without(&missing) {
            Self::Quorum
        } else if voters == 0 {
            Self::Undecided("this member has not joined its cluster yet: retry".to_owned())
        } else if !is_quorum_without(&[]) && voters < status.configured.len() {
            Self::Undecided(format!("{}: wait until all configured members vote", shortage(&[])))
        } else if !is_quorum_without(&[]) {
            Self::NoQuorum(format!("{}: run at least three founders", shortage(&[])))
        } else if !is_quorum_without(&down) {
            Self::NoQuorum(format!("{}: start {} first", shortage(&down), name(&down)))
        } else if synced.is_none() {
            Self::Undecided("the leader has not reported which voters are up: retry".to_owned())
        } else {
            let names = name(&missing);
            Self::Undecided(format!("{}: wait for {names} to catch up", shortage(&missing)))
        }
    }
}

pub(crate) fn voters(status: &Status) -> impl Iterator<Item = NodeId> {
    status.members.iter().filter(|(_, member)| member.voter).map(|(id, _)| *id)
}

pub(crate) fn timed_out(timeout: Duration) -> String {
    format!("the cluster did not respond within {timeout:?}: retry")
}

const PERMISSION: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The shortest interval between probes of a voter. A probe in flight is never repeated.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
