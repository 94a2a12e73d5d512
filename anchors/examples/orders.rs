//! A service on a plain Kubernetes Deployment, for quorate's `docs/deploy/anchored.yaml`.
//!
//! One instance leads, and all take turns at a lock. Each prints what it holds.
//!
//! | variable | value |
//! |---|---|
//! | `LEASE` | the name of the Lease, in the pod's namespace |
//! | `DATA` | a scratch directory |
//! | `POD_IP` | the address at which the other instances reach this one |
//! | `SECRET_FILE` | optional: a file with the secret of the members |

use std::{
    env,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    process::ExitCode,
    sync::Arc,
    time::{Duration, SystemTime},
};

use axum::{Router, extract::State, http::StatusCode, routing::get};
use quorate::{Error, Member, Service, service::Term, tcp::ClusterSecret};
use quorate_anchors::KubernetesLease;
use tokio::{
    net::TcpListener,
    select,
    signal::unix::{SignalKind, signal},
    spawn,
    time::{sleep, timeout},
};

#[tokio::main]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().init();
    let Err(error) = run().await else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

async fn run() -> Result<(), Box<dyn std::error::Error>> {
    let mut terminated = signal(SignalKind::terminate())?;
    let ip: IpAddr = variable("POD_IP")?.parse()?;
    let any = match ip {
        IpAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
    };
    let probes = TcpListener::bind((any, PROBE_PORT)).await?;

    let anchor = KubernetesLease::new(kube::Client::try_default().await?, variable("LEASE")?);
    let mut builder = Member::builder("orders")
        .data(variable("DATA")?)
        .listen(SocketAddr::new(any, MEMBER_PORT))
        .advertise(SocketAddr::new(ip, MEMBER_PORT))
        .anchor(anchor, spawn);
    if let Some(file) = env::var_os("SECRET_FILE") {
        builder = builder.secret(ClusterSecret::from_file(file)?);
    }
    let member = Arc::new(builder.start()?);

    let router = Router::new().route("/alive", get(alive)).route("/ready", get(ready));
    spawn(axum::serve(probes, router.with_state(Arc::clone(&member))).into_future());

    // As tasks, the jobs keep running during the shutdown, and so can end in order.
    let ended = select! {
        _ = terminated.recv() => Ok(Ok(())),
        ended = spawn(member.lead("/leader", |term| work("leader", term))) => ended,
        ended = spawn(take_turns(member.service().clone())) => ended,
    };
    // This hands the vote over. Without it, an ordinary update can lose the quorum.
    member.shutdown().await?;
    Ok(ended??)
}

async fn take_turns(service: Service) -> Result<(), Error> {
    loop {
        let turn = service.with_lock("/locks/billing", |term| bill(&service, term));
        match turn.await.flatten() {
            Ok(()) => {}
            Err(Error::ServiceClosed) => return Ok(()),
            Err(error) => {
                eprintln!("billing has failed: {error}");
                sleep(TURN).await;
            }
        }
    }
}

async fn bill(service: &Service, term: Term) -> Result<(), Error> {
    // The count starts again in an empty tree, whereas the token continues to grow.
    let founded = service.get("/quorate/founded").await?.unwrap_or_default();
    let count = term.counter("/bills").add(1).await?;
    let token = term.token().as_u64();
    println!("billed token={token} count={count} founded={}", String::from_utf8_lossy(&founded));
    let _ = timeout(TURN, work("lock", term)).await;
    Ok(())
}

/// Stands for the real work, which would pass the token to the systems that it changes.
async fn work(claim: &str, term: Term) {
    loop {
        // The clock is read first, so the claim was held at that time even if the process pauses.
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        if term.is_stopping() {
            return;
        }
        println!("holding {claim} token={} at={:.6}", term.token().as_u64(), now.as_secs_f64());
        sleep(STEP).await;
    }
}

async fn alive(State(member): State<Arc<Member>>) -> (StatusCode, String) {
    respond(member.health_async().await.alive)
}

async fn ready(State(member): State<Arc<Member>>) -> (StatusCode, String) {
    respond(member.health_async().await.ready)
}

fn respond(result: Result<(), String>) -> (StatusCode, String) {
    match result {
        Ok(()) => (StatusCode::OK, "yes\n".to_owned()),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason + "\n"),
    }
}

fn variable(name: &str) -> Result<String, String> {
    env::var(name).map_err(|error| format!("{name}: {error}"))
}

const MEMBER_PORT: u16 = 7001;
const PROBE_PORT: u16 = 8080;
const TURN: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(200);
