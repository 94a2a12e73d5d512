//! The limits and errors of the node's commands, and a node that has stopped.

use testkit::log::LogCapture;

use super::*;
use crate::base::config::MEMBERS_MAX;

#[test]
fn a_command_in_the_wrong_role_names_the_reason() {
    let known = Some(id(2));
    let refused = follower().transfer_leader(id(3));
    assert_eq!(refused, Err(TransferError::NotLeader { leader: known }));
    let refused = follower().check_change(MembershipChange::AddLearner(id(4)));
    assert_eq!(refused, Err(ProposeError::NotLeader { leader: known }.into()));
    assert_eq!(leader().campaign(), Err(CampaignError::Leads));
}

#[test]
fn one_entry_may_exceed_the_limit_of_uncommitted_bytes_and_a_change_counts_towards_it() {
    let max = options(1).uncommitted_bytes_max;
    leader().propose(Bytes::from(vec![0; max + 1])).unwrap();

    let mut node = leader();
    node.propose(Bytes::from(vec![0; max])).unwrap();
    let refused = node.propose_change(MembershipChange::AddLearner(id(4)), Bytes::new());
    let is_overloaded =
        matches!(refused, Err(ChangeError::Propose(ProposeError::Overloaded { .. })));
    assert!(is_overloaded, "{refused:?}");
}

/// Both bounds are 64. The second round shows that the remembered contexts do not accumulate.
#[test]
fn reads_in_flight_and_remembered_contexts_are_bounded() {
    let mut node = leader();
    for round in 0..2 {
        for number in 0..64 {
            node.read_index([round * 64 + number; 16]).unwrap();
        }
        assert_eq!(node.read_index([255; 16]), Err(ReadError::Overloaded { max: 64 }));
        // The response to the last heartbeat confirms all earlier reads.
        let context = Bytes::from(vec![round * 64 + 63; 16]);
        node.step(id(2), RaftMessage { context, ..message(HEARTBEAT_RESPONSE, 3) }).unwrap();
        assert_eq!(node.drain().unwrap().reads.len(), 64);
        assert_eq!(node.read_contexts.len(), 64);
    }
}

#[test]
fn a_cluster_may_have_the_maximum_number_of_members_and_no_more() {
    let max = MEMBERS_MAX as u64;
    for (count, expected) in [(max - 1, Ok(())), (max, Err(ChangeError::TooMany(max)))] {
        let learners: Vec<u64> = (2..=count).collect();
        // Member 1 is the only voter, and all others are learners.
        let mut node = Consensus::open(options(1), founding(&[1], &learners)).unwrap();
        node.campaign().unwrap();
        flush(&mut node);
        assert_eq!(node.check_change(MembershipChange::AddLearner(id(99))), expected);
    }
}

/// Hazard C5: raft panics if a leader has removed itself from the voters.
#[test]
fn a_demoted_leader_steps_down_and_a_demoted_follower_keeps_its_leader() {
    let data = MembershipChange::Demote(id(1)).encode(Bytes::new());
    for (mut node, known) in [(leader(), None), (follower(), Some(id(2)))] {
        let index = node.applied_index() + 1;
        let demotion = LogEntry::new(index, node.term(), EntryKind::Membership, data.clone());
        node.apply_membership_entry(&demotion).unwrap();
        assert_eq!(node.learners(), [id(1)]);
        assert_eq!((node.role(), node.leader(), node.ended()), (RaftRole::Follower, known, None));
    }
}

#[test]
fn a_stopped_node_keeps_its_reason_and_refuses_everything() {
    let mut node = leader();
    // A second leader in the same term stops it.
    node.step(id(2), heartbeat(3, 0)).unwrap_err();
    let reason = node.ended().cloned();
    assert!(reason.is_some());
    // This commit index beyond the log would be another reason to stop.
    node.step(id(3), heartbeat(4, 99)).unwrap_err();
    assert_eq!(node.transfer_leader(id(9)), Err(TransferError::Ended));
    assert_eq!(node.campaign(), Err(CampaignError::Ended));
    assert_eq!(node.apply_membership_entry(&entry(7, 3)), Err(ApplyError::Ended));
    assert_eq!(node.snapshot_message(id(2), 6, 3), None);
    // A running leader would step down after so many ticks without a response from its peers.
    for _ in 0..100 {
        node.tick();
    }
    assert_eq!((node.role(), node.ended()), (RaftRole::Leader, reason.as_ref()));
}

#[test]
fn a_stopped_node_does_not_acknowledge_the_write_that_was_in_flight() {
    let mut node = follower();
    node.step(id(2), append(2, (5, 2), 5, entries(6, 6, 2))).unwrap();
    assert!(node.drain().unwrap().write.is_some());
    // A commit index beyond the log stops the node.
    node.step(id(2), heartbeat(2, 99)).unwrap_err();
    assert_eq!(node.persisted(), []);
}

/// raft's debug records contain whole messages, and thus client data.
#[test]
fn the_records_of_raft_are_logged_except_for_its_debug_records() {
    let log = LogCapture::default();
    let logger = Options { logger: log.logger(), ..options(1) }.logger_for_raft();
    slog::info!(logger, "a role");
    slog::debug!(logger, "a message");
    assert_eq!(log.text(), "a role\n");
}
