//! Coverage checks, which detect a set of runs that passed but tested too little
//! (docs/design/testing.md, "Coverage").
//!
//! - Every kind of fault of the mix must be injected.
//! - At most 1% of the histories may be undecided, or 3% with `--dense` and `--fault`. Five are
//!   always tolerated.
//! - At most 5% of the runs may need an operator. Three are always tolerated.
//! - The progress check must run. From 100 seeds on, it must be in force for 10% of the time, or
//!   for 1% with `--dense` and `--fault`.

use quorate::sim::{FaultKind, Plan};

use crate::{mix::Mix, options::Options, reproduce, totals::Totals};

impl Totals {
    /// Checks that the runs, none of which has failed, are conclusive. Returns the kinds of faults
    /// that they were too few to include, which [`inject_alone`] must then inject.
    ///
    /// # Errors
    ///
    /// Returns the reason why the runs are inconclusive.
    pub(super) fn check_coverage(&self, options: &Options) -> Result<Vec<FaultKind>, String> {
        let mix = Mix::from_options(options)?;
        let mut missing = mix.kinds();
        missing.retain(|kind| self.total.faults.get(kind).is_none_or(|count| *count == 0));
        let is_overdue = |kind: &&FaultKind| self.runs >= runs_to_expect(**kind, &mix, options);
        if let Some(kind) = missing.iter().find(is_overdue) {
            return Err(format!("inconclusive: {} runs never injected {kind}", self.runs));
        }
        self.check_undecided(&mix)?;
        if !self.recovers() {
            return Err(
                "more than 5% of the runs need an operator, which is too many to be chance".into(),
            );
        }
        // An unsurvivable fault runs without the progress check.
        if options.fault.is_none_or(FaultKind::is_survivable) {
            self.check_progress_share(&mix)?;
        }
        Ok(missing)
    }

    /// Checks that the checker reached a verdict on nearly all histories.
    fn check_undecided(&self, mix: &Mix) -> Result<(), String> {
        // A dense mix makes more calls overlap. Nearly 1% is normal there.
        let percent = if matches!(mix, Mix::Fixed(_)) { 3 } else { 1 };
        if self.total.undecided > UNDECIDED_FEW.max(self.total.histories * percent / 100) {
            return Err(format!(
                "inconclusive: more than {percent}% of the histories are undecided"
            ));
        }
        Ok(())
    }

    /// Returns `true` if nearly all runs recovered without an operator.
    fn recovers(&self) -> bool {
        self.stuck + self.intervened <= STUCK_FEW.max(self.runs * STUCK_PERCENT_MAX / 100)
    }

    /// Checks that the faults left the progress check enough time.
    fn check_progress_share(&self, mix: &Mix) -> Result<(), String> {
        let progress = self.total.progress;
        if progress.time.is_zero() {
            return Err("inconclusive: the progress check never ran".into());
        }
        // Faults may excuse all clients throughout a few runs.
        if self.runs < RUNS_FOR_PROGRESS {
            return Ok(());
        }
        // A dense mix is meant to leave few calm periods. 2 to 4% is normal.
        let percent = if matches!(mix, Mix::Fixed(_)) { 1 } else { 10 };
        if progress.in_force < progress.time * percent / 100 {
            return Err(format!(
                "inconclusive: the progress check was in force for less than {percent}% of the time"
            ));
        }
        Ok(())
    }
}

/// Returns the number of runs that include `kind` with a wide margin.
fn runs_to_expect(kind: FaultKind, mix: &Mix, options: &Options) -> u64 {
    // Small clusters and short runs have no room for some kinds.
    let is_restricted = options.get("--nodes").or(options.get("--seconds")).is_some();
    match mix {
        Mix::Calm | Mix::Fixed(_) => 1,
        Mix::Random if kind.is_destructive() || is_restricted => RUNS_FOR_ALL,
        Mix::Random => RUNS_FOR_COMMON,
    }
}

/// Runs seeds with only this kind of fault, until one has injected it.
///
/// Assigning a kind to each ordinary seed would not do, because that seed's run may be unable to
/// inject it. A network partition is impossible with one founder. The rollback of a disk must
/// strike the same member twice, first to copy the disk and then to restore that copy.
///
/// # Errors
///
/// Fails if a run fails, or if none injects the fault.
pub(super) fn inject_alone(kind: FaultKind, options: &Options) -> Result<(), String> {
    let mut options = options.clone();
    options.fault = Some(kind);
    options.set("--nodes", NODES_FOR_ALL);
    options.remove("--seconds");
    let swarm = crate::configure(&options)?;
    for seed in 0..RUNS_ALONE_MAX {
        let report = reproduce::attempt(&swarm, &Plan::new(seed))
            .map_err(|failure| reproduce::explain(&swarm, &options, failure))?;
        if let Some(count) = report.faults.get(&kind) {
            println!("{kind:<18} {count:>8}  alone, in seed {seed}");
            return Ok(());
        }
    }
    Err(format!("inconclusive: {RUNS_ALONE_MAX} runs with only {kind} never injected it"))
}

