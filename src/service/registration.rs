//! An ephemeral znode that is created again whenever it is lost.
//!
//! A [`Registration`] only records the data that the application wants. A [`Reconciler`], which is
//! a task on the host, makes the znode match that. Each session gets a znode of its own. Its name
//! contains the session and a number, so a retry after an unknown outcome cannot create a second
//! znode.

use std::{
    fmt,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures_lite::future::or;
use futures_util::FutureExt;
use parking_lot::Mutex;
use slog::warn;

use super::{
    Followed,
    hidden::{deleted, found_missing, is_denied},
    inner::Inner,
    parse_path,
    retry::Retrier,
    writes::{WriteOrigin, WritePlan},
};
use crate::{
    client::{
        Client, Completion, Error, LeaseState, States, Written, state::session::SessionCell,
        states::Observable,
    },
    op::{CreateMode, Op, OpError, Txn},
    path::Path,
    request::{Consistency, Detach},
    task::{Notify, Subscription, Until, guarded_bytes},
};

/// An ephemeral znode that exists while this instance runs and this handle is kept. Dropping the
/// handle deletes the znode, without blocking, and [`remove`](Self::remove) also waits for that.
///
/// If the session expires or another client deletes the znode, it is created again with the newest
/// data. If an ACL, a quota or a limit refuses that, the log has a warning and
/// [`states`](Self::states) reports `Suspended`. The znode returns within 30 s after the cause has
/// gone.
///
/// ```no_run
/// # fn example(service: quorate::service::Service) -> Result<(), quorate::client::Error> {
/// let here = service.register("/workers", "10.0.0.1:8080").wait()?;
/// here.update("10.0.0.1:8081").wait()?;
/// drop(here);
/// # Ok(())
/// # }
/// ```
#[must_use = "dropping it removes the znode"]
pub struct Registration {
    entry: Arc<Entry>,
    /// Keeps the session open.
    service: Arc<Inner>,
}

/// The state that the handle shares with its [`Reconciler`].
struct Entry {
    parent: Path,
    /// Distinguishes the znode's name from those of the session's other registrations.
    id: u64,
    state: Mutex<EntryState>,
    changed: Notify,
}

struct EntryState {
    /// The newest data that the application has asked for.
    requested: Revision,
    /// The newest data that the cluster has accepted.
    written: Option<Revision>,
    /// The newest revision that the cluster has refused.
    refused: Option<Refusal>,
    /// The znode's session, while the znode is known to exist.
    session: Option<Arc<SessionCell>>,
    /// Whether the handle has been dropped, which asks the reconciler to delete the znode.
    is_dropped: bool,
    /// The reason why the first write has failed, or why the service makes no further ones.
    failure: Option<Error>,
    /// The znodes that may exist, oldest first, for which [`Registration::remove`] waits. One of an
    /// earlier session may stay until that session expires.
    paths: Vec<Path>,
    /// The result of deleting the znode after the handle was dropped. After a denial by an ACL it
    /// has that error, although the reconciler keeps trying.
    deletion: Option<Result<(), Error>>,
}

/// One version of the data. The first has the number 0, and each update increments the number.
#[derive(Clone)]
struct Revision {
    number: u64,
    data: Bytes,
}

/// The error with which the cluster has refused the revision `number`.
struct Refusal {
    number: u64,
    error: Error,
}

impl Registration {
    /// Starts the reconciler. The result completes once the first revision has been written.
    pub(super) fn create(service: &Arc<Inner>, parent: Path, data: Bytes) -> Completion<Self> {
        let client = &service.client;
        let state = Mutex::new(EntryState {
            requested: Revision { number: 0, data: guarded_bytes(data) },
            written: None,
            refused: None,
            session: None,
            is_dropped: false,
            failure: None,
            paths: Vec::new(),
            deletion: None,
        });
        let id = client.next_id();
        let entry = Arc::new(Entry { parent, id, state, changed: Notify::default() });
        let registration = Self { entry: Arc::clone(&entry), service: Arc::clone(service) };
        client.spawn(Reconciler { entry, service: Arc::downgrade(service), znode: None }.run());
        // The task owns the handle, so dropping the completion cancels the registration.
        client.run_cancellable_write(async move {
            registration.entry.settled(0).await?;
            Ok(registration)
        })
    }

    /// Replaces the data, in this session and in later ones. If several updates are pending at
    /// once, the earlier ones may be skipped.
    ///
    /// Waits for a quorum without a timeout. Dropping the result does not cancel the update. It is
    /// not ordered with the service's other writes.
    ///
    /// # Errors
    ///
    /// Fails if an ACL, quota or limit refuses the data, and the znode then keeps its old data.
    /// Also fails if the service is closed.
    pub fn update(&self, data: impl Into<Bytes>) -> Completion<()> {
        let data = guarded_bytes(data.into());
        let entry = Arc::clone(&self.entry);
        let number = entry.change(|state| {
            state.requested = Revision { number: state.requested.number + 1, data };
            state.requested.number
        });
        self.service.client.run_cancellable_write(async move { entry.settled(number).await })
    }

    /// Deletes the znode, as a drop does, and waits until it is gone. A server can thus deregister
    /// before it closes its listener. The followers of other instances see that a moment later.
    ///
    /// # Errors
    ///
    /// Fails if the member has stopped, and the znode then stays until its session ends. Also fails
    /// if an ACL denies the deletion, or after the request timeout. After a denial or a timeout,
    /// and if the result is dropped, the deletion continues in the background.
    ///
    /// ```no_run
    /// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
    /// let here = service.register("/workers", "10.0.0.1:8080").await?;
    /// here.remove().await?; // or `.wait()?`
    /// # Ok(()) }
    /// ```
    #[doc(alias = "deregister", alias = "unregister")]
    pub fn remove(self) -> Completion<()> {
        let entry = Arc::clone(&self.entry);
        // The reconciler deletes the znode only while the service exists.
        let service = Arc::clone(&self.service);
        let client = service.client.clone();
        drop(self);
        client.run_cancellable_write(async move {
            let timeout = service.client.sleep(service.client.call_timeout());
            let removed = entry.removed(&service).until(timeout).await;
            removed.unwrap_or_else(|()| Err(Error::timed_out()))
        })
    }

    #[cfg(feature = "serde")]
    pub(super) fn parent(&self) -> &Path {
        &self.entry.parent
    }

    /// Returns a stream of state changes: `Suspended` while the znode may be missing, and `Lost`
    /// once the handle is dropped, or the znode is gone because the service has been closed.
    pub fn states(&self) -> States {
        States::new(&self.service.client, Arc::clone(&self.entry))
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.entry.change(|state| state.is_dropped = true);
    }
}

impl fmt::Debug for Registration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.entry.state(&self.service.client);
        write!(f, "Registration(below {}, {state:?})", self.entry.parent)
    }
}

