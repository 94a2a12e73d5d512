//! The commands that were submitted to this member, and that it has not applied yet
//! (docs/design/requests.md, "One write").
//!
//! This module tracks the commands and produces their responses, and [`outbox`] sends them to the
//! leader. All collections are ordered by id, so that runs are deterministic.

#[cfg(feature = "driver")]
mod openings;
pub(in crate::core::node) mod outbox;
mod session_queue;
mod window;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;

pub(in crate::core::node) use self::window::CommandLoad;
use self::{
    outbox::{CommandKey, Sent},
    session_queue::SessionQueue,
    window::CommandWindow,
};
#[cfg(any(test, feature = "sim"))]
use crate::base::invariant::{SCAN_MAX, ensure};
use crate::{
    base::{
        collections::SlabMap,
        config::{Config, Limits},
        flow::{FairQueue, Flow, QueueTime},
        id::{LeaseId, SessionId, Zxid},
        mutant::Mutant,
        op::{OpError, Outcome},
    },
    core::{
        command::{Command, CommandBatch},
        node::{
            cluster::changes::PendingChange,
            requests::{
                capacity::{FlowUsage, check_bytes, check_count},
                keep_alives::KeepAlives,
            },
            run_loop::clock::NodeClock,
        },
        request::{Output, RequestError, Seq, SubmitError, Ticket, Unknown},
    },
};

/// The unanswered commands that were submitted to this member.
#[derive(Debug, Default)]
pub(crate) struct PendingCommands {
    /// The queues of the sessions attached to this member.
    sessions: SlabMap<SessionId, SessionQueue>,
    /// Invariant: exactly the sessions that have pending commands. Checked by `check_invariants`.
    with_commands: BTreeSet<SessionId>,
    /// Sessionless commands, by ticket.
    plain: BTreeMap<u64, PlainCommand>,
    /// The part of `plain` that each flow holds.
    plain_usage: SlabMap<Flow, FlowUsage>,
    /// The pending membership change.
    pub(in crate::core::node) change: Option<PendingChange>,
    /// Invariant: the number and total size of the commands in `sessions` and `plain`. Checked by
    /// `check_invariants`.
    count: usize,
    bytes: usize,
    /// Sessions whose commands in flight must be resent.
    pub(in crate::core::node) resend: BTreeSet<SessionId>,
    /// Sessions of which only the newest command in flight must be resent. A large backlog is more
    /// likely queued than lost, and that one copy shows which it is: if earlier commands were lost,
    /// applying it reports a gap in the sequence numbers.
    resend_newest: BTreeSet<SessionId>,
    /// The commands that have not been sent to the current leader. The queue may also have the keys
    /// of commands that are no longer pending.
    outbox: FairQueue<CommandKey>,
    /// The tickets of unsent commands that attach a session. They bypass `outbox`, because a
    /// session that has moved is not renewed until it is attached.
    unsent_attaches: BTreeSet<u64>,
    /// The limit on the commands that have been sent and have not appeared in the log.
    window: CommandWindow,
    /// The tickets of sessionless commands whose frames must be retransmitted.
    retransmits: BTreeSet<u64>,
    /// The number of the newest frame that had a sessionless command which has been answered. An
    /// unanswered command in an earlier frame is probably lost.
    answered_frame: u64,
    /// The latest tick at which any of the answered commands was sent. An unanswered command that
    /// was sent earlier has been overtaken, and is probably lost.
    answered_sent_tick: u64,
    /// The ticks from sending to answer of the last command that was answered under the current
    /// leader.
    latency_ticks: u64,
    /// The tick of the last answer.
    answered_tick: u64,
    pub(in crate::core::node) keep_alives: KeepAlives,
    /// The last ticket issued.
    last_ticket: u64,
    /// The last ticket issued before a snapshot was installed. Commands up to this ticket are
    /// answered from the snapshot once the watches have caught up.
    pub(in crate::core::node) last_ticket_before_snapshot: Option<u64>,
    /// The current tick.
    tick: u64,
    /// The age from which a sessionless command is no longer sent, because it would time out before
    /// its answer. `None` until the first tick under the current leader.
    unsent_ticks_max: Option<u64>,
}

