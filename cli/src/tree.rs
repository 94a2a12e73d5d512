//! The `get`, `set`, `ls` and `rm` commands.

use std::{
    fs::File,
    io::{self, IsTerminal as _},
    path::PathBuf,
    sync::atomic::{AtomicU64, Ordering},
};

use clap::Args;
use quorate::{
    Client, Consistency, Path,
    service::Service,
    tree::{ChildRange, LimitName, List as ListRequest, Op, OpError, Outcome, Stat, Txn},
};
use serde_json::json;

use crate::{
    cluster::Cluster, cluster::path, failure::Failure, input, print, progress,
    serve::server::PACKET_BYTES_MAX,
};

#[derive(Args)]
pub(crate) struct Get {
    /// Path of the znode
    #[arg(value_parser = path)]
    path: Path,
}

impl Get {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let client = cluster.client()?;
        let (data, stat) = client.get(&self.path, Consistency::Linearizable).wait()?;
        if !cluster.json {
            return print::data(&data);
        }
        let path = self.path.as_str();
        let value = print::json_data(&data);
        let line = json!({ "path": path, "data": value, "stat": print::json_stat(&stat) });
        print::say(&print::json(&line))
    }
}

#[derive(Args)]
pub(crate) struct Set {
    /// Path of the znode
    #[arg(value_parser = path)]
    path: Path,
    /// New value; read from standard input if neither this nor --file is given
    #[arg(allow_negative_numbers = true)]
    value: Option<String>,
    /// Read the value from this file
    #[arg(long, short, conflicts_with = "value")]
    file: Option<PathBuf>,
    /// Fail unless the znode has this version, as shown by `get --json`
    #[arg(long, value_name = "N")]
    version: Option<u64>,
}

impl Set {
    pub(crate) fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let data = match (self.value, self.file) {
            (Some(value), _) => value.into_bytes(),
            (None, Some(file)) => File::open(&file)
                .and_then(|opened| input::read(opened, PACKET_BYTES_MAX))
                .map_err(|error| too_large(&error).unwrap_or(Failure::in_file(&file, error)))?,
            (None, None) => read_input()?,
        };
        let client = cluster.client()?;
        // Without a version, the command uses a put, which also creates the znode and its missing
        // parents.
        match self.version {
            Some(version) => {
                let set = Op::Set { path: self.path, data: data.into(), version: Some(version) };
                client.txn(quorate::internal::lasting(Txn::new(set))).wait()?;
            }
            None => Service::new(client).put(self.path.as_str(), data).wait()?,
        }
        Ok(())
    }
}

fn read_input() -> Result<Vec<u8>, Failure> {
    let stdin = io::stdin().lock();
    if stdin.is_terminal() {
        print::note("enter the value, then press Ctrl-D:");
    }
    input::read(stdin, PACKET_BYTES_MAX).map_err(|error| {
        too_large(&error).unwrap_or(Failure::failed(format!("cannot read from stdin: {error}")))
    })
}

/// Returns the failure for a value above `PACKET_BYTES_MAX`, which no cluster accepts, if `error`
/// reports such a value.
fn too_large(error: &io::Error) -> Option<Failure> {
    (error.kind() == io::ErrorKind::FileTooLarge).then(|| {
        Failure::failed(format!(
            "the value is too large: {error}, which no cluster can raise; the default limit is {}",
            quorate::options::Limits::default().payload_bytes_max
        ))
    })
}

#[derive(Args)]
pub(crate) struct List {
    /// Path of the parent znode
    #[arg(value_parser = path, default_value = "/")]
    path: Path,
    /// Print a table with the version, size and kind of each child
    #[arg(long, short)]
    long: bool,
}

