//! Applying commands, and responding to the requests that they complete.
//!
//! Outputs are in log order, and a transaction's events precede its reply.

use std::{collections::BTreeSet, time::Duration};

use crate::{
    command::{Command, KeepAlive},
    consensus::MembershipChange,
    id::{LeaseId, Origin as OriginId, SessionId},
    mutant::Mutant,
    namespace::{Applied, SessionState},
    node::{
        Ended, Node,
        requests::pending::outbox::Resend,
        requests::{pending::PlainCommand, reads::PendingRead},
    },
    op::{OpError, Outcome, Reply},
    request::{Attachment, Detach, Output, RequestError, Unknown},
    time::lease_deadline,
    wire::{DigestReport, LogEntry},
};

impl Node {
    /// Times out requests, and retries membership changes that were lost with a
    /// leader.
    pub(in crate::node) fn tick_waiting(&mut self) {
        let zxid = self.namespace.zxid();
        let give_up = u64::from(self.config.limits.request_ticks_max);
        let election = u64::from(self.config.election_ticks);
        // A forwarded write takes as many round trips as a read, and a commit.
        let answer_ticks = (2 * self.reads.rounds.round_ticks()).min(3 * election);
        let resend = Resend {
            first_ticks: election,
            answer_ticks,
            confirmed_tick: self.reads.rounds.confirmed_tick(),
            tick_interval: self.config.tick_interval,
        };
        let resend = (!self.is_leader()).then_some(resend);
        self.pending.set_queue_time(self.namespace.queue_time());
        self.pending.tick(&self.clock, resend, give_up, zxid, &mut self.drain.outputs);
        for waiting in self.reads.tick(self.clock.tick, give_up) {
            self.drain.outputs.push(Output::Read {
                ticket: waiting.ticket,
                zxid,
                result: Err(RequestError::TimedOut),
            });
            waiting.session().into_iter().for_each(|session| self.unblock(session));
        }
        self.tick_change(election, give_up);
        self.watches.tick(self.clock.tick, zxid, &mut self.drain.outputs);
        self.drain.garbage.add(self.namespace.expire_overflow(self.clock.tick, give_up));
        self.scans.tick(self.clock.now.mono);
        self.drain.garbage.add(self.scans.take_dropped());
        self.pin_members();
        if self.consensus.leader().is_some() {
            self.following.led_tick = self.clock.tick;
        }
        if self.identity.is_recovering() && self.consensus.may_vote() {
            self.identity.set_recovering(false);
        }
    }

    /// Fails the pending requests and watches of a session that has ended or moved to another
    /// member.
    pub(in crate::node) fn detach(&mut self, session: SessionId, cause: Detach) {
        let zxid = self.namespace.zxid();
        let unknown = Unknown::SessionEnded;
        let Some(epoch) = self.pending.detach(session, unknown, zxid, &mut self.drain.outputs)
        else {
            return;
        };
        self.watches.detach(session, &mut self.drain.outputs);
        self.claims.detach(session);
        for PendingRead { ticket, .. } in self.reads.drain_session(session) {
            let result = Err(RequestError::Op(OpError::SessionEnded { session }));
            self.drain.outputs.push(Output::Read { ticket, zxid, result });
        }
        self.drain.outputs.push(Output::Detached { session, epoch, cause });
    }

    /// Reports the end of a lease, if its session is attached to this member.
    pub(in crate::node) fn end_lease(&mut self, session: SessionId, lease: LeaseId) {
        if let Some(epoch) = self.pending.end_lease(session, lease) {
            self.drain.outputs.push(Output::LeaseEnded { session, epoch, lease });
        }
    }

    /// Returns the earliest local time at which a session or lease can expire, given that the
    /// request that opened, granted or renewed it was made at `sent`.
    pub(crate) fn until(&self, sent: Duration, ttl_us: u64) -> Duration {
        lease_deadline(sent, Duration::from_micros(ttl_us), self.config.max_drift_ppm)
    }

