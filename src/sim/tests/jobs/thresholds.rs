//! Tests that the documented times of the recipes are neither too short nor too long, and each way
//! in which a waiter is woken. The times under wrong clocks are in `schedule_clocks`, and those of
//! failed jobs in `failures`.

use std::{future::ready, time::SystemTime};

use super::*;
use crate::{
    base::op::{Acl, Grant, Op, Principal, Rights},
    core::request::RequestError,
    service::{Lock, Partitioning, Schedule},
};

/// Runs a job under `lock` that logs its term and never returns.
pub(super) fn hold(fleet: &mut Fleet, lock: &Lock, terms: &Log<Term>) -> Task<Result<(), Error>> {
    let terms = terms.clone();
    fleet.spawn(lock.run(move |term| {
        terms.push(term);
        pending()
    }))
}

/// Joins the group `/group`. With `heeds`, its jobs return on their notice, and otherwise never.
fn join(
    fleet: &mut Fleet,
    service: &Service,
    options: Partitioning,
    heeds: bool,
) -> Task<Result<(), Error>> {
    fleet.spawn(service.partitions("/group", options, move |_, term| async move {
        if heeds { term.stopping().await } else { pending().await }
    }))
}

/// Returns how many of the two partitions of `/group` are owned by `service`.
fn share(service: &Service) -> usize {
    (0..2).filter_map(|partition| service.partition_term("/group", partition)).count()
}

/// Runs a schedule on machine `index`. Each run logs that index, and its delay after the due time.
fn schedule(
    fleet: &mut Fleet,
    index: usize,
    (path, schedule): (&str, Schedule),
    runs: &Log<(usize, Duration)>,
) -> Task<Result<(), Error>> {
    let service = fleet.service(index);
    let clock = service.clone();
    let runs = runs.clone();
    fleet.spawn(service.schedule(path, schedule, move |due: SystemTime, _| {
        runs.push((index, clock.system_time().duration_since(due).unwrap()));
        ready(())
    }))
}

#[test]
#[ignore = "slow"]
fn a_lock_that_is_taken_during_a_shutdown_gets_its_own_5_s_and_no_later_one_starts() {
    let mut fleet = Fleet::new();
    let service = fleet.service(0);
    let terms = Log::new();
    let _early = hold(&mut fleet, &service.lock("/early"), &terms);
    fleet.until(|| terms.len() == 1);
    let closed = fleet.spawn(service.close());
    // The two further calls begin 200 ms before the notice of the first job ends.
    fleet.run_for(4_800 * MS);
    let late = hold(&mut fleet, &service.lock("/late"), &terms);
    let waiter = hold(&mut fleet, &service.lock("/early"), &terms);
    fleet.expect(about(200 * MS), || waiter.is_finished());
    assert_eq!(waiter.take(), Err(Error::ServiceClosed));
    fleet.expect(about(5 * SECOND), || late.is_finished());
    assert_eq!(late.take(), Err(Error::LockLost));
    fleet.expect(about(Duration::ZERO), || closed.is_finished());
    assert_eq!(terms.len(), 2);
}

#[test]
#[ignore = "slow"]
fn a_shutdown_waits_5_s_more_for_a_job_whose_term_has_ended() {
    let mut fleet = Fleet::new();
    let service = fleet.service(0);
    let has_started = Rc::new(std::cell::Cell::new(false));
    let blocked = service.with_lock("/lock", |_| {
        has_started.set(true);
        pending::<()>()
    });
    // The call is not polled once its job has started, like one whose job blocks its thread.
    let mut blocked = Polled::new(blocked);
    fleet.until(|| blocked.poll().is_pending() && has_started.get());
    let closed = fleet.spawn(service.close());
    // These are 5 s of notice, and 5 s more.
    fleet.expect(about(10 * SECOND), || closed.is_finished());
}

#[test]
#[ignore = "slow"]
fn a_partition_moves_when_its_notice_is_over() {
    for notice in [None, Some(2 * SECOND)] {
        let mut fleet = Fleet::new();
        let [old, new] = [0, 1].map(|index| fleet.service(index));
        let options = notice.into_iter().fold(Partitioning::new(2), Partitioning::notice);
        let _old = join(&mut fleet, &old, options.clone(), false);
        fleet.until(|| share(&old) == 2);
        let _new = join(&mut fleet, &new, options, false);
        // The notice of 2 s shows that the release wakes the new owner, whose periodic check would
        // come only after 5 s.
        fleet.expect(about(notice.unwrap_or(5 * SECOND)), || share(&new) == 1);
    }
}

