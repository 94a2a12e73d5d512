//! The decisions that depend on the anchor, without I/O (docs/design/anchor.md, "The rules").
//!
//! A read may be stale, so every decision is either a compare-and-set, or follows from a fact that
//! stays true once any record has stated it.
//!
//! Each turn first brings the state up to date in the `track_*` methods, and then makes one
//! decision, by the instance's [`InstanceStanding`].
//!
//! `self.register` allows one write of the record after each read, and drops any other. A later
//! turn then decides again.
//!
//! After a change of the members, the leader renews the record within a second, because new
//! instances find the cluster at the recorded addresses. A learner renews the record only if the
//! voters are half an interval late. A live cluster whose voters cannot use the anchor would
//! otherwise look dead, and could be rescued. Learners read the record as often as voters, because
//! they must then also write a deleted one again.

mod departure;
mod founding;
mod idling;
mod invitation;
mod outage;
mod positions;
mod recovery;
mod renewal;
mod restart;
mod tie_break;

use std::{iter, time::Duration};

pub(crate) use self::departure::Patience;
use self::{
    departure::Departure, idling::Idling, outage::Outages, renewal::Renewals,
    tie_break::OfferClaims,
};
pub(in crate::member) use self::{founding::SpaceShortage, renewal::OUTAGE_MARGIN};
use super::{
    activity::Activity,
    facts::{DataRank, Decision, Facts, InstanceStanding, KeptData, MemberFacts, Step},
    record::{Offer, Record, RecordRelation, State},
    register::{AnchorReply, Reading, Register},
    rescue::AnchoredRescue,
};
use crate::{
    base::{config::RecoveryWait, id::Lineage, mutant::Mutant},
    core::{consensus::Commit, node::Status},
    member::{
        introduction::{InstanceStage, LogPosition},
        rescue::RescueError,
        rescue_request::{Requester, RescueRequest},
        settings::Settings,
    },
    service::Survey,
};

/// The state machine that decides, from the record and the probes, whether this instance joins a
/// cluster, founds one, renews the record or stops its node.
#[derive(Debug)]
pub(in crate::member) struct Protocol {
    /// The reads and writes of the record, and their latest result.
    register: Register,
    /// Identifies this process among the applicants.
    nonce: u64,
    /// This and the next two are the options of the same name in the `Builder`.
    found_at_once: bool,
    never_found: bool,
    waits_for_successor: bool,
    /// This instance's own wait for automatic recovery, which it applies as a leader or a founder.
    own_wait: Option<RecoveryWait>,
    /// The leader's renewals under automatic recovery.
    renewals: Renewals,
    /// The state with which a cluster outlasts an outage of the anchor.
    outages: Outages,
    /// The attempts of one of two voters to go on without the other.
    claims: OfferClaims,
    /// Whether the last turn has found that this process must still become an applicant.
    wants_to_apply: bool,
    /// The last time at which an instance with better data than this one was heard.
    better_data_heard_at: Option<Duration>,
    /// Whether the last attempt to found a cluster has followed an automatic mark.
    is_recovering: bool,
    /// The data of a cluster that has ended, if the data directory holds any.
    kept: Option<KeptData>,
    /// The cluster that this instance has tried to found. The write may take effect at any time.
    intent: Option<Lineage>,
    /// The cluster that this instance has won the right to found, while it is starting that
    /// cluster.
    founding: Option<Lineage>,
    /// The last time at which the founder of the record's cluster was known to be still starting
    /// that cluster.
    founder_heard_at: Option<Duration>,
    /// The zxid of the vacant record that this instance has last tried to replace as the founder.
    /// Every founding raises the record's zxid, so a higher one shows the outcome of that attempt.
    contested_zxid: u64,
    /// A cluster that has found this process among the applicants, and so has the same anchor.
    proven_cluster: Option<Lineage>,
    /// The time at which this process has found an existing store, if it has.
    restarted_at: Option<Duration>,
    /// The cluster whose mark this instance has seen, until a renewal of its own has succeeded. A
    /// read without the mark would not do, because it may be stale.
    marked_cluster: Option<Lineage>,
    /// The last time at which the record's cluster was known to have a leader.
    leader_heard_at: Duration,
    /// The last cluster that was seen closed, and the time by which its leases have expired.
    closed_until: Option<(Lineage, Duration)>,
    /// Set while the disk is too full to found a cluster.
    space_shortage: Option<SpaceShortage>,
    /// Set once the instance has begun to leave.
    departure: Option<Departure>,
    idling: Idling,
    /// The last turn at which this instance was idling. The node's status may show that state for a
    /// moment longer.
    idled_at: Option<Duration>,
    /// The latest survey of the schedules, and the cluster from whose tree it was taken.
    survey: Option<(Lineage, Survey)>,
    /// An operator's request that this instance has received.
    rescue: Option<AnchoredRescue>,
}

