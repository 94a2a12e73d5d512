//! Tests of membership changes, requested on any member (docs/design/membership.md).
//!
//! A voter counts as silent after an election timeout of 10 ticks, and as lagging once it lacks an
//! entry that is 30 ticks old. The longer runs let those times pass.

use std::{cell::Cell, rc::Rc};

use super::*;
use crate::core::wire::Body;

fn refused(why: MembershipError) -> Result<(), RequestError> {
    Err(RequestError::Membership(why))
}

/// Returns a cluster of three, its leader, and the two followers.
fn three() -> (Cluster, NodeId, [NodeId; 2]) {
    let cluster = Cluster::elected(3);
    let leader = cluster.leader().expect("elected");
    let others: Vec<NodeId> = (1..=3).map(id).filter(|&it| it != leader).collect();
    (cluster, leader, [others[0], others[1]])
}

#[test]
fn any_member_accepts_a_change_and_returns_the_same_refusal() {
    let (mut cluster, leader, [one, other]) = three();
    // Here and below, this lets the leader hear from all voters.
    cluster.run(3);
    cluster.join(4);
    assert_eq!(cluster.change(one, Request::AddLearner(id(4))), Ok(()));
    cluster.run(30);
    // The learner can also request its own promotion.
    assert_eq!(cluster.change(id(4), Request::Promote(id(4))), Ok(()));
    assert!(cluster.nodes[&leader].status().members[&id(4)].voter);
    // Member 5 is now a used id, and member 6 a learner that never starts.
    assert_eq!(cluster.change(other, Request::AddLearner(id(5))), Ok(()));
    assert_eq!(cluster.change(one, Request::Remove(id(5))), Ok(()));
    assert_eq!(cluster.change(one, Request::AddLearner(id(6))), Ok(()));
    for at in [leader, one, other, id(4)] {
        for (request, why) in [
            (Request::AddLearner(id(4)), MembershipError::AlreadyMember(id(4))),
            (Request::AddLearner(id(5)), MembershipError::IdReused(id(5))),
            (Request::Promote(id(4)), MembershipError::AlreadyMember(id(4))),
            (Request::Promote(id(9)), MembershipError::NotALearner(id(9))),
            (Request::Remove(id(9)), MembershipError::NotAMember(id(9))),
            (Request::Remove(leader), MembershipError::RemovesLeader),
        ] {
            assert_eq!(cluster.change(at, request), refused(why), "at {at}");
        }
        let behind = cluster.change(at, Request::Promote(id(6)));
        let is_behind = |error: &RequestError| {
            let member = id(6);
            matches!(error, RequestError::Membership(MembershipError::NotCaughtUp { node, behind })
                if *node == member && *behind > 0)
        };
        assert!(behind.as_ref().is_err_and(is_behind), "{behind:?} at {at}");
    }
    // Only one change may be under way at a time.
    let first = cluster.submit(one, Request::AddLearner(id(7)));
    let second = cluster.submit(one, Request::AddLearner(id(8)));
    cluster.run(3);
    assert_eq!(cluster.changed(one, first), Some(Ok(())));
    assert_eq!(cluster.changed(one, second), Some(refused(MembershipError::UnderWay)));
}

/// With one of three voters down, removing a healthy one would leave no quorum.
#[test]
fn no_change_takes_away_the_last_majority() {
    let (mut cluster, leader, [healthy, down]) = three();
    cluster.run(3);
    cluster.kill(down);
    cluster.run(25);
    let refusal = Err(RequestError::NoMajorityLeft { silent: [down].into() });
    for at in [leader, healthy] {
        assert_eq!(cluster.change(at, Request::Remove(healthy)), refusal, "asked of {at}");
    }
    cluster.write(leader, create("/it-goes-on")).expect("written");
    // Changes of learners do not affect the quorum.
    assert_eq!(cluster.change(healthy, Request::AddLearner(id(4))), Ok(()));
    assert_eq!(cluster.change(healthy, Request::Remove(id(4))), Ok(()));
    // Once the unreachable voter is removed, a quorum remains.
    assert_eq!(cluster.change(healthy, Request::Remove(down)), Ok(()));
    assert_eq!(cluster.change(leader, Request::Remove(healthy)), Ok(()));
    cluster.write(leader, create("/alone")).expect("written");
}

/// No write follows the last removal. If its commit were not saved, the restarted leader would wait
/// for the vote of a member that is gone.
#[test]
fn the_last_change_before_a_restart_still_holds_after_it() {
    let (mut cluster, leader, followers) = three();
    cluster.run(3);
    for follower in followers {
        assert_eq!(cluster.change(leader, Request::Remove(follower)), Ok(()));
        cluster.kill(follower);
    }
    cluster.restart(leader);
    cluster.run(60);
    assert_eq!(cluster.leader(), Some(leader));
}

