//! The inherited positions of schedules in the stages that `tests/stores/positions/mod.rs` saved.
//!
//! That writer has left four positions in the anchor's record, and has deleted three of the
//! schedules in the next cluster.

use quorate::{Member, options::Release};

use super::{
    anchored::Stage,
    releases::{V0_8, V0_9, children, open_stage, path},
};

#[test]
fn positions_of_0_8_outlive_the_deletion_of_their_schedules() {
    let (_data, cluster) = open_stage(V0_8, "positions/deleted");
    assert_eq!(children(&cluster, POSITIONS), Some(4));
}

#[test]
fn positions_of_0_9_are_deleted_with_their_schedules() {
    let (_data, cluster) = open_stage(V0_9, "positions/deleted");
    assert_eq!(children(&cluster, POSITIONS), Some(1));
}

for_releases!(V0_8.., a_position_in_the_record_is_deleted_with_its_schedule);

fn a_position_in_the_record_is_deleted_with_its_schedule(release: Release) {
    let instance = Stage::load(release, "positions/closed").resume(None);
    assert_eq!(positions(&instance.member), 4);
    // A position of 0.8 lacks the ancestors of its schedule.
    let subtree = if release == V0_8 { "/waiting/schedule" } else { "/waiting" };
    instance.member.client().delete_tree(&path(subtree)).wait().expect("a known position");
    assert_eq!(positions(&instance.member), 3);
}

#[test]
fn a_position_in_a_store_of_0_9_is_deleted_with_an_ancestor() {
    let instance = Stage::load(V0_9, "positions/deleted").resume(Some("data"));
    instance.check_same_cluster();
    assert_eq!(positions(&instance.member), 1);
    instance.member.client().delete_tree(&path("/waiting")).wait().expect("a known position");
    assert_eq!(positions(&instance.member), 0);
}

fn positions(member: &Member) -> u64 {
    let view = member.client().view().wait().expect("a view");
    view.read(&path(POSITIONS)).expect("the parent of the positions").1.children
}

const POSITIONS: &str = "/quorate/founded/schedules";
