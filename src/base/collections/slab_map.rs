//! An ordered map and set that share the code of their tree.
//!
//! The entries are in a vector of slots, and an [`Index`] leads from each key to its slot. Its
//! tree depends only on the [`Key::Repr`] of the key, so all maps with an id as their key use one
//! compiled copy of it, whatever their values are.
//!
//! Each slot is either filled and has a key in the index, or is empty and known to it as free.

use std::{
    borrow::Borrow,
    fmt, iter, mem,
    ops::{self, RangeBounds},
    slice, vec,
};

use super::{
    Key,
    index::{Index, Positions},
};

/// An ordered map for any number of entries, which needs a fraction of the code of a `BTreeMap`.
///
/// The methods behave as those of `BTreeMap`, and values are dropped in the order of their keys.
/// The one difference is that a mutable iterator takes linear time to create.
pub(crate) struct SlabMap<K: Key, V> {
    index: Index<K::Repr>,
    slots: Vec<Option<(K, V)>>,
}

impl<K: Key, V> SlabMap<K, V> {
    pub(crate) const fn new() -> Self {
        Self { index: Index::new(), slots: Vec::new() }
    }

    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let slot = self.slot_for(&key);
        if let Some((_, old)) = slot {
            return Some(mem::replace(old, value));
        }
        *slot = Some((key, value));
        None
    }

    pub(crate) fn entry(&mut self, key: K) -> Entry<'_, K, V> {
        Entry { map: self, key }
    }

    pub(crate) fn first_entry(&mut self) -> Option<FirstEntry<'_, K, V>> {
        Some(FirstEntry { position: self.index.first()?, map: self })
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let position = self.index.remove(&key.repr())?;
        Some(self.take(position).1)
    }

    pub(crate) fn pop_first(&mut self) -> Option<(K, V)> {
        let position = self.index.pop_first()?;
        Some(self.take(position))
    }

    pub(crate) fn pop_last(&mut self) -> Option<(K, V)> {
        let position = self.index.pop_last()?;
        Some(self.take(position))
    }

    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&K, &mut V) -> bool) {
        let slots = &mut self.slots;
        self.index.retain(&mut |position| {
            let Some((key, value)) = &mut slots[position] else { empty_slot() };
            let is_kept = keep(key, value);
            if !is_kept {
                slots[position] = None;
            }
            is_kept
        });
        if self.index.is_sparse() {
            self.shrink();
        }
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::new();
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let position = self.index.get(&*key.repr())?;
        let Some((_, value)) = &mut self.slots[position] else { empty_slot() };
        Some(value)
    }

    pub(crate) fn iter_mut(&mut self) -> IterMut<'_, K, V> {
        self.compact();
        IterMut(self.slots.iter_mut())
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }

    #[cfg_attr(not(feature = "driver"), allow(dead_code))]
    pub(crate) fn into_keys(self) -> impl Iterator<Item = K> {
        self.into_iter().map(|(key, _)| key)
    }

    pub(crate) fn into_values(self) -> impl Iterator<Item = V> {
        self.into_iter().map(|(_, value)| value)
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        let position = self.index.get(&*key.repr())?;
        Some(filled(&self.slots, position).1)
    }

    /// Like `get`, for keys that are strings.
    #[cfg_attr(not(feature = "driver"), allow(dead_code))]
    pub(crate) fn get_by_str(&self, key: &str) -> Option<&V>
    where
        K::Repr: Borrow<str>,
    {
        Some(filled(&self.slots, self.index.get(key)?).1)
    }

    pub(crate) fn contains_key(&self, key: &K) -> bool {
        self.index.get(&*key.repr()).is_some()
    }

    pub(crate) fn first_key_value(&self) -> Option<(&K, &V)> {
        Some(filled(&self.slots, self.index.first()?))
    }

    pub(crate) fn len(&self) -> usize {
        self.index.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.index.len() == 0
    }

    pub(crate) fn iter(&self) -> Iter<'_, K, V> {
        Iter { positions: self.index.iter(), slots: &self.slots }
    }

    pub(crate) fn range<R: RangeBounds<K>>(&self, range: R) -> Iter<'_, K, V> {
        let start = range.start_bound().map(K::repr);
        let end = range.end_bound().map(K::repr);
        Iter { positions: self.index.range(start, end), slots: &self.slots }
    }

    pub(crate) fn keys(&self) -> Keys<'_, K, V> {
        Keys(self.iter())
    }

    pub(crate) fn values(&self) -> Values<'_, K, V> {
        Values { entries: self.iter(), len: self.len() }
    }

    /// Returns the slot of `key`. If it is empty, the caller must fill it.
    fn slot_for(&mut self, key: &K) -> &mut Option<(K, V)> {
        let position = self.index.get_or_insert(key.repr());
        if position == self.slots.len() {
            self.slots.push(None);
        }
        &mut self.slots[position]
    }

    /// Empties a slot that the index has just freed.
    fn take(&mut self, position: usize) -> (K, V) {
        let Some(entry) = self.slots[position].take() else { empty_slot() };
        if self.index.is_sparse() {
            self.shrink();
        }
        entry
    }

    /// Frees the memory of the empty slots, which a burst would otherwise leave behind for ever.
    #[cold]
    fn shrink(&mut self) {
        self.compact();
        self.slots.shrink_to_fit();
        self.index.shrink();
    }

    /// Puts the slots in the order of their keys, and removes the empty ones.
    fn compact(&mut self) {
        let slots = &mut self.slots;
        self.index.compact(&mut |left, right| slots.swap(left, right));
        self.slots.truncate(self.index.len());
    }
}

