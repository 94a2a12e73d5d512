//! Schedules under wrong clocks, and on a cluster whose disks are all full.

use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;

use crate::{
    id::NodeId,
    service::{Operation, Schedule, Service, Term},
    sim::Cluster,
};

/// A cluster whose members can run one schedule, which is due each second.
struct Fleet {
    cluster: Cluster,
    /// The Raft leader, and then the others.
    nodes: Vec<NodeId>,
    schedule: Schedule,
    calls: BTreeMap<NodeId, Operation<'static, ()>>,
    /// Further calls on members that already make one.
    twins: Vec<Operation<'static, ()>>,
    /// The due times of the runs, in seconds of true time.
    runs: Arc<Mutex<Vec<i64>>>,
    term: Arc<Mutex<Option<Term>>>,
}

impl Fleet {
    fn new(nodes: u64, schedule: &Schedule) -> Self {
        let mut cluster = Cluster::builder().nodes(nodes).build().unwrap();
        let leader = cluster.run_until(30 * SECOND, |cluster| cluster.leader()).unwrap();
        let mut nodes = cluster.nodes();
        nodes.sort_by_key(|node| *node != leader);
        let schedule = schedule.clone();
        let calls = BTreeMap::new();
        Self {
            cluster,
            nodes,
            schedule,
            calls,
            twins: Vec::new(),
            runs: Arc::default(),
            term: Arc::default(),
        }
    }

    fn call(&mut self, index: usize) {
        let service = Service::new(self.cluster.client(self.nodes[index]).unwrap());
        let runs = Arc::clone(&self.runs);
        let latest = Arc::clone(&self.term);
        let job = move |due: SystemTime, term| async move {
            let unix = due.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
            runs.lock().push(i64::try_from(unix).unwrap() - START);
            *latest.lock() = Some(term);
        };
        self.calls.insert(self.nodes[index], service.schedule("/job", self.schedule.clone(), job));
    }

    fn set_skew(&mut self, index: usize, seconds: i64) {
        let now = self.cluster.now();
        let clock = &mut self.cluster.machine_mut(self.nodes[index]).unwrap().clock;
        clock.set_wall_skew(seconds * 1_000);
        clock.advance(now);
    }

    /// Returns the runs of the next `seconds`, in which no call may end.
    #[track_caller]
    fn run(&mut self, seconds: u32) -> Vec<i64> {
        for _ in 0..seconds * 50 {
            self.cluster.run_for(SECOND / 50).unwrap();
            for call in self.calls.values_mut().chain(&mut self.twins) {
                let polled = Pin::new(call).poll(&mut Context::from_waker(Waker::noop()));
                assert_eq!(polled, Poll::Pending);
            }
        }
        std::mem::take(&mut self.runs.lock())
    }

