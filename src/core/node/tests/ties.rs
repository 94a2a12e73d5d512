//! Tests of the node's part in a tie-break (docs/design/anchor.md, "Tie-breaks"). The test plays
//! the `Member` and its anchor.
//!
//! `OfferId::MAX` stands for any other offer than the confirmed one.

use super::*;
use crate::core::{
    consensus::{Commit, OfferId},
    wire::Body,
};

const OFFER: OfferId = OfferId::new(7).unwrap();

/// Returns two voters that have confirmed the offer, with the leader first.
fn pair() -> (Cluster, [NodeId; 2]) {
    let mut cluster = Cluster::elected(2);
    cluster.run(2);
    record(&mut cluster, RecordedOffer::Open(OFFER));
    let leader = cluster.leader().unwrap();
    // The ids are 1 and 2, so this is the other voter.
    (cluster, [leader, id(3 - leader.as_u64())])
}

/// Tells every member what the anchor's record says about the offer.
fn record(cluster: &mut Cluster, offer: RecordedOffer) {
    for node in cluster.nodes.values_mut() {
        node.set_recorded(Recorded { offer, ..Recorded::default() });
    }
    cluster.run(2);
}

/// Tells a member that its current boot has won the offer.
fn win(cluster: &mut Cluster, winner: NodeId) {
    let node = cluster.node(winner);
    node.win_offer(OFFER, node.status().incarnation.boot.nonce);
    cluster.settle();
}

fn claimable(cluster: &Cluster, member: NodeId) -> Option<OfferId> {
    cluster.nodes[&member].consensus.claimable_offer()
}

/// Returns the ticks after which `member` reports a tie, if it does so within 3 s.
fn ticks_until_tie(cluster: &mut Cluster, member: NodeId) -> Option<usize> {
    (0..60).find(|_| {
        let has_tie = cluster.node(member).status().tie == Some(OFFER);
        cluster.run(usize::from(!has_tie));
        has_tie
    })
}

/// Leaves room in the log for a vote, but not for a large entry.
fn fill_disk(cluster: &mut Cluster, member: NodeId) {
    // The node reserves 16 KiB of this for terms and votes.
    let log_room_bytes = Some(24 << 10);
    cluster.node(member).set_disk(DiskUse { log_room_bytes, ..DiskUse::default() });
}

fn submit_large_write(cluster: &mut Cluster, at: NodeId) -> Ticket {
    let put = Op::Put { path: "/large".parse().unwrap(), data: vec![0; 50_000].into() };
    cluster.submit(at, plain(put.into()))
}

#[test]
fn an_offer_is_confirmed_once_and_healthy_voters_have_no_tie() {
    let (mut cluster, voters) = pair();
    let last_index = cluster.node(voters[0]).status().last_index;
    for voter in voters {
        assert_eq!(claimable(&cluster, voter), Some(OFFER));
        assert_eq!(ticks_until_tie(&mut cluster, voter), None);
        assert!(!cluster.node(voter).has_new_tie());
    }
    // A new leader adds only its empty entry.
    cluster.node(voters[0]).transfer_leader(voters[1]).unwrap();
    cluster.run(10);
    assert_eq!(cluster.node(voters[1]).status().last_index, last_index + 1);
}

#[test]
fn a_closed_connection_is_a_tie_at_once_and_silence_after_a_second() {
    // The survivor is the leader, and then the follower.
    for survivor in [0, 1] {
        let (mut cluster, voters) = pair();
        let (survivor, lost) = (voters[survivor], voters[1 - survivor]);
        cluster.node(survivor).disconnected(lost);
        assert!(cluster.node(survivor).has_new_tie());
        cluster.run(4);
        assert_eq!(cluster.node(survivor).status().tie, None, "the partner is back");

        cluster.kill(lost);
        let ticks = ticks_until_tie(&mut cluster, survivor).unwrap();
        // A partner counts as lost after two election timeouts of silence.
        assert!((18..=22).contains(&ticks), "{ticks}");
        cluster.run(10);
        // A tie is *new* for an election timeout, in which the node's `Member` hurries to claim the
        // offer.
        assert!(!cluster.node(survivor).has_new_tie(), "the owner hurries only at first");

        win(&mut cluster, survivor);
        assert_eq!(cluster.node(survivor).status().tie, None);
        assert_eq!(cluster.node(survivor).membership.voters(), [survivor].into());
        cluster.write(survivor, create("/alone")).unwrap();
    }
}

