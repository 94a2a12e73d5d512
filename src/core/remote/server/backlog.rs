//! The messages that wait for one client, and the backpressure that follows from them
//! (docs/design/flow-control.md, "From a member to a client").
//!
//! The transport passes each request to [`ConnectionBacklog::received`] and each response to
//! [`ConnectionBacklog::push`], and builds its frames with [`ConnectionBacklog::fill`].

use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

use foldhash::fast::FixedState;

use crate::{
    base::{
        collections::SlabMap,
        cost::{self, Unit},
        id::{SessionId, Zxid},
        mutant::Mutant,
        op::{EventList, Outcome},
    },
    core::{
        remote::{
            ClientMessage, ClientPayload, ServerMessage, ServerPayload, TrafficClass,
            edits::{Base, EditEncoder},
        },
        request::{Read, ReadOp, ReadOutcome, Request},
    },
};

/// The messages that a member has yet to send on one connection, and the number of requests that it
/// has yet to answer.
#[derive(Debug, Default)]
pub(crate) struct ConnectionBacklog {
    /// The messages on which leases depend. They go first, whatever the receive window.
    control: VecDeque<ServerMessage>,
    /// The ordinary messages in the member's order, each with its share of `event_bytes`.
    ordered: VecDeque<(ServerMessage, usize)>,
    /// The rest of a message that is being sent in parts. It is sent before anything in `ordered`.
    unsent_parts: Option<Parts>,
    /// The number of messages that have left `ordered`.
    ordered_sent: u64,
    /// Large values, and the later responses of their sessions. The messages in `ordered` may
    /// overtake them.
    values: VecDeque<Value>,
    /// The number of entries in `values` for each session.
    values_of: SlabMap<SessionId, usize>,
    /// The value of `sent_bytes` from which the next value may be sent although `ordered` has
    /// messages. Both queues thus get an equal share of the connection.
    next_value_from: u64,
    /// The session of each unanswered request and of each watch that has one, by number.
    sessions: HashMap<u64, SessionId, FixedState>,
    /// The size of the events in `ordered`.
    event_bytes: usize,
    /// The zxid of the last queued list of events that several watches share. Its memory beyond the
    /// data is counted only once.
    last_shared: Option<Zxid>,
    /// The part of `event_bytes` that is in large messages, by transaction.
    large_event_bytes: SlabMap<Zxid, usize>,
    /// The state for sending only the changed lines of large values.
    edits: EditEncoder,
    /// The size of all messages that were sent so far.
    sent_bytes: u64,
    /// The value of `sent_bytes` up to which the client takes data. A client sets it before any
    /// request other than an admin request.
    window_end: Option<u64>,
    /// The number of requests whose response has not been sent.
    unanswered: usize,
    /// The number of checks of claims whose result has not been sent.
    unanswered_checks: usize,
}

/// The events of one transaction for one watch, which are encoded as the connection takes them.
#[derive(Debug)]
struct Parts {
    number: u64,
    zxid: Zxid,
    events: EventList,
    /// The index of the first event that has not been sent.
    next: usize,
}

/// An entry of [`ConnectionBacklog::values`].
#[derive(Debug)]
struct Value {
    message: ServerMessage,
    session: Option<SessionId>,
    /// The value of [`ConnectionBacklog::ordered_sent`] at which all earlier events have been sent.
    after: u64,
}

impl ConnectionBacklog {
    /// Counts a request from the client, and records what determines the queue of its responses.
    pub(crate) fn received(&mut self, message: &mut ClientMessage) {
        // Each unanswered request can keep a page in memory, so only a few get an extended one.
        if let ClientPayload::Read(Read { op: ReadOp::Scan { list, .. }, .. }) = &mut message.what {
            if self.unanswered >= EXTENDED_PAGES_MAX {
                list.set_fill_bytes(0);
            }
        }
        match message.what.traffic() {
            TrafficClass::Windowed | TrafficClass::Urgent => self.unanswered += 1,
            TrafficClass::ClaimCheck => self.unanswered_checks += 1,
            TrafficClass::Uncounted => {}
        }

        let session = match &message.what {
            ClientPayload::Request(
                Request::SessionTxn { seq, .. } | Request::CloseSession { seq },
            ) => Some(seq.session),
            ClientPayload::Read(read) => read.caller.session(),
            ClientPayload::Watch { watch, takes_edits, .. } => {
                if *takes_edits {
                    self.edits.begin(message.number);
                }
                watch.caller.session()
            }
            ClientPayload::Unwatch => {
                self.forget(message.number);
                None
            }
            ClientPayload::ReceiveWindowEnd(end) => {
                // A client that moves its receive window is still reading, so it may be sent more
                // edits.
                self.edits.window_moved();
                self.window_end = Some(*end);
                None
            }
            _ => None,
        };
        if let Some(session) = session {
            self.sessions.insert(message.number, session);
        }
    }

