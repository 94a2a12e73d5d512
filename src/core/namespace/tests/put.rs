//! Tests of `Op::Put`, `Op::DeleteIfPresent` and creates with parents. The permissions of the first
//! two are tested in `access`.
//!
//! Times are microseconds of the replicated clock, which `advance` moves. With the parameters
//! `quick`, the clock can move far in one step, and a deadline is due exactly at its time, without
//! a safety margin.

use std::time::Duration;

use super::{lifetime::quick, *};
use crate::base::op::{Grant, Lifetime, Principal, Quota, Rights};

/// The time for which a container stays after it has lost its last child.
const GRACE_US: u64 = 300;

#[test]
fn put_creates_missing_parents_in_order_and_then_sets() {
    let mut fixture = Fixture::new();
    let reply = fixture.plain(put("/a/b/c", "one"));
    let stat = fixture.stat("/a/b/c");
    assert_eq!(reply.result, Ok(Outcome::Created { path: path("/a/b/c"), stat }));
    let created = ["/a", "/a/b", "/a/b/c"].map(|at| (EventKind::Created, path(at)));
    assert_eq!(fixture.events(), created);
    for (at, data) in [("/a", ""), ("/a/b", ""), ("/a/b/c", "one")] {
        let (actual, stat) = fixture.ns.view().read(&path(at)).unwrap();
        assert_eq!(actual, data);
        assert_eq!((stat.czxid, stat.version), (reply.zxid, 0));
        assert_eq!((stat.lifetime, stat.owner, stat.null), (Lifetime::Unlimited, None, false));
    }

    for at in ["/a/b/c", "/a", "/"] {
        let reply = fixture.plain(put(at, "two"));
        assert_eq!(reply.result, Ok(Outcome::Set { stat: fixture.stat(at) }));
        assert_eq!(fixture.stat(at).version, 1);
        assert_eq!(fixture.events(), [(EventKind::DataChanged, path(at))]);
    }
}

#[test]
fn put_makes_a_container_persistent_even_if_its_removal_is_already_proposed() {
    // The put must keep the container's ACL. The second ACL grants only what this test's writes
    // need.
    for acl in [Acl::open(), world(Rights::CREATE | Rights::DELETE | Rights::WRITE)] {
        let mut fixture = with_due_container(acl.clone());
        let czxid = fixture.stat("/c").czxid;
        let before = fixture.ns.zxid();
        fixture.plain(put("/c", "value")).result.unwrap();
        assert!(!fixture.reap("/c", czxid));
        // The snapshot's history holds the container that the put replaced.
        fixture.ns = restored(&fixture.ns, 50);
        check_indexes(&fixture.ns);
        assert!(!fixture.ns.has_deadlines());
        assert_eq!(fixture.stat("/c").lifetime, Lifetime::Unlimited);
        let (kept, stat) = fixture.ns.view().acl(&path("/c")).unwrap();
        // The ACL has been set once, by `with_due_container`.
        assert_eq!((kept, stat.czxid, stat.aversion), (acl, czxid, 1));
        let past = fixture.ns.past().at(before).unwrap();
        assert_eq!(past.stat(&path("/c")).unwrap().unwrap().lifetime, Lifetime::Container);

        fixture.plain(create("/c/y", "", CreateMode::Persistent)).result.unwrap();
        fixture.plain(delete("/c/y", None)).result.unwrap();
        fixture.advance(GRACE_US);
        assert!(!fixture.reap("/c", czxid), "a later child must not restart the grace period");
    }
}

#[test]
fn a_refused_transaction_undoes_its_puts() {
    let mut fixture = with_due_container(Acl::open());
    let ops = [put("/c", "value"), put("/c/a/b", "x"), delete("/missing", None)];
    let cause = Box::new(OpError::NoNode { path: path("/missing") });
    assert_eq!(fixture.refused(Txn::all(ops)), OpError::InTxn { index: 2, cause });
    assert!(fixture.reap("/c", fixture.stat("/c").czxid), "it is still a container, and due");
}

