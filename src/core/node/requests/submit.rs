//! Validates the requests of clients, encodes them as log commands, and queues them in
//! `PendingCommands`.
//!
//! A request that is rejected here has no effect (docs/design/requests.md, "One write").

use std::time::Duration;

use bytes::{Bytes, BytesMut};

use crate::{
    base::{
        config::Limits,
        flow::Flow,
        id::{Origin as OriginId, SessionId},
        mutant::Mutant,
        op::{LimitName, Op, OpError, Txn},
        time::as_micros,
    },
    core::{
        command::{Command, CommandBatch},
        consensus::MembershipChange,
        node::{Misuse, Node, Request, Seq, Ticket},
        request::{Output, RequestError, SubmitError},
        wire::COMMAND_NAMES_MAX,
    },
};

impl Node {
    /// Submits a request to the cluster.
    ///
    /// [`ready`](Self::ready) returns the response, with the same ticket, once this member has
    /// applied the command. Later reads on this member see its effect.
    ///
    /// A member that has just started may have to learn the cluster's rules first. A request waits
    /// for that, and fails with [`RequestError::NoLeader`] if it takes the whole request timeout.
    ///
    /// # Errors
    ///
    /// Returns a [`SubmitError`] if the request was rejected. It then has no effect and never will.
    pub fn submit(&mut self, request: Request) -> Result<Ticket, SubmitError> {
        // A new session grows the state. The other reasons for a refusal, such as a conflict with a
        // peer that has another history, take precedence, because freeing space would not help
        // against them.
        if self.disk.usage.is_full && matches!(request, Request::OpenSession { .. }) {
            self.check_running()?;
            self.check_no_conflict()?;
            return Err(SubmitError::DiskFull);
        }
        self.accept_request(request)
    }

    /// Like [`submit`](Self::submit), but opens a session even if the disk is full. A service needs
    /// that exemption to get a session for its deletes.
    pub(super) fn accept_request(&mut self, request: Request) -> Result<Ticket, SubmitError> {
        self.check_running()?;
        // If a peer has another history under the cluster's name, serving clients would cause split
        // brain. An operator's requests still pass.
        if request.is_client_work() {
            self.check_no_conflict()?;
        }
        // The ticket is used up only if the request is accepted.
        let ticket = self.pending.next_ticket();
        // A member that has not caught up holds a request that its rules or limits cannot decide.
        if self.is_early_request(&request) {
            self.hold_early_request(ticket, request)?;
        } else {
            self.submit_with_ticket(ticket, request)?;
        }
        self.drain.is_due = true;
        Ok(self.pending.take_ticket())
    }

