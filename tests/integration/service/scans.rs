//! Scans, bounded lists and range deletions. The tests keep their znodes below `/kv`.

use quorate::{
    Bytes, Consistency, Error,
    client::Scan,
    error::SubmitError,
    member::TestCluster,
    options::Limits,
    tree::{
        Acl, Check, ChildRange, Filter, Grant, Guard, LimitName, List, Op, OpError, Outcome,
        Principal, Relation, Rights, Txn,
    },
};
use testkit::length;

use super::fixture::{Access, SECOND, Sim, acl_without, on_member_and_remote, path, value};

/// Returns a transaction that puts `data` at each of `names` below `/kv`.
fn put_all(names: impl IntoIterator<Item = impl AsRef<str>>, data: &'static str) -> Txn {
    let at = |name: &str| path(&format!("/kv/{name}"));
    let put = |name: &str| Op::Put { path: at(name), data: data.into() };
    Txn::all(names.into_iter().map(|name| put(name.as_ref())))
}

/// Returns the names `0000`, `0001` and so on.
fn numbered(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("{number:04}"))
}

/// Returns a request for the whole subtree, in pages of two znodes.
fn subtree() -> List {
    List::of(path("/kv")).recursive().with_data().limit(2)
}

/// Reads the rest of a scan, and returns the name and data of each znode.
fn finish(sim: &mut Sim, mut scan: Scan) -> Result<Vec<(String, Option<Bytes>)>, Error> {
    let mut found = Vec::new();
    while let Some(child) = sim.wait(scan.next()) {
        found.push(child.map(|child| (child.name, child.data))?);
    }
    Ok(found)
}

/// Returns a cluster whose history has only the last four changes.
///
/// It has one member. The fixture breaks the connections of remote clients at random, and another
/// member could not rebuild the snapshot of a scan from that history.
fn with_short_history(access: Access) -> Sim {
    let mut limits = Limits::default();
    limits.history_count_max = 4;
    Sim::built(access, |builder| {
        builder.nodes(1).config(move |config| config.limits(limits.clone()))
    })
}

#[test]
fn a_scan_is_one_snapshot_in_tree_order_and_a_watch_continues_it() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        drop(service.txn(put_all(["a/z", "a-b", "b/c/d"], "old")));
        let scan = sim.wait(service.scan(subtree())).unwrap();
        let zxid = scan.zxid();
        let deleted = sim.wait(service.delete_tree("/kv/b")).unwrap();
        sim.wait(service.txn(put_all(["a-b", "new"], "new"))).unwrap();
        // In tree order, a subtree precedes the next sibling, although `-` sorts before `/`. The
        // parents that a put creates have no data.
        let old = [("a", ""), ("a/z", "old"), ("a-b", "old"), ("b", ""), ("b/c", "")];
        let old = old.into_iter().chain([("b/c/d", "old")]);
        let old: Vec<_> = old.map(|(name, data)| (name.to_owned(), value(data))).collect();
        assert_eq!(finish(&mut sim, scan), Ok(old));

        let watch = service.client().watch(Filter::Subtree(path("/kv")), Some(zxid));
        let mut watcher = sim.wait(watch).unwrap();
        let first = sim.wait(watcher.next()).unwrap().unwrap();
        // The first change after the snapshot has deleted `b`, `b/c` and `b/c/d`.
        assert_eq!((first.zxid, first.events.len()), (deleted.zxid, 3));
    });
}

#[test]
#[ignore = "slow"]
fn a_scan_outlasts_the_history_but_not_a_long_pause() {
    for access in [Access::Member, Access::Remote] {
        let mut sim = with_short_history(access);
        let service = sim.service(sim.local);
        sim.wait(service.txn(put_all(numbered(6), "old"))).unwrap();
        let prompt = sim.wait(service.scan(subtree())).unwrap();
        let mut paused = sim.wait(service.scan(subtree())).unwrap();
        sim.wait(service.txn(put_all(numbered(6), "new"))).unwrap();
        let old: Vec<_> = numbered(6).map(|name| (name, value("old"))).collect();
        assert_eq!(finish(&mut sim, prompt), Ok(old));

        // The snapshot expires. The first page of two znodes has arrived, so the third read fails.
        sim.run_for(65 * SECOND);
        let error = [(); 3].map(|()| sim.wait(paused.next()).unwrap())[2].clone().unwrap_err();
        assert_eq!(error.op(), Some(&OpError::ScanExpired { zxid: paused.zxid() }));
        assert!(error.is_transient());
        assert_eq!(sim.wait(paused.next()), None);
    }
}

