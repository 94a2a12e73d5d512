//! The last voter while it waits for a successor. It shortens the record's wait with the line
//! `idle`, so that its kill costs less than a recovery (docs/design/anchor.md, "Idling").
//!
//! Invariant: the node is suspended from before the first write with the line, until a write
//! without it has succeeded. No other member leads before such a write either. A suspended node
//! serves only under a permit that the line covers.
//!
//! A voter whose anchor fails does not suspend its node, because ending the suspension takes a
//! write to the anchor.
//!
//! If the line `idle` were removed before the successor can claim the offer, a kill of the idle
//! voter would cost a recovery. If the voter loses its anchor, it cannot remove the line, and stays
//! suspended. Once its process has stopped, the successor goes on by a claim, or by founding a
//! cluster from its own copy of the tree.
//!
//! If the idle voter is killed with no session open, an instance without data founds a cluster 7 s
//! after its first read of the record: 3 s of idle wait, about 1 s of margin, 2 s in which any
//! survivor may go first, and 1 s until its next read.
//!
//! A release that does not know the line `idle` ignores it, and drops it when it writes the record.
//! That is safe, but a kill then costs the longer wait of a recovery, or a rescue.

use std::time::Duration;

use super::{
    POLL_INTERVAL, Protocol,
    renewal::{RENEWAL_CALLS, TURNS_TIME},
};
use crate::{
    base::{
        config::{ANCHORED_TTL_MAX, RecoveryWait, recovery::round_up_to_seconds},
        id::{Lineage, NodeId},
        mutant::Mutant,
    },
    core::node::Status,
    member::{
        anchor::{
            facts::{Facts, InstanceStanding, MemberFacts, Step, Successor},
            record::{Record, State},
            register::AnchorReply,
        },
        rescue::with_drift,
    },
};

/// The progress of the local node's suspension. The states are listed in their usual order.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Idling {
    #[default]
    Serving,
    /// The node has been asked to suspend itself, and has not confirmed that yet.
    Suspending,
    /// The node is suspended.
    Idle(Leases),
    /// The node is still suspended, and may promote a successor. The successor can then claim the
    /// offer, which removes the line `idle`, and serve. The line must therefore not be added again.
    Pairing(Leases),
    /// The line is no longer needed, but the record may still have it, so the node stays suspended.
    Resuming(Leases),
}

/// The leases of a suspended node, which the line `idle` must outlast.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Leases {
    /// The longest TTL when the node has last confirmed that it serves nothing.
    longest_ttl: Duration,
    /// Whether a line may have been sent since the suspension began.
    is_announced: bool,
    /// `Some` while the node may grant and renew leases, for the sake of remote clients.
    permit: Option<IdlePermit>,
}

/// The right of a suspended node to serve for a short time after each renewal.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct IdlePermit {
    /// The time until which the node may have been told to serve.
    until: Duration,
    /// The number of the call whose success lets the node serve until then.
    call: Option<u64>,
    /// Whether the node has yet to be told that it may.
    is_granted: bool,
    /// Whether the remote clients have gone, and the node is being asked to stop serving.
    is_ending: bool,
}

impl Idling {
    /// Grants the permit if `reply` confirms its renewal. A late reply is safe, because the permit
    /// counts from before the write.
    pub(super) fn receive(&mut self, number: u64, reply: &AnchorReply) {
        if let Some(permit) = self.permit() {
            permit.is_granted |=
                permit.call == Some(number) && *reply == AnchorReply::Replaced(true);
        }
    }

    /// Returns whether the node may serve although the record is idle.
    pub(super) fn may_serve(mut self) -> bool {
        self.permit().is_some()
    }

    fn permit(&mut self) -> Option<&mut IdlePermit> {
        match self {
            Self::Idle(leases) | Self::Pairing(leases) | Self::Resuming(leases) => {
                leases.permit.as_mut()
            }
            Self::Serving | Self::Suspending => None,
        }
    }
}

/// The side of the last voter.
impl Protocol {
    /// Handles the result of [`Step::Suspend`].
    pub(in crate::member) fn set_suspended(&mut self, longest_ttl: Duration) {
        let is_announced = match self.idling {
            Idling::Suspending => false,
            Idling::Idle(Leases { permit: Some(IdlePermit { is_ending: true, .. }), .. }) => true,
            _ => return,
        };
        self.idling = Idling::Idle(Leases { longest_ttl, is_announced, permit: None });
        // Each write needs a read first, and the line should be written at once.
        self.register.read_now();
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
        if !matches!(facts.standing, InstanceStanding::Member(_)) {
            self.idling = Idling::Serving;
        }
    }

    /// Begins the suspension if this member is the last voter, and waits for a successor.
    pub(super) fn begin_idling(&mut self, member: &MemberFacts<'_>) {
        // The node resumes only after a write to the anchor, so the anchor must work.
        let may_idle = !self.is_anchor_failing();
        // `departure` is set once the instance has begun to stop.
        let waits = self.departure.is_some()
            && member.is_last_voter
            && member.successor != Successor::CaughtUp;
        if self.idling == Idling::Serving && may_idle && waits && !Mutant::NeverIdles.active() {
            self.idling = Idling::Suspending;
        }
    }

