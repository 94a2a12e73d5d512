//! Decisions of the controller that depend on exact sequences of statuses and probes
//! (docs/design/instances.md).
//!
//! The tests run one `Controller` without I/O, in virtual time. They either pass it each input by
//! hand, or use a `Harness`, which answers its probes. The controller is member 1 with the nonce 1.
//! An address such as `a:1` is a host and a port. `a`, `b` and `c` are founders, and other names
//! are not. Member 9 is usually a stranger or a newcomer.

mod addresses;
mod anchors;
mod connections;
mod harness;
mod impostors;
mod joining;
mod leading;
mod recovery;
mod rivals;
mod warnings;

use std::net::IpAddr;

use self::harness::Harness;
use super::*;
use crate::{
    base::{
        config::Config,
        id::{Boot, ClusterId, StoreId},
    },
    core::node::{Conflict, MemberEntry, Node, Restored, bootstrap_check::REQUEST_LIFETIME},
    member::introduction::{InstanceStage, Introduction, LogPosition, PeerEntry},
    transport::tcp::{Answer, ProbeError, ProbeOutcome},
};

/// The lineage of the controller's own cluster.
const OWN: Lineage = Lineage::from_bytes([1; 16]);
const OTHER: Lineage = Lineage::from_bytes([2; 16]);

fn id(number: u64) -> NodeId {
    NodeId::new(number).expect("not 0")
}

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Member 1, listening on all interfaces, with the founders `a:1` and `b:1`.
fn controller() -> Controller {
    let mut controller = Controller::new(settings());
    controller.node_started(id(1), 1, NodeStart::Resume, at(0));
    controller
}

fn settings() -> Settings {
    Settings {
        cluster: "a".to_owned(),
        founders: ["a:1", "b:1"].map(str::to_owned).into(),
        seeds: BTreeSet::new(),
        found_at_once: false,
        never_found: false,
        is_in_process: false,
        are_founders_temporary: false,
        advertise: None,
        listen: ([0, 0, 0, 0], 1).into(),
        session_ttl: at(10),
        nonce: 1,
        anchor: None,
    }
}

/// The status of member 1 of five voters, without a leader.
fn status() -> Status {
    let config = Config::joining(ClusterId::named("a"), id(1)).build().expect("valid");
    let restored = Restored::new(StoreId::from_bytes([1; 16]), Boot { counter: 1, nonce: 0 });
    let mut status = Node::open(config, restored).expect("it is empty").status();
    status.belongs = true;
    status.waiting = None;
    status.lineage = OWN;
    status.members = (1..=5).map(|it| (id(it), MemberEntry::new(true, None))).collect();
    status
}

/// Returns the introduction of member `number` at `b:1`, whose nonce is that number too.
fn member(number: u64, lineage: Lineage) -> Introduction {
    Introduction {
        nonce: number,
        stage: InstanceStage::Member,
        id: Some(id(number)),
        location: Location::at("b:1"),
        lineage: Some(lineage),
        log_end: LogPosition { term: 1, index: 1 },
        ..Introduction::default()
    }
}

/// Lets a probe of `address` return `response`.
fn hear(controller: &mut Controller, address: &str, response: &Introduction, now: Duration) {
    hear_bytes(controller, address, response.encode(), now);
}

/// Like `hear`, with the encoded response. The probe has left from the IP address 10.0.0.9.
fn hear_bytes(controller: &mut Controller, address: &str, bytes: Vec<u8>, now: Duration) {
    let answer = Answer { bytes, local_ip: Some(IpAddr::from([10, 0, 0, 9])) };
    let outcome = ProbeOutcome { sockets: Vec::new(), socket: None, result: Ok(answer) };
    controller.probe_finished(address, outcome, now);
}

/// Lets a probe of `address` reach the controller's own process.
fn hear_itself(controller: &mut Controller, address: &str, now: Duration) {
    hear(controller, address, &Introduction { nonce: 1, ..Introduction::default() }, now);
}

