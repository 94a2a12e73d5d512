//! The counting of watches, and their limits.
//!
//! An `exists` sets its watch even if it fails with -101 (no node).

use super::world::{WATCHES_MAX, World, create, get, set};
use crate::zookeeper::{record::*, *};

/// The error code of a request that would exceed the limit.
const FULL: i32 = ErrorCode::QuotaExceeded.number();

fn exists(path: &str) -> Request<'_> {
    Request::Exists(WatchedRequest { path, watch: true })
}

fn children(path: &str) -> Request<'_> {
    Request::GetChildren(WatchedRequest { path, watch: true })
}

/// Returns the request by which a client sets the watches of its previous connection again. It
/// claims to have seen every zxid, so it has missed no event.
fn again<'a>(exist: &'a [String], persistent: &'a [String]) -> Request<'a> {
    Request::SetWatches2(SetWatches2Request {
        relative_zxid: i64::MAX,
        data: vec![],
        exist: exist.iter().map(String::as_str).collect(),
        child: vec![],
        persistent: persistent.iter().map(String::as_str).collect(),
        recursive: vec![],
    })
}

#[test]
fn a_client_has_so_many_watches_and_no_more() {
    let mut world = World::new();
    let ((id, _), (other, _)) = (world.connect(), world.connect());
    assert_eq!(world.ask(id, &create("/a", 0)), 0);
    // With the three watches on `/a`, these reach the limit.
    let paths: Vec<String> = (3..WATCHES_MAX).map(|it| format!("/none-{it}")).collect();
    assert_eq!(world.ask(id, &get("/a", true)), 0);
    assert_eq!(world.ask(id, &children("/a")), 0);
    let add = |path, kind| Request::AddWatch(WatchRequest { path, kind });
    assert_eq!(world.ask(id, &add("/a", 0)), 0);
    for path in &paths {
        assert_eq!(world.ask(id, &exists(path)), -101, "not there, and watched");
    }
    for more in [get("/", true), children("/"), exists("/one-more"), add("/", 0), add("/a", 1)] {
        assert_eq!(world.ask(id, &more), FULL, "{more:?}");
    }
    for same in [get("/a", true), children("/a"), add("/a", 0), get("/", false)] {
        assert_eq!(world.ask(id, &same), 0, "{same:?}");
    }
    assert_eq!(world.ask(other, &get("/", true)), 0, "others have watches of their own");
    // The watch of `get` and the persistent one share one event, and only the former is used up.
    assert_eq!(world.ask(other, &set("/a", -1)), 0);
    assert_eq!(world.events(id), [(3, "/a".to_string())]);
    assert_eq!(world.ask(id, &get("/", true)), 0, "one has fired, so there is room");
}

#[test]
fn a_repeated_watch_counts_once_and_a_change_of_data_leaves_the_watch_of_children() {
    let mut world = World::new();
    let ((id, _), (other, _)) = (world.connect(), world.connect());
    for _ in 0..2 {
        assert_eq!(world.ask(id, &children("/")), 0);
    }
    assert_eq!(world.ask(other, &set("/", -1)), 0);
    assert_eq!((world.events(id), world.watches.len()), (vec![], 1));
    assert_eq!(world.ask(other, &create("/a", 0)), 0);
    assert_eq!(world.events(id), [(4, "/".to_owned())]);
    assert_eq!((world.watches.len(), world.watches.held_bytes()), (0, 0));
}

#[test]
fn as_many_as_a_client_may_have_are_armed_anew_after_a_reconnect() {
    let mut world = World::new();
    let ((id, _), (other, _)) = (world.connect(), world.connect());
    let paths: Vec<String> = (0..WATCHES_MAX).map(|it| format!("/none-{it}")).collect();
    let (some, others) = paths.split_at(WATCHES_MAX / 2);
    let all = again(some, others);
    for _ in 0..2 {
        assert_eq!(world.ask(id, &all), 0, "the same ones are no more");
    }
    for path in &paths {
        assert_eq!(world.ask(other, &create(path, 0)), 0);
    }
    let told = world.events(id);
    assert_eq!(told, paths.iter().map(|path| (1, path.clone())).collect::<Vec<_>>());
    // This `SetWatches2` exceeds the limit by one. Clients ignore an error in its response, so the
    // connection is closed instead.
    let (id, _) = world.connect();
    world.send(id, &again(&["/one-more".to_string()], &paths));
    world.run(4);
    assert!(world.clients[id].packet().is_none() && world.clients[id].connection.is_over());
}

#[test]
fn a_multi_read_sets_no_watch() {
    let mut world = World::new();
    let (id, _) = world.connect();
    assert_eq!(world.ask(id, &Request::MultiRead(vec![get("/", true), children("/")])), 0);
    assert_eq!(world.watches.len(), 0);
}
