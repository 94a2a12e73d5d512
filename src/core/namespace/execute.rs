//! Transaction execution: checks the guards, then applies the operations atomically at one zxid
//! (docs/design/tree.md, "One transaction").

mod deletion;
mod lifetimes;

use std::time::Duration;

use crate::{
    base::{
        config::Parameters,
        id::{LeaseId, Zxid},
        mutant::Mutant,
        op::{
            Acl, Check, CreateMode, Field, Guard, Identities, Lifetime, LimitName, List, Op,
            OpError, Outcome, Quota, Rights, Stat, Step, Txn, TxnBody, reserved,
        },
        path::{Path, PathPrefix},
        time::as_micros,
    },
    core::namespace::{
        Frozen, Namespace,
        access::Actor,
        history::Change,
        list::{SKIPPED_NODES_MAX, SKIPS_PER_NODE},
        look_ahead::{PATHS_AHEAD, first_lookup},
        numbering::Numbering,
        positions::deleted_schedules,
        put::ParentBudget,
        quota,
        session::{in_txn_bytes, outcome_bytes},
        tree::{New, Tree},
        znode::{DataWrite, Stamp, Znode},
    },
};

impl Namespace {
    /// Checks the guards and executes the branch that they select. On failure, nothing has changed.
    pub(super) fn execute(&mut self, txn: &Txn, actor: &Actor) -> Result<Outcome, OpError> {
        // `excess` finds the first of the cluster's limits that the transaction exceeds.
        if let Some((limit, value, max)) = txn.excess(&self.state.parameters) {
            return Err(OpError::Limit { limit, value, max });
        }
        let failed = failed_guard(&self.state, txn, actor)?;
        let (then, otherwise) = match txn.body() {
            TxnBody::One(step) => {
                if let Some(error) = failed {
                    return Err(error);
                }
                let run = |namespace: &mut Self| Run::new(namespace, actor, txn).one(step);
                return match &step.op {
                    // A move can fail after it has deleted the znode.
                    Op::PutLeased { .. } | Op::PutWithTtl { .. } => self.atomically(run),
                    // A create can fail after it has made parents, but not after it has added the
                    // znode to its session, so only the tree needs undoing. Saving a copy of the
                    // sessions too would make each new lock clone its session on write.
                    Op::Create { path, .. }
                        if txn.creates_parents()
                            && self.state.tree.get(path.parent_str()).is_none() =>
                    {
                        self.atomically_in_tree(run)
                    }
                    // Any other operation makes all its checks before it changes anything.
                    _ => run(self),
                };
            }
            TxnBody::Many { then, otherwise } => (then, otherwise),
        };
        // Whether the guards are satisfied, which the outcome reports.
        let held = failed.is_none();
        let steps = match (failed, otherwise) {
            (None, _) => then,
            (Some(_), Some(otherwise)) => otherwise,
            (Some(error), None) => return Err(error),
        };
        if Mutant::RightsOnlyAlone.active() {
            let actor = Actor { session: actor.session, who: Identities::superuser() };
            return self.atomically(|namespace| Run::new(namespace, &actor, txn).all(steps, held));
        }
        self.atomically(|namespace| Run::new(namespace, actor, txn).all(steps, held))
    }

    /// Calls `run`, and undoes its changes if it fails.
    fn atomically(
        &mut self,
        run: impl FnOnce(&mut Self) -> Result<Outcome, OpError>,
    ) -> Result<Outcome, OpError> {
        let sessions = self.state.sessions.clone();
        let result = self.atomically_in_tree(run);
        if result.is_err() && !Mutant::RefusedStays.active() {
            self.state.sessions = sessions;
        }
        result
    }

    /// Like [`atomically`](Self::atomically), but undoes only the changes of the tree.
    fn atomically_in_tree(
        &mut self,
        run: impl FnOnce(&mut Self) -> Result<Outcome, OpError>,
    ) -> Result<Outcome, OpError> {
        let indexes = self.state.tree.indexes();
        let result = run(self);
        if result.is_err() && !Mutant::RefusedStays.active() {
            // Undo instead of keeping a copy of the tree, which would make each change copy on
            // write.
            for change in self.changes.drain(..).rev() {
                self.state.tree.undo(&change);
            }
            self.state.tree.put_back(indexes);
        }
        result
    }
}

