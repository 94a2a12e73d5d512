//! The warnings about other clusters and about the founders.
//!
//! A member of an old release names no lineage, and one with only seeds names no founders.

use super::*;

/// Returns three healthy voters at the three founder addresses.
fn cluster() -> Harness {
    Harness::new(&["a:1", "b:1", "c:1"], 3)
}

#[test]
fn members_of_an_old_release_or_with_only_seeds_cause_no_warning() {
    let mut cluster = cluster();
    cluster.peer("b:1").lineage = None;
    cluster.peer("c:1").founders.clear();
    cluster.run(1);
    assert_eq!(cluster.controller.report.for_node.warnings, [""; 0]);
}

#[test]
fn a_member_with_other_founders_is_reported() {
    let mut cluster = cluster();
    cluster.peer("b:1").founders.insert("d:1".to_owned());
    cluster.run(1);
    assert!(warns(&cluster.controller, "b:1 lists different founders"));
    assert!(!warns(&cluster.controller, "c:1 lists"));
}

#[test]
fn a_founder_address_that_leads_to_several_members_is_reported() {
    let mut cluster = cluster();
    // A restart also changes the responder, so only the return to an earlier one shows several.
    for number in [2, 3, 2] {
        hear(&mut cluster.controller, "b:1", &member(number, OWN), at(0));
    }
    cluster.turn();
    assert!(warns(&cluster.controller, "b:1 leads to several instances"));
}

#[test]
fn a_survivor_of_a_predecessor_is_a_split_brain_only_while_it_serves() {
    for is_serving in [false, true] {
        let mut cluster = cluster();
        cluster.status.predecessors = vec![OTHER];
        cluster.turn();
        call(
            &mut cluster.controller,
            &Introduction { is_serving, ..member(9, OTHER) },
            cluster.now,
        );
        cluster.turn();
        assert_eq!(warns(&cluster.controller, "split brain"), is_serving);
    }
}

#[test]
fn a_sole_voter_is_reported_only_if_others_depend_on_it() {
    // The cluster has one member, one voter with a learner, or two voters.
    for (addresses, voters, is_reported) in
        [(&["a:1"][..], 1, false), (&["a:1", "x:1"], 1, true), (&["a:1", "x:1"], 2, false)]
    {
        let settings = Settings { founders: ["a:1".to_owned()].into(), ..settings() };
        let mut cluster = Harness::with_settings(settings, addresses, voters);
        cluster.run(1);
        assert_eq!(warns(&cluster.controller, "the only voter"), is_reported, "{addresses:?}");
    }
}
