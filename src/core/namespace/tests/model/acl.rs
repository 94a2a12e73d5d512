//! The model's ACLs, quotas and redaction of errors.

use super::{Change, Model, before};
use crate::base::{
    op::{
        Acl, EventKind, Grant, Identities, Identity, LimitName, OpError, Outcome, Principal, Quota,
        Rights, Usage,
    },
    path::Path,
};

impl Model {
    /// Checks that the caller has a permission on a znode, or that the znode does not exist.
    pub(in crate::core::namespace) fn right(
        &self,
        path: &str,
        who: &Identities,
        right: Rights,
    ) -> Result<(), OpError> {
        let acl = self.nodes.get(path).map_or(&[][..], |node| &node.acl[..]);
        let who = who.as_slice();
        let granted = |grant: &Grant| {
            grant.rights.bits() & right.bits() != 0
                && match &grant.principal {
                    Principal::World => true,
                    Principal::Digest(id) => who.contains(&Identity::Digest(id.clone())),
                    other => panic!("the generator makes no {other:?}"),
                }
        };
        match acl.is_empty() || who.contains(&Identity::Super) || acl.iter().any(granted) {
            true => Ok(()),
            false => Err(OpError::NoAuth { path: path.parse().unwrap(), right }),
        }
    }

    /// Returns `number` if an error may reveal it to the caller.
    pub(super) fn if_readable(&self, path: &str, who: &Identities, number: u64) -> Option<u64> {
        self.right(path, who, Rights::READ).is_ok().then_some(number)
    }

    /// Returns the longest prefix of a path, not above `top`, whose ancestors the caller may all
    /// read. An error names that prefix, so that it reveals no name that the caller could not list.
    pub(super) fn known(&self, top: &str, path: &str, who: &Identities) -> String {
        let mut parts = vec![path.to_string()];
        while parts[0].len() > top.len() {
            parts.insert(0, before(&parts[0]).to_string());
        }
        let hidden = parts.iter().position(|it| self.right(it, who, Rights::READ).is_err());
        parts[hidden.unwrap_or(parts.len() - 1).min(parts.len() - 1)].clone()
    }

    pub(super) fn set_acl(
        &mut self,
        path: &Path,
        acl: &Acl,
        version: Option<u64>,
        who: &Identities,
        done: &mut Vec<Change>,
    ) -> Result<Outcome, OpError> {
        self.right(path.as_str(), who, Rights::ADMIN)?;
        let actual = self.nodes[path.as_str()].stat.aversion;
        // `same` compares only the low 32 bits for a ZooKeeper client.
        if let Some(expected) = version.filter(|&version| !self.same(version, actual)) {
            let actual = self.if_readable(path.as_str(), who, actual);
            return Err(OpError::BadVersion { path: path.clone(), expected, actual });
        }
        let acl = resolved(path, acl, who)?;
        // A change records the znode's data, stat and ACL from before it.
        let image = self.image(path.as_str());
        let node = self.nodes.get_mut(path.as_str()).unwrap();
        node.acl = acl;
        node.stat.aversion += 1;
        done.push(self.change(EventKind::AclChanged, path.as_str(), image));
        Ok(Outcome::AclSet { stat: self.stat(path.as_str()).unwrap() })
    }

    /// Sets or removes a quota, which needs the admin permission on the parent. Removing the quota
    /// of a missing znode succeeds.
    pub(super) fn set_quota(
        &mut self,
        path: &Path,
        quota: Option<Quota>,
        who: &Identities,
        done: &mut Vec<Change>,
    ) -> Result<Outcome, OpError> {
        let there = self.existing(path);
        if quota.is_some() {
            there.clone()?;
        }
        self.right(before(path.as_str()), who, Rights::ADMIN)?;
        if there.is_err() {
            return Ok(Outcome::QuotaSet);
        }
        let known = self.nodes[path.as_str()].quota.is_some();
        let count = self.subtree(path.as_str()).len() as u64;
        let max = self.parameters.subtree_nodes_max;
        // A new quota counts its subtree, which is charged to the transaction. The real state
        // machine stops counting at the limit, so the error has the limit plus one.
        if quota.is_some() && !known {
            if count > self.nodes_left {
                let (limit, value) = (LimitName::SubtreeNodes, max + 1);
                return Err(OpError::Limit { limit, value, max });
            }
            self.nodes_left -= count;
        }
        self.nodes.get_mut(path.as_str()).unwrap().quota = quota;
        let (zxid, path) = (self.zxid + 1, path.clone());
        // The change of a quota has no kind, because it is no event for watches.
        done.push(Change { zxid, kind: None, path, before: None, after: None });
        Ok(Outcome::QuotaSet)
    }

    /// Checks that all quotas at and above a path allow this much growth.
    pub(super) fn quotas(
        &self,
        path: &str,
        (nodes, bytes): (u64, u64),
        who: &Identities,
    ) -> Result<(), OpError> {
        // `quotas_only_warn` is a flag. If it is set, no quota is enforced.
        let mut at = (self.parameters.quotas_only_warn == 0).then_some(path);
        while let Some(top) = at {
            if let Some(quota) = self.nodes[top].quota {
                let usage = self.usage(top);
                for (limit, max, value, more) in [
                    (LimitName::QuotaNodes, quota.nodes_hard, usage.nodes + nodes, nodes),
                    (LimitName::QuotaBytes, quota.bytes_hard, usage.bytes + bytes, bytes),
                ] {
                    // A write that adds nothing is allowed even above the quota.
                    if let Some(max) = max.filter(|max| value > *max && more > 0) {
                        let (path, shown) =
                            (top.parse().unwrap(), self.if_readable(top, who, value));
                        // A caller that may not read the znode learns only that the limit is
                        // exceeded.
                        let value = shown.unwrap_or(max + 1);
                        return Err(OpError::Quota { path, limit, value, max });
                    }
                }
            }
            at = (top != "/").then(|| before(top));
        }
        Ok(())
    }

    /// Returns the znodes and the bytes of data in the subtree at `top`, including `top`.
    pub(in crate::core::namespace) fn usage(&self, top: &str) -> Usage {
        let paths = self.subtree(top);
        let bytes = paths.iter().map(|path| self.nodes[path].data.len() as u64).sum();
        Usage { nodes: paths.len() as u64, bytes }
    }
}

/// Returns the stored entries of an ACL, which are empty for the open ACL. `Principal::Auth` stands
/// for the caller's own users, and is invalid if the caller has none.
pub(super) fn resolved(path: &Path, acl: &Acl, who: &Identities) -> Result<Vec<Grant>, OpError> {
    let mut grants = Vec::new();
    for Grant { principal, rights } in acl.grants() {
        let own: Vec<_> = match principal {
            Principal::Auth => who
                .as_slice()
                .iter()
                .filter_map(|identity| match identity {
                    Identity::Digest(id) => Some(Principal::Digest(id.clone())),
                    _ => None,
                })
                .collect(),
            other => vec![other.clone()],
        };
        if own.is_empty() {
            return Err(OpError::InvalidAcl { path: path.clone() });
        }
        grants.extend(own.into_iter().map(|principal| Grant { principal, rights: *rights }));
    }
    if Acl::new(grants.clone()) == Ok(Acl::open()) {
        grants.clear();
    }
    Ok(grants)
}
