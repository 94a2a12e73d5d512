//! An event loop that polls many sockets on one thread and runs the services that own them.
//!
//! Invariants: no wakeup is lost between checking for work and going to sleep, and waking a loop
//! that is already awake costs no system call.
#![expect(clippy::disallowed_methods, reason = "this room waits for sockets, with real deadlines")]

use std::{
    collections::BTreeMap,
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

/// A protocol handler that owns sockets on an event loop.
///
/// The loop runs the first turn without waiting for an event. Sockets that were already ready may
/// not get an event.
pub(crate) trait Service: Send {
    /// Handles a readiness event for the socket registered under `number`.
    fn notice(&mut self, number: usize, event: &Event);

    /// Performs a bounded amount of pending work.
    fn turn(&mut self) -> After;
}

/// The schedule for a service's next turn.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum After {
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
    seats: BTreeMap<usize, Seat>,
    shared: Arc<Shared>,
}

/// A handle for accessing an event loop from other threads.
#[derive(Clone, Debug)]
pub(crate) struct LoopHandle {
    shared: Arc<Shared>,
}

/// A service's registration with an event loop, through which it registers its sockets.
#[derive(Debug)]
pub(crate) struct Place {
    registry: Registry,
    seat: usize,
    bell: Bell,
}

/// A waker that schedules a turn for one service.
#[derive(Clone, Debug)]
pub(crate) struct Bell {
    state: Arc<BellState>,
}

#[derive(Debug)]
struct BellState {
    rung: AtomicBool,
    shared: Arc<Shared>,
}

struct Seat {
    service: Box<dyn Service>,
    bell: Bell,
    /// Whether the service has received an event or has work left.
    is_due: bool,
    due_at: Instant,
}

#[derive(Debug)]
struct Shared {
    registry: Registry,
    waker: mio::Waker,
    /// Whether the loop is blocked in `poll`, or is about to be.
    asleep: AtomicBool,
    newcomers: Mutex<Newcomers>,
}

#[derive(Default)]
struct Newcomers {
    /// A bitmap of the occupied service slots.
    taken: u64,
    waiting: Vec<(usize, Seat)>,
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
            newcomers: Mutex::new(Newcomers { taken: 1, ..Newcomers::default() }),
        };
        let events = Events::with_capacity(EVENTS_MAX);
        Ok(Self { poll, events, seats: BTreeMap::new(), shared: Arc::new(shared) })
    }

    /// Runs a single service on a new thread until the service finishes.
    ///
    /// # Errors
    ///
    /// Fails if `make` fails, or if no threads or file descriptors are available.
    pub(crate) fn spawn(
        name: String,
        make: impl FnOnce(Place) -> io::Result<Box<dyn Service>>,
    ) -> io::Result<(Bell, JoinHandle<()>)> {
        let mut own = Self::new()?;
        let bell = own.handle().seat(make)?;
        let thread = Builder::new().name(name).spawn(move || {
            own.serve();
            while !own.seats.is_empty() {
                own.wait(WAIT_MAX, || false);
                own.serve();
            }
        })?;
        Ok((bell, thread))
    }

    pub(crate) fn handle(&self) -> LoopHandle {
        LoopHandle { shared: Arc::clone(&self.shared) }
    }

    /// Runs the services until `has_news` reports work for the caller, or `timeout` elapses.
    pub(crate) fn serve_until(&mut self, timeout: Duration, has_news: impl Fn() -> bool) {
        let start = Instant::now();
        self.serve();
        loop {
            let left = timeout.saturating_sub(start.elapsed());
            let had_news = self.wait(left, &has_news);
            self.serve();
            if had_news || start.elapsed() >= timeout || has_news() {
                return;
            }
        }
    }

    /// Runs one turn of each service that is due.
    fn serve(&mut self) {
        self.seat_newcomers();
        let now = Instant::now();
        let shared = &self.shared;
        self.seats.retain(|number, seat| {
            if !(seat.bell.take() | seat.is_due) && now < seat.due_at {
                return true;
            }
            // A panic in one service must not stop the other services or the node.
            let turn = catch_unwind(AssertUnwindSafe(|| seat.service.turn()));
            let after = turn.unwrap_or(After::Over);
            seat.is_due = after == After::Again;
            if let After::Within(time) = after {
                seat.due_at = now + time.min(WAIT_MAX);
            }
            if after == After::Over {
                shared.newcomers.lock().taken &= !(1 << number);
            }
            after != After::Over
        });
    }

    /// Waits for socket events and wakeups, without blocking if work is already pending. Returns
    /// the result of `has_news` before the wait.
    fn wait(&mut self, timeout: Duration, has_news: impl Fn() -> bool) -> bool {
        // Set the flag first: later work wakes the loop, and the checks below see earlier work.
        self.shared.asleep.store(true, Ordering::SeqCst);
        let had_news = has_news();
        let is_due = |seat: &Seat| seat.is_due || seat.bell.is_rung();
        let is_busy = had_news || self.seats.values().any(is_due) || self.shared.has_newcomers();
        let timeout = if is_busy { Duration::ZERO } else { timeout.min(self.next_turn()) };
        // Treat an interrupted poll as one without events.
        let waited = self.poll.poll(&mut self.events, Some(timeout));
        self.shared.asleep.store(false, Ordering::SeqCst);
        for event in self.events.iter().filter(|_| waited.is_ok()) {
            let Token(token) = event.token();
            if let Some(seat) = self.seats.get_mut(&(token % SEATS_MAX)) {
                seat.service.notice(token / SEATS_MAX, event);
                seat.is_due = true;
            }
        }
        had_news
    }

    /// Returns the time until the earliest scheduled turn.
    fn next_turn(&self) -> Duration {
        let due_at = self.seats.values().map(|seat| seat.due_at).min();
        due_at.map_or(WAIT_MAX, |due_at| due_at.saturating_duration_since(Instant::now()))
    }

    fn seat_newcomers(&mut self) {
        let newcomers = std::mem::take(&mut self.shared.newcomers.lock().waiting);
        self.seats.extend(newcomers);
    }
}