#[test]
fn put_keeps_ephemeral_and_ttl_lifetimes() {
    let mut fixture = Fixture::with(quick());
    let session = fixture.open(secret(1), 10_000_000);
    fixture.txn(session, Seq::new(1), create("/e", "", CreateMode::Ephemeral)).result.unwrap();
    fixture.plain(put("/e", "x")).result.unwrap();
    assert_eq!(fixture.stat("/e").owner, Some(session.lease()));
    let refused = fixture.refused(put("/e/a/b", "x"));
    assert_eq!(refused, OpError::NoChildrenForEphemerals { path: path("/e") });
    fixture.ns.apply(Command::CloseSession { session, epoch: 1, seq: 2 });
    assert_eq!(fixture.ns.view().stat(&path("/e")), Ok(None));

    let ttl = Duration::from_millis(1);
    let czxid = fixture.plain(create("/t", "", CreateMode::Ttl(ttl))).zxid;
    fixture.advance(900);
    fixture.plain(put("/t", "x")).result.unwrap();
    assert_eq!(fixture.stat("/t").lifetime, Lifetime::Ttl(ttl));
    fixture.advance(999);
    assert!(!fixture.reap("/t", czxid), "the put restarted the TTL");
    fixture.advance(1);
    assert!(fixture.reap("/t", czxid));
}

#[test]
fn new_znodes_inherit_the_acl_of_the_nearest_ancestor() {
    let mut fixture = Fixture::new();
    let acl = world(Rights::CREATE);
    fixture.plain(put("/p", "")).result.unwrap();
    fixture.plain(Op::SetAcl { path: path("/p"), acl: acl.clone(), version: None }).result.unwrap();
    fixture.plain(put("/p/a/b", "x")).result.unwrap();
    for at in ["/p/a", "/p/a/b"] {
        assert_eq!(fixture.ns.view().acl(&path(at)).unwrap().0, acl);
    }
    let refused = fixture.refused(put("/p/a/b", "y"));
    assert_eq!(refused, OpError::NoAuth { path: path("/p/a/b"), right: Rights::WRITE });
}

#[test]
fn a_put_needs_the_right_to_create_at_the_nearest_ancestor() {
    let mut fixture = Fixture::new();
    fixture.plain(put("/p", "")).result.unwrap();
    let acl = world(Rights::READ);
    fixture.plain(Op::SetAcl { path: path("/p"), acl, version: None }).result.unwrap();
    for at in ["/p/a", "/p/a/b"] {
        let refused = fixture.refused(put(at, "x"));
        assert_eq!(refused, OpError::NoAuth { path: path("/p"), right: Rights::CREATE });
    }
}

#[test]
fn quotas_count_the_missing_parents_and_refuse_the_whole_put() {
    let mut fixture = Fixture::new();
    let quota = Some(Quota { nodes_hard: Some(3), bytes_hard: Some(4), ..Quota::default() });
    fixture
        .plain(Txn::all([put("/q", ""), Op::SetQuota { path: path("/q"), quota }]))
        .result
        .unwrap();
    let nodes = OpError::Quota { path: path("/q"), limit: LimitName::QuotaNodes, value: 4, max: 3 };
    let bytes = OpError::Quota { path: path("/q"), limit: LimitName::QuotaBytes, value: 5, max: 4 };
    assert_eq!(fixture.refused(put("/q/a/b/c", "")), nodes);
    assert_eq!(fixture.refused(put("/q/a/b", "12345")), bytes);
    fixture.plain(put("/q/a/b", "1234")).result.unwrap();
    assert_eq!(fixture.refused(put("/q/a/b", "12345")), bytes);
    let (_, usage) = fixture.ns.view().quota(&path("/q")).unwrap().unwrap();
    assert_eq!(usage, Usage { nodes: 3, bytes: 4 });
}

#[test]
fn missing_parents_count_against_the_limits_of_the_tree_and_the_transaction() {
    let mut fixture = Fixture::with(Parameters { subtree_nodes_max: 3, nodes_max: 8, ..quick() });
    // The puts of one transaction may create three parents together. The tree may have eight
    // znodes, including the root.
    let subtree = OpError::Limit { limit: LimitName::SubtreeNodes, value: 4, max: 3 };
    assert_eq!(fixture.refused(put("/a/b/c/d/e", "")), subtree);
    let two = Txn::all([put("/a/b/c", ""), put("/x/y/z", "")]);
    assert_eq!(fixture.refused(two), OpError::InTxn { index: 1, cause: Box::new(subtree) });
    fixture.plain(put("/a/b/c/d", "")).result.unwrap();
    let nodes = OpError::Limit { limit: LimitName::Nodes, value: 9, max: 8 };
    assert_eq!(fixture.refused(put("/w/x/y/z", "")), nodes);
    fixture.plain(put("/x/y/z", "")).result.unwrap();
}

