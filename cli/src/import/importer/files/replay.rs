//! Decodes ZooKeeper's transactions, and applies them to a tree.
//!
//! The layouts are those of the records in ZooKeeper's `zookeeper.jute`, in the order of their
//! fields. Since 3.6, a transaction ends with the digest of the resulting tree.

use std::io;

use super::super::{
    digest,
    node::Kind,
    rights::AclTable,
    tree::{Stat, Tree, Znode},
};
use super::jute::JuteReader;

/// A transaction whose header has been decoded.
#[derive(Clone, Copy)]
pub(super) struct Txn<'a> {
    session: i64,
    pub(super) zxid: i64,
    time: i64,
    /// One of the codes at the end of this file.
    kind: i32,
    body: &'a [u8],
}

impl<'a> Txn<'a> {
    pub(super) fn decode(bytes: &'a [u8]) -> io::Result<Self> {
        let mut from = JuteReader(bytes);
        let session = from.long()?;
        // This is the client's number for the request.
        let _cxid = from.int()?;
        Ok(Self {
            session,
            zxid: from.long()?,
            time: from.long()?,
            kind: from.int()?,
            body: from.0,
        })
    }

    /// Returns whether an import would differ without this transaction. It copies no sessions and
    /// no ephemeral znodes.
    pub(super) fn matters_to_import(&self) -> bool {
        !matches!(self.kind, FAILED | CREATE_SESSION | CLOSE_SESSION)
    }

    /// Applies the transaction. Returns the digest of the resulting tree, if the server logged one.
    pub(super) fn apply(self, tree: &mut Tree, acls: &mut AclTable) -> io::Result<Option<u64>> {
        // In a znode's owner field, some session ids look like the marker of a TTL znode. The tree
        // must know the sessions to recognize their znodes as ephemeral.
        tree.note_session(self.session);
        let from = &mut JuteReader(self.body);
        match self.kind {
            CREATE | CREATE_2 | CREATE_CONTAINER | CREATE_TTL => self.create(from, tree, acls)?,
            DELETE | DELETE_CONTAINER => tree.delete(&from.text()?, self.zxid),
            SET_DATA | RECONFIG => {
                let path = from.text()?;
                let data = from.buffer()?;
                let version = from.int()?;
                tree.change(&path, |znode| {
                    znode.data = data;
                    znode.stat = Stat { version, mzxid: self.zxid, mtime: self.time, ..znode.stat };
                });
            }
            SET_ACL => {
                let path = from.text()?;
                let acl = acls.share(from.acl()?);
                let aversion = from.int()?;
                tree.change(&path, |znode| {
                    znode.acl = acl;
                    znode.stat.aversion = aversion;
                });
            }
            MULTI => self.apply_parts(from, tree, acls)?,
            CLOSE_SESSION => self.close_session(from, tree)?,
            // The body of `FAILED` is an error code, and that of `CREATE_SESSION` a timeout. Either
            // is skipped to reach the digest.
            FAILED | CREATE_SESSION => drop(from.int()?),
            // A check changes nothing, and as a part of a multi it has no digest.
            CHECK => return Ok(None),
            kind => return Err(io::Error::other(format!("unknown transaction type {kind}"))),
        }
        // The digest follows the body, as its version and its value. Older servers write none.
        let has_digest = from.int().is_ok_and(|version| version == digest::VERSION);
        match from.long() {
            Ok(value) if has_digest => Ok(Some(value as u64)),
            _ => Ok(None),
        }
    }

    fn create(
        self,
        from: &mut JuteReader<&[u8]>,
        tree: &mut Tree,
        acls: &mut AclTable,
    ) -> io::Result<()> {
        let path = from.text()?;
        let data = from.buffer()?;
        let acl = acls.share(from.acl()?);
        // Only these two types have the flag, which is one byte.
        let is_ephemeral = matches!(self.kind, CREATE | CREATE_2) && from.array()? != [0];
        // This is the parent's new sequence counter. Servers before 3.4 did not log it, and -1 also
        // stands for none.
        let children_made = from.int().ok().filter(|&count| count != -1);
        // As in ZooKeeper's snapshots, the owner field also marks containers and TTL znodes.
        let owner = match self.kind {
            CREATE_CONTAINER => Kind::CONTAINER_OWNER,
            CREATE_TTL => Kind::TTL_OWNER | from.long()?,
            _ if is_ephemeral => self.session,
            _ => 0,
        };
        let Self { zxid, time, .. } = self;
        let stat = Stat {
            czxid: zxid,
            mzxid: zxid,
            pzxid: zxid,
            ctime: time,
            mtime: time,
            owner,
            ..Stat::default()
        };
        tree.create(&path, Znode { data, acl, stat }, children_made);
        Ok(())
    }

    /// Applies the operations of a multi, each of which is stored as a type and a body.
    fn apply_parts(
        self,
        from: &mut JuteReader<&[u8]>,
        tree: &mut Tree,
        acls: &mut AclTable,
    ) -> io::Result<()> {
        let mut parts = Vec::new();
        for _ in 0..from.int()? {
            parts.push((from.int()?, from.buffer()?.unwrap_or_default()));
        }
        // If one operation failed, none was applied.
        if parts.iter().any(|(kind, _)| *kind == FAILED) {
            return Ok(());
        }
        for (kind, body) in &parts {
            // ZooKeeper writes no such transaction. Refusing it bounds the recursion.
            if *kind == MULTI {
                return Err(io::Error::other("a multi contains another multi"));
            }
            Txn { kind: *kind, body, ..self }.apply(tree, acls)?;
        }
        Ok(())
    }

    /// Deletes the znodes that the session owned. Servers log their paths since 3.6, because a
    /// snapshot, which is written while transactions go on, may show a later znode with another
    /// owner at such a path. A search by owner would miss that path. Deleting the later znode is
    /// safe, because a later transaction creates it again.
    fn close_session(self, from: &mut JuteReader<&[u8]>, tree: &mut Tree) -> io::Result<()> {
        // The rest is a list of paths, a digest, both or neither. A digest starts with its version,
        // and a list with its length. If the size is that of a digest, a first number of at least
        // `digest::VERSION` (2) is a version, because a list of that many paths would not fit.
        let is_digest =
            from.0.len() == DIGEST_BYTES && JuteReader(from.0).int()? >= digest::VERSION;
        if !from.0.is_empty() && !is_digest {
            for _ in 0..from.int()? {
                tree.delete(&from.text()?, self.zxid);
            }
        }
        tree.close_session(self.session, self.zxid);
        Ok(())
    }
}

// The types of transactions, from ZooKeeper's `ZooDefs.OpCode`.
const FAILED: i32 = -1;
const CREATE: i32 = 1;
const DELETE: i32 = 2;
const SET_DATA: i32 = 5;
const SET_ACL: i32 = 7;
const CHECK: i32 = 13;
const MULTI: i32 = 14;
const CREATE_2: i32 = 15;
const RECONFIG: i32 = 16;
const CREATE_CONTAINER: i32 = 19;
const DELETE_CONTAINER: i32 = 20;
const CREATE_TTL: i32 = 21;
const CREATE_SESSION: i32 = -10;
const CLOSE_SESSION: i32 = -11;
/// The size of the version and the value of a digest.
const DIGEST_BYTES: usize = 12;
