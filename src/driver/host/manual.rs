//! A host without a transport, whose messages the application sends and receives itself
//! (docs/design/run-loop.md, "Manual hosts").
//!
//! A waker from `Host::set_waker` is armed at the end of each turn, and disarmed at the start of
//! the next. Work that arrives during a turn therefore makes `Turn::timeout` zero, and costs no
//! wake-up.

use std::{
    future::Future,
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use parking_lot::Mutex;

use super::{Host, Turn};
use crate::{
    base::time::Now,
    client::Completion,
    core::node::{Ended, Message},
    driver::disk::Executor,
    driver::{Inbox, Transport, background::DISK_TIMEOUT, clock::simulated_now},
    sys::task::HostSignal,
};

/// The state that only a host without a transport has.
#[derive(Debug)]
pub(super) struct Manual {
    outbox: Outbox,
    /// The time of the turn in which the node ended.
    ended_at: Option<Duration>,
}

/// A transport that collects the messages of a turn.
#[derive(Clone, Debug, Default)]
pub(super) struct Outbox(Arc<Mutex<Vec<Message>>>);

/// The future that [`Host::woken`] returns.
#[derive(Debug)]
#[must_use = "futures do nothing unless they are awaited"]
pub struct Woken {
    signal: Arc<HostSignal>,
    /// Whether the host takes no input until a write completes (`Host::is_paused`), so that frames
    /// and most calls must not wake it.
    is_blocked: bool,
    has_yielded: bool,
}

/// # The application's loop
impl Host {
    /// Stops the member as dropping it does, and returns a completion for the moment at which its
    /// storage is closed and can be opened again.
    ///
    /// Pending calls fail, and no further write to the storage starts. A write that is already
    /// running cannot be interrupted, so the completion has no timeout. It never fails. This does
    /// not hand over locks or the leadership; see [`prepare_to_stop`](Self::prepare_to_stop).
    pub fn close(mut self) -> Completion<()> {
        let closed = self.disk.take_closed();
        drop(self);
        closed.unwrap_or_else(|| Completion::ready(Ok(())))
    }

    /// Reads the system's clocks, or the [simulated](super::HostBuilder::simulated) one, for
    /// [`turn`](Self::turn).
    pub fn now(&self) -> Now {
        if self.shared.signal.is_simulated() {
            simulated_now(&self.shared.clock)
        } else {
            self.clock.now()
        }
    }

    /// Moves all disk access to two threads, so that [`turn`](Self::turn) never blocks.
    ///
    /// Concurrent writes then also share an fsync. Dropping the host waits up to 5 s for the
    /// threads to close the storage, whereas [`close`](Self::close) returns without waiting. To use
    /// threads of the application instead, see
    /// [`HostBuilder::disk_jobs`](super::HostBuilder::disk_jobs). This method has no effect on a
    /// host that has that option, or on one with a transport, whose `Driver` starts a disk thread.
    ///
    /// # Errors
    ///
    /// Fails if a thread cannot be started.
    pub fn with_disk_threads(mut self) -> std::io::Result<Self> {
        if self.is_manual() && !self.disk.runs_jobs_elsewhere() {
            self.disk.spawn_on(Executor::threads(self.id)?, &self.shared.signal);
        }
        Ok(self)
    }

    /// Returns a handle through which this loop, or other tasks and threads, deliver messages. A
    /// delivery wakes the loop.
    pub fn inbox(&self) -> Inbox {
        self.inbox.clone()
    }

    /// Waits until the host has work: a call from a handle, a message, or a completed write.
    ///
    /// Create a new future after each turn, and wait at most for [`Turn::timeout`]. The future is
    /// cancel safe, and works on any runtime. It always yields once, so that a busy host does not
    /// starve other tasks.
    pub fn woken(&self) -> Woken {
        Woken::new(&self.shared.signal, self.is_paused())
    }

    /// Blocks until the host has work, at most for `timeout`. This is the blocking form of
    /// [`woken`](Self::woken).
    ///
    /// A game loop may sleep past [`Turn::timeout`], until it draws again. The thread that calls
    /// `turn` must not block on a call, which would stop the turns. It polls its calls with
    /// `try_take` after each turn, and any other future with `Client::poll`. In a job, use
    /// `Service::sleep` as the timer.
    ///
    /// ```
    /// use quorate::{ClusterId, Config, Host, NodeId, Service, store::MemoryStore};
    ///
    /// fn main() -> Result<(), Box<dyn std::error::Error>> {
    ///     let id = NodeId::new(1).ok_or("an id must not be 0")?;
    ///     let config = Config::founding(ClusterId::named("game"), id, [id]).found_at_once(true);
    ///     let mut host = Host::builder(config.build()?).open(MemoryStore::new())?;
    ///     let service = Service::new(host.client());
    ///
    ///     let mut call = service.put("/score", "1");
    ///     let mut acquire = service.lock("/locks/map").acquire();
    ///     let mut guard = None;
    ///     let mut job = service.with_lock("/locks/save", |term| term.put("/save", "level 2"));
    ///     let mut is_saved = false;
    ///
    ///     while !is_saved || guard.is_none() {
    ///         let turn = host.turn(host.now());
    ///         // Send `turn.messages` here.
    ///         if let Some(ended) = turn.ended {
    ///             return Err(ended.into());
    ///         }
    ///
    ///         // A call yields its result once.
    ///         if let Some(result) = call.try_take() {
    ///             println!("the score is written: {result:?}");
    ///         }
    ///
    ///         // Dropping the guard (`HeldLock`) releases the lock without blocking. Check it
    ///         // before each piece of work that needs the lock.
    ///         if let Some(lock) = acquire.try_take() {
    ///             guard = Some(lock?);
    ///         }
    ///         if guard.as_ref().is_some_and(|lock| lock.term().is_held()) {
    ///             println!("this server may change the map");
    ///         }
    ///
    ///         // A job runs only while it is polled.
    ///         if let Some(result) = job.try_take() {
    ///             result??;
    ///             is_saved = true;
    ///         }
    ///         host.wait(turn.timeout);
    ///     }
    ///     Ok(())
    /// }
    /// ```
    pub fn wait(&self, timeout: Duration) {
        self.shared.signal.wait_for_work(self.is_paused(), timeout);
    }

    /// Sets the waker of a loop that sleeps elsewhere, such as in mio, epoll or io_uring, or on a
    /// blocking socket. Set it once, and use neither [`woken`](Self::woken) nor
    /// [`wait`](Self::wait).
    ///
    /// After each turn, sleep for at most [`Turn::timeout`]. The host calls the waker, from any
    /// thread and at most once until the next turn, when it gets work before then. The wake-up must
    /// not be lost if it comes just before the sleep, as with an eventfd or `mio::Waker`.
    ///
    /// ```
    /// use std::{net::UdpSocket, sync::Arc, task::Wake};
    ///
    /// /// A socket that is connected to the one on which the loop sleeps.
    /// struct Bell(UdpSocket);
    ///
    /// impl Wake for Bell {
    ///     fn wake(self: Arc<Self>) {
    ///         let _ = self.0.send(&[]);
    ///     }
    /// }
    /// # fn example(mut host: quorate::Host, bell: Bell) {
    /// host.set_waker(Arc::new(bell).into());
    /// # }
    /// ```
    #[doc(alias("mio", "epoll", "eventfd"))]
    pub fn set_waker(&mut self, waker: Waker) {
        let is_blocked = self.is_paused();
        self.waker.set(waker, &self.shared.signal, is_blocked);
    }

    /// Returns whether the host has no transport, so that the application sends its messages.
    pub(in crate::driver) fn is_manual(&self) -> bool {
        self.manual.is_some()
    }

    /// Runs a turn, together with the work that a driver would do around it.
    pub(super) fn manual_turn(&mut self, now: Now) -> Turn {
        // First collect the finished background tasks, and start the write that the last turn has
        // deferred.
        for done in self.disk.take_tasks_done() {
            self.background_task_done(done);
        }
        self.disk.resume(now.mono);

        let mut turn = self.run_turn(now);

        self.run_background_tasks();
        if self.has_ended {
            // The last write may record the reason for which the node has stopped.
            self.disk.resume(now.mono);
        }

        // The write that this turn has issued needs the next turn at once.
        turn.has_more |= self.disk.has_deferred();
        turn.timeout = if turn.has_more {
            // Timers of async runtimes round even a zero timeout up, so `woken` must be ready.
            self.shared.signal.request_turn();
            Duration::ZERO
        } else if self.has_ended {
            // Nothing is due any more, but a loop that goes on must not spin.
            self.tick_interval
        } else {
            self.sleep_for(turn.next_tick, now.mono)
        };

        let manual = self.manual.as_mut().expect("only a manual host has such turns");
        turn.messages = mem::take(&mut manual.outbox.0.lock());

        if self.has_ended {
            // The application drops a host that has ended, which would cancel that last write. The
            // end is therefore reported only after the write, unless the disk hangs or has failed.
            let ended_at = *manual.ended_at.get_or_insert(now.mono);
            let is_writing =
                self.disk.is_busy() && now.mono.saturating_sub(ended_at) < DISK_TIMEOUT;
            if is_writing && !matches!(turn.ended, Some(Ended::DiskFailed { .. })) {
                turn.ended = None;
            }
        }
        turn
    }
}

impl Manual {
    pub(super) fn new(outbox: Outbox) -> Self {
        Self { outbox, ended_at: None }
    }
}

impl Woken {
    pub(in crate::driver) fn new(signal: &Arc<HostSignal>, is_blocked: bool) -> Self {
        Self { signal: Arc::clone(signal), is_blocked, has_yielded: false }
    }
}

impl Future for Woken {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        // Without this yield, a busy host would starve the other tasks of its thread.
        if !self.has_yielded {
            self.has_yielded = true;
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        self.signal.poll_work(self.is_blocked, cx.waker())
    }
}

impl Transport for Outbox {
    fn send(&mut self, message: Message) {
        self.0.lock().push(message);
    }
}