#[test]
#[ignore = "slow"]
fn the_paths_of_missing_parents_are_bounded_per_transaction() {
    let is_too_long =
        |error: &OpError| matches!(error, OpError::Limit { limit: LimitName::ParentPathBytes, .. });
    let mut fixture = Fixture::new();
    let error = fixture.refused(put(&"/a".repeat(Path::BYTES_MAX / 2), ""));
    assert!(is_too_long(&error), "{error}");

    // The paths of all parents that a transaction creates may total 4 MiB. The 2,047 parents of one
    // of these puts are just below that, so two puts exceed it.
    let [first, second] = ["/a", "/b"].map(|name| put(&name.repeat(2_048), ""));
    let error = fixture.refused(Txn::all([first.clone(), second]));
    assert!(matches!(&error, OpError::InTxn { index: 1, cause } if is_too_long(cause)), "{error}");
    fixture.plain(first).result.unwrap();
    // The number of znodes includes the root.
    assert_eq!(fixture.ns.znodes().0, 1 + 2_048);
}

#[test]
fn an_oversized_put_is_refused() {
    let mut fixture = Fixture::with(Parameters { payload_bytes_max: 4, ..quick() });
    let refused = fixture.refused(put("/a/b", "12345"));
    assert_eq!(refused, OpError::Limit { limit: LimitName::PayloadBytes, value: 5, max: 4 });
}

#[test]
fn delete_if_present_deletes_a_leaf_and_otherwise_changes_nothing() {
    let mut fixture = Fixture::new();
    fixture.plain(put("/a/b", "x")).result.unwrap();
    let not_empty = OpError::NotEmpty { path: path("/a"), children: Some(1) };
    assert_eq!(fixture.refused(delete_if_present("/a")), not_empty);
    assert_eq!(fixture.refused(delete_if_present("/")), OpError::Root);
    let deleted = fixture.plain(delete_if_present("/a/b"));
    assert_eq!(deleted.result, Ok(Outcome::Deleted));
    assert_eq!(fixture.events(), [(EventKind::Deleted, path("/a/b"))]);
    for at in ["/a/b", "/no/parent"] {
        let reply = fixture.plain(delete_if_present(at));
        assert_eq!(reply, Reply { zxid: deleted.zxid, result: Ok(Outcome::Absent) });
        assert_eq!(fixture.events(), []);
    }
}

#[test]
fn a_retried_delete_if_present_gets_its_first_reply_after_a_snapshot() {
    let mut fixture = Fixture::new();
    let session = fixture.open(secret(1), 10_000_000);
    let first = fixture.txn(session, Seq::new(1), delete_if_present("/a"));
    assert_eq!(first.result, Ok(Outcome::Absent));
    fixture.plain(put("/a", "x")).result.unwrap();
    fixture.ns = restored(&fixture.ns, 50);
    assert_eq!(fixture.txn(session, Seq::new(1), delete_if_present("/a")), first);
    assert_eq!(fixture.stat("/a").data_length, 1);
}

fn world(rights: Rights) -> Acl {
    Acl::new([Grant { principal: Principal::World, rights }]).unwrap()
}

/// Returns a tree with the empty container `/c`, whose grace period is over.
fn with_due_container(acl: Acl) -> Fixture {
    let mut fixture = Fixture::with(Parameters { container_grace_us: GRACE_US, ..quick() });
    // A start at time 0 could not be told from a grace period that has never started.
    fixture.advance(7);
    let ops = [
        create("/c", "", CreateMode::Container),
        Op::SetAcl { path: path("/c"), acl, version: None },
        create("/c/x", "", CreateMode::Persistent),
        delete("/c/x", None),
    ];
    fixture.plain(Txn::all(ops)).result.unwrap();
    fixture.advance(GRACE_US);
    assert_eq!(fixture.due().len(), 1);
    fixture
}

