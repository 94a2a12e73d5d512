//! The methods that `Client` and `Session` have in common, as the macro `calls!`.
//!
//! The two differ only in the caller: a [`Client`](super::Client) uses its own identities, and a
//! [`Session`](super::Session) uses those of its attachment and orders its requests. Each type
//! provides the methods that the macro builds on:
//!
//! - `txn` submits a transaction.
//! - `request` sends a `Call`, and returns the completion for its decoded result.
//! - `caller` returns the identities or the session against which ACLs are checked.
//! - `client` returns the `Client`, whose host runs the calls that take several steps.

macro_rules! calls {
    () => {
        /// Creates a znode.
        pub fn create(
            &self,
            path: &Path,
            data: impl Into<Bytes>,
            mode: CreateMode,
        ) -> Completion<Written> {
            let path = path.clone().into();
            self.txn(Txn::new(Op::Create { path, data: data.into(), mode, acl: None }))
        }

        /// Creates a znode whose name is `prefix` (see [`Path::sequential_prefix`]) followed by the
        /// parent's next sequence number.
        ///
        /// A non-sequential `mode` is treated as its sequential counterpart. [`Written::path`]
        /// returns the created path.
        pub fn create_sequential(
            &self,
            prefix: PathPrefix,
            data: impl Into<Bytes>,
            mode: CreateMode,
        ) -> Completion<Written> {
            let mode = mode.sequential();
            self.txn(Txn::new(Op::Create { path: prefix, data: data.into(), mode, acl: None }))
        }

        /// Replaces a znode's data. If `version` is given, the znode must have that version.
        #[doc(alias("setData", "set_data", "compare_and_swap"))]
        pub fn set(
            &self,
            path: &Path,
            data: impl Into<Bytes>,
            version: Option<u64>,
        ) -> Completion<Written> {
            self.txn(Txn::new(Op::Set { path: path.clone(), data: data.into(), version }))
        }

        /// Deletes a znode that has no children. If `version` is given, the znode must have that
        /// version.
        pub fn delete(&self, path: &Path, version: Option<u64>) -> Completion<Written> {
            self.txn(Txn::new(Op::Delete { path: path.clone(), version }))
        }

        /// Atomically deletes a znode and all its descendants. See [`Op::DeleteTree`] for the size
        /// limit.
        #[doc(alias("deleteall", "rmr", "deletingChildrenIfNeeded"))]
        pub fn delete_tree(&self, path: &Path) -> Completion<Written> {
            self.txn(Txn::new(Op::DeleteTree { path: path.clone() }))
        }

        /// Atomically deletes a range of a znode's children, with their descendants. See
        /// [`Op::DeleteRange`] for the size limit.
        #[doc(alias("delete_prefix", "DeleteRange"))]
        pub fn delete_range(&self, range: $crate::base::op::ChildRange) -> Completion<Written> {
            self.txn(Txn::new(Op::DeleteRange(range)))
        }

        /// Deletes a range of any size: atomically if it fits into one transaction, and otherwise
        /// in steps of 1,000 znodes. It ends when the range is empty, so znodes that are created in
        /// it meanwhile are deleted too, or once it has deleted as many znodes as the range's
        /// [`limit`](crate::tree::ChildRange::limit).
        ///
        /// Each step waits for at most the request timeout. Dropping the result stops the deletion
        /// after the steps that were submitted, which are at most eight.
        ///
        /// **Others can see a partly deleted range**, and a failure leaves one. Repeat the call to
        /// finish it.
        pub fn delete_in_steps(
            &self,
            range: $crate::base::op::ChildRange,
        ) -> Completion<$crate::client::Deletion> {
            let handle = self.clone();
            $crate::client::Deletion::of_range(self.client(), range, move |txn| handle.txn(txn))
        }

        /// Replaces a znode's ACL. If `version` is given, the ACL must have that version.
        pub fn set_acl(&self, path: &Path, acl: Acl, version: Option<u64>) -> Completion<Written> {
            self.txn(Txn::new(Op::SetAcl { path: path.clone(), acl, version }))
        }

        /// Sets the quota of a znode and its descendants, or removes it if `quota` is `None`.
        pub fn set_quota(&self, path: &Path, quota: Option<Quota>) -> Completion<Written> {
            self.txn(Txn::new(Op::SetQuota { path: path.clone(), quota }))
        }

        /// Performs a read operation at the given consistency level.
        pub fn read(&self, op: ReadOp, consistency: Consistency) -> Completion<Answer> {
            self.read_as(op, consistency, Some)
        }

        /// Returns a znode's data and stat.
        #[doc(alias("getData", "get_data"))]
        pub fn get(&self, path: &Path, consistency: Consistency) -> Completion<(Bytes, Stat)> {
            let op = ReadOp::Get(path.clone());
            self.read_as(op, consistency, pick!(Node { data, stat } => (data, stat)))
        }

        /// Returns a znode's stat, or `None` if it does not exist.
        #[doc(alias = "checkExists")]
        pub fn exists(&self, path: &Path, consistency: Consistency) -> Completion<Option<Stat>> {
            self.read_as(ReadOp::Exists(path.clone()), consistency, pick!(Exists(stat) => stat))
        }

        /// Returns one page of a znode's children, read at a single zxid.
        #[doc(alias("getChildren", "get_children", "ls", "range"))]
        pub fn list(&self, list: List, consistency: Consistency) -> Completion<Page> {
            self.read_as(ReadOp::List(list), consistency, pick!(Listed(page) => page))
        }

        /// Reads all pages of a list from one snapshot, whatever is written meanwhile. With
        /// [`List::recursive`], that is a whole subtree. The list's limit is the size of a page,
        /// and [`List::scan_limit`] limits the whole scan.
        ///
        /// The scan of a missing znode is empty and does not fail, so it still has a zxid to watch
        /// from. A znode that the caller may not read, in the snapshot or now, has neither data nor
        /// stat, and its descendants are left out.
        ///
        /// ```no_run
        /// # fn example(client: quorate::Client) -> Result<(), quorate::Error> {
        /// use quorate::{Consistency, Path, tree::{Detail, Filter, List, Watch}};
        /// let root: Path = "/config".parse()?;
        /// let subtree = List::of(root.clone()).recursive().with_data();
        /// let mut scan = client.scan(subtree, Consistency::Linearizable).wait()?;
        /// let watch = Watch {
        ///     from: Some(scan.zxid()),
        ///     lineage: Some(scan.lineage()),
        ///     detail: Detail::After,
        ///     ..Watch::of(Filter::Subtree(root), 1024)
        /// };
        /// let later_changes = client.watch_with(watch).wait()?.without_view();
        /// for znode in scan.blocking() {
        ///     let znode = znode?;
        ///     println!("{} = {:?}", znode.name, znode.data);
        /// }
        /// # Ok(()) }
        /// ```
        #[doc(alias("range", "get_prefix", "walk"))]
        pub fn scan(
            &self,
            list: List,
            consistency: Consistency,
        ) -> Completion<$crate::client::Scan> {
            $crate::client::Scan::start(self.client(), self.caller(), list, consistency)
        }

        /// Returns a znode's ACL and stat. Password hashes are redacted unless the caller may
        /// change the ACL.
        pub fn get_acl(&self, path: &Path, consistency: Consistency) -> Completion<(Acl, Stat)> {
            let op = ReadOp::GetAcl(path.clone());
            self.read_as(op, consistency, pick!(Acl { acl, stat } => (acl, stat)))
        }

        /// Returns the quota that is set on this znode and its usage, or `None` if it has none.
        pub fn quota(
            &self,
            path: &Path,
            consistency: Consistency,
        ) -> Completion<Option<(Quota, Usage)>> {
            self.read_as(ReadOp::Quota(path.clone()), consistency, pick!(Quota(quota) => quota))
        }

        /// Returns one page of a lease's ephemeral znodes, omitting those that the caller may not
        /// read.
        ///
        /// Use [`SessionId::lease`](crate::tree::SessionId::lease) for a session's own znodes, and
        /// [`Owned::resume`] to get the next page.
        #[doc(alias = "getEphemerals")]
        pub fn owned(
            &self,
            lease: LeaseId,
            after: Option<&Path>,
            consistency: Consistency,
        ) -> Completion<Owned> {
            let op = ReadOp::Owned { lease, after: after.cloned() };
            self.read_as(op, consistency, pick!(Owned(owned) => owned))
        }

        /// Counts a znode's descendants, up to [`ReadOp::DESCENDANTS_MAX`]. Returns the count, and
        /// whether there are more descendants than were counted.
        #[doc(alias = "getAllChildrenNumber")]
        pub fn descendants(
            &self,
            path: &Path,
            consistency: Consistency,
        ) -> Completion<(u64, bool)> {
            let op = ReadOp::Descendants { path: path.clone(), max: ReadOp::DESCENDANTS_MAX };
            self.read_as(op, consistency, pick!(Descendants { nodes, more } => (nodes, more)))
        }

        /// Watches for changes from now on, or after the transaction `from`, without a gap. Waits
        /// for at most the request timeout until the member has applied `from` and set the watch.
        ///
        /// A watch from now on reports no change that the member applied before its restart, and
        /// its view has those changes. The last of them need a leader's confirmation, for which the
        /// call waits during the member's first ten election timeouts (5 s by default). After that,
        /// a member without a quorum sets the watch on the state that it is sure of, and ends it
        /// with `Compacted` if an earlier change to the watched znodes turns up.
        ///
        /// Events contain only paths; to get data, use [`watch_with`](Self::watch_with) and
        /// [`Detail`](crate::tree::Detail).
        ///
        /// In a member's process, [`Watcher::view`] has the initial tree. **That keeps up to a
        /// full copy of the tree in memory for each watch**, so call [`Watcher::without_view`] on
        /// one that lasts. A remote client has no view, and uses [`scan`](Self::scan).
        ///
        /// If `from` is no longer in the history, the call fails with
        /// [`SubmitError::Compacted`](crate::error::SubmitError::Compacted). A running watch that
        /// falls behind the history ends with
        /// [`WatchEnd::Compacted`](crate::tree::WatchEnd::Compacted). Both are transient: read the
        /// tree again, and watch from the zxid of that read.
        ///
        /// Only changes of readable znodes are reported: see [`Watch`](crate::tree::Watch).
        ///
        /// A single transaction, however large, never causes `Compacted` if you read its events
        /// within the request timeout.
        #[doc(alias("addWatch", "subscribe"))]
        pub fn watch(&self, filter: Filter, from: Option<Zxid>) -> Completion<Watcher> {
            self.watch_with(Watch { from, ..Watch::of(filter, WATCH_BUFFER) })
        }

        /// Like [`watch`](Self::watch), but with all options of a [`Watch`].
        ///
        /// The watch's caller is replaced by this handle. Its credit is the maximum number of
        /// buffered events, and is replenished as they are consumed. A transaction is delivered
        /// whole, even if it has more events than that. The watches of one member share one copy of
        /// the events of a large transaction.
        pub fn watch_with(&self, watch: Watch) -> Completion<Watcher> {
            let watch = Watch { caller: self.caller(), ..watch };
            self.request(identity, |promise| Call::Watch { watch, promise })
        }

        /// Returns the member's tree together with its state at every zxid that is still in its
        /// history. Fails on a remote client.
        ///
        /// ```no_run
        /// # fn example(client: quorate::client::Client, seen: quorate::Zxid)
        /// # -> Result<(), Box<dyn std::error::Error>> {
        /// let past = client.past().wait()?;
        /// println!("{:?}", past.at(seen)?.read(&"/config".parse()?));
        /// # Ok(())
        /// # }
        /// ```
        #[doc(alias("history", "revision"))]
        pub fn past(&self) -> Completion<Past> {
            let caller = self.caller();
            self.request(identity, |promise| Call::Local(LocalCall::past(caller, promise)))
        }

        /// Performs a read, and takes its typed result from the answer with `pick`. That function
        /// returns `None` for an outcome of another kind, which only a faulty member sends.
        pub(super) fn read_as<T: Send + 'static>(
            &self,
            op: ReadOp,
            consistency: Consistency,
            pick: fn(Answer) -> Option<T>,
        ) -> Completion<T> {
            let read = Read { caller: self.caller(), op, consistency };
            let decode =
                move |output| pick(found(output)?).ok_or_else(|| Error::unexpected_read_response());
            self.request(decode, |reply| Call::Read { read, reply })
        }
    };
}

/// Returns a function that takes one kind of [`ReadOutcome`](crate::core::request::ReadOutcome)
/// from an answer.
macro_rules! pick {
    ($variant:ident $fields:tt => $value:expr) => {
        |answer| match answer.outcome {
            $crate::core::request::ReadOutcome::$variant $fields => Some($value),
            _ => None,
        }
    };
}

pub(super) use {calls, pick};

/// The default capacity of a watch's buffer, in events.
pub(super) const WATCH_BUFFER: u32 = 1024;
