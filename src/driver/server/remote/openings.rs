//! Requests to open a session that another client may still use (docs/design/sessions.md,
//! "A repeated secret").

use super::RemoteServer;
use crate::{
    core::{
        node::Node,
        remote::ServerPayload,
        request::{Attachment, Endpoint, OpenerKind, Request},
    },
    driver::dispatch::{
        ids::ConnectionId,
        routes::{Routes, Waiter},
    },
};

impl RemoteServer {
    /// Attaches the session for a new holder, if the request `number` has opened it and the client
    /// must not use `attachment`. Returns `true` in that case, and the result of the attach then
    /// answers the request.
    pub(in crate::driver::server) fn replace_opened(
        &mut self,
        id: ConnectionId,
        number: u64,
        attachment: &Attachment,
        node: &mut Node,
        routes: &mut Routes,
    ) -> bool {
        let Some(client) = self.client(id) else { return false };
        // `openings` has only the requests that open a session, so this skips an attach.
        let Some(&secret) = client.openings.get(&number) else { return false };
        // The node returns `None` if no earlier client may use the attachment, and otherwise the
        // epoch for the new holder.
        let Some(epoch) = node.assign_opened(attachment, OpenerKind::Remote) else { return false };
        // The response to the attach below has the same number, and must not be replaced again.
        client.openings.remove(&number);

        let session = attachment.session;
        let identities = client.identities.clone();
        match node.submit(Request::Attach { session, secret, epoch, identities }) {
            Ok(ticket) => routes.expect(ticket, None, Waiter::Connection(id, number)),
            Err(error) => self.respond(id, number, ServerPayload::Refused(error)),
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{base::id::Secret, core::request::SubmitError};

    /// A connection can open any number of sessions, one after the other, so their secrets must not
    /// pile up.
    #[test]
    fn a_secret_is_kept_only_until_the_response() {
        let mut server = RemoteServer::default();
        let id = ConnectionId::remote(1, 1);
        // The request with the number 5 is an open that has no response yet.
        server.clients.entry(id).or_default().openings.insert(5, Secret::from_bytes([1; 16]));
        server.respond(id, 5, ServerPayload::Refused(SubmitError::NoLeader));
        assert!(server.clients[&id].openings.is_empty());
    }
}
