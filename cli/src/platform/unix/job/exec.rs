//! The hidden `supervised` command, which executes the command of a job. On Linux, the command is
//! killed when its parent exits, which matters if the holder and the supervisor are both killed.
//!
//! Despite its name, `--holder` is the id of the supervisor, which starts this process.

use std::{ffi::OsString, io, os::unix::process::CommandExt as _, process::Command};

use clap::Args;

use crate::{
    console,
    failure::{Failure, SUPERVISION_FAILED},
};

#[derive(Args)]
pub(crate) struct Exec {
    /// Process id of the parent
    #[arg(long)]
    holder: u32,
    /// Command to run
    #[arg(trailing_var_arg = true, required = true)]
    command: Vec<OsString>,
}

impl Exec {
    /// Replaces this process with the command. Returns only on failure.
    pub(crate) fn run(&self) -> Failure {
        let failure = self.exec();
        // The caller prints the failure. This process counts as the running job until it exits, so
        // that write must not block on a stalled standard error. `detach` leaves it to a background
        // thread.
        let _ = console::detach();
        failure
    }

    fn exec(&self) -> Failure {
        #[cfg(target_os = "linux")]
        {
            use rustix::process::{Signal, getppid, set_parent_process_death_signal};
            if let Err(error) = set_parent_process_death_signal(Some(Signal::KILL)) {
                return Failure::not_run(SUPERVISION_FAILED, error);
            }
            // The parent may have exited before the death signal was set.
            if getppid().is_none_or(|parent| parent.as_raw_nonzero().get() as u32 != self.holder) {
                return Failure::not_run(
                    SUPERVISION_FAILED,
                    "the process that held the lock has exited",
                );
            }
        }
        // The supervisor has blocked the signals for job control, and the mask survives `exec`.
        if let Err(error) = super::suspension::unblock() {
            return Failure::not_run(SUPERVISION_FAILED, error);
        }
        let Some((program, arguments)) = self.command.split_first() else {
            return Failure::usage("no command was given");
        };
        let error = Command::new(program).args(arguments).exec();
        // These are a shell's codes for a command that is not found, or cannot be executed.
        let code = if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 };
        Failure::not_run(code, format!("{}: {error}", program.to_string_lossy()))
    }
}
