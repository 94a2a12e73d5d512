//! The part of the controller's report that the node needs.

use crate::node::{Conflict, Node, Recorded};

/// The conclusions of a `Member` that its node needs.
///
/// A new node starts in the state that the default value describes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct OwnerReport {
    /// Problems that need an operator, but do not stop the member.
    pub(crate) warnings: Vec<String>,
    /// With an anchor, the reason why the member cannot serve. Remote clients get it in place of
    /// the node's own reason, which knows nothing of the anchor.
    pub(crate) explanation: Option<String>,
    /// A configured peer whose history is unrelated to this cluster's. While there is one and the
    /// node is the only voter, the node refuses clients.
    pub(crate) conflict: Option<Conflict>,
    /// Whether the node must not complete the bootstrap that it has begun.
    pub(crate) suspends_bootstrap: bool,
    /// Whether the leader seems to have stopped renewing the anchor's record.
    pub(crate) is_record_stale: bool,
    /// The offer for a tie-break and the latest commit in the anchor's record.
    pub(crate) recorded: Recorded,
}

impl Node {
    /// Applies the fields in which `report` differs from the `previous` one.
    ///
    /// Setting a field again is not free of effects: it can withdraw the permit to bootstrap until
    /// the next tick, or cause a drain.
    pub(crate) fn apply_owner_report(&mut self, report: OwnerReport, previous: &OwnerReport) {
        let OwnerReport {
            warnings,
            explanation,
            conflict,
            suspends_bootstrap,
            is_record_stale,
            recorded,
        } = report;
        if warnings != previous.warnings {
            self.set_warnings(warnings);
        }
        if explanation != previous.explanation {
            self.set_explanation(explanation);
        }
        if conflict != previous.conflict {
            self.set_conflict(conflict);
        }
        if suspends_bootstrap != previous.suspends_bootstrap {
            self.suspend_bootstrap(suspends_bootstrap);
        }
        if is_record_stale != previous.is_record_stale {
            self.set_record_stale(is_record_stale);
        }
        if recorded != previous.recorded {
            self.set_recorded(recorded);
        }
    }
}

#[cfg(test)]
impl crate::client::Client {
    pub(crate) fn set_conflict(&self, conflict: Option<Conflict>) {
        drop(self.on_node(|node| node.set_conflict(conflict)));
    }

    #[cfg(feature = "sim")]
    pub(crate) fn request_permit(
        &self,
        needs: crate::node::PermitNeeds,
    ) -> crate::client::Completion<Option<crate::node::PermitRequest>> {
        self.on_node(move |node| node.request_permit(needs))
    }

    #[cfg(feature = "sim")]
    pub(crate) fn grant_permit(
        &self,
        request: crate::node::PermitRequest,
        own_wait: Option<crate::config::RecoveryWait>,
    ) {
        drop(self.on_node(move |node| node.grant_permit(&request, own_wait)));
    }
}
