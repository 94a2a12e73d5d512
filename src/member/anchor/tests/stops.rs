//! The stop of the last instance (docs/design/anchor.md, "Stops"), a slow founder, and the
//! positions of the schedules in the record.

use super::*;
use crate::{
    base::config::{RecoveryWait, StoredPosition},
    member::directory::Location,
    service::Survey,
};

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Returns a list with the position of one schedule, which `key` identifies.
fn positions(key: u64, is_exact: bool) -> Vec<StoredPosition> {
    vec![StoredPosition::from_body(key, is_exact, b"x")]
}

impl Instance {
    /// Returns the only voter, which has begun to leave.
    fn leaving_alone() -> Self {
        let mut voter = Self::voter_with_leader(Some(1));
        voter.member().is_last_voter = true;
        voter.set_survey(7, 1);
        voter.run(1);
        voter.protocol.leave(Patience::DEFAULT, voter.now);
        voter
    }

    /// Returns the only voter after it has written the idle record. The longest lease of its
    /// cluster has a TTL of `longest_ttl` seconds.
    fn idle(longest_ttl: u64) -> Self {
        let mut voter = Self::leaving_alone();
        assert_eq!(voter.run(1), Some(Step::Suspend));
        assert_eq!(voter.record().idle, None, "the node has not confirmed it");
        voter.protocol.set_suspended(seconds(longest_ttl));
        voter.run(1);
        voter
    }

    /// Reports a survey at `zxid` that has found only the schedule `key`.
    fn set_survey(&mut self, zxid: u64, key: u64) {
        let positions = positions(key, true);
        self.protocol
            .set_survey(OLD, Survey { zxid: Zxid::new(zxid), positions, ..Survey::default() });
    }

    /// Returns an instance without a node, whose anchor describes the idle cluster `OLD`.
    fn beside_idle_record() -> Self {
        let mut instance = Self::new(State::Running, 20);
        instance.record().idle = Some(seconds(2));
        instance.record().positions = positions(1, true);
        instance
    }

    /// Gives the instance a new protocol, with a `recover_after` of 20 s in its own options.
    fn recovering(mut self, waits_for_successor: bool) -> Self {
        let anchor = Some(crate::member::settings::AnchorSettings {
            ip: [10, 0, 0, 1].into(),
            machine: None,
            recover_after: RecoveryWait::new(RecoveryWait::MIN),
            outage: None,
            waits_for_successor,
        });
        self.protocol = Protocol::new(&Settings { anchor, ..settings() });
        self
    }
}

#[test]
fn the_wait_of_an_idle_record_covers_the_leases_and_the_time_between_two_renewals() {
    // Two renewals are two polls of 1 s and two calls apart: 2 s, or 4 s with the slow calls below.
    for (ttl, wait) in [(0, 2), (9, 9)] {
        let mut voter = Instance::idle(ttl);
        assert_eq!(voter.record().idle, Some(seconds(wait)));
        assert_eq!(voter.record().positions, positions(1, true));
        assert_eq!(voter.record().idle_voter, NodeId::new(1));
        assert!(voter.protocol.has_just_idled(voter.now));
        assert!(!voter.protocol.is_awaited(voter.now), "there is no successor");
        let writes = voter.writes;
        voter.run(5);
        assert_eq!(voter.writes, writes + 5);
        voter.call_time = seconds(1);
        voter.run(1);
        assert_eq!(voter.record().idle, Some(seconds(wait.max(4))));
    }
}

#[test]
fn an_idle_node_serves_remote_clients_only_for_the_time_that_its_line_covers() {
    let mut voter = Instance::idle(0);
    voter.member().status.has_remote_clients = true;
    voter.fails_writes = true;
    assert_eq!(voter.run(3), None, "the record still has the short wait");
    voter.fails_writes = false;
    voter.call_time = Duration::from_millis(500);
    voter.run(1);
    for _ in 0..3 {
        let writes = voter.writes;
        let mut sent_at = voter.now;
        while voter.writes == writes {
            sent_at = voter.now + Duration::from_millis(100);
            voter.turn();
        }
        // A permit lasts for three calls and 2 s. The longest TTL of a new session is 30 s.
        let until = sent_at + Duration::from_millis(3_500);
        assert_eq!(voter.turn(), Some(Step::ServeUntil(until)));
        assert_eq!(voter.record().idle, Some(seconds(34)));
        assert_eq!(voter.record().positions, positions(1, false));
    }

    // The wait becomes short again only once the node has stopped serving.
    voter.member().status.has_remote_clients = false;
    voter.member().successor = Successor::CaughtUp;
    assert_eq!(voter.run(3), Some(Step::Suspend));
    assert_eq!(voter.record().idle, Some(seconds(34)));
    voter.member().successor = Successor::Joined;
    voter.protocol.set_suspended(seconds(5));
    assert_eq!(voter.run(1), None);
    assert_eq!(voter.record().idle, Some(seconds(5)));
    assert_eq!(voter.record().positions, positions(1, true));

    voter.member().status.has_remote_clients = true;
    voter.fails_writes = true;
    assert_eq!(voter.run(1), None, "the record has the short wait again");
}

