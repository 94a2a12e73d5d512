//! The order in which the updates and transactions that contend for a subtree make their attempts
//! (docs/design/recipes.md, "Updates and transactions").
//!
//! A caller has *overrun* if it takes much longer than an attempt should, for example because the
//! application does not poll it. The queues only prevent conflicts, so it is safe for the others to
//! go on without such a caller.
//!
//! Each attempt also reads whether the lock in the cluster has contenders, and joins its queue if
//! so. The data of the holder's znode says how long the holder may need, and a waiter deletes the
//! znode of a holder that takes longer.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use parking_lot::Mutex;

use super::{
    inner::Inner,
    priority::{BusyQueues, Holder, Scope, cluster_queue, queue_name},
    registry::Registered,
};
use crate::{
    base::{collections::SlabMap, op::List, path::Path},
    client::{Acquire, Error, Position},
    client::{LeaseState, call::Start},
    core::{recipes::Layout, recipes::layout::ContenderRole, request::Consistency},
    sys::task::{Notify, Until},
};

/// The calls of a service that contend for one subtree.
#[derive(Default)]
pub(super) struct LocalQueue {
    /// The calls by their ids, which grow in order of arrival, each with its `became_first`. The
    /// first may make attempts.
    calls: SlabMap<u64, Notify>,
    /// The time at which the first call has overrun, and the others stop waiting for it.
    overruns_at: Duration,
    /// The lock in the cluster, if the service holds it. It passes from call to call.
    cluster_lock: Option<ClusterLock>,
    /// The id and the scope of the first call, once it has asked for that lock.
    priority: Option<(u64, Scope)>,
}

/// The lock in the cluster that lets one service make attempts.
struct ClusterLock {
    guard: Position,
    /// The time after which the lock is released instead of being passed to the next call.
    ends_at: Duration,
    scope: Scope,
}

/// One call in the local queue. Dropping this lets the next call proceed.
pub(super) struct QueuedUpdate {
    service: Arc<Inner>,
    root: Path,
    pub(super) scope: Scope,
    queue: Registered<Mutex<LocalQueue>>,
    id: u64,
    /// Notified when this call has become the first.
    became_first: Notify,
    /// The path of the lock in the cluster. `None` once this call has failed to join its queue,
    /// after which it goes on without that lock.
    cluster_queue: Option<Path>,
}

impl LocalQueue {
    /// Returns the id of the call that has priority over a write to the `touched` paths.
    pub(super) fn priority(&self, touched: &BTreeSet<&str>, now: Duration) -> Option<u64> {
        let (id, scope) = self.priority.as_ref()?;
        (now < self.overruns_at && scope.is_touched(touched)).then_some(*id)
    }
}

impl QueuedUpdate {
    /// Appends a call to the local queue of `path`.
    pub(super) fn new(service: &Arc<Inner>, path: &Path) -> Self {
        let queue = service.updates.get_or_create(path, Mutex::default);
        let became_first = Notify::default();
        let mut locked = queue.lock();
        let id = service.client.next_id();
        if locked.calls.is_empty() {
            locked.overruns_at = service.client.now() + overrun_timeout(service, Duration::ZERO);
        }
        locked.calls.insert(id, became_first.clone());
        drop(locked);

        let cluster_queue = cluster_queue(&queue_name(path.as_str()));
        Self {
            service: Arc::clone(service),
            root: path.clone(),
            scope: Scope::default(),
            queue,
            id,
            became_first,
            cluster_queue,
        }
    }

    /// Returns the root of the subtree.
    pub(super) fn root(&self) -> &Path {
        &self.root
    }

    /// Waits until this call is the first of its service, or the first has overrun.
    pub(super) async fn wait(&self) {
        let client = &self.service.client;
        while !self.is_first() && !client.is_stopped() {
            let left = self.queue.lock().overruns_at.saturating_sub(client.now());
            if left.is_zero() {
                return;
            }
            let first = self.became_first.wait_for(|| self.is_first().then_some(()));
            // The loop finds out which of the two has happened.
            let _ = first.until(client.sleep(left)).await;
        }
    }

    /// Asks the later calls to wait for another attempt, which takes about `attempt_duration`.
    pub(super) fn extend(&self, attempt_duration: Duration) {
        if self.is_first() {
            let overruns_at =
                self.service.client.now() + overrun_timeout(&self.service, attempt_duration);
            self.queue.lock().overruns_at = overruns_at;
        }
    }

    /// Returns whether the lock in the cluster has contenders, behind which this call must wait.
    pub(super) fn is_behind(&self, busy: &BusyQueues) -> bool {
        busy.queue_of(self.root.as_str()).is_some() && self.queue_to_join().is_some()
    }

