//! The claims of remote clients (docs/design/claims.md, "Remote clients").
//!
//! The node tracks the claims of all clients in the same way.

use super::{RemoteClient, RemoteServer};
use crate::{
    core::{
        node::Node,
        remote::ServerPayload,
        request::{Claim, ClaimStatus},
    },
    driver::dispatch::{
        ids::ConnectionId,
        routes::{Routes, WatchOwner},
    },
};

impl RemoteServer {
    /// Answers the request to track a claim.
    pub(super) fn track_claim(
        &mut self,
        id: ConnectionId,
        number: u64,
        claim: Claim,
        node: &mut Node,
        routes: &mut Routes,
    ) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        let status = client.track_claim(id, number, claim, node, routes);
        self.send(id, number, ServerPayload::ClaimChecked(status));
    }

    /// Tells a client that the node no longer tracks one of its claims.
    pub(super) fn claim_ended(&mut self, id: ConnectionId, number: u64, status: ClaimStatus) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        if client.claims.remove(&number).is_none() {
            return;
        }
        match status {
            ClaimStatus::Removed => self.send(id, number, ServerPayload::ClaimRemoved),
            // The client checks its claims again whenever it attaches their session.
            ClaimStatus::Detached => {}
            ClaimStatus::Present => unreachable!("a node reports only the end of a claim"),
        }
    }
}

impl RemoteClient {
    /// Stops tracking the claim with this number, if there is one.
    pub(super) fn forget_claim(&mut self, number: u64, node: &mut Node, routes: &mut Routes) {
        if let Some(claim) = self.claims.remove(&number) {
            routes.unwatch(claim, node);
        }
    }

    /// Checks a claim, and has the node track it if it is present.
    fn track_claim(
        &mut self,
        connection: ConnectionId,
        number: u64,
        claim: Claim,
        node: &mut Node,
        routes: &mut Routes,
    ) -> ClaimStatus {
        // The client names its claims again, under the same numbers, whenever it attaches the
        // session.
        self.forget_claim(number, node, routes);
        // The check of a claim ignores ACLs, so a client may ask only about the sessions that it
        // has attached.
        if !self.sessions.contains_key(&claim.session) {
            return ClaimStatus::Detached;
        }
        // The node answers `Detached` too, if the session is not attached to this member.
        let (id, status) = node.check_and_track_claim(claim);
        if status == ClaimStatus::Present {
            self.claims.insert(number, id);
            routes.watch(id, WatchOwner::Connection(connection, number));
        }
        status
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::VecDeque, time::Duration};

    use super::{super::RemoteSession, *};
    use crate::{
        ClusterId, Config, NodeId, Path, Zxid,
        base::id::{Boot, SessionId, StoreId},
        core::node::Restored,
    };

    #[test]
    fn a_claim_that_the_node_does_not_track_leaves_no_entry() {
        let config = Config::joining(ClusterId::named("test"), NodeId::new(1).unwrap());
        let restored = Restored::new(StoreId::from_bytes([1; 16]), Boot { counter: 1, nonce: 1 });
        let mut node = Node::open(config.build().unwrap(), restored).unwrap();
        let session = SessionId::new(1).unwrap();
        // The client believes that it has attached the session, but the empty node does not know
        // that session, and so refuses the claim. The other ids and numbers are arbitrary.
        let attached = RemoteSession { epoch: 1, ttl: Duration::ZERO, renewals: VecDeque::new() };
        let mut client = RemoteClient::default();
        client.sessions.insert(session, attached);

        let claim = Claim { session, path: Path::root(), as_of: Zxid::ZERO };
        let connection = ConnectionId::remote(1, 1);
        let status = client.track_claim(connection, 1, claim, &mut node, &mut Routes::default());
        assert_eq!((status, client.claims.len()), (ClaimStatus::Detached, 0));
    }
}
