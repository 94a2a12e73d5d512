//! Peers that run a release before the floor.

use super::*;
use crate::base::config::MEMBERS_MAX;

const OUTDATED: &str = "it runs a release before 0.10: upgrade it to 0.10 first";

fn of_0_9(hello: Hello) -> Hello {
    Hello { release: Release::V0_9, reply: true, ..hello }
}

fn warning(fixture: &Fixture) -> Option<String> {
    fixture.admission.outdated_peers_warning(&fixture.node.context())
}

fn waits(fixture: &Fixture) -> bool {
    fixture.admission.waits_for_outdated_peers(&fixture.node.context()).is_some()
}

#[test]
fn all_frames_of_an_outdated_boot_are_refused_without_an_answer() {
    let old = || greeting(2, 2, 2, of_0_9(member_hello(1)));
    let upgraded =
        || greeting(2, 2, 3, Hello { release: Release::FLOOR, ..answer_after(boot(2, 2)) });
    check(
        Fixture::follower,
        vec![
            ("its greeting", vec![old()], OUTDATED, ""),
            ("its other frames", vec![old(), plain(2, 2, 2)], OUTDATED, ""),
            ("another member", vec![old(), plain(3, 3, 1)], ACCEPTED, ""),
            ("its next boot, of 0.10", vec![old(), upgraded()], RESTARTED, ""),
            ("a delayed greeting", vec![upgraded(), old(), plain(2, 2, 3)], ACCEPTED, ""),
        ],
    );
}

#[test]
fn an_outdated_peer_is_named_while_it_runs_and_blamed_only_if_it_is_needed() {
    let mut fixture = leaderless();
    fixture.receive_all(&[greeting(4, 4, 1, of_0_9(member_hello(1)))]);
    assert!(warning(&fixture).is_some() && !waits(&fixture), "a learner is not needed");
    fixture.receive_all(&[greeting(3, 3, 1, of_0_9(member_hello(1)))]);
    assert!(waits(&fixture));
    fixture.node.leader = Some(id(2));
    assert!(!waits(&fixture), "the others are a quorum");

    fixture.pass_elections(2);
    fixture.receive_all(&[plain(3, 3, 1)]);
    fixture.pass_elections(2);
    let text = warning(&fixture).expect("member 3 runs");
    assert!(text.starts_with("member 3 runs release 0.9, and"), "{text}");
    fixture.pass_elections(2);
    assert_eq!(warning(&fixture), None);
}

#[test]
fn the_data_of_an_outdated_peer_forbids_a_bootstrap() {
    let mut fixture = Fixture::open(founding(&[1]), None);
    fixture.receive_all(&[greeting(8, 8, 1, of_0_9(member_hello(9)))]);
    assert!(waits(&fixture));
    fixture.pass(LONG);
    assert!(fixture.only_joins() && !fixture.admission.takes_part_in_raft());
}

#[test]
fn the_number_of_remembered_peers_is_bounded() {
    let mut fixture = Fixture::follower();
    for peer in 10..=10 + MEMBERS_MAX as u64 {
        fixture.receive_all(&[greeting(peer, 9, 1, of_0_9(member_hello(1)))]);
    }
    assert_eq!(warning(&fixture).expect("they run").matches(" runs ").count(), MEMBERS_MAX);
}
