//! All connections of one member, as a service of an event loop.
//!
//! The thread that sends a frame writes to the socket directly. The event loop reads, and writes
//! only the bytes that a socket did not accept. Frames are thus sent and delivered without a thread
//! switch.
//!
//! A probe here is a discovery request, and not a liveness probe.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use mio::event::Event;
use parking_lot::Mutex;

use super::{
    TcpError,
    connecting::SocketNumber,
    discovery::DiscoveryHandler,
    handshakes::Handshakes,
    inbound::Inbound,
    listener::Listener,
    local_users::LocalUsers,
    options::TcpOptions,
    outbound::Peer,
    probes::Probes,
    remote_connections::RemoteConnections,
    status::{InboundStatus, TcpStatus},
};
use crate::{
    base::{
        collections::{CollectOrdered, SmallMap, SmallMapExt},
        id::{ClusterId, NodeId},
    },
    core::node::{self, Message},
    driver::{Inbox, SystemClock},
    sys::{
        net::{LoopHandle, NextTurn, Registration, Service},
        task::{Clock, guarded_logger},
    },
};

/// The identity and options of this member, and its event loop registration.
#[derive(Debug)]
pub(super) struct LocalContext {
    pub(super) id: NodeId,
    /// A copy of `id` that the logger reads, because the id can change.
    logged_id: Arc<AtomicU64>,
    pub(super) cluster: ClusterId,
    pub(super) options: TcpOptions,
    pub(super) users: LocalUsers,
    pub(super) inbox: Inbox,
    pub(super) clock: Clock,
    /// Used only to check the expiry of the certificate.
    #[cfg_attr(not(feature = "tls-no-provider"), expect(dead_code, reason = "there is no TLS"))]
    wall_clock: SystemClock,
    pub(super) registration: Registration,
    /// The handler for discovery requests.
    pub(super) discovery_handler: Option<Arc<DiscoveryHandler>>,
}

impl LocalContext {
    /// Returns the id to which the discovery requests that this member answers are addressed.
    pub(super) fn discovery_receiver(&self) -> Option<NodeId> {
        self.discovery_handler.as_ref().map(|handler| handler.receiver)
    }
}

/// The connections of one member. The transport, its handles and the event loop share this behind a
/// mutex.
#[derive(Debug)]
pub(super) struct Network {
    local: LocalContext,
    local_addr: SocketAddr,
    /// The peers that this member dials.
    peers: SmallMap<NodeId, Peer>,
    /// The addresses of the parked peers, which are neither dialed nor sent any frames. None of
    /// them is in `peers`.
    parked: BTreeMap<NodeId, String>,
    /// The address under which the peers know this member, if it has been given.
    pub(super) own_address: Option<String>,
    /// The outgoing discovery requests.
    probes: Probes,
    /// `None` after the transport is closed.
    inbound: Option<Inbound>,
    clients: RemoteConnections,
    /// The number of moves to another event loop, by which the service of an earlier loop knows
    /// that it is obsolete.
    moves: u64,
    /// Reloads changed certificate files.
    #[cfg(feature = "tls-no-provider")]
    reloader: Option<crate::transport::tls::CertificateReloader>,
}

