//! The model's creation of missing parents, and its removal of transient containers under the rules
//! of 0.8. `namespace::prompt_removal` has the reasons.

use super::{Change, Model, Node, before};
use crate::{
    base::{
        id::Zxid,
        op::{CreateMode, EventKind, Identities, OpError, Stat},
        path::Path,
        release::Release,
    },
    core::namespace::Applied,
};

impl Model {
    /// Creates the missing ancestors of `prefix`, the path of a create without any sequence number,
    /// as containers. Creates none if they exceed `nodes_left`, the transaction's allowance of
    /// znodes, so that the create itself then fails with `NoNode`.
    pub(super) fn create_containers_above(
        &mut self,
        prefix: &str,
        who: &Identities,
        done: &mut Vec<Change>,
    ) -> Result<(), OpError> {
        let mut missing = Vec::new();
        let mut parent = before(prefix);
        while !self.nodes.contains_key(parent) {
            missing.insert(0, parent);
            parent = before(parent);
        }
        // A sequential prefix that ends with a slash is no path, and gets no parents either.
        if Path::new(prefix).is_err() || missing.len() as u64 > self.nodes_left {
            return Ok(());
        }
        for parent in missing {
            self.nodes_left -= 1;
            // The parents of a ZooKeeper client keep their grace period, because that client may
            // use them again without checking that they exist.
            let is_transient = self.release >= Release::V0_8 && !self.zookeeper;
            let stat = Stat { is_transient, ..Stat::default() };
            self.create((parent, CreateMode::Container, &[]), stat, None, who, done)?;
        }
        Ok(())
    }

    pub(super) fn reap_unused(&mut self, paths: &[Path], since: Zxid) -> Applied {
        let mut changes = Vec::new();
        for path in paths {
            let Some(stat) = self.stat(path.as_str()) else { continue };
            let is_unused = stat.is_transient && stat.children == 0 && stat.pzxid <= since;
            if is_unused && self.release >= Release::V0_9 {
                for path in path.upward() {
                    if self.stat(path).is_some_and(|stat| stat.is_transient && stat.children == 0) {
                        changes.push(self.unlink(path));
                    }
                }
            }
        }
        if !changes.is_empty() {
            self.commit(changes);
        }
        Applied::Nothing
    }

    /// Appends the removals of the containers that `changes` have left unused.
    pub(super) fn remove_unused_containers(&mut self, changes: &mut Vec<Change>) {
        // A command removes at most `subtree_nodes_max` containers, or one more to keep the parts
        // of a semaphore together. Each removal appends a change, so the loop also visits the
        // parent of that container.
        if self.release != Release::V0_8 {
            return;
        }
        let limit = changes.len() + self.parameters.subtree_nodes_max as usize;
        let mut next = 0;
        while next < changes.len() {
            let path = changes[next].path.as_str();
            let container = match changes[next].kind {
                Some(EventKind::Deleted) => before(path).to_owned(),
                // A quota has changed, which may have been all that kept the container.
                None => path.to_owned(),
                // No znode has the empty path, so this change is skipped.
                Some(_) => String::new(),
            };
            next += 1;
            if !self.nodes.contains_key(&container) {
                continue;
            }
            if changes.len() < limit {
                let group = self.unused_at(&container);
                changes.extend(group.iter().map(|path| self.unlink(path)));
            } else if self.is_unused(&container) {
                // Beyond the limit, the container starts an ordinary grace period.
                self.nodes.get_mut(&container).unwrap().emptied_us = self.clock_us;
            }
        }
    }

    /// Returns the containers to remove after a change at `path`: none, `path` itself, or all parts
    /// of the semaphore that `path` is or belongs to.
    fn unused_at(&self, path: &str) -> Vec<String> {
        let parts_of = |path: &str| {
            let node = &self.nodes[path];
            let names = self.children(path);
            let is_semaphore =
                node.stat.is_transient && !node.data.is_empty() && matches!(names.len(), 1 | 2);
            is_semaphore.then(|| names.iter().map(|name| format!("{path}/{name}")).collect())
        };
        let group: Vec<String> = parts_of(path)
            .or_else(|| parts_of(before(path)))
            .unwrap_or_else(|| vec![path.to_owned()]);
        if group.iter().all(|path| self.is_unused(path)) { group } else { Vec::new() }
    }

    /// Returns whether `path` is an empty transient container that no client has modified.
    fn is_unused(&self, path: &str) -> bool {
        let node = &self.nodes[path];
        // `version` counts the writes of the data, and `aversion` those of the ACL.
        let is_as_created = (node.stat.version, node.stat.aversion, node.quota) == (0, 0, None);
        node.skips_grace(self.release) && is_as_created && self.children(path).is_empty()
    }
}

impl Node {
    /// Returns whether this container is removed together with its last child.
    pub(super) fn skips_grace(&self, release: Release) -> bool {
        release == Release::V0_8 && self.stat.is_transient && self.emptied_us == 0
    }
}
