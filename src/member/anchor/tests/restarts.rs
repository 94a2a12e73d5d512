//! The start of a member that has restarted with its store.

use super::*;
use crate::{
    base::config::RecoveryWait,
    core::consensus::{Commit, OfferId},
    member::{
        anchor::record::{Invitation, Offer},
        directory::Location,
        introduction::{InstanceStage, PeerEntry},
        settings::AnchorSettings,
    },
};

/// The floor that the restarted member's log reaches, and one that it does not.
const REACHED: Commit = Commit { term: LOG_END.term, index: LOG_END.index };
const MISSED: Commit = Commit { index: LOG_END.index + 1, ..REACHED };

impl Instance {
    /// Returns member 1 of the running cluster `OLD`, whose log ends at `LOG_END`.
    fn restarted() -> Self {
        Self { position: Position::Restarting, ..Self::new(State::Running, 0) }
    }
}

/// Returns the answer of a member that follows `leader`, and whose log ends in `term`.
fn answer(id: u64, leader: u64, term: u64, voters: &[u64], learners: &[u64]) -> Introduction {
    let entry = |id: &u64| PeerEntry {
        id: NodeId::new(*id).unwrap(),
        location: Location::default(),
        is_member: true,
        is_learner: learners.contains(id),
        is_synced: false,
        is_unreachable: false,
    };
    Introduction {
        id: NodeId::new(id),
        lineage: Some(OLD),
        log_end: LogPosition { term, index: 1 },
        peers: voters.iter().chain(learners).map(entry).collect(),
        anchored: Some(Anchored { leader: NodeId::new(leader), ..Anchored::default() }),
        ..Introduction::default()
    }
}

#[test]
fn a_read_does_not_let_a_member_resume() {
    assert_eq!(Instance::restarted().run(1), Some(Step::Resume));

    let mut replaced = Instance::restarted();
    // The anchor names `OTHER` as the successor of `OLD`, but reads still return the old record.
    replaced.stale_record = replaced.record.clone();
    replaced.record().lineages.insert(0, OTHER);
    assert_eq!(replaced.run(5), None, "the read is stale");
    replaced.stale_record = None;
    assert_eq!(replaced.run(2), Some(Step::Retire));
}

#[test]
fn without_its_anchor_a_member_resumes_only_beside_a_quorum_that_does_not_need_it() {
    let three = |id, leader| answer(id, leader, 2, &[1, 2, 3], &[4]);
    let foreign = |peer| Introduction { lineage: Some(OTHER), ..peer };
    for (case, peers, resumes) in [
        ("two of three", vec![three(2, 2), three(3, 2)], true),
        ("a sole voter", vec![answer(2, 2, 3, &[2], &[1, 3, 4])], true),
        ("one of three", vec![three(2, 2)], false),
        ("one of two", vec![answer(2, 2, 2, &[1, 2], &[])], false),
        ("a voter and a learner", vec![three(2, 2), three(4, 2)], false),
        ("a follower without the term", vec![three(2, 2), answer(3, 2, 1, &[], &[])], false),
        ("two leaders", vec![three(2, 2), three(3, 3)], false),
        ("followers without their leader", vec![three(2, 4), three(3, 4)], false),
        ("followers of this member", vec![three(2, 1), three(3, 1)], false),
        ("the original of this store", vec![three(1, 2), three(2, 2)], false),
        ("a leader from before this log", vec![answer(2, 2, 1, &[2], &[1])], false),
        ("another cluster", vec![foreign(three(2, 2)), foreign(three(3, 2))], false),
    ] {
        let mut member =
            Instance { fails_reads: true, other_peers: peers, ..Instance::restarted() };
        assert_eq!(member.run(2) == Some(Step::Resume), resumes, "{case}");
        assert_eq!(member.protocol.recorded(OLD).commit.term >= 2, resumes, "{case}");
    }
}

#[test]
fn a_restart_ends_a_win_unless_the_store_is_outdated() {
    let open = Offer { id: OfferId::MAX, winner: None };
    let won = Offer { winner: Some(5), ..open };
    for (offer, lineage, floor, is_kept) in [
        (won, OLD, REACHED, false),
        (won, OLD, MISSED, true),
        (won, OLDEST, REACHED, true),
        (open, OLD, REACHED, true),
    ] {
        let mut member = Instance::restarted();
        member.record().offer = Some(offer);
        member.record().lineages = vec![lineage];
        member.record().commit = floor;
        assert_eq!(member.run(1), Some(Step::Resume));
        assert_eq!(member.record().offer, is_kept.then_some(offer), "{offer:?} at {floor:?}");
        assert_eq!(member.record().members.len(), usize::from(lineage == OLD));
    }
}

