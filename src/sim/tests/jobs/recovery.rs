//! Jobs that are kept from running, and either resume or say why
//! (docs/design/recipes.md, "Failed requests").

use std::{future::ready, sync::atomic::Ordering};

use testkit::log::LogCapture;

use super::*;
use crate::base::{config::ConfigBuilder, release::Release};
use crate::{
    base::{
        config::Limits,
        op::{Acl, Filter, Grant, List, Principal, Quota, Rights},
        path::Path,
    },
    service::{FailureCause, Partitioning, Schedule},
};

/// Returns one log for all three machines.
fn capture_log(fleet: &Fleet) -> LogCapture {
    let log = LogCapture::default();
    for index in 0..fleet.nodes.len() {
        fleet.client(index).shared().set_logger(log.logger());
    }
    log
}

/// Returns the number of lines that contain all of `texts`.
fn count_lines(log: &LogCapture, texts: &[&str]) -> usize {
    log.text().lines().filter(|line| texts.iter().all(|text| line.contains(text))).count()
}

fn lose_quorum(fleet: &mut Fleet) {
    fleet.isolate(0);
    fleet.isolate(1);
}

/// Sets or removes the quota of `/app`.
fn set_quota(fleet: &mut Fleet, quota: Option<Quota>) {
    fleet.wait(fleet.client(2).set_quota(&"/app".parse().unwrap(), quota)).unwrap();
}

/// Spawns a schedule that is due every second. Its job only logs the due time.
fn schedule(
    fleet: &mut Fleet,
    service: &Service,
    runs: &Log<std::time::SystemTime>,
) -> Task<Result<(), Error>> {
    let runs = runs.clone();
    fleet.spawn(service.schedule("/app/job", Schedule::every(SECOND), move |due, _| {
        runs.push(due);
        ready(())
    }))
}

#[test]
#[ignore = "slow"]
fn a_blocked_run_that_times_out_without_a_quorum_gives_up_its_claim() {
    for is_remote in [false, true] {
        let mut fleet = Fleet::of(Cluster::builder().outside(is_remote));
        let failures = Log::new();
        let service = Service::with_ttl(fleet.client(0), 3 * SECOND)
            .with_failure_policy(failures.policy().run_timeout(SECOND));
        let terms = Log::new();
        let started = terms.clone();
        let blocked = service.schedule("/app/job", Schedule::every(SECOND), move |_, term| {
            started.push(term);
            pending::<()>()
        });
        let mut blocked = Polled::new(blocked);
        fleet.until(|| blocked.poll().is_pending() && terms.len() == 1);
        let runs = Log::new();
        let other = fleet.service(1);
        let _next = schedule(&mut fleet, &other, &runs);
        fleet.run_for(SECOND / 2);
        lose_quorum(&mut fleet);
        fleet.run_for(4 * SECOND);
        assert_eq!(failures.last().cause, FailureCause::TimedOut);
        fleet.cluster.heal();
        fleet.expect(Duration::ZERO..=10 * SECOND, || !runs.is_empty());
    }
}

#[test]
#[ignore = "slow"]
fn only_calls_with_a_policy_outlast_a_full_quota() {
    let nodes = Quota { nodes_hard: Some(1), ..Quota::default() };
    let bytes = Quota { bytes_hard: Some(1), ..Quota::default() };
    for (quota, has_policy) in [(nodes, true), (bytes, true), (nodes, false)] {
        let mut fleet = Fleet::of(Cluster::builder());
        let log = capture_log(&fleet);
        let plain = fleet.service(0);
        let supervised = plain.with_failure_policy(Log::new().policy());
        let service = if has_policy { &supervised } else { &plain };
        // This znode and its data fill either quota.
        fleet.wait(plain.put("/app", "data")).unwrap();
        set_quota(&mut fleet, Some(quota));
        let runs = Log::new();
        let terms = Log::new();
        let [lead, own] = [terms.clone(), terms.clone()].map(|terms| {
            move |term| {
                terms.push(term);
                pending::<()>()
            }
        });
        let calls = [
            schedule(&mut fleet, service, &runs),
            fleet.spawn(service.lead_with("/app/leader", "address", lead)),
            fleet.spawn(service.partitions("/app/group", 1, move |_, term| own(term))),
        ];
        // A lock fails even under a policy. Its claim has data, so that the quota on bytes refuses
        // it too.
        let lock = supervised.lock("/app/lock").data("holder").run(|_| ready(()));
        assert!(fleet.wait(lock).unwrap_err().to_string().contains("quota exceeded"));
        fleet.run_for(3 * SECOND);
        if !has_policy {
            for call in calls {
                assert!(call.take().unwrap_err().to_string().contains("quota exceeded"));
            }
            continue;
        }
        for path in ["path=/app/job", "path=/app/leader", "path=/app/group"] {
            assert_eq!(count_lines(&log, &[path, "quota exceeded"]), 1, "{}", log.text());
        }
        set_quota(&mut fleet, None);
        fleet.expect(Duration::ZERO..=5 * SECOND, || !runs.is_empty() && terms.len() == 2);
        assert!(calls.iter().all(|call| !call.is_finished()));
    }
}

