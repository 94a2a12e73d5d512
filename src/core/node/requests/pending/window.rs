//! The command window that bounds the commands which a member has sent to the leader and has not
//! yet seen in the log (docs/design/flow-control.md, "Windows").
//!
//! The window limits both their bytes and their work.
//!
//! Invariant: the window never stays closed. A command that appears in the log releases all
//! commands that were sent before it, even if those were lost. Without an answer, one more command
//! may be sent after 250 ms plus the time that its bytes or its work may take. Checked by
//! `check_invariants`.
//!
//! The work in flight is limited to 0.2 s, or to a third of the queue time of a short TTL. Three
//! members may fill their windows at once, and their sum must stay below a second.

use std::{mem, time::Duration};

use crate::base::flow::{LinkSpeed, QueueTime, Throughput, WINDOW_BYTES_MIN};
#[cfg(any(test, feature = "sim"))]
use crate::base::invariant::ensure;

/// The commands in flight from this member to the log.
///
/// Limiting them keeps the queues short on links, on disks, in the leader's buffer and among the
/// entries to apply. The rest of a burst waits in this member's outbox, where keep-alives and other
/// flows pass it.
#[derive(Debug, Default)]
pub(super) struct CommandWindow {
    /// The total size of all commands that have been sent.
    sent: u64,
    /// The part of `sent` that is no longer in flight: all bytes up to the newest command that has
    /// appeared in the log. Invariant: at most `sent`. Checked by `check_invariants`.
    released: u64,
    /// Like `sent` and `released`, for the work of the commands.
    sent_work: Duration,
    released_work: Duration,
    /// Whether work was released since the last call of `take_has_released_work`.
    has_released_work: bool,
    /// The bytes of the recently answered commands, which determine the size of the command window.
    throughput: Throughput,
    /// The time for which the commands in flight may delay a keep-alive that is sent after them.
    /// Short TTLs lower it.
    queue_time: QueueTime,
    /// The last time at which a command was sent or appeared in the log.
    active_at: Duration,
    /// The time of the last tick.
    now: Duration,
}

/// The room that a command takes in the command window.
#[derive(Clone, Copy, Debug)]
pub(in crate::core::node) struct CommandLoad {
    pub(super) bytes: u64,
    /// The estimated time to apply the command, in addition to the time for its bytes.
    pub(super) work: Duration,
}

impl CommandLoad {
    /// Returns the cost of the command in the outbox's fair queue. Work counts as the bytes that a
    /// link of 100 Mbit/s carries in that time.
    pub(super) fn cost(self) -> u64 {
        self.bytes + (self.work.as_nanos() / BYTE_NANOS) as u64
    }
}

/// The place of a command among all that were sent. The caller keeps it to release the command.
#[derive(Clone, Copy, Debug)]
pub(super) struct SendPosition {
    /// The values of [`CommandWindow::sent`] and [`CommandWindow::sent_work`] just after the
    /// command was sent.
    end: u64,
    work_end: Duration,
    bytes: u64,
    sent_at: Duration,
}

impl CommandWindow {
    pub(super) fn tick(&mut self, now: Duration) {
        self.now = now;
        self.throughput.expire(now, self.queue_time);
    }

    pub(super) fn set_queue_time(&mut self, queue_time: QueueTime) {
        self.queue_time = queue_time;
    }

    /// Returns whether a command of `bytes` may be sent. A command window that is not full admits a
    /// command of any size.
    pub(super) fn admits(&self, bytes: u64) -> bool {
        if self.in_flight() < self.throughput.window() {
            return true;
        }
        // If all commands in flight were lost, no answer would ever open the command window. They
        // may also just be slow, so further commands follow no faster than the slowest link carries
        // them.
        self.idle_time() >= IDLE_TIMEOUT + LinkSpeed::SLOWEST.time(bytes)
    }

    /// Returns whether a command with `work` may be sent. `read_time` is the time for the pages
    /// that this member must read before it applies the command, because the command's session has
    /// requested those lists earlier.
    ///
    /// A command window that is not full admits any amount of `work`, because waiting would not
    /// reduce it. `read_time` must fit, because it shrinks as the pages are read.
    pub(super) fn admits_work(&self, work: Duration, read_time: Duration) -> bool {
        if work.is_zero() && read_time.is_zero() {
            return true;
        }
        let in_flight = self.sent_work - self.released_work;
        // The lesser of `WORK_MAX` and this member's share of the queue time.
        let work_max = self.queue_time.shared_by(WORK_WINDOWS).limit(WORK_MAX);
        if read_time >= work_max {
            return false;
        }
        // As in `admits`, the timeout opens a command window whose commands were all lost.
        in_flight + read_time < work_max || self.idle_time() >= IDLE_TIMEOUT + work
    }