#[test]
fn remote_clients_do_not_wait_for_the_first_idle_renewal() {
    let mut voter = Instance::leaving_alone();
    voter.member().status.has_remote_clients = true;
    voter.run(1);
    voter.protocol.set_suspended(seconds(40));
    assert_eq!(voter.turn(), Some(Step::ServeUntil(voter.now + seconds(2))));
    // A confirmation that the node has sent before it got the permit is outdated.
    voter.protocol.set_suspended(Duration::ZERO);
    voter.run(1);
    assert_eq!(voter.record().idle, Some(seconds(42)), "an old session has a longer TTL");
}

#[test]
fn the_wait_of_a_closed_record_ignores_a_leader_that_peers_still_remember() {
    let mut instance = Instance::new(State::Closed, 4);
    instance.hear_leader(OLD);
    assert!(!instance.founds_within(5));
    assert!(instance.founds_within(2));
}

#[test]
fn a_member_without_a_leader_adds_its_address_only_if_the_renewals_have_ended() {
    // An idle record is renewed more often, and may be replaced sooner.
    for (idle, overdue_after) in [(None, 10), (Some(seconds(6)), 6)] {
        let mut member = Instance::voter_with_leader(None);
        member.record().idle = idle;
        member.run(overdue_after);
        assert_eq!(member.writes, 0);
        member.run(1);
        assert_eq!(member.record().members, ["own:1"]);
    }
}

#[test]
fn only_the_last_voter_with_an_anchor_and_without_a_successor_idles() {
    // The last change lets a read fail before the member becomes the last voter.
    let changes: [fn(&mut Instance); 3] = [
        |voter| voter.member().is_last_voter = false,
        |voter| voter.member().successor = Successor::CaughtUp,
        |voter| {
            voter.fails_reads = true;
            voter.member().is_last_voter = false;
            voter.run(6);
            voter.member().is_last_voter = true;
        },
    ];
    for change in changes {
        let mut voter = Instance::leaving_alone();
        change(&mut voter);
        assert_eq!(voter.run(5), None);
        voter.protocol.set_suspended(Duration::ZERO);
        assert!(!voter.protocol.is_idling());
    }
}

#[test]
fn an_idle_node_serves_again_only_after_it_has_replaced_the_idle_record() {
    let mut voter = Instance::idle(0);
    voter.member().successor = Successor::Joined;
    assert_eq!(voter.run(3), None);
    voter.member().successor = Successor::CaughtUp;
    assert_eq!(voter.run(1), Some(Step::AllowPartner));
    assert_eq!(voter.run(3), None);
    assert!(voter.record().idle.is_some(), "the successor could not break a tie yet");
    voter.member().status.partner_can_claim = true;
    voter.fails_writes = true;
    // An earlier write with the idle wait may still take effect, so a read without that wait proves
    // nothing.
    voter.stale_record = Some(Record { idle: None, ..voter.record().clone() });
    assert_eq!(voter.run(5), None);
    voter.fails_writes = false;
    voter.stale_record = None;
    assert_eq!(voter.run(2), Some(Step::Unsuspend));
    assert_eq!(voter.record().idle, None);
    assert_eq!(voter.record().positions, positions(1, false));

    // This successor catches up before the node has confirmed its suspension, so no idle record has
    // been written.
    let mut early = Instance::leaving_alone();
    early.run(1);
    early.member().successor = Successor::CaughtUp;
    assert_eq!(early.turn(), Some(Step::Unsuspend));
}

