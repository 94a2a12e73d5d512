//! The jobs and the routes. They need only a `Service`, and do not depend on the deployment.

use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use axum::{
    Router,
    extract::{Path, State},
    http::StatusCode,
    routing::{get, post},
};
use quorate::{
    Error, Service, Term,
    service::{FailurePolicy, Schedule},
};
use quorate_anchors::Lifecycle;
use tokio::time::{sleep, timeout};

/// Every instance calls this, and the cluster decides where each job runs.
pub(crate) fn spawn_jobs(service: &Service, lifecycle: &mut Lifecycle) -> Result<(), Error> {
    let policy = FailurePolicy::restart(|failure| eprintln!("{failure}"));
    let service = service.with_failure_policy(policy);
    let nightly = Schedule::cron("30 2 * * *", "UTC")?;
    lifecycle.spawn(service.lead("/dispatcher", dispatch));
    lifecycle.spawn(service.partitions("/shipping", 6, ship));
    lifecycle.spawn(service.schedule("/invoices", nightly, send_invoices));
    Ok(())
}

/// Runs on one instance at a time.
async fn dispatch(term: Term) {
    println!("dispatching token={}", term.token().as_u64());
    while !term.is_stopping() {
        sleep(Duration::from_millis(500)).await; // one step of your work
    }
}

/// Runs for each partition that this instance owns.
async fn ship(partition: u32, term: Term) {
    println!("shipping partition={partition} token={}", term.token().as_u64());
    while !term.is_stopping() {
        sleep(Duration::from_millis(500)).await; // one batch of this partition
    }
}

/// Runs every night, on one instance.
async fn send_invoices(due: SystemTime, _term: Term) -> anyhow::Result<()> {
    let night = due.duration_since(SystemTime::UNIX_EPOCH)?.as_secs();
    println!("invoicing night={night}"); // your work, with `night` as its idempotency key
    Ok(())
}

pub(crate) fn routes(service: &Service) -> Router {
    Router::new()
        .route("/prices", get("tea: 3\n"))
        .route("/orders/{customer}", post(order))
        .with_state(service.clone())
}

async fn order(service: State<Service>, customer: Path<String>) -> (StatusCode, String) {
    match take_order(&service, &customer).await {
        Ok(token) => (StatusCode::OK, format!("{token}\n")),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
    }
}

/// Takes one order of a customer at a time, in the whole cluster. Returns its fencing token.
async fn take_order(service: &Service, customer: &str) -> anyhow::Result<u64> {
    let path = format!("/locks/customers/{}", quorate::Path::encode_key(customer));
    let acquire = service.lock(path).timeout(Duration::from_secs(1)).acquire();
    let acquired = timeout(Duration::from_secs(2), acquire).await;
    let lock = acquired.context("timed out waiting for the customer's lock")??;
    let token = lock.term().token().as_u64();
    println!("ordered customer={customer:?} token={token}"); // your work
    // The release goes on after this timer, and the order has succeeded.
    timeout(Duration::from_secs(1), lock.release()).await.unwrap_or(Ok(()))?;
    Ok(token)
}

#[cfg(test)]
mod tests {
    use quorate::Member;

    use super::*;

    #[tokio::test]
    async fn an_order_waits_only_for_its_own_customer() -> anyhow::Result<()> {
        let member = Member::standalone().rebuildable(&[]).start()?;
        let lock = member.lock("/locks/customers/acme").acquire().await?;
        let earlier_token = lock.term().token().as_u64();

        assert!(take_order(&member, "acme").await.is_err());
        take_order(&member, "../customers/acme").await?;

        lock.release().await?;
        assert!(take_order(&member, "acme").await? > earlier_token);
        Ok(member.shutdown().await?)
    }
}
