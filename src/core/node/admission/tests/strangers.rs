//! Contact with other clusters of the same name (docs/design/identity.md, "Two clusters with one
//! name").

use super::*;
use crate::{base::config::MEMBERS_MAX, core::wire::RaftMessage};

/// Returns a Raft message from the first boot of a member's original store.
fn raft(from: u8) -> Frame {
    frame(from.into(), boot(from, 1), Body::Raft(RaftMessage::default()))
}

/// Returns the `Hello` of an older cluster that has another store for member 1. The sender became a
/// member 1 ms after the Unix epoch.
fn older_claim(from: u64, store: u8) -> Frame {
    greeting(from, store, 1, Hello { member_since_ms: 1, ..member_hello(9) })
}

/// Returns the only voter of a cluster that it has restored.
fn restored_voter() -> Fixture {
    let mut fixture = Fixture::sole_voter();
    fixture.node.ancestry.predecessors = [OTHER_LINEAGE].into();
    fixture
}

/// Returns a sole founder whose cluster has gained a second voter.
fn grown_cluster() -> Fixture {
    let mut fixture = Fixture::sole_voter();
    fixture.node.membership = Membership::founding(&ids(&[1, 2]));
    fixture.node.membership.pin(id(2), boot(2, 1).store);
    fixture
}

/// Returns the last voter of a cluster that it has joined.
fn shrunk_cluster() -> Fixture {
    let mut fixture = Fixture::follower();
    fixture.node.membership = Membership::founding(&ids(&[1]));
    fixture.tick();
    fixture
}

fn has_ended(actions: &[Action]) -> bool {
    actions.iter().any(|action| matches!(action, Action::End(_)))
}

#[test]
fn a_member_with_data_reports_a_sender_that_has_another_store_for_its_id() {
    for (name, mut fixture, hello, strangers) in [
        ("another store", Fixture::follower(), member_hello(9), &[8][..]),
        ("this store", Fixture::follower(), member_hello(1), &[]),
        ("an empty member", Fixture::joiner(), member_hello(9), &[]),
    ] {
        fixture.receive_all(&[greeting(8, 8, 1, hello)]);
        assert_eq!(fixture.admission.strangers(&fixture.node.context()), ids(strangers), "{name}");
    }
}

#[test]
fn only_a_founder_that_has_always_been_alone_yields_to_an_older_cluster() {
    let mut with_learner = Fixture::sole_voter();
    with_learner.node.membership.apply(MembershipChange::AddLearner(id(8)));
    // Its own learner 8 has store 7, and the stranger with that id has store 8.
    with_learner.receive_all(&[plain(8, 7, 1)]);
    for (name, mut fixture, yields) in [
        ("a sole voter", Fixture::sole_voter(), true),
        ("a learner with the sender's id", with_learner, true),
        ("a second voter", grown_cluster(), false),
        ("the last voter", shrunk_cluster(), false),
    ] {
        assert_eq!(has_ended(&fixture.receive_all(&[older_claim(8, 8)])), yields, "{name}");
    }
}

#[test]
fn a_restored_sole_voter_yields_only_to_a_cluster_with_a_leader_that_it_has_reached() {
    for (name, probes, yields) in [
        ("an unknown cluster", vec![], false),
        ("a survivor", vec![probing(2, leaderless_probe(OTHER_LINEAGE))], false),
        ("a caller", vec![probing(2, request(OTHER_LINEAGE))], false),
        ("a reached cluster", vec![probing(2, probe(OTHER_LINEAGE))], true),
    ] {
        for frame in [older_claim(2, 2), removal(2, 2)] {
            let mut fixture = numbered(restored_voter());
            fixture.dial(2);
            fixture.dial(3);
            fixture.receive_all(&probes);
            let actions = fixture.receive_all(&[frame]);
            // Neither frame names its lineage, so the member probes the servers that it dials.
            assert!(describe(&actions).starts_with("probe 2, probe 3"), "{name}: {actions:?}");
            assert_eq!(has_ended(&actions), yields, "{name}");
        }
    }
}

