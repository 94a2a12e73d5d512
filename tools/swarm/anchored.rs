//! The `--anchored` mode: simulations of instances with an anchor.

use quorate::sim::run_anchored;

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
    let run = |seed| catch_panic(|| run_anchored(seed))?;
    if let Some((seed, why)) = batch.first_failure(run) {
        return Err(format!(
            "instances with an anchor, seed {seed}: {why}\nrerun: {CARGO_RUN} -- --anchored {seed}"
        ));
    }
    println!("instances with an anchor: {} seeds", batch.count());
    Ok(())
}
