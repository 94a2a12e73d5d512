//! The host's inbox of frames from other members and calls from handles.
//!
//! A busy host is never woken, and takes all arrivals in one batch. Invariant: a closed mailbox is
//! empty, so no promise is leaked.

use std::{
    collections::{BTreeSet, VecDeque},
    mem,
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Poll, Waker},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::{
    client::{
        Error, NodeGone,
        call::{Call, GivenUp},
        completion::Adopt,
        local::LocalCall,
    },
    config::MEMBERS_MAX,
    id::{NodeId, SessionId},
    net::LoopHandle,
    time::as_micros,
};

#[derive(Debug)]
pub(crate) struct Mailbox {
    state: Mutex<State>,
    arrived: Condvar,
    /// The event loop that the host's thread waits on, if a driver runs it.
    event_loop: OnceLock<LoopHandle>,
    frames_max: usize,
    frame_bytes_max: usize,
    calls_max: usize,
    simulated: AtomicBool,
    /// The start time of the host's last turn, or [`NO_TURN`].
    now_us: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    arrivals: Arrivals,
    frame_bytes: usize,
    /// Whether a turn was requested even if the mailbox is empty.
    turn_requested: bool,
    /// Whether a status request is waiting. The host can answer it even while blocked.
    status_requested: bool,
    /// The task of a loop that awaits the host.
    task: Option<Waker>,
    /// Whether a host is attached.
    occupied: bool,
    stopped: bool,
    /// The reason why the mailbox was closed.
    closed: Option<String>,
    /// The number of calls that were rejected because the mailbox was full.
    #[cfg(feature = "metrics")]
    overflows: u64,
    /// The logger of the attached host, for its listeners.
    #[cfg(feature = "zookeeper")]
    logger: Option<slog::Logger>,
    /// The number of ZooKeeper clients that the listeners have refused at a connection limit.
    #[cfg(all(feature = "metrics", feature = "zookeeper"))]
    refused_clients: u64,
}

/// The queued frames and calls, in order of arrival.
#[derive(Debug, Default)]
pub(crate) struct Arrivals {
    pub(crate) frames: VecDeque<(NodeId, Bytes)>,
    /// The peers whose connections have closed after their last frame.
    pub(crate) disconnected: Vec<NodeId>,
    /// The peers from which a part of a slow frame has arrived.
    pub(crate) sending: Vec<NodeId>,
    /// Each call with its arrival time, as of the host's last clock reading.
    pub(crate) calls: VecDeque<(Duration, Call)>,
}

/// The calls that a blocked host can still answer.
#[derive(Debug, Default)]
pub(crate) struct Answerable {
    pub(crate) status: Vec<LocalCall>,
    /// The calls that have timed out.
    pub(crate) late: Vec<(Call, Error, Option<Adopt>)>,
}

impl Mailbox {
    pub(crate) fn new(frames_max: usize, frame_bytes_max: usize, calls_max: usize) -> Self {
        Self {
            state: Mutex::default(),
            arrived: Condvar::new(),
            event_loop: OnceLock::new(),
            frames_max,
            frame_bytes_max,
            calls_max,
            simulated: AtomicBool::new(false),
            now_us: AtomicU64::new(NO_TURN),
        }
    }

    /// Sets the arrival time that is recorded for later calls.
    pub(crate) fn begin_turn(&self, now: Duration) {
        if self.now_us.swap(as_micros(now), Ordering::Relaxed) == NO_TURN {
            self.state
                .lock()
                .arrivals
                .calls
                .iter_mut()
                .for_each(|(requested_at, _)| *requested_at = now);
        }
    }

