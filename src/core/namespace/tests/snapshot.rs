//! Tests that snapshots are canonical, and that invalid bytes give a typed error
//! (docs/design/tree.md, "The state as bytes").
//!
//! In the tables of impossible states, a row has a part of the expected error text and an edit that
//! is applied to every item. The helpers `head`, `session`, `leased`, `reply`, `znode`, `stat` and
//! `change` restrict an edit to items of their kind. In the edits, 9 and 99 stand for ids, counters
//! and zxids beyond those of the state, in which session ids and zxids start at 1.

use std::time::Duration;

use prost::Message as _;
use testkit::length;

use super::*;
use crate::{
    base::{
        item::put_delimited,
        proto::{self, snapshot_record::Kind},
        release::Release,
    },
    core::namespace::{
        restore::{CLOCK_JUMP_MAX, RESTORE_JUMP},
        session::Session,
        snapshot::{COUNTER_MAX, SnapshotError},
        znode::{Value, Znode},
    },
};

#[test]
fn an_empty_state_round_trips() {
    let ns = Namespace::new(parameters());
    for piece in [1, 7, 1 << 20] {
        let restored = restored(&ns, piece);
        assert_eq!(restored.zxid(), Zxid::ZERO);
        assert_eq!(restored.parameters(), ns.parameters());
        assert!(restored.view().read(&Path::root()).is_ok());
    }
}

#[test]
fn chunks_split_anywhere_and_have_the_requested_size() {
    let mut fixture = Fixture::new();
    fixture.plain(create("/a", &"x".repeat(100_000), CreateMode::Persistent));
    let whole = snapshot(&fixture.ns);
    for bytes_max in [0, 1, 100, 4096, whole.len(), usize::MAX] {
        let mut encoder = encoder(&fixture.ns);
        let mut bytes = Vec::new();
        while let Some(chunk) = encoder.next_chunk(bytes_max) {
            bytes.extend_from_slice(&chunk);
            assert!(chunk.len() == bytes_max.max(1) || bytes.len() == whole.len());
        }
        assert_eq!(encoder.next_chunk(10), None);
        assert!(bytes == whole);
    }
}

/// A cluster can be restored from any state (docs/design/snapshots.md, "Backups").
#[test]
fn a_state_that_is_restored_has_no_session_and_no_past() {
    for (seed, steps) in [(5, 200), (4, 600)] {
        let ns = busy(seed, steps);
        let (zxid, next) = (ns.zxid().as_u64(), ns.state.sessions.next_id());
        // The znodes that a restore keeps are all but the ephemeral ones, which `owned` counts.
        let mut kept = ns.view().descendants(&Path::root(), u64::MAX).unwrap().0;
        let mut session = ns.state.sessions.after(None);
        let mut sessions = 0;
        while let Some((id, stored)) = session {
            (kept, sessions) = (kept - stored.owned, sessions + 1);
            session = ns.state.sessions.after(Some(id));
        }
        // A restore skips `RESTORE_JUMP` zxids and ids, which the old cluster may have used since.
        // It ends each session, and so deletes the ephemeral znodes.
        let mut again = ns.into_restored(RestoreKind::Backup).unwrap();
        assert_eq!(again.zxid().as_u64(), zxid + RESTORE_JUMP + sessions);
        assert_eq!((again.sessions(), again.state.sessions.next_id()), (0, next + RESTORE_JUMP));
        assert_eq!(again.view().descendants(&Path::root(), u64::MAX).unwrap().0, kept);
        assert_eq!((again.history_floor(), again.lineage()), (again.zxid(), Lineage::NONE));
        assert!(again.drain_changes().is_empty());
        check_indexes(&again);
        check_indexes(&restored(&again, 1000));
    }
    // A restore is refused if its jump would leave too few zxids (below 2^62) or ids (below 2^56).
    // Twice `CLOCK_JUMP_MAX` zxids must remain: once for the wall clock, which a restored cluster
    // adds to its zxid, and once for transactions.
    let mut last = Namespace::new(parameters());
    last.state.zxid = Zxid::new((1 << 62) - 2 * CLOCK_JUMP_MAX - RESTORE_JUMP);
    assert!(last.into_restored(RestoreKind::Backup).is_err());
    // Ending each session uses one zxid.
    let mut last = busy(5, 200);
    last.state.zxid = Zxid::new((1 << 62) - 2 * CLOCK_JUMP_MAX - RESTORE_JUMP - 1);
    assert!(last.into_restored(RestoreKind::Backup).is_err());
    let mut last = Namespace::new(parameters());
    last.state.sessions = Sessions::starting_at((1 << 56) - RESTORE_JUMP);
    assert!(last.into_restored(RestoreKind::Backup).is_err());
}

