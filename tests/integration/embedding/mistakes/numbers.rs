//! Wrong sequence numbers in the session of a bare node.
//!
//! The loop numbers the writes of a session from 1, without gaps. The cluster applies each number
//! once, and keeps its reply for a retry until the loop acknowledges it in `acked`.

use std::time::Duration;

use quorate::{
    Path,
    error::SubmitError,
    node::{Attachment, Misuse, Output, Request, Seq},
    tree::{CreateMode, Op, Txn},
};

use super::nodes::{Nodes, put};

const TTL: Duration = Duration::from_secs(60);

/// Returns the sequence number `seq` in the attached session. It acknowledges no reply.
fn place(attachment: &Attachment, seq: u64) -> Seq {
    Seq { session: attachment.session, epoch: attachment.epoch, seq, acked: 0 }
}

/// Mistake: reuses a sequence number
#[test]
fn another_command_under_the_number_of_a_write_that_timed_out_is_refused() {
    let mut nodes = Nodes::ready(3);
    let first = place(&nodes.open_session(0, TTL), 1);
    // Drop all messages, so that the write times out.
    nodes.route = |_| None;
    let reply = nodes.ask(0, Request::SessionTxn { seq: first, txn: put("/first") });
    assert!(matches!(reply, Output::Reply { result: Err(error), .. } if error.outcome_unknown()));

    let assert_refused = |nodes: &mut Nodes, index, seq| {
        let other = Request::SessionTxn { seq, txn: put("/second") };
        for request in [other, Request::CloseSession { seq }] {
            let refusal = SubmitError::OutOfSequence { expected: 2, actual: 1 };
            assert_eq!(nodes.node(index).submit(request), Err(refusal));
        }
    };
    // The write is in flight, then it is applied, and then the session moves to another node.
    assert_refused(&mut nodes, 0, first);
    nodes.route = Some;
    nodes.run_until(|nodes| nodes.members[0].node.view().read(&"/first".parse().unwrap()).is_ok());
    assert_refused(&mut nodes, 0, first);
    let moved = place(&nodes.open_session(1, TTL), 1);
    assert_refused(&mut nodes, 1, moved);
}

#[test]
fn a_true_retry_gets_the_original_reply_on_any_node() {
    let create = |mode| {
        let path = Path::new("/made").unwrap().into();
        Txn::new(Op::Create { path, data: "x".into(), mode, acl: None })
    };
    let txns = [
        put("/a"),
        create(CreateMode::PersistentSequential),
        // The log keeps a TTL in whole milliseconds. The retry must match although this one is
        // rounded.
        create(CreateMode::SequentialTtl(Duration::from_micros(90_000_500))),
        Txn::all([Op::Get { path: "/a".parse().unwrap() }]),
        // The node adds guards to this transaction, which must not make its retry look different.
        Txn::new(Op::DeleteTree { path: "/quorate".parse().unwrap() }),
    ];
    let mut nodes = Nodes::ready(3);
    let mut rounds = Vec::new();
    // The original writes, a retry on the same node, and a retry on another.
    for index in [0, 0, 1] {
        let attachment = nodes.open_session(index, TTL);
        let mut replies = Vec::new();
        for (seq, txn) in (1..).zip(txns.clone()) {
            let request = Request::SessionTxn { seq: place(&attachment, seq), txn };
            let Output::Reply { zxid, result, .. } = nodes.ask(index, request) else { panic!() };
            replies.push((zxid, result));
        }
        rounds.push(replies);
    }
    assert!(rounds[0][0].1.is_ok(), "{rounds:?}");
    assert_eq!(rounds[1], rounds[0]);
    assert_eq!(rounds[2], rounds[0]);
}

/// Mistake: skips a sequence number
#[test]
fn a_skipped_number_is_refused() {
    let mut nodes = Nodes::ready(1);
    let seq = place(&nodes.open_session(0, TTL), 2);
    let refusal = nodes.node(0).submit(Request::SessionTxn { seq, txn: put("/a") });
    assert_eq!(refusal, Err(SubmitError::OutOfSequence { expected: 1, actual: 2 }));
}

/// Mistake: acknowledges no replies
#[test]
fn writes_are_refused_if_no_reply_is_acknowledged() {
    let mut nodes = Nodes::ready(1);
    let attachment = nodes.open_session(0, TTL);
    // The end of the range only keeps the test from running forever.
    let refusal = (1..100_000).find_map(|seq| {
        nodes.drain(0);
        let request = Request::SessionTxn { seq: place(&attachment, seq), txn: put("/a") };
        nodes.node(0).submit(request).err()
    });
    assert_eq!(refusal, Some(Misuse::NotAcknowledged.into()));
}
