//! Tests of `ProposalPace`, which delays the commands of clients for a follower whose proposal
//! window is full.
//!
//! The follower under test is `SLOW`. A window starts at `WINDOW_BYTES_MIN` (128 KiB) of
//! unacknowledged entries, and a holdup is exhausted after 40 ticks. The arguments of `proposed`
//! are the entry's index, its size and the time.

use super::*;
use crate::base::id::ClusterId;

const MS: Duration = Duration::from_millis(1);
const TICK: Duration = Duration::from_millis(50);
const LEADER: NodeId = NodeId::new(1).unwrap();
const SLOW: NodeId = NodeId::new(2).unwrap();
const OTHER: NodeId = NodeId::new(3).unwrap();

fn config() -> Config {
    Config::founding(ClusterId::named("test"), LEADER, [LEADER, SLOW, OTHER]).build().unwrap()
}

/// Reports that `SLOW` has all entries up to `matched`.
fn acknowledge(pace: &mut ProposalPace, matched: u64, now: Duration) {
    pace.update([(SLOW, matched)].into_iter(), now, QueueTime::default());
}

/// Returns a pace whose follower has entry 10, and lacks a full window after it.
fn full(now: Duration) -> ProposalPace {
    let mut pace = ProposalPace::default();
    acknowledge(&mut pace, 10, Duration::ZERO);
    pace.proposed(11, WINDOW_BYTES_MIN / 2, now, &config());
    acknowledge(&mut pace, 10, now);
    assert_eq!(pace.waits_for(now), None);
    pace.proposed(12, WINDOW_BYTES_MIN / 2, now, &config());
    acknowledge(&mut pace, 10, now);
    pace
}

#[test]
fn a_full_window_delays_commands_until_it_opens_or_the_least_pace_is_due() {
    let mut pace = full(MS);
    // Even a full window lets entries pass at 5 Mbit/s, the *least pace*. At that rate, the last
    // entry of 64 KiB takes about 105 ms.
    assert_eq!(pace.waits_for(100 * MS), Some(SLOW));
    assert_eq!(pace.waits_for(110 * MS), None);
    acknowledge(&mut pace, 11, 50 * MS);
    assert_eq!(pace.waits_for(50 * MS), None);
}

#[test]
fn a_follower_that_has_stopped_or_has_no_clients_is_not_awaited() {
    let mut pace = full(MS);
    // After a second without an acknowledgement, the follower counts as stopped.
    pace.proposed(13, 1 << 20, 1_000 * MS, &config());
    acknowledge(&mut pace, 10, 1_000 * MS);
    assert_eq!(pace.waits_for(1_000 * MS), None);
    let mut pace = full(MS);
    pace.disconnected(SLOW);
    acknowledge(&mut pace, 10, MS);
    assert_eq!(pace.waits_for(MS), None);
    assert_eq!(full(CLIENTS_TIMEOUT).waits_for(CLIENTS_TIMEOUT), None);
}

#[test]
fn an_entry_of_any_size_delays_the_next_for_at_most_a_tenth_of_the_request_timeout() {
    let mut pace = full(MS);
    pace.proposed(13, 16 << 20, MS, &config());
    assert_eq!(pace.waits_for(1_000 * MS), Some(SLOW));
    assert_eq!(pace.waits_for(1_001 * MS), None);
}

#[test]
fn one_large_write_beside_small_ones_is_no_backlog() {
    // These are the sizes of the waiting batches. A backlog has at least 32 KiB besides its largest
    // batch.
    assert!(!is_backlog([].into_iter()));
    assert!(!is_backlog([100, 1 << 20, 100].into_iter()));
    assert!(is_backlog([100_000, 100_000].into_iter()));
    assert!(is_backlog([100; 1_000].into_iter()));
}

/// A leader that has a backlog, and proposes one entry at each tick.
#[derive(Default)]
struct Loaded {
    pace: ProposalPace,
    index: u64,
    now: Duration,
    /// The followers that were reported as left behind, in order.
    reported: Vec<NodeId>,
    are_followers_learners: bool,
}

