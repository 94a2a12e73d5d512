//! An in-memory ZooKeeper tree, built from its data files.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use super::{
    node::{Kind, Node},
    rights::AclItem,
};

#[derive(Default)]
pub(crate) struct Tree {
    /// The znodes by path. The path of the root is empty.
    znodes: HashMap<String, Znode>,
    /// The ephemeral znodes of each session.
    owned: HashMap<i64, BTreeSet<String>>,
}

#[derive(Default)]
pub(crate) struct Znode {
    pub(crate) data: Vec<u8>,
    pub(crate) acl: Arc<Vec<AclItem>>,
    pub(crate) version: i32,
    pub(crate) aversion: i32,
    /// The number of children ever created.
    pub(crate) cversion: i32,
    /// The owning session, or the marker of a container or TTL znode.
    pub(crate) owner: i64,
    pub(crate) children: BTreeSet<String>,
}

impl Tree {
    /// Returns the tree of a new server.
    pub(crate) fn empty() -> Self {
        let (acl, mut tree) = (Arc::new(vec![AclItem::world()]), Self::default());
        tree.insert(String::new(), Znode { acl, ..Znode::default() });
        tree
    }

    pub(crate) fn node(&self, path: &str) -> Option<Node> {
        let znode = self.znodes.get(path.trim_end_matches('/'))?;
        Some(Node {
            data: znode.data.clone(),
            acl: znode.acl.to_vec(),
            kind: Kind::of(znode.owner),
            version: znode.version,
            aversion: znode.aversion,
            has_children: !znode.children.is_empty(),
            children_made: i64::from(znode.cversion),
        })
    }

    pub(crate) fn children(&self, path: &str) -> Vec<String> {
        let znode = self.znodes.get(path.trim_end_matches('/'));
        znode.map_or(Vec::new(), |it| it.children.iter().cloned().collect())
    }

    pub(crate) fn get_mut(&mut self, path: &str) -> Option<&mut Znode> {
        self.znodes.get_mut(path.trim_end_matches('/'))
    }

    /// Inserts a znode. Returns `false` if its parent does not exist.
    pub(crate) fn insert(&mut self, path: String, znode: Znode) -> bool {
        if let Some((above, name)) = path.rsplit_once('/') {
            let Some(parent) = self.znodes.get_mut(above) else {
                return false;
            };
            parent.children.insert(name.to_owned());
        }
        if Kind::of(znode.owner) == Kind::Ephemeral {
            self.owned.entry(znode.owner).or_default().insert(path.clone());
        }
        self.znodes.insert(path, znode);
        true
    }

    /// Replays the creation of a znode, after which its parent had `cversion`. A fuzzy snapshot may
    /// already contain the znode.
    pub(crate) fn create(&mut self, path: String, znode: Znode, cversion: i32) {
        let above = path.rsplit_once('/').map_or("", |it| it.0).to_owned();
        let exists = self.znodes.contains_key(&path);
        if !exists && !self.insert(path, znode) || exists && cversion < 0 {
            return;
        }
        if let Some(parent) = self.znodes.get_mut(&above) {
            // Servers before 3.4 did not log the parent's cversion.
            let cversion = if cversion < 0 { parent.cversion + 1 } else { cversion };
            parent.cversion = parent.cversion.max(cversion);
        }
    }

    /// Replays the deletion of a znode. It had no children then, so any that a fuzzy snapshot shows
    /// belong to a later znode at the same path, and later transactions create them again.
    pub(crate) fn remove(&mut self, path: &str) {
        let mut left = vec![path.to_owned()];
        while let Some(path) = left.pop() {
            let Some(znode) = self.znodes.remove(&path) else { continue };
            if let Some(owned) = self.owned.get_mut(&znode.owner) {
                owned.remove(&path);
            }
            left.extend(znode.children.iter().map(|name| format!("{path}/{name}")));
        }
        let parent = path.rsplit_once('/').and_then(|it| Some((self.znodes.get_mut(it.0)?, it.1)));
        if let Some((parent, name)) = parent {
            parent.children.remove(name);
        }
    }

    /// Deletes the ephemeral znodes of a closed session.
    pub(crate) fn end(&mut self, session: i64) {
        for path in self.owned.remove(&session).unwrap_or_default() {
            self.remove(&path);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.znodes.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The snapshot was written after all of the replayed transactions.
    #[test]
    fn a_znode_that_was_recreated_during_a_snapshot_keeps_its_descendants() {
        let mut tree = Tree::empty();
        let paths = ["/a", "/a/b", "/a/b/c"];
        paths.iter().for_each(|path| assert!(tree.insert((*path).to_owned(), Znode::default())));
        tree.remove("/a");
        paths.iter().for_each(|path| tree.create((*path).to_owned(), Znode::default(), 1));
        assert_eq!([tree.children("/a"), tree.children("/a/b")], [["b"], ["c"]]);
    }

    /// The snapshot has the parent from before the creation, and the child from after it.
    #[test]
    fn replaying_the_creation_of_an_existing_znode_advances_the_sequence_number() {
        let mut tree = Tree::empty();
        tree.insert("/a".to_owned(), Znode::default());
        tree.create("/a".to_owned(), Znode::default(), 7);
        assert_eq!(tree.node("/").map(|root| root.children_made), Some(7));
    }
}
