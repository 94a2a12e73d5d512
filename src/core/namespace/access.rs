//! ACL enforcement. All permission checks are in this module (docs/design/access.md).
//!
//! An open ACL is not stored, so `None` stands for it. Any other ACL is *restrictive*. `who` is
//! always the set of identities whose permissions are checked.

use std::cell::OnceCell;
use std::{collections::BTreeMap, mem, sync::Arc};

use crate::{
    base::{
        id::SessionId,
        id::Zxid,
        mutant::Mutant,
        op::{Acl, Detail, EventKind, Identities, OpError, Outcome, Rights, Stat},
        path::Path,
    },
    core::namespace::{
        digest,
        history::{Change, Parent},
        session::FOREIGN_PATH_BYTES_MAX,
        tree::{New, Tree},
        znode::{Attributes, Special, Stamp, Value, Znode},
    },
};

/// The session and identities on whose behalf a transaction runs.
pub(super) struct Actor {
    /// `None` for a transaction outside any session, which cannot own znodes.
    pub(super) session: Option<SessionId>,
    pub(super) who: Identities,
}

/// The changes of one transaction by path, for ACL checks on events.
///
/// Intermediate states of a transaction are never visible, so a client may only see a change if it
/// can read the znode under every ACL that the znode had in the transaction.
#[derive(Debug)]
pub(crate) struct TxnAcls<'a> {
    /// Empty unless there are several changes and at least one involves an ACL.
    by_path: BTreeMap<&'a str, Vec<&'a Change>>,
    /// The distinct ACLs among the changes, or `None` if there are too many.
    distinct: OnceCell<Option<Vec<&'a Acl>>>,
}

/// The part of a watcher's identities that decides which events it gets of one transaction.
/// Watchers with equal keys can share one copy of those events.
#[derive(PartialEq, Debug)]
pub(crate) enum VisibilityKey {
    /// One bit for each distinct ACL of the transaction, which is set if the watcher may read. A
    /// superuser's events differ from all others, because they include the ACLs.
    Readable { acls: u64, is_super: bool },
    /// All identities, and the zxid of the last change to any ACL. This key is always sufficient,
    /// but fewer watchers have the same one.
    Exact(Identities, Zxid),
}

impl<'a> TxnAcls<'a> {
    /// Indexes all changes of one transaction.
    pub(crate) fn new(changes: impl IntoIterator<Item = &'a Change> + Clone) -> Self {
        let mut by_path = BTreeMap::new();
        let has_several = changes.clone().into_iter().nth(1).is_some();
        // A single change, or changes without ACLs, can be judged one by one. The usual write thus
        // needs no index.
        if has_several && changes.clone().into_iter().any(Change::involves_acl) {
            for change in changes {
                by_path.entry(change.path.as_str()).or_insert_with(Vec::new).push(change);
            }
        }
        Self { by_path, distinct: OnceCell::new() }
    }

    /// Returns a key that is equal for watchers that may see the same events of the transaction
    /// `zxid`. No ACL was replaced after `acls_replaced`.
    pub(super) fn visibility_key(
        &self,
        who: &Identities,
        zxid: Zxid,
        acls_replaced: Zxid,
    ) -> VisibilityKey {
        match self.distinct.get_or_init(|| self.distinct_acls()) {
            // An ACL that a later transaction has set can hide events too, and has no bit here.
            Some(distinct) if acls_replaced <= zxid => {
                let mut bits: u64 = 0;
                for acl in distinct {
                    bits = bits << 1 | u64::from(acl.allows(who, Rights::READ));
                }
                VisibilityKey::Readable { acls: bits, is_super: who.is_super() }
            }
            _ => VisibilityKey::Exact(who.clone(), acls_replaced),
        }
    }

