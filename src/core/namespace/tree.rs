//! The tree of znodes.
//!
//! A persistent hash table maps full paths to znodes, and each znode holds the sorted names of its
//! children. The table is never iterated: traversals go from a znode to its children, in byte
//! order.
//!
//! Each change subtracts the old hashes of a znode from `sum`, the tree's part of the state digest,
//! and adds the new ones. It also yields a [`Change`], for watches and for undoing it.
//!
//! Invariants:
//! - `schedules` has the path of each znode whose data is the marker of a schedule, and no other.
//! - The root exists. Every other znode's parent exists, is not ephemeral, and lists it.
//! - An operation that fails has changed nothing.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use crate::{
    base::{
        config::Parameters,
        cost::{self, Unit},
        id::LeaseId,
        mutant::Mutant,
        op::{
            Acl, EventKind, Identities, Lifetime, LimitName, OpError, Outcome, Rights, Usage,
            reserved,
        },
        path::{self, Path, PathPrefix, last_slash},
    },
    core::namespace::{
        access::special_of,
        deadlines::Deadlines,
        digest::{self, Sum},
        history::{Change, Parent},
        numbering::Numbering,
        quota::{self, Metered},
        table::{Batch, Table},
        walk::Walk,
        weight::Weight,
        znode::{Attributes, DataWrite, Listing, Stamp, Value, Znode},
    },
};

/// All znodes. Cloning is O(1).
#[derive(Clone)]
pub(super) struct Tree {
    nodes: Table,
    /// The znodes that the cluster will reap.
    pub(super) deadlines: Deadlines,
    /// The paths of the schedules, which are recipes that run jobs at set times. The members copy
    /// their progress to the anchor, and find them here without a walk.
    pub(super) schedules: OrdSet<Arc<str>>,
    /// Quotas by the path of the subtree's root.
    pub(super) quotas: OrdMap<Arc<str>, Metered>,
    /// Whether hard quotas are treated as soft.
    pub(super) quotas_only_warn: bool,
    /// The digest of all znodes and quotas.
    pub(super) sum: Sum,
    /// The total size of all paths and data, and the number of ephemeral znodes.
    pub(super) weight: Weight,
}

impl Tree {
    /// Creates a tree with only the root.
    pub(super) fn new(parameters: &Parameters) -> Self {
        let mut tree = Self::empty(parameters);
        let value = Value::new("/", Attributes::default(), Some(&[]));
        tree.place(Znode::new(value, Listing::default()));
        tree
    }

    /// Creates a tree without a root, for the decoder, which either adds one or fails.
    pub(super) fn empty(parameters: &Parameters) -> Self {
        Self {
            nodes: Table::new(),
            deadlines: Deadlines::new(parameters.container_grace_us),
            schedules: OrdSet::new(),
            quotas: OrdMap::new(),
            quotas_only_warn: parameters.quotas_only_warn != 0,
            sum: Sum::default(),
            weight: Weight::default(),
        }
    }

    /// Applies new limits. A new grace period also applies to containers that are already empty.
    pub(super) fn set_limits(&mut self, parameters: &Parameters) {
        self.quotas_only_warn = parameters.quotas_only_warn != 0;
        self.deadlines.set_grace(parameters.container_grace_us, |path| self.nodes.get(path));
    }

    /// Creates the rootless placeholder for a remote client.
    #[cfg(feature = "driver")]
    pub(super) fn absent() -> Self {
        Self {
            nodes: Table::new(),
            deadlines: Deadlines::new(0),
            schedules: OrdSet::new(),
            quotas: OrdMap::new(),
            quotas_only_warn: false,
            sum: Sum::default(),
            weight: Weight::default(),
        }
    }

    /// Inserts the root, or a znode that its parent already lists. Returns the hash of its path.
    pub(super) fn place(&mut self, znode: Znode) -> u64 {
        let hash = self.index(&znode);
        self.nodes.insert(znode);
        hash
    }

