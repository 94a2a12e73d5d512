//! A copy of a subtree that reports its changes (docs/design/service.md, "Mirrors").

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fmt,
    future::{Future, poll_fn},
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use super::{Followed, Service, with_path};
use crate::{
    client::{Completion, Error, state::followed::Scope, streams::impl_stream},
    id::Zxid,
    namespace::{Difference, DifferenceKind},
    op::{Content, Stat},
    path::Path,
    request::SubmitError,
    task::Subscription,
};

/// A local copy of a subtree, which yields the znodes that have changed since the last call.
///
/// ```no_run
/// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
/// let mut topics = service.mirror("/topics").await?;
/// loop {
///     for change in topics.changed().await? {
///         println!("{}: {:?}", change.path, change.kind);
///     }
///     println!("there are {} znodes", topics.znodes().len());
/// }
/// # }
/// ```
///
/// Await [`changed`](Self::changed), poll with [`next_timeout`](Self::next_timeout), or use the
/// mirror as a `Stream` or a blocking iterator. Each yields a *batch*, with one [`Difference`] for
/// each znode that was created, changed or deleted, in the order of the paths.
///
/// - The first batch has the whole subtree, including its root. Only that batch can be empty.
/// - [`znodes`](Self::znodes) is the result of all batches so far, and changes only with a batch.
///   It is the subtree at one [`zxid`](Self::zxid), so it never has a part of a transaction.
/// - A slow reader gets merged changes. The memory for them is bounded by the size of the subtree.
/// - After a compacted history, a new connection, a replaced store, or a restore or recovery of the
///   cluster, the next batch has the difference. No error interrupts the batches until the member
///   or client stops. A remote client never moves to [an unrelated
///   cluster](crate::manual::clients#staying-in-one-cluster), and [`error`](Self::error) says so.
/// - A batch reflects every write that was acknowledged through the same member or remote client
///   before the call, except during the waits that an ACL causes.
///
/// The work for a change does not depend on the size of the subtree, and there is none at rest.
/// Mirrors of the same path and identities share one watch, and each has its own copy.
///
/// # Stats
///
/// A stat has all that a guard on the znode itself needs, such as `version`, `czxid` and `mzxid`.
/// **It does not describe the znode's children**: `children` and `cversion` are 0, and `pzxid` is
/// `czxid`. A new child thus does not count as a change of its parent.
///
/// # ACLs
///
/// A znode that the service may not read counts as absent. When one becomes unreadable, the copy is
/// loaded again, which starts within 5 s. The batches wait for that load, and then report the znode
/// as deleted. While the root of the subtree is unreadable, the copy can be incomplete or outdated,
/// and [`error`](Self::error) says so. A remote client whose member runs a release before 0.9 may
/// instead keep an unreadable znode's last value.
pub struct Mirror {
    /// Owns the watch. Its own copy stays empty, because the mirror takes all changes.
    followed: Followed<()>,
    znodes: BTreeMap<Path, Content>,
    zxid: Zxid,
    /// The follower's version that `znodes` has, or 0 before the first batch.
    version: u64,
    /// Whether the iterator or stream has returned an error, which is its last item.
    has_ended: bool,
    subscription: Subscription,
}

/// # Mirroring a subtree
impl Service {
    /// Keeps a copy of the znode at `path` and of all its descendants, and reports their changes.
    /// The znode need not exist. Waits as [`follow`](Self::follow) does.
    ///
    /// # Errors
    ///
    /// Fails as [`follow`](Self::follow) does.
    ///
    /// ```no_run
    /// # fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// for batch in service.mirror("/topics").wait()? {
    ///     println!("{} znodes have changed", batch?.len());
    /// }
    /// # Ok(()) }
    /// ```
    #[doc(alias("watch", "CuratorCache", "TreeCache", "reflector", "informer"))]
    pub fn mirror(&self, path: impl AsRef<str>) -> Completion<Mirror> {
        with_path(path, |path| {
            let loaded = Followed::checked(self.client(), path, Scope::Mirror, |_| ());
            self.client().run_cancellable(async move {
                Ok(Mirror {
                    followed: loaded.await?,
                    znodes: BTreeMap::new(),
                    zxid: Zxid::ZERO,
                    version: 0,
                    has_ended: false,
                    subscription: Subscription::default(),
                })
            })
        })
    }
}

