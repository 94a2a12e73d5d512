//! The control of a schedule from code (docs/schedules.md).

use super::{
    outcomes::{Scene, at, from_5_every},
    *,
};
use crate::{
    base::op::{OpError, Rights},
    service::ScheduleOutcome::{Done, GivenUp, Missed, Paused, Unknown},
};

#[test]
#[ignore = "slow"]
fn a_pause_and_a_resumption_can_be_repeated_and_are_shown() {
    for is_remote in [false, true] {
        let mut scene = Scene::of(Cluster::builder().outside(is_remote));
        let _call = scene.call_on(0, from_5_every(1));
        scene.run_to(5);
        // Each command is given twice, and the scene then runs to the second `until`.
        for (is_paused, until) in [(true, 6), (true, 7), (false, 8), (false, 9)] {
            let command = if is_paused { scene.control.pause() } else { scene.control.resume() };
            scene.fleet.wait(command).unwrap();
            scene.run_to(until);
            let status = scene.fleet.wait(scene.control.status()).unwrap();
            // `next` is the first time that remains to be run, so it stays at 6 during the pause.
            let next = if is_paused { 6 } else { u64::from(until) + 1 };
            assert_eq!((status.is_paused, status.next), (is_paused, Some(at(next))));
        }
        assert_eq!(scene.entries(), [(5, 5, Done), (6, 7, Paused), (8, 9, Done)]);
    }
}

#[test]
fn the_status_has_the_next_time_although_the_record_advances_between_its_reads() {
    let mut scene = Scene::new();
    let call = scene.call_on(0, from_5_every(1));
    scene.run_to(5);
    let earlier_last = scene.get("last");
    scene.run_to(6);
    drop(call);
    let later_notes = scene.get("quorate-times");
    // A write of `last` without the notes is taken for an operator's edit, after which the notes no
    // longer apply.
    scene.put("last", earlier_last);
    assert_eq!(scene.fleet.wait(scene.control.status()).unwrap().next, None);
    // The status reads `last` and the notes separately. It gets the values that it would get if the
    // leader wrote between the two reads.
    scene.put("quorate-times", later_notes);
    assert_eq!(scene.fleet.wait(scene.control.status()).unwrap().next, Some(at(7)));
}

#[test]
fn commands_wait_for_the_next_leader() {
    let mut scene = Scene::new();
    let first = scene.call_on(0, from_5_every(1));
    scene.run_to(5);
    drop(first);
    let control = scene.control.clone();
    // No instance runs meanwhile. The first pause ends at 6.5 s, and the second follows at once and
    // lasts until 7.5 s.
    for (command, until) in [(control.pause(), 6), (control.resume(), 6), (control.pause(), 7)] {
        scene.fleet.wait(command).unwrap();
        if scene.fleet.cluster.now() < until * SECOND {
            scene.run_to(until);
        }
    }
    scene.fleet.wait(control.resume()).unwrap();
    scene.run_to(9);
    // This must not extend the pause to the present.
    scene.fleet.wait(control.resume()).unwrap();
    let _next = scene.call_on(1, from_5_every(1));
    scene.run_to(10);
    assert_eq!(scene.entries(), [(5, 5, Done), (6, 7, Paused), (8, 10, Done)]);
}

#[test]
fn a_resumption_that_cannot_be_deleted_is_recorded_once() {
    let mut scene = Scene::new();
    let _call = scene.call_on(0, from_5_every(3));
    scene.run_to(5);
    scene.fleet.wait(scene.control.pause()).unwrap();
    // A znode with a child cannot be deleted.
    scene.put("quorate-paused/child", "");
    scene.run_to(8);
    scene.fleet.wait(scene.control.resume()).unwrap();
    scene.run_to(9);
    assert_eq!(scene.entries(), [(5, 5, Done), (8, 8, Paused)]);
    scene.run_to(11);
    assert_eq!(scene.entries(), [(5, 5, Done), (8, 8, Paused), (11, 11, Done)]);
    assert_eq!(scene.count_lines("a schedule resumes"), 1);
}

#[test]
fn a_request_from_a_clock_that_is_far_ahead_is_missed_and_not_run() {
    let mut scene = Scene::new();
    let _call = scene.call_on(0, from_5_every(3_600));
    scene.run_to(5);
    let tomorrow = at(86_400).duration_since(std::time::UNIX_EPOCH).unwrap();
    // `control.run` refuses a future time, so this writes the request directly.
    scene.put("quorate-rerun", format!("quorate:rerun {}", tomorrow.as_millis()));
    scene.run_to(7);
    assert_eq!(scene.starts.entries(), [5]);
    assert_eq!(scene.reported(), [(86_400, 86_400, Missed)]);
}