    /// Like [`place`](Self::place), but lookups miss the znode until [`fill`](Self::fill).
    pub(super) fn place_later(&mut self, batch: &mut Batch, znode: Znode) {
        self.index(&znode);
        self.nodes.collect(batch, znode);
    }

    /// Completes a tree whose znodes are all in `batch`.
    pub(super) fn fill(&mut self, batch: Batch) {
        self.nodes.fill(batch);
    }

    /// Adds a znode to the indexes and the totals. Returns the hash of its path.
    fn index(&mut self, znode: &Znode) -> u64 {
        let path = znode.path();
        if let Some(deadline) = self.deadlines.of(znode) {
            self.deadlines.insert(deadline, Arc::from(path));
        }
        if is_schedule(znode.data()) {
            self.schedules.insert(Arc::from(path));
        }
        let hash = digest::of_path(path);
        self.sum.add(digest::of_znode(hash, znode));
        self.sum.add(digest::of_data(hash, znode.payload()));
        self.weight.change(Some(&znode.value), None);
        hash
    }

    /// Creates a znode under an existing parent.
    pub(super) fn create(
        &mut self,
        new: &New<'_>,
        who: &Identities,
        at: Stamp,
    ) -> Result<(Outcome, Change), OpError> {
        let prefix = new.prefix;
        let parent_path = prefix.parent_str();
        // The root cannot be created. With a sequence number, however, `/` names a child of it.
        if new.numbering.is_none() && prefix.as_str() == "/" {
            return Err(OpError::Root);
        }
        let parent = self
            .get(parent_path)
            .ok_or_else(|| OpError::NoNode { path: valid_path(parent_path) })?;
        parent.require(parent_path, who, Rights::CREATE)?;
        if parent.owner.is_some() {
            return Err(OpError::NoChildrenForEphemerals { path: valid_path(parent_path) });
        }
        let (path, next_sequence) = self.path_of_new_child(prefix, new.numbering, parent)?;
        if self.get(path.as_str()).is_some() {
            return Err(OpError::NodeExists { path });
        }
        // These are the attributes that few znodes have: an ACL, a TTL or a container's lifetime.
        let special = special_of(parent, new, (&path, who), at)?;
        let usage = quota::znode_usage(new.data.map_or(0, <[u8]>::len));
        if !new.ignores_quotas {
            self.check_quotas(parent_path, usage, who)?;
        }

        let attributes = Attributes {
            czxid: if Mutant::TokenReused.active() { parent.czxid } else { at.zxid },
            mzxid: at.zxid,
            ctime_ms: at.wall_ms,
            mtime_ms: at.wall_ms,
            version: new.version,
            owner: new.owner,
            special,
        };
        let value = Value::new(path.as_str(), attributes, new.data);
        let change = Change {
            zxid: at.zxid,
            kind: Some(EventKind::Created),
            path: path.clone(),
            before: None,
            after: Some(value.clone()),
            listing: Listing { pzxid: at.zxid, ..Listing::default() },
            children: 0,
            parent: parent.as_parent(),
            metered: None,
            hash: 0,
        };
        let znode = Znode::new(value, change.listing);
        let stat = znode.stat();
        let hash = self.place(znode);
        self.update_usage(parent_path, usage, Usage::default());
        self.change(parent_path, |parent| {
            if new.takes_number {
                parent.listing_mut().next_sequence = next_sequence;
            }
            parent.add_child(path.name());
            parent.children_changed(at);
            // A ZooKeeper client may use the parent again without checking that it exists.
            if new.is_for_zookeeper && parent.skips_grace(at.rules) {
                parent.restart_lifetime(at.clock_us);
            }
        });
        Ok((Outcome::Created { path, stat }, change.with_hash(hash, [digest::NOT_REPLACED; 2])))
    }

