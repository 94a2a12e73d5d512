//! The interface between a host and the network.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    sync::Arc,
};

use bytes::Bytes;
use thiserror::Error;

use crate::{
    base::id::{ClusterId, NodeId},
    core::node::{Findings, Message, Peer},
    driver::Inbox,
    sys::net::LoopHandle,
};

/// A carrier of frames to other members.
///
/// It may lose, duplicate and reorder frames, but must not block.
pub trait Transport: Send {
    /// Sends `message`, or drops it if its receiver is unreachable or too slow.
    fn send(&mut self, message: Message);

    /// Sends all buffered messages. The host calls this after each batch of messages.
    fn flush(&mut self) {}

    /// Returns the size of the largest message that the transport can carry, if it has a limit. See
    /// [`ConfigBuilder::frame_bytes_max`](crate::options::ConfigBuilder::frame_bytes_max).
    fn frame_bytes_max(&self) -> Option<usize> {
        None
    }

    /// Returns the member, cluster and inbox for which the transport was created, if known. A host
    /// rejects a transport that was created for another host.
    fn made_for(&self) -> MadeFor {
        MadeFor::default()
    }

    /// Returns the address and reachability of each peer, if known, for the member's
    /// [`Status`](crate::status::Status).
    fn peers(&self) -> BTreeMap<NodeId, Peer> {
        BTreeMap::new()
    }

    /// Returns the problems of the connections, each with its remedy, for the member's
    /// [`Status`](crate::status::Status) and its health report.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns the traffic counters, which the host publishes as metrics once per second.
    #[cfg(feature = "metrics")]
    fn traffic(&self) -> Traffic {
        Traffic::default()
    }
}

/// The traffic counters of a member's connections. See [`Transport::traffic`].
#[cfg(feature = "metrics")]
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Traffic {
    /// The outgoing connection to each peer.
    pub peers: BTreeMap<NodeId, Link>,
    /// The number of refused connections by reason, which is a lowercase metric label.
    pub refused: BTreeMap<&'static str, u64>,
    /// The total size of the received frames.
    pub received_bytes: u64,
}

/// The state and counters of the connection to one peer.
#[cfg(feature = "metrics")]
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Link {
    /// Whether the connection is currently established.
    pub connected: bool,
    /// The number of failed attempts and closed connections.
    pub failures: u64,
    /// The total size of the sent frames.
    pub sent_bytes: u64,
    /// The number of dropped frames.
    pub dropped_frames: u64,
}

/// The host for which a transport was created. See [`Transport::made_for`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct MadeFor {
    /// The member whose frames the transport carries.
    pub id: Option<NodeId>,
    /// The cluster of that member.
    pub cluster: Option<ClusterId>,
    /// The inbox to which the transport delivers.
    pub inbox: Option<Inbox>,
    /// The transport's sockets, if they can move to the thread of a `Driver`, which runs the host.
    pub(crate) sockets: Option<Sockets>,
    /// Set if the transport can probe every address of a member's DNS name.
    pub(crate) name_probes: Option<NameProbes>,
}

/// A transport's function for probing every address of a member's DNS name. Frames reach only one
/// address, so they could miss a process that already has a cluster
/// (docs/design/identity.md, "The bootstrap check").
#[derive(Clone)]
#[expect(clippy::type_complexity, reason = "one function, which several threads may call")]
pub(crate) struct NameProbes(Arc<dyn Fn(Bytes, &BTreeSet<NodeId>) -> Findings + Send + Sync>);

impl NameProbes {
    /// Wraps a function that has the effect of [`exchange`](Self::exchange).
    #[cfg(feature = "tcp")]
    pub(crate) fn new(
        exchange: impl Fn(Bytes, &BTreeSet<NodeId>) -> Findings + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(exchange))
    }

    /// Sets the `presence`, the encoded state with which this member answers probes, and sends it
    /// to every address of `members`. Returns what the probes have found at those addresses since
    /// the last call.
    pub(super) fn exchange(&self, presence: Bytes, members: &BTreeSet<NodeId>) -> Findings {
        (self.0)(presence, members)
    }
}

impl fmt::Debug for NameProbes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NameProbes")
    }
}

/// The sockets of a transport, which a driver's thread can serve along with its node. That saves a
/// thread switch for each message.
#[derive(Clone)]
#[expect(clippy::type_complexity, reason = "one function, which several threads may call")]
pub(crate) struct Sockets(Arc<dyn Fn(&LoopHandle) -> io::Result<()> + Send + Sync>);

impl Sockets {
    /// Wraps a function that moves the sockets to another event loop.
    #[cfg(feature = "tcp")]
    pub(crate) fn new(
        move_to: impl Fn(&LoopHandle) -> io::Result<()> + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(move_to))
    }

    pub(super) fn move_to(&self, driver: &LoopHandle) -> io::Result<()> {
        (self.0)(driver)
    }
}

impl fmt::Debug for Sockets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sockets")
    }
}

impl MadeFor {
    /// Returns the first mismatch with the given host.
    pub(super) fn differs(&self, id: NodeId, cluster: ClusterId, inbox: &Inbox) -> Option<Differs> {
        if let Some(made_for) = self.id.filter(|made_for| *made_for != id) {
            return Some(Differs::Member { made_for, id });
        }
        if let Some(made_for) = self.cluster.filter(|made_for| *made_for != cluster) {
            return Some(Differs::Cluster { made_for, cluster });
        }
        if self.inbox.as_ref().is_some_and(|own| !Arc::ptr_eq(&own.mailbox, &inbox.mailbox)) {
            return Some(Differs::Inbox);
        }
        None
    }
}

/// A mismatch between a transport and the host that it was given to.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum Differs {
    /// The transport was created for another member. Create a separate one for each member.
    #[error("the transport was made for member {made_for}, but the configuration has id {id}")]
    Member {
        /// The member id of the transport.
        made_for: NodeId,
        /// The member id in the configuration.
        id: NodeId,
    },
    /// The transport was created for another cluster. Give the transport and the configuration the
    /// same cluster id.
    #[error("the transport was made for cluster {made_for}, but the configuration has {cluster}")]
    Cluster {
        /// The cluster id of the transport.
        made_for: ClusterId,
        /// The cluster id in the configuration.
        cluster: ClusterId,
    },
    /// The transport delivers to another inbox. Give the host and the transport the same one.
    #[error(
        "the transport delivers to another inbox: give the host and the transport the same one"
    )]
    Inbox,
}
