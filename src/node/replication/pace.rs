//! The pace at which a leader proposes the commands of clients (docs/design/flow-control.md, "The
//! slowest member").
//!
//! A member learns of its renewals from the log, so one that falls behind loses its leases. The
//! leader therefore keeps a window of entries for each follower that serves clients. That
//! carries the follower through a burst. Under a lasting load that only a quorum can take, the
//! writes would time out instead, so a follower may hold up a backlog only for a limited time.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use crate::{
    config::Config,
    flow::{LinkSpeed, QueueTime, Throughput, WINDOW_BYTES_MIN},
    id::NodeId,
    mutant::Mutant,
};

#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The recent entries that some follower lacks, oldest first.
    entries: VecDeque<Proposed>,
    /// The size of all entries of this term.
    bytes: u64,
    followers: BTreeMap<NodeId, Follower>,
    /// The followers that have recently held up a backlog. These records outlast those in
    /// `followers`, or a link that keeps losing entries would start over each time.
    holdups: BTreeMap<NodeId, Holdup>,
    /// The ticks for which any follower has held up the current backlog, and the time of the last.
    backlog_ticks: u32,
    backlog_held_at: Duration,
    /// The time from which an entry is proposed even if a window is full.
    due_at: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Proposed {
    index: u64,
    /// The values of [`Pace::bytes`] before and after it.
    start: u64,
    end: u64,
    at: Duration,
}

#[derive(Debug, Default)]
struct Follower {
    matched: u64,
    /// The value of [`Pace::bytes`] up to which it has the entries.
    acknowledged: u64,
    acknowledged_at: Duration,
    throughput: Throughput,
    /// The last time at which it has forwarded a command or a keep-alive.
    forwarded_at: Duration,
    /// Whether its connection has closed, and it has acknowledged nothing since.
    is_disconnected: bool,
    /// Whether it lacks only entries that may still be on their way.
    is_close: bool,
    /// Whether its window counts, unless its [`Holdup`] is over.
    is_awaited: bool,
}

/// The time for which a follower has held up writes that a quorum would have taken.
#[derive(Debug, Default)]
struct Holdup {
    ticks: u32,
    /// Whether `ticks` has reached its limit, so that nothing waits for the follower.
    is_over: bool,
    /// The last time at which the follower has held up a backlog, or was not close.
    behind_at: Duration,
    /// Whether the leader has logged that the follower falls behind.
    is_reported: bool,
}

impl Pace {
    /// Records an entry of `bytes` that was just proposed.
    pub(super) fn proposed(&mut self, index: u64, bytes: u64, now: Duration, config: &Config) {
        let start = self.bytes;
        self.bytes += bytes;
        self.entries.push_back(Proposed { index, start, end: self.bytes, at: now });
        // Without a backlog, a write waits for at most two large entries: the last one, and one
        // that is ahead of it in the buffer. Together they must stay within the limit too.
        let wait_max = config.tick_interval.saturating_mul(holdup_ticks_max(config)) / 2;
        let wait = wait_max.min(2 * LinkSpeed::ISOLATING.time(bytes));
        self.due_at = self.due_at.max(now.saturating_add(wait));
    }

    /// Records that `follower` has clients.
    pub(super) fn forwarded(&mut self, follower: NodeId, now: Duration) {
        self.followers.entry(follower).and_modify(|follower| follower.forwarded_at = now);
    }

    /// Records that the connection from `follower` has closed.
    pub(super) fn disconnected(&mut self, follower: NodeId) {
        self.followers.entry(follower).and_modify(|follower| follower.is_disconnected = true);
    }

    /// Takes the last acknowledged index of each follower to which entries are streamed.
    pub(super) fn update(
        &mut self,
        streamed: impl Iterator<Item = (NodeId, u64)>,
        now: Duration,
        queue_time: QueueTime,
    ) {
        let mut least = u64::MAX;
        for (id, matched) in streamed {
            // It may have had clients under the previous leader.
            let new = || Follower { forwarded_at: now, ..Follower::default() };
            let follower = self.followers.entry(id).or_insert_with(new);
            follower.update(matched, &self.entries, now, queue_time);
            least = least.min(matched);
        }
        let is_needless = |entry: &Proposed| {
            entry.index <= least || now.saturating_sub(entry.at) > AWAITED_LAG_MAX
        };
        while self.entries.front().is_some_and(is_needless) {
            self.entries.pop_front();
        }
    }

    /// Forgets the followers for which `is_streamed` does not hold.
    pub(super) fn retain(&mut self, is_streamed: impl Fn(NodeId) -> bool) {
        self.followers.retain(|id, _| is_streamed(*id));
    }

    /// Counts a tick at which a [backlog](is_backlog) waits against the followers that cause it.
    /// `voters` includes the leader.
    pub(super) fn tick_backlog(
        &mut self,
        voters: &BTreeSet<NodeId>,
        now: Duration,
        config: &Config,
    ) {
        let has_room = |id: &&NodeId| {
            **id == config.id
                || self.followers.get(id).is_some_and(|follower| follower.has_room(self.bytes))
        };
        if voters.iter().filter(has_room).count() <= voters.len() / 2 {
            // The writes would wait for a quorum anyway. In this buffer, renewals pass them.
            return;
        }
        let slow: Vec<NodeId> = self.full_windows().collect();
        if slow.is_empty() {
            return;
        }
        if now.saturating_sub(self.backlog_held_at) >= KEPT_UP_MIN {
            self.backlog_ticks = 0;
        }
        self.backlog_ticks = self.backlog_ticks.saturating_add(1);
        self.backlog_held_at = now;
        for id in slow {
            let holdup = self.holdups.entry(id).or_default();
            // The second slowest follower shows only once the slowest is left behind. If each had
            // its own time, enough of them would make a write time out.
            holdup.ticks = holdup.ticks.saturating_add(1).max(self.backlog_ticks);
            holdup.behind_at = now;
            holdup.is_over =
                holdup.ticks >= holdup_ticks_max(config) && !Mutant::AwaitsSlowMember.active();
        }
    }

