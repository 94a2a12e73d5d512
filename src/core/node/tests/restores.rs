//! Tests that a cluster that is restored from a backup has a new lineage (docs/design/snapshots.md,
//! "Backups").
//!
//! Numbers such as 11 and 21 in the calls are store ids, which differ from those of the original
//! cluster.

use super::*;
use crate::base::{
    id::{Lineage, Zxid},
    op::{Filter, OpError},
};

const TTL: Duration = Duration::from_secs(30);

/// Returns three members with two znodes and an ephemeral one, their backup, and the owning
/// session.
fn old() -> (Cluster, Vec<Bytes>, SessionId) {
    let mut old = Cluster::elected(3);
    let at = old.elect();
    for path in ["/a", "/b"] {
        old.write(at, create(path)).expect("made");
    }
    let session = old.open_session(at, 7, TTL).session;
    let own = create_as("/e", CreateMode::Ephemeral);
    old.submit_seq(at, session, 1, own).expect("taken");
    old.settle();
    assert!(old.exists(at, "/e"));
    let backup: Vec<Bytes> = old.nodes[&at].image().chunks().collect();
    assert_eq!(crc32c::crc32c(&backup.concat()), old.nodes[&at].image().checksum());
    (old, backup, session)
}

/// Returns a watch of the whole tree that resumes after `from` in that lineage.
fn resume(lineage: Option<Lineage>, from: Zxid) -> Watch {
    let filter = Filter::Subtree("/".parse().expect("valid"));
    Watch { from: Some(from), lineage, ..Watch::of(filter, 100) }
}

/// Returns the leader, the lineage and the latest zxid.
fn state(cluster: &mut Cluster) -> (NodeId, Lineage, Zxid) {
    let at = cluster.elect();
    let status = cluster.nodes[&at].status();
    (at, status.lineage, status.zxid)
}

#[test]
fn a_restored_cluster_never_reuses_identifiers() {
    let (mut old, backup, session) = old();
    let (at, lineage, saved) = state(&mut old);
    // Writes after the backup are lost, and the restored cluster has different events.
    let lost = old.write(at, create("/lost")).map(|_| old.nodes[&at].status().zxid);
    let (lost, other) = (lost.expect("made"), old.open_session(at, 8, TTL));
    assert_eq!(other.lineage, lineage);
    let mut new = Cluster::restored("restored", 11, &backup);
    let (at, now, zxid) = state(&mut new);
    assert!(zxid.as_u64() > saved.as_u64() + (1 << 40));
    assert_eq!(new.nodes[&at].status().predecessors, [lineage]);
    assert!(zxid > lost && now != lineage && now != Lineage::NONE);
    let there = ["/a", "/b", "/e", "/lost"].map(|path| new.exists(at, path));
    assert_eq!(there, [true, true, false, false]);
    assert_eq!(new.nodes[&at].status().sessions, 0);
    // Neither session exists in the restored cluster, although the secrets are right. The epoch 9
    // is an arbitrary one above their epoch 1.
    for (session, secret) in [(session, 7), (other.session, 8)] {
        let ticket = new.submit(at, attach(session, Secret::from_bytes([secret; 16]), 9));
        new.settle();
        let ended = RequestError::Op(OpError::SessionEnded { session });
        let answer = new.answer(at, ticket).expect("answered");
        assert_eq!(*answer, Output::Session { ticket, result: Err(ended) });
    }
    let next = new.open_session(at, 7, TTL).session.as_u64();
    assert!(next > other.session.as_u64() && next >= 1 << 40, "no id is given twice");
    let Ok(Outcome::Created { stat, .. }) = new.write(at, create("/token")) else {
        panic!("made");
    };
    assert!(stat.czxid > lost, "tokens grow");
    // A member that joins later gets the new lineage too.
    new.join(4);
    let leader = new.elect();
    new.submit(leader, Request::AddLearner(id(4)));
    new.run(40);
    assert_eq!(new.nodes[&id(4)].status().lineage, now);
    new.assert_agreement();
}

