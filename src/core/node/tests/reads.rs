//! Tests of read rounds, and of the order of a session's reads and writes (docs/design/requests.md,
//! "Linearizable reads").

use std::{cell::Cell, rc::Rc};

use super::*;
use crate::core::wire::Body;

const TTL: Duration = Duration::from_secs(10);

/// Returns a linearizable read that reads nothing, and only waits until the member is current.
fn barrier() -> Read {
    let consistency = Consistency::Linearizable;
    Read { caller: Caller::world(), op: ReadOp::Barrier, consistency }
}

#[test]
fn an_unconfirmed_read_times_out() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    cluster.lose = Box::new(|frame| matches!(frame.body, Body::ReadIndexReply { .. }));
    let ticket = cluster.node(at).read(barrier()).expect("taken");
    // The read times out after 200 ticks, the default of `Limits::request_ticks_max`.
    cluster.run(199);
    assert!(cluster.answer(at, ticket).is_none());
    cluster.run(10);
    let Some(Output::Read { result, .. }) = cluster.answer(at, ticket) else { panic!("a read") };
    assert_eq!(*result, Err(RequestError::TimedOut));
}

#[test]
fn a_read_joins_only_a_round_that_has_not_left() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    let leader = cluster.leader().expect("elected");
    // The request of the first round is in flight, and its response is delayed.
    let rounds = Rc::new(Cell::new(0));
    let seen = rounds.clone();
    cluster.lose = Box::new(move |frame| {
        if matches!(frame.body, Body::ReadIndex { .. }) {
            seen.set(seen.get() + 1);
        }
        matches!(frame.body, Body::ReadIndexReply { .. })
    });
    let first = cluster.node(at).read(barrier()).expect("taken");
    cluster.settle();
    assert_eq!(rounds.get(), 1);
    // A write that is acknowledged in between.
    let Ok(Outcome::Created { stat, .. }) = cluster.write(leader, create("/between")) else {
        panic!("written")
    };
    let second = cluster.node(at).read(barrier()).expect("taken");
    cluster.settle();
    assert_eq!(rounds.get(), 1, "the second read waits: it may not join the round that is out");
    assert!(cluster.answer(at, first).is_none() && cluster.answer(at, second).is_none());
    let seen = rounds.clone();
    cluster.lose = Box::new(move |frame| {
        if matches!(frame.body, Body::ReadIndex { .. }) {
            seen.set(seen.get() + 1);
        }
        false
    });
    // A round without a response is repeated after just over half an election timeout, 6 ticks.
    cluster.run(12);
    assert!(rounds.get() >= 2);
    match cluster.answer(at, second) {
        Some(Output::Read { zxid, result: Ok(_), .. }) => assert!(*zxid >= stat.czxid),
        other => panic!("{other:?}"),
    }
}

