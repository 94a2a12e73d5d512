//! An ephemeral znode that is created again whenever it is lost.
//!
//! A [`Registration`] only records the data that the application wants. A [`Reconciler`], which is
//! a task on the host, makes the znode match that. Each session gets a znode of its own. Unless
//! the application has chosen its name, that contains the session and a number, so a retry after an
//! unknown outcome cannot create a second znode.

mod names;
mod reconciler;

use std::{fmt, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;

pub(super) use self::names::ReservedNames;
use self::reconciler::Reconciler;
use super::inner::Inner;
use crate::{
    base::{
        id::{LeaseId, Zxid},
        path::Path,
    },
    client::{
        Client, Completion, Error, LeaseState, States, state::session::SessionCell,
        states::Observable,
    },
    core::request::Consistency,
    sys::task::{Notify, Subscription, Until, guarded_bytes},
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

/// The location of a registration's znode.
pub(super) enum Place {
    /// The znode gets a unique name below this parent.
    Below(Path),
    /// The znode has this path, which others may want too.
    At(Path),
}

/// The state that the handle shares with its [`Reconciler`].
struct Entry {
    place: Place,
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
    paths: Vec<(Path, LeaseId)>,
    /// The path and the czxid of the last znode that was written.
    newest_znode: Option<(Path, Zxid)>,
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
    pub(super) fn create(service: &Arc<Inner>, place: Place, data: Bytes) -> Completion<Self> {
        let client = &service.client;
        let state = Mutex::new(EntryState {
            requested: Revision { number: 0, data: guarded_bytes(data) },
            written: None,
            refused: None,
            session: None,
            is_dropped: false,
            failure: None,
            paths: Vec::new(),
            newest_znode: None,
            deletion: None,
        });
        let id = client.next_id();
        let entry = Arc::new(Entry { place, id, state, changed: Notify::default() });
        let registration = Self { entry: Arc::clone(&entry), service: Arc::clone(service) };
        client.spawn(Reconciler::new(entry, service).run());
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
    /// if the cluster refuses the deletion, or after the request timeout. After a refusal or a
    /// timeout, and if the result is dropped, the deletion continues in the background.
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
    pub(super) fn path(&self) -> &Path {
        self.entry.path()
    }

    /// Returns the path and the czxid of the last znode that was written.
    pub(super) fn newest_znode(&self) -> (Path, Zxid) {
        let znode = self.entry.state.lock().newest_znode.clone();
        znode.expect("the application gets the handle after the first write")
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
        write!(f, "Registration({}, {state:?})", self.entry.path())
    }
}

impl Entry {
    /// Returns the path that the application has given.
    fn path(&self) -> &Path {
        let (Place::Below(path) | Place::At(path)) = &self.place;
        path
    }

    /// Waits until the revision `number`, or a later one, has been written or refused.
    async fn settled(&self, number: u64) -> Result<(), Error> {
        self.changed.wait_for(|| self.state.lock().result_of(number)).await
    }

    /// Waits until no znode is left, after the handle has been dropped.
    async fn removed(&self, service: &Inner) -> Result<(), Error> {
        self.changed.wait_for(|| self.state.lock().deletion.clone()).await?;
        // A session that is over for this instance may not have ended in the cluster yet.
        let paths = self.state.lock().paths.clone();
        for (path, owner) in paths {
            loop {
                match service.client.exists(&path, Consistency::Linearizable).await {
                    Ok(Some(stat)) if stat.owner == Some(owner) => {
                        service.client.sleep(super::RETRY_DELAY).await;
                    }
                    Ok(_) => break,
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

    /// Records that `owner` may create a znode at `path`.
    fn add_path(&mut self, path: &Path, owner: LeaseId) {
        let znode = (path.clone(), owner);
        if self.paths.contains(&znode) {
            return;
        }
        if self.paths.len() == PATHS_MAX {
            self.paths.remove(0);
        }
        self.paths.push(znode);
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

/// The number of sessions whose znodes a removal waits for. Earlier ones have long expired.
const PATHS_MAX: usize = 8;
