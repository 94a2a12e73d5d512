//! Digests of the members' states, and comparisons of them (docs/design/divergence.md,
//! "Comparing").
//!
//! All members apply the same entry at an index, so their states at that index must be equal. The
//! index alone therefore identifies a comparison, whichever leader requested it. The marks of
//! single transactions (see `namespace::digest`) only serve to find the first bad one after a
//! mismatch.
//!
//! The voters of a comparison are those of the membership at the command's entry, so all members
//! count the same ones. A report may be lost, so a member without a result requests the missing
//! reports a few times.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::{
    base::{
        collections::{CollectOrdered, SmallMap},
        id::{NodeId, Zxid},
        mutant::Mutant,
    },
    core::{namespace::Namespace, wire::MARKS_MAX},
};

/// Bounded histories of this member's recent digests, and of those reported by its peers.
#[derive(Debug, Default)]
pub(crate) struct Digests {
    /// The digests after the most recent entries, with consecutive indexes.
    entries: VecDeque<EntryDigest>,
    /// The marks of the most recent transactions. A peer may request marks from before the last
    /// comparison.
    marks: VecDeque<(Zxid, u64)>,
    /// Comparisons without a result, oldest first.
    comparisons: VecDeque<Comparison>,
    /// The newest reports of each voter, this member included: index and digest.
    reports: SmallMap<NodeId, VecDeque<(u64, u64)>>,
    /// For each peer, the index that it has asked for, and that has not been applied yet.
    deferred_requests: BTreeMap<NodeId, u64>,
    /// The last index at which a majority had the same digest as this member, or 0.
    agreed_index: u64,
    /// The zxid of the state at `agreed_index`.
    agreed_zxid: Option<Zxid>,
    /// The index at which no majority agrees, and each voter's digest there.
    pub(crate) unresolved: Option<(u64, BTreeMap<NodeId, u64>)>,
    /// The highest index for which the log has requested a comparison.
    pub(crate) compared_index: u64,
    /// The tick at which the first state-changing entry after `compared_index` was applied.
    changed_tick: Option<u64>,
    /// The index of the last state-changing entry.
    changed_index: u64,
    /// The number of transactions since the log last requested a comparison.
    transactions: usize,
}

/// The digest of the state after one entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryDigest {
    pub(crate) index: u64,
    zxid: Zxid,
    pub(crate) digest: u64,
}

impl EntryDigest {
    /// `namespace` must be the state at `index`.
    pub(crate) fn new(index: u64, namespace: &Namespace) -> Self {
        Self { index, zxid: namespace.zxid(), digest: namespace.digest().value }
    }
}

/// A comparison requested by the log.
#[derive(Debug)]
struct Comparison {
    /// This member's digest at the compared index.
    at: EntryDigest,
    /// The voters as of the requesting entry, which are the same on every member.
    voters: BTreeSet<NodeId>,
    started_tick: u64,
    /// The tick at which the missing reports were last requested.
    asked_tick: u64,
    /// The number of times that they have been requested.
    requests: u32,
}

/// A mismatch between this member's digest and that of a majority.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Minority {
    pub(crate) index: u64,
    pub(crate) zxid: Zxid,
    pub(crate) own_digest: u64,
    pub(crate) majority_digest: u64,
    /// The voters that have the majority's digest.
    pub(crate) voters: BTreeSet<NodeId>,
    /// The zxid of the last comparison in which this member agreed with a majority.
    pub(crate) last_good: Option<Zxid>,
}

impl Digests {
    /// Discards the digests of the old state after it was replaced. `at` is the digest of the new
    /// one. The reports and requests of peers do not depend on the local state, and are kept.
    pub(crate) fn restart(&mut self, at: EntryDigest) {
        *self = Self {
            entries: VecDeque::from([at]),
            reports: std::mem::take(&mut self.reports),
            deferred_requests: std::mem::take(&mut self.deferred_requests),
            compared_index: at.index,
            ..Self::default()
        };
    }

    /// Records the mark of an applied transaction.
    pub(crate) fn push_mark(&mut self, zxid: Zxid, mark: u64) {
        if self.marks.len() == MARKS_KEPT {
            self.marks.pop_front();
        }
        self.marks.push_back((zxid, mark));
        self.transactions += 1;
    }

