//! Processes that use the id of a member: its copies, and the member itself after a move
//! (docs/design/instances.md, "Copies").

use std::net::SocketAddr;

use super::*;

/// Returns a restarted member 1 that checks whether its original runs at `old:1` or `a:1`.
fn verifying(settings: Settings) -> Controller {
    let mut controller = Controller::new(settings);
    let location = Location { founder: Some("a:1".to_owned()), ..Location::at("old:1") };
    controller.directory().set(id(1), location);
    assert!(controller.store_found(own_store(), at(0)));
    controller
}

fn resumes(controller: &mut Controller, now: Duration) -> bool {
    controller.turn(None, Links::default(), now).contains(&Action::Resume)
}

/// Returns the introduction of another process with the id of member `number`. The `nonce` tells
/// processes apart. The boot counter is higher than the member's, so the impostor's address would
/// count as the newer one.
fn impostor(number: u64, nonce: u64) -> Introduction {
    let location = Location { boot: 9, ..Location::at("elsewhere:1") };
    Introduction { nonce, location, ..member(number, OWN) }
}

/// Lets `caller` call twice, a second apart, so that its original can answer a probe in between.
/// Returns the address of the original in the response to a third call.
fn call_twice(cluster: &mut Harness, caller: &Introduction) -> Option<String> {
    for _ in 0..2 {
        call(&mut cluster.controller, caller, cluster.now);
        cluster.run(1);
    }
    let original = call(&mut cluster.controller, caller, cluster.now).original;
    cluster.turn();
    original
}

/// Returns three healthy voters, after the controller has probed them all.
fn settled_cluster() -> Harness {
    let mut cluster = Harness::new(&["a:1", "b:1", "c:1"], 3);
    cluster.run(1);
    cluster
}

#[test]
fn a_store_is_a_copy_only_if_its_own_member_answers_at_a_recorded_address() {
    // Each case has the probed address, the lineage that the instance has saved, and the responder.
    // The responder in the last case has the same id, but belongs to another cluster.
    for (address, saved_lineage, peer, is_copy) in [
        ("old:1", None, impostor(1, 7), true),
        ("a:1", Some(OWN), impostor(1, 7), true),
        ("a:1", Some(OWN), impostor(2, 7), false),
        ("a:1", Some(OTHER), impostor(1, 7), false),
    ] {
        let mut controller = verifying(settings());
        if let Some(lineage) = saved_lineage {
            controller.directory().set_lineage(lineage);
        }
        hear(&mut controller, address, &peer, at(0));
        let actions = controller.turn(None, Links::default(), at(0));
        assert_eq!(actions.contains(&Action::RejectCopy(address.to_owned())), is_copy, "{peer:?}");
        assert_eq!(address_of(&controller, 1), Some("old:1"), "a copy learns nothing");
    }
}

/// The original's cluster must learn nothing from the probes of a copy. But a copy that starts at
/// the same time must recognize this instance as its original.
#[test]
fn a_store_under_check_names_its_member_only_in_responses() {
    let mut controller = verifying(settings());
    controller.directory().set_lineage(OWN);
    let actions = controller.turn(None, Links::default(), at(0));
    let request = &harness::probes(&actions)["old:1"];
    assert_eq!((request.id, request.lineage), (None, None));
    assert!(request.peers.is_empty());

    let response = call(&mut controller, &impostor(1, 7), at(0));
    assert_eq!((response.id, response.lineage), (Some(id(1)), Some(OWN)));
}

#[test]
fn the_check_of_a_store_ends_with_its_probes_or_after_three_seconds() {
    let mut controller = verifying(settings());
    miss(&mut controller, "old:1", at(0));
    assert!(!resumes(&mut controller, at(2)));
    assert!(resumes(&mut controller, at(3)));

    let mut controller = verifying(settings());
    miss(&mut controller, "old:1", at(0));
    miss(&mut controller, "a:1", at(0));
    assert!(resumes(&mut controller, at(0)));
}

