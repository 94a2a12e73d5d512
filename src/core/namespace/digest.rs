//! An incremental digest of the whole state (docs/design/divergence.md, "The digest").
//!
//! The digest is the sum, modulo 2^64, of one hash per item of the state, so a change subtracts the
//! old hash and adds the new one. The hash function is defined here because it must stay stable: it
//! is covered by [`Digest::VERSION`]. It detects bugs and memory corruption, and is not
//! cryptographic.
//!
//! Members of different releases compare their digests. A field that a later release has added is
//! therefore hashed only if it is in use, which it never is while a member of an earlier release
//! may run.
//!
//! The hash of a change in the history covers the znode as it was before the change. The znode
//! after the change is already covered: by the next change of that znode if there is one, and
//! otherwise by the tree.

use std::num::NonZeroU64;

use prost::Message as _;

use crate::{
    base::{
        config::Parameters,
        id::{LeaseId, Lineage, SessionId, Zxid},
        op::{
            Acl, Check, EventKind, Guard, Identities, Lifetime, Op, Outcome, Reply, Stat, Txn,
            TxnBody,
        },
        proto::TxnRecord,
        release::Release,
    },
    core::{
        command::{
            access::{acl_to_bytes, identities_to_bytes},
            mode_code, txn_to_proto,
        },
        namespace::{
            access::StoredAcl,
            history::{Change, Parent},
            lease::Lease,
            protos::reply_to_bytes,
            quota::Metered,
            restore::Ancestry,
            rules::Rules,
            session::Session,
            znode::Znode,
        },
    },
};

/// The digest of a state. Equal states have equal digests of the same version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Digest {
    pub(crate) version: u32,
    pub(crate) value: u64,
}

impl Digest {
    /// Incremented whenever a change of the hashed fields or of the hash function gives an existing
    /// state another digest. A new field that is hashed only if it is in use needs no increment.
    pub(crate) const VERSION: u32 = 1;
}

/// A hash of a transaction, which tells a retry from another transaction with the same sequence
/// number (docs/design/sessions.md, "A repeated number").
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Fingerprint(pub(super) NonZeroU64);

impl Fingerprint {
    /// Returns the same value before and after `txn` has been encoded for the log.
    pub(super) fn of(txn: &Txn) -> Self {
        let hash = of_simple_write(txn).unwrap_or_else(|| {
            // Options are left out if members add or remove them at submission, or if members of
            // 0.9 have dropped them from the transactions whose fingerprints are stored.
            let proto = TxnRecord {
                creates_parents: false,
                ephemeral_steps: Vec::new(),
                has_sets_of_recipe: false,
                is_lasting: false,
                ..txn_to_proto(txn)
            };
            let mut hash = Hash::new(Kind::EncodedTxn);
            hash.bytes(&proto.encode_to_vec());
            hash.end()
        });
        // The hash 0 is replaced by 1, because 0 encodes a missing fingerprint in a snapshot.
        Self(NonZeroU64::new(hash).unwrap_or(NonZeroU64::MIN))
    }
}

/// The sum over a part of the state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Sum(u64);

impl Sum {
    pub(super) fn add(&mut self, item: u64) {
        self.0 = self.0.wrapping_add(item);
    }

    pub(super) fn remove(&mut self, item: u64) {
        self.0 = self.0.wrapping_sub(item);
    }

    pub(super) fn value(self) -> u64 {
        self.0
    }
}

/// The scalar fields of the state, as stored in the head of a snapshot.
pub(super) struct Head<'a> {
    pub(super) parameters: &'a Parameters,
    /// The most permissive value that each limit has had.
    pub(super) widest: &'a Parameters,
    pub(super) release: Release,
    pub(super) lineage: Lineage,
    /// The clusters that this one was restored from or has replaced, and its cluster wait.
    pub(super) ancestry: &'a Ancestry,
    pub(super) voter_list: Option<&'a crate::base::op::VoterList>,
    /// Whether a keep-alive can lower the TTL of its session below the cluster's minimum.
    pub(super) allows_short_sessions: bool,
    pub(super) zxid: Zxid,
    pub(super) clock_us: u64,
    pub(super) wall_ms: u64,
    /// The id of the next session or lease.
    pub(super) next_session: u64,
    /// The latest zxid whose changes are not in the history.
    pub(super) floor: Zxid,
}

