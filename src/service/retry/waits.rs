//! The warnings about jobs that cannot run although their calls see no error
//! (docs/design/recipes.md, "Failed requests").
//!
//! The periodic check of the service finds such calls, so that they need no timers of their own.
//!
//! `ClaimAttempt::join` and `ClaimAttempt::claim` repeat a refused request themselves, so `Retrier`
//! never sees the refusal. A wait for another holder may take any time, but the cluster should
//! answer within seconds. The periodic check warns when a call has waited for the cluster, or the
//! session's lease has been suspended, for `WARN_AFTER`. The warning names the latest refusal as
//! the cause.

use std::{fmt, future::poll_fn, pin::Pin, sync::Arc, time::Duration};

use parking_lot::Mutex;
use slog::warn;

use super::{
    Cause, Job, WARN_AFTER,
    wakeups::Wakeups,
    warnings::{Warning, Warnings},
};
use crate::{
    base::{collections::SlabMap, path::Path},
    client::{Client, Error},
    service::{fitness::Monitored, inner::Inner},
};

/// The calls of a service that wait to run a job.
#[derive(Default)]
pub(in crate::service) struct Waits {
    /// The calls by the ids of their [`Wait`]s.
    calls: Mutex<SlabMap<u64, WaitingCall>>,
    warnings: Mutex<Warnings>,
    /// The time since which the lease of the session has been suspended.
    suspended_since: Mutex<Option<Duration>>,
}

/// One call's entry in [`Waits`], which is removed when this is dropped.
pub(in crate::service) struct Wait {
    /// Keeps the periodic check running.
    service: Monitored,
    id: u64,
    wakeups: Arc<Wakeups>,
}

/// The state of one waiting call.
#[derive(Clone)]
struct WaitingCall {
    job: Arc<Job>,
    /// The time since which the call has waited for the cluster, or `None` while it waits for
    /// another holder.
    awaits_cluster_since: Option<Duration>,
    wakeups: Arc<Wakeups>,
}

impl Waits {
    /// Warns of each call that has waited for the cluster for too long, or is not being polled. A
    /// call may wait for another holder for any time.
    pub(in crate::service) fn check(&self, service: &Inner) {
        let now = service.client.now();
        let suspended_since = self.track_suspension(service.session.is_suspended(), now);

        let mut overdue = Vec::new();
        let mut unpolled = Vec::new();
        for WaitingCall { job, awaits_cluster_since, wakeups } in self.calls.lock().values() {
            // The job of a drained instance is meant to wait. A drain does not hold back a lock.
            if !job.is_lock && service.fitness.is_drained(&job.path) {
                continue;
            }
            // `check` returns the time for which the call has been woken without being polled.
            if wakeups.check(now) >= WARN_AFTER {
                unpolled.push(Arc::clone(job));
                continue;
            }
            // A call that waits for another holder is overdue only while the lease is suspended,
            // because it would then not get the claim even if that holder is gone.
            let Some(since) = awaits_cluster_since.or(suspended_since) else { continue };
            // An ordinary start of the member is no reason for a warning, so `counts_from` leaves
            // out the time allowed for it.
            let delayed_since = service.client.shared().start.counts_from(since);
            if now.saturating_sub(delayed_since) >= WARN_AFTER {
                overdue.push((Arc::clone(job), since));
            }
        }

        // A logger may block, which must not keep calls from beginning or ending.
        for (job, since) in overdue {
            self.warn_with_cause(service, &job, since);
        }
        for job in unpolled {
            self.warn(&service.client, &job, Cause::NotPolled, &"its call is not being polled");
        }
    }

    /// Records whether the lease is suspended, and returns the time since which it has been.
    fn track_suspension(&self, is_suspended: bool, now: Duration) -> Option<Duration> {
        let mut since = self.suspended_since.lock();
        *since = if is_suspended { since.or(Some(now)) } else { None };
        *since
    }

    /// Returns whether a call waits for another holder, or has been waiting for the cluster since
    /// `time` or earlier. The reporter thus ignores a call that has only just begun, and may yet be
    /// granted or refused at once.
    pub(in crate::service) fn has_waiter_since(&self, time: Duration) -> bool {
        self.calls.lock().values().any(|call| call.has_waited_since(time))
    }

    /// Returns the paths of the calls that [`has_waiter_since`](Self::has_waiter_since) counts.
    pub(in crate::service) fn paths_since(&self, time: Duration) -> Vec<Path> {
        let waiting = self.calls.lock();
        let calls = waiting.values().filter(|call| call.has_waited_since(time));
        calls.map(|call| call.job.path.clone()).collect()
    }

