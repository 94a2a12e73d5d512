//! Point-in-time reads of the tree, from any thread.
//!
//! A *historical* view has been rewound to an earlier zxid, and also checks the ACLs of the current
//! tree (docs/design/watches.md, "Who may learn of a change").
//!
//! A view of the past shows a znode only if the client could read it at the view's zxid, and can
//! read it now if the same znode still exists. `Op::PutLeased` moves a znode to another lease by
//! deleting and creating it, so an ACL that is set after the move does not hide the changes before
//! the move.

use std::{fmt, ops::Bound, sync::Arc};

use bytes::Bytes;

use crate::{
    base::{
        id::{LeaseId, Lineage, Zxid},
        op::{
            Acl, Child, Identities, LeaseStat, List, OpError, Owned, Page, Quota, Rights, Stat,
            Usage,
        },
        path::Path,
    },
    core::namespace::{
        history::Change,
        list::{ChildRef, PageProgress},
        sessions::Sessions,
        tree::Tree,
        znode::Znode,
    },
};

/// An immutable copy of the tree at one zxid, read with the permissions of a set of identities.
///
/// The view from [`Node::view`](crate::node::Node::view) bypasses ACLs. A view for a session or for
/// identities returns [`OpError::NoAuth`] for znodes that they could not read at that zxid, as
/// [`Node::read`](crate::node::Node::read) does.
///
/// Creating and cloning are cheap, because a view shares its structure with the live tree. Znodes
/// that are deleted later stay in memory until the view is dropped.
#[derive(Clone)]
pub struct View {
    lineage: Lineage,
    zxid: Zxid,
    /// The replicated clock, from which the remaining time of a lease is computed.
    clock_us: u64,
    tree: Tree,
    sessions: Sessions,
    /// The identities that ACLs are checked against.
    who: Identities,
    /// The current tree, if this is a historical view for a non-superuser. A znode that still
    /// exists must also be readable under its current ACL.
    current_tree: Option<Tree>,
    /// Whether `current_tree` also restricts a znode that another one has replaced at its path.
    /// `Op::PutLeased` replaces a znode in that way to move it to another lease. Only scans set
    /// this, so that such a move does not let a scan read a znode whose permission was revoked.
    follows_paths: bool,
}

impl View {
    /// The maximum number of znodes that one call to [`owned`](Self::owned) returns.
    pub const OWNED_MAX: usize = 1024;
    /// The maximum number of leases that one call to [`leases`](Self::leases) returns.
    pub const LEASES_MAX: usize = 1024;

    /// Creates a view with superuser permissions.
    pub(super) fn new(
        (lineage, zxid, clock_us): (Lineage, Zxid, u64),
        tree: Tree,
        sessions: Sessions,
    ) -> Self {
        let who = Identities::superuser();
        Self {
            lineage,
            zxid,
            clock_us,
            tree,
            sessions,
            who,
            current_tree: None,
            follows_paths: false,
        }
    }

    /// Creates the placeholder for a remote client, which has no tree. Reads of znodes fail.
    #[cfg(feature = "driver")]
    pub(crate) fn absent(lineage: Lineage, zxid: Zxid) -> Self {
        let tree = Tree::absent();
        let sessions = Sessions::new();
        Self::new((lineage, zxid, 0), tree, sessions).seen_by(Identities::none())
    }

    /// Returns the next znode of `walk`, and whether the caller may read it.
    #[cfg(feature = "driver")]
    pub(super) fn step(
        &self,
        walk: &mut crate::core::namespace::walk::Walk,
    ) -> Option<(&Znode, bool)> {
        let znode = walk.next(&self.tree)?;
        Some((znode, self.may_read(znode.path(), znode)))
    }

    /// Returns this view with the permissions of `who`.
    pub(crate) fn seen_by(mut self, who: Identities) -> Self {
        self.show_to(who);
        self
    }

    /// Switches to the permissions of `who`.
    pub(crate) fn show_to(&mut self, who: Identities) {
        self.who = who;
    }

    /// Returns this view with the identities that the session has at the view's zxid.
    #[cfg(feature = "driver")]
    pub(crate) fn seen_by_session(
        self,
        id: crate::base::id::SessionId,
        epoch: u64,
    ) -> Result<Self, OpError> {
        let who = self.sessions.identities(id, epoch)?.clone();
        Ok(self.seen_by(who))
    }

    /// Undoes `change`, which must be the latest change in this view.
    pub(super) fn undo(&mut self, change: &Change) {
        let path = change.path.shared();
        // The lists of each lease's ephemeral znodes are rewound together with the tree.
        if let Some(owner) = change.after.as_ref().and_then(|value| value.owner) {
            self.sessions.disown(owner, path);
        }
        if let Some(owner) = change.before.as_ref().and_then(|value| value.owner) {
            self.sessions.own(owner, path);
        }
        self.tree.undo(change);
    }

