//! The positions of the schedules in the records that this instance writes
//! (docs/design/schedules.md, "A lost tree").
//!
//! Invariant: a write takes its positions from a survey, or from the record that it replaces, and
//! never from an earlier record.

use std::collections::BTreeSet;

use super::Protocol;
use crate::{
    base::{collections::CollectOrdered, config::StoredPosition, id::Lineage},
    member::anchor::Record,
    service::Survey,
};

impl Protocol {
    /// Sets the latest state of the schedules in the tree of the cluster `lineage`.
    pub(in crate::member) fn set_survey(&mut self, lineage: Lineage, survey: Survey) {
        self.survey = Some((lineage, survey));
    }

    /// Returns the keys (hashes of their paths) of the schedules that have a place in the record.
    pub(in crate::member) fn recorded_schedules(&self) -> BTreeSet<u64> {
        let positions = self.register.record().map_or(&[][..], |record| &record.positions);
        positions.iter().map(|position| position.key).collect_set()
    }

    /// Returns the positions for the record `own`, which describes this member's cluster.
    pub(super) fn positions_for_renewal(&self, own: &Record) -> Vec<StoredPosition> {
        let lineage = own.lineage().expect("a member's cluster has a lineage");
        let record = self.register.record().filter(|record| record.lineage() == Some(lineage));
        match (self.survey_of(lineage), record) {
            // A survey that is older than the record must not put the schedules back. The exception
            // is a last voter that has stopped serving (`idle`), whose survey is the final state.
            (Some(survey), Some(record))
                if survey.zxid.as_u64() < record.zxid && own.idle.is_none() =>
            {
                record.positions.clone()
            }
            (Some(survey), _) => survey.positions.clone(),
            (None, Some(Record { positions, .. })) => positions.clone(),
            (None, None) => Vec::new(),
        }
    }

    /// Returns a warning if schedules of the cluster `lineage` have no place in the record.
    pub(in crate::member) fn unrecorded_schedules_warning(
        &self,
        lineage: Lineage,
    ) -> Option<String> {
        let count = self.survey_of(lineage)?.without_place;
        if count == 0 {
            return None;
        }
        Some(format!(
            "the anchor has room for {} schedules, and none for another {count}: when all \
             instances stop, those forget a pause or an interrupted run, and report the times \
             until the next start as unknown; use fewer schedules",
            StoredPosition::PLACES
        ))
    }

    fn survey_of(&self, lineage: Lineage) -> Option<&Survey> {
        match &self.survey {
            Some((surveyed, survey)) if *surveyed == lineage => Some(survey),
            _ => None,
        }
    }
}
