//! Reads ZooKeeper's data files: the newest intact snapshot, and the transaction log after it.
//!
//! A server keeps `snapshot.ZXID` in its `dataDir` and `log.ZXID` in its `dataLogDir`, each in the
//! subdirectory `version-2`. A log is named after its first transaction, and a snapshot after the
//! zxid at which it began.

mod history;
mod jute;
mod known_error;
mod last_change;
mod log;
mod replay;
mod snappy;
mod snapshot;

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use super::{
    policy::{Loss, Policy},
    progress::say,
    tree::Tree,
};
use crate::console;
use history::{COUNTER_MASK, History};
pub(crate) use last_change::last_change;
use log::Log;
use replay::Txn;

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
    if list_by_zxid(log.unwrap_or(data), "log.")?.is_empty() {
        let folder = log.unwrap_or(data).display();
        return Err(format!(
            "{folder} has no log: name `dataLogDir` with --from-log, or a snapshot with --from-data"
        ));
    }
    read_server(data, log.unwrap_or(data), policy)
}

/// Reads the tree from the `dataDir` and `dataLogDir` of a server. Unlike `read`, this accepts a
/// directory without logs, because a server has none if there has been no transaction since it
/// received a snapshot from its leader.
pub(crate) fn read_server(data: &Path, log: &Path, policy: &Policy) -> Result<Tree, String> {
    let logs = list_by_zxid(log, "log.")?;
    // ZooKeeper creates `version-2` at its first start, so it has never used a directory without
    // one.
    if logs.is_empty() && log != data && !log.join("version-2").is_dir() {
        return Err(format!(
            "{} has no `version-2`, so the transactions after the last snapshot are missing: check \
             `dataLogDir`, and that its volume is mounted",
            log.display()
        ));
    }
    let (start, history) = open_history(data, &logs, policy)?;
    let tree = history.replay(&logs)?;
    if let Some(file) = find_misplaced((data, log), &logs, (start, tree.zxid))? {
        let problem = format!(
            "{} has transactions that are not read, because snapshots belong in {} and logs in {}",
            file.display(),
            data.display(),
            log.display()
        );
        policy.accept(Loss::Transactions, &problem, "check `dataLogDir`, move the file")?;
    }
    Ok(tree)
}

/// Returns a log among the snapshots, or a snapshot among the `logs`, with transactions that the
/// replay from `start` to `end` has missed. Leftovers of an earlier layout do no harm.
fn find_misplaced(
    (data, log): (&Path, &Path),
    logs: &[(i64, PathBuf)],
    (start, end): (i64, i64),
) -> Result<Option<PathBuf>, String> {
    // If both are one directory, no file can be in the wrong one.
    if fs::canonicalize(files_dir(data)).ok() == fs::canonicalize(files_dir(log)).ok() {
        return Ok(None);
    }
    for (first, file) in list_by_zxid(data, "log.")?.into_iter().rev() {
        // If `logs` has a file of the same name, the replay has covered this one up to `end`.
        // Otherwise only the snapshot covers it, up to `start`.
        let is_copy = logs.iter().any(|(zxid, _)| *zxid == first);
        let covered = if is_copy { end } else { start };
        let has_more = has_transaction_after(&file, covered);
        if has_more.map_err(|error| format!("{}: {error}", file.display()))? {
            return Ok(Some(file));
        }
        // The snapshot includes all older logs.
        if first <= start {
            break;
        }
    }
    Ok(list_by_zxid(log, "snapshot.")?.pop().filter(|(zxid, _)| *zxid > end).map(|(_, file)| file))
}

