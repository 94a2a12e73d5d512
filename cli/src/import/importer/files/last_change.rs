//! Finds how far the files of a server reach, without building its tree.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use super::{history::COUNTER_MASK, list_by_zxid, log::Log, replay::Txn, snapshot};
use crate::console;

/// Returns the zxid of the last change that the snapshots and logs in `dirs` show, or 0.
///
/// A damaged file counts as far as it is intact, because its server must be able to join an import
/// of another server's files.
///
/// # Errors
///
/// Fails if the system refuses to read a directory or a file.
pub(crate) fn last_change(dirs: &BTreeSet<PathBuf>) -> Result<u64, String> {
    let mut last = 0;
    for dir in dirs {
        for (zxid, file) in list_by_zxid(dir, "snapshot.")?.into_iter().rev() {
            // A new leader takes the first zxid of its epoch without logging a transaction. A
            // follower may name a snapshot after it, and would seem to be ahead of that leader.
            if zxid & COUNTER_MASK != 0 || zxid == 0 {
                last = last.max(zxid);
                break;
            }
            match snapshot::read(&file) {
                Ok(snapshot) => {
                    last = last.max(snapshot.tree.latest_change());
                    break;
                }
                Err(error) => tolerate_damage(&file, &error)?,
            }
        }
    }
    for dir in dirs {
        for (first, file) in list_by_zxid(dir, "log.")?.into_iter().rev() {
            if let Err(error) = scan_log(&file, &mut last) {
                tolerate_damage(&file, &error)?;
            }
            // The older logs end before this one begins.
            if first <= last {
                break;
            }
        }
    }
    Ok(last.unsigned_abs())
}

/// Raises `last` to the zxid of each change in a log.
fn scan_log(file: &Path, last: &mut i64) -> io::Result<()> {
    let Some(mut log) = Log::open(file)? else { return Ok(()) };
    while let Some(bytes) = log.next()? {
        let txn = Txn::decode(bytes)?;
        if txn.matters_to_import() {
            *last = txn.zxid.max(*last);
        }
    }
    Ok(())
}

/// Warns of damage in the contents of `file`, and fails for an error of the system.
fn tolerate_damage(file: &Path, error: &io::Error) -> Result<(), String> {
    if error.raw_os_error().is_some() {
        return Err(format!("{}: {error}", file.display()));
    }
    console::log(format_args!(
        "warning: only the intact part of {} is compared with an import: {error}",
        file.display()
    ));
    Ok(())
}
