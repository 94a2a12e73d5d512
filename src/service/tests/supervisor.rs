//! The delays and the reports of jobs that fail (docs/jobs.md, "Failures").

use std::time::SystemTime;

use super::{terms::SECOND, *};
use crate::service::failure::{self, FailureSubject, Streak};

/// Returns the supervisor of a job at the path `at`. "election" is only the label of its metrics.
fn supervisor(service: &Service, at: &str) -> JobSupervisor {
    JobSupervisor::new(FailurePolicy::restart(|_| {}), service, "election", &path(at))
}

#[test]
fn the_delay_doubles_until_a_job_has_run_for_a_minute() {
    let testbed = sole_member();
    let supervisor = supervisor(&service(&testbed, 1), "/job");
    let mut streak = Streak::default();
    // Each pair is the time for which the job has run, and the delay that follows its failure.
    for (seconds, millis) in [(0, 100), (0, 200), (59, 400), (60, 100), (0, 200)] {
        let ran_for = seconds * SECOND;
        let delay = supervisor.restart(
            FailureSubject::Leader,
            FailureCause::Returned,
            &mut streak,
            ran_for,
        );
        assert_eq!(delay, Duration::from_millis(millis), "after {ran_for:?}");
    }
    // The delay after one failure is the shortest, and that after 100 the longest.
    assert_eq!([1, 100].map(failure::default_delay), [SECOND / 10, 30 * SECOND]);
}

/// A schedule stores the failure of a run in its own list of runs instead.
#[test]
fn the_failure_of_a_leader_is_stored_beside_its_election_and_that_of_a_run_is_not() {
    let mut testbed = sole_member();
    let service = service(&testbed, 1);
    for parent in ["/supervised", "/unsupervised", "/run"] {
        testbed.wait(service.put(parent, "")).unwrap();
    }
    for (at, subject) in [
        ("/supervised/job", FailureSubject::Leader),
        ("/run/job", FailureSubject::Run(SystemTime::UNIX_EPOCH)),
    ] {
        // This is the first failure in a row, and the job restarts after a second.
        supervisor(&service, at).report(subject, FailureCause::Returned, 1, SECOND);
    }
    let mut call = pin!(service.lead("/unsupervised/job", async |term: Term| term.fail("broken")));
    testbed.finish(&mut call).unwrap_err();
    // The call does not wait for the write of its failure.
    testbed.run(SECOND / 10);

    for (parent, expected) in [("/supervised", 1), ("/unsupervised", 1), ("/run", 0)] {
        let list = testbed.wait(service.client().list(List::of(path(parent)), Consistency::Local));
        // The last failure is a sibling of the znode `job`.
        let failures = list.unwrap().children.into_iter().filter(|child| child.name != "job");
        assert_eq!(failures.count(), expected, "{parent}");
    }
}
