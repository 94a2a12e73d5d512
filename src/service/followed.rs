//! Local copies of a value, a subtree or a list of registrations that stay up to date
//! (docs/design/service.md, "Followers").
//!
//! This file has the reader's side. The host keeps the watch (`dispatch/follows.rs`), and leaves
//! snapshots and changes in a [`FollowedCell`]. A handle applies them to its own copy when it is
//! read.

pub(super) mod reader;

use std::{
    collections::BTreeMap,
    fmt,
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use self::reader::Reader;
use super::{
    Registration, Service,
    hidden::CheckedZnode,
    registration::Place,
    snapshots::{Snapshots, Znodes},
    with_path,
};
use crate::{
    base::path::Path,
    client::{
        Client, Completion, Error,
        call::Call,
        state::followed::{FollowedCell, Freshness, Scope},
        streams::impl_stream,
    },
    sys::task::Subscription,
};

/// A local copy of a value, a subtree or a list of registrations that stays up to date.
///
/// [`latest`](Self::latest) returns it without a request. Unless [`error`](Self::error) says
/// otherwise, it reflects every write that was acknowledged through the same member or remote
/// client; other writes arrive shortly after they commit. During a partition or a reload, the last
/// known value stays.
///
/// [`changed`](Self::changed), [`next_timeout`](Self::next_timeout), the `Stream` and
/// [`blocking`](Self::blocking) wait for a value that this handle has not seen, starting with the
/// initial one. A slow reader skips to the newest value, and a reported value may equal the
/// previous one. Each clone keeps track of what it has seen. While the copy is
/// [behind](Error::Behind), these calls wait.
///
/// Handles that follow the same path with the same identities share one watch, so a write does not
/// take longer with their number. A handle updates its copy only when it is read.
///
/// ```no_run
/// # fn example(service: quorate::service::Service) -> Result<(), quorate::client::Error> {
/// # fn apply(_: Option<bytes::Bytes>) {}
/// for color in service.follow("/config/color").wait()?.blocking() {
///     apply(color?);
/// }
/// # Ok(())
/// # }
/// ```
///
/// Znodes that the service could never read appear as absent. One that has become unreadable keeps
/// its last value until it is readable again, or until about 5 s after its deletion.
/// [`error`](Self::error) says so meanwhile, as it does while the followed path is unreadable.
///
/// A follower causes no work while the tree does not change, unless it keeps unreadable znodes.
pub struct Followed<T> {
    source: Arc<Source>,
    /// Computes the value from the followed znodes.
    select: fn(&Znodes) -> T,
    /// The newest version that this handle has marked as seen.
    seen: AtomicU64,
    /// Whether the iterator or stream has returned an error, which is its last item.
    has_ended: bool,
    /// The task that polls this handle as a stream.
    subscription: Subscription,
}

/// The state that the clones of a handle share.
struct Source {
    /// The changes that the host has recorded, and that are not applied to `copy` yet.
    cell: Arc<FollowedCell>,
    client: Client,
    copy: Mutex<LocalCopy>,
}

/// The znodes as of the last read.
#[derive(Default)]
struct LocalCopy {
    znodes: Snapshots,
    reader: Reader,
}

/// # Following values
impl Service {
    /// Follows the value at `path`, which is `None` while there is no znode.
    ///
    /// The first value reflects every write that was acknowledged before this call. A member that
    /// has not yet caught up with its cluster waits for that without a timeout. One that has caught
    /// up and then lost the quorum starts from its local tree. A remote client waits for at most
    /// the request timeout for each response. Dropping the result cancels the call.
    ///
    /// # Errors
    ///
    /// Fails if `path` is invalid, the member has stopped or has too many watches, or a remote
    /// client times out or [cannot keep up](Error::ChangesTooFast).
    ///
    /// ```no_run
    /// # fn example(service: quorate::service::Service) -> Result<(), quorate::client::Error> {
    /// let color = service.follow("/config/color").wait()?;
    /// println!("{:?}", color.latest());
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "watch", alias = "NodeCache")]
    pub fn follow(&self, path: impl AsRef<str>) -> Completion<Followed<Option<Bytes>>> {
        with_path(path, |path| Followed::checked_value(self.client(), path))
    }

    /// Follows the znode at `path` and all its descendants, as a map from path to data. Waits as
    /// [`follow`](Self::follow) does. To learn which znodes have changed, use
    /// [`mirror`](Self::mirror).
    ///
    /// # Errors
    ///
    /// Fails as [`follow`](Self::follow) does.
    ///
    /// ```no_run
    /// # fn example(service: quorate::service::Service) -> Result<(), quorate::client::Error> {
    /// let config = service.follow_tree("/config").wait()?;
    /// println!("{:?}", config.latest().get("/config/color"));
    /// # Ok(())
    /// # }
    /// ```
    pub fn follow_tree(
        &self,
        path: impl AsRef<str>,
    ) -> Completion<Followed<Arc<BTreeMap<Path, Bytes>>>> {
        with_path(path, |path| Followed::checked(self.client(), path, Scope::Subtree, Arc::clone))
    }
}

