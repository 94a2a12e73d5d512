//! An in-memory ZooKeeper tree.
//!
//! Its changes replay transactions on a fuzzy snapshot (docs/design/zookeeper.md, "Importing"). The
//! tree is exact once all transactions up to the end of the snapshot have been replayed.
//!
//! Invariants:
//! - The root exists, and so does the parent of every other znode.
//! - `digest` and `owned` reflect all znodes.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    ops::Bound,
};

use super::{
    digest::Digest,
    node::{Kind, Node, SYSTEM_ROOT},
    policy::contains,
    rights::{AclItem, SharedAcl},
};

pub(crate) struct Tree {
    /// The zxid of the last transaction that the tree includes, or 0 if that is not known.
    pub(crate) zxid: i64,
    znodes: BTreeMap<Key, Box<Znode>>,
    /// The ephemeral and TTL znodes, by the value of their owner field.
    owned: HashMap<i64, BTreeSet<Key>>,
    /// The sessions whose ids look like the marker of a TTL znode, which ZooKeeper stores in the
    /// same field as the owner. See [`Kind::in_files`].
    ambiguous_sessions: HashSet<i64>,
    /// ZooKeeper's checksum of the tree, to compare with those in its files.
    digest: Digest,
    /// The znodes that were written to while they did not exist, and were not replaced or deleted
    /// afterwards. They are evidence that a log is missing.
    missing: BTreeSet<Key>,
}

#[derive(Clone)]
pub(crate) struct Znode {
    /// `None` for null data.
    pub(crate) data: Option<Vec<u8>>,
    pub(crate) acl: SharedAcl,
    pub(crate) stat: Stat,
}

/// The metadata of a znode, as ZooKeeper stores it.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Stat {
    pub(crate) czxid: i64,
    pub(crate) mzxid: i64,
    /// The zxid of the last creation or deletion of a child.
    pub(crate) pzxid: i64,
    pub(crate) ctime: i64,
    pub(crate) mtime: i64,
    pub(crate) version: i32,
    /// The version of the ACL.
    pub(crate) aversion: i32,
    /// The number of children ever created, which is the next sequence number.
    pub(crate) children_made: i32,
    /// The owning session, or the marker of a container or TTL znode.
    pub(crate) owner: i64,
}

/// A path with NUL for each slash, so that keys sort depth-first. That of the root is empty.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key(Vec<u8>);

impl Tree {
    /// Returns the tree of a new server.
    pub(crate) fn initial() -> Self {
        let paths = ["/", "/zookeeper", "/zookeeper/config", "/zookeeper/quota"];
        let znodes = paths.map(|path| (path.to_owned(), Box::new(Znode::open())));
        Self::from_znodes(znodes.into()).expect("each of them has its parent")
    }

    /// Creates a tree from its znodes and their paths, in any order.
    pub(crate) fn from_znodes(znodes: Vec<(String, Box<Znode>)>) -> Result<Self, String> {
        let mut tree = Self {
            zxid: 0,
            znodes: BTreeMap::new(),
            owned: HashMap::new(),
            ambiguous_sessions: HashSet::new(),
            digest: Digest::default(),
            missing: BTreeSet::new(),
        };
        let mut keyed = Vec::with_capacity(znodes.len());
        for (path, znode) in znodes {
            if path.contains('\0') || !(path.is_empty() || path.starts_with('/')) {
                return Err(format!("{path:?} is not a valid path"));
            }
            tree.digest.add(stored_path(&path), &znode);
            let key = Key::from(path);
            tree.own(&key, znode.stat.owner);
            keyed.push((key, znode));
        }
        keyed.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        check_parents(keyed.iter().map(|(key, _)| key))?;
        tree.znodes = keyed.into_iter().collect();
        Ok(tree)
    }

    /// Records that `session` is the id of a session, so that its znodes count as ephemeral.
    pub(crate) fn note_session(&mut self, session: i64) {
        if matches!(Kind::in_files(session), Kind::Ttl { .. }) {
            self.ambiguous_sessions.insert(session);
        }
    }

