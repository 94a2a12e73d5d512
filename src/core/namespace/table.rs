//! The map from paths to znodes.
//!
//! A persistent hash table that grows and shrinks by one bucket at a time (linear hashing, Litwin
//! 1980), so no insertion is slow. Znodes contain their paths, so a slot is barely larger than the
//! znode.
//!
//! The table is never iterated, so its layout does not affect the state. Each process uses a random
//! hash seed, so clients cannot choose colliding paths.

use std::{hash::BuildHasher, hint::black_box, iter};

use foldhash::fast::RandomState;
use imbl::Vector;
use triomphe::Arc;

use crate::core::namespace::{look_ahead::PATHS_AHEAD, znode::Znode};

/// Znodes by path. Cloning is O(1).
#[derive(Clone)]
pub(super) struct Table {
    /// Invariant: not empty.
    buckets: Vector<Bucket>,
    len: usize,
    hasher: RandomState,
}

/// Slots sorted by hash, followed by free slots. Hashes are uniform, so a hash predicts the
/// position of its slot, and a lookup reads one or two cache lines.
#[derive(Clone)]
struct Bucket(Arc<[Slot]>);

#[derive(Clone)]
struct Slot {
    znode: Option<Znode>,
    hash: u32,
}

/// Znodes that are collected for [`Table::fill`].
#[derive(Default)]
pub(super) struct Batch(Vec<Slot>);

impl Batch {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }
}

impl Table {
    pub(super) fn new() -> Self {
        let buckets = Vector::unit(Bucket::new(Vec::new()));
        Self { buckets, len: 0, hasher: RandomState::default() }
    }

    /// Inserts a znode, replacing any with the same path.
    pub(super) fn insert(&mut self, znode: Znode) {
        let hash = self.hash(znode.path_bytes());
        let bucket = self.bucket_mut(hash);
        if let Some(at) = bucket.find(hash, znode.path_bytes()) {
            bucket.slots_mut()[at].znode = Some(znode);
            return;
        }
        bucket.insert(hash, znode);
        self.len += 1;
        if self.len > self.buckets.len() * FILL {
            self.split();
        }
    }

    /// Adds a znode to `batch`, which must not have its path yet.
    pub(super) fn collect(&self, batch: &mut Batch, znode: Znode) {
        batch.0.push(Slot { hash: self.hash(znode.path_bytes()), znode: Some(znode) });
    }

    /// Fills an empty table. Unlike insertions, this allocates each bucket once, and in order.
    pub(super) fn fill(&mut self, Batch(mut slots): Batch) {
        debug_assert_eq!(self.len, 0, "the table must be empty");
        self.len = slots.len();
        let count = self.len.div_ceil(FILL).max(1);
        slots.sort_unstable_by_key(|slot| {
            (place(slot.hash, count) as u64) << 32 | u64::from(slot.hash)
        });
        let mut rest = &mut slots[..];
        self.buckets.clear();
        for index in 0..count {
            let length = rest.iter().take_while(|slot| place(slot.hash, count) == index).count();
            let (own, later) = rest.split_at_mut(length);
            self.buckets.push_back(Bucket::taking(own));
            rest = later;
        }
    }

    pub(super) fn remove(&mut self, path: &str) -> Option<Znode> {
        let hash = self.hash(path.as_bytes());
        let bucket = self.bucket_mut(hash);
        let at = bucket.find(hash, path.as_bytes())?;
        let slots = &mut bucket.slots_mut()[at..];
        let znode = slots[0].take().znode;
        // The emptied slot moves to the end, among the free ones.
        slots.rotate_left(1);
        self.len -= 1;
        // Shrinking starts far below `FILL`, so that a table whose size hovers around one threshold
        // does not split and join a bucket by turns.
        if self.len < self.buckets.len() * FILL / 4 {
            self.join();
        }
        znode
    }

    pub(super) fn get_mut(&mut self, path: &str) -> Option<&mut Znode> {
        let hash = self.hash(path.as_bytes());
        let bucket = self.bucket_mut(hash);
        let at = bucket.find(hash, path.as_bytes())?;
        bucket.slots_mut()[at].znode.as_mut()
    }

    pub(super) fn get(&self, path: &str) -> Option<&Znode> {
        let hash = self.hash(path.as_bytes());
        let bucket = self.bucket(hash);
        bucket.0[bucket.find(hash, path.as_bytes())?].znode.as_ref()
    }

