//! The `--schedules` mode: every due time must get one outcome, and every loss a report.

use quorate::sim::swarm::run_schedules;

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
    let run = |seed| catch_panic(|| run_schedules(seed))?.map_err(|found| String::from(found.why));
    if let Some((seed, why)) = batch.first_failure(run) {
        return Err(format!(
            "schedules, seed {seed}: {why}\nrerun: {CARGO_RUN} -- --schedules {seed}"
        ));
    }
    println!("schedules: {} seeds", batch.count());
    Ok(())
}
