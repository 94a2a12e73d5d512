//! A complete service, with a leader, a lock for each customer, a nightly job and partitions.
//!
//! It runs alone, with an anchor or with founders, and only the builder in `cluster` differs.
//! quorate's guide, docs/service.md, explains it and lists its variables.

mod app;
mod cluster;
mod probes;
mod testbed;

use std::{env, process::ExitCode, sync::Arc, time::Duration};

use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
    sync::oneshot,
    task::JoinSet,
    time::timeout,
};

type BoxError = Box<dyn std::error::Error>;

#[tokio::main]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().with_ansi(false).init();
    let Err(error) = run().await else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

async fn run() -> Result<(), BoxError> {
    let mut terminated = signal(SignalKind::terminate())?;
    let public = bind("HTTP", 8000).await?;
    let private = bind("PROBES", 8080).await?;
    let metrics = probes::install_exporter()?;

    let builder = cluster::builder().await?;
    let builder = testbed::configure(builder)?;
    let member = Arc::new(builder.start()?);

    let mut jobs = JoinSet::new();
    app::spawn_jobs(&member, &mut jobs)?;
    testbed::spawn_jobs(&member, &mut jobs);

    tokio::spawn(axum::serve(private, probes::routes(&member, metrics)).into_future());
    let (stop, stopped) = oneshot::channel::<()>();
    let server = axum::serve(public, app::routes(&member))
        .with_graceful_shutdown(async { _ = stopped.await });
    let server = tokio::spawn(server.into_future());

    tokio::select! {
        _ = terminated.recv() => {}
        // The process will restart with its directory, so it remains a member: no shutdown here.
        Some(ended) = jobs.join_next() => {
            let why = ended?.map_or_else(|error| error.to_string(), |()| "it returned".to_owned());
            return Err(format!("a job has ended: {why}").into());
        }
    }
    // Let the requests finish, and then hand the jobs over to other instances.
    drop(stop);
    let _ = timeout(Duration::from_secs(3), server).await;
    Ok(member.shutdown().await?)
}

/// Listens at the address in `variable`, or else on `port`.
async fn bind(variable: &str, port: u16) -> Result<TcpListener, BoxError> {
    let listener = match env::var(variable) {
        Ok(address) => TcpListener::bind(address).await,
        Err(_) => TcpListener::bind((cluster::interface()?, port)).await,
    };
    Ok(listener.map_err(|error| format!("cannot listen on the address {variable}: {error}"))?)
}
