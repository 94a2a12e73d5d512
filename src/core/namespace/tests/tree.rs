//! Tests of ZooKeeper's znode rules, guards, sequence numbers, listing, limits and the history.

use super::*;
use crate::base::op::{Check, Guard, List};

#[test]
fn a_refused_operation_changes_nothing() {
    let mut fixture = Fixture::with(Parameters { payload_bytes_max: 4, ..parameters() });
    let id = fixture.open(secret(1), SHORTEST_TTL);
    fixture.txn(id, Seq::new(1), create("/e", "", CreateMode::Ephemeral));
    fixture.plain(create("/a", "", CreateMode::Persistent));
    fixture.plain(create("/a/b", "", CreateMode::Persistent));
    let before = snapshot(&fixture.ns);
    fixture.ns.drain_changes();
    let (p, e, s) =
        (CreateMode::Persistent, CreateMode::Ephemeral, CreateMode::PersistentSequential);
    let payload = |value| OpError::Limit { limit: LimitName::PayloadBytes, value, max: 4 };
    let version =
        |actual| OpError::BadVersion { path: path("/a"), expected: 7, actual: Some(actual) };
    let no_node = |at| OpError::NoNode { path: path(at) };
    for (op, error) in [
        (create("/", "", p), OpError::Root),
        (delete("/", None), OpError::Root),
        (create("/x/y", "", p), no_node("/x")),
        (create("/x/", "", s), no_node("/x")),
        (create("/a/b", "", p), OpError::NodeExists { path: path("/a/b") }),
        (create("/e/x", "", p), OpError::NoChildrenForEphemerals { path: path("/e") }),
        (create("/e/x", "", s), OpError::NoChildrenForEphemerals { path: path("/e") }),
        (create("/x", "", e), OpError::EphemeralWithoutSession),
        (create("/x", "12345", p), payload(5)),
        (set("/a", "12345", None), payload(5)),
        (set("/a", "", Some(7)), version(0)),
        (set("/x", "", None), no_node("/x")),
        (set("/x", "", Some(7)), no_node("/x")),
        (delete("/a", Some(7)), version(0)),
        (delete("/x", None), no_node("/x")),
        (delete("/a", None), OpError::NotEmpty { path: path("/a"), children: Some(1) }),
    ] {
        let reply = fixture.plain(op);
        // The zxid stays that of the last create.
        assert_eq!((reply.zxid, reply.result), (Zxid::new(4), Err(error)));
    }
    assert!(fixture.ns.drain_changes().is_empty());
    assert_eq!(snapshot(&fixture.ns), before);
}

#[test]
fn a_number_can_make_a_path_too_long() {
    let mut fixture = Fixture::new();
    fixture.plain(create("/s", "", CreateMode::Persistent));
    // With `/s/` and ten digits, the path has exactly the greatest length.
    let prefix = format!("/s/{}", "x".repeat(Path::BYTES_MAX - 3 - 10));
    let fits = fixture.plain(create(&prefix, "", CreateMode::PersistentSequential));
    assert!(fits.result.is_ok());
    // The parent's counter is set to the first number with eleven digits.
    fixture.ns.state.tree.change("/s", |znode| znode.listing_mut().next_sequence = 10_000_000_000);
    let refused = fixture.plain(create(&prefix, "", CreateMode::PersistentSequential));
    let limit = OpError::Limit { limit: LimitName::PathBytes, value: 65_536, max: 65_535 };
    assert_eq!(refused.result, Err(limit));
    // Past ten digits the number just grows.
    let eleven = fixture.plain(create("/s/x-", "", CreateMode::PersistentSequential));
    assert_eq!(created(&eleven), "/s/x-10000000000");
}

/// ZooKeeper's sequence number counts all children that the parent has ever had.
#[test]
fn children_of_any_name_count_for_the_next_number() {
    let mut fixture = Fixture::new();
    fixture.plain(create("/q", "", CreateMode::Persistent));
    fixture.plain(create("/q/x", "", CreateMode::Persistent));
    fixture.plain(create("/q/y", "", CreateMode::Container));
    fixture.plain(delete("/q/x", None));
    let made = fixture.plain(create("/q/n-", "", CreateMode::PersistentSequential));
    assert_eq!(created(&made), "/q/n-0000000002");
}