impl Protocol {
    pub(in crate::member) fn new(settings: &Settings) -> Self {
        Self {
            register: Register::new(settings.cluster.clone(), settings.nonce),
            nonce: settings.nonce,
            found_at_once: settings.found_at_once,
            never_found: settings.never_found,
            waits_for_successor: settings.anchor.is_none_or(|anchor| anchor.waits_for_successor),
            own_wait: settings.recover_after(),
            renewals: Renewals::default(),
            outages: Outages::new(settings.outage()),
            claims: OfferClaims::default(),
            wants_to_apply: false,
            better_data_heard_at: None,
            is_recovering: false,
            kept: None,
            intent: None,
            founding: None,
            founder_heard_at: None,
            contested_zxid: 0,
            proven_cluster: None,
            restarted_at: None,
            marked_cluster: None,
            leader_heard_at: Duration::ZERO,
            closed_until: None,
            space_shortage: None,
            departure: None,
            idling: Idling::Serving,
            idled_at: None,
            survey: None,
            rescue: None,
        }
    }

    /// Handles the reply to the call with this number.
    pub(in crate::member) fn receive(&mut self, number: u64, reply: AnchorReply, now: Duration) {
        self.renewals.receive(number, &reply, now);
        self.idling.receive(number, &reply);
        self.register.receive(number, reply, now);
    }

    /// Sets the data and the intent that the data directory holds.
    pub(in crate::member) fn set_anchor_files(
        &mut self,
        kept: Option<KeptData>,
        intent: Option<Lineage>,
    ) {
        self.kept = kept;
        self.intent = intent;
        self.register.read_soon();
    }

    /// Records that a member of `lineage` has found this process in its own anchor.
    pub(in crate::member) fn set_proven_cluster(&mut self, lineage: Lineage) {
        self.proven_cluster = Some(lineage);
    }

    pub(in crate::member) fn activity(&mut self) -> &mut Activity {
        &mut self.register.activity
    }

    /// Makes a read of the record due before the regular interval has passed.
    pub(in crate::member) fn read_soon(&mut self) {
        self.register.read_soon();
    }

    /// Starts a rescue. The requester receives exactly one outcome.
    pub(in crate::member) fn request_rescue(
        &mut self,
        allows_empty: bool,
        requester: Requester,
        now: Duration,
    ) {
        let request = RescueRequest::new(allows_empty, requester);
        match &mut self.rescue {
            Some(rescue) => rescue.request.merge(request),
            None => self.rescue = Some(AnchoredRescue::new(request, self.never_found, now)),
        }
    }

    /// Withdraws the request of `requester`. Returns `false` if the record has been marked, after
    /// which any instance may complete the rescue.
    pub(in crate::member) fn withdraw_rescue(&mut self, requester: &Requester) -> bool {
        if self.rescue.as_ref().is_some_and(|rescue| !rescue.is_checking()) {
            return false;
        }
        self.rescue.take_if(|rescue| !rescue.request.withdraw(requester));
        true
    }

    /// Ends the rescue in progress, if there is one, and sends `error` to its requesters.
    pub(in crate::member) fn abort_rescue(&mut self, error: RescueError) {
        if let Some(rescue) = self.rescue.take() {
            rescue.request.finish(&Err(error));
        }
    }