#[test]
#[ignore = "slow"]
fn a_probation_lasts_two_ttls_and_four_after_a_repeated_failure() {
    let mut fleet = Fleet::new();
    let ttl = 3 * SECOND;
    let healthy = fleet.service(1);
    let _healthy = join(&mut fleet, &healthy, Partitioning::new(2), true);
    fleet.until(|| share(&healthy) == 2);
    // The length of the probation, in TTLs, after no failure, one failure and two failures.
    for ttls in [0, 2, 4] {
        let sick = Service::with_ttl(fleet.client(0), ttl);
        let call = join(&mut fleet, &sick, Partitioning::new(2).identity("sick"), true);
        // The joining before the probation and the handover after it each take several writes.
        let probation = ttls * ttl;
        fleet.expect(probation..=probation + 2 * PROMPT, || share(&sick) == 1);
        let own = (0..2).find_map(|partition| sick.partition_term("/group", partition));
        own.unwrap().fail("no database");
        fleet.until(|| call.is_finished() && share(&healthy) == 2);
    }
}

#[test]
#[ignore = "slow"]
fn a_failure_is_remembered_for_ten_minutes() {
    // The seconds since the failure, and the length of the probation in TTLs. Only a run of full
    // length tests both sides of the ten minutes.
    let cases = testkit::length::pick(&[(30, 2)][..], &[(590, 2), (610, 0)]);
    for &(seconds, ttls) in cases {
        let mut fleet = Fleet::of(Cluster::builder());
        let options = Partitioning::new(2).identity("sick");
        let sick = fleet.service(0);
        let call = join(&mut fleet, &sick, options.clone(), true);
        fleet.until(|| share(&sick) == 2);
        sick.partition_term("/group", 0).unwrap().fail("no database");
        fleet.until(|| call.is_finished());
        fleet.wait(sick.close()).unwrap();
        fleet.run_for(seconds * SECOND);
        let [sick, healthy] = [0, 1].map(|index| fleet.service(index));
        let _healthy = join(&mut fleet, &healthy, Partitioning::new(2), true);
        fleet.until(|| share(&healthy) == 2);
        let _sick = join(&mut fleet, &sick, options, true);
        fleet.expect(about(ttls * Service::TTL), || share(&sick) == 1);
    }
}

/// The oldest member of a group revises the plan. If it has not done so within 2 s, the second
/// oldest does.
#[test]
#[ignore = "slow"]
fn the_second_member_plans_after_2_s() {
    let mut fleet = Fleet::new();
    let [stalled, second] = [0, 1].map(|index| fleet.service(index));
    // The oldest member would write the plan, but its call is not polled after this.
    let mut call = Polled::new(stalled.partitions("/group", 1, |_, term| term.stopping()));
    fleet.until(|| call.poll().is_pending() && share(&stalled) == 1);
    fleet.wait(second.grow_partitions("/group", 2)).unwrap();
    let _second = join(&mut fleet, &second, Partitioning::new(2), true);
    fleet.expect(about(2 * SECOND), || share(&second) == 1);
}

#[test]
#[ignore = "slow"]
fn an_instance_with_a_full_disk_gives_notice_after_2_s_and_returns_after_5_s_with_space() {
    let mut fleet = Fleet::new();
    let terms = Log::new();
    let _call = fleet.lead(&fleet.service(0), "/job", &terms);
    fleet.until(|| terms.len() == 1);
    let node = fleet.nodes[0];
    let set_full = |fleet: &mut Fleet, is_full| {
        fleet.set_full(0, is_full);
        // A member notices a change of its free space only when it writes.
        drop(fleet.service(2).put("/fills-the-disk", vec![0; 100_000]));
        fleet.run(60 * SECOND, |cluster| cluster.status(node).unwrap().disk.is_full == is_full);
    };
    set_full(&mut fleet, true);
    let term = terms.last();
    // The disk must be full for 1.5 s, or have space for 5 s, and is checked every 500 ms.
    fleet.expect(1_500 * MS..=2 * SECOND + 2 * PROMPT, || term.is_stopping());
    fleet.expect(about(5 * SECOND), || !term.is_held());
    set_full(&mut fleet, false);
    fleet.expect(5 * SECOND..=6 * SECOND + PROMPT, || terms.len() == 2);
}

