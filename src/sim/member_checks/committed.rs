//! Checks that committed entries are immutable, and identical on every member.

use std::collections::BTreeMap;

use crate::{
    base::id::NodeId,
    core::node::{BasicStatus, Node},
};

/// The term of each entry that any member has committed. [`Matching`](super::matching::Matching)
/// checks the contents.
#[derive(Debug, Default)]
pub(super) struct Committed {
    /// By the index of the entry.
    terms: BTreeMap<u64, Terms>,
    /// The start count of each member, and the index up to which it was checked since that start.
    looked: BTreeMap<NodeId, (u64, u64)>,
}

/// The two terms of a committed entry. They differ if its leader was replaced before the commit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    /// The term that the entry has in the log.
    pub(super) appended: u64,
    /// The term of the leader that has committed the entry.
    pub(super) committed: u64,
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
        // A leader moves the commit index only to an entry of its own term. If a snapshot covers
        // that entry, it covers the earlier ones too, and there is nothing to check.
        let Some(committed) = node.entry_term(seen.commit) else { return Ok(()) };
        for index in known.max(seen.commit.saturating_sub(LOOK_BACK)) + 1..=seen.commit {
            // Entries that a snapshot covers are no longer in memory.
            if let Some(appended) = node.entry_term(index) {
                self.commit(id, index, Terms { appended, committed })?;
            }
        }
        Ok(())
    }

    /// Records that member `id` has committed an entry. Fails if another term was committed at that
    /// index.
    pub(super) fn commit(&mut self, id: NodeId, index: u64, terms: Terms) -> Result<(), String> {
        // The first report stays, because a member that lags learns of the commit in a later term.
        let first = self.terms.entry(index).or_insert(terms);
        if first.appended != terms.appended {
            return Err(format!(
                "entry {index} was committed with term {}, but member {id} has {}",
                first.appended, terms.appended
            ));
        }
        Ok(())
    }

    /// Returns the index and term of the last entry that a leader before `term` has committed.
    pub(super) fn last_before(&self, term: u64) -> Option<(u64, u64)> {
        let (index, terms) = self.terms.iter().rev().find(|(_, terms)| terms.committed < term)?;
        Some((*index, terms.appended))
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
        let in_term = |term| Terms { appended: term, committed: term };
        // `commit` takes the member, the index and the terms.
        for (by, index) in [(1, 1), (2, 1), (1, 2)] {
            assert!(committed.commit(id(by), index, in_term(2)).is_ok());
        }
        assert!(committed.commit(id(3), 2, in_term(3)).is_err());
        assert!(committed.commit(id(3), 3, in_term(3)).is_ok());
        assert_eq!((committed.last_before(3), committed.last_before(2)), (Some((2, 2)), None));
    }
}
