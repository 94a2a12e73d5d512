//! One period in which an instance leads a schedule (docs/design/recipes.md, "Schedule").

mod controls;
mod retries;
mod turns;

use std::{
    collections::BTreeMap,
    mem,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use futures_util::future::try_join4;

pub(super) use self::controls::Controls;
use self::retries::Refund;
use super::{
    Scheduler, as_millis,
    attempts::{Attempt, Count},
    candidates::Candidates,
    clock::{self, Clock, Readings},
    encode,
    history::History,
    is_outdated,
    record::Record,
    system_time,
};
use crate::{
    client::{Error, state::services::JOB_GRACE},
    id::Zxid,
    mutant::Mutant,
    namespace::may_have_been_restored,
    op::{Check, CreateMode, Field, Guard, Op, Outcome, Relation, Stat, Txn},
    path::Path,
    service::{
        FailureCause, Term, failure::Failure, job::JobGuard, meter::Metric,
        operating::SchedulePaths, recipes::definition::conflict, writes::Origin,
    },
    task::unless,
};

pub(super) struct Leader<'a> {
    scheduler: &'a Scheduler,
    clock: &'a mut Clock,
    candidates: &'a Candidates,
    controls: &'a Controls,
    guard: &'a Arc<JobGuard>,
    history: Arc<History>,
    record: Record,
    /// The values of the record's znodes.
    stored_last: u64,
    stored_notes: Option<Bytes>,
    stored_attempts: Option<Count>,
    has_latest_attempt: bool,
    /// Whether the record may lack runs, because it is from before a restore or a rescue.
    is_restored: bool,
    /// The zxid of the last write to the leader's own znode, which fences the next run.
    renewed: Zxid,
    /// The token of the next run, once there is one that no successor can fall below.
    token: Option<Zxid>,
    /// The time of the last comparison of clocks, and the candidates that were asked.
    compared_at: Duration,
    asked: Vec<Path>,
    /// The time at which this leader began, or last looked for a successor.
    tenure_from: Duration,
    /// The mzxids of an operator's commands that this leader has seen, and may not delete.
    kept_request: Option<Zxid>,
    kept_resume: Option<Zxid>,
}

/// The next thing to do.
enum Next {
    Due(u64),
    /// An operator has requested a run, with this znode.
    Requested(Stat),
}

/// The reason for a run, with its time.
#[derive(Clone, Copy)]
enum Occasion {
    Due(u64),
    Requested(u64),
}

/// The end of one attempt.
enum Ended {
    Complete,
    Interrupted,
    Failed(Failure),
}

impl<'a> Leader<'a> {
    /// Reads the record.
    pub(super) async fn new(
        scheduler: &'a Scheduler,
        clock: &'a mut Clock,
        candidates: &'a Candidates,
        controls: &'a Controls,
        guard: &'a Arc<JobGuard>,
    ) -> Result<Self, Error> {
        let inner = &scheduler.service.inner;
        let read = |path: &Path| inner.read(path.clone());
        let paths = &scheduler.paths;
        let runs = read(&paths.runs);
        // The list is only for the operator, so its ACL must not stop the schedule.
        let runs =
            async { Ok(runs.await.ok().flatten().map(|(data, _)| data).unwrap_or_default()) };
        let reads =
            try_join4(read(&paths.last), read(&paths.notes), read(&scheduler.attempts), runs);
        let (last, notes, attempts, runs) = reads.await?;
        let leadership = guard.term().clone();
        let (data, stat) = last.ok_or(Error::PlaceLost)?;
        let bytes = data[..].try_into();
        let bytes = bytes.map_err(|_| conflict(&paths.last, &data, "a time of 8 bytes"))?;
        let stored_last = u64::from_be_bytes(bytes);
        clock.has_begun_record |= stat.version == 0;
        let has_latest_attempt = attempts.as_ref().is_some_and(|(_, stat)| stat.children > 0);
        let stored_notes = notes.map(|(notes, _)| notes);
        Ok(Self {
            scheduler,
            clock,
            candidates,
            controls,
            guard,
            history: History::new(paths.runs.clone(), &runs, leadership, scheduler.meter.clone()),
            record: Record::new(stored_last, &stat, stored_notes.as_deref().unwrap_or_default()),
            stored_last,
            stored_notes,
            stored_attempts: attempts.map(|(data, _)| Count::parse(&data, has_latest_attempt)),
            has_latest_attempt,
            is_restored: may_have_been_restored(stat.mzxid, guard.term().token())
                && !Mutant::RepeatsAfterRestore.active(),
            tenure_from: scheduler.service.now(),
            renewed: guard.term().token(),
            token: None,
            kept_request: None,
            kept_resume: None,
            compared_at: Duration::ZERO,
            asked: Vec::new(),
        })
    }

