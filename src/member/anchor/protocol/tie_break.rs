//! The record's part in a tie-break: the leader's offer, and the claim of a voter that has lost its
//! partner (docs/design/tie-break.md, "The rules").
//!
//! Every write is a compare-and-set, so an offer that is copied from the record that it replaces
//! cannot lose its winner. No other write may contain an earlier offer.

use std::time::Duration;

use super::Protocol;
use crate::{
    consensus::OfferId,
    member::anchor::{
        facts::{Decision, Facts, Step},
        record::{Offer, Record, Relation},
    },
    mutant::Mutant,
    node::{RecordedOffer, Status},
    release::Release,
};

/// The progress of this process's claims.
#[derive(Debug, Default)]
pub(super) struct Claims {
    /// The offer that the node wants to be claimed, and the time since which it does.
    tie: Option<(OfferId, Duration)>,
    /// The offer whose win has been passed to the node since the last tie began.
    reported_win: Option<OfferId>,
}

impl Protocol {
    /// Returns the state of the offer for the member with this `status`.
    pub(in crate::member) fn recorded_offer(&self, status: &Status) -> RecordedOffer {
        let Some(record) = self.record_of_running_cluster(status) else {
            return RecordedOffer::Unavailable;
        };
        match record.offer {
            None => RecordedOffer::Missing,
            Some(Offer { id, winner: None }) => RecordedOffer::Open(id),
            Some(Offer { winner: Some(_), .. }) => RecordedOffer::Unavailable,
        }
    }

    /// Returns whether this leader could survive the loss of its partner, if it had only one.
    pub(in crate::member) fn can_break_ties(&self, status: &Status) -> bool {
        status.release >= Release::V0_8
            && matches!(self.recorded_offer(status), RecordedOffer::Open(_))
            && !self.has_error()
    }

    /// Claims the offer if the node is in a tie, and passes a win to the node. Returns `None` where
    /// the other rules apply.
    pub(super) fn decide_in_tie(&mut self, status: &Status, facts: &Facts<'_>) -> Option<Decision> {
        self.follow_tie(status, facts.now);
        // Once the record is marked, a successor may be founded without regard to a winner's
        // leases.
        let record = self.record_of_running_cluster(status)?.clone();
        let offer = record.offer?;
        let boot_nonce = status.incarnation.boot.nonce;
        if self.claims.reported_win == Some(offer.id) {
            return None;
        }

        // Only its own write shows this member that no mark has followed the claim. It uses the win
        // even if the partner is back, because the partner can no longer use the offer.
        let is_latest = self.register.reading().is_some_and(|last| last.is_latest(facts.now));
        if offer.winner == Some(boot_nonce) && is_latest {
            self.claims.reported_win = Some(offer.id);
            return Some(Decision::step(Step::BreakTie { offer: offer.id, boot_nonce }));
        }

        let (confirmed, since) = self.claims.tie?;
        let is_taken = offer.winner.is_some_and(|winner| winner != boot_nonce);
        if confirmed != offer.id || (is_taken && !Mutant::BothWin.active()) {
            return None;
        }
        let is_unfit = self.departure.is_some() || status.disk.is_full;
        if !is_unfit || facts.now >= since + HEAD_START || Mutant::UnfitVoterRaces.active() {
            // The claim is a renewal, so that a mark or a rescue begins its wait anew.
            let offer = Some(Offer { id: offer.id, winner: Some(boot_nonce) });
            self.register.replace(Record { offer, ..record });
        }
        // All requests wait, so a write that loses a race is repeated without the usual delay.
        if !self.has_error() {
            self.register.read_soon();
        }
        Some(Decision::wait("asking the anchor for permission to go on without the other voter"))
    }

    /// Returns the offer for a renewal of the record by the member with this `status`.
    pub(super) fn offer_for_renewal(&mut self, status: &Status) -> Option<Offer> {
        if self.must_make_offer(status) {
            let id = OfferId::new(self.register.random_number())?;
            return Some(Offer { id, winner: None });
        }
        let record = self.register.record()?;
        if record.lineage() == Some(status.lineage) { record.offer } else { None }
    }

    /// Returns whether this member leads, and the record of its cluster lacks an open offer.
    ///
    /// Every cluster keeps one, so that two voters need not wait for the anchor to confirm it.
    pub(super) fn must_make_offer(&self, status: &Status) -> bool {
        // In a tie, a new offer could erase the partner's win before the partner has learned of it.
        let leads = status.working_leader() == Some(status.id) && status.tie.is_none();
        // A write in place of a missing record can take effect again after the next deletion.
        let lacks_offer = self.register.record().is_some_and(|record| {
            record.lineage() == Some(status.lineage)
                && record.offer.is_none_or(|offer| offer.winner.is_some())
        });
        // A member of an earlier release drops the offer with each of its writes.
        leads && lacks_offer && status.release >= Release::V0_8
    }

    /// Notes the beginning or the end of a tie.
    fn follow_tie(&mut self, status: &Status, now: Duration) {
        if status.tie == self.claims.tie.map(|(offer, _)| offer) {
            return;
        }
        self.claims.tie = status.tie.map(|offer| (offer, now));
        if status.tie.is_some() {
            self.claims.reported_win = None;
            self.register.read_now();
        }
    }

    fn record_of_running_cluster(&self, status: &Status) -> Option<&Record> {
        let record = self.register.record()?;
        let is_current = record.relation(&[status.lineage]) == Relation::Current;
        if is_current { Some(record) } else { None }
    }
}

/// The time for which a voter that is leaving, or whose disk is nearly full, leaves the offer to
/// its partner. That partner may notice the tie a heartbeat later, and needs two calls. A longer
/// time would keep a leaving survivor from going on within 3 s.
const HEAD_START: Duration = Duration::from_millis(500);
