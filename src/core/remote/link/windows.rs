//! The windows of both directions of a connection (docs/design/flow-control.md, "Windows").
//!
//! A list, and the request for the initial content of a followed path, are small requests with
//! large responses, which delay all messages behind them. Each such request therefore counts with
//! the expected size of its response.
//!
//! In the other direction, the client reports to the member how much more it accepts.

use std::{collections::VecDeque, mem, time::Duration};

use super::{Link, requests::PendingOperation};
use crate::{
    base::{
        collections::SlabMap,
        flow::{FairQueue, Flow, FlowAdmission, QueueTime, Source, Throughput},
        id::SessionId,
        mutant::Mutant,
        op::Outcome,
    },
    core::{
        namespace::outcome_bytes,
        remote::{
            ClientMessage, ClientPayload, ServerPayload, TrafficClass, server::UNANSWERED_MAX,
        },
        request::{Read, ReadOp, Request},
    },
};

/// The requests in flight, and those that wait for room.
#[derive(Debug, Default)]
pub(super) struct SendWindow {
    /// The requests that wait for room. Their flows take turns.
    waiting: FairQueue<ClientMessage>,
    /// The unsent watches that start only when they reach the member. They go before all requests
    /// in `waiting`, because such a watch would miss the changes of a later write that overtook it.
    new_watches: VecDeque<ClientMessage>,
    /// The requests in flight, by number. A request stays until its response arrives, even if it
    /// has timed out.
    in_flight: SlabMap<u64, Sent>,
    /// The number of requests in flight of each flow.
    counts: SlabMap<Flow, usize>,
    /// The total size of `in_flight`.
    bytes: u64,
    /// The rate at which requests are answered, which determines the size of the window.
    throughput: Throughput,
    /// Whether a response has arrived since the parked flows were last tried.
    has_answers: bool,
    /// The number of lists in flight, and the size of a recent response to one of them.
    lists: usize,
    list_bytes: Option<u64>,
}

/// A request in flight.
#[derive(Clone, Copy, Debug)]
struct Sent {
    flow: Flow,
    /// The size with which the request counts against the window.
    bytes: u64,
    at: Duration,
    is_list: bool,
}

/// The bytes that the member has sent, and that it may send.
#[derive(Debug, Default)]
pub(super) struct ReceiveWindow {
    /// The total size of the frames of this connection.
    received: u64,
    /// The value of `received` up to which the member may send, or `None` if the member observes no
    /// window.
    end: Option<u64>,
    /// The rate at which frames arrive, which determines the size of the window.
    throughput: Throughput,
}

impl SendWindow {
    /// Releases the request that a message from the member answers, and measures any list in it.
    pub(super) fn received(&mut self, number: u64, what: &ServerPayload, now: Duration) {
        if what.is_counted_response() {
            self.answered(number, now);
        }
        match what {
            ServerPayload::Reply { result: Ok(Some(listed @ Outcome::Listed(_))), .. } => {
                self.record_list_size(outcome_bytes(listed));
            }
            ServerPayload::Content { nodes, .. } => {
                let sizes =
                    nodes.iter().map(|node| node.path.as_str().len() + node.content.data.len());
                self.record_list_size(sizes.sum::<usize>() as u64);
            }
            _ => {}
        }
    }

    /// Makes room for further requests, if `number` is that of one in flight.
    fn answered(&mut self, number: u64, now: Duration) {
        let Some(Sent { flow, bytes, at, is_list }) = self.in_flight.remove(&number) else {
            return;
        };
        if is_list {
            self.lists -= 1;
        }
        self.throughput.observe(now.saturating_sub(at), self.bytes);
        self.throughput.record(now, bytes);
        self.bytes -= bytes;
        self.has_answers = true;
        let count = self.counts.get_mut(&flow).expect("`sent` has counted it");
        *count -= 1;
        if *count == 0 {
            self.counts.remove(&flow);
        }
    }

    /// Records the size of a list that has arrived. A larger one raises the expected size at once,
    /// and smaller ones lower it gradually.
    pub(super) fn record_list_size(&mut self, bytes: u64) {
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

    /// Decides whether a request of this flow and size may be sent now.
    fn admission(&self, flow: Flow, bytes: u64) -> FlowAdmission {
        let count = self.in_flight.len();
        let has_room = count < SHARED_COUNT_MAX && self.bytes < self.throughput.window();
        if has_room || Mutant::LinkSendsAll.active() {
            return FlowAdmission::Take;
        }
        // The window may be full of one busy flow's requests, which wait at the member. That must
        // not block the other flows, so a *light* flow, which has little in flight, may exceed the
        // window.
        let is_light = self.counts.get(&flow).is_none_or(|own| *own < LIGHT_COUNT_MAX);
        if is_light && count < COUNT_MAX && bytes <= LIGHT_BYTES_MAX {
            FlowAdmission::Take
        } else {
            FlowAdmission::Park
        }
    }

    /// Counts a request against the window until it is answered.
    fn sent(&mut self, number: u64, sent: Sent) {
        let Sent { flow, bytes, at, is_list } = sent;
        // A request that is sent again replaces its earlier entry.
        self.answered(number, at);
        self.in_flight.insert(number, sent);
        if is_list {
            self.lists += 1;
        }
        *self.counts.entry(flow).or_default() += 1;
        self.bytes += bytes;
    }
}

impl Link {
    /// Returns the next message to send. Only the requests of the application wait for the window.
    pub(super) fn next_message(&mut self) -> Option<ClientMessage> {
        // The window shrinks with the shortest TTL, so that a keep-alive waits behind it for only a
        // fraction of that TTL.
        self.send_window.throughput.expire(self.now, QueueTime::for_ttl(self.ttl_min));
        if self.send_window.lists == 0 && self.send_window.waiting.is_empty() {
            // The measured size is forgotten, because the next lists may be of other znodes.
            self.send_window.list_bytes = None;
        }

        if let Some(message) = self.next_from_outbox() {
            return Some(message);
        }
        // The link has not yet accepted a member, or is leaving one, so the waiting requests are
        // kept for the member that it accepts next.
        if !self.has_accepted_member() {
            return None;
        }
        if let Some(watch) = self.next_new_watch() {
            return Some(watch);
        }
        self.next_waiting()
    }

