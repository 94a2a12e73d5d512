//! Uses the simulator to find a bug in a lock-based job scheduler.
//!
//! Each member runs a worker. The lock holder takes the next job, runs it, and records its
//! completion. The first version checks the lock only before the job. The lease can expire while
//! the job runs, so that another worker completes the same job again. The second version uses the
//! lock's fencing token, so the cluster rejects the write of a stale holder.
//!
//! `cargo run --release --features sim --example simulated_app`

use std::{cell::RefCell, collections::BTreeMap, process::ExitCode, rc::Rc, time::Duration};

use quorate::{
    Error, Service,
    sim::{Cluster, FaultKind, Faults, Plan, Program, Violation, search},
    tree::Op,
};

/// The number of workers that recorded each job, which the invariant checks.
type Ledger = Rc<RefCell<BTreeMap<u64, u32>>>;

/// Runs jobs whenever this instance holds the lock, until its member stops.
async fn work(service: Service, is_fenced: bool, ledger: Ledger) {
    while service.sleep(Duration::from_millis(10)).await.is_ok() {
        // After an error, the worker queues for the lock again.
        let _ = run_jobs(&service, is_fenced, &ledger).await;
    }
}

async fn run_jobs(service: &Service, is_fenced: bool, ledger: &Ledger) -> Result<(), Error> {
    let lock = service.lock("/lock").acquire().await?;
    loop {
        let next = service.get("/next-job").await?.unwrap_or_default();
        let job: u64 = String::from_utf8_lossy(&next).parse().unwrap_or(1);
        if !lock.term().is_held() {
            return Ok(());
        }
        service.sleep(Duration::from_millis(200)).await?; // the job runs

        // Record its completion by advancing the counter.
        let advance = Op::Put { path: "/next-job".parse()?, data: (job + 1).to_string().into() };
        if is_fenced {
            lock.term().txn(advance.into()).await?;
        } else {
            // The bug: this assumes that the lock is still held because it was before the job.
            service.client().txn(advance.into()).await?;
        }
        *ledger.borrow_mut().entry(job).or_default() += 1;
    }
}

fn run(plan: &Plan, is_fenced: bool) -> Result<(), Violation> {
    let ledger = Ledger::default();
    let (shared, looked_at) = (Rc::clone(&ledger), Rc::clone(&ledger));
    let faults = Faults::none()
        .every(FaultKind::Pause, Duration::from_secs(10))
        .every(FaultKind::Isolation, Duration::from_secs(10))
        .every(FaultKind::Crash, Duration::from_secs(20));
    let mut cluster = Cluster::builder()
        .plan(plan)
        .faults(faults)
        .application(move |_| {
            let ledger = Rc::clone(&shared);
            let ttl = Duration::from_secs(2);
            Program::new(move |client| work(Service::with_ttl(client, ttl), is_fenced, ledger))
        })
        .invariant("each job is recorded once", move |_| {
            let ledger = looked_at.borrow();
            let twice = ledger.iter().find(|(_, workers)| **workers > 1);
            twice.map_or(Ok(()), |(job, _)| Err(format!("job {job} was done twice")))
        })
        .build()
        .expect("the defaults are valid");
    cluster.run_for(Duration::from_secs(60))
}

fn main() -> ExitCode {
    let found = search(0..200, |plan| run(plan, false));
    println!("without a fence: {}", found.as_ref().err().map_or("?".into(), Violation::to_string));
    let fixed = search(0..20, |plan| run(plan, true));
    println!("with a fence: {}", fixed.as_ref().err().map_or("ok".into(), Violation::to_string));
    if found.is_err() && fixed.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
