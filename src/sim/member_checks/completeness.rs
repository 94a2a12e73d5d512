//! Leader completeness: committed entries are in the log of every later leader.
//!
//! "Later" refers to the term in which an entry was committed, and not to the entry's own term or
//! to the time. A paused candidate can count its votes after the leader of a higher term has
//! committed entries that the candidate lacks. The candidate then leads its old term, in which no
//! quorum follows it.

use std::collections::BTreeMap;

use crate::{base::id::NodeId, core::node::BasicStatus};

use super::committed::Committed;

/// The last term that each member was seen to lead.
#[derive(Debug, Default)]
pub(super) struct Completeness {
    led: BTreeMap<NodeId, u64>,
}

impl Completeness {
    /// Checks that a new leader has the last entry committed in earlier terms. By log matching, it
    /// then has all earlier ones. `term_at` returns the term of an entry in its log.
    pub(super) fn observe(
        &mut self,
        id: NodeId,
        seen: &BasicStatus,
        committed: &Committed,
        term_at: impl Fn(u64) -> Option<u64>,
    ) -> Result<(), String> {
        // `seen` is the member's status after a turn. A leader is checked only once in each term.
        if !seen.leads || self.led.insert(id, seen.term) == Some(seen.term) {
            return Ok(());
        }
        let Some((index, term)) = committed.last_before(seen.term) else {
            return Ok(());
        };
        match term_at(index) {
            Some(own) if own != term => Err(format!(
                "{id} leads term {}, but its entry {index} has term {own} and one of term {term} \
                 was committed",
                seen.term
            )),
            None if index > seen.last_index => Err(format!(
                "{id} leads term {}, but its log ends at {} and entry {index} was committed",
                seen.term, seen.last_index
            )),
            // The entry matches, or a snapshot has replaced it.
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::*, *};
    use crate::sim::member_checks::committed::Terms;

    #[test]
    fn an_incomplete_leader_is_detected() {
        let mut committed = Committed::default();
        // Member 1 has committed the entries 1 and 2 in term 2.
        for index in 1..=2 {
            committed.commit(id(1), index, Terms { appended: 2, committed: 2 }).unwrap();
        }
        // Member 3 leads term 4. Its log ends at `last_index`, and entry 2 has `term`, if it is in
        // memory. The zeros are its commit and applied indexes, which the check ignores.
        let elected = |last_index, term| {
            let seen = BasicStatus { leads: true, last_index, ..basic_status(4, 0, 0) };
            Completeness::default().observe(id(3), &seen, &committed, |_| term)
        };
        assert!(elected(2, Some(2)).is_ok());
        assert!(elected(2, Some(1)).is_err());
        assert!(elected(1, None).is_err());
        assert!(elected(9, None).is_ok(), "compacted");
    }

    #[test]
    fn a_leader_needs_only_the_entries_that_were_committed_before_its_term() {
        let mut committed = Committed::default();
        committed.commit(id(1), 1, Terms { appended: 2, committed: 2 }).unwrap();
        // Member 2 learns of both commits only in term 4.
        for index in 1..=2 {
            committed.commit(id(2), index, Terms { appended: 2, committed: 4 }).unwrap();
        }
        for (term, needed_index) in [(3, 1), (5, 2)] {
            for last_index in 0..=2 {
                let seen = BasicStatus { leads: true, last_index, ..basic_status(term, 0, 0) };
                let term_at = |index| (index <= last_index).then_some(2);
                let result = Completeness::default().observe(id(3), &seen, &committed, term_at);
                assert_eq!(result.is_ok(), last_index >= needed_index, "{term}, {last_index}");
            }
        }
    }
}
