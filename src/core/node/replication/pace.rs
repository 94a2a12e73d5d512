//! The pace at which a leader proposes the commands of clients (docs/design/flow-control.md, "The
//! slowest member").
//!
//! Positions in bytes count from the beginning of the leader's term.
//!
//! A follower that has used up its time for holding up a backlog gets it again once it has been
//! close, and has held up no backlog, for 5 s. Followers that hold up the same backlog share that
//! time, or their waits would add up until a write timed out. A tick does not count towards that
//! time unless the windows of a quorum have room. The writes would otherwise wait even without the
//! slow follower, and proposing them would only move them from the leader's buffer, where renewals
//! pass them, into the log, where renewals cannot.
//!
//! With or without a backlog, the leader proposes waiting commands at a rate of at least 5 Mbit/s,
//! half the slowest speed for which the guarantees hold. It pauses between two entries for at most
//! a tenth of the request timeout. It does not wait at all for a follower that seems to have
//! stopped, that is catching up and is not close yet, or that has forwarded nothing for 30 s
//! (`CLIENTS_TIMEOUT`), and so has no sessions to lose.

use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};

use crate::base::{
    collections::{SmallMap, SmallMapExt},
    config::Config,
    flow::{LinkSpeed, QueueTime, Throughput, WINDOW_BYTES_MIN},
    id::NodeId,
    mutant::Mutant,
};

/// The proposal windows of a leader's followers, for one term.
#[derive(Debug, Default)]
pub(super) struct ProposalPace {
    /// The recent entries that some follower lacks, oldest first.
    entries: VecDeque<Proposed>,
    /// The size of all entries that this leader has proposed.
    bytes: u64,
    followers: SmallMap<NodeId, Follower>,
    /// The followers that have recently held up a backlog. A follower leaves `followers` whenever
    /// it loses entries, but stays here, so that a lossy link does not give it a new holdup each
    /// time.
    holdups: SmallMap<NodeId, Holdup>,
    /// The number of ticks for which any follower has held up the current backlog.
    backlog_ticks: u32,
    /// The time of the last of those ticks.
    backlog_held_at: Duration,
    /// The time from which an entry is proposed even if a proposal window is full. It guarantees a
    /// minimum rate of writes.
    due_at: Duration,
}

/// An entry that this leader has proposed.
#[derive(Clone, Copy, Debug)]
struct Proposed {
    index: u64,
    /// The values of [`ProposalPace::bytes`] before and after the entry.
    start: u64,
    end: u64,
    /// The time of the proposal.
    at: Duration,
}

/// The progress and the proposal window of one follower.
#[derive(Debug, Default)]
struct Follower {
    /// The last index that the follower has acknowledged.
    matched: u64,
    /// The position in bytes up to which the follower has the entries.
    acknowledged: u64,
    acknowledged_at: Duration,
    /// The bytes that the follower has recently acknowledged, which determine the size of its
    /// proposal window.
    throughput: Throughput,
    /// The last time at which the follower has forwarded a command or a keep-alive.
    forwarded_at: Duration,
    /// Whether the follower's connection has closed, and it has acknowledged nothing since.
    is_disconnected: bool,
    /// Whether the follower lacks only entries that may still be on their way.
    is_close: bool,
    /// Whether the leader stops proposing while this follower's proposal window is full. That
    /// applies only until the follower's [`Holdup`] is exhausted.
    throttles_leader: bool,
}

/// The time for which a follower has held up writes that a quorum would have taken.
#[derive(Debug, Default)]
struct Holdup {
    ticks: u32,
    /// Whether `ticks` has reached its limit, so that the leader no longer waits for the follower.
    is_exhausted: bool,
    /// The last time at which the follower has held up a backlog, or was not close.
    behind_at: Duration,
    /// Whether the leader has logged that the follower falls behind.
    is_reported: bool,
}

impl ProposalPace {
    /// Records an entry of `bytes` that was just proposed.
    pub(super) fn proposed(&mut self, index: u64, bytes: u64, now: Duration, config: &Config) {
        let start = self.bytes;
        self.bytes += bytes;
        self.entries.push_back(Proposed { index, start, end: self.bytes, at: now });
        // `wait_max` limits the time for which this entry can delay the next one. Without a
        // backlog, a write waits for at most two large entries: the last one proposed, and one that
        // is ahead of the write in the buffer. Each may therefore take half of the time for which a
        // follower may hold up writes.
        let wait_max = config.tick_interval.saturating_mul(holdup_ticks_max(config)) / 2;
        // Waiting twice the entry's time at 10 Mbit/s gives a minimum rate of 5 Mbit/s.
        let wait = wait_max.min(2 * LinkSpeed::ISOLATING.time(bytes));
        self.due_at = self.due_at.max(now.saturating_add(wait));
    }

