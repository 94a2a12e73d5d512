//! Depth-first traversal of a tree, with children in byte order.
//!
//! Unlike an iterator, a walk borrows nothing, so it can be stored beside its tree.

use std::sync::Arc;

use crate::core::namespace::{look_ahead::PATHS_AHEAD, tree::Tree, znode::Znode};

/// A cursor in a tree, which must not change during the traversal.
///
/// Each znode is looked up once, and child names are read run by run, so the cost of a step does
/// not depend on the number of children.
#[derive(Debug)]
pub(super) struct Walk {
    /// The path of the most recently visited znode.
    path: String,
    /// The position at each depth, from the top down.
    levels: Vec<Level>,
}

/// The position among the children of one znode.
#[derive(Debug)]
struct Level {
    /// The length of the parent's path.
    parent_len: usize,
    /// The run that is being read.
    run: Arc<str>,
    /// The offset of the next name in `run`. `last` is that of the previous name.
    next: usize,
    last: usize,
    /// The number of further names whose znodes were prefetched. Without that, a traversal of a
    /// large tree spends most of its time waiting for one cache miss after another.
    prefetched: usize,
}

impl Walk {
    /// Starts a traversal of the descendants of `znode`, excluding `znode` itself.
    pub(super) fn below(znode: &Znode) -> Self {
        let mut walk = Self { path: znode.path().to_string(), levels: Vec::new() };
        walk.enter(znode);
        walk
    }

    /// Returns the next znode, or `None` at the end.
    pub(super) fn next<'a>(&mut self, tree: &'a Tree) -> Option<&'a Znode> {
        loop {
            let level = self.levels.last_mut()?;
            self.path.truncate(level.parent_len);
            let rest = &level.run[level.next..];
            if let Some(length) = rest.find('/') {
                // The path of the root already ends with a slash.
                if level.parent_len > 1 {
                    self.path.push('/');
                }
                if level.prefetched == 0 {
                    tree.look_ahead_below(&self.path, &mut rest.split_terminator('/'));
                    level.prefetched = PATHS_AHEAD;
                }
                level.prefetched -= 1;
                self.path.push_str(&rest[..length]);
                level.last = level.next;
                level.next += length + 1;
                let znode = tree.get(&self.path)?;
                self.enter(znode);
                return Some(znode);
            }
            // The run is used up. Its last name leads to the next run, if there is one.
            let last = level.run[level.last..].trim_end_matches('/');
            match tree.get(&self.path)?.names()?.run_after(last) {
                Some(run) => *level = Level::new(level.parent_len, run),
                None => drop(self.levels.pop()),
            }
        }
    }

    /// Makes the children of `znode`, whose path is `self.path`, the next ones to visit.
    fn enter(&mut self, znode: &Znode) {
        if let Some(names) = znode.names().filter(|names| names.len() > 0) {
            self.levels.push(Level::new(self.path.len(), names.first_run()));
        }
    }
}

impl Level {
    fn new(parent_len: usize, run: &Arc<str>) -> Self {
        Self { parent_len, run: Arc::clone(run), next: 0, last: 0, prefetched: 0 }
    }
}
