//! The timeout of a wait for other holders (docs/design/recipes.md, "Timeouts").
//!
//! A caller either gives up before it joins the queue, or leaves it in a batch with the others.
//! Until it is known to wait for other holders, it waits for the cluster, and its timeout does not
//! end the call.
//!
//! A handover of the lock must fit into the period, so that is at least the time of four writes,
//! even for a short timeout. It is rounded up to a power of two, such as 1/16 s or 1/8 s.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, SystemTime},
};

use crate::{
    base::path::Path,
    client::{Client, Error},
    core::request::RequestError,
    service::Service,
    sys::task::{Notify, Until},
};

/// The timeout of one call, which all its attempts share.
#[derive(Clone)]
pub(super) struct Timeout {
    duration: Duration,
    /// The end of the timeout, on the client's monotonic clock.
    expires_at: Duration,
    /// Whether the caller is known to wait for other holders, rather than for the cluster.
    is_blocked: Arc<AtomicBool>,
    /// Notified when `is_blocked` is set.
    on_blocked: Notify,
}

impl Timeout {
    pub(super) fn start(client: &Client, duration: Duration) -> Self {
        Self {
            duration,
            expires_at: client.now().saturating_add(duration),
            is_blocked: Arc::default(),
            on_blocked: Notify::default(),
        }
    }

    /// Returns whether the timeout may be over before the caller has joined a queue, which takes
    /// one write.
    pub(super) fn is_brief(&self, client: &Client) -> bool {
        self.duration <= client.shared().write_latency.allowance(1)
    }

    /// Fails if the timeout is over. This is for a caller that has found `path` taken, and has not
    /// joined its queue.
    pub(super) fn check(&self, client: &Client, path: &Path) -> Result<(), Error> {
        if client.now() < self.expires_at { Ok(()) } else { Err(self.error(path)) }
    }

    pub(super) fn set_blocked(&self, is_blocked: bool) {
        self.is_blocked.store(is_blocked, Ordering::Release);
        if is_blocked {
            self.on_blocked.notify_all();
        }
    }

    /// Waits until the caller has to give up, and returns the reason. This sleeps for the whole
    /// duration, so a call starts it only once, at its beginning, to cover all its attempts.
    pub(super) async fn expired(&self, service: &Service, path: &Path) -> Error {
        let client = service.client();
        client.sleep(self.duration).await;
        // The timeout is over, but a free lock is acquired even if its requests take longer. So
        // wait until the caller is blocked at a batch, or the requests time out, which gives `Err`.
        let batch = self.blocked_at_batch(service).until(requests_time_out(client)).await;
        if client.is_stopped() {
            // A sleep also ends when the host stops. The call leaves no write whose outcome
            // matters.
            Error::stopped_without_effect()
        } else if batch.is_ok() || self.is_blocked() {
            self.error(path)
        } else {
            // The cluster has not said whether the lock is free. If the member is still starting,
            // the error says why.
            client.shared().start.timeout_error(RequestError::TimedOut)
        }
    }

    /// Waits until the caller is blocked at one of the times at which waiters give up together.
    async fn blocked_at_batch(&self, service: &Service) {
        loop {
            self.on_blocked.wait_for(|| self.is_blocked().then_some(())).await;
            // A caller with a zero timeout has joined only because it saw no queue. It cannot keep
            // a queue overloaded, so it need not wait for a batch.
            if self.duration.is_zero() {
                return;
            }
            service.client().sleep(delay_to_batch(service)).await;
            // The caller may have reached the front of the queue during the sleep.
            if self.is_blocked() {
                return;
            }
        }
    }

    fn is_blocked(&self) -> bool {
        self.is_blocked.load(Ordering::Acquire)
    }

    fn error(&self, path: &Path) -> Error {
        Error::NotAcquired { path: path.clone(), timeout: self.duration }
    }
}

/// Waits for as long as the cluster may take to report whether a lock is free. That is the request
/// timeout, and some more time if writes are slow but have succeeded recently.
async fn requests_time_out(client: &Client) {
    client.call_times_out().await;
    let latency = &client.shared().write_latency;
    if latency.is_recent(client.now()) {
        client.sleep(latency.allowance(FURTHER_WRITES_MAX)).await;
    }
}

/// Returns the time until the next multiple of a period that spans several writes, so that a lock
/// can change hands between two batches.
///
/// Periods are powers of two in wall-clock time, so that those of different instances coincide.
fn delay_to_batch(service: &Service) -> Duration {
    // The period is at least the time of four writes. `sustained_allowance` ignores a single slow
    // write, which would otherwise lengthen a whole wait.
    let period_min = service.client().shared().write_latency.sustained_allowance(2);
    let mut period = BATCH_PERIOD_MIN;
    while period < period_min {
        period *= 2;
    }
    let now = service.system_time().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let delay = now.as_nanos().next_multiple_of(period.as_nanos()) - now.as_nanos();
    u64::try_from(delay).map_or(period, Duration::from_nanos)
}

/// The number of writes for which a call gets time after the request timeout, if writes keep
/// succeeding. A call may have to create the parents of its lock, and each parent takes up to two
/// writes: a create that fails because its own parent is missing, and the retry. The number
/// is fixed, and does not depend on the depth of the lock's path.
const FURTHER_WRITES_MAX: u32 = 8;
/// The shortest period between two batches. It is 1/256 s, so that doubling it reaches whole
/// seconds.
const BATCH_PERIOD_MIN: Duration = Duration::from_nanos(3_906_250);
