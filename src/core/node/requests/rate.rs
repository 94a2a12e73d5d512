//! Per-session rate limiting with a token bucket that is refilled on each tick.

use crate::base::{
    config::{Config, SessionRate},
    time::as_micros,
};

/// The token bucket of one session.
#[derive(Debug, Default)]
pub(crate) struct Bucket {
    /// The tokens missing from a full bucket at `tick`, in millionths of an operation.
    missing: u64,
    /// The tick of the last operation.
    tick: u64,
}

impl Bucket {
    /// Returns the number of ticks until the next operation is allowed, or 0 if it is allowed now.
    pub(crate) fn wait_ticks(&self, rate: &SessionRate, config: &Config, tick: u64) -> u64 {
        // A full bucket has tokens for `burst` operations. If the next operation would take more
        // than is left, the wait lasts until the refills cover the difference.
        let missing = self.missing_at(rate, config, tick) + TOKENS_PER_OPERATION;
        let excess = missing.saturating_sub(u64::from(rate.burst) * TOKENS_PER_OPERATION);
        excess.div_ceil(refill_per_tick(rate, config))
    }

    /// Consumes the tokens for one operation.
    pub(crate) fn take(&mut self, rate: &SessionRate, config: &Config, tick: u64) {
        self.missing = self.missing_at(rate, config, tick) + TOKENS_PER_OPERATION;
        self.tick = tick;
    }

    /// Returns the tokens that are missing from a full bucket at `tick`, after the refills until
    /// then.
    fn missing_at(&self, rate: &SessionRate, config: &Config, tick: u64) -> u64 {
        let passed = tick.saturating_sub(self.tick);
        self.missing.saturating_sub(refill_per_tick(rate, config).saturating_mul(passed))
    }
}

/// Returns the refill per tick, in millionths of an operation. It is at least 1, because a valid
/// configuration has a positive rate and tick interval.
fn refill_per_tick(rate: &SessionRate, config: &Config) -> u64 {
    u64::from(rate.per_second) * as_micros(config.tick_interval)
}

/// The cost of one operation. With a million tokens for each, a rate per second equals the tokens
/// per microsecond.
const TOKENS_PER_OPERATION: u64 = 1_000_000;
