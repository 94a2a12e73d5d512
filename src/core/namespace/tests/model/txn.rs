//! The model's transactions, which copy the whole state and restore it on failure.

use bytes::Bytes;

use super::{Change, Model, Node, acl::resolved, acl_of, before, outcome_bytes};
use crate::base::{
    id::{SessionId, Zxid},
    op::{
        Acl, Check, CreateMode, EventKind, Field, Guard, Identities, Lifetime, LimitName, Op,
        OpError, Outcome, Page, Relation, Rights, Stat, Step, Txn, TxnBody,
    },
    path::Path,
    release::Release,
};

impl Model {
    pub(super) fn execute(
        &mut self,
        txn: &Txn,
        actor: Option<SessionId>,
        who: &Identities,
    ) -> Result<Outcome, OpError> {
        self.check_limits(txn)?;
        self.zookeeper = txn.is_for_zookeeper();
        // `release` is the version of the rules in force. Those before 0.6 ignore the option, and
        // those after 0.8 ignore it for a ZooKeeper client.
        self.creates_parents = txn.creates_parents()
            && self.release >= Release::V0_6
            && !(self.zookeeper && self.release > Release::V0_8);
        self.is_lasting = txn.is_lasting() && self.release >= Release::V0_10;
        self.has_sets_of_recipe = txn.has_sets_of_recipe();
        let mut failed = None;
        for (index, guard) in txn.guards().iter().enumerate() {
            if failed.is_none() && !self.asked(guard, who)? {
                failed = Some(index);
            }
        }
        let refused = failed.map(|index| OpError::GuardFailed {
            index: index as u64,
            path: txn.guards()[index].path.clone(),
        });
        // The state is copied if the transaction can fail after a change: a list of operations, a
        // put that may delete the znode to give it another owner, or a create with parents. Any
        // other single operation validates before it changes anything.
        let may_fail_midway = matches!(
            txn.body(),
            TxnBody::Many { .. }
                | TxnBody::One(Step { op: Op::PutLeased { .. } | Op::PutWithTtl { .. }, .. })
        );
        let copy = (may_fail_midway || self.creates_parents).then(|| self.clone());
        let mut done = Vec::new();
        self.quiet = false;
        self.nodes_left = self.parameters.subtree_nodes_max;
        let result = match (txn.body(), refused) {
            (TxnBody::One(step), None) => self.step(step, actor, who, &mut done),
            (TxnBody::Many { then, .. }, None) => self.steps(then, true, (actor, who), &mut done),
            (TxnBody::Many { otherwise: Some(steps), .. }, Some(_)) => {
                self.steps(steps, false, (actor, who), &mut done)
            }
            (_, Some(error)) => Err(error),
        };
        let result = result.and_then(|outcome| self.check_results(txn, outcome));
        match &result {
            Err(_) => {
                if let Some(copy) = copy {
                    *self = copy;
                }
            }
            // A transaction that has changed nothing takes no zxid.
            Ok(_) if done.is_empty() && !self.quiet => {}
            Ok(_) => self.commit(done),
        }
        result
    }

    /// Runs one branch. `held` is whether the guards held, and is only reported in the outcome.
    fn steps(
        &mut self,
        steps: &[Step],
        held: bool,
        (actor, who): (Option<SessionId>, &Identities),
        done: &mut Vec<Change>,
    ) -> Result<Outcome, OpError> {
        let mut results = Vec::new();
        for (index, step) in steps.iter().enumerate() {
            match self.step(step, actor, who, done) {
                Ok(outcome) => results.push(outcome),
                Err(error) => {
                    let (index, cause) = (index as u64, Box::new(error));
                    return Err(OpError::InTxn { index, cause });
                }
            }
            // Each result counts an overhead of 192 bytes, the `REPLY_BYTES` of the real state
            // machine. Together the results may take half of a session's window of cached replies.
            let value = results.iter().map(|it| 192 + outcome_bytes(it)).sum();
            let (limit, max) = (LimitName::ResultBytes, self.parameters.window_bytes_max / 2);
            if value > max {
                return Err(OpError::Limit { limit, value, max });
            }
        }
        Ok(Outcome::Txn { held, results })
    }

    /// Fails if the results of reads or of several operations exceed half of a session's reply
    /// window of cached replies. The window has separate room for the result of a single write.
    fn check_results(&self, txn: &Txn, outcome: Outcome) -> Result<Outcome, OpError> {
        let (value, max) = (outcome_bytes(&outcome), self.parameters.window_bytes_max / 2);
        if txn.may_have_large_result() && value > max {
            return Err(OpError::Limit { limit: LimitName::ResultBytes, value, max });
        }
        Ok(outcome)
    }

