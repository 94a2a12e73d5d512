//! The hidden `supervise` command: the parent of a job, which ends it when its lease runs out or
//! the holder exits.

use std::{
    env,
    ffi::OsString,
    io::{self, IsTerminal as _},
    os::unix::process::CommandExt as _,
    process,
    time::Duration,
};

use clap::Args;
use rustix::process::{Pid, Signal, setpgid};

use super::{
    Channel, Descendants, Lease, Message, internal_command,
    lease::now,
    processes::Processes,
    relay::{BROADCAST_TIME, Decision, Relay},
    signals::{Handlers, is_stop_request},
    suspension,
};
use crate::failure::{Failure, SUPERVISION_FAILED};

#[derive(Args)]
pub(crate) struct Supervise {
    /// Time that the remaining processes have to exit after the command or the holder has exited
    #[arg(long)]
    grace_ms: u64,
    /// Tell the holder the process group of the command
    #[arg(long)]
    report_group: bool,
    /// Command to run
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

impl Supervise {
    pub(crate) fn run(&self) -> Result<(), Failure> {
        self.supervise()
            .map_err(|error| Failure::not_run(SUPERVISION_FAILED, format!("supervisor: {error}")))
    }

    fn supervise(&self) -> io::Result<()> {
        // The supervisor must never be stopped from the terminal, so it blocks the signals for job
        // control, and leads a process group of its own. The handlers let it survive a signal that
        // is sent to all processes of a service.
        suspension::block()?;
        setpgid(None, None)?;
        let mut signals = Handlers::install()?;
        let mut channel = Channel::from_stdin()?;
        let stdin = channel.receive_stdin()?;
        // The holder has sent the first lease before it started this process.
        let lease = match channel.receive()? {
            Some(Message::Lease(lease)) if !lease.must_terminate() => lease,
            _ => return channel.send(Message::Expired),
        };
        let is_interactive =
            stdin.is_terminal() && io::stdout().is_terminal() && io::stderr().is_terminal();
        let descendants = Descendants::track();
        // That hidden command arranges to die with this process, whose id it takes as `--holder`,
        // and then executes the user's command.
        let mut command = internal_command("supervised")?;
        command.args(["--holder", &process::id().to_string(), "--"]).args(&self.command);
        command.process_group(0);
        let pid = Pid::from_child(&command.stdin(stdin).spawn()?);
        // A failure to send is ignored, because the holder may be gone.
        if self.report_group {
            let _ = channel.send(Message::Started(pid));
        }
        // Close this copy of the job's input, so that a writer notices when the job closes it.
        drop(command);
        // Discard the signals so far. They may have been sent before the command existed, so they
        // do not show that the job has received them too.
        signals.take();
        let mut supervisor = ProcessSupervisor {
            signals,
            relay: Relay::default(),
            withheld: None,
            is_under_systemd: env::var_os("INVOCATION_ID").is_some(),
            processes: Processes::new(pid, descendants, is_interactive),
            lease,
            grace: Duration::from_millis(self.grace_ms),
            grace_start: None,
            interrupted: false,
            terminated: false,
            expired: false,
        };
        let outcome = supervisor.run(&mut channel);
        let _ = channel.send(outcome);
        Ok(())
    }
}

struct ProcessSupervisor {
    signals: Handlers,
    /// Tells a signal that only the holder has received from one that was sent to all processes.
    relay: Relay,
    /// A request to stop (SIGTERM, SIGINT or SIGQUIT) that was not forwarded, because the job has
    /// probably received it directly, with the time of that decision. It is sent after all if the
    /// command still runs `grace` after that decision, or when the lease is running out.
    withheld: Option<(Signal, Duration)>,
    /// Whether `INVOCATION_ID` is set, as systemd does for each service.
    is_under_systemd: bool,
    processes: Processes,
    lease: Lease,
    /// The time that the remaining processes get after `grace_start`, before they are killed.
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

impl ProcessSupervisor {
    /// Returns the message for the holder once no process is left.
    fn run(&mut self, channel: &mut Channel) -> Message {
        loop {
            if let Some(status) = self.processes.reap() {
                return if self.expired { Message::Expired } else { Message::Exited(status) };
            }
            // Receiving fails once the holder has exited.
            let has_holder = self.receive(channel).is_ok();
            self.relay_signals();
            if !has_holder || !self.processes.is_command_running() {
                self.grace_start.get_or_insert_with(now);
            }
            self.enforce_deadlines();
            self.signals.pause();
        }
    }

