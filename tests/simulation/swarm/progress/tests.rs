//! Tests that the progress check reports slow clusters, and excuses only the clients that it must.
//!
//! The clusters run only the probes. The first two tests make a cluster slower than its bounds
//! assume, so the check must fail. In the others, each `run_for` that succeeds shows that the check
//! has found no violation.

use testkit::length;

use super::*;
use crate::sim::{Builder, clients::ClientKind, network::Datagrams, world::World};

const SECOND: Duration = Duration::from_secs(1);

/// Returns a cluster with probes, which is checked against the bounds of the ideal world.
fn probed(builder: Builder) -> (Cluster, Rc<RefCell<Progress>>) {
    probed_with(Bounds::new(&World::IDEAL, false), builder)
}

/// Returns a cluster with probes, which is checked against `bounds` after each step.
fn probed_with(bounds: Bounds, builder: Builder) -> (Cluster, Rc<RefCell<Progress>>) {
    let progress = Rc::new(RefCell::new(Progress::new(bounds)));
    let probes = Rc::clone(&progress);
    let checked = Rc::clone(&progress);
    let builder = builder
        .polled_application(move |node| probes.borrow_mut().probe(node))
        .invariants(move |cluster| checked.borrow_mut().observe(cluster));
    (builder.build().expect("a valid configuration"), progress)
}

#[test]
fn calls_that_take_longer_than_their_bound_are_reported() {
    let (mut cluster, _) = probed(Cluster::builder().round_trips(|_, _| SECOND / 5));
    let violation = cluster.run_for(20 * SECOND).expect_err("the bounds allow for no latency");
    assert_eq!(violation.check, "timely calls");
}

#[test]
fn keep_alives_that_take_longer_than_their_bound_are_reported() {
    // The leader renews sessions once per interval, which is 0.5 s by default.
    let slow = Cluster::builder().config(|config| config.renewal_interval(SECOND));
    let (mut cluster, _) = probed(slow);
    let violation = cluster.run_for(60 * SECOND).expect_err("the bounds allow for 0.5 s");
    assert_eq!(violation.check, "kept leases");
}

#[test]
fn a_move_after_an_overdue_keep_alive_restarts_the_time_of_a_renewal_but_excuses_no_loss() {
    let progress = Progress::new(Bounds::new(&World::IDEAL, true));
    // The keep-alive is due at 10.5 s.
    let (ttl, renewed) = (30 * SECOND, Duration::ZERO);
    let hold = Hold { holding: probe::Holding::Lease, ttl, renewed, until: ttl };
    let check = |is_late, now| {
        let mut timeline = Timeline::NEW;
        timeline.follow_renewals(now - SECOND, NodeId::new(1), is_late);
        timeline.follow_renewals(now, None, false);
        let mut journal = Journal { now, holds: [Some(hold), None, None], ..Journal::default() };
        progress.check_holds(&mut journal, &timeline)
    };
    assert_eq!(check(true, 20 * SECOND), Ok(()));
    assert!(check(false, 20 * SECOND).unwrap_err().contains("is not renewed"));
    assert!(check(true, 31 * SECOND).unwrap_err().contains("is lost"));
}

#[test]
fn a_worker_is_excused_only_while_it_sends_a_large_value_in_small_messages() {
    let world = World::apart(Duration::from_millis(300));
    let builder = world.configure(Cluster::builder()).clients(ClientKind::Worker);
    let builder = builder.config(|config| config.frame_bytes_max(256));
    let (mut cluster, progress) = probed_with(Bounds::new(&world, true), builder);
    // Wait until the excuses for the start of the cluster have ended.
    cluster.run_for(25 * SECOND).expect("nothing breaks");
    let nodes = cluster.nodes();
    let began = cluster.now();
    let process = cluster.machines[0].process().expect("it runs");
    let client = process.outside.as_ref().expect("a worker").client();
    let write = client.set(&crate::base::path::Path::root(), vec![7; 30_000], None);
    cluster.run_for(6 * SECOND).unwrap_or_else(|violation| panic!("{violation}"));

    assert!(write.wait().is_ok());
    let calm_from = progress.borrow().calm_from(&cluster, &nodes[..1]);
    assert!((began + SECOND / 2..began + 2 * SECOND).contains(&calm_from), "{calm_from:?}");
    assert!(progress.borrow().calm_from(&cluster, &nodes[1..]) < began);
}

