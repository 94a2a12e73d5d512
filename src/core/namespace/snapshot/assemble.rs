//! Encodes a snapshot from a stream of znodes, without building the tree.
//!
//! The import of ZooKeeper's data uses this (docs/design/zookeeper.md, "Importing"). The importer
//! starts a member from an empty backup, and then puts these znodes into that member's snapshot,
//! the *base*.
//!
//! A znode's item precedes its descendants and includes the number of its children. The item of
//! a parent therefore gets an empty chunk, which is filled after its last descendant.

use std::{iter, mem, sync::Arc};

use bytes::Bytes;

use crate::{
    base::{
        config::Config,
        id::{ClusterId, Lineage, Zxid},
        op::{Acl, Stat},
        path::Path,
        proto::{self, snapshot_record::Kind},
    },
    core::{
        command::access::acl_to_bytes,
        namespace::{
            Frozen, Namespace,
            access::StoredAcl,
            digest::{self, Sum},
            history::History,
            protos::{end_to_proto, stat_to_proto},
            snapshot::{
                Decoder, Encoder,
                body::{listing_of, value_of},
                encode::{encode_head, put},
            },
            znode::{Special, Znode},
        },
    },
};

/// An encoder of a state that has only znodes. They must arrive depth-first, with children in byte
/// order.
#[derive(Debug)]
pub(crate) struct Assembler {
    /// The digest of the znodes that have been encoded.
    sum: Sum,
    /// The highest zxid of any znode.
    zxid: Zxid,
    /// The most recent znode and its ancestors, starting with the root.
    open: Vec<Open>,
    /// The output. The first chunk is reserved for the snapshot's head, which `finish` encodes from
    /// the base.
    chunks: Vec<Bytes>,
    /// The items after the last chunk.
    pending: Vec<u8>,
    /// The number of znodes so far.
    znodes: u64,
    /// The most recent ACL in its stored and its encoded form. Neighbors usually share an ACL.
    last_acl: (Acl, Option<StoredAcl>, Bytes),
}

/// A persistent znode of another system.
#[derive(Debug)]
pub(crate) struct ForeignZnode {
    pub(crate) path: Path,
    pub(crate) data: Bytes,
    pub(crate) acl: Acl,
    /// The assembler sets `children`, and derives `cversion` from it and from `next_sequence`.
    pub(crate) stat: Stat,
    /// The number of children ever created.
    pub(crate) next_sequence: u32,
}

/// A znode for which more descendants may follow.
#[derive(Debug)]
struct Open {
    znode: ForeignZnode,
    /// The index of the chunk that is reserved for the item, once there is a child.
    chunk: Option<usize>,
}

impl Assembler {
    pub(crate) fn new() -> Self {
        Self {
            sum: Sum::default(),
            zxid: Zxid::ZERO,
            open: Vec::new(),
            chunks: vec![Bytes::new()],
            pending: Vec::new(),
            znodes: 0,
            last_acl: (Acl::open(), None, Bytes::new()),
        }
    }

    /// Adds a znode that [is next](Self::is_next).
    pub(crate) fn add(&mut self, znode: ForeignZnode) {
        let parent = znode.path.parent_str();
        while self.open.last().is_some_and(|open| Some(open.znode.path.as_str()) != parent) {
            self.close();
        }
        assert_eq!(self.open.is_empty(), znode.path.is_root(), "the parent must be open");
        if let Some(mut parent) = self.open.pop() {
            parent.znode.stat.children += 1;
            // This is the first child, so the parent's item needs its place before the child's.
            if parent.chunk.is_none() {
                self.flush();
                parent.chunk = Some(self.chunks.len());
                self.chunks.push(Bytes::new());
            }
            self.open.push(parent);
        }
        self.zxid = self.zxid.max(znode.stat.mzxid).max(znode.stat.pzxid);
        self.znodes += 1;
        self.open.push(Open { znode, chunk: None });
    }

    /// Returns a backup without znodes, whose zxid is at least `zxid` and that of every znode.
    pub(crate) fn empty_backup(&self, config: &Config, lineage: Lineage, zxid: Zxid) -> Vec<Bytes> {
        let zxid = self.zxid.max(zxid);
        let empty = Namespace::new(config.parameters()).freeze();
        let state = Frozen { lineage, zxid, history: History::new(zxid), ..empty };
        // A backup needs no lists of members, because the restored cluster has its own.
        let mut encoder = Encoder::new(state, config.cluster(), Bytes::new(), Bytes::new());
        iter::from_fn(|| encoder.next_chunk(CHUNK_BYTES)).collect()
    }