    /// Sets a znode's data.
    pub(super) fn set(
        &mut self,
        path: Path,
        data: Option<&[u8]>,
        (write, version): (DataWrite, Option<u64>),
        who: &Identities,
        at: Stamp,
    ) -> Result<(Outcome, Change), OpError> {
        // Read everything before borrowing mutably: the CPU can overlap plain reads, but stalls at
        // each step of a copy-on-write path.
        let znode = self.existing(&path)?;
        znode.require(path.as_str(), who, Rights::WRITE)?;
        if write == DataWrite::Lasting && znode.owner.is_some() {
            return Err(OpError::Ephemeral { path });
        }
        znode.check_version(&path, version, who)?;
        let bytes = data.map_or(0, <[u8]>::len);
        let growth = bytes.saturating_sub(znode.data().len());
        self.check_quotas(path.as_str(), quota::data_usage(growth), who)?;
        let hash = digest::of_path(path.as_str());
        let data_hash = digest::of_data(hash, znode.payload());
        let listing = znode.listing();
        let children = znode.children();
        let after = znode.replaced(path.as_str(), data, write, at);
        let stat = after.stat(listing, children);
        let replace = |znode: &mut Znode| std::mem::replace(&mut znode.value, after.clone());
        let Some((before, znode_hash)) = self.change_hashed(path.as_str(), hash, replace) else {
            return Err(OpError::NoNode { path });
        };
        self.update_usage(
            path.as_str(),
            quota::data_usage(bytes),
            quota::data_usage(before.data().len()),
        );
        self.weight.change(Some(&after), Some(&before));
        if is_schedule(after.data()) {
            self.schedules.insert(Arc::clone(path.shared()));
        } else if is_schedule(before.data()) {
            self.schedules.remove(path.shared());
        }
        self.sum.remove(data_hash);
        self.sum.add(digest::of_data(hash, data));
        let change = Change {
            zxid: at.zxid,
            kind: Some(EventKind::DataChanged),
            path,
            before: Some(before),
            after: Some(after),
            listing,
            children,
            parent: Parent::default(),
            metered: None,
            hash: 0,
        };
        Ok((Outcome::Set { stat }, change.with_hash(hash, [znode_hash, data_hash])))
    }

    /// Deletes a childless znode and removes it from its parent's children. The caller has checked
    /// the permission, and `who` only limits the details of an error.
    pub(super) fn delete(
        &mut self,
        path: &Path,
        version: Option<u64>,
        who: &Identities,
        at: Stamp,
    ) -> Result<(Outcome, Change), OpError> {
        if path.is_root() {
            return Err(OpError::Root);
        }
        let znode = self.existing(path)?;
        znode.check_version(path, version, who)?;
        if znode.children() > 0 {
            // The error tells the number of children only to a client that may read the znode.
            let children = znode.if_readable(znode.children(), who);
            return Err(OpError::NotEmpty { path: path.clone(), children });
        }
        Ok((Outcome::Deleted, self.remove_leaf(Arc::clone(path.shared()), at)))
    }

    /// Deletes a subtree of at most `max` znodes, children first.
    pub(super) fn delete_tree(
        &mut self,
        path: &Path,
        max: u64,
        who: &Identities,
        at: Stamp,
    ) -> Result<Vec<Change>, OpError> {
        if path.is_root() {
            return Err(OpError::Root);
        }
        let top = self.existing(path)?;
        self.require_delete(path.as_str(), who)?;
        // The loop below checks the limit only for descendants.
        if max == 0 {
            return Err(OpError::Limit { limit: LimitName::SubtreeNodes, value: 1, max });
        }

        // Check the whole subtree before removing anything, so that a failure changes nothing.
        let mut paths = vec![Arc::clone(path.shared())];
        let mut walk = Walk::below(top);
        while let Some(next) = walk.next(self) {
            self.require_delete_below(path, next.path(), who)?;
            if paths.len() as u64 >= max {
                let value = max.saturating_add(1);
                return Err(OpError::Limit { limit: LimitName::SubtreeNodes, value, max });
            }
            paths.push(Arc::from(next.path()));
        }

        // Outside the subtree, only the parent of its root and the quota usage change.
        let mut freed = Usage::default();
        let mut changes = Vec::with_capacity(paths.len());
        // The walk has found each znode before its descendants.
        for path in paths.into_iter().rev() {
            let above = parent(&path).and_then(|parent| self.get(parent));
            let above = above.map(Znode::as_parent).unwrap_or_default();
            let change = self.take_out(path, above, at);
            freed.nodes += 1;
            freed.bytes += change.before.as_ref().map_or(0, |value| value.data().len() as u64);
            changes.push(change);
        }
        self.update_usage(path.as_str(), Usage::default(), freed);
        self.remove_from_parent(path.as_str(), at);
        Ok(changes)
    }

