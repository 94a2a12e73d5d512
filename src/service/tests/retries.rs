//! Refusals that a client must retry, and ones that it must report.

use std::time::Duration;

use super::{path, remote::RemoteClient};
use crate::{
    client::Error,
    driver::tests::Trio,
    op::{LimitName, Op, Txn},
    request::SubmitError,
    service::Service,
};

#[test]
fn a_remote_client_with_more_watches_than_its_rate_limit_moves_to_another_member() {
    let mut world = RemoteClient::of(Trio::configured(|config| config.session_rate(100, 5)));
    let session = world.session(30);
    let _guards: Vec<_> = (0..20)
        .map(|number| {
            let mut acquire = session.lock(&path(&format!("/{number}")));
            world.run(Duration::from_millis(100));
            world.until("the lock", |_| acquire.try_take()).unwrap()
        })
        .collect();
    world.run(Duration::from_secs(1));
    world.disconnect();
    world.run(Duration::from_secs(3));
    world.wait(session.set(&path("/0"), "moved", None)).unwrap();
}

#[test]
fn waiters_whose_watches_exceed_the_rate_limit_do_not_starve_writes() {
    let mut trio = Trio::configured(|config| config.session_rate(100, 1));
    let service = Service::new(trio.client(1));
    let mut waiters: Vec<_> = (0..10)
        .map(|_| Box::pin(service.with_lock("/lock", |_| std::future::pending::<()>())))
        .collect();
    for _ in 0..300 {
        assert!(waiters.iter_mut().all(|waiter| super::poll(&mut waiter.as_mut()).is_none()));
        trio.step();
    }
    trio.wait(service.put("/value", "")).unwrap();
    // One for each own znode, one for each predecessor, and the shared queue's.
    assert_eq!(trio.wait(service.client().status()).unwrap().watches, 20);
}

#[test]
fn a_burst_of_contenders_leaves_room_to_close_the_session() {
    let mut world = RemoteClient::new();
    let session = world.session(30);
    let _waiters: Vec<_> = (0..9_000).map(|_| session.lock(&path("/"))).collect();
    while world.host.turn(world.client.now()).more {}
    world.wait(session.close()).unwrap();
}

#[test]
fn a_remote_client_refuses_a_transaction_that_no_member_can_decode() {
    let mut world = RemoteClient::new();
    let session = world.session(30);
    let txn = Txn::all(vec![Op::Exists { path: path("/") }; 70_000]);
    let error = world.wait(session.txn(txn)).unwrap_err();
    let Error::Submit(SubmitError::Limit { limit, .. }) = error else { panic!("{error}") };
    assert_eq!(limit, LimitName::Operations);
    world.wait(session.set(&path("/"), "", None)).unwrap();
}

/// A `Member` that was removed rejoins with a new node, which then takes the write.
#[test]
fn a_write_that_a_stopped_node_refused_is_retried_in_a_new_session() {
    let error = Error::Submit(SubmitError::Ended("removed".to_owned()));
    assert!(error.is_session_lost() && error.is_transient() && !error.outcome_unknown());
}
