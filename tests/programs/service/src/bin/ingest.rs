//! A service whose instances share the partitions of a source and route requests to their owners.
//! They also limit their uploads, follow a setting, number their batches, and take turns to report.
//!
//! Start each instance with the same list, in a terminal of its own:
//!
//! ```console
//! founders=127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003
//! HTTP=127.0.0.1:8001 cargo run -p service --bin ingest -- 127.0.0.1:7001 data-1 $founders
//! HTTP=127.0.0.1:8002 cargo run -p service --bin ingest -- 127.0.0.1:7002 data-2 $founders
//! HTTP=127.0.0.1:8003 cargo run -p service --bin ingest -- 127.0.0.1:7003 data-3 $founders
//! ```
//!
//! Without arguments, it runs alone and in memory. `HTTP` is the listen address for requests, and
//! `PROBES` is that for health probes.

use std::{
    env,
    process::ExitCode,
    sync::{Arc, OnceLock},
    time::{Duration, SystemTime},
};

use axum::{
    Router,
    extract::{Path, State},
    http::StatusCode,
    response::{IntoResponse, Redirect, Response},
    routing::{get, post},
};
use quorate::{
    Error, Member,
    service::{
        Assignment, FailurePolicy, Followed, FollowedJson, Ids, Partitioning, Schedule, Term,
    },
};
use tokio::{
    net::TcpListener,
    select,
    signal::unix::{SignalKind, signal},
    spawn,
    sync::oneshot,
    time::{sleep, timeout},
};

type BoxError = Box<dyn std::error::Error>;

const GROUP: &str = "/ingest/partitions";

#[derive(Clone, serde::Deserialize)]
struct Settings {
    batch_size: u64,
}

struct App {
    member: Member,
    ids: Ids,
    /// The owner of each partition, as its HTTP address. Set once the instance has joined its
    /// cluster.
    routes: OnceLock<Followed<Assignment>>,
}

#[tokio::main]
async fn main() -> ExitCode {
    let Err(error) = run().await else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

async fn run() -> Result<(), BoxError> {
    let mut terminated = signal(SignalKind::terminate())?;
    let builder = match &env::args().skip(1).collect::<Vec<_>>()[..] {
        [] => Member::standalone(),
        [listen, data, founders] => {
            // The first start needs `quorate init --data DIRECTORY` on one of the founders.
            Member::builder("ingest").data(data).listen(listen).founders(founders.split(','))
        }
        _ => return Err("usage: ingest [HOST:PORT DIRECTORY FOUNDER,FOUNDER,..]".into()),
    };
    let member = builder.session_ttl(Duration::from_secs(5)).start()?;
    // The instance reserves 100 ids at a time.
    let ids = member.ids("/ingest/batch-ids", 100);
    let app = Arc::new(App { member, ids, routes: OnceLock::new() });

    let probes = Router::new()
        .route("/{probe}", get(probe))
        .route("/may_stop", post(may_stop))
        .with_state(Arc::clone(&app));
    spawn(axum::serve(bind("PROBES").await?, probes).into_future());

    let listener = bind("HTTP").await?;
    let address = listener.local_addr()?.to_string();
    let router = Router::new().route("/partitions/{partition}", get(route));
    let (stop, stopped) = oneshot::channel::<()>();
    let server = axum::serve(listener, router.with_state(Arc::clone(&app)));
    let server = spawn(server.with_graceful_shutdown(async { _ = stopped.await }).into_future());

    select! {
        _ = terminated.recv() => {}
        failed = work(Arc::clone(&app), address) => failed?,
    }
    // Requests in flight get 3 s to finish, so that one that never does cannot prevent the
    // shutdown.
    drop(stop);
    let _ = timeout(Duration::from_secs(3), server).await;
    Ok(app.member.shutdown().await?)
}

/// Listens at the address in the environment variable, or else on a free loopback port.
async fn bind(variable: &str) -> std::io::Result<TcpListener> {
    TcpListener::bind(env::var(variable).unwrap_or("127.0.0.1:0".into())).await
}

async fn work(app: Arc<App>, address: String) -> Result<(), BoxError> {
    let policy = FailurePolicy::restart(|failure| eprintln!("{failure}"));
    // The timeout applies only to the runs of the schedule, and not to the jobs of partitions.
    let service = app.member.with_failure_policy(policy.run_timeout(Duration::from_secs(60)));
    service.ready().await?;
    let _ = app.routes.set(service.follow_partitions(GROUP).await?);
    let settings = service.follow_json_or("/ingest/settings", Settings { batch_size: 100 }).await?;

    let consume = move |partition, term: Term| async move {
        while !term.is_stopping() {
            ingest_batch(&app, &settings, partition, &term).await?;
            sleep(Duration::from_millis(200)).await;
        }
        Ok::<(), Error>(())
    };
    let partitioning = Partitioning::new(6).address(address);
    let every_second = Schedule::every(Duration::from_secs(1)).at_most_once();
    // As tasks, the jobs keep running during the shutdown, and so can finish their batches.
    select! {
        ended = spawn(service.partitions(GROUP, partitioning, consume)) => Ok(ended??),
        ended = spawn(service.schedule("/ingest/report", every_second, report)) => Ok(ended??),
    }
}

async fn ingest_batch(
    app: &App,
    settings: &FollowedJson<Settings>,
    partition: u32,
    term: &Term,
) -> Result<(), Error> {
    let checkpoint = format!("/ingest/offsets/{partition}");
    let start: u64 = app.member.get_json(&checkpoint).await?.unwrap_or(0);
    let end = start + settings.latest().map_or(0, |settings| settings.batch_size);
    let id = app.ids.next().await?;
    let upload = |_permit| sleep(Duration::from_millis(20)); // stands for the real work
    // At most two uploads run at a time, across all instances.
    app.member.semaphore("/ingest/uploads", 2).run(upload).await?;
    term.put_json(&checkpoint, &end).await?; // refused once another instance owns the partition
    let token = term.token().as_u64();
    println!("batch id={id} partition={partition} start={start} end={end} token={token}");
    Ok(())
}

async fn report(due: SystemTime, _term: Term) {
    println!(
        "report due={}",
        due.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs()
    );
}

/// Serves a partition that this instance owns, and redirects any other to its owner.
async fn route(State(app): State<Arc<App>>, Path(partition): Path<u32>) -> Response {
    if app.member.partition_term(GROUP, partition).is_some() {
        return format!("partition {partition} is here\n").into_response();
    }
    let owner = app.routes.get().and_then(|routes| routes.latest().owner(partition).cloned());
    let Some(owner) = owner else { return StatusCode::SERVICE_UNAVAILABLE.into_response() };
    let owner = String::from_utf8_lossy(&owner);
    Redirect::temporary(&format!("http://{owner}/partitions/{partition}")).into_response()
}

async fn probe(State(app): State<Arc<App>>, Path(probe): Path<String>) -> Response {
    match probe.as_str() {
        "alive" => respond(app.member.health_async().await.alive),
        // `has_been_ready` still succeeds after the loss of the quorum, so that an outage of the
        // cluster does not take every instance out of the load balancer.
        "ready" => respond(app.member.health_async().await.has_been_ready),
        _ => StatusCode::NOT_FOUND.into_response(),
    }
}

/// Answers a pre-stop probe: succeeds if the cluster keeps its quorum without this instance.
async fn may_stop(State(app): State<Arc<App>>) -> Response {
    respond(app.member.may_stop_async().await)
}

fn respond(result: Result<(), String>) -> Response {
    match result {
        Ok(()) => "yes\n".into_response(),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason + "\n").into_response(),
    }
}
