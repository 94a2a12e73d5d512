//! The search for a failing seed, and the shrinking of its faults.

use std::{
    collections::BTreeSet,
    env, fmt,
    ops::Range,
    panic::{self, AssertUnwindSafe},
    str::FromStr,
    thread,
    time::Duration,
};

use thiserror::Error;

use crate::sim::{FaultEvent, FaultId, FaultIdError};

/// The description of a run: its seed, and which of the seed's faults are injected.
///
/// The text form is the seed, optionally followed by the faults to inject: `17 loss:2,crash:0`.
///
/// ```
/// use quorate::sim::Plan;
/// let plan: Plan = "17 loss:2,crash:0".parse()?;
/// assert_eq!((plan.seed(), plan.to_string().as_str()), (17, "17 loss:2,crash:0"));
/// # Ok::<(), quorate::sim::PlanError>(())
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Plan {
    seed: u64,
    /// The faults to inject. `None` means all faults of the seed.
    only: Option<BTreeSet<FaultId>>,
}

/// An error from parsing a [`Plan`].
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum PlanError {
    /// The text does not start with a number.
    #[error("invalid plan {0:?}: must start with a numeric seed")]
    Seed(String),
    /// A [`FaultId`] is not a kind and a number, such as `crash:0`.
    #[error(transparent)]
    Fault(#[from] FaultIdError),
}

impl Plan {
    /// Creates a plan that injects all faults of `seed`.
    pub fn new(seed: u64) -> Self {
        Self { seed, only: None }
    }

    /// Returns a plan with the same seed that injects only `faults`.
    #[must_use]
    pub fn only(&self, faults: impl IntoIterator<Item = FaultId>) -> Self {
        Self { seed: self.seed, only: Some(faults.into_iter().collect()) }
    }

    /// Returns the seed.
    pub fn seed(&self) -> u64 {
        self.seed
    }

    /// Returns whether the plan injects `fault`.
    pub(super) fn takes(&self, fault: FaultId) -> bool {
        self.only.as_ref().is_none_or(|only| only.contains(&fault))
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.seed)?;
        if let Some(only) = &self.only {
            let names: Vec<String> = only.iter().map(FaultId::to_string).collect();
            write!(f, " {}", if names.is_empty() { NO_FAULTS.into() } else { names.join(",") })?;
        }
        Ok(())
    }
}

impl FromStr for Plan {
    type Err = PlanError;

    fn from_str(text: &str) -> Result<Self, PlanError> {
        let (seed, faults) = match text.trim().split_once(' ') {
            Some((seed, faults)) => (seed, Some(faults)),
            None => (text.trim(), None),
        };
        let plan = Self::new(seed.parse().map_err(|_| PlanError::Seed(text.to_owned()))?);
        Ok(match faults.map(str::trim) {
            None => plan,
            Some(NO_FAULTS) => plan.only([]),
            Some(faults) => {
                let faults: Result<Vec<FaultId>, _> = faults.split(',').map(str::parse).collect();
                plan.only(faults?)
            }
        })
    }
}

/// A failure of a check or an invariant.
///
/// `Debug` prints the same as `Display`, so a test that returns a violation shows the line that
/// replays it.
#[derive(Clone, Error)]
#[error(
    "{check} is broken at {:.3} s: {why}\n  again: {PLAN_VARIABLE}=\"{plan}\"\n  faults: {}",
    at.as_secs_f64(), describe_faults(faults)
)]
#[non_exhaustive]
pub struct Violation {
    /// The plan that replays the run.
    pub plan: Plan,
    /// The time of the failure, since the start of the run.
    pub at: Duration,
    /// The name of the check or invariant that failed.
    pub check: String,
    /// The failure message, followed by any manually injected faults, which are not in the plan.
    pub why: Box<str>,
    /// The faults injected before the failure.
    pub faults: Vec<FaultEvent>,
}

impl fmt::Debug for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl Violation {
    pub(super) fn new(
        plan: &Plan,
        at: Duration,
        check: &str,
        why: String,
        faults: Vec<FaultEvent>,
    ) -> Self {
        Self { plan: plan.clone(), at, check: check.to_owned(), why: why.into(), faults }
    }
}

fn describe_faults(faults: &[FaultEvent]) -> String {
    let events: Vec<String> = faults.iter().map(FaultEvent::to_string).collect();
    if events.is_empty() { "none".into() } else { events.join("; ") }
}

