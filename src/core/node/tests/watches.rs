//! Tests that watches resume, can lag within the history, and never skip events silently.
//!
//! Zxids count the transactions of each test from 1. The number passed to `subtree` is the credit.

use super::*;
use crate::base::flow::Source;
use crate::base::{
    id::Zxid,
    op::{Detail, Event, EventKind, Filter},
};
use std::num::NonZeroU32;

fn subtree(path: &str, from: Option<Zxid>, credit: u32) -> Watch {
    Watch { from, ..Watch::of(Filter::Subtree(path.parse().expect("valid")), credit) }
}

/// Returns the zxid and the event paths of each transaction that a watch delivered.
fn delivered(cluster: &Cluster, at: NodeId, id: WatchId) -> Vec<(u64, Vec<String>)> {
    let outputs = cluster.outputs[&at].iter();
    outputs
        .filter_map(|output| match output {
            Output::Events { watch, zxid, events } if *watch == id => {
                let paths = events.iter().map(|event| event.path.to_string()).collect();
                Some((zxid.as_u64(), paths))
            }
            _ => None,
        })
        .collect()
}

#[test]
fn a_watch_delivers_each_change_once_and_before_the_reply() {
    let mut cluster = Cluster::elected(3);
    let at = id(1);
    cluster.write(at, create("/a")).expect("written");
    let armed = cluster.node(at).watch(subtree("/a", None, 100)).expect("armed");
    assert!(
        armed.view.stat(&"/a".parse().expect("valid")).is_ok_and(|it| it.is_some()),
        "read and armed at once"
    );
    let ticket = cluster.submit(at, plain(create("/a/b")));
    cluster.write(at, create("/other")).expect("written");
    cluster.settle();
    assert_eq!(delivered(&cluster, at, armed.id).len(), 1);
    let position = |wanted: &dyn Fn(&Output) -> bool| {
        cluster.outputs[&at].iter().position(wanted).expect("it is there")
    };
    let event = position(&|output| matches!(output, Output::Events { .. }));
    let reply = position(&|it| matches!(it, Output::Reply { ticket: its, .. } if *its == ticket));
    assert!(event < reply);
}

#[test]
fn a_watch_resumes_on_another_member_without_a_gap() {
    let mut cluster = Cluster::elected(3);
    let first = cluster.node(id(1)).watch(subtree("/", None, 100)).expect("armed");
    for n in 0..5 {
        cluster.write(id(1), create(&format!("/n{n}"))).expect("written");
    }
    let last = delivered(&cluster, id(1), first.id).last().expect("events").0;
    cluster.kill(id(1));
    cluster.elect();
    for n in 5..9 {
        cluster.write(id(2), create(&format!("/n{n}"))).expect("written");
    }
    cluster.run(2);
    let from = Some(Zxid::new(last));
    let second = cluster.node(id(3)).watch(subtree("/", from, 100)).expect("armed");
    cluster.settle();
    let paths: Vec<String> =
        delivered(&cluster, id(3), second.id).into_iter().flat_map(|(_, paths)| paths).collect();
    assert_eq!(paths, ["/n5", "/n6", "/n7", "/n8"]);
}

/// The client moves to a member that has not yet applied a transaction that it has seen.
#[test]
fn a_watch_from_a_later_transaction_waits_for_it() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let behind = (1..=3).map(id).find(|&it| it != leader).expect("a follower");
    cluster.lose = Box::new(move |frame| frame.to == behind);
    let Ok(Outcome::Created { stat, .. }) = cluster.write(leader, create("/seen")) else {
        panic!("written")
    };
    let from = stat.czxid;
    let applied = cluster.nodes[&behind].status().zxid;
    let refused = cluster.node(behind).watch(subtree("/", Some(from), 100)).map(|_| ());
    assert_eq!(refused, Err(SubmitError::Behind { from, applied }));
    cluster.lose = Box::new(|_| false);
    let consistency = Consistency::AtLeast(from);
    let read = Read { caller: Caller::world(), op: ReadOp::Barrier, consistency };
    let ticket = cluster.node(behind).read(read).expect("taken");
    cluster.run(4);
    assert!(matches!(cluster.answer(behind, ticket), Some(Output::Read { result: Ok(_), .. })));
    let armed = cluster.node(behind).watch(subtree("/", Some(from), 100)).expect("armed");
    assert!(armed.view.stat(&"/seen".parse().expect("valid")).is_ok_and(|it| it.is_some()));
    cluster.write(leader, create("/next")).expect("written");
    cluster.run(2);
    assert_eq!(delivered(&cluster, behind, armed.id).len(), 1);
}

