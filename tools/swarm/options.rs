//! Command-line parsing.

use std::{collections::BTreeMap, fmt};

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

impl Options {
    /// # Errors
    ///
    /// Fails if an option is unknown or has no valid value. The message lists the known options.
    pub(super) fn parse(words: &[String], known: &[&str]) -> Result<Self, String> {
        let usage = || format!("options, each with a value: {}", known.join(", "));
        let mut options = Self::default();
        for pair in words.chunks(2) {
            let name = &pair[0];
            if !known.contains(&&**name) {
                return Err(format!("unknown option {name}; {}", usage()));
            }
            let value = pair.get(1).map_or("", String::as_str);
            if name == "--fault" {
                options.fault = Some(parse_fault(value)?);
                continue;
            }
            if name == "--machines" {
                options.machines = Some(parse_machines(value)?);
                continue;
            }
            let number = value.replace('_', "").parse();
            options
                .set(name, number.map_err(|_| format!("{name} requires a number; {}", usage()))?);
        }
        Ok(options)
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

/// Removes the option `name` if it is given without a value, and returns whether it was.
pub(super) fn take_flag(arguments: &mut Vec<String>, name: &str) -> bool {
    let has_no_value = |at: &usize| arguments.get(at + 1).is_none_or(|next| next.starts_with("--"));
    let flag = arguments.iter().position(|argument| argument == name).filter(has_no_value);
    flag.map(|at| arguments.remove(at)).is_some()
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
const RUN_OPTIONS: [&str; 9] = [
    "--nodes",
    "--seconds",
    "--calm",
    "--dense",
    "--ideal",
    "--outside",
    "--workers",
    "--zookeeper",
    "--small-messages",
];

#[cfg(test)]
impl Options {
    /// Parses a command line of the swarm.
    pub(super) fn of(line: &str) -> Self {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        Self::parse(&words, &crate::OPTIONS).unwrap()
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
