//! The handover to another instance (docs/design/schedules.md, "Terms and turns").
//!
//! The instances are named `a` and `b`, and `names` logs the one that has made each run.

use super::*;

#[test]
#[ignore = "slow"]
fn a_turn_ends_only_if_the_successor_has_the_same_times_and_would_skip_none() {
    let schedule = from_5_every(6);
    let punctual = schedule.clone().max_delay(SECOND);
    // Each case has the schedules of `a` and `b`, the error of `b`'s clock in seconds, and the
    // instance that makes the second run.
    for (own, other, skew, expected) in [
        (&schedule, &schedule, 3, 'b'),
        // Clocks that differ by over 10 s do not agree.
        (&schedule, &schedule, 11, 'a'),
        // By the clock of `b`, the next time is already overdue by more than `max_delay`.
        (&punctual, &punctual, 3, 'a'),
        (&schedule, &from_5_every(7), 0, 'a'),
    ] {
        let mut scene = Scene::new();
        let names = Log::new();
        scene.fleet.set_skew(1, skew);
        let _first = scene.call_named(0, 'a', own.clone(), 5 * SECOND, &names);
        let _second = scene.call_named(1, 'b', other.clone(), 5 * SECOND, &names);
        scene.await_starts(2);
        assert_eq!(names.entries(), ['a', expected], "{other:?}, {skew} s");
        // This is the number of schedules that the host of `a` leads, from which it judges its
        // share.
        let leaders = scene.fleet.client(0).shared().services.schedules.lock().leaders;
        assert_eq!(leaders, usize::from(expected == 'a'));
    }
}

#[test]
#[ignore = "slow"]
fn a_turn_of_short_runs_outlasts_5_s() {
    // Remote clients count as machines of their own, even if they use the same member.
    let mut scene = Scene::of(Cluster::builder().nodes(1).outside(true));
    let names = Log::new();
    scene.run_to(4);
    let _first = scene.call_named(0, 'a', from_5_every(1), MS, &names);
    let _second = scene.call_named(0, 'b', from_5_every(1), MS, &names);
    scene.run_to(11);
    // These are the runs of the times 5 to 11.
    assert_eq!(String::from_iter(names.entries()), "aaaaaaa");
}

#[test]
fn a_turn_is_not_handed_to_a_candidate_without_data() {
    let mut scene = Scene::new();
    let names = Log::new();
    // A run of 5 s ends the turn.
    let _first = scene.call_named(0, 'a', from_5_every(6), 5 * SECOND, &names);
    // Like the placeholder of an eviction, this candidate would make no runs.
    let unknown = scene.service(1).lead("/job/leader", |_| std::future::pending::<()>());
    let _unknown = scene.fleet.spawn(unknown);
    scene.fleet.run_for(PROMPT);
    let _second = scene.call_named(1, 'b', from_5_every(6), 5 * SECOND, &names);
    scene.run_to(12);
    assert_eq!(names.entries(), ['a', 'a']);
}

#[test]
#[ignore = "slow"]
fn a_turn_of_hosts_that_are_all_above_their_shares_ends_early_only_once() {
    let mut scene = Scene::new();
    let names = Log::new();
    let mut calls = Vec::new();
    for (index, name) in [(0, 'a'), (1, 'b')] {
        // Each host also leads a schedule of its own, so whichever leads `/job` has two, and a
        // share of one.
        let own = scene
            .service(index)
            .schedule(format!("/{name}"), from_5_every(3_600), |_, _| ready(()));
        calls.push(scene.fleet.spawn(own));
        calls.push(scene.call_named(index, name, from_5_every(6), MS, &names));
    }
    scene.await_starts(5);
    // Each host hands over once. The schedule has then returned to the first, and stays there.
    let mut leaders = names.entries();
    leaders.dedup();
    assert_eq!(leaders, ['a', 'b', 'a']);
    assert!(names.entries().ends_with(&['a', 'a']), "{names:?}");
}

#[test]
#[ignore = "slow"]
fn a_busy_leader_does_not_hand_over_if_that_would_skip_a_time() {
    let mut scene = Scene::of(Cluster::builder().nodes(1).outside(true));
    let names = Log::new();
    let schedule = from_5_every(60).max_delay(100 * MS);
    // A run leaves only 150 ms before the next due time, or 250 ms with `max_delay`. A busy leader
    // hands over only if it has at least 400 ms.
    let duration = 60 * SECOND - 150 * MS;
    let _calls =
        ['a', 'b'].map(|name| scene.call_named(0, name, schedule.clone(), duration, &names));
    scene.fleet.cluster.poll_interval = SECOND / 20;
    scene.await_starts(2);
    assert_eq!(names.entries(), ['a', 'a']);
}

#[test]
#[ignore = "slow"]
fn heavy_schedules_spread_evenly_beside_short_ones_and_then_stay() {
    let mut scene = Scene::new();
    let runs = Log::new();
    let mut calls = Vec::new();
    for index in 0..3 {
        let service = scene.service(index);
        for job in 0..9 {
            let timer = scene.fleet.client(index);
            let runs = runs.clone();
            let run = async move |due, _| {
                // Six of the nine schedules are heavy.
                if job < 6 {
                    runs.push((due, index, job));
                    timer.sleep(5 * SECOND + 50 * job * MS).await;
                }
            };
            calls.push(scene.fleet.spawn(service.schedule(
                format!("/{job}"),
                from_5_every(8),
                run,
            )));
        }
        // The first machine starts before the others, so it leads all schedules at first.
        scene.fleet.run_for(SECOND / 2);
    }
    scene.run_to(37);
    // For the fourth and the fifth due time, this lists the heavy jobs that each machine has run.
    let [fourth, fifth] = [29, 37].map(|seconds| {
        let mut jobs = [const { Vec::new() }; 3];
        for (due, index, job) in runs.entries() {
            if due == at(seconds) {
                jobs[index].push(job);
                jobs[index].sort_unstable();
            }
        }
        jobs
    });
    assert_eq!(fourth.each_ref().map(Vec::len), [2; 3]);
    assert_eq!(fourth, fifth);
}