#[test]
fn a_watch_resumes_only_in_its_own_history() {
    let (mut old, backup, _) = old();
    let mut one = Cluster::restored("one", 11, &backup);
    let mut two = Cluster::restored("two", 21, &backup);
    let (_, before, saved) = state(&mut old);
    let (at, lineage, _) = state(&mut one);
    assert_eq!(one.nodes[&at].view().lineage(), lineage);
    let (there, other, _) = state(&mut two);
    assert!(lineage != other, "of one backup, and yet not the same");
    // The second cluster gets further, so that it has also used the last zxid of the first.
    for (cluster, at, count) in [(&mut one, at, 3), (&mut two, there, 9)] {
        for n in 0..count {
            cluster.write(at, create(&format!("/n{n}"))).expect("made");
        }
    }
    let (_, _, seen) = state(&mut one);
    // The other cluster has the same zxid, so a zxid alone is accepted.
    assert!(two.node(there).watch(resume(None, seen)).is_ok());
    let resume_at = state(&mut two).2;
    // The second cluster refuses every position in the lineage of the first, or of the original
    // cluster.
    for (lineage, from) in [(lineage, seen), (before, seen), (before, saved), (lineage, saved)] {
        let refused = two.node(there).watch(resume(Some(lineage), from)).map(drop);
        assert!(
            matches!(refused, Err(SubmitError::Compacted { from: it, .. }) if it == from),
            "{refused:?}"
        );
    }
    // A watch of another lineage does not wait for a future zxid either.
    let ahead = two.node(there).watch(resume(Some(lineage), Zxid::new(1 << 50))).map(drop);
    let from = Zxid::new(1 << 50);
    assert_eq!(ahead, Err(SubmitError::Compacted { from, resume_at }));
    assert!(two.node(there).watch(resume(Some(other), seen)).is_ok());
    // The history of a restored cluster begins at the restore, so zxid 0 is compacted even in its
    // own lineage.
    let beginning = one.node(at).watch(resume(Some(lineage), Zxid::ZERO)).map(drop);
    assert!(matches!(beginning, Err(SubmitError::Compacted { .. })), "its history begins later");
}

/// Restores `backup` on member 1 alone, `seconds` after the start of the test.
fn restore_alone(backup: &[Bytes], store: u8, seconds: u64, configure: Configure) -> Cluster {
    let mut cluster = Cluster::new(0);
    cluster.founders = vec![id(1)];
    cluster.backup = Some(backup.to_vec());
    cluster.configure = configure;
    cluster.now = Duration::from_secs(seconds);
    cluster.disks.insert(id(1), Disk::new(store));
    cluster.start(id(1));
    cluster.elect();
    cluster.run(2);
    cluster
}

type Configure =
    fn(NodeId, crate::base::config::ConfigBuilder) -> crate::base::config::ConfigBuilder;

fn waiting(cluster: &Cluster, member: u64) -> Option<Waiting> {
    cluster.nodes[&id(member)].status().waiting
}

fn add_voter(cluster: &mut Cluster, member: u64) {
    cluster.join(member);
    cluster.change(id(1), Request::AddLearner(id(member))).expect("added");
    cluster.run(40);
    cluster.change(id(1), Request::Promote(id(member))).expect("promoted");
    cluster.run(3);
}

#[test]
fn tokens_increase_when_a_backup_is_restored_again() {
    let (mut old, mut backup, _) = old();
    let (_, original, mut last_token) = state(&mut old);
    let mut predecessors = vec![original];
    // The second round restores a backup of a restored cluster.
    for stores in [[11, 12], [13, 14]] {
        let source = backup.clone();
        let mut lineages = Vec::new();
        for store in stores {
            // Each restore happens at a later time, from which its first zxid is derived.
            let mut new = restore_alone(&source, store, store.into(), |_, config| config);
            let path = format!("/lock-{store}");
            let Ok(Outcome::Created { stat, .. }) = new.write(id(1), create(&path)) else {
                panic!("the write failed");
            };
            assert!(stat.czxid > last_token, "{} follows {last_token}", stat.czxid);
            last_token = stat.czxid;
            let status = new.nodes[&id(1)].status();
            assert_eq!(status.predecessors, predecessors);
            lineages.push(status.lineage);
            backup = new.nodes[&id(1)].image().chunks().collect();
        }
        assert_ne!(lineages[0], lineages[1]);
        predecessors.insert(0, lineages[1]);
    }
}

