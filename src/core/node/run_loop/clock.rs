//! The node's clock, which only the driver advances, and the time that counts against leases
//! (docs/design/sessions.md, "Slow loops").
//!
//! The loop of a bare node may call `tick` too often or with a wrong time. A `Host` schedules the
//! ticks itself, and also reports when its input has arrived.
//!
//! Until the time has changed once, every call of `tick` counts, because the tests of applications
//! may pass a constant time. A time that stands still causes only a warning, because a busy loop on
//! a coarse clock also passes the same time repeatedly.
//!
//! A tick may be early by one interval, so that a timer with jitter loses none. The node is still
//! never more than one tick ahead of an exact timer.

use std::time::Duration;

use crate::{
    base::{
        config::Config,
        mutant::Mutant,
        time::{Now, as_micros},
    },
    core::node::{Ended, Mistake, Misuse, Node},
};

/// The time as a node knows it.
#[derive(Debug)]
pub(in crate::core::node) struct NodeClock {
    /// The time that the driver last reported. Invariant: `mono` never decreases. Asserted in
    /// `Node::tick`.
    pub(in crate::core::node) now: Now,
    /// The number of ticks so far. Timeouts are measured in ticks.
    pub(in crate::core::node) tick: u64,
    /// The last log index at the latest tick. An idle host may defer ticks, but not the first one
    /// after a new entry, which may have renewed a lease (see `idle_ticks`).
    pub(in crate::core::node) last_index: u64,
    /// The time up to which elapsed time has been counted against leases. A host keeps it within
    /// one tick of the arrival of any input, so it can be later than `now`.
    pub(in crate::core::node) counted_until: Duration,
}

/// The limit on the rate of a bare node's ticks (docs/design/run-loop.md, "Early ticks").
#[derive(Debug, Default)]
pub(in crate::core::node) struct TickSchedule {
    /// The time of the last call of `tick` on a node that was not blocked.
    last_call: Option<Duration>,
    /// Whether any two calls have had different times. Until then, every call counts as a tick.
    has_moved: bool,
    /// The number of calls in a row that have had the same time as the previous one.
    repeats: u64,
    /// The earliest time at which a call counts as the next tick.
    earliest: Duration,
    /// The time of the last call of `tick`, even if the node was blocked.
    latest: Duration,
    /// The tick that waits until the node is drained.
    postponed: Option<Now>,
    /// The time from which a tick causes a batch, even an empty one.
    batch_due_at: Option<Duration>,
    /// Whether that time has come.
    pub(in crate::core::node) owes_batch: bool,
}

impl TickSchedule {
    /// Records a call of `tick`, and returns whether it is too early to count.
    fn is_early(&mut self, now: Duration) -> bool {
        let last_call = self.last_call.replace(now).unwrap_or(now);
        self.has_moved |= now != last_call;
        self.repeats = if now == last_call { self.repeats + 1 } else { 0 };
        // A clock that was set back must not stop the node until it has caught up.
        if now < last_call {
            self.earliest = now;
        }
        now < self.earliest
    }

    /// Records a tick that counts.
    pub(in crate::core::node) fn count(&mut self, now: Duration, tick_interval: Duration) {
        // A caller may always pass the same time, and rely on each call counting as a tick.
        if !self.has_moved {
            return;
        }
        // A tick that is late by less than an interval does not delay the next one, so a timer with
        // jitter loses none.
        self.earliest = self.earliest.saturating_add(tick_interval).max(now);
    }

    pub(in crate::core::node) fn has_moved(&self) -> bool {
        self.has_moved
    }

    /// Returns whether the time has never advanced, or not for [`REPEATS_MAX`] calls.
    pub(in crate::core::node) fn stands_still(&self) -> bool {
        !self.has_moved || self.repeats >= REPEATS_MAX
    }
}

/// The number of calls with the same time after which a clock counts as stopped. A bare node has no
/// other clock to compare it with. A loop that ticks at the default interval gets there in 50 s.
const REPEATS_MAX: u64 = 1_000;

impl NodeClock {
    /// Returns the number of ticks that were due between the last one and the one at `now`.
    pub(in crate::core::node) fn missed_ticks(&self, now: Now, tick_interval: Duration) -> u64 {
        let passed = now.mono.saturating_sub(self.now.mono);
        // The tick at `now` is one of those that were due, and is not missed.
        (as_micros(passed) / as_micros(tick_interval)).saturating_sub(1)
    }

    /// Advances by one tick. The monotonic time stands still if the caller's clock has gone back.
    pub(in crate::core::node) fn advance(&mut self, now: Now) {
        self.now = Now { mono: now.mono.max(self.now.mono), wall_ms: now.wall_ms };
        self.tick += 1;
    }
}

impl Config {
    /// Returns the longest gap between two ticks that is attributed to a slow loop. A longer gap is
    /// treated as a pause of the process, of which only this much counts against leases.
    ///
    /// Election timeouts are randomized up to twice the configured one. A leader that exceeds this
    /// limit may therefore have been replaced.
    pub(crate) fn turn_time_max(&self) -> Duration {
        self.election_timeout().saturating_mul(2)
    }
}