    /// Runs the due times. Returns when this instance should resign.
    pub(super) async fn lead<J: Future<Output = ()>>(
        mut self,
        job: &mut impl FnMut(SystemTime, Term) -> J,
    ) -> Result<(), Error> {
        let scheduler = self.scheduler;
        // An instance of release 0.3 that took over later would have a lower token than the runs
        // before it. It therefore goes first.
        if self.candidates.has_old_release() {
            return Ok(());
        }
        unless(scheduler.must_resign(), self.set_clock(true)).await.unwrap_or(Ok(()))?;
        while self.token.is_some() {
            let Ok(next) = unless(scheduler.must_resign(), self.wait_until_due()).await else {
                break;
            };
            let goes_on = match next? {
                Next::Due(due) => self.run(due, job).await?,
                Next::Requested(request) => self.run_requested(request, job).await?,
            };
            if !goes_on {
                break;
            }
            if unless(scheduler.must_resign(), self.hands_over()).await.unwrap_or(Ok(true))? {
                break;
            }
        }
        Ok(())
    }

    async fn wait_until_due(&mut self) -> Result<Next, Error> {
        let schedule = &self.scheduler.schedule;
        let mut due = None;
        loop {
            if self.must_compare_clocks() {
                self.set_clock(false).await?;
                due = None;
            }
            if let Some(request) = self.find_request().await? {
                return Ok(Next::Requested(request));
            }
            if self.check_pause().await? {
                due = None;
                self.sleep(SLEEP_MAX).await?;
                continue;
            }
            let now = self.clock.now();
            let oldest = now.saturating_sub(as_millis(schedule.max_delay));
            let next = due.map_or_else(|| self.record.next_due(schedule, oldest), Ok)?;
            if next <= now {
                return Ok(Next::Due(next));
            }
            due = Some(next);
            // The wall clock may be adjusted during a long sleep.
            self.sleep(Duration::from_millis(next - now).min(SLEEP_MAX)).await?;
        }
    }

    /// Sleeps, unless an operator intervenes.
    async fn sleep(&self, duration: Duration) -> Result<(), Error> {
        let (Ok(result) | Err(result)) =
            unless(self.controls.changed(), self.scheduler.service.sleep(duration)).await;
        result
    }

    /// Runs and records one time. Returns whether this instance can go on.
    async fn run<J: Future<Output = ()>>(
        &mut self,
        due: u64,
        job: &mut impl FnMut(SystemTime, Term) -> J,
    ) -> Result<bool, Error> {
        let Scheduler { service, schedule, .. } = self.scheduler;
        let _running = service.inner.drain.delay()?;
        if service.inner.fitness.is_lost(&self.scheduler.path) {
            return Ok(false);
        }
        let records_first = if schedule.is_at_most_once {
            !Mutant::RecordsAfterRun.active()
        } else {
            Mutant::RecordsBeforeRun.active()
        };
        // Read before the record, whose delay in an outage must not extend the limit.
        let slack = SLACK + service.client().shared().write_latency.allowance(1);
        if records_first {
            let before = self.record.clone();
            self.record.complete(schedule, due);
            self.save().await?;
            if service.inner.drain.begun.get().is_some() {
                // The run has not begun, so the next leader can have it.
                self.record = before;
                return self.save().await.map(|()| false);
            }
        }
        let attempt = match self.next_attempt(due) {
            Some(used) if used.count.started > 0 && used.is_last() => {
                // In this order, a crash repeats the report instead of losing it.
                used.give_up();
                self.history.begin(due, self.clock.now(), false).fail(FailureCause::GivenUp);
                return self.complete(due).await.map(|()| true);
            }
            Some(previous) => Some(self.begin_attempt(previous).await?),
            None => None,
        };
        let lateness = Duration::from_millis(self.clock.now().saturating_sub(due));
        if lateness <= schedule.max_delay.saturating_add(slack) {
            self.scheduler.meter.record(&LATENESS, lateness);
            match (self.run_job(Occasion::Due(due), attempt.as_ref(), job).await?, attempt) {
                (Ended::Complete, _) => {}
                (Ended::Interrupted, _) => return Ok(false),
                (Ended::Failed(failure), None) => {
                    return Err(failure.raise(service, &self.scheduler.path));
                }
                // The host has reported it, and keeps the claim for as long as the job may rely on
                // it.
                (Ended::Failed(Failure::Timeout), Some(_)) => return Ok(false),
                (Ended::Failed(failure), Some(attempt)) => {
                    let cause = failure.cause();
                    return self.back_off(&attempt, cause).await;
                }
            }
        }
        if records_first {
            self.end_fence();
        } else {
            self.complete(due).await?;
        }
        Ok(true)
    }

