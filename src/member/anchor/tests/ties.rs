//! The record's part in a tie-break (docs/design/anchor.md, "Tie-breaks").

use super::*;
use crate::{
    core::{
        consensus::{Commit, OfferId},
        node::RecordedOffer,
    },
    member::anchor::record::Offer,
};

const ID: OfferId = OfferId::new(7).unwrap();
const OPEN: Offer = Offer { id: ID, winner: None };
/// An offer that this instance has won, whose boot nonce is 0.
const WON: Offer = Offer { id: ID, winner: Some(0) };
/// An offer that the partner has won.
const LOST: Offer = Offer { id: ID, winner: Some(5) };
/// The step that tells the node of its win.
const BREAK_TIE: Option<Step> = Some(Step::BreakTie { offer: ID, boot_nonce: 0 });

impl Instance {
    /// Returns voter 1, whose record has `offer` and is up to date.
    fn with_offer(leader: Option<u64>, offer: Option<Offer>) -> Self {
        let mut voter = Self::voter_with_leader(leader);
        voter.record().offer = offer;
        voter.record().members = voter.member().addresses.clone();
        voter
    }

    /// Returns voter 1 in a tie, after its node has confirmed the offer `ID`.
    fn in_tie(offer: Option<Offer>) -> Self {
        let mut voter = Self::with_offer(None, offer);
        voter.member().status.tie = Some(ID);
        voter.member().status.confirmed_offer = Some(ID);
        voter
    }
}

#[test]
fn only_a_leader_that_commits_under_the_new_rules_replaces_a_missing_or_spent_offer() {
    let unchanged: fn(&mut Status) = |_| {};
    for offer in [None, Some(OPEN), Some(LOST)] {
        // Only the first case may offer. In the others, the voter follows or cannot commit.
        for (change, may_offer) in [
            (unchanged, true),
            (|status| status.leader = NodeId::new(2), false),
            (|status| status.is_commit_overdue = true, false),
        ] {
            let mut voter = Instance::with_offer(Some(1), offer);
            change(&mut voter.member().status);
            voter.run(12);
            let now = voter.record().offer;
            if may_offer && offer != Some(OPEN) {
                assert!(now.is_some_and(|new| new.id != ID && new.winner.is_none()), "{now:?}");
            } else {
                assert_eq!(now, offer);
            }
        }
    }
}

#[test]
fn a_leader_leaves_a_win_alone_that_its_partner_may_still_use() {
    let mut bound = Instance::with_offer(Some(1), Some(LOST));
    bound.member().status.confirmed_offer = Some(ID);
    // This leader was deposed before the offer was confirmed, and does not know that yet.
    let mut outdated = Instance::with_offer(Some(1), Some(LOST));
    outdated.record().commit.term = 1;
    for mut leader in [bound, outdated] {
        assert_eq!(leader.run(12), None);
        assert_eq!(leader.record().offer, Some(LOST));
    }
}

#[test]
fn a_follower_reads_the_record_at_once_if_it_has_not_seen_the_confirmed_offer() {
    for (offer, reads) in [(None, 2), (Some(OPEN), 1)] {
        let mut follower = Instance::with_offer(Some(2), offer);
        follower.run(1);
        follower.member().status.confirmed_offer = Some(ID);
        follower.run(2);
        assert_eq!(follower.reads, reads);
    }
}

#[test]
fn a_claim_raises_the_floor_to_the_commit_of_the_claimant() {
    let mut voter = Instance::in_tie(Some(OPEN));
    (voter.member().status.commit_term, voter.member().status.commit) = (2, 9);
    assert_eq!(voter.run(1), BREAK_TIE);
    assert_eq!(voter.record().commit, Commit { term: 2, index: 9 });
}

#[test]
fn a_leader_demotes_a_partner_that_keeps_up_beside_an_unused_win() {
    let partner = NodeId::new(2).unwrap();
    for (offer, is_synced, demotes) in
        [(LOST, true, true), (LOST, false, false), (OPEN, true, false)]
    {
        let mut leader = Instance::with_offer(Some(1), Some(offer));
        leader.member().status.confirmed_offer = Some(ID);
        leader.run(1);
        let mut status = leader.member().status.clone();
        status.members.insert(partner, MemberEntry::new(true, None));
        status.synced.extend(is_synced.then_some(partner));
        assert_eq!(leader.protocol.partner_beside_unused_win(&status), demotes.then_some(partner));
        for in_trouble in [
            Status { is_commit_overdue: true, ..status.clone() },
            Status { tie: Some(ID), ..status },
        ] {
            assert_eq!(leader.protocol.partner_beside_unused_win(&in_trouble), None);
        }
    }
}

