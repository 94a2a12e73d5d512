//! Reads ZooKeeper's data files: the newest intact snapshot, and the transaction log after it.

use std::{
    fs,
    io::{self, BufReader, Read},
    path::{Path, PathBuf},
};

use flate2::bufread::MultiGzDecoder;

use super::{
    progress::{ReportingFile, say},
    records::{Records, sum},
    replay,
    snappy::Snappy,
    tree::Tree,
};

/// Reads the tree of a stopped server. `data` is its snapshot directory, or a single snapshot, in
/// which case no log is replayed. `log` is its log directory.
///
/// # Errors
///
/// Fails if a required file is missing or corrupt.
pub(crate) fn read(data: &Path, log: Option<&Path>) -> Result<Tree, String> {
    if data.is_file() {
        return snapshot(data).map_err(|error| format!("{}: {error}", data.display()));
    }
    if numbered(log.unwrap_or(data), "log.")?.is_empty() {
        let folder = log.unwrap_or(data).display();
        return Err(format!(
            "{folder} has no log: name `dataLogDir` with --from-log, or a snapshot with --from-data"
        ));
    }
    read_server(data, log.unwrap_or(data))
}

/// Reads the tree from the `dataDir` and `dataLogDir` of a server. It has no log if there has been
/// no transaction since it received a snapshot.
pub(crate) fn read_server(data: &Path, log: &Path) -> Result<Tree, String> {
    let logs = numbered(log, "log.")?;
    // ZooKeeper creates this directory at its first start.
    if logs.is_empty() && log != data && !log.join("version-2").is_dir() {
        return Err(format!(
            "{} has no `version-2`, so the transactions after the last snapshot are missing: check \
             `dataLogDir`, and that its volume is mounted",
            log.display()
        ));
    }
    for (zxid, file) in numbered(data, "snapshot.")?.into_iter().rev() {
        match snapshot(&file) {
            Ok(tree) => return replay_logs(tree, zxid, &logs),
            // Fall back to the previous snapshot, as ZooKeeper does.
            Err(error) => eprintln!("skipping {}: {error}", file.display()),
        }
    }
    match logs.first().map(|it| it.0) {
        // The log starts with the very first zxid of a standalone server or of an ensemble.
        Some(1 | FIRST) => replay_logs(Tree::empty(), 0, &logs),
        _ => Err(format!("{} has no intact snapshot", data.display())),
    }
}

/// Lists the files named `name` plus a zxid, in zxid order. Servers store them in `version-2`.
fn numbered(folder: &Path, name: &str) -> Result<Vec<(i64, PathBuf)>, String> {
    let below = folder.join("version-2");
    let folder = if below.is_dir() { &below } else { folder };
    let failed = |error: io::Error| format!("{}: {error}", folder.display());
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).map_err(failed)? {
        let path = entry.map_err(failed)?.path();
        let zxid = path.file_name().and_then(|it| it.to_str()?.strip_prefix(name));
        let zxid = zxid.and_then(|it| i64::from_str_radix(it.split('.').next()?, 16).ok());
        found.extend(zxid.map(|it| (it, path)));
    }
    found.sort();
    Ok(found)
}

fn open(path: &Path) -> io::Result<Box<dyn Read>> {
    let file = BufReader::new(ReportingFile::open(path)?);
    Ok(match path.extension().and_then(|it| it.to_str()) {
        Some("gz") => Box::new(BufReader::new(MultiGzDecoder::new(file))),
        Some("snappy") => Box::new(Snappy::new(file)?),
        _ => Box::new(file),
    })
}

fn snapshot(path: &Path) -> io::Result<Tree> {
    let mut from = Records::new(open(path)?);
    check_head(&mut from, *b"ZKSN")?;
    let tree = replay::read(&mut from)?;
    let sum = from.sum();
    match from.long()? == sum {
        true => Ok(tree),
        false => Err(io::Error::other("checksum mismatch")),
    }
}

fn check_head<R: Read>(from: &mut Records<R>, magic: [u8; 4]) -> io::Result<()> {
    let (found, version, _database) = (from.int()?, from.int()?, from.long()?);
    match (found == i32::from_be_bytes(magic), version) {
        (true, 2) => Ok(()),
        (true, _) => Err(io::Error::other(format!("unsupported format version {version}"))),
        (false, _) => Err(io::Error::other("not a ZooKeeper data file")),
    }
}

/// Replays the transactions after `zxid`.
fn replay_logs(mut tree: Tree, mut zxid: i64, logs: &[(i64, PathBuf)]) -> Result<Tree, String> {
    let begins = logs.iter().rposition(|it| it.0 <= zxid + 1).unwrap_or(0);
    for (_, path) in &logs[begins..] {
        let failed = |error: io::Error| format!("{}: {error}", path.display());
        let mut from = Records::new(open(path).map_err(failed)?);
        if fs::metadata(path).map_err(failed)?.len() > 0 {
            check_head(&mut from, *b"ZKLG").map_err(failed)?;
        }
        while let Some(txn) = next(&mut from).map_err(failed)? {
            let head = &mut Records::new(&txn[..]);
            let mut read =
                || Ok((head.long()?, head.int()?, head.long()?, head.long()?, head.int()?));
            let (session, _, at, _, kind) = read().map_err(failed)?;
            if at <= zxid {
                continue;
            }
            // The counter restarts at 1 in each epoch.
            let wanted = if at & !COUNTER == zxid & !COUNTER { zxid } else { at & !COUNTER } + 1;
            if at != wanted {
                return Err(format!(
                    "transactions {wanted:x} to {:x} are missing before {}: check the log files",
                    at - 1,
                    path.display()
                ));
            }
            replay::apply(&mut tree, session, kind, &txn[HEAD_BYTES..]).map_err(failed)?;
            zxid = at;
        }
    }
    say(format_args!("read {} znodes, up to transaction {zxid:x}", tree.len()));
    Ok(tree)
}

/// Reads the next transaction. A log file is padded with zeros. Its last transaction may be torn,
/// in which case it was never acknowledged.
fn next<R: Read>(from: &mut Records<R>) -> io::Result<Option<Vec<u8>>> {
    let mut read = || -> io::Result<_> { Ok((from.long()?, from.buffer()?, from.byte()?)) };
    match read() {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        Err(error) => Err(error),
        Ok((_, txn, mark)) if txn.is_empty() || mark != b'B' => Ok(None),
        Ok((wanted, txn, _)) if wanted == sum(&txn) && txn.len() >= HEAD_BYTES => Ok(Some(txn)),
        Ok(_) => Err(io::Error::other("the checksum of a transaction is wrong")),
    }
}

/// The size of a transaction header: session, cxid, zxid, time and type.
const HEAD_BYTES: usize = 8 + 4 + 8 + 8 + 4;
/// The bits of a zxid that count transactions within an epoch.
const COUNTER: i64 = 0xffff_ffff;
const FIRST: i64 = 0x1_0000_0001;

#[cfg(test)]
mod tests {
    #[test]
    fn a_log_directory_that_zookeeper_has_never_used_is_refused() {
        let [data, log] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let error = super::read_server(data.path(), log.path()).err().expect("an error");
        assert!(error.contains("has no `version-2`"), "{error}");
    }
}
