//! A periodic job for the whole fleet.
//!
//! The leader of an election runs the job, and records each due time in a znode. Its successor
//! continues from that record, so a time that falls into an election is run late, not skipped.

use std::{
    convert::Infallible,
    fmt,
    future::ready,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;

use super::definition::{Definition, conflict};
use crate::{
    client::Error,
    mutant::Mutant,
    op::{Check, Guard, Op, Relation, Txn},
    path::Path,
    service::{Operation, Service, Term, job::run_while_held, parse_path},
};

impl Service {
    /// Runs `job` at each time of `schedule`, on one of the instances that make this call.
    ///
    /// Runs never overlap, and follow the order of their due times. A time that passes during an
    /// election, an outage or a long run is run late. The schedule starts with the first call in
    /// the cluster.
    ///
    /// The job gets its due time, which identifies the run to other systems. It is cloned for each
    /// run, and is dropped as in [`lead`](Self::lead) if the leadership is lost. A run counts as
    /// done when the job returns, so the job must handle its own errors.
    ///
    /// # Errors
    ///
    /// The call only ends with an error. It fails with [`Error::InvalidArgument`] if the schedule
    /// does not advance. It fails with [`Error::Conflict`] if the path has another use, or the last
    /// run is more than an hour ahead of this machine's clock. Otherwise it fails as
    /// [`lead`](Self::lead) does.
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
        self.client().block_on(None, run).unwrap_or(Err(Error::Taken))
    }
}

/// The due times of a [periodic job](Service::schedule), and the handling of interrupted runs.
///
/// By default each time is run at least once, however late. Times are in whole milliseconds on the
/// leader's wall clock.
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
    /// The znode with the last recorded due time, as 8 bytes in big-endian order.
    last: Path,
}

impl Scheduler {
    fn new(service: &Service, path: impl AsRef<str>, schedule: Schedule) -> Result<Self, Error> {
        let path = parse_path(path)?;
        schedule.next(unix_ms(service.system_time()))?;
        Ok(Self { service: service.clone(), schedule, last: path.join("last")?, path })
    }

    async fn run<J: Future<Output = ()>>(
        self,
        mut job: impl FnMut(SystemTime, Term) -> J,
    ) -> Result<(), Error> {
        let inner = &self.service.inner;
        let candidacy = self.service.candidacy(self.path.join("leader")?, Bytes::new());
        loop {
            inner.check_open()?;
            if let Err(error) = self.definition().ensure(inner).await {
                inner.back_off(error).await?;
                continue;
            }
            let guard = candidacy.clone().acquire().await?;
            let ended =
                run_while_held(guard.term().states(), self.lead(guard.term(), &mut job)).await;
            drop(guard);
            match ended {
                // An operator has changed or deleted the record.
                Some(Err(error)) if error.failed_guard().is_some() || error.is_no_node() => {}
                Some(Err(error)) => inner.back_off(error).await?,
                None => {}
            }
        }
    }

    fn definition(&self) -> Definition {
        Definition {
            path: self.path.clone(),
            marker: "quorate:schedule",
            size: None,
            is_container: false,
            is_shared: false,
            parts: vec![(self.last.clone(), encode(self.now()))],
        }
    }

    async fn lead<J: Future<Output = ()>>(
        &self,
        term: &Term,
        job: &mut impl FnMut(SystemTime, Term) -> J,
    ) -> Result<Infallible, Error> {
        let records_first = match self.schedule.is_at_most_once {
            true => !Mutant::RecordsAfterRun.active(),
            false => Mutant::RecordsBeforeRun.active(),
        };
        let mut last = self.read_last().await?;
        loop {
            let oldest = self.now().saturating_sub(as_millis(self.schedule.max_delay));
            let due = self.schedule.next(last.max(oldest))?;
            // The wall clock may be adjusted during a long sleep.
            while let Some(left) = due.checked_sub(self.now()).filter(|left| *left > 0) {
                self.service.sleep(Duration::from_millis(left).min(SLEEP_MAX)).await?;
            }
            // Read before the record, whose delay in an outage must not extend the limit.
            let slack = SLACK + self.service.client().shared().write_latency.allowance(1);
            if records_first {
                self.record(term, due).await?;
            }
            if self.now().saturating_sub(due)
                <= as_millis(self.schedule.max_delay.saturating_add(slack))
            {
                job(system_time(due), term.clone()).await;
            }
            if !term.is_uninterrupted() {
                return Err(Error::LockLost);
            }
            if !records_first {
                self.record(term, due).await?;
            }
            last = due;
        }
    }

    async fn read_last(&self) -> Result<u64, Error> {
        let (data, _) =
            self.service.inner.read(self.last.clone()).await?.ok_or(Error::PlaceLost)?;
        let bytes =
            data[..].try_into().map_err(|_| conflict(&self.last, &data, "a time of 8 bytes"))?;
        let (last, now) = (u64::from_be_bytes(bytes), self.now());
        if last > now.saturating_add(as_millis(AHEAD_MAX)) {
            return Err(Error::Conflict {
                path: self.last.clone(),
                found: format!("a last run {} s in the future", (last - now) / 1_000),
                expected: "the clocks of all instances to agree within an hour".into(),
            });
        }
        Ok(last)
    }

    async fn record(&self, term: &Term, due: u64) -> Result<(), Error> {
        let is_earlier = Check::Value { is: Relation::Less, to: encode(due) };
        let set = Txn::new(Op::Set { path: self.last.clone(), data: encode(due), version: None })
            .guard(Guard { path: self.last.clone(), check: is_earlier });
        loop {
            match term.txn(set.clone()).await {
                // A full disk must not make the job run again and again.
                Err(error) if error.is_retryable() => self.service.inner.back_off(error).await?,
                result => return result.map(drop),
            }
        }
    }

    fn now(&self) -> u64 {
        unix_ms(self.service.system_time())
    }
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

/// The time allowed between choosing a due time and starting its run, beyond that for a write.
const SLACK: Duration = Duration::from_secs(1);
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// A record that is ahead by less than this is due to clock skew, and only delays the next run.
const AHEAD_MAX: Duration = Duration::from_secs(3_600);
