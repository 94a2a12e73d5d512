//! The changes that one watch delivers to any number of followers (docs/design/service.md,
//! "Followers").
//!
//! The host records each change once, in the inbox. Readers move the inbox to the journal, and copy
//! from there under a lock that recording does not take. The inbox and the journal keep only the
//! newest change of each path, and only while a follower has yet to read it.
//!
//! The *version* of a feed is the number of transactions that it has recorded.
//!
//! After a change, the host wakes only the handles that were up to date, because an earlier change
//! has woken all others.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    mem,
    sync::Arc,
};

use parking_lot::Mutex;

use crate::{
    base::{
        collections::{SlabMap, SlabSet},
        id::Zxid,
        op::{Content, EventKind},
        path::Path,
    },
    sys::task::Notify,
};

/// The changes after a snapshot, kept until every follower has read them.
///
/// A follower is identified by the id of its `FollowedCell`. Its *position* is the version of the
/// feed that it has read, or at which it has joined.
#[derive(Debug)]
pub(crate) struct Feed {
    /// The zxid of the snapshot that the changes follow.
    pub(crate) snapshot_zxid: Zxid,
    inbox: Mutex<Inbox>,
    /// Locked before the inbox.
    journal: Mutex<Journal>,
}

/// The new content at a path. `None` removes the path from a follower's copy.
pub(crate) type NewData = (Path, Option<Arc<Content>>);

/// The changes that the host has recorded since a follower last read the feed.
#[derive(Debug, Default)]
struct Inbox {
    /// The number of recorded transactions.
    version: u64,
    /// The last of them, or 0 if there is none.
    zxid: Zxid,
    changes: BTreeMap<Path, Change>,
    /// The followers that the journal does not know yet, each as its id and its position.
    joined: Vec<(u64, u64)>,
    /// An upper bound on the positions of all followers. No follower knows of a znode that was
    /// created at a later version.
    newest_position: u64,
    /// The followers that have seen the current version, and may be waiting for the next.
    waiting: SlabMap<u64, Notify>,
}

/// The changes that one follower has taken from the inbox, and that others have yet to read.
#[derive(Debug, Default)]
struct Journal {
    /// Invariant: some follower needs each of them.
    changes: BTreeMap<Path, Change>,
    /// An index of `changes` by their versions.
    by_version: BTreeSet<(u64, Path)>,
    /// The position of each follower, by its id.
    positions: SlabMap<u64, u64>,
    /// The same as `positions`, as pairs of a position and an id.
    by_position: SlabSet<(u64, u64)>,
}

/// The newest change of one path.
#[derive(Debug)]
struct Change {
    /// The new data, or `None` if the path no longer belongs in a follower's copy.
    data: Option<Arc<Content>>,
    /// Whether the znode was deleted. `data` is also `None` for a znode that exists but is not
    /// followed, such as a persistent child where only ephemeral ones are.
    is_deletion: bool,
    /// The version of the feed that this change has produced.
    version: u64,
    /// The version at which the znode was created, or 0 if any follower may have it. Followers at
    /// earlier positions have never seen the znode, so they do not need its deletion.
    created: u64,
}

impl Feed {
    /// Creates a feed for the changes that follow a snapshot at `snapshot_zxid`.
    pub(crate) fn after(snapshot_zxid: Zxid) -> Self {
        Self { snapshot_zxid, inbox: Mutex::default(), journal: Mutex::default() }
    }

    /// Adds a follower that reads the changes from now on. Returns its position.
    pub(super) fn join(&self, follower: u64, changed: &Notify) -> u64 {
        let mut inbox = self.inbox.lock();
        let version = inbox.version;
        inbox.joined.push((follower, version));
        inbox.newest_position = version;
        inbox.waiting.insert(follower, changed.clone());
        version
    }

    /// Records the changes of one transaction, and adds the followers to notify to `woken`.
    pub(super) fn record(
        &self,
        zxid: Zxid,
        changes: impl Iterator<Item = (EventKind, NewData)>,
        woken: &mut Vec<Notify>,
    ) {
        let mut inbox = self.inbox.lock();
        inbox.version += 1;
        inbox.zxid = zxid;
        let version = inbox.version;
        let newest_position = inbox.newest_position;
        for (kind, (path, data)) in changes {
            let is_deletion = kind == EventKind::Deleted;
            match inbox.changes.entry(path) {
                // No follower has seen the creation, so the deletion cancels it. Short-lived znodes
                // would otherwise accumulate while no follower reads.
                Entry::Occupied(entry) if is_deletion && entry.get().created > newest_position => {
                    entry.remove();
                }
                Entry::Occupied(mut entry) => {
                    let created = entry.get().created;
                    entry.insert(Change { data, is_deletion, version, created });
                }
                Entry::Vacant(entry) => {
                    let created = if kind == EventKind::Created { version } else { 0 };
                    entry.insert(Change { data, is_deletion, version, created });
                }
            }
        }
        woken.extend(mem::take(&mut inbox.waiting).into_values());
    }

