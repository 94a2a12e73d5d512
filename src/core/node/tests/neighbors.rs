//! Tests that a running cluster loses no data, member or leader to a copy of it, or to another
//! cluster of its name (docs/design/identity.md, "Neighbors").
//!
//! A copy runs on duplicates of the disks of `production`. Ids that are equal modulo 1,000 belong
//! to one server.

use super::*;

/// Runs both clusters. The frames of `caller` also reach those members of `called` that have their
/// receiver's id, while the frames of `called` stay within it.
fn run_beside(caller: &mut Cluster, called: &mut Cluster, ticks: usize) {
    caller.keeps_sent_frames = true;
    for _ in 0..ticks {
        caller.run(1);
        for bytes in std::mem::take(&mut caller.sent) {
            let frame = Frame::decode(&bytes, usize::MAX).expect("our own frame");
            called.network.push_back((frame.from, frame.to, bytes));
        }
        called.run(1);
    }
}

/// Asserts that no member has stopped, that the leader and the term are unchanged, and that every
/// founder still accepts writes.
fn assert_undisturbed(cluster: &mut Cluster, leader: NodeId, term: u64) {
    for node in cluster.nodes.values() {
        let status = node.status();
        assert_eq!((status.ended, status.leader, status.term), (None, Some(leader), term));
    }
    for member in cluster.founders.clone() {
        cluster.write(member, create(&format!("/through-{member}"))).expect("written");
    }
    cluster.assert_agreement();
}

#[test]
fn a_cluster_of_copies_replaces_no_running_member() {
    for is_written_since in [false, true] {
        let mut production = Cluster::elected(3);
        production.run(5);
        let leader = production.elect();
        let term = production.nodes[&leader].status().term;
        let mut copy = Cluster::new(0);
        copy.founders.clone_from(&production.founders);
        copy.disks = production.disks.clone();
        if is_written_since {
            production.write(leader, create("/acknowledged")).expect("written");
        }
        // `keeps_sent_frames` collects the frames in `sent`, from which `run_beside` forwards them.
        copy.keeps_sent_frames = true;
        (1..=3).for_each(|member| copy.start(id(member)));
        run_beside(&mut copy, &mut production, 60);

        // A member that only the copy has added lists the same stores as `production` in its
        // greeting, and must still not be pinned there.
        copy.join(4);
        let copied_leader = copy.elect();
        copy.change(copied_leader, Request::AddLearner(id(4))).expect("added");
        run_beside(&mut copy, &mut production, 60);
        assert!(production.nodes.values().all(|it| it.admission.pin(id(4)).is_none()));
        assert_undisturbed(&mut production, leader, term);
    }
}

#[test]
fn a_removal_from_another_cluster_stops_no_member() {
    let mut cluster = Cluster::elected(3);
    cluster.run(5);
    let leader = cluster.elect();
    let term = cluster.nodes[&leader].status().term;
    let follower = follower(&cluster);
    // Member 4, whose store the cluster does not know, tells the follower that it was removed.
    let boot = Boot { counter: 1, nonce: 1 };
    let incarnation = crate::base::id::Incarnation { store: StoreId::from_bytes([99; 16]), boot };
    let body = crate::core::wire::Body::Refused {
        reason: crate::core::wire::Refusal::Removed,
        known: None,
        promise: Default::default(),
        answers: None,
    };
    let removal =
        Frame { cluster: ClusterId::named("test"), from: id(4), to: follower, incarnation, body };
    // After the restart, the follower has no leader at first, and later hears one.
    cluster.restart(follower);
    for _ in 0..40 {
        cluster.node(follower).step(id(4), removal.encode()).expect("it is a valid frame");
        cluster.run(1);
    }
    assert_undisturbed(&mut cluster, leader, term);
}

/// Returns three servers as `quorate serve` configures them, of which `founders` have bootstrapped.
#[cfg(feature = "driver")]
fn servers(founders: u64) -> Cluster {
    let mut cluster = Cluster::new(0);
    cluster.founders = (1..=founders).map(id).collect();
    cluster.configure = |_, config| {
        let modulus = std::num::NonZeroU64::new(1000).expect("it is not 0");
        config.id_modulus(modulus).healed_by_policy().configured_members((1..=3).map(id))
    };
    (1..=founders).for_each(|member| cluster.join(member));
    cluster.elect();
    cluster
}

