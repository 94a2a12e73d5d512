//! Schedules under wrong clocks (docs/design/schedules.md, "Clocks"), and on a cluster whose disks
//! are all full.
//!
//! The schedule is due each second. A leader whose time is over a minute away from the schedule's
//! progress waits 4 s for a correction, and the runs of 7 s and 8 s below outlast that wait. A
//! *glitch* is a wrong time that is corrected within the 4 s.

use std::time::SystemTime;

use super::*;
use crate::service::Schedule;

/// The calls and runs of one schedule, which is due each second.
struct Scene {
    /// The machine with index 0 is the Raft leader.
    fleet: Fleet,
    schedule: Schedule,
    /// The calls by the index of their machine.
    calls: BTreeMap<usize, Task<Result<(), Error>>>,
    /// Further calls on members that already make one.
    twins: Vec<Task<Result<(), Error>>>,
    /// The due times of the runs, in seconds after `START`.
    runs: Log<i64>,
    terms: Log<Term>,
}

impl Scene {
    fn new(nodes: u64, schedule: &Schedule) -> Self {
        let mut fleet = Fleet::of(Cluster::builder().nodes(nodes));
        // A fleet lists the Raft leader last.
        fleet.nodes.rotate_right(1);
        Self {
            fleet,
            schedule: schedule.clone(),
            calls: BTreeMap::new(),
            twins: Vec::new(),
            runs: Log::new(),
            terms: Log::new(),
        }
    }

    /// Starts the schedule on a machine, and drops the call that was there.
    fn call(&mut self, index: usize) {
        let runs = self.runs.clone();
        let terms = self.terms.clone();
        let job = move |due: SystemTime, term| async move {
            let unix = due.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
            runs.push(i64::try_from(unix).unwrap() - START);
            terms.push(term);
        };
        let call = self.fleet.service(index).schedule("/job", self.schedule.clone(), job);
        self.calls.insert(index, self.fleet.spawn(call));
    }

    /// Returns the runs of the next `seconds`, in which no call may end.
    #[track_caller]
    fn run(&mut self, seconds: u32) -> Vec<i64> {
        self.fleet.run_for(seconds * SECOND);
        for call in self.calls.values().chain(&self.twins) {
            assert_eq!(call.output(), None);
        }
        self.runs.take()
    }

