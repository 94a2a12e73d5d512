//! The puts and `DeleteIfPresent`, expressed through the model's create, set and delete.

use std::time::Duration;

use bytes::Bytes;

use super::{Change, Model, acl_of, before};
use crate::base::{
    id::{LeaseId, SessionId},
    op::{Acl, CreateMode, Identities, Lifetime, LimitName, Op, OpError, Outcome, Rights},
    path::Path,
    release::Release,
};

impl Model {
    pub(super) fn put(
        &mut self,
        path: &Path,
        data: &Bytes,
        who: &Identities,
        done: &mut Vec<Change>,
    ) -> Result<Outcome, OpError> {
        if self.nodes.contains_key(path.as_str()) {
            return self.overwrite(path, data, who, done);
        }
        self.create_with_parents((path, data, CreateMode::Persistent), None, who, done)
    }

    pub(super) fn put_leased(
        &mut self,
        (path, data, lease): (&Path, &Bytes, Option<LeaseId>),
        actor: Option<SessionId>,
        who: &Identities,
        done: &mut Vec<Change>,
    ) -> Result<Outcome, OpError> {
        if let Some(lease) = lease {
            let actor = actor.ok_or(OpError::EphemeralWithoutSession)?;
            if lease != actor.lease() && !self.leases(actor).contains(&lease) {
                return Err(OpError::NoLease { lease });
            }
        }
        let mode = lease.map_or(CreateMode::Persistent, CreateMode::Leased);
        self.put_or_move((path, data, mode), actor, who, done)
    }

    pub(super) fn put_with_ttl(
        &mut self,
        (path, data, ttl): (&Path, &Bytes, Duration),
        who: &Identities,
        done: &mut Vec<Change>,
    ) -> Result<Outcome, OpError> {
        if path.is_root() {
            return Err(OpError::Root);
        }
        // A missing znode is created, and an ephemeral one is moved. Any other gets the TTL in
        // place.
        let Some(old) = self.stat(path.as_str()).filter(|stat| stat.owner.is_none()) else {
            return self.put_or_move((path, data, CreateMode::Ttl(ttl)), None, who, done);
        };
        // A new TTL leads to a deletion, so it needs the permission for one.
        if old.lifetime != Lifetime::Ttl(ttl) {
            self.right(before(path.as_str()), who, Rights::DELETE)?;
        }
        self.overwrite(path, data, who, done)?;
        self.nodes.get_mut(path.as_str()).unwrap().stat.lifetime = Lifetime::Ttl(ttl);
        // The recorded change must show the new lifetime too.
        done.last_mut().unwrap().after = self.image(path.as_str());
        Ok(Outcome::Set { stat: self.stat(path.as_str()).unwrap() })
    }

    /// Creates, overwrites or moves the znode, so that it has the owner that `mode` asks for.
    fn put_or_move(
        &mut self,
        (path, data, mode): (&Path, &Bytes, CreateMode),
        actor: Option<SessionId>,
        who: &Identities,
        done: &mut Vec<Change>,
    ) -> Result<Outcome, OpError> {
        let Some(old) = self.nodes.get(path.as_str()).cloned() else {
            return self.create_with_parents((path, data, mode), actor, who, done);
        };
        if old.stat.owner == mode.lease() {
            return self.overwrite(path, data, who, done);
        }
        self.right(path.as_str(), who, Rights::WRITE)?;
        self.quotas(path.as_str(), (0, data.len().saturating_sub(old.data.len()) as u64), who)?;
        self.step(&Op::Delete { path: path.clone(), version: None }.into(), actor, who, done)?;
        let acl = Some(acl_of(&old).unwrap_or_else(Acl::open));
        let create = Op::Create { path: path.clone().into(), data: data.clone(), mode, acl };
        // The quotas were checked above for the growth alone. The creation must not fail on a quota
        // that was already exceeded, so the flag `quotas_only_warn` is set meanwhile.
        let only_warn = std::mem::replace(&mut self.parameters.quotas_only_warn, 1);
        let created = self.step(&create.into(), actor, who, done);
        self.parameters.quotas_only_warn = only_warn;
        created?;
        // The version goes on counting, so that only one of several puts guarded by it succeeds.
        if self.release >= Release::V0_5 {
            self.nodes.get_mut(path.as_str()).unwrap().stat.version = old.stat.version + 1;
            done.last_mut().unwrap().after = self.image(path.as_str());
        }
        let stat = self.stat(path.as_str()).unwrap();
        let created = Outcome::Created { path: path.clone(), stat };
        if old.quota.is_some() {
            // Keeping the quota is free, but `set_quota` charges for the one znode that it counts.
            self.nodes_left += 1;
            self.set_quota(path, old.quota, &Identities::superuser(), done)?;
        }
        Ok(created)
    }

