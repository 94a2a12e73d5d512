//! The one thing that a host waits on, whether it blocks, awaits or serves an event loop.
//!
//! A queue raises its kind of [`Work`] and clears it under its own lock, so the flag is set exactly
//! while the queue has items. Only the producer that sets a flag wakes the host, so a busy host
//! costs its producers no wake-up.
//!
//! A host whose node is blocked takes no calls or frames, so these must not wake it.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU8, Ordering::SeqCst},
    },
    task::{Poll, Wake, Waker},
    thread,
    time::Duration,
};

use parking_lot::{Condvar, Mutex};

use crate::sys::{
    net::LoopHandle,
    task::{LoopThread, wake},
};

/// The flags and the wake-ups through which other threads make a host take a turn.
#[derive(Debug, Default)]
pub(crate) struct HostSignal {
    /// The raised kinds of [`Work`].
    raised: AtomicU8,
    is_stopped: AtomicBool,
    /// Identifies the thread that turns the host, so that a blocking wait on that thread is
    /// detected. A `Completion` shares only this part of the signal, so that it does not keep the
    /// event loop open.
    loop_thread: Arc<LoopThread>,
    has_panicked: AtomicBool,
    /// The task of a loop that awaits the host. Waiters check `raised` under this lock.
    task: Mutex<Option<Waker>>,
    /// Wakes a thread that blocks until there is work. Its mutex is `task`.
    woken: Condvar,
    /// The event loop that the host's thread waits on, if a driver runs it.
    event_loop: OnceLock<LoopHandle>,
}

/// A guard that [reports a panic](HostSignal::report_panic) if it is dropped during one.
#[derive(Debug)]
#[must_use = "it covers only the code that runs while it exists"]
pub(crate) struct PanicGuard(Arc<HostSignal>);

/// A reason for a host to take a turn.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Work {
    /// A task, a timer or the disk has asked for one.
    Turn = 1,
    /// A status request, which even a blocked host can answer.
    Status = 2,
    /// The mailbox has calls of handles.
    Calls = 4,
    /// Frames from other members have arrived.
    Frames = 8,
    /// The transport has reported that a peer's connection was closed.
    Disconnects = 16,
}

impl HostSignal {
    /// Sets a flag. Returns whether the caller must [`wake`](Self::wake) the host, after it has
    /// released its lock.
    #[must_use]
    pub(crate) fn raise(&self, work: Work) -> bool {
        self.raised.fetch_or(work as u8, SeqCst) & work as u8 == 0
    }

    /// Clears a flag. The load saves an atomic write if it is not set.
    pub(crate) fn clear(&self, work: Work) {
        if self.is_raised(work as u8) {
            self.raised.fetch_and(!(work as u8), SeqCst);
        }
    }

    /// Wakes the host in whichever of the three ways it waits.
    pub(crate) fn wake(&self) {
        let task = self.task.lock().take();
        self.woken.notify_one();
        if let Some(task) = task {
            wake(task);
        }
        if let Some(event_loop) = self.event_loop.get() {
            event_loop.wake();
        }
    }

    /// Wakes the host, or makes its next wait return immediately.
    pub(crate) fn request_turn(&self) {
        if self.raise(Work::Turn) {
            self.wake();
        }
    }

    /// Requests the host to stop, and wakes it.
    pub(crate) fn stop(&self) {
        self.is_stopped.store(true, SeqCst);
        self.request_turn();
    }

