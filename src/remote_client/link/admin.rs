//! Requests for a member's status or image, whose responses arrive in chunks.

use std::time::Duration;

use bytes::Bytes;

use super::{Link, LinkEvent};
use crate::{
    remote::{ClientMessage, ClientPayload},
    request::{AdminRequest, RequestError, SubmitError, Ticket},
};

#[derive(Debug)]
pub(super) struct PendingAdminRequest {
    what: AdminRequest,
    /// The chunks received from the current member.
    chunks: Vec<Bytes>,
    /// The time of the request or of the last chunk.
    last_received: Duration,
}

impl Link {
    /// Submits a request, and returns the ticket that its response will carry.
    pub(crate) fn admin_request(&mut self, what: AdminRequest) -> Ticket {
        let number = self.next_number();
        let inquiring = PendingAdminRequest { what, chunks: Vec::new(), last_received: self.now };
        self.admin_requests.insert(number, inquiring);
        if self.is_up() {
            self.out.push_back(ClientMessage { number, what: ClientPayload::Admin(what) });
        }
        Ticket(number)
    }

    /// Restarts the pending requests on a new member, whose responses may differ.
    pub(super) fn resend_admin_requests(&mut self) {
        for (&number, inquiring) in &mut self.admin_requests {
            inquiring.chunks.clear();
            self.out
                .push_back(ClientMessage { number, what: ClientPayload::Admin(inquiring.what) });
        }
    }

    /// Returns whether a status request is pending. A member can answer those without a leader.
    pub(super) fn awaits_status(&self) -> bool {
        self.admin_requests.values().any(|it| it.what == AdminRequest::Status)
    }

    pub(super) fn receive_chunk(&mut self, number: u64, data: Bytes, last: bool) {
        let Some(inquiring) = self.admin_requests.get_mut(&number) else { return };
        inquiring.last_received = self.now;
        inquiring.chunks.push(data);
        if !last {
            return self.out.push_back(ClientMessage { number, what: ClientPayload::More });
        }
        if let Some(PendingAdminRequest { chunks, .. }) = self.admin_requests.remove(&number) {
            self.link_events.push_back(LinkEvent::Learned(Ticket(number), Ok(chunks)));
        }
    }

    pub(super) fn time_out_admin_requests(&mut self) {
        let (now, request_timeout) = (self.now, self.options.request_timeout);
        let late = self
            .admin_requests
            .iter()
            .filter(|(_, it)| now.saturating_sub(it.last_received) >= request_timeout);
        for number in late.map(|(&number, _)| number).collect::<Vec<_>>() {
            self.admin_requests.remove(&number);
            let number = Ticket(number);
            self.link_events.push_back(match self.tried_members.clone() {
                Some(tried) => LinkEvent::Refused(number, SubmitError::Unreachable { tried }),
                None => LinkEvent::Learned(number, Err(RequestError::TimedOut)),
            });
        }
    }
}
