//! The windows of both directions of a connection (docs/design/flow-control.md, "Windows").
//!
//! They keep the queues in the network short, because nothing can pass what is in them.

use std::{collections::BTreeMap, mem, time::Duration};

use super::{Link, requests::Operation};
use crate::{
    flow::{Admission, FairQueue, Flow, Source, Throughput},
    mutant::Mutant,
    remote::{ClientMessage, ClientPayload, backlog::UNANSWERED_MAX},
    request::{Read, ReadOp, Request},
};

/// The requests in flight, and those that wait for room.
#[derive(Debug, Default)]
pub(super) struct SendWindow {
    waiting: FairQueue<ClientMessage>,
    /// By number. A request stays until its response arrives, even if it has timed out.
    in_flight: BTreeMap<u64, Sent>,
    /// The number of requests in flight of each flow.
    counts: BTreeMap<Flow, usize>,
    bytes: u64,
    answered: Throughput,
    /// Whether a response has arrived since the parked flows were last tried.
    has_answers: bool,
    /// The number of lists in flight, and the size of a recent response to one of them.
    lists: usize,
    list_bytes: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    flow: Flow,
    bytes: u64,
    at: Duration,
    is_list: bool,
}

/// The bytes that the member has sent, and that it may send.
#[derive(Debug, Default)]
pub(super) struct ReceiveWindow {
    received: u64,
    /// `None` unless the member observes a window.
    end: Option<u64>,
    throughput: Throughput,
}

impl SendWindow {
    /// Makes room for further requests, if `number` is that of one in flight.
    pub(super) fn answered(&mut self, number: u64, now: Duration) {
        let Some(Sent { flow, bytes, at, is_list }) = self.in_flight.remove(&number) else {
            return;
        };
        self.lists -= usize::from(is_list);
        self.answered.observe(now.saturating_sub(at), self.bytes);
        self.answered.record(now, bytes);
        self.bytes -= bytes;
        self.has_answers = true;
        let count = self.counts.get_mut(&flow).expect("`sent` has counted it");
        *count -= 1;
        if *count == 0 {
            self.counts.remove(&flow);
        }
    }

    /// Records the size of a list that has arrived. A large one counts at once, and small ones
    /// gradually.
    pub(super) fn listed(&mut self, bytes: u64) {
        self.list_bytes = Some(bytes.max(self.expected_list_bytes() / 4 * 3));
    }

    fn expected_list_bytes(&self) -> u64 {
        self.list_bytes.unwrap_or(FIRST_LIST_BYTES)
    }

    /// Returns whether the request with this number is in the network or at the member.
    pub(super) fn has_sent(&self, number: u64) -> bool {
        self.in_flight.contains_key(&number)
    }

    /// Returns the size of the requests in flight.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    fn admission(&self, flow: Flow, bytes: u64) -> Admission {
        let count = self.in_flight.len();
        let has_room = count < SHARED_COUNT_MAX && self.bytes < self.answered.window();
        if has_room || Mutant::LinkSendsAll.active() {
            return Admission::Take;
        }
        // The requests in flight may be waiting for their own flow's backlog at the member.
        let is_light = self.counts.get(&flow).is_none_or(|own| *own < LIGHT_COUNT_MAX);
        if is_light && count < COUNT_MAX && bytes <= LIGHT_BYTES_MAX {
            Admission::Take
        } else {
            Admission::Park
        }
    }

    fn sent(&mut self, number: u64, sent: Sent) {
        let Sent { flow, bytes, at, is_list } = sent;
        self.answered(number, at);
        self.in_flight.insert(number, sent);
        self.lists += usize::from(is_list);
        *self.counts.entry(flow).or_default() += 1;
        self.bytes += bytes;
    }
}

impl Link {
    /// Returns the next message to send. Only the requests of the application wait for the window.
    pub(super) fn next_message(&mut self) -> Option<ClientMessage> {
        self.window.answered.expire(self.now);
        if self.window.lists == 0 && self.window.waiting.is_empty() {
            // The next lists may be of other znodes.
            self.window.list_bytes = None;
        }
        while let Some(message) = self.out.pop_front() {
            if !needs_room(&message.what) {
                return Some(message);
            }
            match self.load_of(message.number) {
                None if is_barrier(&message.what) => return Some(message),
                // It has timed out, or was withheld.
                None => {}
                Some((flow, bytes))
                    if self.window.waiting.is_empty()
                        && self.window.admission(flow, bytes) == Admission::Take =>
                {
                    return Some(message);
                }
                Some((flow, bytes)) => self.window.waiting.push(flow, bytes, message),
            }
        }
        if self.window.waiting.is_empty() || !self.is_up() {
            return None;
        }
        let mut waiting = mem::take(&mut self.window.waiting);
        if mem::take(&mut self.window.has_answers) {
            waiting.unpark();
        }
        let next = waiting.pop(|_, message| match self.load_of(message.number) {
            Some((flow, bytes)) => self.window.admission(flow, bytes),
            None => Admission::Discard,
        });
        self.window.waiting = waiting;
        next
    }

