//! The commands that use a cluster or a store.

use std::process::ExitCode;

use clap::Subcommand;

use crate::{
    backup, cluster::Cluster, completions, ended::Failure, health, inspect, members,
    platform::JobCommand, rescue, restore, status, tree, watch,
};

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Show the cluster status, as seen by one member
    Status(status::Status),
    /// Check that the cluster has a leader and a quorum; the exit code is not 0 otherwise
    Health(health::Health),
    /// List, add, promote or remove members
    Members(members::Members),
    /// Make another voter the leader of the cluster
    TransferLeader(members::TransferLeader),
    /// Print the value of a znode
    Get(tree::Get),
    /// Set the value of a znode, creating it if it does not exist
    Set(tree::Set),
    /// List the children of a znode
    Ls(tree::List),
    /// Delete a znode
    Rm(tree::Remove),
    /// Print each change to a znode or subtree
    Watch(watch::Watch),
    #[command(flatten)]
    Job(JobCommand),
    /// Write a backup of the cluster's state to a file
    Backup(backup::Backup),
    /// Print and verify the store of a stopped member, without modifying it
    Inspect(inspect::Inspect),
    /// Restore a backup into an empty directory, to start a new cluster
    Restore(restore::Restore),
    /// Force the recovery of a cluster that has permanently lost its quorum
    Rescue(rescue::Rescue),
    /// Print a completion script for a shell
    Completions(completions::Completions),
}

impl Command {
    pub(crate) fn run(self, cluster: &Cluster) -> Result<ExitCode, Failure> {
        match self {
            Self::Status(it) => it.run(cluster)?,
            Self::Health(it) => it.run(cluster)?,
            Self::Members(it) => it.run(cluster)?,
            Self::TransferLeader(it) => it.run(cluster)?,
            Self::Get(it) => it.run(cluster)?,
            Self::Set(it) => it.run(cluster)?,
            Self::Ls(it) => it.run(cluster)?,
            Self::Rm(it) => it.run(cluster)?,
            Self::Watch(it) => it.run(cluster)?,
            Self::Job(command) => return command.run(cluster),
            Self::Inspect(it) => it.run(cluster)?,
            Self::Backup(it) => it.run(cluster)?,
            Self::Restore(it) => it.run()?,
            Self::Rescue(it) => it.run()?,
            Self::Completions(it) => it.run()?,
        }
        Ok(ExitCode::SUCCESS)
    }
}
