//! Tests of the pause that a failure causes, in virtual time.
//!
//! The peers of a dead process notice at once that its connections are closed. A machine that loses
//! power, or is partitioned, is silent, so they must wait for an election timeout.

use std::{cell::RefCell, collections::BTreeMap, rc::Rc, time::Duration};

use testkit::length;

use super::manual_faults::path;
use crate::{
    base::{id::NodeId, op::CreateMode},
    client::{Completion, LeaseState},
    sim::{Builder, Cluster, Program},
    storage::wal::Keep,
};

const SECOND: Duration = Duration::from_secs(1);
const MILLISECOND: Duration = Duration::from_millis(1);
/// The limit of a wait that should end much earlier, and the downtime of a member that stays away.
const LONG: Duration = Duration::from_secs(60);

/// Returns a cluster that has elected a leader, that leader, and a follower.
fn elected(builder: Builder) -> (Cluster, NodeId, NodeId) {
    let mut cluster = builder.build().expect("a valid configuration");
    cluster.run_until(LONG, |it| it.leader()).expect("an election");
    cluster.run_for(SECOND).expect("nothing breaks");
    let leader = cluster.leader().expect("it still leads");
    let follower = cluster.nodes().into_iter().find(|it| *it != leader).expect("a follower");
    (cluster, leader, follower)
}

fn finish<T>(cluster: &mut Cluster, mut call: Completion<T>) -> T {
    cluster.run_until(LONG, |_| call.try_take()).expect("a response").expect("it succeeds")
}

/// Returns the duration of a write at `node`.
fn write_time(cluster: &mut Cluster, node: NodeId) -> Duration {
    let began = cluster.now();
    let client = cluster.client(node).expect("it runs");
    finish(cluster, client.create(&path("/written"), "", CreateMode::Persistent));
    cluster.now() - began
}

#[test]
fn a_dead_process_is_replaced_within_a_tick_and_a_dead_machine_after_the_timeout() {
    for seed in 0..4 {
        let (mut cluster, leader, follower) = elected(Cluster::builder().seed(seed));
        cluster.kill(leader);
        let pause = write_time(&mut cluster, follower);
        // A tick takes 50 ms.
        assert!(pause < 60 * MILLISECOND, "seed {seed}: {pause:?}");

        let (mut cluster, leader, follower) = elected(Cluster::builder().seed(seed));
        cluster.crash(leader, Some(Keep::Everything), LONG);
        let pause = write_time(&mut cluster, follower);
        // The election timeout of 500 ms counts from the last heartbeat, which came before the
        // crash. The bound leaves 200 ms for that.
        assert!(pause > 300 * MILLISECOND, "seed {seed}: {pause:?}");
    }
}

#[test]
fn voters_whose_syncs_outlast_the_election_timeout_elect_a_leader() {
    // Each case has the time of a sync, whether the follower `candidate` is slow too, and the most
    // terms that the election may take. A slow candidate extends its wait by the time of its own
    // sync, so one term is enough. A fast one doubles its wait after each term with late votes.
    for (sync_ms, is_candidate_slow, elections) in
        [(1_200, true, 1), (3_000, true, 1), (1_200, false, 2), (3_000, false, 3)]
    {
        let (mut cluster, leader, candidate) = elected(Cluster::builder());
        let term = |it: &Cluster| it.status(candidate).expect("it runs").term;
        let (term_before, sync) = (term(&cluster), sync_ms * MILLISECOND);
        for member in cluster.machines.iter().filter(|it| is_candidate_slow || it.id != candidate) {
            // The second argument is the delay of each sync.
            member.disk.slow_down(Duration::ZERO, sync);
        }
        cluster.kill(leader);
        cluster.run_until(LONG, |it| it.leader()).expect("an election");
        let terms = term(&cluster) - term_before;
        assert!(terms <= elections, "{terms} terms with {sync:?}, {is_candidate_slow}");
    }
}

/// Applies `fault` to the leader at a time that depends on the seed, and checks that the sessions
/// on the other members are held throughout.
fn assert_sessions_held(seed: u64, ttl: Duration, fault: impl Fn(&mut Cluster, NodeId)) {
    let (mut cluster, leader, _) = elected(Cluster::builder().seed(seed));
    let mut sessions = Vec::new();
    // A keep-alive is sent every third of the TTL. Eight sessions that are opened a 24th of the TTL
    // apart spread theirs evenly over that interval.
    for node in cluster.nodes().into_iter().filter(|it| *it != leader).cycle().take(8) {
        let opening = cluster.client(node).expect("it runs").open_session(ttl);
        sessions.push(finish(&mut cluster, opening));
        cluster.run_for(ttl / 24).expect("nothing breaks");
    }
    // Each seed moves the fault to another point between the keep-alives.
    cluster.run_for(SECOND + 110 * seed as u32 * MILLISECOND).expect("nothing breaks");
    fault(&mut cluster, leader);
    let end = cluster.now() + ttl;
    let is_held = |state| matches!(state, LeaseState::Held { .. });
    let checked = cluster.run_until(LONG, |it| {
        assert!(sessions.iter().all(|session| is_held(session.state())), "seed {seed}");
        (it.now() >= end).then_some(())
    });
    checked.expect("nothing breaks");
}