    /// Returns the distinct ACLs among the changes, or `None` if a `u64` has too few bits for them.
    fn distinct_acls(&self) -> Option<Vec<&'a Acl>> {
        let values = self.by_path.values().flatten().flat_map(|change| change.values());
        let mut distinct = Vec::new();
        for acl in values.filter_map(|value| value.acl()) {
            if !distinct.contains(&acl) {
                distinct.push(acl);
            }
            if distinct.len() > u64::BITS as usize {
                return None;
            }
        }
        Some(distinct)
    }

    /// Returns the last change to `path`, or `None` if the changes were not indexed.
    pub(super) fn last(&self, path: &str) -> Option<&'a Change> {
        self.by_path.get(path)?.last().copied()
    }

    /// Returns the detail in which the transaction's ACLs let `who` see `change`, or `None` if they
    /// hide the change.
    pub(super) fn visible_detail(&self, change: &Change, who: &Identities) -> Option<Detail> {
        let may_read = |value: &Value| value.is_readable_by(who);
        if Mutant::RightsOfToday.active() {
            return Some(Detail::BeforeAndAfter);
        }
        let alone = [change];
        let of_znode =
            self.by_path.get(change.path.as_str()).map_or(&alone[..], |changes| &changes[..]);
        // The first value is the one after a change, or the one before a deletion.
        if !of_znode.iter().all(|change| change.values().next().is_none_or(may_read)) {
            return None;
        }
        let may_read_before =
            of_znode.iter().all(|change| change.before.as_ref().is_none_or(may_read));
        let is_last = of_znode.last().is_none_or(|last| std::ptr::eq(*last, change));
        Some(match (may_read_before, is_last) {
            (true, _) => Detail::BeforeAndAfter,
            (false, true) => Detail::After,
            // A state in the middle of the transaction can include parts of the state before the
            // transaction, which `who` may not read.
            (false, false) => Detail::Path,
        })
    }
}

impl Change {
    /// Returns the znode's ACL after the change, or before a deletion. `None` means an open ACL.
    pub(crate) fn acl(&self) -> Option<&Acl> {
        self.values().next()?.acl()
    }

    /// Returns whether `who` could read the znode before or after the change.
    pub(crate) fn was_readable_by(&self, who: &Identities) -> bool {
        self.values().any(|value| value.is_readable_by(who))
    }

    /// Returns whether the znode has a restrictive ACL before or after the change.
    fn involves_acl(&self) -> bool {
        self.values().any(|value| value.acl().is_some())
    }

    /// Returns the value after the change, if any, then the value before it, if any.
    fn values(&self) -> impl Iterator<Item = &Value> {
        self.after.iter().chain(&self.before)
    }
}

impl Attributes {
    /// Returns the znode's ACL. `None` means an open ACL.
    pub(super) fn acl(&self) -> Option<&Acl> {
        self.stored_acl().map(|stored| &stored.acl)
    }

    pub(super) fn is_readable_by(&self, who: &Identities) -> bool {
        self.acl().is_none_or(|acl| acl.allows(who, Rights::READ))
    }

    pub(super) fn stored_acl(&self) -> Option<&StoredAcl> {
        self.special.as_ref()?.acl.as_ref()
    }
}

/// A stored ACL with its precomputed hash and size. Most znodes share that of their parent.
#[derive(Clone, Eq, Debug)]
pub(super) struct StoredAcl {
    acl: Acl,
    hash: u64,
    bytes: usize,
}

impl StoredAcl {
    /// Returns `None` for an open ACL, which is not stored.
    pub(super) fn new(acl: Acl) -> Option<Self> {
        if acl.is_open() {
            return None;
        }
        Some(Self { hash: digest::of_acl(&acl), bytes: acl.bytes(), acl })
    }

    /// Like `new`, but shares the parent's ACL if it is equal.
    fn shared_with_parent(acl: Acl, parent: &Znode) -> Option<Self> {
        let shared = parent.stored_acl().filter(|parents| parents.acl == acl).cloned();
        shared.or_else(|| Self::new(acl))
    }

    /// Returns the ACL's contribution to the digest.
    pub(super) fn hash(&self) -> u64 {
        self.hash
    }

    /// Returns the size that counts against limits.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl PartialEq for StoredAcl {
    fn eq(&self, other: &Self) -> bool {
        // Comparing the hashes and the addresses usually saves comparing the grants.
        let shared = || std::ptr::eq(self.acl.grants(), other.acl.grants());
        self.hash == other.hash && (shared() || self.acl == other.acl)
    }
}

impl Znode {
    pub(super) fn allows(&self, who: &Identities, right: Rights) -> bool {
        self.acl().is_none_or(|acl| acl.allows(who, right))
    }

