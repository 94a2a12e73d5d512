//! The rules by which one of two voters goes on alone (docs/design/anchor.md, "Rules of a
//! tie-break").
//!
//! This file decides which process may use a win, and when. The code that runs the node claims the
//! offer, and reports a win here. The winner *overrules* its partner: it tells raft that the
//! partner is a learner, and elects itself. It then commits the partner's demotion.
//!
//! None of this state is saved. No rule here depends on time, so a wrong suspicion only demotes a
//! healthy voter.
//!
//! A restart voids the confirmation and the win, because the new process is not named. That also
//! covers a member that has truncated a damaged end of its log. A named process has acknowledged
//! every committed entry, so it never catches up from a snapshot.

use bytes::Bytes;
use raft::{
    GetEntriesContext,
    eraftpb::{ConfChange, ConfChangeType, MessageType},
};

use super::{
    Consensus, ConsensusFault, MembershipChange, RaftRole,
    confirmation::{Confirmation, MembershipEntry, OfferId, Process},
    convert::{self, has_kind},
};
use crate::{
    base::{id::NodeId, mutant::Mutant},
    core::wire::{EntryKind, RaftMessage},
};

/// The state of a member's tie-breaks.
#[derive(Debug, Default)]
pub(super) struct TieBreak {
    /// The offer that was open when the caller last read the record.
    open_offer: Option<OfferId>,
    /// The last confirmation that was applied, unless the voters have changed since.
    confirmation: Option<Confirmation>,
    /// The index of the last confirmation that this member has proposed.
    proposed_index: u64,
    /// The offer that this process has won.
    won_offer: Option<OfferId>,
    /// Set from the use of a win until the partner's demotion is applied. Invariant: `Some` only
    /// while this member leads.
    overruled: Option<Overruled>,
}

/// A partner that raft treats as a learner, although the applied log still lists it as a voter.
#[derive(Clone, Copy, Debug)]
struct Overruled {
    partner: NodeId,
    /// The term in which this member leads without the partner.
    term: u64,
}

/// The other one of two voters, as a process that may claim an offer sees it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Partner {
    pub(crate) member: NodeId,
    /// The nonce of its process that may claim the same offer, if there is one.
    pub(crate) boot_nonce: Option<u64>,
    /// The offer of the confirmation in force.
    pub(crate) offer: OfferId,
}

impl Consensus {
    // Input.

    /// Sets the offer that this member confirms while it leads.
    pub(crate) fn set_open_offer(&mut self, offer: Option<OfferId>) {
        self.tie_break.open_offer = offer;
    }

    /// Records that this process has won `offer`. [`break_tie`](Self::break_tie) uses the win.
    #[cfg(any(test, feature = "tcp"))]
    pub(crate) fn set_won_offer(&mut self, offer: OfferId) {
        self.tie_break.won_offer = Some(offer);
    }

    // Commands.

    /// Proposes to confirm the open offer for this process and `follower`, if this member leads
    /// exactly these two voters and that confirmation is not in force yet.
    pub(crate) fn confirm_offer(&mut self, follower: Process) {
        let Some(offer) = self.tie_break.open_offer else { return };
        if self.other_voter() != Some(follower.member) {
            return;
        }
        let leader = self.process();
        let is_in_force = self.tie_break.confirmation.is_some_and(|applied| {
            applied.offer == offer
                && applied.boot_nonce_of(leader.member) == Some(leader.boot_nonce)
                && applied.boot_nonce_of(follower.member) == Some(follower.boot_nonce)
        });
        if is_in_force || self.check_no_change_pending().is_err() {
            return;
        }

        let confirmation = Some(Confirmation { offer, leader, follower: Some(follower) });
        let entry = MembershipEntry { change: None, confirmation, context: Bytes::new() };
        if self.propose_entry(EntryKind::Membership, entry.encode()).is_ok() {
            self.tie_break.proposed_index = self.last_index();
            if Mutant::UnappliedConfirmationCounts.active() {
                self.tie_break.confirmation = confirmation;
            }
        }
    }

    /// Makes this member the leader without its partner, if it has won the confirmed offer and its
    /// log still allows that. Returns the partner if it has done so.
    ///
    /// The caller must repeat this call before each drain, because the election can take place only
    /// once all writes are durable.
    pub(crate) fn break_tie(&mut self) -> Option<NodeId> {
        let won_offer = self.tie_break.won_offer?;
        let Partner { member: partner, offer, .. } = self.partner()?;
        if won_offer != offer && !Mutant::EarlierWinCounts.active() {
            return None;
        }
        // The log is checked here and not only at the claim. By the time that a claim succeeds, the
        // partner may have returned and promoted another voter.
        let is_allowed = self.claimable_offer().is_some() || Mutant::ChecksOnlyAtClaim.active();
        // raft must get no input while it is blocked by the write of a term, a vote or a snapshot.
        if !is_allowed || self.is_blocked() {
            return None;
        }

        if self.role() != RaftRole::Follower {
            // The election below needs all writes to be durable, but a leader that kept proposing
            // would always have one in flight.
            self.step_down();
        }
        // The check of the log and the election must be one step. raft would panic on winning with
        // entries that are not durable (hazard C4 in docs/design/raft.md), and does not campaign
        // while a committed membership entry is unapplied.
        if self.has_unpersisted() || self.applied_index() < self.commit() {
            return None;
        }
        self.set_raft_role(partner, ConfChangeType::AddLearnerNode);
        self.call("campaign", |raw| raw.campaign());
        self.tie_break.overruled = Some(Overruled { partner, term: self.term() });
        // This undoes the change if the election has not taken place.
        self.settle_tie_break();
        self.tie_break.overruled.map(|overruled| overruled.partner)
    }

