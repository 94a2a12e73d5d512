//! The controlling terminal, which the supervisor lends to a job that tries to use it.
//!
//! Until then it stays with the holder's process group, where a pager in the same pipeline may need
//! it.
//!
//! To *lend* the terminal is to make the job's group its foreground group. A process outside that
//! group is stopped with SIGTTIN or SIGTTOU when it uses the terminal, which is how the supervisor
//! learns that the job needs it.

use std::{fs::File, io, time::Duration};

use rustix::{
    io::Errno,
    process::{Pid, Signal, getpgrp, getppid, kill_process_group, test_kill_process_group},
    termios::{tcgetpgrp, tcsetpgrp},
};

use super::lease::now;

/// The supervisor's view of the terminal. The supervisor must block the signals for job control, or
/// changing the foreground group from the background would stop it.
pub(super) struct Terminal {
    file: File,
    /// The holder's process group.
    holder: Pid,
    /// The command's process group.
    job: Pid,
    /// The time at which the job has got the terminal, while it has it.
    lent_at: Option<Duration>,
    suspension: Option<Suspended>,
}

/// The state of a job that is stopped together with its holder.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Suspended {
    InBackground,
    /// It had the terminal, and gets it back when it continues.
    InForeground,
    /// It has tried to use the terminal in the background.
    ForTerminal,
}

impl Terminal {
    /// Returns `None` without a controlling terminal. `job` is the group of the command.
    pub(super) fn of_job(job: Pid) -> Option<Self> {
        // A group whose leader is outside the PID namespace has the id 0, at which rustix panics.
        let holder = nix::unistd::getpgid(Some(nix::unistd::getppid())).ok()?;
        let holder = Pid::from_raw(holder.as_raw())?;
        Some(Self { file: open().ok()?, holder, job, lent_at: None, suspension: None })
    }

    /// Lends the terminal at once if the holder leads its group, as a shell's simple command does,
    /// and so probably shares the terminal with no other process. Some programs fail instead of
    /// stopping when they find themselves in the background.
    pub(super) fn lend_if_unshared(&mut self) {
        if getppid() == Some(self.holder) {
            self.lend();
        }
    }

    /// Handles the stop of a process in the job's group. Returns whether the group must continue.
    pub(super) fn job_stopped(&mut self, signal: Signal) -> bool {
        match (signal, self.lent_at) {
            // The job was stopped together with the holder, and waits for it.
            _ if self.suspension.is_some() => false,
            // This is a late reaction to the signal for which the job has just got the terminal.
            (Signal::STOP, Some(at)) if now().saturating_sub(at) < OWN_STOP_DELAY_MAX => true,
            // Without the terminal, the job cannot have received Ctrl-Z, so somebody has stopped it
            // on purpose.
            (Signal::STOP, None) => false,
            // This is Ctrl-Z, which has reached only the job's group. Some programs catch its
            // SIGTSTP, and then stop themselves with SIGSTOP.
            (Signal::STOP | Signal::TSTP, Some(_)) => self.suspend_holder(Suspended::InForeground),
            // The job asks for the terminal, with SIGTTIN or SIGTTOU or, if it is a nested `quorate
            // lock`, with SIGTSTP. In the background, it must wait for the user's `fg`.
            _ => self.lend() || self.suspend_holder(Suspended::ForTerminal),
        }
    }

    /// Passes a signal that the job's group has received on to the holder's group, if the keyboard
    /// may have sent it. A calling script, or the loop of `lead`, must end on Ctrl-C too. Returns
    /// whether it was passed on.
    pub(super) fn interrupt_holder(&self, signal: Signal) -> bool {
        self.lent_at.is_some() && kill_process_group(self.holder, signal).is_ok()
    }

    /// Notes that the holder is about to stop, and returns the terminal so that the shell can take
    /// it.
    pub(super) fn holder_suspends(&mut self) {
        let state =
            if self.lent_at.is_some() { Suspended::InForeground } else { Suspended::InBackground };
        self.suspension.get_or_insert(state);
        self.take_back();
    }

    /// Notes that the holder runs again. `has_stopped` is false if the kernel has discarded its
    /// stop, as it does in an orphaned process group, which no shell could continue. Returns
    /// `false` if the job needs the terminal, and no shell will ever provide it.
    pub(super) fn holder_resumes(&mut self, has_stopped: bool) -> bool {
        match self.suspension.take() {
            Some(Suspended::InForeground | Suspended::ForTerminal) if self.lend() => true,
            // The holder is still in the background. If it has not really stopped, it has no shell.
            Some(Suspended::ForTerminal) => has_stopped,
            _ => true,
        }
    }

    /// Handles a process of the holder's group that was stopped because it tried to use the
    /// terminal.
    pub(super) fn serve_holder_group(&mut self) {
        self.take_back();
        // In the background, the whole group must stop, so that the shell reports it.
        let is_in_foreground = tcgetpgrp(&self.file) == Ok(self.holder);
        let signal = if is_in_foreground { Signal::CONT } else { Signal::TSTP };
        let _ = kill_process_group(self.holder, signal);
    }

    /// Returns the terminal to the holder, unless a shell has taken it meanwhile.
    pub(super) fn take_back(&mut self) {
        if self.lent_at.take().is_some() && tcgetpgrp(&self.file) == Ok(self.job) {
            let _ = tcsetpgrp(&self.file, self.holder);
        }
    }

    /// Makes the job's group the foreground group. Returns `false` if the holder is in the
    /// background.
    fn lend(&mut self) -> bool {
        let may_lend =
            tcgetpgrp(&self.file).is_ok_and(|owner| [self.holder, self.job].contains(&owner));
        let is_lent = may_lend && tcsetpgrp(&self.file, self.job).is_ok();
        self.lent_at = is_lent.then(now);
        is_lent
    }

    /// Stops the holder's group, so that the shell notices. Returns `false`, because the job must
    /// stay stopped.
    fn suspend_holder(&mut self, state: Suspended) -> bool {
        self.suspension = Some(state);
        self.take_back();
        let _ = kill_process_group(self.holder, Signal::TSTP);
        false
    }
}

/// In the holder, takes the terminal from a process group that has ended with the job.
pub(super) fn reclaim() {
    let Ok(file) = open() else { return };
    if tcgetpgrp(&file).is_ok_and(|owner| test_kill_process_group(owner) == Err(Errno::SRCH)) {
        let _ = tcsetpgrp(&file, getpgrp());
    }
}

/// Returns whether this process has a controlling terminal.
pub(super) fn exists() -> bool {
    open().is_ok()
}

fn open() -> io::Result<File> {
    File::open("/dev/tty")
}

/// The time in which a program such as `su` or `top` turns the signal with which it has asked for
/// the terminal into a SIGSTOP of its own. That is no request to suspend the job.
const OWN_STOP_DELAY_MAX: Duration = Duration::from_millis(250);
