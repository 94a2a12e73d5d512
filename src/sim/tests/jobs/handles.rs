//! The behavior of guards, candidates and errors of jobs, beyond the rules for all jobs that
//! the module `table` checks, and the removal of a registration.

use std::iter::zip;

use bytes::Bytes;
use futures_util::FutureExt;
use testkit::log::LogCapture;

use super::*;
use crate::{
    base::{
        op::{Acl, Grant, List, Principal, Rights},
        path::Path,
        release::Release,
    },
    client::LeaseState,
    core::request::Consistency,
    service::{
        Candidate, HeldLock, Schedule,
        operating::{Eviction, SessionRecord, drain_marker, evict},
    },
};

/// Runs `test` on members, and then on remote clients (`outside`). Commits take 2 ms, so that a
/// read can overtake a release.
fn on_each_client(test: impl Fn(&mut Fleet)) {
    for is_remote in [false, true] {
        println!("remote: {is_remote}");
        let builder = Cluster::builder().disk_thread(true).commit_latency(2 * MS);
        test(&mut Fleet::of(builder.outside(is_remote)));
    }
}

impl Fleet {
    #[track_caller]
    fn acquire(&mut self, lock: &Lock) -> HeldLock {
        self.wait(lock.acquire()).unwrap()
    }

    /// Joins the election at `/leader`.
    #[track_caller]
    fn join(&mut self, service: &Service, value: &'static str) -> Candidate {
        self.wait(service.join_election("/leader", value)).unwrap()
    }

    /// Returns the number of children of `path`, as the member of the first machine has them now.
    fn count_children(&self, path: &str) -> usize {
        let view = self.cluster.view(self.nodes[0]).unwrap();
        view.list(&List::of(path.parse().unwrap())).unwrap().children.len()
    }

    /// Returns the number of writes that the host of a machine has submitted.
    fn count_writes(&self, index: usize) -> u64 {
        self.client(index).shared().test_hooks.submitted.lock().writes
    }

    /// Replaces the ACL of `path` with one that grants `rights` to everyone.
    fn grant_only(&mut self, path: &str, rights: Rights) {
        let acl = Acl::new([Grant { principal: Principal::World, rights }]).unwrap();
        let client = self.client(self.nodes.len() - 1);
        self.wait(client.set_acl(&path.parse().unwrap(), acl, None)).unwrap();
    }
}

/// Returns pairs of locks that exclude each other.
fn rivals(holder: &Service, rival: &Service) -> [[Lock; 2]; 5] {
    [
        [holder.lock("/lock"), rival.lock("/lock")],
        [holder.try_lock("/try"), rival.try_lock("/try")],
        [holder.write_lock("/write"), rival.read_lock("/write")],
        [holder.read_lock("/read"), rival.write_lock("/read")],
        [holder.permits("/permits", 3, 2), rival.permits("/permits", 3, 2)],
    ]
}

#[test]
fn handles_can_be_shared_between_threads() {
    fn assert_shareable<T: Send + Sync + 'static>() {}
    assert_shareable::<HeldLock>();
    assert_shareable::<Candidate>();
}

#[test]
fn every_kind_of_lock_has_a_guard_that_is_released_after_its_writes() {
    on_each_client(|fleet| {
        let other = fleet.service(1);
        for [lock, rival] in rivals(&fleet.service(0), &other) {
            let rival = rival.timeout(Duration::ZERO);
            let held = fleet.acquire(&lock);
            let term = held.term().clone();
            let refused = fleet.wait(rival.acquire());
            assert!(matches!(refused, Err(Error::NotAcquired { .. })), "{refused:?}");

            let value = Bytes::from(format!("{lock:?}"));
            let mut written = term.put("/value", value.clone());
            assert_eq!(fleet.wait(held.release()), Ok(()));
            assert_eq!(written.try_take(), Some(Ok(())));
            assert!(fleet.acquire(&rival).term().token() > term.token());
            let late = fleet.wait(term.put("/value", "late"));
            assert!(matches!(late, Err(Error::TermLost { .. })), "{late:?}");
            assert_eq!(fleet.wait(other.get("/value")), Ok(Some(value)));
        }
    });
}

