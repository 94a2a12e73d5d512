//! The `lock` and `lead` commands, which provide locks and leader election to programs in any
//! language.
//!
//! This process holds the claim, and the module `job` runs the user's command under it.
//!
//! A `Service` grants a claim by calling a closure with its [`Term`]. The closure here only hands
//! the term out, and its future never ends, so the claim lasts until the call's future is dropped.

use std::{
    cell::Cell,
    convert::Infallible,
    ffi::OsString,
    future::pending,
    os::unix::process::ExitStatusExt as _,
    pin::{Pin, pin},
    process::{ExitCode, ExitStatus},
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
    thread::{self, Thread},
    time::{Duration, Instant},
};

use clap::{Args, ValueHint, value_parser};
use quorate::{
    Consistency, Error, Path, Service, Zxid,
    client::{Client, Completion, LeaseState},
    error::{RequestError, SubmitError},
    internal::operating::{FailedJob, LastFailure},
    service::Term,
};
use signal_hook::consts::SIGINT;

use super::{
    job::{Exit, Job, Lease, POLL_INTERVAL, Signals},
    outage::OutageProbe,
    process::host_name,
};
use crate::{
    cluster::{Cluster, path, time},
    console,
    failure::{Failure, SUPERVISION_FAILED},
    print,
};

#[derive(Args)]
pub(crate) struct Lock {
    /// Path of the lock
    #[arg(value_parser = path)]
    path: Path,
    /// Fail if the lock is not acquired within this time, such as `30s`; with 0, fail if it is
    /// taken [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = time)]
    wait: Option<Duration>,
    /// Exit code if the lock is still taken after --wait, to tell that from a lost lock [default:
    /// 124]
    #[arg(long, short = 'E', value_name = "CODE")]
    conflict_exit_code: Option<u8>,
    /// Let up to N commands hold the lock at the same time; all must give the same N
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    permits: Option<u32>,
    /// Hold the lock together with other --shared commands, but not with one that lacks this option
    #[arg(long, conflicts_with = "permits")]
    shared: bool,
    /// Take the write lock of a read-write lock, which Curator's InterProcessReadWriteLock sees too
    #[arg(long, conflicts_with_all = ["permits", "shared"])]
    write: bool,
    #[command(flatten)]
    run: Run,
}

#[derive(Args)]
pub(crate) struct Lead {
    /// Path of the election
    #[arg(value_parser = path)]
    path: Path,
    #[command(flatten)]
    run: Run,
}

#[derive(Args)]
struct Run {
    /// Session timeout: the time until the lock or leadership is released if this machine fails;
    /// at least 2s
    #[arg(long, value_name = "TIME", value_parser = time, default_value = "20s")]
    ttl: Duration,
    /// Time after the command has exited until its remaining processes are killed
    #[arg(long, value_name = "TIME", value_parser = time, default_value = "10s")]
    grace: Duration,
    /// Name of this instance in `quorate jobs`, `evict` and `drain` [default: the host name]
    #[arg(long, value_name = "NAME", env = "QUORATE_NAME")]
    name: Option<String>,
    /// Command to run; it receives the fencing token in the environment variable QUORATE_TOKEN
    #[arg(last = true, required = true, value_hint = ValueHint::CommandName)]
    command: Vec<OsString>,
}

impl Lock {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<ExitCode, Failure> {
        let (client, mut signals) = start(cluster)?;
        self.run.warn_of_short_ttl();
        let mut waiter = Waiter::new(&self.path, self.wait, &mut signals);
        let exit = self.run_session(cluster, client, &mut waiter);
        match (exit, waiter.gave_up, self.conflict_exit_code) {
            (Ok(Exit::Exited(status)), ..) => {
                // A calling script stops after Ctrl-C only if this process dies of the signal too.
                if status.signal() == Some(SIGINT) {
                    signals.raise_interrupt();
                }
                Ok(exit_code(status))
            }
            (Ok(Exit::Lost), ..) => Err(Failure::not_held(format!(
                "lost lock {}; the command was terminated",
                self.path
            ))),
            (Err(failure), Some(GaveUp::Interrupted), _) => {
                print::note(format_args!("error: {failure}"));
                signals.raise_interrupt();
                Ok(exit_code(ExitStatus::from_raw(SIGINT)))
            }
            // With `-E 0`, a taken lock is expected. Nothing is printed, because cron would mail
            // it.
            (Err(_), Some(GaveUp::Taken), Some(0)) => Ok(ExitCode::SUCCESS),
            (Err(failure), Some(GaveUp::Taken), Some(code)) => Err(Failure::not_run(code, failure)),
            (Err(failure), ..) => Err(failure),
        }
    }

