//! The holders of a lock, an election or a semaphore fit its capacity, and their tokens increase.
//!
//! No holder may have a lower token than an earlier holder of the whole capacity, and no other
//! client may have the same token as that holder.
//!
//! Each workload knows which of its jobs may still work, and passes their claims as the *rivals* of
//! a claim.

use std::fmt;

use crate::base::id::Zxid;

/// A checker for one resource. By default, that has room for one holder.
#[derive(Debug)]
pub(in crate::sim) struct Holders {
    /// One for a lock or an election, and the number of permits for a semaphore.
    capacity: u32,
    /// The newest claim of the whole capacity. Smaller ones overlap, so they start in any order.
    newest: Option<Claim>,
}

/// The belief of a client that it holds a resource, or a share of it.
#[derive(Clone, Debug)]
pub(in crate::sim) struct Claim {
    owner: String,
    token: Zxid,
    /// Its share of the resource's capacity, such as a number of semaphore permits.
    weight: u32,
}

impl Holders {
    pub(in crate::sim) fn with_capacity(capacity: u32) -> Self {
        Self { capacity, newest: None }
    }

    /// Records a new grant, which must have a token of its own.
    pub(in crate::sim) fn acquire(
        &mut self,
        claim: &Claim,
        rivals: &[Claim],
    ) -> Result<(), String> {
        if self.newest_token() == Some(claim.token) {
            return Err(format!("{claim} repeats the token of an earlier grant"));
        }
        self.hold(claim, rivals)
    }

    /// Records a claim that is new, or whose owner resumes work under the same token after a pause.
    pub(in crate::sim) fn hold(&mut self, claim: &Claim, rivals: &[Claim]) -> Result<(), String> {
        if let Some(newest) = &self.newest {
            if claim.token < newest.token {
                return Err(format!("{claim} holds a stale token, after {newest}"));
            }
            if claim.token == newest.token && claim.owner != newest.owner {
                return Err(format!("{claim} holds a token that {} also held", newest.owner));
            }
        }
        if claim.weight == self.capacity {
            self.newest = Some(claim.clone());
        }
        self.check_overlap(claim, rivals)
    }

    /// Checks that there is room for `claim` beside its `rivals`.
    pub(in crate::sim) fn check_overlap(
        &self,
        claim: &Claim,
        rivals: &[Claim],
    ) -> Result<(), String> {
        let taken: u32 = rivals.iter().map(|rival| rival.weight).sum();
        if taken + claim.weight > self.capacity {
            let rivals: Vec<String> = rivals.iter().map(Claim::to_string).collect();
            return Err(format!("{claim} holds the lock beside {}", rivals.join(" and ")));
        }
        Ok(())
    }

    pub(in crate::sim) fn newest_token(&self) -> Option<Zxid> {
        self.newest.as_ref().map(|claim| claim.token)
    }
}

impl Default for Holders {
    fn default() -> Self {
        Self::with_capacity(1)
    }
}

impl Claim {
    /// Creates a claim with a weight of 1.
    pub(in crate::sim) fn new(owner: impl Into<String>, token: Zxid) -> Self {
        Self { owner: owner.into(), token, weight: 1 }
    }

    pub(in crate::sim) fn with_weight(self, weight: u32) -> Self {
        Self { weight, ..self }
    }
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (token {}", self.owner, self.token)?;
        if self.weight != 1 {
            write!(f, ", weight {}", self.weight)?;
        }
        f.write_str(")")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(owner: &str, token: u64) -> Claim {
        Claim::new(owner, Zxid::new(token))
    }

    #[test]
    fn only_an_owner_that_continues_its_claim_may_repeat_a_token() {
        let mut holders = Holders::default();
        // In `claim("a", 5)`, "a" is the owner and 5 the token. The slice has the rivals.
        assert_eq!(holders.acquire(&claim("a", 5), &[]), Ok(()));
        assert_eq!(holders.hold(&claim("a", 5), &[]), Ok(()));
        assert!(holders.acquire(&claim("a", 5), &[]).is_err());
        assert!(holders.hold(&claim("b", 5), &[]).is_err());
        assert!(holders.hold(&claim("a", 4), &[]).is_err());
    }

    #[test]
    fn shares_fit_the_capacity_and_are_ordered_only_after_exclusive_claims() {
        let mut holders = Holders::with_capacity(2);
        assert_eq!(holders.hold(&claim("a", 5), &[]), Ok(()));
        assert_eq!(holders.hold(&claim("b", 4), &[claim("a", 5)]), Ok(()));
        assert!(holders.hold(&claim("c", 6), &[claim("a", 5), claim("b", 4)]).is_err());

        let exclusive = claim("d", 8).with_weight(2);
        assert_eq!(holders.hold(&exclusive, &[]), Ok(()));
        assert!(holders.hold(&claim("e", 7), &[]).is_err());
        assert!(holders.hold(&claim("e", 9), &[exclusive]).is_err());
    }
}
