//! The in-memory representation of a znode.
//!
//! The attributes have the names and the meanings of the fields of a `Stat`.
//!
//! A [`Znode`] dereferences to its [`Value`], and that to its [`Attributes`].

use std::{fmt, ops::Deref, sync::Arc, time::Duration};

use bytes::Bytes;
use triomphe::ThinArc;

use crate::{
    base::{
        id::{LeaseId, Zxid},
        mutant::Mutant,
        op::{Identities, Lifetime, NameBounds, OpError, Stat},
        path::Path,
        time::as_micros,
    },
    core::namespace::{access::StoredAcl, history::Parent, names::Names, rules::Rules},
};

/// A znode. Cloning is O(1).
#[derive(Clone, Default)]
pub(super) struct Znode {
    /// Never modified in place, because it is shared with the history.
    pub(super) value: Value,
    /// `None` until the znode's children change. Most znodes never have any.
    family: Option<triomphe::Arc<Family>>,
}

/// The children of a znode and their metadata.
#[derive(Clone)]
struct Family {
    listing: Listing,
    names: Names,
}

/// A znode's path, data and attributes, in a single allocation. These account for most of a
/// member's memory.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Value(ThinArc<Header, u8>);

/// The part of a [`Value`] that has a fixed size.
#[derive(Clone, PartialEq, Eq, Default)]
struct Header {
    attributes: Attributes,
    /// The length of the path. The path comes first in the value's bytes, then the data.
    path_bytes: u16,
    /// Whether the data is null, which only ZooKeeper clients tell from empty data.
    null: bool,
}

/// The metadata of a znode that does not depend on its children.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Attributes {
    pub(super) czxid: Zxid,
    pub(super) mzxid: Zxid,
    pub(super) ctime_ms: u64,
    pub(super) mtime_ms: u64,
    pub(super) version: u64,
    /// The lease of an ephemeral znode. Invariant: it exists, and lists this znode.
    pub(super) owner: Option<LeaseId>,
    /// Rarely used attributes. Invariant: `None` if they all have their default values.
    pub(super) special: Option<Arc<Special>>,
}

/// The metadata of a znode's list of children.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Listing {
    pub(super) pzxid: Zxid,
    pub(super) cversion: u64,
    /// The number of the next sequential child. It never decreases.
    pub(super) next_sequence: u64,
}

/// Attributes that few znodes have.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Special {
    pub(super) acl: Option<StoredAcl>,
    /// The number of changes to the ACL.
    pub(super) aversion: u64,
    pub(super) lifetime: Lifetime,
    /// The start of the lifetime on the replicated clock: for a container, the deletion of its last
    /// child; otherwise the last change to the data. A transient container starts with 0.
    pub(super) since_us: u64,
    /// Whether the znode is a *transient* container: one that a recipe has created, and that may be
    /// removed before its grace period ends (docs/design/tree.md, "The parents of a lock").
    /// Invariant: only a container has this flag.
    pub(super) is_transient: bool,
}

impl Special {
    /// Returns `None` if all attributes have their default values.
    pub(super) fn new(
        acl: Option<StoredAcl>,
        aversion: u64,
        lifetime: Lifetime,
        since_us: u64,
    ) -> Option<Self> {
        let since_us = if lifetime == Lifetime::Unlimited { 0 } else { since_us };
        let special = Self { acl, aversion, lifetime, since_us, is_transient: false };
        (special != Self::default()).then_some(special)
    }

    /// Like [`new`](Self::new), with the attributes that `stat` has.
    pub(super) fn of_stat(acl: Option<StoredAcl>, stat: &Stat, since_us: u64) -> Option<Self> {
        let special = Self::new(acl, stat.aversion, stat.lifetime, since_us)?;
        Some(Self { is_transient: stat.is_transient, ..special })
    }
}

impl Znode {
    /// Creates a znode without children.
    pub(super) fn new(value: Value, listing: Listing) -> Self {
        let mut znode = Self { value, family: None };
        // The usual listing is implied, and needs no allocation.
        if znode.listing() != listing {
            *znode.listing_mut() = listing;
        }
        znode
    }

