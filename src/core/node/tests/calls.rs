//! Requests whose frames are lost or duplicated, refused by the leader, or lost with it. Each must
//! get a response, and take effect once (docs/design/requests.md, "Frames of commands").

use std::{cell::Cell, rc::Rc};

use super::*;
use crate::core::wire::{Body, FRAME_BYTES_MAX};

/// One second, in [`TICK`]s.
const SECOND: usize = 20;

/// Submits one request of each kind that a follower forwards to its leader: a write, the opening of
/// a session, and a membership change.
fn ask(cluster: &mut Cluster, at: NodeId) -> [Ticket; 3] {
    let secret = Secret::from_bytes([9; 16]);
    let session = open(secret, Duration::from_secs(10));
    [plain(create("/n-")), session, Request::AddLearner(id(4))].map(|it| cluster.submit(at, it))
}

#[test]
#[ignore = "slow"]
fn a_large_write_that_blocks_the_link_to_the_leader_is_repeated_less_often_than_it_can_pass() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    let session = cluster.open_session(at, 1, Duration::from_secs(600)).session;
    let copies = Rc::new(Cell::new(0));
    let counted = Rc::clone(&copies);
    cluster.lose = Box::new(move |frame| {
        let is_copy = matches!(&frame.body, Body::Forward(sent) if sent.commands.len() > 900_000);
        counted.set(counted.get() + u32::from(is_copy));
        frame.from == at
    });
    // No frame of `at` arrives, so its link looks as if the large write were still occupying it.
    let large = Op::Set { path: crate::Path::root(), data: vec![7; 900_000].into(), version: None };
    let ticket = cluster.submit_seq(at, session, 1, Txn::from(large)).unwrap();
    cluster.run(60 * SECOND);
    // One copy of 900 kB takes 7 s at 1 Mbit/s, so such a link could carry eight in a minute.
    // The write must be repeated, but clearly less often than that.
    assert!((3..=6).contains(&copies.get()), "it was sent {} times", copies.get());
    // The caller has got a timeout, but the write of a session stays pending.
    assert!(cluster.answer(at, ticket).is_some());

    cluster.lose = Box::new(|_| false);
    // This covers the longest resend timeout, and the time of one copy.
    cluster.run(11 * SECOND);
    assert_eq!(cluster.nodes[&at].pending.len(), 0, "it is applied soon after the link is free");
}

/// Only the large frame is lost, so the follower's read rounds keep being answered. That shows that
/// no queue of copies has formed, but a small frame can pass a large one, so the last copy may
/// still be on its way.
#[test]
#[ignore = "slow"]
fn a_large_write_that_reads_overtake_is_not_repeated_while_it_may_be_on_its_way() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    let session = cluster.open_session(at, 1, Duration::from_secs(600)).session;
    let copies = Rc::new(Cell::new(0));
    let counted = Rc::clone(&copies);
    cluster.lose = Box::new(move |frame| {
        let is_copy = matches!(&frame.body, Body::Forward(sent) if sent.commands.len() > 900_000);
        counted.set(counted.get() + u32::from(is_copy));
        is_copy
    });
    let large = Op::Set { path: crate::Path::root(), data: vec![7; 900_000].into(), version: None };
    cluster.submit_seq(at, session, 1, Txn::from(large)).unwrap();
    cluster.run(60 * SECOND);
    // One copy of 900 kB takes 7 s at 1 Mbit/s, so such a link could carry eight in a minute.
    assert!((3..=8).contains(&copies.get()), "it was sent {} times", copies.get());
}

/// Returns whether each of the requests from `ask` has succeeded.
fn answered(cluster: &Cluster, at: NodeId, tickets: [Ticket; 3]) -> [bool; 3] {
    tickets.map(|ticket| match cluster.answer(at, ticket) {
        Some(Output::Reply { result, .. }) => result.is_ok(),
        Some(Output::Session { result, .. }) => result.is_ok(),
        _ => false,
    })
}

/// Asserts that the requests from `ask` have left one session, and one znode besides the root.
fn once(cluster: &Cluster, at: NodeId) {
    let status = cluster.nodes[&at].status();
    assert_eq!((status.sessions, status.znodes), (1, 2), "each took effect once");
}

/// A restarted follower's first commands can overtake its handshake. The leader then refuses them,
/// and they must be resent in the same term.
#[test]
fn the_first_requests_of_a_restarted_follower_are_answered_within_a_second() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    cluster.restart(at);
    // Hold back the handshake until a forwarded command has been sent.
    let mut overtaken = false;
    cluster.lose = Box::new(move |frame| {
        overtaken |= frame.from == at && matches!(frame.body, Body::Forward(_));
        frame.from == at && matches!(frame.body, Body::Hello(_)) && !overtaken
    });
    let tickets = ask(&mut cluster, at);
    cluster.run(SECOND / 2);
    assert_eq!(answered(&cluster, at, tickets), [true; 3]);
    once(&cluster, at);
}