    async fn complete(&mut self, due: u64) -> Result<(), Error> {
        self.record.complete(&self.scheduler.schedule, due);
        // If this leader resigned at a full quota, each of its successors would repeat the run.
        loop {
            match self.save().await {
                Err(error) if error.op().is_some() && !is_outdated(&error) => {
                    self.retry(error).await?;
                }
                result => return result,
            }
        }
    }

    /// Ends the fence of the last run. If that fails, the next write does it.
    fn end_fence(&self) {
        let session = Origin::Session(self.guard.term().session().clone());
        let set = self.set_own_data(self.candidates.data());
        drop(self.scheduler.service.inner.txn(session, set.into()));
    }

    /// Runs the job in a term of its own.
    async fn run_job<J: Future<Output = ()>>(
        &mut self,
        occasion: Occasion,
        attempt: Option<&Attempt>,
        job: &mut impl FnMut(SystemTime, Term) -> J,
    ) -> Result<Ended, Error> {
        let service = &self.scheduler.service;
        let (Occasion::Due(due) | Occasion::Requested(due)) = occasion;
        let is_requested = matches!(occasion, Occasion::Requested(_));
        // A request or an at-most-once time is recorded already, so no other leader would run it.
        let is_recorded = is_requested || self.scheduler.schedule.is_at_most_once;
        let mut refund = Refund::new(self.scheduler, self.guard.term(), attempt);
        if !is_recorded && service.inner.drain.begun.get().is_some() {
            return Ok(Ended::Interrupted);
        }
        let to = self.renewed.as_u64();
        let check = Check::Compare { field: Field::Mzxid, is: Relation::Equal, to };
        let fence = Guard { check, ..self.guard.term().fence() };
        let token = self.token.expect("a leader without a token resigns");
        let Some(mut run) = self.guard.nested(token, fence)? else { return Ok(Ended::Interrupted) };
        refund.set_run(run.term());
        run.stop_on(self.scheduler.must_resign(), JOB_GRACE);
        let term = if Mutant::RunsShareTerm.active() { self.guard.term() } else { run.term() };
        let report = Arc::new(self.history.begin(due, self.clock.now(), is_requested));
        let _timeout = attempt.and_then(|attempt| {
            attempt.enforce_timeout(&service.inner, self.guard, run.term().clone(), &report)
        });
        let output = run.run(|| job(system_time(due), term.clone())).await;
        Ok(match (run.term().take_failure(), output) {
            (Some(failure), _) => {
                refund.cancel();
                report.fail(failure.cause());
                Ended::Failed(failure)
            }
            (None, Some(())) => {
                refund.cancel();
                report.complete();
                Ended::Complete
            }
            (None, None) => Ended::Interrupted,
        })
    }

    fn must_compare_clocks(&self) -> bool {
        let is_stale = self.scheduler.service.now() >= self.compared_at + COMPARISON_INTERVAL;
        let has_new_witness =
            || self.candidates.answers("").iter().any(|(witness, _)| !self.asked.contains(witness));
        self.clock.has_stepped()
            || (is_stale && !self.clock.is_own())
            || (!self.clock.verdict().is_confirmed && has_new_witness())
    }

