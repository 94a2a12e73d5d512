//! The exact values of metrics, in virtual time. `tests/metrics.rs` has those of real members.

use std::collections::BTreeMap;

use metrics::{
    Counter, CounterFn, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder,
    SharedString, Unit,
};

use super::*;
use crate::core::node::{SnapshotWrite, Write};

/// The interval between publications.
const INTERVAL: Duration = Duration::from_secs(1);

/// A recorder whose keys are the name of a series and the values of its labels.
#[derive(Default)]
struct Recording(Mutex<BTreeMap<String, Arc<Samples>>>);

/// The increments of a counter, the latest value of a gauge, or the samples of a histogram.
#[derive(Default)]
struct Samples(Mutex<Vec<f64>>);

impl Recording {
    fn register(&self, key: &Key) -> Arc<Samples> {
        let labels = Vec::from_iter(key.labels().map(metrics::Label::value));
        let key = format!("{} {}", key.name(), labels.join(" "));
        Arc::clone(self.0.lock().unwrap().entry(key).or_default())
    }

    /// Returns the samples of the series `quorate_{name}` of `member`. `labels` has the values of
    /// its other labels, separated by spaces.
    fn samples(&self, name: &str, member: u64, labels: &str) -> Vec<f64> {
        let key = format!("quorate_{name} {member} {labels}");
        self.0.lock().unwrap()[key.trim_end()].0.lock().unwrap().clone()
    }

    /// Returns the value of a counter or a gauge, which is the sum of its samples.
    fn value(&self, name: &str, member: u64, labels: &str) -> f64 {
        self.samples(name, member, labels).iter().sum()
    }
}

impl Recorder for Recording {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.register(key))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::from_arc(self.register(key))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::from_arc(self.register(key))
    }
}

impl CounterFn for Samples {
    fn increment(&self, by: u64) {
        self.record(by as f64);
    }

    fn absolute(&self, value: u64) {
        self.set(value as f64);
    }
}

impl GaugeFn for Samples {
    fn increment(&self, by: f64) {
        self.record(by);
    }

    fn decrement(&self, by: f64) {
        self.record(-by);
    }

    fn set(&self, value: f64) {
        *self.0.lock().unwrap() = vec![value];
    }
}

impl HistogramFn for Samples {
    fn record(&self, value: f64) {
        self.0.lock().unwrap().push(value);
    }
}

#[test]
fn the_metrics_follow_a_slow_commit_a_removal_and_the_end_of_each_member() {
    let recording = Recording::default();
    let _guard = metrics::set_default_local_recorder(&recording);
    let mut testbed = Testbed::unturned(|config| config).ready();
    // The crash of the first leader causes an election, and leaves a quorum that needs both others.
    let absent = testbed.leader();
    testbed.hosts[absent as usize - 1] = None;
    let leader = testbed.leader();
    // The ids are 1, 2 and 3, so this is the third.
    let follower = 1 + 2 + 3 - absent - leader;
    testbed.run(Duration::from_millis(100));
    assert_eq!(recording.samples("election_seconds", leader, "").len(), 1);

    // The commit waits for a follower that stalls for 30 ms.
    let commits_before = recording.samples("commit_seconds", leader, "").len();
    let stalled = testbed.hosts[follower as usize - 1].take();
    let write = testbed.client(leader).set(&Path::root(), "new", None);
    testbed.run(Duration::from_millis(30));
    testbed.hosts[follower as usize - 1] = stalled;
    testbed.wait(write).expect("written");
    assert_eq!(recording.samples("commit_seconds", leader, "")[commits_before..], [0.03]);
    assert!(recording.samples("commit_seconds", follower, "").is_empty());

    testbed.run(INTERVAL);
    assert_eq!(recording.value("requests_total", leader, "write ok"), 1.0);
    assert_eq!(recording.value("members_behind", leader, ""), 1.0);
    assert!(recording.value("lag_entries", leader, &absent.to_string()) > 0.0);
    // The gauges of a member that was stopped must trigger no alert. They are set to 0, or to NaN
    // if 0 would indicate a problem.
    assert!(recording.value("has_leader", absent, "").is_nan());
    assert_eq!(recording.value("term", absent, ""), 0.0);

    testbed.wait(testbed.client(leader).remove(id(absent))).expect("removed");
    testbed.run(INTERVAL);
    assert_eq!(recording.value("lag_entries", leader, &absent.to_string()), 0.0);

    // The end of a member publishes its last counts at once. The test counts one refused ZooKeeper
    // client, and then ends the node as if an invariant were violated.
    testbed.host(leader).inbox().mailbox.count_refused_client();
    testbed.host(leader).node_mut().end_with_violation("a gap".to_owned());
    testbed.step();
    assert_eq!(recording.value("role", leader, "ended"), 1.0);
    assert_eq!(recording.value("refused_connections_total", leader, "zookeeper_full"), 1.0);
}

#[test]
fn a_snapshot_is_timed_once_when_it_is_installed() {
    let recording = Recording::default();
    let _guard = metrics::set_default_local_recorder(&recording);
    let mut timer = DiskTimer::new(id(1));
    for step in [
        SnapshotWrite::Begin { index: 1, term: 1 },
        SnapshotWrite::Install { index: 1, term: 1, reset_log: false },
    ] {
        let write = Write { snapshot: vec![step], ..Write::default() };
        assert_eq!(timer.time(&write, || Ok::<(), ()>(())), Ok(()));
    }
    assert_eq!(recording.samples("snapshot_seconds", 1, "").len(), 1);
}

#[test]
fn a_write_that_a_deposed_leader_has_lost_is_not_timed_as_a_commit() {
    let recording = Recording::default();
    let _guard = metrics::set_default_local_recorder(&recording);
    let mut testbed = Testbed::unturned(|config| config).ready();
    let deposed = testbed.leader();
    testbed.board.isolate(id(deposed));
    let commits = recording.samples("commit_seconds", deposed, "");
    let _lost = testbed.client(deposed).set(&Path::root(), "lost", None);
    // In this time the others elect a leader, whose entries replace the lost write.
    testbed.run(Duration::from_millis(400));
    testbed.board.heal();
    testbed.run(Duration::from_millis(100));
    assert_eq!(recording.samples("commit_seconds", deposed, ""), commits);
}
