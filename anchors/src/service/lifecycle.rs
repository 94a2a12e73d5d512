//! Runs the tasks of a service, and stops them in order.

use std::{
    error::Error,
    fmt,
    future::{IntoFuture, poll_fn},
    panic::{AssertUnwindSafe, Location},
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::FutureExt as _;
use quorate::{Member, member::MemberError};
use tokio::{
    sync::watch,
    task::{JoinError, JoinSet},
    time::timeout,
};

use crate::report::with_causes;

/// The jobs and servers of a service, which [`run`](Self::run) stops in the right order.
///
/// At the signal, the servers get [some time](Self::drain_timeout) to finish their requests. The
/// jobs then get notice and move to other instances, and the member [shuts down](Member::shutdown).
/// If a job or a server ends first, the servers and jobs stop in the same order, but the instance
/// remains a member, and `run` returns [`RunError::TaskEnded`]. The jobs then get at most 8 s, and
/// the error says where the failed task was spawned.
///
/// With an anchor, a shutdown gives up the instance's vote and data. That is right for a pod that
/// is being deleted. A process whose task has failed skips the shutdown, and restarts with its
/// directory. Otherwise a failure that occurs on every instance would lose the tree.
///
/// Kubernetes also sends SIGTERM before it restarts a container whose liveness or startup probe has
/// failed. Give those probes `terminationGracePeriodSeconds: 1`, as quorate's Helm chart does. The
/// process is then killed long before the last instance would give up the tree.
///
/// The servers stop at the signal, so the load balancer must have stopped using the instance by
/// then. quorate's Helm chart delays the signal for that.
///
/// Dropping a `Lifecycle`, or the future of `run`, aborts its tasks.
///
/// # Examples
///
/// ```no_run
/// # async fn example(routes: axum::Router) -> Result<(), Box<dyn std::error::Error>> {
/// let mut lifecycle = quorate_anchors::Lifecycle::until_sigterm()?;
/// let member = quorate::Member::standalone().start()?;
/// lifecycle.spawn(member.lead("/leader", |term| async move { term.stopping().await }));
/// let server = axum::serve(quorate_anchors::listen("HTTP", 8000).await?, routes);
/// lifecycle.serve(|stopping| server.with_graceful_shutdown(stopping));
/// lifecycle.run(&member).await?;
/// # Ok(()) }
/// ```
#[must_use = "dropping it aborts its tasks: call `run`"]
pub struct Lifecycle {
    signal: Pin<Box<dyn Future<Output = ()> + Send>>,
    has_signal_arrived: bool,
    /// The tasks of [`spawn`](Self::spawn), which keep running during the shutdown.
    jobs: JoinSet<TaskEnd>,
    servers: JoinSet<TaskEnd>,
    /// Dropping this tells the servers to stop.
    serving: Option<watch::Sender<()>>,
    drain_timeout: Duration,
}

impl Lifecycle {
    /// Returns a lifecycle that ends at SIGTERM.
    ///
    /// Call this before the member starts, so that an early signal is not missed. From this call
    /// on, SIGTERM no longer kills the process, and takes effect only in [`run`](Self::run). Other
    /// listeners of tokio still get it, and all other signals keep their effect.
    ///
    /// # Errors
    ///
    /// Fails if the operating system refuses the signal handler.
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime, or in one without its I/O driver.
    #[cfg(unix)]
    pub fn until_sigterm() -> std::io::Result<Self> {
        use tokio::signal::unix::{SignalKind, signal};

        let mut terminated = signal(SignalKind::terminate())?;
        Ok(Self::until(async move {
            terminated.recv().await;
        }))
    }

    /// Returns a lifecycle that ends when `signal` completes, and handles no signal itself.
    ///
    /// With an anchor, `signal` must mean that this instance will not return with its directory.
    pub fn until(signal: impl Future<Output = ()> + Send + 'static) -> Self {
        Self {
            signal: Box::pin(signal),
            has_signal_arrived: false,
            jobs: JoinSet::new(),
            servers: JoinSet::new(),
            serving: Some(watch::Sender::new(())),
            drain_timeout: DRAIN_TIMEOUT,
        }
    }

    /// Sets the time that the servers get to finish their requests. Default: 3 s.
    ///
    /// The jobs move only afterwards, so add this time to the grace period of the process. A
    /// request that takes longer goes on during the shutdown, in which it can get no further lock.
    pub fn drain_timeout(mut self, timeout: Duration) -> Self {
        self.drain_timeout = timeout;
        self
    }

    /// Spawns a task that must run for as long as the service does, such as a call of `lead` or the
    /// server of the probes. If it returns, fails or panics before the signal, the service ends.
    ///
    /// The task keeps running during the shutdown, and is aborted after it. Its result is ignored
    /// once the jobs have notice, because their calls then fail with `ServiceClosed`.
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime.
    #[track_caller]
    pub fn spawn<F, T, E>(&mut self, task: F)
    where
        F: IntoFuture<Output = Result<T, E>, IntoFuture: Send + 'static>,
        T: 'static,
        E: Into<Box<dyn Error + Send + Sync>> + 'static,
    {
        self.jobs.spawn(track(task.into_future(), Location::caller()));
    }

    /// Spawns a server whose requests use the member, and must finish before its shutdown.
    ///
    /// `start` gets a future that completes when the server must stop accepting requests, as
    /// axum's `with_graceful_shutdown` and tonic's `serve_with_shutdown` expect. If the server
    /// returns, fails or panics before that, the service ends.
    ///
    /// # Panics
    ///
    /// Panics outside a tokio runtime.
    #[track_caller]
    pub fn serve<F, T, E>(
        &mut self,
        start: impl FnOnce(Pin<Box<dyn Future<Output = ()> + Send>>) -> F,
    ) where
        F: IntoFuture<Output = Result<T, E>, IntoFuture: Send + 'static>,
        T: 'static,
        E: Into<Box<dyn Error + Send + Sync>> + 'static,
    {
        let mut serving = self.serving.as_ref().expect("only `run` takes it").subscribe();
        // No value is ever sent, so this waits until the sender is dropped.
        let stopping = Box::pin(async move { while serving.changed().await.is_ok() {} });
        self.servers.spawn(track(start(stopping).into_future(), Location::caller()));
    }

    /// Waits for the signal or for the end of a task, and then stops the service.
    ///
    /// Return its error from `main`, so that the process exits with a failure and is restarted.
    ///
    /// # Errors
    ///
    /// Returns [`RunError::TaskEnded`] if a task has ended before the signal, or has failed while
    /// the servers were finishing. Returns [`RunError::Shutdown`] if the shutdown fails.
    pub async fn run(mut self, member: &Member) -> Result<(), RunError> {
        let mut failures = Vec::new();
        failures.extend(poll_fn(|context| self.poll_end(context)).await);
        self.drain(&mut failures).await;

        if !self.has_signal_arrived {
            // A task has ended, so the process will restart and must remain a member. Unlike a
            // plain exit, `close` gives the other jobs their notice, and releases their claims.
            // Without a quorum, `close` takes long, and meanwhile the instance would pass its
            // readiness probe although its servers have stopped. The timeout limits that.
            let expiry = "the jobs move only when their session expires";
            match timeout(CLOSE_TIMEOUT, member.close()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => failures.push(format!("{expiry}: {error}")),
                Err(_) => failures.push(format!("{expiry}: not closed within {CLOSE_TIMEOUT:?}")),
            }
            // A pod that is deleted meanwhile will not restart, so it must hand over its vote.
            self.has_signal_arrived = (&mut self.signal).now_or_never().is_some();
        }
        if self.has_signal_arrived {
            match member.shutdown().await {
                Ok(()) => {}
                Err(error) if failures.is_empty() => return Err(RunError::Shutdown(error)),
                Err(error) => failures.push(format!("the shutdown has failed: {error}")),
            }
        }
        if failures.is_empty() {
            return Ok(());
        }
        Err(RunError::TaskEnded { why: failures.join("; ") })
    }

    /// Completes with `None` at the signal, or with the description of a task that has ended.
    fn poll_end(&mut self, context: &mut Context<'_>) -> Poll<Option<String>> {
        // The signal comes first, because a task of the application may end at the same signal.
        if self.signal.as_mut().poll(context).is_ready() {
            self.has_signal_arrived = true;
            return Poll::Ready(None);
        }
        for tasks in [&mut self.jobs, &mut self.servers] {
            // An empty set is ready with `None`, which must not end a service without servers.
            if let Poll::Ready(Some(joined)) = tasks.poll_join_next(context) {
                let (Ok(end) | Err(end)) = outcome(joined);
                return Poll::Ready(Some(end));
            }
        }
        Poll::Pending
    }

    /// Tells the servers to stop, and waits for them for at most `drain_timeout`. Adds to
    /// `failures` each server or job that has failed by then.
    async fn drain(&mut self, failures: &mut Vec<String>) {
        self.serving = None;
        let servers = async {
            while let Some(joined) = self.servers.join_next().await {
                failures.extend(outcome(joined).err());
            }
        };
        // A timeout is no failure, because any client can keep a request open. The wait is limited
        // because the jobs must move and the vote must be handed over before the process is killed.
        timeout(self.drain_timeout, servers).await.unwrap_or_default();
        while let Some(joined) = self.jobs.try_join_next() {
            failures.extend(outcome(joined).err());
        }
    }
}

impl fmt::Debug for Lifecycle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lifecycle")
            .field("jobs", &self.jobs.len())
            .field("servers", &self.servers.len())
            .field("drain_timeout", &self.drain_timeout)
            .finish_non_exhaustive()
    }
}

