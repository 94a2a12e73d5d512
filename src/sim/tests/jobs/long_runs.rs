//! The time that a scheduled run gets to succeed, and to finish (docs/schedules.md).
//!
//! A run can have a longer notice than the 5 s of other jobs, and a policy can set the delays
//! between its attempts.

use std::future::ready;

use super::{
    outcomes::{Scene, at, from_5_every},
    *,
};
use crate::service::{
    Schedule,
    ScheduleOutcome::{Done, GivenUp},
};

#[test]
fn the_delays_of_a_policy_apply_to_every_kind_of_job() {
    let mut scene = Scene::new();
    let failures = Log::new();
    let policy = failures.policy().delays(SECOND, 3 * SECOND);
    let service = scene.service(0).with_failure_policy(policy);
    let leaders = Log::new();
    let _lead = scene.fleet.lead(&service, "/leader", &leaders);
    let _call = scene.call(&service, from_5_every(3_600), |_, _| pending());
    scene.await_starts(1);
    // The delay doubles from 1 s, up to the limit of 3 s. `count` is the number of terms after the
    // restart.
    for (count, delay) in (2..).zip([SECOND, 2 * SECOND, 3 * SECOND]) {
        scene.terms.last().fail("no database");
        leaders.last().fail("no database");
        scene.fleet.expect(delay..=delay + PROMPT, || scene.terms.len() == count);
        scene.fleet.expect(Duration::ZERO..=PROMPT, || leaders.len() == count);
        assert_eq!(failures.last().delay, delay);
    }
}

#[test]
#[ignore = "slow"]
fn a_successor_waits_for_the_rest_of_the_delay() {
    for times_out in [false, true] {
        let mut scene = Scene::new();
        let policy = Log::new().policy().delays(10 * SECOND, 60 * SECOND).run_timeout(3 * SECOND);
        let services =
            [0, 1, 2].map(|index| scene.service(index).with_failure_policy(policy.clone()));
        let mut calls = Vec::new();
        for service in &services {
            calls.push(scene.call(service, from_5_every(3_600), |_, _| pending()));
            scene.fleet.run_for(PROMPT);
        }
        scene.await_starts(1);
        // The delay begins when the first run times out after 3 s, or when the test fails it.
        scene.fleet.run_for(if times_out { 3 * SECOND } else { 2 * SECOND });
        if !times_out {
            scene.terms.last().fail("no database");
        }
        // Two instances leave in turn. Of the delay of 10 s, 4 s remain for the third.
        for service in &services[..2] {
            scene.fleet.run_for(3 * SECOND);
            drop(service.close());
        }
        scene.fleet.expect(about(4 * SECOND), || scene.starts.len() == 2);
    }
}

#[test]
fn a_request_does_not_wait_for_the_delay_and_the_max_delay_ends_it() {
    let mut scene = Scene::new();
    let policy = Log::new().policy().delays(600 * SECOND, 600 * SECOND);
    let service = scene.service(0).with_failure_policy(policy);
    let schedule = from_5_every(3_600).max_delay(4 * SECOND);
    let _call = scene.call(&service, schedule, async |due, term| {
        if due == 5 {
            term.fail("no database");
        }
    });
    scene.run_to(6);
    scene.fleet.wait(scene.control.run(at(1))).unwrap();
    scene.fleet.expect(Duration::ZERO..=PROMPT, || scene.starts.len() == 2);
    scene.run_to(10);
    // At 9 s, the failed time was later than `max_delay`, and so was given up without another
    // attempt.
    assert_eq!(scene.entries(), [(1, 1, Done), (5, 5, GivenUp)]);
    assert_eq!(scene.starts.entries(), [5, 1]);
}

#[test]
#[ignore = "slow"]
fn a_run_and_its_locks_finish_within_a_long_notice() {
    for is_drain in [false, true] {
        let mut scene = Scene::new();
        let service = scene.service(0);
        service.set_name("web").unwrap();
        let own = service.clone();
        let schedule = from_5_every(3_600).at_most_once().notice(60 * SECOND);
        let _call = scene.call(&service, schedule, async move |_, _| {
            let own = &own;
            // One lock is held while the other jobs end, and two are taken after that.
            own.with_lock("/first", |_| own.sleep(12 * SECOND)).await.unwrap().unwrap();
            let nested = move |_| own.with_lock("/third", move |_| own.sleep(6 * SECOND));
            own.with_lock("/second", nested).await.unwrap().unwrap().unwrap();
        });
        scene.await_starts(1);
        scene.fleet.run_for(SECOND);
        if is_drain {
            scene.fleet.wait(scene.service(1).put("/quorate/drained/web", "")).unwrap();
            // The run takes 18 s from 5 s on.
            scene.run_to(23);
        } else {
            let closed = service.close();
            // The run takes 18 s, of which one had passed.
            scene.fleet.expect(17 * SECOND..=17 * SECOND + 3 * PROMPT, || closed.is_done());
        }
        assert_eq!(scene.entries(), [(5, 5, Done)]);
    }
}

