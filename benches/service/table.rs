//! The results and their targets.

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
}

impl Row {
    pub(crate) fn meets_target(&self) -> bool {
        match *self {
            Self::Growth { base_us, scaled_us } => scaled_us / base_us <= RATIO_MAX,
            Self::Idle { loaded, .. } => loaded < IDLE_SHARE_MAX,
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
        Err(_) => Default::default(),
    };
    let verdict = match result {
        Ok(row) if row.meets_target() => "ok".to_owned(),
        Ok(_) => "MISSED".to_owned(),
        Err(error) => format!("FAILED: {error}"),
    };
    print_line(scenario.name(), access, cells, &verdict);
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
    println!("\nCPU time of the process, with N = {base} (base) and N = {scaled} (scaled):");
    for scenario in scenarios {
        println!("{:<15} {}", scenario.name(), scenario.describe(scale));
    }
}

const RATIO_MAX: f64 = 1.5;
const IDLE_SHARE_MAX: f64 = 0.02;