    fn receive(&mut self, channel: &mut Channel) -> io::Result<()> {
        while let Some(message) = channel.receive()? {
            match message {
                Message::Lease(lease) => self.lease = lease,
                // The job has already had this signal from the keyboard, and this process has
                // passed it to the holder, which now reports it back.
                Message::Signal(signal) if self.processes.take_echo(signal) => {
                    self.interrupted = true
                }
                Message::Signal(signal) => self.relay.holder_received(signal, now()),
                // The holder is about to stop, as after Ctrl-Z, and sends `Resume` when it runs
                // again. `has_stopped` is false if the kernel has discarded that stop.
                Message::Suspend => self.processes.suspend(),
                Message::Resume { has_stopped } => self.processes.resume(has_stopped),
                // A process in the holder's group has tried to use the terminal, so that group gets
                // the terminal back.
                Message::TerminalWanted => self.processes.serve_holder_group(),
                Message::Started(_) | Message::Exited(_) | Message::Expired => {}
            }
        }
        Ok(())
    }

    fn relay_signals(&mut self) {
        let now = now();
        for signal in self.signals.take() {
            self.relay.supervisor_received(signal, now);
        }
        // `Forward` means that only the holder has received the signal. `Broadcast` means that this
        // process has too, so it was probably sent to all processes, including the job.
        while let Some(decision) = self.relay.decide(now) {
            match decision {
                Decision::Forward(signal) if is_stop_request(signal) => self.stop(signal),
                Decision::Forward(signal) => self.processes.signal_command(signal),
                Decision::Broadcast(signal) if is_stop_request(signal) => {
                    self.record_stop(signal);
                    // A stopped process handles the signal only when it continues.
                    self.processes.signal_all(&[Signal::CONT]);
                    // A tool such as `killall` can reach the holder and this process without the
                    // job, so the signal is kept for later. systemd does signal the job, and kills
                    // it after a timeout of its own.
                    if !self.is_under_systemd {
                        self.withheld.get_or_insert((signal, now));
                    }
                }
                // The command has received this signal itself.
                Decision::Broadcast(_) => {}
            }
        }
    }

    /// Sends SIGTERM and then SIGKILL, as the lease or the grace period runs out.
    fn enforce_deadlines(&mut self) {
        let has_passed = |start: Duration, time| now().saturating_sub(start) >= time;
        let has_grace_lasted = |time| self.grace_start.is_some_and(|start| has_passed(start, time));
        // The time from `grace_start` until the remaining processes get SIGTERM. It is usually
        // just long enough for a signal to all processes, on which the command may have exited, to
        // reach the supervisor too. After SIGINT, or while a request to stop awaits its decision,
        // it is half the grace period, because SIGTERM could abort their cleanup. They still need
        // SIGTERM then, because a shell makes its background jobs ignore SIGINT.
        let terminate_after = if self.interrupted || self.relay.is_stop_pending() {
            self.grace / 2
        } else {
            BROADCAST_TIME.min(self.grace / 2)
        };
        let is_running = self.processes.is_command_running();
        let is_expiring = self.lease.must_terminate();
        self.expired |= is_expiring && is_running;
        let overdue = self
            .withheld
            .filter(|&(_, since)| is_running && (is_expiring || has_passed(since, self.grace)));
        if self.lease.must_kill() || has_grace_lasted(self.grace) {
            self.processes.signal_all(&[Signal::KILL]);
        } else if !self.terminated && (is_expiring || has_grace_lasted(terminate_after)) {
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
