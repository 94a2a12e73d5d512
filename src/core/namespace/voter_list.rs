//! The list of voters in the replicated state.

use std::sync::Arc;

use super::Namespace;
use crate::base::op::VoterList;

impl Namespace {
    pub(crate) fn voter_list(&self) -> VoterList {
        self.state.voter_list.as_deref().cloned().unwrap_or_default()
    }

    /// Applies `Command::SetVoterList`.
    pub(super) fn set_voter_list(&mut self, list: &VoterList) {
        let version = self.state.voter_list.as_ref().map_or(0, |current| current.version);
        if self.state.rules().has_voter_list && version.checked_add(1) == Some(list.version) {
            self.state.voter_list = Some(Arc::new(list.clone()));
        }
    }
}
