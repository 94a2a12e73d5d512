//! Timers for sleeps and lease expiry, ordered by deadline. The host fires them in its turns.
//!
//! A timer may fire early, so its owner must check the clock when it is woken.

use std::{
    collections::BTreeMap,
    fmt,
    future::poll_fn,
    mem,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    task::{Poll, Waker},
    time::Duration,
};

use parking_lot::Mutex;

use crate::sys::task::{Clock, HostSignal, Notify, wake};

/// The timers of one host.
#[derive(Debug)]
pub(crate) struct Timers {
    state: Mutex<TimerState>,
    pub(crate) clock: Clock,
    signal: Arc<HostSignal>,
    /// Whether the host has stopped. No timer fires after that.
    stopped: AtomicBool,
    /// Notified when the host stops.
    pub(crate) on_stop: Notify,
}

#[derive(Debug, Default)]
struct TimerState {
    last_id: u64,
    pending: BTreeMap<Key, Waker>,
    /// The total length of the machine's pauses when it was last checked.
    paused: Duration,
    next_pause_check: Duration,
}

/// The position of a timer in the order of firing. The id distinguishes timers with the same
/// deadline.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Key {
    deadline: Duration,
    id: u64,
}

impl Timers {
    pub(crate) fn new(clock: Clock, signal: Arc<HostSignal>) -> Self {
        let stopped = AtomicBool::new(false);
        Self { state: Mutex::default(), clock, signal, stopped, on_stop: Notify::default() }
    }

    /// Waits until `duration` has passed or the host has stopped.
    pub(crate) fn sleep(self: &Arc<Self>, duration: Duration) -> impl Future<Output = ()> + use<> {
        let timers = Arc::clone(self);
        let deadline = self.clock.now().saturating_add(duration);
        let mut timer = None;
        poll_fn(move |cx| {
            if timers.clock.now() >= deadline {
                return Poll::Ready(());
            }
            timers.set(&mut timer, deadline, cx.waker());
            // This is checked after setting the timer, so that a concurrent stop is not missed.
            if timers.is_stopped() { Poll::Ready(()) } else { Poll::Pending }
        })
    }

    /// Makes `timer` wake `waker` at `deadline` or earlier. No timer fires once the host
    /// [has stopped](Self::is_stopped).
    pub(crate) fn set(
        self: &Arc<Self>,
        timer: &mut Option<Timer>,
        deadline: Duration,
        waker: &Waker,
    ) {
        // This variable may end up with the timer's old waker. It is declared before the guard, so
        // that it is dropped outside the lock: a waker may own a task that has other timers.
        let mut waker = waker.clone();
        let mut state = self.state.lock();
        // A pending timer with an earlier deadline is kept, and only gets the new waker. Firing
        // early is cheaper than moving the timer in each poll.
        let early = timer.as_ref().filter(|timer| timer.deadline() <= deadline);
        if let Some(stored) = early.and_then(|timer| state.pending.get_mut(&timer.key)) {
            return mem::swap(stored, &mut waker);
        }
        state.last_id += 1;
        let key = Key { deadline, id: state.last_id };
        state.pending.insert(key, waker);
        let is_first = state.pending.keys().next() == Some(&key);
        drop(state);
        *timer = Some(Timer { timers: Arc::downgrade(self), key });
        // The host may have planned to sleep beyond this deadline.
        if is_first && deadline <= self.clock.now().saturating_add(HOST_SLEEP_MAX) {
            self.signal.request_turn();
        }
    }

    /// Wakes the timers that are due, and returns whether there were any.
    pub(crate) fn fire(&self) -> bool {
        let mut state = self.state.lock();
        if state.pending.is_empty() {
            return false;
        }
        let now = self.clock.now();
        // Leases keep running out during a pause, although this machine's clock does not count it.
        // All timers therefore fire after a pause, and their owners compute their deadlines again.
        let limit = if state.detect_pause(&self.clock, now) { Duration::MAX } else { now };
        let mut due = Vec::new();
        while let Some(first) = state.pending.first_entry() {
            if first.key().deadline > limit {
                break;
            }
            due.push(first.remove());
        }
        drop(state);
        let fired = !due.is_empty();
        for waker in due {
            wake(waker);
        }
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
        for waker in pending.into_values() {
            wake(waker);
        }
        self.on_stop.notify_all();
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    #[cfg(all(test, quorate_dev))]
    pub(crate) fn len(&self) -> usize {
        self.state.lock().pending.len()
    }
}

impl TimerState {
    /// Returns whether the clock has detected a further pause of the machine since the last check.
    fn detect_pause(&mut self, clock: &Clock, now: Duration) -> bool {
        if now < self.next_pause_check {
            return false;
        }
        self.next_pause_check = now.saturating_add(PAUSE_CHECK_INTERVAL);
        // This is the total length of all pauses since the clock's origin.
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
    pub(crate) fn deadline(&self) -> Duration {
        self.key.deadline
    }

    /// Returns whether the timer has yet to fire.
    pub(crate) fn is_pending(&self) -> bool {
        let timers = self.timers.upgrade();
        timers.is_some_and(|timers| timers.state.lock().pending.contains_key(&self.key))
    }

    /// Moves the deadline. Returns `false` if the timer has already fired. Only the host may call
    /// this, because it does not wake a host that sleeps beyond the new deadline.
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
/// The interval between checks for a pause. A check reads several clocks, which is too slow for
/// every turn.
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_millis(10);
