//! Shrinks and reproduces a failed run.

use std::{
    any::Any,
    fmt,
    panic::{self, AssertUnwindSafe},
    process::ExitCode,
};

use quorate::sim::{
    Plan, PlanError, Violation, shrink,
    swarm::{Report, Swarm},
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

/// Runs one plan. A panic is treated as an ordinary failure, because no state outlives a run.
pub(super) fn attempt(swarm: &Swarm, plan: &Plan) -> Result<Report, Failure> {
    match panic::catch_unwind(AssertUnwindSafe(|| swarm.run(plan))) {
        Ok(result) => result.map_err(Failure::Broken),
        Err(panic) => Err(Failure::Panicked(plan.clone(), panic_message(&*panic))),
    }
}

/// Reproduces a run from the plan that a violation printed.
pub(super) fn replay(swarm: &Swarm, text: &str) -> ExitCode {
    let plan = text.parse().map_err(|error: PlanError| error.to_string());
    match plan.and_then(|plan| swarm.run(&plan).map_err(|violation| violation.to_string())) {
        Ok(report) => {
            println!("{report:#?}");
            ExitCode::SUCCESS
        }
        Err(why) => {
            println!("{why}");
            ExitCode::FAILURE
        }
    }
}

/// Shrinks a failure, and prints it with the command that reproduces it.
pub(super) fn fail(swarm: &Swarm, options: &Options, failure: Failure) -> ExitCode {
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
    println!("\nto reproduce:\n  {}", command(options, &plan));
    ExitCode::FAILURE
}

/// Returns the command that reproduces a run, including the options that affect it.
fn command(options: &Options, plan: &Plan) -> String {
    let options: String = RUN_OPTIONS
        .iter()
        .filter_map(|name| Some(format!(" {name} {}", options.get(name)?)))
        .collect();
    let dashes = if options.is_empty() { "" } else { " --" };
    format!(
        "QUORATE_SIM=\"{plan}\" cargo run --release --features sim --example swarm{dashes}{options}"
    )
}

/// Returns the message of a panic.
fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_default()
}

/// The options that affect the course of a run.
const RUN_OPTIONS: [&str; 7] =
    ["--nodes", "--seconds", "--calm", "--dense", "--ideal", "--outside", "--small-messages"];
