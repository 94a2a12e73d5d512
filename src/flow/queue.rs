//! A queue in which flows take turns.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
};

use super::Flow;
use crate::mutant::Mutant;

/// A queue that is first in, first out until an item has to wait. From then on, each flow gets an
/// equal share by cost, so a cheap item passes the backlogs of other flows. The items of one flow
/// always keep their order.
///
/// This is self-clocked fair queueing: the next item is the one that would finish first if all
/// flows were served at once.
#[derive(Debug)]
pub(crate) struct FairQueue<T> {
    /// The items that have not had to wait yet. They follow those in `backlogs`.
    arrivals: VecDeque<(Flow, Item<T>)>,
    backlogs: BTreeMap<Flow, Backlog<T>>,
    /// The flows of `backlogs` that are not parked.
    turns: BTreeMap<Turn, Flow>,
    parked: Vec<Flow>,
    /// The finish of the last item that was taken.
    clock: u64,
    last_turn: u64,
    len: usize,
}

/// The decision about the next item of a flow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Admission {
    Take,
    /// The item is obsolete.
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
struct Backlog<T> {
    items: VecDeque<Item<T>>,
    turn: Turn,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
struct Turn {
    finish: u64,
    /// Orders equal finishes by arrival.
    number: u64,
}

impl<T> FairQueue<T> {
    pub(crate) fn push(&mut self, flow: Flow, cost: u64, value: T) {
        self.len += 1;
        self.arrivals.push_back((flow, Item { cost, value }));
    }

    /// Adds an item that has had its turn before, ahead of all that have not.
    pub(crate) fn push_front(&mut self, flow: Flow, value: T) {
        self.len += 1;
        let item = Item { cost: 0, value };
        if Mutant::FlowsInOneLine.active() {
            return self.arrivals.push_front((flow, item));
        }
        self.separate();
        let mut items = self.remove(flow);
        items.push_front(item);
        self.insert(flow, items);
    }

    /// Removes and returns the next item that `decide` takes.
    pub(crate) fn pop(&mut self, mut decide: impl FnMut(Flow, &T) -> Admission) -> Option<T> {
        while self.backlogs.is_empty() {
            let (flow, item) = self.arrivals.front()?;
            match decide(*flow, &item.value) {
                Admission::Take => return self.pop_arrival(),
                Admission::Discard => drop(self.pop_arrival()),
                Admission::Park | Admission::Stop => break,
            }
        }
        self.separate();
        loop {
            let (&turn, &flow) = self.turns.first_key_value()?;
            match decide(flow, &self.backlogs[&flow].items[0].value) {
                Admission::Take => {
                    self.clock = self.clock.max(turn.finish);
                    return self.pop_of(flow);
                }
                Admission::Discard => drop(self.pop_of(flow)),
                Admission::Park => self.parked.extend(self.turns.remove(&turn)),
                Admission::Stop => return None,
            }
        }
    }

    /// Removes and returns the first item of `flow`, out of turn.
    pub(crate) fn pop_of(&mut self, flow: Flow) -> Option<T> {
        self.separate();
        let mut items = self.remove(flow);
        let Some(first) = items.pop_front() else {
            let at = self.arrivals.iter().position(|(own, _)| *own == flow)?;
            self.len -= 1;
            return self.arrivals.remove(at).map(|(_, item)| item.value);
        };
        self.len -= 1;
        self.insert(flow, items);
        Some(first.value)
    }

    /// Lets the parked flows take part again, each with the turn that it had.
    pub(crate) fn unpark(&mut self) {
        for flow in self.parked.drain(..) {
            self.turns.extend(self.backlogs.get(&flow).map(|backlog| (backlog.turn, flow)));
        }
    }

    /// Treats all items as having had to wait.
    pub(crate) fn separate(&mut self) {
        if Mutant::FlowsInOneLine.active() {
            return;
        }
        while let Some((flow, item)) = self.arrivals.pop_front() {
            match self.backlogs.get_mut(&flow) {
                Some(backlog) => backlog.items.push_back(item),
                None => self.insert(flow, VecDeque::from([item])),
            }
        }
    }

    /// Removes and returns the items for which `is_removed` holds. The flows keep their turns.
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
                self.turns.remove(&backlog.turn);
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

    /// Returns the number of items of `flow`. It is slow unless they have all had to wait.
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

    fn remove(&mut self, flow: Flow) -> VecDeque<Item<T>> {
        let Some(backlog) = self.backlogs.remove(&flow) else { return VecDeque::new() };
        self.turns.remove(&backlog.turn);
        backlog.items
    }

    /// Gives `flow` a turn for the first of `items`, if there is one.
    fn insert(&mut self, flow: Flow, items: VecDeque<Item<T>>) {
        let Some(first) = items.front() else { return };
        self.last_turn += 1;
        let turn = Turn { finish: self.clock.saturating_add(first.cost), number: self.last_turn };
        self.turns.insert(turn, flow);
        self.backlogs.insert(flow, Backlog { items, turn });
    }
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self {
            arrivals: VecDeque::new(),
            backlogs: BTreeMap::new(),
            turns: BTreeMap::new(),
            parked: Vec::new(),
            clock: 0,
            last_turn: 0,
            len: 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::SessionId;

    fn flow(number: u64) -> Flow {
        Flow::Session(SessionId::new(number).unwrap())
    }

    fn queue(items: &[(u64, u64, &'static str)]) -> FairQueue<&'static str> {
        let mut queue = FairQueue::default();
        items.iter().for_each(|&(number, cost, name)| queue.push(flow(number), cost, name));
        queue
    }

    fn take_all(queue: &mut FairQueue<&'static str>) -> Vec<&'static str> {
        std::iter::from_fn(|| queue.pop(|_, _| Admission::Take)).collect()
    }

    const MIXED: [(u64, u64, &str); 6] =
        [(1, 10, "a1"), (1, 1, "a2"), (1, 10, "a3"), (2, 4, "b1"), (2, 4, "b2"), (2, 4, "b3")];

    #[test]
    fn items_that_never_wait_keep_the_order_of_their_arrival() {
        assert_eq!(take_all(&mut queue(&MIXED)), ["a1", "a2", "a3", "b1", "b2", "b3"]);
    }

    #[test]
    fn flows_that_wait_get_equal_shares_and_keep_their_own_order() {
        let mut queue = queue(&MIXED);
        assert_eq!(queue.pop(|_, _| Admission::Stop), None);
        assert_eq!((queue.len(), queue.len_of(flow(1))), (6, 3));
        assert_eq!(take_all(&mut queue), ["b1", "b2", "a1", "a2", "b3", "a3"]);
        assert!(queue.is_empty());
    }

    #[test]
    fn a_parked_flow_is_passed_and_then_goes_first() {
        let mut queue = queue(&[(1, 1, "a1"), (2, 4, "b1"), (2, 4, "b2")]);
        let parks = |own, _: &_| if own == flow(1) { Admission::Park } else { Admission::Take };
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
        assert_eq!(take_all(&mut queue), ["a0", "b4", "a1", "a3"]);
    }
}
