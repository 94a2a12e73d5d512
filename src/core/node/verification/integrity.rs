//! The result of comparing this member's state with those of its peers, and the progress of
//! replacing it if it has diverged (docs/design/divergence.md, "Quarantine").
//!
//! A replacement goes through the variants of [`Phase`] in order. If a peer stops responding, or
//! its state is rejected, the replacement returns to [`Phase::RequestState`] with the next peer.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    base::{
        collections::CollectOrdered,
        id::{NodeId, Zxid},
    },
    core::{
        namespace::Namespace,
        node::{
            cluster::membership::Membership,
            reporting::status::{Divergence, Mismatch},
            snapshot::incoming::IncomingSnapshot,
            verification::digests::{Digests, Minority, majority},
        },
        wire::{Body, MARKS_MAX},
    },
};

/// A member's knowledge about the correctness of its state.
#[derive(Debug)]
pub(in crate::core::node) struct Integrity {
    pub(in crate::core::node) digests: Digests,
    /// Set while the state must not be used.
    pub(in crate::core::node) quarantine: Option<Quarantine>,
    /// The latest replacement of the state during this boot.
    pub(in crate::core::node) replaced: Option<Replaced>,
}

/// A note that a diverged state was replaced with a copy from a peer.
#[derive(Clone, Copy, Debug)]
pub(in crate::core::node) struct Replaced {
    /// The mismatch that caused the replacement.
    pub(in crate::core::node) mismatch: Mismatch,
    /// The index of the copied state. The local log may not have reached it yet.
    pub(in crate::core::node) index: u64,
}

impl Integrity {
    /// `diverged_at` is the index at which an earlier boot detected divergence, or 0.
    pub(in crate::core::node) fn new(digests: Digests, diverged_at: u64) -> Self {
        let quarantine =
            if diverged_at > 0 { Some(Quarantine::reopened(diverged_at)) } else { None };
        Self { digests, quarantine, replaced: None }
    }

    /// Returns whether the state copied from a peer already includes the entry at `index`.
    pub(in crate::core::node) fn covers(&self, index: u64) -> bool {
        self.replaced.is_some_and(|replaced| index <= replaced.index)
    }

    /// Returns the finding for the status. A present problem takes precedence over a past one.
    pub(in crate::core::node) fn divergence(&self) -> Option<Divergence> {
        if let Some(quarantine) = &self.quarantine {
            return Some(Divergence::Quarantined(quarantine.mismatch));
        }
        // A comparison is unresolved if the voters differ, and no digest has a majority.
        if let Some((index, digests)) = &self.digests.unresolved {
            return Some(Divergence::Unresolved { index: *index, digests: digests.clone() });
        }
        let Replaced { mismatch, index } = self.replaced?;
        Some(Divergence::Replaced { mismatch, index })
    }
}

/// The progress of replacing a diverged state.
#[derive(Debug)]
pub(in crate::core::node) struct Quarantine {
    pub(in crate::core::node) mismatch: Mismatch,
    /// The last transaction covered by the comparison.
    compared_zxid: Zxid,
    pub(in crate::core::node) phase: Phase,
    /// The peer that is currently being queried.
    pub(in crate::core::node) peer: Option<NodeId>,
    /// The tick at which the last request was sent.
    asked_tick: u64,
    /// The number of times that the current request has timed out.
    timeouts: u32,
    /// The digests that peers have reported for the index of the state being copied.
    pub(in crate::core::node) votes: BTreeMap<NodeId, u64>,
}

/// A step in the replacement of a diverged state.
#[derive(Debug)]
pub(in crate::core::node) enum Phase {
    /// Searching for the first bad transaction after this zxid, using the marks of a member of the
    /// majority.
    Search(Zxid),
    /// Requesting the state of a peer.
    RequestState,
    /// Receiving the peer's state.
    Fetch(Box<IncomingSnapshot>),
    /// Waiting for a majority of the voters in the received state to confirm its digest.
    Verify(Box<ReceivedState>),
}

/// The reaction to a request that has timed out.
#[derive(Clone, Copy, Debug)]
pub(in crate::core::node) enum Retry {
    /// Repeat the request.
    SameRequest,
    /// Start over with another peer.
    NextPeer,
}

/// The result of verifying a received state.
#[derive(Clone, Copy, Debug)]
pub(in crate::core::node) enum Verdict {
    /// A majority of the voters has the digest of the received state.
    Confirmed,
    /// A majority of the voters has another digest.
    Rejected,
}

/// A state received from a peer, not yet verified.
#[derive(Debug)]
pub(in crate::core::node) struct ReceivedState {
    pub(in crate::core::node) index: u64,
    pub(in crate::core::node) digest: u64,
    pub(in crate::core::node) namespace: Namespace,
    pub(in crate::core::node) voters: BTreeSet<NodeId>,
}

impl Quarantine {
    /// Resumes a quarantine that began during an earlier boot.
    pub(in crate::core::node) fn reopened(index: u64) -> Self {
        // The marks were in memory, so the search for the first bad transaction is skipped.
        let mismatch = Mismatch { index, last_good: None, first_bad: None };
        Self::new(mismatch, Zxid::ZERO, Phase::RequestState, None)
    }

