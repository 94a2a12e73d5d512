//! The leader's side of automatic recovery: it renews the record to get permits for its node, and
//! hands over if it cannot (docs/design/anchor.md, "Rules of a recovery").
//!
//! A renewal has four steps: a read of the record, a [`PermitRequest`] from the node, a write, and
//! the return of that request as granted.
//!
//! With a cluster wait of 20 s, the usual permit of 10 s covers one renewal at an anchor whose
//! calls suddenly take 3 s. After two such calls among the last 16, the permit lasts 25 s, which
//! delays a recovery by 15 s, or by about 30 s while an instance joins. On a single instance, or
//! with calls under 0.5 s, the delay is a second at most.
//!
//! A record that 0.7 or earlier has written lacks the line `commit`, so a leader that reads it
//! cannot tell whether it is deposed. It still renews the record. But until a quorum has confirmed
//! its leadership again, it neither lowers the record's wait, nor lists voters, because either
//! would allow an earlier mark. The same holds for a leader whose zxid is below the record's.
//! `SetRecovery` consumes a zxid, so that this check catches any leader that has missed a change of
//! the cluster wait.
//!
//! A renewal costs a read and a write of the anchor, and a scan of the leader's sessions for the
//! longest TTL. It writes nothing to the log.

use std::time::Duration;

use super::Protocol;
use crate::{
    base::{config::ClusterWait, id::Lineage, mutant::Mutant},
    core::{
        consensus::Commit,
        node::{PermitNeeds, PermitRequest, Status},
    },
    driver::probes::stopping::voters,
    member::anchor::{
        facts::{Decision, Facts, InstanceStanding, Step},
        record::Record,
        register::AnchorReply,
        votes::PROBATION,
    },
};

/// The progress of the renewals.
#[derive(Debug, Default)]
pub(super) struct Renewals {
    /// `Some` while the node leads, and has a cluster wait or is about to propose one.
    tenure: Option<Tenure>,
    /// The request that the node has issued since the last turn.
    request: Option<PermitRequest>,
    /// The call number of the latest write for a request, by which its reply is recognized, and
    /// that request.
    written: Option<(u64, PermitRequest)>,
    /// The request whose write has succeeded since the last turn.
    granted: Option<PermitRequest>,
}

/// The time in which a node leads in one term and under one cluster wait. No permit outlasts it.
#[derive(Clone, Copy, Debug)]
struct Tenure {
    /// The cluster, the Raft term and the cluster wait.
    id: (Lineage, u64, Option<ClusterWait>),
    began_at: Duration,
    first_renewed_at: Option<Duration>,
    /// The end of the permit for the last renewal.
    renewed_until: Option<Duration>,
    /// The end of the permit in the node's last status, which may have come from the previous
    /// leader or been extended by the voters.
    reported_until: Option<Duration>,
    /// Whether the record lists the voters, and another member has got a vote since.
    has_unlisted_voter: bool,
    /// The last time at which the record had no `commit`. A leader normally learns that it has been
    /// deposed from the higher term of the commit in the record. A later leader on release 0.7
    /// writes no commit, so a record without one leaves that in doubt.
    doubted_at: Option<Duration>,
}

impl Tenure {
    /// Returns the end of the node's permit. A status may predate the last renewal.
    fn permit_until(&self) -> Option<Duration> {
        self.renewed_until.max(self.reported_until)
    }
}

impl Renewals {
    /// Notes whether a reply confirms the write for a request. `Replaced(true)` means that the
    /// compare-and-set has succeeded.
    pub(super) fn receive(&mut self, number: u64, reply: &AnchorReply, now: Duration) {
        let Some((written, request)) = &self.written else { return };
        if *written != number || *reply != AnchorReply::Replaced(true) {
            return;
        }
        // A late reply is safe too, because the permit counts from before the write.
        self.granted = Some(request.clone());
        if let Some(tenure) = &mut self.tenure {
            if tenure.id == (request.lineage, request.term(), request.cluster_wait) {
                tenure.first_renewed_at.get_or_insert(now);
                tenure.renewed_until = tenure.renewed_until.max(Some(request.until));
            }
        }
    }

