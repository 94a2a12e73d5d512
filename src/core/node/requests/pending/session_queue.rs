//! The pending commands of one session: sequence numbers, limits and retry timing
//! (docs/design/sessions.md, "Sequence numbers").

use std::{collections::VecDeque, ops::Range, time::Duration};

use bytes::Bytes;

use super::{
    outbox::CommandAttempt,
    refuse_if,
    window::{CommandLoad, CommandWindow, SendPosition},
};
#[cfg(any(test, feature = "sim"))]
use crate::base::invariant::{check_consecutive, check_total, ensure};
use crate::{
    base::{
        config::{Config, Limits},
        id::SessionId,
    },
    core::{
        command::{Command, CommandBatch},
        node::requests::{rate::Bucket, reads::SessionPosition},
        request::{Seq, SubmitError, Ticket},
    },
};

/// The commands of a session that is attached to this member.
#[derive(Debug, Default)]
pub(crate) struct SessionQueue {
    /// The epoch of the session's attachment to this member.
    pub(crate) epoch: u64,
    /// The kind of client that has opened the session with this attachment, or `None` if no open
    /// has been answered with it. A repeated open gets a new epoch if either client is remote,
    /// because a remote client must not share an attachment.
    #[cfg(feature = "driver")]
    pub(super) opener: Option<crate::core::request::OpenerKind>,
    /// The sequence number that the next submitted command must have.
    next_seq: u64,
    /// The sequence number up to which all commands have been answered.
    answered: u64,
    /// The sequence number up to which the client has acknowledged the replies.
    acked: u64,
    /// The unanswered commands, oldest first. Invariant: the sequence numbers are consecutive.
    /// Checked by `check_invariants`.
    pending: VecDeque<SessionCommand>,
    /// The total size of `pending`.
    pending_bytes: usize,
    /// The number of commands at the front of `pending` that were sent to the current leader.
    in_flight: usize,
    /// Whether sending has stopped until the client's acknowledgement makes room in the reply
    /// window.
    pub(super) is_paused: bool,
    /// The sequence number of the command that closes the session, once it is submitted.
    pub(super) closing_seq: Option<u64>,
    /// The state of the session's rate limit.
    pub(super) bucket: Bucket,
    /// The tick at which the retry timer started: the first send, the last resend or the last
    /// reply.
    sent_tick: u64,
    /// The number of resends since the last reply.
    resends: u32,
    /// The first sequence number of the last resend of all commands in flight, or 0 if the last
    /// resend was not of that kind. A gap at this number needs no further resend.
    resent_from: u64,
    /// The size of the largest command in the last resend. The retry timer allows for the time that
    /// its copies take to transmit.
    resent_bytes: usize,
}

/// An unanswered command of a session.
#[derive(Debug)]
pub(super) struct SessionCommand {
    /// `None` once the client has been notified that the outcome is unknown.
    pub(super) ticket: Option<Ticket>,
    seq: u64,
    pub(super) command: Bytes,
    /// The estimated time to apply the command.
    work: Duration,
    /// The acknowledgement that `command` carries.
    acked: u64,
    /// Whether the command was in flight when the session was paused. It is then resent with the
    /// newest acknowledgement, because the old one left no room in the reply window.
    was_paused: bool,
    /// The tick at which the command was submitted.
    tick: u64,
    /// The tick at which the window last admitted the command, and its position there.
    pub(super) sent: Option<(u64, SendPosition)>,
    /// Whether the request timeout applies to the command. The host exempts a write whose outcome
    /// it must learn, however long that takes.
    times_out: bool,
}

impl SessionCommand {
    fn load(&self) -> CommandLoad {
        CommandLoad { bytes: self.command.len() as u64, work: self.work }
    }

    /// Returns a copy of the command that acknowledges the replies up to `newest`.
    fn encode_with_ack(&mut self, newest: u64) -> Bytes {
        let Some(Ok(mut command)) = CommandBatch(self.command.clone()).next_command() else {
            unreachable!("a validated command is decodable");
        };
        self.acked = newest;
        // A command that closes the session carries no acknowledgement.
        if let Command::SessionTxn { acked, .. } = &mut command {
            *acked = newest.max(*acked);
        }
        command.encode()
    }
}

