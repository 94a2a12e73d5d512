//! The counters of jobs (docs/observing.md, "Recipes").

use std::{future::ready, sync::atomic::Ordering};

use metrics::{
    Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit,
    atomics::AtomicU64, with_local_recorder,
};

use super::{
    fixtures::sole_member,
    outcomes::{Scene, from_5_every},
    *,
};
use crate::service::Schedule;

/// A recorder that keeps each series of the counters.
#[derive(Default)]
struct Counters(Mutex<BTreeMap<Key, Arc<AtomicU64>>>);

impl Counters {
    /// Returns the sums of a counter for each value of `label`. Series without it count under `""`.
    fn by_label(&self, name: &str, label: &str) -> BTreeMap<String, u64> {
        let mut sums = BTreeMap::new();
        for (key, count) in &*self.0.lock() {
            if key.name() == name {
                let found = key.labels().find(|other| other.key() == label);
                let value = found.map_or("", |found| found.value());
                *sums.entry(value.to_owned()).or_default() += count.load(Ordering::Relaxed);
            }
        }
        sums
    }

    /// Returns the sum of a counter for one kind of recipe, or `None` if it has no such series.
    fn get(&self, name: &str, recipe: &str) -> Option<u64> {
        self.by_label(name, "recipe").remove(recipe)
    }

    /// Returns the sums of a counter as `outcome=value`.
    fn show(&self, name: &str) -> String {
        let mut shown = Vec::new();
        for (outcome, sum) in self.by_label(name, "outcome") {
            shown.push(format!("{outcome}={sum}"));
        }
        shown.join(" ")
    }
}

impl Recorder for Counters {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        let value = Arc::clone(self.0.lock().entry(key.clone()).or_default());
        Counter::from_arc(value)
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

#[test]
fn a_restart_of_a_partition_counts_as_a_failure_and_not_as_a_move() {
    let counters = Counters::default();
    with_local_recorder(&counters, || {
        let mut scene = Scene::single();
        let service = scene.service(0).with_failure_policy(Log::new().policy());
        let _call = scene.fleet.spawn(service.partitions("/group", 1, async |_, _| {}));
        // The job returns at once, which is a failure. It restarts at 100 ms, and next at 300 ms,
        // so it fails twice in this time. The one move is the first assignment of the partition.
        scene.fleet.run_for(250 * MS);
    });
    assert_eq!(counters.show("quorate_partition_moves_total"), "=1");
    assert_eq!(counters.show("quorate_partition_failures_total"), "=2");
}

#[test]
fn the_runs_and_losses_of_a_schedule_are_counted_by_outcome_from_zero() {
    let counters = Counters::default();
    with_local_recorder(&counters, || {
        let mut scene = Scene::single();
        let service = scene.service(0).with_failure_policy(Log::new().policy().run_attempts(2));
        let _call = scene.call(&service, from_5_every(1), async |due, term| match due {
            5 => {}
            6 => term.fail("no database"),
            _ => pending().await,
        });
        scene.run_to(7);
    });
    // Time 5 has succeeded, and time 6 is given up after two failed attempts. The run of time 7 was
    // interrupted when its call was dropped.
    let runs = "failed=2 given_up=1 interrupted=1 ok=1 timed_out=0";
    assert_eq!(counters.show("quorate_schedule_runs_total"), runs);
    let losses = "given_up=1 missed=0 paused=0 unknown=0";
    assert_eq!(counters.show("quorate_schedule_losses_total"), losses);
    // This counter has no series until a schedule skips.
    assert_eq!(counters.show("quorate_schedule_clock_skips_total"), "");
}

#[test]
fn a_schedule_that_began_on_a_slow_clock_counts_its_skip() {
    let counters = Counters::default();
    with_local_recorder(&counters, || {
        let mut scene = Scene::single();
        let schedule = Schedule::every(60 * SECOND).at_most_once();
        let _call = scene.fleet.spawn(scene.service(0).schedule("/job", schedule, async |_, _| {}));
        scene.run_to(4);
        // The clock of machine 0 jumps ahead by 1,000 s, as if it were corrected. The schedule
        // waits 4 s (`GLITCH_MAX`) in case the jump is undone, and then skips the times in between.
        scene.fleet.set_skew(0, 1_000);
        scene.run_to(10);
    });
    assert_eq!(counters.show("quorate_schedule_clock_skips_total"), "=1");
}

#[test]
fn counters_start_at_zero_and_tell_failed_attempts_from_times_that_are_given_up() {
    let counters = Counters::default();
    with_local_recorder(&counters, || {
        let mut fleet = sole_member();
        let failures = Log::new();
        let service = fleet.service(0).with_failure_policy(failures.policy().run_attempts(2));
        fleet.wait(service.with_lock("/lock", |_| ready(()))).unwrap();
        assert_eq!(counters.get("quorate_recipe_losses_total", "lock"), Some(0));
        assert_eq!(counters.get("quorate_job_failures_total", "election"), None);
        fleet.wait(service.lead("/leader", |_| ready(()))).unwrap();
        assert_eq!(counters.get("quorate_job_failures_total", "election"), Some(0));

        let every = Schedule::every(SECOND);
        let _call = fleet.spawn(service.schedule("/job", every, |_, term| {
            term.fail("no database");
            ready(())
        }));
        // These are two failed attempts, and the report that their time is given up.
        fleet.until(|| failures.len() == 3);
        assert_eq!(counters.get("quorate_job_failures_total", "schedule"), Some(2));
        assert_eq!(counters.get("quorate_schedule_given_up_total", "schedule"), Some(1));
    });
}
