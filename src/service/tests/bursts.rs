//! Concurrent calls of one service that share their requests.

use futures_util::future::join_all;

use super::*;
use crate::{
    base::op::{Acl, ChildRange, Grant, LimitName, Principal, Quota, Rights},
    client::Deletion,
    core::request::RequestError,
};

/// Returns the number of entries in the log of member 1.
fn entries(testbed: &mut Testbed) -> u64 {
    testbed.wait(testbed.client(1).status()).unwrap().last_index
}

fn version(testbed: &mut Testbed, name: &str) -> u64 {
    let read = testbed.client(1).get(&path(name), Consistency::Linearizable);
    testbed.wait(read).unwrap().1.version
}

#[test]
fn registrations_below_new_parents_share_log_entries() {
    let mut testbed = sole_member();
    let service = service(&testbed, 1);
    let before = entries(&mut testbed);
    let burst = join_all((0..200).map(|_| service.register("/new/workers", "address")));
    let registrations: Result<Vec<_>, _> = testbed.finish(burst).into_iter().collect();
    let _registrations = registrations.unwrap();
    assert_eq!(testbed.wait(service.list("/new/workers")).unwrap().len(), 200);
    // Each registration tries twice, and only one of them creates the parents.
    let writes = service.client().shared().test_hooks.submitted.lock().writes;
    assert!(writes < 420, "{writes} writes");
    let count = entries(&mut testbed) - before;
    assert!(count < 20, "{count} entries");
}

#[test]
fn a_registration_creates_the_parent_if_the_one_that_it_waits_for_is_cancelled() {
    // The cancellation comes at each step of the first registration.
    for steps in 0..8 {
        let mut testbed = sole_member();
        let service = service(&testbed, 1);
        let [first, second] = [(); 2].map(|()| service.register("/a/b/c", "address"));
        for _ in 0..steps {
            testbed.step();
        }
        drop(first);
        let _second = testbed.wait(second).unwrap();
        testbed.run(Duration::from_millis(100));
        assert_eq!(testbed.wait(service.list("/a/b/c")).unwrap().len(), 1, "{steps}");
    }
}

#[test]
fn each_registration_learns_that_it_may_not_create_the_parent() {
    let mut testbed = sole_member();
    let service = service(&testbed, 1);
    testbed.wait(service.put("/closed", "")).unwrap();
    let acl = Acl::new([Grant { principal: Principal::World, rights: Rights::READ }]).unwrap();
    testbed.wait(service.client().set_acl(&path("/closed"), acl, None)).unwrap();
    for result in testbed.finish(join_all((0..5).map(|_| service.register("/closed/new", "")))) {
        assert!(matches!(result.unwrap_err().op(), Some(OpError::NoAuth { .. })));
    }
}

#[test]
fn only_one_registration_of_a_service_gets_a_name_although_their_writes_time_out() {
    let mut testbed = Testbed::new();
    testbed.leader();
    let service = Service::with_ttl(testbed.client(1), Duration::from_secs(60));
    let _session = testbed.wait(service.register("/names", "")).unwrap();

    let paused = [1, 2].map(|index| testbed.hosts[index].take());
    let [first, second] = ["first", "second"].map(|data| service.register_as("/names/x", data));
    testbed.run(service.client().call_timeout() + Duration::from_secs(1));
    for (index, host) in (1..).zip(paused) {
        testbed.hosts[index] = host;
    }
    let first = testbed.wait(first).unwrap();
    assert!(matches!(testbed.wait(second), Err(Error::NameTaken { .. })));
    assert_eq!(testbed.wait(service.get("/names/x")), Ok(Some("first".into())));

    // The next registration waits for the deletion of a dropped one.
    drop(first);
    let _third = testbed.wait(service.register_as("/names/x", "third")).unwrap();
    assert_eq!(testbed.wait(service.get("/names/x")), Ok(Some("third".into())));
}

#[test]
fn concurrent_additions_share_a_write_and_get_their_own_values() {
    let mut testbed = sole_member();
    let service = service(&testbed, 1);
    testbed.wait(service.put("/counter", "100")).unwrap();
    let burst = join_all([1, 2, -10, 4].map(|delta| service.counter("/counter").add(delta)));
    assert_eq!(testbed.finish(burst), [Ok(101), Ok(103), Ok(93), Ok(97)]);
    assert_eq!(version(&mut testbed, "/counter"), 1);
}

