//! Membership changes, which can be requested on any member (docs/design/membership.md, "The path
//! of a change").
//!
//! The requester repeats the frame of a change in case of a loss. The leader answers a duplicate
//! with its earlier refusal, and otherwise ignores it.
//!
//! A request to promote a voter is always refused, but the reason matters to `add_voter`. A voter
//! that has just lost its store still looks responsive. The leader therefore proposes an empty
//! entry, and reports `AlreadyMember` only once that voter has acknowledged it.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::{
    base::{collections::SmallMap, id::NodeId},
    core::{
        consensus::{ChangeError, MembershipChange},
        node::{Ended, Node, Output, StepError, Ticket},
        request::{MembershipError, RequestError, Unknown},
        wire::{Body, ChangeAsk, ChangeRefusal},
    },
};

/// A membership change that was requested on this member and has not been applied yet.
#[derive(Debug)]
pub(in crate::core::node) struct PendingChange {
    /// The ticket under which the outcome is reported.
    pub(in crate::core::node) ticket: Ticket,
    pub(in crate::core::node) change: MembershipChange,
    /// Whether to proceed even if the responsive voters are not a quorum afterwards.
    pub(in crate::core::node) force: bool,
    /// The tick at which the change was requested.
    pub(in crate::core::node) requested_tick: u64,
    /// `None` while no leader has the change.
    pub(in crate::core::node) sent: Option<Sent>,
    /// The earliest tick at which to send the change.
    pub(in crate::core::node) due_tick: u64,
}

/// What a leader remembers of the changes that it was asked for.
#[derive(Debug, Default)]
pub(in crate::core::node) struct AskedChanges {
    /// The context and the reason of the last refusal that each member has got.
    refusals: SmallMap<NodeId, ([u8; 16], Option<ChangeRefusal>)>,
    /// The checks in progress, by the nonce of the process that waits for each.
    voter_checks: SmallMap<u64, VoterCheck>,
}

/// A wait for a voter to acknowledge an entry after `last_index`.
#[derive(Clone, Copy, Debug)]
struct VoterCheck {
    voter: NodeId,
    last_index: u64,
    since_tick: u64,
}

/// An attempt to send a change to a leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::core::node) struct Sent {
    /// The leader's term. The change is proposed in this term or not at all.
    pub(in crate::core::node) term: u64,
    /// A unique id, which is returned in the entry or the rejection.
    pub(in crate::core::node) context: [u8; 16],
}

impl Sent {
    /// Creates an attempt whose context consists of its frame `number`, which is unique within a
    /// boot, and the random `nonce` of this boot.
    fn new(term: u64, number: u64, nonce: u64) -> Self {
        Self { term, context: (u128::from(number) << 64 | u128::from(nonce)).to_le_bytes() }
    }

    /// Returns the nonce of the process that has made the attempt with this `context`.
    fn nonce_of(context: [u8; 16]) -> u64 {
        u64::from_le_bytes(*context.first_chunk().expect("there are 16 bytes"))
    }

    /// Returns the frame number, which the leader uses for deduplication.
    fn number(&self) -> u64 {
        // The number is the upper half of the context.
        let high = u128::from_le_bytes(self.context) >> 64;
        u64::try_from(high).expect("a u128 shifted right by 64 fits in a u64")
    }
}

impl PendingChange {
    /// Returns whether `context` belongs to the current attempt to send this change.
    pub(in crate::core::node) fn was_sent_under(&self, context: &[u8]) -> bool {
        self.sent.is_some_and(|sent| sent.context == context)
    }
}

impl Node {
    /// Accepts a membership change that is not forced.
    pub(in crate::core::node) fn submit_change(
        &mut self,
        ticket: Ticket,
        change: MembershipChange,
    ) {
        self.submit_or_force_change(ticket, change, false);
    }

