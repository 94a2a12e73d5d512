//! A ready-made transport between members, on standard sockets.
//!
//! Each member dials each other one, and sends on the connection it dialed; it receives on those
//! that others dialed. A connection starts with a [hello](TcpRefusal) that names cluster, sender
//! and receiver, and is closed with a typed, counted reason when that is not right. Frames follow,
//! each behind its length. When a connection ends it is dialed again, with growing pauses, and a
//! name is looked up anew each time. Everything is bounded by [`TcpOptions`]; past a bound frames
//! are dropped and counted, as consensus repeats what matters. A member that dials this one and
//! whose address is not known here gets its answers on its own connection, a few small frames a
//! second: enough to learn that.
//!
//! The thread of a [`Driver`](crate::driver::Driver) serves the sockets beside its node. Until
//! there is one, a thread of the transport does.
//!
//! **Trust.** A member may crash, stall or be cut off; it does not lie. Without a secret or
//! certificates whoever can reach the port and knows the cluster's name can pose as a member: set
//! one of them, or keep the port inside a private network. `docs/securing.md` has the commands.
//!
//! The module knows frames as opaque bytes, and nothing of consensus or of the namespace.
#![expect(clippy::disallowed_types, reason = "this room is the transport on real sockets")]

pub(crate) mod dialing;
pub(crate) mod discovery;
mod fallback;
pub(crate) mod frames;
mod handshakes;
pub(crate) mod hello;
mod inbound;
mod network;
mod options;
mod outbound;
mod remote_connections;
mod responder;
mod secret;
mod status;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    io,
    net::{Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs},
    sync::Arc,
    thread::JoinHandle,
};

use parking_lot::Mutex;

pub(crate) use self::discovery::{Answer, DiscoveryHandler, PROBE_BYTES_MAX, ProbeError};
use self::network::{LoopService, Network};
#[cfg(all(any(test, fuzzing, feature = "sim"), feature = "tls"))]
pub(crate) use self::secret::{handshake_seeds, read_handshake};
pub use self::{
    hello::TcpRefusal,
    options::{TcpError, TcpOptions},
    secret::ClusterSecret,
    status::{InboundStatus, PeerStatus, TcpStatus},
};
pub use crate::remote_client::Connect;
use crate::{
    driver::{Inbox, MadeFor, Sockets, Transport},
    id::{ClusterId, NodeId},
    net::{EventLoop, LoopHandle},
    node::{Message, Peer},
};

/// Carries frames between members over TCP.
///
/// Dropping it is abrupt, like a crash: what waits is lost, and every connection and the listener
/// are closed.
#[derive(Debug)]
pub struct TcpTransport {
    network: Arc<Mutex<Network>>,
    /// Serves the sockets until a driver does.
    thread: Option<JoinHandle<()>>,
}

impl TcpTransport {
    /// Listens on `listen` as member `id` of `cluster`, and puts what arrives into `inbox`.
    ///
    /// Port 0 draws a free one: see [`local_addr`](Self::local_addr).
    ///
    /// # Errors
    ///
    /// [`TcpError::Listen`] when the address cannot be used, [`TcpError::Thread`] when the system
    /// has no thread left.
    pub fn bind(
        id: NodeId,
        cluster: ClusterId,
        listen: impl ToSocketAddrs,
        inbox: Inbox,
    ) -> Result<Self, TcpError> {
        Self::bind_with(id, cluster, listen, inbox, TcpOptions::default())
    }