#[test]
fn an_addition_that_overflows_or_is_cancelled_does_not_affect_the_others() {
    let mut testbed = sole_member();
    let service = service(&testbed, 1);
    let counter = service.counter("/counter");
    // The first one starts the batch.
    let [mut cancelled, mut unpolled] = [1_000, 5].map(|delta| counter.add(delta));
    assert_eq!((cancelled.try_take(), unpolled.try_take()), (None, None));
    drop(cancelled);
    let [overflow, last] = [i64::MAX, 1].map(|delta| counter.add(delta));
    let results = testbed.finish(join_all([overflow, last]));
    assert!(matches!(results[..], [Err(Error::InvalidArgument { .. }), Ok(6)]), "{results:?}");
    assert_eq!(unpolled.try_take(), Some(Ok(5)));
    assert_eq!(testbed.finish(counter.get()), Ok(6));
}

#[test]
fn an_update_does_not_pass_an_earlier_addition() {
    let mut testbed = sole_member();
    let service = service(&testbed, 1);
    let append = service.update("/counter", |old| [&old.unwrap_or_default()[..], b"0"].concat());
    let both = futures_util::future::join(service.counter("/counter").add(1), append);
    assert_eq!(testbed.finish(both), (Ok(1), Ok("10".into())));
}

#[test]
fn a_batch_is_repeated_after_a_conflict() {
    let mut testbed = Testbed::new();
    testbed.leader();
    let services = [1, 2, 3].map(|n| service(&testbed, n));
    let burst = join_all((0..30).map(|index| services[index % 3].counter("/counter").add(1)));
    let mut values: Vec<i64> = testbed.finish(burst).into_iter().map(Result::unwrap).collect();
    values.sort_unstable();
    assert_eq!(values, Vec::from_iter(1..=30));
    assert_eq!(version(&mut testbed, "/counter"), 2);
}

#[test]
fn an_addition_does_not_share_the_timeout_of_a_much_earlier_one() {
    let mut testbed = Testbed::new();
    testbed.leader();
    let service = service(&testbed, 1);
    let counter = service.counter("/counter");
    testbed.finish(counter.add(1)).unwrap();
    let timeout = service.client().call_timeout();

    let paused = [1, 2].map(|index| testbed.hosts[index].take());
    let mut early = counter.add(10);
    assert_eq!(early.try_take(), None);
    testbed.run(timeout / 2);
    let mut late = counter.add(100);
    assert_eq!(late.try_take(), None);
    assert!(!testbed.finish(early).unwrap_err().outcome_unknown());
    for (index, host) in (1..).zip(paused) {
        testbed.hosts[index] = host;
    }
    assert_eq!(testbed.finish(late), Ok(101));
}

/// Returns a counter on the leader, and an addition whose write is in flight. The other members are
/// paused after the read of that addition, and are returned too.
fn addition_in_flight(testbed: &mut Testbed) -> (Counter, Operation<'static, i64>, Vec<Host>) {
    let leader = testbed.leader();
    assert_eq!(leader, 1, "the lowest id campaigns first");
    let service = service(testbed, leader);
    let counter = service.counter("/counter");
    testbed.finish(counter.add(1)).unwrap();
    let writes = || service.client().shared().test_hooks.submitted.lock().writes;
    let before = writes();
    let mut addition = counter.add(10);
    assert_eq!(addition.try_take(), None);
    let now = Now { mono: *testbed.now.lock().unwrap(), wall_ms: 7 };
    for index in (0..3).cycle().take(60) {
        if writes() == before {
            testbed.hosts[index].as_mut().unwrap().turn(now);
        }
    }
    assert_eq!((writes(), addition.try_take()), (before + 1, None));
    (counter, addition, testbed.hosts.drain(1..).flatten().collect())
}

#[test]
fn an_addition_that_comes_during_a_write_gets_the_next_batch() {
    let mut testbed = Testbed::new();
    let (counter, first, paused) = addition_in_flight(&mut testbed);
    let mut second = counter.add(100);
    assert_eq!(second.try_take(), None);
    testbed.hosts.extend(paused.into_iter().map(Some));
    assert_eq!(testbed.finish(join_all([first, second])), [Ok(11), Ok(111)]);
}

#[test]
fn an_addition_in_flight_has_an_unknown_outcome_when_the_host_stops() {
    let mut testbed = Testbed::new();
    let (_counter, mut addition, _paused) = addition_in_flight(&mut testbed);
    testbed.hosts.clear();
    assert!(addition.try_take().unwrap().unwrap_err().outcome_unknown());
}

#[test]
fn an_addition_after_a_denied_batch_starts_another() {
    let mut testbed = sole_member();
    let service = service(&testbed, 1);
    testbed.wait(service.put("/counter", "1")).unwrap();
    let acl = Acl::new([Grant { principal: Principal::World, rights: Rights::WRITE }]).unwrap();
    testbed.wait(service.client().set_acl(&path("/counter"), acl, None)).unwrap();
    // This call keeps the service's record of the batch.
    let mut unpolled = service.counter("/counter").add(1);
    assert_eq!(unpolled.try_take(), None);
    for _ in 0..2 {
        let error = testbed.finish(service.counter("/counter").add(1)).unwrap_err();
        assert!(matches!(error.op(), Some(OpError::NoAuth { .. })), "{error}");
    }
}

