//! A process in the job's group that shows which signals the terminal sends to that group.
//!
//! The command may ignore or translate them, as `timeout` and `su` do. The supervisor cannot be in
//! the group itself, because a job may stop or kill its whole group.

use std::{
    io::{self, Read as _},
    os::unix::process::CommandExt as _,
    process::{ChildStdin, Stdio},
    sync::Arc,
};

use rustix::process::{Pid, Signal, WaitOptions, WaitStatus, kill_process, waitpid};

use super::{internal_command, suspension};
use crate::ended::Failure;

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
        let _ = kill_process(self.pid, Signal::CONT);
        let (_, status) = waitpid(Some(self.pid), WaitOptions::UNTRACED).ok()??;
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
    let number = status.terminating_signal().or(status.exit_status())?;
    [Signal::INT, Signal::QUIT].into_iter().find(|signal| signal.as_raw() == number)
}

/// The hidden `sentinel` command.
pub(crate) fn run() -> Result<(), Failure> {
    let wait = || {
        // The default action would dump core.
        let quit = Signal::QUIT.as_raw();
        signal_hook::flag::register_conditional_shutdown(quit, quit, Arc::new(true.into()))?;
        suspension::unblock()?;
        io::stdin().read_to_end(&mut Vec::new()).map(drop)
    };
    wait().map_err(|error: io::Error| Failure::not_run(125, error))
}
