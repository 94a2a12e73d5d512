//! Tests that undecodable commands never enter the log, and that invalid ones have no effect there.

use super::*;
use crate::core::{
    command::CommandBatch,
    wire::{Body, Forward},
};

/// A trailing slash is valid only for a sequential znode. Otherwise the path would enter the log,
/// where no member could decode it.
#[test]
fn a_path_that_is_only_a_prefix_is_refused_before_it_is_encoded() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let txn = create_as("/a/", CreateMode::Persistent);
    let refused = cluster.node(leader).submit(plain(txn));
    assert_eq!(refused, Err(SubmitError::Path(crate::base::path::PathError::TrailingSlash)));
    cluster.run(2);
    cluster.write(leader, create("/a")).expect("the node lives");
    let txn = create_as("/a/", CreateMode::PersistentSequential);
    assert!(cluster.write(leader, txn).is_ok());
}

/// A path of the maximum length has no room for the sequence number, so its entry would be
/// undecodable.
#[test]
fn a_path_without_room_for_its_number_is_refused_before_it_is_encoded() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let at = follower(&cluster);
    let session = cluster.open_session(at, 1, Duration::from_secs(10)).session;
    let long = |bytes: usize| -> crate::Path {
        format!("/{}", "x".repeat(bytes - 1)).parse().expect("a valid path")
    };
    let create = |bytes, mode| -> Txn {
        Op::Create { path: long(bytes).into(), data: Bytes::new(), mode, acl: None }.into()
    };
    let modes = [CreateMode::PersistentSequential, CreateMode::EphemeralSequential];
    // The sequence number takes ten digits, so `LONGEST - 10` is the longest prefix that fits.
    for (mode, bytes) in modes.into_iter().flat_map(|mode| [(mode, LONGEST - 9), (mode, LONGEST)]) {
        for member in [leader, at] {
            let request = plain(create(bytes, mode));
            let refused = cluster.node(member).submit(request);
            assert!(matches!(refused, Err(SubmitError::Path(_))), "{refused:?}");
        }
        let refused = cluster.submit_seq(at, session, 1, create(bytes, mode));
        assert!(matches!(refused, Err(SubmitError::Path(_))), "{refused:?}");
    }
    let longest = create(LONGEST - 10, CreateMode::PersistentSequential);
    cluster.write(leader, longest).expect("a number fits");
    let first = cluster.submit_seq(at, session, 1, create(LONGEST, CreateMode::Persistent));
    cluster.run(3);
    assert!(cluster.reply(at, first.expect("taken")).is_ok());
    cluster.assert_agreement();
}

/// An invalid command in the log stops no member. All of them skip it.
#[test]
fn a_field_that_cannot_be_has_no_effect_on_any_member() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    // The origin names the request that a command belongs to, which does not matter here.
    let origin = OriginId { node: leader, boot_nonce: 1, counter: 1 };
    let path = crate::Path::new(&format!("/{}", "x".repeat(LONGEST - 1))).expect("valid");
    // The path has no room for a sequence number.
    let mode = CreateMode::PersistentSequential;
    let txn: Txn = Op::Create { path: path.into(), data: Bytes::new(), mode, acl: None }.into();
    let commands = [
        Command::PlainTxn { origin, txn: create("/before"), identities: Identities::none() }
            .encode(),
        Command::PlainTxn { origin, txn, identities: Identities::none() }.encode(),
        Command::PlainTxn { origin, txn: create("/after"), identities: Identities::none() }
            .encode(),
    ];
    // Bypass the checks of `submit`, which would refuse the second command.
    let leadership = cluster.node(leader).leadership.as_mut().expect("leads");
    leadership.push(commands.concat().into());
    cluster.run(3);
    for node in cluster.nodes.values() {
        assert_eq!(node.ended(), None);
    }
    for member in (1..=3).map(id) {
        assert!(cluster.exists(member, "/before") && cluster.exists(member, "/after"));
    }
    for member in (1..=3).map(id) {
        cluster.restart(member);
    }
    cluster.elect();
    cluster.run(3);
    cluster.assert_agreement();
}

#[test]
fn forwarded_bytes_that_are_no_commands_never_reach_the_log() {
    let mut cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let at = follower(&cluster);
    let good = Command::PlainTxn {
        origin: OriginId { node: at, boot_nonce: 1, counter: 1 },
        identities: Identities::none(),
        txn: create("/good"),
    }
    .encode();
    let mut bad = good.to_vec();
    bad.truncate(good.len() - 1);
    // Only a leader may expire a lease or reap a znode, so these must not be forwarded.
    let expire =
        Command::Expire { lease: crate::base::id::LeaseId::new(1).expect("valid") }.encode();
    let path = "/good".parse().expect("valid");
    let paths = vec![crate::Path::clone(&path)];
    let reap_unused = Command::ReapUnused { paths, since: crate::Zxid::new(1) }.encode();
    let reap = Command::ReapNode { path, czxid: crate::Zxid::new(1) }.encode();
    let term = cluster.nodes[&leader].status().term;
    let bad = [Bytes::from(bad), Bytes::from_static(&[1, 2, 3]), expire, reap, reap_unused];
    // The follower has not used these frame numbers yet, so no frame is dropped as a duplicate.
    for (commands, number) in bad.into_iter().zip(1_000..) {
        let frame = Frame {
            cluster: ClusterId::named("test"),
            from: at,
            to: leader,
            incarnation: cluster.nodes[&at].admission.incarnation(),
            body: Body::Forward(Forward { commands, term, number }),
        };
        assert!(cluster.node(leader).step(at, frame.encode()).is_err());
    }
    cluster.run(2);
    assert!(!cluster.exists(leader, "/good"));
    // The complete command is decodable, so the truncation caused its refusal.
    assert!(CommandBatch(good).next_command().is_some());
}

const LONGEST: usize = crate::Path::BYTES_MAX;

#[test]
fn a_member_stops_before_a_committed_entry_that_it_cannot_decode() {
    let mut cluster = Cluster::elected(1);
    let at = id(1);
    cluster.change(at, Request::AddLearner(id(2))).expect("added");
    cluster.write(at, create("/after")).expect("written");
    cluster.write(at, create("/last")).expect("written");
    let intact = cluster.disks[&at].entries.clone();
    let change = intact.iter().position(|entry| entry.kind == EntryKind::Membership).unwrap();

    // The command has a length of 3, and consists of the unknown protobuf field 99. The two zeros
    // are the entry's advance of the clock and its wall time.
    let unknown_command = Entry::encode(0, 0, &[Bytes::from_static(&[3, 0x9a, 0x06, 0])]);
    // The first case damages the membership change, and the second the write of `/after`. The
    // member must stop with the state of the entry before.
    for (position, data) in [(change, Bytes::from_static(&[0xff])), (change + 1, unknown_command)] {
        let disk = cluster.disks.get_mut(&at).expect("a disk");
        disk.entries.clone_from(&intact);
        disk.entries[position].data = data;
        cluster.restart(at);
        assert!(cluster.node(at).ended().is_some());
        assert!(!cluster.exists(at, "/after"));
        assert_eq!(cluster.node(at).image().index(), intact[position].index - 1);
    }
}
