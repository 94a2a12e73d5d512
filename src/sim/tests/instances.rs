//! Whole random runs of the simulation of instances.
//!
//! That simulation, in `sim::instances`, runs `Member`s through deployments and faults. Each of its
//! scripted scenarios also has a test of its own.

use testkit::length;

use crate::sim::instances::run_instances;

#[test]
#[ignore = "slow"]
fn instances_stay_one_cluster_and_recover_from_faults() {
    let seeds = length::pick(1, 24);
    for seed in 0..seeds {
        let report = run_instances(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        // Each run injects at least four faults. `timed_calls` counts the calls whose duration was
        // checked, so 0 would mean that progress was never tested.
        assert!(report.faults >= 4 && report.timed_calls > 0, "seed {seed}: {report:?}");
    }
}
