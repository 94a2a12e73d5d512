//! Admin requests: for a member's status, its image, the load of its clients, or a leadership
//! transfer.
//!
//! A response arrives in chunks, and the link asks for only as many as keep the connection busy,
//! so a large one does not delay other responses.
//!
//! The number of a request is also its ticket.

use std::time::Duration;

use bytes::Bytes;

use super::{ConnectionState, Link, LinkEvent, chunks::ChunkWindow, pages::TRANSFER_TIME_MAX};
use crate::{
    base::flow::QueueTime,
    core::{
        remote::{ClientMessage, ClientPayload, ServerPayload},
        request::{AdminRequest, RequestError, SubmitError, Ticket},
    },
};

/// An administrative request whose response is not complete yet.
#[derive(Debug)]
pub(super) struct PendingAdminRequest {
    kind: AdminRequest,
    /// Whether the request was sent to the current member.
    is_sent: bool,
    /// The chunks received from the current member.
    chunks: Vec<Bytes>,
    window: ChunkWindow,
    /// The shortest time that one of those chunks has taken.
    fastest_chunk: Option<Duration>,
    /// The time of the request or of the last chunk.
    progress_at: Duration,
}

impl PendingAdminRequest {
    pub(super) fn is_sent(&self) -> bool {
        self.is_sent
    }

    /// Restarts the request, because the response of the next member may differ.
    pub(super) fn disconnected(&mut self) {
        self.is_sent = false;
        self.chunks.clear();
        self.window = ChunkWindow::default();
        self.fastest_chunk = None;
    }

    /// Returns whether a member without a leader can answer this request. The image of such a
    /// member may be out of date, so an image needs the application's consent (`allows_images`).
    fn needs_no_leader(&self, allows_images: bool) -> bool {
        matches!(self.kind, AdminRequest::Status | AdminRequest::Loads)
            || (self.kind == AdminRequest::Image && allows_images)
    }
}

impl Link {
    /// Accepts an image from a member without a leader.
    pub(crate) fn allow_stale_images(&mut self) {
        self.allows_stale_images = true;
    }

    /// Submits a request, and returns the ticket that its response will carry.
    pub(crate) fn admin_request(&mut self, kind: AdminRequest) -> Ticket {
        let number = self.next_number();
        let request = PendingAdminRequest {
            kind,
            is_sent: false,
            chunks: Vec::new(),
            window: ChunkWindow::default(),
            fastest_chunk: None,
            progress_at: self.now,
        };
        self.admin_requests.insert(number, request);
        // This counts the requests whose responses the host has yet to take. `next_event` lowers
        // it.
        self.unanswered += 1;
        self.send_admin_requests();
        Ticket(number)
    }

    /// Sends the unsent requests that the connected member can answer.
    pub(super) fn send_admin_requests(&mut self) {
        for (&number, request) in &mut self.admin_requests {
            if request.is_sent {
                continue;
            }
            request.is_sent = match self.connection {
                ConnectionState::Up { .. } => true,
                ConnectionState::Leaderless { allows_images, .. } => {
                    request.needs_no_leader(allows_images)
                }
                _ => false,
            };
            if request.is_sent {
                let what = ClientPayload::Admin(request.kind);
                self.outbox.push_back(ClientMessage { number, what });
            }
        }
    }

    /// Returns whether a request is pending that a member without a leader can answer.
    pub(super) fn has_leaderless_request(&self, allows_images: bool) -> bool {
        self.admin_requests.values().any(|request| request.needs_no_leader(allows_images))
    }

    /// Handles a message that carries the number of a pending admin request.
    pub(super) fn handle_admin_response(&mut self, number: u64, what: ServerPayload) {
        match what {
            ServerPayload::Chunk { data, last } => self.receive_chunk(number, data, last),
            // This is how a member denies the permission.
            ServerPayload::Reply { result: Err(error), .. } => {
                self.admin_requests.remove(&number);
                self.link_events.push_back(LinkEvent::AdminResponse(Ticket(number), Err(error)));
            }
            ServerPayload::Refused(error) => self.refuse_admin_request(number, error),
            _ => self.leave("it sent an unexpected response"),
        }
    }

