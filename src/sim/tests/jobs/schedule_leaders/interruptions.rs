//! A leader that shuts down, stalls or stops just before or during a run.
//!
//! With slow writes, a write is in flight for 50 ms, so a step of 25 ms stops in the middle of it.

use super::*;

#[test]
fn a_shutdown_during_the_write_before_a_run_leaves_a_due_time_to_the_next_leader() {
    // Both schedules wait for a write before they start a run: the first records the run itself,
    // and the second, because of its `max_delay`, records the attempt.
    let hourly = from_5_every(3_600);
    for schedule in [hourly.clone().at_most_once(), hourly.max_delay(60 * SECOND)] {
        let mut scene = Scene::with_slow_writes();
        let service = scene.service(0);
        let _call = scene.call(&service, schedule.clone(), |_, _| ready(()));
        scene.run_into_first_write();
        scene.fleet.wait(service.close()).unwrap();
        assert_eq!(scene.starts.len(), 0);
        let _next = scene.call_on(0, schedule);
        scene.run_to(6);
        assert_eq!((scene.starts.len(), scene.entries()), (1, vec![(5, 5, Done)]));
    }
}

#[test]
fn a_shutdown_during_the_deletion_of_a_request_does_not_lose_its_run() {
    let mut scene = Scene::with_slow_writes();
    let service = scene.service(0);
    let _call = scene.call(&service, from_5_every(3_600), |_, _| ready(()));
    scene.run_to(5);
    scene.fleet.wait(scene.control.run(at(1))).unwrap();
    // The leader deletes a request before its run, so no successor would find the request. The
    // closing leader must therefore still run it.
    scene.fleet.run_for(25 * MS);
    scene.fleet.wait(service.close()).unwrap();
    assert_eq!(scene.starts.entries(), [5, 1]);
}

#[test]
fn a_stalled_leader_does_not_run_a_time_that_has_passed_in_a_pause_or_a_drain() {
    for is_drain in [false, true] {
        let mut scene = Scene::single();
        let service = scene.service(0);
        service.set_name("web").unwrap();
        let _call = scene.call(&service, from_5_every(3_600).at_most_once(), |_, _| ready(()));
        scene.run_to(4);
        scene.while_stalled(|scene| {
            if is_drain {
                scene.fleet.wait(scene.operator().put("/quorate/drained/web", "")).unwrap();
            } else {
                scene.fleet.wait(scene.control.pause()).unwrap();
            }
            scene.run_to(5);
            scene.fleet.wait(scene.control.resume()).unwrap();
            // `PROMPT` is a short time that covers a few round trips.
            scene.fleet.run_for(PROMPT);
        });
        scene.run_to(6);
        // A drained leader leaves the time to a successor, so it has no outcome yet.
        let expected = if is_drain { Vec::new() } else { vec![(5, 5, Paused)] };
        assert_eq!((scene.starts.len(), scene.entries()), (0, expected));
    }
}

#[test]
fn a_stalled_leader_still_runs_the_time_for_which_it_has_slept() {
    let mut scene = Scene::single();
    // The leader wakes half a second late, which `max_delay` would otherwise not allow.
    let _call = scene.call_on(0, from_5_every(3_600).max_delay(Duration::ZERO));
    scene.run_to(4);
    scene.while_stalled(|scene| scene.run_to(5));
    scene.run_to(6);
    assert_eq!(scene.entries(), [(5, 5, Done)]);
}

#[test]
fn a_host_that_stops_during_a_run_reports_no_timeout() {
    let mut scene = Scene::single();
    let failures = Log::new();
    // The job runs until it is told to stop, and the policy reports to `failures`.
    let _call = scene.call_with_policy(&failures.policy().run_timeout(60 * SECOND));
    scene.await_starts(1);
    // The process of machine 0 crashes and restarts, which stops the job's host.
    scene.while_stalled(|scene| scene.fleet.restart(0));
    assert_eq!(failures.len(), 0);
}