    /// Replays the creation of a znode, which raised the counter of its parent to `children_made`.
    /// That is `None` if the log does not have it.
    pub(crate) fn create(&mut self, path: &str, mut znode: Znode, children_made: Option<i32>) {
        if path == "/" {
            return;
        }
        let Some((parent, _)) = path.rsplit_once('/') else { return };
        let zxid = znode.stat.czxid;
        let key = Key::of(path);
        let exists = self.znodes.contains_key(&key);
        let has_parent = self.change(parent, |parent| {
            let stat = &mut parent.stat;
            // Without a logged counter, the creation counts unless the snapshot already shows it.
            let counted = stat.children_made.wrapping_add(i32::from(!exists));
            let children_made = children_made.unwrap_or(counted);
            // The snapshot may already show this creation, or later ones.
            if children_made > stat.children_made {
                stat.children_made = children_made;
                stat.pzxid = zxid;
            }
        });
        // Either the snapshot already shows a later deletion of the parent, or a log is missing.
        // `change` has added the parent to `missing`. In the first case, the replay of that
        // deletion takes the parent out of `missing` again.
        if !has_parent {
            return;
        }
        self.missing.remove(&key);
        if let Some(existing) = self.remove(&key) {
            if existing.stat.mzxid > zxid {
                // The snapshot shows a later write, which is kept. Only the ACL is taken from the
                // transaction: a snapshot's table of ACLs is written before its znodes, and so may
                // lack the ACL of a znode that was created in between.
                znode = Znode { acl: znode.acl, ..*existing };
            } else {
                // The data is replaced, because it may come from a replayed write to an earlier
                // znode at this path. The counters of children are kept, because the snapshot may
                // show later children.
                znode.stat.children_made = existing.stat.children_made;
                znode.stat.pzxid = existing.stat.pzxid.max(zxid);
            }
        }
        self.digest.add(path, &znode);
        self.own(&key, znode.stat.owner);
        self.znodes.insert(key, Box::new(znode));
    }

    /// Changes a znode, but not its owner. Returns `false` if it does not exist.
    pub(crate) fn change(&mut self, path: &str, change: impl FnOnce(&mut Znode)) -> bool {
        let key = Key::of(path);
        let Some(znode) = self.znodes.get_mut(&key) else {
            // Servers create `/zookeeper` and its children without a transaction, so their absence
            // is no evidence of a missing log.
            if !contains(SYSTEM_ROOT, path) {
                self.missing.insert(key);
            }
            return false;
        };
        self.digest.remove(stored_path(path), znode);
        change(znode);
        self.digest.add(stored_path(path), znode);
        true
    }

    /// Replays the deletion of a znode. It had no children then, so any that a fuzzy snapshot shows
    /// belong to a later znode at the same path, and later transactions create them again.
    pub(crate) fn delete(&mut self, path: &str, zxid: i64) {
        if path == "/" {
            return;
        }
        let Some((parent, _)) = path.rsplit_once('/') else { return };
        self.change(parent, |parent| parent.stat.pzxid = parent.stat.pzxid.max(zxid));
        let top = Key::of(path);
        let subtree = self.znodes.range(&top..&top.after_subtree());
        for key in subtree.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.remove(&key);
        }
        // The subtree is gone, so its absence is no longer evidence of a missing log.
        for key in self.missing.range(&top..&top.after_subtree()).cloned().collect::<Vec<_>>() {
            self.missing.remove(&key);
        }
    }

    /// Returns a znode that the transactions have written to, but that the tree lacks.
    pub(super) fn first_missing(&self) -> Option<String> {
        self.missing.first().map(Key::path)
    }

    /// Discards the evidence of a missing log, because the fuzzy snapshot may explain the absent
    /// znodes, or a matching digest has proved the tree right.
    pub(super) fn forget_missing(&mut self) {
        self.missing.clear();
    }

    /// Counts the descendants of a znode.
    pub(crate) fn descendants(&self, path: &str) -> usize {
        let top = Key::of(path);
        self.znodes.range(&top..&top.after_subtree()).skip(1).count()
    }

    /// Deletes the ephemeral znodes of a closed session.
    pub(crate) fn close_session(&mut self, session: i64, zxid: i64) {
        for key in self.owned.remove(&session).unwrap_or_default() {
            self.delete(&key.path(), zxid);
        }
    }

    pub(crate) fn node(&self, path: &str) -> Option<Node> {
        let key = Key::of(path);
        let znode = self.znodes.get(&key)?;
        let has_children = self.first_child(&key, &key).is_some();
        Some(Node { znode: Znode::clone(znode), kind: self.kind(znode), has_children })
    }

    pub(crate) fn children(&self, path: &str) -> Vec<String> {
        let parent = Key::of(path);
        let first = self.first_child(&parent, &parent);
        let keys = std::iter::successors(first, |key| self.first_child(&parent, key));
        keys.map(|key| String::from_utf8_lossy(&key.0[parent.0.len() + 1..]).into_owned()).collect()
    }

    /// Returns all znodes with their paths, depth-first and with siblings in byte order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (String, &Znode)> {
        self.znodes.iter().map(|(key, znode)| (key.path(), &**znode))
    }

    pub(crate) fn kind(&self, znode: &Znode) -> Kind {
        match Kind::in_files(znode.stat.owner) {
            Kind::Ttl { .. } if self.ambiguous_sessions.contains(&znode.stat.owner) => {
                Kind::Ephemeral
            }
            kind => kind,
        }
    }

    pub(super) fn digest(&self) -> Digest {
        self.digest
    }

    /// Returns the zxid of the latest change to any znode.
    pub(crate) fn latest_change(&self) -> i64 {
        let zxids = self.znodes.values().map(|znode| znode.stat.mzxid.max(znode.stat.pzxid));
        zxids.max().unwrap_or(0)
    }

    pub(super) fn root(&self) -> Stat {
        self.znodes.first_key_value().expect("the root exists").1.stat
    }

    pub(crate) fn len(&self) -> usize {
        self.znodes.len()
    }

    /// Returns the first child of `parent` after `after`, which is a child or the parent itself.
    fn first_child(&self, parent: &Key, after: &Key) -> Option<&Key> {
        let start = if after == parent {
            Bound::Excluded(Cow::Borrowed(parent))
        } else {
            Bound::Included(Cow::Owned(after.after_subtree()))
        };
        let start = start.as_ref().map(|key| &**key);
        let (key, _) = self.znodes.range::<Key, _>((start, Bound::Unbounded)).next()?;
        (key.parent() == Some(&parent.0)).then_some(key)
    }

    /// Adds a znode to the index by which a closed session's znodes are deleted.
    fn own(&mut self, key: &Key, owner: i64) {
        // 0 marks a persistent znode. TTL znodes are indexed too, because their marker may turn out
        // to be the id of a session.
        if owner != 0 && owner != Kind::CONTAINER_OWNER {
            self.owned.entry(owner).or_default().insert(key.clone());
        }
    }

    /// Removes a znode, but not its descendants.
    fn remove(&mut self, key: &Key) -> Option<Box<Znode>> {
        let znode = self.znodes.remove(key)?;
        self.digest.remove(&key.path(), &znode);
        if let Some(owned) = self.owned.get_mut(&znode.stat.owner) {
            owned.remove(key);
        }
        Some(znode)
    }
}