    /// Fails if `expected` is given, and is not the version of the data.
    pub(super) fn check_version(
        &self,
        path: &Path,
        expected: Option<u64>,
        who: &Identities,
    ) -> Result<(), OpError> {
        match expected {
            Some(expected) if expected != self.version && !Mutant::VersionIgnored.active() => {
                Err(OpError::BadVersion {
                    path: path.clone(),
                    expected,
                    actual: self.if_readable(self.version, who),
                })
            }
            _ => Ok(()),
        }
    }

    /// Adds the name of a child.
    pub(super) fn add_child(&mut self, name: &str) {
        self.family_mut().names.insert(name);
    }

    /// Replaces the names of all children.
    pub(super) fn set_children(&mut self, names: Names) {
        self.family_mut().names = names;
    }

    /// Removes the name of a child.
    pub(super) fn remove_child(&mut self, name: &str) {
        self.family_mut().names.remove(name);
    }

    /// Records in the metadata that the transaction `at` has created or deleted a child.
    pub(super) fn children_changed(&mut self, at: Stamp) {
        let listing = self.listing_mut();
        listing.cversion += 1;
        listing.pzxid = at.zxid;
    }

    pub(super) fn listing_mut(&mut self) -> &mut Listing {
        &mut self.family_mut().listing
    }

    /// Returns the family, which is first created, or copied if a clone of the tree shares it.
    fn family_mut(&mut self) -> &mut Family {
        let listing = self.listing();
        let family = || triomphe::Arc::new(Family { listing, names: Names::default() });
        triomphe::Arc::make_mut(self.family.get_or_insert_with(family))
    }

    /// Returns the value that the znode has after its data is set.
    pub(super) fn replaced(
        &self,
        path: &str,
        data: Option<&[u8]>,
        write: DataWrite,
        at: Stamp,
    ) -> Value {
        let old = &self.value;
        let mut attributes = Attributes {
            mzxid: at.zxid,
            mtime_ms: at.wall_ms,
            version: old.version + 1,
            ..Attributes::clone(old)
        };
        let has_ttl = matches!(attributes.lifetime(), Lifetime::Ttl(_));
        if has_ttl && !Mutant::RewriteForgotten.active() {
            attributes.restart_lifetime(at.clock_us);
        }
        let is_container = attributes.lifetime() == Lifetime::Container;
        match write {
            // A put asks for a znode that stays, but an empty container would be deleted.
            DataWrite::Put if is_container && !Mutant::PutKeepsContainer.active() => {
                attributes.set_lifetime(Lifetime::Unlimited, 0);
            }
            DataWrite::SetAndKeep if old.is_transient() => {
                attributes.set_lifetime(Lifetime::Unlimited, 0);
            }
            DataWrite::Lasting => attributes.set_lifetime(Lifetime::Unlimited, 0),
            DataWrite::PutWithTtl(ttl) => attributes.set_lifetime(Lifetime::Ttl(ttl), at.clock_us),
            DataWrite::Set | DataWrite::SetAndKeep | DataWrite::Put => {}
        }
        Value::new(path, attributes, data)
    }

    /// Restarts the lifetime at `clock_us`.
    pub(super) fn restart_lifetime(&mut self, clock_us: u64) {
        self.value = self.value.with(|attributes| attributes.restart_lifetime(clock_us));
    }

    /// Returns the fields that creating or deleting a child changes.
    pub(super) fn as_parent(&self) -> Parent {
        Parent { listing: self.listing(), since_us: self.since_us() }
    }

    /// Returns the time at which the znode's TTL or grace period ends, if one is running. The
    /// cluster reaps the znode after that time and a safety margin, because the replicated clock
    /// may lag. A znode with children is never reaped.
    pub(super) fn lifetime_end(&self, grace_us: u64) -> Option<u64> {
        let special = self.special.as_ref()?;
        if self.children() > 0 {
            return None;
        }
        let after_us = match special.lifetime {
            Lifetime::Unlimited => return None,
            // As in ZooKeeper, a container that never had a child is not reaped.
            Lifetime::Container if self.listing().cversion == 0 => return None,
            Lifetime::Container => grace_us,
            Lifetime::Ttl(ttl) => as_micros(ttl),
        };
        Some(special.since_us.saturating_add(after_us))
    }

    pub(super) fn stat(&self) -> Stat {
        self.value.stat(self.listing(), self.children())
    }

