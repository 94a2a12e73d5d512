//! Checks that the defaults and bounds in the manual are those of the code.
//!
//! A comment directly after a figure names its source, as in `20 s<!--=SUCCESSOR_WAIT-->`. Readers
//! do not see it. The source is one of these, or a formula such as `2*SUCCESSOR_WAIT`:
//!
//! - a constant, or a field that a struct expression or the table of limits gives a value. If
//!   several files define the name, add the end of the module's path, as in `service::TTL`.
//! - a value of the Helm chart, such as `chart::cluster::recoverAfterSeconds`.
//!
//! Times are compared in seconds, and sizes in bytes.

use std::collections::BTreeMap;

use crate::{Finding, source::Source};

/// Finds the figures of `page` that differ from their sources, or cannot be compared.
pub(super) fn untrue(page: &Source, values: &Values<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    for (start, _) in page.text.match_indices(MARKER) {
        let before = &page.text[..start];
        let formula = page.text[start + MARKER.len()..].split("-->").next().unwrap_or_default();
        let what = match (last_figure(before), values.evaluate(formula)) {
            (None, _) => format!("`{formula}` must directly follow a figure, such as `20 s`"),
            (_, Err(why)) => why,
            // The tolerance is for the rounding of fractions, such as 50 ms.
            (Some(figure), Ok(value)) if (figure - value).abs() < 1e-9 => continue,
            (Some(figure), Ok(value)) => format!("this says {figure}, but `{formula}` is {value}"),
        };
        let line = before.matches('\n').count() + 1;
        found.push(Finding { file: page.path.clone(), line, what });
    }
    found
}

/// Returns the figure with which `text` ends, such as `1,024`, `500 ms` or `five minutes`.
fn last_figure(text: &str) -> Option<f64> {
    // A figure with several sources has one marker after another.
    if text.ends_with("-->") {
        return last_figure(text.rsplit_once(MARKER)?.0);
    }
    // A marker that is wrapped to the start of a line would end its paragraph.
    if text.ends_with(char::is_whitespace) {
        return None;
    }
    let mut words = text.split_whitespace().rev().map(|word| word.trim_matches(PUNCTUATION));
    let last = words.next()?;
    let unit = match last {
        "ms" => 0.001,
        "s" | "second" | "seconds" => 1.0,
        "minute" | "minutes" => 60.0,
        "h" | "hour" | "hours" => 3_600.0,
        "day" | "days" => 86_400.0,
        "KiB" => 1_024.0,
        "MiB" => 1_048_576.0,
        _ => return number(last),
    };
    Some(number(words.next()?)? * unit)
}

fn number(word: &str) -> Option<f64> {
    let word = word.to_lowercase().replace(',', "");
    if ["a", "an", "each", "every"].contains(&word.as_str()) {
        return Some(1.0);
    }
    if let Some((_, value)) = NUMERALS.iter().zip(1..).find(|(numeral, _)| **numeral == word) {
        return Some(f64::from(value));
    }
    if let Some(exponent) = word.strip_prefix("2^") {
        return Some(2_f64.powi(exponent.parse().ok()?));
    }
    match word.strip_suffix('%') {
        Some(percent) => Some(percent.parse::<f64>().ok()? / 100.0),
        None => word.parse().ok(),
    }
}

/// The values that the production code and the chart define.
pub(super) struct Values<'a> {
    /// For each name that a colon follows, its files and the index of its token there.
    places: BTreeMap<&'a str, Vec<(&'a Source, usize)>>,
    /// The text of the chart's `values.yaml`.
    chart: &'a str,
}

impl<'a> Values<'a> {
    pub(super) fn new(code: impl IntoIterator<Item = &'a Source>, chart: &'a str) -> Self {
        let mut places: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for file in code {
            let tests_start = file.inline_tests().map_or(usize::MAX, |(first, _)| first);
            for at in 0..file.tokens.len() {
                if file.word(at + 1) == ":" && file.line(at) < tests_start {
                    places.entry(file.word(at)).or_default().push((file, at));
                }
            }
        }
        Self { places, chart }
    }

    fn evaluate(&self, formula: &str) -> Result<f64, String> {
        let file = Source::new("", formula);
        Expression { values: self, file: &file, at: 0, depth: 0 }.complete()
    }

