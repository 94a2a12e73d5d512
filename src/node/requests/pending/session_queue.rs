//! The commands of one session: their numbers, how many there may be, and when they were sent.

use std::collections::VecDeque;

use bytes::Bytes;

use super::{outbox::is_due, refuse_if};
use crate::{
    config::{Config, Limits},
    id::SessionId,
    node::requests::{rate::Bucket, reads::SessionPosition},
    request::{Seq, SubmitError, Ticket},
};

/// The commands of a session that is attached to this member.
#[derive(Debug, Default)]
pub(crate) struct SessionQueue {
    pub(crate) epoch: u64,
    next_seq: u64,
    /// Every command up to here was answered.
    answered: u64,
    acked: u64,
    /// Invariant: the numbers follow each other.
    pending: VecDeque<SessionCommand>,
    pending_bytes: usize,
    /// What it has asked for lately.
    pub(super) bucket: Bucket,
    /// When something of it was sent for the first time, sent again, or answered.
    sent_tick: u64,
    /// How often it was sent again since the last answer.
    repeats: u32,
    /// The first number of the last repeat.
    repeated_from: u64,
}

#[derive(Debug)]
pub(super) struct SessionCommand {
    /// `None` once the client was told that the outcome is unknown.
    pub(super) ticket: Option<Ticket>,
    seq: u64,
    pub(super) command: Bytes,
    tick: u64,
    times_out: bool,
}

impl SessionQueue {
    /// Of a new attachment, after the last command of the one before.
    pub(super) fn new(epoch: u64, last_seq: u64) -> Self {
        Self { epoch, next_seq: last_seq + 1, answered: last_seq, ..Self::default() }
    }

    /// Where the session stands when it reads now.
    pub(crate) fn position(&self) -> SessionPosition {
        let (epoch, after_seq, answered) = (self.epoch, self.next_seq - 1, self.answered);
        SessionPosition { epoch, after_seq, answered }
    }

    /// Whether a command may be the next one.
    pub(crate) fn check_seq(&self, place: &Seq, window_max: u64) -> Result<(), SubmitError> {
        let &Seq { seq, acked, .. } = place;
        if seq != self.next_seq {
            return Err(SubmitError::OutOfSequence { expected: self.next_seq, actual: seq });
        }
        let window = seq - self.acked.max(acked.min(self.answered)).min(seq);
        if window > window_max {
            // Until the client acknowledges replies, which it does as they come.
            return Err(SubmitError::Overloaded { what: "window_count_max", max: window_max });
        }
        Ok(())
    }

    /// Leaves room for the commands of others. A command that is alone may be of any size.
    pub(crate) fn check_room(&self, bytes: usize, limits: &Limits) -> Result<(), SubmitError> {
        let max = limits.session_pending_count_max;
        refuse_if(self.pending.len() >= max, "session_pending_count_max", max)?;
        let max = limits.session_pending_bytes_max;
        let is_full = self.pending_bytes > 0 && self.pending_bytes + bytes > max;
        refuse_if(is_full, "session_pending_bytes_max", max)
    }

    /// Refuses what the session asks for too early.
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
        let (what, max) = ("operations a second", rate.per_second.into());
        Err(SubmitError::RateLimited { session, what, max, retry_after })
    }

    /// Takes a command that passed the checks.
    pub(super) fn push(&mut self, ticket: Ticket, place: &Seq, command: Bytes, tick: u64) {
        let &Seq { seq, acked, .. } = place;
        self.next_seq = seq + 1;
        self.acknowledge(acked);
        if self.pending.is_empty() {
            self.sent_tick = tick;
        }
        self.pending_bytes += command.len();
        let ticket = Some(ticket);
        self.pending.push_back(SessionCommand { ticket, seq, command, tick, times_out: true });
    }

    /// Exempts the newest command from the request timeout, if it has this ticket.
    #[cfg(feature = "driver")]
    pub(super) fn disable_timeout(&mut self, ticket: Ticket) {
        if let Some(newest) = self.pending.back_mut() {
            newest.times_out &= newest.ticket != Some(ticket);
        }
    }

    /// Takes out the command with this number, if it is the next to be answered.
    pub(super) fn answer(&mut self, seq: u64, tick: u64) -> Option<SessionCommand> {
        if self.pending.front()?.seq != seq {
            return None;
        }
        let pending = self.pending.pop_front()?;
        self.pending_bytes -= pending.command.len();
        self.answered = seq;
        self.sent_tick = tick;
        self.repeats = 0;
        Some(pending)
    }

    /// The tickets of those that have waited for so long, each once: only their clients are told,
    /// and the commands stay in the sequence.
    pub(super) fn give_up(&mut self, tick: u64, ticks: u64) -> impl Iterator<Item = Ticket> + '_ {
        let late = self.pending.iter_mut().take_while(move |it| tick - it.tick >= ticks);
        late.filter(|it| it.times_out).filter_map(|it| it.ticket.take())
    }

    /// All commands once more, in order.
    pub(super) fn repeat(&mut self, tick: u64) -> impl Iterator<Item = Bytes> + '_ {
        self.sent_tick = tick;
        self.repeats += 1;
        self.repeated_from = self.pending.front().map_or(0, |it| it.seq);
        self.pending.iter().map(|it| it.command.clone())
    }

    /// Another leader has had no repeats.
    pub(super) fn forget_repeats(&mut self) {
        self.repeats = 0;
    }

    /// Whether it is time to send all commands again.
    pub(super) fn is_due(&self, tick: u64, resend_ticks: u64) -> bool {
        is_due(tick, resend_ticks, (self.sent_tick, self.repeats))
    }

    /// Whether all that is not answered was sent again.
    pub(super) fn is_repeated(&self) -> bool {
        self.pending.front().is_none_or(|it| it.seq == self.repeated_from)
    }

    /// The client has every reply up to here.
    pub(super) fn acknowledge(&mut self, acked: u64) {
        self.acked = self.acked.max(acked.min(self.answered));
    }

    /// What the client has acknowledged.
    pub(super) fn acked(&self) -> u64 {
        self.acked
    }

    /// Whether a command is not answered.
    pub(super) fn is_waiting(&self) -> bool {
        !self.pending.is_empty()
    }

    /// The numbers of the commands that are not answered.
    pub(super) fn unanswered(&self) -> Vec<u64> {
        self.pending.iter().map(|it| it.seq).collect()
    }

    /// A command that is not answered.
    pub(super) fn command(&self, seq: u64) -> Option<Bytes> {
        let at = seq.checked_sub(self.pending.front()?.seq)?;
        let pending = self.pending.get(usize::try_from(at).ok()?)?;
        Some(pending.command.clone())
    }

    pub(super) fn into_commands(self) -> VecDeque<SessionCommand> {
        self.pending
    }
}
