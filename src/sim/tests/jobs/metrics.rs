//! The counters of failed jobs (docs/observing.md, "Recipes").

use std::{future::ready, sync::atomic::Ordering};

use ::metrics::{
    Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit,
    atomics::AtomicU64, with_local_recorder,
};

use super::{fixtures::*, *};
use crate::service::Schedule;

/// A recorder that keeps the counters, each summed over its labels other than `recipe`.
#[derive(Default)]
struct Counters(Mutex<BTreeMap<(String, String), Arc<AtomicU64>>>);

impl Counters {
    fn get(&self, name: &str, recipe: &str) -> Option<u64> {
        let counters = self.0.lock();
        Some(counters.get(&(name.to_owned(), recipe.to_owned()))?.load(Ordering::Relaxed))
    }
}

impl Recorder for Counters {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        let Some(recipe) = key.labels().find(|label| label.key() == "recipe") else {
            return Counter::noop();
        };
        let series = (key.name().to_owned(), recipe.value().to_owned());
        let value: Arc<AtomicU64> = Arc::clone(self.0.lock().entry(series).or_default());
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
        fleet.until(|| failures.len() == 3);
        assert_eq!(counters.get("quorate_job_failures_total", "schedule"), Some(2));
        assert_eq!(counters.get("quorate_schedule_given_up_total", "schedule"), Some(1));
    });
}
