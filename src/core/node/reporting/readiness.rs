//! The rule for readiness (docs/design/requests.md, "Readiness").
//!
//! A member's own commit index says nothing about how much it has missed, so the evidence comes
//! from read rounds. The tree is *current* if that evidence is recent enough for readiness.
//!
//! Entries are *stuck* if they wait and none commits for the time that bounds readiness, so a long
//! queue of writes does not make a member unready. The leader reports its stuck entries, because
//! they may never reach another member's log. On the leader, a commit takes the place of the round,
//! which could be late during a burst of writes because its heartbeats wait behind the entries.
//!
//! A learner that only an operator can promote is ready, with a warning. A self-healing host, which
//! rejoins as a learner after it has lost its store, cannot tell by itself which kind of learner it
//! is. The leader's configuration decides that, and may differ from the host's, so the host asks
//! the leader.

use std::{collections::VecDeque, mem, time::Duration};

use thiserror::Error;

#[cfg(any(test, feature = "sim"))]
use crate::base::invariant::{SCAN_MAX, ensure};
use crate::{
    base::{config::Config, mutant::Mutant},
    core::node::{Ended, Node, Status, Waiting},
};

/// The reason why a member should not receive requests. See [`Status::check_ready`].
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum NotReady {
    /// The node has stopped. [`Ended`] gives the remedy.
    #[error("{0}")]
    Ended(Ended),
    /// The member cannot participate, for example because it has not joined or has no quorum.
    /// [`Waiting`] gives the remedy.
    #[error("{0}")]
    Waiting(Waiting),
    /// An election is in progress. If it does not end, start the voters that are down.
    #[error("no leader is known: an election usually takes about a second")]
    NoLeader,
    /// The disk is nearly full, so the member rejects writes that grow the tree. Free some space.
    #[error("the disk is nearly full, so writes that grow the tree are rejected: free space")]
    DiskFull,
    /// The tree lacks writes that may be older than `limit`, or the member needs a snapshot. Wait
    /// for it to catch up.
    #[error(
        "the member is catching up: it is {entries} entries behind the leader, and may be so by \
         more than {limit:?}"
    )]
    #[non_exhaustive]
    Lagging {
        /// The number of entries that the member is known to lack.
        entries: u64,
        /// The time by which the tree of a ready member may be behind.
        limit: Duration,
    },
    /// The leader has not confirmed a read of this member within `limit`, or no write has been
    /// committed for that long although some are waiting. Check that the members reach each other
    /// in both directions, that the voters' disks have space, and that a size limit of the
    /// transport is declared.
    #[error("{}", describe_unconfirmed(*limit, *stalled_bytes))]
    #[non_exhaustive]
    Unconfirmed {
        /// The time that a ready member may go without a confirmed read, or without a commit.
        limit: Duration,
        /// If writes are waiting, the size of their largest log entry.
        stalled_bytes: Option<u64>,
    },
    /// The member replaces a voter, and the change is incomplete: the member does not vote yet, or
    /// the old voter has not been removed. The member serves requests, but the cluster could lose
    /// its quorum if another voter stopped now. Wait for the leader to complete the change. If that
    /// does not happen, start the voters that are down, and give all members the same
    /// configuration.
    #[error(
        "this member replaces a voter, and does not vote in its place yet: if this persists, \
         start the voters that are down, and check that all members can reach each other and, \
         unless they have an anchor, list the same voters"
    )]
    AwaitingPromotion,
}

/// A member's failure to show that it has kept up within `limit`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Lag {
    /// The number of committed entries that the member is known to lack.
    pub(crate) entries: u64,
    pub(crate) limit: Duration,
    /// The size of the largest entry that does not commit, if that is the cause.
    pub(crate) stalled_bytes: Option<u64>,
}

/// Entries that have not been committed within the limit.
#[derive(Clone, Copy, Debug)]
struct StuckEntries {
    /// The commit index. The entries are no longer stuck once that advances.
    commit: u64,
    /// The size of the largest of the entries.
    bytes: u64,
}

/// A position in the log, and a time at which the log did not reach it yet.
#[derive(Clone, Copy, Debug, Default)]
struct TimedEntry {
    index: u64,
    absent_at: Duration,
}

