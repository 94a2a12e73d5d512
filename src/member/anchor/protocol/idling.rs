//! The last voter while it waits for a successor: it serves nothing, and says so in the record. If
//! it is killed then, the next instance may replace the cluster after a short wait, instead of that
//! of a recovery (docs/design/stopping.md, "Idling").
//!
//! Invariant: the node is suspended from before the first write with the line `idle`, until a write
//! without that line has succeeded. No other member leads before such a write either.
//!
//! The *record* is the content of the external anchor, and *the line* is its line `idle`, which
//! states the length of that short wait. A *successor* is an instance that can take over the tree.
//! Once the successor is the second voter, it can *claim* the record's *offer*, which lets one of
//! two voters go on alone (docs/design/tie-break.md).

use std::time::Duration;

use super::{POLL_INTERVAL, Protocol};
use crate::{
    config::recovery::round_up_to_seconds,
    id::{Lineage, NodeId},
    member::{
        anchor::{
            facts::{Facts, MemberFacts, Standing, Step, Successor},
            record::{Record, State},
        },
        rescue::with_drift,
    },
    mutant::Mutant,
    node::Status,
    release::Release,
};

/// The progress of the local node's suspension. The states are listed in their usual order.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Idling {
    #[default]
    Serving,
    /// The node has been asked to suspend itself, and has not confirmed that yet.
    Suspending,
    /// The node is suspended, and every lease ends within `longest_ttl` of the suspension's start.
    Idle { longest_ttl: Duration },
    /// The node is still suspended, and may promote a successor. The successor can then claim the
    /// offer, which removes the line `idle`, and serve. The line must therefore not be added again.
    Pairing { longest_ttl: Duration },
    /// The line is no longer needed, but the record may still have it, so the node stays suspended.
    Resuming,
}

/// The side of the last voter.
impl Protocol {
    /// Handles the result of [`Step::Suspend`].
    pub(in crate::member) fn set_suspended(&mut self, longest_ttl: Duration) {
        if self.idling == Idling::Suspending {
            self.idling = Idling::Idle { longest_ttl };
            // Each write needs a read first, and the line should be written at once.
            self.register.read_now();
        }
    }

    /// Returns whether the node is suspended, or has been asked to suspend itself.
    pub(in crate::member) fn is_idling(&self) -> bool {
        self.idling != Idling::Serving
    }

    /// Returns whether the node's latest status may still show its suspension, because that has
    /// ended less than one `POLL_INTERVAL` ago.
    pub(in crate::member) fn has_just_idled(&self, now: Duration) -> bool {
        self.idled_at.is_some_and(|at| now < at + POLL_INTERVAL)
    }

    /// Notes the latest time at which the node was idling, and resets the state if the instance is
    /// no longer a running member.
    pub(super) fn track_idling(&mut self, facts: &Facts<'_>) {
        if self.is_idling() {
            self.idled_at = Some(facts.now);
        }
        if !matches!(facts.standing, Standing::Member(_)) {
            self.idling = Idling::Serving;
        }
    }

    /// Begins the suspension if this member is the last voter, and waits for a successor.
    pub(super) fn begin_idling(&mut self, member: &MemberFacts<'_>) {
        // The node resumes only after a write to the anchor, so the anchor must work. The upgrade
        // to 0.8 must be finished too: after a downgrade, an earlier release would resume on this
        // store without removing the line.
        let may_idle = !self.is_anchor_failing() && member.status.release >= Release::V0_8;
        // `departure` is set once the instance has begun to stop.
        let waits = self.departure.is_some()
            && member.is_last_voter
            && member.successor != Successor::CaughtUp;
        if self.idling == Idling::Serving && may_idle && waits && !Mutant::NeverIdles.active() {
            self.idling = Idling::Suspending;
        }
    }