    /// Runs the command in a session of its own, and closes the session and the client.
    fn run_session(
        &self,
        cluster: &Cluster,
        client: Client,
        waiter: &mut Waiter<'_>,
    ) -> Result<Exit, Failure> {
        // With `--wait`, an `OutageProbe` tells a cluster that is certainly down from a slow one,
        // so that the wait can end on time. `--wait 0` only asks whether the lock is taken, so the
        // cluster always gets its time to respond.
        let mut outage =
            self.wait.filter(|wait| !wait.is_zero()).map(|_| OutageProbe::new(cluster));
        waiter.check_quorum(&client, || outage.as_mut().is_some_and(OutageProbe::is_certain))?;
        let service = self.run.service(client)?;
        let exit = self.run_in(&service, waiter);
        if let Ok(Exit::Lost) = exit {
            // The cluster is probably unreachable, so the close is requested but not waited for.
            drop(service.close());
        } else {
            wait_for_close(service.close());
        }
        exit
    }

    /// Acquires the lock, runs the command, and releases the lock.
    fn run_in(&self, service: &Service, waiter: &mut Waiter<'_>) -> Result<Exit, Failure> {
        let mut lock = match self.permits {
            Some(limit) => service.semaphore(&self.path, limit),
            None if self.shared => service.read_lock(&self.path),
            None if self.write => service.write_lock(&self.path),
            None => service.lock(&self.path),
        };
        if let Some(left) = waiter.time_left() {
            lock = lock.timeout(left);
        }
        let granted = Cell::new(None);
        // This future holds the lock until it is dropped.
        let mut holder = pin!(lock.run(|term| {
            granted.set(Some(term));
            pending::<Infallible>()
        }));
        let term = waiter.acquire(holder.as_mut(), &granted)?;
        self.run.hold(service.client(), term.ttl(), term.token(), || term.state(), waiter)
    }
}

