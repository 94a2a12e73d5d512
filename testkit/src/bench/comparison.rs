//! Pairwise comparison of the results of two programs.

use std::{error::Error, io::Write};

/// The results of one run of a benchmark.
#[derive(Debug)]
pub(crate) struct Run(Vec<Figure>);

/// Two consecutive runs, one of each program.
#[derive(Debug)]
pub(crate) struct Pair {
    pub(crate) other: Run,
    pub(crate) this: Run,
}

#[derive(Debug)]
struct Figure {
    /// The key of the row: scenario, storage and requests in flight.
    row: String,
    name: String,
    value: f64,
}

/// The medians of a figure, and its ratio in each pair, in ascending order.
struct Compared<'a> {
    figure: &'a Figure,
    other: f64,
    this: f64,
    ratios: Vec<f64>,
}

impl Run {
    /// Parses the output of `--json`, which has one flat object per line.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let text = text.trim().strip_prefix('[')?.strip_suffix(']')?;
        let mut figures = Vec::new();
        for line in text.lines().map(|line| line.trim().trim_end_matches(',')) {
            if line.is_empty() {
                continue;
            }
            let (mut row, mut values) = (Vec::new(), Vec::new());
            for field in line.strip_prefix('{')?.strip_suffix('}')?.split(',') {
                let (name, value) = field.split_once(':')?;
                match (name.trim_matches('"'), value.trim_matches('"')) {
                    ("bench" | "ratio" | "ratio_to", _) | (_, "null") => {}
                    ("in_flight", count) => row.push(count),
                    (_, text) if value.starts_with('"') => row.push(text),
                    (name, number) => values.push((name, number.parse().ok()?)),
                }
            }
            let row = row.join(" ");
            let figure = |(name, value): (&str, f64)| Figure {
                row: row.clone(),
                name: name.to_owned(),
                value,
            };
            figures.extend(values.into_iter().map(figure));
        }
        Some(Self(figures))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn value(&self, like: &Figure) -> Option<f64> {
        let mut alike = self.0.iter().filter(|it| it.row == like.row && it.name == like.name);
        alike.next().map(|it| it.value)
    }

    /// Returns the names of the rows and single figures that `other` lacks.
    fn beyond(&self, other: &Self) -> Vec<String> {
        let lacking = self.0.iter().filter(|it| other.value(it).is_none());
        let name = |figure: &Figure| match other.0.iter().any(|its| its.row == figure.row) {
            true => format!("{} {}", figure.row, figure.name),
            false => figure.row.clone(),
        };
        let mut names: Vec<String> = lacking.map(name).collect();
        names.dedup();
        names
    }
}

impl<'a> Compared<'a> {
    fn new(figure: &'a Figure, pairs: &[Pair]) -> Option<Self> {
        let values = |pair: &Pair| Some((pair.other.value(figure)?, pair.this.value(figure)?));
        let values: Vec<(f64, f64)> = pairs.iter().filter_map(values).collect();
        let (other, this): (Vec<f64>, Vec<f64>) = values.iter().copied().unzip();
        // A value that was too small to measure has no ratio.
        let ratios = values.iter().map(|(other, this)| this / other);
        let ratios = ascending(ratios.filter(|it| it.is_finite() && *it > 0.0).collect());
        let some = !ratios.is_empty();
        some.then(|| Self {
            figure,
            other: median(&ascending(other)),
            this: median(&ascending(this)),
            ratios,
        })
    }

    fn least(&self) -> f64 {
        self.ratios[0]
    }

    fn most(&self) -> f64 {
        self.ratios[self.ratios.len() - 1]
    }

    fn is_noisy(&self) -> bool {
        self.most() / self.least() > NOISE
    }

    fn verdict(&self) -> &'static str {
        let more_is_better = self.figure.name == "ops_per_s";
        let (higher, lower) = (self.least() > 1.0, self.most() < 1.0);
        match (higher || lower, higher == more_is_better, self.is_noisy()) {
            (false, _, false) => "no difference",
            (false, _, true) => "too noisy to tell",
            (true, true, false) => "better in each pair",
            (true, true, true) => "better in each pair, noisy",
            (true, false, false) => "worse in each pair",
            (true, false, true) => "worse in each pair, noisy",
        }
    }
}

/// Prints a line for each figure that both programs report, and lists the other figures.
pub(crate) fn print(pairs: &[Pair], out: &mut dyn Write) -> Result<(), Box<dyn Error>> {
    let Some(Pair { other, this }) = pairs.first() else {
        return Ok(());
    };
    for (who, names) in [("this", this.beyond(other)), ("the other", other.beyond(this))] {
        for name in names {
            writeln!(out, "only {who} program has: {name}")?;
        }
    }
    let compared = this.0.iter().filter_map(|figure| Compared::new(figure, pairs));
    let compared: Vec<Compared<'_>> = compared.collect();
    let width = compared.iter().map(|it| it.figure.row.len()).max();
    let width = width.ok_or("the two programs have no row in common")?;
    let count = pairs.len();
    writeln!(out, "Median of each program, and the ratio this / other of the {count} pairs:")?;
    writeln!(
        out,
        "{:<width$}  {:<22} {:>12} {:>12}   {:>6} {:>6} {:>6}",
        "", "", "other", "this", "min", "median", "max"
    )?;
    for pair in &compared {
        writeln!(
            out,
            "{:<width$}  {:<22} {:>12} {:>12}   {:>6.3} {:>6.3} {:>6.3}  {}",
            pair.figure.row,
            pair.figure.name,
            number(pair.other),
            number(pair.this),
            pair.least(),
            median(&pair.ratios),
            pair.most(),
            pair.verdict()
        )?;
    }
    let noisy = compared.iter().filter(|it| it.is_noisy()).count();
    if noisy > 0 {
        let (figures, percent) = (compared.len(), (NOISE - 1.0) * 100.0);
        writeln!(
            out,
            "NOISE: the pairs of {noisy} of {figures} figures differ by more than {percent:.0} %. \
             Use more rounds, or an idle machine."
        )?;
    }
    let chance = 2_f64.powi(count as i32 - 1);
    writeln!(
        out,
        "Of figures that do not differ, one in {chance} is better or worse in all {count} pairs by \
         chance."
    )?;
    Ok(())
}

fn ascending(mut values: Vec<f64>) -> Vec<f64> {
    values.sort_by(f64::total_cmp);
    values
}

/// Returns the median of values in ascending order.
fn median(values: &[f64]) -> f64 {
    let half = values.len() / 2;
    match values.len() % 2 {
        0 => (values[half - 1] + values[half]) / 2.0,
        _ => values[half],
    }
}

fn number(value: f64) -> String {
    match value < 1_000.0 {
        true => format!("{value:.2}"),
        false => format!("{value:.0}"),
    }
}

/// A figure is noisy if its highest ratio exceeds its lowest by more than this factor.
const NOISE: f64 = 1.2;
