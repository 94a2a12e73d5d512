//! Tests of long, inherited and extended permits (docs/design/anchor.md, "Rules for outages"). The
//! test plays the `Member` and its anchor.
//!
//! The *setting* is the option `recover_after`, here at its minimum of 20 s. It limits TTLs to half
//! of that, and a lease from the end of a permit must expire within the wait. So every wait is 10 s
//! longer than its permit, and a usual permit lasts 10 s. The local function `run` takes a
//! duration, and `cluster(n)` starts `n` voters.

use super::*;
use crate::{
    base::config::{AnchoredStart, RecoveryWait},
    core::wire::{Body, PermitPromise},
};

/// Asks for a permit that promises can extend to 60 s, to outlast an outage of the anchor.
const OUTLASTING: PermitNeeds =
    PermitNeeds { permit_time: Duration::ZERO, extended_time: seconds(60) };
/// Asks for a permit of 25 s, as a member with a slow anchor does.
const SLOW: PermitNeeds = PermitNeeds { permit_time: seconds(25), extended_time: Duration::ZERO };

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn setting() -> Option<RecoveryWait> {
    RecoveryWait::new(RecoveryWait::MIN)
}

/// Configures the founder of a cluster that has an anchor and automatic recovery.
fn anchored(builder: crate::base::config::ConfigBuilder) -> crate::base::config::ConfigBuilder {
    builder.anchored(AnchoredStart {
        positions: Vec::new(),
        lineage: Lineage::from_bytes([1; 16]),
        predecessors: [].into(),
        zxid: Zxid::new(1),
        recovery: setting(),
        inherited: 0,
        downtime: None,
    })
}

/// Returns a cluster under the shortest setting, which member 1 leads.
fn cluster(voters: u64) -> Cluster {
    cluster_with(
        voters,
        |member, builder| if member == id(1) { anchored(builder) } else { builder },
    )
}

fn cluster_with(
    voters: u64,
    configure: fn(NodeId, crate::base::config::ConfigBuilder) -> crate::base::config::ConfigBuilder,
) -> Cluster {
    let mut cluster = Cluster::new(0);
    cluster.founders = vec![id(1)];
    cluster.configure = configure;
    cluster.join(1);
    cluster.elect();
    for member in 2..=voters {
        add_voter(&mut cluster, member);
    }
    cluster
}

/// Adds and promotes a member. The leader needs a permit to propose these changes.
fn add_voter(cluster: &mut Cluster, member: u64) {
    renew(cluster, PermitNeeds::default());
    cluster.join(member);
    cluster.change(id(1), Request::AddLearner(id(member))).unwrap();
    cluster.run(40);
    cluster.change(id(1), Request::Promote(id(member))).unwrap();
    cluster.run(2);
}

/// Renews the leader's permit, as if the anchor had accepted the write immediately.
fn renew(cluster: &mut Cluster, needs: PermitNeeds) -> PermitRequest {
    let leader = cluster.leader().unwrap();
    let request = cluster.node(leader).request_permit(needs).unwrap();
    cluster.node(leader).grant_permit(&request, setting());
    request
}

fn run(cluster: &mut Cluster, time: Duration) {
    cluster.run((time.as_millis() / TICK.as_millis()) as usize);
}

/// Returns the time for which the leader may still serve.
fn remaining(cluster: &mut Cluster) -> Duration {
    let leader = cluster.leader().unwrap();
    let until = cluster.node(leader).status().permit.unwrap().until;
    until.unwrap_or_default().saturating_sub(cluster.now)
}

/// Returns the number of promises that a member has made.
fn promises(cluster: &mut Cluster, member: u64) -> u64 {
    cluster.node(id(member)).status().permit.unwrap().promises
}

fn hand_over(cluster: &mut Cluster, to: u64) {
    let leader = cluster.leader().unwrap();
    cluster.node(leader).transfer_leader(id(to)).unwrap();
    cluster.run(4);
    assert_eq!(cluster.leader(), Some(id(to)));
}