impl Lead {
    /// Runs the command whenever this process is the leader, until a signal stops it.
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let (client, mut signals) = start(cluster)?;
        self.run.warn_of_short_ttl();
        // This checks `--name`. In the loop, its error would be retried for ever.
        self.run.service(client.clone())?;
        let mut last_reason = String::new();
        let mut failures = Failures::default();
        while !signals.is_stopping() {
            // This is answered before the first request of the term, however slow the link is.
            let mut status = client.status();
            let reason = match self.term(&client, &mut signals, &mut failures) {
                _ if signals.is_stopping() => break,
                Ok(Exit::Exited(status)) => format!("the command exited ({status})"),
                Ok(Exit::Lost) => "lost leadership; the command was terminated".to_owned(),
                Err(failure) => failure.to_string(),
            };
            // A cluster that is down is waited for, but no retry corrects wrong credentials.
            if let Some(Err(error @ Error::Submit(SubmitError::NotAuthenticated { .. }))) =
                status.try_take()
            {
                return Err(error.into());
            }
            if reason != last_reason {
                print::note(format_args!("{reason}; retrying"));
                last_reason = reason;
            }
            let start = Instant::now();
            while start.elapsed() < RETRY_DELAY && !signals.is_stopping() {
                thread::sleep(POLL_INTERVAL);
            }
        }
        if let Some(service) = failures.service {
            wait_for_close(service.close());
        }
        Ok(())
    }

    /// Waits for the leadership, and runs the command once. The session is closed afterwards,
    /// unless `failures` keeps it.
    fn term(
        &self,
        client: &Client,
        signals: &mut Signals,
        failures: &mut Failures,
    ) -> Result<Exit, Failure> {
        let mut waiter = Waiter::new(&self.path, None, signals);
        // `lead` has no `--wait`, so it needs no early verdict on an outage.
        waiter.check_quorum(client, || false)?;
        let service = match failures.service.take() {
            Some(service) => service,
            None => self.run.service(client.clone())?,
        };
        let exit = self.lead(&service, &mut waiter, failures);
        if failures.service.is_none() {
            wait_for_close(service.close());
        }
        exit
    }

    /// Runs the command for one term, and counts its consecutive `failures`.
    fn lead(
        &self,
        service: &Service,
        waiter: &mut Waiter<'_>,
        failures: &mut Failures,
    ) -> Result<Exit, Failure> {
        let granted = Cell::new(None);
        // This future keeps the leadership until it is dropped.
        let mut leader = pin!(service.lead_with(&self.path, host_name(), |term| {
            granted.set(Some(term));
            pending::<Infallible>()
        }));
        let term = waiter.acquire(leader.as_mut(), &granted)?;
        print::note(format_args!("elected leader with fencing token {}", term.token()));
        // When the term gets notice, for example from `quorate drain`, the lease is cut to a
        // quarter of the TTL, and is no longer renewed. With that much left, the supervisor sends
        // SIGTERM. `last_deadline` keeps the shortened end. The claim stays until the command has
        // ended, because `leader` is not polled again.
        let last_deadline = Cell::new(None);
        let state = || match (term.state(), last_deadline.get()) {
            (LeaseState::Held { until }, None) if term.is_stopping() => {
                let until = until.min(service.client().now() + term.ttl() / 4);
                last_deadline.set(Some(until));
                LeaseState::Held { until }
            }
            (LeaseState::Held { .. }, Some(until)) => LeaseState::Held { until },
            (state, _) => state,
        };
        let began = Instant::now();
        let client = service.client();
        let exit = self.run.hold(client, term.ttl(), term.token(), state, waiter);
        // A command that was told to stop, or has lost its term, has not failed.
        if waiter.signals.is_stopping() || term.is_stopping() || !term.is_held() {
            return exit;
        }
        let error = error_of(&exit);
        // A command that has run for this long had recovered, so its failure starts a new count.
        if error.is_none() || began.elapsed() >= LastFailure::RETENTION {
            failures.count = 0;
        }
        if let Some(error) = error {
            failures.count = failures.count.saturating_add(1);
            let failure = LastFailure::new(client, failures.count, &error);
            // This stores the failure for `quorate jobs`, in a znode whose TTL outlasts
            // `RETRY_DELAY`.
            failure.publish(service, &self.path, FailedJob::Leader, RETRY_DELAY);
            failures.service = Some(service.clone());
        }
        exit
    }
}

/// The consecutive failures of the command of `lead`.
#[derive(Default)]
struct Failures {
    count: u32,
    /// The service of the last term, if that has failed. It is kept for the next term, because its
    /// session's report, the ephemeral znode that describes it for `quorate jobs`, may be the only
    /// trace of the failure: an ACL or a quota can keep the failure from getting its own znode.
    service: Option<Service>,
}

/// Describes the failure of a command for `quorate jobs`. It omits the command line, which may have
/// secrets. 126 and 127 are a shell's codes for a command that it cannot run.
fn error_of(exit: &Result<Exit, Failure>) -> Option<String> {
    match exit {
        Ok(Exit::Lost) => None,
        Ok(Exit::Exited(status)) => match status.code() {
            Some(0) => None,
            Some(126) => Some(format!("a command cannot be executed ({status})")),
            Some(127) => Some(format!("a command was not found ({status})")),
            _ => Some(format!("the command exited ({status})")),
        },
        Err(failure) => Some(failure.to_string()),
    }
}

impl Run {
    fn warn_of_short_ttl(&self) {
        if self.ttl < TTL_MIN {
            print::note(format_args!(
                "warning: --ttl {:?} leaves no time to renew the session; using {TTL_MIN:?}",
                self.ttl
            ));
        }
    }

    fn service(&self, client: Client) -> Result<Service, Failure> {
        let service = Service::with_ttl(client, self.ttl.max(TTL_MIN));
        self.name.iter().try_for_each(|name| service.set_name(name)).map_err(Failure::usage)?;
        Ok(service)
    }

