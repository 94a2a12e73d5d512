//! Workers: their routes, their options, and the hint of a closed connection.
//!
//! A worker's *route* is the closure through which a server replies to it.

use std::{
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};

use fixtures::world::World;
use quorate::{
    Client, Consistency, Path, Zxid,
    internal::{ClientKind, GatewayRequest},
    tree::{Filter, Identities, Secret},
};
use testkit::{log::LogCapture, ports};

use super::SECOND;

#[test]
fn a_worker_leaves_a_server_whose_connection_has_closed() {
    let mut world = World::ready();
    let worker = world.start_worker("worker");
    let mut watcher = world.finish(worker.watch(Filter::Node(Path::root()), None)).unwrap();
    let killed = world.finish(worker.status()).unwrap().id;
    world.servers.remove(&killed);
    // With this hint, neither the servers nor the worker has to wait for a timeout.
    world.servers.values().for_each(|server| server.host.inbox().disconnected(killed));
    world.workers["worker"].inbox().disconnected(killed);
    let survivor = *world.servers.keys().next().unwrap();
    world.finish(world.client(survivor).set(&Path::root(), "new", None)).unwrap();
    let start = world.now();
    world.finish(watcher.next()).unwrap().unwrap();
    assert!(world.now() - start <= SECOND / 2, "{:?}", world.now() - start);
}

#[test]
fn a_server_names_its_workers_and_forgets_their_routes() {
    let mut world = World::ready();
    let worker = world.start_worker("10.0.0.7:4242");
    let loads = world.finish(quorate::internal::client_loads(&worker)).unwrap();
    assert!(format!("{loads:?}").contains("10.0.0.7:4242"), "{loads:?}");
    // Each route holds a clone of `routes`.
    assert!(Arc::strong_count(&world.routes) > 1);
    world.workers.clear();
    world.until(|world| Arc::strong_count(&world.routes) == 1);
}

#[test]
fn the_load_of_a_server_still_counts_the_clients_of_a_gateway_that_has_ended() {
    let mut world = World::ready();
    let worker = world.start_worker("worker");
    let server = world.finish(worker.status()).unwrap().id;
    let writes_of = |world: &mut World, kind| {
        let clients = world.finish(quorate::internal::client_loads(&worker)).unwrap().clients;
        let rows = clients.iter().filter(|client| client.kind == kind);
        rows.map(|client| client.load.writes).sum::<u64>()
    };
    // The closure would announce the gateway's events, which this test does not read.
    let gateway = quorate::internal::gateway(&world.client(server), || {});
    let open = GatewayRequest::Open {
        secret: Secret::from_bytes([7; 16]),
        ttl: 10 * SECOND,
        identities: Identities::none(),
        seen: Zxid::ZERO,
    };
    // The gateway's client 1 opens a session, which is one write.
    gateway.send(vec![(1, open)]);
    world.run_for(SECOND);
    assert_eq!(writes_of(&mut world, ClientKind::Gateway), 1);

    drop(gateway);
    world.run_for(SECOND);
    assert_eq!(writes_of(&mut world, ClientKind::Gateway), 0);
    // The row `Closed` has the sum of all connections that have closed.
    assert_eq!(writes_of(&mut world, ClientKind::Closed), 1);
}

#[test]
fn a_server_replies_through_the_latest_connection_of_a_worker() {
    let mut world = World::ready();
    let worker = world.start_worker("worker");
    world.finish(worker.set(&Path::root(), "old", None)).unwrap();
    // From now on, replies through the earlier routes are lost.
    world.reconnections.fetch_add(1, SeqCst);
    let start = world.now();
    world.finish(worker.set(&Path::root(), "new", None)).unwrap();
    assert!(world.now() - start <= SECOND / 4, "{:?}", world.now() - start);
}

#[test]
fn a_worker_has_its_own_logger_and_request_timeout() {
    // The timeout, and the whole seconds after which the read fails.
    for (timeout, expected) in [(2 * SECOND, 2), (30 * SECOND, 30), (Duration::ZERO, 0)] {
        // This world has no servers, so the read can only time out.
        let mut world = World::default();
        let log = LogCapture::default();
        let host = world.new_worker().logger(log.logger()).request_timeout(timeout);
        // `simulated` must keep the options that were set before it.
        let host = host.simulated(world.clock(), world.entropy());
        let read = host.client().get(&Path::root(), Consistency::Linearizable);
        world.workers.insert("worker".to_owned(), host);
        world.finish(read).unwrap_err();
        assert_eq!(world.now().as_secs(), expected);
        // The warning follows only once the worker has failed to reach each of its servers.
        world.run_for(20 * SECOND);
        assert!(log.text().contains("no member is reachable"));
    }
}

#[test]
fn a_remote_client_has_its_own_request_timeout() {
    // Nothing listens at this address.
    let addresses: [String; 1] = ports::addresses();
    let patient = Client::connect(addresses.clone()).start().unwrap();
    let mut earlier = patient.get(&Path::root(), Consistency::Linearizable);
    let client = Client::connect(addresses).request_timeout(SECOND / 5).start().unwrap();
    client.get(&Path::root(), Consistency::Linearizable).wait().unwrap_err();
    assert!(earlier.try_take().is_none(), "the default is longer");
}