/// The reason for creating a znode.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Creation {
    /// The path was free.
    Addition,
    /// The path was free, and the transaction creates missing parents, as that of a recipe does.
    /// The znode is such a parent, or the target of the create. If it is a container, it is
    /// transient from the rules of 0.8 on.
    ForRecipe,
    /// The znode replaces one that was just deleted, in order to change its owner. Only its growth
    /// is checked against the quotas.
    Move { version: u64 },
}

/// The execution state of one transaction.
struct Run<'a> {
    state: &'a mut Frozen,
    changes: &'a mut Vec<Change>,
    /// The zxid after which no ACL was replaced. A watch reports a change only if both the ACL of
    /// that time and the current one allow it. For a change after this zxid, the two are the same,
    /// so the watch skips the lookup of the current one.
    acls_replaced: &'a mut Zxid,
    actor: &'a Actor,
    /// Whether the transaction is from a ZooKeeper client, for which counters have 32 bits.
    zookeeper: bool,
    /// Whether each create first creates its missing parents, as containers. Recipes ask for that.
    creates_parents: bool,
    /// Whether the values of puts and sets must stay until they are deleted.
    is_lasting: bool,
    /// Whether its sets leave a transient container as it is.
    has_sets_of_recipe: bool,
    /// The zxid and the times that all changes of the transaction get.
    at: Stamp,
    /// Znodes that the remaining operations may remove as subtrees or ranges, count for a new quota
    /// or a list, or create as missing parents.
    nodes_left: u64,
    /// Total length of the paths of the missing parents created so far.
    parent_path_bytes: usize,
    /// Whether the transaction has several operations. Only then is a list charged for the znodes
    /// that it skips, because a single list examines at most `LOOKS_MAX` znodes for its page.
    is_one_of_many: bool,
    /// The charge for the znodes that this transaction's lists have skipped: each list is charged
    /// one znode for every `SKIPS_PER_NODE` that it skips.
    skipped_nodes: u64,
    /// Whether anything was written.
    wrote: bool,
}

impl<'a> Run<'a> {
    fn new(namespace: &'a mut Namespace, actor: &'a Actor, txn: &Txn) -> Self {
        let at = namespace.stamp();
        let Namespace { state, changes, acls_replaced, .. } = namespace;
        let nodes_left = state.parameters.subtree_nodes_max;
        let may_create_parents = if txn.is_for_zookeeper() {
            at.rules.creates_parents_for_zookeeper
        } else {
            at.rules.creates_parents
        };
        let creates_parents = txn.creates_parents() && may_create_parents;
        Self {
            state,
            changes,
            acls_replaced,
            actor,
            zookeeper: txn.is_for_zookeeper(),
            creates_parents,
            is_lasting: txn.is_lasting() && at.rules.has_lasting_writes,
            has_sets_of_recipe: txn.has_sets_of_recipe(),
            at,
            nodes_left,
            parent_path_bytes: 0,
            is_one_of_many: false,
            skipped_nodes: 0,
            wrote: false,
        }
    }

    /// Executes the only operation of a transaction.
    fn one(mut self, step: &Step) -> Result<Outcome, OpError> {
        let outcome = self.step(step)?;
        check_results(&self.state.parameters, &outcome)?;
        self.commit();
        Ok(outcome)
    }

    /// Executes all operations of one branch. `held` is whether the guards were satisfied. After an
    /// error, the caller must undo the earlier operations.
    fn all(mut self, steps: &[Step], held: bool) -> Result<Outcome, OpError> {
        self.is_one_of_many = steps.len() > 1;
        let mut results = Vec::with_capacity(steps.len());
        let mut bytes = 0;
        let max = results_bytes_max(&self.state.parameters);
        for (index, step) in (0..).zip(steps) {
            // The first steps were prefetched with the command.
            if index > 0 && (index as usize).is_multiple_of(PATHS_AHEAD) {
                let later = steps[index as usize..].iter().take(PATHS_AHEAD);
                self.state.tree.look_ahead_at(later.filter_map(|step| first_lookup(&step.op)));
            }
            let result = self.step(step);
            let result =
                result.map_err(|cause| OpError::InTxn { index, cause: Box::new(cause) })?;
            // Check after each operation, because the results of many lists could exhaust memory
            // before the last one has run.
            bytes += in_txn_bytes(&result);
            if bytes > max {
                return Err(OpError::Limit { limit: LimitName::ResultBytes, value: bytes, max });
            }
            results.push(result);
        }
        self.commit();
        Ok(Outcome::Txn { held, results })
    }

