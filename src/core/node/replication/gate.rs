//! The gate, which stops a leader before another cluster may replace its own
//! (docs/design/anchor.md, "The gate").
//!
//! With automatic recovery, the gate is open only while the leader has a permit, which it gets from
//! a renewal of the record (`permits.rs`), or inherits or extends (`promises.rs`). The gate is also
//! closed while a new cluster wait is not applied yet, while the node is suspended without a permit
//! (`suspension.rs`), and while a rescue may be under way.
//!
//! A new leader that has inherited no permit needs one read and one write of the record before it
//! serves, and requests wait meanwhile. If the gate stays closed for a second, the member reports
//! `Waiting::Anchor` in its status and refuses remote clients, which then look for another member.

use std::time::Duration;

use bytes::Bytes;

use super::promises::Extension;
use crate::{
    base::{config::ClusterWait, mutant::Mutant},
    core::{
        command::{Command, Entry},
        node::{Node, Waiting},
    },
};

/// The state of the gate during one term of a leader.
#[derive(Debug, Default)]
pub(super) struct Gate {
    /// The last log index that may change the cluster wait. The gate stays closed until it is
    /// applied.
    pub(super) wait_change_index: u64,
    /// The latest permit, which may have ended.
    pub(super) permit: Option<Permit>,
    /// The number of requests for a permit in this term. Only the latest one can be granted.
    #[cfg(feature = "tcp")]
    pub(super) requests: u64,
    /// The time at which the last confirmed read round began. A quorum has answered that round, so
    /// this leader had not been deposed by then.
    pub(super) confirmed_at: Option<Duration>,
    /// The time since which the gate has been closed.
    closed_since: Option<Duration>,
}

/// The right to serve until a given time. All leases that are granted or renewed by then end before
/// another cluster can be founded.
#[derive(Debug)]
pub(super) struct Permit {
    /// The cluster wait under which the record was renewed.
    pub(super) cluster_wait: ClusterWait,
    /// The end of the permit.
    pub(super) until: Duration,
    /// `None` unless the promises of the voters can move `until`.
    pub(super) extension: Option<Extension>,
}

impl Node {
    /// Closes the gate if the log may have an unapplied cluster wait from an earlier leader. That
    /// leader may have applied the wait and written it to the record, so the wait already binds
    /// this new leader. A cluster without an anchor has no cluster wait.
    pub(in crate::core::node) fn find_unapplied_cluster_wait(&mut self) {
        if !self.namespace.ancestry().is_anchored || Mutant::IgnoresUnappliedSetting.active() {
            return;
        }
        let Some(leadership) = &mut self.leadership else { return };
        let applied = self.log.applied;
        // Entries that are not in memory cannot be searched, so any of them may change the cluster
        // wait.
        let is_in_memory = self.consensus.term_at(applied).is_some();
        if !is_in_memory
            || self.consensus.commands_after(applied).into_iter().any(changes_cluster_wait)
        {
            leadership.gate.wait_change_index = self.consensus.last_index();
        }
    }

    /// Opens or closes the gate of this leader, and returns whether it is open.
    pub(super) fn update_gate(&mut self) -> bool {
        self.extend_permit();
        // This member can then inherit the permit if it also leads the next term.
        self.remember_own_permit();
        let is_open = self.may_serve();
        let Some(leadership) = &mut self.leadership else { return false };
        if is_open {
            leadership.gate.closed_since = None;
        } else {
            leadership.gate.closed_since.get_or_insert(self.clock.counted_until);
            // No lease can be renewed behind the gate, so none may age either.
            leadership.stop_time();
        }
        is_open
    }

    /// Returns whether this member leads, and may propose commands and confirm reads now.
    pub(super) fn may_serve(&self) -> bool {
        let Some(leadership) = &self.leadership else { return false };
        let gate = &leadership.gate;
        if self.log.applied < gate.wait_change_index || self.is_suspended_without_permit() {
            return false;
        }
        // Without automatic recovery, there is no cluster wait, and no permit is needed. But a
        // rescue waits only for the leases from before its mark, so a quorum that returns must
        // cancel that mark before it grants new ones.
        let Some(cluster_wait) = self.namespace.recovery() else { return !self.owner.is_marked };
        let Some(permit) = &gate.permit else { return false };
        // A permit is valid only under the cluster wait for which it was granted, because that wait
        // determines both its length and the longest TTL.
        if permit.cluster_wait != cluster_wait && !Mutant::PermitOutlivesSetting.active() {
            return false;
        }
        self.latest_input_time() < permit.until || Mutant::PermitNeverEnds.active()
    }

    /// Returns the time by which all input of this leader's present drain has arrived. A host keeps
    /// `counted_until`, the time up to which leases have aged, within one tick of that. The time of
    /// the last tick would not do, because it may precede a pause of the process.
    pub(super) fn latest_input_time(&self) -> Duration {
        self.clock.counted_until.saturating_add(self.config.tick_interval)
    }

    /// Returns whether the gate has just closed, as it does for each new leader and each new
    /// cluster wait. Requests then wait for a renewal of the record, and are not refused.
    #[cfg(feature = "tcp")]
    pub(crate) fn expects_permit(&self) -> bool {
        self.gate_closed_for().is_some_and(|time| time < USUAL_RENEWAL_MAX)
    }

    /// Returns [`Waiting::Anchor`] if the gate of the leader, which may be this member, has been
    /// closed for longer than a renewal usually takes.
    pub(in crate::core::node) fn waits_for_anchor(&self) -> Option<Waiting> {
        if self.namespace.recovery().is_none() && !self.is_suspended() && !self.owner.is_marked {
            return None;
        }
        let waits = if self.leadership.is_some() {
            self.gate_closed_for().is_some_and(|time| time >= USUAL_RENEWAL_MAX)
        } else {
            // A follower cannot see the gate, and infers it from a stale record. But it may be the
            // only member that cannot read the record, so it also requires that its leader has
            // stopped confirming reads. `lag` shows that: the tree is not confirmed as recent,
            // although no entry is known to be missing.
            self.owner.is_record_stale
                && self.following.leader.is_some()
                && self.lag().is_some_and(|lag| lag.entries == 0)
        };
        if waits { Some(Waiting::Anchor) } else { None }
    }

    fn gate_closed_for(&self) -> Option<Duration> {
        let since = self.leadership.as_ref()?.gate.closed_since?;
        Some(self.clock.counted_until.saturating_sub(since))
    }
}

/// Returns whether the entry with this data changes the cluster wait.
fn changes_cluster_wait(data: Bytes) -> bool {
    // `SetRecovery` is always the only command of its entry.
    let Ok(mut entry) = Entry::decode(data) else { return false };
    matches!(entry.commands.next_command(), Some(Ok(Command::SetRecovery(_))))
}

/// The time for which a closed gate is not reported, so that a change of the leader turns no client
/// away. Meanwhile, the `Member` renews the record without its usual pauses. Safety does not depend
/// on this time.
const USUAL_RENEWAL_MAX: Duration = Duration::from_secs(1);
