//! A pool of threads that wait for responses.

use std::thread::Builder;

use crossbeam_channel::{Receiver, Sender, bounded};

type Job = Box<dyn FnOnce() + Send>;

/// A pool that grows to the peak number of concurrent requests. Its threads keep running, because
/// glibc can crash if a thread exits while it is being detached.
pub(crate) struct WorkerPool {
    jobs: Sender<Job>,
    next: Receiver<Job>,
}

impl WorkerPool {
    pub(crate) fn new() -> Self {
        // Without a buffer, `try_send` succeeds only if an idle thread is waiting for a job.
        let (jobs, next) = bounded(0);
        Self { jobs, next }
    }

    /// Runs `job` on an idle or new thread. Returns `false` if no thread can be spawned.
    pub(crate) fn run(&self, job: Job) -> bool {
        let Err(busy) = self.jobs.try_send(job) else {
            return true;
        };
        let (job, next) = (busy.into_inner(), self.next.clone());
        let work = move || {
            job();
            next.into_iter().for_each(|job| job());
        };
        Builder::new().spawn(work).is_ok()
    }
}