#[test]
fn the_waits_of_a_renewal_cover_its_permit_and_only_several_voters_are_listed() {
    let both = PermitNeeds { extended_time: seconds(60), ..SLOW };
    // An extension that ends no later than the permit itself is useless.
    let in_vain = PermitNeeds { extended_time: seconds(25), ..SLOW };
    // Each case has the number of voters, the request, and then three expected times in seconds:
    // the length of the permit, the wait of the record, and, if there is a list, the shorter wait
    // after which a listed voter may begin a recovery.
    for (voters, needs, permit, wait, short_wait) in [
        (1, PermitNeeds::default(), 10, 20, None),
        (1, SLOW, 25, 35, None),
        (1, OUTLASTING, 10, 20, None),
        (2, OUTLASTING, 10, 70, Some(20)),
        (3, both, 25, 70, Some(35)),
        (2, in_vain, 25, 35, None),
    ] {
        let mut cluster = cluster(voters);
        let request = renew(&mut cluster, needs);
        let listed = short_wait
            .map(|wait| ListedVoters { wait: seconds(wait), ids: (1..=voters).map(id).collect() });
        assert_eq!((request.record_wait, request.listed), (Some(seconds(wait)), listed));
        assert_eq!(remaining(&mut cluster), seconds(permit));
    }
}

#[test]
fn a_renewal_covers_a_longer_permit_without_prolonging_it() {
    let mut cluster = cluster(1);
    renew(&mut cluster, SLOW);
    // Each step has the record's wait and the remaining permit, in seconds. The long permit runs
    // down until the usual one of 10 s ends later.
    for (wait, permit) in [(30, 20), (25, 15), (20, 10), (20, 10)] {
        run(&mut cluster, seconds(5));
        assert_eq!(renew(&mut cluster, PermitNeeds::default()).record_wait, Some(seconds(wait)));
        assert_eq!(remaining(&mut cluster), seconds(permit));
    }
}

#[test]
fn promises_extend_a_permit_up_to_its_end_also_with_long_election_timeouts() {
    let usual = |member, builder| if member == id(1) { anchored(builder) } else { builder };
    let long = |member, builder: crate::base::config::ConfigBuilder| {
        let builder = builder.election_ticks(60);
        if member == id(1) { anchored(builder) } else { builder }
    };
    for configure in [usual, long] {
        let mut cluster = cluster_with(3, configure);
        for _ in 0..8 {
            renew(&mut cluster, OUTLASTING);
            run(&mut cluster, seconds(2));
        }
        renew(&mut cluster, OUTLASTING);
        for passed in 1..=60 {
            run(&mut cluster, seconds(1));
            let remaining = remaining(&mut cluster);
            // The extensions keep the permit between 4 s and its usual 10 s, until they reach their
            // end. A promise gives 10 s from its request, and can be 4 s old before the next one
            // arrives. The lower bound leaves a margin of 2 s.
            let end = seconds(60 - passed);
            assert!(remaining >= end.min(seconds(4)), "{remaining:?} after {passed} s");
            assert!(remaining <= end.min(seconds(10)), "{remaining:?} after {passed} s");
        }
    }
}

#[test]
fn no_voter_is_asked_without_a_list_and_each_counts_its_promises() {
    let mut cluster = cluster(3);
    for (needs, is_asked) in [(PermitNeeds::default(), false), (OUTLASTING, true)] {
        renew(&mut cluster, needs);
        run(&mut cluster, seconds(3));
        assert_eq!([1, 2, 3].map(|member| promises(&mut cluster, member) > 0), [is_asked; 3]);
    }
}