#[test]
fn a_restored_cluster_accepts_no_write_before_it_has_a_majority_of_its_voters() {
    let (_, backup, _) = old();
    // `quorate restore` runs the node without knowing the deployment.
    let mut new = restore_alone(&backup, 11, 1, |_, config| config);
    // Only member 1 knows that the deployment has five voters, of which three are a majority.
    new.configure = |member, config| config.configured_voters(if member == id(1) { 5 } else { 0 });
    new.restart(id(1));
    new.elect();
    assert_eq!(waiting(&new, 1), Some(Waiting::RestoredVoters { voters: 1, required: 3 }));
    add_voter(&mut new, 2);

    // Member 2 has only the snapshot to know of the wait, also after a restart and as the leader.
    new.restart(id(2));
    new.run(20);
    for leader in [1, 2] {
        let current = new.elect();
        new.node(current).transfer_leader(id(leader)).expect("a voter");
        new.run(20);
        assert_eq!(new.leader(), Some(id(leader)));
        for at in [1, 2] {
            assert_eq!(waiting(&new, at), Some(Waiting::RestoredVoters { voters: 2, required: 3 }));
            new.submit(id(at), open(Secret::from_bytes([1; 16]), TTL));
        }
        let writes = [1, 2].map(|at| (id(at), new.submit(id(at), plain(create("/early")))));
        new.run(new.limits.request_ticks_max as usize + 1);
        for (at, ticket) in writes {
            assert_eq!(new.reply(at, ticket), Err(RequestError::NoLeader));
        }
        assert_eq!(new.nodes[&id(1)].status().sessions, 0);
    }

    let held = new.submit(id(1), plain(create("/held")));
    add_voter(&mut new, 3);
    assert!(new.reply(id(1), held).is_ok());
    assert!(!new.exists(id(1), "/early"));
    new.assert_agreement();
}

#[test]
fn a_restored_cluster_waits_only_once() {
    let (_, backup, _) = old();
    let mut new = restore_alone(&backup, 11, 1, |_, config| config.configured_voters(3));
    add_voter(&mut new, 2);
    new.change(id(1), Request::Remove(id(2))).expect("removed");
    // This makes the commit of the removal durable.
    new.write(id(1), create("/before")).expect("it is in service");
    new.kill(id(2));
    // The restarted node reuses tickets, so the old replies must not be found.
    new.outputs.clear();
    new.restart(id(1));
    new.elect();
    assert_eq!(waiting(&new, 1), None);
    new.write(id(1), create("/after")).expect("it is in service");
}

/// The cluster enters service with its one configured voter, and must not wait again when the
/// configuration later has three.
#[test]
fn a_restored_cluster_that_starts_with_enough_voters_is_in_service_without_a_write() {
    let (_, backup, _) = old();
    let mut new = restore_alone(&backup, 11, 1, |_, config| config.configured_voters(1));
    new.configure = |_, config| config.configured_voters(3);
    new.restart(id(1));
    new.elect();
    assert_eq!(waiting(&new, 1), None);
}

/// A server that loses its disk may restore the backup again. If a majority were enough, that
/// server could complete the majorities of two restored clusters.
#[test]
fn a_restored_cluster_of_numbered_servers_waits_for_all_of_its_voters() {
    let (_, backup, _) = old();
    let mut new = restore_alone(&backup, 11, 1, |_, config| config.configured_voters(3));
    // A *numbered* server is known by its id modulo this number, and gets a new id with a new
    // store.
    let id_modulus = std::num::NonZeroU64::new(100);
    let config = Config { id_modulus, addresses_by_number: true, ..new.config(id(1)) };
    let restored = new.disks.get_mut(&id(1)).expect("a disk").open();
    new.nodes.insert(id(1), Node::open(config, restored).expect("opens"));
    new.elect();
    assert_eq!(waiting(&new, 1), Some(Waiting::RestoredVoters { voters: 1, required: 3 }));
}

