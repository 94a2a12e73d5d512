//! The claims of remote clients (docs/design/claims.md, "Remote clients").
//!
//! The node tracks the claims of all clients in the same way. A client of release 0.5 asks for a
//! watch instead, and gets the messages of a watch.

use super::{RemoteClient, RemoteServer};
use crate::{
    dispatch::{
        ids::ConnectionId,
        routes::{Routes, WatchOwner},
    },
    id::Zxid,
    node::Node,
    op::{Event, EventKind, Filter},
    remote::ServerPayload,
    request::{Claim, ClaimStatus, SubmitError, Watch, WatchEnd, WatchId},
};

/// A claim that the node tracks for a client.
#[derive(Debug)]
pub(super) struct RemoteClaim {
    /// The node's id for the claim. Claims and watches share their ids and their routes.
    pub(super) id: WatchId,
    /// The claim, if the client has asked for a watch on it, and so expects an event with its path.
    watched: Option<Claim>,
}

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

    /// Answers the request of a client of release 0.5 for a watch on its claim.
    pub(super) fn watch_claim(
        &mut self,
        id: ConnectionId,
        number: u64,
        claim: Claim,
        node: &mut Node,
        routes: &mut Routes,
    ) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        let status = client.track_claim(id, number, claim.clone(), node, routes);
        if let Some(tracked) = client.claims.get_mut(&number) {
            tracked.watched = Some(claim.clone());
        }
        if status == ClaimStatus::Detached {
            // A watch has no epoch to name in the error.
            let error = SubmitError::NotAttached { session: claim.session, epoch: 0 };
            return self.send(id, number, ServerPayload::Refused(error));
        }
        let view = node.view();
        // `Armed` confirms the registration of a watch. A client that has asked for one expects
        // that message first, even if the claim is already gone.
        self.send(id, number, ServerPayload::Armed { zxid: view.zxid(), lineage: view.lineage() });
        if status == ClaimStatus::Removed {
            self.send_deletion(id, number, claim, node.zxid());
        }
    }

    /// Tells a client of release 0.5 that the watch on its claim has missed nothing, unless the
    /// claim has ended.
    pub(super) fn report_claim_progress(&mut self, id: ConnectionId, number: u64, node: &Node) {
        let claim = self.clients.get(&id).and_then(|client| client.claims.get(&number));
        // After a failover, such a client trusts renewals again once it has this message. The
        // message must therefore not overtake the report of a removal.
        if claim.is_some_and(|claim| node.tracks_claim(claim.id)) {
            self.send(id, number, ServerPayload::Progress(node.zxid()));
        }
    }

    /// Tells a client that the node no longer tracks one of its claims.
    pub(super) fn claim_ended(
        &mut self,
        id: ConnectionId,
        number: u64,
        status: ClaimStatus,
        zxid: Zxid,
    ) {
        let client = self.clients.get_mut(&id);
        let Some(claim) = client.and_then(|client| client.claims.remove(&number)) else { return };
        match (status, claim.watched) {
            (ClaimStatus::Removed, None) => self.send(id, number, ServerPayload::ClaimRemoved),
            (ClaimStatus::Removed, Some(claim)) => self.send_deletion(id, number, claim, zxid),
            // The client checks its claims again whenever it attaches their session.
            (ClaimStatus::Detached, None) => {}
            (ClaimStatus::Detached, Some(_)) => {
                self.send(id, number, ServerPayload::WatchEnded(WatchEnd::Detached));
            }
            (ClaimStatus::Present, _) => unreachable!("a node reports only the end of a claim"),
        }
    }

    /// Sends the messages of a one-shot watch for the deletion of a claim by `zxid`. The client
    /// looks only at the kind and the path of the event.
    fn send_deletion(&mut self, id: ConnectionId, number: u64, claim: Claim, zxid: Zxid) {
        let event = Event {
            zxid,
            kind: EventKind::Deleted,
            path: claim.path,
            // The creation zxid is no longer known, and the client ignores it. This is only a zxid
            // at which the znode existed.
            czxid: claim.as_of,
            before: None,
            after: None,
            acl: None,
            acl_above: None,
        };
        self.send(id, number, ServerPayload::Events { zxid, events: vec![event].into() });
        self.send(id, number, ServerPayload::WatchEnded(WatchEnd::Fired));
    }
}

impl RemoteClient {
    /// Stops tracking the claim with this number, if there is one.
    pub(super) fn forget_claim(&mut self, number: u64, node: &mut Node, routes: &mut Routes) {
        if let Some(claim) = self.claims.remove(&number) {
            routes.unwatch(claim.id, node);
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
            self.claims.insert(number, RemoteClaim { id, watched: None });
            routes.watch(id, WatchOwner::Connection(connection, number));
        }
        status
    }
}

/// Returns the claim that a client of release 0.5 means by a watch, or `None` unless the watch is
/// on one znode, belongs to a session and has a starting zxid.
pub(super) fn watched_claim(watch: &Watch) -> Option<Claim> {
    let Filter::Node(path) = &watch.filter else { return None };
    Some(Claim { session: watch.caller.session()?, path: path.clone(), as_of: watch.from? })
}

#[cfg(test)]
mod tests {
    use std::{collections::VecDeque, time::Duration};

    use super::{super::RemoteSession, *};
    use crate::{Boot, ClusterId, Config, NodeId, Path, SessionId, StoreId, node::Restored};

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