    /// Decides what the instance does next.
    pub(in crate::member) fn turn(&mut self, facts: &Facts<'_>) -> Decision {
        self.register.expire(facts.now);
        // `activity` tracks the last time at which jobs could run, which the record passes on to
        // the next cluster.
        self.register.activity.turn(facts, self.departure.is_some());
        if facts.leader_of(self.register.record().and_then(Record::lineage)).is_some() {
            self.leader_heard_at = facts.now;
        }
        self.track_mark(facts.now);
        self.note_better_data(facts);
        self.track_founder(facts);
        self.track_departure(facts);
        self.track_idling(facts);
        self.track_leadership(facts);
        self.track_promises(facts);
        self.estimate_recovery(facts);
        self.advance_rescue(facts);
        // The decision below sets this again if the process still has to apply.
        self.wants_to_apply = false;

        let mut decision = match &facts.standing {
            InstanceStanding::InTransition => Decision::default(),
            InstanceStanding::Outside { former } => self.decide_as_outsider(*former, facts),
            InstanceStanding::Restarting(store) => self.decide_as_restarted(store, facts),
            InstanceStanding::Joining(lineage) => self.decide_as_applicant(*lineage, facts),
            InstanceStanding::Member(member) => self.decide_as_member(member, facts),
        };

        // A failing anchor or a rescue explains a wait better than the last record does.
        if let Some(reason) = &mut decision.waiting {
            if let Some(error) = self.register.error() {
                *reason = format!("waiting for the anchor, which cannot be used: {error}");
            } else if self.rescue.as_ref().is_some_and(AnchoredRescue::is_checking) {
                *reason = "rescuing: checking that the cluster is dead".to_owned();
            }
        } else if let Some(error) = self.register.error() {
            let effect = match &facts.standing {
                InstanceStanding::Member(member) if member.status.recover_after.is_some() => {
                    "the cluster may have to pause"
                }
                _ => "new instances may have to wait",
            };
            decision.warning = Some(format!("{effect}, because the anchor fails: {error}"));
        }

        decision.outage = self.outage(facts);
        // `granted` is the node's request for a permit to serve, if a renewal has satisfied it.
        decision.granted = self.renewals.end_turn();
        decision.call = self.register.next_call(self.read_interval(facts), facts.now);
        decision
    }

    /// Returns whether the process with this nonce has entered itself in this instance's anchor.
    pub(in crate::member) fn lists_applicant(&self, nonce: u64) -> bool {
        self.register.record().is_some_and(|record| record.applicants.contains(&nonce))
    }

    /// Returns the addresses in the record.
    pub(in crate::member) fn addresses(&self) -> &[String] {
        self.register.record().map_or(&[], |record| &record.members)
    }

    /// Returns the lineage and the end of the log of the data that a rescue could continue from.
    /// `member` is the status of the node, if that has the data of a member.
    pub(in crate::member) fn data(
        &self,
        member: Option<&Status>,
    ) -> Option<(Lineage, LogPosition)> {
        if let Some(status) = member {
            return Some((status.lineage, LogPosition::end_of(status)));
        }
        let kept = self.kept.as_ref()?;
        // The last member has given up its tree, so no other instance should wait for this data.
        if kept.record.state == State::Closed {
            return None;
        }
        Some((kept.record.lineage()?, kept.log_end))
    }

    /// Returns whether the record is closed, so that the next cluster needs no data.
    pub(in crate::member) fn is_closed(&self) -> bool {
        self.register.record().is_some_and(|record| record.state == State::Closed)
    }

    /// Returns the time at which the next read or a timeout is due.
    pub(in crate::member) fn next_turn_at(&self) -> Duration {
        self.register.next_turn_at()
    }

    /// Decides for an instance whose node is a member.
    fn decide_as_member(&mut self, member: &MemberFacts<'_>, facts: &Facts<'_>) -> Decision {
        self.begin_idling(member);
        self.track_remote_clients(member.status, facts.now);
        if let Some(step) = self.end_as_last_voter(member, facts.now) {
            return Decision::step(step);
        }
        let mut decision = self.decide_on_record(member, facts);
        if decision.step.is_none() {
            decision.step = self.advance_idling(member, facts.now);
        }
        decision
    }