#[test]
fn a_run_whose_record_is_refused_by_a_quota_is_not_repeated() {
    let mut fleet = Fleet::of(Cluster::builder());
    let log = capture_log(&fleet);
    let service = fleet.service(0).with_failure_policy(Log::new().policy());
    let runs = Log::new();
    let started = runs.clone();
    let timer = fleet.client(0);
    // The schedule's progress lists the next 16 times. Setting this flag
    // raises their number, so the progress grows, and the quota refuses its write.
    let is_frequent = Arc::new(Mutex::new(false));
    let frequent = Arc::clone(&is_frequent);
    let times = Schedule::new(move |after| {
        // The simulation starts at the Unix time 1,700,000,000 s. Until the flag is set, the times
        // after the tenth second of the simulation are 400 days apart. The progress lists only one
        // time that is over a year ahead.
        let is_listed = *frequent.lock() || after < std::time::UNIX_EPOCH + 1_700_000_010 * SECOND;
        after + if is_listed { 2 * SECOND } else { 400 * 86_400 * SECOND }
    });
    let call = fleet.spawn(service.schedule("/app/job", times, move |due, _| {
        started.push(due);
        timer.sleep(SECOND)
    }));
    fleet.until(|| runs.len() == 1);
    set_quota(&mut fleet, Some(Quota { bytes_hard: Some(1), ..Quota::default() }));
    *is_frequent.lock() = true;
    fleet.run_for(5 * SECOND);
    assert_eq!(count_lines(&log, &["path=/app/job", "quota exceeded"]), 1, "{}", log.text());
    set_quota(&mut fleet, None);
    fleet.until(|| runs.len() >= 3);
    assert!(runs.entries().is_sorted_by(|one, next| one < next), "{:?}", runs.entries());
    assert!(!call.is_finished());
}

#[test]
#[ignore = "slow"]
fn a_schedule_that_may_not_delete_its_claim_ends_as_a_leader_does() {
    // Under later rules, a session may always delete its claim.
    let old_rules = |config: ConfigBuilder| config.release(Release::V0_9);
    let mut fleet = Fleet::of(Cluster::builder().nodes(1).config(old_rules));
    let remote = super::fixtures::add_remote_client(&mut fleet);
    let log = capture_log(&fleet);
    fleet.wait(fleet.service(0).put("/app", "")).unwrap();
    let rights = Rights::READ | Rights::WRITE | Rights::CREATE;
    let acl = Acl::new([Grant { principal: Principal::World, rights }]).unwrap();
    fleet.wait(fleet.client(0).set_acl(&"/app".parse().unwrap(), acl, None)).unwrap();
    let runs = Log::new();
    let calls = [0, remote].map(|index| {
        let service = fleet.service(index).with_failure_policy(Log::new().policy());
        schedule(&mut fleet, &service, &runs)
    });
    // The first handover, which comes after 32 runs, needs the deletion.
    fleet.expect(31 * SECOND..=33 * SECOND, || calls.iter().any(Task::is_finished));
    let ended = calls.iter().find(|call| call.is_finished()).unwrap().take();
    assert!(matches!(ended, Err(Error::NotReleased(_))), "{ended:?}");
    assert_eq!(count_lines(&log, &["path=/app/job", "permission denied"]), 1, "{}", log.text());
}

