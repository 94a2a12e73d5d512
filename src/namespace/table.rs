//! All nodes, by their path.
//!
//! A persistent hash table that grows and shrinks by one bucket at a time (linear hashing, Litwin
//! 1980), so that no insertion takes long. Nodes have their paths, so a slot is hardly more than
//! the node: a trie of fixed arrays takes four times as much beside it.
//!
//! It is never iterated, so nothing depends on where a node is: the hash has a seed of its own in
//! each process, which nobody who chooses paths knows.

use std::{hash::BuildHasher, hint::black_box, iter};

use foldhash::fast::RandomState;
use imbl::Vector;
use triomphe::Arc;

use crate::namespace::znode::Znode;

/// Nodes by path; a clone is O(1).
#[derive(Clone)]
pub(super) struct Table {
    /// Invariant: there is one.
    buckets: Vector<Bucket>,
    len: usize,
    hasher: RandomState,
}

/// Slots in the order of their hashes, then some free ones. Hashes are spread evenly, so one says
/// about where its slot is, and a look-up reads a line of memory or two.
#[derive(Clone)]
struct Bucket(Arc<[Slot]>);

#[derive(Clone)]
struct Slot {
    znode: Option<Znode>,
    hash: u32,
}

impl Table {
    pub(super) fn new() -> Self {
        let buckets = Vector::unit(Bucket::new(Vec::new()));
        Self { buckets, len: 0, hasher: RandomState::default() }
    }

    /// Puts a node in the place of the one with its path, if there is one.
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

