//! Clients that keep a fixed number of requests in flight.

use std::{
    error::Error,
    time::{Duration, Instant},
};

use quorate::internal::zookeeper::{
    AclEntry, CreateRequest, Id, OpCode, PathRecord, Request, SetDataRequest, WatchedRequest,
};
use testkit::random::XorShift;

use crate::{
    CONNECTIONS, IN_FLIGHT, KEYS, Size, VALUE_BYTES,
    clients::{Client, Clients, Received},
    servers::{Cpu, Servers},
    table::Row,
};

/// The kind of request that the clients send.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Load {
    Get,
    /// A sync followed by a get, counted as one operation.
    SyncGet,
    Set,
    /// Writes with one in flight, either in total or per connection.
    Set1,
    Set64,
    Create,
}

impl Load {
    /// The loads in running order. Those that do not grow the tree come first, and warm up the JIT.
    /// Creates come last, so that the snapshots that they cause do not affect the others.
    pub(crate) const ALL: [Self; 6] =
        [Self::Get, Self::SyncGet, Self::Set1, Self::Set64, Self::Set, Self::Create];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Set => "set",
            Self::Set1 => "set-1",
            Self::Set64 => "set-64",
            Self::Get => "get",
            Self::SyncGet => "sync+get",
        }
    }

    /// Returns the number of concurrent requests.
    fn in_flight(self) -> usize {
        match self {
            Self::Set1 => 1,
            Self::Set64 => CONNECTIONS,
            _ => IN_FLIGHT,
        }
    }

    fn ask(self, line: &mut Client, client: usize, draw: &mut XorShift) {
        let now = Instant::now();
        let data = Some(&[9; VALUE_BYTES][..]);
        let key = key(draw.next_u64() % KEYS as u64);
        match self {
            Self::Create => {
                let path = format!("/load-{client}/{:016x}", draw.next_u64());
                line.ask(&create(&path), now);
            }
            Self::Set | Self::Set1 | Self::Set64 => {
                let path = &key;
                line.ask(&Request::SetData(SetDataRequest { path, data, version: -1 }), now);
            }
            Self::Get => line.ask(&get(&key, false), now),
            Self::SyncGet => {
                line.ask(&Request::Sync(PathRecord { path: &key }), now);
                line.ask(&get(&key, false), now);
            }
        }
    }

    /// Returns whether a response with this opcode completes an operation.
    fn is_done_by(self, op: OpCode) -> bool {
        self != Self::SyncGet || op == OpCode::GetData
    }
}

/// The counts of the measured interval.
struct Counted {
    start: Instant,
    warm: Duration,
    time: Duration,
    /// The start of the measured interval, and the CPU use until then.
    begun: Option<(Instant, Cpu)>,
    samples: Vec<u64>,
}

impl Counted {
    fn new(size: Size) -> Self {
        let (start, warm, time) = (Instant::now(), size.warm, size.time);
        Self { start, warm, time, begun: None, samples: Vec::new() }
    }

    fn add(&mut self, since: Instant) {
        if self.begun.is_some() {
            let ns = u64::try_from(since.elapsed().as_nanos()).unwrap_or(u64::MAX);
            self.samples.push(ns);
        }
    }

    /// Returns the result row once the measured interval is over.
    fn ends(
        &mut self,
        servers: &Servers,
        name: &'static str,
    ) -> Result<Option<Row>, Box<dyn Error>> {
        match self.begun {
            None if self.start.elapsed() >= self.warm => {
                self.begun = Some((Instant::now(), servers.cpu()?));
            }
            Some((begun, before)) if begun.elapsed() >= self.time => {
                let (elapsed, cost) = (begun.elapsed(), servers.cpu()?.since(before));
                let samples = &mut self.samples;
                return Ok(Some(Row::new(name, servers.name(), (elapsed, cost), samples)));
            }
            _ => {}
        }
        Ok(None)
    }
}

/// Measures one kind of request, with a window of them on every connection.
pub(crate) fn run(servers: &Servers, load: Load, size: Size) -> Result<Row, Box<dyn Error>> {
    let mut clients = Clients::open(servers.addresses(), CONNECTIONS)?;
    if load == Load::Create {
        let parents: Vec<String> = (0..CONNECTIONS).map(|it| format!("/load-{it}")).collect();
        create_all(&mut clients, &parents)?;
    }
    let mut draw = XorShift(0x9e37_79b9_7f4a_7c15);
    let mut counted = Counted::new(size);
    for client in (0..clients.len()).cycle().take(load.in_flight()) {
        clients.with(client, |line| load.ask(line, client, &mut draw));
    }
    loop {
        clients.turn(|client, line, told| {
            if let Received::Answer(op, since) = told {
                if load.is_done_by(op) {
                    counted.add(since);
                    load.ask(line, client, &mut draw);
                }
            }
            Ok(())
        })?;
        if let Some(row) = counted.ends(servers, load.name())? {
            clients.settle()?;
            return Ok(row);
        }
    }
}

/// Measures connections that open a session, close it, and are replaced by new ones.
pub(crate) fn sessions(servers: &Servers, size: Size) -> Result<Row, Box<dyn Error>> {
    let mut clients = Clients::open(servers.addresses(), SESSIONS_AT_ONCE)?;
    let mut since = vec![Instant::now(); clients.len()];
    let mut counted = Counted::new(size);
    for client in 0..clients.len() {
        clients.ask(client, &Request::CloseSession);
    }
    let mut over = Vec::new();
    loop {
        clients.turn(|client, line, told| {
            match told {
                Received::Opened => line.ask(&Request::CloseSession, since[client]),
                Received::Answer(..) => over.push(client),
                Received::Event => {}
            }
            Ok(())
        })?;
        for client in over.drain(..) {
            counted.add(since[client]);
            since[client] = Instant::now();
            clients.replace(client)?;
        }
        if let Some(row) = counted.ends(servers, "session")? {
            return Ok(row);
        }
    }
}

/// Creates the znodes that are written and read.
pub(crate) fn create_keys(servers: &Servers) -> Result<(), Box<dyn Error>> {
    let keys: Vec<String> = (0..KEYS as u64).map(key).collect();
    create_all(&mut Clients::open(servers.addresses(), CONNECTIONS)?, &keys)
}

/// Creates a znode at each path.
pub(crate) fn create_all(clients: &mut Clients, paths: &[String]) -> Result<(), Box<dyn Error>> {
    for some in paths.chunks(IN_FLIGHT) {
        for (n, path) in some.iter().enumerate() {
            clients.ask(n % clients.len(), &create(path));
        }
        clients.settle()?;
    }
    Ok(())
}

pub(crate) fn create(path: &str) -> Request<'_> {
    let everybody = AclEntry { perms: 31, id: Id { scheme: "world", id: "anyone" } };
    let (data, acl, flags) = (Some(&[7; VALUE_BYTES][..]), vec![everybody], 0);
    Request::Create(OpCode::Create, CreateRequest { path, data, acl, flags })
}

pub(crate) fn get(path: &str, watch: bool) -> Request<'_> {
    Request::GetData(WatchedRequest { path, watch })
}

fn key(number: u64) -> String {
    format!("/key-{number:05}")
}

const SESSIONS_AT_ONCE: usize = 64;
