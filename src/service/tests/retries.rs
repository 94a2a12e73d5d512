//! Refusals that a client must retry, and ones that it must report.
//!
//! `session_rate(100, 20)` limits each session to 100 operations per second, in bursts of at most
//! 20 operations. A remote client reaches no member between `go_offline` and `go_online`, and must
//! then send its *backlog* of queued writes within that limit.

use std::time::Duration;

use super::{path, remote::RemoteClient, service, sole_member};
use crate::{
    Consistency,
    base::op::{CreateMode, LimitName, List, Op, Txn},
    client::{Completion, Error, Session, Written},
    core::request::SubmitError,
    driver::tests::Testbed,
    service::Service,
};

#[test]
#[ignore = "slow"]
fn a_remote_client_with_more_watches_than_its_rate_limit_moves_to_another_member() {
    let mut world = RemoteClient::of(Testbed::configured(|config| config.session_rate(100, 5)));
    let session = world.session(30);
    let _guards: Vec<_> = (0..20)
        .map(|number| {
            let mut acquire = session.lock(&path(&format!("/{number}")));
            world.run(Duration::from_millis(100));
            world.until("the lock", |_| acquire.try_take()).unwrap()
        })
        .collect();
    world.run(Duration::from_secs(1));
    // The next member gets the requests for all 20 locks at once, against a burst of 5.
    world.disconnect();
    world.run(Duration::from_secs(3));
    world.wait(session.set(&path("/0"), "moved", None)).unwrap();
}

#[test]
#[ignore = "slow"]
fn waiters_whose_watches_exceed_the_rate_limit_do_not_starve_writes() {
    let mut testbed = Testbed::configured(|config| config.session_rate(100, 1));
    let service = Service::new(testbed.client(1));
    let mut waiters: Vec<_> = (0..10)
        .map(|_| Box::pin(service.with_lock("/lock", |_| std::future::pending::<()>())))
        .collect();
    // These 3 s let all ten contenders join the queue and set their watches.
    for _ in 0..300 {
        assert!(waiters.iter_mut().all(|waiter| super::poll(&mut waiter.as_mut()).is_none()));
        testbed.step();
    }
    testbed.wait(service.put("/value", "")).unwrap();
    // The ten contenders watch their own znodes, nine of them their predecessors, and all share one
    // watch of the queue.
    assert_eq!(testbed.wait(service.client().status()).unwrap().watches, 20);
}

#[test]
#[ignore = "slow"]
fn a_burst_of_contenders_leaves_room_to_close_the_session() {
    let mut world = RemoteClient::new();
    let session = world.session(30);
    // This is more than the 8,192 requests that a link can have pending.
    let _waiters: Vec<_> = (0..9_000).map(|_| session.lock(&path("/"))).collect();
    // The client's loop takes in all calls, while nothing is sent or answered.
    while world.host.turn(world.client.now()).more {}
    world.wait(session.close()).unwrap();
}

#[test]
#[ignore = "slow"]
fn a_remote_client_refuses_a_transaction_that_no_member_can_decode() {
    let mut world = RemoteClient::new();
    let session = world.session(30);
    // No limit can allow more than 65,536 operations.
    let txn = Txn::all(vec![Op::Exists { path: path("/") }; 70_000]);
    let error = world.wait(session.txn(txn)).unwrap_err();
    let Error::Submit(SubmitError::Limit { limit, .. }) = error else { panic!("{error}") };
    assert_eq!(limit, LimitName::Operations);
    world.wait(session.set(&path("/"), "", None)).unwrap();
}

/// A `Member` that was removed rejoins with a new node, which then takes the write.
#[test]
fn a_refusal_by_a_stopped_node_permits_a_retry_in_a_new_session() {
    let error = Error::Submit(SubmitError::Ended("removed".to_owned()));
    assert!(error.is_session_lost() && error.is_transient() && !error.outcome_unknown());
}

/// Returns a remote session with `count` writes behind a limit of 100 per second, after an outage.
/// `ttl` is in seconds.
fn with_backlog(ttl: u64, count: usize) -> (RemoteClient, Session, Vec<Completion<Written>>) {
    let mut world = RemoteClient::of(Testbed::configured(|config| config.session_rate(100, 20)));
    let session = world.session(ttl);
    world.go_offline();
    let writes = (0..count).map(|_| session.set(&path("/"), "", None)).collect();
    world.run(Duration::from_millis(100));
    world.go_online();
    (world, session, writes)
}

