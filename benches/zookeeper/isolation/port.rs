//! The offenders and the bystander that are ZooKeeper clients.

use std::time::{Duration, Instant};

use quorate::internal::zookeeper::{
    AclEntry, CreateRequest, Id, OpCode, Request, SetDataRequest, WatchRequest, WatchedRequest,
};

use super::Outcome;
use crate::{clients::Clients, servers::Servers};

/// Writes through the first server, with `repeat`.
pub(super) fn bystander(
    servers: &Servers,
    repeat: impl FnOnce(&mut dyn FnMut() -> Outcome) -> Outcome,
) -> Outcome {
    let mut client = Clients::open(&servers.addresses()[..1], 1)?;
    call(&mut client, &create("/lock", EPHEMERAL))?;
    repeat(&mut || call(&mut client, &set("/lock", b"1")))
}

/// 100 clients list 50,000 children, three times each.
pub(super) fn listings(servers: &Servers, begin: &dyn Fn()) -> Outcome {
    fill(&mut Clients::open(&servers.addresses()[..1], 1)?, 50_000, PERSISTENT)?;
    let mut clients = Clients::open(&servers.addresses()[..1], 100)?;
    begin();
    let list = Request::GetChildren(WatchedRequest { path: DIRECTORY, watch: false });
    (0..300).for_each(|number| clients.ask(number % 100, &list));
    clients.settle()
}

/// A session with 100,000 ephemeral znodes ends under 200 recursive watches.
pub(super) fn end_under_watches(servers: &Servers, begin: &dyn Fn()) -> Outcome {
    // ZooKeeper cannot close a session whose paths exceed its packet limit, so there are two.
    let mut owners = Clients::open(&servers.addresses()[1..2], 2)?;
    fill(&mut owners, 100_000, EPHEMERAL)?;
    let mut watchers = Clients::open(&servers.addresses()[..1], 200)?;
    let watch = Request::AddWatch(WatchRequest { path: DIRECTORY, kind: RECURSIVE });
    (0..200).for_each(|watcher| watchers.ask(watcher, &watch));
    watchers.settle()?;
    begin();
    (0..2).for_each(|owner| owners.ask(owner, &Request::CloseSession));
    // The servers close these connections.
    let _ = owners.turn(|_, _, _| Ok(()));
    let mut events = 0;
    let began = Instant::now();
    while events < 200 * 100_000 {
        if began.elapsed() > Duration::from_secs(30) {
            return Err(format!("only {events} notifications have arrived in 30 s").into());
        }
        watchers.turn(|_, _, _| {
            events += 1;
            Ok(())
        })?;
    }
    Ok(())
}

/// 500 writes of 200 kB through another server, each awaited.
pub(super) fn bulk_load(servers: &Servers, begin: &dyn Fn()) -> Outcome {
    let mut client = Clients::open(&servers.addresses()[1..2], 1)?;
    call(&mut client, &create("/file", PERSISTENT))?;
    begin();
    (0..500).try_for_each(|_| call(&mut client, &set("/file", &ZEROS[..200_000])))
}

/// 100 writes of 500 kB at once, through the bystander's server.
pub(super) fn large_writes(servers: &Servers, begin: &dyn Fn()) -> Outcome {
    let mut clients = Clients::open(&servers.addresses()[..1], 10)?;
    call(&mut clients, &create("/file", PERSISTENT))?;
    begin();
    (0..100).for_each(|number| clients.ask(number % 10, &set("/file", &ZEROS)));
    clients.settle()
}

/// Creates `count` children of [`DIRECTORY`], with all `clients` in turn.
fn fill(clients: &mut Clients, count: usize, flags: i32) -> Outcome {
    call(clients, &create(DIRECTORY, PERSISTENT))?;
    let paths: Vec<String> = (0..count).map(|number| format!("{DIRECTORY}/{number}")).collect();
    for (number, batch) in paths.chunks(1_000).enumerate() {
        let creations = batch.iter().map(|path| create(path, flags)).collect();
        clients.ask(number % clients.len(), &Request::Multi(creations));
        clients.settle()?;
    }
    Ok(())
}

fn call(clients: &mut Clients, request: &Request<'_>) -> Outcome {
    clients.ask(0, request);
    clients.settle()
}

fn create(path: &str, flags: i32) -> Request<'_> {
    let acl = vec![AclEntry { perms: 31, id: Id { scheme: "world", id: "anyone" } }];
    Request::Create(OpCode::Create, CreateRequest { path, data: Some(b""), acl, flags })
}

fn set<'a>(path: &'a str, data: &'a [u8]) -> Request<'a> {
    Request::SetData(SetDataRequest { path, data: Some(data), version: -1 })
}

static ZEROS: [u8; 500_000] = [0; 500_000];
const DIRECTORY: &str = "/d";
const PERSISTENT: i32 = 0;
const EPHEMERAL: i32 = 1;
const RECURSIVE: i32 = 1;