    pub(super) fn remove(&mut self, path: &str) -> Option<Znode> {
        let hash = self.hash(path.as_bytes());
        let bucket = self.bucket_mut(hash);
        let at = bucket.find(hash, path.as_bytes())?;
        let slots = &mut bucket.slots_mut()[at..];
        let znode = slots[0].take().znode;
        slots.rotate_left(1);
        self.len -= 1;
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

    /// Reads the nodes of these paths, each step for all of them before the next one. The loops
    /// that wait for memory are short, so that a processor has many rounds of them under way.
    pub(super) fn look_ahead(&self, paths: &[&str]) {
        let hashes = paths.iter().map(|path| self.hash(path.as_bytes()));
        let buckets: Vec<_> = hashes.map(|hash| (hash, self.bucket(hash))).collect();
        for (hash, bucket) in &buckets {
            let guess = bucket.guess(*hash);
            let near = [guess.saturating_sub(2), guess].map(|at| bucket.0[at].hash);
            black_box((near, bucket.0.is_unique()));
        }
        let slots = buckets.iter().filter_map(|(hash, bucket)| {
            bucket.0.get(bucket.first_from(*hash)).filter(|slot| slot.hash == *hash)
        });
        let mut znodes = Vec::with_capacity(buckets.len());
        znodes.extend(slots.filter_map(|slot| slot.znode.as_ref()));
        black_box(znodes.iter().fold(0, |all, znode| all ^ znode.data().len()));
        black_box(znodes.iter().fold(0, |all, znode| all ^ znode.look_ahead()));
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    fn hash(&self, path: &[u8]) -> u32 {
        let hash = self.hasher.hash_one(path);
        (hash ^ (hash >> 32)) as u32
    }

    /// The bucket of a hash: by as many of its bits as number all buckets, or one less where that
    /// one is not there yet.
    fn place(&self, hash: u32) -> usize {
        let (count, hash) = (self.buckets.len(), hash as usize);
        let half = count.next_power_of_two() / 2;
        let place = hash & (2 * half).saturating_sub(1);
        if place < count { place } else { place - half }
    }

    fn bucket(&self, hash: u32) -> &Bucket {
        &self.buckets[self.place(hash)]
    }

    fn bucket_mut(&mut self, hash: u32) -> &mut Bucket {
        let place = self.place(hash);
        &mut self.buckets[place]
    }

    /// Adds a bucket, for half of what is in another one.
    fn split(&mut self) {
        let count = self.buckets.len();
        let bit = (count + 1).next_power_of_two() / 2;
        let bucket = &mut self.buckets[count - bit];
        let (moves, stays) = bucket.drain().partition(|slot| slot.hash as usize & bit != 0);
        *bucket = Bucket::new(stays);
        self.buckets.push_back(Bucket::new(moves));
    }

    /// Puts the last bucket back into the one that it came from.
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
    /// Of slots that are in order.
    fn new(slots: Vec<Slot>) -> Self {
        Self(slots.into_iter().chain(iter::repeat_n(Slot::FREE, ROOM)).collect())
    }

    fn insert(&mut self, hash: u32, znode: Znode) {
        if self.0.last().is_some_and(|slot| slot.znode.is_some()) {
            *self = Self::new(self.slots_mut().iter_mut().map(Slot::take).collect());
        }
        let at = self.first_from(hash);
        let slots = &mut self.slots_mut()[at..];
        slots.rotate_right(1);
        slots[0] = Slot { znode: Some(znode), hash };
    }

    /// Takes out the slots that are in use.
    fn drain(&mut self) -> impl Iterator<Item = Slot> {
        self.slots_mut().iter_mut().map(Slot::take).filter(|slot| slot.znode.is_some())
    }

    fn slots_mut(&mut self) -> &mut [Slot] {
        if !self.0.is_unique() {
            self.0 = self.0.iter().cloned().collect();
        }
        Arc::get_mut(&mut self.0).expect("nobody else has it")
    }

    fn find(&self, hash: u32, path: &[u8]) -> Option<usize> {
        let first = self.first_from(hash);
        let mut alike = self.0[first..].iter().take_while(|slot| slot.hash == hash);
        let has_path = |znode: &Znode| znode.path_bytes() == path;
        Some(first + alike.position(|slot| slot.znode.as_ref().is_some_and(has_path))?)
    }

    /// The first slot whose hash is not below this one.
    fn first_from(&self, hash: u32) -> usize {
        let (before, after) = self.0.split_at(self.guess(hash));
        let back = before.iter().rev().take_while(|slot| slot.hash >= hash).count();
        before.len() - back + after.iter().take_while(|slot| slot.hash < hash).count()
    }

    /// By the high bits of the hash: the low ones have chosen the bucket.
    fn guess(&self, hash: u32) -> usize {
        ((u64::from(hash) * self.0.len() as u64) >> u32::BITS) as usize
    }
}

impl Slot {
    /// No hash is greater.
    const FREE: Self = Self { znode: None, hash: u32::MAX };

    fn take(&mut self) -> Self {
        std::mem::replace(self, Self::FREE)
    }
}

/// Nodes in a bucket, on average.
const FILL: usize = 16;
/// Slots by which a full bucket grows.
const ROOM: usize = 2;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::znode::{Attributes, Listing, Value};

    fn znode(path: &str) -> Znode {
        Znode::new(Value::new(path, Attributes::default(), None), Listing::default())
    }

    #[test]
    fn nodes_with_the_same_hash_are_told_apart_also_if_it_is_that_of_free_slots() {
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
    fn a_clone_stays_as_it_was_while_the_table_grows_and_shrinks() {
        let paths: Vec<String> = (0..2_000).map(|n| format!("/{n}")).collect();
        let (first, second) = paths.split_at(500);
        let mut table = Table::new();
        first.iter().for_each(|path| table.insert(znode(path)));
        let clone = table.clone();
        second.iter().for_each(|path| table.insert(znode(path)));
        assert!(paths.iter().all(|path| table.remove(path).is_some()));
        assert_eq!((table.len(), table.buckets.len()), (0, 1));
        assert!(first.iter().all(|path| clone.get(path).is_some()));
        assert!(second.iter().all(|path| clone.get(path).is_none()));
    }
}
