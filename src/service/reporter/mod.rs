//! What a service tells its operator about its jobs: log records, metrics and the record of its
//! session (docs/design/operating.md).
//!
//! No safety rule depends on it.

mod changes;
mod job;
mod publisher;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;

pub(super) use self::job::Role;
use self::{changes::ChangedJobs, job::RunningJob, publisher::Publisher};
use super::{
    Term,
    failure::RECOVERY,
    inner::Inner,
    operating::{RecentFailure, SessionRecord},
};
use crate::{
    cost::{self, Unit},
    id::{SessionId, Zxid},
    path::Path,
};

#[derive(Default)]
pub(super) struct Reporter {
    jobs: Mutex<BTreeMap<u64, RunningJob>>,
    changed: ChangedJobs,
    /// The keys of the jobs that the record of each session names even while they are at rest.
    described: Mutex<BTreeSet<(SessionId, u64)>>,
    /// The keys of the jobs that have come through a queue, by the checksum of their recipe. The
    /// record names those of the contended recipes.
    queued: Mutex<BTreeSet<(SessionId, u32, u64)>>,
    /// The latest failures, oldest first, each with its time in place of its age.
    failures: Mutex<Vec<RecentFailure>>,
    /// The times at which the jobs of leaders have recently finished, by their claims.
    finished: Mutex<BTreeMap<Zxid, Duration>>,
    /// The checksums of the recipes at which calls have waited.
    contended: Mutex<BTreeSet<u32>>,
    publisher: Mutex<Publisher>,
}

impl Reporter {
    /// Records that a job has begun after a wait of `waited`. Returns its key.
    pub(super) fn begin(&self, term: &Term, role: Role, waited: Duration) -> u64 {
        let key = term.client().next_id();
        let job = RunningJob::begin(term.clone(), role, waited);
        if job.is_always_described() {
            self.described.lock().insert((term.session().id, key));
        }
        if let Some(checksum) = job.queue {
            self.queued.lock().insert((term.session().id, checksum, key));
        }
        self.jobs.lock().insert(key, job);
        self.changed.insert(key);
        key
    }

    /// Records that a job has ended. Its claim must not have been released yet.
    pub(super) fn end(&self, key: u64, service: &Inner) {
        let job = self.jobs.lock().remove(&key).expect("a job ends once");
        self.described.lock().remove(&(job.term.session().id, key));
        if let Some(checksum) = job.queue {
            self.queued.lock().remove(&(job.term.session().id, checksum, key));
        }
        job.end(service);
        self.changed.remove(key);
    }

    /// Returns the terms of all running jobs.
    pub(super) fn terms(&self) -> Vec<(Role, Term)> {
        self.jobs.lock().values().map(|job| (job.role, job.term.clone())).collect()
    }

    /// Records the failure of a leader's or a partition's job.
    pub(super) fn failed(&self, path: &Path, partition: Option<u32>, count: u32, now: Duration) {
        let checksum = RecentFailure::checksum_of(path);
        let mut failures = self.failures.lock();
        failures.retain(|earlier| (earlier.checksum, earlier.partition) != (checksum, partition));
        if failures.len() == ENTRIES_MAX {
            failures.remove(0);
        }
        failures.push(RecentFailure { checksum, partition, count, age: now });
    }

    /// Records that the job of a leader has finished, so that its election does not look vacant.
    pub(super) fn finished(&self, term: &Term) {
        let mut finished = self.finished.lock();
        if finished.len() == ENTRIES_MAX {
            finished.pop_first();
        }
        finished.insert(term.token(), term.client().now());
    }

    /// Returns whether a job has just failed or finished. The record must still say so, even if
    /// that was the last call of the service.
    pub(super) fn has_recent_end(&self, now: Duration) -> bool {
        let is_recent = |time: &Duration| now.saturating_sub(*time) < PUBLICATION_TIME;
        if self.failures.lock().iter().any(|failure| is_recent(&failure.age)) {
            return true;
        }
        let has_record = self.publisher.lock().has_begun();
        has_record && self.finished.lock().values().any(is_recent)
    }

    /// Returns whether the record has a failure that an operator must still see.
    pub(super) fn shows_failure(&self, now: Duration) -> bool {
        self.failures.lock().iter().any(|failure| now.saturating_sub(failure.age) < RECOVERY)
    }

