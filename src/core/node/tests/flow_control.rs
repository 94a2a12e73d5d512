//! Tests of the budget of a turn, of flows and of windows (docs/design/flow-control.md).
//!
//! The large counts in these tests make the work exceed one budget.

use super::*;
use crate::{
    Path,
    base::op::{Acl, Children, Detail, Filter, Grant, Identity, List, OpError, Principal, Rights},
};

const TTL: Duration = Duration::from_secs(10);

fn path(text: &str) -> Path {
    text.parse().expect("valid")
}

fn put(to: &str, bytes: usize) -> Op {
    Op::Put { path: path(to), data: vec![0; bytes].into() }
}

/// Returns a cluster whose leader has `count` znodes below `/a`.
fn filled(founders: u64, count: usize) -> (Cluster, NodeId) {
    let mut cluster = Cluster::new(founders);
    let leader = cluster.elect();
    cluster.write(leader, Txn::all((0..count).map(|n| put(&format!("/a/{n}"), 0)))).unwrap();
    finish(&mut cluster);
    (cluster, leader)
}

/// Settles until no member has paused work.
fn finish(cluster: &mut Cluster) {
    while cluster.nodes.values().any(Node::has_more) {
        cluster.settle();
    }
    cluster.settle();
}

/// Returns a transaction that deletes the subtree `/a` and then fails. It costs much work and has
/// no effect, so it can be repeated.
fn refused_deletion() -> Txn {
    Txn::all([Op::DeleteTree { path: path("/a") }, Op::Delete { path: path("/b"), version: None }])
}

/// Makes the only member pause within an entry, between the creation of `/first` and that of
/// `/last`. Returns the ticket of the latter.
fn pause_within_entry(cluster: &mut Cluster, at: NodeId) -> Ticket {
    cluster.submit(at, plain(create("/first")));
    // The caller has put 3,000 znodes below `/a`, so these deletions exceed the budget.
    (0..7).for_each(|_| _ = cluster.submit(at, plain(refused_deletion())));
    let last = cluster.submit(at, plain(create("/last")));
    cluster.drain(at);
    assert!(cluster.node(at).is_within_entry() && cluster.node(at).has_more());
    assert!(cluster.exists(at, "/first") && !cluster.exists(at, "/last"));
    last
}

#[test]
#[ignore = "slow"]
fn applying_pauses_between_commands_and_images_and_digests_have_whole_entries() {
    let (mut cluster, at) = filled(1, 3_000);
    let before = cluster.node(at).status();
    let last = pause_within_entry(&mut cluster, at);
    let paused = cluster.node(at).status();
    assert_eq!((paused.applied, paused.digest), (before.applied, before.digest));
    // An image completes the paused entry on a copy of the state, so it equals the later one.
    let image: Vec<Bytes> = cluster.node(at).image().chunks().collect();
    finish(&mut cluster);
    assert!(cluster.reply(at, last).is_ok());
    assert_eq!(cluster.node(at).status().applied, before.applied + 1);
    assert!(cluster.node(at).image().chunks().eq(image));
}

#[test]
#[ignore = "slow"]
fn no_snapshot_begins_within_an_entry_and_a_restart_applies_all_at_once() {
    let (mut cluster, at) = filled(1, 3_000);
    pause_within_entry(&mut cluster, at);
    cluster.node(at).log.demand_snapshot();
    let now = Now { mono: cluster.now + TICK, wall_ms: 0 };
    cluster.node(at).tick(now).unwrap();
    // `local` is the snapshot that the member is writing for its own log.
    assert!(cluster.node(at).transfers.local.is_none());
    finish(&mut cluster);
    cluster.run(20);
    // Index 1 is that of the bootstrap snapshot.
    assert!(cluster.node(at).log.snapshot_index > 1);
    cluster.restart(at);
    cluster.drain(at);
    assert!(cluster.exists(at, "/last"));
}

#[test]
#[ignore = "slow"]
fn a_small_write_passes_heavy_commands() {
    let (mut cluster, at) = filled(1, 1_000);
    let session = cluster.open_session(at, 1, TTL).session;
    let heavy = Vec::from_iter((0..40).map(|_| cluster.submit(at, plain(refused_deletion()))));
    let small = cluster.submit_seq(at, session, 1, create("/small")).unwrap();
    while cluster.answer(at, small).is_none() {
        cluster.drain(at);
    }
    let answered = heavy.iter().filter(|ticket| cluster.answer(at, **ticket).is_some()).count();
    // The small write has passed more than half of the 40 heavy ones.
    assert!(answered < 20, "{answered}");
    finish(&mut cluster);
    assert!(heavy.iter().all(|ticket| cluster.answer(at, *ticket).is_some()));
}