    /// Removes a childless znode without checking its owner or permissions.
    pub(super) fn remove_leaf(&mut self, path: Arc<str>, at: Stamp) -> Change {
        let above = self.remove_from_parent(&path, at);
        let change = self.take_out(path, above, at);
        let bytes = change.before.as_ref().map_or(0, |value| value.data().len());
        self.update_usage(change.path.as_str(), Usage::default(), quota::znode_usage(bytes));
        change
    }

    pub(super) fn get(&self, path: &str) -> Option<&Znode> {
        cost::count(Unit::Visit, 1);
        self.nodes.get(path)
    }

    /// Looks up several znodes; see [`Table::get_all`].
    pub(super) fn get_all(&self, paths: &[&str]) -> impl Iterator<Item = Option<&Znode>> {
        self.nodes.get_all(paths)
    }

    /// Prefetches the znodes at `paths`; see [`Namespace::look_ahead`].
    ///
    /// [`Namespace::look_ahead`]: crate::core::namespace::Namespace::look_ahead
    pub(super) fn look_ahead(&self, paths: &[&str]) {
        self.nodes.look_ahead(paths);
    }

    /// Returns the number of znodes, including the root.
    pub(super) fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Modifies a znode, and updates the deadline index and the digest.
    pub(super) fn change<T>(
        &mut self,
        path: &str,
        change: impl FnOnce(&mut Znode) -> T,
    ) -> Option<T> {
        self.change_hashed(path, digest::of_path(path), change).map(|(result, _)| result)
    }

    /// Like [`change`](Self::change), given the path's hash. Also returns the znode's previous
    /// hash.
    pub(super) fn change_hashed<T>(
        &mut self,
        path: &str,
        hash: u64,
        change: impl FnOnce(&mut Znode) -> T,
    ) -> Option<(T, u64)> {
        let znode = self.nodes.get_mut(path)?;
        let hash_before = digest::of_znode(hash, znode);
        self.sum.remove(hash_before);
        let before = self.deadlines.of(znode);
        let result = change(znode);
        self.sum.add(digest::of_znode(hash, znode));
        let after = self.deadlines.of(znode);
        if before != after {
            let path: Arc<str> = Arc::from(path);
            if let Some(before) = before {
                self.deadlines.remove(before, Arc::clone(&path));
            }
            if let Some(after) = after {
                self.deadlines.insert(after, path);
            }
        }
        Some((result, hash_before))
    }

    /// Saves the indexes in O(1), for [`put_back`](Self::put_back). `undo` restores only `quotas`.
    pub(super) fn indexes(&self) -> Indexes {
        Indexes {
            deadlines: self.deadlines.clone(),
            schedules: self.schedules.clone(),
            quotas: self.quotas.clone(),
            sum: self.sum,
        }
    }

    /// Restores the saved indexes after all later changes were [undone](Self::undo).
    pub(super) fn put_back(&mut self, Indexes { deadlines, schedules, quotas, sum }: Indexes) {
        self.schedules = schedules;
        self.deadlines = deadlines;
        self.quotas = quotas;
        self.sum = sum;
    }