    /// Marks the view as historical. Must be called before the first `undo`, while the view's tree
    /// is still the current one.
    pub(super) fn into_past(self) -> Self {
        let current_tree = (!self.who.is_super()).then(|| self.tree.clone());
        Self { current_tree, ..self }
    }

    /// Returns this historical view with the permissions of `who`, who must also be able to read
    /// the znode that has the same path in `current_tree`.
    pub(super) fn seen_now_by(self, who: Identities, current_tree: Option<&Tree>) -> Self {
        let current_tree = if who.is_super() { None } else { current_tree.cloned() };
        Self { current_tree, who, follows_paths: true, ..self }
    }

    /// Returns whether a recursive list resumes (`list.after`) at or below a znode that was
    /// readable, and now is not. The rest of that znode's descendants would then be missing without
    /// notice.
    pub(super) fn has_lost_position(&self, list: &List) -> bool {
        if !list.is_recursive || self.current_tree.is_none() {
            return false;
        }
        let Some(after) = list.after.as_deref() else { return false };
        let mut path = list.path.as_str().trim_end_matches('/').to_owned();
        for name in after.split('/') {
            path.extend(["/", name]);
            let was_readable = |znode: &&Znode| znode.allows(&self.who, Rights::READ);
            let Some(znode) = self.tree.get(&path).filter(was_readable) else { return false };
            if !self.may_read(&path, znode) {
                // A leaf has no descendants that could be missed.
                return znode.children() > 0;
            }
        }
        false
    }

    /// Drops the sessions, so that the view does not keep their cached replies in memory.
    pub(super) fn without_sessions(self) -> Self {
        Self { sessions: Sessions::new(), ..self }
    }

    pub(super) fn tree(&self) -> &Tree {
        &self.tree
    }

    /// Sets the zxid that the view reports.
    pub(super) fn at(self, zxid: Zxid) -> Self {
        Self { zxid, ..self }
    }

    /// Returns the identities that ACLs are checked against.
    pub fn identities(&self) -> &Identities {
        &self.who
    }

    /// Returns the zxid of the latest transaction in this view.
    pub fn zxid(&self) -> Zxid {
        self.zxid
    }

    /// Returns the lineage that the view's zxids belong to.
    pub fn lineage(&self) -> Lineage {
        self.lineage
    }

    /// Returns the znode, and whether the caller may read it.
    pub(super) fn znode(&self, path: &Path) -> Option<(&Znode, bool)> {
        let znode = self.tree.get(path.as_str())?;
        Some((znode, self.may_read(path.as_str(), znode)))
    }

    /// Returns a znode's data and stat.
    ///
    /// # Errors
    ///
    /// Returns [`OpError::NoNode`] if the znode does not exist, or [`OpError::NoAuth`] if the
    /// caller lacks [`Rights::READ`].
    pub fn read(&self, path: &Path) -> Result<(Bytes, Stat), OpError> {
        let znode = self.readable(path)?;
        Ok((znode.shared_data(), znode.stat()))
    }

    /// Returns a znode's stat, or `None` if the znode does not exist.
    ///
    /// # Errors
    ///
    /// Returns [`OpError::NoAuth`] if the znode exists and the caller lacks [`Rights::READ`], as in
    /// ZooKeeper 3.9.2 and later.
    pub fn stat(&self, path: &Path) -> Result<Option<Stat>, OpError> {
        match self.tree.get(path.as_str()) {
            Some(_) => self.readable(path).map(|znode| Some(znode.stat())),
            None if self.is_absent() => Err(OpError::NoView { path: path.clone() }),
            None => Ok(None),
        }
    }

    /// Returns one page of a znode's children.
    ///
    /// ```no_run
    /// # use quorate::{
    /// #     Path,
    /// #     tree::{OpError, View},
    /// # };
    /// # fn all(view: &View, path: Path) -> Result<Vec<String>, OpError> {
    /// let (mut list, mut names) = (quorate::tree::List::of(path).prefix("job-"), Vec::new());
    /// loop {
    ///     let page = view.list(&list)?;
    ///     names.extend(page.children.into_iter().map(|child| child.name));
    ///     let Some(resume) = page.resume else { break };
    ///     list = list.after(resume);
    /// }
    /// # Ok(names)
    /// # }
    /// ```
    ///
    /// Permission to read the parent is enough to list the names. A child's stat and data are
    /// included only if the caller may also read that child.
    ///
    /// # Errors
    ///
    /// Returns [`OpError::NoNode`] if the znode does not exist, or [`OpError::NoAuth`] if the
    /// caller lacks [`Rights::READ`].
    pub fn list(&self, list: &List) -> Result<Page, OpError> {
        let parent = self.readable(&list.path)?;
        Ok(self.tree.list(parent, list, &|path, znode| self.may_read(path, znode)))
    }