#[test]
fn a_session_finds_room_and_passes_a_flood_that_fills_the_member() {
    let limits = Limits { pending_count_max: 4_096, ..Limits::default() };
    let mut cluster = Cluster { counts_from_zero: true, ..Cluster::with_limits(3, limits) };
    let at = cluster.elect();
    let session = cluster.open_session(at, 1, TTL).session;
    let flood = || cluster.node(at).submit(plain(put("/a", 200).into())).ok();
    assert_eq!(std::iter::from_fn(flood).count(), 4_096);
    let small = cluster.submit_seq(at, session, 1, create("/small")).unwrap();
    cluster.settle();
    let Some(Output::Reply { zxid, .. }) = cluster.answer(at, small) else { panic!("no reply") };
    // The zxid shows how many writes of the flood went first. Without turns, all 4,096 would.
    assert!(zxid.as_u64() < 1_000, "{zxid:?}");
}

#[test]
#[ignore = "slow"]
fn a_write_waits_for_the_pages_that_must_not_see_it_instead_of_reading_them_in_one_turn() {
    let (mut cluster, at) = filled(1, 2_000);
    let session = cluster.open_session(at, 1, TTL).session;
    // No child is ephemeral, so each of these lists examines all 2,000.
    let op = ReadOp::List(List::of(path("/a")).only(Children::Ephemeral));
    let read = Read { caller: Caller::Session(session), op, consistency: Consistency::Local };
    let reads = Vec::from_iter((0..200).map(|_| cluster.node(at).read(read.clone()).unwrap()));
    let write = cluster.submit_seq(at, session, 1, create("/b")).unwrap();
    cluster.drain(at);
    assert!(cluster.answer(at, reads[100]).is_none());
    finish(&mut cluster);
    let zxid = |ticket| match cluster.answer(at, ticket) {
        Some(Output::Read { zxid, .. } | Output::Reply { zxid, .. }) => *zxid,
        other => panic!("{other:?}"),
    };
    assert!(zxid(reads[199]) < zxid(write));
}

#[test]
#[ignore = "slow"]
fn a_session_whose_replies_fill_the_window_goes_on_as_soon_as_it_acknowledges_them() {
    let (mut cluster, at) = filled(3, 1);
    // About eight replies of this size fill the session's window of 4 MiB.
    cluster.write(at, put("/file", 500_000).into()).unwrap();
    let session = cluster.open_session(at, 1, TTL).session;
    let get = || Txn::new(Op::Get { path: path("/file") });
    let tickets = Vec::from_iter((1..=30).map(|seq| cluster.submit_seq(at, session, seq, get())));
    let mut acked = 0;
    while acked < 30 {
        cluster.settle();
        let is_answered =
            |ticket: &&Result<_, _>| cluster.answer(at, *ticket.as_ref().unwrap()).is_some();
        let answered = tickets.iter().filter(is_answered).count() as u64;
        assert!(answered > acked && answered < acked + 10, "{answered} after {acked}");
        acked = answered;
        cluster.submit(at, Request::KeepAlive { session, epoch: 1, acked });
    }
}

/// Only the caller with the address 10.0.0.N may read `/a/N`, for N of 1 and 2. All may read
/// `/a/3`.
#[test]
fn watches_share_events_only_if_they_may_see_the_same() {
    let (mut cluster, at) = filled(1, 20);
    let addr = |last| std::net::IpAddr::from([10, 0, 0, last]);
    for last in [1, 2] {
        let principal = Principal::Ip { addr: addr(last), bits: 32 };
        let acl = Acl::new([Grant { principal, rights: Rights::ALL }]).unwrap();
        let set = Op::SetAcl { path: path(&format!("/a/{last}")), acl, version: None };
        cluster.write(at, set.into()).unwrap();
    }
    let from = cluster.node(at).zxid();
    // Watches `/a` as the caller with the address 10.0.0.`last`, and returns the watch with that
    // number.
    let watch = |cluster: &mut Cluster, last, from| {
        let caller = Caller::Plain(Identities::new([Identity::Ip(addr(last))]).unwrap());
        let watch = Watch { caller, from, ..Watch::of(Filter::Subtree(path("/a")), 100) };
        (cluster.node(at).watch(watch).unwrap().id, last)
    };
    let mut watches = Vec::from([1, 2, 3, 4].map(|last| watch(&mut cluster, last, None)));
    let txn = Txn::new(Op::DeleteTree { path: path("/a") });
    cluster.submit(at, Request::Txn { identities: Identities::superuser(), txn });
    cluster.settle();
    // These watches get the same transaction from the history.
    watches.extend([1, 2, 3].map(|last| watch(&mut cluster, last, Some(from))));
    cluster.settle();
    for (id, last) in watches {
        let events = cluster.outputs[&at].iter().find_map(|output| match output {
            Output::Events { watch, events, .. } if *watch == id => Some(events),
            _ => None,
        });
        let has = |own: u8| {
            events.unwrap().iter().any(|event| event.path.as_str() == format!("/a/{own}"))
        };
        assert_eq!([has(1), has(2), has(3)], [last == 1, last == 2, true], "{last}");
    }
}