#[test]
#[ignore = "slow"]
fn a_lock_is_free_for_its_service_as_soon_as_a_guard_or_its_wait_is_dropped() {
    on_each_client(|fleet| {
        let service = fleet.service(0);
        for [lock, again] in rivals(&service, &service) {
            // Without a wait, each acquisition fails unless the previous guard or waiter has made
            // way.
            let again = again.timeout(Duration::ZERO);
            drop(fleet.acquire(&lock));
            drop(fleet.acquire(&again).release());
            let held = fleet.acquire(&lock.clone().timeout(Duration::ZERO));
            let waiter = fleet.spawn(again.clone().timeout(60 * SECOND).acquire());
            fleet.run_for(PROMPT);
            assert!(!waiter.is_finished());
            drop(waiter);
            drop(held);
            drop(fleet.acquire(&again));
        }
    });
}

#[test]
#[ignore = "slow"]
fn an_uncontended_guard_needs_as_many_writes_as_with_lock() {
    on_each_client(|fleet| {
        let service = fleet.service(0);
        // These open the session, create the parent, and write the report of the session, none of
        // which must be counted.
        let _kept = fleet.acquire(&service.lock("/kept"));
        fleet.wait(service.with_lock("/lock", async |_| ())).unwrap();
        fleet.run_for(2 * SECOND);

        let mut count = |hold: &dyn Fn(&mut Fleet)| {
            let before = fleet.count_writes(0);
            hold(fleet);
            fleet.run_for(SECOND);
            fleet.count_writes(0) - before
        };
        let closure = count(&|fleet| fleet.wait(service.with_lock("/lock", async |_| ())).unwrap());
        let released = count(&|fleet| {
            let held = fleet.acquire(&service.lock("/lock"));
            fleet.wait(held.release()).unwrap();
        });
        let dropped = count(&|fleet| drop(fleet.acquire(&service.lock("/lock"))));
        // One write creates the claim, and one deletes it.
        assert_eq!([closure, released, dropped], [2, 2, 2]);
    });
}

#[test]
#[ignore = "slow"]
fn a_guard_that_outlasts_a_shutdown_keeps_its_lock_until_the_promised_deadline() {
    on_each_client(|fleet| {
        let service = fleet.service(0);
        let held = fleet.acquire(&service.lock("/lock"));
        let next = fleet.spawn(fleet.service(1).lock("/lock").acquire());
        let closed = fleet.spawn(service.close());
        let mut promised = Duration::ZERO;
        fleet.until(|| {
            if let LeaseState::Held { until } = held.term().state() {
                promised = until;
            }
            next.is_finished()
        });
        assert!(service.now() >= promised, "{:?} early", promised.saturating_sub(service.now()));
        assert!(closed.is_finished() && next.take().is_ok());
        assert_eq!(fleet.wait(held.release()), Err(Error::LockLost));
    });
}

#[test]
fn a_guard_reports_a_gap_in_its_lease_and_keeps_its_claim_until_it_is_released() {
    on_each_client(|fleet| {
        let service = Service::with_ttl(fleet.client(0), TTL);
        let held = fleet.acquire(&service.lock("/lock"));
        // An outage of the whole cluster expires no session.
        for index in 0..3 {
            fleet.isolate(index);
        }
        // The lease runs out, and is renewed after the outage. The guard must remember the gap.
        fleet.wait(held.term().stopping());
        fleet.cluster.heal();
        fleet.until(|| held.term().is_held());
        let next = fleet.spawn(fleet.service(1).lock("/lock").acquire());
        fleet.run_for(2 * SECOND);
        assert!(!next.is_finished());
        assert_eq!(fleet.wait(held.release()), Err(Error::LockLost));
        fleet.expect(Duration::ZERO..=PROMPT, || next.is_finished());
    });
}