/// Lets a probe of `address` fail.
fn miss(controller: &mut Controller, address: &str, now: Duration) {
    let result = Err(ProbeError::silent("the lookup has failed"));
    let outcome = ProbeOutcome { sockets: Vec::new(), socket: None, result };
    controller.probe_finished(address, outcome, now);
}

/// Returns the controller of an instance without a store, which was asked to found a cluster.
fn empty(settings: Settings) -> Controller {
    let mut controller = Controller::new(settings);
    controller.store_absent(false, at(0));
    controller.ask_to_found(REQUEST_LIFETIME, at(0));
    controller
}

/// Returns the store of member 1, with an empty log.
fn own_store() -> UnstartedStore {
    UnstartedStore {
        id: id(1),
        lineage: OWN,
        predecessors: Vec::new(),
        log_end: Default::default(),
    }
}

/// Returns the entry that a peer reports for a member at `address`.
fn entry(number: u64, address: &str) -> PeerEntry {
    PeerEntry {
        id: id(number),
        location: Location::at(address),
        is_member: true,
        is_learner: false,
        is_synced: false,
        is_unreachable: false,
    }
}

/// Returns the address that the controller knows for a member.
fn address_of(controller: &Controller, number: u64) -> Option<&str> {
    controller.directory.get(id(number)).map(|location| location.address.as_str())
}

fn warns(controller: &Controller, text: &str) -> bool {
    controller.report.for_node.warnings.iter().any(|warning| warning.contains(text))
}

/// Returns whether the controller stops its node, given this status and response from `b:1`.
fn stops(controller: &mut Controller, status: &Status, peer: &Introduction, now: Duration) -> bool {
    hear(controller, "b:1", peer, now);
    controller.turn(Some(status.clone()), Links::default(), now).contains(&Action::StopNode(id(1)))
}

/// The member must have been without a quorum for 10 s in a row.
#[test]
fn a_member_moves_to_a_successor_only_after_it_has_been_without_a_quorum() {
    let mut controller = controller();
    let electing = status();
    let mut isolated = status();
    isolated.waiting = Some(Waiting::Voters([3, 4, 5].map(id).into()));
    let successor = Introduction { succeeded: [OWN].into(), ..member(9, OTHER) };
    assert!(!stops(&mut controller, &electing, &successor, at(1)));
    assert!(!stops(&mut controller, &electing, &successor, at(60)), "a quorum responds");
    assert!(!stops(&mut controller, &isolated, &successor, at(61)));
    assert!(!stops(&mut controller, &electing, &successor, at(66)));
    assert!(!stops(&mut controller, &isolated, &successor, at(67)));
    assert!(!stops(&mut controller, &isolated, &successor, at(75)), "the others were back");
    assert!(stops(&mut controller, &isolated, &successor, at(77)));
}

#[test]
fn a_member_that_cannot_vote_moves_to_a_successor_unless_it_has_a_leader() {
    let successor = Introduction { succeeded: [OWN].into(), ..member(9, OTHER) };
    // The member has lost the tail of its log, or its state has diverged. It then reports that in
    // place of missing voters, so 10 s without a leader count as being without a quorum.
    for waiting in [Waiting::CutTail, Waiting::GoodState] {
        let mut controller = controller();
        let mut status = status();
        status.waiting = Some(waiting);
        status.leader = Some(id(2));
        assert!(!stops(&mut controller, &status, &successor, at(1)));
        assert!(!stops(&mut controller, &status, &successor, at(60)));
        status.leader = None;
        assert!(!stops(&mut controller, &status, &successor, at(61)));
        assert!(stops(&mut controller, &status, &successor, at(71)));
    }
}