#[test]
#[ignore = "slow"]
fn a_time_is_run_up_to_its_max_delay_and_skipped_after_it() {
    for (late_ms, is_run) in [(2_800, true), (3_100, false)] {
        let mut fleet = Fleet::new();
        let runs = Log::new();
        let options = ("/job", Schedule::every(10 * SECOND).max_delay(3 * SECOND));
        let first = schedule(&mut fleet, 0, options.clone(), &runs);
        fleet.until(|| runs.len() == 1);
        fleet.run_for(SECOND);
        drop(first);
        // The second instance starts `late_ms` after the next due time.
        fleet.run_for(9 * SECOND + late_ms * MS - runs.last().1);
        let _second = schedule(&mut fleet, 0, options, &runs);
        fleet.until(|| runs.len() == 2);
        // If that time is skipped, the second run is a later one, and is punctual.
        assert_eq!(runs.last().1 > 2 * SECOND, is_run, "{:?}", runs.entries());
    }
}

/// With `at_most_once`, a run is recorded in the cluster before it starts. That write may delay the
/// start by a second beyond `max_delay`, so 2 s of delay are the limit here.
#[test]
#[ignore = "slow"]
fn an_outage_during_the_record_extends_the_max_delay_by_a_second() {
    for (stall_ms, is_run) in [(1_800, true), (2_200, false)] {
        let mut fleet = Fleet::new();
        let runs = Log::new();
        let every = Schedule::every(10 * SECOND).at_most_once().max_delay(SECOND);
        let _call = schedule(&mut fleet, 0, ("/job", every), &runs);
        fleet.until(|| runs.len() == 1);
        // The pause begins 20 ms before the next due time, and so delays the write before its run.
        fleet.run_for(10 * SECOND - runs.last().1 - 20 * MS);
        // Both other members are paused, so the write has no quorum, and no election disturbs the
        // test.
        let pause = 20 * MS + stall_ms * MS;
        [1, 2].into_iter().for_each(|index| fleet.cluster.pause(fleet.nodes[index], pause));
        fleet.until(|| runs.len() == 2);
        assert_eq!(runs.last().1 > SECOND, is_run, "{:?}", runs.entries());
    }
}

#[test]
#[ignore = "slow"]
fn schedules_are_shared_among_the_instances() {
    let mut fleet = Fleet::new();
    let runs = Log::new();
    let mut calls = Vec::new();
    for index in 0..3 {
        for path in (0..3).map(|number| format!("/job-{number}")) {
            calls.push(schedule(&mut fleet, index, (&path, Schedule::every(SECOND)), &runs));
        }
        fleet.run_for(PROMPT);
    }
    // Machine 0 has started first, and leads all three schedules until its shortest turn is over.
    let took = fleet.until(|| runs.entries().iter().any(|(index, _)| *index != 0));
    assert!((5 * SECOND..7 * SECOND).contains(&took), "{took:?}");
    fleet.run_for(60 * SECOND);
    let runs = runs.entries();
    assert!(runs.iter().all(|(_, lateness)| *lateness < PROMPT));
    let shares = [0, 1, 2].map(|own| runs.iter().filter(|(index, _)| *index == own).count());
    // Each machine has made over a quarter of the runs, where a third would be an even share.
    assert!(shares.iter().all(|share| *share * 4 > runs.len()), "{shares:?}");
}

/// Each run lasts a whole interval, so a handover would delay the next one. The shortest turn is
/// then a minute.
#[test]
#[ignore = "slow"]
fn a_schedule_that_is_always_behind_moves_after_a_minute() {
    let mut fleet = Fleet::new();
    let machines = Log::new();
    let _calls = [0, 1].map(|index| {
        let service = fleet.service(index);
        let timer = fleet.client(index);
        let machines = machines.clone();
        let call = fleet.spawn(service.schedule("/job", Schedule::every(SECOND), move |_, _| {
            machines.push(index);
            timer.sleep(SECOND)
        }));
        fleet.run_for(PROMPT);
        call
    });
    fleet.expect(59 * SECOND..=62 * SECOND, || !machines.is_empty() && machines.last() == 1);
}

