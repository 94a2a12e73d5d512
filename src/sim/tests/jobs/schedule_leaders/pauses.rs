//! Pauses while earlier times are still to be run (docs/design/schedules.md, "Pauses").

use super::*;

impl Scene {
    /// Pauses the schedule from half a second after `start` to half a second after `end`.
    fn pause_between(&mut self, start: u32, end: u32) {
        self.run_to(start);
        self.fleet.wait(self.control.pause()).unwrap();
        self.run_to(end);
        self.fleet.wait(self.control.resume()).unwrap();
    }
}

#[test]
fn pauses_that_no_leader_has_seen_skip_only_their_own_times() {
    for (schedule, is_remote) in [(from_5_every(1), false), (from_5_every(1).at_most_once(), true)]
    {
        let mut scene = Scene::of(Cluster::builder().nodes(1).outside(is_remote));
        scene.abandon(schedule.clone());
        scene.pause_between(6, 8);
        scene.pause_between(9, 10);
        let _call = scene.call_on(0, schedule);
        scene.run_to(11);
        assert_eq!(scene.starts.entries(), [5, 6, 9, 11]);
        assert_eq!(scene.reported(), [(7, 8, Paused), (10, 10, Paused)]);
        // The leader deletes both znodes once it has skipped the times of the pauses.
        for path in ["/job/quorate-paused", "/job/quorate-pauses"] {
            assert_eq!(scene.fleet.wait(scene.operator().get(path)), Ok(None));
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_pause_keeps_its_times_if_the_raft_leader_has_another_clock_and_through_a_failover() {
    for skew in [-3_600, -3, 3, 3_600] {
        let mut scene = Scene::new();
        scene.abandon(from_5_every(1));
        // Machine 2 is the Raft leader, whose clock dates the commands. `skew` is its error in
        // seconds.
        scene.fleet.set_skew(2, skew);
        scene.pause_between(6, 8);
        // This leader converts the dates to its own time, and then hangs in its first run. Its
        // successor must use the converted dates, although the skew is gone.
        let stuck = scene.call(&scene.service(0), from_5_every(1), |_, _| pending());
        scene.run_to(9);
        scene.fleet.set_skew(2, 0);
        drop(stuck);
        let _call = scene.call_on(1, from_5_every(1));
        scene.run_to(10);
        assert_eq!(scene.entries(), [(5, 6, Done), (7, 8, Paused), (9, 10, Done)], "{skew} s");
    }
}

#[test]
fn a_pause_gives_up_the_failing_time_but_not_those_that_wait_for_it() {
    let mut scene = Scene::single();
    let service = scene.service(0).with_failure_policy(with_delay(60 * SECOND));
    let _call = scene.call(&service, from_5_every(1), async |due, term| {
        if due == 5 {
            term.fail("no database");
        }
    });
    scene.pause_between(7, 8);
    scene.run_to(9);
    assert_eq!(scene.entries(), [(5, 5, GivenUp), (6, 7, Done), (8, 8, Paused), (9, 9, Done)]);
}

#[test]
fn a_pause_does_not_give_up_a_run_that_was_only_interrupted() {
    for has_policy in [false, true] {
        let mut scene = Scene::single();
        let mut service = scene.service(0);
        if has_policy {
            service = service.with_failure_policy(with_delay(SECOND));
        }
        let _call = scene.call(&service, from_5_every(3_600), |_, term| term.stopping());
        scene.run_to(5);
        scene.fleet.wait(scene.control.pause()).unwrap();
        scene.fleet.wait(service.close()).unwrap();
        let _next = scene.call_on(0, from_5_every(3_600));
        scene.run_to(7);
        scene.fleet.wait(scene.control.resume()).unwrap();
        scene.run_to(9);
        assert_eq!((scene.starts.len(), scene.entries()), (2, vec![(5, 5, Done)]));
    }
}

#[test]
fn pauses_whose_list_is_denied_count_as_one() {
    let mut scene = Scene::single();
    scene.abandon(from_5_every(1));
    scene.put("quorate-pauses", "");
    // The list can be neither read nor written, so only the first start and the last end are known.
    scene.set_rights("/job/quorate-pauses", Rights::ADMIN);
    scene.pause_between(6, 7);
    scene.pause_between(8, 9);
    let _call = scene.call_on(0, from_5_every(1));
    scene.run_to(10);
    assert_eq!(scene.entries(), [(5, 6, Done), (7, 9, Paused), (10, 10, Done)]);
}

#[test]
fn a_successor_does_not_give_up_a_time_that_began_to_fail_after_the_resumption() {
    let mut scene = Scene::single();
    scene.abandon(from_5_every(1));
    scene.put("quorate-pauses", "");
    // The list cannot be written, so the successor has only the dates of `quorate-paused`.
    scene.set_rights("/job/quorate-pauses", Rights::READ);
    scene.pause_between(6, 7);
    let service = scene.service(0).with_failure_policy(with_delay(60 * SECOND));
    // Each call is dropped at the end of its round, so the second one is a successor.
    for second in [9, 11] {
        let _call = scene.call(&service, from_5_every(1), async |_, term| term.fail("no database"));
        scene.run_to(second);
    }
    // Time 5 still waits for its next attempt.
    assert_eq!(scene.entries(), []);
}