    /// Applies a command. `covered` is set if the state already includes its entry. Returns whether
    /// the command does more than request a state comparison.
    pub(super) fn take_command(&mut self, command: &Command, covered: bool) -> bool {
        if let Some(leadership) = &mut self.leadership {
            if matches!(command, Command::ReapNode { .. }) {
                leadership.reaper.record_reap();
            }
        }
        match *command {
            Command::PinStore { node, store } => {
                self.membership.pin(node, store);
                if !covered {
                    self.apply_command(command);
                }
                false
            }
            // The state already includes its effect.
            _ if covered => false,
            Command::CompareStates { index, version, digest } => {
                self.compare_states(DigestReport { index, version, digest });
                false
            }
            _ => {
                self.apply_command(command);
                true
            }
        }
    }

    fn apply_command(&mut self, command: &Command) {
        if let Command::SessionTxn { session, .. } | Command::CloseSession { session, .. } =
            *command
        {
            if self.reads.resume_before_write(session) {
                self.answer_reads_before(Some(session));
            }
        }
        let before = self.namespace.zxid();
        let applied = self.namespace.apply_telling(command, |changes, namespace| {
            self.watches.fire(changes, namespace, &mut self.drain.outputs);
            self.claims.record(changes, namespace);
            self.scans.record(changes);
            if let Some(leadership) = &mut self.leadership {
                leadership.reaper.record_changes(changes);
            }
        });
        let zxid = self.namespace.zxid();
        if zxid != before {
            self.integrity.digests.push_mark(zxid, self.namespace.mark());
        }
        match applied {
            // The session is attached to another member.
            Applied::Sequenced { session, .. } if self.pending.session(session).is_none() => {}
            Applied::Sequenced { session, epoch, seq, reply, ended } => {
                self.answer_seq(session, epoch, seq, reply);
                if ended {
                    self.detach(session, Detach::Closed);
                }
            }
            Applied::Plain { origin, reply: Reply { zxid, result } } => {
                if let Some(PlainCommand { ticket, .. }) = self.take_plain(&origin) {
                    let result = result.map(Some).map_err(RequestError::Op);
                    self.drain.outputs.push(Output::Reply { ticket, zxid, result });
                }
            }
            Applied::Session { origin, result, .. } => self.answer_session(&origin, result),
            Applied::Administered { origin } => {
                if let Some(PlainCommand { ticket, .. }) = self.take_plain(&origin) {
                    self.drain.outputs.push(Output::Reply { ticket, zxid, result: Ok(None) });
                }
            }
            Applied::KeepAlives { accepted, .. } => {
                for keep_alive in accepted {
                    let ttl_us = || self.namespace.session_ttl_us(keep_alive.session);
                    let committed = self.pending.keep_alives.committed(&keep_alive, ttl_us);
                    if let Some((sent, ttl_us)) = committed {
                        let late = Mutant::PromiseFromArrival.active();
                        let until =
                            self.until(if late { self.clock.now.mono } else { sent }, ttl_us);
                        let KeepAlive { session, lease, epoch, .. } = keep_alive;
                        self.drain.outputs.push(match lease {
                            None => Output::Renewed { session, epoch, until },
                            Some(lease) => Output::LeaseRenewed { session, epoch, lease, until },
                        });
                    }
                }
            }
            Applied::Expired { session, .. } => self.detach(session, Detach::Expired),
            Applied::LeaseExpired { lease, session } => self.end_lease(session, lease),
            _ => {}
        }
    }

    fn answer_seq(&mut self, session: SessionId, epoch: u64, seq: u64, reply: Reply) {
        let is_attached = self.pending.session(session).is_some_and(|queue| queue.epoch == epoch);
        match &reply.result {
            // The command had no effect and did not consume its sequence number, so it is resent in
            // order. A full window drains as the client acknowledges replies.
            Err(OpError::Gap { .. }) => {
                if is_attached {
                    self.pending.gap(session);
                }
                return;
            }
            Err(OpError::Limit { limit, .. }) if limit.is_window() => {
                if is_attached {
                    self.pending.pause(session, seq);
                }
                return;
            }
            Err(OpError::Moved { .. }) => {
                if is_attached {
                    self.detach(session, Detach::Moved);
                }
                return;
            }
            Err(OpError::SessionEnded { .. }) => return self.detach(session, Detach::Expired),
            _ => {}
        }
        if self.pending.installed_at.is_some()
            && self.namespace.cached_reply(session, seq).is_some()
        {
            // It is answered from the cached reply, after the events that precede it.
            return;
        }
        revoked(&reply, |lease| self.end_lease(session, lease));
        let zxid = reply.zxid;
        let result = reply.result.map_err(RequestError::Op);
        let answer = self.pending.answer_seq(session, epoch, seq, zxid, result);
        self.drain.outputs.extend(answer);
        self.unblock(session);
        if self.reads.has_ready(self.namespace.zxid()) {
            // Answer reads now, so that they do not see later writes of their session.
            self.answer_reads();
        }
    }

