//! The count of the attempts at a due time, and the delay between them
//! (docs/design/schedules.md, "Attempts").

use super::*;

#[test]
fn an_attempt_is_taken_back_if_its_call_is_dropped_but_not_after_a_failure_or_a_panic() {
    for (fails, panics) in [(false, false), (true, false), (false, true)] {
        let mut scene = Scene::single();
        let policy = with_delay(60 * SECOND).run_attempts(1);
        let call = scene.call_with_policy(&policy);
        scene.await_starts(1);
        if fails {
            scene.terms.last().fail("no database");
        }
        // This drops the call, in one case while its thread is panicking.
        let ended = catch_unwind(AssertUnwindSafe(move || {
            let _call = call;
            if panics {
                resume_unwind(Box::new("another task"));
            }
        }));
        assert_eq!(ended.is_err(), panics);

        // The policy allows one attempt. If that has counted, the next leader gives the time up
        // without waiting for the delay. Otherwise it starts a second run.
        let _next = scene.call_with_policy(&policy);
        scene.run_to(6);
        let expected = if fails || panics { (1, vec![(5, 5, GivenUp)]) } else { (2, Vec::new()) };
        assert_eq!((scene.starts.len(), scene.reported()), expected, "{fails}, {panics}");
    }
}

#[test]
fn an_attempt_that_was_taken_back_is_repeated_without_another_delay() {
    let mut scene = Scene::single();
    let policy = with_delay(2 * SECOND);
    let call = scene.call_with_policy(&policy);
    scene.await_starts(1);
    // The fence names the leader's claim. A leader that resigned would get a new one.
    let claim = scene.terms.last().fence().path;
    scene.terms.last().fail("no database");
    scene.await_starts(2);
    assert_eq!(scene.terms.last().fence().path, claim, "the leader has resigned");
    drop(call);
    let _next = scene.call_with_policy(&policy);
    scene.fleet.expect(Duration::ZERO..=PROMPT, || scene.starts.len() == 3);
}

#[test]
fn an_attempt_and_its_delay_are_not_affected_by_a_requested_run_of_the_same_time() {
    let mut scene = Scene::single();
    let policy = with_delay(4 * SECOND).run_attempts(2);
    let call = scene.call_with_policy(&policy);
    scene.run_to(5);
    scene.terms.last().fail("no database");
    scene.run_to(6);
    scene.fleet.wait(scene.control.run(at(5))).unwrap();
    scene.run_to(7);
    drop(call);
    let _next = scene.call_with_policy(&policy);
    // The delay of 4 s began at 5.5 s, and it is now 7.5 s.
    scene.fleet.expect(about(2 * SECOND), || scene.starts.len() == 3);
    scene.terms.last().fail("no database");
    scene.fleet.run_for(PROMPT);
    let loss = scene.losses.last();
    assert_eq!((loss.outcome, loss.is_requested), (GivenUp, false));
}

#[test]
#[ignore = "slow"]
fn an_attempt_is_stored_so_that_a_successor_does_not_report_that_the_job_has_not_run() {
    let mut scene = Scene::new();
    let schedule = from_5_every(3_600).max_delay(SECOND);
    let call = scene.call(&scene.service(0), schedule.clone(), |_, _| pending());
    scene.await_starts(1);
    // The successor skips the time, because it is too late after the crash. `Missed` would claim
    // that the job has not run.
    scene.fleet.restart(0);
    drop(call);
    let _next = scene.call_on(1, schedule);
    scene.fleet.until(|| scene.losses.len() == 1);
    assert_eq!(scene.reported(), [(5, 5, GivenUp)]);
}

#[test]
fn an_attempt_whose_write_takes_too_long_is_not_made_and_does_not_count() {
    let hourly = from_5_every(3_600).max_delay(SECOND);
    // Each write takes 50 ms. The call is stalled during the write that precedes an attempt, until
    // the time is later than `max_delay`. `attempts` is the number that are made before that write.
    for (schedule, attempts, expected) in [
        (hourly.clone().at_most_once(), 0, Missed),
        (hourly.clone(), 0, Missed),
        (hourly, 1, GivenUp),
    ] {
        let mut scene = Scene::with_slow_writes();
        let service = scene.service(0).with_failure_policy(with_delay(SECOND / 2));
        let _call = scene.call(&service, schedule, async |_, term| term.fail("no database"));
        if attempts == 0 {
            scene.run_into_first_write();
        } else {
            scene.await_starts(1);
            // This is the policy's delay, and half of the write before the second attempt.
            scene.fleet.run_for(SECOND / 2 + 25 * MS);
        }
        scene.while_stalled(|scene| scene.run_to(7));
        scene.run_to(8);
        assert_eq!((scene.starts.len(), scene.reported()), (attempts, vec![(5, 5, expected)]));
    }
}

#[test]
fn only_a_successful_request_for_the_failing_time_ends_its_attempts() {
    // The first `failures` runs fail. A run of the time `requested` is asked for at 6.5 s, and
    // `expected` has the due times of all runs. The retry of time 5 is due at 8 s.
    for (requested, failures, expected) in
        [(5, 1, &[5, 5, 6, 7, 8][..]), (5, 2, &[5, 5, 5, 6, 7, 8]), (6, 1, &[5, 6, 5, 6, 7, 8])]
    {
        let mut scene = Scene::single();
        let service = scene.service(0).with_failure_policy(with_delay(3 * SECOND));
        let starts = scene.starts.clone();
        let _call = scene.call(&service, from_5_every(1), async move |_, term| {
            if starts.len() <= failures {
                term.fail("no database");
            }
        });
        scene.run_to(6);
        scene.fleet.wait(scene.control.run(at(requested))).unwrap();
        scene.run_to(8);
        assert_eq!(scene.starts.entries(), expected);
        // The requested run has an entry of its own, which is the first because it ended first.
        assert_eq!(scene.entries()[1..], [(5, 8, Done)]);
    }
}

#[test]
fn a_successor_ends_the_attempts_if_the_request_is_listed_as_a_success() {
    let mut scene = Scene::single();
    let call = scene.call_with_policy(&with_delay(3 * SECOND));
    scene.run_to(5);
    scene.terms.last().fail("no database");
    scene.fleet.wait(scene.control.run(at(5))).unwrap();
    scene.await_starts(2);
    drop(call);
    scene.run_to(6);
    // The leader lists a run in `quorate-runs` before it enters the outcome, and can crash between
    // the two. This edit imitates such a crash after a successful run.
    let runs = String::from_utf8(scene.get("quorate-runs").into()).unwrap();
    scene.put("quorate-runs", runs.replace("interrupted", "ok"));
    let _next = scene.call_on(0, from_5_every(3_600));
    scene.run_to(9);
    assert_eq!(scene.starts.entries(), [5, 5]);
    // One entry is that of the requested run, and the other that of the due time.
    assert_eq!(scene.entries(), [(5, 5, Done); 2]);
}
