//! The result of comparing this member's state with those of its peers, and the progress of
//! replacing it if it has diverged.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    id::{NodeId, Zxid},
    namespace::Namespace,
    node::{
        cluster::membership::Membership,
        reporting::status::{Divergence, Mismatch},
        snapshot::incoming::Incoming,
        verification::digests::{Digests, Minority, majority},
    },
    wire::{Body, MARKS_MAX},
};

#[derive(Debug)]
pub(in crate::node) struct Integrity {
    pub(in crate::node) digests: Digests,
    /// Set while the state must not be used.
    pub(in crate::node) quarantine: Option<Quarantine>,
    pub(in crate::node) replaced: Option<Replaced>,
}

/// A record that a diverged state was replaced with a copy from a peer.
#[derive(Clone, Copy, Debug)]
pub(in crate::node) struct Replaced {
    /// The mismatch that caused the replacement.
    pub(in crate::node) mismatch: Mismatch,
    /// The index of the copied state. The local log may not have reached it yet.
    pub(in crate::node) index: u64,
}

impl Integrity {
    /// `diverged_at` is the index at which an earlier boot detected divergence, or 0.
    pub(in crate::node) fn new(digests: Digests, diverged_at: u64) -> Self {
        let quarantine = (diverged_at > 0).then(|| Quarantine::reopened(diverged_at));
        Self { digests, quarantine, replaced: None }
    }

    /// Returns whether the state copied from a peer already includes the entry at `index`.
    pub(in crate::node) fn covers(&self, index: u64) -> bool {
        self.replaced.is_some_and(|replaced| index <= replaced.index)
    }

    pub(in crate::node) fn divergence(&self) -> Option<Divergence> {
        if let Some(quarantine) = &self.quarantine {
            return Some(Divergence::Quarantined(quarantine.mismatch));
        }
        if let Some((index, digests)) = &self.digests.unresolved {
            return Some(Divergence::Unresolved { index: *index, digests: digests.clone() });
        }
        let replaced = self.replaced;
        replaced.map(|Replaced { mismatch, index }| Divergence::Replaced { mismatch, index })
    }
}

/// The progress of replacing a diverged state.
#[derive(Debug)]
pub(in crate::node) struct Quarantine {
    pub(in crate::node) mismatch: Mismatch,
    /// The last transaction covered by the comparison.
    zxid: Zxid,
    pub(in crate::node) phase: Phase,
    /// The peer that is currently being queried.
    pub(in crate::node) peer: Option<NodeId>,
    asked_tick: u64,
    tries: u32,
    /// The digests that peers have reported for the index of the state being copied.
    pub(in crate::node) votes: BTreeMap<NodeId, u64>,
}

#[derive(Debug)]
pub(in crate::node) enum Phase {
    /// Searching for the first bad transaction after this zxid, using the marks of a member of the
    /// majority.
    Search(Zxid),
    /// Requesting the state of a peer.
    Ask,
    /// Receiving the peer's state.
    Fetch(Box<Incoming>),
    /// Waiting for a majority of the voters in the received state to confirm its digest.
    Verify(Box<Staged>),
}

/// A state received from a peer, not yet verified.
#[derive(Debug)]
pub(in crate::node) struct Staged {
    pub(in crate::node) index: u64,
    pub(in crate::node) digest: u64,
    pub(in crate::node) namespace: Namespace,
    pub(in crate::node) voters: BTreeSet<NodeId>,
}

impl Quarantine {
    /// Resumes a quarantine that began during an earlier boot.
    pub(in crate::node) fn reopened(index: u64) -> Self {
        let mismatch = Mismatch { index, last_good: None, first_bad: None };
        Self::new(mismatch, Zxid::ZERO, Phase::Ask, None)
    }

    /// Starts a quarantine after a comparison has detected divergence.
    pub(in crate::node) fn found(minority: &Minority, own: NodeId) -> Self {
        let &Minority { index, zxid, last_good, ref voters, .. } = minority;
        let mismatch = Mismatch { index, last_good, first_bad: None };
        let phase = Phase::Search(last_good.unwrap_or(Zxid::ZERO));
        let peer = voters.iter().copied().find(|&id| id != own);
        Self::new(mismatch, zxid, phase, peer)
    }

