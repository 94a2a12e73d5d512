//! A member's run loop and its threads, which a [`Driver`](super::Driver) starts.
//!
//! One thread turns the host and serves its sockets, one writes the log, and one runs background
//! tasks. Channels on which nothing is ever sent signal by their disconnection that a thread has
//! exited, or that the log is closed.
//!
//! The loop is a movable value, so that the disk thread can take it over while the loop's thread is
//! stalled in a write (docs/design/run-loop.md, "Lone writes").

#[cfg(feature = "tcp")]
mod hosts;

use std::{
    fmt, io,
    sync::Arc,
    thread::{self, Builder, ThreadId},
    time::Duration,
};

use crossbeam_channel::{Receiver, Sender, TryRecvError};
use parking_lot::Mutex;

#[cfg(feature = "tcp")]
pub(crate) use self::hosts::HostSequence;
use crate::{
    core::node::Ended,
    driver::{
        Host, SystemClock,
        background::{DISK_TIMEOUT, TaskQueue},
        disk::Queue,
    },
    sys::{
        net::{EventLoop, LoopHandle},
        task::HostSignal,
    },
};

/// A member's run loop, which turns a host and serves sockets between turns.
pub(super) struct RunLoop {
    /// `None` while a `Member` has no node.
    running_host: Option<RunningHost>,
    /// Set if the loop runs a sequence of hosts.
    #[cfg(feature = "tcp")]
    sequence: Option<hosts::SequenceState>,
    clock: SystemClock,
    sockets: EventLoop,
    spawner: Spawner,
    /// The queue of the thread for background tasks.
    tasks: TaskQueue,
    loop_status: Arc<Mutex<LoopStatus>>,
    /// The sender of [`Threads::loop_alive`]. It is declared last, so that it is dropped after the
    /// sockets are closed.
    _alive: Sender<()>,
}

/// A host whose threads are running.
#[derive(Debug)]
struct RunningHost {
    host: Host,
    /// `None` if the host has no disk.
    queue: Option<Arc<Queue>>,
    /// Disconnects when the log is closed.
    #[cfg_attr(not(feature = "tcp"), expect(dead_code, reason = "no other host follows"))]
    log_closed: Option<Receiver<()>>,
    /// The thread that was started as the disk thread.
    disk_thread: Option<ThreadId>,
    /// The time at which the loop first saw the request to stop.
    stop_requested_at: Option<Duration>,
}

/// The state needed to start a member's threads.
#[derive(Clone, Debug)]
struct Spawner {
    /// The member's part of the threads' names.
    name: String,
    signal: Arc<HostSignal>,
    sockets: LoopHandle,
    /// The sender of [`Threads::any_alive`]. Each thread holds a clone while it runs.
    running: Sender<()>,
}

/// A handle for waiting until a member's threads have exited.
#[derive(Debug)]
pub(super) struct Threads {
    loop_status: Arc<Mutex<LoopStatus>>,
    /// Disconnects when the loop has ended and its sockets are closed.
    loop_alive: Receiver<()>,
    /// Disconnects when all threads have exited.
    any_alive: Receiver<()>,
}

/// The facts that the loop shares with [`Threads`].
#[derive(Debug, Default)]
struct LoopStatus {
    /// The thread that currently runs the loop.
    thread: Option<ThreadId>,
    /// The cause for which the last host ended.
    ended: Option<Ended>,
}

/// The current role of a thread.
enum ThreadRole {
    Loop(Box<RunLoop>),
    Disk(Arc<Queue>),
}

impl RunLoop {
    /// Creates a loop without a host, and starts the thread for background tasks.
    pub(super) fn new(
        name: &str,
        signal: &Arc<HostSignal>,
        clock: SystemClock,
    ) -> io::Result<(Self, Threads)> {
        let sockets = EventLoop::new()?;
        signal.set_event_loop(sockets.handle());

        let (running, any_alive) = crossbeam_channel::bounded(0);
        let (alive, loop_alive) = crossbeam_channel::bounded(0);
        let name = name.to_owned();
        let signal = Arc::clone(signal);
        let spawner = Spawner { name, signal, sockets: sockets.handle(), running };
        let (tasks, run_tasks) = TaskQueue::new();
        spawner.spawn("-tasks", run_tasks)?;

        let threads = Threads { loop_status: Arc::default(), loop_alive, any_alive };
        let run_loop = Self {
            running_host: None,
            #[cfg(feature = "tcp")]
            sequence: None,
            clock,
            sockets,
            spawner,
            tasks,
            loop_status: Arc::clone(&threads.loop_status),
            _alive: alive,
        };
        Ok((run_loop, threads))
    }

