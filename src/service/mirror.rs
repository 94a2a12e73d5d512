//! A copy of a subtree that reports its changes (docs/design/service.md, "Mirrors").
//!
//! The creation or deletion of a child changes the stat of its parent, but is no event of the
//! parent. A mirror could follow those fields only by reporting the parent as changed each time. It
//! leaves them out instead.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    fmt,
    future::{Future, poll_fn},
    mem,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;

use super::{Followed, Service, followed::reader::Reader, hidden::is_denied, with_path};
use crate::{
    base::{
        collections::SlabMap,
        id::{LeaseId, Zxid},
        op::{Content, Lifetime},
        path::Path,
    },
    client::{Completion, Error, state::followed::Scope, streams::impl_stream},
    core::namespace::{Difference, DifferenceKind},
    sys::task::Subscription,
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
/// Await [`changed`](Self::changed), poll with [`next_timeout`](Self::next_timeout), use the mirror
/// as a `Stream`, or iterate over [`blocking`](Self::blocking). Each yields a *batch*, with one
/// [`Difference`] for each znode that was created, changed or deleted, in the order of the paths.
///
/// - The first batch has the whole subtree, including its root. Only that batch can be empty.
/// - [`znodes`](Self::znodes) is the result of all batches so far, and changes only with a batch.
///   It is the subtree at one [`zxid`](Self::zxid), so it never has a part of a transaction.
/// - A slow reader gets merged changes. The memory for them is bounded by the size of the subtree.
/// - After a compacted history, a new connection, a replaced store, or a restore or recovery of the
///   cluster, the next batch has the difference. The batches wait meanwhile, and
///   [`error`](Self::error) says why. A remote client never moves to [an unrelated
///   cluster](crate::manual::data_model#remote-clients).
/// - A batch reflects every write that was acknowledged through the same member or remote client
///   before the call. Once that member or client has been granted a lock or a leadership, it also
///   has the writes of the previous holder. To act on those, call
///   [`next_timeout`](Self::next_timeout) with a zero timeout until it returns a batch or `None`.
///   The copy is then complete, unless `error` says why not.
///
/// The work for a change does not depend on the size of the subtree, and there is none at rest.
/// Mirrors of the same path and identities share one watch, and each has its own copy.
///
/// # ACLs
///
/// A znode that becomes unreadable is not reported as deleted: `changed` returns [`Error::Hidden`]
/// once, within about 5 s, and the znode keeps its last value. The batches go on, and report it
/// when it is readable again or deleted.
///
/// A znode that this mirror could never read is missing from it, also if it has taken the path of
/// a deleted one. [`Service::get`] tells such a znode from an absent one, because it is denied.
///
/// If the root of the subtree is unreadable, `changed` returns the denial once, and the batches
/// wait for the permission.
pub struct Mirror {
    /// Owns the watch. Its own copy stays empty, because the mirror takes all changes.
    followed: Followed<()>,
    reader: Reader,
    znodes: BTreeMap<Path, MirroredZnode>,
    zxid: Zxid,
    /// The changes that were taken from the follower, and are in no batch yet.
    unreported: Unreported,
    has_had_batch: bool,
    /// The lasting reason for a lack of batches, which a call has already returned.
    reported_obstacle: Option<Error>,
    /// Whether the iterator or stream has returned the error that is its last item.
    has_ended: bool,
    subscription: Subscription,
}

/// A znode in a [`Mirror`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct MirroredZnode {
    /// The data of the znode.
    pub data: Bytes,
    /// The metadata of the znode.
    pub stat: MirroredStat,
}

