//! A TCP transport between members.
//!
//! Each member dials every other member. It sends on the connections that it dialed, and receives
//! on those that it accepted. A connection starts with a hello that names the cluster, the sender
//! and the receiver. If the handshake fails, the connection is closed and counted under a
//! [`TcpRefusal`]. Length-prefixed frames follow the handshake. A closed connection is redialed
//! with exponential backoff, and host names are resolved again for each attempt. [`TcpOptions`]
//! bounds all resources. Frames that exceed a bound are dropped and counted, because Raft
//! retransmits what it needs.
//!
//! A member cannot dial a peer whose address it does not know. If that peer connects, the member
//! sends a few small frames per second back on the peer's connection. That is enough to tell the
//! peer of its removal, for example.
//!
//! The thread of a [`Driver`](crate::driver::Driver) serves the sockets as well as its node. Until
//! a driver is started, the transport uses a thread of its own.
//!
//! With [`Streams`], the same protocol runs over connections that the application provides.
//!
//! # Security
//!
//! Members may crash, stall or be partitioned, but are assumed not to be malicious. A secret or
//! certificates authenticate and encrypt the connections, and only a port on a loopback address can
//! do without them. On Linux, such a port admits only the member's own user and root.
//! `docs/securing.md` has the commands.
//!
//! This module treats frames as opaque bytes, and does not depend on Raft or the znode tree.

mod client;
mod connecting;
pub(crate) mod dialing;
pub(crate) mod discovery;
mod fallback;
pub(crate) mod frames;
#[cfg(all(any(test, fuzzing, quorate_dev), feature = "tls"))]
#[path = "../../../fuzz/harness/tcp_handshake.rs"]
mod fuzzing;
mod handshakes;
pub(crate) mod hello;
mod inbound;
mod listener;
mod local_users;
mod name_probes;
mod network;
mod noise;
mod options;
mod outbound;
mod probes;
mod refused;
mod remote_connections;
mod responder;
mod secret;
mod status;
mod streams;
#[cfg(test)]
pub(crate) mod test_names;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    fmt, io,
    net::{SocketAddr, ToSocketAddrs},
    sync::Arc,
    thread::JoinHandle,
};

use parking_lot::Mutex;

pub(crate) use self::discovery::{
    ANY_NODE, Answer, DiscoveryHandler, PROBE_BYTES_MAX, ProbeError, ProbeOutcome,
};
#[cfg(all(any(test, fuzzing, quorate_dev), feature = "tls"))]
pub(crate) use self::fuzzing::{handshake_seeds, read_handshake};
pub use self::{
    client::Connect,
    hello::TcpRefusal,
    options::{TcpError, TcpOptions},
    secret::{ClusterSecret, read_password},
    status::{InboundStatus, PeerStatus, TcpStatus},
    streams::{LocalSocket, Streams},
};
use self::{
    listener::Listener,
    network::{LoopService, Network},
};
use crate::{
    base::{
        config::address::is_address,
        id::{ClusterId, NodeId},
    },
    core::node::{Message, Peer},
    driver::{Inbox, MadeFor, NameProbes, Sockets, Transport},
    sys::{
        net::{EventLoop, LoopHandle},
        platform::Creator,
    },
};

/// A transport that carries frames between members over TCP.
///
/// Dropping it has the effect of a crash: queued frames are lost, and the listener and all
/// connections are closed.
pub struct TcpTransport {
    network: Arc<Mutex<Network>>,
    /// Lets a host ask all addresses of its peers' names whether a cluster exists, before it
    /// bootstraps one.
    name_probes: NameProbes,
    /// Serves the sockets until a driver does.
    thread: Option<JoinHandle<()>>,
    creator: Creator,
}

impl TcpTransport {
    /// Listens on `listen` as member `id` of `cluster`, and delivers incoming frames to `inbox`.
    ///
    /// Port 0 selects a free port, which [`local_addr`](Self::local_addr) returns.
    ///
    /// # Errors
    ///
    /// Returns [`TcpError::Listen`] if the address cannot be bound, and [`TcpError::Thread`] if the
    /// transport's thread cannot be started. Returns [`TcpError::Unprotected`] unless the address
    /// is a loopback address: any other needs [`bind_with`](Self::bind_with) and a secret.
    #[doc(alias = "listen")]
    pub fn bind(
        id: NodeId,
        cluster: ClusterId,
        listen: impl ToSocketAddrs,
        inbox: Inbox,
    ) -> Result<Self, TcpError> {
        Self::bind_with(id, cluster, listen, inbox, TcpOptions::default())
    }

    /// Listens like [`bind`](Self::bind), with the given options.
    ///
    /// # Errors
    ///
    /// Fails like [`bind`](Self::bind). Also returns [`TcpError::OutOfRange`],
    /// [`TcpError::NoMemberSecret`] or [`TcpError::SharedClientSecret`] for invalid options.
    pub fn bind_with(
        id: NodeId,
        cluster: ClusterId,
        listen: impl ToSocketAddrs,
        inbox: Inbox,
        options: TcpOptions,
    ) -> Result<Self, TcpError> {
        Self::bind_answering(id, cluster, listen, inbox, options, discovery::ANY_HOST)
    }

