//! Tests of a node's watches at the edges of credit, history and progress notifications.
//!
//! Zxids count the writes of each test from 1. Nothing below `/quiet` changes while `/busy` is
//! written.

use std::num::NonZeroU32;

use super::*;
use crate::{
    base::{
        config::Limits,
        id::NodeId,
        op::{Acl, Grant, Principal, Rights},
    },
    core::{
        node::{
            Node,
            tests::{Cluster, create, plain},
        },
        request::Caller,
    },
};

const AT: NodeId = NodeId::new(1).unwrap();

/// Returns a cluster of one member, whose history has the last four changes.
fn cluster() -> Cluster {
    let mut cluster = Cluster::with_limits(1, Limits { history_count_max: 4, ..Limits::default() });
    cluster.counts_from_zero = true;
    cluster.elect();
    cluster
}

fn path(text: &str) -> Path {
    text.parse().expect("valid")
}

fn subtree(root: &str, credit: u32) -> Watch {
    Watch::of(Filter::Subtree(path(root)), credit)
}

/// Returns a watch of `/quiet` that reports its progress at that interval.
fn periodic(ticks: u32) -> Watch {
    Watch { progress_ticks: NonZeroU32::new(ticks), ..subtree("/quiet", 100) }
}

fn register(cluster: &mut Cluster, watch: Watch) -> WatchId {
    cluster.node(AT).watch(watch).expect("registered").id
}

fn put(to: &str) -> Op {
    Op::Put { path: path(to), data: "x".into() }
}

/// Writes `count` transactions to the znode at `to`.
fn write(cluster: &mut Cluster, to: &str, count: usize) {
    for _ in 0..count {
        cluster.submit(AT, plain(put(to).into()));
    }
    cluster.settle();
}

fn credit(cluster: &mut Cluster, id: WatchId, events: u32) {
    cluster.node(AT).credit(id, events);
    cluster.settle();
}

/// Describes the outputs of a watch: "3" for the events of zxid 3, and "to 3" for a progress
/// notification up to that zxid.
fn outputs(cluster: &Cluster, id: WatchId) -> Vec<String> {
    let describe = |output: &Output| match output {
        Output::Events { watch, zxid, .. } if *watch == id => Some(zxid.as_u64().to_string()),
        Output::Progress { watch, zxid } if *watch == id => Some(format!("to {}", zxid.as_u64())),
        Output::WatchEnded { watch, .. } if *watch == id => Some("ended".to_owned()),
        _ => None,
    };
    cluster.outputs[&AT].iter().filter_map(describe).collect()
}

fn assert_nothing_is_left(watches: &Watches) {
    assert!(watches.cursors.is_empty() && !watches.wants_catch_up());
    assert!(watches.by_session.is_empty() && watches.by_progress.is_empty());
    assert!(watches.by_subtree.is_empty());
}

#[test]
fn a_watch_that_has_rested_reports_a_change_at_the_end_of_its_current_interval() {
    for (ticks_at_rest, ticks_left) in [(3, 7), (33, 7), (39, 1), (40, 10)] {
        let mut cluster = cluster();
        let id = register(&mut cluster, periodic(10));
        cluster.run(ticks_at_rest);
        write(&mut cluster, "/busy", 1);
        cluster.run(ticks_left - 1);
        assert_eq!(outputs(&cluster, id), [""; 0], "after {ticks_at_rest} ticks");
        cluster.run(1);
        assert_eq!(outputs(&cluster, id), ["to 1"], "after {ticks_at_rest} ticks");

        cluster.run(20);
        cluster.node(AT).unwatch(id);
        assert_nothing_is_left(&cluster.node(AT).watches);
    }
}

/// A remote follower has no credit while its snapshot is being sent.
#[test]
fn a_report_waits_for_credit_like_an_event() {
    let mut cluster = cluster();
    write(&mut cluster, "/quiet", 1);
    let id = register(&mut cluster, subtree("/quiet", 0));
    let node = cluster.node(AT);
    assert_eq!(node.watches.report_access(id, &node.namespace), Some(Access::Granted));
    let acl = Acl::new([Grant { principal: Principal::World, rights: Rights::WRITE }]).unwrap();
    let hide = Op::SetAcl { path: path("/quiet"), acl, version: None };
    let delete = Op::Delete { path: path("/quiet"), version: None };
    cluster.write(AT, Txn::all([hide, delete])).unwrap();
    assert!(!cluster.node(AT).watches.has_access_reports());

    credit(&mut cluster, id, 1);
    assert_eq!(cluster.node(AT).watches.next_access_report(), Some((id, Access::Outdated)));
    assert_eq!(outputs(&cluster, id), [""; 0]);
}