/// Two followers start rounds, with a write between them that the second has not seen. The second
/// round must not be merged into the first.
#[test]
fn a_leader_asks_for_the_index_after_the_last_round_that_it_merges() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let first = follower(&cluster);
    let second = (1..=3).map(id).find(|&it| it != leader && it != first).expect("a third");
    // These are message types of raft-rs.
    let (heartbeat_response, append) = (9, 3);
    let raft = |frame: &Frame, kind| matches!(&frame.body, Body::Raft(it) if it.kind == kind);
    // The first round is in flight and unconfirmed. The second follower receives no entries.
    cluster.lose = Box::new(move |frame| {
        raft(frame, heartbeat_response) || (frame.to == second && raft(frame, append))
    });
    let early = cluster.node(first).read(barrier()).expect("taken");
    cluster.settle();
    let Ok(Outcome::Created { stat, .. }) = cluster.write(leader, create("/between")) else {
        panic!("written")
    };
    let late = cluster.node(second).read(barrier()).expect("taken");
    cluster.settle();
    assert!(cluster.answer(first, early).is_none());
    cluster.lose = Box::new(move |frame| frame.to == second && raft(frame, append));
    cluster.run(5);
    assert!(matches!(cluster.answer(first, early), Some(Output::Read { result: Ok(_), .. })));
    assert!(cluster.answer(second, late).is_none(), "it has not applied the write");
    cluster.lose = Box::new(|_| false);
    cluster.run(12);
    match cluster.answer(second, late) {
        Some(Output::Read { zxid, result: Ok(_), .. }) => assert!(*zxid >= stat.czxid),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_round_that_overtakes_an_earlier_one_is_answered_without_a_retry() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    let leader = cluster.leader().expect("elected");
    let mut tickets = Vec::new();
    // After a tick, the follower begins a new round although the previous one is unanswered.
    for _ in 0..2 {
        cluster.now += TICK;
        let now = Now { mono: cluster.now, wall_ms: 1 };
        cluster.node(at).tick(now).expect("drained");
        tickets.push(cluster.node(at).read(barrier()).expect("taken"));
        cluster.drain(at);
    }
    // Deliver the requests of the two rounds in reverse order.
    for (from, _, bytes) in std::mem::take(&mut cluster.network).into_iter().rev() {
        let _ = cluster.node(leader).step(from, bytes);
    }
    cluster.settle();
    assert!(tickets.into_iter().all(|ticket| cluster.answer(at, ticket).is_some()));
}

#[test]
fn contexts_are_never_used_again_over_a_restart() {
    let mut contexts = Vec::new();
    let mut cluster = Cluster::elected(3);
    for _ in 0..3 {
        let at = follower(&cluster);
        for _ in 0..3 {
            cluster.node(at).read(barrier()).expect("taken");
            cluster.drain(at);
            for (_, _, bytes) in &cluster.network {
                let frame = Frame::decode(bytes, usize::MAX).expect("ours");
                if let Body::ReadIndex { context, .. } = frame.body {
                    contexts.push(context);
                }
            }
            cluster.settle();
        }
        cluster.restart(at);
        cluster.elect();
        cluster.run(3);
    }
    let count = contexts.len();
    assert!(count >= 9, "{count}");
    contexts.sort_unstable();
    contexts.dedup();
    assert_eq!(contexts.len(), count);
}

#[test]
fn a_linearizable_read_is_not_answered_by_a_leader_that_was_cut_off() {
    let mut cluster = Cluster::elected(3);
    let old = cluster.leader().expect("elected");
    cluster.lose = Box::new(move |frame| frame.from == old || frame.to == old);
    let read = cluster.node(old).read(barrier()).expect("taken");
    cluster.settle();
    assert!(cluster.answer(old, read).is_none());
    cluster.run(60);
    let new = cluster.leader().expect("elected");
    assert_ne!(old, new);
    cluster.write(new, create("/new")).expect("written");
    assert!(cluster.answer(old, read).is_none(), "no majority, no answer");
    cluster.lose = Box::new(|_| false);
    cluster.run(20);
    assert!(matches!(cluster.answer(old, read), Some(Output::Read { result: Ok(_), .. })));
    assert!(cluster.exists(old, "/new"), "the answer is as fresh as the write");
}

#[test]
fn reads_of_a_session_wait_for_its_writes_and_come_in_order() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    let session = cluster.open_session(at, 1, TTL).session;
    let get = |path: &str, consistency| Read {
        caller: Caller::Session(session),
        op: ReadOp::Get(path.parse().expect("valid")),
        consistency,
    };
    let write = cluster.submit_seq(at, session, 1, create("/mine")).expect("taken");
    let local = cluster.node(at).read(get("/mine", Consistency::Local)).expect("taken");
    let fresh = cluster.node(at).read(get("/mine", Consistency::Linearizable)).expect("taken");
    let last = cluster.node(at).read(get("/mine", Consistency::Local)).expect("taken");
    cluster.run(3);
    let order: Vec<Ticket> = cluster.outputs[&at]
        .iter()
        .filter_map(|output| match output {
            Output::Reply { ticket, result: Ok(_), .. }
            | Output::Read { ticket, result: Ok(_), .. } => Some(*ticket),
            _ => None,
        })
        .collect();
    assert_eq!(order, [write, local, fresh, last]);
}