#[test]
fn a_create_gets_containers_as_parents_only_under_the_rules_of_0_6() {
    let mut fixture = Fixture::new();
    fixture.ns.state.release = Release::V0_5;
    assert_eq!(fixture.refused(with_parents("/a/b/c")), OpError::NoNode { path: path("/a/b") });
    fixture.ns.state.release = Release::V0_6;
    fixture.plain(with_parents("/a/b/c")).result.unwrap();
    let lifetimes = ["/a", "/a/b", "/a/b/c"].map(|at| fixture.stat(at).lifetime);
    assert_eq!(lifetimes, [Lifetime::Container, Lifetime::Container, Lifetime::Unlimited]);
    check_indexes(&restored(&fixture.ns, 50));
}

#[test]
fn the_parents_of_a_create_obey_quotas_acls_and_reserved_paths() {
    let mut fixture = Fixture::new();
    fixture.ns.state.release = Release::V0_6;
    let quota = Some(Quota { nodes_hard: Some(3), ..Quota::default() });
    let restrict = |at, rights| Op::SetAcl { path: path(at), acl: world(rights), version: None };
    let setup = [
        put("/q", ""),
        Op::SetQuota { path: path("/q"), quota },
        restrict("/q", Rights::CREATE),
        put("/r", ""),
        restrict("/r", Rights::READ),
    ];
    fixture.plain(Txn::all(setup)).result.unwrap();
    assert!(matches!(fixture.refused(with_parents("/q/a/b/c")), OpError::Quota { .. }));
    assert!(matches!(fixture.refused(with_parents("/r/a/b")), OpError::NoAuth { .. }));
    // No parent is created for a reserved path, or if the parents' paths would total more than
    // 4 MiB, as they do at a depth of 2,100. The create then fails as it would without parents.
    assert!(matches!(fixture.refused(with_parents("/quorate/a/b")), OpError::NoNode { .. }));
    assert!(matches!(fixture.refused(with_parents(&"/a".repeat(2_100))), OpError::NoNode { .. }));
    fixture.plain(with_parents("/q/a/b")).result.unwrap();
    assert_eq!(fixture.ns.view().acl(&path("/q/a")).unwrap().0, world(Rights::CREATE));
}

#[test]
fn the_creates_of_a_transaction_share_the_bounds_on_parents() {
    // The first create fits, and the second exceeds a shared bound. In the first case, each has two
    // parents, of the three that are allowed. In the second, the paths of 104 parents with these
    // names total over half of the 4 MiB.
    let names = ["a", "b"].map(|letter| format!("/{}", letter.repeat(400)));
    for (subtree_nodes_max, depth) in [(3, 3), (10_000, 105)] {
        let mut fixture = Fixture::with(Parameters { subtree_nodes_max, ..parameters() });
        fixture.ns.state.release = Release::V0_6;
        let ops =
            names.each_ref().map(|name| create(&name.repeat(depth), "", CreateMode::Persistent));
        let error = fixture.refused(Txn::all(ops).with_parents(true));
        assert!(matches!(error, OpError::InTxn { index: 1, .. }), "{error}");
    }
}

#[test]
fn the_root_gets_no_ttl() {
    let op = Op::PutWithTtl { path: Path::root(), data: Bytes::new(), ttl: Duration::from_secs(1) };
    assert_eq!(Fixture::new().refused(op), OpError::Root);
}

fn with_parents(at: &str) -> Txn {
    Txn::new(create(at, "", CreateMode::Persistent)).with_parents(true)
}

impl Fixture {
    fn stat(&self, at: &str) -> Stat {
        self.ns.view().stat(&path(at)).unwrap().unwrap()
    }

    /// Returns the events since the last call.
    fn events(&mut self) -> Vec<(EventKind, Path)> {
        let changes = self.ns.drain_changes().into_iter();
        changes.filter_map(|change| Some((change.kind?, change.path))).collect()
    }

    /// Applies a transaction that must fail without any effect, and returns its error.
    fn refused(&mut self, txn: impl Into<Txn>) -> OpError {
        self.events();
        let before = snapshot(&self.ns);
        let error = self.plain(txn).result.unwrap_err();
        assert!(snapshot(&self.ns) == before, "the state changed despite: {error}");
        assert_eq!(self.events(), []);
        check_indexes(&self.ns);
        error
    }
}