    /// Records that `follower` has forwarded a request, which shows that it has clients.
    pub(super) fn forwarded(&mut self, follower: NodeId, now: Duration) {
        if let Some(follower) = self.followers.get_mut(&follower) {
            follower.forwarded_at = now;
        }
    }

    /// Records that the connection from `follower` has closed.
    pub(super) fn disconnected(&mut self, follower: NodeId) {
        if let Some(follower) = self.followers.get_mut(&follower) {
            follower.is_disconnected = true;
        }
    }

    /// Updates the proposal windows. `streamed` has the last acknowledged index of each follower to
    /// which entries are streamed.
    pub(super) fn update(
        &mut self,
        streamed: impl Iterator<Item = (NodeId, u64)>,
        now: Duration,
        queue_time: QueueTime,
    ) {
        let mut matched_min = u64::MAX;
        for (id, matched) in streamed {
            // A new follower counts as having clients, which it may have had under the previous
            // leader.
            let follower = self
                .followers
                .entry(id)
                .or_insert_with(|| Follower { forwarded_at: now, ..Follower::default() });
            follower.update(matched, &self.entries, now, queue_time);
            matched_min = matched_min.min(matched);
        }

        while let Some(oldest) = self.entries.front() {
            let is_acknowledged_by_all = oldest.index <= matched_min;
            if !is_acknowledged_by_all && now.saturating_sub(oldest.at) <= ENTRY_AGE_MAX {
                break;
            }
            self.entries.pop_front();
        }
    }

    /// Forgets the followers for which `is_streamed` does not hold.
    pub(super) fn retain(&mut self, is_streamed: impl Fn(NodeId) -> bool) {
        self.followers.retain(|id, _| is_streamed(*id));
    }

    /// Charges one tick to each follower whose full window holds up a [backlog](is_backlog).
    /// `voters` includes the leader.
    pub(super) fn tick_backlog(
        &mut self,
        voters: &BTreeSet<NodeId>,
        now: Duration,
        config: &Config,
    ) {
        if !self.has_quorum_with_room(voters, config.id) {
            // The writes would wait for a quorum anyway, so no follower is charged. They stay in
            // the leader's buffer, where renewals can pass them.
            return;
        }
        let slow: Vec<NodeId> = self.full_windows().collect();
        if slow.is_empty() {
            return;
        }

        // After this long without a holdup, the backlog is a new one.
        if now.saturating_sub(self.backlog_held_at) >= KEPT_UP_MIN {
            self.backlog_ticks = 0;
        }
        self.backlog_ticks = self.backlog_ticks.saturating_add(1);
        self.backlog_held_at = now;
        for id in slow {
            let holdup = self.holdups.entry(id).or_default();
            // The second slowest follower shows only once the slowest is left behind. If each
            // began its count at 0, their holdups would add up until a write times out.
            holdup.ticks = holdup.ticks.saturating_add(1).max(self.backlog_ticks);
            holdup.behind_at = now;
            holdup.is_exhausted =
                holdup.ticks >= holdup_ticks_max(config) && !Mutant::AwaitsSlowMember.active();
        }
    }

    /// Returns whether the leader and the voters whose proposal windows have room form a quorum.
    fn has_quorum_with_room(&self, voters: &BTreeSet<NodeId>, leader: NodeId) -> bool {
        let with_room = voters.iter().filter(|&&id| {
            id == leader
                || self.followers.get(&id).is_some_and(|follower| follower.has_room(self.bytes))
        });
        with_room.count() > voters.len() / 2
    }

    /// Forgets the holdups of the followers that have kept up for a while, or are no longer
    /// members. Returns, once each, the followers that have fallen behind after their holdup was
    /// exhausted.
    pub(super) fn tick_holdups(
        &mut self,
        is_member: impl Fn(NodeId) -> bool,
        now: Duration,
    ) -> Vec<NodeId> {
        let mut left_behind = Vec::new();
        self.holdups.retain_mut(|&id, holdup| {
            if !self.followers.get(&id).is_some_and(|follower| follower.is_close) {
                holdup.behind_at = now;
                if holdup.is_exhausted && !holdup.is_reported {
                    holdup.is_reported = true;
                    left_behind.push(id);
                }
            }
            is_member(id) && now.saturating_sub(holdup.behind_at) < KEPT_UP_MIN
        });
        left_behind
    }

    /// Returns the follower for which the commands of clients have to wait, if there is one.
    pub(super) fn waits_for(&self, now: Duration) -> Option<NodeId> {
        if now >= self.due_at || Mutant::LeavesSlowMember.active() {
            return None;
        }
        self.full_windows().next()
    }

    /// Returns the followers that throttle the leader and whose proposal windows are full.
    fn full_windows(&self) -> impl Iterator<Item = NodeId> {
        self.followers
            .iter()
            .filter(|(_, follower)| follower.throttles_leader && !follower.has_room(self.bytes))
            .map(|(id, _)| *id)
            .filter(|id| !self.holdups.get(id).is_some_and(|holdup| holdup.is_exhausted))
    }
}