#[test]
fn a_scan_hides_what_the_caller_could_not_read_then_or_cannot_read_now() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        let client = service.client();
        sim.wait(service.txn(put_all(["a", "b", "now/x", "then/x"], "secret"))).unwrap();
        sim.wait(client.set_acl(&path("/kv/then"), acl_without(Rights::READ), None)).unwrap();
        let scan = sim.wait(service.scan(subtree())).unwrap();
        let hidden = Acl::new([Grant { principal: Principal::World, rights: Rights::NONE }]);
        sim.wait(client.set_acl(&path("/kv/now"), hidden.unwrap(), None)).unwrap();
        sim.wait(client.set_acl(&path("/kv/then"), Acl::open(), None)).unwrap();
        let found = finish(&mut sim, scan).unwrap();
        // `a` and `b` come first. The two hidden znodes are listed without their data and children.
        assert_eq!(found[2..], [("now".to_owned(), None), ("then".to_owned(), None)]);

        // A scan that starts within the hidden subtree must not reveal `now/x` either.
        let inside = sim.wait(service.scan(subtree().after("now/a").end("o"))).unwrap();
        assert_eq!(finish(&mut sim, inside), Ok(Vec::new()));
    });
}

#[test]
fn a_list_has_bounds_and_a_count_and_a_missing_znode_has_no_children() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        assert_eq!(sim.wait(service.list("/kv")), Ok(Vec::new()));
        // These are more than one page.
        drop(service.txn(put_all(numbered(1_100), "")));
        assert_eq!(sim.wait(service.list("/kv")), Ok(numbered(1_100).collect()));

        let range = List::of(path("/kv")).start("0099").end("1001").limit(2).with_count();
        let page = sim.wait(service.client().list(range.clone(), Consistency::Local)).unwrap();
        let names: Vec<_> = page.children.iter().map(|child| child.name.as_str()).collect();
        // The count covers the whole range, from 99 to 1000, and not only the page.
        assert_eq!((names, page.count), (vec!["0099", "0100"], Some(902)));
        assert_eq!(sim.wait(service.scan(range)).unwrap().total(), Some(902));
    });
}

#[test]
fn a_range_above_the_limit_is_refused_whole_or_deleted_in_steps() {
    let mut limits = Limits::default();
    limits.subtree_nodes_max = 4;
    for access in [Access::Member, Access::Remote] {
        let mut sim = Sim::with_limits(access, limits.clone());
        let service = sim.service(sim.local);
        let client = service.client();
        sim.wait(service.txn(put_all(numbered(20).chain(["x/y/z".into()]), ""))).unwrap();
        // The range has ten znodes. The error reports 5, because counting stops above the limit.
        let range = ChildRange::of(path("/kv")).prefix("000");
        let error = sim.wait(client.delete_range(range.clone())).unwrap_err();
        let limit = LimitName::SubtreeNodes;
        assert_eq!(error.op(), Some(&OpError::Limit { limit, value: 5, max: 4 }));

        let small = sim.wait(service.delete_in_steps(range.clone().end("0003"))).unwrap();
        assert_eq!((small.nodes, small.steps), (3, 1));
        let large = sim.wait(client.delete_in_steps(range)).unwrap();
        assert_eq!((large.nodes, large.steps), (7, 2));
        // Ten numbered znodes are left, with `x`, `x/y`, `x/y/z` and `/kv` itself. The 13
        // descendants take four steps, and `/kv` a fifth.
        let tree = sim.wait(service.delete_tree("/kv")).unwrap();
        assert_eq!((tree.nodes, tree.steps), (14, 5));
        assert_eq!(sim.wait(service.delete_tree("/kv")).unwrap().nodes, 0);
    }
}