#[test]
fn a_lost_forwarded_request_is_retried_and_applied_once() {
    for answers_lost in [false, true] {
        let mut cluster = Cluster::elected(3);
        let (at, leader) = (follower(&cluster), cluster.leader().expect("elected"));
        let broken = Rc::new(Cell::new(true));
        let is_broken = Rc::clone(&broken);
        // Either the requests to the leader are lost, or it accepts them and its responses are
        // lost.
        cluster.lose = Box::new(move |frame| {
            let from = if answers_lost { leader } else { at };
            is_broken.get() && frame.from == from && (frame.to == at || frame.to == leader)
        });
        let tickets = ask(&mut cluster, at);
        cluster.run(SECOND / 4);
        assert_eq!(answered(&cluster, at, tickets), [false; 3]);
        broken.set(false);
        cluster.run(2 * SECOND);
        assert_eq!(answered(&cluster, at, tickets), [true; 3], "answers lost: {answers_lost}");
        cluster.run(2 * SECOND);
        once(&cluster, at);
    }
}

#[test]
fn a_command_without_a_sequence_that_never_arrives_ends_unknown() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    let txn = create_as("/p-", CreateMode::PersistentSequential);
    let ticket = cluster.submit(at, plain(txn));
    cluster.lose = Box::new(|frame| matches!(frame.body, Body::Forward(_)));
    // The request times out after 200 ticks, the default of `Limits::request_ticks_max`.
    cluster.run(199);
    assert!(cluster.answer(at, ticket).is_none());
    cluster.run(3);
    assert_eq!(cluster.reply(at, ticket), Err(RequestError::Unknown(Unknown::TimedOut)));
    cluster.lose = Box::new(|_| false);
    cluster.run(100);
    assert_eq!(children(&cluster, at), 0, "nobody sends it again after that");
}

/// A leader logs accepted commands in its own term. Once an entry of a later term is applied, an
/// earlier command without a response can therefore never take effect.
#[test]
fn a_command_lost_with_a_leader_is_resent_to_the_next_one() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    // A sequential znode is created each time that the command is applied, which exposes
    // duplicates.
    let txn = || create_as("/p-", CreateMode::PersistentSequential);
    let ticket = cluster.submit(at, plain(txn()));
    cluster.lose = Box::new(|frame| matches!(frame.body, Body::Forward(_)));
    cluster.settle();
    cluster.lose = Box::new(|_| false);
    let leader = cluster.leader().expect("elected");
    // The leader is partitioned from here on, so its own command cannot commit either.
    let own = cluster.submit(leader, plain(txn()));
    cluster.lose = Box::new(move |frame| frame.from == leader || frame.to == leader);
    cluster.run(80);
    assert!(cluster.reply(at, ticket).is_ok(), "a leader was there within four seconds");
    assert_eq!(children(&cluster, at), 1, "once");
    cluster.lose = Box::new(|_| false);
    cluster.run(40);
    assert!(cluster.reply(leader, own).is_ok());
    assert_eq!(children(&cluster, at), 2, "once each");
    cluster.assert_agreement();
}

#[test]
fn a_command_that_survives_its_leader_is_not_sent_again() {
    let mut cluster = Cluster::elected(3);
    let (at, leader) = (follower(&cluster), cluster.leader().expect("elected"));
    let txn = create_as("/p-", CreateMode::PersistentSequential);
    let ticket = cluster.submit(at, plain(txn));
    // The third member logs the command, but its origin does not learn that.
    cluster.lose = Box::new(move |frame| frame.from == leader && frame.to == at);
    cluster.settle();
    cluster.kill(leader);
    cluster.lose = Box::new(|_| false);
    cluster.run(80);
    assert!(cluster.reply(at, ticket).is_ok());
    cluster.run(20);
    assert_eq!(children(&cluster, at), 1, "the next leader had it, and it came once");
    cluster.assert_agreement();
}

