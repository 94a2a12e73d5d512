//! The order in which concurrent updates of one znode make their attempts (docs/design/recipes.md,
//! "Updates").
//!
//! The calls of one service wait in a local queue. The first of them also waits in a queue in the
//! cluster, once any service has lost repeatedly. Both only prevent conflicts: each write is still
//! conditional, so a caller that holds up either queue is passed.

use std::{collections::BTreeMap, str, time::Duration};

use parking_lot::Mutex;

use super::{inner::Inner, registry::Registered};
use crate::{
    client::{Acquire, Error, LockGuard},
    op::List,
    path::Path,
    recipes::{Layout, State, layout::sequence},
    request::Consistency,
    task::{Notify, Until},
};

/// The updates of one znode that a service has in progress.
#[derive(Default)]
pub(super) struct LocalQueue {
    /// In order of arrival. The first has the turn.
    calls: BTreeMap<u64, Notify>,
    /// The time from which the others stop waiting for the first.
    stalls_at: Duration,
    /// The service's turn in the cluster, which passes from call to call.
    place: Option<Place>,
}

struct Place {
    guard: LockGuard,
    /// The time from which it is not passed on.
    ends_at: Duration,
}

/// The membership of one call in the local queue.
pub(super) struct Turn<'a> {
    service: &'a Inner,
    queue: Registered<Mutex<LocalQueue>>,
    id: u64,
    is_first: Notify,
    /// The path of the queue in the cluster. `None` once this call has failed to join it.
    cluster_queue: Option<Path>,
}

impl<'a> Turn<'a> {
    pub(super) fn new(service: &'a Inner, path: &Path) -> Self {
        let queue = service.updates.get_or_create(path, Mutex::default);
        let is_first = Notify::default();
        let mut locked = queue.lock();
        let id = service.client.next_id();
        if locked.calls.is_empty() {
            locked.stalls_at = service.client.now() + patience(service, Duration::ZERO);
        }
        locked.calls.insert(id, is_first.clone());
        drop(locked);
        // Paths with the same checksum share a queue, which costs only time.
        let text = format!("{CLUSTER_QUEUES}/{:08x}", crc32c::crc32c(path.as_str().as_bytes()));
        Self { service, queue, id, is_first, cluster_queue: Path::new(&text).ok() }
    }

    /// Waits until this call is the first of its service, or the first has stalled.
    pub(super) async fn wait(&self) {
        let client = &self.service.client;
        while !self.is_first() && !client.is_stopped() {
            let left = self.queue.lock().stalls_at.saturating_sub(client.now());
            if left.is_zero() {
                return;
            }
            let first = self.is_first.wait_for(|| self.is_first().then_some(()));
            // The loop finds out which of the two has happened.
            let _ = first.until(client.sleep(left)).await;
        }
    }

    /// Asks the later calls to wait for another attempt, which takes about `attempt`.
    pub(super) fn extend(&self, attempt: Duration) {
        if self.is_first() {
            let stalls_at = self.service.client.now() + patience(self.service, attempt);
            self.queue.lock().stalls_at = stalls_at;
        }
    }

    /// Starts to find out whether this call must wait for other services.
    pub(super) fn others_wait(&self) -> impl Future<Output = bool> + Send + use<> {
        let read = self.queue_to_join().map(|path| {
            // A stale result only costs a conflict.
            self.service.client.exists(path, Consistency::Local)
        });
        async move {
            let Some(read) = read else { return false };
            read.await.ok().flatten().is_some_and(|stat| stat.children > 0)
        }
    }

    /// Waits for the service's turn in the cluster, for attempts that take about `attempt`. Returns
    /// without it if the queue cannot be used, for example because of an ACL.
    ///
    /// # Errors
    ///
    /// Fails if a read times out.
    pub(super) async fn wait_in_cluster(&mut self, attempt: Duration) -> Result<(), Error> {
        let Some(path) = self.queue_to_join().cloned() else { return Ok(()) };
        let client = &self.service.client;
        let joining = client.sleep(patience(self.service, Duration::ZERO));
        let Ok(Ok(session)) = self.service.session().until(joining).await else { return Ok(()) };
        let slice = SLICE.max(client.shared().write_latency.allowance(2));
        let needs = slice + patience(self.service, attempt);
        let place = session.lock_with(Layout::Curator, &path, needs.as_millis().to_string());
        match self.acquire(&path, place, attempt).await? {
            Some(guard) => {
                let place = Place { guard, ends_at: client.now() + slice };
                let lost = self.queue.lock().place.replace(place);
                drop(lost);
            }
            None => self.cluster_queue = None,
        }
        self.extend(attempt);
        Ok(())
    }

