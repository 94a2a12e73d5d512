//! The *transient* containers that `tests/stores/transient/mod.rs` left behind are removed a grace
//! period after their last child. Those of the last round are only in the log.

use std::time::Duration;

use fixtures::world::World;
use quorate::options::Release;
use tempfile::TempDir;

use super::releases::{
    V0_8, V0_9, check_recovered, children, copy, founders, open, open_single, stores,
};

/// Opens a copy of the stores. Returns its directory, the cluster, and the paths of the containers.
fn recovered(release: Release) -> (TempDir, World, Vec<String>) {
    let stored = stores(release);
    let copies = tempfile::tempdir().expect("a directory");
    let mut cluster = open(founders(), |id| {
        copy(&stored.join(id), &copies.path().join(id));
        copies.path().join(id).into()
    });
    check_recovered(&mut cluster, release, &stored);
    // The writer has released this lock, which only the rules of 0.8 remove at once.
    let released = if release == V0_8 { None } else { Some(0) };
    assert_eq!(children(&cluster, "/parents/4/of/lock"), released);

    let mut containers = Vec::new();
    for round in ROUNDS {
        let recipes = ["lock", "leader", "semaphore"];
        containers.extend(recipes.map(|recipe| format!("/transient/{round}/{recipe}")));
        containers.push(format!("/written-{round}/lock"));
    }
    for container in &containers {
        assert!(children(&cluster, container).is_some(), "{container} is missing");
    }
    (copies, cluster, containers)
}

for_releases!(V0_8.., containers_get_a_grace_period);

fn containers_get_a_grace_period(release: Release) {
    let (_copies, mut cluster, containers) = recovered(release);
    // The sessions of the claims expire.
    cluster.until(|cluster| children(cluster, "/transient/1/lock") == Some(0));
    cluster.run_for(Duration::from_secs(50));
    for container in &containers {
        assert!(children(&cluster, container).is_some(), "{container} had no grace period");
    }
    cluster.run_for(Duration::from_secs(20));
    for round in ROUNDS {
        assert_eq!(children(&cluster, &format!("/transient/{round}/lock")), None);
        assert_eq!(children(&cluster, &format!("/written-{round}")), Some(0));
    }
}

/// These containers have no start of a grace period, which thus counts from time 0.
#[test]
fn containers_that_0_8_kept_are_removed_after_the_raise() {
    let (_data, mut cluster) = open_single(V0_8, "rules/prompt-removal");
    let kept = ["/data", "/acl", "/quota"];
    cluster.until(|cluster| kept.iter().all(|container| children(cluster, container).is_none()));
}

/// `tests/stores/unused/mod.rs` has used 1,550 locks. Its leader has removed some of their
/// containers early, and the others are within their grace period.
#[test]
fn early_removals_of_0_9_are_replayed_and_the_other_containers_expire() {
    let (_data, mut cluster) = open_single(V0_9, "unused");
    let left = children(&cluster, "/flood").expect("the parent of the locks");
    assert!((1_000..1_250).contains(&left), "{left} containers are left");
    cluster.until(|cluster| children(cluster, "/flood").unwrap_or(0) == 0);
}

/// The writer's rounds that have left claims.
const ROUNDS: [u32; 2] = [1, 4];
