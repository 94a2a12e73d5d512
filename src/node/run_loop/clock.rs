//! The node's clock, which only its driver moves.

use std::time::Duration;

use crate::time::{Now, as_micros};

#[derive(Debug)]
pub(in crate::node) struct Clock {
    /// As the driver said last. Invariant: `mono` never goes back.
    pub(in crate::node) now: Now,
    /// How many ticks there were: what waits, waits for a number of them.
    pub(in crate::node) tick: u64,
    /// Where the log ended at the last of them.
    pub(in crate::node) last_index: u64,
}

impl Clock {
    /// Returns the microseconds that have passed, at most one tick interval: ticks that the driver
    /// missed are not made up for.
    pub(in crate::node) fn advance(&mut self, now: Now, tick_interval: Duration) -> u64 {
        let passed = now.mono.saturating_sub(self.now.mono);
        self.now = Now { mono: now.mono.max(self.now.mono), wall_ms: now.wall_ms };
        self.tick += 1;
        as_micros(passed.min(tick_interval))
    }
}
