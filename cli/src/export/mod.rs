//! The `export` command, which writes a subtree as JSON lines.

pub(crate) mod load;
mod record;

use std::{
    path::{Path as FilePath, PathBuf},
    sync::atomic::{AtomicUsize, Ordering},
};

use clap::Args;
use quorate::{
    Bytes, Client, Consistency, Error, Path,
    internal::{acl_of, decode_backup, operating::is_reserved, with_acls},
    tree::{Acl, List, Stat},
};

use self::record::Record;
use crate::{
    backup,
    cluster::{Cluster, path},
    failure::Failure,
    format, print, progress,
};

#[derive(Args)]
pub(crate) struct Export {
    /// Root of the subtree
    #[arg(value_parser = path, default_value = "/")]
    path: Path,
    /// Read this backup, or `-` for one on standard input, instead of the cluster
    #[arg(long, value_name = "FILE")]
    backup: Option<PathBuf>,
}

/// The lines that an export has written, and the znodes that it has left out.
struct Output<'a> {
    out: print::Listing,
    written: &'a AtomicUsize,
    ephemerals: usize,
}

impl Export {
    pub(crate) fn run(&self, cluster: &Cluster) -> Result<(), Failure> {
        let written = AtomicUsize::new(0);
        let mut output = Output { out: print::Listing::new(), written: &written, ephemerals: 0 };
        let describe = || format!("exported {} znodes", written.load(Ordering::Relaxed));
        progress::report_on_terminal(describe, || match &self.backup {
            Some(file) => self.read_backup(file, &mut output),
            None => self.read_cluster(&cluster.client()?, &mut output),
        })?;
        output.out.finish()?;
        if output.ephemerals > 0 {
            let count = format::count(output.ephemerals, "ephemeral znode");
            print::note(format_args!("left out {count}, which belong to sessions"));
        }
        Ok(())
    }

    fn read_backup(&self, file: &FilePath, output: &mut Output<'_>) -> Result<(), Failure> {
        let summary = backup::open(file).and_then(|reader| decode_backup(reader, drop));
        let view = summary.map_err(|error| Failure::io(file, error))?.view;
        let failed = |error| Failure::from(Error::Request(quorate::error::RequestError::Op(error)));
        view.read(&self.path).map_err(failed)?;
        for (path, data, stat) in view.subtree(&self.path).map_err(failed)? {
            let (acl, _) = view.acl(&path).map_err(failed)?;
            output.write(path, data, &stat, acl)?;
        }
        Ok(())
    }

    fn read_cluster(&self, client: &Client, output: &mut Output<'_>) -> Result<(), Failure> {
        let list = with_acls(List::of(self.path.clone()).recursive().with_data().with_stat());
        // A scan has only the descendants. The root is read afterwards, and belongs to the same
        // snapshot if it has not changed since before the scan.
        let mut tries = 0..TRIES_MAX;
        let mut scan = loop {
            let (acl, before) = client.get_acl(&self.path, Consistency::Linearizable).wait()?;
            let scan = client.scan(list.clone(), Consistency::Linearizable).wait()?;
            let (data, stat) = client.get(&self.path, Consistency::Linearizable).wait()?;
            if stat.mzxid <= scan.zxid()
                && (stat.czxid, stat.aversion) == (before.czxid, before.aversion)
            {
                output.write(self.path.clone(), data, &stat, acl)?;
                break scan;
            }
            if tries.next().is_none() {
                return Err(Failure::failed(format!(
                    "{} has changed during each try to take a snapshot: export its parent",
                    self.path
                )));
            }
        };
        for child in scan.blocking() {
            let child = child?;
            let path = child.path(&self.path).map_err(Failure::failed)?;
            let acl = acl_of(&child).cloned();
            match (child.data, child.stat, acl) {
                (Some(data), Some(stat), Some(acl)) => output.write(path, data, &stat, acl)?,
                _ if is_of_cluster(&path) => {}
                _ => return Err(Failure::unreadable(&path)),
            }
        }
        Ok(())
    }
}

impl Output<'_> {
    fn write(&mut self, path: Path, data: Bytes, stat: &Stat, acl: Acl) -> Result<(), Failure> {
        if is_of_cluster(&path) {
            return Ok(());
        }
        if stat.owner.is_some() {
            self.ephemerals += 1;
            return Ok(());
        }
        let record = Record { path, data, acl: Some(acl), lifetime: stat.lifetime };
        if record.has_masked_acl() {
            return Err(Failure::failed(format!(
                "permission denied: the ACL of {} has a password's hash, which requires permission \
                 'a'; authenticate with --user",
                record.path
            )));
        }
        self.written.fetch_add(1, Ordering::Relaxed);
        self.out.push(&record.to_line())
    }
}

/// Returns whether the znode describes the cluster or its sessions, and means nothing in another.
fn is_of_cluster(path: &Path) -> bool {
    let is_within = |root| {
        let rest = path.as_str().strip_prefix(root);
        rest.is_some_and(|rest: &str| rest.is_empty() || rest.starts_with('/'))
    };
    is_reserved(path) || is_within("/zookeeper") || is_within("/quorate/sessions")
}

/// The number of times that the root may change while the snapshot is taken.
const TRIES_MAX: u32 = 20;
