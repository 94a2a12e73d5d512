//! Exactly once: no write is applied twice, no acknowledged write is lost, and no refused write is
//! applied.

use std::collections::BTreeSet;

/// A checker for exactly-once writes, which are identified by a name and a number.
///
/// ```
/// use quorate::internal::simulation::check::ExactlyOnce;
/// let mut writes = ExactlyOnce::new();
/// writes.acknowledged("a", 1);
/// assert!(writes.check([("a", 1), ("a", 2)]).is_ok()); // 2 is unacknowledged, so may be applied
/// assert!(writes.check([("a", 1), ("a", 2), ("a", 1)]).is_err()); // twice
/// assert!(writes.check([("a", 2)]).is_err()); // acknowledged and lost
/// writes.refused("a", 2);
/// assert!(writes.check([("a", 1), ("a", 2)]).is_err()); // refused but applied
/// writes.asked_again("a", 2);
/// assert!(writes.check([("a", 1), ("a", 2)]).is_ok());
/// ```
#[derive(Debug, Default)]
pub struct ExactlyOnce {
    acknowledged: BTreeSet<(String, u64)>,
    refused: BTreeSet<(String, u64)>,
}

impl ExactlyOnce {
    /// Creates an empty history.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records that a write was acknowledged.
    pub fn acknowledged(&mut self, name: &str, number: u64) {
        self.acknowledged.insert((name.to_owned(), number));
    }

    /// Records that a write was refused, so it must never be applied.
    pub fn refused(&mut self, name: &str, number: u64) {
        self.refused.insert((name.to_owned(), number));
    }

    /// Records that a refused write was retried, so it may now be applied.
    pub fn asked_again(&mut self, name: &str, number: u64) {
        self.refused.remove(&(name.to_owned(), number));
    }

    /// Checks that `effects`, the list of all applied writes, has no duplicates, every acknowledged
    /// write, and no refused write.
    ///
    /// # Errors
    ///
    /// Describes the write that is duplicated, missing or unexpected.
    pub fn check<'a>(
        &self,
        effects: impl IntoIterator<Item = (&'a str, u64)>,
    ) -> Result<(), String> {
        let mut there = BTreeSet::new();
        for (name, number) in effects {
            if !there.insert((name, number)) {
                return Err(format!("write {number} of {name} took effect twice"));
            }
        }
        let is_there = |(name, number): &&(String, u64)| there.contains(&(name.as_str(), *number));
        if let Some((name, number)) = self.refused.iter().find(is_there) {
            return Err(format!("write {number} of {name} was refused, but took effect"));
        }
        let lost = |write: &&(String, u64)| !is_there(write);
        match self.acknowledged.iter().find(lost) {
            Some((name, number)) => {
                Err(format!("write {number} of {name} was acknowledged, but is missing"))
            }
            None => Ok(()),
        }
    }
}