#[test]
fn predecessors_are_bounded_and_survive_a_snapshot() {
    let lineage = |byte: u8| Lineage::from_bytes([byte; 16]);
    let mut ns = Namespace::new(parameters());
    for byte in 1..=70 {
        // The second argument is the wall clock, which a restored cluster adds to its zxid. An
        // absurd value must not exhaust the zxids.
        ns.begin_entry(0, u64::MAX);
        ns.begin_lineage(crate::base::id::StoreId::from_bytes([byte; 16]));
        ns = ns.into_restored(RestoreKind::Backup).unwrap();
    }
    // The newest 64 are kept.
    let newest_first: Vec<Lineage> = (7..=70).rev().map(lineage).collect();
    assert_eq!(ns.ancestry().predecessors[..], newest_first);
    assert_eq!(restored(&ns, 9).ancestry(), ns.ancestry());

    // A restored cluster waits for this many voters before it serves. The count 0 ends that wait
    // for good.
    let before = ns.digest();
    ns.apply(Command::AwaitVoters { count: 2 });
    assert_ne!(ns.digest(), before);
    assert_eq!(restored(&ns, 9).ancestry().awaited_voters, Some(2));
    ns.apply(Command::AwaitVoters { count: 0 });
    ns.apply(Command::AwaitVoters { count: 2 });
    assert_eq!(ns.ancestry().awaited_voters, None, "it stays in service");
}

#[cfg(feature = "driver")]
#[test]
fn even_the_shortest_jump_of_a_restore_is_recognized() {
    let mut fixture = Fixture::new();
    let written = fixture.plain(put("/a", "")).zxid;
    assert!(!may_have_been_restored(Zxid::ZERO, written));
    let ns = fixture.ns.into_restored(RestoreKind::Backup).unwrap();
    assert!(may_have_been_restored(written, ns.zxid()));
}

/// The first store id in the log permanently determines the lineage.
#[test]
fn the_first_entry_begins_the_lineage() {
    let mut fixture = Fixture::new();
    assert_eq!(restored(&fixture.ns, 9).lineage(), Lineage::NONE);
    let pin = |store| Command::PinStore {
        node: NodeId::new(1).unwrap(),
        store: crate::base::id::StoreId::from_bytes([store; 16]),
    };
    let before = fixture.ns.state.digest();
    fixture.ns.apply(pin(7));
    assert_ne!(fixture.ns.state.digest(), before);
    fixture.ns.apply(pin(8));
    let lineage = Lineage::from_bytes([7; 16]);
    assert_eq!((fixture.ns.lineage(), fixture.ns.view().lineage()), (lineage, lineage));
    assert_eq!(restored(&fixture.ns, 9).lineage(), lineage);
}

/// The distance between the lengths that are tried, and between the bits that are flipped. The
/// short stride is odd, so that it reaches each position within a byte.
fn stride() -> usize {
    length::pick(61, 1)
}

/// Every truncated snapshot is refused. A flipped bit is refused, or decodes canonically.
#[test]
fn a_torn_or_changed_snapshot_is_refused() {
    let bytes = snapshot(&busy(5, 200));
    for end in (0..bytes.len()).step_by(stride()) {
        let error = decode(&bytes[..end]).unwrap_err();
        assert!(matches!(error, SnapshotError::Truncated { .. }), "{error}");
    }
    let mut longer = bytes.clone();
    longer.push(0);
    assert!(decode(&longer).is_err());
    let (mut same, mut refused) = (0, 0);
    for bit in (0..bytes.len() * 8).step_by(stride()) {
        let mut bad = bytes.clone();
        bad[bit / 8] ^= 1 << (bit % 8);
        match decode(&bad) {
            Err(_) => refused += 1,
            // A changed payload is still valid here. The enclosing file's checksum detects it.
            Ok(parts) => {
                same += 1;
                assert!(encode(parts) == bad, "another state has these bytes, bit {bit}");
            }
        }
    }
    assert!(refused > same, "{refused} refused, {same} taken");
}

