//! The reading of the schedules' positions from the node, for the anchor's record
//! (docs/design/schedules.md, "A lost tree").
//!
//! The node only hands over a view of its tree, so its own thread does none of this work.

use super::{Instance, finished};
use crate::{
    client::{Completion, Written},
    driver::probes::reserved::ReservedZnodes,
    id::{Lineage, Zxid},
    namespace::View,
    node::FinalState,
    op::{Op, Txn},
    service::Survey,
};

/// The progress of the surveys.
#[derive(Debug, Default)]
pub(super) struct Surveys {
    view: Option<Completion<View>>,
    /// The state that the last survey has read, unless it has left work to do.
    surveyed: Option<(Lineage, Zxid)>,
    deletion: Option<Completion<Written>>,
}

impl Instance {
    /// Asks the node for its tree. This accompanies each read of the record, so that the positions
    /// are recent for the write that may follow.
    pub(super) fn begin_survey(&mut self) {
        if self.calls.surveys.view.is_none() && self.controller.lock().member_status().is_some() {
            self.calls.surveys.view = Some(self.client.on_node(|node| node.view()));
        }
    }

    /// Passes the positions to the protocol, if the tree has arrived and has changed.
    pub(super) fn poll_survey(&mut self) {
        let surveys = &mut self.calls.surveys;
        // After an error, the next survey finds the same znodes.
        let _ = finished(&mut surveys.deletion);
        let Some(Ok(view)) = finished(&mut surveys.view) else { return };
        let state = Some((view.lineage(), view.zxid()));
        if surveys.surveyed == state {
            return;
        }

        let survey = self.survey(&view);
        let leads = self.controller.lock().leads();
        let surveys = &mut self.calls.surveys;
        surveys.surveyed = if survey.obsolete.is_empty() { state } else { None };
        if leads && surveys.deletion.is_none() && !survey.obsolete.is_empty() {
            let paths = survey.obsolete.iter().take(DELETIONS_MAX).cloned();
            let txn = Txn::all(paths.map(|path| Op::DeleteIfPresent { path }));
            surveys.deletion = Some(ReservedZnodes::new(&self.client).txn(txn));
        }
        self.controller.lock().anchor().set_survey(view.lineage(), survey);
    }

    /// Returns the positions in the tree of a node that serves no longer.
    pub(super) fn final_survey(&mut self, state: &FinalState) -> Survey {
        // An earlier view must not replace this one.
        self.calls.surveys.view = None;
        let mut survey = self.survey(&state.view);
        for position in &mut survey.positions {
            position.is_exact &= state.is_complete;
        }
        survey
    }

    fn survey(&self, view: &View) -> Survey {
        // Probes need the controller, and must not wait for the survey.
        let placed = self.controller.lock().anchor().placed_schedules();
        Survey::take(view, &placed)
    }
}

/// The number of obsolete positions that one transaction deletes.
const DELETIONS_MAX: usize = 128;
