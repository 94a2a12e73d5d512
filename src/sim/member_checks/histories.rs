//! The checks across members, for each history that a run has.
//!
//! Members of different lineages may have different entries at the same index, so each history has
//! its own `Agreement`, which holds the checkers that compare its members.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Agreement;
use crate::{
    base::id::{Lineage, NodeId},
    core::node::{BasicStatus, Node},
};

/// The agreement of each history.
#[derive(Debug, Default)]
pub(in crate::sim) struct Histories {
    /// Whether a rescue, a restore or a second bootstrap may start another history. Otherwise all
    /// members must agree, whatever lineage they report.
    pub(in crate::sim) may_be_several: bool,
    agreements: BTreeMap<Lineage, Agreement>,
}

impl Histories {
    /// Returns the history of a node, unless that is not known yet. If a run can have only one
    /// history, its key is `Lineage::NONE`.
    pub(in crate::sim) fn of(&self, node: &Node) -> Option<Lineage> {
        if !self.may_be_several {
            return Some(Lineage::NONE);
        }
        Some(node.namespace().lineage()).filter(|lineage| *lineage != Lineage::NONE)
    }

    pub(in crate::sim) fn agreement(&mut self, history: Lineage) -> &mut Agreement {
        self.agreements.entry(history).or_default()
    }

    /// Checks a member after a turn, which has left it with the status `seen`. `life` identifies
    /// its host, and so changes with a restart. An error has the name of the failed check and the
    /// reason.
    pub(in crate::sim) fn observe(
        &mut self,
        life: u64,
        seen: &BasicStatus,
        node: &Node,
    ) -> Result<(), (&'static str, String)> {
        let Some(history) = self.of(node) else { return Ok(()) };
        self.agreement(history).observe(node.id(), life, seen, node)
    }

    /// Records a frame from member `id` to member `to`, which may carry a snapshot of a corrupt
    /// state. If it does, `may_be_corrupt` has to allow for that state having spread.
    pub(in crate::sim) fn spreads(&mut self, id: NodeId, to: NodeId, frame: &Bytes) {
        self.agreements.values_mut().for_each(|agreement| agreement.spreads(id, to, frame));
    }

    /// Returns whether an injected corruption of memory may have affected the member, in any
    /// history.
    pub(in crate::sim) fn may_be_corrupt(&self, id: NodeId) -> bool {
        self.agreements.values().any(|agreement| agreement.may_be_corrupt(id))
    }

    /// Forgets a member that has lost its disk.
    pub(in crate::sim) fn forget(&mut self, id: NodeId) {
        self.agreements.values_mut().for_each(|agreement| agreement.forget(id));
    }
}