    /// Executes one operation. If it fails, it has changed nothing, unless it moves a znode or
    /// creates containers as parents. `step.given` returns the data, or `None` for ZooKeeper's null
    /// data.
    fn step(&mut self, step: &Step) -> Result<Outcome, OpError> {
        let version = self.expected_version(&step.op);
        let state = &mut *self.state;
        let who = &self.actor.who;
        match &step.op {
            Op::Create { path, data, mode, acl } => {
                if self.creates_parents {
                    self.create_containers_above(path)?;
                }
                let data = step.given(data).map(|data| &data[..]);
                let creation =
                    if self.creates_parents { Creation::ForRecipe } else { Creation::Addition };
                self.create(path, data, *mode, acl.as_ref(), creation)
            }
            Op::Set { path, .. } | Op::SetAcl { path, .. }
                if step.needs_ephemeral
                    && state.tree.get(path.as_str()).is_some_and(|znode| znode.owner.is_none()) =>
            {
                Err(OpError::NotRebuildable { path: path.clone() })
            }
            Op::Set { path, data, .. } => {
                let data = step.given(data).map(|data| &data[..]);
                let write = (self.write_of_set(), version);
                let set = self.state.tree.set(path.clone(), data, write, who, self.at)?;
                Ok(self.record_write(set))
            }
            Op::Put { path, data } => self.put(path, data, CreateMode::Persistent),
            Op::PutLeased { path, data, lease } => self.put_leased(path, data, *lease),
            // The TTL would delete the root.
            Op::PutWithTtl { path, .. } if path.is_root() => Err(OpError::Root),
            Op::PutWithTtl { path, data, ttl } => {
                self.put_or_move(path, data, CreateMode::Ttl(*ttl))
            }
            Op::DeleteRange(range) => self.delete_range(range),
            Op::Delete { path, .. } => self.delete(path, version),
            Op::DeleteIfPresent { path } => match self.delete(path, None) {
                Err(OpError::NoNode { .. }) => Ok(Outcome::Absent),
                result => result,
            },
            Op::DeleteTree { path } => self.delete_tree(path),
            Op::SetAcl { path, acl, .. } => {
                let set = state.tree.set_acl(path, acl, version, who, self.at)?;
                *self.acls_replaced = self.at.zxid;
                let outcome = self.record_write(set);
                Ok(self.keep_container(path).map_or(outcome, |stat| Outcome::AclSet { stat }))
            }
            Op::Grant { ttl } => self.grant(*ttl),
            Op::Revoke { lease } => self.revoke(*lease),
            Op::SetQuota { path, quota } => self.set_quota(path, *quota),
            Op::Check(guard) => {
                if holds(&state.tree, guard, (who, self.zookeeper))? {
                    Ok(Outcome::Checked)
                } else {
                    // The operation has only this guard. The caller adds the operation's own index.
                    Err(OpError::GuardFailed { index: 0, path: guard.path.clone() })
                }
            }
            Op::GetIfPresent { path } if state.tree.get(path.as_str()).is_none() => {
                Ok(Outcome::Absent)
            }
            Op::Get { path } | Op::GetIfPresent { path } => {
                let znode = state.tree.readable(path, who)?;
                Ok(Outcome::Node { data: znode.shared_data(), stat: znode.stat() })
            }
            Op::Exists { path } => state.tree.stat(path, who).map(Outcome::Exists),
            Op::List(list) => self.list(list),
            Op::GetAcl { path } => {
                let (acl, stat) = state.tree.acl(path, who)?;
                Ok(Outcome::Acl { acl, stat })
            }
        }
    }