    /// Queues a message to the client.
    pub(crate) fn push(&mut self, message: ServerMessage) {
        // The messages about claims share the queue of the confirmations, so that no confirmation
        // overtakes the removal of a claim.
        let is_control = matches!(
            message.what,
            ServerPayload::Renewed
                | ServerPayload::RenewedFor(_)
                | ServerPayload::Attached(_)
                | ServerPayload::ClaimChecked(_)
                | ServerPayload::ClaimRemoved
        );
        let session = match message.what {
            ServerPayload::Detached { session, .. } | ServerPayload::LeaseEnded { session, .. } => {
                Some(session)
            }
            _ => self.sessions.get(&message.number).copied(),
        };
        let is_result = is_result(&message.what);
        if is_result || matches!(message.what, ServerPayload::WatchEnded(_)) {
            self.forget(message.number);
        }

        let follows_value = session.is_some_and(|session| self.values_of.contains_key(&session));
        if is_control && !Mutant::ConfirmationWaits.active() {
            self.control.push_back(message);
        } else if is_result && (follows_value || is_large_value(&message.what)) {
            self.push_value(message, session);
        } else {
            // An event, or the end of a session or lease, must not overtake the earlier responses
            // of its own session.
            if follows_value {
                if let Some(session) = session {
                    self.order_values_of(session);
                }
            }
            let bytes = match &message.what {
                ServerPayload::Events { zxid, events } => self.charge(*zxid, events),
                _ => 0,
            };
            self.ordered.push_back((message, bytes));
        }
    }

    /// Appends queued messages to `frame`, as far as the receive window allows, until it has at
    /// least `bytes` bytes.
    pub(crate) fn fill(&mut self, frame: &mut Vec<u8>, bytes: usize) {
        while frame.len() < bytes {
            let Some(message) = self.next_message() else { break };
            if message.what.is_counted_response() {
                self.unanswered = self.unanswered.saturating_sub(1);
            } else if matches!(message.what, ServerPayload::ClaimChecked(_)) {
                self.unanswered_checks = self.unanswered_checks.saturating_sub(1);
            }
            let start = frame.len();
            message.put(frame);
            cost::count(Unit::Byte, frame.len() - start);
            self.sent_bytes += (frame.len() - start) as u64;
        }
    }

    /// Returns whether [`fill`](Self::fill) would append anything.
    pub(crate) fn has_sendable(&self) -> bool {
        let has_data =
            !self.ordered.is_empty() || self.unsent_parts.is_some() || !self.values.is_empty();
        !self.control.is_empty() || (has_data && self.has_room())
    }

    /// Returns whether more requests may be read. Queued events do not pause the reading, because
    /// that would also hold up the client's keep-alives.
    pub(crate) fn takes_more(&self) -> bool {
        // Keep-alives are not counted, so the length of `control` limits their confirmations.
        self.unanswered < UNANSWERED_MAX
            && self.unanswered_checks < UNANSWERED_MAX
            && self.control.len() < UNANSWERED_MAX
    }

    /// Returns whether so many events are queued that the connection must be closed. The client
    /// resumes its watches on a new one.
    pub(crate) fn has_too_many_events(&self) -> bool {
        // One transaction of any size must get through, or its watch could never pass it.
        let exempt = self.large_event_bytes.values().copied().max().unwrap_or(0);
        self.event_bytes - exempt > EVENT_BYTES_MAX
    }

    /// Returns whether so many messages are queued that the connection must be closed.
    pub(crate) fn is_overlong(&self) -> bool {
        self.control.len() + self.ordered.len() + self.values.len() > OUTGOING_MAX
    }

