//! The leader's side of automatic recovery: it renews the record to get permits for its node, and
//! hands over if it cannot (docs/design/recovery.md, "The rules").
//!
//! A renewal has four steps: a read of the record, a [`PermitRequest`] from the node, a write, and
//! the return of that request as granted.

use std::time::Duration;

use super::Protocol;
use crate::{
    config::RecoverySetting,
    id::Lineage,
    member::anchor::{
        facts::{Decision, Facts, Standing, Step},
        record::Record,
        register::Reply,
    },
    mutant::Mutant,
    node::{PermitRequest, Status},
    release::Release,
};

/// The progress of the renewals.
#[derive(Debug, Default)]
pub(super) struct Renewals {
    /// `Some` while the node leads, and has a setting or is about to propose one.
    tenure: Option<Tenure>,
    /// The request that the node has issued since the last turn.
    request: Option<PermitRequest>,
    /// The number of the latest write for a request, with that request.
    written: Option<(u64, PermitRequest)>,
    /// The request whose write has succeeded since the last turn.
    granted: Option<PermitRequest>,
}

/// The time in which a node leads in one term and under one setting. No permit outlasts it.
#[derive(Clone, Copy, Debug)]
struct Tenure {
    id: (Lineage, u64, Option<RecoverySetting>),
    began_at: Duration,
    first_renewed_at: Option<Duration>,
    renewed_at: Option<Duration>,
}

impl Renewals {
    /// Notes whether a reply confirms the write for a request.
    pub(super) fn receive(&mut self, number: u64, reply: &Reply, now: Duration) {
        let Some((written, request)) = self.written else { return };
        if written != number || *reply != Reply::Replaced(true) {
            return;
        }
        // A late reply is safe too, because the permit counts from before the write.
        self.granted = Some(request);
        if let Some(tenure) = &mut self.tenure {
            if tenure.id == (request.lineage, request.term, request.setting) {
                tenure.first_renewed_at.get_or_insert(now);
                tenure.renewed_at = Some(now);
            }
        }
    }

    /// Drops a request that the turn has not used, and returns the one that was granted.
    pub(super) fn end_turn(&mut self) -> Option<PermitRequest> {
        self.request = None;
        self.granted.take()
    }

    /// Returns whether the node leads, and has had no permit yet.
    pub(super) fn lacks_permit(&self) -> bool {
        self.tenure.is_some_and(|tenure| tenure.renewed_at.is_none())
    }

    /// Returns whether this turn renews the record of a cluster that began with an empty tree.
    pub(super) fn is_for_empty_start(&self) -> bool {
        self.request.is_some_and(|request| request.started_empty)
    }

    /// Returns whether this instance renews the record for permits.
    pub(super) fn is_active(&self) -> bool {
        self.tenure.is_some()
    }
}

impl Protocol {
    /// Handles the result of [`Step::RequestPermit`].
    pub(in crate::member) fn set_permit_request(&mut self, request: PermitRequest) {
        self.renewals.request = Some(request);
    }

    /// Returns the time since which this leader should hand over to a voter that can use the
    /// anchor, if that time has come.
    pub(in crate::member) fn hands_over_since(&self, now: Duration) -> Option<Duration> {
        let Tenure { id: (_, _, setting), began_at, renewed_at, .. } = self.renewals.tenure?;
        let has_trouble = self.register.error().is_some() || self.is_anchor_too_slow();
        if !has_trouble || Mutant::NeverHandsOver.active() {
            return None;
        }
        let permit_time = setting?.wait.permit_time();
        // The successor starts without a permit. If the anchor turns out to fail for it too, an
        // earlier handover would have stopped the cluster early.
        let since = match renewed_at {
            Some(renewed_at) => renewed_at + permit_time - HANDOVER_TIME,
            None => began_at + HANDOVER_TIME,
        };
        if now >= since { Some(since) } else { None }
    }

    /// Returns whether this instance could probably renew the record if it led.
    pub(in crate::member) fn reaches_anchor(&self, now: Duration) -> bool {
        self.register.is_working(now) && !self.is_anchor_too_slow()
    }

