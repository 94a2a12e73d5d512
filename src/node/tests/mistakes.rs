//! Mistakes in a loop around a bare node are refused, named in `Status::mistakes`, or harmless.

use super::*;
use crate::{
    op::Filter,
    recipes::{Action, Input, Layout, Lock, State},
};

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
fn ticks_of_an_undrained_node_are_named_but_a_repeated_tick_is_not() {
    let mut cluster = Cluster::elected(1);
    let tick_after_input = |cluster: &mut Cluster| {
        cluster.now += TICK;
        let now = Now { mono: cluster.now, wall_ms: 0 };
        cluster.submit(id(1), plain(create("/a")));
        assert_eq!(cluster.node(id(1)).tick(now), Err(Misuse::NotDrained));
        cluster.drain(id(1));
    };
    // A loop that drains the node and repeats the refused tick makes no mistake.
    for _ in 0..5 {
        tick_after_input(&mut cluster);
        cluster.tick_all();
    }
    assert_eq!(cluster.node(id(1)).status().mistakes, []);
    // A refused tick that is not repeated is a mistake, whether or not the next one is accepted.
    for refuses_every_tick in [true, false] {
        tick_after_input(&mut cluster);
        if refuses_every_tick {
            tick_after_input(&mut cluster)
        } else {
            cluster.run(1)
        }
        assert_eq!(cluster.node(id(1)).status().mistakes, [Mistake::TicksRefused]);
        // A mistake is reported for 1,200 ticks.
        cluster.run(1_201);
        assert_eq!(cluster.node(id(1)).status().mistakes, []);
    }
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

/// The create times out during a partition, and is applied after the contender has given up.
#[test]
fn a_recipe_removes_a_znode_whose_creation_had_timed_out() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    cluster.write(at, create("/lock")).expect("written");
    let session = cluster.open_session(at, 1, Duration::from_secs(120)).session;
    let path: crate::Path = "/lock".parse().expect("valid");
    let mut lock = Lock::new(Layout::Curator, path.clone());
    let mut seq = 0;
    // A minimal loop around the recipe: it feeds replies to the lock, and performs the lock's
    // actions.
    let mut run = |cluster: &mut Cluster, lock: &mut Lock, ticks| {
        for _ in 0..ticks {
            for output in std::mem::take(cluster.outputs.get_mut(&at).expect("started")) {
                if let Output::Reply { zxid, result, .. } = output {
                    let result = result.map(|it| it.expect("an outcome")).map_err(Into::into);
                    lock.handle(Input::Replied { zxid, result });
                }
            }
            let (view, zxid) = (cluster.node(at).view(), cluster.node(at).zxid());
            match lock.action() {
                Some(Action::Submit(txn)) => {
                    seq += 1;
                    cluster.submit_seq(at, session, seq, txn).expect("accepted");
                }
                Some(Action::List { path, .. }) => {
                    let children = view.list(&List::of(path)).expect("it exists").children;
                    let names = children.into_iter().map(|it| it.name).collect();
                    // `false` says that no further page follows.
                    lock.handle(Input::Listed { zxid, result: Ok((names, false)) });
                }
                Some(Action::Get { path, .. }) => {
                    lock.handle(Input::Read { zxid, result: Ok(view.read(&path).ok()) });
                }
                _ => {}
            }
            cluster.run(1);
        }
    };
    cluster.lose = Box::new(move |frame| frame.from == at || frame.to == at);
    // The arguments are the contender's random id and the data of its znode.
    lock.acquire([1; 16], Bytes::new());
    run(&mut cluster, &mut lock, 2);
    lock.release();
    // This is more than two request timeouts of 200 ticks.
    run(&mut cluster, &mut lock, 450);
    cluster.lose = Box::new(|_| false);
    run(&mut cluster, &mut lock, 100);

    let (_, parent) = cluster.node(at).view().read(&path).expect("it exists");
    // `cversion` counts the creations and deletions of children.
    assert_eq!(parent.cversion, 2, "the contender's znode was created, and then deleted");
    assert_eq!(lock.state(cluster.now), State::Idle);
}