/// # Service discovery
impl Service {
    /// Creates an ephemeral znode with `data` below `parent`, which [`living`](Self::living) lists.
    /// It is created again after a lost session, and deleted when the [`Registration`] is dropped.
    ///
    /// Waits for a quorum without a timeout. Dropping the completion cancels the registration.
    ///
    /// # Errors
    ///
    /// Fails if `parent` is invalid, an ACL, quota or limit refuses the znode, the service is
    /// closed or the member has stopped.
    ///
    /// ```no_run
    /// # fn example(service: quorate::service::Service) -> Result<(), quorate::client::Error> {
    /// let here = service.register("/workers", "10.0.0.1:8080").wait()?;
    /// here.update("10.0.0.1:8081").wait()?;
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "ephemeral", alias = "PersistentNode", alias = "registerService")]
    pub fn register(
        &self,
        parent: impl AsRef<str>,
        data: impl Into<Bytes>,
    ) -> Completion<Registration> {
        with_path(parent, |parent| {
            Registration::create(&self.inner, Place::Below(parent), data.into())
        })
    }

    /// Like [`register`](Self::register), but the znode has exactly this `path`, such as
    /// `/nodes/n1`, which only one instance can have at a time.
    ///
    /// If the znode is lost and someone else takes the path, the registration is `Suspended`, and
    /// returns within 30 s after the path is free again. It never changes the other's znode. To
    /// write only while this instance has the name, use
    /// [`Transaction::require`](super::Transaction::require).
    ///
    /// # Errors
    ///
    /// Fails with [`Error::NameTaken`] if there is a znode at `path`, or if this service has
    /// another registration there. After a crash, the znode of the earlier process stays until its
    /// session expires, so a restarted one should retry for a TTL. Also fails as `register` does.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// let here = service.register_as("/nodes/n1", "10.0.0.1:8080").await?;
    /// # Ok(()) }
    /// ```
    #[doc(alias = "register_named")]
    pub fn register_as(
        &self,
        path: impl AsRef<str>,
        data: impl Into<Bytes>,
    ) -> Completion<Registration> {
        with_path(path, |path| Registration::create(&self.inner, Place::At(path), data.into()))
    }

    /// Follows the data of the [registrations](Self::register) below `parent`, oldest session
    /// first. Waits as [`follow`](Self::follow) does.
    ///
    /// # Errors
    ///
    /// Fails as [`follow`](Self::follow) does.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::service::Service)
    /// # -> Result<(), quorate::client::Error> {
    /// let workers = service.living("/workers").await?;
    /// loop {
    ///     println!("{:?}", workers.changed().await?);
    /// }
    /// # }
    /// ```
    #[doc(alias = "discovery", alias = "PathChildrenCache", alias = "ServiceCache")]
    pub fn living(&self, parent: impl AsRef<str>) -> Completion<Followed<Vec<Bytes>>> {
        // The name of a registration starts with the id of its session, so the order of the paths
        // is that of the sessions' age.
        let scope = Scope::EphemeralChildren;
        with_path(parent, |parent| {
            Followed::checked(self.client(), parent, scope, |znodes| {
                znodes.values().cloned().collect()
            })
        })
    }
}