#[test]
#[ignore = "slow"]
fn a_member_that_may_no_longer_read_its_plan_warns_and_resumes_with_the_permission() {
    let mut fleet = Fleet::of(Cluster::builder());
    let log = capture_log(&fleet);
    let terms = Log::new();
    let join = |fleet: &mut Fleet, index| {
        let terms = terms.clone();
        fleet.spawn(fleet.service(index).partitions("/group", 1, move |_, term| {
            terms.push(term);
            pending::<()>()
        }))
    };
    let set_rights = |fleet: &mut Fleet, rights| {
        let acl = Acl::new([Grant { principal: Principal::World, rights }]).unwrap();
        fleet.wait(fleet.client(2).set_acl(&"/group/plan".parse().unwrap(), acl, None)).unwrap();
    };
    let owner = join(&mut fleet, 0);
    fleet.until(|| terms.len() == 1);
    let _successor = join(&mut fleet, 1);
    fleet.run_for(SECOND);
    set_rights(&mut fleet, Rights::ADMIN);
    // The *plan* assigns the partitions to the members of the group. Each of the two members checks
    // it every 10 s, and warns.
    fleet.run_for(10 * SECOND);
    assert_eq!(count_lines(&log, &["path=/group", "permission denied"]), 2, "{}", log.text());
    assert!(terms.last().is_held());
    set_rights(&mut fleet, Rights::ALL);
    drop(owner);
    fleet.expect(Duration::ZERO..=SECOND, || terms.len() == 2);
}

#[test]
#[ignore = "slow"]
fn a_call_warns_once_a_minute_while_it_waits_for_the_cluster_and_never_for_a_holder() {
    let mut fleet = Fleet::of(Cluster::builder());
    let log = capture_log(&fleet);
    let terms = Log::new();
    let _holder = fleet.lead(&fleet.service(0), "/held", &terms);
    fleet.until(|| terms.len() == 1);
    let service = fleet.service(1);
    let _waiters = [(); 3].map(|()| fleet.lead(&service, "/held", &terms));
    fleet.run_for(15 * SECOND);
    assert_eq!(count_lines(&log, &["cannot run"]), 0, "{}", log.text());

    let log = LogCapture::default();
    fleet.client(1).shared().set_logger(log.logger());
    lose_quorum(&mut fleet);
    let _lock = fleet.spawn(service.with_lock("/free", |_| ready(())));
    let warnings = |path| count_lines(&log, &["cannot run", path]);
    fleet.run_for(9 * SECOND);
    assert_eq!([warnings("path=/free"), warnings("path=/held")], [0, 0]);
    fleet.run_for(2 * SECOND);
    assert_eq!(warnings("path=/free"), 1);
    fleet.run_for(58 * SECOND);
    // At 69 s, the lock has warned only at 10 s, and is due again at 70 s. The three waiters have
    // warned once together, after their lease had run out.
    assert_eq!([warnings("path=/free"), warnings("path=/held")], [1, 1]);
    assert_eq!(count_lines(&log, &["path=/held", "not being renewed"]), 1, "{}", log.text());
    fleet.run_for(3 * SECOND);
    assert_eq!(warnings("path=/free"), 2);
}

#[test]
fn a_member_that_may_no_longer_read_the_number_of_partitions_warns() {
    let mut fleet = Fleet::of(Cluster::builder());
    let log = capture_log(&fleet);
    let _call = fleet.spawn(fleet.service(0).partitions("/group", 1, |_, _| pending::<()>()));
    fleet.run_for(SECOND);
    let acl = Acl::new([Grant { principal: Principal::World, rights: Rights::ADMIN }]).unwrap();
    // The data of `/group/owners` has the number of partitions.
    fleet.wait(fleet.client(2).set_acl(&"/group/owners".parse().unwrap(), acl, None)).unwrap();
    fleet.run_for(10 * SECOND);
    assert_eq!(count_lines(&log, &["path=/group", "permission denied"]), 1, "{}", log.text());
}

