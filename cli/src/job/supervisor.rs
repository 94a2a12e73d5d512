//! The hidden `supervise` command: the parent of a job, which ends it when its lease runs out or
//! the holder exits.

use std::{
    ffi::OsString,
    io,
    os::unix::process::{CommandExt as _, ExitStatusExt as _},
    process::{self, ExitStatus},
    thread,
    time::Duration,
};

use clap::Args;
use rustix::{
    io::Errno,
    process::{
        Pid, Signal, WaitOptions, kill_process, kill_process_group, setpgid,
        test_kill_process_group, wait,
    },
};

use super::{
    Channel, Descendants, Lease, Message, POLL_INTERVAL, Signals, internal_command, lease::now,
    signals::is_stop_request,
};
use crate::ended::Failure;

#[derive(Args)]
pub(crate) struct Supervise {
    /// Time that the remaining processes have to exit after the command or the holder has exited
    #[arg(long)]
    grace_ms: u64,
    /// Run the command in the holder's process group
    #[arg(long)]
    share_group: bool,
    /// Command to run
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

impl Supervise {
    pub(crate) fn run(&self) -> Result<(), Failure> {
        self.supervise().map_err(|error| Failure::not_run(125, format!("supervisor: {error}")))
    }

    fn supervise(&self) -> io::Result<()> {
        // Survive signals that are sent to all processes of a service. The holder forwards them.
        let _signals = Signals::install()?;
        let mut channel = Channel::from_stdin()?;
        let stdin = channel.receive_stdin()?;
        let lease = match channel.receive()? {
            Some(Message::Lease(lease)) if !lease.must_terminate() => lease,
            _ => return channel.send(Message::Expired),
        };
        let descendants = Descendants::track();
        if descendants.is_none() && cfg!(target_os = "linux") {
            crate::print::note(
                "warning: /proc is missing or belongs to another PID namespace, so a process that \
                 leaves the command's process group can outlive the lock",
            );
        }
        let mut command = internal_command("supervised")?;
        command.args(["--holder", &process::id().to_string(), "--"]).args(&self.command);
        if !self.share_group {
            command.process_group(0);
        }
        let pid = Pid::from_child(&command.stdin(stdin).spawn()?);
        // Close this copy of the job's input, so that a writer notices when the job closes it.
        drop(command);
        // Leave the holder's group, which is stopped as a whole by Ctrl-Z.
        setpgid(None, None)?;
        let mut supervisor = Supervisor {
            processes: Processes { pid, own_group: !self.share_group, descendants, status: None },
            lease,
            grace: Duration::from_millis(self.grace_ms),
            grace_start: None,
            interrupted: false,
            terminated: false,
            expired: false,
        };
        let outcome = supervisor.run(&mut channel);
        // The holder may be gone.
        let _ = channel.send(outcome);
        Ok(())
    }
}

struct Supervisor {
    processes: Processes,
    lease: Lease,
    grace: Duration,
    /// The time at which the command or the holder exited.
    grace_start: Option<Duration>,
    /// Whether the job has received SIGINT or SIGQUIT.
    interrupted: bool,
    /// Whether the job has received SIGTERM.
    terminated: bool,
    /// Whether the lease ran out while the command was running.
    expired: bool,
}

impl Supervisor {
    /// Returns the message for the holder once no process is left.
    fn run(&mut self, channel: &mut Channel) -> Message {
        loop {
            if let Some(status) = self.processes.reap() {
                return if self.expired { Message::Expired } else { Message::Exited(status) };
            }
            let has_holder = self.receive(channel).is_ok();
            if !has_holder || self.processes.status.is_some() {
                self.grace_start.get_or_insert_with(now);
            }
            self.enforce_deadlines();
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn receive(&mut self, channel: &mut Channel) -> io::Result<()> {
        while let Some(message) = channel.receive()? {
            match message {
                Message::Lease(lease) => self.lease = lease,
                Message::Signal(signal) if is_stop_request(signal) => self.stop(signal),
                Message::Signal(signal) => self.processes.signal_command(signal),
                Message::Interrupted => self.interrupted = true,
                Message::Exited(_) | Message::Expired => {}
            }
        }
        Ok(())
    }

    fn enforce_deadlines(&mut self) {
        let is_past = |time| self.grace_start.is_some_and(|it| now().saturating_sub(it) >= time);
        // SIGTERM could abort the cleanup that SIGINT has started. It is still needed, because a
        // shell makes its background jobs ignore SIGINT.
        let terminate_after = if self.interrupted { self.grace / 2 } else { Duration::ZERO };
        let is_expiring = self.lease.must_terminate();
        self.expired |= is_expiring && self.processes.status.is_none();
        if self.lease.must_kill() || is_past(self.grace) {
            self.processes.signal_all(&[Signal::KILL]);
        } else if !self.terminated && (is_expiring || is_past(terminate_after)) {
            self.stop(Signal::TERM);
        }
    }

    fn stop(&mut self, signal: Signal) {
        match signal {
            Signal::TERM => self.terminated = true,
            _ => self.interrupted = true,
        }
        // A stopped process handles the signal only when it continues.
        self.processes.signal_all(&[signal, Signal::CONT]);
    }
}

/// The processes of a job.
struct Processes {
    /// The id of the command.
    pid: Pid,
    /// Whether the command was started in a new process group.
    own_group: bool,
    descendants: Option<Descendants>,
    /// The exit status of the command, once it has been reaped.
    status: Option<ExitStatus>,
}

impl Processes {
    /// Reaps the children that have exited. Returns the command's status if no process is left.
    fn reap(&mut self) -> Option<ExitStatus> {
        loop {
            match wait(WaitOptions::NOHANG) {
                // An adopted process may reuse the command's id.
                Ok(Some((pid, status))) if pid == self.pid && self.status.is_none() => {
                    self.status = Some(ExitStatus::from_raw(status.as_raw()));
                }
                Ok(Some(_)) => {}
                Err(Errno::CHILD) => break,
                Ok(None) | Err(_) => return None,
            }
        }
        // Orphans that this process has not adopted can be found only through their group.
        let has_orphans = self.descendants.is_none()
            && self.own_group
            && test_kill_process_group(self.pid).is_ok();
        self.status.filter(|_| !has_orphans)
    }

    fn signal_command(&self, signal: Signal) {
        if self.status.is_none() {
            let _ = kill_process(self.pid, signal);
        }
    }

    /// Sends the signals to every process. One that has exited or is not ours is skipped.
    fn signal_all(&self, signals: &[Signal]) {
        // A process that keeps forking is faster than the listing, but cannot escape its group.
        if self.own_group && signals.contains(&Signal::KILL) {
            let _ = kill_process_group(self.pid, Signal::KILL);
        }
        let listed = self.descendants.as_ref().map(Descendants::list);
        for &signal in signals {
            match &listed {
                Some(pids) => pids.iter().for_each(|&pid| {
                    let _ = kill_process(pid, signal);
                }),
                None if self.own_group => {
                    let _ = kill_process_group(self.pid, signal);
                }
                None => self.signal_command(signal),
            }
        }
    }
}
