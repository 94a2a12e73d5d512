//! The request for the permission to stop (docs/design/instances.md, "Permission to stop"). A host
//! and a `Member` differ only in how they learn the state of the other [`Voters`].
//!
//! No step has a time limit of its own, because its duration depends on the network and the disks.
//! All steps share one deadline.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use super::{
    permission::{Permission, STOPPING},
    reserved::ReservedZnodes,
};
use crate::{
    base::{
        id::NodeId,
        mutant::Mutant,
        op::{Check, CreateMode, Guard, Lifetime, Op, Txn, reserved},
    },
    client::Client,
    core::{
        node::{Status, Waiting},
        request::Consistency,
    },
    sys::task::Until,
};

/// One request for the permission.
pub(crate) struct StopRequest<V> {
    client: Client,
    znodes: ReservedZnodes,
    voters: V,
    /// The request timeout, from which `deadline` follows. It is kept for error messages.
    timeout: Duration,
    deadline: Duration,
}

/// A member's knowledge of the other voters.
pub(crate) trait Voters {
    /// Judges the other voters by the leader's reports since `reported_since`, and by the probes
    /// since `probed_since`. A *report* is the leader's list of the synced voters.
    fn remainder(&self, reported_since: Duration, probed_since: Duration) -> Remainder;

    /// Asks the other voters for their state.
    fn probe(&self);

    /// Returns the name of a member in messages for the operator.
    fn name(&self, id: NodeId) -> String;
}