/// A sessionless command.
#[derive(Debug)]
pub(crate) struct PlainCommand {
    pub(crate) ticket: Ticket,
    /// The submission time if the command opens or attaches a session, and so is safe to resend.
    /// Otherwise `None`.
    pub(crate) session_requested_at: Option<Duration>,
    /// The flow of the command. A request to attach a session belongs to the flow of that session.
    flow: Flow,
    command: Bytes,
    /// The estimated time to apply the command.
    work: Duration,
    /// `None` while no leader can have the command.
    sent: Option<Sent>,
    /// The tick at which the command was submitted.
    tick: u64,
}

impl PlainCommand {
    fn load(&self) -> CommandLoad {
        CommandLoad { bytes: self.command.len() as u64, work: self.work }
    }
}

impl PendingCommands {
    /// Returns the ticket that [`take_ticket`](Self::take_ticket) issues next.
    pub(crate) fn next_ticket(&self) -> Ticket {
        Ticket(self.last_ticket + 1)
    }

    pub(crate) fn take_ticket(&mut self) -> Ticket {
        self.last_ticket += 1;
        Ticket(self.last_ticket)
    }

    /// Returns whether more than half of the capacity is in use.
    #[cfg(feature = "driver")]
    pub(crate) fn is_crowded(&self, limits: &Limits) -> bool {
        self.count > limits.pending_count_max / 2 || self.bytes > limits.pending_bytes_max / 2
    }

    /// Fails if there is no room for a command of `flow` with `bytes`.
    pub(crate) fn check_room(
        &self,
        flow: Flow,
        bytes: usize,
        limits: &Limits,
    ) -> Result<(), SubmitError> {
        check_count(self.count, limits, || self.usage_with(flow, bytes))?;
        check_bytes(self.bytes + bytes, limits, || self.usage_with(flow, bytes))
    }

    /// Returns whether `flow` may use the reserve beyond the limits, and a command of `bytes` fits.
    /// The reserve is for flows with few pending requests, so that a busy flow cannot lock them
    /// out.
    #[cfg(feature = "driver")]
    pub(crate) fn has_reserve_for(&self, flow: Flow, bytes: usize, limits: &Limits) -> bool {
        self.usage_with(flow, bytes).may_use_reserve(limits)
            && self.check_room(flow, bytes, limits).is_ok()
    }

    /// Returns the number and size of the pending commands of `flow`, with `bytes` added to the
    /// size.
    fn usage_with(&self, flow: Flow, bytes: usize) -> FlowUsage {
        let plain = self.plain_usage.get(&flow).copied().unwrap_or_default();
        let (count, own_bytes) = match flow {
            Flow::Session(session) => self.session(session).map_or((0, 0), SessionQueue::totals),
            Flow::Sessionless(_) | Flow::Openings(_) => (0, 0),
        };
        FlowUsage { count: plain.count + count, bytes: plain.bytes + own_bytes + bytes }
    }

    /// Returns a rough upper bound on the znodes that the pending commands create. A later command
    /// may have to visit them, which counts towards its estimated work.
    pub(crate) fn creations_max(&self) -> u64 {
        (self.bytes / CREATION_BYTES_MIN) as u64
    }

    /// Counts an accepted request against the session's rate limit.
    pub(crate) fn charge(&mut self, session: SessionId, config: &Config) {
        let Some(rate) = &config.session_rate else {
            return;
        };
        if let Some(queue) = self.sessions.get_mut(&session) {
            queue.bucket.take(rate, config, self.tick);
        }
    }

    /// Stores a validated session command and queues it for sending. `work` is the estimated time
    /// to apply it.
    pub(crate) fn push_seq(
        &mut self,
        ticket: Ticket,
        numbering: &Seq,
        command: Bytes,
        work: Duration,
    ) {
        let &Seq { session, seq, .. } = numbering;
        // The caller has checked that the session is attached.
        let Some(queue) = self.sessions.get_mut(&session) else {
            return;
        };
        if !queue.has_commands() {
            self.with_commands.insert(session);
        }
        self.count += 1;
        self.bytes += command.len();
        let load = CommandLoad { bytes: command.len() as u64, work };
        self.outbox.push(Flow::Session(session), load.cost(), CommandKey::Session { session, seq });
        queue.push(ticket, numbering, command, work, self.tick);
    }

