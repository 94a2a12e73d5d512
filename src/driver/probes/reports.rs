//! The exchange in which a host that wants to stop asks the other voters whether they are up
//! (docs/design/frames.md, "Reports"). Both directions use a [`ReportMessage`].

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;

use super::stopping::voters;
use crate::{
    base::{collections::CollectOrdered, id::NodeId},
    core::{
        node::{Message, Node, Role, Status},
        wire::ReportMessage,
    },
};

/// Returns a request for a report to each other voter.
pub(super) fn requests(node: &Node, status: &Status, now: Duration) -> Vec<Message> {
    let request = ReportMessage {
        cluster: node.cluster_id(),
        nonce: status.incarnation.boot.nonce,
        asked_at: now,
        response: None,
        stopping: None,
    };
    // The filter compares addresses and not ids. With self-healing, an address is a server number,
    // and an earlier id of this very server may still be a voter.
    voters(status)
        .map(|id| node.address_of(id))
        .filter(|address| *address != node.address_of(status.id))
        .map(|address| Message::new(address, request.encode()))
        .collect()
}

/// Returns the encoded report of `node`, if `request` is a request from the node's cluster.
pub(in crate::driver) fn respond(request: &ReportMessage, node: &Node) -> Option<Bytes> {
    if request.is_response() || request.cluster != node.cluster_id() {
        return None;
    }

    let status = node.status();
    let mut response =
        ReportMessage { response: Some((status.id, None)), stopping: None, ..*request };
    if status.role == Role::Leader {
        let synced = synced_voters(&status);
        // `stopping` is the voter that has permission to stop. A requester whose disk hangs stops
        // without that permission, so both may stop at the same time. Such a requester therefore
        // takes `stopping` out of `synced` before it counts the voters that remain. A voter that is
        // not in `synced` is not counted anyway, and so need not be named.
        response.stopping = status.stopping.filter(|id| synced.contains(id));
        response.response = Some((status.id, Some(synced)));
    }
    Some(response.encode())
}

/// Returns the leader and the voters that have caught up with it, as far as they fit in a report.
fn synced_voters(leader: &Status) -> BTreeSet<NodeId> {
    let others = voters(leader).filter(|id| leader.synced.contains(id));
    [leader.id].into_iter().chain(others).take(ReportMessage::SYNCED_MAX).collect_set()
}