impl<K: Key, V> Drop for SlabMap<K, V> {
    fn drop(&mut self) {
        // Dropping a value may wake a task, so the order is observable.
        self.compact();
    }
}

impl<K: Key, V> Default for SlabMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Key + Clone, V: Clone> Clone for SlabMap<K, V> {
    fn clone(&self) -> Self {
        Self { index: self.index.clone(), slots: self.slots.clone() }
    }
}

impl<K: Key + fmt::Debug, V: fmt::Debug> fmt::Debug for SlabMap<K, V> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_map().entries(self).finish()
    }
}

impl<K: Key, V> ops::Index<&K> for SlabMap<K, V> {
    type Output = V;

    fn index(&self, key: &K) -> &V {
        self.get(key).expect("the caller knows that the key is in the map")
    }
}

#[cfg(test)]
impl<K: Key + PartialEq, V: PartialEq> PartialEq for SlabMap<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other)
    }
}

#[cfg(test)]
impl<K: Key, V, const N: usize> From<[(K, V); N]> for SlabMap<K, V> {
    fn from(entries: [(K, V); N]) -> Self {
        Self::from_iter(entries)
    }
}

impl<K: Key, V> FromIterator<(K, V)> for SlabMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

impl<K: Key, V> Extend<(K, V)> for SlabMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<'a, K: Key, V> IntoIterator for &'a SlabMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Iter<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<'a, K: Key, V> IntoIterator for &'a mut SlabMap<K, V> {
    type Item = (&'a K, &'a mut V);
    type IntoIter = IterMut<'a, K, V>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter_mut()
    }
}

impl<K: Key, V> IntoIterator for SlabMap<K, V> {
    type Item = (K, V);
    type IntoIter = IntoIter<K, V>;

    fn into_iter(mut self) -> Self::IntoIter {
        self.compact();
        // The map is still dropped afterwards, and its index must match the slots then.
        self.index = Index::new();
        IntoIter(mem::take(&mut self.slots).into_iter())
    }
}

/// A key of a [`SlabMap`], which may or may not have a value yet.
pub(crate) struct Entry<'a, K: Key, V> {
    map: &'a mut SlabMap<K, V>,
    key: K,
}

impl<'a, K: Key, V> Entry<'a, K, V> {
    /// `create` must not panic, because the key is already in the index when it runs.
    pub(crate) fn or_insert_with(self, create: impl FnOnce() -> V) -> &'a mut V {
        match self.map.slot_for(&self.key) {
            Some((_, value)) => value,
            slot => &mut slot.insert((self.key, create())).1,
        }
    }

    pub(crate) fn or_insert(self, value: V) -> &'a mut V {
        self.or_insert_with(|| value)
    }

    pub(crate) fn or_default(self) -> &'a mut V
    where
        V: Default,
    {
        self.or_insert_with(V::default)
    }
}

/// The entry with the least key.
pub(crate) struct FirstEntry<'a, K: Key, V> {
    map: &'a mut SlabMap<K, V>,
    position: usize,
}

impl<K: Key, V> FirstEntry<'_, K, V> {
    pub(crate) fn remove(self) -> V {
        self.map.index.pop_first();
        self.map.take(self.position).1
    }

    pub(crate) fn key(&self) -> &K {
        filled(&self.map.slots, self.position).0
    }
}