#[test]
fn a_deleted_record_is_written_again_without_an_offer_and_gets_a_new_one_soon() {
    let mut leader = Instance::with_offer(Some(1), Some(OPEN));
    leader.run(1);
    leader.record = None;
    while leader.record.is_none() {
        leader.turn();
    }
    assert_eq!(leader.record().offer, None);
    leader.run(2);
    assert!(leader.record().offer.is_some_and(|offer| offer.id != ID));
}

#[test]
fn a_claim_needs_the_confirmed_offer_in_a_running_record_without_another_winner() {
    let other = Offer { id: OfferId::MAX, winner: None };
    let rescuing = State::Rescuing { allows_empty: false };
    for (offer, state, step) in [
        (Some(OPEN), State::Running, BREAK_TIE),
        (Some(WON), State::Running, BREAK_TIE),
        (Some(LOST), State::Running, None),
        (Some(other), State::Running, None),
        (None, State::Running, None),
        (Some(OPEN), rescuing, None),
        (Some(WON), rescuing, None),
    ] {
        let mut voter = Instance::in_tie(offer);
        voter.record().state = state;
        // `None` is the endless wait, which keeps the voter from founding a cluster in place of a
        // marked record.
        voter.record().wait = None;
        assert_eq!(voter.run(3), step, "{offer:?} in {state:?}");
        assert_eq!(voter.record().offer, if step.is_some() { Some(WON) } else { offer });
        assert_eq!(voter.record().renewal != 0, step.is_some(), "a claim is a renewal");
        // The node never acts on its win here. The voter must not write again, because each renewal
        // would hold off a recovery.
        assert_eq!((voter.run(20), voter.writes), (None, usize::from(step.is_some())));
    }
}

/// A read may be stale, so only the voter's own write shows that no mark has followed its claim.
#[test]
fn a_read_does_not_prove_a_win() {
    let mut voter = Instance::in_tie(Some(WON));
    voter.fails_writes = true;
    assert_eq!(voter.run(10), None);
    voter.assert_waits_for("the anchor, which cannot be used");
    assert!(voter.warning.take().unwrap().contains("cannot go on without the other voter"));
    // While the anchor fails, the voter reads only about once per second.
    assert!(voter.reads <= 12, "{} reads", voter.reads);
}

#[test]
fn a_tie_is_claimed_at_once_unless_the_voter_leaves_or_its_disk_is_nearly_full() {
    let fit: fn(&mut Instance) = |_| {};
    // The voter is unfit if it leaves, if its shutdown has begun (the second argument of
    // `set_wall`), or if its disk is full.
    for (change, waits) in [
        (fit, false),
        (|voter| voter.protocol.leave(Patience::DEFAULT, voter.now), true),
        (|voter| voter.protocol.activity().set_wall(voter.now, Some(voter.now)), true),
        (|voter| voter.member().status.disk.is_full = true, true),
    ] {
        let mut voter = Instance::with_offer(Some(2), Some(OPEN));
        voter.run(2);
        change(&mut voter);
        voter.member().status.confirmed_offer = Some(ID);
        voter.member().status.tie = Some(ID);
        let since = voter.now;
        assert_eq!((0..30).find_map(|_| voter.turn()), BREAK_TIE);
        let waited = (voter.now - since).as_millis();
        // An unfit voter gives its partner a head start of 500 ms. The rest is for turns and calls.
        let expected = if waits { 600..=1000 } else { 0..=400 };
        assert!(expected.contains(&waited), "{waited} ms");
    }
}

#[test]
fn a_voter_that_leaves_gives_its_partner_time_to_repeat_a_claim_at_a_slow_anchor() {
    let mut voter = Instance::with_offer(Some(2), Some(OPEN));
    voter.call_time = Duration::from_secs(1);
    voter.run(3);
    voter.protocol.leave(Patience::DEFAULT, voter.now);
    voter.member().status.confirmed_offer = Some(ID);
    voter.member().status.tie = Some(ID);
    // The partner reads, claims in vain, reads again, and claims. Each turn here makes one call.
    for call in 1..=4 {
        voter.turn();
        assert_eq!(voter.record().offer, Some(OPEN), "after {call} calls");
    }
    assert_eq!((0..3).find_map(|_| voter.turn()), BREAK_TIE);
}

#[test]
fn ties_can_be_broken_only_with_an_open_offer_and_a_working_anchor() {
    for (offer, expected) in [
        (None, RecordedOffer::Missing),
        (Some(OPEN), RecordedOffer::Open(ID)),
        (Some(LOST), RecordedOffer::Won(ID)),
    ] {
        let mut voter = Instance::with_offer(Some(2), offer);
        let status = voter.member().status.clone();
        assert_eq!(voter.protocol.recorded(OLD).offer, RecordedOffer::Unknown);
        voter.run(1);
        assert_eq!(voter.protocol.recorded(OLD).offer, expected);
        assert_eq!(voter.protocol.can_break_ties(&status), offer == Some(OPEN));
        voter.fails_reads = true;
        // The next read is due within 5 s.
        voter.run(6);
        assert!(!voter.protocol.can_break_ties(&status));
    }
}