impl Followed<Option<Bytes>> {
    /// Starts to follow a value for a recipe, which itself decides what a denial means.
    /// The follower's first change is the initial load.
    pub(super) fn value(client: &Client, path: Path) -> Self {
        Self::start(client, path, Scope::Value, only_value)
    }

    /// Like [`checked`](Self::checked), for a value.
    pub(super) fn checked_value(client: &Client, path: Path) -> Completion<Self> {
        Self::checked(client, path, Scope::Value, only_value)
    }
}

#[cfg(feature = "tcp")]
impl Followed<Znodes> {
    /// Starts to follow a subtree of the member's own tree, whether or not that has caught up. This
    /// works without a leader, so a member can use it to manage its own cluster.
    pub(crate) fn local_tree(client: &Client, path: Path) -> Self {
        Self::new(client, new_cell(client, path, Scope::Subtree, Freshness::Local), Arc::clone)
    }
}

impl<T: 'static> Followed<T> {
    /// Follows the znodes in `scope`, and completes with the first value.
    pub(super) fn load(
        client: &Client,
        path: Path,
        scope: Scope,
        select: fn(&Znodes) -> T,
    ) -> Completion<Self> {
        Self::start(client, path, scope, select).loaded()
    }

    /// Like [`load`](Self::load), for the application. The host checks such a follower's access to
    /// its path, and warns of a denial (docs/design/service.md, "Hidden changes").
    pub(super) fn checked(
        client: &Client,
        path: Path,
        scope: Scope,
        select: fn(&Znodes) -> T,
    ) -> Completion<Self> {
        let cell = new_cell(client, path, scope, Freshness::CaughtUp).of_application();
        Self::new(client, cell, select).loaded()
    }

    /// Starts to follow the znodes in `scope`. The follower's first change is the initial load, for
    /// which `Freshness::CaughtUp` makes the member catch up with its cluster first.
    pub(super) fn start(
        client: &Client,
        path: Path,
        scope: Scope,
        select: fn(&Znodes) -> T,
    ) -> Self {
        Self::new(client, new_cell(client, path, scope, Freshness::CaughtUp), select)
    }
}

impl<T> Followed<T> {
    fn new(client: &Client, cell: FollowedCell, select: fn(&Znodes) -> T) -> Self {
        let cell = Arc::new(cell);
        // `followed` has the cells that still need a watch. The host takes them out in its next
        // turn, and sets their watches.
        client.shared().followed.lock().insert(cell.id, Arc::clone(&cell));
        client.signal().request_turn();

        let source = Source { cell, client: client.clone(), copy: Mutex::default() };
        let subscription = Subscription::default();
        Self {
            source: Arc::new(source),
            select,
            seen: AtomicU64::new(0),
            has_ended: false,
            subscription,
        }
    }

    /// Returns the newest value without waiting, and without marking it as seen.
    #[doc(alias = "borrow", alias = "peek", alias = "current")]
    pub fn latest(&self) -> T {
        self.read().0
    }

    /// Returns the reason why [`latest`](Self::latest) may be empty or outdated:
    ///
    /// - An ACL denies reading the followed path, as after a wrong password, or has
    ///   [hidden](Error::Hidden) znodes of the copy.
    /// - The member has had no leader for some seconds, or the remote client finds no member.
    /// - The copy [is being loaded again](Error::Behind), or [cannot be](Error::ChangesTooFast).
    /// - The member has no room for its watch, or has stopped.
    ///
    /// After `None`, `latest` has the writes that were acknowledged through the same member or
    /// remote client before this call. Once that has been granted a lock or a leadership, `latest`
    /// also has the writes of the previous holder.
    ///
    /// A denial that exists at the start is reported from the first value on, and a later one as
    /// promptly as a change of the data. It does not complete [`changed`](Self::changed).
    /// Znodes below a readable path that were never readable are no error.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// let workers = service.living("/workers").await?;
    /// if let Some(error) = workers.error() {
    ///     eprintln!("the list of workers is not up to date: {error}");
    /// }
    /// # Ok(()) }
    /// ```
    pub fn error(&self) -> Option<Error> {
        self.host_error().or_else(|| self.apply_changes().0.reader.error(&self.source.cell.path))
    }

