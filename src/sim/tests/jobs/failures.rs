//! The failure policy, and schedules after a restore.
//!
//! The schedules here are due each second, and the tests number their due times from 0.

use std::{collections::BTreeSet, future::ready, panic::resume_unwind, time::SystemTime};

use testkit::log::LogCapture;

use super::*;
use crate::service::{FailureCause, Schedule};

/// The index of the machine and the due time of each attempt.
type Runs = Log<(usize, SystemTime)>;

/// Runs a schedule on a machine. `act` gets the number of the due time, from 0.
fn schedule<J: Future<Output = ()> + Send + 'static>(
    fleet: &mut Fleet,
    index: usize,
    (schedule, policy): (Schedule, FailurePolicy),
    runs: &Runs,
    act: impl Fn(u64, Term) -> J + Clone + Send + 'static,
) -> Task<Result<(), Error>> {
    let runs = runs.clone();
    let job = move |due: SystemTime, term| {
        runs.push((index, due));
        act(due.duration_since(runs.entries()[0].1).unwrap().as_secs(), term)
    };
    fleet.spawn(fleet.service(index).with_failure_policy(policy).schedule("/job", schedule, job))
}

/// Returns the number of the due time of each attempt.
fn numbers(runs: &Runs) -> Vec<u64> {
    let runs = runs.entries();
    runs.iter().map(|(_, due)| due.duration_since(runs[0].1).unwrap().as_secs()).collect()
}

/// Describes each failure by its cause, the number of failures in a row, and the delay.
fn reports(failures: &Log<JobFailure>) -> Vec<String> {
    let describe =
        |failure: JobFailure| format!("{} {} {:?}", failure.cause, failure.failures, failure.delay);
    failures.entries().into_iter().map(describe).collect()
}

/// A job that panics at the due time with number 1.
fn panics_for_the_second(number: u64, _: Term) -> std::future::Ready<()> {
    if number == 1 {
        resume_unwind(Box::new("bad"));
    }
    ready(())
}

#[test]
fn a_due_time_is_given_up_after_its_attempts_in_the_whole_cluster() {
    let mut fleet = Fleet::new();
    let failures = Log::new();
    let runs = Runs::new();
    let options = (Schedule::every(SECOND), failures.policy().run_attempts(3));
    let start = |index| schedule(&mut fleet, index, options.clone(), &runs, panics_for_the_second);
    let calls = [0, 1, 2].map(start);
    fleet.until(|| runs.len() == 6);
    assert_eq!(numbers(&runs), [0, 1, 1, 1, 2, 3]);
    let machines: BTreeSet<usize> = runs.entries()[1..4].iter().map(|(index, _)| *index).collect();
    assert_eq!(machines.len(), 3, "each attempt is on another instance");
    // The last attempt has no delay, because the time is given up.
    let expected = [
        "panicked: bad 1 100ms",
        "panicked: bad 2 200ms",
        "panicked: bad 3 0ns",
        "is given up 3 0ns",
    ];
    assert_eq!(reports(&failures), expected);
    assert_eq!(failures.last().due, Some(runs.entries()[1].1));
    assert!(calls.iter().all(|call| !call.is_finished()));
}

#[test]
fn an_at_most_once_time_gets_one_attempt() {
    let mut fleet = Fleet::new();
    let failures = Log::new();
    let runs = Runs::new();
    let options = (Schedule::every(SECOND).at_most_once(), failures.policy());
    let _call = schedule(&mut fleet, 0, options, &runs, panics_for_the_second);
    fleet.until(|| runs.len() == 4);
    assert_eq!(numbers(&runs), [0, 1, 2, 3]);
    assert_eq!(reports(&failures), ["panicked: bad 1 0ns", "is given up 1 0ns"]);
}