    /// Decides what a member does about the record.
    fn decide_on_record(&mut self, member: &MemberFacts<'_>, facts: &Facts<'_>) -> Decision {
        let status = member.status;
        // One of two voters that has lost the other must settle that first.
        if let Some(decision) = self.decide_in_tie(status, facts) {
            return decision;
        }
        let mut own = running_record(status);
        own.members = self.addresses_for_renewal(member);
        // The record keeps the latest commit, so that a store whose log ends before it cannot lead.
        own.commit = last_commit(status);
        let Some(relation) = self.relation(&own.lineages) else { return Decision::default() };
        // The renewals of a cluster that cannot commit would prevent a recovery or a rescue.
        let has_leader = status.working_leader().is_some();
        let is_vacant = self.is_vacant();
        if let Some(decision) = self.decide_with_recovery(&own, relation, member, facts) {
            return decision;
        }
        match relation {
            RecordRelation::Replaced => {
                if !Mutant::IgnoresSuccessor.active() {
                    return Decision::step(Step::Retire);
                }
            }
            // The record is missing, blank or that of a predecessor. The member writes its own even
            // without a leader, or an empty cluster could take the place of its data.
            RecordRelation::Outdated => {
                if Mutant::RestoresOffer.active() {
                    own.offer = status.tie.map(|id| Offer { id, winner: None });
                }
                own.positions = self.positions_for_renewal(&own);
                if !Mutant::LeavesBlankRecord.active() {
                    self.register.replace(own);
                }
            }
            // The record names an unrelated cluster, but this one works, and so is not given up. An
            // operator must choose.
            RecordRelation::Unrelated if has_leader && !is_vacant => {
                return Decision {
                    warning: Some(self.split_brain_message()),
                    ..Decision::default()
                };
            }
            // The renewal of a working cluster also cancels a mark, and replaces an unrelated
            // vacant record.
            RecordRelation::Current | RecordRelation::Rescuing | RecordRelation::Unrelated
                if has_leader =>
            {
                self.renew(own, status, facts);
            }
            // In the remaining cases, this member has no leader. Here, the last voter was idle and
            // has stopped renewing the record, which can then be replaced without a mark.
            RecordRelation::Current if self.is_idle_cluster_gone(facts) => {
                return self.try_to_found(facts);
            }
            RecordRelation::Current => {
                self.mark_if_abandoned(facts);
                // Members that have all moved can find each other only through the record.
                self.add_own_address(facts);
                if member.is_isolated {
                    let warning = self.explain_exclusion(status).map(str::to_owned);
                    return Decision { warning, ..Decision::wait(self.lost_quorum_message()) };
                }
            }
            RecordRelation::Rescuing => return self.try_to_found(facts),
            RecordRelation::Unrelated if member.is_isolated => {
                // This member's cluster has long had no quorum, and the record names another. The
                // member retires as soon as it can found or join a cluster instead.
                if is_vacant || self.joinable_cluster(None, facts).is_some() {
                    return Decision::step(Step::Retire);
                }
                self.apply_for_admission(facts);
                return Decision::wait(self.split_brain_message());
            }
            // An election may still bring the leader back.
            RecordRelation::Unrelated => {}
        }
        Decision::default()
    }

    /// Decides for an instance whose node waits to be added to the cluster `lineage`.
    fn decide_as_applicant(&mut self, lineage: Lineage, facts: &Facts<'_>) -> Decision {
        // The instance can stop at once, because it is not a voter: the leader promotes a learner
        // only after the learner's probes have reported `InstanceStage::Member`.
        if self.departure.is_some() {
            return Decision::step(Step::Stop);
        }
        match self.relation(&[lineage]) {
            Some(RecordRelation::Replaced) => Decision::step(Step::Retire),
            _ if facts.leader_of(Some(lineage)).is_some() => Decision::default(),
            // The cluster has no leader, but the anchor allows no founding yet.
            None | Some(RecordRelation::Current) if !self.is_idle_cluster_gone(facts) => {
                self.mark_if_abandoned(facts);
                Decision::wait(self.lost_quorum_message())
            }
            // The cluster has no leader, and has lost its place in the record. This may be the only
            // instance left to found the next one, so it stops its node.
            _ => Decision::step(Step::Retire),
        }
    }

    /// Decides for an instance that runs no node. `former` is the last cluster that it belonged to.
    fn decide_as_outsider(&mut self, former: Option<Lineage>, facts: &Facts<'_>) -> Decision {
        if let Some(decision) = self.account_for_kept_data(facts) {
            return decision;
        }
        // An instance that is leaving stops now, unless it has to found the cluster: to pass its
        // kept data on to a successor that waits for it (`is_awaited`), or because the record may
        // already name it as the founder.
        if self.departure.is_some_and(|departure| !departure.is_awaited) && !self.may_have_won() {
            return Decision::step(Step::Stop);
        }
        if let Some(lineage) = self.joinable_cluster(former, facts) {
            return Decision::step(Step::Join(lineage));
        }

        let Some(reading) = self.register.reading().cloned() else {
            return Decision::wait(READING);
        };
        let Some(record) = reading.record.clone() else {
            // A blank record starts the wait in which a running cluster can write its own again.
            if self.register.replace(blank_record()) {
                self.register.read_soon();
            }
            return Decision::wait(READING);
        };
        if record.is_vacant() || self.is_idle_cluster_gone(facts) {
            return self.try_to_found(facts);
        }

        // This instance has won the right to found, possibly before a restart.
        if record.state == State::Founding && record.lineage() == self.intent {
            if reading.is_just_written(facts.now) {
                return Decision::step(Step::Found(Box::new(record)));
            }
            // A stale read could show this record after a rescue has replaced it.
            self.register.replace(record);
            return Decision::wait(FOUNDING);
        }

        self.mark_if_abandoned(facts);
        self.apply_for_admission(facts);
        Decision::wait(self.reason_not_admitted(&record, &reading, facts))
    }