#[test]
fn a_sequence_number_is_never_reused() {
    let mut fixture = Fixture::new();
    fixture.plain(create("/q", "", CreateMode::Persistent));
    let next = |fixture: &mut Fixture, prefix: &str| {
        created(&fixture.plain(create(prefix, "", CreateMode::PersistentSequential)))
    };
    assert_eq!(next(&mut fixture, "/q/a-"), "/q/a-0000000000");
    assert_eq!(next(&mut fixture, "/q/b-"), "/q/b-0000000001");
    fixture.plain(delete("/q/b-0000000001", None));
    fixture.plain(delete("/q/a-0000000000", None));
    assert_eq!(next(&mut fixture, "/q/"), "/q/0000000002");
    fixture.plain(create("/q/plain", "", CreateMode::Persistent));
    assert_eq!(next(&mut fixture, "/q/a-"), "/q/a-0000000004");
    // A name that was created explicitly is skipped, and does not block the sequence.
    fixture.plain(create("/q/a-0000000006", "", CreateMode::Persistent));
    assert_eq!(next(&mut fixture, "/q/a-"), "/q/a-0000000007");
    // Each parent has its own counter, and `/q` has taken the root's number 0.
    assert_eq!(next(&mut fixture, "/top-"), "/top-0000000001");
}

#[test]
fn guards_are_looked_at_in_order_and_all_must_hold() {
    let mut fixture = Fixture::new();
    let id = fixture.open(secret(1), SHORTEST_TTL);
    fixture.txn(id, Seq::new(1), create("/e", "", CreateMode::Ephemeral));
    let guard = |at: &str, check| Guard { path: path(at), check };
    let holding = [
        guard("/e", Check::Exists(true)),
        guard("/x", Check::Exists(false)),
        guard("/e", Check::Version(0)),
        guard("/e", Check::Czxid(Zxid::new(2))),
        guard("/e", Check::Owner(id.lease())),
    ];
    let other = SessionId::new(9).unwrap();
    for failing in [
        guard("/e", Check::Exists(false)),
        guard("/x", Check::Exists(true)),
        guard("/e", Check::Version(1)),
        guard("/x", Check::Version(0)),
        guard("/e", Check::Czxid(Zxid::new(3))),
        guard("/x", Check::Czxid(Zxid::ZERO)),
        guard("/e", Check::Owner(other.lease())),
        guard("/", Check::Owner(id.lease())),
    ] {
        // The operation would fail, too: the guards come first.
        let mut txn = Txn::new(set("/none", "", None));
        for guard in &holding {
            txn = txn.guard(guard.clone());
        }
        let txn = txn.guard(failing.clone()).guard(failing.clone());
        // The error names the first guard that fails, after the five that hold.
        let error = OpError::GuardFailed { index: 5, path: failing.path.clone() };
        assert_eq!(fixture.plain(txn).result, Err(error));
    }
    let mut txn = Txn::new(set("/e", "x", None));
    for guard in holding {
        txn = txn.guard(guard);
    }
    assert!(fixture.plain(txn).result.is_ok());
    let mut txn = Txn::new(set("/e", "x", None));
    for _ in 0..=Txn::GUARDS_MAX {
        txn = txn.guard(guard("/e", Check::Exists(true)));
    }
    assert!(matches!(fixture.plain(txn).result, Err(OpError::Limit { .. })));
}

#[test]
fn children_come_in_byte_order_and_in_pages() {
    let mut fixture = Fixture::new();
    fixture.plain(create("/d", "", CreateMode::Persistent));
    fixture.plain(create("/d!", "", CreateMode::Persistent));
    // `a/x` is refused, because `a` does not exist yet. `a/y` and `/d!` must not be listed.
    for name in ["b", "a/x", "a", "a-", "a/y", "c d", "B"] {
        fixture.plain(create(&format!("/d/{name}"), "", CreateMode::Persistent));
    }
    let view = fixture.ns.view();
    let page = |after: Option<&str>, limit| {
        let after = after.map(str::to_string);
        let page = view.list(&List { after, ..List::of(path("/d")) }.limit(limit)).unwrap();
        let names: Vec<_> = page.children.into_iter().map(|child| child.name).collect();
        (names.join(" "), page.resume.is_some())
    };
    assert_eq!(page(None, 9), ("B a a- b c d".to_string(), false));
    assert_eq!(page(None, 2), ("B a".to_string(), true));
    assert_eq!(page(Some("a"), 2), ("a- b".to_string(), true));
    assert_eq!(page(Some("b"), 2), ("c d".to_string(), false));
    assert_eq!(page(Some("zz"), 2), (String::new(), false));
    let root = view.list(&List::of(Path::root())).unwrap();
    let names: Vec<_> = root.children.iter().map(|child| &child.name[..]).collect();
    assert_eq!(names, ["d", "d!"]);
    let no_node = OpError::NoNode { path: path("/none") };
    assert_eq!(view.list(&List::of(path("/none"))), Err(no_node));
    // A page has at most `LIMIT_MAX` children, which is 1,024, whatever the request asks for.
    for index in 0..List::LIMIT_MAX {
        fixture.plain(create(&format!("/d/b/{index}"), "", CreateMode::Persistent));
    }
    fixture.plain(create("/d/b/z", "", CreateMode::Persistent));
    let page = fixture.ns.view().list(&List::of(path("/d/b")).limit(u32::MAX)).unwrap();
    let resume = page.resume.is_some();
    assert_eq!((page.children.len(), resume, page.stat.children), (1024, true, 1025));
}

