//! Fails every request of every kind of job in turn, as SQLite's tests do with I/O errors
//! (docs/design/recipes.md, "Failed requests").
//!
//! An undisturbed [`Life`] counts the requests of one instance. It is then repeated for each of
//! them and each [`Fault`], which begins while that request is on its way. Requests that leave in
//! the same turn fail together. To cover another kind of job, add a row to [`KINDS`].
//!
//! Whatever fails, the jobs of the two instances must not overlap, and the job must either run or
//! have its cause named in a warning or an error.

mod fault;
mod instance;
mod life;

use std::panic::{AssertUnwindSafe, catch_unwind};

use futures_util::{FutureExt, future::LocalBoxFuture};
use testkit::length;

use self::{fault::Fault, instance::Job, life::Life};
use super::*;
use crate::{
    base::{id::Zxid, path::Path},
    service::{Schedule, operating::Eviction},
};

/// One kind of job.
#[derive(Clone, Copy)]
struct Kind {
    name: &'static str,
    /// Makes the call of the instance whose requests fail. Its service has a failure policy.
    call: Call,
    /// Makes the call of the other instance, whose job must not overlap with that of the first.
    rival: Call,
    /// Whether the job runs again, and so moves at a drain and outlasts every temporary cause.
    repeats: bool,
    /// Whether the policy's timeout ends a job that blocks its thread.
    times_out: bool,
    /// Returns the eviction of a claim of this kind, from its path and its czxid.
    eviction: fn(Path, Zxid) -> Eviction,
}

/// A function that starts one kind of job, such as a lock or a schedule, on a service.
type Call = fn(&Service, Job) -> LocalBoxFuture<'static, Result<(), Error>>;

const KINDS: [Kind; 10] = [
    Kind::lock("lock", lock),
    Kind { rival: write_lock, ..Kind::lock("read lock", read_lock) },
    Kind { rival: read_lock, ..Kind::lock("write lock", write_lock) },
    Kind::lock("semaphore", |service, job| {
        service.semaphore(PATH, 1).run(|term| job.run(term)).boxed_local()
    }),
    Kind { rival: lock, ..Kind::lock("guard", guard) },
    Kind::repeating("leader", leader),
    Kind { rival: leader, ..Kind::repeating("candidate", candidate) },
    Kind {
        eviction: Eviction::Partition,
        ..Kind::repeating("partition", |service, job| {
            service.partitions(PATH, 1, |_, term| job.run(term)).boxed_local()
        })
    },
    Kind::schedule("schedule", |service, job| {
        service.schedule(PATH, Schedule::every(SECOND), |_, term| job.run(term)).boxed_local()
    }),
    Kind::schedule("at-most-once schedule", |service, job| {
        let schedule = Schedule::every(SECOND).at_most_once();
        service.schedule(PATH, schedule, |_, term| job.run(term)).boxed_local()
    }),
];

/// A fault, and the point in a life at which it begins.
#[derive(Clone, Copy, Debug)]
struct Case {
    fault: Fault,
    /// The number of requests that the instance has submitted by then.
    requests: u64,
}

impl Kind {
    const fn lock(name: &'static str, call: Call) -> Self {
        Self {
            name,
            call,
            rival: call,
            repeats: false,
            times_out: false,
            eviction: Eviction::Place,
        }
    }

    const fn repeating(name: &'static str, call: Call) -> Self {
        Self { repeats: true, ..Self::lock(name, call) }
    }

    const fn schedule(name: &'static str, call: Call) -> Self {
        Self { times_out: true, ..Self::repeating(name, call) }
    }

    /// Runs an undisturbed life, and returns a case for each of its requests and each fault.
    fn cases(self, is_remote: bool) -> Vec<Case> {
        // For each turn that has submitted requests, this has the totals so far: of `all` requests,
        // and of the `writes`.
        let turns = Life::run(self, is_remote, None);
        let mut cases = Vec::new();
        for fault in Fault::ALL {
            for pair in turns.windows(2) {
                let [before, after] = [pair[0], pair[1]];
                // A fault that affects only writes is skipped for turns without one. A fault that
                // makes the member refuse a request must be in place before that turn. Any other
                // begins once the turn's requests are on their way.
                if fault.strikes_reads() || after.writes > before.writes {
                    let requests = if fault.precedes_request() { before.all } else { after.all };
                    cases.push(Case { fault, requests });
                }
            }
        }
        cases
    }
}

fn lock(service: &Service, job: Job) -> LocalBoxFuture<'static, Result<(), Error>> {
    service.lock(PATH).run(|term| job.run(term)).boxed_local()
}

fn guard(service: &Service, job: Job) -> LocalBoxFuture<'static, Result<(), Error>> {
    run_with_guard(service.lock(PATH), |term| job.run(term)).boxed_local()
}

fn leader(service: &Service, job: Job) -> LocalBoxFuture<'static, Result<(), Error>> {
    service.lead_with(PATH, "", |term| job.run(term)).boxed_local()
}

fn candidate(service: &Service, job: Job) -> LocalBoxFuture<'static, Result<(), Error>> {
    run_as_candidate(service.clone(), PATH.to_owned(), |term| job.run(term)).boxed_local()
}

fn read_lock(service: &Service, job: Job) -> LocalBoxFuture<'static, Result<(), Error>> {
    service.read_lock(PATH).run(|term| job.run(term)).boxed_local()
}

fn write_lock(service: &Service, job: Job) -> LocalBoxFuture<'static, Result<(), Error>> {
    service.write_lock(PATH).run(|term| job.run(term)).boxed_local()
}

/// Runs all cases at full length, and otherwise a sample that is spread over kinds and faults.
fn fail_every_request(is_remote: bool) {
    let mut cases = Vec::new();
    for kind in KINDS {
        let of_kind = kind.cases(is_remote);
        println!("{}: {} cases", kind.name, of_kind.len());
        cases.extend(of_kind.into_iter().map(|case| (kind, case)));
    }
    let stride = length::pick(cases.len() / SAMPLE, 1);
    let mut failed = Vec::new();
    for (kind, case) in cases.into_iter().step_by(stride) {
        if catch_unwind(AssertUnwindSafe(|| Life::run(kind, is_remote, Some(case)))).is_err() {
            println!("failed: {}: {case:?}", kind.name);
            failed.push((kind.name, case));
        }
    }
    assert!(failed.is_empty(), "{} cases have failed: {failed:?}", failed.len());
}

#[test]
#[ignore = "slow"]
fn a_job_on_a_member_runs_or_says_why_whichever_request_fails() {
    fail_every_request(false);
}

#[test]
#[ignore = "slow"]
fn a_job_on_a_remote_client_runs_or_says_why_whichever_request_fails() {
    fail_every_request(true);
}

/// The subtree on which some of the faults set a full quota or a restrictive ACL.
const ROOT: &str = "/app";
const PATH: &str = "/app/job";
/// The number of cases that each test runs by default.
const SAMPLE: usize = 6;
/// The TTL of the services. This and the next two are short, to save virtual time. A session
/// outlasts a request that times out.
const TTL: Duration = Duration::from_secs(4);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The time after which the failure policy ends a scheduled run.
const RUN_TIMEOUT: Duration = Duration::from_secs(3);
