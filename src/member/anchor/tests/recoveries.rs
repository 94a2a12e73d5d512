//! Permits, and the choice of the founder in an automatic recovery (docs/design/anchor.md,
//! "Automatic recovery").
//!
//! The cluster wait is 20 s here, so a permit lasts 10 s, and a mark is due after about 16 s.

use super::*;
use crate::{
    base::config::{ClusterWait, RecoveryWait},
    core::{
        consensus::Commit,
        node::{PermitNeeds, PermitRequest},
    },
};

impl Instance {
    /// Returns voter 1 of a cluster with the shortest cluster wait. It leads if `leader` is 1, and
    /// has no leader if that is 0.
    pub(super) fn under_setting(leader: u64) -> Self {
        let mut voter = Self::voter_with_leader(Some(leader));
        let wait = RecoveryWait::new(RecoveryWait::MIN).unwrap();
        voter.member().status.recovery = Some(ClusterWait { wait, zxid: Zxid::new(1) });
        voter.record().wait = Some(RecoveryWait::MIN);
        voter
    }

    /// Returns the request that the node of this leader would issue now, in answer to
    /// `Step::RequestPermit`. It says what the next renewal must write, and asks for a permit of
    /// 10 s.
    pub(super) fn permit_request(&mut self) -> PermitRequest {
        let Status { term, commit, recovery, zxid, .. } = self.member().status;
        let until = self.now + RecoveryWait::MIN / 2;
        PermitRequest {
            lineage: OLD,
            commit: Commit { term, index: commit },
            number: 1,
            confirmed_at: Some(self.now),
            needs: PermitNeeds { permit_time: RecoveryWait::MIN / 2, ..PermitNeeds::default() },
            cluster_wait: recovery,
            zxid,
            started_empty: false,
            record_wait: Some(RecoveryWait::MIN),
            listed: None,
            issued_at: self.now,
            until,
            extendable_until: until,
        }
    }
}

#[test]
fn only_a_write_that_has_succeeded_grants_a_permit() {
    for (fails, loses) in [(false, false), (true, false), (false, true)] {
        let mut leader = Instance::under_setting(1);
        leader.fails_writes = fails;
        if loses {
            // Reads return another text than the anchor holds, so the compare-and-set loses.
            leader.stale_record = Some(Record { nonce: 9, ..leader.record().clone() });
        }
        assert!(matches!(leader.run(1), Some(Step::RequestPermit(_))));
        let request = leader.permit_request();
        leader.protocol.set_permit_request(request);
        leader.run(1);
        assert_eq!(leader.permits, usize::from(!fails && !loses));
    }
}

#[test]
fn a_follower_marks_a_record_that_its_leader_does_not_renew() {
    let mut follower = Instance::under_setting(2);
    follower.run(15);
    assert_eq!(follower.writes, 0);
    follower.run(3);
    assert!(follower.record().is_automatic_mark());
}

#[test]
fn no_empty_tree_starts_while_a_peer_has_data_or_checks_its_store() {
    for is_restarting in [false, true] {
        let mut empty = Instance::new(State::Rescuing { allows_empty: true }, 5);
        if is_restarting {
            // The peer has a store of `OLD`, and has not started its node yet.
            empty.restarting = vec![OLD];
        } else {
            empty.hear(Anchored { data: Some((OLD, LOG_END)), ..Anchored::default() });
        }
        assert!(!empty.founds_within(60));
        empty.restarting.clear();
        empty.peer = None;
        // The peer's data counts for the mark's wait and a margin, 6.1 s, after it was last heard.
        assert!(empty.founds_within(9));
    }
}

#[test]
fn a_member_retires_beside_an_unrelated_record_only_if_that_is_newer() {
    // The member's own zxid is 7. Every founding raises the zxid, so a record with a higher one
    // belongs to a later cluster.
    for (zxid, step) in [(7, None), (8, Some(Step::Retire))] {
        let mut member = Instance::under_setting(2);
        member.record = Some(Record::new(State::Running, vec![OTHER], zxid));
        assert_eq!(member.run(3), step);
        assert_eq!(member.writes, 0);
    }
}
