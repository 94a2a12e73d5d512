//! Tests of mixed releases. New behaviour starts once all members support it. A member that finds
//! an entry of a later release stops, and names that release.
//!
//! The upgrade delay is 400 ticks here. All nodes run the current code, and only claim an earlier
//! release. A test upgrades a member by removing it from `Cluster::earlier` (release 0.1) or a
//! similar set, and restarting it.

use prost::Message as _;

use super::*;
use crate::{
    CommandError,
    op::{Check, ChildRange, Guard},
    proto,
};

/// Proposes an entry of another release, and returns why each member stopped.
fn ended(entry: &proto::EntryRecord) -> Vec<Option<Ended>> {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    cluster.settle();
    let data = Bytes::from(entry.encode_to_vec());
    cluster.node(leader).consensus.propose(data).expect("taken");
    // The proposal has bypassed the node, which must be told that it has outputs.
    cluster.node(leader).drain.is_due = true;
    cluster.run(3);
    cluster.nodes.values().map(|node| node.ended().cloned()).collect()
}

#[test]
fn an_entry_of_a_later_release_names_that_release() {
    // `needs_release` has the major version in its upper 16 bits, so this is 0.99.
    let later = proto::EntryRecord { version: 2, needs_release: 99, ..Default::default() };
    // A command of an unknown kind (protobuf field 99), in an entry of the current version. Its
    // bytes are the length 3, the field's tag in two bytes, and the length of an empty value.
    let unknown = proto::EntryRecord {
        version: 1,
        commands: Bytes::from_static(&[3, 0x9a, 0x06, 0]),
        needs_release: (2 << 16) | 1,
        ..Default::default()
    };
    // 0 names no release.
    let unnamed = proto::EntryRecord { needs_release: 0, ..unknown.clone() };
    // An entry that names a release which this member supports does not explain the failure either.
    let own = proto::EntryRecord { needs_release: 1, ..unknown.clone() };
    // A later release may change the rules without adding a command.
    let next = Release { minor: Release::OWN.minor + 1, ..Release::OWN };
    let raise = Command::RaiseRelease { origin: None, release: next };
    let raised = proto::EntryRecord {
        commands: raise.encode(),
        needs_release: next.to_u32(),
        ..unknown.clone()
    };
    let remedy = format!("release {next} or later, on the same data");
    // Each case has the entry, the release that the member must name, and the end of its message.
    let cases = [
        (raised, Some(next), &remedy[..]),
        (later, Some(Release { major: 0, minor: 99 }), "release 0.99 or later, on the same data"),
        (unknown, Some(Release { major: 2, minor: 1 }), "release 2.1 or later, on the same data"),
        (unnamed, None, "applying it needs a later release"),
        (own, None, "applying it needs a later release"),
    ];
    for (entry, release, text) in cases {
        for ended in ended(&entry) {
            let told = ended.as_ref().map(ToString::to_string).unwrap_or_default();
            assert!(told.ends_with(text), "{told}");
            let Some(Ended::Command { error, needs, .. }) = ended else {
                panic!("{ended:?}");
            };
            let version = CommandError::Version { version: 2 };
            assert!(error == CommandError::UnknownKind || error == version, "{error}");
            assert_eq!(needs, release);
        }
    }
}

#[test]
fn each_entry_names_the_release_that_wrote_it() {
    // The entry has no commands, and the zeros are its advance of the clock and its wall time.
    let entry = crate::command::Entry::encode(0, 0, &[]);
    let proto = proto::EntryRecord::decode(entry).expect("our own");
    assert_eq!((proto.version, proto.needs_release), (1, Release::OWN.to_u32()));
}

/// Returns the rules that are in force on each member.
fn in_force(cluster: &Cluster) -> Vec<Release> {
    cluster.nodes.values().map(|node| node.status().release).collect()
}

/// Returns the ticks until the rules of a release that all members run take effect.
fn delay_ticks(cluster: &Cluster) -> usize {
    usize::try_from(cluster.config(id(1)).upgrade_delay_ticks()).expect("small")
}

