//! The node's clock, which only the driver advances.

use std::time::Duration;

use crate::time::{Now, as_micros};

#[derive(Debug)]
pub(in crate::node) struct Clock {
    /// The time that the driver last reported. Invariant: `mono` never decreases. Asserted in
    /// `Node::tick`.
    pub(in crate::node) now: Now,
    /// The number of ticks so far. Timeouts are measured in ticks.
    pub(in crate::node) tick: u64,
    /// The last log index at the latest tick.
    pub(in crate::node) last_index: u64,
}

impl Clock {
    /// Returns the number of ticks that were due between the last one and the one at `now`.
    pub(in crate::node) fn missed_ticks(&self, now: Now, tick_interval: Duration) -> u64 {
        let passed = now.mono.saturating_sub(self.now.mono);
        (as_micros(passed) / as_micros(tick_interval)).saturating_sub(1)
    }

    /// Advances by one tick, and returns the elapsed microseconds. The result is capped at one tick
    /// interval, because missed ticks are not replayed.
    pub(in crate::node) fn advance(&mut self, now: Now, tick_interval: Duration) -> u64 {
        let passed = now.mono.saturating_sub(self.now.mono);
        self.now = Now { mono: now.mono.max(self.now.mono), wall_ms: now.wall_ms };
        self.tick += 1;
        as_micros(passed.min(tick_interval))
    }
}
