//! The handle of an election, and the task that campaigns for it (docs/design/service.md, "Guards
//! and candidates").
//!
//! A [`Candidate`] only reads state that its [`Campaign`] publishes. The campaign runs on the host
//! and makes the same [`JobCall`] as `Service::lead`, so both wait, retry and release in the same
//! way.

use std::{fmt, mem, sync::Arc};

use futures_lite::future::or;
use futures_util::FutureExt;
use parking_lot::Mutex;
use slog::warn;

use super::{
    Operation, Term,
    inner::Latch,
    job::{JobCall, Kind, check_released},
    recipes::ClaimRequest,
};
use crate::{
    base::path::Path,
    client::{Client, Completion, Error},
    sys::task::{Notify, Until},
};

/// This instance's place in an election. See
/// [`Service::join_election`](super::Service::join_election).
///
/// It campaigns in the background, and again after each loss, until it [resigns](Self::resign), its
/// last clone is dropped, or the service shuts down. An error that would end
/// [`lead`](super::Service::lead) also ends the campaign. It is logged, and
/// [`elected`](Self::elected) returns it. Clones are cheap, and share one place.
///
/// **A candidate cannot stop the code that relies on it.** It steps down at once at a shutdown or a
/// drain, so the leadership can move during a request, even before the deadline of its lease. Work
/// that must not overlap needs the writes of the [term](Self::term), its
/// [fencing token](Term::token), or [`lead`](super::Service::lead), whose job gets time to finish.
///
/// On a full disk, it steps down when a job would get notice. It campaigns again afterwards, and
/// after a drain. Without a failure policy, `Term::fail` ends the campaign. Like a guard, a
/// candidate appears in `quorate jobs`, and keeps its claim if your code hangs.
///
/// ```no_run
/// # async fn example(service: quorate::Service) -> Result<(), quorate::Error> {
/// let candidate = service.join_election("/leader", "10.0.0.1:8080").await?;
///
/// // In a request handler:
/// match candidate.term() {
///     Some(term) => term.put("/config/price", "12").await?,
///     None => println!("another instance leads"),
/// }
///
/// candidate.resign().await
/// # }
/// ```
///
/// The manual lists [all events](crate::manual::jobs#what-happens-to-a-job).
#[derive(Clone)]
#[must_use = "dropping its last clone resigns"]
pub struct Candidate(Arc<Owner>);

/// Resigns when the last clone of a [`Candidate`] is dropped.
struct Owner {
    shared: Arc<Shared>,
    client: Client,
}

/// The state that the handles share with their [`Campaign`].
struct Shared {
    path: Path,
    state: Mutex<CampaignState>,
    /// Notified when `state` is replaced.
    changed: Notify,
    /// Set once the campaign has ended, and the deletion of its znode has completed or timed out.
    /// It has an error only if the cluster has refused the deletion.
    released: Latch<Result<(), Error>>,
}

/// The progress of a campaign, as its handles see it.
#[derive(Clone)]
enum CampaignState {
    NeverElected,
    /// The latest term, which may be over.
    Elected(Term),
    /// The reason why there will be no further term. This is final.
    Ended(Error),
}

/// The task that makes the call of `lead`, with a job that publishes its term and waits for notice.
struct Campaign {
    shared: Arc<Shared>,
    call: JobCall,
}

impl Candidate {
    /// Starts to campaign. The result completes once it is known whether this instance leads.
    pub(super) fn join(mut request: ClaimRequest, path: Path) -> Completion<Self> {
        let client = request.service.client().clone();
        // This completes once the instance is drained or cannot write.
        let becomes_unfit = request.service.inner.fitness.lost(&path);
        // The request sets this latch when it finds another candidate ahead of it.
        let queued_behind_other = Latch::new();
        request.on_blocked = Some(queued_behind_other.clone());

        let shared = Arc::new(Shared {
            path,
            state: Mutex::new(CampaignState::NeverElected),
            changed: Notify::default(),
            released: Latch::new(),
        });
        let call = JobCall::new(request, Kind::Leadership);
        client.spawn(Campaign { shared: Arc::clone(&shared), call }.run());

        let candidate = Self(Arc::new(Owner { shared, client: client.clone() }));
        // The task owns the only handle, so dropping the completion resigns.
        client.run_cancellable(async move {
            // The outcome is known once this instance leads, waits behind another candidate, or
            // stays out because it is drained or cannot write.
            let does_not_lead = or(queued_behind_other.wait(), becomes_unfit).map(Ok);
            let leads = candidate.elected().map(|elected| elected.map(drop));
            or(leads, does_not_lead).await?;
            Ok(candidate)
        })
    }

