//! A process in the job's group that shows which signals the terminal sends to that group.
//!
//! The user's command may ignore or translate those signals, as `timeout` and `su` do. The
//! supervisor cannot be in the group itself, because a job may stop or kill its whole group.

use std::{
    io::{self, Read as _},
    os::unix::process::CommandExt as _,
    process::{ChildStdin, Stdio},
    sync::Arc,
};

use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, kill_process, waitpid};

use super::{internal_command, suspension};
use crate::failure::{Failure, SUPERVISION_FAILED};

/// The supervisor's handle to the process.
pub(super) struct Sentinel {
    pub(super) pid: Pid,
    /// The process exits when this is closed.
    input: Option<ChildStdin>,
}

impl Sentinel {
    pub(super) fn start(group: Pid) -> io::Result<Self> {
        let mut command = internal_command("sentinel")?;
        command.process_group(group.as_raw_nonzero().get());
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut child = command.spawn()?;
        Ok(Self { pid: Pid::from_child(&child), input: child.stdin.take() })
    }

    /// Lets the process exit. Returns the signal from the keyboard that it had received, if any.
    pub(super) fn finish(mut self) -> Option<Signal> {
        self.input = None;
        // It may have been stopped with its group, and then could not exit.
        let _ = kill_process(self.pid, Signal::CONT);
        let (_, status) = waitpid(Some(self.pid), WaitOptions::UNTRACED).ok()??;
        // It was stopped again before it could exit.
        if status.stopped() {
            self.kill();
        }
        keyboard_signal(status)
    }

    pub(super) fn kill(self) {
        let _ = kill_process(self.pid, Signal::KILL);
        let _ = waitpid(Some(self.pid), WaitOptions::empty());
    }
}

/// Returns the signal if Ctrl-C or Ctrl-\ has ended the process.
pub(super) fn keyboard_signal(status: WaitStatus) -> Option<Signal> {
    // SIGINT kills the process, while SIGQUIT makes it exit with the signal's number. See `run`.
    let number = status.terminating_signal().or(status.exit_status())?;
    [Signal::INT, Signal::QUIT].into_iter().find(|signal| signal.as_raw() == number)
}

/// Runs the hidden `sentinel` command, which waits until its standard input is closed.
pub(crate) fn run() -> Result<(), Failure> {
    let wait = || {
        // On SIGQUIT, exit with the signal's number. The default action would dump core.
        let quit = Signal::QUIT.as_raw();
        signal_hook::flag::register_conditional_shutdown(quit, quit, Arc::new(true.into()))?;
        // This process inherits the supervisor's mask, which blocks the signals for job control. It
        // must stop on them, because its stop shows the supervisor that the group has received one.
        suspension::unblock()?;
        io::stdin().read_to_end(&mut Vec::new()).map(drop)
    };
    wait().map_err(|error: io::Error| Failure::not_run(SUPERVISION_FAILED, error))
}