/// Returns the digest of a state with this head, and with the sums of its tree, its sessions and
/// its history as `parts`.
pub(super) fn digest(head: &Head<'_>, parts: [Sum; 3]) -> Digest {
    let mut hash = Hash::new(Kind::Head);
    hash.bytes(head.lineage.as_bytes());
    let numbers =
        [head.zxid.as_u64(), head.clock_us, head.wall_ms, head.next_session, head.floor.as_u64()];
    for word in numbers.into_iter().chain(head.parameters.words()) {
        hash.word(word);
    }
    if Rules::of(head.release).records_release {
        hash.word(head.release.to_u32().into());
        for word in head.widest.words() {
            hash.word(word);
        }
    }
    if head.ancestry.is_restored() {
        for lineage in head.ancestry.predecessors.iter() {
            hash.bytes(lineage.as_bytes());
        }
        // The number of voters that a restored cluster waits for has 32 bits, so `u64::MAX` can
        // stand for a cluster that no longer waits.
        hash.word(head.ancestry.awaited_voters.map_or(u64::MAX, u64::from));
    }
    // The numbers 1 to 4 are tags, which tell these optional fields apart.
    if head.allows_short_sessions {
        hash.word(1);
    }
    if head.ancestry.is_anchored {
        hash.word(2);
    }
    // `inherited` is the number of predecessors whose tree this cluster continues.
    if let Some(inherited) = head.ancestry.inherited {
        hash.word(3);
        hash.word(inherited.into());
    }
    if let Some(list) = head.voter_list {
        hash.word(4);
        hash.bytes(&list.to_proto().encode_to_vec());
    }
    if let Some(cluster_wait) = head.ancestry.recovery {
        hash.word(cluster_wait.wait.encode().into());
        hash.word(cluster_wait.zxid.as_u64());
    }
    let parts = parts.into_iter().map(Sum::value);
    let value = parts.fold(hash.end(), u64::wrapping_add);
    Digest { version: Digest::VERSION, value }
}

/// Returns a *mark* (unrelated to that in an anchor): a digest of only the frequently changing
/// state, which is cheap enough for every transaction. It is compared between running members, and
/// is never stored. `numbers` are the zxid, the two clocks and the next session id, and `parts` is
/// as in `digest`.
pub(super) fn mark(numbers: [u64; 4], parts: [Sum; 3]) -> u64 {
    let mut hash = Hash::new(Kind::Mark);
    for word in numbers {
        hash.word(word);
    }
    parts.into_iter().map(Sum::value).fold(hash.end(), u64::wrapping_add)
}

/// Returns the hash that represents a path in the items of its znode.
pub(super) fn of_path(path: &str) -> u64 {
    let mut hash = Hash::new(Kind::Path);
    hash.bytes(path.as_bytes());
    hash.end()
}

/// Hashes a znode's data. Null data omits the length, so it differs from empty data.
pub(super) fn of_data(path: u64, data: Option<&[u8]>) -> u64 {
    let mut hash = Hash::new(Kind::Data);
    hash.word(path);
    if let Some(data) = data {
        hash.bytes(data);
    }
    hash.end()
}

/// Hashes a znode without its data and children, which are separate items.
pub(super) fn of_znode(path: u64, znode: &Znode) -> u64 {
    let mut hash = Hash::new(Kind::Znode);
    let listing = znode.listing();
    let owner = znode.owner.map_or(0, LeaseId::as_u64);
    for word in [
        path,
        znode.czxid.as_u64(),
        znode.mzxid.as_u64(),
        listing.pzxid.as_u64(),
        znode.ctime_ms,
        znode.mtime_ms,
        znode.version,
        listing.cversion,
        owner,
        listing.next_sequence,
    ] {
        hash.word(word);
    }
    // `special` has the attributes that few znodes use.
    if let Some(special) = &znode.special {
        hash.word(special.aversion);
        hash.lifetime(special.lifetime);
        // `since_us` is the time from which a TTL, or the grace period of a container, counts.
        hash.word(special.since_us);
        hash.word(special.acl.as_ref().map_or(0, StoredAcl::hash));
        hash.transience(special.is_transient);
    }
    hash.end()
}

pub(super) fn of_acl(acl: &Acl) -> u64 {
    let mut hash = Hash::new(Kind::Acl);
    hash.bytes(&acl_to_bytes(acl));
    hash.end()
}

pub(super) fn of_identities(identities: &Identities) -> u64 {
    let mut hash = Hash::new(Kind::Identities);
    hash.bytes(&identities_to_bytes(identities));
    hash.end()
}

pub(super) fn of_quota(path: &str, metered: &Metered) -> u64 {
    let mut hash = Hash::new(Kind::Quota);
    hash.bytes(path.as_bytes());
    hash.metered(metered);
    hash.end()
}

