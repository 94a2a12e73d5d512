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
    id::SessionId,
    path::Path,
};

#[derive(Default)]
pub(super) struct Reporter {
    jobs: Mutex<BTreeMap<u64, RunningJob>>,
    changed: ChangedJobs,
    /// The keys of the jobs that the record of each session names even while they are at rest.
    described: Mutex<BTreeSet<(SessionId, u64)>>,
    /// The latest failures, oldest first, each with its time in place of its age.
    failures: Mutex<Vec<RecentFailure>>,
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
        self.jobs.lock().insert(key, job);
        self.changed.insert(key);
        key
    }

    /// Records that a job has ended. Its claim must not have been released yet.
    pub(super) fn end(&self, key: u64, service: &Inner) {
        let job = self.jobs.lock().remove(&key).expect("a job ends once");
        self.described.lock().remove(&(job.term.session().id, key));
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

    /// Looks for jobs that are stalled or have lost their claims, and updates the record.
    pub(super) fn check(&self, service: &Arc<Inner>) {
        let now = service.client.now();
        let session = service.session.current();
        // It has times in place of ages, so that it changes only with the facts.
        let mut record = SessionRecord::default();
        let mut notices = Vec::new();
        let mut keys = self.changed.take();
        if let Some((session, _)) = &session {
            let described = self.described.lock();
            let own = described.range((session.id(), 0)..=(session.id(), u64::MAX));
            // One more than fits marks the record as truncated.
            keys.extend(own.take(ENTRIES_MAX + 1).map(|(_, key)| *key));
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
        // A call that is refused at once must leave the tree as it was.
        let has_jobs = !self.jobs.lock().is_empty() || !record.failures.is_empty();
        if !has_jobs && !service.waits.has_waiter_since(now.saturating_sub(WAIT_MIN)) {
            return;
        }
        if let Some((session, ttl)) = session {
            self.publisher.lock().publish(service, &session, SessionRecord { ttl, ..record });
        }
    }
}

/// The most entries of each kind in a record.
const ENTRIES_MAX: usize = 64;
/// The time for which a call without a claim must have lasted to be worth a record.
const WAIT_MIN: Duration = Duration::from_millis(200);