#[test]
#[ignore = "slow"]
fn a_crash_uses_up_an_attempt_and_a_shutdown_does_not() {
    let mut fleet = Fleet::new();
    let failures = Log::new();
    let runs = Runs::new();
    let options = (Schedule::every(SECOND), failures.policy().run_attempts(2));
    let service = fleet.service(0).with_failure_policy(options.1.clone());
    let started = runs.clone();
    let _closed = fleet.spawn(service.schedule("/job", options.0.clone(), move |due, term| {
        started.push((0, due));
        term.stopping()
    }));
    fleet.until(|| runs.len() == 1);
    fleet.wait(service.close()).unwrap();
    for attempts in [2, 3] {
        let _crashed = schedule(&mut fleet, 0, options.clone(), &runs, |_, _| pending());
        fleet.until(|| runs.len() == attempts);
        fleet.restart(0);
    }
    let _call = schedule(&mut fleet, 0, options, &runs, |_, _| ready(()));
    fleet.until(|| runs.len() >= 4);
    // Time 0 runs three times: the attempt that the shutdown has ended does not count, and the two
    // crashes use up both attempts.
    assert_eq!(numbers(&runs)[..4], [0, 0, 0, 1]);
    assert_eq!(reports(&failures), ["is given up 2 0ns"]);
}

/// A run that has timed out may still be working, so no other instance may start before the last
/// deadline of the lease that the run was told (`until`).
#[test]
#[ignore = "slow"]
fn a_run_that_has_timed_out_keeps_its_lease_even_if_its_call_ends() {
    for closes in [false, true] {
        let mut fleet = Fleet::new();
        let failures = Log::new();
        let runs = Runs::new();
        let service = fleet.service(0).with_failure_policy(failures.policy().run_timeout(SECOND));
        let terms = Log::new();
        let started = terms.clone();
        let hung =
            fleet.spawn(service.schedule("/job", Schedule::every(SECOND), move |_, term| {
                started.push(term);
                pending::<()>()
            }));
        fleet.until(|| terms.len() == 1);
        let crate::client::LeaseState::Held { until } = terms.last().state() else { panic!() };
        let options = (Schedule::every(SECOND), failures.policy());
        let _next = schedule(&mut fleet, 1, options, &runs, |_, _| ready(()));
        fleet.expect(about(SECOND), || !terms.last().is_held());
        assert_eq!(failures.last().cause, FailureCause::TimedOut);
        if closes {
            drop(service.close());
        } else {
            drop(hung);
        }
        fleet.until(|| !runs.is_empty());
        assert!(service.now() >= until, "{:?} before the deadline", until - service.now());
    }
}

#[test]
#[ignore = "slow"]
fn the_delay_doubles_up_to_its_limit_and_starts_again_after_a_minute_of_work() {
    for is_partition in [false, true] {
        let mut fleet = Fleet::new();
        let failures = Log::new();
        let terms = Log::new();
        let service = fleet.service(0).with_failure_policy(failures.policy());
        let started = terms.clone();
        let _call = if is_partition {
            fleet.spawn(service.partitions("/job", 1, move |_, term| {
                started.push(term);
                pending::<()>()
            }))
        } else {
            fleet.lead(&service, "/job", &terms)
        };
        fleet.until(|| terms.len() == 1);
        let doubling = [100, 200, 400, 800, 1_600, 3_200, 6_400, 12_800, 25_600, 30_000];
        // Each step has the seconds for which the job works before it fails, and the expected delay
        // in ms. `count` is the number of terms after the restart.
        let steps =
            doubling.map(|ms| (0, ms)).into_iter().chain([(59, 30_000), (60, 100), (0, 200)]);
        for (count, (seconds_of_work, ms)) in (2..).zip(steps) {
            fleet.run_for(seconds_of_work * SECOND);
            terms.last().fail("no database");
            fleet.expect(ms * MS..=ms * MS + PROMPT, || terms.len() == count);
            assert_eq!(failures.last().delay, ms * MS);
        }
    }
}

#[test]
fn an_error_after_an_interruption_is_no_failure() {
    let mut fleet = Fleet::new();
    let terms = Log::new();
    let started = terms.clone();
    let call = fleet.service(0).lead("/job", move |term| {
        started.push(term);
        pending::<()>()
    });
    let mut call = Polled::new(call);
    fleet.until(|| call.poll().is_pending() && terms.len() == 1);
    // Deleting the claim interrupts the job. The job then fails with the error of its fenced write,
    // which would end this call without a policy if it counted.
    let delete = crate::base::op::Op::Delete { path: terms.last().fence().path, version: None };
    fleet.wait(fleet.service(1).txn(delete.into())).unwrap();
    let error = fleet.wait(terms.last().put("/value", "")).unwrap_err();
    terms.last().fail(error);
    let call = fleet.spawn(call.into_inner());
    fleet.until(|| terms.len() == 2);
    assert!(!call.is_finished());
}

