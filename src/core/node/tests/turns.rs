//! Tests of work that the budget of a turn has cut short (docs/design/flow-control.md, "The budget
//! of a turn"). They use up the budget in advance, so that small inputs take several drains.
//!
//! A *switch* is the replacement of the state by a snapshot or by a peer's copy, which
//! `resume_after_switch` simulates.

use super::*;
use crate::{
    base::{
        flow::{Budget, Stage, TURN_WORK_MAX},
        id::Zxid,
        op::Filter,
    },
    core::wire::Body,
};

/// Uses up some of the budget of a drain.
type Spend = fn(&mut Budget);

const NO_APPLYING: Spend = |budget| budget.close(Stage::Apply);
const NO_EVENTS: Spend = |budget| budget.close(Stage::Events);
/// Leaves the time for a few commands.
const FEW_COMMANDS: Spend =
    |budget| budget.charge(Stage::Apply, TURN_WORK_MAX - Duration::from_micros(5));
/// Leaves the time for a few changes from the history.
const FEW_EVENTS: Spend =
    |budget| budget.charge(Stage::Events, TURN_WORK_MAX - Duration::from_nanos(500));

/// Drains a member with the budget that `spend` leaves.
fn drain_with(cluster: &mut Cluster, at: NodeId, spend: Spend) {
    spend(&mut cluster.node(at).drain.budget);
    cluster.drain(at);
}

/// Like [`Cluster::settle`], but applies `spend` to each drain of `at`.
fn settle_with(cluster: &mut Cluster, at: NodeId, spend: Spend) {
    let drain = |cluster: &mut Cluster, member| {
        if member == at { drain_with(cluster, at, spend) } else { cluster.drain(member) }
    };
    for member in Vec::from_iter(cluster.nodes.keys().copied()) {
        drain(cluster, member);
    }
    while let Some((from, to, bytes)) = cluster.network.pop_front() {
        let frame = Frame::decode(&bytes, usize::MAX).expect("our own frame");
        if cluster.nodes.contains_key(&to) && !(cluster.lose)(&frame) {
            let _ = cluster.node(to).step(from, bytes);
            drain(cluster, to);
        }
    }
}

/// Like [`Cluster::run`], but applies `spend` to each drain of `at`.
fn run_with(cluster: &mut Cluster, at: NodeId, spend: Spend, ticks: usize) {
    for _ in 0..ticks {
        settle_with(cluster, at, spend);
        cluster.now += TICK;
        let now = Now { mono: cluster.now, wall_ms: 1_000_000 };
        for node in cluster.nodes.values_mut() {
            node.tick(now).expect("drained");
        }
        settle_with(cluster, at, spend);
    }
}

/// Submits `count` commands for one entry. Each has an effect whenever it is applied.
fn submit_many(cluster: &mut Cluster, at: NodeId, count: usize) {
    for _ in 0..count {
        cluster.submit(at, plain(create_as("/n-", CreateMode::PersistentSequential)));
    }
}

fn subtree(path: &str, from: Option<Zxid>) -> Watch {
    Watch { from, ..Watch::of(Filter::Subtree(path.parse().expect("valid")), 1_000) }
}

/// Takes the outputs of a member, and describes each event by its path.
fn take_outputs(cluster: &mut Cluster, at: NodeId) -> Vec<String> {
    let mut described = Vec::new();
    for output in cluster.outputs.insert(at, Vec::new()).expect("started") {
        match output {
            Output::Events { events, .. } => {
                described.extend(events.iter().map(|event| event.path.to_string()));
            }
            Output::Reply { result: Ok(_), .. } => described.push("reply".to_owned()),
            other => described.push(format!("{other:?}")),
        }
    }
    described
}

#[test]
fn a_turn_that_completes_a_paused_entry_ends_before_the_next_one() {
    let mut cluster = Cluster::elected(1);
    let at = id(1);
    let before = cluster.node(at).status();
    // Commit three entries of 20 commands each, without applying them.
    for _ in 0..3 {
        submit_many(&mut cluster, at, 20);
        drain_with(&mut cluster, at, NO_APPLYING);
    }
    drain_with(&mut cluster, at, FEW_COMMANDS);
    assert!(cluster.node(at).is_within_entry());
    assert_eq!(cluster.node(at).status().digest, before.digest);

    // The first drain completes only the paused entry, and the second applies the other two.
    for entries in [1, 3] {
        cluster.drain(at);
        assert!(!cluster.node(at).is_within_entry());
        let status = cluster.node(at).status();
        assert_eq!(status.applied, before.applied + entries as u64);
        assert_eq!(status.znodes, before.znodes + 20 * entries, "each command is applied once");
    }
}