/// Runs `seeds` in order until one fails, and then [shrinks](shrink) that run to the smallest set
/// of faults found to fail the same check.
///
/// If the environment variable `QUORATE_SIM` is set, as printed by a violation, only that plan
/// runs. A panic, such as a failed `assert!` in the application, ends the search. The line that
/// replays it is then printed to standard error, next to the panic message.
///
/// ```
/// use std::time::Duration;
/// use quorate::sim::{Cluster, Faults, Plan, Violation, search};
/// let run = |plan: &Plan| -> Result<(), Violation> {
///     let cluster = Cluster::builder().plan(plan).faults(Faults::swarm()).build();
///     cluster.expect("the defaults are valid").run_for(Duration::from_secs(5))
/// };
/// search(0..3, run)?;
/// # Ok::<(), Violation>(())
/// ```
///
/// # Errors
///
/// Returns the shrunk violation if a run fails.
///
/// # Panics
///
/// Panics if `QUORATE_SIM` is not a valid plan.
pub fn search(
    seeds: Range<u64>,
    mut run: impl FnMut(&Plan) -> Result<(), Violation>,
) -> Result<(), Violation> {
    if let Ok(text) = env::var(PLAN_VARIABLE) {
        match text.parse() {
            Ok(plan) => return attempt(&mut run, &plan),
            Err(error) => panic!("cannot parse {PLAN_VARIABLE}: {error}"),
        }
    }
    for seed in seeds {
        if let Err(violation) = attempt(&mut run, &Plan::new(seed)) {
            return Err(shrink(violation, run));
        }
    }
    Ok(())
}

/// Removes faults from a failing run for as long as the same check fails (delta debugging).
///
/// A run in which another check fails first does not count. The result holds only for this seed:
/// with another one, the failure may need a fault that was removed here. At most 200 runs are made.
/// A run that panics counts as a different failure and is ignored, so `run` may be called again
/// after a panic.
pub fn shrink(
    violation: Violation,
    mut run: impl FnMut(&Plan) -> Result<(), Violation>,
) -> Violation {
    let mut smallest = violation;
    // Each round splits the faults into this many parts, and tries the run without each in turn.
    let mut parts = 2;
    let mut runs = 0;
    loop {
        let faults: Vec<FaultId> = smallest.faults.iter().map(|fault| fault.id).collect();
        let size = faults.len().div_ceil(parts).max(1);
        let mut found = None;
        for start in (0..faults.len()).step_by(size) {
            if runs == RUNS_MAX {
                return smallest;
            }
            runs += 1;
            let end = (start + size).min(faults.len());
            let left = faults[..start].iter().chain(&faults[end..]).copied();
            let again = breaks(&mut run, &smallest.plan.only(left), &smallest.check);
            // Only a run in which fewer faults had an effect is progress.
            found = again.filter(|failure| failure.faults.len() < faults.len());
            if found.is_some() {
                break;
            }
        }
        match found {
            // One part is gone, so one part fewer keeps their size about the same.
            Some(smaller) => (smallest, parts) = (smaller, parts.saturating_sub(1).max(2)),
            None if size == 1 => {
                // No single fault can be removed. The plan may still name faults that had no
                // effect, so drop those, if the run fails without them too.
                let again = breaks(&mut run, &smallest.plan.only(faults), &smallest.check);
                return again.unwrap_or(smallest);
            }
            None => parts *= 2,
        }
    }
}

/// Runs `plan`, and returns the violation if `check` fails.
fn breaks(
    run: &mut impl FnMut(&Plan) -> Result<(), Violation>,
    plan: &Plan,
    check: &str,
) -> Option<Violation> {
    let result = panic::catch_unwind(AssertUnwindSafe(|| attempt(run, plan)));
    result.ok()?.err().filter(|failure| failure.check == check)
}

/// Runs `plan`, and prints it if the run panics.
fn attempt(
    run: &mut impl FnMut(&Plan) -> Result<(), Violation>,
    plan: &Plan,
) -> Result<(), Violation> {
    let _guard = PrintPlanOnPanic(plan);
    run(plan)
}

struct PrintPlanOnPanic<'a>(&'a Plan);

impl Drop for PrintPlanOnPanic<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!("  again: {PLAN_VARIABLE}=\"{}\"", self.0);
        }
    }
}

/// The environment variable that selects a plan to replay.
const PLAN_VARIABLE: &str = "QUORATE_SIM";
/// The text form of an empty set of faults.
const NO_FAULTS: &str = "none";
/// The number of runs after which `shrink` gives up.
const RUNS_MAX: u32 = 200;
