//! Whether the state is the one that the log makes, as comparisons with the others say; and how far
//! this member has come with replacing it, if it is not.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    id::{NodeId, Zxid},
    namespace::Namespace,
    node::{
        cluster::membership::Membership,
        reporting::status::{Divergence, Mismatch},
        snapshot::transfer::Incoming,
        verification::digests::{Digests, Minority, majority},
    },
    wire::{Body, MARKS_MAX},
};

#[derive(Debug)]
pub(in crate::node) struct Integrity {
    pub(in crate::node) digests: Digests,
    /// While the state is not to be used.
    pub(in crate::node) quarantine: Option<Quarantine>,
    pub(in crate::node) replaced: Option<Replaced>,
}

/// The state of another member took the place of a bad one.
#[derive(Clone, Copy, Debug)]
pub(in crate::node) struct Replaced {
    /// What had been wrong.
    pub(in crate::node) mismatch: Mismatch,
    /// The state was that after this entry, and the log may have to come there yet.
    pub(in crate::node) index: u64,
}

impl Integrity {
    /// `diverged_at` is the entry after which an earlier opening found the state to be bad, or 0.
    pub(in crate::node) fn new(digests: Digests, diverged_at: u64) -> Self {
        let quarantine = (diverged_at > 0).then(|| Quarantine::reopened(diverged_at));
        Self { digests, quarantine, replaced: None }
    }

    /// Whether the state is that after this entry already, or after a later one.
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

/// A state that is not to be used.
#[derive(Debug)]
pub(in crate::node) struct Quarantine {
    pub(in crate::node) mismatch: Mismatch,
    /// The last transaction that the comparison was about.
    zxid: Zxid,
    pub(in crate::node) phase: Phase,
    /// Who is asked now.
    pub(in crate::node) peer: Option<NodeId>,
    asked_tick: u64,
    tries: u32,
    /// The others' digests after the entry whose state is taken over.
    pub(in crate::node) votes: BTreeMap<NodeId, u64>,
}

#[derive(Debug)]
pub(in crate::node) enum Phase {
    /// The marks of a member of the majority after this transaction are looked for.
    Search(Zxid),
    /// A peer is asked for its state.
    Ask,
    /// Its state comes, chunk by chunk.
    Fetch(Box<Incoming>),
    /// It is there, and a majority of its voters has to confirm its digest.
    Verify(Box<Staged>),
}

/// The state of a peer.
#[derive(Debug)]
pub(in crate::node) struct Staged {
    pub(in crate::node) index: u64,
    pub(in crate::node) digest: u64,
    pub(in crate::node) namespace: Namespace,
    pub(in crate::node) voters: BTreeSet<NodeId>,
}

impl Quarantine {
    /// An earlier opening found the state to be bad.
    pub(in crate::node) fn reopened(index: u64) -> Self {
        let mismatch = Mismatch { index, last_good: None, first_bad: None };
        Self::new(mismatch, Zxid::ZERO, Phase::Ask, None)
    }

    /// A comparison found the state to be bad.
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

    /// The entry whose state is taken over.
    pub(in crate::node) fn index(&self) -> Option<u64> {
        match &self.phase {
            Phase::Search(_) | Phase::Ask => None,
            Phase::Fetch(incoming) => Some(incoming.id.index),
            Phase::Verify(staged) => Some(staged.index),
        }
    }

    /// What to ask for next. `is_repeat` if it was asked for in vain.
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

    /// Whether to ask the same member again, or else the next one; `None` while an answer may come.
    pub(in crate::node) fn asks_again(&mut self, tick: u64, answer_ticks: u64) -> Option<bool> {
        if tick - self.asked_tick < answer_ticks {
            return None;
        }
        self.tries += 1;
        let tries_max = match self.phase {
            // Who was asked may not have applied as much yet.
            Phase::Search(_) | Phase::Fetch(_) => 3,
            Phase::Ask => 1,
            Phase::Verify(_) => 20,
        };
        Some(self.tries < tries_max)
    }

    /// Looks for the first difference in a peer's marks, and for where to go on.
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
            // It went bad after the last transaction, or nobody remembers so far back.
            None => self.mismatch.first_bad = Some(self.zxid),
        }
    }

    /// The whole state of the peer is there.
    pub(in crate::node) fn stage(
        &mut self,
        index: u64,
        namespace: Namespace,
        membership: &Membership,
    ) {
        let (digest, voters) = (namespace.digest().value, membership.voters());
        self.phase = Phase::Verify(Box::new(Staged { index, digest, namespace, voters }));
    }

    /// Whether most voters have the state that was received; `None` as long as too few have told.
    pub(in crate::node) fn verdict(&self) -> Option<bool> {
        let Phase::Verify(staged) = &self.phase else {
            return None;
        };
        let votes = self.votes.iter().filter(|(id, _)| staged.voters.contains(id));
        let votes = votes.map(|(id, digest)| (*id, *digest)).collect();
        majority(&votes, staged.voters.len()).map(|digest| digest == staged.digest)
    }
}
