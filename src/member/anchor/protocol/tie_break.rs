//! The record's part in a tie-break: the leader's offer, and the claim of a voter that has lost its
//! partner (docs/design/tie-break.md, "The rules").
//!
//! The *record* is the content of the external anchor. A quorum of two voters needs both, so a
//! voter that has lost its *partner* is in a *tie*. The leader keeps an open *offer* in the record.
//! A voter in a tie *claims* it by writing its boot nonce there, and the one whose write succeeds
//! goes on alone. A *mark* in the record begins the replacement of the whole cluster.
//!
//! Each offer has at most one winner. A write may contain an existing offer only by copying it from
//! the record that the write replaces. Every write is a compare-and-set, so such a copy cannot
//! erase a claim that was made in between.
//!
//! In a node's `Status`, `tie` is the offer that the node wants to claim, `synced` has the peers
//! that keep up with a leader, and `release` is the release to which the whole cluster has
//! upgraded.

use std::time::Duration;

use super::Protocol;
use crate::{
    config::ANCHORED_TTL_MAX,
    consensus::{Commit, OfferId},
    id::Lineage,
    member::anchor::{
        facts::{Decision, Facts, Step},
        record::{Offer, Record, Relation, State},
    },
    mutant::Mutant,
    node::{Recorded, RecordedOffer, Status},
    release::Release,
};

/// The progress of this process's claims.
#[derive(Debug, Default)]
pub(super) struct Claims {
    /// The offer that the node wants to be claimed, and the time since which it does.
    tie: Option<(OfferId, Duration)>,
    /// The offer whose win has been passed to the node since the last tie began.
    reported_win: Option<OfferId>,
    /// The term in which this process has last won, unless another member has caught up since.
    /// While it is set, the loser may have the only other copy of the tree.
    won_in_term: Option<u64>,
}

impl Protocol {
    /// Returns the offer and the latest commit that the record has for the cluster `lineage`, which
    /// its node needs in order to ask for a tie-break and to refuse an outdated leader.
    pub(in crate::member) fn recorded(&self, lineage: Lineage) -> Recorded {
        let offer = match self.record_of_running_cluster(lineage).map(|record| record.offer) {
            None => RecordedOffer::Unknown,
            Some(None) => RecordedOffer::Missing,
            Some(Some(Offer { id, winner: None })) => RecordedOffer::Open(id),
            Some(Some(Offer { id, winner: Some(_) })) => RecordedOffer::Won(id),
        };
        Recorded { offer, commit: self.register.latest_commit(lineage) }
    }

    /// Returns whether this leader could survive the loss of its partner, if it had only one.
    pub(in crate::member) fn can_break_ties(&self, status: &Status) -> bool {
        status.release >= Release::V0_8
            && matches!(self.recorded(status.lineage).offer, RecordedOffer::Open(_))
            && !self.is_anchor_failing()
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
        // two calls to the anchor, because the partner may still have to finish one call and to
        // read before it can write.
        let head_start = HEAD_START + 2 * self.register.call_time();
        if !is_unfit || facts.now >= since + head_start || Mutant::UnfitVoterRaces.active() {
            // The claim counts as a renewal, so an instance that waits to mark the record, for a
            // recovery or a rescue, sees that the cluster is alive.
            let offer = Some(Offer { id: offer.id, winner: Some(boot_nonce) });
            let mut claim = Record { offer, ..record };
            // The line `idle` says that the cluster serves nothing, because its last voter is
            // stopping. If this member is that voter's successor, it serves as soon as it has won,
            // so its claim removes the line.
            if !Mutant::WinnerStaysIdle.active() {
                self.set_idle_line(&mut claim, status);
            }
            self.register.replace(claim);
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

    /// Returns a mark for a rescue, which this stopping instance writes instead of `closed` if the
    /// loser of a tie may still have the tree. `closed` declares that the cluster has ended, which
    /// would make the loser delete that tree.
    pub(super) fn mark_for_loser(&self, closed: &Record) -> Option<Record> {
        if self.claims.won_in_term.is_none() || Mutant::ClosesBesideLoser.active() {
            return None;
        }
        // As in an operator's rescue, the wait is the longest TTL that the cluster can have
        // granted.
        Some(Record {
            state: State::Rescuing { allows_empty: !self.never_found },
            wait: Some(ANCHORED_TTL_MAX),
            members: self.addresses().to_vec(),
            ..closed.clone()
        })
    }

    /// Explains why a member without a leader stays so, if the record shows that.
    pub(super) fn explain_exclusion(&self, status: &Status) -> Option<&'static str> {
        // A log that ends before the record's latest commit gets no vote.
        let log_end = Commit { term: status.last_term, index: status.last_index };
        if log_end < self.register.latest_commit(status.lineage) {
            return Some(
                "this instance lacks writes that the cluster has committed, so it cannot lead: \
                 check its connection to the instances that have gone on without it",
            );
        }
        // The remaining explanation applies only in a tie.
        status.tie?;
        Some(
            "the anchor does not let this instance go on without the other voter: check the \
             connection between them, and if that voter has restarted, restart this instance too",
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
        // In a tie, a new offer could erase the partner's win before the partner has learned of it.
        let leads = status.working_leader() == Some(status.id) && status.tie.is_none();
        // A write that replaces a won offer must carry a commit of the winner's term. The loser's
        // log ends before that commit, which keeps the loser from leading.
        let has_committed = status.commit_term == status.term;
        // The record must exist: a delayed copy of a write that creates the record could take
        // effect again if the record is deleted later, and would reopen a claimed offer.
        let lacks_offer = self.register.record().is_some_and(|record| {
            record.lineage() == Some(status.lineage)
                && record.offer.is_none_or(|offer| offer.winner.is_some())
        });
        // The upgrade to 0.8 must be finished, because a member of an earlier release drops the
        // offer with each of its writes.
        leads && has_committed && lacks_offer && status.release >= Release::V0_8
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
        let is_current = record.relation(&[lineage]) == Relation::Current;
        if is_current { Some(record) } else { None }
    }
}

/// The time for which a voter that is leaving, or whose disk is nearly full, leaves the offer to
/// its partner, in addition to two calls. That partner may notice the tie a heartbeat later. A
/// longer time would keep a leaving survivor from going on within 3 s, which the tests of
/// tie-breaks require.
const HEAD_START: Duration = Duration::from_millis(500);
const CLAIMING: &str = "asking the anchor for permission to go on without the other voter";