#[test]
fn the_first_drain_applies_all_entries_that_the_store_has_as_committed() {
    let mut cluster = Cluster::elected(3);
    let at = follower(&cluster);
    cluster.write(at, create("/a")).unwrap();
    cluster.write(at, create("/b")).unwrap();
    let restored = cluster.disks.get_mut(&at).unwrap().open();
    let commit = restored.hard_state.unwrap().commit;
    let node = Node::open(cluster.config(at), restored).unwrap();
    cluster.nodes.insert(at, node);
    drain_with(&mut cluster, at, NO_APPLYING);
    assert!(cluster.exists(at, "/a"));
    assert_eq!(cluster.node(at).status().applied, commit);
}

#[test]
fn a_snapshot_replaces_a_paused_entry_and_those_behind_it() {
    let mut cluster = snapshots::cluster();
    let leader = cluster.leader().expect("elected");
    let at = follower(&cluster);
    for _ in 0..2 {
        submit_many(&mut cluster, leader, 20);
        settle_with(&mut cluster, at, NO_APPLYING);
    }
    drain_with(&mut cluster, at, FEW_COMMANDS);
    assert!(cluster.node(at).is_within_entry());

    cluster.lose = Box::new(move |frame| frame.to == at);
    cluster.submit(leader, snapshots::overflow_log());
    settle_with(&mut cluster, at, NO_APPLYING);
    cluster.lose = Box::new(|_| false);
    run_with(&mut cluster, at, NO_APPLYING, 10);
    // Index 1 is that of the bootstrap snapshot.
    assert!(cluster.node(at).log.snapshot_index > 1, "it has installed a snapshot");
    cluster.write(leader, create("/after")).unwrap();
    assert_eq!(cluster.node(at).ended(), None);
    cluster.assert_agreement();
}

/// An image completes a paused entry on a copy of the state. If a state from a peer included that
/// entry already, the image would apply its remaining commands twice.
#[test]
fn applying_does_not_pause_in_an_entry_that_a_copied_state_includes() {
    // The members compare their states after four entries. The follower's state is corrupt, so it
    // is quarantined until it has copied that of a peer. The offers of such a copy are lost at
    // first.
    let limits = Limits { compare_entries_max: 4, ..Limits::default() };
    let mut cluster = Cluster::with_limits(3, limits);
    let leader = cluster.elect();
    let at = follower(&cluster);
    cluster.write(leader, create("/a")).unwrap();
    cluster.node(at).namespace.corrupt_data("/a", Bytes::from_static(b"y"));
    cluster.lose = Box::new(|frame| matches!(frame.body, Body::StateOffer { .. }));
    let set = Op::Set { path: "/a".parse().unwrap(), data: Bytes::new(), version: None };
    for _ in 0..10 {
        cluster.write(leader, set.clone().into()).unwrap();
    }
    assert!(cluster.node(at).is_quarantined());

    // This budget would pause after every command.
    let one_step: Spend =
        |budget| budget.charge(Stage::Apply, TURN_WORK_MAX - Duration::from_nanos(1));
    cluster.lose = Box::new(|_| false);
    for _ in 0..25 {
        run_with(&mut cluster, at, one_step, 1);
        // The index of an image counts a paused entry, so a pause would put it beyond the leader's.
        assert!(cluster.node(at).image().index() <= cluster.node(leader).image().index());
    }
    assert!(!cluster.node(at).is_quarantined());
}

#[test]
fn a_watch_that_is_registered_just_before_a_write_is_applied_keeps_the_order() {
    // A current watch gets the event before the reply. One that replays the history does not delay
    // the reply.
    let cases =
        [(None, ["/new", "reply"].as_slice()), (Some(Zxid::ZERO), &["reply", "/old", "/new"])];
    for (from, expected) in cases {
        let mut cluster = Cluster::elected(1);
        let at = id(1);
        cluster.write(at, create("/old")).unwrap();
        take_outputs(&mut cluster, at);
        cluster.submit(at, plain(create("/new")));
        drain_with(&mut cluster, at, NO_APPLYING);
        cluster.node(at).watch(subtree("/", from)).unwrap();
        cluster.drain(at);
        assert_eq!(take_outputs(&mut cluster, at), expected);
    }
}

