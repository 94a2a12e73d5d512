//! The times that pass between two clusters (docs/schedules.md, "A lost tree").
//!
//! Results come in pairs: first that of the at-least-once schedule, and then that of the
//! at-most-once one.

use super::{
    ScheduleOutcome::{Missed, Unknown},
    *,
};
use crate::{
    base::{config::StoredPosition, path::Path},
    sim::clients::ClientKind,
};

/// Returns the results of a schedule that has run `runs`, and has reported `unknown` as `Unknown`.
fn results(runs: &[u64], unknown: &[u64]) -> Results {
    Results { runs: runs.into(), losses: unknown.iter().map(|due| (*due, Unknown)).collect() }
}

impl Scene {
    /// Asserts that both schedules have these results.
    #[track_caller]
    fn assert_both(&self, runs: &[u64], unknown: &[u64]) {
        assert_eq!(self.results(), [results(runs, unknown), results(runs, unknown)]);
    }

    /// Kills the pod, and removes the positions of its schedules from the record, as a write of
    /// release 0.7 does.
    fn kill_without_positions(&mut self) {
        self.world.kill(self.pod);
        self.world.run_for(Duration::from_millis(200)).unwrap();
        self.world.drop_lines_of_0_8();
    }
}

#[test]
fn after_an_orderly_restart_only_an_at_least_once_schedule_runs_the_overdue_times() {
    // The pod stops just before or just after the first due time.
    for (recovers, stop, at_most_once) in
        [(false, 29, results(&[150], &[30, 90])), (true, 31, results(&[30, 150], &[90]))]
    {
        let mut scene = Scene::new(recovers);
        scene.run_to(stop);
        // A schedule with a position ignores `look_back`, so the time 30 must not run twice.
        scene.shared.lock().look_back = Duration::from_secs(10 * MINUTE);
        scene.stop_pod();
        scene.run_to(95);
        scene.start_pod();
        scene.run_to(151);
        assert_eq!(scene.results(), [results(&[30, 90, 150], &[]), at_most_once]);

        let view = scene.world.cluster.machines[scene.pod].node().unwrap().view();
        let inherited = view.stat(&Path::new(StoredPosition::PARENT).unwrap()).unwrap().unwrap();
        assert_eq!(inherited.children, 0, "a position is used only once");
        // The paths of both schedules begin with `/at-`. The record has only their hashes.
        assert!(!scene.world.anchor().text().unwrap().contains("/at-"), "it has no path");
    }
}

#[test]
fn an_orderly_restart_between_two_due_times_loses_no_run() {
    let mut scene = Scene::new(false);
    scene.run_to(31);
    scene.stop_pod();
    scene.start_pod();
    scene.run_to(91);
    scene.assert_both(&[30, 90], &[]);
}

#[test]
fn only_an_at_least_once_schedule_runs_an_inherited_request() {
    let mut scene = Scene::new(false);
    scene.run_to(31);
    scene.shared.lock().calendar = None;
    scene.run_to(32);
    scene.shared.lock().commands.push(Command::Run(30));
    scene.run_to(33);
    scene.stop_pod();
    scene.shared.lock().calendar = Some(30);
    scene.start_pod();
    scene.run_to(60);
    assert_eq!(scene.results(), [results(&[30, 30], &[]), results(&[30], &[30])]);

    // A request of the new cluster is not in doubt.
    scene.shared.lock().commands.push(Command::Run(30));
    scene.run_to(62);
    assert_eq!(scene.results(), [results(&[30, 30, 30], &[]), results(&[30, 30], &[30])]);
}