#[test]
fn a_policy_without_attempts_or_time_is_refused() {
    let mut fleet = Fleet::new();
    let policy = Log::<JobFailure>::new().policy();
    for policy in [policy.clone().run_attempts(0), policy.run_timeout(Duration::ZERO)] {
        let service = fleet.service(0).with_failure_policy(policy);
        let call = service.schedule("/job", Schedule::every(SECOND), |_, _| ready(()));
        assert!(matches!(fleet.wait(call), Err(Error::InvalidArgument { .. })));
    }
}

#[test]
fn a_report_escapes_the_message_of_its_job() {
    let cause = FailureCause::Failed { message: "one\n\x1b[2Jtwo".into() };
    let path = "/job".parse().unwrap();
    let due = Some(SystemTime::UNIX_EPOCH + 90 * SECOND);
    let failure = JobFailure { path, partition: None, due, cause, failures: 2, delay: 200 * MS };
    let expected = "the run of /job for Unix time 90 failed: one\\n\\u{1b}[2Jtwo (failure 2; it \
                    restarts in 200ms)";
    assert_eq!(failure.to_string(), expected);
}

#[test]
#[ignore = "slow"]
fn a_restore_repeats_only_the_runs_that_are_due_at_least_once() {
    for (is_at_most_once, is_remote) in [(true, false), (true, true), (false, false)] {
        let mut fleet = Fleet::of(Fleet::members().outside(is_remote));
        let runs = Runs::new();
        let every = Schedule::every(SECOND);
        let every = if is_at_most_once { every.at_most_once() } else { every };
        let options = (every, Log::<JobFailure>::new().policy());
        let call = schedule(&mut fleet, 0, options.clone(), &runs, |_, _| ready(()));
        fleet.until(|| runs.len() == 1);
        fleet.run_for(SECOND / 2);
        let backup = fleet.backup();
        fleet.until(|| runs.len() == 4);
        drop(call);
        fleet.restore(&backup);
        fleet.wait(fleet.service(0).ready()).unwrap();
        let log = LogCapture::default();
        fleet.client(0).shared().set_logger(log.logger());
        let call = schedule(&mut fleet, 0, options.clone(), &runs, |_, _| ready(()));
        fleet.until(|| runs.len() > 4);
        // The times 1 to 3 have run since the backup. An at-most-once schedule must skip them, and
        // an at-least-once schedule repeats them.
        assert_eq!(numbers(&runs)[4] > 3, is_at_most_once, "{:?}", numbers(&runs));
        assert_eq!(log.text().contains("before a restore"), is_at_most_once);

        // A later outage skips nothing. The three times that fall into it run late, so at least
        // four runs follow the first four.
        fleet.run_for(SECOND / 2);
        drop(call);
        fleet.run_for(3 * SECOND);
        let _call = schedule(&mut fleet, 1, options, &runs, |_, _| ready(()));
        fleet.run_for(SECOND);
        let numbers = numbers(&runs);
        assert!(numbers[4..].windows(2).all(|pair| pair[0] + 1 == pair[1]), "{numbers:?}");
        assert!(numbers.len() > 7, "{numbers:?}");
    }
}

/// Runs a schedule whose runs hang until the test fails them.
fn hanging(
    fleet: &mut Fleet,
    policy: FailurePolicy,
    runs: &Runs,
    terms: &Log<Term>,
) -> Task<Result<(), Error>> {
    let terms = terms.clone();
    schedule(fleet, 0, (Schedule::every(SECOND), policy), runs, move |_, term| {
        terms.push(term);
        pending()
    })
}

#[test]
fn the_next_attempt_of_a_run_waits_for_its_delay() {
    let mut fleet = Fleet::new();
    let terms = Log::new();
    let _call = hanging(&mut fleet, Log::<JobFailure>::new().policy(), &Runs::new(), &terms);
    fleet.until(|| terms.len() == 1);
    for (count, ms) in (2..).zip([100, 200, 400, 800]) {
        terms.last().fail("no database");
        fleet.expect(ms * MS..=ms * MS + PROMPT, || terms.len() == count);
    }
}