impl Follower {
    /// Records that the follower has all entries up to `matched`, and decides whether it throttles
    /// the leader.
    fn update(
        &mut self,
        matched: u64,
        entries: &VecDeque<Proposed>,
        now: Duration,
        queue_time: QueueTime,
    ) {
        let acknowledged_count = entries.partition_point(|entry| entry.index <= matched);
        if acknowledged_count > 0 && matched > self.matched {
            let newest = entries[acknowledged_count - 1];
            // Entries before the first recorded one have been forgotten, and are not counted.
            let start = self.acknowledged.max(entries[0].start);
            let end = entries[entries.len() - 1].end;
            // The round trip and the acknowledged bytes determine the size of the proposal window.
            // `end - start` bytes were in flight, whose queueing does not count as latency.
            self.throughput.observe(now.saturating_sub(newest.at), end - start);
            self.throughput.record(now, newest.end.saturating_sub(start));
            self.acknowledged = newest.end;
            self.acknowledged_at = now;
            self.is_disconnected = false;
        }
        self.matched = matched;
        self.throughput.expire(now, queue_time);

        let has_clients =
            now.saturating_sub(self.forwarded_at) < CLIENTS_TIMEOUT && !self.is_disconnected;
        // Without a next entry, the follower has all that was proposed.
        let Some(next) = entries.get(acknowledged_count) else {
            self.is_close = true;
            self.throttles_leader = has_clients;
            return;
        };
        // Bytes before the next recorded entry are acknowledged or forgotten, and take no room in
        // the proposal window.
        self.acknowledged = next.start;

        // This is the time in which a working follower acknowledges its next entry: a round trip
        // plus the queue time (`horizon`), plus the entry's time at 10 Mbit/s. The default queue
        // time is used, because the short TTL of some session must not make the leader give up on a
        // follower sooner.
        let ack_timeout = self.throughput.horizon(QueueTime::default())
            + LinkSpeed::ISOLATING.time(next.end - next.start);
        let is_moving = now.saturating_sub(self.acknowledged_at.max(next.at)) <= ack_timeout;
        // If this is `false`, the follower lacks entries that are older than all of `entries`.
        let is_recorded = acknowledged_count > 0 || next.index <= matched + 1 + UNRECORDED_MAX;
        // The factor 2 allows for a full window ahead of the entry.
        self.is_close = is_recorded && now.saturating_sub(next.at) <= 2 * ack_timeout;

        // A follower that has stopped must not hold up the others. One that is catching up begins
        // to throttle the leader only once it is close.
        self.throttles_leader =
            has_clients && is_moving && is_recorded && (self.throttles_leader || self.is_close);
    }

    /// Returns whether the follower's proposal window has room. `proposed` is the size of all
    /// entries of this term.
    fn has_room(&self, proposed: u64) -> bool {
        proposed - self.acknowledged < self.throughput.window()
    }
}

/// Returns whether the batches of these sizes, which wait in the leader's buffer, are a backlog.
///
/// The leader cannot tell the age of a write, because most of a backlog waits at its member or its
/// client. But a sender with a backlog has filled its own window for requests, and so keeps more
/// than one batch in the buffer. A writer that awaits each write has only one batch there, beside
/// the small writes of others.
pub(super) fn is_backlog(sizes: impl Iterator<Item = usize> + Clone) -> bool {
    let largest = sizes.clone().max().unwrap_or(0);
    (sizes.sum::<usize>() - largest) as u64 >= BACKLOG_BYTES_MIN
}

/// Returns the ticks for which a follower may hold up a backlog.
fn holdup_ticks_max(config: &Config) -> u32 {
    config.limits.request_ticks_max / HOLDUPS_PER_TIMEOUT
}

/// The ratio of the request timeout to the limit of a holdup. A write that was held up must have
/// most of its timeout left, to get through the backlog.
const HOLDUPS_PER_TIMEOUT: u32 = 5;
/// The time for which a follower must be close, and hold up no backlog, until its holdup is
/// forgotten.
const KEPT_UP_MIN: Duration = Duration::from_secs(5);
/// The bytes in the leader's buffer, besides the largest batch, that count as a backlog. It is less
/// than a full window of any sender, even of a remote client whose send window is full of tiny
/// requests.
const BACKLOG_BYTES_MIN: u64 = WINDOW_BYTES_MIN / 4;
/// The age at which an entry is forgotten. A follower that still lacks it stops throttling the
/// leader.
const ENTRY_AGE_MAX: Duration = Duration::from_secs(5);
/// The time for which a follower counts as having clients. A session with the default TTL sends
/// several keep-alives in it.
const CLIENTS_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of entries that may precede a recorded one without being in [`ProposalPace::entries`]
/// themselves: the first entry of a new leader, and a membership change.
const UNRECORDED_MAX: u64 = 2;

#[cfg(test)]
mod tests;
