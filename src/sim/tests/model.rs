//! The model test of `Service`: its workload at a high rate, in clusters where no call may fail
//! with a transient error (docs/design/testing.md, "The service workload").

use std::time::Duration;

use testkit::length;

use crate::{
    base::{
        config::{ConfigBuilder, Limits},
        id::NodeId,
    },
    sim::{
        Cluster, Plan, Rng, Violation, search,
        swarm::services::{Options, Recipes, Workload},
    },
};

#[test]
#[ignore = "slow"]
fn service_matches_the_model_on_voters() {
    check_seeds(OPTIONS, |cluster, _| cluster.run_for(DURATION));
}

#[test]
#[ignore = "slow"]
fn service_matches_the_model_on_remote_clients() {
    check_seeds(Options { is_remote: true, ..OPTIONS }, |cluster, _| cluster.run_for(DURATION));
}

#[test]
#[ignore = "slow"]
fn service_matches_the_model_on_a_joining_member() {
    check_seeds(OPTIONS, |cluster, rng| {
        cluster.run_for(DURATION / 2)?;
        // The new machine runs the workload at once, so its first calls wait until it is added.
        let node = cluster.join();
        cluster.run_for(rng.between(Duration::ZERO, OUTAGE_MAX))?;
        let leader = cluster.client(leader(cluster)).expect("the leader runs");
        let mut added = leader.add_learner(node);
        cluster.run_until(SETTLE_MAX, |_| added.try_take())?.expect("the learner is added");
        cluster.run_for(DURATION / 2)
    });
}

#[test]
#[ignore = "slow"]
fn service_matches_the_model_on_a_rejoining_member() {
    check_seeds(OPTIONS, |cluster, rng| {
        for _ in 0..3 {
            cluster.run_for(DURATION / 4)?;
            let leader = leader(cluster);
            let nodes = cluster.nodes();
            let node = *nodes.iter().find(|node| **node != leader).expect("there is a follower");
            let down = rng.between(Duration::ZERO, OUTAGE_MAX);
            cluster.crash(node, None, down);
            // The member restarts with an old tree, and cannot catch up at first.
            let others = || nodes.iter().filter(|other| **other != node);
            others().for_each(|other| cluster.cut(node, *other));
            cluster.run_for(down + rng.between(Duration::ZERO, OUTAGE_MAX))?;
            others().for_each(|other| cluster.mend(node, *other));
        }
        Ok(())
    });
}

/// Runs the workload on three members during `scenario`, and checks it, for each seed.
fn check_seeds(options: Options, scenario: fn(&mut Cluster, &mut Rng) -> Result<(), Violation>) {
    let run = |plan: &Plan| {
        let workload = Workload::new(options);
        let applications = workload.clone();
        let observer = workload.clone();
        let mut cluster = Cluster::builder()
            .plan(plan)
            .outside(options.is_remote)
            .break_connections()
            .config(configure)
            .polled_application(move |node| applications.application(node))
            .invariants(move |cluster| {
                observer.observe(cluster).map_err(|it| (it.check, it.message))
            })
            .build()
            .expect("the limits are valid");
        scenario(&mut cluster, &mut Rng::new(plan.seed()))?;
        workload.stop();
        // This lets empty containers be deleted before the final check.
        cluster.run_for(2 * CONTAINER_GRACE)?;
        let nodes = cluster.nodes();
        let unsettled = || nodes.iter().find_map(|node| workload.unsettled(*node));
        let settled = cluster.run_until(SETTLE_MAX, |_| unsettled().is_none().then_some(()));
        // `run_until` reports its timeout as a violation of "progress". Replace that with one that
        // names the call, follower or registration that has not settled.
        settled.map_err(|violation| match unsettled() {
            Some(what) if violation.check == "progress" => cluster.violation("answers", what),
            _ => violation,
        })?;
        let summary =
            workload.check(&nodes).map_err(|it| cluster.violation(it.check, it.message))?;
        // These floors only show that the workload has run. `is_decided` means that the history had
        // no gap, so that the results could be compared with it.
        assert!(summary.is_decided && summary.answered > 300 && summary.jobs > 5, "{summary:?}");
        assert!(summary.recipes > 300, "{summary:?}");
        Ok(())
    };
    search(0..seed_count(), run).unwrap_or_else(|violation| panic!("{violation}"));
}

/// Sets limits under which containers expire quickly, and a member that was away needs a snapshot.
fn configure(config: ConfigBuilder) -> ConfigBuilder {
    config.limits(Limits {
        container_grace: CONTAINER_GRACE,
        snapshot_log_bytes: 24 << 10,
        log_tail_bytes_max: 8 << 10,
        history_count_max: 200,
        ..Limits::default()
    })
}

fn leader(cluster: &Cluster) -> NodeId {
    cluster.leader().expect("no fault deposes the leader")
}

/// `pace` is the mean time between two actions of a process, and `short_ttl` the TTL of most
/// services. `is_reliable` forbids transient errors. `oversized_bytes` is more than a znode may
/// hold. Without `fast_takeover`, no service has a TTL below the cluster's usual minimum.
const OPTIONS: Options = Options {
    pace: Duration::from_millis(60),
    short_ttl: Duration::from_secs(2),
    fast_takeover: None,
    is_reliable: true,
    is_remote: false,
    oversized_bytes: 2 << 20,
    recipes: Recipes::ALL,
};
/// Returns 1 by default, and 50 if the tests run at full length.
fn seed_count() -> u64 {
    length::pick(1, 50)
}

/// The time for which the workload runs.
const DURATION: Duration = Duration::from_secs(16);
/// The time after which the cluster deletes an empty container.
const CONTAINER_GRACE: Duration = Duration::from_millis(500);
/// The longest time for which a member is down, and for which it is cut off after its restart. It
/// is well below the shortest session TTL, so that no lock is lost.
const OUTAGE_MAX: Duration = Duration::from_millis(1_200);
/// The time that all calls get to complete after the workload has stopped.
const SETTLE_MAX: Duration = Duration::from_secs(15);