#[derive(Clone)]
pub(crate) struct Iter<'a, K: Key, V> {
    positions: Positions<'a, K::Repr>,
    slots: &'a [Option<(K, V)>],
}

impl<'a, K: Key, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        Some(filled(self.slots, self.positions.next()?))
    }
}

impl<K: Key, V> DoubleEndedIterator for Iter<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        Some(filled(self.slots, self.positions.next_back()?))
    }
}

pub(crate) struct Keys<'a, K: Key, V>(Iter<'a, K, V>);

impl<'a, K: Key, V> Iterator for Keys<'a, K, V> {
    type Item = &'a K;

    fn next(&mut self) -> Option<&'a K> {
        Some(self.0.next()?.0)
    }
}

impl<K: Key, V> DoubleEndedIterator for Keys<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        Some(self.0.next_back()?.0)
    }
}

pub(crate) struct Values<'a, K: Key, V> {
    entries: Iter<'a, K, V>,
    len: usize,
}

impl<'a, K: Key, V> Iterator for Values<'a, K, V> {
    type Item = &'a V;

    fn next(&mut self) -> Option<&'a V> {
        let (_, value) = self.entries.next()?;
        self.len -= 1;
        Some(value)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.len, Some(self.len))
    }
}

impl<K: Key, V> ExactSizeIterator for Values<'_, K, V> {}

impl<K: Key, V> DoubleEndedIterator for Values<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let (_, value) = self.entries.next_back()?;
        self.len -= 1;
        Some(value)
    }
}

/// Iterates over compacted slots.
pub(crate) struct IterMut<'a, K, V>(slice::IterMut<'a, Option<(K, V)>>);

impl<'a, K, V> Iterator for IterMut<'a, K, V> {
    type Item = (&'a K, &'a mut V);

    fn next(&mut self) -> Option<Self::Item> {
        let Some(Some((key, value))) = self.0.next() else { return None };
        Some((key, value))
    }
}

/// Iterates over compacted slots.
pub(crate) struct IntoIter<K, V>(vec::IntoIter<Option<(K, V)>>);

impl<K, V> Iterator for IntoIter<K, V> {
    type Item = (K, V);

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().flatten()
    }
}

/// The set that corresponds to [`SlabMap`]. The methods behave as those of `BTreeSet`.
#[derive(Clone)]
pub(crate) struct SlabSet<K: Key>(SlabMap<K, ()>);

impl<K: Key> SlabSet<K> {
    pub(crate) const fn new() -> Self {
        Self(SlabMap::new())
    }

    pub(crate) fn insert(&mut self, key: K) -> bool {
        self.0.insert(key, ()).is_none()
    }

    pub(crate) fn remove(&mut self, key: &K) -> bool {
        self.0.remove(key).is_some()
    }

    pub(crate) fn pop_first(&mut self) -> Option<K> {
        Some(self.0.pop_first()?.0)
    }

    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&K) -> bool) {
        self.0.retain(|key, ()| keep(key));
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    pub(crate) fn contains(&self, key: &K) -> bool {
        self.0.contains_key(key)
    }

    pub(crate) fn first(&self) -> Option<&K> {
        Some(self.0.first_key_value()?.0)
    }

    pub(crate) fn last(&self) -> Option<&K> {
        self.iter().next_back()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> Keys<'_, K, ()> {
        self.0.keys()
    }

    pub(crate) fn range<R: RangeBounds<K>>(&self, range: R) -> Keys<'_, K, ()> {
        Keys(self.0.range(range))
    }
}

impl<K: Key> Default for SlabSet<K> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: Key> FromIterator<K> for SlabSet<K> {
    fn from_iter<I: IntoIterator<Item = K>>(keys: I) -> Self {
        let mut set = Self::new();
        set.extend(keys);
        set
    }
}

impl<K: Key> Extend<K> for SlabSet<K> {
    fn extend<I: IntoIterator<Item = K>>(&mut self, keys: I) {
        for key in keys {
            self.insert(key);
        }
    }
}

impl<K: Key> IntoIterator for SlabSet<K> {
    type Item = K;
    type IntoIter = iter::Map<IntoIter<K, ()>, fn((K, ())) -> K>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter().map(|(key, ())| key)
    }
}