#[test]
fn a_voter_that_may_have_a_partner_never_writes_the_idle_line_anew() {
    // The *idle line* is the line of the record that has the idle wait.
    // The partner has won the offer, and may even have become idle itself.
    for idle_voter in [None, NodeId::new(2)] {
        let mut voter = Instance::idle(0);
        voter.member().successor = Successor::CaughtUp;
        assert_eq!(voter.run(1), Some(Step::AllowPartner));
        voter.record().idle = idle_voter.map(|_| seconds(2));
        voter.record().idle_voter = idle_voter;
        voter.record().positions = positions(2, false);
        // The partner has served, so its positions are newer than this voter's survey.
        voter.record().zxid += 100;
        assert_eq!(voter.run(3), Some(Step::Unsuspend));
        assert_eq!(voter.record().idle, None);
        assert_eq!(voter.record().positions, positions(2, false));
    }
}

#[test]
fn an_idle_record_is_replaced_after_its_wait_unless_its_leader_or_its_data_answers() {
    // The idle wait is 2 s, or about 3 s with the margin for clock drift. An instance without data
    // also gives survivors a head start of 2 s.
    let mut empty = Instance::beside_idle_record();
    assert!(!empty.founds_within(2));
    empty.assert_waits_for("is stopping");
    assert!(empty.protocol.may_found_soon());
    assert!(!empty.founds_within(3));
    assert!(empty.founds_within(2));
    assert_eq!(empty.record().positions, positions(1, true));
    assert_eq!(empty.record().idle, None);

    // It does not found at all while a peer reports data of the cluster.
    let data = Some((OLD, LOG_END));
    for leader in [None, NodeId::new(2)] {
        let mut empty = Instance::beside_idle_record();
        empty.hear(Anchored { data, leader, ..Anchored::default() });
        assert!(!empty.founds_within(12));
        empty.peer = None;
        assert!(empty.founds_within(3));
    }

    // A node that waits to be added stops after the idle wait, so that its instance can found.
    let mut applicant = Instance { position: Position::Joining, ..Instance::beside_idle_record() };
    assert_eq!(applicant.run(3), None);
    assert_eq!(applicant.run(2), Some(Step::Retire));

    // A member without a leader has data, and so founds right after the idle wait.
    let record = Instance::beside_idle_record().record;
    let mut learner = Instance { record, ..Instance::voter_with_leader(None) };
    assert_eq!(learner.run(3), None);
    learner.run(2);
    assert_eq!(learner.record().state, State::Founding);
}

#[test]
fn a_restarted_member_ends_only_its_own_idleness_before_it_resumes() {
    // The restarted member is voter 1 of `OLD`. The positions stay exact if the record stays idle.
    for (lineage, voter, is_exact) in [(OLD, 1, false), (OLD, 2, true), (OLDEST, 1, true)] {
        let idle = is_exact.then_some(seconds(2));
        let mut restarted =
            Instance { position: Position::Restarting, ..Instance::beside_idle_record() };
        restarted.record().lineages = vec![lineage];
        restarted.record().idle_voter = NodeId::new(voter);
        assert_eq!(restarted.run(1), Some(Step::Resume));
        assert_eq!(restarted.record().idle, idle);
        assert_eq!(restarted.record().positions, positions(1, is_exact));
    }
}

#[test]
fn a_mark_puts_the_positions_of_a_founding_in_doubt() {
    let mut empty = Instance::new(State::Founding, 20);
    empty.record().positions = positions(1, true);
    // The founder never renews the record. The automatic mark is due 5 s before the end of its
    // wait.
    empty.run(18);
    assert!(empty.record().is_automatic_mark());
    assert_eq!(empty.record().positions, positions(1, false));
}

#[test]
fn a_member_writes_its_own_positions_unless_those_of_the_record_are_newer() {
    // The record has the zxid 7 and schedule 1. The survey finds schedule 2.
    for (surveyed_zxid, key) in [(None, 1), (Some(6), 1), (Some(7), 2)] {
        let mut voter = Instance::voter_with_leader(Some(1));
        voter.record().positions = positions(1, true);
        if let Some(zxid) = surveyed_zxid {
            voter.set_survey(zxid, 2);
        }
        voter.run(1);
        assert_eq!(voter.record().positions, positions(key, false));
        assert_eq!(voter.protocol.recorded_schedules(), [key].into());
    }

    // A deleted record is restored with the surveyed positions.
    let mut voter = Instance::voter_with_leader(Some(1));
    voter.set_survey(7, 2);
    voter.record = None;
    voter.run(1);
    assert_eq!(voter.record().positions, positions(2, false));
    assert_eq!(voter.protocol.unrecorded_schedules_warning(OLD), None);
    // The record has no room for three of the schedules.
    voter.protocol.set_survey(OLD, Survey { without_place: 3, ..Survey::default() });
    assert!(voter.protocol.unrecorded_schedules_warning(OLD).unwrap().contains("another 3"));
    assert_eq!(voter.protocol.unrecorded_schedules_warning(OTHER), None);
}