    /// Accepts a membership change. On leaders and followers alike, every outcome is reported under
    /// `ticket`.
    pub(in crate::core::node) fn submit_or_force_change(
        &mut self,
        ticket: Ticket,
        change: MembershipChange,
        force: bool,
    ) {
        // A member has at most one change in progress.
        if self.pending.change.is_some() {
            let result = Err(RequestError::Membership(MembershipError::UnderWay));
            let zxid = self.namespace.zxid();
            self.drain.outputs.push(Output::Reply { ticket, zxid, result });
            return;
        }
        self.pending.change = Some(PendingChange {
            ticket,
            change,
            force,
            requested_tick: self.clock.tick,
            sent: None,
            due_tick: self.clock.tick,
        });
    }

    /// Sends the pending change to the leader, if one is known.
    pub(in crate::core::node) fn send_pending_change(&mut self) {
        let Some(leader) = self.following.leader else {
            return;
        };
        let Some(pending) = &mut self.pending.change else {
            return;
        };
        if pending.sent.is_some() || pending.due_tick > self.clock.tick {
            return;
        }

        let term = self.following.term;
        let number = self.following.next_number();
        let nonce = self.admission.incarnation().boot.nonce;
        let sent = Sent::new(term, number, nonce);
        let context = sent.context;
        pending.sent = Some(sent);
        let change = pending.change;
        let force = pending.force;

        // A leader proposes its own change directly.
        if leader != self.config.id {
            let change = change.encode(Bytes::copy_from_slice(&context));
            self.send(leader, Body::ChangeAsk(ChangeAsk { change, term, number, force }));
            return;
        }
        if let Err(why) = self.propose_change(change, force, context) {
            self.change_refused(context, why);
        }
    }

    /// Handles a change forwarded by another member. Like a frame of commands, it is accepted at
    /// most once, and only in its term.
    pub(in crate::core::node) fn handle_change_request(
        &mut self,
        from: NodeId,
        ask: ChangeAsk,
    ) -> Result<(), StepError> {
        let ChangeAsk { change, term, number, force } = ask;
        let decoded = MembershipChange::decode(change)
            .and_then(|(change, context)| Some((change, <[u8; 16]>::try_from(&context[..]).ok()?)));
        let is_new = self.accept_forwarded_frame(from, term, number);
        let Some((change, context)) = decoded else {
            let why = "malformed membership change request".into();
            return if is_new { Err(StepError::Message { from, why }) } else { Ok(()) };
        };
        if is_new {
            if let Err(why) = self.propose_change(change, force, context) {
                if let Some(leadership) = &mut self.leadership {
                    leadership.changes.refusals.insert(from, (context, why.map(encode_refusal)));
                }
            }
        }
        // A repeated request gets its refusal again, because that may have been lost.
        let last = self.leadership.as_ref().and_then(|own| own.changes.refusals.get(&from));
        if let Some((_, why)) = last.filter(|(refused, _)| *refused == context) {
            self.send(from, Body::ChangeRefused { context, why: why.clone() });
        }
        Ok(())
    }

    /// Handles the leader's rejection of a change that was requested on this member. A rejection
    /// without a reason asks for a retry.
    pub(in crate::core::node) fn handle_change_refusal(
        &mut self,
        from: NodeId,
        context: [u8; 16],
        why: Option<ChangeRefusal>,
    ) -> Result<(), StepError> {
        let Some(refusal) = why else {
            self.change_refused(context, None);
            return Ok(());
        };
        let Some(error) = decode_refusal(refusal) else {
            let why = "membership change was rejected with an unknown reason code".into();
            return Err(StepError::Message { from, why });
        };
        self.change_refused(context, Some(error));
        Ok(())
    }

