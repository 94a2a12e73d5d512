//! Read rounds: batches of linearizable reads that share one read index request
//! (docs/design/requests.md, "Linearizable reads").
//!
//! A round is never resent. After half an election timeout without a response, or after a change of
//! leader, the member begins another round. The earlier rounds stay in flight, so their reads are
//! served by their own late response or by that of the new round.

use std::{collections::VecDeque, mem, time::Duration};

#[cfg(any(test, feature = "sim"))]
use crate::base::invariant::{SCAN_MAX, ensure};
use crate::{
    base::{
        collections::SmallMap,
        config::{Config, MEMBERS_MAX},
        id::NodeId,
        mutant::Mutant,
    },
    core::node::{requests::reads::PendingRead, run_loop::clock::NodeClock},
};

/// The unique id of a round: the boot nonce and the number of the round.
pub(in crate::core::node) type RoundId = [u8; 16];

/// The round that is forming, and the rounds that await their confirmation.
#[derive(Debug)]
pub(in crate::core::node) struct ReadRounds {
    /// The nonce of this boot, which keeps the contexts of different boots apart.
    nonce: u64,
    election_ticks: u64,
    /// The reads of the next round.
    forming: Vec<PendingRead>,
    /// The newest request of each follower, if this member is the leader.
    forming_remote: SmallMap<NodeId, RoundId>,
    /// Whether a round is needed even if `forming` is empty.
    is_due: bool,
    /// The unconfirmed rounds. Invariant: in the order of their numbers. Checked by
    /// `check_invariants`.
    in_flight: VecDeque<Round>,
    /// The number of the last round that began.
    last_number: u64,
    /// The tick at which the last round began.
    last_tick: u64,
    /// The ticks that the last confirmed round took, unless it was deferrable.
    round_ticks: u64,
    /// The tick at which the last confirmed round began.
    confirmed_tick: u64,
}

/// A round whose request has been sent.
#[derive(Debug)]
struct Round {
    number: u64,
    /// The tick at which the round began.
    tick: u64,
    /// The time of `tick`.
    began: Duration,
    is_deferrable: bool,
    reads: Vec<PendingRead>,
    /// The requests of followers that this round answers, if this member is the leader.
    remote: SmallMap<NodeId, RoundId>,
}

/// The request that begins a round.
#[derive(Clone, Copy, Debug)]
pub(in crate::core::node) struct RoundRequest {
    pub(in crate::core::node) context: RoundId,
    /// Whether no read waits for the round, so that the leader need not start one of its own.
    pub(in crate::core::node) is_deferrable: bool,
}

/// The rounds that one response has confirmed.
#[derive(Debug)]
pub(in crate::core::node) struct Confirmed {
    /// The time of the tick in which the newest of these rounds began, which is no later than its
    /// actual start.
    pub(in crate::core::node) began: Duration,
    pub(in crate::core::node) reads: Vec<PendingRead>,
    /// The followers to respond to.
    pub(in crate::core::node) remote: SmallMap<NodeId, RoundId>,
}

impl ReadRounds {
    pub(in crate::core::node) fn new(config: &Config, nonce: u64) -> Self {
        Self {
            nonce,
            election_ticks: config.election_ticks.into(),
            forming: Vec::new(),
            forming_remote: SmallMap::new(),
            is_due: false,
            in_flight: VecDeque::new(),
            last_number: 0,
            last_tick: 0,
            round_ticks: 0,
            confirmed_tick: 0,
        }
    }

    /// Adds a read to the next round.
    pub(in crate::core::node) fn push(&mut self, read: PendingRead) {
        match self.in_flight.back_mut() {
            Some(round) if Mutant::ReadJoinsRound.active() => round.reads.push(read),
            _ => self.forming.push(read),
        }
    }

    /// Adds a follower's request to the leader's next round.
    pub(in crate::core::node) fn push_remote(&mut self, from: NodeId, request: RoundRequest) {
        // The bound keeps senders that are not members from growing the map.
        if self.forming_remote.len() < MEMBERS_MAX || self.forming_remote.contains_key(&from) {
            keep_newest(&mut self.forming_remote, from, request.context);
            self.is_due |= !request.is_deferrable;
        }
    }

    /// Makes a round due at once, because the requests in flight have probably been lost.
    pub(in crate::core::node) fn repeat(&mut self) {
        self.is_due = true;
        // `begin` starts no round while one of the current tick is in flight, unless that one is
        // deferrable. This lets the new round begin at once.
        for round in &mut self.in_flight {
            round.is_deferrable = true;
        }
    }

    /// Drops the requests of followers after losing leadership. They retry with the next leader.
    pub(in crate::core::node) fn drop_remote(&mut self) {
        self.forming_remote.clear();
        for round in &mut self.in_flight {
            round.remote.clear();
        }
    }

