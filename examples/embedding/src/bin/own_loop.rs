//! A member on its own tokio loop, with UDP as its transport and redb as its storage.
//!
//! The leader increments a counter, and every member follows it. Start each of these in a terminal:
//!
//! ```console
//! cargo run -p embedding --bin own_loop -- 1 1.redb 127.0.0.1:7001 127.0.0.1:7002 127.0.0.1:7003
//! cargo run -p embedding --bin own_loop -- 2 2.redb 127.0.0.1:7001 127.0.0.1:7002 127.0.0.1:7003
//! cargo run -p embedding --bin own_loop -- 3 3.redb 127.0.0.1:7001 127.0.0.1:7002 127.0.0.1:7003
//! ```
//!
//! The datagrams are not authenticated, so use this transport only on a trusted network.

use std::{collections::BTreeMap, env, net::SocketAddr, process::ExitCode, time::Duration};

use embedding::RedbStore;
use quorate::{
    Bytes, ClusterId, Config, Limits, NodeId, Service, driver::Host, service::Term, store::BoxError,
};
use tokio::{net::UdpSocket, time::sleep};

type Addresses = BTreeMap<NodeId, SocketAddr>;

/// The largest datagram that passes most networks without IP fragmentation.
const DATAGRAM_BYTES: usize = 1_200;

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

#[tokio::main]
async fn run() -> Result<(), BoxError> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [id, file, addresses @ ..] = &arguments[..] else {
        return Err("usage: own_loop ID FILE ADDRESS..., with the addresses in order of id".into());
    };
    let id = NodeId::new(id.parse()?).ok_or("ids start at 1")?;
    let mut members = Addresses::new();
    for (id, address) in (1..).filter_map(NodeId::new).zip(addresses) {
        members.insert(id, address.parse()?);
    }

    // These are tiny, so that snapshots and compaction happen within seconds.
    let mut limits = Limits::default();
    limits.snapshot_log_bytes = 4 << 10;
    limits.log_tail_bytes_max = 1 << 10;
    let config = Config::founding(ClusterId::named("own loop"), id, members.keys().copied())
        .limits(limits)
        .frame_bytes_max(DATAGRAM_BYTES)
        .build()?;
    let socket = UdpSocket::bind(members[&id]).await?;
    let host = Host::manual(config, RedbStore::open(file.as_ref())?)?.with_disk_threads()?;

    let service = Service::with_ttl(host.client(), Duration::from_secs(3));
    // The loop has a task of its own, so that the application's work cannot delay it.
    let member = tokio::spawn(run_member(host, socket, members));
    tokio::select! {
        result = member => result?,
        result = run_application(service) => result,
    }
}

async fn run_member(mut host: Host, socket: UdpSocket, members: Addresses) -> Result<(), BoxError> {
    let mut buffer = [0; DATAGRAM_BYTES];
    loop {
        let turn = host.turn(host.now());
        for message in turn.messages {
            if let Some(address) = members.get(&message.to) {
                // A message that is lost is sent again.
                let _ = socket.send_to(&message.bytes, address).await;
            }
        }
        if let Some(ended) = turn.ended {
            return Err(ended.into());
        }
        tokio::select! {
            Ok((length, source)) = socket.recv_from(&mut buffer) => {
                if let Some((&from, _)) = members.iter().find(|(_, address)| **address == source) {
                    host.step(from, Bytes::copy_from_slice(&buffer[..length]));
                }
            }
            () = host.woken() => {}
            () = sleep(turn.timeout) => {}
        }
    }
}

async fn run_application(service: Service) -> Result<(), BoxError> {
    // This waits for as long as the cluster has no quorum.
    let report = |term: Term| async move { println!("locked with token {}", term.token()) };
    service.with_lock("/locks/startup", report).await?;

    let counter = service.follow("/counter").await?;
    let follow = async {
        loop {
            println!("sees {}", parse(counter.latest())?);
            counter.changed().await?;
        }
    };
    tokio::select! {
        result = follow => result,
        result = service.lead("/leader", |term| count(&service, term)) => result?,
    }
}

/// Increments the counter. Writes through the term are applied only while this member leads.
async fn count(service: &Service, term: Term) -> Result<(), BoxError> {
    println!("leads with token {}", term.token());
    let mut value = parse(service.get("/counter").await?)?;
    loop {
        value += 1;
        term.put("/counter", value.to_string()).await?;
        println!("wrote {value}");
        sleep(Duration::from_millis(20)).await;
    }
}

fn parse(value: Option<Bytes>) -> Result<u64, BoxError> {
    Ok(String::from_utf8_lossy(value.as_deref().unwrap_or(b"0")).parse()?)
}
