//! Jobs that return a `Result` without `Term::fail_on_error` (docs/jobs.md, "Failures").
//!
//! The job of a schedule cannot return one, which a doctest of `fail_on_error` checks.

use std::{io, thread};

use fixtures::cluster::patient;
use quorate::{
    Member, Service,
    service::{FailurePolicy, Partitioning},
};
use testkit::log::{Log, LogCapture};

use crate::service::fixture::wait_until;

#[test]
fn the_report_of_a_partition_whose_result_is_discarded_names_the_adapter() {
    for is_blocking in [false, true] {
        let (member, log) = start();
        let reports = Log::new();
        let reported = reports.clone();
        let service = member.with_failure_policy(FailurePolicy::restart(move |failure| {
            reported.push(failure.to_string());
        }));
        let reported = reports.clone();
        let own_policy = Partitioning::new(1)
            .restart_on_failure(move |failure| reported.push(format!("own: {failure}")));
        thread::scope(|scope| {
            for (path, options) in [("/a", Partitioning::new(1)), ("/b", own_policy)] {
                let service = &service;
                scope.spawn(move || partitions(service, path, options, is_blocking).unwrap_err());
            }
            wait_until(|| {
                let reports = reports.entries();
                let own = reports.iter().filter(|report| report.starts_with("own")).count();
                own > 0 && own < reports.len()
            });
            member.close().wait().unwrap();
        });
        for report in reports.entries() {
            assert!(report.contains("returned without notice (failure "), "{report}");
            assert!(report.contains("fail_on_error"), "{report}");
        }
        assert!(log.text().contains("fail_on_error"));
    }
}

#[test]
fn a_result_that_ends_a_leader_or_partitions_is_returned_and_the_log_names_the_adapter() {
    let (member, log) = start();
    let hints = || log.text().matches("fail_on_error").count();
    let supervised = member.with_failure_policy(FailurePolicy::restart(|_| {}));
    supervised.lead("/leader", async |_| {}).wait().unwrap();
    member.partitions("/unit", 1, async |_, _| {}).wait().unwrap();
    assert_eq!(hints(), 0);

    assert_down(supervised.lead("/leader", async |_| down()).wait().unwrap());
    assert_down(supervised.lead_blocking("/leader", |_| down()).unwrap());
    assert_down(partitions(&member, "/a", Partitioning::new(1), false).unwrap());
    assert_down(partitions(&member, "/b", Partitioning::new(1), true).unwrap());
    assert_eq!(hints(), 4);
}

/// The job of a lock runs once for a caller who waits for it, and often for each request.
#[test]
fn the_result_of_a_lock_or_a_semaphore_is_only_returned() {
    let (member, log) = start();
    let service = member.with_failure_policy(FailurePolicy::restart(|_| {}));
    for lock in [service.lock("/lock"), service.semaphore("/semaphore", 2)] {
        assert_down(lock.run(async |_| down()).wait().unwrap());
        assert_down(lock.run_blocking(|_| down()).unwrap());
    }
    assert!(!log.text().contains("fail_on_error"));
}

fn start() -> (Member, LogCapture) {
    let log = LogCapture::default();
    (Member::standalone().configure(patient).logger(log.logger()).start().unwrap(), log)
}

fn partitions(
    service: &Service,
    path: &str,
    options: Partitioning,
    is_blocking: bool,
) -> Result<io::Result<()>, quorate::Error> {
    if is_blocking {
        return service.partitions_blocking(path, options, |_, _| down());
    }
    service.partitions(path, options, async |_, _| down()).wait()
}

fn down() -> io::Result<()> {
    Err(io::Error::other("the database is down"))
}

#[track_caller]
fn assert_down(output: io::Result<()>) {
    assert_eq!(output.unwrap_err().to_string(), "the database is down");
}
