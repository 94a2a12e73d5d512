//! A member's clocks, which can drift and jump.
//!
//! *Virtual time* is the true time of the simulation. A clock *shows* a reading that is derived
//! from it, and that is all that the simulated processes see. In the simulator's own code, `now` is
//! usually a virtual time, and `shown` is such a reading.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use crate::{base::time::Now, sys::task::Clock};

/// The clocks of one machine, as functions of virtual time.
#[derive(Clone, Debug)]
pub(super) struct LocalClock {
    /// The monotonic reading that the production code sees through `handle`, in nanoseconds.
    shown: Arc<AtomicU64>,
    /// The wall-clock reading that it sees, in milliseconds since the Unix epoch.
    shown_wall_ms: Arc<AtomicU64>,
    /// The virtual time at which the clock was last set.
    set_at: Duration,
    /// The monotonic reading at `set_at`.
    set_to: Duration,
    /// The rate at which the monotonic clock gains time, in parts per million.
    drift_ppm: i64,
    /// The true wall-clock time at the virtual time zero.
    start_ms: i64,
    /// The offset of the wall clock from the true time. The drift does not affect the wall clock.
    wall_skew_ms: i64,
}

impl LocalClock {
    /// Creates a clock that starts at zero.
    pub(super) fn start(now: Duration) -> Self {
        let shown_wall_ms = Arc::new(AtomicU64::new(WALL_MS as u64 + now.as_millis() as u64));
        Self {
            shown: Arc::default(),
            shown_wall_ms,
            set_at: now,
            set_to: Duration::ZERO,
            drift_ppm: 0,
            start_ms: WALL_MS,
            wall_skew_ms: 0,
        }
    }

    /// Resets the monotonic clock to zero, as on a restart.
    pub(super) fn restart(&mut self, now: Duration) {
        // A new cell, so that the handles of the previous process do not see their clock go back.
        self.shown = Arc::default();
        self.set_at = now;
        self.set_to = Duration::ZERO;
    }

    /// Returns the clock for the production code. It moves only with `advance` or `show`.
    pub(super) fn handle(&self) -> Clock {
        let shown = Arc::clone(&self.shown);
        let wall_ms = Arc::clone(&self.shown_wall_ms);
        Clock::new(move || Duration::from_nanos(shown.load(Ordering::Relaxed)))
            .with_wall(move || Duration::from_millis(wall_ms.load(Ordering::Relaxed)))
    }

    /// Advances the time that handles read to the virtual time `now`. Returns the monotonic
    /// reading.
    pub(super) fn advance(&self, now: Duration) -> Duration {
        let mono = self.at(now);
        self.shown.store(mono.as_nanos() as u64, Ordering::Relaxed);
        let wall = self.start_ms + now.as_millis() as i64 + self.wall_skew_ms;
        self.shown_wall_ms.store(wall.max(0) as u64, Ordering::Relaxed);
        mono
    }

    /// Advances the clocks to the virtual time `now`, and returns their readings.
    pub(super) fn show(&self, now: Duration) -> Now {
        let mono = self.advance(now);
        Now { mono, wall_ms: self.shown_wall_ms.load(Ordering::Relaxed) }
    }

    /// Returns the monotonic reading at the virtual time `now`.
    pub(super) fn at(&self, now: Duration) -> Duration {
        let passed = now.saturating_sub(self.set_at);
        if self.drift_ppm == 0 {
            return self.set_to + passed;
        }
        let nanos = passed.as_nanos() as i128;
        let shown = nanos + nanos * i128::from(self.drift_ppm) / 1_000_000;
        self.set_to + Duration::from_nanos(shown.max(0) as u64)
    }

    /// Returns the virtual time at which the clock will read `mono`.
    pub(super) fn when(&self, mono: Duration) -> Duration {
        let left = mono.saturating_sub(self.set_to);
        if self.drift_ppm == 0 {
            return self.set_at + left;
        }
        let left = left.as_nanos() as i128;
        let nanos = left * 1_000_000 / (1_000_000 + i128::from(self.drift_ppm));
        // Round up, so that the result is never early.
        self.set_at + Duration::from_nanos(nanos.max(0) as u64 + 1)
    }

    pub(super) fn set_drift(&mut self, now: Duration, ppm: i64) {
        // The new rate applies only from `now` on. `set_to` is assigned first, because `at` needs
        // the old `set_at` and the old rate.
        self.set_to = self.at(now);
        self.set_at = now;
        self.drift_ppm = ppm;
    }

    /// Moves the monotonic clock ahead at the virtual time `now`.
    pub(super) fn jump(&mut self, now: Duration, by: Duration) {
        // `set_to` is assigned first, because `at` needs the old `set_at`.
        self.set_to = self.at(now) + by;
        self.set_at = now;
    }

    /// Sets the wall-clock time at which the simulation has started.
    pub(super) fn set_start(&mut self, unix_ms: i64) {
        self.start_ms = unix_ms;
        self.shown_wall_ms.store(unix_ms.unsigned_abs(), Ordering::Relaxed);
    }

    pub(super) fn set_wall_skew(&mut self, ms: i64) {
        self.wall_skew_ms = ms;
    }
}

/// The default wall-clock time at the start of a simulation, in milliseconds since the Unix epoch.
/// It is an arbitrary date in November 2023.
pub(super) const WALL_MS: i64 = 1_700_000_000_000;
