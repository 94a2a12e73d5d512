//! The sharing of long lists of events among watches (docs/design/flow-control.md, "Events").
//!
//! [`Output::Events`] is public, and owns its events. For a shared list it is therefore queued
//! without events, and the list waits here until the host or [`Sharing::unshare`] takes it.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    sync::{Arc, Weak},
    time::Duration,
};

use crate::{
    cost::{self, Unit},
    flow::{Budget, Stage},
    id::Zxid,
    mutant::Mutant,
    namespace::{Change, Lists, Namespace, Sight},
    op::{Detail, Event, EventKind, EventList, Filter, Identities, SharedEvents},
    path::Path,
    request::{Output, Watch, WatchId},
};

type SharedList = (Selection, Weak<SharedEvents>);

#[derive(Debug, Default)]
pub(in crate::node) struct Sharing {
    /// The lists that an owner may still hold, by transaction and watched path.
    lists: BTreeMap<(Zxid, Path), Vec<SharedList>>,
    /// The lists of the queued outputs that have no events, in the same order.
    queued: VecDeque<Arc<SharedEvents>>,
    /// The number of events that a host has taken in such lists, until its meter takes that.
    #[cfg(feature = "metrics")]
    pub(in crate::node) taken_events: u64,
}

/// Everything that decides which events a watch gets of one transaction.
#[derive(PartialEq, Debug)]
struct Selection {
    filter: Filter,
    kinds: Vec<EventKind>,
    detail: Detail,
    sight: Sight,
}

/// A transaction whose events are being built.
pub(super) struct Transaction<'a> {
    pub(super) zxid: Zxid,
    pub(super) lists: Lists<'a>,
    pub(super) namespace: &'a Namespace,
}

impl Sharing {
    /// Returns the events that `watch` gets for `changes`, which include all that it selects.
    pub(super) fn events<'a>(
        &mut self,
        txn: &Transaction<'_>,
        changes: impl ExactSizeIterator<Item = &'a Change>,
        watch: &Watch,
        who: &Identities,
    ) -> EventList {
        let is_short = changes.len() <= OWN_EVENTS_MAX || Mutant::TurnsUnbounded.active();
        let selected = changes.filter(|change| watch.sees(change));
        let events = selected.filter_map(|change| txn.event(change, watch.detail, who));
        if is_short {
            return EventList::Own(events.collect());
        }
        let selection = Selection {
            filter: watch.filter.clone(),
            kinds: watch.kinds.clone(),
            detail: watch.detail,
            sight: txn.namespace.sight(&txn.lists, txn.zxid, who),
        };
        let known = self.lists.entry((txn.zxid, watch.filter.path().clone())).or_default();
        let mut same = known.iter().filter(|(other, _)| *other == selection);
        let shared = same.find_map(|(_, list)| list.upgrade()).unwrap_or_else(|| {
            let shared = Arc::new(SharedEvents::new(events.collect()));
            known.retain(|(other, _)| *other != selection);
            known.push((selection, Arc::downgrade(&shared)));
            shared
        });
        EventList::Shared(shared)
    }

    /// Returns the output that delivers `events`. It must be queued before any further one.
    pub(super) fn output(&mut self, watch: WatchId, zxid: Zxid, events: EventList) -> Output {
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

    /// Returns the list of the oldest output that has no events.
    pub(in crate::node) fn take(&mut self) -> EventList {
        EventList::Shared(self.queued.pop_front().expect("each such output has queued a list"))
    }

    /// Takes the first `outputs`, each with its own copy of its events, as far as the budget
    /// allows. Without a budget, takes all.
    pub(in crate::node) fn unshare(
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
        budget.into_iter().for_each(|budget| budget.charge(Stage::Events, work));
        let rest = outputs.split_off(end);
        mem::replace(outputs, rest)
    }

    /// Returns whether a queued output has no events.
    pub(in crate::node) fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Forgets the lists that no owner holds any more.
    pub(super) fn prune(&mut self) {
        self.lists.retain(|_, lists| {
            lists.retain(|(_, list)| list.strong_count() > 0);
            !lists.is_empty()
        });
    }

    /// Shares no earlier list from now on, because the state was replaced.
    pub(super) fn forget(&mut self) {
        self.lists.clear();
    }
}

impl Transaction<'_> {
    /// Returns the event for a change, if the ACLs allow `who` to see it.
    fn event(&self, change: &Change, detail: Detail, who: &Identities) -> Option<Event> {
        cost::count(Unit::Event, 1);
        let allowed = self.namespace.learns(&self.lists, change, who)?;
        let mut event = change.event(detail.min(allowed))?;
        if who.is_super() {
            event.acl = change.acl().cloned();
            let above = self.namespace.acl_above(&self.lists, change);
            event.acl_above = above.filter(|_| event.kind.is_of_parent()).cloned();
        }
        Some(event)
    }
}

/// The most changes for which each watch builds its own events. Sharing would cost more.
const OWN_EVENTS_MAX: usize = 8;
