//! Reads ZooKeeper's data files: the newest intact snapshot, and the transaction log after it.

mod history;
mod known_error;
mod log;
mod records;
mod replay;
mod snappy;
mod snapshot;

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use super::{policy::Policy, progress::say, tree::Tree};
use crate::console;
use history::{COUNTER, History};
use snapshot::Snapshot;

/// Reads the tree of a stopped server. `data` is its snapshot directory, or a single snapshot, in
/// which case no log is replayed. `log` is its log directory.
///
/// # Errors
///
/// Fails if a required file is missing or corrupt.
pub(crate) fn read(data: &Path, log: Option<&Path>, policy: &Policy) -> Result<Tree, String> {
    if data.is_file() {
        return read_single_snapshot(data, policy);
    }
    if numbered(log.unwrap_or(data), "log.")?.is_empty() {
        let folder = log.unwrap_or(data).display();
        return Err(format!(
            "{folder} has no log: name `dataLogDir` with --from-log, or a snapshot with --from-data"
        ));
    }
    read_server(data, log.unwrap_or(data), policy)
}

/// Reads the tree from the `dataDir` and `dataLogDir` of a server. It has no log if there has been
/// no transaction since it received a snapshot.
pub(crate) fn read_server(data: &Path, log: &Path, policy: &Policy) -> Result<Tree, String> {
    let logs = numbered(log, "log.")?;
    // ZooKeeper creates this directory at its first start.
    if logs.is_empty() && log != data && !log.join("version-2").is_dir() {
        return Err(format!(
            "{} has no `version-2`, so the transactions after the last snapshot are missing: check \
             `dataLogDir`, and that its volume is mounted",
            log.display()
        ));
    }
    let mut skipped = BTreeMap::new();
    for (zxid, file) in numbered(data, "snapshot.")?.into_iter().rev() {
        match snapshot::read(&file) {
            Ok(snapshot) => return History::new(snapshot, zxid, skipped, policy).replay(&logs),
            // Fall back to the previous snapshot, as ZooKeeper does.
            Err(error) => console::log(format_args!("skipping {}: {error}", file.display())),
        }
        skipped.insert(zxid, file);
    }
    let problem = format!("{} has no intact snapshot", data.display());
    match logs.first().map(|(zxid, _)| *zxid) {
        // The log starts with the very first zxid of a standalone server or of an ensemble.
        Some(1 | FIRST) => {}
        Some(_) if policy.trust_empty_snapshot => {}
        Some(zxid) if zxid & COUNTER == 1 => {
            return Err(format!(
                "{problem}: if the logs have every transaction, as with a ZooKeeper 3.4 that has \
                 not written a snapshot yet, pass --trust-empty-snapshot"
            ));
        }
        _ => return Err(problem),
    }
    History::new(Snapshot { tree: Tree::initial(), digest: None }, 0, skipped, policy).replay(&logs)
}

/// Reads a snapshot without the log that would complete it if it is fuzzy.
fn read_single_snapshot(file: &Path, policy: &Policy) -> Result<Tree, String> {
    let mut snapshot =
        snapshot::read(file).map_err(|error| format!("{}: {error}", file.display()))?;
    let start = zxid_in_name(file, "snapshot.").unwrap_or(0);
    let is_fuzzy =
        |(end, digest): &mut (i64, u64)| *end > start && !snapshot.tree.digest().matches(*digest);
    if let Some((end, _)) = snapshot.digest.take_if(is_fuzzy) {
        snapshot.tree.zxid = end;
        console::log(format_args!(
            "warning: ZooKeeper changed the tree while it wrote {}, so the snapshot lacks some \
             changes up to transaction {end:x}: to include them, name the directory instead",
            file.display()
        ));
        say(format_args!("read {} znodes", snapshot.tree.len()));
        return Ok(snapshot.tree);
    }
    History::new(snapshot, start, BTreeMap::new(), policy).replay(&[])
}

/// Lists the files named `name` plus a zxid, in zxid order. Servers store them in `version-2`.
fn numbered(folder: &Path, name: &str) -> Result<Vec<(i64, PathBuf)>, String> {
    let below = folder.join("version-2");
    let folder = if below.is_dir() { &below } else { folder };
    let failed = |error: io::Error| format!("{}: {error}", folder.display());
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        found.extend(zxid_in_name(&path, name).map(|zxid| (zxid, path)));
    }
    found.sort();
    Ok(found)
}

fn zxid_in_name(path: &Path, prefix: &str) -> Option<i64> {
    let rest = path.file_name()?.to_str()?.strip_prefix(prefix)?;
    i64::from_str_radix(rest.split('.').next()?, 16).ok().filter(|zxid| *zxid >= 0)
}

const FIRST: i64 = 0x1_0000_0001;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_directory_that_zookeeper_has_never_used_is_refused() {
        let [data, log] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let read = read_server(data.path(), log.path(), &Policy::default());
        let error = read.err().expect("an error");
        assert!(error.contains("has no `version-2`"), "{error}");
    }
}
