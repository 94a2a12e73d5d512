//! Benchmark results, as a table and as JSON.

use std::{fmt::Write as _, fs, io, path::Path};

use super::measure::json_number;

/// One row of the table.
#[derive(Debug)]
pub struct Row {
    /// The name of the scenario.
    pub scenario: &'static str,
    /// The kind of log that was used.
    pub storage: &'static str,
    /// The number of concurrent requests.
    pub in_flight: usize,
    /// The throughput.
    pub ops_per_s: f64,
    /// The median latency.
    pub p50_us: f64,
    /// The 99th percentile of the latency.
    pub p99_us: f64,
    /// The CPU time of the threads of all nodes.
    pub cpu_us_per_op: f64,
    /// The CPU time of the client threads.
    pub client_cpu_us_per_op: f64,
    /// Operations per second divided by those of `ratio_to`.
    pub ratio: Option<f64>,
    /// The scenario that this one is compared with.
    pub ratio_to: &'static str,
}

/// Prints the table header.
pub fn head() {
    println!(
        "{:<18} {:<7} {:>9} {:>12} {:>9} {:>9} {:>10} {:>11}  ratio",
        "scenario", "storage", "in flight", "ops/s", "p50 us", "p99 us", "cpu us/op", "client cpu"
    );
}

impl Row {
    /// Prints this row.
    pub fn print(&self) {
        let ratio = match self.ratio {
            Some(ratio) => format!("{ratio:.2} of {}", self.ratio_to),
            None => String::new(),
        };
        println!(
            "{:<18} {:<7} {:>9} {:>12.0} {:>9.1} {:>9.1} {:>10.2} {:>11.2}  {ratio}",
            self.scenario,
            self.storage,
            self.in_flight,
            self.ops_per_s,
            self.p50_us,
            self.p99_us,
            self.cpu_us_per_op,
            self.client_cpu_us_per_op
        );
    }

    fn json(&self, bench: &str) -> String {
        let mut out = String::new();
        let _ = write!(
            out,
            "{{\"bench\":\"{}\",\"scenario\":\"{}\",\"storage\":\"{}\",\"in_flight\":{},\
             \"ops_per_s\":{},\"p50_us\":{},\"p99_us\":{},\"cpu_us_per_op\":{},\"ratio\":{},\
             \"ratio_to\":\"{}\"}}",
            bench,
            self.scenario,
            self.storage,
            self.in_flight,
            json_number(self.ops_per_s),
            json_number(self.p50_us),
            json_number(self.p99_us),
            json_number(self.cpu_us_per_op),
            self.ratio.map_or("null".to_string(), json_number),
            self.ratio_to
        );
        out
    }
}

/// Writes the rows as a JSON array.
pub fn write_json(path: &Path, bench: &str, rows: &[Row]) -> io::Result<()> {
    let rows: Vec<String> = rows.iter().map(|row| row.json(bench)).collect();
    fs::write(path, format!("[\n{}\n]\n", rows.join(",\n")))
}
