//! The `lock` and `lead` commands, which provide locks and leader election to programs in any
//! language.

use std::{
    env,
    ffi::OsString,
    io::{self, IsTerminal as _},
    os::unix::process::{CommandExt as _, ExitStatusExt as _},
    process::{Child, Command, ExitCode, ExitStatus},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use clap::Args;
use quorate::{
    Path,
    client::{Acquire, Client, Error, LeaderGuard, Session},
    recipes::State,
};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use crate::{
    cluster::{Cluster, path, time},
    ended::Failure,
};

#[derive(Args)]
pub(crate) struct Lock {
    /// Path of the lock
    #[arg(value_parser = path)]
    path: Path,
    /// Fail if the lock is not acquired within this time
    #[arg(long, value_name = "TIME", value_parser = time)]
    wait: Option<Duration>,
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
    /// Command to run; it receives the fencing token in the environment variable QUORATE_TOKEN
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// The reason why the child process exited.
enum Exit {
    Exited(ExitStatus),
    /// It was terminated because the lock was lost or about to expire.
    Lost,
}

impl Lock {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<ExitCode, Failure> {
        let (client, stop) = (cluster.client()?, stop()?);
        let session = client.open_session(self.run.ttl).wait()?;
        let until = self.wait.map(|wait| Instant::now() + wait);
        let Some(guard) = acquire(session.lock(&self.path), &stop, until)? else {
            close(session);
            return Err(Failure::not_held(format!("timed out waiting for lock {}", self.path)));
        };
        let exit = self.run.hold(&client, guard.token().as_u64(), || guard.state(), &stop)?;
        match exit {
            Exit::Exited(status) => {
                close(session);
                Ok(exit_code(status))
            }
            Exit::Lost => {
                // The cluster is probably unreachable. If it is not, the exit waits for the close.
                drop(session.close());
                Err(Failure::not_held(format!(
                    "lost lock {}; the command was terminated",
                    self.path
                )))
            }
        }
    }
}

impl Lead {
    /// Runs the command whenever this process is the leader, until SIGTERM or SIGINT.
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let (client, stop, mut last_error) = (cluster.client()?, stop()?, String::new());
        while !stop.load(Ordering::Acquire) {
            match self.term(&client, &stop) {
                Ok(()) => last_error.clear(),
                Err(ended) if ended.to_string() != last_error => {
                    last_error = ended.to_string();
                    eprintln!("{last_error}; retrying");
                }
                Err(_) => {}
            }
            pause(&stop, RETRY_DELAY);
        }
        Ok(())
    }

    fn term(&self, client: &Client, stop: &AtomicBool) -> Result<(), Failure> {
        let session = client.open_session(self.run.ttl).wait()?;
        let exit = self.lead(client, &session, stop);
        close(session);
        match exit? {
            Some(Exit::Exited(status)) if !stop.load(Ordering::Acquire) => {
                Err(Failure::failed(format!("the command exited ({status})")))
            }
            Some(Exit::Lost) => Err(Failure::failed("lost leadership; the command was terminated")),
            _ => Ok(()),
        }
    }

    fn lead(
        &self,
        client: &Client,
        session: &Session,
        stop: &AtomicBool,
    ) -> Result<Option<Exit>, Failure> {
        let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let won: Option<LeaderGuard> = acquire(session.campaign(&self.path, name), stop, None)?;
        let Some(guard) = won else { return Ok(None) };
        eprintln!("elected leader with fencing token {}", guard.token());
        self.run.hold(client, guard.token().as_u64(), || guard.state(), stop).map(Some)
    }
}

impl Run {
    /// Runs the command while the lock is held, and kills it before another session can acquire the
    /// lock.
    fn hold(
        &self,
        client: &Client,
        token: u64,
        state: impl Fn() -> State,
        stop: &AtomicBool,
    ) -> Result<Exit, Failure> {
        let (mut child, own_group) = self.start(token)?;
        let pid = Pid::from_child(&child);
        let send = |signal| match own_group {
            true => kill_process_group(pid, signal),
            false => kill_process(pid, signal),
        };
        let (mut asked, mut late) = (false, false);
        loop {
            let status = child.try_wait().map_err(Failure::failed)?;
            if let Some(status) = status {
                // Kill any remaining descendants, which would otherwise run without the lock.
                let _ = own_group.then(|| kill_process_group(pid, Signal::KILL));
                return Ok(if late { Exit::Lost } else { Exit::Exited(status) });
            }
            let left = match state() {
                State::Held { until, .. } => until.saturating_sub(client.now()),
                _ => Duration::ZERO,
            };
            late |= left < self.ttl / 4;
            if left < self.ttl / 10 {
                let _ = send(Signal::KILL);
            } else if (late || stop.load(Ordering::Acquire)) && !asked {
                asked = true;
                let _ = send(Signal::TERM);
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Spawns the command. Without a terminal it gets its own process group, so that its
    /// descendants can be signalled too.
    fn start(&self, token: u64) -> Result<(Child, bool), Failure> {
        let own = env::current_exe().map_err(Failure::failed)?;
        let mut command = Command::new(own);
        command.args(["supervised", "--holder", &std::process::id().to_string(), "--"]);
        command.args(&self.command).env("QUORATE_TOKEN", token.to_string());
        let own_group = !io::stdin().is_terminal();
        if own_group {
            command.process_group(0);
        }
        Ok((command.spawn().map_err(Failure::failed)?, own_group))
    }
}

/// Waits for a lock. Returns `None` if `stop` is set or the deadline passes first.
fn acquire<T>(
    mut asked: Acquire<T>,
    stop: &AtomicBool,
    until: Option<Instant>,
) -> Result<Option<T>, Error> {
    loop {
        if let Some(had) = asked.try_take() {
            return had.map(Some);
        }
        if stop.load(Ordering::Acquire) || until.is_some_and(|until| Instant::now() >= until) {
            return Ok(None);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Closes the session if the cluster is reachable, so that waiters need not wait for its expiry.
fn close(session: Session) {
    let _ = session.close().wait_timeout(CLOSE_TIMEOUT);
}

fn stop() -> Result<Arc<AtomicBool>, Failure> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [signal_hook::consts::SIGTERM, signal_hook::consts::SIGINT] {
        signal_hook::flag::register(signal, Arc::clone(&stop)).map_err(Failure::failed)?;
    }
    Ok(stop)
}

fn pause(stop: &AtomicBool, time: Duration) {
    let until = Instant::now() + time;
    while Instant::now() < until && !stop.load(Ordering::Acquire) {
        thread::sleep(POLL_INTERVAL);
    }
}

/// Returns the child's exit code, or 128 plus the number of the signal that killed it.
fn exit_code(status: ExitStatus) -> ExitCode {
    let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
    ExitCode::from(u8::try_from(code).unwrap_or(1))
}

const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The delay between terms, so that a command that fails immediately does not overload the cluster.
const RETRY_DELAY: Duration = Duration::from_secs(1);