#[test]
fn a_permit_needs_every_listed_voter_and_is_not_revived() {
    // Member 3 is silent for this many seconds. After 10 s, the last extension has lapsed.
    for (silence, is_extended) in [(5, true), (10, false)] {
        let mut cluster = cluster(3);
        renew(&mut cluster, OUTLASTING);
        run(&mut cluster, seconds(20));
        // A follower's promises travel in its `ReadIndex` frames.
        cluster.lose =
            Box::new(|frame| frame.from == id(3) && matches!(frame.body, Body::ReadIndex { .. }));
        run(&mut cluster, seconds(silence));
        cluster.lose = Box::new(|_| false);
        run(&mut cluster, seconds(10));
        assert_eq!(!remaining(&mut cluster).is_zero(), is_extended);

        // A leader without a permit must not hold off a recovery.
        let before = promises(&mut cluster, 2);
        run(&mut cluster, seconds(3));
        assert_eq!(promises(&mut cluster, 2) > before, is_extended);
    }
}

#[test]
fn a_promise_to_another_term_or_from_the_future_does_not_count() {
    // Each case has the promise's distance from the leader's term, the seconds by which it lies in
    // the future, and whether it extends the permit.
    for (term_offset, ahead, counts) in [(0, 0, true), (1, 0, false), (0, 1, false)] {
        let mut cluster = cluster(2);
        renew(&mut cluster, OUTLASTING);
        // The real promises are lost, so that only the one below can extend the permit.
        cluster.lose = Box::new(|frame| matches!(frame.body, Body::ReadIndex { .. }));
        run(&mut cluster, seconds(5));
        let term = cluster.node(id(1)).status().term + term_offset;
        let promise = PermitPromise { term, asked_at: cluster.now + seconds(ahead) };
        cluster.node(id(1)).handle_promise(id(2), promise);
        run(&mut cluster, seconds(1));
        // After 6 s, the permit has 4 s left. A promise gives 10 s from the time when it was asked
        // for.
        assert_eq!(remaining(&mut cluster), seconds(if counts { 9 } else { 4 }));
    }
}

#[test]
fn a_promise_that_arrives_after_a_lapse_does_not_count() {
    let mut cluster = cluster(2);
    renew(&mut cluster, OUTLASTING);
    cluster.lose = Box::new(|frame| matches!(frame.body, Body::ReadIndex { .. }));
    // The permit of 10 s lapses. The promise was asked for before that, but arrives afterwards.
    run(&mut cluster, seconds(11));
    let term = cluster.node(id(1)).status().term;
    let promise = PermitPromise { term, asked_at: cluster.now - seconds(2) };
    cluster.node(id(1)).handle_promise(id(2), promise);
    run(&mut cluster, seconds(1));
    assert_eq!(remaining(&mut cluster), Duration::ZERO);
}

#[test]
fn a_request_tells_when_a_quorum_has_last_confirmed_the_leader() {
    let mut cluster = cluster(2);
    renew(&mut cluster, PermitNeeds::default());
    run(&mut cluster, seconds(5));
    let confirmed_at = renew(&mut cluster, PermitNeeds::default()).confirmed_at.unwrap();
    assert!(cluster.now - confirmed_at <= seconds(1));
}

#[test]
fn a_leader_that_cannot_commit_asks_for_no_promise() {
    let mut cluster = cluster(2);
    renew(&mut cluster, OUTLASTING);
    cluster.lose =
        Box::new(|frame| matches!(&frame.body, Body::Raft(message) if !message.entries.is_empty()));
    cluster.submit(id(1), plain(create("/stuck")));
    // The leader stops asking once it has committed nothing for 1.5 s, and the last promise lasts
    // for 10 s.
    run(&mut cluster, seconds(13));
    assert_eq!(remaining(&mut cluster), Duration::ZERO);
}

#[test]
fn a_renewal_without_a_reply_ends_the_extensions_within_its_own_wait() {
    let mut cluster = cluster(2);
    renew(&mut cluster, OUTLASTING);
    // The renewal is never granted, but it may have replaced the record by one without a list.
    cluster.node(id(1)).request_permit(PermitNeeds::default()).unwrap();
    run(&mut cluster, seconds(8));
    // These 2 s are the rest of the usual permit of 10 s, which nothing has extended.
    assert_eq!(remaining(&mut cluster), seconds(2));
}

