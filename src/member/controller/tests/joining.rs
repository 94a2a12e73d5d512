//! The decisions of an instance without data: which cluster it joins, and when it bootstraps one.
//!
//! A member without a lineage runs an old release.

use super::*;
use crate::member::anchor::Patience;
use crate::member::introduction::Anchored;

/// Takes a turn, and returns the lineage of the cluster that the instance joins, if it does.
/// `Some(None)` is a cluster that names no lineage.
fn joins(controller: &mut Controller, now: Duration) -> Option<Option<Lineage>> {
    controller.turn(None, Links::default(), now).into_iter().find_map(|action| match action {
        Action::Join(cluster) => Some(cluster.lineage),
        _ => None,
    })
}

fn waits_for(controller: &Controller, text: &str) -> bool {
    controller.waiting().is_some_and(|reason| reason.contains(text))
}

#[test]
fn an_instance_does_not_respond_before_it_has_read_its_directory() {
    let mut controller = Controller::new(settings());
    assert!(
        controller.respond(IpAddr::from([10, 0, 0, 7]), &member(2, OWN).encode(), at(0)).is_empty()
    );
}

#[test]
fn an_instance_calls_itself_empty_only_while_it_may_bootstrap() {
    for (has_met_cluster, stage) in [(false, InstanceStage::Empty), (true, InstanceStage::Joining)]
    {
        let mut controller = Controller::new(settings());
        controller.store_absent(has_met_cluster, at(0));
        assert_eq!(controller.ask_to_found(REQUEST_LIFETIME, at(0)), !has_met_cluster);
        controller.turn(None, Links::default(), at(0));
        let own = controller.introduction();
        assert_eq!((own.stage, own.asks_to_found), (stage, !has_met_cluster));
    }
    // With an anchor, the record decides who founds, so no instance counts as an empty founder.
    assert_eq!(empty(harness::anchored_settings()).introduction().stage, InstanceStage::Joining);
}

#[test]
fn a_cluster_is_recorded_once_and_only_if_it_has_been_met() {
    let remembers = |controller: &mut Controller| {
        controller.turn(None, Links::default(), at(1)).contains(&Action::RememberCluster)
    };
    let mut controller = empty(settings());
    assert!(!remembers(&mut controller));
    call(&mut controller, &member(2, OWN), at(1));
    assert!(remembers(&mut controller));
    assert!(!remembers(&mut controller));
    // Having met a cluster suspends a bootstrap only if a node has already begun one.
    assert!(!controller.report.for_node.suspends_bootstrap, "there is no node");

    // This is a running member of three voters.
    let mut member = Harness::new(&["a:1", "b:1", "c:1"], 3);
    assert!(!member.run(1).contains(&Action::RememberCluster), "its store is the record");
    assert!(!member.controller.report.for_node.suspends_bootstrap);
}

#[test]
fn a_cluster_at_an_address_that_is_not_configured_is_not_joined() {
    let mut controller = empty(settings());
    hear(&mut controller, "x:1", &member(2, OWN), at(0));
    assert_eq!(joins(&mut controller, at(0)), None);

    let of_old_release =
        Introduction { lineage: None, peers: vec![entry(3, "y:1")], ..member(3, OWN) };
    call(&mut controller, &of_old_release, at(0));
    assert_eq!(joins(&mut controller, at(0)), None);
}

#[test]
fn a_former_member_joins_a_caller_of_its_own_cluster_or_of_the_successor() {
    // `succeeded` has the clusters that the caller's cluster has replaced in a rescue.
    let successor = Introduction { succeeded: [OWN].into(), ..member(2, OTHER) };
    for (caller, joined) in [
        (member(2, OWN), Some(Some(OWN))),
        (successor, Some(Some(OTHER))),
        (member(2, OTHER), None),
    ] {
        let mut controller = empty(settings());
        // The instance has belonged to `OWN` before it lost its store.
        controller.directory().set_lineage(OWN);
        call(&mut controller, &caller, at(0));
        assert_eq!(joins(&mut controller, at(0)), joined);
        assert!(!waits_for(&controller, "has contacted"), "it waits for its own cluster");
    }
}

