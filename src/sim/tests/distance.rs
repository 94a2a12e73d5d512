//! Tests of progress on long links and slow disks, in virtual time.
//!
//! The bounds count round trips, ticks of 50 ms, or the time that the bytes need at the link's
//! bandwidth. A term here is Raft's, so an unchanged term shows that there was no election.

use std::time::Duration;

use bytes::Bytes;
use testkit::length;

use super::manual_faults::path;
use crate::{
    Consistency,
    base::{
        config::Limits,
        id::NodeId,
        op::{CreateMode, Op, Txn},
    },
    client::{Completion, LeaseState},
    core::node::NotReady,
    sim::{Builder, Cluster, FaultKind, Faults},
    storage::wal::{Keep, WalOptions},
};

const SECOND: Duration = Duration::from_secs(1);
const MILLISECOND: Duration = Duration::from_millis(1);
const TICK: Duration = Duration::from_millis(50);
/// The limit of a wait that should end much earlier, and the downtime of a member that stays away.
const LONG: Duration = Duration::from_secs(60);
fn seed_count() -> u64 {
    length::pick(8, 200)
}

/// Returns a builder for members with `round_trip` between any two of them. As with a `Member`,
/// their ids are hashes, and they write their logs on a separate thread.
fn apart(round_trip: Duration) -> Builder {
    Cluster::builder().hashed_ids(true).disk_thread(true).round_trips(move |_, _| round_trip)
}

fn readiness(cluster: &Cluster, node: NodeId) -> Result<(), NotReady> {
    cluster.status(node).ok_or(NotReady::NoLeader)?.check_ready()
}

fn are_all_ready(cluster: &Cluster) -> bool {
    cluster.nodes().into_iter().all(|node| readiness(cluster, node).is_ok())
}

/// Returns a cluster whose members are ready, its leader, and a follower.
fn ready(builder: Builder) -> (Cluster, NodeId, NodeId) {
    let mut cluster = builder.build().expect("a valid configuration");
    cluster.run_until(LONG, |cluster| are_all_ready(cluster).then_some(())).expect("all ready");
    cluster.run_for(2 * SECOND).expect("nothing breaks");
    let leader = cluster.leader().expect("it still leads");
    let follower = cluster.nodes().into_iter().find(|node| *node != leader).expect("a follower");
    (cluster, leader, follower)
}

/// Returns the time that a successful call takes.
fn time<T>(cluster: &mut Cluster, call: Completion<T>) -> Duration {
    let began = cluster.now();
    finish(cluster, call);
    cluster.now() - began
}

fn finish<T>(cluster: &mut Cluster, mut call: Completion<T>) -> T {
    cluster.run_until(LONG, |_| call.try_take()).expect("a response").expect("it succeeds")
}

/// Creates a znode of `bytes` through `node`, and returns the time that this takes.
fn write(cluster: &mut Cluster, node: NodeId, bytes: usize) -> Duration {
    let path = path(&format!("/at-{}", cluster.now().as_nanos()));
    let client = cluster.client(node).expect("it runs");
    time(cluster, client.create(&path, vec![7; bytes], CreateMode::Persistent))
}

fn term(cluster: &Cluster, node: NodeId) -> u64 {
    cluster.status(node).expect("it runs").term
}

