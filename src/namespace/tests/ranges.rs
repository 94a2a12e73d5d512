//! Tests of range deletions and of puts under a lease. The model covers their other cases.

use super::*;
use crate::op::{Acl, Check, ChildRange, Grant, Guard, Principal, Quota, Rights};

fn allow(at: &str, rights: Rights) -> Op {
    let acl = Acl::new([Grant { principal: Principal::World, rights }]).unwrap();
    Op::SetAcl { path: path(at), acl, version: None }
}

fn put_leased(at: &str, data: &'static str, session: SessionId) -> Op {
    Op::PutLeased { path: path(at), data: data.into(), lease: Some(session.lease()) }
}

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
    let first = fixture.open(1, 5_000_000);
    let second = fixture.open(2, 5_000_000);
    let token = fixture.txn(first, 1, 0, put_leased("/a/key", "1", first)).zxid;
    let quota = Some(Quota { bytes_hard: Some(2), ..Quota::default() });
    let limit = Op::SetQuota { path: path("/a/key"), quota };
    fixture.plain(Txn::all([limit, allow("/a/key", Rights::READ | Rights::WRITE)])).result.unwrap();
    let (acl, _) = fixture.ns.view().acl(&path("/a/key")).unwrap();
    fixture.ns.drain_changes();

    let too_large = fixture.txn(second, 1, 0, put_leased("/a/key", "222", second));
    assert!(matches!(too_large.result, Err(OpError::Quota { .. })), "{too_large:?}");
    fixture.txn(second, 2, 1, put_leased("/a/key", "22", second)).result.unwrap();
    let moved = [EventKind::Deleted, EventKind::Created].map(|kind| (kind, "/a/key".to_owned()));
    assert_eq!(events(&mut fixture), moved);

    let fence = Guard { path: path("/a/key"), check: Check::Czxid(token) };
    let fenced = fixture.txn(first, 2, 1, Txn::new(put("/b", "")).guard(fence));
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
    let session = fixture.open(1, 5_000_000);
    fixture.plain(Txn::all([put("/a/key", "old"), allow("/a", Rights::DELETE)])).result.unwrap();
    fixture.ns.drain_changes();
    let reply = fixture.txn(session, 1, 0, put_leased("/a/key", "new", session));
    assert_eq!(reply.result, Err(OpError::NoAuth { path: path("/a"), right: Rights::CREATE }));
    assert_eq!(events(&mut fixture), []);
    assert_eq!(fixture.ns.view().read(&path("/a/key")).unwrap().0, "old");
    check_indexes(&restored(&fixture.ns, 100));
}
