//! Tests of the order in which connections start their listings.
//!
//! No turn runs here, so every request stays in flight.

use super::world::{World, create};
use crate::zookeeper::{listings::Listings, record::*, *};

/// Returns a world with `count` clients, whose listings wait for `start_listing`.
fn world(count: usize) -> World {
    let mut world = World::new();
    (0..count).for_each(|_| _ = world.connect());
    for mut client in std::mem::take(&mut world.clients) {
        client.connection = client.connection.with_listings_in_turn();
        world.clients.push(client);
    }
    world
}

/// Sends a listing from each client, and returns the clients that may start theirs.
fn start_listings(world: &mut World) -> Vec<u64> {
    let mut listings = Listings::default();
    for id in 0..world.clients.len() {
        world.send(id, &Request::GetChildren(WatchedRequest { path: "/", watch: false }));
        listings.notice(id as u64, &world.clients[id].connection);
    }
    let mut started = Vec::new();
    while let Some(id) = listings.next(|id| Some(&world.clients[id as usize].connection)) {
        world.clients[id as usize].connection.start_listing(&mut world.watches, world.now);
        started.push(id);
    }
    started
}

#[test]
fn listings_behind_writes_take_only_half_of_the_eight_places() {
    let mut world = world(11);
    // The listings of the clients 0 to 5 have to wait for a write, here the create of a persistent
    // znode (flags 0), and hold their places for longer. Only four of them start, and the clients 6
    // to 9 take the other places.
    (0..6).for_each(|id| _ = world.send(id, &create("/a", 0)));
    assert_eq!(start_listings(&mut world), [0, 1, 2, 3, 6, 7, 8, 9]);
}

/// `GetAcl` is answered from a view too, but visits one znode. If the twelve behind the first
/// listing took places, the second client could not start.
#[test]
fn other_reads_of_a_view_take_no_place() {
    let mut world = world(9);
    let mut listings = Listings::default();
    let list = Request::GetChildren(WatchedRequest { path: "/", watch: false });
    for id in [0, 1] {
        world.send(id, &list);
        (0..12).for_each(|_| _ = world.send(id, &Request::GetAcl(PathRecord { path: "/" })));
        listings.notice(id as u64, &world.clients[id].connection);
        let next = listings.next(|id| Some(&world.clients[id as usize].connection));
        assert_eq!(next, Some(id as u64));
        world.clients[id].connection.start_listing(&mut world.watches, world.now);
    }
}
