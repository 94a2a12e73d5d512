//! The order in which a semaphore serves its znodes, and the part of it that the limit covers
//! (docs/design/recipes.md, "Semaphore"). The permits come first, and then the places.

use std::collections::BTreeMap;

use crate::{
    base::mutant::Mutant,
    core::recipes::{Layout, layout::sequence},
};

/// The permits and places of a semaphore, divided by whether the limit covers them.
///
/// Invariant: every key in `covered` sorts before every key in `uncovered`.
#[derive(Debug)]
pub(super) struct Queue {
    limit: u64,
    /// The covered znodes, each with its demand.
    covered: BTreeMap<Key, u64>,
    /// The other znodes, each with its demand.
    uncovered: BTreeMap<Key, u64>,
    /// The sum of the demands in `covered`.
    covered_demand: u64,
}

/// A znode's position in the queue. The order of the fields is the order of the queue.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Key {
    pub(super) part: Part,
    /// The sequence number of a place. The order of the semaphore permits does not matter.
    pub(super) number: Option<i128>,
    pub(super) name: String,
}

/// The parent of a znode.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Part {
    Permits,
    Mutex,
}

impl Queue {
    pub(super) fn new(limit: u64) -> Self {
        Self { limit, covered: BTreeMap::new(), uncovered: BTreeMap::new(), covered_demand: 0 }
    }

    /// Adds a znode, unless it is known. Call [`settle`](Self::settle) before the next query.
    pub(super) fn insert(&mut self, key: Key) {
        let demand = key.demand();
        // A key that sorts before a covered one must join `covered`, to keep the invariant. That
        // may exceed the limit until `settle` moves the boundary back.
        if self.covered.last_key_value().is_none_or(|(last, _)| *last < key) {
            self.uncovered.insert(key, demand);
        } else if self.covered.insert(key, demand).is_none() {
            self.covered_demand += demand;
        }
    }

    /// Removes a znode, if it is known. Call [`settle`](Self::settle) before the next query.
    pub(super) fn remove(&mut self, key: &Key) {
        self.covered_demand -= self.covered.remove(key).unwrap_or(0);
        self.uncovered.remove(key);
    }

    /// Moves the boundary to where the limit ends, and reports each znode that becomes covered.
    pub(super) fn settle(&mut self, mut on_covered: impl FnMut(&Key)) {
        while self.covered_demand > self.limit {
            let (key, demand) =
                self.covered.pop_last().expect("`covered_demand` is the sum of `covered`");
            self.covered_demand -= demand;
            self.uncovered.insert(key, demand);
        }
        while let Some(next) = self.uncovered.first_entry() {
            if self.covered_demand + next.get() > self.limit {
                break;
            }
            if Mutant::OnePermitAtATime.active()
                && self.covered.last_key_value().is_some_and(|(key, _)| key.part == Part::Mutex)
            {
                break;
            }
            let (key, demand) = next.remove_entry();
            on_covered(&key);
            self.covered_demand += demand;
            self.covered.insert(key, demand);
        }
        if let Some((last_covered, _)) = self.covered.last_key_value() {
            let first_uncovered = self.uncovered.keys().next();
            debug_assert!(
                first_uncovered.is_none_or(|first| last_covered < first),
                "a covered znode is behind an uncovered one"
            );
        }
    }

    /// Returns a *milestone*: an earlier place that a waiter at `place` can watch instead of
    /// following the whole queue. Returns `None` if `place` is close to being covered.
    ///
    /// The number is the position of the milestone among the uncovered places, from 1. At least
    /// that many places must be deleted before `place` can be covered.
    pub(super) fn milestone(&self, place: &Key) -> Option<(&Key, u64)> {
        // Releases alone can cover up to `limit` places, even if none of them is deleted because
        // their owners are dead. The milestone must therefore be at least that far ahead.
        let distance = usize::try_from(self.limit.max(NEAR_PLACES)).ok()?;
        // Walk from `place` towards the front. The milestone is the `distance`-th uncovered place
        // on that way.
        let ahead = self.uncovered.range(..place).rev().map(|(key, _)| key);
        let mut distant = ahead.filter(|key| key.part == Part::Mutex).skip(distance - 1);
        let milestone = distant.next()?;
        let position = 1 + distant.count() as u64;
        Some((milestone, position))
    }

    /// Returns whether a znode is covered, or `None` if it is unknown.
    pub(super) fn is_covered(&self, key: &Key) -> Option<bool> {
        if self.covered.contains_key(key) {
            Some(true)
        } else if self.uncovered.contains_key(key) {
            Some(false)
        } else {
            None
        }
    }
}

impl Key {
    /// Returns the key of the znode `name`, or `None` for a child of the mutex that has no sequence
    /// number, and so is no place.
    pub(super) fn new(part: Part, name: &str) -> Option<Self> {
        let number = match part {
            Part::Permits => None,
            Part::Mutex => Some(sequence(name)?),
        };
        Some(Self { part, number, name: name.to_owned() })
    }

