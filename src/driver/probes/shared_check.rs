//! A check whose result all concurrent callers share, so that overlapping pre-stop probes make only
//! one request for the permission to stop.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use crate::sys::task::Notify;

/// The latest run of a check. At most one is in progress.
#[derive(Debug)]
pub(crate) struct SharedCheck<T>(Mutex<Option<Arc<Run<T>>>>);

/// A handle that ends a run. If all clones are dropped first, the run ends without a result.
#[derive(Clone)]
pub(crate) struct CheckReporter<T>(Arc<Unfinished<T>>);

#[derive(Debug)]
struct Run<T> {
    /// Unset while the run is in progress, and `None` if it has ended without a result.
    result: OnceLock<Option<T>>,
    finished: Notify,
}

/// A guard that ends its run when it is dropped, so that no caller waits forever.
struct Unfinished<T>(Arc<Run<T>>);

impl<T: Clone> SharedCheck<T> {
    /// Calls `start` unless a run is in progress, and returns the result of the run. That is `None`
    /// if its [`CheckReporter`] was dropped without a report.
    ///
    /// `start` is called before this returns, and may block. Dropping the future does not end the
    /// run.
    pub(crate) fn run<F: FnOnce(CheckReporter<T>)>(
        &self,
        start: F,
    ) -> impl Future<Output = Option<T>> + use<T, F> {
        let mut latest = self.0.lock();
        let in_progress = latest.clone().filter(|run| run.result.get().is_none());
        let run = match in_progress {
            Some(run) => run,
            None => {
                let run = Arc::new(Run { result: OnceLock::new(), finished: Notify::default() });
                *latest = Some(Arc::clone(&run));
                // `start` may block, which must not keep other callers from joining the run.
                drop(latest);
                start(CheckReporter(Arc::new(Unfinished(Arc::clone(&run)))));
                run
            }
        };
        async move { run.finished.wait_for(|| run.result.get().cloned()).await }
    }
}

impl<T> Default for SharedCheck<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T> CheckReporter<T> {
    pub(crate) fn report(self, result: T) {
        self.0.finish(Some(result));
    }
}

impl<T> Unfinished<T> {
    fn finish(&self, result: Option<T>) {
        // Only the first result counts, so the drop after a report changes nothing.
        if self.0.result.set(result).is_ok() {
            self.0.finished.notify_all();
        }
    }
}

impl<T> Drop for Unfinished<T> {
    fn drop(&mut self) {
        self.finish(None);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn callers_share_a_run_until_it_has_ended() {
        let check = SharedCheck::default();
        let mut reporter = None;
        let first = check.run(|new| reporter = Some(new));
        // The run outlives the future of the caller that has started it.
        drop(first);
        let second = check.run(|_| panic!("a run is in progress"));
        reporter.unwrap().report(1);
        // The next caller starts a new run, while `second` keeps the result of the first run. The
        // outer `Some` says that the future is ready, and the inner one that the run has a result.
        assert_eq!(check.run(|new| new.report(2)).now_or_never(), Some(Some(2)));
        assert_eq!(second.now_or_never(), Some(Some(1)));
    }

    #[test]
    fn an_abandoned_run_has_no_result_and_does_not_block_the_next() {
        let check = SharedCheck::default();
        // `drop` discards the reporter without a report.
        assert_eq!(check.run(drop).now_or_never(), Some(None));
        assert_eq!(check.run(|new| new.report(1)).now_or_never(), Some(Some(1)));
    }
}