    /// Starts a quarantine after a comparison has detected divergence.
    pub(in crate::core::node) fn found(minority: &Minority, own: NodeId) -> Self {
        let &Minority { index, zxid, last_good, ref voters, .. } = minority;
        let mismatch = Mismatch { index, last_good, first_bad: None };
        let phase = Phase::Search(last_good.unwrap_or(Zxid::ZERO));
        // `minority` describes this member's mismatch. Its `voters` are those of the majority.
        let peer = voters.iter().copied().find(|&id| id != own);
        Self::new(mismatch, zxid, phase, peer)
    }

    fn new(mismatch: Mismatch, compared_zxid: Zxid, phase: Phase, peer: Option<NodeId>) -> Self {
        let votes = BTreeMap::new();
        Self { mismatch, compared_zxid, phase, peer, asked_tick: 0, timeouts: 0, votes }
    }

    /// Returns the index of the state that is being copied.
    pub(in crate::core::node) fn index(&self) -> Option<u64> {
        match &self.phase {
            Phase::Search(_) | Phase::RequestState => None,
            Phase::Fetch(incoming) => Some(incoming.id.index),
            Phase::Verify(received) => Some(received.index),
        }
    }

    /// Returns the request of the current phase. `is_repeat` is set if the previous one timed out.
    /// `index_min` is the lowest index of a state that this member can accept.
    pub(in crate::core::node) fn next_request(
        &mut self,
        index_min: u64,
        tick: u64,
        is_repeat: bool,
    ) -> Body {
        self.asked_tick = tick;
        if !is_repeat {
            self.timeouts = 0;
        }
        match &mut self.phase {
            Phase::Search(after) => Body::MarksAsk { after: *after },
            Phase::RequestState => Body::StateAsk { index: index_min },
            Phase::Fetch(incoming) => incoming.pull_from(incoming.from, tick),
            Phase::Verify(received) => Body::DigestAsk { index: received.index },
        }
    }

    /// Returns how to retry the current request, or `None` if its response is not overdue, which it
    /// is after `answer_ticks`.
    pub(in crate::core::node) fn poll_timeout(
        &mut self,
        tick: u64,
        answer_ticks: u64,
    ) -> Option<Retry> {
        let is_due = match &self.phase {
            Phase::Fetch(incoming) => incoming.is_overdue(tick, answer_ticks),
            _ => tick - self.asked_tick >= answer_ticks,
        };
        if !is_due {
            return None;
        }
        self.timeouts += 1;
        let tries_max = match self.phase {
            // A message may have been lost, and another peer would have to start over.
            Phase::Search(_) | Phase::Fetch(_) => 3,
            // Nothing is lost by moving on, and this peer may not have applied far enough.
            Phase::RequestState => 1,
            // The request goes to all peers, and a majority may need time to apply that far. Giving
            // up discards the received state.
            Phase::Verify(_) => 20,
        };
        Some(if self.timeouts < tries_max { Retry::SameRequest } else { Retry::NextPeer })
    }

    /// Searches a peer's marks for the first difference, and selects the next phase.
    pub(in crate::core::node) fn search(&mut self, own: &Digests, peer_marks: &[(Zxid, u64)]) {
        // The search ends with this response, unless the match below continues it.
        self.phase = Phase::RequestState;
        for &(zxid, peer_mark) in
            peer_marks.iter().take_while(|(zxid, _)| *zxid <= self.compared_zxid)
        {
            match own.mark(zxid) {
                Some(own_mark) if own_mark == peer_mark => self.mismatch.last_good = Some(zxid),
                // This member no longer has a mark that old, which shows no difference.
                None if own.is_before_marks(zxid) => {}
                _ => {
                    self.mismatch.first_bad = Some(zxid);
                    return;
                }
            }
        }

        match peer_marks.last() {
            // The response was full, so the peer may have further marks.
            Some(&(last, _)) if peer_marks.len() == MARKS_MAX && last < self.compared_zxid => {
                self.phase = Phase::Search(last);
            }
            // The state diverged after the last transaction, or the marks do not go back far
            // enough.
            _ => self.mismatch.first_bad = Some(self.compared_zxid),
        }
    }

    /// Keeps the complete state of the peer until a majority has reported its digest.
    pub(in crate::core::node) fn begin_verification(
        &mut self,
        index: u64,
        namespace: Namespace,
        membership: &Membership,
    ) {
        let digest = namespace.digest().value;
        let voters = membership.voters();
        self.phase = Phase::Verify(Box::new(ReceivedState { index, digest, namespace, voters }));
    }

    /// Returns whether a majority of the voters has the received state, or `None` if no digest has
    /// a majority yet.
    pub(in crate::core::node) fn verdict(&self) -> Option<Verdict> {
        let Phase::Verify(received) = &self.phase else {
            return None;
        };
        // Learners report digests too, but do not count.
        let votes = self.votes.iter().filter(|(id, _)| received.voters.contains(id));
        let votes = votes.map(|(id, digest)| (*id, *digest)).collect_map();
        let digest = majority(&votes, received.voters.len())?;
        Some(if digest == received.digest { Verdict::Confirmed } else { Verdict::Rejected })
    }
}
