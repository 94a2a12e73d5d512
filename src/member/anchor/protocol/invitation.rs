//! The writes of instances that do not renew the record, and the room that a cluster leaves for
//! them (docs/design/anchor.md, "Invitations").
//!
//! A renewal is *overdue* after a time that allows for a missed renewal, the pause and a lost race.
//! Any process may then write uninvited, as it may once the wait of an idle record has passed. No
//! invitation would come to a process that reads a copy of the record either.
//!
//! The write of a restarted member that the cluster has left behind must not disturb the renewals,
//! unless that member hears one without a leader, which may need its vote.

use std::time::Duration;

use super::{OVERDUE, Protocol};
use crate::{
    base::{config::recovery::round_up_to_seconds, mutant::Mutant},
    member::anchor::{
        facts::Facts,
        record::{Invitation, PAUSE_MAX, Record, State},
        register::CALL_TIMEOUT,
    },
};

/// The side of an instance that does not renew the record.
impl Protocol {
    /// Returns the time that the calls of this process take, if it asks for an invitation.
    pub(in crate::member) fn asks_for_invitation(&self) -> Option<Duration> {
        // The renewals would pause in vain for a process that cannot write.
        if self.wants_to_apply && !self.is_anchor_failing() {
            Some(self.register.call_time())
        } else {
            None
        }
    }

    /// Adds the address of this instance to the record if it has data, so that its peers and a
    /// rescue find it.
    pub(super) fn add_own_address(&mut self, facts: &Facts<'_>) {
        self.enter_in_record(false, facts);
    }

    /// Like [`add_own_address`](Self::add_own_address), and also adds this process to the
    /// applicants. The cluster takes that as proof that the process has the same anchor.
    pub(super) fn apply_for_admission(&mut self, facts: &Facts<'_>) {
        self.enter_in_record(true, facts);
    }

    /// Adds this instance's address if it has data, and its nonce if `applies` is set. That is one
    /// write, which does not count as a renewal.
    fn enter_in_record(&mut self, applies: bool, facts: &Facts<'_>) {
        let Some(record) = self.register.record() else { return };
        let mut amended = record.clone();
        if applies && !record.applicants.contains(&self.nonce) {
            self.wants_to_apply = true;
            if self.may_amend(record) {
                self.add_application(&mut amended);
            }
        }
        // The next renewal would drop the address again, so it is worth no write of its own while
        // the record is being renewed.
        let is_due = amended != *record || self.is_unattended(record);
        if self.own_rank(record, facts).is_some() && (is_due || Mutant::LoserWrites.active()) {
            amended.list_address(&facts.address);
        }
        if amended != *record {
            self.register.amend(amended);
        }
    }

    /// Returns whether this process may make the one write that it needs in order to start, which
    /// is an application or the write of a restarted member, in place of `record`.
    pub(super) fn may_amend(&self, record: &Record) -> bool {
        let is_welcome = match &record.invitation {
            Some(invitation) => invitation.nonces.contains(&self.nonce),
            // Without an invitation, a process with fast calls writes at once. One with slow calls
            // waits for an invitation, unless the cluster may never issue one. A leader of 0.9
            // issues none while it has older rules, under which it makes no `offer` either.
            None => record.offer.is_none() || self.register.call_time() <= FAST_CALL_MAX,
        };
        // A leader that has lost the anchor invites no process, but its followers can still admit
        // one.
        is_welcome || self.is_unattended(record)
    }

    /// Returns whether no member seems to renew `record`, so that a write disturbs none.
    fn is_unattended(&self, record: &Record) -> bool {
        let unrenewed_for = self.register.reading().map(|reading| reading.unrenewed_for());
        let is_overdue = |wait: Duration| unrenewed_for.is_some_and(|time| time >= wait);
        record.is_vacant()
            || is_overdue(self.overdue_after(record))
            || record.idle_wait().is_some_and(is_overdue)
    }