    /// Returns the newest value without waiting, and marks it as seen.
    ///
    /// A later call to [`changed`](Self::changed) on this handle does not report that value. Use
    /// [`latest`](Self::latest) if another task waits for changes on the same handle.
    #[doc(alias = "borrow_and_update")]
    pub fn get(&self) -> T {
        let (value, version) = self.read();
        self.seen.fetch_max(version, Ordering::AcqRel);
        value
    }

    /// Waits, without a timeout, for a value that was not marked as seen at the time of this call.
    /// Returns the newest value, and marks it as seen.
    ///
    /// A change completes all pending calls. This is cancel safe.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Closed`] once the member has stopped.
    pub fn changed(&self) -> impl Future<Output = Result<T, Error>> + '_ {
        let seen = self.seen.load(Ordering::Acquire);
        self.source.cell.changed.wait_for(move || self.newer_than(seen))
    }

    /// Blocks for at most `timeout` until [`changed`](Self::changed) completes. Returns `None` on
    /// timeout, and after an error has been returned.
    ///
    /// # Panics
    ///
    /// Panics in a simulation (`sim`) if it would block. Use a zero timeout there.
    pub fn next_timeout(&mut self, timeout: Duration) -> Option<Result<T, Error>> {
        self.next_within(Some(timeout))
    }

    /// Returns the number of the newest version, which grows with each change, and is 0 before the
    /// first load.
    #[cfg(feature = "serde")]
    pub(super) fn version(&self) -> u64 {
        self.source.cell.version()
    }

    /// Returns the state that the host shares with this follower, and the client of that host.
    pub(super) fn parts(&self) -> (&Arc<FollowedCell>, &Client) {
        (&self.source.cell, &self.source.client)
    }

    /// Returns the reason why there will be no more changes.
    pub(super) fn ended(&self) -> Option<Error> {
        let (cell, client) = self.parts();
        cell.ended().or_else(|| client.is_forked().then_some(Error::Forked))
    }

    /// Returns the reason why the host records no changes, or not all of them.
    pub(super) fn host_error(&self) -> Option<Error> {
        let (cell, client) = self.parts();
        let shared = client.shared();
        let lost_contact = || shared.contact.error(shared.clock.now()).map(Error::from);
        self.ended().or_else(|| cell.denial()).or_else(lost_contact).or_else(|| cell.lag())
    }

    /// Returns the value if it is newer than version `seen`, or the error that has ended it.
    fn newer_than(&self, seen: u64) -> Option<Result<T, Error>> {
        let cell = &self.source.cell;
        // The end is read before the version, so that a last change in between is still reported.
        let ended = self.ended();
        if cell.version() > seen && cell.lag().is_none() {
            let (copy, version) = self.apply_changes();
            if !copy.reader.is_checking() {
                self.seen.fetch_max(version, Ordering::AcqRel);
                return Some(Ok((self.select)(copy.znodes.current())));
            }
        }
        ended.map(Err)
    }

    /// Polls for the next item of the stream, which ends after its first error.
    fn poll_change(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<T, Error>>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        // Subscribe before looking, or a change in between would be missed.
        self.subscription.set_waker(cx.waker());
        self.subscription.add(&self.source.cell.changed);
        let Some(next) = self.newer_than(self.seen.load(Ordering::Acquire)) else {
            return Poll::Pending;
        };
        self.has_ended = next.is_err();
        Poll::Ready(Some(next))
    }

    /// Blocks until the next item of the iterator. Returns `None` on timeout, and after an error
    /// has been returned.
    fn next_within(&mut self, timeout: Option<Duration>) -> Option<Result<T, Error>> {
        if self.has_ended {
            return None;
        }
        let next = self.source.client.block_on_timeout(timeout, self.changed())?;
        self.has_ended = next.is_err();
        Some(next)
    }

    /// Returns this handle once it has its first value.
    pub(super) fn loaded(self) -> Completion<Self>
    where
        T: 'static,
    {
        let client = self.source.client.clone();
        client.run_cancellable(async move {
            let cell = &self.source.cell;
            cell.changed.wait_for(|| cell.loaded()).await?;
            Ok(self)
        })
    }

    /// Applies the unread changes, and returns the value with its version.
    pub(super) fn read(&self) -> (T, u64) {
        let (copy, version) = self.apply_changes();
        ((self.select)(copy.znodes.current()), version)
    }

    /// Waits until no member reports the changes that an ACL hides from this follower, so that only
    /// reads can find them.
    pub(super) async fn lacks_reports(&self) {
        let cell = &self.source.cell;
        cell.changed.wait_for(|| (!cell.has_reports()).then_some(())).await;
    }

    /// Waits until this follower [lacks reports](Self::lacks_reports), or may not read its path.
    pub(super) async fn needs_check(&self) {
        let cell = &self.source.cell;
        let needs_check = || !cell.has_reports() || cell.denial().is_some();
        cell.changed.wait_for(|| needs_check().then_some(())).await;
    }

    /// Describes the followed path for a check of the changes that an ACL may hide.
    pub(super) fn checked_znode(&self) -> CheckedZnode {
        let cell = &self.source.cell;
        // If the check finds no znode although the copy has one, it reloads the follower that
        // `shown_by` names.
        let is_shown = self.apply_changes().0.znodes.current().contains_key(&cell.path);
        CheckedZnode { path: cell.path.clone(), shown_by: is_shown.then_some(cell.id) }
    }

    /// Brings the copy up to date, and returns it with its version.
    fn apply_changes(&self) -> (MutexGuard<'_, LocalCopy>, u64) {
        let mut copy = self.source.copy.lock();
        let LocalCopy { znodes, reader } = &mut *copy;
        let update = reader.read(self.parts(), znodes.current(), |content| content.data);
        if let Some(snapshot) = update.snapshot {
            *znodes = Snapshots::new(snapshot);
        }
        for (path, data) in update.changes {
            znodes.set(path, data);
        }
        (copy, update.version)
    }
}

