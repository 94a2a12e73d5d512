//! Tests of the write queue on a host that is busy, blocked, missing or stopped.
//!
//! The queue must enforce its own timeouts in all those states, because no node does that for it
//! (docs/design/service.md, "Writes").

use super::*;
use crate::{
    core::request::{RequestError, SubmitError},
    driver::{HostContext, Inbox, PlaceholderEndpoint, tests::failures::on_disks},
};

/// Returns a service on the leader, whose session is open, and the leader's index in `hosts`.
fn on_leader(testbed: &mut Testbed) -> (Service, usize) {
    let leader = testbed.leader();
    // The TTL is generous, so that the session outlasts a write that times out.
    let service = Service::with_ttl(testbed.client(leader), Duration::from_secs(60));
    testbed.wait(service.put("/value", "first")).unwrap();
    (service, leader as usize - 1)
}

#[test]
fn a_write_reaches_the_node_in_the_next_turn_and_needs_no_task() {
    let mut testbed = Testbed::new();
    let (service, leader) = on_leader(&mut testbed);
    let put = service.put("/value", "second");
    let mono = *testbed.now.lock().unwrap();
    let host = testbed.hosts[leader].as_mut().unwrap();
    host.turn(Now { mono, wall_ms: 7 });
    assert_eq!(host.node().status().pending, 1);
    assert_eq!(service.client().shared().tasks.len(), 1, "only the check for an unused session");
    testbed.wait(put).unwrap();
    // The host no longer lists the service's queue, which is empty.
    assert_eq!(service.client().shared().writes.len(), 0);
}

#[test]
fn a_write_does_not_overtake_an_earlier_release() {
    let mut testbed = Testbed::new();
    let (service, _) = on_leader(&mut testbed);
    let session = testbed.wait(service.client().run(session_of(&service))).unwrap();
    let mut lock = session.lock(&path("/lock"));
    let guard = testbed.until("the lock", |_| lock.try_take()).unwrap();
    let is_released = Guard { path: guard.fence().path, check: Check::Exists(false) };
    drop(guard);
    testbed.wait(service.txn(Txn::all([]).guard(is_released))).unwrap();
}

/// Returns a task that yields the session of `service`.
fn session_of(
    service: &Service,
) -> impl Future<Output = Result<crate::Session, Error>> + Send + use<> {
    let inner = Arc::clone(&service.inner);
    async move { inner.session().await }
}

#[test]
#[ignore = "slow"]
fn writes_time_out_while_the_disk_hangs_and_an_unsent_one_is_never_applied() {
    let (mut testbed, _disks) = on_disks();
    let (service, leader) = on_leader(&mut testbed);
    // From here on, the leader's writes to its disk complete only when the test runs `disk`.
    let mut disk = testbed.hosts[leader].as_mut().unwrap().simulated_writer().unwrap();
    let _sent = service.put("/sent", "");
    testbed.until("a blocked node", |testbed| {
        testbed.hosts[leader].as_ref()?.node().is_blocked().then_some(())
    });
    let start = service.now();
    let error = testbed.wait(service.put("/value", "unsent")).unwrap_err();
    assert!(matches!(error, Error::Submit(SubmitError::DiskHangs { .. })), "{error:?}");
    let one_step = Duration::from_millis(10);
    assert_eq!(service.now() - start, service.client().call_timeout() + one_step);

    let mut later = service.put("/later", "");
    let mut step = |testbed: &mut Testbed| {
        disk.work();
        disk.publish_results();
        testbed.step();
    };
    // The disk works again. These 5 s, and the second for the read below, are generous.
    for _ in 0..500 {
        step(&mut testbed);
    }
    assert_eq!(later.try_take(), Some(Ok(())));
    let mut value = service.get("/value");
    for _ in 0..100 {
        step(&mut testbed);
    }
    assert_eq!(value.try_take(), Some(Ok(Some("first".into()))));
}

#[test]
fn a_write_times_out_while_the_member_has_no_node() {
    let now = Arc::new(Mutex::new(Duration::ZERO));
    let time = Arc::clone(&now);
    let context = HostContext::simulated(Inbox::new(), Clock::new(move || *time.lock().unwrap()));
    let config = Config::joining(ClusterId::named("absent"), id(1)).build().unwrap();
    // A placeholder serves the handles of a member that has no node yet. Each of its turns returns
    // the time of the next. The loop gives up after 20 s (`2 * LONG`).
    let placeholder = PlaceholderEndpoint::new(config, Arc::default()).unwrap();
    let mut put = Service::new(context.client()).put("/value", "");
    let mut mono = Duration::ZERO;
    while !put.is_done() && mono < 2 * LONG {
        *now.lock().unwrap() = mono;
        mono = placeholder.turn(&context, Now { mono, wall_ms: 7 });
    }
    assert_eq!(put.try_take(), Some(Err(RequestError::NoLeader.into())));
    // This is the request timeout of 10 s, plus its margin of 5%.
    assert_eq!(*now.lock().unwrap(), Duration::from_millis(10_500));
    assert_eq!(context.shared.writes.len(), 0);
}

#[test]
fn a_stopped_host_fails_all_writes_and_frees_their_service() {
    let mut testbed = Testbed::new();
    let (service, leader) = on_leader(&mut testbed);
    let sent = service.put("/value", "sent");
    let mono = *testbed.now.lock().unwrap();
    testbed.hosts[leader].as_mut().unwrap().turn(Now { mono, wall_ms: 7 });
    let queued = service.put("/value", "queued");
    testbed.hosts[leader] = None;
    let late = service.put("/value", "late");
    for (mut put, was_sent) in [(sent, true), (queued, false), (late, false)] {
        let error = put.try_take().expect("it has a result").unwrap_err();
        assert!(
            matches!(error, Error::Closed { submitted, .. } if submitted == was_sent),
            "{error}"
        );
    }
    assert_eq!(Arc::strong_count(&service.inner), 1);
}