#[test]
fn the_fence_of_a_failed_run_ends_before_its_delay() {
    let mut fleet = Fleet::new();
    let terms = Log::new();
    let _call = hanging(&mut fleet, Log::<JobFailure>::new().policy(), &Runs::new(), &terms);
    // After the fourth failure, the delay is 800 ms.
    for count in 1..=4 {
        fleet.until(|| terms.len() == count);
        terms.last().fail("no database");
    }
    fleet.run_for(PROMPT);
    let touch =
        crate::base::op::Op::Set { path: "/".parse().unwrap(), data: "".into(), version: None };
    let fenced = crate::base::op::Txn::all([touch]).guard(terms.last().fence());
    let error = fleet.wait(fleet.service(1).txn(fenced)).unwrap_err();
    assert!(
        matches!(error.op_cause(), Some(crate::base::op::OpError::GuardFailed { .. })),
        "{error}"
    );
    assert_eq!(terms.len(), 4);
}

#[test]
fn a_time_that_was_given_up_gets_new_attempts_when_the_record_is_set_back() {
    let mut fleet = Fleet::new();
    let failures = Log::new();
    let runs = Runs::new();
    let terms = Log::new();
    let call = hanging(&mut fleet, failures.policy().run_attempts(1), &runs, &terms);
    fleet.until(|| terms.len() == 1);
    // This znode holds the time up to which the schedule is done. Writing the old value back below
    // makes time 0 due again.
    let before = fleet.wait(fleet.service(1).get("/job/last")).unwrap().unwrap();
    terms.last().fail("no database");
    // These are the failed attempt, and the report that its time is given up.
    fleet.until(|| failures.len() == 2);
    fleet.run_for(PROMPT);
    drop(call);
    fleet.wait(fleet.service(1).put("/job/last", before)).unwrap();
    let _call = hanging(&mut fleet, failures.policy().run_attempts(1), &runs, &terms);
    fleet.until(|| runs.len() == 2);
    assert_eq!(numbers(&runs), [0, 0]);
}

#[test]
#[ignore = "slow"]
fn a_run_that_blocks_its_call_beyond_the_timeout_moves_to_another_instance() {
    let mut fleet = Fleet::new();
    let policy = Log::<JobFailure>::new().policy().run_timeout(SECOND);
    let terms = Log::new();
    let started = terms.clone();
    let service = fleet.service(0).with_failure_policy(policy.clone());
    let blocked = service.schedule("/job", Schedule::every(SECOND), move |_, term| {
        started.push(term);
        pending::<()>()
    });
    let mut blocked = Polled::new(blocked);
    fleet.until(|| blocked.poll().is_pending() && terms.len() == 1);
    let runs = Runs::new();
    let _next = schedule(&mut fleet, 1, (Schedule::every(SECOND), policy), &runs, |_, _| ready(()));
    // The run times out after a second, but keeps its claim until the deadline that it was
    // promised, which is up to a TTL ahead.
    fleet.expect(Service::TTL / 2..=Service::TTL + 2 * SECOND, || !runs.is_empty());
}

#[test]
fn notice_for_a_full_disk_uses_up_no_attempt() {
    let mut fleet = Fleet::new();
    let failures = Log::new();
    let runs = Runs::new();
    let options = (Schedule::every(SECOND), failures.policy().run_attempts(1));
    let _sick = schedule(&mut fleet, 0, options.clone(), &runs, |_, term| term.stopping());
    fleet.until(|| runs.len() == 1);
    let _healthy = schedule(&mut fleet, 1, options, &runs, |_, _| ready(()));
    fleet.set_full(0, true);
    // A member notices a full disk only when it writes.
    drop(fleet.service(2).put("/fills-the-disk", vec![0; 100_000]));
    fleet.until(|| runs.len() >= 3);
    // The instance with the full disk has given its run notice. Time 0 runs again elsewhere,
    // although the policy allows only one attempt.
    assert_eq!(numbers(&runs)[..3], [0, 0, 1]);
    assert_eq!(reports(&failures), [""; 0]);
}

#[test]
#[ignore = "slow"]
fn a_run_that_fails_and_then_blocks_still_times_out() {
    let mut fleet = Fleet::new();
    let failures = Log::new();
    let terms = Log::new();
    let started = terms.clone();
    let service = fleet.service(0).with_failure_policy(failures.policy().run_timeout(SECOND));
    let blocked = service.schedule("/job", Schedule::every(SECOND), move |_, term| {
        started.push(term);
        pending::<()>()
    });
    let mut blocked = Polled::new(blocked);
    fleet.until(|| blocked.poll().is_pending() && terms.len() == 1);
    // `blocked` is never polled again, so only the run's timeout can free the claim.
    terms.last().fail("no database");
    let runs = Runs::new();
    let options = (Schedule::every(SECOND), failures.policy());
    let _next = schedule(&mut fleet, 1, options, &runs, |_, _| ready(()));
    fleet.until(|| !runs.is_empty());
    assert_eq!(failures.entries()[0].cause.to_string(), "failed: no database");
}