    /// Returns the first message of the outbox that may be sent at once. The requests before it
    /// move to the queues of the window. A request is sent at once only if those queues are empty,
    /// because it would otherwise overtake earlier ones.
    fn next_from_outbox(&mut self) -> Option<ClientMessage> {
        while let Some(message) = self.outbox.pop_front() {
            // Keep-alives, attaches and control messages bypass the window.
            if message.what.traffic() != TrafficClass::Windowed {
                return Some(message);
            }
            match self.flow_and_size(&message) {
                // The link's own barrier reads have no caller. They test the connection, and must
                // not wait for the window.
                None if is_barrier(&message.what) => return Some(message),
                // The request has timed out, was cancelled, or has failed behind a refused write.
                None => {}
                Some(_) if starts_on_arrival(&message.what) => {
                    self.send_window.new_watches.push_back(message);
                    if let Some(watch) = self.next_new_watch() {
                        return Some(watch);
                    }
                }
                Some((flow, bytes))
                    if self.send_window.waiting.is_empty()
                        && self.send_window.new_watches.is_empty()
                        && self.send_window.admission(flow, bytes) == FlowAdmission::Take =>
                {
                    return Some(message);
                }
                Some((flow, bytes)) => self.send_window.waiting.push(flow, bytes, message),
            }
        }
        None
    }

    /// Returns the next of the requests that have waited for room, if there is room now.
    fn next_waiting(&mut self) -> Option<ClientMessage> {
        // No request may pass a new watch, which would then miss its changes.
        if self.send_window.waiting.is_empty() || !self.send_window.new_watches.is_empty() {
            return None;
        }
        // The queue is taken out, because the closure below borrows the link.
        let mut waiting = mem::take(&mut self.send_window.waiting);
        if mem::take(&mut self.send_window.has_answers) {
            waiting.unpark();
        }
        let next = waiting.pop(|_, message| match self.flow_and_size(message) {
            Some((flow, bytes)) => self.send_window.admission(flow, bytes),
            None => FlowAdmission::Discard,
        });
        self.send_window.waiting = waiting;
        next
    }

    /// Returns the first of the new watches, if the member can take another request. Their
    /// responses are small, so the bytes in flight need not hold them up.
    fn next_new_watch(&mut self) -> Option<ClientMessage> {
        while self.send_window.in_flight.len() < COUNT_MAX {
            let message = self.send_window.new_watches.pop_front()?;
            // The watch may have been cancelled while it waited.
            if self.watches.contains_key(&message.number) {
                return Some(message);
            }
        }
        None
    }

    /// Records that a message has been put into a frame.
    pub(super) fn note_sent(&mut self, message: &ClientMessage) {
        let number = message.number;
        if message.what.traffic() == TrafficClass::Windowed {
            if let Some((flow, bytes)) = self.flow_and_size(message) {
                let is_list = is_list(&message.what);
                self.send_window.sent(number, Sent { flow, bytes, at: self.now, is_list });
            }
        }
        if matches!(message.what, ClientPayload::Watch { .. }) {
            self.watch_sent(number);
        }
        // The TTL of a new session and the timeout of its opening count from now, and leave out the
        // wait for the window.
        if let ClientPayload::Request(Request::OpenSession { secret, .. }) = message.what {
            self.begin_opening(number, secret);
        }
        // Other messages may repeat a number that the member has chosen, such as that of a chunk.
        if !matches!(message.what, ClientPayload::Request(_) | ClientPayload::Read(_)) {
            return;
        }
        if let Some(pending) = self.pending.get_mut(&number) {
            debug_assert!(!pending.was_sent || pending.is_repeatable(), "{pending:?} is resent");
            pending.was_sent = true;
        }
    }

    /// Estimates the round trip to the member. A dial and a request each take at least one.
    pub(super) fn round_trip(&self) -> Duration {
        self.liveness.dial_time().min(self.send_window.throughput.latency().unwrap_or_default())
    }

