//! The table of the behaviours in which the state machines of the releases differ
//! (docs/design/releases.md, "The rules of earlier releases").
//!
//! No member serves under rules before [`Release::FLOOR`]. But a stored log must be replayed, and a
//! stored snapshot read, exactly as by the release that wrote it. The rest of the state machine
//! reads these flags, and compares no releases.

use crate::base::release::Release;

/// The behaviour of the state machine while the rules of one release are in force.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    /// Snapshots and digests include the release and the widest limits. Snapshots without them have
    /// format 1.
    pub(super) records_release: bool,
    /// The wall clock follows the leader's, also backwards.
    pub(super) wall_clock_may_go_back: bool,
    /// The state can name the clusters from which it was restored.
    pub(super) has_ancestry: bool,
    /// A superuser's creation of a reserved znode passes every quota.
    pub(super) reserved_ignores_quotas: bool,
    /// A znode that a put moves to another lease gets its next version, and not 0.
    pub(super) move_keeps_version: bool,
    /// The znodes that a list skips count against the limit of its transaction.
    pub(super) counts_list_skips: bool,
    /// Creating `/zookeeper` advances the root's sequence counter, like any other child.
    pub(super) zookeeper_znode_takes_number: bool,
    /// `Command::AllowShortSessions` has an effect.
    pub(super) has_short_sessions: bool,
    /// A TTL znode or a container is reaped only one tick after its deadline.
    pub(super) reaps_with_margin: bool,
    /// A transaction can ask for the missing parents of its creates.
    pub(super) creates_parents: bool,
    /// That of a ZooKeeper client can too.
    pub(super) creates_parents_for_zookeeper: bool,
    /// The cluster can have an anchor.
    pub(super) has_anchors: bool,
    /// `Command::SetRecovery` has an effect.
    pub(super) has_recovery: bool,
    /// A session's cached replies have the fingerprints of their transactions.
    pub(super) keeps_fingerprints: bool,
    /// The containers that recipes create are transient.
    pub(super) has_transient_containers: bool,
    /// A transient container has no grace period, and is removed with its last child.
    pub(super) removes_promptly: bool,
    /// `Command::ReapUnused` has an effect.
    pub(super) reaps_unused: bool,
    /// Deleting a schedule also deletes its inherited position.
    pub(super) deletes_positions: bool,
    /// A cluster that gets these rules before its first write starts its zxids at the wall clock.
    pub(super) starts_zxids_at_clock: bool,
    /// A [lasting](crate::tree::Txn::lasting) write removes a TTL, and fails on an ephemeral znode.
    pub(super) has_lasting_writes: bool,
    /// A user's value, ACL or quota makes a transient container persistent.
    pub(super) keeps_written_containers: bool,
    /// `Command::SetVoterList` has an effect.
    pub(super) has_voter_list: bool,
    /// A session needs no permission to delete one of its ephemeral znodes, or for a guard on its
    /// czxid or owner, unless the session is that of a ZooKeeper client.
    pub(super) owner_may_delete: bool,
}

impl Rules {
    #[inline]
    pub(super) fn of(release: Release) -> Self {
        Self {
            records_release: release >= Release::V0_2,
            wall_clock_may_go_back: release >= Release::V0_2,
            has_ancestry: release >= ANCESTRY_SINCE,
            reserved_ignores_quotas: release >= Release::V0_3,
            move_keeps_version: release >= Release::V0_5,
            counts_list_skips: release >= Release::V0_5,
            zookeeper_znode_takes_number: release < Release::V0_5,
            has_short_sessions: release >= Release::V0_5,
            reaps_with_margin: release >= Release::V0_6,
            creates_parents: release >= Release::V0_6,
            creates_parents_for_zookeeper: (Release::V0_6..Release::V0_9).contains(&release),
            has_anchors: release >= ANCHORS_SINCE,
            has_recovery: release >= RECOVERY_SINCE,
            keeps_fingerprints: release >= Release::V0_8,
            has_transient_containers: release >= Release::V0_8,
            removes_promptly: release == Release::V0_8,
            reaps_unused: release >= Release::V0_9,
            deletes_positions: release >= Release::V0_9,
            starts_zxids_at_clock: release >= Release::V0_10,
            has_lasting_writes: release >= Release::V0_10,
            keeps_written_containers: release >= Release::V0_10,
            has_voter_list: release >= Release::V0_10,
            owner_may_delete: release >= Release::V0_10,
        }
    }
}

// A restore or a rescue raises the rules of its initial state no further than these, because
// founders of the previous release must build the same state.

/// The first rules that can record a restore.
pub(super) const ANCESTRY_SINCE: Release = Release::V0_3;
/// The first rules of a cluster with an anchor.
pub(super) const ANCHORS_SINCE: Release = Release::V0_6;
/// The first rules of a cluster with automatic recovery.
pub(super) const RECOVERY_SINCE: Release = Release::V0_7;

impl Release {
    pub(crate) const V0_2: Self = Self { major: 0, minor: 2 };
    pub(crate) const V0_3: Self = Self { major: 0, minor: 3 };
    #[cfg(test)]
    pub(crate) const V0_4: Self = Self { major: 0, minor: 4 };
    pub(crate) const V0_5: Self = Self { major: 0, minor: 5 };
    pub(crate) const V0_6: Self = Self { major: 0, minor: 6 };
    pub(crate) const V0_7: Self = Self { major: 0, minor: 7 };
    pub(crate) const V0_8: Self = Self { major: 0, minor: 8 };
    pub(crate) const V0_9: Self = Self { major: 0, minor: 9 };
    pub(crate) const V0_10: Self = Self { major: 0, minor: 10 };
}
