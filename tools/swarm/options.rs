//! Command-line parsing.

use std::{collections::BTreeMap, fmt};

use clap::{Arg, ArgMatches, Command, Id};
use quorate::{internal::simulation::MachineKind, sim::FaultKind};

/// Numeric options by name, and the values of `--fault` and `--machines`.
#[derive(Clone, Debug, Default)]
pub(super) struct Options {
    numbers: BTreeMap<String, u64>,
    /// The only kind of fault to inject.
    pub(super) fault: Option<FaultKind>,
    /// The only kind of machine to run.
    pub(super) machines: Option<MachineKind>,
}

/// Returns the option `name`, such as `--seeds`, which takes a number.
pub(super) fn number(name: &'static str) -> Arg {
    let parse = |text: &str| text.replace('_', "").parse::<u64>();
    Arg::new(name).long(name.trim_start_matches('-')).value_name("N").value_parser(parse)
}

/// Returns the options of the swarm, without those that select another simulation.
pub(super) fn command() -> Command {
    Command::new("swarm")
        .args(RUN_OPTIONS.map(number))
        .args(["--seeds", "--from", "--threads", "--keep-going"].map(number))
        .arg(Arg::new("fault").long("fault").value_parser(parse_fault))
        .arg(Arg::new("machines").long("machines").value_parser(parse_machines))
}

impl Options {
    pub(super) fn new(matches: &ArgMatches) -> Self {
        let mut options = Self {
            numbers: BTreeMap::new(),
            fault: matches.try_get_one("fault").ok().flatten().copied(),
            machines: matches.try_get_one("machines").ok().flatten().copied(),
        };
        for name in matches.ids().map(Id::as_str) {
            if let Ok(Some(&number)) = matches.try_get_one(name) {
                options.set(name, number);
            }
        }
        options
    }

    pub(super) fn set(&mut self, name: &str, number: u64) {
        self.numbers.insert(name.into(), number);
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.numbers.remove(name);
    }

    pub(super) fn get(&self, name: &str) -> Option<u64> {
        self.numbers.get(name).copied()
    }

    pub(super) fn or(&self, name: &str, default: u64) -> u64 {
        self.get(name).unwrap_or(default)
    }
}

/// Writes the options that affect the course of a run, each after a space.
impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for name in RUN_OPTIONS {
            if let Some(number) = self.get(name) {
                write!(f, " {name} {number}")?;
            }
        }
        if let Some((name, _)) = MACHINES.iter().find(|(_, kind)| Some(*kind) == self.machines) {
            write!(f, " --machines {name}")?;
        }
        self.fault.map_or(Ok(()), |kind| write!(f, " --fault {kind}"))
    }
}

fn parse_fault(name: &str) -> Result<FaultKind, String> {
    let found = FaultKind::ALL.into_iter().find(|kind| kind.name() == name);
    let names = FaultKind::ALL.map(FaultKind::name);
    found.ok_or_else(|| format!("unknown fault {name:?}: must be one of {}", names.join(", ")))
}

fn parse_machines(name: &str) -> Result<MachineKind, String> {
    let found = MACHINES.iter().find(|(known, _)| *known == name).map(|(_, kind)| *kind);
    let names: Vec<&str> = MACHINES.iter().map(|(known, _)| *known).collect();
    found.ok_or_else(|| format!("unknown machines {name:?}: must be one of {}", names.join(", ")))
}

const MACHINES: [(&str, MachineKind); 3] = [
    ("host", MachineKind::Host),
    ("healing", MachineKind::HealingHost),
    ("member", MachineKind::Member),
];
/// The numeric options that affect the course of a run.
const RUN_OPTIONS: [&str; 10] = [
    "--nodes",
    "--seconds",
    "--calm",
    "--dense",
    "--ideal",
    "--outside",
    "--workers",
    "--zookeeper",
    "--node-calls",
    "--small-messages",
];

#[cfg(test)]
impl Options {
    /// Parses a command line of the swarm.
    pub(super) fn of(line: &str) -> Self {
        Self::new(&command().no_binary_name(true).get_matches_from(line.split_whitespace()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_options_that_affect_a_run_are_printed() {
        let options = Options::of("--fault rollback --seeds 1_000 --nodes 5 --machines member");
        assert_eq!(options.to_string(), " --nodes 5 --machines member --fault rollback");
    }
}
