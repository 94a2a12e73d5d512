//! Counters that the driver publishes as metrics.

use std::{collections::BTreeMap, time::Duration};

use crate::core::{
    node::{Node, reporting::elections::Cause},
    request::SubmitError,
};

/// The events that a node has counted since it was opened.
#[derive(Debug)]
pub(crate) struct Counts {
    /// The number of terms in which this member has seen a leader.
    pub(crate) elections: u64,
    /// The latest such term.
    led_term: u64,
    /// The number of rejected requests, by reason.
    pub(crate) refused: BTreeMap<&'static str, u64>,
    /// The number of leaders that were lost, by cause.
    pub(crate) leader_losses: BTreeMap<&'static str, u64>,
}

impl Counts {
    pub(in crate::core::node) fn lost_leader(&mut self, cause: Cause) {
        *self.leader_losses.entry(cause.label()).or_default() += 1;
    }

    /// Records that `term` has a leader. Each term counts once, even if its leader is lost and
    /// found again.
    pub(in crate::core::node) fn led(&mut self, term: u64) {
        if term > self.led_term {
            self.led_term = term;
            self.elections += 1;
        }
    }

    /// Counts a rejected request, unless it only has to wait until this member has caught up.
    pub(in crate::core::node) fn refuse(&mut self, error: &SubmitError) {
        if let Some(reason) = reason(error) {
            *self.refused.entry(reason).or_default() += 1;
        }
    }
}

impl Default for Counts {
    /// Starts every reason at 0, because rate queries miss the first increment of a series that
    /// starts at 1.
    fn default() -> Self {
        let refused = REASONS.iter().map(|reason| (*reason, 0)).collect();
        let leader_losses = Cause::ALL.iter().map(|cause| (cause.label(), 0)).collect();
        Self { elections: 0, led_term: 0, refused, leader_losses }
    }
}

impl Node {
    pub(crate) fn certificates(&self) -> &[crate::core::node::CertificateExpiry] {
        &self.certificates
    }

    pub(crate) fn counts(&self) -> &Counts {
        &self.counts
    }

    /// Returns the time from the loss of the previous leader until the current one was known, or
    /// `None` if no leader was lost or none is known yet.
    pub(crate) fn last_election_time(&self) -> Option<Duration> {
        let (_, outage) = self.elections.recent.back()?.successor?;
        Some(outage)
    }

    /// Returns the commit index known to this member.
    pub(crate) fn committed_index(&self) -> u64 {
        self.consensus.commit()
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.consensus.last_index()
    }

    pub(crate) fn applied_index(&self) -> u64 {
        self.log.applied
    }
}

/// Returns the metric label for a rejection, or `None` if the rejection is not counted.
fn reason(error: &SubmitError) -> Option<&'static str> {
    Some(match error {
        // Such a request is repeated once the member has applied the zxid that it needs.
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
        | SubmitError::FoundersVote
        | SubmitError::Refused { .. }
        | SubmitError::Reserved { .. }
        | SubmitError::NotRebuildable { .. }
        | SubmitError::Unreachable { .. }
        | SubmitError::MemberTooOld { .. }
        | SubmitError::NotAuthenticated { .. }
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

/// All labels that `reason` returns.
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