    /// Runs the command while the lock is held. Returns when none of its processes is left.
    ///
    /// `ttl` is the timeout that the cluster has granted, which may differ from `--ttl`.
    fn hold(
        &self,
        client: &Client,
        ttl: Duration,
        token: Zxid,
        state: impl Fn() -> LeaseState,
        waiter: &mut Waiter<'_>,
    ) -> Result<Exit, Failure> {
        let lease = || Lease::of(&state(), ttl, client);
        // The lock may arrive just after an outage, before the session has been renewed. Wait for
        // that renewal, because the command would otherwise be terminated at once. `Suspended`
        // means that the renewal is late, but may still arrive.
        waiter.poll(|| match state() {
            LeaseState::Held { .. } | LeaseState::Suspended => {
                if lease().must_terminate() {
                    None
                } else {
                    Some(Ok(()))
                }
            }
            _ => Some(Err(Failure::not_held(LOST_EARLY))),
        })?;
        let job = Job::start(&self.command, token.as_u64(), lease(), self.grace, waiter.signals)
            .map_err(|error| {
                Failure::not_run(
                    SUPERVISION_FAILED,
                    format!("cannot start the supervisor: {error}"),
                )
            })?;
        job.wait(lease, waiter.signals).map_err(|error| {
            Failure::not_run(SUPERVISION_FAILED, format!("the command was killed: {error}"))
        })
    }
}

/// The steps before the command starts, which end early on a signal or after `--wait`.
struct Waiter<'a> {
    path: &'a Path,
    start: Instant,
    /// The value of `--wait`, counted from `start`.
    limit: Option<Duration>,
    /// The time that each step gets, however short `limit` is.
    response_time: Duration,
    signals: &'a mut Signals,
    gave_up: Option<GaveUp>,
}

/// A cause of a failed wait that changes how `lock` exits.
#[derive(Clone, Copy)]
enum GaveUp {
    /// Others still had the lock after `--wait`.
    Taken,
    /// SIGINT has arrived.
    Interrupted,
}

impl<'a> Waiter<'a> {
    fn new(path: &'a Path, limit: Option<Duration>, signals: &'a mut Signals) -> Self {
        Self {
            path,
            start: Instant::now(),
            limit,
            response_time: FIRST_RESPONSE_TIME_MIN,
            signals,
            gave_up: None,
        }
    }

    fn time_left(&self) -> Option<Duration> {
        self.limit.map(|limit| limit.saturating_sub(self.start.elapsed()))
    }

    /// Fails if the cluster is down. A `Service` would instead wait for it without a timeout.
    ///
    /// A slow cluster gets `response_time` even if `--wait` is shorter. If `is_down` confirms an
    /// outage, the check fails as soon as `--wait` has passed.
    fn check_quorum(
        &mut self,
        client: &Client,
        mut is_down: impl FnMut() -> bool,
    ) -> Result<(), Failure> {
        let mut read = client.exists(&Path::root(), Consistency::Linearizable);
        let path = self.path;
        let deadline = self.limit.and_then(|limit| self.start.checked_add(limit));
        let waker = Unpark::waker();
        self.poll(|| match Pin::new(&mut read).poll(&mut Context::from_waker(&waker)) {
            Poll::Pending
                if deadline.is_some_and(|deadline| Instant::now() >= deadline) && is_down() =>
            {
                Some(Err(unreachable(path)))
            }
            Poll::Pending => None,
            Poll::Ready(Ok(_)) => Some(Ok(())),
            // A linearizable read times out if no leader can confirm it, so report that cause.
            Poll::Ready(Err(Error::Request(RequestError::TimedOut))) => {
                Some(Err(Error::from(RequestError::NoLeader).into()))
            }
            // A denial by an ACL also shows that a quorum has answered.
            Poll::Ready(Err(error)) if error.op().is_some() => Some(Ok(())),
            Poll::Ready(Err(error)) => Some(Err(error.into())),
        })?;
        self.response_time = RESPONSE_TIME_MIN;
        Ok(())
    }

