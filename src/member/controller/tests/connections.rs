//! Which peers an instance dials and probes, how often, and when its controller may sleep.

use super::{harness::probes, *};
use crate::{
    base::release::Release,
    core::node::{Peer, Role},
};

/// The addresses of the members 1 to 4. The last is not a founder.
const MEMBERS: [&str; 4] = ["a:1", "b:1", "c:1", "x:1"];

/// Returns the time between two probes of `address` in milliseconds, once nothing changes.
fn interval(mut cluster: Harness, address: &str) -> u128 {
    cluster.run(1);
    let mut times = Vec::new();
    while times.len() < 2 {
        assert!(cluster.now < at(30), "{address} is not probed");
        if probes(&cluster.turn()).contains_key(address) {
            times.push(cluster.now);
        }
    }
    (times[1] - times[0]).as_millis()
}

fn dial(number: u64, address: &str) -> Action {
    Action::Transport(TransportAction::Dial(id(number), address.to_owned()))
}

/// Returns learner 1 beside the voters 2 and 3, after it has parked learner 4 at `x:1`.
fn learner() -> Harness {
    let mut cluster = Harness::new(&["y:1", "b:1", "c:1", "x:1"], 3);
    // `false` makes member 1 a learner, and `None` means that no store is recorded for it.
    cluster.status.members.insert(id(1), MemberEntry::new(false, None));
    let park = Action::Transport(TransportAction::Park(id(4), "x:1".to_owned()));
    let actions = cluster.run(1);
    assert_eq!(actions.iter().filter(|action| **action == park).count(), 1);
    assert!(!actions.contains(&dial(4, "x:1")));
    assert!(!probes(&actions).contains_key("x:1"));
    cluster
}

/// Returns a follower whose controller is idle.
fn idle() -> Harness {
    let mut cluster = Harness::new(&MEMBERS, 3);
    cluster.run(1);
    assert!(cluster.controller.is_idle(Some(&cluster.status)));
    cluster
}

#[test]
fn a_follower_probes_rarely_unless_a_member_is_not_connected() {
    assert_eq!(interval(Harness::new(&MEMBERS, 3), "b:1"), 10_000);
    for (number, address, expected) in [(3, "c:1", 300), (4, "x:1", 1_500)] {
        let mut cluster = Harness::new(&MEMBERS, 3);
        cluster.connected.remove(&id(number));
        assert_eq!(interval(cluster, address), expected);
    }
}

#[test]
fn a_leader_keeps_probing_the_founder_addresses_and_the_members_that_lag() {
    let leader = || Harness::new(&MEMBERS, 3).leading();
    // A founder's name can move to an empty instance while the connection still leads to the old
    // process, so the leader probes it more often than other addresses of healthy members.
    assert_eq!(interval(leader(), "b:1"), 1_500);
    assert_eq!(interval(leader(), "x:1"), 10_000);
    let mut cluster = leader();
    cluster.status.synced.remove(&id(4));
    assert_eq!(interval(cluster, "x:1"), 1_500);
}

#[test]
fn an_instance_that_is_not_a_member_probes_founders_more_often_than_seeds() {
    let seeds = || BTreeSet::from(["s:1".to_owned()]);
    let with_founders = Settings { seeds: seeds(), ..settings() };
    let with_anchor = Settings { seeds: seeds(), ..harness::anchored_settings() };
    let interval_of = |settings: &Settings, address| {
        let mut cluster = Harness::with_settings(settings.clone(), &[], 0);
        cluster.controller = empty(settings.clone());
        interval(cluster, address)
    };
    let of_seeds = interval_of(&with_founders, "s:1");
    assert!(interval_of(&with_founders, "b:1") < of_seeds);
    assert_eq!(interval_of(&with_anchor, "s:1"), of_seeds);
}

