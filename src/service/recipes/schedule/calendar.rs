//! The due times of a schedule, and its options.

use std::{
    fmt,
    ops::RangeInclusive,
    sync::Arc,
    time::{Duration, SystemTime},
};

use super::{ScheduleEntry, TIME_MAX, as_millis, millis_rounded_up, system_time, unix_ms};
use crate::{
    client::{Error, state::services::JOB_GRACE},
    sys::task::guarded,
};

/// The due times of a [periodic job](crate::Service::schedule), and the handling of runs that are
/// late or interrupted.
///
/// By default each time is run at least once, however late. Times are wall-clock times, rounded up
/// to whole milliseconds. The [manual](crate::manual::schedules) has a complete nightly job.
///
/// ```
/// use std::time::Duration;
/// use quorate::service::Schedule;
/// let minute = Duration::from_secs(60);
/// let reminders = Schedule::every(minute)
///     .at_most_once()
///     .max_delay(5 * minute)
///     .on_loss(|entry| eprintln!("no reminders: {entry}"));
/// ```
#[derive(Clone)]
#[must_use]
pub struct Schedule {
    times: Times,
    offset_ms: u64,
    pub(super) is_at_most_once: bool,
    pub(super) max_delay: Duration,
    pub(super) notice: Duration,
    pub(super) look_back: Duration,
    pub(super) on_loss: Option<Arc<LossReport>>,
}

/// The source of the due times, before the offset is added.
#[derive(Clone)]
enum Times {
    Every(Duration),
    /// A function that returns the first due time after its argument, or `None` if there is none.
    Custom(Arc<dyn Fn(SystemTime) -> Option<SystemTime> + Send + Sync>),
}

type LossReport = dyn Fn(&ScheduleEntry) + Send + Sync;

/// # Choosing the times
impl Schedule {
    /// Creates a schedule of the multiples of `interval` since the Unix epoch. An interval of one
    /// hour is thus due on the hour, and one of a day at midnight UTC.
    pub fn every(interval: Duration) -> Self {
        Self::of(Times::Every(interval))
    }

    /// Creates a schedule from a function that returns the first due time after its argument. For
    /// times that end, use [`from_fn`](Self::from_fn).
    ///
    /// The function is called several times for each run, also for earlier and later times. If its
    /// answers change, the due time that the schedule is waiting for stays in force, and the new
    /// answers apply after that time.
    ///
    /// Some calendar libraries return a past time during the hour that occurs twice in autumn. If
    /// an answer is not after its argument, the function is therefore asked again, with arguments
    /// up to two hours later. If none of those answers is after its argument either,
    /// `Service::schedule` fails with [`Error::InvalidArgument`].
    pub fn new(next: impl Fn(SystemTime) -> SystemTime + Send + Sync + 'static) -> Self {
        Self::from_fn(move |after| Some(next(after)))
    }

    /// Like [`new`](Self::new), for a function that returns `None` after its last time.
    ///
    /// The last time is run even if it has passed during a restart. The call of
    /// [`schedule`](crate::Service::schedule) then stays pending, so that it does not end other
    /// jobs in the same `select!`. If the function later yields more times, the schedule continues
    /// with the first one after its last run.
    ///
    /// ```
    /// use std::time::{Duration, SystemTime};
    /// use quorate::service::Schedule;
    /// let launch = SystemTime::UNIX_EPOCH + Duration::from_secs(1_900_000_000);
    /// let once = Schedule::from_fn(move |after| if after < launch { Some(launch) } else { None });
    /// assert_eq!(once.next_after(SystemTime::UNIX_EPOCH), Some(launch));
    /// assert_eq!(once.next_after(launch), None);
    /// ```
    pub fn from_fn(
        next: impl Fn(SystemTime) -> Option<SystemTime> + Send + Sync + 'static,
    ) -> Self {
        Self::of(Times::Custom(Arc::new(next)))
    }

    /// Makes every due time later by `offset`, which replaces any earlier offset. The job gets the
    /// shifted time.
    ///
    /// ```
    /// use std::time::{Duration, SystemTime};
    /// use quorate::service::Schedule;
    /// let hour = Duration::from_secs(3_600);
    /// let at_3_utc = Schedule::every(24 * hour).offset(3 * hour);
    /// let midnight = SystemTime::UNIX_EPOCH + 20_000 * 24 * hour;
    /// assert_eq!(at_3_utc.next_after(midnight), Some(midnight + 3 * hour));
    /// ```
    pub fn offset(self, offset: Duration) -> Self {
        Self { offset_ms: millis_rounded_up(offset), ..self }
    }