#[test]
fn a_waiter_that_has_lost_its_place_and_cannot_join_again_warns() {
    let mut fleet = Fleet::of(Cluster::builder());
    let log = capture_log(&fleet);
    let _holder = fleet.spawn(fleet.service(0).with_lock("/lock", |_| pending::<()>()));
    fleet.run_for(PROMPT);
    let _waiter = fleet.spawn(fleet.service(1).with_lock("/lock", |_| ready(())));
    fleet.run_for(PROMPT);
    fleet.client(1).shared().test_hooks.is_disk_full.store(true, Ordering::Relaxed);
    let lock = Path::new("/lock").unwrap();
    let view = fleet.cluster.view(fleet.nodes[2]).unwrap();
    let places = view.list(&List::of(lock.clone())).unwrap().children;
    // The waiter's znode has the sequence number 1.
    let last = places.iter().find(|place| place.name.ends_with('1')).unwrap();
    fleet.wait(fleet.client(2).delete(&lock.join(&last.name).unwrap(), None)).unwrap();
    fleet.expect(9 * SECOND..=11 * SECOND, || count_lines(&log, &["path=/lock", "disk"]) == 1);
}

#[test]
#[ignore = "slow"]
fn a_call_that_is_not_polled_when_its_turn_comes_warns() {
    let mut fleet = Fleet::of(Cluster::builder());
    let log = capture_log(&fleet);
    let join = |fleet: &mut Fleet, index| {
        let service = fleet.service(index);
        // The only partition goes to the oldest instance, so the instances queue for it too.
        let oldest = Partitioning::new(1).strategy(|_| vec![0]);
        let every_second = Schedule::every(SECOND);
        let calls = [
            fleet.spawn(service.lead("/leader", |_| pending::<()>())),
            fleet.spawn(service.with_lock("/lock", |_| pending::<()>())),
            fleet.spawn(service.semaphore("/permits", 1).run(|_| pending::<()>())),
            fleet.spawn(service.schedule("/report", every_second, |_, _| pending::<()>())),
            fleet.spawn(service.partitions("/group", oldest, |_, _| pending::<()>())),
        ];
        fleet.run_for(SECOND);
        calls
    };
    let holders = join(&mut fleet, 0);
    let _forgotten = join(&mut fleet, 1);
    // The calls so far are not polled again. Those of machine 1 are next in every queue.
    fleet.executor.stall_all();
    let _polled = join(&mut fleet, 2);
    drop(holders);
    fleet.run_for(9 * SECOND);
    assert_eq!(count_lines(&log, &["cannot run"]), 0, "{}", log.text());
    fleet.run_for(4 * SECOND);
    for path in ["path=/leader", "path=/lock", "path=/permits", "path=/report", "path=/group"] {
        assert_eq!(count_lines(&log, &[path, "not being polled"]), 1, "{}", log.text());
    }
}

#[test]
#[ignore = "slow"]
fn at_the_limit_on_watches_a_follower_fails_and_jobs_name_that_cause_and_resume() {
    for is_remote in [false, true] {
        let limits = Limits { watches_max: 8, ..Limits::default() };
        let builder = Cluster::builder().config(move |config| config.limits(limits.clone()));
        let mut fleet = Fleet::of(builder.outside(is_remote));
        let log = capture_log(&fleet);
        let holder =
            fleet.spawn(fleet.service(1).semaphore("/permits", 1).run(|_| pending::<()>()));
        fleet.run_for(PROMPT);
        let mut watchers = Vec::new();
        for node in fleet.nodes.clone() {
            let member = fleet.cluster.client(node).unwrap();
            while let Ok(watcher) = fleet.wait(member.watch(Filter::Node(Path::root()), None)) {
                watchers.push(watcher);
            }
        }
        let service = fleet.service(0);
        let waiter = fleet.spawn(service.semaphore("/permits", 1).run(|_| ready(())));
        fleet.run_for(11 * SECOND);
        assert_eq!(count_lines(&log, &["path=/permits", "watches"]), 1, "{}", log.text());

        let refused = fleet.wait(service.follow("/value")).unwrap_err();
        assert!(refused.to_string().contains("watches"), "{refused}");
        let leader = fleet.spawn(service.lead("/leader", |_| ready(())));
        fleet.run_for(SECOND);
        drop((watchers, holder));
        fleet.expect(Duration::ZERO..=SECOND, || waiter.is_finished() && leader.is_finished());
        assert_eq!([waiter.take(), leader.take()], [Ok(()), Ok(())]);
    }
}

