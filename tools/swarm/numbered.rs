//! The `--numbered` mode: simulations of self-healing hosts.

use quorate::sim::run_numbered;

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
    let run = |seed| catch_panic(|| run_numbered(seed))?.map(drop);
    if let Some((seed, why)) = batch.first_failure(run) {
        return Err(format!(
            "numbered servers, seed {seed}: {why}\nrerun: {CARGO_RUN} -- --numbered {seed}"
        ));
    }
    println!("numbered servers: {} seeds", batch.count());
    Ok(())
}
