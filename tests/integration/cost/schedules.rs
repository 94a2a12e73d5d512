//! The runs and the handovers of schedules.
//!
//! One instance leads a schedule and makes its runs. It hands the schedule over to another instance
//! after 32 runs, or earlier if it leads more than its share of the schedules.

use std::time::Duration;

use quorate::{Service, service::Schedule};
use testkit::length;

use super::world::{Count, World};

const PERIOD_SECONDS: u64 = 6;

#[test]
#[ignore = "slow"]
fn a_run_on_five_instances_takes_at_most_one_write_more_than_on_one() {
    let alone = writes_of_runs(1, 1);
    let writes = writes_of_runs(5, 32);
    // These runs include one handover.
    assert!((32 * alone + 1..=32 * (alone + 1)).contains(&writes), "{writes}");
}

#[test]
fn schedules_spread_over_instances_that_start_in_turn_and_then_stay() {
    let schedules = length::pick(10, 100);
    for gap_seconds in length::pick(vec![1], vec![1, 2 * PERIOD_SECONDS]) {
        let mut world = World::new();
        world.set_step_ms(100);
        let runs = [(); 5].map(|()| {
            let service = world.worker();
            let runs = Count::default();
            for number in 0..schedules {
                schedule(&mut world, &service, number, &runs);
            }
            world.run(gap_seconds);
            runs
        });
        // Eight periods let the schedules spread. The further seconds make the measured period
        // start midway between two due times, because `cost` lets some virtual time pass before and
        // after its action, and must not include a further run.
        world.run(8 * PERIOD_SECONDS + 4);
        let before = runs.each_ref().map(Count::get);
        let cost = world.cost(|world| world.run(PERIOD_SECONDS));
        let shares =
            Vec::from_iter(runs.iter().zip(before).map(|(runs, before)| runs.get() - before));
        assert_eq!(shares, [schedules / 5; 5], "{gap_seconds} s apart");
        // A run takes three writes, so no schedule was handed over in this period.
        assert_eq!(cost.writes, 3 * schedules);
    }
}

/// Returns the writes of `count` consecutive runs of one schedule that `instances` take part in.
pub(super) fn writes_of_runs(instances: usize, count: u64) -> u64 {
    let mut world = World::new();
    world.set_step_ms(100);
    let runs = Count::default();
    for _ in 0..instances {
        let service = world.worker();
        schedule(&mut world, &service, 0, &runs);
    }
    // This skips the writes of the start, and ends between two due times.
    world.run(2 * PERIOD_SECONDS + 3);
    let before = runs.get();
    let cost = world.cost(|world| world.run(count * PERIOD_SECONDS));
    assert_eq!(runs.get() - before, count);
    cost.writes
}

/// Makes `service` take part in the schedule `number`, and counts its runs in `runs`.
fn schedule(world: &mut World, service: &Service, number: u64, runs: &Count) {
    let runs = runs.clone();
    let every = Schedule::every(Duration::from_secs(PERIOD_SECONDS));
    let job = move |_, _| async move { runs.add(1) };
    world.spawn(service.schedule(format!("/jobs/{number}"), every, job));
}
