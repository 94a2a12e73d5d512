//! The cases of a tie-break that need an exact order of messages (docs/design/anchor.md, "Rules of
//! a tie-break"). `sim::anchored::ties` has a model with random ones.

use super::*;

const OFFER: OfferId = OfferId::new(7).unwrap();

/// Returns the voters 1 and 2, which have confirmed the offer, and the learner 3. Member 1 leads.
fn pair() -> Cluster {
    let mut cluster = Cluster::new(&[1, 2], &[3]);
    cluster.elect(1);
    cluster.node(1).set_open_offer(Some(OFFER));
    cluster.node(1).confirm_offer(Process { member: id(2), boot_nonce: 2 });
    cluster.settle();
    cluster
}

#[test]
fn an_unapplied_entry_prevents_a_claim_only_if_it_can_free_the_partner() {
    use MembershipChange::*;
    // `may_claim` is for the members 1 and 2. An entry *frees* the partner if it gives it a quorum
    // without this member, as a promotion does for both, and the end of member 2's vote for
    // member 1.
    for (change, may_claim) in [
        (AddLearner(id(4)), [true, true]),
        (Remove(id(3)), [true, true]),
        (Promote(id(3)), [false, false]),
        (Demote(id(2)), [true, false]),
        (Remove(id(2)), [true, false]),
    ] {
        let mut cluster = pair();
        // The responses of member 2 are lost, so both have the entry and neither can apply it.
        cluster.cut.insert((2, 1));
        cluster.change(1, change);
        let claims = [1, 2].map(|node| cluster.node(node).claimable_offer() == Some(OFFER));
        assert_eq!(claims, may_claim, "{change:?}");

        // The claim may have been sent before the entry arrived.
        cluster.node(2).set_won_offer(OFFER);
        assert_eq!(cluster.node(2).break_tie().is_some(), may_claim[1], "{change:?}");
    }
}

#[test]
fn an_unapplied_confirmation_prevents_a_claim_and_delays_changes() {
    let mut cluster = pair();
    cluster.cut.insert((2, 1));
    // The leader proposes to confirm a newer offer, which cannot be committed.
    cluster.node(1).set_open_offer(Some(OfferId::MAX));
    cluster.node(1).confirm_offer(Process { member: id(2), boot_nonce: 2 });
    cluster.settle();
    assert_eq!([1, 2].map(|node| cluster.node(node).claimable_offer()), [None, None]);
    let change = MembershipChange::AddLearner(id(4));
    assert_eq!(cluster.node(1).check_change(change), Err(ChangeError::TieBreak));
}

#[test]
fn a_winner_waits_for_its_writes_and_demotes_its_partner_first() {
    let mut cluster = pair();
    cluster.isolate(1);
    let winner = cluster.node(1);
    winner.propose(Bytes::from("in flight")).unwrap();
    winner.set_won_offer(OFFER);
    // The winner steps down, and can be elected only once its entry is durable.
    assert_eq!((winner.break_tie(), winner.role()), (None, RaftRole::Follower));
    flush(winner);

    assert_eq!((winner.break_tie(), winner.role()), (Some(id(2)), RaftRole::Leader));
    assert_eq!(winner.break_tie(), None, "a win is used once");
    let change = MembershipChange::Promote(id(3));
    assert_eq!(winner.check_change(change), Err(ChangeError::TieBreak));
    flush(winner);
    assert_eq!((winner.voters(), winner.learners()), (vec![id(1)], vec![id(2), id(3)]));
}

#[test]
fn a_winner_that_is_deposed_before_the_demotion_needs_its_partner_or_its_win_again() {
    let mut cluster = pair();
    let winner = cluster.node(2);
    winner.set_won_offer(OFFER);
    assert_eq!(winner.break_tie(), Some(id(1)));
    let later_term = winner.term() + 1;
    // Any message of a later term deposes a leader.
    winner.step(id(1), message(HEARTBEAT_RESPONSE, later_term)).unwrap();
    flush(winner);

    // An ordinary campaign needs the partner's vote again. Only `break_tie`, which checks the log,
    // may do without it.
    winner.campaign().unwrap();
    assert_eq!(winner.role(), RaftRole::PreCandidate, "it has elected itself without a check");
    flush(winner);
    assert_eq!(winner.break_tie(), Some(id(1)));
}

#[test]
fn a_member_that_may_not_vote_claims_nothing() {
    let mut cluster = pair();
    // The write of this entry also stores that the confirmation is committed.
    cluster.propose(1, "saves the commit index");
    for may_vote in [true, false] {
        // Unlike a real restart, this one keeps the boot nonce.
        cluster.restart(2, may_vote);
        cluster.drain(2);
        assert_eq!(cluster.node(2).claimable_offer().is_some(), may_vote);
    }
}

/// Member 1 commits alone after two demotions. Member 3 has both entries, but a crash has kept it
/// from saving that the first is committed. It must not be elected with the vote of member 2.
#[test]
fn a_member_that_has_lost_its_commit_index_does_not_campaign_with_voters_of_two_changes_ago() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[]);
    cluster.elect(1);
    let hard_state = cluster.members[&3].disk.hard_state;
    cluster.change(1, MembershipChange::Demote(id(3)));
    cluster.node(1).propose_change(MembershipChange::Demote(id(2)), Bytes::new()).unwrap();
    cluster.drain(1);
    // Deliver messages until member 1 has applied both demotions, and then cut it off.
    while let Some((from, to, message)) = cluster.network.pop_front() {
        cluster.deliver(from, to, message);
        if cluster.node(1).voters() == [id(1)] {
            cluster.isolate(1);
        }
    }
    cluster.members.get_mut(&3).unwrap().disk.hard_state = hard_state;
    cluster.restart(3, true);

    // These are six election timeouts, which is time for several campaigns.
    cluster.tick_all(60);
    // A campaign that passed the pre-vote would have raised the terms.
    assert_eq!([2, 3].map(|node| cluster.node(node).term()), [cluster.node(1).term(); 2]);
}

#[test]
fn a_confirmation_outlasts_a_change_of_the_learners_but_not_of_the_voters() {
    let mut cluster = pair();
    cluster.change(1, MembershipChange::AddLearner(id(4)));
    assert_eq!([1, 2].map(|node| cluster.node(node).claimable_offer()), [Some(OFFER); 2]);
    cluster.change(1, MembershipChange::Promote(id(3)));
    cluster.change(1, MembershipChange::Demote(id(3)));
    assert_eq!([1, 2].map(|node| cluster.node(node).claimable_offer()), [None; 2]);
}

#[test]
fn a_member_that_cannot_claim_does_not_ignore_its_restarted_partner() {
    let mut cluster = pair();
    // Another boot nonce may belong to a copy of the partner's store. Member 2 must not form a
    // quorum with that process as long as it can win the offer instead.
    let restarted = Process { member: id(1), boot_nonce: 99 };
    let request = message(PRE_VOTE, 3);
    assert!(cluster.node(2).must_ignore(restarted, &request));
    // The unapplied promotion keeps member 2 from claiming, so it needs its partner after all.
    cluster.cut.insert((2, 1));
    cluster.change(1, MembershipChange::Promote(id(3)));
    assert!(!cluster.node(2).must_ignore(restarted, &request), "neither voter could go on");
}