/// The evidence of how recent a member's tree is.
#[derive(Debug)]
pub(in crate::core::node) struct Freshness {
    /// The time by which the tree of a ready member may be behind.
    limit: Duration,
    /// The latest time for which the tree is known to have all entries that were committed by then.
    current_at: Option<Duration>,
    /// Whether `current_at` has had a value since the member started.
    has_been_current: bool,
    /// The read indexes that have not been applied yet, each with the time at which its round
    /// began. Invariant: the times are distinct, ascending, and at most `limit` apart. Checked by
    /// `check_invariants`.
    read_indexes: VecDeque<(u64, Duration)>,
    /// The entry whose commit is a leader's next evidence.
    timed_entry: TimedEntry,
    /// The commit index at the last tick.
    commit: u64,
    /// The last time at which the commit index had advanced or covered the whole log.
    committed_at: Option<Duration>,
    /// The stuck entries in this member's own log.
    own_stuck_entries: Option<StuckEntries>,
    /// The stuck entries that the leader has reported. They may never reach this member, so
    /// its own log need not show it.
    reported_stuck_entries: Option<StuckEntries>,
}

/// The facts on which readiness depends, which both a node and its status have.
struct Facts<'a> {
    ended: Option<&'a Ended>,
    waiting: Option<Waiting>,
    /// Whether the member is part of a bootstrapped cluster.
    belongs: bool,
    has_leader: bool,
    is_disk_full: bool,
    lag: Option<Lag>,
    /// Whether the member replaces a voter, and does not vote in its place yet.
    awaits_promotion: bool,
}

impl Status {
    /// Checks that the member is ready: it can read and write now, and its tree is at most ten
    /// election timeouts (5 s by default) behind the leader's.
    ///
    /// A [self-healing](crate::driver::HostBuilder::self_healing) server that replaces a voter must
    /// also vote.
    ///
    /// # Errors
    ///
    /// Returns the reason why the member should not receive requests.
    pub fn check_ready(&self) -> Result<(), NotReady> {
        let facts = Facts {
            ended: self.ended.as_ref(),
            waiting: self.waiting.clone(),
            belongs: self.belongs,
            has_leader: self.leader.is_some(),
            is_disk_full: self.disk.is_full,
            lag: self.lag,
            awaits_promotion: self.awaits_promotion,
        };
        facts.check()
    }
}

impl Node {
    /// Like [`Status::check_ready`], without the cost of a status.
    #[cfg(quorate_dev)]
    pub(crate) fn is_ready(&self) -> bool {
        let facts = Facts {
            ended: self.ended.as_ref(),
            waiting: self.waiting(),
            belongs: self.belongs(),
            has_leader: self.consensus.leader().is_some(),
            is_disk_full: self.disk.usage.is_full,
            lag: self.lag(),
            awaits_promotion: self.awaits_promotion(),
        };
        facts.check().is_ok()
    }

    /// Updates the evidence at a tick.
    pub(in crate::core::node) fn tick_freshness(&mut self) {
        let commit = self.consensus.commit();
        let has_advanced = mem::replace(&mut self.freshness.commit, commit) < commit;
        self.confirm_by_commit(commit);
        self.detect_stall(commit, has_advanced);
    }

    /// Lets a leader's commit replace a read round that began before the entry was appended.
    ///
    /// The time of the commit itself proves nothing. The acknowledgements may have waited during a
    /// pause of this process, in which another leader has committed entries.
    fn confirm_by_commit(&mut self, commit: u64) {
        let TimedEntry { index, absent_at } = self.freshness.timed_entry;
        let last_index = self.consensus.last_index();
        if index <= commit && self.consensus.committed_in_term() {
            self.freshness.confirmed(commit, absent_at);
        } else if index <= last_index && self.leadership.is_some() {
            // The entry is still on its way to a quorum.
            return;
        }
        self.freshness.timed_entry =
            TimedEntry { index: last_index + 1, absent_at: self.clock.now.mono };
    }

