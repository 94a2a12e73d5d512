//! Separate runs for the faults that the swarm never injects: a disk that rolls back, misdirects a
//! write, or acknowledges a sync that it has not performed.
//!
//! A minority of such disks violates no invariant, because the affected members are detected. Only
//! a false sync may cause a violation, since the guarantees assume that synced data is durable.

use std::{process::ExitCode, time::Duration};

use quorate::sim::{FaultKind, Faults, Plan, swarm::Swarm};

use crate::reproduce::{Failure, attempt};

/// Runs `runs` seeds for each kind, and prints the fault counts or the first failure.
pub(super) fn table(runs: u64) -> ExitCode {
    println!("\nin {runs} runs of three founders for each:");
    for kind in FaultKind::ALL.into_iter().filter(|kind| !kind.is_survivable()) {
        let mut swarm = Swarm::default();
        swarm.nodes = Some(3);
        swarm.faults = Faults::none().every(kind, EVERY);
        let (mut count, mut broken) = (0, 0);
        for seed in 0..runs {
            match attempt(&swarm, &Plan::new(seed)) {
                Ok(report) => count += report.faults.get(&kind).copied().unwrap_or(0),
                Err(Failure::Broken(violation)) if kind == FaultKind::LyingSync => {
                    count += violation.faults.iter().filter(|it| it.id.kind == kind).count() as u64;
                    broken += 1;
                }
                Err(failure) => {
                    println!("{kind} alone, every {EVERY:?} on average:\n{failure}");
                    return ExitCode::FAILURE;
                }
            }
        }
        println!("{kind:<18} {count:>8}  {broken} runs with a violation");
    }
    ExitCode::SUCCESS
}

/// The mean interval between faults.
const EVERY: Duration = Duration::from_secs(6);
