//! The hidden `supervise` command: the parent of a job, which ends it when its lease runs out or
//! the holder exits.

use std::{
    env, ffi::OsString, io, os::unix::process::CommandExt as _, process, thread, time::Duration,
};

use clap::Args;
use rustix::process::{Pid, Signal, setpgid};

use super::{
    Channel, Descendants, Lease, Message, POLL_INTERVAL, internal_command,
    lease::now,
    processes::Processes,
    relay::{BROADCAST_TIME, Decision, Relay},
    signals::{Handlers, is_stop_request},
    suspension,
    terminal::Terminal,
};
use crate::ended::Failure;

#[derive(Args)]
pub(crate) struct Supervise {
    /// Time that the remaining processes have to exit after the command or the holder has exited
    #[arg(long)]
    grace_ms: u64,
    /// No effect; a holder of release 0.4 passes it if the program was replaced while it ran
    #[arg(long = "share-group")]
    _share_group: bool,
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
        suspension::block()?;
        setpgid(None, None)?;
        let mut signals = Handlers::install()?;
        let mut channel = Channel::from_stdin()?;
        let stdin = channel.receive_stdin()?;
        let lease = match channel.receive()? {
            Some(Message::Lease(lease)) if !lease.must_terminate() => lease,
            _ => return channel.send(Message::Expired),
        };
        let descendants = Descendants::track();
        let mut command = internal_command("supervised")?;
        command.args(["--holder", &process::id().to_string(), "--"]).args(&self.command);
        command.process_group(0);
        let pid = Pid::from_child(&command.stdin(stdin).spawn()?);
        // Close this copy of the job's input, so that a writer notices when the job closes it.
        drop(command);
        // These may have been sent before the command existed.
        signals.take();
        let mut supervisor = Supervisor {
            signals,
            relay: Relay::default(),
            withheld: None,
            is_under_systemd: env::var_os("INVOCATION_ID").is_some(),
            processes: Processes::new(pid, descendants),
            echoes: Vec::new(),
            had_terminal: false,
            awaits_terminal: false,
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
    signals: Handlers,
    relay: Relay,
    /// A request to stop that the job is assumed to have received directly, and its time.
    withheld: Option<(Signal, Duration)>,
    is_under_systemd: bool,
    processes: Processes,
    /// The signals from the keyboard that were passed on to the holder, which will report them.
    echoes: Vec<Signal>,
    /// Whether the job has had the terminal since the signals were last taken.
    had_terminal: bool,
    /// Whether the job has stopped because it needs the terminal in the background.
    awaits_terminal: bool,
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
            // In this order, a Ctrl-C that has ended the command still reaches the holder.
            let status = self.processes.reap();
            self.take_signals();
            if let Some(status) = status {
                return if self.expired { Message::Expired } else { Message::Exited(status) };
            }
            let has_holder = self.receive(channel).is_ok();
            self.relay_signals();
            self.handle_stop();
            if !has_holder || !self.processes.is_command_running() {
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
                Message::Signal(signal) => {
                    match self.echoes.iter().position(|own| *own == signal) {
                        Some(at) => {
                            self.echoes.remove(at);
                        }
                        None => self.relay.holder_received(signal, now()),
                    }
                }
                Message::Suspend => {
                    self.processes.terminal.iter_mut().for_each(Terminal::take_back);
                    self.processes.signal_group(Signal::TSTP);
                }
                Message::Resume { has_stopped } => self.resume(has_stopped),
                Message::TerminalWanted => self.return_terminal(),
                Message::Exited(_) | Message::Expired => {}
            }
        }
        Ok(())
    }

    fn take_signals(&mut self) {
        for signal in self.signals.take() {
            let terminal = self.processes.terminal.as_ref().filter(|_| self.had_terminal);
            match terminal.filter(|_| matches!(signal, Signal::INT | Signal::QUIT)) {
                // The keyboard has reached only the job, but a script or `lead` must end too.
                Some(terminal) => {
                    terminal.signal_holder_group(signal);
                    self.interrupted = true;
                    self.echoes.push(signal);
                }
                None => self.relay.supervisor_received(signal, now()),
            }
        }
        self.had_terminal = self.processes.terminal.as_ref().is_some_and(Terminal::is_lent);
    }

    /// Gives the terminal to a job that has stopped for it, or stops the holder's group too.
    fn handle_stop(&mut self) {
        let stopped_by = self.processes.take_stop();
        let Some((signal, terminal)) = stopped_by.zip(self.processes.terminal.as_mut()) else {
            return;
        };
        match signal {
            Signal::TTIN | Signal::TTOU if terminal.lend() => {
                self.had_terminal = true;
                self.processes.signal_group(Signal::CONT);
            }
            Signal::TTIN | Signal::TTOU => {
                self.awaits_terminal = true;
                terminal.signal_holder_group(Signal::TSTP);
            }
            Signal::TSTP if terminal.is_lent() => {
                terminal.take_back();
                terminal.signal_holder_group(Signal::TSTP);
            }
            _ => {}
        }
    }

    fn resume(&mut self, has_stopped: bool) {
        if std::mem::take(&mut self.awaits_terminal) && !has_stopped {
            // No shell will ever bring the holder to the foreground. The kernel sends the same
            // signals to a stopped job that has lost its shell.
            self.processes.signal_group(Signal::HUP);
        }
        self.processes.signal_group(Signal::CONT);
    }

    /// Handles a process of the holder's group that has stopped for the terminal.
    fn return_terminal(&mut self) {
        let Some(terminal) = &mut self.processes.terminal else { return };
        terminal.take_back();
        let signal = if terminal.is_with_holder() { Signal::CONT } else { Signal::TSTP };
        terminal.signal_holder_group(signal);
    }

    fn relay_signals(&mut self) {
        let now = now();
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
        let is_running = self.processes.is_command_running();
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