#[test]
fn a_joining_node_follows_the_members_of_its_cluster_and_passes_their_addresses_on() {
    let mut controller = empty(settings());
    controller.directory().set(id(2), Location::at("old:1"));
    controller.node_started(id(9), 1, NodeStart::Join(Some(OWN)), at(0));
    call(&mut controller, &member(2, OWN), at(0));
    assert_eq!(address_of(&controller, 2), Some("b:1"));
    assert!(controller.introduction().peers.iter().any(|entry| entry.id == id(2)));
}

#[test]
fn the_number_of_clusters_that_an_instance_remembers_is_bounded() {
    let mut controller = empty(settings());
    // Each response comes from another cluster. The instance accepts 64 (`MEMBERS_MAX`), and
    // ignores the last.
    for number in 1..=65 {
        let peer = member(u64::from(number) + 1, Lineage::from_bytes([number; 16]));
        hear(&mut controller, "b:1", &peer, at(0));
    }
    assert_eq!(controller.peers.introductions().count(), 64);
}

#[test]
fn an_anchor_is_named_as_the_obstacle_only_if_a_member_has_one() {
    for (stage, has_anchor, is_named) in [
        (InstanceStage::Member, true, true),
        (InstanceStage::Joining, true, false),
        (InstanceStage::Member, false, false),
    ] {
        let mut controller = empty(settings());
        let anchored = has_anchor.then(Anchored::default);
        let peer = Introduction { stage, anchored, lineage: None, ..member(2, OWN) };
        hear(&mut controller, "b:1", &peer, at(0));
        assert_eq!(joins(&mut controller, at(0)), None);
        assert_eq!(waits_for(&controller, "has an anchor"), is_named);
    }
}

/// A rescue replaces a cluster for certain. A restore may be a mistake, so it replaces its
/// predecessor only once it serves, or once a majority of the founders lack the old data. An
/// instance that still sees two clusters joins neither.
#[test]
fn a_replaced_cluster_is_ignored_unless_it_still_serves() {
    let rescued = Introduction { succeeded: [OWN].into(), ..member(3, OTHER) };
    let restored = Introduction { predecessors: [OWN].into(), ..member(3, OTHER) };
    let serving = |peer: &Introduction| Introduction { is_serving: true, ..peer.clone() };
    let survivor = member(2, OWN);
    for (old, new, is_third_founder_empty, is_joined) in [
        (survivor.clone(), rescued.clone(), false, true),
        (serving(&survivor), rescued, false, false),
        (survivor.clone(), serving(&restored), false, true),
        (survivor.clone(), restored.clone(), false, false),
        (survivor, restored, true, true),
    ] {
        let founders = ["a:1", "b:1", "c:1"].map(str::to_owned).into();
        let mut controller = empty(Settings { founders, ..settings() });
        hear(&mut controller, "a:1", &old, at(0));
        hear(&mut controller, "b:1", &new, at(0));
        if is_third_founder_empty {
            hear_itself(&mut controller, "c:1", at(0));
        }
        assert_eq!(joins(&mut controller, at(0)), is_joined.then_some(Some(OTHER)), "{new:?}");
    }
}

#[test]
fn an_instance_that_has_set_its_store_aside_rejoins_only_after_the_delay() {
    let mut controller = controller();
    controller.store_absent(true, at(5));
    assert_eq!(controller.introduction().id, None);
    hear(&mut controller, "b:1", &member(2, OWN), at(4));
    assert_eq!(joins(&mut controller, at(4)), None);
    assert_eq!(joins(&mut controller, at(5)), Some(Some(OWN)));
}

#[test]
fn a_bootstrap_is_given_up_for_a_cluster_that_does_not_list_the_node() {
    // Each case has the lineage of a peer with data, and the member that it lists. The node is 1.
    for (lineage, listed, gives_up) in
        [(Some(OWN), 2, true), (Some(OWN), 1, false), (None, 2, false)]
    {
        let mut controller = empty(settings());
        controller.node_started(id(1), 1, NodeStart::Bootstrap, at(0));
        let peer = Introduction { lineage, peers: vec![entry(listed, "b:1")], ..member(2, OWN) };
        hear(&mut controller, "b:1", &peer, at(1));
        let actions = controller.turn(None, Links::default(), at(1));
        assert_eq!(actions.contains(&Action::StopNode(id(1))), gives_up, "{peer:?}");
    }
}

