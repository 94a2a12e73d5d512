//! Tasks, timers and blocking waits, which a [`Client`] provides on top of its host, and the
//! blocking shutdown of that host's services.
//!
//! The host polls the tasks in its turns, so they need no thread or runtime of the application.

use std::{
    pin::{Pin, pin},
    sync::{Arc, Weak},
    task::{Context, Poll, Waker},
    time::Duration,
};

use futures_util::FutureExt;

use crate::{
    client::{
        Client, Completion, Error,
        state::services::{Closing, Shutdown},
    },
    sys::task::{self, Task},
};

impl Client {
    /// Runs `work`, which may write, on the host, even if the returned completion is dropped.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Completion<T> {
        let (completion, task) = self.start(Effect::Writes, work);
        task.detach();
        completion
    }

    /// Runs `work` on the host until it completes or the returned completion is dropped. If the
    /// host stops first, the error says that the call has had no effect.
    pub(crate) fn run_cancellable<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Completion<T> {
        let (completion, task) = self.start(Effect::None, work);
        completion.cancelling(task)
    }

    /// Like [`run_cancellable`](Self::run_cancellable), for work that writes. If the host stops
    /// first, the error says that the outcome is unknown.
    pub(crate) fn run_cancellable_write<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Completion<T> {
        let (completion, task) = self.start(Effect::Writes, work);
        completion.cancelling(task)
    }

    /// Like [`run_cancellable`](Self::run_cancellable), but polls `work` on the calling thread, and
    /// then on each thread that wakes it. That saves the host a task and a turn.
    ///
    /// A host that stops does not drop `work`, which must therefore await only completions.
    pub(crate) fn run_inline<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Completion<T> {
        let (completion, promise) = self.promise();
        completion.cancelling(task::spawn_inline(Box::pin(work.map(|result| promise.fill(result)))))
    }

    /// Spawns `work` on the host, and returns the completion for its result together with its task.
    fn start<T: Send + 'static>(
        &self,
        effect: Effect,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> (Completion<T>, Task) {
        let (completion, mut promise) = self.promise();
        // A host that stops drops its tasks, whose writes may still be applied. One that has
        // already stopped never starts the work.
        if effect == Effect::Writes && !self.is_stopped() {
            promise.mark_submitted();
        }
        (completion, self.spawn_cancellable(work.map(|result| promise.fill(result))))
    }

    /// Runs `work` on the host, or drops it if the host has stopped.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.spawn_cancellable(work).detach();
    }

    /// Runs `work` on the host until it completes or the returned task is dropped.
    pub(crate) fn spawn_cancellable(
        &self,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> Task {
        self.shared.tasks.spawn(work)
    }

    /// Waits until `duration` has passed or the host has stopped.
    pub(crate) fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send + use<> {
        self.shared.timers.sleep(duration)
    }

    /// Returns whether the host has stopped for good.
    pub(crate) fn is_stopped(&self) -> bool {
        self.shared.timers.is_stopped()
    }

    /// Returns whether this process is the child of a `fork`, in which the host does not run.
    pub(crate) fn is_forked(&self) -> bool {
        self.signal().loop_thread().is_forked()
    }

    /// Turns the wait of a call into an error if the host does not run in this process.
    pub(crate) fn fail_if_forked<T>(&self, poll: Poll<Result<T, Error>>) -> Poll<Result<T, Error>> {
        if poll.is_pending() && self.is_forked() { Poll::Ready(Err(Error::Forked)) } else { poll }
    }

    /// Like [`block_on`](Self::block_on), for a call that fails if the host does not run in this
    /// process.
    pub(crate) fn block_on_call<T>(
        &self,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        if self.is_forked() { Err(Error::Forked) } else { self.block_on(call) }
    }

    /// Polls `future` once without an executor, and returns its output if it is ready. When it can
    /// go on, it asks the host of this client for a turn, so poll it again after each turn.
    ///
    /// This is for an async block, or a call that has no `try_take`. Do not poll a future again
    /// after it has completed.
    ///
    /// ```no_run
    /// # fn example(mut host: quorate::Host, service: quorate::Service) {
    /// let mut copy = std::pin::pin!(async {
    ///     let value = service.get("/from").await?;
    ///     service.put("/to", value.unwrap_or_default()).await
    /// });
    /// let result = loop {
    ///     let turn = host.turn(host.now());
    ///     // Send `turn.messages` here.
    ///     match service.client().poll(copy.as_mut()) {
    ///         Some(result) => break result,
    ///         None => host.wait(turn.timeout),
    ///     }
    /// };
    /// # }
    /// ```
    pub fn poll<F: Future + ?Sized>(&self, future: Pin<&mut F>) -> Option<F::Output> {
        let waker = Waker::from(Arc::clone(&self.shared.signal));
        match future.poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => Some(output),
            Poll::Pending => None,
        }
    }

    /// Runs `future` on this thread. Panics if it waits for a host that needs this thread.
    pub(crate) fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.block_on_timeout(None, future).expect("it has no timeout")
    }

    /// Like [`block_on`](Self::block_on), but returns `None` once `timeout` has passed.
    pub(crate) fn block_on_timeout<T>(
        &self,
        timeout: Option<Duration>,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        task::block_on(Some(self.signal().loop_thread()), timeout, future)
    }

    /// Closes every service of this host. Must not be called on the host's thread.
    ///
    /// Blocks for the time that jobs get to end, and then until the sessions are closed or no write
    /// has completed for [`close_wait`](super::Shared::close_wait).
    pub(crate) fn close_services(&self) {
        if self.is_forked() {
            return;
        }
        // A concurrent stop waits here until the services are closed.
        let _stop_guard = self.shared.services.stop_lock.lock();
        // This records that a shutdown is in progress, and since when, from which an anchor learns
        // when the schedules have stopped. No `end_shutdown` follows, because the host is about to
        // stop.
        self.shared.services.begin_shutdown(self.shared.clock.wall());
        let services = std::mem::take(&mut *self.shared.services.open.lock());
        let services: Vec<_> = services.values().filter_map(Weak::upgrade).collect();
        let mut closing = Vec::with_capacity(services.len());
        for service in &services {
            // Later calls of the service get this error.
            closing.push(Shutdown::shut_down(Arc::clone(service), Error::stopped_without_effect()));
        }
        self.wait_for_jobs(&services, &mut closing);

        // Wait for the sessions to close, but only as long as their write queues keep shrinking.
        let mut closed = pin!(async {
            for service in closing {
                // The result does not matter: a session that could not be closed expires.
                let _ = service.session.await;
            }
        });
        let queued = || services.iter().map(|service| service.queued_writes()).sum::<usize>();
        loop {
            let before = queued();
            if self.block_on_timeout(Some(self.shared.close_wait()), &mut closed).is_some()
                || queued() >= before
            {
                return;
            }
        }
    }

    /// Blocks until the jobs of the services that are `closing` have ended, but at most for the
    /// longest of their timeouts.
    ///
    /// This does not wait for jobs that only the blocked thread could poll, as in a runtime with
    /// one thread. Such jobs could make no progress during the wait, and their session expires
    /// whether or not this waits.
    fn wait_for_jobs(&self, services: &[Arc<dyn Shutdown>], closing: &mut [Closing]) {
        let mut remaining =
            closing.iter().map(|service| service.jobs_timeout).max().unwrap_or_default();
        let mut all_ended = pin!(async {
            for service in closing {
                // This fails only if the host has stopped, and then there is nothing to wait for.
                let _ = (&mut service.jobs).await;
            }
        });
        while !remaining.is_zero() {
            // `jobs_need_this_thread` tells whether this thread was the last to poll a service's
            // jobs, and if so wakes them. If it is still true after `POLL_WAIT`, no other thread is
            // going to poll them, so the shutdown goes on without them.
            let suspects: Vec<_> =
                services.iter().filter(|service| service.jobs_need_this_thread()).collect();
            if self.block_on_timeout(Some(POLL_WAIT), &mut all_ended).is_some() {
                return;
            }
            for service in suspects {
                if service.jobs_need_this_thread() {
                    service.abandon_jobs();
                }
            }
            remaining = remaining.saturating_sub(POLL_WAIT);
        }
    }
}

/// The effect that a task may have had if the host stops before it completes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    None,
    Writes,
}

/// The time that an executor gets to poll a woken job on a thread other than the blocked one.
const POLL_WAIT: Duration = Duration::from_millis(250);