    /// Agrees on the time with the other candidates, and brings the record in line with it.
    async fn set_clock(&mut self, is_new_leader: bool) -> Result<(), Error> {
        let Scheduler { service, schedule, .. } = self.scheduler;
        let mut has_lasted = false;
        let (readings, verdict) = loop {
            let readings = self.read_clocks().await?;
            let verdict = readings.verdict(clock::offset_of(service, self.record.last));
            let now = clock::time_of(service, verdict.offset);
            let is_news =
                is_new_leader || !clock::agree(verdict.offset, self.clock.verdict().offset);
            if has_lasted || !(is_news && self.record.is_surprising(schedule, now)) {
                break (readings, verdict);
            }
            has_lasted = self.clock_lasts(readings.own).await?;
        };
        let step = self.clock.set(&readings, verdict);
        let now = self.clock.now();
        let is_restored = mem::take(&mut self.is_restored) && schedule.is_at_most_once;
        if is_restored {
            slog::warn!(service.client().shared().logger(),
                "an at-most-once schedule skips the times that may have run before a restore";
                "path" => %self.scheduler.path, "after_ms" => self.record.last, "until_ms" => now);
            self.record.forget_until(now);
        }
        if self.record.correct(schedule, now, step, verdict.is_confirmed) {
            self.scheduler.meter.increment(&SKIPS);
        }
        if let Some(ahead) = self.record.last.checked_sub(now).filter(|ahead| *ahead > AHEAD_MAX_MS)
        {
            return Err(Error::Conflict {
                path: self.scheduler.paths.last.clone(),
                found: format!("a last run {} s in the future", ahead / 1_000),
                expected: "the clocks of all instances to agree within an hour".into(),
            });
        }
        if is_new_leader {
            self.record.adopt(schedule, now);
        }
        if is_restored || self.stored_notes != Some(self.record.notes()) {
            self.save().await?;
        }
        Ok(())
    }