    /// Fails all pending admin requests.
    pub(super) fn refuse_admin_requests(&mut self, error: &SubmitError) {
        for number in Vec::from_iter(self.admin_requests.keys().copied()) {
            self.refuse_admin_request(number, error.clone());
        }
    }

    fn refuse_admin_request(&mut self, number: u64, error: SubmitError) {
        self.admin_requests.remove(&number);
        self.link_events.push_back(LinkEvent::Refused(Ticket(number), error));
    }

    /// Stores a chunk, and either requests further ones or reports the complete response.
    fn receive_chunk(&mut self, number: u64, data: Bytes, last: bool) {
        let round_trip = self.round_trip();
        let Some(request) = self.admin_requests.get_mut(&number) else { return };
        request.progress_at = self.now;
        let fitting = (IN_FLIGHT_BYTES_MAX / data.len().max(1)).clamp(1, CHUNKS_MAX);
        request.chunks.push(data);
        // The link leaves a member without a leader a few seconds after `since`. Each chunk
        // restarts that time, so that a long transfer can finish.
        if let ConnectionState::Leaderless { since, .. } = &mut self.connection {
            *since = self.now;
        }

        if !last {
            // The confirmation of a keep-alive cannot pass the chunks in the network, so a slow
            // link gets one at a time.
            let allowed = QueueTime::for_ttl(self.ttl_min).limit(TRANSFER_TIME_MAX);
            let max = request.fastest_chunk.map_or(1, |fastest| {
                let transfer = fastest.saturating_sub(round_trip).max(allowed / fitting as u32);
                (allowed.div_duration_f32(transfer) as usize).max(1)
            });
            // The member ignores the requests that are left after the last chunk.
            for _ in 0..request.window.advance(self.now, &mut request.fastest_chunk, max) {
                self.outbox.push_back(ClientMessage { number, what: ClientPayload::More });
            }
            return;
        }
        if let Some(PendingAdminRequest { chunks, .. }) = self.admin_requests.remove(&number) {
            self.link_events.push_back(LinkEvent::AdminResponse(Ticket(number), Ok(chunks)));
        }
    }

    /// Discards a chunk for a request that has timed out, and asks for the rest of the response.
    ///
    /// The protocol cannot cancel a response. Until its last chunk, the member keeps the image in
    /// memory, and the request counts against the connection's limit on requests in flight, on both
    /// sides.
    pub(super) fn discard_late_chunk(&mut self, number: u64, last: bool) {
        if !last {
            self.outbox.push_back(ClientMessage { number, what: ClientPayload::More });
        }
    }

    /// Fails the requests that have made no progress within the request timeout.
    pub(super) fn time_out_admin_requests(&mut self) {
        let now = self.now;
        let request_timeout = self.options.request_timeout;
        let late = self
            .admin_requests
            .iter()
            .filter(|(_, request)| now.saturating_sub(request.progress_at) >= request_timeout);
        for number in late.map(|(&number, _)| number).collect::<Vec<_>>() {
            self.admin_requests.remove(&number);
            let ticket = Ticket(number);
            // If no member is reachable, the addresses and their errors say more than a timeout.
            self.link_events.push_back(match self.failed_addresses.clone() {
                Some(tried) => LinkEvent::Refused(ticket, SubmitError::Unreachable { tried }),
                None => LinkEvent::AdminResponse(ticket, Err(RequestError::TimedOut)),
            });
        }
    }
}

/// The most chunks in flight, which the member encodes in its loop.
const CHUNKS_MAX: usize = 8;
/// The most that other responses wait for if the link becomes slow during a transfer.
const IN_FLIGHT_BYTES_MAX: usize = 2 << 20;
