//! Tests that the digest covers the whole state and tracks every change (docs/design/divergence.md,
//! "The digest").
//!
//! Each change updates the digest incrementally, and the decoder of a snapshot computes it from
//! scratch.

use std::time::Duration;

use testkit::length;

use super::*;
use crate::{
    base::op::{Acl, Grant, Principal, Quota, Rights},
    core::namespace::{digest::Digest, znode::Special},
};

/// The digest covers the tree, sessions, cached replies, the clock and the history.
#[test]
fn the_digest_covers_everything() {
    let mut fixture = Fixture::new();
    let id = fixture.open(secret(1), SHORTEST_TTL);
    fixture.txn(id, Seq::new(1), create("/a", "1", CreateMode::Container));
    // `changed` asserts that the digest is a new one, and that a snapshot has the same.
    let mut seen = vec![fixture.ns.state.digest()];
    let mut changed = |fixture: &Fixture, what: &str| {
        let digest = fixture.ns.state.digest();
        assert!(!seen.contains(&digest), "{what} changes nothing");
        assert_eq!(restored(&fixture.ns, 100).state.digest(), digest, "{what}");
        seen.push(digest);
    };
    fixture.ns.begin_entry(1, 0);
    changed(&fixture, "the clock");
    fixture.ns.begin_entry(0, 1);
    changed(&fixture, "the wall clock");
    fixture.plain(set("/a", "2", None));
    changed(&fixture, "data");
    fixture.plain(set("/a", "2", None));
    changed(&fixture, "the same data again");
    fixture.plain(Op::SetAcl { path: path("/a"), acl: Acl::open(), version: None });
    changed(&fixture, "a list that grants the same");
    let quota = |nodes_soft| Some(Quota { nodes_soft, ..Quota::default() });
    fixture.plain(Op::SetQuota { path: path("/a"), quota: quota(None) });
    changed(&fixture, "a quota");
    fixture.plain(Op::SetQuota { path: path("/a"), quota: quota(Some(0)) });
    changed(&fixture, "another quota");
    fixture.plain(create("/a/s-", "", CreateMode::PersistentSequential));
    changed(&fixture, "a child");
    fixture.txn(id, Seq::new(2), Op::Exists { path: path("/b") });
    changed(&fixture, "a reply that is kept");
    fixture.txn(id, Seq::new(3).acked(1), Op::Exists { path: path("/b") });
    changed(&fixture, "a reply that was let go");
    let keep_alive =
        KeepAlive { session: id, lease: None, epoch: 1, number: 1, acked: 0, short_ttl_us: None };
    fixture.ns.begin_entry(100, 0);
    fixture.ns.apply(Command::KeepAlives(vec![keep_alive]));
    changed(&fixture, "a keep-alive");
    let grant = Op::Grant { ttl: Duration::ZERO };
    let Ok(Outcome::Granted { lease, .. }) = fixture.txn(id, Seq::new(4).acked(3), grant).result
    else {
        panic!("granted");
    };
    changed(&fixture, "a lease");
    fixture.ns.begin_entry(100, 0);
    fixture.ns.apply(Command::KeepAlives(vec![KeepAlive { lease: Some(lease), ..keep_alive }]));
    changed(&fixture, "a lease's keep-alive");
    fixture.txn(id, Seq::new(5).acked(4), create("/b", "", CreateMode::Leased(lease)));
    changed(&fixture, "a lease's node");
    fixture.txn(id, Seq::new(6).acked(5), Op::Revoke { lease });
    changed(&fixture, "the end of a lease");
    fixture.open(secret(2), SHORTEST_TTL);
    changed(&fixture, "a session");
    fixture.plain(delete("/a/s-0000000000", None));
    changed(&fixture, "a deletion");
    fixture.ns.apply(Command::CloseSession { session: id, epoch: 1, seq: 7 });
    changed(&fixture, "the end of a session");
    // A failed write does not change the digest.
    let before = fixture.ns.state.digest();
    assert!(fixture.plain(set("/none", "", None)).result.is_err());
    assert!(fixture.plain(Txn::all([set("/a", "", None), delete("/none", None)])).result.is_err());
    assert_eq!(fixture.ns.state.digest(), before);
}

