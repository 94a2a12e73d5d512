//! Tests that gateway clients and handles share one session table.
//!
//! A gateway numbers its clients (guests) freely, and 7 is the usual number here. The argument of
//! `gateway` is a callback for new events.

use super::*;
use crate::{
    base::{
        id::{Secret, SessionId},
        op::{Identities, Outcome},
    },
    client::{Gateway, GatewayAnswer, GatewayEvent, GatewayRequest, SessionKey},
};

/// Returns the next response for a gateway client, skipping renewals.
fn next_response(testbed: &mut Testbed, gateway: &Gateway, client: u64) -> GatewayAnswer {
    let mut events = Vec::new();
    testbed.until("the client is told", |_| {
        gateway.take(&mut events);
        events.drain(..).find_map(|event| match event {
            GatewayEvent::Guest(_, GatewayAnswer::Renewed(_)) => None,
            GatewayEvent::Guest(number, answer) if number == client => Some(answer),
            _ => None,
        })
    })
}

/// Returns the request of an anonymous client that has seen no transaction to take over a session.
fn attach(session: SessionId, secret: Secret) -> GatewayRequest {
    let (identities, seen) = (Identities::none(), Zxid::ZERO);
    GatewayRequest::Attach { session, secret, identities, seen }
}

#[test]
fn a_session_moves_between_a_handle_and_a_gateway_and_each_owner_is_notified() {
    let mut testbed = Testbed::new();
    let handle = testbed.session(1);
    let key = handle.key();
    let gateway = testbed.client(1).gateway(|| {});
    gateway.send(vec![(7, attach(key.session, key.secret))]);
    let GatewayAnswer::Session(Ok(attachment)) = next_response(&mut testbed, &gateway, 7) else {
        panic!("the secret is right");
    };
    assert_eq!(handle.over(), Some(Detach::Moved), "it is told no later than the next owner");
    assert!(testbed.wait(handle.set(&path("/a"), "", None)).is_err(), "the session is not its own");

    let create = Op::Create {
        path: path("/a").into(),
        data: "".into(),
        mode: CreateMode::Ephemeral,
        acl: None,
    };
    gateway.send(vec![(7, GatewayRequest::Txn(create.into()))]);
    let answer = next_response(&mut testbed, &gateway, 7);
    let GatewayAnswer::Reply { result: Ok(Outcome::Created { .. }), .. } = answer else {
        panic!("{answer:?}");
    };

    let next = SessionKey::new(key.session, key.secret, attachment.epoch + 1);
    let attached = testbed.client(1).attach(next);
    let back = testbed.wait(attached).expect("the secret is right");
    assert_eq!(next_response(&mut testbed, &gateway, 7), GatewayAnswer::Over(Detach::Moved));
    // The client's departure must not affect the session's next owner.
    gateway.send(vec![(7, GatewayRequest::Leave)]);
    drop(gateway);
    testbed.run(Duration::from_secs(10));
    assert_eq!(back.over(), None, "its keep-alives go on");
    testbed.wait(back.set(&path("/a"), "mine", None)).expect("in sequence");
}

/// The closed gate confirms no renewal, so the news cannot wait for one.
#[cfg(feature = "tcp")]
#[test]
fn a_client_learns_at_once_that_the_cluster_of_a_suspended_node_may_be_replaced() {
    let mut testbed = Testbed::sole_voter(|config| config);
    let gateway = testbed.client(1).gateway(|| {});
    let open = GatewayRequest::Open {
        secret: Secret::from_bytes([1; 16]),
        ttl: Duration::from_secs(30),
        identities: Identities::none(),
        seen: Zxid::ZERO,
    };
    gateway.send(vec![(7, open)]);
    let answer = next_response(&mut testbed, &gateway, 7);
    assert!(matches!(answer, GatewayAnswer::Session(Ok(_))), "{answer:?}");
    testbed.run(Duration::from_secs(6));

    let suspended = testbed.client(1).on_node(|node| {
        node.suspend();
        node.status().has_remote_clients
    });
    assert_eq!(testbed.wait(suspended), Ok(true));
    assert_eq!(next_response(&mut testbed, &gateway, 7), GatewayAnswer::Replaceable(true));

    gateway.send(vec![(7, GatewayRequest::Leave)]);
    testbed.run(Duration::from_secs(6));
    let status = testbed.client(1).status();
    assert!(!testbed.wait(status).unwrap().has_remote_clients);
}

#[test]
fn a_client_takes_its_session_back_only_after_it_was_told_of_the_move() {
    let mut testbed = Testbed::new();
    let leader = testbed.leader();
    let follower = leader % 3 + 1;
    let handle = testbed.session(leader);
    let key = handle.key();
    let gateway = testbed.client(follower).gateway(|| {});
    let attach_at_follower = |testbed: &mut Testbed| {
        gateway.send(vec![(7, attach(key.session, key.secret))]);
        match next_response(testbed, &gateway, 7) {
            GatewayAnswer::Session(result) => result,
            other => panic!("{other:?}"),
        }
    };
    let first = attach_at_follower(&mut testbed).expect("the secret is right");
    let second = attach_at_follower(&mut testbed).expect("it still has the session");
    assert_eq!(second.epoch, first.epoch + 1);

    // The follower is stalled while the session moves, and so learns of it too late.
    let stalled = testbed.hosts[follower as usize - 1].take();
    let epoch = second.epoch + 1;
    let attached = testbed.client(leader).attach(SessionKey::new(key.session, key.secret, epoch));
    let moved = testbed.wait(attached).expect("the secret is right");
    testbed.hosts[follower as usize - 1] = stalled;
    let refusal = attach_at_follower(&mut testbed).expect_err("the session has moved");
    assert_eq!(refusal.op(), Some(&OpError::Moved { session: key.session, epoch }));
    testbed.wait(moved.set(&Path::root(), "", None)).expect("it keeps the session");

    // The gateway has since told its client that the session is over. A further request therefore
    // counts as that of a new client, which may take the session.
    attach_at_follower(&mut testbed).expect("it now knows that it takes the session from another");
}

