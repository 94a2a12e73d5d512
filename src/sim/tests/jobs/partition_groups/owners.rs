//! The claims and the jobs of partitions, and the ways in which they end a call.

use std::{future::poll_fn, task::Poll};

use super::*;

#[test]
fn a_persistent_znode_in_the_place_of_a_claim_is_a_conflict() {
    let mut scene = Scene::single();
    // This only creates the znodes of the group.
    drop(Instance::start(&mut scene, 1));
    scene.fleet.run_for(PROMPT);
    scene.fleet.wait(scene.operator().put("/group/owners/0", "")).unwrap();
    let instance = Instance::start(&mut scene, 1);
    assert!(matches!(instance.call.take(), Err(Error::Conflict { .. })));
}

#[test]
fn a_join_or_a_plan_that_is_denied_ends_a_call() {
    // Each case makes one path read-only while a second instance joins. Either that newcomer ends,
    // or the first instance, which writes the plan.
    for (path, ends_newcomer) in [("/group/members", true), ("/group/plan", false)] {
        let mut scene = Scene::single();
        let service = scene.service(0);
        let first = Instance::join(&mut scene, &service, "/group", named("a"));
        scene.set_rights(path, Rights::READ);
        let second = Instance::start(&mut scene, named("b"));
        scene.fleet.run_for(SECOND);
        let ended = if ends_newcomer { second } else { first };
        assert!(ended.call.is_finished(), "{path}");
        ended.assert_denied();
    }
}

#[test]
fn a_partition_moves_without_the_permission_to_delete_its_claim() {
    let mut scene = Scene::single();
    let service = scene.service(0);
    let first = Instance::join(&mut scene, &service, "/group", named("a"));
    scene.set_rights("/group/owners", Rights::READ | Rights::CREATE);
    let second = Instance::start(&mut scene, named("b"));
    scene.fleet.run_for(SECOND);
    assert!(!first.call.is_finished() && second.share() > 0);
}

#[test]
fn a_move_is_no_failure_and_leaves_the_other_jobs_alone() {
    for has_policy in [false, true] {
        let mut scene = Scene::single();
        let failures = Log::new();
        let mut service = scene.service(0);
        if has_policy {
            service = service.with_failure_policy(failures.policy());
        }
        let starts = Log::new();
        let log = starts.clone();
        let timer = scene.fleet.client(0);
        // Partition 1 is the one that moves. Its job never looks at its term, and happens to return
        // while the notice is running, which must not count as a failure.
        let call = scene.fleet.spawn(service.partitions("/group", 2, move |partition, _| {
            log.push(partition);
            timer.sleep(if partition == 1 { SECOND } else { 60 * SECOND })
        }));
        scene.fleet.run_for(PROMPT);
        let other = Instance::start(&mut scene, 2);
        scene.fleet.run_for(6 * SECOND);
        // The newcomer has one partition, and neither of the first two jobs was restarted or has
        // failed.
        assert_eq!((other.share(), starts.len(), failures.len()), (1, 2, 0));
        assert!(service.partition_term("/group", 0).is_some() && !call.is_finished());
    }
}

#[test]
fn the_first_panic_takes_precedence_over_a_failure_and_over_later_panics() {
    // `expected` is the partition whose panic reaches the caller.
    for (first_panics, expected) in [(false, 1), (true, 0)] {
        let mut scene = Scene::single();
        let timer = scene.fleet.client(0);
        // Partition 0 ends first, with a failure or a panic. The others then get notice, and panic
        // with their numbers.
        let call = scene.service(0).partitions("/group", 3, async move |partition, term: Term| {
            if partition > 0 {
                term.stopping().await;
            }
            timer.sleep((partition + 1) * PROMPT).await;
            if partition > 0 || first_panics {
                resume_unwind(Box::new(partition));
            }
            term.fail("no database");
        });
        let mut call = Box::pin(call);
        let payload = scene.fleet.wait(poll_fn(move |context| {
            match catch_unwind(AssertUnwindSafe(|| call.as_mut().poll(context))) {
                Ok(Poll::Pending) => Poll::Pending,
                Ok(Poll::Ready(result)) => panic!("the call has returned {result:?}"),
                Err(payload) => Poll::Ready(payload),
            }
        }));
        assert_eq!(payload.downcast_ref::<u32>(), Some(&expected));
    }
}

#[test]
fn a_claim_that_is_granted_just_before_a_shutdown_starts_no_job() {
    let mut scene = Scene::with_slow_writes();
    let instance = Instance::start(&mut scene, 1);
    let node = scene.fleet.nodes[0];
    let plan = "/group/plan".parse().unwrap();
    scene.fleet.run(SECOND, |cluster| {
        cluster.view(node).unwrap().read(&plan).is_ok_and(|(data, _)| !data.is_empty())
    });
    // The claim's write of 50 ms is in flight. It completes while the call is not polled.
    scene.fleet.run_for(25 * MS);
    scene.while_stalled(|scene| scene.fleet.run_for(PROMPT));
    scene.fleet.wait(instance.service.close()).unwrap();
    assert_eq!(instance.terms.len(), 0);
}
