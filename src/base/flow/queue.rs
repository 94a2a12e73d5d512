//! A queue that gives each flow an equal share (docs/design/flow-control.md, "Flows").

use std::{borrow::Cow, collections::VecDeque, mem};

use super::Flow;
use crate::base::{
    collections::{Key, SlabMap},
    mutant::Mutant,
};

/// A queue that is first in, first out until an item has to wait. From then on, each flow gets an
/// equal share by cost, so a cheap item passes the backlogs of other flows. The items of one flow
/// always keep their order.
///
/// This is self-clocked fair queueing: the next item is the one that would finish first if all
/// flows were served at once.
#[derive(Debug)]
pub(crate) struct FairQueue<T> {
    /// The items that have not had to wait yet, in the order of arrival. They come after the items
    /// in `backlogs`.
    arrivals: VecDeque<(Flow, Item<T>)>,
    /// The items that have had to wait, by flow.
    backlogs: SlabMap<Flow, FlowBacklog<T>>,
    /// The flows of `backlogs` that are not parked, in the order in which they are served.
    schedule: SlabMap<Tag, Flow>,
    /// The flows that are left out of `schedule` until [`unpark`](Self::unpark).
    parked: Vec<Flow>,
    /// The highest [`Tag::finish`] of the items that were taken. It is measured in units of cost.
    virtual_time: u64,
    /// The [`Tag::number`] of the newest tag.
    last_tag_number: u64,
    len: usize,
}

/// The decision about the next item of a flow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FlowAdmission {
    /// The item is removed and returned.
    Take,
    /// The item is obsolete, and is dropped.
    Discard,
    /// The flow has to wait until [`FairQueue::unpark`], but others may go on.
    Park,
    /// All flows have to wait.
    Stop,
}

#[derive(Debug)]
struct Item<T> {
    cost: u64,
    value: T,
}

/// The waiting items of one flow. There is at least one.
#[derive(Debug)]
struct FlowBacklog<T> {
    items: VecDeque<Item<T>>,
    /// The tag of the first item.
    tag: Tag,
}

/// The place of a flow's first item in the order of service. The lowest tag goes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
struct Tag {
    /// The virtual time at which the item became the first of its flow, plus the item's cost.
    finish: u64,
    /// Orders equal finishes by arrival.
    number: u64,
}

impl Key for Tag {
    type Repr = (u64, u64);

    fn repr(&self) -> Cow<'_, (u64, u64)> {
        Cow::Owned((self.finish, self.number))
    }
}

impl<T> FairQueue<T> {
    /// Adds an item at the end of `flow`. An item with a higher `cost` uses more of the flow's
    /// share.
    pub(crate) fn push(&mut self, flow: Flow, cost: u64, value: T) {
        self.len += 1;
        self.arrivals.push_back((flow, Item { cost, value }));
    }

    /// Puts an item that was taken before back at the front of its flow. The item costs nothing,
    /// because the flow was charged for it the first time.
    pub(crate) fn push_front(&mut self, flow: Flow, value: T) {
        self.len += 1;
        let item = Item { cost: 0, value };
        if Mutant::FlowsInOneLine.active() {
            self.arrivals.push_front((flow, item));
            return;
        }
        self.separate_flows();
        let mut items = self.take_backlog(flow);
        items.push_front(item);
        self.insert_backlog(flow, items);
    }

    /// Offers items to `decide` in the order of service, and removes and returns the first that it
    /// takes.
    pub(crate) fn pop(&mut self, mut decide: impl FnMut(Flow, &T) -> FlowAdmission) -> Option<T> {
        // While no item has had to wait, serve the items in the order of arrival.
        while self.backlogs.is_empty() {
            let (flow, item) = self.arrivals.front()?;
            match decide(*flow, &item.value) {
                FlowAdmission::Take => return self.pop_arrival(),
                FlowAdmission::Discard => drop(self.pop_arrival()),
                FlowAdmission::Park | FlowAdmission::Stop => break,
            }
        }

        self.separate_flows();
        loop {
            let (&tag, &flow) = self.schedule.first_key_value()?;
            match decide(flow, &self.backlogs[&flow].items[0].value) {
                FlowAdmission::Take => {
                    // A flow that was parked has kept its old tag, which must not set the time
                    // back.
                    self.virtual_time = self.virtual_time.max(tag.finish);
                    return self.pop_of(flow);
                }
                FlowAdmission::Discard => drop(self.pop_of(flow)),
                FlowAdmission::Park => {
                    self.schedule.remove(&tag);
                    self.parked.push(flow);
                }
                FlowAdmission::Stop => return None,
            }
        }
    }