    /// Sets the only host that the loop runs.
    pub(super) fn attach_host(&mut self, host: Host) -> io::Result<()> {
        self.running_host = Some(self.spawner.attach_host(host)?);
        Ok(())
    }

    /// Starts the loop.
    pub(super) fn spawn(self) -> io::Result<()> {
        let spawner = self.spawner.clone();
        let role = ThreadRole::Loop(Box::new(self));
        spawner.spawn("", |signal| role.run(signal)).map(drop)
    }

    /// Runs the loop until it ends, or until the other thread takes it over. In that case, returns
    /// the disk queue for this thread to serve.
    fn run(mut self: Box<Self>) -> Option<Arc<Queue>> {
        let thread = Some(thread::current().id());
        self.loop_status.lock().thread = thread;
        loop {
            let Some(pause) = self.turn() else {
                // In a sequence of hosts, the loop goes on with the next one.
                #[cfg(feature = "tcp")]
                if self.await_host() {
                    continue;
                }
                self.drop_host();
                return None;
            };
            // In a sequence of hosts, an observer may inspect the node after each turn.
            #[cfg(feature = "tcp")]
            self.notify_observer();

            let running_host = self.running_host.as_ref()?;
            let queue = running_host.queue.clone();
            let is_disk_thread = running_host.disk_thread == thread;
            let has_lone_write = queue.as_ref().is_some_and(|queue| queue.has_lone_write());
            // A pending lone write is left to this thread, which therefore must not sleep.
            let pause = if has_lone_write { Duration::ZERO } else { pause };

            let kept = match &queue {
                // The disk thread has taken over during a stalled write, and returns the loop as
                // soon as it can.
                Some(queue) if is_disk_thread => {
                    self.serve_sockets(pause);
                    queue.hand_back(self)
                }
                Some(queue) if has_lone_write => self.write_lone(queue),
                _ => {
                    self.serve_sockets(pause);
                    Some(self)
                }
            };
            // `None` means that the other thread has the loop, so this one becomes the disk thread.
            let Some(kept) = kept else { return queue };
            self = kept;
        }
    }

    /// Serves the sockets until the host has work, or for `pause`.
    fn serve_sockets(&mut self, pause: Duration) {
        // A paused host waits for its disk and takes no input, so input must not end the wait.
        let is_paused = self.running_host.as_ref().is_some_and(|running| running.host.is_paused());
        self.sockets.serve_until(pause, || self.spawner.signal.has_work(is_paused));
    }

    /// Performs the pending lone write. Returns `None` if the other thread has taken the loop.
    fn write_lone(mut self: Box<Self>, queue: &Queue) -> Option<Box<Self>> {
        // The responses of the last turn must not wait for the disk.
        self.sockets.serve();
        let mut kept = queue.write_lone(self)?;
        // Polling after the write lets one turn take both its result and the acknowledgements that
        // have arrived meanwhile.
        kept.serve_sockets(Duration::ZERO);
        Some(kept)
    }

    /// Turns the host once. Returns the time until the next turn, or `None` if the host has
    /// stopped.
    fn turn(&mut self) -> Option<Duration> {
        let running_host = self.running_host.as_mut()?;
        if self.spawner.signal.poll_stopped()
            && !running_host.prepare_to_stop(self.clock.now().mono)
        {
            // A requested stop has no cause to report, so the cause for which an earlier host has
            // ended is cleared.
            self.loop_status.lock().ended = None;
            return None;
        }

        let host = &mut running_host.host;
        for finished in self.tasks.take_done() {
            host.background_task_done(finished);
        }
        let turn = host.turn_without_tasks(self.clock.now());
        for task in host.take_background_tasks() {
            if let Some(finished) = self.tasks.submit(task) {
                host.background_task_done(finished);
            }
        }

        if turn.ended.is_some() {
            self.loop_status.lock().ended = turn.ended;
            return None;
        }
        if turn.has_more {
            return Some(Duration::ZERO);
        }
        Some(host.sleep_for(turn.next_tick, self.clock.now().mono))
    }