    /// Validates a request, and queues its command under `ticket`.
    pub(super) fn submit_with_ticket(
        &mut self,
        ticket: Ticket,
        request: Request,
    ) -> Result<(), SubmitError> {
        // A duplicate is recognized before any limit is checked. A rejection would tell the client
        // that a write which has been applied had no effect.
        let checks_limits_first = Mutant::LimitsFirst.active() && self.disk.usage.is_full;
        if !checks_limits_first && self.answer_duplicate(ticket, &request)? {
            return Ok(());
        }

        match request {
            Request::SessionTxn { seq, txn } => {
                let txn = self.prepare_txn(txn, Some(seq.session))?;
                let work = self.work_of(&txn);
                let has_session_limits = true;
                self.submit_seq(ticket, seq, has_session_limits, work, |numbering| {
                    Command::SessionTxn {
                        session: numbering.session,
                        epoch: numbering.epoch,
                        seq: numbering.seq,
                        acked: numbering.acked,
                        txn,
                    }
                })?;
            }
            Request::CloseSession { seq } => {
                let work = self.namespace.work_of_closing(seq.session);
                let has_session_limits = false;
                self.submit_seq(ticket, seq, has_session_limits, work, |numbering| {
                    Command::CloseSession {
                        session: numbering.session,
                        epoch: numbering.epoch,
                        seq: numbering.seq,
                    }
                })?;
                self.pending.note_close(seq.session, seq.seq);
            }
            Request::Txn { identities, txn } => {
                let txn = self.prepare_txn(txn, None)?;
                let origin = self.origin_id(ticket);
                let work = self.work_of(&txn);
                let command = Command::PlainTxn { origin, identities, txn };
                self.submit_plain(ticket, Flow::Sessionless(self.source), work, &command)?;
            }
            Request::OpenSession { secret, ttl, identities } => {
                let origin = self.origin_id(ticket);
                // Only the hash enters the log, so that a copy of the log does not reveal the
                // secret.
                let secret = secret.hash();
                let ttl_us = as_micros(ttl);
                let command = Command::OpenSession { origin, secret, ttl_us, identities };
                self.submit_plain(ticket, Flow::Openings(self.source), Duration::ZERO, &command)?;
            }
            Request::Attach { session, secret, epoch, identities } => {
                let origin = self.origin_id(ticket);
                let secret = secret.hash();
                let command = Command::AttachSession { origin, session, secret, epoch, identities };
                self.submit_plain(ticket, Flow::Session(session), Duration::ZERO, &command)?;
            }
            Request::KeepAlive { session, epoch, acked } => {
                self.pending.keep_alive(session, epoch, acked, self.clock.now.mono)?;
            }
            Request::KeepLeaseAlive { session, epoch, lease } => {
                let granted = self.namespace.lease(lease).filter(|&(holder, _)| holder == session);
                let (_, ttl_us) = granted.ok_or(SubmitError::NoLease { session, lease })?;
                let now = self.clock.now.mono;
                self.pending.keep_lease_alive(session, epoch, lease, ttl_us, now)?;
            }
            Request::AddLearner(id) => {
                self.submit_change(ticket, MembershipChange::AddLearner(id));
            }
            Request::Promote(id) => {
                // This refuses a client's request if a `Member` owns the node, because a `Member`
                // chooses the voters itself and would undo the change.
                self.check_role_change(id)?;
                self.submit_change(ticket, MembershipChange::Promote(id));
            }
            Request::Demote(id) => {
                self.check_role_change(id)?;
                self.submit_change(ticket, MembershipChange::Demote(id));
            }
            Request::Remove(id) => self.submit_change(ticket, MembershipChange::Remove(id)),
            Request::ForceRemove(id) => {
                let is_forced = true;
                self.submit_or_force_change(ticket, MembershipChange::Remove(id), is_forced);
            }
            Request::SetLimits(limits) => self.submit_limits(ticket, limits)?,
            Request::FinishUpgrade => self.submit_finish_upgrade(ticket)?,
            Request::SetVoterList(list) => {
                self.check_voter_list()?;
                let command = Command::SetVoterList { origin: self.origin_id(ticket), list };
                let flow = Flow::Sessionless(self.source);
                self.submit_plain(ticket, flow, Duration::ZERO, &command)?;
            }
        }
        Ok(())
    }

    /// Adapts and checks a transaction of the session `writer`. If it deletes the reserved subtree
    /// `/quorate`, it gets guards that fail while members have znodes there.
    fn prepare_txn(&self, txn: Txn, writer: Option<SessionId>) -> Result<Txn, SubmitError> {
        let txn = txn.sparing_reserved();
        self.check_txn(&txn, writer)?;
        self.confine_to_rebuildable(txn)
    }

    /// Answers a duplicate command from the session's cached replies, bypassing the checks for new
    /// commands. The original may have been answered by another member. Returns whether the command
    /// was a duplicate.
    fn answer_duplicate(&mut self, ticket: Ticket, request: &Request) -> Result<bool, SubmitError> {
        let (numbering, txn) = match request {
            Request::SessionTxn { seq, txn } => (seq, Some(txn)),
            Request::CloseSession { seq } => (seq, None),
            _ => return Ok(false),
        };
        let &Seq { session, epoch, seq, .. } = numbering;
        let Some(queue) = self.pending.session(session) else { return Ok(false) };
        let position = queue.position();
        if queue.epoch != epoch || seq > position.answered {
            return Ok(false);
        }

        let cached = self.namespace.cached_reply(session, seq);
        // The client may have reused the number for another command. The cached reply would then
        // acknowledge a command that is never applied.
        let is_other_command = match txn {
            Some(txn) => {
                let as_logged = txn.clone().sparing_reserved();
                self.namespace.has_applied_other(session, seq, &as_logged)
            }
            // A close ends its session, so it never has a cached reply of its own.
            None => cached.is_some(),
        };
        if is_other_command {
            // `after_seq` is the number of the session's last submitted command.
            let expected = position.after_seq + 1;
            return Err(SubmitError::OutOfSequence { expected, actual: seq });
        }

        // A reply leaves the cache only once the client has acknowledged it.
        let (zxid, result) = match cached {
            Some(reply) => (reply.zxid, reply.result),
            None => (self.namespace.zxid(), Err(OpError::AlreadyAcknowledged { seq })),
        };
        let result = result.map(Some).map_err(RequestError::Op);
        self.drain.outputs.push(Output::Reply { ticket, zxid, result });
        Ok(true)
    }

