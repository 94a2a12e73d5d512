//! A map of znodes that readers can keep immutable copies of.
//!
//! The public type of a copy is `Arc<BTreeMap>`, which shares no structure with the next one. To
//! avoid cloning the map for each change while a reader keeps the last copy, that copy is *retired*
//! and later reused: once its readers have dropped it, only the paths that have changed since are
//! updated. These copies are unrelated to Raft's snapshots.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
    sync::Arc,
};

use bytes::Bytes;

use crate::base::path::Path;

/// An immutable copy of the data of some znodes, by path.
pub(super) type Znodes = Arc<BTreeMap<Path, Bytes>>;

/// The current map of a follower (`Followed`), and the earlier maps that may be reused.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    current: Znodes,
    /// Oldest first.
    retired: VecDeque<Retired>,
}

/// An earlier map, which readers may still hold.
#[derive(Debug)]
struct Retired {
    znodes: Znodes,
    /// The paths at which this copy may differ from the current one.
    outdated: BTreeSet<Path>,
}

impl Snapshots {
    pub(super) fn new(znodes: BTreeMap<Path, Bytes>) -> Self {
        Self { current: Arc::new(znodes), retired: VecDeque::new() }
    }

    pub(super) fn current(&self) -> &Znodes {
        &self.current
    }

    /// Sets the data at `path`, or removes the entry.
    pub(super) fn set(&mut self, path: Path, data: Option<Bytes>) {
        // A map that a reader holds must not change.
        if Arc::get_mut(&mut self.current).is_none() {
            self.retire_current();
        }

        // A retired map is given up once a quarter of it is outdated. Each update costs a lookup in
        // both maps, so cloning is then cheaper.
        let outdated_max = self.current.len() / 4;
        for retired in &mut self.retired {
            retired.outdated.insert(path.clone());
        }
        self.retired.retain(|retired| retired.outdated.len() <= outdated_max);

        set(&mut self.current, path, data);
    }

    /// Replaces the current map with an equal one that no reader has.
    fn retire_current(&mut self) {
        // The newest map without a reader has the fewest outdated paths.
        let unused = self
            .retired
            .iter_mut()
            .rposition(|snapshot| Arc::get_mut(&mut snapshot.znodes).is_some());
        let next = match unused.and_then(|index| self.retired.remove(index)) {
            Some(Retired { mut znodes, outdated }) => {
                for path in outdated {
                    let data = self.current.get(&path).cloned();
                    set(&mut znodes, path, data);
                }
                znodes
            }
            None => Arc::new(BTreeMap::clone(&self.current)),
        };

        if self.retired.len() == RETIRED_MAX {
            self.retired.pop_front();
        }
        let znodes = mem::replace(&mut self.current, next);
        self.retired.push_back(Retired { znodes, outdated: BTreeSet::new() });
    }
}

fn set(znodes: &mut Znodes, path: Path, data: Option<Bytes>) {
    let znodes = Arc::make_mut(znodes);
    match data {
        Some(data) => znodes.insert(path, data),
        None => znodes.remove(&path),
    };
}

/// Readers can keep this many different copies at a time without causing clones.
const RETIRED_MAX: usize = 4;
