//! Writes snapshots and logs in ZooKeeper's format.
//!
//! The encoding is Jute: big-endian numbers, and a count before each string, buffer or list. The
//! checksums are Adler-32. The files have no digests, like those of a server before 3.6.

use std::{fs, path::Path};

/// The entries of an ACL: permission bits (31 for all, 1 for read), scheme and id.
pub(crate) type Acl<'a> = &'a [(i32, &'a str, &'a str)];

pub(crate) const OPEN: Acl<'static> = &[(31, "world", "anyone")];
/// The `ctime` of every znode in a snapshot. Its `mtime` is one more.
pub(crate) const TIME_MS: i64 = 1_600_000_000_000;

/// A znode in a snapshot.
#[derive(Clone, Copy, Default)]
pub(crate) struct Znode<'a> {
    pub(crate) path: &'a str,
    pub(crate) data: Option<&'a [u8]>,
    /// The position in the snapshot's table of ACLs, or `None` for an open ACL.
    pub(crate) acl: Option<i64>,
    /// The `czxid`, `mzxid` and `pzxid` alike.
    pub(crate) zxid: i64,
    pub(crate) version: i32,
    /// The stored `cversion`, which is the next sequence number of a child.
    pub(crate) children_made: i32,
    pub(crate) aversion: i32,
    /// The `ephemeralOwner`: 0, a session id, or the mark of a container or a TTL.
    pub(crate) owner: i64,
}

/// Returns an empty, persistent znode with an open ACL.
pub(crate) fn znode(path: &str) -> Znode<'_> {
    Znode { path, data: Some(b""), zxid: 1, ..Znode::default() }
}

#[derive(Default)]
pub(crate) struct Snapshot<'a> {
    pub(crate) sessions: &'a [i64],
    pub(crate) acls: &'a [Acl<'a>],
    /// The znodes other than the root and `/zookeeper`.
    pub(crate) znodes: &'a [Znode<'a>],
}

impl Snapshot<'_> {
    /// Writes the snapshot to `dir`, as one that began at `zxid`.
    pub(crate) fn write(&self, dir: &Path, zxid: i64) {
        // The header has a magic number, the format version and a database id.
        let mut out = Record(b"ZKSN".to_vec()).int(2).long(-1).count(self.sessions);
        for session in self.sessions {
            // Each session has its timeout in milliseconds.
            out = out.long(*session).int(4_000);
        }
        out = out.count(self.acls);
        for (id, acl) in (0..).zip(self.acls) {
            out = out.long(id).acl(acl);
        }
        let system = ["", "/zookeeper"].map(|path| Znode { zxid: 0, ..znode(path) });
        for znode in system.iter().chain(self.znodes) {
            // The order is path, data, ACL (-1 for the open one), `czxid`, `mzxid`, `ctime`,
            // `mtime`, the three versions, the owner and `pzxid`.
            out = out.text(znode.path).buffer(znode.data).long(znode.acl.unwrap_or(-1));
            out = out.long(znode.zxid).long(znode.zxid).long(TIME_MS).long(TIME_MS + 1);
            out = out.int(znode.version).int(znode.children_made).int(znode.aversion);
            out = out.long(znode.owner).long(znode.zxid);
        }
        // The path `/` ends the list of znodes; the root itself has the empty path.
        out = out.text("/");
        let checksum = adler2::adler32_slice(&out.0).into();
        fs::write(dir.join(format!("snapshot.{zxid:x}")), out.long(checksum).text("/").0).unwrap();
    }
}

/// A transaction in a log. `kind` is ZooKeeper's opcode. Session 1 makes the transactions that need
/// no particular one.
pub(crate) struct Txn {
    session: i64,
    kind: i32,
    body: Record,
}

impl Txn {
    /// Creates a znode, which is ephemeral if it has the session `owner`.
    pub(crate) fn create(path: &str, data: &str, acl: Acl<'_>, owner: Option<i64>) -> Self {
        let mut body = Record::default().text(path).text(data).acl(acl);
        body.0.push(owner.is_some().into());
        // The last field is the parent's new `cversion`.
        Self { session: owner.unwrap_or(1), kind: 1, body: body.int(1) }
    }

    /// Sets the data of a znode, which has `version` afterwards.
    pub(crate) fn set(path: &str, data: &str, version: i32) -> Self {
        Self { session: 1, kind: 5, body: Record::default().text(path).text(data).int(version) }
    }

    /// Closes a session. Servers before 3.6 log no paths.
    pub(crate) fn close(session: i64, paths: Option<&[&str]>) -> Self {
        let list = |paths: &[&str]| {
            paths.iter().fold(Record::default().count(paths), |list, path| list.text(path))
        };
        Self { session, kind: -11, body: paths.map(list).unwrap_or_default() }
    }
}

/// Writes a log whose first transaction has the zxid `first`.
pub(crate) fn write_log(dir: &Path, first: i64, txns: &[Txn]) {
    // The header has a magic number, the format version and a database id.
    let mut out = Record(b"ZKLG".to_vec()).int(2).long(0);
    for (zxid, txn) in (first..).zip(txns) {
        // The 0 is the client's request id.
        let header = Record::default().long(txn.session).int(0).long(zxid).long(TIME_MS);
        let bytes = [&header.int(txn.kind).0[..], &txn.body.0].concat();
        out = out.long(adler2::adler32_slice(&bytes).into()).buffer(Some(&bytes));
        // This byte ends each entry.
        out.0.push(b'B');
    }
    // ZooKeeper preallocates its logs with zeros.
    out.0.extend([0; 64]);
    fs::write(dir.join(format!("log.{first:x}")), out.0).unwrap();
}

/// The bytes that have been encoded so far.
#[derive(Default)]
struct Record(Vec<u8>);

impl Record {
    fn int(mut self, value: i32) -> Self {
        self.0.extend(value.to_be_bytes());
        self
    }

    fn long(mut self, value: i64) -> Self {
        self.0.extend(value.to_be_bytes());
        self
    }

    fn count<T>(self, items: &[T]) -> Self {
        self.int(items.len().try_into().unwrap())
    }

    /// Appends bytes with their count, or the count -1 for ZooKeeper's null.
    fn buffer(self, bytes: Option<&[u8]>) -> Self {
        let Some(bytes) = bytes else { return self.int(-1) };
        let mut record = self.count(bytes);
        record.0.extend(bytes);
        record
    }

    fn text(self, text: &str) -> Self {
        self.buffer(Some(text.as_bytes()))
    }

    fn acl(self, acl: Acl<'_>) -> Self {
        acl.iter()
            .fold(self.count(acl), |out, (perms, scheme, id)| out.int(*perms).text(scheme).text(id))
    }
}