    /// Records an applied entry. `changes_state` is set if it does more than request a comparison.
    /// Otherwise each comparison would make another one due.
    pub(crate) fn push_entry(&mut self, at: EntryDigest, changes_state: bool, tick: u64) {
        if self.entries.len() == ENTRIES_KEPT {
            self.entries.pop_front();
        }
        self.entries.push_back(at);
        if changes_state {
            self.changed_index = at.index;
            self.changed_tick.get_or_insert(tick);
        }
    }

    /// Returns whether the leader should request a comparison at the last entry. Returns `false` if
    /// nothing has changed since the previous one.
    ///
    /// One is due after `entries_max` entries, after many transactions, or `ticks_max` ticks after
    /// a change.
    pub(crate) fn is_due(&self, entries_max: usize, tick: u64, ticks_max: u64) -> bool {
        let entries = self.changed_index.saturating_sub(self.compared_index);
        let waited = self.changed_tick.map_or(0, |since| tick - since);
        entries > 0
            && (entries >= entries_max as u64
                || self.transactions >= TRANSACTIONS_MAX
                || waited >= ticks_max)
    }

    /// Returns the digest after the last applied entry.
    pub(crate) fn last(&self) -> Option<EntryDigest> {
        self.entries.back().copied()
    }

    /// Returns the digest at `index`, if it is still retained.
    pub(crate) fn digest_at(&self, index: u64) -> Option<u64> {
        self.entry_at(index).map(|entry| entry.digest)
    }

    /// Starts a comparison at an earlier index, as requested by the log. Returns this member's
    /// digest at that index, or `None` if it is unknown, in which case this member does not take
    /// part.
    ///
    /// It also returns `None` if the index is already being compared, or is covered by an
    /// agreement. `own` is this member's id.
    pub(crate) fn start_comparison(
        &mut self,
        index: u64,
        own: NodeId,
        voters: BTreeSet<NodeId>,
        tick: u64,
    ) -> Option<u64> {
        self.compared_index = self.compared_index.max(index);
        self.transactions = 0;
        // Changes between `index` and the request still need a comparison of their own.
        self.changed_tick =
            if self.changed_index > self.compared_index { Some(tick) } else { None };

        let at = self.entry_at(index)?;
        let is_pending = self.comparisons.iter().any(|comparison| comparison.at.index == index);
        if is_pending || index <= self.agreed_index {
            return None;
        }

        if self.comparisons.len() == COMPARISONS_MAX {
            self.comparisons.pop_front();
        }
        if voters.contains(&own) {
            self.record_report(own, index, at.digest);
        }
        let comparison =
            Comparison { at, voters, started_tick: tick, asked_tick: tick, requests: 0 };
        self.comparisons.push_back(comparison);
        Some(at.digest)
    }

    /// Records a member's digest, replacing any earlier report for the same index.
    pub(crate) fn record_report(&mut self, from: NodeId, index: u64, digest: u64) {
        let reports = self.reports.entry(from).or_default();
        reports.retain(|&(reported, _)| reported != index);
        reports.push_back((index, digest));
        if reports.len() > REPORTS_MAX {
            reports.pop_front();
        }
    }

    /// Discards the reports of a member that was removed, or has restarted. After a restart, they
    /// describe the state of its previous boot.
    pub(crate) fn forget(&mut self, member: NodeId) {
        self.reports.remove(&member);
        self.deferred_requests.remove(&member);
    }

