//! The metrics of a host, which are counted as events occur and published once per second.
//! docs/observing.md describes them.
//!
//! Invariant: a request costs only a few additions here, and a drain of the node two clock reads.

mod peers;
#[cfg(feature = "tcp")]
mod placeholder;
mod series;

use std::{
    collections::{BTreeMap, VecDeque},
    thread,
    time::Duration,
};

use metrics::Histogram;

use self::series::Series;
#[cfg(feature = "tcp")]
pub(super) use self::{placeholder::PlaceholderMeter, series::Gauges};
use crate::{
    base::{id::NodeId, op::OpError},
    client::mailbox::Mailbox,
    core::{
        node::{Node, Output, Ready, Role, SnapshotWrite, Status, Write},
        request::{RequestError, SubmitError},
    },
    driver::{Link, SystemClock, Traffic, Transport},
    sys::task::Clock,
};

/// The metrics of one host.
#[derive(Debug)]
pub(super) struct Meter {
    series: Series,
    /// The time from a leader's write to its commit.
    commit: Histogram,
    /// The time of a drain that has applied entries.
    apply: Histogram,
    /// The last index and the start time of each uncommitted write of a leader.
    proposed: VecDeque<(u64, Duration)>,
    /// The number of responses by kind and outcome, indexed like [`KINDS`] and [`OUTCOMES`].
    responses: [[u64; OUTCOMES.len()]; KINDS.len()],
    watch_events: u64,
    /// The node's count of elections at the last drain.
    elections: u64,
    /// The number of requests that the host refused while the node waited for its disk, by reason.
    blocked_refusals: BTreeMap<&'static str, u64>,
    /// The transport's totals at the last publication.
    links: BTreeMap<NodeId, Link>,
    /// The number of requests refused because the inbox was full.
    overflows: u64,
    /// The number of ZooKeeper clients refused at a connection limit.
    #[cfg(feature = "zookeeper")]
    refused_clients: u64,
    next_publication: Duration,
}

impl Meter {
    /// Creates a meter. The transport's traffic so far belongs to an earlier host, and is skipped.
    pub(super) fn new(member: NodeId, transport: &dyn Transport) -> Self {
        series::describe();
        let mut series = Series::new(member);
        let traffic = transport.traffic();
        publish_inbound(&mut series, &traffic, Series::set_baseline);
        Self {
            commit: series.histogram("quorate_commit_seconds"),
            apply: series.histogram("quorate_apply_seconds"),
            series,
            proposed: VecDeque::new(),
            responses: Default::default(),
            watch_events: 0,
            elections: 0,
            blocked_refusals: BTreeMap::new(),
            links: traffic.peers,
            overflows: 0,
            #[cfg(feature = "zookeeper")]
            refused_clients: 0,
            next_publication: Duration::ZERO,
        }
    }

    /// Drains the node once, and records the metrics of the drain.
    pub(super) fn drain(
        &mut self,
        node: &mut Node,
        clock: &Clock,
        drain: impl FnOnce(&mut Node) -> Option<Ready>,
    ) -> Option<Ready> {
        let began = clock.now();
        let applied = node.applied_index();
        let last_index = node.last_index();
        // Events that several watches share are not in the outputs, so the node counts them.
        self.watch_events += node.take_shared_event_count();

        let ready = drain(node);

        if node.applied_index() > applied {
            self.apply.record(clock.now().saturating_sub(began));
        }
        self.time_election(node);
        self.time_commits(node, last_index, began);

        let ready = ready?;
        for output in &ready.outputs {
            self.count(output);
        }
        Some(ready)
    }

    /// Records the duration of an election that has ended since the last drain.
    fn time_election(&mut self, node: &Node) {
        if node.counts().elections > self.elections {
            self.elections = node.counts().elections;
            if let Some(time) = node.last_election_time() {
                self.series.histogram("quorate_election_seconds").record(time);
            }
        }
    }