    /// Records that entries are stuck if they have been waiting for too long without any commit.
    fn detect_stall(&mut self, commit: u64, has_advanced: bool) {
        // Only a standstill counts against readiness, so a backlog of writes does not.
        let is_moving = has_advanced || commit == self.consensus.last_index();
        // The timer also starts at the first tick, so that entries from before a restart get the
        // full limit.
        if is_moving || self.freshness.committed_at.is_none() {
            self.freshness.committed_at = Some(self.clock.now.mono);
            self.freshness.own_stuck_entries = None;
        }

        let Freshness { limit, committed_at, own_stuck_entries, .. } = &mut self.freshness;
        let are_stuck = committed_at.is_some_and(|at| self.clock.now.mono - at > *limit);
        if are_stuck && own_stuck_entries.is_none() {
            // The size is reported, because a transport that drops large messages is a likely
            // cause.
            let sizes = self.consensus.commands_after(commit).into_iter().map(|data| data.len());
            let bytes = sizes.max().unwrap_or(0) as u64;
            *own_stuck_entries = Some(StuckEntries { commit, bytes });
            // Only the leader logs this, so that it appears once for the cluster.
            if self.leadership.is_some() {
                slog::warn!(self.config.logger, "{}", describe_unconfirmed(*limit, Some(bytes)));
            }
        }
    }

    /// Returns the size of the largest entry that does not commit, here or on the leader.
    pub(in crate::core::node) fn stuck_bytes(&self) -> Option<u64> {
        let stuck_entries =
            [self.freshness.reported_stuck_entries, self.freshness.own_stuck_entries];
        let mut stuck_entries = stuck_entries.into_iter().flatten();
        // Entries are no longer stuck once this member's commit index has passed the one at which
        // they stuck.
        stuck_entries.find(|stuck| self.consensus.commit() <= stuck.commit).map(|stuck| stuck.bytes)
    }

    /// Returns the reason why this member's tree does not count as recent, or `None` if it does.
    pub(in crate::core::node) fn lag(&self) -> Option<Lag> {
        if Mutant::ReadyWhileBehind.active() {
            return None;
        }
        let applied = self.log.applied;
        let missing_entries = match &self.transfers.incoming {
            // A member that needs a snapshot completes no request of a client, however recent its
            // tree is.
            Some(incoming) if incoming.id.index > applied => Some(incoming.id.index - applied),
            _ => self.freshness.missing_entries(self.clock.now.mono, applied),
        };
        let stalled_bytes = self.stuck_bytes();
        if missing_entries.is_none() && stalled_bytes.is_none() {
            return None;
        }
        let entries = missing_entries.unwrap_or(0);
        Some(Lag { entries, limit: self.freshness.limit, stalled_bytes })
    }
}

impl Facts<'_> {
    fn check(self) -> Result<(), NotReady> {
        if let Some(ended) = self.ended {
            return Err(NotReady::Ended(ended.clone()));
        }
        if let Some(waiting) = self.waiting {
            return Err(NotReady::Waiting(waiting));
        }
        if !self.belongs {
            return Err(NotReady::Waiting(Waiting::Admission));
        }
        if !self.has_leader {
            return Err(NotReady::NoLeader);
        }
        if self.is_disk_full {
            return Err(NotReady::DiskFull);
        }
        match self.lag {
            None if self.awaits_promotion && !Mutant::ReadyBeforeVote.active() => {
                Err(NotReady::AwaitingPromotion)
            }
            None => Ok(()),
            // The member is not known to lack an entry, but has no evidence that it is current or
            // can write.
            Some(Lag { entries: 0, limit, stalled_bytes }) => {
                Err(NotReady::Unconfirmed { limit, stalled_bytes })
            }
            Some(Lag { entries, limit, .. }) => Err(NotReady::Lagging { entries, limit }),
        }
    }
}

impl Freshness {
    pub(in crate::core::node) fn new(config: &Config) -> Self {
        Self {
            limit: config.election_timeout() * FRESHNESS_ELECTIONS,
            current_at: None,
            has_been_current: false,
            read_indexes: VecDeque::new(),
            timed_entry: TimedEntry::default(),
            commit: 0,
            committed_at: None,
            own_stuck_entries: None,
            reported_stuck_entries: None,
        }
    }

    /// Records the read index of a round that began at `began`.
    pub(in crate::core::node) fn confirmed(&mut self, index: u64, began: Duration) {
        // A round that began no later than the newest recorded one adds no evidence.
        if self.read_indexes.back().is_none_or(|&(_, last)| last < began) {
            self.read_indexes.push_back((index, began));
        }
        // A round that began more than `limit` ago could no longer make the member ready.
        while self
            .read_indexes
            .front()
            .is_some_and(|&(_, first)| began.saturating_sub(first) > self.limit)
        {
            self.read_indexes.pop_front();
        }
    }