#[test]
fn a_drain_moves_a_candidate_and_the_guards_within_a_job_but_no_other_guard() {
    on_each_client(|fleet| {
        let service = fleet.service(0);
        service.set_name("drained").unwrap();
        let operator = fleet.service(1);
        let held = fleet.acquire(&service.lock("/lock"));
        let inner_terms = Log::new();
        let started = inner_terms.clone();
        let lock = service.lock("/inner");
        let _job = fleet.spawn(service.lead_with("/job", "", async move |_| {
            let inner = lock.acquire().await.unwrap();
            started.push(inner.term().clone());
            pending::<()>().await;
        }));
        fleet.until(|| inner_terms.len() == 1);
        let first = fleet.join(&service, "first");
        let second = fleet.join(&operator, "second");

        let marker = drain_marker("drained").unwrap();
        fleet.wait(operator.put(&marker, "")).unwrap();
        fleet.expect(Duration::ZERO..=PROMPT, || second.is_leader());
        // The candidate has stepped down, and the guard within the job has notice. The guard
        // outside any job is left alone.
        assert!(!first.is_leader() && !held.term().is_stopping());
        assert!(inner_terms.last().is_stopping() && inner_terms.last().is_held());
        let late = fleet.wait(service.join_election("/vacant", "")).unwrap();
        assert!(!late.is_leader());

        fleet.wait(second.resign()).unwrap();
        fleet.wait(operator.delete(&marker)).unwrap();
        fleet.expect(Duration::ZERO..=PROMPT, || first.is_leader() && late.is_leader());
        assert_eq!(fleet.wait(held.release()), Ok(()));
    });
}

/// The leader's job never calls `is_stopping` or `stopping`, so it gets no notice of its own at a
/// shutdown. Only the guard within it can delay its end.
#[test]
fn a_guard_stays_within_a_job_after_the_lock_under_which_it_was_acquired() {
    for is_drain in [false, true] {
        let mut fleet = Fleet::of(Cluster::builder());
        let service = fleet.service(0);
        service.set_name("drained").unwrap();
        let leaders = Log::new();
        let guards = Log::new();
        let own = service.clone();
        let started = leaders.clone();
        let acquired = guards.clone();
        let _call = fleet.spawn(service.lead_with("/job", "", async move |term| {
            started.push(term);
            let item = own.with_lock("/list", |_| own.lock("/item").acquire()).await;
            let item = item.unwrap().unwrap();
            acquired.push(item.term().clone());
            // The job keeps the guard for a second after the lock `/list` has ended.
            own.sleep(SECOND).await.unwrap();
            drop(item);
            pending::<()>().await;
        }));
        fleet.until(|| guards.len() == 1);
        if is_drain {
            let marker = drain_marker("drained").unwrap();
            fleet.wait(fleet.service(1).put(&marker, "")).unwrap();
            fleet.expect(Duration::ZERO..=PROMPT, || guards.last().is_stopping());
            assert!(guards.last().is_held());
        } else {
            // A shutdown would end this leader at once, but waits for the guard within it.
            drop(service.close());
            fleet.expect(about(SECOND), || !leaders.last().is_held());
        }
    }
}

#[test]
fn a_shutdown_gives_a_guard_a_long_notice_only_while_its_run_lasts() {
    let mut fleet = Fleet::of(Cluster::builder());
    let service = fleet.service(0);
    let guards = Arc::new(Mutex::new(Vec::new()));
    let own = service.clone();
    let kept = Arc::clone(&guards);
    let schedule = Schedule::every(SECOND).notice(60 * SECOND);
    let _call = fleet.spawn(service.schedule("/job", schedule, async move |_, _| {
        let run = kept.lock().len();
        let held = own.lock(format!("/lock-{run}")).acquire().await.unwrap();
        kept.lock().push(held);
        if run > 0 {
            pending::<()>().await;
        }
    }));
    fleet.until(|| guards.lock().len() == 2);
    drop(service.close());
    let is_held = |run: usize| guards.lock()[run].term().is_held();
    // The guard of the first run, which has ended, gets only the ordinary notice.
    fleet.expect(about(5 * SECOND), || !is_held(0));
    assert!(is_held(1));
}