#[test]
fn a_retired_schedule_that_is_deleted_loses_its_place_its_pause_and_its_overdue_times() {
    let mut scene = Scene::new(false);
    scene.run_to(31);
    scene.shared.lock().commands.push(Command::Pause);
    scene.run_to(32);
    scene.stop_pod();
    scene.shared.lock().calendar = None;
    scene.start_pod();
    scene.run_to(92);
    let places = |scene: &mut Scene| scene.world.anchor().record().unwrap().positions.len();
    assert_eq!(places(&mut scene), 2);

    scene.shared.lock().commands.push(Command::Delete);
    scene.run_to(105);
    assert_eq!(places(&mut scene), 0);
    scene.shared.lock().calendar = Some(30);
    scene.run_to(151);
    // A schedule without a position reports what it may have missed since the previous cluster.
    scene.assert_both(&[30, 150], &[90]);
}

#[test]
#[ignore = "slow"]
fn a_change_of_the_times_that_comes_with_a_new_tree_is_noticed() {
    // Each case has the new calendar, the second of the stop, and the expected runs and losses.
    // Unnoticed, the first change would run the minute twice, and the second would drop it without
    // a report.
    for (calendar, stop, runs, missed) in
        [(35, 32, &[30, 95][..], &[][..]), (10, 68, &[30, 130], &[(70, Missed)])]
    {
        let mut scene = Scene::new(true);
        scene.run_to(stop);
        scene.stop_pod();
        scene.shared.lock().calendar = Some(calendar);
        scene.run_to(stop + 6);
        scene.start_pod();
        scene.run_to(135);
        let expected = Results { runs: runs.into(), losses: missed.into() };
        // An at-most-once schedule cannot rule out that another cluster has run an overdue time.
        let unknown: Vec<u64> = missed.iter().map(|(due, _)| *due).collect();
        assert_eq!(scene.results(), [expected, results(runs, &unknown)]);
    }
}

#[test]
#[ignore = "slow"]
fn a_cluster_that_dies_before_its_schedules_start_passes_their_positions_on() {
    for has_positions in [true, false] {
        let mut scene = Scene::new(true);
        scene.run_to(28);
        if has_positions {
            scene.world.kill(scene.pod);
        } else {
            scene.kill_without_positions();
        }
        // The cluster in between runs no schedule.
        let pod = scene.start_idle_pod();
        scene.world.wait_until("it is ready", |world| world.is_ready(pod)).unwrap();
        scene.world.run_for(Duration::from_secs(10)).unwrap();
        scene.world.kill(pod);
        scene.run_to(91);
        // The schedules of the last pod run on a remote client, which must get the positions too.
        scene.world.cluster.clients = ClientKind::Remote;
        scene.start_pod();
        scene.run_to(151);
        // After a kill, the times 30 and 90 may have run. Only the at-least-once schedule runs them
        // again, and only if it has a position.
        let reported = results(&[150], &[30, 90]);
        let first = if has_positions { results(&[30, 90, 150], &[]) } else { reported.clone() };
        assert_eq!(scene.results(), [first, reported]);
    }
}

#[test]
#[ignore = "slow"]
fn without_a_position_only_an_at_least_once_schedule_runs_the_times_that_it_looks_back_on() {
    let mut scene = Scene::new(true);
    scene.run_to(28);
    scene.kill_without_positions();
    scene.run_to(91);
    scene.shared.lock().look_back = Duration::from_secs(MINUTE);
    scene.start_pod();
    scene.run_to(151);
    assert_eq!(scene.results(), [results(&[90, 150], &[30]), results(&[150], &[30, 90])]);
}

#[test]
#[ignore = "slow"]
fn without_a_position_a_schedule_that_starts_over_five_minutes_after_the_founding_is_new() {
    // The recovery after the second 28 takes 20 to 30 s, so the five minutes end at about 350.
    for (start, unknown) in [(335, &[30, 90, 150, 210, 270, 330][..]), (370, &[])] {
        let mut scene = Scene::new(true);
        scene.shared.lock().calendar = None;
        scene.run_to(28);
        scene.replace_pod();
        scene.run_to(start);
        scene.shared.lock().calendar = Some(30);
        scene.run_to(391);
        scene.assert_both(&[390], unknown);
    }
}
