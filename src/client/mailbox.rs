//! Where a host finds what arrived for it: frames from other members, and calls from handles.
//!
//! A host that is busy is never woken, and takes everything that has arrived in one go. Invariant:
//! once it is closed nothing stays in it, so that no promise is leaked.

use std::{
    collections::{BTreeSet, VecDeque},
    mem,
    sync::{
        OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

use crate::{
    client::{
        Error, NodeGone,
        call::{Call, GivenUp},
        completion::Adopt,
        local::LocalCall,
    },
    id::{NodeId, SessionId},
    net::LoopHandle,
    time::as_micros,
};

#[derive(Debug)]
pub(crate) struct Mailbox {
    state: Mutex<State>,
    arrived: Condvar,
    /// On which the host's thread waits, if a driver has it.
    event_loop: OnceLock<LoopHandle>,
    frames_max: usize,
    frame_bytes_max: usize,
    calls_max: usize,
    simulated: AtomicBool,
    /// When the host's last turn began, or [`NO_TURN`].
    now_us: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    arrivals: Arrivals,
    frame_bytes: usize,
    /// Somebody wants a turn, though there is nothing to take.
    turn_requested: bool,
    /// Somebody asks how the host is, which it can tell at any time.
    status_requested: bool,
    /// A host takes what arrives.
    occupied: bool,
    stopped: bool,
    /// Why nothing more is taken.
    closed: Option<String>,
    /// Calls that were refused for want of room.
    #[cfg(feature = "metrics")]
    overflows: u64,
}

/// What has arrived, in order.
#[derive(Debug, Default)]
pub(crate) struct Arrivals {
    pub(crate) frames: VecDeque<(NodeId, Bytes)>,
    /// With when each came, as far as the host has looked at its clock.
    pub(crate) calls: VecDeque<(Duration, Call)>,
}

/// What a host can answer although it can take nothing.
#[derive(Debug, Default)]
pub(crate) struct Answerable {
    pub(crate) status: Vec<LocalCall>,
    /// What has waited for too long.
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

    /// What arrives from now on came at this moment, or later.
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

    /// From now on nobody may wait for the host: it shares its thread with its handles.
    pub(crate) fn simulate(&self) {
        self.simulated.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_simulated(&self) -> bool {
        self.simulated.load(Ordering::Relaxed)
    }

    /// Takes frames until there is no room, and drops the others. Returns how many it took.
    pub(crate) fn deliver(&self, from: NodeId, frames: impl IntoIterator<Item = Bytes>) -> usize {
        let mut state = self.state.lock();
        let mut taken = 0;
        for bytes in frames {
            // Alone, a frame is taken whatever its size, or the host would never get it.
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
        drop(state);
        if taken > 0 {
            self.wake();
        }
        taken
    }

    /// Takes a call, or answers it with why not.
    ///
    /// Once a write of a session was refused, none is taken behind it until the application has
    /// seen that (docs/design/sessions.md, "Sequence numbers").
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
            // Under the lock: what comes next must know of it.
            (Error::Full { max }, call.session().map(|it| it.overflow()))
        } else {
            state.status_requested |= matches!(call, Call::Local(LocalCall::Status(_)));
            let now = Duration::from_micros(self.now_us.load(Ordering::Relaxed));
            state.arrivals.calls.push_back((now, call));
            drop(state);
            self.wake();
            return;
        };
        drop(state);
        call.refuse_adopting(error, adopt);
    }

    /// How many calls were refused since the last look, because too many waited.
    #[cfg(feature = "metrics")]
    pub(crate) fn take_overflows(&self) -> u64 {
        mem::take(&mut self.state.lock().overflows)
    }

    /// Makes it a host's, or returns `false` if it has one.
    pub(crate) fn occupy(&self) -> bool {
        !mem::replace(&mut self.state.lock().occupied, true)
    }

    /// Ends the host's next wait.
    pub(crate) fn request_turn(&self) {
        self.state.lock().turn_requested = true;
        self.wake();
    }

    /// Whether nothing has arrived.
    #[cfg(feature = "sim")]
    pub(crate) fn is_quiet(&self) -> bool {
        self.state.lock().is_quiet()
    }

    /// The host is to stop; ends its next wait.
    pub(crate) fn stop(&self) {
        let mut state = self.state.lock();
        (state.stopped, state.turn_requested) = (true, true);
        drop(state);
        self.wake();
    }

    /// Whether no other host follows.
    pub(crate) fn is_stopped(&self) -> bool {
        self.state.lock().stopped
    }

    /// The host's thread waits on this loop from now on, and serves sockets there.
    pub(crate) fn set_event_loop(&self, event_loop: LoopHandle) {
        // An inbox has one host, and that one driver.
        let _ = self.event_loop.set(event_loop);
    }

    #[cfg(feature = "zookeeper")]
    pub(crate) fn event_loop(&self) -> Option<&LoopHandle> {
        self.event_loop.get()
    }

    /// Whoever runs the host looks at everything now. Returns whether the host is to stop.
    pub(crate) fn poll_stopped(&self) -> bool {
        let mut state = self.state.lock();
        state.turn_requested = false;
        state.stopped
    }

    /// Whether the host has something to do. One that can take nothing is only nudged, or asked for
    /// its status.
    pub(crate) fn has_work(&self, takes_nothing: bool) -> bool {
        let state = self.state.lock();
        match takes_nothing {
            true => state.turn_requested || state.status_requested,
            false => !state.is_quiet(),
        }
    }

    fn wake(&self) {
        self.arrived.notify_one();
        if let Some(event_loop) = self.event_loop.get() {
            event_loop.wake();
        }
    }

    /// Waits until something has arrived, at most for `timeout`.
    pub(crate) fn wait(&self, timeout: Duration) {
        let mut state = self.state.lock();
        if !timeout.is_zero() {
            // Again and again: who is woken may be told of what was taken already.
            self.arrived.wait_while_for(&mut state, |state| state.is_quiet(), timeout);
        }
        state.turn_requested = false;
    }

    /// Swaps what has arrived for `empty`, whose buffers are used again.
    pub(crate) fn take(&self, empty: &mut Arrivals) {
        let mut state = self.state.lock();
        (state.frame_bytes, state.status_requested) = (0, false);
        mem::swap(&mut state.arrivals, empty);
    }

    /// As [`Arrivals::pick`].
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

    /// Nobody takes what others have sent: they send it again.
    #[cfg(feature = "tcp")]
    pub(crate) fn drop_frames(&self) {
        let mut state = self.state.lock();
        state.frame_bytes = 0;
        state.arrivals.frames = VecDeque::new();
    }

    /// Whether a handle has given something back that was not taken yet.
    pub(crate) fn gives_back(&self) -> bool {
        self.state.lock().arrivals.calls.iter().any(|(_, call)| call.gives_back())
    }

    /// Answers what is in it. Another host may have it then, unless that is closed for good.
    pub(crate) fn detach_host(&self, gone: &NodeGone) {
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

/// No clock shows this.
const NO_TURN: u64 = u64::MAX;

impl State {
    fn is_quiet(&self) -> bool {
        let empty = self.arrivals.frames.is_empty() && self.arrivals.calls.is_empty();
        empty && !self.turn_requested
    }
}

impl Arrivals {
    /// Takes out what a host can answer although it can take nothing: who asks for its status, and,
    /// with this reason, whoever has asked for something before `late`.
    ///
    /// A write of a session that is given up would leave a hole, so what the session has asked for
    /// behind it is withheld (docs/design/sessions.md, "Sequence numbers"). `holes` has such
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

    /// A frame is queued under the lock and told of after it, so a host that has found it without
    /// waiting may hear of it in its next wait. That wait ended early with nothing, which looked
    /// like a timeout to whoever takes frames, and cost a host an empty turn.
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

    /// A host that waits for its disk takes nothing; each frame that lay there ended its wait, and
    /// it turned again and again for as long as the disk took.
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