#[test]
fn the_check_waits_only_briefly_for_the_other_sockets_of_a_name_that_leads_here() {
    // `a:1` has two socket addresses, and only the first has answered. If that was the instance
    // itself, the check waits 250 ms for the second, and otherwise the whole 3 s.
    for (nonce, is_own) in [(1, true), (2, false)] {
        let mut controller = verifying(settings());
        miss(&mut controller, "old:1", at(0));
        let sockets =
            vec![SocketAddr::from(([10, 0, 0, 1], 1)), SocketAddr::from(([10, 0, 0, 2], 1))];
        let bytes = Introduction { nonce, ..Introduction::default() }.encode();
        let result = Ok(Answer { bytes, local_ip: None });
        controller.probe_finished(
            "a:1",
            ProbeOutcome { socket: Some(sockets[0]), sockets, result },
            at(0),
        );
        assert!(!resumes(&mut controller, at(0)));
        assert_eq!(resumes(&mut controller, at(1)), is_own);
    }
}

/// No original can run at an address that the instance itself listens on. With an anchor, the node
/// must still wait until the record shows that its cluster has not been replaced.
#[test]
fn a_restart_in_place_waits_only_for_an_anchor() {
    // `settings()` listens on port 1 of all interfaces, which includes `127.0.0.1:1`. An in-process
    // instance can be reached only from its own process.
    let in_process = Settings { is_in_process: true, ..settings() };
    for (settings, address, waits) in [
        (settings(), "127.0.0.1:1", false),
        (in_process, "a:1", false),
        (harness::anchored_settings(), "127.0.0.1:1", true),
    ] {
        let mut controller = Controller::new(settings);
        controller.directory().set(id(1), Location::at(address));
        assert_eq!(controller.store_found(own_store(), at(0)), waits);
        // Without a check, there is nothing to resume. With an anchor, the wait outlasts the 3 s of
        // a check, because no record is read here.
        assert!(!resumes(&mut controller, at(5)));
    }
}

#[test]
fn the_known_process_and_one_at_the_known_address_are_not_suspected() {
    let mut cluster = settled_cluster();
    let boot = |cluster: &Harness| cluster.controller.directory.get(id(2)).unwrap().boot;
    cluster.peer("b:1").location.boot = 5;
    cluster.call_from("b:1");
    assert_eq!(boot(&cluster), 5);

    hear(&mut cluster.controller, "c:1", &impostor(2, 7), cluster.now);
    assert_eq!(boot(&cluster), 5, "it has responded at another address");
    hear(&mut cluster.controller, "b:1", &impostor(2, 7), cluster.now);
    assert_eq!(boot(&cluster), 9);
}

#[test]
fn neither_a_member_of_another_cluster_nor_an_instance_itself_is_taken_for_a_copy() {
    let mut cluster = settled_cluster();
    let foreign = Introduction { lineage: Some(OTHER), ..impostor(2, 7) };
    assert_eq!(call_twice(&mut cluster, &foreign), None);
    assert!(warns(&cluster.controller, "belongs to another cluster"));

    // The instance receives its own probe, and then that of another process with its id. Neither
    // changes what it knows.
    cluster.call_from("a:1");
    assert!(cluster.controller.peers.introductions().all(|peer| peer.nonce != 1));
    call(&mut cluster.controller, &impostor(1, 8), cluster.now);
    assert_eq!(address_of(&cluster.controller, 1), Some("a:1"));
}

#[test]
fn a_caller_is_not_followed_before_the_known_address_has_been_probed() {
    let mut controller = controller();
    controller.directory().set(id(2), Location::at("b:1"));
    let connected = Links { connected: [id(2)].into(), ..Links::default() };
    controller.turn(Some(status()), connected, at(0));
    call(&mut controller, &impostor(2, 7), at(0));
    assert_eq!(address_of(&controller, 2), Some("b:1"));

    // The known address fails. The connection to member 2 does not show that an original runs: no
    // other process has introduced itself under this id, so that connection may lead to the caller.
    miss(&mut controller, "b:1", at(0));
    call(&mut controller, &impostor(2, 7), at(0));
    assert_eq!(address_of(&controller, 2), Some("elsewhere:1"));
}