#[test]
fn a_restart_that_ends_a_win_keeps_shorter_logs_from_leading() {
    let mut member = Instance::restarted();
    member.record().offer = Some(Offer { id: OfferId::MAX, winner: Some(5) });
    member.record().commit = Commit { term: 1, index: 7 };
    member.run(1);
    assert_eq!(member.record().commit, REACHED);
}

#[test]
fn a_restart_postpones_no_rescue_and_its_node_serves_only_after_a_renewal() {
    let marked = State::Rescuing { allows_empty: true };
    let mut member = Instance { position: Position::Restarting, ..Instance::new(marked, 30) };
    assert_eq!(member.run(1), Some(Step::Resume));
    assert_eq!((member.record().state, member.record().renewal), (marked, 0));
    assert!(member.protocol.recorded(OLD).is_marked && !member.protocol.recorded(OTHER).is_marked);

    // Another voter cancels the rescue, but the read that shows this could be stale.
    member.position = Instance::voter_with_leader(Some(2)).position;
    member.record().state = State::Running;
    for fails_writes in [true, false] {
        member.fails_writes = fails_writes;
        for _ in 0..6 {
            member.record().renewal += 1;
            member.run(1);
        }
        assert_eq!(member.protocol.recorded(OLD).is_marked, fails_writes);
    }
}

#[test]
fn a_member_never_resumes_on_the_record_of_an_unrelated_cluster() {
    for (state, has_leader, retires) in
        [(State::Running, false, false), (State::Running, true, true), (State::Closed, false, true)]
    {
        let mut member = Instance { position: Position::Restarting, ..Instance::new(state, 0) };
        member.record().lineages = vec![OTHER];
        if has_leader {
            member.hear_leader(OTHER);
        }
        assert_eq!(member.run(9), None);
        member.assert_waits_for("the anchor names another cluster");
        assert_eq!(member.run(2), retires.then_some(Step::Retire));
        assert_eq!(member.writes, 0);
    }
}

#[test]
fn a_member_that_was_left_behind_does_not_compete_with_slow_renewals() {
    // The leader 0 is none, so that peer needs this member.
    let peer = |leader| {
        Some(Introduction { stage: InstanceStage::Member, ..answer(2, leader, 2, &[], &[]) })
    };
    for (floor, peer, waits) in [
        (REACHED, None, false),
        (MISSED, None, true),
        (MISSED, peer(3), true),
        (MISSED, peer(0), false),
    ] {
        let mut member = Instance { peer, ..Instance::restarted() };
        member.record().commit = floor;
        member.record().invitation = Some(Invitation { pause: Duration::ZERO, nonces: Vec::new() });
        for renewal in 1..5 {
            member.record().renewal = renewal;
            member.run(6);
        }
        assert_eq!(member.writes == 0, waits);
        if waits {
            member.assert_waits_for("looking for the cluster");
            // The renewal is overdue after 10 s.
            assert_eq!(member.run(7), Some(Step::Resume));
        }
    }
}

#[test]
fn a_member_resumes_after_it_has_written_a_blank_record_in_place_of_a_missing_one() {
    let mut member = Instance { record: None, ..Instance::restarted() };
    assert_eq!(member.run(1), Some(Step::Resume));
    assert_eq!(member.record().state, State::Blank);
}

#[test]
fn a_restarted_leader_asks_for_the_longer_wait_only_after_a_minute() {
    let anchor = Some(AnchorSettings {
        ip: [10, 0, 0, 1].into(),
        machine: None,
        recover_after: RecoveryWait::new(RecoveryWait::MIN),
        outage: Some(Duration::from_secs(60)),
        waits_for_successor: true,
    });
    let protocol = Protocol::new(&Settings { anchor, ..settings() });
    let mut member = Instance { protocol, ..Instance::restarted() };
    assert_eq!(member.run(1), Some(Step::Resume));
    member.position = Instance::under_setting(1).position;
    // The extensions outlast the outage by a margin of 20 s.
    for (seconds, extended) in [(58, 0), (4, 80)] {
        let Some(Step::RequestPermit(needs)) = member.run(seconds) else { panic!("it is silent") };
        assert_eq!(needs.extended_time, Duration::from_secs(extended));
    }
}
