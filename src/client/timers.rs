//! Timers for sleeps and lease expiry, ordered by deadline. The host fires them in its turns.
//!
//! A timer may fire early, so its owner must check the clock when it is woken.

use std::{
    collections::BTreeMap,
    fmt,
    future::{Future, poll_fn},
    mem,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    task::{Poll, Waker},
    time::Duration,
};

use parking_lot::Mutex;

use crate::client::{Client, Clock, Shared, completion::wake, notify::Notify};

#[derive(Debug, Default)]
pub(crate) struct Timers {
    state: Mutex<State>,
    /// Whether the host has stopped. No timer fires after that.
    stopped: AtomicBool,
    /// Notified when the host stops.
    pub(super) on_stop: Notify,
}

#[derive(Debug, Default)]
struct State {
    pending: BTreeMap<Key, Waker>,
    /// The total length of the machine's pauses when it was last checked.
    paused: Duration,
    next_pause_check: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Key {
    deadline: Duration,
    id: u64,
}

impl Timers {
    /// Wakes the timers that are due, and returns whether there were any.
    pub(crate) fn fire(&self, clock: &Clock) -> bool {
        let mut state = self.state.lock();
        if state.pending.is_empty() {
            return false;
        }
        let now = clock.now();
        // A pause shortens every lease, so all deadlines have to be computed again.
        let limit = if state.detect_pause(clock, now) { Duration::MAX } else { now };
        let mut due = Vec::new();
        while let Some(first) = state.pending.first_entry() {
            if first.key().deadline > limit {
                break;
            }
            due.push(first.remove());
        }
        drop(state);
        let fired = !due.is_empty();
        due.into_iter().for_each(wake);
        fired
    }

    /// Returns the earliest deadline, or `limit` if that comes first.
    pub(crate) fn next_deadline(&self, limit: Duration) -> Duration {
        self.state.lock().pending.keys().next().map_or(limit, |key| key.deadline.min(limit))
    }

    /// Wakes all timers, because the host has stopped.
    pub(crate) fn stop(&self) {
        self.stopped.store(true, Ordering::Release);
        let pending = mem::take(&mut self.state.lock().pending);
        pending.into_values().for_each(wake);
        self.on_stop.notify_all();
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.state.lock().pending.len()
    }
}

impl State {
    fn detect_pause(&mut self, clock: &Clock, now: Duration) -> bool {
        if now < self.next_pause_check {
            return false;
        }
        self.next_pause_check = now.saturating_add(PAUSE_CHECK_INTERVAL);
        let paused = (clock.paused_since)(Duration::ZERO);
        mem::replace(&mut self.paused, paused) != paused
    }
}

/// A timer that wakes a task once. Dropping it cancels it.
pub(crate) struct Timer {
    shared: Weak<Shared>,
    key: Key,
}

impl Timer {
    /// Starts a timer. The caller must check [`Client::is_stopped`] afterwards.
    pub(crate) fn new(client: &Client, deadline: Duration, waker: Waker) -> Self {
        let key = Key { deadline, id: client.next_id() };
        let mut state = client.shared.timers.state.lock();
        state.pending.insert(key, waker);
        let is_first = state.pending.keys().next() == Some(&key);
        drop(state);
        if is_first && deadline <= client.now().saturating_add(HOST_SLEEP_MAX) {
            client.mailbox().request_turn();
        }
        Self { shared: Arc::downgrade(&client.shared), key }
    }

    pub(crate) fn deadline(&self) -> Duration {
        self.key.deadline
    }

    /// Returns whether the timer has yet to fire.
    pub(crate) fn is_pending(&self) -> bool {
        let shared = self.shared.upgrade();
        shared.is_some_and(|shared| shared.timers.state.lock().pending.contains_key(&self.key))
    }

    /// Moves the deadline. Returns `false` if the timer has already fired. Only the host may call
    /// this, because it is not woken.
    pub(super) fn reschedule(&mut self, deadline: Duration) -> bool {
        let Some(shared) = self.shared.upgrade() else { return false };
        let mut state = shared.timers.state.lock();
        let Some(waker) = state.pending.remove(&self.key) else { return false };
        self.key.deadline = deadline;
        state.pending.insert(self.key, waker);
        true
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        if let Some(shared) = self.shared.upgrade() {
            let waker = shared.timers.state.lock().pending.remove(&self.key);
            // Outside the lock: the waker may own a task that has other timers.
            drop(waker);
        }
    }
}

impl fmt::Debug for Timer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Timer({:?})", self.key.deadline)
    }
}

impl Client {
    /// Waits until `duration` has passed or the host has stopped.
    pub(crate) fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send + use<> {
        let client = self.clone();
        let deadline = self.now().saturating_add(duration);
        let mut timer = None;
        poll_fn(move |cx| {
            if client.now() >= deadline {
                return Poll::Ready(());
            }
            // The old timer sorts first, so replacing it does not wake the host again.
            timer.replace(Timer::new(&client, deadline, cx.waker().clone()));
            if client.is_stopped() { Poll::Ready(()) } else { Poll::Pending }
        })
    }

    /// Returns whether the host has stopped for good.
    pub(crate) fn is_stopped(&self) -> bool {
        self.shared.timers.stopped.load(Ordering::Acquire)
    }
}

/// The longest that a host sleeps between turns. It need not be woken for a later deadline.
pub(crate) const HOST_SLEEP_MAX: Duration = Duration::from_secs(2);
/// Detecting a pause reads several clocks, which is too slow for every turn.
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_millis(10);