    /// Resends the change to the leader of the same term, in case it was lost. The frame number is
    /// reused, so that the leader can deduplicate it.
    pub(in crate::core::node) fn repeat_change(&mut self) {
        let term = self.following.term;
        let leader = self.following.leader;
        let Some(leader) = leader.filter(|&leader| leader != self.config.id) else {
            return;
        };
        let Some(PendingChange { change, force, sent: Some(sent), .. }) = &self.pending.change
        else {
            return;
        };
        if sent.term == term {
            let change = change.encode(Bytes::copy_from_slice(&sent.context));
            let ask = ChangeAsk { change, term, number: sent.number(), force: *force };
            self.send(leader, Body::ChangeAsk(ask));
        }
    }

    /// Resends the pending change every `repeat_ticks`, and fails it after `timeout_ticks`.
    pub(in crate::core::node) fn tick_change(&mut self, repeat_ticks: u64, timeout_ticks: u64) {
        let Some(pending) = &self.pending.change else {
            return;
        };
        let waited_ticks = self.clock.tick - pending.requested_tick;
        let was_sent = pending.sent.is_some();
        if waited_ticks > 0 && waited_ticks.is_multiple_of(repeat_ticks) {
            // The frame or the rejection may have been lost.
            self.repeat_change();
        }
        if waited_ticks >= timeout_ticks {
            // A change that a leader may have received can still take effect.
            let why = if was_sent {
                RequestError::Unknown(Unknown::TimedOut)
            } else {
                RequestError::NoLeader
            };
            self.end_change(Err(why));
        }
    }

    /// Completes the pending change when the node stops. A member that removes itself may learn of
    /// its success only this way, because peers reject it and need not send it the entry.
    pub(in crate::core::node) fn change_ended(&mut self, ended: &Ended) {
        let Some(pending) = &self.pending.change else {
            return;
        };
        let is_done = matches!(ended, Ended::Removed { .. })
            && pending.change == MembershipChange::Remove(self.config.id);
        let result = if is_done { Ok(()) } else { Err(RequestError::Unknown(Unknown::NodeEnded)) };
        self.end_change(result);
    }

    /// Completes the pending change, if any.
    pub(in crate::core::node) fn end_change(&mut self, result: Result<(), RequestError>) {
        if let Some(PendingChange { ticket, .. }) = self.pending.change.take() {
            let zxid = self.namespace.zxid();
            let result = result.map(|()| None);
            self.drain.outputs.push(Output::Reply { ticket, zxid, result });
        }
    }

    /// Fails the pending change with `why`, or retries it at the next tick if `why` is `None`.
    fn change_refused(&mut self, context: [u8; 16], why: Option<RequestError>) {
        let Some(pending) = &mut self.pending.change else {
            return;
        };
        // The rejection may be a late one, of an earlier attempt or an earlier change.
        if !pending.was_sent_under(&context) {
            return;
        }
        match why {
            Some(why) => self.end_change(Err(why)),
            None => {
                pending.sent = None;
                pending.due_tick = self.clock.tick + 1;
            }
        }
    }

    /// Proposes a change if this member is the leader and the change is valid. `Err(None)` means
    /// that the caller should retry later.
    fn propose_change(
        &mut self,
        change: MembershipChange,
        force: bool,
        context: [u8; 16],
    ) -> Result<(), Option<RequestError>> {
        // A new leader may not have applied the latest change yet, so the checks below could be
        // wrong.
        if !self.consensus.committed_in_term() {
            return Err(None);
        }
        if let MembershipChange::Promote(id) = change {
            self.check_if_voter_responds(id, Sent::nonce_of(context))?;
        }
        self.check_affected_member(change)?;
        self.consensus.check_change(change).map_err(to_request_error)?;
        if !force {
            self.check_quorum_after(change)?;
        }
        let context = Bytes::copy_from_slice(&context);
        self.consensus.propose_change(change, context).map_err(to_request_error)
    }