    /// Explains why this instance has not been able to join the cluster that `record` describes.
    fn reason_not_admitted(&self, record: &Record, reading: &Reading, facts: &Facts<'_>) -> String {
        let members = record.members.join(", ");
        let is_renewed = facts.now < reading.renewal_seen_at + self.overdue_after(record);
        let is_applying = !record.applicants.contains(&self.nonce) && self.may_amend(record);
        if record.idle_wait().is_some() {
            self.lost_quorum_message()
        } else if is_renewed && is_applying {
            "applying for admission in the anchor: if this persists, other instances keep writing \
             first, so check that this instance can connect to them"
                .to_owned()
        } else if is_renewed {
            self.unreachable_cluster_message()
        } else if facts.leader_of(record.lineage()).is_some() {
            format!(
                "the cluster at {members} runs, but does not renew this record, so it cannot admit \
                 this instance: restore its access to the anchor. If instead the record was copied \
                 from another environment, and only then, delete the copy"
            )
        } else {
            self.lost_quorum_message()
        }
    }

    /// Makes the record reflect the cluster whose data this instance keeps. Returns `None` if the
    /// record needs no change, or the instance need not wait for one.
    fn account_for_kept_data(&mut self, facts: &Facts<'_>) -> Option<Decision> {
        let mut own = self.kept.as_ref()?.record.clone();
        match self.relation(&own.lineages) {
            Some(RecordRelation::Replaced | RecordRelation::Unrelated) => {
                // The cluster after a closed one starts with an empty tree, so the data is of no
                // use.
                if self.is_closed() || own.state == State::Closed {
                    return Some(Decision::step(Step::DiscardData));
                }
                None
            }
            // This instance was the last member, and the record does not say yet that the cluster
            // has ended.
            _ if own.state == State::Closed => {
                self.register.replace(own);
                Some(Decision::wait("recording in the anchor that the cluster has closed"))
            }
            // The record knows nothing of the kept cluster. Unless this survivor writes that
            // cluster back, an empty one could be founded in its place.
            Some(RecordRelation::Outdated) => {
                own.members = vec![facts.address.clone()];
                self.register.replace(own);
                Some(Decision::wait(READING))
            }
            None | Some(RecordRelation::Current | RecordRelation::Rescuing) => None,
        }
    }

    /// Returns the cluster that this instance may join now.
    fn joinable_cluster(&self, former: Option<Lineage>, facts: &Facts<'_>) -> Option<Lineage> {
        let lineage = match self.register.record() {
            Some(record) if record.is_vacant() => return None,
            Some(record) => {
                let named = record.lineage()?;
                // The record may be a copy from another environment, so a newcomer needs proof that
                // the named cluster has this anchor. A former member needs none.
                let is_trusted = Some(named) == self.proven_cluster || Some(named) == former;
                if !is_trusted && !Mutant::JoinsCopiedRecord.active() {
                    return None;
                }
                named
            }
            // A member that was removed during an absence returns even if the anchor is down.
            None if self.register.error().is_some() => former?,
            None => return None,
        };

        // This instance has retired from that cluster, so the record that names it is stale.
        if self.kept.as_ref().is_some_and(|kept| kept.record.lineages.contains(&lineage)) {
            return None;
        }
        // Only a leader can add this instance.
        if facts.leader_of(Some(lineage)).is_some() { Some(lineage) } else { None }
    }

