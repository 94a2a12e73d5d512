//! The repair of a damaged store, and the rescue of a cluster with founders.

use crossbeam_channel::Receiver;

use super::*;

/// Returns the only survivor of three voters.
fn survivor() -> Harness {
    let mut cluster = Harness::new(&["a:1", "b:1", "c:1"], 3);
    cluster.kill("b:1");
    cluster.kill("c:1");
    cluster.status.leader = None;
    cluster.status.waiting = Some(Waiting::Voters(vec![id(2), id(3)]));
    cluster
}

/// Starts a rescue that declares the members at `lost` dead, and returns the channel of its
/// outcome.
fn request_rescue(cluster: &mut Harness, lost: &[&str]) -> Receiver<Result<(), RescueError>> {
    let (requester, outcome) = crossbeam_channel::bounded(1);
    let lost = lost.iter().map(|address| (*address).to_owned()).collect();
    cluster.controller.request_rescue(lost, requester, cluster.now);
    outcome
}

#[test]
fn a_challenge_is_returned_only_after_a_read_and_only_by_a_member_in_service() {
    for (leader, waiting, serves) in [
        (Some(id(2)), None, true),
        (Some(id(2)), Some(Waiting::CatchUp), false),
        (None, None, false),
    ] {
        let mut cluster = Harness::new(&["a:1", "b:1", "c:1"], 3);
        cluster.status.leader = leader;
        cluster.status.waiting = waiting;
        assert!(!cluster.run(1).contains(&Action::ConfirmQuorum));
        cluster.peer("c:1").challenge = Some(7);
        assert_eq!(cluster.call_from("c:1").confirmed, None);
        assert_eq!(cluster.turn().contains(&Action::ConfirmQuorum), serves);
        // The read that `ConfirmQuorum` has asked for succeeds.
        cluster.controller.read_finished(true, cluster.now);
        assert_eq!(cluster.call_from("c:1").confirmed, serves.then_some(7));

        // A confirmation is returned for 4 s. After that, the controller has no work left
        // (`is_settled`) unless its node waits.
        cluster.run(5);
        assert_eq!(cluster.controller.is_settled(cluster.now), cluster.status.waiting.is_none());
    }
}

#[test]
fn a_damaged_store_is_replaced_once_a_member_returns_its_challenge() {
    let mut cluster = Harness::new(&["a:1", "b:1", "c:1"], 3);
    cluster.run(1);
    cluster.controller.store_damaged("a bad checksum".to_owned(), cluster.now);
    assert!(!cluster.run(2).contains(&Action::ReplaceStore));
    let request = cluster.controller.introduction();
    assert_eq!(request.id, None);
    cluster.peer("b:1").confirmed = request.challenge;
    assert!(cluster.run(1).contains(&Action::ReplaceStore));
}

#[test]
fn a_store_can_be_repaired_only_if_another_voter_may_exist() {
    for (voters, has_peers) in [(1, false), (2, true)] {
        let mut cluster = Harness::new(&["a:1", "b:1"], voters);
        cluster.turn();
        assert_eq!(cluster.controller.may_have_peers(Some(id(1))), has_peers);
    }

    // Without a node, the configuration and the saved addresses decide.
    let sole = Settings { founders: ["a:1".to_owned()].into(), ..settings() };
    // A founder's member id is derived from its address, so `a:1` is known to be this instance,
    // although the directory has another address for it.
    let own = sole.founder_id("a:1");
    let mut controller = Controller::new(sole.clone());
    controller.directory().set(own, Location::at("10.0.0.1:1"));
    assert!(!controller.may_have_peers(Some(own)));
    controller.directory().set(id(2), Location::at("b:1"));
    assert!(controller.may_have_peers(Some(own)));
    let with_seed = Controller::new(Settings { seeds: ["s:1".to_owned()].into(), ..sole });
    assert!(with_seed.may_have_peers(Some(own)));
}