    /// Lets the suspended node serve for as long as it has remote clients.
    pub(super) fn track_remote_clients(&mut self, status: &Status, now: Duration) {
        let permit_time = self.idle_permit_time(self.register.record());
        let Idling::Idle(leases) = &mut self.idling else { return };
        let has_clients = status.has_remote_clients && !Mutant::IdleRefusesClients.active();
        match &mut leases.permit {
            Some(permit) => permit.is_ending |= !has_clients,
            None if !has_clients => {}
            // The record may have a line that covers no new lease, so the node must wait for the
            // next renewal.
            None if leases.is_announced && !Mutant::ServesUnderShortLine.active() => {
                leases.permit = Some(IdlePermit::default());
                self.register.read_now();
            }
            // The clients need not wait for a slow anchor, because the first line covers this
            // permit too.
            None => {
                let until = now + permit_time;
                leases.permit =
                    Some(IdlePermit { until, is_granted: true, ..IdlePermit::default() });
            }
        }
        leases.is_announced = true;
    }

    /// Notes that the next call writes the line in `record`. Its success extends the permit, if
    /// there is one.
    pub(super) fn note_idle_renewal(&mut self, record: &Record, now: Duration) {
        // Without the line, the successor may be serving.
        if record.idle.is_none() {
            return;
        }
        let until = now + self.idle_permit_time(Some(record));
        let call = Some(self.register.next_number());
        if let Some(permit) = self.idling.permit() {
            let until = until.max(permit.until);
            *permit = IdlePermit { until, call, is_granted: false, ..*permit };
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
        // The line stays until the successor could claim the offer. If this instance were killed
        // earlier, and the line were gone, the successor would have to wait for a full recovery.
        let needs_line = !member.status.partner_can_claim && !Mutant::ResumesUnpaired.active();
        if let Some(permit) = self.idling.permit() {
            if permit.is_ending {
                return Some(Step::Suspend);
            }
            if std::mem::take(&mut permit.is_granted) {
                return Some(Step::ServeUntil(permit.until));
            }
        }
        match self.idling {
            Idling::Serving => None,
            Idling::Suspending if !has_successor => Some(Step::Suspend),
            // The promotion waits until the record has the line. After the promotion, the line can
            // be kept, but not added, because the successor may be serving.
            Idling::Idle(leases) if has_successor && has_line => {
                self.idling = Idling::Pairing(leases);
                Some(Step::AllowPartner)
            }
            Idling::Idle(_) => None,
            Idling::Pairing(_) if has_line && needs_line => None,
            Idling::Pairing(leases) => {
                self.idling = Idling::Resuming(leases);
                self.register.read_now();
                None
            }
            Idling::Resuming(_) if !self.has_ended_idling(now) => None,
            // No record can have the line: either a successor has caught up before the first write,
            // or this member's own write has removed it.
            Idling::Suspending | Idling::Resuming(_) => {
                self.idling = Idling::Serving;
                Some(Step::Unsuspend)
            }
        }
    }

    /// Sets or removes the line `idle` in a `record` that the member with this `status` writes.
    pub(super) fn set_idle_line(&self, record: &mut Record, status: &Status, now: Duration) {
        record.idle = self.idle_wait(record, status, now);
        record.idle_voter = record.idle.map(|_| status.id);
    }

    /// Returns the wait for the line, or `None` unless this member can vouch that all leases of its
    /// cluster end within that time.
    fn idle_wait(&self, record: &Record, status: &Status, now: Duration) -> Option<Duration> {
        let leases = match self.idling {
            Idling::Idle(leases) => leases,
            Idling::Pairing(leases) if self.has_own_line(status) => leases,
            _ => return None,
        };
        let mut leases_end_within = leases.longest_ttl;
        if let Some(permit) = leases.permit {
            // A new session may get any TTL up to the limit of the cluster wait, which this leader
            // may still change to its own.
            let waits = [status.recovery.map(|current| current.wait), self.own_wait];
            for wait in waits {
                let ttl_max = wait.map_or(ANCHORED_TTL_MAX, RecoveryWait::ttl_max);
                leases_end_within = leases_end_within.max(ttl_max);
            }
            let permit_time = self.idle_permit_time(Some(record));
            leases_end_within += permit_time.max(permit.until.saturating_sub(now));
        }
        if Mutant::IdlesUnderLease.active() {
            leases_end_within = Duration::ZERO;
        }
        // While this instance lives, no other may replace its cluster, even one that cannot hear it
        // yet. The wait therefore outlasts the time between two renewals: a read and a write at the
        // anchor's recent speed (`call_time`), and twice the interval between reads.
        let between_renewals = 2 * (POLL_INTERVAL + self.register.call_time());
        Some(round_up_to_seconds(leases_end_within.max(between_renewals)))
    }

    /// Returns the time for which the write of `record` lets the suspended node serve, which lasts
    /// until the next renewal has succeeded.
    fn idle_permit_time(&self, record: Option<&Record>) -> Duration {
        let invitation = record.and_then(|record| record.invitation.as_ref());
        let pause = invitation.map_or(Duration::ZERO, |invitation| invitation.pause);
        POLL_INTERVAL + self.register.call_time() * RENEWAL_CALLS + TURNS_TIME + pause
    }

    /// Returns whether the record has the line `idle` that the member with this `status` wrote.
    pub(super) fn has_own_line(&self, status: &Status) -> bool {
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
pub(super) fn is_idle_by(record: &Record, lineage: Lineage, id: NodeId) -> bool {
    // A line that names no voter may be that of any member.
    let is_other_member = record.idle_voter.is_some_and(|voter| voter != id);
    record.idle.is_some() && record.lineage() == Some(lineage) && !is_other_member
}