/// The `vacancy` of a probe is the probed address if that is a founder address without a running
/// member, which invites an empty instance there to join. It is otherwise empty.
#[test]
fn a_probe_offers_only_a_founder_address_that_no_running_member_holds() {
    let mut cluster = Harness::new(&MEMBERS, 3);
    cluster.kill("c:1");
    cluster.kill("x:1");
    let actions = cluster.run(1);
    let requests = probes(&actions);
    let vacancies = MEMBERS.map(|address| requests[address].vacancy.as_deref());
    assert_eq!(vacancies, [Some(""), Some(""), Some("c:1"), Some("")]);
}

#[test]
fn a_connection_to_a_removed_id_does_not_hide_that_a_founder_address_is_vacant() {
    let mut cluster = Harness::new(&MEMBERS, 3);
    cluster.kill("c:1");
    cluster.controller.directory().set(id(9), Location::at("c:1"));
    cluster.connected.insert(id(9));
    assert_eq!(probes(&cluster.run(1))["c:1"].vacancy.as_deref(), Some("c:1"));
}

#[test]
fn a_learner_dials_a_parked_peer_when_either_may_need_the_other() {
    // The learner's state has diverged, it runs a rescue, the parked peer does not serve, the
    // leader cannot reach that peer, or there has been no leader for 2 s.
    let reasons: [fn(&mut Harness); 5] = [
        |cluster| cluster.status.waiting = Some(Waiting::GoodState),
        |cluster| {
            let requester = crossbeam_channel::bounded(1).0;
            cluster.controller.request_rescue(BTreeSet::new(), requester, cluster.now);
        },
        |cluster| {
            cluster.peer("x:1").is_serving = false;
            hear(&mut cluster.controller, "x:1", &cluster.peers["x:1"], cluster.now);
        },
        |cluster| {
            cluster.peer("b:1").peers.push(PeerEntry { is_unreachable: true, ..entry(4, "x:1") });
            cluster.call_from("b:1");
        },
        |cluster| {
            cluster.status.leader = None;
            assert!(!cluster.run(2).contains(&dial(4, "x:1")), "most elections are shorter");
        },
    ];
    for (number, reason) in reasons.into_iter().enumerate() {
        let mut cluster = learner();
        reason(&mut cluster);
        let actions = cluster.turn();
        assert!(actions.contains(&dial(4, "x:1")), "case {number}");
        assert!(!actions.contains(&Action::Transport(TransportAction::Disconnect(id(4)))));
    }
}

#[test]
fn a_peer_stays_parked_after_a_short_election_and_after_reports_that_need_no_action() {
    let mut cluster = learner();
    cluster.status.leader = None;
    cluster.run(1);
    cluster.status.leader = Some(id(2));
    hear(&mut cluster.controller, "x:1", &cluster.peers["x:1"], cluster.now);
    // Only the current leader knows who is unreachable.
    cluster.peer("c:1").peers.push(PeerEntry { is_unreachable: true, ..entry(4, "x:1") });
    cluster.call_from("c:1");
    assert!(!cluster.run(3).contains(&dial(4, "x:1")));
}

#[test]
fn only_a_member_in_the_own_log_can_move_a_parked_peer() {
    // Member 2 is in this instance's log, and member 9 is not.
    for (sender, expected) in [(2, "moved:1"), (9, "x:1")] {
        let mut cluster = learner();
        let mut moved = entry(4, "moved:1");
        // Of two locations of a member, that with the higher boot counter is newer.
        moved.location.boot = 9;
        let caller = Introduction { peers: vec![moved], ..member(sender, OWN) };
        call(&mut cluster.controller, &caller, cluster.now);
        assert_eq!(address_of(&cluster.controller, 4), Some(expected));
    }
}

#[test]
fn a_removed_member_is_dialed_for_another_minute() {
    let mut cluster = idle();
    cluster.kill("x:1");
    cluster.status.members.remove(&id(4));
    let disconnect = Action::Transport(TransportAction::Disconnect(id(4)));
    cluster.turn();
    // `at` turns seconds into a `Duration`. The minute ends during the second `run`.
    cluster.now += at(58);
    assert!(!cluster.run(1).contains(&disconnect));
    assert!(cluster.run(2).contains(&disconnect));
}

