//! Jobs that return a `Result` (docs/jobs.md, "Failures").

use std::{io, thread, time::Duration};

use fixtures::cluster::patient;
use quorate::{
    Error, Member, Service,
    service::{FailureCause, FailurePolicy, Schedule},
};
use testkit::log::Log;

use crate::service::fixture::wait_until;

type Call = fn(&Service, &str) -> Result<(), Error>;

/// Each call whose job moves, with a job that fails.
const CALLS: [Call; 6] = [
    |service, path| service.lead(path, async |_| down()).wait(),
    |service, path| service.lead_blocking(path, |_| down()),
    |service, path| service.partitions(path, 1, async |_, _| down()).wait(),
    |service, path| service.partitions_blocking(path, 1, |_, _| down()),
    |service, path| service.schedule(path, often(), async |_, _| down()).wait(),
    |service, path| service.schedule_blocking(path, often(), |_, _| down()),
];

#[test]
fn without_a_policy_the_call_fails_with_the_error_of_its_job() {
    let member = start();
    for (number, call) in CALLS.iter().enumerate() {
        let error = call(&member, &format!("/{number}")).unwrap_err();
        assert!(matches!(&error, Error::JobFailed { message, .. } if message == DOWN), "{error}");
    }
}

#[test]
fn a_policy_hears_the_error_and_runs_the_job_again() {
    for call in CALLS {
        let member = start();
        let failures = Log::new();
        let reported = failures.clone();
        let policy = FailurePolicy::restart(move |failure| reported.push(failure.clone()));
        let service = member.with_failure_policy(policy);
        thread::scope(|scope| {
            let call = scope.spawn(|| call(&service, "/job"));
            wait_until(|| failures.len() >= 2);
            member.close().wait().unwrap();
            assert_eq!(call.join().unwrap(), Err(Error::ServiceClosed));
        });
        let cause = &failures.entries()[0].cause;
        assert!(matches!(cause, FailureCause::Failed { message, .. } if message == DOWN));
    }
}

#[test]
fn a_job_that_succeeds_gives_its_value_to_the_call() {
    let member = start();
    assert_eq!(member.lead("/leader", async |_| io::Result::Ok(7)).wait(), Ok(7));
    assert_eq!(member.partitions_blocking("/group", 1, |_, _| io::Result::Ok(7)), Ok(7));
    // The type of a job that never returns needs no annotation.
    drop(member.lead("/endless", async |_| {
        loop {
            member.sleep(Duration::MAX).await.unwrap();
        }
    }));
}

/// The job of a lock runs once for a caller who waits for it, and often for each request.
#[test]
fn the_result_of_a_lock_or_a_semaphore_is_only_returned() {
    let member = start();
    let service = member.with_failure_policy(FailurePolicy::restart(|_| {}));
    for lock in [service.lock("/lock"), service.semaphore("/semaphore", 2)] {
        assert_eq!(lock.run(async |_| down()).wait().unwrap().unwrap_err().to_string(), DOWN);
        assert_eq!(lock.run_blocking(|_| down()).unwrap().unwrap_err().to_string(), DOWN);
    }
}

fn start() -> Member {
    Member::standalone().configure(patient).start().unwrap()
}

fn often() -> Schedule {
    Schedule::every(Duration::from_millis(100))
}

fn down() -> io::Result<()> {
    Err(io::Error::other(DOWN))
}

const DOWN: &str = "the database is down";