/// Returns founders that run an earlier release, to be upgraded one by one.
fn earlier(founders: u64) -> Cluster {
    let mut cluster = Cluster::new(0);
    cluster.founders = (1..=founders).map(id).collect();
    cluster.earlier = cluster.founders.iter().copied().collect();
    (1..=founders).for_each(|member| cluster.join(member));
    cluster.elect();
    cluster
}

#[test]
fn a_new_cluster_begins_with_the_rules_of_the_release_that_all_founders_run() {
    let mut cluster = Cluster::elected(3);
    cluster.run(3);
    assert_eq!(in_force(&cluster), [Release::NEWEST_RULES; 3]);
    assert!(cluster.nodes.values().all(|node| node.status().upgrade.is_none()));
    let joined = cluster.elect();
    cluster.join(4);
    cluster.change(joined, Request::AddLearner(id(4))).expect("added");
    cluster.run(20);
    assert_eq!(in_force(&cluster), [Release::NEWEST_RULES; 4], "a snapshot has them, too");
    cluster.assert_agreement();
}

#[test]
fn an_upgrade_can_be_taken_back_until_all_have_run_the_release_for_the_delay() {
    let mut cluster = earlier(3);
    for member in [1, 2] {
        cluster.earlier.remove(&id(member));
        cluster.restart(id(member));
        cluster.elect();
    }
    let delay = delay_ticks(&cluster);
    cluster.run(delay + 100);
    assert_eq!(in_force(&cluster), [Release::FIRST; 3], "member 3 could not apply them");
    let upgrade = cluster.node(id(1)).status().upgrade.expect("it runs a later release");
    assert_eq!((upgrade.to, upgrade.held_back_by), (Release::NEWEST_RULES, [id(3)].into()));

    cluster.earlier.clear();
    cluster.restart(id(3));
    cluster.elect();
    cluster.run(delay / 2);
    assert_eq!(in_force(&cluster), [Release::FIRST; 3]);
    // A rollback and another upgrade restart the delay.
    cluster.earlier.insert(id(2));
    cluster.restart(id(2));
    cluster.run(100);
    cluster.earlier.clear();
    cluster.restart(id(2));
    cluster.elect();
    cluster.run(delay - 100);
    assert_eq!(in_force(&cluster), [Release::FIRST; 3]);
    cluster.run(200);
    assert_eq!(in_force(&cluster), [Release::NEWEST_RULES; 3]);
    cluster.assert_agreement();
}

#[test]
fn an_administrator_finishes_an_upgrade_once_all_members_run_the_release() {
    let mut cluster = earlier(3);
    cluster.earlier = [id(2)].into();
    [1, 3].into_iter().for_each(|member| cluster.restart(id(member)));
    cluster.elect();
    // This and the similar waits below give the members time to learn each other's releases.
    cluster.run(30);
    let refused = cluster.node(id(3)).submit(Request::FinishUpgrade).expect_err("not all run it");
    let told = refused.to_string();
    assert!(told.ends_with(": waiting for member 2 to run it"), "{told}");
    cluster.earlier.clear();
    cluster.restart(id(2));
    cluster.elect();
    cluster.run(30);
    assert_eq!(cluster.change(id(3), Request::FinishUpgrade), Ok(()));
    assert_eq!(in_force(&cluster), [Release::NEWEST_RULES; 3]);
    assert_eq!(cluster.change(id(1), Request::FinishUpgrade), Ok(()), "it is finished");
    // The rules are still in force after all members have restarted.
    (1..=3).for_each(|member| cluster.restart(id(member)));
    cluster.elect();
    cluster.run(3);
    assert_eq!(in_force(&cluster), [Release::NEWEST_RULES; 3]);
    cluster.assert_agreement();
}

