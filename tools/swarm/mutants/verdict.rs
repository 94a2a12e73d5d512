//! The rule that decides whether a mutant is caught.

use std::sync::atomic::{AtomicU32, Ordering};

use super::process::Outcome;
use crate::batch::Batch;

/// The result of the search for one mutant. All but `Caught` fail the command.
#[derive(PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    /// The seed violates `check` with the mutant, and passes without it.
    Caught { seed: u64, check: String, why: String },
    /// No seed fails with the mutant.
    Missed,
    /// The seed fails with the mutant, and has this outcome without it.
    BaselineFailed { seed: u64, outcome: Outcome },
    /// The search gave up at this seed, because too many runs had no result.
    Inconclusive { seed: u64, why: String },
}

impl Verdict {
    /// Finds a seed that fails with the mutant, and runs it without the mutant.
    ///
    /// The `recorded` seed is tried first, and then those of the batch.
    pub(super) fn reach(
        batch: &Batch,
        recorded: Option<u64>,
        with_mutant: impl Fn(u64) -> Outcome + Sync,
        without_mutant: impl FnOnce(u64) -> Outcome,
    ) -> Self {
        // The recorded seed counts even beyond the batch: a rare deployment needs a long search.
        let found = recorded
            .map(|seed| (seed, with_mutant(seed)))
            .filter(|(_, outcome)| matches!(outcome, Outcome::Failed { .. }))
            .or_else(|| search(batch, with_mutant));
        match found {
            Some((seed, Outcome::Failed { check, why })) => match without_mutant(seed) {
                Outcome::Passed => Self::Caught { seed, check, why },
                outcome => Self::BaselineFailed { seed, outcome },
            },
            Some((seed, Outcome::Unknown(why))) => Self::Inconclusive { seed, why },
            Some((_, Outcome::Passed)) | None => Self::Missed,
        }
    }
}

/// Returns the first seed that fails, or the one at which too many runs have had no result.
fn search(batch: &Batch, run: impl Fn(u64) -> Outcome + Sync) -> Option<(u64, Outcome)> {
    let unknown = AtomicU32::new(0);
    batch.first_failure(|seed| match run(seed) {
        Outcome::Passed => Ok(()),
        Outcome::Unknown(why) if unknown.fetch_add(1, Ordering::Relaxed) < SKIPPED_RUNS_MAX => {
            println!("skipped seed {seed}: {why}");
            Ok(())
        }
        outcome => Err(outcome),
    })
}

/// The number of runs without a result that one search tolerates.
const SKIPPED_RUNS_MAX: u32 = 2;

#[cfg(test)]
mod tests {
    use super::*;

    fn failed() -> Outcome {
        Outcome::Failed { check: "lock".into(), why: "two holders".into() }
    }

    fn hung() -> Outcome {
        Outcome::Unknown("hung".into())
    }

    fn caught(seed: u64) -> Verdict {
        Verdict::Caught { seed, check: "lock".into(), why: "two holders".into() }
    }

    fn fails_at(seeds: &[u64]) -> impl Fn(u64) -> Outcome + Sync {
        |seed| if seeds.contains(&seed) { failed() } else { Outcome::Passed }
    }

    fn ten_seeds() -> Batch {
        Batch::new(0, 10, 1).unwrap()
    }

    #[test]
    fn a_seed_that_fails_only_with_the_mutant_catches_it() {
        assert_eq!(Verdict::reach(&ten_seeds(), None, fails_at(&[4, 6]), fails_at(&[])), caught(4));
        assert_eq!(
            Verdict::reach(&ten_seeds(), None, fails_at(&[]), fails_at(&[])),
            Verdict::Missed
        );
    }

    #[test]
    fn a_seed_that_does_not_pass_without_the_mutant_fails_the_check() {
        for recorded in [None, Some(4)] {
            for outcome in [failed(), hung()] {
                let baseline = |seed| if seed == 4 { outcome.clone() } else { Outcome::Passed };
                let verdict = Verdict::reach(&ten_seeds(), recorded, fails_at(&[4, 6]), baseline);
                assert_eq!(verdict, Verdict::BaselineFailed { seed: 4, outcome });
            }
        }
    }

    #[test]
    fn the_recorded_seed_saves_the_search() {
        let with_mutant = |seed| {
            assert_eq!(seed, 6);
            failed()
        };
        assert_eq!(Verdict::reach(&ten_seeds(), Some(6), with_mutant, fails_at(&[])), caught(6));
        let beyond = Verdict::reach(&ten_seeds(), Some(10), fails_at(&[10]), fails_at(&[]));
        assert_eq!(beyond, caught(10));
    }

    #[test]
    fn a_stale_record_does_not_change_the_verdict() {
        let reach = |recorded, failing| {
            Verdict::reach(&ten_seeds(), Some(recorded), fails_at(failing), fails_at(&[]))
        };
        assert_eq!(reach(6, &[4]), caught(4));
        assert_eq!(reach(6, &[]), Verdict::Missed);
    }

    #[test]
    fn a_run_without_a_result_is_not_a_detection() {
        let hangs_at_first = |seed| if seed < 2 { hung() } else { fails_at(&[4])(seed) };
        assert_eq!(Verdict::reach(&ten_seeds(), Some(0), hangs_at_first, fails_at(&[])), caught(4));
        let verdict = Verdict::reach(&ten_seeds(), None, |_| hung(), fails_at(&[]));
        assert_eq!(verdict, Verdict::Inconclusive { seed: 2, why: "hung".into() });
    }
}