#[test]
fn a_win_of_another_offer_or_for_another_boot_is_not_used() {
    let (mut cluster, [leader, follower]) = pair();
    cluster.kill(follower);
    let node = cluster.node(leader);
    let boot_nonce = node.status().incarnation.boot.nonce;
    node.win_offer(OFFER, boot_nonce + 1);
    cluster.run(2);
    cluster.node(leader).win_offer(OfferId::MAX, boot_nonce);
    cluster.run(2);
    assert_eq!(cluster.node(leader).membership.voters().len(), 2);
}

#[test]
fn only_the_voter_with_room_has_a_tie_when_a_disk_is_full() {
    let (mut cluster, [leader, follower]) = pair();
    fill_disk(&mut cluster, follower);
    let ticket = submit_large_write(&mut cluster, leader);
    let ticks = ticks_until_tie(&mut cluster, leader).unwrap();
    // The commit counts as overdue after three election timeouts without a commit.
    assert!((29..=31).contains(&ticks), "{ticks}");
    assert_eq!(ticks_until_tie(&mut cluster, follower), None);
    win(&mut cluster, leader);
    assert!(cluster.reply(leader, ticket).is_ok());
}

#[test]
fn no_member_counts_on_a_leader_that_cannot_commit_until_there_is_room_again() {
    // The positions in `members` whose disks fill up: the leader's, or those of both followers.
    for full in [&[0][..], &[1, 2]] {
        let mut cluster = Cluster::elected(3);
        let leader = cluster.leader().unwrap();
        let mut members = [1, 2, 3].map(id);
        members.sort_by_key(|member| *member != leader);
        // A leader is *working* unless the member can tell that it cannot commit.
        let working =
            |cluster: &Cluster, at: usize| cluster.nodes[&members[at]].status().working_leader();
        cluster.run(40);
        assert_eq!([0, 1, 2].map(|at| working(&cluster, at)), [Some(leader); 3], "it is idle");

        for &at in full {
            fill_disk(&mut cluster, members[at]);
        }
        submit_large_write(&mut cluster, leader);
        cluster.run(35);
        for &at in full.iter().chain(&[0]) {
            assert_eq!(working(&cluster, at), None, "{full:?}");
            cluster.node(members[at]).set_disk(DiskUse::default());
        }
        cluster.run(25);
        assert_eq!([0, 1, 2].map(|at| working(&cluster, at)), [Some(leader); 3], "{full:?}");
    }
}

#[test]
fn a_restarted_partner_counts_only_after_a_win_or_once_the_offer_is_gone() {
    // The tie ends by a win (`None`), by the removal of the offer, or by a new offer.
    let ends = [None, Some(RecordedOffer::Missing), Some(RecordedOffer::Open(OfferId::MAX))];
    for (survivor, end) in ends.into_iter().flat_map(|end| [(0, end), (1, end)]) {
        let (mut cluster, voters) = pair();
        let (survivor, restarted) = (voters[survivor], voters[1 - survivor]);
        let commit = cluster.node(survivor).status().commit;
        cluster.restart(restarted);
        cluster.run(2);
        assert_eq!(cluster.node(survivor).status().tie, Some(OFFER));
        // Nothing commits while the record has the offer, open or won, or has not been read.
        for offer in [RecordedOffer::Open(OFFER), RecordedOffer::Won(OFFER), Default::default()] {
            record(&mut cluster, offer);
            assert_eq!(ticks_until_tie(&mut cluster, restarted), None);
            assert_eq!(cluster.node(survivor).status().commit, commit);
        }

        match end {
            Some(offer) => record(&mut cluster, offer),
            None => win(&mut cluster, survivor),
        }
        cluster.run(60);
        cluster.write(restarted, create("/back")).unwrap();
        cluster.run(1);
        assert_eq!(cluster.node(survivor).status().tie, None, "a tie would prevent a new offer");
    }
}

#[test]
fn the_loser_follows_a_winner_that_has_restarted() {
    let (mut cluster, [loser, winner]) = pair();
    cluster.lose = Box::new(|_| true);
    win(&mut cluster, winner);
    cluster.restart(winner);
    cluster.lose = Box::new(|_| false);
    cluster.run(60);
    assert_eq!(cluster.node(loser).status().role, Role::Learner);
}