    fn drop_host(&mut self) {
        if self.running_host.take().is_some() {
            // Let the protocol listeners send the host's final responses.
            self.sockets.serve_until(Duration::ZERO, || true);
        }
    }
}

impl RunningHost {
    /// Advances a graceful stop. Returns `true` while the host needs further turns for it.
    fn prepare_to_stop(&mut self, now: Duration) -> bool {
        let requested_at = *self.stop_requested_at.get_or_insert(now);
        // A stopping host releases its locks and sessions, and transfers the leadership. Without a
        // quorum, these steps would never finish, so the wait is limited. It allows for one write,
        // at twice the duration of the latest one, and for the round trips of one leadership
        // transfer.
        let release_time = self.host.client().shared().write_latency.allowance(1);
        let timeout = SHUTDOWN_TIMEOUT + release_time + self.host.node().transfer_time();
        now.saturating_sub(requested_at) < timeout && self.host.prepare_to_stop()
    }
}

impl Spawner {
    /// Moves a host's sockets to this loop, and starts its disk thread.
    fn attach_host(&self, mut host: Host) -> io::Result<RunningHost> {
        host.move_sockets(&self.sockets)?;
        let queue = host.offload_disk();
        let mut log_closed = None;
        let mut disk_thread = None;
        if let Some(queue) = &queue {
            log_closed = Some(queue.log_closed());
            let role = ThreadRole::Disk(Arc::clone(queue));
            disk_thread = Some(self.spawn("-disk", |signal| role.run(signal))?);
        }
        Ok(RunningHost { host, queue, log_closed, disk_thread, stop_requested_at: None })
    }

    /// Starts a thread that [`Threads::join`] waits for. `suffix` ends the thread's name.
    fn spawn(
        &self,
        suffix: &str,
        body: impl FnOnce(&HostSignal) + Send + 'static,
    ) -> io::Result<ThreadId> {
        let signal = Arc::clone(&self.signal);
        let running = self.running.clone();
        let thread = Builder::new().name(format!("quorate-{}{suffix}", self.name));
        let spawned = thread.spawn(move || {
            let _running = running;
            // A panic on this thread stops the member, which could not work without it.
            let _guard = signal.panic_guard();
            body(&signal);
        });
        Ok(spawned?.thread().id())
    }
}

impl ThreadRole {
    /// Runs this role, and then the other one whenever the two threads swap, until one has ended.
    fn run(self, signal: &HostSignal) {
        let mut next = Some(self);
        while let Some(role) = next {
            next = match role {
                Self::Loop(run_loop) => run_loop.run().map(Self::Disk),
                Self::Disk(queue) => queue.work(signal).map(Self::Loop),
            };
        }
    }
}

impl Threads {
    pub(super) fn is_loop_running(&self) -> bool {
        self.loop_alive.try_recv() == Err(TryRecvError::Empty)
    }

    /// Returns whether the current thread may wait for the loop. On the loop's own thread, where a
    /// waker may drop the last handle, waiting would deadlock.
    pub(super) fn may_wait(&self) -> bool {
        self.loop_status.lock().thread != Some(thread::current().id())
    }

    /// Waits for a stopped member's threads. Returns the cause if its node had already ended.
    pub(super) fn join(self) -> Option<Ended> {
        if self.may_wait() {
            let _ = self.loop_alive.recv();
            // The other threads may be in the middle of writing a file, or hang on the disk for
            // good.
            let _ = self.any_alive.recv_timeout(DISK_TIMEOUT);
        }
        self.loop_status.lock().ended.take()
    }
}

impl fmt::Debug for RunLoop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunLoop").field("name", &self.spawner.name).finish_non_exhaustive()
    }
}

/// The time for which a stopping node may finish releases and the leadership transfer, beyond
/// what the latest write and round trip suggest.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