fn has_transaction_after(file: &Path, zxid: i64) -> io::Result<bool> {
    let Some(mut log) = Log::open(file)? else { return Ok(false) };
    while let Some(bytes) = log.next()? {
        if Txn::decode(bytes)?.zxid > zxid {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Reads the newest intact snapshot in `data`. Returns its zxid, and the history that starts there.
fn open_history<'a>(
    data: &Path,
    logs: &[(i64, PathBuf)],
    policy: &'a Policy,
) -> Result<(i64, History<'a>), String> {
    // The damaged snapshots. The replay must reach their zxids, or transactions are missing.
    let mut skipped = BTreeMap::new();
    for (zxid, file) in list_by_zxid(data, "snapshot.")?.into_iter().rev() {
        match snapshot::read(&file) {
            Ok(snapshot) => return Ok((zxid, History::new(snapshot, zxid, skipped, policy))),
            // Fall back to the previous snapshot, as ZooKeeper does.
            Err(error) => console::log(format_args!("skipping {}: {error}", file.display())),
        }
        skipped.insert(zxid, file);
    }
    let problem = format!("{} has no intact snapshot", data.display());
    match logs.first().map(|(zxid, _)| *zxid) {
        // The log starts with the very first zxid of a standalone server or of an ensemble, so the
        // logs alone have every transaction.
        Some(1 | FIRST_ENSEMBLE_ZXID) => {}
        // The user vouches that the tree was empty before the first log.
        Some(_) if policy.trust_empty_snapshot => {}
        // The logs begin with the first transaction of a later epoch, the upper half of a zxid.
        // Nothing shows whether earlier epochs had transactions.
        Some(zxid) if zxid & COUNTER_MASK == 1 => {
            return Err(format!(
                "{problem}: if the logs have every transaction, as with a ZooKeeper 3.4 that has \
                 not written a snapshot yet, pass --trust-empty-snapshot"
            ));
        }
        _ => return Err(problem),
    }
    Ok((0, History::without_snapshot(skipped, policy)))
}

/// Reads a snapshot without the log that would complete it if it is fuzzy.
fn read_single_snapshot(file: &Path, policy: &Policy) -> Result<Tree, String> {
    let mut snapshot =
        snapshot::read(file).map_err(|error| format!("{}: {error}", file.display()))?;
    let start = zxid_in_name(file, "snapshot.").unwrap_or(0);
    // The digest is ZooKeeper's checksum of its tree at the zxid `end`, when the snapshot was
    // finished. Nothing is missing if there was no transaction since `start`, or if it matches.
    let is_fuzzy =
        |(end, digest): &mut (i64, u64)| *end > start && !snapshot.tree.digest().matches(*digest);
    if let Some((end, _)) = snapshot.digest.take_if(is_fuzzy) {
        snapshot.tree.zxid = end;
        let problem = format!(
            "ZooKeeper changed the tree while it wrote {}, so the snapshot lacks some \
             changes up to transaction {end:#x}",
            file.display()
        );
        policy.accept(Loss::Transactions, &problem, "name the directory instead")?;
        say(format_args!("read {} znodes", snapshot.tree.len()));
        return Ok(snapshot.tree);
    }
    // There are no damaged snapshots and no logs. The replay only checks the digest and reports.
    History::new(snapshot, start, BTreeMap::new(), policy).replay(&[])
}

/// Lists the files named `name` plus a zxid, in zxid order.
fn list_by_zxid(folder: &Path, name: &str) -> Result<Vec<(i64, PathBuf)>, String> {
    let folder = &files_dir(folder);
    let failed = |error: io::Error| format!("{}: {error}", folder.display());
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        found.extend(zxid_in_name(&path, name).map(|zxid| (zxid, path)));
    }
    found.sort();
    Ok(found)
}

/// Returns the subdirectory in which a server stores its files, or else `folder` itself.
fn files_dir(folder: &Path) -> PathBuf {
    let below = folder.join("version-2");
    if below.is_dir() { below } else { folder.to_owned() }
}

fn zxid_in_name(path: &Path, prefix: &str) -> Option<i64> {
    let rest = path.file_name()?.to_str()?.strip_prefix(prefix)?;
    i64::from_str_radix(rest.split('.').next()?, 16).ok().filter(|zxid| *zxid >= 0)
}

/// The first transaction of epoch 1. A standalone server starts in epoch 0.
const FIRST_ENSEMBLE_ZXID: i64 = 0x1_0000_0001;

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
