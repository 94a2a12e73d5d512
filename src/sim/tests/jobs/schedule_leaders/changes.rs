//! Instances with different times at one path (docs/design/schedules.md, "Changed times").

use super::*;

#[test]
#[ignore = "slow"]
fn a_change_is_logged_once_and_a_lasting_difference_is_a_warning() {
    let mut scene = Scene::single();
    // Polling idle applications less often saves most steps of the simulation.
    scene.fleet.cluster.poll_interval = SECOND;
    let service = Service::with_ttl(scene.fleet.client(0), 30 * SECOND);
    let [leader, same, _other] = [3_600, 3_600, 7_200].map(|interval| {
        let call = scene.call(&service, from_5_every(interval), |_, _| ready(()));
        scene.fleet.run_for(PROMPT);
        call
    });
    // The second comparison is at about 600 s. The third, at about 900 s, does not warn again.
    for (seconds, warnings) in [(590, 0), (610, 1), (910, 1)] {
        scene.run_to(seconds);
        assert_eq!(scene.count_lines("has other times"), warnings, "after {seconds} s");
    }
    // The candidates take over in turn, and only the last one has other times, so only its takeover
    // logs a change.
    for (call, changes) in [(leader, 0), (same, 1)] {
        drop(call);
        scene.fleet.run_for(2 * SECOND);
        assert_eq!(scene.count_lines("have changed"), changes);
    }
}

#[test]
#[ignore = "slow"]
fn schedules_with_other_times_that_take_turns_are_a_warning() {
    let mut scene = Scene::new();
    let _calls = [(0, 2), (1, 4)].map(|(at, interval)| scene.call_on(at, from_5_every(interval)));
    // The two instances hand the schedule back and forth, because a leader resigns after 32 runs.
    // Each takeover changes the times. An instance warns at a change that it makes at least five
    // minutes after its first one, so not before 300 s.
    scene.run_to(300);
    assert_eq!(scene.count_lines("other times"), 0);
    scene.run_to(700);
    assert!(scene.count_lines("other times") > 0);
}
