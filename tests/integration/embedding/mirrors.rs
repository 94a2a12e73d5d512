//! Mirrors on a server and on a worker, when an ACL changes and nothing else does.

use std::time::Duration;

use fixtures::world::World;
use quorate::{
    Path, Service,
    tree::{Acl, Grant, Identities, Op, Principal, Rights},
};

#[test]
fn a_znode_stays_in_the_copy_with_an_error_while_it_is_unreadable() {
    let mut world = World::ready();
    let [leader, follower, _] = world.roles();
    let admin = world.client(leader).with_identities(Identities::superuser());
    let secret = Path::new("/topics/secret").unwrap();
    world.finish(Service::new(admin.clone()).put(&secret, "")).unwrap();
    let write_only =
        Acl::new([Grant { principal: Principal::World, rights: Rights::WRITE }]).unwrap();

    for client in [world.client(follower), world.start_worker("worker")] {
        let mut mirror = world.finish(Service::new(client).mirror("/topics")).unwrap();
        mirror.next_timeout(Duration::ZERO).unwrap().unwrap();
        for (acl, is_readable) in [(write_only.clone(), false), (Acl::open(), true)] {
            let change = Op::SetAcl { path: secret.clone(), acl, version: None };
            world.finish(admin.txn(change.into())).unwrap();
            let waited = world.until(|_| {
                mirror.next_timeout(Duration::ZERO);
                assert!(mirror.znodes().contains_key(&secret));
                match mirror.error() {
                    None => is_readable,
                    Some(error) => !is_readable && matches!(error, quorate::Error::Hidden { .. }),
                }
            });
            assert!(waited < Duration::from_secs(10), "{waited:?}");
        }
    }
}
