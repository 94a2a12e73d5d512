//! The work of one turn of a member with many workers.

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
    for _ in 0..40 {
        let before = world.bytes();
        world.step();
        largest = largest.max(world.bytes() - before);
    }
    assert!(followers.iter().all(|follower| follower.get().is_some()));
    // The budget of a turn is enough to encode and copy 11.4 MB.
    assert!(largest < 12_000_000, "one turn has sent {largest} bytes");
}