    /// Returns the first due time after `time`. It reads no clock and needs no cluster, so use it
    /// to test a calendar.
    ///
    /// Returns `None` if the times have ended, which they do at the latest with the year 9999. It
    /// also does so for a schedule with which `Service::schedule` would fail, such as an interval
    /// of zero.
    pub fn next_after(&self, time: SystemTime) -> Option<SystemTime> {
        self.next(unix_ms(time)).ok().flatten().map(system_time)
    }
}

/// # Late and interrupted runs
impl Schedule {
    /// Records each run after it has returned, so that an interrupted run is repeated. This is the
    /// default.
    pub fn at_least_once(self) -> Self {
        Self { is_at_most_once: false, ..self }
    }

    /// Records each run before it starts, so that an interrupted run is not repeated. If the
    /// instance that leads the schedule fails after recording it and before the start, that time is
    /// not run at all. Both cases are reported as a [loss](Self::on_loss).
    ///
    /// A restore, a rescue or a new cluster with an [empty
    /// tree](crate::manual::schedules#a-lost-tree) may lack the progress of its schedules. The
    /// first instance that leads the schedule afterwards skips all overdue times, and reports their
    /// outcome as unknown. Later times run as usual.
    pub fn at_most_once(self) -> Self {
        Self { is_at_most_once: true, ..self }
    }

    /// Skips the times that are overdue by more than `delay`, instead of catching up with all of
    /// them after a long outage. They are reported as a [loss](Self::on_loss). A run may have to be
    /// recorded before it starts. A time that was chosen within `delay` therefore gets a margin of
    /// one second, plus the time of two writes, in which its run may still start.
    ///
    /// The limit also applies to further attempts at a time that has failed.
    pub fn max_delay(self, delay: Duration) -> Self {
        Self { max_delay: delay, ..self }
    }

    /// Makes a schedule start this long ago if the cluster has no record of its runs. Default:
    /// zero. It is limited to a year.
    ///
    /// This applies at the first deployment of the schedule, and after the loss of all members if
    /// the anchor has kept [no position](crate::manual::schedules#a-lost-tree) for it. An
    /// at-least-once schedule then runs the times of that period, as far as
    /// [`max_delay`](Self::max_delay) allows, **even if they have run before**. An at-most-once
    /// schedule reports them as [unknown](super::ScheduleOutcome::Unknown).
    ///
    /// ```
    /// use std::time::Duration;
    /// use quorate::service::Schedule;
    /// let hour = Duration::from_secs(3_600);
    /// // A first deployment before 06:00 UTC makes the run of midnight.
    /// let nightly = Schedule::every(24 * hour).look_back(6 * hour);
    /// ```
    ///
    /// # Without a position
    ///
    /// A schedule that no instance runs gives up its place in the anchor when another needs it, and
    /// `Health::warnings` reports schedules without a place. Deleting the anchor's record between
    /// two clusters loses all positions.
    ///
    /// Such a schedule starts anew, without its pause or its overdue times. It reports the times
    /// between the two clusters as unknown, even any that ran. If it first starts more than
    /// five minutes<!--=time::RESTART_MAX--> after the new cluster, it counts as a new schedule and
    /// reports nothing.
    ///
    /// To remove a position, delete the schedule's own path with `Service::delete_tree` or `quorate
    /// rm -r`, even if that path does not exist in the new tree. A path above it is not enough if
    /// the anchor's record was full, or was last written by 0.8. You need `DELETE` on the nearest
    /// znode that exists. Like a pause, the deletion reaches the anchor within seconds, or with a
    /// shutdown.
    pub fn look_back(self, period: Duration) -> Self {
        Self { look_back: period.min(LOOK_BACK_MAX), ..self }
    }

    /// Sets the time that a run gets to finish when its instance shuts down, is drained or cannot
    /// write. Default: 5 s. It is limited to a year.
    ///
    /// The locks that the run takes from the same service get the same time. All other jobs still
    /// get 5 s. When a member stops, only the service of the schedule waits for the run, and the
    /// member's other services close. A run that wants to finish must not look at its
    /// [notice](crate::service::Term::is_stopping), because a run that has seen a notice counts as
    /// interrupted, even if it then completes its work.
    ///
    /// A [shutdown](crate::manual::schedules#time-to-finish) can take this much longer, so raise
    /// the grace period of the process too.
    #[doc(alias = "grace", alias = "graceful")]
    pub fn notice(self, notice: Duration) -> Self {
        Self { notice: notice.min(NOTICE_MAX), ..self }
    }