#[test]
fn a_client_that_leaves_a_gateway_stops_its_session_and_no_other() {
    let mut testbed = Testbed::new();
    let gateway = testbed.client(1).gateway(|| {});
    let open = |secret| GatewayRequest::Open {
        secret: Secret::from_bytes([secret; 16]),
        ttl: Duration::from_secs(3),
        identities: Identities::none(),
        seen: Zxid::ZERO,
    };
    let opened = [1, 2].map(|client| {
        gateway.send(vec![(client, open(client as u8))]);
        match next_response(&mut testbed, &gateway, client) {
            GatewayAnswer::Session(Ok(attachment)) => attachment.session,
            other => panic!("{other:?}"),
        }
    });
    gateway.send(vec![(1, GatewayRequest::Leave)]);
    // Both clients send keep-alives for over three TTLs, but that of client 1 must have no effect.
    for _ in 0..10 {
        testbed.run(Duration::from_secs(1));
        gateway.send(vec![(1, GatewayRequest::KeepAlive), (2, GatewayRequest::KeepAlive)]);
    }
    let host = testbed.hosts[0].as_ref().expect("it runs");
    let lives = opened.map(|session| host.node().session_epoch(session).is_some());
    assert_eq!(lives, [false, true]);
}

/// A handle may attach with any epoch, including the maximum, which has no successor.
#[test]
fn a_session_with_the_last_epoch_is_refused_to_a_gateway() {
    let mut testbed = Testbed::new();
    let handle = testbed.session(1);
    let key = handle.key();
    let last = SessionKey::new(key.session, key.secret, u64::MAX);
    let attached = testbed.client(1).attach(last);
    let _session = testbed.wait(attached).expect("the secret is right");
    let gateway = testbed.client(1).gateway(|| {});
    gateway.send(vec![(7, attach(key.session, key.secret))]);
    let refused = next_response(&mut testbed, &gateway, 7);
    let GatewayAnswer::Session(Err(Error::Request(RequestError::Op(error)))) = refused else {
        panic!("{refused:?}");
    };
    assert_eq!(error, OpError::Moved { session: key.session, epoch: u64::MAX });
}

#[test]
fn a_crowded_member_takes_small_writes_one_by_one_but_none_overtakes_a_large_one() {
    let mut sole = Testbed::sole_voter(|config| {
        let limits = crate::base::config::Limits::default();
        config.limits(crate::base::config::Limits {
            pending_count_max: 4_096,
            request_ticks_max: 30,
            ..limits
        })
    });
    let gateway = sole.client(1).gateway(|| {});
    let open = GatewayRequest::Open {
        secret: Secret::from_bytes([7; 16]),
        ttl: Duration::from_secs(10),
        identities: Identities::none(),
        seen: Zxid::ZERO,
    };
    gateway.send(vec![(7, open)]);
    next_response(&mut sole, &gateway, 7);

    // A member is *crowded* above half of `pending_count_max`. These reads wait for a zxid that
    // never comes, and so keep it crowded until they time out after 30 ticks.
    let client = sole.client(1);
    let never = Consistency::AtLeast(Zxid::new(1 << 40));
    let reads = Vec::from_iter((0..2_100).map(|_| client.get(&Path::root(), never)));
    sole.step();
    let write = |bytes| {
        let op = Op::Set { path: Path::root(), data: vec![0; bytes].into(), version: None };
        (7, GatewayRequest::Txn(op.into()))
    };
    let stat = |sole: &mut Testbed| sole.host(1).node().view().read(&Path::root()).expect("root").1;
    // A crowded member still takes a small request from a client that has none in flight.
    gateway.send(vec![write(1), write(1), write(1)]);
    sole.run(Duration::from_millis(100));
    assert_eq!(stat(&mut sole).version, 3);
    assert!(!reads[0].is_done());

    // The large write waits until the reads have timed out. The final size shows which came last.
    gateway.send(vec![write(100_000), write(2)]);
    sole.until("both writes", |sole| (stat(sole).version == 5).then_some(()));
    assert_eq!(stat(&mut sole).data_length, 2);
}

#[test]
fn a_gateway_learns_that_its_host_has_stopped() {
    let mut sole = Testbed::sole_voter(|config| config);
    let gateway = sole.client(1).gateway(|| {});
    gateway.send(vec![(7, GatewayRequest::Leave)]);
    sole.step();
    drop(sole);
    let mut events = Vec::new();
    gateway.take(&mut events);
    assert!(matches!(events[..], [GatewayEvent::Gone(Error::Closed { .. })]), "{events:?}");
}
