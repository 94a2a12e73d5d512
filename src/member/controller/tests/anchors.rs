//! The controller of an instance with an anchor (docs/design/anchor.md).

use super::{harness::anchored_settings, *};
use crate::member::{
    anchor::{Patience, State},
    introduction::Anchored,
};

/// The addresses of the members 1 to 4.
const MEMBERS: [&str; 4] = ["10.0.0.1:1", "b:1", "c:1", "x:1"];

/// Returns an instance without a store, beside a cluster whose leader is at `b:1`.
fn newcomer() -> Harness {
    let mut cluster = Harness::anchored(&MEMBERS, 3);
    cluster.controller = empty(anchored_settings());
    let members = vec!["b:1".to_owned()];
    // The zxid 7 is arbitrary. In the text of a record, "a" is the name of the cluster.
    let record = Record { members, ..Record::new(State::Running, vec![OWN], 7) };
    cluster.record = Some(record.to_text("a"));
    cluster.peer("b:1").anchored = Some(Anchored { leader: Some(id(2)), ..Anchored::default() });
    cluster
}

fn joins(actions: &[Action]) -> bool {
    actions.iter().any(|action| matches!(action, Action::Join(_)))
}

fn record(cluster: &Harness) -> Record {
    Record::parse(cluster.record.as_ref().unwrap(), "a").unwrap()
}

#[test]
fn a_newcomer_joins_only_after_a_member_has_found_it_in_the_anchor() {
    let mut cluster = newcomer();
    let actions = cluster.run(2);
    assert!(!joins(&actions));
    // Only an instance with founders saves the fact that it has met a cluster.
    assert!(!actions.contains(&Action::RememberCluster));
    assert!(harness::probes(&actions)["b:1"].has_applied());
    cluster.peer("b:1").anchored.as_mut().unwrap().lists_caller = true;
    assert!(joins(&cluster.run(1)));
}

#[test]
fn a_former_member_waits_before_it_rejoins_but_not_before_it_leaves() {
    let former_member = || {
        let mut cluster = newcomer();
        cluster.controller.directory().set_lineage(OWN);
        // The instance has given up its store but remembers that it has met a cluster (`true`). It
        // may look for that cluster from second 3 on.
        cluster.controller.store_absent(true, at(3));
        assert!(!joins(&cluster.run(2)));
        cluster
    };
    assert!(joins(&former_member().run(2)));

    let mut cluster = former_member();
    cluster.controller.leave_within(Patience::exactly(at(9)), cluster.now);
    cluster.turn();
    assert_eq!(cluster.controller.has_left(), Some(true));
}

#[test]
fn the_leader_looks_for_an_applicant_at_once_but_only_once() {
    let calls_anchor = |actions: Vec<Action>| {
        actions
            .iter()
            .any(|action| matches!(action, Action::Transport(TransportAction::CallAnchor(_))))
    };
    for leads in [false, true] {
        let mut cluster = Harness::anchored(&MEMBERS, 3);
        if leads {
            cluster = cluster.leading();
        }
        cluster.run(2);
        let anchored = Some(Anchored { has_applied: true, ..Anchored::default() });
        let mut caller = Introduction {
            nonce: 9,
            stage: InstanceStage::Joining,
            anchored,
            ..Introduction::default()
        };
        let mut lists = |cluster: &mut Harness, nonce| {
            caller.nonce = nonce;
            call(&mut cluster.controller, &caller, cluster.now).anchored.unwrap().lists_caller
        };
        // The caller applies. A follower sees that only at its next regular read, after up to 5 s.
        cluster.record = Some(Record { applicants: vec![9], ..record(&cluster) }.to_text("a"));
        assert!(!lists(&mut cluster, 9));
        cluster.run(1);
        assert_eq!(lists(&mut cluster, 9), leads);

        // This caller has applied in the anchor of another environment.
        assert!(!lists(&mut cluster, 8));
        assert_eq!(calls_anchor(cluster.run(1)), leads);
        assert!(!lists(&mut cluster, 8));
        assert!(!calls_anchor(cluster.turn()));
    }
}

#[test]
fn only_an_applicant_that_names_this_cluster_is_added() {
    for (lineage, change) in
        [(Some(OWN), Some(ClusterChange::Add(id(9)))), (Some(OTHER), None), (None, None)]
    {
        let mut cluster = Harness::anchored(&MEMBERS, 3).leading();
        cluster.turn();
        let anchored = Some(Anchored::default());
        let caller =
            Introduction { stage: InstanceStage::Joining, lineage, anchored, ..member(9, OWN) };
        call(&mut cluster.controller, &caller, cluster.now);
        assert_eq!(cluster.next_change(1), change);
    }
}

#[test]
fn the_record_lists_the_voters_first_and_its_renewal_wakes_an_idle_controller() {
    let mut cluster = Harness::anchored(&MEMBERS, 4);
    // Member 3, at `c:1`, becomes a learner.
    cluster.status.members.insert(id(3), MemberEntry::new(false, None));
    cluster.run(1);
    assert_eq!(record(&cluster).members, ["10.0.0.1:1", "b:1", "x:1", "c:1"]);
    // The next renewal is due after 5 s, before the probes of healthy members after 10 s.
    assert!(cluster.controller.next_probe_at() < at(6));
}