/// Tells `node` that its transport dials exactly `peers`, and whether those connections are up.
#[cfg(feature = "driver")]
fn dial(node: &mut Node, peers: &[NodeId], is_connected: bool) {
    let peer = |id: &NodeId| (*id, Peer::new(format!("server-{id}:2888"), is_connected));
    node.set_peers(peers.iter().map(peer).collect());
}

/// Starts a copy of one member, whose frames reach no one yet.
#[cfg(feature = "driver")]
fn copy_of(production: &Cluster, member: NodeId) -> Cluster {
    let mut copy = Cluster::new(0);
    copy.founders.clone_from(&production.founders);
    copy.configure = production.configure;
    copy.disks = production.disks.clone();
    copy.keeps_sent_frames = true;
    copy.start(member);
    copy
}

#[cfg(feature = "driver")]
#[test]
fn a_restarted_server_accepts_no_copy_before_it_dials_the_original() {
    let mut production = servers(3);
    production.run(5);
    let leader = production.elect();
    let term = production.nodes[&leader].status().term;
    let followers: Vec<NodeId> = (1..=3).map(id).filter(|member| *member != leader).collect();
    let (restarted, copied) = (followers[0], followers[1]);
    let mut copy = copy_of(&production, copied);
    production.keeps_sent_frames = true;
    dial(production.node(leader), &followers, true);
    dial(production.node(copied), &[leader, restarted], true);
    production.restart(restarted);
    dial(production.node(restarted), &[leader], true);
    for _ in 0..20 {
        // `restarted` does not dial `copied`, so TCP would send its frames for that member over the
        // connection that the copy has opened.
        for bytes in std::mem::take(&mut production.sent) {
            let frame = Frame::decode(&bytes, usize::MAX).expect("our own frame");
            if frame.from == restarted {
                copy.network.push_back((frame.from, frame.to, bytes));
            }
        }
        run_beside(&mut copy, &mut production, 1);
    }
    dial(production.node(restarted), &[leader, copied], true);
    run_beside(&mut copy, &mut production, 40);
    assert_undisturbed(&mut production, leader, term);

    // If `restarted` has no address for a member, it still accepts that member's new boot, but only
    // once the time to dial its peers is over. That is `DIAL_ELECTIONS` (100 ticks) after its own
    // start.
    dial(production.node(restarted), &[leader], true);
    production.restart(copied);
    production.run(150);
    let boot = production.nodes[&copied].admission.incarnation();
    assert!(production.nodes[&restarted].admission.has_pinned(copied, boot));
}

#[cfg(feature = "driver")]
#[test]
fn an_ignored_copy_names_the_cause_of_its_wait() {
    let mut production = servers(3);
    let mut copy = copy_of(&production, id(3));
    let others = [id(1), id(2)];
    run_beside(&mut copy, &mut production, 40);
    // The voters send their frames for member 3 to the original. Without a connection, the copy
    // takes them to be down. If they are connected and still silent, it suspects that it is a copy.
    dial(copy.node(id(3)), &others, false);
    assert_eq!(copy.node(id(3)).status().waiting, Some(Waiting::Voters(others.into())));
    dial(copy.node(id(3)), &others, true);
    let reason = copy.node(id(3)).status().waiting.expect("it waits").to_string();
    assert!(reason.contains("members 1 and 2") && reason.contains("a copy"), "{reason}");
}

#[cfg(feature = "driver")]
#[test]
fn an_empty_server_applies_at_the_first_probe_of_its_cluster() {
    let mut cluster = servers(1);
    cluster.join(2);
    dial(cluster.node(id(2)), &[id(1)], true);
    // The leader probes each configured server that is not a member.
    let probe_interval = cluster.config(id(1)).election_ticks;
    cluster.run(probe_interval as usize);
    // To *apply* is to tell the leader that this member is empty and waits to be added.
    assert!(cluster.node(id(1)).status().applicants.contains(&id(2)));
}
