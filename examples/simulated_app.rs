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
    Consistency, Path,
    client::{Acquire, Completion, LockGuard, Session, Written},
    node::recipes::State,
    sim::{Application, Cluster, FaultKind, Faults, Instance, Plan, Violation, search},
    tree::{CreateMode, Op, Txn},
};

/// The number of workers that recorded each job, which the invariant checks.
type Ledger = Rc<RefCell<BTreeMap<u64, u32>>>;

/// The state of a worker. Each state waits for one event.
enum Step {
    Start,
    Opening(Completion<Session>),
    Locking(Acquire<LockGuard>),
    /// Reading the number of the next job.
    Looking(LockGuard, Completion<(bytes::Bytes, quorate::tree::Stat)>),
    /// Running the job until the given time.
    Running(LockGuard, u64, Duration),
    /// Recording the job's completion.
    Writing(LockGuard, u64, Completion<Written>),
}

struct Worker {
    fenced: bool,
    ledger: Ledger,
    step: Step,
}

impl Worker {
    /// Records the completion of `job` by advancing the job counter.
    fn write(&self, guard: &LockGuard, job: u64, at: &Instance<'_>) -> Completion<Written> {
        let (path, data) = (next_job(), (job + 1).to_string().into());
        let txn = Txn::new(Op::Set { path, data, version: None });
        match self.fenced {
            true => guard.txn(txn),
            // The bug: this assumes that the lock is still held because it was before the job.
            false => at.client.txn(txn),
        }
    }
}

impl Application for Worker {
    fn poll(&mut self, at: &mut Instance<'_>) {
        let look = |at: &Instance<'_>| at.client.get(&next_job(), Consistency::Linearizable);
        self.step = match std::mem::replace(&mut self.step, Step::Start) {
            Step::Start => {
                // The first worker creates the znode. For the others, this fails harmlessly.
                drop(at.client.create(&next_job(), "1", CreateMode::Persistent));
                Step::Opening(at.client.open_session(Duration::from_secs(2)))
            }
            Step::Opening(mut opening) => match opening.try_take() {
                None => Step::Opening(opening),
                Some(Ok(session)) => Step::Locking(session.lock(&lock())),
                Some(Err(_)) => Step::Start,
            },
            Step::Locking(mut locking) => match locking.try_take() {
                None => Step::Locking(locking),
                Some(Ok(guard)) => Step::Looking(guard, look(at)),
                Some(Err(_)) => Step::Start,
            },
            Step::Looking(guard, mut read) => match read.try_take() {
                None => Step::Looking(guard, read),
                Some(Ok((job, _))) if matches!(guard.state(), State::Held { .. }) => {
                    let job = String::from_utf8_lossy(&job).parse().unwrap_or(1);
                    Step::Running(guard, job, at.now + Duration::from_millis(200))
                }
                Some(_) => Step::Start,
            },
            Step::Running(guard, job, until) if at.now < until => Step::Running(guard, job, until),
            Step::Running(guard, job, _) => {
                let write = self.write(&guard, job, at);
                Step::Writing(guard, job, write)
            }
            Step::Writing(guard, job, mut write) => match write.try_take() {
                None => Step::Writing(guard, job, write),
                Some(Ok(_)) => {
                    *self.ledger.borrow_mut().entry(job).or_default() += 1;
                    Step::Looking(guard, look(at))
                }
                Some(Err(_)) => Step::Start,
            },
        };
    }
}

fn next_job() -> Path {
    "/next-job".parse().expect("valid")
}

fn lock() -> Path {
    "/lock".parse().expect("valid")
}

fn run(plan: &Plan, fenced: bool) -> Result<(), Violation> {
    let ledger = Ledger::default();
    let (shared, looked_at) = (Rc::clone(&ledger), Rc::clone(&ledger));
    let faults = Faults::none()
        .every(FaultKind::Pause, Duration::from_secs(10))
        .every(FaultKind::Isolation, Duration::from_secs(10))
        .every(FaultKind::Crash, Duration::from_secs(20));
    let mut cluster = Cluster::builder()
        .plan(plan)
        .faults(faults)
        .application(move |_| Worker { fenced, ledger: Rc::clone(&shared), step: Step::Start })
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
    let fixed = search(0..50, |plan| run(plan, true));
    println!("with a fence: {}", fixed.as_ref().err().map_or("ok".into(), Violation::to_string));
    if found.is_err() && fixed.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