    /// Forbids blocking waits, because the host shares its thread with its handles.
    pub(crate) fn simulate(&self) {
        self.simulated.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_simulated(&self) -> bool {
        self.simulated.load(Ordering::Relaxed)
    }

    /// Queues frames until the mailbox is full, and drops the rest. Returns the number queued.
    pub(crate) fn deliver(&self, from: NodeId, frames: impl IntoIterator<Item = Bytes>) -> usize {
        let mut state = self.state.lock();
        let mut taken = 0;
        for bytes in frames {
            // An empty queue accepts a frame of any size, or it could never be delivered.
            let waiting = state.arrivals.frames.len();
            let bytes_full = state.frame_bytes.saturating_add(bytes.len()) > self.frame_bytes_max;
            let full = waiting >= self.frames_max || (waiting > 0 && bytes_full);
            if full || state.closed.is_some() {
                break;
            }
            state.frame_bytes += bytes.len();
            state.arrivals.frames.push_back((from, bytes));
            taken += 1;
        }
        if taken > 0 {
            state.arrivals.disconnected.retain(|peer| *peer != from);
            self.wake(state);
        }
        taken
    }

    /// Records that the connection from `peer` has closed, until a later frame of it is queued.
    pub(crate) fn disconnected(&self, peer: NodeId) {
        let mut state = self.state.lock();
        let peers = &state.arrivals.disconnected;
        if state.closed.is_none() && peers.len() < MEMBERS_MAX && !peers.contains(&peer) {
            state.arrivals.disconnected.push(peer);
            self.wake(state);
        }
    }

    /// Records that `peer` is in the middle of a frame that takes long to arrive.
    #[cfg(feature = "tcp")]
    pub(crate) fn partial_frame(&self, peer: NodeId) {
        let mut state = self.state.lock();
        let peers = &state.arrivals.sending;
        // The host takes this with its next turn, which is at the latest the one of its next tick.
        if state.closed.is_none() && peers.len() < MEMBERS_MAX && !peers.contains(&peer) {
            state.arrivals.sending.push(peer);
        }
    }

    /// Queues a call, or fails it with the reason for the rejection.
    ///
    /// After a session's write is rejected, its later writes are too, until the application has
    /// seen the rejection (docs/design/sessions.md, "Sequence numbers").
    pub(crate) fn call(&self, call: Call) {
        let mut state = self.state.lock();
        let (error, adopt) = if let Some(why) = &state.closed {
            let (why, submitted) = (why.clone(), false);
            (Error::Closed { why, submitted }, None)
        } else if call.session().is_some_and(|it| it.has_unseen_overflow()) {
            (Error::Withheld, None)
        } else if state.arrivals.calls.len() >= self.calls_max && call.is_bounded() {
            let max = self.calls_max;
            #[cfg(feature = "metrics")]
            {
                state.overflows += 1;
            }
            // Recorded under the lock, so that the next call sees it.
            (Error::Full { max }, call.session().map(|it| it.overflow()))
        } else {
            state.status_requested |= matches!(call, Call::Local(LocalCall::Status(_)));
            let now = Duration::from_micros(self.now_us.load(Ordering::Relaxed));
            state.arrivals.calls.push_back((now, call));
            self.wake(state);
            return;
        };
        drop(state);
        call.refuse_adopting(error, adopt);
    }

    /// Returns and resets the number of calls that were rejected because the mailbox was full.
    #[cfg(feature = "metrics")]
    pub(crate) fn take_overflows(&self) -> u64 {
        mem::take(&mut self.state.lock().overflows)
    }

    /// Counts a ZooKeeper client that was refused at a connection limit.
    #[cfg(all(feature = "metrics", feature = "zookeeper"))]
    pub(crate) fn count_refused_client(&self) {
        self.state.lock().refused_clients += 1;
    }

    /// Returns and resets the count of [`count_refused_client`](Self::count_refused_client).
    #[cfg(all(feature = "metrics", feature = "zookeeper"))]
    pub(crate) fn take_refused_clients(&self) -> u64 {
        mem::take(&mut self.state.lock().refused_clients)
    }

    #[cfg(feature = "zookeeper")]
    pub(crate) fn set_logger(&self, logger: Option<slog::Logger>) {
        // Dropping a logger may flush it, which must not happen under the lock.
        let _previous = mem::replace(&mut self.state.lock().logger, logger);
    }

    /// Returns the logger of the attached host.
    #[cfg(feature = "zookeeper")]
    pub(crate) fn logger(&self) -> Option<slog::Logger> {
        self.state.lock().logger.clone()
    }

    /// Attaches a host. Returns `false` if one is already attached.
    pub(crate) fn occupy(&self) -> bool {
        !mem::replace(&mut self.state.lock().occupied, true)
    }

    /// Wakes the host, or makes its next wait return immediately.
    pub(crate) fn request_turn(&self) {
        let mut state = self.state.lock();
        state.turn_requested = true;
        self.wake(state);
    }

    /// Returns whether nothing has arrived.
    #[cfg(feature = "sim")]
    pub(crate) fn is_quiet(&self) -> bool {
        self.state.lock().is_quiet()
    }

    /// Requests the host to stop, and wakes it.
    pub(crate) fn stop(&self) {
        let mut state = self.state.lock();
        (state.stopped, state.turn_requested) = (true, true);
        self.wake(state);
    }

    /// Returns whether the mailbox is stopped permanently, so that no other host will attach.
    pub(crate) fn is_stopped(&self) -> bool {
        self.state.lock().stopped
    }

    /// Sets the event loop on which the host's thread waits and serves its sockets.
    pub(crate) fn set_event_loop(&self, event_loop: LoopHandle) {
        // An inbox has one host, and a host has one driver.
        let _ = self.event_loop.set(event_loop);
    }

    #[cfg(feature = "zookeeper")]
    pub(crate) fn event_loop(&self) -> Option<&LoopHandle> {
        self.event_loop.get()
    }

    /// Acknowledges a wake-up of the run loop. Returns whether the host must stop.
    pub(crate) fn poll_stopped(&self) -> bool {
        let mut state = self.state.lock();
        state.turn_requested = false;
        state.stopped
    }

    /// Returns whether the host has work. For a blocked host, only turn and status requests count.
    pub(crate) fn has_work(&self, takes_nothing: bool) -> bool {
        self.state.lock().has_work(takes_nothing)
    }

    /// Acknowledges a wake-up if the host has work. Otherwise wakes `task` when that may change.
    pub(crate) fn poll_work(&self, takes_nothing: bool, task: &Waker) -> Poll<()> {
        let mut state = self.state.lock();
        if state.has_work(takes_nothing) {
            state.turn_requested = false;
            return Poll::Ready(());
        }
        let previous = state.task.replace(task.clone());
        // Dropping a waker can drop its task, and with it handles that lock this mailbox.
        drop(state);
        drop(previous);
        Poll::Pending
    }

    fn wake(&self, mut state: MutexGuard<'_, State>) {
        let task = state.task.take();
        drop(state);
        self.arrived.notify_one();
        task.into_iter().for_each(Waker::wake);
        if let Some(event_loop) = self.event_loop.get() {
            event_loop.wake();
        }
    }

    /// Blocks for at most `timeout` until a frame or a call arrives.
    pub(crate) fn wait(&self, timeout: Duration) {
        self.wait_until(State::has_input, timeout);
    }

    /// Blocks for at most `timeout` until the host [has work](Self::has_work).
    pub(crate) fn wait_for_work(&self, takes_nothing: bool, timeout: Duration) {
        self.wait_until(|state| state.has_work(takes_nothing), timeout);
    }

    fn wait_until(&self, is_over: impl Fn(&State) -> bool, timeout: Duration) {
        let mut state = self.state.lock();
        if !timeout.is_zero() {
            // Wait in a loop, because a wake-up may be for arrivals that were already taken.
            self.arrived.wait_while_for(&mut state, |it| !is_over(it), timeout);
        }
        state.turn_requested = false;
    }

    /// Swaps the arrivals with `empty`, whose allocations are reused.
    pub(crate) fn take(&self, empty: &mut Arrivals) {
        let mut state = self.state.lock();
        (state.frame_bytes, state.status_requested) = (0, false);
        mem::swap(&mut state.arrivals, empty);
    }

    /// See [`Arrivals::pick`].
    pub(crate) fn pick(
        &self,
        late: Duration,
        why: &Error,
        holes: &mut BTreeSet<SessionId>,
    ) -> Answerable {
        let mut state = self.state.lock();
        state.status_requested = false;
        state.arrivals.pick(late, why, holes)
    }

    /// Drops the queued frames. The peers retransmit them.
    #[cfg(feature = "tcp")]
    pub(crate) fn drop_frames(&self) {
        let mut state = self.state.lock();
        state.frame_bytes = 0;
        state.arrivals.frames = VecDeque::new();
    }

    /// Returns whether a queued call releases something.
    pub(crate) fn gives_back(&self) -> bool {
        self.state.lock().arrivals.calls.iter().any(|(_, call)| call.gives_back())
    }

    /// Fails the queued calls. Another host may then attach, unless the mailbox is closed for good.
    pub(crate) fn detach_host(&self, gone: &NodeGone) {
        #[cfg(feature = "zookeeper")]
        self.set_logger(None);
        let mut state = self.state.lock();
        state.occupied = false;
        if let NodeGone::Closed(why) = gone {
            (state.occupied, state.closed) = (true, state.closed.take().or(Some(why.clone())));
        }
        let arrivals = mem::take(&mut state.arrivals);
        drop(state);
        arrivals.calls.into_iter().for_each(|(_, call)| call.refuse(gone.error(false)));
    }
}

/// A sentinel that no clock returns.
const NO_TURN: u64 = u64::MAX;

impl State {
    fn has_work(&self, takes_nothing: bool) -> bool {
        match takes_nothing {
            true => self.turn_requested || self.status_requested,
            false => !self.is_quiet(),
        }
    }

