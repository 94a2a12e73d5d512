//! Checks that committed entries are immutable, and identical on every member.

use std::collections::BTreeMap;

use crate::{
    id::NodeId,
    node::{BasicStatus, Node},
};

/// The term of each entry that any member has committed. [`Matching`](super::matching::Matching)
/// checks the contents.
#[derive(Debug, Default)]
pub(super) struct Committed {
    /// By the index of the entry.
    terms: BTreeMap<u64, u64>,
    /// The start count of each member, and the index up to which it was checked since that start.
    looked: BTreeMap<NodeId, (u64, u64)>,
}

impl Committed {
    /// Checks the entries that member `id` has committed since its last check. `seen` is its status
    /// after a turn. `life` is its start count, and after a restart its entries are checked again.
    pub(super) fn observe(
        &mut self,
        id: NodeId,
        life: u64,
        seen: &BasicStatus,
        node: &Node,
    ) -> Result<(), String> {
        let looked = self.looked.entry(id).or_default();
        if looked.0 != life {
            *looked = (life, 0);
        }
        let known = std::mem::replace(&mut looked.1, seen.commit);
        for index in known.max(seen.commit.saturating_sub(LOOK_BACK)) + 1..=seen.commit {
            // Entries that a snapshot covers are no longer in memory.
            if let Some(term) = node.entry_term(index) {
                self.commit(id, index, term)?;
            }
        }
        Ok(())
    }

    /// Records that member `id` has committed an entry. Fails if another term was committed at that
    /// index.
    pub(super) fn commit(&mut self, id: NodeId, index: u64, term: u64) -> Result<(), String> {
        match *self.terms.entry(index).or_insert(term) {
            first if first != term => Err(format!(
                "entry {index} was committed with term {first}, but member {id} has {term}"
            )),
            _ => Ok(()),
        }
    }

    /// Returns the index and term of the last committed entry before `term`.
    pub(super) fn last_before(&self, term: u64) -> Option<(u64, u64)> {
        let mut latest = self.terms.iter().rev().map(|(index, of)| (*index, *of));
        latest.find(|(_, of)| *of < term)
    }
}

/// The maximum number of entries to check in one turn. If there are more, as after a restart, only
/// the newest are checked.
const LOOK_BACK: u64 = 10_000;

#[cfg(test)]
mod tests {
    use super::{super::*, *};

    #[test]
    fn an_entry_that_is_committed_twice_is_detected() {
        let mut committed = Committed::default();
        // `commit` takes the member, the index and the term.
        for (by, index) in [(1, 1), (2, 1), (1, 2)] {
            assert!(committed.commit(id(by), index, 2).is_ok());
        }
        assert!(committed.commit(id(3), 2, 3).is_err());
        assert!(committed.commit(id(3), 3, 3).is_ok());
        assert_eq!((committed.last_before(3), committed.last_before(2)), (Some((2, 2)), None));
    }
}
