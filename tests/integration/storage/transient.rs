//! The containers that `tests/stores/transient/mod.rs` left behind are still *transient*: until the
//! upgrade is finished, they are removed with their last child, and not after a grace period. Those
//! of the last round are only in the log.

use std::time::Duration;

use fixtures::world::{World, numbers};
use quorate::List;
use tempfile::TempDir;

use super::releases::{V0_8, check_recovered, copy, founders, open, path, stores};

/// Opens a copy of the stores. Returns its directory, the cluster, and the paths of the containers.
fn recovered() -> (TempDir, World, Vec<String>) {
    let stored = stores(V0_8);
    let copies = tempfile::tempdir().expect("a directory");
    let mut cluster = open(founders(), |id| {
        copy(&stored.join(id), &copies.path().join(id));
        copies.path().join(id).into()
    });
    check_recovered(&mut cluster, V0_8, &stored);
    assert_eq!(children(&cluster, "/parents"), None, "the writer has released these locks");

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

#[test]
fn containers_of_0_8_are_removed_with_their_last_claim() {
    let (_copies, mut cluster, containers) = recovered();
    // The sessions of the claims expire.
    cluster.until(|cluster| {
        let counts = containers.iter().filter_map(|container| children(cluster, container));
        let counts: Vec<usize> = counts.collect();
        assert!(!counts.contains(&0), "a container has outlived its children");
        counts.is_empty()
    });
    assert_eq!(children(&cluster, "/transient"), None);
    for round in ROUNDS {
        assert_eq!(children(&cluster, &format!("/written-{round}")), Some(0));
    }
}

#[test]
fn containers_of_0_8_get_a_grace_period_after_the_upgrade() {
    let (_copies, mut cluster, containers) = recovered();
    let client = cluster.servers[&numbers()[0]].host.client();
    cluster.finish(client.finish_upgrade()).expect("all members run this release");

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

/// Returns the number of children of a znode on the first member, or `None` if it is missing.
fn children(cluster: &World, parent: &str) -> Option<usize> {
    let view = cluster.servers[&numbers()[0]].host.node().view();
    let page = view.list(&List::of(path(parent))).ok()?;
    Some(page.children.len())
}

/// The writer's rounds that have left claims.
const ROUNDS: [u32; 2] = [1, 4];
