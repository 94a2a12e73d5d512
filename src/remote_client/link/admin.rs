//! What is asked of one member and comes in pieces: its status, and its image.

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
    /// From the member that is asked at present.
    chunks: Vec<Bytes>,
    /// When it was asked, or the last piece came.
    last_received: Duration,
}

impl Link {
    /// The answer is told under the number that this gives.
    pub(crate) fn admin_request(&mut self, what: AdminRequest) -> Ticket {
        let number = self.next_number();
        let inquiring = PendingAdminRequest { what, chunks: Vec::new(), last_received: self.now };
        self.admin_requests.insert(number, inquiring);
        if self.is_up() {
            self.out.push_back(ClientMessage { number, what: ClientPayload::Admin(what) });
        }
        Ticket(number)
    }

    /// Another member is asked from the beginning: it may know more.
    pub(super) fn resend_admin_requests(&mut self) {
        for (&number, inquiring) in &mut self.admin_requests {
            inquiring.chunks.clear();
            self.out
                .push_back(ClientMessage { number, what: ClientPayload::Admin(inquiring.what) });
        }
    }

    /// Whether somebody waits to hear how a member is: each can say that, whomever it hears.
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