#[test]
fn a_founder_that_answers_is_neither_marked_nor_replaced() {
    // A peer is founding `OTHER`, whose record may have been marked since. With two `generations`,
    // the survivor's data of `OLD` would count in a recovery.
    for (state, wait) in [(State::Founding, 20), (State::Rescuing { allows_empty: true }, 5)] {
        let mut survivor = Instance::new(state, wait);
        survivor.keep_data(State::Running);
        survivor.record().lineages = vec![OTHER, OLD];
        survivor.record().generations = 2;
        survivor.hear(Anchored { founding: Some(OTHER), ..Anchored::default() });
        assert_eq!(survivor.run(100), None);
        assert_eq!(survivor.record().state, state);
        survivor.peer = None;
        // A founder counts as at work for 10 s after its last answer. A mark and its wait may still
        // have to follow.
        assert!(!survivor.founds_within(9));
        assert!(survivor.founds_within(10));
    }
}

#[test]
fn a_founder_says_that_it_is_at_work_only_while_it_can_go_on() {
    let mut founder = Instance::voter_with_leader(None);
    founder.record = Instance::new(State::Founding, 20).record;
    // The instance has saved `OLD` as the lineage that it founds, and its node has no leader yet.
    founder.protocol.set_anchor_files(None, Some(OLD));
    founder.run(60);
    assert_eq!((founder.record().state, founder.protocol.founding()), (State::Founding, Some(OLD)));
    founder.member().status.disk.is_full = true;
    founder.run(1);
    assert_eq!(founder.protocol.founding(), None);
    founder.member().status.disk.is_full = false;
    founder.fails_reads = true;
    founder.run(2);
    assert_eq!(founder.protocol.founding(), None);
}

#[test]
fn no_empty_tree_starts_while_a_process_in_the_record_is_still_starting() {
    // A wait of 5 s identifies an automatic mark, and 30 s an operator's.
    for wait in [5, 30] {
        let mut empty = Instance::new(State::Rescuing { allows_empty: true }, wait);
        empty.has_starting_peer = true;
        assert!(!empty.founds_within(60));
        empty.has_starting_peer = false;
        assert!(empty.founds_within(9));
    }
}

#[test]
fn a_survivor_stays_only_for_an_instance_that_needs_its_data() {
    let data = |index| Some((OLD, LogPosition { index, ..LOG_END }));
    // The survivor's own log ends at index 9.
    for (peer_data, peer_leaves, is_awaited) in [
        (None, false, true),
        (data(8), false, true),
        (None, true, false),
        (data(9), false, false),
        (data(10), false, false),
    ] {
        // The long wait keeps a recovery from beginning during the test.
        let mut survivor = Instance::new(State::Running, 600).recovering(true);
        survivor.keep_data(State::Running);
        survivor.hear(Anchored { data: peer_data, ..Anchored::default() });
        let location = Location { leaves: peer_leaves, ..Location::at("b:1") };
        survivor.peer.as_mut().unwrap().location = location;
        survivor.run(1);
        survivor.protocol.leave(Patience::DEFAULT, survivor.now);
        // A survivor that is not awaited asks to stop.
        assert_eq!(survivor.run(60).is_none(), is_awaited, "{peer_data:?}, {peer_leaves}");
        assert_eq!(survivor.protocol.is_awaited(survivor.now), is_awaited);

        // Without its anchor, it cannot recover. It stays for another 10 s, a quarter of its
        // patience.
        survivor.fails_reads = true;
        survivor.run(9);
        assert_eq!(survivor.protocol.is_awaited(survivor.now), is_awaited);
        survivor.run(3);
        assert!(!survivor.protocol.is_awaited(survivor.now));
    }
}

#[test]
fn the_wait_for_a_successor_begins_when_the_cluster_has_a_leader() {
    let mut voter = Instance::voter_with_leader(None);
    voter.member().successor = Successor::Waiting;
    voter.protocol.leave(Patience::DEFAULT, voter.now);
    voter.run(50);
    assert!(!voter.protocol.is_awaited(voter.now), "only a rescue could follow");
    voter.member().status.leader = NodeId::new(1);
    voter.member().is_last_voter = true;
    // A successor that has not joined gets 30 s, three quarters of the ordinary patience.
    assert_eq!(voter.run(1), Some(Step::Suspend));
    voter.protocol.set_suspended(Duration::ZERO);
    assert_eq!(voter.run(28), None);
    assert!(voter.protocol.is_awaited(voter.now));
    assert_eq!(voter.run(2), Some(Step::Retire));
}

