//! Identifiers for members, clusters, stores, sessions and transactions.
//!
//! Each identifier is a distinct type that is validated on construction. None of them allocates.

use std::{borrow::Cow, fmt, num::NonZeroU64};

use sha2::{Digest, Sha256};

use crate::base::collections::{Key, NumericKey};

/// The id of a cluster member, from 1 to 2^62 - 1.
///
/// The id of a removed member is never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(NonZeroU64);

impl NumericKey for NodeId {
    fn number(&self) -> u64 {
        self.as_u64()
    }
}

impl NodeId {
    /// Creates an id, or returns `None` if `id` is 0 or at least 2^62.
    ///
    /// ```
    /// use quorate::NodeId;
    /// assert!(NodeId::new(0).is_none());
    /// assert_eq!(NodeId::new(3).map(NodeId::as_u64), Some(3));
    /// ```
    pub const fn new(id: u64) -> Option<Self> {
        // Peers reject every number from 2^62 on, because raft-rs can panic on large numbers
        // (docs/design/raft.md).
        if id >= 1 << 62 {
            return None;
        }
        match NonZeroU64::new(id) {
            Some(id) => Some(Self(id)),
            None => None,
        }
    }

    /// Returns the id as an integer.
    pub const fn as_u64(self) -> u64 {
        self.0.get()
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

/// The id of the cluster that a member, a frame or a file belongs to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId([u8; 16]);

impl ClusterId {
    /// Derives a cluster id from a name. The same name always yields the same id.
    ///
    /// ```
    /// use quorate::ClusterId;
    /// assert_eq!(ClusterId::named("orders"), ClusterId::named("orders"));
    /// assert_ne!(ClusterId::named("orders"), ClusterId::named("billing"));
    /// ```
    pub fn named(name: &str) -> Self {
        let hash = Sha256::digest(name.as_bytes());
        let mut id = [0; 16];
        id.copy_from_slice(&hash[..16]);
        Self(id)
    }

    /// Creates an id from its bytes.
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Returns the bytes of the id, as encoded in frames and files.
    pub const fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_hex(f, &self.0)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// The id of a store (a member's data directory).
///
/// It is generated at random when the store is created, so a replacement store has a different id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoreId([u8; 16]);

impl Key for StoreId {
    type Repr = (u64, u64);

    fn repr(&self) -> Cow<'_, (u64, u64)> {
        let number = u128::from_be_bytes(self.0);
        Cow::Owned(((number >> 64) as u64, number as u64))
    }
}

impl StoreId {
    /// Creates an id from its bytes.
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Returns the bytes of the id, as encoded in frames and files.
    pub const fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }
}

impl fmt::Display for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_hex(f, &self.0)
    }
}

impl fmt::Debug for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// The id of one boot of a store, that is, one time that it was opened.
///
/// The counter is persisted before the member sends any message. If a store is rolled back to an
/// older disk image, its peers see either a lower counter than before, or a known counter with a
/// different nonce.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub struct Boot {
    /// The number of times that the store has been opened, including this boot.
    pub counter: u64,
    /// A random number generated for this boot. It must differ from that of every earlier boot.
    pub nonce: u64,
}

/// The identity of a running member: its store and the current boot of that store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub struct Incarnation {
    /// The id of the data directory.
    pub store: StoreId,
    /// The current boot of the store.
    pub boot: Boot,
}

/// The id of a session, from 1 to 2^56 - 1.
///
/// The high byte is left free because a session's id is reported as the `ephemeralOwner` of a
/// znode, in whose high byte ZooKeeper marks container and TTL znodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionId(NonZeroU64);

impl NumericKey for SessionId {
    fn number(&self) -> u64 {
        self.as_u64()
    }
}

impl SessionId {
    /// Creates an id, or returns `None` if `id` is 0 or at least 2^56.
    pub const fn new(id: u64) -> Option<Self> {
        if id >= 1 << 56 {
            return None;
        }
        match NonZeroU64::new(id) {
            Some(id) => Some(Self(id)),
            None => None,
        }
    }

