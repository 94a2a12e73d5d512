//! The responses that wait for one client, and the backpressure that follows from them.

use std::{collections::VecDeque, time::Duration};

use crate::{
    remote::{ClientPayload, ServerMessage, ServerPayload},
    request::Request,
};

/// A member's account of one connection.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    outgoing: VecDeque<ServerMessage>,
    /// The size of the events in `outgoing`.
    event_bytes: usize,
    /// The number of unanswered requests.
    in_flight: usize,
}

impl Backlog {
    /// Counts a message from the client.
    pub(crate) fn received(&mut self, what: &ClientPayload) {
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
        self.event_bytes += message.event_bytes();
        self.outgoing.push_back(message);
    }

    /// Appends queued messages to `frame` until it has at least `bytes` bytes.
    pub(crate) fn fill(&mut self, frame: &mut Vec<u8>, bytes: usize) {
        while frame.len() < bytes {
            let Some(message) = self.outgoing.pop_front() else { break };
            self.event_bytes -= message.event_bytes();
            message.put(frame);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.outgoing.is_empty()
    }

    /// Returns whether more requests may be read.
    pub(crate) fn takes_more(&self) -> bool {
        self.in_flight < IN_FLIGHT_MAX && self.outgoing.len() < IN_FLIGHT_MAX
    }

    /// Returns whether so much event data is queued that the connection must be closed. The client
    /// resumes its watches on a new one.
    pub(crate) fn has_too_many_events(&self) -> bool {
        self.event_bytes > EVENT_BYTES_MAX
    }

    /// Returns whether so many messages are queued that the connection must be closed.
    pub(crate) fn is_overlong(&self) -> bool {
        self.outgoing.len() > OUTGOING_MAX
    }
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
