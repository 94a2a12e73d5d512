//! Tests of `Builder::reclaim_session` (docs/design/instances.md, "Reclaiming a session").

use super::*;
use crate::{member::session_file::SessionFile, sys::platform};

/// A TTL with which no session expires during a test.
const HOUR: Duration = Duration::from_secs(3_600);

/// Opens and locks the session file of the directory `1`, and returns the key that it records. The
/// file is valid only for one boot of the machine, which `boot_id` identifies.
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
    // Leave a session behind, as a crash does. `leave` stops its keep-alives without closing it,
    // and returns its key.
    let member = world.start("1", &at[0]);
    let session = member.client().open_session(HOUR).wait().expect("it runs");
    session.create(&path, "", CreateMode::Ephemeral).wait().expect("it runs");
    open_file(&world).expect("it is not locked").0.record(session.leave()).expect("it is writable");
    drop(member);

    let member = world.start("1", &at[0]);
    // After this write, the member serves, and so has had the chance to close the session.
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
    // The lock makes the service open its session.
    service.with_lock_blocking("/lock", drop).expect("it runs");
    drop(member);
    assert_eq!(service.put("/a", "").wait().err(), Some(crate::Error::ServiceClosed));
    // The remaining `Service` keeps the file locked.
    assert!(open_file(&world).is_err());
    drop(service);
    assert!(until("the lock is free", || open_file(&world).ok()).1.is_some());
}

#[test]
fn the_recorded_session_is_closed_even_if_the_quorum_returns_after_a_timeout() {
    let at: [String; 2] = addresses();
    let world = World::new(&at);
    let path = "/held".parse().expect("a path");
    let [first, second] = [("1", &at[0]), ("2", &at[1])].map(|(dir, at)| world.start(dir, at));
    let session = first.client().open_session(HOUR).wait().expect("it runs");
    session.create(&path, "", CreateMode::Ephemeral).wait().expect("it runs");
    open_file(&world).expect("it is not locked").0.record(session.leave()).expect("it is writable");
    drop((first, second));

    // Requests time out after 20 ticks, which is 1 s. These limits replace those of `patient`,
    // which also sets an election timeout that a busy machine does not reach.
    let impatient = crate::base::config::Limits {
        request_ticks_max: 20,
        ..crate::base::config::Limits::default()
    };
    let first = world.builder("1", &at[0]).reclaim_session(true);
    let first = first.configure(move |config| patient(config).limits(impatient.clone()));
    let first = first.start().expect("it starts");
    // The first attempt to close the session has failed by the time that this request fails.
    first.client().open_session(HOUR).wait().expect_err("there is no quorum");
    let second = world.start("2", &at[1]);
    until("the session is closed", || {
        let stat = second.client().exists(&path, Consistency::Linearizable).wait().ok()?;
        stat.is_none().then_some(())
    });
}