#[test]
fn the_limit_of_a_deletion_in_steps_is_a_total_and_dropping_it_stops_it() {
    let mut limits = Limits::default();
    limits.subtree_nodes_max = 4;
    for access in [Access::Member, Access::Remote] {
        let mut sim = Sim::with_limits(access, limits.clone());
        let service = sim.service(sim.local);
        let client = service.client();
        sim.wait(service.txn(put_all(numbered(100), ""))).unwrap();
        let range = ChildRange::of(path("/kv"));
        for limit in [0, 3, 10] {
            let range = range.clone().limit(limit);
            for deletion in [service.delete_in_steps(range.clone()), client.delete_in_steps(range)]
            {
                assert_eq!(sim.wait(deletion).unwrap().nodes, u64::from(limit));
            }
        }
        drop(service.delete_in_steps(range.clone().limit(50)));
        drop(client.delete_in_steps(range.clone().limit(50)));
        sim.run_for(SECOND);
        // The loop has deleted 2 * (0 + 3 + 10) znodes, and each dropped deletion only its first
        // step of 4. That leaves 66.
        assert_eq!(sim.wait(service.list("/kv")).unwrap().len(), 100 - 26 - 2 * 4);
    }
}

#[test]
fn a_scan_ends_at_its_limit_and_its_znodes_have_paths() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        sim.wait(service.txn(put_all(["a/z", "b", "c", "d"], ""))).unwrap();
        // The subtree has five znodes, counting `a`.
        for (limit, count) in [(0, 0), (1, 1), (2, 2), (3, 3), (9, 5)] {
            let scan = sim.wait(service.scan(subtree().scan_limit(limit))).unwrap();
            assert_eq!(finish(&mut sim, scan).unwrap().len(), count);
        }
        let mut scan = sim.wait(service.scan(subtree().after("a"))).unwrap();
        let znode = sim.wait(scan.next()).unwrap().unwrap();
        assert_eq!(znode.path(&path("/kv")), String::from("/kv/a/z").try_into());
    });
}

#[test]
#[ignore = "slow"]
fn scans_that_have_ended_early_do_not_evict_one_that_is_in_use() {
    for access in length::pick(vec![Access::Remote], vec![Access::Member, Access::Remote]) {
        let mut sim = with_short_history(access);
        let service = sim.service(sim.peer);
        sim.wait(service.txn(put_all(numbered(5), "old"))).unwrap();
        let slow = sim.wait(service.scan(subtree())).unwrap();
        let mut finished = Vec::new();
        // Each round leaves one scan that was dropped, and one that has reached its limit. If
        // either kind kept its snapshot, it would exceed the 1,024 that a member keeps, and evict
        // that of `slow`. The write gives each scan a snapshot of its own.
        let client = service.client();
        let scan = |sim: &mut Sim, list| {
            sim.wait(service.txn(put_all(["0000"], "new"))).unwrap();
            sim.wait(client.scan(list, Consistency::Local)).unwrap()
        };
        let start = sim.cluster.now();
        for _ in 0..1_030 {
            drop(scan(&mut sim, subtree()));
            let mut limited = scan(&mut sim, subtree().scan_limit(1));
            sim.wait(limited.next()).unwrap().unwrap();
            finished.push(limited);
        }
        assert!(sim.cluster.now() - start < 50 * SECOND, "the slow scan must not be idle");
        assert_eq!(finish(&mut sim, slow).unwrap().len(), 5);
    }
}

#[test]
fn reserved_znodes_are_neither_deleted_as_a_range_nor_leased() {
    let mut sim = Sim::new(Access::Member);
    let service = sim.service(sim.local);
    let lease = quorate::tree::LeaseId::new(1);
    for op in [
        Op::DeleteRange(ChildRange::of(path("/"))),
        Op::DeleteRange(ChildRange::of(path("/")).prefix("zoo")),
        Op::DeleteRange(ChildRange::of(path("/quorate")).start("s")),
        Op::DeleteRange(ChildRange::of(path("/quorate/succeeded"))),
        Op::PutLeased { path: path("/quorate"), data: Bytes::new(), lease },
        Op::PutLeased { path: path("/zookeeper/config"), data: Bytes::new(), lease },
    ] {
        let error = sim.wait(service.txn(op.into())).unwrap_err();
        assert!(matches!(error, Error::Submit(SubmitError::Reserved { .. })), "{error}");
    }
    // This range ends before the reserved names `quorate` and `zookeeper`.
    sim.wait(service.client().delete_range(ChildRange::of(path("/")).end("q"))).unwrap();
}

