//! ZooKeeper-specific znode behavior: null data, 32-bit counters, quota znodes, and ACL checks for
//! child events.
//!
//! A client sets the quota of `/a` by writing the znode `LIMITS`, and reads its usage from `STATS`.

use std::time::Duration;

use super::world::{World, create, delete, get, open, set};
use crate::{
    base::op::{Lifetime, Stat},
    zookeeper::{
        acl::{stat_of, version_of},
        record::*,
        *,
    },
};

impl World {
    /// Sends `request`, requires its success, and returns what `read` makes of the response.
    pub(super) fn response<T>(
        &mut self,
        id: usize,
        request: &Request<'_>,
        read: impl FnOnce(Response<'_>) -> T,
    ) -> T {
        self.send(id, request);
        self.run(6);
        let (header, packet) = self.clients[id].answer();
        assert_eq!(header.err, 0, "{request:?}");
        let (_, response) = Response::decode(Some(request.op()), &packet.0).expect("valid");
        read(response)
    }

    /// Returns the data of a znode, or `None` if it is null. `getData`, `multiRead` and `exists`
    /// must agree on it.
    fn data(&mut self, id: usize, path: &str) -> Option<String> {
        let text = |node: &GetDataResponse<'_>| {
            assert_eq!(node.stat.data_length, node.data.map_or(0, <[u8]>::len) as i32);
            node.data.map(|data| String::from_utf8_lossy(data).into_owned())
        };
        let one = self.response(id, &get(path, false), |response| match response {
            Response::Node(node) => text(&node),
            other => panic!("{other:?}"),
        });
        let many = Request::MultiRead(vec![get(path, false)]);
        let same = self.response(id, &many, |response| match response {
            Response::Multi(parts) => match &parts[..] {
                [PartResponse::Done(OpCode::GetData, Response::Node(node))] => text(node),
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        });
        assert_eq!(one, same);
        let exists = Request::Exists(WatchedRequest { path, watch: false });
        let stat = self.response(id, &exists, |response| match response {
            Response::Stat(stat) => stat,
            other => panic!("{other:?}"),
        });
        assert_eq!(stat.data_length as usize, one.as_ref().map_or(0, String::len));
        one
    }
}

/// Returns a create of a persistent znode. `None` is null data.
fn made<'a>(path: &'a str, data: Option<&'a [u8]>) -> Request<'a> {
    Request::Create(OpCode::Create, CreateRequest { path, data, acl: open(), flags: 0 })
}

/// Returns a write of any version. `None` is null data.
fn changed<'a>(path: &'a str, data: Option<&'a [u8]>) -> Request<'a> {
    Request::SetData(SetDataRequest { path, data, version: -1 })
}

#[test]
fn null_and_empty_data_are_told_apart() {
    let mut world = World::new();
    let (id, _) = world.connect();
    assert_eq!(world.data(id, "/"), Some(String::new()));
    assert_eq!(world.ask(id, &made("/null", None)), 0);
    assert_eq!(world.ask(id, &made("/empty", Some(b""))), 0);
    assert_eq!(world.data(id, "/null"), None);
    assert_eq!(world.data(id, "/empty"), Some(String::new()));
    assert_eq!(world.ask(id, &changed("/null", Some(b"x"))), 0);
    assert_eq!(world.data(id, "/null"), Some("x".into()));
    let both = vec![changed("/null", None), changed("/empty", Some(b"")), made("/more", None)];
    assert_eq!(world.ask(id, &Request::Multi(both)), 0);
    let now = ["/null", "/empty", "/more"].map(|path| world.data(id, path));
    assert_eq!(now, [None, Some(String::new()), None]);
}

#[test]
fn counters_wrap_where_clients_see_them() {
    let mut stat = Stat::default();
    (stat.version, stat.cversion, stat.aversion) = ((1 << 32) + 5, 1 << 31, (1 << 32) - 7);
    let seen = stat_of(&stat);
    assert_eq!((seen.version, seen.cversion, seen.aversion), (5, i32::MIN, -7));
    // A client passes back the version that it has seen. Only -1 is special, and matches any.
    assert_eq!(version_of(seen.aversion), Some(stat.aversion));
    assert_eq!(version_of(-1), None);
}

#[test]
fn a_number_that_is_taken_is_refused() {
    let mut world = World::new();
    let (id, _) = world.connect();
    // This child advances the counter to 1, which is the number in its own name.
    assert_eq!(world.ask(id, &create("/n0000000001", 0)), 0);
    assert_eq!(world.ask(id, &create("/n", 2)), -110);
    // A multi reports the same error in the response to its part, and has 0 in its header.
    assert_eq!(
        world.ask(id, &Request::Multi(vec![create("/n", 2)])),
        0,
        "a multi says it in a part"
    );
    assert_eq!(world.ask(id, &create("/other", 0)), 0);
    assert_eq!(world.ask(id, &create("/n", 2)), 0);
    assert_eq!(world.ask(id, &get("/n0000000002", false)), 0);
}

#[test]
fn a_sequential_znode_may_be_named_by_its_number_alone() {
    let mut world = World::new();
    let (id, _) = world.connect();
    assert_eq!(world.ask(id, &create("/q", 0)), 0);
    assert_eq!(world.ask(id, &create("/q/", 0)), -8);
    assert_eq!(world.ask(id, &create("/q/", 2)), 0);
    assert_eq!(world.ask(id, &get("/q/0000000000", false)), 0);
}

#[test]
fn children_are_listed_with_the_parents_stat_and_within_a_multi_read() {
    let mut world = World::new();
    let (id, _) = world.connect();
    for path in ["/p", "/p/b", "/p/a"] {
        assert_eq!(world.ask(id, &create(path, 0)), 0);
    }
    let parent = WatchedRequest { path: "/p", watch: false };
    world.response(id, &Request::GetChildren2(parent.clone()), |response| {
        let Response::Children(listed) = response else { panic!("{response:?}") };
        assert_eq!((listed.names, listed.stat.cversion), (vec!["a", "b"], 2));
    });
    world.response(id, &Request::MultiRead(vec![Request::GetChildren(parent)]), |response| {
        let names = Response::Names(NamesResponse { names: vec!["a", "b"] });
        assert_eq!(response, Response::Multi(vec![PartResponse::Done(OpCode::GetChildren, names)]));
    });
}

#[test]
fn a_ttl_out_of_range_fails_its_part_of_a_multi() {
    let mut world = World::new();
    let (id, _) = world.connect();
    // A TTL is in milliseconds, and must be positive and below 2^40.
    for ttl in [-1, 0, 1 << 40] {
        let limited = CreateTtlRequest { path: "/ttl", data: None, acl: open(), flags: 5, ttl };
        let multi = Request::Multi(vec![create("/a", 0), Request::CreateTtl(limited)]);
        // In a failed multi, the parts before the failure have the code 0.
        let parts = Response::Multi(vec![PartResponse::Failed(0), PartResponse::Failed(-8)]);
        world.response(id, &multi, |response| assert_eq!(response, parts, "{ttl}"));
    }
}

const LIMITS: &str = "/zookeeper/quota/a/zookeeper_limits";
const STATS: &str = "/zookeeper/quota/a/zookeeper_stats";

#[test]
fn a_quota_is_set_told_and_taken_away_by_its_nodes() {
    let mut world = World::new();
    let (id, _) = world.connect();
    for path in ["/a", "/zookeeper", "/zookeeper/quota", "/zookeeper/quota/a"] {
        assert_eq!(world.ask(id, &create(path, 0)), 0);
    }
    // This is ZooKeeper's format: the soft limits, and then the hard ones. -1 is no limit.
    let hard = |count: u64| format!("count=1,bytes=-1;byteHardLimit=-1;countHardLimit={count}");
    let (two, three) = (hard(2), hard(3));
    assert_eq!(world.ask(id, &made(LIMITS, Some(b"count"))), -8);
    assert_eq!(world.ask(id, &made(LIMITS, Some(two.as_bytes()))), 0);
    assert_eq!(world.ask(id, &made(STATS, Some(b"count=0,bytes=0"))), 0);
    assert_eq!(world.data(id, STATS), Some("count=1,bytes=1".into()));
    assert_eq!(world.data(id, LIMITS).as_ref(), Some(&two));
    // The soft limit, `count=1`, refuses nothing. `/a` itself counts towards the hard one.
    assert_eq!(world.ask(id, &create("/a/b", 0)), 0);
    assert_eq!(world.ask(id, &create("/a/c", 0)), -125);
    assert_eq!(world.data(id, STATS), Some("count=2,bytes=2".into()));
    // A refused write of the limits does not change the quota.
    assert_eq!(world.ask(id, &made(LIMITS, Some(three.as_bytes()))), -110);
    let wrong = SetDataRequest { path: LIMITS, data: Some(three.as_bytes()), version: 7 };
    assert_eq!(world.ask(id, &Request::SetData(wrong)), -103);
    assert_eq!(world.ask(id, &create("/a/c", 0)), -125);
    let parts = vec![changed(LIMITS, Some(three.as_bytes())), create("/a/c", 0)];
    assert_eq!(world.ask(id, &Request::Multi(parts)), 0);
    assert_eq!(world.data(id, STATS), Some("count=3,bytes=3".into()));
    assert_eq!(world.ask(id, &create("/a/d", 0)), -125);
    assert_eq!(world.ask(id, &delete(LIMITS)), 0);
    assert_eq!(world.ask(id, &create("/a/d", 0)), 0);
    // Without a quota, `STATS` returns the data with which it was created.
    assert_eq!(world.data(id, STATS), Some("count=0,bytes=0".into()), "what it was made with");
}

#[test]
fn an_ephemeral_znode_sets_no_quota_and_statistics_are_watched_only_on_request() {
    let mut world = World::new();
    let (id, _) = world.connect();
    for path in ["/a", "/zookeeper", "/zookeeper/quota", "/zookeeper/quota/a", STATS] {
        assert_eq!(world.ask(id, &create(path, 0)), 0);
    }
    // An ephemeral `LIMITS` sets no quota, because the quota would outlive it.
    let data = Some(&b"countHardLimit=1"[..]);
    let ephemeral = CreateRequest { path: LIMITS, data, acl: open(), flags: 1 };
    assert_eq!(world.ask(id, &Request::Create(OpCode::Create, ephemeral)), 0);
    assert_eq!(world.ask(id, &create("/a/b", 0)), 0);

    assert_eq!(world.ask(id, &changed(LIMITS, Some(b"count=9"))), 0);
    assert_eq!(world.data(id, STATS), Some("count=2,bytes=2".into()));
    assert!(world.watches.is_empty());
    assert_eq!(world.ask(id, &Request::Exists(WatchedRequest { path: STATS, watch: true })), 0);
    assert_eq!(world.watches.len(), 1);
}

#[test]
fn a_quota_ends_with_its_node_and_is_set_by_who_administers_the_one_above() {
    let mut world = World::new();
    let ((id, _), (other, _)) = (world.connect(), world.connect());
    for path in ["/zookeeper", "/zookeeper/quota", "/zookeeper/quota/a"] {
        assert_eq!(world.ask(id, &create(path, 0)), 0);
    }
    // This quota allows no children, because `/a` itself counts towards the limit.
    let none = || made(LIMITS, Some(b"count=-1,bytes=-1;countHardLimit=1"));
    assert_eq!(world.ask(id, &none()), -101, "there is no node to bound");
    assert_eq!(world.ask(id, &create("/a", 0)), 0);
    assert_eq!(world.ask(id, &none()), 0);
    assert_eq!(world.ask(id, &create("/a/b", 0)), -125);
    assert_eq!(world.ask(id, &delete("/a")), 0);
    assert_eq!(world.ask(id, &create("/a", 0)), 0);
    // The quota has ended with the old `/a`, and does not apply to the new one.
    assert_eq!(world.ask(id, &create("/a/b", 0)), 0, "another node");
    assert_eq!(world.ask(id, &delete("/a/b")), 0);
    assert_eq!(world.ask(id, &delete("/a")), 0);
    assert_eq!(world.ask(id, &delete(LIMITS)), 0, "though its node is gone");
    // Below a znode that only ann administers. Others may read and create there (permissions 5).
    let own = vec![
        AclEntry { perms: 31, id: Id { scheme: "auth", id: "" } },
        AclEntry { perms: 5, id: Id { scheme: "world", id: "anyone" } },
    ];
    let auth = AuthPacket { kind: 0, scheme: "digest", auth: Some(b"ann:pw") };
    assert_eq!(world.ask(id, &Request::Auth(auth)), 0);
    let path = "/own";
    let own = CreateRequest { path, data: None, acl: own, flags: 0 };
    assert_eq!(world.ask(id, &Request::Create(OpCode::Create, own)), 0);
    for path in ["/own/a", "/zookeeper/quota/own", "/zookeeper/quota/own/a"] {
        assert_eq!(world.ask(other, &create(path, 0)), 0);
    }
    let bounds = made("/zookeeper/quota/own/a/zookeeper_limits", Some(b"count=0,bytes=0"));
    assert_eq!(world.ask(other, &bounds), -102);
    assert_eq!(world.ask(id, &bounds), 0);
}

#[test]
fn a_list_of_children_is_told_of_to_those_who_may_read_it() {
    let mut world = World::new();
    let ((ann, _), (id, _), (other, _)) = (world.connect(), world.connect(), world.connect());
    let auth = AuthPacket { kind: 0, scheme: "digest", auth: Some(b"ann:pw") };
    for client in [ann, id] {
        assert_eq!(world.ask(client, &Request::Auth(auth.clone())), 0);
    }
    assert_eq!(world.ask(ann, &create("/p", 0)), 0);
    let children = || Request::GetChildren(WatchedRequest { path: "/p", watch: true });
    // Mode 0 is a persistent watch.
    let add = Request::AddWatch(WatchRequest { path: "/p", kind: 0 });
    for client in [id, other] {
        assert_eq!(world.ask(client, &children()), 0);
    }
    assert_eq!(world.ask(other, &add), 0);
    let listed = |scheme, name| {
        let acl = vec![AclEntry { perms: 31, id: Id { scheme, id: name } }];
        Request::SetAcl(SetAclRequest { path: "/p", acl, version: -1 })
    };
    // From here on, `id`, which is also ann, may read `/p`, and `other` may not.
    assert_eq!(world.ask(ann, &listed("auth", "")), 0);
    assert_eq!(world.ask(ann, &create("/p/open", 0)), 0);
    assert_eq!(world.events(id), [(4, "/p".to_string())]);
    assert!(world.events(other).is_empty());
    // The persistent watch reports again once its client may read. The one-shot watch is used up.
    assert_eq!(world.ask(ann, &listed("world", "anyone")), 0);
    assert_eq!(world.ask(ann, &delete("/p/open")), 0);
    assert_eq!(world.events(other), [(4, "/p".to_string())]);
    // If a parent and its child are deleted together, the parent's last ACL decides.
    assert_eq!(world.ask(ann, &create("/p/open", 0)), 0);
    assert_eq!(world.events(other), [(4, "/p".to_string())]);
    for client in [id, other] {
        assert_eq!(world.ask(client, &children()), 0);
    }
    assert_eq!(world.ask(ann, &listed("auth", "")), 0);
    assert_eq!(world.ask(ann, &set("/p/open", -1)), 0);
    assert_eq!(world.ask(ann, &Request::Multi(vec![delete("/p/open"), delete("/p")])), 0);
    assert_eq!(world.events(id), [(4, "/p".to_string())]);
    assert!(world.events(other).is_empty());
}

/// A client takes any znode with an owner for an ephemeral one, which ends with a session.
#[test]
fn containers_and_nodes_with_a_time_to_live_belong_to_nobody() {
    let mut world = World::new();
    let (id, session) = world.connect();
    let request = |path, flags| CreateRequest { path, data: None, acl: open(), flags };
    let CreateRequest { data, acl, .. } = request("/", 0);
    let ttl = CreateTtlRequest { path: "/ttl", data, acl, flags: 5, ttl: 60_000 };
    let minute = Lifetime::Ttl(Duration::from_secs(60));
    // The path, its create, its lifetime in the tree, and the owner that clients see, 0 for none.
    for (path, request, lifetime, owner) in [
        // The operation makes it a container, whatever the flags say.
        (
            "/c0",
            Request::Create(OpCode::CreateContainer, request("/c0", 0)),
            Lifetime::Container,
            0,
        ),
        (
            "/c4",
            Request::Create(OpCode::CreateContainer, request("/c4", 4)),
            Lifetime::Container,
            0,
        ),
        ("/ttl", Request::CreateTtl(ttl), minute, 0),
        ("/e", create("/e", 1), Lifetime::Unlimited, session),
    ] {
        assert_eq!(world.ask(id, &request), 0, "{path}");
        let exists = Request::Exists(WatchedRequest { path, watch: false });
        let told = world.response(id, &exists, |response| match response {
            Response::Stat(stat) => stat.ephemeral_owner,
            other => panic!("{other:?}"),
        });
        assert_eq!(told, owner, "{path}");
        let stat = world.host.node().view().stat(&path.parse().expect("valid"));
        assert_eq!(stat.expect("readable").map(|stat| stat.lifetime), Some(lifetime), "{path}");
    }
}