#[test]
fn a_session_that_moves_leaves_no_watch_behind() {
    let mut cluster = Cluster::elected(3);
    let (first, second) = (id(1), id(2));
    let session = cluster.open_session(first, 5, Duration::from_secs(10)).session;
    let its = |session| Watch { caller: Caller::Session(session), ..subtree("/", None, 100) };
    let watch = cluster.node(first).watch(its(session)).expect("armed").id;
    let other = cluster.node(first).watch(subtree("/", None, 100)).expect("armed").id;
    let refused = cluster.node(second).watch(its(session)).map(|_| ());
    // A watch names no epoch, so the error has 0.
    assert_eq!(refused, Err(SubmitError::NotAttached { session, epoch: 0 }));
    cluster.write(second, create("/before")).expect("written");
    let secret = Secret::from_bytes([5; 16]);
    cluster.submit(second, attach(session, secret, 2));
    cluster.run(2);
    cluster.write(second, create("/after")).expect("written");
    cluster.run(2);
    assert_eq!(delivered(&cluster, first, watch).len(), 1, "nothing after it moved");
    let ended = Output::WatchEnded { watch, cause: WatchEnd::Detached };
    assert_eq!(cluster.outputs[&first].iter().filter(|it| **it == ended).count(), 1);
    assert_eq!(delivered(&cluster, first, other).len(), 2, "others go on");
    assert_eq!(cluster.nodes[&first].status().watches, 1);
}

#[test]
fn a_slow_consumer_lags_and_reads_on() {
    let mut cluster = Cluster::elected(1);
    let armed = cluster.node(id(1)).watch(subtree("/", None, 2)).expect("armed");
    for n in 0..10 {
        cluster.write(id(1), create(&format!("/n{n}"))).expect("written");
    }
    assert_eq!(delivered(&cluster, id(1), armed.id).len(), 2, "as many as it has credit for");
    cluster.node(id(1)).credit(armed.id, 3);
    cluster.settle();
    assert_eq!(delivered(&cluster, id(1), armed.id).len(), 5);
    cluster.node(id(1)).credit(armed.id, 100);
    cluster.write(id(1), create("/last")).expect("written");
    let paths: Vec<String> =
        delivered(&cluster, id(1), armed.id).into_iter().flat_map(|(_, paths)| paths).collect();
    assert_eq!(paths.len(), 11);
    assert_eq!(paths.last().map(String::as_str), Some("/last"));
}

#[test]
fn past_the_history_a_watch_ends_compacted_and_never_skips() {
    let limits = Limits { history_count_max: 5, ..Limits::default() };
    let mut cluster = Cluster::with_limits(1, limits);
    cluster.elect();
    let quiet = cluster.node(id(1)).watch(subtree("/quiet", None, 1)).expect("armed");
    let slow = cluster.node(id(1)).watch(subtree("/", None, 1)).expect("armed");
    for n in 0..20 {
        cluster.write(id(1), create(&format!("/n{n}"))).expect("written");
    }
    cluster.node(id(1)).credit(slow.id, 1);
    cluster.settle();
    let ended = cluster.outputs[&id(1)].iter().find_map(|output| match output {
        Output::WatchEnded { watch, cause } if *watch == slow.id => Some(*cause),
        _ => None,
    });
    let Some(WatchEnd::Compacted { resume_at }) = ended else { panic!("{ended:?}") };
    assert!(matches!(
        cluster.node(id(1)).watch(subtree("/", Some(Zxid::new(1)), 1)),
        Err(SubmitError::Compacted { .. })
    ));
    let again = cluster.node(id(1)).watch(subtree("/", Some(resume_at), 100)).expect("armed");
    cluster.settle();
    // The oldest position that can be resumed yields the whole history, which has five changes.
    assert_eq!(delivered(&cluster, id(1), again.id).len(), 5);
    // A watch without matching events does not lag, however much history was trimmed.
    cluster.write(id(1), create("/quiet")).expect("written");
    assert_eq!(delivered(&cluster, id(1), quiet.id).len(), 1);
}

