//! Leases and jobs on long round trips and slow disks (docs/design/sessions.md, "The margin for an
//! election").
//!
//! That page gives two formulas for the shortest TTL that keeps a job running: one under a steady
//! leader, and one across an election. The tests hold a lock with exactly these TTLs in the
//! simulator.
//!
//! The formulas add up these steps, where R is the round trip and C the latency of a sync:
//!
//! - A write on a follower takes 2R + 3C: R/2 to forward the write, R to replicate it, and R/2 for
//!   the message that it is committed; C for the sync of this write, and C each on the leader and a
//!   follower for an earlier write that is still being synced.
//! - A keep-alive takes 0.65 s + 2R + 3C: a write; 0.5 s for the renewal interval, for which the
//!   leader holds the keep-alive; an allowance of three ticks, because keep-alives are submitted
//!   and proposed only at ticks.
//! - An election after a leader has fallen silent takes 1 s + 3R + 2C: 1 s for the election
//!   timeout, which Raft randomizes up to twice its 500 ms; the messages of the pre-vote and the
//!   vote; the syncs of the candidate and a voter.
//! - The first commit of the new leader takes 0.1 s + 1.5R + 2C: two ticks until the new leader
//!   proposes the resent keep-alive; the messages and syncs that commit it.
//!
//! The first keep-alive of a session can be sent only after the write that opens it, so those two
//! steps together must also fit into the TTL. If the leader's process dies, the closed connection
//! saves 1 s of the election.

use std::{
    future::ready,
    sync::{Arc, Mutex},
    time::Duration,
};

use quorate::{client::LeaseState, service::Schedule};
use testkit::length;

use super::fixture::{Access, SECOND, Sim, concurrently};

#[derive(Clone, Copy, Debug)]
struct Latency {
    round_trip: Duration,
    commit: Duration,
}

const WORST: Latency = Latency::of_ms(300, 300);
const LATENCIES: [Latency; 4] =
    [Latency::of_ms(0, 0), Latency::of_ms(300, 0), Latency::of_ms(0, 300), WORST];

impl Latency {
    const fn of_ms(round_trip: u64, commit: u64) -> Self {
        Self {
            round_trip: Duration::from_millis(round_trip),
            commit: Duration::from_millis(commit),
        }
    }

    /// Starts a cluster whose disks are always busy. Its services run on the members themselves,
    /// and not as remote clients.
    fn start(self, seed: u64) -> Sim {
        let mut sim = Sim::built(Access::Member, |builder| {
            let builder = builder.seed(seed).disk_thread(true).commit_latency(self.commit);
            builder.round_trips(move |_, _| self.round_trip)
        });
        // The members make ten writes per second in the background.
        sim.cluster.set_load(10);
        sim
    }
}

/// Holds a lock on a Raft follower while `disturb` runs and for more than a TTL afterwards. Asserts
/// that the job still runs then, which it would not if its lease had lapsed.
fn assert_held(mut sim: Sim, ttl: Duration, disturb: impl FnOnce(&mut Sim)) {
    let service = sim.service_with_ttl(sim.local, ttl);
    let (term, job) = sim.hold(&service, "/lock");
    disturb(&mut sim);
    sim.run_for(ttl + SECOND);
    assert!(matches!(term.state(), LeaseState::Held { .. }) && !job.is_finished(), "{ttl:?}");
}

#[test]
fn the_shortest_ttl_for_a_steady_leader_keeps_its_job() {
    concurrently(length::pick(vec![WORST], LATENCIES.to_vec()), |latency| {
        let ttl = SECOND + 4 * latency.round_trip + 6 * latency.commit;
        // 2 s is the shortest TTL that a cluster grants.
        assert_held(latency.start(1), ttl.max(2 * SECOND), |sim| sim.run_for(10 * SECOND));
    });
}

#[test]
fn the_shortest_ttl_for_an_election_keeps_its_job() {
    concurrently(length::pick(vec![WORST], LATENCIES.to_vec()), |latency| {
        let ttl = 27 * SECOND / 10 + 10 * latency.round_trip + 11 * latency.commit;
        // The default TTL must be enough even for the worst latencies.
        assert!(ttl < quorate::Service::TTL);
        // The leader falls silent at different points between two keep-alives.
        for phase in 0..PHASES {
            assert_held(latency.start(phase.into()), ttl, |sim| {
                sim.run_for(ttl / 3 * phase / PHASES);
                let leader = sim.cluster.leader().unwrap();
                sim.cluster.pause(leader, 60 * SECOND);
            });
        }
    });
}

#[test]
#[ignore = "slow"]
fn a_schedule_skips_no_run_because_recording_it_is_slow() {
    // The schedule's first leader may start at any moment before a due time. Eight delays in steps
    // of half a second cover the interval of 4 s.
    for phase in 0..8 {
        expect_consecutive_runs(phase * SECOND / 2);
    }
}

/// Starts a schedule after `delay`, and checks that it skips none of its first six due times.
fn expect_consecutive_runs(delay: Duration) {
    let mut sim = WORST.start(1);
    sim.run_for(delay);
    let service = sim.service(sim.local);
    let runs = Arc::new(Mutex::new(Vec::new()));
    let recorded = Arc::clone(&runs);
    // An at-most-once run is recorded before it starts, which takes a slow write. That time must
    // not count as lateness, of which this schedule allows none. The interval has room for the two
    // writes of a run, each of which can take 1.8 s.
    let schedule = Schedule::every(4 * SECOND).at_most_once().max_delay(Duration::ZERO);
    let _task = sim.spawn(service.schedule("/schedule", schedule, move |due, _| {
        recorded.lock().unwrap().push(due);
        ready(())
    }));
    sim.run_until(|| runs.lock().unwrap().len() == 6);
    let runs = runs.lock().unwrap();
    assert!(runs.windows(2).all(|pair| pair[0] + 4 * SECOND == pair[1]), "{delay:?}: {runs:?}");
}

#[test]
fn a_free_lock_is_acquired_without_a_wait_however_many_writes_that_takes() {
    let mut sim = WORST.start(1);
    let service = sim.service(sim.local);
    // All parents must be created first, and a timeout of zero must not cut that short.
    for lock in [service.lock("/a/b/c/d/lock"), service.semaphore("/e/f/g/semaphore", 2)] {
        sim.wait(lock.timeout(Duration::ZERO).run(|_| ready(()))).unwrap();
    }
}

/// The number of points between two keep-alives at which the leader is paused. A keep-alive is sent
/// after a third of the TTL.
const PHASES: u32 = 4;