#[test]
#[ignore = "slow"]
fn random_bytes_never_panic() {
    let inputs = length::pick(400, 6_000);
    let bytes = snapshot(&busy(4, 600));
    let mut random = Random::new(9);
    for _ in 0..inputs {
        let mut bad = bytes.clone();
        for _ in 0..=random.below(4) {
            let at = random.below(bad.len() as u64) as usize;
            let other = random.below(bad.len() as u64) as usize;
            match random.below(5) {
                0 => bad[at] = random.next() as u8,
                1 => bad.truncate(at.max(1)),
                2 => bad.insert(at, random.next() as u8),
                3 => {
                    let part = bad[at.min(other)..at.max(other)].to_vec();
                    bad.splice(at..at, part);
                }
                _ => drop(bad.drain(at.min(other)..(at.max(other)).min(at.min(other) + 64))),
            }
            if bad.is_empty() {
                bad.push(0);
            }
        }
        let piece = 1 + random.below(bad.len() as u64) as usize;
        if let Ok(parts) = decode_in(&bad, piece) {
            assert!(encode(parts) == bad);
        }
        let noise: Vec<u8> = (0..random.below(60)).map(|_| random.next() as u8).collect();
        assert!(decode(&noise).is_err());
    }
}

#[test]
fn a_later_version_and_another_cluster_are_named() {
    let ns = Namespace::new(parameters());
    let error = decode_items(&ns, |_, kind| {
        if let Kind::Head(head) = kind {
            // This release reads the versions 1 and 2.
            head.version = 3;
        }
    });
    assert_eq!(error, Err(SnapshotError::Version { version: 3 }));
    let text = SnapshotError::Version { version: 3 }.to_string();
    assert!(text.contains("version 3") && text.contains("later"), "{text}");
    // The rules of a later release may differ although its format does not.
    let release = Release { minor: Release::OWN.minor + 1, ..Release::OWN };
    let error = decode_items(&ns, |_, kind| {
        if let Kind::Head(head) = kind {
            (head.version, head.release) = (2, release.to_u32());
        }
    });
    assert_eq!(error, Err(SnapshotError::Release { release }));
    let other = ClusterId::named("other");
    let mut decoder = Decoder::new(other);
    let error = decoder.feed(snapshot(&ns).into()).unwrap_err();
    let expected = SnapshotError::Cluster { expected: other, actual: ClusterId::named("test") };
    assert_eq!(error, expected);
    assert_eq!(decoder.feed(Bytes::new()), Err(expected), "the first error is final");
    assert!(decoder.finish().is_err());
}

/// An impossible item length is refused before any memory is allocated for it.
#[test]
fn a_record_that_is_too_long_is_refused_at_once() {
    let mut decoder = Decoder::new(ClusterId::named("test"));
    // The lengths are varints: 2^32 - 1, and then one that does not end within five bytes.
    let error = decoder.feed(Bytes::from_static(&[0xff, 0xff, 0xff, 0xff, 0x0f]));
    assert!(matches!(error, Err(SnapshotError::TooLong { item: 0, .. })));
    let mut decoder = Decoder::new(ClusterId::named("test"));
    let error = decoder.feed(Bytes::from_static(&[0xff; 5]));
    assert!(matches!(error, Err(SnapshotError::Item { item: 0, .. })));
}