impl List {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let client = cluster.client()?;
        let mut list = ListRequest::of(self.path.clone());
        list.with_stat = self.long || cluster.json;
        let mut rows = Vec::new();
        loop {
            let page = client.list(list.clone(), Consistency::Linearizable).wait()?;
            for child in page.children {
                // A child has no stat if its ACL hides the stat from this client.
                let stat = child.stat.as_ref();
                if cluster.json {
                    let line = json!({ "name": child.name, "stat": stat.map(print::json_stat) });
                    print::say(&print::json(&line))?;
                } else if self.long {
                    rows.push(child_row(&child.name, stat));
                } else {
                    print::say(&print::line(&child.name))?;
                }
            }
            match page.resume {
                Some(name) => list.after = Some(name),
                None => break,
            }
        }
        if self.long && !cluster.json {
            print::table(&["VERSION", "BYTES", "CHILDREN", "KIND", "NAME"], &rows)
        } else {
            Ok(())
        }
    }
}

/// Returns a child's row in the table of `ls --long`.
fn child_row(name: &str, stat: Option<&Stat>) -> Vec<String> {
    let mut row = match stat {
        Some(stat) => vec![
            stat.version.to_string(),
            stat.data_length.to_string(),
            stat.children.to_string(),
            print::kind(stat).to_owned(),
        ],
        None => vec!["-".to_owned(); 4],
    };
    row.push(print::line(name));
    row
}

#[derive(Args)]
pub(crate) struct Remove {
    /// Path of the znode
    #[arg(value_parser = path)]
    path: Path,
    /// Also delete all descendants; in steps if they exceed the limit of one transaction
    #[arg(long, short)]
    recursive: bool,
    /// Fail unless the znode has this version, as shown by `get --json`
    #[arg(long, value_name = "N", conflicts_with = "recursive")]
    version: Option<u64>,
}

impl Remove {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let client = cluster.client()?;
        if self.recursive {
            let deleted = AtomicU64::new(0);
            let describe = || format!("deleted {} znodes", deleted.load(Ordering::Relaxed));
            let work = || delete_subtree(&client, &self.path, &deleted);
            // In a script, a deletion that succeeds prints nothing.
            return if io::stderr().is_terminal() {
                progress::report(describe, work)
            } else {
                work()
            };
        }
        match client.delete(&self.path, self.version).wait() {
            Err(error) if matches!(error.op(), Some(OpError::NotEmpty { .. })) => {
                Err(Failure::failed(format!("{error}: -r removes them, too")))
            }
            Err(error) => Err(error.into()),
            Ok(_) => Ok(()),
        }
    }
}

/// Deletes a subtree, in one transaction if it fits, and otherwise in several steps. `deleted`
/// counts the znodes that those steps have removed.
fn delete_subtree(client: &Client, path: &Path, deleted: &AtomicU64) -> Result<(), Failure> {
    let count = || deleted.load(Ordering::Relaxed);
    let failed = |error: quorate::Error| match count() {
        0 => Failure::from(error),
        count => Failure::failed(format!(
            "{error}; {count} znodes were deleted, so repeat the command for the rest"
        )),
    };
    // If the subtree is too large, steps delete its children, and the loop then tries the whole
    // again. That also deletes any child that was created meanwhile.
    let step = ChildRange::of(path.clone()).limit(STEP_ZNODES);
    loop {
        let Err(error) = client.delete_tree(path).wait() else { return Ok(()) };
        match error.op() {
            Some(OpError::Limit { limit: LimitName::SubtreeNodes, .. }) => {}
            // Another process has deleted the rest.
            Some(OpError::NoNode { .. }) if count() > 0 => return Ok(()),
            _ => return Err(failed(error)),
        }
        loop {
            let written = client.delete_range(step.clone()).wait().map_err(failed)?;
            let Outcome::DeletedRange { nodes, more } = written.outcome else { break };
            deleted.fetch_add(nodes, Ordering::Relaxed);
            if !more {
                break;
            }
        }
    }
}

/// The number of znodes in one step of a deletion. It is small, because other writes wait for each
/// step.
const STEP_ZNODES: u32 = 1_000;