#[test]
fn neither_a_cluster_itself_nor_an_unrelated_one_is_its_successor() {
    let mut controller = controller();
    let mut isolated = status();
    isolated.waiting = Some(Waiting::Voters([3, 4, 5].map(id).into()));
    // The peer claims to have replaced this cluster, but has the same lineage or none.
    for (lineage, now) in [(Some(OWN), 0), (Some(OWN), 20), (None, 40)] {
        let peer = Introduction { succeeded: [OWN].into(), lineage, ..member(2, OWN) };
        assert!(!stops(&mut controller, &isolated, &peer, at(now)));
    }
    assert!(!stops(&mut controller, &isolated, &member(9, OTHER), at(60)), "it is unrelated");
}

#[test]
fn another_cluster_is_reported_and_its_addresses_are_ignored() {
    let mut controller = controller();
    controller.turn(Some(status()), Links::default(), at(0));
    hear(&mut controller, "b:1", &member(2, OTHER), at(1));
    controller.turn(None, Links::default(), at(1));
    assert_eq!(
        controller.report.for_node.conflict,
        Some(Conflict { address: "b:1".into(), lineage: Some(OTHER) })
    );
    assert!(controller.report.for_node.warnings.iter().any(|it| it.contains("split brain")));
    assert_eq!(controller.directory.get(id(2)), None);

    controller.set_succeeded([OTHER].into());
    controller.turn(None, Links::default(), at(2));
    assert_eq!(controller.report.for_node.conflict, None, "it is a predecessor");
}

#[test]
fn members_that_only_peers_know_of_are_dialed() {
    let mut controller = controller();
    let applicant = PeerEntry { is_member: false, ..entry(9, "applicant:1") };
    let peers = vec![entry(8, "new:1"), applicant];
    hear(&mut controller, "b:1", &Introduction { peers, ..member(2, OWN) }, at(0));
    let actions = controller.turn(Some(status()), Links::default(), at(0));
    let dial = |number, address: &str| {
        Action::Transport(TransportAction::Dial(id(number), address.into()))
    };
    assert!(actions.contains(&dial(8, "new:1")));
    assert!(!actions.contains(&dial(9, "applicant:1")));
}

#[test]
fn the_address_of_a_sidecar_is_not_announced_first() {
    let mut controller = controller();
    // A proxy beside the peer makes it see the probe come from a loopback address.
    let response = Introduction { seen: "127.0.0.6".into(), ..member(2, OWN) };
    hear(&mut controller, "a:1", &response, at(0));
    hear(&mut controller, "b:1", &response, at(0));
    assert_eq!(controller.location().address, "10.0.0.9:1");
}

#[test]
fn a_leader_is_reported_as_unreachable_only_if_the_next_status_still_names_it() {
    let mut controller = controller();
    let status = Status { leader: Some(id(2)), ..status() };
    // One turn without a connection is not enough, because the status may be older than the loss of
    // the connection.
    let mut waiting = |connected: &[NodeId]| {
        let links = Links { connected: connected.iter().copied().collect(), ..Links::default() };
        controller.turn(Some(status.clone()), links, at(1));
        controller.waiting().map(str::to_owned)
    };
    assert_eq!(waiting(&[id(2)]), None);
    assert_eq!(waiting(&[]), None);
    assert!(waiting(&[]).is_some_and(|it| it.contains("cannot connect to the leader")));
}

/// Lets both founders answer as empty instances. The one at `a:1` is the controller itself.
fn hear_empty_founders(controller: &mut Controller, now: Duration) {
    for (nonce, address) in [(1, "a:1"), (2, "b:1")] {
        let empty = Introduction { nonce, stage: InstanceStage::Empty, ..Introduction::default() };
        hear(controller, address, &empty, now);
    }
}

/// Takes a turn after both founders have answered, and returns whether it begins a bootstrap.
fn bootstraps(controller: &mut Controller, now: Duration) -> bool {
    hear_empty_founders(controller, now);
    let actions = controller.turn(None, Links::default(), now);
    actions.iter().any(|action| matches!(action, Action::Bootstrap(..)))
}

