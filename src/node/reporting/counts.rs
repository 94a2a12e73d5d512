//! What a node counts of itself, for a driver that publishes it.

use std::collections::BTreeMap;

use crate::{
    id::NodeId,
    node::{Node, SubmitError},
};

#[derive(Debug)]
pub(crate) struct Counts {
    /// Terms whose leader this member has heard of.
    pub(crate) elections: u64,
    /// The last of them.
    led_term: u64,
    /// Requests that were not taken, by reason.
    pub(crate) refused: BTreeMap<&'static str, u64>,
}

impl Counts {
    /// Somebody leads in this term.
    pub(in crate::node) fn led(&mut self, term: u64) {
        if term > self.led_term {
            self.led_term = term;
            self.elections += 1;
        }
    }

    pub(in crate::node) fn refuse(&mut self, error: &SubmitError) {
        if let Some(reason) = reason(error) {
            *self.refused.entry(reason).or_default() += 1;
        }
    }
}

impl Default for Counts {
    /// All reasons are there from the start: a series that begins with 1 looks as if nothing had
    /// happened.
    fn default() -> Self {
        let refused = REASONS.iter().map(|reason| (*reason, 0)).collect();
        Self { elections: 0, led_term: 0, refused }
    }
}

impl Node {
    pub(crate) fn counts(&self) -> &Counts {
        &self.counts
    }

    /// Up to where the log is committed, as far as this member knows.
    pub(crate) fn committed_index(&self) -> u64 {
        self.consensus.commit()
    }

    /// The last entry of its log.
    pub(crate) fn last_index(&self) -> u64 {
        self.consensus.last_index()
    }

    /// The last entry that it has applied.
    pub(crate) fn applied_index(&self) -> u64 {
        self.log.applied
    }

    /// How many entries each other member has not acknowledged to this one, if it leads.
    pub(crate) fn lags(&self) -> BTreeMap<NodeId, u64> {
        let last = self.consensus.last_index();
        let matched = |id| self.consensus.progress(id).map_or(last, |it| it.matched);
        self.others().into_iter().map(|id| (id, last.saturating_sub(matched(id)))).collect()
    }
}

/// In a word, why a request was not taken; `None` if it is going to be asked again.
fn reason(error: &SubmitError) -> Option<&'static str> {
    Some(match error {
        SubmitError::Behind { .. } => return None,
        SubmitError::DiskFull => "disk_full",
        SubmitError::DiskHangs { .. } => "disk_hangs",
        SubmitError::Limit { .. } | SubmitError::Limits(_) => "limit",
        SubmitError::NoLeader => "no_leader",
        SubmitError::Overloaded { .. } => "overloaded",
        SubmitError::Quarantined => "quarantined",
        SubmitError::RateLimited { .. } => "rate_limited",
        SubmitError::Compacted { .. }
        | SubmitError::Conflict { .. }
        | SubmitError::NotHere { .. }
        | SubmitError::Refused { .. }
        | SubmitError::Reserved { .. }
        | SubmitError::Unreachable { .. }
        | SubmitError::Ended(_)
        | SubmitError::Membership(_)
        | SubmitError::Misuse(_)
        | SubmitError::NeedsRelease { .. }
        | SubmitError::NoLease { .. }
        | SubmitError::NotAttached { .. }
        | SubmitError::OutOfSequence { .. }
        | SubmitError::Path(_) => "other",
    })
}

const REASONS: [&str; 8] = [
    "disk_full",
    "disk_hangs",
    "limit",
    "no_leader",
    "other",
    "overloaded",
    "quarantined",
    "rate_limited",
];