#[test]
#[ignore = "slow"]
fn an_operator_sees_the_instance_of_each_handle_and_can_evict_it() {
    on_each_client(|fleet| {
        let service = Service::with_ttl(fleet.client(0), TTL);
        service.set_name("orders-0").unwrap();
        let held = fleet.acquire(&service.lock("/lock"));
        let candidate = fleet.join(&service, "");
        let old = candidate.term().unwrap();
        fleet.run_for(2 * SECOND);

        let operator = fleet.client(2);
        let mut evictions = Vec::new();
        for term in [held.term(), &old] {
            let claim = term.fence().path;
            let stat = fleet.wait(operator.exists(&claim, Consistency::Linearizable));
            let report = SessionRecord::path(stat.unwrap().unwrap().owner.unwrap().session());
            let (data, _) = fleet.wait(operator.get(&report, Consistency::Linearizable)).unwrap();
            assert_eq!(SessionRecord::parse(&data).unwrap().name, "orders-0");
            evictions.push(Eviction::Place(claim, term.token()));
        }
        // An eviction removes the claims at once, and keeps new holders out for the TTL.
        let _evicting = evict(&operator, evictions, TTL);
        fleet.expect(Duration::ZERO..=PROMPT, || !held.term().is_held() && !candidate.is_leader());
        let late = fleet.wait(held.term().put("/value", "late"));
        assert!(matches!(late, Err(Error::TermLost { .. })), "{late:?}");
        assert_eq!(fleet.wait(held.release()), Err(Error::LockLost));
        assert!(fleet.wait(candidate.elected()).unwrap().token() > old.token());
    });
}

#[test]
fn a_candidate_knows_its_standing_when_it_has_joined_and_resigns_for_all_clones() {
    on_each_client(|fleet| {
        let service = fleet.service(0);
        let first = fleet.join(&service, "first");
        let second = fleet.join(&fleet.service(1), "second");
        let third = fleet.join(&service, "third");
        assert_eq!([&first, &second, &third].map(Candidate::is_leader), [true, false, false]);
        let leader = fleet.wait(service.follow_leader("/leader")).unwrap();
        assert_eq!(leader.latest(), Some(Bytes::from("first")));

        let waiting = fleet.spawn(third.elected());
        assert_eq!(fleet.wait(third.resign()), Ok(()));
        assert_eq!(fleet.count_children("/leader"), 2);
        assert_eq!(waiting.take().unwrap_err(), Error::PlaceLost);

        let term = first.term().unwrap();
        let mut written = term.put("/value", "last");
        let resigned = first.clone().resign();
        assert!(!first.is_leader() && !term.is_held());
        assert_eq!(fleet.wait(resigned), Ok(()));
        assert_eq!(fleet.count_children("/leader"), 1);
        assert_eq!(written.try_take(), Some(Ok(())));
        assert_eq!(fleet.wait(first.resign()), Ok(()));
        assert_eq!(fleet.wait(first.elected()).unwrap_err(), Error::PlaceLost);
        assert!(fleet.wait(second.elected()).unwrap().token() > term.token());

        let clone = second.clone();
        drop(second);
        fleet.run_for(PROMPT);
        assert!(clone.is_leader());
        drop(clone);
        fleet.expect(Duration::ZERO..=PROMPT, || leader.latest().is_none());
    });
}

#[test]
fn a_candidate_does_not_queue_behind_one_that_its_service_has_dropped() {
    on_each_client(|fleet| {
        let service = fleet.service(0);
        for _ in 0..3 {
            let candidate = fleet.join(&service, "");
            // The release waits for this write.
            drop(candidate.term().expect("it is the only candidate").put("/value", ""));
        }
    });
}