/// Canonically encoded bytes that describe an impossible state.
#[test]
fn an_impossible_state_is_refused() {
    let mut fixture = Fixture::new();
    let id = fixture.open(secret(1), SHORTEST_TTL);
    fixture.open(secret(2), SHORTEST_TTL);
    fixture.txn(id, Seq::new(1), create("/e", "", CreateMode::Ephemeral));
    fixture.txn(id, Seq::new(2), create("/d", "", CreateMode::Persistent));
    fixture.plain(create("/d/x", "", CreateMode::Persistent));
    fixture.plain(create("/full", "1", CreateMode::Persistent));
    fixture.plain(create("/d/y", "", CreateMode::Persistent));
    assert!(decode_items(&fixture.ns, |_, _| {}).is_ok());
    #[expect(clippy::type_complexity, reason = "a name and an edit, for one test")]
    let edits: [(&str, fn(&mut Kind)); 45] = [
        ("counters", |it| head(it, |it| it.zxid = u64::MAX)),
        ("counters", |it| head(it, |it| it.next_session = 0)),
        ("starts after", |it| head(it, |it| it.history_floor = 99)),
        ("predecessors", |it| head(it, |it| it.predecessors = Bytes::from_static(&[1; 15]))),
        ("lineage", |it| head(it, |it| it.lineage = Bytes::from_static(&[0; 16]))),
        ("lineage", |it| head(it, |it| it.lineage = Bytes::from_static(&[1; 15]))),
        ("parameters are not valid", |items| {
            head(items, |it| it.parameters.as_mut().unwrap().window_bytes_max = u64::MAX);
        }),
        ("parameters are not valid", |items| {
            head(items, |it| it.parameters.as_mut().unwrap().container_grace_us = u64::MAX);
        }),
        ("counters", |it| head(it, |it| it.clock_us = u64::MAX)),
        ("no parameters", |it| head(it, |it| it.parameters = None)),
        ("out of order", |it| head(it, |it| it.next_session = 2)),
        ("16 bytes", |it| head(it, |it| it.cluster = Bytes::new())),
        ("32 bytes", |it| session(it, |it| it.secret_hash = Bytes::new())),
        ("same secret", |items| {
            session(items, |it| it.secret_hash = Bytes::from_static(&[1; 32]));
        }),
        ("times", |it| session(it, |it| it.ttl_us = 0)),
        ("times", |it| session(it, |it| it.deadline_us = u64::MAX)),
        ("counters", |it| session(it, |it| it.epoch = 0)),
        ("counters", |it| session(it, |it| it.acked = 9)),
        ("zxid is", |it| session(it, |it| it.opened_zxid = 0)),
        ("canonical", |it| session(it, |it| it.opener_node = 0)),
        ("lacks replies", |it| session(it, |it| it.last_seq += 1)),
        ("is not valid", |it| reply(it, |it| it.reply = None)),
        ("out of order", |it| reply(it, |it| it.seq += 1)),
        ("another session", |it| reply(it, |it| it.session = 2)),
        ("number of children", |it| znode(it, "/d/x", |it| it.path = "/b/x".into())),
        ("parent is missing", |items| {
            stat(items, "/", |it| it.children = 1);
            znode(items, "/e", |it| it.path = "/q/e".into());
        }),
        ("out of order", |it| znode(it, "/d/y", |it| it.path = "/d/w".into())),
        ("number of children", |it| stat(it, "/d", |it| it.children = 3)),
        ("owner is missing", |it| stat(it, "/e", |it| it.owner = 9)),
        ("ephemeral", |it| stat(it, "/d", |it| it.owner = 1)),
        ("zxids are", |it| stat(it, "/d", |it| it.mzxid = 1)),
        ("znode's data", |it| stat(it, "/full", |it| it.null = true)),
        // The kinds of a change are 0 created, 1 data replaced, 2 deleted, 3 ACL replaced and 4
        // quota set.
        ("change's kind", |it| change(it, |it| it.kind = 5)),
        ("change's path", |it| change(it, |it| it.path = Bytes::new())),
        ("znode is missing", |it| change(it, |it| it.path = "/none".into())),
        ("initial state", |it| change(it, |it| it.path = "/d".into())),
        ("inconsistent history", |it| change(it, |it| it.parent_cversion = 99)),
        ("inconsistent history", |it| change(it, |it| it.parent_since_us = 99)),
        ("canonical", |it| change(it, |it| it.before = Some(proto::ZnodeRecord::default()))),
        ("deleted znode's stat", |it| change(it, |it| it.kind = 2)),
        ("changed znode's stat", |it| change(it, |it| it.kind = 1)),
        ("data versions", |it| change(it, |it| replaced(it, 1))),
        ("ACL versions", |it| change(it, |it| replaced(it, 3))),
        ("deleted znode still exists", |it| change(it, |it| replaced(it, 2))),
        ("change's zxid", |it| change(it, |it| it.zxid = 99)),
    ];
    refuses(&fixture.ns, &edits);
}