#[test]
#[ignore = "slow"]
fn a_run_that_outlasts_an_orderly_shutdown_uses_up_no_attempt() {
    for drops_call in [false, true] {
        let mut fleet = Fleet::of(Cluster::builder());
        let failures = Log::new();
        let runs = Log::new();
        for attempts in 1..=3 {
            let service = fleet.service(0).with_failure_policy(failures.policy().run_attempts(1));
            let started = runs.clone();
            let call =
                fleet.spawn(service.schedule("/job", Schedule::every(SECOND), move |due, _| {
                    started.push(due);
                    pending::<()>()
                }));
            fleet.until(|| runs.len() == attempts);
            // An application that selects between a shutdown signal and the call drops the call
            // before it closes the service.
            let _kept = (!drops_call).then_some(call);
            fleet.wait(service.close()).unwrap();
        }
        // The same due time has run three times, although the policy allows only one attempt.
        assert_eq!(runs.entries(), [runs.last(); 3]);
        assert_eq!(failures.entries(), []);
    }
}

/// Builds a cluster with a fast takeover, whose third machine is `round_trip` from the others.
fn with_distant_machine(round_trip: Duration) -> Fleet {
    let builder = Cluster::builder().config(|config| config.fast_takeover(SECOND / 2));
    let mut fleet =
        Fleet::of(builder.round_trips(move |_, other| if other == 2 { round_trip } else { MS }));
    // `Fleet::of` has moved the leader to the end. This restores the order that `round_trips` has
    // used, so that index 2 is the distant machine.
    fleet.nodes = fleet.cluster.nodes();
    // The Raft leader must not be the distant machine.
    fleet.wait(fleet.client(0).transfer_leader(fleet.nodes[0])).unwrap();
    fleet
}

#[test]
#[ignore = "slow"]
fn an_instance_that_is_too_distant_for_its_ttl_falls_back_to_a_longer_one() {
    for round_trip in [300 * MS, 500 * MS] {
        let mut fleet = with_distant_machine(round_trip);
        let log = capture_log(&fleet);
        let distant = fleet.service(2);
        let terms = Log::new();
        let runs = Log::new();
        let started = terms.clone();
        let _calls = [
            fleet.lead(&distant, "/leader", &terms),
            schedule(&mut fleet, &distant, &runs),
            fleet.spawn(distant.partitions("/group", 1, move |_, term| {
                started.push(term);
                pending::<()>()
            })),
        ];
        // The instance falls back within this time. After that, its two terms must last, and its
        // schedule must go on.
        fleet.run_for(25 * SECOND);
        let before = [terms.len(), runs.len()];
        fleet.run_for(10 * SECOND);
        let held: Vec<Term> = terms.entries().into_iter().filter(Term::is_held).collect();
        assert_eq!((held.len(), terms.len()), (2, before[0]), "{}", log.text());
        // The longer TTL depends on the measured time of a write, so only its range is known.
        assert!(held.iter().all(|term| (2 * SECOND..=6 * SECOND).contains(&term.ttl())));
        assert!(runs.len() >= before[1] + 2, "the schedule has stopped");
        assert!(count_lines(&log, &["falls back to a longer TTL", "ttl=500ms"]) == 1);
    }
}

#[test]
#[ignore = "slow"]
fn an_instance_returns_to_its_short_ttl_without_an_interruption_once_writes_are_fast() {
    let mut fleet = with_distant_machine(300 * MS);
    let terms = Log::new();
    let _call = fleet.lead(&fleet.service(2), "/leader", &terms);
    fleet.run_for(15 * SECOND);
    let term = terms.last();
    assert!(term.is_held() && term.ttl() == 2 * SECOND);
    // The service times one write a minute, and this probe finds the link as slow as before.
    fleet.run_for(60 * SECOND);
    assert_eq!(term.ttl(), 2 * SECOND);
    let log = capture_log(&fleet);
    fleet.cluster.network.links.clear_latencies();
    fleet.expect(Duration::ZERO..=60 * SECOND, || term.ttl() == SECOND / 2);
    // The long variant also covers the time of another probe.
    fleet.run_for(testkit::length::pick(3, 63) * SECOND);
    assert!(term.is_held());
    assert_eq!(count_lines(&log, &["writes are fast again"]), 1);
}
