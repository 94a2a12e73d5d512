//! Locks and elections: there is one holder at a time, fencing tokens increase, and a stale holder
//! cannot make a fenced write.

use std::collections::BTreeMap;

use super::{Claim, Holders};
use crate::base::id::Zxid;

/// A checker for one lock or election.
#[derive(Debug, Default)]
pub struct Locks {
    /// The clients that claim to hold the lock.
    claims: BTreeMap<String, Claim>,
    /// Checks each claim against the others, and against the newest token.
    holders: Holders,
    /// The token of each fenced write, by the zxid at which it took effect.
    fenced: BTreeMap<Zxid, Zxid>,
    /// The number of claims with a token above all earlier ones.
    acquired: u64,
}

impl Locks {
    /// Creates a checker for a lock that is not held.
    pub fn new() -> Self {
        Self::default()
    }

    /// Records that `who` has acquired the lock, or claims to still hold it.
    ///
    /// # Errors
    ///
    /// Fails if another client holds the lock, or if `token` is not the highest or belonged to
    /// another client.
    pub fn holds(&mut self, who: &str, token: Zxid) -> Result<(), String> {
        if Some(token) > self.holders.newest_token() {
            self.acquired += 1;
        }
        let claim = Claim::new(who, token);
        let others = self.claims.iter().filter(|(other, _)| *other != who);
        let rivals: Vec<Claim> = others.map(|(_, rival)| rival.clone()).collect();
        self.holders.hold(&claim, &rivals)?;
        self.claims.insert(who.to_owned(), claim);
        Ok(())
    }

    /// Records that `who` no longer claims to hold the lock.
    pub fn lost(&mut self, who: &str) {
        self.claims.remove(who);
    }

    /// Clears all claims. Call this before recording the claims of all clients at one instant.
    pub fn nobody(&mut self) {
        self.claims.clear();
    }

    /// Records that a write fenced by `token` took effect at `zxid`.
    pub fn wrote(&mut self, zxid: Zxid, token: Zxid) {
        self.fenced.insert(zxid, token);
    }

    /// Returns the number of times that the lock was acquired.
    pub fn acquired(&self) -> u64 {
        self.acquired
    }

    /// Checks that no fenced write took effect after one with a higher token.
    ///
    /// # Errors
    ///
    /// Describes the stale write.
    pub fn check(&self) -> Result<(), String> {
        let mut highest = Zxid::ZERO;
        for (zxid, &token) in &self.fenced {
            if token < highest {
                return Err(format!("token {token} wrote at {zxid}, after token {highest}"));
            }
            highest = token;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_holders_old_tokens_and_stale_writes_are_detected() {
        let mut locks = Locks::new();
        assert!(locks.holds("a", Zxid::new(3)).is_ok());
        assert!(locks.holds("b", Zxid::new(5)).is_err(), "two");
        locks.lost("a");
        locks.lost("b");
        assert!(locks.holds("b", Zxid::new(5)).is_ok());
        locks.lost("b");
        assert!(locks.holds("a", Zxid::new(3)).is_err(), "an old token");
        assert!(locks.holds("a", Zxid::new(5)).is_err(), "one that was another's");
        // The arguments are the zxid of the write, and then its token.
        locks.wrote(Zxid::new(4), Zxid::new(3));
        locks.wrote(Zxid::new(6), Zxid::new(5));
        assert!(locks.check().is_ok());
        locks.wrote(Zxid::new(7), Zxid::new(3));
        assert!(locks.check().is_err(), "not fenced");
    }
}
