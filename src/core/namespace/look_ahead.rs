//! Prefetches the znodes that the next commands will touch.
//!
//! In a large tree, most of the time of a write goes to cache misses. Prefetching only affects the
//! speed, and never the state.

use crate::{
    base::op::Op,
    core::{command::Command, namespace::Namespace},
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
        // Any further znodes would be evicted from the CPU cache before they are used.
        let mut ahead = [""; PATHS_AHEAD];
        let mut count = 0;
        for (slot, path) in ahead.iter_mut().zip(paths) {
            *slot = path;
            count += 1;
        }
        // A single lookup has nothing to overlap with.
        if count > 1 {
            self.state.tree.look_ahead(&ahead[..count]);
            // Each new change pushes about one old change out of the history.
            self.state.history.look_ahead(count);
        }
    }
}

/// Returns the path whose lookup is the most likely to miss the cache when `op` is applied.
fn first_lookup(op: &Op) -> Option<&str> {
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