    /// If `member` is a voter, checks that it has acknowledged an entry that is newer than the
    /// request of the process `requester`. A voter that has just lost its store looks responsive
    /// for a while, but cannot do that. `Err(None)` means that the caller should retry later.
    fn check_if_voter_responds(
        &mut self,
        member: NodeId,
        requester: u64,
    ) -> Result<(), Option<RequestError>> {
        let is_voter = self.membership.members.get(&member).is_some_and(|entry| entry.voter);
        if !is_voter || member == self.config.id {
            return Ok(());
        }
        let tick = self.clock.tick;
        let last_index = self.consensus.last_index();
        let matched = self.consensus.progress(member).map_or(0, |progress| progress.matched);
        let ticks_max = u64::from(self.consensus.lag_ticks_max());
        let Some(leadership) = &mut self.leadership else { return Err(None) };

        let earlier = leadership.changes.voter_checks.remove(&requester);
        leadership.changes.voter_checks.retain(|_, check| tick - check.since_tick <= ticks_max);
        let check = earlier.filter(|check| check.voter == member).unwrap_or_else(|| {
            leadership.propose_empty_entry();
            VoterCheck { voter: member, last_index, since_tick: tick }
        });
        if tick - check.since_tick > ticks_max {
            let behind = last_index.saturating_sub(matched);
            let why = MembershipError::NotCaughtUp { node: member, behind };
            return Err(Some(RequestError::Membership(why)));
        }
        if matched > check.last_index {
            return Ok(());
        }
        leadership.changes.voter_checks.insert(requester, check);
        Err(None)
    }

    /// Checks the conditions on the affected member that Raft does not check. `Err(None)` means
    /// that the caller should retry later.
    fn check_affected_member(
        &mut self,
        change: MembershipChange,
    ) -> Result<(), Option<RequestError>> {
        match change {
            // `removed` comes from the applied membership. That is current unless another change is
            // in progress, in which case `check_change` refuses this one anyway.
            MembershipChange::AddLearner(id) if self.membership.removed.contains(&id) => {
                // Notify the member: it may have been removed before it knew of any peer. `None`
                // means that the notice answers no frame of that member.
                self.send_removal(id, None);
                Err(Some(RequestError::Membership(MembershipError::IdReused(id))))
            }
            // This leader has stopped serving until it has a successor, and a further voter could
            // be elected and serve meanwhile (see `replication::suspension`).
            MembershipChange::Promote(_) if self.defers_promotion() => Err(None),
            MembershipChange::Promote(id)
                if self.membership.members.contains_key(&id)
                    && self.membership.store(id).is_none() =>
            {
                // The log has not recorded the learner's store yet, so the learner cannot have
                // caught up. It is reported as lacking the whole log.
                let behind = self.consensus.last_index();
                let why = MembershipError::NotCaughtUp { node: id, behind };
                Err(Some(RequestError::Membership(why)))
            }
            // Raft resets `active` once per election timeout, until the next heartbeat. A learner
            // that keeps up must not be refused because of that.
            MembershipChange::Promote(id)
                if self.keeps_up(id)
                    && self.consensus.progress(id).is_some_and(|progress| !progress.active) =>
            {
                Err(None)
            }
            _ => Ok(()),
        }
    }

    /// Checks that the cluster still has a working quorum after `change`
    /// (docs/design/membership.md, "Keeping a quorum"). `Err(None)` means that the caller should
    /// retry later.
    fn check_quorum_after(&mut self, change: MembershipChange) -> Result<(), Option<RequestError>> {
        if let Some(silent) = self.voters_missing_for_quorum(change) {
            // The responses that `has_confirmed_quorum` below has collected are discarded, so that
            // a retry waits for new ones.
            self.heard.quorum_check = None;
            // A new leader may not have heard from every live member yet. It gets the time for
            // which a member may lag and still count as keeping up.
            let is_new_leader = self.leadership.as_ref().is_some_and(|leadership| {
                self.clock.tick - leadership.since_tick <= u64::from(self.consensus.lag_ticks_max())
            });
            if is_new_leader {
                return Err(None);
            }
            return Err(Some(RequestError::NoMajorityLeft { silent }));
        }
        // A voter may have crashed just now, so a quorum must also respond after the request.
        if !self.has_confirmed_quorum(change) {
            return Err(None);
        }
        Ok(())
    }
}