/// The fields of a [`Stat`](crate::tree::Stat) that describe the znode itself.
///
/// Those that describe its children are left out, because a new child is no change of its parent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct MirroredStat {
    /// The zxid of the transaction that created the znode. This is its fencing token.
    pub czxid: Zxid,
    /// The zxid of the transaction that last changed the data.
    pub mzxid: Zxid,
    /// The creation time on the leader's wall clock, in milliseconds since the Unix epoch.
    pub ctime_ms: u64,
    /// The time of the last change to the data, in milliseconds since the Unix epoch.
    pub mtime_ms: u64,
    /// The number of changes to the data.
    pub version: u64,
    /// The number of changes to the ACL.
    pub aversion: u64,
    /// The lease that owns an ephemeral znode.
    pub owner: Option<LeaseId>,
    /// The condition under which the cluster deletes the znode.
    pub lifetime: Lifetime,
    /// The length of the data, in bytes.
    pub data_length: u64,
    /// Whether the data is null, which only ZooKeeper's clients distinguish from empty.
    pub null: bool,
}

/// The difference between a mirror's copy and the newest state that it has read.
#[derive(Default)]
struct Unreported {
    /// The newest znode at each path that may differ.
    znodes: SlabMap<Path, Option<MirroredZnode>>,
    zxid: Zxid,
    /// The follower's version, or 0 before the first read.
    version: u64,
}