/// The reason why a [`Lifecycle`] has not ended in order.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RunError {
    /// A job or a server has returned, failed or panicked. Exit with an error, so that the process
    /// restarts with its directory.
    #[error("{why}")]
    #[non_exhaustive]
    TaskEnded {
        /// The place in the source that has spawned the task, its error, and any later failures.
        why: String,
    },
    /// The shutdown has failed, so the other instances may treat this stop as a kill. The
    /// member's error has the cause and the remedy.
    #[error("the shutdown has failed: {0}")]
    Shutdown(MemberError),
}

/// The description of a task's end: `Ok` if it has returned, which is wrong only before the signal,
/// and `Err` if it has failed.
type TaskEnd = Result<String, String>;

/// Runs `task`, which was spawned at `place` in the application's source, and describes its end.
async fn track<T: 'static, E: Into<Box<dyn Error + Send + Sync>>>(
    task: impl Future<Output = Result<T, E>>,
    place: &'static Location<'static>,
) -> TaskEnd {
    // The runtime's own report of a panic would not name the place.
    match AssertUnwindSafe(task).catch_unwind().await {
        Ok(Ok(_)) => Ok(format!("the task from {place} has returned before the signal")),
        Ok(Err(error)) => {
            Err(format!("the task from {place} has failed: {}", with_causes(&*error.into())))
        }
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let message = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
            Err(format!("the task from {place} has panicked: {message}"))
        }
    }
}

/// Flattens the result of joining a task.
fn outcome(joined: Result<TaskEnd, JoinError>) -> TaskEnd {
    // `track` catches panics, so joining fails only if the runtime is shutting down, or a
    // destructor has panicked.
    joined.map_err(|error| error.to_string())?
}

/// The default time for servers to finish: ten round trips of 300 ms. A slower request goes on
/// during the shutdown. With the 80 s of the longest ordinary shutdown (40 s, and another 40 s with
/// an anchor) and the Helm chart's delay of 5 s, it fits a pod's grace period of 90 s.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// The time to close the service after a task has ended: the 5 s of a job's notice, and ten round
/// trips of 300 ms for the session. Exiting earlier is as safe as a crash.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(8);
