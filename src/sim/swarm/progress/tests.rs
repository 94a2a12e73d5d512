//! Tests that the progress check reports slow clusters, and excuses only the clients that it must.

use super::*;
use crate::sim::{Builder, world::World};

const SECOND: Duration = Duration::from_secs(1);

/// Returns a cluster with probes, which is checked against the bounds of the ideal world.
fn probed(builder: Builder) -> (Cluster, Rc<RefCell<Progress>>) {
    let progress = Rc::new(RefCell::new(Progress::new(Bounds::new(&World::IDEAL, false))));
    let probes = Rc::clone(&progress);
    let checked = Rc::clone(&progress);
    let builder = builder
        .application(move |node| probes.borrow_mut().probe(node))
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
    let slow = Cluster::builder().config(|config| config.renewal_interval(SECOND));
    let (mut cluster, _) = probed(slow);
    let violation = cluster.run_for(60 * SECOND).expect_err("the bounds allow for 0.5 s");
    assert_eq!(violation.check, "kept leases");
}

#[test]
fn a_dead_follower_excuses_only_itself_and_a_dead_leader_the_others_for_a_time() {
    let (mut cluster, progress) = probed(Cluster::builder().nodes(5));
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
    assert!((SECOND..2 * SECOND).contains(&excused), "{excused:?}");
    let coverage = progress.borrow().coverage;
    assert_eq!(coverage.failovers, 1);
    assert!(coverage.beside_faults > 2 * SECOND && coverage.calls > 10, "{coverage:?}");
}
