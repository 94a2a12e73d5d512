//! All subcommands but `serve` and `import`, which `main.rs` adds. For those two, `--config` names
//! a `zoo.cfg`. For the commands here, it names a file with defaults for their options.

use std::process::ExitCode;

use clap::Subcommand;

use crate::{
    acl, backup, clients, cluster::Cluster, completions, drain, du, evict, export,
    failure::Failure, health, init, inspect, jobs, members, platform::JobCommand, remove, rescue,
    restore, schedule, status, tree, ui, upgrade, watch,
};

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Show the cluster status, as seen by one member
    Status(status::Status),
    /// Check that the cluster has a leader and a quorum; the exit code is not 0 otherwise
    Health(health::Health),
    /// Show what runs where, who waits, and what is vacant, overdue, failed or stalled
    Jobs(jobs::Jobs),
    /// Serve a read-only page about the cluster and its jobs, on this machine
    Ui(ui::Ui),
    /// Show which subtrees take the most space
    Du(du::DiskUsage),
    /// Show which clients cause the most load
    Clients(clients::Clients),
    /// Take a lock, leadership or partitions from their holder, without an overlap
    Evict(evict::Evict),
    /// Move all leaderships, schedules and partitions off an instance
    Drain(drain::Drain),
    /// Let a drained instance work again
    Undrain(drain::Undrain),
    /// Show the outcomes of a schedule, pause it, resume it or request a run
    Schedule(schedule::Schedule),
    /// Let empty founders start a new cluster; needed once, on one of them
    Init(init::Init),
    /// List the members, or change them
    Members(members::Members),
    /// Make another voter the leader of the cluster
    TransferLeader(members::TransferLeader),
    /// Put the rules of the members' new release in force, which ends the chance of a rollback
    FinishUpgrade(upgrade::FinishUpgrade),
    /// Print the value of a znode
    Get(tree::Get),
    /// Set the value of a znode, creating it if it does not exist
    Set(tree::Set),
    /// List the children of a znode, or its subtree
    Ls(tree::List),
    /// Delete a znode
    Rm(remove::Remove),
    /// Write a subtree as JSON lines, from one snapshot of the cluster or from a backup
    Export(export::Export),
    /// Create the znodes in a file that `export` has written
    Load(export::load::Load),
    /// Print or set the ACL of a znode or subtree
    Acl(acl::AclCommand),
    /// Print each change to a znode or subtree
    Watch(watch::Watch),
    #[command(flatten)]
    Job(JobCommand),
    /// Write a backup of the cluster's state to a file
    Backup(backup::Backup),
    /// Verify and describe a backup, or the store of a stopped member, without modifying it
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
            Self::Status(command) => command.run(cluster)?,
            Self::Health(command) => command.run(cluster)?,
            Self::Jobs(command) => command.run(cluster)?,
            Self::Ui(command) => command.run(cluster)?,
            Self::Du(command) => command.run(cluster)?,
            Self::Clients(command) => command.run(cluster)?,
            Self::Evict(command) => command.run(cluster)?,
            Self::Drain(command) => command.run(cluster)?,
            Self::Undrain(command) => command.run(cluster)?,
            Self::Schedule(command) => command.run(cluster)?,
            Self::Init(command) => command.run()?,
            Self::Members(command) => command.run(cluster)?,
            Self::TransferLeader(command) => command.run(cluster)?,
            Self::FinishUpgrade(command) => command.run(cluster)?,
            Self::Get(command) => command.run(cluster)?,
            Self::Set(command) => command.run(cluster)?,
            Self::Ls(command) => command.run(cluster)?,
            Self::Rm(command) => command.run(cluster)?,
            Self::Export(command) => command.run(cluster)?,
            Self::Load(command) => command.run(cluster)?,
            Self::Acl(command) => command.run(cluster)?,
            Self::Watch(command) => command.run(cluster)?,
            // These are `lock` and `lead`, which pass on the exit code of the program that they
            // run.
            Self::Job(command) => return command.run(cluster),
            Self::Inspect(command) => command.run(cluster)?,
            Self::Backup(command) => command.run(cluster)?,
            Self::Restore(command) => command.run()?,
            Self::Rescue(command) => command.run()?,
            Self::Completions(command) => command.run()?,
        }
        Ok(ExitCode::SUCCESS)
    }
}