/// Asserts that each edit makes the snapshot fail with an error that contains the given text.
#[expect(clippy::type_complexity, reason = "a name and an edit, for a few tests")]
fn refuses(ns: &Namespace, edits: &[(&str, fn(&mut Kind))]) {
    for (what, edit) in edits {
        match decode_items(ns, |_, kind| edit(kind)) {
            Err(SnapshotError::Item { what: text, .. }) => {
                assert!(text.contains(what), "{what}: {text}");
            }
            other => panic!("{what}: {other:?}"),
        }
    }
}

/// The contents before a change exist only in the history, which the digest must cover.
#[test]
fn a_different_history_has_a_different_digest() {
    let mut fixture = Fixture::new();
    fixture.plain(create("/a", "1", CreateMode::Persistent));
    fixture.plain(set("/a", "2", None));
    fixture.plain(delete("/a", None));
    let before = |kind: &mut Kind, of: u32, edit: fn(&mut proto::ZnodeRecord)| {
        if let Kind::Change(item) = kind {
            if item.kind == of {
                edit(item.before.as_mut().unwrap());
            }
        }
    };
    #[expect(clippy::type_complexity, reason = "a kind, a word and an edit, for one test")]
    // Each row has the kind of change to edit (1 data replaced, 2 deleted), and a word of the
    // error.
    let edits: [(u32, &str, fn(&mut proto::ZnodeRecord)); 4] = [
        (1, "digest", |it| it.data = "3".into()),
        (2, "digest", |it| it.data = "3".into()),
        (2, "digest", |it| it.stat.as_mut().unwrap().children = 7),
        // The previous change concerns the same znode and has recorded this counter as 0, so its
        // record no longer matches.
        (2, "canonical", |it| it.next_sequence = 7),
    ];
    for (of, what, edit) in edits {
        let error = decode_items(&fixture.ns, |_, kind| before(kind, of, edit)).unwrap_err();
        assert!(error.to_string().contains(what), "{error}");
    }
}

/// Canonically encoded bytes that describe an impossible lease. The sessions have the ids 1 and 2,
/// and the lease has the id 3 and was granted at zxid 3.
#[test]
fn an_impossible_lease_is_refused() {
    let mut fixture = Fixture::new();
    let id = fixture.open(secret(1), SHORTEST_TTL);
    fixture.open(secret(2), SHORTEST_TTL);
    let Ok(Outcome::Granted { lease, .. }) =
        fixture.txn(id, Seq::new(1), Op::Grant { ttl: Duration::ZERO }).result
    else {
        panic!("granted");
    };
    fixture.txn(id, Seq::new(2), create("/l", "", CreateMode::Leased(lease))).result.unwrap();
    fixture.txn(id, Seq::new(3), create("/e", "", CreateMode::Ephemeral)).result.unwrap();
    assert!(decode_items(&fixture.ns, |_, _| {}).is_ok());
    #[expect(clippy::type_complexity, reason = "a name and an edit, for one test")]
    let edits: [(&str, fn(&mut Kind)); 10] = [
        ("another session", |it| leased(it, |it| it.session = 2)),
        ("out of order", |it| leased(it, |it| it.lease = 1)),
        ("out of order", |it| leased(it, |it| it.lease = 4)),
        ("lease has the session's id", |it| leased(it, |it| it.lease = 2)),
        ("more leases", |items| {
            let edit = |it: &mut proto::ParametersRecord| it.session_leases_max = 0;
            head(items, |it| it.parameters.iter_mut().for_each(edit));
        }),
        ("times", |it| leased(it, |it| it.deadline_us = u64::MAX)),
        ("epoch", |it| leased(it, |it| it.epoch = 2)),
        ("zxid is", |it| leased(it, |it| it.granted_zxid = 1)),
        ("ephemeral znode is not", |it| leased(it, |it| it.granted_zxid = 5)),
        ("more ephemeral znodes", |items| {
            let edit = |it: &mut proto::ParametersRecord| it.ephemerals_max = 1;
            head(items, |it| it.parameters.iter_mut().for_each(edit));
        }),
    ];
    refuses(&fixture.ns, &edits);
}

