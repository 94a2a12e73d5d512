//! A job's view of the lock or leadership that it runs under.
//!
//! A [`Term`] combines the state of the claim, which the host publishes, with the reasons for which
//! the service ends a job earlier. It also remembers whether the job has ever seen a reason to
//! stop, because the job's output is then discarded. The submodules each add one group of methods:
//!
//! - `inner_lock`: notice, and the locks that a job takes.
//! - `shutdown`: the time that a shutdown gives the term.
//! - `verdict` and `fallible`: the failure of the job.
//! - `observed`: the facts that the reporter needs.

mod inner_lock;
mod observed;
mod output;
mod shutdown;
mod verdict;

pub use self::output::JobOutput;
use std::{
    fmt,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::ThreadId,
    time::Duration,
};

use futures_lite::future::or;
use futures_util::FutureExt;
use futures_util::task::AtomicWaker;
use parking_lot::Mutex;

pub(super) use self::{inner_lock::InnerLock, observed::Loss};
use self::{shutdown::ShutdownState, verdict::Verdict};
use super::{
    inner::{Inner, Latch},
    job::run_while_held,
    recipes::Additions,
    registry::Registry,
    writer::Writer,
};
use crate::{
    base::{
        id::Zxid,
        mutant::Mutant,
        op::{Guard, OpError},
        path::Path,
    },
    client::{
        Client, Error, LeaseState, States, ownership::Ownership, state::session::SessionCell,
        states::Observable,
    },
    core::{recipes::Layout, request::RequestError},
    sys::task::{Guarded, Subscription},
};

/// One period of holding a lock, leadership, semaphore permit or partition, or one scheduled run.
/// This is unrelated to Raft's terms.
///
/// A term can be cloned and kept. It does not keep the lock, and reports [`LeaseState::Lost`] once
/// its job has ended or the service has shut down. A shutdown first gives jobs
/// [notice](Self::stopping), during which their terms are still held.
///
/// ```no_run
/// # async fn example(service: quorate::service::Service) -> Result<(), quorate::client::Error> {
/// service
///     .lead("/leader", |term| async move {
///         // The cluster refuses this once another instance leads.
///         term.put("/owner", "me").await
///     })
///     .await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Term(Arc<TermState>);

struct TermState {
    /// The claim under which the job runs.
    ownership: Arc<Ownership>,
    /// The fencing token. It is the czxid of the claim, unless a scheduled run has one of its own.
    token: Zxid,
    /// The guard that is added to each write of the term.
    fence: Guard,
    /// The path at which the claim was made. For a schedule or a partition, it lies below the
    /// recipe's.
    path: Path,
    /// Weak, so that a term that the application keeps does not keep the session open.
    service: Weak<Inner>,
    /// The layout of znodes that the service uses for its recipes: that of Curator or of kazoo.
    layout: Layout,
    /// Set when the service's shutdown begins, which gives the job notice.
    shutdown_begun: Latch<Error>,
    /// Set when that shutdown ends all terms.
    terms_ended: Latch<Error>,
    /// The job's notice and inner locks, and the time that a shutdown gives it.
    shutdown: Mutex<ShutdownState>,
    /// Set when the job may take no further lock, because its notice or that of an enclosing job
    /// has run out.
    locks_refused: Latch<()>,
    /// Whether the job has failed.
    verdict: Mutex<Verdict>,
    /// Set when the term has ended: its job has returned or failed, or its notice has run out.
    ended: Latch<()>,
    /// Set once the job has been asked to stop, or is interrupted.
    stopping: Latch<()>,
    /// Whether the job has ever seen its notice, or seen that the term is not held. It may then
    /// return with its work undone.
    was_interrupted: AtomicBool,
    /// The cause of the claim's loss, set when the claim is first seen not to be held. It is set to
    /// `None` in advance if the service deletes the claim on purpose.
    loss: OnceLock<Option<Loss>>,
    /// Incremented before and after each poll of an async job, so it is odd during a poll. The
    /// reporter detects a poll that blocks its thread by an odd value that does not change.
    polls: AtomicU64,
    /// The thread that has last polled an async job.
    polled_on: Mutex<Option<ThreadId>>,
    /// Wakes the task of an async job.
    job_waker: Guarded<AtomicWaker>,
    /// Tells the reporter that a poll has begun, or that `loss` is set.
    reporter_waker: AtomicWaker,
    /// The additions that wait for a batch, by the path of their counter.
    additions: Registry<Mutex<Additions>>,
}