    fn check_limits(&self, txn: &Txn) -> Result<(), OpError> {
        let check = |limit, value: usize, max: u64| match value as u64 {
            value if value > max => Err(OpError::Limit { limit, value, max }),
            _ => Ok(()),
        };
        let payload_max = self.parameters.payload_bytes_max;
        // This is `Txn::GUARDS_MAX`.
        check(LimitName::Guards, txn.guards().len(), 128)?;
        check(LimitName::Operations, txn.ops().count(), self.parameters.txn_ops_max)?;
        let mut sum = 0;
        for op in txn.ops() {
            let bytes = match op {
                Op::Create { data, .. }
                | Op::Set { data, .. }
                | Op::Put { data, .. }
                | Op::PutLeased { data, .. }
                | Op::PutWithTtl { data, .. } => data.len(),
                Op::Check(guard) => value_bytes(guard),
                Op::SetAcl { acl, .. } => acl.bytes(),
                _ => 0,
            };
            check(LimitName::PayloadBytes, bytes, payload_max)?;
            if let Op::Create {
                mode: CreateMode::Ttl(ttl) | CreateMode::SequentialTtl(ttl), ..
            }
            | Op::PutWithTtl { ttl, .. } = op
            {
                // A TTL has 1 to 2^40 - 1 ms. The generator never exceeds that, so only 0 is
                // checked.
                if ttl.is_zero() {
                    let (limit, max) = (LimitName::NodeTtl, (1 << 40) - 1);
                    return Err(OpError::Limit { limit, value: 0, max });
                }
            }
            sum += bytes;
            if let Op::Create { acl: Some(acl), .. } = op {
                // The ACL of a create counts only towards the total of the transaction.
                sum += acl.bytes();
            }
        }
        sum += txn.guards().iter().map(value_bytes).sum::<usize>();
        match txn.body() {
            // A single operation without guards has only its own limit, which was checked above.
            TxnBody::One(_) if txn.guards().is_empty() => Ok(()),
            _ => check(LimitName::TxnBytes, sum, payload_max),
        }
    }