/// Returns a state in which no limit leaves room. Session 1 has the leases 3 and 4 and the znode
/// `/e`, session 2 has the lease 5, and `/c` is a container.
fn at_its_limits() -> Namespace {
    let mut fixture = Fixture::new();
    fixture.advance(10);
    let first = fixture.open(secret(1), SHORTEST_TTL);
    let second = fixture.open(secret(2), SHORTEST_TTL);
    for (session, seq) in [(first, 1), (first, 2), (second, 1)] {
        fixture.txn(session, Seq::new(seq), Op::Grant { ttl: Duration::ZERO }).result.unwrap();
    }
    fixture.txn(first, Seq::new(3), create("/e", "", CreateMode::Ephemeral)).result.unwrap();
    fixture.plain(create("/c", "", CreateMode::Container)).result.unwrap();
    fixture.plain(create("/d", "data", CreateMode::Persistent)).result.unwrap();

    let mut ns = fixture.ns;
    ns.state.parameters = Parameters {
        sessions_max: 2,
        session_leases_max: 2,
        leases_max: 3,
        ephemerals_max: 1,
        window_count_max: 3,
        window_bytes_max: ns.session(first).unwrap().window_bytes,
        nodes_max: 4,
        payload_bytes_max: 4,
        history_count_max: 3,
        history_bytes_max: ns.state.history.bytes(),
        ..parameters()
    };
    ns.state.widest = ns.state.parameters;
    ns
}

#[test]
fn a_state_may_reach_each_of_its_limits_and_exceed_none() {
    let ns = at_its_limits();
    check_indexes(&restored(&ns, 64));
    refuses(
        &ns,
        &[
            ("more sessions", |kind| limits(kind, |limits| limits.sessions_max -= 1)),
            ("more leases", |kind| limits(kind, |limits| limits.leases_max -= 1)),
            ("more replies", |kind| limits(kind, |limits| limits.window_count_max -= 1)),
            ("more replies", |kind| limits(kind, |limits| limits.window_bytes_max -= 1)),
            ("more znodes", |kind| limits(kind, |limits| limits.nodes_max -= 1)),
            ("znode's data", |kind| limits(kind, |limits| limits.payload_bytes_max -= 1)),
            ("more changes", |kind| limits(kind, |limits| limits.history_count_max -= 1)),
            ("more changes", |kind| limits(kind, |limits| limits.history_bytes_max -= 1)),
        ],
    );
}

#[test]
fn an_impossible_head_is_refused() {
    /// Copies the head's parameters to `widest`, and passes the parameters and that copy to `edit`.
    /// A `widest` that equals the parameters is invalid, because the encoder would omit it. A
    /// widest limit below the current one is invalid too.
    fn both(
        kind: &mut Kind,
        edit: impl FnOnce(&mut proto::ParametersRecord, &mut proto::ParametersRecord),
    ) {
        head(kind, |head| {
            head.widest = head.parameters;
            edit(head.parameters.as_mut().unwrap(), head.widest.as_mut().unwrap());
        });
    }
    refuses(
        &at_its_limits(),
        &[
            ("parameters are not", |kind| both(kind, |_, _| {})),
            ("parameters are not", |kind| both(kind, |own, _| own.ttl_us_min = own.ttl_us_max + 1)),
            ("parameters are not", |kind| both(kind, |_, widest| widest.ttl_us_max = u64::MAX)),
            ("parameters are not", |kind| both(kind, |_, widest| widest.nodes_max -= 1)),
            ("head's counters", |kind| head(kind, |head| head.zxid = COUNTER_MAX)),
            ("head's counters", |kind| head(kind, |head| head.clock_us = COUNTER_MAX)),
            // These fields need later rules than those of the first release, which the state has.
            ("release 0.3", |kind| head(kind, |head| head.awaited_voters = Some(0))),
            ("release 0.5", |kind| head(kind, |head| head.allows_short_sessions = true)),
            ("release 0.6", |kind| head(kind, |head| head.anchored = true)),
            // The oldest change has zxid 6.
            ("change's zxid", |kind| head(kind, |head| head.history_floor = 6)),
        ],
    );
}

