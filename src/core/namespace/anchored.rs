//! The initial state of a cluster with an anchor, its cluster wait for automatic recovery, and its
//! limits on TTLs (docs/design/anchor.md).
//!
//! Such a cluster starts with an empty tree, or with that of a survivor. For the positions of
//! schedules and the downtime, see docs/design/schedules.md, "A lost tree".

use super::{
    Ancestry, Frozen, Namespace, access::Actor, history::History, sessions::Sessions,
    tree::valid_path, walk::Walk,
};
use crate::base::{
    config::{
        ANCHORED_TTL_MAX, AnchoredStart, ClusterWait, Parameters, RecoveryWait, StoredPosition,
    },
    id::Lineage,
    mutant::Mutant,
    op::{Identities, Op, OpError, Txn, reserved},
    path::Path,
    release::Release,
    time::as_micros,
};

impl Namespace {
    /// Converts an empty or a rescued state into the initial state of the cluster `start`, whose
    /// founder runs the release `founder`.
    ///
    /// # Errors
    ///
    /// Fails if the limits leave no room for the znode that describes the founding.
    pub(crate) fn into_anchored(
        mut self,
        start: &AnchoredStart,
        founder: Release,
    ) -> Result<Self, OpError> {
        let state = &mut self.state;
        assert!(state.sessions.after(None).is_none(), "a new cluster has no sessions");
        // A survivor's state has gone through `into_restored`, which has recorded its ancestry. An
        // empty state has none.
        let has_survivor = state.ancestry.is_restored();
        let origin = if has_survivor { "survivor" } else { "empty" };
        state.lineage = start.lineage;
        let predecessors = start.predecessors.iter().take(Lineage::PREDECESSORS_MAX);
        // The new cluster is in service at once, without waiting for a number of voters.
        // `inherited` is the number of predecessors whose tree it continues. Any other predecessor
        // is known only from the anchor's record. The field needs the rules of 0.7, and is set only
        // with automatic recovery, which ensures those rules.
        state.ancestry = Ancestry {
            predecessors: predecessors.copied().collect(),
            awaited_voters: None,
            is_anchored: true,
            inherited: if start.recovery.is_some() { Some(start.inherited) } else { None },
            recovery: None,
        };
        // A survivor keeps its rules, so that an unfinished upgrade can still be rolled back. The
        // first leader raises any that are below the floor.
        let rules = match (has_survivor, start.recovery) {
            (false, _) => founder.rules(),
            (true, Some(_)) => super::rules::RECOVERY_SINCE,
            (true, None) => super::rules::ANCHORS_SINCE,
        };
        state.release = state.release.max(rules);
        // Fencing tokens are zxids, and must exceed those of every predecessor.
        state.zxid = state.zxid.max(start.zxid);
        // A client that comes from a predecessor must not find its session id in use. The ids
        // therefore start from the zxid, scaled to their smaller range.
        state.sessions = Sessions::starting_at(1 + start.zxid.as_u64() / ZXIDS_PER_LEASE_ID);
        self.limit_ttls();
        self.state.store_recovery(start.recovery);
        let data = format!("{} {origin}", start.lineage).into();
        self.change_initial_state(Op::Put { path: founded(), data })?;
        // The downtime is only needed if a schedule may lack its progress. The progress that
        // remains in a survivor's tree show where their schedules have stopped.
        let lacks_progress = self.delete_superseded_progress(&start.positions) || !has_survivor;
        if let (true, Some(period)) = (lacks_progress, start.downtime) {
            let put = Op::Put { path: downtime(), data: period.encode().into() };
            // Limits that leave no room for this znode must not prevent the founding.
            let _ = self.change_initial_state(put);
        }
        // A survivor's tree may still have the positions that the predecessor got at its own
        // founding. Those in the anchor are newer.
        self.delete_positions()?;
        for position in &start.positions {
            let path = StoredPosition::path(position.key);
            // A schedule whose position exceeds the limits reports the downtime instead.
            let _ = self.change_initial_state(Op::Put { path, data: position.to_znode() });
        }
        Ok(Self::from_frozen(self.state))
    }

    /// Deletes the progress of the schedules that have an exact position, and returns whether there
    /// was any. The progress may be older than the position: a survivor that has lost a tie-break
    /// lacks all runs and commands since.
    fn delete_superseded_progress(&mut self, positions: &[StoredPosition]) -> bool {
        let mut has_deleted = false;
        for schedule in self.state.tree.schedules.clone() {
            let key = StoredPosition::key_of(&valid_path(&schedule));
            if !positions.iter().any(|position| position.key == key && position.is_exact) {
                continue;
            }
            has_deleted = true;
            for name in StoredPosition::ZNODES {
                let Ok(path) = Path::new(&format!("{schedule}/{name}")) else { continue };
                // The deletion fails if the progress has an unexpected child. The remaining
                // progress then stays, and the schedule continues from them, as after a restore
                // from a backup.
                if self.change_initial_state(Op::DeleteIfPresent { path }).is_err() {
                    break;
                }
            }
        }
        has_deleted
    }

    /// Deletes the znodes with the positions that the predecessor got at its own founding. They are
    /// deleted one by one, children first, because the deletion of a subtree could exceed the limit
    /// `subtree_nodes_max`.
    fn delete_positions(&mut self) -> Result<(), OpError> {
        let view = self.view();
        let Some(parent) = view.tree().get(StoredPosition::PARENT) else { return Ok(()) };
        let mut paths = vec![valid_path(StoredPosition::PARENT)];
        let mut walk = Walk::below(parent);
        while let Some(znode) = walk.next(view.tree()) {
            paths.push(valid_path(znode.path()));
        }
        for path in paths.into_iter().rev() {
            self.change_initial_state(Op::DeleteIfPresent { path })?;
        }
        Ok(())
    }

