//! An event loop that polls many sockets on one thread and runs the services that own them.
//!
//! Invariants: no wakeup is lost between checking for work and going to sleep, and waking a loop
//! that is already awake costs no system call.
//!
//! Each service has a *slot*, a number below [`SERVICES_MAX`], and numbers its own sockets. The
//! token of a socket combines both: `number * SERVICES_MAX + slot`. The *owner* is the code that
//! runs the loop, usually the thread of a member's host, which has work of its own between the
//! services' turns.
#![expect(clippy::disallowed_methods, reason = "this module polls sockets with real deadlines")]

use std::{
    fmt, io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Wake, Waker},
    thread::{Builder, JoinHandle},
    time::{Duration, Instant},
};

use mio::{Events, Interest, Poll, Registry, Token, event::Event, event::Source};
use parking_lot::Mutex;

use crate::base::collections::{SmallMap, SmallMapExt};

/// A protocol handler that owns sockets on an event loop.
///
/// The loop runs the first turn without waiting for an event. Sockets that were already ready may
/// not get an event.
pub(crate) trait Service: Send {
    /// Handles a readiness event for the socket registered under `number`.
    fn notice(&mut self, number: usize, event: &Event);

    /// Performs a bounded amount of pending work.
    fn turn(&mut self) -> NextTurn;
}

/// The schedule for a service's next turn.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NextTurn {
    /// Run again immediately.
    Again,
    /// Run again after this delay, or earlier on an event or a wakeup.
    Within(Duration),
    /// The service has finished and is dropped.
    Over,
}

/// An event loop that runs services on the thread that owns it.
pub(crate) struct EventLoop {
    poll: Poll,
    events: Events,
    /// The services, by slot.
    entries: SmallMap<usize, ServiceEntry>,
    shared: Arc<Shared>,
}

/// A handle for accessing an event loop from other threads.
#[derive(Clone, Debug)]
pub(crate) struct LoopHandle {
    shared: Arc<Shared>,
}

/// A service's registration with an event loop, through which it registers its sockets.
#[derive(Debug)]
pub(crate) struct Registration {
    registry: Registry,
    slot: usize,
    service_waker: ServiceWaker,
}

/// A waker that schedules a turn for one service.
#[derive(Clone, Debug)]
pub(crate) struct ServiceWaker {
    state: Arc<WakerState>,
}

#[derive(Debug)]
struct WakerState {
    /// Whether the service was woken since its last turn.
    woken: AtomicBool,
    shared: Arc<Shared>,
}

struct ServiceEntry {
    service: Box<dyn Service>,
    service_waker: ServiceWaker,
    /// Whether the service has received an event or has work left.
    is_due: bool,
    /// The time of the next turn if nothing happens before.
    due_at: Instant,
}

/// The part of a loop that other threads use to wake it and to add services.
#[derive(Debug)]
struct Shared {
    registry: Registry,
    waker: mio::Waker,
    /// Whether the loop is blocked in `poll`, or is about to be.
    asleep: AtomicBool,
    pending: Mutex<PendingServices>,
}

/// The allocation of slots, and the services that the loop's thread has yet to take over.
#[derive(Default)]
struct PendingServices {
    /// A bitmap of the occupied service slots.
    occupied_slots: u64,
    waiting: Vec<(usize, ServiceEntry)>,
    /// Whether the loop has been dropped.
    closed: bool,
}

impl EventLoop {
    /// Creates an event loop without services.
    ///
    /// # Errors
    ///
    /// Fails if no file descriptors are available.
    pub(crate) fn new() -> io::Result<Self> {
        let poll = Poll::new()?;
        let shared = Shared {
            registry: poll.registry().try_clone()?,
            waker: mio::Waker::new(poll.registry(), WAKER)?,
            asleep: AtomicBool::new(false),
            // Slot 0 belongs to the loop's own waker.
            pending: Mutex::new(PendingServices {
                occupied_slots: 1,
                ..PendingServices::default()
            }),
        };
        let events = Events::with_capacity(EVENTS_MAX);
        Ok(Self { poll, events, entries: SmallMap::new(), shared: Arc::new(shared) })
    }

