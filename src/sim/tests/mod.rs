//! Tests of the simulator itself: determinism, detection of violations, and past findings.
//!
//! The submodules also use the simulator to test quorate itself.

mod costs;
mod distance;
mod failover;
mod faults;
mod footprint;
mod instances;
mod intervention;
mod jobs;
mod manual_faults;
mod model;
mod remote;
mod service;
mod ways;
mod world;

use std::{collections::BTreeMap, time::Duration};

use testkit::length;

use super::{
    swarm::{Report, Swarm},
    *,
};

/// Returns a swarm in a harsh world, which adds conditions such as long links to the faults.
/// `faulty` is the length of the phase with faults. With `checks_progress`, healthy clients must
/// make progress during that phase too.
fn swarm() -> Swarm {
    let seconds = length::pick(8, 20);
    Swarm {
        faulty: Duration::from_secs(seconds),
        harsh_world: true,
        checks_progress: true,
        ..Swarm::default()
    }
}

/// The number of seeds for the swarm.
fn seed_count() -> u64 {
    length::pick(2, 100)
}

#[test]
fn seeds_of_the_swarm_break_nothing_and_meet_every_fault() {
    // These are sums over all seeds. `answered` counts operations with a response, `told` the
    // transactions that watches have delivered, and `acquired` locks and leaderships. Of the
    // `histories` that were checked for linearizability, the `undecided` had too many orders.
    let (mut faults, mut answered, mut told, mut acquired) = (BTreeMap::new(), 0, 0, 0);
    let (mut others, mut histories, mut undecided) = ([0; 5], 0, 0);
    let run = |plan: &Plan| {
        let report = swarm().run(plan)?;
        for (kind, count) in report.faults {
            *faults.entry(kind).or_insert(0) += count;
        }
        answered += report.answered;
        histories += report.histories;
        undecided += report.undecided;
        told += report.told;
        acquired += report.acquired;
        // In this order: membership changes, moves of a session to another attachment, transactions
        // over several znodes, reads and events under a restrictive ACL, and progress notifications
        // of watches.
        let Report { changes, moves, exchanged, shown, marks, .. } = report;
        let counts = [changes, moves, exchanged, shown, marks];
        others.iter_mut().zip(counts).for_each(|(sum, it)| *sum += it);
        Ok(())
    };
    if let Err(violation) = search(0..seed_count(), run) {
        panic!("{violation}");
    }
    let [answered, told, acquired] = [answered, told, acquired].map(|sum| sum / seed_count());
    assert!(answered > 0, "the workload did nothing");
    // A few seeds do not cover every case, and their averages vary too much.
    if seed_count() == 100 {
        // These floors only show that the workload has not silently stopped doing part of its work.
        assert!(answered > 200 && told > 100 && acquired > 5, "{answered} {told} {acquired}");
        // At most 1% of the histories may go unchecked.
        assert!(undecided * 100 <= histories, "{undecided} of {histories} histories are undecided");
        // The swarm chooses only among the survivable kinds.
        for kind in FaultKind::ALL.into_iter().filter(|kind| kind.is_survivable()) {
            assert!(faults.contains_key(&kind), "no {kind} in {faults:?}");
        }
        assert!(others.iter().all(|sum| *sum > 20), "{others:?}");
    }
}

#[test]
#[ignore = "slow"]
fn a_small_message_limit_breaks_nothing() {
    // The transport carries at most 256 bytes per message, so that many frames are split.
    let swarm = Swarm { small_messages: Some(true), nodes: Some(3), ..swarm() };
    let run = |plan: &Plan| swarm.run(plan).map(|report| assert!(report.answered > 0));
    if let Err(violation) = search(0..seed_count().div_ceil(5), run) {
        panic!("{violation}");
    }
}

/// Runs with the same seed are identical. `trace_hash` is a hash of all that has happened in a run.
#[test]
#[ignore = "slow"]
fn one_seed_is_one_run() {
    let run = |seed| swarm().run(&Plan::new(seed)).expect("nothing breaks");
    let mut last_hash = run(0).trace_hash;
    for seed in 1..=seed_count().div_ceil(5) {
        let report = run(seed);
        assert_eq!(report, run(seed), "seed {seed}");
        assert_ne!(report.trace_hash, last_hash, "seed {seed} has no effect");
        last_hash = report.trace_hash;
    }
}

