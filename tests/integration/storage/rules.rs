//! Logs are replayed under the rules of the release that wrote them.
//!
//! Each store in `tests/stores/RELEASE/rules` has commands in its log to which later rules give
//! another result. `tests/stores/write_rules_*.rs` describe them. `open_single` compares the state,
//! with its digest, to the one that the release itself recovered. The further checks show that the
//! store has the case for which it was written.

use fixtures::world::World;
use quorate::tree::Stat;

use super::releases::{V0_1, V0_2, V0_4, V0_8, children, first_host, open_single, path};

#[test]
fn the_wall_clock_of_0_1_does_not_go_back() {
    let (_data, cluster) = open_single(V0_1, "rules/wall-clock");
    assert!(stat(&cluster, "/later").ctime_ms >= stat(&cluster, "/earlier").ctime_ms);
}

#[test]
fn a_quota_of_0_2_refuses_a_reserved_znode() {
    let (_data, cluster) = open_single(V0_2, "rules/reserved-quota");
    assert_eq!(children(&cluster, "/quorate"), None);
}

#[test]
fn a_list_of_0_4_skips_znodes_for_free() {
    let (_data, cluster) = open_single(V0_4, "rules/list-skips");
    assert_eq!(children(&cluster, "/listed"), Some(0));
}

#[test]
fn the_zookeeper_znode_of_0_4_takes_a_sequence_number() {
    let (_data, cluster) = open_single(V0_4, "rules/zookeeper-number");
    assert_eq!(children(&cluster, "/n-0000000001"), Some(0));
}

#[test]
fn a_container_of_0_8_goes_with_its_last_child_unless_something_keeps_it() {
    let (_data, cluster) = open_single(V0_8, "rules/prompt-removal");
    for removed in ["/unused", "/freed"] {
        assert_eq!(children(&cluster, removed), None, "{removed}");
    }
    for kept in ["/data", "/acl", "/quota"] {
        assert_eq!(children(&cluster, kept), Some(0), "{kept}");
    }
    // Four removals have taken `of/lock` from both branches.
    for beyond_limit in ["/deep/1", "/deep/2"] {
        assert_eq!(children(&cluster, beyond_limit), Some(0), "{beyond_limit}");
    }
}

#[test]
fn a_zookeeper_client_gives_a_container_of_0_8_a_grace_period() {
    let (_data, cluster) = open_single(V0_8, "rules/zookeeper-grace");
    assert_eq!(children(&cluster, "/shared"), Some(0));
}

#[test]
fn a_zookeeper_create_of_0_8_makes_missing_parents() {
    let (_data, cluster) = open_single(V0_8, "rules/zookeeper-parents");
    assert_eq!(stat(&cluster, "/seen").czxid, stat(&cluster, "/seen/lock/child").czxid);
}

fn stat(cluster: &World, znode: &str) -> Stat {
    first_host(cluster).node().view().read(&path(znode)).expect("a stored znode").1
}
