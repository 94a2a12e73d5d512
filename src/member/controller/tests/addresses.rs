//! The addresses that an instance announces for itself, and those that it learns and passes on.

use std::net::SocketAddr;

use super::*;

/// Takes a turn, and returns the founder address that the instance then claims.
fn claim(controller: &mut Controller, now: Duration) -> Option<String> {
    controller.turn(None, Links::default(), now);
    controller.location().founder
}

#[test]
fn a_claim_outlasts_ten_seconds_of_failed_probes_but_not_another_responder() {
    let mut controller = controller();
    hear_itself(&mut controller, "a:1", at(0));
    assert_eq!(claim(&mut controller, at(0)).as_deref(), Some("a:1"));
    assert_eq!(address_of(&controller, 1), Some("a:1"));
    miss(&mut controller, "a:1", at(1));
    assert_eq!(claim(&mut controller, at(10)).as_deref(), Some("a:1"));
    assert_eq!(claim(&mut controller, at(11)), None);

    hear_itself(&mut controller, "a:1", at(12));
    assert_eq!(claim(&mut controller, at(12)).as_deref(), Some("a:1"));
    hear(&mut controller, "a:1", &member(2, OWN), at(13));
    assert_eq!(claim(&mut controller, at(13)), None);
}

#[test]
fn of_two_names_an_instance_claims_that_of_its_id_or_else_keeps_its_claim() {
    // A founder's member id is derived from its address. The id 1 belongs to neither address.
    for (own_id, expected) in [(id(1), "b:1"), (settings().founder_id("a:1"), "a:1")] {
        let mut controller = Controller::new(settings());
        controller.node_started(own_id, 1, NodeStart::Bootstrap, at(0));
        hear_itself(&mut controller, "b:1", at(0));
        assert_eq!(claim(&mut controller, at(0)).as_deref(), Some("b:1"));
        hear_itself(&mut controller, "a:1", at(1));
        assert_eq!(claim(&mut controller, at(1)).as_deref(), Some(expected));
    }
}

#[test]
fn a_restarted_founder_keeps_its_claim_for_a_minute_without_proof() {
    let restarted = || {
        let mut controller = Controller::new(settings());
        controller.directory().set(id(1), Location::at("a:1"));
        controller.node_started(id(1), 2, NodeStart::Resume, at(0));
        controller
    };
    // The instance has moved to the IP address to which `b:1` still leads. While it has no proof
    // for its claim, it announces only its IP address.
    let mut controller = restarted();
    hear(&mut controller, "a:1", &member(2, OWN), at(1));
    hear_itself(&mut controller, "b:1", at(1));
    assert_eq!(claim(&mut controller, at(1)).as_deref(), Some("a:1"));
    assert_eq!(controller.location().address, "10.0.0.9:1");
    assert_eq!(claim(&mut controller, at(59)).as_deref(), Some("a:1"));
    assert_eq!(claim(&mut controller, at(60)).as_deref(), Some("b:1"));

    let mut controller = restarted();
    hear_itself(&mut controller, "a:1", at(1));
    controller.turn(None, Links::default(), at(1));
    assert_eq!(controller.location().address, "a:1", "the proof has arrived");

    let mut controller = restarted();
    // The instance gives up its store. `true` means that it has met a cluster.
    controller.store_absent(true, at(1));
    assert_eq!(claim(&mut controller, at(1)), None, "the claim was that of the old store");
}

#[test]
fn an_instance_announces_its_ip_addresses_once_it_knows_that_it_is_no_founder() {
    let seeds = ["s:1", "t:1", "u:1"].map(str::to_owned).into();
    let listen = ([10, 0, 0, 1], 1).into();
    let mut controller = empty(Settings { seeds, listen, ..settings() });
    let respond = |controller: &mut Controller, address, number: u64| {
        let response = Introduction { seen: format!("10.0.1.{number}"), ..member(number, OWN) };
        hear(controller, address, &response, at(1));
    };
    // The instance announces nothing until it has probed both founders. It then lists the address
    // on which it listens first, and the learned ones as alternates.
    respond(&mut controller, "a:1", 2);
    assert_eq!(controller.location().address, "");
    respond(&mut controller, "b:1", 3);
    assert_eq!(controller.location().address, "10.0.0.1:1");
    assert_eq!(controller.location().alternates, ["10.0.1.2:1", "10.0.0.9:1", "10.0.1.3:1"]);
    // A location has at most three alternates.
    respond(&mut controller, "s:1", 4);
    assert_eq!(controller.location().alternates.len(), 3);
}

/// The *path* is the own IP addresses that the instance has learned from its probes of that peer.
#[test]
fn the_path_to_a_silent_peer_is_forgotten_only_while_another_answers() {
    let mut controller = controller();
    let seen_at = |ip: &str, number| Introduction { seen: ip.to_owned(), ..member(number, OWN) };
    hear(&mut controller, "a:1", &seen_at("10.0.0.2", 2), at(0));
    miss(&mut controller, "a:1", at(1));
    miss(&mut controller, "b:1", at(1));
    controller.turn(None, Links::default(), at(1));
    assert_eq!(controller.location().address, "10.0.0.2:1");

    hear(&mut controller, "b:1", &seen_at("10.0.0.9", 3), at(2));
    controller.turn(None, Links::default(), at(2));
    assert_eq!(Vec::from_iter(controller.location().addresses()), ["10.0.0.9:1"]);
}

