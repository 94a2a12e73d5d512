//! The membership changes that a leader requests, and a learner's expectation of them.

use super::*;
use crate::driver::probes::stopping::Remainder;

/// Returns the introduction of a newcomer that asks to join `lineage` as member 9.
fn applicant(lineage: Lineage) -> Introduction {
    Introduction {
        stage: InstanceStage::Joining,
        location: Location::at("new:1"),
        ..member(9, lineage)
    }
}

fn leader() -> Harness {
    Harness::new(&["a:1", "b:1", "c:1"], 3).leading()
}

#[test]
fn only_an_applicant_to_this_cluster_that_is_not_leaving_is_added() {
    let mut leaving = applicant(OWN);
    leaving.location.leaves = true;
    for (caller, change) in [
        (applicant(OWN), Some(ClusterChange::Add(id(9)))),
        (applicant(OTHER), None),
        (leaving, None),
    ] {
        let mut cluster = leader();
        cluster.turn();
        call(&mut cluster.controller, &caller, cluster.now);
        assert_eq!(cluster.next_change(1), change, "{caller:?}");
    }
}

#[test]
fn a_change_needs_a_new_status_with_the_whole_log_and_no_rescue_in_progress() {
    let mut cluster = leader();
    // The leader has not applied its whole log, which may contain a membership change.
    cluster.status.last_index = 5;
    cluster.run(1);
    assert!(!cluster.controller.is_idle(None));
    call(&mut cluster.controller, &applicant(OWN), cluster.now);
    assert_eq!(cluster.next_change(1), None);
    cluster.status.applied = 5;
    assert_eq!(cluster.next_change(1), Some(ClusterChange::Add(id(9))));

    cluster.controller.change_finished(true, cluster.now);
    // This turn has no new status, so it could overlook the change that has just been made.
    let actions = cluster.controller.turn(None, Links::default(), cluster.now);
    assert!(!actions.iter().any(|action| matches!(action, Action::Change(_))));

    let requester = crossbeam_channel::bounded(1).0;
    cluster.controller.request_rescue(BTreeSet::new(), requester, cluster.now);
    assert_eq!(cluster.next_change(1), None);
}

#[test]
fn a_refused_change_or_a_transfer_is_repeated_after_a_second() {
    let mut refused = Harness::new(&["a:1", "b:1", "c:1"], 2).leading();
    assert_eq!(refused.next_change(3), Some(ClusterChange::Promote(id(3))));
    refused.controller.change_finished(false, refused.now);
    // Member 1 has no founder address, so it must be demoted by another leader.
    let mut transferring = Harness::new(&["x:1", "a:1", "b:1", "c:1"], 4).leading();
    assert_eq!(transferring.next_change(3), Some(ClusterChange::HandOver(id(2))));
    // A transfer is reported as done when it has only begun, so it is delayed like a refusal.
    transferring.controller.change_finished(true, transferring.now);

    for mut cluster in [refused, transferring] {
        let since = cluster.now;
        cluster.turn();
        assert!(!cluster.controller.is_idle(None));
        assert!(cluster.next_change(2).is_some());
        assert_eq!(cluster.now - since, at(1));
    }
}

#[test]
fn a_surplus_voter_is_demoted_only_if_no_voter_lists_other_founders() {
    for (founders, change) in
        [(&[][..], Some(ClusterChange::Demote(id(4)))), (&["x:1".to_owned()], None)]
    {
        let mut cluster = Harness::new(&["a:1", "b:1", "c:1", "x:1"], 4).leading();
        // A voter that lists no founders has only seeds. Leaders with different lists would undo
        // each other's demotions.
        cluster.peer("x:1").founders = founders.iter().cloned().collect();
        assert_eq!(cluster.next_change(2), change);
    }
}

