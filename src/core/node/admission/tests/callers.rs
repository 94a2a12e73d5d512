//! The clusters that an empty server may join (docs/design/identity.md, "Callers").
//!
//! The caller is usually member 8, and the address that the server dials is that of server 2.

use super::*;
use crate::base::config::MEMBERS_MAX;

/// Returns an empty founder of the servers 1, 2 and 3, which dials server 2.
fn founding_server() -> Fixture {
    let mut fixture = numbered(Fixture::founder());
    fixture.dial(2);
    fixture
}

#[test]
fn an_empty_server_ignores_a_caller_with_data_that_does_not_know_it() {
    let call = |hello| vec![greeting(8, 8, 1, hello)];
    let pins_this_store = Hello { pins: vec![pin(1, boot(1, 1))], ..member_hello(9) };
    // Empty founders also send each other this refusal, so it is no sign of a cluster.
    let not_listed = frame(8, boot(8, 1), rejection(Refusal::NotAMember, boot(1, 1), None));
    let empty_answer = || probing(2, empty_probe());
    let asks_all = "probe 2, probe 8";
    check(
        empty_server,
        vec![
            ("it records another store", call(member_hello(9)), UNREACHED, asks_all),
            ("it records this store", call(member_hello(1)), ACCEPTED, ""),
            ("it has pinned this store", call(pins_this_store), ACCEPTED, ""),
            ("it is an empty founder", call(founder_hello()), ACCEPTED, ""),
            ("it rejects as an empty founder does", vec![not_listed], CONSUMED, ""),
            (
                "it was pinned while it was empty",
                vec![greeting(8, 8, 1, founder_hello()), plain(8, 8, 1)],
                ACCEPTED,
                "",
            ),
            (
                "it has answered while it was empty",
                vec![empty_answer(), plain(2, 2, 1)],
                ACCEPTED,
                "",
            ),
            (
                "it has answered before another process",
                vec![empty_answer(), probing(202, empty_probe()), plain(2, 2, 1)],
                ACCEPTED,
                "",
            ),
            (
                "another process has answered",
                vec![empty_answer(), plain(8, 8, 1)],
                UNREACHED,
                asks_all,
            ),
        ],
    );
    check(
        || numbered(Fixture::follower()),
        vec![("the server has data", vec![plain(3, 3, 1)], ACCEPTED, "")],
    );
}

#[test]
fn the_probe_of_an_unreached_cluster_makes_an_empty_server_ask_the_configured_servers() {
    let call = || probing(8, request(OWN_LINEAGE));
    let reached = || probing(2, probe(OWN_LINEAGE));
    check(
        founding_server,
        vec![
            ("a request", vec![call()], CONSUMED, "probe 2, probe 3, probe 8, answer 8"),
            ("a response", vec![probing(8, probe(OWN_LINEAGE))], CONSUMED, ""),
            ("an empty caller", vec![probing(8, request(Lineage::NONE))], CONSUMED, "answer 8"),
            ("a reached cluster", vec![reached(), call()], CONSUMED, "answer 8"),
        ],
    );
    check(
        || numbered(Fixture::follower()),
        vec![("the server has data", vec![call()], CONSUMED, "answer 8")],
    );
}

#[test]
fn an_empty_server_applies_to_a_caller_as_soon_as_it_has_reached_its_cluster() {
    let mut fixture = empty_server();
    let declined = fixture.receive_all(&[
        probing(6, probe(OWN_LINEAGE)),
        probing(7, request(OTHER_LINEAGE)),
        probing(8, request(OWN_LINEAGE)),
    ]);
    assert!(!probe_sent_to(8, &declined).is_joining);

    // Only the caller has shown that the cluster has a leader. The server answers the caller again
    // at once, because a leader would ask again only after an election timeout.
    let reached = [probing(2, leaderless_probe(OWN_LINEAGE))];
    let actions = fixture.receive_all(&reached);
    assert_eq!(describe(&actions), "answer 8");
    assert!(probe_sent_to(8, &actions).is_joining);
    assert_eq!(describe(&fixture.receive_all(&reached)), "");

    let actions = fixture.receive_all(&[probing(202, probe(OTHER_LINEAGE))]);
    assert!(!probe_sent_to(7, &actions).is_joining, "it has chosen the first cluster");
}

#[test]
fn no_probe_of_an_empty_server_applies_to_a_cluster_that_it_has_not_reached() {
    let actions = empty_server().receive_all(&[probing(8, request(OTHER_LINEAGE))]);
    let mut applications = Vec::new();
    for action in actions {
        if let Action::Send(to, Body::PeerProbe(probe)) = action {
            if to == id(8) {
                applications.push(probe.is_joining);
            }
        }
    }
    assert_eq!(applications, [false, false], "its own request, and its response");
}