impl SessionQueue {
    /// Creates the queue of a new attachment, continuing after the previous one's `last_seq`.
    pub(super) fn new(epoch: u64, last_seq: u64) -> Self {
        Self { epoch, next_seq: last_seq + 1, answered: last_seq, ..Self::default() }
    }

    /// Returns the position for a read submitted now.
    pub(crate) fn position(&self) -> SessionPosition {
        SessionPosition { epoch: self.epoch, after_seq: self.next_seq - 1, answered: self.answered }
    }

    /// Checks that a command has the next sequence number and fits into the reply window.
    pub(crate) fn check_seq(&self, numbering: &Seq, window_max: u64) -> Result<(), SubmitError> {
        let &Seq { seq, acked, .. } = numbering;
        if seq != self.next_seq {
            return Err(SubmitError::OutOfSequence { expected: self.next_seq, actual: seq });
        }

        // A client cannot acknowledge a reply that it has not been given.
        let acked = self.acked.max(acked.min(self.answered));
        let unacknowledged = seq - acked.min(seq);
        if unacknowledged > window_max {
            // This is temporary, because the client acknowledges replies as they arrive.
            return Err(SubmitError::Overloaded { what: "window_count_max", max: window_max });
        }
        Ok(())
    }

    /// Returns `true` if `numbering` is the next command, and the reply window is full of replies
    /// that were delivered but not acknowledged. Only an acknowledgement can then make room, so
    /// waiting does not help.
    pub(crate) fn lacks_acknowledgement(&self, numbering: &Seq, window_max: u64) -> bool {
        let unacknowledged = self.answered.saturating_sub(self.acked.max(numbering.acked));
        numbering.seq == self.next_seq && unacknowledged >= window_max
    }

    /// Checks the per-session limits, which reserve capacity for other sessions. The byte limit
    /// does not apply if the queue is empty. A session can therefore always send one command,
    /// however large.
    pub(crate) fn check_room(&self, bytes: usize, limits: &Limits) -> Result<(), SubmitError> {
        let max = limits.session_pending_count_max;
        refuse_if(self.pending.len() >= max, "session_pending_count_max", max)?;
        let max = limits.session_pending_bytes_max;
        let is_full = self.pending_bytes > 0 && self.pending_bytes + bytes > max;
        refuse_if(is_full, "session_pending_bytes_max", max)
    }

    /// Checks the session's rate limit.
    pub(crate) fn check_rate(
        &self,
        session: SessionId,
        config: &Config,
        tick: u64,
    ) -> Result<(), SubmitError> {
        let Some(rate) = &config.session_rate else {
            return Ok(());
        };
        let ticks = self.bucket.wait_ticks(rate, config, tick);
        if ticks == 0 {
            return Ok(());
        }
        let ticks = u32::try_from(ticks).unwrap_or(u32::MAX);
        let retry_after = config.tick_interval.saturating_mul(ticks);
        Err(SubmitError::RateLimited {
            session,
            what: "operations a second",
            max: rate.per_second.into(),
            retry_after,
        })
    }

    /// Appends a validated command.
    pub(super) fn push(
        &mut self,
        ticket: Ticket,
        numbering: &Seq,
        command: Bytes,
        work: Duration,
        tick: u64,
    ) {
        let &Seq { seq, acked, .. } = numbering;
        debug_assert_eq!(seq, self.next_seq, "sequence numbers must be consecutive");
        self.next_seq = seq + 1;
        self.acknowledge(acked);
        self.pending_bytes += command.len();
        self.pending.push_back(SessionCommand {
            ticket: Some(ticket),
            seq,
            command,
            work,
            acked,
            was_paused: false,
            tick,
            sent: None,
            times_out: true,
        });
    }

    /// Returns the load of the command with sequence number `seq`, if it is the next one to send.
    pub(super) fn sendable(&self, seq: u64) -> Option<CommandLoad> {
        let next = self.pending.get(self.in_flight)?;
        if next.seq != seq || self.is_paused {
            return None;
        }
        Some(next.load())
    }

