//! The metrics of a `Member` while it has no node.
//!
//! Without these, a member that cannot join its cluster would publish nothing, and trigger no
//! alert.

use std::time::Duration;

use super::{
    INTERVAL,
    series::{self, Gauges, Series},
};

/// A publisher of the series with the label `member="none"`. Dropping it retires them.
#[derive(Debug)]
pub(in crate::driver) struct PlaceholderMeter {
    series: Series,
    /// The gauges of the previous node, which show that it has ended until it is replaced.
    previous: Gauges,
    next_publication: Duration,
}

impl PlaceholderMeter {
    /// Creates a meter that first publishes one interval after `now`, so that a member that gets
    /// its node promptly creates no additional series.
    pub(in crate::driver) fn new(now: Duration, previous: Option<Gauges>) -> Self {
        Self {
            series: Series::new(NO_MEMBER),
            previous: previous.unwrap_or_default(),
            next_publication: now.saturating_add(INTERVAL),
        }
    }

    /// Publishes the series if they are due.
    pub(in crate::driver) fn publish(&mut self, now: Duration) {
        if now < self.next_publication {
            return;
        }
        self.next_publication = now.saturating_add(INTERVAL);
        // The metrics are described again, because the exporter may have been installed since the
        // last publication.
        series::describe();
        self.series.gauge("quorate_has_leader", &[], 0);
        self.series.gauge("quorate_waiting", &[], 1);
        // This ends the publication. `take_gauges`, which `drop` calls, returns only the gauges of
        // a publication that has ended.
        self.series.retire_others();
    }

    /// Retires the gauges of the previous node, because it was replaced or the member was stopped.
    pub(in crate::driver) fn retire_previous(&mut self) {
        self.previous.retire();
    }
}

impl Drop for PlaceholderMeter {
    fn drop(&mut self) {
        self.series.take_gauges().retire();
    }
}

/// The `member` label of an instance that has no member id.
const NO_MEMBER: &str = "none";
