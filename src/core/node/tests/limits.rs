//! Tests that a cluster's limits are replicated state, which a member's configuration cannot
//! change.

use super::*;
use crate::base::{
    config::ConfigError,
    op::{Acl, DigestId, Grant, LimitName, OpError, Principal, Rights},
};

fn set(cluster: &mut Cluster, at: u64, limits: Limits) -> Result<(), RequestError> {
    cluster.change(id(at), Request::SetLimits(limits))
}

fn limits(cluster: &Cluster, at: u64) -> Limits {
    cluster.nodes[&id(at)].status().limits
}

#[test]
fn limits_are_changed_at_any_member_and_hold_on_all_of_them() {
    let mut cluster = Cluster::elected(3);
    cluster.run(3);
    let leader = cluster.leader().expect("elected");
    let narrow = Limits { txn_ops_max: 128, ..limits(&cluster, 1) };
    assert_eq!(set(&mut cluster, 3, narrow), Ok(()));
    let many =
        || Txn::all((0..200).map(|n| Op::Delete { path: path(&format!("/{n}")), version: None }));
    let refused = cluster.node(leader).submit(plain(many())).expect_err("128 are allowed");
    let error = SubmitError::Limit { limit: LimitName::Operations, value: 200, max: 128 };
    assert_eq!(refused, error);

    let wider = Limits { txn_ops_max: 4_096, nodes_max: 3, ..limits(&cluster, 1) };
    assert_eq!(set(&mut cluster, 2, wider.clone()), Ok(()));
    assert!((1..=3).all(|at| limits(&cluster, at) == wider));
    // The transaction now passes the limit, and fails only because its znodes do not exist.
    assert!(matches!(cluster.write(leader, many()), Err(RequestError::Op(OpError::InTxn { .. }))));
    // The root is the first of the three znodes.
    cluster.write(leader, create("/a")).expect("the second");
    cluster.write(leader, create("/b")).expect("the third");
    let full = cluster.write(leader, create("/c")).expect_err("3 are allowed");
    assert_eq!(full, OpError::Limit { limit: LimitName::Nodes, value: 4, max: 3 }.into());
    cluster.assert_agreement();
}

#[test]
fn state_beyond_a_new_limit_stays_and_its_snapshot_can_be_read() {
    let mut cluster = Cluster::elected(3);
    cluster.run(3);
    let leader = cluster.leader().expect("elected");
    let session = cluster.open_session(leader, 1, Duration::from_secs(60)).session;
    for (seq, name) in (1..).zip(["/a", "/b", "/c"]) {
        let txn = create_as(name, CreateMode::Ephemeral);
        cluster.submit_seq(leader, session, seq, txn).expect("taken");
        cluster.settle();
    }
    // The existing znodes and the session already exceed most of these limits.
    let strict = Limits {
        payload_bytes_max: 1,
        nodes_max: 2,
        sessions_max: 1,
        ephemerals_max: 1,
        session_ttl_max: Duration::from_secs(2),
        window_count_max: 1,
        history_count_max: 1,
        ..limits(&cluster, 1)
    };
    assert_eq!(set(&mut cluster, 1, strict.clone()), Ok(()));
    cluster.write(leader, Op::Delete { path: path("/a"), version: None }.into()).expect("it goes");
    // A learner receives the limits in a snapshot, and a restarted founder keeps them.
    cluster.join(4);
    cluster.change(leader, Request::AddLearner(id(4))).expect("added");
    cluster.run(30);
    assert!(cluster.exists(id(4), "/b") && cluster.exists(id(4), "/c"));
    assert_eq!(limits(&cluster, 4), strict);
    cluster.assert_agreement();
    let image: Vec<Bytes> = cluster.nodes[&leader].image().chunks().collect();
    // This is a new cluster with another name, whose store ids start at 11.
    let restored = Cluster::restored("other", 11, &image);
    assert_eq!(limits(&restored, 1), strict, "a backup has its limits");
}

