//! The `get`, `set` and `ls` commands.

use std::{
    fs::File,
    io::{self, IsTerminal as _},
    path::PathBuf,
};

use clap::Args;
use quorate::{
    Consistency, Path,
    service::Service,
    tree::{List as ListRequest, Op, Stat, Txn},
};
use serde_json::json;

use crate::{
    cluster::Cluster, cluster::path, failure::Failure, input, print,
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
    /// New value
    #[arg(allow_negative_numbers = true)]
    value: Option<String>,
    /// Read the value from this file, or from standard input if it is `-`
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
            (None, Some(file)) if file.as_os_str() == "-" => read_input()?,
            (None, Some(file)) => File::open(&file)
                .and_then(|opened| input::read(opened, PACKET_BYTES_MAX))
                .map_err(|error| too_large(&error).unwrap_or(Failure::in_file(&file, error)))?,
            // In a script, a variable that is not set leaves no argument.
            (None, None) => {
                return Err(Failure::usage(
                    "the value is missing: give it as an argument, which may be '', or read it \
                     from standard input with `--file -`",
                ));
            }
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
    /// List the full paths of all descendants, from one snapshot
    #[arg(long, short)]
    recursive: bool,
}

impl List {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let client = cluster.client()?;
        let mut list = ListRequest::of(self.path.clone());
        // In a subtree, a missing stat also shows that an ACL hides descendants.
        list.with_stat = self.long || self.recursive || cluster.json;
        let mut rows = Vec::new();
        let mut listing = print::Listing::new();
        let mut unreadable = 0;
        let mut show = |name: &str, stat: Option<&Stat>| {
            if cluster.json {
                let key = if self.recursive { "path" } else { "name" };
                listing
                    .push(&print::json(&json!({ key: name, "stat": stat.map(print::json_stat) })))
            } else if self.long {
                rows.push(child_row(name, stat));
                Ok(())
            } else {
                listing.push(&print::line(name))
            }
        };
        if self.recursive {
            // A scan takes a missing znode for one without children.
            client.list(list.clone().limit(1), Consistency::Linearizable).wait()?;
            let mut scan = client.scan(list.recursive(), Consistency::Linearizable).wait()?;
            for child in scan.blocking() {
                let child = child?;
                unreadable += u64::from(child.stat.is_none());
                show(
                    child.path(&self.path).map_err(Failure::failed)?.as_str(),
                    child.stat.as_ref(),
                )?;
            }
        } else {
            loop {
                let page = client.list(list.clone(), Consistency::Linearizable).wait()?;
                // A child has no stat if its ACL hides the stat from this client.
                page.children
                    .iter()
                    .try_for_each(|child| show(&child.name, child.stat.as_ref()))?;
                let Some(name) = page.resume else { break };
                list.after = Some(name);
            }
        }
        listing.finish()?;
        print::warn_of_unreadable(unreadable);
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
