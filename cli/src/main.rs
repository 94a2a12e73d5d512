//! The `quorate` command-line tool. See docs/command-line.md for its manual.

mod cluster;
mod ended;
mod hold;
mod inspect;
mod print;
mod properties;
mod rescue;
mod serve;
mod status;
mod store;
mod supervised;
mod tree;

use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};

use cluster::Cluster;
use ended::Failure;

/// Inspect, use and operate a quorate cluster
#[derive(Parser)]
#[command(name = "quorate", version, max_term_width = 100)]
struct Arguments {
    #[command(flatten)]
    cluster: Cluster,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Show the cluster status, as seen by one member
    Status(status::Status),
    /// List the members
    Members(status::Members),
    /// Print the value of a znode
    Get(tree::Get),
    /// Set the value of a znode, creating it if it does not exist
    Set(tree::Set),
    /// List the children of a znode
    Ls(tree::List),
    /// Delete a znode
    Rm(tree::Remove),
    /// Print each change to a znode or subtree
    Watch(tree::Watch),
    /// Run a command while holding a lock
    Lock(hold::Lock),
    /// Join a leader election, and run a command while this process is the leader
    Lead(hold::Lead),
    /// Write a backup of the cluster's state to a file
    Backup(store::Backup),
    /// Print and verify the store of a stopped member, without modifying it
    Inspect(inspect::Inspect),
    /// Restore a backup into an empty directory, to start a new cluster
    Restore(store::Restore),
    /// Force the recovery of a cluster that has permanently lost its quorum
    Rescue(rescue::Rescue),
    /// Run a server for ZooKeeper clients
    Serve(serve::Serve),
    #[command(hide = true)]
    Supervised(supervised::Supervised),
}

fn main() -> ExitCode {
    match run() {
        Ok(code) => code,
        Err(ended) => {
            eprintln!("error: {ended}");
            ended.code()
        }
    }
}

fn run() -> Result<ExitCode, Failure> {
    let Arguments { cluster, command } = parse()?;
    match command {
        Command::Status(it) => it.run(&cluster)?,
        Command::Members(it) => it.run(&cluster)?,
        Command::Get(it) => it.run(&cluster)?,
        Command::Set(it) => it.run(&cluster)?,
        Command::Ls(it) => it.run(&cluster)?,
        Command::Rm(it) => it.run(&cluster)?,
        Command::Watch(it) => it.run(&cluster)?,
        Command::Lock(it) => return it.run(&cluster),
        Command::Lead(it) => it.run(&cluster)?,
        Command::Inspect(it) => it.run(&cluster)?,
        Command::Backup(it) => it.run(&cluster)?,
        Command::Restore(it) => it.run()?,
        Command::Rescue(it) => it.run()?,
        Command::Serve(it) => it.run(&cluster)?,
        Command::Supervised(it) => return Err(it.run()),
    }
    Ok(ExitCode::SUCCESS)
}

/// Parses the arguments. Flags override the environment, which overrides the `--config` file.
fn parse() -> Result<Arguments, Failure> {
    let arguments = Arguments::parse();
    let Some(file) = arguments.cluster.config.as_deref() else { return Ok(arguments) };
    // For `serve`, the file is a zoo.cfg with ZooKeeper's keys.
    if matches!(arguments.command, Command::Serve(_)) {
        return Ok(arguments);
    }
    let mut command = Arguments::command();
    for (name, value) in properties::read(file)? {
        let known = command.get_arguments().any(|it| it.get_long() == Some(&name));
        if !known || name == "config" {
            return Err(Failure::usage(format!("{}: unknown option `{name}`", file.display())));
        }
        let id = name.replace('-', "_");
        command = command.mut_arg(id, |argument| argument.default_value(value));
    }
    Arguments::from_arg_matches(&command.get_matches())
        .map_err(|error| Failure::usage(error.to_string()))
}
