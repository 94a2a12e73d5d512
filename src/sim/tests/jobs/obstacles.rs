//! A sample of the swarm's check that a job never stops without saying why
//! (docs/design/testing.md, "Obstacles").

use crate::sim::swarm::run_obstacles;

#[test]
#[ignore = "slow"]
fn jobs_run_or_say_why_not_with_a_full_quota_and_with_long_round_trips() {
    // The seeds take a full quota, long round trips, and both in turn. By default only seed 2 runs,
    // which has both. A run at full length has twelve seeds.
    for seed in testkit::length::pick(2..3, 0..12) {
        run_obstacles(seed).unwrap();
    }
}
