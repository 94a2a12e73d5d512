//! The facts about a term that the reporter needs: the loss of its claim, and the polls of its job.
//!
//! The reporter logs losses, and warns of a poll that blocks its thread. A shutdown that blocks the
//! thread of a job's last poll does not wait for that job, which that thread cannot poll meanwhile.

use std::{
    sync::atomic::Ordering,
    task::{Context, Waker},
    thread,
};

use slog::Logger;

use super::{Term, TermState};
use crate::{client::LeaseState, core::request::Detach};

/// The reason why a claim has ended before its job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::service) enum Loss {
    /// The znode was deleted while the session lived.
    Deleted,
    /// The lease ran out, and the session may or may not have expired.
    Unconfirmed,
    /// The cluster has expired the session.
    Expired,
    /// The session has ended for another reason.
    SessionEnded,
}

impl Loss {
    pub(in crate::service) const ALL: [Self; 4] =
        [Self::Deleted, Self::Unconfirmed, Self::Expired, Self::SessionEnded];

    /// Returns the value of the label `cause` in the metric of losses.
    pub(in crate::service) fn label(self) -> &'static str {
        match self {
            Self::Deleted => "deleted",
            Self::Unconfirmed => "unconfirmed",
            Self::Expired => "expired",
            Self::SessionEnded => "session_ended",
        }
    }

    /// Returns the explanation for the log.
    pub(in crate::service) fn description(self) -> &'static str {
        match self {
            Self::Deleted => "another client has deleted its znode, as `quorate evict` does",
            Self::Unconfirmed => {
                "the session was not renewed within its TTL: check the cluster's quorum, the \
                 network, and whether this process was paused"
            }
            Self::Expired => {
                "the session has expired: check the network, and whether this process was paused"
            }
            Self::SessionEnded => {
                "the session has ended, because its member has stopped or lags, or the cluster \
                 was restored"
            }
        }
    }
}

impl Term {
    /// Returns the cause if the claim has ever been seen not to be held.
    pub(in crate::service) fn loss(&self) -> Option<Loss> {
        self.0.note_lease(self.0.ownership.lease_state());
        self.0.loss.get().copied().flatten()
    }

    /// Records that the service itself is about to delete the claim, so that this is not reported
    /// as a loss.
    pub(in crate::service) fn expect_deletion(&self) {
        // `loss` can be set only once, so storing `None` keeps `note_lease` from recording a cause.
        let _ = self.0.loss.set(None);
    }

    /// Runs one poll of an async job within [`catch`](Self::catch), which turns a panic into a
    /// failure of the term. The poll is counted, so that the reporter can notice if it takes long.
    pub(in crate::service) fn catch_poll<T>(
        &self,
        cx: &mut Context<'_>,
        poll: impl FnOnce(&mut Context<'_>) -> T,
    ) -> Option<T> {
        self.note_polling_thread();
        self.0.job_waker.register(cx.waker());
        // The count is odd from here until the poll has returned.
        self.0.polls.fetch_add(1, Ordering::Relaxed);
        self.0.reporter_waker.wake();
        let output = self.catch(|| poll(cx));
        self.0.polls.fetch_add(1, Ordering::Relaxed);
        output
    }

    /// Records that the calling thread polls the job.
    pub(in crate::service) fn note_polling_thread(&self) {
        *self.0.polled_on.lock() = Some(thread::current().id());
    }

    /// Counts an async job as polled by the calling thread, until its next poll. A blocking job, or
    /// one that is being polled now, is left as it is.
    ///
    /// Dropping the future of a `Service` method starts a shutdown if its job owns the `Member`.
    /// No other thread can poll the jobs of that future, so waiting for them would be in vain. The
    /// shutdown cannot tell which jobs those are, so it calls this for all jobs.
    pub(in crate::service) fn assume_polling_thread(&self) {
        let mut polled_on = self.0.polled_on.lock();
        if polled_on.is_some() && self.poll_in_progress().is_none() {
            *polled_on = Some(thread::current().id());
        }
    }

    /// Returns whether this is an async job whose last poll was on the calling thread.
    pub(in crate::service) fn was_polled_on_this_thread(&self) -> bool {
        *self.0.polled_on.lock() == Some(thread::current().id())
    }

    /// Asks the executor of an async job to poll it.
    pub(in crate::service) fn wake_job(&self) {
        if let Some(waker) = self.0.job_waker.take() {
            crate::sys::task::wake(waker);
        }
    }

    /// Wakes `waker` once, when the next poll of the job begins or the loss of its claim is seen.
    pub(in crate::service) fn wake_on_change(&self, waker: &Waker) {
        self.0.reporter_waker.register(waker);
    }

    /// Returns a number that identifies the current poll of the job, if it is being polled.
    pub(in crate::service) fn poll_in_progress(&self) -> Option<u64> {
        let polls = self.0.polls.load(Ordering::Relaxed);
        if polls % 2 == 1 { Some(polls) } else { None }
    }

    pub(in crate::service) fn logger(&self) -> Logger {
        self.client().shared().logger()
    }
}

impl TermState {
    /// Records the cause of the loss, the first time that `lease`, the state of the claim, is not
    /// held.
    pub(super) fn note_lease(&self, lease: LeaseState) {
        if matches!(lease, LeaseState::Held { .. }) {
            return;
        }
        let session = self.ownership.session();
        let loss = match (session.over(), session.state(self.ownership.client())) {
            (Some(Detach::Expired), _) => Loss::Expired,
            (_, LeaseState::Lost) => Loss::SessionEnded,
            // The session is healthy, so only the claim's znode can be gone.
            (_, LeaseState::Held { .. }) if lease == LeaseState::Lost => Loss::Deleted,
            _ => Loss::Unconfirmed,
        };
        if self.loss.set(Some(loss)).is_ok() {
            self.reporter_waker.wake();
        }
    }
}
