//! Separate runs for the faults that the swarm never injects: a disk that rolls back, misdirects a
//! write, or acknowledges a sync that it has not performed.
//!
//! A minority of such disks violates no invariant, because the affected members are detected. Only
//! a false sync may cause a violation, since the guarantees assume that synced data is durable.

use quorate::sim::{FaultKind, Plan};

use crate::{
    options::Options,
    reproduce::{self, Failure},
};

/// Runs `runs` seeds for each kind, and prints the fault counts.
///
/// # Errors
///
/// Fails if a run fails, or if a kind was never injected.
pub(super) fn table(runs: u64) -> Result<(), String> {
    println!("\nin {runs} runs of three founders for each:");
    for kind in FaultKind::ALL.into_iter().filter(|kind| !kind.is_survivable()) {
        let mut options = Options::default();
        options.fault = Some(kind);
        options.set("--nodes", 3);
        options.set("--ideal", 1);
        let swarm = crate::configure(&options)?;
        let mut count = 0;
        let mut broken = 0;
        for seed in 0..runs {
            match reproduce::attempt(&swarm, &Plan::new(seed)) {
                Ok(report) => count += report.faults.get(&kind).copied().unwrap_or(0),
                Err(Failure::Broken(violation)) if kind == FaultKind::LyingSync => {
                    let injected = violation.faults.iter().filter(|fault| fault.id.kind == kind);
                    count += injected.count() as u64;
                    broken += 1;
                }
                Err(failure) => return Err(reproduce::explain(&swarm, &options, failure)),
            }
        }
        println!("{kind:<18} {count:>8}  {broken} runs with a violation");
        if count == 0 {
            return Err(format!("inconclusive: {runs} runs with only {kind} never injected it"));
        }
    }
    Ok(())
}
