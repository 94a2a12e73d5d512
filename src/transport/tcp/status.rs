//! Connection states and counters of the TCP transport.

use std::collections::BTreeMap;

use super::hello::TcpRefusal;
#[cfg(feature = "metrics")]
use crate::driver::Traffic;
use crate::{
    base::{collections::CollectOrdered, id::NodeId},
    core::node::Peer,
};

/// A snapshot of the state of a [`TcpTransport`](super::TcpTransport).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct TcpStatus {
    /// The outgoing connections, ordered by peer id.
    pub peers: Vec<PeerStatus>,
    /// The incoming connections.
    pub inbound: InboundStatus,
    /// The expiry time of this member's certificate, if it was loaded from a file. Warnings are
    /// logged from a month before.
    #[doc(alias = "expiry")]
    #[doc(alias = "not_after")]
    #[cfg(feature = "tls-no-provider")]
    pub certificate_ends: Option<std::time::SystemTime>,
}

/// The state of the outgoing connection to one peer.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct PeerStatus {
    /// The id of the peer.
    pub peer: NodeId,
    /// The address that is dialed, as `host:port`.
    pub address: String,
    /// Whether the connection is currently established.
    pub connected: bool,
    /// The number of connections that were established.
    pub connections: u64,
    /// The number of failed attempts and closed connections.
    pub failures: u64,
    /// The reason for the last failure.
    pub last_failure: Option<String>,
    /// The member that refused the last attempt because it has a different id than `peer`. This is
    /// not authenticated: dial that id to verify it.
    pub answered_by: Option<NodeId>,
    /// The number of queued frames.
    pub queued_frames: usize,
    /// The total size of the queued frames.
    pub queued_bytes: usize,
    /// The number of frames written to the socket.
    pub sent_frames: u64,
    /// The total size of the sent frames.
    pub sent_bytes: u64,
    /// The number of frames dropped because the queue was full.
    pub dropped_full: u64,
    /// The number of frames dropped because there was no connection.
    pub dropped_unreachable: u64,
    /// The number of frames dropped for being empty or too large, which indicates misconfiguration.
    pub dropped_oversize: u64,
}

impl TcpStatus {
    /// Returns the address and reachability of each peer, for the member's status.
    pub(super) fn reached(self) -> BTreeMap<NodeId, Peer> {
        let peers = self.peers.into_iter();
        peers.map(|status| (status.peer, Peer::new(status.address, status.connected))).collect_map()
    }
}

impl PeerStatus {
    pub(super) fn new(peer: NodeId, address: String) -> Self {
        Self {
            peer,
            address,
            connected: false,
            connections: 0,
            failures: 0,
            last_failure: None,
            answered_by: None,
            queued_frames: 0,
            queued_bytes: 0,
            sent_frames: 0,
            sent_bytes: 0,
            dropped_full: 0,
            dropped_unreachable: 0,
            dropped_oversize: 0,
        }
    }
}

/// The state of the incoming connections.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct InboundStatus {
    /// The connected members.
    pub members: Vec<NodeId>,
    /// The number of connected remote clients.
    pub clients: usize,
    /// The number of accepted connections, including those that were then refused.
    pub accepted: u64,
    /// The number of failures to accept a connection, for example for lack of file descriptors.
    pub accept_failures: u64,
    /// The number of connections closed before their first frame, by reason.
    pub refused: BTreeMap<TcpRefusal, u64>,
    /// The number of member connections closed because of malformed data.
    pub damaged: u64,
    /// The number of member connections closed after
    /// [`silence_max`](super::TcpOptions::silence_max).
    pub silent: u64,
    /// The number of received frames.
    pub received_frames: u64,
    /// The total size of the received frames.
    pub received_bytes: u64,
    /// The number of frames dropped because the inbox was full.
    pub undelivered_frames: u64,
}

#[cfg(feature = "metrics")]
impl TcpStatus {
    /// Converts the status to the form that a host publishes as metrics.
    pub(super) fn traffic(&self) -> Traffic {
        let mut traffic = Traffic::default();
        for peer in &self.peers {
            let link = traffic.peers.entry(peer.peer).or_default();
            link.connected = peer.connected;
            link.failures = peer.failures;
            link.sent_bytes = peer.sent_bytes;
            link.dropped_frames =
                peer.dropped_full + peer.dropped_unreachable + peer.dropped_oversize;
        }
        traffic.received_bytes = self.inbound.received_bytes;
        // Include the reasons that have not occurred. If a series first appeared with the value 1,
        // a query for its increase would miss that first refusal.
        traffic.refused = REFUSALS.iter().map(|refusal| (metric_label(*refusal), 0)).collect();
        traffic.refused.extend(
            self.inbound.refused.iter().map(|(reason, count)| (metric_label(*reason), *count)),
        );
        traffic
    }
}

#[cfg(feature = "metrics")]
fn metric_label(refusal: TcpRefusal) -> &'static str {
    match refusal {
        TcpRefusal::Garbage => "garbage",
        TcpRefusal::Version => "version",
        TcpRefusal::Checksum => "checksum",
        TcpRefusal::OtherCluster => "other_cluster",
        TcpRefusal::OtherReceiver => "other_receiver",
        TcpRefusal::Itself => "itself",
        TcpRefusal::Late => "late",
        TcpRefusal::Full => "full",
        TcpRefusal::Unproven => "unproven",
        TcpRefusal::Clear => "clear",
        TcpRefusal::Untrusted => "untrusted",
        TcpRefusal::OtherUser => "other_user",
    }
}

/// All reasons for a refusal, each of which has a series in the metrics.
#[cfg(feature = "metrics")]
const REFUSALS: [TcpRefusal; 12] = [
    TcpRefusal::Garbage,
    TcpRefusal::Version,
    TcpRefusal::Checksum,
    TcpRefusal::OtherCluster,
    TcpRefusal::OtherReceiver,
    TcpRefusal::Itself,
    TcpRefusal::Late,
    TcpRefusal::Full,
    TcpRefusal::Unproven,
    TcpRefusal::Clear,
    TcpRefusal::Untrusted,
    TcpRefusal::OtherUser,
];
