//! The names, labels and units of the metrics, and their publication to the application's exporter.
//!
//! A *series* is one metric with one set of labels. The *facade* is the crate `metrics`, which
//! passes values on to the exporter. A *publication* is one round in which a host sets all of its
//! gauges.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
};

use metrics::{Histogram, Key, Label, Level, Metadata, Unit, with_recorder};

/// The series of one member.
#[derive(Debug)]
pub(super) struct Series {
    /// The label that all of its series have.
    member: Label,
    /// The total of each counter at its last publication.
    published: BTreeMap<Key, u64>,
    /// The gauges of the current publication. `gauges_before` has those of the previous one.
    gauges: BTreeSet<Key>,
    gauges_before: BTreeSet<Key>,
}

/// Gauges that keep their last values until they are retired. They can outlive their host, and then
/// show that its node has ended until the node is replaced.
#[derive(Debug, Default)]
pub(in crate::driver) struct Gauges(BTreeSet<Key>);

impl Gauges {
    pub(super) fn retire(&mut self) {
        for key in mem::take(&mut self.0) {
            retire(&key);
        }
    }
}

/// Sets a gauge to a value that triggers no alert, because the facade cannot delete a series.
///
/// That value is 0, unless 0 indicates a problem. Then it is NaN, which fails every comparison.
fn retire(key: &Key) {
    let value = if UNHEALTHY_AT_ZERO.contains(&key.name()) { f64::NAN } else { 0.0 };
    with_recorder(|recorder| recorder.register_gauge(key, &METADATA).set(value));
}

impl Series {
    pub(super) fn new(member: impl ToString) -> Self {
        Self {
            member: Label::new("member", member.to_string()),
            published: BTreeMap::new(),
            gauges: BTreeSet::new(),
            gauges_before: BTreeSet::new(),
        }
    }

    /// Registers a histogram with the current exporter, and returns its handle.
    pub(super) fn histogram(&self, name: &'static str) -> Histogram {
        let key = self.key(name, &[]);
        with_recorder(|recorder| recorder.register_histogram(&key, &METADATA))
    }