/// The first release could decode neither long paths nor long transactions. It allows 4,096 bytes
/// in a path, including the ten digits of a sequential znode, and 4,096 operations.
#[test]
fn long_paths_and_long_transactions_wait_for_the_release_that_takes_them() {
    let mut cluster = earlier(3);
    cluster.earlier = [id(3)].into();
    [1, 2].into_iter().for_each(|member| cluster.restart(id(member)));
    cluster.elect();
    cluster.run(30);
    let path = |bytes: usize| -> crate::Path {
        format!("/{}", "x".repeat(bytes - 1)).parse().expect("valid")
    };
    let exists = |count| vec![Op::Exists { path: path(1) }; count];
    let create =
        |bytes, mode| Op::Create { path: path(bytes).into(), data: Bytes::new(), mode, acl: None };
    let long = [
        Txn::all(exists(4_097)),
        Txn::all([]).or_else(exists(4_097)),
        create(4_097, CreateMode::Persistent).into(),
        create(4_087, CreateMode::PersistentSequential).into(),
        Op::List(List::of(path(1)).after("x".repeat(4_097))).into(),
    ];
    let held_back_by = [id(3)].into();
    let refused =
        SubmitError::NeedsRelease { needed: Release { major: 0, minor: 2 }, held_back_by };
    for txn in &long {
        assert_eq!(cluster.node(id(1)).submit(plain(txn.clone())), Err(refused.clone()));
    }
    cluster.write(id(1), Txn::all(exists(4_096))).expect("as ever");
    cluster.write(id(1), create(4_096, CreateMode::Persistent).into()).expect("as ever");
    cluster.earlier.clear();
    cluster.restart(id(3));
    cluster.elect();
    cluster.run(30);
    cluster.change(id(1), Request::FinishUpgrade).expect("all run it");
    for txn in long {
        cluster.write(id(1), txn).expect("all can apply it");
    }
    cluster.assert_agreement();
}

/// Returns transactions that need release 0.3, with the new operation in each possible place.
fn txns_of_0_3() -> Vec<Txn> {
    let path: crate::Path = "/new/value".parse().expect("valid");
    let old = Op::Exists { path: path.clone() };
    let put = Op::Put { path: path.clone(), data: "x".into() };
    let places = |op: Op| {
        [Txn::new(op.clone()), Txn::all([old.clone(), op.clone()]), Txn::all([]).or_else([op])]
    };
    [put, Op::DeleteIfPresent { path }].into_iter().flat_map(places).collect()
}

/// Elects member 1, by restarting any other member that wins.
fn elect_first(cluster: &mut Cluster) {
    for _ in 0..50 {
        let leader = cluster.elect();
        if leader == id(1) {
            return;
        }
        cluster.restart(leader);
    }
    panic!("member 1 never won an election");
}

/// Asserts that member 1 refuses the operations of 0.3 and that the refusals leave no trace.
/// `rules` are those in force, and `held_back_by` lists the members that do not run 0.3 yet.
fn assert_0_3_is_refused(cluster: &mut Cluster, rules: Release, held_back_by: &[NodeId]) {
    let session = cluster.open_session(id(1), 1, Duration::from_secs(10)).session;
    let state = |cluster: &Cluster| {
        let node = &cluster.nodes[&id(1)];
        (node.image().checksum(), node.namespace.digest())
    };
    let before = state(cluster);
    let held_back_by = held_back_by.iter().copied().collect();
    let refused = Err(SubmitError::NeedsRelease { needed: Release::V0_3, held_back_by });
    for txn in txns_of_0_3() {
        assert_eq!(cluster.node(id(1)).submit(plain(txn.clone())), refused);
        assert_eq!(cluster.submit_seq(id(1), session, 1, txn), refused);
    }
    cluster.settle();
    assert_eq!(state(cluster), before);

    for command in cluster.logged(id(1)) {
        let needed = match &command {
            Command::SessionTxn { txn, .. } | Command::PlainTxn { txn, .. } => txn.min_release(),
            Command::RaiseRelease { release, .. } => *release,
            _ => continue,
        };
        assert!(needed <= rules, "{command:?}");
    }
    let snapshot = cluster.nodes[&id(1)].image().chunks().collect::<Vec<_>>().concat();
    let proto = proto::SnapshotRecord::decode_length_delimited(&snapshot[..]).expect("valid");
    let Some(proto::snapshot_record::Kind::Head(head)) = proto.kind else {
        panic!("a snapshot starts with its head");
    };
    // The snapshot keeps a format that the oldest member can read. The pair is the version of that
    // format, and the minor number of the rules, which the first format leaves at 0.
    let expected = if rules == Release::FIRST { (1, 0) } else { (2, 2) };
    assert_eq!((head.version, head.release), expected);
    cluster.assert_agreement();
}