    /// Returns whether this machine's clock keeps its offset for long enough to be no glitch.
    async fn clock_lasts(&self, offset: i128) -> Result<bool, Error> {
        let service = &self.scheduler.service;
        let end = service.now() + GLITCH_MAX;
        while service.now() < end {
            service.sleep(GLITCH_MAX / 16).await?;
            if !clock::agree(clock::own_offset(service), offset) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn read_clocks(&mut self) -> Result<Readings, Error> {
        let service = &self.scheduler.service;
        let (question, data) = self.candidates.question();
        let stat = self.write(Txn::all([self.set_own_data(data)])).await?;
        // A host that is driven by the application may have no wall clock.
        let cluster = (stat.mtime_ms > 0).then(|| clock::offset_of(service, stat.mtime_ms));
        let own = clock::own_offset(service);
        let mut readings = Readings { own, witnesses: Vec::new(), cluster };
        let mut offsets = BTreeMap::new();
        let patience = ANSWER_MAX + service.client().shared().write_latency.allowance(1);
        let deadline = service.now() + patience;
        loop {
            let answers = self.candidates.answers(&question);
            for (witness, time) in &answers {
                if let Some(time) = time {
                    offsets.entry(witness.clone()).or_insert(clock::offset_of(service, *time));
                }
            }
            readings.witnesses = offsets.values().copied().collect();
            let is_complete = answers.iter().all(|(_, time)| time.is_some());
            self.asked = answers.into_iter().map(|(witness, _)| witness).collect();
            let voters = self.asked.len() + 1;
            if is_complete || readings.majority().is_some_and(|(_, votes)| 2 * votes > voters) {
                break;
            }
            let expiry = service.client().sleep(deadline.saturating_sub(service.now()));
            let Ok(changed) = unless(expiry, self.candidates.changed()).await else { break };
            changed?;
        }
        if readings.majority().is_none() && !service.client().is_remote() {
            // This machine's clock counts only once.
            let status = service.client().status().await?;
            readings.cluster.take_if(|_| status.leader == Some(status.id));
        }
        self.compared_at = service.now();
        Ok(readings)
    }

    /// Stores the record, unless an operator has changed it.
    async fn save(&mut self) -> Result<(), Error> {
        self.save_with(None).await
    }

    /// Like [`save`](Self::save), and deletes a znode of the operator that has this stat.
    async fn save_with(&mut self, consumed: Option<(&Path, &Stat)>) -> Result<(), Error> {
        let SchedulePaths { last, notes, .. } = &self.scheduler.paths;
        let data = self.record.notes();
        let write_notes = put(notes, data.clone(), self.stored_notes.is_some());
        let write_last =
            Op::Set { path: last.clone(), data: encode(self.record.last), version: None };
        let check = Check::Value { is: Relation::Equal, to: encode(self.stored_last) };
        let txn = Txn::all([self.set_own_data(self.candidates.data()), write_last, write_notes]);
        // An operator who sets the record back gives its times new attempts.
        let is_done = |count: &Count| count.started > 0 && count.due <= self.record.last;
        let attempts = self.stored_attempts.filter(is_done).map(|_| Count::default());
        let reset = attempts.map(|count| put(&self.scheduler.attempts, count.encode(), true));
        let txn = reset.into_iter().fold(txn, Txn::then);
        let txn =
            consumed.into_iter().fold(txn, |txn, (path, stat)| controls::consume(txn, path, stat));
        self.write(txn.guard(Guard { path: last.clone(), check })).await?;
        self.stored_attempts = attempts.or(self.stored_attempts);
        self.stored_last = self.record.last;
        self.stored_notes = Some(data);
        Ok(())
    }

    /// Submits a transaction that begins by setting the leader's own znode, and returns its stat.
    /// That ends the fence of the last run, and yields the fence and the token of the next.
    async fn write(&mut self, txn: Txn) -> Result<Stat, Error> {
        let _wait = self.scheduler.recovery.wait();
        let written = loop {
            match self.guard.term().txn(txn.clone()).await {
                // A full disk must not make the job run again and again.
                Err(error) if error.is_retryable() => self.retry(error).await?,
                result => break result?,
            }
        };
        let Outcome::Txn { results, .. } = written.outcome else { return Err(Error::PlaceLost) };
        let Some(Outcome::Set { stat }) = results.first() else { return Err(Error::PlaceLost) };
        self.renewed = stat.mzxid;
        if !self.candidates.has_old_release() {
            self.token = Some(stat.mzxid);
        }
        Ok(*stat)
    }

    /// Waits to repeat a refused write without resigning. Fails if this instance must give way.
    async fn retry(&self, error: Error) -> Result<(), Error> {
        let Scheduler { service, recovery, .. } = self.scheduler;
        unless(service.inner.fitness.lost(&self.scheduler.path), recovery.retry(error.clone()))
            .await
            .unwrap_or(Err(error))
    }

    fn set_own_data(&self, data: Bytes) -> Op {
        Op::Set { path: self.guard.term().fence().path, data, version: None }
    }
}

/// Returns the write of a part of the record. It must work under the rules of every release.
fn put(path: &Path, data: Bytes, exists: bool) -> Op {
    if exists {
        Op::Set { path: path.clone(), data, version: None }
    } else {
        Op::Create { path: path.clone().into(), data, mode: CreateMode::Persistent, acl: None }
    }
}

const LATENESS: Metric = Metric::new(
    "quorate_schedule_lateness_seconds",
    "time from a due time to the start of its run",
);
const SKIPS: Metric = Metric::new(
    "quorate_schedule_clock_skips_total",
    "periods that a schedule has skipped because of a wrong clock",
);

/// The time allowed between choosing a due time and starting its run, beyond that for a write.
const SLACK: Duration = Duration::from_secs(1);
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// The time allowed for the answer of a candidate, beyond that for a write.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// The time for which a surprising reading must last before the schedule acts on it.
const GLITCH_MAX: Duration = Duration::from_secs(4);
/// The interval at which a leader whose clock was outvoted asks again.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(10);
/// A record that cannot be corrected only delays the next run if it is ahead by less than this.
const AHEAD_MAX_MS: u64 = 3_600_000;
