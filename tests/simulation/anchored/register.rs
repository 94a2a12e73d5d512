//! A simulated anchor, with late, lost and stale replies, outages and deletions.
//!
//! It also works out from when the record allows a recovery, so that the checks can require every
//! lease to have ended by then.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    time::Duration,
};

use crate::{
    base::id::Lineage,
    member::anchor::{AnchorCall, AnchorReply, AnchorRequest, Record, State},
    sim::{Rng, builder::CLUSTER},
};

/// The index of a pod, and the start count of its process.
pub(super) type Caller = (usize, u64);

/// The anchor of one environment. Scenarios inject its faults by setting its fields.
pub(super) struct Register {
    rng: Rng,
    /// Each value that the record has had, with the time at which it was written.
    values: Vec<(Duration, Option<String>)>,
    /// The calls on their way to the anchor, with their times of arrival, and the part of their
    /// `latency` that follows.
    requests: Vec<(Duration, Caller, AnchorCall, Duration)>,
    /// The replies on their way back, with their times of arrival and the numbers of their calls.
    replies: Vec<(Duration, Caller, u64, AnchorReply)>,
    /// The probability of each fault of a single call, in parts per million.
    pub(super) fault_ppm: u32,
    /// Whether no call takes effect. Half of them fail, and the others get no reply.
    pub(super) is_down: bool,
    /// Whether calls neither take effect nor get a reply.
    pub(super) hangs: bool,
    /// If set, every read returns the record of this time, as from a replica that has stopped.
    pub(super) stale_since: Option<Duration>,
    pub(super) latency: Latency,
    pub(super) refuses_reads: bool,
    pub(super) refuses_writes: bool,
    /// The time by which the reply to each write is late.
    pub(super) write_delay: Duration,
    /// The time by which each call of these pods is slower, half of it on each way.
    pub(super) slowness: BTreeMap<usize, Duration>,
    /// The time from which the record allows an instance to replace the cluster by itself.
    replaceable_at: Option<Duration>,
    /// The cluster that the record describes as idle.
    idle_lineage: Option<Lineage>,
    /// The pods that cannot reach the anchor.
    pub(super) unreachable_from: BTreeSet<usize>,
    /// The number of calls so far.
    pub(super) calls: u64,
}

/// The time that the anchor takes for the calls of all pods.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Latency {
    pub(super) read: Duration,
    pub(super) write: Duration,
    /// Whether each call takes a random time up to these.
    pub(super) has_jitter: bool,
    /// The part of that time that passes before the call takes effect.
    pub(super) percent_before: u32,
}

impl Register {
    pub(super) fn new(rng: Rng) -> Self {
        Self {
            rng,
            values: vec![(Duration::ZERO, None)],
            requests: Vec::new(),
            replies: Vec::new(),
            fault_ppm: 0,
            is_down: false,
            hangs: false,
            stale_since: None,
            latency: Latency::default(),
            refuses_reads: false,
            refuses_writes: false,
            write_delay: Duration::ZERO,
            slowness: BTreeMap::new(),
            replaceable_at: None,
            idle_lineage: None,
            unreachable_from: BTreeSet::new(),
            calls: 0,
        }
    }

    /// Sends a call on its way to the anchor.
    pub(super) fn submit(&mut self, caller: Caller, call: AnchorCall, now: Duration) {
        self.calls += 1;
        let Latency { read, write, has_jitter, percent_before } = self.latency;
        let mut latency = if call.request == AnchorRequest::Read { read } else { write };
        if has_jitter {
            latency = self.rng.between(Duration::ZERO, latency);
        }
        let before = latency * percent_before / 100;
        let arrives_at = now + self.delay(caller) + before;
        self.requests.push((arrives_at, caller, call, latency - before));
    }

    /// Executes the calls that have arrived, even those of dead processes. Returns the replies that
    /// have arrived.
    pub(super) fn advance(&mut self, now: Duration) -> Vec<(Caller, u64, AnchorReply)> {
        for (arrives_at, caller, call, after) in mem::take(&mut self.requests) {
            if arrives_at > now {
                self.requests.push((arrives_at, caller, call, after));
            } else if let Some(reply) = self.execute(caller, call.request, now) {
                let mut arrives_at = now + self.delay(caller) + after;
                if matches!(reply, AnchorReply::Replaced(_)) {
                    arrives_at += self.write_delay;
                }
                self.replies.push((arrives_at, caller, call.number, reply));
            }
        }
        let mut arrived = Vec::new();
        for (arrives_at, caller, number, reply) in mem::take(&mut self.replies) {
            if arrives_at > now {
                self.replies.push((arrives_at, caller, number, reply));
            } else {
                arrived.push((caller, number, reply));
            }
        }
        arrived
    }

    /// Lets all pods use the anchor again.
    pub(super) fn end_outages(&mut self) {
        self.is_down = false;
        self.hangs = false;
        self.stale_since = None;
        self.refuses_writes = false;
        self.write_delay = Duration::ZERO;
        self.unreachable_from.clear();
        self.slowness.clear();
    }

    /// Returns the records since the last deletion with their texts, newest first.
    pub(super) fn history(&self) -> impl Iterator<Item = (String, Record)> {
        self.values.iter().rev().map_while(|(_, text)| {
            let text = text.clone()?;
            let record = Record::parse(&text, CLUSTER).ok()?;
            Some((text, record))
        })
    }

