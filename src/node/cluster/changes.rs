//! Membership changes, which can be requested on any member.
//!
//! Only the leader proposes a change. Any other member forwards the request, and responds when it
//! applies the entry or receives the leader's rejection. As with a plain command, the leader
//! deduplicates the frame, and the change is sent to another leader only once it is certain that
//! the first will never propose it (docs/design/requests.md, "Commands outside a session"). A
//! change that is already in effect is rejected.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::{
    consensus::{ChangeError, MembershipChange},
    id::NodeId,
    node::{Ended, MembershipError, Node, Output, RequestError, StepError, Ticket, Unknown},
    release::Release,
    wire::{Body, ChangeAsk, ChangeRefusal},
};

/// A membership change that was requested on this member and has not been applied yet.
#[derive(Debug)]
pub(in crate::node) struct PendingChange {
    pub(in crate::node) ticket: Ticket,
    pub(in crate::node) change: MembershipChange,
    /// Whether to proceed even if the responsive voters are not a quorum afterwards.
    pub(in crate::node) force: bool,
    /// The tick at which the change was requested.
    pub(in crate::node) tick: u64,
    /// `None` while no leader has the change.
    pub(in crate::node) sent: Option<Sent>,
    /// The earliest tick at which to send the change.
    pub(in crate::node) due: u64,
}

/// An attempt to send a change to a leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::node) struct Sent {
    /// The leader's term. The change is proposed in this term or not at all.
    pub(in crate::node) term: u64,
    /// A unique id, which is returned in the entry or the rejection.
    pub(in crate::node) context: [u8; 16],
}

impl Sent {
    fn new(term: u64, number: u64, nonce: u64) -> Self {
        Self { term, context: (u128::from(number) << 64 | u128::from(nonce)).to_le_bytes() }
    }

    /// Returns the frame number, which the leader uses for deduplication.
    fn number(&self) -> u64 {
        let high = u128::from_le_bytes(self.context) >> 64;
        u64::try_from(high).expect("a u128 shifted right by 64 fits in a u64")
    }
}

impl PendingChange {
    pub(in crate::node) fn was_sent_under(&self, context: &[u8]) -> bool {
        self.sent.is_some_and(|sent| sent.context == context)
    }
}

impl Node {
    /// Accepts a membership change. On leaders and followers alike, every outcome is reported under
    /// `ticket`.
    pub(in crate::node) fn take_change(
        &mut self,
        ticket: Ticket,
        change: MembershipChange,
        force: bool,
    ) {
        if self.pending.change.is_some() {
            let result = Err(RequestError::Membership(MembershipError::UnderWay));
            let zxid = self.namespace.zxid();
            return self.drain.outputs.push(Output::Reply { ticket, zxid, result });
        }
        self.pending.change = Some(PendingChange {
            ticket,
            change,
            force,
            tick: self.clock.tick,
            sent: None,
            due: self.clock.tick,
        });
    }

    /// Sends the pending change to the leader, if one is known.
    pub(in crate::node) fn send_pending_change(&mut self) {
        let Some(leader) = self.following.leader else {
            return;
        };
        let term = self.following.term;
        let is_due =
            |pending: &&mut PendingChange| pending.sent.is_none() && pending.due <= self.clock.tick;
        let Some(pending) = self.pending.change.as_mut().filter(is_due) else {
            return;
        };
        let number = self.following.next_number();
        let nonce = self.identity.own.boot.nonce;
        let sent = Sent::new(term, number, nonce);
        let context = sent.context;
        pending.sent = Some(sent);
        let change = pending.change;
        let force = pending.force;
        if leader != self.config.id {
            let change = change.encode(Bytes::copy_from_slice(&context));
            return self.send(leader, Body::ChangeAsk(ChangeAsk { change, term, number, force }));
        }
        if let Err(why) = self.propose_change(change, force, Bytes::copy_from_slice(&context)) {
            self.change_refused(context, why);
        }
    }

