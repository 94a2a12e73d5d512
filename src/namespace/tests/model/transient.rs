//! The model's creation of missing parents, and its removal of transient containers.

use super::{Change, Model, before};
use crate::{
    op::{CreateMode, EventKind, Identities, OpError, Stat},
    path::Path,
    release::Release,
};

impl Model {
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
        if Path::new(prefix).is_err() || missing.len() as u64 > self.nodes_left {
            return Ok(());
        }
        for parent in missing {
            self.nodes_left -= 1;
            let stat = Stat { is_transient: self.release >= Release::V0_8, ..Stat::default() };
            self.create((parent, CreateMode::Container, &[]), stat, None, who, done)?;
        }
        Ok(())
    }

    /// Appends the removals of the containers that `changes` have left unused.
    pub(super) fn remove_unused_containers(&mut self, changes: &mut Vec<Change>) {
        let limit = changes.len() + self.parameters.subtree_nodes_max as usize;
        let mut next = 0;
        while next < changes.len() {
            if changes[next].kind == Some(EventKind::Deleted) {
                let container = before(changes[next].path.as_str()).to_owned();
                let group = self.unused_at(&container);
                if !group.is_empty() && changes.len() + group.len() <= limit {
                    changes.extend(group.iter().map(|path| self.unlink(path)));
                } else if self.nodes.contains_key(&container) && self.is_unused(&container) {
                    self.nodes.get_mut(&container).unwrap().emptied_us = self.clock_us;
                }
            }
            next += 1;
        }
    }

    fn unused_at(&self, path: &str) -> Vec<String> {
        if !self.nodes.contains_key(path) {
            return Vec::new();
        }
        let above = before(path);
        let siblings = self.children(above);
        let is_part =
            self.is_removable(above) && !self.nodes[above].data.is_empty() && siblings.len() <= 2;
        let group = if is_part {
            siblings.iter().map(|name| format!("{above}/{name}")).collect()
        } else {
            vec![path.to_owned()]
        };
        if group.iter().all(|path| self.is_unused(path)) { group } else { Vec::new() }
    }

    fn is_unused(&self, path: &str) -> bool {
        self.is_removable(path) && self.children(path).is_empty()
    }

    fn is_removable(&self, path: &str) -> bool {
        let node = &self.nodes[path];
        let stat = node.stat;
        stat.is_transient && (stat.version, stat.aversion, node.quota) == (0, 0, None)
    }
}
