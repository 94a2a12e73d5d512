//! The parents of locks that a client has seen, so that their removal does not make its create fail
//! (docs/design/zookeeper.md, "Paths that a release removes").
//!
//! A create *restores* such a path if it also creates the missing parents of the new znode. Only
//! the rules of 0.8 need that, and later ones ignore the request.

use std::{collections::VecDeque, hash::BuildHasher as _, time::Duration};

use foldhash::fast::FixedState;

use crate::op::Stat;

/// The latest paths that one connection has asked about, oldest first.
#[derive(Debug, Default)]
pub(super) struct SeenPaths {
    /// A hash stands for each path, so that long paths take no more memory. A collision only lets
    /// a create make parents that its client is allowed to create anyway.
    entries: VecDeque<(u64, Sighting)>,
}

/// What the responses have told the client about a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Sighting {
    /// The path did not exist.
    Absent,
    /// The path did not exist, but another client was faster to create it. The error `NodeExists`
    /// has no stat, so the znode may or may not be a transient container.
    Appeared { at: Duration },
    /// The path was a transient container.
    Transient,
}

impl SeenPaths {
    /// Records the response to an `exists`.
    pub(super) fn record_stat(&mut self, path: &str, stat: Option<&Stat>) {
        let known = self.take(path);
        match stat {
            Some(stat) if stat.is_transient => self.insert(path, Sighting::Transient),
            // The znode is not transient, so no release of a lock removes it, and it is forgotten.
            Some(_) => {}
            // An earlier sighting is kept, because another thread of the client may still rely on
            // it.
            None => self.insert(path, known.unwrap_or(Sighting::Absent)),
        }
    }

    /// Records that a create of `path` has failed with `NodeExists`.
    pub(super) fn record_conflict(&mut self, path: &str, now: Duration) {
        match self.take(path) {
            // A transient container stays known as one. A path that the client never asked about is
            // not remembered, because it is not being checked as the parent of a lock.
            Some(Sighting::Absent | Sighting::Appeared { .. }) => {
                self.insert(path, Sighting::Appeared { at: now })
            }
            Some(Sighting::Transient) => self.insert(path, Sighting::Transient),
            None => {}
        }
    }

    /// Forgets `path`, because the client itself creates or deletes it. No release removes a znode
    /// that the client has created, and one that it has deleted must not come back.
    pub(super) fn forget(&mut self, path: &str) {
        self.take(path);
    }

    /// Returns whether a create below `parent` must also create its missing parents.
    pub(super) fn restores(&mut self, parent: &str, now: Duration) -> bool {
        match self.take(parent) {
            // Several threads of the client may have seen the container, so the entry stays.
            Some(Sighting::Transient) => {
                self.insert(parent, Sighting::Transient);
                true
            }
            // This holds only for the create that follows at once. If the znode is an ordinary one
            // that is deleted later, a create must fail as it does in ZooKeeper.
            Some(Sighting::Appeared { at }) => now.saturating_sub(at) < NEXT_STEP_MAX,
            // Another thread of the client may be about to create `parent`.
            Some(Sighting::Absent) => {
                self.insert(parent, Sighting::Absent);
                false
            }
            None => false,
        }
    }

    /// Returns whether the client has last seen `path` as a transient container.
    pub(super) fn was_transient(&self, path: &str) -> bool {
        self.entries.contains(&(hash_of(path), Sighting::Transient))
    }

    /// Removes the entry for `path`, and returns it. A caller that keeps the entry inserts it
    /// again, which makes it the newest.
    fn take(&mut self, path: &str) -> Option<Sighting> {
        // Spare clients that never call `exists` the cost of hashing.
        if self.entries.is_empty() {
            return None;
        }
        let hash = hash_of(path);
        let index = self.entries.iter().position(|(seen, _)| *seen == hash)?;
        self.entries.remove(index).map(|(_, sighting)| sighting)
    }

    fn insert(&mut self, path: &str, sighting: Sighting) {
        if self.entries.len() == ENTRIES_MAX {
            self.make_room();
        }
        self.entries.push_back((hash_of(path), sighting));
    }

    /// Removes the oldest entry of the larger group: the absent paths, or all others.
    ///
    /// Each group can thus use about half of the entries. A client that polls many absent paths
    /// does not displace the paths of its locks, and the paths of earlier locks leave room for the
    /// absent paths that its threads are about to create.
    fn make_room(&mut self) {
        let is_absent = |(_, seen): &(u64, Sighting)| *seen == Sighting::Absent;
        let absent_paths = self.entries.iter().filter(|entry| is_absent(entry)).count();
        let removes_absent = absent_paths > ENTRIES_MAX / 2;
        let oldest = self.entries.iter().position(|entry| is_absent(entry) == removes_absent);
        self.entries.remove(oldest.expect("the larger group is not empty"));
    }
}

