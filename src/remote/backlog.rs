//! The responses that wait for one client, and the backpressure that follows from them.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
    vec,
};

use crate::{
    id::Zxid,
    op::Event,
    remote::{ClientPayload, ServerMessage, ServerPayload},
    request::Request,
};

/// A member's account of one connection.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// Each message with the size of its event data.
    outgoing: VecDeque<(ServerMessage, usize)>,
    /// The sum of those sizes.
    event_bytes: usize,
    /// The part of that sum that is in large messages, by transaction.
    large: BTreeMap<Zxid, usize>,
    /// The confirmations of keep-alives. They go first, so that events cannot cost a lease.
    renewals: VecDeque<ServerMessage>,
    /// The rest of a message that is being sent in parts. It precedes `outgoing`.
    rest: Option<Parts>,
    /// Whether the client takes the events of a transaction in several messages.
    takes_parts: bool,
    /// The number of unanswered requests.
    in_flight: usize,
}

/// The events of one transaction for one watch, which are encoded as the connection takes them.
#[derive(Debug)]
struct Parts {
    number: u64,
    zxid: Zxid,
    events: vec::IntoIter<Event>,
}

impl Backlog {
    /// Counts a message from the client.
    pub(crate) fn received(&mut self, what: &ClientPayload) {
        self.takes_parts |= matches!(what, ClientPayload::Watch { in_parts: true, .. });
        let is_answered = match what {
            ClientPayload::Request(Request::KeepAlive { .. } | Request::KeepLeaseAlive { .. }) => {
                false
            }
            ClientPayload::Request(_)
            | ClientPayload::Read(_)
            | ClientPayload::Watch { .. }
            | ClientPayload::Admin(_) => true,
            _ => false,
        };
        self.in_flight += usize::from(is_answered);
    }

    /// Queues a message to the client.
    pub(crate) fn push(&mut self, message: ServerMessage) {
        let is_answer = matches!(
            message.what,
            ServerPayload::Reply { .. }
                | ServerPayload::Found { .. }
                | ServerPayload::Attached(_)
                | ServerPayload::Refused(_)
                | ServerPayload::Chunk { last: true, .. }
                | ServerPayload::Armed { .. }
        );
        self.in_flight = self.in_flight.saturating_sub(usize::from(is_answer));
        let bytes = match &message.what {
            ServerPayload::Renewed => return self.renewals.push_back(message),
            ServerPayload::Events { zxid, events } => self.charge(*zxid, events),
            _ => 0,
        };
        self.outgoing.push_back((message, bytes));
    }

    /// Appends queued messages to `frame` until it has at least `bytes` bytes.
    pub(crate) fn fill(&mut self, frame: &mut Vec<u8>, bytes: usize) {
        while frame.len() < bytes {
            let Some(message) = self.next_message() else { break };
            message.put(frame);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0 && self.rest.is_none()
    }

    /// Returns whether more requests may be read.
    pub(crate) fn takes_more(&self) -> bool {
        self.in_flight < IN_FLIGHT_MAX && self.len() < IN_FLIGHT_MAX
    }

    /// Returns whether so much event data is queued that the connection must be closed. The client
    /// resumes its watches on a new one.
    pub(crate) fn has_too_many_events(&self) -> bool {
        // One transaction of any size must get through, or its watch could never pass it.
        let exempt = self.large.values().max().filter(|_| self.takes_parts).unwrap_or(&0);
        self.event_bytes - exempt > EVENT_BYTES_MAX
    }

    /// Returns whether so many messages are queued that the connection must be closed.
    pub(crate) fn is_overlong(&self) -> bool {
        self.len() > OUTGOING_MAX
    }

    fn len(&self) -> usize {
        self.outgoing.len() + self.renewals.len()
    }

    /// Counts the data of `events` against the limit, and returns its size.
    fn charge(&mut self, zxid: Zxid, events: &[Event]) -> usize {
        let bytes = events.iter().map(data_bytes).sum();
        self.event_bytes += bytes;
        if bytes > LARGE_BYTES {
            *self.large.entry(zxid).or_default() += bytes;
        }
        bytes
    }

    fn discharge(&mut self, zxid: Zxid, bytes: usize) {
        self.event_bytes -= bytes;
        if bytes > LARGE_BYTES {
            let rest = self.large.remove(&zxid).expect("the message was charged") - bytes;
            self.large.extend((rest > 0).then_some((zxid, rest)));
        }
    }

    fn next_message(&mut self) -> Option<ServerMessage> {
        if let Some(renewal) = self.renewals.pop_front() {
            return Some(renewal);
        }
        if let Some(parts) = self.rest.take() {
            return Some(self.next_part(parts));
        }
        let (ServerMessage { number, what }, bytes) = self.outgoing.pop_front()?;
        if let ServerPayload::Events { zxid, .. } = what {
            self.discharge(zxid, bytes);
        }
        Some(match what {
            ServerPayload::Events { zxid, events } if self.takes_parts && events.len() > 1 => {
                self.next_part(Parts { number, zxid, events: events.into_iter() })
            }
            what => ServerMessage { number, what },
        })
    }

    fn next_part(&mut self, mut parts: Parts) -> ServerMessage {
        let Parts { number, zxid, .. } = parts;
        let mut events = Vec::new();
        let mut bytes = 0;
        while bytes < PART_BYTES {
            let Some(event) = parts.events.next() else { break };
            bytes += data_bytes(&event) + event.path.as_str().len() + EVENT_OVERHEAD;
            events.push(event);
        }
        if parts.events.len() == 0 {
            return ServerMessage { number, what: ServerPayload::Events { zxid, events } };
        }
        self.rest = Some(parts);
        ServerMessage { number, what: ServerPayload::FirstEvents { zxid, events } }
    }
}

fn data_bytes(event: &Event) -> usize {
    [&event.before, &event.after].into_iter().flatten().map(|content| content.data.len()).sum()
}

/// The time without a message after which a connection is closed. A live client sends one every
/// few seconds.
pub(crate) const CLIENT_SILENCE_MAX: Duration = Duration::from_secs(20);
/// The number of a client's unanswered requests at which reading pauses.
const IN_FLIGHT_MAX: usize = 1_024;
/// The number of queued responses and events above which a client is disconnected.
const OUTGOING_MAX: usize = 65_536;
/// The limit of event data queued for one client. Events keep old values in memory.
const EVENT_BYTES_MAX: usize = 32 << 20;
/// The event data above which a message can be exempt from that limit. Tracking every message
/// would slow down the usual ones.
const LARGE_BYTES: usize = EVENT_BYTES_MAX / 512;
/// The size after which the events of a transaction continue in another message.
const PART_BYTES: usize = 1 << 20;
/// The approximate encoded size of an event without its path and data.
const EVENT_OVERHEAD: usize = 128;

#[cfg(test)]
mod tests;
