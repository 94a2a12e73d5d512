//! The sharing of long lists of events among watches (docs/design/flow-control.md, "Events").
//!
//! [`Output::Events`] is public, and owns its events. For a shared list, the output is therefore
//! queued as a placeholder without events. The list waits here until the host takes it with
//! [`Sharing::take`], or [`Sharing::unshare`] copies it into the placeholder.
//!
//! Watches share a list if they have the same filter, ask for the same kinds of event with the same
//! content, and are allowed by the same ACLs. Each owner still needs its own copy: a `Watcher`
//! makes it on the thread that reads it, and a remote client's connection in parts. The followers
//! of one path get one copy for all, or are reloaded if the turn has already copied 65,536 shared
//! events. A bare node copies within the budget of each drain.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    sync::{Arc, Weak},
    time::Duration,
};

use super::access::HiddenChanges;
use crate::{
    base::{
        cost::{self, Unit},
        flow::{Budget, Stage},
        id::Zxid,
        mutant::Mutant,
        op::{Detail, Event, EventKind, EventList, Filter, Identities, SharedEvents},
        path::Path,
    },
    core::{
        namespace::{Change, Namespace, TxnAcls, VisibilityKey},
        request::{Output, Watch, WatchId},
    },
};

/// A selection, the list of events that was built for it, and the changes that the list omits.
type SharedList = (Selection, Weak<SharedEvents>, HiddenChanges);

/// The shared lists of events.
#[derive(Debug, Default)]
pub(in crate::core::node) struct Sharing {
    /// The lists that a recipient may still hold, by transaction and watched path.
    lists: BTreeMap<(Zxid, Path), Vec<SharedList>>,
    /// The lists for the queued placeholders, in the order of those outputs.
    queued: VecDeque<Arc<SharedEvents>>,
    /// The number of events that the host has taken in shared lists, and has not added to its
    /// metrics yet.
    #[cfg(feature = "metrics")]
    pub(in crate::core::node) taken_events: u64,
}

/// Everything that decides which events a watch gets of one transaction.
#[derive(PartialEq, Debug)]
struct Selection {
    filter: Filter,
    kinds: Vec<EventKind>,
    detail: Detail,
    /// The effect of the ACLs on the watch's caller.
    visibility: VisibilityKey,
}

/// A transaction whose events are being built.
pub(super) struct Transaction<'a> {
    pub(super) zxid: Zxid,
    /// The ACLs of the changed znodes as of this transaction, which later ones may have replaced.
    pub(super) acls: TxnAcls<'a>,
    pub(super) namespace: &'a Namespace,
}

impl Sharing {
    /// Returns the events that `watch` gets for a transaction, and the effects of those that an ACL
    /// hides. `changes` must include all changes of the transaction that the watch selects, and may
    /// include others.
    pub(super) fn events<'a>(
        &mut self,
        txn: &Transaction<'_>,
        changes: impl ExactSizeIterator<Item = &'a Change>,
        watch: &Watch,
        identities: &Identities,
    ) -> (EventList, HiddenChanges) {
        let is_short = changes.len() <= OWN_EVENTS_MAX || Mutant::TurnsUnbounded.active();
        if is_short {
            let (events, hidden) = txn.events(changes, watch, identities);
            return (EventList::Own(events), hidden);
        }

        let selection = Selection {
            filter: watch.filter.clone(),
            kinds: watch.kinds.clone(),
            detail: watch.detail,
            visibility: txn.namespace.visibility_key(&txn.acls, txn.zxid, identities),
        };
        let known = self.lists.entry((txn.zxid, watch.filter.path().clone())).or_default();
        let mut same = known.iter().filter(|(other, ..)| *other == selection);
        if let Some((shared, hidden)) =
            same.find_map(|(_, list, hidden)| Some((list.upgrade()?, *hidden)))
        {
            return (EventList::Shared(shared), hidden);
        }

        // Only the first watch with this selection pays for building the events.
        let (events, hidden) = txn.events(changes, watch, identities);
        let shared = Arc::new(SharedEvents::new(events));
        known.retain(|(other, ..)| *other != selection);
        known.push((selection, Arc::downgrade(&shared), hidden));
        (EventList::Shared(shared), hidden)
    }

    /// Returns the output that delivers `events`. The caller must queue it before the next call,
    /// because placeholders are matched with their lists by order.
    pub(super) fn output(&mut self, watch: WatchId, zxid: Zxid, events: EventList) -> Output {
        // An output without events would be mistaken for a placeholder.
        debug_assert!(!events.is_empty(), "no events would be taken for a shared list");
        let events = match events {
            EventList::Own(events) => events,
            EventList::Shared(shared) => {
                self.queued.push_back(shared);
                Vec::new()
            }
        };
        Output::Events { watch, zxid, events }
    }

    /// Takes the list of the oldest placeholder.
    pub(in crate::core::node) fn take(&mut self) -> EventList {
        EventList::Shared(self.queued.pop_front().expect("each such output has queued a list"))
    }

    /// Copies the shared lists into their placeholders as far as the budget allows, and removes and
    /// returns the outputs before the first placeholder that is left. Without a budget, returns all
    /// outputs.
    pub(in crate::core::node) fn unshare(
        &mut self,
        outputs: &mut Vec<Output>,
        budget: Option<&mut Budget>,
    ) -> Vec<Output> {
        let mut work = Duration::ZERO;
        let mut end = outputs.len();
        for (at, output) in outputs.iter_mut().enumerate() {
            if self.queued.is_empty() {
                break;
            }
            let Output::Events { events, .. } = output else { continue };
            // Only a placeholder has no events.
            if !events.is_empty() {
                continue;
            }
            if budget.as_ref().is_some_and(|budget| !budget.allows(Stage::Events, work)) {
                end = at;
                break;
            }
            *events = self.take().into_vec();
            cost::count(Unit::Event, events.len());
            work += Unit::Event.time(events.len() as u64);
        }
        if let Some(budget) = budget {
            budget.charge(Stage::Events, work);
        }

        let rest = outputs.split_off(end);
        mem::replace(outputs, rest)
    }

    /// Returns whether any placeholder is still waiting for its events.
    pub(in crate::core::node) fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Forgets the lists that no recipient holds any more.
    pub(super) fn prune(&mut self) {
        self.lists.retain(|_, lists| {
            lists.retain(|(_, list, _)| list.strong_count() > 0);
            !lists.is_empty()
        });
    }

    /// Stops sharing the existing lists, because the state from which they were built was replaced.
    pub(super) fn forget(&mut self) {
        self.lists.clear();
    }
}