    /// Counts the next unsent command as in flight, and returns it. There must be such a command.
    /// Before this member applies the command, it must serve the lists and scans that the session
    /// has requested earlier. `read_time` is the time for those, and counts as work of the command.
    pub(super) fn send(
        &mut self,
        window: &mut CommandWindow,
        read_time: Duration,
        tick: u64,
    ) -> Bytes {
        let next = &mut self.pending[self.in_flight];
        let load = next.load();
        next.sent = Some((tick, window.send(CommandLoad { work: load.work + read_time, ..load })));
        // The retry timer belongs to the oldest command in flight, so later ones do not restart it.
        if self.in_flight == 0 {
            self.sent_tick = tick;
        }
        self.in_flight += 1;
        if next.was_paused { next.encode_with_ack(self.acked) } else { next.command.clone() }
    }

    /// Marks all commands as unsent and stops sending, because the oldest command has found the
    /// reply window full. Returns whether the client has already acknowledged more replies than
    /// that command did.
    pub(super) fn pause(&mut self) -> bool {
        let in_flight = self.in_flight;
        self.mark_all_unsent();
        self.is_paused = true;
        for pending in self.pending.range_mut(..in_flight) {
            pending.was_paused = true;
        }

        let Some(first) = self.pending.front() else { return false };
        // The later commands in flight are about to report a gap, which must not cause another
        // resend.
        self.resent_from = first.seq;
        self.acked > first.acked
    }

    pub(super) fn load_of(&self, seq: u64) -> Option<CommandLoad> {
        self.get(seq).map(SessionCommand::load)
    }

    fn get(&self, seq: u64) -> Option<&SessionCommand> {
        let offset = seq.checked_sub(self.pending.front()?.seq)?;
        self.pending.get(usize::try_from(offset).ok()?)
    }

    /// Returns the position in the window of the pending command with sequence number `seq`.
    pub(super) fn position_of(&self, seq: u64) -> Option<SendPosition> {
        self.get(seq)?.sent.map(|(_, position)| position)
    }

    /// Exempts the newest command from the request timeout, if it has this ticket.
    pub(super) fn disable_timeout(&mut self, ticket: Ticket) {
        if let Some(newest) = self.pending.back_mut() {
            if newest.ticket == Some(ticket) {
                newest.times_out = false;
            }
        }
    }

    /// Removes and returns the oldest command if its sequence number is `seq`.
    pub(super) fn answer(&mut self, seq: u64, tick: u64) -> Option<SessionCommand> {
        if self.pending.front()?.seq != seq {
            return None;
        }
        let pending = self.pending.pop_front()?;
        self.pending_bytes -= pending.command.len();
        debug_assert!(
            self.has_commands() || self.pending_bytes == 0,
            "an empty queue has no bytes"
        );

        // The command may have been sent only to an earlier leader, and so may not count as in
        // flight.
        self.in_flight = self.in_flight.saturating_sub(1);
        self.answered = seq;
        // An answer shows that the leader receives the commands, so the backoff starts over.
        self.sent_tick = tick;
        self.resends = 0;
        Some(pending)
    }