    /// Asserts that `runs` are consecutive, and have reached the true time.
    #[track_caller]
    fn assert_on_time(&self, runs: &[i64]) {
        let now = i64::try_from(self.fleet.cluster.now().as_secs()).unwrap();
        assert!(runs.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{runs:?}");
        assert!(runs.last().is_some_and(|last| (now - 1..=now).contains(last)), "{runs:?}, {now}");
    }
}

#[test]
#[ignore = "slow"]
fn the_other_instances_outvote_a_wrong_clock() {
    // `wrong` is the machine with the wrong clock. It calls first, and so leads the schedule.
    for (wrong, skew) in [(0, DAY), (0, -DAY), (1, DAY)] {
        let mut scene = Scene::new(3, &Schedule::every(SECOND).at_most_once());
        scene.call(wrong);
        let mut runs = scene.run(2);
        (1..3).for_each(|offset| scene.call((wrong + offset) % 3));
        runs.extend(scene.run(1));
        scene.fleet.set_skew(wrong, skew);
        runs.extend(scene.run(7));
        scene.assert_on_time(&runs);
        // The next leader of the schedule must be on time too. It may consult the Raft leader's
        // clock, which is still wrong if `wrong` is 0.
        scene.calls.remove(&wrong);
        runs.extend(scene.run(2));
        scene.assert_on_time(&runs);
    }
}

#[test]
#[ignore = "slow"]
fn a_glitch_of_the_only_clock_neither_runs_nor_skips_a_time() {
    for skew in [DAY, -DAY] {
        let mut scene = Scene::new(1, &Schedule::every(SECOND));
        scene.call(0);
        let mut runs = scene.run(2);
        for restarts in [false, true] {
            scene.fleet.set_skew(0, skew);
            if restarts {
                scene.call(0);
            }
            runs.extend(scene.run(2));
            scene.fleet.set_skew(0, 0);
            runs.extend(scene.run(3));
            scene.assert_on_time(&runs);
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_wrong_clock_at_the_first_call_causes_no_flood_and_no_stop() {
    for skew in [-DAY, DAY] {
        for nodes in [1, 3] {
            let mut scene = Scene::new(nodes, &Schedule::every(SECOND).at_most_once());
            scene.fleet.set_skew(0, skew);
            scene.call(0);
            assert!(scene.run(2).len() <= 2);
            // Either the clock is corrected, or others outvote it.
            if nodes == 1 {
                scene.fleet.set_skew(0, 0);
            }
            (1..scene.fleet.nodes.len()).for_each(|index| scene.call(index));
            let mut runs = scene.run(8);
            // The bound is the times of these 8 s and a small margin. A flood would have the times
            // of a whole day.
            assert!(runs.len() <= 11, "{runs:?}");
            // The runs by the wrong clock are left out. Their due times are close to `skew`.
            runs.retain(|due| (due - skew).abs() > 60);
            assert!(!runs.is_empty(), "{nodes} members, {skew} s");
            scene.assert_on_time(&runs);
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_schedule_that_is_set_back_repeats_no_run_that_was_early() {
    let schedule = Schedule::every(SECOND).at_most_once().max_delay(2 * SECOND);
    // Each list has the skews of successive leaps. The clock is corrected after each. With
    // `max_delay`, a leap skips the times in between, so the progress can be set back among them.
    for skews in [&[80][..], &[80, 80], &[100, 70, 90]] {
        let mut scene = Scene::new(1, &schedule);
        scene.call(0);
        let mut all = scene.run(2);
        for skew in skews.iter().flat_map(|skew| [*skew, 0]) {
            scene.fleet.set_skew(0, skew);
            all.extend(scene.run(7));
        }
        let resumed = scene.run(2);
        scene.assert_on_time(&resumed);
        // True time now passes the times that have run early.
        all.extend(resumed.into_iter().chain(scene.run(100)));
        all.sort_unstable();
        assert!(all.windows(2).all(|pair| pair[0] < pair[1]), "{all:?}");
        scene.assert_on_time(&all[all.len() - 10..]);
    }
}

#[test]
#[ignore = "slow"]
fn the_times_between_two_periods_of_early_runs_are_run() {
    let schedule = Schedule::every(SECOND).at_most_once().max_delay(2 * SECOND);
    // The clock leaps twice, and is corrected after each leap. The 90 s that follow take the true
    // time beyond the nearer of the two periods.
    for skews in [[DAY, 0, 75, 0], [100, 0, DAY, 0]] {
        let mut scene = Scene::new(1, &schedule);
        scene.call(0);
        scene.run(2);
        for skew in skews {
            scene.fleet.set_skew(0, skew);
            scene.run(7);
        }
        scene.run(90);
        let runs = scene.run(3);
        scene.assert_on_time(&runs);
    }
}

#[test]
#[ignore = "slow"]
fn an_outage_after_a_corrected_clock_loses_no_run() {
    let mut scene = Scene::new(1, &Schedule::every(SECOND));
    scene.fleet.set_skew(0, 90);
    scene.call(0);
    scene.run(2);
    scene.fleet.set_skew(0, 0);
    scene.run(7);
    let mut runs = scene.run(2);
    scene.calls.clear();
    scene.run(90);
    scene.call(0);
    runs.extend(scene.run(15));
    // An at-least-once schedule may repeat the run at which its call was dropped.
    runs.dedup();
    scene.assert_on_time(&runs);
}

#[test]
#[ignore = "slow"]
fn an_outvoted_clock_after_an_outage_loses_no_run() {
    let mut scene = Scene::new(3, &Schedule::every(SECOND));
    scene.call(0);
    let mut runs = scene.run(5);
    scene.calls.clear();
    scene.run(75);
    // The first instance returns with a clock that has missed the outage, so the progress looks
    // current to it.
    scene.fleet.set_skew(0, -75);
    scene.call(0);
    runs.extend(scene.run(1));
    (1..3).for_each(|index| scene.call(index));
    runs.extend(scene.run(15));
    runs.dedup();
    scene.assert_on_time(&runs);
}

#[test]
#[ignore = "slow"]
fn a_suspension_loses_no_run_that_is_due_at_least_once() {
    for nodes in [1, 3] {
        let mut scene = Scene::new(nodes, &Schedule::every(SECOND));
        let indices = 0..scene.fleet.nodes.len();
        indices.clone().for_each(|index| scene.call(index));
        let mut runs = scene.run(3);
        // After a suspension, all wall clocks have moved on, and the monotonic ones have not.
        indices.for_each(|index| scene.fleet.set_skew(index, 100));
        runs.extend(scene.run(15));
        scene.assert_on_time(&runs.iter().map(|due| due - 100).collect::<Vec<_>>());
    }
}

#[test]
#[ignore = "slow"]
fn a_first_clock_that_was_evidently_behind_causes_no_flood_of_at_least_once_runs() {
    // An at-least-once schedule skips times only with evidence: other machines outvote the clock,
    // or its error exceeds a year.
    for (nodes, skew) in [(3, -DAY), (1, -1_000 * DAY)] {
        let mut scene = Scene::new(nodes, &Schedule::every(SECOND));
        scene.fleet.set_skew(0, skew);
        scene.call(0);
        scene.run(2);
        if nodes == 1 {
            scene.fleet.set_skew(0, 0);
        }
        (1..scene.fleet.nodes.len()).for_each(|index| scene.call(index));
        let mut runs = scene.run(8);
        // The runs by the wrong clock are left out. Their due times are close to `skew`.
        runs.retain(|due| (due - skew).abs() > 60);
        scene.assert_on_time(&runs);
    }
}

#[test]
#[ignore = "slow"]
fn a_raft_leader_whose_clock_is_ahead_does_not_confirm_itself() {
    let mut scene = Scene::new(3, &Schedule::every(SECOND));
    // The Raft leader's clock sets the ctime of the progress, which then looks as if the schedule
    // had begun on a slow clock. The instance on that machine must not count as a second witness,
    // so it runs all times up to its own clock instead of skipping them.
    scene.fleet.set_skew(0, 200);
    scene.call(1);
    let mut runs = scene.run(3);
    scene.calls.clear();
    scene.call(0);
    runs.extend(scene.run(25));
    runs.dedup();
    scene.assert_on_time(&runs.iter().map(|due| due - 200).collect::<Vec<_>>());
}

#[test]
#[ignore = "slow"]
fn a_clock_is_outvoted_if_it_differs_by_more_than_10_s() {
    for (skew, counts) in [(9, true), (11, false)] {
        let mut scene = Scene::new(3, &Schedule::every(SECOND));
        scene.call(0);
        scene.run(1);
        (1..3).for_each(|index| scene.call(index));
        scene.run(1);
        scene.fleet.set_skew(0, skew);
        // A clock *counts* if it is not outvoted. Its skew then makes nine times due in addition to
        // the two of these 2 s, and the bound of 5 separates the two cases.
        assert_eq!(scene.run(2).len() > 5, counts, "{skew} s");
    }
}

#[test]
#[ignore = "slow"]
fn a_leader_waits_4_s_if_the_record_is_over_a_minute_old() {
    // Each case has the seconds without an instance, and the seconds in which the next one must run
    // nothing.
    for (outage, wait) in [(57, 0), (63, 4)] {
        let mut scene = Scene::new(1, &Schedule::every(SECOND));
        scene.call(0);
        scene.run(2);
        scene.calls.clear();
        scene.run(outage);
        scene.call(0);
        assert_eq!(scene.run(wait), [0; 0]);
        assert!(!scene.run(1).is_empty(), "{outage} s");
    }
}

#[test]
#[ignore = "slow"]
fn a_record_that_cannot_be_set_back_is_an_error_from_an_hour_on() {
    for (ahead, fails) in [(3_590, false), (3_620, true)] {
        let mut scene = Scene::new(1, &Schedule::every(SECOND).at_most_once());
        scene.call(0);
        scene.run(2);
        scene.calls.clear();
        let now = i64::try_from(scene.fleet.cluster.now().as_secs()).unwrap();
        // `/job/last` holds the time of the progress, in milliseconds. The schedule has made no
        // leap that this clock could undo, and no second machine confirms the clock, so the
        // progress is not set back. The leader can only wait, or fail if that would take over an
        // hour.
        let last = ((START + now + ahead) * 1_000).to_be_bytes().to_vec();
        let client = scene.fleet.client(0);
        drop(client.set(&"/job/last".parse().unwrap(), last, None));
        scene.run(1);
        scene.call(0);
        scene.fleet.run_for(8 * SECOND);
        assert_eq!(scene.calls[&0].is_finished(), fails, "{ahead} s");
    }
}

#[test]
#[ignore = "slow"]
fn sixteen_overdue_times_of_an_old_schedule_are_run() {
    // The progress lists the next 16 times, so a leader with another schedule knows no more than
    // those.
    for (overdue, expected) in [(15, 15), (20, 16)] {
        let mut scene = Scene::new(1, &Schedule::every(SECOND));
        scene.call(0);
        scene.run(2);
        scene.calls.clear();
        scene.run(overdue);
        scene.schedule = Schedule::every(86_400 * SECOND);
        scene.call(0);
        assert_eq!(scene.run(1).len(), expected);
    }
}

#[test]
#[ignore = "slow"]
fn several_callers_on_one_member_have_one_vote() {
    for skew in [-1_800, 1_800] {
        let mut scene = Scene::new(3, &Schedule::every(SECOND));
        let mut runs = Vec::new();
        // The three calls on machine 0 would outvote the other two if each had a vote.
        for index in [0, 0, 0, 1, 2] {
            scene.twins.extend(scene.calls.remove(&index));
            scene.call(index);
            runs.extend(scene.run(1));
        }
        scene.fleet.set_skew(0, skew);
        runs.extend(scene.run(8));
        scene.assert_on_time(&runs);
    }
}

#[test]
#[ignore = "slow"]
fn a_record_that_an_old_release_has_left_in_the_future_is_set_back() {
    let mut scene = Scene::new(3, &Schedule::every(SECOND));
    (0..3).for_each(|index| scene.call(index));
    scene.run(2);
    // An operator writes only `/job/last`, so the progress does not show which leap has led there.
    let tomorrow = ((START + DAY) * 1_000).to_be_bytes().to_vec();
    let client = scene.fleet.client(0);
    drop(client.set(&"/job/last".parse().unwrap(), tomorrow, None));
    scene.run(7);
    let runs = scene.run(2);
    scene.assert_on_time(&runs);
}

#[test]
#[ignore = "slow"]
fn no_instance_resigns_while_all_disks_are_full() {
    let mut scene = Scene::new(3, &Schedule::every(SECOND));
    (0..3).for_each(|index| scene.call(index));
    let mut runs = scene.run(2);
    // This is the leader's claim, which a resignation would delete.
    let before = scene.terms.last().fence().path;
    for is_full in [true, false] {
        for node in &scene.fleet.nodes {
            scene.fleet.cluster.machine(*node).unwrap().disk.set_full(is_full);
        }
        runs.extend(scene.run(10));
        assert_eq!(scene.fleet.cluster.status(scene.fleet.nodes[0]).unwrap().disk.is_full, is_full);
        let tree = scene.fleet.cluster.view(scene.fleet.nodes[0]).unwrap();
        assert!(!is_full || tree.stat(&before).unwrap().is_some(), "the leader has resigned");
    }
    scene.assert_on_time(&runs);
}

const DAY: i64 = 86_400;
/// The true time at the start of a simulation, in seconds since the Unix epoch.
const START: i64 = 1_700_000_000;