    pub(super) fn listing(&self) -> Listing {
        let unchanged = || Listing { pzxid: self.czxid, ..Listing::default() };
        self.family.as_ref().map_or_else(unchanged, |family| family.listing)
    }

    pub(super) fn children(&self) -> u64 {
        self.names().map_or(0, |names| names.len() as u64)
    }

    /// Returns the names of the children, or `None` if the znode never had any.
    pub(super) fn names(&self) -> Option<&Names> {
        self.family.as_ref().map(|family| &family.names)
    }

    /// Returns the names of the children within `bounds`, in order.
    pub(super) fn names_in<'a>(&'a self, bounds: NameBounds<'a>) -> NamesIn<'a> {
        let names = self.names().into_iter().flat_map(move |names| names.from(bounds.lower()));
        Box::new(names.take_while(move |name| bounds.contains(name)))
    }
}

/// An iterator over names of children.
pub(super) type NamesIn<'a> = Box<dyn Iterator<Item = &'a str> + 'a>;

impl Deref for Znode {
    type Target = Value;

    fn deref(&self) -> &Value {
        &self.value
    }
}

impl Value {
    /// Creates a value by copying the path and the data. `None` is null data.
    pub(super) fn new(path: &str, attributes: Attributes, data: Option<&[u8]>) -> Self {
        let null = data.is_none();
        let path_bytes = u16::try_from(path.len()).expect("a path has at most 65,535 bytes");
        let data = data.unwrap_or_default();
        let header = Header { attributes, path_bytes, null };
        // Concatenating on the stack saves most values a second allocation.
        let mut buffer = [0; STACK_BYTES];
        let length = path.len() + data.len();
        if let Some(bytes) = buffer.get_mut(..length) {
            let (front, back) = bytes.split_at_mut(path.len());
            front.copy_from_slice(path.as_bytes());
            back.copy_from_slice(data);
            return Self(ThinArc::from_header_and_slice(header, bytes));
        }
        let bytes = [path.as_bytes(), data].concat();
        Self(ThinArc::from_header_and_slice(header, &bytes))
    }

    /// Returns a copy with modified attributes.
    pub(super) fn with(&self, change: impl FnOnce(&mut Attributes)) -> Self {
        let mut header = self.header().clone();
        change(&mut header.attributes);
        Self(ThinArc::from_header_and_slice(header, &self.0.slice))
    }

    pub(super) fn path(&self) -> &str {
        std::str::from_utf8(self.path_bytes()).expect("the path was valid UTF-8 when it was stored")
    }

    pub(super) fn path_bytes(&self) -> &[u8] {
        &self.0.slice[..self.header().path_bytes.into()]
    }

    /// Prefetches up to 32 cache lines of the value by reading a byte of each. The hardware
    /// prefetcher handles the rest. The result is meaningless, and only keeps the reads from being
    /// optimized away.
    pub(super) fn look_ahead(&self) -> u64 {
        let bytes = &self.0.slice[..self.0.slice.len().min(32 * CACHE_LINE_BYTES)];
        let last = bytes.last().copied().unwrap_or(0);
        let lines = bytes.chunks(CACHE_LINE_BYTES).fold(last, |all, line| all ^ line[0]);
        self.prefetch_ref_count() ^ u64::from(lines)
    }

    /// Prefetches the reference count, which is all that dropping a shared value touches.
    pub(super) fn prefetch_ref_count(&self) -> u64 {
        ThinArc::strong_count(&self.0) as u64
    }

    /// Returns the data. Null data is empty.
    pub(super) fn data(&self) -> &[u8] {
        &self.0.slice[self.header().path_bytes.into()..]
    }

    /// Returns the data, or `None` if it is null.
    pub(super) fn payload(&self) -> Option<&[u8]> {
        (!self.header().null).then(|| self.data())
    }

    /// Returns the [`data`](Self::data) as `Bytes`. Small data is copied, because sharing it would
    /// keep a larger path and header alive.
    pub(super) fn shared_data(&self) -> Bytes {
        let data = self.data();
        match data.len() {
            0 => Bytes::new(),
            bytes if bytes <= self.path_bytes().len() + size_of::<Header>() => {
                Bytes::copy_from_slice(data)
            }
            _ => Bytes::from_owner(Payload(self.clone())),
        }
    }