    /// Returns the snapshot `base` with these znodes in place of its own.
    ///
    /// # Panics
    ///
    /// `base` must be from a cluster that has restored the [`empty_backup`](Self::empty_backup),
    /// and has had no client.
    pub(crate) fn finish(
        mut self,
        cluster: ClusterId,
        base: impl Iterator<Item = Bytes>,
    ) -> Vec<Bytes> {
        while !self.open.is_empty() {
            self.close();
        }
        let mut decoder = Decoder::new(cluster);
        for chunk in base {
            decoder.feed(chunk).expect("a member's own image is valid");
        }
        let (base, members, removed) = decoder.finish().expect("a member's own image is complete");
        let mut state = base.freeze();
        assert!(state.zxid >= self.zxid, "the base must be newer than every znode");
        assert!(state.sessions.is_empty(), "the base must have no session");
        assert_eq!(state.history.len(), 0, "the base must have no change");
        // The tree is not built. Only its part of the digest is replaced here, and its count of
        // znodes in the end item below.
        state.tree.sum = self.sum;
        let (head, head_crc) = encode_head(&state, cluster, members, removed);
        self.chunks[0] = head.freeze();
        let end = proto::SnapshotEnd { znodes: self.znodes, ..end_to_proto(&state, head_crc) };
        put(&mut self.pending, Kind::End(end));
        self.flush();
        self.chunks
    }

    /// Returns `true` if `path` may be added now: its parent is open, and has no later child. A
    /// znode is *open* while further descendants may follow.
    pub(crate) fn is_next(&self, path: &Path) -> bool {
        let Some(parent) = path.parent_str() else { return self.znodes == 0 };
        let depth = self.open.iter().rposition(|open| open.znode.path.as_str() == parent);
        depth.is_some_and(|depth| {
            self.open.get(depth + 1).is_none_or(|sibling| sibling.znode.path < *path)
        })
    }

    /// Returns the number of znodes so far.
    pub(crate) fn znodes(&self) -> u64 {
        self.znodes
    }

    /// Encodes the innermost open znode.
    fn close(&mut self) {
        let Some(Open { znode, chunk }) = self.open.pop() else { return };
        let item = Kind::Znode(self.item_of(znode));
        if let Some(index) = chunk {
            let mut encoded = Vec::new();
            put(&mut encoded, item);
            self.chunks[index] = encoded.into();
            return;
        }
        put(&mut self.pending, item);
        if self.pending.len() >= CHUNK_BYTES {
            self.flush();
        }
    }

    /// Returns the item of a znode, and adds the znode to the digest.
    fn item_of(&mut self, znode: ForeignZnode) -> proto::ZnodeRecord {
        let ForeignZnode { path, data, acl, mut stat, next_sequence } = znode;
        // The cversion counts creations and deletions. Each child that no longer exists was both
        // created and deleted. The arithmetic wraps at 32 bits, as in ZooKeeper.
        stat.cversion = next_sequence.wrapping_mul(2).wrapping_sub(stat.children as u32).into();
        if self.last_acl.0 != acl {
            let encoded = if acl.is_open() { Bytes::new() } else { acl_to_bytes(&acl) };
            self.last_acl = (acl.clone(), StoredAcl::new(acl), encoded);
        }
        let (_, stored_acl, encoded_acl) = self.last_acl.clone();
        // `Special` has the attributes that few znodes use. The 0 is the start of a TTL or a grace
        // period, which a persistent znode does not have.
        let special = Special::new(stored_acl, stat.aversion, stat.lifetime, 0).map(Arc::new);
        // The data is hashed separately, so this znode does without a copy of it.
        let value = value_of(&path, &stat, &[], special);
        let metadata = Znode::new(value, listing_of(&stat, next_sequence.into()));
        let hash = digest::of_path(path.as_str());
        self.sum.add(digest::of_znode(hash, &metadata));
        self.sum.add(digest::of_data(hash, (!stat.null).then_some(&data)));
        proto::ZnodeRecord {
            path: Bytes::copy_from_slice(path.as_str().as_bytes()),
            data,
            stat: Some(stat_to_proto(&stat)),
            next_sequence: next_sequence.into(),
            acl: encoded_acl,
            ..proto::ZnodeRecord::default()
        }
    }

    /// Makes the pending records a chunk.
    fn flush(&mut self) {
        if !self.pending.is_empty() {
            self.pending.shrink_to_fit();
            self.chunks.push(mem::take(&mut self.pending).into());
        }
    }
}

/// The size at which a chunk ends.
const CHUNK_BYTES: usize = 64 << 10;
