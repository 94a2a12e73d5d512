//! The metrics of a host, which are counted as events occur and published once per second.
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
    client::mailbox::Mailbox,
    driver::{Link, SystemClock, Traffic, Transport},
    id::NodeId,
    node::{Node, Output, Ready, RequestError, Role, SnapshotWrite, Status, SubmitError, Write},
    op::OpError,
    task::Clock,
};

/// The metrics of one host.
#[derive(Debug)]
pub(super) struct Meter {
    series: Series,
    commit: Histogram,
    apply: Histogram,
    /// The last index and the start time of each uncommitted write of a leader.
    proposed: VecDeque<(u64, Duration)>,
    /// By kind and outcome, in the order of [`KINDS`] and [`OUTCOMES`].
    answers: [[u64; OUTCOMES.len()]; KINDS.len()],
    watch_events: u64,
    /// The node's count of elections at the last drain.
    elections: u64,
    /// The number of requests that were refused while the node was blocked, by reason.
    gave_up: BTreeMap<&'static str, u64>,
    /// The transport's totals at the last publication.
    links: BTreeMap<NodeId, Link>,
    /// The number of requests refused because the inbox was full.
    overflows: u64,
    /// The number of ZooKeeper clients refused at a connection limit.
    #[cfg(feature = "zookeeper")]
    refused_clients: u64,
    publishes_at: Duration,
}

