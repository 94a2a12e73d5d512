//! The two waits of a record, the handover at a slow anchor, and the reports.

use super::*;
use crate::{
    config::RecoveryWait,
    consensus::Commit,
    node::{ListedVoters, PermitStatus},
};

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

impl Instance {
    /// Returns the part of the node's status that concerns its permit.
    pub(super) fn report_permit(&mut self) -> &mut PermitStatus {
        self.member().status.permit.get_or_insert_default()
    }

    /// Returns voter 1 without a leader, whose record has the waits 90 s and 20 s.
    fn beside_list(ids: [u64; 2]) -> Self {
        let mut voter = Self::under_setting(0);
        let ids = ids.map(|id| NodeId::new(id).unwrap()).into();
        voter.record().listed = Some(ListedVoters { wait: RecoveryWait::MIN, ids });
        voter.record().wait = Some(seconds(90));
        voter
    }

    /// Returns the second in which the instance marks the record. Its node makes promises until the
    /// second `promises_until`, and reports its status until `reports_until`.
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

#[test]
fn a_waiting_instance_names_its_own_wait_and_one_time_of_day() {
    for (ids, wait, time, names_rescue) in
        [([1, 2], "20s", "23:59:51", false), ([2, 3], "90s", "00:01:02", true)]
    {
        let mut instance = Instance::beside_list(ids);
        instance.member().is_isolated = true;
        for _ in 0..100 {
            let now = instance.now;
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
    for (extended_until, since) in [(None, 7), (Some(seconds(30)), 27)] {
        let mut leader = Instance::under_setting(1);
        let request = leader.permit_request();
        leader.run(4);
        leader.protocol.set_permit_request(request);
        leader.run(1);
        assert_eq!(leader.permits, 1);
        assert_eq!(leader.protocol.hands_over_since(seconds(60)), None, "its anchor works");

        leader.fails_reads = true;
        leader.report_permit().until = extended_until;
        leader.run(6);
        assert_eq!(leader.protocol.hands_over_since(seconds(since - 1)), None);
        assert_eq!(leader.protocol.hands_over_since(seconds(since)), Some(seconds(since)));
    }
}