    /// Looks for jobs that are stalled or have lost their claims, and updates the record.
    pub(super) fn check(&self, service: &Arc<Inner>) {
        let now = service.client.now();
        let session = service.session.current();
        // It has times in place of ages, so that it changes only with the facts.
        let mut record = SessionRecord::default();
        self.describe_waits(service, &mut record, now);
        let mut notices = Vec::new();
        let mut keys = self.changed.take();
        if let Some((session, _)) = &session {
            let described = self.described.lock();
            let own = described.range((session.id(), 0)..=(session.id(), u64::MAX));
            // One more than fits marks the record as truncated.
            keys.extend(own.take(ENTRIES_MAX + 1).map(|(_, key)| *key));
            let queued = self.queued.lock();
            // The oldest jobs of all recipes go first. The record omits brief ones, so those of one
            // recipe must not displace the holder of another.
            let mut oldest = BTreeSet::<u64>::new();
            for &checksum in &record.contended {
                let jobs =
                    queued.range((session.id(), checksum, 0)..=(session.id(), checksum, u64::MAX));
                oldest.extend(jobs.take(ENTRIES_MAX + 1).map(|(_, _, key)| *key));
            }
            keys.extend(oldest.into_iter().take(ENTRIES_MAX + 1));
        }
        cost::count(Unit::Visit, keys.len());
        for key in keys {
            let mut jobs = self.jobs.lock();
            let Some(job) = jobs.get_mut(&key) else { continue };
            job.subscription = Some(self.changed.subscribe(key, &job.term));
            notices.extend(job.check(service, now).into_iter().flatten());
            if job.is_timed() {
                self.changed.insert(key);
            }
            if session.as_ref().is_some_and(|(session, _)| job.is_of(session)) {
                job.describe(&mut record, now);
            }
        }
        // A logger may block, which must not keep jobs from beginning or ending.
        notices.into_iter().for_each(job::Notice::log);
        let mut failures = self.failures.lock();
        failures.retain(|failure| now.saturating_sub(failure.age) < RECOVERY);
        record.failures.clone_from(&failures);
        drop(failures);
        // A session with only a brief job writes nothing.
        if self.publisher.lock().has_begun() {
            let mut finished = self.finished.lock();
            finished.retain(|_, time| now.saturating_sub(*time) < RECOVERY);
            record.finished.clone_from(&finished);
        }
        // A call that is refused at once must leave the tree as it was.
        let has_jobs = !self.jobs.lock().is_empty()
            || !record.failures.is_empty()
            || !record.finished.is_empty();
        if !has_jobs && !service.waits.has_waiter_since(now.saturating_sub(WAIT_MIN)) {
            return;
        }
        if let Some((session, ttl)) = session {
            self.publisher.lock().publish(service, &session, SessionRecord { ttl, ..record });
        }
    }

    /// Announces the recipes whose claims may be much younger than their znodes. A grant is
    /// published too late for that (docs/design/operating.md, "The age of a claim").
    fn describe_waits(&self, service: &Inner, record: &mut SessionRecord, now: Duration) {
        let paths = service.waits.paths_since(now.saturating_sub(job::BRIEF));
        let current: BTreeSet<u32> = paths.iter().map(RecentFailure::checksum_of).collect();
        // A call that is not polled never begins its job, so its claim would look new forever.
        record.is_truncated = current.len() > ENTRIES_MAX || service.waits.has_unpolled_call(now);
        // Earlier recipes stay, so that the next wait at one of them costs no write.
        let mut contended = self.contended.lock();
        contended.extend(&current);
        if contended.len() > ENTRIES_MAX {
            *contended = current.into_iter().take(ENTRIES_MAX).collect();
        }
        record.contended.clone_from(&contended);
    }
}

/// Covers a write in flight, the pause after it and the next check.
const PUBLICATION_TIME: Duration = Duration::from_secs(5);
/// The most entries of each kind in a record.
const ENTRIES_MAX: usize = 64;
/// The time for which a call without a claim must have lasted to be worth a record.
const WAIT_MIN: Duration = Duration::from_millis(200);
