//! The order in which a client tries the members (docs/design/remote.md, "Choosing a member").

use std::time::Duration;

/// The addresses that are left to try in the current round.
#[derive(Debug)]
pub(super) struct Candidates {
    given: Vec<String>,
    /// In reverse order.
    left: Vec<String>,
    /// The addresses that have failed to respond, oldest first, each with the time of the failure.
    failed: Vec<(String, Duration)>,
    /// The address that was tried last.
    current: String,
}

impl Candidates {
    pub(super) fn new(given: Vec<String>) -> Self {
        Self { given, left: Vec::new(), failed: Vec::new(), current: String::new() }
    }

    /// Moves on to the next address, in a new round if none is left. `learned` are the addresses
    /// that a member has reported, and `random` returns a number from 0 to 1.
    pub(super) fn advance(&mut self, learned: &[String], now: Duration, random: impl Fn() -> f64) {
        self.failed.retain(|(_, at)| now.saturating_sub(*at) < FAILURE_KEPT);
        if self.left.is_empty() {
            let mut all = self.given.clone();
            all.extend(learned.iter().filter(|it| !self.given.contains(it)).cloned());
            // A random order spreads the load over the members.
            for at in (1..all.len()).rev() {
                all.swap(at, (random() * (at + 1) as f64) as usize % (at + 1));
            }
            all.sort_by_key(|address| {
                (self.failed.iter().position(|it| it.0 == *address), *address == self.current)
            });
            all.reverse();
            self.left = all;
        }
        self.current = self.left.pop().unwrap_or_default();
    }

    /// Records that the member at the current address has failed to respond.
    pub(super) fn fail(&mut self, now: Duration) {
        self.failed.retain(|(address, _)| *address != self.current);
        self.failed.push((self.current.clone(), now));
    }

    pub(super) fn end_round(&mut self) {
        self.left.clear();
    }

    pub(super) fn current(&self) -> &str {
        &self.current
    }

    pub(super) fn is_round_over(&self) -> bool {
        self.left.is_empty()
    }

    /// Returns whether several addresses are known.
    pub(super) fn has_choice(&self, learned: &[String]) -> bool {
        self.given.iter().chain(learned).any(|it| *it != self.current)
    }
}

/// The time for which a failed address is tried last. It covers an election, and is limited because
/// members without a leader would otherwise keep the client from that address for good.
const FAILURE_KEPT: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_member_is_tried_last_for_a_while() {
        for draw in [0.0, 0.4, 0.9] {
            let learned = ["b".to_owned(), "c".to_owned()];
            let mut candidates = Candidates::new(vec!["a".to_owned()]);
            candidates.advance(&[], Duration::ZERO, || draw);
            assert!(!candidates.has_choice(&[]) && candidates.has_choice(&learned));
            candidates.fail(Duration::ZERO);
            // The others turn the client away during an election.
            let mut tried = Vec::new();
            for _ in 0..4 {
                candidates.end_round();
                candidates.advance(&learned, Duration::from_secs(1), || draw);
                tried.push(candidates.current().to_owned());
            }
            assert!(tried == ["b", "c", "b", "c"] || tried == ["c", "b", "c", "b"], "{tried:?}");

            candidates.end_round();
            candidates.advance(&[tried[3].clone()], FAILURE_KEPT, || draw);
            assert_eq!(candidates.current(), "a");
        }
    }
}
