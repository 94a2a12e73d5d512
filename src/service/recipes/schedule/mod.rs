//! A periodic job for the whole fleet.
//!
//! The leader of an election runs the job, and records each due time in a znode. Its successor
//! continues from that record, so a time that falls into an election is run late, not skipped.

mod attempts;
mod candidates;
mod clock;
mod history;
mod leader;
mod record;

use std::{
    fmt,
    future::ready,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;

pub use self::record::upcoming_times;
use self::{
    candidates::Candidates,
    clock::Clock,
    leader::{Controls, Leader},
};
use futures_lite::future::or;
use futures_util::{FutureExt, future::try_join};

use super::{check_range, definition::Definition};
use crate::{
    client::Error,
    op::OpError,
    path::Path,
    service::{
        Operation, Service, Term,
        failure::Supervisor,
        job::{JobGuard, acquire_while_fit, check_released, run_while_held},
        meter::Meter,
        operating::{SCHEDULE_MARKER, SchedulePaths},
        parse_path,
        recovery::Recovery,
        reporter::Role,
    },
    task::{guarded, unless},
};

/// # Scheduled jobs
impl Service {
    /// Runs `job` at each time of `schedule`, on one of the instances that make this call.
    ///
    /// Runs never overlap, and follow the order of their due times. A time that passes during an
    /// election, an outage or a long run is run late. The schedule starts with the first call in
    /// the cluster.
    ///
    /// The job gets its due time, which identifies the run to other systems, and a [`Term`] that
    /// ends with the run. It is cloned for each run, and is dropped as in [`lead`](Self::lead) if
    /// the leadership is lost. A run counts as done when the job returns. Instances take turns: one
    /// that has led for 5 s hands over after a run.
    ///
    /// A job that panics or [fails](Term::fail) ends the call. Another instance then repeats the
    /// run, and may fail too. A [failure policy](Self::with_failure_policy) prevents that, and can
    /// limit the time of a run.
    ///
    /// A [shutdown](Self::close) starts no new run, and gives the current one
    /// [notice](Term::stopping) and 5 s. So does an instance that cannot write. A job that has seen
    /// its notice counts as interrupted, even if it then finishes its work.
    ///
    /// An operator can [pause the schedule or request a run](crate::manual::on_call#schedules).
    /// Such a run has the time of the request, and gets one attempt.
    ///
    /// # Changing the times
    ///
    /// New times apply from the moment at which an instance that has them takes over. Times of the
    /// old schedule that are overdue then are still run, up to 16 of them.
    ///
    /// # Wrong clocks
    ///
    /// A new leader, and one whose clock steps, compares its clock with those of the other
    /// instances, and runs by the time on which most agree within 10 s. If that is over a minute
    /// away from the record, as after an outage, it first waits 4 s for a glitch to pass. A record
    /// in the future is set back, unless that could repeat an at-most-once run, or no second
    /// machine confirms the time.
    ///
    /// A schedule that began on a clock that was behind skips to its true start, and counts that in
    /// `quorate_schedule_clock_skips_total`. A single clock that is ahead by up to a year looks
    /// like an outage, so an at-least-once schedule then catches up. Use [`Schedule::max_delay`] to
    /// limit that.
    ///
    /// # Errors
    ///
    /// The call only ends with an error. It fails with [`Error::InvalidArgument`] if the schedule
    /// does not advance, or its policy allows no attempt or no time. It fails with
    /// [`Error::Conflict`] if the path has another use, or the last run is more than an hour ahead
    /// and cannot be set back. Otherwise it fails as [`lead`](Self::lead) does.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// # async fn send_invoices(due: std::time::SystemTime) {}
    /// use std::time::Duration;
    /// use quorate::service::Schedule;
    /// let hourly = Schedule::every(Duration::from_secs(3_600));
    /// service.schedule("/invoices", hourly, |due, _term| send_invoices(due)).await
    /// # }
    /// ```
    #[doc(alias = "cron", alias = "periodic", alias = "interval")]
    pub fn schedule<'a, F, J>(
        &self,
        path: impl AsRef<str>,
        schedule: Schedule,
        job: F,
    ) -> Operation<'a, ()>
    where
        F: FnOnce(SystemTime, Term) -> J + Clone + Send + 'a,
        J: Future<Output = ()> + Send + 'a,
    {
        let scheduler = Scheduler::new(self, path, schedule);
        Operation::new(self.client(), async move {
            scheduler?.run(move |due, term| job.clone()(due, term)).await
        })
    }

    /// Like [`schedule`](Self::schedule), but runs `job` on this thread. A long job must check
    /// [`Term::is_held`] before each step, and return when that is false.
    ///
    /// # Errors
    ///
    /// Fails as [`schedule`](Self::schedule) does.
    pub fn schedule_blocking(
        &self,
        path: impl AsRef<str>,
        schedule: Schedule,
        mut job: impl FnMut(SystemTime, Term),
    ) -> Result<(), Error> {
        let run = Scheduler::new(self, path, schedule)?.run(|due, term| {
            job(due, term);
            ready(())
        });
        self.client().block_on(run)
    }
}

