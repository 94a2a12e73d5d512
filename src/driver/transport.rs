//! The interface between a host and the network.

use std::{collections::BTreeMap, fmt, io, sync::Arc, time::Duration};

use bytes::Bytes;
use thiserror::Error;

#[cfg(feature = "tcp")]
use crate::client::{
    call::Call,
    state::remote_queue::{ConnectionEvent, RemoteQueue},
};
use crate::{
    client::mailbox::{Arrivals, Mailbox},
    id::{ClusterId, NodeId},
    net::LoopHandle,
    node::{Message, Peer},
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
    /// [`ConfigBuilder::frame_bytes_max`](crate::ConfigBuilder::frame_bytes_max).
    fn frame_bytes_max(&self) -> Option<usize> {
        None
    }

    /// Returns the member, cluster and inbox for which the transport was created, if known. A host
    /// rejects a transport that was created for another host.
    fn made_for(&self) -> MadeFor {
        MadeFor::default()
    }

    /// Returns the address and reachability of each peer, if known, for the member's
    /// [`Status`](crate::node::Status).
    fn peers(&self) -> BTreeMap<NodeId, Peer> {
        BTreeMap::new()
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
    pub(crate) sockets: Option<Sockets>,
}

/// The sockets of a transport, which a driver's thread can serve along with its node.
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
        let other = |it: &Inbox| !Arc::ptr_eq(&it.mailbox, &inbox.mailbox);
        if let Some(made_for) = self.id.filter(|it| *it != id) {
            return Some(Differs::Member { made_for, id });
        }
        if let Some(made_for) = self.cluster.filter(|it| *it != cluster) {
            return Some(Differs::Cluster { made_for, cluster });
        }
        self.inbox.as_ref().is_some_and(other).then_some(Differs::Inbox)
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

/// The bounded queue through which a host receives frames from its transport and requests from its
/// clients.
///
/// It is cheap to clone, and is the only source of input that the host waits on. Create one, give a
/// clone to the transport, and pass the original to [`Host::new`](crate::driver::Host::new).
///
/// ```
/// use std::time::Duration;
/// use quorate::{NodeId, driver::Inbox};
/// let inbox = Inbox::new();
/// let peer = NodeId::new(2).expect("not 0");
/// assert!(inbox.deliver(peer, "frame".into()));
/// // A custom run loop takes the frames itself:
/// assert_eq!(inbox.take_frames(Duration::ZERO), [(peer, "frame".into())]);
/// ```
#[derive(Clone, Debug)]
pub struct Inbox {
    pub(super) mailbox: Arc<Mailbox>,
}

impl Inbox {
    /// Creates an inbox for up to 16,384 frames totaling 256 MiB, and 65,536 requests.
    pub fn new() -> Self {
        Self::bounded(16_384, 256 << 20, 65_536)
    }

    /// Creates an inbox with the given capacity. `frame_bytes_max` limits the total size of the
    /// queued frames, but an empty inbox accepts a frame of any size.
    pub fn bounded(frames_max: usize, frame_bytes_max: usize, requests_max: usize) -> Self {
        Self { mailbox: Arc::new(Mailbox::new(frames_max, frame_bytes_max, requests_max)) }
    }

    /// Delivers a frame from member `from`.
    ///
    /// Returns `false` and drops the frame if the host is gone or the inbox is full. This is safe,
    /// because Raft retransmits.
    pub fn deliver(&self, from: NodeId, bytes: Bytes) -> bool {
        self.mailbox.deliver(from, [bytes]) == 1
    }

    /// Delivers several frames like [`deliver`](Self::deliver), and wakes the host only once.
    ///
    /// Returns the number of leading frames that were accepted.
    pub fn deliver_all(&self, from: NodeId, frames: impl IntoIterator<Item = Bytes>) -> usize {
        self.mailbox.deliver(from, frames)
    }

    /// Reports that the connection on which `peer` sends to this member has closed. Call this after
    /// delivering the last frame of that connection.
    ///
    /// This is optional, and speeds up the election after a leader's process has died. See
    /// [`Node::disconnected`](crate::node::Node::disconnected).
    pub fn disconnected(&self, peer: NodeId) {
        self.mailbox.disconnected(peer);
    }

    /// Reports that `peer` is in the middle of a frame that takes long to arrive.
    #[cfg(feature = "tcp")]
    pub(crate) fn partial_frame(&self, peer: NodeId) {
        self.mailbox.partial_frame(peer);
    }

    /// Delivers events from the connections of remote clients.
    #[cfg(feature = "tcp")]
    pub(crate) fn connection_events(
        &self,
        remote_queue: &Arc<RemoteQueue>,
        connection_events: Vec<(u64, ConnectionEvent)>,
    ) {
        self.mailbox
            .call(Call::Remote { remote_queue: Arc::clone(remote_queue), connection_events });
    }

    /// Takes the received frames, each with its sender, for a loop around a bare
    /// [`Node`](crate::node::Node). Waits up to `timeout` for the first one.
    ///
    /// This discards the calls of handles and the reports of closed connections. A loop around a
    /// host uses [`Host::wait`](crate::driver::Host::wait) instead.
    pub fn take_frames(&self, timeout: Duration) -> Vec<(NodeId, Bytes)> {
        self.mailbox.wait(timeout);
        let mut arrivals = Arrivals::default();
        self.mailbox.take(&mut arrivals);
        arrivals.frames.into()
    }

    /// Takes the reports of closed connections, and discards all other input.
    #[cfg(all(test, feature = "tcp"))]
    pub(crate) fn take_disconnected(&self) -> Vec<NodeId> {
        let mut arrivals = Arrivals::default();
        self.mailbox.take(&mut arrivals);
        arrivals.disconnected
    }
}

impl Default for Inbox {
    fn default() -> Self {
        Self::new()
    }
}
