//! The configuration of an instance, as the controller needs it.

use std::{
    collections::BTreeSet,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use crate::base::{
    collections::CollectOrdered,
    config::RecoveryWait,
    id::{ClusterId, NodeId},
};

/// The options of the `Builder`, and the facts about this process that are known at its start.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// The name of the cluster.
    pub(crate) cluster: String,
    pub(crate) founders: BTreeSet<String>,
    /// Whether the founders' addresses end with this process, so that the cluster must not keep
    /// them as its list of voters.
    pub(crate) are_founders_temporary: bool,
    /// Further addresses at which to look for members.
    pub(crate) seeds: BTreeSet<String>,
    /// Whether empty founders bootstrap without first listening for an existing cluster.
    pub(crate) found_at_once: bool,
    /// Whether the instance is forbidden to bootstrap a cluster.
    pub(crate) never_found: bool,
    /// Whether only this process can reach the instance.
    pub(crate) is_in_process: bool,
    /// The address at which other instances reach this one, if the application has set it.
    pub(crate) advertise: Option<String>,
    /// The address that the listener is bound to.
    pub(crate) listen: SocketAddr,
    /// The TTL of this instance's session. A rescue assumes that the lost members had sessions with
    /// this TTL too, even if no survivor knows of them.
    pub(crate) session_ttl: Duration,
    /// A random number that identifies this process.
    pub(crate) nonce: u64,
    /// `None` unless the instance has an anchor, in which case it has no founders.
    pub(crate) anchor: Option<AnchorSettings>,
}

/// The settings that only an instance with an anchor has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AnchorSettings {
    /// The IP address that the instance enters in the record, unless `advertise` is set.
    pub(crate) ip: IpAddr,
    /// Identifies the machine, if the system can tell, so that the leader can choose voters on
    /// different machines.
    pub(crate) machine: Option<u64>,
    /// This instance's own wait for automatic recovery. Members obey the replicated cluster wait
    /// instead, which the leader sets to its own.
    pub(crate) recover_after: Option<RecoveryWait>,
    /// The longest outage of the anchor that the cluster should outlast, in whole seconds and not
    /// zero.
    pub(crate) outage: Option<Duration>,
    /// Whether the last instance waits for another to take its tree.
    pub(crate) waits_for_successor: bool,
}

impl Settings {
    /// Returns the id under which the instance at `address` bootstraps the cluster.
    ///
    /// It is derived from the configuration, so the founders need not agree on ids first.
    pub(super) fn founder_id(&self, address: &str) -> NodeId {
        node_id(ClusterId::named(&format!("{} founded at {address}", self.cluster)).as_bytes())
    }

    pub(super) fn founder_ids(&self) -> BTreeSet<NodeId> {
        self.founders.iter().map(|address| self.founder_id(address)).collect_set()
    }

    /// Returns whether `address` is known to lead to this instance without a probe. No other
    /// process can be at the address of an in-process instance, so any address counts as its own.
    pub(super) fn is_bound_to(&self, address: &str) -> bool {
        if self.is_in_process {
            return true;
        }
        let Ok(socket) = address.parse::<SocketAddr>() else { return false };
        // A listener on all interfaces also has the loopback addresses.
        let is_own_loopback = self.listen.ip().is_unspecified()
            && socket.ip().is_loopback()
            && socket.port() == self.listen.port();
        socket == self.listen || is_own_loopback
    }

    /// Returns this instance's own wait for automatic recovery.
    pub(super) fn recover_after(&self) -> Option<RecoveryWait> {
        self.anchor?.recover_after
    }

    /// Returns the longest outage of the anchor that the cluster should outlast while this instance
    /// leads.
    pub(super) fn outage(&self) -> Option<Duration> {
        self.anchor?.outage
    }

    /// Returns the founder addresses, followed by the seeds.
    pub(super) fn addresses(&self) -> impl Iterator<Item = &String> {
        self.founders.iter().chain(&self.seeds)
    }
}

/// Derives a member id from random or hashed bytes.
pub(super) fn node_id(bytes: &[u8; 16]) -> NodeId {
    let number = u64::from_be_bytes(*bytes.first_chunk().expect("there are 16 bytes"));
    // An id has at most 62 bits, because raft-rs can panic on larger numbers. Setting the lowest
    // bit keeps the id from being 0.
    NodeId::new(number >> 2 | 1).expect("the number has 62 bits and is not 0")
}