#[test]
fn a_watch_that_has_missed_nothing_outlives_the_history_whatever_happens_to_it() {
    type Event = fn(&mut Node, WatchId);
    // Each case has the initial credit, an action after ten unrelated writes, and the outputs.
    // `resume_after_switch` simulates the installation of a snapshot.
    let cases: [(u32, Event, &[&str]); 5] = [
        (0, |_, _| {}, &["11"]),
        (1, |node, id| node.credit(id, 1), &["11"]),
        (1, |node, _| node.resume_after_switch(node.zxid()), &["11"]),
        (0, |node, _| node.resume_after_switch(node.zxid()), &["11"]),
        (0, |node, id| node.progress(id), &["11", "to 11"]),
    ];
    for (case, (initial_credit, event, expected)) in cases.into_iter().enumerate() {
        let mut cluster = cluster();
        let id = register(&mut cluster, subtree("/quiet", initial_credit));
        // The watch's first drain has no budget for catching up, so the watch cannot rely on that
        // step to move its position before the ten writes overflow the history.
        cluster.node(AT).drain.budget.close(Stage::Events);
        write(&mut cluster, "/busy", 10);
        event(cluster.node(AT), id);
        cluster.settle();
        write(&mut cluster, "/quiet", 1);
        credit(&mut cluster, id, 5);
        assert_eq!(outputs(&cluster, id), expected, "case {case}");
    }
}

#[test]
fn a_watch_without_credit_lags_only_for_an_event_that_it_would_deliver() {
    let mut cluster = cluster();
    write(&mut cluster, "/a", 1);
    let creations = Watch { kinds: vec![EventKind::Created], ..subtree("/", 1) };
    // The watch uses up its credit while it catches up. `first_without_credit` returns only a watch
    // that both lags and has no credit.
    let id = register(&mut cluster, Watch { from: Some(Zxid::ZERO), ..creations });
    assert_eq!(cluster.node(AT).watches.first_without_credit(), None);
    cluster.settle();
    write(&mut cluster, "/a", 10);
    assert_eq!(cluster.node(AT).watches.first_without_credit(), None);

    write(&mut cluster, "/b", 1);
    assert_eq!(cluster.node(AT).watches.first_without_credit(), Some(id));
    credit(&mut cluster, id, 1);
    // The watch selects only the creations, of `/a` and `/b`. The ten writes between them are
    // updates.
    assert_eq!(outputs(&cluster, id), ["1", "12"]);
}

#[test]
fn a_lagging_watch_skips_nothing_for_a_progress_request_or_a_new_state() {
    let mut cluster = cluster();
    let id = register(&mut cluster, subtree("/a", 0));
    write(&mut cluster, "/a", 2);
    let node = cluster.node(AT);
    node.progress(id);
    node.resume_after_switch(node.zxid());
    credit(&mut cluster, id, 2);
    assert_eq!(outputs(&cluster, id), ["1", "2"]);

    // The notification needs credit of its own, and is sent once.
    credit(&mut cluster, id, 1);
    assert_eq!(outputs(&cluster, id), ["1", "2", "to 2"]);
    write(&mut cluster, "/a", 1);
    credit(&mut cluster, id, 5);
    assert_eq!(outputs(&cluster, id), ["1", "2", "to 2", "3"]);
}

#[test]
fn progress_that_was_requested_without_credit_is_reported_with_the_next_credit() {
    let mut cluster = cluster();
    let id = register(&mut cluster, subtree("/quiet", 0));
    write(&mut cluster, "/busy", 1);
    cluster.node(AT).progress(id);
    credit(&mut cluster, id, 1);
    assert_eq!(outputs(&cluster, id), ["to 1"]);
}

