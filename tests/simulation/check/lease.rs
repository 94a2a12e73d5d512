//! Leases, including the implicit lease of each session: none expires before the deadline promised
//! to its owner, and abandoned ones expire in time.
//!
//! A lease that is no longer kept alive is an *orphan*. A promise is a time on the clock of one
//! process, so it is checked only while that process runs.

use std::{collections::BTreeMap, time::Duration};

use crate::base::id::{LeaseId, NodeId};

/// A checker for the deadlines promised to the owners of leases.
#[derive(Debug, Default)]
pub struct Leases {
    /// The latest promise for each lease whose owner may still rely on it.
    promised: BTreeMap<LeaseId, Promise>,
    /// The leases that are no longer kept alive, with the time at which that stopped.
    orphans: BTreeMap<LeaseId, Duration>,
}

#[derive(Clone, Copy, Debug)]
struct Promise {
    node: NodeId,
    /// The deadline on the member's clock, valid until the member restarts.
    until: Duration,
    /// The start count of the member when it made the promise.
    life: u64,
}

impl Leases {
    /// Creates a checker without leases.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records that the owner on `node` was promised that its lease lasts until `until`, on that
    /// member's clock. `life` is the member's start count.
    pub fn promised(&mut self, lease: LeaseId, node: NodeId, life: u64, until: Duration) {
        self.orphans.remove(&lease);
        self.promised.insert(lease, Promise { node, until, life });
    }

    /// Records that the owner has closed the lease, or knows that it has expired.
    pub fn over(&mut self, lease: LeaseId) {
        self.promised.remove(&lease);
    }

    /// Records that the process on `node` died at `at`, with the owners of its leases.
    pub fn gone(&mut self, node: NodeId, at: Duration) {
        self.promised.retain(|lease, promise| {
            let gone = promise.node == node;
            if gone {
                self.orphans.entry(*lease).or_insert(at);
            }
            !gone
        });
    }

    /// Records that keep-alives for a lease stopped at `at`. Earlier promises still hold.
    pub fn left(&mut self, lease: LeaseId, at: Duration) {
        self.orphans.entry(lease).or_insert(at);
    }

    /// Checks that no lease has expired before its promised deadline. `lives` returns whether the
    /// cluster has a lease, and `clock` returns a member's start count and time.
    ///
    /// # Errors
    ///
    /// Describes the lease that expired early.
    pub fn check(
        &self,
        mut lives: impl FnMut(LeaseId) -> bool,
        clock: impl Fn(NodeId) -> Option<(u64, Duration)>,
    ) -> Result<(), String> {
        for (&lease, promise) in &self.promised {
            let Some((life, now)) = clock(promise.node) else {
                continue;
            };
            if life == promise.life && now < promise.until && !lives(lease) {
                return Err(format!(
                    "lease {lease} expired at {now:?} on member {}, before its deadline {:?}",
                    promise.node, promise.until
                ));
            }
        }
        Ok(())
    }

    /// Returns the leases that have not been kept alive since `then`.
    pub fn orphans(&self, then: Duration) -> Vec<LeaseId> {
        let gone = self.orphans.iter().filter(|(_, since)| **since <= then);
        gone.map(|(lease, _)| *lease).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_early_expiry_is_detected() {
        let mut leases = Leases::new();
        let lease = LeaseId::new(7).unwrap();
        let node = NodeId::new(1).unwrap();
        leases.promised(lease, node, 1, Duration::from_secs(5));
        // The member is in its first life, and its clock shows `secs`. The first argument of
        // `check` says whether the cluster still has the lease.
        let clock = |secs| move |_| Some((1, Duration::from_secs(secs)));
        assert!(leases.check(|_| true, clock(4)).is_ok());
        assert!(leases.check(|_| false, clock(5)).is_ok());
        assert!(leases.check(|_| false, clock(4)).is_err());
        assert!(leases.check(|_| false, |_| Some((2, Duration::ZERO))).is_ok(), "another life");
        leases.gone(node, Duration::from_secs(6));
        assert!(leases.check(|_| false, clock(4)).is_ok());
        assert_eq!(leases.orphans(Duration::from_secs(6)), [lease]);
        assert_eq!(leases.orphans(Duration::from_secs(5)), []);
        leases.promised(lease, node, 1, Duration::from_secs(9));
        assert_eq!(leases.orphans(Duration::from_secs(9)), [], "it has an owner again");
        leases.left(lease, Duration::from_secs(7));
        assert!(leases.check(|_| false, clock(8)).is_err(), "who leaves it was promised as much");
        leases.gone(node, Duration::from_secs(8));
        assert_eq!(leases.orphans(Duration::from_secs(7)), [lease]);
    }
}
