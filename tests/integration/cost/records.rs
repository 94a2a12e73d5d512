//! The record of a session stays complete, although a service at rest saves work.

use std::{io, time::Duration};

use super::world::World;

#[test]
fn the_failure_of_the_last_job_stays_in_the_record_for_a_minute() {
    let mut world = World::new();
    world.step_ms = 200;
    let service = world.local();
    let sleeper = service.clone();
    world.spawn(service.lead("/leader", move |term| {
        let sleep = sleeper.sleep(Duration::from_secs(2));
        async move {
            sleep.await.unwrap();
            term.fail(io::Error::other("broken"));
        }
    }));
    world.run(55);
    assert!(records(&mut world).contains("\nfailed "));
    world.run(45);
    assert_eq!(records(&mut world), "");
}

/// Returns the text of all records.
fn records(world: &mut World) -> String {
    let reader = world.local();
    let mut text = String::new();
    for name in world.wait(reader.list("/quorate/sessions")).unwrap() {
        let data = world.wait(reader.get(format!("/quorate/sessions/{name}"))).unwrap().unwrap();
        text.push_str(&String::from_utf8_lossy(&data));
    }
    text
}