    /// Returns whether the client's receive window allows more data to be sent.
    fn has_room(&self) -> bool {
        // The receive window is ignored while unanswered requests stop the reading. The client's
        // next `ReceiveWindowEnd` is not read then either, so their responses would wait for ever.
        self.window_end.is_none_or(|end| self.sent_bytes < end) || self.unanswered >= UNANSWERED_MAX
    }

    /// Forgets a request that was answered, or a watch that has ended.
    fn forget(&mut self, number: u64) {
        self.sessions.remove(&number);
        self.edits.forget(number);
    }

    /// Queues a message in `values`, behind all events that are queued so far.
    fn push_value(&mut self, message: ServerMessage, session: Option<SessionId>) {
        if let Some(session) = session {
            *self.values_of.entry(session).or_default() += 1;
        }
        let after = self.ordered_sent + self.ordered.len() as u64;
        self.values.push_back(Value { message, session, after });
    }

    /// Moves the responses of `session` from `values` to `ordered`, where no later message can
    /// overtake them.
    fn order_values_of(&mut self, session: SessionId) {
        self.values_of.remove(&session);
        let (own, others): (VecDeque<Value>, _) =
            self.values.drain(..).partition(|value| value.session == Some(session));
        self.values = others;
        self.ordered.extend(own.into_iter().map(|value| (value.message, 0)));
    }

    /// Counts `events` against the limit, and returns their size.
    fn charge(&mut self, zxid: Zxid, events: &EventList) -> usize {
        // Further watches of a transaction add no copy of a shared list, so its overhead counts
        // only for the first. The data counts for every watch.
        let mut is_counted = false;
        if matches!(events, EventList::Shared(_)) {
            is_counted = self.last_shared == Some(zxid);
            self.last_shared = Some(zxid);
        }
        // The overhead is the memory beyond the data, mostly that of the paths.
        let overhead = if is_counted { 0 } else { events.other_bytes() };
        let bytes = events.data_bytes() + overhead;

        self.event_bytes += bytes;
        if bytes > LARGE_BYTES {
            *self.large_event_bytes.entry(zxid).or_default() += bytes;
        }
        bytes
    }

    /// Reverses [`charge`](Self::charge) for a message that leaves the queue.
    fn discharge(&mut self, zxid: Zxid, bytes: usize) {
        self.event_bytes -= bytes;
        if bytes > LARGE_BYTES {
            let rest =
                self.large_event_bytes.remove(&zxid).expect("the message was charged") - bytes;
            if rest > 0 {
                self.large_event_bytes.insert(zxid, rest);
            }
        }
    }

    /// Takes the next message from the queue whose turn it is, if the receive window allows one.
    fn next_message(&mut self) -> Option<ServerMessage> {
        if let Some(message) = self.control.pop_front() {
            return Some(message);
        }
        if !self.has_room() {
            return None;
        }
        if let Some(parts) = self.unsent_parts.take() {
            return Some(self.next_part(parts));
        }
        let is_turn_of_values = self.ordered.is_empty() || self.sent_bytes >= self.next_value_from;
        // A value must not overtake the events that it reflects.
        if is_turn_of_values
            && self.values.front().is_some_and(|value| value.after <= self.ordered_sent)
        {
            return self.next_value();
        }
        self.next_ordered()
    }

    /// Takes the next message of `ordered`. Its events may be replaced with edits, or be split.
    fn next_ordered(&mut self) -> Option<ServerMessage> {
        let (ServerMessage { number, what }, bytes) = self.ordered.pop_front()?;
        self.ordered_sent += 1;

        if let ServerPayload::Events { zxid, events } = &what {
            // The budget of the turn is charged for the message itself, at the cost of one change
            // of the tree. Routing and encoding a small message takes several times as long as is
            // charged for its events and bytes.
            cost::count(Unit::Change, 1);
            self.discharge(*zxid, bytes);
            if let Some(what) = self.edits.encode(number, events) {
                return Some(ServerMessage { number, what });
            }
        }
        if let ServerPayload::Content { zxid, nodes, .. } = &what {
            // The initial content of a watch is the data that its first edits (changed lines) refer
            // to.
            if !nodes.is_empty() {
                self.edits.replace(number, Base::of_content(*zxid, nodes));
            }
        }

        Some(match what {
            ServerPayload::Events { zxid, events } if events.len() > 1 => {
                self.next_part(Parts { number, zxid, events, next: 0 })
            }
            ServerPayload::Events { zxid, events } => {
                cost::count(Unit::Event, events.len());
                ServerMessage { number, what: ServerPayload::Events { zxid, events } }
            }
            what => ServerMessage { number, what },
        })
    }

