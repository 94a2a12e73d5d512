//! Changes of the membership, asked for at any member.
//!
//! The leader alone proposes them: another member sends it what it is asked for, and is answered by
//! its own apply, or by the leader's refusal. A change goes to a leader in one frame, which that
//! takes once, and to another one only when it is certain that the first never proposes it, as a
//! plain command (docs/design/requests.md, "Commands outside a session"). A change that is already in
//! effect is refused.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::{
    consensus::{ChangeError, MembershipChange},
    id::NodeId,
    node::{Ended, MembershipError, Node, Output, RequestError, StepError, Ticket, Unknown},
    release::Release,
    wire::{Body, ChangeAsk, ChangeRefusal, Promise, Refusal},
};

/// A change of the membership that was asked for here, and waits for its apply.
#[derive(Debug)]
pub(in crate::node) struct PendingChange {
    pub(in crate::node) ticket: Ticket,
    pub(in crate::node) change: MembershipChange,
    /// Also if the voters that are heard are no majority afterwards.
    pub(in crate::node) force: bool,
    /// When it was asked for.
    pub(in crate::node) tick: u64,
    /// Where it went; `None` while no leader has it.
    pub(in crate::node) sent: Option<Sent>,
    /// Not before this tick does it go to a leader.
    pub(in crate::node) due: u64,
}

/// A change that a leader has got.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::node) struct Sent {
    /// The leader's term: it proposes it in no other.
    pub(in crate::node) term: u64,
    /// Comes back with the entry, or with the refusal; never used twice.
    pub(in crate::node) context: [u8; 16],
}

impl Sent {
    fn new(term: u64, number: u64, nonce: u64) -> Self {
        Self { term, context: (u128::from(number) << 64 | u128::from(nonce)).to_le_bytes() }
    }

    /// Of the frame, which the leader takes once.
    fn number(&self) -> u64 {
        let high = u128::from_le_bytes(self.context) >> 64;
        u64::try_from(high).expect("64 bits are left")
    }
}

impl PendingChange {
    pub(in crate::node) fn was_sent_under(&self, context: &[u8]) -> bool {
        self.sent.is_some_and(|sent| sent.context == context)
    }
}