#[test]
fn impossible_ids_times_and_replies_of_sessions_are_refused() {
    fn renumber_lease(kind: &mut Kind, from: u64, to: u64) {
        leased(kind, |lease| {
            if lease.lease == from {
                lease.lease = to;
            }
        });
    }
    fn reply_at(kind: &mut Kind, zxid: u64) {
        reply(kind, |cached| cached.reply.as_mut().unwrap().zxid = zxid);
    }
    refuses(
        &at_its_limits(),
        &[
            ("session's id is out of", |kind| session(kind, |session| session.session = 1)),
            ("session's times", |kind| session(kind, |session| session.ttl_us = u64::MAX)),
            ("session's times", |kind| {
                // The TTL falls just below the minimum, which is valid only in a cluster that
                // allows short sessions.
                session(kind, |session| session.ttl_us -= 1);
                session(kind, |session| session.deadline_us -= 1);
            }),
            ("session's counters", |kind| session(kind, |session| session.last_seq = COUNTER_MAX)),
            ("lease's id is out of", |kind| {
                // This swaps the two leases of session 1.
                renumber_lease(kind, 3, 9);
                renumber_lease(kind, 4, 3);
                renumber_lease(kind, 9, 4);
            }),
            ("lease's id is out of", |kind| renumber_lease(kind, 5, 4)),
            ("lease's times", |kind| leased(kind, |lease| lease.ttl_us = u64::MAX)),
            ("lease's zxid", |kind| leased(kind, |lease| lease.granted_zxid = 99)),
            ("reply is out of order", |kind| reply(kind, |cached| cached.seq = 1)),
            ("reply is out of order", |kind| session(kind, |session| session.last_seq = 1)),
            ("reply's zxid", |kind| reply_at(kind, 0)),
            ("reply's zxid", |kind| reply_at(kind, 99)),
        ],
    );
}

#[test]
fn an_impossible_znode_is_refused() {
    const CONTAINER: u32 = 1;
    refuses(
        &at_its_limits(),
        &[
            ("second root", |kind| {
                stat(kind, "/d", |stat| stat.czxid = 0);
                znode(kind, "/d", |znode| znode.path = "/".into());
            }),
            ("znode is out of order", |kind| znode(kind, "/d", |znode| znode.path = "/c".into())),
            ("znode's data", |kind| stat(kind, "/d", |stat| stat.data_length = 3)),
            ("znode's zxids", |kind| stat(kind, "/d", |stat| stat.mzxid = 99)),
            ("znode's zxids", |kind| stat(kind, "/d", |stat| stat.pzxid = 99)),
            ("znode's zxids", |kind| stat(kind, "/d", |stat| stat.czxid = 0)),
            ("znode's counters", |kind| stat(kind, "/d", |stat| stat.version = COUNTER_MAX)),
            // `since_us` is the start of the lifetime of a container or TTL znode. It cannot be
            // later than the clock, which is at 10, and a persistent znode has none.
            ("znode's lifetime", |kind| znode(kind, "/c", |znode| znode.since_us = 11)),
            ("znode's lifetime", |kind| znode(kind, "/d", |znode| znode.since_us = 1)),
            ("znode's lifetime", |kind| stat(kind, "/e", |stat| stat.lifetime = CONTAINER)),
            ("znode's lifetime", |kind| stat(kind, "/", |stat| stat.lifetime = CONTAINER)),
            ("ephemeral znode is not", |kind| stat(kind, "/e", |stat| stat.children = 1)),
        ],
    );
}

#[test]
fn the_records_must_be_in_order_and_include_the_root() {
    let ns = at_its_limits();
    // The changes follow the znodes, which follow the sessions.
    let session_after_znodes = |kind: &mut Kind| {
        if matches!(kind, Kind::Change(_)) {
            *kind = Kind::Session(proto::SessionRecord::default());
        }
    };
    refuses(&ns, &[("record is out of order", session_after_znodes)]);

    // The last item marks the end, and must not be repeated.
    let mut end = None;
    decode_items(&ns, |_, kind| end = Some(kind.clone())).unwrap();
    let mut two_ends = bytes::BytesMut::from(&snapshot(&ns)[..]);
    put_delimited(&mut two_ends, &proto::SnapshotRecord { kind: end });
    assert!(decode(&two_ends).is_err());

    let mut rootless = Namespace::new(parameters());
    rootless.state.tree = Tree::empty(&parameters());
    refuses(&rootless, &[("root is missing", |_| {})]);
}

/// A member holds one of these for each znode or session, so their growth should be deliberate.
#[test]
fn sizes_of_the_most_numerous_types() {
    // The bounds are in bytes.
    assert!(size_of::<Znode>() + size_of::<Value>() <= 152, "{}", size_of::<Value>());
    assert!(size_of::<Session>() <= 280, "{}", size_of::<Session>());
}