#[test]
#[ignore = "slow"]
fn a_remote_session_above_its_rate_limit_releases_its_lock() {
    let (mut world, session, _writes) = with_backlog(30, 700);
    let mut lock = session.lock(&path("/lock"));
    let mut has_held = false;
    // The 700 writes, and the 300 per second that are added, keep the session above its limit. The
    // link accepts a backlog of 7.5 s, three quarters of the request timeout, and each request of
    // the recipe waits behind that.
    for _ in 0..1_000 {
        let _load: Vec<_> = (0..15).map(|_| session.set(&path("/"), "", None)).collect();
        world.run(Duration::from_millis(50));
        // The guard is dropped at once, which requests the release.
        has_held |= !has_held && lock.try_take().is_some_and(|guard| guard.is_ok());
    }
    assert!(has_held);
    let stat = world.wait(world.client.exists(&path("/lock"), Consistency::Linearizable));
    assert_eq!(stat.expect("a leader").map_or(0, |stat| stat.children), 0);
}

#[test]
#[ignore = "slow"]
fn a_close_behind_a_backlog_follows_all_writes_although_they_take_longer_than_the_ttl() {
    // The writes take 6 s, which is two TTLs.
    let (mut world, session, writes) = with_backlog(3, 600);
    world.wait(session.close()).expect("it is closed");
    for mut write in writes {
        write.try_take().expect("it has ended").expect("it was applied");
    }
}

#[test]
#[ignore = "slow"]
fn a_lease_lasts_while_the_close_of_its_session_waits_behind_a_backlog() {
    let mut world = RemoteClient::of(Testbed::configured(|config| config.session_rate(100, 20)));
    let session = world.session(30);
    let lease = world.wait(session.grant_lease(Duration::from_secs(3))).expect("a leader");
    world.go_offline();
    let put = Op::PutLeased { path: path("/key"), data: "".into(), lease: Some(lease.id()) };
    let writes: Vec<_> = (0..600).map(|_| session.txn(put.clone().into())).collect();
    world.run(Duration::from_millis(100));
    world.go_online();
    world.wait(session.close()).expect("it is closed");
    for mut write in writes {
        write.try_take().expect("it has ended").expect("it was applied");
    }
}

#[test]
#[ignore = "slow"]
fn a_session_expires_once_its_close_has_timed_out_behind_a_backlog() {
    // The writes would take 30 s, and the close times out after 10 s.
    let (mut world, session, _writes) = with_backlog(3, 3_000);
    assert!(world.wait(session.close()).is_err());
    world.run(Duration::from_secs(12));
    let root = world.wait(world.client.exists(&path("/"), Consistency::Linearizable));
    // The version counts the writes that were applied. The timeout and the TTL together allow for
    // about 1,400 at 100 per second, and the bound adds a margin.
    assert!(root.expect("a leader").is_some_and(|stat| stat.version < 1_600));
}

#[test]
#[ignore = "slow"]
fn a_remote_scan_fails_at_once_after_its_session_has_ended() {
    let mut world = RemoteClient::new();
    let session = world.session(30);
    for name in ["/a", "/b"] {
        world.wait(session.create(&path(name), "", CreateMode::Persistent)).expect("a leader");
    }
    let pages = List::of(path("/")).limit(1);
    let mut scan = world.wait(session.scan(pages, Consistency::Local)).expect("a leader");
    world.wait(session.close()).expect("it is closed");
    // The first page is loaded already.
    assert!(scan.blocking().next().is_some_and(|child| child.is_ok()));
    let mut second = Box::pin(scan.next());
    let result = world.until("the next page", |_| super::poll(&mut second.as_mut()));
    assert!(
        matches!(result, Some(Err(Error::Submit(SubmitError::NotAttached { .. })))),
        "{result:?}"
    );
}

#[test]
#[ignore = "slow"]
fn sequential_writes_after_a_backlog_do_not_lower_the_pace_of_the_next() {
    let (mut world, session, _writes) = with_backlog(30, 100);
    let write = || session.set(&path("/"), "", None);
    // The *pace* is the rate at which the link sends a backlog. These groups follow the backlog,
    // and keep meeting the limit. Their refusals must not lower the pace.
    for _ in 0..150 {
        let few: Vec<_> = (0..8).map(|_| write()).collect();
        for write in few {
            world.wait(write).expect("they are delayed");
        }
    }
    let mut burst: Vec<_> = (0..100).map(|_| write()).collect();
    // At the limit of 100 per second, this burst needs one second.
    world.run(Duration::from_secs(3));
    assert!(burst.iter_mut().all(|write| write.try_take().is_some_and(|result| result.is_ok())));
}

/// A service gives up a session whose renewals are late, or whose member lags, without closing it.
/// The registration's old znode still exists then, and must not be listed beside the new one.
#[test]
fn a_registration_replaces_its_znode_in_a_session_that_is_left_to_expire() {
    let mut testbed = sole_member();
    let service = service(&testbed, 1);
    let _here = testbed.wait(service.register("/instances", "here")).unwrap();
    let instances = testbed.wait(service.follow_tree("/instances")).unwrap();
    let before = instances.latest();

    service.inner.session.abandon();
    let after = testbed.until("the znode is created again", |_| {
        Some(instances.latest()).filter(|after| *after != before)
    });
    assert_eq!(after.len(), before.len(), "{after:?}");
}