    /// Records whether the leader's entries after `commit` are stuck.
    pub(in crate::core::node) fn leader_reported(
        &mut self,
        commit: u64,
        stalled_bytes: Option<u64>,
    ) {
        self.reported_stuck_entries = stalled_bytes.map(|bytes| StuckEntries { commit, bytes });
    }

    /// Records that the tree reflects the log up to `applied`.
    pub(in crate::core::node) fn applied(&mut self, applied: u64) {
        while let Some(&(_, began)) =
            self.read_indexes.front().filter(|(index, _)| *index <= applied)
        {
            self.current_at = Some(began);
            self.has_been_current = true;
            self.read_indexes.pop_front();
        }
    }

    /// Returns the time by which the tree of a ready member may be behind.
    pub(in crate::core::node) fn limit(&self) -> Duration {
        self.limit
    }

    /// Returns `true` if the member has caught up with a leader since it started.
    pub(in crate::core::node) fn has_been_current(&self) -> bool {
        self.has_been_current
    }

    /// Discards the evidence after a full disk, on which the member may have refused entries.
    pub(in crate::core::node) fn invalidate(&mut self) {
        self.current_at = None;
        self.read_indexes.clear();
    }

    /// Returns `true` if the member is not known to be current, or its evidence is half expired.
    /// The member then stops relying on the rare, deferred rounds of an idle member, and has the
    /// other half of `limit` for rounds that the leader confirms at once.
    pub(in crate::core::node) fn needs_confirmation(&self, now: Duration) -> bool {
        self.current_at.is_none_or(|at| now.saturating_sub(at) > self.limit / 2)
    }

    /// Returns the number of entries that the member is known to lack, unless it is current.
    fn missing_entries(&self, now: Duration, applied: u64) -> Option<u64> {
        let is_old = self.current_at.is_none_or(|at| now.saturating_sub(at) > self.limit);
        if !is_old {
            return None;
        }
        let newest_read_index = self.read_indexes.back().map_or(0, |&(index, _)| index);
        Some(newest_read_index.saturating_sub(applied))
    }

    #[cfg(any(test, feature = "sim"))]
    pub(in crate::core::node) fn check_invariants(&self) -> Result<(), String> {
        let times = self.read_indexes.iter().map(|&(_, began)| began);
        let is_ascending = times.take(SCAN_MAX).is_sorted_by(|earlier, later| earlier < later);
        ensure!(is_ascending, "the awaited read indexes are out of order: {:?}", self.read_indexes);
        if let Some((&(_, first), &(_, last))) =
            self.read_indexes.front().zip(self.read_indexes.back())
        {
            let span = last.saturating_sub(first);
            let limit = self.limit;
            ensure!(span <= limit, "the awaited read indexes span {span:?}, more than {limit:?}");
        }
        Ok(())
    }
}

fn describe_unconfirmed(limit: Duration, stalled_bytes: Option<u64>) -> String {
    let Some(bytes) = stalled_bytes else {
        return format!(
            "waiting for the leader to confirm a read: if this takes over {limit:?} and the member \
             is not catching up, check that the members can reach each other in both directions"
        );
    };
    format!(
        "no write has been committed for {limit:?}, and the largest that waits has {bytes} bytes: \
         if the transport drops such messages, declare its size limit with `frame_bytes_max`; \
         otherwise check that the disks of the voters have space, and that they can reach each \
         other"
    )
}

/// The time by which the tree of a ready member may be behind, in election timeouts. A member
/// without reads begins a read round only every two election timeouts, and the leader defers its
/// response to its own next round. The time covers both of these intervals, two round trips and a
/// commit.
const FRESHNESS_ELECTIONS: u32 = 10;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::invariant::assert_detected;
    use crate::core::node::tests::{Cluster, id};

    #[test]
    fn broken_invariants_are_detected() {
        // Two rounds, which began a second apart, wait for the indexes 5 and 6.
        let valid = || {
            let mut freshness = Freshness::new(&Cluster::new(1).config(id(1)));
            freshness.confirmed(5, Duration::from_secs(1));
            freshness.confirmed(6, Duration::from_secs(2));
            freshness
        };
        // Each row has a part of the expected error, and the corruption that must cause it.
        assert_detected::<Freshness>(
            valid,
            Freshness::check_invariants,
            &[
                ("out of order", |freshness| {
                    freshness.read_indexes[1].1 = freshness.read_indexes[0].1
                }),
                ("span", |freshness| freshness.read_indexes[1].1 += freshness.limit),
            ],
        );
    }
}
