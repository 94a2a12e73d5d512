//! The task that keeps the znode of a registration as its handle wants it.
//!
//! Someone else may take the path of a named registration at any time. Each change of such a znode
//! therefore has a guard that it is still this registration's.

use std::{
    future::pending,
    mem,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures_lite::future::or;
use futures_util::FutureExt;
use slog::warn;

use super::{Entry, EntryState, Place, Refusal, ReservedNames, Revision, names::Reservation};
use crate::{
    base::{
        id::Zxid,
        op::{Check, CreateMode, Guard, Op, OpError, Outcome, Txn},
        path::Path,
    },
    client::{Client, Completion, Error, States, Written, state::session::SessionCell},
    core::request::{Consistency, Detach},
    service::{
        Followed, RETRY_DELAY,
        hidden::{deleted, found_missing, is_denied},
        inner::Inner,
        parse_path,
        retry::Retrier,
        writes::WriteOrigin,
    },
    sys::task::Until,
};

pub(super) struct Reconciler {
    entry: Arc<Entry>,
    /// Weak, so that dropping the service's last handle closes the session at once.
    service: Weak<Inner>,
    names: ReservedNames,
    /// Keeps the other registrations of the service from the path of a named one.
    reservation: Option<Reservation>,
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
    is_named: bool,
    /// The czxid of the znode that was last written, unless a later creation may have succeeded.
    czxid: Option<Zxid>,
    /// The deletion of an earlier session's znode that may still exist, until this one has replaced
    /// it.
    predecessor: Option<Txn>,
}

impl Reconciler {
    pub(super) fn new(entry: Arc<Entry>, service: &Arc<Inner>) -> Self {
        let names = service.names.clone();
        Self { entry, service: Arc::downgrade(service), names, reservation: None, znode: None }
    }

    /// Maintains the znode until the handle is dropped or `maintain` fails, and then deletes the
    /// znode.
    pub(super) async fn run(mut self) {
        let entry = Arc::clone(&self.entry);
        let dropped = entry.wait_until(|state| state.is_dropped);
        if let Ok(Err(failure)) = self.maintain().until(dropped).await {
            entry.change(|state| state.failure = Some(failure));
        }
        let deletion = self.delete().await;
        self.reservation = None;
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
        let delete = znode.deletion();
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
            let deleted =
                service.txn(WriteOrigin::Session(Arc::clone(&session)), delete.clone()).await;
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
                Err(error) if !error.is_no_node() && error.failed_guard().is_none() => {
                    service.back_off(error).await?;
                }
                // The znode is deleted, or was already gone.
                Ok(_) | Err(_) => {
                    let gone = (path, session.id.lease());
                    self.entry.state.lock().paths.retain(|other| *other != gone);
                    break;
                }
            }
        }
        Ok(())
    }

    /// Writes the znode whenever it is missing or has old data. Fails if the first write is refused
    /// or the service is closed, and returns `Ok` once the service has been dropped.
    async fn maintain(&mut self) -> Result<(), Error> {
        if let Place::At(path) = &self.entry.place {
            self.reservation = Some(self.names.reserve(path, &self.entry).await?);
        }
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
                        Retrier::of_registration(&service, self.entry.path())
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
        let path = match &self.entry.place {
            Place::At(path) => path.clone(),
            Place::Below(parent) => {
                // A session id has 56 bits, or 14 hex digits. With a fixed width, names sort by the
                // age of the session.
                let name = format!("{:014x}-{}", session.id.as_u64(), self.entry.id);
                // Only the root ends with a slash.
                parse_path(format!("{}/{name}", parent.as_str().trim_end_matches('/')))?
            }
        };
        self.entry.state.lock().add_path(&path, session.id.lease());

        // Compare the sessions by pointer, because after the cluster was restored from older data,
        // a new session may have the id of the old one.
        let earlier = self.znode.take_if(|znode| !Arc::ptr_eq(&znode.session, &session));
        let znode = self.znode.get_or_insert(Znode {
            path,
            session,
            followed: None,
            writing: None,
            may_exist: false,
            is_named: matches!(self.entry.place, Place::At(_)),
            czxid: None,
            predecessor: earlier.and_then(Znode::into_leftover),
        });
        let written = znode.create_or_set(service, &revision.data).await;
        if let Err(Error::NameTaken { .. }) = written {
            znode.followed = None;
            self.entry.change(|state| state.session = None);
        }
        written?;

        if znode.followed.is_none() {
            znode.followed = Some(Followed::value(&service.client, znode.path.clone()));
        }
        self.entry.change(|state| {
            state.written = Some(revision);
            state.newest_znode = znode.czxid.map(|czxid| (znode.path.clone(), czxid));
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
        let lost =
            or(lost, replaced(client, followed, znode.czxid.filter(|_czxid| znode.is_named)));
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
        let mut may_wait_for_parent = true;
        let mut may_be_own = self.may_exist;
        loop {
            let path = self.path.clone();
            let data = data.clone();
            let mode = CreateMode::Ephemeral;
            let txn = if exists {
                self.if_own(Op::Set { path, data, version: None })
            } else {
                Op::Create { path: path.into(), data, mode, acl: None }.into()
            };

            let Err(error) = self.submit(service, txn).await else { return Ok(()) };
            match error.op() {
                Some(OpError::NodeExists { .. }) if self.is_named && !may_be_own => {
                    return Err(Error::NameTaken { path: self.path.clone() });
                }
                Some(OpError::GuardFailed { .. }) => {
                    exists = false;
                    may_be_own = false;
                }
                // An earlier attempt with an unknown outcome has created the znode.
                Some(OpError::NodeExists { .. }) => exists = true,
                // Another client has deleted the znode.
                Some(OpError::NoNode { .. }) if exists => exists = false,
                Some(OpError::NoNode { .. }) => {
                    let Some(parent) = self.path.parent() else { return Err(error) };
                    let origin = WriteOrigin::Session(Arc::clone(&self.session));
                    let may_wait = mem::take(&mut may_wait_for_parent);
                    service.create_parent(origin, parent, may_wait).await?;
                }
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
        let Some(delete) = self.predecessor.clone() else { return Ok(false) };
        let path = self.path.clone().into();
        let create =
            Op::Create { path, data: data.clone(), mode: CreateMode::Ephemeral, acl: None };
        let is_replaced = match self.submit(service, delete.then(create)).await {
            Ok(()) => true,
            Err(error) if error.is_transient() => return Err(error),
            // The predecessor is gone, or an ACL keeps it until its session expires.
            Err(_) => false,
        };
        self.predecessor = None;
        Ok(is_replaced)
    }

    /// Returns a transaction that applies `op` only to this registration's znode.
    fn if_own(&self, op: Op) -> Txn {
        let check = self.czxid.map_or(Check::Owner(self.session.id.lease()), Check::Czxid);
        // A unique name needs no guard.
        let guard = self.is_named.then(|| Guard { path: self.path.clone(), check });
        guard.into_iter().fold(Txn::new(op), Txn::guard)
    }

    fn deletion(&self) -> Txn {
        self.if_own(Op::Delete { path: self.path.clone(), version: None })
    }

    /// Makes a write in the znode's session, and withdraws it if this is cancelled.
    async fn submit(&mut self, service: &Arc<Inner>, txn: Txn) -> Result<(), Error> {
        let origin = WriteOrigin::Session(Arc::clone(&self.session));
        // If this future is dropped, so is `_withdrawal`, which takes the write out of the queue.
        // Its result stays in `writing`, where `delete` finds it.
        let (writing, _withdrawal) = service.submit_withdrawable(origin, txn);
        self.writing = Some(writing);
        self.finish_write().await
    }

    /// Returns the deletion of the znode that may remain after the service has gone on to another
    /// session. The znode of the next one replaces it, so that the instance is not listed twice.
    fn into_leftover(self) -> Option<Txn> {
        match self.session.over() {
            // This znode was never created, so it has not replaced its own predecessor.
            _ if !self.may_exist => self.predecessor,
            // The session no longer exists in the cluster, and neither does its znode.
            Some(Detach::Closed | Detach::Expired | Detach::RolledBack) => None,
            // The cluster keeps a session that the service has given up, until it expires.
            None | Some(Detach::Moved | Detach::NodeEnded) => Some(self.deletion()),
        }
    }

    /// Waits for the result of the latest write, if it has not been taken. This is cancel safe.
    async fn finish_write(&mut self) -> Result<(), Error> {
        let Some(writing) = &mut self.writing else { return Ok(()) };
        let result = writing.await;
        self.writing = None;
        match &result {
            Ok(Written { outcome: Outcome::Set { stat, .. }, .. }) => self.czxid = Some(stat.czxid),
            Ok(created) => self.czxid = Some(created.zxid),
            Err(error) if error.outcome_unknown() && self.followed.is_none() => self.czxid = None,
            Err(_) => {}
        }
        // Only an error with a known outcome proves that the write has created nothing.
        self.may_exist |= result.as_ref().err().is_none_or(Error::outcome_unknown);
        result.map(drop)
    }
}

/// Waits until the path of `followed` has a znode with another `czxid`, if there is one to compare.
/// A follower merges the deletion of a znode with the creation of the next.
async fn replaced(client: &Client, followed: &Followed<Option<Bytes>>, czxid: Option<Zxid>) {
    let Some(czxid) = czxid else { return pending().await };
    // A clone has its own record of the changes that it has seen.
    let followed = followed.clone();
    let path = followed.checked_znode().path;
    while !client.is_stopped() {
        match client.exists(&path, Consistency::AtLeast(czxid)).await {
            Ok(Some(stat)) if stat.czxid != czxid => return,
            Err(error) if error.is_transient() => client.sleep(RETRY_DELAY).await,
            Ok(_) | Err(_) if followed.changed().await.is_ok() => {}
            Ok(_) | Err(_) => break,
        }
    }
    pending().await
}

/// The delay after a denied deletion. Each attempt costs an entry in the Raft log, and a warning.
const DELETION_INTERVAL: Duration = Duration::from_secs(30);
