//! Listing, scanning and deleting many znodes.

use std::sync::Arc;

use super::{Service, with_path, writes::Origin};
use crate::{
    client::{Completion, Deletion, Scan, Written},
    op::{ChildRange, List, Txn},
    request::Consistency,
};

impl Service {
    /// Returns the names of all children of `path`, in byte order and from one snapshot. A missing
    /// znode has none.
    ///
    /// # Errors
    ///
    /// Fails if `path` is invalid, and otherwise as [`scan`](Self::scan) does.
    #[doc(alias("getChildren", "ls"))]
    pub fn list(&self, path: impl AsRef<str>) -> Completion<Vec<String>> {
        with_path(path, |path| {
            let scan = self.scan(List::of(path));
            self.client().run_cancellable(async move {
                let mut scan = scan.await?;
                let mut names = Vec::new();
                while let Some(child) = scan.next_async().await {
                    names.push(child?.name);
                }
                Ok(names)
            })
        })
    }

    /// Reads the znodes that `list` selects from one snapshot, as
    /// [`Client::scan`](crate::Client::scan) does. Is ordered and waits as [`get`](Self::get) does.
    ///
    /// # Errors
    ///
    /// Fails if an ACL denies the read, or the timeout passes. The [`Scan`] has further errors.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// let subtree = quorate::List::of("/config".parse()?).recursive().with_data();
    /// let mut scan = service.scan(subtree).await?;
    /// while let Some(znode) = scan.next_async().await {
    ///     println!("{:?}", znode?);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn scan(&self, list: List) -> Completion<Scan> {
        let read = self.inner.after_flush(|client| client.scan(list, Consistency::Linearizable));
        self.client().run_read(read)
    }

    /// Deletes the znode at `path` and all its descendants, if it exists: atomically if they fit
    /// into one transaction, and otherwise in steps, as
    /// [`delete_range_in_steps`](Self::delete_range_in_steps) does.
    ///
    /// # Errors
    ///
    /// Fails as [`put`](Self::put) does. Steps require the rules of release 0.4.
    #[doc(alias("deleteall", "rmr", "delete_recursive"))]
    pub fn delete_tree(&self, path: impl AsRef<str>) -> Completion<Deletion> {
        with_path(path, |path| self.client().run(Deletion::of_tree(path, self.submitter())))
    }

    /// Deletes a range of children of any size, as
    /// [`Client::delete_range_in_steps`](crate::Client::delete_range_in_steps) does. To fail
    /// instead of taking steps, pass [`Op::DeleteRange`](crate::Op::DeleteRange) to
    /// [`txn`](Self::txn).
    ///
    /// The first step is ordered as [`put`](Self::put) is. Later calls can come between the steps,
    /// so wait for the result before you use the range again.
    ///
    /// # Errors
    ///
    /// Fails as [`put`](Self::put) does. The earlier steps stay applied.
    pub fn delete_range_in_steps(&self, range: ChildRange) -> Completion<Deletion> {
        self.client().run(Deletion::of_range(range, self.submitter()))
    }

    fn submitter(&self) -> impl Fn(Txn) -> Completion<Written> + Send + Sync + use<> {
        let inner = Arc::clone(&self.inner);
        move |txn| inner.txn(Origin::Service, txn)
    }
}