#[test]
fn a_voter_that_lags_is_replaced_although_it_responds_and_a_learner_is_kept() {
    let mut cluster = Harness::anchored(&MEMBERS, 3).leading();
    cluster.status.synced.remove(&id(4));
    // A learner that is gone is removed after 30 s, but this one still responds.
    assert_eq!(cluster.next_change(35), None);

    // Voter 3 falls behind, and is demoted after 5 s although it responds too.
    cluster.status.synced = [id(2), id(4)].into();
    assert_eq!(cluster.next_change(5), None);
    cluster.turn();
    assert_eq!(cluster.controller.member_being_changed(), Some(id(3)));
}

#[test]
fn a_leader_that_leaves_hands_over_to_a_synced_voter_even_if_no_probe_reaches_that() {
    let mut cluster = Harness::anchored(&MEMBERS[..2], 2).leading();
    // No probe reaches member 2, the other voter, but the node still reports it as synced.
    cluster.peers.remove("b:1");
    cluster.controller.leave_within(Patience::exactly(at(40)), at(0));
    assert_eq!(cluster.next_change(1), Some(ClusterChange::HandOver(id(2))));
}

#[test]
fn a_new_learner_awaits_its_promotion_while_fewer_than_three_voters_are_alive() {
    // The leader reports the dead voter 4 as synced, or the living voter 3.
    for (synced, awaits) in [(4, false), (3, true)] {
        let mut cluster = Harness::anchored(&MEMBERS, 4);
        // Member 1 is the learner.
        cluster.status.members.insert(id(1), MemberEntry::new(false, None));
        cluster.kill("x:1");
        cluster.peer("b:1").peers.push(PeerEntry { is_synced: true, ..entry(synced, "") });
        cluster.run(1);
        assert_eq!(cluster.controller.awaits_promotion(&cluster.status), awaits);
    }
}

#[test]
fn a_peer_that_claims_to_be_the_successor_is_ignored() {
    let mut cluster = Harness::anchored(&MEMBERS, 3);
    cluster.status.leader = None;
    cluster.status.waiting = Some(Waiting::Voters(vec![id(2), id(3)]));
    // The peer claims that its cluster has replaced this one. Without an anchor, the member would
    // give way after 10 s without a quorum.
    cluster.peer("b:1").lineage = Some(OTHER);
    cluster.peer("b:1").succeeded.insert(OWN);
    assert!(!cluster.run(12).contains(&Action::StopNode(id(1))));
}

#[test]
fn a_former_member_is_dialed_only_while_it_answers_probes() {
    let mut cluster = Harness::anchored(&MEMBERS, 3);
    cluster.run(1);
    let former = cluster.peer("x:1").clone();
    let disconnect = Action::Transport(TransportAction::Disconnect(id(4)));
    cluster.kill("x:1");
    assert!(!cluster.run(12).contains(&disconnect), "it is still a member");
    cluster.status.members.remove(&id(4));
    assert!(cluster.run(1).contains(&disconnect));
    assert!(!cluster.controller.dialed.contains_key(&id(4)));

    // The former member returns, and must be dialed in order to learn of its removal.
    cluster.peers.insert("x:1", former);
    cluster.run(3);
    assert!(cluster.controller.dialed.contains_key(&id(4)));
}

#[test]
fn a_learner_gets_a_free_vote_only_if_it_is_synced_and_connected() {
    for (is_synced, is_connected) in [(true, true), (false, true), (true, false)] {
        let mut cluster = Harness::anchored(&MEMBERS[..3], 2).leading();
        if !is_synced {
            cluster.status.synced.remove(&id(3));
        }
        if !is_connected {
            cluster.connected.remove(&id(3));
        }
        let expected = (is_synced && is_connected).then_some(ClusterChange::Promote(id(3)));
        assert_eq!(cluster.next_change(2), expected);
    }
}

#[test]
fn a_newcomer_starts_no_empty_tree_beside_a_process_that_is_still_starting() {
    let mut cluster = newcomer();
    cluster.peers.clear();
    let state = State::Rescuing { allows_empty: true };
    // An automatic recovery writes its mark with a wait of 5 s. An operator's mark has the same
    // state, but a longer wait.
    cluster.record = Some(Record { state, wait: Some(at(5)), ..record(&cluster) }.to_text("a"));
    // The process at the address in the record has not read its directory yet, and may have data.
    cluster.starting = Some("b:1");
    cluster.run(30);
    assert_eq!(record(&cluster).state, state);
    cluster.starting = None;
    cluster.run(10);
    assert_eq!(record(&cluster).state, State::Founding);
}

#[test]
fn a_restarted_member_asks_the_recorded_members_whether_they_run_without_it() {
    for (is_learner, resumes) in [(true, true), (false, false)] {
        let mut cluster = newcomer();
        cluster.controller = Controller::new(anchored_settings());
        cluster.controller.store_found(own_store(), at(0));
        // Member 1 knows the leader's address only from the record, and may not write it: the
        // cluster has gone on, and has a slow anchor.
        let text = cluster.record.take().unwrap();
        cluster.record = Some(format!("{text}\ncommit 9 9\ninvited 0"));
        let leader = cluster.peer("b:1");
        leader.anchored.as_mut().unwrap().leader = Some(id(2));
        leader.peers = vec![entry(2, "b:1"), PeerEntry { is_learner, ..entry(1, "a:1") }];
        assert_eq!(cluster.run(5).contains(&Action::Resume), resumes);
    }
}