#[test]
#[ignore = "slow"]
fn a_learner_that_keeps_up_is_promoted_at_any_tick() {
    let (mut cluster, leader, _) = three();
    cluster.run(3);
    for learner in 4..24 {
        cluster.join(learner);
        assert_eq!(cluster.change(leader, Request::AddLearner(id(learner))), Ok(()));
        // The run differs in length, so that the promotions fall on different phases of the
        // leader's timers.
        cluster.run(30 + learner as usize);
        assert_eq!(cluster.change(leader, Request::Promote(id(learner))), Ok(()));
        assert_eq!(cluster.change(leader, Request::Remove(id(learner))), Ok(()));
        cluster.kill(id(learner));
    }
}

/// The leader has heard from the stopped member recently, so it still appears to be alive. Each
/// case requests a change after which the quorum would need that member.
#[test]
fn a_member_that_has_just_stopped_is_no_majority() {
    let mut cluster = Cluster::elected(1);
    cluster.join(2);
    assert_eq!(cluster.change(id(1), Request::AddLearner(id(2))), Ok(()));
    let (three, leader, [healthy, down]) = three();
    for (mut cluster, leader, down, request) in [
        (cluster, id(1), id(2), Request::Promote(id(2))),
        (three, leader, down, Request::Remove(healthy)),
    ] {
        cluster.run(30);
        cluster.kill(down);
        let ticket = cluster.submit(leader, request);
        cluster.run(15);
        cluster.changed(leader, ticket).expect("answered").expect_err("refused");
        cluster.write(leader, create("/it-goes-on")).expect("written");
    }
}

/// A reachable voter that lags counts as unreachable.
#[test]
fn a_voter_that_lags_is_no_majority() {
    let (mut cluster, leader, [healthy, lags]) = three();
    cluster.run(3);
    cluster.lose = Box::new(move |frame| {
        frame.to == lags && matches!(&frame.body, Body::Raft(it) if !it.entries.is_empty())
    });
    cluster.write(leader, create("/it-lacks-this")).expect("written");
    cluster.run(35);
    let refusal = Err(RequestError::NoMajorityLeft { silent: [lags].into() });
    assert_eq!(cluster.change(leader, Request::Remove(healthy)), refusal);
    cluster.lose = Box::new(|_| false);
    cluster.run(25);
    assert_eq!(cluster.change(leader, Request::Remove(healthy)), Ok(()));
}

#[test]
fn an_operator_can_force_a_removal() {
    let (mut cluster, leader, [healthy, down]) = three();
    cluster.run(3);
    cluster.kill(down);
    cluster.run(25);
    // The remaining voters are the leader and the one that is down, so there is no quorum.
    assert_eq!(cluster.change(healthy, Request::ForceRemove(healthy)), Ok(()));
    cluster.kill(healthy);
    cluster.run(50);
    assert_eq!(cluster.leader(), None, "as it was told");
    let waiting = cluster.nodes[&leader].status().waiting;
    assert_eq!(waiting, Some(Waiting::Voters(vec![down])));
    cluster.start(down);
    cluster.elect();
}

/// The removed member knows no peer that it could contact, so it would wait forever. The leader
/// notifies it when someone requests to add its id again.
#[test]
fn a_joiner_that_was_removed_before_it_had_the_tree_is_notified() {
    let (mut cluster, leader, _) = three();
    cluster.run(3);
    cluster.join(4);
    cluster.lose = Box::new(|frame| frame.to == id(4));
    assert_eq!(cluster.change(leader, Request::AddLearner(id(4))), Ok(()));
    assert_eq!(cluster.change(leader, Request::Remove(id(4))), Ok(()));
    cluster.lose = Box::new(|_| false);
    cluster.run(100);
    assert_eq!(cluster.nodes[&id(4)].ended(), None, "nobody has told it yet");
    let again = cluster.change(leader, Request::AddLearner(id(4)));
    assert_eq!(again, refused(MembershipError::IdReused(id(4))));
    cluster.run(3);
    assert_eq!(cluster.nodes[&id(4)].ended(), Some(&Ended::Removed { id: id(4) }));
}

/// A learner never campaigns, so it cannot detect this through an election.
#[test]
fn a_learner_notices_that_its_leader_is_gone() {
    let (mut cluster, leader, others) = three();
    cluster.run(3);
    cluster.join(4);
    assert_eq!(cluster.change(leader, Request::AddLearner(id(4))), Ok(()));
    cluster.run(30);
    assert_eq!(cluster.nodes[&id(4)].status().leader, Some(leader));
    let all = [leader, others[0], others[1]];
    all.into_iter().for_each(|it| cluster.kill(it));
    cluster.run(30);
    assert_eq!(cluster.nodes[&id(4)].status().leader, None);
    all.into_iter().for_each(|it| cluster.start(it));
    cluster.elect();
    cluster.run(10);
    assert_eq!(cluster.nodes[&id(4)].status().leader, cluster.leader());
}

