//! The number of partitions, and the revisions of the plan.
//!
//! The planner calls the group's strategy between the read of the plan and its write, so the tests
//! use one to cause a race.

use super::*;

#[test]
fn an_instance_joins_with_another_number_only_if_the_group_has_grown_beyond_it() {
    let mut scene = Scene::single();
    let _first = Instance::start(&mut scene, 4);
    // The group begins with 4 partitions, and grows to 6. `count` is the number that the newcomer
    // names.
    for (has_grown, count, joins) in
        [(false, 3, false), (false, 5, false), (true, 4, true), (true, 6, true), (true, 7, false)]
    {
        if has_grown {
            scene.fleet.wait(scene.operator().grow_partitions("/group", 6)).unwrap();
        }
        let other = Instance::start(&mut scene, count);
        assert_eq!(other.call.is_finished(), !joins, "{count} partitions");
        if !joins {
            assert!(matches!(other.call.take(), Err(Error::Conflict { .. })));
        }
    }
}

#[test]
fn a_plan_that_is_replaced_or_deleted_while_it_is_revised_is_revised_again() {
    for is_deleted in [false, true] {
        let mut scene = Scene::single();
        let service = scene.service(0);
        let writer = service.clone();
        let revisions = Log::new();
        let log = revisions.clone();
        let options = named("web").strategy(move |group| {
            log.push(());
            if log.len() == 1 && is_deleted {
                drop(writer.delete("/group/plan"));
            } else if log.len() == 1 {
                // This plan gives both partitions to a member that does not exist.
                drop(writer.put("/group/plan", "departed-member 0 1"));
            }
            group.balance()
        });
        let instance = Instance::join(&mut scene, &service, "/group", options);
        scene.fleet.run_for(SECOND);
        assert_eq!((instance.share(), revisions.len()), (2, 2));
    }
}

#[test]
fn the_oldest_member_moves_a_partition_half_a_second_after_its_load_elsewhere_has_grown() {
    let mut scene = Scene::single();
    // Another instance plans the second group.
    let planner = scene.service(0);
    let _planner = Instance::join(&mut scene, &planner, "/other", 2);
    let service = scene.service(0);
    // The load of a group that has been left does not count.
    drop(Instance::join(&mut scene, &service, "/left", 4));
    let oldest = Instance::join(&mut scene, &service, "/group", 1);
    // This member has no partition in any group.
    let idle = Instance::start(&mut scene, 1);
    scene.fleet.run_for(SECOND);
    assert_eq!(oldest.share(), 1);
    let _other = Instance::join(&mut scene, &service, "/other", 2);
    // The oldest member now has two partitions in all, and the idle one none. A part of the delay
    // of 500 ms has passed in `join`.
    scene.fleet.expect(300 * MS..=500 * MS, || idle.share() == 1);
}

/// Members are ordered by the age of their sessions, so `older` writes the plan of `/group`
/// although it joins later. It does not see the load of `younger` in `/other`, and `younger` must
/// not act on that load itself.
#[test]
fn a_younger_member_moves_no_partition_because_of_its_load_elsewhere() {
    let mut scene = Scene::single();
    let older = scene.service(0);
    let _opens_the_session = Instance::join(&mut scene, &older, "/first", 1);
    let younger = Instance::start(&mut scene, 1);
    let _oldest = Instance::join(&mut scene, &older, "/group", 1);
    let _other = Instance::join(&mut scene, &younger.service, "/other", 4);
    scene.fleet.run_for(5 * SECOND);
    // A single term shows that the partition has not moved away and back.
    assert_eq!((younger.share(), younger.terms.len()), (1, 1));
}

#[test]
fn a_revision_is_no_error_if_the_probation_that_it_ends_has_just_been_deleted() {
    let mut scene = Scene::single();
    // A job of `web` fails, so the next instance with that identity starts on probation.
    Instance::start(&mut scene, named("web")).fail(&mut scene);
    let service = scene.service(0);
    let writer = service.clone();
    let probations = Log::<String>::new();
    let doomed = probations.clone();
    let options = named("web").strategy(move |group| {
        for path in doomed.entries() {
            drop(writer.delete(path));
        }
        group.balance()
    });
    let instance = Instance::join(&mut scene, &service, "/group", options);
    probations.push(find_members(&mut scene, "-probation").remove(0));
    scene.fleet.run_for(2 * TTL + SECOND);
    assert_eq!(instance.share(), 2);
}