    /// After a tie-break, proposes the demotion of the partner, so that the log agrees with raft.
    pub(super) fn demote_overruled_partner(&mut self) {
        let Some(Overruled { partner, .. }) = self.tie_break.overruled else { return };
        // A membership entry is still unapplied. Either that is the demotion, or raft would replace
        // the demotion with an empty entry.
        if self.raw.raft.has_pending_conf() {
            return;
        }
        // The deliberate bug waits for the confirmation of the next offer before it demotes.
        let is_won_offer_in_force =
            self.tie_break.confirmation.map(|applied| applied.offer) == self.tie_break.won_offer;
        if Mutant::ConfirmsWhileAlone.active() && is_won_offer_in_force {
            return;
        }
        // If raft refuses the entry, the next drain proposes it again.
        let demotion = MembershipChange::Demote(partner).encode(Bytes::new());
        let _ = self.propose_entry(EntryKind::Membership, demotion);
    }

    /// Ends the confirmation in force, because the voters have changed, or because a snapshot is
    /// being installed, which may cover such a change.
    pub(super) fn forget_confirmation(&mut self) {
        self.tie_break.overruled = None;
        self.tie_break.won_offer = None;
        if !Mutant::ConfirmationOutlivesVoters.active() {
            self.tie_break.confirmation = None;
        }
    }

    /// Puts the confirmation of an applied entry in force, if there are exactly two voters.
    pub(super) fn apply_confirmation(&mut self, confirmation: Option<Confirmation>) {
        if confirmation.is_some() && self.raw.store().members().voters.len() == 2 {
            self.tie_break.confirmation = confirmation;
        }
    }

    /// Gives the partner its vote back if this member no longer leads without it. As a follower,
    /// this member could otherwise acknowledge a change of the voters, and later elect itself
    /// without regard to that change. Runs after each call into raft.
    pub(super) fn settle_tie_break(&mut self) {
        let Some(Overruled { partner, term }) = self.tie_break.overruled else { return };
        if self.role() != RaftRole::Leader || self.term() != term {
            self.tie_break.overruled = None;
            self.set_raft_role(partner, ConfChangeType::AddNode);
        }
    }

    // Getters.

    /// Returns the other voter, if there are exactly two and this member is one of them.
    pub(crate) fn other_voter(&self) -> Option<NodeId> {
        let own = self.id.as_u64();
        match self.raw.store().members().voters[..] {
            [first, second] if first == own => NodeId::new(second),
            [first, second] if second == own => NodeId::new(first),
            _ => None,
        }
    }

    /// Returns the other voter, if the confirmation in force names this process and this member
    /// still needs that voter.
    pub(crate) fn partner(&self) -> Option<Partner> {
        let confirmation = self.own_confirmation()?;
        let member = self.other_voter()?;
        // `may_vote` is `false` if this member has lost the end of its own log. An overruled
        // partner is no longer needed.
        if !self.may_vote || self.tie_break.overruled.is_some() {
            return None;
        }
        let boot_nonce = confirmation.boot_nonce_of(member);
        Some(Partner { member, boot_nonce, offer: confirmation.offer })
    }

    /// Returns the offer of the confirmation in force, if that names this process. Unlike
    /// [`partner`](Self::partner), it also does so while the partner is overruled.
    pub(crate) fn confirmed_offer(&self) -> Option<OfferId> {
        self.own_confirmation().map(|confirmation| confirmation.offer)
    }

    /// Returns the confirmation in force, if it names this process.
    fn own_confirmation(&self) -> Option<Confirmation> {
        let confirmation = self.tie_break.confirmation?;
        // Only the named process may claim the offer. Another process of this member may run on a
        // rolled-back or copied store, which lacks entries that the named one has acknowledged.
        let boot_nonce = confirmation.boot_nonce_of(self.id)?;
        let is_named = boot_nonce == self.options.boot_nonce || Mutant::AnyProcessClaims.active();
        if is_named { Some(confirmation) } else { None }
    }

