//! A member's loop, and the threads that run it and work for it.
//!
//! The loop is a value, so that the disk's thread can go on with it while its own thread is stuck
//! in a write (docs/design/run-loop.md, "Lone writes").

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
pub(crate) use self::hosts::Hosts;
use crate::{
    client::{mailbox::Mailbox, timers::HOST_SLEEP_MAX},
    driver::{BackgroundTask, BackgroundTaskDone, Host, SystemClock, disk::Queue},
    net::{EventLoop, LoopHandle},
    node::Ended,
};

/// A member's loop: it turns a host, and serves sockets between the turns.
pub(super) struct Crew {
    hosted: Option<Hosted>,
    /// If hosts follow each other.
    #[cfg(feature = "tcp")]
    succession: Option<hosts::Succession>,
    clock: SystemClock,
    sockets: EventLoop,
    helpers: Helpers,
    work: Sender<BackgroundTask>,
    done: Arc<Mutex<Vec<BackgroundTaskDone>>>,
    course: Arc<Mutex<Course>>,
    /// The last field: it goes when the sockets are closed.
    _runs: Sender<()>,
}

/// A host whose threads run.
#[derive(Debug)]
struct Hosted {
    host: Host,
    /// Unless it has no disk.
    queue: Option<Arc<Queue>>,
    /// Ends when its log is closed.
    #[cfg_attr(not(feature = "tcp"), expect(dead_code, reason = "no other host follows"))]
    log_closed: Option<Receiver<()>>,
    /// The thread that was started for its disk.
    writer: Option<ThreadId>,
    stopped_at: Option<Duration>,
}

/// What it takes to start a thread that works for a member.
#[derive(Clone, Debug)]
struct Helpers {
    name: String,
    mailbox: Arc<Mailbox>,
    sockets: LoopHandle,
    /// Held by each of them as long as it runs.
    running: Sender<()>,
}

/// What it takes to wait for the end of a member's threads.
#[derive(Debug)]
pub(super) struct Threads {
    course: Arc<Mutex<Course>>,
    loop_runs: Receiver<()>,
    any_runs: Receiver<()>,
}

#[derive(Debug, Default)]
struct Course {
    /// The one that runs the loop.
    thread: Option<ThreadId>,
    /// Why the last host has ended.
    ended: Option<Ended>,
}

/// What a thread does.
enum Part {
    Loop(Box<Crew>),
    Disk(Arc<Queue>),
}

impl Crew {
    pub(super) fn new(
        name: &str,
        mailbox: &Arc<Mailbox>,
        clock: SystemClock,
    ) -> io::Result<(Self, Threads)> {
        let sockets = EventLoop::new()?;
        mailbox.set_event_loop(sockets.handle());
        let (running, any_runs) = crossbeam_channel::bounded(0);
        let (runs, loop_runs) = crossbeam_channel::bounded(0);
        let (name, mailbox) = (name.to_owned(), Arc::clone(mailbox));
        let helpers = Helpers { name, mailbox, sockets: sockets.handle(), running };
        let (work, tasks) = crossbeam_channel::bounded(TASKS_MAX);
        let done = Arc::new(Mutex::new(Vec::new()));
        let results = Arc::clone(&done);
        helpers.spawn("-tasks", move |mailbox| {
            for finished in tasks.into_iter().filter_map(BackgroundTask::run) {
                results.lock().push(finished);
                mailbox.nudge();
            }
        })?;
        let threads = Threads { course: Arc::default(), loop_runs, any_runs };
        let crew = Self {
            hosted: None,
            #[cfg(feature = "tcp")]
            succession: None,
            clock,
            sockets,
            helpers,
            work,
            done,
            course: Arc::clone(&threads.course),
            _runs: runs,
        };
        Ok((crew, threads))
    }

    /// It runs this host, and no other one.
    pub(super) fn take_on(&mut self, host: Host) -> io::Result<()> {
        self.hosted = Some(self.helpers.take_on(host)?);
        Ok(())
    }

    /// Starts the loop.
    pub(super) fn spawn(self) -> io::Result<()> {
        let (helpers, part) = (self.helpers.clone(), Part::Loop(Box::new(self)));
        helpers.spawn("", |mailbox| part.play(mailbox)).map(drop)
    }