/// The due times of a [periodic job](Service::schedule), and the handling of interrupted runs.
///
/// By default each time is run at least once, however late. Times are in whole milliseconds of
/// wall-clock time.
///
/// ```
/// use std::time::Duration;
/// use quorate::service::Schedule;
/// let minute = Duration::from_secs(60);
/// let reminders = Schedule::every(minute).at_most_once().max_delay(5 * minute);
/// ```
#[derive(Clone)]
#[must_use]
pub struct Schedule {
    times: Times,
    is_at_most_once: bool,
    max_delay: Duration,
}

#[derive(Clone)]
enum Times {
    Every(Duration),
    Custom(Arc<dyn Fn(SystemTime) -> SystemTime + Send + Sync>),
}

impl Schedule {
    /// Creates a schedule of the multiples of `interval` since the Unix epoch. An interval of one
    /// hour is thus due on the hour, and one of a day at midnight UTC.
    pub fn every(interval: Duration) -> Self {
        Self::of(Times::Every(interval))
    }

    /// Creates a schedule from a function that returns the first due time after its argument, such
    /// as that of a cron library.
    ///
    /// It is called several times for each run, also for later times. If its answers change, the
    /// time that is being waited for remains, and the new ones follow it.
    pub fn new(next: impl Fn(SystemTime) -> SystemTime + Send + Sync + 'static) -> Self {
        Self::of(Times::Custom(Arc::new(next)))
    }

    /// Records each run after it has returned, so that an interrupted run is repeated. This is the
    /// default.
    pub fn at_least_once(self) -> Self {
        Self { is_at_most_once: false, ..self }
    }

    /// Records each run before it starts, so that an interrupted run is not repeated. If the leader
    /// fails between the two, that time is not run at all.
    ///
    /// A restore or a rescue may lose records. The schedule then skips all times up to the moment
    /// at which an instance continues it, and logs a warning.
    pub fn at_most_once(self) -> Self {
        Self { is_at_most_once: true, ..self }
    }

    /// Skips the times that are overdue by more than `delay`, instead of catching up with all of
    /// them after a long outage. A run can start later than that by a second, plus the time of
    /// two writes.
    pub fn max_delay(self, delay: Duration) -> Self {
        Self { max_delay: delay, ..self }
    }

    fn of(times: Times) -> Self {
        Self { times, is_at_most_once: false, max_delay: Duration::MAX }
    }

    /// Returns the first due time after `after`. Both are in milliseconds since the Unix epoch.
    fn next(&self, after: u64) -> Result<u64, Error> {
        match &self.times {
            Times::Every(interval) => {
                let ms = as_millis(*interval);
                let invalid =
                    || Error::invalid("interval", format!("{interval:?}"), "at least 1 ms");
                Ok((after.checked_div(ms).ok_or_else(invalid)? + 1).saturating_mul(ms))
            }
            Times::Custom(next) => match unix_ms(next(system_time(after))) {
                due if due > after => Ok(due),
                due => Err(Error::invalid(
                    "due time",
                    due,
                    format!("later than {after}, in ms since the Unix epoch"),
                )),
            },
        }
    }

