//! Copies a ZooKeeper tree to a server through the client protocol, and verifies the copy.
//!
//! Only znodes that are missing or differ are written, so a second run resumes an interrupted
//! import and picks up later changes. `docs/zookeeper.md` lists the preserved properties.
//!
//! `examples/import` includes this module, so it uses nothing else of the command line.

mod answer;
pub(crate) mod client;
mod connection;
mod copy;
pub(crate) mod ends;
pub(crate) mod files;
mod node;
mod progress;
mod records;
mod replay;
mod rights;
mod snappy;
mod tally;
mod tree;
mod verify;
mod walk;
mod write;

use std::{error::Error, path::PathBuf};

use clap::Args;

use client::Client;
use copy::copy;
use ends::{Endpoints, Source};
use progress::say;
use tally::Tally;
use verify::verify;
use walk::walk;

pub(crate) type Failure = Box<dyn Error>;

#[derive(Args)]
#[command(args_override_self = true)]
pub(crate) struct Options {
    /// Plaintext client addresses of a running ZooKeeper to read from. Container and TTL znodes
    /// become persistent
    #[arg(long, value_name = "HOST:PORT,..")]
    pub(crate) from: Option<String>,
    /// Credentials for --from, such as digest:super:PASSWORD
    #[arg(long, value_name = "SCHEME:CREDENTIALS")]
    from_auth: Option<String>,
    /// dataDir of a stopped ZooKeeper to read from, or a single snapshot
    #[arg(long, value_name = "DIR")]
    pub(crate) from_data: Option<PathBuf>,
    /// dataLogDir of that ZooKeeper, if it has one
    #[arg(long, value_name = "DIR")]
    pub(crate) from_log: Option<PathBuf>,
    /// Plaintext client addresses of a running cluster to write to
    #[arg(long, value_name = "HOST:PORT,..")]
    pub(crate) to: Option<String>,
    /// Credentials for --to, such as digest:super:PASSWORD
    #[arg(long, value_name = "SCHEME:CREDENTIALS")]
    to_auth: Option<String>,
    /// Subtree to copy
    #[arg(long, value_name = "PATH", default_value = "/", value_parser = subtree)]
    below: String,
    /// Number of znodes to copy concurrently
    #[arg(long, value_name = "N", default_value = "128", value_parser = number)]
    window: usize,
    /// Largest version or sequence number to preserve; each step takes one write
    #[arg(long, value_name = "N", default_value = "10000", value_parser = number)]
    counters_max: usize,
}

impl Options {
    /// Copies the tree to the running cluster in `--to`.
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let to = self.to.as_ref().ok_or("--to is missing: name a server to write to")?;
        let from = self.source()?;
        self.transfer(from, &connect(to, "--to-auth", self.to_auth.as_deref())?)
    }

    /// Reads the files in `--from-data`, or connects to `--from`.
    pub(crate) fn source(&self) -> Result<Source, Failure> {
        match (&self.from_data, &self.from) {
            (Some(data), None) => Ok(Source::Files(files::read(data, self.from_log.as_deref())?)),
            (None, Some(servers)) => {
                Ok(Source::Server(connect(servers, "--from-auth", self.from_auth.as_deref())?))
            }
            (Some(_), Some(_)) => Err("--from and --from-data exclude each other".into()),
            (None, None) => Err("--from or --from-data is missing: name the source".into()),
        }
    }

    /// Copies the tree and compares the result. Fails if a znode cannot be copied or still differs.
    pub(crate) fn transfer(&self, from: Source, to: &Client) -> Result<(), Failure> {
        // The ancestors are not copied, but must exist.
        let above = self.below.rsplit_once('/').map_or("", |it| it.0);
        if !above.is_empty() {
            write::make_all(to, above)?;
        }
        let ends = Endpoints { from, to, counters_max: self.counters_max, tally: Tally::default() };
        let scope = (&*self.below, self.window.max(1));
        ends.sync()?;
        walk("copied", scope, &ends.tally, |path| copy(&ends, path));
        ends.sync()?;
        walk("verified", scope, &ends.tally, |path| verify(&ends, path));
        let equal = ends.tally.print();
        if let Source::Server(_) = ends.from {
            say(format_args!("{HIDDEN}"));
        }
        say(format_args!("the trees {}", if equal { "are equal" } else { "differ" }));
        if equal { Ok(()) } else { Err("the import is incomplete: see the znodes above".into()) }
    }
}

fn connect(servers: &str, option: &str, auth: Option<&str>) -> Result<Client, Failure> {
    let form = || format!("{option} must have the form SCHEME:CREDENTIALS");
    let auth = auth.map(|it| it.split_once(':').ok_or_else(form)).transpose()?;
    let connected = Client::connect(servers, auth);
    connected.map_err(|error| format!("cannot open a session at {servers}: {error}").into())
}

fn subtree(text: &str) -> Result<String, &'static str> {
    text.starts_with('/').then(|| text.to_owned()).ok_or("must start with '/'")
}

fn number(text: &str) -> Result<usize, &'static str> {
    text.trim().replace('_', "").parse().map_err(|_| "must be a non-negative integer")
}

const HIDDEN: &str = "ZooKeeper's protocol does not identify container and TTL znodes, so they \
    were copied as persistent znodes. To preserve them, import its files with --from-data DIR";
