//! The comparison of clocks (docs/design/schedules.md, "Clocks").
//!
//! The leader asks the other candidates, its *witnesses*, for the time by writing their znodes, so
//! `count_candidate_writes` counts comparisons. Machine 2 is the Raft leader, whose clock counts
//! too.

use super::*;

#[test]
#[ignore = "slow"]
fn a_clock_that_the_raft_leader_overrules_is_compared_again_every_10_s() {
    let mut scene = Scene::new();
    let _call = scene.call_on(0, from_5_every(30));
    scene.run_to(5);
    scene.fleet.set_skew(0, 30);
    assert_eq!(scene.count_candidate_writes(3 * SECOND), 1);
    assert_eq!(scene.starts.entries(), [5]);
    // The Raft leader's clock now agrees. The next comparison finds that in about 7 s, and time 35
    // is then due.
    scene.fleet.set_skew(2, 30);
    scene.fleet.expect(7 * SECOND..=9 * SECOND, || scene.starts.len() == 2);
}

#[test]
#[ignore = "slow"]
fn a_clock_that_is_in_use_is_not_compared_again_and_its_adjustments_apply_at_once() {
    let mut scene = Scene::new();
    // The other candidate does not confirm the time.
    scene.fleet.set_skew(1, 100);
    let _first = scene.call_on(0, from_5_every(30));
    scene.run_to(4);
    let _second = scene.call_on(1, from_5_every(30));
    scene.run_to(5);
    assert_eq!(scene.count_candidate_writes(11 * SECOND), 0);
    // Each adjustment is 8 s, which is too small to cause a comparison.
    for skew in [8, 16] {
        scene.fleet.set_skew(0, skew);
        assert_eq!(scene.count_candidate_writes(SECOND), 0);
    }
    scene.run_to(19);
    // At 19.5 s, the leader's clock shows 35.5 s.
    assert_eq!(scene.starts.entries(), [5, 35]);
}

#[test]
#[ignore = "slow"]
fn a_clock_that_one_of_three_witnesses_confirms_waits_for_the_other_two() {
    let mut scene = Scene::of(Cluster::builder().nodes(5));
    let names = Log::new();
    let _calls =
        [0, 1, 2, 3].map(|index| scene.call_named(index, 'a', from_5_every(1), MS, &names));
    scene.run_to(5);
    // Machines 0 and 1 agree on a wrong time, and the two right ones answer late.
    for (wrong, slow) in [(0, 2), (1, 3)] {
        scene.fleet.set_skew(wrong, 30);
        scene.fleet.cluster.pause(scene.fleet.nodes[slow], 800 * MS);
    }
    scene.run_to(7);
    assert_eq!(scene.starts.entries(), [5, 6, 7]);
}

#[test]
fn a_clock_that_steps_again_during_a_glitch_must_be_steady_anew() {
    let mut scene = Scene::single();
    let _call = scene.call_on(0, from_5_every(1).max_delay(10 * SECOND));
    // Each wrong time lasts 3 s. Together they outlast the 4 s, but the second starts the wait
    // again. If the schedule accepted one of them, `max_delay` would make it record missed times.
    for (from, skew) in [(5, 1_000), (8, 2_000), (11, 0)] {
        scene.run_to(from);
        scene.fleet.set_skew(0, skew);
    }
    scene.run_to(13);
    assert_eq!(scene.entries(), [(5, 13, Done)]);
}

#[test]
fn a_clock_of_a_remote_client_is_confirmed_by_the_raft_leader_to_which_it_is_connected() {
    let mut scene = Scene::of(Cluster::builder().nodes(1).outside(true));
    scene.abandon(from_5_every(1));
    // The stored progress is a day ahead, so nothing runs until the schedule sets it back. The
    // schedule does that only if two machines confirm the time.
    scene.put("last", millis(86_400).to_be_bytes().to_vec());
    let call = scene.call_on(0, from_5_every(1));
    scene.run_to(10);
    assert!(!call.is_finished(), "{:?}", call.take());
    assert_eq!(scene.starts.last(), 10);
}

#[test]
#[ignore = "slow"]
fn a_clock_of_the_leader_dates_a_command_if_the_raft_leader_has_none() {
    let mut scene = Scene::new();
    // A command such as a pause is normally dated by the times of its znode, which come from the
    // Raft leader's clock. This puts that clock before 1970, so those times are unusable.
    scene.fleet.set_skew(2, -2_000_000_000);
    let _call = scene.call_on(0, from_5_every(1));
    scene.run_to(5);
    scene.fleet.wait(scene.control.pause()).unwrap();
    scene.run_to(7);
    scene.fleet.wait(scene.control.resume()).unwrap();
    scene.run_to(8);
    assert_eq!(scene.entries(), [(5, 5, Done), (6, 7, Paused), (8, 8, Done)]);
}

#[test]
fn a_candidate_answers_a_question_for_the_time_only_once() {
    let mut scene = Scene::of(Cluster::builder().nodes(1).outside(true));
    let names = Log::new();
    // The first instance's clock is confirmed, so it asks only when it wants to hand over, after
    // its run of 5 s, at 10 s. The second has other due times, so the handover does not happen. The
    // writes for that question and its answer must then have ended by 10.5 s.
    let _first = scene.call_named(0, 'a', from_5_every(3_600), 5 * SECOND, &names);
    let _other_times = scene.call_named(0, 'b', from_5_every(1_800), MS, &names);
    scene.run_to(10);
    assert_eq!(scene.count_candidate_writes(SECOND), 0);
}
