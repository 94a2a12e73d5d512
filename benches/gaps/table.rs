//! The results of the cases, as a table.

use fixtures::bench::measure::median;

use crate::scenarios::Case;

/// The results of one case.
pub(crate) struct Row {
    case: &'static Case,
    /// The figure of each round, for quorate and for the reference.
    pub(crate) figures: [Vec<f64>; 2],
}

impl Row {
    pub(crate) fn new(case: &'static Case) -> Self {
        Self { case, figures: Default::default() }
    }

    pub(crate) fn print(&self, scenario: &str) {
        let Case { name, unit, reference, aim, .. } = *self.case;
        let [ours, theirs] = self.medians().map(three_digits);
        let ratio = self.ratio();
        let rounds = self.figures[0].iter().zip(&self.figures[1]);
        let ratios = rounds.map(|(ours, theirs)| theirs / ours);
        let lowest = ratios.clone().fold(f64::INFINITY, f64::min);
        let highest = ratios.fold(0.0, f64::max);
        let verdict = if ratio < aim { " missed" } else { "" };
        println!(
            "{scenario:<12} {name:<33} {unit:<8} {ours:>7} {theirs:>7} {reference:<15} \
             {ratio:>5.2} {lowest:>5.2} {highest:>5.2} {aim:>5.2}{verdict}"
        );
    }

    /// Describes the violation of the case's limit, if there is one.
    pub(crate) fn violation(&self) -> Option<String> {
        let Case { name, reference, limit, .. } = *self.case;
        let ratio = self.ratio();
        (ratio < limit).then(|| format!("{name} over {reference} is {ratio:.2}, below {limit}"))
    }

    /// Returns quorate's speed over that of the reference.
    fn ratio(&self) -> f64 {
        let [ours, theirs] = self.medians();
        theirs / ours
    }

    fn medians(&self) -> [f64; 2] {
        self.figures.each_ref().map(|figures| median(figures))
    }
}

pub(crate) fn print_header() {
    println!(
        "{:<12} {:<33} {:<8} {:>7} {:>7} {:<15} {:>5} {:>5} {:>5} {:>5}",
        "scenario", "case", "unit", "quorate", "other", "reference", "ratio", "min", "max", "aim"
    );
}

fn three_digits(figure: f64) -> String {
    let decimals = [100.0, 10.0, 1.0].iter().filter(|&&bound| figure < bound).count();
    format!("{figure:.decimals$}")
}