    /// Records the duration of the leader's writes that have committed, and starts timing the
    /// entries after `last_index_before`, which the drain at `now` has appended.
    fn time_commits(&mut self, node: &Node, last_index_before: u64, now: Duration) {
        if !node.is_leader() {
            // Another leader may replace the uncommitted entries.
            self.proposed.clear();
            return;
        }

        let committed = node.committed_index();
        while let Some(&(index, proposed_at)) = self.proposed.front() {
            if index > committed {
                break;
            }
            self.commit.record(now.saturating_sub(proposed_at));
            self.proposed.pop_front();
        }

        if node.last_index() > last_index_before && self.proposed.len() < PROPOSED_MAX {
            self.proposed.push_back((node.last_index(), now));
        }
    }

    /// Counts requests that the host has refused with `error`, because the node was waiting for its
    /// disk and never saw them.
    pub(super) fn count_blocked_refusals(&mut self, error: &SubmitError, requests: usize) {
        // A node waits for its disk only if that is full or hangs.
        let reason = if *error == SubmitError::DiskFull { "disk_full" } else { "disk_hangs" };
        *self.blocked_refusals.entry(reason).or_default() += requests as u64;
    }

    /// Publishes the metrics if they are due.
    pub(super) fn publish(
        &mut self,
        now: Duration,
        node: &Node,
        transport: &dyn Transport,
        mailbox: &Mailbox,
    ) {
        if now >= self.next_publication {
            self.next_publication = now.saturating_add(INTERVAL);
            let status = node.status();
            self.publish_all(&status, node, transport, mailbox);
            self.publish_role(Some(role_label(status.role)));
        }
    }

    /// Publishes the metrics for the last time, because the node has ended or was stopped.
    pub(super) fn end(&mut self, node: &Node, transport: &dyn Transport, mailbox: &Mailbox) {
        if thread::panicking() {
            // The node's state may be inconsistent.
            return;
        }
        // A node that has ended no longer tracks its peers, so it is published as a follower, which
        // has no lags.
        let status = Status { role: Role::Follower, ..node.status() };
        self.publish_all(&status, node, transport, mailbox);
        if node.ended().is_some() {
            // The gauges keep their values, so that the failure stays visible.
            self.publish_role(Some(ENDED));
        } else {
            self.publish_role(None);
            // An orderly stop must not leave an alert firing.
            self.take_gauges().retire();
        }
    }

    /// Takes the gauges of the last publication, which keep their values until the caller retires
    /// them.
    pub(super) fn take_gauges(&mut self) -> series::Gauges {
        self.series.take_gauges()
    }

    /// Counts a response by its kind and outcome, or the events of a watch.
    fn count(&mut self, output: &Output) {
        let (kind, outcome) = match output {
            Output::Reply { result, .. } => (KIND_WRITE, outcome(result)),
            // A read of a missing znode counts as a success, as the same answer to `exists` does.
            Output::Read { result: Err(RequestError::Op(OpError::NoNode { .. })), .. } => {
                (KIND_READ, OUTCOME_OK)
            }
            Output::Read { result, .. } => (KIND_READ, outcome(result)),
            Output::Session { result, .. } => (KIND_SESSION, outcome(result)),
            Output::Events { events, .. } => {
                self.watch_events += events.len() as u64;
                return;
            }
            _ => return,
        };
        self.responses[kind][outcome] += 1;
    }

    fn publish_all(
        &mut self,
        status: &Status,
        node: &Node,
        transport: &dyn Transport,
        mailbox: &Mailbox,
    ) {
        // The histograms are registered again, because the exporter may have been installed after
        // the host was created.
        self.commit = self.series.histogram("quorate_commit_seconds");
        self.apply = self.series.histogram("quorate_apply_seconds");
        // Register these histograms before their first event. Their events are rare, and a query
        // for a rate would miss an event that also creates its series.
        for name in ["quorate_election_seconds", "quorate_snapshot_seconds"] {
            drop(self.series.histogram(name));
        }

        self.publish_consensus(status, node);
        self.publish_sizes(status);
        self.publish_requests(node, mailbox);

        let traffic = transport.traffic();
        publish_inbound(&mut self.series, &traffic, Series::counter);
        peers::publish_links(&mut self.series, &status.members, &self.links, &traffic.peers);
        self.links = traffic.peers;
    }

