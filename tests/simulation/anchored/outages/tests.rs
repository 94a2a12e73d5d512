//! The scripts of this directory as tests: a few short cases, and all traps and events in the slow
//! test.

use super::*;
use crate::sim::anchored::register::Latency;

#[test]
fn two_voters_outlast_an_anchor_that_hangs() {
    run_event(("hang", |world| world.outlast(Outage::Hanging)), 2, 0).unwrap();
}

#[test]
fn distant_voters_with_slow_disks_join_at_a_slow_anchor_and_outlast_its_outage() {
    // `FARTHEST` has the longest supported round trips and commits. The seed is 0. Each call of the
    // anchor will take `time`, which is that of the slowest anchor in `latencies`.
    let mut world = Deployment::outlasting(Conditions::FARTHEST, Faults::none(), 0);
    let time = seconds(3);
    world.scale_to(1).unwrap();
    // The result is whether one pod has held the lock throughout. Two more pods join meanwhile.
    let outcome = world.with_lock_kept(|world| {
        world.anchor().latency = Latency { read: time, write: time, ..Latency::default() };
        world.run_for(seconds(10))?;
        world.join_in_time(2)?;
        world.run_for(seconds(30))?;
        world.begin_outage(Outage::Hanging);
        world.run_for(OUTAGE)?;
        world.heal();
        world.run_for(seconds(30))
    });
    assert_eq!(outcome, Ok(true));
}

#[test]
fn two_instances_serve_and_admit_new_ones_at_the_slowest_anchor() {
    let mut cases = latencies::cases();
    cases.retain(|latencies::Case { latency, instances, .. }| {
        *instances == 2 && latency.read.min(latency.write) == seconds(3) && !latency.has_jitter
    });
    // One with `recover_after`, and one without.
    assert_eq!(cases.len(), 2);
    for case in cases {
        latencies::run(case, 0).unwrap();
    }
}

#[test]
fn a_loser_that_is_cut_off_does_not_pause_the_winner() {
    let mut world = Deployment::outlasting(Conditions::IDEAL, Faults::none(), 0);
    world.play(("cut off", Deployment::cut_off_the_loser_at_a_slow_anchor)).unwrap();
}

#[test]
fn crashing_pods_do_not_keep_a_fixed_pod_out() {
    let mut world = Deployment::outlasting(Conditions::IDEAL, Faults::none(), 0);
    world.play(("crash loop", |world| world.fix_a_crash_loop_at(2, seconds(40)))).unwrap();
}

#[test]
#[ignore = "slow"]
fn no_trap_or_event_breaks_a_guarantee() {
    // The first seeds play the scripts, and the next ones the latencies. The documentation of
    // `run_outages` has these counts, and must change with them.
    let scripted = TRAPS.len() + EVENTS.len() * REPLICAS.len();
    assert_eq!([scripted, latencies::cases().len()], [45, 400], "see `run_outages`");
    let mut failures = Vec::new();
    for seed in 0..scripted as u64 {
        failures.extend(run_outages(seed).err().map(|why| format!("seed {seed}: {why}")));
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
