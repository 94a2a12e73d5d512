//! Tests of range deletions and of puts under a lease. The comparison with the reference model in
//! `model` covers their other cases.
//!
//! The clock never advances here, so no session expires, whatever its TTL.

use super::*;
use crate::base::op::{Acl, Check, ChildRange, Grant, Guard, Principal, Quota, Rights};

/// Returns an operation that leaves everyone exactly `rights` on the znode `at`.
fn allow(at: &str, rights: Rights) -> Op {
    let acl = Acl::new([Grant { principal: Principal::World, rights }]).unwrap();
    Op::SetAcl { path: path(at), acl, version: None }
}

fn put_leased(at: &str, data: &'static str, session: SessionId) -> Op {
    Op::PutLeased { path: path(at), data: data.into(), lease: Some(session.lease()) }
}

/// Takes the changes that a watch would report. A change of a quota has no kind, and is left out.
fn events(fixture: &mut Fixture) -> Vec<(EventKind, String)> {
    let changes = fixture.ns.drain_changes().into_iter();
    changes.filter_map(|change| Some((change.kind?, change.path.to_string()))).collect()
}

#[test]
fn a_range_is_deleted_in_order_and_each_znode_after_its_descendants() {
    let mut fixture = Fixture::new();
    fixture.plain(Txn::all(["/a", "/b/x/y", "/b/z", "/c", "/d"].map(|at| put(at, ""))));
    fixture.ns.drain_changes();
    let range = ChildRange::of(Path::root()).start("b").end("d");
    let reply = fixture.plain(Op::DeleteRange(range));
    assert_eq!(reply.result, Ok(Outcome::DeletedRange { nodes: 5, more: false }));
    let deleted = ["/b/x/y", "/b/x", "/b/z", "/b", "/c"];
    assert_eq!(events(&mut fixture), deleted.map(|at| (EventKind::Deleted, at.to_owned())));
}

#[test]
fn a_refused_range_reveals_no_name_that_the_caller_could_not_list() {
    // Each case has a restriction, and the path and permission that the error names. In the last
    // case, `hidden` refuses the deletion, but the error names its parent, which the caller may not
    // list.
    let cases = [
        (allow("/", Rights::DELETE), "/", Rights::READ),
        (allow("/", Rights::READ), "/", Rights::DELETE),
        (allow("/\u{e9}/hidden", Rights::READ), "/\u{e9}", Rights::DELETE),
    ];
    for (restriction, at, right) in cases {
        let mut fixture = Fixture::new();
        let setup = [put("/\u{e9}/hidden/x", ""), allow("/\u{e9}", Rights::DELETE), restriction];
        fixture.plain(Txn::all(setup)).result.unwrap();
        let before = snapshot(&fixture.ns);
        let reply = fixture.plain(Op::DeleteRange(ChildRange::of(Path::root())));
        assert_eq!(reply.result, Err(OpError::NoAuth { path: path(at), right }));
        assert!(snapshot(&fixture.ns) == before);
    }
}

#[test]
fn a_moved_znode_keeps_its_acl_and_quota_and_fences_its_previous_owner() {
    let mut fixture = Fixture::new();
    let first = fixture.open(secret(1), 5_000_000);
    let second = fixture.open(secret(2), 5_000_000);
    let token = fixture.txn(first, Seq::new(1), put_leased("/a/key", "1", first)).zxid;
    let quota = Some(Quota { bytes_hard: Some(2), ..Quota::default() });
    let limit = Op::SetQuota { path: path("/a/key"), quota };
    fixture.plain(Txn::all([limit, allow("/a/key", Rights::READ | Rights::WRITE)])).result.unwrap();
    let (acl, _) = fixture.ns.view().acl(&path("/a/key")).unwrap();
    fixture.ns.drain_changes();

    let too_large = fixture.txn(second, Seq::new(1), put_leased("/a/key", "222", second));
    assert!(matches!(too_large.result, Err(OpError::Quota { .. })), "{too_large:?}");
    fixture.txn(second, Seq::new(2).acked(1), put_leased("/a/key", "22", second)).result.unwrap();
    let moved = [EventKind::Deleted, EventKind::Created].map(|kind| (kind, "/a/key".to_owned()));
    assert_eq!(events(&mut fixture), moved);

    let fence = Guard { path: path("/a/key"), check: Check::Czxid(token) };
    let fenced = fixture.txn(first, Seq::new(2).acked(1), Txn::new(put("/b", "")).guard(fence));
    assert!(matches!(fenced.result, Err(OpError::GuardFailed { .. })), "{fenced:?}");
    fixture.ns.apply(Command::CloseSession { session: first, epoch: 1, seq: 3 });
    let view = restored(&fixture.ns, 100).view();
    let (kept, stat) = view.acl(&path("/a/key")).unwrap();
    assert_eq!((kept, stat.owner), (acl, Some(second.lease())));
    assert_eq!(view.quota(&path("/a/key")).unwrap().map(|(quota, _)| quota), quota);
}

#[test]
fn a_move_that_is_refused_after_its_deletion_changes_nothing() {
    let mut fixture = Fixture::new();
    let session = fixture.open(secret(1), 5_000_000);
    fixture.plain(Txn::all([put("/a/key", "old"), allow("/a", Rights::DELETE)])).result.unwrap();
    fixture.ns.drain_changes();
    let reply = fixture.txn(session, Seq::new(1), put_leased("/a/key", "new", session));
    assert_eq!(reply.result, Err(OpError::NoAuth { path: path("/a"), right: Rights::CREATE }));
    assert_eq!(events(&mut fixture), []);
    assert_eq!(fixture.ns.view().read(&path("/a/key")).unwrap().0, "old");
    check_indexes(&restored(&fixture.ns, 100));
}

