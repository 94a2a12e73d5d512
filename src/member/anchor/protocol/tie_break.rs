//! The record's part in a tie-break: the leader's offer, and the claim of a voter that has lost its
//! partner (docs/design/anchor.md, "Rules of a tie-break").
//!
//! Each offer has at most one winner. A write may contain an existing offer only by copying it from
//! the record that the write replaces. Every write is a compare-and-set, so such a copy cannot
//! erase a claim that was made in between.
//!
//! If the reply to a claim is lost and the tie then ends, the win stays unused. The leader voids it
//! by demoting its partner in the ordinary way, makes a new offer, and promotes the partner again.

use std::time::Duration;

use super::{Protocol, last_commit};
use crate::{
    base::{
        id::{Lineage, NodeId},
        mutant::Mutant,
    },
    core::{
        consensus::{Commit, OfferId},
        node::{Recorded, RecordedOffer, Status},
    },
    driver::probes::stopping::voters,
    member::{
        anchor::{
            facts::{Decision, Facts, MemberFacts, Step},
            record::{Offer, Record, RecordRelation},
        },
        introduction::LogPosition,
    },
};

/// The progress of this process's claims.
#[derive(Debug, Default)]
pub(super) struct OfferClaims {
    /// The offer that the node wants to be claimed, and the time since which it does.
    tie: Option<(OfferId, Duration)>,
    /// The confirmed offer in the node's last status.
    confirmed_offer: Option<OfferId>,
    /// The offer whose win has been passed to the node since the last tie began.
    reported_win: Option<OfferId>,
    /// The term in which this process has last won, unless another member has caught up since.
    won_in_term: Option<u64>,
}

impl Protocol {
    /// Returns what the node of the cluster `lineage` needs to know of the record.
    pub(in crate::member) fn recorded(&self, lineage: Lineage) -> Recorded {
        let offer = match self.record_of_running_cluster(lineage).map(|record| record.offer) {
            None => RecordedOffer::Unknown,
            Some(None) => RecordedOffer::Missing,
            Some(Some(Offer { id, winner: None })) => RecordedOffer::Open(id),
            Some(Some(Offer { id, winner: Some(_) })) => RecordedOffer::Won(id),
        };
        let is_marked = self.marked_cluster == Some(lineage) && !Mutant::ServesUnderMark.active();
        Recorded { offer, commit: self.register.latest_commit(lineage), is_marked }
    }

    /// Returns whether this leader could survive the loss of its partner, if it had only one.
    pub(in crate::member) fn can_break_ties(&self, status: &Status) -> bool {
        matches!(self.recorded(status.lineage).offer, RecordedOffer::Open(_))
            && !self.is_anchor_failing()
    }

    /// Returns the partner that this leader must demote, because the two still commit together
    /// although their offer has been won. The winner may never learn of its win, and until the
    /// demotion has voided that, the leader cannot replace the offer.
    pub(in crate::member) fn partner_beside_unused_win(&self, status: &Status) -> Option<NodeId> {
        let offer = self.record_of_running_cluster(status.lineage)?.offer?;
        // A demotion that this leader cannot commit would only keep the winner from going on.
        let commits = status.working_leader().is_some() && status.tie.is_none();
        let ignores_win = Mutant::KeepsUnusedWin.active() || Mutant::LoserReplacesOffer.active();
        if !commits || !is_win_in_force(offer, status) || ignores_win {
            return None;
        }
        voters(status).find(|id| *id != status.id && status.synced.contains(id))
    }

