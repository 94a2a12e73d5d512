//! The decisions of an instance whose store has the data of a member.

use super::*;
use crate::{core::namespace::RESTORE_JUMP, member::introduction::InstanceStage};

#[test]
fn a_voter_renews_the_record_every_five_seconds_and_keeps_its_generations() {
    let mut voter = Instance::voter_with_leader(Some(2));
    voter.record().generations = 2;
    for _ in 0..3 {
        let renewal = voter.record().renewal;
        voter.run(5);
        assert_ne!(voter.record().renewal, renewal);
    }
    assert_eq!(voter.writes, 3);
    assert_eq!(voter.record().members, ["own:1"]);
    assert_eq!(voter.record().generations, 2);
}

#[test]
fn a_learner_writes_only_if_the_renewal_is_overdue_or_a_rescue_has_begun() {
    let mut learner = Instance::voter_with_leader(Some(2));
    learner.member().status.members.values_mut().for_each(|entry| entry.voter = false);
    // The voters renew the record in time for 20 s. After 10 s without that, a renewal is overdue.
    for _ in 0..4 {
        learner.record().renewal += 1;
        learner.run(5);
    }
    assert_eq!(learner.writes, 0);
    learner.run(10);
    assert_eq!(learner.writes, 1);

    // An operator marks the record, which changes its `renewal`. The learner cancels that mark.
    learner.record().state = State::Rescuing { allows_empty: false };
    learner.record().renewal = 0;
    learner.run(5);
    assert_eq!(learner.record().state, State::Running);
}

#[test]
fn an_applicant_stays_in_the_record_until_it_is_a_member_of_this_cluster() {
    // Each case has the stage and the cluster that the peer reports, and the remaining applicants.
    for (stage, lineage, remaining) in [
        (InstanceStage::Joining, OLD, &[8, 9][..]),
        (InstanceStage::Member, OTHER, &[8, 9]),
        (InstanceStage::Member, OLD, &[9]),
    ] {
        let mut voter = Instance::voter_with_leader(Some(2));
        // The member removes its own nonce in any case. 8 is the peer, and 9 never answers.
        voter.record().applicants = vec![NONCE, 8, 9];
        let lineage = Some(lineage);
        voter.peer = Some(Introduction { nonce: 8, stage, lineage, ..Introduction::default() });
        voter.run(1);
        assert_eq!(voter.record().applicants, remaining, "{stage:?} in {lineage:?}");
    }
}

#[test]
fn a_member_reads_every_second_only_while_it_has_a_reason() {
    // Counts the reads in 5 s, which is the usual interval between two of them.
    let reads = |leader, prepare: fn(&mut Instance)| {
        let mut voter = Instance::voter_with_leader(leader);
        prepare(&mut voter);
        voter.run(5);
        voter.reads
    };
    // The reasons are a missing leader, a failing anchor on the leader, and a rescue. An unrelated
    // record is none.
    assert_eq!(reads(None, |_| {}), 5);
    assert_eq!(reads(Some(1), |_| {}), 1);
    assert_eq!(reads(Some(1), |leader| leader.fails_reads = true), 5);
    assert_eq!(reads(Some(2), |follower| follower.fails_reads = true), 1);
    assert_eq!(reads(Some(1), |leader| leader.record().lineages = vec![OTHER]), 1);
    assert_eq!(reads(Some(2), |follower| drop(follower.request_rescue(false))), 5);
}

#[test]
fn the_leader_records_a_new_member_within_a_second() {
    let mut leader = Instance::voter_with_leader(Some(1));
    leader.run(1);
    leader.member().addresses.push("new:1".to_owned());
    leader.run(1);
    assert_eq!(leader.record().members, ["own:1", "new:1"]);
}

#[test]
fn a_failing_anchor_is_only_a_warning_for_a_member_that_has_a_leader() {
    let mut voter = Instance::voter_with_leader(Some(2));
    voter.fails_writes = true;
    assert_eq!(voter.run(3), None);
    assert_eq!(voter.waiting, None);
    assert!(voter.warning.as_ref().is_some_and(|warning| warning.contains("it is down")));
    voter.fails_writes = false;
    voter.run(5);
    assert_eq!(voter.warning, None);
}

#[test]
fn a_member_without_a_leader_adds_its_address_but_does_not_renew_the_record() {
    let mut voter = Instance::voter_with_leader(None);
    let before = voter.record().clone();
    // The renewal is overdue after 10 s.
    assert_eq!(voter.run(15), None);
    let nonce = voter.record().nonce;
    assert_ne!(nonce, before.nonce, "no text is written twice");
    assert_eq!(*voter.record(), Record { members: vec!["own:1".to_owned()], nonce, ..before });
    assert_eq!(voter.writes, 1);
    assert_eq!(voter.waiting, None);

    voter.member().is_isolated = true;
    voter.run(1);
    voter.assert_waits_for("quorate rescue");
}

#[test]
fn a_member_restores_a_deleted_record_even_without_a_leader() {
    let mut voter = Instance::voter_with_leader(None);
    voter.record = None;
    voter.run(1);
    assert_eq!(voter.record().state, State::Running);
    assert_eq!(voter.record().lineages, [OLD]);
}