    /// Takes the tickets of the commands that have timed out. The commands themselves stay queued
    /// and are still sent, because later sequence numbers cannot be applied without them.
    pub(super) fn take_timed_out(
        &mut self,
        tick: u64,
        timeout_ticks: u64,
    ) -> impl Iterator<Item = Ticket> + '_ {
        let late =
            self.pending.iter_mut().take_while(move |request| tick - request.tick >= timeout_ticks);
        late.filter(|request| request.times_out).filter_map(|request| request.ticket.take())
    }

    /// Records a resend, and returns the commands in flight in order.
    pub(super) fn resend_in_flight(&mut self, tick: u64) -> impl Iterator<Item = Bytes> + '_ {
        if self.in_flight > 0 {
            self.sent_tick = tick;
            self.resends += 1;
            self.resent_from = self.pending[0].seq;
            let sizes = self.pending.range(..self.in_flight).map(|sent| sent.command.len());
            self.resent_bytes = sizes.max().unwrap_or(0);
        }
        self.pending.range(..self.in_flight).map(|sent| sent.command.clone())
    }

    /// Records a resend of only the newest command in flight, and returns that command. If earlier
    /// commands were lost, applying it reports the gap.
    pub(super) fn resend_newest(&mut self, tick: u64) -> Option<Bytes> {
        let newest = &self.pending[self.in_flight.checked_sub(1)?];
        self.sent_tick = tick;
        self.resends += 1;
        self.resent_from = 0;
        self.resent_bytes = newest.command.len();
        Some(newest.command.clone())
    }

    /// Marks the commands in flight as lost, and returns their sequence numbers.
    pub(super) fn mark_lost(&mut self, window: &mut CommandWindow) -> Range<u64> {
        let newest = self.pending.range(..self.in_flight).next_back();
        let Some(&SessionCommand { seq: last, sent: Some((_, position)), .. }) = newest else {
            return 0..0;
        };
        window.lose(position);
        self.in_flight = 0;
        self.resent_from = self.pending[0].seq;
        self.resent_from..last + 1
    }

    /// Marks all commands as unsent.
    pub(super) fn mark_all_unsent(&mut self) {
        self.resends = 0;
        self.resent_from = 0;
        self.in_flight = 0;
    }

    /// Returns the submission tick and the sequence number of each command.
    pub(super) fn submissions(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.pending.iter().map(|pending| (pending.tick, pending.seq))
    }

    /// Returns the retry state of the oldest command, if it is in flight.
    pub(super) fn attempt(&self) -> Option<CommandAttempt> {
        if self.in_flight == 0 {
            return None;
        }
        let (first_tick, _) = self.pending.front()?.sent?;
        Some(CommandAttempt {
            first_tick,
            tick: self.sent_tick,
            resends: self.resends,
            resent_bytes: self.resent_bytes,
        })
    }

    /// Returns whether the last resend started at the oldest pending command, or no command is
    /// pending. A reported gap then needs no further resend.
    pub(super) fn is_resending_from_oldest(&self) -> bool {
        self.pending.front().is_none_or(|request| request.seq == self.resent_from)
    }

    /// Records that the client has received all replies up to `acked`.
    pub(super) fn acknowledge(&mut self, acked: u64) {
        // A client cannot acknowledge a reply that it has not been given.
        self.acked = self.acked.max(acked.min(self.answered));
    }

    pub(super) fn acked(&self) -> u64 {
        self.acked
    }

    /// Returns whether any command is pending.
    pub(super) fn has_commands(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Returns the sequence numbers of the pending commands.
    pub(super) fn unanswered(&self) -> Vec<u64> {
        self.pending.iter().map(|request| request.seq).collect()
    }

    pub(super) fn into_commands(self) -> VecDeque<SessionCommand> {
        self.pending
    }

    /// Returns the number and the total size of the pending commands.
    pub(super) fn totals(&self) -> (usize, usize) {
        (self.pending.len(), self.pending_bytes)
    }

    #[cfg(any(test, feature = "sim"))]
    pub(super) fn check_invariants(&self) -> Result<(), String> {
        check_consecutive("the sequence numbers", self.pending.iter().map(|pending| pending.seq))?;
        let first = self.pending.front().map_or(self.next_seq, |pending| pending.seq);
        let count = self.pending.len();
        let unanswered = self.answered + 1..self.next_seq;
        let queued = first..first + count as u64;
        ensure!(queued == unanswered, "commands {queued:?} are queued instead of {unanswered:?}");
        ensure!(self.in_flight <= count, "{} of {count} commands are in flight", self.in_flight);
        let sizes = self.pending.iter().map(|pending| pending.command.len());
        check_total("the size of the commands", self.pending_bytes, sizes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::invariant::assert_detected;

    #[test]
    fn broken_invariants_are_detected() {
        let valid = || {
            let session = SessionId::new(7).expect("not 0");
            // The attachment has epoch 1 and continues after command 4. Commands 5 and 6 are
            // submitted at tick 0.
            let mut queue = SessionQueue::new(1, 4);
            for seq in [5, 6] {
                queue.push(
                    Ticket(seq),
                    &Seq { session, epoch: 1, seq, acked: 0 },
                    "abc".into(),
                    Duration::ZERO,
                    0,
                );
            }
            queue
        };
        // Each row has a part of the expected error, and the corruption that must cause it.
        assert_detected::<SessionQueue>(
            valid,
            SessionQueue::check_invariants,
            &[
                ("not consecutive", |queue| queue.pending[1].seq += 1),
                ("5..7 are queued instead of 5..8", |queue| queue.next_seq += 1),
                ("3 of 2 commands", |queue| queue.in_flight = 3),
                ("the size", |queue| queue.pending_bytes += 1),
            ],
        );
    }
}