/// Hashes a session, including the sum of its cached replies. Its znodes and leases are separate
/// items that refer to it. `acked` is the sequence number up to which the client has all replies,
/// `keep_alive` the number of the newest keep-alive, and `opener` the member and boot whose request
/// to open the session has created the current epoch.
pub(super) fn of_session(id: SessionId, session: &Session) -> u64 {
    let mut hash = Hash::new(Kind::Session);
    hash.bytes(&session.secret.0);
    for word in [
        id.as_u64(),
        session.ttl_us,
        session.deadline_us,
        session.epoch,
        session.last_seq,
        session.acked,
        session.keep_alive,
        session.opened.as_u64(),
        session.opener.map_or(0, |opener| opener.node.as_u64()),
        session.opener.map_or(0, |opener| opener.boot_nonce),
        session.replies_sum().value(),
    ] {
        hash.word(word);
    }
    hash.word(session.identities_hash());
    hash.end()
}

pub(super) fn of_lease(id: LeaseId, lease: &Lease) -> u64 {
    let mut hash = Hash::new(Kind::Lease);
    for word in [
        id.as_u64(),
        lease.session.as_u64(),
        lease.ttl_us,
        lease.deadline_us,
        lease.epoch,
        lease.keep_alive,
        lease.granted.as_u64(),
    ] {
        hash.word(word);
    }
    hash.end()
}

/// Hashes one of the usual writes without the allocations that encoding it would take. Returns
/// `None` for any other transaction.
fn of_simple_write(txn: &Txn) -> Option<u64> {
    let TxnBody::One(step) = txn.body() else { return None };
    // A *fence* is the check of a czxid by which the holder of a lock guards its writes.
    let fence = match txn.guards() {
        [] => None,
        [Guard { path, check: Check::Czxid(czxid) }] => Some((path, czxid)),
        _ => return None,
    };
    // `kind` is an arbitrary tag of the operation, and `number` its mode or expected version.
    // `given` returns `None` for ZooKeeper's null data.
    let (kind, path, data, number) = match &step.op {
        Op::Create { path, data, mode, acl: None }
            if mode.lifetime() == Lifetime::Unlimited && mode.lease().is_none() =>
        {
            (1, path.as_str(), step.given(data), Some(mode_code(*mode).into()))
        }
        Op::Set { path, data, version } => (2, path.as_str(), step.given(data), *version),
        Op::Delete { path, version } => (3, path.as_str(), None, *version),
        Op::Put { path, data } => (4, path.as_str(), Some(data), None),
        Op::DeleteIfPresent { path } => (5, path.as_str(), None, None),
        _ => return None,
    };

    let mut hash = Hash::new(Kind::SimpleWrite);
    hash.word(kind);
    hash.bytes(path.as_bytes());
    hash.word(number.is_some().into());
    hash.word(number.unwrap_or(0));
    if let Some(data) = data {
        hash.bytes(data);
    }
    if let Some((path, czxid)) = fence {
        // No length of data has this value, so a fence cannot be taken for data.
        hash.word(u64::MAX);
        hash.bytes(path.as_str().as_bytes());
        hash.word(czxid.as_u64());
    }
    Some(hash.end())
}

pub(super) fn of_reply(seq: u64, reply: &Reply, fingerprint: Option<Fingerprint>) -> u64 {
    let mut hash = Hash::new(Kind::Reply);
    // Releases before 0.8 do not hash this field, and never see a reply that has it.
    if let Some(Fingerprint(fingerprint)) = fingerprint {
        hash.word(fingerprint.get());
    }
    hash.word(seq);
    hash.word(reply.zxid.as_u64());
    // The usual replies are hashed without the allocation that encoding them would take. The first
    // word is a tag.
    match &reply.result {
        Ok(Outcome::Set { stat }) => {
            hash.word(1);
            hash.stat(stat);
        }
        Ok(Outcome::Created { path, stat }) => {
            hash.word(2);
            hash.bytes(path.as_str().as_bytes());
            hash.stat(stat);
        }
        _ => {
            hash.word(3);
            hash.bytes(&reply_to_bytes(reply));
        }
    }
    hash.end()
}

/// Hashes a change. `path` is the hash of its path. `before` has the hashes of the previous znode
/// and of its data, or 0 for a part that the change has not replaced. The new value is covered by
/// the tree or by a later change.
pub(super) fn of_change(path: u64, before: [u64; 2], change: &Change) -> u64 {
    let mut hash = Hash::new(Kind::Change);
    let kind = match change.kind {
        Some(EventKind::Created) => 1,
        Some(EventKind::DataChanged) => 2,
        Some(EventKind::Deleted) => 3,
        Some(EventKind::AclChanged) => 4,
        // A change of a quota has no event.
        None => 5,
    };
    // For a creation or a deletion, this is the previous state of the parent.
    let Parent { listing, since_us } = change.parent;
    for word in [
        change.zxid.as_u64(),
        kind,
        path,
        before[0],
        before[1],
        change.children,
        listing.pzxid.as_u64(),
        listing.cversion,
        listing.next_sequence,
        since_us,
    ] {
        hash.word(word);
    }
    if let Some(metered) = &change.metered {
        hash.metered(metered);
    }
    hash.end()
}

