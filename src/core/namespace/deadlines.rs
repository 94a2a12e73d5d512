//! The index of the znodes that the cluster will delete by itself (docs/design/sessions.md,
//! "Reaping").
//!
//! It is derived from the znodes, and is no part of snapshots or digests. It has one entry for each
//! znode with a [`Znode::lifetime_end`], and no other.

use std::sync::Arc;

use imbl::OrdSet;

use super::{rules::Rules, znode::Znode};
use crate::base::id::Zxid;

/// The TTL znodes and the empty containers, by time. Cloning is O(1).
#[derive(Clone)]
pub(super) struct Deadlines {
    /// The delay before an empty container is reaped.
    grace_us: u64,
    /// The TTL znodes and ordinary containers, by the end of their lifetime.
    ordinary: OrdSet<(u64, Arc<str>)>,
    /// The transient containers, by the start of their grace period. They are kept apart so that
    /// the leader can count them, and choose among them, beside millions of TTL znodes. The
    /// cluster's clock is coarse, so the zxid of the last use orders those of the same time.
    transient: OrdSet<((u64, Zxid), Arc<str>)>,
}

/// The position of a znode in [`Deadlines`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Deadline {
    Ordinary { end_us: u64 },
    Transient { since: (u64, Zxid) },
}

impl Deadlines {
    pub(super) fn new(grace_us: u64) -> Self {
        Self { grace_us, ordinary: OrdSet::new(), transient: OrdSet::new() }
    }

    pub(super) fn insert(&mut self, deadline: Deadline, path: Arc<str>) {
        match deadline {
            Deadline::Ordinary { end_us } => self.ordinary.insert((end_us, path)).map(drop),
            Deadline::Transient { since } => self.transient.insert((since, path)).map(drop),
        };
    }

    pub(super) fn remove(&mut self, deadline: Deadline, path: Arc<str>) {
        let removed = match deadline {
            Deadline::Ordinary { end_us } => self.ordinary.remove(&(end_us, path)).map(drop),
            Deadline::Transient { since } => self.transient.remove(&(since, path)).map(drop),
        };
        debug_assert!(removed.is_some(), "each deadline is in the index");
    }

    /// Changes the grace period, also for containers that are already empty. `find` looks up a
    /// znode.
    pub(super) fn set_grace<'a>(
        &mut self,
        grace_us: u64,
        find: impl Fn(&str) -> Option<&'a Znode>,
    ) {
        if std::mem::replace(&mut self.grace_us, grace_us) == grace_us {
            return;
        }
        for (_, path) in std::mem::take(&mut self.ordinary) {
            if let Some(end_us) = find(&path).and_then(|znode| znode.lifetime_end(grace_us)) {
                self.ordinary.insert((end_us, path));
            }
        }
    }

    /// Returns the position that `znode` must have, or `None` if it will not be reaped.
    pub(super) fn of(&self, znode: &Znode) -> Option<Deadline> {
        let end_us = self.lifetime_end(znode)?;
        if znode.is_transient() {
            Some(Deadline::Transient { since: (znode.since_us(), znode.listing().pzxid) })
        } else {
            Some(Deadline::Ordinary { end_us })
        }
    }

    pub(super) fn lifetime_end(&self, znode: &Znode) -> Option<u64> {
        znode.lifetime_end(self.grace_us)
    }

    /// Returns whether any znode will be reaped under `rules`.
    pub(super) fn any(&self, rules: Rules) -> bool {
        let latest = self.transient.get_max();
        !self.ordinary.is_empty()
            || latest.is_some_and(|((since_us, _), _)| *since_us >= since_us_min(rules))
    }

    /// Returns up to `max` znodes whose lifetime `has_ended`, with that end, earliest first.
    pub(super) fn ended(
        &self,
        rules: Rules,
        has_ended: impl Fn(u64) -> bool,
        max: usize,
    ) -> Vec<(u64, &Arc<str>)> {
        let ordinary = self.ordinary.iter().map(|(end_us, path)| (*end_us, path));
        let first = ((since_us_min(rules), Zxid::default()), Arc::from(""));
        let transient = self.transient.range(first..);
        let transient =
            transient.map(|((since_us, _), path)| (since_us.saturating_add(self.grace_us), path));
        let has_ended = |(end_us, _): &(u64, &Arc<str>)| has_ended(*end_us);
        let mut ended = Vec::from_iter(ordinary.take_while(has_ended).take(max));
        ended.extend(transient.take_while(has_ended).take(max));
        crate::base::collections::sort_by_key(&mut ended, |entry| *entry);
        ended.truncate(max);
        ended
    }

    /// Returns the paths of the empty transient containers, the longest empty first.
    pub(super) fn unused(&self) -> impl Iterator<Item = &Arc<str>> {
        self.transient.iter().map(|(_, path)| path)
    }

    /// Returns the length of [`unused`](Self::unused), without building an iterator.
    pub(super) fn unused_count(&self) -> usize {
        self.transient.len()
    }
}

/// Returns the earliest start of a transient container's grace period. With prompt removal, a
/// start of 0 means that the container has none (see [`skips_grace`]).
///
/// [`skips_grace`]: super::znode::Attributes::skips_grace
fn since_us_min(rules: Rules) -> u64 {
    u64::from(rules.removes_promptly)
}