#[test]
fn no_third_voter_is_proposed_to_a_partner_that_has_just_died_or_run_out_of_space() {
    for dies in [true, false] {
        let (mut cluster, [leader, follower]) = pair();
        cluster.join(3);
        cluster.change(leader, Request::AddLearner(id(3))).unwrap();
        cluster.run(20);
        assert_eq!(claimable(&cluster, leader), Some(OFFER), "a learner changes nothing");

        if dies {
            cluster.kill(follower);
        } else {
            fill_disk(&mut cluster, follower);
            submit_large_write(&mut cluster, leader);
            cluster.settle();
        }
        cluster.submit(leader, Request::Promote(id(3)));
        // A tie shows that the leader has held the promotion back, and can still claim the offer.
        assert!(ticks_until_tie(&mut cluster, leader).is_some(), "dies: {dies}");
    }
}

#[test]
fn a_new_offer_is_not_confirmed_to_a_partner_that_is_lost() {
    let (mut cluster, [leader, follower]) = pair();
    cluster.kill(follower);
    cluster.node(leader).disconnected(follower);
    record(&mut cluster, RecordedOffer::Open(OfferId::MAX));
    assert_eq!(claimable(&cluster, leader), Some(OFFER));
}

#[test]
fn the_first_voter_goes_on_if_the_second_never_acknowledges_its_promotion() {
    let (mut cluster, [leader, follower]) = pair();
    cluster.change(leader, Request::Demote(follower)).unwrap();
    assert_eq!(claimable(&cluster, leader), None);

    let is_append = |frame: &Frame| matches!(&frame.body, Body::Raft(m) if !m.entries.is_empty());
    cluster.lose = Box::new(is_append);
    cluster.change(leader, Request::Promote(follower)).unwrap();
    assert_eq!([leader, follower].map(|voter| claimable(&cluster, voter)), [Some(OFFER), None]);
    win(&mut cluster, leader);
    cluster.write(leader, create("/alone")).unwrap();
    assert_eq!(cluster.node(leader).membership.voters(), [leader].into());
}

/// The anchor's record has the latest known commit. `informed` lists the members that have read it.
#[test]
fn no_log_that_lacks_the_recorded_commit_leads_or_claims() {
    for (voters, informed) in [(1, &[1][..]), (2, &[1]), (2, &[2]), (3, &[1, 2])] {
        let mut cluster = Cluster::elected(voters);
        cluster.run(2);
        record(&mut cluster, RecordedOffer::Open(OFFER));
        let mut commit = cluster.node(id(1)).consensus.last_commit();
        // A recorded commit that is ahead of all logs shows that they have been rolled back.
        for is_ahead in [false, true] {
            commit.index += u64::from(is_ahead);
            // This makes all voters elect a leader, if they may.
            for member in 1..=voters {
                cluster.restart(id(member));
            }
            for &member in informed {
                let recorded = Recorded { offer: RecordedOffer::Missing, commit, is_marked: false };
                cluster.node(id(member)).set_recorded(recorded);
            }
            cluster.run(100);
            assert_eq!(cluster.leader().is_none(), is_ahead, "{informed:?} of {voters}");
            commit = cluster.node(id(1)).consensus.last_commit();
        }
    }

    let (mut cluster, [leader, _]) = pair();
    let commit = cluster.node(leader).consensus.last_commit();
    // A commit of a later term is ahead of the log whatever its index, so even a running leader
    // steps down and gives up the offer.
    let commit = Commit { term: commit.term + 1, index: 1 };
    cluster.node(leader).set_recorded(Recorded {
        offer: RecordedOffer::Open(OFFER),
        commit,
        is_marked: false,
    });
    cluster.run(1);
    assert_eq!((cluster.leader(), claimable(&cluster, leader)), (None, None));
}

#[test]
fn voters_that_hear_each_other_and_elect_no_leader_have_a_tie() {
    let (mut cluster, [_, follower]) = pair();
    // Only requests for pre-votes (kind 17) arrive.
    cluster.lose = Box::new(|frame| matches!(&frame.body, Body::Raft(raft) if raft.kind != 17));
    // The partner is not silent, so the tie comes from the overdue commit, after three election
    // timeouts.
    assert!(ticks_until_tie(&mut cluster, follower).is_some_and(|ticks| ticks > 30));
    win(&mut cluster, follower);
    assert_eq!(cluster.node(follower).status().working_leader(), Some(follower));
}