    /// Returns whether this member leads, and its partner has learned that the confirmation which
    /// names both processes is committed.
    pub(crate) fn partner_can_claim(&self) -> bool {
        let Some(Partner { member, boot_nonce: Some(_), .. }) = self.partner() else {
            return false;
        };
        let Some(progress) = self.raw.raft.prs().get(member.as_u64()) else { return false };
        // `committed_index` is the commit index that the partner has reported in its responses.
        self.role() == RaftRole::Leader && progress.committed_index >= self.tie_break.proposed_index
    }

    /// Returns the offer with which this process could go on alone now. This reads all entries that
    /// are not applied yet.
    ///
    /// Any of those entries may be committed, and in force on the partner. None of them may give
    /// the partner another way to a quorum without this member.
    pub(crate) fn claimable_offer(&self) -> Option<OfferId> {
        let offer = self.partner()?.offer;
        // The anchor's record has a commit that this log lacks, so a copy of this member's store
        // has taken its place, and has committed with the partner.
        if self.is_below_floor() {
            return None;
        }
        let log = &self.raw.raft.raft_log;
        let may_fetch_async = false;
        let context = GetEntriesContext::empty(may_fetch_async);
        // The entries are missing only during the installation of a snapshot.
        let unapplied = log.entries(self.applied_index() + 1, None, context).ok()?;

        for entry in unapplied.into_iter().map(convert::entry_from_raft) {
            // A membership entry without data has neither a change nor a confirmation.
            if entry.kind != EntryKind::Membership || entry.data.is_empty() {
                continue;
            }
            let MembershipEntry { change, confirmation, .. } = MembershipEntry::decode(entry.data)?;
            // The partner could win the other offer. A repetition of the same one has one winner.
            let has_other_offer = confirmation.is_some_and(|later| later.offer != offer);
            // With a third voter, or as the only one, the partner has a quorum without this member.
            let frees_partner = match change {
                Some(MembershipChange::Promote(_)) => true,
                Some(MembershipChange::Demote(member) | MembershipChange::Remove(member)) => {
                    member == self.id
                }
                Some(MembershipChange::AddLearner(_)) | None => false,
            };
            if frees_partner || (has_other_offer && !Mutant::IgnoresLaterConfirmation.active()) {
                return None;
            }
        }
        Some(offer)
    }

    /// Returns whether `message` must be dropped, because it would let this member form a quorum
    /// with another process of its partner than the confirmed one.
    ///
    /// That process may run on a copy of the store, while the original wins the offer and goes on
    /// alone. To commit again, this member must therefore win the offer itself. The messages of a
    /// leader are accepted, though. That sender has been elected without this member's vote, and
    /// may be the winner after a restart.
    pub(crate) fn must_ignore(&self, sender: Process, message: &RaftMessage) -> bool {
        let Some(partner) = self.partner() else { return false };
        let is_other_process = partner.member == sender.member
            && partner.boot_nonce.is_some_and(|confirmed| confirmed != sender.boot_nonce);
        let is_from_leader =
            [MessageType::MsgAppend, MessageType::MsgHeartbeat, MessageType::MsgSnapshot]
                .into_iter()
                .any(|kind| has_kind(message, kind));
        is_other_process
            && !is_from_leader
            && self.claimable_offer().is_some()
            && !Mutant::TrustsRestartedPartner.active()
    }

    /// Returns whether this leader's own confirmation or demotion holds up other changes.
    pub(super) fn is_busy_with_tie_break(&self) -> bool {
        let raft = &self.raw.raft;
        let is_confirming =
            raft.has_pending_conf() && raft.pending_conf_index == self.tie_break.proposed_index;
        // If this member committed a confirmation alone, the overruled partner could claim its
        // offer and go on without the entries that were committed in its absence.
        let is_alone = self.tie_break.overruled.is_some() && !Mutant::ConfirmsWhileAlone.active();
        is_confirming || is_alone
    }

    /// Returns the confirmation that accompanies `change`, if that gives the only voter a partner.
    /// The new voter may crash before it has acknowledged a separate confirmation.
    pub(super) fn confirmation_for(&self, change: MembershipChange) -> Option<Confirmation> {
        let MembershipChange::Promote(_) = change else { return None };
        if self.raw.store().members().voters.len() != 1 {
            return None;
        }
        // The new voter is not named, so it cannot claim the offer. It may lack committed entries,
        // because this member commits alone until it has applied the promotion.
        Some(Confirmation {
            offer: self.tie_break.open_offer?,
            leader: self.process(),
            follower: None,
        })
    }

    // Private helpers.

    fn process(&self) -> Process {
        Process { member: self.id, boot_nonce: self.options.boot_nonce }
    }

    /// Makes `partner` a voter or a learner for raft only.
    fn set_raft_role(&mut self, partner: NodeId, role: ConfChangeType) {
        let mut change = ConfChange { node_id: partner.as_u64(), ..ConfChange::default() };
        change.set_change_type(role);
        if let Some(Err(error)) = self.call("set role", |raw| raw.apply_conf_change(&change)) {
            let what =
                format!("cannot change the role of member {partner} in a tie-break: {error}");
            self.ended = Some(ConsensusFault::Corrupt { what });
        }
    }
}