    /// Evaluates the pending comparisons. Returns the mismatch if this member differs from a
    /// majority.
    pub(crate) fn compare(&mut self, tick: u64, timeout_ticks: u64) -> Option<Minority> {
        let mut agreed = None;
        for comparison in &self.comparisons {
            let digests_by_voter = self.reports_at(comparison.at.index, &comparison.voters);
            let Some(majority_digest) = majority(&digests_by_voter, comparison.voters.len()) else {
                let has_timed_out = tick - comparison.started_tick >= timeout_ticks;
                if is_unresolved(&digests_by_voter, comparison.voters.len(), has_timed_out) {
                    self.unresolved = Some((comparison.at.index, digests_by_voter));
                }
                continue;
            };

            let EntryDigest { index, zxid, digest: own_digest } = comparison.at;
            if own_digest == majority_digest {
                agreed = Some((index, zxid));
                continue;
            }

            let in_majority =
                digests_by_voter.iter().filter(|&(_, &reported)| reported == majority_digest);
            let voters = in_majority.map(|(&id, _)| id).collect_set();
            let last_good = agreed.map(|(_, zxid)| zxid).or(self.agreed_zxid);
            return Some(Minority { index, zxid, own_digest, majority_digest, voters, last_good });
        }

        // An agreement makes all earlier comparisons obsolete.
        if let Some((index, zxid)) = agreed {
            self.agreed_index = index;
            self.agreed_zxid = Some(zxid);
            self.comparisons.retain(|comparison| comparison.at.index > index);
            self.unresolved.take_if(|(unresolved, _)| *unresolved <= index);
        }
        None
    }

    /// Returns the voter and index of each missing report that is due to be requested again.
    pub(crate) fn missing_reports(
        &mut self,
        own: NodeId,
        tick: u64,
        interval_ticks: u64,
    ) -> Vec<(NodeId, u64)> {
        let mut missing_reports = Vec::new();
        for comparison in &mut self.comparisons {
            if tick - comparison.asked_tick < interval_ticks || comparison.requests == REQUESTS_MAX
            {
                continue;
            }
            comparison.asked_tick = tick;
            comparison.requests += 1;
            let index = comparison.at.index;
            for &voter in &comparison.voters {
                let reports = self.reports.get(&voter);
                let has_reported = reports
                    .is_some_and(|reports| reports.iter().any(|&(reported, _)| reported == index));
                if voter != own && !has_reported {
                    missing_reports.push((voter, index));
                }
            }
        }
        missing_reports
    }

    /// Defers a request for the digest at an index that has not been applied yet.
    pub(crate) fn defer_request(&mut self, from: NodeId, index: u64) {
        self.deferred_requests.insert(from, index);
    }

    /// Removes the deferred requests whose index has now been applied. Returns the peer, index and
    /// digest of each, except where the digest is no longer retained.
    pub(crate) fn take_answers(&mut self) -> Vec<(NodeId, u64, u64)> {
        let Some(last) = self.last() else {
            return Vec::new();
        };
        let mut answers = Vec::new();
        for (&peer, &index) in &self.deferred_requests {
            if index > last.index {
                continue;
            }
            if let Some(digest) = self.digest_at(index) {
                answers.push((peer, index, digest));
            }
        }
        self.deferred_requests.retain(|_, index| *index > last.index);
        answers
    }

    /// Returns the oldest marks after `zxid`, as many as fit in one message.
    pub(crate) fn marks_after(&self, zxid: Zxid) -> Vec<(Zxid, u64)> {
        let from = self.marks.partition_point(|mark| mark.0 <= zxid);
        self.marks.range(from..).take(MARKS_MAX).copied().collect()
    }

    /// Returns the mark of a transaction, if it is still retained.
    pub(crate) fn mark(&self, zxid: Zxid) -> Option<u64> {
        let at = self.marks.binary_search_by_key(&zxid, |mark| mark.0).ok()?;
        self.marks.get(at).map(|mark| mark.1)
    }

    /// Returns whether `zxid` is older than all retained marks.
    pub(crate) fn is_before_marks(&self, zxid: Zxid) -> bool {
        self.marks.front().is_none_or(|first| zxid < first.0)
    }

    fn entry_at(&self, index: u64) -> Option<EntryDigest> {
        let first = self.entries.front()?.index;
        let at = usize::try_from(index.checked_sub(first)?).ok()?;
        self.entries.get(at).copied()
    }

    /// Returns the digests that `voters` have reported for `index`.
    fn reports_at(&self, index: u64, voters: &BTreeSet<NodeId>) -> BTreeMap<NodeId, u64> {
        voters.iter().filter_map(|&voter| Some((voter, self.report(voter, index)?))).collect_map()
    }

    /// Returns the digest that `member` has reported for `index`.
    fn report(&self, member: NodeId, index: u64) -> Option<u64> {
        let reports = self.reports.get(&member)?;
        reports.iter().find(|&&(reported, _)| reported == index).map(|&(_, digest)| digest)
    }
}

