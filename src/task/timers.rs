//! Timers for sleeps and lease expiry, ordered by deadline. The host fires them in its turns.
//!
//! A timer may fire early, so its owner must check the clock when it is woken.

use std::{
    collections::BTreeMap,
    fmt, mem,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    task::Waker,
    time::Duration,
};

use parking_lot::Mutex;

use crate::task::{Clock, Notify, wake};

#[derive(Debug, Default)]
pub(crate) struct Timers {
    state: Mutex<State>,
    /// Whether the host has stopped. No timer fires after that.
    stopped: AtomicBool,
    /// Notified when the host stops.
    pub(crate) on_stop: Notify,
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

    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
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
    timers: Weak<Timers>,
    key: Key,
}

impl Timer {
    /// Adds a timer. Also returns whether it is the earliest one.
    pub(crate) fn insert(
        timers: &Arc<Timers>,
        id: u64,
        deadline: Duration,
        waker: Waker,
    ) -> (Self, bool) {
        let key = Key { deadline, id };
        let mut state = timers.state.lock();
        state.pending.insert(key, waker);
        let is_first = state.pending.keys().next() == Some(&key);
        (Self { timers: Arc::downgrade(timers), key }, is_first)
    }

    pub(crate) fn deadline(&self) -> Duration {
        self.key.deadline
    }

    /// Returns whether the timer has yet to fire.
    pub(crate) fn is_pending(&self) -> bool {
        let timers = self.timers.upgrade();
        timers.is_some_and(|timers| timers.state.lock().pending.contains_key(&self.key))
    }

    /// Moves the deadline. Returns `false` if the timer has already fired. Only the host may call
    /// this, because it is not woken.
    pub(crate) fn reschedule(&mut self, deadline: Duration) -> bool {
        let Some(timers) = self.timers.upgrade() else { return false };
        let mut state = timers.state.lock();
        let Some(waker) = state.pending.remove(&self.key) else { return false };
        self.key.deadline = deadline;
        state.pending.insert(self.key, waker);
        true
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        if let Some(timers) = self.timers.upgrade() {
            let waker = timers.state.lock().pending.remove(&self.key);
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

/// The longest that a host sleeps between turns. It need not be woken for a later deadline.
pub(crate) const HOST_SLEEP_MAX: Duration = Duration::from_secs(2);
/// Detecting a pause reads several clocks, which is too slow for every turn.
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_millis(10);