    /// Returns the value of `name` in the one file that defines it and that `is_candidate` accepts.
    fn definition(
        &self,
        name: &str,
        is_candidate: impl Fn(&Source) -> bool,
        depth: usize,
    ) -> Result<f64, String> {
        let mut found = Vec::new();
        for &(file, at) in self.places.get(name).into_iter().flatten() {
            // The value follows `name: Type =` or `name:`.
            let at = if file.word(at + 3) == "=" { at + 4 } else { at + 2 };
            // Declarations and parameters have a colon too, but nothing that can be evaluated.
            if is_candidate(file) && depth < DEPTH_MAX {
                let value = Expression { values: self, file, at, depth: depth + 1 }.complete();
                found.extend(value.map(|value| (file.path.as_str(), value)));
            }
        }
        match found[..] {
            [(_, value)] => Ok(value),
            [] => Err(format!("found no definition of `{name}` that can be evaluated")),
            _ => Err(format!("name the module of `{name}`, which is ambiguous: {found:?}")),
        }
    }

    /// Returns the number under the nested `keys` in the chart's values.
    fn chart_value(&self, keys: &[&str]) -> Option<f64> {
        let mut lines: Vec<&str> = self.chart.lines().collect();
        let mut value = "";
        for key in keys {
            let start = format!("{key}:");
            let at = lines.iter().position(|line| line.starts_with(&start))?;
            value = &lines[at][start.len()..];
            lines = lines[at + 1..].iter().map_while(|line| line.strip_prefix("  ")).collect();
        }
        value.trim().parse().ok()
    }
}

/// An evaluator of the formula or the Rust expression that starts at the token `at` of `file`.
struct Expression<'a> {
    values: &'a Values<'a>,
    file: &'a Source,
    at: usize,
    /// The number of definitions through which a marker has led here. It is 0 in the marker itself.
    depth: usize,
}

impl<'a> Expression<'a> {
    /// Fails unless it understands the whole expression, because a part has another value.
    fn complete(mut self) -> Result<f64, String> {
        let value = self.shift()?;
        match self.next() {
            "" | "," | ";" | "}" => Ok(value),
            word => Err(format!("cannot evaluate `{word}`")),
        }
    }

    fn shift(&mut self) -> Result<f64, String> {
        let value = self.sum()?;
        if self.skip("<") {
            self.require("<")?;
            return Ok(value * self.sum()?.exp2());
        }
        Ok(value)
    }

    fn sum(&mut self) -> Result<f64, String> {
        let mut value = self.product()?;
        while self.skip("+") {
            value += self.product()?;
        }
        Ok(value)
    }

    fn product(&mut self) -> Result<f64, String> {
        let mut value = self.method_calls()?;
        loop {
            if self.skip("*") {
                value *= self.method_calls()?;
            } else if self.skip("/") {
                value /= self.method_calls()?;
            } else {
                return Ok(value);
            }
        }
    }

    fn method_calls(&mut self) -> Result<f64, String> {
        let mut value = self.operand()?;
        while self.skip(".") {
            match self.next() {
                "saturating_add" => value += self.parenthesized()?,
                "saturating_mul" => value *= self.parenthesized()?,
                method => return Err(format!("cannot evaluate `.{method}`")),
            }
        }
        Ok(value)
    }

    fn operand(&mut self) -> Result<f64, String> {
        if self.file.word(self.at) == "(" {
            return self.parenthesized();
        }
        let mut path = vec![self.next()];
        while self.skip("::") {
            path.push(self.next());
        }
        match path[..] {
            [word] if word.starts_with(|c: char| c.is_ascii_digit()) => {
                word.replace('_', "").parse().map_err(|_| format!("cannot evaluate `{word}`"))
            }
            ["Duration", "from_secs"] => self.parenthesized(),
            ["Duration", "from_millis"] => Ok(self.parenthesized()? / 1_000.0),
            ["ceil"] => Ok(self.parenthesized()?.ceil()),
            ["chart", ref keys @ ..] => {
                self.values.chart_value(keys).ok_or(format!("the chart has no number at {keys:?}"))
            }
            [ref modules @ .., name] if self.depth == 0 => self.named_in_marker(modules, name),
            [name] if !name.contains(char::is_lowercase) => self.named_in_code(name),
            _ => Err(format!("cannot evaluate `{}`", path.join("::"))),
        }
    }

    fn named_in_marker(&self, modules: &[&str], name: &str) -> Result<f64, String> {
        let is_in_module = |file: &Source| {
            let module = file.path.trim_end_matches(".rs").trim_end_matches("/mod");
            module.split('/').collect::<Vec<_>>().ends_with(modules)
        };
        self.values.definition(name, is_in_module, self.depth)
    }