/// Runs this test in a child process, whose trace for the seed must match this process's.
#[test]
#[ignore = "slow"]
fn one_seed_is_one_run_in_every_process() {
    // This variable is set in the child, and holds the seed.
    const ASKED: &str = "QUORATE_TRACE_OF";
    let trace = |seed| swarm().run(&Plan::new(seed)).expect("nothing breaks").trace_hash;
    if let Ok(seed) = std::env::var(ASKED) {
        return println!("trace={};", trace(seed.parse().expect("a seed")));
    }
    let program = std::env::current_exe().expect("a test binary");
    let seeds: &[u64] = length::pick(&[3], &[0, 3]);
    for &seed in seeds {
        let fresh = std::process::Command::new(&program)
            .args(["--exact", "--include-ignored", "--nocapture"])
            .arg("sim::tests::one_seed_is_one_run_in_every_process")
            .env(ASKED, seed.to_string())
            .output()
            .expect("it runs");
        let told = String::from_utf8_lossy(&fresh.stdout);
        assert!(told.contains(&format!("trace={};", trace(seed))), "seed {seed}: {told}");
    }
}

/// `Rewind` restarts a member on a copy of its disk that may be from its current boot. Peers
/// usually detect a rollback by a boot that the store has forgotten, but such a copy has all boots.
/// Only the entries that the member has acknowledged since the copy reveal the rollback
/// (docs/design/identity.md, "Greetings").
#[test]
#[ignore = "slow"]
fn a_rollback_within_one_boot_is_detected() {
    let faults = Faults::none()
        .every(FaultKind::Rewind, Duration::from_secs(6))
        .every(FaultKind::Loss, Duration::from_secs(10))
        .every(FaultKind::Delay, Duration::from_secs(10));
    let swarm = Swarm { nodes: Some(3), faults, ..swarm() };
    search(0..seed_count().div_ceil(5), |plan| swarm.run(plan).map(drop))
        .unwrap_or_else(|why| panic!("{why}"));
}

/// A run passes only once all members have the same state, which proves the repair. `recovery` is
/// `None` if the cluster still needs an operator.
#[test]
#[ignore = "slow"]
fn corrupt_memory_is_repaired_and_a_forged_frame_is_refused() {
    for kind in [FaultKind::MemoryRot, FaultKind::Forgery] {
        let faults = Faults::none().every(kind, Duration::from_secs(3));
        let swarm = Swarm { nodes: Some(3), faults, faulty: Duration::from_secs(20), ..swarm() };
        let report = swarm.run(&Plan::new(1)).unwrap_or_else(|it| panic!("{kind}: {it}"));
        assert!(report.faults.contains_key(&kind) && report.recovery.is_some(), "{kind}");
    }
}

/// A duplicated frame must not apply a write without a session twice (docs/design/requests.md,
/// "Frames of commands").
#[test]
fn a_network_that_repeats_frames_repeats_no_write() {
    let seeds = length::pick(1, 5);
    let faults = Faults::none().every(FaultKind::Duplication, Duration::from_secs(1));
    let swarm = Swarm { nodes: Some(3), faults, ..swarm() };
    let run = |plan: &Plan| swarm.run(plan).map(drop);
    search(0..seeds, run).unwrap_or_else(|violation| panic!("{violation}"));
}

#[test]
#[ignore = "slow"]
fn a_violation_is_made_small() {
    // Faults of each kind are numbered from 0, so `crash:2` is the third crash. It violates the
    // invariant regardless of other faults, so the search must shrink the plan to it.
    let run = |plan: &Plan| {
        let mut cluster = Cluster::builder()
            .plan(plan)
            .faults(
                Faults::none()
                    .every(FaultKind::Crash, Duration::from_secs(2))
                    .every(FaultKind::Isolation, Duration::from_secs(2)),
            )
            .invariant("fewer than three crashes", |cluster| {
                let third = |event: &FaultEvent| event.id.to_string() == "crash:2";
                match cluster.faults().iter().any(third) {
                    true => Err("a third one".into()),
                    false => Ok(()),
                }
            })
            .build()
            .expect("the defaults are possible");
        cluster.run_for(Duration::from_secs(40))
    };
    let violation = search(5..6, run).expect_err("it breaks");
    assert_eq!(violation.plan.to_string(), "5 crash:2");
    assert!(violation.to_string().contains("QUORATE_SIM=\"5 crash:2\""), "{violation}");
    assert!(run(&violation.plan).is_err());
    assert!(run(&"5 crash:1".parse().expect("a plan")).is_ok());
}

