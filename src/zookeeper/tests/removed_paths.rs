//! A client's view of the path of a lock that a service has released.

use super::world::{World, create};
use crate::{
    base::{
        op::{CreateMode, Op, Txn},
        path::Path,
    },
    zookeeper::{code::flag, record::*, *},
};

const NO_NODE: i32 = -101;

impl World {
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

#[test]
fn a_released_path_stays_and_a_deleted_one_is_missing_as_in_zookeeper() {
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
