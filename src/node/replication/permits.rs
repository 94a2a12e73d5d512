//! The exchange in which a `Member` renews the anchor's record for its leading node
//! (docs/design/recovery.md, "The rules").
//!
//! The `Member` takes a [`PermitRequest`] from the node, writes the record, and then returns the
//! request as granted. A node that hangs or waits for its disk issues no request, so its cluster
//! can be replaced.

use std::{collections::BTreeMap, time::Duration};

use super::{gate::Permit, promises::Extension};
use crate::{
    command::{Command, Entry},
    config::{RecoverySetting, RecoveryWait, recovery::round_up_to_seconds},
    consensus::Commit,
    id::{Lineage, NodeId, Zxid},
    mutant::Mutant,
    node::Node,
    release::Release,
};

/// The times that the owner of a leading node asks of a renewal, beyond those of the setting.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct PermitNeeds {
    /// The least length of the permit, which a slow anchor raises.
    pub(crate) permit_time: Duration,
    /// The time up to which the voters should be able to extend the permit.
    pub(crate) extended_time: Duration,
}

/// The state of a leader at one moment before a renewal of the record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct PermitRequest {
    pub(crate) lineage: Lineage,
    /// The leader's last commit, which is of its own term.
    pub(crate) commit: Commit,
    /// The position of this request among those of its term.
    pub(crate) number: u64,
    /// The times that the owner has asked for.
    pub(crate) needs: PermitNeeds,
    /// The latest time after which a quorum has confirmed that the node leads.
    pub(crate) confirmed_at: Option<Duration>,
    pub(crate) setting: Option<RecoverySetting>,
    pub(crate) zxid: Zxid,
    /// Whether the cluster was founded under a setting, and with an empty tree.
    pub(crate) started_empty: bool,
    /// The wait that the record must have. `None` is endless.
    pub(crate) record_wait: Option<Duration>,
    /// The voters that the record may give a shorter wait.
    pub(crate) listed: Option<ListedVoters>,
    /// The time from which the permit counts.
    pub(crate) issued_at: Duration,
    /// The end of the permit.
    pub(crate) until: Duration,
    /// The end of all extensions of the permit.
    pub(crate) extendable_until: Duration,
}

/// The voters whose promises stand in for renewals, and which need not obey the record's wait.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ListedVoters {
    /// The wait that each of them counts from the renewal, and from its own last promise.
    pub(crate) wait: Duration,
    pub(crate) ids: Vec<NodeId>,
}

impl PermitRequest {
    pub(crate) fn term(&self) -> u64 {
        self.commit.term
    }

    fn listed_ids(&self) -> &[NodeId] {
        self.listed.as_ref().map_or(&[], |listed| &listed.ids)
    }
}

impl Node {
    /// Returns `None` unless this node leads. From now on, it assumes that the renewal may take
    /// effect at any time.
    pub(crate) fn request_permit(&mut self, needs: PermitNeeds) -> Option<PermitRequest> {
        // The commit in the record tells a deposed leader of its successor.
        if !self.leads_now() || !self.consensus.committed_in_term() {
            return None;
        }
        let request = self.plan_renewal(needs)?;

        let gate = &mut self.leadership.as_mut()?.gate;
        gate.requests = request.number;
        if let Some(Permit { extension: Some(extension), .. }) = &mut gate.permit {
            if !Mutant::SentRenewalIgnored.active() {
                extension.end = extension.end.min(request.extendable_until);
                for &id in request.listed_ids() {
                    extension.voters.entry(id).or_default();
                }
            }
        }
        Some(request)
    }

