//! Large groups of workers that share partitions.
//!
//! Ten times the workers may make a join cost at most ten times the bytes.

use quorate::service::Partitioning;
use testkit::length;

use super::world::{Count, World};

#[test]
#[ignore = "slow"]
fn the_bytes_of_a_join_are_linear_in_the_workers() {
    let [few, many] = length::pick([8, 80], [30, 300]).map(bytes_of_a_join);
    assert!(many <= 10 * few, "{few} bytes have become {many}");
}

/// Returns the traffic that one more worker causes in a group of `workers`, beyond the idle
/// traffic. There are two partitions for each worker, including the new one.
fn bytes_of_a_join(workers: u32) -> u64 {
    let mut world = World::new();
    world.set_step_ms(50);
    let join = |world: &mut World, number: u32| {
        let starts = Count::default();
        let counted = starts.clone();
        let options = Partitioning::new(2 * (workers + 1)).identity(format!("worker-{number}"));
        let call = world.worker().partitions("/group", options, move |_, term| async move {
            counted.add(1);
            term.stopping().await;
        });
        world.spawn(call);
        starts
    };
    for number in 0..workers {
        join(&mut world, number);
    }
    // The first ten seconds let the group settle.
    world.run(10);
    let idle = world.run(10);
    let starts = join(&mut world, workers);
    let bytes = world.run(10) - idle;
    assert_eq!(starts.get(), 2);
    bytes
}