    /// Looks up at most [`PATHS_AHEAD`] paths, faster than one at a time.
    pub(super) fn get_all(&self, paths: &[&str]) -> impl Iterator<Item = Option<&Znode>> {
        iter::zip(self.look_ahead(paths), paths).map(|(znode, path)| {
            // The prefetched znode may be another one with the same hash.
            znode.filter(|znode| znode.path_bytes() == path.as_bytes()).or_else(|| self.get(path))
        })
    }

    /// Prefetches the znodes at `paths`, doing each step for all paths before the next step. The
    /// loops are short, so that the CPU can have many cache misses in flight.
    ///
    /// Returns the first znode with the hash of each path.
    pub(super) fn look_ahead(&self, paths: &[&str]) -> [Option<&Znode>; PATHS_AHEAD] {
        let mut buckets = [None; PATHS_AHEAD];
        for (place, path) in buckets.iter_mut().zip(paths) {
            let hash = self.hash(path.as_bytes());
            *place = Some((hash, self.bucket(hash)));
        }
        for (hash, bucket) in buckets.iter().flatten() {
            let guess = bucket.guess(*hash);
            // These reads only load the slots and the reference count into the cache. The guess may
            // be too high, so an earlier slot is read too. `black_box` keeps the compiler from
            // removing the reads.
            let near = [guess.saturating_sub(2), guess].map(|at| bucket.0[at].hash);
            black_box((near, bucket.0.is_unique()));
        }
        let znodes = buckets.map(|place| {
            let (hash, bucket) = place?;
            bucket.0.get(bucket.first_from(hash)).filter(|slot| slot.hash == hash)?.znode.as_ref()
        });
        // These reads load the start of each znode's value, and then its further cache lines.
        black_box(znodes.iter().flatten().fold(0, |all, znode| all ^ znode.data().len()));
        black_box(znodes.iter().flatten().fold(0, |all, znode| all ^ znode.look_ahead()));
        znodes
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    fn hash(&self, path: &[u8]) -> u32 {
        let hash = self.hasher.hash_one(path);
        (hash ^ (hash >> 32)) as u32
    }

    fn bucket(&self, hash: u32) -> &Bucket {
        &self.buckets[place(hash, self.buckets.len())]
    }

    fn bucket_mut(&mut self, hash: u32) -> &mut Bucket {
        let place = place(hash, self.buckets.len());
        &mut self.buckets[place]
    }

    /// Adds a bucket by splitting an existing one.
    fn split(&mut self) {
        let count = self.buckets.len();
        // The highest bit of the new index. Without that bit, it is the index of the bucket to
        // split.
        let bit = (count + 1).next_power_of_two() / 2;
        let bucket = &mut self.buckets[count - bit];
        let (moves, stays) = bucket.drain().partition(|slot| slot.hash as usize & bit != 0);
        *bucket = Bucket::new(stays);
        self.buckets.push_back(Bucket::new(moves));
    }

    /// Merges the last bucket into the one that it was split from.
    fn join(&mut self) {
        let count = self.buckets.len() - 1;
        let bit = (count + 1).next_power_of_two() / 2;
        if count == 0 {
            return;
        }
        if let Some(mut last) = self.buckets.pop_back() {
            let bucket = &mut self.buckets[count - bit];
            let mut slots: Vec<Slot> = bucket.drain().chain(last.drain()).collect();
            slots.sort_by_key(|slot| slot.hash);
            *bucket = Bucket::new(slots);
        }
    }
}

impl Bucket {
    /// Creates a bucket from sorted slots.
    fn new(mut slots: Vec<Slot>) -> Self {
        Self::taking(&mut slots)
    }

    /// Like [`new`](Self::new), and leaves `slots` free.
    fn taking(slots: &mut [Slot]) -> Self {
        let length = slots.len() + ROOM;
        Self((0..length).map(|at| slots.get_mut(at).map_or(Slot::FREE, Slot::take)).collect())
    }

    fn insert(&mut self, hash: u32, znode: Znode) {
        // The bucket is full, so it is allocated again with `ROOM` free slots.
        if self.0.last().is_some_and(|slot| slot.znode.is_some()) {
            *self = Self::taking(self.slots_mut());
        }
        let at = self.first_from(hash);
        let slots = &mut self.slots_mut()[at..];
        // The last slot is free, so the rotation moves a free slot to `at`.
        slots.rotate_right(1);
        slots[0] = Slot { znode: Some(znode), hash };
    }

    /// Removes and returns the occupied slots.
    fn drain(&mut self) -> impl Iterator<Item = Slot> {
        self.slots_mut().iter_mut().map(Slot::take).filter(|slot| slot.znode.is_some())
    }

