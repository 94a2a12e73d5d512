//! A service closes its session when it is unused, and only then (docs/design/service.md, "Unused
//! sessions").

use super::*;
use crate::base::op::{Acl, Grant, Principal, Rights};

/// Longer than two checks, of which the first may still find that the session was used.
const UNUSED: Duration = Duration::from_secs(33);

/// Returns the number of open sessions in the cluster.
fn sessions(testbed: &mut Testbed) -> usize {
    testbed.wait(testbed.client(1).status()).unwrap().sessions
}

#[test]
#[ignore = "slow"]
fn an_unused_session_is_closed_and_the_next_call_opens_another() {
    let mut testbed = Testbed::new();
    let [ready, writer, leader] = [1, 2, 3].map(|n| service(&testbed, n));
    testbed.wait(ready.ready()).unwrap();
    testbed.wait(writer.put("/value", "1")).unwrap();
    drop(testbed.wait(writer.register("/workers", "")).unwrap());
    let followed = testbed.wait(ready.follow("/value")).unwrap();
    // The job lasts 1.5 s, which is enough for the service to publish it in the session's report,
    // an ephemeral znode for operators. That znode must not keep the session open.
    let mut job = Box::pin(leader.lead("/leader", |_| std::future::pending::<()>()));
    for _ in 0..15 {
        assert!(poll(&mut job.as_mut()).is_none());
        testbed.run(Duration::from_millis(100));
    }
    drop(job);
    assert_eq!(sessions(&mut testbed), 3);
    testbed.run(UNUSED);
    assert_eq!(sessions(&mut testbed), 0);

    // The write opens a new session. The follower needs none, and has kept running.
    testbed.wait(writer.put("/value", "2")).unwrap();
    testbed.run(Duration::from_secs(1));
    assert_eq!(followed.latest().unwrap(), "2");
}

#[test]
#[ignore = "slow"]
fn a_session_stays_open_while_anything_depends_on_it() {
    let mut testbed = Testbed::new();
    // Each service has one reason to keep its session: a registration, a lease without a handle, an
    // ephemeral znode that it may not read, a guard, and (below) a fast takeover.
    let [registered, leased, hidden, locked] = [1, 2, 3, 1].map(|n| service(&testbed, n));
    let _registration = testbed.wait(registered.register("/workers", "")).unwrap();
    drop(testbed.wait(leased.grant_lease(2 * UNUSED)).unwrap());
    let unreadable = Op::Create {
        path: path("/hidden").into(),
        data: "".into(),
        mode: CreateMode::Ephemeral,
        acl: Some(
            Acl::new([Grant { principal: Principal::World, rights: Rights::WRITE }]).unwrap(),
        ),
    };
    testbed.wait(hidden.txn(unreadable.into())).unwrap();
    let mut acquire = pin!(locked.lock("/lock").acquire());
    let _guard = loop {
        if let Some(guard) = poll(&mut acquire) {
            break guard.unwrap();
        }
        testbed.step();
    };
    let fast = Service::with_fast_takeover(testbed.client(2), TTL);
    testbed.wait(fast.ready()).unwrap();

    let services = [&registered, &leased, &hidden, &locked, &fast];
    let ids = || services.map(|service| service.inner.session.current().unwrap().0.id());
    let before = ids();
    testbed.run(UNUSED);
    assert_eq!(ids(), before);
}
