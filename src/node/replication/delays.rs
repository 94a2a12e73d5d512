//! The recent stalls of a leader's loop (docs/design/sessions.md, "Slow loops").
//!
//! The leader takes no keep-alives during a stall, but the stall counts towards the replicated
//! clock. Expiries are postponed by the length of the recent stalls, so that healthy sessions
//! survive them.

use std::collections::VecDeque;

use crate::{config::Config, time::as_micros};

/// Time that the replicated clock has counted, but in which no lease could be renewed.
#[derive(Debug, Default)]
pub(super) struct Delays {
    /// The total time that this leader has counted.
    now_us: u64,
    /// The end and the length of each recent delay, oldest first. Each is at least one tick long,
    /// which bounds their number.
    recent: VecDeque<(u64, u64)>,
}

impl Delays {
    /// Records the time between two readings of the clock.
    pub(super) fn elapse(&mut self, passed_us: u64, config: &Config) {
        let tick_us = as_micros(config.tick_interval);
        self.now_us += passed_us;
        // One tick between two readings is normal, so only the rest is a delay.
        if passed_us >= 2 * tick_us {
            self.recent.push_back((self.now_us, passed_us - tick_us));
        }

        let recent_us = as_micros(config.turn_time_max());
        while self.recent.front().is_some_and(|(end_us, _)| self.now_us - end_us >= recent_us) {
            self.recent.pop_front();
        }
    }

    /// Returns the time by which expiries are postponed, so that keep-alives can arrive first.
    pub(super) fn total_us(&self) -> u64 {
        self.recent.iter().map(|(_, length_us)| length_us).sum()
    }
}