    /// As [`bind`](Self::bind), with other bounds.
    ///
    /// # Errors
    ///
    /// Those of [`bind`](Self::bind), and [`TcpError::OutOfRange`] for an option.
    pub fn bind_with(
        id: NodeId,
        cluster: ClusterId,
        listen: impl ToSocketAddrs,
        inbox: Inbox,
        options: TcpOptions,
    ) -> Result<Self, TcpError> {
        options.check()?;
        let refused = |source| TcpError::Listen { source };
        let listener = TcpListener::bind(listen).map_err(refused)?;
        listener.set_nonblocking(true).map_err(refused)?;
        let listener = mio::net::TcpListener::from_std(listener);
        let mut made = None;
        let spawned = EventLoop::spawn(format!("quorate-tcp-{id}"), |registration| {
            let network = Network::new((id, cluster), listener, inbox, options, registration)?;
            let network = made.insert(Arc::new(Mutex::new(network)));
            Ok(Box::new(LoopService::new(network)))
        });
        let (_, thread) = spawned.map_err(|source| TcpError::Thread { source })?;
        let network = made.ok_or_else(|| refused(io::ErrorKind::Other.into()))?;
        Ok(Self { network, thread: Some(thread) })
    }

    /// Where it listens.
    pub fn local_addr(&self) -> SocketAddr {
        self.network.lock().local_addr()
    }

    /// A handle that stays when a host takes the transport.
    pub fn handle(&self) -> TcpHandle {
        TcpHandle { network: Arc::clone(&self.network) }
    }

    /// Dials `peer` at `address`: see [`TcpHandle::connect`].
    ///
    /// # Errors
    ///
    /// Those of [`TcpHandle::connect`].
    pub fn connect(&self, peer: NodeId, address: impl ToString) -> Result<(), TcpError> {
        self.handle().connect(peer, address)
    }
}

/// Reads a list of members and their addresses, as people type it on a command line or in a file:
/// an id and `host:port` for each, in any order. Commas, semicolons, spaces or lines are between
/// them.
///
/// ```
/// let peers = quorate::tcp::parse_peers("1=10.0.0.1:7000,2=db-2:7000")?;
/// assert!(peers.values().eq(["10.0.0.1:7000", "db-2:7000"]));
/// # Ok::<(), quorate::tcp::TcpError>(())
/// ```
///
/// # Errors
///
/// [`TcpError::Peers`] with the first part that is anything else, or whose id stands there twice;
/// with all of it if it names nobody.
pub fn parse_peers(text: &str) -> Result<BTreeMap<NodeId, String>, TcpError> {
    let wrong = |part: &str| TcpError::Peers { peers: part.to_owned() };
    // Spaces around `=` separate nothing.
    let joined = text.split('=').map(str::trim).collect::<Vec<_>>().join("=");
    let parts = joined.split(|it: char| ",;".contains(it) || it.is_whitespace());
    let mut peers = BTreeMap::new();
    for part in parts.filter(|it| !it.is_empty()) {
        let (id, address) = part.split_once('=').ok_or_else(|| wrong(part))?;
        let id = id.parse().ok().and_then(NodeId::new).ok_or_else(|| wrong(part))?;
        if !is_address(address) || peers.insert(id, address.to_owned()).is_some() {
            return Err(wrong(part));
        }
    }
    if peers.is_empty() { Err(wrong(text)) } else { Ok(peers) }
}

/// Whether it is of the form `host:port`. A host with colons is an address of IPv6: else the port
/// is missing, or there is more than one.
pub(crate) fn is_address(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else {
        return false;
    };
    let bare = host.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(host);
    let is_v6 = |it: &str| it.split('%').next().is_some_and(|it| it.parse::<Ipv6Addr>().is_ok());
    let is_name =
        !host.is_empty() && host.chars().all(|it| it.is_alphanumeric() || "-_.".contains(it));
    port.parse::<u16>().is_ok() && (is_name || is_v6(bare))
}

fn checked_address(address: impl ToString) -> Result<String, TcpError> {
    let address = address.to_string();
    if is_address(&address) { Ok(address) } else { Err(TcpError::Address { address }) }
}

impl Transport for TcpTransport {
    fn made_for(&self) -> MadeFor {
        let served = Arc::clone(&self.network);
        let sockets = Sockets::new(move |driver| LoopService::move_to(&served, driver));
        let network = self.network.lock();
        let local = network.local();
        MadeFor {
            id: Some(local.id),
            cluster: Some(local.cluster),
            inbox: Some(local.inbox.clone()),
            sockets: Some(sockets),
        }
    }

