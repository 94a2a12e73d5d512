//! One call at a time from a ZooKeeper client, on the leader of three server processes.

use std::{
    io::{self, Write as _},
    net::{SocketAddr, TcpStream},
    time::{Duration, Instant},
};

use quorate::internal::zookeeper::{
    AclEntry, CreateRequest, Id, OpCode, PathRecord, Request, SetDataRequest, WatchedRequest,
};
use testkit::wait;

use crate::{
    Outcome, Run, VALUE,
    clients::{Clients, Received},
    servers::{self, Servers, Software},
    timing,
    trees::{BATCH, PARENT, SMALL, key},
};

pub(crate) fn quorate(run: &Run<'_>) -> Outcome<Vec<f64>> {
    measure(run, &Software::Ours(run.program.to_owned()), run.window())
}

pub(crate) fn apache(run: &Run<'_>) -> Outcome<Vec<f64>> {
    let apache = servers::apache().ok_or("install Java and Debian's zookeeper package")?;
    measure(run, &apache, JVM_WARM_UP / run.divisor)
}

fn measure(run: &Run<'_>, software: &Software, warm_up: Duration) -> Outcome<Vec<f64>> {
    let servers = Servers::start(software, run.dir)?;
    let mut clients = Clients::open(&[leader(&servers)], 2)?;
    let keys: Vec<_> = (0..SMALL / run.divisor).map(|number| key(PARENT, number)).collect();
    call(&mut clients, &[create(PARENT)])?;
    for batch in keys.chunks(BATCH) {
        call(&mut clients, &[Request::Multi(batch.iter().map(|key| create(key)).collect())])?;
    }

    let path = &keys[0];
    let sync = || Request::Sync(PathRecord { path: "/" });
    let set = [Request::SetData(SetDataRequest { path, data: Some(VALUE), version: -1 })];
    let get = [sync(), Request::GetData(WatchedRequest { path, watch: false })];
    let list = [sync(), Request::GetChildren(WatchedRequest { path: PARENT, watch: false })];
    let cases = [&set[..], &get, &list];
    let mut time = |requests, window| timing::repeated(window, || call(&mut clients, requests));
    // The first pass lets the JVM compile the server.
    for requests in cases {
        time(requests, warm_up / cases.len() as u32)?;
    }
    cases.into_iter().map(|requests| time(requests, run.window())).collect()
}

/// Sends the requests of the first client at once, and waits for their responses.
fn call(clients: &mut Clients, requests: &[Request<'_>]) -> Outcome {
    for request in requests {
        clients.ask(0, request);
    }
    let mut pending = requests.len();
    let mut last_sent = Instant::now();
    while pending > 0 {
        clients.turn(|client, _, received| {
            pending -= usize::from(client == 0 && matches!(received, Received::Answer(..)));
            Ok(())
        })?;
        // ZooKeeper 3.8.0 sometimes holds a lone request until another one arrives.
        if pending > 0 && last_sent.elapsed() > STALL {
            clients.ask(1, &Request::Sync(PathRecord { path: "/" }));
            last_sent = Instant::now();
        }
    }
    Ok(())
}

/// Waits until a server reports that it leads, which can be later than its first response.
fn leader(servers: &Servers) -> SocketAddr {
    let report = |address: &SocketAddr| {
        let mut socket = TcpStream::connect(address)?;
        socket.write_all(b"srvr")?;
        io::read_to_string(socket)
    };
    let leads =
        |address: &SocketAddr| report(address).is_ok_and(|text| text.contains("Mode: leader"));
    wait::until_some("a server leads", || servers.addresses().iter().copied().find(leads))
}

fn create(path: &str) -> Request<'_> {
    let acl = vec![AclEntry { perms: 31, id: Id { scheme: "world", id: "anyone" } }];
    Request::Create(OpCode::Create, CreateRequest { path, data: Some(VALUE), acl, flags: 0 })
}

const JVM_WARM_UP: Duration = Duration::from_secs(12);
const STALL: Duration = Duration::from_millis(100);