impl Entry {
    /// Waits until the revision `number`, or a later one, has been written or refused.
    async fn settled(&self, number: u64) -> Result<(), Error> {
        self.changed.wait_for(|| self.state.lock().result_of(number)).await
    }

    /// Waits until no znode is left, after the handle has been dropped.
    async fn removed(&self, service: &Inner) -> Result<(), Error> {
        self.changed.wait_for(|| self.state.lock().deletion.clone()).await?;
        // A session that is over for this instance may not have ended in the cluster yet.
        let paths = self.state.lock().paths.clone();
        for path in paths {
            loop {
                match service.client.exists(&path, Consistency::Linearizable).await {
                    Ok(None) => break,
                    Ok(Some(_)) => service.client.sleep(super::RETRY_DELAY).await,
                    Err(error) => service.back_off(error).await?,
                }
            }
        }
        Ok(())
    }

    /// Waits until `condition` holds.
    async fn wait_until(&self, condition: fn(&EntryState) -> bool) {
        self.changed.wait_for(|| condition(&self.state.lock()).then_some(())).await;
    }

    /// Changes the state, and then wakes the reconciler and the waiting calls.
    fn change<T>(&self, change: impl FnOnce(&mut EntryState) -> T) -> T {
        let result = change(&mut self.state.lock());
        self.changed.notify_all();
        result
    }
}

impl EntryState {
    /// Returns the data that the znode should have: the newest that was not refused.
    fn target(&self) -> &Revision {
        match (&self.refused, &self.written) {
            (Some(refusal), Some(written)) if refusal.number == self.requested.number => written,
            _ => &self.requested,
        }
    }

    /// Returns the result of the call that has asked for the revision `number`, once there is one.
    fn result_of(&self, number: u64) -> Option<Result<(), Error>> {
        // Once the handle is dropped, no data needs to be written any more.
        if self.is_written(number) || self.is_dropped {
            return Some(Ok(()));
        }
        match &self.refused {
            Some(refusal) if refusal.number >= number => Some(Err(refusal.error.clone())),
            Some(_) | None => self.failure.clone().map(Err),
        }
    }

