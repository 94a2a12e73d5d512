//! Tests of the initial state of a cluster with an anchor (docs/design/anchor.md).
//!
//! The zxids of the foundings are arbitrary.

use std::time::Duration;

use super::*;
use crate::base::{
    config::{ANCHORED_TTL_MAX, AnchoredStart, RecoveryWait, StoredPosition},
    op::{Quota, reserved},
    time::{Downtime, as_micros},
};

const LINEAGE: Lineage = Lineage::from_bytes([7; 16]);

/// Founds a cluster on the state `ns`, with `zxid` as the starting point that the anchor gives it.
fn anchored(ns: Namespace, zxid: u64) -> Fixture {
    Fixture {
        ns: ns.into_anchored(&start_at(zxid), crate::base::release::Release::OWN).unwrap(),
        ..Fixture::new()
    }
}

/// Returns the parameters of a founding at `zxid`. The *downtime* is the period before the founding
/// in which no job could run. It lasts from 1,000 ms to `zxid` ms here, so that a test can tell
/// which founding has recorded it.
fn start_at(zxid: u64) -> AnchoredStart {
    let predecessors = [Lineage::from_bytes([6; 16])].into();
    AnchoredStart {
        lineage: LINEAGE,
        predecessors,
        zxid: Zxid::new(zxid),
        recovery: None,
        inherited: 0,
        positions: Vec::new(),
        downtime: Some(Downtime {
            since: Duration::from_secs(1),
            until: Duration::from_millis(zxid),
        }),
    }
}

/// Returns the data of the znode that describes the founding.
fn founding(ns: &Namespace) -> Option<Bytes> {
    ns.view().read(&path(reserved::FOUNDED)).ok().map(|(data, _)| data)
}

#[test]
fn a_successor_repeats_no_zxid_and_no_session_id() {
    let mut first = anchored(Namespace::new(parameters()), 1 << 20);
    let mut second = anchored(Namespace::new(parameters()), 1 << 30);
    assert!(second.ns.zxid() > Zxid::new(1 << 30));
    assert!(second.open(secret(1), SHORTEST_TTL) > first.open(secret(1), SHORTEST_TTL));

    // The state of a survivor may be ahead of the anchor's record. A rescue adds 2^40 to the zxid,
    // which is then above the 2^31 that the anchor gives.
    let rescued = second.ns.into_restored(RestoreKind::Rescue).unwrap();
    let zxid = rescued.zxid();
    assert!(anchored(rescued, 1 << 31).ns.zxid() > zxid);
}

#[test]
fn the_founding_is_recorded_without_an_event_and_survives_a_snapshot() {
    let mut fixture = anchored(Namespace::new(parameters()), 100);
    assert_eq!(founding(&fixture.ns).unwrap(), format!("{LINEAGE} empty"));
    assert_eq!((fixture.ns.lineage(), fixture.ns.release()), (LINEAGE, Release::NEWEST_RULES));
    // The history is empty: it starts after the current zxid.
    assert_eq!(fixture.ns.history_floor(), fixture.ns.zxid());
    assert!(restored(&fixture.ns, 64).ancestry().is_anchored);
    fixture.plain(put("/a", "")).result.unwrap();
    assert_eq!(fixture.ns.drain_changes().len(), 1);
}

#[test]
fn a_full_quota_does_not_prevent_a_rescue_and_applies_after_it() {
    let mut fixture = Fixture::new();
    // The survivor gets the lineage that `start_at` names as the predecessor. The root alone fills
    // the quota.
    fixture.ns.begin_lineage(crate::base::id::StoreId::from_bytes([6; 16]));
    let quota = Some(Quota { nodes_hard: Some(1), ..Quota::default() });
    fixture.plain(Op::SetQuota { path: Path::root(), quota }).result.unwrap();

    let mut fixture = anchored(fixture.ns.into_restored(RestoreKind::Rescue).unwrap(), 100);
    assert_eq!(founding(&fixture.ns).unwrap(), format!("{LINEAGE} survivor"));
    assert!(matches!(fixture.plain(put("/a", "")).result, Err(OpError::Quota { .. })));
}

#[test]
fn no_limit_lets_a_session_outlast_the_wait_of_a_successor() {
    // A successor waits for this time, 30 s, so that all old leases have expired.
    let wait_us = as_micros(ANCHORED_TTL_MAX);
    let long = Parameters { ttl_us_min: 2 * wait_us, ttl_us_max: 4 * wait_us, ..parameters() };
    let short = Parameters { ttl_us_min: wait_us / 4, ttl_us_max: wait_us / 2, ..parameters() };
    let range = |ns: &Namespace| ns.parameters().ttl_us_min..=ns.parameters().ttl_us_max;

    let mut ns = anchored(Namespace::new(long), 100).ns;
    assert_eq!(range(&ns), wait_us..=wait_us);
    for (limits, expected) in [(short, wait_us / 4..=wait_us / 2), (long, wait_us..=wait_us)] {
        ns.apply(Command::SetLimits { origin: origin(1), limits });
        assert_eq!(range(&ns), expected);
    }
}

