//! Reports a service's jobs to its operator, in log records, metrics and the report of its session
//! (docs/design/operating.md). No safety rule depends on this module.
//!
//! Jobs register with the [`Reporter`] when they begin and end. The service's monitor calls
//! [`Reporter::check`] periodically, which builds a [`Draft`] of the report and passes it to the
//! [`Publisher`].

mod changes;
mod draft;
mod job;
mod publisher;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;

pub(super) use self::job::ClaimRole;
use self::{
    changes::ChangedJobs,
    draft::{Draft, NotedFailure},
    job::{JobEvent, RunningJob},
    publisher::Publisher,
};
use super::{
    Term,
    inner::Inner,
    operating::{LastFailure, recipe_checksum},
};
use crate::{
    base::{
        collections::{CollectOrdered, SlabMap, SlabSet},
        cost::{self, Unit},
        id::{SessionId, Zxid},
        path::Path,
    },
    client::Session,
};

/// The running jobs of one service, and the recent events that the report of its session shows.
#[derive(Default)]
pub(super) struct Reporter {
    /// The running jobs, by their keys, which grow with the time at which the jobs began.
    jobs: Mutex<SlabMap<u64, RunningJob>>,
    /// The keys of the jobs that the next check must visit.
    changed: ChangedJobs,
    /// The session and key of each job that has waited for its claim. Its znode was created when
    /// the wait began, so the report must state the job's age even if the job has not changed.
    late_starters: Mutex<SlabSet<(SessionId, u64)>>,
    /// The session, recipe checksum and key of each job whose recipe has a queue of waiters: a
    /// lock, an election or a schedule. The report lists the jobs of the contended recipes.
    by_recipe: Mutex<SlabSet<(SessionId, u32, u64)>>,
    /// The latest failure of each job, oldest first.
    failures: Mutex<Vec<NotedFailure>>,
    /// The times at which the jobs of leaders have recently finished, by their claims.
    finished_at: Mutex<BTreeMap<Zxid, Duration>>,
    /// The checksums of the recipes at which calls have waited.
    contended: Mutex<BTreeSet<u32>>,
    publisher: Mutex<Publisher>,
}

impl Reporter {
    /// Records that a job has begun after a wait of `waited`. Returns its key.
    pub(super) fn begin(&self, term: &Term, role: ClaimRole, waited: Duration) -> u64 {
        let key = term.client().next_id();
        let job = RunningJob::begin(term.clone(), role, waited);
        if job.has_waited {
            self.late_starters.lock().insert((term.session().id, key));
        }
        if let Some(checksum) = job.recipe_checksum {
            self.by_recipe.lock().insert((term.session().id, checksum, key));
        }
        self.jobs.lock().insert(key, job);
        self.changed.insert(key);
        key
    }

    /// Records that a job has ended. Its claim must not have been released yet.
    pub(super) fn end(&self, key: u64, service: &Inner) {
        let job = self.jobs.lock().remove(&key).expect("a job ends once");
        self.late_starters.lock().remove(&(job.term.session().id, key));
        if let Some(checksum) = job.recipe_checksum {
            self.by_recipe.lock().remove(&(job.term.session().id, checksum, key));
        }
        job.end(service);
        self.changed.remove(key);
    }

    /// Returns the terms of all running jobs.
    pub(super) fn terms(&self) -> Vec<(ClaimRole, Term)> {
        self.jobs.lock().values().map(|job| (job.role, job.term.clone())).collect()
    }

    /// Records the latest of `count` consecutive failures of a leader's or a partition's job.
    pub(super) fn failed(&self, path: &Path, partition: Option<u32>, count: u32, now: Duration) {
        let checksum = recipe_checksum(path);
        let mut failures = self.failures.lock();
        failures.retain(|earlier| (earlier.checksum, earlier.partition) != (checksum, partition));
        if failures.len() == ENTRIES_MAX {
            failures.remove(0);
        }
        failures.push(NotedFailure { checksum, partition, count, failed_at: now });
    }

    /// Records that the job of a leader has returned. That leader does not campaign again, and
    /// `quorate jobs` would otherwise show its election as vacant, and not as finished.
    pub(super) fn finished(&self, term: &Term) {
        let mut finished = self.finished_at.lock();
        if finished.len() == ENTRIES_MAX {
            // This removes the oldest claim, which has the lowest zxid.
            finished.pop_first();
        }
        finished.insert(term.token(), term.client().now());
    }

    /// Returns whether a job has failed or finished so recently that the report may not say so yet.
    /// The monitor ends once no call of the service needs it, but not while this is true.
    pub(super) fn has_recent_end(&self, now: Duration) -> bool {
        if self.failures.lock().iter().any(|failure| awaits_publication(failure.failed_at, now)) {
            return true;
        }
        // A job that has finished is not worth a first report, because a session with only a brief
        // job should write nothing.
        let has_report = self.publisher.lock().has_tried_to_write();
        has_report && self.finished_at.lock().values().any(|time| awaits_publication(*time, now))
    }

    /// Returns whether the report has a failure that an operator must still see.
    pub(super) fn shows_failure(&self, now: Duration) -> bool {
        self.failures.lock().iter().any(|failure| now.saturating_sub(failure.failed_at) < RETENTION)
    }

