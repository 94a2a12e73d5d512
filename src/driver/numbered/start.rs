//! The way in which a server starts on its store.
//!
//! This only chooses the kind of member. Whether a founder then bootstraps is up to the bootstrap
//! check of its node.
//!
//! Invariant: a store that has met a cluster never becomes a founder's, because it could then start
//! a second cluster.

use crate::{base::id::NodeId, core::node::Restored};

/// The contents of a server's store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StoreState {
    /// The store is new, or its member is a founder that has not bootstrapped.
    Empty,
    /// The store's member has waited to join, and has never met a cluster.
    Waiting,
    /// The store has no data, and its member has met the cluster that it waits to join.
    Expected,
    /// The store has the data of a founder, which may be a restored backup or an import.
    Founded,
    /// The store has the data of a member that has joined.
    Joined,
}

/// The reason why a server opens its store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StartCause {
    /// The process has started.
    Process,
    /// Other servers have a cluster that this one has not founded, or have restored one.
    ExistingCluster,
    /// The cluster has rejected the member's id.
    Rejected,
    /// The member has been removed, and ZooKeeper's `reconfig` command may add its server again.
    Removed,
}

/// The facts of a server's configuration that matter for its start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Deployment {
    /// Whether the server listens for other servers.
    pub has_peer_address: bool,
    /// Whether the server must not found a new cluster: it is told to join, is an observer, has
    /// been removed, or has data of ZooKeeper that an empty cluster would hide. This has no effect
    /// on a store that has data.
    pub joins: bool,
}

/// The step that a server takes with its store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Start {
    /// Open the store as a founder.
    Found,
    /// Open the store as a member that joins or has joined.
    Join,
    /// Discard the store, which holds nothing, and start as a founder under the server's number.
    DiscardAndFound,
    /// Discard the store, which holds nothing, and join under a new id.
    DiscardAndJoin,
    /// Move the store out of the way, and join under a new id.
    SetAsideAndJoin,
    /// Stop, because only an operator may give up data that the cluster has rejected.
    KeepRejectedData,
    /// Stop, because the store waits to join a cluster, and this server does not listen for other
    /// servers.
    KeepWaitingStore,
}

impl StoreState {
    /// Classifies the store of the server `number`, which belongs to the member `id`.
    pub fn of(restored: &Restored, id: NodeId, number: NodeId) -> Self {
        let is_joiner = restored.is_joiner();
        if restored.has_state() {
            return if is_joiner { Self::Joined } else { Self::Founded };
        }
        // A server takes an id other than its number only after a cluster has rejected or removed
        // its member, so such a store has met a cluster too.
        if id != number || (is_joiner && restored.has_met_cluster()) {
            return Self::Expected;
        }
        if is_joiner { Self::Waiting } else { Self::Empty }
    }
}

/// Returns the step that a server takes with its store.
pub fn choose_start(store: StoreState, cause: StartCause, deployment: Deployment) -> Start {
    use StoreState::{Empty, Expected, Founded, Joined, Waiting};
    let Deployment { has_peer_address, joins } = deployment;
    match (store, cause) {
        (Founded | Joined, StartCause::Rejected) => Start::KeepRejectedData,
        (Founded | Joined, StartCause::Removed) => Start::SetAsideAndJoin,
        (Joined, _) if has_peer_address => Start::Join,
        // A `Joined` store gets here only if the server does not listen for others. The node then
        // refuses to open it as a founder, and says why.
        (Founded | Joined, _) => Start::Found,
        // The cluster will never accept this id again.
        (Empty | Waiting | Expected, StartCause::Rejected | StartCause::Removed) => {
            Start::DiscardAndJoin
        }
        (Expected, _) if !has_peer_address => Start::KeepWaitingStore,
        // A cluster is known to exist, whatever the configuration says.
        (Expected, _) | (Empty | Waiting, StartCause::ExistingCluster) => Start::Join,
        (Empty | Waiting, StartCause::Process) if joins => Start::Join,
        // The server was once told to join, never met a cluster, and is now configured as a
        // founder.
        (Waiting, StartCause::Process) => Start::DiscardAndFound,
        (Empty, StartCause::Process) => Start::Found,
    }
}

#[cfg(test)]
mod tests {
    use super::{Start::*, StartCause::*, StoreState::*, *};

    #[test]
    fn each_store_and_cause_has_its_start() {
        let founder = Deployment { has_peer_address: true, joins: false };
        let joiner = Deployment { has_peer_address: true, joins: true };
        let standalone = Deployment { has_peer_address: false, joins: false };
        // Each row has a store, a cause, and the starts of `founder`, `joiner` and `standalone`.
        let table = [
            (Empty, Process, [Found, Join, Found]),
            (Waiting, Process, [DiscardAndFound, Join, DiscardAndFound]),
            (Expected, Process, [Join, Join, KeepWaitingStore]),
            (Founded, Process, [Found, Found, Found]),
            (Joined, Process, [Join, Join, Found]),
            (Empty, ExistingCluster, [Join; 3]),
            (Waiting, ExistingCluster, [Join; 3]),
            (Expected, ExistingCluster, [Join, Join, KeepWaitingStore]),
            (Founded, ExistingCluster, [Found; 3]),
            (Joined, ExistingCluster, [Join, Join, Found]),
            (Empty, Rejected, [DiscardAndJoin; 3]),
            (Waiting, Rejected, [DiscardAndJoin; 3]),
            (Expected, Rejected, [DiscardAndJoin; 3]),
            (Founded, Rejected, [KeepRejectedData; 3]),
            (Joined, Rejected, [KeepRejectedData; 3]),
            (Empty, Removed, [DiscardAndJoin; 3]),
            (Waiting, Removed, [DiscardAndJoin; 3]),
            (Expected, Removed, [DiscardAndJoin; 3]),
            (Founded, Removed, [SetAsideAndJoin; 3]),
            (Joined, Removed, [SetAsideAndJoin; 3]),
        ];
        for (store, cause, expected) in table {
            let chosen = [founder, joiner, standalone].map(|it| choose_start(store, cause, it));
            assert_eq!(chosen, expected, "{store:?}, {cause:?}");
        }
    }
}