#[test]
fn put_and_delete_if_present_wait_for_the_rules_of_0_3() {
    // One member of each release.
    let mut cluster = earlier(3);
    cluster.earlier = [id(3)].into();
    cluster.on_0_2 = [id(2)].into();
    [1, 2].into_iter().for_each(|member| cluster.restart(id(member)));
    elect_first(&mut cluster);
    let delay = delay_ticks(&cluster);
    cluster.run(delay + 50);
    assert_eq!(in_force(&cluster), [Release::FIRST; 3]);
    assert_0_3_is_refused(&mut cluster, Release::FIRST, &[id(2), id(3)]);
    // `SetLimits` was added in 0.2, so only member 3 holds it back.
    let limits = cluster.limits.clone();
    let refused = SubmitError::NeedsRelease { needed: Release::V0_2, held_back_by: [id(3)].into() };
    assert_eq!(cluster.node(id(1)).submit(Request::SetLimits(limits)), Err(refused));

    // The 0.3 leader raises the rules as far as the 0.2 member can follow.
    cluster.earlier.clear();
    cluster.restart(id(3));
    cluster.run(delay + 50);
    assert_eq!(cluster.leader(), Some(id(1)));
    assert_eq!(in_force(&cluster), [Release::V0_2; 3]);
    assert_0_3_is_refused(&mut cluster, Release::V0_2, &[id(2)]);

    // All members run 0.3, but the upgrade can still be rolled back.
    cluster.on_0_2.clear();
    cluster.restart(id(2));
    cluster.run(50);
    assert_0_3_is_refused(&mut cluster, Release::V0_2, &[]);

    cluster.change(id(1), Request::FinishUpgrade).expect("all members run 0.3");
    for txn in txns_of_0_3() {
        cluster.write(id(2), txn).expect("the rules of 0.3 are in force");
    }
    cluster.restart(id(3));
    cluster.run(50);
    // The put of `/new/value` has created this parent, which the deletions have left.
    assert!(cluster.exists(id(3), "/new"));
    cluster.assert_agreement();
}

#[test]
fn the_delay_restarts_when_all_members_reach_a_later_release() {
    let mut cluster = earlier(3);
    cluster.earlier = [id(3)].into();
    [1, 2].into_iter().for_each(|member| cluster.restart(id(member)));
    elect_first(&mut cluster);
    // Member 3 runs 0.2 for half of the delay, and then the current release. The delay must count
    // from the second restart.
    cluster.earlier.clear();
    cluster.on_0_2 = [id(3)].into();
    cluster.restart(id(3));
    let delay = delay_ticks(&cluster);
    cluster.run(delay / 2);
    cluster.on_0_2.clear();
    cluster.restart(id(3));
    cluster.run(delay - 50);
    assert_eq!(in_force(&cluster), [Release::FIRST; 3]);
    cluster.run(100);
    assert_eq!(in_force(&cluster), [Release::NEWEST_RULES; 3]);
}

#[test]
fn mixed_founders_start_with_the_rules_of_the_oldest_one() {
    for old in 1..=3 {
        let mut cluster = Cluster::new(0);
        cluster.founders = (1..=3).map(id).collect();
        cluster.on_0_2 = [id(old)].into();
        (1..=3).for_each(|member| cluster.join(member));
        cluster.elect();
        cluster.run(3);
        assert_eq!(in_force(&cluster), [Release::V0_2; 3], "member {old} runs 0.2");
    }
}

