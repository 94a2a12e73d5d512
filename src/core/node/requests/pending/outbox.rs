//! Sending and resending commands to the leader (docs/design/requests.md, "Frames of commands").
//!
//! Unsent commands wait in a fair queue, in which each flow gets an equal share, until the command
//! window admits them. A flow that must wait while others go on is *parked*.
//!
//! The timeout for a resend starts at one election timeout, and backs off. Commands are resent at
//! once if the leader's greeting shows that the leader does not know this boot, and so has rejected
//! all that it has sent.

use std::{mem, time::Duration};

use bytes::Bytes;

use super::{
    PendingCommands,
    session_queue::SessionQueue,
    window::{self, CommandLoad, SendPosition},
};
use crate::{
    base::{
        collections,
        collections::SlabMap,
        flow::{FairQueue, Flow, FlowAdmission},
        id::SessionId,
        mutant::Mutant,
    },
    core::{command::KeepAlive, node::requests::reads::Reads},
};

/// The commands and keep-alives to send to the leader.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    pub(crate) commands: Vec<Bytes>,
    pub(crate) keep_alives: Vec<KeepAlive>,
    /// The index in `commands` and the ticket of each sessionless command, in order.
    pub(crate) plain: Vec<(usize, u64)>,
}

/// The times after which an unanswered command is resent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResendTiming {
    /// The first timeout, which doubles with each retry.
    pub(crate) first_ticks: u64,
    /// The expected time of an answer. No timeout is shorter.
    pub(crate) answer_ticks: u64,
    /// The tick at which the last confirmed read round began. That round has passed through the
    /// same link as the commands sent before it.
    pub(crate) confirmed_tick: u64,
    pub(crate) tick_interval: Duration,
}

/// The key of a pending command.
#[derive(Clone, Copy, Debug)]
pub(super) enum CommandKey {
    Session { session: SessionId, seq: u64 },
    Plain { ticket: u64 },
}

/// One sending of a sessionless command to a leader.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    /// The leader's term. The command can appear only in an entry of this term.
    term: u64,
    /// The frame number, by which the leader deduplicates, or 0 if this member is the leader.
    pub(super) frame: u64,
    /// The tick of the first transmission to that leader.
    pub(super) first_tick: u64,
    pub(super) position: SendPosition,
    /// The tick of the last transmission.
    tick: u64,
    /// The number of retransmissions so far.
    resends: u32,
}

/// The retry state of an unanswered command.
#[derive(Clone, Copy, Debug)]
pub(super) struct CommandAttempt {
    /// The tick at which the command window admitted the command.
    pub(super) first_tick: u64,
    /// The tick at which the retry timer started.
    pub(super) tick: u64,
    /// The number of resends so far.
    pub(super) resends: u32,
    /// The size of the largest command in the last resend.
    pub(super) resent_bytes: usize,
}

impl PendingCommands {
    /// Queues everything that is safe to resend for a new leader, starting with the newest
    /// keep-alives.
    pub(crate) fn leader_changed(&mut self) {
        self.retransmits.clear();
        self.resend.clear();
        self.resend_newest.clear();
        let sessions = &self.sessions;
        self.keep_alives
            .resend_uncommitted(|session| sessions.get(&session).map_or(0, SessionQueue::acked));

        // A sessionless command that was sent may still be committed from the earlier leader's log.
        // Sending it again now could apply it twice, so it waits for `earlier_terms_ended`. Opening
        // and attaching a session are idempotent, and `session_requested_at` is set only for those
        // commands.
        let mut unsent = Vec::with_capacity(self.count);
        let mut in_doubt_bytes = 0;
        for (&ticket, plain) in &self.plain {
            let is_safe = plain.session_requested_at.is_some() || plain.sent.is_none();
            if is_safe || Mutant::PlainSentAgain.active() {
                unsent.push((plain.tick, CommandKey::Plain { ticket }));
            } else {
                in_doubt_bytes += plain.command.len();
            }
        }
        // The commands in doubt still count as in flight, so the rest of a burst waits until they
        // are answered or queued again.
        self.window.restart(in_doubt_bytes);
        // The latency under the previous leader says nothing about this one.
        self.latency_ticks = 0;
        self.unsent_ticks_max = None;

        // Sequence numbers reveal duplicates, so all session commands can be sent again.
        for &session in &self.with_commands {
            let Some(queue) = self.sessions.get_mut(&session) else { continue };
            queue.mark_all_unsent();
            for (tick, seq) in queue.submissions() {
                unsent.push((tick, CommandKey::Session { session, seq }));
            }
        }

        // The sort is stable, so the commands of a session keep their order.
        collections::sort_by_key(&mut unsent, |(tick, _)| *tick);
        self.outbox = FairQueue::default();
        for (_, key) in unsent {
            match key {
                CommandKey::Session { session, seq } => self.queue_again(session, seq),
                CommandKey::Plain { ticket } => self.queue_plain(ticket),
            }
        }
    }