/// `Rollback`, unlike `Rewind`, restarts a member on a copy of its disk from an earlier boot. A
/// member's first such fault only takes the copy that the second restores, so both are needed.
#[test]
#[ignore = "slow"]
fn the_plan_of_a_violation_reproduces_it() {
    let run = |plan: &Plan| {
        let faults = Faults::none()
            .every(FaultKind::Rollback, Duration::from_secs(4))
            .every(FaultKind::Delay, Duration::from_secs(4));
        let rolled_back = |it: &Cluster| it.fault_counts().contains_key(&FaultKind::Rollback);
        let cluster =
            Cluster::builder().plan(plan).faults(faults).invariant("disks", move |cluster| {
                if rolled_back(cluster) { Err("one has gone back".into()) } else { Ok(()) }
            });
        cluster.build().expect("possible").run_for(Duration::from_secs(60))
    };
    let violation = search(0..5, run).expect_err("it breaks");
    assert_eq!(violation.faults.len(), 2, "{violation}");
    assert!(violation.plan.to_string().matches("rollback").count() == 2, "{violation}");
    assert!(run(&violation.plan).is_err());
}

#[test]
fn a_plan_that_breaks_nothing_is_not_given() {
    // The violation needs both faults but lists only `told`. A plan made from that list would pass,
    // so `search` must not report that plan. The time and the `draw` of the event do not matter.
    let [told, untold] = ["crash:0", "crash:1"].map(|it| it.parse::<FaultId>().expect("a fault"));
    let run = |plan: &Plan| {
        let event = FaultEvent { id: told, at: Duration::ZERO, lasts: Duration::ZERO, draw: 0 };
        let violation = || Violation::new(plan, Duration::ZERO, "both", String::new(), vec![event]);
        if plan.takes(told) && plan.takes(untold) { Err(violation()) } else { Ok(()) }
    };
    let violation = search(3..4, run).expect_err("it breaks");
    assert!(run(&violation.plan).is_err(), "{violation}");
}

/// A panic during shrinking must not lose the violation that was found.
#[test]
fn a_violation_outlives_smaller_runs_that_panic() {
    let [one, other] = ["crash:0", "crash:1"].map(|it| it.parse::<FaultId>().expect("a fault"));
    let run = |plan: &Plan| {
        let taken: Vec<FaultId> = [one, other].into_iter().filter(|it| plan.takes(*it)).collect();
        // This stands for an application that panics under one of the smaller plans that the search
        // tries.
        assert_ne!(taken, [other], "as an application does");
        let event = |id| FaultEvent { id, at: Duration::ZERO, lasts: Duration::ZERO, draw: 0 };
        let faults = taken.iter().copied().map(event).collect();
        match taken.len() {
            2 => Err(Violation::new(plan, Duration::ZERO, "both", String::new(), faults)),
            _ => Ok(()),
        }
    };
    let violation = search(3..4, run).expect_err("it breaks");
    assert_eq!((violation.check.as_str(), violation.faults.len()), ("both", 2));
}

/// The search runs in a child process, so that its standard error can be checked.
#[test]
fn a_run_that_panics_prints_how_to_reproduce_it() {
    // This variable is set in the child, in which the run of seed 7 panics.
    const ASKED: &str = "QUORATE_PANIC_IN";
    if std::env::var(ASKED).is_ok() {
        return drop(search(6..9, |plan| {
            assert_ne!(plan.seed(), 7, "as an application does");
            Ok(())
        }));
    }
    let program = std::env::current_exe().expect("a test binary");
    let run = std::process::Command::new(program)
        .args(["--exact", "--nocapture"])
        .arg("sim::tests::a_run_that_panics_prints_how_to_reproduce_it")
        .env(ASKED, "it")
        .output()
        .expect("it runs");
    let told = String::from_utf8_lossy(&run.stderr);
    assert!(!run.status.success() && told.contains("QUORATE_SIM=\"7\""), "{told}");
}

#[test]
fn every_fault_has_a_name_that_is_read_back() {
    for kind in FaultKind::ALL {
        let id = FaultId { kind, number: 7 };
        assert_eq!(id.to_string().parse(), Ok(id));
    }
    for text in ["", "crash", "crash:", "crash:x", "rain:1"] {
        assert!(text.parse::<FaultId>().is_err(), "{text}");
    }
    for text in ["3", "3 none", "3 crash:0,wipe:2"] {
        assert_eq!(text.parse::<Plan>().map(|plan| plan.to_string()), Ok(text.to_owned()));
    }
    assert!("x".parse::<Plan>().is_err() && "3 rain:1".parse::<Plan>().is_err());
}