#[test]
fn only_a_joining_server_answers_a_probe_again() {
    // Neither fixture applies to a cluster: `joiner` is no `numbered` server, so an operator must
    // add it, and a founder does not wait to be added.
    let mut joiner = Fixture::joiner();
    joiner.dial(2);
    for mut fixture in [joiner, founding_server()] {
        let frames = [probing(8, request(OWN_LINEAGE)), probing(2, probe(OWN_LINEAGE))];
        assert_eq!(describe(&fixture.receive_all(&frames)), "");
    }
}

/// Otherwise an empty founder would take the server for a founder with another list, and wait.
#[test]
fn an_empty_server_tells_an_empty_caller_that_it_joins() {
    let actions = empty_server().receive_all(&[probing(8, request(Lineage::NONE))]);
    assert!(probe_sent_to(8, &actions).is_joining);
}

#[test]
fn an_unreached_caller_does_not_keep_an_empty_server_from_its_own_cluster() {
    let frames = [probing(8, request(OTHER_LINEAGE)), probing(2, probe(OWN_LINEAGE))];
    let mut fixture = empty_server();
    fixture.receive_all(&frames);
    assert_eq!(fixture.receive(&plain(2, 2, 1)).0, Ok(Verdict::Accept { has_restarted: false }));
}

#[test]
fn an_ignored_caller_forbids_a_bootstrap_if_it_knows_the_server_and_otherwise_delays_it() {
    // The `Hello` records a store for this server, whereas `traffic()` says nothing about it.
    for (body, is_forbidden) in [(Body::Hello(member_hello(9)), true), (traffic(), false)] {
        let mut fixture = numbered(Fixture::open(founding(&[1]), None));
        fixture.receive_all(&[frame(8, boot(8, 1), body)]);
        assert_eq!(fixture.admission.waits_for_approval(), Some(Waiting::LivingCluster(id(8))));
        fixture.pass(LONG);
        assert_eq!(fixture.admission.takes_part_in_raft(), !is_forbidden);
    }
}

#[test]
fn a_server_names_the_caller_that_it_has_long_been_unable_to_reach() {
    let wait = |fixture: &Fixture| fixture.admission.waits_for_stranger(&fixture.node.context());
    let call = || probing(8, request(OWN_LINEAGE));
    for (name, mut fixture, frames, is_named) in [
        ("a probe", empty_server(), vec![call()], true),
        ("a greeting", empty_server(), vec![greeting(8, 8, 1, member_hello(9))], true),
        ("a second caller", empty_server(), vec![call(), probing(9, request(OWN_LINEAGE))], true),
        ("an empty caller", empty_server(), vec![probing(8, request(Lineage::NONE))], false),
        (
            "a reached cluster",
            empty_server(),
            vec![call(), probing(2, probe(OTHER_LINEAGE))],
            false,
        ),
        ("the server has data", numbered(Fixture::follower()), vec![call()], false),
    ] {
        fixture.receive_all(&frames);
        // The caller is named only after six election timeouts.
        fixture.pass_elections(1);
        assert_eq!(wait(&fixture), None, "{name}: its probes may still be answered");

        fixture.pass(LONG);
        let reason = wait(&fixture).map(|wait| wait.to_string());
        assert_eq!(reason.is_some(), is_named, "{name}");
        assert!(reason.is_none_or(|reason| reason.contains("member 8 ")), "{name}");
    }
}

#[test]
fn a_server_remembers_a_bounded_number_of_the_processes_and_clusters_that_it_has_reached() {
    let mut fixture = empty_server();
    let lineage = |number| Lineage::from_bytes([number; 16]);
    for number in 1..=u8::MAX {
        let body = Body::PeerProbe(probe(lineage(number)));
        fixture.receive_all(&[frame(2, boot(number, 1), body)]);
    }

    let cx = fixture.node.context();
    let admission = &fixture.admission;
    let stores = (1..=u8::MAX)
        .filter(|store| admission.may_join_cluster_of(&cx, id(8), boot(*store, 1).store));
    let clusters = (1..=u8::MAX).filter(|number| admission.may_join_cluster(&cx, lineage(*number)));
    // There must be room for all members of a cluster, and the limit is twice that.
    for count in [stores.count(), clusters.count()] {
        assert!((MEMBERS_MAX..=2 * MEMBERS_MAX).contains(&count), "{count}");
    }
}
