//! The new member id of a numbered server (docs/design/identity.md, "Servers that lose their
//! store").

use super::*;
use crate::core::node::cluster::numbered::observer_marker;

/// Returns server 1 in a cluster with these member ids, which server 2 leads. The configuration
/// lists the servers 1 to 3 as voters.
fn server(voters: &[u64], learners: &[u64]) -> Fixture {
    let mut fixture = numbered(Fixture::follower());
    fixture.node.config.configured_members = ids(&[1, 2, 3]);
    fixture.node.membership = Membership::founding(&ids(voters));
    for learner in learners {
        fixture.change(MembershipChange::AddLearner(id(*learner)));
    }
    fixture
}

/// Returns server 1 as a learner of a restored cluster, which expects to be promoted. A cluster
/// counts as restored if it has a predecessor.
fn restored_learner() -> Fixture {
    let mut fixture = server(&[2, 3], &[1]);
    fixture.node.ancestry.predecessors = [OTHER_LINEAGE].into();
    fixture
}

impl Fixture {
    fn change(&mut self, change: MembershipChange) {
        self.node.membership.apply(change);
    }

    fn promotable(&self) -> BTreeSet<NodeId> {
        self.admission.promotable_if_healing(&self.node.context())
    }

    fn awaits_promotion(&self) -> bool {
        self.admission.awaits_promotion(&self.node.context())
    }
}

#[test]
fn a_learner_is_promotable_if_it_replaces_a_voter_or_returns_as_a_configured_server() {
    for (name, voters, learner, is_restored, is_promotable) in [
        ("a first id", &[1, 2][..], 3, false, false),
        ("a first id after a restore", &[1, 2], 3, true, true),
        ("a new id", &[1, 2], 203, false, true),
        ("an observer", &[1, 2], 204, true, false),
        ("the successor of an unlisted voter", &[1, 2, 4], 204, false, true),
    ] {
        let mut fixture = server(voters, &[learner]);
        if is_restored {
            fixture.node.ancestry.predecessors = [OTHER_LINEAGE].into();
        }
        assert_eq!(fixture.promotable().contains(&id(learner)), is_promotable, "{name}");
        fixture.node.config.heals = false;
        assert_eq!(fixture.promotable(), ids(&[]), "{name}");
    }
}

#[test]
fn a_configured_server_that_was_added_as_an_observer_stays_one() {
    let mut fixture = server(&[1, 2], &[203]);
    let modulus = fixture.node.config.id_modulus.expect("the server is numbered");
    let marker = observer_marker(id(203), modulus).expect("the modulus is small");
    for change in [MembershipChange::AddLearner(marker), MembershipChange::Remove(marker)] {
        fixture.change(change);
        assert_eq!(fixture.promotable(), ids(&[]), "{change:?}");
    }
}

#[test]
fn a_learner_awaits_its_promotion_even_after_the_voter_that_it_replaces_is_removed() {
    // Member 1 replaces 201, another id of its server. Learner 4 replaces no voter.
    let mut fixture = server(&[2, 3, 201], &[1, 4]);
    fixture.tick();
    fixture.change(MembershipChange::Remove(id(201)));
    fixture.tick();
    assert_eq!(fixture.promotable(), ids(&[1]));
    assert!(fixture.awaits_promotion());

    // The replacement is complete, so a later demotion is an operator's decision.
    for change in [MembershipChange::Promote(id(1)), MembershipChange::Demote(id(1))] {
        fixture.change(change);
        fixture.tick();
        assert!(!fixture.awaits_promotion(), "{change:?}");
    }
}

#[test]
fn a_promoted_server_that_heals_waits_for_the_removal_of_its_predecessor() {
    let mut fixture = server(&[1, 2, 3, 201], &[]);
    assert!(fixture.awaits_promotion());
    fixture.node.config.heals = false;
    assert!(!fixture.awaits_promotion());
}

#[test]
fn a_learner_expects_a_promotion_unless_its_leader_says_otherwise() {
    // With `keeps_learner`, a probe says that its sender will not promote the receiver.
    let keeps_learner =
        |from| probing(from, PeerProbe { keeps_learner: true, ..probe(OWN_LINEAGE) });
    let mut fixture = restored_learner();
    assert!(describe(&fixture.tick()).contains("probe 2"));
    fixture.receive_all(&[keeps_learner(3)]);
    assert!(fixture.awaits_promotion());
    fixture.receive_all(&[keeps_learner(2)]);
    fixture.pass_elections(1);
    assert!(!fixture.awaits_promotion());

    // The answer does not outlast a promotion.
    fixture.change(MembershipChange::Promote(id(1)));
    fixture.pass_elections(1);
    fixture.change(MembershipChange::Demote(id(1)));
    assert!(fixture.awaits_promotion());
}