/// A domain separator for each kind of item.
#[derive(Clone, Copy)]
enum Kind {
    Head = 1,
    Path,
    Data,
    Znode,
    Quota,
    Session,
    Reply,
    Change,
    Lease,
    Mark,
    Acl,
    Identities,
    SimpleWrite,
    EncodedTxn,
}

/// A word-at-a-time hash. Each step is reversible, so items of equal length that differ in one word
/// have different hashes.
struct Hash(u64);

impl Hash {
    fn new(kind: Kind) -> Self {
        let mut hash = Self(0);
        hash.word(kind as u64);
        hash
    }

    fn word(&mut self, word: u64) {
        // The rotation brings the well-mixed high bits down. The 1 keeps words of 0 from leaving a
        // state of 0 unchanged.
        self.0 = (self.0.rotate_left(29) ^ word).wrapping_mul(MULTIPLIER).wrapping_add(1);
    }

    /// Hashes bytes. Long inputs use four lanes, which the CPU can process in parallel.
    fn bytes(&mut self, bytes: &[u8]) {
        self.word(bytes.len() as u64);
        // A block has one word of 8 bytes for each lane.
        let mut blocks = bytes.chunks_exact(32);
        if bytes.len() >= 32 {
            let mut lanes = [1, 2, 3, 4].map(Self);
            for block in blocks.by_ref() {
                for (lane, chunk) in lanes.iter_mut().zip(block.chunks_exact(8)) {
                    lane.word(word_of(chunk));
                }
            }
            for lane in lanes {
                self.word(lane.0);
            }
        }
        for chunk in blocks.remainder().chunks(8) {
            self.word(word_of(chunk));
        }
    }

    fn stat(&mut self, stat: &Stat) {
        let owner = stat.owner.map_or(0, LeaseId::as_u64);
        for word in [stat.czxid.as_u64(), stat.mzxid.as_u64(), stat.pzxid.as_u64()] {
            self.word(word);
        }
        for word in
            [stat.ctime_ms, stat.mtime_ms, stat.version, stat.cversion, stat.aversion, owner]
        {
            self.word(word);
        }
        self.lifetime(stat.lifetime);
        // `u64::MAX` is never a real data length.
        self.word(if stat.null { u64::MAX } else { stat.data_length });
        self.word(stat.children);
        self.transience(stat.is_transient);
    }

    /// Hashes whether a znode is a transient container. Releases before 0.8 do not hash this flag,
    /// and never see a znode that has it.
    fn transience(&mut self, is_transient: bool) {
        if is_transient {
            self.word(1);
        }
    }

    /// Hashes a quota and its usage.
    fn metered(&mut self, metered: &Metered) {
        let quota = &metered.quota;
        for bound in [quota.nodes_hard, quota.bytes_hard, quota.nodes_soft, quota.bytes_soft] {
            self.word(bound.is_some().into());
            self.word(bound.unwrap_or(0));
        }
        self.word(metered.usage.nodes);
        self.word(metered.usage.bytes);
    }

    fn lifetime(&mut self, lifetime: Lifetime) {
        let (kind, ttl_ms) = match lifetime {
            Lifetime::Unlimited => (0, 0),
            Lifetime::Container => (1, 0),
            Lifetime::Ttl(ttl) => (2, ttl.as_millis() as u64),
        };
        self.word(kind);
        self.word(ttl_ms);
    }

    /// Finalizes the hash, mixing all bits with the last step of SplitMix64.
    fn end(self) -> u64 {
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

/// Reads up to eight bytes as a word. Zero padding is safe because the length is hashed first.
fn word_of(chunk: &[u8]) -> u64 {
    match chunk.try_into() {
        Ok(whole) => u64::from_le_bytes(whole),
        Err(_) => chunk.iter().rfold(0, |word, &byte| word << 8 | u64::from(byte)),
    }
}

/// 2^64 divided by the golden ratio. It is odd, so that the multiplication is reversible.
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// The previous hash of a znode, or of its data, in a change that has not replaced it.
pub(super) const NOT_REPLACED: u64 = 0;
