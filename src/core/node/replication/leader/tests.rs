//! Tests of `Leadership`, the leader's buffer of commands, keep-alives and elapsed time.
//!
//! Most tests use `Leadership` without a node. The arguments of `take_entry` are the size limit of
//! the entry, the time, and whether an entry is due even without commands. Those of `Entry::encode`
//! are the microseconds by which the entry advances the replicated clock, the wall time, and the
//! commands. That of `renew` lists the leases that have expired. `Leadership::begin(0, true)`
//! starts a leader at tick 0 whose state has sessions or other deadlines.

use testkit::log::LogCapture;

use super::*;
use crate::{
    base::{flow::QueueTime, id::ClusterId, op::Op},
    core::node::tests::{Cluster, create, id, plain},
};

const NOW: Now = Now { mono: Duration::ZERO, wall_ms: 0 };
const TICK_US: u64 = 50_000;
/// The default interval between two renewals.
const RENEWAL_US: u64 = 10 * TICK_US;

fn config() -> Config {
    Config::founding(ClusterId::named("test"), id(1), [id(1), id(2)]).build().unwrap()
}

/// Lets one tick pass. `committed_in_term` is whether the leader has committed an entry of its
/// term.
fn tick(leadership: &mut Leadership, committed_in_term: bool) {
    leadership.elapse(TICK_US, &config());
    leadership.tick(committed_in_term);
}

/// Returns a keep-alive of one fixed session. The newest has the highest `epoch`, and then the
/// highest `number`.
fn keep_alive(epoch: u64, number: u64) -> KeepAlive {
    let session = SessionId::new(1).unwrap();
    KeepAlive { session, lease: None, epoch, number, acked: 0, short_ttl_us: None }
}

/// Takes the next entry, and returns its commands.
fn take_commands(leadership: &mut Leadership, now: Now) -> Vec<Command> {
    let entry = leadership.take_entry(1 << 20, now, true).expect("the clock is due");
    let mut batch = Entry::decode(entry).unwrap().commands;
    std::iter::from_fn(|| batch.next_command()).map(Result::unwrap).collect()
}

#[test]
fn what_is_larger_than_the_bound_is_taken_when_nothing_else_waits() {
    let mut leadership = Leadership::default();
    // The arguments are the size of the batch and the bound.
    assert!(leadership.has_room(10, 4), "or its origin would send it for ever");
    leadership.push(Bytes::from_static(b"0123456789"));
    assert!(!leadership.has_room(1, 4));
    assert!(
        leadership.take_entry(1 << 20, Now { mono: Duration::ZERO, wall_ms: 0 }, false).is_some()
    );
    assert!(leadership.has_room(10, 4));
}

#[test]
fn renewals_do_not_wait_for_a_slow_member_and_the_commands_of_clients_do() {
    let now = Now { mono: Duration::ZERO, wall_ms: 0 };
    let slow = NodeId::new(2).unwrap();
    let mut leadership = Leadership::default();
    let id = NodeId::new(1).unwrap();
    let config = Config::founding(ClusterId::named("test"), id, [id, slow]).build().unwrap();
    // Entry 1 has 1 MiB, and `slow` has acknowledged only up to index 0, so its proposal window is
    // full.
    leadership.pace.proposed(1, 1 << 20, now.mono, &config);
    leadership.pace.update([(slow, 0)].into_iter(), now.mono, QueueTime::default());
    leadership.push(Bytes::from_static(b"a write"));
    assert_eq!(leadership.take_entry(1 << 20, now, false), None);
    let session = SessionId::new(1).unwrap();
    let keep_alive =
        KeepAlive { session, lease: None, epoch: 1, number: 1, acked: 0, short_ttl_us: None };
    leadership.hold_keep_alive(keep_alive);
    leadership.renew(Vec::new());
    let renewal = Entry::encode(0, 0, &[Command::KeepAlives(vec![keep_alive]).encode()]);
    assert_eq!(leadership.take_entry(1 << 20, now, false), Some(renewal));
    assert_eq!(leadership.take_entry(1 << 20, now, false), None);
}

#[test]
fn a_follower_that_forwards_is_awaited_except_by_the_leaders_own_commands() {
    let mut leadership = Leadership::default();
    leadership.pace.update([(id(2), 0)].into_iter(), NOW.mono, QueueTime::default());
    // The leader waits only for a follower that has clients, which means that it has forwarded a
    // request in the last 30 s.
    let later = Now { mono: Duration::from_secs(60), wall_ms: 0 };
    leadership.forwarded(id(2), later.mono);
    // Entry 1 has 1 MiB, and the follower has acknowledged only up to index 0, so its proposal
    // window is full.
    leadership.pace.proposed(1, 1 << 20, later.mono, &config());
    leadership.pace.update([(id(2), 0)].into_iter(), later.mono, QueueTime::default());

    // `push` treats any command as that of a client, so this one waits. The pin is the leader's
    // own.
    leadership.push(Command::AllowShortSessions.encode());
    let store = StoreId::from_bytes([3; 16]);
    leadership.pin(id(3), store);
    assert_eq!(take_commands(&mut leadership, later), [Command::PinStore { node: id(3), store }]);
}