    /// Returns the stat of a znode with this value and the given children.
    pub(super) fn stat(&self, listing: Listing, children: u64) -> Stat {
        Stat {
            czxid: self.czxid,
            mzxid: self.mzxid,
            pzxid: listing.pzxid,
            ctime_ms: self.ctime_ms,
            mtime_ms: self.mtime_ms,
            version: self.version,
            cversion: listing.cversion,
            aversion: self.aversion(),
            owner: self.owner,
            lifetime: self.lifetime(),
            data_length: self.data().len() as u64,
            null: self.header().null,
            children,
            is_transient: self.is_transient(),
        }
    }

    fn header(&self) -> &Header {
        &self.0.header.header
    }
}

impl Default for Value {
    fn default() -> Self {
        Self::new("", Attributes::default(), None)
    }
}

impl Deref for Value {
    type Target = Attributes;

    fn deref(&self) -> &Attributes {
        &self.header().attributes
    }
}

impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path();
        let bytes = self.payload().map(<[u8]>::len);
        write!(f, "Value({path}, {bytes:?} bytes, {:?})", self.header().attributes)
    }
}

/// An adapter that lets `Bytes` share a value's data.
struct Payload(Value);

impl AsRef<[u8]> for Payload {
    fn as_ref(&self) -> &[u8] {
        self.0.data()
    }
}

impl Attributes {
    pub(super) fn lifetime(&self) -> Lifetime {
        self.special.as_ref().map_or(Lifetime::Unlimited, |special| special.lifetime)
    }

    pub(super) fn is_transient(&self) -> bool {
        self.special.as_ref().is_some_and(|special| special.is_transient)
    }

    /// Returns whether this container has no grace period, and is removed with its last child.
    pub(super) fn skips_grace(&self, rules: Rules) -> bool {
        rules.removes_promptly && self.is_untouched_transient()
    }

    /// Returns whether this is a transient container whose grace period has never started. With
    /// prompt removal, starting it makes the container an ordinary one.
    pub(super) fn is_untouched_transient(&self) -> bool {
        self.is_transient() && self.since_us() == 0
    }

    /// Returns the number of changes to the ACL.
    pub(super) fn aversion(&self) -> u64 {
        self.special.as_ref().map_or(0, |special| special.aversion)
    }

    /// Returns the start of the lifetime, or 0 if the lifetime is unlimited.
    pub(super) fn since_us(&self) -> u64 {
        self.special.as_ref().map_or(0, |special| special.since_us)
    }

    /// Restarts the lifetime at `clock_us`.
    pub(super) fn restart_lifetime(&mut self, clock_us: u64) {
        if let Some(special) = self.special.as_mut() {
            Arc::make_mut(special).since_us = clock_us;
        }
    }

    /// Replaces the lifetime, keeping the ACL and its version. The znode is then not transient.
    fn set_lifetime(&mut self, lifetime: Lifetime, since_us: u64) {
        let special = Special::new(self.stored_acl().cloned(), self.aversion(), lifetime, since_us);
        self.special = special.map(Arc::new);
    }
}

/// The operation that replaces the data of a znode.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DataWrite {
    /// Keeps the lifetime.
    Set,
    /// Makes a transient container persistent.
    SetAndKeep,
    /// Makes any container persistent.
    Put,
    /// Makes a container or a TTL znode persistent, and is refused for an ephemeral one.
    Lasting,
    /// Gives the znode this TTL.
    PutWithTtl(Duration),
}

/// The zxid and times of a transaction, and the rules under which it is applied.
#[derive(Clone, Copy)]
pub(super) struct Stamp {
    pub(super) zxid: Zxid,
    pub(super) wall_ms: u64,
    pub(super) clock_us: u64,
    pub(super) rules: Rules,
}

/// Copies `data` into its own allocation, so that it does not keep a larger buffer alive. Empty
/// data does not allocate.
pub(super) fn copy_bytes(data: &[u8]) -> Bytes {
    if data.is_empty() {
        return Bytes::new();
    }
    Bytes::copy_from_slice(data)
}

/// The size up to which a value's path and data are concatenated on the stack.
const STACK_BYTES: usize = 512;
const CACHE_LINE_BYTES: usize = 64;