/// A server gets a new id when it replaces a lost store, and its cluster removes the first id. If
/// it loses its store again and founds a cluster under the first id, that removal shows that this
/// is a second cluster. The mark in its local record keeps the store from being opened again.
#[test]
fn only_a_removal_marks_the_store_of_a_numbered_sole_voter_as_a_second_cluster() {
    // Member 2 rejects the first boot of member 1, for which it knows store 9.
    let wiped = frame(2, boot(2, 2), rejection(Refusal::Wiped, boot(1, 1), Some(boot(9, 1))));
    // The transport of `quorate serve` names member ids.
    let mut server = numbered(Fixture::sole_voter());
    server.node.config.addresses_by_number = false;
    for (name, mut fixture, frame, is_marked) in [
        ("a removal", numbered(Fixture::sole_voter()), removal(2, 2), true),
        ("a removal over TCP", server, removal(2, 2), true),
        ("another rejection", numbered(Fixture::sole_voter()), wiped, false),
        ("no numbers", Fixture::sole_voter(), removal(2, 2), false),
        ("a second voter", numbered(grown_cluster()), removal(2, 2), false),
    ] {
        assert!(has_ended(&fixture.receive_all(&[frame])), "{name}");
        fixture.persist();
        // This is the next boot of the same store, as the only founder and without a backup.
        let mut identity = StoreIdentity::new(id(1), boot(1, 2), CHECKSUM, None, Some(ids(&[1])));
        let error = identity.restore(fixture.local_record.expect("a record was written")).err();
        assert_eq!(error, is_marked.then_some(LocalRecordError::SecondCluster), "{name}");
    }
}

/// A restored cluster may never have had the first id of a server, and so cannot have removed it.
#[test]
fn another_cluster_at_the_address_of_a_missing_server_gets_the_hello_for_that_server() {
    for (name, from, probe, elections, is_greeted) in [
        ("its server", 203, probe(OTHER_LINEAGE), 4, true),
        ("a member that may run", 203, probe(OTHER_LINEAGE), 1, false),
        ("a caller", 203, request(OTHER_LINEAGE), 4, false),
        ("an empty server", 203, empty_probe(), 4, false),
        ("another server", 208, probe(OTHER_LINEAGE), 4, false),
    ] {
        let mut fixture = numbered(Fixture::follower());
        fixture.pass_elections(elections);
        let actions = fixture.receive_all(&[probing(from, probe)]);
        let claim = actions.iter().find_map(|action| match action {
            Action::Send(to, Body::Hello(hello)) => {
                Some((*to, hello.receiver, hello.member_since_ms > 0))
            }
            _ => None,
        });
        assert_eq!(claim, is_greeted.then_some((id(203), Some(boot(3, 1).store), true)), "{name}");
    }
}

#[cfg(feature = "tcp")]
#[test]
fn only_a_younger_sole_founder_stops_for_a_cluster_that_its_owner_reports() {
    for (name, mut fixture, rival_since_ms, stops) in [
        ("an older cluster", Fixture::sole_voter(), 1, true),
        ("a younger cluster", Fixture::sole_voter(), u64::MAX, false),
        ("a second voter", grown_cluster(), 1, false),
        ("the last voter", shrunk_cluster(), 1, false),
    ] {
        let mut actions = Vec::new();
        let cx = fixture.node.context();
        fixture.admission.yield_if_second_cluster(&cx, rival_since_ms, &mut actions);
        assert_eq!(has_ended(&actions), stops, "{name}");
        fixture.persist();
        let mut identity = StoreIdentity::new(id(1), boot(1, 2), CHECKSUM, None, Some(ids(&[1])));
        let error = identity.restore(fixture.local_record.expect("a record was written")).err();
        assert_eq!(error == Some(LocalRecordError::SecondCluster), stops, "{name}");
    }
}

#[test]
fn a_member_that_has_just_lost_its_leader_asks_its_peers_about_a_stranger() {
    // The sender knows this member's store, but so would a member of a copy of the cluster. The
    // member therefore does not take the sender's word, and greets its peers to get their pins.
    let claim = vec![greeting(8, 8, 1, member_hello(1))];
    check(
        || {
            let mut fixture = Fixture::follower();
            fixture.node.leader = None;
            fixture
        },
        vec![("its own word", claim, "no member has reported it yet", "greet 2, greet 3, greet 4")],
    );
}

#[test]
fn a_member_without_a_leader_follows_a_stranger_that_was_empty_at_its_probe() {
    let claim = || greeting(8, 8, 1, member_hello(1));
    check(
        leaderless,
        vec![("it was empty at its probe", vec![probing(8, empty_probe()), claim()], ACCEPTED, "")],
    );
}

