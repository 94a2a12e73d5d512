//! `quorate`: a cluster from the command line. docs/command-line.md is its manual.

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
use ended::Ended;

/// A cluster of quorate from the command line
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
    /// How the cluster is, as one of its members knows it
    Status(status::Status),
    /// List the members
    Members(status::Members),
    /// Print the value of a znode
    Get(tree::Get),
    /// Write the value of a znode, which is made if there is none
    Set(tree::Set),
    /// List the children of a znode
    Ls(tree::List),
    /// Remove a znode
    Rm(tree::Remove),
    /// Tell of each change of a znode, or of all below it
    Watch(tree::Watch),
    /// Run a command while holding a lock
    Lock(hold::Lock),
    /// Keep a command running on one of the machines that call this
    Lead(hold::Lead),
    /// Write all that the cluster has into a file
    Backup(store::Backup),
    /// Print and verify the store of a stopped member, and change nothing
    Inspect(inspect::Inspect),
    /// Begin a new cluster in an empty directory with a backup
    Restore(store::Restore),
    /// Let a cluster go on after a majority was lost for good
    Rescue(rescue::Rescue),
    /// Serve ZooKeeper's clients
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

fn run() -> Result<ExitCode, Ended> {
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

/// A flag counts before the environment, and that before the file of `--config`.
fn parse() -> Result<Arguments, Ended> {
    let arguments = Arguments::parse();
    let Some(file) = arguments.cluster.config.as_deref() else { return Ok(arguments) };
    // That of a server has ZooKeeper's own names.
    if matches!(arguments.command, Command::Serve(_)) {
        return Ok(arguments);
    }
    let mut command = Arguments::command();
    for (name, value) in properties::read(file)? {
        let known = command.get_arguments().any(|it| it.get_long() == Some(&name));
        if !known || name == "config" {
            return Err(Ended::usage(format!("{}: there is no option `{name}`", file.display())));
        }
        let id = name.replace('-', "_");
        command = command.mut_arg(id, |argument| argument.default_value(value));
    }
    Arguments::from_arg_matches(&command.get_matches())
        .map_err(|error| Ended::usage(error.to_string()))
}