    /// Calls `report` for due times, and for requested runs, whose outcome is not
    /// [`Done`](super::ScheduleOutcome::Done). That includes the times of a pause.
    ///
    /// The instance that leads the schedule makes the call, so give all instances the same
    /// function. It must not block. Each loss is reported at least once: a crash can repeat a
    /// report, or leave it to the next instance that leads.
    ///
    /// Losses are also logged, and counted in `quorate_schedule_losses_total`.
    #[doc(alias = "misfire", alias = "missed")]
    pub fn on_loss(self, report: impl Fn(&ScheduleEntry) + Send + Sync + 'static) -> Self {
        Self { on_loss: Some(Arc::new(report)), ..self }
    }
}

impl Schedule {
    fn of(times: Times) -> Self {
        Self {
            times,
            offset_ms: 0,
            is_at_most_once: false,
            max_delay: Duration::MAX,
            notice: JOB_GRACE,
            look_back: Duration::ZERO,
            on_loss: None,
        }
    }

    /// Returns the first due time after `after`, or `None` if the times have ended.
    pub(super) fn next(&self, after: u64) -> Result<Option<u64>, Error> {
        if after >= TIME_MAX {
            return Ok(None);
        }
        // The source knows nothing of the offset, so take it off the question, and add it to the
        // answer.
        let unshifted = after.saturating_sub(self.offset_ms);
        let due = match &self.times {
            Times::Every(interval) => {
                let ms = as_millis(*interval);
                if ms == 0 {
                    let interval = format!("{interval:?}");
                    return Err(Error::invalid("interval", interval, "at least 1 ms"));
                }
                Some((unshifted / ms + 1).saturating_mul(ms))
            }
            Times::Custom(next) => ask_for_later_time(&**next, unshifted)?,
        };
        let shifted = due.map(|due| due.saturating_add(self.offset_ms));
        Ok(shifted.filter(|due| *due <= TIME_MAX))
    }

    /// Like [`next`](Self::next), but treats an error or a panic as the end of the times. Use it to
    /// look ahead: a function may fail after its last time, which must not prevent that last run.
    pub(super) fn peek(&self, after: u64) -> Option<u64> {
        let mut due = None;
        // `guarded` catches a panic, which leaves `due` as it is.
        guarded(|| due = self.next(after).ok().flatten());
        due
    }

    /// Returns the first and the last due time that are after `after`, and not after `until`.
    pub(super) fn times_between(&self, after: u64, until: u64) -> Option<RangeInclusive<u64>> {
        let first = self.peek(after).filter(|due| *due <= until)?;
        // An outage may span millions of times, so the last one is found by bisection. `last` is
        // always a due time, and the wanted time lies in `last..=end`.
        let mut last = first;
        let mut end = until.min(TIME_MAX);
        while last < end {
            let middle = last + (end - last) / 2;
            match self.peek(middle) {
                Some(due) if due <= end => last = due,
                Some(_) | None => end = middle,
            }
        }
        Some(first..=last)
    }
}

impl fmt::Debug for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("Schedule");
        if let Times::Every(interval) = &self.times {
            debug.field("every", interval);
        }
        debug.field("at_most_once", &self.is_at_most_once).finish_non_exhaustive()
    }
}

/// Returns the first answer of `next` that is after its argument, for arguments from `after` on.
fn ask_for_later_time(
    next: &dyn Fn(SystemTime) -> Option<SystemTime>,
    after: u64,
) -> Result<Option<u64>, Error> {
    // The function is asked at these distances from `after`. One of 1 ms is for a function that
    // returns its argument if that is a due time. The minutes are for one that returns past times
    // during the hour that occurs twice in autumn.
    let distances =
        [0, 1].into_iter().chain((1..=REPEATED_MINUTES_MAX).map(|minutes| minutes * 60_000));
    let mut first_answer = None;
    for distance in distances {
        let argument = after + distance;
        let Some(answer) = next(system_time(argument)) else { return Ok(None) };
        // If the answer were rounded down, the next call would pass an argument just before that
        // answer, and get the same due time again.
        let since_epoch = answer.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let due = millis_rounded_up(since_epoch);
        if due > argument {
            return Ok(Some(due));
        }
        first_answer.get_or_insert(due);
    }
    let due = first_answer.expect("the function was asked");
    Err(Error::invalid("due time", due, format!("later than {after}, in ms since the Unix epoch")))
}