/// Returns the digest reported by more than half of the voters, if any.
pub(crate) fn majority(digests_by_voter: &BTreeMap<NodeId, u64>, voters: usize) -> Option<u64> {
    let needed = if Mutant::AnyDigestBelieved.active() { 1 } else { voters / 2 + 1 };
    digests_by_voter.values().copied().find(|&digest| count(digests_by_voter, digest) >= needed)
}

/// Returns whether a comparison without a majority should be reported. That requires differing
/// digests, and that the missing reports have timed out or could not complete a majority.
fn is_unresolved(
    digests_by_voter: &BTreeMap<NodeId, u64>,
    voters: usize,
    has_timed_out: bool,
) -> bool {
    let distinct = digests_by_voter.values().copied().collect_set();
    let missing = voters - digests_by_voter.len();
    let largest_group =
        distinct.iter().map(|digest| count(digests_by_voter, *digest)).max().unwrap_or(0);
    let is_hopeless = largest_group + missing <= voters / 2;
    distinct.len() > 1 && (is_hopeless || has_timed_out)
}

fn count(digests_by_voter: &BTreeMap<NodeId, u64>, digest: u64) -> usize {
    digests_by_voter.values().filter(|reported| **reported == digest).count()
}

/// The number of entry digests retained. It is twice the largest `Limits::compare_entries_max`, the
/// number of entries between two comparisons.
const ENTRIES_KEPT: usize = 8_192;
/// The number of marks retained, which take 1 MiB.
const MARKS_KEPT: usize = 65_536;
/// The number of transactions that triggers a comparison. The retained marks span four such
/// intervals.
const TRANSACTIONS_MAX: usize = 16_384;
/// The maximum number of pending comparisons. The oldest is dropped, because a later one also
/// detects a lasting difference.
const COMPARISONS_MAX: usize = 8;
/// The number of reports retained per voter, one for each comparison that can be pending.
const REPORTS_MAX: usize = 8;
/// The maximum number of requests for a missing report, whose voter may be down for good.
const REQUESTS_MAX: u32 = 8;

#[cfg(test)]
mod tests {
    use super::*;

    const DIGEST: u64 = 7;
    const TIMEOUT: u64 = 20;

    fn id(id: u64) -> NodeId {
        NodeId::new(id).unwrap()
    }

    fn entry(index: u64) -> EntryDigest {
        EntryDigest { index, zxid: Zxid::new(index), digest: DIGEST }
    }

    /// Returns the digests of a member that has applied the entries from 1 to `last` at tick 0.
    fn applied(last: u64) -> Digests {
        let mut digests = Digests::default();
        for index in 1..=last {
            digests.push_entry(entry(index), true, 0);
        }
        digests
    }

    /// Starts a comparison at tick 0, on the first of three voters.
    fn start(digests: &mut Digests, index: u64) -> Option<u64> {
        digests.start_comparison(index, id(1), [1, 2, 3].map(id).into(), 0)
    }

    #[test]
    fn a_comparison_is_due_after_enough_entries_transactions_or_time() {
        // The first argument of `is_due` is the number of entries that makes a comparison due, and
        // the second is the current tick. Three entries have changed the state at tick 0.
        let mut digests = applied(3);
        assert!(digests.is_due(3, 0, TIMEOUT));
        assert!(!digests.is_due(4, TIMEOUT - 1, TIMEOUT));
        assert!(digests.is_due(4, TIMEOUT, TIMEOUT));
        for zxid in 1..=TRANSACTIONS_MAX as u64 {
            digests.push_mark(Zxid::new(zxid), DIGEST);
        }
        assert!(digests.is_due(4, 0, TIMEOUT));

        // A comparison restarts all three counts, and its own entry is no change.
        start(&mut digests, 3);
        digests.push_entry(entry(4), false, 0);
        assert!(!digests.is_due(4, 100, TIMEOUT));
        digests.push_entry(entry(5), true, 100);
        assert!(!digests.is_due(4, 100, TIMEOUT));

        // A change between the compared index and the request needs a comparison of its own.
        start(&mut digests, 4);
        assert!(digests.is_due(4, TIMEOUT, TIMEOUT));
    }