impl Node {
    /// Takes a change of the membership. All that becomes of it is told under the ticket, alike at
    /// every member.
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
        let (tick, due) = (self.clock.tick, self.clock.tick);
        self.pending.change = Some(PendingChange { ticket, change, force, tick, sent: None, due });
    }

    /// Brings what waits to the leader, if one is known.
    pub(in crate::node) fn ask_for_change(&mut self) {
        let (Some(leader), term) = (self.following.leader, self.following.term) else {
            return;
        };
        let is_due = |it: &&mut PendingChange| it.sent.is_none() && it.due <= self.clock.tick;
        let Some(pending) = self.pending.change.as_mut().filter(is_due) else {
            return;
        };
        let (number, nonce) = (self.following.next_number(), self.identity.own.boot.nonce);
        let sent = Sent::new(term, number, nonce);
        let context = sent.context;
        pending.sent = Some(sent);
        let (change, force) = (pending.change, pending.force);
        if leader != self.config.id {
            let change = change.encode(Bytes::copy_from_slice(&context));
            return self.send(leader, Body::ChangeAsk(ChangeAsk { change, term, number, force }));
        }
        if let Err(why) = self.propose_change(change, force, Bytes::copy_from_slice(&context)) {
            self.change_refused(context, why);
        }
    }

    /// Takes a change that another member was asked for. Like a frame of commands, it is taken
    /// once, in its term alone.
    pub(in crate::node) fn take_change_ask(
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
            let why = "it asks for no change of the membership".into();
            return Err(StepError::Message { from, why });
        };
        if let Err(why) = self.propose_change(change, force, Bytes::copy_from_slice(&context)) {
            let names_silent = self.releases.of(from) >= Some(NAMES_SILENT);
            let why = why.map(|why| to_refusal(why, names_silent));
            self.send(from, Body::ChangeRefused { context, why });
        }
        Ok(())
    }

    /// Takes the leader's refusal of a change that was asked for here.
    pub(in crate::node) fn take_change_refusal(
        &mut self,
        from: NodeId,
        context: [u8; 16],
        why: Option<ChangeRefusal>,
    ) -> Result<(), StepError> {
        let read = why.map(|why| of_refusal(why).ok_or(())).transpose();
        let Ok(why) = read else {
            let why = "it refuses a change of the membership for no known reason".into();
            return Err(StepError::Message { from, why });
        };
        self.change_refused(context, why);
        Ok(())
    }

    /// The leader of this term may not have got the change: it goes there once more, in the frame
    /// that it takes once.
    pub(in crate::node) fn repeat_change(&mut self) {
        let (term, leader) = (self.following.term, self.following.leader);
        let Some(leader) = leader.filter(|&leader| leader != self.config.id) else {
            return;
        };
        let Some(PendingChange { change, force, sent: Some(sent), .. }) = &self.pending.change
        else {
            return;
        };
        if sent.term == term {
            let change = change.encode(Bytes::copy_from_slice(&sent.context));
            let (number, force) = (sent.number(), *force);
            self.send(leader, Body::ChangeAsk(ChangeAsk { change, term, number, force }));
        }
    }

    /// Repeats what was not answered for a while; gives it up when it is past its time.
    pub(in crate::node) fn tick_change(&mut self, repeat: u64, give_up: u64) {
        let waited = self.pending.change.as_ref().map_or(0, |it| self.clock.tick - it.tick);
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

    /// The node has ended. Of its own removal it may hear by that alone: the others listen to it no
    /// more, and need not tell it of the entry.
    pub(in crate::node) fn change_ended(&mut self, ended: &Ended) {
        let (own, removed) = (self.config.id, matches!(ended, Ended::Removed { .. }));
        let is_done = |it: &PendingChange| removed && it.change == MembershipChange::Remove(own);
        let is_done = self.pending.change.as_ref().is_some_and(is_done);
        self.end_change(match is_done {
            true => Ok(()),
            false => Err(RequestError::Unknown(Unknown::NodeEnded)),
        });
    }

    /// Answers the change that waits, if one does.
    pub(in crate::node) fn end_change(&mut self, result: Result<(), RequestError>) {
        if let Some(PendingChange { ticket, .. }) = self.pending.change.take() {
            let (zxid, result) = (self.namespace.zxid(), result.map(|()| None));
            self.drain.outputs.push(Output::Reply { ticket, zxid, result });
        }
    }

    fn change_refused(&mut self, context: [u8; 16], why: Option<RequestError>) {
        let pending = self.pending.change.as_mut().filter(|it| it.was_sent_under(&context));
        match (pending, why) {
            (Some(_), Some(why)) => self.end_change(Err(why)),
            (Some(pending), None) => (pending.sent, pending.due) = (None, self.clock.tick + 1),
            (None, _) => {}
        }
    }

    /// Puts a change into the log, if this member leads and the change is possible; `None` if it is
    /// only too early.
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
            // What was applied here is all that there is: else another change is under way.
            MembershipChange::AddLearner(id) if self.membership.removed.contains(&id) => {
                // It may have been removed before it had heard of anybody whom it could ask.
                let (known, promise) = (None, Promise::default());
                self.send(id, Body::Refused { reason: Refusal::Removed, known, promise });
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
                // Nobody has heard of its store yet, so it cannot have caught up.
                let behind = self.consensus.last_index();
                return refused(MembershipError::NotCaughtUp { node: id, behind });
            }
            // Once in an election timeout raft forgets who is active, until the next heartbeat.
            MembershipChange::Promote(id)
                if self.keeps_up(id)
                    && self.consensus.progress(id).is_some_and(|it| !it.active) =>
            {
                return Err(None);
            }
            _ => {}
        }
        self.consensus.check_change(change).map_err(refusal)?;
        if let Some(silent) = self.lost_majority(change).filter(|_| !force) {
            self.heard.roll_call = None;
            // Whoever has only begun to lead may not have heard all that are there.
            let has_begun = self.leadership.as_ref().is_some_and(|it| {
                self.clock.tick - it.since_tick <= u64::from(self.config.election_ticks)
            });
            return Err((!has_begun).then_some(RequestError::NoMajorityLeft { silent }));
        }
        if !force && !self.has_called_roll(change) {
            return Err(None);
        }
        self.consensus.propose_change(change, context).map_err(refusal)
    }
}

/// Why consensus refuses a change; `None` if it is only too early.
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

/// What the leader tells of a refusal. Release 0.1 knows no silent voters, and is told that the
/// last voter stays.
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

fn of_refusal(refusal: ChangeRefusal) -> Option<RequestError> {
    let ChangeRefusal { reason, node, number, silent } = refusal;
    if reason == NO_MAJORITY_LEFT {
        return Some(RequestError::NoMajorityLeft { silent });
    }
    MembershipError::from_numbers((reason, node, number)).map(RequestError::Membership)
}

/// The first release that can demote a voter.
pub(in crate::node) const DEMOTION: Release = Release::V0_3;
const NO_MAJORITY_LEFT: u32 = 10;
/// The first release that knows that reason.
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
            assert_eq!(of_refusal(to_refusal(error.clone(), true)), Some(error));
        }
        let last = RequestError::Membership(MembershipError::LastVoter);
        assert_eq!(of_refusal(to_refusal(no_majority, false)), Some(last), "to release 0.1");
        let silent = BTreeSet::new();
        let unknown = ChangeRefusal { reason: 12, node: 7, number: 0, silent: silent.clone() };
        assert_eq!(of_refusal(unknown), None);
        assert_eq!(of_refusal(ChangeRefusal { reason: 2, node: 0, number: 0, silent }), None);
    }
}