    /// Sets the gauge of the `current` role to 1 and all others to 0, and ends the publication.
    /// That retires the gauges that only the previous one had, such as those of a removed peer.
    fn publish_role(&mut self, current: Option<&str>) {
        for role in ROLES.into_iter().chain([ENDED]) {
            let is_current = u64::from(current == Some(role));
            self.series.gauge("quorate_role", &[("role", role)], is_current);
        }
        self.series.retire_others();
    }

    fn publish_consensus(&mut self, status: &Status, node: &Node) {
        let series = &mut self.series;
        let others = status.members.keys().filter(|id| **id != status.id).count();
        // Only a leader knows the progress of its peers.
        let is_leader = status.role == Role::Leader;
        // `synced` has the peers that have caught up.
        let behind = if is_leader { others.saturating_sub(status.synced.len()) as u64 } else { 0 };
        series.gauge("quorate_term", &[], status.term);
        series.gauge("quorate_has_leader", &[], status.leader.is_some().into());
        series.gauge("quorate_waiting", &[], status.waiting.is_some().into());
        series.gauge("quorate_members_behind", &[], behind);
        // A former leader publishes zeros, so that its last values do not linger.
        let lags =
            node.lags().into_iter().map(|(peer, lag)| (peer, if is_leader { lag } else { 0 }));
        peers::publish_lags(series, &status.members, lags);
        series.counter("quorate_elections_total", &[], node.counts().elections);
        for (cause, total) in &node.counts().leader_losses {
            series.counter("quorate_leader_losses_total", &[("cause", cause)], *total);
        }
        let voters = status.members.values().filter(|member| member.voter).count();
        series.gauge("quorate_voters", &[], voters as u64);
        for certificate in node.certificates() {
            let labels = [("port", certificate.port)];
            let ends_at = certificate.ends_at.as_secs();
            series.gauge("quorate_certificate_expiry_timestamp_seconds", &labels, ends_at);
            let renew_by = certificate.renew_by.as_secs();
            series.gauge("quorate_certificate_renewal_timestamp_seconds", &labels, renew_by);
        }
        series.counter("quorate_refused_frames_total", &[], status.refused_frames);
    }

    fn publish_sizes(&mut self, status: &Status) {
        let disk = &status.disk;
        for (name, value) in [
            ("quorate_znodes", status.znodes as u64),
            ("quorate_tree_bytes", status.tree_bytes),
            ("quorate_sessions", status.sessions as u64),
            ("quorate_watches", status.watches as u64),
            ("quorate_pending_requests", status.pending as u64),
            ("quorate_log_bytes", disk.log_bytes),
            ("quorate_snapshot_bytes", disk.snapshot_bytes),
            ("quorate_disk_full", disk.is_full.into()),
        ] {
            self.series.gauge(name, &[], value);
        }
        if let Some(free) = disk.free_bytes {
            self.series.gauge("quorate_disk_free_bytes", &[], free);
        }
    }

    fn publish_requests(&mut self, node: &Node, mailbox: &Mailbox) {
        self.overflows += mailbox.take_overflows();
        let series = &mut self.series;
        for (kind, totals) in KINDS.into_iter().zip(self.responses) {
            for (outcome, total) in OUTCOMES.into_iter().zip(totals) {
                let labels = [("kind", kind), ("outcome", outcome)];
                series.counter("quorate_requests_total", &labels, total);
            }
        }
        for (&reason, &refused) in &node.counts().refused {
            let total = refused + self.blocked_refusals.get(reason).unwrap_or(&0);
            series.counter("quorate_refusals_total", &[("reason", reason)], total);
        }
        let labels = [("reason", "inbox_full")];
        series.counter("quorate_refusals_total", &labels, self.overflows);
        series.counter("quorate_watch_events_total", &[], self.watch_events);
        #[cfg(feature = "zookeeper")]
        {
            self.refused_clients += mailbox.take_refused_clients();
            let labels = [("reason", "zookeeper_full")];
            series.counter("quorate_refused_connections_total", &labels, self.refused_clients);
        }
    }
}