    /// Handles a change forwarded by another member. Like a frame of commands, it is accepted at
    /// most once, and only in its term.
    pub(in crate::node) fn handle_change_request(
        &mut self,
        from: NodeId,
        ask: ChangeAsk,
    ) -> Result<(), StepError> {
        let ChangeAsk { change, term, number, force } = ask;
        if !self.takes_forward(from, term, number) {
            return Ok(());
        }
        let read = MembershipChange::decode(change)
            .and_then(|(change, context)| Some((change, <[u8; 16]>::try_from(&context[..]).ok()?)));
        let Some((change, context)) = read else {
            let why = "malformed membership change request".into();
            return Err(StepError::Message { from, why });
        };
        if let Err(why) = self.propose_change(change, force, Bytes::copy_from_slice(&context)) {
            let names_silent = self.releases.of(from) >= Some(NAMES_SILENT);
            let why = why.map(|why| to_refusal(why, names_silent));
            self.send(from, Body::ChangeRefused { context, why });
        }
        Ok(())
    }

    /// Handles the leader's rejection of a change that was requested on this member.
    pub(in crate::node) fn handle_change_refusal(
        &mut self,
        from: NodeId,
        context: [u8; 16],
        why: Option<ChangeRefusal>,
    ) -> Result<(), StepError> {
        let read = why.map(|why| from_refusal(why).ok_or(())).transpose();
        let Ok(why) = read else {
            let why = "membership change was rejected with an unknown reason code".into();
            return Err(StepError::Message { from, why });
        };
        self.change_refused(context, why);
        Ok(())
    }

