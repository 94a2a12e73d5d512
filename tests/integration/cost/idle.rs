//! The closing of unused sessions.
//!
//! A service closes its session 15 to 30 s after its last use, and opens another on demand.

use std::path::Path;

use quorate::internal::{Fs, MemoryFs};

use super::world::World;

#[test]
fn a_service_that_has_been_idle_can_still_delete_on_a_full_disk() {
    let disk = MemoryFs::new();
    let dir = Path::new("/data");
    let mut world = World::on_disk(&disk, dir);
    world.set_step_ms(200);
    let services = [(world.local(), "/local"), (world.worker(), "/remote")];
    for (service, path) in &services {
        world.wait(service.put(*path, "")).unwrap();
    }
    // Both sessions are closed within 30 s.
    world.run(40);
    // Leave so little space that the member reports a full disk.
    let mut used = 0;
    for name in disk.list(dir).unwrap() {
        used += disk.open(&dir.join(name)).unwrap().len().unwrap();
    }
    disk.set_capacity(used + 4096);
    world.run(5);
    let status = world.wait(world.local().client().status()).unwrap();
    assert_eq!((status.sessions, status.disk.is_full), (0, true));

    // Each service has to open a new session for this, which the full disk must not prevent.
    let deletes = services.each_ref().map(|(service, path)| world.wait(service.delete(*path)));
    assert_eq!(deletes, [Ok(()), Ok(())]);
    // Although the services have sessions again, the disk still refuses new data.
    for (service, path) in &services {
        world.wait(service.ready()).unwrap();
        assert!(world.wait(service.put(*path, "")).is_err());
    }
}

#[test]
fn the_session_of_a_cancelled_call_is_closed() {
    let mut world = World::new();
    world.set_step_ms(200);
    let service = world.worker();
    let ready = service.ready();
    // One step sends the request for a session, but does not bring its response.
    world.step();
    drop(ready);
    for (seconds, sessions) in [(5, 1), (35, 0)] {
        world.run(seconds);
        assert_eq!(world.wait(world.local().client().status()).unwrap().sessions, sessions);
    }
}
