//! Outages of the anchor in a cluster with automatic recovery (docs/design/anchor.md, "Outages of
//! the anchor").
//!
//! A test plays the node's part in a renewal: it answers `Step::RequestPermit` by passing
//! `permit_request()` to the protocol, whose permit lasts 10 s.

use super::*;
use crate::{
    base::config::RecoveryWait,
    core::{
        consensus::Commit,
        node::{ListedVoters, PermitStatus},
    },
};

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

impl Instance {
    /// Returns the part of the node's status that concerns its permit.
    pub(super) fn report_permit(&mut self) -> &mut PermitStatus {
        self.member().status.permit.get_or_insert_default()
    }

    /// Returns voter 1 without a leader, whose record has a wait of 90 s, and lists the voters
    /// `ids` with a wait of 20 s.
    fn beside_list(ids: [u64; 2]) -> Self {
        let mut voter = Self::under_setting(0);
        let ids = ids.map(|id| NodeId::new(id).unwrap()).into();
        voter.record().listed = Some(ListedVoters { wait: RecoveryWait::MIN, ids });
        voter.record().wait = Some(seconds(90));
        voter
    }

    /// Returns the second in which the instance marks the record. Its node makes promises until the
    /// second `promises_until`, and reports its status until `reports_until`. The time without a
    /// promise counts only up to the last status (`as_of`), because the node may have made a
    /// promise since.
    fn second_of_mark(&mut self, promises_until: u64, reports_until: u64) -> u64 {
        while !self.record().is_automatic_mark() {
            let now = self.now;
            if now <= seconds(reports_until) {
                self.report_permit().as_of = now;
            }
            self.report_permit().promises += u64::from(now <= seconds(promises_until));
            self.turn();
        }
        self.now.as_secs()
    }
}

#[test]
fn only_a_listed_voter_marks_early_and_only_after_its_node_has_reported_no_promise() {
    // A mark is due 5 s before the end of a wait, plus 2 %: after about 16 s for a listed voter,
    // counted from its last promise, and after about 87 s for any instance. 999 means forever.
    for (ids, promises_until, reports_until, second) in [
        ([1, 2], 0, 999, 16),
        ([2, 3], 0, 999, 87),
        ([1, 2], 30, 999, 46),
        ([1, 2], 30, 45, 87),
        ([1, 2], 999, 999, 87),
    ] {
        let marked_at = Instance::beside_list(ids).second_of_mark(promises_until, reports_until);
        assert_eq!(marked_at, second, "{ids:?}, {promises_until}, {reports_until}");
    }
}

/// The time of day is the end of the wait, plus a margin of 2 % and 1 s. Only an instance that has
/// the long wait recommends a rescue, which would be faster.
#[test]
fn a_waiting_instance_names_its_own_wait_and_one_time_of_day() {
    for (ids, wait, time, names_rescue) in
        [([1, 2], "20s", "23:59:51", false), ([2, 3], "90s", "00:01:02", true)]
    {
        let mut instance = Instance::beside_list(ids);
        instance.member().is_isolated = true;
        for _ in 0..100 {
            let now = instance.now;
            // The wall clock starts at 23:59:30, so that the longer wait ends after midnight.
            instance.protocol.activity().set_wall(seconds(3 * 86_400 - 30) + now, None);
            instance.report_permit().as_of = now;
            instance.turn();
        }
        instance.assert_waits_for(&format!("renewed for {wait}, at about {time} UTC"));
        assert_eq!(instance.waiting.unwrap().contains("quorate rescue"), names_rescue);
    }
}

#[test]
fn a_leader_of_an_earlier_term_does_not_renew_and_one_with_an_old_zxid_lists_nobody() {
    // The leader is in term 2, at zxid 7. A higher term in the record shows that it has been
    // deposed. A higher zxid shows that it may have been deposed, so it must not list voters: they
    // could then mark after the short wait, although the next leader has no promise from them.
    for (recorded_term, recorded_zxid, permits, is_listed) in
        [(2, 7, 1, true), (3, 7, 0, false), (2, 8, 1, false)]
    {
        let mut leader = Instance::under_setting(1);
        leader.member().status.term = 2;
        leader.record().commit = Commit { term: recorded_term, index: 0 };
        leader.record().zxid = recorded_zxid;
        leader.run(1);
        let mut request = leader.permit_request();
        request.listed = Some(ListedVoters { wait: RecoveryWait::MIN, ids: Vec::new() });
        leader.protocol.set_permit_request(request);
        leader.run(1);
        assert_eq!((leader.permits, leader.record().listed.is_some()), (permits, is_listed));
    }
}

#[test]
fn a_leader_hands_over_three_seconds_before_its_permit_ends_however_late_the_reply_was() {
    // The permit ends 10 s after its request at time 0, unless the voters have extended it. The
    // argument of `handover_due_since` is the current time, and 60 s is after either end.
    for (extended_until, since) in [(None, 7), (Some(seconds(30)), 27)] {
        let mut leader = Instance::under_setting(1);
        let request = leader.permit_request();
        // The node's request reaches the protocol 4 s late.
        leader.run(4);
        leader.protocol.set_permit_request(request);
        leader.run(1);
        assert_eq!(leader.permits, 1);
        assert_eq!(leader.protocol.handover_due_since(seconds(60)), None, "its anchor works");

        leader.fails_reads = true;
        leader.report_permit().until = extended_until;
        leader.run(6);
        assert_eq!(leader.protocol.handover_due_since(seconds(since - 1)), None);
        assert_eq!(leader.protocol.handover_due_since(seconds(since)), Some(seconds(since)));
    }
}