    /// Records that a znode may be created at `path`.
    fn add_path(&mut self, path: &Path) {
        if self.paths.contains(path) {
            return;
        }
        if self.paths.len() == PATHS_MAX {
            self.paths.remove(0);
        }
        self.paths.push(path.clone());
    }

    /// Returns whether the cluster has accepted the revision `number` or a later one, so that no
    /// call waits for it.
    fn is_written(&self, number: u64) -> bool {
        self.written.as_ref().is_some_and(|written| written.number >= number)
    }

    /// Returns whether there is new data to write.
    fn has_update(&self) -> bool {
        self.is_update(self.target().number)
    }

    /// Returns whether the revision `number` would replace data that was accepted before.
    fn is_update(&self, number: u64) -> bool {
        self.written.as_ref().is_some_and(|written| written.number < number)
    }
}

impl Observable for Arc<Entry> {
    fn state(&self, client: &Client) -> LeaseState {
        let state = self.state.lock();
        // A lost session only suspends a registration, because the next one creates it again.
        match state.session.as_ref().map(|session| session.state(client)) {
            _ if state.is_dropped || state.failure.is_some() => LeaseState::Lost,
            Some(held @ LeaseState::Held { .. }) => held,
            _ => LeaseState::Suspended,
        }
    }

    fn subscribe(&self, client: &Client, subscription: &mut Subscription) {
        subscription.add(&self.changed);
        let session = self.state.lock().session.clone();
        if let Some(session) = session {
            session.subscribe(client, subscription);
        }
    }
}

/// The task that keeps the znode as the handle wants it.
struct Reconciler {
    entry: Arc<Entry>,
    /// Weak, so that dropping the service's last handle closes the session at once.
    service: Weak<Inner>,
    /// The znode that exists, or may have been created.
    znode: Option<Znode>,
}

/// The znode of a registration in one session.
struct Znode {
    path: Path,
    session: Arc<SessionCell>,
    /// The follower that reports the deletion of the znode. It is present while the znode is known
    /// to exist.
    followed: Option<Followed<Option<Bytes>>>,
    /// The write whose result has not been taken yet.
    writing: Option<Completion<Written>>,
    /// Whether any earlier write has created the znode, or may still do so.
    may_exist: bool,
    /// The znode of an earlier session that may still exist, until this one has replaced it.
    predecessor: Option<Path>,
}

impl Reconciler {
    /// Maintains the znode until the handle is dropped or `maintain` fails, and then deletes the
    /// znode.
    async fn run(mut self) {
        let entry = Arc::clone(&self.entry);
        let dropped = entry.wait_until(|state| state.is_dropped);
        if let Ok(Err(failure)) = self.maintain().until(dropped).await {
            entry.change(|state| state.failure = Some(failure));
        }
        let deletion = self.delete().await;
        entry.change(|state| state.deletion = Some(deletion));
    }

    /// Deletes the znode, unless the end of its session is going to do that.
    async fn delete(&mut self) -> Result<(), Error> {
        let Some(mut znode) = self.znode.take() else { return Ok(()) };
        if !znode.may_exist {
            // Cancelling `maintain` has withdrawn any pending write, but a write that was already
            // sent may still be applied. Its result updates `may_exist`.
            let _ = znode.finish_write().await;
        }
        // The braces move the whole value, so that its follower is dropped now.
        let Znode { path, session, may_exist, .. } = { znode };
        // No znode was created. Without this check, each registration that is cancelled during an
        // outage would queue a deletion.
        if !may_exist {
            return Ok(());
        }
        // The queue orders this after any create that is still in flight.
        while let Some(service) = self.service.upgrade() {
            // The znode ends with its session.
            if session.over().is_some() {
                break;
            }
            let delete = Op::Delete { path: path.clone(), version: None };
            let deleted =
                service.txn(WriteOrigin::Session(Arc::clone(&session)), delete.into()).await;
            match deleted {
                // The shutdown closes the session, which deletes the znode.
                Err(Error::ServiceClosed) => break,
                // After a drop there is no caller to tell that the instance is still listed, so
                // warn and keep trying.
                Err(error) if is_denied(&error) => {
                    let client = service.client.clone();
                    drop(service);
                    warn!(client.shared().logger(), "a registration cannot be deleted, and this \
                        instance keeps trying: check its permissions";
                        "path" => %path, "why" => %error);
                    self.entry.change(|state| state.deletion = Some(Err(error)));
                    client.sleep(DELETION_INTERVAL).await;
                }
                Err(error) if !error.is_no_node() => service.back_off(error).await?,
                // The znode is deleted, or was already gone.
                Ok(_) | Err(_) => {
                    self.entry.state.lock().paths.retain(|other| *other != path);
                    break;
                }
            }
        }
        Ok(())
    }