    /// Waits for the lock in the cluster, for attempts that take about `attempt_duration`.
    /// Returns without the lock if it cannot be used, for example because of an ACL.
    ///
    /// # Errors
    ///
    /// Fails if a read times out.
    pub(super) async fn wait_in_cluster(
        &mut self,
        attempt_duration: Duration,
    ) -> Result<(), Error> {
        if self.is_first() {
            let mut queue = self.queue.lock();
            queue.priority = Some((self.id, self.scope.clone()));
            // An inherited lock is useless if it announces other znodes.
            let useless = queue.cluster_lock.take_if(|lock| !lock.scope.covers(&self.scope));
            drop(queue);
            drop(useless);
        }
        let Some(path) = self.queue_to_join().cloned() else { return Ok(()) };
        let client = &self.service.client;
        let timeout = client.sleep(overrun_timeout(&self.service, Duration::ZERO));
        // The lock needs a session. Without one, go on, and let the update's own write report the
        // cause.
        let Ok(Ok(session)) = self.service.session().until(timeout).await else { return Ok(()) };

        // The calls of this service pass the lock on to each other for at least the time that it
        // costs: one write to acquire it, and one to release it.
        let sharing_time = SHARING_TIME_MIN.max(client.shared().write_latency.allowance(2));
        // The last call to inherit the lock may start just before the sharing ends. The data of the
        // claim tells the waiters the total.
        let hold_time = sharing_time + overrun_timeout(&self.service, attempt_duration);
        // All services must name the lock's znodes alike, whichever layout their own locks use.
        let place = session.contend(Start::Join {
            layout: Layout::Curator,
            role: ContenderRole::Lock,
            path: path.clone(),
            data: self.scope.announce(hold_time).into(),
        });

        match self.acquire(&path, place, attempt_duration).await? {
            Some(guard) => {
                let lock = ClusterLock {
                    guard,
                    ends_at: client.now() + sharing_time,
                    scope: self.scope.clone(),
                };
                // An earlier lock that was lost is dropped outside the queue's mutex.
                let lost = self.queue.lock().cluster_lock.replace(lock);
                drop(lost);
            }
            None => self.cluster_queue = None,
        }
        self.extend(attempt_duration);
        Ok(())
    }

    /// Waits until `place` holds the lock, and deletes each holder that takes longer than it has
    /// announced. Returns `None` if the lock cannot be used.
    async fn acquire(
        &self,
        path: &Path,
        mut place: Acquire,
        attempt_duration: Duration,
    ) -> Result<Option<Position>, Error> {
        let client = &self.service.client;
        // Joining the queue takes several requests, so it gets twice the usual time.
        let joins_by = client.now() + 2 * overrun_timeout(&self.service, Duration::ZERO);
        let mut holder = Holder::default();
        loop {
            // The later calls of this service must keep waiting while this one does.
            self.extend(attempt_duration);
            let list_later = async {
                client.sleep(CHECK_INTERVAL).await;
                client.list(List::of(path.clone()).with_data(), Consistency::Linearizable).await
            };
            let listing = match (&mut place).until(list_later).await {
                Ok(guard) => return Ok(guard.ok()),
                Err(listing) => listing,
            };

            let children = match listing {
                Ok(page) => page.children,
                Err(error) if error.is_no_node() => Vec::new(),
                // There is no quorum, so the update itself would fail too.
                Err(error) if error.is_transient() => return Err(error),
                // An ACL, for example, hides the queue.
                Err(_) => return Ok(None),
            };

            // `ahead` is `None` until this call has joined the queue and read it. If that takes too
            // long, the member probably refuses writes. The update's own write will report that.
            if place.ahead().is_none() && client.now() >= joins_by {
                return Ok(None);
            }

            if holder.look(client, path, children).await.is_err() {
                return Ok(None);
            }
        }
    }

    /// Returns the queue in the cluster, if this call is the one that would have to join it.
    fn queue_to_join(&self) -> Option<&Path> {
        let has_lock = self.queue.lock().cluster_lock.as_ref().is_some_and(ClusterLock::is_held);
        if has_lock || !self.is_first() {
            return None;
        }
        self.cluster_queue.as_ref()
    }

    fn is_first(&self) -> bool {
        self.queue.lock().calls.keys().next() == Some(&self.id)
    }
}

impl ClusterLock {
    fn is_held(&self) -> bool {
        matches!(self.guard.ownership().lease_state(), LeaseState::Held { .. })
    }
}

impl Drop for QueuedUpdate {
    fn drop(&mut self) {
        let now = self.service.client.now();
        let mut queue = self.queue.lock();
        let was_first = queue.calls.keys().next() == Some(&self.id);
        queue.calls.remove(&self.id);
        if !was_first {
            return;
        }

        queue.priority = None;
        queue.overruns_at = now + overrun_timeout(&self.service, Duration::ZERO);
        let next = queue.calls.values().next().cloned();
        // The next call inherits the lock in the cluster, but only for a while, so that other
        // services are not starved.
        let is_expired = queue.cluster_lock.as_ref().is_some_and(|lock| now >= lock.ends_at);
        let released = if next.is_none() || is_expired { queue.cluster_lock.take() } else { None };
        drop(queue);

        drop(released);
        if let Some(next) = next {
            next.notify_all();
        }
    }
}

/// Returns the time after which a caller whose attempts take about `attempt_duration` has overrun.
/// It allows for two writes and for three attempts, since their time varies.
fn overrun_timeout(service: &Inner, attempt_duration: Duration) -> Duration {
    OVERRUN_TIMEOUT_MIN + service.client.shared().write_latency.allowance(2) + 3 * attempt_duration
}

/// The least time for which the calls of a service pass the lock in the cluster on to each other.
const SHARING_TIME_MIN: Duration = Duration::from_millis(50);
/// The part of the overrun timeout that does not depend on the latency. It covers an ordinary delay
/// in scheduling the caller.
pub(super) const OVERRUN_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// The interval at which a waiter in the cluster looks at the holder. Each look is a linearizable
/// read, and a holder that has overrun is deleted up to two intervals late.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