    /// Runs a single service on a new thread until the service finishes.
    ///
    /// # Errors
    ///
    /// Fails if `make` fails, or if no threads or file descriptors are available.
    pub(crate) fn spawn(
        name: String,
        make: impl FnOnce(Registration) -> io::Result<Box<dyn Service>>,
    ) -> io::Result<(ServiceWaker, JoinHandle<()>)> {
        let mut own = Self::new()?;
        let service_waker = own.handle().register(make)?;
        let thread = Builder::new().name(name).spawn(move || {
            own.serve();
            while !own.entries.is_empty() {
                own.wait(WAIT_MAX, || false);
                own.serve();
            }
        })?;
        Ok((service_waker, thread))
    }

    pub(crate) fn handle(&self) -> LoopHandle {
        LoopHandle { shared: Arc::clone(&self.shared) }
    }

    /// Runs the services until `has_work` reports work for the caller, or `timeout` elapses.
    pub(crate) fn serve_until(&mut self, timeout: Duration, has_work: impl Fn() -> bool) {
        let start = Instant::now();
        self.serve();
        loop {
            let left = timeout.saturating_sub(start.elapsed());
            let had_work = self.wait(left, &has_work);
            self.serve();
            if had_work || start.elapsed() >= timeout || has_work() {
                return;
            }
        }
    }

    /// Runs one turn of each service that is due.
    pub(crate) fn serve(&mut self) {
        self.adopt_pending();
        let now = Instant::now();
        let shared = &self.shared;
        self.entries.retain_mut(|slot, entry| {
            let was_woken = entry.service_waker.take();
            if !was_woken && !entry.is_due && now < entry.due_at {
                return true;
            }
            // A service reports its own panic to its host. The loop goes on, so that the host can
            // stop in order and the other services can send the host's last responses.
            let turn = catch_unwind(AssertUnwindSafe(|| entry.service.turn()));
            let after = turn.unwrap_or(NextTurn::Over);
            entry.is_due = after == NextTurn::Again;
            if let NextTurn::Within(time) = after {
                entry.due_at = now + time.min(WAIT_MAX);
            }
            if after == NextTurn::Over {
                shared.pending.lock().occupied_slots &= !(1 << slot);
            }
            after != NextTurn::Over
        });
    }

    /// Waits for socket events and wakeups, without blocking if work is already pending. Returns
    /// the result of `has_work` before the wait.
    fn wait(&mut self, timeout: Duration, has_work: impl Fn() -> bool) -> bool {
        // Set the flag first: later work wakes the loop, and the checks below see earlier work.
        self.shared.asleep.store(true, Ordering::SeqCst);
        let had_work = has_work();
        let is_due = |entry: &ServiceEntry| entry.is_due || entry.service_waker.is_woken();
        let is_busy = had_work || self.entries.values().any(is_due) || self.shared.has_pending();
        let timeout = if is_busy { Duration::ZERO } else { timeout.min(self.next_turn()) };

        let waited = self.poll.poll(&mut self.events, Some(timeout));
        self.shared.asleep.store(false, Ordering::SeqCst);
        if waited.is_err() {
            // Treat an interrupted poll as one without events.
            return had_work;
        }

        for event in &self.events {
            let Token(token) = event.token();
            if let Some(entry) = self.entries.get_mut(&(token % SERVICES_MAX)) {
                entry.service.notice(token / SERVICES_MAX, event);
                entry.is_due = true;
            }
        }
        had_work
    }

    /// Returns the time until the earliest scheduled turn.
    fn next_turn(&self) -> Duration {
        let due_at = self.entries.values().map(|entry| entry.due_at).min();
        due_at.map_or(WAIT_MAX, |due_at| due_at.saturating_duration_since(Instant::now()))
    }

    fn adopt_pending(&mut self) {
        let pending = std::mem::take(&mut self.shared.pending.lock().waiting);
        for (slot, entry) in pending {
            self.entries.insert(slot, entry);
        }
    }
}