    /// Writes the znode whenever it is missing or has old data. Fails if the first write is refused
    /// or the service is closed, and returns `Ok` once the service has been dropped.
    async fn maintain(&mut self) -> Result<(), Error> {
        // This exists while a lost znode cannot be created again, and makes the delays grow.
        let mut retrier = None;
        while let Some(service) = self.service.upgrade() {
            let revision = self.entry.state.lock().target().clone();
            let number = revision.number;
            match self.write(&service, revision).await {
                Ok(()) => retrier = None,
                // This revision was written before, so no call waits for it: the znode was lost,
                // and cannot be created again for now. Keep trying, with warnings.
                Err(error) if self.entry.state.lock().is_written(number) => {
                    let retrier = retrier.get_or_insert_with(|| {
                        Retrier::of_registration(&service, &self.entry.parent)
                    });
                    // An update ends the delay, because its call waits, and its data may fit into a
                    // quota that has refused the old data.
                    let updated = self.entry.wait_until(EntryState::has_update);
                    or(retrier.retry(error), updated.map(Ok)).await?;
                    continue;
                }
                // A call still waits for this revision. `back_off` returns the error if it is
                // permanent.
                Err(error) => {
                    let may_be_applied = error.outcome_unknown();
                    let Err(mut error) = service.back_off(error).await else { continue };
                    // The member may have stopped during the delay. That error must not claim that
                    // the failed write had no effect.
                    if let Error::Closed { submitted, .. } = &mut error {
                        *submitted |= may_be_applied;
                    }
                    // A refused update fails only its own call, and the znode keeps its old data.
                    if !self.entry.state.lock().is_update(number) {
                        return Err(error);
                    }
                    self.entry.change(|state| state.refused = Some(Refusal { number, error }));
                }
            }

            // The task must not keep the service alive while it waits.
            let client = service.client.clone();
            drop(service);
            self.wait_for_work(&client).await;
        }
        Ok(())
    }

    /// Creates the znode in the current session, or sets its data.
    async fn write(&mut self, service: &Arc<Inner>, revision: Revision) -> Result<(), Error> {
        let session = Arc::clone(service.session().await?.cell());
        // A session id has 56 bits, or 14 hex digits. With a fixed width, names sort by the age of
        // the session.
        let name = format!("{:014x}-{}", session.id.as_u64(), self.entry.id);
        // Only the root ends with a slash.
        let parent = self.entry.parent.as_str().trim_end_matches('/');
        let path = parse_path(format!("{parent}/{name}"))?;
        self.entry.state.lock().add_path(&path);

        // Compare the sessions by pointer, because after the cluster was restored from older data,
        // a new session may have the id of the old one.
        let earlier = self.znode.take_if(|znode| !Arc::ptr_eq(&znode.session, &session));
        let znode = self.znode.get_or_insert(Znode {
            path,
            session,
            followed: None,
            writing: None,
            may_exist: false,
            predecessor: earlier.and_then(Znode::into_leftover),
        });
        znode.create_or_set(service, &revision.data).await?;

        if znode.followed.is_none() {
            znode.followed = Some(Followed::value(&service.client, znode.path.clone()));
        }
        self.entry.change(|state| {
            state.written = Some(revision);
            state.session = Some(Arc::clone(&znode.session));
        });
        Ok(())
    }

    /// Waits until there is new data, or the znode has to be created.
    async fn wait_for_work(&mut self, client: &Client) {
        let Some(znode) = &mut self.znode else { return };
        let Some(followed) = &znode.followed else { return };
        let session_lost = States::new(client, Arc::clone(&znode.session)).lost();
        // The follower misses a deletion if the member has no room for its watch, or is too old to
        // report a hidden one. `found_missing` polls for the znode at such times.
        let lost = or(or(deleted(client, followed), found_missing(client, followed)), session_lost);
        let updated = self.entry.wait_until(EntryState::has_update);
        // `Ok` means that the znode or its session was lost before an update came.
        if lost.until(updated).await.is_ok() {
            znode.followed = None;
            self.entry.change(|state| state.session = None);
        }
    }
}

