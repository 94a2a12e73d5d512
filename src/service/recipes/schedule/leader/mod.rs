//! One period in which an instance leads a schedule (docs/design/schedules.md).
//!
//! A [`Leader`] reads the progress, agrees on the time with the other candidates, and then waits
//! for each due time and runs it. This file has that loop and the comparison of clocks. The other
//! steps are in the submodules:
//!
//! - `takeover` starts new progress or continues inherited progress, and applies changed times.
//! - `controls` obeys requests for a run, and `pausing` obeys pauses.
//! - `runs` makes one attempt, and records its outcome.
//! - `retries` counts the attempts, and delays the next one.
//! - `storage` writes the progress.
//! - `turns` decides when another instance takes over.

mod controls;
mod pausing;
mod retries;
mod runs;
mod storage;
mod takeover;
mod turns;

use std::{
    mem,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use futures_util::future::try_join5;
use slog::warn;

pub(super) use self::controls::Controls;
use self::{
    controls::{RunRequest, Undeletable},
    pausing::Pausing,
    retries::AttemptBackoff,
    takeover::{Takeover, read_downtime},
};
use super::{
    ScheduleOutcome, Scheduler, as_millis,
    attempts::{AttemptCount, RunAttempt, end_of_last_attempt},
    candidates::Candidates,
    clock::{self, Readings, ScheduleClock, Verdict},
    control::parse_request,
    encode_time,
    history::RunHistory,
    is_outdated,
    outcomes::{OpenRun, Outcomes},
    pauses::SchedulePauses,
    position::Inheritance,
    progress::ScheduleProgress,
    put,
    share::LeadershipTurn,
    system_time,
};
use crate::{
    base::{collections::SmallMap, id::Zxid, mutant::Mutant, op::Txn, path::Path},
    client::Error,
    core::namespace::may_have_been_restored,
    service::{Term, job::JobGuard, meter::Metric, operating::Run, recipes::definition::conflict},
    sys::task::Until,
};

/// The state of one leadership. It is dropped when the instance resigns or loses its claim.
pub(super) struct Leader<'a> {
    scheduler: &'a Scheduler,
    clock: &'a mut ScheduleClock,
    candidates: &'a Candidates,
    controls: &'a Controls,
    /// The claim on the leadership. Its term fences all writes of the progress.
    guard: &'a Arc<JobGuard>,
    /// The list of recent runs, for the operator.
    history: Arc<RunHistory>,
    progress: ScheduleProgress,
    /// The value of the znode `last`, as last read or written. The next three fields hold such
    /// values for the other znodes of the progress, and are `None` if the znode does not exist.
    stored_last: u64,
    stored_notes: Option<Bytes>,
    stored_outcomes: Option<Bytes>,
    stored_attempts: Option<AttemptCount>,
    /// Whether the znode of the attempts has a child, which stands for the latest attempt. See
    /// [`AttemptCount::parse`].
    has_latest_attempt: bool,
    /// The count as of the latest attempt that is known to have failed or timed out.
    last_failure: AttemptCount,
    /// Whether the progress may lack runs, because it is from before a restore, a rescue or the
    /// loss of all instances.
    is_restored: bool,
    /// The czxid of the znode `last`. An inherited request is created in the same transaction.
    created_zxid: Zxid,
    /// The fencing token of the next run, or `None` before this leader's first write. It is the
    /// mzxid of the leader's own znode. Each write of a run requires the znode to still have this
    /// mzxid, so a late write of an earlier run fails.
    token: Option<Zxid>,
    /// The time of the last comparison of clocks.
    compared_at: Duration,
    /// The candidates that were asked in that comparison.
    asked: Vec<Path>,
    /// The time at which this leader began, or last looked for a successor. A handover needs a
    /// minimum time since then.
    tenure_began_at: Duration,
    /// Counts the runs of this leadership, which decide when it is over.
    turn: LeadershipTurn<'a>,
    /// An operator's commands that this leader has failed to delete, and now ignores.
    undeletable_commands: SmallMap<Path, Undeletable>,
    pausing: Pausing,
    /// `Some` until this leader has first agreed on the time.
    takeover: Option<Takeover>,
    /// The time at which an earlier leader's last attempt at the next due time ended, or began if
    /// its end is unknown. The delay before the next attempt is counted from then.
    inherited_attempt_at: Option<u64>,
    /// The wait before the next attempt at a time that has failed.
    backoff: Option<AttemptBackoff>,
    /// Whether, at the last check, the progress claimed that coming times have already run. The
    /// warning is logged only when this becomes true.
    omits_times: bool,
}