    /// Returns the names of all children of `path` in byte order, and its stat.
    #[cfg(feature = "zookeeper")]
    pub(crate) fn names(&self, path: &Path) -> Result<(impl Iterator<Item = &str>, Stat), OpError> {
        let parent = self.readable(path)?;
        let names = parent.names().into_iter().flat_map(|names| names.from(Bound::Unbounded));
        Ok((names, parent.stat()))
    }

    /// Returns the path, data and stat of the znode at `root` and of its descendants, each after
    /// its parent. It skips those that the caller may not read with their descendants, and is empty
    /// if `root` is missing.
    ///
    /// # Errors
    ///
    /// Returns [`OpError::NoAuth`] if the caller lacks [`Rights::READ`] on `root`.
    pub fn subtree(
        &self,
        root: &Path,
    ) -> Result<impl Iterator<Item = (Path, Bytes, Stat)> + use<'_>, OpError> {
        let root = root.clone();
        let list = List::of(root.clone()).recursive().with_data().with_stat();
        let descendants = self.all_listed(list)?;
        let first = self.read(&root).ok().map(|(data, stat)| (root.clone(), data, stat));
        let readable =
            move |child: Child| Some((child.path(&root).ok()?, child.data?, child.stat?));
        Ok(first.into_iter().chain(descendants.filter_map(readable)))
    }

    /// Returns the children on all pages of a list, which it reads as needed. A missing znode has
    /// none.
    pub(crate) fn all_listed(&self, list: List) -> Result<impl Iterator<Item = Child>, OpError> {
        let mut next = match self.readable(&list.path) {
            Ok(_) => Some(list),
            Err(OpError::NoNode { .. }) => None,
            Err(error) => return Err(error),
        };
        let pages = std::iter::from_fn(move || {
            let list = next.take()?;
            let page = self.list(&list).ok()?;
            next = page.resume.map(|resume| list.after(resume));
            Some(page.children)
        });
        Ok(pages.flatten())
    }

    /// Like [`list`](Self::list), but passes the children to `add` instead of returning them.
    pub(super) fn visit_page(
        &self,
        list: &List,
        progress: &mut PageProgress,
        add: &mut dyn FnMut(&ChildRef<'_>),
    ) -> Result<Page, OpError> {
        let parent = self.readable(&list.path)?;
        Ok(self.tree.visit_page(
            parent,
            list,
            &|path, znode| self.may_read(path, znode),
            progress,
            add,
        ))
    }

    /// Returns a znode's ACL and stat. Password hashes are masked without [`Rights::ADMIN`].
    ///
    /// # Errors
    ///
    /// Returns [`OpError::NoNode`] if the znode does not exist, or [`OpError::NoAuth`] if the
    /// caller has neither [`Rights::READ`] nor [`Rights::ADMIN`]. A view of the past always
    /// requires `READ`.
    pub fn acl(&self, path: &Path) -> Result<(Acl, Stat), OpError> {
        // `Tree::acl` would neither apply the current ACL in a historical view, nor report that a
        // remote client has no tree.
        if self.current_tree.is_some() || self.is_absent() {
            self.readable(path)?;
        }
        self.tree.acl(path, &self.who)
    }

    /// Returns the quota that is set on this znode and its usage, or `None` if it has no quota.
    ///
    /// # Errors
    ///
    /// Returns [`OpError::NoNode`] if the znode does not exist, or [`OpError::NoAuth`] if the
    /// caller lacks [`Rights::READ`].
    pub fn quota(&self, path: &Path) -> Result<Option<(Quota, Usage)>, OpError> {
        self.readable(path)?;
        Ok(self.tree.metered(path.as_str()).map(|metered| (metered.quota, metered.usage)))
    }

    /// Counts a znode's descendants, up to `max`. The flag is `true` if there are more.
    ///
    /// Counting runs on the calling thread and takes time proportional to the count. The tree does
    /// not store these counts, because every create and delete would have to update all ancestors.
    ///
    /// # Errors
    ///
    /// Returns [`OpError::NoNode`] if the znode does not exist, or [`OpError::NoAuth`] if the
    /// caller lacks [`Rights::READ`].
    pub fn descendants(&self, path: &Path, max: u64) -> Result<(u64, bool), OpError> {
        self.readable(path)?;
        let count = self.tree.descendants(path, max);
        count.ok_or_else(|| OpError::NoNode { path: path.clone() })
    }

    /// Returns whether the lease was ever granted, even if it has since ended.
    #[cfg(quorate_dev)]
    pub(crate) fn has_begun(&self, lease: LeaseId) -> bool {
        lease.as_u64() < self.sessions.next_id()
    }

    /// Returns the replicated clock.
    #[cfg(quorate_dev)]
    pub(crate) fn clock(&self) -> std::time::Duration {
        std::time::Duration::from_micros(self.clock_us)
    }

    /// Returns the state of a session's own lease or an additional one, or `None` if it does not
    /// exist.
    pub fn lease(&self, lease: LeaseId) -> Option<LeaseStat> {
        self.sessions.lease_stat(lease, self.clock_us)
    }

    /// Returns up to [`LEASES_MAX`](Self::LEASES_MAX) leases with ids greater than `after`, in id
    /// order. This includes the sessions' own leases.
    ///
    /// # Errors
    ///
    /// Returns [`OpError::NoAuth`] unless the caller is a superuser.
    pub fn leases(&self, after: Option<LeaseId>) -> Result<Vec<LeaseStat>, OpError> {
        if !self.who.is_super() {
            return Err(OpError::NoAuth { path: Path::root(), right: Rights::ADMIN });
        }
        let ids = self.sessions.leases_after(after).take(Self::LEASES_MAX);
        Ok(ids.filter_map(|id| self.lease(id)).collect())
    }

    /// Returns one page of a lease's ephemeral znodes: the next [`OWNED_MAX`](Self::OWNED_MAX)
    /// paths after `after` that the caller may read.
    ///
    /// # Errors
    ///
    /// Returns [`OpError::NoLease`] if the lease does not exist. A view from
    /// [`Past`](crate::tree::Past) has the current set of leases, not the historical one.
    pub fn owned(&self, lease: LeaseId, after: Option<&Path>) -> Result<Owned, OpError> {
        self.owned_and_hidden(lease, after).map(|(owned, _)| owned)
    }

    /// Like [`owned`](Self::owned), but also returns the number of unreadable paths that it has
    /// passed over.
    pub(crate) fn owned_and_hidden(
        &self,
        lease: LeaseId,
        after: Option<&Path>,
    ) -> Result<(Owned, usize), OpError> {
        let ephemerals = self.sessions.ephemerals(lease).ok_or(OpError::NoLease { lease })?;
        let start = after.map_or(Bound::Unbounded, |after| Bound::Excluded(after.as_str()));
        let mut paths: Vec<Path> = Vec::new();
        let mut hidden = 0;
        // A page never ends at an unreadable path, because `resume` would reveal it.
        for path in ephemerals.range::<_, str>((start, Bound::Unbounded)) {
            if paths.len() == Self::OWNED_MAX {
                let resume = paths.last().cloned();
                return Ok((Owned { paths, resume }, hidden));
            }
            let path = Path::from_shared_checked(Arc::clone(path));
            if self.allows(&path, Rights::READ) {
                paths.push(path);
            } else {
                hidden += 1;
            }
        }
        Ok((Owned { paths, resume: None }, hidden))
    }

    /// Returns `true` if the caller has all of `rights` on the znode, or the znode does not exist.
    pub fn allows(&self, path: &Path, rights: Rights) -> bool {
        self.tree.get(path.as_str()).is_none_or(|znode| {
            znode.allows(&self.who, rights)
                && (!rights.contains(Rights::READ) || self.may_read(path.as_str(), znode))
        })
    }

    fn readable(&self, path: &Path) -> Result<&Znode, OpError> {
        if self.is_absent() {
            return Err(OpError::NoView { path: path.clone() });
        }
        let znode = self.tree.readable(path, &self.who)?;
        if self.may_read(path.as_str(), znode) {
            return Ok(znode);
        }
        Err(OpError::NoAuth { path: path.clone(), right: Rights::READ })
    }

    /// Returns whether this is a remote client's placeholder. Every real tree has a root.
    fn is_absent(&self) -> bool {
        self.tree.get("/").is_none()
    }

    /// Returns whether the caller may read `znode` in this view, and in `current_tree` if any.
    fn may_read(&self, path: &str, znode: &Znode) -> bool {
        let applies = |current: &Znode| self.follows_paths || current.czxid == znode.czxid;
        let hides = |current: &Znode| applies(current) && !current.allows(&self.who, Rights::READ);
        let current = self.current_tree.as_ref().and_then(|tree| tree.get(path));
        znode.allows(&self.who, Rights::READ) && !current.is_some_and(hides)
    }
}

/// Two views of one cluster are equal if they have the same zxid and the same identities.
impl PartialEq for View {
    fn eq(&self, other: &Self) -> bool {
        self.zxid == other.zxid && self.who == other.who
    }
}

impl Eq for View {}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "View({:?}, {} znodes)", self.zxid, self.tree.len())
    }
}
