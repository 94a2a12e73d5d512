//! A member's run loop and its threads.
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
    driver::{
        Host, SystemClock,
        background::{DISK_TIMEOUT, TaskQueue},
        disk::Queue,
    },
    net::{EventLoop, LoopHandle},
    node::Ended,
    task::HostSignal,
};

/// A member's run loop, which turns a host and serves sockets between turns.
pub(super) struct RunLoop {
    running_host: Option<RunningHost>,
    /// Set if the loop runs a sequence of hosts.
    #[cfg(feature = "tcp")]
    sequence: Option<hosts::SequenceState>,
    clock: SystemClock,
    sockets: EventLoop,
    spawner: Spawner,
    tasks: TaskQueue,
    loop_status: Arc<Mutex<LoopStatus>>,
    /// Declared last, so that it is dropped after the sockets are closed.
    _runs: Sender<()>,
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
    writer: Option<ThreadId>,
    stopped_at: Option<Duration>,
}

/// The state needed to start a member's threads.
#[derive(Clone, Debug)]
struct Spawner {
    name: String,
    signal: Arc<HostSignal>,
    sockets: LoopHandle,
    /// Each thread holds a clone while it runs.
    running: Sender<()>,
}

/// A handle for waiting until a member's threads have exited.
#[derive(Debug)]
pub(super) struct Threads {
    loop_status: Arc<Mutex<LoopStatus>>,
    loop_runs: Receiver<()>,
    any_runs: Receiver<()>,
}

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
    pub(super) fn new(
        name: &str,
        signal: &Arc<HostSignal>,
        clock: SystemClock,
    ) -> io::Result<(Self, Threads)> {
        let sockets = EventLoop::new()?;
        signal.set_event_loop(sockets.handle());
        let (running, any_runs) = crossbeam_channel::bounded(0);
        let (runs, loop_runs) = crossbeam_channel::bounded(0);
        let name = name.to_owned();
        let signal = Arc::clone(signal);
        let spawner = Spawner { name, signal, sockets: sockets.handle(), running };
        let (tasks, run_tasks) = TaskQueue::new();
        spawner.spawn("-tasks", run_tasks)?;
        let threads = Threads { loop_status: Arc::default(), loop_runs, any_runs };
        let run_loop = Self {
            running_host: None,
            #[cfg(feature = "tcp")]
            sequence: None,
            clock,
            sockets,
            spawner,
            tasks,
            loop_status: Arc::clone(&threads.loop_status),
            _runs: runs,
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
                #[cfg(feature = "tcp")]
                if self.await_host() {
                    continue;
                }
                self.drop_host();
                return None;
            };
            #[cfg(feature = "tcp")]
            self.notify_observer();
            let running_host = self.running_host.as_ref()?;
            let queue = running_host.queue.clone();
            let is_writer = running_host.writer == thread;
            let has_write = queue.as_ref().is_some_and(|jobs| jobs.has_lone_write());
            let signal = &self.spawner.signal;
            let takes_nothing = running_host.host.is_paused();
            let pause = if has_write { Duration::ZERO } else { pause };
            self.sockets.serve_until(pause, || signal.has_work(takes_nothing));
            let kept = match &queue {
                // Allocators keep per-thread arenas, so one thread should modify the tree.
                Some(queue) if is_writer => queue.hand_back(self),
                Some(queue) if has_write => queue.write_lone(self),
                _ => Some(self),
            };
            let Some(kept) = kept else { return queue };
            self = kept;
        }
    }

    /// Turns the host once. Returns the time until the next turn, or `None` if the host has
    /// stopped.
    fn turn(&mut self) -> Option<Duration> {
        let RunningHost { host, stopped_at, .. } = self.running_host.as_mut()?;
        if self.spawner.signal.poll_stopped() {
            let now = self.clock.now().mono;
            let waited = now.saturating_sub(*stopped_at.get_or_insert(now));
            let releases = host.client().shared().write_latency.allowance(1);
            let timeout = SHUTDOWN_TIMEOUT + releases + host.node().transfer_time();
            if waited >= timeout || !host.prepare_to_stop() {
                self.loop_status.lock().ended = None;
                return None;
            }
        }
        for finished in self.tasks.take_done() {
            host.background_task_done(finished);
        }
        let turn = host.turn(self.clock.now());
        for finished in turn.housework.into_iter().filter_map(|task| self.tasks.submit(task)) {
            host.background_task_done(finished);
        }
        if turn.ended.is_some() {
            self.loop_status.lock().ended = turn.ended;
            return None;
        }
        Some(if turn.more {
            Duration::ZERO
        } else {
            host.sleep_for(turn.next_tick, self.clock.now().mono)
        })
    }

    fn drop_host(&mut self) {
        if self.running_host.take().is_some() {
            // Let the protocol listeners send the host's final responses.
            self.sockets.serve_until(Duration::ZERO, || true);
        }
    }
}

impl Spawner {
    /// Moves a host's sockets to this loop, and starts its disk thread.
    fn attach_host(&self, mut host: Host) -> io::Result<RunningHost> {
        host.move_sockets(&self.sockets)?;
        let queue = host.offload_disk();
        let log_closed = queue.as_ref().map(|queue| queue.log_closed());
        let spawn = |queue| self.spawn("-disk", |signal| ThreadRole::Disk(queue).run(signal));
        let writer = queue.clone().map(spawn).transpose()?;
        Ok(RunningHost { host, queue, log_closed, writer, stopped_at: None })
    }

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
            body(&signal);
        });
        Ok(spawned?.thread().id())
    }
}

impl ThreadRole {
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
    pub(super) fn loop_runs(&self) -> bool {
        self.loop_runs.try_recv() == Err(TryRecvError::Empty)
    }

    /// Returns `false` on the loop's own thread, where a waker may drop the last handle.
    pub(super) fn may_wait(&self) -> bool {
        self.loop_status.lock().thread != Some(thread::current().id())
    }

    /// Waits for a stopped member's threads. Returns the cause if its node had already ended.
    pub(super) fn join(self) -> Option<Ended> {
        if self.may_wait() {
            let _ = self.loop_runs.recv();
            // The other threads may be in the middle of writing a file.
            let _ = self.any_runs.recv_timeout(DISK_TIMEOUT);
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