/// The event that ends a leader's wait.
enum Next {
    /// This time is due.
    Due(u64),
    /// An operator has requested a run.
    Requested(RunRequest),
    /// Another instance should make the next attempt.
    Handover,
}

impl<'a> Leader<'a> {
    /// Reads the progress, and reports the losses that the last leader has left unreported.
    pub(super) async fn new(
        scheduler: &'a Scheduler,
        clock: &'a mut ScheduleClock,
        candidates: &'a Candidates,
        controls: &'a Controls,
        guard: &'a Arc<JobGuard>,
    ) -> Result<Self, Error> {
        let inner = &scheduler.service.inner;
        let paths = &scheduler.paths;
        let last_failure = inner.read(scheduler.failure_path.clone());
        let runs = inner.read(paths.runs.clone());
        // The schedule can do without the list, so its ACL must not stop the schedule.
        let runs = async {
            let data = runs.await.ok().flatten().map(|(data, _)| data).unwrap_or_default();
            Ok(Run::parse_all(&data))
        };
        let reads = try_join5(
            inner.read(paths.last.clone()),
            inner.read(paths.notes.clone()),
            inner.read(paths.outcomes.clone()),
            inner.read(scheduler.attempts_path.clone()),
            runs,
        );
        let (last, notes, outcomes, attempts, runs) = reads.await?;
        let last_failure = match last_failure.await {
            // The schedule can do without this znode too.
            Err(error) if error.op().is_some() => None,
            read => read?,
        };

        let leadership = guard.term().clone();
        // The schedule was deleted. `PlaceLost` is transient, and the next campaign creates it
        // again.
        let (data, stat) = last.ok_or(Error::PlaceLost)?;
        let bytes = data[..].try_into();
        let bytes = bytes.map_err(|_| conflict(&paths.last, &data, "a time of 8 bytes"))?;
        let stored_last = u64::from_be_bytes(bytes);
        if stat.version == 0 {
            // No leader has written the progress yet, so it begins on this clock. If the clock
            // later proves wrong, the progress may share its error and need a correction.
            clock.has_begun_progress = true;
        }

        let has_latest_attempt = attempts.as_ref().is_some_and(|(_, stat)| stat.children > 0);
        let stored_notes = notes.map(|(notes, _)| notes);
        let stored_outcomes = outcomes.map(|(outcomes, _)| outcomes);
        let outcomes = stored_outcomes.as_deref().and_then(Outcomes::parse);
        if stored_outcomes.is_some() && outcomes.is_none() {
            warn!(leadership.logger(), "the outcomes of a schedule are invalid, and start anew";
                "path" => %scheduler.path);
        }

        let is_unwritten = stat.version == 0 && stored_notes.is_none();
        // If all members were lost, the anchor may have kept the schedule's progress. New progress
        // continues from that *inheritance*.
        let inheritance = if is_unwritten { scheduler.read_inheritance().await? } else { None };
        // A restore makes zxids jump, so a token far above the last write of the progress reveals
        // one.
        let is_in_doubt = may_have_been_restored(stat.mzxid, guard.term().token())
            || inheritance.as_ref().is_some_and(|inheritance| {
                !inheritance.is_exact || !scheduler.trusts_exact_positions()
            });
        let is_restored = is_in_doubt && !Mutant::RepeatsAfterRestore.active();
        // Restored progress that looks unwritten may have had leaders whose writes are lost.
        let is_first = is_unwritten && !is_restored && inheritance.is_none();
        let takeover = Takeover {
            is_first,
            // Without an inheritance, the anchor may still tell for how long no cluster has run.
            downtime: if is_first { read_downtime(scheduler, stat.ctime_ms).await? } else { None },
            // A run that an operator requested may have succeeded without the previous leader
            // recording that.
            successful_request: outcomes
                .as_ref()
                .and_then(|outcomes| outcomes.successful_request(&runs)),
        };

        let notes = stored_notes.as_deref().unwrap_or_default();
        let meter = scheduler.meter.clone();
        let mut leader = Self {
            scheduler,
            clock,
            candidates,
            controls,
            guard,
            history: RunHistory::new(paths.runs.clone(), runs.clone(), leadership, meter),
            progress: ScheduleProgress::new(stored_last, &stat, notes, outcomes),
            stored_last,
            stored_notes,
            stored_outcomes,
            stored_attempts: attempts
                .as_ref()
                .map(|(data, _)| AttemptCount::parse(data, has_latest_attempt)),
            has_latest_attempt,
            last_failure: last_failure
                .map_or_else(AttemptCount::default, |(data, _)| AttemptCount::parse(&data, true)),
            is_restored,
            created_zxid: stat.czxid,
            tenure_began_at: scheduler.service.now(),
            turn: scheduler.share.begin_turn(),
            token: None,
            undeletable_commands: SmallMap::new(),
            pausing: Pausing::default(),
            takeover: Some(takeover),
            inherited_attempt_at: None,
            backoff: None,
            omits_times: false,
            compared_at: Duration::ZERO,
            asked: Vec::new(),
        };

        // Complete the work that the previous leader has left undone.
        leader.catch_up(inheritance, attempts.map(|(_, stat)| stat), &runs);
        Ok(leader)
    }