    /// Replaces the record with `own`, which describes this member's cluster, if that is due.
    fn renew(&mut self, own: Record, status: &Status, facts: &Facts<'_>) {
        let reading = self.register.reading().expect("the record has been read");
        let record = reading.record.as_ref().expect("a missing record is outdated");
        // Only the leader, which is the idle voter, renews an idle record. Another member's renewal
        // would remove the idle state, and that member needs this state in order to found a cluster
        // if the voter is killed.
        if record.idle_wait().is_some() && status.leader != Some(status.id) {
            return;
        }
        let is_due = if status.members.get(&status.id).is_some_and(|entry| entry.voter) {
            // One renewal in each interval is enough, so a voter skips its own if another has
            // written. Only the leader writes sooner, when the record lacks an address, the idle
            // state, an invitation to a new instance, or an offer for a tie-break.
            let has_news = status.leader == Some(status.id)
                && (record.members != own.members || self.is_idling() || self.must_invite(facts));
            let has_seen_mark = self.marked_cluster == Some(status.lineage);
            has_news
                || has_seen_mark
                || self.must_make_offer(status)
                || !reading.is_renewed_by_other
        } else {
            // A learner writes only if the voters are half an interval late, so that a live cluster
            // is not rescued.
            facts.now >= reading.renewal_seen_at + RENEWAL_INTERVAL * 3 / 2
        };
        if record.state == State::Running && (!is_due || Mutant::NeverRenews.active()) {
            return;
        }
        // At a slow anchor, the renewal would keep a new instance from writing its application.
        if self.waits_for_invited(facts) {
            return;
        }
        self.write_renewal(own, status, facts);
    }

    /// Replaces the record with `own`, and keeps the parts that only the record has. Returns
    /// `false` if no read has just finished.
    fn write_renewal(&mut self, mut own: Record, status: &Status, facts: &Facts<'_>) -> bool {
        own.offer = self.offer_for_renewal(status);
        own.invitation = self.invitation_for_renewal(facts);
        // The line `idle` of the record says that the last voter is idling.
        self.set_idle_line(&mut own, status, facts.now);
        own.positions = self.positions_for_renewal(&own);
        // Remote clients may run schedules, although the record is idle.
        if self.idling.may_serve() {
            own.put_positions_in_doubt();
        }
        let record = self.register.record().expect("a missing record is outdated");
        // `generations` is the number of the record's newest lineages whose data counts in a
        // rescue, and is normally kept. The first renewal of a cluster that began empty instead
        // writes the default of 1, which is only the cluster itself: once an empty tree may have
        // served, earlier data must not return.
        if record.lineage() == own.lineage() && !self.renewals.is_for_empty_start() {
            own.generations = record.generations;
        }
        // Applicants stay in the record until they have become members.
        for &nonce in &record.applicants {
            let has_joined = facts.peers.iter().any(|peer| {
                peer.stage == InstanceStage::Member
                    && peer.nonce == nonce
                    && peer.lineage == own.lineage()
            });
            if nonce != self.nonce && !has_joined {
                own.applicants.push(nonce);
            }
        }
        let is_sent = self.register.replace(own.clone());
        if is_sent {
            self.note_idle_renewal(&own, facts.now);
        }
        is_sent
    }

    /// Notes a mark in the record, and forgets it once this instance has overwritten it.
    fn track_mark(&mut self, now: Duration) {
        let Some(reading) = self.register.reading() else { return };
        let Some(record) = &reading.record else { return };
        if matches!(record.state, State::Rescuing { .. }) {
            self.marked_cluster = record.lineage();
        } else if reading.is_just_written(now) {
            self.marked_cluster = None;
        }
    }

    /// Polls the rescue in progress, and answers its requesters once it has an outcome.
    fn advance_rescue(&mut self, facts: &Facts<'_>) {
        let Some(mut rescue) = self.rescue.take() else { return };
        let has_survivor = self.register.record().is_some_and(|record| {
            self.own_rank(record, facts).is_some() || facts.best_peer(record).is_some()
        });
        match rescue.poll(&mut self.register, has_survivor, facts) {
            Ok(false) => self.rescue = Some(rescue),
            Ok(true) => rescue.request.finish(&Ok(())),
            Err(error) => rescue.request.finish(&Err(error)),
        }
    }