    /// Returns the znode's *demand*: the number of semaphore permits that it holds or waits for.
    ///
    /// A place that does not state a number belongs to a client such as Curator or kazoo. Those
    /// assume that nobody takes a permit while they are first in the mutex, so no limit covers it,
    /// and it holds up every place behind it.
    pub(super) fn demand(&self) -> u64 {
        if self.part == Part::Permits {
            return 1;
        }
        let Some((_, rest)) = self.name.split_once(COUNT_MARK) else { return FOREIGN_DEMAND };
        let digits = rest.split(|character: char| !character.is_ascii_digit()).next();
        digits.and_then(|digits| digits.parse::<u32>().ok()).map_or(FOREIGN_DEMAND, u64::from)
    }
}

/// Returns the name, without its sequence number, of a place that waits for `count` semaphore
/// permits. Curator or kazoo takes a znode with such a name for an ordinary contender for the
/// mutex.
pub(super) fn place_prefix(layout: Layout, id: &str, count: u32) -> String {
    match layout {
        Layout::Curator => format!("_c_{id}{COUNT_MARK}{count}-lock-"),
        Layout::Kazoo => format!("{id}{COUNT_MARK}{count}__lock__"),
    }
}

/// The least distance of a milestone, in places. With a small limit, a waiter would otherwise start
/// to follow the queue only just before its turn, and leave semaphore permits idle while it lists
/// the queue.
const NEAR_PLACES: u64 = 16;
/// The demand of a place that states no number of semaphore permits. It exceeds every limit.
const FOREIGN_DEMAND: u64 = 1 << 33;
/// The text before the number of semaphore permits in a place's name.
const COUNT_MARK: &str = "-permits-";

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the place with the sequence number `number`, which waits for `count` semaphore
    /// permits.
    fn place(layout: Layout, count: u32, number: u32) -> Key {
        let name = format!("{}{number:010}", place_prefix(layout, "ab", count));
        Key::new(Part::Mutex, &name).unwrap()
    }

    /// Settles the queue, and returns the znodes that have become covered.
    fn settled(queue: &mut Queue) -> Vec<Key> {
        let mut covered = Vec::new();
        queue.settle(|key| covered.push(key.clone()));
        covered
    }

    #[test]
    fn a_place_states_its_demand_in_both_layouts() {
        assert_eq!(place(Layout::Curator, 12, 7).demand(), 12);
        assert_eq!(place(Layout::Kazoo, 3, 7).demand(), 3);
        assert_eq!(Key::new(Part::Mutex, "notes"), None);
    }

    #[test]
    fn no_limit_covers_a_place_behind_that_of_another_library() {
        let mut queue = Queue::new(u32::MAX.into());
        let before = place(Layout::Curator, 1, 1);
        let foreign = Key::new(Part::Mutex, "_c_ff-lock-0000000002").unwrap();
        let behind = place(Layout::Curator, 1, 3);
        for key in [&behind, &foreign, &before] {
            queue.insert(key.clone());
        }
        assert_eq!(settled(&mut queue), [before]);
        queue.remove(&foreign);
        assert_eq!(settled(&mut queue), [behind]);
    }

    #[test]
    fn a_new_permit_takes_precedence_over_the_last_covered_place() {
        let mut queue = Queue::new(3);
        let places = [place(Layout::Kazoo, 2, 1), place(Layout::Kazoo, 1, 2)];
        for key in &places {
            queue.insert(key.clone());
        }
        assert_eq!(settled(&mut queue), places);
        // One semaphore permit and the first place use up the limit. Inserting the same permit
        // again changes nothing.
        for _ in 0..2 {
            queue.insert(Key::new(Part::Permits, "0123").unwrap());
            assert_eq!(settled(&mut queue), []);
            assert_eq!(queue.is_covered(&places[0]), Some(true));
            assert_eq!(queue.is_covered(&places[1]), Some(false));
        }
    }

    #[test]
    fn a_znode_that_is_reported_twice_counts_once() {
        let mut queue = Queue::new(2);
        let [first, second, third] = [1, 2, 3].map(|number| place(Layout::Curator, 1, number));
        queue.insert(first.clone());
        settled(&mut queue);
        for key in [&first, &second, &third] {
            queue.insert(key.clone());
        }
        assert_eq!(settled(&mut queue), [second]);
        queue.remove(&first);
        assert_eq!(queue.is_covered(&first), None);
        assert_eq!(settled(&mut queue), [third]);
    }

    /// The owners of the places ahead may be dead, so that none of them is ever deleted.
    #[test]
    fn a_place_that_releases_alone_can_cover_has_no_milestone() {
        let limit = 40;
        let mut queue = Queue::new(limit.into());
        let places = Vec::from_iter((0..=limit).map(|number| place(Layout::Curator, 1, number)));
        for number in 0..limit {
            queue.insert(Key::new(Part::Permits, &number.to_string()).unwrap());
        }
        for key in &places {
            queue.insert(key.clone());
        }
        settled(&mut queue);
        // Place 39 is the fortieth, so releasing the 40 semaphore permits covers it.
        assert_eq!(queue.milestone(&places[39]), None);
        assert_eq!(queue.milestone(&places[40]), Some((&places[0], 1)));
    }
}