    /// Runs the due times. Returns when this instance should resign.
    pub(super) async fn lead<J: Future<Output = ()>>(
        mut self,
        job: &mut impl FnMut(SystemTime, Term) -> J,
    ) -> Result<(), Error> {
        let scheduler = self.scheduler;
        // The agreement makes this leader's first write, which yields its token.
        if let Ok(agreed) = self.agree_on_time().until(scheduler.must_resign()).await {
            agreed?;
        }
        self.resume_backoff();

        // There is no token if the agreement was interrupted.
        if self.token.is_none() {
            return Ok(());
        }

        // Each wait below ends with `Err` when this instance must resign.
        loop {
            let Ok(next) = self.wait_until_due().until(scheduler.must_resign()).await else {
                break;
            };
            let goes_on = match next? {
                Next::Due(due) => self.run(due, job).await?,
                Next::Requested(request) => self.run_requested(request, job).await?,
                Next::Handover => false,
            };
            if !goes_on {
                break;
            }

            let Ok(hands_over) = self.should_hand_over().until(scheduler.must_resign()).await
            else {
                break;
            };
            if hands_over? {
                break;
            }
        }
        Ok(())
    }

    /// Waits until a time is due or a run is requested. Meanwhile it obeys a pause, and compares
    /// the clocks again if necessary.
    async fn wait_until_due(&mut self) -> Result<Next, Error> {
        let schedule = &self.scheduler.schedule;
        // The time that is being waited for. It is not chosen again after each sleep, because
        // oversleeping by a moment must not skip it for being later than `max_delay`.
        let mut awaited = None;
        loop {
            if self.must_compare_clocks() {
                self.agree_on_time().await?;
                awaited = None;
            }
            if let Some(request) = self.find_request().await? {
                return Ok(Next::Requested(request));
            }
            if self.check_pause().await? {
                awaited = None;
                // Skipped times are normally reported with the next run, which a pause prevents.
                self.save_losses().await?;
                self.sleep(SLEEP_MAX).await?;
                continue;
            }

            let now = self.clock.now();
            // The times up to `oldest` are too late to run.
            let oldest = now.saturating_sub(as_millis(schedule.max_delay));
            // After a write, the time and the commands may have changed, so start over.
            if self.skip_pauses(oldest, now).await? {
                continue;
            }
            let next = match awaited {
                // The end of a pause may have skipped the time that was being waited for.
                Some(due) if self.progress.is_next(due) => Some(due),
                Some(_) | None => self.choose_next_due(oldest, now)?,
            };
            let wait = match next {
                Some(next) if next <= now => {
                    let remaining = self.remaining_backoff(next);
                    if remaining.is_zero() {
                        if self.should_hand_over_attempt(next).await? {
                            return Ok(Next::Handover);
                        }
                        return Ok(Next::Due(next));
                    }
                    // The time may pass its `max_delay` during the wait, so it is chosen again.
                    awaited = None;
                    remaining
                }
                Some(next) => {
                    awaited = Some(next);
                    Duration::from_millis(next - now)
                }
                // The times have ended, but the application's function may yield more later.
                None => SLEEP_MAX,
            };

            // Times that were just skipped are reported now, and not only at the next run. The
            // exception is an at-most-once run that starts within `write_time`, the time allowed
            // for one write. That run saves the progress anyway, and another write now would delay
            // it, so that the schedule could miss the following time.
            let write_time = self.scheduler.service.client().shared().write_latency.allowance(1);
            let is_saved_soon = schedule.is_at_most_once && awaited.is_some() && wait < write_time;
            if self.progress.outcomes.has_unreported() && !is_saved_soon {
                self.save().await?;
                continue;
            }
            // The wall clock may be adjusted during a long sleep.
            self.sleep(wait.min(SLEEP_MAX)).await?;
        }
    }

