//! Metrics with the names, types and units of ZooKeeper's `PrometheusMetricsProvider`.
//!
//! They keep existing dashboards working. Most come from the output of `mntr`, ZooKeeper's
//! monitoring command, whose lines are `zk_NAME`, a tab and the value.

use std::fmt::Write as _;

use metrics_exporter_prometheus::formatting::write_type_line;

/// Converts the response to `mntr`, and the timings among the member's `native` metrics.
pub(super) fn render(mntr: &str, native: &str) -> String {
    let mut text = String::new();
    for (name, value) in mntr.lines().filter_map(number) {
        // `mntr` reports a summary as `cnt_NAME` and `sum_NAME`.
        if let Some(summary) = name.strip_prefix("cnt_") {
            write_type_line(&mut text, summary, None, None, "summary");
            let _ = writeln!(text, "{summary}_count {value}");
        } else if let Some(summary) = name.strip_prefix("sum_") {
            // It follows its count, which has declared the type.
            let _ = writeln!(text, "{summary}_sum {value}");
        } else {
            let kind = if COUNTERS.contains(&name) { "counter" } else { "gauge" };
            write_type_line(&mut text, name, None, None, kind);
            let _ = writeln!(text, "{name} {value}");
        }
    }
    for (summary, count, seconds) in TIMINGS {
        write_type_line(&mut text, summary, None, None, "summary");
        let _ = writeln!(text, "{summary}_count {}", total(native, count));
        let _ = writeln!(text, "{summary}_sum {:.3}", total(native, seconds) * 1_000.0);
    }
    text
}

/// Returns the name and the value in a line of `mntr`, if the value is a number.
fn number(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.strip_prefix("zk_")?.split_once('\t')?;
    value.parse::<f64>().ok()?;
    Some((name, value))
}

/// Adds up the series of a metric. A server has one for each member id that it has had.
fn total(native: &str, name: &str) -> f64 {
    let value = |line: &str| {
        let (_labels, value) = line.strip_prefix(name)?.strip_prefix('{')?.rsplit_once(' ')?;
        value.parse::<f64>().ok()
    };
    // `sum` would give -0 for no series.
    native.lines().filter_map(value).fold(0.0, |total, value| total + value)
}

/// The values of `mntr` that ZooKeeper exports as counters. All others are gauges.
const COUNTERS: [&str; 2] = ["bytes_received_count", "connection_rejected"];

/// Summaries in milliseconds, each with the native metrics for its count and its sum.
const TIMINGS: [(&str, &str, &str); 3] = [
    ("election_time", "quorate_elections_total", "quorate_election_seconds_sum"),
    ("fsynctime", "quorate_fsync_seconds_count", "quorate_fsync_seconds_sum"),
    ("snapshottime", "quorate_snapshot_seconds_count", "quorate_snapshot_seconds_sum"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timings_are_in_milliseconds_and_cover_all_member_ids() {
        let native = "quorate_fsync_seconds_sum{member=\"1\"} 0.25\n\
            quorate_fsync_seconds_sum{member=\"2\"} 1\n";
        let text = render("", native);
        // The sum is 0.25 s plus 1 s. A metric without any series counts as 0.
        assert!(text.contains("\nfsynctime_sum 1250.000\n"), "{text}");
        assert!(text.contains("\nsnapshottime_count 0\n"), "{text}");
    }
}