impl Drop for EventLoop {
    fn drop(&mut self) {
        let waiting = {
            let mut newcomers = self.shared.newcomers.lock();
            newcomers.closed = true;
            std::mem::take(&mut newcomers.waiting)
        };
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
    pub(crate) fn seat(
        &self,
        make: impl FnOnce(Place) -> io::Result<Box<dyn Service>>,
    ) -> io::Result<Bell> {
        let mut newcomers = self.shared.newcomers.lock();
        let number = newcomers.taken.trailing_ones();
        if newcomers.closed {
            return Err(io::ErrorKind::NotConnected.into());
        }
        if number >= u64::BITS {
            return Err(io::Error::other("a driver serves 63 listeners at most"));
        }
        let seat = number as usize;
        let state = BellState { rung: AtomicBool::new(true), shared: Arc::clone(&self.shared) };
        let bell = Bell { state: Arc::new(state) };
        let place = Place { registry: self.shared.registry.try_clone()?, seat, bell: bell.clone() };
        let service = make(place)?;
        newcomers.taken |= 1 << number;
        let (is_due, due_at) = (true, Instant::now());
        newcomers.waiting.push((seat, Seat { service, bell: bell.clone(), is_due, due_at }));
        drop(newcomers);
        self.wake();
        Ok(bell)
    }

    /// Returns `true` if the loop can accept another service.
    pub(crate) fn is_open(&self) -> bool {
        let newcomers = self.shared.newcomers.lock();
        !newcomers.closed && newcomers.taken != u64::MAX
    }

    /// Wakes the loop because its owner has work to do.
    pub(crate) fn wake(&self) {
        self.shared.wake();
    }
}

impl Place {
    /// Registers a socket with the loop, which reports its events under `number`.
    pub(crate) fn register(
        &self,
        socket: &mut impl Source,
        number: usize,
        interest: Interest,
    ) -> io::Result<()> {
        let token = number.checked_mul(SEATS_MAX).ok_or(io::ErrorKind::InvalidInput)?;
        self.registry.register(socket, Token(token + self.seat), interest)
    }

    /// Removes a socket from the loop.
    pub(crate) fn deregister(&self, socket: &mut impl Source) {
        // Ignore the error for a socket that is not registered.
        let _ = self.registry.deregister(socket);
    }

    pub(crate) fn bell(&self) -> &Bell {
        &self.bell
    }
}

impl Bell {
    pub(crate) fn ring(&self) {
        self.state.rung.store(true, Ordering::SeqCst);
        self.state.shared.wake();
    }

    /// Returns a task waker that schedules a turn for the service.
    pub(crate) fn waker(&self) -> Waker {
        Arc::clone(&self.state).into()
    }

