//! Compares this build of a benchmark with another one. Each round runs both programs in
//! succession, so that background load affects both. Only runs of the same round are compared.

use std::{
    error::Error,
    fs,
    io::Write,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Instant,
};

use super::comparison::{self, Pair, Run};

/// The two programs to compare, and their options.
#[derive(Debug)]
pub struct Baseline {
    /// The build to compare with.
    pub other: PathBuf,
    /// The running build.
    pub this: PathBuf,
    /// The number of runs of each program.
    pub rounds: usize,
    /// The arguments of both programs.
    pub arguments: Vec<String>,
}

/// Runs the comparison if the command line requests it, and returns whether it did. Both programs
/// get the arguments `common`, followed by those of the command line, which take precedence.
pub fn compare(common: &[&str]) -> Result<bool, Box<dyn Error>> {
    let this = std::env::current_exe()?;
    match Baseline::from_words(this, common, std::env::args().skip(1))? {
        Some(baseline) => baseline.run(&mut std::io::stdout()).map(|()| true),
        None => Ok(false),
    }
}

impl Baseline {
    /// Parses a command line. Returns `None` if it has no `--beside`.
    pub fn from_words(
        this: PathBuf,
        common: &[&str],
        words: impl IntoIterator<Item = String>,
    ) -> Result<Option<Self>, Box<dyn Error>> {
        let (mut other, mut rounds, mut json) = (None, ROUNDS, false);
        let mut arguments: Vec<String> = common.iter().map(|&it| it.to_owned()).collect();
        let mut words = words.into_iter();
        while let Some(word) = words.next() {
            match word.as_str() {
                "--beside" => other = Some(words.next().ok_or("--beside needs a program")?),
                "--rounds" => {
                    let count = words.next().and_then(|it| it.parse().ok());
                    rounds = count.filter(|it| *it > 0).ok_or("--rounds needs a number above 0")?;
                }
                _ => {
                    json |= word == "--json";
                    arguments.push(word);
                }
            }
        }
        match other {
            Some(_) if json => Err("--json and --beside exclude each other".into()),
            Some(other) => Ok(Some(Self { other: other.into(), this, rounds, arguments })),
            None => Ok(None),
        }
    }

    /// Runs both programs once per round, and prints a comparison of their results.
    pub fn run(&self, out: &mut dyn Write) -> Result<(), Box<dyn Error>> {
        let mut pairs = Vec::new();
        for round in 0..self.rounds {
            let start = Instant::now();
            // Alternate the order, so that neither program always runs on a warm machine.
            let (other, this) = if round % 2 == 0 {
                let other = self.measure(&self.other)?;
                (other, self.measure(&self.this)?)
            } else {
                let this = self.measure(&self.this)?;
                (self.measure(&self.other)?, this)
            };
            pairs.push(Pair { other, this });
            let seconds = start.elapsed().as_secs_f64();
            writeln!(out, "round {} of {}: {seconds:.0} s", round + 1, self.rounds)?;
        }
        comparison::print(&pairs, out)
    }

    fn measure(&self, program: &Path) -> Result<Run, Box<dyn Error>> {
        let name = program.display();
        let folder = tempfile::tempdir()?;
        let rows = folder.path().join("rows.json");
        let status = Command::new(program)
            .args(&self.arguments)
            .arg("--json")
            .arg(&rows)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .status()
            .map_err(|error| format!("{name} does not start: {error}"))?;
        if !status.success() {
            return Err(format!("{name} failed: {status}").into());
        }
        let text = fs::read_to_string(&rows).map_err(|_| format!("{name} wrote no rows"))?;
        let run =
            Run::parse(&text).ok_or_else(|| format!("{name} wrote no rows of a benchmark"))?;
        match run.is_empty() {
            true => Err(format!("{name} measured nothing with {:?}", self.arguments).into()),
            false => Ok(run),
        }
    }
}

/// An even number, so that each program runs first equally often.
const ROUNDS: usize = 6;