impl Network {
    pub(super) fn new(
        (id, cluster): (NodeId, ClusterId),
        mut listener: Listener,
        inbox: Inbox,
        mut options: TcpOptions,
        registration: Registration,
    ) -> io::Result<Self> {
        let local_addr = listener.local_addr()?;
        let logged_id = Arc::new(AtomicU64::new(id.as_u64()));
        let shown = Arc::clone(&logged_id);
        let member = slog::FnValue(move |_: &slog::Record<'_>| shown.load(Ordering::Relaxed));
        options.logger = guarded_logger(options.logger).new(slog::o!("member" => member));
        #[cfg(feature = "tls-no-provider")]
        if let Some(Err(why)) = options.certificates.as_ref().map(|own| own.check_as_member()) {
            slog::warn!(options.logger, "peers will refuse this member: its certificate {}", why);
        }
        let users = LocalUsers::new(&listener, &options)?;
        listener.register(&registration)?;
        let handshakes = Handshakes::new(listener, &options)?;
        let wall_clock = SystemClock::start();
        let clock = wall_clock.handle();
        let local = LocalContext {
            id,
            logged_id,
            cluster,
            options,
            users,
            inbox,
            clock,
            wall_clock,
            registration,
            discovery_handler: None,
        };
        #[cfg(feature = "tls-no-provider")]
        let reloader = local.options.certificates.as_ref().map(|member| {
            crate::transport::tls::CertificateReloader::new(
                member.certificates().clone(),
                local.options.logger.clone(),
            )
            // The member's status then shows when this port's certificate expires.
            .of_port("member", &local.inbox.mailbox)
        });
        Ok(Self {
            #[cfg(feature = "tls-no-provider")]
            reloader,
            local,
            local_addr,
            peers: SmallMap::new(),
            parked: BTreeMap::new(),
            own_address: None,
            probes: Probes::default(),
            inbound: Some(Inbound::new(handshakes)),
            clients: RemoteConnections::default(),
            moves: 0,
        })
    }

    pub(super) fn local(&self) -> &LocalContext {
        &self.local
    }

    pub(super) fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Starts dialing a peer, or changes its address.
    pub(super) fn connect(&mut self, id: NodeId, address: String) -> Result<(), TcpError> {
        let Some(inbound) = &mut self.inbound else { return Err(TcpError::Closed) };
        if id == self.local.id {
            return Err(TcpError::Itself { id });
        }
        // Frames that were queued while the peer's address was unknown must not travel back on an
        // incoming connection, where a copy of the peer could answer in its place. See `send`.
        inbound.drop_returned_frames(id);
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.redirect(address, &self.local, self.local.clock.now());
        } else {
            let max = self.local.options.peers_max;
            let is_free = |number: &usize| self.peers.values().all(|peer| peer.number() != *number);
            // The event loop knows each socket by a number. Those of the peer's sockets derive from
            // the one that is chosen here. 0 belongs to the listener.
            let number = (1..=max).find(is_free).ok_or(TcpError::TooManyPeers { max })?;
            self.peers.insert(id, Peer::new(id, address, number));
            self.parked.remove(&id);
        }
        self.local.registration.service_waker().wake();
        Ok(())
    }

    /// Like `connect`, but keeps a working connection to the peer.
    pub(super) fn relocate(&mut self, id: NodeId, address: String) -> Result<(), TcpError> {
        let Some(peer) = self.peers.get_mut(&id) else {
            return self.connect(id, address);
        };
        peer.relocate(address, &self.local, self.local.clock.now());
        self.local.registration.service_waker().wake();
        Ok(())
    }

    /// Changes the member's id to one that no peer has seen before, and forgets the peers of the
    /// previous id.
    pub(super) fn set_id(&mut self, id: NodeId) {
        self.local.id = id;
        self.local.logged_id.store(id.as_u64(), Ordering::Relaxed);
        self.peers.clear();
        self.parked.clear();
    }

    /// Sets the handler for incoming discovery requests and for the results of outgoing ones.
    pub(super) fn set_discovery_handler(&mut self, discovery_handler: Arc<DiscoveryHandler>) {
        self.local.discovery_handler = Some(discovery_handler);
    }

    /// Sends a discovery request to every IP address to which `address` resolves. The discovery
    /// handler receives the results.
    pub(super) fn probe(&mut self, address: String, request: Bytes) {
        // A closed transport sends no requests.
        if self.inbound.is_some() {
            self.probes.start(address, request, &self.local);
            self.local.registration.service_waker().wake();
        }
    }

    /// Returns the address of this member or of a dialed peer. Parked peers are not searched,
    /// because only a `Member` parks peers, and `name_probes` calls this only for other hosts.
    pub(super) fn address_of(&self, id: NodeId) -> Option<String> {
        if id == self.local.id {
            return self.own_address.clone();
        }
        self.peers.get(&id).map(|peer| peer.status().address.clone())
    }

    /// Takes the sender and the intended receiver of each connection that was meant for another
    /// member, with the address that it came from.
    pub(super) fn take_misdirected(&mut self) -> SmallMap<(NodeId, NodeId), IpAddr> {
        self.inbound.as_mut().map(Inbound::take_misdirected).unwrap_or_default()
    }