    /// Queues a command that has no sequence number. A request to attach a session bypasses the
    /// fair queue and the command window, because a session that has moved is not renewed until it
    /// is attached.
    pub(super) fn queue_plain(&mut self, ticket: u64) {
        let plain = &self.plain[&ticket];
        // In the flow of a session, only a request to attach has no sequence number.
        if matches!(plain.flow, Flow::Session(_)) {
            self.unsent_attaches.insert(ticket);
        } else {
            self.outbox.push(plain.flow, plain.load().cost(), CommandKey::Plain { ticket });
        }
    }

    fn queue_again(&mut self, session: SessionId, seq: u64) {
        let cost = self.sessions[&session].load_of(seq).map_or(0, CommandLoad::cost);
        self.outbox.push(Flow::Session(session), cost, CommandKey::Session { session, seq });
    }

    /// Handles the first applied entry of `term`. No entry of an earlier term can follow, so
    /// unanswered commands sent to earlier leaders will never be applied, and are queued again.
    /// Commands that an installed snapshot may include are left to [`answer_installed`].
    ///
    /// [`answer_installed`]: Self::answer_installed
    pub(crate) fn earlier_terms_ended(&mut self, term: u64) {
        // The fate of a command is known only if no installed snapshot may include it.
        let first_known_ticket = self.last_ticket_before_snapshot.map_or(0, |ticket| ticket + 1);
        // Each command goes to the front of its flow, so reverse iteration preserves their order.
        for (&ticket, plain) in self.plain.range_mut(first_known_ticket..).rev() {
            if plain.session_requested_at.is_none()
                && plain.sent.is_some_and(|sent| sent.term < term)
            {
                plain.sent = None;
                self.window.withdraw(plain.command.len());
                self.outbox.push_front(plain.flow, CommandKey::Plain { ticket });
            }
        }
        // The same holds for a membership change.
        if let Some(change) = &mut self.change {
            change.sent = change.sent.filter(|sent| sent.term >= term);
        }
    }

    /// Queues the commands of a session again after one arrived out of order and had no effect.
    /// Does nothing if a resend from the same sequence number is in flight.
    pub(crate) fn handle_gap(&mut self, session: SessionId) {
        let Some(queue) = self.sessions.get_mut(&session) else { return };
        // Every command behind a lost one reports the gap, and one resend answers them all.
        if queue.is_resending_from_oldest() {
            return;
        }
        // The copies wait for the command window again, at the front of their flow. Otherwise the
        // window would admit new commands, which would report the gap too.
        for seq in queue.mark_lost(&mut self.window).rev() {
            self.outbox.push_front(Flow::Session(session), CommandKey::Session { session, seq });
        }
    }

    /// Records that the command `seq`, which was just submitted, closes the session.
    pub(crate) fn note_close(&mut self, session: SessionId, seq: u64) {
        if let Some(queue) = self.sessions.get_mut(&session) {
            queue.closing_seq.get_or_insert(seq);
        }
    }

    /// Pauses a session whose command `seq` had no effect, because the cluster already caches as
    /// many unacknowledged replies for the session as it may.
    pub(crate) fn pause(&mut self, session: SessionId, seq: u64) {
        let Some(queue) = self.sessions.get_mut(&session) else { return };
        let Some(position) = queue.position_of(seq) else { return };
        // The command has appeared in the log, so it is no longer in flight.
        self.window.release(position);
        let has_newer_acknowledgement = queue.pause();
        if has_newer_acknowledgement {
            self.resume(session);
        }
    }