    /// Removes and returns the first item of `flow`, even if other flows are ahead of it.
    pub(crate) fn pop_of(&mut self, flow: Flow) -> Option<T> {
        self.separate_flows();
        let mut items = self.take_backlog(flow);
        let Some(first) = items.pop_front() else {
            // Arrivals are left at this point only if the mutant has disabled `separate_flows`.
            let at = self.arrivals.iter().position(|(own, _)| *own == flow)?;
            self.len -= 1;
            return self.arrivals.remove(at).map(|(_, item)| item.value);
        };
        self.len -= 1;
        self.insert_backlog(flow, items);
        Some(first.value)
    }

    /// Schedules the parked flows again, each with the tag that it had.
    pub(crate) fn unpark(&mut self) {
        for flow in self.parked.drain(..) {
            // The flow's items may have been removed while it was parked.
            if let Some(backlog) = self.backlogs.get(&flow) {
                self.schedule.insert(backlog.tag, flow);
            }
        }
    }

    /// Moves all arrivals to the backlogs of their flows, so that they are served by share and no
    /// longer in the order of arrival.
    pub(crate) fn separate_flows(&mut self) {
        if Mutant::FlowsInOneLine.active() {
            return;
        }
        while let Some((flow, item)) = self.arrivals.pop_front() {
            match self.backlogs.get_mut(&flow) {
                Some(backlog) => backlog.items.push_back(item),
                None => self.insert_backlog(flow, VecDeque::from([item])),
            }
        }
    }

    /// Removes and returns the items for which `is_removed` holds. The flows keep their tags.
    pub(crate) fn extract(&mut self, mut is_removed: impl FnMut(&T) -> bool) -> Vec<T> {
        let mut removed = Vec::new();
        for backlog in self.backlogs.values_mut() {
            for item in mem::take(&mut backlog.items) {
                if is_removed(&item.value) {
                    removed.push(item.value);
                } else {
                    backlog.items.push_back(item);
                }
            }
            if backlog.items.is_empty() {
                self.schedule.remove(&backlog.tag);
            }
        }
        self.backlogs.retain(|_, backlog| !backlog.items.is_empty());

        for (flow, item) in mem::take(&mut self.arrivals) {
            if is_removed(&item.value) {
                removed.push(item.value);
            } else {
                self.arrivals.push_back((flow, item));
            }
        }

        self.len -= removed.len();
        removed
    }

    /// Returns the number of items of `flow`. This scans all items that have not had to wait.
    pub(crate) fn len_of(&self, flow: Flow) -> usize {
        let arrived = self.arrivals.iter().filter(|(own, _)| *own == flow).count();
        arrived + self.backlogs.get(&flow).map_or(0, |backlog| backlog.items.len())
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }

    fn pop_arrival(&mut self) -> Option<T> {
        let (_, item) = self.arrivals.pop_front()?;
        self.len -= 1;
        Some(item.value)
    }

    /// Removes the backlog of `flow` and its tag, and returns its items.
    fn take_backlog(&mut self, flow: Flow) -> VecDeque<Item<T>> {
        let Some(backlog) = self.backlogs.remove(&flow) else { return VecDeque::new() };
        self.schedule.remove(&backlog.tag);
        backlog.items
    }