    /// Returns `number`, such as the znode's version, for use in an error. Returns `None` if `who`
    /// may not read the znode, so that the error does not reveal its stat.
    pub(super) fn if_readable(&self, number: u64, who: &Identities) -> Option<u64> {
        self.allows(who, Rights::READ).then_some(number)
    }

    /// Fails unless `who` has `right` on the znode.
    pub(super) fn require(
        &self,
        path: &str,
        who: &Identities,
        right: Rights,
    ) -> Result<(), OpError> {
        if self.allows(who, right) {
            return Ok(());
        }
        Err(OpError::NoAuth { path: Path::from_shared_checked(Arc::from(path)), right })
    }
}

impl Tree {
    /// Returns the znode if it exists and `who` may read it.
    pub(super) fn readable(&self, path: &Path, who: &Identities) -> Result<&Znode, OpError> {
        let znode = self.existing(path)?;
        znode.require(path.as_str(), who, Rights::READ)?;
        Ok(znode)
    }

    /// Returns the znode's stat, or `None` if it does not exist. Requires the read permission.
    pub(super) fn stat(&self, path: &Path, who: &Identities) -> Result<Option<Stat>, OpError> {
        let Some(znode) = self.get(path.as_str()) else {
            return Ok(None);
        };
        znode.require(path.as_str(), who, Rights::READ)?;
        Ok(Some(znode.stat()))
    }

    /// Returns whether `who` may currently read the changed znode, or it no longer exists.
    pub(super) fn allows_reading_now(&self, change: &Change, who: &Identities) -> bool {
        let value = change.after.as_ref();
        // The ACL of a later znode at the same path does not apply.
        let is_same_znode = |znode: &&Znode| value.is_some_and(|value| value.czxid == znode.czxid);
        let now = self.get(change.path.as_str()).filter(is_same_znode);
        now.is_none_or(|znode| znode.allows(who, Rights::READ))
    }

    /// Returns the znode, or fails if it does not exist.
    pub(super) fn existing(&self, path: &Path) -> Result<&Znode, OpError> {
        self.get(path.as_str()).ok_or_else(|| OpError::NoNode { path: path.clone() })
    }

    /// Fails unless `who` has the delete permission on the parent of `path`.
    pub(super) fn require_delete(&self, path: &str, who: &Identities) -> Result<(), OpError> {
        let parent = super::tree::parent(path).unwrap_or("/");
        // Without a parent the znode is missing too, which the caller reports.
        self.get(parent).map_or(Ok(()), |znode| znode.require(parent, who, Rights::DELETE))
    }

    /// Like `require_delete`, for a znode in the subtree at `top`. The path in the error is
    /// truncated so that it does not reveal the children of a znode that `who` may not read.
    pub(super) fn require_delete_below(
        &self,
        top: &Path,
        path: &str,
        who: &Identities,
    ) -> Result<(), OpError> {
        self.require_delete(path, who).map_err(|error| match error {
            OpError::NoAuth { path, right } => {
                let known = self.discoverable_prefix(top.as_str(), path.as_str(), who);
                // A session reserves space for caching each reply. That space fits only a path from
                // the request, or one within `FOREIGN_PATH_BYTES_MAX`. A longer path is replaced by
                // `top`, which is from the request.
                let is_long = known.len() > FOREIGN_PATH_BYTES_MAX;
                let known = if is_long { top.as_str() } else { known };
                OpError::NoAuth { path: Path::from_shared_checked(Arc::from(known)), right }
            }
            error => error,
        })
    }