    /// Queues the commands of a paused session again, because its client has acknowledged replies.
    pub(crate) fn resume(&mut self, session: SessionId) {
        let Some(queue) = self.sessions.get_mut(&session) else { return };
        if !queue.is_paused {
            return;
        }
        queue.is_paused = false;
        for seq in queue.unanswered() {
            self.queue_again(session, seq);
        }
    }

    /// Takes the commands, each once, and the keep-alives to send to the leader of `term`. Commands
    /// stay queued while the command window is full, or the leader has no room. Keep-alives never
    /// wait.
    pub(crate) fn take_outbox(&mut self, term: u64, has_room: bool, reads: &mut Reads) -> Outbox {
        let keep_alives = mem::take(&mut self.keep_alives.outbox).into_values().collect();
        let mut outbox = Outbox { keep_alives, ..Outbox::default() };
        if !has_room {
            return outbox;
        }

        self.take_session_resends(&mut outbox.commands);
        for ticket in mem::take(&mut self.unsent_attaches) {
            self.send_plain(ticket, term, &mut outbox);
        }

        // The queue is moved out, because `admission` borrows all of `self`.
        let mut queue = mem::take(&mut self.outbox);
        let has_released_work = self.window.take_has_released_work();
        let has_fewer_reads = reads.take_has_fewer_reads();
        // These are the two conditions for which `admission` parks a flow.
        if has_released_work || has_fewer_reads {
            queue.unpark();
        }
        while let Some(key) = queue.pop(|_, key| self.admission(*key, reads)) {
            match key {
                CommandKey::Session { session, seq } => {
                    let read_time = reading_time(reads, session, seq);
                    let queue = self.sessions.get_mut(&session).expect("it was admitted");
                    outbox.commands.push(queue.send(&mut self.window, read_time, self.tick));
                }
                CommandKey::Plain { ticket } => self.send_plain(ticket, term, &mut outbox),
            }
        }
        self.outbox = queue;
        outbox
    }

    /// Decides whether a command is sent now.
    fn admission(&self, key: CommandKey, reads: &Reads) -> FlowAdmission {
        match key {
            CommandKey::Session { session, seq } => self.session_admission(session, seq, reads),
            CommandKey::Plain { ticket } => self.plain_admission(ticket),
        }
    }

    fn session_admission(&self, session: SessionId, seq: u64, reads: &Reads) -> FlowAdmission {
        // The key is stale if the session was detached, or the command is no longer the next to
        // send. A paused session queues its commands again when it resumes.
        let Some(queue) = self.sessions.get(&session) else { return FlowAdmission::Discard };
        let Some(load) = queue.sendable(seq) else { return FlowAdmission::Discard };
        // Closing a session removes its identities, which its earlier reads still need.
        if queue.closing_seq == Some(seq) && reads.has_any_before(session, seq) {
            return FlowAdmission::Park;
        }
        self.window_admission(load, reading_time(reads, session, seq))
    }

    fn plain_admission(&self, ticket: u64) -> FlowAdmission {
        let Some(plain) = self.plain.get(&ticket) else { return FlowAdmission::Discard };
        // An old command is left to time out unsent. Under a lasting overload, each command would
        // otherwise be sent just before its timeout, and none would succeed.
        if self.unsent_ticks_max.is_some_and(|max| self.tick - plain.tick >= max) {
            return FlowAdmission::Discard;
        }
        self.window_admission(plain.load(), Duration::ZERO)
    }

    /// Decides whether the command window has room for a command. Too much work holds back only the
    /// command's own flow, because commands without work may still pass. Too many bytes hold back
    /// all flows.
    fn window_admission(&self, load: CommandLoad, read_time: Duration) -> FlowAdmission {
        if !self.window.admits_work(load.work, read_time) {
            FlowAdmission::Park
        } else if !self.window.admits(load.bytes) {
            FlowAdmission::Stop
        } else {
            FlowAdmission::Take
        }
    }

    fn send_plain(&mut self, ticket: u64, term: u64, outbox: &mut Outbox) {
        let Some(plain) = self.plain.get_mut(&ticket) else { return };
        let position = self.window.send(plain.load());
        let tick = self.tick;
        // A follower records the frame's number afterwards, with `note_frame`.
        plain.sent = Some(Sent { term, frame: 0, first_tick: tick, position, tick, resends: 0 });
        outbox.plain.push((outbox.commands.len(), ticket));
        outbox.commands.push(plain.command.clone());
    }