    /// Exempts the newest command of a session from the request timeout.
    pub(crate) fn disable_timeout(&mut self, session: SessionId, ticket: Ticket) {
        if let Some(queue) = self.sessions.get_mut(&session) {
            queue.disable_timeout(ticket);
        }
    }

    /// Stores a command that has no sequence number, and queues it for sending.
    pub(crate) fn push_plain(
        &mut self,
        ticket: Ticket,
        flow: Flow,
        now: Duration,
        command: Bytes,
        work: Duration,
    ) {
        self.count += 1;
        self.bytes += command.len();
        let usage = self.plain_usage.entry(flow).or_default();
        usage.count += 1;
        usage.bytes += command.len();

        // Without a sequence number, the only command in the flow of a session is a request to
        // attach it.
        let session_requested_at = match flow {
            Flow::Session(_) | Flow::Openings(_) => Some(now),
            Flow::Sessionless(_) => None,
        };
        let plain = PlainCommand {
            ticket,
            session_requested_at,
            flow,
            command,
            work,
            sent: None,
            tick: self.tick,
        };
        self.plain.insert(ticket.0, plain);
        self.queue_plain(ticket.0);
    }

    /// Queues a keep-alive for a session. `acked` is the sequence number up to which the client has
    /// received the replies.
    pub(crate) fn keep_alive(
        &mut self,
        session: SessionId,
        epoch: u64,
        acked: u64,
        now: Duration,
    ) -> Result<(), SubmitError> {
        let attached = self.sessions.get_mut(&session).filter(|queue| queue.epoch == epoch);
        let queue = attached.ok_or(SubmitError::NotAttached { session, epoch })?;
        queue.acknowledge(acked);
        self.keep_alives.submit(session, None, queue.acked(), now);
        // If the session was paused for too many unacknowledged replies, there may be room now.
        self.resume(session);
        Ok(())
    }

    /// Queues a keep-alive for a lease of an attached session.
    pub(crate) fn keep_lease_alive(
        &mut self,
        session: SessionId,
        epoch: u64,
        lease: LeaseId,
        ttl_us: u64,
        now: Duration,
    ) -> Result<(), SubmitError> {
        if self.sessions.get(&session).is_none_or(|queue| queue.epoch != epoch) {
            return Err(SubmitError::NotAttached { session, epoch });
        }
        self.keep_alives.begin(session, Some(lease), epoch, ttl_us);
        // Only the keep-alives of the session itself acknowledge replies.
        self.keep_alives.submit(session, Some(lease), 0, now);
        Ok(())
    }

    /// Forgets a lease that has ended. Returns the epoch if its session is attached to this member.
    pub(crate) fn end_lease(&mut self, session: SessionId, lease: LeaseId) -> Option<u64> {
        self.keep_alives.end_lease(session, lease);
        self.sessions.get(&session).map(|queue| queue.epoch)
    }

    /// Returns the leases that have been kept alive through this member, with their sessions.
    pub(crate) fn leases(&self) -> Vec<(SessionId, LeaseId)> {
        let mut leases = Vec::new();
        for &session in self.sessions.keys() {
            for lease in self.keep_alives.leases_of(session) {
                leases.push((session, lease));
            }
        }
        leases
    }

    /// Sets the time for which the commands in flight may delay a keep-alive that is sent after
    /// them.
    pub(crate) fn set_queue_time(&mut self, queue_time: QueueTime) {
        self.window.set_queue_time(queue_time);
    }

    /// Schedules retries for the unanswered commands, with backoff, and fails those that have timed
    /// out. `timing` is `None` on the leader, which cannot lose its own commands.
    pub(crate) fn tick(
        &mut self,
        clock: &NodeClock,
        timing: Option<outbox::ResendTiming>,
        timeout_ticks: u64,
        zxid: Zxid,
        out: &mut Vec<Output>,
    ) {
        debug_assert!(
            self.count >= self.plain.len() + self.with_commands.len(),
            "count is too low"
        );
        debug_assert!(self.count > 0 || self.bytes == 0, "bytes are counted without a command");

        self.tick = clock.tick;
        self.window.tick(clock.now.mono);
        // The command window may admit a waiting (parked) flow just because time has passed, so all
        // of them are tried again.
        self.outbox.unpark();

        // A sessionless command is sent only while enough of its timeout is left for the answer:
        // twice the last latency, but at most half of the timeout.
        let answer_ticks = (2 * self.latency_ticks).min(timeout_ticks / 2);
        self.unsent_ticks_max = Some(timeout_ticks - answer_ticks);

        if let Some(timing) = timing {
            self.schedule_resends(timing);
        }
        self.time_out_session_commands(timeout_ticks, zxid, out);
        self.time_out_plain_commands(timeout_ticks, zxid, out);
        self.prune_outbox();
    }