    /// Polls `holder` until its job has passed its term to `granted`.
    fn acquire(
        &mut self,
        mut holder: Pin<&mut impl Future<Output = Result<Infallible, Error>>>,
        granted: &Cell<Option<Term>>,
    ) -> Result<Term, Failure> {
        let path = self.path;
        let waker = Unpark::waker();
        let mut is_taken = false;
        let acquired = self.poll(|| match holder.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Pending => granted.take().map(Ok),
            Poll::Ready(Err(Error::NotAcquired { .. })) => {
                is_taken = true;
                Some(Err(Failure::not_held(format!("timed out waiting for lock {path}"))))
            }
            Poll::Ready(Err(Error::LockLost)) => Some(Err(Failure::not_held(LOST_EARLY))),
            Poll::Ready(Err(error)) => Some(Err(error.into())),
        });
        if is_taken {
            self.gave_up = Some(GaveUp::Taken);
        }
        acquired
    }

    fn poll<T>(&mut self, step: impl FnMut() -> Option<Result<T, Failure>>) -> Result<T, Failure> {
        self.poll_for(self.time_left(), step)
    }

    /// Repeats `step` until it has a result. However short the `allowed` time is, the cluster gets
    /// `response_time` to respond.
    fn poll_for<T>(
        &mut self,
        allowed: Option<Duration>,
        mut step: impl FnMut() -> Option<Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let mut step_start: Option<Instant> = None;
        loop {
            // Read the clock before `step` runs. If the lock's own timeout has expired too, `step`
            // then reports a lock that is taken, instead of a cluster that is unreachable.
            let is_late = allowed
                .zip(step_start)
                .is_some_and(|(allowed, start)| start.elapsed() >= allowed.max(self.response_time));
            if self.signals.is_stopping() {
                if self.signals.is_interrupted() {
                    self.gave_up = Some(GaveUp::Interrupted);
                }
                let path = self.path;
                return Err(Failure::not_held(format!("interrupted waiting for lock {path}")));
            }
            if let Some(result) = step() {
                return result;
            }
            if is_late {
                return Err(unreachable(self.path));
            }
            // The first call of `step` starts the lock's own timeout. This timer starts after it,
            // so that it cannot expire first.
            step_start.get_or_insert_with(Instant::now);
            thread::park_timeout(POLL_INTERVAL);
        }
    }
}

/// A waker that ends the pause between two steps of a [`Waiter`].
struct Unpark(Thread);

impl Unpark {
    fn waker() -> Waker {
        Waker::from(Arc::new(Self(thread::current())))
    }
}

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Starts the client and the handling of signals. From then on, writing output never blocks,
/// because a stalled reader of it must not keep this process from ending its job.
fn start(cluster: &Cluster) -> Result<(Client, Signals), Failure> {
    let (signals, client) = Signals::install(|| cluster.client()).map_err(Failure::failed)?;
    let client = client?;
    console::detach().map_err(Failure::failed)?;
    Ok((client, signals))
}

fn unreachable(path: &Path) -> Failure {
    Failure::unreachable(format!(
        "timed out waiting for lock {path}: the cluster is unreachable or has no leader; `quorate \
         status` shows the cause"
    ))
}

/// Waits briefly for a session to close, so that waiters need not wait for its expiry.
fn wait_for_close(mut closing: Completion<()>) {
    let _ = closing.wait_timeout(CLOSE_TIMEOUT);
}

/// Returns the child's exit code, or 128 plus the number of the signal that killed it.
fn exit_code(status: ExitStatus) -> ExitCode {
    let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
    ExitCode::from(u8::try_from(code).unwrap_or(1))
}

const LOST_EARLY: &str = "lost the lock before the command was started";
/// The shortest TTL. A keep-alive is sent after a third of the TTL, and the job is terminated after
/// three quarters. A healthy cluster needs up to 0.65 s of the time between them to acknowledge the
/// keep-alive (docs/design/sessions.md, "The margin for an election").
const TTL_MIN: Duration = Duration::from_secs(2);
/// The time to wait for the release of the claim and the close of the session, at round trips and
/// commits of 300 ms.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(4);
/// The time for the first step. It covers a connection with TLS and a secret and then a read, at
/// round trips of 300 ms.
const FIRST_RESPONSE_TIME_MIN: Duration = Duration::from_secs(4);
/// The time for each step after the first. A step can consist of several writes, each of three
/// round trips and two commits.
const RESPONSE_TIME_MIN: Duration = Duration::from_secs(10);
/// The delay between terms, so that a command that fails immediately does not overload the cluster.
const RETRY_DELAY: Duration = Duration::from_secs(1);