/// Passes each counter of incoming traffic to `count`, which publishes it or sets its baseline.
fn publish_inbound(
    series: &mut Series,
    traffic: &Traffic,
    count: fn(&mut Series, &'static str, &[(&'static str, &str)], u64),
) {
    for (reason, total) in &traffic.refused {
        count(series, "quorate_refused_connections_total", &[("reason", reason)], *total);
    }
    count(series, "quorate_received_bytes_total", &[], traffic.received_bytes);
}

/// A timer for writes to the log.
#[derive(Debug)]
pub(super) struct DiskTimer {
    series: Box<Series>,
    clock: Clock,
    /// The duration of the writes of the current snapshot, without the pauses between them.
    snapshot_time: Duration,
}

impl DiskTimer {
    pub(super) fn new(member: NodeId) -> Self {
        Self {
            series: Box::new(Series::new(member)),
            clock: SystemClock::start().handle(),
            snapshot_time: Duration::ZERO,
        }
    }

    /// Performs a write, and records its duration if it includes an fsync or part of a snapshot.
    pub(super) fn time<E>(
        &mut self,
        write: &Write,
        persist: impl FnOnce() -> Result<(), E>,
    ) -> Result<(), E> {
        let began = self.clock.now();
        persist()?;
        let took = self.clock.now().saturating_sub(began);
        if !write.snapshot.is_empty() {
            self.count_snapshot(&write.snapshot, took);
        }
        if !write.entries.is_empty() || write.hard_state.is_some() {
            self.series.histogram("quorate_fsync_seconds").record(took);
        }
        Ok(())
    }

    /// Adds a write to the duration of its snapshot, and records the sum with the installation.
    fn count_snapshot(&mut self, steps: &[SnapshotWrite], took: Duration) {
        self.snapshot_time += took;
        for step in steps {
            if matches!(step, SnapshotWrite::Begin { .. }) {
                // Forget the time of any snapshot that was abandoned.
                self.snapshot_time = took;
            } else if matches!(step, SnapshotWrite::Install { .. }) {
                self.series.histogram("quorate_snapshot_seconds").record(self.snapshot_time);
            }
        }
    }
}

/// Returns the index of the result in [`OUTCOMES`].
fn outcome<T>(result: &Result<T, RequestError>) -> usize {
    match result {
        Ok(_) => OUTCOME_OK,
        Err(RequestError::Op(_)) => OUTCOME_REFUSED,
        Err(RequestError::Unknown(_)) => OUTCOME_UNKNOWN,
        Err(_) => OUTCOME_FAILED,
    }
}

fn role_label(role: Role) -> &'static str {
    match role {
        Role::Follower => ROLES[0],
        Role::PreCandidate | Role::Candidate => ROLES[1],
        Role::Leader => ROLES[2],
        Role::Learner => ROLES[3],
    }
}

const ROLES: [&str; 4] = ["follower", "candidate", "leader", "learner"];
/// The role of a member whose node has ended by itself.
const ENDED: &str = "ended";

/// The labels for the kinds of requests. The constants below are its indexes.
const KINDS: [&str; 3] = ["write", "read", "session"];
const KIND_WRITE: usize = 0;
const KIND_READ: usize = 1;
const KIND_SESSION: usize = 2;

/// The labels for the outcomes of requests. The constants below are its indexes.
const OUTCOMES: [&str; 4] = ["ok", "refused", "failed", "unknown"];
const OUTCOME_OK: usize = 0;
/// The state machine has rejected the request.
const OUTCOME_REFUSED: usize = 1;
/// The request was not applied, for lack of a leader or of time.
const OUTCOME_FAILED: usize = 2;
/// The request may or may not have been applied.
const OUTCOME_UNKNOWN: usize = 3;

/// The interval between publications.
const INTERVAL: Duration = Duration::from_secs(1);
/// The most writes whose commit is timed at once. Only a leader without a quorum has more
/// uncommitted writes.
const PROPOSED_MAX: usize = 1_024;