/// The objection here is a caller that wants to join an existing cluster. Empty founders listen for
/// one for 3 s before they bootstrap.
#[test]
fn an_objection_suspends_a_bootstrap_that_has_begun() {
    let mut controller = empty(settings());
    assert!(!bootstraps(&mut controller, at(0)));
    assert!(bootstraps(&mut controller, at(4)));
    controller.node_started(id(1), 1, NodeStart::Bootstrap, at(4));
    controller.turn(None, Links::default(), at(4));
    assert!(!controller.report.for_node.suspends_bootstrap);
    let joiner =
        Introduction { nonce: 9, stage: InstanceStage::Joining, ..Introduction::default() };
    controller.respond(IpAddr::from([10, 0, 0, 7]), &joiner.encode(), at(5));
    controller.turn(None, Links::default(), at(5));
    assert!(controller.report.for_node.suspends_bootstrap);
}

#[test]
fn founders_wait_for_a_seed_that_is_still_reading_its_data() {
    let mut controller = empty(Settings { seeds: ["c:1".into()].into(), ..settings() });
    for seconds in 0..20 {
        // A process answers with no bytes until it has read its directory.
        let result = Ok(Answer { bytes: Vec::new(), local_ip: None });
        let outcome = ProbeOutcome { sockets: Vec::new(), socket: None, result };
        controller.probe_finished("c:1", outcome, at(seconds));
        assert!(!bootstraps(&mut controller, at(seconds)));
    }
    assert!(controller.waiting().unwrap().contains("c:1 (it is still starting)"));
    let empty = Introduction { nonce: 3, stage: InstanceStage::Empty, ..Introduction::default() };
    hear(&mut controller, "c:1", &empty, at(20));
    assert!(bootstraps(&mut controller, at(20)));
}

#[test]
fn a_learner_that_restarts_does_not_wait_for_the_probe_of_a_silent_founder() {
    let mut status = Status { leader: Some(id(2)), ..status() };
    status.members.insert(id(1), MemberEntry::new(false, None));
    // No founder has been probed. After a restart, the saved addresses tell that member 1 is not a
    // founder, so it expects no promotion.
    assert!(!controller().awaits_promotion(&status));
    let mut newcomer = Controller::new(settings());
    newcomer.node_started(id(1), 1, NodeStart::Join(None), at(0));
    assert!(newcomer.awaits_promotion(&status), "that founder may be the newcomer itself");
}

#[test]
fn an_instance_on_all_interfaces_is_bound_only_to_loopback_addresses() {
    // The instance listens on `0.0.0.0:1`. `is_bound_to` is whether an address is known to lead to
    // it without a probe.
    let cases = [("127.0.0.1:1", true), ("0.0.0.0:1", true), ("127.0.0.1:2", false)];
    for (address, is_own) in cases.into_iter().chain([("10.0.0.5:1", false), ("a:1", false)]) {
        assert_eq!(settings().is_bound_to(address), is_own, "{address}");
    }
}

#[test]
fn a_restarted_member_dials_before_its_first_status() {
    let mut controller = controller();
    controller.directory().set(id(2), Location::at("c:1"));
    assert!(controller.update_dials(at(0)).contains(&TransportAction::Dial(id(2), "c:1".into())));
}

#[test]
fn a_newcomer_that_finds_a_second_cluster_applies_only_to_the_first() {
    let mut newcomer = Controller::new(settings());
    newcomer.store_absent(false, at(0));
    hear(&mut newcomer, "a:1", &member(2, OWN), at(1));
    let actions = newcomer.turn(None, Links::default(), at(1));
    let lineage = actions.iter().find_map(|action| match action {
        Action::Join(cluster) => Some(cluster.lineage),
        _ => None,
    });
    newcomer.node_started(id(9), 1, NodeStart::Join(lineage.expect("it joins")), at(1));
    hear(&mut newcomer, "b:1", &member(3, OTHER), at(1));
    newcomer.turn(None, Links::default(), at(1));
    assert!(newcomer.waiting().is_some_and(|why| why.contains("found two clusters")));
    let application = newcomer.introduction();
    assert_eq!((application.stage, application.id), (InstanceStage::Joining, Some(id(9))));
    // `may_share` is whether the sender can belong to that lineage.
    assert!(application.may_share(Some(OWN)));
    assert!(!application.may_share(Some(OTHER)));
}

