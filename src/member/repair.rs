//! The handshake that permits an instance to replace its damaged store (docs/design/instances.md,
//! "Repairing a store").
//!
//! If the `MEMBERS` file has no lineage, the confirmation of any member with the cluster's name
//! counts.
//!
//! Some errors are not damage, and leave the store to an operator: a newer format, another
//! cluster's store, an I/O error, and a store with data for whose member id the peers have pinned
//! another store.

use std::time::Duration;

use super::introduction::Introduction;
use crate::base::{
    collections::{SmallMap, SmallMapExt},
    id::Lineage,
};

/// The state of an instance whose store is damaged.
#[derive(Debug)]
pub(super) struct Repair {
    /// The description of the damage.
    cause: String,
    /// The number that a member must return. It differs for each damage, so that an earlier
    /// confirmation does not count.
    challenge: u64,
    /// Whether a member has returned the challenge, which permits the replacement.
    is_confirmed: bool,
}

impl Repair {
    /// Begins a repair. `nonce` is the random number that identifies this process.
    pub(super) fn new(cause: String, nonce: u64, now: Duration) -> Self {
        // One process can be damaged more than once, so the nonce alone is not unique. The
        // lowest bit is set because 0 encodes the absence of a challenge.
        let challenge = (nonce ^ ((now.as_micros() as u64) << 1)) | 1;
        Self { cause, challenge, is_confirmed: false }
    }

    pub(super) fn challenge(&self) -> u64 {
        self.challenge
    }

    /// Handles a probe response. `lineage` is that of the damaged store, if it is still known.
    pub(super) fn receive(&mut self, response: &Introduction, lineage: Option<Lineage>) {
        // The quorum of an unrelated cluster with the same name says nothing about this store. A
        // cluster that was restored or rescued from it has taken its place.
        let is_own_cluster = lineage.is_none_or(|lineage| {
            response.lineage == Some(lineage) || response.descends_from(lineage)
        });
        if is_own_cluster && response.confirmed == Some(self.challenge) {
            self.is_confirmed = true;
        }
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.is_confirmed
    }

    /// Tells the operator what the instance is waiting for.
    pub(super) fn describe(&self) -> String {
        format!(
            "the store is damaged, and will be replaced once the cluster confirms a quorum without \
             it: start the other members if they are down. The damage: {}",
            self.cause
        )
    }
}

/// The challenges that a member has received from damaged instances.
#[derive(Debug, Default)]
pub(super) struct Challenges(SmallMap<u64, RepairProgress>);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RepairProgress {
    /// The challenge waits for a read. A read that began before its arrival may have counted the
    /// damaged store, and proves nothing.
    Received,
    /// The read is in flight.
    Reading,
    /// The read has succeeded. The proof expires at this time.
    Confirmed(Duration),
}

impl Challenges {
    /// Records a challenge. Returns whether a quorum has recently been confirmed for it.
    pub(super) fn receive(&mut self, challenge: u64, now: Duration) -> bool {
        self.expire(now);
        if self.0.len() < CHALLENGES_MAX {
            self.0.entry(challenge).or_insert(RepairProgress::Received);
        }
        matches!(self.0.get(&challenge), Some(RepairProgress::Confirmed(_)))
    }

    /// Returns whether the caller must start a read, and report it with [`Self::finish_read`].
    pub(super) fn start_read(&mut self, now: Duration) -> bool {
        self.expire(now);
        // Only one read is in flight at a time. Later challenges wait for the next.
        if self.0.values().any(|progress| *progress == RepairProgress::Reading) {
            return false;
        }

        let mut needs_read = false;
        for progress in self.0.values_mut() {
            if *progress == RepairProgress::Received {
                *progress = RepairProgress::Reading;
                needs_read = true;
            }
        }
        needs_read
    }

    /// Confirms the challenges that the read was started for. If it has failed, they are forgotten
    /// until the damaged instance repeats them.
    pub(super) fn finish_read(&mut self, has_succeeded: bool, now: Duration) {
        if !has_succeeded {
            self.0.retain(|_, progress| *progress != RepairProgress::Reading);
            return;
        }
        for progress in self.0.values_mut() {
            if *progress == RepairProgress::Reading {
                *progress = RepairProgress::Confirmed(now + VALIDITY);
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn expire(&mut self, now: Duration) {
        self.0.retain(
            |_, progress| !matches!(progress, RepairProgress::Confirmed(end) if *end <= now),
        );
    }
}

/// The time for which a confirmation is returned. It covers two probes of the damaged instance,
/// each of up to five round trips of 300 ms, the longest that the defaults support.
const VALIDITY: Duration = Duration::from_secs(4);
/// The number of challenges that are kept, which is one for each member of the largest cluster.
const CHALLENGES_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_read_that_starts_after_the_challenge_confirms_it() {
        let now = Duration::ZERO;
        let mut challenges = Challenges::default();
        // Challenge 1 starts a read, and challenge 3 arrives while that read is in flight.
        assert!(!challenges.receive(1, now) && challenges.start_read(now));
        assert!(!challenges.receive(3, now) && !challenges.start_read(now));
        // The read succeeds, and confirms only challenge 1.
        challenges.finish_read(true, now);
        assert!(challenges.receive(1, now) && !challenges.receive(3, now));
        // The second read, for challenge 3, fails.
        assert!(challenges.start_read(now));
        challenges.finish_read(false, now);
        assert!(!challenges.receive(3, now));
        assert!(!challenges.receive(1, VALIDITY), "the proof has expired");
    }

    #[test]
    fn another_cluster_cannot_confirm_a_repair() {
        let [own, other] = [1, 2].map(|it| Lineage::from_bytes([it; 16]));
        let mut repair = Repair::new(String::new(), 7, Duration::ZERO);
        let mut response = Introduction {
            lineage: Some(other),
            confirmed: Some(repair.challenge()),
            ..Introduction::default()
        };
        repair.receive(&response, Some(own));
        assert!(!repair.is_confirmed());
        // `succeeded` has the clusters that the responder's cluster has replaced.
        response.succeeded.insert(own);
        repair.receive(&response, Some(own));
        assert!(repair.is_confirmed(), "it has replaced the cluster in a rescue");
    }
}
