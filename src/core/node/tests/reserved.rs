//! The znodes that only members may change.
//!
//! Members mark their own transactions as `internal`. Even the superuser cannot change these znodes
//! otherwise.
//!
//! The reserved znodes are `stopping`, `succeeded` and `founded` below `/quorate`. The znodes that
//! ZooKeeper clients rely on, such as `/zookeeper/config`, can be changed but not deleted.

use super::*;
use crate::{
    Path,
    base::op::{Identities, Quota},
};

fn path(text: &str) -> Path {
    Path::new(text).expect("a valid path")
}

/// Returns a transaction that sets a quota of one znode, which leaves no room below `on`.
fn quota(on: &str) -> Txn {
    let quota = Quota { nodes_hard: Some(1), ..Quota::default() };
    Txn::new(Op::SetQuota { path: path(on), quota: Some(quota) })
}

#[test]
fn clients_cannot_change_reserved_znodes_directly_or_through_an_ancestor() {
    let mut cluster = Cluster::elected(1);
    cluster.run(3);
    let put = |at| Op::Put { path: path(at), data: Bytes::new() };
    let refused = [
        create("/quorate/stopping"),
        create("/quorate/succeeded/00"),
        create("/quorate/founded"),
        create_as("/quorate/succeeded/", CreateMode::PersistentSequential),
        // Members could not create their znodes below an ephemeral parent.
        create_as("/quorate", CreateMode::Ephemeral),
        Txn::new(put("/quorate/stopping/below")),
        Txn::all([put("/a")]).or_else([put("/quorate/stopping")]),
        Txn::new(Op::Delete { path: path("/quorate/stopping"), version: None }),
        // A deletion of `/quorate` gets guards that the reserved znodes are absent, but failed
        // guards would not stop a second branch.
        Txn::all([]).or_else([Op::DeleteTree { path: path("/quorate") }]),
        quota("/quorate"),
        Txn::new(Op::DeleteTree { path: path("/zookeeper") }),
        Txn::new(Op::DeleteIfPresent { path: path("/zookeeper/config") }),
    ];
    for txn in refused {
        let request = Request::Txn { identities: Identities::superuser(), txn: txn.clone() };
        let result = cluster.node(id(1)).submit(request);
        assert!(matches!(result, Err(SubmitError::Reserved { .. })), "{txn:?}: {result:?}");
    }
    for allowed in ["/quorate", "/quorate/stopping-soon", "/quorate-app"] {
        cluster.write(id(1), create(allowed)).expect("it is not reserved");
    }
}

#[test]
fn the_subtree_of_the_members_can_be_deleted_only_while_they_have_nothing_in_it() {
    let mut cluster = Cluster::elected(1);
    cluster.run(3);
    // Submits a transaction as the superuser, and returns whether it has succeeded.
    let mut run = |txn| {
        let ticket =
            cluster.submit(id(1), Request::Txn { identities: Identities::superuser(), txn });
        cluster.run(3);
        cluster.reply(id(1), ticket).is_ok()
    };
    let delete_tree = || Op::DeleteTree { path: path("/quorate") };
    for reserved in ["/quorate/stopping", "/quorate/succeeded", "/quorate/founded"] {
        // `/quorate/sessions` is not reserved, and must not prevent the deletion.
        assert!(run(create("/quorate")) && run(create("/quorate/sessions")));
        assert!(run(create(reserved).internal()));
        assert!(!run(Txn::new(delete_tree())) && !run(Txn::all([delete_tree()])));
        assert!(run(Txn::new(Op::Delete { path: path(reserved), version: None }).internal()));
        assert!(run(Txn::new(delete_tree())));
    }
}

#[test]
fn a_quota_on_the_root_does_not_block_members() {
    let mut cluster = Cluster::elected(1);
    cluster.run(3);
    cluster.write(id(1), quota("/")).expect("the root has no ACL");
    assert!(cluster.write(id(1), create("/quorate")).is_err());
    for reserved in ["/quorate", "/quorate/stopping"] {
        let txn = create(reserved).internal();
        let ticket =
            cluster.submit(id(1), Request::Txn { identities: Identities::superuser(), txn });
        cluster.run(3);
        cluster.reply(id(1), ticket).expect("members are exempt");
    }
}
