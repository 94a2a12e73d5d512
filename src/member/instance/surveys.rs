//! The reading of the schedules' positions from the node, for the anchor's record
//! (docs/design/schedules.md, "A lost tree").
//!
//! The node only hands over a view of its tree, so its own thread does none of this work.

use super::{Instance, finished};
use crate::{
    base::{
        id::{Lineage, Zxid},
        op::{Op, Txn},
    },
    client::{Completion, Written},
    core::{namespace::View, node::FinalState},
    driver::probes::reserved::ReservedZnodes,
    service::Survey,
};

/// The progress of the surveys.
#[derive(Debug, Default)]
pub(super) struct Surveys {
    /// The request for the tree of the next survey.
    view: Option<Completion<View>>,
    /// Identifies the tree of the last survey, so that an unchanged tree is not surveyed again. It
    /// is `None` while obsolete znodes remain, whose deletion may have to be repeated.
    surveyed: Option<(Lineage, Zxid)>,
    /// The deletion of obsolete znodes. Those hold positions from the previous cluster, for
    /// schedules that have run since.
    deletion: Option<Completion<Written>>,
}

impl Instance {
    /// Asks the node for its tree. This accompanies each read of the record, so that the positions
    /// are recent for the write that may follow.
    pub(super) fn begin_survey(&mut self) {
        // There is a `member_status` only while the node has the data of a member.
        if self.calls.surveys.view.is_none() && self.controller.lock().member_status().is_some() {
            self.calls.surveys.view = Some(self.client.on_node(|node| node.view()));
        }
    }

    /// Surveys the tree, if it has arrived and has changed. The positions go to the controller,
    /// which writes them to the anchor's record when it next renews that record.
    pub(super) fn poll_survey(&mut self) {
        let surveys = &mut self.calls.surveys;
        // The result is ignored: after an error, the next survey finds the same znodes.
        let _ = finished(&mut surveys.deletion);
        let Some(Ok(view)) = finished(&mut surveys.view) else { return };
        let version = Some((view.lineage(), view.zxid()));
        if surveys.surveyed == version {
            return;
        }

        let survey = self.survey(&view);
        let leads = self.controller.lock().leads();
        let surveys = &mut self.calls.surveys;
        surveys.surveyed = if survey.obsolete.is_empty() { version } else { None };
        // Only the leader deletes, so that the members do not all submit the same transaction.
        if leads && surveys.deletion.is_none() && !survey.obsolete.is_empty() {
            let paths = survey.obsolete.iter().take(DELETIONS_MAX).cloned();
            let txn = Txn::all(paths.map(|path| Op::DeleteIfPresent { path }));
            // `ReservedZnodes` bypasses ACLs and the protection of quorate's own znodes.
            surveys.deletion = Some(ReservedZnodes::new(&self.client).txn(txn));
        }
        self.controller.lock().anchor().set_survey(view.lineage(), survey);
    }

    /// Returns the positions in the tree of a node that serves no longer.
    pub(super) fn final_survey(&mut self, state: &FinalState) -> Survey {
        // A view that was requested earlier is older, and must not replace this final survey.
        self.calls.surveys.view = None;
        let mut survey = self.survey(&state.view);
        // Unless `is_complete` is set, the view may lack a committed entry, which could have
        // recorded a run beyond the position.
        for position in &mut survey.positions {
            position.is_exact &= state.is_complete;
        }
        survey
    }

    fn survey(&self, view: &View) -> Survey {
        // The record has room for a limited number of schedules, and those that it already lists
        // take precedence. The lock is released before the survey, so that the controller can
        // answer probes meanwhile.
        let recorded = self.controller.lock().anchor().recorded_schedules();
        Survey::take(view, &recorded)
    }
}

/// The most obsolete positions that one transaction deletes. Later surveys find the rest.
const DELETIONS_MAX: usize = 128;