    fn next_value(&mut self) -> Option<ServerMessage> {
        let Value { message, session, .. } = self.values.pop_front()?;
        if let Some(session) = session {
            let count = self.values_of.remove(&session).expect("`push_value` has counted it") - 1;
            if count > 0 {
                self.values_of.insert(session, count);
            }
        }
        // The next value waits for twice the size of this one: once for this value itself, and once
        // for the equal share of `ordered`.
        self.next_value_from = self.sent_bytes + 2 * value_bytes(&message.what) as u64;
        Some(message)
    }

    /// Returns a message with the next events of `parts`, and keeps the others in `unsent_parts`.
    fn next_part(&mut self, mut parts: Parts) -> ServerMessage {
        let Parts { number, zxid, next: start, .. } = parts;
        let mut bytes = 0;
        while bytes < PART_BYTES {
            let Some(event) = parts.events.get(parts.next) else { break };
            bytes += event.data_bytes() + event.path.as_str().len() + EVENT_OVERHEAD;
            parts.next += 1;
        }
        cost::count(Unit::Event, parts.next - start);

        let is_last = parts.next == parts.events.len();
        // If all events fit into one message, the list need not be copied.
        if is_last && start == 0 {
            return ServerMessage {
                number,
                what: ServerPayload::Events { zxid, events: parts.events },
            };
        }
        let events = parts.events[start..parts.next].to_vec().into();
        if is_last {
            return ServerMessage { number, what: ServerPayload::Events { zxid, events } };
        }
        self.unsent_parts = Some(parts);
        ServerMessage { number, what: ServerPayload::FirstEvents { zxid, events } }
    }
}

/// Returns whether a message is the last one that carries its request's number.
fn is_result(what: &ServerPayload) -> bool {
    matches!(
        what,
        ServerPayload::Reply { .. }
            | ServerPayload::Found { .. }
            | ServerPayload::Attached(_)
            | ServerPayload::Refused(_)
    )
}

fn is_large_value(what: &ServerPayload) -> bool {
    value_bytes(what) >= VALUE_BYTES_MIN
}

/// Returns the size of a result that later events may overtake, and 0 for any other message. A list
/// of children must not be overtaken, because recipes combine it with events. A page of a scan,
/// which reads from a fixed snapshot, may be.
fn value_bytes(what: &ServerPayload) -> usize {
    match what {
        ServerPayload::Reply { result: Ok(Some(Outcome::Node { data, .. })), .. } => data.len(),
        ServerPayload::Found { outcome: ReadOutcome::Scanned { page, .. }, .. } => {
            page.children_bytes()
        }
        _ => 0,
    }
}

/// The time without a message after which a connection is closed. A live client sends one every
/// few seconds.
pub(crate) const CLIENT_SILENCE_MAX: Duration = Duration::from_secs(20);
/// The number of a client's unanswered requests at which reading pauses.
pub(in crate::core::remote) const UNANSWERED_MAX: usize = 1_024;
/// The number of unanswered requests from which a page keeps to the limits of its list.
const EXTENDED_PAGES_MAX: usize = 8;
/// The number of queued responses and events above which a client is disconnected.
const OUTGOING_MAX: usize = 65_536;
/// The limit of the events queued for one client. Events keep old values in memory.
const EVENT_BYTES_MAX: usize = 32 << 20;
/// The size of a message's events above which the message can be exempt from `EVENT_BYTES_MAX`.
/// Tracking every message would slow down the usual, small ones.
const LARGE_BYTES: usize = EVENT_BYTES_MAX / 512;
/// The size from which a value may be overtaken. Even `UNANSWERED_MAX` smaller values take only
/// about 3 s at 10 Mbit/s, the slowest link for which flow control gives guarantees.
const VALUE_BYTES_MIN: usize = 4 << 10;
/// The size after which the events of a transaction continue in another message.
const PART_BYTES: usize = 128 << 10;
/// The approximate encoded size of an event without its path and data.
const EVENT_OVERHEAD: usize = 128;

#[cfg(test)]
mod tests;