    /// Applies `Command::SetRecovery`.
    pub(super) fn set_recovery(&mut self, wait: Option<RecoveryWait>) {
        let state = &mut self.state;
        if state.ancestry.is_anchored && state.rules().has_recovery {
            // The change takes a zxid, which is then written to the anchor. A deposed leader that
            // reads it there learns that its own cluster wait is out of date.
            state.zxid = state.zxid.next();
            state.store_recovery(wait);
        }
    }

    /// Returns the cluster wait, or `None` if automatic recovery is off.
    pub(crate) fn recovery(&self) -> Option<ClusterWait> {
        self.state.ancestry.recovery
    }

    /// Returns the longest TTL that a new session or lease gets.
    #[cfg(feature = "tcp")]
    pub(crate) fn ttl_max(&self) -> std::time::Duration {
        std::time::Duration::from_micros(self.state.lease_parameters().ttl_us_max)
    }

    /// Deletes the znodes that `into_anchored` has created, in a backup that is restored without an
    /// anchor: the downtime, the positions and the description of the founding.
    pub(super) fn forget_founding(&mut self) -> Result<(), OpError> {
        // Release 0.6 has no znode for the downtime, and a backup without one must be restored to
        // the same zxid as in that release. The check is only a precaution, because the deletion of
        // a missing znode takes no zxid either.
        if matches!(self.view().stat(&downtime()), Ok(Some(_))) {
            self.change_initial_state(Op::DeleteIfPresent { path: downtime() })?;
        }
        self.delete_positions()?;
        self.change_initial_state(Op::DeleteIfPresent { path: founded() })
    }

    /// Lowers the limits on TTLs in a cluster with an anchor. A cluster that replaces this one
    /// assumes that no lease has a TTL above `ANCHORED_TTL_MAX` when it waits for the leases to
    /// expire.
    pub(super) fn limit_ttls(&mut self) {
        if !self.state.ancestry.is_anchored || Mutant::LeaseOutlastsWait.active() {
            return;
        }
        let parameters = &mut self.state.parameters;
        parameters.ttl_us_max = parameters.ttl_us_max.min(as_micros(ANCHORED_TTL_MAX));
        parameters.ttl_us_min = parameters.ttl_us_min.min(parameters.ttl_us_max);
    }

    /// Applies `op` as a superuser, outside the log, and without an event.
    fn change_initial_state(&mut self, op: Op) -> Result<(), OpError> {
        // A full quota must not prevent a rescue.
        let enforced = self.state.parameters;
        self.state.parameters.quotas_only_warn = 1;
        self.state.tree.set_limits(&self.state.parameters);
        let result =
            self.execute(&Txn::new(op), &Actor { session: None, who: Identities::superuser() });
        self.state.parameters = enforced;
        self.state.tree.set_limits(&enforced);
        // No watch exists yet, and none can resume from before the initial state.
        self.changes.clear();
        self.state.history = History::new(self.state.zxid);
        result.map(drop)
    }
}

#[cfg(feature = "tcp")]
impl super::View {
    /// Returns the paths of all schedules, whatever the ACLs say.
    pub(crate) fn schedules(&self) -> impl Iterator<Item = Path> {
        self.tree().schedules.iter().map(|path| valid_path(path))
    }

    /// Returns the positions that this cluster has inherited and not used yet, by their keys.
    pub(crate) fn inherited_positions(
        &self,
    ) -> crate::base::collections::SlabMap<u64, StoredPosition> {
        let positions = self.tree().inherited_positions();
        positions.into_iter().map(|position| (position.key, position)).collect()
    }
}

impl Frozen {
    /// Returns the parameters for a new session or lease.
    ///
    /// Automatic recovery lowers the limits on TTLs, because all leases must have ended when a
    /// successor starts. The stored parameters stay as they are, so that they apply again once
    /// recovery is turned off.
    pub(super) fn lease_parameters(&self) -> Parameters {
        let mut parameters = self.parameters;
        if Mutant::TtlOutlastsRecovery.active() {
            return parameters;
        }
        if let Some(cluster_wait) = self.ancestry.recovery {
            parameters.ttl_us_max =
                parameters.ttl_us_max.min(as_micros(cluster_wait.wait.ttl_max()));
            parameters.ttl_us_min = parameters.ttl_us_min.min(parameters.ttl_us_max);
        }
        parameters
    }

    /// Sets the cluster wait as of the current zxid.
    fn store_recovery(&mut self, wait: Option<RecoveryWait>) {
        self.ancestry.recovery = wait.map(|wait| ClusterWait { wait, zxid: self.zxid });
        if let Some(wait) = wait {
            // The wait can force TTLs below the configured minimum. The decoder of a snapshot
            // checks TTLs against `widest`, the most permissive limits so far, and must accept
            // those.
            self.widest.ttl_us_min = self.widest.ttl_us_min.min(as_micros(wait.ttl_max()));
        }
    }
}

fn founded() -> Path {
    Path::new(reserved::FOUNDED).expect("reserved paths are valid")
}

fn downtime() -> Path {
    Path::new(reserved::DOWNTIME).expect("reserved paths are valid")
}

/// A zxid has 62 bits, and the id of a session or lease 56.
const ZXIDS_PER_LEASE_ID: u64 = 1 << 6;