    /// Stores `items` as the backlog of `flow` under a new tag, unless `items` is empty.
    fn insert_backlog(&mut self, flow: Flow, items: VecDeque<Item<T>>) {
        let Some(first) = items.front() else { return };
        self.last_tag_number += 1;
        let tag = Tag {
            finish: self.virtual_time.saturating_add(first.cost),
            number: self.last_tag_number,
        };
        self.schedule.insert(tag, flow);
        self.backlogs.insert(flow, FlowBacklog { items, tag });
    }
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self {
            arrivals: VecDeque::new(),
            backlogs: SlabMap::new(),
            schedule: SlabMap::new(),
            parked: Vec::new(),
            virtual_time: 0,
            last_tag_number: 0,
            len: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::SessionId;

    fn flow(number: u64) -> Flow {
        Flow::Session(SessionId::new(number).unwrap())
    }

    /// Returns a queue with these items, each of which is (flow number, cost, name).
    fn queue(items: &[(u64, u64, &'static str)]) -> FairQueue<&'static str> {
        let mut queue = FairQueue::default();
        for &(number, cost, name) in items {
            queue.push(flow(number), cost, name);
        }
        queue
    }

    fn take_all(queue: &mut FairQueue<&'static str>) -> Vec<&'static str> {
        std::iter::from_fn(|| queue.pop(|_, _| FlowAdmission::Take)).collect()
    }

    /// Three items of flow 1, named `a`, and then three of flow 2, named `b`.
    const MIXED: [(u64, u64, &str); 6] =
        [(1, 10, "a1"), (1, 1, "a2"), (1, 10, "a3"), (2, 4, "b1"), (2, 4, "b2"), (2, 4, "b3")];

    #[test]
    fn items_that_never_wait_keep_the_order_of_their_arrival() {
        assert_eq!(take_all(&mut queue(&MIXED)), ["a1", "a2", "a3", "b1", "b2", "b3"]);
    }

    #[test]
    fn flows_that_wait_get_equal_shares_and_keep_their_own_order() {
        let mut queue = queue(&MIXED);
        // The refusal makes all items wait.
        assert_eq!(queue.pop(|_, _| FlowAdmission::Stop), None);
        assert_eq!((queue.len(), queue.len_of(flow(1))), (6, 3));
        // The items finish at the sums of their flow's costs: `a` at 10, 11 and 21, and `b` at 4, 8
        // and 12.
        assert_eq!(take_all(&mut queue), ["b1", "b2", "a1", "a2", "b3", "a3"]);
        assert!(queue.is_empty());
    }

    #[test]
    fn a_parked_flow_is_passed_and_then_goes_first() {
        let mut queue = queue(&[(1, 1, "a1"), (2, 4, "b1"), (2, 4, "b2")]);
        let parks =
            |own, _: &_| if own == flow(1) { FlowAdmission::Park } else { FlowAdmission::Take };
        assert_eq!(queue.pop(parks), Some("b1"));
        queue.unpark();
        assert_eq!(take_all(&mut queue), ["a1", "b2"]);
    }

    #[test]
    fn items_are_returned_to_the_front_and_extracted() {
        let mut queue = queue(&MIXED);
        queue.push_front(flow(1), "a0");
        assert_eq!(queue.extract(|name| name.starts_with('b') || *name == "a2").len(), 4);
        queue.push(flow(2), 4, "b4");
        // `a0` costs nothing, and `b4` finishes at 4, before `a1` at 10.
        assert_eq!(take_all(&mut queue), ["a0", "b4", "a1", "a3"]);
    }

    #[test]
    fn extraction_takes_the_same_items_whether_or_not_they_have_waited() {
        for have_waited in [false, true] {
            let mut queue = queue(&MIXED);
            if have_waited {
                queue.separate_flows();
            }
            let extracted = queue.extract(|name| name.starts_with('b') || *name == "a2");
            assert_eq!(extracted, ["a2", "b1", "b2", "b3"]);
            assert_eq!(queue.len(), 2);
            assert_eq!(take_all(&mut queue), ["a1", "a3"]);
            assert!(queue.is_empty());

            // No item waits any more, so the order is that of arrival again.
            queue.push(flow(1), 10, "a4");
            queue.push(flow(2), 1, "b4");
            assert_eq!(take_all(&mut queue), ["a4", "b4"]);
        }
    }

    #[test]
    fn flows_with_equal_costs_take_turns_in_the_order_of_their_arrival() {
        let mut queue = queue(&[(2, 1, "b1"), (2, 1, "b2"), (1, 1, "a1"), (1, 1, "a2")]);
        queue.separate_flows();
        assert_eq!(take_all(&mut queue), ["b1", "a1", "b2", "a2"]);
    }
}
