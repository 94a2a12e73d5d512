//! The controlling terminal, which the supervisor lends to a job that tries to use it.
//!
//! Until then it stays with the holder's process group, where a pager in the same pipeline may need
//! it. While the job has it, the supervisor is in the job's group, so that it receives Ctrl-C too.

use std::{fs::File, io};

use rustix::{
    io::Errno,
    process::{
        Pid, Signal, getpgid, getpgrp, getppid, kill_process_group, setpgid,
        test_kill_process_group,
    },
    termios::{tcgetpgrp, tcsetpgrp},
};

/// The supervisor's view of the terminal. The signals for job control must be blocked.
pub(super) struct Terminal {
    file: File,
    holder: Pid,
    job: Pid,
    is_lent: bool,
}

impl Terminal {
    /// Returns `None` without a controlling terminal. `job` is the group of the command.
    pub(super) fn of_job(job: Pid) -> Option<Self> {
        let holder = getpgid(Some(getppid()?)).ok()?;
        Some(Self { file: open().ok()?, holder, job, is_lent: false })
    }

    pub(super) fn is_lent(&self) -> bool {
        self.is_lent
    }

    /// Returns whether the holder's group is in the foreground.
    pub(super) fn is_with_holder(&self) -> bool {
        tcgetpgrp(&self.file) == Ok(self.holder)
    }

    /// Lends the terminal. Returns `false` if the holder is in the background.
    pub(super) fn lend(&mut self) -> bool {
        let may_lend =
            tcgetpgrp(&self.file).is_ok_and(|owner| [self.holder, self.job].contains(&owner));
        self.is_lent = may_lend
            && setpgid(None, Some(self.job)).is_ok()
            && tcsetpgrp(&self.file, self.job).is_ok();
        if !self.is_lent {
            leave_group();
        }
        self.is_lent
    }

    /// Returns the terminal to the holder, unless a shell has taken it meanwhile.
    pub(super) fn take_back(&mut self) {
        if !std::mem::take(&mut self.is_lent) {
            return;
        }
        if tcgetpgrp(&self.file) == Ok(self.job) {
            let _ = tcsetpgrp(&self.file, self.holder);
        }
        leave_group();
    }

    /// Calls `signal` while this process is outside the job's group.
    pub(super) fn outside_of_job(&self, signal: impl FnOnce()) {
        if !self.is_lent {
            return signal();
        }
        leave_group();
        signal();
        // This fails if the group has just ended.
        let _ = setpgid(None, Some(self.job));
    }

    /// Signals the holder, and the pipeline or script that it is a part of.
    pub(super) fn signal_holder_group(&self, signal: Signal) {
        let _ = kill_process_group(self.holder, signal);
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

fn leave_group() {
    let left = setpgid(None, None);
    debug_assert!(left.is_ok(), "only the leader of a session cannot start a group: {left:?}");
}