impl Term {
    pub(super) fn new(
        ownership: &Arc<Ownership>,
        token: Zxid,
        fence: Guard,
        path: &Path,
        service: &Arc<Inner>,
        layout: Layout,
    ) -> Self {
        Self(Arc::new(TermState {
            ownership: Arc::clone(ownership),
            token,
            fence,
            path: path.clone(),
            stopping: Latch::new(),
            service: Arc::downgrade(service),
            layout,
            shutdown_begun: service.shutdown.begun.clone(),
            terms_ended: service.terms_ended.clone(),
            shutdown: Mutex::default(),
            locks_refused: Latch::new(),
            verdict: Mutex::new(Verdict::Open),
            ended: Latch::new(),
            was_interrupted: AtomicBool::new(false),
            loss: OnceLock::new(),
            polls: AtomicU64::new(0),
            polled_on: Mutex::default(),
            job_waker: Guarded::default(),
            reporter_waker: AtomicWaker::new(),
            additions: Registry::default(),
        }))
    }

    /// Returns the term of a scheduled run. It can end earlier than this one, under the same claim.
    pub(super) fn nested(&self, token: Zxid, fence: Guard, service: &Arc<Inner>) -> Self {
        Self::new(&self.0.ownership, token, fence, &self.0.path, service, self.0.layout)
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
    /// This reads only local state, and never waits. Once it has returned `false`, the job
    /// counts as interrupted, even if the lease is renewed before the job returns.
    #[doc(alias = "hasLeadership", alias = "is_leader")]
    pub fn is_held(&self) -> bool {
        matches!(self.state(), LeaseState::Held { .. })
    }

    /// Returns whether the job should save its progress and return, and records that the job has
    /// seen this. Once true, this stays true.
    ///
    /// This is no plain getter. A job that has seen it true counts as interrupted, because it may
    /// have returned with half of its work done: its output is discarded, and an at-least-once run
    /// is repeated. For a log line, print the term with `{:?}`, which shows the notice without any
    /// effect. A [guard](super::HeldLock) or a [candidate](super::Candidate) has no output to
    /// discard, so this call does not affect it. But if the guard was acquired within a job, and
    /// has seen that job's notice, the job counts as interrupted once it releases or drops the
    /// guard.
    ///
    /// It becomes true when [`is_held`](Self::is_held) becomes false. It becomes true earlier if
    /// the job gets notice: at a [shutdown](super::Service::close), before a
    /// [partition](super::Service::partitions) moves, and when an instance is drained or cannot
    /// write. The job of a lock also gets the notice of the job within which it runs.
    ///
    /// A shutdown gives a job of [`lead`](super::Service::lead) notice only if the job has called
    /// this method or [`stopping`](Self::stopping) before. Otherwise the term ends as soon as the
    /// job holds no lock, because waiting for such a job would only delay the handover.
    #[doc(alias = "is_revoked", alias = "is_cancelled")]
    pub fn is_stopping(&self) -> bool {
        self.note_notice_check();
        let is_stopping = !self.is_held() || self.was_asked_to_stop();
        if is_stopping {
            self.0.interrupt();
        }
        is_stopping
    }

    /// Waits until [`is_stopping`](Self::is_stopping) is true, and then has the same effect as that
    /// call. This is cancel safe.
    ///
    /// To pass the signal on to tasks that watch a `CancellationToken` of `tokio-util`, cancel it
    /// from a spawned task. Wait for those tasks before the job returns or you release the guard,
    /// because the next holder can start right after that.
    ///
    /// ```no_run
    /// use quorate::service::Term;
    ///
    /// /// For a `CancellationToken`, call this as `on_stopping(&term, move || token.cancel())`.
    /// fn on_stopping(term: &Term, cancel: impl FnOnce() + Send + 'static) {
    ///     let stopping = term.stopping();
    ///     // The task ends with the term at the latest, and does not keep the lock.
    ///     tokio::spawn(async move {
    ///         stopping.await;
    ///         cancel();
    ///     });
    /// }
    /// ```
    #[doc(alias = "revoked", alias = "cancelled")]
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + use<> {
        self.note_notice_check();
        let term = self.clone();
        async move {
            let notice = or(term.0.stopping.wait(), term.0.shutdown_begun.wait().map(drop));
            run_while_held(term.states(), notice).await;
            term.0.interrupt();
        }
    }

    /// Ends the term with an error, as a panic of the job would. The job should then return. An
    /// async one is otherwise dropped at its next `.await`.
    ///
    /// A [failure policy](super::Service::with_failure_policy) reports the error and restarts the
    /// job. If there is no policy, or the job is that of a lock, the call that runs the job fails
    /// with [`Error::JobFailed`].
    ///
    /// If the job was interrupted before, that has probably caused the error, which is then only
    /// logged. Except under a lock, [returning an `Err`](JobOutput) has the same effect.
    ///
    /// ```no_run
    /// # async fn example(term: quorate::service::Term) {
    /// # async fn send_invoices() -> std::io::Result<()> { Ok(()) }
    /// if let Err(error) = send_invoices().await {
    ///     term.fail(error);
    /// }
    /// # }
    /// ```
    pub fn fail(&self, error: impl fmt::Display) {
        let message = error.to_string();
        let is_recorded = self.is_uninterrupted() && self.end_with_error(&message);
        if !is_recorded {
            slog::info!(self.logger(), "a job has failed after its interruption";
                "path" => %self.0.path, "error" => %message);
            self.end();
        }
    }

    /// Returns the current state, without waiting.
    pub fn state(&self) -> LeaseState {
        self.0.state(self.0.ownership.client())
    }

    /// Returns the TTL that the cluster has granted to the session. An unrenewed term ends after at
    /// most this long.
    pub fn ttl(&self) -> Duration {
        self.session().ttl()
    }

    /// Returns a stream of state changes.
    pub fn states(&self) -> States {
        States::new(self.0.ownership.client(), Arc::clone(&self.0))
    }

    /// Returns a transaction guard that holds until the lock is released or lost. If it fails, a
    /// transaction with [`or_else`](crate::tree::Txn::or_else) takes that branch.
    pub fn fence(&self) -> Guard {
        self.0.fence.clone()
    }

    pub(super) fn additions(&self) -> &Registry<Mutex<Additions>> {
        &self.0.additions
    }

    pub(super) fn ownership(&self) -> &Arc<Ownership> {
        &self.0.ownership
    }

    pub(super) fn session(&self) -> &Arc<SessionCell> {
        self.0.ownership.session()
    }

    /// Returns whether the job has notice. Unlike [`is_stopping`](Self::is_stopping), this has no
    /// effect.
    fn was_asked_to_stop(&self) -> bool {
        self.0.stopping.get().is_some() || self.0.shutdown_begun.get().is_some()
    }

    /// Returns the path at which the claim was made.
    pub(super) fn path(&self) -> &Path {
        &self.0.path
    }

    /// Ends the term, so that it reports [`LeaseState::Lost`] and no longer delays a shutdown.
    pub(super) fn end(&self) {
        self.0.ended.set(());
        // This guard makes a shutdown wait for the term. Dropping it calls wakers, which must not
        // happen under the mutex.
        let guard = self.0.shutdown.lock().guard.take();
        drop(guard);
    }

    /// Returns whether a job that returns now has done all its work. One that was told to stop may
    /// have returned early for that reason, even if the lease has been renewed since.
    pub(super) fn is_uninterrupted(&self) -> bool {
        let was_interrupted = self.0.was_interrupted.load(Ordering::Acquire);
        self.is_held() && (!was_interrupted || Mutant::ForgetsInterruption.active())
    }

    /// Turns the error of a write into [`Error::TermLost`] if the loss of the term caused it.
    pub(super) fn convert_write_error(&self, error: Error) -> Error {
        match error.op() {
            // The guard on the claim's own znode is the fence.
            Some(cause @ OpError::GuardFailed { path, .. }) if path == self.0.ownership.path() => {
                self.lost(false, Some(cause))
            }
            cause if error.is_session_lost() => self.lost(false, cause),
            // The write has no timeout, so only the end of its session leaves the outcome unknown.
            _ if matches!(error, Error::Request(RequestError::Unknown(_))) => self.lost(true, None),
            _ => error,
        }
    }

    /// Returns the error for a write that has failed because the term is lost. `outcome_unknown`
    /// says whether the write may have been applied. The job learns of the loss in this way, and so
    /// counts as interrupted.
    pub(super) fn lost(&self, outcome_unknown: bool, cause: Option<&OpError>) -> Error {
        self.0.interrupt();
        let path = self.0.path.clone();
        Error::TermLost { path, outcome_unknown, cause: cause.cloned().map(Box::new) }
    }

    /// Returns the service, unless the term has ended. A suspended lease or a shutdown in progress
    /// does not count as the end, because a job may still save its progress then.
    pub(super) fn service(&self) -> Result<Arc<Inner>, Error> {
        let is_lost =
            self.0.ended.get().is_some() || self.0.ownership.lease_state() == LeaseState::Lost;
        match self.0.service.upgrade() {
            Some(service) if !is_lost => Ok(service),
            _ if self.client().is_forked() => Err(Error::Forked),
            // Report the same cause as the cluster does when a fence fails.
            Some(_) | None => {
                let cause =
                    OpError::GuardFailed { index: 0, path: self.0.ownership.path().clone() };
                Err(self.lost(false, Some(&cause)))
            }
        }
    }

    pub(super) fn client(&self) -> &Client {
        self.0.ownership.client()
    }

    pub(super) fn layout(&self) -> Layout {
        self.0.layout
    }

    pub(super) fn writer(&self) -> Writer {
        Writer::Term(self.clone())
    }
}

impl TermState {
    /// Records that the job has seen a reason to stop. The term then stays stopping, even if its
    /// lease is renewed.
    fn interrupt(&self) {
        if !self.was_interrupted.swap(true, Ordering::AcqRel) {
            self.stopping.set(());
        }
    }
}

impl Observable for Arc<TermState> {
    /// Every view of the state passes through here, so none can miss an interruption.
    fn state(&self, _: &Client) -> LeaseState {
        // The lease is read before the checks below, so that no deadline from after the end of the
        // term is reported. `note_lease` records the cause if the lease is not held.
        let lease = self.ownership.lease_state();
        self.note_lease(lease);

        // The last condition is for a leader whose job has never checked for notice. A shutdown
        // ends that term as soon as the job holds no inner lock.
        let is_over = self.ended.get().is_some()
            || self.terms_ended.get().is_some()
            || (self.shutdown_begun.get().is_some() && self.shutdown.lock().check_cut_off());
        let state = if is_over { LeaseState::Lost } else { lease };
        if !matches!(state, LeaseState::Held { .. }) {
            self.interrupt();
        }
        state
    }

    fn subscribe(&self, client: &Client, subscription: &mut Subscription) {
        subscription.add(&self.ended.on_set);
        subscription.add(&self.terms_ended.on_set);
        // The start of a shutdown changes the state only of a term that gets no notice.
        if self.shutdown.lock().skips_notice {
            subscription.add(&self.shutdown_begun.on_set);
        }
        self.ownership.subscribe(client, subscription);
    }
}

impl fmt::Debug for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let znode = self.0.ownership.path();
        f.debug_struct("Term")
            .field("znode", znode)
            .field("token", &self.token())
            .field("has_notice", &self.was_asked_to_stop())
            .finish()
    }
}