/// The network may duplicate a frame, immediately or much later. A command without a session has no
/// sequence number, so the state machine cannot detect the duplicate.
#[test]
fn a_duplicated_frame_of_plain_commands_is_applied_once() {
    let mut cluster = Cluster::elected(3);
    let (at, leader) = (follower(&cluster), cluster.leader().expect("elected"));
    cluster.keeps_sent_frames = true;
    let path: crate::Path = "/once".parse().expect("valid");
    cluster.node(at).submit(plain(create("/once"))).expect("taken");
    cluster.run(3);
    let set = || Op::Set { path: path.clone(), data: "x".into(), version: None };
    for _ in 0..3 {
        let request = plain(Txn::new(set()));
        cluster.node(at).submit(request).expect("taken");
        cluster.run(1);
    }
    cluster.keeps_sent_frames = false;
    let commands = |bytes: &&Bytes| {
        let frame = Frame::decode(bytes, FRAME_BYTES_MAX);
        frame.is_ok_and(|it| it.to == leader && matches!(it.body, Body::Forward(_)))
    };
    let frames: Vec<Bytes> = cluster.sent.iter().filter(commands).cloned().collect();
    // There is one frame for the creation and one for each set.
    assert!(frames.len() >= 4);
    let version = |cluster: &mut Cluster| {
        cluster.run(3);
        cluster.nodes[&leader].view().stat(&path).ok().flatten().map(|stat| stat.version)
    };
    let again = |cluster: &mut Cluster| {
        for frame in frames.iter().rev() {
            cluster.node(leader).step(at, frame.clone()).expect("no harm in it");
            cluster.settle();
        }
    };
    assert_eq!(version(&mut cluster), Some(3));
    again(&mut cluster);
    assert_eq!(version(&mut cluster), Some(3), "repeated at once");
    // After a restart the leader has forgotten the frame, but it also leads in a later term.
    cluster.restart(leader);
    // Make the restarted member the leader again.
    for _ in 0..400 {
        match cluster.leader() {
            Some(now) if now == leader => break,
            Some(now) => drop(cluster.node(now).transfer_leader(leader)),
            None => {}
        }
        cluster.run(3);
    }
    assert_eq!(cluster.leader(), Some(leader));
    again(&mut cluster);
    assert_eq!(version(&mut cluster), Some(3), "repeated much later");
}

/// Returns the number of children of the root.
fn children(cluster: &Cluster, at: NodeId) -> u64 {
    let (_, root) = cluster.nodes[&at].view().read(&crate::Path::root()).expect("the root");
    root.children
}

/// Each boot of each member numbers its tickets from 1, so a ticket alone does not identify a
/// request.
#[test]
fn a_command_of_another_member_or_boot_answers_no_request() {
    let mut cluster = Cluster::elected(1);
    let at = id(1);
    let ticket = cluster.submit(at, plain(create("/own")));
    let node = cluster.node(at);
    let own = node.origin_id(ticket);
    let other_member = OriginId { node: id(2), ..own };
    let other_boot = OriginId { boot_nonce: own.boot_nonce + 1, ..own };
    for origin in [other_member, other_boot] {
        let identities = Identities::none();
        let command = Command::PlainTxn { origin, identities, txn: create("/foreign") };
        node.leadership.as_mut().expect("leads").push(command.encode());
    }
    cluster.settle();
    let reply = cluster.reply(at, ticket);
    assert!(matches!(&reply, Ok(Outcome::Created { path, .. }) if path.as_str() == "/own"));
}

#[test]
fn a_change_that_a_new_leader_has_accepted_is_not_lost_with_the_earlier_terms() {
    let mut cluster = Cluster::elected(3);
    let old = cluster.leader().expect("elected");
    let at = follower(&cluster);
    let new = (1..=3).map(id).find(|&member| member != old && member != at).expect("a third");
    // `at` follows the new leader, but does not get its first entry yet. That entry would tell it
    // that its requests to earlier leaders had no effect.
    cluster.lose = Box::new(move |frame| {
        frame.to == at && matches!(&frame.body, Body::Raft(message) if !message.entries.is_empty())
    });
    cluster.node(old).transfer_leader(new).expect("a voter");
    cluster.run(3);
    let ticket = cluster.submit(at, Request::AddLearner(id(4)));
    cluster.run(3);
    assert!(cluster.nodes[&new].status().members.contains_key(&id(4)));
    cluster.lose = Box::new(|_| false);
    cluster.run(5);
    assert_eq!(cluster.changed(at, ticket), Some(Ok(())));
}

/// The leader holds a forwarded frame that has overtaken another, to keep their order.
#[test]
fn a_frame_behind_a_lost_one_is_handled_at_a_tick_although_nothing_else_arrives() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let at = follower(&cluster);
    cluster.write(at, create("/first")).expect("written");
    for (path, is_lost) in [("/lost", true), ("/held", false)] {
        cluster.lose = Box::new(move |_| is_lost);
        cluster.submit(at, plain(create(path)));
        cluster.settle();
    }
    assert!(!cluster.exists(leader, "/held"));

    // No retransmission arrives, so only the leader's own ticks can release the held frame.
    cluster.lose = Box::new(|_| true);
    let before = cluster.node(leader).status().last_index;
    cluster.run(2);
    assert_eq!(cluster.node(leader).status().last_index, before + 1);
}