impl Transaction<'_> {
    /// Builds the events of `watch` for `changes`, and sums up those that an ACL hides.
    fn events<'a>(
        &self,
        changes: impl Iterator<Item = &'a Change>,
        watch: &Watch,
        identities: &Identities,
    ) -> (Vec<Event>, HiddenChanges) {
        let mut events = Vec::new();
        let mut hidden = HiddenChanges::default();
        for change in changes.filter(|change| watch.sees(change)) {
            match self.event(change, watch.detail, identities) {
                Some(event) => events.push(event),
                None => hidden.add(change, watch.filter.path(), identities, self.namespace),
            }
        }
        (events, hidden)
    }

    /// Returns the event for a change, if the ACLs allow `identities` to see it.
    fn event(&self, change: &Change, detail: Detail, identities: &Identities) -> Option<Event> {
        cost::count(Unit::Event, 1);
        let allowed = self.namespace.visible_detail(&self.acls, change, identities)?;
        let mut event = change.event(detail.min(allowed))?;
        // A superuser, such as the ZooKeeper listener, may pass the event on to other clients, and
        // needs the ACLs to decide which of them may see it.
        if identities.is_super() {
            event.acl = change.acl().cloned();
            // A change of a parent's children is visible to those who may read the parent.
            let above = self.namespace.acl_above(&self.acls, change);
            event.acl_above = if event.kind.changes_children() { above.cloned() } else { None };
        }
        Some(event)
    }
}

/// The most changes for which each watch builds its own events. Sharing would cost more.
const OWN_EVENTS_MAX: usize = 8;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        base::op::{Op, Txn},
        core::node::tests::{Cluster, id, plain},
    };

    /// Returns a transaction whose events are too many for each watch to build its own.
    fn put_many() -> Txn {
        let path = |number| format!("/{number}").parse().unwrap();
        Txn::all((0..=OWN_EVENTS_MAX).map(|number| Op::Put { path: path(number), data: "".into() }))
    }

    /// Returns a watch on the whole tree, with more credit than the tests use.
    fn watch_all() -> Watch {
        Watch::of(Filter::Subtree(Path::root()), 100)
    }

    #[test]
    fn a_list_is_shared_while_a_recipient_holds_it_and_the_state_is_the_same() {
        let mut cluster = Cluster::elected(1);
        // A hosted node leaves the shared lists queued, where the test can take them.
        cluster.node(id(1)).set_hosted();
        cluster.write(id(1), put_many()).unwrap();
        // Registers a watch from the beginning of the history, runs a tick, and takes its list.
        let replay = |cluster: &mut Cluster| {
            cluster.node(id(1)).watch(Watch { from: Some(Zxid::ZERO), ..watch_all() }).unwrap();
            cluster.run(1);
            cluster.node(id(1)).watches.sharing.queued.pop_front().expect("a shared list")
        };
        let first = replay(&mut cluster);
        assert!(Arc::ptr_eq(&first, &replay(&mut cluster)));

        // The node acts as if its state had been replaced.
        let node = cluster.node(id(1));
        node.resume_after_switch(node.zxid());
        assert!(!Arc::ptr_eq(&first, &replay(&mut cluster)), "the old state may have diverged");
        cluster.run(1);
        // The new list has been dropped, so the tick has forgotten it.
        assert!(cluster.node(id(1)).watches.sharing.lists.is_empty());
    }

    #[test]
    fn a_shared_list_does_not_replace_the_events_of_an_earlier_output() {
        let mut cluster = Cluster::elected(1);
        let one = Watch::of(Filter::Node("/0".parse().unwrap()), 100);
        for watch in [one, watch_all()] {
            cluster.node(id(1)).watch(watch).unwrap();
        }
        cluster.submit(id(1), plain(put_many()));
        cluster.settle();
        let counts = cluster.outputs[&id(1)].iter().filter_map(|output| match output {
            Output::Events { events, .. } => Some(events.len()),
            _ => None,
        });
        // The watch on `/0` gets its own event, and the other watch the shared list.
        assert_eq!(Vec::from_iter(counts), [1, OWN_EVENTS_MAX + 1]);
    }
}
