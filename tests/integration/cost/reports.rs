//! The report of a session stays complete, although a service at rest saves work.
//!
//! A line `failed` reports a failure. A line `held` has the age of a claim at a lock for which the
//! service has had to wait.

use std::{io, time::Duration};

use super::world::World;

#[test]
fn the_failure_of_the_last_job_stays_in_the_record_for_a_minute() {
    let mut world = World::new();
    // With 200 ms between turns, the 100 s of this test take few of them.
    world.set_step_ms(200);
    let service = world.local();
    let sleeper = service.clone();
    world.spawn(service.lead("/leader", move |term| {
        let sleep = sleeper.sleep(Duration::from_secs(2));
        async move {
            sleep.await.unwrap();
            term.fail(io::Error::other("broken"));
        }
    }));
    // The job fails after 2 s, so this is within the minute.
    world.run(55);
    assert!(reports(&mut world).contains("\nfailed "));
    // The minute is over, and the idle service has closed its session, which deletes the report.
    world.run(45);
    assert_eq!(reports(&mut world), "");
}

#[test]
#[ignore = "slow"]
fn brief_jobs_at_one_contended_lock_do_not_hide_the_holder_of_another() {
    // Both orders, so that the result cannot depend on how the paths sort.
    for (busy, quiet) in [("/a", "/b"), ("/b", "/a")] {
        let mut world = World::new();
        let [service, other] = world.warm_services();
        // Make the service wait once at each lock, so that its report lists both as contended.
        for path in [busy, quiet] {
            let held = world.wait(other.write_lock(path).acquire()).unwrap();
            world.spawn(service.write_lock(path).acquire());
            world.run(3);
            drop(held);
            world.run(1);
        }
        let held = world.wait(service.write_lock(quiet).acquire()).unwrap();
        // These are more claims than the 64 that a report can list. Each lasts less than a second,
        // so none is old enough to be listed and to displace the claim at `quiet`.
        for index in 0..100 {
            let service = service.clone();
            world.spawn(async move {
                // The jobs start at different times, so that many claims exist at every moment.
                service.sleep(Duration::from_millis(7 * index)).await.unwrap();
                let lock = service.read_lock(busy);
                while lock.run(|_| service.sleep(Duration::from_millis(800))).await.is_ok() {}
            });
        }
        world.run(3);
        let line = format!("\nheld {} ", held.term().token().as_u64());
        assert!(reports(&mut world).contains(&line), "{quiet}");
    }
}

/// Returns the text of all reports.
fn reports(world: &mut World) -> String {
    let reader = world.local();
    let mut text = String::new();
    for name in world.wait(reader.list("/quorate/sessions")).unwrap() {
        let data = world.wait(reader.get(format!("/quorate/sessions/{name}"))).unwrap().unwrap();
        text.push_str(&String::from_utf8_lossy(&data));
    }
    text
}
