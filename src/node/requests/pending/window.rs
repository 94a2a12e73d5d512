//! The bound on the bytes and the work that a member has sent to the leader and not yet seen in the
//! log (docs/design/flow-control.md, "Windows").
//!
//! Invariant: the window never stays shut. A command that is seen releases all that were sent
//! before it, whatever became of them, and a silence admits a further one. Checked by
//! `check_invariants`.

use std::{mem, time::Duration};

use crate::flow::{LinkSpeed, QueueTime, Throughput, WINDOW_BYTES_MIN};
#[cfg(any(test, feature = "sim"))]
use crate::invariant::ensure;

/// Keeps short the queues on links, disks and the leader, and that of the entries to apply. The
/// rest of a burst waits on its own member, where keep-alives and other flows pass it.
#[derive(Debug, Default)]
pub(super) struct Window {
    /// The bytes that have been sent.
    sent: u64,
    /// The bytes up to the newest command that has been seen. Invariant: at most `sent`. Checked by
    /// `check_invariants`.
    released: u64,
    /// Like `sent` and `released`, for the work of the commands.
    sent_work: Duration,
    released_work: Duration,
    /// Whether work was released since the outbox has last asked.
    has_less_work: bool,
    answered: Throughput,
    queue_time: QueueTime,
    /// The last time at which a command was sent or seen.
    active_at: Duration,
    now: Duration,
}

/// The demands of a command.
#[derive(Clone, Copy, Debug)]
pub(in crate::node) struct Load {
    pub(super) bytes: u64,
    /// The estimated time to apply it, beyond that for its bytes.
    pub(super) work: Duration,
}

impl Load {
    /// Returns its share of its flow's turns. Work counts like the bytes that 100 Mbit/s carry.
    pub(super) fn cost(self) -> u64 {
        self.bytes + (self.work.as_nanos() / 80) as u64
    }
}

/// The place of a command among all that were sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    end: u64,
    work_end: Duration,
    bytes: u64,
    sent_at: Duration,
}

impl Window {
    pub(super) fn tick(&mut self, now: Duration) {
        self.now = now;
        self.answered.expire(now, self.queue_time);
    }

    pub(super) fn set_queue_time(&mut self, queue_time: QueueTime) {
        self.queue_time = queue_time;
    }

    /// Returns whether a command of `bytes` may be sent. An open window takes any size.
    pub(super) fn admits(&self, bytes: u64) -> bool {
        // What is in flight may be lost. If it is not, a silence adds to it at a low rate.
        self.in_flight() < self.answered.window()
            || self.silence() >= SILENCE + LinkSpeed::SLOWEST.time(bytes)
    }

    /// Returns whether a command with `work` may be sent, if applying it takes `reading` longer on
    /// this member. An open window takes any `work`, but `reading` shrinks while the command waits.
    pub(super) fn admits_work(&self, work: Duration, reading: Duration) -> bool {
        if work.is_zero() && reading.is_zero() {
            return true;
        }
        let in_flight = self.sent_work - self.released_work;
        let work_max = self.queue_time.shared_by(WORK_WINDOWS).limit(WORK_MAX);
        reading < work_max && (in_flight + reading < work_max || self.silence() >= SILENCE + work)
    }

    /// Returns whether [`admits_work`](Self::admits_work) may have changed since the last call,
    /// other than by a tick.
    pub(super) fn take_has_less_work(&mut self) -> bool {
        mem::take(&mut self.has_less_work)
    }

    /// Returns whether so much is in flight that an answer may be queued for seconds.
    pub(super) fn has_backlog(&self) -> bool {
        self.in_flight() > WINDOW_BYTES_MIN
    }

    pub(super) fn send(&mut self, load: Load) -> Position {
        self.sent += load.bytes;
        self.sent_work += load.work;
        self.active_at = self.now;
        Position { end: self.sent, work_end: self.sent_work, bytes: load.bytes, sent_at: self.now }
    }

    /// Records that a command was seen in the log without having an effect.
    pub(super) fn release(&mut self, position: Position) {
        self.released = self.released.max(position.end);
        self.has_less_work |= position.work_end > self.released_work;
        self.released_work = self.released_work.max(position.work_end);
        self.active_at = self.now;
    }

    /// Records that the commands up to `position` will have no effect, and halves the window.
    pub(super) fn lose(&mut self, position: Position) {
        self.release(position);
        self.answered.halve();
    }

    pub(super) fn answer(&mut self, position: Position) {
        self.answered.observe(self.now.saturating_sub(position.sent_at), self.in_flight());
        self.answered.record(self.now, position.bytes);
        self.release(position);
    }

    /// Starts over with only `bytes` in flight, because the others went to an earlier leader.
    pub(super) fn restart(&mut self, bytes: usize) {
        self.released = self.sent.saturating_sub(bytes as u64);
        self.released_work = self.sent_work;
        self.answered.forget_latency();
        self.active_at = self.now;
    }

    /// Stops counting `bytes` that are known to be lost.
    pub(super) fn withdraw(&mut self, bytes: usize) {
        self.released = self.sent.min(self.released + bytes as u64);
    }

    fn silence(&self) -> Duration {
        self.now.saturating_sub(self.active_at)
    }

    fn in_flight(&self) -> u64 {
        self.sent - self.released
    }

    #[cfg(any(test, feature = "sim"))]
    pub(super) fn check_invariants(&self) -> Result<(), String> {
        let &Self { sent, released, active_at, now, .. } = self;
        ensure!(released <= sent, "the window has released {released} of {sent} bytes");
        ensure!(active_at <= now, "the window's silence begins at {active_at:?}, after {now:?}");
        let must_admit = released == sent || now - active_at >= SILENCE;
        ensure!(!must_admit || self.admits(0), "the window is shut although it is idle or silent");
        Ok(())
    }
}

/// Returns the time that a narrow link takes for the part of `bytes` that exceeds the window of an
/// idle member.
pub(super) fn excess_time(bytes: usize) -> Duration {
    LinkSpeed::SLOWEST.time((bytes as u64).saturating_sub(WINDOW_BYTES_MIN))
}

/// The work in flight from which further work waits. The commands of all members are applied in one
/// line, and three such windows still take less than a second.
const WORK_MAX: Duration = Duration::from_millis(200);
/// The number of those windows that must together stay within the queue time of a short TTL.
const WORK_WINDOWS: u32 = 3;
/// The time without an answer after which a shut window admits a small command.
const SILENCE: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariant::assert_detected;

    #[test]
    fn broken_invariants_are_detected() {
        let valid = || {
            let mut window = Window::default();
            let position = window.send(Load { bytes: 10, work: Duration::ZERO });
            window.answer(position);
            window
        };
        assert_detected::<Window>(
            valid,
            Window::check_invariants,
            &[
                ("released 11 of 10", |window| window.released += 1),
                ("silence begins", |window| window.active_at = Duration::MAX),
            ],
        );
    }
}
