//! The hidden `supervise` command: the parent of a job, which ends it when its lease runs out or
//! the holder exits.

use std::{
    env,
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
        Pid, Signal, WaitOptions, getpgid, kill_process, kill_process_group, setpgid,
        test_kill_process_group, wait,
    },
};

use super::{
    Channel, Descendants, Lease, Message, POLL_INTERVAL, Signals, internal_command,
    lease::now,
    relay::{BROADCAST_TIME, Decision, Relay},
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
        // Survive signals that are sent to all processes of a service. See `Relay`.
        let mut signals = Signals::install()?;
        let mut channel = Channel::from_stdin()?;
        let stdin = channel.receive_stdin()?;
        let lease = match channel.receive()? {
            Some(Message::Lease(lease)) if !lease.must_terminate() => lease,
            _ => return channel.send(Message::Expired),
        };
        let descendants = Descendants::track();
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
        // These may have been sent before the command existed.
        signals.take();
        let mut supervisor = Supervisor {
            signals,
            relay: Relay::default(),
            withheld: None,
            is_under_systemd: env::var_os("INVOCATION_ID").is_some(),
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
    signals: Signals,
    relay: Relay,
    /// A request to stop that the job is assumed to have received directly, and its time.
    withheld: Option<(Signal, Duration)>,
    is_under_systemd: bool,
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
            self.relay_signals();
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
                Message::Signal(signal) => self.relay.holder_received(signal, now()),
                Message::Interrupted => self.interrupted = true,
                Message::Exited(_) | Message::Expired => {}
            }
        }
        Ok(())
    }

    fn relay_signals(&mut self) {
        let now = now();
        for received in self.signals.take() {
            self.relay.supervisor_received(received.signal, now);
        }
        while let Some(decision) = self.relay.decide(now) {
            match decision {
                Decision::Forward(signal) if is_stop_request(signal) => self.stop(signal),
                Decision::Forward(signal) => self.processes.signal_command(signal),
                Decision::Broadcast(signal) if is_stop_request(signal) => {
                    self.record_stop(signal);
                    self.processes.signal_all(&[Signal::CONT]);
                    // A tool such as `killall` can reach both of our processes without the job.
                    // systemd does not, and has its own timeout.
                    if !self.is_under_systemd {
                        self.withheld.get_or_insert((signal, now));
                    }
                }
                Decision::Broadcast(_) => {}
            }
        }
    }

    fn enforce_deadlines(&mut self) {
        let has_passed = |start: Duration, time| now().saturating_sub(start) >= time;
        let is_past = |time| self.grace_start.is_some_and(|start| has_passed(start, time));
        // SIGTERM could abort the cleanup that SIGINT has started. It is still needed, because a
        // shell makes its background jobs ignore SIGINT. And the command may have exited because of
        // a signal to all processes, which has yet to reach this one.
        let terminate_after = if self.interrupted || self.relay.is_stop_pending() {
            self.grace / 2
        } else {
            BROADCAST_TIME.min(self.grace / 2)
        };
        let is_running = self.processes.status.is_none();
        let is_expiring = self.lease.must_terminate();
        self.expired |= is_expiring && is_running;
        let overdue = self
            .withheld
            .filter(|&(_, since)| is_running && (is_expiring || has_passed(since, self.grace)));
        if self.lease.must_kill() || is_past(self.grace) {
            self.processes.signal_all(&[Signal::KILL]);
        } else if !self.terminated && (is_expiring || is_past(terminate_after)) {
            self.stop(Signal::TERM);
        } else if let Some((signal, _)) = overdue {
            self.stop(signal);
        }
    }

    fn stop(&mut self, signal: Signal) {
        self.record_stop(signal);
        self.withheld = None;
        // A stopped process handles the signal only when it continues.
        self.processes.signal_all(&[signal, Signal::CONT]);
    }

    fn record_stop(&mut self, signal: Signal) {
        if signal == Signal::TERM {
            self.terminated = true;
        } else {
            self.interrupted = true;
        }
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
        let listed = self.descendants.as_ref().map(Descendants::list);
        // A process that keeps forking is faster than the listing, but cannot escape its group.
        if signals.contains(&Signal::KILL) {
            kill_group_of_job(self.pid, listed.as_deref().unwrap_or_default());
        }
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

/// Kills `group` if a process of `job` is in it. Otherwise its id may belong to an unrelated group.
fn kill_group_of_job(group: Pid, job: &[Pid]) {
    if job.iter().any(|&pid| getpgid(Some(pid)) == Ok(group)) {
        let _ = kill_process_group(group, Signal::KILL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_killed_only_while_the_job_has_a_process_in_it() {
        for (is_in_job, cause) in [(true, Signal::KILL), (false, Signal::TERM)] {
            let mut child =
                process::Command::new("sleep").arg("60").process_group(0).spawn().unwrap();
            let group = Pid::from_child(&child);
            kill_group_of_job(group, &[if is_in_job { group } else { rustix::process::getpid() }]);
            let _ = kill_process(group, Signal::TERM);
            assert_eq!(child.wait().unwrap().signal(), Some(cause.as_raw()));
        }
    }
}