    /// Returns the first due time after `oldest`. Warns if the progress makes that later than the
    /// schedule alone would, because the job then does not run for no visible reason.
    fn choose_next_due(&mut self, oldest: u64, now: u64) -> Result<Option<u64>, Error> {
        let Scheduler { schedule, path, .. } = self.scheduler;
        let next = self.progress.next_due(schedule, oldest, now)?;
        let omits_times = ScheduleProgress::omits_coming_times(schedule, next, now);
        if omits_times && !self.omits_times {
            warn!(self.guard.term().logger(), "a schedule omits its next times, because its record \
                says that they have run: check the clocks of its instances";
                "path" => %path, "now_ms" => now, "next_due_ms" => ?next);
        }
        self.omits_times = omits_times;
        Ok(next)
    }

    /// Sleeps, but wakes early if an operator gives a command.
    async fn sleep(&self, duration: Duration) -> Result<(), Error> {
        let (Ok(result) | Err(result)) =
            self.scheduler.service.sleep(duration).until(self.controls.changed()).await;
        result
    }

    /// Returns whether the last comparison of clocks may no longer be valid.
    fn must_compare_clocks(&self) -> bool {
        let is_stale = self.scheduler.service.now() >= self.compared_at + COMPARISON_INTERVAL;
        // A leader that runs by the clock of another machine asks again from time to time, because
        // either clock may have been corrected.
        let must_ask_again = is_stale && !self.clock.is_own();
        if self.clock.has_stepped() || must_ask_again {
            return true;
        }
        // A new witness may confirm or refute a time on which no two machines have agreed.
        !self.clock.verdict().is_confirmed && self.has_new_witness()
    }

    /// Returns whether a candidate can be asked that the last comparison did not include.
    fn has_new_witness(&self) -> bool {
        self.candidates.witness_paths().iter().any(|witness| !self.asked.contains(witness))
    }

    /// Agrees on the time with the other candidates, and brings the progress in line with it.
    async fn agree_on_time(&mut self) -> Result<(), Error> {
        let Scheduler { service, schedule, .. } = self.scheduler;
        let is_new_leader = self.takeover.is_some();
        let (readings, verdict) = self.reach_verdict(is_new_leader).await?;
        let step = self.clock.set(&readings, verdict);
        let now = self.clock.now();
        // The pauses must be read again, because they may lie in the future by the new time.
        self.pausing.note_new_time();
        if is_new_leader {
            self.log_change(now);
        }

        let is_restored = mem::take(&mut self.is_restored);
        if is_restored {
            // Each new tree comes here, and usually finds nothing overdue.
            let is_overdue = schedule.peek(self.progress.last()).is_some_and(|due| due <= now);
            if schedule.is_at_most_once && is_overdue {
                warn!(service.client().shared().logger(), "an at-most-once schedule skips the \
                    times that may have run before a restore or the loss of the tree";
                    "path" => %self.scheduler.path,
                    "after_ms" => self.progress.last(), "until_ms" => now);
            }
            self.progress.note_restore(schedule, now);
        }
        // Progress that is far ahead of `now` may be set back, and one that is far behind may skip
        // the times that only a wrong clock has made overdue. The result is `true` for a skip.
        if self.progress.correct(schedule, now, step, verdict.is_confirmed) {
            self.scheduler.meter.increment(&SKIPS);
        }
        if let Some(ahead) = self.progress.too_far_ahead_by(now) {
            return Err(Error::Conflict {
                path: self.scheduler.paths.last.clone(),
                found: format!("a last run {} s in the future", ahead / 1_000),
                expected: "the clocks of all instances to agree within an hour".into(),
            });
        }
        if let Some(takeover) = self.takeover.take() {
            self.take_over(&takeover, now);
        }

        // After a restore, the progress is written even if it is unchanged. Each later leader would
        // otherwise find its old mzxid, and take it to be from before the restore.
        if is_restored { self.save().await } else { self.save_changes().await }
    }

