//! The kinds of znode that a lock creates for its path (docs/sharing.md).

use super::{fixtures::sole_member, operating::path, *};
use crate::{op::Lifetime, recipes::Layout};

#[test]
fn the_path_of_a_lock_is_persistent_only_in_the_layout_of_kazoo() {
    let cases = [(Layout::Curator, Lifetime::Container), (Layout::Kazoo, Lifetime::Unlimited)];
    for (layout, expected) in cases {
        let mut fleet = sole_member();
        let service = Service::with_ttl(fleet.client(0), 10 * SECOND).with_layout(layout);
        fleet.wait(service.with_lock("/orders/1", |_| async {})).unwrap();
        let view = fleet.cluster.view(fleet.nodes[0]).unwrap();
        let lifetime = |name: &str| view.stat(&path(name)).unwrap().unwrap().lifetime;
        assert_eq!([lifetime("/orders"), lifetime("/orders/1")], [Lifetime::Container, expected]);
    }
}