#[test]
fn writes_that_have_waited_for_a_request_timeout_in_all_are_logged() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let slow = if leader == id(1) { id(2) } else { id(1) };
    // `slow` never gets the large write, which exceeds its proposal window of 128 KiB.
    cluster.lose = Box::new(move |frame| frame.to == slow);
    let large = Op::Set { path: crate::Path::root(), data: vec![0; 200_000].into(), version: None };
    cluster.write(leader, large.into()).unwrap();
    let log = LogCapture::default();
    let node = cluster.node(leader);
    node.config.logger = log.logger();
    // Pretend that writes have already waited for all but one tick of the request timeout.
    node.leadership.as_mut().unwrap().paced_ticks =
        u64::from(node.config.limits.request_ticks_max) - 1;

    cluster.run(1);
    assert_eq!(log.text(), "", "no write is waiting");
    cluster.submit(leader, plain(create("/a")));
    cluster.run(2);
    assert_eq!(log.text().matches("writes wait for a member").count(), 1, "{}", log.text());
}

/// The first tick began before the election, so only the second advances the clock.
#[test]
fn the_time_before_the_first_tick_does_not_count() {
    let mut leadership = Leadership::begin(0, true);
    tick(&mut leadership, true);
    tick(&mut leadership, true);
    assert_eq!(leadership.take_entry(1 << 20, NOW, true), Some(Entry::encode(TICK_US, 0, &[])));
}

#[test]
fn at_most_three_election_timeouts_are_proposed_at_once() {
    let mut leadership = Leadership { unproposed_us: 100 * TICK_US, ..Leadership::default() };
    let mut entries = Vec::new();
    while let Some(entry) = leadership.take_clock_entry(NOW, &config()) {
        entries.push(entry);
    }
    entries.extend(leadership.take_entry(1 << 20, NOW, true));
    // One entry advances the clock by at most an election timeout, which is 10 ticks. Time beyond
    // three entries is discarded, because no lease could be renewed while nothing was proposed.
    assert_eq!(entries, vec![Entry::encode(10 * TICK_US, 0, &[]); 3]);
}

#[test]
fn a_renewal_has_the_newest_keep_alive_whatever_the_order_of_arrival() {
    let mut leadership = Leadership { since_renewal_us: RENEWAL_US, ..Leadership::default() };
    for (epoch, number) in [(1, 9), (2, 1), (2, 3), (2, 2), (1, 10)] {
        leadership.hold_keep_alive(keep_alive(epoch, number));
    }
    // The renewal is due although the state has no deadlines (`false`), because the leader may not
    // have applied the opening of the session yet.
    assert!(leadership.renewal_due(RENEWAL_US, false));
    leadership.renew(Vec::new());
    assert_eq!(take_commands(&mut leadership, NOW), [Command::KeepAlives(vec![keep_alive(2, 3)])]);
}

/// After an election, members resend the keep-alives that the previous leader was holding. These
/// have already waited, so they do not wait for the next renewal.
#[test]
fn resent_keep_alives_are_queued_once_per_tick_until_an_interval_after_the_first_commit() {
    let is_queued_at_once = |leadership: &mut Leadership| {
        leadership.hold_keep_alive(keep_alive(1, 1));
        leadership.queue_resent_keep_alives(RENEWAL_US);
        !take_commands(leadership, NOW).is_empty()
    };
    let mut leadership = Leadership::begin(0, true);
    // The interval does not begin before the first commit, however many ticks pass.
    for _ in 0..20 {
        tick(&mut leadership, false);
    }
    // A drain without keep-alives does not use up the tick.
    leadership.queue_resent_keep_alives(RENEWAL_US);
    assert!(is_queued_at_once(&mut leadership));

    // The first commit starts the interval of 10 ticks.
    for _ in 0..10 {
        assert!(!is_queued_at_once(&mut leadership));
        tick(&mut leadership, true);
        assert!(is_queued_at_once(&mut leadership));
    }
    tick(&mut leadership, true);
    assert!(!is_queued_at_once(&mut leadership));
}

#[test]
fn each_administrative_command_is_proposed_once() {
    let mut leadership = Leadership::default();
    let store = StoreId::from_bytes([2; 16]);
    // The first round proposes four commands: the pin, the two of a founding (the release, and a
    // stand-in for the limits), and the number of voters that a restored cluster waits for. The
    // second round repeats the calls, which must add nothing.
    for count in [4, 0] {
        leadership.pin(id(2), store);
        leadership.propose_founding(Release::OWN, &Command::AllowShortSessions);
        leadership.await_voters(3);
        assert_eq!(take_commands(&mut leadership, NOW).len(), count);
    }
}