    /// Returns the current version, and has `changed` notified of the next one.
    pub(super) fn observe(&self, follower: u64, changed: &Notify) -> u64 {
        let mut inbox = self.inbox.lock();
        inbox.waiting.entry(follower).or_insert_with(|| changed.clone());
        inbox.version
    }

    /// Adds the changes that a follower has not read to `unread`. Returns its new position, and the
    /// zxid of the state that the changes lead to.
    pub(super) fn read(&self, follower: u64, unread: &mut Vec<NewData>) -> (u64, Zxid) {
        let mut journal = self.journal.lock();
        let mut inbox = self.inbox.lock();
        let version = inbox.version;
        let zxid = inbox.zxid.max(self.snapshot_zxid);
        inbox.newest_position = version;
        let changes = mem::take(&mut inbox.changes);
        let joined = mem::take(&mut inbox.joined);
        drop(inbox);

        // The journal must know all positions before it decides which changes are needed.
        for (follower, position) in joined {
            journal.set_position(follower, position);
        }
        let position = journal.positions[&follower];
        // First the changes that other followers have moved to the journal, and then the newer ones
        // from the inbox.
        if position < version {
            journal.set_position(follower, version);
            journal.copy_after(position, unread);
        }
        for (path, change) in changes {
            if change.version > position {
                unread.push((path.clone(), change.data.clone()));
            }
            journal.insert(path, change);
        }
        (version, zxid)
    }

    /// Removes a follower, and the changes that were kept only for it.
    pub(super) fn leave(&self, follower: u64) {
        // Reading adds the follower to the journal if it has only just joined, and frees the
        // changes that waited for it.
        self.read(follower, &mut Vec::new());
        self.inbox.lock().waiting.remove(&follower);
        let mut journal = self.journal.lock();
        if let Some(position) = journal.remove_position(follower) {
            // Another follower may have moved newer changes to the journal in the meantime. This
            // call only serves to free those that no remaining follower needs.
            journal.copy_after(position, &mut Vec::new());
        }
    }

    pub(super) fn version(&self) -> u64 {
        self.inbox.lock().version
    }
}

impl Journal {
    fn set_position(&mut self, follower: u64, position: u64) {
        self.remove_position(follower);
        self.positions.insert(follower, position);
        self.by_position.insert((position, follower));
    }

    fn remove_position(&mut self, follower: u64) -> Option<u64> {
        let position = self.positions.remove(&follower)?;
        self.by_position.remove(&(position, follower));
        Some(position)
    }

    /// Copies the changes after `position` to `unread`, and removes those that no other follower
    /// needs. The follower that was at `position` must already have been advanced or removed.
    fn copy_after(&mut self, position: u64, unread: &mut Vec<NewData>) {
        let mut unneeded = Vec::new();
        // The root is the smallest path, so the range starts with the first change of that version.
        for (_, path) in self.by_version.range((position + 1, Path::root())..) {
            let change = &self.changes[path];
            unread.push((path.clone(), change.data.clone()));
            if !self.is_needed(change) {
                unneeded.push(path.clone());
            }
        }
        for path in unneeded {
            self.remove(&path);
        }
    }

    fn insert(&mut self, path: Path, mut change: Change) {
        if let Some(earlier) = self.remove(&path) {
            // A follower that has missed both changes knows only what came before the earlier one.
            change.created = earlier.created;
        }
        if self.is_needed(&change) {
            self.by_version.insert((change.version, path.clone()));
            self.changes.insert(path, change);
        }
    }

    fn remove(&mut self, path: &Path) -> Option<Change> {
        let change = self.changes.remove(path)?;
        self.by_version.remove(&(change.version, path.clone()));
        Some(change)
    }

