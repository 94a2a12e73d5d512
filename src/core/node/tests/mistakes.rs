//! Mistakes in a loop around a bare node are refused, named in `Status::mistakes`, or harmless.

use super::*;
use crate::base::op::Filter;

#[test]
fn a_repeated_boot_nonce_is_refused() {
    let mut cluster = Cluster::elected(1);
    let first = cluster.node(id(1)).status().incarnation.boot;
    cluster.write(id(1), create("/old")).expect("written");
    // The nonce of the previous boot, and then that of the one before it.
    for _ in 0..2 {
        let mut restored = cluster.disks.get_mut(&id(1)).expect("a disk").open();
        restored.boot.nonce = first.nonce;
        let refused = Node::open(cluster.config(id(1)), restored).err();
        assert_eq!(refused, Some(OpenError::RepeatedNonce { nonce: first.nonce }));
        cluster.restart(id(1));
    }
}

/// The loop calls `confirm` instead of `confirm_and_take`, so the messages that a write releases
/// must come out of the next `ready`.
#[test]
fn a_loop_that_only_sends_the_messages_of_ready_elects_a_leader() {
    let mut cluster = Cluster::new(3);
    for _ in 0..100 {
        cluster.now += TICK;
        let mut frames: Vec<_> = cluster.network.drain(..).collect();
        for (&member, node) in &mut cluster.nodes {
            node.tick(Now { mono: cluster.now, wall_ms: 0 }).expect("drained");
            loop {
                while let Some(ready) = node.ready() {
                    let sent = ready.messages.into_iter().map(|it| (member, it.to, it.bytes));
                    cluster.network.extend(sent);
                    if let Some((_, token)) = ready.write {
                        node.confirm(token).expect("its own token");
                    }
                }
                let Some(at) = frames.iter().position(|it| it.1 == member) else { break };
                let (from, _, bytes) = frames.remove(at);
                let _ = node.step(from, bytes);
            }
        }
    }
    assert!(cluster.leader().is_some());
}

#[test]
fn a_watch_that_waits_for_credit_is_named() {
    let mut cluster = Cluster::elected(1);
    let everything = Watch::of(Filter::Subtree(crate::Path::root()), 1);
    let watch = cluster.node(id(1)).watch(everything).expect("accepted").id;
    cluster.write(id(1), create("/a")).expect("written");
    assert_eq!(cluster.node(id(1)).status().mistakes, [], "no event is waiting");
    cluster.write(id(1), create("/b")).expect("written");
    assert_eq!(cluster.node(id(1)).status().mistakes, [Mistake::NoCredit(watch)]);
    cluster.node(id(1)).credit(watch, 1);
    cluster.settle();
    assert_eq!(cluster.node(id(1)).status().mistakes, []);
}

#[test]
fn replies_that_are_never_acknowledged_are_not_reported_as_overload() {
    // A session may have two writes whose replies it has not acknowledged. A third can be retried
    // while those are in flight, but not once they have been answered.
    let mut cluster = Cluster::with_limits(1, Limits { window_count_max: 2, ..Limits::default() });
    cluster.elect();
    let session = cluster.open_session(id(1), 1, Duration::from_secs(10)).session;
    for seq in 1..=2 {
        cluster.submit_seq(id(1), session, seq, create("/a")).expect("in the window");
    }
    let in_flight = cluster.submit_seq(id(1), session, 3, create("/b")).expect_err("full");
    assert!(in_flight.is_retryable(), "{in_flight}");
    cluster.settle();
    let answered = cluster.submit_seq(id(1), session, 3, create("/b")).expect_err("full");
    assert_eq!(answered, Misuse::NotAcknowledged.into());
    assert!(!answered.is_retryable());
    // With both replies acknowledged, the third write is accepted. `submit` panics otherwise.
    let seq = Seq { session, epoch: 1, seq: 3, acked: 2 };
    cluster.submit(id(1), Request::SessionTxn { seq, txn: create("/b") });
}