/// Returns the state after `steps` random commands. The seed must lead to several sessions and
/// znodes.
fn busy(seed: u64, steps: u64) -> Namespace {
    let mut model = Model::new(parameters());
    let mut ns = Namespace::new(parameters());
    let mut random = Random::new(seed);
    for step in 0..steps {
        model.begin_entry(10, step);
        ns.begin_entry(10, step);
        let command = random.command(&model);
        assert_eq!(ns.apply(command.clone()), model.apply(command));
    }
    assert!(ns.state.sessions.len() > 2 && ns.state.tree.len() > 10);
    ns
}

fn decode(bytes: &[u8]) -> Result<(Namespace, Bytes, Bytes), SnapshotError> {
    decode_in(bytes, bytes.len().max(1))
}

/// Decodes a snapshot from chunks of `piece` bytes. Returns the state, and the opaque lists of
/// members and of removed members.
fn decode_in(bytes: &[u8], piece: usize) -> Result<(Namespace, Bytes, Bytes), SnapshotError> {
    let mut decoder = Decoder::new(ClusterId::named("test"));
    for piece in bytes.chunks(piece) {
        decoder.feed(Bytes::copy_from_slice(piece))?;
    }
    decoder.finish()
}

fn encode((ns, members, removed): (Namespace, Bytes, Bytes)) -> Vec<u8> {
    check_indexes(&ns);
    let mut encoder = Encoder::new(ns.freeze(), ClusterId::named("test"), members, removed);
    std::iter::from_fn(|| encoder.next_chunk(1 << 16)).flatten().collect()
}

/// Decodes a snapshot after changing each item with `edit` and encoding it canonically.
fn decode_items(
    ns: &Namespace,
    mut edit: impl FnMut(usize, &mut Kind),
) -> Result<(), SnapshotError> {
    let mut bytes = Bytes::from(snapshot(ns));
    let mut out = bytes::BytesMut::new();
    let mut index = 0;
    while !bytes.is_empty() {
        let mut item = proto::SnapshotRecord::decode_length_delimited(&mut bytes).unwrap();
        edit(index, item.kind.as_mut().unwrap());
        put_delimited(&mut out, &item);
        index += 1;
    }
    decode(&out).map(|_| ())
}

fn head(kind: &mut Kind, edit: impl FnOnce(&mut proto::SnapshotHead)) {
    if let Kind::Head(item) = kind {
        edit(item);
    }
}

fn limits(kind: &mut Kind, edit: impl FnOnce(&mut proto::ParametersRecord)) {
    head(kind, |head| edit(head.parameters.as_mut().unwrap()));
}

fn session(kind: &mut Kind, edit: impl FnOnce(&mut proto::SessionRecord)) {
    if let Kind::Session(item) = kind {
        edit(item);
    }
}

fn leased(kind: &mut Kind, edit: impl FnOnce(&mut proto::LeaseRecord)) {
    if let Kind::Lease(item) = kind {
        edit(item);
    }
}

fn reply(kind: &mut Kind, edit: impl FnOnce(&mut proto::CachedReply)) {
    if let Kind::Reply(item) = kind {
        edit(item);
    }
}

/// Edits only the newest change, which created `/d/y`.
fn change(kind: &mut Kind, edit: impl FnOnce(&mut proto::ChangeRecord)) {
    if let Kind::Change(item) = kind {
        if item.path == "/d/y" {
            edit(item);
        }
    }
}

/// Turns the item into a change of this `kind`, with a previous state that is well-formed but
/// does not fit the znode.
fn replaced(item: &mut proto::ChangeRecord, kind: u32) {
    let before = proto::ZnodeRecord {
        stat: Some(proto::StatRecord { czxid: item.zxid, ..Default::default() }),
        ..Default::default()
    };
    (item.kind, item.before) = (kind, Some(before));
}

fn znode(kind: &mut Kind, path: &str, edit: impl FnOnce(&mut proto::ZnodeRecord)) {
    if let Kind::Znode(item) = kind {
        if item.path == path {
            edit(item);
        }
    }
}

fn stat(kind: &mut Kind, path: &str, edit: impl FnOnce(&mut proto::StatRecord)) {
    znode(kind, path, |it| edit(it.stat.as_mut().unwrap()));
}