    /// Returns the id as an integer.
    pub const fn as_u64(self) -> u64 {
        self.0.get()
    }
}

impl SessionId {
    /// Returns the id of the session's own lease, which has the same numeric value.
    pub const fn lease(self) -> LeaseId {
        LeaseId(self.0)
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#x}", self.0)
    }
}

impl fmt::Debug for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s{:#x}", self.0)
    }
}

/// The id of a lease, which owns ephemeral znodes, from 1 to 2^56 - 1.
///
/// Every session is itself a lease with the same numeric id, and can be granted additional leases.
/// Ids are unique across sessions and additional leases.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(NonZeroU64);

impl NumericKey for LeaseId {
    fn number(&self) -> u64 {
        self.as_u64()
    }
}

impl NumericKey for Option<LeaseId> {
    fn number(&self) -> u64 {
        self.map_or(0, LeaseId::as_u64)
    }
}

impl LeaseId {
    /// Creates an id, or returns `None` if `id` is 0 or at least 2^56.
    ///
    /// ```
    /// use quorate::tree::{LeaseId, SessionId};
    /// let session = SessionId::new(7).expect("not 0");
    /// assert_eq!(LeaseId::new(7), Some(session.lease()));
    /// ```
    pub const fn new(id: u64) -> Option<Self> {
        match SessionId::new(id) {
            Some(id) => Some(id.lease()),
            None => None,
        }
    }

    /// Returns the id as an integer.
    pub const fn as_u64(self) -> u64 {
        self.0.get()
    }

    /// Returns the session id with the same value. Only meaningful for a session's own lease.
    pub(crate) const fn session(self) -> SessionId {
        SessionId(self.0)
    }
}

impl From<SessionId> for LeaseId {
    fn from(session: SessionId) -> Self {
        session.lease()
    }
}

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#x}", self.0)
    }
}

impl fmt::Debug for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "l{:#x}", self.0)
    }
}

/// The id of a committed transaction that changed the tree, or the set of sessions and leases.
///
/// Zxids come from one cluster-wide counter that increases by 1 for each such transaction. Failed
/// operations, keep-alives and clock advances do not increase it. A zxid is also the fencing token
/// of anything that its transaction created. A restore or rescue adds the Unix time in
/// microseconds to the counter, which is about 2^51. Store zxids as 64-bit integers, because
/// floating-point numbers would lose their last digits after a few restores.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Zxid(u64);

impl NumericKey for Zxid {
    fn number(&self) -> u64 {
        self.as_u64()
    }
}

impl Zxid {
    /// The zxid before the first transaction.
    pub const ZERO: Self = Self(0);

    /// Creates a zxid from an integer.
    pub const fn new(zxid: u64) -> Self {
        Self(zxid)
    }

    /// Returns the zxid as an integer.
    pub const fn as_u64(self) -> u64 {
        self.0
    }

    pub(crate) const fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// Returns the previous zxid, or zero for zero.
    pub(crate) const fn before(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

impl fmt::Display for Zxid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Debug for Zxid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "z{}", self.0)
    }
}

/// The random id of a cluster's transaction history.
///
/// A cluster gets a new lineage whenever it is bootstrapped, including from a backup. Zxids of
/// different lineages are not comparable. If you keep a zxid beyond the lifetime of a node in order
/// to [resume a watch](crate::tree::Watch), store its lineage with it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Lineage([u8; 16]);

impl Lineage {
    /// The lineage of a member that has not yet applied any entry from a leader.
    pub const NONE: Self = Self([0; 16]);

    /// The number of predecessors that a cluster remembers. A predecessor is the lineage of a
    /// cluster that this one has replaced, as in a restore.
    pub(crate) const PREDECESSORS_MAX: usize = 64;

    /// The first half of a lineage that records an import.
    const IMPORT_PREFIX: &[u8; 8] = b"ZKimport";