    /// Starts to limit the data that the member sends.
    pub(super) fn open_receive_window(&mut self) {
        // The time that it took to connect is a first estimate of the round trip. No bytes were in
        // flight then.
        self.receive_window.throughput.observe(self.liveness.dial_time(), 0);
        // An end of zero counts as used up, so this sends the first `ReceiveWindowEnd`.
        self.receive_window.end = Some(0);
        self.note_received(0);
    }

    /// Counts a frame, and moves the end of the member's window once a quarter of it is used.
    pub(super) fn note_received(&mut self, bytes: usize) {
        let receive_window = &mut self.receive_window;
        receive_window.received += bytes as u64;
        let Some(end) = &mut receive_window.end else { return };
        receive_window.throughput.expire(self.now, QueueTime::for_ttl(self.ttl_min));
        receive_window.throughput.record(self.now, bytes as u64);
        let window = receive_window.throughput.window();
        if end.saturating_sub(receive_window.received) < window / 4 * 3 {
            *end = receive_window.received + window;
            // This message gets no response, so it needs no request number.
            self.outbox.push_back(ClientMessage::unnumbered(ClientPayload::ReceiveWindowEnd(*end)));
        }
    }

    /// Returns the flow and the approximate size of a windowed request, or `None` if no caller
    /// waits for it. The size of a list includes its expected response, because the member sends no
    /// later response before that one.
    fn flow_and_size(&self, message: &ClientMessage) -> Option<(Flow, u64)> {
        let (flow, bytes) = match &message.what {
            ClientPayload::Watch { watch, .. } => {
                self.watches.get(&message.number)?;
                (flow_of(watch.caller.session()), watch.filter.path().as_str().len())
            }
            ClientPayload::Admin(_) => {
                self.admin_requests.get(&message.number)?;
                (flow_of(None), 0)
            }
            _ => {
                let pending = self.pending.get(&message.number)?;
                let flow = match &pending.operation {
                    PendingOperation::Request(Request::OpenSession { .. }) => {
                        Flow::Openings(Source::Local)
                    }
                    operation => flow_of(operation.session()),
                };
                (flow, pending.bytes)
            }
        };
        let response =
            if is_list(&message.what) { self.send_window.expected_list_bytes() } else { 0 };
        Some((flow, bytes as u64 + REQUEST_OVERHEAD + response))
    }
}

/// Returns the flow of a request with or without a session. All requests of a link have the same
/// source, its own process.
fn flow_of(session: Option<SessionId>) -> Flow {
    match session {
        Some(session) => Flow::Session(session),
        None => Flow::Sessionless(Source::Local),
    }
}

/// Returns whether this is a *list*, a request whose response lists znodes: the children of one, or
/// the content of a follower.
fn is_list(what: &ClientPayload) -> bool {
    matches!(
        what,
        ClientPayload::Read(Read { op: ReadOp::List(_), .. })
            | ClientPayload::Watch { content: true, .. }
    )
}

/// Returns whether this is a watch that has neither a starting zxid nor initial content, and so
/// reports only the changes that are applied after the watch has reached the member.
fn starts_on_arrival(what: &ClientPayload) -> bool {
    matches!(what, ClientPayload::Watch { watch, content: false, .. } if watch.from.is_none())
}

/// Returns whether this may be one of the reads by which the link tests its member. Those have no
/// entry in `pending`.
fn is_barrier(what: &ClientPayload) -> bool {
    matches!(what, ClientPayload::Read(read) if read.op == ReadOp::Barrier)
}

/// The most requests in flight.
const COUNT_MAX: usize = UNANSWERED_MAX - URGENT_RESERVE;
/// The room for the requests that bypass the window, such as pings and attachments. A member stops
/// reading at `UNANSWERED_MAX`, and would then miss keep-alives.
const URGENT_RESERVE: usize = 32;
/// The number of requests in flight at which only light flows may send more.
const SHARED_COUNT_MAX: usize = COUNT_MAX - LIGHT_FLOWS * LIGHT_COUNT_MAX;
/// The number of light flows that find room while busy ones fill the rest of the window.
const LIGHT_FLOWS: usize = 24;
/// A flow is light while it has fewer than this many requests in flight, and its next request has
/// at most `LIGHT_BYTES_MAX` bytes.
const LIGHT_COUNT_MAX: usize = 4;
const LIGHT_BYTES_MAX: u64 = 1 << 10;
/// The expected size of a list before one has arrived. The smallest window, which has 128 KiB, then
/// admits 16 lists.
const FIRST_LIST_BYTES: u64 = 8 << 10;
/// The approximate size of a request without its paths and data.
const REQUEST_OVERHEAD: u64 = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flow_is_forgotten_with_its_last_response() {
        let mut window = SendWindow::default();
        let flow = flow_of(SessionId::new(7));
        let sent = Sent { flow, bytes: 1, at: Duration::ZERO, is_list: false };
        // The second request is sent twice.
        for number in [1, 2, 2] {
            window.sent(number, sent);
        }
        for number in [1, 2] {
            window.answered(number, Duration::ZERO);
        }
        assert!(window.counts.is_empty() && window.bytes() == 0);
    }
}
