//! Locks with new names, and with long queues.

use quorate::{Service, recipes::Layout, service::Lock};

use super::world::World;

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
fn an_unused_lock_vanishes_with_its_parents_and_then_takes_two_writes_again() {
    let mut world = World::new();
    let [service, _] = world.warm_services();
    world.step_ms = 250;
    let locks = all_kinds(&service, |kind| format!("/orders/{kind}"));
    for lock in &locks {
        writes_of(&mut world, lock);
    }
    world.run(200);
    assert!(!world.wait(service.list("/")).unwrap().contains(&"orders".to_owned()));
    for lock in &locks {
        assert_eq!(writes_of(&mut world, lock), 2, "{lock:?}");
    }
}

fn all_kinds(service: &Service, path: impl Fn(&'static str) -> String) -> [Lock; 5] {
    [
        service.lock(path("lock")),
        service.try_lock(path("try")),
        service.read_lock(path("read")),
        service.write_lock(path("write")),
        service.semaphore(path("semaphore"), 2),
    ]
}

fn writes_of(world: &mut World, lock: &Lock) -> u64 {
    world.cost(|world| world.wait(lock.run(|_| async {})).unwrap()).writes
}