    /// Takes the copies of session commands in flight, which the command window has already
    /// admitted.
    fn take_session_resends(&mut self, commands: &mut Vec<Bytes>) {
        // A resend of all commands of a session includes its newest one.
        for session in mem::take(&mut self.resend_newest).difference(&self.resend) {
            let Some(queue) = self.sessions.get_mut(session) else { continue };
            if let Some(command) = queue.resend_newest(self.tick) {
                commands.push(command);
            }
        }
        for session in mem::take(&mut self.resend) {
            if let Some(queue) = self.sessions.get_mut(&session) {
                commands.extend(queue.resend_in_flight(self.tick));
            }
        }
    }

    /// Drops the keys of commands that are no longer pending. Sending discards such keys, so they
    /// pile up only while nothing is sent.
    pub(super) fn prune_outbox(&mut self) {
        // Waiting until most keys are stale amortizes the cost of the scan.
        if self.outbox.len() > 2 * self.count {
            self.outbox.extract(|key| match key {
                CommandKey::Session { session, .. } => !self.with_commands.contains(session),
                CommandKey::Plain { ticket } => !self.plain.contains_key(ticket),
            });
        }
    }

    /// Records the frame in which sessionless commands were sent. `plain` is a part of
    /// [`Outbox::plain`].
    pub(crate) fn note_frame(&mut self, frame: u64, plain: &[(usize, u64)]) {
        for (_, ticket) in plain {
            if let Some(sent) = self.plain.get_mut(ticket).and_then(|plain| plain.sent.as_mut()) {
                sent.frame = frame;
            }
        }
    }

    /// Records the answer to a command that was first sent at `sent_tick`.
    pub(super) fn note_answer(&mut self, sent_tick: u64, position: SendPosition) {
        self.window.answer(position);
        self.latency_ticks = self.tick - sent_tick;
        self.answered_sent_tick = self.answered_sent_tick.max(sent_tick);
        self.answered_tick = self.tick;
    }

    /// Schedules a resend of all unanswered commands, which the leader may have rejected or never
    /// received.
    pub(crate) fn resend_all(&mut self) {
        self.resend.extend(&self.with_commands);
        let sent = self.plain.iter().filter(|(_, plain)| plain.sent.is_some());
        self.retransmits.extend(sent.map(|(&ticket, _)| ticket));
    }

    /// Takes the frames to retransmit to the leader of `term`: the unanswered commands, by frame
    /// number.
    pub(crate) fn take_retransmits(&mut self, term: u64) -> SlabMap<u64, Vec<Bytes>> {
        let mut frames: SlabMap<u64, Vec<Bytes>> = SlabMap::new();
        for ticket in mem::take(&mut self.retransmits) {
            let Some(plain) = self.plain.get_mut(&ticket) else {
                continue;
            };
            let Some(sent) = &mut plain.sent else { continue };
            // Only the leader that was sent the frame can recognize a copy by its number.
            if sent.term == term && sent.frame > 0 {
                sent.tick = self.tick;
                sent.resends += 1;
                frames.entry(sent.frame).or_default().push(plain.command.clone());
            }
        }
        frames
    }

    /// Returns whether any command or keep-alive is waiting to be sent or resent.
    pub(crate) fn has_outbox(&self) -> bool {
        let has_resends = !(self.resend.is_empty()
            && self.resend_newest.is_empty()
            && self.retransmits.is_empty());
        let has_unsent = !(self.outbox.is_empty() && self.unsent_attaches.is_empty());
        has_resends || has_unsent || !self.keep_alives.outbox.is_empty()
    }

    /// Schedules a resend of the commands that have been unanswered for too long.
    pub(super) fn schedule_resends(&mut self, timing: ResendTiming) {
        self.schedule_session_resends(timing);
        self.schedule_retransmits(timing);
    }

    fn schedule_session_resends(&mut self, timing: ResendTiming) {
        // Visit only the sessions with pending commands, because a million may be attached.
        for &session in &self.with_commands {
            let attempt = self.sessions.get(&session).and_then(SessionQueue::attempt);
            let Some(attempt) = attempt else { continue };
            // The command may just be queued, unless one that was sent later has been answered.
            let may_be_queued = attempt.first_tick >= self.answered_sent_tick;
            if !self.is_resend_due(timing, attempt, may_be_queued) {
                continue;
            }
            // A large backlog is more likely queued than lost. The answer to a copy of the newest
            // command shows which it is.
            if self.window.has_backlog() {
                self.resend_newest.insert(session);
            } else {
                self.resend.insert(session);
            }
        }
    }