    /// Returns whether any follower has yet to read `change`. A follower that never had a znode
    /// does not need its deletion, so a follower that the application does not read keeps no
    /// short-lived znodes in memory.
    fn is_needed(&self, change: &Change) -> bool {
        let first_position = if change.is_deletion { change.created } else { 0 };
        // The zeros are the smallest id of a follower, so the range is one of positions only.
        self.by_position.range((first_position, 0)..(change.version, 0)).next().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::op::Stat;

    type Znodes = BTreeMap<Path, Arc<Content>>;

    /// Sets the znode `/name` of `tree` to one byte, or deletes it if `data` is `None`. Records
    /// that change in `feed`.
    fn write(feed: &Feed, tree: &mut Znodes, name: u64, data: Option<u8>) {
        let path = Path::new(&format!("/{name}")).unwrap();
        let data =
            data.map(|byte| Arc::new(Content { data: vec![byte].into(), stat: Stat::default() }));
        let kind = match data.clone() {
            Some(data) => match tree.insert(path.clone(), data) {
                Some(_) => EventKind::DataChanged,
                None => EventKind::Created,
            },
            None if tree.remove(&path).is_some() => EventKind::Deleted,
            None => return,
        };
        feed.record(Zxid::ZERO, [(kind, (path, data))].into_iter(), &mut Vec::new());
    }

    /// Applies the changes that the follower with this id has not read yet to its `copy`.
    fn read(feed: &Feed, follower: u64, copy: &mut Znodes) {
        let mut unread = Vec::new();
        feed.read(follower, &mut unread);
        for (path, data) in unread {
            match data {
                Some(data) => copy.insert(path, data),
                None => copy.remove(&path),
            };
        }
    }

    /// Returns the number of changes that the feed keeps in memory.
    fn retained(feed: &Feed) -> usize {
        let in_journal = feed.journal.lock().changes.len();
        in_journal + feed.inbox.lock().changes.len()
    }

    /// Runs the 21 steps that the octal digits of `schedule` select, with two znodes and two
    /// followers. The low bit of a digit is the number of the znode or follower. The other two bits
    /// select the action: 0 sets the znode, and 1 deletes it. With 2 or 3, the follower joins, or
    /// reads if it has joined already. In even steps, 2 makes it leave instead of reading.
    fn check_schedule(mut schedule: u64) {
        let feed = Feed::after(Zxid::ZERO);
        let mut tree = Znodes::new();
        let mut copies = BTreeMap::<u64, Znodes>::new();
        for step in 0..21 {
            let number = schedule % 2;
            match (schedule / 2 % 4, copies.get_mut(&number)) {
                (0, _) => write(&feed, &mut tree, number, Some(step)),
                (1, _) => write(&feed, &mut tree, number, None),
                (_, None) => {
                    feed.join(number, &Notify::default());
                    copies.insert(number, tree.clone());
                }
                (2, Some(_)) if step % 2 == 0 => {
                    feed.leave(number);
                    copies.remove(&number);
                }
                (_, Some(copy)) => {
                    read(&feed, number, copy);
                    assert_eq!(*copy, tree);
                }
            }
            schedule /= 8;
        }
        for (follower, copy) in &mut copies {
            read(&feed, *follower, copy);
            assert_eq!(*copy, tree);
        }
        // Every follower has read everything. Without any follower, nothing empties the inbox.
        assert!(copies.is_empty() || retained(&feed) == 0);
    }

    #[test]
    fn each_follower_reads_the_current_tree_whenever_it_has_joined() {
        for seed in 0..5_000_u64 {
            // The multiplier of Fibonacci hashing spreads a small seed over all digits.
            check_schedule(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        }
    }

    #[test]
    fn a_follower_that_is_never_read_retains_no_short_lived_znodes() {
        let feed = Feed::after(Zxid::ZERO);
        let mut tree = Znodes::new();
        // Follower 1 reads while every second znode exists, and follower 2 never reads.
        feed.join(1, &Notify::default());
        feed.join(2, &Notify::default());
        for name in 0..100 {
            write(&feed, &mut tree, name, Some(1));
            if name % 2 == 0 {
                read(&feed, 1, &mut Znodes::new());
            }
            write(&feed, &mut tree, name, None);
            // Only the last znode that follower 1 has read remains: its creation in the journal,
            // and its deletion in the inbox.
            assert!(retained(&feed) <= 2);
        }
    }

    #[test]
    fn only_the_followers_that_have_seen_the_current_version_are_woken() {
        let feed = Feed::after(Zxid::ZERO);
        // Records one transaction, and returns the number of followers that it wakes.
        let record = || {
            let mut woken = Vec::new();
            feed.record(
                Zxid::ZERO,
                [(EventKind::DataChanged, (Path::root(), None))].into_iter(),
                &mut woken,
            );
            woken.len()
        };
        for follower in 0..10 {
            feed.join(follower, &Notify::default());
        }
        // A follower that was woken is not woken again until it has looked at the feed.
        assert_eq!([record(), record()], [10, 0]);
        // Follower 3 looks, and finds the version after two transactions.
        assert_eq!(feed.observe(3, &Notify::default()), 2);
        assert_eq!([record(), record()], [1, 0]);
    }
}
