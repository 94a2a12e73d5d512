//! The processes of a job, as its supervisor sees them.

use std::{os::unix::process::ExitStatusExt as _, process::ExitStatus};

use rustix::{
    io::Errno,
    process::{
        Pid, Signal, WaitOptions, WaitStatus, getpgid, kill_process, kill_process_group,
        test_kill_process_group, wait,
    },
};

use super::{
    Descendants,
    sentinel::{Sentinel, keyboard_signal},
    terminal::Terminal,
};

pub(super) struct Processes {
    /// The id of the command, and of its process group.
    pid: Pid,
    /// The processes below this one, or `None` if the system cannot track them. Signals then reach
    /// only the command's process group.
    descendants: Option<Descendants>,
    /// The controlling terminal, if there is one. The job borrows it from the holder when needed.
    terminal: Option<Terminal>,
    /// Runs beside the command if there is a terminal.
    sentinel: Option<Sentinel>,
    /// The exit status of the command, once it has been reaped.
    status: Option<ExitStatus>,
    /// The signals from the keyboard that the job has received, and that were passed on to the
    /// holder. The holder will report them back, and they must not be sent to the job a second
    /// time.
    echoes: Vec<Signal>,
}

impl Processes {
    /// `is_interactive` is whether all standard streams of the command are terminals.
    pub(super) fn new(pid: Pid, descendants: Option<Descendants>, is_interactive: bool) -> Self {
        let terminal = Terminal::of_job(pid);
        let mut processes =
            Self { pid, descendants, terminal, sentinel: None, status: None, echoes: Vec::new() };
        processes.keep_sentinel();
        if is_interactive {
            if let Some(terminal) = &mut processes.terminal {
                // Put the job in the foreground now, if the holder leads its process group, and so
                // probably shares the terminal with no other process. Some programs fail if they
                // start in the background.
                terminal.lend_if_unshared();
            }
        }
        processes
    }

    pub(super) fn is_command_running(&self) -> bool {
        self.status.is_none()
    }

    /// Returns whether a signal that the holder reports is one of the `echoes`, and removes it.
    pub(super) fn take_echo(&mut self, signal: Signal) -> bool {
        let Some(at) = self.echoes.iter().position(|echo| *echo == signal) else { return false };
        self.echoes.remove(at);
        true
    }

    /// Handles the children that have exited or stopped. Returns the command's status if no process
    /// is left.
    pub(super) fn reap(&mut self) -> Option<ExitStatus> {
        let mut stops = Vec::new();
        let has_children = loop {
            match wait(WaitOptions::NOHANG | WaitOptions::UNTRACED) {
                Ok(Some((pid, status))) => stops.extend(self.handle_wait_status(pid, status)),
                // `ECHILD` means that no child is left.
                Err(Errno::CHILD) => break false,
                Ok(None) | Err(_) => break true,
            }
        };
        // Prefer any signal to SIGSTOP, because one from the terminal says why the job has stopped.
        // Some programs catch that signal and then stop themselves with SIGSTOP.
        let stop = stops.into_iter().min_by_key(|signal| *signal == Signal::STOP);
        if let (Some(signal), Some(terminal)) = (stop, &mut self.terminal) {
            // `job_stopped` returns whether the job must continue, as after it was lent the
            // terminal.
            if self.status.is_none() && terminal.job_stopped(signal) {
                self.signal_group(Signal::CONT);
            }
        }
        self.keep_sentinel();

        let status = self.status?;
        if has_children || self.has_orphans() {
            return None;
        }
        Some(status)
    }

    /// Returns whether the job has orphans that this process has not adopted. They can be found
    /// only through their group.
    fn has_orphans(&self) -> bool {
        self.descendants.is_none() && test_kill_process_group(self.pid).is_ok()
    }

    /// Handles a child that has exited or stopped. Returns the signal if the command or the
    /// sentinel has stopped.
    fn handle_wait_status(&mut self, pid: Pid, status: WaitStatus) -> Option<Signal> {
        // An adopted process may reuse the command's id.
        let is_command = pid == self.pid && self.status.is_none();
        let is_sentinel = self.sentinel.as_ref().is_some_and(|sentinel| sentinel.pid == pid);
        if let Some(number) = status.stopping_signal() {
            return if is_command || is_sentinel { Signal::from_named_raw(number) } else { None };
        }
        if is_sentinel {
            self.sentinel = None;
            self.interrupt_holder(keyboard_signal(status));
        } else if is_command {
            self.status = Some(ExitStatus::from_raw(status.as_raw()));
            // If Ctrl-C has ended the command, the sentinel has received it too.
            let signal = self.sentinel.take().and_then(Sentinel::finish);
            self.interrupt_holder(signal);
            if let Some(terminal) = &mut self.terminal {
                terminal.take_back();
            }
        }
        None
    }

