//! Tests of behaviour specific to ZooKeeper clients: null data and 32-bit counters
//! (docs/design/zookeeper.md, "What only these clients tell apart").
//!
//! `tree.change` edits a znode directly, to reach counters that would take billions of writes.

use super::*;
use crate::base::op::{Acl, Check, Guard, OpError, Step, TxnBody};

/// Returns a transaction whose create or set writes null data.
fn null(op: Op) -> Txn {
    Txn::with_body(TxnBody::One(Step { op, null: true, needs_ephemeral: false }))
}

/// Returns a transaction of a ZooKeeper client, which sees only the low 32 bits of a counter.
fn narrow(op: Op) -> Txn {
    Txn::new(op).for_zookeeper()
}

#[test]
fn null_data_reads_as_empty_and_stays_null_until_it_is_replaced() {
    let mut fixture = Fixture::new();
    fixture.plain(null(create("/a", "", CreateMode::Persistent)));
    fixture.plain(set("/a", "x", None));
    fixture.plain(null(set("/a", "", None)));
    fixture.plain(set("/a", "", None));
    fixture.plain(null(create("/b", "", CreateMode::Persistent)));
    fixture.plain(delete("/b", None));
    for ns in [restored(&fixture.ns, 100), fixture.ns] {
        // Returns the length of the znode's data, and whether it is null, as of that zxid.
        let seen = |zxid, at| {
            let (data, stat) = ns.past().at(Zxid::new(zxid)).unwrap().read(&path(at)).unwrap();
            assert_eq!(stat.data_length, data.len() as u64);
            (data.len(), stat.null)
        };
        assert_eq!(seen(1, "/"), (0, false), "the root is empty");
        let all = [(0, true), (1, false), (0, true), (0, false)];
        assert_eq!([1, 2, 3, 4].map(|zxid| seen(zxid, "/a")), all);
        assert_eq!(seen(5, "/b"), (0, true));
        assert_eq!(ns.view().stat(&path("/a")).unwrap().map(|it| it.null), Some(false));
    }
}

/// Members that differ only in whether data is null or empty must have different digests, which are
/// the hashes by which they compare their states (docs/design/divergence.md, "The digest").
#[test]
fn null_and_empty_data_are_two_states() {
    let digests = [true, false].map(|is_null| {
        let mut fixture = Fixture::new();
        let op = create("/a", "", CreateMode::Persistent);
        fixture.plain(if is_null { null(op) } else { Txn::new(op) });
        let now = fixture.ns.digest();
        // After this write, the difference remains only in the history.
        fixture.plain(set("/a", "x", None));
        [now, fixture.ns.digest()]
    });
    assert!(digests[0][0] != digests[1][0], "in the tree");
    assert!(digests[0][1] != digests[1][1], "in the history");
}

#[test]
fn a_number_wraps_for_zookeeper_alone() {
    let mut fixture = Fixture::new();
    fixture.plain(create("/q", "", CreateMode::Persistent));
    let next = |fixture: &mut Fixture, sequence, is_narrow| {
        let tree = &mut fixture.ns.state.tree;
        tree.change("/q", |znode| znode.listing_mut().next_sequence = sequence).unwrap();
        let op = create("/q/n", "", CreateMode::PersistentSequential);
        match fixture.plain(if is_narrow { narrow(op) } else { Txn::new(op) }).result {
            Ok(Outcome::Created { path, .. }) => path.as_str()["/q/n".len()..].to_string(),
            other => panic!("{other:?}"),
        }
    };
    // The counter, the suffix that a ZooKeeper client gets, and the suffix that a native client
    // gets next.
    for (sequence, theirs, ours) in [
        (0x7fff_ffff, "2147483647", "2147483648"),
        (0x8000_0000, "-2147483648", "2147483649"),
        (0xffff_fff9, "-000000007", "4294967290"),
        (0xffff_ffff, "-000000001", "4294967296"),
        (0x1_0000_0007, "0000000007", "4294967304"),
    ] {
        assert_eq!(next(&mut fixture, sequence, true), theirs);
        let counter = fixture.ns.state.tree.get("/q").unwrap().listing().next_sequence;
        assert_eq!(next(&mut fixture, counter, false), ours, "the counter goes on");
    }
}

/// As in ZooKeeper, the create fails until another child advances the counter.
#[test]
fn a_number_that_is_taken_is_refused_to_zookeeper_alone() {
    let mut fixture = Fixture::new();
    // Every create advances the counter, here to 1, so this name is the one that the next
    // sequential create would get.
    fixture.plain(create("/n0000000001", "", CreateMode::Persistent));
    let op = || create("/n", "", CreateMode::PersistentSequential);
    let taken = OpError::NodeExists { path: path("/n0000000001") };
    assert_eq!(fixture.plain(narrow(op())).result, Err(taken.clone()));
    assert_eq!(fixture.plain(narrow(op())).result, Err(taken));
    let made = fixture.plain(op());
    assert!(
        matches!(made.result, Ok(Outcome::Created { path, .. }) if path.name() == "n0000000002")
    );
}

#[test]
fn versions_beyond_32_bits_are_compared_as_zookeeper_sees_them() {
    const WIDE: u64 = (1 << 32) + 5;
    let mut fixture = Fixture::new();
    fixture.plain(create("/a", "", CreateMode::Persistent));
    // A znode has its `special` attributes, which include the ACL version `aversion`, only once its
    // ACL was set.
    fixture.plain(Op::SetAcl { path: path("/a"), acl: Acl::open(), version: None });
    fixture.ns.state.tree.change("/a", |znode| {
        znode.value = znode.value.with(|value| {
            value.version = WIDE;
            Arc::make_mut(value.special.as_mut().unwrap()).aversion = WIDE;
        });
    });
    let check = |version| Op::Check(Guard { path: path("/a"), check: Check::Version(version) });
    let set_acl =
        |version| Op::SetAcl { path: path("/a"), acl: Acl::open(), version: Some(version) };
    // The set increments the version, so the delete expects the next one.
    let ops = |low: u64| {
        [check(low), set("/a", "", Some(low)), set_acl(low), delete("/a", Some(low + 1))]
    };
    // A native client compares all 64 bits, so 5 fails for it. For a ZooKeeper client, 6 fails and
    // 5 succeeds.
    for op in ops(5) {
        assert!(fixture.plain(Txn::new(op)).result.is_err(), "the crate's handles see all of it");
    }
    for op in ops(6) {
        assert!(fixture.plain(narrow(op)).result.is_err());
    }
    let guard = Guard { path: path("/a"), check: Check::Version(5) };
    let guarded = Txn::all([]).guard(guard);
    assert!(fixture.plain(guarded.clone()).result.is_err());
    fixture.plain(guarded.for_zookeeper()).result.unwrap();
    for op in ops(5) {
        fixture.plain(narrow(op)).result.unwrap();
    }
}