    fn submit_limits(&mut self, ticket: Ticket, limits: Limits) -> Result<(), SubmitError> {
        let limits = self.config.parameters_with(limits)?;
        let origin = self.origin_id(ticket);
        let command = Command::SetLimits { origin, limits };
        self.submit_plain(ticket, Flow::Sessionless(self.source), Duration::ZERO, &command)
    }

    fn submit_finish_upgrade(&mut self, ticket: Ticket) -> Result<(), SubmitError> {
        let release = self.release_to_finish()?;
        let origin = Some(self.origin_id(ticket));
        let command = Command::RaiseRelease { origin, release };
        self.submit_plain(ticket, Flow::Sessionless(self.source), Duration::ZERO, &command)
    }

    /// Submits the session command that `command` builds. Per-session limits apply only if
    /// `has_session_limits` is set. Closing a session is exempt because it frees resources.
    fn submit_seq(
        &mut self,
        ticket: Ticket,
        seq: Seq,
        has_session_limits: bool,
        work: Duration,
        command: impl FnOnce(&Seq) -> Command,
    ) -> Result<(), SubmitError> {
        let Seq { session, epoch, .. } = seq;
        let queue = self.pending.session(session).filter(|queue| queue.epoch == epoch);
        let queue = queue.ok_or(SubmitError::NotAttached { session, epoch })?;

        // The cluster caches at most `window` unacknowledged replies of a session. If a caller
        // without a `Host` has taken that many and acknowledged none, a retry can never succeed.
        // That is reported as a mistake instead of as a temporary overload.
        let window = self.namespace.parameters().window_count_max;
        // The caller has taken every reply once no output waits to be drained.
        let has_all_replies = !self.is_hosted && self.drain.outputs.is_empty();
        if has_all_replies && queue.lacks_acknowledgement(&seq, window) {
            return Err(Misuse::NotAcknowledged.into());
        }
        queue.check_seq(&seq, window)?;
        if has_session_limits {
            queue.check_rate(session, &self.config, self.clock.tick)?;
        }

        let command = encode(&command(&seq), &mut self.drain.command_block);
        self.check_length(&command)?;
        self.pending.check_room(Flow::Session(session), command.len(), &self.config.limits)?;
        if has_session_limits {
            queue.check_room(command.len(), &self.config.limits)?;
            // This counts against the session's rate limit.
            self.pending.charge(session, &self.config);
        }
        self.pending.push_seq(ticket, &seq, command, work);
        Ok(())
    }

    /// Submits a command that has no sequence number.
    fn submit_plain(
        &mut self,
        ticket: Ticket,
        flow: Flow,
        work: Duration,
        command: &Command,
    ) -> Result<(), SubmitError> {
        let command = encode(command, &mut self.drain.command_block);
        self.check_length(&command)?;
        self.pending.check_room(flow, command.len(), &self.config.limits)?;
        self.pending.push_plain(ticket, flow, self.clock.now.mono, command, work);
        Ok(())
    }

    /// Returns an estimate of the longest time to apply `txn`, in addition to the time for its
    /// bytes.
    fn work_of(&self, txn: &Txn) -> Duration {
        // `txn` may also have to visit the znodes that pending commands create before it.
        self.namespace.work_of(txn, self.pending.creations_max()) + self.watches.work_of(txn)
    }