/// Pipelined writes are applied together, but a read between two of them must see only the first.
#[test]
fn a_read_between_two_writes_of_its_session_sees_the_first_one_alone() {
    read_between_two_writes(Consistency::Local);
    // The local reads of a remote client arrive in this form.
    read_between_two_writes(Consistency::AtLeast(crate::Zxid::ZERO));
}

fn read_between_two_writes(consistency: Consistency) {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    let session = cluster.open_session(at, 1, TTL).session;
    let get = |op| Read { caller: Caller::Session(session), op, consistency };
    let path: crate::base::path::Path = "/mine".parse().expect("valid");
    let delete = Txn::new(Op::Delete { path: path.clone(), version: None });
    let first = cluster.submit_seq(at, session, 1, create("/mine")).expect("taken");
    let read = cluster.node(at).read(get(ReadOp::Get(path.clone()))).expect("taken");
    let view = cluster.node(at).read(get(ReadOp::View)).expect("taken");
    let last = cluster.submit_seq(at, session, 2, delete).expect("taken");
    cluster.run(3);
    let ticket = |output: &Output| match output {
        Output::Reply { ticket, .. } | Output::Read { ticket, .. } => Some(*ticket),
        _ => None,
    };
    let ours = [first, read, view, last];
    let order = cluster.outputs[&at].iter().filter_map(ticket).filter(|it| ours.contains(it));
    assert_eq!(order.collect::<Vec<_>>(), ours);
    let found = cluster.answer(at, read);
    assert!(matches!(found, Some(Output::Read { result: Ok(_), .. })), "{found:?}");
    let Some(Output::Read { zxid, result: Ok(ReadOutcome::View(view)), .. }) =
        cluster.answer(at, view)
    else {
        panic!("there is a view");
    };
    assert_eq!(view.zxid(), *zxid);
    assert!(view.read(&path).is_ok(), "the view stays what it was");
}

/// Returns a single member on which three reads of `large_page` use up the budget of a drain. That
/// budget is 16 ms, and each page of 900,000 bytes is charged about 7 ms.
fn with_large_page() -> (Cluster, NodeId) {
    let mut cluster = Cluster::elected(1);
    let put = Op::Put { path: "/kv/a".parse().expect("valid"), data: vec![0; 900_000].into() };
    cluster.write(id(1), put.into()).expect("written");
    (cluster, id(1))
}

/// Returns a scan of the children of `/kv`, with their data.
fn large_page(caller: Caller, consistency: Consistency) -> Read {
    let list = List::of("/kv".parse().expect("valid")).with_data();
    Read { caller, op: ReadOp::Scan { list: Box::new(list), snapshot: None }, consistency }
}

#[test]
fn a_burst_of_pages_takes_several_drains_and_delays_no_other_request() {
    let (mut cluster, at) = with_large_page();
    let page = large_page(Caller::world(), Consistency::Local);
    let pages = [(); 30].map(|()| cluster.node(at).read(page.clone()).expect("taken"));
    let others = [
        cluster.node(at).read(barrier()).expect("taken"),
        cluster.submit(at, plain(create("/other"))),
    ];
    for drains in 1..=10 {
        cluster.drain(at);
        let answered = pages.iter().take_while(|&&page| cluster.answer(at, page).is_some());
        assert_eq!(answered.count(), 3 * drains);
        assert!(others.iter().all(|&other| cluster.answer(at, other).is_some()));
        assert_eq!(cluster.node(at).has_more(), drains < 10);
    }
}