/// The *holder* of a name is the process that claims that founder address, and a `nonce` identifies
/// a process. The one that answers at `b:1` has the nonce 2, so a caller with the nonce 9 that
/// claims `b:1` is a second holder.
#[test]
fn founders_do_not_bootstrap_beside_other_founders_or_a_second_holder_of_a_name() {
    let caller = Introduction { nonce: 9, ..Introduction::default() };
    let with_other_founders =
        Introduction { founders: ["x:1".to_owned()].into(), ..caller.clone() };
    let location = Location { founder: Some("b:1".to_owned()), ..Location::default() };
    let second_holder = Introduction { location, ..caller.clone() };
    for (caller, is_permitted) in
        [(caller, true), (with_other_founders, false), (second_holder, false)]
    {
        let mut controller = empty(settings());
        hear_empty_founders(&mut controller, at(0));
        call(&mut controller, &caller, at(3));
        assert_eq!(bootstraps(&mut controller, at(4)), is_permitted, "{caller:?}");
    }
}

#[test]
fn a_connection_for_another_member_delays_only_a_sole_founder_without_a_node() {
    // A peer has connected to reach a member that is not here, so a cluster may exist.
    let misdirected =
        || Links { misdirected_from: Some(IpAddr::from([10, 0, 0, 7])), ..Links::default() };
    let sole = Settings { founders: ["a:1".to_owned()].into(), ..settings() };
    for (settings, is_permitted) in [(sole, false), (settings(), true)] {
        let mut controller = empty(settings);
        hear_empty_founders(&mut controller, at(0));
        controller.turn(None, misdirected(), at(5));
        assert_eq!(bootstraps(&mut controller, at(6)), is_permitted);

        // The delay ends by itself. Once the node runs, such a connection no longer counts.
        assert!(bootstraps(&mut controller, at(20)));
        controller.node_started(id(1), 1, NodeStart::Bootstrap, at(20));
        controller.turn(None, misdirected(), at(20));
        assert!(!controller.report.for_node.suspends_bootstrap);
    }
}

#[test]
fn an_instance_without_a_node_has_left_at_once_and_a_member_asks_to_be_removed() {
    let mut controller = empty(settings());
    // The patience is the time that the stop may take, which does not matter here.
    controller.leave_within(Patience::exactly(at(9)), at(0));
    assert_eq!(controller.has_left(), Some(true));

    let members = ["a:1", "b:1", "c:1"];
    for mut cluster in [Harness::new(&members, 3), Harness::anchored(&members, 3)] {
        cluster.run(1);
        cluster.controller.leave_within(Patience::exactly(at(9)), cluster.now);
        assert_eq!(cluster.controller.has_left(), None);
        assert!(!cluster.controller.is_idle(None));
        assert!(harness::probes(&cluster.turn())["b:1"].location.leaves);
    }
}

#[test]
fn a_founder_dials_the_others_under_the_ids_that_follow_from_their_addresses() {
    let [own, other] = ["a:1", "b:1"].map(|address| settings().founder_id(address));
    let mut controller = empty(settings());
    controller.node_started(own, 1, NodeStart::Bootstrap, at(0));
    // The node has not completed its bootstrap, so it belongs to no cluster and lists no members.
    let status = Status { id: own, belongs: false, members: BTreeMap::new(), ..status() };
    let actions = controller.turn(Some(status), Links::default(), at(0));
    assert!(actions.contains(&Action::Transport(TransportAction::Dial(other, "b:1".to_owned()))));
}

#[test]
fn an_instance_with_an_anchor_learns_no_address_from_a_peer_that_names_no_cluster() {
    let mut controller = empty(harness::anchored_settings());
    let anchored = Some(Anchored::default());
    call(&mut controller, &Introduction { lineage: None, anchored, ..member(2, OWN) }, at(0));
    assert_eq!(address_of(&controller, 2), None);
}