    /// Sets or removes a quota. A new quota has to count its subtree, which is charged to
    /// `nodes_left`.
    fn set_quota(&mut self, path: &Path, quota: Option<Quota>) -> Result<Outcome, OpError> {
        let tree = &mut self.state.tree;
        let is_new = quota.is_some() && tree.metered(path.as_str()).is_none();
        let set = tree.set_quota(path, quota, self.nodes_left, (&self.actor.who, self.at));
        let set = set.map_err(|error| self.with_txn_limit(error))?;
        if is_new {
            if let Some(metered) = self.state.tree.metered(path.as_str()) {
                self.nodes_left = self.nodes_left.saturating_sub(metered.usage.nodes);
            }
        }
        if let Some(change) = set {
            self.record_write((Outcome::QuotaSet, change));
        }
        if quota.is_some() {
            self.keep_container(path);
        }
        Ok(Outcome::QuotaSet)
    }

    /// Reads one page of a list, and charges the znodes that it counts or skips to `nodes_left`.
    fn list(&mut self, list: &List) -> Result<Outcome, OpError> {
        let tree = &self.state.tree;
        let who = &self.actor.who;
        let parent = tree.readable(&list.path, who)?;
        let may_read = |_: &str, znode: &Znode| znode.allows(who, Rights::READ);
        let (page, skipped) = tree.list_counting(parent, list, &may_read);

        let counts_skips = self.at.rules.counts_list_skips && self.is_one_of_many;
        // A list with a filter can skip many znodes and return none. Without this charge, a short
        // transaction of such lists could stall every member.
        let skipped = if counts_skips { skipped / SKIPS_PER_NODE } else { 0 };
        let left = self.nodes_left.checked_sub(page.count.unwrap_or(0) + skipped);
        self.nodes_left = left.ok_or_else(|| self.too_many_nodes())?;
        self.skipped_nodes += skipped;
        // Skips also have a fixed limit, so that raising `subtree_nodes_max` for large deletions
        // does not permit such a stall.
        super::put::check_limit(LimitName::SubtreeNodes, self.skipped_nodes, SKIPPED_NODES_MAX)?;
        Ok(Outcome::Listed(page))
    }

    /// Returns the expected version as 64 bits. For a ZooKeeper client, a match of the low 32 bits
    /// counts as a match of the whole version.
    fn expected_version(&self, op: &Op) -> Option<u64> {
        let (path, asked) = match op {
            Op::Set { path, version, .. }
            | Op::Delete { path, version }
            | Op::SetAcl { path, version, .. } => (path, (*version)?),
            _ => return None,
        };
        if !self.zookeeper {
            return Some(asked);
        }
        let znode = self.state.tree.get(path.as_str());
        let own = znode.map(|znode| match op {
            Op::SetAcl { .. } => znode.aversion(),
            _ => znode.version,
        });
        own.filter(|&own| low_32_bits(own) == low_32_bits(asked)).or(Some(asked))
    }

    /// Rewrites a subtree limit error to report the transaction's limit instead of its remainder.
    fn with_txn_limit(&self, error: OpError) -> OpError {
        match error {
            OpError::Limit { limit: LimitName::SubtreeNodes, .. } => self.too_many_nodes(),
            error => error,
        }
    }

    fn too_many_nodes(&self) -> OpError {
        let max = self.state.parameters.subtree_nodes_max;
        OpError::Limit { limit: LimitName::SubtreeNodes, value: max.saturating_add(1), max }
    }