    /// Returns the time between two reads of the record, which also paces the writes.
    fn read_interval(&self, facts: &Facts<'_>) -> Duration {
        let InstanceStanding::Member(member) = &facts.standing else { return POLL_INTERVAL };
        let status = member.status;
        // A member without a leader, or in a rescue or an idle state, must notice changes promptly.
        let is_in_trouble = status.working_leader().is_none() || status.tie.is_some();
        if is_in_trouble || self.rescue.is_some() || self.is_idling() {
            return POLL_INTERVAL;
        }
        // New instances and a rescue find the members only at the addresses in the record.
        let is_behind = self.register.record().is_some_and(|record| {
            record.lineage() == Some(status.lineage)
                && (record.state != State::Running
                    || record.members != self.addresses_for_renewal(member))
        });
        let must_write = is_behind || self.must_make_offer(status) || self.must_invite(facts);
        if status.leader == Some(status.id) && (must_write || self.register.error().is_some()) {
            return POLL_INTERVAL;
        }
        // With automatic recovery, the leader serves only for a short time after each renewal.
        if status.recovery.is_some() {
            let is_urgent = self.renewals.lacks_renewal() || self.is_marked();
            return if is_urgent { POLL_INTERVAL } else { renewal::PERMIT_INTERVAL };
        }
        RENEWAL_INTERVAL
    }

    /// Returns what the anchor says about a cluster, or `None` if it has not been read. `lineages`
    /// has the lineage of that cluster, followed by those of its predecessors.
    fn relation(&self, lineages: &[Lineage]) -> Option<RecordRelation> {
        match &self.register.reading()?.record {
            Some(record) => Some(record.relation(lineages)),
            None => Some(RecordRelation::Outdated),
        }
    }

    /// Returns the rank of this instance's data, if the cluster of `record` could continue from it.
    /// More recent data ranks higher.
    fn own_rank(&self, record: &Record, facts: &Facts<'_>) -> Option<DataRank> {
        let status = match &facts.standing {
            InstanceStanding::Member(member) => Some(member.status),
            _ => None,
        };
        DataRank::of(record, self.data(status)?)
    }

    /// Tells the operator what happens next, now that the record's cluster has no leader.
    fn lost_quorum_message(&self) -> String {
        if let Some(wait) = self.register.record().and_then(Record::idle_wait) {
            return format!(
                "the last instance of the cluster, at {}, is stopping: this one takes its tree, or \
                 starts a new cluster once the record has not been renewed for {wait:?}",
                self.addresses().join(", ")
            );
        }
        if let Some(prospect) = self.describe_recovery() {
            return format!(
                "no leader answers for the cluster in the anchor, whose members were at {}: \
                 {prospect}",
                self.addresses().join(", ")
            );
        }
        format!(
            "no leader answers for the cluster in the anchor, whose members were at {}: if a \
             majority of its voters is gone for good, run `{RESCUE}` on any instance",
            self.addresses().join(", ")
        )
    }

    fn unreachable_cluster_message(&self) -> String {
        format!(
            "looking for the cluster at {}: if this persists, check that this instance can \
             connect to these addresses, and has the same secret",
            self.addresses().join(", ")
        )
    }

    fn split_brain_message(&self) -> String {
        format!(
            "possible split brain: the anchor names another cluster, at {}; stop all instances of \
             one of the two clusters, unless they belong to another environment, and then delete \
             the record",
            self.addresses().join(", ")
        )
    }
}

/// Returns the record, without addresses, of the cluster that a member with `status` belongs to.
pub(in crate::member) fn running_record(status: &Status) -> Record {
    let lineages = iter::once(status.lineage).chain(status.predecessors.iter().copied());
    Record::new(State::Running, lineages.collect(), status.zxid.as_u64())
}

/// Returns the last entry that the member with this `status` knows to be committed.
fn last_commit(status: &Status) -> Commit {
    Commit { term: status.commit_term, index: status.commit }
}

/// Returns the record that stands in for a missing one, and starts the wait before a first
/// founding.
fn blank_record() -> Record {
    Record { wait: Some(BLANK_WAIT), ..Record::new(State::Blank, Vec::new(), 0) }
}

/// The interval at which each member that knows a leader reads the record, and a voter renews it.
pub(super) const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);
/// The time after which a renewal is overdue, because a whole interval has been missed.
const OVERDUE: Duration = RENEWAL_INTERVAL.saturating_mul(2);
/// The interval at which an instance without a leader reads the record.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The time that a cluster has to write its deleted record again: one `RENEWAL_INTERVAL`, and a
/// read and a write of the record, each of which may take 5 s.
const BLANK_WAIT: Duration = Duration::from_secs(15);
const READING: &str = "reading the anchor";
const FOUNDING: &str = "founding a new cluster";
/// The command that messages recommend.
const RESCUE: &str = "quorate rescue --data DIR";