impl Drop for EventLoop {
    fn drop(&mut self) {
        let waiting = {
            let mut pending = self.shared.pending.lock();
            pending.closed = true;
            std::mem::take(&mut pending.waiting)
        };
        // Outside the lock, because a service's destructor may use a handle of this loop.
        drop(waiting);
    }
}

impl LoopHandle {
    /// Adds a service to the loop.
    ///
    /// # Errors
    ///
    /// Fails if `make` fails, if all service slots are in use, or with `NotConnected` if the loop
    /// has been dropped.
    pub(crate) fn register(
        &self,
        make: impl FnOnce(Registration) -> io::Result<Box<dyn Service>>,
    ) -> io::Result<ServiceWaker> {
        let mut pending = self.shared.pending.lock();
        // The lowest free slot.
        let number = pending.occupied_slots.trailing_ones();
        if pending.closed {
            return Err(io::ErrorKind::NotConnected.into());
        }
        if number >= u64::BITS {
            return Err(io::Error::other("cannot add a listener: a driver supports at most 63"));
        }
        let slot = number as usize;
        let state = WakerState { woken: AtomicBool::new(true), shared: Arc::clone(&self.shared) };
        let service_waker = ServiceWaker { state: Arc::new(state) };
        let registration = Registration {
            registry: self.shared.registry.try_clone()?,
            slot,
            service_waker: service_waker.clone(),
        };
        let service = make(registration)?;
        pending.occupied_slots |= 1 << number;
        pending.waiting.push((
            slot,
            ServiceEntry {
                service,
                service_waker: service_waker.clone(),
                is_due: true,
                due_at: Instant::now(),
            },
        ));
        drop(pending);
        self.wake();
        Ok(service_waker)
    }

    /// Returns `true` if the loop can accept another service.
    pub(crate) fn is_open(&self) -> bool {
        let pending = self.shared.pending.lock();
        !pending.closed && pending.occupied_slots != u64::MAX
    }

    /// Wakes the loop because its owner has work to do.
    pub(crate) fn wake(&self) {
        self.shared.wake();
    }
}

impl Registration {
    /// Registers a socket with the loop, which reports its events under `number`.
    pub(crate) fn register(
        &self,
        socket: &mut impl Source,
        number: usize,
        interest: Interest,
    ) -> io::Result<()> {
        let token = number.checked_mul(SERVICES_MAX).ok_or(io::ErrorKind::InvalidInput)?;
        self.registry.register(socket, Token(token + self.slot), interest)
    }

    /// Removes a socket from the loop.
    pub(crate) fn deregister(&self, socket: &mut impl Source) {
        // Ignore the error for a socket that is not registered.
        let _ = self.registry.deregister(socket);
    }

    pub(crate) fn service_waker(&self) -> &ServiceWaker {
        &self.service_waker
    }
}

impl ServiceWaker {
    pub(crate) fn wake(&self) {
        self.state.woken.store(true, Ordering::SeqCst);
        self.state.shared.wake();
    }

    /// Returns a task waker that schedules a turn for the service.
    pub(crate) fn waker(&self) -> Waker {
        Arc::clone(&self.state).into()
    }

    /// Clears the wake-up, and returns whether there was one. The load saves an atomic write in
    /// most turns.
    fn take(&self) -> bool {
        self.is_woken() && self.state.woken.swap(false, Ordering::SeqCst)
    }

    fn is_woken(&self) -> bool {
        self.state.woken.load(Ordering::SeqCst)
    }
}

impl Wake for WakerState {
    fn wake(self: Arc<Self>) {
        ServiceWaker { state: self }.wake();
    }
}

impl Shared {
    fn wake(&self) {
        if self.asleep.swap(false, Ordering::SeqCst) {
            // This fails only if the loop no longer exists.
            let _ = self.waker.wake();
        }
    }

    fn has_pending(&self) -> bool {
        !self.pending.lock().waiting.is_empty()
    }
}

impl fmt::Debug for EventLoop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventLoop").field("services", &self.entries.len()).finish_non_exhaustive()
    }
}

impl fmt::Debug for PendingServices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PendingServices").field("closed", &self.closed).finish_non_exhaustive()
    }
}