    /// Rejects a command that can never fit, so that the caller does not wait for capacity.
    fn check_length(&self, command: &Bytes) -> Result<(), SubmitError> {
        refuse_above(self.config.limits.pending_bytes_max, command.len())
    }

    /// Checks a transaction of the session `writer`.
    pub(super) fn check_txn(
        &self,
        txn: &Txn,
        writer: Option<SessionId>,
    ) -> Result<(), SubmitError> {
        self.check_txn_locally(txn, writer)?;
        if let Some(path) = txn.foreign_creation(writer) {
            // The transaction creates a znode among the reports that the reserved subtree has for
            // another session. It is refused only if an ACL protects the reports, because otherwise
            // any client can delete them anyway.
            if self.namespace.protects_session_reports() {
                return Err(SubmitError::Reserved { path: path.to_owned() });
            }
        }
        if let Some((limit, value, max)) = txn.excess(self.namespace.parameters()) {
            return Err(SubmitError::Limit { limit, value, max });
        }
        // Every member must be able to decode the command. The size is checked before encoding,
        // because one long path may be repeated many times.
        refuse_above(COMMAND_NAMES_MAX, txn.bytes())
    }

    /// Makes the checks of a transaction that do not depend on the replicated state.
    pub(super) fn check_txn_locally(
        &self,
        txn: &Txn,
        writer: Option<SessionId>,
    ) -> Result<(), SubmitError> {
        if self.disk.usage.is_full && txn.ops().any(grows) {
            return Err(SubmitError::DiskFull);
        }
        txn.check_created_paths()?;
        txn.check_depth()?;
        match txn.reserved_path(writer) {
            Some(path) => Err(SubmitError::Reserved { path: path.to_owned() }),
            None => Ok(()),
        }
    }

    /// Returns the id by which this member recognizes its own command when it applies that command.
    pub(in crate::core::node) fn origin_id(&self, ticket: Ticket) -> OriginId {
        let boot_nonce = self.admission.incarnation().boot.nonce;
        OriginId { node: self.config.id, boot_nonce, counter: ticket.0 }
    }
}

/// Returns whether an operation can add data, and so is refused while the disk is full.
fn grows(op: &Op) -> bool {
    match op {
        Op::Create { .. }
        | Op::Set { .. }
        | Op::Put { .. }
        | Op::PutLeased { .. }
        | Op::PutWithTtl { .. }
        | Op::Grant { .. } => true,
        Op::Delete { .. }
        | Op::DeleteIfPresent { .. }
        | Op::DeleteTree { .. }
        | Op::Revoke { .. }
        | Op::SetAcl { .. }
        | Op::SetQuota { .. }
        | Op::Check(_)
        | Op::Get { .. }
        | Op::GetIfPresent { .. }
        | Op::DeleteRange(_)
        | Op::GetAcl { .. }
        | Op::Exists { .. }
        | Op::List(_) => false,
    }
}

/// Fails if a command of `value` bytes exceeds `max`.
fn refuse_above(max: usize, value: usize) -> Result<(), SubmitError> {
    if value > max {
        let limit = LimitName::TxnBytes;
        return Err(SubmitError::Limit { limit, value: value as u64, max: max as u64 });
    }
    Ok(())
}

/// Encodes a command into `block`. Every member must be able to decode the result.
fn encode(command: &Command, block: &mut BytesMut) -> Bytes {
    // Commands are split off the front of the block. A block with little room left is replaced,
    // because this command would probably not fit.
    if block.capacity() < BLOCK_BYTES / 8 {
        *block = BytesMut::with_capacity(BLOCK_BYTES);
    }
    let bytes = command.encode_in(block);
    if bytes.len() > BLOCK_BYTES {
        // The unused remainder would keep the whole large allocation alive.
        *block = BytesMut::new();
    }
    debug_assert!(is_decodable(&bytes), "a validated command must be decodable: {command:?}");
    bytes
}

fn is_decodable(command: &Bytes) -> bool {
    CommandBatch(command.clone()).next_command().is_some_and(|decoded| decoded.is_ok())
}

/// The size of the buffer shared by consecutive commands, which tend to be freed together.
const BLOCK_BYTES: usize = 4 << 10;