    /// Returns whether [`admits_work`](Self::admits_work) may have changed since the last call,
    /// other than by a tick.
    pub(super) fn take_has_released_work(&mut self) -> bool {
        mem::take(&mut self.has_released_work)
    }

    /// Returns whether more is in flight than the smallest command window admits. The slowest link
    /// needs over a second for that much, so an unanswered command is more likely queued than lost.
    pub(super) fn has_backlog(&self) -> bool {
        self.in_flight() > WINDOW_BYTES_MIN
    }

    /// Counts a command as in flight, and returns its position.
    pub(super) fn send(&mut self, load: CommandLoad) -> SendPosition {
        self.sent += load.bytes;
        self.sent_work += load.work;
        self.active_at = self.now;
        SendPosition {
            end: self.sent,
            work_end: self.sent_work,
            bytes: load.bytes,
            sent_at: self.now,
        }
    }

    /// Records that the command at `position` has appeared in the log, possibly without an effect.
    /// That command and all earlier ones are no longer in flight.
    pub(super) fn release(&mut self, position: SendPosition) {
        self.released = self.released.max(position.end);
        self.has_released_work |= position.work_end > self.released_work;
        self.released_work = self.released_work.max(position.work_end);
        self.active_at = self.now;
    }

    /// Records that the commands up to `position` will have no effect, and halves the command
    /// window.
    pub(super) fn lose(&mut self, position: SendPosition) {
        self.release(position);
        self.throughput.halve();
    }

    /// Releases a command that was applied, and counts it towards the size of the command window.
    pub(super) fn answer(&mut self, position: SendPosition) {
        // The round trip determines for how long answered bytes count towards the command window.
        self.throughput.observe(self.now.saturating_sub(position.sent_at), self.in_flight());
        self.throughput.record(self.now, position.bytes);
        self.release(position);
    }

    /// Starts over for a new leader, with only `bytes` in flight. These are the commands without a
    /// session that may still commit from the earlier leader's log, and so cannot be sent again
    /// yet. The other commands will be sent again.
    pub(super) fn restart(&mut self, bytes: usize) {
        self.released = self.sent.saturating_sub(bytes as u64);
        self.released_work = self.sent_work;
        self.throughput.forget_latency();
        self.active_at = self.now;
    }

    /// Stops counting `bytes` that [`restart`](Self::restart) has left in flight, and that are now
    /// known to be lost.
    pub(super) fn withdraw(&mut self, bytes: usize) {
        self.released = self.sent.min(self.released + bytes as u64);
    }

    /// Returns the time since a command was last sent or appeared in the log.
    fn idle_time(&self) -> Duration {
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
        let must_admit = released == sent || now - active_at >= IDLE_TIMEOUT;
        ensure!(!must_admit || self.admits(0), "the window is shut although it is idle or silent");
        Ok(())
    }
}

/// Returns the time that a narrow link takes for the part of `bytes` that exceeds the command
/// window of an idle member.
pub(super) fn excess_time(bytes: usize) -> Duration {
    LinkSpeed::SLOWEST.time((bytes as u64).saturating_sub(WINDOW_BYTES_MIN))
}

/// The most work in flight before further commands with work have to wait. The commands of all
/// members are applied one after another, and three full windows still take less than a second.
const WORK_MAX: Duration = Duration::from_millis(200);
/// The number of full windows whose work must together fit into `queue_time`: one for each member
/// of a typical cluster.
const WORK_WINDOWS: u32 = 3;
/// The time for one byte on a link of 100 Mbit/s.
const BYTE_NANOS: u128 = 80;
/// The time without an answer after which a full window admits one more small command.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::invariant::assert_detected;

    #[test]
    fn broken_invariants_are_detected() {
        // One command of 10 bytes has been sent and answered.
        let valid = || {
            let mut window = CommandWindow::default();
            let position = window.send(CommandLoad { bytes: 10, work: Duration::ZERO });
            window.answer(position);
            window
        };
        // Each row has a part of the expected error, and the corruption that must cause it.
        assert_detected::<CommandWindow>(
            valid,
            CommandWindow::check_invariants,
            &[
                ("released 11 of 10", |window| window.released += 1),
                ("silence begins", |window| window.active_at = Duration::MAX),
            ],
        );
    }
}