    /// Forgets the holdups of the followers that have kept up for a while, or are no longer
    /// members. Returns the followers that have begun to fall behind because theirs is over.
    pub(super) fn tick_holdups(
        &mut self,
        is_member: impl Fn(NodeId) -> bool,
        now: Duration,
    ) -> Vec<NodeId> {
        let mut left_behind = Vec::new();
        self.holdups.retain(|&id, holdup| {
            if !self.followers.get(&id).is_some_and(|follower| follower.is_close) {
                holdup.behind_at = now;
                if holdup.is_over && !holdup.is_reported {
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

    /// Returns the followers whose window counts, and is full.
    fn full_windows(&self) -> impl Iterator<Item = NodeId> {
        let is_full = |(id, follower): &(&NodeId, &Follower)| {
            follower.is_awaited
                && !follower.has_room(self.bytes)
                && !self.holdups.get(id).is_some_and(|holdup| holdup.is_over)
        };
        self.followers.iter().filter(is_full).map(|(id, _)| *id)
    }
}

impl Follower {
    fn update(
        &mut self,
        matched: u64,
        entries: &VecDeque<Proposed>,
        now: Duration,
        queue_time: QueueTime,
    ) {
        let held = entries.partition_point(|entry| entry.index <= matched);
        let newest = held.checked_sub(1).map(|at| entries[at]);
        if let Some(newest) = newest.filter(|_| matched > self.matched) {
            let start = self.acknowledged.max(entries[0].start);
            let end = entries[entries.len() - 1].end;
            self.throughput.observe(now.saturating_sub(newest.at), end - start);
            self.throughput.record(now, newest.end.saturating_sub(start));
            self.acknowledged = newest.end;
            self.acknowledged_at = now;
            self.is_disconnected = false;
        }
        self.matched = matched;
        self.throughput.expire(now, queue_time);
        let has_clients =
            now.saturating_sub(self.forwarded_at) < CLIENTS_KEPT && !self.is_disconnected;
        let Some(next) = entries.get(held) else {
            self.is_close = true;
            self.is_awaited = has_clients;
            return;
        };
        self.acknowledged = next.start;
        // A member that has stopped must not hold up the others, and one that catches up counts
        // only once it is close. The short TTL of another session must not make that stricter.
        let patience = self.throughput.horizon(QueueTime::default())
            + LinkSpeed::ISOLATING.time(next.end - next.start);
        let is_moving = now.saturating_sub(self.acknowledged_at.max(next.at)) <= patience;
        let is_recorded = held > 0 || next.index <= matched + 1 + UNRECORDED_MAX;
        self.is_close = is_recorded && now.saturating_sub(next.at) <= 2 * patience;
        self.is_awaited =
            has_clients && is_moving && is_recorded && (self.is_awaited || self.is_close);
    }

    /// Returns whether its window takes more, after entries of `proposed` bytes in this term.
    fn has_room(&self, proposed: u64) -> bool {
        proposed - self.acknowledged < self.throughput.window()
    }
}

/// Returns whether the batches of these sizes, which wait in the leader's buffer, are a backlog.
///
/// The leader cannot tell the age of a write, because most of a backlog waits at its member or its
/// client. But the window of such a sender is full, and so keeps more than one batch in the buffer.
/// A writer that awaits each write has only one there, beside the small writes of others.
pub(super) fn is_backlog(sizes: impl Iterator<Item = usize> + Clone) -> bool {
    let largest = sizes.clone().max().unwrap_or(0);
    (sizes.sum::<usize>() - largest) as u64 >= BACKLOG_BYTES_MIN
}

/// Returns the ticks for which a follower may hold up a backlog.
fn holdup_ticks_max(config: &Config) -> u32 {
    config.limits.request_ticks_max / HOLDUPS_PER_TIMEOUT
}

/// A write that was held up must have most of its timeout left, to get through the backlog.
const HOLDUPS_PER_TIMEOUT: u32 = 5;
/// The time for which a follower must be close, and hold up no backlog, until its holdup is
/// forgotten.
const KEPT_UP_MIN: Duration = Duration::from_secs(5);
/// Less than a full window of any sender, even of a link that is full of tiny requests.
const BACKLOG_BYTES_MIN: u64 = WINDOW_BYTES_MIN / 4;
/// The lag from which a follower is no longer awaited.
const AWAITED_LAG_MAX: Duration = Duration::from_secs(5);
/// The time for which a follower counts as having clients. A session with the default TTL sends
/// several keep-alives in it.
const CLIENTS_KEPT: Duration = Duration::from_secs(30);
/// The entries that may precede a recorded one: that of a new leader, and a membership change.
const UNRECORDED_MAX: u64 = 2;

#[cfg(test)]
mod tests;
