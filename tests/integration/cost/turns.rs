//! The work of one turn of a member with many workers.
//!
//! The work of a turn has a budget, so that a large fan-out cannot delay heartbeats. The tests
//! check the most work of any turn, and that all workers still get every change.

use testkit::length;

use super::world::World;

#[test]
fn a_value_for_many_workers_is_sent_over_several_turns() {
    let mut world = World::new();
    world.set_step_ms(5);
    let services = Vec::from_iter((0..length::pick(150, 1_000)).map(|_| world.worker()));
    let loads = Vec::from_iter(services.iter().map(|service| service.follow("/value")));
    let followers = Vec::from_iter(loads.into_iter().map(|load| world.wait(load).unwrap()));
    world.spawn(services[0].put("/value", vec![1; 100_000]));
    let mut largest = 0;
    // The 40 turns are ample. Even 1,000 workers get only 100 MB, about nine times a turn's budget.
    for _ in 0..40 {
        let before = world.bytes();
        world.step();
        largest = largest.max(world.bytes() - before);
    }
    assert!(followers.iter().all(|follower| follower.get().is_some()));
    // A byte counts as 0.7 ns when it is encoded, and again when it is copied into a packet. The
    // 16 ms of a turn are thus enough for 11.4 MB.
    assert!(largest < 12_000_000, "one turn has sent {largest} bytes");
}

#[test]
fn many_small_writes_for_many_workers_are_applied_and_sent_over_several_turns() {
    const WRITES: usize = 1_000;
    let mut world = World::new();
    let services = Vec::from_iter((0..length::pick(40, 300)).map(|_| world.worker()));
    let loads = Vec::from_iter(services.iter().map(|service| service.follow_tree("/routes")));
    let followers = Vec::from_iter(loads.into_iter().map(|load| world.wait(load).unwrap()));
    let writer = world.local();
    world.wait(writer.put("/routes", "")).unwrap();
    let writes = Vec::from_iter((0..WRITES).map(|key| writer.put(format!("/routes/{key}"), "up")));

    // Each applied write produces one event for each follower.
    let built = || followers.len() * writes.iter().filter(|write| write.is_done()).count();
    let sent = || followers.iter().map(|follower| follower.latest().len()).sum::<usize>();
    for _ in 0..50 {
        let before = [built(), sent()];
        world.step();
        // Building an event and sending it each count as more than a microsecond, and each of the
        // two has a budget of 16 ms, which allows fewer than 16,000 events. A turn after a disk
        // write drains the node twice, and so builds up to twice as many.
        let events = [built() - before[0], sent() - before[1]];
        assert!(events[0] < 2 * 16_000 && events[1] < 16_000, "one turn has handled {events:?}");
    }
    // Each follower also has `/routes` itself.
    assert_eq!(sent(), followers.len() * (WRITES + 1));
}
