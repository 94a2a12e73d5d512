//! Listing, scanning and deleting many znodes.

use super::{Service, with_path};
use crate::{
    base::op::{ChildRange, List},
    client::{Completion, Deletion, Scan},
    core::request::Consistency,
};

/// # Lists and subtrees
impl Service {
    /// Returns the names of all children of `path`, in byte order and from one snapshot. A missing
    /// znode has none.
    ///
    /// # Errors
    ///
    /// Fails if `path` is invalid, and otherwise as [`scan`](Self::scan) does.
    #[doc(alias("getChildren", "ls"))]
    pub fn list(&self, path: impl AsRef<str>) -> Completion<Vec<String>> {
        self.list_at(path.as_ref())
    }

    /// The body of [`list`](Self::list). It is not generic, so that it is not compiled again in the
    /// application's crate.
    fn list_at(&self, path: &str) -> Completion<Vec<String>> {
        with_path(path, |path| {
            let scan = self.scan(List::of(path));
            self.client().run_inline(async move {
                let mut scan = scan.await?;
                let mut names = Vec::new();
                while let Some(child) = scan.next().await {
                    names.push(child?.name);
                }
                Ok(names)
            })
        })
    }

    /// Reads the znodes that `list` selects from one snapshot, as
    /// [`Client::scan`](crate::Client::scan) does. Like [`get`](Self::get), it is linearizable,
    /// runs after the earlier writes of this service, and waits for at most the request timeout.
    ///
    /// # Errors
    ///
    /// Fails if an ACL denies the read, or the timeout passes. The [`Scan`] has further errors.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// let subtree = quorate::tree::List::of("/config".parse()?).recursive().with_data();
    /// let mut scan = service.scan(subtree).await?;
    /// while let Some(znode) = scan.next().await {
    ///     println!("{:?}", znode?);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn scan(&self, list: List) -> Completion<Scan> {
        let client = self.client();
        let (read, decode) =
            Scan::first_page(client, client.caller(), list, Consistency::Linearizable, None);
        self.inner.read_after_writes(read, decode)
    }

    /// Deletes the znode at `path` and all its descendants, if it exists: atomically if they fit
    /// into one transaction, and otherwise in steps, as
    /// [`delete_in_steps`](Self::delete_in_steps) does. Dropping the result does not stop the
    /// deletion, which can thus outlast a job's term. In a job, use
    /// [`Term::delete_tree`](super::Term::delete_tree), whose steps are fenced.
    ///
    /// To clear the tree, you may delete `/quorate`, which appears once a job has run. That ends
    /// any drains, and removes `/quorate/sessions`, which has the reports of the running instances.
    /// They recreate both znodes within 6 s<!--=REPAIR_INTERVAL+1-->, with the root's ACL. To keep
    /// other ACLs, recreate both before then. The deletion fails, like a failed guard, while the
    /// members keep state there: during the planned stop of a voter, permanently after a rescue,
    /// and always with an anchor.
    ///
    /// # Errors
    ///
    /// Fails as [`put`](Self::put) does.
    #[doc(alias("deleteall", "rmr", "delete_recursive"))]
    pub fn delete_tree(&self, path: impl AsRef<str>) -> Completion<Deletion> {
        self.writer().delete_tree(path.as_ref())
    }

    /// Deletes a range of children of any size, as
    /// [`Client::delete_in_steps`](crate::Client::delete_in_steps) does. To fail
    /// instead of taking steps, pass [`Op::DeleteRange`](crate::tree::Op::DeleteRange) to
    /// [`txn`](Self::txn).
    ///
    /// The first step is ordered as [`put`](Self::put) is. Later calls can come between the steps,
    /// so wait for the result before you use the range again. In a job, use
    /// [`Term::delete_in_steps`](super::Term::delete_in_steps): a step of this call can still be
    /// applied after another instance has taken over. Dropping the result cancels the steps that
    /// have not been queued.
    ///
    /// # Errors
    ///
    /// Fails as [`put`](Self::put) does. The earlier steps stay applied.
    pub fn delete_in_steps(&self, range: ChildRange) -> Completion<Deletion> {
        self.writer().delete_in_steps(range)
    }
}