    /// Compares the clocks, and chooses the time to run by.
    ///
    /// A new time that is far from the progress is accepted only after this machine's clock has
    /// been steady for a while. Acting on a brief glitch would run or skip many times for good.
    async fn reach_verdict(&mut self, is_new_leader: bool) -> Result<(Readings, Verdict), Error> {
        let Scheduler { service, schedule, .. } = self.scheduler;
        let mut is_steady = false;
        loop {
            let readings = self.read_clocks().await?;
            let verdict = readings.verdict(clock::offset_of(service, self.progress.last()));
            let now = clock::time_of(service, verdict.offset);
            let is_new_time =
                is_new_leader || !clock::agree(verdict.offset, self.clock.verdict().offset);
            // A time is surprising if it is over a minute before the progress, or over a minute
            // after the next due time.
            if is_steady || !(is_new_time && self.progress.is_surprising(schedule, now)) {
                return Ok((readings, verdict));
            }
            is_steady = self.clock_is_steady(readings.own).await?;
        }
    }

    /// Returns whether this machine's clock keeps its `offset` for longer than a glitch lasts.
    async fn clock_is_steady(&self, offset: i128) -> Result<bool, Error> {
        let service = &self.scheduler.service;
        let end = service.now() + GLITCH_MAX;
        while service.now() < end {
            service.sleep(GLITCH_MAX / GLITCH_SAMPLES).await?;
            if !clock::agree(clock::own_offset(service), offset) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Asks the witnesses for the time. Waits until all have answered, a majority of all asked
    /// clocks agrees, or the time for an answer is over.
    async fn read_clocks(&mut self) -> Result<Readings, Error> {
        let service = &self.scheduler.service;
        let (question, data) = self.candidates.question();
        // The question goes into the leader's znode, which all candidates follow.
        let stat = self.write(Txn::all([self.set_own_data(data)])).await?;
        // The Raft leader has dated the write. The mtime is 0 if that leader has no wall clock,
        // which is possible if the application drives its host.
        let cluster =
            if stat.mtime_ms > 0 { Some(clock::offset_of(service, stat.mtime_ms)) } else { None };
        let own = clock::own_offset(service);
        let mut readings = Readings { own, witnesses: Vec::new(), cluster };

        let mut offsets = SmallMap::new();
        // A witness answers with a write. `allowance(1)` is twice the measured time of one.
        let patience = ANSWER_MAX + service.client().shared().write_latency.allowance(1);
        let deadline = service.now() + patience;
        loop {
            let answers = self.candidates.answers(&question);
            for (witness, time) in &answers {
                if let Some(time) = time {
                    // An answer ages, so its offset is computed when it is first seen.
                    offsets.entry(witness.clone()).or_insert(clock::offset_of(service, *time));
                }
            }
            readings.witnesses = offsets.values().copied().collect();
            let is_complete = answers.iter().all(|(_, time)| time.is_some());
            self.asked = answers.into_iter().map(|(witness, _)| witness).collect();
            // The leader votes too.
            let voters = self.asked.len() + 1;
            if is_complete || readings.majority().is_some_and(|(_, votes)| 2 * votes > voters) {
                break;
            }

            let expiry = service.client().sleep(deadline.saturating_sub(service.now()));
            let Ok(changed) = self.candidates.changed().until(expiry).await else { break };
            changed?;
        }

        if readings.majority().is_none() && !service.client().is_remote() {
            // Only without a majority does the verdict use the Raft leader's clock. If this machine
            // is the Raft leader, its clock must not confirm itself.
            let status = service.client().status().await?;
            if status.leader == Some(status.id) {
                readings.cluster = None;
            }
        }
        self.compared_at = service.now();
        Ok(readings)
    }
}

const SKIPS: Metric = Metric::new(
    "quorate_schedule_clock_skips_total",
    "periods that a schedule has skipped because of a wrong clock",
);

/// The longest sleep, after which the leader reads the wall clock again.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// The time allowed for the answer of a candidate, beyond that for a write.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// The time for which a surprising reading must last before the schedule acts on it.
const GLITCH_MAX: Duration = Duration::from_secs(4);
/// The number of times that the clock is read during [`GLITCH_MAX`].
const GLITCH_SAMPLES: u32 = 16;
/// The interval at which a leader whose clock was outvoted asks again.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(10);