/// An application that only asks `is_leader` has no call that could return the error.
#[test]
fn a_candidate_warns_if_an_error_ends_its_campaign() {
    let mut fleet = Fleet::of(Cluster::builder());
    let log = LogCapture::default();
    fleet.client(0).shared().set_logger(log.logger());
    let service = fleet.service(0);
    fleet.wait(service.put("/leader", "")).unwrap();
    let candidate = fleet.join(&service, "");
    let resigned = fleet.wait(service.join_election("/resigned", "")).unwrap();
    let _closed = fleet.wait(service.join_election("/closed", "")).unwrap();

    // The candidate loses its claim, and may not create another. The other two end by a resignation
    // and a shutdown, which must not warn.
    fleet.grant_only("/leader", Rights::READ | Rights::DELETE);
    fleet.wait(fleet.service(1).delete(candidate.term().unwrap().fence().path)).unwrap();
    fleet.until(|| !candidate.is_leader());
    let error = fleet.wait(candidate.elected()).unwrap_err();
    fleet.wait(resigned.resign()).unwrap();
    fleet.wait(service.close()).unwrap();

    let text = log.text();
    let warnings: Vec<&str> =
        text.lines().filter(|line| line.contains("has left its election")).collect();
    assert_eq!(warnings.len(), 1, "{text}");
    assert!(warnings[0].contains("path=/leader"), "{text}");
    assert!(warnings[0].contains(&error.to_string()), "{text}");
}

#[test]
fn a_candidate_ends_with_its_service_or_its_host() {
    // A simulated crash drops a plain `Host`, which stops its tasks. It would only abandon the
    // tasks of a `Member`.
    let mut fleet = Fleet::of(Cluster::builder());
    let service = fleet.service(0);
    let invalid = fleet.wait(service.join_election("relative", ""));
    assert!(matches!(invalid, Err(Error::Submit(_))), "{invalid:?}");
    let first = fleet.join(&service, "");
    let second = fleet.join(&fleet.service(1), "");
    // A leader whose job has looked at its notice gets 5 s at a shutdown. A candidate must step
    // down at once all the same.
    let term = first.term().unwrap();
    assert!(!term.is_stopping());
    let closed = fleet.spawn(service.close());
    assert!(!first.is_leader() && !term.is_held());
    fleet.expect(Duration::ZERO..=PROMPT, || second.is_leader() && closed.is_finished());
    assert_eq!(fleet.wait(first.elected()).unwrap_err(), Error::ServiceClosed);
    assert_eq!(fleet.wait(service.join_election("/leader", "")).unwrap_err(), Error::ServiceClosed);

    fleet.restart(1);
    assert!(!second.is_leader());
    assert!(matches!(fleet.wait(second.elected()), Err(Error::Closed { .. })));
    assert_eq!(fleet.wait(second.resign()), Ok(()));
}

#[test]
fn a_holder_that_may_not_delete_blocks_no_rival() {
    on_each_client(|fleet| {
        let parents = ["/lock", "/try", "/write", "/read", "/permits/leases"];
        for ([own, rival], parent) in zip(rivals(&fleet.service(0), &fleet.service(1)), parents) {
            let held = fleet.acquire(&own);
            fleet.grant_only(parent, Rights::READ | Rights::CREATE | Rights::WRITE);
            assert_eq!(fleet.wait(held.release()), Ok(()));
            drop(fleet.acquire(&rival));
        }
    });
}

#[test]
fn an_instance_that_has_lost_all_permissions_leaves_its_queues() {
    on_each_client(|fleet| {
        let service = fleet.service(0);
        let held = fleet.acquire(&service.lock("/lock"));
        let leader = fleet.join(&service, "");
        let registration = fleet.wait(service.register("/workers", "")).unwrap();
        let paths = ["/lock", "/leader", "/workers"];
        for path in paths {
            fleet.grant_only(path, Rights::ADMIN);
        }
        for released in [held.release(), leader.resign(), registration.remove()] {
            assert_eq!(fleet.wait(released), Ok(()));
        }
        fleet.run_for(SECOND);
        assert_eq!(paths.map(|path| fleet.count_children(path)), [0; 3]);
    });
}

#[test]
fn a_release_a_resignation_and_a_removal_report_that_the_rules_of_0_9_deny_them() {
    for is_remote in [false, true] {
        let builder = Cluster::builder().nodes(1).config(|config| config.release(Release::V0_9));
        let fleet = &mut Fleet::of(builder.outside(is_remote));
        let service = fleet.service(0);
        let held = fleet.acquire(&service.lock("/lock"));
        let leader = fleet.join(&service, "");
        let follower = fleet.join(&service, "");
        let registration = fleet.wait(service.register("/workers", "")).unwrap();
        for path in ["/lock", "/leader", "/workers"] {
            fleet.grant_only(path, Rights::READ | Rights::CREATE | Rights::WRITE);
        }
        for released in [held.release(), follower.resign(), leader.resign()] {
            let result = fleet.wait(released);
            assert!(matches!(result, Err(Error::NotReleased(_))), "{result:?}");
        }
        let denied = fleet.wait(registration.remove()).unwrap_err();
        assert!(denied.to_string().contains("permission denied"), "{denied}");
    }
}

