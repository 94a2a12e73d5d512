//! The clocks of hosts and their handles. Within `driver`, only this file takes the time of a turn
//! from the system.
//!
//! The *caller's clock* is the source of those times. Its *lag* is the time by which it is behind
//! the machine's monotonic clock, and its *lead* the time that it has gained.

use std::{
    mem,
    sync::Arc,
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;
use slog::Logger;

use crate::{
    base::time::Now,
    sys::{
        platform::system::monotonic,
        task::{Clock, Pauses},
    },
};

/// The system's monotonic and wall clocks, used for ticks and by client handles.
///
/// On Linux, macOS and Windows, the monotonic clock advances while the machine is suspended. After
/// a resume, a handle thus knows immediately that its lease has expired. The cluster's clock counts
/// at most two election timeouts of such a pause, so it does not get ahead of the handle's.
///
/// No monotonic clock counts the time for which a virtual machine was paused. Handles treat a
/// forward jump of the wall clock as such a pause: a holder whose lease may have expired in it is
/// `Suspended` until the next renewal. A pause is undetectable until the wall clock is corrected.
/// Until then, only fencing tokens protect against the writes of a stale holder.
///
/// ```
/// let clock = quorate::driver::SystemClock::start();
/// assert!(clock.now().mono <= clock.now().mono);
/// ```
#[derive(Clone, Copy, Debug)]
pub struct SystemClock {
    /// The system's monotonic time at the creation of this clock.
    start: Duration,
    /// The reading of this clock at `start`.
    origin: Duration,
}

impl SystemClock {
    /// Creates a clock whose monotonic time starts at zero.
    pub fn start() -> Self {
        Self { start: monotonic(), origin: Duration::ZERO }
    }

    /// Returns the monotonic time since the start, and the wall-clock time.
    pub fn now(&self) -> Now {
        let mono = monotonic();
        let wall = wall();
        // If the thread was descheduled between the two readings, the delay would look like a jump
        // of the wall clock. Only a delay well below `JUMP_MIN` is harmless.
        if monotonic().saturating_sub(mono) < JUMP_MIN / 2 {
            WALL_CLOCK.lock().compare(mono, wall);
        }
        let wall_ms = u64::try_from(wall.as_millis()).unwrap_or(u64::MAX);
        Now { mono: self.reading(mono), wall_ms }
    }

    /// Returns the monotonic clock in the form that client handles use.
    pub fn handle(&self) -> Clock {
        let clock = *self;
        Clock::new(move || clock.reading(monotonic()))
            .with_pauses(move |at| clock.paused_since(at))
            .with_wall(wall)
    }

    /// Converts a monotonic time of the system to a reading of this clock.
    fn reading(&self, monotonic: Duration) -> Duration {
        monotonic.saturating_sub(self.start).saturating_add(self.origin)
    }

    /// Returns the total length of the pauses that were detected since the reading `moment`.
    fn paused_since(&self, moment: Duration) -> Duration {
        // Reading the clocks is what detects a pause.
        self.now();
        let moment = self.start.saturating_add(moment).saturating_sub(self.origin);
        WALL_CLOCK.lock().pauses.since(moment)
    }
}

/// The handles' clock of a host whose caller supplies the time.
///
/// The origin of the caller's readings is arbitrary, so this clock reads zero until the first turn.
/// From then on it is never behind the time of a turn, and it advances with the machine's clock, so
/// a lease also runs out while the host is not turned.
///
/// If the caller's clock falls behind, the host runs on this one instead (docs/embedding.md, "The
/// clock"). This clock is never set back, so the lost time counts against every earlier lease. A
/// caller's clock that runs fast is not corrected, because a test may pass virtual time, which
/// runs at any speed. It is only [detected](Self::take_is_fast).
#[derive(Debug)]
pub(super) struct TurnClock {
    /// `None` until the first turn.
    clock: Arc<Mutex<Option<SystemClock>>>,
    logger: Logger,
    /// The lag in the last warning, or a smaller one that was seen since.
    reported_lag: Duration,
    /// The earliest time of the next warning about the lag.
    next_report: Duration,
    pace: FastClockDetector,
}

impl TurnClock {
    pub(super) fn new(logger: Logger) -> Self {
        Self {
            clock: Arc::default(),
            logger,
            reported_lag: Duration::ZERO,
            next_report: Duration::ZERO,
            pace: FastClockDetector::new(monotonic()),
        }
    }

    pub(super) fn set_logger(&mut self, logger: Logger) {
        self.logger = logger;
    }

    /// Advances the clock to the caller's reading `now`, if it is behind. Returns the time to add
    /// to `now` for this turn. The sum is never ahead of this clock.
    pub(super) fn align(&mut self, now: Duration) -> Duration {
        let mut clock = self.clock.lock();
        let start = monotonic();
        let lag = clock.and_then(|clock| clock.reading(start).checked_sub(now));
        let mut gain = Duration::ZERO;
        if lag.is_none() {
            // This is the first turn, or the caller's clock is ahead: continue from its reading.
            if let Some(earlier) = clock.replace(SystemClock { start, origin: now }) {
                gain = now.saturating_sub(earlier.reading(start));
            }
        }
        drop(clock);
        self.pace.note_turn(start, now, gain);

        // The lag is measured anew for each turn. It may only mean that the caller has read `now`
        // long before this call, and adding that lag to later turns would put them ahead of the
        // machine's clock.
        let lag = lag.filter(|lag| *lag > LAG_IGNORED).unwrap_or_default();
        self.report(lag, now.saturating_add(lag));
        lag
    }

    /// Returns whether the caller's clock has proved to be fast since this last returned `true`.
    pub(super) fn take_is_fast(&mut self) -> bool {
        mem::take(&mut self.pace.is_fast)
    }

    /// Logs a warning if the lag has grown, at most once per [`REPORT_INTERVAL`].
    fn report(&mut self, lag: Duration, now: Duration) {
        // A lag that has shrunk is reported again when it grows.
        self.reported_lag = self.reported_lag.min(lag);
        if lag - self.reported_lag < LAG_REPORTED || now < self.next_report {
            return;
        }
        self.reported_lag = lag;
        self.next_report = now.saturating_add(REPORT_INTERVAL);
        slog::warn!(
            self.logger,
            "the time passed to `Host::turn` has fallen behind this machine's clock by {:?}, as \
             after a suspend; the host follows the machine's clock, and the lost time counts \
             against earlier leases: pass `Host::now`, or use `HostBuilder::simulated` for virtual \
             time",
            lag
        );
    }

    /// Returns a clock that continues this one, and needs no further alignment.
    pub(super) fn into_system(self) -> SystemClock {
        *self.clock.lock().get_or_insert_with(SystemClock::start)
    }

    /// Returns this clock in the form that client handles use.
    pub(super) fn handle(&self) -> Clock {
        let for_time = Arc::clone(&self.clock);
        let for_pauses = Arc::clone(&self.clock);
        Clock::new(move || match *for_time.lock() {
            Some(clock) => clock.reading(monotonic()),
            None => Duration::ZERO,
        })
        .with_pauses(move |moment| match *for_pauses.lock() {
            Some(clock) => clock.paused_since(moment),
            None => Duration::ZERO,
        })
        .with_wall(wall)
    }
}

/// A detector of a caller's clock that runs fast (docs/design/run-loop.md, "Fast clocks").
///
/// A correct clock also gains, whenever a reading is fresher than all earlier ones. In total, that
/// is at most the age of any one of those readings at its turn.
#[derive(Debug)]
struct FastClockDetector {
    /// The machine's time at the creation of the host.
    created_at: Duration,
    /// The machine's time at the last turn.
    turned_at: Duration,
    first_reading: Option<Duration>,
    /// The further gain that the age of readings can explain. `None` stands for any gain, until the
    /// caller's clock has advanced beyond its first reading.
    explained: Option<Duration>,
    /// The gain that neither the age of readings nor the allowed drift explains.
    lead: Duration,
    /// The end of the [`BURST_MAX`] that follows the first lead of [`LAG_REPORTED`].
    burst_end: Option<Duration>,
    is_fast: bool,
}

impl FastClockDetector {
    fn new(created_at: Duration) -> Self {
        Self {
            created_at,
            turned_at: created_at,
            first_reading: None,
            explained: None,
            lead: Duration::ZERO,
            burst_end: None,
            is_fast: false,
        }
    }

    /// Records a turn at the machine's time `at`, whose `reading` has made a `gain`.
    fn note_turn(&mut self, at: Duration, reading: Duration, gain: Duration) {
        let passed = at.saturating_sub(mem::replace(&mut self.turned_at, at));
        let Some(explained) = &mut self.explained else {
            // The first reading may have any age, and be passed to many turns. A loop takes its
            // second one after a turn, so that one is no older than the host.
            if reading > *self.first_reading.get_or_insert(reading) {
                self.explained = Some(at.saturating_sub(self.created_at));
            }
            return;
        };
        let unexplained = gain.saturating_sub(*explained);
        *explained = explained.saturating_sub(gain);
        if self.burst_end.is_some_and(|end| at < end) {
            return;
        }

        self.lead = add_gain(self.lead, unexplained, passed);
        if self.lead < LAG_REPORTED {
            return;
        }
        self.lead = Duration::ZERO;
        if self.burst_end.is_some() {
            self.is_fast = true;
        } else {
            // A timer that is older than the host may be delivering the ticks that it has missed.
            // That happens once, whereas a fast clock goes on gaining.
            self.burst_end = Some(at.saturating_add(BURST_MAX));
        }
    }
}

/// Returns the `lead` of a clock that has made a further `gain` within the time `passed`.
fn add_gain(lead: Duration, gain: Duration, passed: Duration) -> Duration {
    // Leases allow for 1% of drift by default, which must not add up to a report over hours.
    lead.saturating_sub(passed / 100).saturating_add(gain)
}

/// Reads a clock that the application has supplied.
pub(super) fn simulated_now(clock: &Clock) -> Now {
    Now { mono: clock.now(), wall_ms: u64::try_from(clock.wall().as_millis()).unwrap_or(u64::MAX) }
}

/// The largest lag of the caller's clock that is ignored. It may just be the age of the reading.
const LAG_IGNORED: Duration = Duration::from_millis(100);
/// The smallest growth of the lag, or of the lead, that is reported.
const LAG_REPORTED: Duration = Duration::from_secs(1);
/// The time that a loop gets to work through readings that are older than its host.
const BURST_MAX: Duration = Duration::from_secs(3);
/// The shortest time between two warnings about the lag.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// The smallest jump of the wall clock that counts. A smaller one may just be the delay between the
/// readings of the two clocks.
const JUMP_MIN: Duration = Duration::from_millis(100);

/// The detector for the whole process, because a pause affects all of its clocks.
static WALL_CLOCK: Mutex<WallClock> = Mutex::new(WallClock::NEW);

/// A detector of jumps of the wall clock relative to the monotonic clock.
#[derive(Debug)]
struct WallClock {
    /// The last offset of the wall clock from the monotonic clock, in microseconds.
    ahead_us: Option<i128>,
    pauses: Pauses,
}

impl WallClock {
    const NEW: Self = Self { ahead_us: None, pauses: Pauses::NONE };

    /// Compares simultaneous readings of both clocks, and records a forward jump as a pause.
    fn compare(&mut self, mono: Duration, wall: Duration) {
        let ahead_us = wall.as_micros() as i128 - mono.as_micros() as i128;
        let jump_us = ahead_us - *self.ahead_us.get_or_insert(ahead_us);
        // After a small jump the stored offset stays as it is, so that several small jumps add up.
        if jump_us.unsigned_abs() < JUMP_MIN.as_micros() {
            return;
        }
        self.ahead_us = Some(ahead_us);
        // A backward jump is a correction of the wall clock, and no pause.
        if let Ok(jump_us) = u64::try_from(jump_us) {
            self.pauses.add(mono, Duration::from_micros(jump_us));
        }
    }
}

/// Returns the time since the Unix epoch.
#[expect(clippy::disallowed_methods, reason = "the driver is where time comes from")]
fn wall() -> Duration {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_gain_beyond_the_allowed_drift_adds_up() {
        // The clock gains `gain_ms` in each second. The allowed drift of 1% is 10 ms per second.
        let lead_after_an_hour = |gain_ms| {
            let gain = Duration::from_millis(gain_ms);
            (0..3_600).fold(Duration::ZERO, |lead, _| add_gain(lead, gain, Duration::from_secs(1)))
        };
        assert!(lead_after_an_hour(9) < LAG_REPORTED);
        assert!(lead_after_an_hour(11) > LAG_REPORTED);
    }

    /// Returns the time of the first report, for a host that is created at 100 s. Each of the
    /// `turns` has the machine's time and the caller's reading. All are in milliseconds.
    fn first_report(turns: impl IntoIterator<Item = (u64, u64)>) -> Option<u64> {
        let mut pace = FastClockDetector::new(Duration::from_secs(100));
        let mut last: Option<(u64, u64)> = None;
        for (at, reading) in turns {
            let expected = last.map_or(reading, |(last_at, last)| last + at - last_at);
            last = Some((at, reading.max(expected)));
            let gain = Duration::from_millis(reading.saturating_sub(expected));
            pace.note_turn(Duration::from_millis(at), Duration::from_millis(reading), gain);
            if pace.is_fast {
                return Some(at);
            }
        }
        None
    }

    #[test]
    fn stale_readings_of_a_correct_clock_are_not_reported() {
        // The first reading is much older than the host. Each frame is shorter than the last, and
        // makes two turns with the reading from its start.
        let mut turns = vec![(100_000, 0); 2];
        for seconds in (0..20).rev() {
            let (start, _) = turns[turns.len() - 1];
            turns.extend([(start + seconds * 1_000, start); 2]);
        }
        assert_eq!(first_report(turns), None);

        // A minute of missed ticks is worked off at twice the speed of the timer.
        assert_eq!(first_report((0..2_400).map(|n| (160_000 + n * 25, 100_000 + n * 50))), None);
        // The timer is 100 s older than the host, and each of its missed ticks takes 1 ms.
        let burst = (0..4_000).map(|n| ((100_000 + n).max(n * 50), n * 50));
        assert_eq!(first_report(burst), None);
    }

    #[test]
    fn a_clock_that_keeps_gaining_is_reported() {
        let at_speed = |percent: u64| {
            first_report((0..1_000).map(|n| (100_000 + n * 100, n * percent))).map(|at| at / 1_000)
        };
        assert_eq!([100, 101, 110, 200].map(at_speed), [None, None, Some(126), Some(105)]);
    }

    /// The wall clock jumps after a virtual machine was paused, and also when it is corrected.
    #[test]
    fn jumps_of_the_wall_clock_count_as_pauses() {
        let mut clock = WallClock::NEW;
        let second = Duration::from_secs(1);
        let start = 1_700_000_000 * second;
        // Compares readings of the two clocks, with `wall` counted from the arbitrary date `start`.
        // Returns the total length of all pauses, and of those detected after the monotonic time 5
        // s.
        let mut after = |mono, wall| {
            clock.compare(mono, start + wall);
            [clock.pauses.since(Duration::ZERO), clock.pauses.since(5 * second)]
        };
        assert_eq!(after(second, second), [Duration::ZERO; 2]);
        // A jump of 10 ms is below `JUMP_MIN`.
        assert_eq!(after(2 * second, 2 * second + second / 100), [Duration::ZERO; 2]);
        // The wall clock jumps forward by 30 s, which is counted once.
        let first = [30 * second, Duration::ZERO];
        assert_eq!(after(3 * second, 33 * second), first);
        assert_eq!(after(4 * second, 34 * second), first);
        // The wall clock is set back, which undoes no pause. It then jumps forward by 4 s.
        assert_eq!(after(5 * second, 5 * second), first, "it was put back");
        assert_eq!(after(6 * second, 10 * second), [34 * second, 4 * second]);
    }
}