    pub(super) fn step(
        &mut self,
        step: &Step,
        actor: Option<SessionId>,
        who: &Identities,
        done: &mut Vec<Change>,
    ) -> Result<Outcome, OpError> {
        let op = &step.op;
        match op {
            Op::Create { path, data, mode, acl } => {
                if self.creates_parents {
                    self.create_containers_above(path.as_str(), who, done)?;
                }
                if path.as_str() == "/" && !mode.is_sequential() {
                    return Err(OpError::Root);
                }
                if mode.is_ephemeral() && actor.is_none() {
                    return Err(OpError::EphemeralWithoutSession);
                }
                let owner = actor.filter(|_| mode.is_ephemeral());
                let owner = owner.map(|it| self.check_owner(it, mode.lease())).transpose()?;
                // A container that is created with its parents is transient like them. A ZooKeeper
                // client gets ordinary ones, because it may use a container again without checking
                // that it exists.
                let is_transient = self.creates_parents
                    && !self.zookeeper
                    && *mode == CreateMode::Container
                    && self.release >= Release::V0_8;
                let stat = Stat { owner, null: step.null, is_transient, ..Stat::default() };
                self.create((path.as_str(), *mode, data), stat, acl.as_ref(), who, done)
            }
            Op::Set { path, data, version } => {
                self.existing(path)?;
                self.right(path.as_str(), who, Rights::WRITE)?;
                if self.is_lasting && self.nodes[path.as_str()].stat.owner.is_some() {
                    return Err(OpError::Ephemeral { path: path.clone() });
                }
                let persists =
                    self.is_lasting || (!self.has_sets_of_recipe && self.is_kept_by_writes(path));
                self.check_version(path, *version, who)?;
                let before = self.nodes[path.as_str()].data.len();
                let more = data.len().saturating_sub(before) as u64;
                self.quotas(path.as_str(), (0, more), who)?;
                let (zxid, wall_ms) = (self.zxid + 1, self.wall_ms);
                let image = self.image(path.as_str());
                let node = self.nodes.get_mut(path.as_str()).unwrap();
                node.data = data.to_vec();
                node.stat.null = step.null;
                node.touched_us = self.clock_us;
                node.stat.version += 1;
                node.stat.mzxid = Zxid::new(zxid);
                node.stat.mtime_ms = wall_ms;
                if persists {
                    (node.stat.lifetime, node.stat.is_transient) = (Lifetime::Unlimited, false);
                }
                done.push(self.change(EventKind::DataChanged, path.as_str(), image));
                Ok(Outcome::Set { stat: self.stat(path.as_str()).unwrap() })
            }
            Op::Delete { path, version } => {
                if path.is_root() {
                    return Err(OpError::Root);
                }
                let is_own = actor.is_some_and(|it| self.owned(it).contains(&path.to_string()));
                if !is_own || self.zookeeper || self.release < Release::V0_10 {
                    self.right(before(path.as_str()), who, Rights::DELETE)?;
                }
                self.existing(path)?;
                self.check_version(path, *version, who)?;
                let children = self.children(path.as_str()).len() as u64;
                if children > 0 {
                    let children = self.if_readable(path.as_str(), who, children);
                    return Err(OpError::NotEmpty { path: path.clone(), children });
                }
                done.push(self.unlink(path.as_str()));
                Ok(Outcome::Deleted)
            }
            Op::Put { path, data } => self.put(path, data, who, done),
            Op::PutLeased { path, data, lease } => {
                self.put_leased((path, data, *lease), actor, who, done)
            }
            Op::PutWithTtl { path, data, ttl } => self.put_with_ttl((path, data, *ttl), who, done),
            Op::DeleteRange(range) => self.delete_range(range, who, done),
            Op::List(_) => {
                let outcome = self.look(op, who)?;
                if let Outcome::Listed(Page { count: Some(count), .. }) = outcome {
                    self.spend(count)?;
                }
                Ok(outcome)
            }
            Op::DeleteIfPresent { path } => self.delete_if_present(path, actor, who, done),
            Op::DeleteTree { path } => self.delete_tree(path, who, done),
            Op::SetAcl { path, acl, version } => {
                self.existing(path)?;
                self.set_acl(path, acl, *version, who, done)?;
                self.keep_container(path, done);
                Ok(Outcome::AclSet { stat: self.stat(path.as_str()).unwrap() })
            }
            Op::SetQuota { path, quota } => {
                self.set_quota(path, *quota, who, done)?;
                if quota.is_some() {
                    self.keep_container(path, done);
                }
                Ok(Outcome::QuotaSet)
            }
            Op::Grant { ttl } => {
                self.quiet = true;
                self.grant(actor.ok_or(OpError::LeaseWithoutSession)?, *ttl)
            }
            Op::Revoke { lease } => self.revoke(*lease, actor, done),
            _ => self.look(op, who),
        }
    }

    /// Runs an operation that only reads.
    fn look(&self, op: &Op, who: &Identities) -> Result<Outcome, OpError> {
        match op {
            Op::Check(guard) if self.asked(guard, who)? => Ok(Outcome::Checked),
            Op::Check(guard) => Err(OpError::GuardFailed { index: 0, path: guard.path.clone() }),
            Op::GetIfPresent { path } if self.stat(path.as_str()).is_none() => Ok(Outcome::Absent),
            Op::Get { path } | Op::GetIfPresent { path } => {
                let stat = self.existing(path)?;
                self.right(path.as_str(), who, Rights::READ)?;
                let data = Bytes::from(self.nodes[path.as_str()].data.clone());
                Ok(Outcome::Node { data, stat })
            }
            Op::Exists { path } => {
                self.right(path.as_str(), who, Rights::READ)?;
                Ok(Outcome::Exists(self.stat(path.as_str())))
            }
            Op::List(list) => {
                self.existing(&list.path)?;
                self.right(list.path.as_str(), who, Rights::READ)?;
                Ok(Outcome::Listed(self.list(list, who)))
            }
            Op::GetAcl { path } => {
                let stat = self.existing(path)?;
                let admin = self.right(path.as_str(), who, Rights::ADMIN).is_ok();
                // Either permission suffices, but only an administrator sees the hashes of
                // passwords.
                if !admin {
                    self.right(path.as_str(), who, Rights::READ)?;
                }
                let acl = acl_of(&self.nodes[path.as_str()]).unwrap_or_else(Acl::open);
                Ok(Outcome::Acl { acl: if admin { acl } else { acl.masked() }, stat })
            }
            _ => unreachable!("it writes"),
        }
    }

    pub(super) fn existing(&self, path: &Path) -> Result<Stat, OpError> {
        match self.stat(path.as_str()) {
            Some(stat) => Ok(stat),
            None => Err(OpError::NoNode { path: path.clone() }),
        }
    }

