//! The early removal of empty transient containers, which bounds their number (docs/design/tree.md,
//! "Too many unused containers").

use std::{sync::Arc, time::Duration};

use super::{Applied, Namespace, look_ahead::PATHS_AHEAD, znode::Znode};
use crate::base::{id::Zxid, path::Path};

/// An empty transient container, with the signs of how likely it is to be used again.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UnusedContainer<'a> {
    pub(crate) path: &'a Arc<str>,
    /// The number of children that it has had.
    pub(crate) uses: u64,
    /// The time from its creation to the deletion of its last child. It is only an estimate,
    /// because the creation has a time of the wall clock.
    pub(crate) period: Duration,
}

impl Namespace {
    /// Returns the number of containers that [`Command::ReapUnused`] could remove.
    ///
    /// [`Command::ReapUnused`]: crate::core::command::Command::ReapUnused
    pub(crate) fn unused_container_count(&self) -> usize {
        if !self.state.rules().reaps_unused {
            return 0;
        }
        self.state.tree.deadlines.unused_count()
    }

    /// Returns the empty transient containers, the longest empty first.
    pub(crate) fn unused_containers(&self) -> Vec<UnusedContainer<'_>> {
        let state = &self.state;
        let paths: Vec<&Arc<str>> = state.tree.deadlines.unused().collect();
        let mut containers = Vec::with_capacity(paths.len());
        // Few of these znodes are in the CPU's cache, and the lookups of a chunk overlap.
        for chunk in paths.chunks(PATHS_AHEAD) {
            let texts: Vec<&str> = chunk.iter().map(|path| &***path).collect();
            for (path, znode) in chunk.iter().zip(state.tree.get_all(&texts)) {
                let znode = znode.expect("the index lists only existing znodes");
                let age = Duration::from_millis(state.wall_ms.saturating_sub(znode.ctime_ms));
                let empty = Duration::from_micros(state.clock_us.saturating_sub(znode.since_us()));
                // The creation and the deletion of a child each count as a version.
                let uses = znode.listing().cversion / 2;
                containers.push(UnusedContainer { path, uses, period: age.saturating_sub(empty) });
            }
        }
        containers
    }

    /// Deletes those of `paths` that are transient containers, and have been empty since the
    /// transaction `since` or longer, with the transient parents that this leaves empty. The
    /// deletions are one transaction.
    pub(super) fn reap_unused(&mut self, paths: &[Path], since: Zxid) -> Applied {
        if !self.state.rules().reaps_unused {
            return Applied::Nothing;
        }
        let texts: Vec<&str> = paths.iter().take(PATHS_AHEAD).map(Path::as_str).collect();
        self.state.tree.look_ahead(&texts);
        self.state.history.look_ahead(texts.len());

        let at = self.stamp();
        let is_empty = |znode: &Znode| znode.is_transient() && znode.children() == 0;
        // A container that was used or created again after the leader chose it keeps the grace
        // period of that use.
        let is_unused = |znode: &Znode| is_empty(znode) && znode.listing().pzxid <= since;
        let tree = &mut self.state.tree;
        for path in paths {
            if !tree.get(path.as_str()).is_some_and(is_unused) {
                continue;
            }
            self.changes.push(tree.remove_leaf(Arc::clone(path.shared()), at));
            self.state.zxid = at.zxid;
            // The parents of a nested flood would otherwise seem to have been in use until now,
            // and displace the paths that really were.
            for parent in path.upward().skip(1) {
                if !tree.get(parent).is_some_and(is_empty) {
                    break;
                }
                self.changes.push(tree.remove_leaf(Arc::from(parent), at));
            }
        }
        Applied::Nothing
    }
}