    /// Returns whether this instance leads at this moment.
    ///
    /// This only reads local state and the clock, and never waits, so a request handler can call it
    /// for each request. It is true while the term is held and has no [notice](Term::stopping).
    #[doc(alias = "hasLeadership", alias = "is_leading")]
    pub fn is_leader(&self) -> bool {
        self.term().is_some()
    }

    /// Returns the current term, if this instance [leads](Self::is_leader).
    ///
    /// The term has the fencing token and the fenced writes. It ends with this leadership, and a
    /// later leadership has a new term.
    pub fn term(&self) -> Option<Term> {
        self.0.shared.leadership()?.ok()
    }

    /// Waits, without a timeout, until this instance leads, and returns the term. This is cancel
    /// safe.
    ///
    /// To follow all changes, alternate between this and [`Term::stopping`]. On a thread, use
    /// [`wait`](Operation::wait) and [`Term::states`].
    ///
    /// # Errors
    ///
    /// Fails once the campaign has ended: with [`Error::PlaceLost`] after a resignation, and
    /// otherwise as [`lead`](super::Service::lead) does. All later calls fail in the same way.
    ///
    /// ```no_run
    /// # async fn example(candidate: quorate::service::Candidate) -> Result<(), quorate::Error> {
    /// loop {
    ///     let term = candidate.elected().await?;
    ///     println!("leading, with fencing token {}", term.token());
    ///     term.stopping().await;
    ///     println!("no longer leading");
    /// }
    /// # }
    /// ```
    #[doc(alias = "await_leadership", alias = "changed")]
    pub fn elected(&self) -> Operation<'static, Term> {
        let shared = Arc::clone(&self.0.shared);
        let elected = async move { shared.changed.wait_for(|| shared.leadership()).await };
        Operation::new(&self.0.client, elected)
    }

    /// Leaves the election for good, for all clones. A current term ends at once.
    ///
    /// The result completes when this instance's place has been deleted. The deletion follows the
    /// service's earlier writes, so the next leader sees them. After those, the result waits for at
    /// most the request timeout. If that time passes, the result is `Ok`, and the deletion
    /// continues in the background, as it does if the result is dropped.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::NotReleased`] if the cluster refuses the deletion, and with
    /// [`Error::Closed`] if the member stops during the wait.
    #[doc(alias = "step_down")]
    pub fn resign(&self) -> Completion<()> {
        self.0.shared.end(Error::PlaceLost);
        let released = self.0.shared.released.clone();
        // The host may have stopped since, and would then run no task.
        if let Some(result) = released.get() {
            return Completion::ready(result);
        }
        self.0.client.run_cancellable(async move { released.wait().await })
    }
}

impl fmt::Debug for Candidate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Candidate")
            .field("path", &self.0.shared.path)
            .field("is_leader", &self.is_leader())
            .finish()
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        self.shared.end(Error::PlaceLost);
    }
}

impl Shared {
    /// Returns the term if this instance leads, the error if the campaign has ended, and `None`
    /// while it waits.
    fn leadership(&self) -> Option<Result<Term, Error>> {
        // The state is cloned because `is_stopping` can call wakers, which must not happen under
        // the lock.
        let state = self.state.lock().clone();
        match state {
            // Once a term is stopping, it never leads again, and the campaign gives it up.
            CampaignState::Elected(term) if !term.is_stopping() => Some(Ok(term)),
            CampaignState::NeverElected | CampaignState::Elected(_) => None,
            CampaignState::Ended(error) => Some(Err(error)),
        }
    }

