//! Runs the command of `lock` or `lead`, and ends all its processes before the lease expires.
//!
//! ```text
//! holder: has the session, and receives signals
//!   supervisor: has the lease deadline, and adopts orphaned processes
//!     the command, and its descendants: a process group that can borrow the terminal
//! ```
//!
//! The *holder* is the process of `quorate lock` or `lead`, and the *supervisor* is its child,
//! which runs the user's command. The *job* is that command with its descendants. If either the
//! holder or the supervisor is stopped or killed, the other one ends the job. This module is the
//! holder's side.

mod channel;
mod descendants;
mod exec;
mod lease;
mod processes;
mod relay;
pub(super) mod sentinel;
mod signals;
mod supervisor;
mod suspension;
mod terminal;

use std::{
    env,
    ffi::OsString,
    io,
    os::{fd::OwnedFd, unix::process::CommandExt as _},
    path::PathBuf,
    process::{Child, Command, ExitStatus},
    sync::Once,
    time::Duration,
};

use channel::{Channel, Message};
use descendants::Descendants;
pub(crate) use exec::Exec;
pub(crate) use lease::Lease;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
pub(crate) use signals::Signals;
pub(crate) use supervisor::Supervise;
use suspension::Suspension;

/// The reason why a job ended.
pub(crate) enum Exit {
    /// The command exited with this status.
    Exited(ExitStatus),
    /// It was terminated because the lock was lost or about to expire.
    Lost,
}

/// A running command. Dropping it kills its processes, so drop it before the lock is released.
pub(crate) struct Job {
    supervisor: Child,
    channel: Channel,
    /// The processes below this one, or `None` if the system cannot track them. Only the command's
    /// process group can then be killed.
    descendants: Option<Descendants>,
    /// The thread that passes Ctrl-Z on to the job.
    suspension: Suspension,
    /// The process group of the command, once the supervisor's report has been read.
    group: Option<Pid>,
    /// Whether the supervisor has reported that no process is left.
    finished: bool,
}

impl Job {
    /// Starts `command` with the fencing `token` in its environment. `grace` is the time for which
    /// its descendants may outlive it.
    pub(crate) fn start(
        command: &[OsString],
        token: u64,
        lease: Lease,
        grace: Duration,
        signals: &Signals,
    ) -> io::Result<Self> {
        static WARNED: Once = Once::new();
        let descendants = Descendants::track();
        if descendants.is_none() && cfg!(target_os = "linux") {
            WARNED.call_once(|| crate::print::note(NO_PROC));
        }
        let (channel, remote) = Channel::pair()?;
        // The supervisor's standard input is the channel, so the real one travels over that socket
        // to the command. That input and the first lease must be in the channel when the supervisor
        // starts.
        channel.send_stdin()?;
        channel.send(Message::Lease(lease))?;
        let mut supervisor = internal_command("supervise")?;
        supervisor.arg(format!("--grace-ms={}", grace.as_millis().min(u64::MAX.into())));
        // `--report-group` asks for `Message::Started`, which names the command's process group. In
        // a process group of its own, the supervisor gets no signals from the keyboard.
        supervisor.arg("--report-group").process_group(0);
        supervisor.arg("--").args(command).env("QUORATE_TOKEN", token.to_string());
        let sender = channel.sender()?;
        let supervisor = supervisor.stdin(OwnedFd::from(remote)).spawn()?;
        let suspension = signals.suspension.clone();
        suspension.set_job(Some(sender));
        Ok(Self { supervisor, channel, descendants, suspension, group: None, finished: false })
    }

    /// Passes on renewals of the lease and signals, until all processes of the job have exited.
    pub(crate) fn wait(
        mut self,
        lease: impl Fn() -> Lease,
        signals: &mut Signals,
    ) -> io::Result<Exit> {
        // This differs from any live lease, so the first iteration sends one.
        let mut sent = Lease::LOST;
        loop {
            if let Some(status) = self.supervisor.try_wait()? {
                return self.outcome(status);
            }
            let lease = lease();
            // The supervisor may be stopped, and then cannot kill the job. Returning drops the job,
            // which kills its processes.
            if lease.must_kill() {
                return Ok(Exit::Lost);
            }
            // A send fails only if the supervisor is stopped or gone. The checks above handle that.
            if lease.differs_from(sent) && self.channel.send(Message::Lease(lease)).is_ok() {
                sent = lease;
            }
            for signal in signals.take() {
                let _ = self.channel.send(Message::Signal(signal));
            }
            signals.handlers.pause();
        }
    }

    fn outcome(&mut self, supervisor: ExitStatus) -> io::Result<Exit> {
        let exit = match self.receive() {
            Some(Message::Exited(status)) => Exit::Exited(status),
            Some(Message::Expired) => Exit::Lost,
            _ => return Err(io::Error::other(format!("its supervisor ended ({supervisor})"))),
        };
        self.finished = true;
        Ok(exit)
    }

    /// Returns the supervisor's final message, if that has arrived. Notes the process group on the
    /// way.
    fn receive(&mut self) -> Option<Message> {
        loop {
            match self.channel.receive().ok()?? {
                Message::Started(group) => self.group = Some(group),
                last => return Some(last),
            }
        }
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.suspension.set_job(None);
        match &self.descendants {
            _ if self.finished => {}
            // These include the supervisor.
            Some(descendants) => descendants.kill(),
            None => {
                // This makes a running supervisor kill the job.
                let _ = self.channel.send(Message::Lease(Lease::LOST));
                // A supervisor that was stopped or killed cannot, so kill the group from here too.
                let has_ended = self.receive().is_some();
                if !has_ended {
                    if let Some(group) = self.group {
                        let _ = kill_process_group(group, Signal::KILL);
                    }
                }
                // A stopped supervisor would never exit, and the wait below would hang.
                if self.supervisor.try_wait().is_ok_and(|status| status.is_none()) {
                    let _ = kill_process(Pid::from_child(&self.supervisor), Signal::CONT);
                }
                let _ = self.supervisor.wait();
            }
        }
        // The job's process group may still be in the foreground of the terminal.
        terminal::reclaim();
    }
}

/// Returns a command that runs a hidden subcommand of this program.
fn internal_command(name: &str) -> io::Result<Command> {
    let mut command = match own_executable()? {
        Some(program) => {
            let mut command = Command::new(program);
            // The name hides the supervisor from `pkill quorate`. If both it and the holder got
            // that signal, the supervisor would take it for a signal to all processes, including
            // the job, and would not forward it.
            command.arg0("job-supervisor");
            command
        }
        // The name under which this process was started leads to the same program.
        None => Command::new(env::args_os().next().ok_or(io::ErrorKind::NotFound)?),
    };
    // The hidden commands need no options, so they get an empty file. The one in QUORATE_CONFIG may
    // have become invalid since the holder read it.
    command.args(["--config", "/dev/null", name]);
    Ok(command)
}

/// Returns the path of this program, or `None` if `/proc` is needed for that and is missing.
fn own_executable() -> io::Result<Option<PathBuf>> {
    if !cfg!(target_os = "linux") {
        return env::current_exe().map(Some);
    }
    // This link leads to the running program even after its file was replaced or deleted.
    let link = PathBuf::from("/proc/self/exe");
    Ok(link.exists().then_some(link))
}

const NO_PROC: &str = "warning: /proc is missing or belongs to another PID namespace, so a process \
    that leaves the command's process group can outlive the lock";
/// The interval at which the holder and the supervisor check for events.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);
