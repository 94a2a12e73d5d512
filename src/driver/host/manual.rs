//! A host on the application's own loop, which sends and receives the messages itself.
//!
//! A write is persisted at the start of the turn after the one that issued it. The application has
//! sent that turn's messages by then, so the leader and its followers write in parallel.

use std::{
    future::Future,
    io, mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    thread::Builder,
    time::Duration,
};

use bytes::Bytes;
use crossbeam_channel::Receiver;
use parking_lot::Mutex;

use super::{Host, HostError, Turn};
use crate::{
    config::Config,
    driver::{
        BackgroundTask, Inbox, Storage, Transport,
        background::{DISK_TIMEOUT, TaskQueue},
    },
    id::NodeId,
    node::Message,
    task::HostSignal,
    time::Now,
};

/// The state that only a host from [`Host::manual`] has.
#[derive(Debug)]
pub(super) struct Manual {
    outbox: Outbox,
    /// The queue of the thread for background tasks, if the disk work runs on threads.
    tasks: Option<TaskQueue>,
    /// Declared after `tasks`, whose thread it waits for.
    _threads: Option<DiskThreads>,
}

/// A transport that collects the messages of a turn.
#[derive(Clone, Debug, Default)]
struct Outbox(Arc<Mutex<Vec<Message>>>);

/// A guard that waits for the disk threads when it is dropped, so that the store can be reopened.
#[derive(Debug)]
struct DiskThreads(Receiver<()>);

/// The future that [`Host::woken`] returns.
#[derive(Debug)]
#[must_use = "futures do nothing unless they are awaited"]
pub struct Woken {
    signal: Arc<HostSignal>,
    is_blocked: bool,
    has_yielded: bool,
}

impl Host {
    /// Opens a host for the application's own loop and transport. It starts no thread and opens no
    /// socket.
    ///
    /// `storage` is a directory or a [`Store`](crate::store::Store). The host takes snapshots and
    /// frees disk space by itself. See the [manual](crate::manual::embedding) for the contracts.
    ///
    /// ```
    /// use quorate::{ClusterId, Config, NodeId, Service, driver::Host, store::MemoryStore};
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let id = NodeId::new(1).expect("not 0");
    /// let config = Config::founding(ClusterId::named("demo"), id, [id]).found_at_once(true);
    /// let mut host = Host::manual(config.build()?, MemoryStore::new())?;
    /// let service = Service::new(host.client());
    /// tokio::spawn(async move {
    ///     loop {
    ///         let turn = host.turn(host.now());
    ///         // Send `turn.messages`, and add a branch that passes received ones to `host.step`.
    ///         tokio::select! {
    ///             () = host.woken() => {}
    ///             () = tokio::time::sleep(turn.timeout) => {}
    ///         }
    ///     }
    /// });
    /// service.put("/greeting", "hello").await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if the storage cannot be opened, or does not match the configuration.
    #[doc(alias("embed", "RawNode"))]
    pub fn manual(config: Config, storage: impl Into<Storage>) -> Result<Self, HostError> {
        let outbox = Outbox::default();
        let mut host = Self::with_storage(config, storage, outbox.clone(), Inbox::new())?;
        host.disk.defer();
        host.manual = Some(Manual { outbox, tasks: None, _threads: None });
        Ok(host)
    }

    /// Moves all disk access to two threads, so that [`turn`](Self::turn) never blocks.
    ///
    /// Use this on an async runtime. Concurrent writes then also share an fsync. Dropping the host
    /// waits up to 5 s for the threads to close the storage. This has no effect on a host that was
    /// not opened with [`manual`](Self::manual).
    ///
    /// # Errors
    ///
    /// Fails if a thread cannot be started.
    pub fn with_disk_threads(mut self) -> io::Result<Self> {
        let Some(manual) = &mut self.manual else { return Ok(self) };
        let Some(queue) = self.disk.offload(self.tick_interval, false) else { return Ok(self) };
        let (running, exited) = crossbeam_channel::bounded(0);
        let (tasks, run_tasks) = TaskQueue::new();
        let spawn = |role: &str, body: Box<dyn FnOnce(&HostSignal) + Send>| {
            let (signal, running) = (Arc::clone(&self.shared.signal), running.clone());
            Builder::new().name(format!("quorate-{}-{role}", self.id)).spawn(move || {
                let _running = running;
                body(&signal);
            })
        };
        spawn("disk", Box::new(move |signal| drop(queue.work(signal))))?;
        spawn("tasks", Box::new(run_tasks))?;
        manual.tasks = Some(tasks);
        manual._threads = Some(DiskThreads(exited));
        Ok(self)
    }

    /// Reads the system's clocks, for [`turn`](Self::turn).
    pub fn now(&self) -> Now {
        self.clock.now()
    }

    /// Queues a message from member `from` for the next turn.
    ///
    /// The message is dropped if the [`inbox`](Self::inbox) is full, and is rejected and counted in
    /// the [status](crate::node::Status::refused_frames) if it is invalid. Both are safe.
    pub fn step(&self, from: NodeId, message: Bytes) {
        self.inbox.deliver(from, message);
    }

    /// Returns a handle through which other tasks and threads can deliver messages. A delivery
    /// wakes the loop.
    pub fn inbox(&self) -> Inbox {
        self.inbox.clone()
    }

    /// Waits until the host has work: a call from a handle, a message, or a completed write.
    ///
    /// Create a new future after each turn, and wait at most for [`Turn::timeout`]. The future is
    /// cancel safe, and works on any runtime. It always yields once, so that a busy host does not
    /// starve other tasks.
    pub fn woken(&self) -> Woken {
        let signal = Arc::clone(&self.shared.signal);
        Woken { signal, is_blocked: self.node.is_blocked(), has_yielded: false }
    }

    /// Blocks until the host has work, at most for `timeout`. This is the blocking form of
    /// [`woken`](Self::woken).
    pub fn wait(&self, timeout: Duration) {
        self.shared.signal.wait_for_work(self.node.is_blocked(), timeout);
    }

    pub(in crate::driver) fn is_manual(&self) -> bool {
        self.manual.is_some()
    }

    /// Runs a turn, together with the work that a driver would do around it.
    pub(super) fn manual_turn(&mut self, now: Now) -> Turn {
        let tasks = self.manual.as_ref().and_then(|it| it.tasks.as_ref());
        for done in tasks.map(TaskQueue::take_done).unwrap_or_default() {
            self.background_task_done(done);
        }
        self.disk.run_deferred();
        let mut turn = self.run_turn(now);
        for task in mem::take(&mut turn.housework) {
            let done = match self.manual.as_ref().and_then(|it| it.tasks.as_ref()) {
                Some(tasks) => tasks.submit(task),
                None => BackgroundTask::run(task),
            };
            done.into_iter().for_each(|done| self.background_task_done(done));
        }
        if self.over {
            // The last write may record the reason for which the node has stopped.
            self.disk.run_deferred();
        }
        turn.more |= self.disk.has_deferred();
        turn.timeout = if turn.more {
            // Timers of async runtimes round even a zero timeout up.
            self.shared.signal.request_turn();
            Duration::ZERO
        } else if self.over {
            self.tick_interval
        } else {
            self.sleep_for(turn.next_tick, now.mono)
        };
        if let Some(manual) = &self.manual {
            turn.messages = mem::take(&mut manual.outbox.0.lock());
        }
        turn
    }
}

impl Future for Woken {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        if !mem::replace(&mut self.has_yielded, true) {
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

impl Drop for DiskThreads {
    fn drop(&mut self) {
        let _ = self.0.recv_timeout(DISK_TIMEOUT);
    }
}
