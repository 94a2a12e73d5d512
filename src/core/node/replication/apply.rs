//! Applies commands to the replicated state, and responds to the requests that they complete.
//!
//! Every member applies every command, but only the member to which a request was submitted
//! responds to it. Outputs are in log order, and a transaction's events precede its reply.

use std::{collections::BTreeSet, time::Duration};

use crate::{
    base::{
        id::{LeaseId, Origin as OriginId, SessionId, Zxid},
        mutant::Mutant,
        op::{OpError, Outcome, Reply},
        time::lease_deadline,
    },
    core::{
        command::{Command, KeepAlive},
        consensus::MembershipChange,
        namespace::{Applied, SessionState},
        node::{
            Ended, Node,
            requests::pending::outbox::ResendTiming,
            requests::{pending::PlainCommand, reads::PendingRead},
        },
        request::{Attachment, Detach, Output, RequestError, Unknown},
        wire::{DigestReport, LogEntry},
    },
};

impl Node {
    /// Runs the timers of all pending work: times out and resends requests, retries a membership
    /// change that was lost with a leader, and expires what is kept for watches and scans.
    pub(in crate::core::node) fn tick_requests(&mut self) {
        let zxid = self.namespace.zxid();
        let timeout_ticks = u64::from(self.config.limits.request_ticks_max);
        let election_ticks = u64::from(self.config.election_ticks);

        let resend = self.resend_timing();
        // Commands in flight may delay a keep-alive only for `queue_time`, a fraction of the
        // shortest TTL of any session, so that a backlog cannot make that session expire.
        self.pending.set_queue_time(self.namespace.queue_time());
        self.pending.tick(&self.clock, resend, timeout_ticks, zxid, &mut self.drain.outputs);
        self.time_out_reads(timeout_ticks, zxid);
        self.tick_change(election_ticks, timeout_ticks);

        self.watches.tick(self.clock.tick, zxid, &mut self.drain.outputs);
        // The changes that a large transaction has pushed out of the history are kept for watches
        // for one request timeout.
        self.drain.garbage.add(self.namespace.expire_overflow(self.clock.tick, timeout_ticks));
        self.scans.tick(self.clock.now.mono);
        // The caller of the node frees `garbage`, because dropping a view of the tree can be slow.
        self.drain.garbage.add(self.scans.take_dropped());

        // The leader records the id of each member's store in the log, and may have learned one
        // since the last tick.
        self.pin_members();
        if self.consensus.leader().is_some() {
            self.following.leader_known_tick = self.clock.tick;
        }
        // Once a member with a truncated log has caught up, the durable flag is cleared, so that it
        // also votes after its next start.
        if self.admission.is_recovering() && self.consensus.may_vote() {
            self.admission.set_recovering(false);
        }
    }

    /// Returns the times after which unanswered commands are resent, or `None` on the leader, which
    /// cannot lose its own commands.
    fn resend_timing(&self) -> Option<ResendTiming> {
        if self.is_leader() {
            return None;
        }
        let election_ticks = u64::from(self.config.election_ticks);
        // A read round asks the leader for its commit index. A forwarded write takes as many round
        // trips, plus a commit, so it is not resent before twice the time of the last round. The
        // limit keeps one slow round from delaying a resend for long.
        let answer_ticks = (2 * self.reads.rounds.round_ticks()).min(3 * election_ticks);
        Some(ResendTiming {
            first_ticks: election_ticks,
            answer_ticks,
            // The start of the last answered round. That round took the same link to the leader, so
            // a resend need not wait for a queue of earlier copies to leave that link.
            confirmed_tick: self.reads.rounds.confirmed_tick(),
            tick_interval: self.config.tick_interval,
        })
    }

    fn time_out_reads(&mut self, timeout_ticks: u64, zxid: Zxid) {
        for read in self.reads.tick(self.clock.tick, timeout_ticks) {
            let result = Err(RequestError::TimedOut);
            self.drain.outputs.push(Output::Read { ticket: read.ticket, zxid, result });
            // The session's later reads may have waited for this one.
            if let Some(session) = read.session() {
                self.unblock(session);
            }
        }
    }

