//! Runs a blocking probe for async callers.
//!
//! The probe needs a thread: timers run on the node's thread, whose hang it has to report.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, OnceLock},
    thread,
};

use parking_lot::Mutex;

use crate::task::Notify;

/// The latest run of a probe. Concurrent callers share it, so at most one thread runs.
#[derive(Debug)]
pub(super) struct Background<T>(Mutex<Option<Arc<Run<T>>>>);

#[derive(Debug)]
struct Run<T> {
    /// Holds `None` if the probe has panicked.
    result: OnceLock<Option<T>>,
    finished: Notify,
}

impl<T: Clone + Send + Sync + 'static> Background<T> {
    /// Starts `probe` unless a run is in progress, and returns the result of that run.
    pub(super) async fn run(&self, probe: impl FnOnce() -> T + Clone + Send + 'static) -> T {
        let Some(run) = self.join_or_start(probe.clone()) else {
            // Blocking is better than reporting a failure that the member does not have.
            return probe();
        };
        let result = run.finished.wait_for(|| run.result.get().cloned()).await;
        result.expect("a probe does not panic")
    }

    /// Returns `None` if no thread can be created.
    fn join_or_start(&self, probe: impl FnOnce() -> T + Send + 'static) -> Option<Arc<Run<T>>> {
        let mut latest = self.0.lock();
        if latest.as_ref().is_none_or(|run| run.result.get().is_some()) {
            let run = Arc::new(Run { result: OnceLock::new(), finished: Notify::default() });
            let shared = Arc::clone(&run);
            let work = move || {
                let _ = shared.result.set(catch_unwind(AssertUnwindSafe(probe)).ok());
                shared.finished.notify_all();
            };
            thread::Builder::new().name("quorate-probe".to_owned()).spawn(work).ok()?;
            *latest = Some(run);
        }
        latest.clone()
    }
}

impl<T> Default for Background<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}
