//! The metrics of an instance with an anchor.
//!
//! They carry the name of the cluster instead of a member id, which changes in each recovery.
//!
//! An *anchor* is the external record through which instances find their cluster
//! (docs/design/anchor.md). A *recovery* replaces a dead cluster, and a *tie-break* lets one of two
//! voters go on alone.

use std::time::Duration;

use metrics::{Counter, Gauge, Unit, counter, describe_counter, describe_gauge, gauge};

use crate::sys::task::guarded;

/// A publisher of these metrics. Dropping it clears the gauges, so that no alert keeps firing.
#[derive(Debug)]
pub(super) struct AnchorMeter {
    cluster: String,
    /// The handles of the two gauges from the last `publish`, with which a drop clears them.
    waiting: Gauge,
    outage: Gauge,
}

impl AnchorMeter {
    pub(super) fn new(cluster: &str) -> Self {
        Self { cluster: cluster.to_owned(), waiting: Gauge::noop(), outage: Gauge::noop() }
    }

    /// Sets the gauges. `outage_remaining` is the time for which a leader that has lost its anchor
    /// can go on serving.
    ///
    /// All series are registered anew, because the exporter may have been installed since the last
    /// call.
    pub(super) fn publish(&mut self, waits_for_anchor: bool, outage_remaining: Option<Duration>) {
        guarded(|| self.set_series(waits_for_anchor, outage_remaining));
    }

    fn set_series(&mut self, waits_for_anchor: bool, outage_remaining: Option<Duration>) {
        describe_gauge!(OUTAGE, Unit::Seconds, "time left to serve without the anchor, or else 0");
        describe_gauge!(WAITING, Unit::Count, "1 while the anchor keeps the instance from serving");
        describe_counter!(RECOVERIES, Unit::Count, "automatic recoveries that this instance led");
        describe_counter!(TIE_BREAKS, Unit::Count, "ties of two voters that this instance won");
        self.waiting = gauge!(WAITING, "cluster" => self.cluster.clone());
        self.waiting.set(u8::from(waits_for_anchor));
        self.outage = gauge!(OUTAGE, "cluster" => self.cluster.clone());
        self.outage.set(outage_remaining.unwrap_or_default());
        // The counters must exist at 0, because a rate over a series misses the event that creates
        // it.
        self.tie_breaks().increment(0);
        for keeps_tree in [false, true] {
            self.recoveries(keeps_tree).increment(0);
        }
    }

    /// Counts a recovery. `keeps_tree` is whether it continues from a survivor's data.
    pub(super) fn count_recovery(&self, keeps_tree: bool) {
        guarded(|| self.recoveries(keeps_tree).increment(1));
    }

    pub(super) fn count_tie_break(&self) {
        guarded(|| self.tie_breaks().increment(1));
    }

    fn tie_breaks(&self) -> Counter {
        counter!(TIE_BREAKS, "cluster" => self.cluster.clone())
    }

    fn recoveries(&self, keeps_tree: bool) -> Counter {
        let origin = if keeps_tree { "survivor" } else { "empty" };
        counter!(RECOVERIES, "cluster" => self.cluster.clone(), "origin" => origin)
    }
}

impl Drop for AnchorMeter {
    fn drop(&mut self) {
        guarded(|| {
            self.waiting.set(0);
            self.outage.set(0);
        });
    }
}

const WAITING: &str = "quorate_waiting_for_anchor";
const OUTAGE: &str = "quorate_anchor_outage_remaining_seconds";
const RECOVERIES: &str = "quorate_recoveries_total";
const TIE_BREAKS: &str = "quorate_tie_breaks_total";
