//! Tests of sequence numbers, repeated open requests, and attachments that replace others
//! (docs/design/sessions.md).
//!
//! The names of sequential znodes show how often and in which order writes were applied.

use std::{cell::Cell, rc::Rc};

use testkit::random::XorShift;

use super::*;
use crate::{base::op::OpError, core::wire::Body};

const TTL: Duration = Duration::from_secs(10);

/// A client pipelines five writes. The first two are lost on their way to the leader.
#[test]
fn a_gap_has_no_effect_and_everything_is_sent_again_in_order() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    let session = cluster.open_session(at, 1, TTL).session;
    let tickets: Vec<Ticket> = (1..=2)
        .map(|seq| {
            let txn = create_as("/q/n-", CreateMode::PersistentSequential);
            let txn = if seq == 1 { create("/q") } else { txn };
            cluster.submit_seq(at, session, seq, txn).expect("taken")
        })
        .collect();
    cluster.lose = Box::new(|frame| matches!(frame.body, Body::Forward(_)));
    cluster.settle();
    cluster.lose = Box::new(|_| false);
    let rest: Vec<Ticket> = (3..=5)
        .map(|seq| {
            let txn = create_as("/q/n-", CreateMode::PersistentSequential);
            cluster.submit_seq(at, session, seq, txn).expect("taken")
        })
        .collect();
    cluster.run(15);
    let mut names = Vec::new();
    for ticket in tickets.into_iter().chain(rest) {
        match cluster.reply(at, ticket) {
            Ok(Outcome::Created { path, .. }) => names.push(path.to_string()),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(
        names[1..],
        ["/q/n-0000000000", "/q/n-0000000001", "/q/n-0000000002", "/q/n-0000000003"]
    );
    assert_eq!(
        cluster.nodes[&at].view().read(&"/q".parse().expect("valid")).expect("it").1.children,
        4
    );
}

#[test]
fn exactly_once_in_order_under_loss_and_crashes() {
    for seed in 0..30u64 {
        let mut cluster = Cluster::elected(3);
        let at = follower(&cluster);
        let session = cluster.open_session(at, 1, Duration::from_secs(60)).session;
        // The multiplication spreads the small seeds, and the generator needs a nonzero state.
        let mut random = XorShift(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
        // A third of the frames with forwarded commands are lost.
        cluster.lose = Box::new(move |frame| {
            let state = random.next_u64();
            matches!(frame.body, Body::Forward(_)) && (state >> 32).is_multiple_of(3)
        });
        let mut tickets = Vec::new();
        for seq in 1..=40 {
            let txn = create_as("/s-", CreateMode::PersistentSequential);
            tickets.push(cluster.submit_seq(at, session, seq, txn).expect("taken"));
            if seq % 3 == 0 {
                cluster.settle();
            }
            if seq == 20 {
                let leader = cluster.nodes.values().find(|node| node.is_leader());
                let leader = leader.map(|node| node.config.id).expect("a leader");
                assert_ne!(leader, at);
                cluster.restart(leader);
            }
        }
        cluster.run(200);
        for (n, ticket) in tickets.into_iter().enumerate() {
            match cluster.reply(at, ticket) {
                Ok(Outcome::Created { path, .. }) => {
                    assert_eq!(path.as_str(), format!("/s-{n:010}"), "seed {seed}");
                }
                other => panic!("seed {seed}: {other:?}"),
            }
        }
        let (_, root) = cluster.nodes[&at].view().read(&crate::Path::root()).expect("the root");
        assert_eq!(root.children, 40, "seed {seed}");
    }
}

/// Commits take longer than the retry interval, but the log must contain each command once.
#[test]
fn a_leader_does_not_repeat_its_own_commands() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let session = cluster.open_session(leader, 1, Duration::from_secs(60)).session;
    // Heartbeats get through but the responses to appends (kind 4) are lost, so the leader remains
    // and nothing commits.
    let appended = |body: &Body| matches!(body, Body::Raft(it) if it.kind == 4);
    cluster.lose = Box::new(move |frame| appended(&frame.body));
    let tickets: Vec<Ticket> = (1..=50)
        .map(|seq| cluster.submit_seq(leader, session, seq, create(&format!("/{seq}"))))
        .collect::<Result<_, _>>()
        .expect("taken");
    cluster.run(100);
    assert_eq!(cluster.leader(), Some(leader));
    cluster.lose = Box::new(|_| false);
    cluster.run(5);
    assert!(tickets.into_iter().all(|ticket| cluster.reply(leader, ticket).is_ok()));
    let mut commands = 0;
    for entry in cluster.disks[&leader].entries.iter().filter(|entry| !entry.data.is_empty()) {
        let Ok(crate::core::command::Entry { commands: mut batch, .. }) =
            crate::core::command::Entry::decode(entry.data.clone())
        else {
            continue;
        };
        while let Some(command) = batch.next_command() {
            commands += usize::from(matches!(command, Ok(Command::SessionTxn { .. })));
        }
    }
    assert_eq!(commands, 50);
}

#[test]
fn a_refused_number_must_be_submitted_again_before_later_ones() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    let session = cluster.open_session(at, 1, TTL).session;
    let big = Op::Create {
        path: crate::Path::new("/big").expect("valid").into(),
        data: vec![0; 2 << 20].into(),
        mode: CreateMode::Persistent,
        acl: None,
    };
    // The 2 MiB exceed the default limit of a payload.
    let refused = cluster.submit_seq(at, session, 1, big.into());
    assert!(matches!(refused, Err(SubmitError::Limit { value: 2_097_152, max: 1_048_575, .. })));
    assert_eq!(
        cluster.submit_seq(at, session, 2, create("/later")),
        Err(SubmitError::OutOfSequence { expected: 1, actual: 2 })
    );
    cluster.submit_seq(at, session, 1, create("/first")).expect("taken");
    let second = cluster.submit_seq(at, session, 2, create("/later")).expect("taken");
    cluster.run(2);
    assert!(cluster.reply(at, second).is_ok());
}

