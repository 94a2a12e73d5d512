//! Digests of the members' states, and comparisons of them (docs/design/divergence.md,
//! "Comparing").
//!
//! An applied entry is the same on every member, and so must be the state after it: an index alone
//! says what is compared, whichever leader asked for it. Only a majority of the voters decides, and
//! each member decides for itself.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::{
    id::{NodeId, Zxid},
    mutant::Mutant,
    namespace::Namespace,
    wire::MARKS_MAX,
};

/// This member's digests after the last entries and transactions, and those that others reported.
/// All of it is bounded.
#[derive(Debug, Default)]
pub(crate) struct Digests {
    /// After the last entries, without a gap.
    entries: VecDeque<EntryDigest>,
    /// After the last transactions; a peer may ask for those before the last comparison, too.
    marks: VecDeque<(Zxid, u64)>,
    /// Comparisons without a result, oldest first.
    points: VecDeque<Point>,
    /// The newest reports of each voter, this member included: index and digest.
    reports: BTreeMap<NodeId, VecDeque<(u64, u64)>>,
    /// Who asked for the digest after an entry that is not applied here yet.
    asked: BTreeMap<NodeId, u64>,
    /// The last entry and transaction after which a majority had the same digest as this member.
    agreed: (u64, Option<Zxid>),
    /// The entry after which no majority has one state, and the digest of each voter.
    pub(crate) unresolved: Option<(u64, BTreeMap<NodeId, u64>)>,
    /// Up to which entry the log asks for comparisons.
    pub(crate) compared: u64,
    /// When the first entry after that which changed something was applied, if there is one.
    changed_tick: Option<u64>,
    /// The last entry that changed something.
    changed: u64,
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
    /// The state must be that after this entry.
    pub(crate) fn new(index: u64, namespace: &Namespace) -> Self {
        Self { index, zxid: namespace.zxid(), digest: namespace.digest().value }
    }
}

/// A comparison that the log asks for.
#[derive(Debug)]
struct Point {
    at: EntryDigest,
    /// As of the entry that asks for it: the same on every member.
    voters: BTreeSet<NodeId>,
    tick: u64,
    asked_tick: u64,
    tries: u32,
}

/// This member's digest differs from that of a majority.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Minority {
    pub(crate) index: u64,
    pub(crate) zxid: Zxid,
    pub(crate) own: u64,
    pub(crate) digest: u64,
    /// Who has the majority's digest.
    pub(crate) voters: BTreeSet<NodeId>,
    pub(crate) last_good: Option<Zxid>,
}

impl Digests {
    /// The state was replaced: forgets all digests of the old one.
    pub(crate) fn restart(&mut self, at: EntryDigest) {
        let reports = std::mem::take(&mut self.reports);
        let asked = std::mem::take(&mut self.asked);
        let (entries, compared) = (VecDeque::from([at]), at.index);
        *self = Self { entries, reports, asked, compared, ..Self::default() };
    }

    pub(crate) fn push_mark(&mut self, zxid: Zxid, mark: u64) {
        if self.marks.len() == MARKS_KEPT {
            self.marks.pop_front();
        }
        self.marks.push_back((zxid, mark));
        self.transactions += 1;
    }

    /// An entry was applied; `changes` says whether it does more than to ask for a comparison.
    pub(crate) fn push_entry(&mut self, at: EntryDigest, changes: bool, tick: u64) {
        if self.entries.len() == ENTRIES_KEPT {
            self.entries.pop_front();
        }
        self.entries.push_back(at);
        if changes {
            self.changed = at.index;
            self.changed_tick.get_or_insert(tick);
        }
    }

    /// Whether the leader is to ask for a comparison after the last entry. Never if nothing has
    /// changed since the last one.
    pub(crate) fn is_due(&self, entries_max: usize, tick: u64, ticks_max: u64) -> bool {
        let entries = self.changed.saturating_sub(self.compared);
        let waited = self.changed_tick.map_or(0, |since| tick - since);
        entries > 0
            && (entries >= entries_max as u64
                || self.transactions >= TRANSACTIONS_MAX
                || waited >= ticks_max)
    }

    pub(crate) fn last(&self) -> Option<EntryDigest> {
        self.entries.back().copied()
    }

    /// The digest after an entry, if it is still known.
    pub(crate) fn after(&self, index: u64) -> Option<u64> {
        self.at(index).map(|it| it.digest)
    }

    /// The log asks for a comparison after an earlier entry. Returns this member's digest there, or
    /// `None` if it is not known any more or never was: then this member takes no part.
    pub(crate) fn open_point(
        &mut self,
        index: u64,
        own: NodeId,
        voters: BTreeSet<NodeId>,
        tick: u64,
    ) -> Option<u64> {
        self.compared = self.compared.max(index);
        self.transactions = 0;
        self.changed_tick = (self.changed > self.compared).then_some(tick);
        let at = self.at(index)?;
        let known = self.points.iter().any(|point| point.at.index == index);
        if known || index <= self.agreed.0 {
            return None;
        }
        if self.points.len() == POINTS_MAX {
            self.points.pop_front();
        }
        if voters.contains(&own) {
            self.take_report(own, index, at.digest);
        }
        self.points.push_back(Point { at, voters, tick, asked_tick: tick, tries: 0 });
        Some(at.digest)
    }

    /// Takes a member's digest; a repeat replaces the earlier one.
    pub(crate) fn take_report(&mut self, from: NodeId, index: u64, digest: u64) {
        let reports = self.reports.entry(from).or_default();
        reports.retain(|it| it.0 != index);
        reports.push_back((index, digest));
        if reports.len() > REPORTS_MAX {
            reports.pop_front();
        }
    }