#[test]
fn a_transaction_has_128_optional_guards_and_an_optional_read() {
    on_member_and_remote(|mut sim| {
        let service = sim.service(sim.local);
        // The guards hold unless `/kv/a` has the value that the transaction puts, so only its first
        // application succeeds. 128 is the most guards that a transaction may have.
        let different = Check::Value { is: Relation::NotEqual, to: "v".into() };
        let guard = Guard { path: path("/kv/a"), check: Check::AbsentOr(Box::new(different)) };
        let txn = put_all(["a"], "v").or_else([Op::GetIfPresent { path: path("/none") }]);
        let txn = vec![guard; 128].into_iter().fold(txn, Txn::guard);
        let first = sim.wait(service.txn(txn.clone())).unwrap().outcome;
        assert!(matches!(first, Outcome::Txn { held: true, .. }), "{first:?}");
        let second = sim.wait(service.txn(txn)).unwrap().outcome;
        assert_eq!(second, Outcome::Txn { held: false, results: vec![Outcome::Absent] });
    });
}

#[test]
fn a_remote_scan_keeps_its_snapshot_while_every_member_restarts() {
    let cluster = TestCluster::start(3).wait().unwrap();
    let client = cluster.connect().start().unwrap();
    client.txn(put_all(numbered(20), "old")).wait().unwrap();
    let mut scan = client.scan(subtree(), Consistency::Linearizable).wait().unwrap();
    client.txn(put_all(numbered(30), "new")).wait().unwrap();
    // A restart drops the snapshots that a member keeps. It must then derive that of the scan from
    // its history.
    for index in 0..3 {
        cluster.restart(index).wait().unwrap().ready().wait().unwrap();
    }
    let found: Vec<_> = scan.blocking().map(|child| child.unwrap().data).collect();
    assert_eq!(found, vec![value("old"); 20]);
}

#[test]
fn a_remote_client_refuses_a_bound_that_no_member_can_decode() {
    let mut sim = Sim::new(Access::Remote);
    let service = sim.service(sim.local);
    // The start of the range is longer than any path.
    let error = sim.wait(service.scan(subtree().start("x".repeat(70_000)))).unwrap_err();
    assert!(matches!(error, Error::Submit(SubmitError::Limit { .. })), "{error}");
}

#[test]
fn a_move_does_not_undo_a_revoked_permission_for_a_scan() {
    let mut sim = Sim::new(Access::Member);
    let service = sim.service(sim.local);
    let client = service.client();
    sim.wait(service.txn(put_all(["a", "b", "c"], "secret"))).unwrap();
    let session = sim.wait(client.open_session(10 * SECOND)).unwrap();
    let scan = sim.wait(service.scan(subtree())).unwrap();
    sim.wait(client.set_acl(&path("/kv/c"), acl_without(Rights::READ), None)).unwrap();
    let lease = Some(session.id().lease());
    // The put moves the znode to a lease, which deletes it and creates it again. The znode in the
    // scan's snapshot is thus gone, but the scan must still hide its old data.
    let moved = Op::PutLeased { path: path("/kv/c"), data: "secret".into(), lease };
    sim.wait(session.txn(moved.into())).unwrap();
    assert_eq!(finish(&mut sim, scan).unwrap()[2], ("c".to_owned(), None));
}

#[test]
fn a_scan_fails_rather_than_return_part_of_a_directory() {
    // The first page ends within the children of `a`, or just before them. The caller then loses
    // the right to read `a`, and omitting the remaining children would give it a false listing.
    for names in [["a/x", "a/y", "b"], ["0", "a/x", "b"]] {
        let mut sim = Sim::new(Access::Member);
        let service = sim.service(sim.local);
        sim.wait(service.txn(put_all(names, ""))).unwrap();
        let scan = sim.wait(service.scan(subtree())).unwrap();
        let zxid = scan.zxid();
        sim.wait(service.client().set_acl(&path("/kv/a"), acl_without(Rights::READ), None))
            .unwrap();
        assert_eq!(finish(&mut sim, scan).unwrap_err().op(), Some(&OpError::ScanExpired { zxid }));
    }
}

#[test]
fn a_watch_from_a_compacted_zxid_fails_transiently() {
    let mut sim = with_short_history(Access::Member);
    let service = sim.service(sim.local);
    let zxid = sim.wait(service.scan(subtree())).unwrap().zxid();
    for _ in 0..3 {
        sim.wait(service.txn(put_all(numbered(6), ""))).unwrap();
    }
    let watch = service.client().watch(Filter::Subtree(path("/kv")), Some(zxid));
    // The writes have pushed `zxid` out of the history. The same watch cannot succeed later, but a
    // new scan and a watch from its zxid can.
    let error = sim.wait(watch).unwrap_err();
    assert!(matches!(error, Error::Submit(SubmitError::Compacted { .. })), "{error}");
    assert!(error.is_transient() && !error.is_retryable());
}