    /// Reports an unknown outcome for the session commands that have timed out. They stay pending,
    /// because later sequence numbers cannot be applied without them.
    fn time_out_session_commands(&mut self, timeout_ticks: u64, zxid: Zxid, out: &mut Vec<Output>) {
        for session in &self.with_commands {
            let Some(queue) = self.sessions.get_mut(session) else {
                continue;
            };
            for ticket in queue.take_timed_out(self.tick, timeout_ticks) {
                let result = Err(RequestError::Unknown(Unknown::TimedOut));
                out.push(Output::Reply { ticket, zxid, result });
            }
        }
    }

    /// Fails and removes the sessionless commands that have timed out.
    fn time_out_plain_commands(&mut self, timeout_ticks: u64, zxid: Zxid, out: &mut Vec<Output>) {
        let timed_out: Vec<(u64, bool)> = self
            .plain
            .iter()
            .filter(|(_, plain)| self.tick - plain.tick >= timeout_ticks)
            .map(|(&ticket, plain)| (ticket, plain.sent.is_some()))
            .collect();
        for (ticket, was_sent) in timed_out {
            // Only a command that no leader has can be reported as having had no effect.
            let error = if was_sent {
                RequestError::Unknown(Unknown::TimedOut)
            } else {
                RequestError::NoLeader
            };
            self.fail_plain(ticket, error, zxid, out);
        }
    }

    /// Attaches a session to this member. `last_seq` is the sequence number of its last applied
    /// command.
    pub(crate) fn attach(&mut self, session: SessionId, epoch: u64, ttl_us: u64, last_seq: u64) {
        self.keep_alives.end_session(session);
        self.keep_alives.begin(session, None, epoch, ttl_us);
        let previous = self.sessions.insert(session, SessionQueue::new(epoch, last_seq));
        debug_assert!(previous.is_none_or(|queue| !queue.has_commands()), "it was not detached");
    }

    /// Detaches a session, and fails its pending commands with an unknown outcome. Returns the
    /// epoch of the attachment, or `None` if the session was not attached.
    pub(crate) fn detach(
        &mut self,
        session: SessionId,
        unknown: Unknown,
        zxid: Zxid,
        out: &mut Vec<Output>,
    ) -> Option<u64> {
        let queue = self.sessions.remove(&session)?;
        self.keep_alives.end_session(session);
        self.with_commands.remove(&session);
        let epoch = queue.epoch;
        for pending in queue.into_commands() {
            self.count -= 1;
            self.bytes -= pending.command.len();
            if let Some(ticket) = pending.ticket {
                // The command may have been applied in an entry that this member has not seen.
                let error = if Mutant::EndedNotDone.active() {
                    RequestError::Op(OpError::SessionEnded { session })
                } else {
                    RequestError::Unknown(unknown)
                };
                out.push(Output::Reply { ticket, zxid, result: Err(error) });
            }
        }
        Some(epoch)
    }

    /// Removes an applied session command, and returns its response.
    ///
    /// Returns `None` if the client has already been given a timeout. Also returns `None`, and
    /// removes nothing, unless `seq` is the oldest pending command of this attachment. Commands
    /// before `seq` can still be pending if an installed snapshot includes them, because those are
    /// answered only once the watches have caught up.
    pub(crate) fn answer_seq(
        &mut self,
        session: SessionId,
        epoch: u64,
        seq: u64,
        zxid: Zxid,
        result: Result<Outcome, RequestError>,
    ) -> Option<Output> {
        let queue = self.sessions.get_mut(&session).filter(|queue| queue.epoch == epoch)?;
        let pending = queue.answer(seq, self.tick)?;
        if !queue.has_commands() {
            self.with_commands.remove(&session);
        }
        self.count -= 1;
        self.bytes -= pending.command.len();
        if let Some((sent_tick, position)) = pending.sent {
            self.note_answer(sent_tick, position);
        }

        let ticket = pending.ticket?;
        Some(Output::Reply { ticket, zxid, result: result.map(Some) })
    }

