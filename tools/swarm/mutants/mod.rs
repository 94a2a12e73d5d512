//! Mutation testing: checks that the simulator detects each injected bug
//! (docs/design/testing.md, "Mutants"). CONTRIBUTING.md explains the options.
//!
//! `RUSTFLAGS="--cfg quorate_mutants" cargo run --profile checked --all-features --example swarm --
//! --mutants [NAME ..] [--seeds N] [--from SEED] [--threads N] [--record]`
//!
//! The recorded seed of a mutant is not trusted: it is run with and without the mutant every time.
//!
//! A check could be effective on only one kind of machine. The mutant `held-past-lease`, with which
//! a holder ignores the deadline of its lease, must therefore be caught on each of the three kinds.

mod member_scenarios;
mod process;
mod record;
mod remote_scenarios;
mod scenario;
mod verdict;

use std::{collections::BTreeMap, env, path::PathBuf, process::ExitCode};

use clap::{Arg, ArgAction, Command};
use quorate::internal::Mutant;

use crate::{batch::Batch, options, options::Options, reproduce::CARGO_RUN, totals::clock};

use process::{Outcome, Run};
use record::Record;
use scenario::Scenario;
use verdict::Verdict;

/// Runs the named mutants, or all of them if none is named.
///
/// # Errors
///
/// Fails if the build has no mutants, an argument is invalid, or the record cannot be written.
pub(super) fn main(arguments: &[String]) -> Result<ExitCode, String> {
    if !cfg!(quorate_mutants) || Mutant::ALL.is_empty() {
        return Err(format!("--mutants requires a build with {RUSTFLAGS}"));
    }
    let matches = Command::new("swarm --mutants")
        .no_binary_name(true)
        .arg(Arg::new("names").num_args(0..))
        .arg(Arg::new("record").long("record").action(ArgAction::SetTrue))
        .args(OPTIONS.map(options::number))
        .get_matches_from(arguments);
    let is_recording = matches.get_flag("record");
    let options = Options::new(&matches);
    let mutants =
        select(&Vec::from_iter(matches.get_many("names").into_iter().flatten().cloned()))?;
    let (seed, is_active) = match (options.get("--with"), options.get("--without")) {
        (None, None) => return table(&mutants, Batch::from_options(&options, 2000)?, is_recording),
        (Some(seed), None) => (seed, true),
        (None, Some(seed)) => (seed, false),
        (Some(_), Some(_)) => return Err("--with and --without exclude each other".into()),
    };
    match mutants[..] {
        [mutant] => Ok(Run { mutant, seed, is_active }.perform()),
        _ => Err("--with and --without require the name of one mutant".into()),
    }
}

/// Returns the mutants with these names, or all if there are no names.
fn select(names: &[String]) -> Result<Vec<Mutant>, String> {
    if names.is_empty() {
        return Ok(Mutant::ALL.to_vec());
    }
    let find = |name: &String| {
        let found = Mutant::ALL.iter().find(|mutant| mutant.name() == name);
        found.copied().ok_or_else(|| format!("unknown mutant {name}"))
    };
    names.iter().map(find).collect()
}