impl Node {
    /// Advances the node's clock. Call this on every pass of the loop, before draining
    /// [`ready`](Self::ready), and at the latest after the [`timeout`](Self::timeout).
    ///
    /// A call before the next tick is due does not count as a tick, and shortens no timeout. If the
    /// node has input, the tick takes place at the end of the drain. [`Now::mono`] must advance
    /// from one call to the next, also in a test, so do not round it; see [`Mistake::FrozenClock`].
    ///
    /// A loop that was delayed calls this once, and does not replay the missed ticks. Raft's timers
    /// make up for them, unless the gap is so long that the process was probably paused. Leases age
    /// by at most one tick interval per call, because a renewal may have arrived at the very end of
    /// the gap. A slow loop therefore makes them expire late. A [`Host`](crate::driver::Host) knows
    /// when its input has arrived, and counts up to two election timeouts of the gap.
    ///
    /// Keep ticking a node that [is blocked](Self::is_blocked). Raft's time then stands still, but
    /// calls time out, and the loss of a lock is reported.
    ///
    /// # Errors
    ///
    /// Returns [`Misuse::TokenDropped`] if the token of a write was dropped.
    pub fn tick(&mut self, now: Now) -> Result<(), Misuse> {
        let schedule = &mut self.tick_schedule;
        schedule.owes_batch |= schedule.batch_due_at.take_if(|at| now.mono >= *at).is_some();
        schedule.latest = now.mono;
        match self.begin_tick(now) {
            Err(Misuse::WriteOut) => return Ok(()),
            result => result?,
        }
        if self.tick_schedule.is_early(now.mono) {
            // Timeouts are measured in ticks, so an early tick would shorten all of them.
            self.handle_early_tick(now.mono);
        } else if self.needs_drain() {
            // The time counts now, or it would also count against a renewal that arrives between
            // this call and the tick.
            self.count_time(now.mono);
            self.tick_schedule.postponed = Some(now);
        } else {
            self.tick_schedule.postponed = None;
            self.run_tick(now);
        }
        Ok(())
    }

    /// Runs the tick that has waited for the end of a drain. Returns whether there was one.
    pub(in crate::core::node) fn run_postponed_tick(&mut self) -> bool {
        if self.is_blocked() {
            return false;
        }
        let Some(now) = self.tick_schedule.postponed.take() else { return false };
        self.run_tick(now);
        true
    }

    /// Returns how long the loop may sleep after `now`, unless a message arrives or it has a call
    /// to make. That is zero if the node has work.
    ///
    /// # Errors
    ///
    /// Returns the cause if the node has stopped for good, once its last batch has been taken.
    #[doc(alias("poll_timeout", "next_tick", "has_ready"))]
    pub fn timeout(&self, now: Now) -> Result<Duration, Ended> {
        let calls = self.calls.as_ref();
        let has_input = self.needs_drain() || self.has_more();
        if (has_input && !self.is_blocked()) || calls.is_some_and(|calls| calls.has_events()) {
            return Ok(Duration::ZERO);
        }
        if let Some(ended) = &self.ended {
            return Err(ended.clone());
        }
        let interval = self.config.tick_interval;
        let earliest = self.tick_schedule.earliest;
        let next_tick = if self.is_blocked() {
            now.mono.saturating_add(interval)
        } else if earliest > self.clock.now.mono {
            earliest
        } else {
            // Another tick would count at once, as after the first, but the node needs none.
            self.clock.now.mono.saturating_add(interval)
        };
        let next_loss = calls.map_or(Duration::MAX, |calls| calls.next_loss());
        Ok(next_tick.min(next_loss).saturating_sub(now.mono).min(interval * 2))
    }

    /// Makes the first tick after `delay` cause a batch, so that the loop calls the storage even if
    /// the node writes nothing. An earlier request stays.
    #[cfg(feature = "wal")]
    pub(crate) fn request_batch(&mut self, delay: Duration) {
        let at = self.latest_time().saturating_add(delay);
        let due_at = self.tick_schedule.batch_due_at.get_or_insert(at);
        *due_at = at.min(*due_at);
    }

    /// Returns the time of the last call of `tick`, whether or not it has counted.
    #[cfg(feature = "wal")]
    pub(crate) fn latest_time(&self) -> Duration {
        self.tick_schedule.latest
    }

    /// Reports that all input since the last tick had arrived by `time`. A host calls this before
    /// it drains that input, so that no lease begins earlier than its request.
    #[cfg(feature = "driver")]
    pub(crate) fn input_arrived_by(&mut self, time: Duration) {
        // The deadline of every lease has a margin of one tick, so `counted_until` may lag by that
        // much.
        if time > self.clock.counted_until.saturating_add(self.config.tick_interval) {
            self.count_time(time);
        }
    }

    /// See [`Config::turn_time_max`].
    #[cfg(feature = "sim")]
    pub(crate) fn turn_time_max(&self) -> Duration {
        self.config.turn_time_max()
    }

    /// Handles a call of `tick` that is too early to count as one.
    fn handle_early_tick(&mut self, now: Duration) {
        // On a bare node, each call counts at most one interval against leases, but the gap between
        // two accepted ticks may be longer. The early calls therefore count their time too.
        self.count_time(now);
        if self.tick_schedule.repeats >= REPEATS_MAX {
            self.report_mistake(Mistake::FrozenClock);
        }
    }

    /// Lets the time until `now` count against leases, if this member leads.
    pub(in crate::core::node) fn count_time(&mut self, now: Duration) {
        let passed = now.saturating_sub(self.clock.counted_until);
        self.clock.counted_until += passed;

        // The caller of a bare node does not report when its input has arrived. A renewal may have
        // arrived at the very end of a long gap, so counting all of the gap would end that lease
        // early.
        let knows_arrival = self.is_hosted && !Mutant::CountsOneTick.active();
        let counted_max =
            if knows_arrival { self.config.turn_time_max() } else { self.config.tick_interval };
        let counted = passed.min(counted_max);
        if let Some(leadership) = &mut self.leadership {
            leadership.elapse(as_micros(counted), &self.config);
        }
    }
}
