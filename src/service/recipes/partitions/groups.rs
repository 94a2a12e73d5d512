//! The state that the groups of one service share: the partitions that it owns, and the load of
//! each instance over all of them.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard, RwLock};

use super::{plan::loads, roster::session_of};
use crate::{path::Path, service::Term, task::Notify};

#[derive(Default)]
pub(in crate::service) struct Groups {
    terms: RwLock<BTreeMap<Path, BTreeMap<u32, Term>>>,
    loads: Mutex<Loads>,
    loads_changed: Notify,
    planning: Mutex<()>,
}

/// The number of partitions of each session, according to the plans.
#[derive(Default)]
struct Loads {
    by_group: BTreeMap<Path, BTreeMap<u64, usize>>,
    total: BTreeMap<u64, usize>,
    version: u64,
}

/// The entry of a running job. Dropping it also ends the term, although the job's thread may still
/// have its guard.
pub(super) struct Owned<'a> {
    groups: &'a Groups,
    group: &'a Path,
    partition: u32,
    term: Term,
}

impl Groups {
    pub(super) fn own<'a>(&'a self, group: &'a Path, partition: u32, term: &Term) -> Owned<'a> {
        let mut terms = self.terms.write();
        let replaced = terms.entry(group.clone()).or_default().insert(partition, term.clone());
        drop(terms);
        drop(replaced);
        Owned { groups: self, group, partition, term: term.clone() }
    }

    pub(super) fn term(&self, group: &str, partition: u32) -> Option<Term> {
        self.terms.read().get(group)?.get(&partition).cloned()
    }

    /// Keeps other groups from planning, so that they do not all choose the same idle instance.
    pub(super) fn lock_planning(&self) -> MutexGuard<'_, ()> {
        self.planning.lock()
    }

    /// Records the plan of a group. An empty one removes the group.
    pub(super) fn set_plan(&self, group: &Path, plan: &[u8]) {
        let mut new = BTreeMap::new();
        for (name, load) in loads(plan) {
            *new.entry(session_of(name).unwrap_or(0)).or_default() += load;
        }
        let mut state = self.loads.lock();
        let old = state.by_group.remove(group).unwrap_or_default();
        let has_changed = old != new;
        for (session, load) in &new {
            *state.total.entry(*session).or_default() += load;
        }
        for (session, load) in old {
            let total = state.total.remove(&session).expect("the old load was counted") - load;
            state.total.extend((total > 0).then_some((session, total)));
        }
        state.by_group.extend((!new.is_empty()).then(|| (group.clone(), new)));
        state.version += u64::from(has_changed);
        drop(state);
        if has_changed {
            self.loads_changed.notify_all();
        }
    }

    /// Returns the number of partitions that the member `name` has in other groups.
    pub(super) fn load_elsewhere(&self, group: &Path, name: &str) -> usize {
        let Some(session) = session_of(name) else { return 0 };
        let state = self.loads.lock();
        let here = state.by_group.get(group).and_then(|loads| loads.get(&session));
        state.total.get(&session).unwrap_or(&0) - here.unwrap_or(&0)
    }

    /// Waits for a change of any load after this call.
    pub(super) fn loads_changed(&self) -> impl Future<Output = ()> {
        let seen = self.loads.lock().version;
        self.loads_changed.wait_for(move || (self.loads.lock().version != seen).then_some(()))
    }
}

impl Drop for Owned<'_> {
    fn drop(&mut self) {
        self.term.end();
        let mut terms = self.groups.terms.write();
        let Some(owned) = terms.get_mut(self.group) else { return };
        // After a lost session, the next job may have begun already.
        if owned.get(&self.partition).is_some_and(|term| term.token() == self.term.token()) {
            owned.remove(&self.partition);
        }
        if owned.is_empty() {
            terms.remove(self.group);
        }
    }
}