    /// Returns the path of a new znode, and its parent's next sequence number.
    fn path_of_new_child(
        &self,
        prefix: &str,
        mode: CreateMode,
        mut sequence: u64,
    ) -> (String, u64) {
        // As in ZooKeeper, every child advances the counter.
        if !mode.is_sequential() {
            return (prefix.to_string(), sequence + 1);
        }
        if self.zookeeper {
            // ZooKeeper's counter is a signed 32-bit number that wraps, and it skips no used name.
            let number = i128::from(sequence).rem_euclid(1 << 32);
            let number = if number < 1 << 31 { number } else { number - (1 << 32) };
            return (format!("{prefix}{number:010}"), sequence + 1);
        }
        // Names that were created explicitly are skipped.
        while self.nodes.contains_key(&format!("{prefix}{sequence:010}")) {
            sequence += 1;
        }
        (format!("{prefix}{sequence:010}"), sequence + 1)
    }

    /// Creates one znode. `prefix` is its path without any sequence number, and `stat` has the
    /// fields that the caller decides: the owner and the flags.
    pub(super) fn create(
        &mut self,
        (prefix, mode, data): (&str, CreateMode, &[u8]),
        stat: Stat,
        acl: Option<&Acl>,
        who: &Identities,
        done: &mut Vec<Change>,
    ) -> Result<Outcome, OpError> {
        let (value, max) = (self.nodes.len() as u64 + 1, self.parameters.nodes_max);
        if value > max {
            return Err(OpError::Limit { limit: LimitName::Nodes, value, max });
        }
        let parent = before(prefix).to_string();
        let parent_path = || parent.parse::<Path>().unwrap();
        let Some(above) = self.nodes.get(&parent) else {
            return Err(OpError::NoNode { path: parent_path() });
        };
        self.right(&parent, who, Rights::CREATE)?;
        if above.stat.owner.is_some() {
            return Err(OpError::NoChildrenForEphemerals { path: parent_path() });
        }
        let (text, sequence) = self.path_of_new_child(prefix, mode, above.sequence);
        if text.len() > Path::BYTES_MAX {
            let (value, max) = (text.len() as u64, Path::BYTES_MAX as u64);
            return Err(OpError::Limit { limit: LimitName::PathBytes, value, max });
        }
        let path: Path = text.parse().unwrap();
        if self.nodes.contains_key(&text) {
            return Err(OpError::NodeExists { path });
        }
        let acl = match acl {
            None => above.acl.clone(),
            Some(acl) => resolved(&path, acl, who)?,
        };
        self.quotas(&parent, (1, data.len() as u64), who)?;
        let zxid = Zxid::new(self.zxid + 1);
        let above = self.nodes.get_mut(&parent).unwrap();
        above.sequence = sequence;
        // A child from a ZooKeeper client gives a transient container an ordinary grace period:
        // `skips_grace` holds only while `emptied_us` is unset.
        if self.zookeeper && above.skips_grace(self.release) {
            above.emptied_us = self.clock_us;
        }
        above.stat.cversion += 1;
        above.stat.pzxid = zxid;
        let stat = Stat {
            czxid: zxid,
            mzxid: zxid,
            pzxid: zxid,
            ctime_ms: self.wall_ms,
            mtime_ms: self.wall_ms,
            lifetime: match mode {
                CreateMode::Container => Lifetime::Container,
                CreateMode::Ttl(ttl) | CreateMode::SequentialTtl(ttl) => Lifetime::Ttl(ttl),
                _ => Lifetime::Unlimited,
            },
            ..stat
        };
        let (data, touched_us) = (data.to_vec(), self.clock_us);
        let node = Node { data, stat, touched_us, acl, ..Node::default() };
        self.nodes.insert(text, node);
        done.push(self.change(EventKind::Created, path.as_str(), None));
        let stat = self.stat(path.as_str()).unwrap();
        Ok(Outcome::Created { path, stat })
    }