    /// Returns the longest prefix of `path` that `who` could discover by listing from `top`.
    fn discoverable_prefix<'a>(&self, top: &str, path: &'a str, who: &Identities) -> &'a str {
        let mut end = top.len();
        while end < path.len() {
            let may_read = |znode: &Znode| znode.allows(who, Rights::READ);
            if !self.get(&path[..end]).is_some_and(may_read) {
                break;
            }
            // Listing this znode reveals the next name of the path.
            let slash = path.as_bytes()[end + 1..].iter().position(|&byte| byte == b'/');
            end = slash.map_or(path.len(), |offset| end + 1 + offset);
        }
        &path[..end]
    }

    /// Replaces a znode's ACL. If `version` is given, it must equal the znode's `aversion`, which
    /// counts the changes of its ACL.
    pub(super) fn set_acl(
        &mut self,
        path: &Path,
        acl: &Acl,
        version: Option<u64>,
        who: &Identities,
        at: Stamp,
    ) -> Result<(Outcome, Change), OpError> {
        let znode = self.existing(path)?;
        znode.require(path.as_str(), who, Rights::ADMIN)?;
        let special = znode.special.as_deref().cloned().unwrap_or_default();
        let path = path.clone();
        let actual = special.aversion;
        if let Some(expected) = version.filter(|&version| version != actual) {
            let actual = znode.if_readable(actual, who);
            return Err(OpError::BadVersion { path, expected, actual });
        }
        // `Principal::Auth` stands for the caller's authenticated identities, and needs one.
        let Some(acl) = acl.resolve(who) else {
            return Err(OpError::InvalidAcl { path });
        };
        let special = Special { acl: StoredAcl::new(acl), aversion: actual + 1, ..special };
        let hash = digest::of_path(path.as_str());
        let changed = self.change_hashed(path.as_str(), hash, |znode| {
            let after = znode.value.with(|attributes| attributes.special = Some(Arc::new(special)));
            let before = mem::replace(&mut znode.value, after.clone());
            (znode.stat(), before, after, znode.listing())
        });
        let Some(((stat, before, after, listing), znode_hash)) = changed else {
            return Err(OpError::NoNode { path });
        };
        let change = Change {
            zxid: at.zxid,
            kind: Some(EventKind::AclChanged),
            path,
            before: Some(before),
            after: Some(after),
            listing,
            children: stat.children,
            parent: Parent::default(),
            metered: None,
            hash: 0,
        };
        Ok((Outcome::AclSet { stat }, change.with_hash(hash, [znode_hash, digest::NOT_REPLACED])))
    }

    /// Returns a znode's ACL, with password hashes masked unless `who` has the admin permission.
    pub(super) fn acl(&self, path: &Path, who: &Identities) -> Result<(Acl, Stat), OpError> {
        let znode = self.existing(path)?;
        let is_admin = znode.allows(who, Rights::ADMIN);
        if !is_admin {
            znode.require(path.as_str(), who, Rights::READ)?;
        }
        let acl = znode.acl().cloned().unwrap_or_else(Acl::open);
        let acl = if is_admin { acl } else { acl.masked() };
        Ok((acl, znode.stat()))
    }
}

/// Returns the optional attributes of a new znode. It inherits its parent's ACL if `acl` is `None`.
pub(super) fn special_of(
    parent: &Znode,
    new: &New<'_>,
    (path, who): (&Path, &Identities),
    at: Stamp,
) -> Result<Option<Arc<Special>>, OpError> {
    let acl = match new.acl {
        None => parent.stored_acl().cloned(),
        // The common case for ZooKeeper clients.
        Some(acl) if acl.is_open() => None,
        Some(acl) => {
            let resolved = acl.resolve(who);
            let acl = resolved.ok_or_else(|| OpError::InvalidAcl { path: path.clone() })?;
            StoredAcl::shared_with_parent(acl, parent)
        }
    };
    // Under the rules of 0.8, a start of 0 says that a container skips its grace period.
    let since_us = if new.is_transient { 0 } else { at.clock_us };
    let aversion = 0;
    let Some(special) = Special::new(acl, aversion, new.lifetime, since_us) else {
        return Ok(None);
    };
    Ok(Some(shared(Special { is_transient: new.is_transient, ..special }, parent)))
}

/// Allocates `special`, or shares all of it or its ACL with the parent if they are equal. They
/// usually are, so this saves memory for most znodes with an ACL.
pub(super) fn shared(special: Special, parent: &Znode) -> Arc<Special> {
    match &parent.special {
        Some(of_parent) if **of_parent == special => Arc::clone(of_parent),
        Some(of_parent) if of_parent.acl == special.acl => {
            Arc::new(Special { acl: of_parent.acl.clone(), ..special })
        }
        _ => Arc::new(special),
    }
}