    /// Returns the step that suspends the node or lets it serve again, if one is due.
    pub(super) fn advance_idling(
        &mut self,
        member: &MemberFacts<'_>,
        now: Duration,
    ) -> Option<Step> {
        let has_successor = member.successor == Successor::CaughtUp;
        let has_line = self.has_own_line(member.status);
        // The successor is this voter's *partner* once it votes too. The line stays until the
        // partner could claim the offer. If this instance were killed earlier, and the line were
        // gone, the successor would have to wait for a full recovery.
        let needs_line = !member.status.partner_can_claim && !Mutant::ResumesUnpaired.active();
        match self.idling {
            Idling::Serving => None,
            Idling::Suspending if !has_successor => Some(Step::Suspend),
            // The promotion waits until the record has the line. After the promotion, the line can
            // be kept, but not added, because the successor may be serving.
            Idling::Idle { longest_ttl } if has_successor && has_line => {
                self.idling = Idling::Pairing { longest_ttl };
                Some(Step::AllowPartner)
            }
            Idling::Idle { .. } => None,
            Idling::Pairing { .. } if has_line && needs_line => None,
            Idling::Pairing { .. } => {
                self.idling = Idling::Resuming;
                self.register.read_now();
                None
            }
            Idling::Resuming if !self.has_ended_idling(now) => None,
            // No record can have the line: either a successor has caught up before the first write,
            // or this member's own write has removed it.
            Idling::Suspending | Idling::Resuming => {
                self.idling = Idling::Serving;
                Some(Step::Unsuspend)
            }
        }
    }

    /// Sets or removes the line `idle` in a `record` that the member with this `status` writes.
    pub(super) fn set_idle_line(&self, record: &mut Record, status: &Status) {
        record.idle = self.idle_wait(status);
        record.idle_voter = record.idle.map(|_| status.id);
    }

    /// Returns the wait for the line, or `None` unless this member can vouch that its cluster
    /// serves nothing.
    fn idle_wait(&self, status: &Status) -> Option<Duration> {
        let longest_ttl = match self.idling {
            Idling::Idle { longest_ttl } => longest_ttl,
            Idling::Pairing { longest_ttl } if self.has_own_line(status) => longest_ttl,
            _ => return None,
        };
        // While this instance lives, no other may replace its cluster, even one that cannot hear it
        // yet. The wait therefore outlasts the time between two renewals: a read and a write at the
        // anchor's recent speed (`call_time`), and twice the interval between reads. The wait also
        // covers `longest_ttl`, so that all leases have ended before another cluster serves.
        let between_renewals = 2 * (POLL_INTERVAL + self.register.call_time());
        if Mutant::IdlesUnderLease.active() {
            return Some(round_up_to_seconds(between_renewals));
        }
        Some(round_up_to_seconds(longest_ttl.max(between_renewals)))
    }

    /// Returns whether the record has the line `idle` that the member with this `status` wrote.
    fn has_own_line(&self, status: &Status) -> bool {
        self.register.record().is_some_and(|record| {
            record.lineage() == Some(status.lineage)
                && record.idle.is_some()
                && record.idle_voter == Some(status.id)
        })
    }

    /// Returns whether the line is gone for good, so that no instance can use it to found a
    /// cluster.
    fn has_ended_idling(&self, now: Duration) -> bool {
        // An earlier write with the line may still take effect, until a later write of this member
        // has succeeded.
        let is_just_written = self.register.reading().is_some_and(|last| last.is_just_written(now));
        let is_serving = |record: &Record| record.state == State::Running && record.idle.is_none();
        (is_just_written && self.register.record().is_some_and(is_serving))
            || Mutant::ResumesWhileIdle.active()
    }
}

/// The side of the other instances.
impl Protocol {
    /// Returns whether the record's cluster is idle, and its last voter seems to have been killed:
    /// that voter is not this instance, has not renewed the record for the line's wait plus a
    /// margin for clock drift, and is not heard as a leader.
    pub(super) fn is_idle_cluster_gone(&self, facts: &Facts<'_>) -> bool {
        let Some(reading) = self.register.reading() else { return false };
        let Some(record) = &reading.record else { return false };
        let Some(wait) = record.idle_wait() else { return false };
        !self.is_idling()
            && reading.unrenewed_for() >= with_drift(wait)
            && facts.leader_of(record.lineage()).is_none()
    }
}

/// Returns whether `record` relies on the suspension of the member `id` of the cluster `lineage`,
/// which must then remove the line before it restarts. Any other member may restart while the
/// record has the line, because it cannot lead without the suspended one.
pub(super) fn is_idle_by(record: &Record, lineage: Lineage, id: Option<NodeId>) -> bool {
    // A line that names no voter may be that of any member.
    let is_other_member = record.idle_voter.is_some() && record.idle_voter != id;
    record.idle.is_some() && record.lineage() == Some(lineage) && !is_other_member
}