impl Loaded {
    /// Runs `ticks`, after each of which `SLOW` lacks `slow_lag` entries and `OTHER` lacks
    /// `other_lag`. A proposal window has room for two of these entries plus those that were
    /// recently acknowledged, and is full from a lag of 10 on. From 20 on, a follower lacks an
    /// entry that is about a second old, and is not close. Returns the number of ticks at which the
    /// backlog has waited.
    fn run(&mut self, ticks: u32, slow_lag: u64, other_lag: u64) -> u32 {
        let config = config();
        let mut voters = BTreeSet::from([LEADER]);
        if !self.are_followers_learners {
            voters.extend([SLOW, OTHER]);
        }
        let mut waited = 0;
        for _ in 0..ticks {
            self.now += TICK;
            self.index += 1;
            self.pace.proposed(self.index, WINDOW_BYTES_MIN / 2, self.now, &config);
            let lags = [(SLOW, slow_lag), (OTHER, other_lag)];
            let matched = lags.map(|(id, lag)| (id, self.index.saturating_sub(lag)));
            self.pace.update(matched.into_iter(), self.now, QueueTime::default());
            self.pace.forwarded(SLOW, self.now);
            waited += u32::from(self.pace.waits_for(self.now).is_some());
            self.pace.tick_backlog(&voters, self.now, &config);
            self.reported.extend(self.pace.tick_holdups(|_| true, self.now));
        }
        waited
    }

    /// Returns a leader whose followers have kept up so far.
    fn steady() -> Self {
        let mut leader = Self::default();
        assert_eq!(leader.run(40, 0, 0), 0);
        leader
    }

    /// Lets both followers fall back to these lags, one entry at a time, and stay there for
    /// `ticks`. Returns the number of ticks at which the backlog has waited.
    fn lag(&mut self, ticks: u32, slow_lag: u64, other_lag: u64) -> u32 {
        // A follower that acknowledged nothing meanwhile would count as stopped.
        let falling: u32 = (0..slow_lag).map(|lag| self.run(2, lag, lag.min(other_lag))).sum();
        falling + self.run(ticks, slow_lag, other_lag)
    }
}

#[test]
fn a_follower_holds_up_a_backlog_for_a_fifth_of_the_timeout_until_it_has_kept_up_for_a_while() {
    let mut leader = Loaded::steady();
    assert_eq!(leader.lag(400, 30, 0), 40);
    assert_eq!(leader.reported, [SLOW]);

    // A holdup is forgotten after the follower has kept up for 5 s, which are 100 ticks.
    leader.run(50, 0, 0);
    assert_eq!(leader.lag(400, 30, 0), 0, "it has not kept up for long enough");

    leader.run(101, 0, 0);
    assert_eq!(leader.lag(400, 30, 0), 40);
    assert_eq!(leader.reported, [SLOW, SLOW]);
}

#[test]
fn a_follower_that_is_probed_again_gets_no_new_time() {
    let mut leader = Loaded::steady();
    assert_eq!(leader.lag(50, 12, 0), 40);
    // The leader forgets the proposal window of a follower while raft probes it, but keeps its
    // holdup.
    leader.pace.retain(|id| id != SLOW);
    assert_eq!(leader.run(20, 12, 0), 0);
}

#[test]
fn the_time_does_not_count_while_no_quorum_would_take_the_backlog() {
    let mut leader = Loaded::steady();
    leader.lag(0, 12, 12);
    assert_eq!(leader.run(400, 12, 12), 400);
    assert!(leader.reported.is_empty());
}

#[test]
fn followers_that_fall_behind_one_after_another_share_the_time() {
    let mut leader = Loaded { are_followers_learners: true, ..Loaded::steady() };
    // The followers are learners, so the leader alone is a quorum, and every wait counts as a
    // holdup. `OTHER` starts to fall behind after `SLOW` has used up most of the 40 ticks.
    let mut waited = leader.lag(30, 12, 0);
    for other_lag in 0..12 {
        waited += leader.run(2, 12, other_lag);
    }
    waited += leader.run(60, 12, 12);
    assert_eq!(waited, 41, "the second one is left behind at its first tick");
}

/// Like [`acknowledge`], but the other follower lacks everything after entry 10, so the leader
/// still knows the entries that the slow one has. The other follower is not awaited.
fn acknowledge_ahead(pace: &mut ProposalPace, matched: u64, now: Duration) {
    pace.disconnected(OTHER);
    pace.update([(SLOW, matched), (OTHER, 10)].into_iter(), now, QueueTime::default());
}

#[test]
fn the_window_grows_by_the_bytes_that_the_follower_has_acknowledged() {
    let mut pace = ProposalPace::default();
    acknowledge_ahead(&mut pace, 10, Duration::ZERO);
    for index in [11, 12] {
        pace.proposed(index, WINDOW_BYTES_MIN, MS, &config());
        acknowledge_ahead(&mut pace, index, MS);
    }
    // The two acknowledged entries have tripled the proposal window.
    pace.proposed(13, 3 * WINDOW_BYTES_MIN - 1, MS, &config());
    assert_eq!(pace.waits_for(MS), None);
    pace.proposed(14, 1, MS, &config());
    assert_eq!(pace.waits_for(MS), Some(SLOW));
}

