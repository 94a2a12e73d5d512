//! Transports that break their contract.
//!
//! Each test replaces the `route` of `Nodes` or `Hosts`, a function that may change or drop each
//! message. `Some` is the correct route.

use std::sync::{Arc, Mutex};

use quorate::{
    ClusterId, Service,
    driver::ClientHost,
    node::{Output, Request},
    status::Status,
    tree::{Identities, Op, Txn},
};

use super::{
    CLUSTER, Packet, Route, TICK,
    hosts::{Hosts, entropy},
    id, index,
    nodes::Nodes,
};

/// Checks that nodes and hosts name the `cause` for as long as the transport is `faulty`.
fn assert_reported(faulty: Route, cause: &str) {
    let names_cause =
        |status: Status| status.mistakes.iter().any(|mistake| mistake.to_string().contains(cause));

    let mut nodes = Nodes::new(3);
    nodes.route = faulty;
    // The nodes get 5 s to notice, and must then report the cause for 30 s without a gap.
    nodes.run(100);
    for _ in 0..600 {
        nodes.run(1);
        assert!(names_cause(nodes.node(0).status()), "{:?}", nodes.node(0).status().mistakes);
    }
    assert_eq!(nodes.log.text().matches(cause).count(), 3, "each node must log it once");
    nodes.route = Some;
    nodes
        .run_until(|nodes| nodes.are_ready() && nodes.members[0].node.status().mistakes.is_empty());

    let mut hosts = Hosts::new(3);
    hosts.route = faulty;
    hosts.run_until(|hosts| hosts.health(0).ready.is_err_and(|why| why.contains(cause)));
    let health = hosts.health(0);
    // The cause replaces the general advice for unreachable peers, which mentions certificates.
    assert!(!health.ready.unwrap_err().contains("certificates"));
    assert!(health.warnings.iter().any(|warning| warning.contains(cause)));
    assert!(hosts.log.text().contains(cause));
    hosts.route = Some;
    hosts.run_until(|hosts| hosts.are_ready() && hosts.health(0).warnings.is_empty());
}

/// Mistake: names the wrong sender
#[test]
fn a_wrong_sender_is_reported() {
    assert_reported(|packet| Some(Packet { from: packet.to, ..packet }), "another sender");
}

/// Mistake: names the wrong sender
#[test]
fn one_name_for_two_senders_is_reported() {
    // Every message seems to come from the first member that is not its recipient.
    let as_the_first_other = |packet: Packet| {
        let from = id(usize::from(index(packet.to) == 0));
        Some(Packet { from, ..packet })
    };
    assert_reported(as_the_first_other, "another sender");
}

/// Mistake: delivers to the wrong member
#[test]
fn a_wrong_recipient_is_reported() {
    let to_the_third = |packet: Packet| {
        // The indexes 0, 1 and 2 add up to 3.
        let to = id(3 - index(packet.from) - index(packet.to));
        Some(Packet { to, ..packet })
    };
    assert_reported(to_the_third, "addressed to another member");
}

/// Mistake: truncates or changes messages
#[test]
fn truncated_messages_are_reported() {
    let truncate = |mut packet: Packet| {
        packet.bytes.truncate(packet.bytes.len() - 1);
        Some(packet)
    };
    assert_reported(truncate, "whole and unchanged");
}

#[test]
fn damaged_messages_between_valid_ones_are_no_mistake() {
    let mut nodes = Nodes::ready(3);
    let leader = (0..3).find(|&index| nodes.node(index).is_leader()).unwrap();
    let follower = (leader + 1) % 3;
    for _ in 0..100 {
        nodes.node(follower).step(id(leader), "noise".into()).unwrap_err();
        nodes.run(1);
        assert_eq!(nodes.node(follower).status().mistakes, []);
    }
}

#[test]
fn a_few_damaged_messages_from_a_silent_member_are_no_mistake() {
    let mut nodes = Nodes::ready(3);
    nodes.route = |_| None;
    // A valid message that is still on its way would end the series.
    nodes.run(2);
    // The fifth rejection in a row counts as a mistake.
    for _ in 0..4 {
        nodes.node(0).step(id(1), "noise".into()).unwrap_err();
        nodes.run(20);
    }
    assert_eq!(nodes.node(0).status().mistakes, []);
    nodes.node(0).step(id(1), "noise".into()).unwrap_err();
    assert_eq!(nodes.node(0).status().mistakes.len(), 1);
}

#[test]
fn a_worker_reports_a_wrong_sender() {
    let mut hosts = Hosts::new(1);
    hosts.run_until(Hosts::are_ready);
    // The transport has no limit on the size of a message. `entropy` stands in for random bytes.
    let worker = ClientHost::new(ClusterId::named(CLUSTER), [id(0)], usize::MAX).unwrap();
    let mut worker = worker.simulated(hosts.clock.clone(), entropy(1));
    let service = Service::new(worker.client());
    let mut call = service.get("/a");
    let replies = Arc::new(Mutex::new(Vec::new()));
    // These are 20 s, which is more than the request timeout.
    for _ in 0..400 {
        for message in worker.turn(worker.now()).messages {
            let replies = Arc::clone(&replies);
            let reply = move |bytes| replies.lock().unwrap().push(bytes);
            let inbox = hosts.hosts[0].inbox();
            inbox.deliver_from_worker("worker", Identities::none(), message.bytes, reply);
        }
        hosts.pass(TICK);
        for bytes in replies.lock().unwrap().drain(..) {
            // This is the mistake: the replies come from `id(0)`.
            worker.inbox().deliver(id(1), bytes);
        }
    }
    let error = call.try_take().unwrap().unwrap_err().to_string();
    assert!(error.contains("another member as the sender"), "{error}");
}

/// Mistake: drops large messages without declaring a limit
#[test]
fn an_undeclared_size_limit_fails_writes_and_readiness() {
    let mut hosts = Hosts::new(3);
    hosts.run_until(Hosts::are_ready);
    let limited: Route = |packet| (packet.bytes.len() <= 1_200).then_some(packet);
    hosts.route = limited;
    let leader = hosts.hosts.iter().position(|host| host.node().is_leader()).unwrap();
    let service = Service::new(hosts.hosts[leader].client());
    let mut write = service.put("/large", vec![0; 2_000]);
    hosts.run_until(|_| write.is_done());
    assert!(write.try_take().unwrap().unwrap_err().outcome_unknown());
    assert!(hosts.health(leader).ready.is_err());

    let mut nodes = Nodes::ready(3);
    nodes.route = limited;
    let leader = (0..3).find(|&index| nodes.node(index).is_leader()).unwrap();
    let txn = Txn::new(Op::Put { path: "/large".parse().unwrap(), data: vec![0; 2_000].into() });
    let reply = nodes.ask(leader, Request::Txn { identities: Identities::none(), txn });
    assert!(matches!(reply, Output::Reply { result: Err(error), .. } if error.outcome_unknown()));
    assert!(nodes.node(leader).status().check_ready().is_err());
}
