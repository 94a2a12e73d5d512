//! A sole founder that is called by another cluster with its name (docs/design/identity.md, "Two
//! clusters with one name").

use super::*;
use crate::core::node::Role;

/// Returns the only founder and voter of a cluster, at `a:1`.
fn sole_founder() -> Harness {
    let founders = ["a:1".to_owned()].into();
    Harness::with_settings(Settings { founders, ..settings() }, &["a:1"], 1).leading()
}

/// Returns the request of a member of another cluster, whose voter at `a:1` is missing.
fn rival() -> Introduction {
    Introduction {
        vacancy: Some("a:1".to_owned()),
        member_since_ms: Some(7),
        is_serving: true,
        ..member(9, OTHER)
    }
}

/// Returns the age that the node is given after a call, and whether it must refuse clients.
fn report_after(mut cluster: Harness, caller: &Introduction) -> (Option<u64>, bool) {
    cluster.run(1);
    call(&mut cluster.controller, caller, cluster.now);
    cluster.turn();
    let report = &cluster.controller.report.for_node;
    (report.rival_since_ms, report.conflict.is_some())
}

#[test]
fn the_node_learns_the_age_of_a_cluster_only_if_that_misses_a_member_at_its_address() {
    let with_member = |address, is_unreachable| Introduction {
        vacancy: Some(String::new()),
        peers: vec![PeerEntry { is_unreachable, ..entry(8, address) }],
        ..rival()
    };
    for (name, caller, is_rival) in [
        ("a vacancy", rival(), true),
        ("a missing member", with_member("a:1", true), true),
        ("a member that runs elsewhere under this name", with_member("a:1", false), false),
        ("a reused IP address", with_member("10.0.0.9:1", true), false),
        ("another vacancy", Introduction { vacancy: Some("c:1".to_owned()), ..rival() }, false),
        ("a response", Introduction { vacancy: None, ..with_member("a:1", true) }, false),
        (
            "a restore of this cluster",
            Introduction { predecessors: [OWN].into(), ..rival() },
            false,
        ),
        ("this cluster", Introduction { lineage: Some(OWN), ..rival() }, false),
    ] {
        assert_eq!(report_after(sole_founder(), &caller), (is_rival.then_some(7), false), "{name}");
    }
}

#[test]
fn only_a_sole_founder_that_has_started_empty_has_a_rival() {
    let mut restored = sole_founder();
    restored.status.predecessors = vec![OTHER];
    let mut grown = sole_founder();
    grown.status.members.insert(id(2), MemberEntry::new(true, None));
    let mut restarting = sole_founder();
    restarting.status.role = Role::Follower;
    restarting.status.leader = None;
    let last_of_three = Harness::new(&["a:1"], 1).leading();
    for cluster in [restored, grown, restarting, last_of_three] {
        // The caller is at no founder's address, which would be a conflict by itself.
        let caller = Introduction { location: Location::at("elsewhere:1"), ..rival() };
        assert_eq!(report_after(cluster, &caller), (None, false));
    }
}

#[test]
fn a_founder_that_has_given_up_its_second_cluster_does_not_join_the_learners_of_that() {
    let mut cluster = sole_founder();
    cluster.run(1);
    let learner = Introduction { location: Location::at("learner:1"), ..member(8, OWN) };
    call(&mut cluster.controller, &learner, cluster.now);
    let (controller, now) = (&mut cluster.controller, cluster.now);
    controller.abandon_second_cluster();
    controller.store_absent(true, now);
    call(controller, &learner, now);
    let actions = controller.turn(None, Links::default(), now);
    assert!(!actions.iter().any(|action| matches!(action, Action::Join(_))), "{actions:?}");
}

#[test]
fn a_rival_that_does_not_tell_its_age_causes_a_conflict_while_it_serves() {
    for is_serving in [true, false] {
        let caller = Introduction { member_since_ms: None, is_serving, ..rival() };
        assert_eq!(report_after(sole_founder(), &caller), (None, is_serving));
    }
}