    fn send(&mut self, message: Message) {
        self.network.lock().send(message);
    }

    fn flush(&mut self) {
        self.network.lock().flush();
    }

    fn peers(&self) -> BTreeMap<NodeId, Peer> {
        self.network.lock().status().reached()
    }

    #[cfg(feature = "metrics")]
    fn traffic(&self) -> crate::driver::Traffic {
        let status = self.network.lock().status();
        status.traffic()
    }
}

impl Drop for TcpTransport {
    fn drop(&mut self) {
        self.network.lock().close();
        if let Some(thread) = self.thread.take() {
            // It waits for nothing but this.
            let _ = thread.join();
        }
    }
}

/// The transport as a host of a [`Member`](crate::Member) has it.
#[derive(Debug)]
pub(crate) struct SharedTransport(Arc<Mutex<Network>>);

impl Transport for SharedTransport {
    fn send(&mut self, message: Message) {
        self.0.lock().send(message);
    }

    fn flush(&mut self) {
        self.0.lock().flush();
    }

    fn peers(&self) -> BTreeMap<NodeId, Peer> {
        self.0.lock().status().reached()
    }

    #[cfg(feature = "metrics")]
    fn traffic(&self) -> crate::driver::Traffic {
        let status = self.0.lock().status();
        status.traffic()
    }
}

/// Changes and shows the peers of a [`TcpTransport`] that a host has taken; cheap to clone.
#[derive(Clone, Debug)]
pub struct TcpHandle {
    network: Arc<Mutex<Network>>,
}

impl TcpHandle {
    /// Dials `peer` at `address` (`host:port`) until told otherwise.
    ///
    /// A host name is resolved anew at each attempt. If it does not lead to the peer, the attempt
    /// also tries the IP address at which the name last did. For a peer that is known already this
    /// changes its address: the old connection is closed, and the new address dialed at once.
    ///
    /// # Errors
    ///
    /// [`TcpError::Address`], [`TcpError::Itself`], [`TcpError::TooManyPeers`], or
    /// [`TcpError::Closed`] when the transport was dropped.
    pub fn connect(&self, peer: NodeId, address: impl ToString) -> Result<(), TcpError> {
        let address = checked_address(address)?;
        self.network.lock().connect(peer, address)
    }

    /// Like [`connect`](Self::connect), but keeps a working connection to `peer`.
    ///
    /// The new address is used for later attempts. If it does not lead to the peer, for example
    /// because DNS is stale, they also try the socket address that last worked.
    pub(crate) fn relocate(&self, peer: NodeId, address: impl ToString) -> Result<(), TcpError> {
        let address = checked_address(address)?;
        self.network.lock().relocate(peer, address)
    }

    /// Forgets `peer`: what waits for it is dropped. What it sends still arrives.
    pub fn disconnect(&self, peer: NodeId) {
        self.network.lock().disconnect(peer);
    }

    /// Where the transport listens.
    pub fn local_addr(&self) -> SocketAddr {
        self.network.lock().local_addr()
    }

    /// What the transport did so far.
    pub fn status(&self) -> TcpStatus {
        self.network.lock().status()
    }

    /// Takes questions, and hears what becomes of its own.
    pub(crate) fn receive(&self, discovery_handler: DiscoveryHandler) {
        self.network.lock().receive(Arc::new(discovery_handler));
    }

    /// Asks whoever answers at this address.
    pub(crate) fn probe(&self, address: String, probe_request: Vec<u8>) {
        self.network.lock().probe(address, probe_request.into());
    }

    /// The member has another id from now on, under which nobody has known it.
    pub(crate) fn set_id(&self, id: NodeId) {
        self.network.lock().set_id(id);
    }

    /// This loop serves the sockets from now on.
    pub(crate) fn move_to(&self, sockets: &LoopHandle) -> io::Result<()> {
        LoopService::move_to(&self.network, sockets)
    }

    /// Carries the frames of one host after the other, and stays open.
    pub(crate) fn shared_transport(&self) -> SharedTransport {
        SharedTransport(Arc::clone(&self.network))
    }
}
