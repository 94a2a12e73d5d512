//! The timing of elections and leadership transfers (docs/design/elections.md).

use super::*;

/// Returns the randomized timeout of `node` in its current term and role.
fn timeout_of(node: &Consensus) -> u32 {
    let Options { seed, id, election_ticks, .. } = node.options;
    let role = node.raw.raft.state as u64;
    timeout::timeout_ticks(seed, id.as_u64(), node.term(), role, election_ticks)
}

fn tick(node: &mut Consensus, ticks: u32) {
    for _ in 0..ticks {
        node.tick();
        flush(node);
    }
}

/// Ticks `node` until its role changes, and returns the number of ticks.
fn ticks_in_role(node: &mut Consensus) -> u32 {
    let role = node.role();
    for ticks in 1..1_000 {
        tick(node, 1);
        if node.role() != role {
            return ticks;
        }
    }
    panic!("{node:?} keeps its role");
}

/// Steps a message of the member `from`, and flushes the node.
fn receive(node: &mut Consensus, from: u64, message: RaftMessage) {
    node.step(id(from), message).unwrap();
    flush(node);
}

/// Makes `node` a candidate in the next term, with the pre-votes of members 2 and 3.
fn win_pre_vote(node: &mut Consensus) {
    let term = node.term() + 1;
    node.campaign().unwrap();
    for from in [2, 3] {
        if node.role() == RaftRole::PreCandidate {
            receive(node, from, message(PRE_VOTE_RESPONSE, term));
        }
    }
    assert_eq!((node.role(), node.term()), (RaftRole::Candidate, term));
}

/// Lets a candidacy in the next term time out. Returns the ticks that backoff has added to it.
fn backoff_of_next_candidacy(node: &mut Consensus) -> u32 {
    win_pre_vote(node);
    // Every candidate gets half an election timeout more.
    let usual = timeout_of(node) + 5;
    ticks_in_role(node) - usual
}

#[test]
fn a_candidate_and_a_new_leader_get_half_an_election_timeout_more() {
    let mut node = follower();
    for _ in 0..10 {
        win_pre_vote(&mut node);
        let timeout = timeout_of(&node);
        assert_eq!(ticks_in_role(&mut node), timeout + 5);
    }
    let mut node = candidate();
    receive(&mut node, 2, message(VOTE_RESPONSE, 3));
    assert_eq!(node.role(), RaftRole::Leader);
    // The first check for a quorum comes after the election timeout of 10 ticks, and 5 more.
    assert_eq!(ticks_in_role(&mut node), 15, "no follower responds");
}

#[test]
fn only_a_vote_for_an_abandoned_and_undecided_election_causes_backoff() {
    let vote = |term| message(VOTE_RESPONSE, term);
    // Each case has a message that arrives after the candidacy of term 3 has timed out, and the
    // ticks that it adds to the next one. The first step of the backoff is two election timeouts.
    for (late, backoff) in [
        (vote(3), 20),
        (RaftMessage { reject: true, ..vote(3) }, 0),
        (message(HEARTBEAT_RESPONSE, 3), 0),
        // Member 2 has led in term 2, and this node has not campaigned in term 4.
        (vote(2), 0),
        (vote(4), 0),
    ] {
        let mut node = candidate();
        ticks_in_role(&mut node);
        receive(&mut node, 2, late.clone());
        assert_eq!(backoff_of_next_candidacy(&mut node), backoff, "{late:?}");
    }

    let mut node = candidate();
    ticks_in_role(&mut node);
    win_pre_vote(&mut node);
    receive(&mut node, 2, vote(3));
    assert_eq!(backoff_of_next_candidacy(&mut node), 20, "it arrived during the next candidacy");
    receive(&mut node, 3, heartbeat(5, 4));
    assert_eq!(backoff_of_next_candidacy(&mut node), 0, "a leader was known meanwhile");

    let mut node = Consensus::open(options(1), founding(&[1, 2, 3, 4, 5], &[])).unwrap();
    win_pre_vote(&mut node);
    receive(&mut node, 2, vote(2));
    assert_eq!(backoff_of_next_candidacy(&mut node), 0, "it arrived in time, but was no quorum");
}

/// Returns voter 2 of three, which knows no leader. Member 4 is a learner.
fn leaderless() -> Consensus {
    Consensus::open(options(2), founding(&[1, 2, 3], &[4])).unwrap()
}

/// Lets `from` request a pre-vote one tick before `node` would campaign. Returns whether that has
/// restarted the election timer, which must be at zero before.
fn gives_way(node: &mut Consensus, from: u64) -> bool {
    tick(node, timeout_of(node) - 1);
    receive(node, from, vote_request(PRE_VOTE, node.term() + 1, 1, 1));
    node.raw.raft.election_elapsed == 0
}

#[test]
fn a_voter_gives_way_once_to_each_other_voter_in_an_election() {
    assert!(!gives_way(&mut leaderless(), 4), "a learner cannot win");

    let mut node = leaderless();
    assert!(gives_way(&mut node, 3));
    assert!(gives_way(&mut node, 1));
    assert!(!gives_way(&mut node, 3));
    // The last request has not restarted the timer, so the node campaigns at the next tick.
    assert_eq!(ticks_in_role(&mut node), 1);

    receive(&mut node, 1, vote_request(VOTE, 2, 1, 1));
    assert!(gives_way(&mut node, 3), "the term has changed");
    let timeout = timeout_of(&node);
    assert_eq!(ticks_in_role(&mut node), timeout);
}

