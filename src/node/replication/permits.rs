//! The exchange in which a `Member` renews the anchor's record for its leading node
//! (docs/design/recovery.md, "The rules").
//!
//! The `Member` takes a [`PermitRequest`] from the node, writes the record, and then returns the
//! request as granted. A node that hangs or waits for its disk issues no request, so its cluster
//! can be replaced.

use std::time::Duration;

use crate::{
    command::{Command, Entry},
    config::{RecoverySetting, RecoveryWait, recovery::round_up_to_seconds},
    id::{Lineage, Zxid},
    mutant::Mutant,
    node::Node,
    release::Release,
};

/// The state of a leader at one moment before a renewal of the record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PermitRequest {
    pub(crate) lineage: Lineage,
    pub(crate) term: u64,
    pub(crate) setting: Option<RecoverySetting>,
    pub(crate) zxid: Zxid,
    /// Whether the cluster was founded under a setting, and with an empty tree.
    pub(crate) started_empty: bool,
    /// The wait that the record must have. `None` is endless.
    pub(crate) record_wait: Option<Duration>,
    /// The time from which the permit counts, on the node's clock.
    pub(crate) issued_at: Duration,
}

impl Node {
    /// Returns `None` unless this node leads.
    pub(crate) fn request_permit(&self) -> Option<PermitRequest> {
        if !self.leads_now() {
            return None;
        }
        Some(PermitRequest {
            lineage: self.namespace.lineage(),
            term: self.consensus.term(),
            setting: self.namespace.recovery(),
            zxid: self.namespace.zxid(),
            started_empty: self.inherited_lineages() == Some(0),
            record_wait: self.record_wait(),
            issued_at: self.clock.counted_until,
        })
    }

    /// Handles a successful renewal for `request`. If the setting differs from `option`, which is
    /// that of this instance, proposes the next step towards it.
    pub(crate) fn grant_permit(&mut self, request: PermitRequest, option: Option<RecoveryWait>) {
        let is_current = self.leads_now()
            && request.lineage == self.namespace.lineage()
            && request.term == self.consensus.term()
            && request.setting == self.namespace.recovery();
        let Some(leadership) = &mut self.leadership else { return };
        if !is_current || self.log.applied < leadership.gate.setting_index {
            return;
        }

        self.drain.is_due = true;
        if let Some(setting) = request.setting {
            let mut until = request.issued_at.saturating_add(setting.wait.permit_time());
            if Mutant::PermitCountsFromReply.active() {
                until += self.clock.counted_until - request.issued_at;
            }
            if Mutant::PermitIsWholeWait.active() {
                until += setting.wait.ttl_max();
            }
            leadership.gate.permit = Some((setting, until));
        }

        let current = request.setting.map(|setting| setting.wait);
        let next = next_wait(current, option);
        if next != current {
            self.propose_setting(next);
        }
    }

    /// Proposes a setting if that is possible now. Otherwise the next renewal tries again.
    fn propose_setting(&mut self, wait: Option<RecoveryWait>) {
        // A member of 0.6 could not apply the entry, and would lead without a permit.
        let has_rules = self.namespace.release() >= Release::V0_7;
        if !has_rules || self.check_no_write().is_err() {
            return;
        }
        let entry =
            Entry::encode(0, self.clock.now.wall_ms, &[Command::SetRecovery(wait).encode()]);
        if self.consensus.propose(entry).is_err() {
            return;
        }
        if let Some(leadership) = &mut self.leadership {
            leadership.gate.setting_index = self.consensus.last_index();
        }
    }

    /// Returns the time after a renewal within which the permit and all leases end.
    fn record_wait(&self) -> Option<Duration> {
        let wait = self.namespace.recovery()?.wait;
        if Mutant::WaitIgnoresOlderSessions.active() {
            return wait.finite();
        }
        // A session that is older than the setting can have a longer TTL than new ones get.
        let excess = self.longest_ttl().saturating_sub(wait.ttl_max());
        Some(wait.finite()? + round_up_to_seconds(excess))
    }

    /// Returns whether this node leads, also after the frames that have arrived since its last
    /// drain.
    fn leads_now(&self) -> bool {
        self.leadership.is_some()
            && !self.is_stopped_or_quarantined()
            && self.consensus.leader() == Some(self.config.id)
            && self.consensus.term() == self.following.term
    }
}

/// Returns the setting that follows `current` on a leader with this `option`.
fn next_wait(current: Option<RecoveryWait>, option: Option<RecoveryWait>) -> Option<RecoveryWait> {
    // The gate must stay until the record has an endless wait. Otherwise a leader that loses the
    // anchor in between would serve beside its successor.
    let has_finite_wait = current.and_then(RecoveryWait::finite).is_some();
    if option.is_none() && has_finite_wait && !Mutant::TurnsOffInOneStep.active() {
        return Some(RecoveryWait::ENDLESS);
    }
    option
}
