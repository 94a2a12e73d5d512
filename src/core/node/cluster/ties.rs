//! The node's part in a tie-break (docs/design/anchor.md, "Noticing a loss").
//!
//! The node notices that its partner is lost, and reports that *tie* in its status. The `Member`
//! that owns the node then claims the offer, and reports a win. The rules that make this safe are
//! in `consensus`. The times here affect only how soon a claim is made.

use crate::{
    base::{id::NodeId, mutant::Mutant},
    core::{
        consensus::{OfferId, Partner, Process},
        node::Node,
        wire::RaftMessage,
    },
};

/// The facts that the owner of the node has last read in the anchor's record.
#[cfg(feature = "tcp")]
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Recorded {
    pub(crate) offer: RecordedOffer,
    /// The latest committed entry of this cluster that any version of the record has named so far.
    pub(crate) commit: crate::core::consensus::Commit,
    /// Whether the record may have a mark, after which another cluster may replace this one.
    pub(crate) is_marked: bool,
}

/// The state of the offer in the record.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[cfg_attr(not(feature = "tcp"), expect(dead_code, reason = "only a `Member` has an anchor"))]
pub(crate) enum RecordedOffer {
    /// The record has not been read, or is not that of the running cluster.
    #[default]
    Unknown,
    /// The record has no offer, as after a deletion.
    Missing,
    /// No process has claimed the offer yet.
    Open(OfferId),
    /// A process, possibly this one, has won the offer.
    Won(OfferId),
}

/// The node's knowledge of the record, and of a tie.
#[derive(Debug, Default)]
pub(in crate::core::node) struct Ties {
    recorded_offer: RecordedOffer,
    /// The offer that this member should claim, and the tick since which it should.
    tie: Option<(OfferId, u64)>,
}

impl Node {
    /// Passes on the facts that the owner has read in the record.
    #[cfg(feature = "tcp")]
    pub(crate) fn set_recorded(&mut self, recorded: Recorded) {
        self.ties.recorded_offer = recorded.offer;
        self.owner.is_marked = recorded.is_marked;
        // A member whose log ends before the recorded commit must not lead, unless the operator has
        // accepted the loss of committed entries with this option.
        if !self.config.accept_cut_tail {
            self.consensus.raise_floor(recorded.commit);
        }
        self.drain.is_due = true;
    }

    /// Tells the node that the record names the process with `boot_nonce` as the winner of `offer`.
    #[cfg(feature = "tcp")]
    pub(crate) fn win_offer(&mut self, offer: OfferId, boot_nonce: u64) {
        // The call may have been meant for an earlier node of the same `Member`.
        if boot_nonce == self.admission.incarnation().boot.nonce {
            self.consensus.set_won_offer(offer);
            self.drain.is_due = true;
        }
    }

    /// Makes this member the leader without its partner, if it has won the offer.
    pub(in crate::core::node) fn break_tie(&mut self) {
        let Some(partner) = self.consensus.break_tie() else { return };
        self.ties.tie = None;
        slog::warn!(self.config.logger, "going on without the other of two voters, as the anchor \
            has decided: this member has the only copy of new writes until another has caught up";
            "lost" => self.name_members(&[partner]));
    }

    /// On the leader of two voters, confirms the open offer for the present processes of both.
    pub(in crate::core::node) fn confirm_offer(&mut self) {
        let offer = match self.ties.recorded_offer {
            RecordedOffer::Open(offer) => Some(offer),
            _ => None,
        };
        self.consensus.set_open_offer(offer);
        if offer.is_none() || self.leadership.is_none() {
            return;
        }

        let Some(follower) = self.consensus.other_voter() else { return };
        // Proposing a confirmation makes this member give up the offer that is confirmed now. If
        // the follower then never acknowledged the entry, this member could claim neither offer, so
        // the follower must be keeping up.
        if self.ties.tie.is_some() || !self.keeps_up(follower) {
            return;
        }
        if let Some(process) = self.process_of(follower) {
            self.consensus.confirm_offer(process);
        }
    }

    /// Begins or ends a tie, depending on whether the partner is lost and the offer can be claimed.
    pub(in crate::core::node) fn update_tie(&mut self) {
        let is_lost = self.consensus.partner().is_some_and(|partner| self.is_lost(partner));
        let offer = if is_lost { self.consensus.claimable_offer() } else { None };
        if offer != self.ties.tie.map(|(offer, _)| offer) {
            self.ties.tie = offer.map(|offer| (offer, self.clock.tick));
        }
    }