/// The longest period that occurs twice. No time zone sets its clocks back by more than this.
const REPEATED_MINUTES_MAX: u64 = 120;
/// A year, which is enough for the last run of a yearly job.
const LOOK_BACK_MAX: Duration = Duration::from_secs(366 * 86_400);
/// A year, which keeps the deadlines that are computed from a notice from overflowing.
const NOTICE_MAX: Duration = Duration::from_secs(366 * 86_400);

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);
    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn an_offset_shifts_intervals_and_functions() {
        let hourly = Schedule::new(|after| system_time((unix_ms(after) / HOUR_MS + 1) * HOUR_MS));
        for schedule in [Schedule::every(HOUR), hourly] {
            // The second offset replaces the first.
            let shifted = schedule.offset(HOUR).offset(HOUR / 4);
            let due = 10 * HOUR_MS + HOUR_MS / 4;
            assert_eq!(shifted.next(due - 1), Ok(Some(due)));
            assert_eq!(shifted.next(due), Ok(Some(due + HOUR_MS)));
            assert_eq!(shifted.offset(Duration::MAX).next(due), Ok(None));
        }
    }

    #[test]
    fn a_time_with_microseconds_is_rounded_up_and_is_followed_by_the_next() {
        // The times are 250.417 ms after each whole second, which rounds up to 251 ms.
        let start = SystemTime::UNIX_EPOCH + Duration::from_micros(250_417);
        let schedule = Schedule::new(move |after| {
            start + Duration::from_secs(after.duration_since(start).unwrap().as_secs() + 1)
        });
        assert_eq!(schedule.next(1_000), Ok(Some(1_251)));
        assert_eq!(schedule.next(1_251), Ok(Some(2_251)));
    }

    #[test]
    fn a_function_that_returns_past_times_is_asked_again_for_two_hours() {
        // The function answers with the past time 5 until it is asked at `end` or later. It is
        // first asked at one hour, so three hours is its last argument.
        let stuck_until = |end: u64| {
            Schedule::new(move |after| {
                system_time(if unix_ms(after) < end { 5 } else { 24 * HOUR_MS })
            })
        };
        assert_eq!(stuck_until(3 * HOUR_MS).next(HOUR_MS), Ok(Some(24 * HOUR_MS)));
        let backwards = Schedule::new(|after| after - Duration::from_secs(1));
        for invalid in [stuck_until(3 * HOUR_MS + 1), backwards, Schedule::every(Duration::ZERO)] {
            assert!(matches!(invalid.next(HOUR_MS), Err(Error::InvalidArgument { .. })));
            assert_eq!(invalid.next_after(system_time(HOUR_MS)), None);
        }
        // This function returns its argument if that is a due time.
        let inclusive = Schedule::new(|after| system_time(unix_ms(after).next_multiple_of(1_000)));
        assert_eq!(inclusive.next(1_000), Ok(Some(2_000)));
    }

    #[test]
    fn the_times_in_a_period_are_bounded_by_due_times() {
        let hourly = Schedule::every(HOUR);
        assert_eq!(hourly.times_between(HOUR_MS, 2 * HOUR_MS - 1), None);
        assert_eq!(hourly.times_between(HOUR_MS, 2 * HOUR_MS), Some(2 * HOUR_MS..=2 * HOUR_MS));
        assert_eq!(hourly.times_between(1, 999 * HOUR_MS - 1), Some(HOUR_MS..=998 * HOUR_MS));
        // `TIME_MAX` is one millisecond before a whole hour.
        assert_eq!(hourly.times_between(1, u64::MAX), Some(HOUR_MS..=TIME_MAX + 1 - HOUR_MS));
    }

    #[test]
    fn the_times_end_with_the_year_9999() {
        let frequent = Schedule::every(Duration::from_millis(1));
        assert_eq!(frequent.next(TIME_MAX - 1), Ok(Some(TIME_MAX)));
        assert_eq!(frequent.times_between(4, 9), Some(5..=9));
        // A function is not asked for a later time, which a `SystemTime` may not be able to hold.
        let failing = Schedule::new(|after| panic!("asked for a time after {after:?}"));
        for after in [TIME_MAX, u64::MAX] {
            assert_eq!(failing.next(after), Ok(None));
        }
    }

    #[test]
    fn a_notice_is_limited_to_a_year() {
        assert_eq!(Schedule::every(HOUR).notice(HOUR).notice, HOUR);
        assert_eq!(Schedule::every(HOUR).notice(Duration::MAX).notice, 366 * 24 * HOUR);
    }
}
