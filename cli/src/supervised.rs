//! The process that becomes the command of `lock` and `lead`: it ends with the one that has the
//! lock, whatever ends that.

use std::{ffi::OsString, io, os::unix::process::CommandExt as _, process::Command};

use clap::Args;

use crate::ended::Ended;

#[derive(Args)]
pub(crate) struct Supervised {
    /// The process that has the lock
    #[arg(long)]
    holder: u32,
    #[arg(trailing_var_arg = true, required = true)]
    command: Vec<OsString>,
}

impl Supervised {
    /// Does not return, unless the command cannot be run.
    pub(crate) fn run(&self) -> Ended {
        #[cfg(target_os = "linux")]
        {
            use rustix::process::{Signal, getppid, set_parent_process_death_signal};
            if let Err(error) = set_parent_process_death_signal(Some(Signal::KILL)) {
                return Ended::not_run(125, error);
            }
            // It may have ended before that.
            if getppid().is_none_or(|it| it.as_raw_nonzero().get() as u32 != self.holder) {
                return Ended::not_run(125, "whoever has the lock has ended");
            }
        }
        let Some((program, arguments)) = self.command.split_first() else {
            return Ended::usage("there is no command");
        };
        let error = Command::new(program).args(arguments).exec();
        let code = if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 };
        Ended::not_run(code, format!("{}: {error}", program.to_string_lossy()))
    }
}