#[test]
fn a_follower_on_a_long_link_may_be_silent_for_longer() {
    // The follower is silent for 600 ms. That counts as stopped only if its round trip, which entry
    // 11 measures, is short.
    for (round_trip, awaited) in [(MS, None), (400 * MS, Some(SLOW))] {
        let mut pace = ProposalPace::default();
        acknowledge_ahead(&mut pace, 10, Duration::ZERO);
        pace.proposed(11, 100, Duration::ZERO, &config());
        acknowledge_ahead(&mut pace, 11, round_trip);
        pace.proposed(12, 100, round_trip, &config());

        let now = round_trip + 600 * MS;
        pace.proposed(13, 1 << 20, now, &config());
        acknowledge_ahead(&mut pace, 11, now);
        assert_eq!(pace.waits_for(now), awaited);
    }
}

#[test]
fn a_follower_that_acknowledges_an_entry_after_a_reconnect_is_awaited_again() {
    let mut pace = full(MS);
    pace.disconnected(SLOW);
    pace.proposed(13, 1 << 20, MS, &config());
    acknowledge(&mut pace, 11, MS);
    assert_eq!(pace.waits_for(MS), Some(SLOW));
}

#[test]
fn a_follower_that_has_caught_up_is_awaited_from_the_next_entry_on() {
    let mut pace = ProposalPace::default();
    // The pace forgets entry 11 once `OTHER` has acknowledged it. `SLOW` is first reported
    // afterwards, and already has that entry.
    pace.proposed(11, 1 << 20, MS, &config());
    pace.update([(OTHER, 11)].into_iter(), MS, QueueTime::default());
    pace.retain(|_| false);
    pace.proposed(12, 100, MS, &config());
    acknowledge(&mut pace, 11, MS);
    assert_eq!(pace.waits_for(MS), None, "it got the large entry in another way");

    let mut pace = ProposalPace::default();
    acknowledge(&mut pace, 10, MS);
    // The follower was current, so a single entry that fills its proposal window delays the next
    // one.
    pace.proposed(11, WINDOW_BYTES_MIN, MS, &config());
    assert_eq!(pace.waits_for(MS), Some(SLOW));
}

#[test]
fn a_follower_that_is_catching_up_is_awaited_only_once_it_is_close() {
    // The follower lacks the entries 2 to 10, which are older than all that the pace has recorded.
    let mut pace = ProposalPace::default();
    pace.proposed(11, 1 << 20, MS, &config());
    acknowledge(&mut pace, 1, MS);
    assert_eq!(pace.waits_for(MS), None);
    assert!(!pace.followers[&SLOW].is_close);

    // The follower acknowledges entries again, but lacks some that were sent 2 s ago. It is close
    // once it lacks only entry 20, which is new.
    let mut pace = ProposalPace::default();
    pace.proposed(11, 100, Duration::ZERO, &config());
    acknowledge(&mut pace, 11, Duration::ZERO);
    for (index, bytes) in [(12, 100), (13, 100), (14, 4 << 20)] {
        pace.proposed(index, bytes, Duration::ZERO, &config());
    }
    let now = 2_000 * MS;
    pace.proposed(20, 8 << 20, now, &config());
    for (matched, awaited) in [(11, None), (12, None), (14, Some(SLOW))] {
        acknowledge(&mut pace, matched, now);
        assert_eq!(pace.waits_for(now), awaited, "{matched}");
    }
}

#[test]
fn a_follower_that_lacks_an_entry_for_five_seconds_is_left_behind_and_the_entry_forgotten() {
    let mut pace = ProposalPace::default();
    for index in 1..=30 {
        pace.proposed(index, 100, Duration::ZERO, &config());
    }
    // The follower acknowledges one entry every 250 ms, so it never counts as stopped.
    for matched in 0..=20 {
        acknowledge(&mut pace, matched.into(), matched * 250 * MS);
    }
    // The first of the two updates below forgets the 30 entries that are older than 5 s. The second
    // finds that the follower lacks some of them.
    let now = 5_250 * MS;
    pace.proposed(31, 1 << 20, now, &config());
    acknowledge(&mut pace, 21, now);
    assert_eq!(pace.waits_for(now), Some(SLOW));
    assert_eq!(pace.entries.len(), 1);
    acknowledge(&mut pace, 21, now);
    assert_eq!(pace.waits_for(now), None);
}

#[test]
fn a_short_holdup_is_not_reported_and_ends_with_the_removal_of_its_follower() {
    let mut leader = Loaded::steady();
    assert!((1..40).contains(&leader.lag(5, 12, 0)));
    leader.pace.retain(|id| id != SLOW);
    assert_eq!(leader.pace.tick_holdups(|id| id != SLOW, leader.now), []);
    assert!(leader.pace.holdups.is_empty());
}