    /// Replaces the state, unless the campaign has ended. Returns the previous state if it was
    /// replaced.
    fn advance(&self, next: CampaignState) -> Option<CampaignState> {
        let mut state = self.state.lock();
        if matches!(*state, CampaignState::Ended(_)) {
            return None;
        }
        let previous = mem::replace(&mut *state, next);
        drop(state);
        self.changed.notify_all();
        Some(previous)
    }

    /// Ends the campaign and its current term. Only the first `reason` is kept.
    fn end(&self, reason: Error) {
        if let Some(CampaignState::Elected(term)) = self.advance(CampaignState::Ended(reason)) {
            term.end();
        }
    }

    fn has_ended(&self) -> bool {
        matches!(*self.state.lock(), CampaignState::Ended(_))
    }

    /// Waits until the campaign has ended.
    async fn ended(&self) {
        self.changed.wait_for(|| if self.has_ended() { Some(()) } else { None }).await;
    }
}

impl Campaign {
    /// Serves one term after another until the campaign ends, and then reports its last release.
    async fn run(mut self) {
        let service = Arc::clone(&self.call.request.service.inner);
        // Wait until the znodes that this service is deleting at the path are gone. Otherwise this
        // campaign could queue behind a candidate that the service has just dropped, and `join`
        // would complete without the leadership. The task of that candidate was woken before this
        // one, so its deletion is already recorded. If the deletion fails, the znode really is
        // ahead, so the error is ignored.
        let _ = service.releases.wait(&self.shared.path).until(self.shared.ended()).await;

        while !self.shared.has_ended() {
            if let Err(error) = self.serve_term().await {
                self.log_end(&error);
                self.shared.end(error);
            }
        }

        // The campaign's znode is being deleted by now, whether it had won or still waited.
        let released = service.releases.wait(&self.shared.path).await;
        self.shared.released.set(check_released(released));
    }

    /// Waits for the leadership, and keeps it until it gets notice, is lost or is resigned. Fails
    /// with an error that must end the campaign.
    async fn serve_term(&mut self) -> Result<(), Error> {
        // `until` gives `Err` if the campaign ends first.
        let Ok(acquired) = self.call.acquire().until(self.shared.ended()).await else {
            return Ok(());
        };

        let mut job = acquired?;
        let term = job.term().clone();
        // No work runs under this job, so a shutdown ends the term at once, without the time that
        // notice usually gives.
        term.always_skip_notice();
        // `advance` fails if the candidate has resigned meanwhile. The term then ends at once.
        if self.shared.advance(CampaignState::Elected(term.clone())).is_some() {
            term.stopping().await;
        }

        // This adds the release to `service.releases`. `run` waits for it there, and passes the
        // result to `resign`.
        job.track_release();
        // `None` stands for a job without output. The leadership is then sought again, unless this
        // returns an error because the term has failed.
        self.call.end::<()>(job, None)?;
        Ok(())
    }

    /// Logs the `error` that ends the campaign. An application that only asks whether it leads
    /// would otherwise never learn why it does not.
    fn log_end(&self, error: &Error) {
        // A shutdown is no fault, and a stopped host and a failed job are logged where they occur.
        if matches!(error, Error::ServiceClosed | Error::Closed { .. } | Error::JobFailed { .. }) {
            return;
        }
        let logger = self.call.request.service.client().shared().logger();
        warn!(logger, "a candidate has left its election because of an error: remove the cause, \
            and join again or restart this instance"; "path" => %self.shared.path, "why" => %error);
    }
}

impl Drop for Campaign {
    /// A host that stops drops its tasks, and the handles must then not wait for ever. The `false`
    /// says that the error leaves no write with an unknown outcome.
    fn drop(&mut self) {
        self.shared.end(Error::stopped_without_effect());
        // The znode of a stopped host is deleted when its session ends.
        self.shared.released.set(Ok(()));
    }
}