#[test]
fn an_empty_member_chooses_the_first_cluster_that_shows_a_leader() {
    let first = || probing(8, leaderless_probe(OWN_LINEAGE));
    for (name, frames, has_chosen) in [
        ("a probe without a leader", vec![first()], false),
        ("other traffic", vec![first(), plain(8, 8, 1)], false),
        ("a Raft message", vec![first(), raft(8)], true),
        (
            "a later leader without a lineage",
            vec![probing(8, probe(OWN_LINEAGE)), probing(7, probe(Lineage::NONE))],
            true,
        ),
    ] {
        let mut fixture = Fixture::joiner();
        fixture.receive_all(&frames);
        fixture.receive_all(&[probing(9, probe(OTHER_LINEAGE))]);
        // A member that has chosen the first cluster refuses the second.
        assert_eq!(fixture.receive(&raft(9)).0.is_err(), has_chosen, "{name}");
    }
}

/// Returns a joiner that has pinned a store of member 8 which a restore has replaced since. That
/// store has also shown that it has term 5 on disk, a *promise* that a later boot must keep.
fn joiner_with_outdated_pin() -> Fixture {
    let mut fixture = Fixture::joiner();
    fixture.receive_all(&[plain(8, 9, 1)]);
    fixture.admission.record_promise(id(8), DurablePromise { term: 5, vote: 0, index: 0 });
    fixture
}

#[test]
fn an_empty_member_gives_up_a_pin_only_for_a_store_of_the_cluster_that_it_joins() {
    let chosen = || probing(8, probe(OWN_LINEAGE));
    let unchosen = probing(8, leaderless_probe(OWN_LINEAGE));
    // This boot of the new store reports term 0, and would be rejected under the old promise.
    let restart = greeting(8, 8, 2, answer_after(boot(8, 1)));
    check(
        joiner_with_outdated_pin,
        vec![
            ("its cluster", vec![chosen(), plain(8, 8, 1)], ACCEPTED, ""),
            ("the old store's promise", vec![chosen(), plain(8, 8, 1), restart], RESTARTED, ""),
            ("no leader", vec![unchosen, plain(8, 8, 1)], WIPED, "reject 8 as Wiped"),
            (
                "an earlier boot of the new store",
                vec![chosen(), plain(8, 8, 2), plain(8, 8, 1)],
                ROLLED_BACK,
                "reject 8 as RolledBack",
            ),
        ],
    );
    check(
        || {
            let mut fixture = joiner_with_outdated_pin();
            fixture.receive_all(&[chosen()]);
            fixture.node.membership = Membership::founding(&ids(&[1, 2]));
            fixture.node.lineage = OWN_LINEAGE;
            fixture
        },
        vec![("it has data by now", vec![plain(8, 8, 1)], WIPED, "reject 8 as Wiped")],
    );
}

#[test]
fn a_member_keeps_the_probes_of_a_whole_cluster_but_not_of_every_caller() {
    let probe_of = |from| frame(from, boot(8, 1), Body::PeerProbe(probe(OWN_LINEAGE)));
    let mut fixture = Fixture::follower();
    for from in 100..400 {
        fixture.receive_all(&[probe_of(from)]);
    }
    // A repeated probe replaces only itself.
    fixture.receive_all(&[probe_of(399)]);
    let kept = (100..400).filter(|from| fixture.admission.strangers.has_probe_of(id(*from)));
    assert_eq!(kept.count(), MEMBERS_MAX);
}

/// A *copy* is a server that runs on a copy of another's store. Peers send the frames for its id to
/// the original, so a voter that accepts connections but never answers is the only symptom.
#[test]
fn a_server_suspects_that_it_is_a_copy_only_if_a_connected_voter_has_never_answered() {
    for (name, heals, frames, suspects) in [
        ("no answer", true, vec![], true),
        ("a host that does not heal", false, vec![], false),
        ("an earlier frame", true, vec![plain(3, 3, 1)], false),
        // Server 3 has lost its store, and has the new id 203. It then answers only with probes.
        ("a probe of its new id", true, vec![probing(203, empty_probe())], false),
    ] {
        let mut fixture = numbered(leaderless());
        fixture.node.config.heals = heals;
        fixture.dial(3);
        fixture.receive_all(&frames);
        fixture.pass_elections(2);
        let wait = fixture.admission.waits_as_ignored(&fixture.node.context(), &ids(&[3]));
        assert_eq!(wait.is_some(), suspects, "{name}");
    }
}