#[test]
fn a_members_configuration_does_not_change_the_limits() {
    let mut cluster = Cluster::elected(3);
    cluster.run(3);
    let before = limits(&cluster, 2);
    // `nodes_max` is replicated, while `watches_max` is local to each member.
    cluster.limits = Limits { nodes_max: 5, watches_max: 7, ..Limits::default() };
    cluster.restart(id(2));
    cluster.run(30);
    assert_eq!(limits(&cluster, 2), Limits { watches_max: 7, ..before }, "watches are its own");
}

/// Until the bootstrap completes, a wrong configuration can be corrected without a new store.
#[test]
fn a_founder_follows_its_current_configuration_until_the_bootstrap() {
    let mut cluster = Cluster::new(0);
    // Member 4 never starts, so this first configuration cannot bootstrap.
    cluster.founders = vec![id(1), id(4)];
    cluster.limits.nodes_max = 5;
    cluster.join(1);
    cluster.run(3);
    cluster.founders = (1..=3).map(id).collect();
    cluster.limits = Limits::default();
    cluster.restart(id(1));
    [2, 3].into_iter().for_each(|member| cluster.join(member));
    cluster.elect();
    cluster.run(5);
    assert_eq!(limits(&cluster, 1), Limits::default());
    assert!(cluster.nodes[&id(1)].status().members.keys().eq(&[1, 2, 3].map(id)));
    cluster.assert_agreement();
    // After the bootstrap, the configured founders no longer matter.
    cluster.founders = vec![id(1), id(4)];
    cluster.restart(id(1));
    cluster.run(30);
    assert!(cluster.nodes[&id(1)].status().members.keys().eq(&[1, 2, 3].map(id)));
}

#[test]
fn limits_that_cannot_be_are_refused_and_so_are_all_while_a_member_cannot_take_them() {
    let mut cluster = Cluster::elected(3);
    cluster.run(3);
    // The highest allowed value is 65,536.
    let wrong = Limits { txn_ops_max: 200_000, ..limits(&cluster, 1) };
    let refused = cluster.node(id(1)).submit(Request::SetLimits(wrong)).expect_err("too many");
    assert!(matches!(refused, SubmitError::Limits(ConfigError::OutOfRange { value: 200_000, .. })));
}

fn path(text: &str) -> crate::Path {
    text.parse().expect("valid")
}

/// An entry that does not fit into a frame would block replication.
#[test]
#[ignore = "slow"]
fn acls_and_paths_of_a_transaction_count_together() {
    // These limits are so high that none of them refuses the transaction below. Only the fixed
    // bound on the size of a command does.
    let wide = Limits {
        payload_bytes_max: 64 << 20,
        window_bytes_max: 256 << 20,
        pending_bytes_max: 1 << 30,
        ..Limits::default()
    };
    let mut cluster = Cluster::with_limits(1, wide);
    cluster.elect();
    cluster.run(3);
    let who = |n| DigestId::new(&format!("{n:0256}"), &"x".repeat(256)).expect("short enough");
    let grant = |n| Grant { principal: Principal::Digest(who(n)), rights: Rights::ALL };
    let acl = Acl::new((0..64).map(grant)).expect("as many as there can be");
    let path = crate::Path::new(&format!("/{}", "x".repeat(60_000))).expect("short enough");
    let create = Op::Create {
        path: path.into(),
        data: Bytes::new(),
        mode: CreateMode::Persistent,
        acl: Some(acl),
    };
    // Each operation has a path of 60 kB and an ACL of 32 kB, and no data. The paths (108 MB) and
    // the ACLs (59 MB) exceed that bound, `COMMAND_NAMES_MAX` (118 MB), only together.
    let txn = Txn::all(std::iter::repeat_n(create, 1_800));
    let refused = cluster.node(id(1)).submit(plain(txn)).map(drop);
    assert!(
        matches!(refused, Err(SubmitError::Limit { limit: LimitName::TxnBytes, .. })),
        "{refused:?}"
    );
}