    /// Returns whether a call was woken long ago, and has not been polled since.
    pub(in crate::service) fn has_unpolled_call(&self, now: Duration) -> bool {
        self.calls.lock().values().any(|call| call.wakeups.check(now) >= WARN_AFTER)
    }

    /// Logs that `job` cannot run, unless recent warnings have named this job already, or have
    /// named too many others.
    pub(super) fn warn(&self, client: &Client, job: &Job, cause: Cause, why: &dyn fmt::Display) {
        let Some(warning) = self.warnings.lock().admit(job, cause, client.now()) else { return };
        let remedy = match cause {
            Cause::Transient => "check the cluster's quorum, its disks and the network",
            Cause::Shortage => "free some room, or raise the limit",
            Cause::Permanent => "check its permissions",
            Cause::NotPolled => "await or drop the call, and do not block its executor",
        };
        let logger = client.shared().logger();
        match warning {
            Warning::OfJob if job.is_registration => {
                warn!(logger, "a registration is missing, and this instance keeps trying to create \
                    it: {remedy}"; "path" => %job.path, "why" => %why);
            }
            Warning::OfJob => {
                warn!(logger, "a job cannot run on this instance, which keeps trying: {remedy}";
                    "path" => %job.path, "why" => %why);
            }
            Warning::OfMany => {
                let waiting = self.calls.lock().len();
                warn!(logger, "more jobs cannot run on this instance than the log names: {remedy}";
                    "waiting_calls" => waiting, "why" => %why);
            }
        }
    }

    /// Warns with the most specific cause that is known of a wait that began at `since`.
    fn warn_with_cause(&self, service: &Inner, job: &Job, since: Duration) {
        let client = &service.client;
        // If the call has seen no error, the host may have retried a refusal on its behalf.
        let error = job.error_since(since).or_else(|| client.shared().retried.since(since));
        // A lock does not wait for a drain or a full disk to end, so neither explains its wait.
        let obstacle = if job.is_lock { None } else { service.fitness.obstacle(&job.path) };
        // The causes are tried in this order: the member is still starting, an obstacle, the latest
        // error, and a suspended lease. `check` skips drained jobs, so the obstacle is a full disk,
        // or a drain that has only just begun.
        if let Some(why) = client.shared().start.waits_for() {
            self.warn(client, job, Cause::Transient, &Error::NotStarted { why });
        } else if let Some(obstacle) = obstacle {
            self.warn(client, job, Cause::Transient, &obstacle);
        } else if let Some(error) = error {
            self.warn(client, job, Cause::of(&error), &error);
        } else if service.session.is_suspended() {
            self.warn(client, job, Cause::Transient, &"the session is not being renewed");
        } else {
            self.warn(client, job, Cause::Transient, &"its requests are not being answered");
        }
    }
}

impl WaitingCall {
    /// Returns whether the call waits for another holder, or has waited for the cluster since
    /// `time`.
    fn has_waited_since(&self, time: Duration) -> bool {
        self.awaits_cluster_since.is_none_or(|since| since <= time)
    }
}

impl Wait {
    pub(super) fn begin(service: &Arc<Inner>, job: Arc<Job>) -> Self {
        let id = service.client.next_id();
        let awaits_cluster_since = Some(service.client.now());
        let wakeups = Arc::<Wakeups>::default();
        let waiting = WaitingCall { job, awaits_cluster_since, wakeups: Arc::clone(&wakeups) };
        service.waits.calls.lock().insert(id, waiting);
        Self { service: service.monitored(), id, wakeups }
    }

    /// Awaits `future`. The service warns if the future is woken, and then not polled for
    /// [`WARN_AFTER`].
    pub(in crate::service) async fn observe<F: Future>(
        &self,
        mut future: Pin<&mut F>,
    ) -> F::Output {
        poll_fn(|cx| self.wakeups.poll(future.as_mut(), cx)).await
    }

    /// Records whether the call waits for other holders, which may take any time.
    pub(in crate::service) fn set_blocked(&self, is_blocked: bool) {
        let now = self.service.client.now();
        let mut waiting = self.service.waits.calls.lock();
        let entry = waiting.get_mut(&self.id).expect("only its owner removes an entry");
        entry.awaits_cluster_since =
            if is_blocked { None } else { entry.awaits_cluster_since.or(Some(now)) };
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        self.service.waits.calls.lock().remove(&self.id);
    }
}
