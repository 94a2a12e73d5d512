//! Adding and removing the servers of an application's own loop, and the loss of their storage.

use fixtures::world::{World, numbers};
use quorate::{
    ClusterId, Config, Error, Host, NodeId, Service,
    error::{MembershipError, RequestError},
    store::MemoryStore,
};

use super::SECOND;

/// Starts a server with an empty store. Server 1 founds the cluster alone, and the others join.
fn start(world: &mut World, number: NodeId, heals: bool) {
    let cluster = ClusterId::named("world");
    let config = match number.as_u64() {
        1 => Config::founding(cluster, number, [number]).found_at_once(true),
        _ => Config::joining(cluster, number),
    };
    let builder = Host::builder(config.seed(number.as_u64()).build().unwrap());
    let builder = if heals { builder.self_healing() } else { builder };
    world.add(builder, MemoryStore::new());
}

fn three_voters(heals: bool) -> World {
    let mut world = World::default();
    for number in numbers() {
        start(&mut world, number, heals);
    }
    let client = world.client(numbers()[0]);
    // The calls overlap, and the first is for a server that votes already.
    for call in numbers().map(|number| client.add_voter(number, 30 * SECOND)) {
        world.finish(call).unwrap();
    }
    assert_eq!(members(&world), [(1, true), (2, true), (3, true)]);
    world
}

/// Returns the server of each member, and whether it votes.
fn members(world: &World) -> Vec<(u64, bool)> {
    let status = world.status(numbers()[0]);
    let members = status.members.iter();
    let mut members = Vec::from_iter(
        members.map(|(id, entry)| (status.server_number(*id).as_u64(), entry.voter)),
    );
    members.sort_unstable();
    members
}

fn remove(world: &mut World, number: NodeId) {
    let first = numbers()[0];
    let id = world.status(first).member_id(number).unwrap();
    world.finish(world.client(first).remove(id)).unwrap();
    world.run_for(SECOND);
    world.servers.remove(&number);
}

#[test]
fn a_removed_server_is_added_again_under_its_number_any_number_of_times() {
    let mut world = three_voters(true);
    let [first, second, third] = numbers();
    // The call is made on the leader, on a follower, and on both at once.
    for callers in [&[first][..], &[second], &[first, second]] {
        remove(&mut world, third);
        start(&mut world, third, true);
        let calls = callers.iter().map(|at| world.client(*at).add_voter(third, 30 * SECOND));
        for call in Vec::from_iter(calls) {
            world.finish(call).unwrap();
        }
        world.until(|world| members(world) == [(1, true), (2, true), (3, true)]);
        world.finish(Service::new(world.client(third)).put("/written", "")).unwrap();
    }
}

#[test]
fn a_call_that_times_out_is_continued_by_the_next() {
    let mut world = three_voters(true);
    let [first, _, third] = numbers();
    remove(&mut world, third);
    for _ in 0..2 {
        let error = world.finish(world.client(first).add_voter(third, SECOND)).unwrap_err();
        assert!(error.to_string().contains("know its address"), "{error}");
        assert_eq!(members(&world), [(1, true), (2, true), (3, false)]);
    }
    start(&mut world, third, true);
    world.finish(world.client(first).add_voter(third, 30 * SECOND)).unwrap();
    world.until(|world| members(world) == [(1, true), (2, true), (3, true)]);
}

#[test]
fn a_removed_founder_is_added_again() {
    let mut world = World::ready();
    let [leader, _, removed] = world.roles();
    world.finish(world.client(leader).remove(removed)).unwrap();
    world.run_for(SECOND);
    world.stores.remove(&removed);
    world.start(removed);
    world.finish(world.client(leader).add_voter(removed, 30 * SECOND)).unwrap();
    world.until(|world| members(world) == [(1, true), (2, true), (3, true)]);
    world.await_ready();
}

#[test]
fn without_healing_a_removed_number_is_refused() {
    let mut world = three_voters(false);
    let [first, _, third] = numbers();
    remove(&mut world, third);
    let refusal = RequestError::Membership(MembershipError::IdReused(third));
    let call = world.client(first).add_voter(third, 30 * SECOND);
    assert_eq!(world.finish(call), Err(Error::Request(refusal)));
    assert_eq!(members(&world), [(1, true), (2, true)]);
}

#[test]
fn the_survivor_says_so_if_a_majority_has_lost_its_storage_and_not_if_one_is_only_down() {
    let mut world = World::ready();
    let [first, second, survivor] = numbers();
    let waiting = |world: &World| world.status(survivor).waiting.unwrap().to_string();
    world.servers.remove(&second);
    world.stores.remove(&first);
    world.start(first);
    world.run_for(10 * SECOND);
    assert!(waiting(&world).contains("start any members that are down"), "{}", waiting(&world));

    world.stores.remove(&second);
    world.start(second);
    world.run_for(10 * SECOND);
    let health = world.server(survivor).probes.health().ready.unwrap_err().to_string();
    for text in [waiting(&world), health] {
        assert!(text.contains("lost their storage") && text.contains("numbers: 1, 2"), "{text}");
        assert!(text.contains("Config::restoring"), "{text}");
    }
}

#[test]
fn servers_that_have_got_their_storage_back_are_not_reported_as_empty_when_they_are_down() {
    let mut world = World::ready();
    let [first, second, survivor] = numbers();
    let stores = world.stores.clone();
    for number in [first, second] {
        world.stores.remove(&number);
        world.start(number);
    }
    world.run_for(10 * SECOND);
    world.stores = stores;
    world.start(first);
    world.start(second);
    world.await_ready();

    world.servers.retain(|number, _| *number == survivor);
    world.run_for(10 * SECOND);
    let waiting = world.status(survivor).waiting.unwrap().to_string();
    assert!(waiting.contains("start any members that are down"), "{waiting}");
}

#[test]
fn a_call_during_the_replacement_of_a_voter_ends_when_the_server_votes_again() {
    let mut world = World::ready();
    let [leader, _, wiped] = world.roles();
    world.stores.remove(&wiped);
    world.start(wiped);
    world.until(|world| world.status(leader).members.len() == 4);
    world.finish(world.client(leader).add_voter(wiped, 30 * SECOND)).unwrap();
    let members = world.status(leader).members;
    assert!(members.len() == 3 && members[&world.status(wiped).id].voter, "{members:?}");
}

#[test]
fn the_mirror_of_a_worker_says_that_its_cluster_was_replaced_by_an_unrelated_one() {
    let mut world = World::ready();
    let service = Service::new(world.start_worker("worker"));
    let mirror = world.finish(service.mirror("/topics")).unwrap();
    assert_eq!(mirror.error(), None);

    world.servers.clear();
    world.stores.clear();
    numbers().into_iter().for_each(|number| world.start(number));
    world.until(|_| {
        mirror.error().is_some_and(|error| error.to_string().contains("another cluster"))
    });
}

#[test]
fn a_member_that_has_missed_a_removal_adds_that_server_again() {
    let mut world = World::default();
    let [first, removed, learner] = numbers();
    for number in numbers() {
        start(&mut world, number, true);
    }
    world.finish(world.client(first).add_voter(removed, 30 * SECOND)).unwrap();
    world.finish(world.client(first).add_learner(learner)).unwrap();
    world.run_for(5 * SECOND);
    let lagging = world.servers.remove(&learner).unwrap();
    remove(&mut world, removed);
    world.servers.insert(learner, lagging);

    start(&mut world, removed, true);
    world.finish(world.client(learner).add_voter(removed, 30 * SECOND)).unwrap();
    assert!(members(&world).contains(&(2, true)), "{:?}", members(&world));
}