    /// Claims the offer if the node is in a tie, and passes a win to the node. Returns `None` where
    /// the other rules apply.
    pub(super) fn decide_in_tie(&mut self, status: &Status, facts: &Facts<'_>) -> Option<Decision> {
        self.track_tie(status, facts.now);
        // A marked record allows no claim, because the next cluster may be founded without waiting
        // for the leases that a winner would grant.
        let record = self.record_of_running_cluster(status.lineage)?.clone();
        let offer = record.offer?;
        let boot_nonce = status.incarnation.boot.nonce;
        if self.claims.reported_win == Some(offer.id) {
            return None;
        }

        // This member accepts a win only from its own write, because a read could be stale and hide
        // a mark that has followed the claim. The member uses the win even if the partner is back,
        // because the partner can no longer use the offer.
        let is_just_written =
            self.register.reading().is_some_and(|last| last.is_just_written(facts.now));
        if offer.winner == Some(boot_nonce) && is_just_written {
            self.claims.reported_win = Some(offer.id);
            self.claims.won_in_term = Some(status.term);
            return Some(Decision::step(Step::BreakTie { offer: offer.id, boot_nonce }));
        }

        // The node may claim only the offer that both voters have confirmed in their log.
        let (confirmed_offer, since) = self.claims.tie?;
        let is_taken = offer.winner.is_some_and(|winner| winner != boot_nonce);
        if confirmed_offer != offer.id || (is_taken && !Mutant::BothWin.active()) {
            return None;
        }
        // A member whose services are shutting down counts as leaving too. Its `departure`, the
        // orderly stop, begins only after the sessions are closed, which needs the tie to be
        // broken.
        let is_leaving = self.departure.is_some() || self.register.activity.is_shutting_down();
        let is_unfit = is_leaving || status.disk.is_full;
        // A voter that would soon be lost too lets its partner claim first. The head start includes
        // three calls to the anchor: the partner's first read and claim may be overtaken by this
        // voter's last renewal, and the partner must then read again before it can write.
        let head_start = HEAD_START + 3 * self.register.call_time();
        if !is_unfit || facts.now >= since + head_start || Mutant::UnfitVoterRaces.active() {
            self.claim(record, offer.id, status, facts.now);
        }
        // The requests of all clients wait until the tie is broken, so a write that loses a race is
        // repeated without the usual delay.
        if !self.is_anchor_failing() {
            self.register.read_soon();
        }
        let warning = self.register.error().map(|error| {
            format!("cannot go on without the other voter, because the anchor fails: {error}")
        });
        Some(Decision { warning, ..Decision::wait(CLAIMING) })
    }

    /// Writes this member's claim of `offer` into `record`.
    fn claim(&mut self, record: Record, offer: OfferId, status: &Status, now: Duration) {
        let offer = Some(Offer { id: offer, winner: Some(status.incarnation.boot.nonce) });
        // The commit shows a leader from before the confirmation that it must not replace the
        // offer.
        let mut claim = Record { offer, commit: last_commit(status), ..record };
        // The line `idle` says that the last voter is stopping. If this member is that voter's
        // successor, it serves as soon as it has won, so its claim removes the line.
        if !Mutant::WinnerStaysIdle.active() {
            self.set_idle_line(&mut claim, status, now);
        }
        // The claim counts as a renewal, so an instance that waits to mark the record, for a
        // recovery or a rescue, sees that the cluster is alive.
        self.register.replace(claim);
    }

    /// Returns whether this process has won a tie-break, and no other member has caught up since.
    /// The loser may then have the only other copy of the tree.
    pub(super) fn is_lone_winner(&self) -> bool {
        self.claims.won_in_term.is_some()
    }

    /// Returns the addresses that a renewal by `member` writes.
    pub(super) fn addresses_for_renewal(&self, member: &MemberFacts<'_>) -> Vec<String> {
        let mut addresses = member.addresses.clone();
        // The loser's address stays after its removal, so that a new instance finds the loser's
        // tree if the winner is lost.
        if self.is_lone_winner() && !Mutant::LoserWrites.active() {
            let former = self.addresses().iter().filter(|old| !member.addresses.contains(old));
            addresses.extend(former.cloned());
        }
        addresses
    }

    /// Returns whether a log that ends at `log_end` lacks an entry that, by the record, the cluster
    /// `lineage` has committed.
    pub(super) fn is_below_floor(&self, lineage: Lineage, log_end: LogPosition) -> bool {
        Commit { term: log_end.term, index: log_end.index } < self.register.latest_commit(lineage)
    }