/// Returns a transaction for each addition of release 0.4.
fn txns_of_0_4() -> Vec<Txn> {
    let path: crate::Path = "/new".parse().expect("valid");
    let list = List::of(crate::Path::root());
    let guard = |check| Guard { path: path.clone(), check };
    let optional = guard(Check::AbsentOr(Box::new(Check::Exists(true))));
    let ops = [
        Op::GetIfPresent { path: path.clone() },
        Op::DeleteRange(ChildRange::of(path.clone())),
        Op::PutLeased { path: path.clone(), data: "x".into(), lease: None },
        Op::Check(optional.clone()),
        Op::List(list.clone().start("a")),
        Op::List(list.clone().end("a")),
        Op::List(list.clone().recursive()),
        Op::List(list.with_count()),
    ];
    let places = |op: Op| [Txn::new(op.clone()), Txn::all([]).or_else([op])];
    // Earlier rules allow 64 guards.
    let guarded = [vec![optional], vec![guard(Check::Exists(true)); 65]];
    let guarded = guarded.map(|guards| guards.into_iter().fold(Txn::all([]), Txn::guard));
    ops.into_iter().flat_map(places).chain(guarded).collect()
}

#[test]
fn ranges_leased_puts_and_more_guards_wait_for_the_rules_of_0_4() {
    let mut cluster = Cluster::new(0);
    cluster.founders = (1..=3).map(id).collect();
    cluster.on_0_3 = [id(3)].into();
    (1..=3).for_each(|member| cluster.join(member));
    cluster.elect();
    cluster.run(delay_ticks(&cluster) + 50);
    assert_eq!(in_force(&cluster), [Release::V0_3; 3]);
    let session = cluster.open_session(id(1), 1, Duration::from_secs(10)).session;
    let held_back_by = [id(3)].into();
    let refused = Err(SubmitError::NeedsRelease { needed: Release::V0_4, held_back_by });
    for txn in txns_of_0_4() {
        assert_eq!(cluster.node(id(1)).submit(plain(txn.clone())), refused);
        assert_eq!(cluster.submit_seq(id(1), session, 1, txn), refused);
    }

    cluster.on_0_3.clear();
    cluster.restart(id(3));
    cluster.elect();
    cluster.run(30);
    cluster.change(id(1), Request::FinishUpgrade).expect("all members run 0.4");
    for txn in txns_of_0_4() {
        cluster.write(id(2), txn).expect("the rules of 0.4 are in force");
    }
    cluster.assert_agreement();
}

#[test]
fn puts_with_a_ttl_and_the_check_of_a_container_wait_for_the_rules_of_0_5() {
    let mut cluster = Cluster::new(0);
    cluster.founders = (1..=3).map(id).collect();
    cluster.on_0_4 = [id(3)].into();
    (1..=3).for_each(|member| cluster.join(member));
    cluster.elect();
    cluster.run(delay_ticks(&cluster) + 50);
    assert_eq!(in_force(&cluster), [Release::V0_4; 3]);
    let path: crate::Path = "/new".parse().expect("valid");
    let unwritten =
        Guard { path: path.clone(), check: Check::AbsentOr(Box::new(Check::Unwritten)) };
    let txns = [
        Txn::all([]).guard(unwritten),
        Txn::new(Op::PutWithTtl { path, data: "x".into(), ttl: Duration::from_secs(1) }),
    ];
    let held_back_by = [id(3)].into();
    let refused = Err(SubmitError::NeedsRelease { needed: Release::V0_5, held_back_by });
    for txn in txns.clone() {
        assert_eq!(cluster.node(id(1)).submit(plain(txn)), refused);
    }

    cluster.on_0_4.clear();
    cluster.restart(id(3));
    cluster.elect();
    cluster.run(30);
    cluster.change(id(1), Request::FinishUpgrade).expect("all members run 0.5");
    for txn in txns {
        cluster.write(id(2), txn).expect("the rules of 0.5 are in force");
    }
    cluster.assert_agreement();
}

#[test]
fn a_voter_is_demoted_only_under_the_rules_of_0_3() {
    let mut cluster = earlier(3);
    let (leader, voter) = (cluster.elect(), follower(&cluster));
    let refused = cluster.node(leader).submit(Request::Demote(voter));
    assert!(matches!(refused, Err(SubmitError::NeedsRelease { needed: Release::V0_3, .. })));
}
