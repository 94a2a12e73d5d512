//! The deletion of a schedule's inherited position with the schedule's subtree.

use super::*;
use crate::base::{
    config::{AnchoredStart, StoredPosition},
    op::{Acl, ChildRange, Grant, Principal, Rights, reserved},
    release::Release,
};

const SCHEDULES: [&str; 3] = ["/app/jobs/a", "/app/jobs/b", "/other"];

/// Returns an empty tree with the rules of `founder`, and the positions of the `SCHEDULES`.
fn inheriting(founder: Release) -> Fixture {
    let position = |at| StoredPosition {
        key: StoredPosition::key_of(&path(at)),
        ancestors: StoredPosition::ancestors_of(&path(at)),
        is_exact: true,
        data: "x".into(),
    };
    let start = AnchoredStart {
        lineage: Lineage::from_bytes([7; 16]),
        predecessors: [].into(),
        zxid: Zxid::new(1 << 40),
        recovery: None,
        inherited: 0,
        positions: SCHEDULES.map(position).into(),
        downtime: None,
    };
    let ns = Namespace::new(parameters()).into_anchored(&start, founder).unwrap();
    Fixture { ns, ..Fixture::new() }
}

/// Returns the schedules that have a position.
fn remaining(fixture: &Fixture) -> Vec<&'static str> {
    let positions = fixture.ns.view().inherited_positions();
    let has_position = |at: &&str| positions.contains_key(&StoredPosition::key_of(&path(at)));
    SCHEDULES.into_iter().filter(has_position).collect()
}

fn delete_tree(at: &str) -> Op {
    Op::DeleteTree { path: path(at) }
}

fn put(at: &str, data: &'static str) -> Op {
    Op::Put { path: path(at), data: data.into() }
}

#[test]
fn a_subtree_is_deleted_with_the_positions_in_it_whether_or_not_it_has_znodes() {
    for (deleted, nodes, expected) in [
        ("/app/jobs/a", 0, &["/app/jobs/b", "/other"][..]),
        ("/app/jobs", 0, &["/other"]),
        ("/app", 2, &["/other"]),
        ("/app/config", 1, &SCHEDULES),
    ] {
        let mut fixture = inheriting(Release::V0_9);
        let before = fixture.plain(put("/app/config", "")).zxid;
        let reply = fixture.plain(delete_tree(deleted));
        assert_eq!(reply.result, Ok(Outcome::DeletedTree { nodes }), "{deleted}");
        assert_eq!((remaining(&fixture), reply.zxid), (expected.into(), before.next()));
        let again = fixture.plain(delete_tree(deleted)).result;
        assert_eq!(again, Err(OpError::NoNode { path: path(deleted) }));
    }
}

#[test]
fn any_deletion_of_the_znode_of_a_schedule_deletes_its_position() {
    let range = Op::DeleteRange(ChildRange::of(path("/app/jobs")).prefix("a"));
    for op in [delete("/app/jobs/a", None), range] {
        // An empty znode is no schedule, and may only have been the parent of a lock.
        for (data, expected) in [("", &SCHEDULES[..]), (reserved::SCHEDULE_MARKER, &SCHEDULES[1..])]
        {
            let mut fixture = inheriting(Release::V0_9);
            fixture.plain(put("/app/jobs/a", data)).result.unwrap();
            fixture.plain(op.clone()).result.unwrap();
            assert_eq!(remaining(&fixture), expected, "{op:?}");
        }
    }
}

#[test]
fn the_nearest_znode_decides_who_may_delete_a_position() {
    let mut fixture = inheriting(Release::V0_9);
    let acl = Acl::new([Grant { principal: Principal::World, rights: Rights::READ }]).unwrap();
    let protect = |at| Op::SetAcl { path: path(at), acl: acl.clone(), version: None };
    fixture.plain(put("/app", "")).result.unwrap();
    for at in ["/app", StoredPosition::PARENT] {
        fixture.plain_as(Identities::superuser(), Txn::new(protect(at)).internal()).result.unwrap();
    }
    for at in ["/app/jobs/a", "/app/jobs"] {
        let denied = OpError::NoAuth { path: path("/app"), right: Rights::DELETE };
        assert_eq!(fixture.plain(delete_tree(at)).result, Err(denied));
    }
    fixture.plain(delete_tree("/other")).result.unwrap();
    assert_eq!(remaining(&fixture), SCHEDULES[..2]);
}

#[test]
fn a_failed_transaction_keeps_the_positions() {
    let mut fixture = inheriting(Release::V0_9);
    let txn = Txn::all([delete_tree("/app"), delete_tree("/other"), delete_tree("/missing")]);
    let result = fixture.plain(txn).result;
    assert!(matches!(result, Err(OpError::InTxn { index: 2, .. })), "{result:?}");
    assert_eq!(remaining(&fixture), SCHEDULES);
}

#[test]
fn the_rules_of_0_8_keep_the_positions() {
    let mut fixture = inheriting(Release::V0_8);
    let result = fixture.plain(delete_tree("/app")).result;
    assert_eq!(result, Err(OpError::NoNode { path: path("/app") }));
    fixture.plain(put("/other", reserved::SCHEDULE_MARKER)).result.unwrap();
    fixture.plain(delete_tree("/other")).result.unwrap();
    assert_eq!(remaining(&fixture), SCHEDULES);
}