/// The first cluster may have added that id already. The node is stopped, so that the next one gets
/// another id.
#[test]
fn a_newcomer_does_not_apply_to_a_second_cluster_under_the_same_id() {
    let mut newcomer = Controller::new(settings());
    newcomer.store_absent(false, at(0));
    newcomer.node_started(id(9), 1, NodeStart::Join(Some(OWN)), at(1));
    hear(&mut newcomer, "b:1", &member(3, OTHER), at(60));
    assert!(newcomer.turn(None, Links::default(), at(60)).contains(&Action::StopNode(id(9))));
    assert_eq!(newcomer.introduction().id, None);
}

/// The newcomer joins a cluster whose member is starting, and names no lineage yet. Both clusters
/// would add an applicant without one.
#[test]
fn a_newcomer_that_names_no_lineage_withdraws_when_it_finds_a_second_cluster() {
    let mut newcomer = Controller::new(settings());
    newcomer.store_absent(false, at(0));
    newcomer.node_started(id(9), 1, NodeStart::Join(None), at(1));
    let mut stops = |address, peer: Introduction| {
        hear(&mut newcomer, address, &peer, at(1));
        newcomer.turn(None, Links::default(), at(1)).contains(&Action::StopNode(id(9)))
    };
    assert!(!stops("a:1", Introduction { lineage: None, ..member(2, OWN) }));
    assert!(stops("b:1", member(3, OTHER)));
}

#[test]
fn a_newcomer_does_not_apply_until_a_member_has_described_its_cluster() {
    let joins = |newcomer: &mut Controller| {
        let actions = newcomer.turn(None, Links::default(), at(60));
        assert!(!actions.iter().any(|action| matches!(action, Action::Bootstrap(..))));
        actions.iter().any(|action| matches!(action, Action::Join(_)))
    };
    let mut newcomer = Controller::new(settings());
    newcomer.store_absent(false, at(0));
    // This member's node has not reported its first status, so it names no lineage and no members.
    // With the nonce 1, the newcomer would take the response for its own.
    let starting = Introduction { nonce: 2, ..controller().introduction() };
    assert_eq!(starting.stage, InstanceStage::Member);
    hear(&mut newcomer, "a:1", &starting, at(60));
    assert!(!joins(&mut newcomer));
    hear(&mut newcomer, "a:1", &Introduction { lineage: Some(OWN), ..starting }, at(60));
    assert!(joins(&mut newcomer));
}

/// Returns the response to a request from `caller`, which comes from the IP address 10.0.0.7.
fn call(controller: &mut Controller, caller: &Introduction, now: Duration) -> Introduction {
    let response = controller.respond(IpAddr::from([10, 0, 0, 7]), &caller.encode(), now);
    Introduction::decode(&response).expect("it is an introduction")
}

#[test]
fn a_member_is_followed_to_a_new_address_only_once_the_old_one_is_silent() {
    let mut controller = controller();
    let location = Location { boot: 9, ..Location::at("elsewhere:1") };
    let moved = Introduction { nonce: 7, location, ..member(2, OWN) };
    let address = |controller: &Controller| controller.directory.get(id(2)).unwrap().name().clone();
    // Only an answer from the old address after the first call shows that both processes run. The
    // field `original` of the response then tells the caller where its original runs.
    for second in 0..3 {
        hear(&mut controller, "b:1", &member(2, OWN), at(second));
        let original = call(&mut controller, &moved, at(second)).original;
        assert_eq!(original.as_deref(), (second > 0).then_some("b:1"));
        assert_eq!(address(&controller), "b:1");
        controller.turn(None, Links::default(), at(second));
    }
    let connected = Links { connected: [id(2)].into(), ..Links::default() };
    controller.turn(Some(status()), connected, at(3));
    assert!(
        controller.report.for_node.warnings.iter().any(|it| it.contains("10.0.0.7 runs on a copy"))
    );

    miss(&mut controller, "b:1", at(4));
    call(&mut controller, &moved, at(4));
    assert_eq!(address(&controller), "b:1", "the connection still works");
    controller.turn(None, Links::default(), at(5));
    assert_eq!(address(&controller), "elsewhere:1", "it need not call again");
    assert_eq!(call(&mut controller, &moved, at(5)).original, None);
}

