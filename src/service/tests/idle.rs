//! A service closes its session when it is unused, and only then.

use super::*;
use crate::op::{Acl, Grant, Principal, Rights};

/// Longer than two checks.
const UNUSED: Duration = Duration::from_secs(33);

fn sessions(trio: &mut Trio) -> usize {
    trio.wait(trio.client(1).status()).unwrap().sessions
}

#[test]
#[ignore = "slow"]
fn an_unused_session_is_closed_and_the_next_call_opens_another() {
    let mut trio = Trio::new();
    let [ready, writer, leader] = [1, 2, 3].map(|n| service(&trio, n));
    trio.wait(ready.ready()).unwrap();
    trio.wait(writer.put("/value", "1")).unwrap();
    drop(trio.wait(writer.register("/workers", "")).unwrap());
    let followed = trio.wait(ready.follow("/value")).unwrap();
    // The job lasts long enough for the session to get a record.
    let mut job = Box::pin(leader.lead("/leader", |_| std::future::pending::<()>()));
    for _ in 0..15 {
        assert!(poll(&mut job.as_mut()).is_none());
        trio.run(Duration::from_millis(100));
    }
    drop(job);
    assert_eq!(sessions(&mut trio), 3);
    trio.run(UNUSED);
    assert_eq!(sessions(&mut trio), 0);

    trio.wait(writer.put("/value", "2")).unwrap();
    trio.run(Duration::from_secs(1));
    assert_eq!(followed.latest().unwrap(), "2");
}

#[test]
#[ignore = "slow"]
fn a_session_stays_open_while_anything_depends_on_it() {
    let mut trio = Trio::new();
    let [registered, leased, hidden, locked] = [1, 2, 3, 1].map(|n| service(&trio, n));
    let _registration = trio.wait(registered.register("/workers", "")).unwrap();
    drop(trio.wait(leased.grant_lease(2 * UNUSED)).unwrap());
    let unreadable = Op::Create {
        path: path("/hidden").into(),
        data: "".into(),
        mode: CreateMode::Ephemeral,
        acl: Some(
            Acl::new([Grant { principal: Principal::World, rights: Rights::WRITE }]).unwrap(),
        ),
    };
    trio.wait(hidden.txn(unreadable.into())).unwrap();
    let mut acquire = pin!(locked.lock("/lock").acquire());
    let _guard = loop {
        if let Some(guard) = poll(&mut acquire) {
            break guard.unwrap();
        }
        trio.step();
    };
    let fast = Service::with_fast_takeover(trio.client(2), TTL);
    trio.wait(fast.ready()).unwrap();

    let services = [&registered, &leased, &hidden, &locked, &fast];
    let ids = || services.map(|service| service.inner.session.current().unwrap().0.id());
    let before = ids();
    trio.run(UNUSED);
    assert_eq!(ids(), before);
}