#[test]
fn a_leader_lists_nobody_after_a_record_without_a_commit_until_a_quorum_has_confirmed_it() {
    let mut leader = Instance::under_setting(1);
    leader.member().status.term = 2;
    // The record has no commit, as if a later leader on release 0.7, which drops that field, had
    // written it. The record's wait may then be shortened only once a quorum has confirmed this
    // leader after the read.
    leader.record().wait = Some(seconds(90));
    for (is_confirmed, wait) in [(false, 90), (false, 90), (true, 20)] {
        // This runs until the protocol asks for the node's request.
        while leader.turn().is_none() {}
        let mut request = leader.permit_request();
        request.listed = Some(ListedVoters { wait: RecoveryWait::MIN, ids: Vec::new() });
        if !is_confirmed {
            // The quorum's confirmation is older than the read of the record.
            request.confirmed_at = Some(Duration::ZERO);
        }
        leader.protocol.set_permit_request(request);
        leader.turn();
        assert_eq!(leader.record().wait, Some(seconds(wait)));
        assert_eq!(leader.record().listed.is_some(), is_confirmed);
    }
}

#[test]
fn a_follower_of_a_working_leader_cancels_a_rescue_but_no_recovery() {
    // The follower cancels a mark by writing a running record with an endless wait (`None`). A wait
    // of 5 s identifies an automatic mark, and 30 s an operator's.
    for (leader, wait, cancels) in [(2, 30, true), (0, 30, false), (2, 5, false)] {
        let mut follower = Instance::under_setting(leader);
        follower.record().state = State::Rescuing { allows_empty: true };
        follower.record().wait = Some(seconds(wait));
        follower.run(3);
        let record = follower.record();
        assert_eq!(record.state == State::Running && record.wait.is_none(), cancels);
    }
}

#[test]
fn a_leader_that_cannot_read_does_not_wait_for_the_extensions_if_a_voter_is_not_listed() {
    // The only voter is 1, and the record lists the voter `listed`. The permit of the renewal ends
    // at 10 s, and its extension at 30 s. The handover is due 3 s before the end of the extension.
    // Only if voter 1 is unlisted and reads fail too is it due 3 s before the earlier end, because
    // another leader could probably list that voter.
    for (listed, fails_reads, since) in [(1, true, 27), (2, true, 7), (2, false, 27)] {
        let mut leader = Instance::under_setting(1);
        // After a record without a commit, the leader would list no voters.
        leader.record().commit = Commit { term: 0, index: 1 };
        let mut request = leader.permit_request();
        let ids = vec![NodeId::new(listed).unwrap()];
        request.listed = Some(ListedVoters { wait: RecoveryWait::MIN, ids });
        leader.run(1);
        leader.protocol.set_permit_request(request.clone());
        leader.run(1);

        (leader.fails_reads, leader.fails_writes) = (fails_reads, true);
        leader.report_permit().until = Some(seconds(30));
        leader.run(1);
        // The next renewal fails.
        leader.protocol.set_permit_request(request);
        leader.turn();
        assert_eq!(leader.protocol.handover_due_since(seconds(60)), Some(seconds(since)));
    }
}

#[test]
fn a_permit_covers_the_calls_that_have_been_slow_twice_and_a_successor_if_there_is_one() {
    // A permit needs three calls and 1 s, and another four calls and 3 s if there is a peer that
    // could take over. The calls take 3 s here, but a single slow one is ignored, and they then
    // count as 0 s.
    for (slow_calls, has_peer, permit) in [(1, true, 4), (2, true, 25), (2, false, 10)] {
        // The instance makes its slow calls as a follower, and only then becomes the leader.
        let mut leader = Instance::under_setting(2);
        leader.call_time = seconds(3);
        while leader.reads < slow_calls {
            leader.turn();
        }
        leader.call_time = Duration::ZERO;
        leader.member().status.leader = NodeId::new(1);
        if has_peer {
            leader.hear_leader(OLD);
        }
        let Some(Step::RequestPermit(needs)) = leader.run(1) else { panic!("it does not renew") };
        assert_eq!(needs.permit_time, seconds(permit));
    }
}

#[test]
fn the_success_of_another_write_grants_no_permit() {
    let mut leader = Instance::under_setting(1);
    leader.fails_writes = true;
    leader.run(1);
    let request = leader.permit_request();
    leader.protocol.set_permit_request(request);
    leader.turn();
    // The write that restores the deleted record is not the renewal that was requested.
    leader.fails_writes = false;
    leader.record = None;
    leader.run(3);
    assert_eq!((leader.writes, leader.permits), (1, 0));
}

#[test]
fn a_leader_whose_term_stays_behind_the_record_begins_a_recovery() {
    let mut leader = Instance::under_setting(1);
    leader.record().commit = Commit { term: 9, index: 9 };
    // 18 s are enough for the mark, which is due after about 16 s.
    for _ in 0..180 {
        if let Some(Step::RequestPermit(_)) = leader.turn() {
            let request = leader.permit_request();
            leader.protocol.set_permit_request(request);
        }
    }
    assert!(leader.record().is_automatic_mark());
    assert_eq!(leader.permits, 0);
}