    pub(super) fn disconnect(&mut self, peer: NodeId) {
        self.peers.remove(&peer);
        self.parked.remove(&peer);
    }

    pub(super) fn park(&mut self, peer: NodeId, address: String) {
        self.peers.remove(&peer);
        self.parked.insert(peer, address);
        if let Some(inbound) = &mut self.inbound {
            // A parked peer gets no returned frames either. See `send`.
            inbound.drop_returned_frames(peer);
        }
    }

    /// Returns the dialed and the parked peers, for the member's status.
    pub(super) fn reachability(&self) -> BTreeMap<NodeId, node::Peer> {
        let mut peers = self.status().reached();
        for (&id, address) in &self.parked {
            // A peer is parked only while it is known to run.
            let is_reachable = true;
            peers.insert(id, node::Peer::new(address.clone(), is_reachable));
        }
        peers
    }

    pub(super) fn send(&mut self, message: Message) {
        match (self.peers.get_mut(&message.to), &mut self.inbound) {
            (Some(peer), _) => peer.offer(message.bytes, &self.local.options),
            // An incoming connection with a parked peer's id may come from a process that runs on a
            // copy of that peer's store. The frame is dropped, because that process could answer
            // the node's greeting in the peer's place.
            (None, _) if self.parked.contains_key(&message.to) => {}
            // The peer's address is unknown, so the frame can only travel back on the peer's own
            // connection.
            (None, Some(inbound)) => inbound.return_frame(message.to, message.bytes),
            (None, None) => {}
        }
    }

    /// Writes as many queued frames as the sockets accept.
    pub(super) fn flush(&mut self) {
        let mut all_succeeded = true;
        for peer in self.peers.values_mut() {
            all_succeeded &= peer.flush(&self.local);
        }
        if !all_succeeded {
            // The event loop has to schedule the reconnection.
            self.local.registration.service_waker().wake();
        }
    }

    pub(super) fn status(&self) -> TcpStatus {
        TcpStatus {
            peers: self.peers.values().map(|peer| peer.status().clone()).collect(),
            inbound: InboundStatus {
                clients: self.clients.len(),
                ..self.inbound.as_ref().map(Inbound::status).unwrap_or_default()
            },
            #[cfg(feature = "tls-no-provider")]
            certificate_ends: {
                let certificates = self.local.options.certificates.as_ref();
                certificates.and_then(|member| member.certificates().ends_at())
            },
        }
    }

    /// Returns the warnings of a port that has credentials, but does not protect every connection.
    pub(super) fn warnings(&self) -> Vec<String> {
        let options = &self.local.options;
        if !options.has_credentials() {
            return Vec::new();
        }
        let mut warnings = Vec::from_iter(options.accept_unproven.then(|| {
            "`accept_unproven` admits anyone: remove it once all members and remote clients have \
             the secret or certificates"
                .to_owned()
        }));

        let incoming = self.inbound.iter().flat_map(Inbound::unencrypted);
        let mut members = incoming.map(|(id, ip)| (id, ip.to_string())).collect_map();
        for (&id, peer) in &self.peers {
            if peer.is_unencrypted() || members.contains_key(&id) {
                members.insert(id, peer.status().address.clone());
            }
        }
        let clients = &self.clients.unencrypted;
        let mut names = Vec::from_iter(members.values().map(|at| format!("the member at {at}")));
        names.extend(clients.values().next().map(|ip| match clients.len() - 1 {
            0 => format!("a client at {ip}"),
            others => format!("a client at {ip}, and {others} more"),
        }));
        if !names.is_empty() {
            warnings.push(format!(
                "some connections are not encrypted, because the other end has no credentials: {}. \
                 Give those the secret or certificates",
                names.join(", ")
            ));
        }
        warnings
    }

    /// Closes all sockets at once.
    pub(super) fn close(&mut self) {
        self.peers.clear();
        self.probes = Probes::default();
        self.inbound = None;
        self.clients = RemoteConnections::default();
        self.local.registration.service_waker().wake();
    }