    fn schedule_retransmits(&mut self, timing: ResendTiming) {
        let has_backlog = self.window.has_backlog();
        let newest_frame = self.plain.values().filter_map(|plain| Some(plain.sent?.frame)).max();
        for (&ticket, plain) in &self.plain {
            let Some(Sent { frame, first_tick, tick, resends, .. }) = plain.sent else { continue };
            // If a later frame, or a command that was sent later, has been answered, this command
            // is probably lost.
            let may_be_queued =
                frame >= self.answered_frame && first_tick >= self.answered_sent_tick;
            // Of a large backlog, only the newest frame is retransmitted. Its answer shows whether
            // the earlier frames were lost.
            if has_backlog && may_be_queued && newest_frame.is_some_and(|newest| frame < newest) {
                continue;
            }
            let attempt =
                CommandAttempt { first_tick, tick, resends, resent_bytes: plain.command.len() };
            if self.is_resend_due(timing, attempt, may_be_queued)
                && !Mutant::PlainNotRepeated.active()
            {
                self.retransmits.insert(ticket);
            }
        }
    }

    /// Returns whether the retry timer of a command has expired. `may_be_queued` is set if no
    /// command that was sent later has been answered.
    fn is_resend_due(
        &self,
        timing: ResendTiming,
        attempt: CommandAttempt,
        may_be_queued: bool,
    ) -> bool {
        let mut since_tick = attempt.tick;
        let mut timeout_ticks =
            timing.timeout_ticks(attempt.resends) + timing.copying_ticks(attempt);
        if may_be_queued {
            // While earlier commands are being answered, this one is probably queued behind them,
            // and a copy would only lengthen the queue.
            since_tick = since_tick.max(self.answered_tick);
            if self.window.has_backlog() {
                timeout_ticks += BACKLOG_TIMEOUTS * timing.first_ticks;
            }
        }
        self.tick - since_tick >= timeout_ticks
    }
}

/// Returns an upper bound on the time for the pages that this member must read before it applies
/// the write `seq`. The session has requested those pages earlier, so they must not see the write.
fn reading_time(reads: &Reads, session: SessionId, seq: u64) -> Duration {
    let pages = u32::try_from(reads.pages_before(session, seq)).unwrap_or(u32::MAX);
    PAGE_TIME_MAX.saturating_mul(pages)
}

impl ResendTiming {
    /// Returns the timeout after `resends` resends, with exponential backoff.
    fn timeout_ticks(self, resends: u32) -> u64 {
        let timeout = self.first_ticks << resends.min(DOUBLINGS_MAX);
        timeout.max(self.answer_ticks)
    }

    /// Returns the ticks for which the copies of a large command may still occupy a narrow link.
    /// Without this delay, copies would be sent faster than the link carries them, and none would
    /// be answered.
    fn copying_ticks(self, attempt: CommandAttempt) -> u64 {
        // If a read round that began after the last copy has been confirmed, no queue of copies is
        // left. The round may still have overtaken one copy, if that is sent in pieces or on a
        // separate stream of the transport.
        let is_confirmed = attempt.tick < self.confirmed_tick;
        let copies = if is_confirmed { attempt.resends.min(1) } else { attempt.resends };
        let copying = window::excess_time(attempt.resent_bytes).saturating_mul(copies);
        copying.min(COPYING_MAX).div_duration_f64(self.tick_interval) as u64
    }
}

/// About the time to read the largest page.
const PAGE_TIME_MAX: Duration = Duration::from_millis(4);
/// The multiple of [`ResendTiming::first_ticks`] that is added to a timeout while there is a
/// backlog, which the command window lets queue for seconds.
const BACKLOG_TIMEOUTS: u64 = 5;
/// The maximum number of times that the retry interval doubles. The limit keeps retries frequent
/// enough to succeed before the request times out.
const DOUBLINGS_MAX: u32 = 2;
/// The most time that is added to a timeout for the copies of a large command.
const COPYING_MAX: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests;
