//! Tests of the history: recorded changes, historical reads and size limits.
//!
//! `history_after` reads the history alone, and `changes_after` includes the changes that
//! `namespace::overflow` keeps.

use super::*;
use crate::base::op::{Acl, Detail, Event, Filter, Grant, Principal, Rights};

/// Returns the first change of the newest transaction as a watch event.
fn newest(ns: &Namespace, detail: Detail) -> Event {
    let last = Zxid::new(ns.zxid().as_u64() - 1);
    let mut changes = ns.history_after(last).unwrap();
    changes.next().unwrap().event(detail).unwrap()
}

#[test]
fn an_event_includes_the_old_and_new_contents_on_request() {
    let mut fixture = Fixture::new();
    fixture.plain(create("/a", "1", CreateMode::Persistent));
    fixture.plain(create("/a/b", "", CreateMode::Persistent));
    let data = |content: &Option<Box<crate::base::op::Content>>| {
        content.as_ref().map(|content| (content.data.clone(), content.stat.version))
    };
    let (one, two) = (Some((Bytes::from("1"), 0)), Some((Bytes::from("2"), 1)));
    fixture.plain(set("/a", "2", None));
    for ns in [&fixture.ns, &restored(&fixture.ns, 64)] {
        let event = newest(ns, Detail::Path);
        assert_eq!((&event.before, &event.after), (&None, &None));
        let event = newest(ns, Detail::After);
        assert_eq!((data(&event.before), data(&event.after)), (None, two.clone()));
        let event = newest(ns, Detail::BeforeAndAfter);
        assert_eq!((data(&event.before), data(&event.after)), (one.clone(), two.clone()));
        assert_eq!(Ok(event.after.map(|it| it.stat)), ns.view().stat(&path("/a")));
        assert_eq!(event.before.map(|it| (it.stat.children, it.stat.data_length)), Some((1, 1)));
    }
    fixture.plain(Op::DeleteTree { path: path("/a") });
    let event = newest(&restored(&fixture.ns, 64), Detail::BeforeAndAfter);
    assert_eq!((data(&event.before), data(&event.after)), (Some((Bytes::new(), 0)), None));
    // The deletion has zxid 4. Its first event is that of `/a/b`, and the second that of `/a`.
    let changes = fixture.ns.history_after(Zxid::new(3)).unwrap();
    let events: Vec<_> = changes.filter_map(|it| it.event(Detail::BeforeAndAfter)).collect();
    assert_eq!(data(&events[1].before), two);
    assert_eq!(events[1].before.as_ref().unwrap().stat.children, 1, "as before the operation");
}

#[test]
fn an_acl_change_is_an_event_of_the_znode_and_not_of_its_parent() {
    let mut fixture = Fixture::new();
    fixture.plain(create("/a", "", CreateMode::Persistent));
    let grant = Grant { principal: Principal::World, rights: Rights::ALL };
    let acl = Acl::new([Grant { rights: Rights::READ, ..grant }]).unwrap();
    fixture.plain(Op::SetAcl { path: path("/a"), acl, version: None });
    let event = newest(&fixture.ns, Detail::BeforeAndAfter);
    assert_eq!(event.kind, EventKind::AclChanged);
    let aversion = |content: Option<Box<crate::base::op::Content>>| content.unwrap().stat.aversion;
    assert_eq!((aversion(event.before.clone()), aversion(event.after.clone())), (0, 1));
    for (filter, sees) in [
        (Filter::Node(path("/a")), true),
        (Filter::Subtree(path("/")), true),
        (Filter::Children(path("/")), false),
    ] {
        assert_eq!(filter.matches(&event), sees, "{filter:?}");
    }
    // A view of the past reports the permissions that were granted at that time.
    let past = fixture.ns.past().at(Zxid::new(1)).unwrap();
    assert!(past.clone().seen_by(Identities::none()).allows(&path("/a"), Rights::WRITE));
    assert!(!fixture.ns.view().seen_by(Identities::none()).allows(&path("/a"), Rights::WRITE));
}

/// Replaced data counts towards the history's size limit.
#[test]
fn the_history_is_bounded_by_the_data_that_it_keeps() {
    let bytes_max = 100_000;
    let mut fixture = Fixture::with(Parameters { history_bytes_max: bytes_max, ..parameters() });
    fixture.plain(create("/a", "", CreateMode::Persistent));
    let data = "x".repeat(10_000);
    for _ in 0..30 {
        fixture.plain(set("/a", &data, None));
    }
    let kept = |ns: &Namespace| {
        let changes = ns.history_after(ns.history_floor()).unwrap();
        changes.map(|it| it.before.as_ref().map_or(0, |value| value.data().len())).sum::<usize>()
    };
    // Each change also has a fixed cost, so only nine of the replaced values fit.
    assert_eq!(kept(&fixture.ns), 90_000);
    assert_eq!(kept(&restored(&fixture.ns, 4096)), 90_000);
    // The new data belongs to the tree, and does not count.
    fixture.plain(set("/a", "", None));
    for _ in 0..30 {
        fixture.plain(set("/a", "", None));
    }
    // The first of these writes has replaced one more large value. The two oldest large values were
    // dropped to make room for that one, and for the fixed costs of the 30 small changes.
    assert_eq!(kept(&fixture.ns), 90_000 - 2 * 10_000 + 10_000);
}