    /// Handles a successful renewal for `request`. If the setting differs from `option`, which is
    /// that of this instance, proposes the next step towards it.
    pub(crate) fn grant_permit(&mut self, request: &PermitRequest, option: Option<RecoveryWait>) {
        let is_current = self.leads_now()
            && request.lineage == self.namespace.lineage()
            && request.term() == self.consensus.term()
            && request.setting == self.namespace.recovery();
        let Some(leadership) = &mut self.leadership else { return };
        let gate = &mut leadership.gate;
        // The renewal for a later request would not cover this permit.
        if !is_current || request.number != gate.requests || self.log.applied < gate.setting_index {
            return;
        }

        self.drain.is_due = true;
        if let Some(setting) = request.setting {
            let mut until = request.until;
            if Mutant::PermitCountsFromReply.active() {
                until += self.clock.counted_until - request.issued_at;
            }
            if Mutant::PermitIsWholeWait.active() {
                until += setting.wait.ttl_max();
            }
            let previous = gate.permit.take().filter(|permit| permit.setting == setting);
            if let Some(previous) = &previous {
                until = until.max(previous.until);
            }
            let extension = extension_after(request, previous.and_then(|permit| permit.extension));
            gate.permit = Some(Permit { setting, until, extension });
        }

        let current = request.setting.map(|setting| setting.wait);
        let next = next_wait(current, option);
        if next != current {
            self.propose_setting(next);
        }
    }

    /// Chooses the length of the next permit, and the waits that the record needs for it.
    fn plan_renewal(&self, asked: PermitNeeds) -> Option<PermitRequest> {
        let gate = &self.leadership.as_ref()?.gate;
        let now = self.clock.counted_until;
        let setting = self.namespace.recovery();
        // A deposed leader of 0.7 could replace a longer wait with that of the setting.
        let has_rules = self.namespace.release() >= Release::V0_8;
        let needs = if has_rules { asked } else { PermitNeeds::default() };

        let least = setting.map_or(Duration::ZERO, |setting| setting.wait.permit_time());
        let until = now.saturating_add(needs.permit_time.max(least));
        // The present permit stays in force, here and on a successor that inherits it.
        let mut covered_until = until;
        if let Some(permit) = gate.permit.as_ref().filter(|permit| Some(permit.setting) == setting)
        {
            if !Mutant::RenewalUndercutsPermit.active() {
                covered_until = until.max(permit.until);
            }
        }
        let short_wait = self.wait_for_permit(covered_until - now);

        let voters = self.membership.voters();
        let extended_until = now.saturating_add(needs.extended_time);
        // The only voter could not tell new instances that it is alive, so they would always wait.
        let is_extendable = voters.len() > 1 && extended_until > covered_until;
        let (record_wait, listed, extendable_until) = match short_wait {
            Some(wait) if is_extendable => {
                let listed = ListedVoters { wait, ids: voters.into_iter().collect() };
                (self.wait_for_permit(needs.extended_time), Some(listed), extended_until)
            }
            _ => (short_wait, None, covered_until),
        };
        Some(PermitRequest {
            lineage: self.namespace.lineage(),
            commit: Commit { term: self.consensus.term(), index: self.consensus.commit() },
            number: gate.requests + 1,
            needs: asked,
            confirmed_at: gate.confirmed_at,
            setting,
            zxid: self.namespace.zxid(),
            started_empty: self.inherited_lineages() == Some(0),
            record_wait,
            listed,
            issued_at: now,
            until,
            extendable_until,
        })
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

    /// Returns the time after a renewal within which a permit of this length and all leases end.
    /// `None` is endless.
    fn wait_for_permit(&self, permit_time: Duration) -> Option<Duration> {
        let wait = self.namespace.recovery()?.wait;
        wait.finite()?;
        let mut ttl = wait.ttl_max();
        if !Mutant::WaitIgnoresOlderSessions.active() {
            // A session that is older than the setting can have a longer TTL than new ones get.
            ttl = ttl.max(self.longest_ttl());
        }
        Some(round_up_to_seconds(permit_time + ttl))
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

/// Returns the conditions for extensions after the renewal for `request` has succeeded. No earlier
/// renewal can take effect any longer, but the promises to the `previous` conditions still count.
fn extension_after(request: &PermitRequest, previous: Option<Extension>) -> Option<Extension> {
    let listed = request.listed.as_ref()?;
    let promised = previous.map(|extension| extension.voters).unwrap_or_default();
    let mut voters = BTreeMap::new();
    for id in &listed.ids {
        voters.insert(*id, promised.get(id).copied().unwrap_or_default());
    }
    Some(Extension { voters, end: request.extendable_until })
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