impl Mirror {
    /// Waits, without a timeout, for the next batch.
    ///
    /// This is cancel safe: the copy changes only in the poll that returns the batch.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Closed`] once the member or the remote client has stopped.
    pub fn changed(&mut self) -> impl Future<Output = Result<Vec<Difference>, Error>> + '_ {
        poll_fn(|cx| self.poll_batch(cx))
    }

    /// Blocks for at most `timeout` until the next batch. Returns `None` on timeout, and after an
    /// error has been returned. With a zero timeout it never blocks, so a loop that turns a host
    /// can poll with it.
    ///
    /// # Panics
    ///
    /// Panics in a simulation (`sim`) if it would block. Use a zero timeout there.
    pub fn next_timeout(&mut self, timeout: Duration) -> Option<Result<Vec<Difference>, Error>> {
        self.next_within(Some(timeout))
    }

    /// Returns the copy as of the last batch. **It is empty before the first batch.**
    pub fn znodes(&self) -> &BTreeMap<Path, Content> {
        &self.znodes
    }

    /// Returns a zxid at which the subtree was as in [`znodes`](Self::znodes), or 0 before the
    /// first batch.
    pub fn zxid(&self) -> Zxid {
        self.zxid
    }

    /// Returns the reason why no batches arrive: an error of [`Followed::error`], or
    /// [`SubmitError::Unreachable`] while a remote client finds no member of its cluster.
    pub fn error(&self) -> Option<Error> {
        self.followed.error().or_else(|| {
            let tried = self.followed.parts().1.shared().failed_addresses.lock().clone()?;
            Some(SubmitError::Unreachable { tried }.into())
        })
    }

    fn poll_batch(&mut self, cx: &mut Context<'_>) -> Poll<Result<Vec<Difference>, Error>> {
        let cell = Arc::clone(self.followed.parts().0);
        // Subscribe before looking, or a change in between would be missed.
        self.subscription.set_waker(cx.waker());
        self.subscription.add(&cell.changed);
        // The end is read before the version, so that a last change in between is still reported.
        let ended = cell.ended();
        while cell.version() > self.version {
            let is_first = self.version == 0;
            let batch = self.take_batch();
            if is_first || !batch.is_empty() {
                return Poll::Ready(Ok(batch));
            }
        }
        ended.map_or(Poll::Pending, |error| Poll::Ready(Err(error)))
    }

    /// Polls for the next item of the stream, which ends after its first error.
    fn poll_item(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Vec<Difference>, Error>>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        let next = std::task::ready!(self.poll_batch(cx));
        self.has_ended = next.is_err();
        Poll::Ready(Some(next))
    }

    fn next_within(&mut self, timeout: Option<Duration>) -> Option<Result<Vec<Difference>, Error>> {
        let client = self.followed.parts().1.clone();
        client.block_on_timeout(timeout, poll_fn(|cx| self.poll_item(cx)))?
    }

    /// Brings the copy up to date, and returns the differences.
    fn take_batch(&mut self) -> Vec<Difference> {
        let cell = self.followed.parts().0;
        let (update, version) = cell.take();
        let mut newest: BTreeMap<Path, Option<Content>> = BTreeMap::new();
        if let Some(snapshot) = update.snapshot {
            newest = cell.read(snapshot, Some);
            for path in self.znodes.keys() {
                newest.entry(path.clone()).or_insert(None);
            }
        }
        for (path, content) in update.changes {
            newest.insert(path, content.map(Arc::unwrap_or_clone));
        }

        self.version = version;
        self.zxid = update.zxid;
        let newest = newest.into_iter();
        newest.filter_map(|(path, after)| self.replace(path, after.map(without_children))).collect()
    }

    /// Sets the content at `path`, and returns the difference if there is one.
    fn replace(&mut self, path: Path, after: Option<Content>) -> Option<Difference> {
        let (kind, before) = match (self.znodes.entry(path.clone()), &after) {
            (Entry::Vacant(_), None) => return None,
            (Entry::Vacant(entry), Some(after)) => {
                entry.insert(after.clone());
                (DifferenceKind::Created, None)
            }
            (Entry::Occupied(entry), None) => (DifferenceKind::Deleted, Some(entry.remove())),
            (Entry::Occupied(entry), Some(after)) if entry.get() == after => return None,
            (Entry::Occupied(mut entry), Some(after)) => {
                let before = entry.insert(after.clone());
                (kind_of_change(&before, after), Some(before))
            }
        };
        Some(Difference { path, kind, before, after })
    }
}

impl_stream!(Mirror, Result<Vec<Difference>, Error>, poll_item);

impl Iterator for Mirror {
    type Item = Result<Vec<Difference>, Error>;

    /// Blocks until the next batch. Returns `None` after an error has been returned.
    fn next(&mut self) -> Option<Self::Item> {
        self.next_within(None)
    }
}

impl fmt::Debug for Mirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Mirror({} at {})", self.followed.parts().0.path, self.zxid)
    }
}

/// Resets the fields that change without an event of the znode.
fn without_children(Content { data, stat }: Content) -> Content {
    Content { data, stat: Stat { children: 0, cversion: 0, pzxid: stat.czxid, ..stat } }
}

fn kind_of_change(before: &Content, after: &Content) -> DifferenceKind {
    if before.stat.czxid != after.stat.czxid {
        return DifferenceKind::Recreated;
    }
    // A restored cluster can reach the same version with other data, so the versions cannot tell.
    let data = before.stat.mzxid != after.stat.mzxid || before.data != after.data;
    DifferenceKind::Changed { data, acl: !data || before.stat.aversion != after.stat.aversion }
}