    /// Sets a gauge as part of the current publication.
    pub(super) fn gauge(
        &mut self,
        name: &'static str,
        labels: &[(&'static str, &str)],
        value: u64,
    ) {
        let key = self.key(name, labels);
        with_recorder(|recorder| recorder.register_gauge(&key, &METADATA).set(value as f64));
        self.gauges.insert(key);
    }

    /// Ends a publication, and retires the gauges that were only part of the previous one, such as
    /// those of a removed peer.
    pub(super) fn retire_others(&mut self) {
        for key in self.gauges_before.difference(&self.gauges) {
            retire(key);
        }
        self.gauges_before = mem::take(&mut self.gauges);
    }

    /// Takes the gauges of the last publication.
    pub(super) fn take_gauges(&mut self) -> Gauges {
        Gauges(mem::take(&mut self.gauges_before))
    }

    /// Adds `value` to a counter.
    pub(super) fn increment(
        &self,
        name: &'static str,
        labels: &[(&'static str, &str)],
        value: u64,
    ) {
        let key = self.key(name, labels);
        with_recorder(|recorder| recorder.register_counter(&key, &METADATA).increment(value));
    }

    /// Adds the increase of `total` since the last call. The counter thus stays monotonic even if a
    /// member is reopened in the same process.
    pub(super) fn counter(
        &mut self,
        name: &'static str,
        labels: &[(&'static str, &str)],
        total: u64,
    ) {
        let key = self.key(name, labels);
        let counter = with_recorder(|recorder| recorder.register_counter(&key, &METADATA));
        let before = self.published.insert(key, total).unwrap_or(0);
        counter.increment(total.saturating_sub(before));
    }

    /// Sets the baseline of a counter, so that only later increases are published. A transport's
    /// totals may include the traffic of an earlier host.
    pub(super) fn set_baseline(
        &mut self,
        name: &'static str,
        labels: &[(&'static str, &str)],
        total: u64,
    ) {
        let key = self.key(name, labels);
        self.published.insert(key, total);
    }

    fn key(&self, name: &'static str, labels: &[(&'static str, &str)]) -> Key {
        let labels = labels.iter().map(|(label, value)| Label::new(*label, value.to_string()));
        Key::from_parts(name, [self.member.clone()].into_iter().chain(labels).collect::<Vec<_>>())
    }
}

/// Describes the metrics to the exporter. docs/observing.md lists the same names.
pub(super) fn describe() {
    with_recorder(|recorder| {
        for (name, unit, description) in GAUGES {
            recorder.describe_gauge(name.into(), Some(unit), description.into());
        }
        for (name, unit, description) in COUNTERS {
            recorder.describe_counter(name.into(), Some(unit), description.into());
        }
        for (name, unit, description) in HISTOGRAMS {
            recorder.describe_histogram(name.into(), Some(unit), description.into());
        }
    });
}

/// The gauges for which 0 would trigger an alert.
const UNHEALTHY_AT_ZERO: [&str; 5] = [
    "quorate_certificate_expiry_timestamp_seconds",
    "quorate_certificate_renewal_timestamp_seconds",
    "quorate_has_leader",
    "quorate_disk_free_bytes",
    "quorate_peer_connected",
];

const GAUGES: [(&str, Unit, &str); 19] = [
    ("quorate_voters", Unit::Count, "number of voters in the cluster"),
    ("quorate_certificate_expiry_timestamp_seconds", Unit::Seconds, "when a certificate expires"),
    ("quorate_certificate_renewal_timestamp_seconds", Unit::Seconds, "when its renewal is overdue"),
    ("quorate_role", Unit::Count, "1 for the role that the member has, 0 for the others"),
    ("quorate_term", Unit::Count, "the latest term that the member has seen"),
    ("quorate_has_leader", Unit::Count, "1 while a leader is known"),
    ("quorate_waiting", Unit::Count, "1 while the member is waiting to take part in the cluster"),
    ("quorate_members_behind", Unit::Count, "members that lag behind this leader"),
    ("quorate_lag_entries", Unit::Count, "entries that a peer has not acknowledged to its leader"),
    ("quorate_znodes", Unit::Count, "number of znodes"),
    ("quorate_tree_bytes", Unit::Bytes, "size of the paths and data of all znodes"),
    ("quorate_sessions", Unit::Count, "number of sessions in the cluster"),
    ("quorate_watches", Unit::Count, "watches at this member"),
    ("quorate_pending_requests", Unit::Count, "requests in flight"),
    ("quorate_log_bytes", Unit::Bytes, "size of the log segments on disk"),
    ("quorate_snapshot_bytes", Unit::Bytes, "size of the snapshots on disk"),
    ("quorate_disk_free_bytes", Unit::Bytes, "free disk space"),
    ("quorate_disk_full", Unit::Count, "1 while writes that grow the tree are refused"),
    ("quorate_peer_connected", Unit::Count, "1 while the peer is connected"),
];

const COUNTERS: [(&str, Unit, &str); 11] = [
    ("quorate_leader_losses_total", Unit::Count, "leaders that the member has lost"),
    ("quorate_elections_total", Unit::Count, "terms in which the member has seen a leader"),
    ("quorate_requests_total", Unit::Count, "requests that were answered"),
    ("quorate_refusals_total", Unit::Count, "requests that were refused on submission"),
    ("quorate_watch_events_total", Unit::Count, "events delivered to watches"),
    ("quorate_refused_frames_total", Unit::Count, "frames of peers that were refused"),
    ("quorate_connection_failures_total", Unit::Count, "connections that failed or ended"),
    ("quorate_refused_connections_total", Unit::Count, "connections that were refused"),
    ("quorate_dropped_frames_total", Unit::Count, "frames that did not reach the peer"),
    ("quorate_sent_bytes_total", Unit::Bytes, "bytes of frames sent to the peer"),
    ("quorate_received_bytes_total", Unit::Bytes, "bytes of frames received from peers"),
];

const HISTOGRAMS: [(&str, Unit, &str); 5] = [
    ("quorate_election_seconds", Unit::Seconds, "time from the loss of a leader to the next one"),
    ("quorate_snapshot_seconds", Unit::Seconds, "total duration of the writes of a snapshot"),
    ("quorate_fsync_seconds", Unit::Seconds, "duration of a log write and its fsync"),
    ("quorate_commit_seconds", Unit::Seconds, "time from a leader's write to its commit"),
    ("quorate_apply_seconds", Unit::Seconds, "time to apply entries and build responses"),
];

/// The origin of all series, which the facade requires.
static METADATA: Metadata<'static> = Metadata::new("quorate", Level::INFO, Some(module_path!()));