#[test]
fn only_the_restore_of_an_anchored_backup_deletes_the_record_of_the_founding() {
    let with_anchor = || anchored(Namespace::new(parameters()), 100).ns;
    // Before the path was reserved, a client could create it.
    let mut without_anchor = Fixture::new();
    without_anchor.plain(put(reserved::FOUNDED, "own")).result.unwrap();
    for (ns, kind, is_kept) in [
        (with_anchor(), RestoreKind::Backup, false),
        (with_anchor(), RestoreKind::Rescue, true),
        (without_anchor.ns, RestoreKind::Backup, true),
    ] {
        let ns = ns.into_restored(kind).unwrap();
        assert_eq!(founding(&ns).is_some(), is_kept, "{kind:?}");
        assert!(!ns.ancestry().is_anchored);
    }
}

/// The *setting* is the cluster wait: the replicated `recover_after`.
#[test]
fn the_setting_for_recovery_limits_new_ttls_while_it_lasts_and_is_part_of_a_snapshot() {
    let longest_us = as_micros(ANCHORED_TTL_MAX);
    let limits = Parameters { ttl_us_min: longest_us, ttl_us_max: longest_us, ..parameters() };
    let mut fixture = anchored(Namespace::new(limits), 1 << 20);
    let waits = [RecoveryWait::new(RecoveryWait::MIN), Some(RecoveryWait::ENDLESS), None];
    // A TTL is at most half of the wait, and never above 30 s. The shortest wait is 20 s.
    for (number, (wait, seconds)) in (1..).zip(waits.into_iter().zip([10, 30, 30])) {
        let zxid = fixture.ns.zxid().next();
        fixture.ns.apply(Command::SetRecovery(wait));
        assert_eq!(fixture.ns.zxid(), zxid);
        assert_eq!(fixture.ns.recovery().map(|setting| setting.wait), wait);
        let session = fixture.open(secret(number), longest_us);
        assert_eq!(fixture.ns.session_ttl_us(session), Some(seconds * 1_000_000));
        assert_eq!(restored(&fixture.ns, 64).ancestry(), fixture.ns.ancestry());
    }
}

#[test]
fn the_setting_for_recovery_needs_an_anchor_and_the_rules_of_0_7() {
    let mut unanchored = Namespace::new(parameters());
    unanchored.state.release = Release::V0_7;
    let survivor = Namespace::new(parameters()).into_restored(RestoreKind::Backup).unwrap();
    let rescued = anchored(survivor, 1 << 20).ns;
    // A founding raises a survivor's rules only to 0.6, the oldest that support an anchor.
    assert_eq!(rescued.release(), Release::V0_6, "a rescue finishes no upgrade");
    for mut ns in [unanchored, rescued] {
        let before = ns.digest();
        ns.apply(Command::SetRecovery(RecoveryWait::new(RecoveryWait::MIN)));
        // An unchanged digest shows that the command was ignored.
        assert_eq!(ns.digest(), before);
    }
}

#[test]
fn only_an_empty_tree_gets_the_downtime_before_its_founding() {
    let empty = anchored(Namespace::new(parameters()), 2_000).ns;
    // The second founding would have recorded "1000 3000".
    let survivor = anchored(empty.into_restored(RestoreKind::Rescue).unwrap(), 3_000).ns;
    assert_eq!(survivor.view().read(&path(reserved::DOWNTIME)).unwrap().0, "1000 2000");
}

/// A *position* says how far the schedule with that `key` has run. The anchor passes the positions
/// on to the next cluster, which stores them below the znode of its founding.
#[cfg(feature = "tcp")]
#[test]
fn each_founding_replaces_the_inherited_positions_and_a_restored_backup_has_none() {
    let found = |ns: Namespace, key| {
        let position = StoredPosition::from_body(key, true, b"x");
        // The shift keeps each founding ahead of a restore, which adds 2^40 to the zxid.
        let start = AnchoredStart { positions: vec![position.clone()], ..start_at(key << 41) };
        let ns = ns.into_anchored(&start, crate::base::release::Release::OWN).unwrap();
        assert_eq!(ns.view().inherited_positions(), [(key, position)].into());
        ns
    };
    let first = found(Namespace::new(parameters()), 1);
    let second = found(first.into_restored(RestoreKind::Rescue).unwrap(), 2);
    assert_eq!(founding(&second.into_restored(RestoreKind::Backup).unwrap()), None);
}

#[cfg(feature = "tcp")]
#[test]
fn the_tree_lists_exactly_the_znodes_with_the_marker_of_a_schedule() {
    let put = |at, data: &'static str| Op::Put { path: path(at), data: data.into() };
    // A znode is a schedule if its data is this marker.
    let mark = |at| put(at, reserved::SCHEDULE_MARKER);
    let delete = |at| Op::DeleteTree { path: path(at) };
    let mut fixture = Fixture::new();
    // The third transaction fails at its last operation, and must leave the list as it was.
    for (ops, expected) in [
        (vec![mark("/a"), mark("/b/c"), put("/d", "other")], &["/a", "/b/c"][..]),
        (vec![mark("/d"), put("/a", "")], &["/b/c", "/d"]),
        (vec![mark("/e"), delete("/d"), delete("/missing")], &["/b/c", "/d"]),
        (vec![delete("/b")], &["/d"]),
    ] {
        fixture.plain(Txn::all(ops));
        for view in [fixture.ns.view(), restored(&fixture.ns, 64).view()] {
            let listed: Vec<String> = view.schedules().map(|path| path.to_string()).collect();
            assert_eq!(listed, expected);
        }
    }
}