    /// Creates one znode. If it is ephemeral, also adds it to its lease.
    ///
    /// `data` is `None` for ZooKeeper's null data. If `acl` is `None`, the znode inherits its
    /// parent's ACL.
    fn create(
        &mut self,
        prefix: &PathPrefix,
        data: Option<&[u8]>,
        mode: CreateMode,
        acl: Option<&Acl>,
        creation: Creation,
    ) -> Result<Outcome, OpError> {
        let sessions = &self.state.sessions;
        let parameters = &self.state.parameters;
        let owner = match (mode.is_ephemeral(), self.actor.session) {
            (false, _) => None,
            (true, Some(actor)) => Some(sessions.check_owner(actor, mode.lease(), parameters)?),
            (true, None) => return Err(OpError::EphemeralWithoutSession),
        };
        let nodes = self.state.tree.len() as u64 + 1;
        let max = parameters.nodes_max;
        if nodes > max {
            return Err(OpError::Limit { limit: LimitName::Nodes, value: nodes, max });
        }
        // ZooKeeper's sequence numbers are signed and have 32 bits. Other clients get the next
        // number whose name is free.
        let numbering = if self.zookeeper { Numbering::Signed } else { Numbering::Free };
        let numbering = mode.is_sequential().then_some(numbering);
        let lifetime = mode.lifetime();
        // A quota on the root must not block the znodes that the members keep for themselves.
        let is_reserved = self.actor.who.is_super()
            && self.at.rules.reserved_ignores_quotas
            && !mode.is_sequential()
            && (prefix.as_str() == reserved::ROOT || reserved::contains(prefix.as_str()));
        let ignores_quotas = is_reserved || matches!(creation, Creation::Move { .. });
        let is_transient = creation == Creation::ForRecipe
            && !self.zookeeper
            && lifetime == Lifetime::Container
            && self.at.rules.has_transient_containers;
        let version = match creation {
            Creation::Addition | Creation::ForRecipe => 0,
            Creation::Move { version } => version,
        };
        // Every child advances the sequence counter of its parent, except `/zookeeper`. In
        // ZooKeeper, that znode exists from the start, and the root's first number is 0.
        let takes_number = self.at.rules.zookeeper_znode_takes_number
            || mode.is_sequential()
            || prefix.as_str() != reserved::ZOOKEEPER[0];
        let new = New {
            prefix,
            numbering,
            takes_number,
            data,
            version,
            owner,
            lifetime,
            is_transient,
            is_for_zookeeper: self.zookeeper,
            acl,
            ignores_quotas,
        };
        let created = self.state.tree.create(&new, &self.actor.who, self.at)?;
        if let Some(owner) = owner {
            self.state.sessions.own(owner, created.1.path.shared());
        }
        Ok(self.record_write(created))
    }

    /// Creates the missing parents of a new znode. After an error, the caller must undo the
    /// changes.
    fn create_containers_above(&mut self, prefix: &PathPrefix) -> Result<(), OpError> {
        let budget =
            ParentBudget { nodes_left: self.nodes_left, path_bytes_used: self.parent_path_bytes };
        for parent in self.state.tree.plan_containers(prefix, budget) {
            self.nodes_left -= 1;
            self.parent_path_bytes += parent.as_str().len();
            self.create(
                &parent.into(),
                Some(&[]),
                CreateMode::Container,
                None,
                Creation::ForRecipe,
            )?;
        }
        Ok(())
    }

    /// Sets the data of a znode, and its TTL if `mode` has one, or creates it in `mode`.
    fn put(&mut self, path: &Path, data: &[u8], mode: CreateMode) -> Result<Outcome, OpError> {
        let who = &self.actor.who;
        let Frozen { tree, parameters, .. } = &mut *self.state;
        let write = match mode.lifetime() {
            lifetime @ Lifetime::Ttl(ttl) => {
                // A TTL deletes the znode, so the write permission alone must not set one.
                if tree.get(path.as_str()).is_some_and(|znode| znode.lifetime() != lifetime) {
                    tree.require_delete(path.as_str(), who)?;
                }
                DataWrite::PutWithTtl(ttl)
            }
            _ if self.is_lasting => DataWrite::Lasting,
            _ => DataWrite::Put,
        };
        match tree.set(path.clone(), Some(data), (write, None), who, self.at) {
            Err(OpError::NoNode { .. }) => {}
            set => return Ok(self.record_write(set?)),
        }
        let budget =
            ParentBudget { nodes_left: self.nodes_left, path_bytes_used: self.parent_path_bytes };
        let parents = tree.plan_put(path, data.len(), budget, parameters, who);
        // The plan has made every check that a persistent create makes, so none fails midway.
        for parent in parents.map_err(|error| self.with_txn_limit(error))? {
            self.nodes_left -= 1;
            self.parent_path_bytes += parent.as_str().len();
            self.create(
                &parent.into(),
                Some(&[]),
                CreateMode::Persistent,
                None,
                Creation::Addition,
            )?;
        }
        self.create(&path.clone().into(), Some(data), mode, None, Creation::Addition)
    }