/// The client has no response from the first member, and retries on a second one, whose disk is
/// full.
#[test]
fn an_applied_write_is_answered_again_by_a_member_with_a_full_disk() {
    let mut cluster = Cluster::elected(3);
    let (first, next) = (follower(&cluster), cluster.leader().expect("elected"));
    let session = cluster.open_session(first, 1, TTL).session;
    for (seq, path) in [(1, "/a"), (2, "/a"), (3, "/b")] {
        cluster.submit_seq(first, session, seq, create(path)).expect("taken");
    }
    cluster.run(2);
    let ticket = cluster.submit(next, attach(session, Secret::from_bytes([1; 16]), 2));
    cluster.run(2);
    let attached = cluster.answer(next, ticket);
    assert!(matches!(attached, Some(Output::Session { result: Ok(it), .. }) if it.last_seq == 3));
    cluster.node(next).set_disk(DiskUse { is_full: true, ..DiskUse::default() });
    // Submits a write in the new epoch, and acknowledges the replies up to `acked`. The outer error
    // is the member's refusal to take the write, and the inner result is the reply.
    let mut again = |seq, acked, path| {
        let seq = Seq { session, epoch: 2, seq, acked };
        let ticket = cluster.node(next).submit(Request::SessionTxn { seq, txn: create(path) })?;
        cluster.settle();
        Ok(cluster.reply(next, ticket))
    };
    let first = again(1, 0, "/a");
    assert!(matches!(first, Ok(Ok(Outcome::Created { path, .. })) if path.as_str() == "/a"));
    let exists = OpError::NodeExists { path: "/a".parse().expect("valid") };
    assert_eq!(again(2, 0, "/a"), Ok(Err(exists.into())));
    let third = again(3, 0, "/b");
    assert!(matches!(third, Ok(Ok(Outcome::Created { path, .. })) if path.as_str() == "/b"));
    assert_eq!(again(4, 3, "/c"), Err(SubmitError::DiskFull));
}