    /// Records that a message has been put into a frame.
    pub(super) fn note_sent(&mut self, message: &ClientMessage) {
        let number = message.number;
        if let Some((flow, bytes)) = self.load_of(number).filter(|_| needs_room(&message.what)) {
            let is_list = matches!(&message.what, ClientPayload::Read(read) if is_list(read));
            self.window.sent(number, Sent { flow, bytes, at: self.now, is_list });
        }
        if let ClientPayload::Request(Request::OpenSession { secret, .. }) = message.what {
            self.begin_opening(number, secret);
        }
        if let Some(pending) = self.pending.get_mut(&number) {
            debug_assert!(!pending.sent || pending.is_repeatable(), "{pending:?} is resent");
            pending.sent = true;
        }
    }

    /// Starts to limit what the member sends, if it knows how to.
    pub(super) fn open_receive_window(&mut self) {
        if self.member_version >= WINDOW_VERSION {
            self.incoming.throughput.observe(self.liveness.dial_time(), 0);
            self.incoming.end = Some(0);
            self.note_received(0);
        }
    }

    /// Counts a frame, and moves the end of the member's window once a quarter of it is used.
    pub(super) fn note_received(&mut self, bytes: usize) {
        let incoming = &mut self.incoming;
        incoming.received += bytes as u64;
        let Some(end) = &mut incoming.end else { return };
        incoming.throughput.expire(self.now);
        incoming.throughput.record(self.now, bytes as u64);
        let window = incoming.throughput.window();
        if end.saturating_sub(incoming.received) < window / 4 * 3 {
            *end = incoming.received + window;
            self.out.push_back(ClientMessage { number: 0, what: ClientPayload::WindowEnd(*end) });
        }
    }

    /// Returns the flow and the approximate size of a pending request. A list counts with its
    /// response, which later responses cannot pass on the member.
    fn load_of(&self, number: u64) -> Option<(Flow, u64)> {
        let pending = self.pending.get(&number)?;
        let flow = match &pending.what {
            Operation::Request(Request::OpenSession { .. }) => Flow::Openings(Source::Local),
            what => what.session().map_or(Flow::Sessionless(Source::Local), Flow::Session),
        };
        let is_list = matches!(&pending.what, Operation::Read(read) if is_list(read));
        let response = if is_list { self.window.expected_list_bytes() } else { 0 };
        Some((flow, pending.bytes as u64 + REQUEST_OVERHEAD + response))
    }
}

fn is_list(read: &Read) -> bool {
    matches!(read.op, ReadOp::List(_))
}

/// Returns whether this may be a ping or a probe, which are not pending.
fn is_barrier(what: &ClientPayload) -> bool {
    matches!(what, ClientPayload::Read(read) if read.op == ReadOp::Barrier)
}

fn needs_room(what: &ClientPayload) -> bool {
    match what {
        ClientPayload::Request(
            Request::KeepAlive { .. } | Request::KeepLeaseAlive { .. } | Request::Attach { .. },
        ) => false,
        what => matches!(what, ClientPayload::Request(_) | ClientPayload::Read(_)),
    }
}

/// The first version of the protocol in which a member observes a window.
const WINDOW_VERSION: u32 = 4;
/// The most requests in flight. The member must go on reading keep-alives and pings.
const COUNT_MAX: usize = UNANSWERED_MAX - 32;
/// The number of requests in flight from which only light flows may add to them.
const SHARED_COUNT_MAX: usize = COUNT_MAX - 96;
/// A flow is light while it has fewer requests in flight, and its next one has at most this size.
const LIGHT_COUNT_MAX: usize = 4;
const LIGHT_BYTES_MAX: u64 = 1 << 10;
/// The expected size of a list before one has arrived. An idle window then admits 16.
const FIRST_LIST_BYTES: u64 = 8 << 10;
/// The approximate size of a request without its paths and data.
const REQUEST_OVERHEAD: u64 = 32;
