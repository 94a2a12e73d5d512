//! Tests of `Builder::reclaim_session`.

use super::*;
use crate::{member::session_file::SessionFile, platform};

const HOUR: Duration = Duration::from_secs(3_600);

fn open_file(world: &World) -> std::io::Result<(SessionFile, Option<crate::client::SessionKey>)> {
    SessionFile::open(&world.data.path().join("1"), &platform::system::boot_id()?)
}

#[test]
fn a_restart_closes_the_recorded_session_only_with_the_option() {
    let at: [String; 1] = addresses();
    let world = World::new(&at);
    let path = "/held".parse().expect("a path");
    let exists = |member: &Member| {
        member.client().exists(&path, Consistency::Linearizable).wait().expect("it runs").is_some()
    };
    // Leave a session behind, as a crash does.
    let member = world.start("1", &at[0]);
    let session = member.client().open_session(HOUR).wait().expect("it runs");
    session.create(&path, "", CreateMode::Ephemeral).wait().expect("it runs");
    open_file(&world).expect("it is not locked").0.record(session.leave()).expect("it is writable");
    drop(member);

    let member = world.start("1", &at[0]);
    member.put("/a", "").wait().expect("it runs");
    assert!(exists(&member));
    drop(member);

    let member = world.builder("1", &at[0]).reclaim_session(true).start().expect("it starts");
    until("the session is closed", || (!exists(&member)).then_some(()));
}

#[test]
fn the_session_is_recorded_and_stays_locked_while_a_job_can_run() {
    let at: [String; 1] = addresses();
    let world = World::new(&at);
    let member = world.builder("1", &at[0]).reclaim_session(true).start().expect("it starts");
    let service = member.service().clone();
    service.with_lock_blocking("/lock", drop).expect("it runs");
    drop(member);
    assert!(open_file(&world).is_err());
    drop(service);
    assert!(until("the lock is free", || open_file(&world).ok()).1.is_some());
}