    /// Drops what a member reported: it was restarted, or removed.
    pub(crate) fn forget(&mut self, member: NodeId) {
        self.reports.remove(&member);
        self.asked.remove(&member);
    }

    /// Compares what is known. Returns how this member differs from a majority, if it does.
    pub(crate) fn compare(&mut self, tick: u64, patience: u64) -> Option<Minority> {
        let mut agreed = None;
        for point in &self.points {
            let votes = self.votes(point.at.index, &point.voters);
            let Some(digest) = majority(&votes, point.voters.len()) else {
                let distinct: BTreeSet<u64> = votes.values().copied().collect();
                let missing = point.voters.len() - votes.len();
                let most = distinct.iter().map(|it| count(&votes, *it)).max().unwrap_or(0);
                let hopeless = most + missing <= point.voters.len() / 2;
                if distinct.len() > 1 && (hopeless || tick - point.tick >= patience) {
                    self.unresolved = Some((point.at.index, votes));
                }
                continue;
            };
            let EntryDigest { index, zxid, digest: own } = point.at;
            if own == digest {
                agreed = Some((index, zxid));
                continue;
            }
            let voters = votes.iter().filter(|it| *it.1 == digest).map(|it| *it.0).collect();
            let last_good = agreed.map(|it| it.1).or(self.agreed.1);
            return Some(Minority { index, zxid, own, digest, voters, last_good });
        }
        if let Some((index, zxid)) = agreed {
            self.agreed = (index, Some(zxid));
            self.points.retain(|point| point.at.index > index);
            self.unresolved.take_if(|it| it.0 <= index);
        }
        None
    }

    /// Whose reports a comparison still misses, and for which entry, when it is time to ask again.
    pub(crate) fn silent(&mut self, own: NodeId, tick: u64, every: u64) -> Vec<(NodeId, u64)> {
        let mut silent = Vec::new();
        let reports = &self.reports;
        for point in &mut self.points {
            if tick - point.asked_tick < every || point.tries == TRIES_MAX {
                continue;
            }
            (point.asked_tick, point.tries) = (tick, point.tries + 1);
            let index = point.at.index;
            let told = |id: &NodeId| {
                let its = reports.get(id);
                its.is_some_and(|its| its.iter().any(|report| report.0 == index))
            };
            let missing = point.voters.iter().filter(|id| **id != own && !told(id));
            silent.extend(missing.map(|id| (*id, index)));
        }
        silent
    }

    /// A member asks for the digest after an entry that this member has yet to apply.
    pub(crate) fn ask_later(&mut self, from: NodeId, index: u64) {
        self.asked.insert(from, index);
    }

    /// The answers to members that asked for an entry which has been applied meanwhile.
    pub(crate) fn take_answers(&mut self) -> Vec<(NodeId, u64, u64)> {
        let last = match self.entries.back() {
            Some(last) if !self.asked.is_empty() => last.index,
            _ => return Vec::new(),
        };
        let due: Vec<_> = self.asked.iter().filter(|it| *it.1 <= last).map(|it| *it.0).collect();
        let answer = |id: NodeId| {
            let index = self.asked.remove(&id)?;
            Some((id, index, self.at(index)?.digest))
        };
        due.into_iter().filter_map(answer).collect()
    }

    /// The oldest marks after a transaction.
    pub(crate) fn marks_after(&self, zxid: Zxid) -> Vec<(Zxid, u64)> {
        let from = self.marks.partition_point(|mark| mark.0 <= zxid);
        self.marks.range(from..).take(MARKS_MAX).copied().collect()
    }

    /// The mark of a transaction, if it is still known.
    pub(crate) fn mark(&self, zxid: Zxid) -> Option<u64> {
        let at = self.marks.binary_search_by_key(&zxid, |mark| mark.0).ok()?;
        self.marks.get(at).map(|mark| mark.1)
    }

    /// Whether this transaction lies before all whose mark is known.
    pub(crate) fn is_before_marks(&self, zxid: Zxid) -> bool {
        self.marks.front().is_none_or(|first| zxid < first.0)
    }

    fn at(&self, index: u64) -> Option<EntryDigest> {
        let first = self.entries.front()?.index;
        let at = usize::try_from(index.checked_sub(first)?).ok()?;
        self.entries.get(at).copied()
    }

    fn votes(&self, index: u64, voters: &BTreeSet<NodeId>) -> BTreeMap<NodeId, u64> {
        let vote = |id: &NodeId| {
            let report = self.reports.get(id)?.iter().find(|report| report.0 == index)?;
            Some((*id, report.1))
        };
        voters.iter().filter_map(vote).collect()
    }
}

/// The digest that more than half of the voters have.
pub(crate) fn majority(votes: &BTreeMap<NodeId, u64>, voters: usize) -> Option<u64> {
    let needed = if Mutant::AnyDigestBelieved.active() { 1 } else { voters / 2 + 1 };
    votes.values().copied().find(|&digest| count(votes, digest) >= needed)
}

fn count(votes: &BTreeMap<NodeId, u64>, digest: u64) -> usize {
    votes.values().filter(|it| **it == digest).count()
}

/// Entries after which the digest is known: more than lie between two comparisons.
const ENTRIES_KEPT: usize = 8_192;
/// Transactions after which the mark is known.
const MARKS_KEPT: usize = 65_536;
/// Transactions after which the states are compared: several comparisons fit into what is kept.
const TRANSACTIONS_MAX: usize = 16_384;
/// Comparisons that wait for their result.
const POINTS_MAX: usize = 8;
/// Reports of one voter.
const REPORTS_MAX: usize = 8;
/// How often a report that does not come is asked for.
const TRIES_MAX: u32 = 8;
