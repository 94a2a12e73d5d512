//! Instances that found their cluster and mend it, with lost disks, cuts and new addresses.

use crate::sim::run_instances;

#[test]
fn instances_are_one_cluster_and_whole_again_whatever_befalls_them() {
    let seeds = if cfg!(debug_assertions) { 1 } else { 24 };
    for seed in 0..seeds {
        let report = run_instances(seed).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
        println!("{seed}: {report:?}");
    }
}