impl Znode {
    /// Gives the znode `data`, and creates it and its parents if they are missing.
    async fn create_or_set(&mut self, service: &Arc<Inner>, data: &Bytes) -> Result<(), Error> {
        if self.replace_predecessor(service, data).await? {
            return Ok(());
        }

        // This is a guess, which the errors below correct.
        let mut exists = self.followed.is_some();
        let mut needs_parents = false;
        loop {
            let path = self.path.clone();
            let data = data.clone();
            let mode = CreateMode::Ephemeral;
            let plan = if exists {
                WritePlan::Txn(Op::Set { path, data, version: None }.into())
            } else if needs_parents {
                // This takes several steps, for which later writes have to wait. A plain create is
                // therefore tried first.
                WritePlan::create_ephemeral(path, data)
            } else {
                WritePlan::Txn(Op::Create { path: path.into(), data, mode, acl: None }.into())
            };

            let Err(error) = self.submit(service, plan).await else { return Ok(()) };
            match error.op() {
                // An earlier attempt with an unknown outcome has created the znode.
                Some(OpError::NodeExists { .. }) => exists = true,
                // Another client has deleted the znode.
                Some(OpError::NoNode { .. }) if exists => exists = false,
                Some(OpError::NoNode { .. }) => needs_parents = true,
                _ => return Err(error),
            }
        }
    }

    /// Creates the znode and deletes its predecessor in one transaction, so that the instance is
    /// listed exactly once. Returns `false` if the znode has yet to be created.
    async fn replace_predecessor(
        &mut self,
        service: &Arc<Inner>,
        data: &Bytes,
    ) -> Result<bool, Error> {
        let Some(predecessor) = self.predecessor.clone() else { return Ok(false) };
        let delete = Op::Delete { path: predecessor, version: None };
        let path = self.path.clone().into();
        let create =
            Op::Create { path, data: data.clone(), mode: CreateMode::Ephemeral, acl: None };
        let is_replaced =
            match self.submit(service, WritePlan::Txn(Txn::all([delete, create]))).await {
                Ok(()) => true,
                Err(error) if error.is_transient() => return Err(error),
                // The predecessor is gone, or an ACL keeps it until its session expires.
                Err(_) => false,
            };
        self.predecessor = None;
        Ok(is_replaced)
    }

    /// Makes a write in the znode's session, and withdraws it if this is cancelled.
    async fn submit(&mut self, service: &Arc<Inner>, plan: WritePlan) -> Result<(), Error> {
        let origin = WriteOrigin::Session(Arc::clone(&self.session));
        // If this future is dropped, so is `_withdrawal`, which takes the write out of the queue.
        // Its result stays in `writing`, where `delete` finds it.
        let (writing, _withdrawal) = service.submit_withdrawable(origin, plan);
        self.writing = Some(writing);
        self.finish_write().await
    }

    /// Returns the znode that may remain after the service has gone on to another session. The
    /// znode of the next session replaces it, so that the instance is not listed twice.
    fn into_leftover(self) -> Option<Path> {
        match self.session.over() {
            // This znode was never created, so it has not replaced its own predecessor.
            _ if !self.may_exist => self.predecessor,
            // The session no longer exists in the cluster, and neither does its znode.
            Some(Detach::Closed | Detach::Expired | Detach::RolledBack) => None,
            // The cluster keeps a session that the service has given up, until it expires.
            None | Some(Detach::Moved | Detach::NodeEnded) => Some(self.path),
        }
    }

    /// Waits for the result of the latest write, if it has not been taken. This is cancel safe.
    async fn finish_write(&mut self) -> Result<(), Error> {
        let Some(writing) = &mut self.writing else { return Ok(()) };
        let result = writing.await.map(drop);
        self.writing = None;
        // Only an error with a known outcome proves that the write has created nothing.
        self.may_exist |= result.as_ref().err().is_none_or(Error::outcome_unknown);
        result
    }
}

/// The number of sessions whose znodes a removal waits for. Earlier ones have long expired.
const PATHS_MAX: usize = 8;

/// The delay after a denied deletion. Each attempt costs an entry in the Raft log, and a warning.
const DELETION_INTERVAL: Duration = Duration::from_secs(30);
