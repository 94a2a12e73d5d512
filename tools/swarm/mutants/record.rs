//! The file that has a detecting seed for each mutant.
//!
//! It only saves time, so a missing file and an invalid line are reported and ignored.

use std::{collections::BTreeMap, fmt, fs};

use quorate::internal::Mutant;

/// The recorded seeds, by the name of the mutant.
#[derive(PartialEq, Eq, Debug, Default)]
pub(super) struct Record(BTreeMap<&'static str, u64>);

impl Record {
    pub(super) fn load() -> Self {
        match fs::read_to_string(PATH) {
            Ok(text) => Self::parse(&text),
            Err(error) => {
                println!("ignoring {PATH}: {error}");
                Self::default()
            }
        }
    }

    fn parse(text: &str) -> Self {
        let mut record = Self::default();
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            match parse_line(line) {
                Some((mutant, seed)) => drop(record.0.insert(mutant.name(), seed)),
                None => println!("ignoring {line:?} in {PATH}: must be a mutant and a seed"),
            }
        }
        record
    }

    /// Records a seed and writes the file, so that an interrupted search keeps its results.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written.
    #[expect(clippy::disallowed_methods, reason = "the record is a file of the source tree")]
    pub(super) fn store(&mut self, mutant: Mutant, seed: u64) -> Result<(), String> {
        self.0.insert(mutant.name(), seed);
        fs::write(PATH, self.to_string()).map_err(|error| format!("cannot write {PATH}: {error}"))
    }

    pub(super) fn seed(&self, mutant: Mutant) -> Option<u64> {
        self.0.get(mutant.name()).copied()
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "# A seed that detects each mutant. Written by `--mutants --record`.")?;
        self.0.iter().try_for_each(|(name, seed)| writeln!(f, "{name} {seed}"))
    }
}

fn parse_line(line: &str) -> Option<(Mutant, u64)> {
    let (name, seed) = line.split_once(' ')?;
    let mutant = Mutant::ALL.iter().find(|mutant| mutant.name() == name)?;
    Some((*mutant, seed.trim().parse().ok()?))
}

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tools/swarm/mutants/seeds.txt");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_written_record_is_parsed() {
        let record = Record([("own-clock", 7), ("watch-gap", 1_234)].into());
        assert_eq!(Record::parse(&record.to_string()), record);
        assert_eq!(record.seed(Mutant::OwnClock), Some(7));
        assert_eq!(record.seed(Mutant::GapTaken), None);
    }

    #[test]
    fn invalid_lines_are_ignored() {
        let record = Record::parse("removed 1\nwatch-gap x\ngap-taken\nown-clock 7\n");
        assert_eq!(record, Record([("own-clock", 7)].into()));
    }
}