#[test]
fn the_past_is_read_down_to_the_floor_and_no_further() {
    let mut fixture = Fixture::with(Parameters { history_count_max: 3, ..parameters() });
    fixture.plain(create("/a", "0", CreateMode::Persistent));
    for n in 1..=5 {
        fixture.plain(set("/a", &n.to_string(), None));
    }
    for ns in [&fixture.ns, &restored(&fixture.ns, 64)] {
        let past = ns.past();
        assert_eq!((past.oldest(), past.newest()), (Zxid::new(3), Zxid::new(6)));
        for zxid in 3..=6 {
            let view = past.at(Zxid::new(zxid)).unwrap();
            assert_eq!(view.zxid(), Zxid::new(zxid));
            let (data, stat) = view.read(&path("/a")).unwrap();
            assert_eq!(data, (zxid - 1).to_string());
            assert_eq!((stat.version, stat.mzxid), (zxid - 1, Zxid::new(zxid)));
        }
        let (zxid, oldest) = (Zxid::new(2), Zxid::new(3));
        let compacted = Some(PastError::Compacted { zxid, oldest });
        assert_eq!(past.at(zxid).err(), compacted);
        assert_eq!(past.diff(zxid, oldest).err(), compacted);
        let (zxid, applied) = (Zxid::new(7), Zxid::new(6));
        assert_eq!(past.at(zxid).err(), Some(PastError::Behind { zxid, applied }));
    }
}

/// A parent whose only change is to its children appears in the diff only through them.
#[test]
fn a_diff_lists_each_znode_once() {
    let mut fixture = Fixture::new();
    for at in ["/a", "/b", "/c", "/c/gone", "/d"] {
        fixture.plain(create(at, "1", CreateMode::Persistent));
    }
    let from = fixture.ns.zxid();
    fixture.plain(set("/a", "2", None));
    fixture.plain(set("/a", "1", None));
    fixture.plain(delete("/b", None));
    fixture.plain(create("/b", "1", CreateMode::Persistent));
    fixture.plain(delete("/c/gone", None));
    fixture.plain(create("/c/new", "1", CreateMode::Persistent));
    fixture.plain(create("/c/short", "1", CreateMode::Persistent));
    fixture.plain(delete("/c/short", None));
    fixture.plain(Op::SetAcl { path: path("/d"), acl: Acl::open(), version: None });
    let past = fixture.ns.past();
    let told = |from, to| {
        let diff = past.diff(from, to).unwrap();
        let told = diff.map(|it| (it.path.to_string(), it.kind));
        told.collect::<Vec<_>>()
    };
    let made = "/c/new".to_string();
    let expected = [
        ("/a".into(), DifferenceKind::Changed { data: true, acl: false }),
        ("/b".into(), DifferenceKind::Recreated),
        ("/c/gone".into(), DifferenceKind::Deleted),
        (made.clone(), DifferenceKind::Created),
        ("/d".into(), DifferenceKind::Changed { data: false, acl: true }),
    ];
    assert_eq!(told(from, past.newest()), expected);
    let back = told(past.newest(), from);
    assert_eq!(back[3], (made, DifferenceKind::Deleted));
    assert_eq!(told(from, from), []);
    let first = past.diff(from, past.newest()).unwrap().next().unwrap();
    let version = |content: Option<crate::base::op::Content>| content.map(|it| it.stat.version);
    assert_eq!((version(first.before), version(first.after)), (Some(0), Some(2)));
}

#[test]
fn a_znode_is_unchanged_only_since_its_last_event() {
    let mut fixture = Fixture::new();
    let set_acl = Op::SetAcl { path: path("/a"), acl: Acl::open(), version: None };
    // The flag is whether the znode counts as unchanged since the zxid of that event. A stat has no
    // zxid for a change of the ACL, so the answer is then a cautious `false`.
    let events = [
        (create("/a", "", CreateMode::Persistent), true),
        (set("/a", "1", None), true),
        (set_acl, false),
        (delete("/a", None), false),
        (create("/a", "", CreateMode::Persistent), true),
    ];
    for (op, is_known_afterwards) in events {
        let before = fixture.ns.zxid();
        assert!(fixture.plain(op).result.is_ok());
        assert!(!fixture.ns.is_unchanged_since(&path("/a"), before));
        let now = fixture.ns.zxid();
        assert_eq!(fixture.ns.is_unchanged_since(&path("/a"), now), is_known_afterwards);
    }
}