#[test]
fn a_bare_port_is_completed_with_the_source_address_if_the_connection_has_one() {
    // The caller does not know its IP address, and announces only the port 5.
    for (source, expected) in [([10, 0, 0, 7], Some("10.0.0.7:5")), ([0, 0, 0, 0], None)] {
        let mut controller = controller();
        let caller = Introduction { location: Location::at(":5"), ..member(2, OWN) };
        controller.respond(IpAddr::from(source), &caller.encode(), at(0));
        assert_eq!(address_of(&controller, 2), expected);
    }
}

#[test]
fn a_response_from_where_the_name_no_longer_leads_is_ignored_and_the_probe_repeated() {
    let mut controller = controller();
    // This turn sends the probe. The response then comes from `socket`, which is not among the
    // `sockets` to which the name resolves by then.
    controller.turn(None, Links::default(), at(0));
    let outcome = ProbeOutcome {
        sockets: vec![SocketAddr::from(([10, 0, 0, 2], 1))],
        socket: Some(SocketAddr::from(([10, 0, 0, 3], 1))),
        result: Ok(Answer { bytes: member(2, OWN).encode(), local_ip: None }),
    };
    controller.probe_finished("b:1", outcome, at(0));
    assert_eq!(address_of(&controller, 2), None);
    let actions = controller.turn(None, Links::default(), at(1));
    assert!(harness::probes(&actions).contains_key("b:1"));
}

#[test]
fn a_second_hand_address_counts_only_from_a_member_and_without_a_first_hand_one() {
    // A first-hand address is one that member 3 reports itself. It counts only if it is not empty,
    // and comes from this cluster. `stage` is that of member 2, which reports another address.
    let own_report =
        |lineage, address| Introduction { location: Location::at(address), ..member(3, lineage) };
    for (stage, first_hand, expected) in [
        (InstanceStage::Member, None, Some("reported:1")),
        (InstanceStage::Joining, None, None),
        (InstanceStage::Member, Some(own_report(OWN, "own:1")), Some("own:1")),
        (InstanceStage::Member, Some(own_report(OWN, "")), Some("reported:1")),
        (InstanceStage::Member, Some(own_report(OTHER, "own:1")), Some("reported:1")),
    ] {
        let mut controller = controller();
        controller.turn(Some(status()), Links::default(), at(0));
        if let Some(peer) = &first_hand {
            call(&mut controller, peer, at(0));
        }
        // The report has the higher boot counter, so only its source can count against it.
        let mut reported = entry(3, "reported:1");
        reported.location.boot = 9;
        let sender = Introduction { stage, peers: vec![reported], ..member(2, OWN) };
        hear(&mut controller, "b:1", &sender, at(0));
        assert_eq!(address_of(&controller, 3), expected, "{stage:?} beside {first_hand:?}");
    }
}

#[test]
fn a_member_passes_on_only_members_and_only_the_leader_calls_them_unreachable() {
    for leads in [false, true] {
        // These are the addresses of the members 1 to 3, which all vote. Member 3 is killed, and
        // one second passes. Member 9 is a former member whose address is still known.
        let mut cluster = Harness::new(&["a:1", "b:1", "c:1"], 3);
        if leads {
            cluster = cluster.leading();
        }
        cluster.controller.directory().set(id(9), Location::at("former:1"));
        cluster.kill("c:1");
        cluster.run(1);
        let entries = cluster.controller.introduction().peers;
        let reported = Vec::from_iter(entries.iter().map(|entry| (entry.id, entry.is_unreachable)));
        assert_eq!(reported, [(id(1), false), (id(2), false), (id(3), leads)]);
    }
}

#[test]
fn an_instance_with_only_seeds_adopts_the_founders_that_a_member_lists() {
    let founders = settings().founders;
    let seeds = ["b:1".to_owned()].into();
    let mut controller = empty(Settings { founders: BTreeSet::new(), seeds, ..settings() });
    let founder = Introduction { founders: founders.clone(), ..member(2, OWN) };
    hear(&mut controller, "b:1", &founder, at(0));
    // This member lists no founders, which must not erase the adopted ones.
    call(&mut controller, &member(3, OWN), at(0));
    assert_eq!(*controller.founders(), founders);
}

/// `belongs` is whether the node has the state of a cluster.
#[test]
fn a_member_saves_its_lineage_only_once_it_belongs_to_a_cluster_that_has_one() {
    for (belongs, lineage, saved) in
        [(true, OWN, Some(OWN)), (false, OWN, None), (true, Lineage::NONE, None)]
    {
        let mut controller = controller();
        controller.turn(Some(Status { belongs, lineage, ..status() }), Links::default(), at(0));
        assert_eq!(controller.directory.lineage(), saved);
    }

    let mut controller = controller();
    controller.turn(Some(Status { id: id(7), ..status() }), Links::default(), at(0));
    assert_eq!(controller.directory.lineage(), None, "the status is that of an earlier node");
}