    /// Puts a znode under `lease`. After an error, the caller must undo the changes.
    fn put_leased(
        &mut self,
        path: &Path,
        data: &[u8],
        lease: Option<LeaseId>,
    ) -> Result<Outcome, OpError> {
        if let Some(lease) = lease {
            let session = self.actor.session.ok_or(OpError::EphemeralWithoutSession)?;
            self.state.sessions.check_lease(session, lease)?;
        }
        self.put_or_move(path, data, lease.map_or(CreateMode::Persistent, CreateMode::Leased))
    }

    /// Puts a znode, and moves it if `mode` has another owner. After an error, the caller must undo
    /// the changes.
    fn put_or_move(
        &mut self,
        path: &Path,
        data: &[u8],
        mode: CreateMode,
    ) -> Result<Outcome, OpError> {
        let tree = &self.state.tree;
        let Some(znode) = tree.get(path.as_str()).filter(|znode| znode.owner != mode.lease())
        else {
            return self.put(path, data, mode);
        };
        let who = &self.actor.who;
        znode.require(path.as_str(), who, Rights::WRITE)?;
        let growth = data.len().saturating_sub(znode.data().len());
        tree.check_quotas(path.as_str(), quota::data_usage(growth), who)?;
        // The ACL and the quota are carried over, so that a move cannot lift a restriction.
        let acl = znode.acl().cloned().unwrap_or_else(Acl::open);
        let quota = tree.metered(path.as_str()).map(|metered| metered.quota);
        // If the version started again at 0, several puts that expect the same one could succeed.
        let keeps_version = self.at.rules.move_keeps_version && !Mutant::MoveResetsVersion.active();
        let creation =
            Creation::Move { version: if keeps_version { znode.version + 1 } else { 0 } };
        self.delete(path, None)?;
        let created = self.create(&path.clone().into(), Some(data), mode, Some(&acl), creation)?;
        if quota.is_some() {
            // The caller needs no permission for a quota that was already set. The new znode has no
            // children, so there is only 1 znode to count.
            let restorer = (&Identities::superuser(), self.at);
            self.changes.extend(self.state.tree.set_quota(path, quota, 1, restorer)?);
        }
        Ok(created)
    }

    fn grant(&mut self, ttl: Duration) -> Result<Outcome, OpError> {
        let session = self.actor.session.ok_or(OpError::LeaseWithoutSession)?;
        // These are the cluster's limits, with the TTL capped if automatic recovery is on.
        let parameters = self.state.lease_parameters();
        // The TTL counts from one tick ahead, because the replicated clock may lag by that much.
        let base_us = parameters.with_margin(self.at.clock_us);
        let at = (base_us, self.at.zxid);
        let (lease, ttl_us) =
            self.state.sessions.grant(session, as_micros(ttl), at, &parameters)?;
        self.wrote = true;
        Ok(Outcome::Granted { lease, ttl: Duration::from_micros(ttl_us) })
    }

    fn revoke(&mut self, lease: LeaseId) -> Result<Outcome, OpError> {
        let session = self.actor.session.ok_or(OpError::LeaseWithoutSession)?;
        let sessions = &mut self.state.sessions;
        if sessions.lease(lease).is_none_or(|granted| granted.session != session) {
            return Err(OpError::NoLease { lease });
        }
        let ended = sessions.remove_lease(lease);
        let mut nodes = 0;
        for path in ended.into_iter().flat_map(|(_, ephemerals)| ephemerals) {
            let change = self.state.tree.remove_leaf(path, self.at);
            self.record_write((Outcome::Deleted, change));
            nodes += 1;
        }
        self.wrote = true;
        Ok(Outcome::Revoked { lease, nodes })
    }

    /// Records the change of a write, and passes its outcome through.
    fn record_write(&mut self, (outcome, change): (Outcome, Change)) -> Outcome {
        self.wrote = true;
        self.changes.push(change);
        outcome
    }