    /// Creates a lineage from its bytes.
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Returns the bytes of the lineage, for storing alongside a zxid.
    pub const fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }

    /// Parses the output of `Display`.
    #[cfg(feature = "tcp")]
    pub(crate) fn from_hex(text: &str) -> Option<Self> {
        let is_hex = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !is_hex {
            return None;
        }
        let number = u128::from_str_radix(text, 16).ok()?;
        Some(Self(number.to_be_bytes()))
    }

    /// Derives the lineage from the first store that the cluster's log pins. That store's id is
    /// random, so it can identify the cluster's history.
    pub(crate) const fn of(first: StoreId) -> Self {
        Self(first.0)
    }

    /// Returns the predecessor of a cluster that was imported from ZooKeeper, whose last
    /// transaction was `zxid` (docs/design/zookeeper.md, "Importing from a server that lags").
    #[cfg(feature = "zookeeper")]
    pub(crate) fn of_import(zxid: Zxid) -> Self {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(Self::IMPORT_PREFIX);
        bytes[8..].copy_from_slice(&zxid.as_u64().to_be_bytes());
        Self(bytes)
    }

    /// Returns ZooKeeper's last transaction, if the oldest of `predecessors` records an import.
    pub(crate) fn imported_zxid(predecessors: &[Self]) -> Option<Zxid> {
        let rest = predecessors.last()?.0.strip_prefix(Self::IMPORT_PREFIX)?;
        Some(Zxid::new(u64::from_be_bytes(rest.try_into().ok()?)))
    }

    /// Encodes a list of predecessors.
    pub(crate) fn encode_list(lineages: &[Self]) -> Vec<u8> {
        lineages.iter().flat_map(|lineage| lineage.0).collect()
    }

    /// Decodes a list of predecessors, of 16 bytes each. Returns `None` if it is malformed or too
    /// long, or if it has `NONE`, which is the lineage of no cluster.
    pub(crate) fn decode_list(bytes: &[u8]) -> Option<Vec<Self>> {
        if bytes.len() > Self::PREDECESSORS_MAX * 16 {
            return None;
        }
        let decode =
            |bytes: &[u8]| bytes.try_into().ok().map(Self).filter(|&lineage| lineage != Self::NONE);
        bytes.chunks(16).map(decode).collect()
    }
}

impl fmt::Display for Lineage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_hex(f, &self.0)
    }
}

impl fmt::Debug for Lineage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

/// A client's 128-bit session secret.
///
/// The secret identifies the request that creates the session, and authorizes attaching the session
/// to another member. Only its SHA-256 hash is written to the log and to disk, and the `Debug`
/// output is redacted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Secret {
    bytes: [u8; 16],
    is_attachable: bool,
}

impl Secret {
    /// Creates a secret from bytes, which must come from a secure random source.
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self { bytes, is_attachable: true }
    }

    /// Creates the secret of a session that no client can attach. It has a hash that no secret
    /// [from bytes](Self::from_bytes) has, so `bytes` need only be unique, and may be guessed.
    pub(crate) const fn unattachable(bytes: [u8; 16]) -> Self {
        Self { bytes, is_attachable: false }
    }

    /// Returns the bytes of the secret, for handing to the client that owns it.
    pub const fn to_bytes(self) -> [u8; 16] {
        self.bytes
    }

    pub(crate) fn hash(&self) -> SecretHash {
        let suffix: &[u8] = if self.is_attachable { b"" } else { b"unattachable" };
        SecretHash(Sha256::new().chain_update(self.bytes).chain_update(suffix).finalize().into())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// The SHA-256 hash of a [`Secret`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SecretHash(pub(crate) [u8; 32]);

impl fmt::Debug for SecretHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretHash(..)")
    }
}

/// The id of a command that has no session sequence number: the member and boot that submitted it,
/// and a counter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Origin {
    pub(crate) node: NodeId,
    pub(crate) boot_nonce: u64,
    pub(crate) counter: u64,
}

fn write_hex(f: &mut fmt::Formatter<'_>, bytes: &[u8]) -> fmt::Result {
    bytes.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
}
