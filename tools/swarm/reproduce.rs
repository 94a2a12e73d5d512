//! Shrinks and reproduces a failed run.

use std::{
    any::Any,
    fmt,
    panic::{self, AssertUnwindSafe},
};

use quorate::{
    internal::simulation::{Report, Swarm},
    sim::{Plan, PlanError, Violation, shrink},
};

use crate::options::Options;

/// The cause of a failed run.
pub(super) enum Failure {
    /// An invariant was violated.
    Broken(Violation),
    /// The run panicked with this message.
    Panicked(Plan, String),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Broken(violation) => write!(f, "{violation}"),
            // The list of injected faults is lost in a panic.
            Self::Panicked(plan, panic_message) => {
                write!(f, "seed {} panicked: {panic_message}", plan.seed())
            }
        }
    }
}

/// Runs one plan.
pub(super) fn attempt(swarm: &Swarm, plan: &Plan) -> Result<Report, Failure> {
    match catch_panic(|| swarm.run(plan)) {
        Ok(result) => result.map_err(Failure::Broken),
        Err(message) => Err(Failure::Panicked(plan.clone(), message)),
    }
}

/// Returns the message of a panic as an error. A panic can be treated as an ordinary failure,
/// because no state outlives a run.
pub(super) fn catch_panic<T>(run: impl FnOnce() -> T) -> Result<T, String> {
    panic::catch_unwind(AssertUnwindSafe(run)).map_err(|panic| panic_message(&*panic))
}

/// Reproduces a run from the plan that a violation printed.
///
/// # Errors
///
/// Fails if the plan is invalid or the run violates a check.
pub(super) fn replay(swarm: &Swarm, text: &str) -> Result<(), String> {
    let plan = text.parse().map_err(|error: PlanError| error.to_string())?;
    let report = swarm.run(&plan).map_err(|violation| violation.to_string())?;
    println!("{report:#?}");
    Ok(())
}

/// Prints and shrinks a failure, and returns the text with the command that reproduces it.
pub(super) fn explain(swarm: &Swarm, options: &Options, failure: Failure) -> String {
    println!("\n{failure}");
    let plan = match failure {
        Failure::Broken(violation) => {
            println!("\nshrinking ...");
            let smallest = shrink(violation, |plan| swarm.run(plan).map(drop));
            println!("{smallest}");
            smallest.plan
        }
        Failure::Panicked(plan, _) => plan,
    };
    let options = options.to_string();
    let dashes = if options.is_empty() { "" } else { " --" };
    format!("\nto reproduce:\n  QUORATE_SIM=\"{plan}\" {CARGO_RUN}{dashes}{options}")
}

/// Returns the message of a panic.
fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default()
}

/// The command that runs this program.
pub(super) const CARGO_RUN: &str = "cargo run --profile checked --all-features --example swarm";