/// The open request goes to a leader that crashes. The next leader commits that entry, and also
/// gets the request again.
#[test]
fn a_repeated_open_gives_one_session() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    let old = cluster.leader().expect("elected");
    // The followers log the request, but their responses are lost, so the old leader crashes before
    // it knows of a commit.
    let secret = Secret::from_bytes([9; 16]);
    let ticket = cluster.submit(at, open(secret, TTL));
    let replicated = Rc::new(Cell::new(0));
    let count = replicated.clone();
    cluster.lose = Box::new(move |frame| {
        if let Body::Raft(message) = &frame.body {
            let appends = frame.from == old && !message.entries.is_empty();
            count.set(count.get() + usize::from(appends));
        }
        frame.to == old && matches!(frame.body, Body::Raft(_))
    });
    cluster.settle();
    assert!(replicated.get() > 0);
    cluster.kill(old);
    cluster.lose = Box::new(|_| false);
    cluster.run(60);
    cluster.start(old);
    cluster.run(20);
    assert!(matches!(cluster.answer(at, ticket), Some(Output::Session { result: Ok(_), .. })));
    for node in cluster.nodes.values() {
        assert_eq!(node.status().sessions, 1);
    }
}

/// The client repeats its open request on another member while the first one serves the session.
/// Two attachments with one epoch would receive each other's responses.
#[test]
fn a_repeated_open_elsewhere_ends_the_first_attachment() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let (first, second) = (follower(&cluster), leader);
    let opened = cluster.open_session(first, 7, TTL);
    let session = opened.session;
    let write = |epoch, path: &str| Request::SessionTxn {
        seq: Seq { session, epoch, seq: 1, acked: 0 },
        txn: create(path),
    };
    cluster.submit(first, write(1, "/from-the-first"));
    cluster.drain(first);
    // The first member does not learn of the move yet.
    cluster.lose = Box::new(move |frame| frame.to == first);
    let again = cluster.open_session(second, 7, TTL);
    assert_eq!((again.session, again.epoch), (session, 2));
    // A command in flight during the move takes effect before the move, or not at all.
    let seq = again.last_seq + 1;
    let its = Seq { session, epoch: 2, seq, acked: 0 };
    let txn = create("/from-the-second");
    let ticket = cluster.submit(second, Request::SessionTxn { seq: its, txn });
    cluster.settle();
    let Ok(Outcome::Created { path, .. }) = cluster.reply(second, ticket) else {
        panic!("it is the only attachment")
    };
    assert_eq!(path.as_str(), "/from-the-second");
    assert!(cluster.exists(second, "/from-the-second"));
    cluster.lose = Box::new(|_| false);
    cluster.run(5);
    let moved = Output::Detached { session, epoch: 1, cause: Detach::Moved };
    assert!(cluster.outputs[&first].contains(&moved));
    // Repeating the open request on the same member gives the same attachment.
    let same = cluster.open_session(second, 7, TTL);
    assert_eq!((same.session, same.epoch, same.last_seq), (session, 2, seq));
}

#[test]
fn a_repeated_open_after_a_restart_is_a_new_attachment() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    let opened = cluster.open_session(at, 7, TTL);
    cluster.restart(at);
    // The restarted node reuses tickets, so the old response must not be found.
    cluster.outputs.insert(at, Vec::new());
    cluster.elect();
    cluster.run(3);
    let again = cluster.open_session(at, 7, TTL);
    assert_eq!((again.session, again.epoch), (opened.session, 2));
    let keep_alive = Request::KeepAlive { session: again.session, epoch: 2, acked: 0 };
    cluster.submit(at, keep_alive);
    cluster.run(12);
    let renewed = |it: &Output| matches!(it, Output::Renewed { epoch: 2, .. });
    assert!(cluster.outputs[&at].iter().any(renewed));
    cluster.assert_agreement();
}