#[test]
fn the_guards_of_a_run_last_for_its_notice_and_other_guards_do_not() {
    let mut scene = Scene::new();
    let service = scene.service(0);
    let own = service.clone();
    let schedule = from_5_every(3_600).at_most_once().notice(60 * SECOND);
    let _call = scene.call(&service, schedule, async move |_, _| {
        for (path, time) in [("/early", 11 * SECOND), ("/late", SECOND)] {
            let guard = own.lock(path).acquire().await.unwrap();
            own.sleep(time).await.unwrap();
            guard.release().await.unwrap();
        }
    });
    scene.await_starts(1);
    // This guard is taken outside the run, so it gets only the usual notice of 5 s.
    let other = scene.fleet.wait(service.lock("/other").acquire()).unwrap();
    let closed = service.close();
    scene.fleet.expect(about(5 * SECOND), || !other.term().is_held());
    drop(other);
    scene.fleet.until(|| closed.is_done());
    assert_eq!(scene.entries(), [(5, 5, Done)]);
}

#[test]
#[ignore = "slow"]
fn other_jobs_end_after_their_own_time_and_a_run_after_its_notice() {
    let mut scene = Scene::new();
    let service = scene.service(0);
    let others = Log::new();
    let log = others.clone();
    let job = move |term: Term| {
        // A shutdown ends a leader's term at once, unless its job has ever asked whether it has
        // notice. This call asks, and so gets the leader its 5 s.
        assert!(!term.is_stopping());
        log.push(term);
        pending::<()>()
    };
    let [lead, lock, own] = [(); 3].map(|()| job.clone());
    // At a shutdown, a partition's job gets at most 5 s, whatever its notice.
    let partitioning = crate::service::Partitioning::new(1).notice(60 * SECOND);
    let calls = [
        scene.fleet.spawn(service.lead_with("/leader", "", lead)),
        scene.fleet.spawn(service.with_lock("/lock", lock)),
        scene.fleet.spawn(service.partitions("/group", partitioning, move |_, term| own(term))),
    ];
    let schedule = from_5_every(3_600).at_most_once().notice(12 * SECOND);
    let run = scene.call(&service, schedule, |_, _| pending());
    scene.await_starts(1);
    let closed = service.close();
    scene.fleet.expect(about(5 * SECOND), || !others.entries().iter().all(Term::is_held));
    scene.fleet.expect(Duration::ZERO..=PROMPT, || calls.iter().all(Task::is_finished));
    let refused = scene.fleet.wait(service.with_lock("/late", |_| ready(())));
    assert_eq!(refused, Err(Error::ServiceClosed));
    // The run's notice of 12 s began 5 s ago.
    scene.fleet.expect(about(7 * SECOND), || !scene.terms.last().is_held());
    scene.fleet.expect(Duration::ZERO..=PROMPT, || closed.is_done() && run.is_finished());
    assert_eq!(scene.reported(), [(5, 5, GivenUp)]);
}

/// `may_stop` permits one voter at a time to stop. That permission expires after a minute, so a
/// shutdown must renew it while it waits for these longer runs.
#[test]
#[ignore = "slow"]
fn three_voters_that_are_told_to_stop_during_long_runs_stop_in_turn() {
    let mut fleet = Fleet::of(Fleet::members().start_time(at(0)));
    // Polling idle applications less often saves most steps of the simulation.
    fleet.cluster.poll_interval = SECOND / 10;
    let finished = Log::new();
    let services = [0, 1, 2].map(|index| fleet.service(index));
    let _calls = [0, 1, 2].map(|index| {
        let timer = fleet.client(index);
        let finished = finished.clone();
        let job = async move |_, _| {
            timer.sleep((75 + 5 * index as u32) * SECOND).await;
            finished.push(index);
        };
        // Each instance has a schedule of its own, with one run that starts at 15 s.
        let once = Schedule::from_fn(|after| if after < at(15) { Some(at(15)) } else { None });
        let schedule = once.at_most_once().notice(120 * SECOND);
        fleet.spawn(services[index].schedule(format!("/job-{index}"), schedule, job))
    });
    fleet.run_for(16 * SECOND - fleet.cluster.now());
    let may_stop = |fleet: &mut Fleet, index: usize| {
        let request = fleet.cluster.machine(fleet.nodes[index]).unwrap().may_stop().unwrap();
        fleet.wait(request).is_ok()
    };
    for (index, service) in services.iter().enumerate() {
        while !may_stop(&mut fleet, index) {
            fleet.run_for(SECOND / 2);
        }
        let closed = service.close();
        while !closed.is_done() {
            for other in index + 1..3 {
                assert!(!may_stop(&mut fleet, other), "{other} may stop beside {index}");
            }
            fleet.run_for(3 * SECOND);
        }
        assert!(finished.entries().contains(&index), "the run of {index} was cut");
        fleet.restart(index);
    }
}
