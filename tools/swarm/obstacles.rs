//! The `--obstacles` mode: a quota fills or round trips are too long, and jobs must say so.

use std::sync::Mutex;

use quorate::sim::swarm::run_obstacles;

use crate::{
    batch::Batch,
    reproduce::{CARGO_RUN, catch_panic},
};

/// Runs all seeds, and prints a summary.
///
/// # Errors
///
/// Returns the failures, each with the command that reproduces it.
pub(super) fn table(batch: &Batch) -> Result<(), String> {
    let failures = Mutex::new(Vec::new());
    batch.first_failure(|seed| {
        let result = catch_panic(|| run_obstacles(seed).map_err(|found| String::from(found.why)));
        if let Err(why) = result.and_then(|result| result) {
            let failure =
                format!("obstacles, seed {seed}: {why}\nrerun: {CARGO_RUN} -- --obstacles {seed}");
            failures.lock().expect("no thread panics with it").push(failure);
        }
        Ok::<(), ()>(())
    });
    let failures = failures.into_inner().expect("no thread panics with it");
    if !failures.is_empty() {
        return Err(failures.join("\n"));
    }
    println!("obstacles: {} seeds", batch.count());
    Ok(())
}