fn hash_of(path: &str) -> u64 {
    FixedState::default().hash_one(path)
}

/// The maximum number of paths for one connection, which take 1.5 KiB. Most paths are needed for
/// one round trip only.
const ENTRIES_MAX: usize = 64;
/// The longest time from a `NodeExists` to the create below that path. The client needs up to two
/// round trips, because it may first check the child. A slower client is left to its own retries.
const NEXT_STEP_MAX: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    const TRANSIENT: fn() -> Stat = || Stat { is_transient: true, ..Stat::default() };

    /// Tries every sequence of four responses for one path.
    #[test]
    fn a_path_is_restored_only_if_it_was_last_seen_as_a_possibly_transient_container() {
        // Each base-5 digit of `choices` selects a response: absent, a transient container,
        // `NodeExists`, an ordinary znode, or the client's own create. The three flags model what
        // the client has seen. An ordinary znode and the client's own create reset them.
        for mut choices in 0..5_u32.pow(4) {
            let mut seen = SeenPaths::default();
            let mut was_absent = false;
            let mut has_appeared = false;
            let mut is_transient = false;
            for _ in 0..4 {
                match choices % 5 {
                    0 => {
                        seen.record_stat("/p", None);
                        was_absent = true;
                    }
                    1 => {
                        seen.record_stat("/p", Some(&TRANSIENT()));
                        is_transient = true;
                    }
                    2 => {
                        seen.record_conflict("/p", Duration::ZERO);
                        has_appeared |= was_absent;
                    }
                    choice => {
                        if choice == 3 {
                            seen.record_stat("/p", Some(&Stat::default()));
                        } else {
                            seen.forget("/p");
                        }
                        [was_absent, has_appeared, is_transient] = [false; 3];
                    }
                }
                choices /= 5;
            }
            assert!(!seen.restores("/other", Duration::ZERO));
            assert_eq!(seen.restores("/p", Duration::ZERO), is_transient || has_appeared);
            // A path that has only appeared is restored just once.
            assert_eq!(seen.restores("/p", Duration::ZERO), is_transient);
        }
    }

    #[test]
    fn a_create_below_an_absent_path_leaves_it_known_to_other_threads() {
        let mut seen = SeenPaths::default();
        seen.record_stat("/p", None);
        assert!(!seen.restores("/p", Duration::ZERO));
        seen.record_conflict("/p", Duration::ZERO);
        assert!(seen.restores("/p", Duration::ZERO));
    }

    #[test]
    fn a_path_that_has_appeared_is_not_restored_much_later() {
        let mut seen = SeenPaths::default();
        seen.record_stat("/p", None);
        seen.record_conflict("/p", NEXT_STEP_MAX);
        assert!(!seen.restores("/p", 2 * NEXT_STEP_MAX));
    }

    #[test]
    fn the_paths_of_earlier_locks_leave_room_for_concurrent_attempts() {
        let mut seen = SeenPaths::default();
        for number in 0..1_000 {
            seen.record_stat(&format!("/earlier-{number}"), Some(&TRANSIENT()));
        }
        let paths = Vec::from_iter((0..ENTRIES_MAX / 2).map(|number| format!("/new-{number}")));
        for path in &paths {
            seen.record_stat(path, None);
        }
        for path in &paths {
            seen.record_conflict(path, Duration::ZERO);
            assert!(seen.restores(path, Duration::ZERO), "{path}");
        }
    }

    #[test]
    fn polled_absent_paths_do_not_displace_those_of_locks() {
        let mut seen = SeenPaths::default();
        seen.record_stat("/lock", Some(&TRANSIENT()));
        for number in 0..1_000 {
            seen.record_stat(&format!("/absent-{number}"), None);
        }
        assert!(seen.restores("/lock", Duration::ZERO));
        // Only enough other transient containers displace `/lock`.
        for number in 0..ENTRIES_MAX {
            seen.record_stat(&format!("/lock-{number}"), Some(&TRANSIENT()));
        }
        assert_eq!(seen.entries.len(), ENTRIES_MAX);
        assert!(!seen.restores("/lock", Duration::ZERO));
        assert!(seen.restores(&format!("/lock-{}", ENTRIES_MAX - 1), Duration::ZERO));
    }
}
