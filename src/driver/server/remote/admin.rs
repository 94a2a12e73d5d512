//! Admin requests of remote clients: for the member's status, its image, the load of its clients,
//! or a leadership transfer.
//!
//! A response is sent in chunks, each when the client asks for it.

use bytes::Bytes;

use super::{RemoteClient, RemoteServer};
use crate::{
    base::{
        op::{OpError, Rights},
        path::Path,
    },
    core::{
        node::Node,
        remote::ServerPayload,
        request::{AdminRequest, Caller, ClientKind, ClientLoad, SubmitError},
    },
    driver::{dispatch::ids::ConnectionId, server::loads::SESSIONS_MAX},
};

impl RemoteClient {
    /// Returns whether the client may take a backup, and change the cluster.
    ///
    /// With the credentials of a member, it could join and do so anyway. ACLs still apply to its
    /// other calls, because an application may give the same secret to all its processes.
    pub(super) fn may_administer(&self) -> bool {
        self.has_member_credentials || self.identities.is_super()
    }
}

impl RemoteServer {
    /// Handles an admin request, if the client may make it.
    ///
    /// An image is for administrators, because it contains all data regardless of ACLs. So is a
    /// leadership transfer. The load requires the admin right on the root, because it names the
    /// addresses of other clients.
    pub(super) fn admin_request(
        &mut self,
        id: ConnectionId,
        number: u64,
        what: AdminRequest,
        node: &mut Node,
    ) {
        let Some(client) = self.client(id) else { return };
        let is_allowed = match what {
            AdminRequest::Status => true,
            AdminRequest::Loads => {
                let view = node.view_of(&Caller::Plain(client.identities.clone()));
                view.is_ok_and(|view| view.allows(&Path::root(), Rights::ADMIN))
            }
            AdminRequest::Image | AdminRequest::TransferLeader(_) => client.may_administer(),
        };
        if !is_allowed {
            let error = OpError::NoAuth { path: Path::root(), right: Rights::ADMIN };
            return self.fail(id, number, error, node);
        }

        if what == AdminRequest::Loads {
            // The report includes the clients of gateways, such as the ZooKeeper listener, which
            // this type does not know. The host's `Server` therefore makes the report, after the
            // turn's requests. A client gets one report in a turn, however often it asks.
            if let Some(earlier) = self.load_requests.insert(id, number) {
                let why = "a later request for the load has replaced this one".to_owned();
                self.send(id, earlier, ServerPayload::Refused(SubmitError::Refused { why }));
            }
            return;
        }
        match node.admin_request(what) {
            Ok(chunks) => {
                client.chunks.insert(number, chunks);
                self.send_chunk(id, number);
            }
            Err(error) => self.send(id, number, ServerPayload::Refused(error)),
        }
    }

    /// Returns the load of each connected client.
    pub(in crate::driver::server) fn loads(&self) -> impl Iterator<Item = ClientLoad> {
        self.clients.iter().map(|(id, client)| ClientLoad {
            kind: ClientKind::Remote,
            connection: (id.queue, id.number),
            address: client.address.clone(),
            name: client.name.clone(),
            sessions: client.sessions.keys().copied().take(SESSIONS_MAX).collect(),
            load: client.load,
        })
    }

    /// Answers a request for the load, in one chunk.
    pub(in crate::driver::server) fn send_report(
        &mut self,
        id: ConnectionId,
        number: u64,
        data: Bytes,
    ) {
        self.send(id, number, ServerPayload::Chunk { data, last: true });
    }

    /// Sends the next chunk. Returns `false` if request `number` has no chunked response.
    pub(super) fn send_chunk(&mut self, id: ConnectionId, number: u64) -> bool {
        let Some(client) = self.client(id) else { return false };
        let Some(chunks) = client.chunks.get_mut(&number) else { return false };
        let (data, last) = chunks.take();
        if last {
            client.chunks.remove(&number);
        }
        self.send(id, number, ServerPayload::Chunk { data, last });
        true
    }
}