#[test]
fn a_member_that_asks_for_its_own_removal_is_answered() {
    for hears in [true, false] {
        let (mut cluster, leader, [leaves, _]) = three();
        cluster.run(3);
        let ticket = cluster.submit(leaves, Request::Remove(leaves));
        // Unless it `hears` the leader, the member never applies its removal, and learns of it only
        // because the others refuse its messages.
        cluster.lose = Box::new(move |frame| {
            frame.to == leaves && !hears && matches!(frame.body, Body::Raft(_))
        });
        cluster.run(100);
        assert_eq!(cluster.changed(leaves, ticket), Some(Ok(())), "hears: {hears}");
        let ended = Ended::Removed { id: leaves };
        assert!(hears || cluster.nodes[&leaves].ended() == Some(&ended));
        assert_eq!(cluster.nodes[&leader].status().members.len(), 2);
    }
}

#[test]
fn a_change_that_a_leader_had_received_is_resent_to_the_next_one() {
    let (mut cluster, leader, [one, _]) = three();
    cluster.run(3);
    cluster.lose = Box::new(|frame| matches!(frame.body, Body::ChangeAsk(_)));
    let ticket = cluster.submit(one, Request::AddLearner(id(4)));
    cluster.run(5);
    assert_eq!(cluster.changed(one, ticket), None);
    cluster.lose = Box::new(|_| false);
    cluster.kill(leader);
    cluster.elect();
    cluster.run(5);
    assert_eq!(cluster.changed(one, ticket), Some(Ok(())));
}

#[test]
fn an_unanswered_change_is_unknown_and_an_unsent_one_has_no_effect() {
    let (mut cluster, leader, [one, other]) = three();
    cluster.run(3);
    cluster.lose = Box::new(|frame| matches!(frame.body, Body::ChangeAsk(_)));
    let lost = cluster.submit(one, Request::AddLearner(id(4)));
    // The request times out after 200 ticks.
    cluster.run(210);
    let unknown = Err(RequestError::Unknown(Unknown::TimedOut));
    assert_eq!(cluster.changed(one, lost), Some(unknown));
    [leader, other].into_iter().for_each(|it| cluster.kill(it));
    // The member loses its leader, so it never sends the next request.
    cluster.run(50);
    let nobody = cluster.submit(one, Request::AddLearner(id(4)));
    cluster.run(210);
    assert_eq!(cluster.changed(one, nobody), Some(Err(RequestError::NoLeader)));
}

/// The network may duplicate any frame. A leader examines each request for a change once, and only
/// if it names the leader's own term.
#[test]
fn a_change_is_taken_once_and_in_its_term_alone() {
    let (mut cluster, leader, [one, _]) = three();
    cluster.run(3);
    cluster.keeps_sent_frames = true;
    assert_eq!(cluster.change(one, Request::AddLearner(id(4))), Ok(()));
    let is_ask = |bytes: &&Bytes| {
        let frame = Frame::decode(bytes, usize::MAX).expect("our own");
        matches!(frame.body, Body::ChangeAsk(_))
    };
    let asks: Vec<Bytes> = cluster.sent.iter().filter(is_ask).cloned().collect();
    assert_eq!(asks.len(), 1, "it is sent once");
    let refusals = Rc::new(Cell::new(0));
    let counted = Rc::clone(&refusals);
    cluster.lose = Box::new(move |frame| {
        counted.set(counted.get() + u32::from(matches!(frame.body, Body::ChangeRefused { .. })));
        false
    });
    cluster.node(leader).step(one, asks[0].clone()).expect("it is no mistake");
    cluster.run(3);
    // The leader would refuse the change if it examined it, because member 4 has been added.
    assert_eq!(refusals.get(), 0, "a repeated frame is not looked at");
    // Send the request with other terms, and finally with the current one. Each copy gets a new
    // number, so that it is no duplicate. `looks` is the number of copies examined so far.
    let mut frame = Frame::decode(&asks[0], usize::MAX).expect("our own");
    let term = cluster.nodes[&leader].status().term;
    for (term, looks) in [(term - 1, 0), (term + 1, 0), (u64::MAX, 0), (term, 1)] {
        let Body::ChangeAsk(ask) = &mut frame.body else { panic!("it is one") };
        (ask.term, ask.number) = (term, ask.number + 1);
        cluster.node(leader).step(one, frame.encode()).expect("it is no mistake");
        cluster.run(3);
        assert_eq!(refusals.get(), looks, "in term {term}");
    }
}