#[test]
fn a_lost_time_is_run_again_on_request_and_keeps_its_outcome() {
    let mut scene = Scene::new();
    let service = scene.service(0).with_failure_policy(Log::new().policy());
    let _call = scene.call(&service, from_5_every(3_600).at_most_once(), |_, _| pending());
    scene.await_starts(1);
    // `terms` has the term of each attempt. The run is at most once, so this failure loses it.
    scene.terms.last().fail("no database");
    // The first request starts a run that hangs, and the second stays pending, so the number of
    // starts stays at 2.
    for _ in 0..2 {
        scene.fleet.wait(scene.control.run(at(5))).unwrap();
        scene.await_starts(scene.starts.len().max(2));
        scene.fleet.run_for(PROMPT);
    }
    // Repeating the pending request succeeds. A request for another time conflicts with it, and the
    // error names the pending time. The scene starts at midnight on 2026-01-15.
    scene.fleet.wait(scene.control.run(at(5))).unwrap();
    let error = scene.fleet.wait(scene.control.run(at(4))).unwrap_err();
    assert!(matches!(error, Error::Conflict { .. }), "{error}");
    assert!(error.to_string().contains("2026-01-15T00:00:05Z"), "{error}");
    scene.terms.last().fail("still no database");
    scene.await_starts(3);
    scene.fleet.restart(0);
    let _next = scene.call_on(1, from_5_every(3_600).at_most_once());
    scene.fleet.wait(scene.control.run(at(5))).unwrap();
    scene.await_starts(4);
    scene.fleet.run_for(2 * SECOND);
    assert_eq!(scene.starts.entries(), [5; 4]);
    // These are the regular run, and then the requested ones that failed, crashed and succeeded.
    assert_eq!(scene.entries(), [(5, 5, GivenUp), (5, 5, GivenUp), (5, 5, Unknown), (5, 5, Done)]);
    let requested: Vec<_> = scene.losses.entries().iter().map(|loss| loss.is_requested).collect();
    assert_eq!(requested, [false, true, true]);
}

#[test]
fn a_run_is_refused_for_the_future_and_for_a_path_without_a_schedule() {
    let mut scene = Scene::new();
    // The schedule does not exist yet.
    let error = scene.fleet.wait(scene.control.pause()).unwrap_err();
    assert!(matches!(error.op(), Some(OpError::NoNode { .. })), "{error}");
    let _call = scene.call_on(0, from_5_every(3_600));
    scene.run_to(5);
    let error = scene.fleet.wait(scene.control.run(at(6))).unwrap_err();
    assert!(matches!(error, Error::InvalidArgument { .. }), "{error}");
    // This znode exists, but is not a schedule.
    let other_use = scene.service(1).schedule_control("/job/last");
    assert!(matches!(scene.fleet.wait(other_use.status()), Err(Error::Conflict { .. })));

    scene.fleet.wait(scene.control.run(at(5))).unwrap();
    scene.await_starts(2);
}

#[test]
#[ignore = "slow"]
fn a_schedule_that_may_not_read_its_pause_warns_and_finds_its_end() {
    for is_deleted in [false, true] {
        let mut scene = Scene::new();
        let _call = scene.call_on(0, from_5_every(1).max_delay(SECOND));
        scene.run_to(5);
        scene.fleet.wait(scene.control.pause()).unwrap();
        scene.run_to(6);
        // Without the right to read, the schedule gets no event for either way to end the pause:
        // deleting its znode, or writing `RESUME` to it.
        scene.set_rights("/job/quorate-paused", Rights::WRITE | Rights::ADMIN);
        if is_deleted {
            scene.fleet.wait(scene.service(2).delete("/job/quorate-paused")).unwrap();
        } else {
            scene.put("quorate-paused", crate::service::operating::RESUME);
            // The pause is checked every 10 s.
            scene.fleet.expect(Duration::ZERO..=11 * SECOND, || {
                scene.log.text().contains("permission denied")
            });
            assert_eq!((scene.count_lines("permission denied"), scene.starts.len()), (1, 1));
            scene.set_rights("/job/quorate-paused", Rights::ALL);
        }
        scene.fleet.expect(Duration::ZERO..=11 * SECOND, || scene.starts.len() > 1);
    }
}