#[test]
fn filters_select_their_paths() {
    let mut cluster = Cluster::elected(1);
    cluster.write(id(1), create("/a")).expect("written");
    let path: crate::Path = "/a".parse().expect("valid");
    let mut arm = |filter| cluster.node(id(1)).watch(Watch::of(filter, 100)).expect("armed").id;
    let node = arm(Filter::Node(path.clone()));
    let children = arm(Filter::Children(path.clone()));
    let below = arm(Filter::Subtree(path.clone()));
    let ended = arm(Filter::Subtree(path.clone()));
    cluster.node(id(1)).unwatch(ended);
    cluster.write(id(1), create("/a/b")).expect("written");
    cluster.write(id(1), create("/a/b/c")).expect("written");
    cluster.write(id(1), set("/a", "")).expect("written");
    cluster.write(id(1), set("/a/b", "")).expect("written");
    cluster.write(id(1), create("/ab")).expect("written");
    let of = |watch| -> Vec<(EventKind, String)> {
        let outputs = cluster.outputs[&id(1)].iter();
        outputs
            .filter_map(|output| match output {
                Output::Events { watch: it, events, .. } if *it == watch => Some(events),
                _ => None,
            })
            .flatten()
            .map(|event| (event.kind, event.path.to_string()))
            .collect()
    };
    let (created, changed) = (EventKind::Created, EventKind::DataChanged);
    assert_eq!(of(node), [(changed, "/a".into())]);
    assert_eq!(of(children), [(created, "/a/b".into())]);
    assert_eq!(
        of(below),
        [
            (created, "/a/b".into()),
            (created, "/a/b/c".into()),
            (changed, "/a".into()),
            (changed, "/a/b".into())
        ]
    );
    assert!(of(ended).is_empty());
}

#[test]
#[ignore = "slow"]
fn watches_that_catch_up_leave_time_for_ticks() {
    let mut cluster = Cluster::elected(1);
    let at = id(1);
    for n in 0..2_000 {
        cluster.write(at, create(&format!("/n{n}"))).expect("written");
    }
    let watches: Vec<WatchId> = (0..120)
        .map(|_| cluster.node(at).watch(subtree("/", Some(Zxid::ZERO), 10_000)).expect("armed").id)
        .collect();
    let mut drains = 0;
    loop {
        let before = cluster.outputs[&at].len();
        cluster.drain(at);
        let events = cluster.outputs[&at].len() - before;
        // This bound is generous, but far below the 240,000 events of all watches.
        assert!(events <= 65_536, "{events} events in one drain");
        drains += 1;
        cluster.now += TICK;
        let now = Now { mono: cluster.now, wall_ms: 1 };
        cluster.node(at).tick(now).expect("drained, so it is ticked in between");
        if !cluster.nodes[&at].has_more() {
            break;
        }
    }
    assert!(drains > 3, "{drains}");
    for watch in watches {
        assert_eq!(delivered(&cluster, at, watch).len(), 2_000, "none left out");
    }
}

fn set(path: &str, data: &'static str) -> Txn {
    let path = path.parse().expect("valid");
    Op::Set { path, data: Bytes::from_static(data.as_bytes()), version: None }.into()
}

/// Returns all events that a watch delivered.
fn events(cluster: &Cluster, at: NodeId, id: WatchId) -> Vec<Event> {
    let outputs = cluster.outputs[&at].iter();
    let delivered = outputs.filter_map(|output| match output {
        Output::Events { watch, events, .. } if *watch == id => Some(events.clone()),
        _ => None,
    });
    delivered.flatten().collect()
}

