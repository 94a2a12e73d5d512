//! The probes of a transport that reaches every address of a name (docs/design/identity.md, "The
//! bootstrap check").

use std::net::IpAddr;

use super::*;
use crate::core::node::admission::bootstrap_check::listening_period;

/// Returns the presence of `member`, on the first boot of its store.
fn presence(source: PresenceSource, member: u8, probe: PeerProbe) -> (PresenceSource, Bytes) {
    (source, probing(member, probe).encode())
}

/// Returns the findings in which `member` has answered at an address of `name`.
fn answer(name: u64, member: u8, probe: PeerProbe) -> Findings {
    let presences = vec![presence(PresenceSource::Asked(id(name)), member, probe)];
    Findings { presences, ..Findings::default() }
}

/// Returns the findings in which `member` has called from an address that ends with its number.
fn call(member: u8, probe: PeerProbe) -> Findings {
    let source = PresenceSource::Caller(IpAddr::from([192, 0, 2, member]));
    Findings { presences: vec![presence(source, member, probe)], ..Findings::default() }
}

impl Fixture {
    fn find(&mut self, findings: Findings) {
        self.admission.check_findings(&self.node.context(), findings, &mut Vec::new());
    }
}

#[test]
fn a_finding_can_forbid_or_delay_a_bootstrap() {
    let misdirected =
        |to| Findings { misdirected: [(id(8), id(to))].into(), ..Findings::default() };
    let forbidden = PeerProbe { only_joins: true, ..empty_probe() };
    // Each case has two expectations: whether the founder at first waits for something besides its
    // listening period, and whether it has still not bootstrapped after a long time.
    for (name, findings, expected) in [
        ("an answer with data", answer(1, 8, probe(OTHER_LINEAGE)), [true, true]),
        ("a call with data", call(8, probe(OTHER_LINEAGE)), [true, true]),
        ("a pending name", Findings { pending: ids(&[4]), ..Findings::default() }, [true, true]),
        // Only a cluster would know the id 201 of this server. That does not prove that the caller
        // has data, so it only delays the bootstrap.
        ("a connection for another id of the server", misdirected(201), [true, false]),
        ("a connection for another server", misdirected(202), [false, false]),
        (
            "a process that only joins",
            call(8, PeerProbe { is_joining: true, ..forbidden }),
            [true, false],
        ),
        // The transport also probes this process, which must not object to its own bootstrap.
        ("its own late presence", answer(1, 1, forbidden), [false, false]),
    ] {
        let mut fixture = numbered(Fixture::open(founding(&[1]), None));
        fixture.find(findings);
        let is_delayed = fixture.admission.waits_for_approval() != Some(Waiting::Calls);
        fixture.pass(LONG);
        assert_eq!([is_delayed, !fixture.admission.takes_part_in_raft()], expected, "{name}");
    }
}

#[test]
fn a_founder_that_answers_probes_but_does_not_greet_is_named_as_missing() {
    let mut fixture = Fixture::open(founding(&[1, 2]), None);
    fixture.find(answer(2, 2, empty_probe()));
    // The bootstrap check gives no reason of its own, so that `waiting` names the missing founder.
    assert_eq!(fixture.admission.waits_for_approval(), None);
    assert_eq!(fixture.admission.waiting(), Some(Waiting::Founders(vec![id(2)])));
}

#[test]
fn an_empty_server_may_join_a_cluster_that_has_answered_but_not_one_that_has_called() {
    let mut fixture = empty_server();
    fixture.find(answer(2, 2, probe(OWN_LINEAGE)));
    fixture.find(call(8, probe(OTHER_LINEAGE)));
    let cx = fixture.node.context();
    assert!(fixture.admission.may_join_cluster(&cx, OWN_LINEAGE));
    assert!(!fixture.admission.may_join_cluster(&cx, OTHER_LINEAGE));
}

#[test]
fn the_wait_for_a_caller_names_its_address() {
    let mut fixture = empty_server();
    // The wait names the first caller that has data, which is member 8.
    fixture.find(call(7, empty_probe()));
    fixture.find(call(8, probe(OTHER_LINEAGE)));
    // Neither another caller nor a frame without an address replaces that name and address.
    fixture.find(call(9, probe(OTHER_LINEAGE)));
    fixture.receive_all(&[probing(8, request(OTHER_LINEAGE))]);
    // An address that becomes known only later is added.
    let mut called_first = empty_server();
    called_first.receive_all(&[probing(8, request(OTHER_LINEAGE))]);
    called_first.find(call(8, probe(OTHER_LINEAGE)));

    for mut fixture in [fixture, called_first] {
        fixture.pass(LONG);
        let wait = fixture.admission.waits_for_stranger(&fixture.node.context());
        let reason = wait.expect("it waits").to_string();
        assert!(reason.contains("member 8 at 192.0.2.8 "), "{reason}");
    }
}

#[test]
fn names_are_probed_by_empty_founders_and_leaders_and_by_all_members_without_a_leader() {
    let with_leader = |leader: Option<u64>| {
        let mut fixture = Fixture::follower();
        fixture.node.leader = leader.map(id);
        fixture
    };
    // An empty founder probes itself, the other founders, the configured members 2 and 4, and the
    // dialed member 5. A member with data probes itself and the configured members.
    for (name, mut fixture, expected) in [
        ("an empty founder", Fixture::founder(), &[1, 2, 3, 4, 5][..]),
        ("`found_at_once`", Fixture::open(founding(&[1, 2]).found_at_once(true), None), &[]),
        ("a joiner", Fixture::joiner(), &[]),
        ("a leader", with_leader(Some(1)), &[1, 2, 4]),
        ("a follower", with_leader(Some(2)), &[]),
        ("a member without a leader", with_leader(None), &[1, 2, 4]),
    ] {
        fixture.node.config.configured_members = ids(&[2, 4]);
        fixture.dial(5);
        let (names, interval) = fixture.admission.names_to_probe(&fixture.node.context());
        assert_eq!(names, ids(expected), "{name}");
        // An empty founder must hear of the cluster while it listens. The period is shortest with
        // several founders.
        assert!(interval < listening_period(2), "{name}");
    }
}
