//! The identity of an instance, and its probation after a failure
//! (docs/design/recipes.md, "Probation").

use super::*;

#[test]
fn a_probation_follows_a_call_that_is_dropped_only_if_its_thread_panics() {
    for (panics, ttls) in [(false, 0), (true, 2)] {
        let mut scene = Scene::single();
        let _healthy = Instance::start(&mut scene, named("healthy"));
        let first = Instance::start(&mut scene, named("web"));
        // The service outlives the call, so that it can still delete the presence.
        let _service = first.service.clone();
        let ended = catch_unwind(AssertUnwindSafe(move || {
            let _first = first;
            if panics {
                resume_unwind(Box::new("another task"));
            }
        }));
        assert_eq!(ended.is_err(), panics);
        scene.fleet.run_for(PROMPT);
        let second = Instance::start(&mut scene, named("web"));
        expect_probation(&mut scene, &second, ttls);
    }
}

#[test]
fn a_probation_follows_a_lost_membership_but_not_a_drain() {
    for is_drain in [false, true] {
        let mut scene = Scene::single();
        let service = scene.service(0);
        service.set_name("web").unwrap();
        let _instance = Instance::join(&mut scene, &service, "/group", named("web"));
        let mut path = find_members(&mut scene, "-member").remove(0);
        if is_drain {
            path = "/quorate/drained/web".to_owned();
            scene.fleet.wait(scene.operator().put(&path, "")).unwrap();
            scene.fleet.run_for(PROMPT);
        }
        // Either deletion makes the instance join again: that of its membership, or that of the
        // marker that drains it.
        scene.delete(&path);
        scene.fleet.run_for(SECOND);
        let counts = ["-member", "-probation"].map(|suffix| find_members(&mut scene, suffix).len());
        assert_eq!(counts, [1, usize::from(!is_drain)]);
    }
}

#[test]
#[ignore = "slow"]
fn a_probation_doubles_after_a_second_failure() {
    let mut scene = Scene::single();
    let _healthy = Instance::start(&mut scene, named("healthy"));
    let mut instance = Instance::start(&mut scene, named("web"));
    for ttls in [2, 4] {
        instance.fail(&mut scene);
        scene.fleet.run_for(PROMPT);
        instance = Instance::start(&mut scene, named("web"));
        expect_probation(&mut scene, &instance, ttls);
    }
}

#[test]
#[ignore = "slow"]
fn a_presence_that_has_been_rewritten_after_a_failure_is_deleted_by_an_orderly_end() {
    // Fewer ticks and polls make the long wait faster to simulate.
    let builder = Cluster::builder().nodes(1).config(|config| config.tick_interval(250 * MS));
    let mut scene = Scene::of(builder);
    let service = scene.fleet.service(0);
    Instance::join(&mut scene, &service, "/group", named("web")).fail(&mut scene);
    let _instance = Instance::join(&mut scene, &service, "/group", named("web"));
    scene.fleet.cluster.poll_interval = SECOND;
    // The presence is rewritten every 180 s.
    scene.fleet.run_for(185 * SECOND);
    scene.fleet.wait(service.close()).unwrap();
    assert_eq!(find_members(&mut scene, "-instance").len(), 0);
}

#[test]
fn a_probation_that_moves_no_partition_still_ends_under_any_strategy() {
    // The first case has the default strategy, and the second one that the application supplies.
    for options in [named("web"), named("web").strategy(Group::balance)] {
        let mut scene = Scene::single();
        Instance::start(&mut scene, options.clone()).fail(&mut scene);
        // The only member of a group gets all partitions even on probation, so the end of the
        // probation moves none.
        let _instance = Instance::start(&mut scene, options);
        assert_eq!(find_members(&mut scene, "-probation").len(), 1);
        scene.fleet.run_for(2 * TTL);
        assert_eq!(find_members(&mut scene, "-probation").len(), 0);
    }
}

#[test]
fn a_probation_that_may_not_be_ended_is_an_error_and_one_that_is_deleted_is_not() {
    for is_deleted in [false, true] {
        let mut scene = Scene::with_slow_writes();
        let first = Instance::start(&mut scene, named("web"));
        scene.fleet.until(|| first.share() == 2);
        first.fail(&mut scene);
        let second = Instance::start(&mut scene, named("web"));
        scene.fleet.until(|| second.share() == 2);
        let probation = find_members(&mut scene, "-probation").remove(0);
        if !is_deleted {
            scene.set_rights(&probation, Rights::READ);
        }
        // The probation runs out while the call is not polled. The instance then marks the
        // probation's znode as over, with a write that takes 50 ms.
        scene.while_stalled(|scene| scene.fleet.run_for(2 * TTL));
        if is_deleted {
            // This write is just ahead of the one that ends the probation.
            drop(second.service.delete(&probation));
        }
        scene.fleet.run_for(SECOND);
        if is_deleted {
            assert!(!second.call.is_finished(), "{:?}", second.call.take());
        } else {
            second.assert_denied();
        }
    }
}

#[test]
fn instances_with_one_identity_that_join_together_get_their_shares_at_once() {
    let mut scene = Scene::single();
    drop(Instance::start(&mut scene, named("creates the group")));
    let services = [(); 2].map(|()| scene.service(0));
    let _calls = services.each_ref().map(|service| {
        scene.fleet.spawn(service.partitions("/group", named("web"), |_, term| term.stopping()))
    });
    scene.fleet.run_for(SECOND);
    for service in &services {
        assert!((0..2).any(|partition| service.partition_term("/group", partition).is_some()));
    }
}