    /// Resends the change to the leader of the same term, in case it was lost. The frame number is
    /// reused, so that the leader can deduplicate it.
    pub(in crate::node) fn repeat_change(&mut self) {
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

    /// Resends the pending change every `repeat` ticks, and fails it after `give_up` ticks.
    pub(in crate::node) fn tick_change(&mut self, repeat: u64, give_up: u64) {
        let waited =
            self.pending.change.as_ref().map_or(0, |pending| self.clock.tick - pending.tick);
        if waited > 0 && waited % repeat == 0 {
            self.repeat_change();
        }
        match &self.pending.change {
            Some(pending) if self.clock.tick - pending.tick >= give_up => {
                let why = match pending.sent {
                    Some(_) => RequestError::Unknown(Unknown::TimedOut),
                    None => RequestError::NoLeader,
                };
                self.end_change(Err(why));
            }
            _ => {}
        }
    }

    /// Completes the pending change when the node stops. A member that removes itself may learn of
    /// its success only this way, because peers reject it and need not send it the entry.
    pub(in crate::node) fn change_ended(&mut self, ended: &Ended) {
        let own = self.config.id;
        let removed = matches!(ended, Ended::Removed { .. });
        let is_done =
            |pending: &PendingChange| removed && pending.change == MembershipChange::Remove(own);
        let is_done = self.pending.change.as_ref().is_some_and(is_done);
        let result = if is_done { Ok(()) } else { Err(RequestError::Unknown(Unknown::NodeEnded)) };
        self.end_change(result);
    }

    /// Completes the pending change, if any.
    pub(in crate::node) fn end_change(&mut self, result: Result<(), RequestError>) {
        if let Some(PendingChange { ticket, .. }) = self.pending.change.take() {
            let zxid = self.namespace.zxid();
            let result = result.map(|()| None);
            self.drain.outputs.push(Output::Reply { ticket, zxid, result });
        }
    }

    fn change_refused(&mut self, context: [u8; 16], why: Option<RequestError>) {
        let pending =
            self.pending.change.as_mut().filter(|pending| pending.was_sent_under(&context));
        match (pending, why) {
            (Some(_), Some(why)) => self.end_change(Err(why)),
            (Some(pending), None) => (pending.sent, pending.due) = (None, self.clock.tick + 1),
            (None, _) => {}
        }
    }

    /// Proposes a change if this member is the leader and the change is valid. `Err(None)` means
    /// that the caller should retry later.
    fn propose_change(
        &mut self,
        change: MembershipChange,
        force: bool,
        context: Bytes,
    ) -> Result<(), Option<RequestError>> {
        if !self.consensus.committed_in_term() {
            return Err(None);
        }
        let refused = |why| Err(Some(RequestError::Membership(why)));
        match change {
            // The applied membership is current, unless another change is in progress.
            MembershipChange::AddLearner(id) if self.membership.removed.contains(&id) => {
                // Notify the member: it may have been removed before it knew of any peer.
                self.send_removal(id, None);
                return refused(MembershipError::IdReused(id));
            }
            // The requesting member has checked the rules, but this leader may not have applied
            // the entry that raised them.
            MembershipChange::Demote(_) if self.check_release(DEMOTION).is_err() => {
                return Err(None);
            }
            MembershipChange::Promote(id)
                if self.membership.members.contains_key(&id)
                    && self.membership.store(id).is_none() =>
            {
                // Its store is not known yet, so it cannot have caught up.
                let behind = self.consensus.last_index();
                return refused(MembershipError::NotCaughtUp { node: id, behind });
            }
            // Raft resets `active` once per election timeout, until the next heartbeat.
            MembershipChange::Promote(id)
                if self.keeps_up(id)
                    && self.consensus.progress(id).is_some_and(|progress| !progress.active) =>
            {
                return Err(None);
            }
            _ => {}
        }
        self.consensus.check_change(change).map_err(refusal)?;
        if let Some(silent) = self.lost_majority(change).filter(|_| !force) {
            self.heard.quorum_check_since = None;
            // A new leader may not have heard from every live member yet.
            let has_begun = self.leadership.as_ref().is_some_and(|leadership| {
                self.clock.tick - leadership.since_tick <= u64::from(self.consensus.lag_ticks_max())
            });
            return Err((!has_begun).then_some(RequestError::NoMajorityLeft { silent }));
        }
        if !force && !self.has_confirmed_quorum(change) {
            return Err(None);
        }
        self.consensus.propose_change(change, context).map_err(refusal)
    }
}

/// Converts a Raft rejection to a request error, or to `None` if the change should be retried.
fn refusal(error: ChangeError) -> Option<RequestError> {
    Some(RequestError::Membership(match error {
        ChangeError::Propose(_) => return None,
        ChangeError::AlreadyMember(id) => MembershipError::AlreadyMember(id),
        ChangeError::NotALearner(id) => MembershipError::NotALearner(id),
        ChangeError::NotAVoter(id) => MembershipError::NotAVoter(id),
        ChangeError::NotAMember(id) => MembershipError::NotAMember(id),
        ChangeError::NotCaughtUp { node, behind } => MembershipError::NotCaughtUp { node, behind },
        ChangeError::RemovesLeader => MembershipError::RemovesLeader,
        ChangeError::LastVoter => MembershipError::LastVoter,
        ChangeError::TooMany(max) => MembershipError::TooMany(max),
        _ => MembershipError::UnderWay,
    }))
}

/// Encodes a rejection for the wire. Release 0.1 does not know `NoMajorityLeft`, and receives
/// `LastVoter` instead.
fn to_refusal(why: RequestError, names_silent: bool) -> ChangeRefusal {
    let (reason, node, number) = match why {
        RequestError::NoMajorityLeft { silent } if names_silent => {
            return ChangeRefusal { reason: NO_MAJORITY_LEFT, node: 0, number: 0, silent };
        }
        RequestError::Membership(why) => why.to_numbers(),
        _ => (8, 0, 0),
    };
    ChangeRefusal { reason, node, number, silent: BTreeSet::new() }
}

fn from_refusal(refusal: ChangeRefusal) -> Option<RequestError> {
    let ChangeRefusal { reason, node, number, silent } = refusal;
    if reason == NO_MAJORITY_LEFT {
        return Some(RequestError::NoMajorityLeft { silent });
    }
    MembershipError::from_numbers((reason, node, number)).map(RequestError::Membership)
}

/// The first release that can demote a voter.
pub(in crate::node) const DEMOTION: Release = Release::V0_3;
const NO_MAJORITY_LEFT: u32 = 10;
/// The first release that understands `NO_MAJORITY_LEFT`.
const NAMES_SILENT: Release = Release::V0_2;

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
        for error in errors.into_iter().chain([no_majority.clone()]) {
            assert_eq!(from_refusal(to_refusal(error.clone(), true)), Some(error));
        }
        let last = RequestError::Membership(MembershipError::LastVoter);
        assert_eq!(from_refusal(to_refusal(no_majority, false)), Some(last), "to release 0.1");
        let silent = BTreeSet::new();
        let unknown = ChangeRefusal { reason: 12, node: 7, number: 0, silent: silent.clone() };
        assert_eq!(from_refusal(unknown), None);
        assert_eq!(from_refusal(ChangeRefusal { reason: 2, node: 0, number: 0, silent }), None);
    }
}
