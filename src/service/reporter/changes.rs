//! Tracks the jobs that the reporter's next check has to visit (docs/design/recipes.md, "Jobs at
//! rest").
//!
//! Instead of visiting all jobs, the reporter leaves a waker with each, which adds the job's key to
//! [`ChangedJobs`].

use std::{
    collections::BTreeSet,
    mem,
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
};

use parking_lot::Mutex;

use crate::{client::States, service::Term};

/// The keys of the jobs that may have changed. Clones refer to the same set.
#[derive(Clone, Default)]
pub(super) struct ChangedJobs(Arc<Mutex<BTreeSet<u64>>>);

/// Marks a job as changed when it is next polled, or the state of its claim changes.
pub(super) struct JobSubscription {
    /// The stream of the claim's states, which holds the waker for as long as it exists.
    _states: States,
}

/// A waker that marks one job as changed.
struct JobWaker {
    changed: ChangedJobs,
    key: u64,
}

impl ChangedJobs {
    pub(super) fn insert(&self, key: u64) {
        self.0.lock().insert(key);
    }

    pub(super) fn remove(&self, key: u64) {
        self.0.lock().remove(&key);
    }

    pub(super) fn take(&self) -> BTreeSet<u64> {
        mem::take(&mut self.0.lock())
    }

    /// Marks the job `key` as changed when it is next polled, or the state of its claim changes.
    /// Call this before examining the job, or a change in between would be missed.
    pub(super) fn subscribe(&self, key: u64, term: &Term) -> JobSubscription {
        let waker = Waker::from(Arc::new(JobWaker { changed: self.clone(), key }));
        term.wake_on_change(&waker);
        let mut states = term.ownership().states();
        // Poll until the stream is pending, which leaves the waker registered.
        while let Poll::Ready(Some(_)) = states.poll_next(&mut Context::from_waker(&waker)) {}
        JobSubscription { _states: states }
    }
}

impl Wake for JobWaker {
    fn wake(self: Arc<Self>) {
        self.changed.insert(self.key);
    }
}