    /// Drops a request that the turn has not used, and returns the one that was granted.
    pub(super) fn end_turn(&mut self) -> Option<PermitRequest> {
        self.request = None;
        self.granted.take()
    }

    /// Returns whether the node leads, and has not renewed the record yet.
    pub(super) fn lacks_renewal(&self) -> bool {
        self.tenure.is_some_and(|tenure| tenure.renewed_until.is_none())
    }

    /// Returns the time until which this leader's last renewal lets it serve.
    pub(super) fn renewed_until(&self) -> Option<Duration> {
        self.tenure?.renewed_until
    }

    /// Returns whether this turn renews the record of a cluster that began with an empty tree.
    pub(super) fn is_for_empty_start(&self) -> bool {
        self.request.as_ref().is_some_and(|request| request.started_empty)
    }

    /// Returns whether this instance leads, and renews the record for permits.
    pub(super) fn has_tenure(&self) -> bool {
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
    pub(in crate::member) fn handover_due_since(&self, now: Duration) -> Option<Duration> {
        let tenure = self.renewals.tenure?;
        let (_, _, cluster_wait) = tenure.id;
        let has_trouble = self.register.error().is_some() || self.is_anchor_too_slow();
        if cluster_wait.is_none() || !has_trouble || Mutant::NeverHandsOver.active() {
            return None;
        }
        // The handover waits until the permit is about to end, because a leader can extend only the
        // permit of its own renewal. If the anchor turns out to fail for the next leader too, an
        // earlier handover would have stopped the cluster early.
        let mut permit_until = tenure.permit_until().unwrap_or_default();
        // Only a listed voter may begin a recovery after the cluster wait. An unlisted one must
        // also wait out the longest extension. If this leader cannot even read the record, another
        // leader could probably list that voter, so the handover does not wait for the extensions.
        if tenure.has_unlisted_voter && self.register.cannot_read() {
            permit_until = tenure.renewed_until.unwrap_or(permit_until);
        }
        // A new leader first gets time for a renewal of its own, or the leadership would circle.
        let since = permit_until.saturating_sub(HANDOVER_TIME).max(tenure.began_at + HANDOVER_TIME);
        if now >= since { Some(since) } else { None }
    }

    /// Returns whether this instance could probably renew the record if it led.
    pub(in crate::member) fn reaches_anchor(&self, now: Duration) -> bool {
        self.register.is_working(now) && !self.is_anchor_too_slow()
    }

    /// Returns whether this instance has begun to lead, and its first renewal is under way.
    pub(in crate::member) fn awaits_first_permit(&self, now: Duration) -> bool {
        let Some(tenure) = self.renewals.tenure else { return false };
        // A renewal that has just succeeded still counts as under way. The node reports that it
        // waits for the anchor until the permit has reached it, which must not cause a warning.
        let is_under_way = tenure.first_renewed_at.is_none_or(|at| now < at + PERMIT_INTERVAL);
        is_under_way && !self.is_anchor_failing()
    }

    /// Returns whether the last call to the anchor has failed.
    pub(in crate::member) fn is_anchor_failing(&self) -> bool {
        self.register.error().is_some()
    }

    /// Returns whether this member has seen no renewal that its leader's permit could rest on.
    pub(in crate::member) fn is_record_stale(&self, status: &Status, now: Duration) -> bool {
        if status.recovery.is_none() {
            return false;
        }
        // Three intervals allow for one missed renewal, and for the delay of this member's own
        // read.
        let is_renewed = self
            .register
            .reading()
            .is_some_and(|reading| now < reading.renewal_seen_at + 3 * PERMIT_INTERVAL);
        !is_renewed || self.is_marked()
    }

    /// Begins or ends a tenure. A new one starts with a renewal at once, because clients wait.
    pub(super) fn track_leadership(&mut self, facts: &Facts<'_>) {
        let status = match &facts.standing {
            InstanceStanding::Member(member) if self.needs_permits(member.status) => member.status,
            _ => {
                self.renewals.tenure = None;
                return;
            }
        };
        let id = (status.lineage, status.term, status.recovery);
        if self.renewals.tenure.is_none_or(|tenure| tenure.id != id) {
            self.renewals.tenure = Some(Tenure {
                id,
                began_at: facts.now,
                first_renewed_at: None,
                renewed_until: None,
                reported_until: None,
                has_unlisted_voter: false,
                doubted_at: None,
            });
            self.register.read_now();
        }
        if let Some(tenure) = &mut self.renewals.tenure {
            tenure.reported_until = status.permit.and_then(|permit| permit.until);
            let Some(record) = self.register.record() else { return };
            tenure.has_unlisted_voter = record
                .listed
                .as_ref()
                .is_some_and(|listed| voters(status).any(|id| !listed.ids.contains(&id)));
            if record.commit == Commit::default() {
                tenure.doubted_at = Some(facts.now);
            }
        }
    }

    /// Takes the next step of a renewal. `own` describes this member's cluster.
    pub(super) fn renew_for_permit(
        &mut self,
        mut own: Record,
        status: &Status,
        facts: &Facts<'_>,
    ) -> Decision {
        let request = match &self.renewals.request {
            Some(request) if Some(request.lineage) == own.lineage() => request.clone(),
            _ => return self.ask_for_request(status, facts),
        };
        // A process has asked for an invitation since this request was issued. The permit would be
        // too short for the pause in which that process writes.
        if request.needs.permit_time < self.permit_needs(status, facts).permit_time {
            return self.ask_for_request(status, facts);
        }
        // A deposed leader must not write: the permit of a later leader rests on the waits and the
        // voters that this later leader has written.
        let is_deposed = request.term() < self.register.latest_commit(request.lineage).term;
        if is_deposed && !Mutant::DeposedLeaderRenews.active() {
            // A member whose store was rolled back may go on leading in its old term. It never
            // renews, so the cluster must recover.
            self.mark_if_abandoned(facts);
            return Decision::default();
        }

        // A missing record counts as `RecordRelation::Outdated`, for which this function is not
        // called.
        let record = self.register.record().expect("a missing record is outdated");
        own.zxid = request.zxid.as_u64();
        own.commit = request.commit;
        own.wait = request.record_wait;
        own.listed.clone_from(&request.listed);
        // This leader may have been deposed although the term does not show it: the record has a
        // higher zxid, or was seen without a commit after a quorum last confirmed this leadership
        // (`confirmed_at`). A later leader may then hold a longer permit, so the wait must not
        // become shorter for any instance. Listed voters have a shorter wait, so none are listed.
        let doubted_at = self.renewals.tenure.and_then(|tenure| tenure.doubted_at);
        let is_in_doubt = doubted_at.is_some() && request.confirmed_at <= doubted_at;
        if (is_in_doubt || own.zxid < record.zxid) && !Mutant::StaleLeaderLowersWait.active() {
            own.listed = None;
            own.wait = match (own.wait, record.wait) {
                (Some(own), Some(recorded)) => Some(own.max(recorded)),
                // `None` is an endless wait.
                (None, _) | (_, None) => None,
            };
        }
        if self.write_renewal(own, status, facts) {
            self.renewals.written = Some((self.register.next_number(), request));
        }
        Decision::default()
    }

    /// Begins a renewal if a read has just finished, unless there is time to wait for an applicant.
    fn ask_for_request(&mut self, status: &Status, facts: &Facts<'_>) -> Decision {
        // An invitation in the record pauses the renewals, so that a new instance can write. It may
        // be that of the previous leader, whose permit was longer. The pause must leave time for
        // this leader's write, and for a handover if that fails.
        let reserve = self.register.call_time() * (SUCCESSION_CALLS + 1) + HANDOVER_TIME;
        let permit_until = self.renewals.tenure.and_then(|tenure| tenure.permit_until());
        let has_time = permit_until.is_some_and(|until| facts.now + reserve < until);
        // Each read allows one write in the same turn. The node's request takes another turn, so
        // `postpone_write` keeps that right. It fails if no read has just finished.
        if (has_time && self.waits_for_invited(facts)) || !self.register.postpone_write() {
            return Decision::default();
        }
        Decision::step(Step::RequestPermit(self.permit_needs(status, facts)))
    }

    /// Returns the times for which the next permit should last, so that the cluster does not pause.
    fn permit_needs(&self, status: &Status, facts: &Facts<'_>) -> PermitNeeds {
        // The *usual* permit lasts for the cluster wait less the limit on TTLs, and outlasts a
        // single slow call. Such a call is ignored, because a longer permit delays a recovery. If
        // new instances are invited to write, there is no such slack, and the slowest call counts.
        let (invited, slowest) = self.processes_to_invite(facts);
        let call_time =
            if invited.is_empty() { self.register.repeated_call_time() } else { slowest };
        let mut permit_time = call_time * RENEWAL_CALLS + TURNS_TIME;
        // The permit must also last through a handover, unless no other instance exists that could
        // take over.
        if status.members.len() > 1 || !facts.peers.is_empty() {
            permit_time += call_time * SUCCESSION_CALLS + HANDOVER_TIME;
        }
        if let Some(invitation) = self.invitation_for_renewal(facts) {
            permit_time += invitation.pause;
        }
        // A process that has just restarted may be in a crash loop. If each of its brief returns
        // wrote the longer wait, that wait would never pass, and no new instance could take over.
        let is_steady = self.restarted_at.is_none_or(|at| facts.now >= at + PROBATION)
            || Mutant::CrashLoopExtends.active();
        // With `outlast_anchor_outage`, this is the time up to which the voters may extend the
        // permit.
        let extended_time = match self.outages.own_outage {
            Some(outage) if is_steady => outage + permit_time.max(OUTAGE_MARGIN),
            Some(_) | None => Duration::ZERO,
        };
        PermitNeeds { permit_time, extended_time }
    }

    /// Returns whether a permit of the usual length would end before the next one arrives.
    fn is_anchor_too_slow(&self) -> bool {
        let Some(wait) = self.own_wait else { return false };
        self.register.call_time() * RENEWAL_CALLS > wait.permit_time()
    }

    /// Returns whether the node leads a cluster that has automatic recovery, or in which it is
    /// going to turn that on.
    fn needs_permits(&self, status: &Status) -> bool {
        let turns_on = self.own_wait.is_some();
        // A leader that cannot commit renews nothing, so that its cluster can be replaced.
        status.working_leader() == Some(status.id) && (status.recovery.is_some() || turns_on)
    }
}

/// The interval at which a leader with a cluster wait renews the record, and the other members read
/// it. At this interval, even the shortest permit outlasts one call that hangs. It would not at the
/// interval of 5 s that a cluster without recovery uses.
pub(super) const PERMIT_INTERVAL: Duration = Duration::from_secs(2);
/// The time before the end of its permit at which a leader hands over. If the handover takes
/// longer, requests wait. No instance marks the record until at least 5 s after the permit's end.
const HANDOVER_TIME: Duration = Duration::from_secs(3);
/// The calls for which a permit must last: its own write, the next read and the next write.
pub(super) const RENEWAL_CALLS: u32 = 3;
/// The time between those calls, which the controller's turns take.
pub(super) const TURNS_TIME: Duration = Duration::from_secs(1);
/// The calls for which the rest of a permit must last if another voter inherits it: a read, a write
/// that loses against the last one of the previous leader, and both again.
const SUCCESSION_CALLS: u32 = 4;
/// The time by which the extensions outlast an outage. They count from the last renewal before the
/// outage, and must last for a call that still hangs after the outage, and for another renewal.
pub(in crate::member) const OUTAGE_MARGIN: Duration = Duration::from_secs(20);
