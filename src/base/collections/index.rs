//! The part of a `SlabMap` that is compiled once for each representation of a key.

use std::{
    borrow::{Borrow, Cow},
    collections::{BTreeMap, btree_map},
    mem,
    ops::{Bound, RangeBounds},
};

use super::permute;

/// Assigns the position of a slot to each key. The assigned and the free positions together are
/// the numbers from 0 to the number of slots.
#[derive(Clone)]
pub(super) struct Index<R> {
    /// A key that was inserted into the empty index, until a second one arrives. With one request
    /// in flight most maps have one entry, and this saves more time than the slots cost.
    lone: Option<(R, usize)>,
    /// Is empty while `lone` has a key.
    tree: BTreeMap<R, usize>,
    free: Vec<usize>,
}

impl<R: Ord + Clone> Index<R> {
    pub(super) const fn new() -> Self {
        Self { lone: None, tree: BTreeMap::new(), free: Vec::new() }
    }

    /// Returns the position of `key`. That of a new key was free, or is just behind the last slot.
    pub(super) fn get_or_insert(&mut self, key: Cow<'_, R>) -> usize {
        if let Some(position) = self.lone_position::<R>(&key) {
            return position;
        }
        if let Some((lone, position)) = self.lone.take() {
            self.tree.insert(lone, position);
        }
        let len = self.tree.len();
        let mut assign = || self.free.pop().unwrap_or(len);
        if len == 0 {
            return self.lone.insert((key.into_owned(), assign())).1;
        }
        *self.tree.entry(key.into_owned()).or_insert_with(assign)
    }

    pub(super) fn remove(&mut self, key: &R) -> Option<usize> {
        let position = match self.lone.take_if(|(lone, _)| lone == key) {
            Some((_, position)) => position,
            None => self.tree.remove(key)?,
        };
        self.free.push(position);
        Some(position)
    }

    pub(super) fn pop_first(&mut self) -> Option<usize> {
        let (_, position) = self.lone.take().or_else(|| self.tree.pop_first())?;
        self.free.push(position);
        Some(position)
    }

    pub(super) fn pop_last(&mut self) -> Option<usize> {
        let (_, position) = self.lone.take().or_else(|| self.tree.pop_last())?;
        self.free.push(position);
        Some(position)
    }

    pub(super) fn retain(&mut self, keep: &mut dyn FnMut(usize) -> bool) {
        let mut keep_or_free = |position| {
            let is_kept = keep(position);
            if !is_kept {
                self.free.push(position);
            }
            is_kept
        };
        self.lone.take_if(|(_, position)| !keep_or_free(*position));
        self.tree.retain(|_, position| keep_or_free(*position));
    }

    /// Numbers the keys from 0, and forgets the free slots, which `swap` has moved to the end.
    pub(super) fn compact(&mut self, swap: &mut dyn FnMut(usize, usize)) {
        if let Some((_, position)) = &mut self.lone {
            swap(0, mem::take(position));
        } else if !self.tree.is_empty() && !self.iter().eq(0..self.tree.len()) {
            let mut sources = Vec::with_capacity(self.tree.len() + self.free.len());
            for position in self.tree.values_mut() {
                sources.push(mem::replace(position, sources.len()));
            }
            sources.extend_from_slice(&self.free);
            permute(sources, swap);
        }
        self.free.clear();
    }

    pub(super) fn shrink(&mut self) {
        self.free.shrink_to_fit();
    }

    pub(super) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<usize>
    where
        R: Borrow<Q>,
    {
        self.lone_position(key).or_else(|| self.tree.get(key).copied())
    }

    pub(super) fn first(&self) -> Option<usize> {
        match &self.lone {
            Some((_, position)) => Some(*position),
            None => self.tree.first_key_value().map(|(_, position)| *position),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.tree.len() + usize::from(self.lone.is_some())
    }

    pub(super) fn iter(&self) -> Positions<'_, R> {
        if self.tree.is_empty() {
            return Positions::Lone(self.lone.as_ref().map(|(_, position)| *position));
        }
        Positions::Tree(self.tree.range::<R, _>(..))
    }

    pub(super) fn range(
        &self,
        start: Bound<Cow<'_, R>>,
        end: Bound<Cow<'_, R>>,
    ) -> Positions<'_, R> {
        let range = (start.as_ref().map(Cow::as_ref), end.as_ref().map(Cow::as_ref));
        match &self.lone {
            Some((key, position)) => Positions::Lone(range.contains(key).then_some(*position)),
            None => Positions::Tree(self.tree.range::<R, _>(range)),
        }
    }

    /// Returns whether most slots are free. Then the removals have paid for a compaction.
    pub(super) fn is_sparse(&self) -> bool {
        self.free.len() > FREE_SLOTS_KEPT && self.free.len() > 3 * self.len()
    }

    fn lone_position<Q: Ord + ?Sized>(&self, key: &Q) -> Option<usize>
    where
        R: Borrow<Q>,
    {
        let (lone, position) = self.lone.as_ref()?;
        (lone.borrow() == key).then_some(*position)
    }
}

/// Iterates over positions in the order of their keys.
#[derive(Clone)]
pub(super) enum Positions<'a, R> {
    Lone(Option<usize>),
    Tree(btree_map::Range<'a, R, usize>),
}

impl<R> Iterator for Positions<'_, R> {
    type Item = usize;

    fn next(&mut self) -> Option<usize> {
        match self {
            Self::Lone(position) => position.take(),
            Self::Tree(range) => Some(*range.next()?.1),
        }
    }
}

impl<R> DoubleEndedIterator for Positions<'_, R> {
    fn next_back(&mut self) -> Option<usize> {
        match self {
            Self::Lone(position) => position.take(),
            Self::Tree(range) => Some(*range.next_back()?.1),
        }
    }
}

/// The number of free slots that a map may keep however few entries it has.
const FREE_SLOTS_KEPT: usize = 32;