impl<T> Clone for Followed<T> {
    fn clone(&self) -> Self {
        let seen = AtomicU64::new(self.seen.load(Ordering::Acquire));
        let source = Arc::clone(&self.source);
        let subscription = Subscription::default();
        Self { source, select: self.select, seen, has_ended: self.has_ended, subscription }
    }
}

impl_stream!(Followed<T>, Result<T, Error>, poll_change);

impl<T> Followed<T> {
    /// Blocks until the next change. Returns `None` after an error has been returned.
    fn next_blocking(&mut self) -> Option<Result<T, Error>> {
        self.next_within(None)
    }
}

impl<T> fmt::Debug for Followed<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Followed({})", self.source.cell.path)
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        self.cell.set_dropped();
        // A cell that the host has not adopted yet has no watch to cancel.
        let was_adopted = self.client.shared().followed.lock().remove(&self.cell.id).is_none();
        if was_adopted {
            self.client.call(Call::Unfollow(self.cell.id));
        }
    }
}

fn new_cell(client: &Client, path: Path, scope: Scope, freshness: Freshness) -> FollowedCell {
    FollowedCell::new(client.next_id(), path, scope, freshness, client.identities().clone())
}

/// Returns the data of a follower that has at most one znode.
fn only_value(znodes: &Znodes) -> Option<Bytes> {
    znodes.values().next().cloned()
}
