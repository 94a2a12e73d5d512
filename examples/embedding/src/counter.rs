//! The application: the leader increments a counter, and every instance follows it.

use std::time::Duration;

use quorate::{
    Bytes, Client, Service,
    service::{FailurePolicy, Term},
    store::BoxError,
};
use tokio::time::sleep;

/// Runs until the host of `client` ends, and passes each event to `report`.
pub async fn run(client: Client, report: impl Fn(&str, u64)) -> Result<(), BoxError> {
    let service = Service::with_ttl(client, Duration::from_secs(3));
    // This waits for as long as the cluster has no quorum.
    let token = service.with_lock("/locks/startup", |term| async move { term.token() }).await?;
    report("locked with token", token.as_u64());

    let counter = service.follow("/counter").await?;
    let follow = async {
        loop {
            report("sees", parse(counter.latest())?);
            counter.changed().await?;
        }
    };
    let jobs = service.with_failure_policy(FailurePolicy::restart(|why| eprintln!("{why}")));
    let job = async |term: Term| count(&service, &term, &report).await;
    tokio::select! {
        biased; // so that a simulation repeats exactly
        result = follow => result,
        result = jobs.lead_with("/leader", "", job) => Ok(result?),
    }
}

/// Increments the counter. Writes through the term are applied only while this instance leads.
async fn count(service: &Service, term: &Term, report: impl Fn(&str, u64)) -> Result<(), BoxError> {
    report("leads with token", term.token().as_u64());
    let mut value = parse(service.get("/counter").await?)?;
    loop {
        value += 1;
        term.put("/counter", value.to_string()).await?;
        report("wrote", value);
        sleep(Duration::from_millis(20)).await;
    }
}

fn parse(value: Option<Bytes>) -> Result<u64, BoxError> {
    Ok(String::from_utf8_lossy(value.as_deref().unwrap_or(b"0")).parse()?)
}
