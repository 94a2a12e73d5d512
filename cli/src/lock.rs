//! The `lock` and `lead` commands, which provide locks and leader election to programs in any
//! language.

use std::{
    ffi::OsString,
    os::unix::process::ExitStatusExt as _,
    process::{ExitCode, ExitStatus},
    thread,
    time::{Duration, Instant},
};

use clap::{Args, ValueHint, value_parser};
use quorate::{
    Path, Zxid,
    client::{Acquire, Client, Session},
    recipes::State,
};

use crate::{
    cluster::{Cluster, path, time},
    ended::Failure,
    job::{Exit, Job, Lease, POLL_INTERVAL, Signals},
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
    /// Let up to N commands hold the lock at the same time; all must give the same N
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    permits: Option<u32>,
    /// Hold the lock together with other --shared commands, but not with one that lacks this option
    #[arg(long, conflicts_with = "permits")]
    shared: bool,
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
    /// Session timeout: the time until the lock or leadership is released if this machine fails
    #[arg(long, value_name = "TIME", value_parser = time, default_value = "20s")]
    ttl: Duration,
    /// Time after the command has exited until its remaining processes are killed
    #[arg(long, value_name = "TIME", value_parser = time, default_value = "10s")]
    grace: Duration,
    /// Command to run; it receives the fencing token in the environment variable QUORATE_TOKEN
    #[arg(last = true, required = true, value_hint = ValueHint::CommandName)]
    command: Vec<OsString>,
}

impl Lock {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<ExitCode, Failure> {
        let client = cluster.client()?;
        let mut signals = Signals::install().map_err(Failure::failed)?;
        let mut waiter = Waiter::new(&self.path, self.wait, &mut signals);
        let session = waiter.open_session(&client, self.run.ttl)?;
        let acquire = match self.permits {
            Some(limit) => session.semaphore(&self.path, limit),
            None if self.shared => session.read_lock(&self.path),
            None => session.lock(&self.path),
        };
        let exit = waiter.acquire(acquire).and_then(|guard| {
            self.run.hold(&session, guard.token(), || guard.state(), &mut waiter)
        });
        if let Ok(Exit::Lost) = exit {
            // The cluster is probably unreachable. If it is not, the exit waits for the close.
            drop(session.close());
        } else {
            close(session);
        }
        match exit? {
            Exit::Exited(status) => Ok(exit_code(status)),
            Exit::Lost => Err(Failure::not_held(format!(
                "lost lock {}; the command was terminated",
                self.path
            ))),
        }
    }
}

