//! Followers of a remote client find hidden changes across failovers, and on members of 0.8, which
//! do not report them (docs/design/service.md, "Hidden changes").

use std::collections::BTreeMap;

use bytes::Bytes;

use super::*;
use crate::{
    op::{Acl, Grant, Op, Principal, Rights},
    service::Followed,
};

/// A client that follows `/tree`, and each of its two children.
struct Scene {
    out: RemoteClient,
    service: Service,
    tree: Followed<Arc<BTreeMap<Path, Bytes>>>,
    a: Followed<Option<Bytes>>,
    b: Followed<Option<Bytes>>,
}

impl Scene {
    fn new(version: u32) -> Self {
        let mut out = RemoteClient::new();
        out.version = version;
        let service = Service::new(out.client.clone());
        for at in ["/tree/a", "/tree/b"] {
            out.wait(service.put(at, "1")).unwrap();
        }
        let tree = out.wait(service.follow_tree("/tree")).unwrap();
        let [a, b] = ["/tree/a", "/tree/b"].map(|at| out.wait(service.follow(at)).unwrap());
        Self { out, service, tree, a, b }
    }

    /// Applies `op` as a superuser on a member.
    fn administer(&mut self, op: Op) {
        let admin = self.out.testbed.client(1).with_identities(Identities::superuser());
        self.out.wait(admin.txn(op.into())).unwrap();
    }

    fn hide(&mut self, at: &str) {
        let rights = Rights::CREATE | Rights::WRITE | Rights::DELETE;
        let acl = Acl::new([Grant { principal: Principal::World, rights }]).unwrap();
        self.administer(Op::SetAcl { path: path(at), acl, version: None });
    }

    fn delete(&mut self, at: &str) {
        self.administer(Op::Delete { path: path(at), version: None });
    }

    /// Moves the client to the next member, which appears to have this version.
    fn fail_over(&mut self, version: u32) {
        self.out.version = version;
        self.out.disconnect();
    }

    /// Asserts that the followers show `a` as deleted and `b` as unreadable within `limit`.
    #[track_caller]
    fn expect_hidden_changes(&mut self, limit: Duration) {
        let start = self.out.now();
        self.out.until("the hidden changes show", |_| {
            let is_deleted = !self.tree.latest().contains_key("/tree/a")
                && (self.a.latest(), self.a.error()) == (None, None);
            (is_deleted && self.b.error().is_some()).then_some(())
        });
        let took = self.out.now() - start;
        assert!(took <= limit, "{took:?}");
    }

    fn requests(&self) -> u64 {
        self.out.client.shared().test_hooks.submitted.lock().all
    }
}

#[test]
fn a_member_of_0_8_is_checked_for_hidden_changes_and_sends_no_report() {
    let mut scene = Scene::new(VERSION_OF_0_8);
    scene.hide("/tree/a");
    scene.delete("/tree/a");
    scene.hide("/tree/b");
    scene.expect_hidden_changes(12 * SECOND);
    let new = scene.out.wait(scene.service.follow("/tree/b")).unwrap();
    assert!(new.error().is_some());

    scene.administer(Op::SetAcl { path: path("/tree/b"), acl: Acl::open(), version: None });
    scene.out.run(SECOND);
    assert_eq!((new.latest(), new.error(), scene.b.error()), (Some("1".into()), None, None));
    // A client of 0.8 could not decode a report, and asks for none either.
    assert!(!scene.out.told.iter().any(|tell| matches!(tell.what, ServerPayload::Access(_))));
}

#[test]
fn the_checks_of_a_member_of_0_8_tell_visible_changes_from_a_hidden_deletion() {
    let mut scene = Scene::new(VERSION_OF_0_8);
    for at in ["/tree/c", "/tree/d", "/tree/a"] {
        scene.out.wait(scene.service.put(at, "2")).unwrap();
    }
    scene.delete("/tree/c");
    scene.out.run(SECOND);
    assert_eq!(scene.tree.get().len(), 4);
    scene.out.run(12 * SECOND);
    assert!(scene.tree.next_timeout(Duration::ZERO).is_none(), "it was loaded again");

    scene.hide("/tree/a");
    scene.delete("/tree/a");
    scene.hide("/tree/b");
    scene.expect_hidden_changes(12 * SECOND);
}

#[test]
fn a_registration_on_a_member_of_0_8_returns_after_a_hidden_deletion() {
    let mut scene = Scene::new(VERSION_OF_0_8);
    let _here = scene.out.wait(scene.service.register("/instances", "here")).unwrap();
    let member = scene.out.testbed.client(1).with_identities(Identities::superuser());
    let listed = scene.out.wait(Service::new(member).follow_tree("/instances")).unwrap();
    let znode = listed.latest().keys().last().unwrap().clone();
    scene.hide(znode.as_str());
    scene.delete(znode.as_str());
    assert_eq!(listed.latest().len(), 1);
    scene.out.run(11 * SECOND);
    assert_eq!(listed.latest().len(), 2);
}

#[test]
fn the_checks_begin_after_a_failover_to_a_member_of_0_8() {
    let mut scene = Scene::new(PROTOCOL_VERSION);
    scene.fail_over(VERSION_OF_0_8);
    scene.out.run(2 * SECOND);
    scene.hide("/tree/a");
    scene.delete("/tree/a");
    scene.hide("/tree/b");
    scene.expect_hidden_changes(12 * SECOND);
}

#[test]
fn the_checks_end_without_a_gap_after_a_failover_from_a_member_of_0_8() {
    let mut scene = Scene::new(VERSION_OF_0_8);
    scene.hide("/tree/a");
    scene.delete("/tree/a");
    scene.hide("/tree/b");
    // The watches report their positions after 100 ticks, so the next member replays nothing. The
    // first check is not due yet.
    scene.out.run(3 * SECOND);
    assert!(scene.a.latest().is_some());
    scene.fail_over(PROTOCOL_VERSION);
    scene.expect_hidden_changes(2 * SECOND);

    let before = scene.requests();
    scene.out.run(11 * SECOND);
    assert_eq!(scene.requests(), before);
}

#[test]
fn the_next_member_reports_the_deletion_of_a_znode_that_was_hidden_before_the_failover() {
    let mut scene = Scene::new(PROTOCOL_VERSION);
    scene.hide("/tree/a");
    // This moves the positions of the watches past the change of the ACL.
    scene.out.run(3 * SECOND);
    // The client loses all reports of the deletion, and of the second change of an ACL.
    scene.out.is_black_hole = true;
    scene.delete("/tree/a");
    scene.hide("/tree/b");
    scene.fail_over(PROTOCOL_VERSION);
    scene.out.is_black_hole = false;
    scene.expect_hidden_changes(2 * SECOND);
}

const SECOND: Duration = Duration::from_secs(1);
const VERSION_OF_0_8: u32 = 5;
