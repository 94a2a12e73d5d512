//! Decodes ZooKeeper's snapshots, and applies its transactions.
//!
//! A snapshot is fuzzy: it may include the effects of later transactions. Replay is idempotent, so
//! creating an existing znode or deleting a missing one has no effect.

use std::{
    collections::HashMap,
    io::{self, Read},
    sync::Arc,
};

use super::{
    records::Records,
    rights::AclItem,
    tree::{Tree, Znode},
};

/// Reads the body of a snapshot: sessions, ACLs and znodes.
pub(crate) fn read<R: Read>(from: &mut Records<R>) -> io::Result<Tree> {
    for _ in 0..from.int()? {
        let (_session, _timeout) = (from.long()?, from.int()?);
    }
    let mut lists = HashMap::from([(-1, Arc::new(vec![AclItem::world()]))]);
    for _ in 0..from.int()? {
        lists.insert(from.long()?, Arc::new(from.acl()?));
    }
    let mut tree = Tree::default();
    loop {
        let path = from.text()?;
        if path == "/" {
            return Ok(tree);
        }
        let mut znode = Znode { data: from.buffer()?, ..Znode::default() };
        let acl = lists.get(&from.long()?).cloned();
        znode.acl = acl.ok_or_else(|| io::Error::other(format!("{path} has an unknown ACL id")))?;
        let (_czxid, _mzxid) = (from.long()?, from.long()?);
        let (_ctime, _mtime) = (from.long()?, from.long()?);
        (znode.version, znode.cversion, znode.aversion) = (from.int()?, from.int()?, from.int()?);
        let (owner, _pzxid) = (from.long()?, from.long()?);
        znode.owner = owner;
        if !tree.insert(path.clone(), znode) {
            return Err(io::Error::other(format!("the parent of {path} is missing")));
        }
    }
}

/// Applies a transaction of type `kind` that `session` submitted.
pub(crate) fn apply(tree: &mut Tree, session: i64, kind: i32, txn: &[u8]) -> io::Result<()> {
    let from = &mut Records::new(txn);
    match kind {
        CREATE | CREATE_2 | CREATE_CONTAINER | CREATE_TTL => {
            let (path, data, acl) = (from.text()?, from.buffer()?, Arc::new(from.acl()?));
            let is_ephemeral = matches!(kind, CREATE | CREATE_2) && from.byte()? != 0;
            let cversion = from.int().unwrap_or(-1);
            let owner = match kind {
                CREATE_CONTAINER => i64::MIN,
                CREATE_TTL => TTL | from.long()?,
                _ if is_ephemeral => session,
                _ => 0,
            };
            tree.create(path, Znode { data, acl, owner, ..Znode::default() }, cversion);
        }
        DELETE | DELETE_CONTAINER => tree.remove(&from.text()?),
        SET_DATA | RECONFIG => {
            let (path, data, version) = (from.text()?, from.buffer()?, from.int()?);
            if let Some(znode) = tree.get_mut(&path) {
                (znode.data, znode.version) = (data, version);
            }
        }
        SET_ACL => {
            let (path, acl, aversion) = (from.text()?, from.acl()?, from.int()?);
            if let Some(znode) = tree.get_mut(&path) {
                (znode.acl, znode.aversion) = (Arc::new(acl), aversion);
            }
        }
        MULTI => {
            let parts = (0..from.int()?).map(|_| Ok((from.int()?, from.buffer()?)));
            let parts: Vec<_> = parts.collect::<io::Result<_>>()?;
            // If one operation failed, none was applied.
            if parts.iter().all(|it| it.0 != FAILED) {
                for (kind, txn) in parts.iter().filter(|it| it.0 != MULTI) {
                    apply(tree, session, *kind, txn)?;
                }
            }
        }
        CLOSE_SESSION => tree.end(session),
        FAILED | CHECK | CREATE_SESSION => {}
        _ => return Err(io::Error::other(format!("unknown transaction type {kind}"))),
    }
    Ok(())
}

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
/// The marker in the owner field of a TTL znode. The low bits hold the TTL in milliseconds.
const TTL: i64 = 0xff << 56;
