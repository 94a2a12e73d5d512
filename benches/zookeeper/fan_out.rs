//! Measures one write to a znode that many sessions watch.

use std::{
    error::Error,
    time::{Duration, Instant},
};

use quorate::internal::zookeeper::{PathRecord, Request, SetDataRequest};

use crate::{
    Size, VALUE_BYTES,
    clients::{Clients, Received},
    load,
    servers::{Cpu, Servers},
    table::Row,
};

/// Repeatedly changes a znode that every session watches. Setting the watches is not measured.
pub(crate) fn run(servers: &Servers, size: Size) -> Result<Row, Box<dyn Error>> {
    let mut clients = Clients::open(servers.addresses(), size.sessions)?;
    load::create_all(&mut clients, &[WATCHED.to_owned()])?;
    let (mut samples, mut elapsed, mut cost) = (Vec::new(), Duration::ZERO, Cpu::default());
    for _ in 0..size.rounds {
        for some in 0..clients.len().div_ceil(ARMED_AT_ONCE) {
            let first = some * ARMED_AT_ONCE;
            for client in first..(first + ARMED_AT_ONCE).min(clients.len()) {
                // The client's server may not have applied the last write yet.
                clients.ask(client, &Request::Sync(PathRecord { path: WATCHED }));
                clients.ask(client, &load::get(WATCHED, true));
            }
            clients.settle()?;
        }
        let (before, start, mut told) = (servers.cpu()?, Instant::now(), 0);
        let data = Some(&[8; VALUE_BYTES][..]);
        clients.ask(0, &Request::SetData(SetDataRequest { path: WATCHED, data, version: -1 }));
        while told < clients.len() {
            clients.turn(|_, _, event| {
                if matches!(event, Received::Event) {
                    told += 1;
                    samples.push(u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX));
                }
                Ok(())
            })?;
            if start.elapsed() > EVENTS_MAX {
                return Err(format!("{told} of {} events arrived", clients.len()).into());
            }
        }
        elapsed += start.elapsed();
        cost = cost.plus(servers.cpu()?.since(before));
        clients.settle()?;
    }
    Ok(Row::new("fan_out", servers.name(), (elapsed, cost), &mut samples))
}

const WATCHED: &str = "/watched";
/// The number of requests in flight while the watches are set.
const ARMED_AT_ONCE: usize = 512;
const EVENTS_MAX: Duration = Duration::from_secs(30);