    /// Returns the constant of this file, or else the one that it must have imported.
    fn named_in_code(&self, name: &str) -> Result<f64, String> {
        let mut places = self.values.places.get(name).into_iter().flatten();
        let is_own = places.any(|(file, _)| file.path == self.file.path);
        self.values.definition(name, |file| !is_own || file.path == self.file.path, self.depth)
    }

    fn parenthesized(&mut self) -> Result<f64, String> {
        self.require("(")?;
        let value = self.shift()?;
        self.require(")")?;
        Ok(value)
    }

    fn next(&mut self) -> &'a str {
        self.at += 1;
        self.file.word(self.at - 1)
    }

    /// Consumes the next token if it is `word`, and returns whether it was.
    fn skip(&mut self, word: &str) -> bool {
        let is_next = self.file.word(self.at) == word;
        self.at += usize::from(is_next);
        is_next
    }

    fn require(&mut self, word: &str) -> Result<(), String> {
        if self.skip(word) { Ok(()) } else { Err(format!("expected `{word}`")) }
    }
}

pub(super) const MARKER: &str = "<!--=";
/// The characters of Markdown that can be attached to a figure.
const PUNCTUATION: [char; 4] = ['(', '[', '*', '`'];
const NUMERALS: [&str; 10] =
    ["one", "two", "three", "four", "five", "six", "seven", "eight", "nine", "ten"];
/// The longest chain of constants. It ends the evaluation of one that seems to name itself.
const DEPTH_MAX: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;

    const WAITS: &str = "const WAIT: Duration = Duration::from_secs(20);\n\
        const LONG: Duration = WAIT.saturating_mul(2).saturating_add(SHORT);\n\
        const CAPPED: Duration = WAIT.min(SHORT);\n\
        const CYCLE: u32 = CYCLE;\n\
        struct Options { ticks: u32 }\n\
        fn options() -> Options { Options { ticks: 1_024 } }\n\
        mod tests { const SHORT: u32 = 7; }";
    const LIMITS: &str = "const WAIT: Duration = Duration::from_secs(5 * 60);\n\
        const SHORT: Duration = Duration::from_millis(500);\n\
        settings! { bytes_max: usize = 16 << 20, \"bytes\", 1..=9; }";
    const CHART: &str = "seconds: 1\ncluster:\n  # seconds: 2\n  seconds: 60\nother:\n  port: 3\n";

    fn findings(text: &str) -> Vec<Finding> {
        let code = [Source::new("src/waits/mod.rs", WAITS), Source::new("src/limits.rs", LIMITS)];
        untrue(&Source::new("a.md", text), &Values::new(&code, CHART))
    }

    #[test]
    fn true_figures_pass() {
        let text = "**20\ns<!--=waits::WAIT-->**, (five minutes<!--=limits::WAIT-->),\n\
            | 40.5 s<!--=LONG--> | 41 s<!--=ceil(LONG)--> | 500 ms<!--=SHORT--> |\n\
            1,024<!--=ticks-->, 2^10<!--=ticks-->, 50%<!--=SHORT-->, 18 MiB<!--=bytes_max*9/8-->\n\
            [a minute<!--=chart::cluster::seconds--><!--=(1+2)*waits::WAIT-->](b.md)";
        let found = findings(text);
        assert!(found.is_empty(), "{found:?}");
    }

    #[test]
    fn untrue_and_unchecked_figures_are_found() {
        // Each row has a text, and a part of its finding.
        let rows = [
            ("21 s<!--=waits::WAIT-->", "this says 21, but `waits::WAIT` is 20"),
            ("20 ms<!--=waits::WAIT-->", "is 20"),
            ("16 KiB<!--=bytes_max-->", "is 16777216"),
            ("20 s<!--=waits::WAIT--><!--=chart::cluster::seconds-->", "is 60"),
            ("20 s<!--=WAIT-->", "ambiguous"),
            ("20 s<!--=RENAMED-->", "no definition"),
            ("20 s<!--=CAPPED-->", "no definition"),
            ("20 s<!--=CYCLE-->", "no definition"),
            ("20 s<!--=waits::WAIT-1-->", "cannot evaluate `-`"),
            ("3<!--=chart::cluster::port-->", "the chart has no number"),
            ("20 s <!--=waits::WAIT-->", "must directly follow"),
            ("some seconds<!--=waits::WAIT-->", "must directly follow"),
        ];
        for (text, wanted) in rows {
            let found = findings(&format!("# A\n{text}"));
            let [finding] = &found[..] else { panic!("{text}: {found:?}") };
            assert!(finding.line == 2 && finding.what.contains(wanted), "{text}: {finding:?}");
        }
    }
}