    /// Fails the pending requests and watches of a session that has ended or moved to another
    /// member.
    pub(in crate::core::node) fn detach(&mut self, session: SessionId, cause: Detach) {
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
    pub(in crate::core::node) fn end_lease(&mut self, session: SessionId, lease: LeaseId) {
        if let Some(epoch) = self.pending.end_lease(session, lease) {
            self.drain.outputs.push(Output::LeaseEnded { session, epoch, lease });
        }
    }

    /// Returns the earliest local time at which a session or lease can expire, given that the
    /// request that opened, granted or renewed it was made at `sent`.
    pub(crate) fn earliest_expiry(&self, sent: Duration, ttl_us: u64) -> Duration {
        lease_deadline(sent, Duration::from_micros(ttl_us), self.config.max_drift_ppm)
    }

    /// Handles one committed command. `is_covered` is set if the state, which was copied from a
    /// peer, already includes the command's entry. Returns whether the command counts as a change,
    /// after which the members should compare their states again.
    pub(super) fn process_command(&mut self, command: &Command, is_covered: bool) -> bool {
        if let Some(leadership) = &mut self.leadership {
            if matches!(command, Command::ReapNode { .. } | Command::ReapUnused { .. }) {
                // The reaper, which removes expired znodes, waits until its last batch is applied.
                leadership.reaper.record_reap();
            }
        }
        match *command {
            // This records the id of a member's store. The membership follows the log, and not the
            // copied state, so it takes the command even from a covered entry.
            Command::PinStore { node, store } => {
                self.membership.pin(node, store);
                if !is_covered {
                    self.apply_command(command);
                }
                false
            }
            // The state already includes its effect.
            _ if is_covered => false,
            // A comparison must not count as a change, or each one would cause the next.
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
            // An earlier read of the session, which was deferred for lack of budget, must not see
            // this write.
            if self.reads.resume_before_write(session) {
                self.answer_reads_before(Some(session));
            }
        }

        let before = self.namespace.zxid();
        let applied = self.namespace.apply_and_notify(command, |changes, namespace| {
            self.watches.notify(changes, namespace, &mut self.drain.outputs);
            self.claims.record(changes, namespace);
            self.scans.record(changes);
            if let Some(leadership) = &mut self.leadership {
                leadership.reaper.record_changes(changes);
            }
        });
        let zxid = self.namespace.zxid();
        // A mark is here a cheap hash of the state, and unrelated to the mark in an anchor. If the
        // members' states diverge, their marks show which transaction has caused it.
        if zxid != before {
            self.integrity.digests.push_mark(zxid, self.namespace.mark());
        }
        self.respond(applied, zxid);
    }

    /// Produces the outputs that a command owes to the clients of this member. `zxid` is the last
    /// transaction after the command was applied.
    fn respond(&mut self, applied: Applied, zxid: Zxid) {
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
                    self.report_renewal(keep_alive);
                }
            }
            Applied::Expired { session, .. } => self.detach(session, Detach::Expired),
            Applied::LeaseExpired { lease, session } => self.end_lease(session, lease),
            // No client waits for the other commands.
            _ => {}
        }
    }

    /// Reports the new deadline of a session or lease, if this member has submitted `keep_alive`.
    fn report_renewal(&mut self, keep_alive: KeepAlive) {
        let KeepAlive { session, lease, epoch, .. } = keep_alive;
        let committed = self
            .pending
            .keep_alives
            .committed(&keep_alive, || self.namespace.session_ttl_us(session));
        let Some((submitted_at, ttl_us)) = committed else { return };

        // The TTL counts from the submission. If it counted from now, any delay since the commit
        // would let the holder go on after the cluster has expired its lease.
        let since =
            if Mutant::PromiseFromArrival.active() { self.clock.now.mono } else { submitted_at };
        let until = self.earliest_expiry(since, ttl_us);
        self.drain.outputs.push(match lease {
            None => Output::Renewed { session, epoch, until },
            Some(lease) => Output::LeaseRenewed { session, epoch, lease, until },
        });
    }

    /// Handles the reply to a session command: responds to the client, or has the command resent.
    fn answer_seq(&mut self, session: SessionId, epoch: u64, seq: u64, reply: Reply) {
        // A reply to a command of an earlier attachment must not affect the current one.
        let is_attached = self.pending.session(session).is_some_and(|queue| queue.epoch == epoch);
        match &reply.result {
            // In these two cases, the command had no effect and did not consume its sequence
            // number, so it is resent in order. `Gap` means that an earlier command was lost. The
            // other error means that the cluster caches too many replies, until the client
            // acknowledges some.
            Err(OpError::Gap { .. }) => {
                if is_attached {
                    self.pending.handle_gap(session);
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
            Err(OpError::SessionEnded { .. }) => {
                self.detach(session, Detach::Expired);
                return;
            }
            _ => {}
        }

        // `last_ticket_before_snapshot` is set from the installation of a snapshot until the
        // watches have caught up with it.
        if self.pending.last_ticket_before_snapshot.is_some()
            && self.namespace.cached_reply(session, seq).is_some()
        {
            // The command is answered from the cached reply afterwards, so that the reply follows
            // the earlier events.
            return;
        }

        for lease in revoked_leases(&reply) {
            self.end_lease(session, lease);
        }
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

    /// Handles the result of opening or attaching a session, whichever member has requested it.
    fn answer_session(&mut self, origin: &OriginId, result: Result<SessionState, OpError>) {
        // A newer attachment ends the one on this member.
        if let Ok(state) = &result {
            let older = self.pending.session(state.id).map(|queue| queue.epoch);
            if older.is_some_and(|epoch| epoch < state.epoch) {
                self.detach(state.id, Detach::Moved);
            }
        }

        let plain = self.take_plain(origin);
        let Some(PlainCommand { ticket, session_requested_at: Some(requested_at), .. }) = plain
        else {
            return;
        };
        let result = match result {
            Ok(state) => Ok(self.attach_session(&state, requested_at)),
            Err(error) => Err(RequestError::Op(error)),
        };
        self.drain.outputs.push(Output::Session { ticket, result });
    }

    /// Attaches a session to this member, unless it is attached already, and describes the
    /// attachment for the client.
    fn attach_session(&mut self, state: &SessionState, requested_at: Duration) -> Attachment {
        let &SessionState { id, epoch, ttl_us, last_seq, .. } = state;
        if self.pending.session(id).is_none() {
            self.pending.attach(id, epoch, ttl_us, last_seq);
        }

        // A repeated open that did not renew the session guarantees no additional time. It has
        // renewed the session if the deadline is the one that a renewal in this entry gives: the
        // replicated clock, plus a safety margin of one tick (`with_margin`), plus the TTL.
        let base_us = self.namespace.parameters().with_margin(self.namespace.clock_us());
        let was_renewed = state.deadline_us == base_us.saturating_add(ttl_us);
        let until =
            if was_renewed { self.earliest_expiry(requested_at, ttl_us) } else { requested_at };
        Attachment {
            session: id,
            epoch,
            ttl: Duration::from_micros(ttl_us),
            until,
            last_seq,
            lineage: self.namespace.lineage(),
        }
    }

    /// Removes and returns a pending sessionless command, if this boot of this member submitted it.
    fn take_plain(&mut self, origin: &OriginId) -> Option<PlainCommand> {
        let ours = origin.node == self.config.id
            && origin.boot_nonce == self.admission.incarnation().boot.nonce;
        if !ours {
            return None;
        }
        self.pending.take_plain(origin.counter)
    }

    /// Starts the reads of `session` that were waiting for its earlier writes or reads.
    pub(in crate::core::node) fn unblock(&mut self, session: SessionId) {
        if self.reads.len() == 0 {
            return;
        }
        let answered = match self.pending.session(session) {
            Some(queue) => queue.position().answered,
            // A session that is not attached has no writes left to wait for.
            None => u64::MAX,
        };
        self.reads.unblock(session, answered);
    }

    /// Applies an entry with a membership change, and responds if this member has requested the
    /// change.
    pub(in crate::core::node) fn apply_change(&mut self, entry: &LogEntry) {
        let applied = match self.consensus.apply_membership_entry(entry) {
            Ok(applied) => applied,
            Err(error) => {
                let why = error.to_string();
                self.end(Ended::Consensus { why });
                return;
            }
        };
        // The change is `None` if it was not valid for the membership at this entry.
        if let Some(change) = applied.change {
            self.membership.apply(change);
        }
        if let Some(MembershipChange::Remove(id)) = applied.change {
            self.admission.forget(&BTreeSet::from([id]));
            self.integrity.digests.forget(id);
            self.heard.forget(id);
            // Drop the transfers to the removed member: a snapshot for it to catch up, and a copy
            // of the state that replaces its diverged one.
            self.drain.garbage.add(self.transfers.outgoing.remove(&id));
            self.drain.garbage.add(self.transfers.to_quarantined.remove(&id));
        }

        // The entry's context identifies the request from which it was proposed.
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

/// Returns the leases that the reply reports as revoked.
fn revoked_leases(reply: &Reply) -> impl Iterator<Item = LeaseId> {
    let outcomes = match &reply.result {
        Ok(Outcome::Txn { results, .. }) => &results[..],
        Ok(outcome) => std::slice::from_ref(outcome),
        Err(_) => &[],
    };
    outcomes.iter().filter_map(|outcome| match outcome {
        Outcome::Revoked { lease, .. } => Some(*lease),
        _ => None,
    })
}