    /// Undoes the latest change. Of the [`Indexes`], only `quotas` is updated, so the tree is only
    /// fit for reading until the others are restored.
    pub(super) fn undo(&mut self, change: &Change) {
        cost::count(Unit::Change, 1);
        let path = change.path.shared();
        let bytes = |value: &Option<Value>| value.as_ref().map_or(0, |value| value.data().len());
        let before = bytes(&change.before);
        let after = bytes(&change.after);
        self.weight.change(change.before.as_ref(), change.after.as_ref());
        match (change.kind, &change.before) {
            (Some(EventKind::Created), _) => {
                self.nodes.remove(path);
                self.update_usage(path, Usage::default(), quota::znode_usage(after));
                if let Some(above) = self.restore_parent(change) {
                    above.remove_child(change.path.name());
                }
            }
            (Some(EventKind::Deleted), Some(value)) => {
                self.nodes.insert(Znode::new(value.clone(), change.listing));
                self.update_usage(path, quota::znode_usage(before), Usage::default());
                if let Some(above) = self.restore_parent(change) {
                    above.add_child(change.path.name());
                }
                self.restore_quota(change);
            }
            (Some(_), Some(value)) => {
                if let Some(znode) = self.nodes.get_mut(path) {
                    znode.value = value.clone();
                }
                self.update_usage(path, quota::data_usage(before), quota::data_usage(after));
            }
            // Only the change of a quota has no kind.
            _ => self.restore_quota(change),
        }
    }

    /// Restores the parent's previous state, except for the names of its children.
    fn restore_parent(&mut self, change: &Change) -> Option<&mut Znode> {
        let above = self.nodes.get_mut(change.path.parent_str()?)?;
        *above.listing_mut() = change.parent.listing;
        // Setting the start of the lifetime copies the whole value, so that is avoided if nothing
        // changes.
        if above.since_us() != change.parent.since_us {
            above.restart_lifetime(change.parent.since_us);
        }
        Some(above)
    }

    fn restore_quota(&mut self, change: &Change) {
        self.replace_quota(change.path.shared(), change.metered.as_deref().copied());
    }

    /// Simulates memory corruption of the root's modification time.
    #[cfg(feature = "sim")]
    pub(super) fn corrupt_time(&mut self) {
        self.change("/", |root| {
            root.value = root.value.with(|attributes| attributes.mtime_ms ^= 1)
        });
    }

    /// Simulates memory corruption of a znode's data.
    #[cfg(test)]
    pub(super) fn corrupt(&mut self, path: &str, data: &[u8]) {
        let znode = self.nodes.get_mut(path).expect("the znode exists");
        znode.value = Value::new(path, Attributes::clone(&znode.value), Some(data));
    }

    /// Removes a childless znode from the table. `above` is its parent's previous state. The caller
    /// must update the parent's children and the usage of enclosing quotas.
    fn take_out(&mut self, path: Arc<str>, above: Parent, at: Stamp) -> Change {
        let znode = self.nodes.remove(&path).unwrap_or_default();
        if let Some(deadline) = self.deadlines.of(&znode) {
            self.deadlines.remove(deadline, Arc::clone(&path));
        }
        if is_schedule(znode.data()) {
            self.schedules.remove(&path);
        }
        let hash = digest::of_path(&path);
        let data_hash = digest::of_data(hash, znode.payload());
        let hashes = [digest::of_znode(hash, &znode), data_hash];
        for hash in hashes {
            self.sum.remove(hash);
        }
        self.weight.change(None, Some(&znode.value));
        let metered = self.replace_quota(&path, None);
        // Its descendants were removed first, so the usage is that of the znode alone.
        let metered = metered.map(|metered| Metered {
            usage: quota::znode_usage(znode.data().len()),
            quota: metered.quota,
        });
        let change = Change {
            zxid: at.zxid,
            kind: Some(EventKind::Deleted),
            path: Path::from_shared_checked(path),
            listing: znode.listing(),
            children: znode.children(),
            before: Some(znode.value),
            after: None,
            parent: above,
            metered: metered.map(Box::new),
            hash: 0,
        };
        change.with_hash(hash, hashes)
    }

