//! The service `orders` with additions for quorate's deployment tests.
//!
//! One instance leads `/leader`, and all take turns at a lock. Each prints what it
//! holds, so that the tests can check that no two holders overlap. The tests also vary options:
//!
//! | variable | value |
//! |---|---|
//! | `LEAVE_SECONDS` | `leave_on_stop` |
//! | `TAKEOVER_SECONDS` | `fast_takeover`, such as 0.5 |
//! | `UPGRADE_DELAY_SECONDS` | the time in which an upgrade can be rolled back |
//! | `DATABASE_URL` | with the feature `postgres`: a database in place of the Lease |

mod app;
#[cfg(feature = "object-store")]
#[path = "testbed/bucket.rs"]
mod bucket;

use std::{
    env,
    sync::Arc,
    time::{Duration, SystemTime},
};

use quorate::{Error, Service, Term, member::Builder};
use quorate_anchors::{Lifecycle, listen, pod_builder, probes, prometheus};
use tokio::time::{sleep, timeout};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_ansi(false).init();
    let metrics = prometheus()?;
    let mut lifecycle = Lifecycle::until_sigterm()?;
    let member = Arc::new(configure(pod_builder("orders", REBUILDABLE).await?)?.start()?);

    lifecycle.spawn(axum::serve(listen("PROBES", 8080).await?, probes(&member).merge(metrics)));
    let server = axum::serve(listen("HTTP", 8000).await?, app::routes(&member));
    lifecycle.serve(|stopping| server.with_graceful_shutdown(stopping));
    app::spawn_jobs(&member, &mut lifecycle)?;
    lifecycle.spawn(member.lead("/leader", |term| work("leader", term)));
    lifecycle.spawn(take_turns(Service::clone(&member)));
    Ok(lifecycle.run(&member).await?)
}

fn configure(mut builder: Builder) -> anyhow::Result<Builder> {
    #[cfg(feature = "postgres")]
    if let Ok(url) = env::var("DATABASE_URL") {
        let row = quorate_anchors::PostgresRow::new(url.parse()?, tokio_postgres::NoTls, "orders");
        builder = builder.anchor(row, tokio::spawn, REBUILDABLE);
    }
    #[cfg(feature = "object-store")]
    if let Ok(endpoint) = env::var("S3_ENDPOINT") {
        builder = builder.anchor(bucket::anchor(endpoint)?, tokio::spawn, REBUILDABLE);
    }
    if let Some(patience) = seconds("LEAVE_SECONDS")? {
        builder = builder.leave_on_stop(patience);
    }
    if let Some(ttl) = seconds("TAKEOVER_SECONDS")? {
        builder = builder.fast_takeover(ttl);
    }
    if let Some(delay) = seconds("UPGRADE_DELAY_SECONDS")? {
        builder = builder.configure(move |config| config.upgrade_delay(delay));
    }
    Ok(builder)
}

fn seconds(name: &str) -> anyhow::Result<Option<Duration>> {
    let Ok(text) = env::var(name) else { return Ok(None) };
    match text.parse().map(Duration::try_from_secs_f64) {
        Ok(Ok(time)) => Ok(Some(time)),
        _ => anyhow::bail!("invalid {name} {text:?}: must be a number of seconds"),
    }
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

/// Prints the times at which this instance holds `claim`.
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

/// The tests write values anywhere, to see whether a cluster has kept its tree.
const REBUILDABLE: &[&str] = &["/"];
const TURN: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(200);
