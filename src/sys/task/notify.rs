//! Change notification for any number of waiting tasks.
//!
//! A waker is stored only while its [`Subscription`] exists, so cancelled waits leave nothing
//! behind. To avoid missing a change, a waiter subscribes first and checks its condition second.
//!
//! The crate `event-listener` runs wakers under its lock, and so deadlocks if one drops a listener.

use std::{
    future::{Future, poll_fn},
    mem,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::{Poll, Wake, Waker},
};

use parking_lot::Mutex;

use crate::{base::collections::SlabMap, sys::task::wake};

/// The tasks that wait for one piece of state to change. Clones refer to the same set.
#[derive(Clone, Debug, Default)]
pub(crate) struct Notify(Arc<Waiters>);

#[derive(Debug, Default)]
struct Waiters {
    map: Mutex<WakerMap>,
    /// The greatest key that has been notified. Keys only grow, so a `Listener` with a greater key
    /// knows that it is still subscribed, without taking the lock.
    notified_key: AtomicU64,
}

/// The wakers, under keys that grow in the order of subscription. They are woken in that order.
#[derive(Debug, Default)]
struct WakerMap {
    wakers: SlabMap<u64, Waker>,
    last_key: u64,
}

impl Notify {
    /// Wakes and unsubscribes all waiters. Wakers run application code, so the caller must hold no
    /// lock.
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
            // Most waits are over at once, or when they are woken, and then need no subscription.
            if let Some(value) = check() {
                return Poll::Ready(value);
            }
            subscription.set_waker(cx.waker());
            subscription.add(self);
            // A notification between the first check and the subscription would otherwise be
            // missed.
            check().map_or(Poll::Pending, Poll::Ready)
        })
    }
}

impl Wake for Waiters {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut map = self.map.lock();
        self.notified_key.store(map.last_key, Ordering::SeqCst);
        let wakers = mem::take(&mut map.wakers);
        drop(map);
        for waker in wakers.into_values() {
            wake(waker);
        }
    }
}

/// One task's interest in a set of [`Notify`]s. Dropping it unsubscribes.
#[derive(Debug, Default)]
pub(crate) struct Subscription {
    waker: Option<Waker>,
    listeners: Vec<Listener>,
}

impl Subscription {
    /// Sets the task to wake. Call this at the start of each poll.
    ///
    /// If the waker changes, each listener keeps its place in the order of wake-ups. A new place
    /// would make that order depend on `will_wake`, whose result differs between builds, and a
    /// simulation must wake tasks in the same order in all of them.
    pub(crate) fn set_waker(&mut self, waker: &Waker) {
        self.listeners.retain(Listener::is_waiting);
        if !self.waker.as_ref().is_some_and(|current| current.will_wake(waker)) {
            self.waker = Some(waker.clone());
            self.listeners.retain(|listener| listener.replace_waker(waker));
        }
    }

    /// Subscribes to the next notification of `notify`. Does nothing if this task is already
    /// waiting for it.
    pub(crate) fn add(&mut self, notify: &Notify) {
        let waker = self.waker.as_ref().expect("the waker is set first");
        let is_same = |listener: &&Listener| Arc::ptr_eq(&listener.waiters, &notify.0);
        if self.listeners.iter().filter(is_same).any(Listener::is_waiting) {
            return;
        }
        let waker = waker.clone();
        let mut map = notify.0.map.lock();
        map.last_key += 1;
        let key = map.last_key;
        map.wakers.insert(key, waker);
        self.listeners.push(Listener { waiters: Arc::clone(&notify.0), key });
    }
}

/// The entry of a [`Subscription`] in one [`Notify`]. It lasts until the next notification.
#[derive(Debug)]
struct Listener {
    waiters: Arc<Waiters>,
    key: u64,
}

impl Listener {
    /// Returns `true` if there has been no notification since this listener subscribed.
    fn is_waiting(&self) -> bool {
        self.key > self.waiters.notified_key.load(Ordering::SeqCst)
    }

    /// Replaces the stored waker. Returns `false` if the listener has already been notified.
    fn replace_waker(&self, waker: &Waker) -> bool {
        let mut waker = waker.clone();
        let mut map = self.waiters.map.lock();
        // `waker` takes the old waker, and is dropped after `map` has released the lock. The old
        // waker may own a task whose listeners need that lock when they are dropped.
        let Some(stored) = map.wakers.get_mut(&self.key) else { return false };
        mem::swap(stored, &mut waker);
        true
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if self.is_waiting() {
            let waker = self.waiters.map.lock().wakers.remove(&self.key);
            // Outside the lock: the waker may own a task that has other listeners.
            drop(waker);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Counter(AtomicU64);

    impl Wake for Counter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    fn a_subscription_wakes_its_latest_task_once_for_each_renewal() {
        let notify = Notify::default();
        let [first, second] = [(); 2].map(|()| Arc::new(Counter::default()));
        let wakes = || [&first, &second].map(|counter| counter.0.load(Ordering::SeqCst));
        let mut subscription = Subscription::default();
        let mut poll = |task: &Arc<Counter>| {
            subscription.set_waker(&Arc::clone(task).into());
            subscription.add(&notify);
        };
        // Only the last task is woken, and only once until it subscribes again.
        [&first, &first, &second].into_iter().for_each(&mut poll);
        notify.notify_all();
        notify.notify_all();
        assert_eq!(wakes(), [0, 1]);
        poll(&second);
        notify.notify_all();
        assert_eq!(wakes(), [0, 2]);
        poll(&second);
        drop(subscription);
        // No waker is left behind.
        assert_eq!([&first, &second].map(Arc::strong_count), [1, 1]);
    }
}
