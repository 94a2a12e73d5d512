//! The state that all groups of one service share: the terms of the partitions that the service
//! owns, for `partition_term`, and the load of each instance, for its planners.

use std::collections::BTreeMap;

use parking_lot::{Mutex, MutexGuard, RwLock};

use super::{plan::loads, roster::session_of};
use crate::{
    base::{collections::SlabMap, path::Path},
    service::Term,
    sys::task::Notify,
};

/// The terms and loads of all groups in which one service takes part.
#[derive(Default)]
pub(in crate::service) struct Groups {
    /// The terms of the running jobs, by the path of the group and the partition.
    terms: RwLock<SlabMap<Path, SlabMap<u32, Term>>>,
    loads: Mutex<Loads>,
    loads_changed: Notify,
    /// Held while a planner of this service chooses from the loads and records its new plan.
    planning: Mutex<()>,
}

/// The number of partitions of each instance, according to the plans. An instance is identified by
/// the id of its session, which is the same in all its groups.
#[derive(Default)]
struct Loads {
    by_group: SlabMap<Path, BTreeMap<u64, usize>>,
    /// The sum of `by_group` for each session. It has no entries of 0.
    total: BTreeMap<u64, usize>,
    /// Grows with each change of a load.
    version: u64,
}

/// The registration of a running job in [`Groups`]. Dropping it removes the entry and ends the
/// term, even if the thread of a blocking job still has the `JobGuard`, whose drop would end it
/// otherwise.
pub(super) struct OwnedPartition<'a> {
    groups: &'a Groups,
    group: &'a Path,
    partition: u32,
    term: Term,
}

impl Groups {
    /// Registers `term` as that of a partition's job, until the result is dropped.
    pub(super) fn own<'a>(
        &'a self,
        group: &'a Path,
        partition: u32,
        term: &Term,
    ) -> OwnedPartition<'a> {
        let mut terms = self.terms.write();
        let replaced = terms.entry(group.clone()).or_default().insert(partition, term.clone());
        // Release the lock before the term of an earlier job is dropped.
        drop(terms);
        drop(replaced);
        OwnedPartition { groups: self, group, partition, term: term.clone() }
    }

    /// Returns the term of the job that runs here for `partition`, if any.
    pub(super) fn term(&self, group: &str, partition: u32) -> Option<Term> {
        self.terms.read().get_by_str(group)?.get(&partition).cloned()
    }

    /// Keeps other groups from planning, so that they do not all choose the same idle instance.
    pub(super) fn lock_planning(&self) -> MutexGuard<'_, ()> {
        self.planning.lock()
    }

    /// Records the plan of a group. An empty one removes the group.
    pub(super) fn set_plan(&self, group: &Path, plan: &[u8]) {
        let mut new = BTreeMap::new();
        for (name, load) in loads(plan) {
            // A name without a session, as in a plan that was edited by hand, counts for session 0,
            // which does not exist.
            *new.entry(session_of(name).unwrap_or(0)).or_default() += load;
        }

        let mut state = self.loads.lock();
        let has_changed = state.replace(group, new);
        drop(state);
        if has_changed {
            self.loads_changed.notify_all();
        }
    }

    /// Returns the number of partitions that an instance has in other groups. `name` is that of its
    /// znode in `group`, and starts with the id of its session.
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

impl Loads {
    /// Replaces the loads of `group`, and updates the totals. Returns whether any load has changed.
    fn replace(&mut self, group: &Path, new: BTreeMap<u64, usize>) -> bool {
        let old = self.by_group.remove(group).unwrap_or_default();
        let has_changed = old != new;
        for (session, load) in &new {
            *self.total.entry(*session).or_default() += load;
        }
        for (session, load) in old {
            let total = self.total.remove(&session).expect("the old load was counted") - load;
            if total > 0 {
                self.total.insert(session, total);
            }
        }

        if !new.is_empty() {
            self.by_group.insert(group.clone(), new);
        }
        if has_changed {
            self.version += 1;
        }
        has_changed
    }
}

impl Drop for OwnedPartition<'_> {
    fn drop(&mut self) {
        self.term.end();
        let mut terms = self.groups.terms.write();
        let Some(owned) = terms.get_mut(self.group) else { return };
        // After a lost session, the next job of this partition may have begun already, and its
        // entry must stay.
        if owned.get(&self.partition).is_some_and(|term| term.token() == self.term.token()) {
            owned.remove(&self.partition);
        }
        if owned.is_empty() {
            terms.remove(self.group);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        sync::{
            Arc,
            atomic::{AtomicBool, Ordering},
        },
        task::{Context, Wake, Waker},
    };

    use futures_util::FutureExt;

    use super::*;
    use crate::{driver::tests::Testbed, service::Service};

    struct WakeFlag(AtomicBool);

    impl Wake for WakeFlag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    #[test]
    fn the_end_of_a_job_ends_its_term_and_removes_only_its_own_entry() {
        let mut testbed = Testbed::new();
        let service = Service::new(testbed.client(1));
        // Two locks provide terms with different tokens, which stand for two successive jobs of
        // partition 0.
        let [old, new] = ["/old", "/new"].map(|path| {
            let mut acquired = pin!(service.lock(path).acquire());
            testbed.until("a lock", |_| acquired.as_mut().now_or_never()).unwrap()
        });
        let groups = Groups::default();
        let group = Path::new("/group").unwrap();
        let old_job = groups.own(&group, 0, old.term());
        let new_job = groups.own(&group, 0, new.term());
        drop(old_job);
        assert!(!old.term().is_held());
        assert_eq!(groups.term("/group", 0).map(|term| term.token()), Some(new.term().token()));
        drop(new_job);
        assert!(groups.terms.read().is_empty());
    }

    #[test]
    fn the_load_of_a_session_is_the_sum_of_its_shares_in_the_latest_plans_of_other_groups() {
        let groups = Groups::default();
        let [first, second, third] = ["/a", "/b", "/c"].map(|path| Path::new(path).unwrap());
        // A name starts with the id of its session, in 16 hexadecimal digits. `member` and
        // `sibling` belong to session 7, and `stranger` to session 8.
        let member = "00000000000000070001-member";
        let sibling = "00000000000000070002-member";
        let stranger = "00000000000000080001-member";
        // Each line of a plan has a name and its partitions. The last two columns are whether the
        // plan changes any load, and the partitions of session 7 outside the third group.
        for (group, plan, is_change, load) in [
            (&first, format!("{member} 0 1\n{sibling} 2\n{stranger} 3"), true, 3),
            (&second, format!("{member} 0"), true, 4),
            (&second, format!("{member} 1"), false, 4),
            (&third, format!("{member} 0"), true, 4),
            (&first, String::new(), true, 1),
            (&second, String::new(), true, 0),
        ] {
            let is_woken = Arc::new(WakeFlag(AtomicBool::new(false)));
            let waker = Waker::from(Arc::clone(&is_woken));
            let mut changed = pin!(groups.loads_changed());
            assert!(changed.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
            groups.set_plan(group, plan.as_bytes());
            assert_eq!(is_woken.0.load(Ordering::Relaxed), is_change, "{group}: {plan}");
            assert_eq!(changed.now_or_never().is_some(), is_change, "{group}: {plan}");
            assert_eq!(groups.load_elsewhere(&third, member), load, "{group}: {plan}");
        }

        // Groups and sessions come and go for as long as the service runs, so an entry that
        // remained after its group would be a leak.
        groups.set_plan(&third, &[]);
        let loads = groups.loads.lock();
        assert!(loads.by_group.is_empty() && loads.total.is_empty());
    }
}