#[test]
fn only_a_leader_tells_a_learner_that_it_will_not_promote_it() {
    // Member 4 is not a configured server, member 203 is a replacement, and member 2 is a voter.
    for (leader, from, keeps_learner) in
        [(1, 4, true), (1, 203, false), (1, 2, false), (2, 4, false)]
    {
        let mut fixture = server(&[1, 2], &[4, 203]);
        fixture.node.leader = Some(id(leader));
        let actions = fixture.receive_all(&[probing(from, request(OWN_LINEAGE))]);
        let response = probe_sent_to(from.into(), &actions);
        assert_eq!(response.keeps_learner, keeps_learner, "member {from}, leader {leader}");
    }
}

#[test]
fn a_frame_for_another_id_is_answered_with_the_current_one() {
    let for_other_id = |from| Frame { to: id(201), ..plain(from, 2, 1) };
    check(
        empty_server,
        vec![
            ("an unknown cluster", vec![for_other_id(2)], CONSUMED, "probe 2"),
            (
                "a known cluster",
                vec![probing(2, probe(OWN_LINEAGE)), for_other_id(2)],
                CONSUMED,
                "answer 2",
            ),
        ],
    );
    check(
        || numbered(Fixture::follower()),
        vec![("a removed id", vec![for_other_id(5)], CONSUMED, "answer 5, reject 5 as Removed")],
    );
}

/// A *neighbor* is an unrelated cluster that has taken over the address of a removed server. Its
/// member may have the removed id, and would stop if this cluster rejected it as removed.
#[test]
fn a_probe_of_a_removed_id_is_rejected_unless_it_may_come_from_a_neighbor() {
    let of_lineage = |lineage| vec![probing(5, probe(lineage))];
    let rejects = "reject 5 as Removed";
    check(
        || numbered(Fixture::follower()),
        vec![
            ("this cluster", of_lineage(OWN_LINEAGE), CONSUMED, rejects),
            ("an empty process", of_lineage(Lineage::NONE), CONSUMED, rejects),
            ("another cluster", of_lineage(OTHER_LINEAGE), CONSUMED, ""),
        ],
    );
    // A member that is not a numbered server rejects no probe of a removed id.
    check(Fixture::follower, vec![("no numbers", of_lineage(OWN_LINEAGE), CONSUMED, "")]);
}

#[test]
fn a_silent_member_is_unreachable_if_its_server_answers_with_another_id() {
    // Only member 2 has sent a frame, so member 3 is silent. Raft sends little to a member that is
    // reported as unreachable, so entries for the old id do not compete with the snapshot for the
    // new id on the connection that both share.
    for (from, unreachable) in [(203, Some(3)), (202, None), (3, None)] {
        let actions = server(&[1, 2, 3], &[]).receive_all(&[probing(from, empty_probe())]);
        let expected = unreachable.map(|member| Action::ReportUnreachable(id(member)));
        assert_eq!(actions, expected.as_slice(), "an answer of {from}");
    }
}

#[test]
fn the_answers_of_expected_servers_count_for_a_time() {
    let answers = |fixture: &Fixture| fixture.admission.recent_answers(&fixture.node.context());
    // Server 8 is neither a member nor configured. An answer counts for four election timeouts,
    // which is less than `LONG`.
    let frames =
        [probing(203, empty_probe()), probing(208, empty_probe()), probing(2, probe(OWN_LINEAGE))];
    let mut fixture = server(&[1, 2], &[]);
    fixture.receive_all(&frames);
    assert_eq!(answers(&fixture), ids(&[2, 203]));
    fixture.pass(LONG);
    assert_eq!(answers(&fixture), ids(&[]));

    // This member is not numbered. Its transport names peers by their member ids, so the admission
    // need not record which id answers at an address.
    let mut fixture = Fixture::follower();
    fixture.receive_all(&frames);
    assert_eq!(answers(&fixture), ids(&[]));
}

#[test]
fn an_applicant_counts_as_removed_only_if_an_id_of_its_server_was() {
    let joiner = PeerProbe { is_joining: true, ..empty_probe() };
    let mut fixture = server(&[1], &[]);
    fixture.change(MembershipChange::Remove(id(3)));
    fixture.receive_all(&[probing(202, joiner), probing(203, joiner)]);
    let cx = fixture.node.context();
    assert_eq!(fixture.admission.applicants(&cx), ids(&[202, 203]));
    assert_eq!(fixture.admission.removed_applicants(&cx), ids(&[203]));
}