#[test]
#[ignore = "slow"]
fn a_dead_follower_excuses_only_itself_and_a_dead_leader_the_others_for_a_time() {
    let (mut cluster, progress) = probed(Cluster::builder().nodes(5));
    // Wait until the excuses for the start of the cluster have ended.
    cluster.run_for(6 * SECOND).expect("nothing breaks");
    let leader = cluster.leader().expect("an election");
    let mut others = cluster.nodes();
    others.retain(|node| *node != leader);
    let follower = others.pop().expect("four followers");

    let began = cluster.now();
    cluster.kill(follower);
    cluster.run_for(SECOND).expect("nothing breaks");
    assert!(progress.borrow().calm_from(&cluster, &others) < began);
    assert!(progress.borrow().calm_from(&cluster, &[follower]) > cluster.now());

    let began = cluster.now();
    cluster.kill(leader);
    cluster.run_for(3 * SECOND).expect("nothing breaks");
    let excused = progress.borrow().calm_from(&cluster, &others) - began;
    // Without latency, the end of the leader's process excuses all clients for 1.45 s (see
    // "Excuses" in `bounds.rs`).
    assert!((SECOND..2 * SECOND).contains(&excused), "{excused:?}");
    let coverage = progress.borrow().coverage;
    assert_eq!(coverage.failovers, 1);
    // The check must have timed calls while members were dead: for 4 s, less the leader's excuse.
    assert!(coverage.beside_faults > 2 * SECOND && coverage.calls > 10, "{coverage:?}");
}

#[test]
#[ignore = "slow"]
fn small_datagrams_with_loss_and_jitter_carry_400_kb_per_second_in_time() {
    let world = World::apart(Duration::from_millis(80));
    // The bounds allow for no loss, and a lost message is repeated after about 300 ms. The bounds
    // for the longest supported round trip are therefore used, which cover two repetitions.
    let mut bounds = Bounds::new(&World::apart(Duration::from_millis(300)), false);
    // A lost keep-alive waits longer: for up to a renewal interval (0.5 s) and an election timeout
    // (randomized, at most 1 s).
    bounds.keep_alive_retry = Duration::from_millis(1_500);
    for seed in 0..length::pick(1, 20) {
        let builder = world.configure(Cluster::builder()).seed(seed);
        let (mut cluster, progress) =
            probed_with(bounds, builder.config(|config| config.frame_bytes_max(1_200)));
        // Wait until the excuses for the start have ended, before the network begins to lose
        // messages.
        cluster.run_for(6 * SECOND).expect("nothing breaks");
        let jitter = Duration::from_millis(1);
        cluster.network.datagrams = Some(Datagrams { loss_ppm: 10_000, jitter, late_copy_ppm: 0 });
        let calls = progress.borrow().coverage.calls;
        let nodes = cluster.nodes();
        let mut writes = Vec::new();
        // Twenty writes of 20 kB per second, for 20 s. Each takes many datagrams, and 1% are lost.
        for node in nodes.iter().cycle().take(400) {
            let client = cluster.client(*node).expect("it runs");
            writes.push(client.set(&crate::base::path::Path::root(), vec![7; 20_000], None));
            cluster.run_for(SECOND / 20).unwrap_or_else(|violation| panic!("{violation}"));
        }
        cluster.run_for(2 * SECOND).unwrap_or_else(|violation| panic!("{violation}"));
        assert!(writes.iter_mut().all(|write| matches!(write.try_take(), Some(Ok(_)))));
        assert!(progress.borrow().coverage.calls > calls + 20, "the check was not in force");
    }
}
