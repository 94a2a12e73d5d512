//! Log matching: two logs that have an entry of the same index and term are the same up to it,
//! whether it is committed or not.

use std::collections::BTreeMap;

use crate::{
    base::id::NodeId,
    core::node::{BasicStatus, Node},
};

/// The contents and the preceding term of each entry that any member has had. If both agree for
/// each index and term, the logs match by induction.
#[derive(Debug, Default)]
pub(super) struct Matching {
    /// By the index and the term of the entry.
    entries: BTreeMap<(u64, u64), Content>,
    /// The progress of the check on each member.
    looked: BTreeMap<NodeId, LastChecked>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Content {
    checksum: u32,
    /// The term of the entry before, where that was known.
    before: Option<u64>,
}

/// The state of a member's log when it was last checked.
#[derive(Clone, Copy, Debug, Default)]
struct LastChecked {
    /// The member's start count.
    life: u64,
    term: u64,
    commit: u64,
    /// The index of its last entry.
    last: u64,
}

impl Matching {
    /// Checks the entries that member `id` has added since the last call. `seen` is its status
    /// after a turn. Each entry is checked once per member, unless a restart or a new term may have
    /// replaced it.
    pub(super) fn observe(
        &mut self,
        id: NodeId,
        life: u64,
        seen: &BasicStatus,
        node: &Node,
    ) -> Result<(), String> {
        let now = LastChecked { life, term: seen.term, commit: seen.commit, last: seen.last_index };
        let before = self.looked.insert(id, now).unwrap_or_default();
        // The index up to which the log was checked, and cannot have changed since.
        let known = match (before.life == life, before.term == seen.term) {
            (false, _) => 0,
            // A log only grows within a term, and committed entries survive any change of term.
            (true, false) => before.commit,
            (true, true) => before.last,
        };
        for index in known.max(now.last.saturating_sub(LOOK_BACK)) + 1..=now.last {
            // Entries that a snapshot covers are no longer in memory.
            if let Some((term, checksum)) = node.entry(index) {
                let content = Content { checksum, before: node.entry_term(index - 1) };
                self.has(id, (index, term), content)?;
            }
        }
        Ok(())
    }

    /// Records that member `id` has an entry. Fails if another log differs at that index and term.
    fn has(
        &mut self,
        id: NodeId,
        (index, term): (u64, u64),
        content: Content,
    ) -> Result<(), String> {
        let known = self.entries.entry((index, term)).or_insert(content);
        // The preceding term is compared only if both logs know it.
        known.before = known.before.or(content.before);
        let same = Content { before: content.before.or(known.before), ..content };
        if *known != same {
            return Err(format!(
                "entry {index} of term {term} is {known:?} in one log, {content:?} in that of {id}"
            ));
        }
        Ok(())
    }
}

/// The maximum number of entries to check in one turn. If there are more, as after a restart, only
/// the newest are checked.
const LOOK_BACK: u64 = 10_000;

#[cfg(test)]
mod tests {
    use super::{super::*, *};

    #[test]
    fn logs_that_diverge_before_a_common_entry_are_detected() {
        // `has` takes the member, the entry's index and term, and its content.
        let content = |checksum, before| Content { checksum, before };
        let mut matching = Matching::default();
        assert!(matching.has(id(1), (5, 2), content(7, Some(1))).is_ok());
        assert!(matching.has(id(2), (5, 2), content(7, Some(1))).is_ok());
        assert!(
            matching.has(id(2), (5, 3), content(8, Some(2))).is_ok(),
            "nobody has committed it"
        );
        assert!(matching.has(id(3), (5, 2), content(7, None)).is_ok(), "compacted before it");
        assert!(matching.has(id(3), (5, 2), content(8, Some(1))).is_err(), "another command");
        assert!(matching.has(id(3), (5, 2), content(7, Some(2))).is_err(), "after another entry");
        // The first log does not know the term before entry 6, so the third is compared with the
        // second.
        assert!(matching.has(id(1), (6, 3), content(9, None)).is_ok());
        assert!(matching.has(id(2), (6, 3), content(9, Some(3))).is_ok());
        assert!(matching.has(id(3), (6, 3), content(9, Some(2))).is_err(), "the second one knew");
    }
}