    /// Removes and returns a sessionless command that was applied, and records its answer.
    pub(crate) fn take_plain(&mut self, ticket: u64) -> Option<PlainCommand> {
        let plain = self.remove_plain(ticket)?;
        if let Some(sent) = plain.sent {
            self.answered_frame = self.answered_frame.max(sent.frame);
            self.note_answer(sent.first_tick, sent.position);
        }
        Some(plain)
    }

    fn remove_plain(&mut self, ticket: u64) -> Option<PlainCommand> {
        let plain = self.plain.remove(&ticket)?;
        self.unsent_attaches.remove(&ticket);
        let usage = self.plain_usage.get_mut(&plain.flow).expect("`push_plain` has counted it");
        usage.count -= 1;
        usage.bytes -= plain.command.len();
        if usage.count == 0 {
            self.plain_usage.remove(&plain.flow);
        }
        self.count -= 1;
        self.bytes -= plain.command.len();
        Some(plain)
    }

    /// Returns each attached session with its epoch and its unanswered sequence numbers.
    pub(crate) fn unanswered(&self) -> Vec<(SessionId, u64, Vec<u64>)> {
        let sessions = self.sessions.iter();
        sessions.map(|(&session, queue)| (session, queue.epoch, queue.unanswered())).collect()
    }

    /// Records that a snapshot was installed, which may include any command submitted so far.
    pub(crate) fn installed(&mut self) {
        self.last_ticket_before_snapshot = Some(self.last_ticket);
    }

    /// Fails each sent request to attach a session whose epoch the installed snapshot already has,
    /// because the snapshot may include that request. A resent copy would be refused as if another
    /// client had attached the session. Call this before
    /// [`answer_installed`](Self::answer_installed), which resends the others.
    pub(crate) fn fail_installed_attaches(
        &mut self,
        epoch_of: impl Fn(SessionId) -> Option<u64>,
        zxid: Zxid,
        out: &mut Vec<Output>,
    ) {
        let Some(last) = self.last_ticket_before_snapshot else {
            return;
        };
        let mut in_doubt = Vec::new();
        for (&ticket, plain) in self.plain.range(..=last) {
            if plain.sent.is_none() || !matches!(plain.flow, Flow::Session(_)) {
                continue;
            }
            let command = CommandBatch(plain.command.clone()).next_command();
            if let Some(Ok(Command::AttachSession { session, epoch, .. })) = command {
                if epoch_of(session) == Some(epoch) {
                    in_doubt.push(ticket);
                }
            }
        }
        for ticket in in_doubt {
            self.fail_plain(ticket, RequestError::Unknown(Unknown::SnapshotInstalled), zxid, out);
        }
    }

    /// Resends or fails the sessionless commands that were sent before a snapshot was installed,
    /// because it is unknown whether the snapshot includes them. Call this after the session
    /// commands have been answered.
    pub(crate) fn answer_installed(&mut self, zxid: Zxid, out: &mut Vec<Output>) {
        let Some(last) = self.last_ticket_before_snapshot.take() else {
            return;
        };
        let sent: Vec<(u64, bool)> = self
            .plain
            .range(..=last)
            .filter(|(_, plain)| plain.sent.is_some())
            .map(|(&ticket, plain)| (ticket, plain.session_requested_at.is_some()))
            .collect();
        for (ticket, is_idempotent) in sent {
            // A copy of a request to open or attach a session has no further effect
            // (docs/design/sessions.md, "Opening and attaching").
            if is_idempotent || Mutant::PlainInstalledAgain.active() {
                self.queue_plain(ticket);
                continue;
            }
            let error = RequestError::Unknown(Unknown::SnapshotInstalled);
            self.fail_plain(ticket, error, zxid, out);
        }
    }

    /// Fails all commands with an unknown outcome because the node has stopped.
    pub(crate) fn fail_all(&mut self, zxid: Zxid, out: &mut Vec<Output>) {
        for session in self.sessions.keys().copied().collect::<Vec<_>>() {
            self.detach(session, Unknown::NodeEnded, zxid, out);
        }
        for ticket in self.plain.keys().copied().collect::<Vec<_>>() {
            let error = RequestError::Unknown(Unknown::NodeEnded);
            self.fail_plain(ticket, error, zxid, out);
        }
        // This also drops the outbox and the pending membership change.
        *self = Self::default();
    }