    /// Asserts that `runs` are consecutive, and have reached the true time.
    #[track_caller]
    fn assert_on_time(&self, runs: &[i64]) {
        let now = i64::try_from(self.cluster.now().as_secs()).unwrap();
        assert!(runs.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{runs:?}");
        assert!(runs.last().is_some_and(|last| (now - 1..=now).contains(last)), "{runs:?}, {now}");
    }
}

#[test]
fn the_other_instances_outvote_a_wrong_clock() {
    for (wrong, skew) in [(0, DAY), (0, -DAY), (1, DAY)] {
        let mut fleet = Fleet::new(3, &Schedule::every(SECOND).at_most_once());
        fleet.call(wrong);
        let mut runs = fleet.run(2);
        (1..3).for_each(|offset| fleet.call((wrong + offset) % 3));
        runs.extend(fleet.run(1));
        fleet.set_skew(wrong, skew);
        runs.extend(fleet.run(7));
        fleet.assert_on_time(&runs);
        // The successor may find the same wrong clock on the Raft leader.
        fleet.calls.remove(&fleet.nodes[wrong]);
        runs.extend(fleet.run(2));
        fleet.assert_on_time(&runs);
    }
}

#[test]
fn a_glitch_of_the_only_clock_neither_runs_nor_skips_a_time() {
    for skew in [DAY, -DAY] {
        let mut fleet = Fleet::new(1, &Schedule::every(SECOND));
        fleet.call(0);
        let mut runs = fleet.run(2);
        for restarts in [false, true] {
            fleet.set_skew(0, skew);
            if restarts {
                fleet.call(0);
            }
            runs.extend(fleet.run(2));
            fleet.set_skew(0, 0);
            runs.extend(fleet.run(3));
            fleet.assert_on_time(&runs);
        }
    }
}

#[test]
fn a_wrong_clock_at_the_first_call_causes_no_flood_and_no_stop() {
    for skew in [-DAY, DAY] {
        for nodes in [1, 3] {
            let mut fleet = Fleet::new(nodes, &Schedule::every(SECOND).at_most_once());
            fleet.set_skew(0, skew);
            fleet.call(0);
            assert!(fleet.run(2).len() <= 2);
            // Either the clock is corrected, or others outvote it.
            if nodes == 1 {
                fleet.set_skew(0, 0);
            }
            (1..fleet.nodes.len()).for_each(|index| fleet.call(index));
            let mut runs = fleet.run(8);
            assert!(runs.len() <= 11, "{runs:?}");
            runs.retain(|due| (due - skew).abs() > 60);
            assert!(!runs.is_empty(), "{nodes} members, {skew} s");
            fleet.assert_on_time(&runs);
        }
    }
}

#[test]
fn a_schedule_that_is_set_back_repeats_no_run_that_was_early() {
    let schedule = Schedule::every(SECOND).at_most_once().max_delay(2 * SECOND);
    for skews in [&[80][..], &[80, 80], &[100, 70, 90]] {
        let mut fleet = Fleet::new(1, &schedule);
        fleet.call(0);
        let mut all = fleet.run(2);
        for skew in skews.iter().flat_map(|skew| [*skew, 0]) {
            fleet.set_skew(0, skew);
            all.extend(fleet.run(7));
        }
        let resumed = fleet.run(2);
        fleet.assert_on_time(&resumed);
        all.extend(resumed.into_iter().chain(fleet.run(100)));
        all.sort_unstable();
        assert!(all.windows(2).all(|pair| pair[0] < pair[1]), "{all:?}");
        fleet.assert_on_time(&all[all.len() - 10..]);
    }
}

#[test]
fn the_times_between_two_periods_of_early_runs_are_run() {
    let schedule = Schedule::every(SECOND).at_most_once().max_delay(2 * SECOND);
    for skews in [[DAY, 0, 75, 0], [100, 0, DAY, 0]] {
        let mut fleet = Fleet::new(1, &schedule);
        fleet.call(0);
        fleet.run(2);
        for skew in skews {
            fleet.set_skew(0, skew);
            fleet.run(7);
        }
        fleet.run(90);
        let runs = fleet.run(3);
        fleet.assert_on_time(&runs);
    }
}

#[test]
fn an_outage_after_a_corrected_clock_loses_no_run() {
    let mut fleet = Fleet::new(1, &Schedule::every(SECOND));
    fleet.set_skew(0, 90);
    fleet.call(0);
    fleet.run(2);
    fleet.set_skew(0, 0);
    fleet.run(7);
    let mut runs = fleet.run(2);
    fleet.calls.clear();
    fleet.run(90);
    fleet.call(0);
    runs.extend(fleet.run(15));
    runs.dedup();
    fleet.assert_on_time(&runs);
}

#[test]
fn an_outvoted_clock_after_an_outage_loses_no_run() {
    let mut fleet = Fleet::new(3, &Schedule::every(SECOND));
    fleet.call(0);
    let mut runs = fleet.run(5);
    fleet.calls.clear();
    fleet.run(75);
    fleet.set_skew(0, -75);
    fleet.call(0);
    runs.extend(fleet.run(1));
    (1..3).for_each(|index| fleet.call(index));
    runs.extend(fleet.run(15));
    runs.dedup();
    fleet.assert_on_time(&runs);
}

#[test]
fn a_suspension_loses_no_run_that_is_due_at_least_once() {
    for nodes in [1, 3] {
        let mut fleet = Fleet::new(nodes, &Schedule::every(SECOND));
        let indices = 0..fleet.nodes.len();
        indices.clone().for_each(|index| fleet.call(index));
        let mut runs = fleet.run(3);
        indices.for_each(|index| fleet.set_skew(index, 100));
        runs.extend(fleet.run(15));
        fleet.assert_on_time(&runs.iter().map(|due| due - 100).collect::<Vec<_>>());
    }
}

#[test]
fn a_first_clock_that_was_evidently_behind_causes_no_flood_of_at_least_once_runs() {
    for (nodes, skew) in [(3, -DAY), (1, -1_000 * DAY)] {
        let mut fleet = Fleet::new(nodes, &Schedule::every(SECOND));
        fleet.set_skew(0, skew);
        fleet.call(0);
        fleet.run(2);
        if nodes == 1 {
            fleet.set_skew(0, 0);
        }
        (1..fleet.nodes.len()).for_each(|index| fleet.call(index));
        let mut runs = fleet.run(8);
        runs.retain(|due| (due - skew).abs() > 60);
        fleet.assert_on_time(&runs);
    }
}

#[test]
fn a_raft_leader_whose_clock_is_ahead_does_not_confirm_itself() {
    let mut fleet = Fleet::new(3, &Schedule::every(SECOND));
    // That clock dates the record.
    fleet.set_skew(0, 200);
    fleet.call(1);
    let mut runs = fleet.run(3);
    fleet.calls.clear();
    fleet.call(0);
    runs.extend(fleet.run(25));
    runs.dedup();
    fleet.assert_on_time(&runs.iter().map(|due| due - 200).collect::<Vec<_>>());
}

#[test]
fn a_clock_is_outvoted_if_it_differs_by_more_than_10_s() {
    for (skew, counts) in [(9, true), (11, false)] {
        let mut fleet = Fleet::new(3, &Schedule::every(SECOND));
        fleet.call(0);
        fleet.run(1);
        (1..3).for_each(|index| fleet.call(index));
        fleet.run(1);
        fleet.set_skew(0, skew);
        assert_eq!(fleet.run(2).len() > 5, counts, "{skew} s");
    }
}

#[test]
fn a_leader_waits_4_s_if_the_record_is_over_a_minute_old() {
    for (outage, wait) in [(57, 0), (63, 4)] {
        let mut fleet = Fleet::new(1, &Schedule::every(SECOND));
        fleet.call(0);
        fleet.run(2);
        fleet.calls.clear();
        fleet.run(outage);
        fleet.call(0);
        assert_eq!(fleet.run(wait), [0; 0]);
        assert!(!fleet.run(1).is_empty(), "{outage} s");
    }
}

#[test]
fn a_record_that_cannot_be_set_back_is_an_error_from_an_hour_on() {
    for (ahead, fails) in [(3_590, false), (3_620, true)] {
        let mut fleet = Fleet::new(1, &Schedule::every(SECOND).at_most_once());
        fleet.call(0);
        fleet.run(2);
        fleet.calls.clear();
        let now = i64::try_from(fleet.cluster.now().as_secs()).unwrap();
        let last = ((START + now + ahead) * 1_000).to_be_bytes().to_vec();
        let client = fleet.cluster.client(fleet.nodes[0]).unwrap();
        drop(client.set(&"/job/last".parse().unwrap(), last, None));
        fleet.run(1);
        fleet.call(0);
        let (_, mut call) = fleet.calls.pop_first().unwrap();
        let ended = fleet.cluster.run_until(8 * SECOND, |_| {
            let polled = Pin::new(&mut call).poll(&mut Context::from_waker(Waker::noop()));
            polled.is_ready().then_some(())
        });
        assert_eq!(ended.is_ok(), fails, "{ahead} s");
    }
}

#[test]
fn sixteen_overdue_times_of_an_old_schedule_are_run() {
    for (overdue, expected) in [(15, 15), (20, 16)] {
        let mut fleet = Fleet::new(1, &Schedule::every(SECOND));
        fleet.call(0);
        fleet.run(2);
        fleet.calls.clear();
        fleet.run(overdue);
        fleet.schedule = Schedule::every(86_400 * SECOND);
        fleet.call(0);
        assert_eq!(fleet.run(1).len(), expected);
    }
}

#[test]
fn several_callers_on_one_member_have_one_vote() {
    for skew in [-1_800, 1_800] {
        let mut fleet = Fleet::new(3, &Schedule::every(SECOND));
        let mut runs = Vec::new();
        for index in [0, 0, 0, 1, 2] {
            fleet.twins.extend(fleet.calls.remove(&fleet.nodes[index]));
            fleet.call(index);
            runs.extend(fleet.run(1));
        }
        fleet.set_skew(0, skew);
        runs.extend(fleet.run(8));
        fleet.assert_on_time(&runs);
    }
}

#[test]
fn a_record_that_an_old_release_has_left_in_the_future_is_set_back() {
    let mut fleet = Fleet::new(3, &Schedule::every(SECOND));
    (0..3).for_each(|index| fleet.call(index));
    fleet.run(2);
    let tomorrow = ((START + DAY) * 1_000).to_be_bytes().to_vec();
    let client = fleet.cluster.client(fleet.nodes[0]).unwrap();
    drop(client.set(&"/job/last".parse().unwrap(), tomorrow, None));
    fleet.run(7);
    let runs = fleet.run(2);
    fleet.assert_on_time(&runs);
}

#[test]
fn no_instance_resigns_while_all_disks_are_full() {
    let mut fleet = Fleet::new(3, &Schedule::every(SECOND));
    (0..3).for_each(|index| fleet.call(index));
    let mut runs = fleet.run(2);
    let before = fleet.term.lock().as_ref().unwrap().fence().path;
    for is_full in [true, false] {
        for node in &fleet.nodes {
            fleet.cluster.machine(*node).unwrap().disk.set_full(is_full);
        }
        runs.extend(fleet.run(10));
        assert_eq!(fleet.cluster.status(fleet.nodes[0]).unwrap().disk.is_full, is_full);
        let tree = fleet.cluster.view(fleet.nodes[0]).unwrap();
        assert!(!is_full || tree.stat(&before).unwrap().is_some(), "the leader has resigned");
    }
    fleet.assert_on_time(&runs);
}

const SECOND: Duration = Duration::from_secs(1);
const DAY: i64 = 86_400;
/// The true time at the start of a simulation, in seconds since the Unix epoch.
const START: i64 = 1_700_000_000;