#[test]
#[ignore = "slow"]
fn a_removal_completes_when_the_registration_is_gone_or_times_out() {
    on_each_client(|fleet| {
        let register = |fleet: &mut Fleet, service: Service| {
            fleet.wait(service.register("/workers", "")).unwrap()
        };
        // The registration is the last handle of its service.
        let registration = register(fleet, fleet.service(0));
        assert_eq!(fleet.wait(registration.remove()), Ok(()));
        assert_eq!(fleet.count_children("/workers"), 0);

        // A guard is still held at the end of this shutdown, which must then leave the session to
        // expire instead of closing it. The znode therefore stays for another TTL.
        let service = Service::with_ttl(fleet.client(0), TTL);
        let registration = register(fleet, service.clone());
        let _held = fleet.acquire(&service.lock("/lock"));
        fleet.wait(service.close()).unwrap();
        assert_eq!(fleet.count_children("/workers"), 1);
        assert_eq!(fleet.wait(registration.remove()), Ok(()));
        assert_eq!(fleet.count_children("/workers"), 0);

        let registration = register(fleet, fleet.service(0));
        for index in 0..3 {
            fleet.isolate(index);
        }
        let removed = fleet.spawn(registration.remove());
        // This is the request timeout.
        fleet.expect(10 * SECOND..=11 * SECOND, || removed.is_finished());
        assert!(removed.take().unwrap_err().outcome_unknown());
    });
}

#[test]
fn an_error_is_a_failure_in_every_kind_of_job() {
    let mut fleet = Fleet::new();
    let failures = Log::new();
    let service = fleet.service(0).with_failure_policy(failures.policy());
    let job = async |term: Term| -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        term.put("/value", "four").await?;
        "four".parse::<u32>()?;
        Ok(())
    };
    let _calls = [
        service.lead("/leader", job).boxed(),
        service.partitions("/group", 1, move |_, term| job(term)).boxed(),
        service.schedule("/schedule", Schedule::every(SECOND), move |_, term| job(term)).boxed(),
    ]
    .map(|call| fleet.spawn(call));
    for path in ["/leader", "/group", "/schedule"] {
        let path: Path = path.parse().unwrap();
        fleet.until(|| failures.entries().iter().any(|failure| failure.path == path));
    }
    for failure in failures.entries() {
        assert_eq!(failure.cause.to_string(), "failed: invalid digit found in string");
    }
    assert!(fleet.wait(service.with_lock("/lock", job)).unwrap().is_err());
}

#[test]
fn an_error_after_notice_is_an_interruption_even_if_the_job_has_not_looked() {
    let mut fleet = Fleet::new();
    let failures = Log::new();
    let service = fleet.service(0).with_failure_policy(failures.policy());
    let closing = service.clone();
    let job = async move |_, _| {
        drop(closing.close());
        closing.sleep(SECOND).await
    };
    assert_eq!(fleet.wait(service.partitions("/group", 1, job)), Err(Error::ServiceClosed));
    assert_eq!(failures.entries(), []);
}

/// A job that has checked its notice counts as interrupted, and the call would then fail.
#[test]
fn printing_a_term_shows_its_notice_without_accepting_it() {
    let mut fleet = Fleet::new();
    let service = fleet.service(0);
    let closing = service.clone();
    let printed = fleet.wait(service.with_lock("/lock", async move |term| {
        let before = format!("{term:?}");
        drop(closing.close());
        [before, format!("{term:?}")]
    }));
    assert_eq!(printed.unwrap().map(|text| text.contains("has_notice: true")), [false, true]);
}

/// A TTL that is shorter than the default, for tests in which a lease runs out.
const TTL: Duration = Duration::from_secs(3);