#[test]
#[ignore = "slow"]
fn a_panic_in_the_destructor_of_a_job_does_not_end_its_call() {
    struct Bomb;
    impl Drop for Bomb {
        fn drop(&mut self) {
            resume_unwind(Box::new("in a destructor"));
        }
    }
    let mut fleet = Fleet::new();
    let failures = Log::new();
    let service = fleet.service(0).with_failure_policy(failures.policy());
    let is_armed = Arc::new(Mutex::new(true));
    let armed = Arc::clone(&is_armed);
    let job = move |term: Term| async move {
        let _bomb = armed.lock().then(|| Bomb);
        term.fail("no database");
        pending::<()>().await;
    };
    let [lead, own, run] = [(); 3].map(|()| job.clone());
    let calls = [
        fleet.spawn(service.lead_with("/lead", "", lead)),
        fleet.spawn(service.partitions("/partitions", 1, |_, term| own(term))),
        fleet.spawn(service.schedule("/run", Schedule::every(SECOND), |_, term| run(term))),
    ];
    fleet.run_for(2 * SECOND);
    // Otherwise the jobs would panic when the test drops its calls.
    *is_armed.lock() = false;
    let paths: BTreeSet<_> = failures.entries().into_iter().map(|failure| failure.path).collect();
    assert_eq!(paths.len(), 3);
    assert!(calls.iter().all(|call| !call.is_finished()));
}

/// Starts a schedule whose first time is due within seconds, and the next `interval` later.
fn rare<J: Future<Output = ()> + Send + 'static>(
    fleet: &mut Fleet,
    (index, interval): (usize, Duration),
    (failures, runs): (&Log<JobFailure>, &Runs),
    act: impl Fn(u64, Term) -> J + Clone + Send + 'static,
) -> Task<Result<(), Error>> {
    let policy = failures.policy().delays(SECOND, SECOND);
    schedule(fleet, index, (Schedule::every(interval), policy), runs, act)
}

fn fails(_: u64, term: Term) -> std::future::Ready<()> {
    term.fail("down");
    ready(())
}

#[test]
fn by_default_a_failing_run_is_retried_until_the_next_due_time_and_at_least_ten_times() {
    for (interval, attempts) in [(20 * SECOND, 17..=20), (2 * SECOND, 10..=10)] {
        let mut fleet = Fleet::new();
        let (failures, runs) = (Log::new(), Runs::new());
        let _calls = [0, 1].map(|at| rare(&mut fleet, (at, interval), (&failures, &runs), fails));
        fleet.until(|| numbers(&runs).last().is_some_and(|number| *number > 0));
        assert!(attempts.contains(&(runs.len() - 1)), "{:?}", numbers(&runs));
        let reports = reports(&failures);
        let last = runs.len() - 1;
        let expected = [format!("failed: down {last} 0ns"), format!("is given up {last} 0ns")];
        assert_eq!(reports[last - 1..=last], expected);
    }
}

#[test]
fn by_default_a_run_is_given_up_after_ten_crashes_in_a_row() {
    let mut fleet = fixtures::sole_member();
    let (failures, runs) = (Log::new(), Runs::new());
    let at = (0, 1_000 * SECOND);
    let failing = rare(&mut fleet, at, (&failures, &runs), fails);
    fleet.run(2_000 * SECOND, |_| runs.len() == 12);
    fleet.run_for(PROMPT);
    drop(failing);
    for crashes in 1..=10 {
        let _crashed = rare(&mut fleet, at, (&failures, &runs), |_, _| pending());
        fleet.until(|| runs.len() == 12 + crashes);
        fleet.restart(0);
    }
    let _call = rare(&mut fleet, at, (&failures, &runs), |_, _| pending());
    fleet.until(|| failures.last().cause == FailureCause::GivenUp);
    assert_eq!(numbers(&runs), [0; 22]);
}
