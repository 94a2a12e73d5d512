//! One run with or without a mutant, in a process of its own.
//!
//! A mutant is selected for a whole process. It can also make a run abort or loop forever, and a
//! thread could not be recovered from either.

use std::{
    fmt,
    path::Path,
    process::{Command, ExitCode},
    sync::mpsc,
    thread,
    time::Duration,
};

use quorate::internal::Mutant;

use super::scenario::Scenario;

/// One seed of a mutant's scenario.
#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    pub(super) mutant: Mutant,
    pub(super) seed: u64,
    /// Whether the mutant is enabled. The run is otherwise the same.
    pub(super) is_active: bool,
}

impl Run {
    /// Performs the run in a child process of `program`, which calls [`Run::perform`].
    pub(super) fn spawn(self, program: &Path) -> Outcome {
        let option = if self.is_active { "--with" } else { "--without" };
        let arguments = ["--mutants", self.mutant.name(), option, &self.seed.to_string()];
        let output = match Command::new(program).args(arguments).output() {
            Ok(output) => output,
            Err(error) => {
                return Outcome::Unknown(format!("cannot run {}: {error}", program.display()));
            }
        };
        Outcome::parse(&String::from_utf8_lossy(&output.stdout)).unwrap_or_else(|| {
            let errors = String::from_utf8_lossy(&output.stderr);
            let last_error = errors.lines().last().unwrap_or("no message");
            Outcome::Unknown(format!("the process ended with {} ({last_error})", output.status))
        })
    }

    /// Performs the run in this process, and prints its outcome. The process must then exit, as
    /// that is the only way to stop a run that hangs.
    pub(super) fn perform(self) -> ExitCode {
        #[cfg(quorate_mutants)]
        Mutant::choose(self.is_active.then_some(self.mutant));
        let (sender, receiver) = mpsc::channel();
        let simulate =
            move || drop(sender.send(Scenario::of(self.mutant).run(self.seed, self.is_active)));
        let outcome = match thread::Builder::new().spawn(simulate) {
            Ok(_detached) => receiver.recv_timeout(RUN_TIME_MAX).unwrap_or_else(|_| {
                Outcome::Unknown(format!("the run did not end within {RUN_TIME_MAX:?}"))
            }),
            Err(error) => Outcome::Unknown(format!("cannot start a thread: {error}")),
        };
        println!("{outcome}");
        if outcome == Outcome::Passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
    }
}

/// The result of a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Outcome {
    Passed,
    /// A check was violated. A panic, such as a failed assertion, violates the check `panic`.
    Failed {
        check: String,
        why: String,
    },
    /// The run hung, or its process died or did not start. An overloaded machine can cause each of
    /// these, so this is neither a pass nor a detection.
    Unknown(String),
}

impl Outcome {
    /// Parses the output of `Display`.
    fn parse(text: &str) -> Option<Self> {
        let text = text.strip_suffix('\n')?;
        if text == "passed" {
            return Some(Self::Passed);
        }
        if let Some(why) = text.strip_prefix("no result: ") {
            return Some(Self::Unknown(why.into()));
        }
        let (check, why) = text.strip_prefix("failed: ")?.split_once(": ")?;
        Some(Self::Failed { check: check.into(), why: why.into() })
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Passed => write!(f, "passed"),
            Self::Failed { check, why } => write!(f, "failed: {check}: {why}"),
            Self::Unknown(why) => write!(f, "no result: {why}"),
        }
    }
}

/// The real time after which a run is abandoned. Most take about a second.
const RUN_TIME_MAX: Duration = Duration::from_secs(300);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_outcome_is_parsed() {
        let failed = Outcome::Failed { check: "kept leases".into(), why: "a: b\n  c".into() };
        let silent = Outcome::Failed { check: "panic".into(), why: String::new() };
        for outcome in [Outcome::Passed, failed, silent, Outcome::Unknown("a: b".into())] {
            assert_eq!(Outcome::parse(&format!("{outcome}\n")), Some(outcome));
        }
    }

    #[test]
    fn other_output_is_not_an_outcome() {
        for text in ["", "unknown mutant x\n", "failed: panic: cut sh"] {
            assert_eq!(Outcome::parse(text), None, "{text}");
        }
    }

    #[test]
    fn a_program_that_does_not_start_detects_nothing() {
        let run = Run { mutant: Mutant::OwnClock, seed: 0, is_active: true };
        assert!(matches!(run.spawn(Path::new("no/such/program")), Outcome::Unknown(_)));
    }
}