/// Counts up to these are tolerated regardless of the number of runs.
const UNDECIDED_FEW: u64 = 5;
const STUCK_FEW: u64 = 3;
/// About 2% is normal: one of three members was rolled back, and another lost its log tail.
const STUCK_PERCENT_MAX: u64 = 5;
/// The number of random mixes that include every kind of fault, and every non-destructive kind.
const RUNS_FOR_ALL: u64 = 1_000;
const RUNS_FOR_COMMON: u64 = 200;
const RUNS_FOR_PROGRESS: u64 = 100;
const RUNS_ALONE_MAX: u64 = 20;
/// The smallest cluster in which every kind of fault has an effect.
const NODES_FOR_ALL: u64 = 5;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Returns the totals of conclusive runs, except that they did not inject `missing`.
    fn totals(runs: u64, missing: &[FaultKind]) -> Totals {
        let mut totals = Totals::of(runs);
        totals.runs = runs;
        totals.total.histories = runs * 5;
        totals.total.progress.time = Duration::from_secs(100);
        totals.total.progress.in_force = Duration::from_secs(10);
        let injected = FaultKind::ALL.into_iter().filter(|kind| !missing.contains(kind));
        totals.total.faults = injected.map(|kind| (kind, 1)).collect();
        totals
    }

    fn check(totals: &Totals, options: &str) -> Result<Vec<FaultKind>, String> {
        totals.check_coverage(&Options::of(options))
    }

    #[test]
    fn a_missing_kind_is_never_ignored() {
        for kind in Mix::Random.kinds() {
            assert_eq!(check(&totals(1, &[kind]), ""), Ok(vec![kind]));
            assert_ne!(check(&totals(200, &[kind]), ""), Ok(vec![]));
            assert!(check(&totals(1_000, &[kind]), "").unwrap_err().contains(kind.name()));
        }
        assert_eq!(check(&totals(200, &[]), ""), Ok(vec![]));
    }

    #[test]
    fn two_hundred_random_mixes_must_include_the_common_kinds() {
        let without_ring = totals(200, &[FaultKind::MajorityRing]);
        assert!(check(&without_ring, "").is_err());
        assert_eq!(check(&without_ring, "--nodes 3"), Ok(vec![FaultKind::MajorityRing]));
    }

    #[test]
    fn a_fixed_mix_must_inject_its_own_kinds() {
        let without_isolation = totals(1, &[FaultKind::Isolation]);
        assert!(check(&without_isolation, "--dense 2").is_err());
        assert!(check(&without_isolation, "--fault isolation").is_err());
        assert_eq!(check(&without_isolation, "--dense 1"), Ok(vec![]));
        assert_eq!(check(&totals(1_000, &FaultKind::ALL), "--calm 1"), Ok(vec![]));
    }

    #[test]
    fn the_other_checks_apply_to_every_mix() {
        let breaks: [fn(&mut Totals); 4] = [
            |totals| totals.total.undecided = 16,
            |totals| totals.stuck = 6,
            |totals| totals.intervened = 6,
            |totals| totals.total.progress = Default::default(),
        ];
        for options in ["", "--calm 1", "--dense 1"] {
            for (number, damage) in breaks.iter().enumerate() {
                let mut totals = totals(100, &[]);
                damage(&mut totals);
                assert!(check(&totals, options).is_err(), "break {number} with {options:?}");
            }
        }
    }

    #[test]
    fn only_a_fixed_mix_may_leave_more_than_one_percent_undecided() {
        for (options, limit) in [("", 10), ("--calm 1", 10), ("--dense 1", 30)] {
            let mut totals = totals(200, &[]);
            totals.total.undecided = limit;
            assert!(check(&totals, options).is_ok(), "{options:?}");
            totals.total.undecided += 1;
            assert!(check(&totals, options).is_err(), "{options:?}");
        }
    }

    #[test]
    fn the_faults_must_leave_time_for_the_progress_check() {
        let mut totals = totals(100, &[]);
        totals.total.progress.in_force = Duration::from_secs(9);
        assert!(check(&totals, "").is_err());
        assert!(check(&totals, "--dense 1").is_ok());
        totals.total.progress.in_force = Duration::from_millis(900);
        assert!(check(&totals, "--dense 1").is_err());
    }
}