    fn answer_session(&mut self, origin: &OriginId, result: Result<SessionState, OpError>) {
        if let Ok(state) = &result {
            let older = self.pending.session(state.id).map(|queue| queue.epoch);
            if older.is_some_and(|epoch| epoch < state.epoch) {
                self.detach(state.id, Detach::Moved);
            }
        }
        let plain = self.take_plain(origin);
        let Some(PlainCommand { ticket, session: Some(asked), .. }) = plain else {
            return;
        };
        let result = result.map_err(RequestError::Op).map(|state| {
            if self.pending.session(state.id).is_none() {
                let SessionState { id, epoch, ttl_us, last_seq, .. } = state;
                self.pending.attach(id, epoch, ttl_us, last_seq);
            }
            let base_us = self.namespace.parameters().with_margin(self.namespace.clock_us());
            let fresh = base_us.saturating_add(state.ttl_us);
            // A repeated open that did not renew the session guarantees no additional time.
            let until =
                if state.deadline_us == fresh { self.until(asked, state.ttl_us) } else { asked };
            let ttl = Duration::from_micros(state.ttl_us);
            Attachment {
                session: state.id,
                epoch: state.epoch,
                ttl,
                until,
                last_seq: state.last_seq,
                lineage: self.namespace.lineage(),
            }
        });
        self.drain.outputs.push(Output::Session { ticket, result });
    }

    /// Removes and returns a pending sessionless command, if this boot of this member submitted it.
    fn take_plain(&mut self, origin: &OriginId) -> Option<PlainCommand> {
        let ours =
            origin.node == self.config.id && origin.boot_nonce == self.identity.own.boot.nonce;
        ours.then(|| self.pending.take_plain(origin.counter)).flatten()
    }

    pub(in crate::node) fn unblock(&mut self, session: SessionId) {
        if self.reads.len() == 0 {
            return;
        }
        let position = self.pending.session(session).map(|queue| queue.position());
        self.reads.unblock(session, position.map_or(u64::MAX, |position| position.answered));
    }

    pub(in crate::node) fn apply_change(&mut self, entry: &LogEntry) {
        let applied = match self.consensus.applied_change(entry) {
            Ok(applied) => applied,
            Err(error) => {
                let why = error.to_string();
                return self.end(Ended::Consensus { why });
            }
        };
        applied.change.into_iter().for_each(|change| self.membership.apply(change));
        if let Some(MembershipChange::Remove(id)) = applied.change {
            self.identity.forget(&BTreeSet::from([id]));
            self.integrity.digests.forget(id);
            self.heard.forget(id);
            self.drain.garbage.add(self.transfers.outgoing.remove(&id));
            self.drain.garbage.add(self.transfers.states.remove(&id));
        }
        let pending = self.pending.change.as_ref();
        if let Some(asked) = pending.filter(|pending| pending.was_sent_under(&applied.context)) {
            self.end_change(match applied.change {
                Some(_) => Ok(()),
                None => Err(RequestError::Membership(self.membership.refusal(asked.change))),
            });
        }
        // A member keeps running after it applies its own removal, because the others may need its
        // vote until they have applied it too. They then reject its messages, which stops it.
    }
}

/// Calls `each` for every lease that the reply reports as revoked.
fn revoked(reply: &Reply, mut each: impl FnMut(LeaseId)) {
    let outcomes = match &reply.result {
        Ok(Outcome::Txn { results, .. }) => &results[..],
        Ok(outcome) => std::slice::from_ref(outcome),
        Err(_) => &[],
    };
    for outcome in outcomes {
        if let Outcome::Revoked { lease, .. } = outcome {
            each(*lease);
        }
    }
}