    /// Like [`next`](Self::next), for a time that is not about to run. A schedule with a last time
    /// may fail or panic after it.
    fn peek(&self, after: u64) -> Option<u64> {
        let mut due = None;
        guarded(|| due = self.next(after).ok());
        due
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

struct Scheduler {
    service: Service,
    schedule: Schedule,
    path: Path,
    paths: SchedulePaths,
    /// The znode with the attempts at the next due time.
    attempts: Path,
    latest_attempt: Path,
    meter: Meter,
    /// `None` if a job that fails ends the call.
    supervisor: Option<Supervisor>,
    recovery: Recovery,
}

impl Scheduler {
    fn new(service: &Service, path: impl AsRef<str>, schedule: Schedule) -> Result<Self, Error> {
        let path = parse_path(path)?;
        schedule.next(unix_ms(service.system_time()))?;
        let attempts = path.join("quorate-attempts")?;
        let supervisor = service.supervisor("schedule", &path);
        if let Some(Supervisor { policy, .. }) = &supervisor {
            check_range("number of attempts", policy.run_attempts, u32::MAX)?;
            if policy.run_timeout == Some(Duration::ZERO) {
                return Err(Error::invalid("timeout of a run", "0 s", "more than zero"));
            }
        }
        let paths = SchedulePaths::of(&path)?;
        Ok(Self {
            supervisor,
            recovery: Recovery::new(service, Role::Scheduler, &paths.election),
            latest_attempt: attempts.join("latest")?,
            attempts,
            service: service.clone(),
            schedule,
            paths,
            meter: Meter::new("schedule", &path),
            path,
        })
    }

    async fn run<J: Future<Output = ()>>(
        self,
        mut job: impl FnMut(SystemTime, Term) -> J,
    ) -> Result<(), Error> {
        let inner = &self.service.inner;
        let mut clock = Clock::new(&self.service);
        loop {
            inner.drain.begun.get().map_or(Ok(()), Err)?;
            let mut released = None;
            let ended = match unless(inner.drain.begun.wait(), self.campaign()).await? {
                Ok((candidates, controls, mut guard)) => {
                    released = Some(guard.released());
                    let guard = Arc::new(guard);
                    let lead = async {
                        let leader =
                            Leader::new(&self, &mut clock, &candidates, &controls, &guard).await?;
                        leader.lead(&mut job).await
                    };
                    run_while_held(guard.term().states(), lead).await.unwrap_or(Ok(()))
                }
                Err(error) => Err(error),
            };
            match ended {
                Err(error) if !is_outdated(&error) => {
                    let retry = self.recovery.retry(error);
                    unless(inner.drain.begun.wait(), retry).await??;
                }
                // The next leader reads the record again.
                Ok(()) | Err(_) => {}
            }
            // A claim that cannot be deleted stays ahead of every candidate, including this one.
            if let Some(released) = released {
                check_released(unless(inner.drain.begun.wait(), released).await?)?;
            }
        }
    }

    /// Waits for the leadership, and tells other leaders the time meanwhile.
    async fn campaign(&self) -> Result<(Candidates, Controls, JobGuard), Error> {
        let preparing = self.recovery.wait();
        self.definition().ensure(&self.service.inner).await?;
        let election = &self.paths.election;
        let loads = try_join(Candidates::load(&self.service, election), Controls::load(self));
        let (candidates, controls) = loads.await?;
        drop(preparing);
        let mut candidacy = self.service.candidacy(election, candidates.data());
        candidacy.role = Some(Role::Scheduler);
        let guard = unless(candidates.answer(&self.schedule), acquire_while_fit(&candidacy)).await;
        Ok((candidates, controls, guard.unwrap_or(Err(Error::PlaceLost))?))
    }

    /// Waits until a shutdown begins, or this instance is drained or cannot write.
    fn must_resign(&self) -> impl Future<Output = ()> + Send + use<> {
        let draining = self.service.inner.drain.begun.clone();
        let unfit = self.service.inner.fitness.lost(&self.path);
        async move { or(draining.wait().map(drop), unfit).await }
    }

    fn definition(&self) -> Definition {
        Definition {
            path: self.path.clone(),
            marker: SCHEDULE_MARKER,
            size: None,
            is_container: false,
            is_shared: false,
            parts: vec![(self.paths.last.clone(), encode(unix_ms(self.service.system_time())))],
        }
    }
}

/// Returns whether a write has failed because an operator has changed, created or deleted a part of
/// the record.
fn is_outdated(error: &Error) -> bool {
    matches!(
        error.op_cause(),
        Some(OpError::GuardFailed { .. } | OpError::NoNode { .. } | OpError::NodeExists { .. })
    )
}

fn encode(ms: u64) -> Bytes {
    Bytes::copy_from_slice(&ms.to_be_bytes())
}

fn as_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn unix_ms(time: SystemTime) -> u64 {
    as_millis(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}

fn system_time(unix_ms: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms)
}
