//! Followers of a remote client find hidden changes across failovers (docs/design/service.md,
//! "Hidden changes").

use std::collections::BTreeMap;

use bytes::Bytes;

use super::*;
use crate::{
    base::op::{Acl, Grant, Op, Principal, Rights},
    service::Followed,
};

/// A client that follows `/tree`, and each of its two children.
struct Scene {
    out: RemoteClient,
    _service: Service,
    tree: Followed<Arc<BTreeMap<Path, Bytes>>>,
    a: Followed<Option<Bytes>>,
    b: Followed<Option<Bytes>>,
}

impl Scene {
    fn new() -> Self {
        let mut out = RemoteClient::new();
        let service = Service::new(out.client.clone());
        for at in ["/tree/a", "/tree/b"] {
            out.wait(service.put(at, "1")).unwrap();
        }
        let tree = out.wait(service.follow_tree("/tree")).unwrap();
        let [a, b] = ["/tree/a", "/tree/b"].map(|at| out.wait(service.follow(at)).unwrap());
        Self { out, _service: service, tree, a, b }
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
}

#[test]
fn the_next_member_reports_the_deletion_of_a_znode_that_was_hidden_before_the_failover() {
    let mut scene = Scene::new();
    scene.hide("/tree/a");
    // This moves the positions of the watches past the change of the ACL.
    scene.out.run(3 * SECOND);
    // The client loses all reports of the deletion, and of the second change of an ACL.
    scene.out.is_black_hole = true;
    scene.delete("/tree/a");
    scene.hide("/tree/b");
    scene.out.disconnect();
    scene.out.is_black_hole = false;
    scene.expect_hidden_changes(2 * SECOND);
}

const SECOND: Duration = Duration::from_secs(1);
