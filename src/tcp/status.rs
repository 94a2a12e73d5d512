//! What the transport did so far, for people and for dashboards.

use std::collections::BTreeMap;

use super::hello::TcpRefusal;
#[cfg(feature = "metrics")]
use crate::driver::Traffic;
use crate::{id::NodeId, node::Peer};

/// A look at a [`TcpTransport`](super::TcpTransport).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct TcpStatus {
    /// Those that are dialed, by id.
    pub peers: Vec<PeerStatus>,
    /// Those that dial.
    pub inbound: InboundStatus,
    /// When this member's certificate ends, if it came from a file. The log warns a month before.
    #[cfg(feature = "tls-no-provider")]
    pub certificate_ends: Option<std::time::SystemTime>,
}

/// One peer that is dialed.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct PeerStatus {
    /// The peer.
    pub peer: NodeId,
    /// Where it is dialed, as `host:port`.
    pub address: String,
    /// Whether frames reach it at present, as far as is known.
    pub connected: bool,
    /// How often a connection was made.
    pub connections: u64,
    /// How often one failed or ended.
    pub failures: u64,
    /// Why the last one did.
    pub last_failure: Option<String>,
    /// Frames that wait for it.
    pub queued_frames: usize,
    /// Their bytes.
    pub queued_bytes: usize,
    /// Frames that were handed to the system.
    pub sent_frames: u64,
    /// Their bytes.
    pub sent_bytes: u64,
    /// Frames that were dropped because too much waited.
    pub dropped_full: u64,
    /// Frames that were dropped because there was no connection.
    pub dropped_unreachable: u64,
    /// Frames that were dropped because they are empty or above the limit: a wrong set-up.
    pub dropped_oversize: u64,
}

impl TcpStatus {
    /// Where the others are, for the member's own status.
    pub(super) fn reached(self) -> BTreeMap<NodeId, Peer> {
        let peers = self.peers.into_iter();
        peers.map(|it| (it.peer, Peer::new(it.address, it.connected))).collect()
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

/// The connections that others made.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct InboundStatus {
    /// Members that are connected.
    pub members: Vec<NodeId>,
    /// Clients outside the cluster that are.
    pub clients: usize,
    /// Connections that were accepted, whatever became of them.
    pub accepted: u64,
    /// Connections that the system would not hand over, or had no thread for.
    pub accept_failures: u64,
    /// Connections that were closed before their first frame, by reason.
    pub refused: BTreeMap<TcpRefusal, u64>,
    /// Members' connections that were closed for what they sent.
    pub damaged: u64,
    /// Members' connections that were closed because nothing came any more.
    pub silent: u64,
    /// Frames that came.
    pub received_frames: u64,
    /// Their bytes.
    pub received_bytes: u64,
    /// Frames that the host had no room for.
    pub undelivered_frames: u64,
}

#[cfg(feature = "metrics")]
impl TcpStatus {
    /// The same, as a host publishes it.
    pub(super) fn traffic(&self) -> Traffic {
        let mut traffic = Traffic::default();
        for peer in &self.peers {
            let link = traffic.peers.entry(peer.peer).or_default();
            (link.connected, link.failures) = (peer.connected, peer.failures);
            link.sent_bytes = peer.sent_bytes;
            link.dropped_frames =
                peer.dropped_full + peer.dropped_unreachable + peer.dropped_oversize;
        }
        traffic.received_bytes = self.inbound.received_bytes;
        // Those that have not happened are there, too: a series that begins with 1 shows no growth.
        traffic.refused = REFUSALS.iter().map(|refusal| (word(*refusal), 0)).collect();
        traffic.refused.extend(self.inbound.refused.iter().map(|(it, count)| (word(*it), *count)));
        traffic
    }
}

#[cfg(feature = "metrics")]
fn word(refusal: TcpRefusal) -> &'static str {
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
    }
}

#[cfg(feature = "metrics")]
const REFUSALS: [TcpRefusal; 11] = [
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
];