/// The number of service slots. Slot 0 is reserved for the loop's own waker.
const SERVICES_MAX: usize = u64::BITS as usize;
const WAKER: Token = Token(0);
/// The number of events that one poll returns. Further ones wait for the next.
const EVENTS_MAX: usize = 1024;
/// The maximum duration of a single wait. Longer delays are capped to it.
const WAIT_MAX: Duration = Duration::from_secs(3600);

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use testkit::wait::{DEADLINE, NEVER};

    use super::*;

    /// A service that counts its turns.
    struct Counts {
        turns: Arc<AtomicUsize>,
        /// Returns the schedule after the turn with this number, counting from 1.
        after: fn(usize) -> NextTurn,
    }

    impl Service for Counts {
        fn notice(&mut self, _: usize, _: &Event) {}

        fn turn(&mut self) -> NextTurn {
            (self.after)(self.turns.fetch_add(1, Ordering::SeqCst) + 1)
        }
    }

    fn counts(after: fn(usize) -> NextTurn) -> (Arc<AtomicUsize>, Box<dyn Service>) {
        let turns = Arc::new(AtomicUsize::new(0));
        (Arc::clone(&turns), Box::new(Counts { turns, after }))
    }

    #[test]
    fn a_waker_schedules_a_turn_and_a_panic_ends_only_one_service() {
        let mut own = EventLoop::new().expect("descriptors are left");
        let (healthy, service) = counts(|_| NextTurn::Within(WAIT_MAX));
        let service_waker = own.handle().register(|_| Ok(service)).expect("there is room");
        // This service asks for a second turn, and panics in it.
        let (wrong, service) = counts(|turn| {
            assert!(turn < 2, "a bug");
            NextTurn::Again
        });
        own.handle().register(|_| Ok(service)).expect("there is room");
        own.serve_until(DEADLINE, || wrong.load(Ordering::SeqCst) == 2);
        // Gives further turns time to show.
        own.serve_until(Duration::from_millis(30), || false);
        assert_eq!((healthy.load(Ordering::SeqCst), wrong.load(Ordering::SeqCst)), (1, 2));
        assert_eq!(own.entries.len(), 1);
        service_waker.wake();
        own.serve_until(Duration::ZERO, || false);
        assert_eq!(healthy.load(Ordering::SeqCst), 2);
    }

    /// The producer publishes its work before waking the loop, and the loop checks for work after
    /// setting `asleep`, so at least one of them sees the other's write.
    #[test]
    fn no_wakeup_is_lost() {
        let mut own = EventLoop::new().expect("descriptors are left");
        let (handle, received) = (own.handle(), Arc::new(AtomicUsize::new(0)));
        let sent = Arc::clone(&received);
        let consumer = std::thread::spawn(move || {
            for n in 1..=20_000 {
                own.serve_until(NEVER, || received.load(Ordering::SeqCst) == n);
                assert_eq!(received.swap(0, Ordering::SeqCst), n);
            }
        });
        for n in 1..=20_000 {
            sent.store(n, Ordering::SeqCst);
            handle.wake();
            let since = Instant::now();
            while sent.load(Ordering::SeqCst) != 0 {
                assert!(since.elapsed() < DEADLINE, "wakeup {n} was lost");
            }
        }
        consumer.join().expect("it receives all");
    }

    #[test]
    fn a_stopped_loop_rejects_services() {
        let own = EventLoop::new().expect("descriptors are left");
        let handle = own.handle();
        assert!(handle.is_open());
        // Slot 0 is the loop's own, so this fills all other slots.
        for _ in 1..SERVICES_MAX {
            handle.register(|_| Ok(counts(|_| NextTurn::Over).1)).expect("there is room");
        }
        assert!(
            !handle.is_open() && handle.register(|_| Ok(counts(|_| NextTurn::Over).1)).is_err()
        );
        drop(own);
        let refused = handle.register(|_| Ok(counts(|_| NextTurn::Over).1)).map(drop);
        assert_eq!(refused.map_err(|it| it.kind()), Err(io::ErrorKind::NotConnected));
    }
}
