//! The results and their targets.

use std::time::Duration;

use crate::{
    Access, Outcome,
    scenarios::{SIZES, Scale, Scenario},
};

/// The result of one scenario.
pub(crate) enum Row {
    /// CPU time per operation at 1x and at 10x, in microseconds.
    Growth { base_us: f64, scaled_us: f64 },
    /// Shares of one core, without and with the idle locks.
    Idle { baseline: f64, loaded: f64 },
    /// The latency of one write, and of an acquisition with its release, in microseconds.
    Writes { write_us: f64, claim_us: f64 },
    /// Watch events per release, at 1x and at 10x the waiters.
    Wakeups { base: f64, scaled: f64 },
    /// The effect of one more client on the partitions.
    Join { time: Duration, moves: usize, minimum: usize },
    /// Writes per second through a `Session` and through a `Service`.
    Throughput { sets: f64, puts: f64 },
}

impl Row {
    pub(crate) fn meets_target(&self) -> bool {
        match *self {
            Self::Growth { base_us, scaled_us } => scaled_us / base_us <= RATIO_MAX,
            Self::Idle { loaded, .. } => loaded < IDLE_SHARE_MAX,
            Self::Writes { write_us, claim_us } => claim_us / write_us <= WRITES_MAX,
            Self::Wakeups { base, scaled } => scaled / base <= RATIO_MAX,
            Self::Join { time, moves, minimum } => {
                time <= SETTLE_TIME_MAX && moves as f64 / minimum as f64 <= MOVES_MAX
            }
            Self::Throughput { sets, puts } => puts / sets >= THROUGHPUT_MIN,
        }
    }
}

pub(crate) fn print_header() {
    print_line("scenario", "client", ["base", "scaled", "ratio", "target"].map(String::from), "");
}

pub(crate) fn print_row(scenario: Scenario, access: Access, result: &Outcome<Row>) {
    let access = match access {
        Access::Member => "member",
        Access::Remote => "remote",
    };
    let cells = match *result {
        Ok(Row::Growth { base_us, scaled_us }) => [
            format!("{base_us:.2} us"),
            format!("{scaled_us:.2} us"),
            format!("{:.2}", scaled_us / base_us),
            format!("<= {RATIO_MAX}"),
        ],
        Ok(Row::Idle { baseline, loaded }) => [
            format!("{:.2} %", 100.0 * baseline),
            format!("{:.2} %", 100.0 * loaded),
            String::new(),
            format!("< {} %", 100.0 * IDLE_SHARE_MAX),
        ],
        Ok(Row::Writes { write_us, claim_us }) => [
            format!("{write_us:.0} us"),
            format!("{claim_us:.0} us"),
            format!("{:.2}", claim_us / write_us),
            format!("<= {WRITES_MAX}"),
        ],
        Ok(Row::Wakeups { base, scaled }) => [
            format!("{base:.2}"),
            format!("{scaled:.2}"),
            format!("{:.2}", scaled / base),
            format!("<= {RATIO_MAX}"),
        ],
        Ok(Row::Join { moves, minimum, .. }) => [
            format!("{minimum} moves"),
            format!("{moves} moves"),
            format!("{:.2}", moves as f64 / minimum as f64),
            format!("<= {MOVES_MAX}"),
        ],
        Ok(Row::Throughput { sets, puts }) => [
            format!("{sets:.0} /s"),
            format!("{puts:.0} /s"),
            format!("{:.2}", puts / sets),
            format!(">= {THROUGHPUT_MIN}"),
        ],
        Err(_) => Default::default(),
    };
    let mut verdict = match result {
        Ok(row) if row.meets_target() => "ok".to_owned(),
        Ok(_) => "MISSED".to_owned(),
        Err(error) => format!("FAILED: {error}"),
    };
    if let Ok(Row::Join { time, .. }) = result {
        verdict += &format!(", settled in {time:.2?} (<= {SETTLE_TIME_MAX:?})");
    }
    print_line(&scenario.name(), access, cells, &verdict);
}

fn print_line(scenario: &str, access: &str, cells: [String; 4], verdict: &str) {
    let [base, scaled, ratio, target] = cells;
    let line = format!(
        "{scenario:<15} {access:<7} {base:>11} {scaled:>11} {ratio:>6} {target:>7}  {verdict}"
    );
    println!("{}", line.trim_end());
}

pub(crate) fn print_legend(scenarios: &[Scenario], scale: Scale) {
    let [base, scaled] = SIZES.map(|size| scale.of(size));
    println!(
        "\nUnless noted, CPU time of the process, with N = {base} (base) and N = {scaled} (scaled):"
    );
    for scenario in scenarios {
        println!("{:<15} {}", scenario.name(), scenario.describe(scale));
    }
}

const RATIO_MAX: f64 = 1.5;
const IDLE_SHARE_MAX: f64 = 0.02;
const WRITES_MAX: f64 = 2.5;
const MOVES_MAX: f64 = 1.1;
const SETTLE_TIME_MAX: Duration = Duration::from_secs(5);
const THROUGHPUT_MIN: f64 = 0.85;