    /// Passes a signal from the keyboard on to the holder, which gets none while the job has the
    /// terminal. The signal is sent, and becomes an echo, only if the terminal is lent to the job.
    fn interrupt_holder(&mut self, signal: Option<Signal>) {
        let Some((signal, terminal)) = signal.zip(self.terminal.as_ref()) else { return };
        if terminal.interrupt_holder(signal) {
            self.echoes.push(signal);
        }
    }

    /// Starts a sentinel if the command runs on a terminal without one. Each Ctrl-C ends a
    /// sentinel.
    fn keep_sentinel(&mut self) {
        if self.terminal.is_some() && self.sentinel.is_none() && self.status.is_none() {
            // A failure is tolerable: the stops of the command itself are still reported.
            self.sentinel = Sentinel::start(self.pid).ok();
        }
    }

    /// Stops the job, because the holder is about to stop.
    pub(super) fn suspend(&mut self) {
        if let Some(terminal) = &mut self.terminal {
            terminal.holder_suspends();
        }
        self.signal_group(Signal::TSTP);
    }

    /// Continues the job, because the holder runs again. `has_holder_stopped` is `false` if the
    /// kernel has discarded the holder's stop, which shows that the holder has no shell.
    pub(super) fn resume(&mut self, has_holder_stopped: bool) {
        let terminal = self.terminal.as_mut();
        if terminal.is_some_and(|terminal| !terminal.holder_resumes(has_holder_stopped)) {
            // The job needs the terminal, and no shell will ever provide it. The kernel too sends
            // SIGHUP and SIGCONT to a stopped job that has lost its shell.
            self.signal_group(Signal::HUP);
        }
        self.signal_group(Signal::CONT);
    }

    /// Returns the terminal to the holder's group, in which another process wants to use it.
    pub(super) fn serve_holder_group(&mut self) {
        if let Some(terminal) = &mut self.terminal {
            terminal.serve_holder_group();
        }
    }

    /// Sends a signal to the command alone. Once that is reaped, its id may belong to another
    /// process.
    pub(super) fn signal_command(&self, signal: Signal) {
        if self.status.is_none() {
            let _ = kill_process(self.pid, signal);
        }
    }

    /// Sends a signal for job control to the command's group, as a terminal would.
    fn signal_group(&self, signal: Signal) {
        if self.status.is_none() {
            let _ = kill_process_group(self.pid, signal);
        }
    }

    /// Sends the signals to every process. One that has exited or is not ours is skipped.
    pub(super) fn signal_all(&mut self, signals: &[Signal]) {
        // The sentinel would mistake these signals for signals from the keyboard.
        if let Some(sentinel) = self.sentinel.take() {
            sentinel.kill();
        }
        let listed = self.descendants.as_ref().map(Descendants::list);
        // A process that keeps forking is faster than the listing, but cannot escape its group.
        if signals.contains(&Signal::KILL) {
            kill_group_of_job(self.pid, listed.as_deref().unwrap_or_default());
        }
        for &signal in signals {
            match &listed {
                Some(pids) => {
                    for &pid in pids {
                        let _ = kill_process(pid, signal);
                    }
                }
                None => {
                    let _ = kill_process_group(self.pid, signal);
                }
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
    use std::os::unix::process::CommandExt as _;

    use super::*;

    #[test]
    fn a_group_is_killed_only_while_the_job_has_a_process_in_it() {
        // `cause` is the signal of which the child must die. The SIGTERM below ends it only if
        // `kill_group_of_job` has spared it.
        for (is_in_job, cause) in [(true, Signal::KILL), (false, Signal::TERM)] {
            let mut child =
                std::process::Command::new("sleep").arg("60").process_group(0).spawn().unwrap();
            let group = Pid::from_child(&child);
            kill_group_of_job(group, &[if is_in_job { group } else { rustix::process::getpid() }]);
            let _ = kill_process(group, Signal::TERM);
            assert_eq!(child.wait().unwrap().signal(), Some(cause.as_raw()));
        }
    }
}