    /// Waits for `place`, and removes each holder that takes longer than it has announced.
    async fn acquire(
        &self,
        path: &Path,
        mut place: Acquire<LockGuard>,
        attempt: Duration,
    ) -> Result<Option<LockGuard>, Error> {
        let client = &self.service.client;
        let joins_by = client.now() + 2 * patience(self.service, Duration::ZERO);
        let mut holder = String::new();
        let mut holder_since = client.now();
        loop {
            self.extend(attempt);
            let look = async {
                client.sleep(CHECK_INTERVAL).await;
                client.list(List::of(path.clone()).with_data(), Consistency::Linearizable).await
            };
            let listing = match (&mut place).until(look).await {
                Ok(guard) => return Ok(guard.ok()),
                Err(listing) => listing,
            };
            let children = match listing {
                Ok(page) => page.children,
                Err(error) if error.is_no_node() => Vec::new(),
                Err(error) if error.is_transient() => return Err(error),
                Err(_) => return Ok(None),
            };
            // The member refuses writes, which the update's own write will report.
            if place.ahead().is_none() && client.now() >= joins_by {
                return Ok(None);
            }
            let contenders = children.into_iter().filter(|child| sequence(&child.name).is_some());
            let Some(first) = contenders.min_by_key(|child| sequence(&child.name)) else {
                continue;
            };
            if first.name != holder {
                holder = first.name;
                holder_since = client.now();
            } else if client.now() >= holder_since + announced(first.data.as_deref()) {
                let deleted = client.delete(&path.join(&holder)?, None).await;
                if deleted.is_err_and(|error| !error.is_no_node()) {
                    return Ok(None);
                }
            }
        }
    }

    /// Returns the queue in the cluster, if this call is the one that would have to join it.
    fn queue_to_join(&self) -> Option<&Path> {
        let is_held = |place: &Place| matches!(place.guard.state(), State::Held { .. });
        let has_place = self.queue.lock().place.as_ref().is_some_and(is_held);
        self.cluster_queue.as_ref().filter(|_| self.is_first() && !has_place)
    }

    fn is_first(&self) -> bool {
        self.queue.lock().calls.keys().next() == Some(&self.id)
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let now = self.service.client.now();
        let mut queue = self.queue.lock();
        let was_first = queue.calls.keys().next() == Some(&self.id);
        queue.calls.remove(&self.id);
        if !was_first {
            return;
        }
        queue.stalls_at = now + patience(self.service, Duration::ZERO);
        let next = queue.calls.values().next().cloned();
        let ended = queue.place.take_if(|place| next.is_none() || now >= place.ends_at);
        drop(queue);
        drop(ended);
        next.iter().for_each(Notify::notify_all);
    }
}

/// Returns the time after which a caller whose attempts take about `attempt` has stalled.
fn patience(service: &Inner, attempt: Duration) -> Duration {
    PATIENCE_MIN + service.client.shared().write_latency.allowance(2) + 3 * attempt
}

/// Parses the time that the holder of a place needs, in milliseconds.
fn announced(data: Option<&[u8]>) -> Duration {
    let millis = data.and_then(|data| str::from_utf8(data).ok()?.parse().ok());
    millis.map_or(PATIENCE_MIN, Duration::from_millis).min(ANNOUNCED_MAX)
}

/// The parent of the queues in the cluster. They are not beside the values, where they would appear
/// in the application's listings and followed trees.
const CLUSTER_QUEUES: &str = "/quorate-updates";
/// The least time for which the calls of a service share one turn in the cluster.
const SLICE: Duration = Duration::from_millis(50);
const PATIENCE_MIN: Duration = Duration::from_secs(1);
const ANNOUNCED_MAX: Duration = Duration::from_secs(60);
/// The interval at which a waiter in the cluster looks at the holder.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
