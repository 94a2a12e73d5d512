//! The initial state of a cluster that is restored from a backup, or rescued
//! (docs/design/snapshots.md, "Backups").

use std::sync::Arc;

use super::{
    Namespace, history::History, overflow::Overflow, sessions::Sessions, snapshot::COUNTER_MAX,
};
use crate::base::{
    config::ClusterWait,
    id::{LeaseId, Lineage, StoreId, Zxid},
    mutant::Mutant,
};

/// The origin of a restored, rescued or anchored cluster. Any other cluster has the default value.
///
/// Invariant: a value other than the default exists only under rules with `has_ancestry`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Ancestry {
    /// The lineages that this one continues, newest first.
    pub(crate) predecessors: Arc<[Lineage]>,
    /// The number of voters that the cluster needs before it serves clients, or 0 until a leader
    /// has set that number. `None` once the cluster is in service.
    pub(crate) awaited_voters: Option<u32>,
    /// Whether the cluster was founded through an anchor. Needs the rules of 0.6.
    pub(crate) is_anchored: bool,
    /// The number of leading `predecessors` whose tree the cluster continues, if it was founded
    /// with automatic recovery. The other predecessors are known only from the anchor's record. If
    /// that record was copied, their cluster may still run, and must not lose its clients to this
    /// one (docs/design/anchor.md, "Recovery from a copied record").
    pub(crate) inherited: Option<u32>,
    /// The cluster wait, after which a successor may replace the cluster without an operator. Like
    /// `inherited`, it needs an anchor and the rules of 0.7.
    pub(crate) recovery: Option<ClusterWait>,
}

/// The reason why a cluster begins with the state of another one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RestoreKind {
    /// An operator restores a backup. The cluster may have to wait for more voters.
    Backup,
    /// A survivor continues without the lost majority. The cluster is in service at once.
    Rescue,
}

impl Ancestry {
    /// Returns `true` if the cluster was restored or rescued under the rules of 0.3 or later.
    pub(crate) fn is_restored(&self) -> bool {
        !self.predecessors.is_empty() || self.awaited_voters.is_some()
    }

    /// Applies `Command::AwaitVoters`. A cluster that is in service stays in service.
    pub(super) fn await_voters(&mut self, count: u32) {
        if self.awaited_voters.is_some() {
            self.awaited_voters = if count > 0 { Some(count) } else { None };
        }
    }
}

impl Namespace {
    /// Converts the state of a backup into the initial state of a new cluster.
    ///
    /// The counters skip the values that the old cluster may have issued after the backup. All
    /// sessions end, because the backup lacks the responses that their clients have received since,
    /// and their ephemeral znodes are deleted. The history is discarded.
    ///
    /// # Errors
    ///
    /// Fails if a counter is exhausted, which takes about 2,000 successive restores.
    pub(crate) fn into_restored(mut self, kind: RestoreKind) -> Result<Self, &'static str> {
        let next_id = self.state.sessions.next_id() + RESTORE_JUMP;
        if LeaseId::new(next_id).is_none() {
            return Err("session ids are exhausted");
        }
        self.state.zxid = Zxid::new(self.state.zxid.as_u64() + RESTORE_JUMP);
        while let Some((id, _)) = self.state.sessions.after(None) {
            self.end_session(id);
        }
        // A restored backup has no anchor, so the znodes that describe how the old cluster was
        // founded through its anchor are deleted. After a rescue, `into_anchored` replaces them.
        if self.state.ancestry.is_anchored && kind == RestoreKind::Backup {
            self.forget_founding().map_err(|_| "`/quorate/founded` cannot be deleted")?;
        }
        // No snapshot may have a zxid of `COUNTER_MAX`. `begin_lineage` still adds up to
        // `CLOCK_JUMP_MAX`, and as much again is left for transactions.
        if self.state.zxid.as_u64() >= COUNTER_MAX - 2 * CLOCK_JUMP_MAX {
            return Err("zxids are exhausted");
        }
        let state = &mut self.state;
        let parent = Some(state.lineage).filter(|&lineage| lineage != Lineage::NONE);
        let predecessors = parent.into_iter().chain(state.ancestry.predecessors.iter().copied());
        state.ancestry = Ancestry {
            predecessors: predecessors.take(Lineage::PREDECESSORS_MAX).collect(),
            // A restored backup serves no clients yet. 0 stands for a number that is still to be
            // set.
            awaited_voters: (kind == RestoreKind::Backup).then_some(0),
            ..Ancestry::default()
        };
        // A backup may be restored anywhere, and must not lead that cluster to the original's
        // voters.
        if kind == RestoreKind::Backup && !Mutant::RestoreKeepsVoters.active() {
            state.voter_list = None;
        }
        state.release = state.release.max(super::rules::ANCESTRY_SINCE);
        state.sessions = Sessions::starting_at(next_id);
        state.history = History::new(state.zxid);
        // These are older changes that were kept for watches, beyond the history.
        self.overflow = Overflow::default();
        // The first entry of the new cluster begins its lineage.
        state.lineage = Lineage::NONE;
        // This wraps the state in a new `Namespace`, whose unreplicated fields start afresh.
        Ok(Self::from_frozen(self.state))
    }

    /// Returns the origin of this cluster.
    pub(crate) fn ancestry(&self) -> &Ancestry {
        &self.state.ancestry
    }

    /// Starts the lineage with the first store that the log pins. Store ids are random, so that id
    /// can serve as the lineage.
    ///
    /// A restored cluster also adds the leader's wall clock to its zxid. The fixed jump alone would
    /// issue the same fencing tokens after each restore of one backup.
    pub(super) fn begin_lineage(&mut self, store: StoreId) {
        let state = &mut self.state;
        state.lineage = Lineage::of(store);
        if state.ancestry.is_restored() && !Mutant::RestoreRepeatsTokens.active() {
            self.add_wall_clock_to_zxid();
        }
    }

    /// Adds the microseconds of the leader's wall clock, which grow faster than any cluster writes.
    pub(super) fn add_wall_clock_to_zxid(&mut self) {
        let wall_us = self.state.wall_ms.saturating_mul(1_000).min(CLOCK_JUMP_MAX);
        self.state.zxid = Zxid::new(self.state.zxid.as_u64() + wall_us);
    }
}

/// Returns whether a restore or a rescue may lie between two zxids of a cluster's history. Without
/// one, it would take 10^12 transactions to get that far.
#[cfg(feature = "driver")]
pub(crate) fn may_have_been_restored(earlier: Zxid, later: Zxid) -> bool {
    later.as_u64().saturating_sub(earlier.as_u64()) >= RESTORE_JUMP
}

/// The number of zxids, session ids and lease ids that a restored cluster leaves to its
/// predecessor.
pub(crate) const RESTORE_JUMP: u64 = 1 << 40;
/// The most that the wall clock adds to the zxid. In microseconds, this is the year 2255.
pub(super) const CLOCK_JUMP_MAX: u64 = 1 << 53;
