//! The node's clock, which only the driver advances, and the time that counts against leases
//! (docs/design/sessions.md, "Slow loops").

use std::time::Duration;

use crate::{
    config::Config,
    mutant::Mutant,
    node::Node,
    time::{Now, as_micros},
};

/// The time as a node knows it.
#[derive(Debug)]
pub(in crate::node) struct Clock {
    /// The time that the driver last reported. Invariant: `mono` never decreases. Asserted in
    /// `Node::tick`.
    pub(in crate::node) now: Now,
    /// The number of ticks so far. Timeouts are measured in ticks.
    pub(in crate::node) tick: u64,
    /// The last log index at the latest tick.
    pub(in crate::node) last_index: u64,
    /// The time up to which elapsed time has been counted against leases. A host keeps it within
    /// one tick of the arrival of any input.
    pub(in crate::node) counted_until: Duration,
}

impl Clock {
    /// Returns the number of ticks that were due between the last one and the one at `now`.
    pub(in crate::node) fn missed_ticks(&self, now: Now, tick_interval: Duration) -> u64 {
        let passed = now.mono.saturating_sub(self.now.mono);
        (as_micros(passed) / as_micros(tick_interval)).saturating_sub(1)
    }

    /// Advances by one tick.
    pub(in crate::node) fn advance(&mut self, now: Now) {
        self.now = Now { mono: now.mono.max(self.now.mono), wall_ms: now.wall_ms };
        self.tick += 1;
    }
}

impl Config {
    /// Returns the longest gap between two ticks that is attributed to a slow loop. A longer gap
    /// is treated as a pause of the process, of which only this much counts against leases.
    ///
    /// The limit equals the longest election timeout, so a leader that exceeds it may have been
    /// replaced.
    pub(crate) fn turn_time_max(&self) -> Duration {
        self.election_timeout().saturating_mul(2)
    }
}

impl Node {
    /// Reports that all input since the last tick had arrived by `time`. A host calls this before
    /// it drains that input, so that no lease begins earlier than its request.
    #[cfg(feature = "driver")]
    pub(crate) fn input_arrived_by(&mut self, time: Duration) {
        if time > self.clock.counted_until.saturating_add(self.config.tick_interval) {
            self.count_time(time);
        }
    }

    /// See [`Config::turn_time_max`].
    #[cfg(feature = "sim")]
    pub(crate) fn turn_time_max(&self) -> Duration {
        self.config.turn_time_max()
    }

    /// Lets the time until `now` count against leases, if this member leads.
    pub(in crate::node) fn count_time(&mut self, now: Duration) {
        let passed = now.saturating_sub(self.clock.counted_until);
        self.clock.counted_until += passed;

        // The caller of a bare node does not report when its input has arrived. A renewal may have
        // arrived at the very end of a long gap, so counting all of the gap would end it early.
        let counts_all = self.is_hosted && !Mutant::CountsOneTick.active();
        let counted_max =
            if counts_all { self.config.turn_time_max() } else { self.config.tick_interval };
        let counted = passed.min(counted_max);
        if let Some(leadership) = &mut self.leadership {
            leadership.elapse(as_micros(counted), &self.config);
        }
    }
}