#[test]
fn a_malformed_change_is_refused() {
    let (mut cluster, leader, [one, _]) = three();
    cluster.run(3);
    cluster.keeps_sent_frames = true;
    assert_eq!(cluster.change(one, Request::AddLearner(id(4))), Ok(()));
    let frames = cluster.sent.iter().map(|it| Frame::decode(it, usize::MAX).expect("our own"));
    let mut frame = frames.filter(|it| matches!(it.body, Body::ChangeAsk(_))).last().expect("sent");
    // The context of a change, which identifies its request, must have 16 bytes.
    let short = MembershipChange::AddLearner(id(5)).encode(Bytes::from_static(b"short"));
    for (n, bytes) in [(1, Bytes::new()), (2, Bytes::from_static(b"rubbish")), (3, short)] {
        let Body::ChangeAsk(ask) = &mut frame.body else { panic!("it is one") };
        (ask.change, ask.number) = (bytes, ask.number + 1);
        let refused = cluster.node(leader).step(one, frame.encode());
        assert!(matches!(refused, Err(StepError::Message { .. })), "{n}: {refused:?}");
    }
}

/// In a cluster of two, a leader steps down as soon as its own removal commits. The other member
/// must learn of that commit from it before it can lead alone.
#[test]
fn a_removed_leader_informs_the_last_member() {
    let mut cluster = Cluster::elected(2);
    let stays = cluster.leader().expect("elected");
    let goes = if stays == id(1) { id(2) } else { id(1) };
    // The responses of `goes` will be lost, so the change is on both disks, but neither member
    // knows that it is committed.
    let raft = |frame: &Frame, kinds: &[u32], from: NodeId| match &frame.body {
        Body::Raft(message) => frame.from == from && kinds.contains(&message.kind),
        _ => false,
    };
    // These are message types of raft-rs. `answer` is the response to an append.
    let [append, answer, vote, heartbeat, pre_vote] = [3, 4, 5, 8, 17];
    cluster.lose = Box::new(move |it| raft(it, &[answer], goes));
    cluster.submit(stays, Request::Remove(goes));
    cluster.run(2);
    // `goes` must win the next election, so no append, heartbeat or vote request of `stays`
    // arrives. It then commits its own removal, but its messages with that commit index are lost.
    let index = cluster.nodes[&goes].status().last_index;
    cluster.lose = Box::new(move |frame| {
        let late = matches!(&frame.body, Body::Raft(it) if it.commit >= index);
        raft(frame, &[append, heartbeat], goes) && late
            || raft(frame, &[append, heartbeat, vote, pre_vote], stays)
    });
    // Returns whether `node` has applied the removal.
    let knows = |it: &Cluster, node| !it.nodes[&node].status().members.contains_key(&goes);
    for _ in 0..400 {
        cluster.run(1);
        if knows(&cluster, goes) {
            break;
        }
    }
    assert!(knows(&cluster, goes) && !knows(&cluster, stays));
    cluster.lose = Box::new(|_| false);
    cluster.run(100);
    assert!(knows(&cluster, stays) && cluster.nodes[&stays].is_leader());
}

#[test]
fn a_lost_refusal_is_repeated() {
    let (mut cluster, leader, [follower, _]) = three();
    cluster.run(3);
    let ticket = cluster.submit(follower, Request::Promote(id(9)));
    let is_lost = Rc::new(Cell::new(false));
    let flag = Rc::clone(&is_lost);
    cluster.lose = Box::new(move |frame| {
        frame.from == leader
            && matches!(frame.body, Body::ChangeRefused { .. })
            && !flag.replace(true)
    });
    cluster.run(25);
    assert!(is_lost.get());
    assert_eq!(
        cluster.changed(follower, ticket),
        Some(refused(MembershipError::NotALearner(id(9))))
    );
}

#[test]
fn a_voter_counts_as_a_member_only_after_it_has_acknowledged_a_new_entry() {
    let (mut cluster, leader, [follower, voter]) = three();
    cluster.run(3);
    for at in [leader, follower] {
        let result = cluster.change(at, Request::Promote(voter));
        assert_eq!(result, refused(MembershipError::AlreadyMember(voter)));
    }
    // The leader has heard from it in this very tick.
    cluster.kill(voter);
    for at in [leader, follower] {
        let ticket = cluster.submit(at, Request::Promote(voter));
        cluster.run(50);
        let result = cluster.changed(at, ticket).expect("answered");
        assert_eq!(
            result,
            refused(MembershipError::NotCaughtUp { node: voter, behind: behind(&result) })
        );
    }
}

fn behind(result: &Result<(), RequestError>) -> u64 {
    match result {
        Err(RequestError::Membership(MembershipError::NotCaughtUp { behind, .. })) => *behind,
        _ => 0,
    }
}
