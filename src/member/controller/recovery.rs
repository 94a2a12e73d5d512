//! The controller's side of automatic recovery: its reports, and the handover by a leader that
//! cannot use the anchor (docs/design/recovery.md).

use std::time::Duration;

use super::Controller;
use crate::{
    config::RecoveryWait,
    driver::probes::stopping::voters,
    member::{introduction::Stage, reconcile::Change},
    node::{Status, Waiting},
    release::Release,
};

impl Controller {
    /// Completes the report, after the turn of the anchor's protocol.
    pub(super) fn report_recovery(&mut self, now: Duration) {
        let Some(anchor) = &self.anchor else { return };
        self.report.reaches_anchor = anchor.reaches_anchor(now);
        self.report.needs_fresh_probes =
            anchor.is_marked() || anchor.hands_over_since(now).is_some();

        // The node's own reason for its closed gate would blame the anchor.
        let is_gated = self.status().is_some_and(|status| status.waiting == Some(Waiting::Anchor));
        if anchor.is_idling() || (is_gated && anchor.has_just_idled(now)) {
            self.report.waiting = Some(IDLE.to_owned());
            return;
        }

        let Some(status) = self.member_status() else {
            self.report.waits_for_anchor = anchor.has_error();
            // A missing permission would otherwise hold up the start without any warning.
            if anchor.has_error() {
                self.report.transient_warning = self.report.waiting.clone();
                self.report.for_node.warnings.extend(self.report.waiting.clone());
            }
            return;
        };
        let is_record_stale = anchor.is_record_stale(status, now);
        // A leader that cannot commit renews nothing, which is no fault of the anchor. But without
        // the anchor, one of two voters cannot go on after a restart of the other either.
        let is_stalled = is_gated && status.is_stalled && !anchor.has_error();
        let is_paused = is_gated && !is_stalled;
        let cannot_recover =
            status.recovery.is_some() && status.leader.is_none() && anchor.has_error();
        let difference = self.setting_warning(status).or_else(|| self.outage_warning(status));

        self.report.for_node.is_record_stale = is_record_stale;
        self.report.waits_for_anchor = is_paused || cannot_recover;
        if is_stalled {
            self.report.waiting = Some(STALLED.to_owned());
        } else if is_paused && anchor.awaits_first_permit(now) {
            // At a slow anchor, each new leader pauses for a moment, even in a healthy update.
            self.report.waiting = Some("the new leader is renewing the anchor's record".to_owned());
        } else if is_paused {
            self.report.for_node.warnings.push(Waiting::Anchor.to_string());
        }
        self.report.for_node.warnings.extend(difference.clone());
        self.report.transient_warning = difference;
    }

    /// Returns the handovers to the voters that can use the anchor, if this leader cannot. Without
    /// one, a recovery would end all sessions.
    pub(super) fn handovers_for_anchor(&self, status: &Status, now: Duration) -> Vec<Change> {
        let mut changes = Vec::new();
        let Some(since) = self.anchor.as_ref().and_then(|anchor| anchor.hands_over_since(now))
        else {
            return changes;
        };
        // An earlier answer may predate an outage of the anchor itself.
        for peer in self.peers.heard_since(since) {
            let (Some(id), Some(anchored)) = (peer.id, &peer.anchored) else { continue };
            let Some(member) = status.members.get(&id) else { continue };
            if !status.synced.contains(&id) || !anchored.reaches_anchor {
                continue;
            }
            if member.voter {
                changes.push(Change::HandOver(id));
            } else if voters(status).count() == 1
                && peer.stage == Stage::Member
                && !peer.location.leaves
            {
                // The cluster would pause if this learner had to wait for its vote as usual.
                changes.push(Change::Promote(id));
            }
        }
        changes
    }

    /// Returns a warning if the cluster's setting differs from this instance's option.
    fn setting_warning(&self, status: &Status) -> Option<String> {
        let option = self.settings.recover_after().and_then(RecoveryWait::finite);
        if option == status.recover_after {
            return None;
        }
        let has_rules = status.release >= Release::V0_7;
        Some(describe_difference("recover_after", option, status.recover_after, has_rules))
    }

    /// Returns a warning if the cluster would not outlast the outage in this instance's option.
    fn outage_warning(&self, status: &Status) -> Option<String> {
        // Without a setting, a cluster outlasts any outage.
        status.recover_after?;
        let option = self.settings.outage();
        let has_rules = status.release >= Release::V0_8;
        let in_force = match status.leader? {
            _ if !has_rules => None,
            leader if leader == status.id => option,
            leader => self.contact(leader)?.anchored.as_ref()?.outage,
        };
        if option == in_force {
            return None;
        }
        Some(describe_difference("outlast_anchor_outage", option, in_force, has_rules))
    }
}

/// Describes an option that differs from the value in force. `has_rules` is whether the cluster has
/// the rules of the release that added the option.
fn describe_difference(
    name: &str,
    option: Option<Duration>,
    in_force: Option<Duration>,
    has_rules: bool,
) -> String {
    let describe = |value: Option<Duration>| match value {
        Some(time) => format!("{time:?}"),
        None => "off".to_owned(),
    };
    let remedy = if has_rules {
        "the cluster follows its leader, so give all instances the same option"
    } else {
        "it takes effect once the upgrade of the cluster is finished"
    };
    format!(
        "`{name}` is {} on this instance, but {} in the cluster: {remedy}",
        describe(option),
        describe(in_force)
    )
}

const STALLED: &str = "the leader cannot commit, because too few voters can write: check their \
    disks; unless that ends, the cluster recovers by itself";
const IDLE: &str = "the last instance is stopping, and serves nothing until a successor has taken \
    its tree";