#[test]
#[ignore = "slow"]
fn a_read_takes_two_round_trips_while_earlier_ones_are_in_flight() {
    for round_trip in [160, 300, 450].map(Duration::from_millis) {
        let (mut cluster, _, follower) = ready(apart(round_trip));
        let client = cluster.client(follower).expect("it runs");
        let read = || client.get(&path("/"), Consistency::Linearizable);
        // The result must hold for each of several reads in a row.
        for _ in 0..5 {
            // This read is still in flight when the measured one begins, which must not wait for
            // its read round.
            let _earlier = read();
            cluster.run_for(70 * MILLISECOND).expect("nothing breaks");
            let took = time(&mut cluster, read());
            assert!(took <= 2 * round_trip + 3 * TICK, "{took:?} at {round_trip:?}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn a_write_under_load_takes_one_round_trip_on_the_leader_and_two_on_a_follower() {
    let round_trip = 250 * MILLISECOND;
    let (mut cluster, leader, follower) = ready(apart(round_trip));
    cluster.set_load(600);
    cluster.run_for(SECOND).expect("nothing breaks");
    for _ in 0..3 {
        // Each bound has a margin of a tenth of a round trip.
        assert!(write(&mut cluster, leader, 1) <= round_trip * 11 / 10);
        assert!(write(&mut cluster, follower, 1) <= round_trip * 21 / 10);
    }
}

#[test]
#[ignore = "slow"]
fn a_killed_leader_costs_one_term_and_seven_round_trips() {
    for seed in 0..seed_count() {
        let round_trip = [100, 250, 300][seed as usize % 3] * MILLISECOND;
        // The seeds alternate between three and five members.
        let builder = apart(round_trip).seed(seed).nodes(3 + seed % 2 * 2);
        let (mut cluster, leader, follower) = ready(builder);
        let before = term(&cluster, follower);
        cluster.kill(leader);
        let pause = write(&mut cluster, follower, 1);
        assert!(pause <= 7 * round_trip + 200 * MILLISECOND, "seed {seed}: {pause:?}");
        assert_eq!(term(&cluster, follower), before + 1, "seed {seed}");
    }
}

#[test]
#[ignore = "slow"]
fn a_silent_leader_costs_one_term_even_with_slow_disks() {
    for seed in 0..seed_count() {
        let commit = [0, 300][seed as usize % 2] * MILLISECOND;
        let builder = apart(300 * MILLISECOND).seed(seed).commit_latency(commit);
        let (mut cluster, leader, follower) = ready(builder);
        let before = term(&cluster, follower);
        cluster.crash(leader, Some(Keep::Everything), LONG);
        write(&mut cluster, follower, 1);
        assert_eq!(term(&cluster, follower), before + 1, "seed {seed}");
    }
}

#[test]
#[ignore = "slow"]
fn a_voter_that_cannot_receive_does_not_keep_the_others_from_campaigning() {
    for seed in 0..seed_count().div_ceil(4) {
        let (mut cluster, leader, _) = ready(apart(100 * MILLISECOND).seed(seed).nodes(5));
        let mut others = cluster.nodes();
        others.retain(|node| *node != leader);
        others.sort_unstable();
        // The voter with the lowest id campaigns first, and the others give way to it. It can still
        // send, but receives nothing from the survivors.
        for &other in &others[1..] {
            cluster.cut_one_way(other, others[0]);
        }
        cluster.kill(leader);
        let pause = write(&mut cluster, others[1], 1);
        assert!(pause <= 3 * SECOND, "seed {seed}: {pause:?}");
    }
}

#[test]
#[ignore = "slow"]
fn a_distant_learner_under_load_is_synced_and_promoted() {
    let (mut cluster, leader, follower) = ready(apart(300 * MILLISECOND));
    let client = cluster.client(leader).expect("it runs");
    // This makes the follower a learner. It must count as synced although entries are always in
    // flight to it.
    time(&mut cluster, client.demote(follower));
    cluster.set_load(1_200);
    for _ in 0..10 {
        cluster.run_for(200 * MILLISECOND).expect("nothing breaks");
        assert!(cluster.status(leader).expect("it runs").synced.contains(&follower));
    }
    time(&mut cluster, client.promote(follower));
}

#[test]
#[ignore = "slow"]
fn slow_disks_under_load_leave_all_members_ready_and_allow_a_transfer() {
    // The log starts several segments, and each member takes a snapshot.
    let limits = Limits { snapshot_log_bytes: 30_000, ..Limits::default() };
    let builder = apart(300 * MILLISECOND).commit_latency(300 * MILLISECOND);
    let (mut cluster, leader, follower) =
        ready(builder.config(move |config| config.limits(limits.clone())));
    cluster.set_load(100);
    for _ in 0..200 {
        cluster.run_for(70 * MILLISECOND).expect("nothing breaks");
        for node in cluster.nodes() {
            assert_eq!(readiness(&cluster, node), Ok(()), "at {:?}", cluster.now());
        }
    }
    let before = term(&cluster, leader);
    let _transfer = cluster.client(leader).expect("it runs").transfer_leader(follower);
    let has_moved = |cluster: &mut Cluster| cluster.leader().filter(|node| *node == follower);
    cluster.run_until(5 * SECOND, has_moved).expect("the leadership moves");
    assert_eq!(term(&cluster, follower), before + 1);
}

#[test]
fn a_transfer_between_distant_members_with_slow_disks_takes_one_election_beside_any_write() {
    // The writes begin before the order to campaign, while it travels, or after it has arrived.
    for delay_ms in [0, 300, 550] {
        let builder = apart(300 * MILLISECOND).commit_latency(300 * MILLISECOND);
        let (mut cluster, leader, follower) = ready(builder);
        let before = term(&cluster, leader);
        let _transfer = cluster.client(leader).expect("it runs").transfer_leader(follower);
        cluster.run_for(delay_ms * MILLISECOND).expect("nothing breaks");
        cluster.set_load(100);
        let has_moved = |cluster: &mut Cluster| cluster.leader().filter(|node| *node == follower);
        cluster.run_until(2 * SECOND, has_moved).expect("the leadership moves");
        assert_eq!(term(&cluster, follower), before + 1, "after {delay_ms} ms");
    }
}

/// Returns a cluster in which a follower is about to restart, and needs a snapshot of `bytes`.
fn lagging(builder: Builder, bytes: usize) -> (Cluster, NodeId, NodeId) {
    // The short log tail and history make the leader drop the entries that the follower lacks.
    let limits =
        Limits { log_tail_bytes_max: 1 << 20, history_bytes_max: 1 << 10, ..Limits::default() };
    let (mut cluster, leader, follower) =
        ready(builder.config(move |config| config.limits(limits.clone())));
    cluster.crash(follower, None, LONG);
    for _ in 0..bytes / 1_000_000 {
        write(&mut cluster, leader, 1_000_000);
    }
    let has_restarted = |cluster: &mut Cluster| cluster.is_up(follower).then_some(());
    cluster.run_until(2 * LONG, has_restarted).expect("a restart");
    (cluster, leader, follower)
}

#[test]
#[ignore = "slow"]
fn a_snapshot_uses_half_of_a_long_link_and_its_receiver_is_not_ready() {
    let (megabytes, bits_per_second) = length::pick((12, 20_000_000), (60, 100_000_000));
    let builder = apart(250 * MILLISECOND).bandwidth(bits_per_second);
    let (mut cluster, leader, follower) = lagging(builder, megabytes * 1_000_000);
    let began = cluster.now();
    let commit = cluster.status(leader).expect("it runs").commit;
    let is_ready = |cluster: &mut Cluster| {
        let status = cluster.status(follower)?;
        status.check_ready().ok().map(|()| status.applied)
    };
    let applied = cluster.run_until(LONG, is_ready).expect("it catches up");
    assert!(applied >= commit, "ready at {applied} of {commit}");
    // This is the size in megabits, divided by the bandwidth in Mbit/s.
    let at_full_speed = SECOND * megabytes as u32 * 8 / (bits_per_second / 1_000_000) as u32;
    let took = cluster.now() - began;
    assert!(took <= 2 * at_full_speed, "{took:?} instead of {at_full_speed:?}");
    assert_eq!(cluster.leader(), Some(leader));
}

#[test]
#[ignore = "slow"]
fn a_burst_that_outlasts_the_bound_on_the_lag_leaves_the_leader_ready() {
    let (mut cluster, leader, _) = ready(apart(100 * MILLISECOND).bandwidth(4_000_000));
    let client = cluster.client(leader).expect("it runs");
    let mut writes = Vec::new();
    // These 3.5 MB take 7 s on the link.
    for _ in 0..70 {
        writes.push(client.set(&path("/"), vec![7; 50_000], None));
        cluster.run_for(10 * MILLISECOND).expect("nothing breaks");
    }
    let began = cluster.now();
    let is_done = |cluster: &mut Cluster| {
        assert_eq!(readiness(cluster, leader), Ok(()), "at {:?}", cluster.now() - began);
        writes.iter().all(Completion::is_done).then_some(())
    };
    cluster.run_until(LONG, is_done).expect("the burst ends");
    // A member that lags by more than ten election timeouts (5 s) is not ready. The burst must
    // outlast that bound.
    assert!(cluster.now() - began > 5 * SECOND);
    cluster.run_until(2 * SECOND, |cluster| are_all_ready(cluster).then_some(())).expect("ready");
}

/// The burst of 150 writes of 50 kB takes 12 s on a link, which is longer than the TTL.
#[test]
#[ignore = "slow"]
fn a_burst_on_a_narrow_link_costs_no_lease_and_no_election() {
    let (mut cluster, leader, follower) = ready(apart(100 * MILLISECOND).bandwidth(5_000_000));
    let clients = cluster.nodes().into_iter().map(|node| cluster.client(node).expect("it runs"));
    let clients: Vec<_> = clients.collect();
    let open = |client: &crate::Client| finish(&mut cluster, client.open_session(10 * SECOND));
    let sessions: Vec<_> = clients.iter().map(open).collect();
    let before = term(&cluster, leader);
    let mut writes = Vec::new();
    for _ in 0..25 {
        for (client, session) in clients.iter().zip(&sessions) {
            writes.push(client.set(&path("/"), vec![7; 50_000], None));
            writes.push(session.set(&path("/"), vec![7; 50_000], None));
        }
    }
    // These 17 s cover the burst, with a margin.
    for _ in 0..170 {
        cluster.run_for(100 * MILLISECOND).expect("nothing breaks");
        let is_held = |state| matches!(state, LeaseState::Held { .. });
        assert!(sessions.iter().all(|session| is_held(session.state())), "{:?}", cluster.now());
    }
    assert!(writes.iter().all(Completion::is_done));
    assert!(write(&mut cluster, follower, 1) <= 250 * MILLISECOND);
    assert_eq!(term(&cluster, leader), before);
}

#[test]
#[ignore = "slow"]
fn a_connection_that_breaks_every_second_under_load_costs_no_lease() {
    let (mut cluster, leader, follower) = ready(apart(80 * MILLISECOND).bandwidth(100_000_000));
    let writer = cluster.client(leader).expect("it runs");
    let holder = cluster.client(follower).expect("it runs");
    let session = finish(&mut cluster, holder.open_session(10 * SECOND));
    let value = Bytes::from(vec![7; 20_000]);
    // A step takes 10 ms, so the link is cut for 100 ms of each second.
    for step in 0..2_500 {
        match step % 100 {
            0 => cluster.cut(leader, follower),
            10 => cluster.mend(leader, follower),
            _ => {}
        }
        drop(writer.set(&path("/"), value.clone(), None));
        cluster.run_for(10 * MILLISECOND).expect("nothing breaks");
        assert!(matches!(session.state(), LeaseState::Held { .. }), "at step {step}");
    }
}

#[test]
#[ignore = "slow"]
fn a_large_write_in_pieces_costs_no_election_on_a_narrow_link() {
    for bits_per_second in [3_000_000, 5_000_000, 10_000_000] {
        let builder = apart(50 * MILLISECOND).bandwidth(bits_per_second);
        let (mut cluster, leader, follower) =
            ready(builder.config(|config| config.frame_bytes_max(64 << 10)));
        let client = cluster.client(follower).expect("it runs");
        let session = finish(&mut cluster, client.open_session(60 * SECOND));
        let before = term(&cluster, leader);
        // This write takes up to 2.4 s on each link, which is longer than an election timeout.
        finish(&mut cluster, session.set(&path("/"), vec![7; 900_000], None));
        cluster.run_for(10 * SECOND).expect("nothing breaks");
        let took = time(&mut cluster, session.set(&path("/"), vec![7], None));
        assert!(took <= 250 * MILLISECOND, "{took:?} at {bits_per_second} bit/s");
        assert_eq!(term(&cluster, leader), before, "at {bits_per_second} bit/s");
    }
}

#[test]
#[ignore = "slow"]
fn a_snapshot_completes_if_each_chunk_takes_longer_than_an_election_timeout() {
    for bits_per_second in [500_000, 1_000_000] {
        let (mut cluster, learner) = joining_by_snapshot(bits_per_second);
        let at_full_speed = SECOND * (8 * SNAPSHOT_BYTES / bits_per_second) as u32;
        let is_ready = |cluster: &mut Cluster| readiness(cluster, learner).ok();
        cluster.run_until(2 * at_full_speed, is_ready).expect("it takes about the link's time");
    }
}

#[test]
#[ignore = "slow"]
fn large_writes_fill_a_long_link() {
    let (mut cluster, _, follower) = ready(apart(250 * MILLISECOND).bandwidth(20_000_000));
    let client = cluster.client(follower).expect("it runs");
    let writes = (0..100).map(|_| client.set(&path("/"), vec![7; 100_000], None));
    let last = writes.collect::<Vec<_>>().pop().expect("there are some");
    let took = time(&mut cluster, last);
    assert!(took <= 7 * SECOND, "{took:?} for 4 s of the link's time");
}

#[test]
#[ignore = "slow"]
fn a_short_loss_does_not_slow_down_split_frames_for_long() {
    let round_trip = 200 * MILLISECOND;
    // Each write of 20 kB is split into frames of 1,200 bytes.
    let builder = apart(round_trip).config(|config| config.frame_bytes_max(1_200));
    let (mut cluster, leader, follower) = ready(builder.bandwidth(10_000_000));
    let client = cluster.client(follower).expect("it runs");
    // A step takes 50 ms. After one second, the link drops all frames for 120 ms, and it then has
    // 7 s to recover.
    for step in 0..160 {
        let _load = client.set(&path("/"), vec![step; 20_000], None);
        cluster.run_for(5 * MILLISECOND).expect("nothing breaks");
        if step == 20 {
            cluster.cut(leader, follower);
            cluster.run_for(120 * MILLISECOND).expect("nothing breaks");
            cluster.mend(leader, follower);
        }
        cluster.run_for(45 * MILLISECOND).expect("nothing breaks");
    }
    assert!(write(&mut cluster, follower, 20_000) <= 2 * round_trip + 2 * TICK);
}

#[test]
#[ignore = "slow"]
fn learners_that_join_do_not_depose_a_leader_with_a_slow_disk() {
    let builder = apart(Duration::ZERO).commit_latency(300 * MILLISECOND);
    let (mut cluster, leader, _) = ready(builder);
    let before = term(&cluster, leader);
    cluster.set_load(25);
    for _ in 0..8 {
        let learner = cluster.join();
        let client = cluster.client(leader).expect("it runs");
        finish(&mut cluster, client.add_learner(learner));
        let is_ready = |cluster: &mut Cluster| readiness(cluster, learner).ok();
        cluster.run_until(LONG, is_ready).expect("it catches up");
        cluster.kill(learner);
        finish(&mut cluster, client.remove(learner));
        assert_eq!(term(&cluster, leader), before);
    }
}

#[test]
#[ignore = "slow"]
fn a_keep_alive_that_a_snapshot_includes_is_acknowledged() {
    // The leader keeps only 1 KiB of its log for peers that lag.
    let limits = Limits { log_tail_bytes_max: 1 << 10, ..Limits::default() };
    let builder = apart(10 * MILLISECOND).config(move |config| config.limits(limits.clone()));
    let (mut cluster, leader, follower) = ready(builder);
    let client = cluster.client(follower).expect("it runs");
    let session = finish(&mut cluster, client.open_session(LONG));
    cluster.run_for(LONG / 2).expect("nothing breaks");
    let before = session.state();
    let LeaseState::Held { until } = before else { panic!("{before:?}") };
    // A keep-alive is due a third of the TTL after the last. The follower's link from the leader is
    // cut just before that, until the writes have pushed the keep-alive out of the leader's short
    // log. The follower then learns of it only from a snapshot.
    let next_keep_alive = until - LONG * 2 / 3;
    cluster.run_for(next_keep_alive - client.now() - 200 * MILLISECOND).expect("nothing breaks");
    cluster.cut_one_way(leader, follower);
    cluster.run_for(SECOND).expect("nothing breaks");
    for _ in 0..5 {
        write(&mut cluster, leader, 2_000);
    }
    cluster.mend(leader, follower);
    let is_renewed = |_: &mut Cluster| (session.state() != before).then_some(());
    cluster.run_until(3 * SECOND, is_renewed).expect("it is renewed before the next one is due");
}

const SNAPSHOT_BYTES: u64 = 2_000_000;

/// Returns a sole voter with a learner that needs a snapshot of [`SNAPSHOT_BYTES`].
fn joining_by_snapshot(bits_per_second: u64) -> (Cluster, NodeId) {
    let limits =
        Limits { log_tail_bytes_max: 1 << 18, history_bytes_max: 1 << 10, ..Limits::default() };
    let builder = apart(50 * MILLISECOND).nodes(1).bandwidth(bits_per_second);
    let mut cluster = builder.config(move |config| config.limits(limits.clone())).build().unwrap();
    let leader = cluster.run_until(LONG, |cluster| cluster.leader()).expect("it elects itself");
    for _ in 0..8 {
        write(&mut cluster, leader, SNAPSHOT_BYTES as usize / 8);
    }
    let learner = cluster.join();
    let client = cluster.client(leader).expect("it runs");
    finish(&mut cluster, client.add_learner(learner));
    (cluster, learner)
}

#[test]
#[ignore = "slow"]
fn a_snapshot_on_a_thin_link_survives_a_pause_of_its_receiver() {
    // The snapshot takes about 11 s on this link.
    let (mut cluster, learner) = joining_by_snapshot(1_500_000);
    cluster.run_for(4 * SECOND).expect("nothing breaks");
    cluster.pause(learner, 800 * MILLISECOND);
    let is_ready = |cluster: &mut Cluster| readiness(cluster, learner).ok();
    cluster.run_until(20 * SECOND, is_ready).expect("it takes about twice the link's time");
}

/// The limits are raised while the follower is down. Its first requests arrive before it has caught
/// up, so they must wait instead of being judged by the old limits.
#[test]
#[ignore = "slow"]
fn a_restarted_member_accepts_an_early_write_within_raised_limits() {
    let (mut cluster, leader, follower) = ready(apart(100 * MILLISECOND));
    cluster.crash(follower, None, 2 * SECOND);
    let mut limits = Limits::default();
    limits.payload_bytes_max *= 2;
    // The window of replies must hold two values of the largest size.
    limits.window_bytes_max *= 2;
    let put = |bytes: usize| Op::Put { path: path("/large"), data: vec![7; bytes].into() };
    let max = limits.payload_bytes_max;
    let client = cluster.client(leader).expect("it runs");
    finish(&mut cluster, client.set_limits(limits));
    let client = cluster.run_until(LONG, |cluster| cluster.client(follower)).expect("a restart");
    // `too_large` exceeds even the raised limit, and `large` only the old one. `upgrade` is an
    // administrative request, which must succeed this early too.
    let mut too_large = client.txn(put(max + 1).into());
    let large = client.txn(put(max - 100).into());
    let upgrade = client.finish_upgrade();
    finish(&mut cluster, large);
    finish(&mut cluster, upgrade);
    let refusal = too_large.try_take().expect("it has ended").expect_err("it is too large");
    assert!(!refusal.is_transient(), "{refusal}");
}

#[test]
#[ignore = "slow"]
fn a_founder_that_loses_its_disk_during_a_slow_bootstrap_may_be_replaced() {
    for seed in 0..seed_count() {
        let builder = apart(300 * MILLISECOND).commit_latency(300 * MILLISECOND).seed(seed);
        let faults = Faults::none().every(FaultKind::Wipe, 200 * MILLISECOND);
        // The wipes begin after 2 s, while these slow founders are still bootstrapping. Only the
        // simulator's built-in checks judge the run.
        let mut cluster = builder.faults(faults).grace(2 * SECOND).build().expect("valid");
        cluster.run_for(15 * SECOND).expect("no check fails");
    }
}

/// The cluster keeps up to 4 MiB of unacknowledged replies for a session, its *window*. A client
/// that fills it must acknowledge early, instead of with its next regular keep-alive in up to 20 s.
#[test]
#[ignore = "slow"]
fn a_session_that_fills_its_window_of_replies_goes_on_and_delays_no_other() {
    let (mut cluster, leader, follower) = ready(apart(2 * MILLISECOND));
    let put = |name: &str, bytes: usize| Op::Put { path: path(name), data: vec![7; bytes].into() };
    for node in [leader, follower] {
        let client = cluster.client(node).expect("it runs");
        finish(&mut cluster, client.txn(put("/large", 400_000).into()));
        let session = finish(&mut cluster, client.open_session(60 * SECOND));
        // Each of these has a reply of 400 kB, which the cluster keeps until the session
        // acknowledges it.
        let txn = || Txn::all([Op::Get { path: path("/large") }, put("/other", 20_000)]);
        let burst: Vec<_> = (0..20).map(|_| session.txn(txn())).collect();
        cluster.run_for(100 * MILLISECOND).expect("nothing breaks");
        assert!(write(&mut cluster, node, 1) <= TICK);
        let waited: Duration = burst.into_iter().map(|call| time(&mut cluster, call)).sum();
        assert!(waited <= 2 * SECOND, "it has waited {waited:?} for regular keep-alives");
    }
}

#[test]
#[ignore = "slow"]
fn the_replies_to_writes_that_have_timed_out_do_not_block_their_session_for_long() {
    let (mut cluster, leader, _) = ready(apart(100 * MILLISECOND));
    let client = cluster.client(leader).expect("it runs");
    let put = Op::Put { path: path("/large"), data: vec![7; 1_000_000].into() };
    finish(&mut cluster, client.txn(put.into()));
    let session = finish(&mut cluster, client.open_session(30 * SECOND));
    let get = || session.txn(Op::Get { path: path("/large") }.into());
    // The cluster keeps only 4 MiB of unacknowledged replies for a session. Each of these has 1 MB,
    // so the last ones time out while they wait for room.
    let mut burst: Vec<_> = (0..300).map(|_| get()).collect();
    cluster.run_for(40 * SECOND).expect("nothing breaks");
    assert!(burst[299].try_take().expect("it has ended").is_err());
    assert!(time(&mut cluster, session.set(&path("/"), "", None)) <= SECOND);
}

#[test]
#[ignore = "slow"]
fn a_lasting_overload_still_completes_writes_and_opens_sessions() {
    let (mut cluster, _, follower) = ready(apart(100 * MILLISECOND).bandwidth(2_000_000));
    let client = cluster.client(follower).expect("it runs");
    let mut writes = Vec::new();
    // This offers 4 Mbit/s for 30 s, twice the bandwidth. At best, half of the writes succeed.
    for _ in 0..300 {
        writes.push(client.set(&path("/"), vec![7; 50_000], None));
        cluster.run_for(100 * MILLISECOND).expect("nothing breaks");
    }
    assert!(time(&mut cluster, client.open_session(LONG)) <= 5 * SECOND);
    cluster.run_for(10 * SECOND).expect("nothing breaks");
    let has_succeeded = |write: &mut Completion<_>| write.try_take().expect("it has ended").is_ok();
    let successes = writes[200..].iter_mut().map(has_succeeded).filter(|is_ok| *is_ok).count();
    // The bandwidth allows for 50 of the last 100 writes.
    assert!(successes >= 30, "{successes} of the last 100");
    assert!(write(&mut cluster, follower, 1) <= 250 * MILLISECOND);
}

#[test]
#[ignore = "slow"]
fn a_lost_large_write_delays_the_next_one_only_briefly() {
    let (mut cluster, leader, follower) = ready(apart(2 * MILLISECOND));
    let client = cluster.client(follower).expect("it runs");
    cluster.cut_one_way(follower, leader);
    let lost = client.set(&path("/"), vec![7; 200_000], None);
    cluster.run_for(20 * MILLISECOND).expect("nothing breaks");
    cluster.mend(follower, leader);
    // The follower waits 250 ms for an answer to the lost write before it sends another.
    assert!(write(&mut cluster, follower, 1) <= 350 * MILLISECOND);
    assert!(time(&mut cluster, lost) <= SECOND);
}

#[test]
#[ignore = "slow"]
fn a_burst_keeps_its_order_across_a_change_of_the_leader() {
    let (mut cluster, leader, follower) = ready(apart(20 * MILLISECOND));
    let client = cluster.client(follower).expect("it runs");
    cluster.kill(leader);
    // Each write succeeds only if exactly the earlier ones were applied before it.
    let set = |version| client.set(&path("/"), vec![7; 50_000], Some(version));
    let burst: Vec<_> = (0..10).map(set).collect();
    burst.into_iter().for_each(|call| drop(finish(&mut cluster, call)));
}

#[test]
#[ignore = "slow"]
fn a_follower_that_restarts_does_not_block_a_leader_with_a_slow_disk() {
    let builder = apart(Duration::ZERO).commit_latency(300 * MILLISECOND).nodes(5);
    let (mut cluster, leader, follower) = ready(builder);
    let before = term(&cluster, leader);
    let client = cluster.client(leader).expect("it runs");
    cluster.crash(follower, None, TICK);
    for _ in 0..100 {
        // A blocked member answers no read, and sends no heartbeat either.
        let mut read = client.get(&path("/"), Consistency::Local);
        cluster.run_for(TICK).expect("nothing breaks");
        assert!(read.try_take().is_some());
    }
    assert!(are_all_ready(&cluster));
    assert_eq!(term(&cluster, leader), before);
}

#[test]
#[ignore = "slow"]
fn restarts_of_a_follower_under_load_do_not_depose_a_leader_with_a_slow_disk() {
    let builder = apart(Duration::ZERO).commit_latency(300 * MILLISECOND);
    let mut cluster = builder.build().expect("a valid configuration");
    // With the small log segments of the simulator, every commit would start a segment, and count
    // as slow. The restart applies the default size.
    for at in 0..3 {
        cluster.machines[at].segment_bytes = WalOptions::default().segment_bytes;
        cluster.crash(cluster.machines[at].id, None, TICK);
    }
    cluster.run_until(LONG, |cluster| are_all_ready(cluster).then_some(())).expect("all ready");
    let leader = cluster.leader().expect("it still leads");
    let follower = cluster.nodes().into_iter().find(|node| *node != leader).expect("a follower");
    let before = term(&cluster, leader);
    let client = cluster.client(leader).expect("it runs");
    let value = Bytes::from(vec![7; 1_000_000]);
    for step in 0..120 {
        // A step takes 100 ms, so the follower restarts every 4 s.
        if step % 40 == 20 {
            cluster.crash(follower, None, TICK);
        }
        let _load = client.set(&path("/"), value.clone(), None);
        cluster.run_for(100 * MILLISECOND).expect("nothing breaks");
        assert_eq!(cluster.status(leader).expect("it runs").leader, Some(leader), "step {step}");
    }
    assert_eq!(term(&cluster, leader), before);
}