    /// Returns the slots, after copying them if a clone of the table shares them.
    fn slots_mut(&mut self) -> &mut [Slot] {
        if !self.0.is_unique() {
            self.0 = self.0.iter().cloned().collect();
        }
        Arc::get_mut(&mut self.0).expect("the bucket is not shared")
    }

    /// Returns the index of the slot with this path.
    fn find(&self, hash: u32, path: &[u8]) -> Option<usize> {
        let first = self.first_from(hash);
        let mut alike = self.0[first..].iter().take_while(|slot| slot.hash == hash);
        let has_path = |znode: &Znode| znode.path_bytes() == path;
        Some(first + alike.position(|slot| slot.znode.as_ref().is_some_and(has_path))?)
    }

    /// Returns the index of the first slot whose hash is at least `hash`.
    fn first_from(&self, hash: u32) -> usize {
        let (before, after) = self.0.split_at(self.guess(hash));
        let back = before.iter().rev().take_while(|slot| slot.hash >= hash).count();
        before.len() - back + after.iter().take_while(|slot| slot.hash < hash).count()
    }

    /// Estimates a slot's index from the high bits of its hash. The low bits select the bucket.
    fn guess(&self, hash: u32) -> usize {
        ((u64::from(hash) * self.0.len() as u64) >> u32::BITS) as usize
    }
}

impl Slot {
    /// Has the maximum hash, so that free slots sort last.
    const FREE: Self = Self { znode: None, hash: u32::MAX };

    fn take(&mut self) -> Self {
        std::mem::replace(self, Self::FREE)
    }
}

/// Returns the index of a hash among `count` buckets: its low bits, or one bit fewer if that bucket
/// does not exist yet.
fn place(hash: u32, count: usize) -> usize {
    let half = count.next_power_of_two() / 2;
    let place = hash as usize & (2 * half).saturating_sub(1);
    if place < count { place } else { place - half }
}

/// The average number of znodes per bucket above which the table grows.
const FILL: usize = 16;
/// The number of slots by which a full bucket grows. It is small, because free slots add to the
/// memory of every znode.
const ROOM: usize = 2;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::namespace::znode::{Attributes, Listing, Value};

    fn znode(path: &str) -> Znode {
        Znode::new(Value::new(path, Attributes::default(), None), Listing::default())
    }

    #[test]
    fn znodes_with_the_same_hash_are_distinguished_even_with_the_free_slot_hash() {
        // Each hash is used for several paths. They are that of a free slot, and ones at the start,
        // the middle and the end of the bucket.
        let hashes = [u32::MAX, 0, 1 << 31, u32::MAX - 1].into_iter().cycle();
        let all: Vec<_> = hashes.zip(0..21).map(|(hash, n)| (hash, format!("/{n}"))).collect();
        let mut bucket = Bucket::new(Vec::new());
        for (hash, path) in &all {
            assert_eq!(bucket.find(*hash, path.as_bytes()), None);
            bucket.insert(*hash, znode(path));
        }
        for (hash, path) in &all {
            let at = bucket.find(*hash, path.as_bytes()).expect("it is there");
            assert_eq!(bucket.0[at].znode.as_ref().map(|it| it.path()), Some(&path[..]));
        }
    }

    #[test]
    fn a_filled_table_finds_its_znodes_and_can_grow_and_shrink() {
        for count in [0, 1, 16, 17, 48, 1_000] {
            let paths: Vec<String> = (0..2 * count).map(|n| format!("/{n}")).collect();
            let (first, second) = paths.split_at(count);
            let mut table = Table::new();
            let mut batch = Batch::default();
            for path in first {
                table.collect(&mut batch, znode(path));
            }
            table.fill(batch);
            assert_eq!(table.len(), count);
            assert!(first.iter().all(|path| table.get(path).is_some()));
            for path in second {
                assert!(table.get(path).is_none());
                table.insert(znode(path));
            }
            assert!(paths.iter().all(|path| table.remove(path).is_some()));
        }
    }

    #[test]
    fn a_clone_stays_as_it_was_while_the_table_grows_and_shrinks() {
        let paths: Vec<String> = (0..2_000).map(|n| format!("/{n}")).collect();
        let (first, second) = paths.split_at(500);
        let mut table = Table::new();
        for path in first {
            table.insert(znode(path));
        }
        let clone = table.clone();
        for path in second {
            table.insert(znode(path));
        }
        assert!(paths.iter().all(|path| table.remove(path).is_some()));
        assert_eq!((table.len(), table.buckets.len()), (0, 1));
        assert!(first.iter().all(|path| clone.get(path).is_some()));
        assert!(second.iter().all(|path| clone.get(path).is_none()));
    }
}
