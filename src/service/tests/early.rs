//! Calls on a cluster that has not elected a leader yet.
//!
//! A new cluster gets the rules under which a member serves from its first leader, so the member
//! must hold a call until then.

use std::{sync::Arc, time::Duration};

use super::{id, path, remote::RemoteClient};
use crate::{
    base::{
        config::Config,
        id::ClusterId,
        op::{CreateMode, Op},
    },
    driver::{Host, MemoryNetwork, tests::Testbed},
    service::Service,
    storage::store::MemoryStore,
    sys::task::Clock,
};

/// Returns a sole founder, with a remote client. The founder listens for an existing
/// cluster for some seconds before it elects itself, and accepts clients meanwhile.
fn founder() -> RemoteClient {
    let mut testbed =
        Testbed { hosts: Vec::new(), board: MemoryNetwork::new(), now: Arc::default() };
    let config = Config::founding(ClusterId::named("new"), id(1), [id(1)]).build().unwrap();
    let now = Arc::clone(&testbed.now);
    let builder = Host::builder(config);
    let mut draws = 0_u128;
    let entropy = move || {
        draws += 1;
        draws.to_le_bytes()
    };
    let mut host = builder
        .simulated(Clock::new(move || *now.lock().unwrap()), entropy)
        .open(MemoryStore::new())
        .unwrap();
    host.found();
    // The remote client looks at the slots of three members.
    testbed.hosts = vec![Some(host), None, None];
    RemoteClient::of(testbed)
}

#[test]
fn an_early_put_waits_for_the_first_leader() {
    let mut world = founder();
    let put = Op::Put { path: path("/a"), data: "1".into() };
    let puts = [world.testbed.client(1), world.client.clone()]
        .map(|client| client.txn(put.clone().into()));
    world.run(Duration::from_secs(1));
    assert!(puts.iter().all(|put| !put.is_done()), "there is no leader yet");
    assert_eq!(puts.map(|put| world.wait(put).map(drop)), [Ok(()), Ok(())]);
}

#[test]
fn a_value_is_created_on_a_container_in_call_order() {
    let mut world = founder();
    // The founder has elected itself by now.
    world.run(Duration::from_secs(6));
    for (client, at) in [(world.testbed.client(1), "/local"), (world.client.clone(), "/remote")] {
        world.wait(client.create(&path(at), "", CreateMode::Container)).unwrap();
        let service = Service::new(client.clone());
        let rival = Service::new(client);
        let child = format!("{at}/child");
        // Exactly one of these two must succeed, although the znode exists without a value.
        let on_container = [service.create(at, "one"), rival.create(at, "other")];
        // Both creates succeed only if these four calls are applied in order.
        let first = service.create(&child, "first");
        let later = [service.put(&child, "second"), service.delete(&child)];
        let again = service.create(&child, "third");
        let created = on_container.map(|call| world.wait(call).unwrap());
        let value = world.wait(service.get(at)).unwrap().unwrap();
        assert_eq!(created, ["one", "other"].map(|own| value == own));
        for write in later {
            world.wait(write).unwrap();
        }
        assert_eq!([first, again].map(|call| world.wait(call)), [Ok(true), Ok(true)]);
        assert_eq!(world.wait(service.create(&child, "fourth")), Ok(false));
    }
}
