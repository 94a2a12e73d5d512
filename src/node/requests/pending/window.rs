//! The bound on the bytes that a member has sent to the leader and not yet seen in the log
//! (docs/design/requests.md, "Flow control").
//!
//! Invariant: the window never stays shut. A command that is seen releases all that were sent
//! before it, whatever became of them, and a silence admits a further one. Checked by
//! `check_invariants`.

use std::{collections::VecDeque, time::Duration};

#[cfg(any(test, feature = "sim"))]
use crate::invariant::{SCAN_MAX, ensure};

/// Admits as many bytes as were answered in about the last second, plus a minimum. Commands
/// therefore queue for about that long on links, disks and the leader, whatever their speed. The
/// rest of a burst waits on its own member, where keep-alives pass it.
#[derive(Debug, Default)]
pub(super) struct Window {
    /// The bytes that have been sent.
    sent: u64,
    /// The bytes up to the newest command that has been seen. Invariant: at most `sent`. Checked by
    /// `check_invariants`.
    released: u64,
    /// The bytes that were answered in each recent tick, oldest first.
    answered: VecDeque<(Duration, u64)>,
    /// Invariant: the sum of `answered`. Checked by `check_invariants`.
    answered_bytes: u64,
    /// The least time that an answer of the current leader has taken.
    latency_min: Option<Duration>,
    /// The last time at which a command was sent or seen.
    active_at: Duration,
    now: Duration,
}

/// The place of a command among all that were sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    end: u64,
    bytes: u64,
    sent_at: Duration,
}

impl Window {
    pub(super) fn tick(&mut self, now: Duration) {
        self.now = now;
        // Two answers must fit, or the window would not double on a long link.
        let horizon = (2 * self.latency_min.unwrap_or_default()).clamp(HORIZON_MIN, HORIZON_MAX);
        let is_old = |(at, _): &&(Duration, u64)| now.saturating_sub(*at) > horizon;
        while let Some(&(_, bytes)) = self.answered.front().filter(is_old) {
            self.answered_bytes -= bytes;
            self.answered.pop_front();
        }
    }

    /// Returns whether a command of `bytes` may be sent. An open window takes any size.
    pub(super) fn admits(&self, bytes: usize) -> bool {
        if self.in_flight() < BYTES_MIN + self.answered_bytes {
            return true;
        }
        // What is in flight may be lost. If it is not, this adds to it at a low rate.
        let pause = SILENCE + narrow_link_time(bytes as u64);
        self.now.saturating_sub(self.active_at) >= pause
    }

    /// Returns whether so much is in flight that an answer may be queued for seconds.
    pub(super) fn has_backlog(&self) -> bool {
        self.in_flight() > BYTES_MIN
    }

    pub(super) fn send(&mut self, bytes: usize) -> Position {
        self.sent += bytes as u64;
        self.active_at = self.now;
        Position { end: self.sent, bytes: bytes as u64, sent_at: self.now }
    }

    /// Records that a command was seen in the log without having an effect.
    pub(super) fn release(&mut self, position: Position) {
        self.released = self.released.max(position.end);
        self.active_at = self.now;
    }

    /// Records that the commands up to `position` will have no effect, and halves the window.
    pub(super) fn lose(&mut self, position: Position) {
        self.release(position);
        self.answered.iter_mut().for_each(|(_, bytes)| *bytes /= 2);
        self.answered_bytes = self.answered.iter().map(|(_, bytes)| bytes).sum();
    }

    pub(super) fn answer(&mut self, position: Position) {
        self.release(position);
        let latency = self.now.saturating_sub(position.sent_at);
        self.latency_min = Some(latency.min(self.latency_min.unwrap_or(Duration::MAX)));
        self.answered_bytes += position.bytes;
        match self.answered.back_mut() {
            Some((at, sum)) if *at == self.now => *sum += position.bytes,
            _ => self.answered.push_back((self.now, position.bytes)),
        }
    }

    /// Starts over with only `bytes` in flight, because the others went to an earlier leader.
    pub(super) fn restart(&mut self, bytes: usize) {
        self.released = self.sent.saturating_sub(bytes as u64);
        self.latency_min = None;
        self.active_at = self.now;
    }

    /// Stops counting `bytes` that are known to be lost.
    pub(super) fn withdraw(&mut self, bytes: usize) {
        self.released = self.sent.min(self.released + bytes as u64);
    }

    fn in_flight(&self) -> u64 {
        self.sent - self.released
    }

    #[cfg(any(test, feature = "sim"))]
    pub(super) fn check_invariants(&self) -> Result<(), String> {
        let &Self { sent, released, answered_bytes, active_at, now, .. } = self;
        ensure!(released <= sent, "the window has released {released} of {sent} bytes");
        if self.answered.len() <= SCAN_MAX {
            let sum: u64 = self.answered.iter().map(|(_, bytes)| bytes).sum();
            ensure!(sum == answered_bytes, "{sum} bytes were answered, not {answered_bytes}");
        }
        ensure!(active_at <= now, "the window's silence begins at {active_at:?}, after {now:?}");
        let must_admit = released == sent || now - active_at >= SILENCE;
        ensure!(!must_admit || self.admits(0), "the window is shut although it is idle or silent");
        Ok(())
    }
}

/// Returns the time that a narrow link takes for the part of `bytes` that exceeds the window of an
/// idle member.
pub(super) fn excess_time(bytes: usize) -> Duration {
    narrow_link_time((bytes as u64).saturating_sub(BYTES_MIN))
}

fn narrow_link_time(bytes: u64) -> Duration {
    Duration::from_secs_f64(bytes as f64 / NARROW_BYTES_PER_SECOND)
}

/// The window of an idle member. It takes 0.1 s at 10 Mbit/s.
const BYTES_MIN: u64 = 128 << 10;
const HORIZON_MIN: Duration = Duration::from_secs(1);
/// Twice the time of a follower's write with the longest supported round trip and commit.
const HORIZON_MAX: Duration = Duration::from_millis(2_400);
/// The time without an answer after which a shut window admits a small command.
const SILENCE: Duration = Duration::from_millis(250);
/// The rate that is assumed for a link while nothing is answered: 1 Mbit/s.
const NARROW_BYTES_PER_SECOND: f64 = 128_000.0;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariant::assert_detected;

    #[test]
    fn broken_invariants_are_detected() {
        let valid = || {
            let mut window = Window::default();
            let position = window.send(10);
            window.answer(position);
            window
        };
        assert_detected::<Window>(
            valid,
            Window::check_invariants,
            &[
                ("released 11 of 10", |window| window.released += 1),
                ("10 bytes were answered, not 9", |window| window.answered_bytes -= 1),
                ("silence begins", |window| window.active_at = Duration::MAX),
            ],
        );
    }
}