#[test]
fn pages_whose_filter_matches_nothing_use_up_the_budget_of_a_drain() {
    let mut cluster = Cluster::elected(1);
    let at = id(1);
    let path = |number| format!("/kv/{number:03}").parse().expect("valid");
    let put = |number| Op::Put { path: path(number), data: Bytes::new() };
    cluster.write(at, Txn::all((0..500).map(put))).expect("written");
    let mut list = List::of("/kv".parse().expect("valid"));
    list.only = crate::base::op::Children::Ephemeral;
    for op in [ReadOp::List(list.clone()), ReadOp::Scan { list: Box::new(list), snapshot: None }] {
        let page = Read { caller: Caller::world(), op, consistency: Consistency::Local };
        let pages = [(); 100].map(|()| cluster.node(at).read(page.clone()).expect("taken"));
        // The 100 pages examine 50,000 znodes, each charged as about 0.5 us. That takes two drains
        // of 16 ms.
        for is_complete in [false, true] {
            cluster.drain(at);
            assert_eq!(cluster.answer(at, pages[99]).is_some(), is_complete);
        }
    }
}

#[test]
fn deferred_reads_of_a_session_keep_their_order_and_precede_its_later_write() {
    for consistency in [Consistency::Local, Consistency::Linearizable] {
        let (mut cluster, at) = with_large_page();
        let session = cluster.open_session(at, 1, TTL).session;
        let page = large_page(Caller::Session(session), consistency);
        let small = Read { op: ReadOp::Barrier, ..page.clone() };
        let reads = vec![page; 10].into_iter().chain([small]);
        let tickets: Vec<_> =
            reads.map(|read| cluster.node(at).read(read).expect("taken")).collect();
        cluster.drain(at);
        assert!(cluster.node(at).has_more());
        let write = cluster.submit_seq(at, session, 1, create("/kv/later")).expect("taken");
        cluster.run(3);
        let Ok(Outcome::Created { stat, .. }) = cluster.reply(at, write) else { panic!("written") };
        let answered = cluster.outputs[&at].iter().filter_map(|output| match output {
            Output::Read { ticket, zxid, result: Ok(_) } => {
                // Only a linearizable read may see a later write of its session.
                assert!(*zxid < stat.czxid || consistency == Consistency::Linearizable);
                Some(*ticket)
            }
            _ => None,
        });
        assert_eq!(answered.collect::<Vec<_>>(), tickets);
    }
}

#[test]
fn a_write_is_applied_between_the_parts_of_a_page_unless_it_follows_in_the_session() {
    let mut cluster = Cluster::elected(1);
    let at = id(1);
    let path = |number| format!("/kv/{number:03}").parse().expect("valid");
    let put = |number| Op::Put { path: path(number), data: Bytes::new() };
    // A drain examines 512 znodes of a page, so this one takes two parts.
    cluster.write(at, Txn::all((0..999).map(put))).expect("written");
    let session = cluster.open_session(at, 1, TTL).session;
    let children = |cluster: &Cluster, ticket| match cluster.answer(at, ticket)? {
        Output::Read { result: Ok(ReadOutcome::Scanned { page, .. }), .. } => {
            Some(page.clone().decode().expect("valid").children.len())
        }
        other => panic!("{other:?}"),
    };
    let page = large_page(Caller::Session(session), Consistency::Local);
    let page = cluster.node(at).read(page).expect("taken");
    let other = cluster.submit(at, plain(create("/kv/other")));
    cluster.drain(at);
    assert!(cluster.answer(at, other).is_some());
    assert_eq!(children(&cluster, page), None);
    assert!(cluster.node(at).has_more());

    let own = cluster.submit_seq(at, session, 1, create("/kv/own")).expect("taken");
    cluster.drain(at);
    assert!(cluster.answer(at, own).is_some());
    // The page has neither `/kv/other` nor `/kv/own`, because it shows the state at its start.
    assert_eq!(children(&cluster, page), Some(999));
    assert!(!cluster.node(at).has_more());
}