    fn take(&self) -> bool {
        self.is_rung() && self.state.rung.swap(false, Ordering::SeqCst)
    }

    fn is_rung(&self) -> bool {
        self.state.rung.load(Ordering::SeqCst)
    }
}

impl Wake for BellState {
    fn wake(self: Arc<Self>) {
        Bell { state: self }.ring();
    }
}

impl Shared {
    fn wake(&self) {
        if self.asleep.swap(false, Ordering::SeqCst) {
            // This fails only if the loop no longer exists.
            let _ = self.waker.wake();
        }
    }

    fn has_newcomers(&self) -> bool {
        !self.newcomers.lock().waiting.is_empty()
    }
}

impl fmt::Debug for EventLoop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventLoop").field("services", &self.seats.len()).finish_non_exhaustive()
    }
}

impl fmt::Debug for Newcomers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Newcomers").field("closed", &self.closed).finish_non_exhaustive()
    }
}

/// The number of service slots. Slot 0 is reserved for the loop's own waker.
const SEATS_MAX: usize = u64::BITS as usize;
const WAKER: Token = Token(0);
const EVENTS_MAX: usize = 1024;
/// The maximum duration of a single wait. Longer delays are capped to it.
const WAIT_MAX: Duration = Duration::from_secs(3600);

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;

    use super::*;

    struct Counts {
        turns: Arc<AtomicUsize>,
        after: fn(usize) -> After,
    }

    impl Service for Counts {
        fn notice(&mut self, _: usize, _: &Event) {}

        fn turn(&mut self) -> After {
            (self.after)(self.turns.fetch_add(1, Ordering::SeqCst) + 1)
        }
    }

    fn counts(after: fn(usize) -> After) -> (Arc<AtomicUsize>, Box<dyn Service>) {
        let turns = Arc::new(AtomicUsize::new(0));
        (Arc::clone(&turns), Box::new(Counts { turns, after }))
    }

    #[test]
    fn a_bell_gives_a_turn_and_a_panic_ends_one_service_alone() {
        let mut own = EventLoop::new().expect("descriptors are left");
        let (calm, service) = counts(|_| After::Within(WAIT_MAX));
        let bell = own.handle().seat(|_| Ok(service)).expect("there is room");
        let (wrong, service) = counts(|turn| {
            assert!(turn < 2, "a bug");
            After::Again
        });
        own.handle().seat(|_| Ok(service)).expect("there is room");
        own.serve_until(Duration::from_millis(30), || false);
        assert_eq!((calm.load(Ordering::SeqCst), wrong.load(Ordering::SeqCst)), (1, 2));
        assert_eq!(own.seats.len(), 1);
        bell.ring();
        own.serve_until(Duration::ZERO, || false);
        assert_eq!(calm.load(Ordering::SeqCst), 2);
    }

    /// The producer publishes its work before waking the loop, and the loop checks for work after
    /// setting `asleep`, so at least one of them sees the other's write.
    #[test]
    fn no_news_is_slept_through() {
        let mut own = EventLoop::new().expect("descriptors are left");
        let (handle, news) = (own.handle(), Arc::new(AtomicUsize::new(0)));
        let told = Arc::clone(&news);
        let teller = std::thread::spawn(move || {
            for n in 1..=20_000 {
                while told.load(Ordering::SeqCst) != 0 {
                    std::hint::spin_loop();
                }
                told.store(n, Ordering::SeqCst);
                handle.wake();
            }
        });
        let start = Instant::now();
        for n in 1..=20_000 {
            own.serve_until(Duration::from_secs(60), || news.load(Ordering::SeqCst) == n);
            assert_eq!(news.swap(0, Ordering::SeqCst), n);
        }
        teller.join().expect("it tells all");
        assert!(start.elapsed() < Duration::from_secs(50), "a wait ran to its end");
    }

    #[test]
    fn an_ended_loop_takes_nobody() {
        let own = EventLoop::new().expect("descriptors are left");
        let handle = own.handle();
        assert!(handle.is_open());
        for _ in 1..SEATS_MAX {
            handle.seat(|_| Ok(counts(|_| After::Over).1)).expect("there is room");
        }
        assert!(!handle.is_open() && handle.seat(|_| Ok(counts(|_| After::Over).1)).is_err());
        drop(own);
        let refused = handle.seat(|_| Ok(counts(|_| After::Over).1)).map(drop);
        assert_eq!(refused.map_err(|it| it.kind()), Err(io::ErrorKind::NotConnected));
    }
}