    /// Returns whether this instance has begun to lead, and its first renewal is under way.
    pub(in crate::member) fn awaits_first_permit(&self, now: Duration) -> bool {
        let Some(tenure) = self.renewals.tenure else { return false };
        // The node's status shows the pause until the permit has reached the node. A renewal that
        // has just succeeded must not turn that into a warning about the anchor.
        let is_under_way = tenure.first_renewed_at.is_none_or(|at| now < at + PERMIT_INTERVAL);
        is_under_way && !self.has_error()
    }

    /// Returns whether the last call to the anchor has failed.
    pub(in crate::member) fn has_error(&self) -> bool {
        self.register.error().is_some()
    }

    /// Returns whether this member has seen no renewal that its leader's permit could rest on.
    pub(in crate::member) fn is_record_stale(&self, status: &Status, now: Duration) -> bool {
        if status.recovery.is_none() {
            return false;
        }
        let is_renewed = self
            .register
            .reading()
            .is_some_and(|reading| now < reading.since + 3 * PERMIT_INTERVAL);
        !is_renewed || self.is_marked()
    }

    /// Begins or ends a tenure. A new one starts with a renewal at once, because clients wait.
    pub(super) fn follow_leadership(&mut self, facts: &Facts<'_>) {
        let status = match &facts.standing {
            Standing::Member(member) if self.needs_permits(member.status) => member.status,
            _ => {
                self.renewals.tenure = None;
                return;
            }
        };
        let id = (status.lineage, status.term, status.recovery);
        if self.renewals.tenure.is_none_or(|tenure| tenure.id != id) {
            self.renewals.tenure =
                Some(Tenure { id, began_at: facts.now, first_renewed_at: None, renewed_at: None });
            self.register.read_now();
        }
    }

    /// Takes the next step of a renewal. `own` describes this member's cluster.
    pub(super) fn renew_for_permit(
        &mut self,
        mut own: Record,
        status: &Status,
        facts: &Facts<'_>,
    ) -> Decision {
        let request = match self.renewals.request {
            Some(request) if Some(request.lineage) == own.lineage() => request,
            _ if self.register.postpone_write() => return Decision::step(Step::RequestPermit),
            _ => return Decision::default(),
        };

        let record = self.register.record().expect("a missing record is outdated");
        own.zxid = request.zxid.as_u64();
        own.wait = request.record_wait;
        // This leader may have been deposed. Its successor may then hold a longer permit.
        if own.zxid < record.zxid && !Mutant::StaleLeaderLowersWait.active() {
            own.wait = match (own.wait, record.wait) {
                (Some(own), Some(recorded)) => Some(own.max(recorded)),
                (None, _) | (_, None) => None,
            };
        }
        if self.write_renewal(own, status, facts) {
            self.renewals.written = Some((self.register.next_number(), request));
        }
        Decision::default()
    }

    /// Returns whether a permit would end before the next one arrives. It counts from before its
    /// own write, and must also last for the next read and the next write.
    fn is_anchor_too_slow(&self) -> bool {
        let Some(wait) = self.recover_after else { return false };
        self.register.read_time() * 3 > wait.permit_time()
    }

    fn needs_permits(&self, status: &Status) -> bool {
        let turns_on = self.recover_after.is_some() && status.release >= Release::V0_7;
        // A leader that cannot commit renews nothing, so that its cluster can be replaced.
        status.working_leader() == Some(status.id) && (status.recovery.is_some() || turns_on)
    }
}

/// The interval at which a leader under a setting renews the record, and the other members read it.
/// The shortest permit thereby outlasts one call that hangs, which the usual interval would not.
pub(super) const PERMIT_INTERVAL: Duration = Duration::from_secs(2);
/// The time before the end of its permit at which a leader hands over. If the handover takes
/// longer, requests wait, and there are 5 s more until a recovery begins.
const HANDOVER_TIME: Duration = Duration::from_secs(3);
