//! The keys of the maps that share the code of their tree.

use std::{borrow::Cow, time::Duration};

/// A key of a [`SlabMap`](super::SlabMap).
pub(crate) trait Key {
    /// What the tree stores. Each distinct type compiles another tree.
    type Repr: Ord + Clone;

    /// Returns a value that compares with others exactly as the key does.
    fn repr(&self) -> Cow<'_, Self::Repr>;
}

/// A key that fits in 64 bits. It is a [`Key`], and so are pairs and triples of such keys.
pub(crate) trait NumericKey {
    /// Returns a number that compares with others exactly as the key does.
    fn number(&self) -> u64;
}

/// The representation of all keys that consist of three or four numbers.
pub(crate) type Wide = (u64, u64, u64, u64);

impl<K: NumericKey> Key for K {
    type Repr = u64;

    fn repr(&self) -> Cow<'_, u64> {
        Cow::Owned(self.number())
    }
}

impl<A: NumericKey, B: NumericKey> Key for (A, B) {
    type Repr = (u64, u64);

    fn repr(&self) -> Cow<'_, (u64, u64)> {
        Cow::Owned((self.0.number(), self.1.number()))
    }
}

impl<A: NumericKey, B: NumericKey, C: NumericKey> Key for (A, B, C) {
    type Repr = Wide;

    fn repr(&self) -> Cow<'_, Wide> {
        Cow::Owned((self.0.number(), self.1.number(), self.2.number(), 0))
    }
}

impl<A: NumericKey, B: NumericKey> Key for (Duration, A, B) {
    type Repr = Wide;

    fn repr(&self) -> Cow<'_, Wide> {
        Cow::Owned((
            self.0.as_secs(),
            self.0.subsec_nanos().into(),
            self.1.number(),
            self.2.number(),
        ))
    }
}

impl NumericKey for u64 {
    fn number(&self) -> u64 {
        *self
    }
}

impl NumericKey for bool {
    fn number(&self) -> u64 {
        u64::from(*self)
    }
}

impl NumericKey for u32 {
    fn number(&self) -> u64 {
        u64::from(*self)
    }
}

impl NumericKey for usize {
    fn number(&self) -> u64 {
        *self as u64
    }
}