    /// Removes a znode from its parent's children. Returns the parent's previous state.
    fn remove_from_parent(&mut self, path: &str, at: Stamp) -> Parent {
        let Some(parent) = parent(path) else {
            return Parent::default();
        };
        let unlisted = self.change(parent, |parent| {
            let before = parent.as_parent();
            parent.remove_child(name(path));
            parent.children_changed(at);
            // The grace period of a container starts when its last child is deleted.
            let has_grace =
                parent.lifetime() == Lifetime::Container && !parent.skips_grace(at.rules);
            if has_grace && parent.children() == 0 {
                parent.restart_lifetime(at.clock_us);
            }
            before
        });
        unlisted.unwrap_or_default()
    }

    /// Counts a znode's descendants, up to `max`. The flag is `true` if there are more.
    pub(super) fn descendants(&self, path: &Path, max: u64) -> Option<(u64, bool)> {
        if path.is_root() {
            let all = (self.len() as u64).checked_sub(1)?;
            return Some((all.min(max), all > max));
        }
        let mut walk = Walk::below(self.get(path.as_str())?);
        let mut count = 0;
        while walk.next(self).is_some() {
            if count == max {
                return Some((count, true));
            }
            count += 1;
        }
        Some((count, false))
    }
}

/// The data that a tree maintains in addition to its znodes.
pub(super) struct Indexes {
    deadlines: Deadlines,
    schedules: OrdSet<Arc<str>>,
    quotas: OrdMap<Arc<str>, Metered>,
    sum: Sum,
}

/// The parameters of a znode to be created.
pub(super) struct New<'a> {
    pub(super) prefix: &'a PathPrefix,
    /// The numbering of a sequential znode, or `None` if the prefix is the whole path.
    pub(super) numbering: Option<Numbering>,
    /// Whether the creation advances the parent's sequence counter.
    pub(super) takes_number: bool,
    /// `None` for null data.
    pub(super) data: Option<&'a [u8]>,
    /// The initial version. It is 0, unless the znode replaces one whose versions it continues.
    pub(super) version: u64,
    pub(super) owner: Option<LeaseId>,
    pub(super) lifetime: Lifetime,
    /// See [`Special::is_transient`](super::znode::Special::is_transient).
    pub(super) is_transient: bool,
    /// Whether a ZooKeeper client creates the znode.
    pub(super) is_for_zookeeper: bool,
    /// `None` to inherit the parent's ACL.
    pub(super) acl: Option<&'a Acl>,
    /// Whether the znode is created even above a hard quota. It still counts towards the usage.
    pub(super) ignores_quotas: bool,
}

/// Returns whether a znode with this data is that of a schedule.
pub(super) fn is_schedule(data: &[u8]) -> bool {
    data == reserved::SCHEDULE_MARKER.as_bytes()
}

/// Returns the parent path, or `None` for the root.
pub(super) fn parent(path: &str) -> Option<&str> {
    path::parent_of(path)
}

/// Returns the last component of a path.
fn name(path: &str) -> &str {
    &path[last_slash(path).map_or(0, |slash| slash + 1)..]
}

/// Returns whether `path` is a descendant of `top`, which must not be the root.
pub(super) fn is_below(path: &str, top: &str) -> bool {
    path.strip_prefix(top).is_some_and(|rest| rest.starts_with('/'))
}

/// Wraps a text that is known to be a valid path, such as that of a znode or of its parent.
pub(super) fn valid_path(text: &str) -> Path {
    Path::from_shared_checked(Arc::from(text))
}