fn seed_count() -> u64 {
    length::pick(5, 50)
}

#[test]
#[ignore = "slow"]
fn sessions_of_two_seconds_are_held_while_a_dead_leader_is_replaced() {
    for seed in 0..seed_count() {
        assert_sessions_held(seed, 2 * SECOND, Cluster::kill);
    }
}

#[test]
#[ignore = "slow"]
fn sessions_of_three_seconds_are_held_while_a_partitioned_leader_is_replaced() {
    for seed in 0..5 {
        assert_sessions_held(seed, 3 * SECOND, isolate);
    }
}

/// Each member fails once, so the one that the client is connected to does too.
#[test]
#[ignore = "slow"]
fn a_remote_client_keeps_its_lease_and_writes_within_seconds_of_any_failure() {
    let faults: [fn(&mut Cluster, NodeId); 3] = [
        |cluster, node| cluster.crash(node, None, 6 * SECOND),
        |cluster, node| cluster.pause(node, 6 * SECOND),
        isolate,
    ];
    for (kind, fault) in faults.into_iter().enumerate() {
        for victim in 0..3 {
            let writes = Rc::new(RefCell::new(BTreeMap::<NodeId, u32>::new()));
            let counted = Rc::clone(&writes);
            let application = move |node| {
                let counted = Rc::clone(&counted);
                Program::new(move |client| async move {
                    let session = client.open_session(10 * SECOND).await.expect("a leader");
                    // The count stops at the first write that fails or is late.
                    loop {
                        let deadline = client.now() + 5 * SECOND;
                        let is_written = session.set(&path("/"), "", None).await.is_ok();
                        let is_held = matches!(session.state(), LeaseState::Held { .. });
                        if !(is_written && is_held && client.now() < deadline) {
                            return;
                        }
                        *counted.borrow_mut().entry(node).or_default() += 1;
                        client.sleep(SECOND / 2).await;
                    }
                })
            };
            let (mut cluster, ..) =
                elected(Cluster::builder().outside(true).application(application));
            // The client on the victim's machine shares its fate.
            let mut others = cluster.nodes();
            let victim = others.remove(victim);
            fault(&mut cluster, victim);
            cluster.run_for(10 * SECOND).expect("nothing breaks");
            // Reset the counts. A client that still writes after this has had no failed or late
            // write since the fault.
            writes.take();
            cluster.run_for(SECOND).expect("nothing breaks");
            let still_writes = |node| writes.borrow().contains_key(node);
            assert!(others.iter().all(still_writes), "fault {kind} of {victim}: {writes:?}");
        }
    }
}

/// Cuts all links of `node`.
fn isolate(cluster: &mut Cluster, node: NodeId) {
    for other in cluster.nodes().into_iter().filter(|it| *it != node) {
        cluster.cut(node, other);
    }
}

#[test]
fn a_restarted_cluster_has_a_leader_before_the_election_timeout() {
    for seed in 0..6 {
        let (mut cluster, ..) = elected(Cluster::builder().seed(seed));
        // With odd seeds, the voter that would campaign first stays away.
        for (index, node) in cluster.nodes().into_iter().enumerate() {
            let down = if index == 0 && seed % 2 == 1 { LONG } else { SECOND };
            cluster.crash(node, None, down);
        }
        cluster.run_for(SECOND).expect("nothing breaks");
        let started = cluster.now();
        cluster.run_until(LONG, |it| it.leader()).expect("an election");
        let time = cluster.now() - started;
        assert!(time < 300 * MILLISECOND, "seed {seed}: {time:?}");
    }
}

#[test]
fn a_restarted_follower_does_not_depose_the_leader() {
    for seed in 0..6 {
        let (mut cluster, leader, follower) = elected(Cluster::builder().seed(seed));
        let term = cluster.status(leader).unwrap().term;
        cluster.crash(follower, None, SECOND);
        cluster.run_for(3 * SECOND).expect("nothing breaks");
        let status = cluster.status(follower).unwrap();
        assert_eq!((status.leader, status.term), (Some(leader), term), "seed {seed}");
    }
}