    /// Like [`bind_with`](Self::bind_with). `receiver` is the placeholder id to which the discovery
    /// requests (probes) for this transport are addressed, because their senders do not know the
    /// real id: `ANY_NODE` for a `Member`, and `ANY_HOST` for other hosts.
    ///
    /// Such requests are answered from the start, with an empty response until the owner of the
    /// transport provides one. A requester would take a refusal for a sign of another cluster.
    pub(crate) fn bind_answering(
        id: NodeId,
        cluster: ClusterId,
        listen: impl ToSocketAddrs,
        inbox: Inbox,
        options: TcpOptions,
        receiver: NodeId,
    ) -> Result<Self, TcpError> {
        options.check()?;
        let listen_error = |source| TcpError::Listen { source };
        let listener = match &options.streams {
            None => Listener::bind(listen).map_err(listen_error)?,
            Some(streams) => {
                let address = listen.to_socket_addrs().map_err(listen_error)?.next();
                let acceptor = streams.acceptor().ok_or(TcpError::StreamsTaken)?;
                Listener::Application(acceptor, address.unwrap_or(streams::UNKNOWN_ADDRESS))
            }
        };
        options.check_protection(listener.local_addr().map_err(listen_error)?)?;
        // The network needs its registration with the event loop, which exists only inside the
        // closure. `spawn` runs the closure before it returns, so `made` is set if it succeeds.
        let mut made = None;
        let spawned = EventLoop::spawn(format!("quorate-tcp-{id}"), |registration| {
            let network = Network::new((id, cluster), listener, inbox, options, registration)?;
            let network = Arc::new(Mutex::new(network));
            let service = LoopService::new(&network);
            made = Some((name_probes::name_probes(&network, receiver), network));
            Ok(Box::new(service))
        });
        let (_, thread) = spawned.map_err(|source| TcpError::Thread { source })?;
        let (name_probes, network) =
            made.ok_or_else(|| listen_error(io::ErrorKind::Other.into()))?;
        Ok(Self { network, name_probes, thread: Some(thread), creator: Creator::current() })
    }

    /// Returns the address on which the transport listens.
    pub fn local_addr(&self) -> SocketAddr {
        self.network.lock().local_addr()
    }

    /// Returns a handle that remains usable after the transport is moved into a host.
    pub fn handle(&self) -> TcpHandle {
        TcpHandle { network: Arc::clone(&self.network) }
    }

    /// Dials `peer` at `address`. See [`TcpHandle::connect`].
    ///
    /// # Errors
    ///
    /// Fails like [`TcpHandle::connect`].
    pub fn connect(&self, peer: NodeId, address: impl ToString) -> Result<(), TcpError> {
        self.handle().connect(peer, address)
    }
}

impl fmt::Debug for TcpTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The buffers of its connections can hold passwords.
        f.debug_struct("TcpTransport").finish_non_exhaustive()
    }
}

/// Parses a list of members and their addresses, as given on a command line or in a file.
///
/// Each entry has the form `id=host:port`. Entries may be in any order, and are separated by
/// commas, semicolons or whitespace.
///
/// ```
/// let peers = quorate::tcp::parse_peers("1=10.0.0.1:7000,2=db-2:7000")?;
/// assert!(peers.values().eq(["10.0.0.1:7000", "db-2:7000"]));
/// # Ok::<(), quorate::tcp::TcpError>(())
/// ```
///
/// # Errors
///
/// Returns [`TcpError::Peers`] with the first entry that is malformed or repeats an id, or with the
/// whole text if it has no entries.
pub fn parse_peers(text: &str) -> Result<BTreeMap<NodeId, String>, TcpError> {
    let wrong = |part: &str| TcpError::Peers { peers: part.to_owned() };
    // Spaces around `=` are not separators.
    let joined = text.split('=').map(str::trim).collect::<Vec<_>>().join("=");
    let parts = joined.split(|c: char| ",;".contains(c) || c.is_whitespace());
    let mut peers = BTreeMap::new();
    for part in parts.filter(|part| !part.is_empty()) {
        let (id, address) = part.split_once('=').ok_or_else(|| wrong(part))?;
        let id = id.parse().ok().and_then(NodeId::new).ok_or_else(|| wrong(part))?;
        if !is_address(address) || peers.insert(id, address.to_owned()).is_some() {
            return Err(wrong(part));
        }
    }
    if peers.is_empty() { Err(wrong(text)) } else { Ok(peers) }
}

fn checked_address(address: impl ToString) -> Result<String, TcpError> {
    let address = address.to_string();
    if is_address(&address) { Ok(address) } else { Err(TcpError::Address { address }) }
}