#[test]
fn a_rescue_waits_for_the_longest_known_ttl_and_at_least_for_the_configured_one() {
    // Each case has the longest TTL that the node knows of, the cluster's limit, and the TTL to
    // wait for, in seconds. The instance's own TTL of 10 s is assumed for unknown sessions, within
    // the limit.
    for (known, limit, expected) in [(20, 60, 20), (0, 60, 10), (0, 7, 7)] {
        let mut cluster = survivor();
        cluster.status.limits.session_ttl_max = at(limit);
        let _outcome = request_rescue(&mut cluster, &["b:1", "c:1"]);
        assert!(!cluster.run(4).contains(&Action::MeasureLeases));
        assert!(cluster.controller.waiting().unwrap().starts_with("rescuing"));
        assert!(cluster.run(2).contains(&Action::MeasureLeases));
        cluster.controller.set_longest_ttl(at(known));

        // 6 s have passed since the request. The node is stopped for the rescue after the TTL and a
        // margin of 2 % and 1 s, counted from the request. The first run below ends 1 s after the
        // TTL, just before that, and the second 2 s after the TTL.
        let stop = Action::StopNode(id(1));
        assert!(!cluster.run(expected - 5).contains(&stop), "{known}, {limit}");
        assert!(cluster.run(1).contains(&stop), "{known}, {limit}");
    }
}

#[test]
fn a_rescue_ends_when_its_last_requester_withdraws_unless_it_has_been_approved() {
    for (withdrawals, continues) in [(1, true), (2, false)] {
        let mut cluster = survivor();
        let requesters = [(); 2].map(|()| crossbeam_channel::bounded(1).0);
        for requester in &requesters {
            let lost = ["b:1", "c:1"].map(str::to_owned).into();
            cluster.controller.request_rescue(lost, requester.clone(), cluster.now);
        }
        cluster.run(6);
        cluster.controller.set_longest_ttl(at(10));
        for requester in &requesters[..withdrawals] {
            assert!(cluster.controller.withdraw_rescue(requester));
        }
        assert_eq!(cluster.run(10).contains(&Action::StopNode(id(1))), continues);
        assert_eq!(cluster.controller.withdraw_rescue(&requesters[1]), !continues);
    }
}

#[test]
fn the_refusal_of_a_rescue_is_reported_until_there_is_a_leader() {
    let mut cluster = survivor();
    let outcome = request_rescue(&mut cluster, &["b:1"]);
    cluster.run(6);
    assert_eq!(outcome.try_recv(), Ok(Err(RescueError::Silent { places: "c:1".to_owned() })));
    assert!(cluster.controller.waiting().unwrap().contains("No rescue"));
    cluster.status.leader = Some(id(2));
    cluster.turn();
    assert!(!cluster.controller.waiting().unwrap().contains("No rescue"));
}

#[test]
fn a_needless_rescue_does_not_make_a_healthy_member_unready() {
    let mut cluster = Harness::new(&["a:1", "b:1", "c:1"], 3);
    let outcome = request_rescue(&mut cluster, &[]);
    cluster.run(1);
    assert_eq!(cluster.controller.waiting(), None);
    cluster.run(5);
    assert_eq!(outcome.try_recv(), Ok(Err(RescueError::HasLeader { leader: id(2) })));
}

#[test]
fn a_rescue_gets_an_outcome_when_the_instance_stops_or_has_stopped() {
    for mut cluster in [survivor(), Harness::anchored(&["a:1"], 1)] {
        let before = request_rescue(&mut cluster, &[]);
        // `false` means that the instance has not left its cluster.
        cluster.controller.stopped("a reason".to_owned(), false);
        let after = request_rescue(&mut cluster, &[]);
        for outcome in [before, after] {
            assert_eq!(outcome.try_recv(), Ok(Err(RescueError::Ended { why: "a reason".into() })));
        }
        assert_eq!(cluster.turn(), []);
    }
}

#[test]
fn a_member_that_retires_no_longer_speaks_for_its_cluster() {
    let mut cluster = survivor();
    // The survivor's cluster has itself replaced an older cluster, which it announces in
    // `succeeded`.
    cluster.controller.set_succeeded([Lineage::from_bytes([3; 16])].into());
    cluster.peers.insert("b:1", Introduction { succeeded: [OWN].into(), ..member(9, OTHER) });
    // After 10 s without a quorum, the survivor gives way to the successor at `b:1`.
    assert!(cluster.run(11).contains(&Action::StopNode(id(1))));
    // The node keeps running until the request to stop has reached it.
    cluster.status.leader = Some(id(2));
    cluster.status.waiting = None;
    cluster.turn();
    let introduction = cluster.controller.introduction();
    assert!(!introduction.is_serving);
    assert!(introduction.succeeded.is_empty());
}
