//! A job's view of the lock or leadership that it runs under.

use std::{
    fmt,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;

use super::{
    inner::{Inner, Latch},
    job::run_while_held,
    with_path,
    writes::{Origin, Plan},
};
use crate::{
    client::{
        Client, Completion, Error, LeaseState, States, Written, ownership::Ownership,
        state::session::SessionCell, states::Observable,
    },
    id::Zxid,
    mutant::Mutant,
    op::{Guard, OpError, Txn},
    path::Path,
    request::RequestError,
    task::Subscription,
};

/// One period of holding a lock, leadership, permit or partition, or one scheduled run. This is
/// unrelated to Raft's terms.
///
/// A term can be cloned and kept. It does not keep the lock, and reports [`LeaseState::Lost`] once
/// its job has ended or the service is shutting down. A shutdown first gives partitions and
/// scheduled runs [notice](Self::stopping), during which all terms are still held.
///
/// ```no_run
/// # async fn example(service: quorate::service::Service) -> Result<(), quorate::client::Error> {
/// service
///     .lead("/leader", |term| async move {
///         // The cluster refuses this once another instance leads.
///         term.put("/owner", "me").await
///     })
///     .await??;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Term(Arc<TermState>);

struct TermState {
    ownership: Arc<Ownership>,
    token: Zxid,
    fence: Guard,
    /// The path of the recipe.
    path: Path,
    service: Weak<Inner>,
    closing: Latch<Error>,
    ended: Latch<()>,
    /// Set once the job has been asked to stop.
    stopping: Latch<()>,
    /// Whether the job has ever been told to stop, or that the term is not held.
    was_told: AtomicBool,
}

impl Term {
    pub(super) fn new(
        ownership: &Arc<Ownership>,
        token: Zxid,
        fence: Guard,
        path: &Path,
        service: &Arc<Inner>,
    ) -> Self {
        Self(Arc::new(TermState {
            ownership: Arc::clone(ownership),
            token,
            fence,
            path: path.clone(),
            stopping: Latch::new(),
            service: Arc::downgrade(service),
            closing: service.closing.clone(),
            ended: Latch::new(),
            was_told: AtomicBool::new(false),
        }))
    }

    /// Returns a term that can end earlier than this one, under the same claim.
    pub(super) fn nested(&self, token: Zxid, fence: Guard, service: &Arc<Inner>) -> Self {
        Self::new(&self.0.ownership, token, fence, &self.0.path, service)
    }

    /// Returns the fencing token, which grows with each holder.
    ///
    /// Send `token().as_u64()` with each request to another system, and have that system refuse a
    /// token smaller than one it has seen. That does not apply to read locks and semaphores, whose
    /// holders overlap.
    #[doc(alias = "fencing_token")]
    pub fn token(&self) -> Zxid {
        self.0.token
    }

    /// Returns whether the job may continue. If so, no other instance holds the lock now.
    ///
    /// This only reads the local clock, and never waits. Once it has returned `false`, the job
    /// counts as interrupted, even if the lease is renewed before the job returns.
    #[doc(alias = "hasLeadership", alias = "is_leader")]
    pub fn is_held(&self) -> bool {
        matches!(self.state(), LeaseState::Held { .. })
    }

    /// Returns whether the job should save its progress and return. Once true, this stays true.
    ///
    /// It becomes true when [`is_held`](Self::is_held) becomes false. It becomes true earlier if
    /// the job gets notice: before a [partition](super::Service::partitions) moves, when a shutdown
    /// waits for a partition or a [scheduled run](super::Service::schedule), and when an instance
    /// that cannot write gives up its work. A job that has seen it true counts as interrupted.
    #[doc(alias = "is_revoked", alias = "is_cancelled")]
    pub fn is_stopping(&self) -> bool {
        let is_stopping = !self.is_held() || self.was_asked_to_stop();
        if is_stopping {
            self.0.interrupt();
        }
        is_stopping
    }

    /// Waits until [`is_stopping`](Self::is_stopping) is true. This is cancel safe.
    #[doc(alias = "revoked", alias = "cancelled")]
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + use<> {
        let term = self.clone();
        async move {
            run_while_held(term.states(), term.0.stopping.wait()).await;
            term.0.interrupt();
        }
    }

    /// Returns the current state, without waiting.
    pub fn state(&self) -> LeaseState {
        self.0.state(self.0.ownership.client())
    }

    /// Returns the TTL that the cluster has granted to the session. An unrenewed term ends after at
    /// most this long.
    pub fn ttl(&self) -> Duration {
        self.session().ttl
    }

    /// Returns a stream of state changes.
    pub fn states(&self) -> States {
        States::new(self.0.ownership.client(), Arc::clone(&self.0))
    }

    /// Writes a value like [`Service::put`](super::Service::put), fenced by this term. Waits as
    /// [`txn`](Self::txn) does.
    ///
    /// # Errors
    ///
    /// Fails if `path` is invalid, and otherwise as [`txn`](Self::txn) does.
    pub fn put(&self, path: impl AsRef<str>, data: impl Into<Bytes>) -> Completion<()> {
        let data = data.into();
        with_path(path, |path| {
            self.submit(|service, origin| service.write(origin, Plan::Put { path, data }))
        })
    }

    /// Submits a transaction that is applied only if no other holder has taken over.
    ///
    /// It is applied at most once, in order with the other writes of the service. It has no
    /// timeout: without a quorum it waits until the lease runs out, which takes at most the
    /// session's TTL. A job can still write while a [shutdown](super::Service::close) waits for it
    /// to end.
    ///
    /// To keep a value at or above the path of a lock, use [`Op::Put`](crate::Op::Put). Those
    /// znodes are containers, and [`Op::Set`](crate::Op::Set) does not make them persistent.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::TermLost`] if the lease runs out or the lock is lost first, and
    /// [`Error::outcome_unknown`] then tells whether it may have been applied. Also fails if the
    /// cluster refuses the transaction, or the member's disk is full.
    pub fn txn(&self, txn: Txn) -> Completion<Written> {
        self.submit(|service, origin| service.txn(origin, txn))
    }

    /// Returns a transaction guard that holds until the lock is released or lost. If it fails, a
    /// transaction with [`or_else`](Txn::or_else) takes that branch.
    pub fn fence(&self) -> Guard {
        self.0.fence.clone()
    }

    pub(super) fn session(&self) -> &Arc<SessionCell> {
        self.0.ownership.session()
    }

    pub(super) fn request_stop(&self) {
        self.0.stopping.set(());
    }

    fn was_asked_to_stop(&self) -> bool {
        self.0.stopping.get().is_some()
    }

    /// Records that the job has ended.
    pub(super) fn end(&self) {
        self.0.ended.set(());
    }

    /// Returns whether a job that returns now has done all its work. One that was told to stop may
    /// have returned early for that reason, even if the lease has been renewed since.
    pub(super) fn is_uninterrupted(&self) -> bool {
        let was_told = self.0.was_told.load(Ordering::Acquire);
        self.is_held() && (!was_told || Mutant::ForgetsInterruption.active())
    }

    /// Turns the error of a write into [`Error::TermLost`] if the loss of the term caused it.
    pub(super) fn explain(&self, error: Error) -> Error {
        match error.op() {
            Some(cause @ OpError::GuardFailed { path, .. }) if path == self.0.ownership.path() => {
                self.lost(false, Some(cause))
            }
            cause if error.is_session_lost() => self.lost(false, cause),
            // The write has no timeout, so only the end of its session leaves the outcome unknown.
            _ if matches!(error, Error::Request(RequestError::Unknown(_))) => self.lost(true, None),
            _ => error,
        }
    }

    pub(super) fn lost(&self, outcome_unknown: bool, cause: Option<&OpError>) -> Error {
        self.0.interrupt();
        let path = self.0.path.clone();
        Error::TermLost { path, outcome_unknown, cause: cause.cloned().map(Box::new) }
    }

    fn submit<T>(&self, queue: impl FnOnce(&Arc<Inner>, Origin) -> Completion<T>) -> Completion<T> {
        let is_lost =
            self.0.ended.get().is_some() || self.0.ownership.lease_state() == LeaseState::Lost;
        match self.0.service.upgrade() {
            Some(service) if !is_lost => queue(&service, Origin::Term(self.clone())),
            _ => {
                let cause =
                    OpError::GuardFailed { index: 0, path: self.0.ownership.path().clone() };
                Completion::ready(Err(self.lost(false, Some(&cause))))
            }
        }
    }
}

impl TermState {
    fn interrupt(&self) {
        if !self.was_told.swap(true, Ordering::AcqRel) {
            self.stopping.set(());
        }
    }
}

impl Observable for Arc<TermState> {
    /// Every view of the state passes through here, so none can miss an interruption.
    fn state(&self, _: &Client) -> LeaseState {
        let is_over = self.ended.get().is_some() || self.closing.get().is_some();
        let state = if is_over { LeaseState::Lost } else { self.ownership.lease_state() };
        if !matches!(state, LeaseState::Held { .. }) {
            self.interrupt();
        }
        state
    }

    fn subscribe(&self, client: &Client, subscription: &mut Subscription) {
        subscription.add(&self.ended.on_set);
        subscription.add(&self.closing.on_set);
        self.ownership.subscribe(client, subscription);
    }
}

impl fmt::Debug for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let znode = self.0.ownership.path();
        f.debug_struct("Term").field("znode", znode).field("token", &self.token()).finish()
    }
}
