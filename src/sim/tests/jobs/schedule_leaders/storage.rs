//! The writes of the progress, and the reports of its losses (docs/design/schedules.md, "Reports").

use super::*;

#[test]
fn a_loss_is_reported_before_a_long_run_and_is_marked_without_waiting_for_one() {
    // At 7.5 s, time 5 is overdue by more than `max_delay`, and so is missed. With an interval of
    // 2 s, each leader also starts time 7, which never returns. `starts` is the number of runs for
    // each leader.
    for (interval, starts) in [(2, 1), (3_600, 0)] {
        let mut scene = Scene::single();
        let schedule = from_5_every(interval).max_delay(2 * SECOND);
        scene.abandon(schedule.clone());
        scene.run_to(7);
        // The second leader must not report the loss again.
        for round in 1..=2 {
            let _call = scene.call(&scene.service(0), schedule.clone(), |_, _| pending());
            scene.fleet.run_for(PROMPT);
            assert_eq!(scene.reported(), [(5, 5, Missed)]);
            assert_eq!(scene.starts.len(), round * starts);
        }
    }
}

#[test]
fn a_loss_that_is_unmarked_is_reported_although_the_record_was_set_back() {
    let mut scene = Scene::single();
    let schedule = from_5_every(3_600).max_delay(SECOND);
    scene.abandon(schedule.clone());
    scene.run_to(6);
    let call = scene.call_on(0, schedule);
    scene.run_to(7);
    drop(call);
    // The marker has 17 bytes, the header 46 and an entry 22, so byte 84 is the last of the first
    // entry, which holds its flags. 2 is `UNREPORTED`, as a crash before the report leaves it.
    let mut outcomes = scene.get("quorate-outcomes").to_vec();
    outcomes[84] = 2;
    scene.put("quorate-outcomes", outcomes);
    scene.put("last", millis(4).to_be_bytes().to_vec());
    let _next = scene.call_on(0, from_5_every(3_600));
    scene.run_to(8);
    assert_eq!(scene.reported(), [(5, 5, Missed); 2]);
}

#[test]
fn a_loss_that_does_not_fit_into_the_outcomes_is_reported_too() {
    let mut scene = Scene::single();
    scene.abandon(from_5_every(1));
    scene.run_to(22);
    // A stored tree of release 0.5 has no outcomes, but lists every second time as given up. A
    // line has the due time, the start, the duration in ms, the outcome, the origin, the instance
    // and a message. The times in between are unknown. That makes 18 entries, and the outcomes keep
    // 16.
    let line = |due| format!("{0}\t{0}\t1\tgiven_up\tdue\told\t\n", millis(due));
    let lines: String = (6..=22).step_by(2).map(line).collect();
    scene.put("quorate-runs", format!("quorate:runs\n{lines}"));
    scene.put("last", millis(22).to_be_bytes().to_vec());
    let _call = scene.call_on(0, from_5_every(1));
    scene.fleet.run_for(PROMPT);
    let times: Vec<_> = scene.reported().iter().map(|(first, ..)| *first).collect();
    assert_eq!(times, Vec::from_iter(5..=22));
}

#[test]
#[ignore = "slow"]
fn a_znode_of_the_outcomes_that_could_not_be_created_is_used_once_it_exists() {
    for has_new_leadership in [true, false] {
        let mut scene = Scene::single();
        // The earlier schedule has other times, so the status below shows that the new leader has
        // written the rest of the progress.
        scene.abandon(from_5_every(3_600).offset(SECOND));
        let outcomes = scene.get("quorate-outcomes");
        scene.delete("/job/quorate-outcomes");
        // Without `CREATE`, the leader cannot replace the deleted znode.
        scene.set_rights("/job", Rights::READ | Rights::WRITE | Rights::ADMIN);
        let _call = scene.call_on(0, from_5_every(30));
        scene.fleet.run_for(PROMPT);
        assert_eq!(scene.fleet.wait(scene.control.status()).unwrap().next, Some(at(5)));
        scene.run_to(5);
        assert_eq!(scene.starts.entries(), [5]);

        scene.set_rights("/job", Rights::ALL);
        scene.put("quorate-outcomes", outcomes);
        // A leader that stays finds the znode when it tries to create it again, after a minute.
        let due = if has_new_leadership { 35 } else { 65 };
        if has_new_leadership {
            // Deleting its claim makes the instance take over anew, and read the progress again.
            scene.delete(scene.terms.last().fence().path.as_str());
        }
        scene.fleet.cluster.poll_interval = SECOND / 10;
        scene.run_to(due);
        let (_, last, outcome) = scene.entries().pop().unwrap();
        assert_eq!((last, outcome), (due.into(), Done));
    }
}

#[test]
fn a_znode_of_the_outcomes_that_may_not_be_written_is_an_error() {
    let mut scene = Scene::single();
    let call = scene.call_on(0, from_5_every(1).at_most_once());
    scene.run_to(5);
    scene.set_rights("/job/quorate-outcomes", Rights::READ);
    scene.run_to(6);
    let error = call.take().unwrap_err();
    assert!(matches!(error.op_cause(), Some(OpError::NoAuth { .. })), "{error}");
}

#[test]
fn an_edit_of_the_record_under_a_policy_delays_neither_the_next_time_nor_a_request() {
    let mut scene = Scene::single();
    let service = scene.service(0).with_failure_policy(with_delay(60 * SECOND));
    let timer = scene.fleet.client(0);
    let _call = scene.call(&service, from_5_every(3), move |_, _| timer.sleep(SECOND));
    // The first edit is made during a run, and the second between two runs. If either counted as a
    // failure, the policy would wait for a minute.
    scene.run_to(5);
    scene.put("last", millis(6).to_be_bytes().to_vec());
    scene.run_to(9);
    scene.put("last", millis(9).to_be_bytes().to_vec());
    scene.fleet.wait(scene.control.run(at(1))).unwrap();
    scene.fleet.run_for(PROMPT);
    assert_eq!(scene.starts.entries(), [5, 8, 1]);
}