/// Converts a Raft rejection to a request error, or to `None` if the change should be retried.
fn to_request_error(error: ChangeError) -> Option<RequestError> {
    Some(RequestError::Membership(match error {
        // Raft takes no proposal now, or a step of a tie-break must commit first.
        ChangeError::Propose(_) | ChangeError::TieBreak => return None,
        ChangeError::AlreadyMember(id) => MembershipError::AlreadyMember(id),
        ChangeError::NotALearner(id) => MembershipError::NotALearner(id),
        ChangeError::NotAVoter(id) => MembershipError::NotAVoter(id),
        ChangeError::NotAMember(id) => MembershipError::NotAMember(id),
        ChangeError::NotCaughtUp { node, behind } => MembershipError::NotCaughtUp { node, behind },
        ChangeError::RemovesLeader => MembershipError::RemovesLeader,
        ChangeError::LastVoter => MembershipError::LastVoter,
        ChangeError::TooMany(max) => MembershipError::TooMany(max),
        ChangeError::UnderWay => MembershipError::UnderWay,
    }))
}

/// Encodes a rejection for the wire, as a reason code with a member id and a number, which are 0 if
/// the reason has none.
fn encode_refusal(why: RequestError) -> ChangeRefusal {
    let (reason, node, number) = match why {
        RequestError::NoMajorityLeft { silent } => {
            return ChangeRefusal { reason: NO_MAJORITY_LEFT, node: 0, number: 0, silent };
        }
        RequestError::Membership(why) => why.to_numbers(),
        _ => (LAST_VOTER, 0, 0),
    };
    ChangeRefusal { reason, node, number, silent: BTreeSet::new() }
}

/// Decodes a rejection. Returns `None` if its reason code is unknown or its fields are invalid.
fn decode_refusal(refusal: ChangeRefusal) -> Option<RequestError> {
    let ChangeRefusal { reason, node, number, silent } = refusal;
    if reason == NO_MAJORITY_LEFT {
        return Some(RequestError::NoMajorityLeft { silent });
    }
    MembershipError::from_numbers((reason, node, number)).map(RequestError::Membership)
}

/// The reason code of `MembershipError::LastVoter`.
const LAST_VOTER: u32 = 8;
/// The reason code of `RequestError::NoMajorityLeft`.
const NO_MAJORITY_LEFT: u32 = 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_survives_its_way() {
        let id = NodeId::new(7).expect("not 0");
        let membership = [
            MembershipError::UnderWay,
            MembershipError::IdReused(id),
            MembershipError::AlreadyMember(id),
            MembershipError::NotALearner(id),
            MembershipError::NotAVoter(id),
            MembershipError::NotAMember(id),
            MembershipError::NotCaughtUp { node: id, behind: 12 },
            MembershipError::RemovesLeader,
            MembershipError::LastVoter,
            MembershipError::TooMany(9),
        ];
        let no_majority = RequestError::NoMajorityLeft { silent: BTreeSet::from([id]) };
        let errors = membership.map(RequestError::Membership);
        for error in errors.into_iter().chain([no_majority]) {
            assert_eq!(decode_refusal(encode_refusal(error.clone())), Some(error));
        }
        let silent = BTreeSet::new();
        // No reason has the code 12.
        let unknown = ChangeRefusal { reason: 12, node: 7, number: 0, silent: silent.clone() };
        assert_eq!(decode_refusal(unknown), None);
        // The code 2 is that of `IdReused`, which needs a member id.
        assert_eq!(decode_refusal(ChangeRefusal { reason: 2, node: 0, number: 0, silent }), None);
    }
}
