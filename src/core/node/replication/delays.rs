//! The recent delays of a leader's loop (docs/design/sessions.md, "Slow loops").
//!
//! A *delay* is a gap of two or more ticks between two readings of the clock.
//!
//! The leader could take no keep-alives during a delay, and their senders may have been paused too.
//! The time beyond one tick therefore causes no expiry until two election timeouts later. It lasts
//! no longer, or no lease would ever expire on a loop that is always slow.

use std::collections::VecDeque;

use crate::base::{config::Config, time::as_micros};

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

        // A delay postpones expiries only for two election timeouts, in which the keep-alives can
        // arrive. Otherwise no lease would ever expire on a loop that is always slow.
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
