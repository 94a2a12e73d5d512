//! The pace at which a leader proposes the commands of clients (docs/design/flow-control.md, "The
//! slowest member").
//!
//! A member learns of its renewals from the log, so one that falls behind loses its leases. The
//! leader therefore keeps a window of entries for each follower that serves clients.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use crate::{
    flow::{LinkSpeed, Throughput},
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
    /// Whether its window counts.
    is_awaited: bool,
}

impl Pace {
    /// Records an entry of `bytes` that was just proposed.
    pub(super) fn proposed(&mut self, index: u64, bytes: u64, now: Duration) {
        let start = self.bytes;
        self.bytes += bytes;
        self.entries.push_back(Proposed { index, start, end: self.bytes, at: now });
        self.due_at = self.due_at.max(now.saturating_add(2 * LinkSpeed::ISOLATING.time(bytes)));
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
    pub(super) fn update(&mut self, streamed: impl Iterator<Item = (NodeId, u64)>, now: Duration) {
        let mut least = u64::MAX;
        for (id, matched) in streamed {
            // It may have had clients under the previous leader.
            let new = || Follower { forwarded_at: now, ..Follower::default() };
            self.followers.entry(id).or_insert_with(new).update(matched, &self.entries, now);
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

    /// Returns the follower for which the commands of clients have to wait, if there is one.
    pub(super) fn waits_for(&self, now: Duration) -> Option<NodeId> {
        if now >= self.due_at || Mutant::LeavesSlowMember.active() {
            return None;
        }
        let is_full = |follower: &Follower| {
            follower.is_awaited
                && self.bytes - follower.acknowledged >= follower.throughput.window()
        };
        self.followers.iter().find(|(_, follower)| is_full(follower)).map(|(id, _)| *id)
    }
}

impl Follower {
    fn update(&mut self, matched: u64, entries: &VecDeque<Proposed>, now: Duration) {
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
        self.throughput.expire(now);
        let has_clients =
            now.saturating_sub(self.forwarded_at) < CLIENTS_KEPT && !self.is_disconnected;
        let Some(next) = entries.get(held) else {
            self.is_awaited = has_clients;
            return;
        };
        self.acknowledged = next.start;
        // A member that has stopped must not hold up the others, and one that catches up counts
        // only once it is close.
        let patience = self.throughput.horizon() + LinkSpeed::ISOLATING.time(next.end - next.start);
        let is_moving = now.saturating_sub(self.acknowledged_at.max(next.at)) <= patience;
        let is_close = self.is_awaited || now.saturating_sub(next.at) <= 2 * patience;
        let is_recorded = held > 0 || next.index <= matched + 1 + UNRECORDED_MAX;
        self.is_awaited = has_clients && is_moving && is_close && is_recorded;
    }
}

/// The lag from which a follower is no longer awaited.
const AWAITED_LAG_MAX: Duration = Duration::from_secs(5);
/// The time for which a follower counts as having clients. A session with the default TTL sends
/// several keep-alives in it.
const CLIENTS_KEPT: Duration = Duration::from_secs(30);
/// The entries that may precede a recorded one: that of a new leader, and a membership change.
const UNRECORDED_MAX: u64 = 2;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flow::WINDOW_BYTES_MIN;

    const MS: Duration = Duration::from_millis(1);
    const ID: NodeId = NodeId::new(2).unwrap();

    /// Returns a pace whose follower has entry 10, and lacks a full window after it.
    fn full(now: Duration) -> Pace {
        let mut pace = Pace::default();
        pace.update([(ID, 10)].into_iter(), Duration::ZERO);
        pace.proposed(11, WINDOW_BYTES_MIN / 2, now);
        pace.update([(ID, 10)].into_iter(), now);
        assert_eq!(pace.waits_for(now), None);
        pace.proposed(12, WINDOW_BYTES_MIN / 2, now);
        pace.update([(ID, 10)].into_iter(), now);
        pace
    }

    #[test]
    fn a_full_window_delays_commands_until_it_opens_or_the_least_pace_is_due() {
        let mut pace = full(MS);
        assert_eq!(pace.waits_for(100 * MS), Some(ID));
        assert_eq!(pace.waits_for(110 * MS), None);
        pace.update([(ID, 11)].into_iter(), 50 * MS);
        assert_eq!(pace.waits_for(50 * MS), None);
    }

    #[test]
    fn a_follower_that_has_stopped_or_has_no_clients_is_not_awaited() {
        let mut pace = full(MS);
        pace.proposed(13, 1 << 20, 1_000 * MS);
        pace.update([(ID, 10)].into_iter(), 1_000 * MS);
        assert_eq!(pace.waits_for(1_000 * MS), None);
        let mut pace = full(MS);
        pace.disconnected(ID);
        pace.update([(ID, 10)].into_iter(), MS);
        assert_eq!(pace.waits_for(MS), None);
        assert_eq!(full(CLIENTS_KEPT).waits_for(CLIENTS_KEPT), None);
    }
}