#[test]
fn a_new_node_dials_all_members_again_and_tells_them_at_once() {
    let mut cluster = idle();
    // The instance starts a new node as member 1, with the boot counter 1.
    cluster.controller.node_started(id(1), 1, NodeStart::Resume, cluster.now);
    let actions = cluster.turn();
    assert!(actions.contains(&dial(2, "b:1")));
    assert!(probes(&actions).contains_key("b:1"));
}

#[test]
fn the_leader_announces_a_new_member_at_once_and_any_member_a_rescue() {
    for leads in [false, true] {
        let mut cluster = Harness::new(&MEMBERS, 3);
        if leads {
            cluster = cluster.leading();
        }
        cluster.run(1);
        cluster.status.members.insert(id(5), MemberEntry::new(false, None));
        assert_eq!(probes(&cluster.turn()).contains_key("x:1"), leads);

        // This cluster has replaced the cluster `OTHER` in a rescue. Only the first report is news.
        cluster.controller.set_succeeded([OTHER].into());
        assert_eq!(probes(&cluster.turn())["x:1"].succeeded, [OTHER].into());
        cluster.controller.set_succeeded([OTHER].into());
        assert!(!probes(&cluster.turn()).contains_key("x:1"));
    }
}

#[test]
fn an_idle_controller_wakes_for_its_next_probe_and_for_any_relevant_change_of_the_status() {
    let cluster = idle();
    assert!((at(10)..at(11)).contains(&cluster.controller.next_probe_at()));
    let changes: [fn(&mut Status); 7] = [
        |status| status.term += 1,
        |status| status.leader = None,
        |status| status.release = Release::FLOOR,
        |status| status.waiting = Some(Waiting::CatchUp),
        |status| status.peers = [(id(2), Peer::new("b:1".to_owned(), false))].into(),
        |status| status.members.clear(),
        |status| status.synced = [id(2)].into(),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut status = cluster.status.clone();
        change(&mut status);
        assert!(!cluster.controller.is_idle(Some(&status)), "case {number}");
    }
}

#[test]
fn a_probe_in_either_direction_wakes_an_idle_controller() {
    let mut cluster = idle();
    cluster.call_from("b:1");
    // With `None`, `is_idle` does not look for changes in the node's status.
    assert!(!cluster.controller.is_idle(None));

    let mut cluster = idle();
    miss(&mut cluster.controller, "b:1", cluster.now);
    assert!(!cluster.controller.is_idle(None));
}

#[test]
fn a_controller_does_not_sleep_while_it_has_work() {
    // The node waits, the connections change, the instance leaves, a member is down, a newcomer
    // asks to join, a peer with a damaged store asks for proof of a quorum (`challenge`), or the
    // node leads members that are not synced.
    let causes: [fn(&mut Harness); 7] = [
        |cluster| cluster.status.waiting = Some(Waiting::CatchUp),
        |cluster| cluster.connected.extend([id(9)]),
        |cluster| cluster.controller.leave(),
        |cluster| {
            cluster.kill("c:1");
            cluster.turn();
        },
        |cluster| {
            let applicant = Introduction { stage: InstanceStage::Joining, ..member(9, OWN) };
            call(&mut cluster.controller, &applicant, cluster.now);
        },
        |cluster| {
            cluster.peer("x:1").challenge = Some(7);
            cluster.call_from("x:1");
        },
        |cluster| cluster.status.role = Role::Leader,
    ];
    for (number, cause) in causes.into_iter().enumerate() {
        let mut cluster = idle();
        cause(&mut cluster);
        // The probes of this turn stay unanswered. A response would keep the controller awake,
        // whatever the cause under test.
        let links = Links { connected: cluster.connected, ..Links::default() };
        cluster.controller.turn(Some(cluster.status), links, cluster.now);
        assert!(!cluster.controller.is_idle(None), "case {number}");
    }
}