impl Znode {
    /// Returns an empty znode with an open ACL.
    pub(crate) fn open() -> Self {
        Self { data: Some(Vec::new()), acl: [AclItem::world()].into(), stat: Stat::default() }
    }
}

impl Key {
    fn of(path: &str) -> Self {
        Self::from(path.to_owned())
    }

    fn path(&self) -> String {
        let mut bytes = if self.0.is_empty() { vec![0] } else { self.0.clone() };
        for byte in &mut bytes {
            if *byte == 0 {
                *byte = b'/';
            }
        }
        String::from_utf8(bytes).expect("a key is a string with other ASCII separators")
    }

    fn parent(&self) -> Option<&[u8]> {
        Some(&self.0[..self.0.iter().rposition(|byte| *byte == 0)?])
    }

    /// Returns the lowest key after this one and its descendants.
    fn after_subtree(&self) -> Self {
        // The keys of descendants continue with 0, and those of longer names with at least 1.
        Self([&self.0[..], &[1]].concat())
    }
}

impl From<String> for Key {
    fn from(path: String) -> Self {
        let mut bytes = if path == "/" { Vec::new() } else { path.into_bytes() };
        for byte in &mut bytes {
            if *byte == b'/' {
                *byte = 0;
            }
        }
        Self(bytes)
    }
}

/// Returns a path as ZooKeeper stores it: that of the root is empty.
fn stored_path(path: &str) -> &str {
    if path == "/" { "" } else { path }
}

/// Checks that sorted keys are those of a tree.
fn check_parents<'a>(mut keys: impl Iterator<Item = &'a Key>) -> Result<(), String> {
    let root = keys.next().filter(|key| key.0.is_empty()).ok_or("the root is missing")?;
    // The previous key and its ancestors. In depth-first order, the parent must be among them.
    let mut open = vec![root];
    for key in keys {
        if open.last() == Some(&key) {
            return Err(format!("{} occurs twice", key.path()));
        }
        while open.last().is_some_and(|last| Some(&last.0[..]) != key.parent()) {
            open.pop();
        }
        if open.is_empty() {
            return Err(format!("the parent of {} is missing", key.path()));
        }
        open.push(key);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replays the creation of each path, with `children_made` as the logged counter of its parent.
    fn create(tree: &mut Tree, paths: &[&str], children_made: i32) {
        for path in paths {
            tree.create(path, Znode::open(), Some(children_made));
        }
    }

    /// The snapshot was written after all of the replayed transactions.
    #[test]
    fn a_znode_that_was_recreated_during_a_snapshot_keeps_its_descendants() {
        let mut tree = Tree::initial();
        // In a plain path, `-` would sort before `/`, between a znode and its children.
        let paths = ["/a", "/a/b", "/a/b/c", "/a/b-", "/a-"];
        create(&mut tree, &paths, 1);
        // The replay deletes `/a` at zxid 1, and then creates everything again.
        tree.delete("/a", 1);
        assert_eq!(tree.children("/"), ["a-", "zookeeper"]);
        create(&mut tree, &paths, 1);
        assert_eq!(tree.children("/a"), ["b", "b-"]);
        assert_eq!(tree.children("/a/b"), ["c"]);
    }

    /// The snapshot has the parent from before the creation, and the child from after it.
    #[test]
    fn replaying_the_creation_of_an_existing_znode_advances_the_sequence_number() {
        let mut tree = Tree::initial();
        create(&mut tree, &["/a"], 0);
        create(&mut tree, &["/a"], 7);
        assert_eq!(tree.node("/").map(|root| root.znode.stat.children_made), Some(7));
    }
}