/// Prints a row for each mutant, and a summary.
fn table(mutants: &[Mutant], batch: Batch, is_recording: bool) -> Result<ExitCode, String> {
    let program =
        env::current_exe().map_err(|error| format!("cannot find the program: {error}"))?;
    let mut search = Search { program, batch, baselines: BTreeMap::new() };
    let mut record = Record::load();
    let mut failures = Vec::new();
    let mut outdated = Vec::new();
    let began = clock();
    println!("{:<24} {:>6} {:>6}  {:<16} violation", "mutant", "seed", "s", "checker");
    for &mutant in mutants {
        let started = clock();
        let recorded = record.seed(mutant).filter(|_| !is_recording);
        let verdict = search.judge(mutant, recorded);
        print_row(mutant, &verdict, (clock() - started).as_secs_f64());
        match verdict {
            Verdict::Caught { seed, .. } if is_recording => record.store(mutant, seed)?,
            Verdict::Caught { seed, .. } if recorded != Some(seed) => outdated.push(mutant.name()),
            _ => failures.extend(explain_failure(mutant, &verdict)),
        }
    }
    let seconds = (clock() - began).as_secs_f64();
    println!("\n{} of {} caught; {seconds:.0} s", mutants.len() - failures.len(), mutants.len());
    if !outdated.is_empty() {
        println!("\n{} needed a search; to record their seeds:", outdated.len());
        println!("  {RUSTFLAGS} {CARGO_RUN} -- --mutants {} --record", outdated.join(" "));
    }
    for failure in &failures {
        println!("\n{failure}");
    }
    Ok(if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// The state that the searches for all mutants share.
struct Search {
    program: PathBuf,
    batch: Batch,
    /// The outcomes of the runs without a mutant, by scenario and seed. Many mutants share one.
    baselines: BTreeMap<(Scenario, u64), Outcome>,
}

impl Search {
    fn judge(&mut self, mutant: Mutant, recorded: Option<u64>) -> Verdict {
        let run = |seed, is_active| Run { mutant, seed, is_active }.spawn(&self.program);
        let baseline = |seed| {
            let known = self.baselines.entry((Scenario::of(mutant), seed));
            known.or_insert_with(|| run(seed, false)).clone()
        };
        Verdict::reach(&self.batch, recorded, |seed| run(seed, true), baseline)
    }
}

fn print_row(mutant: Mutant, verdict: &Verdict, seconds: f64) {
    let (seed, result) = match verdict {
        Verdict::Caught { seed, check, why } => {
            let first_line = why.lines().next().unwrap_or_default();
            (Some(seed), format!("{check:<16} {first_line:.100}"))
        }
        Verdict::Missed => (None, "NOT CAUGHT".into()),
        Verdict::BaselineFailed { seed, .. } => (Some(seed), "FAILS WITHOUT THE MUTANT".into()),
        Verdict::Inconclusive { seed, .. } => (Some(seed), "NO RESULT".into()),
    };
    let seed = seed.map_or("-".into(), u64::to_string);
    println!("{:<24} {seed:>6} {seconds:>6.1}  {result}", mutant.name());
}

/// Returns the reason why the mutant does not count as caught, or `None` if it does.
fn explain_failure(mutant: Mutant, verdict: &Verdict) -> Option<String> {
    let name = mutant.name();
    let command = format!("to reproduce:\n  {RUSTFLAGS} {CARGO_RUN} -- --mutants {name}");
    match verdict {
        Verdict::Caught { .. } => None,
        Verdict::Missed => {
            Some(format!("not caught: {name} ({}, {})", mutant.breaks(), mutant.source()))
        }
        Verdict::BaselineFailed { seed, outcome } => Some(format!(
            "{name}: seed {seed} does not pass without the mutant either\n{outcome}\n\
             {command} --without {seed}"
        )),
        Verdict::Inconclusive { seed, why } => Some(format!(
            "{name}: too many runs have no result; seed {seed}: {why}\n{command} --with {seed}"
        )),
    }
}

const RUSTFLAGS: &str = "RUSTFLAGS=\"--cfg quorate_mutants\"";
const OPTIONS: [&str; 5] = ["--seeds", "--from", "--threads", "--with", "--without"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_name_is_refused() {
        let names = ["own-clock".to_owned(), "own-clocks".to_owned()];
        assert_eq!(select(&names[..1]), Ok(vec![Mutant::OwnClock]));
        assert_eq!(select(&names), Err("unknown mutant own-clocks".into()));
        assert_eq!(select(&[]).unwrap(), Mutant::ALL);
    }

    #[test]
    fn every_verdict_but_caught_is_a_failure() {
        let is_failure = |verdict| explain_failure(Mutant::OwnClock, &verdict).is_some();
        assert!(!is_failure(Verdict::Caught { seed: 1, check: "lock".into(), why: String::new() }));
        assert!(is_failure(Verdict::Missed));
        assert!(is_failure(Verdict::Inconclusive { seed: 1, why: "hung".into() }));
        let outcome = Outcome::Failed { check: "lock".into(), why: String::new() };
        assert!(is_failure(Verdict::BaselineFailed { seed: 1, outcome }));
    }

    #[test]
    #[cfg(not(quorate_mutants))]
    fn a_build_without_mutants_is_refused() {
        assert!(main(&[]).unwrap_err().contains("--cfg quorate_mutants"));
    }
}
