//! Tests that a rule applies from the release that has introduced it. Members of an earlier release
//! apply the same log, and must reach the same state.

use super::{tree::created, *};
use crate::base::op::{Check, Children, Guard, List, Quota};

/// Returns an empty namespace that follows the rules of `release`.
fn under(release: Release, parameters: Parameters) -> Fixture {
    let mut fixture = Fixture::with(parameters);
    fixture.ns.apply(Command::RaiseRelease { origin: None, release });
    fixture
}

#[test]
fn skipped_znodes_are_charged_to_a_transaction_of_several_operations_from_0_5_on() {
    let list = Op::List(List::of(Path::root()).only(Children::Ephemeral));
    for (release, ops, is_refused) in
        [(Release::V0_4, 2, false), (Release::V0_5, 1, false), (Release::V0_5, 2, true)]
    {
        // Each list skips 32 persistent znodes. 16 skipped znodes are charged as one against
        // `subtree_nodes_max`, which one list thus exceeds.
        let mut fixture = under(release, Parameters { subtree_nodes_max: 1, ..parameters() });
        fixture.plain(Txn::all((0..32).map(|name| put(&format!("/{name}"), "")))).result.unwrap();
        let result = fixture.plain(Txn::all(vec![list.clone(); ops])).result;
        assert_eq!(result.is_err(), is_refused, "{ops} under {release}: {result:?}");
    }
}

#[test]
fn only_the_reserved_znodes_of_a_superuser_are_exempt_from_quotas_from_0_3_on() {
    // `/quorate` is reserved for the members. A sequential create appends a number to that name,
    // and so makes an ordinary znode.
    for (release, at, mode, is_exempt) in [
        (Release::V0_2, "/quorate", CreateMode::Persistent, false),
        (Release::V0_3, "/quorate", CreateMode::Persistent, true),
        (Release::V0_3, "/quorate", CreateMode::PersistentSequential, false),
        (Release::V0_3, "/other", CreateMode::Persistent, false),
    ] {
        let mut fixture = under(release, parameters());
        // The root alone fills this quota.
        let quota = Some(Quota { nodes_hard: Some(1), ..Quota::default() });
        fixture.plain(Op::SetQuota { path: Path::root(), quota }).result.unwrap();
        let result = fixture.plain_as(Identities::superuser(), create(at, "", mode)).result;
        assert_eq!(result.is_ok(), is_exempt, "{at} as {mode:?} under {release}: {result:?}");
    }
}

/// Creating a child advances the sequence number of its parent. `/zookeeper` is exempt, because in
/// ZooKeeper it exists from the start, and the root's first number is still 0. A sequential create
/// appends a number to that name, and so is not exempt.
#[test]
fn the_znode_of_zookeeper_takes_no_sequence_number_from_0_5_on() {
    for (release, mode, next) in [
        (Release::V0_4, CreateMode::Persistent, "/n0000000001"),
        (Release::V0_5, CreateMode::Persistent, "/n0000000000"),
        (Release::V0_5, CreateMode::PersistentSequential, "/n0000000001"),
    ] {
        let mut fixture = under(release, parameters());
        fixture.plain(create("/zookeeper", "", mode)).result.unwrap();
        let reply = fixture.plain(create("/n", "", CreateMode::PersistentSequential));
        assert_eq!(created(&reply), next, "{mode:?} under {release}");
    }
}

#[test]
fn a_cached_reply_identifies_its_transaction_from_0_8_on() {
    let first = Txn::from(put("/first", ""));
    let second = Txn::from(put("/second", ""));
    for (release, is_identified) in [(Release::V0_7, false), (Release::V0_8, true)] {
        let mut fixture = under(release, parameters());
        let session = fixture.open(secret(1), 10_000_000);
        fixture.txn(session, Seq::new(1), first.clone());
        // A reply that was cached without a fingerprint gets none when the rules change.
        // `has_applied_other` is whether sequence number 1 is known to belong to another
        // transaction.
        fixture.ns.apply(Command::RaiseRelease { origin: None, release: Release::V0_8 });
        for ns in [&fixture.ns, &restored(&fixture.ns, 100)] {
            assert!(!ns.has_applied_other(session, 1, &first), "under {release}");
            assert_eq!(ns.has_applied_other(session, 1, &second), is_identified, "under {release}");
        }
    }
}

/// Snapshots have fingerprints, so a later release must compute the same ones.
#[test]
fn fingerprints_are_stable() {
    let write = put("/a", "x");
    let fingerprints = [Txn::new(write.clone()), Txn::all([write])];
    assert_eq!(
        fingerprints.map(|txn| Fingerprint::of(&txn).0.get()),
        [12_101_955_707_354_521_852, 9_033_227_624_169_602_309]
    );
}

#[test]
fn writes_that_differ_in_one_field_have_different_fingerprints() {
    let writes = [
        create("/a", "x", CreateMode::Persistent),
        create("/a", "x", CreateMode::Ephemeral),
        create("/a", "x", CreateMode::Container),
        create("/a", "y", CreateMode::Persistent),
        set("/a", "x", None),
        set("/a", "x", Some(0)),
        set("/a", "x", Some(1)),
        set("/a", "y", None),
        put("/a", "x"),
        put("/a", "y"),
        put("/b", "x"),
        delete("/a", None),
        delete("/a", Some(0)),
        delete_if_present("/a"),
    ];
    let mut seen = Vec::new();
    for write in writes {
        let guard = Guard { path: path("/a"), check: Check::Exists(true) };
        let fenced = |at, czxid| {
            let check = Check::Czxid(Zxid::new(czxid));
            Txn::new(write.clone()).guard(Guard { path: path(at), check })
        };
        let fences = [fenced("/a", 1), fenced("/a", 2), fenced("/b", 1)];
        let others =
            [Txn::new(write.clone()), Txn::new(write.clone()).guard(guard), Txn::all([write])];
        for txn in fences.into_iter().chain(others) {
            let fingerprint = Fingerprint::of(&txn);
            assert!(!seen.contains(&fingerprint), "{txn:?}");
            seen.push(fingerprint);
            // `with_parents` is not part of the fingerprint. A member removes that option until the
            // upgrade to 0.6, so a retry may have it although its original did not.
            assert_eq!(Fingerprint::of(&txn.with_parents(true)), fingerprint);
        }
    }
}

#[test]
fn only_the_next_version_replaces_the_list_of_voters_from_0_10_on() {
    for (release, expected) in [(Release::V0_9, [0; 5]), (Release::V0_10, [0, 1, 1, 1, 4])] {
        let mut fixture = under(release, parameters());
        let mut writes = 0..;
        let winners = [2, 1, 1, 3, 2].map(|version| {
            let write = writes.next().unwrap();
            let addresses = [write.to_string()].into();
            let list = crate::base::op::VoterList { addresses, version, ..Default::default() };
            fixture.ns.apply(Command::SetVoterList { origin: origin(write), list: list.into() });
            fixture.ns.voter_list().addresses.first().map_or(0, |write| write.parse().unwrap())
        });
        assert_eq!(winners, expected, "{release}");
    }
}
