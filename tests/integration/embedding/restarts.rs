//! Watches, views and local reads on a server that has just restarted, or is healing.

use std::time::Duration;

use fixtures::world::{World, numbers};
use quorate::{
    Consistency, Error, NodeId, Path, Service,
    client::{Completion, Watcher},
    tree::{CreateMode, Filter, WatchEnd},
};

use super::SECOND;

fn path(text: &str) -> Path {
    text.parse().unwrap()
}

/// Writes `/topics/old` and then `/topics/last` through the server `at`. No server has saved that
/// the last write is committed.
fn write_topics(world: &mut World, at: NodeId) {
    let service = Service::new(world.client(at));
    for name in ["/topics/old", "/topics/last"] {
        world.finish(service.put(name, "")).unwrap();
    }
    // A drop would close the session, which is another write.
    std::mem::forget(service);
}

fn watch(world: &World, at: NodeId, watched: &str) -> Completion<Watcher> {
    world.client(at).watch(Filter::Subtree(path(watched)), None)
}

/// Returns the paths of the events that have arrived.
fn events(watcher: &mut Watcher) -> Result<Vec<String>, Error> {
    let mut paths = Vec::new();
    while let Some(changes) = watcher.next_timeout(Duration::ZERO) {
        paths.extend(changes?.events.iter().map(|event| event.path.to_string()));
    }
    Ok(paths)
}

#[test]
fn a_watch_from_now_on_has_the_earlier_state_and_misses_no_write_that_follows_its_call() {
    for role in 0..2 {
        let mut world = World::ready();
        let at = world.roles()[role];
        write_topics(&mut world, at);
        world.start(at);
        let call = watch(&world, at, "/topics");
        let write = world.client(at).create(&path("/topics/new"), "", CreateMode::Persistent);

        let mut watcher = world.finish(call).unwrap();
        assert!(watcher.view().read(&path("/topics/last")).is_ok());
        world.finish(write).unwrap();
        world.run_for(SECOND);
        assert_eq!(events(&mut watcher).unwrap(), ["/topics/new"]);
    }
}

#[test]
fn a_remote_watch_on_a_restarted_server_reports_no_earlier_change() {
    let mut world = World::ready();
    let leader = world.roles()[0];
    write_topics(&mut world, leader);
    for number in numbers() {
        world.start(number);
    }
    let call = world.start_worker("worker").watch(Filter::Subtree(path("/topics")), None);
    let mut watcher = world.finish(call).unwrap();
    world.finish(Service::new(world.client(leader)).put("/topics/new", "")).unwrap();
    world.run_for(SECOND);
    assert_eq!(events(&mut watcher).unwrap(), ["/topics/new"]);
}

#[test]
fn without_a_quorum_a_watch_starts_and_ends_only_if_an_earlier_change_concerns_it() {
    let mut world = World::ready();
    let [at, second, third] = world.roles();
    write_topics(&mut world, at);
    world.servers.clear();
    world.start(at);

    // These need no leader, and have all that the server knows to be committed.
    let view = world.client(at).view();
    let read = world.client(at).get(&path("/topics/old"), Consistency::Local);
    assert!(world.finish(view).unwrap().read(&path("/topics/old")).is_ok());
    world.finish(read).unwrap();

    let mut concerned = world.finish(watch(&world, at, "/topics")).unwrap();
    let mut unconcerned = world.finish(watch(&world, at, "/other")).unwrap();
    assert!(concerned.view().read(&path("/topics/last")).is_err(), "the last write is uncertain");
    world.start(second);
    world.start(third);
    world.finish(Service::new(world.client(at)).put("/other", "")).unwrap();
    let error = events(&mut concerned).unwrap_err();
    assert!(matches!(error, Error::WatchEnded(WatchEnd::Compacted { .. })), "{error:?}");
    assert_eq!(events(&mut unconcerned).unwrap(), ["/other"]);
}

#[test]
fn a_watch_on_a_healing_server_ends_with_its_cause_and_the_next_starts_from_the_tree() {
    let mut world = World::ready();
    let [leader, at, _] = world.roles();
    write_topics(&mut world, leader);
    world.stores.remove(&at);
    world.start(at);
    let mut watcher = world.finish(watch(&world, at, "/topics")).unwrap();
    world.until(|world| world.status(at).id != at);
    let error = events(&mut watcher).unwrap_err();
    assert_eq!(error, Error::WatchEnded(WatchEnd::NodeEnded));

    let mut watcher = world.finish(watch(&world, at, "/topics")).unwrap();
    assert!(watcher.view().read(&path("/topics/last")).is_ok());
    world.await_ready();
    assert_eq!(events(&mut watcher).unwrap(), [""; 0]);
}

#[test]
fn a_watch_on_a_restarted_follower_of_an_idle_cluster_starts_once_it_hears_from_the_leader() {
    let mut world = World::ready();
    let [leader, at, _] = world.roles();
    write_topics(&mut world, leader);
    world.start(at);
    let began = world.now();
    world.finish(watch(&world, at, "/topics")).unwrap();
    assert!(world.now() - began < 2 * SECOND, "{:?}", world.now() - began);
}