    /// Drops the replies that are on their way to a pod.
    pub(super) fn drop_replies_to(&mut self, pod: usize) {
        self.replies.retain(|(_, (caller, _), ..)| *caller != pod);
    }

    /// Overwrites or deletes the record, as an operator does.
    pub(super) fn set(&mut self, text: Option<String>, now: Duration) {
        let renewal = self.record().map(|record| record.renewal);
        self.values.push((now, text));
        let record = self.record();
        let idle = record.as_ref().filter(|record| record.idle.is_some());
        self.idle_lineage = idle.and_then(Record::lineage);
        match record {
            // A write that is no renewal does not restart the wait.
            Some(record) if Some(record.renewal) == renewal => {}
            // A founder waits for 2 % and one second more than the record says. A fast clock can
            // use up only the 2 %, so the second remains.
            Some(Record { state: State::Running, idle: Some(wait), .. }) => {
                self.replaceable_at = Some(now + wait + Duration::from_secs(1));
            }
            // A mark shortens the wait. The founder adds the same second.
            Some(Record { state: State::Rescuing { .. }, wait: Some(wait), .. }) => {
                let end = now + wait + Duration::from_secs(1);
                self.replaceable_at = self.replaceable_at.map(|at| at.min(end));
            }
            // The leader measures its permit on a clock that may be slow by 2 %, so its leases can
            // last that much longer than the wait.
            Some(Record { state: State::Founding | State::Running, wait: Some(wait), .. }) => {
                self.replaceable_at = Some(now + wait + wait / 50);
            }
            // The record is missing, blank or closed, or allows no automatic recovery.
            _ => self.replaceable_at = None,
        }
    }

    /// Returns the time since which a recovery could have founded another cluster, if it has come.
    pub(super) fn replaceable_since(&self, now: Duration) -> Option<Duration> {
        self.replaceable_at.filter(|at| *at <= now)
    }

    pub(super) fn idle_lineage(&self) -> Option<Lineage> {
        self.idle_lineage
    }

    pub(super) fn text(&self) -> Option<String> {
        self.text_at(Duration::MAX)
    }

    pub(super) fn record(&self) -> Option<Record> {
        Record::parse(&self.text()?, CLUSTER).ok()
    }

    /// Carries out a call that has arrived. Returns `None` if the caller gets no reply.
    fn execute(
        &mut self,
        (pod, _): Caller,
        request: AnchorRequest,
        now: Duration,
    ) -> Option<AnchorReply> {
        let failure = AnchorReply::Failed("the connection was reset".to_owned());
        if self.hangs {
            return None;
        }
        if self.is_down || self.unreachable_from.contains(&pod) {
            return if self.rng.chance(500_000) { Some(failure) } else { None };
        }
        let reply = match request {
            AnchorRequest::Read if self.refuses_reads => return Some(failure),
            AnchorRequest::Read if self.rng.chance(self.fault_ppm) => {
                let age = self.rng.between(Duration::ZERO, LATENESS_MAX);
                AnchorReply::Read(self.text_at(now.saturating_sub(age)))
            }
            AnchorRequest::Read => {
                AnchorReply::Read(self.text_at(self.stale_since.unwrap_or(Duration::MAX)))
            }
            AnchorRequest::Replace { .. } if self.refuses_writes => return Some(failure),
            AnchorRequest::Replace { old, new } if old == self.text() => {
                self.set(Some(new), now);
                // A library that retries by itself finds its own write, and reports a conflict.
                AnchorReply::Replaced(!self.rng.chance(self.fault_ppm))
            }
            AnchorRequest::Replace { .. } => AnchorReply::Replaced(false),
        };
        // The call has taken effect, but its reply may be lost or turn into an error.
        if self.rng.chance(self.fault_ppm / 2) {
            return None;
        }
        Some(if self.rng.chance(self.fault_ppm / 2) { failure } else { reply })
    }

    /// Returns the value that the record had at `time`.
    fn text_at(&self, time: Duration) -> Option<String> {
        self.values.iter().rev().find(|(written_at, _)| *written_at <= time)?.1.clone()
    }

    /// Draws the time of one trip to or from the anchor.
    fn delay(&mut self, (pod, _): Caller) -> Duration {
        let most = if self.rng.chance(self.fault_ppm / 2) { LATENESS_MAX } else { LATENCY_MAX };
        let slowness = self.slowness.get(&pod).copied().unwrap_or_default();
        self.rng.between(Duration::ZERO, most) + slowness / 2
    }
}

/// Returns the record `text` as release 0.7 writes it.
pub(super) fn without_lines_of_0_8(text: &str) -> String {
    let is_new = |line: &&str| {
        let key = line.split(' ').next().unwrap_or_default();
        ["schedules", "idle", "commit", "offer", "voters", "invited"].contains(&key)
    };
    Vec::from_iter(text.lines().filter(|line| !is_new(line))).join("\n")
}

/// The longest trip to or from the anchor without a fault.
const LATENCY_MAX: Duration = Duration::from_millis(50);
/// The most by which a call or a reply is late, or a read is stale.
const LATENESS_MAX: Duration = Duration::from_secs(20);