#[test]
fn rescues_and_clusters_in_service_do_not_wait() {
    let (_, backup, _) = old();
    let mut rescued = restore_alone(&backup, 11, 1, |_, it| it.configured_voters(3).rescued());
    rescued.write(id(1), create("/after")).expect("a rescue is exempt");
    assert_eq!(rescued.nodes[&id(1)].status().predecessors.len(), 1);

    let mut used = restore_alone(&backup, 12, 1, |_, config| config);
    used.write(id(1), create("/before")).expect("no voters are configured");
    used.configure = |_, config| config.configured_voters(3);
    // The restarted node reuses tickets, so the old replies must not be found.
    used.outputs.clear();
    used.restart(id(1));
    used.elect();
    used.write(id(1), create("/after")).expect("it is in service");
}

#[test]
fn an_empty_founder_joins_a_restored_peer_with_the_same_store() {
    let (_, backup, _) = old();
    let configure: Configure = |_, it| it.configured_voters(3).configured_members((1..=3).map(id));
    let mut new = restore_alone(&backup, 11, 1, configure);
    new.founders = (1..=3).map(id).collect();
    new.backup = None;
    new.restart(id(1));
    [2, 3].into_iter().for_each(|member| new.join(member));
    new.run(40);
    for member in [2, 3] {
        assert_eq!(waiting(&new, member), Some(Waiting::RestoredPeer(id(1))));
        // Do what the server does in this state: turn the founder's store into that of a joiner.
        new.founders.retain(|&founder| founder != id(member));
        let disk = new.disks.get_mut(&id(member)).expect("a disk");
        let mut restored = disk.clone().open();
        restored.abandon_bootstrap();
        assert!(restored.is_joiner());
        disk.local = restored.local;
        // The member must open twice, although its unused bootstrap snapshot is still on disk.
        new.restart(id(member));
        new.restart(id(member));
        new.run(20);
        // *Applicants* are the empty members that wait to be added.
        assert_eq!(new.nodes[&id(1)].status().applicants, [id(member)].into());
        new.change(id(1), Request::AddLearner(id(member))).expect("added");
        new.run(40);
        new.change(id(1), Request::Promote(id(member))).expect("promoted");
    }
    new.write(id(3), create("/after")).expect("it is in service");
    assert!(new.exists(id(3), "/a"));
    new.assert_agreement();
}

/// Returns members 1 and 2, which have each restored one backup, and an empty member 3. Member 2
/// has the higher term.
fn two_restored_and_a_joiner(configure: Configure) -> Cluster {
    let (_, backup, _) = old();
    let mut both = restore_alone(&backup, 11, 1, configure);
    both.founders = vec![id(2)];
    both.disks.insert(id(2), Disk::new(12));
    both.start(id(2));
    both.run(40);
    // The restart causes another election, which raises the term.
    both.restart(id(2));
    both.run(40);
    both.join(3);
    both
}

/// A joiner *applies* by telling a cluster that it waits to be added.
#[test]
fn a_joiner_applies_to_one_cluster_until_that_is_silent() {
    let mut both = two_restored_and_a_joiner(|_, config| {
        config.configured_voters(3).configured_members((1..=3).map(id))
    });
    both.run(100);
    let has_applicant = |both: &Cluster, at| !both.nodes[&id(at)].status().applicants.is_empty();
    let [chosen, other] = if has_applicant(&both, 1) { [1, 2] } else { [2, 1] };
    assert!(has_applicant(&both, chosen) && !has_applicant(&both, other));
    both.kill(id(chosen));
    both.run(100);
    assert!(has_applicant(&both, other));
}