#[test]
fn each_watch_reports_progress_one_interval_after_its_last_output_if_there_is_news() {
    let mut cluster = cluster();
    // These ticks show that an interval counts from the registration, and not from tick 0.
    cluster.run(5);
    let frequent = register(&mut cluster, periodic(1));
    let id = register(&mut cluster, periodic(3));
    let run = |cluster: &mut Cluster, ticks, expected: &[&str]| {
        cluster.run(ticks);
        assert_eq!(outputs(cluster, id), expected);
    };
    write(&mut cluster, "/busy", 1);
    // Each call runs for some ticks, and lists all outputs of the watch `id` so far.
    run(&mut cluster, 2, &[]);
    run(&mut cluster, 1, &["to 1"]);
    run(&mut cluster, 3, &["to 1"]);
    write(&mut cluster, "/quiet", 1);
    run(&mut cluster, 4, &["to 1", "2"]);

    cluster.node(AT).progress(id);
    write(&mut cluster, "/busy", 1);
    run(&mut cluster, 2, &["to 1", "2", "to 2"]);
    run(&mut cluster, 1, &["to 1", "2", "to 2", "to 3"]);
    assert_eq!(outputs(&cluster, frequent), ["to 1", "2", "to 3"]);
}

#[test]
fn a_watch_leaves_nothing_behind_however_it_ends() {
    let mut cluster = cluster();
    let session = cluster.open_session(AT, 1, Duration::from_secs(10)).session;
    // `current` misses nothing. The other two lag, and the ten writes push their position out of
    // the history. Credit then makes `compacted` end, while `lagging` is cancelled before its next
    // drain.
    let current = register(&mut cluster, Watch { caller: Caller::Session(session), ..periodic(1) });
    let lagging = register(&mut cluster, subtree("/a", 0));
    let compacted = register(&mut cluster, subtree("/a", 0));
    cluster.run(2);
    write(&mut cluster, "/a", 10);
    credit(&mut cluster, compacted, 1);
    assert_eq!(outputs(&cluster, compacted), ["ended"]);
    let node = cluster.node(AT);
    assert_eq!(node.watches.by_subtree.len(), 1, "lagging watches are not indexed");

    node.credit(lagging, 1);
    node.unwatch(lagging);
    node.unwatch(current);
    assert_nothing_is_left(&node.watches);
}

#[test]
fn each_watch_gets_one_output_for_a_transaction_that_alternates_between_filters() {
    let mut cluster = cluster();
    let ids = ["/a", "/b"].map(|root| register(&mut cluster, subtree(root, 10)));
    cluster.write(AT, Txn::all(["/a", "/b", "/a/1", "/b/1"].map(put))).unwrap();
    let counts = cluster.outputs[&AT].iter().filter_map(|output| match output {
        Output::Events { watch, events, .. } => Some((*watch, events.len())),
        _ => None,
    });
    assert_eq!(Vec::from_iter(counts), ids.map(|id| (id, 2)));
}

#[test]
fn a_write_counts_as_work_if_many_watches_select_it() {
    let mut cluster = cluster();
    // The events of up to `FEW_WATCHES` watches count as no work. If there are more, each watch is
    // charged like one change.
    let many = 2 * FEW_WATCHES;
    for _ in 0..many {
        register(&mut cluster, Watch::of(Filter::Children(path("/a")), 1));
    }
    register(&mut cluster, subtree("/b", 1));
    let watches = &cluster.node(AT).watches;
    for txn in [create("/a/1"), put("/a/1").into()] {
        assert_eq!(watches.work_of(&txn), Unit::Change.time(many as u64));
    }
    assert_eq!(watches.work_of(&create("/b/1")), Duration::ZERO);
}

#[test]
fn only_the_events_of_a_superuser_carry_acls() {
    let mut cluster = cluster();
    let rights = Rights::ALL;
    let local = Principal::Ip { addr: [127, 0, 0, 1].into(), bits: 32 };
    let grants = [Principal::World, local].map(|principal| Grant { principal, rights });
    let acl = Acl::new(grants).unwrap();
    write(&mut cluster, "/a", 1);
    cluster.write(AT, Op::SetAcl { path: path("/a"), acl, version: None }.into()).unwrap();
    for who in [Identities::none(), Identities::superuser()] {
        register(&mut cluster, Watch { caller: Caller::Plain(who), ..subtree("/a/1", 10) });
    }
    // The first write is a creation, whose event has the parent's ACL (`acl_above`). The second
    // changes the data, which does not concern the parent. Each has one event for the anonymous
    // caller, and then one for the superuser.
    write(&mut cluster, "/a/1", 2);
    let has_parent_acl = cluster.outputs[&AT].iter().filter_map(|output| match output {
        Output::Events { events, .. } => Some(events[0].acl_above.is_some()),
        _ => None,
    });
    assert_eq!(Vec::from_iter(has_parent_acl), [false, true, false, false]);
}