    /// Returns the offer that this member should claim, because it has lost its partner.
    pub(in crate::core::node) fn tie(&self) -> Option<OfferId> {
        if self.is_fit_to_go_on_alone() { self.ties.tie.map(|(offer, _)| offer) } else { None }
    }

    /// Returns whether this member could use a win. If not, it would take the offer from a partner
    /// that can.
    fn is_fit_to_go_on_alone(&self) -> bool {
        // On a slow disk, `disk_hangs` takes longer than the signs of a loss, and the write that
        // hangs may itself be the reason why nothing commits. If the write is only slow, the claim
        // follows when it completes.
        let is_writing = if Mutant::ClaimsOnSlowDisk.active() {
            self.disk_hangs()
        } else {
            self.has_write_taken(self.config.election_ticks.into())
        };
        !is_writing && !self.lacks_log_room() && !self.is_stopped_or_quarantined()
    }

    /// Returns the offer with which this member could go on alone, for the simulator's checks.
    #[cfg(quorate_dev)]
    pub(crate) fn claimable_offer(&self) -> Option<OfferId> {
        self.consensus.claimable_offer()
    }

    /// Returns whether a tie has begun within the last election timeout. The owner of the node then
    /// runs at shorter intervals, so that it claims the offer sooner.
    #[cfg(feature = "tcp")]
    pub(crate) fn has_new_tie(&self) -> bool {
        let Some((_, since_tick)) = self.ties.tie else { return false };
        self.clock.tick - since_tick < u64::from(self.config.election_ticks) && self.tie().is_some()
    }

    /// Returns whether `message` comes from a restarted partner, with which this member must not
    /// form a quorum before it has broken the tie.
    pub(in crate::core::node) fn ignores_for_tie(
        &self,
        from: NodeId,
        message: &RaftMessage,
    ) -> bool {
        if !self.consensus.partner().is_some_and(|partner| self.is_offer_in_record(partner)) {
            return false;
        }
        self.process_of(from).is_some_and(|sender| self.consensus.must_ignore(sender, message))
    }

    /// Returns whether this member cannot expect to commit together with `partner`.
    fn is_lost(&self, partner: Partner) -> bool {
        let running = self.process_of(partner.member).map(|process| process.boot_nonce);
        // `partner.boot_nonce` is the partner's process in the confirmation. It is `None` if that
        // confirmation came with the partner's promotion, which names only the leader's process.
        let has_restarted = partner.boot_nonce.is_some()
            && partner.boot_nonce != running
            && self.is_offer_in_record(partner);
        // While there is a leader, the partner's messages may only be waiting behind a large frame.
        let silence_ticks = u64::from(self.config.election_ticks) * SILENT_ELECTIONS;
        let is_silent = self.consensus.leader().is_none()
            && !self.heard.within(partner.member, self.clock.tick, silence_ticks);
        // A partner with a full disk still answers heartbeats, so only `is_commit_overdue`, a long
        // time without a commit, shows its loss.
        has_restarted
            || self.heard.has_closed(partner.member)
            || is_silent
            || self.is_commit_overdue()
    }

    /// Returns whether the record may still have the offer that was confirmed with `partner`.
    ///
    /// If not, a restarted partner is accepted like any other voter, or the two would wait for each
    /// other forever. That is safe: no process can win that offer any more. If one has won it,
    /// either the winner has replaced the offer and raised the floor above this member's log, or
    /// the winner has restarted and lost its win.
    fn is_offer_in_record(&self, partner: Partner) -> bool {
        match self.ties.recorded_offer {
            RecordedOffer::Unknown => true,
            RecordedOffer::Missing => false,
            RecordedOffer::Open(offer) | RecordedOffer::Won(offer) => offer == partner.offer,
        }
    }

    /// Returns the latest process of `member` that this member has admitted.
    fn process_of(&self, member: NodeId) -> Option<Process> {
        // The pin is the store and the boot under which the admission has last accepted `member`.
        let pin = self.admission.pin(member)?;
        Some(Process { member, boot_nonce: pin.boot.nonce })
    }
}

/// The election timeouts without a frame after which a partner counts as lost. An election between
/// two healthy voters is silent for a round trip and a commit, which may exceed one timeout.
const SILENT_ELECTIONS: u64 = 2;