/// Here the successor is the process that the member has restarted as, at another address.
#[test]
fn a_late_answer_of_a_stopped_member_does_not_make_its_successor_a_copy() {
    let mut controller = controller();
    hear(&mut controller, "b:1", &member(2, OWN), at(0));
    controller.turn(Some(status()), Links::default(), at(1));
    let location = Location { boot: 9, ..Location::at("elsewhere:1") };
    let moved = Introduction { nonce: 7, location, ..member(2, OWN) };
    call(&mut controller, &moved, at(2));
    controller.turn(None, Links::default(), at(2));
    // This answers a probe from before the call, so the old process may have stopped since.
    hear(&mut controller, "b:1", &member(2, OWN), at(5));
    assert_eq!(call(&mut controller, &moved, at(5)).original, None);

    // This turn sends a new probe, whose answer shows that both processes run.
    controller.turn(None, Links::default(), at(5));
    hear(&mut controller, "b:1", &member(2, OWN), at(6));
    assert_eq!(call(&mut controller, &moved, at(6)).original.as_deref(), Some("b:1"));
}

/// An instance that has had a leader may be the original, which a quorum of copies would report as
/// a copy too.
#[test]
fn a_copy_stops_when_it_is_told_of_its_original_unless_it_has_had_a_leader() {
    for has_had_leader in [false, true] {
        let mut controller = controller();
        let leader = has_had_leader.then_some(id(2));
        controller.turn(Some(Status { leader, ..status() }), Links::default(), at(0));
        let response = Introduction { original: Some("a:1".into()), ..member(2, OWN) };
        hear(&mut controller, "b:1", &response, at(2));
        let waiting = Some(Waiting::Voters([3, 4, 5].map(id).into()));
        let actions =
            controller.turn(Some(Status { waiting, ..status() }), Links::default(), at(2));
        assert_eq!(actions.contains(&Action::RejectCopy("a:1".into())), !has_had_leader);
        // The warning ends 15 s after the last report of an original, so it disappears once the
        // other instance has stopped.
        assert_eq!(controller.copy_warnings(at(3)).len(), 1);
        assert_eq!(controller.copy_warnings(at(60)).len(), 0);
    }
}

#[test]
fn an_empty_founder_joins_a_caller_only_if_that_calls_it_as_the_founder_that_it_is() {
    let founders = settings().founders;
    // `vacancy` is the founder address at which the caller has looked for this instance, which is
    // at `a:1`.
    for (vacancy, founders, joins) in [
        (Some(""), founders.clone(), false),
        (Some("b:1"), founders.clone(), false),
        (Some("a:1"), founders.clone(), true),
        (None, founders, false),
    ] {
        let mut founder = Controller::new(settings());
        founder.store_absent(false, at(0));
        hear_empty_founders(&mut founder, at(0));
        let vacancy = vacancy.map(str::to_owned);
        let location = Location::at("x:1");
        call(
            &mut founder,
            &Introduction { vacancy, founders, location, ..member(9, OTHER) },
            at(1),
        );
        let actions = founder.turn(None, Links::default(), at(1));
        assert_eq!(actions.iter().any(|action| matches!(action, Action::Join(_))), joins);
        // In every case, the founder records durably that a cluster exists.
        assert!(actions.contains(&Action::RememberCluster));
        if !joins {
            assert!(!bootstraps(&mut founder, at(60)));
            assert!(founder.waiting().unwrap().contains("x:1 (from 10.0.0.7) has contacted"));
            assert_eq!(founder.directory.get(id(9)), None);
        }
    }
}
