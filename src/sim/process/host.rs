//! A host, and the simulated threads that work for it.
//!
//! The work of those threads runs at once, but the host sees its result only after the time that it
//! would have taken. A *chore* is a background task, such as writing a snapshot, which a turn
//! leaves to its caller.

use std::{
    collections::VecDeque,
    fmt,
    pin::Pin,
    sync::Arc,
    task::{Context, Waker},
    time::Duration,
};

use parking_lot::Mutex;

use super::{HOP, Line};
use crate::{
    base::time::Now,
    client::Client,
    driver::{BackgroundTask, Host, Transport as _, Turn, Woken, Writer},
    sim::{Rng, disk::Disk},
};

/// A host, with the work that its disk thread and its background thread have begun.
pub(in crate::sim) struct HostLoop {
    pub(in crate::sim) host: Host,
    client: Client,
    threads: Threads,
    /// The background tasks, each with the time at which it takes effect.
    chores: VecDeque<(Duration, BackgroundTask)>,
    /// The time at which the disk finishes its current write.
    written_at: Option<Duration>,
}

/// The way in which a host is run.
#[allow(clippy::large_enum_variant, reason = "each machine has one")]
enum Threads {
    /// As under a `Driver`. The `Writer` stands for its disk thread, if it has one.
    Driver(Option<Writer>),
    /// On the application's own loop. The queue stays empty if the host writes within its turns.
    Manual(Jobs),
}

/// The disk jobs that a host has spawned, and that have not run.
pub(super) type Jobs = Arc<Mutex<VecDeque<Box<dyn FnOnce() + Send>>>>;

impl HostLoop {
    /// Runs a host that has a transport.
    pub(super) fn driven(mut host: Host, has_disk_thread: bool) -> Self {
        let writer = has_disk_thread.then(|| host.simulated_writer()).flatten();
        Self::new(host, Threads::Driver(writer))
    }

    /// Runs a host whose turns return its messages.
    pub(super) fn manual(host: Host, jobs: Jobs) -> Self {
        Self::new(host, Threads::Manual(jobs))
    }

    fn new(host: Host, threads: Threads) -> Self {
        Self { client: host.client(), host, threads, chores: VecDeque::new(), written_at: None }
    }

    /// Returns the time at which a background task needs a turn.
    pub(super) fn chore_at(&self) -> Duration {
        self.chores.front().map_or(Duration::MAX, |(at, _)| *at)
    }

    pub(super) fn written_at(&self) -> Option<Duration> {
        self.written_at
    }

    /// Completes the write that is due. Returns whether the host then needs a turn.
    pub(super) fn finish_write(&mut self, now: Duration) -> bool {
        if self.written_at.take_if(|at| *at <= now).is_none() {
            return false;
        }
        match &mut self.threads {
            Threads::Driver(writer) => writer.iter_mut().for_each(Writer::publish_results),
            Threads::Manual(_) => self.host.hold_disk_results(false),
        }
        true
    }

    /// Runs the background tasks that are due, and one turn.
    pub(super) fn turn(
        &mut self,
        now: Duration,
        shown: Now,
        disk: &Disk,
        line: &mut Line,
        rng: &mut Rng,
    ) -> Turn {
        disk.begin_turn();
        while self.chore_at() <= now {
            let done = self.chores.pop_front().and_then(|(_, chore)| chore.run());
            done.into_iter().for_each(|done| self.host.background_task_done(done));
        }
        if let Threads::Driver(writer) = &self.threads {
            if writer.is_some() {
                // With a disk thread, background tasks also have a thread of their own, so their
                // disk time must not count towards this turn.
                disk.begin_turn();
            }
            // Clear the request for a turn, which this turn fulfills. The result is not needed.
            self.client.signal().poll_stopped();
        }
        let mut turn = self.host.turn_without_tasks(shown);
        turn.messages.drain(..).for_each(|message| line.send(message));
        for chore in self.host.take_background_tasks() {
            let at = now + rng.between(Duration::from_millis(1), CHORE_MAX);
            // One thread runs the tasks, so they finish in order.
            let at = self.chores.back().map_or(at, |last| at.max(last.0));
            self.chores.push_back((at, chore));
        }
        turn
    }

    /// Returns the reading of the host's clock at which it wants its next turn, or `None` if it
    /// wants one at once.
    pub(super) fn next_turn(&mut self, turn: &Turn, shown: Now) -> Option<Duration> {
        if turn.has_more || self.has_work() {
            return None;
        }
        Some(match self.threads {
            Threads::Driver(_) => self.host.sleep_until(turn.next_tick),
            Threads::Manual(_) => shown.mono + turn.timeout.max(HOP),
        })
    }

    /// Lets the disk begin the pending writes at `now`, unless it is busy.
    pub(super) fn start_write(&mut self, now: Duration, disk: &Disk) {
        if self.written_at.is_some() {
            return;
        }
        disk.begin_turn();
        // `None` if there was nothing to write. Otherwise the time until a write that has failed
        // transiently is retried, which is usually zero.
        let retry_delay = match &mut self.threads {
            Threads::Driver(writer) => {
                writer.as_mut().and_then(|writer| writer.work().then(|| writer.retry_delay()))
            }
            Threads::Manual(jobs) => {
                let job = jobs.lock().pop_front();
                // The job runs now, but the host must not see its result before `finish_write`.
                self.host.hold_disk_results(job.is_some());
                job.map(|job| job()).map(|()| Duration::ZERO)
            }
        };
        self.written_at =
            retry_delay.map(|retry_delay| now + disk.busy().max(HOP).max(retry_delay));
    }

    /// Returns whether the host has input that it can process now.
    pub(super) fn has_work(&self) -> bool {
        match self.threads {
            Threads::Driver(_) => {
                // A node that waits for its disk takes no input. The argument is `is_blocked`.
                !self.host.node().is_blocked() && self.client.signal().has_work(false)
            }
            Threads::Manual(_) => is_woken(self.host.woken()),
        }
    }

    /// Lets the threads finish their work, as they do before the next host opens the store.
    #[cfg(quorate_dev)]
    pub(super) fn close(mut self) {
        if let Threads::Driver(Some(writer)) = &mut self.threads {
            writer.work();
        }
        self.chores.drain(..).for_each(|(_, chore)| drop(chore.run()));
    }
}

impl fmt::Debug for HostLoop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.host.fmt(f)
    }
}

/// Returns whether a loop that awaits `woken` would take another turn.
pub(in crate::sim) fn is_woken(mut woken: Woken) -> bool {
    // `Woken` always returns `Pending` once, to yield to other tasks, so it takes two polls.
    (0..2).any(|_| Pin::new(&mut woken).poll(&mut Context::from_waker(Waker::noop())).is_ready())
}

/// The maximum duration of a background task.
const CHORE_MAX: Duration = Duration::from_millis(20);