/// If the member followed both clusters, each would have two of three voters, and serve.
#[test]
fn a_member_that_two_clusters_have_added_follows_only_one() {
    let mut both = two_restored_and_a_joiner(|_, config| config.configured_voters(3));
    // The second cluster learns of the store, but its snapshot is late.
    both.lose = Box::new(|frame| frame.from == id(2) && !matches!(frame.body, Body::Hello(_)));
    both.change(id(2), Request::AddLearner(id(3))).expect("added");
    both.run(40);
    both.change(id(1), Request::AddLearner(id(3))).expect("added");
    both.run(40);
    both.change(id(1), Request::Promote(id(3))).expect("promoted");
    both.lose = Box::new(|_| false);
    let lineage = both.nodes[&id(1)].status().lineage;
    for path in ["/before-a-restart", "/after-it"] {
        both.run(100);
        let status = both.nodes[&id(3)].status();
        assert_eq!((status.leader, status.lineage), (Some(id(1)), lineage));
        assert!(both.change(id(2), Request::Promote(id(3))).is_err());
        both.write(id(3), create(path)).expect("the first cluster is in service");
        // The restarted node reuses tickets, so the old replies must not be found.
        both.outputs.values_mut().for_each(Vec::clear);
        both.restart(id(3));
    }
}

#[test]
fn a_restored_store_opens_with_its_backup_and_without_one() {
    let (_, backup, _) = old();
    let mut new = Cluster::restored("restored", 11, &backup);
    let at = new.elect();
    new.write(at, create("/after")).expect("made");
    new.restart(id(1));
    new.backup = None;
    new.restart(id(2));
    new.restart(id(3));
    let at = new.elect();
    assert!(new.exists(at, "/after") && new.exists(at, "/a"));
    new.assert_agreement();
    // The store refuses a different backup, and any backup if it was not restored from one.
    let other: Vec<Bytes> = new.nodes[&at].image().chunks().collect();
    let mut empty = Cluster::elected(3);
    let crc = |chunks: &[Bytes]| crc32c::crc32c(&chunks.concat());
    for (cluster, stored) in [(&mut new, Some(crc(&backup))), (&mut empty, None)] {
        cluster.backup = Some(other.clone());
        let restored = cluster.disks.get_mut(&id(1)).expect("a disk").open();
        let refused = Node::open(cluster.config(id(1)), restored).map(drop);
        let error = LocalRecordError::OtherBackup { stored, configured: crc(&other) };
        assert_eq!(refused, Err(OpenError::Local(error)));
    }
}

#[test]
fn a_backup_that_cannot_be_used_founds_nothing() {
    let (_, backup, _) = old();
    let open = |backup: Vec<Bytes>, limits: Limits| {
        let mut cluster = Cluster::with_limits(0, limits);
        (cluster.founders, cluster.backup) = (vec![id(1)], Some(backup));
        Node::open(cluster.config(id(1)), Disk::new(9).open()).map(drop)
    };
    assert_eq!(open(backup.clone(), Limits::default()), Ok(()));
    let whole = backup.concat();
    let mut damaged = whole.clone();
    let middle = damaged.len() / 2;
    damaged[middle] ^= 1;
    for bytes in [damaged, whole[..whole.len() - 1].to_vec(), Vec::new()] {
        let refused = open(vec![bytes.into()], Limits::default());
        assert!(matches!(refused, Err(OpenError::Backup { .. })), "{refused:?}");
    }
    // The backup has its own limits, which replace this arbitrary small one.
    let limits = Limits { nodes_max: 7, ..Limits::default() };
    assert_eq!(open(backup, limits), Ok(()), "the limits of the backup hold");
}

#[test]
fn founders_with_different_backups_do_not_found_a_cluster() {
    let (_, backup, _) = old();
    let mut new = Cluster::new(0);
    new.founders = vec![id(1), id(2)];
    for (member, backup) in [(id(1), Some(backup)), (id(2), None)] {
        new.backup = backup;
        new.disks.insert(member, Disk::new(member.as_u64() as u8));
        new.start(member);
    }
    new.run(100);
    assert_eq!(new.leader(), None);
    let waiting = new.nodes[&id(1)].status().waiting;
    assert_eq!(waiting, Some(Waiting::OtherBootstrap(id(2))));
}
