//! Admin requests of remote clients, whose responses are sent in chunks on demand.

use super::RemoteServer;
use crate::{
    dispatch::ids::ConnectionId,
    node::Node,
    op::{OpError, Rights},
    path::Path,
    remote::ServerPayload,
    request::AdminRequest,
};

impl RemoteServer {
    /// Handles an admin request. All but the status require a superuser: an image contains all data
    /// regardless of ACLs.
    pub(super) fn admin_request(
        &mut self,
        id: ConnectionId,
        number: u64,
        what: AdminRequest,
        node: &mut Node,
    ) {
        let Some(client) = self.client(id) else { return };
        if what != AdminRequest::Status && !client.who.is_super() {
            let error = OpError::NoAuth { path: Path::root(), right: Rights::ADMIN };
            return self.fail(id, number, error, node);
        }
        match node.admin_request(what) {
            Ok(chunks) => {
                client.chunks.insert(number, chunks);
                self.send_chunk(id, number);
            }
            Err(error) => self.send(id, number, ServerPayload::Refused(error)),
        }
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
