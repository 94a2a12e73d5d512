//! The errors of calls and commands, and their races with the leader
//! (docs/design/schedules.md, "Control").

use super::*;

#[test]
fn an_invalid_schedule_fails_at_once_although_another_instance_leads() {
    let mut scene = Scene::single();
    let _leader = scene.call_on(0, from_5_every(3_600));
    scene.fleet.run_for(PROMPT);
    let call = scene.call_on(0, Schedule::every(Duration::ZERO));
    scene.fleet.run_for(PROMPT);
    assert!(matches!(call.take(), Err(Error::InvalidArgument { .. })));
}

#[test]
fn a_command_fails_if_it_is_denied_but_needs_no_election() {
    let mut scene = Scene::single();
    scene.abandon(from_5_every(3_600));
    scene.fleet.wait(scene.control.pause()).unwrap();
    let control = scene.control.clone();
    // Each row leaves everyone only `rights` on `path`, which denies the command, and `ADMIN`,
    // which lets the test restore the ACL. A resumption writes the pause. A request creates a child
    // of `/job`.
    for (path, rights, command) in [
        ("/job/quorate-paused", Rights::READ, control.resume()),
        ("/job", Rights::READ, control.run(at(1))),
    ] {
        scene.set_rights(path, rights | Rights::ADMIN);
        let error = scene.fleet.wait(command).unwrap_err();
        assert!(matches!(error.op_cause(), Some(OpError::NoAuth { .. })), "{path}: {error}");
        scene.set_rights(path, Rights::ALL);
    }
    // A request also succeeds without the election's znode.
    scene.delete("/job/leader");
    scene.fleet.wait(control.run(at(1))).unwrap();
}

#[test]
fn a_resumption_succeeds_if_the_pause_is_deleted_meanwhile() {
    let mut scene = Scene::with_slow_writes();
    scene.abandon(from_5_every(3_600));
    let operator = scene.operator();
    scene.fleet.wait(operator.put("/opens-the-session", "")).unwrap();
    scene.fleet.wait(scene.control.pause()).unwrap();
    // This deletion is in flight while the resumption still finds the pause.
    let _deletion = operator.delete("/job/quorate-paused");
    scene.fleet.wait(scene.control.resume()).unwrap();
}

#[test]
fn a_request_succeeds_if_the_pending_one_is_deleted_meanwhile() {
    let mut scene = Scene::with_slow_writes();
    scene.abandon(from_5_every(3_600));
    // A leader deletes a request when its run starts. The test does that instead, halfway through
    // the write of a second request, which finds the first one still there.
    scene.fleet.wait(scene.control.run(at(1))).unwrap();
    let request = scene.fleet.spawn(scene.control.run(at(2)));
    scene.fleet.run_for(25 * MS);
    scene.while_stalled(|scene| scene.delete("/job/quorate-rerun"));
    scene.fleet.until(|| request.is_finished());
    assert_eq!(request.take(), Ok(()));
    assert_eq!(scene.get("quorate-rerun"), format!("quorate:rerun {}", millis(2)));
}