#[test]
fn a_suspect_causes_a_probe_at_once_but_no_warning() {
    let mut cluster = settled_cluster();
    call(&mut cluster.controller, &impostor(2, 7), cluster.now);
    assert!(!cluster.controller.is_idle(None));
    assert!(harness::probes(&cluster.turn()).contains_key("b:1"));
    assert!(!warns(&cluster.controller, "copy"));
}

#[test]
fn the_last_call_of_a_suspect_is_not_accepted_if_it_is_old_or_came_from_a_copy() {
    // Returns the address of member 2 after these `calls`, once its process at `b:1` has stopped.
    let address_after = |calls: fn(&mut Harness)| {
        let mut cluster = settled_cluster();
        calls(&mut cluster);
        cluster.kill("b:1");
        cluster.run(1);
        address_of(&cluster.controller, 2).unwrap().to_owned()
    };
    fn call_once(cluster: &mut Harness) {
        call(&mut cluster.controller, &impostor(2, 7), cluster.now);
    }
    assert_eq!(address_after(call_once), "elsewhere:1");
    assert_eq!(address_after(|cluster| drop(call_twice(cluster, &impostor(2, 7)))), "b:1");

    let long_ago = |cluster: &mut Harness| {
        call_once(cluster);
        // A suspect is forgotten 15 s after its last call.
        cluster.run(15);
    };
    assert_eq!(address_after(long_ago), "b:1");

    let before_a_restart = |cluster: &mut Harness| {
        call_once(cluster);
        // The member reports a boot counter as high as the suspect's, so the call is outdated.
        cluster.peer("b:1").location.boot = 9;
        cluster.turn();
    };
    assert_eq!(address_after(before_a_restart), "b:1");
}

#[test]
fn the_warning_of_a_copy_ends_when_that_has_replaced_its_stopped_original() {
    let mut cluster = settled_cluster();
    assert_eq!(call_twice(&mut cluster, &impostor(2, 7)).as_deref(), Some("b:1"));
    assert_eq!(call_twice(&mut cluster, &impostor(3, 8)).as_deref(), Some("c:1"));
    cluster.kill("b:1");
    cluster.run(1);
    call(&mut cluster.controller, &impostor(2, 7), cluster.now);
    cluster.turn();
    // A warning names a member by its address, which is now `elsewhere:1` for member 2.
    assert!(!warns(&cluster.controller, "copy of the directory of elsewhere:1"));
    assert!(warns(&cluster.controller, "copy of the directory of c:1"));
}

#[test]
fn the_number_of_suspects_is_bounded() {
    let mut cluster = settled_cluster();
    // These 64 suspects fill the table, so the next one is not tracked.
    for nonce in 100..164 {
        call(&mut cluster.controller, &impostor(2, nonce), cluster.now);
    }
    assert_eq!(call_twice(&mut cluster, &impostor(2, 164)), None);
    assert_eq!(call_twice(&mut cluster, &impostor(2, 100)).as_deref(), Some("b:1"));
}

#[test]
fn a_member_stops_as_a_copy_only_if_it_lacks_a_quorum_and_the_report_is_recent() {
    // A peer reports that this instance's original runs at `a:1`. That counts for less than 5 s.
    for (is_isolated, seconds, stops) in [(true, 4, true), (true, 5, false), (false, 1, false)] {
        let mut controller = controller();
        let response = Introduction { original: Some("a:1".into()), ..member(2, OWN) };
        hear(&mut controller, "b:1", &response, at(0));
        // Three of the five voters do not respond.
        let waiting = is_isolated.then(|| Waiting::Voters([3, 4, 5].map(id).into()));
        let actions =
            controller.turn(Some(Status { waiting, ..status() }), Links::default(), at(seconds));
        assert_eq!(actions.contains(&Action::RejectCopy("a:1".into())), stops);
    }
}