    /// Returns whether `stop` was called. A `Member` can replace a host that has ended, and the new
    /// host takes over its handles. After `stop`, the handles are closed for good instead.
    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.load(SeqCst)
    }

    /// Reports that a panic has ended a thread or a task of this host, which then stops in its next
    /// turn (docs/design/run-loop.md, "Panics").
    pub(crate) fn report_panic(&self) {
        self.has_panicked.store(true, SeqCst);
        self.request_turn();
    }

    pub(crate) fn has_panicked(&self) -> bool {
        self.has_panicked.load(SeqCst)
    }

    /// Returns a guard that reports a panic of the current thread while it exists.
    pub(crate) fn panic_guard(self: &Arc<Self>) -> PanicGuard {
        PanicGuard(Arc::clone(self))
    }

    /// Clears the request for a turn, which the run loop is about to take. Returns whether the host
    /// must stop.
    pub(crate) fn poll_stopped(&self) -> bool {
        self.clear(Work::Turn);
        self.is_stopped()
    }

    /// Returns whether the host has work. For a blocked host, only turn and status requests count.
    pub(crate) fn has_work(&self, is_blocked: bool) -> bool {
        self.is_raised(if is_blocked { Work::Turn as u8 | Work::Status as u8 } else { u8::MAX })
    }

    /// Returns `Ready`, and clears the request for a turn, if the host has work. Otherwise stores
    /// `task`, to be woken when work arrives.
    pub(crate) fn poll_work(&self, is_blocked: bool, task: &Waker) -> Poll<()> {
        let mut slot = self.task.lock();
        if self.has_work(is_blocked) {
            self.clear(Work::Turn);
            return Poll::Ready(());
        }
        let previous = slot.replace(task.clone());
        // Dropping a waker can drop its task, and with it handles that wake the host. `wake` takes
        // this lock, so the lock is released first to avoid a deadlock.
        drop(slot);
        drop(previous);
        Poll::Pending
    }

    /// Withdraws the waker, because the host is about to take the work for which it would be woken.
    pub(crate) fn begin_turn(&self) {
        let task = self.task.lock().take();
        self.clear(Work::Turn);
        drop(task);
    }

    /// Blocks for at most `timeout` until the host [has work](Self::has_work).
    pub(crate) fn wait_for_work(&self, is_blocked: bool, timeout: Duration) {
        self.wait_until(|| self.has_work(is_blocked), timeout);
    }

    /// Blocks for at most `timeout` until there is any work but the report of a closed connection,
    /// for which a loop around a bare node has no use.
    pub(crate) fn wait_for_input(&self, timeout: Duration) {
        self.wait_until(|| self.is_raised(!(Work::Disconnects as u8)), timeout);
    }

    /// Sets the event loop on which the host's thread waits and serves its sockets.
    pub(crate) fn set_event_loop(&self, event_loop: LoopHandle) {
        // A second call would have no effect, but there is none: a signal belongs to one host's
        // queue of incoming frames, which at most one driver serves.
        let _ = self.event_loop.set(event_loop);
        self.loop_thread.note_own_threads();
    }

    #[cfg(feature = "zookeeper")]
    pub(crate) fn event_loop(&self) -> Option<&LoopHandle> {
        self.event_loop.get()
    }

    /// Forbids blocking waits, because the host shares its thread with its handles.
    pub(crate) fn simulate(&self) {
        self.loop_thread.is_simulated.store(true, SeqCst);
    }

    /// Lets threads other than that of a simulation block on its handles.
    #[cfg(all(test, quorate_dev))]
    pub(crate) fn allow_blocking(&self) {
        self.loop_thread.is_simulated.store(false, SeqCst);
    }

    pub(crate) fn is_simulated(&self) -> bool {
        self.loop_thread.is_simulated.load(SeqCst)
    }

    pub(crate) fn loop_thread(&self) -> &Arc<LoopThread> {
        &self.loop_thread
    }

    fn is_raised(&self, kinds: u8) -> bool {
        self.raised.load(SeqCst) & kinds != 0
    }

    fn wait_until(&self, is_over: impl Fn() -> bool, timeout: Duration) {
        if !timeout.is_zero() {
            // Wait in a loop, because a wake-up may be for work that was already taken.
            self.woken.wait_while_for(&mut self.task.lock(), |_| !is_over(), timeout);
        }
        self.clear(Work::Turn);
    }
}

/// A call that is polled between turns asks for a turn when it can go on.
impl Wake for HostSignal {
    fn wake(self: Arc<Self>) {
        self.request_turn();
    }
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.report_panic();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    /// A frame is queued under a lock and signalled afterwards, so a host that found it without
    /// waiting can still receive the signal later. That stale wake-up must not end the next wait:
    /// it would look like a timeout to the consumer, and cost the host an empty turn.
    #[test]
    fn a_late_wakeup_for_a_taken_frame_does_not_end_the_next_wait() {
        let signal = HostSignal::default();
        let returned = AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| {
                signal.wait_for_input(Duration::from_secs(600));
                returned.store(true, SeqCst);
            });
            // `notify_one` returns whether it has woken a thread. Each further success thus shows
            // that the thread has gone back to waiting.
            for _ in 0..3 {
                while !signal.woken.notify_one() {
                    assert!(!returned.load(SeqCst), "it waited for nothing");
                    thread::yield_now();
                }
            }
            assert!(signal.raise(Work::Frames), "it is the first");
            signal.wake();
        });
        assert!(returned.load(SeqCst));
    }
}