    /// Creates a znode and its missing parents, which are persistent. The limits are checked for
    /// all of them before the first is created.
    fn create_with_parents(
        &mut self,
        (path, data, mode): (&Path, &Bytes, CreateMode),
        actor: Option<SessionId>,
        who: &Identities,
        done: &mut Vec<Change>,
    ) -> Result<Outcome, OpError> {
        let mut missing = vec![path.as_str()];
        while !self.nodes.contains_key(before(missing[0])) {
            missing.insert(0, before(missing[0]));
        }
        let base = before(missing[0]);
        let count = missing.len() as u64;
        // Only the parents are charged, and not the znode itself.
        if count - 1 > self.nodes_left {
            let max = self.parameters.subtree_nodes_max;
            return Err(OpError::Limit { limit: LimitName::SubtreeNodes, value: max + 1, max });
        }
        let value = self.nodes.len() as u64 + count;
        let max = self.parameters.nodes_max;
        if value > max {
            return Err(OpError::Limit { limit: LimitName::Nodes, value, max });
        }
        self.right(base, who, Rights::CREATE)?;
        if self.nodes[base].stat.owner.is_some() {
            return Err(OpError::NoChildrenForEphemerals { path: base.parse().unwrap() });
        }
        self.quotas(base, (count, data.len() as u64), who)?;
        self.nodes_left -= count - 1;
        for parent in &missing[..missing.len() - 1] {
            let create = super::commands::create(parent, "", CreateMode::Persistent);
            let created = self.step(&create.into(), None, who, done);
            created.expect("a put must not fail after its first change");
        }
        let create = Op::Create { path: path.clone().into(), data: data.clone(), mode, acl: None };
        let created = self.step(&create.into(), actor, who, done);
        // Only the checks of the owner, such as its limit on ephemeral znodes, have not been made.
        assert!(created.is_ok() || mode.is_ephemeral(), "only a limit of the owner is left");
        created
    }

    /// Replaces the data of an existing znode. A container becomes persistent, so that the value is
    /// not reaped.
    fn overwrite(
        &mut self,
        path: &Path,
        data: &Bytes,
        who: &Identities,
        done: &mut Vec<Change>,
    ) -> Result<Outcome, OpError> {
        let set = Op::Set { path: path.clone(), data: data.clone(), version: None };
        self.step(&set.into(), None, who, done)?;
        let stat = &mut self.nodes.get_mut(path.as_str()).unwrap().stat;
        if stat.lifetime == Lifetime::Container {
            stat.lifetime = Lifetime::Unlimited;
            // Only a container can be transient.
            stat.is_transient = false;
        }
        done.last_mut().unwrap().after = self.image(path.as_str());
        Ok(Outcome::Set { stat: self.stat(path.as_str()).unwrap() })
    }

    /// Returns whether a value, an ACL or a quota makes the znode persistent.
    pub(super) fn is_kept_by_writes(&self, path: &Path) -> bool {
        self.release >= Release::V0_10 && self.nodes[path.as_str()].stat.is_transient
    }

    /// Writes the data of a transient container again, which makes it persistent.
    pub(super) fn keep_container(&mut self, path: &Path, done: &mut Vec<Change>) {
        if self.is_kept_by_writes(path) {
            let node = &self.nodes[path.as_str()];
            let (data, null) = (Bytes::from(node.data.clone()), node.stat.null);
            self.overwrite(path, &data, &Identities::superuser(), done).unwrap();
            self.nodes.get_mut(path.as_str()).unwrap().stat.null = null;
            done.last_mut().unwrap().after = self.image(path.as_str());
        }
    }

    pub(super) fn delete_if_present(
        &mut self,
        path: &Path,
        actor: Option<SessionId>,
        who: &Identities,
        done: &mut Vec<Change>,
    ) -> Result<Outcome, OpError> {
        if self.nodes.contains_key(path.as_str()) {
            let delete = Op::Delete { path: path.clone(), version: None };
            return self.step(&delete.into(), actor, who, done);
        }
        // The permission is needed even if there is nothing to delete.
        self.right(before(path.as_str()), who, Rights::DELETE)?;
        Ok(Outcome::Absent)
    }
}