/// Each case changes one attribute and nothing else, which no command can do.
#[test]
fn the_digest_covers_the_acl_and_the_transience_of_a_znode() {
    let changes: [fn(&mut Special); 2] =
        [|special| special.acl = None, |special| special.is_transient = true];
    for (case, change) in changes.into_iter().enumerate() {
        let mut fixture = Fixture::new();
        let acl = Acl::new([Grant { principal: Principal::World, rights: Rights::READ }]).unwrap();
        fixture.plain(create("/a", "", CreateMode::Container));
        fixture.plain(Op::SetAcl { path: path("/a"), acl, version: None }).result.unwrap();
        let before = fixture.ns.state.digest();
        fixture.ns.state.tree.change("/a", |znode| {
            znode.value = znode.value.with(|value| {
                change(std::sync::Arc::make_mut(value.special.as_mut().unwrap()));
            });
        });
        assert_ne!(fixture.ns.state.digest(), before, "case {case}");
    }
}

/// Pins the digest values. A release that computes them differently must increment the version.
#[test]
fn the_digest_is_versioned() {
    // The limits of release 0.1.0.
    let first = Parameters { txn_ops_max: 128, ephemerals_max: 10_000, ..parameters() };
    let mut fixture = Fixture::with(first);
    let empty = fixture.ns.state.digest();
    let id = fixture.open(secret(1), SHORTEST_TTL);
    fixture.txn(id, Seq::new(1), create("/a", "some data", CreateMode::Ephemeral));
    fixture.txn(id, Seq::new(2).acked(1), set("/a", "other data", None));
    let expected = [EMPTY, BUSY].map(|value| Digest { version: 1, value });
    assert_eq!([empty, fixture.ns.state.digest()], expected);
}

/// A change on only one replica alters its digest, and its snapshot is refused.
#[test]
fn a_corrupt_state_is_detected() {
    let mut fixture = Fixture::new();
    fixture.plain(create("/a", "data", CreateMode::Persistent));
    let znode = fixture.ns.state.tree.get("/a").unwrap().clone();
    let digest = fixture.ns.state.digest();
    // A bit flip in memory is not a change, so the incremental digest stays the same.
    fixture.ns.state.tree.corrupt("/a", b"dat`");
    assert_eq!(fixture.ns.state.digest(), digest);
    let mut decoder = Decoder::new(ClusterId::named("test"));
    let error = decoder.feed(snapshot(&fixture.ns).into()).unwrap_err();
    assert!(error.to_string().contains("digest"), "{error}");
    // The next change of the znode hashes the corrupt data that it replaces, so the digest then
    // differs from that of an intact replica.
    fixture.plain(set("/a", "next", None));
    let mut good = Fixture::new();
    good.plain(create("/a", "data", CreateMode::Persistent));
    good.plain(set("/a", "next", None));
    assert_ne!(fixture.ns.state.digest(), good.ns.state.digest());
    // The copy from before the bit flip is intact, so `corrupt` has changed only the tree's znode.
    assert_eq!(znode.data(), b"data");
}

/// After any run, the incremental digest equals one computed from scratch.
#[test]
fn the_digest_is_that_of_the_snapshot_after_random_runs() {
    // A full run takes 20 seeds, and a short one 2. The model only supplies the state for which
    // `Random` generates commands, and the `tight` limits make those reach every limit often.
    let seeds = length::pick(2, 20);
    for seed in 0..seeds {
        let mut model = Model::new(tight());
        let mut ns = Namespace::new(tight());
        let mut random = Random::new(seed);
        for step in 0..1_000 {
            model.begin_entry(step % 40, step);
            ns.begin_entry(step % 40, step);
            let command = random.command(&model);
            model.apply(command.clone());
            ns.apply(command);
            if step % 50 == 0 {
                // Restoring a snapshot compares the digests.
                restored(&ns, 1000);
            }
        }
    }
}

/// The pinned digests of `the_digest_is_versioned`: of the empty state, and after its writes.
const EMPTY: u64 = 18_219_136_678_981_415_136;
const BUSY: u64 = 10_331_333_735_972_291_764;
