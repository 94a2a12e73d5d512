//! Maps and sorts that keep the compiled code small (docs/design/decisions.md, "Compiled size").
//!
//! A `BTreeMap` is still used where the crate has one of the same types anyway. `BTreeMap`s and
//! `BTreeSet`s are filled by insertion, because their `collect` sorts its input, and so would
//! compile another sort. To find what has grown, build with `-Zdump-mono-stats` on nightly Rust.

mod index;
mod key;
mod slab_map;

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
};

pub(crate) use self::{
    key::{Key, NumericKey, Wide},
    slab_map::{SlabMap, SlabSet},
};

/// An ordered map in a sorted vector, which needs a fraction of the code of a `BTreeMap`.
///
/// An insertion takes linear time. Use this only where the size has a small bound, such as one
/// entry for each member, and never where clients decide the size.
pub(crate) type SmallMap<K, V> = litemap::LiteMap<K, V>;

/// Adds the methods of `BTreeMap` that [`SmallMap`] lacks.
pub(crate) trait SmallMapExt<K, V> {
    fn values_mut<'a>(&'a mut self) -> impl Iterator<Item = &'a mut V>
    where
        V: 'a;

    /// Like `retain`, but `keep` may change the values.
    fn retain_mut(&mut self, keep: impl FnMut(&K, &mut V) -> bool);
}

impl<K, V> SmallMapExt<K, V> for SmallMap<K, V> {
    fn values_mut<'a>(&'a mut self) -> impl Iterator<Item = &'a mut V>
    where
        V: 'a,
    {
        self.iter_mut().map(|(_, value)| value)
    }

    fn retain_mut(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        let mut entries = std::mem::take(self).into_tuple_vec();
        entries.retain_mut(|(key, value)| keep(key, value));
        *self = Self::from_sorted_store_unchecked(entries);
    }
}

/// Collects an iterator by inserting each item. `Iterator::collect` sorts the items first, and
/// compiles a sort and a vector for each type of iterator.
pub(crate) trait CollectOrdered: Iterator + Sized {
    fn collect_set(self) -> BTreeSet<Self::Item>
    where
        Self::Item: Ord,
    {
        let mut set = BTreeSet::new();
        for item in self {
            set.insert(item);
        }
        set
    }

    /// Keeps the last value of a repeated key.
    fn collect_map<K: Ord, V>(self) -> BTreeMap<K, V>
    where
        Self: Iterator<Item = (K, V)>,
    {
        let mut map = BTreeMap::new();
        for (key, value) in self {
            map.insert(key, value);
        }
        map
    }

    /// Keeps the last value of a repeated key.
    fn collect_small_map<K: Ord, V>(self) -> SmallMap<K, V>
    where
        Self: Iterator<Item = (K, V)>,
    {
        let mut map = SmallMap::new();
        for (key, value) in self {
            map.insert(key, value);
        }
        map
    }
}

impl<I: Iterator> CollectOrdered for I {}

/// Sorts `items` as [`sort_by_key`] does, by their own order.
pub(crate) fn sort<T: Ord>(items: &mut [T]) {
    let order = sorted_positions(items.len(), &|left, right| items[left].cmp(&items[right]));
    permute(order, &mut |left, right| items.swap(left, right));
}

/// Sorts `items` stably, with one copy of the standard library's sort for all types.
///
/// This allocates, and compares through a pointer. Code that runs for each request should use the
/// methods of slices.
pub(crate) fn sort_by_key<T, K: Ord>(items: &mut [T], key: impl Fn(&T) -> K) {
    let compare = |left: usize, right: usize| key(&items[left]).cmp(&key(&items[right]));
    let order = sorted_positions(items.len(), &compare);
    permute(order, &mut |left, right| items.swap(left, right));
}

/// Returns the positions `0..len` in the order of their items. It is not generic, so the sort is
/// compiled only once.
fn sorted_positions(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut positions: Vec<usize> = (0..len).collect();
    positions.sort_by(|left, right| compare(*left, *right));
    positions
}

/// Moves the item at `sources[target]` to `target`, for every target.
fn permute(mut sources: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..sources.len() {
        // This follows one cycle of the permutation. A finished position becomes its own source.
        let mut target = start;
        while sources[target] != start {
            let source = sources[target];
            swap(target, source);
            sources[target] = target;
            target = source;
        }
        sources[target] = target;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_short_sequence_is_sorted_and_collected_as_by_the_standard_library() {
        for len in 0..=5_u32 {
            // The digits of `digits` in base `len` are the keys, which gives every sequence of
            // `len` keys, with repetitions. Each key is paired with its position, which shows
            // whether a sort is stable.
            for digits in 0..len.pow(len) {
                let items: Vec<_> = (0..len).map(|at| (digits / len.pow(at) % len, at)).collect();
                let mut expected = items.clone();
                expected.sort_by_key(|(key, _)| *key);

                let mut by_key = items.clone();
                sort_by_key(&mut by_key, |(key, _)| *key);
                assert_eq!(by_key, expected);
                let mut whole = items.clone();
                sort(&mut whole);
                assert_eq!(whole, expected);

                let map = BTreeMap::from_iter(items.clone());
                assert_eq!(items.iter().copied().collect_map(), map);
                assert!(items.iter().copied().collect_small_map().into_iter().eq(map));
                assert!(items.into_iter().collect_set().into_iter().eq(expected));
            }
        }
    }
}
