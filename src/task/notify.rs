//! Change notification for any number of waiting tasks.
//!
//! A waker is stored only while its [`Subscription`] exists, so cancelled waits leave nothing
//! behind. To avoid missing a change, a waiter subscribes first and checks its condition second.

use std::{
    collections::BTreeMap,
    future::{Future, poll_fn},
    mem,
    pin::pin,
    sync::Arc,
    task::{Poll, Wake, Waker},
};

use parking_lot::Mutex;

use crate::task::wake;

/// The tasks that wait for one piece of state to change. Clones refer to the same set.
#[derive(Clone, Debug, Default)]
pub(crate) struct Notify(Arc<Waiters>);

#[derive(Debug, Default)]
struct Waiters(Mutex<WakerMap>);

#[derive(Debug, Default)]
struct WakerMap {
    wakers: BTreeMap<u64, Waker>,
    last_key: u64,
}

impl Notify {
    /// Wakes and unsubscribes all waiters. Wakers run application code, so hold no lock.
    pub(crate) fn notify_all(&self) {
        self.0.wake_by_ref();
    }

    /// Returns a waker that calls [`notify_all`](Self::notify_all).
    pub(crate) fn waker(&self) -> Waker {
        Arc::clone(&self.0).into()
    }

    /// Waits until `check` returns a value. It is called again after each notification.
    pub(crate) fn wait_for<T>(
        &self,
        mut check: impl FnMut() -> Option<T>,
    ) -> impl Future<Output = T> {
        let mut subscription = Subscription::default();
        poll_fn(move |cx| {
            subscription.reset(cx.waker());
            subscription.add(self);
            check().map_or(Poll::Pending, Poll::Ready)
        })
    }
}

impl Wake for Waiters {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let wakers = mem::take(&mut self.0.lock().wakers);
        wakers.into_values().for_each(wake);
    }
}

/// One task's interest in a set of [`Notify`]s. Dropping it unsubscribes.
#[derive(Debug, Default)]
pub(crate) struct Subscription {
    waker: Option<Waker>,
    listeners: Vec<Listener>,
}

impl Subscription {
    /// Unsubscribes from everything, and sets the waker for later calls to [`add`](Self::add).
    pub(crate) fn reset(&mut self, waker: &Waker) {
        self.listeners.clear();
        self.waker = Some(waker.clone());
    }

    /// Subscribes to the next notification.
    pub(crate) fn add(&mut self, notify: &Notify) {
        let Some(waker) = self.waker.clone() else { return };
        let mut map = notify.0.0.lock();
        map.last_key += 1;
        let key = map.last_key;
        map.wakers.insert(key, waker);
        self.listeners.push(Listener { waiters: Arc::clone(&notify.0), key });
    }
}

#[derive(Debug)]
struct Listener {
    waiters: Arc<Waiters>,
    key: u64,
}

impl Drop for Listener {
    fn drop(&mut self) {
        let waker = self.waiters.0.lock().wakers.remove(&self.key);
        // Outside the lock: the waker may own a task that has other listeners.
        drop(waker);
    }
}

/// Runs `work`, or returns the output of `interrupt` as an error if that completes first.
pub(crate) async fn unless<T, E>(
    interrupt: impl Future<Output = E>,
    work: impl Future<Output = T>,
) -> Result<T, E> {
    let mut interrupt = pin!(interrupt);
    let mut work = pin!(work);
    poll_fn(|cx| match work.as_mut().poll(cx) {
        Poll::Ready(output) => Poll::Ready(Ok(output)),
        Poll::Pending => interrupt.as_mut().poll(cx).map(Err),
    })
    .await
}
