//! The checks that follow each turn of a member, regardless of the application, one per file.
//!
//! A *turn* is one iteration of a member's run loop. A member's *life* is its start count, by which
//! a checker tells a restart from a value that went back. *Rot* is the fault that corrupts a
//! member's state in memory.

mod committed;
mod completeness;
mod election;
mod histories;
mod matching;
mod monotone;
mod pins;
mod state;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::{
    base::id::NodeId,
    core::{
        node::{BasicStatus, Node},
        wire::{Body, FRAME_BYTES_MAX, Fragment, Frame},
    },
};

pub(super) use histories::Histories;

/// The invariants that hold across the members of one history, which is one lineage of a cluster.
/// Each field with a module's name is the checker in that module.
#[derive(Debug, Default)]
pub(super) struct Agreement {
    /// The last observed status of each member, with its start count.
    seen: BTreeMap<NodeId, (u64, BasicStatus)>,
    committed: committed::Committed,
    completeness: completeness::Completeness,
    election: election::Election,
    matching: matching::Matching,
    monotone: monotone::Monotone,
    pins: pins::Pins,
    state: state::States,
    /// The members that were in quarantine when last observed. A member is quarantined while its
    /// state is known to be corrupt, until it has installed that of a peer.
    held: BTreeSet<NodeId>,
}

impl Agreement {
    /// Checks a member after a turn. `life` is its start count. An error has the name of the failed
    /// check and the reason.
    pub(super) fn observe(
        &mut self,
        id: NodeId,
        life: u64,
        seen: &BasicStatus,
        node: &Node,
    ) -> Result<(), (&'static str, String)> {
        // The state that ends a quarantine comes from a peer, so `monotone` must allow it to be
        // ahead of the member's own log.
        if node.is_quarantined() {
            self.held.insert(id);
        } else if self.held.remove(&id) {
            self.monotone.expect_ahead(id);
        }
        // Most turns do not change the status, and then there is nothing new to check.
        let before = self.seen.insert(id, (life, *seen));
        if before == Some((life, *seen)) {
            return Ok(());
        }
        if before.is_none_or(|(last, _)| last != life) {
            self.state.started(id);
        }
        let term_at = |index| node.entry_term(index);
        // A quarantine pauses consensus, possibly with a new term that is neither durable nor sent.
        // The member may forget that term, so only its previous term and vote bind it.
        let bound =
            if node.is_quarantined() { self.monotone.at_last_term(id, seen) } else { *seen };
        // An empty founder shows the term of a bootstrap that it has only prepared. It drops that
        // term if it joins an existing cluster instead, so the term does not bind it. A member that
        // `monotone` has recorded before is still checked against that record.
        let has_only_prepared = !node.has_state() && seen.term <= FOUNDING_TERM && seen.vote == 0;
        if !has_only_prepared || self.monotone.knows(id) {
            self.monotone.observe(id, life, &bound).map_err(|why| ("monotone", why))?;
        }
        self.pins.observe(id, node.pins()).map_err(|why| ("pins", why))?;
        self.election.observe(id, seen).map_err(|why| ("election", why))?;
        self.matching.observe(id, life, seen, node).map_err(|why| ("matching", why))?;
        self.committed.observe(id, life, seen, node).map_err(|why| ("committed", why))?;
        let complete = self.completeness.observe(id, seen, &self.committed, term_at);
        complete.map_err(|why| ("completeness", why))?;
        // The digest is compared once for each applied index, and again after a restart.
        match before {
            Some((last, before)) if last == life && before.applied == seen.applied => Ok(()),
            _ => {
                let states = self.state.observe(id, seen.applied, node.digest());
                states.map_err(|why| ("states", why))
            }
        }
    }

    /// Records a frame that a member sent in its last turn.
    pub(super) fn sent(&mut self, id: NodeId, frame: &Bytes) {
        self.monotone.sent(id, frame);
    }

    /// Records that a member's memory was corrupted, so its state may differ until it is replaced.
    pub(super) fn expect_rot(&mut self, id: NodeId) {
        self.state.expect_rot(id);
    }

    /// Returns whether a member has had or may have installed a corrupt state, or may be outvoted
    /// by one.
    pub(super) fn may_be_corrupt(&self, id: NodeId) -> bool {
        self.state.is_touched(id) || self.state.has_spread()
    }

    /// Records a frame between members, because a corrupt state may spread before it is detected.
    pub(super) fn spreads(&mut self, id: NodeId, to: NodeId, frame: &Bytes) {
        if self.state.is_touched(id) {
            let decoded = Frame::decode(frame, FRAME_BYTES_MAX);
            // A piece of a fragmented frame does not show its contents, so it may be a snapshot.
            let is_piece = matches!(Fragment::decode(frame), Ok(Some(Fragment::Piece { .. })));
            if is_piece || matches!(decoded, Ok(Frame { body: Body::SnapshotChunk(_), .. })) {
                self.state.offered(to);
            }
        }
    }

    /// Forgets a member that has lost its disk.
    pub(super) fn forget(&mut self, id: NodeId) {
        self.monotone.forget(id);
        self.pins.forget(id);
    }
}

/// The initial Raft term of a cluster.
pub(super) const FOUNDING_TERM: u64 = 1;

/// Returns the status of a follower that has not voted, and whose log ends at `commit`.
#[cfg(test)]
fn basic_status(term: u64, commit: u64, applied: u64) -> BasicStatus {
    BasicStatus {
        term,
        vote: 0,
        leads: false,
        commit,
        applied,
        last_index: commit,
        zxid: applied,
        pins: 0,
    }
}

#[cfg(test)]
fn id(id: u64) -> NodeId {
    NodeId::new(id).expect("small")
}