    /// Commits the transaction. A read-only transaction consumes no zxid.
    fn commit(mut self) {
        // A client may also delete a subtree znode by znode, or as part of a range.
        if self.at.rules.deletes_positions {
            self.delete_positions(deleted_schedules(self.changes));
        }
        if self.wrote {
            self.state.zxid = self.at.zxid;
        }
    }
}

/// Returns the error of the first guard that is not satisfied. Fails if the actor may not read a
/// guarded znode.
fn failed_guard(state: &Frozen, txn: &Txn, actor: &Actor) -> Result<Option<OpError>, OpError> {
    let zookeeper = txn.is_for_zookeeper();
    for (index, guard) in (0..).zip(txn.guards()) {
        let is_satisfied = match holds(&state.tree, guard, (&actor.who, zookeeper)) {
            // Such a guard lets an owner delete its znode without the risk of deleting a successor.
            Err(_)
                if matches!(guard.check, Check::Czxid(_) | Check::Owner(_))
                    && state.may_delete_as_owner(&guard.path, actor, zookeeper) =>
            {
                holds(&state.tree, guard, (&Identities::superuser(), zookeeper))?
            }
            is_satisfied => is_satisfied?,
        };
        if !is_satisfied && !Mutant::GuardIgnored.active() {
            return Ok(Some(OpError::GuardFailed { index, path: guard.path.clone() }));
        }
    }
    Ok(None)
}

/// Returns whether `guard` is satisfied. Fails if `who` may not read the guarded znode.
fn holds(
    tree: &Tree,
    guard: &Guard,
    (who, zookeeper): (&Identities, bool),
) -> Result<bool, OpError> {
    let Some(znode) = tree.get(guard.path.as_str()) else {
        return Ok(matches!(guard.check, Check::Exists(false) | Check::AbsentOr(_)));
    };
    znode.require(guard.path.as_str(), who, Rights::READ)?;
    Ok(match guard.check.if_present() {
        Check::AbsentOr(_) => unreachable!("`if_present` has removed it"),
        Check::Exists(exists) => *exists,
        // This holds for a container that has no data, and whose data was never set.
        Check::Unwritten => znode.stat().is_unwritten(),
        Check::Version(version) if zookeeper => low_32_bits(znode.version) == low_32_bits(*version),
        Check::Version(version) => znode.version == *version,
        Check::Czxid(czxid) => znode.czxid == *czxid,
        Check::Owner(owner) => znode.owner == Some(*owner),
        Check::Compare { field, is, to } => is.holds(&stat_field(&znode.stat(), *field), to),
        Check::Value { is, to } => is.holds(znode.data(), &to[..]),
    })
}

/// Truncates a counter to the 32 bits that ZooKeeper clients see.
fn low_32_bits(counter: u64) -> u32 {
    counter as u32
}

fn stat_field(stat: &Stat, field: Field) -> u64 {
    match field {
        Field::Version => stat.version,
        Field::Cversion => stat.cversion,
        Field::Aversion => stat.aversion,
        Field::Czxid => stat.czxid.as_u64(),
        Field::Mzxid => stat.mzxid.as_u64(),
        Field::Pzxid => stat.pzxid.as_u64(),
        Field::Children => stat.children,
        Field::DataLength => stat.data_length,
    }
}

/// Returns the maximum size of the results: half of the session's reply window, so that other
/// replies still fit.
fn results_bytes_max(parameters: &Parameters) -> u64 {
    parameters.window_bytes_max / 2
}

/// Fails if the outcome of a single operation is too large for the session's reply window.
fn check_results(parameters: &Parameters, outcome: &Outcome) -> Result<(), OpError> {
    let value = outcome_bytes(outcome);
    let max = results_bytes_max(parameters);
    // A write has already taken effect, so the size of its outcome must not fail it. Room for that
    // outcome was reserved among the session's cached replies before the command ran. Only reads
    // can therefore fail here: `is_verbose` is also true for the writes that are not listed below,
    // but `outcome_bytes` is 0 for those.
    let is_verbose = !matches!(
        outcome,
        Outcome::Created { .. } | Outcome::Set { .. } | Outcome::Deleted | Outcome::Closed
    );
    if is_verbose && value > max {
        return Err(OpError::Limit { limit: LimitName::ResultBytes, value, max });
    }
    Ok(())
}
