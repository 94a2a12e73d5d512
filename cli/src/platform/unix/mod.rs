//! Linux, macOS and other Unix systems.

pub(crate) mod file;
mod job;
mod lock;
pub(crate) mod net;
mod outage;
pub(crate) mod process;

use std::process::ExitCode;

use clap::Subcommand;

use crate::{cluster::Cluster, failure::Failure};

/// The commands that run another program.
#[derive(Subcommand)]
pub(crate) enum JobCommand {
    /// Run a command while holding a lock
    Lock(lock::Lock),
    /// Join a leader election, and run a command while this process is the leader
    Lead(lock::Lead),
    // `lock` and `lead` start this program again with the hidden commands. See `job/mod.rs`.
    #[command(hide = true)]
    Supervise(job::Supervise),
    #[command(hide = true)]
    Supervised(job::Exec),
    #[command(hide = true)]
    Sentinel,
}

impl JobCommand {
    pub(crate) fn run(self, cluster: &Cluster) -> Result<ExitCode, Failure> {
        match self {
            Self::Lock(command) => return command.run(cluster),
            Self::Lead(command) => command.run(cluster)?,
            Self::Supervise(command) => command.run()?,
            Self::Supervised(command) => return Err(command.run()),
            Self::Sentinel => job::sentinel::run()?,
        }
        Ok(ExitCode::SUCCESS)
    }
}