#[test]
fn a_working_cluster_reports_an_unrelated_one_and_replaces_it_only_once_that_has_closed() {
    let mut voter = Instance::voter_with_leader(Some(2));
    voter.record().lineages = vec![OTHER];
    voter.record().generations = 3;
    assert_eq!(voter.run(10), None);
    assert_eq!(voter.writes, 0);
    assert!(voter.warning.as_ref().is_some_and(|warning| warning.contains("split brain")));

    voter.record().state = State::Closed;
    assert_eq!(voter.run(5), None);
    assert_eq!(voter.record().lineages, [OLD]);
    assert_eq!(voter.record().generations, 1);
    assert_eq!(voter.warning, None);
}

#[test]
fn a_member_gives_way_to_an_unrelated_cluster_only_after_it_has_been_isolated() {
    for state in [State::Running, State::Closed] {
        let mut voter = Instance::voter_with_leader(None);
        // 7 is the record's zxid, which does not matter here.
        voter.record = Some(Record::new(state, vec![OTHER], 7));
        voter.hear_leader(OTHER);
        assert_eq!(voter.run(3), None, "it may be in an election");
        assert_eq!(voter.writes, 0);
        assert_eq!(voter.warning, None);

        voter.member().is_isolated = true;
        if state == State::Running {
            assert_eq!(voter.run(3), None, "the record may be a copy");
            voter.assert_waits_for("split brain");
            assert_eq!(voter.record().applicants, [NONCE]);
            assert!(voter.record().members.is_empty(), "it has no data of that cluster");
            // A member of `OTHER` finds the nonce in its own anchor, so the record is no copy.
            voter.protocol.set_proven_cluster(OTHER);
        }
        assert_eq!(voter.run(1), Some(Step::Retire));
    }
}

#[test]
fn the_leader_of_its_own_cluster_does_not_count_for_the_one_in_the_record() {
    let mut voter = Instance::voter_with_leader(Some(2));
    voter.record().lineages = vec![OTHER];
    let outcome = voter.request_rescue(false);
    // The rescue must see 15 s without a renewal. It then finds no data of `OTHER`, and is not
    // refused for the leader of `OLD`.
    voter.run(20);
    assert_eq!(outcome.try_recv(), Ok(Err(RescueError::NoSurvivor)));
}

#[test]
fn a_founder_starts_above_both_the_recorded_zxid_and_its_own() {
    for (recorded, own) in [(50, 90), (90, 50)] {
        let mut voter = Instance::voter_with_leader(None);
        voter.member().status.zxid = Zxid::new(own);
        // The record's wait is 0 s, so the voter founds the next cluster as soon as it sees the
        // mark. A founding adds `RESTORE_JUMP` to the zxid.
        voter.record().state = State::Rescuing { allows_empty: false };
        voter.record().zxid = recorded;
        voter.run(1);
        assert_eq!(voter.record().state, State::Founding);
        assert_eq!(voter.record().zxid, 90 + RESTORE_JUMP);
    }
}

#[test]
fn the_last_voter_waits_for_a_successor_before_it_closes_the_cluster() {
    let short = Patience::exactly(Duration::from_secs(8));
    let long = Patience::exactly(Duration::from_secs(100));
    // By default, the ordinary patience is 40 s, and the longest, which applies if there is a
    // successor, 300 s. `exactly` sets both. The voter waits for half of the ordinary patience but
    // at most 20 s if there is no successor, for three quarters of it if one is waiting to join,
    // and for three quarters of the longest if one has joined.
    for (patience, successor, wait) in [
        (Patience::DEFAULT, Successor::Missing, 20),
        (Patience::DEFAULT, Successor::Waiting, 30),
        (Patience::DEFAULT, Successor::Joined, 225),
        (short, Successor::Missing, 4),
        (short, Successor::Joined, 6),
        (long, Successor::Missing, 20),
    ] {
        let mut voter = Instance::voter_with_leader(Some(1));
        voter.member().is_last_voter = true;
        voter.member().successor = successor;
        voter.protocol.leave(patience, voter.now);
        assert_eq!(voter.run(1), Some(Step::Suspend));
        voter.protocol.set_suspended(Duration::ZERO);
        assert_eq!(voter.run(wait - 2), None);
        assert!(!voter.protocol.is_closing());
        assert_eq!(voter.run(1), Some(Step::Retire));
        assert!(voter.protocol.is_closing());
    }

    let mut one_of_several = Instance::voter_with_leader(Some(1));
    one_of_several.protocol.leave(short, Duration::ZERO);
    assert_eq!(one_of_several.run(10), None);
}

#[test]
fn a_voter_leaves_the_renewal_to_another_unless_it_leads_and_has_news() {
    // The news is an address that the record lacks. `writes` is whether a second write follows the
    // voter's first renewal.
    for (leader, has_news, writes) in [(1, false, false), (2, true, false), (1, true, true)] {
        let mut voter = Instance::voter_with_leader(Some(leader));
        voter.run(5);
        // Another voter has just renewed the record.
        voter.record().renewal ^= 1;
        if has_news {
            voter.member().addresses.push("new:1".to_owned());
        }
        voter.run(1);
        assert_eq!(voter.writes == 2, writes);
    }
}