/// A stand-in is removed after 30 s of silence.
#[test]
fn the_silence_of_a_member_counts_from_its_last_probe_and_from_the_start_of_the_term() {
    let mut cluster = Harness::new(&["a:1", "b:1", "x:1", "y:1"], 3).leading();
    // The stand-in lags for a long time, but responds.
    cluster.status.synced.remove(&id(3));
    assert_eq!(cluster.next_change(31), None);
    cluster.kill("x:1");
    assert_eq!(cluster.next_change(5), None);
    // Member 1 has lost the leadership, and has won it again.
    cluster.status.term += 2;
    assert_eq!(cluster.next_change(29), None);
    assert_eq!(cluster.next_change(2), Some(ClusterChange::Remove(id(3))));
}

#[test]
fn any_learner_gets_the_vote_of_a_removed_stand_in_but_not_that_of_a_founder() {
    // The voter with this id and address is removed. Member 4, at `y:1`, is the only learner.
    for (number, address, change) in
        [(3, "x:1", Some(ClusterChange::Promote(id(4)))), (2, "b:1", None)]
    {
        let mut cluster = Harness::new(&["a:1", "b:1", "x:1", "y:1"], 3).leading();
        cluster.run(1);
        cluster.kill(address);
        cluster.status.members.remove(&id(number));
        assert_eq!(cluster.next_change(1), change);
    }
}

#[test]
fn a_learner_awaits_its_promotion_if_it_holds_the_address_of_a_missing_founder() {
    for (own_address, awaits) in [("a:1", true), ("x:1", false)] {
        let mut cluster = Harness::new(&[own_address, "b:1", "c:1"], 3);
        cluster.status.members.insert(id(1), MemberEntry::new(false, None));
        cluster.run(1);
        assert_eq!(cluster.controller.awaits_promotion(&cluster.status), awaits);
    }

    // Member 2 is the sole voter. Two voters tolerate no more failures than one, so new voters are
    // promoted only in pairs. The other learner, at `x:1`, is not a founder.
    let mut cluster = Harness::new(&["a:1", "b:1", "x:1"], 2);
    cluster.status.members.insert(id(1), MemberEntry::new(false, None));
    cluster.run(1);
    hear(&mut cluster.controller, "x:1", &cluster.peers["x:1"], cluster.now);
    assert!(!cluster.controller.awaits_promotion(&cluster.status));
}

#[test]
fn a_new_founder_that_is_not_needed_does_not_wait_for_the_probes_of_the_others() {
    let mut controller = empty(settings());
    // Member 1 starts to join, in the first boot of its store.
    controller.node_started(id(1), 1, NodeStart::Join(Some(OWN)), at(0));
    let mut status = Status { leader: Some(id(2)), ..status() };
    status.members =
        [(id(1), MemberEntry::new(false, None)), (id(2), MemberEntry::new(true, None))].into();
    // The leader still claims the founder address `a:1`, although a probe of that address has
    // reached this instance itself. `b:1` has not been probed.
    controller.directory().set(id(2), Location::at("a:1"));
    hear_itself(&mut controller, "a:1", at(0));
    controller.turn(Some(status.clone()), Links::default(), at(0));
    assert!(!controller.awaits_promotion(&status));
}

/// One voter at a time holds the permission to stop, and a voter whose disk hangs cannot ask for
/// it. `remainder` says whether the other voters are a quorum, by the reports and probes since the
/// two given times.
#[test]
fn a_voter_whose_disk_hangs_does_not_count_on_the_holder_of_the_permission_to_stop() {
    for (holder, may_stop) in [(None, true), (Some(id(3)), false)] {
        let mut cluster = Harness::new(&["a:1", "b:1", "c:1"], 3);
        cluster.status.waiting = Some(Waiting::Disk);
        cluster.peer("b:1").peers.push(PeerEntry { is_synced: true, ..entry(3, "c:1") });
        // The leader reports voter 3 as synced, but that voter may hold the permission.
        cluster.peer("b:1").stopping = holder;
        cluster.run(1);
        let remainder = cluster.controller.remainder(at(0), at(0));
        assert_eq!(matches!(remainder, Remainder::Quorum), may_stop);
    }
}