impl Lead {
    /// Runs the command whenever this process is the leader, until a signal stops it.
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let client = cluster.client()?;
        let mut signals = Signals::install().map_err(Failure::failed)?;
        let mut last_reason = String::new();
        while !signals.is_stopping() {
            let reason = match self.term(&client, &mut signals) {
                _ if signals.is_stopping() => break,
                Ok(Exit::Exited(status)) => format!("the command exited ({status})"),
                Ok(Exit::Lost) => "lost leadership; the command was terminated".to_owned(),
                Err(failure) => failure.to_string(),
            };
            if reason != last_reason {
                print::note(format_args!("{reason}; retrying"));
                last_reason = reason;
            }
            let start = Instant::now();
            while start.elapsed() < RETRY_DELAY && !signals.is_stopping() {
                thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    fn term(&self, client: &Client, signals: &mut Signals) -> Result<Exit, Failure> {
        let mut waiter = Waiter::new(&self.path, None, signals);
        let session = waiter.open_session(client, self.run.ttl)?;
        let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let exit = waiter.acquire(session.campaign(&self.path, name)).and_then(|guard| {
            print::note(format_args!("elected leader with fencing token {}", guard.token()));
            self.run.hold(&session, guard.token(), || guard.state(), &mut waiter)
        });
        close(session);
        exit
    }
}

impl Run {
    /// Runs the command while the lock is held. Returns when none of its processes is left.
    fn hold(
        &self,
        session: &Session,
        token: Zxid,
        state: impl Fn() -> State,
        waiter: &mut Waiter<'_>,
    ) -> Result<Exit, Failure> {
        // The cluster may have granted another timeout than `--ttl`.
        let lease = || Lease::of(&state(), session.ttl(), session.client());
        // The lock may arrive just after an outage, before the session has been renewed.
        waiter.poll(|| match state() {
            State::Held { .. } | State::Suspended { .. } => {
                (!lease().must_terminate()).then_some(Ok(()))
            }
            _ => Some(Err(Failure::not_held("lost the lock before the command was started"))),
        })?;
        let job = Job::start(&self.command, token.as_u64(), lease(), self.grace)
            .map_err(|error| Failure::not_run(125, format!("cannot start the command: {error}")))?;
        job.wait(lease, waiter.signals)
            .map_err(|error| Failure::not_run(125, format!("the command was killed: {error}")))
    }
}

/// The steps before the command starts, which end early on a signal or after `--wait`.
struct Waiter<'a> {
    path: &'a Path,
    start: Instant,
    limit: Option<Duration>,
    signals: &'a mut Signals,
}

impl<'a> Waiter<'a> {
    fn new(path: &'a Path, limit: Option<Duration>, signals: &'a mut Signals) -> Self {
        Self { path, start: Instant::now(), limit, signals }
    }

    fn open_session(&mut self, client: &Client, ttl: Duration) -> Result<Session, Failure> {
        let mut opening = client.open_session(ttl);
        self.poll(|| Some(opening.try_take()?.map_err(Failure::from)))
    }

    fn acquire<T>(&mut self, mut acquire: Acquire<T>) -> Result<T, Failure> {
        let (path, start, limit) = (self.path, self.start, self.limit);
        self.poll(|| {
            if let Some(result) = acquire.try_take() {
                return Some(result.map_err(Failure::from));
            }
            let is_taken = acquire.ahead().is_some_and(|ahead| ahead > 0);
            (is_taken && limit.is_some_and(|limit| start.elapsed() >= limit))
                .then(|| Err(Failure::not_held(format!("timed out waiting for lock {path}"))))
        })
    }

    /// Repeats `step` until it has a result. However short the limit is, the cluster gets
    /// [`RESPONSE_TIME_MIN`] to respond.
    fn poll<T>(
        &mut self,
        mut step: impl FnMut() -> Option<Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let step_start = Instant::now();
        loop {
            // Read the clock first, so that `step` is the first to see an expired limit.
            let is_late = self.limit.is_some_and(|limit| self.start.elapsed() >= limit)
                && step_start.elapsed() >= RESPONSE_TIME_MIN;
            if self.signals.is_stopping() {
                let path = self.path;
                return Err(Failure::not_held(format!("interrupted waiting for lock {path}")));
            }
            if let Some(result) = step() {
                return result;
            }
            if is_late {
                return Err(Failure::unreachable(format!(
                    "timed out waiting for lock {}: the cluster is unreachable or has no leader; \
                     `quorate status` shows the cause",
                    self.path
                )));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Closes the session if the cluster is reachable, so that waiters need not wait for its expiry.
fn close(session: Session) {
    let _ = session.close().wait_timeout(CLOSE_TIMEOUT);
}

/// Returns the child's exit code, or 128 plus the number of the signal that killed it.
fn exit_code(status: ExitStatus) -> ExitCode {
    let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
    ExitCode::from(u8::try_from(code).unwrap_or(1))
}

const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// This allows for one address that does not respond, which the client gives up after 2 s.
const RESPONSE_TIME_MIN: Duration = Duration::from_millis(2_500);
/// The delay between terms, so that a command that fails immediately does not overload the cluster.
const RETRY_DELAY: Duration = Duration::from_secs(1);
