//! Generating load on one thread, and measuring its CPU time.

use std::{
    cell::RefCell,
    collections::VecDeque,
    future::poll_fn,
    rc::Rc,
    task::{Poll, Waker},
    time::Duration,
};

use quorate::client::{Completion, Error};
use rustix::time::{ClockId, clock_gettime};
use tokio::task::JoinSet;

use crate::Outcome;

/// Returns the CPU time that this process uses while `work` runs.
pub(crate) async fn cpu_time(work: impl Future<Output = Outcome>) -> Outcome<Duration> {
    let start = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime))?;
    work.await?;
    Ok(Duration::try_from(clock_gettime(ClockId::ProcessCPUTime))? - start)
}

/// Awaits all `writes`, and keeps [`WINDOW`] of them in flight.
pub(crate) async fn pipeline(writes: impl Iterator<Item = Completion<()>>) -> Outcome {
    let mut in_flight = VecDeque::with_capacity(WINDOW);
    for write in writes {
        in_flight.push_back(write);
        if in_flight.len() == WINDOW {
            in_flight.pop_front().ok_or("the window is empty")?.await?;
        }
    }
    for write in in_flight {
        write.await?;
    }
    Ok(())
}

/// Background tasks that count their progress. They are cancelled when this is dropped.
#[derive(Default)]
pub(crate) struct Tasks {
    tasks: JoinSet<()>,
    counter: Counter,
}

impl Tasks {
    pub(crate) fn spawn<F>(&mut self, task: impl FnOnce(Counter) -> F)
    where
        F: Future<Output = Result<(), Error>> + 'static,
    {
        let counter = self.counter.clone();
        let task = task(counter.clone());
        self.tasks.spawn_local(async move {
            if let Err(error) = task.await {
                let mut progress = counter.0.borrow_mut();
                progress.error = Some(error);
                progress.wake();
            }
        });
    }

    pub(crate) fn count(&self) -> usize {
        self.counter.0.borrow().count
    }

    /// Waits until the count reaches `target`, or a task fails.
    pub(crate) async fn reach(&self, target: usize) -> Outcome {
        poll_fn(|cx| {
            let mut progress = self.counter.0.borrow_mut();
            if let Some(error) = progress.error.take() {
                return Poll::Ready(Err(error.into()));
            }
            if progress.count >= target {
                return Poll::Ready(Ok(()));
            }
            progress.target = target;
            progress.waker = Some(cx.waker().clone());
            Poll::Pending
        })
        .await
    }

    /// Cancels the tasks, and waits until they have been dropped.
    pub(crate) async fn cancel(mut self) {
        self.tasks.shutdown().await;
    }
}

#[derive(Clone, Default)]
pub(crate) struct Counter(Rc<RefCell<Progress>>);

impl Counter {
    pub(crate) fn increment(&self) {
        let mut progress = self.0.borrow_mut();
        progress.count += 1;
        if progress.count == progress.target {
            progress.wake();
        }
    }
}

#[derive(Default)]
struct Progress {
    count: usize,
    target: usize,
    waker: Option<Waker>,
    error: Option<Error>,
}

impl Progress {
    fn wake(&mut self) {
        self.waker.take().into_iter().for_each(Waker::wake);
    }
}

/// The number of requests in flight, at every size.
pub(crate) const WINDOW: usize = 250;