    #[test]
    fn only_the_newest_digests_marks_comparisons_and_reports_are_kept() {
        let mut digests = applied(ENTRIES_KEPT as u64 + 1);
        assert_eq!([1, 2].map(|index| digests.digest_at(index)), [None, Some(DIGEST)]);
        for zxid in 1..=MARKS_KEPT as u64 + 1 {
            digests.push_mark(Zxid::new(zxid), DIGEST);
        }
        assert_eq!([1, 2].map(|zxid| digests.mark(Zxid::new(zxid))), [None, Some(DIGEST)]);
        assert_eq!([1, 2].map(|zxid| digests.is_before_marks(Zxid::new(zxid))), [true, false]);

        for index in 2..=2 + COMPARISONS_MAX as u64 {
            start(&mut digests, index);
        }
        // The comparison at index 2 was dropped, so the first missing report is that of voter 2 for
        // index 3.
        assert_eq!(digests.missing_reports(id(1), 1, 1)[0], (id(2), 3));
        for index in 0..=REPORTS_MAX as u64 {
            digests.record_report(id(2), index, DIGEST);
        }
        assert_eq!([0, 1].map(|index| digests.report(id(2), index)), [None, Some(DIGEST)]);
    }

    #[test]
    fn an_index_is_compared_once_and_an_agreement_is_the_last_good_state() {
        let mut digests = applied(3);
        for index in [1, 2] {
            assert_eq!(start(&mut digests, index), Some(DIGEST));
        }
        assert_eq!(start(&mut digests, 2), None);
        // A voter's later report replaces its earlier one.
        digests.record_report(id(2), 2, DIGEST + 1);
        digests.record_report(id(2), 2, DIGEST);
        // Voters 1 and 2 agree at index 2, which also ends the comparison at index 1.
        assert_eq!(digests.compare(0, TIMEOUT), None);
        assert_eq!(digests.missing_reports(id(1), TIMEOUT, 1), []);
        assert_eq!([1, 2].map(|index| start(&mut digests, index)), [None, None]);

        // At index 3, the other two voters outvote this member.
        start(&mut digests, 3);
        for voter in [2, 3] {
            digests.record_report(id(voter), 3, DIGEST + 1);
        }
        assert_eq!(digests.compare(0, TIMEOUT).unwrap().last_good, Some(Zxid::new(2)));
    }

    #[test]
    fn a_comparison_is_unresolved_only_if_digests_differ_and_the_others_have_timed_out() {
        let mut digests = applied(1);
        start(&mut digests, 1);
        digests.compare(TIMEOUT, TIMEOUT);
        assert_eq!(digests.unresolved, None);
        digests.record_report(id(2), 1, DIGEST + 1);
        digests.compare(TIMEOUT - 1, TIMEOUT);
        assert_eq!(digests.unresolved, None);
        digests.compare(TIMEOUT, TIMEOUT);
        assert!(digests.unresolved.is_some());
    }

    #[test]
    fn only_missing_reports_are_requested_and_once_per_interval() {
        let mut digests = applied(1);
        start(&mut digests, 1);
        digests.record_report(id(2), 1, DIGEST + 1);
        // Only voter 3 has not reported for index 1, and the interval is 10 ticks.
        for (tick, is_due) in [(9, false), (10, true), (19, false), (20, true)] {
            let expected = if is_due { vec![(id(3), 1)] } else { Vec::new() };
            assert_eq!(digests.missing_reports(id(1), tick, 10), expected, "at tick {tick}");
        }
    }

    #[test]
    fn a_deferred_request_is_answered_once_unless_its_sender_is_forgotten() {
        let mut digests = applied(1);
        // Members 2 and 3 ask for index 2, which has not been applied yet.
        digests.defer_request(id(2), 2);
        digests.defer_request(id(3), 2);
        digests.forget(id(3));
        assert_eq!(digests.take_answers(), []);
        digests.push_entry(entry(2), true, 0);
        assert_eq!(digests.take_answers(), [(id(2), 2, DIGEST)]);
        assert_eq!(digests.take_answers(), []);
    }
}
