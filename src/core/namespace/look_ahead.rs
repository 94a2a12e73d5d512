//! Prefetches the znodes that the next commands will touch.
//!
//! In a large tree, most of the time of a write goes to cache misses. Prefetching only affects the
//! speed, and never the state.

use crate::{
    base::op::Op,
    core::{
        command::Command,
        namespace::{Namespace, tree::Tree},
    },
};

impl Namespace {
    /// Prefetches the memory that these commands will need, without changing anything. The CPU
    /// overlaps independent loads, whereas applying the commands would stall on each in turn.
    pub(crate) fn look_ahead<'a>(&self, commands: impl Iterator<Item = &'a Command>) {
        let paths = commands.flat_map(|command| {
            let (txn, reaped) = match command {
                Command::SessionTxn { txn, .. } | Command::PlainTxn { txn, .. } => {
                    (Some(txn), None)
                }
                Command::ReapNode { path, .. } => (None, Some(path.as_str())),
                _ => (None, None),
            };
            txn.into_iter().flat_map(|txn| txn.ops()).filter_map(first_lookup).chain(reaped)
        });
        let count = self.state.tree.look_ahead_at(paths);
        if count > 1 {
            // Each new change pushes about one old change out of the history.
            self.state.history.look_ahead(count);
        }
    }
}

impl Tree {
    /// Prefetches the znodes at the first of `paths`, and returns their number. Any further ones
    /// would be evicted from the CPU cache before they are used.
    pub(super) fn look_ahead_at<'a>(&self, paths: impl Iterator<Item = &'a str>) -> usize {
        let mut ahead = [""; PATHS_AHEAD];
        let mut count = 0;
        for (slot, path) in ahead.iter_mut().zip(paths) {
            *slot = path;
            count += 1;
        }
        // A single lookup has nothing to overlap with.
        if count > 1 {
            self.look_ahead(&ahead[..count]);
        }
        count
    }

    /// Prefetches the children of `parent` that have the first of `names`.
    pub(super) fn look_ahead_below(&self, parent: &str, names: &mut dyn Iterator<Item = &str>) {
        // The paths share one allocation. None has a null character.
        let mut paths = String::new();
        for name in names.take(PATHS_AHEAD) {
            paths.extend([parent.trim_end_matches('/'), "/", name, "\0"]);
        }
        self.look_ahead_at(paths.split_terminator('\0'));
    }
}

/// Returns the path whose lookup is the most likely to miss the cache when `op` is applied.
pub(super) fn first_lookup(op: &Op) -> Option<&str> {
    match op {
        Op::Set { path, .. }
        | Op::Put { path, .. }
        | Op::PutLeased { path, .. }
        | Op::PutWithTtl { path, .. }
        | Op::Delete { path, .. }
        | Op::DeleteIfPresent { path } => Some(path.as_str()),
        // The name of the new znode depends on its parent.
        Op::Create { path, mode, .. } if mode.is_sequential() => Some(path.parent_str()),
        Op::Create { path, .. } => Some(path.as_str()),
        _ => None,
    }
}

/// The maximum number of znodes that are prefetched at once.
pub(super) const PATHS_AHEAD: usize = 32;
