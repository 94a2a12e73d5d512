//! Locks with new names, and with long queues.
//!
//! A lock costs two writes: one that joins its queue and creates any missing parents, and one that
//! leaves it. In Curator's layout the parents are containers, which the cluster deletes once they
//! have been empty for a while. A *turn* is one acquisition.

use quorate::{
    Service,
    service::{Layout, Lock},
};
use testkit::length;

use super::world::{Count, World};

#[test]
fn every_kind_of_lock_takes_two_writes_with_a_new_name_of_any_depth_and_with_a_used_one() {
    let mut world = World::new();
    for (host, service) in world.warm_services().into_iter().enumerate() {
        for layout in [Layout::Curator, Layout::Kazoo] {
            let service = service.with_layout(layout);
            for depth in [0, 1, 8] {
                let path =
                    |kind| format!("/{host}-{layout:?}-{depth}-{kind}{}", "/a".repeat(depth));
                for lock in all_kinds(&service, path) {
                    assert_eq!(writes_of(&mut world, &lock), 2, "new: {lock:?}");
                    assert_eq!(writes_of(&mut world, &lock), 2, "used: {lock:?}");
                }
            }
        }
    }
}

#[test]
fn an_unused_lock_stays_in_the_layout_of_kazoo_which_creates_its_path_only_once() {
    let mut world = World::new();
    let [service, _] = world.warm_services();
    world.set_step_ms(250);
    for lock in all_kinds(&service.with_layout(Layout::Kazoo), |kind| format!("/orders/{kind}")) {
        writes_of(&mut world, &lock);
    }
    // The transaction that creates the lock's path normally has the data twice. This data fits into
    // a transaction only once, so the contender must create the path separately.
    let large = service.with_layout(Layout::Kazoo).lock("/orders/large").data(vec![0; 600_000]);
    writes_of(&mut world, &large);
    let before = world.wait(service.list("/orders")).unwrap();
    // This is longer than the 60 s after which the cluster deletes an empty container.
    world.run(70);
    assert_eq!(world.wait(service.list("/orders")).unwrap(), before);
}

#[test]
fn an_unused_lock_vanishes_with_its_parents_and_then_takes_two_writes_again() {
    let mut world = World::new();
    let [service, _] = world.warm_services();
    world.set_step_ms(250);
    let locks = all_kinds(&service, |kind| format!("/orders/{kind}"));
    for lock in &locks {
        writes_of(&mut world, lock);
    }
    // The registration keeps the session in use. An idle service would close its session, and
    // opening the next one would add a write.
    let _registration = world.wait(service.register("/instances", "")).unwrap();
    // Each level of containers is deleted 60 s after it has become empty.
    world.run(200);
    assert!(!world.wait(service.list("/")).unwrap().contains(&"orders".to_owned()));
    for lock in &locks {
        assert_eq!(writes_of(&mut world, lock), 2, "{lock:?}");
    }
}

#[test]
#[ignore = "slow"]
fn a_turn_at_a_lock_takes_at_most_twice_the_bytes_with_ten_times_the_waiters() {
    // The second pair is for a run of the tests at full length.
    let [few, many] = length::pick([5, 50], [30, 300]).map(bytes_per_turn);
    assert!(many <= 2 * few, "{few} bytes have become {many}");
}

#[test]
#[ignore = "slow"]
fn a_worker_that_has_waited_for_ten_minutes_still_hears_of_the_release() {
    let mut world = World::new();
    let [holder, waiter] = world.warm_services();
    let held = world.wait(holder.lock("/lock").acquire()).unwrap();
    let turns = Count::default();
    let counted = turns.clone();
    world.spawn(waiter.with_lock("/lock", |_| async move { counted.add(1) }));
    world.set_step_ms(50);
    world.run(600);
    // A waiter's check every 5 s would find the release too, but not within these 20 ms.
    world.set_step_ms(1);
    world.wait(held.release()).unwrap();
    for _ in 0..20 {
        world.step();
    }
    assert_eq!(turns.get(), 1);
}

/// Returns the traffic of one acquisition while `workers` contend, beyond the idle traffic.
fn bytes_per_turn(workers: usize) -> u64 {
    let mut world = World::new();
    let turns = Count::default();
    let services: Vec<_> = (0..workers).map(|_| world.worker()).collect();
    for service in &services {
        world.spawn(service.ready());
    }
    // The start of the workers is not measured, and neither is the forming of the queue below.
    world.run(2);
    let idle = world.run(10);
    for service in services {
        let turns = turns.clone();
        world.spawn(async move {
            while service.with_lock("/lock", |_| async { turns.add(1) }).await.is_ok() {}
        });
    }
    world.run(3);
    let before = turns.get();
    (world.run(10) - idle) / (turns.get() - before)
}

/// Returns one lock of each kind, at the path that `path` returns for the kind's name.
fn all_kinds(service: &Service, path: impl Fn(&'static str) -> String) -> [Lock; 5] {
    [
        service.lock(path("lock")),
        service.try_lock(path("try")),
        service.read_lock(path("read")),
        service.write_lock(path("write")),
        service.semaphore(path("semaphore"), 2),
    ]
}

/// Returns the number of writes that one acquisition and release of `lock` take.
fn writes_of(world: &mut World, lock: &Lock) -> u64 {
    world.cost(|world| world.wait(lock.run(|_| async {})).unwrap()).writes
}