/// The state of the voters that remain if this member stops.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Remainder {
    /// The voters that are up and have caught up are a quorum.
    Quorum,
    /// The voters may be a quorum in a moment. The text says why they do not count yet.
    Undecided(String),
    /// Too many voters are down. The text names them.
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
            // This member cannot write the znode, but it is of no use to the quorum either. It
            // *withdraws*: it takes no part in the cluster for the lifetime of a permission, so
            // that no other voter counts on it if its disk recovers before it stops. If the disk
            // has recovered during the wait, the usual steps follow.
            self.await_quorum(self.client.now()).await?;
            if permission.withdraw_if_hung(self.client.now().saturating_add(PERMISSION_TTL)) {
                return Ok(());
            }
        }

        if let Some(left) = permission.withdrawal_left(self.client.now()) {
            return Err(format!(
                "this member was allowed to stop while its disk hung, and takes no part for {} s \
                 more: retry",
                // Rounded up.
                left.as_secs() + 1
            ));
        }

        let result = self.obtain(id, permission).await;
        // A hung disk shows as a timeout, so the error names the actual cause.
        if result.is_err() && self.is_disk_stalled().await {
            return Err(format!("{}; retry", Waiting::Disk));
        }
        result
    }

    /// Takes the steps of a member that can write, and releases the znode if they fail.
    async fn obtain(&self, id: NodeId, permission: &Arc<Permission>) -> Result<(), String> {
        let request = permission.begin_request();
        // A release that is still in flight could delete the znode of this request.
        self.before_deadline(permission.released()).await?;
        // The first wait precedes the acquisition, because holding the permission during a long
        // wait would keep all other voters from stopping. A report of any age will do here, because
        // the quorum is checked again afterwards.
        self.await_quorum(Duration::ZERO).await?;

        // An earlier grant no longer counts, so that a failure from here on releases the znode.
        request.set_granted(false);
        let result = self.acquire_and_confirm(id).await;
        request.set_granted(result.is_ok());
        // No release starts while a request is in progress.
        drop(request);

        if result.is_err() {
            // If the creation of the znode has timed out and is applied only after this release,
            // the host releases the znode later.
            permission.release(&self.client, id);
            // The caller needs the original error, even if the release times out.
            let _ = self.before_deadline(permission.released()).await;
        }
        result
    }

    async fn is_disk_stalled(&self) -> bool {
        self.client.status().await.is_ok_and(|status| status.waiting == Some(Waiting::Disk))
    }

    /// Takes the permission, and then checks the quorum again on a new report of the leader.
    async fn acquire_and_confirm(&self, id: NodeId) -> Result<(), String> {
        self.acquire(id).await?;
        // An earlier report could count the previous holder, which has stopped since.
        self.await_quorum(self.client.now()).await
    }

    /// Creates the znode for the member `id`, or renews it if that member already holds it.
    async fn acquire(&self, id: NodeId) -> Result<(), String> {
        let own = id.to_string();
        // The parent's creation is not awaited. Both writes travel together, and the second one
        // fails if the parent is still missing.
        let _root = self.znodes.create(reserved::ROOT, "", CreateMode::Persistent);
        let (holder, stat) = loop {
            let create =
                self.znodes.create(reserved::STOPPING, &own, CreateMode::Ttl(PERMISSION_TTL));
            match self.before_deadline(create).await? {
                Ok(_) => return Ok(()),
                Err(error) if ReservedZnodes::already_exists(&error) => {}
                Err(error) => return Err(format!("cannot record the permission to stop: {error}")),
            }
            let read = self.znodes.client().get(&STOPPING, Consistency::Linearizable);
            match self.before_deadline(read).await? {
                // The previous holder has just released it.
                Err(error) if error.is_no_node() => {}
                found => break found.map_err(|error| format!("retry: {error}"))?,
            }
        };

        // Release 0.2 did not reserve the path, so a client may have created a znode there that
        // never expires. That would keep all voters from stopping.
        if stat.lifetime != Lifetime::Ttl(PERMISSION_TTL) || stat.children > 0 {
            let unchanged = Guard { path: STOPPING.clone(), check: Check::Czxid(stat.czxid) };
            let delete = Txn::new(Op::DeleteTree { path: STOPPING.clone() }).guard(unchanged);
            // The result does not matter: if the znode remains, the retry deletes it again.
            let _ = self.before_deadline(self.znodes.txn(delete)).await;
            return Err(format!("{} was not written by a member: retry", reserved::STOPPING));
        }

        if holder == own.as_bytes() {
            // The permission may be about to expire.
            let unchanged = Guard { path: STOPPING.clone(), check: Check::Czxid(stat.czxid) };
            let renew = Op::Set { path: STOPPING.clone(), data: holder, version: None };
            let renewal =
                self.before_deadline(self.znodes.txn(Txn::new(renew).guard(unchanged))).await?;
            return renewal.map(drop).map_err(|error| format!("retry: {error}"));
        }

        let holder = match String::from_utf8_lossy(&holder).parse().ok().and_then(NodeId::new) {
            Some(id) => self.voters.name(id),
            None => "another member".to_owned(),
        };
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

    /// Awaits `call`, and fails if the deadline of the request passes first.
    async fn before_deadline<T>(&self, call: impl Future<Output = T>) -> Result<T, String> {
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
        let voter_count = voters(status).count();
        let others: Vec<NodeId> = voters(status).filter(|id| *id != status.id).collect();
        let missing: Vec<NodeId> = others
            .iter()
            .copied()
            .filter(|id| !(is_connected(*id) && synced.is_some_and(|ids| ids.contains(id))))
            .collect();
        let down: Vec<NodeId> = missing.iter().copied().filter(|id| is_down(*id)).collect();

        let quorum = if Mutant::HalfMayStop.active() {
            voter_count.div_ceil(2)
        } else {
            voter_count / 2 + 1
        };
        let up_count = others.len() - missing.len();
        let not_down_count = others.len() - down.len();

        if up_count >= quorum {
            Self::Quorum
        } else if voter_count == 0 {
            Self::Undecided("this member has not joined its cluster yet: retry".to_owned())
        } else if others.len() < quorum {
            // The cluster is too small to lose any voter. It may still be growing, if the
            // configuration lists more voters.
            let shortage = describe_shortage(others.len(), voter_count);
            if voter_count < status.configured.len() {
                Self::Undecided(format!("{shortage}: wait until all configured members vote"))
            } else {
                Self::NoQuorum(format!("{shortage}: run at least three founders"))
            }
        } else if not_down_count < quorum {
            let shortage = describe_shortage(not_down_count, voter_count);
            Self::NoQuorum(format!("{shortage}: start {} first", name(&down)))
        } else if synced.is_none() {
            Self::Undecided("the leader has not reported which voters are up: retry".to_owned())
        } else {
            let shortage = describe_shortage(up_count, voter_count);
            Self::Undecided(format!("{shortage}: wait for {} to catch up", name(&missing)))
        }
    }
}

fn describe_shortage(remaining: usize, voters: usize) -> String {
    format!("only {remaining} of {voters} voters would remain, which is not a majority")
}

/// Returns the ids of all voters, which may include the member of `status`.
pub(crate) fn voters(status: &Status) -> impl Iterator<Item = NodeId> {
    status.members.iter().filter(|(_, member)| member.voter).map(|(id, _)| *id)
}

pub(crate) fn timed_out(timeout: Duration) -> String {
    format!("the cluster did not respond within {timeout:?}: retry")
}

/// The lifetime of a permission, so that a voter that asks and then does not stop blocks no other.
const PERMISSION_TTL: Duration = Duration::from_secs(60);
/// The interval at which a request looks for new answers of the voters.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The interval at which a request that is still undecided probes the voters again.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
