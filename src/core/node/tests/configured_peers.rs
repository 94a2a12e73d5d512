//! Conflicts between a cluster and its configured peers (docs/design/identity.md, "Configured
//! peers").
//!
//! Members that were each started alone have separate histories, and remain sole voters even if
//! they are later configured as one cluster. Each must then refuse clients instead of diverging
//! further.

use super::*;
use crate::core::request::{Consistency, Read, ReadOp};

/// Starts each member alone, and then restarts all of them as the founders of one cluster.
fn alone_then_together(count: u8) -> Cluster {
    let mut cluster = Cluster::new(0);
    let members: Vec<NodeId> = (1..=count).map(|member| id(member.into())).collect();
    for &member in &members {
        cluster.founders = vec![member];
        cluster.join(member.as_u64());
        cluster.elect();
        cluster.kill(member);
    }
    cluster.founders.clone_from(&members);
    members.into_iter().for_each(|member| cluster.start(member));
    cluster.run(40);
    cluster
}

/// Returns whether the node reports a conflict, and asserts that it refuses reads, writes and
/// sessions exactly if it does.
fn refuses_clients(node: &mut Node) -> bool {
    let consistency = Consistency::Local;
    let read = node.read(Read { caller: Caller::world(), op: ReadOp::Barrier, consistency });
    let write = node.submit(plain(create("/a")));
    let session = node.submit(open(Secret::from_bytes([1; 16]), Duration::from_secs(9)));
    let refused = [read, write, session].map(|it| matches!(it, Err(SubmitError::Conflict { .. })));
    let is_reported = matches!(node.status().waiting, Some(Waiting::Conflict(_)));
    assert_eq!(refused, [is_reported; 3]);
    is_reported
}

#[test]
fn sole_voters_with_different_histories_refuse_clients() {
    let mut cluster = alone_then_together(3);
    for member in (1..=3).map(id) {
        assert!(refuses_clients(cluster.node(member)));
        // *Strangers* are members of another cluster with the same name: here the other two of the
        // three configured members.
        let status = cluster.node(member).status();
        assert_eq!((status.strangers.len(), status.configured.len()), (2, 3));
        assert_eq!(status.ended, None);
    }

    // A peer that is down still has its separate history, so the conflict remains.
    [2, 3].into_iter().for_each(|member| cluster.kill(id(member)));
    cluster.run(100);
    assert!(refuses_clients(cluster.node(id(1))));

    // The conflict ends once the peers have come back with empty disks.
    cluster.founders = vec![id(1)];
    for member in [2, 3] {
        // The number makes the store id differ from all earlier ones.
        cluster.disks.insert(id(member), Disk::new(20 + member as u8));
        cluster.start(id(member));
    }
    cluster.run(20);
    assert!(!refuses_clients(cluster.node(id(1))));
}

/// Member 2 is restored from a backup of member 1, which makes it the successor of that cluster.
#[test]
fn a_predecessor_is_no_conflict_but_a_successor_is() {
    let mut cluster = Cluster::elected(1);
    cluster.backup = Some(cluster.nodes[&id(1)].image().chunks().collect());
    cluster.founders = vec![id(2)];
    cluster.join(2);
    cluster.run(40);
    cluster.backup = None;
    cluster.founders = vec![id(1), id(2)];
    [1, 2].into_iter().for_each(|member| cluster.restart(id(member)));
    cluster.run(40);
    assert!(refuses_clients(cluster.node(id(1))));
    assert!(!refuses_clients(cluster.node(id(2))));
}

#[test]
fn a_reported_conflict_stops_only_a_sole_voter() {
    for voters in [1, 3] {
        let mut cluster = Cluster::elected(voters);
        // The owner of a node can report a conflict that it has found itself.
        let conflict = Conflict { address: "peer:7001".into(), lineage: None };
        cluster.node(id(1)).set_conflict(Some(conflict));
        assert_eq!(refuses_clients(cluster.node(id(1))), voters == 1);
        cluster.node(id(1)).set_conflict(None);
        assert!(!refuses_clients(cluster.node(id(1))));
    }
}