    /// Serves the incoming connections, the remote clients, the dialed peers and the discovery
    /// requests, in that order.
    fn turn(&mut self) -> NextTurn {
        let Some(inbound) = &mut self.inbound else {
            return NextTurn::Over;
        };
        let now = self.local.clock.now();
        let turn = inbound.turn(&self.local, &self.clients, now);
        for accepted_client in inbound.take_clients() {
            self.clients.admit(accepted_client, &self.local, now);
        }
        // A peer that has connected to this member is running, so dialing it need not wait for the
        // backoff.
        for contact in inbound.take_contacts() {
            if let Some(peer) = self.peers.get_mut(&contact.peer) {
                peer.contacted(contact.has_moved, &self.local, now);
            }
        }

        // Remote clients learn the other members' addresses from this one.
        let addresses = || {
            let dialed = self.peers.iter().map(|(&id, peer)| (id, peer.status().address.clone()));
            dialed.chain(self.parked.clone()).collect_map()
        };
        // `more` and `turn.more` say that work is left. `clients_next` and `turn.next` are the
        // times at which a turn is due even without an event.
        let (more, clients_next) = self.clients.turn(&self.local, addresses, now);

        let mut next = turn.next.min(clients_next);
        for peer in self.peers.values_mut() {
            next = next.min(peer.turn(&self.local, now));
        }
        next = next.min(self.probes.turn(&self.local, now));
        #[cfg(feature = "tls-no-provider")]
        if let Some(reloader) = &mut self.reloader {
            let service_waker = self.local.registration.service_waker();
            next = next.min(reloader.tick(now, self.local.wall_clock.now(), service_waker));
        }

        if turn.more || more { NextTurn::Again } else { NextTurn::Within(next.saturating_sub(now)) }
    }

    /// Passes a readiness event to the owner of the socket `number`: a remote client's connection,
    /// a dialed peer or discovery request, or else the incoming side.
    fn notice(&mut self, number: usize, event: &Event) {
        if self.clients.notice(number, event) {
            return;
        }
        let mut dialed = self.peers.values_mut().chain(self.probes.requests());
        // A dialed peer may try several addresses at once, each on its own socket. `socket.dial` is
        // the part of the number that identifies the peer.
        let socket = SocketNumber::new(number);
        match dialed.find(|peer| peer.number() == socket.dial) {
            Some(peer) => peer.notice(socket, event),
            None => {
                if let Some(inbound) = &mut self.inbound {
                    inbound.notice(number, event);
                }
            }
        }
    }

    /// Registers all sockets with another event loop.
    fn move_to(&mut self, registration: Registration) -> io::Result<()> {
        for peer in self.peers.values_mut().chain(self.probes.requests()) {
            peer.move_to(&self.local, &registration)?;
        }
        if let Some(inbound) = &mut self.inbound {
            inbound.move_to(&self.local, &registration)?;
        }
        self.clients.move_to(&self.local, &registration)?;
        let before = std::mem::replace(&mut self.local.registration, registration);
        self.moves += 1;
        // The previous loop's service ends in its next turn.
        before.service_waker().wake();
        Ok(())
    }
}

/// The network's service on one event loop. It ends when the network moves to another loop.
#[derive(Debug)]
pub(super) struct LoopService {
    network: Arc<Mutex<Network>>,
    /// The network's number of moves when this service was created.
    moves: u64,
}

impl LoopService {
    pub(super) fn new(network: &Arc<Mutex<Network>>) -> Self {
        Self { network: Arc::clone(network), moves: network.lock().moves }
    }

    /// Moves the network to another event loop, and makes the previous loop release it.
    pub(super) fn move_to(network: &Arc<Mutex<Network>>, to: &LoopHandle) -> io::Result<()> {
        let made = to.register(|registration| {
            network.lock().move_to(registration)?;
            Ok(Box::new(Self::new(network)))
        });
        made.map(drop)
    }
}

impl Service for LoopService {
    fn notice(&mut self, number: usize, event: &Event) {
        let mut network = self.network.lock();
        if network.moves == self.moves {
            network.notice(number, event);
        }
    }

    fn turn(&mut self) -> NextTurn {
        let mut network = self.network.lock();
        // A panic here must stop the host, which would otherwise run on without a network.
        let _guard = network.local.inbox.mailbox.signal().panic_guard();
        if network.moves == self.moves { network.turn() } else { NextTurn::Over }
    }
}