    fn new(mismatch: Mismatch, zxid: Zxid, phase: Phase, peer: Option<NodeId>) -> Self {
        let votes = BTreeMap::new();
        Self { mismatch, zxid, phase, peer, asked_tick: 0, tries: 0, votes }
    }

    /// Returns the index of the state that is being copied.
    pub(in crate::node) fn index(&self) -> Option<u64> {
        match &self.phase {
            Phase::Search(_) | Phase::Ask => None,
            Phase::Fetch(incoming) => Some(incoming.id.index),
            Phase::Verify(staged) => Some(staged.index),
        }
    }

    /// Returns the next request. `is_repeat` is set if the previous one timed out.
    pub(in crate::node) fn ask(&mut self, applied: u64, tick: u64, is_repeat: bool) -> Body {
        self.asked_tick = tick;
        if !is_repeat {
            self.tries = 0;
        }
        match &mut self.phase {
            Phase::Search(after) => Body::MarksAsk { after: *after },
            Phase::Ask => Body::StateAsk { index: applied },
            Phase::Fetch(incoming) => incoming.ask(incoming.from, tick),
            Phase::Verify(staged) => Body::DigestAsk { index: staged.index },
        }
    }

    /// Returns whether to retry with the same peer (`true`) or move on to the next (`false`), or
    /// `None` if the request has not timed out yet.
    pub(in crate::node) fn should_retry(&mut self, tick: u64, answer_ticks: u64) -> Option<bool> {
        let is_due = match &self.phase {
            Phase::Fetch(incoming) => incoming.is_silent(tick, answer_ticks),
            _ => tick - self.asked_tick >= answer_ticks,
        };
        if !is_due {
            return None;
        }
        self.tries += 1;
        let tries_max = match self.phase {
            // The peer may not have applied this far yet.
            Phase::Search(_) | Phase::Fetch(_) => 3,
            Phase::Ask => 1,
            Phase::Verify(_) => 20,
        };
        Some(self.tries < tries_max)
    }

    /// Searches a peer's marks for the first difference, and selects the next phase.
    pub(in crate::node) fn search(&mut self, own: &Digests, items: &[(Zxid, u64)]) {
        self.phase = Phase::Ask;
        for &(zxid, mark) in items.iter().take_while(|item| item.0 <= self.zxid) {
            match own.mark(zxid) {
                Some(own) if own == mark => self.mismatch.last_good = Some(zxid),
                None if own.is_before_marks(zxid) => {}
                _ => {
                    self.mismatch.first_bad = Some(zxid);
                    return;
                }
            }
        }
        match items.last().filter(|last| items.len() == MARKS_MAX && last.0 < self.zxid) {
            Some(&(last, _)) => self.phase = Phase::Search(last),
            // The state diverged after the last transaction, or the marks do not go back far
            // enough.
            None => self.mismatch.first_bad = Some(self.zxid),
        }
    }

    /// Stages the complete state of the peer for verification.
    pub(in crate::node) fn stage(
        &mut self,
        index: u64,
        namespace: Namespace,
        membership: &Membership,
    ) {
        let digest = namespace.digest().value;
        let voters = membership.voters();
        self.phase = Phase::Verify(Box::new(Staged { index, digest, namespace, voters }));
    }

    /// Returns whether a majority of the voters has the received state, or `None` if no digest has
    /// a majority yet.
    pub(in crate::node) fn verdict(&self) -> Option<bool> {
        let Phase::Verify(staged) = &self.phase else {
            return None;
        };
        let votes = self.votes.iter().filter(|(id, _)| staged.voters.contains(id));
        let votes = votes.map(|(id, digest)| (*id, *digest)).collect();
        majority(&votes, staged.voters.len()).map(|digest| digest == staged.digest)
    }
}