#[test]
fn an_idle_voter_without_its_anchor_leaves_the_record_to_a_successor_that_has_caught_up() {
    let mut voter = Instance::idle(0);
    voter.member().successor = Successor::CaughtUp;
    voter.fails_reads = true;
    assert_eq!(voter.run(1), Some(Step::AllowPartner));
    // With any other successor, it would close the cluster after at most 225 s, three quarters of
    // the longest patience.
    assert_eq!(voter.run(240), None);
    assert!(!voter.protocol.is_awaited(voter.now));

    // The successor must not renew the idle record, whether or not it has a vote yet. That would
    // remove the idle wait.
    for is_promoted in [false, true] {
        let record = voter.record.clone();
        let mut successor = Instance { record, ..Instance::voter_with_leader(Some(2)) };
        if !is_promoted {
            successor.member().status.members.clear();
        }
        successor.run(30);
        assert_eq!(successor.writes, 0);
    }
}

/// With `waits_for_successor` off, the voter waits only for its node's suspension, which shows that
/// the node has applied its log, so that the closed record can have exact positions.
#[test]
fn without_the_wait_the_last_voter_closes_once_its_node_has_applied_its_log() {
    let mut voter = Instance::voter_with_leader(Some(1)).recovering(false);
    voter.member().is_last_voter = true;
    voter.member().successor = Successor::Waiting;
    voter.protocol.leave(Patience::DEFAULT, voter.now);
    voter.run(2);
    assert!(!voter.protocol.is_closing() && !voter.protocol.is_awaited(voter.now));
    voter.protocol.set_suspended(Duration::ZERO);
    assert_eq!(voter.turn(), Some(Step::Retire));
}

/// The process stops after its patience in any case. If the record were not closed by then, a
/// cluster that cannot idle would need a rescue.
#[test]
fn the_last_voter_closes_within_its_patience_beside_a_successor_that_never_catches_up() {
    // The closing begins after three quarters of the ordinary or of the longest patience.
    for (waits_for_successor, closes_after) in [(false, 30), (true, 225)] {
        let mut voter = Instance::voter_with_leader(Some(1)).recovering(waits_for_successor);
        voter.member().is_last_voter = true;
        voter.member().successor = Successor::Joined;
        voter.protocol.leave(Patience::DEFAULT, voter.now);
        voter.run(closes_after - 1);
        assert!(!voter.protocol.is_closing(), "{waits_for_successor}");
        assert_eq!(voter.protocol.is_awaited(voter.now), waits_for_successor);
        assert_eq!(voter.run(2), Some(Step::Retire), "{waits_for_successor}");
    }
}

/// No successor extends the stop of an instance without disk space, so its closing cannot wait for
/// the longest patience.
#[test]
fn a_last_voter_without_disk_space_closes_in_time_unless_a_successor_has_the_tree() {
    let shortage = crate::member::anchor::SpaceShortage { free_bytes: 1, needed_bytes: 2 };
    let successors =
        [Successor::Missing, Successor::Waiting, Successor::Joined, Successor::CaughtUp];
    for successor in successors {
        for (is_full, shortage) in [(true, None), (false, Some(shortage))] {
            // A leader whose commit is overdue commits nothing, which restarts the wait for a
            // successor.
            for is_commit_overdue in [false, true] {
                let case = format!("{successor:?}, full: {is_full}, stalled: {is_commit_overdue}");
                let mut voter = Instance::voter_with_leader(Some(1));
                voter.member().is_last_voter = true;
                voter.member().successor = successor;
                voter.member().status.disk.is_full = is_full;
                voter.member().status.is_commit_overdue = is_commit_overdue;
                voter.protocol.set_space_shortage(shortage);
                voter.protocol.leave(Patience::DEFAULT, voter.now);
                voter.run(19);
                assert!(!voter.protocol.is_closing(), "{case}");
                voter.run(12);
                assert!(!voter.protocol.is_awaited(voter.now), "{case}");
                assert_eq!(voter.protocol.is_closing(), successor != Successor::CaughtUp, "{case}");
            }
        }
    }
}
