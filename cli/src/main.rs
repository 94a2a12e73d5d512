//! The `quorate` command-line tool. See cli/README.md for its manual.

// These macros panic if their stream is closed. Use `print` or `console` instead.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod acl;
mod backup;
mod clients;
mod cluster;
mod commands;
mod completions;
mod console;
mod drain;
mod du;
mod elections;
mod environment;
mod evict;
mod export;
mod failure;
mod fleet;
mod format;
mod health;
mod http;
mod import;
mod init;
mod input;
mod inspect;
mod jobs;
mod member_names;
mod members;
mod options_file;
mod pipeline;
mod platform;
mod print;
mod progress;
mod properties;
mod remove;
mod rescue;
mod restore;
mod schedule;
mod serve;
mod status;
mod survey;
mod tree;
mod ui;
mod upgrade;
mod watch;

use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand, error::ErrorKind};

use cluster::Cluster;
use failure::Failure;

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
    #[command(flatten)]
    Common(commands::Command),
    /// Run a server for ZooKeeper clients
    Serve(Box<serve::Serve>),
    /// Import the data of Apache ZooKeeper
    Import(Box<import::Import>),
}

fn main() -> ExitCode {
    // Some commands leave their output to background threads. This waits for them at the exit.
    let _flush = console::FlushGuard;
    match run() {
        Ok(code) => code,
        Err(failure) => {
            print::note(format_args!("error: {failure}"));
            failure.code()
        }
    }
}

fn run() -> Result<ExitCode, Failure> {
    let Arguments { cluster, command } = parse()?;
    match command {
        Command::Common(command) => return command.run(&cluster),
        Command::Serve(serve) => serve.run(&cluster)?,
        Command::Import(import) => import.run(&cluster)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Parses the arguments. Flags override the environment, which overrides the `--config` file.
fn parse() -> Result<Arguments, Failure> {
    let arguments = parse_with(parser());
    let Some(file) = arguments.cluster.config.as_deref() else { return Ok(arguments) };
    // For these, the file is a zoo.cfg with ZooKeeper's keys.
    if matches!(arguments.command, Command::Serve(_) | Command::Import(_)) {
        return Ok(arguments);
    }
    // The file's values become defaults, and the arguments are parsed again. clap thus applies the
    // precedence, and checks these values like any others.
    let mut command = parser();
    for (name, value) in options_file::read(file)? {
        let known = command.get_arguments().any(|argument| argument.get_long() == Some(&name));
        if !known || name == "config" {
            let name = properties::name_to_show(&name, &value);
            return Err(Failure::in_file(file, format!("unknown option `{name}`")));
        }
        properties::check(&name, &value).map_err(|why| Failure::in_file(file, why))?;
        // clap identifies an option by the name of its field.
        let id = name.replace('-', "_");
        command = command.mut_arg(id, |argument| argument.default_value(value));
    }
    Ok(parse_with(command))
}

/// Parses flags and the environment, or exits.
fn parse_with(parser: clap::Command) -> Arguments {
    let arguments = parser.try_get_matches().and_then(|found| Arguments::from_arg_matches(&found));
    arguments.unwrap_or_else(|error| exit_with(&error))
}

/// Returns the parser. It takes an empty environment variable as unset, unless that would turn a
/// protection off.
fn parser() -> clap::Command {
    environment::ignore_empty(Arguments::command())
}

/// Prints the help and exits with 0, or prints an error and exits with the code of a usage error.
fn exit_with(error: &clap::Error) -> ! {
    if !error.use_stderr() {
        error.exit();
    }
    // clap's layout has several lines, from which a line break in a quoted argument cannot be told.
    // An error of this program's own parsers has no context, and only one line.
    let quotes_line_break = error.context().any(|(_, value)| match value {
        clap::error::ContextValue::String(text) => text.contains('\n'),
        _ => false,
    });
    let is_own = error.kind() == ErrorKind::ValueValidation && error.context().next().is_none();
    let text = error.render().to_string();
    if quotes_line_break || is_own {
        console::log(text.trim_end());
    } else {
        console::log_lines(text.trim_end());
    }
    // If the invalid value is an empty variable, clap names only the corresponding flag, which the
    // user has not typed.
    for name in environment::wrongly_empty() {
        print::note(format_args!("note: {name} is empty: give it a value, or unset it"));
    }
    std::process::exit(failure::USAGE.into())
}
