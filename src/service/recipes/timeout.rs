//! The timeout of a wait for other holders.
//!
//! In an overloaded queue, the first waiter is always about to time out. If each left on time, the
//! next would have left too before it saw that, and nobody would get the free lock. A caller
//! therefore either gives up before it joins the queue, or leaves it in a batch with the others.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, SystemTime},
};

use crate::{
    client::{Client, Error},
    path::Path,
    request::RequestError,
    service::Service,
    task::{Notify, Until},
};

/// The timeout of one call, which all its attempts share.
#[derive(Clone)]
pub(super) struct Timeout {
    duration: Duration,
    expires_at: Duration,
    /// Whether the caller is known to wait for other holders, rather than for the cluster.
    is_blocked: Arc<AtomicBool>,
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

    /// Returns whether the timeout may be over before the caller has joined a queue.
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

    /// Waits until the caller has to give up, and returns the reason.
    pub(super) async fn expired(&self, service: &Service, path: &Path) -> Error {
        let client = service.client();
        client.sleep(self.duration).await;
        // A free lock is acquired even if its requests take longer than the timeout.
        let waited = self.blocked_at_batch(service).until(requests_time_out(client)).await;
        if client.is_stopped() {
            Error::stopped(false)
        } else if waited.is_ok() || self.is_blocked() {
            self.error(path)
        } else {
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
    let wanted = service.client().shared().write_latency.sustained_allowance(2);
    let mut period = BATCH_PERIOD_MIN;
    while period < wanted {
        period *= 2;
    }
    let now = service.system_time().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let delay = now.as_nanos().next_multiple_of(period.as_nanos()) - now.as_nanos();
    u64::try_from(delay).map_or(period, Duration::from_nanos)
}

/// The writes for which a claim gets time after the request timeout, if they keep succeeding. Each
/// missing parent takes two.
const FURTHER_WRITES_MAX: u32 = 8;
/// 1/256 s, so that whole seconds are among the periods.
const BATCH_PERIOD_MIN: Duration = Duration::from_nanos(3_906_250);