#[test]
fn a_count_of_descendants_reports_more_only_above_its_limit() {
    let mut fixture = Fixture::new();
    fixture.plain(put("/a/b/c", "")).result.unwrap();
    let view = fixture.ns.view();
    for (at, all) in [("/", 3), ("/a", 2)] {
        assert_eq!(view.descendants(&path(at), all), Ok((all, false)));
        assert_eq!(view.descendants(&path(at), all - 1), Ok((all - 1, true)));
    }
}

#[test]
fn a_payload_is_held_in_an_allocation_of_its_own() {
    let mut fixture = Fixture::new();
    let entry = Bytes::from(vec![7; 1 << 20]);
    fixture.plain(Op::Set { path: Path::root(), data: entry.slice(10..20), version: None });
    // This fails if the tree still refers to the buffer, which stands for a large log entry.
    assert!(entry.try_into_mut().is_ok(), "the tree keeps the log entry alive");
    assert_eq!(fixture.ns.view().read(&Path::root()).unwrap().0, [7; 10][..]);
}

#[test]
fn views_and_frozen_states_can_be_sent_to_other_threads() {
    fn shared<T: Send + Sync + Clone>() {}
    shared::<View>();
    // `Frozen` is an immutable copy of the whole state, and a `View` is that of the tree.
    shared::<Frozen>();
}

/// A transaction's events are kept together or not at all (docs/design/watches.md, "The history").
#[test]
fn the_history_is_trimmed_by_whole_transactions() {
    let mut fixture = Fixture::with(Parameters { history_count_max: 4, ..parameters() });
    let id = fixture.open(secret(1), SHORTEST_TTL);
    for seq in 1..=3 {
        fixture.txn(id, Seq::new(seq), create("/e-", "", CreateMode::EphemeralSequential));
    }
    fixture.ns.apply(Command::CloseSession { session: id, epoch: 1, seq: 4 });
    // Three deletions at zxid 5 and one creation at zxid 4 are left.
    assert_eq!(fixture.ns.history_floor(), Zxid::new(3));
    let after = |fixture: &Fixture, zxid| {
        let events = fixture.ns.history_after(Zxid::new(zxid));
        events.map(|events| events.map(|event| event.zxid.as_u64()).collect::<Vec<_>>())
    };
    assert_eq!(after(&fixture, 3), Ok(vec![4, 5, 5, 5]));
    assert_eq!(after(&fixture, 4), Ok(vec![5, 5, 5]));
    assert_eq!(after(&fixture, 5), Ok(vec![]));
    assert_eq!(after(&fixture, 2), Err(Zxid::new(3)));
    fixture.plain(set("/", "", None));
    assert_eq!(after(&fixture, 4), Ok(vec![5, 5, 5, 6]));
    fixture.plain(set("/", "", None));
    assert_eq!(after(&fixture, 5), Ok(vec![6, 7]));
    assert_eq!(fixture.ns.history_floor(), Zxid::new(5));
    // The history is also trimmed by size, and a single change counts more than 60 bytes. Live
    // watches still get changes that are too large to keep.
    let mut fixture = Fixture::with(Parameters { history_bytes_max: 60, ..parameters() });
    fixture.plain(set("/", "", None));
    assert_eq!(fixture.ns.drain_changes().len(), 1);
    assert_eq!(fixture.ns.history_floor(), Zxid::new(1));
}

/// Returns the path of the znode that a successful create has made.
pub(super) fn created(reply: &Reply) -> String {
    match &reply.result {
        Ok(Outcome::Created { path, .. }) => path.to_string(),
        other => panic!("{other:?}"),
    }
}