    fn is_quiet(&self) -> bool {
        !self.has_input() && self.arrivals.disconnected.is_empty()
    }

    fn has_input(&self) -> bool {
        !self.arrivals.frames.is_empty() || !self.arrivals.calls.is_empty() || self.turn_requested
    }
}

impl Arrivals {
    /// Removes the calls that a blocked host can answer: status requests, and calls that arrived
    /// before `late`, which fail with the given reason.
    ///
    /// A session's write that times out would leave a gap in its sequence, so the session's later
    /// writes are withheld (docs/design/sessions.md, "Sequence numbers"). `holes` lists those
    /// sessions.
    pub(crate) fn pick(
        &mut self,
        late: Duration,
        why: &Error,
        holes: &mut BTreeSet<SessionId>,
    ) -> Answerable {
        let mut picked = Answerable::default();
        let is_status = |call: &Call| matches!(call, Call::Local(LocalCall::Status(_)));
        let is_due = |it: &(Duration, Call)| it.0 < late || is_status(&it.1);
        if holes.is_empty() && !self.calls.iter().any(is_due) {
            return picked;
        }
        for (requested_at, call) in mem::take(&mut self.calls) {
            let session = call.session().map(|it| it.id);
            match call {
                Call::Local(status @ LocalCall::Status(_)) => picked.status.push(status),
                call if session.is_some_and(|it| holes.contains(&it)) => {
                    picked.late.push((call, Error::Withheld, None));
                }
                call if requested_at < late => {
                    let GivenUp { stays, answered } = call.give_up();
                    picked.late.extend(answered.map(|call| {
                        if stays.is_some() {
                            return (call, Error::timed_out(), None);
                        }
                        let adopt = call.session().map(|it| it.overflow());
                        holes.extend(session);
                        (call, why.clone(), adopt)
                    }));
                    self.calls.extend(stays.map(|call| (requested_at, call)));
                }
                call => self.calls.push_back((requested_at, call)),
            }
        }
        picked
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    /// A frame is queued under the lock and signalled afterwards, so a host that found it without
    /// waiting can still receive the signal later. That stale wake-up must not end the next wait:
    /// it would look like a timeout to the consumer, and cost the host an empty turn.
    #[test]
    fn a_late_wakeup_for_a_taken_frame_does_not_end_the_next_wait() {
        let mailbox = Mailbox::new(1, 1, 1);
        let returned = AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| {
                mailbox.wait(Duration::from_secs(600));
                returned.store(true, Ordering::SeqCst);
            });
            for _ in 0..3 {
                while !mailbox.arrived.notify_one() {
                    assert!(!returned.load(Ordering::SeqCst), "it waited for nothing");
                    thread::yield_now();
                }
            }
            let peer = NodeId::new(2).expect("not 0");
            assert_eq!(mailbox.deliver(peer, ["x".into()]), 1, "there is room for one");
        });
        assert!(returned.load(Ordering::SeqCst));
    }

    /// A host that waits for its disk takes no frames. Queued frames must not wake it, or it would
    /// spin until the write completes.
    #[test]
    fn arrivals_do_not_wake_a_blocked_host() {
        let (mailbox, peer) = (Mailbox::new(8, 10, 1), NodeId::new(2).expect("not 0"));
        assert_eq!(mailbox.deliver(peer, ["x".into()]), 1);
        assert!(mailbox.has_work(false) && !mailbox.has_work(true));
        mailbox.request_turn();
        assert!(mailbox.has_work(true));
        assert!(!mailbox.poll_stopped() && !mailbox.has_work(true));
        mailbox.stop();
        assert!(mailbox.has_work(true) && mailbox.poll_stopped());
    }

    #[test]
    fn a_closed_connection_is_reported_until_the_peer_sends_again() {
        let mailbox = Mailbox::new(1, 10, 1);
        let [one, other] = [1, 2].map(|id| NodeId::new(id).expect("not 0"));
        mailbox.disconnected(one);
        assert!(mailbox.has_work(false) && !mailbox.has_work(true));
        assert_eq!(mailbox.deliver(one, ["x".into()]), 1);
        // The queue of frames is full.
        mailbox.disconnected(other);
        let mut arrivals = Arrivals::default();
        mailbox.take(&mut arrivals);
        assert_eq!(arrivals.disconnected, [other]);
    }

    #[test]
    fn takes_a_frame_above_the_bound_alone() {
        let mailbox = Mailbox::new(8, 10, 1);
        let peer = NodeId::new(2).expect("not 0");
        let deliver = |bytes: usize| mailbox.deliver(peer, [vec![1; bytes].into()]);
        assert_eq!(deliver(11), 1, "or it would never arrive");
        assert_eq!(deliver(1), 0);
        mailbox.take(&mut Arrivals::default());
        assert_eq!([9, 2, 1].map(deliver), [1, 0, 1]);
    }
}
