//! Copies a ZooKeeper tree to a server through the client protocol, and verifies the copy.
//!
//! Only znodes that are missing or differ are written, so a second run resumes an interrupted
//! import and picks up later changes. `cli/docs/zookeeper.md` lists what is preserved.

pub(crate) mod answer;
mod client;
mod connection;
mod copy;
mod digest;
pub(crate) mod ends;
pub(crate) mod files;
pub(crate) mod node;
pub(crate) mod policy;
mod progress;
pub(crate) mod rights;
pub(crate) mod tally;
pub(crate) mod tree;
mod verify;
pub(crate) mod walk;
mod write;

use std::{error::Error, path::PathBuf, sync::Mutex};

use clap::Args;

use client::Client;
use copy::copy;
use ends::{Endpoints, Source};
use policy::{Loss, Policy, subtree};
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
    /// The `USER:PASSWORD` for `from`. It is no argument, because all users can read those.
    #[arg(skip)]
    pub(crate) from_login: Option<String>,
    /// dataDir of a stopped ZooKeeper to read from, or a single snapshot
    #[arg(long, value_name = "DIR")]
    pub(crate) from_data: Option<PathBuf>,
    /// dataLogDir of that ZooKeeper, if it has one
    #[arg(long, value_name = "DIR")]
    pub(crate) from_log: Option<PathBuf>,
    /// Plaintext client addresses of a running cluster to write to
    #[arg(long, value_name = "HOST:PORT,..")]
    pub(crate) to: Option<String>,
    /// The `USER:PASSWORD` for `to`.
    #[arg(skip)]
    pub(crate) to_login: Option<String>,
    /// Subtree to copy
    #[arg(long, value_name = "PATH", default_value = "/", value_parser = subtree)]
    pub(crate) below: String,
    /// Number of znodes to copy concurrently
    #[arg(long, value_name = "N", default_value = "128", value_parser = number)]
    window: usize,
    // No request can set these counters, so the import repeats a write until the copy's counter
    // equals the source's.
    /// With --to, the largest version or sequence number to preserve; each step takes one write.
    /// A value below the default implies --accept-loss counters
    #[arg(long, value_name = "N", default_value_t = COUNTERS_MAX, value_parser = number)]
    counters_max: usize,
    #[command(flatten)]
    pub(crate) policy: Policy,
}

impl Options {
    /// Copies the tree to the running cluster in `--to`.
    pub(crate) fn run(mut self) -> Result<(), Failure> {
        self.policy.check()?;
        // The only reason to lower the limit is to give up versions and sequence numbers for speed,
        // so that needs no `--accept-loss`.
        if self.counters_max < COUNTERS_MAX {
            self.policy.accept_loss.push(Loss::Counters);
        }
        let to = self.to.as_ref().ok_or("--to is missing: name a server to write to")?;
        let from = self.source()?;
        self.transfer(from, &connect(to, self.to_login.as_deref())?)
    }

    /// Reads the files in `--from-data`, or connects to `--from`.
    pub(crate) fn source(&self) -> Result<Source, Failure> {
        match (&self.from_data, &self.from) {
            (Some(data), None) => {
                Ok(Source::Files(files::read(data, self.from_log.as_deref(), &self.policy)?))
            }
            (None, Some(servers)) => {
                Ok(Source::Server(connect(servers, self.from_login.as_deref())?))
            }
            (Some(_), Some(_)) => Err("--from and --from-data exclude each other".into()),
            (None, None) => Err("--from or --from-data is missing: name the source".into()),
        }
    }

    /// Returns the subtree to copy, and the number of znodes to visit concurrently.
    pub(crate) fn scope(&self) -> (&str, usize) {
        (&self.below, self.window.max(1))
    }

    /// Fails if the subtree to copy does not exist, and warns of the limitations of the source.
    pub(crate) fn check_source(&self, source: &Source) -> Result<(), Failure> {
        // A read that fails is reported later, when the znode is copied.
        if let Ok(None) = source.node(&self.below, &self.policy) {
            return Err(format!("{} does not exist in the source", self.below).into());
        }
        if let Source::Server(_) = source {
            say(format_args!("{HIDDEN_KINDS_NOTE}"));
        }
        let quotas = source.node("/zookeeper/quota", &self.policy);
        if matches!(quotas, Ok(Some(quotas)) if quotas.has_children) {
            say(format_args!("the quotas in /zookeeper/quota are not copied: set them again"));
        }
        Ok(())
    }

    /// Copies the tree and compares the result. Fails if a znode cannot be copied or still differs.
    fn transfer(&self, from: Source, to: &Client) -> Result<(), Failure> {
        let ends = Endpoints {
            from,
            to,
            policy: &self.policy,
            counters_max: self.counters_max,
            tally: Tally::default(),
            given_up: Mutex::default(),
        };
        // After this, the reads on both sides see all writes that were acknowledged before it.
        ends.sync()?;
        self.check_source(&ends.from)?;
        // The ancestors are not copied, but must exist.
        let above = self.below.rsplit_once('/').map_or("", |(above, _)| above);
        if !above.is_empty() {
            write::make_all(to, above)?;
        }
        let give_up = |path: &str, error| ends.give_up(path, error);
        // A walk visits all znodes, parents first. Its first argument begins its progress reports.
        walk("copied", self.scope(), |path| copy(&ends, path), give_up);
        // After a reconnection, the reads may go to a server that lacks the last writes.
        ends.sync()?;
        walk("verified", self.scope(), |path| verify(&ends, path), give_up);
        Ok(ends.tally.conclude(&self.policy)?)
    }
}

fn connect(servers: &str, login: Option<&str>) -> Result<Client, Failure> {
    let connected = Client::connect(servers, login.map(|login| ("digest", login)));
    connected.map_err(|error| format!("cannot open a session at {servers}: {error}").into())
}

fn number(text: &str) -> Result<usize, &'static str> {
    text.trim().replace('_', "").parse().map_err(|_| "must be a non-negative integer")
}

/// The default of `--counters-max`.
const COUNTERS_MAX: usize = 10_000;
const HIDDEN_KINDS_NOTE: &str = "ZooKeeper's protocol does not identify container and TTL \
    znodes, so they are copied as persistent znodes. To preserve them, import its files with \
    --from-data DIR";