/// Describes the outputs of a watch: "3" for the events of zxid 3, "to 3" for a progress
/// notification up to that zxid, and the cause for its end.
fn marks(cluster: &Cluster, at: NodeId, id: WatchId) -> Vec<String> {
    let outputs = cluster.outputs[&at].iter();
    let mark = |output: &Output| match output {
        Output::Events { watch, zxid, .. } if *watch == id => Some(format!("{}", zxid.as_u64())),
        Output::Progress { watch, zxid } if *watch == id => Some(format!("to {}", zxid.as_u64())),
        Output::WatchEnded { watch, cause } if *watch == id => Some(format!("{cause:?}")),
        _ => None,
    };
    outputs.filter_map(mark).collect()
}

/// ZooKeeper's data, existence and child watches each end with their first event.
#[test]
fn a_one_shot_watch_fires_once_and_is_gone() {
    let mut cluster = Cluster { counts_from_zero: true, ..Cluster::new(1) };
    cluster.elect();
    let at = id(1);
    cluster.write(at, create("/a")).expect("written");
    let path = |text: &str| -> crate::Path { text.parse().expect("valid") };
    let once = |filter, kinds: &[EventKind]| Watch {
        once: true,
        kinds: kinds.to_vec(),
        ..Watch::of(filter, 100)
    };
    // An empty list of kinds selects all of them.
    let (changed, deleted) = (EventKind::DataChanged, EventKind::Deleted);
    let data = once(Filter::Node(path("/a")), &[changed, deleted]);
    let child = once(Filter::Children(path("/a")), &[]);
    let exists = once(Filter::Node(path("/b")), &[EventKind::Created, changed, deleted]);
    let again = Watch { from: Some(Zxid::ZERO), ..once(Filter::Subtree(path("/")), &[]) };
    let mut arm = |watch: &Watch| cluster.node(at).watch(watch.clone()).expect("armed").id;
    let ids = [arm(&data), arm(&child), arm(&exists), arm(&again)];
    // `/a` was created at zxid 1. The ACL is zxid 2, the sets are 3 and 4, and the creations 5 to
    // 7.
    let acl = crate::base::op::Acl::open();
    cluster.write(at, Op::SetAcl { path: path("/a"), acl, version: None }.into()).expect("set");
    for _ in 0..2 {
        cluster.write(at, set("/a", "")).expect("written");
    }
    for name in ["/b", "/a/1", "/a/2"] {
        cluster.write(at, create(name)).expect("written");
    }
    let delivered: Vec<_> = ids.iter().map(|id| marks(&cluster, at, *id)).collect();
    assert_eq!(delivered, [["3", "Fired"], ["6", "Fired"], ["5", "Fired"], ["1", "Fired"]]);
    assert_eq!(cluster.nodes[&at].status().watches, 0);
    // It also delivers only one transaction when it starts in the history.
    let again = cluster.node(at).watch(again).expect("armed").id;
    cluster.settle();
    assert_eq!(marks(&cluster, at, again), ["1", "Fired"]);
    // The deletion of the parent also triggers its child watch.
    let child = cluster.node(at).watch(child).expect("armed").id;
    let path = path("/a");
    cluster.write(at, Op::DeleteTree { path }.into()).expect("deleted");
    assert_eq!(marks(&cluster, at, child), ["8", "Fired"]);
    // The events are the deletions of `/a/1`, `/a/2` and `/a`.
    assert_eq!(events(&cluster, at, child).len(), 3);
}