#[test]
#[ignore = "slow"]
fn a_schedule_is_not_handed_to_an_instance_that_is_dead_or_has_other_times() {
    for is_dead in [true, false] {
        let mut fleet = Fleet::new();
        let runs = Log::new();
        let _first = schedule(&mut fleet, 0, ("/job", Schedule::every(SECOND)), &runs);
        // The other instance joins during the 29th run. If it is to be dead, it is cut off three
        // runs before the turn ends at the 32nd.
        fleet.until(|| runs.len() == 28);
        let interval = if is_dead { SECOND } else { 1_001 * MS };
        let _second = schedule(&mut fleet, 1, ("/job", Schedule::every(interval)), &runs);
        fleet.run_for(SECOND);
        if is_dead {
            fleet.isolate(1);
        }
        fleet.run_for(15 * SECOND);
        let runs = runs.entries();
        // 28 runs, and one for each of the 16 s since, with a margin of one.
        assert!(runs.len() > 42, "{runs:?}");
        assert!(runs.iter().all(|(index, lateness)| *index == 0 && *lateness < PROMPT), "{runs:?}");
    }
}

#[test]
#[ignore = "slow"]
fn a_waiter_gives_up_at_its_timeout_and_10_s_later_without_a_quorum() {
    let mut fleet = Fleet::new();
    let service = fleet.service(0);
    let terms = Log::new();
    for lock in [service.lock("/lock"), service.write_lock("/rw"), service.semaphore("/slots", 1)] {
        let holders = terms.len();
        let _holder = hold(&mut fleet, &lock, &terms);
        fleet.until(|| terms.len() > holders);
        let waiter = hold(&mut fleet, &lock.timeout(2 * SECOND), &terms);
        fleet.expect(2 * SECOND..=2 * SECOND + PROMPT, || waiter.is_finished());
        assert!(matches!(waiter.take(), Err(Error::NotAcquired { .. })));
    }
    fleet.isolate(0);
    let waiter = hold(&mut fleet, &service.lock("/free").timeout(2 * SECOND), &terms);
    // These are the lock's timeout and the request timeout.
    fleet.expect(12 * SECOND..=13 * SECOND, || waiter.is_finished());
    assert_eq!(waiter.take(), Err(RequestError::TimedOut.into()));
}

#[test]
#[ignore = "slow"]
fn a_waiter_is_woken_by_a_deletion_or_else_by_its_own_check() {
    for is_hidden in [false, true] {
        let mut fleet = Fleet::new();
        let [first, second] = [0, 1].map(|index| fleet.service(index));
        let locks = |service: &Service| {
            [service.lock("/lock"), service.write_lock("/rw"), service.semaphore("/slots", 1)]
        };
        for (held, awaited) in locks(&first).into_iter().zip(locks(&second)) {
            let terms = Log::new();
            let holder = hold(&mut fleet, &held, &terms);
            fleet.until(|| terms.len() == 1);
            let _waiter = hold(&mut fleet, &awaited, &terms);
            fleet.run_for(PROMPT);
            let path = terms.last().fence().path;
            // A deletion is *hidden* if the waiter may not read the znode, so that its watch
            // reports nothing. This ACL lacks the right to read.
            if is_hidden {
                let acl = Acl::new([Grant { principal: Principal::World, rights: Rights::ADMIN }]);
                let hide = Op::SetAcl { path: path.clone(), acl: acl.unwrap(), version: None };
                let both = crate::base::op::Txn::all([hide, Op::Delete { path, version: None }]);
                fleet.wait(first.txn(both)).unwrap();
            }
            drop(holder);
            // A waiter checks for a hidden deletion every 5 s.
            let limit = if is_hidden { 5 * SECOND + PROMPT } else { PROMPT };
            fleet.expect(Duration::ZERO..=limit, || terms.len() == 2);
        }
    }
}

/// The callers ahead of the waiter are never polled again, so the queue does not move by itself.
#[test]
#[ignore = "slow"]
fn a_waiter_for_a_permit_follows_a_raised_limit_and_the_queue_from_any_distance() {
    // The number of callers ahead of the waiter, and whether the limit is raised. If it is not, the
    // holder and those callers leave.
    for (ahead, raises) in [(1, true), (20, true), (20, false)] {
        let mut fleet = Fleet::new();
        let [stalled, own] = [0, 1].map(|index| fleet.service(index));
        let terms = Log::new();
        let holder = hold(&mut fleet, &stalled.semaphore("/slots", 1), &terms);
        fleet.until(|| terms.len() == 1);
        let queue = |_| stalled.semaphore("/slots", 1).run(|_| pending::<()>());
        let mut others: Vec<_> = (0..ahead).map(queue).map(Polled::new).collect();
        // The others are polled just long enough to join the queue.
        let end = fleet.cluster.now() + PROMPT;
        fleet.run(SECOND, |cluster| {
            others.iter_mut().all(|other| other.poll().is_pending()) && cluster.now() >= end
        });
        let _waiter = hold(&mut fleet, &own.semaphore("/slots", 1), &terms);
        fleet.run_for(2 * PROMPT);
        if raises {
            fleet.wait(stalled.set_semaphore_limit("/slots", ahead + 1)).unwrap();
            fleet.run_for(2 * SECOND);
            assert_eq!(terms.len(), 1, "the limit covers only the others");
            fleet.wait(stalled.set_semaphore_limit("/slots", ahead + 2)).unwrap();
        } else {
            drop((holder, others));
        }
        fleet.expect(about(Duration::ZERO), || terms.len() == 2);
    }
}