    fn delete_tree(
        &mut self,
        path: &Path,
        who: &Identities,
        done: &mut Vec<Change>,
    ) -> Result<Outcome, OpError> {
        if path.is_root() {
            return Err(OpError::Root);
        }
        self.existing(path)?;
        let paths = self.subtree(path.as_str());
        let max = self.parameters.subtree_nodes_max;
        for (count, path) in paths.iter().enumerate() {
            if self.right(before(path), who, Rights::DELETE).is_err() {
                // `known` shortens the path, so that the error reveals no name that the caller
                // could not list.
                let known = self.known(&paths[0], before(path), who);
                let (path, right) = (known.parse().unwrap(), Rights::DELETE);
                return Err(OpError::NoAuth { path, right });
            }
            if count as u64 == self.nodes_left {
                // The real state machine stops counting at the first znode over the limit.
                let (limit, value) = (LimitName::SubtreeNodes, max + 1);
                return Err(OpError::Limit { limit, value, max });
            }
        }
        let nodes = paths.len() as u64;
        self.nodes_left -= nodes;
        let images: Vec<_> = paths.iter().map(|path| self.image(path)).collect();
        for (path, before) in paths.into_iter().zip(images).rev() {
            // Children are deleted before their parents, but each change records its znode as it
            // was before the whole operation.
            done.push(Change { before, ..self.unlink(&path) });
        }
        Ok(Outcome::DeletedTree { nodes })
    }

    /// Returns a znode and its descendants in pre-order, with children sorted by name.
    pub(in crate::core::namespace) fn subtree(&self, top: &str) -> Vec<String> {
        let mut paths = vec![top.to_string()];
        for child in self.children(top) {
            paths.extend(self.subtree(&format!("{}/{child}", top.trim_end_matches('/'))));
        }
        paths
    }

    /// Evaluates a guard, if the caller has permission to.
    fn asked(&self, guard: &Guard, who: &Identities) -> Result<bool, OpError> {
        self.right(guard.path.as_str(), who, Rights::READ)?;
        Ok(self.holds(guard))
    }

    fn holds(&self, guard: &Guard) -> bool {
        let stat = self.stat(guard.path.as_str());
        if let Check::AbsentOr(check) = &guard.check {
            return stat.is_none()
                || self.holds(&Guard { path: guard.path.clone(), check: (**check).clone() });
        }
        if let Check::Exists(exists) = guard.check {
            return stat.is_some() == exists;
        }
        let Some(stat) = stat else {
            return false;
        };
        let related = |order: std::cmp::Ordering, is: Relation| match is {
            Relation::Equal => order.is_eq(),
            Relation::NotEqual => order.is_ne(),
            Relation::Less => order.is_lt(),
            Relation::Greater => order.is_gt(),
        };
        match &guard.check {
            Check::Exists(_) | Check::AbsentOr(_) => unreachable!("it was looked at"),
            Check::Version(version) => self.same(stat.version, *version),
            Check::Unwritten => {
                let is_empty = self.nodes[guard.path.as_str()].data.is_empty();
                (stat.lifetime, stat.version, is_empty) == (Lifetime::Container, 0, true)
            }
            Check::Czxid(czxid) => stat.czxid == *czxid,
            Check::Owner(owner) => stat.owner == Some(*owner),
            Check::Compare { field, is, to } => {
                let number = match field {
                    Field::Version => stat.version,
                    Field::Cversion => stat.cversion,
                    Field::Aversion => stat.aversion,
                    Field::Czxid => stat.czxid.as_u64(),
                    Field::Mzxid => stat.mzxid.as_u64(),
                    Field::Pzxid => stat.pzxid.as_u64(),
                    Field::Children => stat.children,
                    Field::DataLength => stat.data_length,
                };
                related(number.cmp(to), *is)
            }
            Check::Value { is, to } => {
                related(self.nodes[guard.path.as_str()].data[..].cmp(&to[..]), *is)
            }
        }
    }

    /// Returns whether two counters are equal. A ZooKeeper client sees only their low 32 bits.
    pub(super) fn same(&self, one: u64, other: u64) -> bool {
        let seen = |counter: u64| if self.zookeeper { counter % (1 << 32) } else { counter };
        seen(one) == seen(other)
    }

    fn check_version(
        &self,
        path: &Path,
        expected: Option<u64>,
        who: &Identities,
    ) -> Result<(), OpError> {
        let Some(stat) = self.stat(path.as_str()) else {
            return Err(OpError::NoNode { path: path.clone() });
        };
        match expected {
            Some(expected) if !self.same(expected, stat.version) => {
                let actual = self.if_readable(path.as_str(), who, stat.version);
                Err(OpError::BadVersion { path: path.clone(), expected, actual })
            }
            _ => Ok(()),
        }
    }
}

/// Returns the size of the value with which a guard compares, which counts as payload.
fn value_bytes(guard: &Guard) -> usize {
    match guard.check.if_present() {
        Check::Value { to, .. } => to.len(),
        _ => 0,
    }
}
