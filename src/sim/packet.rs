//! What travels between two machines.

use std::{cmp::Ordering, time::Duration};

use bytes::Bytes;

use crate::{base::id::NodeId, core::node::Message};

/// A payload in flight. Packets are ordered by arrival.
#[derive(Debug)]
pub(super) struct Packet {
    /// The time of its arrival.
    pub(super) at: Duration,
    /// Its position among all packets of the run, which orders those that arrive together.
    pub(super) number: u64,
    /// The time before which the packet cannot arrive even without faults. When all faults are
    /// healed, a delayed packet is brought forward to this time.
    pub(super) earliest: Duration,
    /// The machines that send and receive it.
    pub(super) link: (NodeId, NodeId),
    /// Whether it is lost when the process at either end stops.
    pub(super) needs_connection: bool,
    pub(super) payload: Payload,
}

/// The contents of a packet.
///
/// A `sender` is the name that the transport has for a member.
#[derive(Clone, Debug)]
pub(super) enum Payload {
    Frame {
        sender: NodeId,
        message: Message,
    },
    /// A part of a frame that is still being transmitted. It tells the receiver that the sender is
    /// alive, although the frame holds up its heartbeats.
    Partial {
        sender: NodeId,
    },
    /// The notice that the sender's connection has closed.
    Closed {
        sender: NodeId,
    },
    FromWorker(Bytes),
    ToWorker(Bytes),
    /// The request or the response of a probe between two instances.
    #[cfg(quorate_dev)]
    Probe(Box<super::names::ProbeStep>),
}

/// The way in which a payload travels.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Route {
    /// On the connection of its link, which the network dials when it is needed.
    Connection,
    /// On a connection that the sender has dialed, and that is established at this time.
    #[cfg(quorate_dev)]
    Dialed(Duration),
    /// Back on a connection that the receiver has dialed, which is how the TCP transport answers a
    /// member that it does not dial. The payload leaves at this time, and holds up no other frame.
    #[cfg(quorate_dev)]
    Returned(Duration),
    /// Without a connection, so that it outlives the processes at both ends.
    Datagram,
}

impl Payload {
    /// Returns the bytes that it takes on its link. Notices and probes take none.
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Frame { message, .. } => message.bytes.len(),
            Self::FromWorker(bytes) | Self::ToWorker(bytes) => bytes.len(),
            _ => 0,
        }
    }

    /// Returns whether a cut of its link loses it in flight. The fate of a probe is decided when
    /// it is sent.
    pub(super) fn is_perishable(&self) -> bool {
        match self {
            #[cfg(quorate_dev)]
            Self::Probe(_) => false,
            _ => true,
        }
    }
}

impl Ord for Packet {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}

impl PartialOrd for Packet {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Packet {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl Eq for Packet {}