type Batch = Vec<Difference<MirroredZnode>>;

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
    /// for batch in service.mirror("/topics").wait()?.blocking() {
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
                    reader: Reader::default(),
                    unreported: Unreported::default(),
                    has_had_batch: false,
                    reported_obstacle: None,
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
    /// Fails once if [an ACL hides](#acls) znodes of the copy or its root, or if the subtree
    /// [changes too fast](Error::ChangesTooFast) to be loaded again; the next call waits again.
    /// Fails with [`Error::Closed`] once the member or the remote client has stopped.
    pub fn changed(&mut self) -> impl Future<Output = Result<Batch, Error>> + '_ {
        poll_fn(|cx| self.poll_batch(cx))
    }

    /// Blocks for at most `timeout` until the next batch. Returns `None` on timeout, and after
    /// [`Error::Closed`]. With a zero timeout it never blocks, so a loop that turns a host can poll
    /// with it.
    ///
    /// # Panics
    ///
    /// Panics in a simulation (`sim`) if it would block. Use a zero timeout there.
    pub fn next_timeout(&mut self, timeout: Duration) -> Option<Result<Batch, Error>> {
        self.next_within(Some(timeout))
    }

    /// Returns the copy as of the last batch. **It is empty before the first batch.**
    pub fn znodes(&self) -> &BTreeMap<Path, MirroredZnode> {
        &self.znodes
    }

    /// Returns a zxid at which the subtree was as in [`znodes`](Self::znodes), or 0 before the
    /// first batch.
    pub fn zxid(&self) -> Zxid {
        self.zxid
    }

    /// Returns the reason why no batches arrive, as [`Followed::error`] does, or [`Error::Hidden`]
    /// while the copy keeps znodes that an ACL hides.
    pub fn error(&self) -> Option<Error> {
        self.followed.host_error().or_else(|| self.reader.error(&self.followed.parts().0.path))
    }

    pub(super) fn poll_batch(&mut self, cx: &mut Context<'_>) -> Poll<Result<Batch, Error>> {
        let cell = Arc::clone(self.followed.parts().0);
        // Subscribe before looking, or a change in between would be missed.
        self.subscription.set_waker(cx.waker());
        self.subscription.add(&cell.changed);
        // The end is read before the version, so that a last change in between is still reported.
        let ended = self.followed.ended();
        let is_too_fast = |lag: &Error| matches!(lag, Error::ChangesTooFast { .. });
        let obstacle = cell.denial().filter(is_denied).or_else(|| cell.lag().filter(is_too_fast));
        let reported = mem::replace(&mut self.reported_obstacle, obstacle.clone());
        if let Some(error) = obstacle.filter(|error| Some(error) != reported.as_ref()) {
            return Poll::Ready(Err(error));
        }

        while cell.lag().is_none() {
            let has_news = cell.version() > self.unreported.version;
            if has_news {
                let paths = self.read();
                if !paths.is_empty() {
                    return Poll::Ready(Err(Error::Hidden { paths }));
                }
            }
            if !self.reader.is_checking() {
                let batch = self.take_batch();
                if !mem::replace(&mut self.has_had_batch, true) || !batch.is_empty() {
                    return Poll::Ready(Ok(batch));
                }
            }
            // Only a look at the current version asks for the notification of the next.
            if !has_news {
                break;
            }
        }
        ended.map_or(Poll::Pending, |error| Poll::Ready(Err(error)))
    }

    #[cfg(feature = "serde")]
    pub(super) fn client(&self) -> &crate::client::Client {
        self.followed.parts().1
    }

    /// Polls for the next item of the stream, which ends with the member or the remote client.
    fn poll_item(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Batch, Error>>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        let next = std::task::ready!(self.poll_batch(cx));
        self.has_ended = matches!(next, Err(Error::Closed { .. } | Error::Forked));
        Poll::Ready(Some(next))
    }

    fn next_within(&mut self, timeout: Option<Duration>) -> Option<Result<Batch, Error>> {
        let client = self.followed.parts().1.clone();
        client.block_on_timeout(timeout, poll_fn(|cx| self.poll_item(cx)))?
    }

    /// Adds the follower's changes to the unreported ones, and returns the newly hidden znodes.
    fn read(&mut self) -> Vec<Path> {
        let update = self.reader.read(self.followed.parts(), &self.znodes, MirroredZnode::of);
        let newest = &mut self.unreported.znodes;
        if let Some(snapshot) = update.snapshot {
            *newest = snapshot.into_iter().map(|(path, znode)| (path, Some(znode))).collect();
            for path in self.znodes.keys() {
                newest.entry(path.clone()).or_insert(None);
            }
        }
        newest.extend(update.changes);
        self.unreported.zxid = update.zxid;
        self.unreported.version = update.version;
        update.newly_hidden
    }

    /// Applies the unreported changes to the copy, and returns the differences.
    fn take_batch(&mut self) -> Batch {
        self.zxid = self.unreported.zxid;
        let newest = mem::take(&mut self.unreported.znodes).into_iter();
        newest.filter_map(|(path, after)| self.replace(path, after)).collect()
    }

    /// Sets the znode at `path`, and returns the difference if there is one.
    fn replace(
        &mut self,
        path: Path,
        after: Option<MirroredZnode>,
    ) -> Option<Difference<MirroredZnode>> {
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

impl_stream!(Mirror, Result<Batch, Error>, poll_item);

impl Mirror {
    /// Blocks until the next batch. Returns `None` after [`Error::Closed`].
    fn next_blocking(&mut self) -> Option<Result<Batch, Error>> {
        self.next_within(None)
    }
}

impl fmt::Debug for Mirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Mirror({} at {})", self.followed.parts().0.path, self.zxid)
    }
}

impl MirroredZnode {
    pub(crate) fn of(Content { data, stat }: Content) -> Self {
        let stat = MirroredStat {
            czxid: stat.czxid,
            mzxid: stat.mzxid,
            ctime_ms: stat.ctime_ms,
            mtime_ms: stat.mtime_ms,
            version: stat.version,
            aversion: stat.aversion,
            owner: stat.owner,
            lifetime: stat.lifetime,
            data_length: stat.data_length,
            null: stat.null,
        };
        Self { data, stat }
    }
}

fn kind_of_change(before: &MirroredZnode, after: &MirroredZnode) -> DifferenceKind {
    if before.stat.czxid != after.stat.czxid {
        return DifferenceKind::Recreated;
    }
    // A restored cluster can reach the same version with other data, so the versions cannot tell.
    let data = before.stat.mzxid != after.stat.mzxid || before.data != after.data;
    DifferenceKind::Changed { data, acl: !data || before.stat.aversion != after.stat.aversion }
}