#[test]
fn a_watch_catches_up_in_steps_whether_or_not_the_history_has_its_events() {
    // The first watch selects all 21 changes, and the second has to skip 20 of them.
    for (path, count) in [("/", 21), ("/last", 1)] {
        let mut cluster = Cluster::elected(1);
        let at = id(1);
        submit_many(&mut cluster, at, 20);
        cluster.write(at, create("/last")).unwrap();
        take_outputs(&mut cluster, at);

        cluster.node(at).watch(subtree(path, Some(Zxid::ZERO))).unwrap();
        drain_with(&mut cluster, at, FEW_EVENTS);
        assert!(cluster.node(at).has_more(), "{path}");
        for _ in 0..21 {
            drain_with(&mut cluster, at, FEW_EVENTS);
        }
        assert_eq!(take_outputs(&mut cluster, at).len(), count, "{path}");
    }
}

/// The events of a large transaction are built once as a shared list, and then copied for each
/// watch. If applying went on, the queue of such lists could grow faster than it is copied.
#[test]
fn a_bare_node_applies_nothing_while_shared_events_wait_to_be_copied() {
    let mut cluster = Cluster::elected(1);
    let at = id(1);
    // The events of a transaction are shared if it has more than eight changes.
    submit_many(&mut cluster, at, 9);
    cluster.settle();
    cluster.node(at).watch(subtree("/", None)).unwrap();
    let path = |number| format!("/n-{number:010}").parse().unwrap();
    let delete = |number| Op::Delete { path: path(number), version: None };
    cluster.submit(at, plain(Txn::all((0..9).map(delete))));
    cluster.submit(at, plain(create("/later")));
    drain_with(&mut cluster, at, NO_EVENTS);
    assert!(!cluster.exists(at, "/n-0000000000") && !cluster.exists(at, "/later"));
    cluster.drain(at);
    cluster.drain(at);
    assert!(cluster.exists(at, "/later"));
}

#[test]
fn applying_waits_for_the_watches_that_were_current_when_the_state_was_replaced() {
    // A watch without a position is current, and delays the write. One that replays the history
    // does not.
    for (from, is_applied) in [(None, false), (Some(Zxid::ZERO), true)] {
        let mut cluster = Cluster::elected(1);
        let at = id(1);
        cluster.write(at, create("/old")).unwrap();
        let node = cluster.node(at);
        let watch = node.watch(subtree("/", from)).unwrap().id;
        node.resume_after_switch(node.zxid());
        cluster.submit(at, plain(create("/new")));
        drain_with(&mut cluster, at, NO_EVENTS);
        assert_eq!(cluster.exists(at, "/new"), is_applied);

        cluster.node(at).unwatch(watch);
        cluster.drain(at);
        assert!(cluster.exists(at, "/new"), "a cancelled watch holds up nothing");
    }
}

#[test]
fn after_the_state_was_replaced_the_replies_of_a_session_wait_for_all_watches() {
    let mut cluster = Cluster::elected(1);
    let at = id(1);
    let writer = cluster.open_session(at, 1, Duration::from_secs(10)).session;
    let closing = cluster.open_session(at, 2, Duration::from_secs(10)).session;
    cluster.write(at, create("/old")).unwrap();
    let node = cluster.node(at);
    node.watch(subtree("/", Some(Zxid::ZERO))).unwrap();
    node.resume_after_switch(node.zxid());
    cluster.submit_seq(at, writer, 1, create("/new")).unwrap();
    let seq = Seq { session: closing, epoch: 1, seq: 1, acked: 0 };
    let close = cluster.submit(at, Request::CloseSession { seq });
    drain_with(&mut cluster, at, NO_EVENTS);
    // The close is answered at once, because a closed session has no cached reply from which it
    // could be answered later.
    assert!(cluster.reply(at, close).is_ok());

    take_outputs(&mut cluster, at);
    cluster.drain(at);
    assert_eq!(take_outputs(&mut cluster, at), ["/old", "/new", "reply"]);
}