#[test]
fn the_recorded_commit_never_falls_and_outlasts_a_deletion() {
    let mut voter = Instance::with_offer(Some(2), Some(OPEN));
    voter.member().status.commit_term = 2;
    voter.member().status.commit = 9;
    voter.run(6);
    assert_eq!(voter.record().commit, Commit { term: 2, index: 9 });

    // Another member records a later commit, and the record is then deleted.
    let later = Commit { term: 3, index: 5 };
    voter.record().commit = later;
    voter.run(6);
    voter.record = None;
    voter.run(6);
    assert_eq!((voter.record().commit, voter.protocol.recorded(OLD).commit), (later, later));
    assert_eq!(voter.protocol.recorded(OTHER).commit, Commit::default());
}

#[test]
fn a_voter_that_stays_without_a_leader_says_why_it_does_not_go_on() {
    // A commit of term 1 in the record is ahead of the voter's empty log.
    for (has_tie, term, expected) in
        [(false, 0, None), (true, 0, Some("does not let")), (true, 1, Some("lacks writes"))]
    {
        let mut voter = Instance::with_offer(None, Some(LOST));
        voter.member().is_isolated = true;
        voter.member().status.tie = has_tie.then_some(ID);
        voter.record().commit.term = term;
        voter.run(1);
        assert_eq!(voter.warning.is_some(), expected.is_some());
        assert!(voter.warning.unwrap_or_default().contains(expected.unwrap_or_default()));
    }
}

#[test]
fn a_win_is_passed_on_again_if_the_tie_returns() {
    let mut voter = Instance::in_tie(Some(OPEN));
    assert_eq!(voter.run(1), BREAK_TIE);
    voter.member().status.tie = None;
    voter.run(1);
    voter.member().status.tie = Some(ID);
    assert_eq!(voter.run(1), BREAK_TIE);
}

/// A closed record would make the loser delete its tree, which may be the only other copy.
#[test]
fn a_winner_keeps_the_losers_address_and_stays_idle_unless_another_member_has_caught_up() {
    let partner = NodeId::new(2).unwrap();
    for has_caught_up in [false, true] {
        // `synced` has the peers that keep up with the leader. The partner still counts as synced
        // for a moment after its connection has closed, which must not count as catching up.
        let mut winner = Instance::in_tie(Some(OPEN));
        winner.record().members.push("loser:1".to_owned());
        winner.member().status.synced = [partner].into();
        assert_eq!(winner.run(1), BREAK_TIE);
        // The winner elects itself in the next term.
        let status = &mut winner.member().status;
        (status.term, status.leader, status.tie) = (1, Some(status.id), None);
        status.confirmed_offer = None;
        status.synced.retain(|_| has_caught_up);
        winner.run(6);
        assert_eq!(winner.record().members.len(), if has_caught_up { 1 } else { 2 });
        let writes = winner.writes;
        winner.run(5);
        assert_eq!(winner.writes, writes + 1, "the address causes no further renewal");

        winner.member().is_last_voter = true;
        winner.protocol.leave(Patience::DEFAULT, winner.now);
        assert_eq!(winner.turn(), Some(Step::Suspend));
        winner.protocol.set_suspended(Duration::ZERO);
        winner.fails_writes = true;
        // Without the line `idle`, the winner's stop would cost the next cluster a recovery.
        assert_eq!(winner.run(22), has_caught_up.then_some(Step::Retire));
        winner.fails_writes = false;
        assert_eq!(winner.run(2), Some(if has_caught_up { Step::Retire } else { Step::Stop }));
        assert_eq!(winner.protocol.is_closing(), has_caught_up);
        assert_eq!(winner.record().idle.is_some(), !has_caught_up);
    }
}

#[test]
fn a_winner_without_its_anchor_does_not_stay_for_a_successor_that_it_cannot_admit() {
    let mut winner = Instance::in_tie(Some(OPEN));
    assert_eq!(winner.run(1), BREAK_TIE);
    let member = winner.member();
    (member.status.term, member.status.leader, member.status.tie) = (1, NodeId::new(1), None);
    (member.is_last_voter, member.successor) = (true, Successor::Waiting);
    winner.fails_reads = true;
    winner.run(6);
    winner.protocol.leave(Patience::DEFAULT, winner.now);
    assert_eq!(winner.run(29), None);
    assert!(winner.protocol.is_awaited(winner.now));
    // The last quarter of the patience is left for the write.
    assert_eq!(winner.run(12), None);
    assert!(!winner.protocol.is_awaited(winner.now));
}