#[test]
fn of_two_crossing_pre_votes_the_longer_log_and_then_the_lower_id_wins() {
    // The node is member 2, and its log ends at 1. It becomes a follower if it gives up its own
    // pre-vote for that of `from`.
    for (from, last_index, role) in
        [(1, 1, RaftRole::Follower), (3, 1, RaftRole::PreCandidate), (3, 2, RaftRole::Follower)]
    {
        let mut node = leaderless();
        node.campaign().unwrap();
        receive(&mut node, from, vote_request(PRE_VOTE, 2, last_index, 1));
        assert_eq!(node.role(), role, "member {from}, whose log ends at {last_index}");
    }
}

#[test]
fn a_pre_vote_after_the_leaders_connection_has_closed_is_answered_once() {
    // `suspect` reports that the connection of the leader, member 4, has closed. The other voters
    // then campaign in the order of their ids. Member 3 is the last, so it does not campaign yet.
    let mut node = Consensus::open(options(3), founding(&[1, 2, 3, 4], &[])).unwrap();
    receive(&mut node, 4, append(2, (1, 1), 1, entries(2, 2, 2)));
    node.suspect(id(4));
    // A request that arrives just before a suspicion is kept, and answered when the suspicion
    // begins. This one is answered at once, so it must not be kept as well.
    node.step(id(1), vote_request(PRE_VOTE, 3, 1, 1)).unwrap();
    let sent = node.drain().unwrap().messages;
    assert_eq!(sent.len(), 1, "{sent:?}");
    assert_eq!(node.drain(), None);
}

#[test]
fn a_follower_counts_missed_ticks_only_if_its_leader_is_silent_until_the_next_late_tick() {
    // Each case has whether the first gap was a pause of the process, whether a heartbeat follows
    // it, the ticks that are missed before the next tick, and the resulting role. The first gap of
    // 20 ticks is longer than any randomized timeout.
    for (is_pause, hears_leader, missed_next, role) in [
        (false, false, 1, RaftRole::PreCandidate),
        (true, false, 1, RaftRole::Follower),
        (false, true, 1, RaftRole::Follower),
        (false, false, 0, RaftRole::Follower),
    ] {
        let mut node = follower();
        node.missed_ticks(20, is_pause);
        tick(&mut node, 1);
        assert_eq!(node.role(), RaftRole::Follower);
        if hears_leader {
            receive(&mut node, 2, heartbeat(2, 4));
        }
        node.missed_ticks(missed_next, false);
        tick(&mut node, 1);
        assert_eq!(node.role(), role, "{is_pause}, {hears_leader}, {missed_next}");
    }
}

#[test]
fn a_leader_that_has_missed_a_heartbeat_sends_it_at_once() {
    // The heartbeat interval is two ticks, and there are two followers.
    for (missed, heartbeats) in [(0, 0), (1, 2)] {
        let mut node = leader();
        node.missed_ticks(missed, false);
        node.tick();
        let (sent, _) = flush(&mut node);
        assert_eq!(sent.iter().filter(|(_, sent)| sent.kind == HEARTBEAT).count(), heartbeats);
    }
}

#[test]
fn a_transfer_gets_twice_the_lag_of_its_target_however_often_it_is_requested() {
    // A transfer gets an election timeout and twice the lag, of which at most 20 ticks count.
    for (lag_ticks, expected) in [(0, 10), (4, 18), (25, 50)] {
        let mut cluster = Cluster::new(&[1, 2, 3], &[]);
        cluster.elect(1);
        cluster.tick_all(6);
        cluster.isolate(3);
        cluster.propose(1, "missed");
        cluster.tick_all(lag_ticks);
        let mut ticks = 0;
        while ticks == 0 || (cluster.node(1).is_transferring() && ticks < 100) {
            cluster.node(1).transfer_leader(id(3)).unwrap();
            cluster.tick_all(1);
            ticks += 1;
        }
        assert_eq!(ticks, expected, "with a lag of {lag_ticks} ticks");
    }
}

#[test]
fn a_target_that_has_the_whole_log_gets_one_and_a_half_election_timeouts_to_campaign() {
    let mut cluster = Cluster::new(&[1, 2, 3], &[]);
    cluster.elect(1);
    cluster.tick_all(6);
    cluster.isolate(3);
    let mut ticks = 0;
    while ticks == 0 || (cluster.node(1).is_transferring() && ticks < 100) {
        cluster.node(1).transfer_leader(id(3)).unwrap();
        cluster.tick_all(1);
        ticks += 1;
    }
    assert_eq!(ticks, 15);
}

#[test]
fn only_the_order_to_campaign_and_its_vote_requests_belong_to_a_transfer() {
    // raft gives this context to the vote requests of a transfer's target.
    let marked = |kind| RaftMessage { context: "CampaignTransfer".into(), ..message(kind, 3) };
    assert!(is_transfer(&message(TIMEOUT_NOW, 3)));
    assert!(is_transfer(&marked(VOTE)));
    assert!(!is_transfer(&message(VOTE, 3)));
    // The context of a read, which heartbeats carry, has the same length, and so could have the
    // same bytes.
    assert!(!is_transfer(&marked(HEARTBEAT)));
}