    /// Begins a round if one is due. `needs_confirmation` says whether the member itself is waiting
    /// for one, for example to show that its tree is recent enough for readiness.
    pub(in crate::core::node) fn begin(
        &mut self,
        clock: &NodeClock,
        needs_confirmation: bool,
    ) -> Option<RoundRequest> {
        // On a short link the round in flight ends within its tick, and waiting for it makes
        // batches larger. On a long one, the wait would double the latency of a read.
        let newest = self.in_flight.back().filter(|round| !round.is_deferrable);
        if newest.is_some_and(|round| round.tick == clock.tick) {
            return None;
        }

        let idle_ticks = clock.tick - self.last_tick;
        // Something waits for a round whose request or response has probably been lost.
        let is_retry = idle_ticks >= self.repeat_ticks()
            && (needs_confirmation || self.in_flight.iter().any(Round::has_waiters));
        let is_deferrable = self.forming.is_empty() && !self.is_due && !is_retry;
        // A member without reads still begins a round now and then, to show that its tree is
        // recent.
        if is_deferrable && idle_ticks < IDLE_ELECTIONS * self.election_ticks {
            return None;
        }

        self.is_due = false;
        if !Mutant::ContextReused.active() {
            self.last_number += 1;
        }
        self.last_tick = clock.tick;
        self.in_flight.push_back(Round {
            number: self.last_number,
            tick: clock.tick,
            began: clock.now.mono,
            is_deferrable,
            reads: mem::take(&mut self.forming),
            remote: mem::take(&mut self.forming_remote),
        });
        let context = (u128::from(self.last_number) << 64 | u128::from(self.nonce)).to_le_bytes();
        Some(RoundRequest { context, is_deferrable })
    }

    /// Confirms the round with this context and all earlier ones. Returns `None` if none of them is
    /// in flight.
    pub(in crate::core::node) fn confirm(
        &mut self,
        context: RoundId,
        tick: u64,
    ) -> Option<Confirmed> {
        let (nonce, number) = split_context(context);
        // A response to an earlier boot says nothing about the reads of this one, and a number that
        // was never used is invalid.
        if nonce != self.nonce || number > self.last_number {
            return None;
        }
        let count = self.in_flight.partition_point(|round| round.number <= number);
        let newest = self.in_flight.get(count.checked_sub(1)?)?;
        if Mutant::AbandonsReadRound.active() && tick - newest.tick >= self.repeat_ticks() {
            return None;
        }

        self.confirmed_tick = newest.tick;
        // The leader may have held a deferrable round back, so its duration does not measure the
        // link.
        if !newest.is_deferrable {
            self.round_ticks = tick - newest.tick;
        }

        let mut confirmed =
            Confirmed { began: newest.began, reads: Vec::new(), remote: SmallMap::new() };
        for round in self.in_flight.drain(..count) {
            confirmed.reads.extend(round.reads);
            for (follower, context) in round.remote {
                keep_newest(&mut confirmed.remote, follower, context);
            }
        }
        Some(confirmed)
    }

    /// Forgets old rounds for which no read is waiting. Reads time out, so this bounds the number
    /// of rounds in flight.
    pub(in crate::core::node) fn tick(&mut self, tick: u64) {
        let ticks_max = KEPT_ELECTIONS * self.election_ticks;
        self.in_flight.retain(|round| !round.reads.is_empty() || tick - round.tick < ticks_max);
    }

    /// Returns the reads of each round, including the one that is forming, oldest first.
    pub(in crate::core::node) fn reads_mut(
        &mut self,
    ) -> impl Iterator<Item = &mut Vec<PendingRead>> {
        self.in_flight.iter_mut().map(|round| &mut round.reads).chain([&mut self.forming])
    }

    /// Returns the ticks that a recent round took: on a follower, a round trip to the leader and
    /// one from the leader to a quorum. No safety rule may depend on it.
    pub(in crate::core::node) fn round_ticks(&self) -> u64 {
        self.round_ticks
    }

    /// Returns the tick at which the last confirmed round began.
    pub(in crate::core::node) fn confirmed_tick(&self) -> u64 {
        self.confirmed_tick
    }

    /// Returns the ticks without a response after which another round begins: just over half an
    /// election timeout.
    fn repeat_ticks(&self) -> u64 {
        self.election_ticks / 2 + 1
    }

    #[cfg(any(test, feature = "sim"))]
    pub(in crate::core::node) fn check_invariants(&self) -> Result<(), String> {
        let mut later = self.last_number;
        for &Round { number, .. } in self.in_flight.iter().rev().take(SCAN_MAX) {
            ensure!(number <= later, "read round {number} precedes round {later}");
            later = number;
        }
        Ok(())
    }
}

impl Round {
    /// Returns whether a local read or a follower is waiting for this round.
    fn has_waiters(&self) -> bool {
        !self.reads.is_empty() || !self.remote.is_empty()
    }
}

/// Records a follower's request, unless a later one of the same boot has overtaken it.
fn keep_newest(requests: &mut SmallMap<NodeId, RoundId>, follower: NodeId, context: RoundId) {
    let (nonce, number) = split_context(context);
    let kept = requests.entry(follower).or_insert(context);
    let (kept_nonce, kept_number) = split_context(*kept);
    if nonce != kept_nonce || number > kept_number {
        *kept = context;
    }
}

/// Returns the boot nonce and the number of a round.
fn split_context(context: RoundId) -> (u64, u64) {
    let both = u128::from_le_bytes(context);
    (both as u64, (both >> 64) as u64)
}