    pub(crate) fn session(&self, session: SessionId) -> Option<&SessionQueue> {
        self.sessions.get(&session)
    }

    /// Returns the queue of a session, or an error if it is not attached to this member.
    pub(crate) fn attached(&self, session: SessionId) -> Result<&SessionQueue, SubmitError> {
        self.sessions.get(&session).ok_or(SubmitError::not_attached_in_any_epoch(session))
    }

    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// Removes a sessionless command, and responds to it with `error`.
    fn fail_plain(&mut self, ticket: u64, error: RequestError, zxid: Zxid, out: &mut Vec<Output>) {
        let Some(plain) = self.remove_plain(ticket) else {
            return;
        };
        let ticket = plain.ticket;
        out.push(match plain.session_requested_at {
            Some(_) => Output::Session { ticket, result: Err(error) },
            None => Output::Reply { ticket, zxid, result: Err(error) },
        });
    }

    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn check_invariants(&self) -> Result<(), String> {
        self.window.check_invariants()?;
        self.keep_alives.check_invariants()?;
        for (session, queue) in self.sessions.iter().take(SCAN_MAX) {
            let is_missing = queue.has_commands() && !self.with_commands.contains(session);
            ensure!(!is_missing, "session {session} has commands, but is not listed as waiting");
        }

        let mut count = self.plain.len();
        let mut bytes = 0;
        for session in self.with_commands.iter().take(SCAN_MAX) {
            let Some(queue) = self.sessions.get(session).filter(|queue| queue.has_commands())
            else {
                return Err(format!("session {session} is listed as waiting, but has no command"));
            };
            queue.check_invariants().map_err(|why| format!("session {session}: {why}"))?;
            let (queued, queued_bytes) = queue.totals();
            count += queued;
            bytes += queued_bytes;
        }

        // The totals can be compared only if the loop has visited all sessions.
        if self.with_commands.len() > SCAN_MAX {
            return Ok(());
        }
        ensure!(count == self.count, "{count} commands are pending, not {}", self.count);
        if self.plain.len() <= SCAN_MAX {
            bytes += self.plain.values().map(|plain| plain.command.len()).sum::<usize>();
            ensure!(bytes == self.bytes, "{bytes} bytes are pending, not {}", self.bytes);
        }
        Ok(())
    }
}

/// A rough lower bound on the bytes that a command needs for each znode that it creates.
const CREATION_BYTES_MIN: usize = 16;

/// Returns [`SubmitError::Overloaded`] if `is_full` is set.
pub(in crate::core::node) fn refuse_if(
    is_full: bool,
    what: &'static str,
    max: usize,
) -> Result<(), SubmitError> {
    if is_full {
        return Err(SubmitError::Overloaded { what, max: max as u64 });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::invariant::assert_detected;

    #[test]
    fn broken_invariants_are_detected() {
        let valid = || {
            // A session command of 3 bytes and a sessionless one of 2 bytes are pending. The
            // session has epoch 1, a TTL of 1 s and no earlier command.
            let session = SessionId::new(7).expect("not 0");
            let mut pending = PendingCommands::default();
            pending.attach(session, 1, 1_000_000, 0);
            pending.push_seq(
                Ticket(1),
                &Seq { session, epoch: 1, seq: 1, acked: 0 },
                "abc".into(),
                Duration::ZERO,
            );
            let flow = Flow::Sessionless(crate::base::flow::Source::Local);
            pending.push_plain(Ticket(2), flow, Duration::ZERO, "de".into(), Duration::ZERO);
            pending
        };
        // Each row has a part of the expected error, and the corruption that must cause it.
        assert_detected::<PendingCommands>(
            valid,
            PendingCommands::check_invariants,
            &[
                ("is not listed as waiting", |pending| pending.with_commands.clear()),
                ("has no command", |pending| pending.sessions.clear()),
                ("2 commands are pending, not 3", |pending| pending.count += 1),
                ("5 bytes are pending, not 4", |pending| pending.bytes -= 1),
            ],
        );
    }
}