#[test]
fn watches_can_pass_the_largest_recent_transaction_until_it_is_old() {
    let mut fixture = Fixture::with(Parameters { history_count_max: 10, ..parameters() });
    let kept = |ns: &Namespace| ns.changes_after(ns.watch_floor()).unwrap().count();
    let write = |fixture: &mut Fixture, changes| {
        fixture.plain(Txn::all(vec![put("/a", "x"); changes])).zxid
    };
    let first = write(&mut fixture, 1);
    (0..5).for_each(|_| _ = write(&mut fixture, 1));
    let large = write(&mut fixture, 100);
    assert_eq!(fixture.ns.history_floor(), large);
    // The history cannot hold the large transaction, but watches still get it and the five changes
    // before it.
    assert_eq!(fixture.ns.changes_after(first).unwrap().count(), 105);
    assert_eq!(restored(&fixture.ns, 64).digest(), fixture.ns.digest());

    // Other transactions have the usual room of 10 changes beside the large one, and are dropped
    // whole.
    (0..3).for_each(|_| _ = write(&mut fixture, 3));
    assert_eq!(kept(&fixture.ns), 110);
    assert!(fixture.ns.changes_after(first).is_none());
    // The arguments are the current tick and the ticks for which an allowance lasts, and the result
    // has the dropped changes, if any. The allowance of 100 changes dates from tick 0, and so ends
    // at tick 10. That of the 20 changes below ends at tick 15.
    assert!(fixture.ns.expire_overflow(5, 10).is_none());
    write(&mut fixture, 20);
    // There is room for 110 changes, so the large transaction has gone, and 9 + 20 remain.
    assert_eq!((fixture.ns.watch_floor(), kept(&fixture.ns)), (large, 29));

    // The smaller transaction does not prolong the larger allowance. After tick 10, there is room
    // for 10 + 20 changes.
    (0..9).for_each(|_| _ = write(&mut fixture, 5));
    assert!(fixture.ns.expire_overflow(10, 10).is_some());
    assert_eq!(kept(&fixture.ns), 30);
    assert!(fixture.ns.expire_overflow(15, 10).is_some());
    assert_eq!((fixture.ns.watch_floor(), kept(&fixture.ns)), (fixture.ns.history_floor(), 10));
}

#[test]
fn a_large_transaction_does_not_hide_an_earlier_gap() {
    let mut fixture = Fixture::with(Parameters { history_count_max: 10, ..parameters() });
    (0..20).for_each(|_| _ = fixture.plain(put("/a", "x")));
    let floor = fixture.ns.history_floor();
    fixture.plain(Txn::all(vec![put("/a", "x"); 100]));
    assert_eq!(fixture.ns.watch_floor(), floor);
    assert!(fixture.ns.changes_after(Zxid::new(floor.as_u64() - 1)).is_none());
}

#[test]
fn watches_can_pass_a_transaction_that_replaces_much_data_until_more_is_replaced() {
    let mut fixture = Fixture::with(Parameters { history_bytes_max: 10_000, ..parameters() });
    let large = "x".repeat(20_000);
    let start = fixture.plain(Txn::all([put("/a", &large), put("/b", &large)])).zxid;
    // This replaces 20,000 bytes, more than the whole history holds.
    let first = fixture.plain(put("/a", "")).zxid;
    assert_eq!(fixture.ns.history_floor(), first);
    assert_eq!(fixture.ns.changes_after(start).unwrap().count(), 1);

    // There is room for one such transaction, and not for two.
    fixture.plain(put("/b", "")).result.unwrap();
    assert_eq!(fixture.ns.watch_floor(), first);
    assert_eq!(fixture.ns.changes_after(first).unwrap().count(), 1);
}

#[test]
fn the_changes_of_a_large_transaction_expire_even_if_the_history_has_grown_to_their_size() {
    let mut fixture = Fixture::with(Parameters { history_count_max: 10, ..parameters() });
    let large = fixture.plain(Txn::all(vec![put("/a", "x"); 20])).zxid;
    // The default limits have room for the 20 changes, which have already left the history. The
    // origin, which identifies the request, is arbitrary.
    fixture.ns.apply(Command::SetLimits { origin: origin(9), limits: parameters() });
    assert_eq!(fixture.ns.expire_overflow(10, 10).map(|changes| changes.len()), Some(20));
    assert_eq!(fixture.ns.watch_floor(), large);
}
