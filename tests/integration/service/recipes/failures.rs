//! Jobs that fail, hang, or have to leave their instance.

use std::future::pending;

use quorate::{
    Error, Service,
    service::{FailureCause, FailurePolicy, JobFailure, Schedule},
};

use super::{Log, SETTLE};
use crate::service::fixture::{Access, SECOND, Sim, on_member_and_remote};

/// Returns a policy that restarts a failed job, and logs each failure.
fn policy(failures: &Log<JobFailure>) -> FailurePolicy {
    let failures = failures.clone();
    FailurePolicy::restart(move |failure| failures.push(failure.clone()))
}

#[test]
fn an_error_ends_a_call_unless_a_policy_restarts_the_job_with_growing_delays() {
    on_member_and_remote(|mut sim| {
        let lead = |service: &Service| service.lead("/job", async |_| Err::<(), _>("no database"));
        let service = sim.service(sim.local);
        let error = sim.wait(lead(&service)).unwrap_err();
        assert!(matches!(error, Error::JobFailed { message, .. } if message == "no database"));

        let failures = Log::new();
        // The delay starts at half a second, and doubles up to a maximum of one second.
        let service = service.with_failure_policy(policy(&failures).delays(SECOND / 2, SECOND));
        let call = sim.spawn(lead(&service));
        sim.run_until(|| failures.len() == 3);
        let delays: Vec<_> = failures.entries().iter().map(|failure| failure.delay).collect();
        assert_eq!(delays, [SECOND / 2, SECOND, SECOND]);
        assert!(!call.is_finished());
    });
}

#[test]
fn a_run_that_hangs_times_out_and_is_given_up_after_its_attempts() {
    on_member_and_remote(|mut sim| {
        let failures = Log::new();
        let policy = policy(&failures).run_timeout(SECOND).run_attempts(2);
        let service = sim.service_with_ttl(sim.local, 3 * SECOND).with_failure_policy(policy);
        let schedule = Schedule::every(SECOND).at_least_once();
        let _call = sim.spawn(service.schedule("/job", schedule, |_, _| pending::<()>()));
        sim.run_until(|| failures.len() >= 3);
        let causes: Vec<_> = failures.take().into_iter().map(|failure| failure.cause).collect();
        // Each of the two attempts is reported, and then the due time is reported as given up.
        assert_eq!(causes, [FailureCause::TimedOut, FailureCause::TimedOut, FailureCause::GivenUp]);
    });
}

#[test]
fn a_drain_moves_the_leadership_of_the_instance_with_that_name() {
    on_member_and_remote(|mut sim| {
        let drained = sim.service(sim.local);
        let other = sim.service(sim.peer);
        assert!(matches!(drained.set_name("a/b"), Err(Error::InvalidArgument { .. })));
        drained.set_name("old").unwrap();
        // The job returns as soon as it has notice.
        let _call = sim.spawn(drained.lead("/leader", |term| term.stopping()));
        sim.run_for(SETTLE);
        let next = sim.wait(other.join_election("/leader", "")).unwrap();
        sim.run_for(SETTLE);
        assert!(!next.is_leader());
        // This is the marker that `quorate drain old` writes.
        sim.wait(other.put("/quorate/drained/old", "")).unwrap();
        sim.wait(next.elected()).unwrap();
    });
}

#[test]
fn fast_takeover_moves_the_lock_of_a_partitioned_client_within_a_second() {
    let ttl = SECOND / 2;
    let mut sim = Sim::built(Access::Remote, |builder| {
        builder.config(move |config| config.fast_takeover(ttl))
    });
    let service = Service::with_fast_takeover(sim.service(sim.local).client().clone(), ttl);
    // This holds the lock for as long as `_job` exists.
    let (term, _job) = sim.hold(&service, "/lock");
    let next = sim.spawn(sim.service(sim.peer).lock("/lock").acquire());
    sim.run_for(3 * SECOND);
    assert_eq!(term.ttl(), ttl);
    assert!(term.is_held() && !next.is_finished());
    sim.isolate(sim.local);
    sim.run_for(SECOND);
    assert!(!term.is_held() && next.take().is_ok());
}