    /// Looks for jobs that are stalled or have lost their claims, and updates the report.
    pub(super) fn check(&self, service: &Arc<Inner>) {
        let now = service.client.now();
        let session = service.session.current();
        let current = session.as_ref().map(|(session, _)| session);

        let mut draft = Draft::default();
        self.describe_waits(service, &mut draft, now);
        let events = self.check_jobs(service, current, &mut draft, now);
        // A logger may block, which must not keep jobs from beginning or ending. So the events are
        // logged only now that no lock is held.
        for event in events {
            event.log();
        }
        self.describe_ended_jobs(&mut draft, now);

        let has_jobs = !self.jobs.lock().is_empty()
            || !draft.failures.is_empty()
            || !draft.finished_at.is_empty();
        // A call that is refused at once must leave the tree as it was, so a report needs a job or
        // a wait of some length.
        if !has_jobs && !service.waits.has_waiter_since(now.saturating_sub(WAIT_MIN)) {
            return;
        }
        if let Some((session, ttl)) = session {
            self.publisher.lock().publish(service, &session, Draft { ttl, ..draft });
        }
    }

    /// Checks the jobs that may have changed or that the report lists, and adds those of `session`
    /// to `draft`. Returns the events that the caller must log.
    fn check_jobs(
        &self,
        service: &Inner,
        session: Option<&Session>,
        draft: &mut Draft,
        now: Duration,
    ) -> Vec<JobEvent> {
        let mut keys = self.changed.take();
        if let Some(session) = session {
            self.add_listed_jobs(session.id(), &draft.contended, &mut keys);
        }
        cost::count(Unit::Visit, keys.len());

        let mut events = Vec::new();
        for key in keys {
            // The lock is taken for each job, so that a long check does not hold up the others.
            let mut jobs = self.jobs.lock();
            let Some(job) = jobs.get_mut(&key) else { continue };
            job.subscription = Some(self.changed.subscribe(key, &job.term));
            events.extend(job.check(service, now).into_iter().flatten());
            if job.needs_periodic_check() {
                self.changed.insert(key);
            }
            if session.is_some_and(|session| job.is_of(session)) {
                job.describe(draft, now);
            }
        }
        events
    }

    /// Adds to `keys` the jobs that the report of `session` may list even if they have not changed.
    fn add_listed_jobs(
        &self,
        session: SessionId,
        contended: &BTreeSet<u32>,
        keys: &mut BTreeSet<u64>,
    ) {
        // One job more than fits is needed to mark the report as truncated.
        let limit = ENTRIES_MAX + 1;
        let late_starters = self.late_starters.lock();
        let own = late_starters.range((session, 0)..=(session, u64::MAX));
        keys.extend(own.take(limit).map(|(_, key)| *key));

        // Take the oldest jobs across all recipes. The report omits brief jobs, so those of one
        // recipe must not displace the long-time holder of another.
        let by_recipe = self.by_recipe.lock();
        let mut oldest = BTreeSet::<u64>::new();
        for &checksum in contended {
            let jobs = by_recipe.range((session, checksum, 0)..=(session, checksum, u64::MAX));
            oldest.extend(jobs.take(limit).map(|(_, _, key)| *key));
        }
        keys.extend(oldest.into_iter().take(limit));
    }

    /// Adds the jobs that have recently failed or finished to `draft`, and forgets older ones.
    fn describe_ended_jobs(&self, draft: &mut Draft, now: Duration) {
        let mut failures = self.failures.lock();
        failures.retain(|failure| now.saturating_sub(failure.failed_at) < RETENTION);
        draft.failures.clone_from(&failures);
        drop(failures);

        // Finished jobs are listed only if the service has a report already, so that a session with
        // only a brief job writes nothing.
        if self.publisher.lock().has_tried_to_write() {
            let mut finished = self.finished_at.lock();
            finished.retain(|_, time| now.saturating_sub(*time) < RETENTION);
            draft.finished_at.clone_from(&finished);
        }
    }

    /// Adds the recipes at which calls wait to `draft`. A claim there may be granted long after its
    /// znode was created, and the report is rewritten only some time after the grant. Listing the
    /// recipe in advance tells a reader not to trust the znode's age (docs/design/operating.md,
    /// "The age of a claim").
    fn describe_waits(&self, service: &Inner, draft: &mut Draft, now: Duration) {
        // This selects the calls that wait for another holder, and those that have waited for the
        // cluster for at least `AGE_PRECISION`, the precision of the ages that an operator sees.
        let paths = service.waits.paths_since(now.saturating_sub(job::AGE_PRECISION));
        let current = paths.iter().map(recipe_checksum).collect_set();
        // A reader shows an unlisted claim at a contended recipe as new, unless the report is
        // truncated. A call that is not polled never begins its job, so its claim is never listed,
        // and would look new forever. Such a call therefore marks the report as truncated too.
        draft.is_truncated = current.len() > ENTRIES_MAX || service.waits.has_unpolled_call(now);
        // Earlier recipes stay, so that the next wait at one of them costs no write.
        let mut contended = self.contended.lock();
        contended.extend(&current);
        if contended.len() > ENTRIES_MAX {
            *contended = current.into_iter().take(ENTRIES_MAX).collect();
        }
        draft.contended.clone_from(&contended);
    }
}

/// Returns whether an event at `time` is so recent that the stored report may still lack it.
fn awaits_publication(time: Duration, now: Duration) -> bool {
    now.saturating_sub(time) < PUBLICATION_TIME
}

/// The time within which an event reaches the stored report. It covers a write in flight, the pause
/// after that write and the next check.
const PUBLICATION_TIME: Duration = Duration::from_secs(5);
/// The time for which the report shows a job that has failed or finished.
const RETENTION: Duration = LastFailure::RETENTION;
/// The most entries of each kind in a report, which bounds its size and the work of a check.
const ENTRIES_MAX: usize = 64;
/// The time for which a call without a claim must have lasted to be worth a report.
const WAIT_MIN: Duration = Duration::from_millis(200);
