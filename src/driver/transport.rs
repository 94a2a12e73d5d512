//! The seam between a host and the network.

use std::{collections::BTreeMap, fmt, io, sync::Arc, time::Duration};

use bytes::Bytes;
use thiserror::Error;

use crate::{
    client::{
        call::Call,
        mailbox::{Arrivals, Mailbox},
        state::remote_queue::{ConnectionEvent, RemoteQueue},
    },
    id::{ClusterId, NodeId},
    net::LoopHandle,
    node::{Message, Peer},
};

/// Carries frames to other members. It may lose, repeat and reorder them; it never blocks.
pub trait Transport: Send {
    /// Sends `message`, or drops it when its receiver cannot be reached or is too slow.
    fn send(&mut self, message: Message);

    /// Called after a burst of messages: what was buffered leaves now.
    fn flush(&mut self) {}

    /// What it was made for, as far as it knows: a host refuses the transport of another.
    fn made_for(&self) -> MadeFor {
        MadeFor::default()
    }

    /// Where the other members are, and whether they answer there, if it knows: for the member's
    /// [`Status`](crate::node::Status).
    fn peers(&self) -> BTreeMap<NodeId, Peer> {
        BTreeMap::new()
    }

    /// What its connections have carried so far, for a host that publishes it once a second.
    #[cfg(feature = "metrics")]
    fn traffic(&self) -> Traffic {
        Traffic::default()
    }
}

/// What the connections of a member have carried; see [`Transport::traffic`].
#[cfg(feature = "metrics")]
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Traffic {
    /// By peer.
    pub peers: BTreeMap<NodeId, Link>,
    /// Connections that were refused, by reason: a word in lower case.
    pub refused: BTreeMap<&'static str, u64>,
    /// Bytes of frames that came.
    pub received_bytes: u64,
}

/// The way to one peer.
#[cfg(feature = "metrics")]
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Link {
    /// Whether frames reach it at present, as far as is known.
    pub connected: bool,
    /// How often a connection failed or ended.
    pub failures: u64,
    /// Bytes of frames that were sent.
    pub sent_bytes: u64,
    /// Frames that were dropped.
    pub dropped_frames: u64,
}

/// What a transport was made for; see [`Transport::made_for`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct MadeFor {
    /// The member whose frames it carries.
    pub id: Option<NodeId>,
    /// Its cluster.
    pub cluster: Option<ClusterId>,
    /// Where it delivers.
    pub inbox: Option<Inbox>,
    pub(crate) sockets: Option<Sockets>,
}

/// Sockets of a transport that a driver's thread can serve beside its node.
#[derive(Clone)]
#[expect(clippy::type_complexity, reason = "one function, which several threads may call")]
pub(crate) struct Sockets(Arc<dyn Fn(&LoopHandle) -> io::Result<()> + Send + Sync>);

impl Sockets {
    /// `move_to` puts them on another loop.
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
    /// What it has that is not this.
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

/// How a transport was made for another host than the one that it was given to.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum Differs {
    /// It carries the frames of another member.
    #[error("the transport was made for member {made_for}, and the configuration is of {id}")]
    Member {
        /// The transport's.
        made_for: NodeId,
        /// The configuration's.
        id: NodeId,
    },
    /// It is of another cluster.
    #[error("the transport was made for cluster {made_for}, and the configuration is of {cluster}")]
    Cluster {
        /// The transport's.
        made_for: ClusterId,
        /// The configuration's.
        cluster: ClusterId,
    },
    /// It delivers somewhere else.
    #[error("the transport delivers into another inbox: give both the same one")]
    Inbox,
}

/// Where everything arrives for one host: frames from transports, requests from handles. Cheap to
/// clone, bounded, and the one thing that the host waits on.
///
/// Make one, give a clone to the transport, and the inbox itself to
/// [`Host::new`](crate::driver::Host::new).
///
/// ```
/// use std::time::Duration;
/// use quorate::{NodeId, driver::Inbox};
/// let inbox = Inbox::new();
/// let peer = NodeId::new(2).expect("not 0");
/// assert!(inbox.deliver(peer, "frame".into()));
/// // A loop of one's own takes them itself:
/// assert_eq!(inbox.take_frames(Duration::ZERO), [(peer, "frame".into())]);
/// ```
#[derive(Clone, Debug)]
pub struct Inbox {
    pub(super) mailbox: Arc<Mailbox>,
}

impl Inbox {
    /// An inbox with room for 16,384 frames of together 256 MiB, and for 65,536 requests.
    pub fn new() -> Self {
        Self::bounded(16_384, 256 << 20, 65_536)
    }

    /// An inbox with this room. A frame above `frame_bytes_max` is taken when no other waits.
    pub fn bounded(frames_max: usize, frame_bytes_max: usize, requests_max: usize) -> Self {
        Self { mailbox: Arc::new(Mailbox::new(frames_max, frame_bytes_max, requests_max)) }
    }

    /// Hands over a frame from member `from`. Returns `false` when the host is gone or its inbox
    /// is full; the frame is dropped then, which is allowed: consensus sends it again.
    pub fn deliver(&self, from: NodeId, bytes: Bytes) -> bool {
        self.mailbox.deliver(from, [bytes]) == 1
    }

    /// [`deliver`](Self::deliver) for several frames at once; wakes the host once. Returns how many
    /// were taken, the first ones.
    pub fn deliver_all(&self, from: NodeId, frames: impl IntoIterator<Item = Bytes>) -> usize {
        self.mailbox.deliver(from, frames)
    }

    /// Hands over what has happened at the connections of clients outside the cluster.
    #[cfg(feature = "tcp")]
    pub(crate) fn connection_events(
        &self,
        remote_queue: &Arc<RemoteQueue>,
        connection_events: Vec<(u64, ConnectionEvent)>,
    ) {
        self.mailbox
            .call(Call::Remote { remote_queue: Arc::clone(remote_queue), connection_events });
    }

    /// Takes the frames that have arrived, for a loop of one's own; waits at most for `timeout`
    /// for the first.
    pub fn take_frames(&self, timeout: Duration) -> Vec<(NodeId, Bytes)> {
        self.mailbox.wait(timeout);
        let mut arrivals = Arrivals::default();
        self.mailbox.take(&mut arrivals);
        arrivals.frames.into()
    }
}

impl Default for Inbox {
    fn default() -> Self {
        Self::new()
    }
}