    /// Explains why a member without a leader stays so, if the record shows that.
    pub(super) fn explain_exclusion(&self, status: &Status) -> Option<&'static str> {
        // A log that ends before the record's latest commit gets no vote.
        if self.is_below_floor(status.lineage, LogPosition::end_of(status)) {
            return Some(
                "this instance lacks writes that the cluster has committed, so it cannot lead: \
                 check its connection to the instances that have gone on without it",
            );
        }
        // The remaining explanation applies only in a tie.
        status.tie?;
        Some(
            "the anchor does not let this instance go on without the other voter: check the \
             connection between them",
        )
    }

    /// Returns the offer for a renewal of the record by the member with this `status`.
    pub(super) fn offer_for_renewal(&mut self, status: &Status) -> Option<Offer> {
        if self.must_make_offer(status) {
            // In the unlikely case that the number is 0, the next renewal makes the offer.
            let id = OfferId::new(self.register.random_number())?;
            return Some(Offer { id, winner: None });
        }
        let record = self.register.record()?;
        if record.lineage() == Some(status.lineage) { record.offer } else { None }
    }

    /// Returns whether this member leads, and the record of its cluster lacks an open offer.
    ///
    /// A cluster keeps an open offer whatever its number of voters. If it shrinks to two, they can
    /// then confirm the offer in their log without waiting for a write to the anchor.
    pub(super) fn must_make_offer(&self, status: &Status) -> bool {
        let leads = status.working_leader() == Some(status.id)
            && !self.is_below_floor(status.lineage, LogPosition::end_of(status));
        // A new offer lets the loser form a quorum with a copy of the winner's store. It must wait
        // until the loser's demotion is committed, which this write then records as the floor.
        let is_spent = |offer: Offer| {
            offer.winner.is_some()
                && (!is_win_in_force(offer, status) || Mutant::LoserReplacesOffer.active())
        };
        // The record must exist: a delayed copy of a write that creates the record could take
        // effect again if the record is deleted later, and would reopen a claimed offer.
        let lacks_offer = self.register.record().is_some_and(|record| {
            record.lineage() == Some(status.lineage) && record.offer.is_none_or(is_spent)
        });
        leads && lacks_offer
    }

    /// Notes the beginning or the end of a tie, and forgets a win once another member has the tree
    /// again.
    fn track_tie(&mut self, status: &Status, now: Duration) {
        // The winner elects itself in a new term, so a status of a later term is from after the
        // win.
        let is_after_win = self.claims.won_in_term.is_some_and(|term| status.term > term);
        let follows_other = status.leader.is_some_and(|leader| leader != status.id);
        if is_after_win && (follows_other || !status.synced.is_empty()) {
            self.claims.won_in_term = None;
        }

        if status.confirmed_offer != self.claims.confirmed_offer {
            self.claims.confirmed_offer = status.confirmed_offer;
            // A record from before the offer would make the node accept a copy of its partner.
            let recorded = self.register.record().and_then(|record| Some(record.offer?.id));
            if status.confirmed_offer.is_some() && status.confirmed_offer != recorded {
                self.register.read_now();
            }
        }

        if status.tie == self.claims.tie.map(|(offer, _)| offer) {
            return;
        }
        self.claims.tie = status.tie.map(|offer| (offer, now));
        if status.tie.is_some() {
            self.claims.reported_win = None;
            self.register.read_now();
        }
    }

    /// Returns the record if it describes the cluster `lineage`, and is neither marked nor closed.
    fn record_of_running_cluster(&self, lineage: Lineage) -> Option<&Record> {
        let record = self.register.record()?;
        let is_current = record.relation(&[lineage]) == RecordRelation::Current;
        if is_current { Some(record) } else { None }
    }
}

/// Returns whether `offer` has been won, and its confirmation still binds the member with this
/// `status`.
fn is_win_in_force(offer: Offer, status: &Status) -> bool {
    offer.winner.is_some() && status.confirmed_offer == Some(offer.id)
}

/// The time for which a voter that is leaving, or whose disk is nearly full, leaves the offer to
/// its partner, in addition to three calls. That partner may notice the tie a heartbeat later. A
/// longer time would keep a leaving survivor from going on within 3 s, which the tests of
/// tie-breaks require.
const HEAD_START: Duration = Duration::from_millis(500);
const CLAIMING: &str = "asking the anchor for permission to go on without the other voter";
