//! The state that the znodes of a schedule show to an operator.

use super::*;
use crate::service::operating::Run;

#[test]
fn a_znode_of_the_record_that_is_missing_is_written_as_soon_as_a_leader_takes_over() {
    for path in ["/job/quorate-times", "/job/quorate-outcomes"] {
        let mut scene = Scene::single();
        scene.abandon(from_5_every(3_600));
        scene.delete(path);
        let _call = scene.call_on(0, from_5_every(3_600));
        scene.fleet.run_for(PROMPT);
        assert!(scene.fleet.wait(scene.operator().get(path)).unwrap().is_some(), "{path}");
    }
}

#[test]
fn the_only_attempt_at_a_time_is_listed_once_and_a_timeout_even_while_its_call_is_stalled() {
    for (is_stalled, expected) in [(false, "failed"), (true, "timed_out")] {
        let mut scene = Scene::single();
        // This policy restarts a failed job, and reports to a log that the test does not read.
        let policy = Log::new().policy().run_timeout(SECOND / 4);
        let service = scene.service(0).with_failure_policy(policy);
        let _call = scene.call(&service, from_5_every(3_600).at_most_once(), |_, _| pending());
        scene.await_starts(1);
        if !is_stalled {
            scene.terms.last().fail("no database");
            scene.fleet.run_for(PROMPT);
        }
        scene.while_stalled(|scene| {
            scene.run_to(5);
            let runs = Run::parse_all(&scene.get("quorate-runs"));
            let outcomes: Vec<_> = runs.iter().map(|run| run.outcome.name()).collect();
            assert_eq!(outcomes, [expected]);
        });
    }
}