#[test]
fn a_watch_delivers_the_requested_kinds_and_detail() {
    let mut cluster = Cluster::elected(3);
    let at = id(1);
    let filter = Filter::Subtree(crate::Path::root());
    let kinds = vec![EventKind::DataChanged];
    let watch = Watch { kinds, detail: Detail::BeforeAndAfter, ..Watch::of(filter, 1) };
    let watch = cluster.node(at).watch(watch).expect("armed").id;
    let plain = cluster.node(at).watch(subtree("/", None, 100)).expect("armed").id;
    cluster.write(at, create("/a")).expect("written");
    cluster.write(at, set("/a", "1")).expect("written");
    // The watch lags. Events from the history have the same detail as live ones.
    cluster.write(at, set("/a", "2")).expect("written");
    cluster.node(at).credit(watch, 10);
    cluster.settle();
    let data = |content: &Option<Box<crate::base::op::Content>>| {
        content.as_ref().map(|it| String::from_utf8_lossy(&it.data).into_owned())
    };
    let delivered: Vec<_> = events(&cluster, at, watch)
        .iter()
        .map(|event| (data(&event.before), data(&event.after)))
        .collect();
    let some = |text: &str| Some(text.to_string());
    // `create` has given the znode the data `x`.
    assert_eq!(delivered, [(some("x"), some("1")), (some("1"), some("2"))]);
    let delivered = events(&cluster, at, plain);
    assert_eq!(delivered.len(), 3);
    assert!(delivered.iter().all(|event| event.before.is_none() && event.after.is_none()));
}

#[test]
fn a_watch_reports_its_progress() {
    let mut cluster = Cluster { counts_from_zero: true, ..Cluster::new(1) };
    cluster.elect();
    let at = id(1);
    let filter = Filter::Subtree("/quiet".parse().expect("valid"));
    let quiet = Watch { progress_ticks: NonZeroU32::new(4), ..Watch::of(filter.clone(), 3) };
    let quiet = cluster.node(at).watch(quiet).expect("armed").id;
    let asked = cluster.node(at).watch(Watch::of(filter, 2)).expect("armed").id;
    cluster.run(10);
    assert!(marks(&cluster, at, quiet).is_empty(), "there is nothing new to say");
    for name in ["/a", "/b"] {
        cluster.write(at, create(name)).expect("written");
    }
    cluster.run(4);
    assert_eq!(marks(&cluster, at, quiet), ["to 2"], "after four ticks");
    cluster.write(at, create("/quiet")).expect("written");
    cluster.run(3);
    assert_eq!(marks(&cluster, at, quiet), ["to 2", "3"]);
    cluster.write(at, create("/c")).expect("written");
    cluster.run(2);
    assert_eq!(marks(&cluster, at, quiet), ["to 2", "3", "to 4"]);
    // A notification uses credit too, so `quiet` has used all three. `asked` has one of its two
    // left after the event of zxid 3, so only the first request below is answered at once.
    cluster.write(at, create("/d")).expect("written");
    cluster.run(10);
    assert_eq!(marks(&cluster, at, quiet).len(), 3);
    for _ in 0..2 {
        cluster.node(at).progress(asked);
        cluster.settle();
        assert_eq!(marks(&cluster, at, asked), ["3", "to 5"]);
    }
    cluster.write(at, create("/quiet/e")).expect("written");
    cluster.node(at).credit(asked, 2);
    cluster.settle();
    assert_eq!(marks(&cluster, at, asked), ["3", "to 5", "6", "to 6"], "behind the event");
}

#[test]
#[ignore = "slow"]
fn other_flows_do_not_wait_for_the_replays_of_one_client() {
    let mut cluster = Cluster::elected(1);
    let at = id(1);
    for n in 0..2_000 {
        cluster.write(at, create(&format!("/n{n}"))).expect("written");
    }
    let node = cluster.node(at);
    for _ in 0..2_000 {
        node.watch(subtree("/other", Some(Zxid::ZERO), 10)).expect("armed");
    }
    // The next watch belongs to another client, and so to another *flow*: the node shares its work
    // fairly among flows.
    node.set_source(Source::Connection { queue: 1, number: 1 });
    let other = node.watch(subtree("/n8", Some(Zxid::ZERO), 10)).expect("armed");
    cluster.drain(at);
    assert!(cluster.nodes[&at].has_more(), "the replays take several turns");
    assert_eq!(delivered(&cluster, at, other.id).len(), 1);
}