impl Transport for TcpTransport {
    fn made_for(&self) -> MadeFor {
        // A driver calls the closure below to take the sockets over from the transport's own
        // thread.
        let served = Arc::clone(&self.network);
        let sockets = Sockets::new(move |driver| LoopService::move_to(&served, driver));
        let network = self.network.lock();
        let local = network.local();
        MadeFor {
            id: Some(local.id),
            cluster: Some(local.cluster),
            inbox: Some(local.inbox.clone()),
            sockets: Some(sockets),
            name_probes: Some(self.name_probes.clone()),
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

    fn warnings(&self) -> Vec<String> {
        self.network.lock().warnings()
    }

    #[cfg(feature = "metrics")]
    fn traffic(&self) -> crate::driver::Traffic {
        let status = self.network.lock().status();
        status.traffic()
    }
}

impl Drop for TcpTransport {
    fn drop(&mut self) {
        // Closing the sockets would take them out of the parent's event loop.
        if self.creator.is_forked() {
            return std::mem::forget(self.thread.take());
        }
        self.network.lock().close();
        if let Some(thread) = self.thread.take() {
            // The thread exits as soon as it sees that the network is closed.
            let _ = thread.join();
        }
    }
}

/// A transport that the successive hosts of a [`Member`](crate::Member) share.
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
        // Unlike `reached`, this includes the peers that the `Member` has parked
        // (`TcpHandle::park`).
        self.0.lock().reachability()
    }

    fn warnings(&self) -> Vec<String> {
        self.0.lock().warnings()
    }

    #[cfg(feature = "metrics")]
    fn traffic(&self) -> crate::driver::Traffic {
        let status = self.0.lock().status();
        status.traffic()
    }
}

/// A handle for changing and inspecting the peers of a [`TcpTransport`]. It is cheap to clone.
#[derive(Clone)]
pub struct TcpHandle {
    network: Arc<Mutex<Network>>,
}

impl fmt::Debug for TcpHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The buffers of the connections can hold passwords.
        f.debug_struct("TcpHandle").finish_non_exhaustive()
    }
}

impl TcpHandle {
    /// Dials `peer` at `address` (`host:port`), and keeps reconnecting to it.
    ///
    /// A host name is resolved again for each attempt, and its addresses are tried 250 ms apart. If
    /// none leads to the peer, the attempt also tries the one at which the peer was last reached.
    ///
    /// If the peer is already known, this changes its address: the old connection is closed, and
    /// the new address is dialed immediately.
    ///
    /// # Errors
    ///
    /// Returns [`TcpError::Address`], [`TcpError::Itself`] or [`TcpError::TooManyPeers`] if the
    /// peer cannot be added, and [`TcpError::Closed`] if the transport was dropped.
    #[doc(alias = "add_peer")]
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

    /// Closes the connection to a peer that is known to run at `address` but is not needed, as
    /// between two learners. Frames for it are dropped until it is dialed or disconnected. The
    /// member's status and its clients keep the address.
    pub(crate) fn park(&self, peer: NodeId, address: String) {
        self.network.lock().park(peer, address);
    }

    /// Sets the address under which the peers know this member, so that a founder without data can
    /// probe that address before a bootstrap, to check that no other process answers there.
    pub(crate) fn set_own_address(&self, address: String) {
        self.network.lock().own_address = Some(address);
    }

    /// Stops dialing `peer`, and drops the frames queued for it. Its frames are still received.
    #[doc(alias = "remove_peer")]
    pub fn disconnect(&self, peer: NodeId) {
        self.network.lock().disconnect(peer);
    }

    /// Returns the address on which the transport listens.
    pub fn local_addr(&self) -> SocketAddr {
        self.network.lock().local_addr()
    }

    /// Returns the connection states and counters of the transport.
    pub fn status(&self) -> TcpStatus {
        self.network.lock().status()
    }

    /// Sets the handler for incoming discovery requests and for the results of outgoing ones.
    pub(crate) fn set_discovery_handler(&self, discovery_handler: DiscoveryHandler) {
        self.network.lock().set_discovery_handler(Arc::new(discovery_handler));
    }

    /// Sends a discovery request to every address of `address`.
    pub(crate) fn probe(&self, address: String, probe_request: Vec<u8>) {
        self.network.lock().probe(address, probe_request.into());
    }

    /// Returns the source of an incoming connection whose hello named another member as its
    /// receiver, if one has arrived since the last call. Such a connection suggests that a cluster
    /// already exists, so it delays a bootstrap.
    pub(crate) fn take_misdirected(&self) -> Option<std::net::IpAddr> {
        self.network.lock().take_misdirected().values().next().copied()
    }

    /// Changes the member's id to one that no peer has seen before, and forgets all peers. A
    /// `Member` keeps its transport across its nodes, each of which may have another id.
    pub(crate) fn set_id(&self, id: NodeId) {
        self.network.lock().set_id(id);
    }

    /// Moves the sockets to another event loop.
    pub(crate) fn move_to(&self, sockets: &LoopHandle) -> io::Result<()> {
        LoopService::move_to(&self.network, sockets)
    }

    /// Returns a transport for one host. Dropping it leaves the connections open for the next host.
    pub(crate) fn shared_transport(&self) -> SharedTransport {
        SharedTransport(Arc::clone(&self.network))
    }
}
