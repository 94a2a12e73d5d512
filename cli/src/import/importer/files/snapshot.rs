//! Decodes a snapshot of ZooKeeper.
//!
//! A snapshot is fuzzy: the server continues to apply transactions while it writes the sessions,
//! the table of ACLs, the znodes and the digest, in this order.
//!
//! The znodes and the digest are each followed by a *seal*: the checksum of all preceding bytes,
//! and then the string `/`.

use std::{
    collections::HashMap,
    io::{self, BufReader, Read},
    path::Path,
};

use flate2::bufread::MultiGzDecoder;

use super::super::{
    digest,
    progress::ReportingFile,
    rights::{AclItem, AclTable},
    tree::{Stat, Tree, Znode},
};
use super::{
    jute::{Checksummed, JuteReader},
    snappy::Snappy,
};

pub(super) struct Snapshot {
    pub(super) tree: Tree,
    /// The zxid and the digest (ZooKeeper's checksum) of the server's tree when the server had
    /// written the last znode.
    pub(super) digest: Option<(i64, u64)>,
}

pub(super) fn read(path: &Path) -> io::Result<Snapshot> {
    let mut from = JuteReader(Checksummed::new(open(path)?));
    let tree = read_tree(&mut from).map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => io::Error::other("the file is incomplete"),
        _ => error,
    })?;
    // Servers before 3.6 write no digest, and the tree is intact without one.
    Ok(Snapshot { tree, digest: read_digest(&mut from).ok().flatten() })
}

fn open(path: &Path) -> io::Result<Box<dyn Read>> {
    let file = BufReader::with_capacity(1 << 16, ReportingFile::open(path)?);
    Ok(match path.extension().and_then(|extension| extension.to_str()) {
        Some("gz") => Box::new(BufReader::new(MultiGzDecoder::new(file))),
        Some("snappy") => Box::new(Snappy::new(file)?),
        _ => Box::new(file),
    })
}

fn read_tree<R: Read>(from: &mut JuteReader<Checksummed<R>>) -> io::Result<Tree> {
    // This is the magic number of a snapshot.
    from.check_header(*b"ZKSN")?;
    let mut sessions = Vec::new();
    for _ in 0..from.int()? {
        sessions.push(from.long()?);
        let _timeout = from.int()?;
    }
    // A znode refers to its ACL by an id in `acls`. `table` makes equal ACLs share their memory.
    let mut table = AclTable::default();
    let mut acls = HashMap::from([(OPEN_ACL_ID, table.share(vec![AclItem::world()]))]);
    for _ in 0..from.int()? {
        acls.insert(from.long()?, table.share(from.acl()?));
    }
    let mut znodes = Vec::new();
    loop {
        let path = from.text()?;
        // This marks the end of the znodes. The root itself is stored with an empty path.
        if path == "/" {
            break;
        }
        let data = from.buffer()?;
        // One read for all numbers is much faster than a checksum update for each.
        let numbers = from.array::<ACL_ID_AND_STAT_BYTES>()?;
        let numbers = &mut JuteReader(&numbers[..]);
        let id = numbers.long()?;
        // An ACL that is newer than the table gets a placeholder, until the log sets it.
        let acl = acls.entry(id).or_insert_with(|| table.share(vec![AclItem::unknown(id)])).clone();
        znodes.push((path, Box::new(Znode { data, acl, stat: read_stat(numbers)? })));
    }
    check_seal(from)?;
    let mut tree = Tree::from_znodes(znodes).map_err(io::Error::other)?;
    // In a znode's owner field, some session ids look like the marker of a TTL znode. The tree must
    // know the sessions to recognize their znodes as ephemeral.
    for session in sessions {
        tree.note_session(session);
    }
    Ok(tree)
}

fn read_stat(from: &mut JuteReader<&[u8]>) -> io::Result<Stat> {
    Ok(Stat {
        czxid: from.long()?,
        mzxid: from.long()?,
        ctime: from.long()?,
        mtime: from.long()?,
        version: from.int()?,
        // ZooKeeper stores this counter in the field `cversion`.
        children_made: from.int()?,
        aversion: from.int()?,
        owner: from.long()?,
        pzxid: from.long()?,
    })
}

fn read_digest<R: Read>(from: &mut JuteReader<Checksummed<R>>) -> io::Result<Option<(i64, u64)>> {
    // `check_seal` has read only the checksum of the seal after the znodes, and has left its `/`.
    let _end_of_seal = from.array::<SEAL_END_BYTES>()?;
    let zxid = from.long()?;
    let version = from.int()?;
    let value = from.long()? as u64;
    check_seal(from)?;
    // A server that has not computed a digest yet writes zeros.
    Ok((zxid > 0 && version == digest::VERSION).then_some((zxid, value)))
}

/// Reads the checksum in a seal, and compares it with that of all preceding bytes.
fn check_seal<R: Read>(from: &mut JuteReader<Checksummed<R>>) -> io::Result<()> {
    let sum = from.0.sum();
    if from.long()? != sum {
        return Err(io::Error::other("checksum mismatch"));
    }
    Ok(())
}

/// The size of the numbers after a znode's data: seven longs and three ints.
const ACL_ID_AND_STAT_BYTES: usize = 68;
/// The size of the string `/` with its length.
const SEAL_END_BYTES: usize = 5;
/// The id of the ACL that allows everything, which is not in the table.
const OPEN_ACL_ID: i64 = -1;