    /// Runs to the end, or until the other thread has the loop: then this one has the queue.
    fn run(mut self: Box<Self>) -> Option<Arc<Queue>> {
        let thread = Some(thread::current().id());
        self.course.lock().thread = thread;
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
            self.show_node();
            let hosted = self.hosted.as_ref()?;
            let (queue, is_writer) = (hosted.queue.clone(), hosted.writer == thread);
            let has_write = queue.as_ref().is_some_and(|it| it.has_lone_write());
            let (mailbox, takes_nothing) = (&self.helpers.mailbox, hosted.host.node().is_blocked());
            let pause = if has_write { Duration::ZERO } else { pause.min(HOST_SLEEP_MAX) };
            self.sockets.serve_until(pause, || mailbox.has_news(takes_nothing));
            let kept = match &queue {
                // Allocators keep memory by thread, so the tree is best changed by one.
                Some(queue) if is_writer => queue.hand_back(self),
                Some(queue) if has_write => queue.write_lone(self),
                _ => Some(self),
            };
            let Some(kept) = kept else { return queue };
            self = kept;
        }
    }

    /// One turn of the host. Returns how long it is until the next one, unless the host is over.
    fn turn(&mut self) -> Option<Duration> {
        let Hosted { host, stopped_at, .. } = self.hosted.as_mut()?;
        if self.helpers.mailbox.heed() {
            let now = self.clock.now().mono;
            let waited = now.saturating_sub(*stopped_at.get_or_insert(now));
            if waited >= FAREWELL_MAX || !host.is_leaving() {
                self.course.lock().ended = None;
                return None;
            }
        }
        for finished in self.done.lock().drain(..) {
            host.background_task_done(finished);
        }
        let turn = host.turn(self.clock.now());
        for task in turn.housework {
            if let Err(refused) = self.work.try_send(task) {
                // Better late than on top of a pile.
                if let Some(finished) = refused.into_inner().run() {
                    host.background_task_done(finished);
                }
            }
        }
        if turn.ended.is_some() {
            self.course.lock().ended = turn.ended;
            return None;
        }
        Some(match turn.more {
            true => Duration::ZERO,
            false => host.sleep_until(turn.next_tick).saturating_sub(self.clock.now().mono),
        })
    }

    fn drop_host(&mut self) {
        if self.hosted.take().is_some() {
            // Protocols tell their clients what the host has said last.
            self.sockets.serve_until(Duration::ZERO, || true);
        }
    }
}

impl Helpers {
    /// Serves the sockets of a host with its node, and starts a thread for its disk.
    fn take_on(&self, mut host: Host) -> io::Result<Hosted> {
        host.move_sockets(&self.sockets)?;
        let queue = host.move_disk_away();
        let log_closed = queue.as_ref().map(|queue| queue.log_closed());
        let spawn = |queue| self.spawn("-disk", |mailbox| Part::Disk(queue).play(mailbox));
        let writer = queue.clone().map(spawn).transpose()?;
        Ok(Hosted { host, queue, log_closed, writer, stopped_at: None })
    }

    fn spawn(
        &self,
        suffix: &str,
        body: impl FnOnce(&Mailbox) + Send + 'static,
    ) -> io::Result<ThreadId> {
        let (mailbox, running) = (Arc::clone(&self.mailbox), self.running.clone());
        let thread = Builder::new().name(format!("quorate-{}{suffix}", self.name));
        let spawned = thread.spawn(move || {
            let _running = running;
            body(&mailbox);
        });
        Ok(spawned?.thread().id())
    }
}

impl Part {
    fn play(self, mailbox: &Mailbox) {
        let mut next = Some(self);
        while let Some(part) = next {
            next = match part {
                Self::Loop(crew) => crew.run().map(Self::Disk),
                Self::Disk(queue) => queue.work(mailbox).map(Self::Loop),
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
        self.course.lock().thread != Some(thread::current().id())
    }

    /// Waits for the end of a member that was stopped. Returns why its node had ended, if it had.
    pub(super) fn join(self) -> Option<Ended> {
        if self.may_wait() {
            let _ = self.loop_runs.recv();
            // What they were given last may be half of a file: let them finish.
            let _ = self.any_runs.recv_timeout(DISK_PATIENCE);
        }
        self.course.lock().ended.take()
    }
}

impl fmt::Debug for Crew {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Crew").field("name", &self.helpers.name).finish_non_exhaustive()
    }
}

/// How long a node that is stopped goes on for what others wait for.
const FAREWELL_MAX: Duration = Duration::from_secs(1);
/// How long to wait for threads that a disk may keep.
const DISK_PATIENCE: Duration = Duration::from_secs(5);
/// Tasks that wait for the thread for background tasks.
const TASKS_MAX: usize = 64;