#[test]
fn a_renewal_without_a_reply_makes_the_extensions_need_its_voters() {
    for is_heard in [true, false] {
        let mut cluster = cluster(2);
        renew(&mut cluster, OUTLASTING);
        cluster.join(3);
        cluster.change(id(1), Request::AddLearner(id(3))).unwrap();
        cluster.run(40);
        cluster.change(id(1), Request::Promote(id(3))).unwrap();
        // This renewal is never granted, but the record may now list member 3 too.
        cluster.node(id(1)).request_permit(OUTLASTING).unwrap();
        cluster.lose = Box::new(move |frame| frame.from == id(3) && !is_heard);
        run(&mut cluster, seconds(15));
        assert_eq!(!remaining(&mut cluster).is_zero(), is_heard);
    }
}

#[test]
fn only_a_leader_that_has_committed_in_its_term_asks_for_a_permit() {
    let mut cluster = cluster(2);
    assert_eq!(cluster.node(id(2)).request_permit(SLOW), None);
    cluster.lose =
        Box::new(|frame| matches!(&frame.body, Body::Raft(message) if !message.entries.is_empty()));
    cluster.node(id(1)).transfer_leader(id(2)).unwrap();
    cluster.run(2);
    assert!(cluster.node(id(2)).is_leader());
    assert_eq!(cluster.node(id(2)).request_permit(SLOW), None);
    cluster.lose = Box::new(|_| false);
    cluster.run(10);
    assert!(cluster.node(id(2)).request_permit(SLOW).is_some());
}

#[test]
fn only_the_leader_of_the_next_term_inherits_a_permit_and_it_cannot_extend_it() {
    let mut cluster = cluster(3);
    renew(&mut cluster, PermitNeeds { extended_time: seconds(60), ..SLOW });
    run(&mut cluster, seconds(3));
    // The leader announces its permit in these responses, so member 3 learns of none.
    cluster.lose =
        Box::new(|frame| frame.to == id(3) && matches!(frame.body, Body::ReadIndexReply { .. }));
    hand_over(&mut cluster, 2);
    let inherited = remaining(&mut cluster);
    // Of the 25 s, a little more than 3 s have passed.
    assert!((seconds(20)..seconds(22)).contains(&inherited), "{inherited:?}");
    cluster.write(id(2), create("/served")).unwrap();
    assert_eq!(cluster.node(id(2)).status().permit.unwrap().extendable_until, None);

    hand_over(&mut cluster, 3);
    assert_eq!(remaining(&mut cluster), Duration::ZERO);
}

#[test]
fn a_leader_that_is_elected_again_keeps_its_permit() {
    let mut cluster = cluster(2);
    let request = renew(&mut cluster, SLOW);
    cluster.kill(id(2));
    run(&mut cluster, seconds(2));
    assert_eq!(cluster.leader(), None);
    // The restarted member would campaign first.
    const PRE_VOTE_REQUEST: u32 = 17;
    cluster.lose = Box::new(|frame| {
        frame.from == id(2)
            && matches!(&frame.body, Body::Raft(message) if message.kind == PRE_VOTE_REQUEST)
    });
    cluster.start(id(2));
    assert_eq!(cluster.elect(), id(1));
    let status = cluster.node(id(1)).status();
    assert_eq!(status.term, request.term() + 1);
    assert_eq!(status.permit.unwrap().until, Some(request.until));
}

#[test]
fn a_permit_under_another_setting_is_not_inherited() {
    let mut cluster = cluster(2);
    let request = cluster.node(id(1)).request_permit(SLOW).unwrap();
    // The leader's own setting is 30 s, so it changes the cluster wait after this permit.
    cluster.node(id(1)).grant_permit(&request, RecoveryWait::new(seconds(30)));
    run(&mut cluster, seconds(1));
    assert_eq!(cluster.node(id(2)).status().recover_after, Some(seconds(30)));
    hand_over(&mut cluster, 2);
    assert_eq!(remaining(&mut cluster), Duration::ZERO);
}