#[test]
#[ignore = "slow"]
fn a_distant_waiter_looks_for_a_raised_limit_once_a_second() {
    let mut fleet = Fleet::new();
    let [stalled, own] = [0, 1].map(|index| fleet.service(index));
    let terms = Log::new();
    let _holder = hold(&mut fleet, &stalled.semaphore("/slots", 1), &terms);
    fleet.until(|| terms.len() == 1);
    let queue = |_| stalled.semaphore("/slots", 1).run(|_| pending::<()>());
    let mut others: Vec<_> = (0..20).map(queue).map(Polled::new).collect();
    // The 20 others are polled just long enough to join the queue, which makes the waiter distant.
    let end = fleet.cluster.now() + PROMPT;
    fleet.run(SECOND, |cluster| {
        others.iter_mut().all(|other| other.poll().is_pending()) && cluster.now() >= end
    });
    let _waiter = hold(&mut fleet, &own.semaphore("/slots", 1), &terms);
    fleet.run_for(200 * MS);
    // This limit covers all callers. It is raised 200 ms into the waiter's interval of a second.
    fleet.wait(stalled.set_semaphore_limit("/slots", 30)).unwrap();
    fleet.expect(about(800 * MS), || terms.len() == 2);
}

#[test]
#[ignore = "slow"]
fn a_shutdown_does_not_drop_the_job_of_a_lock_with_the_job_around_it() {
    // Whether the outer job is a leader's rather than a partition's, and whether its lock is from
    // the service that closes.
    for (is_leader, is_own_lock) in [(true, true), (true, false), (false, true)] {
        let mut fleet = Fleet::new();
        let service = fleet.service(0);
        let locks = if is_own_lock { service.clone() } else { fleet.service(0) };
        let steps = Log::new();
        let logged = steps.clone();
        let job = move |term: Term| async move {
            logged.push("started");
            if !is_leader {
                term.stopping().await;
                locks.sleep(4 * SECOND).await.unwrap();
            }
            let pay = async |_| {
                logged.push("charged");
                locks.sleep(3 * SECOND).await.unwrap();
                logged.push("recorded");
            };
            let _ = locks.with_lock("/payment", pay).await;
            pending::<()>().await;
        };
        let call = if is_leader {
            fleet.spawn(service.lead_with("/job", "", job))
        } else {
            fleet.spawn(service.partitions("/job", 1, |_, term| job(term)))
        };
        fleet.until(|| steps.len() == 1 + usize::from(is_leader));
        drop(service.close());
        // The leader ends with its payment. The partition's job begins one 4 s into its notice.
        fleet.expect(about(if is_leader { 3 * SECOND } else { 7 * SECOND }), || call.is_finished());
        assert_eq!(steps.entries(), ["started", "charged", "recorded"]);
    }
}

/// At the end of its turn, the leader of a schedule asks the next instance for its times before it
/// hands over. Waiting for an instance that does not answer must not cost a run.
#[test]
#[ignore = "slow"]
fn the_search_for_a_successor_skips_no_time() {
    for (interval, max_delay) in [(SECOND, Duration::ZERO), (300 * MS, 20 * MS)] {
        let mut fleet = Fleet::new();
        let runs = Log::new();
        let options = ("/job", Schedule::every(interval).max_delay(max_delay));
        let _first = schedule(&mut fleet, 0, options.clone(), &runs);
        fleet.until(|| runs.len() == 1);
        let _second = schedule(&mut fleet, 1, options, &runs);
        // The turn ends after 32 runs.
        fleet.until(|| runs.len() == 29);
        fleet.isolate(1);
        // The next 30 runs span the end of the turn. A skipped time would make them take longer.
        fleet.expect(about(30 * interval), || runs.len() == 59);
    }
}
