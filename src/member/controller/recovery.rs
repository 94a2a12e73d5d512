//! The controller's side of automatic recovery: its reports, and the handover by a leader that
//! cannot use the anchor (docs/design/anchor.md, "Automatic recovery").

use std::time::Duration;

use super::Controller;
use crate::{
    base::config::RecoveryWait,
    core::node::{Status, Waiting},
    driver::probes::stopping::voters,
    member::{introduction::InstanceStage, reconcile::ClusterChange},
};

impl Controller {
    /// Completes the report, after the turn of the anchor's protocol.
    pub(super) fn report_recovery(&mut self, now: Duration) {
        let Some(anchor) = &self.anchor else { return };
        self.report.reaches_anchor = anchor.reaches_anchor(now);
        // A mark makes the survivors compare their data, and a handover needs to know which voters
        // reach the anchor. Both rely on recent probes.
        self.report.needs_fresh_probes =
            anchor.is_marked() || anchor.handover_due_since(now).is_some();

        // `Waiting::Anchor` means that the gate is closed. The last voter also closes its gate
        // while it idles. The anchor is not to blame then, or just afterwards, when the latest
        // status may still show the closed gate.
        let is_gated = self.status().is_some_and(|status| status.waiting == Some(Waiting::Anchor));
        if anchor.is_idling() || (is_gated && anchor.has_just_idled(now)) {
            self.report.waiting = Some(IDLE.to_owned());
            return;
        }

        let Some(status) = self.member_status() else {
            self.report.waits_for_anchor = anchor.is_anchor_failing();
            // The instance is no member yet. An anchor that denies access would otherwise hold up
            // its start without any warning.
            if anchor.is_anchor_failing() {
                self.report.transient_warning = self.report.waiting.clone();
                self.report.for_node.warnings.extend(self.report.waiting.clone());
            }
            return;
        };
        // The record is *stale* if this member has seen no recent renewal, or sees a mark.
        let is_record_stale = anchor.is_record_stale(status, now);
        // A leader that cannot commit renews nothing, which is no fault of the anchor. But if the
        // anchor fails too, the anchor may be the cause: after one of two voters has restarted, the
        // other can commit again only through a tie-break, which needs the anchor. It forms no
        // quorum with the new process, which may be a copy whose original still runs.
        let is_commit_overdue = is_gated && status.is_commit_overdue && !anchor.is_anchor_failing();
        let is_paused = is_gated && !is_commit_overdue;
        // The cluster has automatic recovery and needs one, but the mark cannot be written.
        let cannot_recover =
            status.recovery.is_some() && status.leader.is_none() && anchor.is_anchor_failing();
        let difference = self.recovery_wait_warning(status).or_else(|| self.outage_warning(status));

        self.report.for_node.is_record_stale = is_record_stale;
        self.report.waits_for_anchor = is_paused || cannot_recover;
        if is_commit_overdue {
            self.report.waiting = Some(CANNOT_COMMIT.to_owned());
        } else if is_paused && anchor.awaits_first_permit(now) {
            // At a slow anchor, each new leader pauses for a moment, even in a healthy update.
            self.report.waiting = Some("the new leader is renewing the anchor's record".to_owned());
        } else if is_paused {
            self.report.for_node.warnings.push(Waiting::Anchor.to_string());
        }
        self.report.for_node.warnings.extend(difference.clone());
        // An ordinary update that changes the option causes this warning too. As the transient
        // warning, it is logged only if it lasts.
        self.report.transient_warning = difference;
    }

    /// Returns the handovers to the voters that can use the anchor, if this leader cannot. Without
    /// a handover, a recovery would end all sessions.
    pub(super) fn handovers_for_anchor(
        &self,
        status: &Status,
        now: Duration,
    ) -> Vec<ClusterChange> {
        let mut changes = Vec::new();
        let Some(since) = self.anchor.as_ref().and_then(|anchor| anchor.handover_due_since(now))
        else {
            return changes;
        };
        // Only answers since the handover became due count. An earlier one may claim to reach an
        // anchor that has since failed for all instances.
        for peer in self.peers.heard_since(since) {
            let (Some(id), Some(anchored)) = (peer.id, &peer.anchored) else { continue };
            let Some(member) = status.members.get(&id) else { continue };
            if !status.synced.contains(&id) || !anchored.reaches_anchor {
                continue;
            }
            if member.voter {
                changes.push(ClusterChange::HandOver(id));
            } else if voters(status).count() == 1
                && peer.stage == InstanceStage::Member
                && !peer.location.leaves
            {
                // The leader is the only voter, and can hand over only to another voter. This
                // learner has not asked to be removed (`leaves`), and is promoted at once, because
                // the cluster would pause during the usual wait for a promotion.
                changes.push(ClusterChange::Promote(id));
            }
        }
        changes
    }

    /// Returns a warning if the cluster wait differs from this instance's own wait.
    fn recovery_wait_warning(&self, status: &Status) -> Option<String> {
        let own_wait = self.settings.recover_after().and_then(RecoveryWait::finite);
        let cluster_wait = status.recover_after;
        if own_wait == cluster_wait {
            return None;
        }
        Some(describe_difference("recover_after", own_wait, cluster_wait))
    }

    /// Returns a warning if this instance's `outlast_anchor_outage` differs from the value in
    /// force, which is that of the leader.
    fn outage_warning(&self, status: &Status) -> Option<String> {
        // Without automatic recovery, a cluster outlasts any outage.
        status.recover_after?;
        let own_outage = self.settings.outage();
        let in_force = match status.leader? {
            leader if leader == status.id => own_outage,
            leader => self.introduction_of(leader)?.anchored.as_ref()?.outage,
        };
        if own_outage == in_force {
            return None;
        }
        Some(describe_difference("outlast_anchor_outage", own_outage, in_force))
    }
}

/// Describes the option `name`, whose `own` value differs from that in force.
fn describe_difference(name: &str, own: Option<Duration>, in_force: Option<Duration>) -> String {
    let describe = |value: Option<Duration>| match value {
        Some(time) => format!("{time:?}"),
        None => "off".to_owned(),
    };
    format!(
        "`{name}` is {} on this instance, but {} in the cluster: the cluster follows its leader, \
         so give all instances the same option",
        describe(own),
        describe(in_force)
    )
}

const CANNOT_COMMIT: &str = "the leader cannot commit, because too few voters can write: check \
    their disks; unless that ends, the cluster recovers by itself";
const IDLE: &str = "the last instance is stopping, and waits for a successor to take its tree";