impl Meter {
    /// Creates a meter. The transport's traffic so far belongs to an earlier host, and is skipped.
    pub(super) fn new(member: NodeId, transport: &dyn Transport) -> Self {
        series::describe();
        let mut series = Series::new(member);
        let traffic = transport.traffic();
        publish_inbound(&mut series, &traffic, Series::begin);
        Self {
            commit: series.histogram("quorate_commit_seconds"),
            apply: series.histogram("quorate_apply_seconds"),
            series,
            proposed: VecDeque::new(),
            answers: Default::default(),
            watch_events: 0,
            elections: 0,
            gave_up: BTreeMap::new(),
            links: traffic.peers,
            overflows: 0,
            #[cfg(feature = "zookeeper")]
            refused_clients: 0,
            publishes_at: Duration::ZERO,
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
        let last = node.last_index();
        self.watch_events += node.take_shared_event_count();
        let ready = drain(node);
        if node.applied_index() > applied {
            self.apply.record(clock.now().saturating_sub(began));
        }
        if node.counts().elections > self.elections {
            self.elections = node.counts().elections;
            if let Some(time) = node.last_election_time() {
                self.series.histogram("quorate_election_seconds").record(time);
            }
        }
        if !node.is_leader() {
            self.proposed.clear();
        }
        let committed = node.committed_index();
        while let Some((_, at)) = self.proposed.front().filter(|(index, _)| *index <= committed) {
            self.commit.record(began.saturating_sub(*at));
            self.proposed.pop_front();
        }
        if node.is_leader() && node.last_index() > last && self.proposed.len() < PROPOSED_MAX {
            self.proposed.push_back((node.last_index(), began));
        }
        let ready = ready?;
        ready.outputs.iter().for_each(|output| self.count(output));
        Some(ready)
    }

    /// Counts requests that were refused with `error` while the node was blocked.
    pub(super) fn gave_up(&mut self, error: &SubmitError, requests: usize) {
        let reason = if *error == SubmitError::DiskFull { "disk_full" } else { "disk_hangs" };
        *self.gave_up.entry(reason).or_default() += requests as u64;
    }

    /// Publishes the metrics if they are due.
    pub(super) fn publish(
        &mut self,
        now: Duration,
        node: &Node,
        transport: &dyn Transport,
        mailbox: &Mailbox,
    ) {
        if now >= self.publishes_at {
            self.publishes_at = now.saturating_add(INTERVAL);
            let status = node.status();
            self.publish_all(&status, node, transport, mailbox);
            self.publish_role(Some(role(status.role)));
        }
    }

    /// Publishes the metrics for the last time, because the node has ended or was stopped.
    pub(super) fn end(&mut self, node: &Node, transport: &dyn Transport, mailbox: &Mailbox) {
        if thread::panicking() {
            // The node's state may be inconsistent.
            return;
        }
        // The node no longer tracks the progress of its peers.
        let status = Status { role: Role::Follower, ..node.status() };
        self.publish_all(&status, node, transport, mailbox);
        self.publish_role(node.ended().map(|_| ENDED));
        if node.ended().is_none() {
            // An orderly stop must not leave an alert firing.
            self.take_gauges().retire();
        }
    }

    /// Takes the gauges of the last publication.
    pub(super) fn take_gauges(&mut self) -> series::Gauges {
        self.series.take_gauges()
    }

    fn count(&mut self, output: &Output) {
        let (kind, outcome) = match output {
            Output::Reply { result, .. } => (0, outcome(result)),
            // A missing znode is an answer, as it is for `exists`.
            Output::Read { result: Err(RequestError::Op(OpError::NoNode { .. })), .. } => (1, 0),
            Output::Read { result, .. } => (1, outcome(result)),
            Output::Session { result, .. } => (2, outcome(result)),
            Output::Events { events, .. } => {
                self.watch_events += events.len() as u64;
                return;
            }
            _ => return,
        };
        self.answers[kind][outcome] += 1;
    }

    fn publish_all(
        &mut self,
        status: &Status,
        node: &Node,
        transport: &dyn Transport,
        mailbox: &Mailbox,
    ) {
        // The exporter may have been installed after the host was created.
        self.commit = self.series.histogram("quorate_commit_seconds");
        self.apply = self.series.histogram("quorate_apply_seconds");
        // These events are rare, and a rate would miss the one that creates its series.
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

    fn publish_role(&mut self, present: Option<&str>) {
        for role in ROLES.into_iter().chain([ENDED]) {
            let is_present = u64::from(present == Some(role));
            self.series.gauge("quorate_role", &[("role", role)], is_present);
        }
        self.series.retire_others();
    }

    fn publish_consensus(&mut self, status: &Status, node: &Node) {
        let series = &mut self.series;
        let others = status.members.keys().filter(|id| **id != status.id).count();
        let if_leader = u64::from(status.role == Role::Leader);
        let behind = others.saturating_sub(status.synced.len()) as u64 * if_leader;
        series.gauge("quorate_term", &[], status.term);
        series.gauge("quorate_has_leader", &[], status.leader.is_some().into());
        series.gauge("quorate_waiting", &[], status.waiting.is_some().into());
        series.gauge("quorate_members_behind", &[], behind);
        let lags = node.lags().into_iter().map(|(peer, lag)| (peer, lag * if_leader));
        peers::publish_lags(series, &status.members, lags);
        series.counter("quorate_elections_total", &[], node.counts().elections);
        for (cause, total) in &node.counts().leader_losses {
            series.counter("quorate_leader_losses_total", &[("cause", cause)], *total);
        }
        let voters = status.members.values().filter(|member| member.voter).count();
        series.gauge("quorate_voters", &[], voters as u64);
        for certificate in node.certificates() {
            let of = [("port", certificate.port)];
            let ends_at = certificate.ends_at.as_secs();
            series.gauge("quorate_certificate_expiry_timestamp_seconds", &of, ends_at);
            let is_due_at = certificate.is_due_at.as_secs();
            series.gauge("quorate_certificate_renewal_timestamp_seconds", &of, is_due_at);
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
        for (kind, answers) in KINDS.into_iter().zip(self.answers) {
            for (outcome, total) in OUTCOMES.into_iter().zip(answers) {
                let of = [("kind", kind), ("outcome", outcome)];
                series.counter("quorate_requests_total", &of, total);
            }
        }
        for (&reason, &refused) in &node.counts().refused {
            let total = refused + self.gave_up.get(reason).unwrap_or(&0);
            series.counter("quorate_refusals_total", &[("reason", reason)], total);
        }
        let of = [("reason", "inbox_full")];
        series.counter("quorate_refusals_total", &of, self.overflows);
        series.counter("quorate_watch_events_total", &[], self.watch_events);
        #[cfg(feature = "zookeeper")]
        {
            self.refused_clients += mailbox.take_refused_clients();
            let of = [("reason", "zookeeper_full")];
            series.counter("quorate_refused_connections_total", &of, self.refused_clients);
        }
    }
}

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

    fn count_snapshot(&mut self, steps: &[SnapshotWrite], took: Duration) {
        self.snapshot_time += took;
        for step in steps {
            if matches!(step, SnapshotWrite::Begin { .. }) {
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
        Ok(_) => 0,
        Err(RequestError::Op(_)) => 1,
        Err(RequestError::Unknown(_)) => 3,
        Err(_) => 2,
    }
}

fn role(role: Role) -> &'static str {
    match role {
        Role::Follower => ROLES[0],
        Role::PreCandidate | Role::Candidate => ROLES[1],
        Role::Leader => ROLES[2],
        Role::Learner => ROLES[3],
    }
}

const ROLES: [&str; 4] = ["follower", "candidate", "leader", "learner"];
const ENDED: &str = "ended";
const KINDS: [&str; 3] = ["write", "read", "session"];
/// In order: succeeded; rejected by the state machine; not applied, for lack of a leader or of
/// time; outcome unknown.
const OUTCOMES: [&str; 4] = ["ok", "refused", "failed", "unknown"];
/// The interval between publications.
const INTERVAL: Duration = Duration::from_secs(1);
/// The most writes whose commit is timed at once. It is exceeded only without a quorum.
const PROPOSED_MAX: usize = 1_024;