#[test]
fn a_range_that_is_too_large_is_refused_before_it_is_walked() {
    for top in ["/a", "/"] {
        let mut fixture = Fixture::with(Parameters { subtree_nodes_max: 4, ..parameters() });
        let puts = ["/a/0/x", "/a/1", "/a/2", "/a/3", "/a/4"].map(|at| put(at, ""));
        // A walk would fail at `/a/0` first, for lack of the permission to delete its child. The
        // five children of `/a` already exceed the limit.
        let setup = puts.into_iter().chain([allow("/a/0", Rights::READ)]);
        fixture.plain(Txn::all(setup)).result.unwrap();
        let reply = fixture.plain(Op::DeleteRange(ChildRange::of(path(top))));
        let limit = LimitName::SubtreeNodes;
        assert_eq!(reply.result, Err(OpError::Limit { limit, value: 5, max: 4 }));
    }
}

#[test]
fn the_descent_of_a_range_is_charged_but_does_not_stop_the_first_deletion() {
    let mut fixture = Fixture::with(Parameters { subtree_nodes_max: 4, ..parameters() });
    // The path takes two puts, because the limit also applies to the parents that one put creates.
    fixture.plain(put("/a/b/c/d", "")).result.unwrap();
    fixture.plain(put("/a/b/c/d/e/f", "")).result.unwrap();
    // The first step descends through five ancestors, which uses up the transaction's allowance of
    // 4 znodes (`subtree_nodes_max`). It still deletes its one znode, and the second step none.
    let step = Op::DeleteRange(ChildRange::of(Path::root()).limit(1));
    let results = [1, 0].map(|nodes| Outcome::DeletedRange { nodes, more: true }).to_vec();
    let reply = fixture.plain(Txn::all([step.clone(), step]));
    // `held` says that no guard has failed.
    assert_eq!(reply.result, Ok(Outcome::Txn { held: true, results }));
}

#[test]
fn a_move_that_adds_nothing_succeeds_above_the_quota() {
    let mut fixture = Fixture::new();
    let session = fixture.open(secret(1), 5_000_000);
    let quota = Some(Quota { nodes_hard: Some(1), bytes_hard: Some(1), ..Quota::default() });
    let limit = Op::SetQuota { path: path("/a"), quota };
    fixture.plain(Txn::all([put("/a/x", "11"), put("/a/y", "11"), limit])).result.unwrap();
    let grown = fixture.txn(session, Seq::new(1), put_leased("/a/x", "222", session));
    assert!(matches!(grown.result, Err(OpError::Quota { .. })), "{grown:?}");
    fixture.txn(session, Seq::new(2).acked(1), put_leased("/a/x", "22", session)).result.unwrap();
}

#[test]
fn one_of_several_claims_of_a_version_wins_under_the_rules_of_0_5() {
    // Each claim is a put that requires the version 0. Under the rules of 0.4, a move resets the
    // version to 0, so all three claims win.
    for (release, expected) in [(Release::V0_4, 3), (Release::V0_5, 1)] {
        let mut fixture = Fixture::new();
        fixture.ns.apply(Command::RaiseRelease { origin: None, release });
        fixture.plain(put("/shard", "unassigned"));
        let unchanged = Guard { path: path("/shard"), check: Check::Version(0) };
        let wins = |number: &u64| {
            let session = fixture.open(secret(*number), 5_000_000);
            let claim = Txn::new(put_leased("/shard", "mine", session)).guard(unchanged.clone());
            fixture.txn(session, Seq::new(1), claim).result.is_ok()
        };
        assert_eq!((1..=3).filter(wins).count(), expected);
        assert_eq!(restored(&fixture.ns, 64).digest(), fixture.ns.digest());
    }
}

#[test]
fn a_put_changes_a_lifetime_only_with_the_permission_to_delete() {
    let expiring = |seconds| Op::PutWithTtl {
        path: path("/a/key"),
        data: "new".into(),
        ttl: std::time::Duration::from_secs(seconds),
    };
    let mut fixture = Fixture::new();
    fixture.plain(Txn::all([expiring(5), allow("/a", Rights::READ)])).result.unwrap();
    // The same TTL needs no permission on the parent, but another TTL does.
    fixture.plain(expiring(5)).result.unwrap();
    let refused = OpError::NoAuth { path: path("/a"), right: Rights::DELETE };
    assert_eq!(fixture.plain(expiring(1)).result, Err(refused));
}

#[test]
fn a_put_cannot_use_the_lease_of_another_session_even_for_a_znode_of_that_lease() {
    let mut fixture = Fixture::new();
    let owner = fixture.open(secret(1), SHORTEST_TTL);
    let other = fixture.open(secret(2), SHORTEST_TTL);
    fixture.txn(owner, Seq::new(1), put_leased("/a", "own", owner)).result.unwrap();
    let result = fixture.txn(other, Seq::new(1), put_leased("/a", "foreign", owner)).result;
    assert_eq!(result, Err(OpError::NoLease { lease: owner.lease() }));
}

#[test]
fn a_move_needs_the_permission_to_write_and_records_only_its_two_changes() {
    let mut fixture = Fixture::new();
    let session = fixture.open(secret(1), SHORTEST_TTL);
    let setup = [put("/a", ""), put("/b", ""), allow("/a", Rights::READ)];
    fixture.plain(Txn::all(setup)).result.unwrap();
    let result = fixture.txn(session, Seq::new(1), put_leased("/a", "new", session)).result;
    assert_eq!(result, Err(OpError::NoAuth { path: path("/a"), right: Rights::WRITE }));

    fixture.ns.drain_changes();
    fixture.txn(session, Seq::new(2), put_leased("/b", "new", session)).result.unwrap();
    assert_eq!(fixture.ns.drain_changes().len(), 2);
}
