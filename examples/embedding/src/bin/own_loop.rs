//! A member on its own tokio loop, with UDP as its transport and redb as its storage.
//!
//! ```console
//! export SERVERS="127.0.0.1:7001 127.0.0.1:7002 127.0.0.1:7003"
//! INIT=yes cargo run -p embedding --bin own_loop -- 1 1.redb $SERVERS &  # INIT: the first start
//! for i in 2 3; do cargo run -p embedding --bin own_loop -- $i $i.redb $SERVERS & done
//! cargo run -p embedding --bin worker -- $SERVERS
//! curl 127.0.0.1:7001/ready  # or /alive; and `-X POST` for /may-stop
//! ```
//!
//! Kill a server, delete its file and start it again: it becomes a voter again by itself.

use std::{env, process::ExitCode};

use axum::{
    Router,
    extract::State,
    http::StatusCode,
    routing::{get, post},
};
use embedding::{RedbStore, counter, udp};
use quorate::{
    ClusterId, Config, NodeId,
    driver::{Host, Probes},
    options::Limits,
    store::BoxError,
};
use tokio::{
    net::{TcpListener, UdpSocket},
    runtime::Handle,
};

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

#[tokio::main]
async fn run() -> Result<(), BoxError> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let [number, file, addresses @ ..] = &arguments[..] else {
        return Err("usage: own_loop NUMBER FILE ADDRESS..., with all servers in order".into());
    };
    let number = NodeId::new(number.parse()?).ok_or("numbers start at 1")?;
    let servers = udp::parse_servers(addresses)?;

    // These are tiny, so that snapshots and compaction happen within seconds.
    let mut limits = Limits::default();
    limits.snapshot_log_bytes = 4 << 10;
    limits.log_tail_bytes_max = 1 << 10;
    let config = Config::founding(ClusterId::named("own loop"), number, servers.keys().copied())
        .limits(limits)
        .frame_bytes_max(udp::DATAGRAM_BYTES)
        .build()?;
    let socket = UdpSocket::bind(servers[&number]).await?;
    let listener = TcpListener::bind(servers[&number]).await?;
    let runtime = Handle::current();
    let mut host = Host::builder(config)
        .self_healing()
        .disk_jobs(move |job| drop(runtime.spawn_blocking(job)))
        .open_async(RedbStore::open(file.as_ref())?)
        .await?;
    if env::var_os("INIT").is_some() {
        host.found();
    }

    let application = counter::run(host.client(), |event, value| println!("{event} {value}"));
    let probes = axum::serve(listener, probes(host.probes()));
    // The loop has a task of its own, so that the application's work cannot delay it.
    let member = tokio::spawn(udp::run(host, socket, servers));
    tokio::select! {
        ended = member => Err(ended?.into()),
        result = probes => Ok(result?),
        result = application => result,
    }
}

fn probes(probes: Probes) -> Router {
    let alive = async |State(probes): State<Probes>| respond(probes.health().alive);
    let ready = async |State(probes): State<Probes>| respond(probes.health().ready);
    let may_stop = async |State(probes): State<Probes>| respond(probes.may_stop_async().await);
    Router::new()
        .route("/alive", get(alive))
        .route("/ready", get(ready))
        .route("/may-stop", post(may_stop))
        .with_state(probes)
}

fn respond(result: Result<(), String>) -> Result<(), (StatusCode, String)> {
    result.map_err(|reason| (StatusCode::SERVICE_UNAVAILABLE, reason))
}
