//! The results of one scenario, and their targets.

use std::time::Duration;

use crate::{
    load::{Call, Load},
    recipe::Recipe,
};

pub(crate) struct Report {
    pub(crate) recipe: Recipe,
    /// The load that the recipe can serve.
    pub(crate) saturated: Load,
    /// By the multiple of that load that was offered, lowest first.
    pub(crate) loads: Vec<(f64, Load)>,
    /// Half of that load, right after the highest one was served.
    pub(crate) aftermath: Load,
}

impl Report {
    pub(crate) fn print(&self) {
        println!("{}: {}", self.recipe.name(), self.recipe.describe());
        println!(
            "  {:<10} {:>9} {:>10} {:>10} {:>8}",
            "load", "calls/s", "median", "p99", "in use"
        );
        self.print_row("saturated", &self.saturated);
        for (factor, load) in &self.loads {
            self.print_row(&format!("{factor}x"), load);
        }
        let recovery = self.recovery().map_or("not normal".to_owned(), |time| format!("{time:?}"));
        println!("  10x / peak: {:.2}; normal latency after: {recovery}", self.share_of_peak());
    }

    /// Describes the targets that were missed.
    pub(crate) fn misses(&self) -> Vec<String> {
        let mut misses = Vec::new();
        if self.share_of_peak() < SHARE_OF_PEAK_MIN {
            misses.push(format!("throughput at 10x is below {SHARE_OF_PEAK_MIN} of the peak"));
        }
        if self.recovery().is_none() {
            misses.push(format!("latency is not normal within {RECOVERY_MAX:?} of the burst"));
        }
        if self.share_in_use(&self.saturated).is_some_and(|share| share < IN_USE_MIN) {
            misses.push(format!("less than {IN_USE_MIN} of the permits are in use"));
        }
        misses
    }

    fn print_row(&self, name: &str, load: &Load) {
        let latency = |share| {
            percentile(load.calls.iter(), share).map_or(String::new(), |time| format!("{time:.1?}"))
        };
        let in_use = self.share_in_use(load).map(|share| format!("{:.0} %", 100.0 * share));
        let row = format!(
            "  {name:<10} {:>9.0} {:>10} {:>10} {:>8}",
            load.per_second,
            latency(0.5),
            latency(0.99),
            in_use.unwrap_or_default(),
        );
        println!("{}", row.trim_end());
    }

    /// Returns the throughput under the highest load, relative to the best under any.
    fn share_of_peak(&self) -> f64 {
        let rates = self.loads.iter().map(|(_, load)| load.per_second);
        let highest = rates.clone().next_back().unwrap_or(0.0);
        highest / rates.fold(self.saturated.per_second, f64::max)
    }

    /// Returns the time after the burst from which the median latency is at most twice that under
    /// the same load before it, plus a timer's resolution.
    fn recovery(&self) -> Option<Duration> {
        let (_, before) = self.loads.first()?;
        let normal = 2 * percentile(before.calls.iter(), 0.5)? + Duration::from_millis(1);
        let is_normal = |start: &Duration| {
            let bucket = *start..*start + BUCKET;
            let calls = self.aftermath.calls.iter().filter(|call| bucket.contains(&call.due));
            percentile(calls, 0.5).is_some_and(|median| median <= normal)
        };
        let starts = (0..).map(|number| BUCKET * number).take_while(|start| *start <= RECOVERY_MAX);
        let starts: Vec<_> = starts.collect();
        starts.into_iter().rev().take_while(is_normal).last()
    }

    fn share_in_use(&self, load: &Load) -> Option<f64> {
        let Recipe::Semaphore { limit } = self.recipe else { return None };
        Some(load.permits_in_use / f64::from(limit))
    }
}

fn percentile<'a>(calls: impl Iterator<Item = &'a Call>, share: f64) -> Option<Duration> {
    let mut latencies: Vec<_> = calls.map(|call| call.latency).collect();
    latencies.sort_unstable();
    latencies.get((latencies.len() as f64 * share) as usize).copied()
}

pub(crate) const RECOVERY_MAX: Duration = Duration::from_secs(2);
/// The calls that are due within this time share one median.
pub(crate) const BUCKET: Duration = Duration::from_millis(250);
const SHARE_OF_PEAK_MIN: f64 = 0.8;
/// Just below the range in docs/performance.md, so that a slowdown fails and noise does not.
const IN_USE_MIN: f64 = 0.75;
