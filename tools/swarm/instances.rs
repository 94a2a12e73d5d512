//! The `--instances` mode: simulations of whole `Member` instances.

use std::sync::Mutex;

use quorate::internal::simulation::{InstancesReport, run_instances};

use crate::{
    batch::Batch,
    reproduce::{CARGO_RUN, catch_panic},
};

/// Runs the seeds until one fails, and prints a summary.
///
/// # Errors
///
/// Returns the failure, with the command that reproduces it.
pub(super) fn table(batch: &Batch) -> Result<(), String> {
    let sum = Mutex::new(InstancesReport::default());
    let run = |seed| {
        let result = catch_panic(|| run_instances(seed))?;
        result.map(|report| sum.lock().expect("no panic").add(&report))
    };
    if let Some((seed, why)) = batch.first_failure(run) {
        return Err(format!(
            "instances, seed {seed}: {why}\nrerun: {CARGO_RUN} -- --instances {seed}"
        ));
    }
    let sum = sum.into_inner().expect("no panic");
    println!(
        "instances: {} seeds; {} disks lost, {} damaged, {} new addresses, {} voters removed, {} \
         rescues, {} restores, {} common faults; longest recovery {:.1?}",
        batch.count(),
        sum.wiped,
        sum.damaged,
        sum.moved,
        sum.removed,
        sum.rescued,
        sum.restored,
        sum.faults,
        sum.recovery
    );
    Ok(())
}
