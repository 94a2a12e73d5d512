//! Windows. The items of `../unix` document what those here must do.

pub(crate) mod file;
pub(crate) mod net;
pub(crate) mod process;

use std::{ffi::OsString, process::ExitCode};

use clap::{Args, Subcommand};

use crate::{
    cluster::Cluster,
    failure::{Failure, SUPERVISION_FAILED},
};

/// The commands that run another program (docs/design/platforms.md, "Processes on Windows").
#[derive(Subcommand)]
pub(crate) enum JobCommand {
    /// Not available on Windows
    Lock(Ignored),
    /// Not available on Windows
    Lead(Ignored),
}

/// Any arguments, so that a script gets the refusal and not a usage error.
#[derive(Args)]
pub(crate) struct Ignored {
    #[arg(hide = true, allow_hyphen_values = true, trailing_var_arg = true)]
    _arguments: Vec<OsString>,
}

impl JobCommand {
    pub(crate) fn run(self, _: &Cluster) -> Result<ExitCode, Failure> {
        let (name, method) = match self {
            Self::Lock(_) => ("lock", "with_lock"),
            Self::Lead(_) => ("lead", "lead"),
        };
        let message = format!(
            "`{name}` is not available on Windows, because it cannot guarantee there that the \
             command has ended before the lock passes on: run it on Linux or macOS, or call \
             `Service::{method}` in a program"
        );
        // As on Unix, this exit code means that `lock` or `lead` has failed, and not the command.
        Err(Failure::not_run(SUPERVISION_FAILED, message))
    }
}