#[test]
fn a_later_attachment_fences_off_the_older_one() {
    let mut cluster = Cluster::elected(3);
    let (first, second) = (id(1), id(2));
    let opened = cluster.open_session(first, 5, TTL);
    let session = opened.session;
    let secret = Secret::from_bytes([5; 16]);
    let ticket = cluster.submit(second, attach(session, secret, 2));
    cluster.run(2);
    match cluster.answer(second, ticket) {
        Some(Output::Session { result: Ok(it), .. }) => assert_eq!((it.epoch, it.last_seq), (2, 0)),
        other => panic!("{other:?}"),
    }
    let moved = Output::Detached { session, epoch: 1, cause: Detach::Moved };
    assert!(cluster.outputs[&first].contains(&moved));
    assert_eq!(
        cluster.submit_seq(first, session, 1, create("/late")),
        Err(SubmitError::NotAttached { session, epoch: 1 })
    );
    // Epoch 2 is already in use.
    let stale = cluster.submit(first, attach(session, secret, 2));
    let wrong = Secret::from_bytes([6; 16]);
    let forged = cluster.submit(first, attach(session, wrong, 3));
    cluster.run(2);
    assert!(matches!(
        cluster.answer(first, stale),
        Some(Output::Session {
            result: Err(RequestError::Op(OpError::Moved { epoch: 2, .. })),
            ..
        })
    ));
    assert!(matches!(
        cluster.answer(first, forged),
        Some(Output::Session { result: Err(RequestError::Op(OpError::BadSecret { .. })), .. })
    ));
}

#[test]
fn a_large_backlog_is_resent_only_once_it_is_known_to_be_lost() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    let session = cluster.open_session(at, 1, Duration::from_secs(60)).session;
    let large = || {
        Txn::new(Op::Set { path: crate::Path::root(), data: vec![7; 50_000].into(), version: None })
    };
    cluster.lose = Box::new(|frame| matches!(frame.body, crate::core::wire::Body::Forward(_)));
    let mut tickets = Vec::new();
    for seq in 1..=10 {
        tickets.push(cluster.submit_seq(at, session, seq, large()).expect("taken"));
        tickets.push(cluster.submit(at, plain(large())));
        cluster.settle();
    }
    cluster.keeps_sent_frames = true;
    cluster.run(35);
    // Only the newest commands are repeated while nothing shows that the others were lost. The
    // bounds allow 2 to 9 of the 20 commands.
    let resent: usize = cluster.sent.iter().map(Bytes::len).sum();
    assert!((100_000..500_000).contains(&resent), "{resent} of 1,000,000 bytes");
    cluster.lose = Box::new(|_| false);
    cluster.run(60);
    assert!(tickets.into_iter().all(|ticket| cluster.reply(at, ticket).is_ok()));
}

#[test]
fn a_reported_gap_has_the_lost_commands_sent_again_without_a_timeout() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    let session = cluster.open_session(at, 1, TTL).session;
    let lost = cluster.submit_seq(at, session, 1, create("/a")).expect("taken");
    cluster.lose = Box::new(|frame| matches!(frame.body, Body::Forward(_)));
    cluster.settle();
    cluster.lose = Box::new(|_| false);
    let next = cluster.submit_seq(at, session, 2, create("/a/b")).expect("taken");
    // The leader briefly waits for the lost frame. The first timeout is 10 ticks.
    cluster.run(3);
    assert!(cluster.reply(at, lost).is_ok() && cluster.reply(at, next).is_ok());
}

/// A session pauses when its cached replies reach their limit. The error of any other limit must be
/// returned to the client.
#[test]
fn only_the_limit_on_cached_replies_pauses_a_session() {
    let limits = Limits { nodes_max: 2, ..Limits::default() };
    let mut cluster = Cluster::with_limits(1, limits);
    let at = cluster.elect();
    let session = cluster.open_session(at, 1, TTL).session;
    // The root and `/a` reach `nodes_max`.
    cluster.write(at, create("/a")).expect("written");
    let excess = cluster.submit_seq(at, session, 1, create("/b")).expect("taken");
    cluster.settle();
    assert!(matches!(cluster.reply(at, excess), Err(RequestError::Op(OpError::Limit { .. }))));
}

#[test]
fn a_repeated_open_on_the_same_member_does_not_disturb_the_attachment() {
    let mut cluster = Cluster::elected(1);
    let at = id(1);
    let session = cluster.open_session(at, 1, TTL).session;
    cluster.submit(at, open(Secret::from_bytes([1; 16]), TTL));
    let write = cluster.submit_seq(at, session, 1, create("/a")).expect("taken");
    cluster.settle();
    assert!(cluster.reply(at, write).is_ok());
    assert!(!cluster.outputs[&at].iter().any(|output| matches!(output, Output::Detached { .. })));
}