impl<'a, K: Key> IntoIterator for &'a SlabSet<K> {
    type Item = &'a K;
    type IntoIter = Keys<'a, K, ()>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl<K: Key + fmt::Debug> fmt::Debug for SlabSet<K> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_set().entries(self.iter()).finish()
    }
}

fn filled<K, V>(slots: &[Option<(K, V)>], position: usize) -> (&K, &V) {
    let Some((key, value)) = &slots[position] else { empty_slot() };
    (key, value)
}

#[cold]
fn empty_slot() -> ! {
    unreachable!("the index leads only to filled slots")
}

#[cfg(test)]
mod tests {
    use std::{
        cell::RefCell,
        collections::{BTreeMap, BTreeSet},
        time::Duration,
    };

    use super::*;

    /// Returns a generator of numbers below a bound.
    fn numbers(mut state: u64) -> impl FnMut(u64) -> u64 {
        move |bound| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) % bound
        }
    }

    #[test]
    fn a_map_behaves_as_that_of_the_standard_library() {
        for keys in [1, 2, 3, 20, 300] {
            let mut below = numbers(keys);
            let mut map = SlabMap::new();
            let mut model = BTreeMap::new();
            for step in 0..6_000_u64 {
                let key = below(keys);
                // Phases of growth alternate with phases that empty the map.
                let is_growing = step / 1_000 % 2 == 0;
                match below(100) {
                    0 => {
                        let mut visited = Vec::new();
                        map.retain(|other, _| {
                            visited.push(*other);
                            other % 7 != key % 7
                        });
                        assert!(visited.iter().eq(model.keys()));
                        model.retain(|other, _| other % 7 != key % 7);
                    }
                    1 => assert!(map.iter_mut().eq(&mut model)),
                    2 => assert!(map.clone().into_iter().eq(model.clone())),
                    3..10 => assert_eq!(map.get_mut(&key), model.get_mut(&key)),
                    10..25 => assert_eq!(map.remove(&key), model.remove(&key)),
                    25..60 if is_growing => {
                        assert_eq!(map.insert(key, step), model.insert(key, step));
                    }
                    _ if is_growing => {
                        assert_eq!(
                            map.entry(key).or_insert(step),
                            model.entry(key).or_insert(step)
                        );
                    }
                    25..45 => assert_eq!(map.pop_first(), model.pop_first()),
                    45..60 => assert_eq!(map.pop_last(), model.pop_last()),
                    _ => {
                        let first = map.first_entry().map(|entry| (*entry.key(), entry.remove()));
                        assert_eq!(first, model.pop_first());
                    }
                }
                assert_eq!((map.len(), map.is_empty()), (model.len(), model.is_empty()));
                assert_eq!(map.get(&key), model.get(&key));
                assert_eq!(map.first_key_value(), model.first_key_value());
                assert!(map.iter().eq(&model));
                assert_eq!(map.values().skip(1).len(), model.values().skip(1).len());
                assert!(map.range(key..key + 3).eq(model.range(key..key + 3)));
                assert_eq!(map.range(..key).next_back(), model.range(..key).next_back());
                assert!(map.slots.len() <= 4 * map.len() + 32, "empty slots are freed");
            }
            assert_eq!(format!("{map:?}"), format!("{model:?}"));
        }
    }

    #[test]
    fn values_are_dropped_in_the_order_of_their_keys() {
        struct Value<'a>(u64, &'a RefCell<Vec<u64>>);

        impl Drop for Value<'_> {
            fn drop(&mut self) {
                self.1.borrow_mut().push(self.0);
            }
        }

        let dropped = RefCell::default();
        drop(SlabMap::from_iter([3, 1, 4, 2].map(|key| (key, Value(key, &dropped)))));
        assert_eq!(dropped.into_inner(), [1, 2, 3, 4]);
    }

    #[test]
    fn compound_keys_keep_their_order() {
        fn check<K: Key + Ord + Copy>(mut key: impl FnMut() -> K) {
            let mut set = SlabSet::new();
            let mut model = BTreeSet::new();
            for _ in 0..200 {
                let key = key();
                assert_eq!(set.insert(key), model.insert(key));
            }
            assert!(set.iter().eq(&model));
        }

        let mut below = numbers(0);
        check(|| (below(4), below(4)));
        check(|| (below(4), below(4), below(4)));
        check(|| (Duration::from_millis(below(4) * 700), below(4), below(4)));
    }
}