/// The interval between the rounds of a member without reads, in election timeouts.
const IDLE_ELECTIONS: u64 = 2;
/// The election timeouts for which a round without reads waits for its response. This is twice the
/// lag that a ready member may have (`FRESHNESS_ELECTIONS`), so a later response could no longer
/// show that the member is ready.
const KEPT_ELECTIONS: u64 = 20;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::invariant::assert_detected;
    use crate::base::{id::ClusterId, time::Now};
    use crate::core::node::tests::{Cluster, id};

    #[test]
    fn broken_invariants_are_detected() {
        let valid = || {
            // Rounds 1 and 2 are in flight.
            let mut cluster = Cluster::new(1);
            let mut rounds = ReadRounds::new(&cluster.config(id(1)), 0);
            for _ in 0..2 {
                rounds.repeat();
                rounds.begin(&cluster.node(id(1)).clock, false).expect("it is due");
            }
            rounds
        };
        // Each row has a part of the expected error, and the corruption that must cause it.
        assert_detected::<ReadRounds>(
            valid,
            ReadRounds::check_invariants,
            &[
                ("2 precedes round 1", |rounds| rounds.in_flight.swap(0, 1)),
                ("2 precedes round 0", |rounds| rounds.last_number = 0),
            ],
        );
    }

    const NONCE: u64 = 7;

    /// Returns the rounds of the boot `NONCE`, with the default election timeout of 10 ticks.
    fn rounds() -> ReadRounds {
        let config = Config::founding(ClusterId::named("test"), id(1), [id(1)]).build().unwrap();
        ReadRounds::new(&config, NONCE)
    }

    fn clock(tick: u64) -> NodeClock {
        let now = Now { mono: Duration::ZERO, wall_ms: 0 };
        NodeClock { now, tick, last_index: 0, counted_until: now.mono }
    }

    fn context(nonce: u64, number: u64) -> RoundId {
        (u128::from(number) << 64 | u128::from(nonce)).to_le_bytes()
    }

    /// Adds a request of `follower` for which a read waits.
    fn ask(rounds: &mut ReadRounds, follower: u64, context: RoundId) {
        rounds.push_remote(id(follower), RoundRequest { context, is_deferrable: false });
    }

    /// Forces a round to begin at `tick`, and returns its context.
    fn begin(rounds: &mut ReadRounds, tick: u64) -> RoundId {
        rounds.repeat();
        rounds.begin(&clock(tick), false).expect("it is due").context
    }

    #[test]
    fn only_a_response_to_a_request_of_this_boot_confirms_a_round() {
        let mut rounds = rounds();
        // Round 1 begins at tick 3. Responses for another boot and for an unused number arrive at
        // tick 4, and its own at tick 5.
        let own = begin(&mut rounds, 3);
        assert!(rounds.confirm(context(NONCE + 1, 1), 4).is_none());
        assert!(rounds.confirm(context(NONCE, 2), 4).is_none());
        assert!(rounds.confirm(own, 5).is_some());
        assert_eq!((rounds.confirmed_tick(), rounds.round_ticks()), (3, 2));
    }

    #[test]
    fn a_round_is_repeated_soon_only_if_something_waits_for_it() {
        // The next round begins after `ticks`: 6 is `repeat_ticks`, and 20 is `IDLE_ELECTIONS`
        // election timeouts.
        for (has_follower, needs_confirmation, ticks) in
            [(true, false, 6), (false, true, 6), (false, false, 20)]
        {
            let mut rounds = rounds();
            if has_follower {
                ask(&mut rounds, 2, context(1, 1));
            }
            begin(&mut rounds, 0);
            let next =
                (1..30).find(|&tick| rounds.begin(&clock(tick), needs_confirmation).is_some());
            assert_eq!(next, Some(ticks));
        }
    }

    #[test]
    fn the_newest_request_of_a_bounded_number_of_followers_is_answered() {
        let mut rounds = rounds();
        for follower in 1..=MEMBERS_MAX as u64 + 1 {
            ask(&mut rounds, follower, context(1, 5));
        }
        // A later round replaces the recorded one, and a delayed earlier round does not.
        ask(&mut rounds, 1, context(1, 6));
        ask(&mut rounds, 2, context(1, 4));
        // This follower has restarted.
        ask(&mut rounds, 3, context(2, 1));
        let round = begin(&mut rounds, 0);
        let remote = rounds.confirm(round, 0).expect("in flight").remote;
        assert_eq!(remote.len(), MEMBERS_MAX);
        let answered = [1, 2, 3].map(|follower| remote[&id(follower)]);
        assert_eq!(answered, [context(1, 6), context(1, 5), context(2, 1)]);
    }

    #[test]
    fn a_deposed_leader_answers_no_request_of_a_follower() {
        let mut rounds = rounds();
        ask(&mut rounds, 2, context(1, 1));
        begin(&mut rounds, 0);
        ask(&mut rounds, 3, context(1, 1));
        rounds.drop_remote();
        let round = begin(&mut rounds, 1);
        assert!(rounds.confirm(round, 1).expect("in flight").remote.is_empty());
    }
}