    /// Returns the time after which the next renewal of `record` is overdue, even if that renewal
    /// has lost one race against another write.
    pub(super) fn overdue_after(&self, record: &Record) -> Duration {
        let pause = record.invitation.as_ref().map_or(Duration::ZERO, |known| known.pause);
        // `OVERDUE` is two intervals between renewals. The four calls are a read and a write, and
        // both again after a lost race.
        OVERDUE + pause + 4 * self.register.call_time()
    }

    /// Adds this process to the applicants in `record`, which uses up its invitation.
    fn add_application(&self, record: &mut Record) {
        record.applicants.push(self.nonce);
        if let Some(invitation) = &mut record.invitation {
            invitation.nonces.retain(|nonce| *nonce != self.nonce);
        }
    }
}

/// The side of a member that renews the record.
impl Protocol {
    /// Returns the invitation for the next renewal, or `None` if any process may apply.
    pub(super) fn invitation_for_renewal(&self, facts: &Facts<'_>) -> Option<Invitation> {
        let (nonces, call_time) = self.processes_to_invite(facts);
        if nonces.is_empty() {
            // An invitation without names makes new processes ask first. At a fast anchor they need
            // not, because a lost race costs the leader nothing.
            let is_slow = call_time > FAST_CALL_MAX;
            return if is_slow { Some(Invitation { pause: Duration::ZERO, nonces }) } else { None };
        }
        // To see the invitation, each invited process must first finish its current call and wait
        // for its next read. The processes then compete in rounds of a read and a write, and one of
        // them wins each round.
        let round = 2 * call_time + ROUND_DELAY;
        let pause = call_time + super::POLL_INTERVAL + round * nonces.len() as u32;
        Some(Invitation { pause: round_up_to_seconds(pause).min(PAUSE_MAX), nonces })
    }

    /// Returns the nonces of the processes that ask for an invitation, and the longest time that a
    /// call of theirs or of this instance takes.
    pub(super) fn processes_to_invite(&self, facts: &Facts<'_>) -> (Vec<u64>, Duration) {
        let mut nonces = Vec::new();
        let mut call_time = self.register.call_time();
        for peer in &facts.peers {
            let Some(time) = peer.anchored.as_ref().and_then(|known| known.asks_with_call_time)
            else {
                continue;
            };
            if !self.lists_applicant(peer.nonce) && nonces.len() < INVITED_MAX {
                nonces.push(peer.nonce);
                // The time comes from a peer, and no real call takes longer than its timeout.
                call_time = call_time.max(time.min(CALL_TIMEOUT));
            }
        }
        (nonces, call_time)
    }

    /// Returns whether a process waits for an invitation that the record does not have.
    pub(super) fn must_invite(&self, facts: &Facts<'_>) -> bool {
        let Some(due) = self.invitation_for_renewal(facts) else { return false };
        let recorded = self.register.record().and_then(|record| record.invitation.as_ref());
        let invited = recorded.map_or(&[][..], |invitation| &invitation.nonces);
        due.nonces.iter().any(|nonce| !invited.contains(nonce))
    }

    /// Returns whether the next renewal should wait for an invited process.
    pub(super) fn waits_for_invited(&self, facts: &Facts<'_>) -> bool {
        let Some(reading) = self.register.reading() else { return false };
        // A record that was marked for a recovery still has the invitation, but must be renewed at
        // once.
        let Some(Record { state: State::Running, invitation: Some(invitation), .. }) =
            &reading.record
        else {
            return false;
        };
        !invitation.nonces.is_empty()
            && facts.now < reading.renewal_seen_at + invitation.pause
            && !Mutant::NeverMakesRoom.active()
    }
}

/// The number of processes in one invitation. Further processes are named in the next invitation.
const INVITED_MAX: usize = 8;
/// The longest duration of a call at which a process may apply without an invitation. With such
/// calls, a read and a write fit between two renewals.
const FAST_CALL_MAX: Duration = Duration::from_millis(500);
/// The mean delay after a write that has lost a race.
const ROUND_DELAY: Duration = Duration::from_millis(500);
