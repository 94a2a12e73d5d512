//! A client's create below the path of a lock, just after releasing the lock has removed that path
//! (docs/design/zookeeper.md, "Paths that a release removes").

use super::world::{World, create, open};
use crate::{
    config::Limits,
    op::{CreateMode, Op, Txn},
    path::Path,
    release::Release,
    zookeeper::{code::flag, record::*, *},
};

const NO_NODE: i32 = -101;
const NODE_EXISTS: i32 = -110;

impl World {
    fn of_0_8() -> Self {
        Self::of_release(1, Limits::default(), Release::V0_8)
    }

    /// Creates `/locks/a/holder` with its parents, as a service's acquisition does.
    fn acquire(&mut self) {
        let path = Path::new("/locks/a/holder").unwrap().into();
        let op = Op::Create { path, data: "".into(), mode: CreateMode::Persistent, acl: None };
        self.write(Txn::new(op).with_parents(true));
    }

    fn release(&mut self) {
        self.write(Op::Delete { path: "/locks/a/holder".parse().unwrap(), version: None }.into());
    }

    fn write(&mut self, txn: Txn) {
        let written = self.host.client().txn(txn);
        self.run(6);
        written.wait().unwrap();
    }
}

fn exists(path: &str) -> Request<'_> {
    Request::Exists(WatchedRequest { path, watch: false })
}

fn container(path: &str) -> Request<'_> {
    let request = CreateRequest { path, data: Some(b""), acl: open(), flags: flag::CONTAINER };
    Request::Create(OpCode::CreateContainer, request)
}

/// The steps are those of Curator's `mkdirs` and kazoo's `ensure_path`. The service acquires before
/// one of them, and releases before a later one.
#[test]
fn a_contender_is_created_whenever_a_release_interrupts_the_creation_of_its_parents() {
    // The client makes at most five requests: an `exists` and a create for each of the two parents,
    // and the create of its contender.
    for acquires_at in 0..5 {
        for releases_at in acquires_at + 1..6 {
            let mut world = World::of_0_8();
            let (client, _) = world.connect();
            let mut step = 0;
            let mut ask = |request: Request<'_>| {
                if step == acquires_at {
                    world.acquire();
                }
                if step == releases_at {
                    world.release();
                }
                step += 1;
                world.ask(client, &request)
            };
            for parent in ["/locks", "/locks/a"] {
                if ask(exists(parent)) == NO_NODE {
                    let code = ask(container(parent));
                    assert!(matches!(code, 0 | NODE_EXISTS), "{acquires_at} {releases_at}: {code}");
                }
            }
            let code = ask(create("/locks/a/x-lock-", flag::EPHEMERAL_SEQUENTIAL));
            assert_eq!(code, 0, "acquired at {acquires_at}, released at {releases_at}");
        }
    }
}

#[test]
fn only_a_client_that_has_seen_the_path_gets_it_back_and_its_containers_stay() {
    let mut world = World::of_0_8();
    let (informed, _) = world.connect();
    let (stranger, _) = world.connect();
    world.acquire();
    assert_eq!(world.ask(informed, &exists("/locks/a")), 0);
    world.release();
    assert_eq!(world.ask(stranger, &exists("/locks")), NO_NODE);
    assert_eq!(world.ask(stranger, &create("/locks/a/x", flag::EPHEMERAL)), NO_NODE);

    // This create restores the parents. They and `own` are ordinary containers, which do not go
    // with their last child at once.
    assert_eq!(world.ask(informed, &container("/locks/a/own")), 0);
    assert_eq!(world.ask(informed, &create("/locks/a/own/x", flag::EPHEMERAL)), 0);
    assert_eq!(world.ask(informed, &super::world::delete("/locks/a/own/x")), 0);
    assert_eq!(world.ask(stranger, &exists("/locks/a/own")), 0);
}

#[test]
fn a_path_that_the_client_itself_has_deleted_does_not_come_back() {
    let mut world = World::of_0_8();
    let (client, _) = world.connect();
    world.acquire();
    assert_eq!(world.ask(client, &exists("/locks/a")), 0);
    // With a value, the path outlives the release.
    world.write(Op::Put { path: "/locks/a".parse().unwrap(), data: "value".into() }.into());
    world.release();
    assert_eq!(world.ask(client, &super::world::delete("/locks/a")), 0);
    assert_eq!(world.ask(client, &create("/locks/a/x", flag::EPHEMERAL)), NO_NODE);
}

#[test]
fn a_path_below_which_a_client_has_created_a_znode_is_no_longer_removed_at_once() {
    let mut world = World::of_0_8();
    let (client, _) = world.connect();
    world.acquire();
    // This create makes `/locks/a` an ordinary container, because kazoo uses a path again without
    // checking that it exists.
    assert_eq!(world.ask(client, &create("/locks/a/x", flag::EPHEMERAL)), 0);
    assert_eq!(world.ask(client, &super::world::delete("/locks/a/x")), 0);
    world.release();
    assert_eq!(world.ask(client, &exists("/locks/a")), 0);
}

#[test]
fn a_client_that_has_seen_the_path_can_watch_its_children_after_the_release() {
    let mut world = World::of_0_8();
    let (client, _) = world.connect();
    let list = |watch| Request::GetChildren2(WatchedRequest { path: "/locks/a", watch });
    assert_eq!(world.ask(client, &list(true)), NO_NODE);
    world.acquire();
    assert_eq!(world.ask(client, &exists("/locks/a")), 0);
    world.release();
    assert_eq!(world.ask(client, &list(false)), NO_NODE);
    // With a watch, the path is listed as empty, because Curator's `PathChildrenCache` would stop
    // for good at an error. `response` asserts that the listing succeeds, and that the response can
    // be decoded.
    world.response(client, &list(true), |_| ());
    let without_stat = Request::GetChildren(WatchedRequest { path: "/locks/a", watch: true });
    world.response(client, &without_stat, |_| ());
    world.acquire();
    let children_changed = 4;
    assert_eq!(world.events(client), [(children_changed, "/locks/a".to_owned())]);
}

#[test]
fn under_later_rules_a_released_path_stays_and_a_deleted_one_is_missing_as_in_zookeeper() {
    let mut world = World::new();
    let (client, _) = world.connect();
    let watch = Request::GetChildren(WatchedRequest { path: "/locks/a", watch: true });
    world.acquire();
    assert_eq!(world.ask(client, &exists("/locks/a")), 0);
    assert_eq!(world.ask(client, &watch), 0);
    world.release();
    let children_changed = 4;
    assert_eq!(world.events(client), [(children_changed, "/locks/a".to_owned())]);
    assert_eq!(world.ask(client, &exists("/locks/a")), 0);

    world.write(Op::Delete { path: "/locks/a".parse().unwrap(), version: None }.into());
    assert_eq!(world.ask(client, &watch), NO_NODE);
    assert_eq!(world.ask(client, &create("/locks/a/x", flag::EPHEMERAL)), NO_NODE);
}
