//! Tests of mixed releases. New behaviour starts once all members support it. A member that finds
//! an entry of a later release stops, and names that release.
//!
//! The upgrade delay is 400 ticks here. All nodes run the current code, and only claim an earlier
//! release. A test upgrades a member by removing it from `Cluster::releases`, and restarting it.

use prost::Message as _;

use super::*;
use crate::{base::proto, core::command::CommandError};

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
    let entry = crate::core::command::Entry::encode(0, 0, &[]);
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

/// Returns founders that run release 0.10, to be upgraded one by one.
fn earlier(founders: u64) -> Cluster {
    let mut cluster = Cluster::new(0);
    cluster.founders = (1..=founders).map(id).collect();
    cluster.releases = cluster.founders.iter().map(|id| (*id, Release::FLOOR)).collect();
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
fn an_empty_member_takes_no_snapshot_before_it_knows_the_release_of_the_leader() {
    let mut cluster = Cluster::elected(1);
    cluster.lose = Box::new(|frame| frame.to == id(2) && matches!(frame.body, Body::Hello(_)));
    cluster.join(2);
    cluster.change(id(1), Request::AddLearner(id(2))).expect("added");
    cluster.run(40);
    assert!(!cluster.nodes[&id(2)].has_state());
    cluster.lose = Box::new(|_| false);
    cluster.run(40);
    assert!(cluster.nodes[&id(2)].has_state());
}

#[test]
fn an_upgrade_can_be_taken_back_until_all_have_run_the_release_for_the_delay() {
    let mut cluster = earlier(3);
    for member in [1, 2] {
        cluster.releases.remove(&id(member));
        cluster.restart(id(member));
        cluster.elect();
    }
    let delay = delay_ticks(&cluster);
    cluster.run(delay + 100);
    assert_eq!(in_force(&cluster), [Release::FLOOR; 3], "member 3 could not apply them");
    let upgrade = cluster.node(id(1)).status().upgrade.expect("it runs a later release");
    assert_eq!((upgrade.to, upgrade.held_back_by), (Release::NEWEST_RULES, [id(3)].into()));

    cluster.releases.clear();
    cluster.restart(id(3));
    cluster.elect();
    cluster.run(delay / 2);
    assert_eq!(in_force(&cluster), [Release::FLOOR; 3]);
    // A rollback and another upgrade restart the delay.
    cluster.releases.insert(id(2), Release::FLOOR);
    cluster.restart(id(2));
    cluster.run(100);
    cluster.releases.clear();
    cluster.restart(id(2));
    cluster.elect();
    cluster.run(delay - 100);
    assert_eq!(in_force(&cluster), [Release::FLOOR; 3]);
    cluster.run(200);
    assert_eq!(in_force(&cluster), [Release::NEWEST_RULES; 3]);
    cluster.assert_agreement();
}

#[test]
fn an_administrator_finishes_an_upgrade_once_all_members_run_the_release() {
    let mut cluster = earlier(3);
    cluster.releases = [(id(2), Release::FLOOR)].into();
    [1, 3].into_iter().for_each(|member| cluster.restart(id(member)));
    cluster.elect();
    // This and the similar waits below give the members time to learn each other's releases.
    cluster.run(30);
    let refused = cluster.node(id(3)).submit(Request::FinishUpgrade).expect_err("not all run it");
    let told = refused.to_string();
    assert!(told.ends_with(": waiting for member 2 to run it"), "{told}");
    cluster.releases.clear();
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

#[test]
fn mixed_founders_start_with_the_rules_of_the_oldest_one() {
    for old in 1..=3 {
        let mut cluster = Cluster::new(0);
        cluster.founders = (1..=3).map(id).collect();
        cluster.releases = [(id(old), Release::FLOOR)].into();
        (1..=3).for_each(|member| cluster.join(member));
        cluster.elect();
        cluster.run(3);
        assert_eq!(in_force(&cluster), [Release::FLOOR; 3], "member {old} runs 0.10");
    }
}

/// After a crash, the leader's state may still be the initial one, as in a new cluster.
#[test]
fn a_log_that_is_not_known_to_be_committed_does_not_finish_an_upgrade() {
    let mut cluster = earlier(3);
    cluster.run(3);
    cluster.releases.clear();
    for member in (1..=3).map(id) {
        cluster.kill(member);
        let disk = cluster.disks.get_mut(&member).expect("a disk");
        // The commit index is not synced, so a crash can set it back to the bootstrap snapshot.
        disk.hard_state.as_mut().expect("it has voted").commit = disk.entries[0].index - 1;
    }
    (1..=3).for_each(|member| cluster.start(id(member)));
    cluster.elect();
    cluster.run(30);
    assert_eq!(in_force(&cluster), [Release::FLOOR; 3]);
}

#[test]
fn a_member_that_is_down_holds_the_upgrade_back_although_it_has_announced_the_release() {
    let mut cluster = earlier(3);
    cluster.run(3);
    cluster.releases.clear();
    (1..=3).for_each(|member| cluster.restart(id(member)));
    let leader = cluster.elect();
    cluster.run(10);
    let absent = follower(&cluster);
    cluster.kill(absent);
    cluster.run(delay_ticks(&cluster) + 50);
    assert_eq!(cluster.node(leader).status().release, Release::FLOOR);
    let needed = Release::NEWEST_RULES;
    let refused = SubmitError::NeedsRelease { needed, held_back_by: [absent].into() };
    assert_eq!(cluster.node(leader).submit(Request::FinishUpgrade), Err(refused));

    cluster.start(absent);
    cluster.run(30);
    assert_eq!(in_force(&cluster), [needed; 3]);
}

#[test]
fn a_first_leader_that_committed_no_command_leaves_the_cluster_new() {
    let mut cluster = Cluster::elected(1);
    cluster.kill(id(1));
    // The crash has left only the empty entry with which that leader began its term.
    let disk = cluster.disks.get_mut(&id(1)).expect("a disk");
    disk.entries.truncate(1);
    assert!(disk.entries[0].data.is_empty());
    disk.hard_state.as_mut().expect("it has voted").commit = disk.entries[0].index - 1;
    cluster.start(id(1));
    cluster.elect();
    cluster.run(3);
    assert_eq!(cluster.node(id(1)).status().release, Release::NEWEST_RULES);
}

#[test]
fn a_new_cluster_starts_its_zxids_at_the_wall_clock_and_an_upgraded_one_continues_them() {
    let mut new = Cluster::elected(1);
    new.write(id(1), create("/a")).expect("written");
    let wall_us = 1_000_000_000..=1_000_000_000 + new.now.as_micros() as u64 + 1;
    assert!(wall_us.contains(&new.node(id(1)).status().zxid.as_u64()));

    let mut old = Cluster::new(0);
    old.founders = vec![id(1)];
    old.releases = [(id(1), Release::V0_9)].into();
    old.join(1);
    old.elect();
    old.write(id(1), create("/a")).expect("written");
    old.releases.clear();
    old.restart(id(1));
    old.run(delay_ticks(&old) + 100);
    let status = old.node(id(1)).status();
    assert_eq!((status.release, status.zxid), (Release::NEWEST_RULES, Zxid::new(1)));
}

/// Returns a cluster under the rules of 0.9, whose leader leaves them as they are, as one of 0.10
/// does. This leader has made its one proposal to raise them before they were lowered.
fn below_the_floor() -> Cluster {
    let mut cluster = earlier(3);
    cluster.run(30);
    for node in cluster.nodes.values_mut() {
        node.namespace.force_release(Release::V0_9);
    }
    cluster
}

#[test]
fn below_the_floor_a_member_is_not_ready_and_logs_no_request() {
    let mut cluster = below_the_floor();
    let member = follower(&cluster);
    cluster.node(member).config.fast_takeover = Some(Duration::from_millis(500));
    let status = cluster.node(member).status();
    let unready = status.check_ready().expect_err("it must not serve");
    assert_eq!(unready, NotReady::Waiting(Waiting::Rules(Release::V0_9)));
    assert!(unready.to_string().contains("`quorate finish-upgrade`"), "{unready}");

    let logged = cluster.logged(member).len();
    let secret = Secret::from_bytes([1; 16]);
    let requests = [
        plain(create("/a")),
        open(secret, Duration::from_secs(10)),
        attach(SessionId::new(1).expect("not 0"), secret, 2),
        Request::SetLimits(cluster.limits.clone()),
        Request::Demote(member),
    ];
    let tickets = requests.map(|request| cluster.submit(member, request));
    cluster.run(cluster.limits.request_ticks_max as usize);
    for ticket in tickets {
        assert_eq!(cluster.reply(member, ticket), Err(RequestError::NoLeader));
    }
    let later = cluster.logged(member).split_off(logged);
    assert!(later.iter().all(|it| matches!(it, Command::CompareStates { .. })), "{later:?}");
}

#[test]
fn a_new_leader_raises_the_rules_to_the_floor_and_then_serves_the_held_requests() {
    let mut cluster = below_the_floor();
    let leader = cluster.elect();
    let member = follower(&cluster);
    let held = cluster.submit(member, plain(create("/a")));
    cluster.node(leader).transfer_leader(member).expect("it is a voter");
    cluster.run(10);
    assert_eq!(in_force(&cluster), [Release::FLOOR; 3]);
    cluster.reply(member, held).expect("it follows the raise");
    cluster.assert_agreement();
}

#[test]
fn a_cluster_on_old_stores_reaches_the_floor_beside_a_refused_member_and_goes_no_further() {
    // A sole member that claims release 0.9 has no peer to refuse, and founds under its rules.
    let mut cluster = Cluster::new(0);
    cluster.founders = vec![id(1)];
    cluster.releases = [(id(1), Release::V0_9), (id(2), Release::V0_9)].into();
    cluster.join(1);
    cluster.elect();
    cluster.join(2);
    cluster.change(id(1), Request::AddLearner(id(2))).expect("added");
    assert_eq!(cluster.node(id(1)).status().release, Release::V0_9);

    cluster.releases.remove(&id(1));
    cluster.restart(id(1));
    // The new boot repeats the tickets of the old one.
    cluster.outputs.values_mut().for_each(Vec::clear);
    cluster.elect();
    cluster.write(id(1), create("/a")).expect("it serves at once");
    cluster.run(delay_ticks(&cluster) + 50);
    let status = cluster.node(id(1)).status();
    assert_eq!(status.release, Release::FLOOR);
    assert_eq!(status.check_ready(), Ok(()));
    assert_eq!(status.upgrade.expect("it is pending").held_back_by, [id(2)].into());
    assert!(!cluster.exists(id(2), "/a"));
}

#[test]
fn a_member_among_peers_before_the_floor_names_them_until_they_are_upgraded() {
    let mut cluster = earlier(3);
    cluster.releases = [(id(2), Release::V0_9), (id(3), Release::V0_9)].into();
    (1..=3).for_each(|member| cluster.restart(id(member)));
    cluster.run(100);
    let status = cluster.node(id(1)).status();
    let unready = status.check_ready().expect_err("it has no quorum").to_string();
    let cause = "member 2 runs release 0.9, member 3 runs release 0.9";
    assert!(unready.starts_with(cause) && unready.contains("to 0.10 first"), "{unready}");

    cluster.releases.remove(&id(2));
    cluster.restart(id(2));
    cluster.elect();
    cluster.run(50);
    let status = cluster.node(id(1)).status();
    assert_eq!(status.check_ready(), Ok(()));
    assert!(status.warnings[0].starts_with("member 3 runs release 0.9, and"), "{status:?}");

    cluster.releases.clear();
    cluster.restart(id(3));
    cluster.run(10);
    assert_eq!(cluster.node(id(1)).status().warnings, [""; 0]);
}
