//! Tasks, timers and blocking waits, which a [`Client`] provides on top of its host.

use std::{
    future::{Future, poll_fn},
    pin::{Pin, pin},
    sync::{Arc, Weak},
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use crate::{
    client::{
        Client, Completion, Error, Shared,
        state::{expiry::Expiry, services::Shutdown},
    },
    task::{HOST_SLEEP_MAX, Parker, Subscription, Tasks, Timer, refuse_to_wait},
};

impl Client {
    /// Runs `work`, which may write, on the host, even if the returned completion is dropped.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Completion<T> {
        self.start(Effect::Writes, work).0
    }

    /// Like [`run`](Self::run), for work that has no effect.
    pub(crate) fn run_read<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Completion<T> {
        self.start(Effect::None, work).0
    }

    /// Runs `work` on the host until it completes or the returned completion is dropped.
    pub(crate) fn run_cancellable<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Completion<T> {
        let (completion, id) = self.start(Effect::None, work);
        completion.cancelling(self.task_waker(id, Tasks::cancel))
    }

    /// Like [`run_cancellable`](Self::run_cancellable), for work that waits for a write.
    pub(crate) fn await_write<T: Send + 'static>(
        &self,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Completion<T> {
        let (completion, id) = self.start(Effect::Writes, work);
        completion.cancelling(self.task_waker(id, Tasks::cancel))
    }

    /// Starts a task, and returns its result and its id.
    fn start<T: Send + 'static>(
        &self,
        effect: Effect,
        work: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> (Completion<T>, u64) {
        let (completion, mut promise) = self.promise();
        // A host that stops drops its tasks, whose writes may still be applied.
        if effect == Effect::Writes && !self.is_stopped() {
            promise.submitted();
        }
        (completion, self.start_task(Box::pin(async move { promise.fill(work.await) })))
    }

    /// Runs `work` on the host, or drops it if the host has stopped.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        self.start_task(Box::pin(work));
    }

    fn start_task(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) -> u64 {
        let id = self.next_id();
        self.shared.tasks.insert(id, future, self.task_waker(id, Tasks::wake));
        self.signal().request_turn();
        id
    }

    fn task_waker(&self, id: u64, schedule: fn(&Tasks, u64) -> bool) -> Waker {
        Arc::new(TaskWaker { shared: Arc::downgrade(&self.shared), id, schedule }).into()
    }

    /// Waits until `duration` has passed or the host has stopped.
    pub(crate) fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send + use<> {
        let client = self.clone();
        let deadline = self.now().saturating_add(duration);
        let mut timer = None;
        poll_fn(move |cx| {
            if client.now() >= deadline {
                return Poll::Ready(());
            }
            // The old timer sorts first, so replacing it does not wake the host again.
            timer.replace(Timer::new(&client, deadline, cx.waker().clone()));
            if client.is_stopped() { Poll::Ready(()) } else { Poll::Pending }
        })
    }

    /// Returns whether the host has stopped for good.
    pub(crate) fn is_stopped(&self) -> bool {
        self.shared.timers.is_stopped()
    }

    /// Polls a future on this thread until it is ready, at most for `timeout`.
    ///
    /// # Panics
    ///
    /// In a simulation, if it would block.
    pub(crate) fn block_on<T>(
        &self,
        timeout: Option<Duration>,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        let mut future = pin!(future);
        let parker = Arc::new(Parker::default());
        let waker = Arc::clone(&parker).into();
        let until = timeout.map(|timeout| self.now().saturating_add(timeout));
        loop {
            if let Poll::Ready(result) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Some(result);
            }
            let left = until.map(|until| until.saturating_sub(self.now()));
            if left == Some(Duration::ZERO) {
                return None;
            }
            refuse_to_wait(self.signal().is_simulated());
            parker.wait(left);
        }
    }

    /// Closes every service of this host. Must not be called on the host's thread.
    ///
    /// Blocks for the time that jobs get to end, and then until the sessions are closed or no write
    /// has completed for [`Shared::close_wait`].
    pub(crate) fn close_services(&self) {
        let _closing = self.shared.services.closing.lock();
        let services = std::mem::take(&mut *self.shared.services.open.lock());
        let services: Vec<_> = services.values().filter_map(Weak::upgrade).collect();
        let shut_down = |service| Shutdown::shut_down(Arc::clone(service), Error::stopped(false));
        let mut closing: Vec<_> = services.iter().map(shut_down).collect();
        // The results do not matter: a session that could not be closed expires.
        let timeout = closing.iter().map(|service| service.jobs_timeout).max();
        self.block_on(timeout, async {
            for service in &mut closing {
                let _ = (&mut service.jobs).await;
            }
        });
        let mut closed = pin!(async {
            for service in closing {
                let _ = service.session.await;
            }
        });
        let queued = || services.iter().map(|service| service.queued_writes()).sum::<usize>();
        loop {
            let before = queued();
            if self.block_on(Some(self.shared.close_wait()), &mut closed).is_some()
                || queued() >= before
            {
                return;
            }
        }
    }
}

/// The effect that a task may have had if the host stops before it completes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    None,
    Writes,
}

/// A waker that schedules a task to be polled or cancelled in the host's next turn.
struct TaskWaker {
    shared: Weak<Shared>,
    id: u64,
    schedule: fn(&Tasks, u64) -> bool,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        let Some(shared) = self.shared.upgrade() else { return };
        if (self.schedule)(&shared.tasks, self.id) {
            shared.signal.request_turn();
        }
    }
}

impl Timer {
    /// Starts a timer. The caller must check [`Client::is_stopped`] afterwards.
    pub(crate) fn new(client: &Client, deadline: Duration, waker: Waker) -> Self {
        let (timer, is_first) =
            Self::insert(&client.shared.timers, client.next_id(), deadline, waker);
        if is_first && deadline <= client.now().saturating_add(HOST_SLEEP_MAX) {
            client.signal().request_turn();
        }
        timer
    }
}

impl Expiry {
    /// Subscribes to the lease being suspended, resumed or ended.
    pub(crate) fn subscribe(&self, client: &Client, subscription: &mut Subscription) {
        subscription.add(&self.changed);
        let mut timer = self.timer.lock();
        if !timer.as_ref().is_some_and(Timer::is_pending) {
            let until = self.until(&client.shared.clock);
            let is_live = client.now() < until;
            *timer = is_live.then(|| Timer::new(client, until, self.changed.waker()));
        }
    }
}
