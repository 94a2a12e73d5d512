//! State machine safety: members that have applied the same entries have the same state, unless a
//! fault corrupted their memory.
//!
//! States are compared by their digests. A member whose memory was corrupted is exempt until its
//! state matches a sound one again. Before the corruption is detected, the member may also store
//! its state in a snapshot or send it to a peer, so the checker tracks where it can have gone.

use std::collections::{BTreeMap, BTreeSet};

use crate::base::id::NodeId;

/// The digest after each entry, and the member that reported it first.
#[derive(Debug, Default)]
pub(super) struct States {
    /// By the index of the entry. Members that may be corrupt add none.
    digests: BTreeMap<u64, (u64, NodeId)>,
    /// The members whose state may be corrupt, with their last applied index and digest.
    rotten: BTreeMap<NodeId, Option<(u64, u64)>>,
    /// The members that have had a corrupt state, which may still be on their disk.
    touched: BTreeSet<NodeId>,
    /// The members that were sent a possibly corrupt state, and may install it at any time.
    offered: BTreeSet<NodeId>,
    /// Whether a corrupt state has spread. It may reach a majority, and the rest then adopt it.
    spread: bool,
}

impl States {
    /// Checks the digest of a member that has applied all entries up to `applied`.
    pub(super) fn observe(&mut self, id: NodeId, applied: u64, digest: u64) -> Result<(), String> {
        let state = (applied, digest);
        if self.spread {
            return Ok(());
        }
        if let Some(last) = self.rotten.get_mut(&id) {
            *last = Some(state);
            // The state was replaced once it matches that of a member that cannot have copied it.
            let replaced =
                |(known, first): &(u64, NodeId)| *known == digest && !self.offered.contains(first);
            if self.digests.get(&applied).is_some_and(replaced) {
                self.rotten.remove(&id);
            }
            return Ok(());
        }
        let (known, first) = *self.digests.entry(applied).or_insert((digest, id));
        if known != digest {
            if self.offered.contains(&id) || self.offered.contains(&first) {
                self.spread = true;
                return Ok(());
            }
            return Err(format!(
                "after entry {applied} the digest is {known:x} on {first}, and {digest:x} on {id}"
            ));
        }
        // A corrupt member that was ahead of this sound one had the same state, so it is repaired.
        if !self.offered.contains(&id) {
            self.rotten.retain(|_, last| *last != Some(state));
        }
        Ok(())
    }

    /// Records that a member's memory was corrupted.
    pub(super) fn expect_rot(&mut self, id: NodeId) {
        self.rotten.entry(id).or_default();
        self.touched.insert(id);
    }

    /// Records that a member restarted, possibly from a snapshot of its corrupt state.
    pub(super) fn started(&mut self, id: NodeId) {
        if self.touched.contains(&id) {
            self.expect_rot(id);
        }
    }

    /// Returns whether a member has had or may have installed a corrupt state, and so may send one.
    pub(super) fn is_touched(&self, id: NodeId) -> bool {
        self.touched.contains(&id) || self.offered.contains(&id)
    }

    /// Returns whether a corrupt state has spread to another member.
    pub(super) fn has_spread(&self) -> bool {
        self.spread
    }

    /// Records that a member was sent a possibly corrupt state.
    pub(super) fn offered(&mut self, id: NodeId) {
        self.offered.insert(id);
    }
}

#[cfg(test)]
mod tests {
    use super::{super::*, *};

    /// Returns whether the checker exempts the state of `member`.
    fn may_be_bad(states: &States, member: u64) -> bool {
        states.spread || states.rotten.contains_key(&id(member))
    }

    #[test]
    fn a_different_state_after_the_same_entry_is_detected() {
        // `observe` takes the member, its applied index and its digest.
        let mut states = States::default();
        assert!(states.observe(id(1), 5, 7).is_ok());
        assert!(states.observe(id(2), 5, 7).is_ok());
        assert!(states.observe(id(3), 5, 9).is_err());
    }

    #[test]
    fn corrupt_memory_exempts_only_its_member_until_its_state_is_replaced() {
        // Member 3 is corrupt, so its digest for entry 5 is not the reference. That of member 1 is.
        let mut states = States::default();
        states.expect_rot(id(3));
        assert!(states.observe(id(3), 5, 9).is_ok());
        assert!(states.observe(id(1), 5, 7).is_ok(), "what is bad is no measure");
        assert!(states.observe(id(2), 5, 8).is_err());
        // Member 3 is exempt until the sound member 1 reports the same state, at entry 6.
        assert!(states.observe(id(3), 6, 4).is_ok());
        assert!(may_be_bad(&states, 3));
        assert!(states.observe(id(1), 6, 4).is_ok(), "it was replaced");
        assert!(states.observe(id(1), 7, 1).is_ok());
        assert!(states.observe(id(3), 7, 2).is_err());
        // A restart may load the corrupt state from disk, so it exempts member 3 again, but not 2.
        states.started(id(3));
        states.started(id(2));
        assert!(states.observe(id(3), 7, 2).is_ok(), "its disk had the bad one");
        assert!(states.observe(id(2), 7, 2).is_err());
        // Member 2 may install the state of 3, so their agreement proves nothing. Once member 2
        // differs from the reference, the corruption has spread, and all members are exempt.
        states.expect_rot(id(3));
        states.offered(id(2));
        assert!(states.observe(id(2), 8, 5).is_ok());
        assert!(states.observe(id(3), 8, 5).is_ok());
        assert!(may_be_bad(&states, 3), "the other one may have it from this one");
        assert!(states.observe(id(2), 7, 1).is_ok(), "it has not taken it yet");
        assert!(!may_be_bad(&states, 1));
        assert!(states.observe(id(2), 7, 2).is_ok());
        assert!(may_be_bad(&states, 1), "who is right may be outvoted");
    }
}
