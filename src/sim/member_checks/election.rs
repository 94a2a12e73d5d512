//! Election safety: a term has at most one leader.

use std::collections::BTreeMap;

use crate::{base::id::NodeId, core::node::BasicStatus};

/// The leader of each term.
#[derive(Debug, Default)]
pub(super) struct Election {
    leaders: BTreeMap<u64, NodeId>,
}

impl Election {
    /// Fails if member `id` leads a term that another member has led. `seen` is its status after a
    /// turn.
    pub(super) fn observe(&mut self, id: NodeId, seen: &BasicStatus) -> Result<(), String> {
        if !seen.leads {
            return Ok(());
        }
        match *self.leaders.entry(seen.term).or_insert(id) {
            other if other != id => Err(format!("{other} and {id} both lead term {}", seen.term)),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::*, *};

    #[test]
    fn two_leaders_of_a_term_are_detected() {
        let mut election = Election::default();
        // `basic_status` is that of a follower, with this term, commit index and applied index.
        let leads = |term| BasicStatus { leads: true, ..basic_status(term, 0, 0) };
        assert!(election.observe(id(1), &leads(2)).is_ok());
        assert!(election.observe(id(2), &basic_status(2, 0, 0)).is_ok());
        assert!(election.observe(id(2), &leads(3)).is_ok());
        assert!(election.observe(id(1), &leads(2)).is_ok());
        assert!(election.observe(id(2), &leads(2)).is_err());
    }
}
