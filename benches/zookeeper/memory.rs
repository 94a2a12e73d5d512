//! Measures a server's memory use per znode.

use std::{
    error::Error,
    time::{Duration, Instant},
};

use quorate::internal::zookeeper::Request;

use crate::{
    Size,
    clients::{Clients, Received},
    load::{self, Load},
    servers::Servers,
    table::Row,
};

/// Creates znodes with values, and reports the mean growth of the servers' live heaps.
pub(crate) fn run(servers: &Servers, size: Size) -> Result<Row, Box<dyn Error>> {
    // Fill the log tails and the histories first. They are bounded, and do not grow afterwards.
    load::run(servers, Load::Set, size)?;
    let mut clients = Clients::open(servers.addresses(), 3)?;
    let parents: Vec<String> =
        (0..size.nodes / CHILDREN).map(|it| format!("/many-{it:04}")).collect();
    load::create_all(&mut clients, &parents)?;
    let before = servers.memory_bytes()?;
    // Each transaction creates some of the children of one parent.
    let mut left =
        parents.iter().flat_map(|it| (0..CHILDREN / TXN_OPS).map(move |part| (it, part * TXN_OPS)));
    let mut next = || -> Option<Vec<String>> {
        let (parent, first) = left.next()?;
        Some((0..TXN_OPS).map(|n| format!("{parent}/node-{:04}", first + n)).collect())
    };
    for client in 0..clients.len() * TXNS_UNDER_WAY {
        if let Some(paths) = next() {
            clients.ask(client % clients.len(), &multi(&paths));
        }
    }
    while clients.requests_in_flight() > 0 {
        clients.turn(|_, line, told| {
            if let (Received::Answer(..), Some(paths)) = (told, next()) {
                line.ask(&multi(&paths), Instant::now());
            }
            Ok(())
        })?;
    }
    // Wait for snapshots in progress, which also use memory.
    std::thread::sleep(SETTLE);
    let after = servers.memory_bytes()?;
    let [live, resident] = [0, 1].map(|it| (after[it] - before[it]) / size.nodes as f64);
    println!("{}: {resident:.0} bytes of resident memory for each node", servers.name());
    Ok(Row::of_memory("memory", servers.name(), live))
}

fn multi(paths: &[String]) -> Request<'_> {
    Request::Multi(paths.iter().map(|it| load::create(it)).collect())
}

const CHILDREN: usize = 1_000;
const TXN_OPS: usize = 100;
const TXNS_UNDER_WAY: usize = 4;
const SETTLE: Duration = Duration::from_secs(5);
