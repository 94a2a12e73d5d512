//! Longer election timeouts while votes take long (docs/design/elections.md, "Slow voters").
//!
//! The timeout is lengthened by not passing some ticks on to raft.
//!
//! An election that fails because of a split vote or a lost message causes no backoff. A longer
//! wait would not help in those cases, and would only prolong the outage.

/// The additional time that a node without a leader waits in a term. The node replaces this with a
/// new value whenever it knows a leader.
#[derive(Debug)]
pub(super) struct ElectionBackoff {
    /// The configured election timeout. raft waits for between one and two of these.
    election_ticks: u64,
    /// The number of elections since the last known leader in which a vote arrived too late.
    failures: u32,
    /// The term of the last such election.
    failed_term: u64,
    /// The term to which `ticks_left` applies.
    term: u64,
    /// The number of ticks that are still to be skipped.
    ticks_left: u64,
}

impl ElectionBackoff {
    pub(super) fn new(election_ticks: u32) -> Self {
        let election_ticks = election_ticks.into();
        Self { election_ticks, failures: 0, failed_term: 0, term: 0, ticks_left: 0 }
    }

    /// Records a vote for a candidacy in `term` that this node has already given up.
    pub(super) fn late_vote(&mut self, term: u64) {
        if term > self.failed_term {
            self.failed_term = term;
            self.failures = FAILURES_MAX.min(self.failures + 1);
        }
    }

    /// Records that this node, a candidate in `term`, has missed `ticks` ticks, usually while it
    /// wrote its own vote. The voters may need as long for theirs.
    pub(super) fn own_delay(&mut self, term: u64, ticks: u64) {
        // `grace.rs` already gives every candidate half an election timeout more, so only a longer
        // delay needs further time.
        if ticks > self.election_ticks / 2 {
            self.enter_term(term);
            let delay_ticks = ticks.min(OWN_DELAY_ELECTIONS_MAX * self.election_ticks);
            self.ticks_left = self.ticks_left.max(delay_ticks);
        }
    }

    /// Returns whether a tick in `term` must not count towards the election timeout.
    pub(super) fn skips_tick(&mut self, term: u64) -> bool {
        self.enter_term(term);
        let skips = self.ticks_left > 0;
        self.ticks_left = self.ticks_left.saturating_sub(1);
        skips
    }

    /// Starts the additional wait of `term`, unless it has already started.
    fn enter_term(&mut self, term: u64) {
        if term != self.term {
            self.term = term;
            // raft waits for at most 2 election timeouts. The skipped ticks raise that to 4, 8, 16
            // and so on, which doubles it for each failure.
            self.ticks_left = ((2 << self.failures) - 2) * self.election_ticks;
        }
    }
}

/// The limit of the backoff, which then adds 30 election timeouts. That allows for votes that take
/// 15 s with the default intervals.
const FAILURES_MAX: u32 = 4;
/// The most election timeouts that a candidate's own delay adds. There is a limit because the
/// process may merely have been paused, which says nothing about the voters.
const OWN_DELAY_ELECTIONS_MAX: u64 = 6;

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of ticks that are skipped in `term`. No backoff lasts for 1,000 ticks.
    fn skipped(backoff: &mut ElectionBackoff, term: u64) -> usize {
        let mut skipped = 0;
        for _ in 0..1_000 {
            skipped += usize::from(backoff.skips_tick(term));
        }
        skipped
    }

    #[test]
    fn each_election_with_late_votes_lengthens_the_next_up_to_a_limit() {
        let mut backoff = ElectionBackoff::new(10);
        // With an election timeout of 10 ticks, the failures add 2, 6, 14 and at most 30 timeouts.
        for (term, expected) in (1..).zip([0, 20, 60, 140, 300, 300]) {
            assert_eq!(skipped(&mut backoff, term), expected);
            // Two late votes in one term count as one failure. They lengthen only later terms, so
            // the pre-vote, which raft starts in the same term, is not delayed.
            backoff.late_vote(term);
            backoff.late_vote(term);
            assert_eq!(skipped(&mut backoff, term), 0, "the next pre-vote is not delayed");
        }
    }

    #[test]
    fn a_long_delay_lengthens_its_own_election_up_to_a_limit() {
        let mut backoff = ElectionBackoff::new(10);
        // Each pair has the missed ticks and the skipped ticks. With an election timeout of 10
        // ticks, a delay of up to 5 adds nothing, and a longer one adds its own length, up to 60.
        for (term, (ticks, expected)) in (1..).zip([(24, 24), (1, 0), (1_000, 60), (5, 0)]) {
            backoff.own_delay(term, ticks);
            assert_eq!(skipped(&mut backoff, term), expected);
        }
    }
}