/// A bare node copies shared events for each watch itself.
#[test]
fn a_bare_node_hands_out_the_events_of_many_watches_over_several_drains_before_the_reply() {
    let (mut cluster, at) = filled(1, 2_000);
    let watch = Watch::of(Filter::Subtree(path("/a")), 1);
    (0..100).for_each(|_| drop(cluster.node(at).watch(watch.clone()).unwrap()));
    let ticket = cluster.submit(at, plain(Op::DeleteTree { path: path("/a") }.into()));
    let delivered = |cluster: &Cluster| {
        let is_whole = |output: &&Output| match output {
            // There is one event for `/a` and one for each child.
            Output::Events { events, .. } => events.len() == 2_001,
            _ => false,
        };
        cluster.outputs[&at].iter().filter(is_whole).count()
    };
    cluster.drain(at);
    assert!((1..100).contains(&delivered(&cluster)) && cluster.answer(at, ticket).is_none());
    finish(&mut cluster);
    assert!(delivered(&cluster) == 100 && cluster.reply(at, ticket).is_ok());
}

#[test]
fn the_znodes_that_the_lists_of_a_transaction_skip_are_limited() {
    let limits = Limits { subtree_nodes_max: 10, ..Limits::default() };
    let mut cluster = Cluster::with_limits(1, limits);
    let at = cluster.elect();
    cluster.write(at, Txn::all((0..32).map(|n| put(&format!("/a/{n}"), 0)))).unwrap();
    let lists =
        |count| Txn::all(vec![Op::List(List::of(path("/a")).only(Children::Ephemeral)); count]);
    // Each list skips 32 znodes, and 16 skips are charged as one znode, so five lists reach the
    // limit.
    assert!(cluster.write(at, lists(5)).is_ok());
    let Err(RequestError::Op(OpError::InTxn { index: 5, cause })) = cluster.write(at, lists(6))
    else {
        panic!("the sixth list exceeds the limit");
    };
    assert!(matches!(*cause, OpError::Limit { max: 10, .. }), "{cause:?}");
}

#[test]
fn a_higher_limit_for_deletions_lets_lists_skip_no_more() {
    let limits = Limits { subtree_nodes_max: 1 << 20, ..Limits::default() };
    let mut cluster = Cluster::with_limits(1, limits);
    let at = cluster.elect();
    cluster.write(at, Txn::all((0..1_600).map(|n| put(&format!("/a/{n}"), 0)))).unwrap();
    let list = Op::List(List::of(path("/a")).only(Children::Ephemeral));
    let error = cluster.write(at, Txn::all(vec![list; 2_000])).unwrap_err();
    // Skips have their own limit of 10,000 znodes, and each list is charged 1,600 / 16.
    assert!(matches!(error, RequestError::Op(OpError::InTxn { index: 100, .. })), "{error:?}");
}

#[test]
fn no_state_is_offered_to_a_peer_within_an_entry() {
    let (mut cluster, at) = filled(1, 3_000);
    // Asks the node to offer a snapshot to member 2, and returns whether a transfer has begun.
    let is_offered = |cluster: &mut Cluster| {
        let node = cluster.node(at);
        let meta = node.membership.meta(node.log.applied, node.log.term);
        node.offer_snapshot(id(2), &meta);
        node.transfers.outgoing.contains_key(&id(2))
    };
    pause_within_entry(&mut cluster, at);
    assert!(!is_offered(&mut cluster), "the peer would apply the first commands twice");
    finish(&mut cluster);
    assert!(is_offered(&mut cluster));
}

#[test]
fn watches_share_events_only_if_they_want_the_same_detail() {
    let (mut cluster, at) = filled(1, 20);
    for detail in [Detail::Path, Detail::BeforeAndAfter, Detail::Path] {
        let watch = Watch { detail, ..Watch::of(Filter::Subtree(path("/a")), 100) };
        cluster.node(at).watch(watch).unwrap();
    }
    cluster.write(at, Op::DeleteTree { path: path("/a") }.into()).unwrap();
    let has_content = cluster.outputs[&at].iter().filter_map(|output| match output {
        Output::Events { events, .. } => Some(events[0].before.is_some()),
        _ => None,
    });
    assert_eq!(Vec::from_iter(has_content), [false, true, false]);
}