#[test]
fn an_addition_that_exceeds_a_quota_does_not_affect_the_others() {
    let mut testbed = sole_member();
    let service = service(&testbed, 1);
    testbed.wait(service.put("/counter", "0")).unwrap();
    let quota = Some(Quota { bytes_hard: Some(3), ..Quota::default() });
    testbed.wait(service.txn(Op::SetQuota { path: path("/counter"), quota }.into())).unwrap();
    let burst = join_all([1, 1_000_000, 1].map(|delta| service.counter("/counter").add(delta)));
    let results = testbed.finish(burst);
    assert!(matches!(results[..], [Ok(1), Err(_), Ok(2)]), "{results:?}");
}

#[test]
fn cancelled_additions_are_forgotten_although_no_batch_takes_them() {
    let testbed = sole_member();
    let service = service(&testbed, 1);
    let counter = service.counter("/counter");
    for _ in 0..1_000 {
        assert_eq!(counter.add(1).try_take(), None);
    }
    let additions = service.inner.additions.get_or_create(&path("/counter"), Default::default);
    assert!(additions.lock().len() < 10);
}

#[test]
fn waiting_additions_fail_without_an_effect_when_the_host_stops() {
    let mut testbed = sole_member();
    let counter = service(&testbed, 1).counter("/counter");
    let mut additions = [1, 2].map(|delta| counter.add(delta));
    assert!(additions.iter_mut().all(|addition| addition.try_take().is_none()));
    testbed.hosts[0] = None;
    for mut addition in additions.into_iter().chain([counter.add(3)]) {
        assert!(!addition.try_take().unwrap().unwrap_err().outcome_unknown());
    }
}

/// This is why a read waits for the earlier writes to other paths. If it passed them, each instance
/// could find that the other has not raised its flag.
#[test]
fn of_two_instances_that_raise_a_flag_and_read_the_other_at_least_one_sees_it() {
    let mut testbed = Testbed::new();
    testbed.leader();
    let reads = [(1, "/a", "/b"), (2, "/b", "/a")].map(|(n, own, other)| {
        let service = service(&testbed, n);
        drop(service.put(own, "raised"));
        (service.get(other), service)
    });
    let flags = reads.map(|(read, _service)| testbed.wait(read).unwrap());
    assert!(flags.iter().any(Option::is_some));
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the race needs a second thread")]
fn no_step_of_a_deletion_is_queued_after_its_drop_has_returned() {
    let mut testbed = sole_member();
    let (calls, called) = std::sync::mpsc::channel();
    let log = Arc::new(Mutex::new(Vec::new()));
    let steps = Arc::clone(&log);
    let submit = move |_| {
        if !steps.lock().unwrap().is_empty() {
            // The other thread drops the deletion while the host is submitting this step.
            let _ = calls.send(());
            std::thread::sleep(Duration::from_millis(20));
        }
        steps.lock().unwrap().push("step");
        let too_large = OpError::Limit { limit: LimitName::SubtreeNodes, value: 2, max: 1 };
        Completion::ready(Err(RequestError::Op(too_large).into()))
    };
    let deletion = Deletion::of_range(&testbed.client(1), ChildRange::of(Path::root()), submit);
    let log_of_drop = Arc::clone(&log);
    let dropper = std::thread::spawn(move || {
        called.recv().unwrap();
        drop(deletion);
        log_of_drop.lock().unwrap().len()
    });
    testbed.run(Duration::from_millis(10));
    assert_eq!(dropper.join().unwrap(), log.lock().unwrap().len());
}

#[test]
fn an_arrival_at_an_existing_barrier_takes_one_read_and_one_write() {
    let mut testbed = sole_member();
    let service = service(&testbed, 1);
    assert_eq!(testbed.finish(service.barrier("/barrier", 1)), Ok(0));
    let submitted = || *service.client().shared().test_hooks.submitted.lock();
    let before = submitted();
    assert_eq!(testbed.finish(service.barrier("/barrier", 1)), Ok(1));
    // The third request is a local read, which looks for foreign znodes.
    assert_eq!((submitted().all - before.all, submitted().writes - before.writes), (3, 1));

    testbed.wait(service.delete("/barrier/waiting")).unwrap();
    assert_eq!(testbed.finish(service.barrier("/barrier", 1)), Ok(2));
}
