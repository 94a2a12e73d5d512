//! The listener for ZooKeeper clients, which runs on the driver's event loop
//! (docs/design/zookeeper.md, "One request").
//!
//! It performs socket I/O and runs a [`Connection`](super::Connection) for each socket. It reaches
//! the member through a [`Gateway`]. A listener that is stopping *drains*: it only completes the
//! requests in flight.

mod accept;
mod events;
mod exposure;
mod overflow;
mod serve;
mod sockets;
mod words;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    io,
    net::{IpAddr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

use crossbeam_channel::{Receiver, Sender};
use foldhash::fast::FixedState;
use mio::{Interest, event::Event as Readiness};
use parking_lot::Mutex;

use self::{overflow::ExcessConnections, sockets::Port};
#[cfg(feature = "tls-no-provider")]
use crate::transport::tls::CertificateReloader;
use crate::{
    base::id::NodeId,
    client::{Client, Gateway, GatewayEvent, GatewayRequest},
    driver::SystemClock,
    sys::{
        net::{EventLoop, LogRateLimiter, NextTurn, Registration, Service, ServiceWaker},
        platform::Creator,
    },
    zookeeper::{
        backlog::NotificationBacklog,
        client_socket::ClientSocket,
        error::ListenerError,
        listings::Listings,
        monitor::{Monitor, Scrapes},
        options::{ConnectionOptions, ListenerOptions, ServerAddress},
        reconfig::Reconfigs,
        servers::Numbering,
        status_query::StatusQueries,
        system_znodes::{Servers, SystemZnodes},
        traffic::Traffic,
        watches::Watches,
    },
};

/// A server that accepts ZooKeeper clients on behalf of one member.
///
/// Dropping it is equivalent to [`stop`](Self::stop). Sessions survive until they time out.
///
/// Start one on several members and give the clients all their addresses, so that they can fail
/// over.
///
/// ```no_run
/// # fn example(node: quorate::driver::Driver) -> Result<(), quorate::zookeeper::ListenerError> {
/// use quorate::zookeeper::{Listener, ListenerOptions};
/// let address = "127.0.0.1:2181".parse().expect("valid address");
/// let listener = Listener::spawn(node.client(), address, ListenerOptions::default())?;
/// println!("listening on {}", listener.local_addr());
/// # Ok(())
/// # }
/// ```
///
/// # Security
///
/// - A port beyond loopback must require the certificates of clients, unless you set
///   [`ListenerOptions::allows_anonymous_clients`].
/// - **ZooKeeper clients inherit no ACLs.** A new znode does not get its parent's ACL, but the one
///   that the client sends, which is open to all unless you configure another in the client.
/// - With TLS, ZooKeeper clients also verify the server's host name, so put that name in the
///   certificate.
/// - `ListenerOptions::held_bytes_max` bounds the memory of all ZooKeeper clients. Add that bound
///   to the member's memory.
#[derive(Debug)]
pub struct Listener {
    /// The plaintext addresses. Empty only if there is a TLS port.
    addresses: Vec<SocketAddr>,
    /// The TLS addresses.
    secure: Vec<SocketAddr>,
    /// Tells the [`Server`] to drain.
    stopping: Arc<AtomicBool>,
    /// Makes the event loop run a turn of the `Server`.
    service_waker: ServiceWaker,
    /// The longest time for which the `Server` drains.
    drain_max: Duration,
    /// Never receives a value. It disconnects when the [`Server`] is dropped.
    serves: Receiver<()>,
    /// The listener's own thread, if there is no driver event loop to run on.
    thread: Option<JoinHandle<()>>,
    /// The members' addresses: those to publish (`known`), and those in `/zookeeper/config`
    /// (`found`).
    servers: Arc<Mutex<Servers>>,
    monitor: Monitor,
    creator: Creator,
}

impl Listener {
    /// Starts listening on `address`. Port 0 selects a free port.
    ///
    /// # Errors
    ///
    /// Fails if a port beyond loopback would admit anonymous clients that the options do not allow,
    /// if the address cannot be bound, or if a thread cannot be spawned.
    pub fn spawn(
        client: &Client,
        address: SocketAddr,
        options: ListenerOptions,
    ) -> Result<Self, ListenerError> {
        Self::spawn_on(client, &[address], options)
    }

    /// Starts listening on several addresses, such as all those that `localhost` resolves to.
    ///
    /// Addresses that this machine does not have are skipped. Port 0 selects one free port for all.
    /// If `addresses` is empty and the options have a TLS port, only that port is opened.
    ///
    /// # Errors
    ///
    /// Fails as [`spawn`](Self::spawn) does for any of the addresses, and if this machine has none
    /// of them.
    pub fn spawn_on(
        client: &Client,
        addresses: &[SocketAddr],
        options: ListenerOptions,
    ) -> Result<Self, ListenerError> {
        exposure::check(addresses, &options)?;
        #[cfg(feature = "tls-no-provider")]
        let options =
            ListenerOptions { secure: options.secure.map(super::SecurePort::escaping), ..options };
        let port = |is_secure| move |socket| Port { socket, is_secure };
        let mut ports: Vec<Port> = Vec::new();
        #[cfg(feature = "tls-no-provider")]
        if let Some(secure) = &options.secure {
            // TLS needs no port of its own if the plaintext ports accept it too. Otherwise, an
            // empty list of addresses is an error, which `bind` reports.
            if !(secure.shares_plain_ports && secure.addresses.is_empty()) {
                ports.extend(sockets::bind(&secure.addresses)?.into_iter().map(port(true)));
            }
        }
        // Likewise, the plaintext addresses may be empty only if there is a TLS port.
        if ports.is_empty() || !addresses.is_empty() {
            ports.extend(sockets::bind(addresses)?.into_iter().map(port(false)));
        }
        let bound_addresses = |is_secure| {
            let ports = ports.iter().filter(move |port| port.is_secure == is_secure);
            ports.map(|port| port.socket.local_addr()).collect::<io::Result<Vec<_>>>()
        };
        let addresses = bound_addresses(false)?;
        let secure = bound_addresses(true)?;
        let [plain_port, secure_port] =
            [&addresses, &secure].map(|bound| bound.first().map(SocketAddr::port));
        let stopping = Arc::new(AtomicBool::new(false));
        let drain_max = options.drain_max;
        let (running, serves) = crossbeam_channel::bounded(0);
        let server_stopping = Arc::clone(&stopping);
        // The server can be built only once its event loop has given it a registration. `make` does
        // that before `register` or `spawn` returns, and leaves these handles behind.
        let mut handles = None;
        let make = |registration: Registration| -> io::Result<Box<dyn Service>> {
            for port in &mut ports {
                registration.register(&mut *port.socket, PORT_TOKEN, Interest::READABLE)?;
            }
            let bound = (ports, plain_port, secure_port);
            let server =
                Server::new(registration, bound, client, options, (server_stopping, running));
            let monitor = server.scrapes.monitor(server.registration.service_waker());
            handles = Some((server.system_znodes.servers(), monitor));
            Ok(Box::new(server))
        };
        // Share the member's event loop if it has one, and otherwise start a thread.
        let (service_waker, thread) =
            match client.signal().event_loop().filter(|event_loop| event_loop.is_open()) {
                Some(driver) => (driver.register(make)?, None),
                None => {
                    let name =
                        format!("quorate-zookeeper-{}", plain_port.or(secure_port).unwrap_or(0));
                    EventLoop::spawn(name, make)
                        .map(|(service_waker, thread)| (service_waker, Some(thread)))?
                }
            };
        let (servers, monitor) = handles.expect("the server has been made");
        Ok(Self {
            addresses,
            secure,
            drain_max,
            stopping,
            service_waker,
            serves,
            thread,
            servers,
            monitor,
            creator: Creator::current(),
        })
    }

    /// Returns the listening address, or the first one if there are several. Without a plaintext
    /// port, this is the TLS address.
    pub fn local_addr(&self) -> SocketAddr {
        *self.addresses.first().or(self.secure.first()).expect("a listener has a port")
    }

    /// Returns all plaintext listening addresses.
    pub fn local_addrs(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Returns the TLS listening addresses. See [`ListenerOptions::secure`].
    #[cfg(feature = "tls-no-provider")]
    pub fn secure_addrs(&self) -> &[SocketAddr] {
        &self.secure
    }

    /// Returns the member addresses from the local copy of `/zookeeper/config`.
    ///
    /// They are available shortly after startup, even without a leader. A client's `reconfig` may
    /// add members. Your transport must be able to reach them, or they cannot catch up.
    pub fn servers(&self) -> BTreeMap<NodeId, ServerAddress> {
        self.servers.lock().found.clone()
    }

    /// Replaces [`ListenerOptions::servers`], the addresses to publish in `/zookeeper/config`.
    pub fn set_servers(&self, servers: BTreeMap<NodeId, ServerAddress>) {
        self.servers.lock().known = servers;
    }

    /// Returns a handle for probes and metrics.
    pub(crate) fn monitor(&self) -> Monitor {
        self.monitor.clone()
    }

    /// Stops accepting connections and requests, waits up to [`ListenerOptions::drain_max`] for
    /// requests in flight, and closes all connections.
    pub fn stop(mut self) {
        self.join();
    }

    fn join(&mut self) {
        if self.creator.is_forked() {
            return std::mem::forget(self.thread.take());
        }
        self.stopping.store(true, Ordering::Release);
        self.service_waker.wake();
        // Waits for the sender to be dropped. The timeout prevents a deadlock if this is called on
        // the event loop's own thread.
        let _ = self.serves.recv_timeout(self.drain_max.saturating_add(STOP_GRACE));
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.join();
    }
}

/// The part of the listener that runs on the event loop.
struct Server {
    registration: Registration,
    /// Cleared when draining starts.
    ports: Vec<Port>,
    /// The port numbers, for the response to the four-letter word `conf`.
    plain_port: Option<u16>,
    secure_port: Option<u16>,
    /// Reloads the certificates of the TLS port when their files change.
    #[cfg(feature = "tls-no-provider")]
    certificate_renewal: Option<CertificateReloader>,
    /// Limits the warnings about clients, such as those about failed TLS handshakes.
    log_limiter: LogRateLimiter,
    client: Client,
    gateway: Gateway,
    /// Set by [`Listener::stop`].
    stopping: Arc<AtomicBool>,
    /// Dropping this sender tells [`Listener::stop`] that the server has ended.
    _running: Sender<()>,
    options: ListenerOptions,
    /// The options that all connections share.
    connection_options: Arc<ConnectionOptions>,
    /// Creates the system znodes, and keeps the members in `/zookeeper/config` up to date.
    system_znodes: SystemZnodes,
    /// The mapping from member ids to the server numbers that clients see. This is the one that the
    /// connections were last given.
    numbering: Numbering,
    client_sockets: HashMap<u64, ClientSocket, FixedState>,
    /// The number of open connections from each IP address, without those in `overflow`.
    connections_by_address: HashMap<IpAddr, usize, FixedState>,
    /// The connections that were accepted beyond a limit, only for a four-letter word.
    overflow: ExcessConnections,
    /// The id of the next accepted connection.
    next_connection_id: u64,
    watches: Watches,
    /// The order in which connections may start reads that visit many znodes.
    listings: Listings,
    /// The four-letter words that wait for the member's status.
    status_queries: StatusQueries,
    /// The requests for metrics from other threads. It also has the flag that tells those threads
    /// whether the listener is established.
    scrapes: Scrapes,
    /// The membership changes that clients have requested, and that are in progress.
    reconfigs: Reconfigs,
    /// Connections that are being sent the response to a four-letter word.
    word_connections: BTreeSet<u64>,
    /// Totals for all connections since startup or the last reset.
    traffic: Traffic,
    /// The number of connections that were refused.
    rejected: u64,
    /// The time at which the listener started, on the member's clock.
    started_at: Duration,
    /// The real time. All times named `now` are on the member's clock instead.
    clock: SystemClock,
    /// The responses and changes from the member that have yet to be dispatched.
    gateway_events: VecDeque<GatewayEvent>,
    /// The notifications that did not fit into earlier turns.
    backlog: NotificationBacklog,
    /// The next batch of requests for the member, each with the id of its connection.
    member_requests: Vec<(u64, GatewayRequest)>,
    /// Connections that have input, requests or output to process.
    touched: Vec<u64>,
    /// The scratch space for reading from sockets.
    buffer: Vec<u8>,
    next_tick: Duration,
    /// Whether there may be connections to accept.
    may_accept: bool,
    /// Whether accepting has failed for lack of file descriptors or memory, so that the next tick
    /// retries it.
    retries_accept: bool,
    /// Whether the gateway has ended, as it does when the member stops. A later tick replaces it.
    is_gateway_gone: bool,
    /// The end of the draining, once it has begun. It is on `clock`, because the member's clock can
    /// stand still, as it does before a host's first turn.
    drain_deadline: Option<Duration>,
}

impl Server {
    fn new(
        registration: Registration,
        (ports, plain_port, secure_port): (Vec<Port>, Option<u16>, Option<u16>),
        client: &Client,
        options: ListenerOptions,
        (stopping, running): (Arc<AtomicBool>, Sender<()>),
    ) -> Self {
        let allows_reconfig = options.allows_reconfig;
        let connection_options = Arc::new(options.connection.clone());
        let waker = registration.service_waker().waker();
        // `of_port` makes the reloader report the certificate's expiry in the member's status.
        #[cfg(feature = "tls-no-provider")]
        let certificate_renewal = options.secure.as_ref().map(|secure| {
            CertificateReloader::new(secure.certificates.clone(), secure.logger.clone())
                .of_port("zookeeper", &client.shared().mailbox)
        });
        Self {
            ports,
            plain_port,
            secure_port,
            #[cfg(feature = "tls-no-provider")]
            certificate_renewal,
            log_limiter: LogRateLimiter::default(),
            client: client.clone(),
            gateway: gateway(client, registration.service_waker()),
            registration,
            stopping,
            _running: running,
            system_znodes: SystemZnodes::new(client, &options.servers),
            numbering: Numbering::default(),
            // The backlog may take half of the memory for connections.
            backlog: NotificationBacklog::new(options.held_bytes_max / 2),
            options,
            connection_options,
            client_sockets: HashMap::default(),
            connections_by_address: HashMap::default(),
            overflow: ExcessConnections::default(),
            next_connection_id: FIRST_CONNECTION,
            watches: Watches::default(),
            listings: Listings::default(),
            status_queries: StatusQueries::new(client, waker.clone()),
            scrapes: Scrapes::default(),
            reconfigs: Reconfigs::new(client, waker, allows_reconfig),
            word_connections: BTreeSet::new(),
            traffic: Traffic::default(),
            rejected: 0,
            started_at: client.now(),
            clock: SystemClock::start(),
            gateway_events: VecDeque::new(),
            member_requests: Vec::new(),
            touched: Vec::new(),
            buffer: vec![0; READ_BYTES],
            next_tick: Duration::ZERO,
            may_accept: true,
            retries_accept: false,
            is_gateway_gone: false,
            drain_deadline: None,
        }
    }

    /// Tells the connections how servers are numbered, once the member's status has shown that.
    fn update_numbering(&mut self) {
        if self.numbering == self.system_znodes.numbering() {
            return;
        }
        self.numbering = self.system_znodes.numbering();
        for client_socket in self.client_sockets.values_mut() {
            client_socket.connection.set_numbering(self.numbering);
        }
    }

    /// Releases the requests that have been held back, once the system znodes are complete.
    fn await_system_znodes(&mut self, now: Duration) {
        if self.scrapes.is_established() {
            return;
        }
        // Advance in every turn, and not only at ticks, because clients are waiting.
        if self.system_znodes.is_being_established() {
            self.system_znodes.tick(now);
        }
        if self.system_znodes.is_established() {
            self.scrapes.set_established();
            for (&id, client_socket) in &mut self.client_sockets {
                client_socket.connection.release_requests(&mut self.watches, now);
                client_socket.touch(id, &mut self.touched);
            }
        }
    }

    /// Enforces the timeouts and the memory limit, and retries what has failed.
    fn tick(&mut self, now: Duration) {
        self.next_tick = now.saturating_add(TICK);
        self.system_znodes.tick(now);
        #[cfg(feature = "tls-no-provider")]
        if let Some(renewal) = &mut self.certificate_renewal {
            renewal.tick(now, self.clock.now(), self.registration.service_waker());
        }
        // The member may have started a new node, so open a new gateway.
        if self.is_gateway_gone && self.drain_deadline.is_none() {
            self.is_gateway_gone = false;
            self.gateway = gateway(&self.client, self.registration.service_waker());
        }
        if self.retries_accept {
            self.accept(now);
        }
        let mut held_bytes = self.watches.held_bytes() + self.backlog.held_bytes();
        for (&id, client_socket) in &mut self.client_sockets {
            client_socket.connection.tick(now);
            held_bytes += client_socket.connection.held_bytes();
            let has_lingered_enough = client_socket.lingers_until.is_some_and(|until| now >= until);
            // Skip idle connections, which are usually the vast majority.
            if has_lingered_enough
                || client_socket.connection.wants_service()
                || self.drain_deadline.is_some()
            {
                client_socket.touch(id, &mut self.touched);
            }
        }
        self.shed_load(held_bytes);
    }

    /// Stops accepting connections and requests.
    fn start_draining(&mut self) {
        self.drain_deadline = Some(self.clock.now().mono.saturating_add(self.options.drain_max));
        // Close the ports so that new clients try another server immediately.
        self.ports.clear();
        for client_socket in self.client_sockets.values_mut() {
            client_socket.connection.stop_listening();
        }
    }

    /// Closes the connections that use the most memory until the total is within the limit.
    fn shed_load(&mut self, mut held_bytes: usize) {
        if held_bytes <= self.options.held_bytes_max {
            return;
        }
        let usage = |(id, client_socket): (&u64, &ClientSocket)| {
            (client_socket.connection.held_bytes() + self.watches.held_bytes_of(*id), *id)
        };
        let mut by_usage: Vec<(usize, u64)> = self.client_sockets.iter().map(usage).collect();
        by_usage.sort_unstable();
        while held_bytes > self.options.held_bytes_max {
            let Some((bytes, id)) = by_usage.pop() else { return };
            held_bytes = held_bytes.saturating_sub(bytes);
            self.close(id);
        }
    }
}

impl Service for Server {
    fn notice(&mut self, token: usize, event: &Readiness) {
        let id = token as u64;
        match self.client_sockets.get_mut(&id) {
            Some(client_socket) => {
                client_socket.stream.notice(event);
                // If the client has hung up while it resumes a session, its unread writes must not
                // be applied after those of its next connection.
                client_socket.discard_if_abandoned();
                client_socket.touch(id, &mut self.touched);
            }
            // Any other token is that of a socket that has been closed since.
            None => self.may_accept |= token == PORT_TOKEN,
        }
    }

    fn turn(&mut self) -> NextTurn {
        // A panic here must stop the member's host, which would otherwise run on without this port.
        let _guard = self.client.signal().panic_guard();
        let now = self.client.now();
        if self.may_accept {
            self.accept(now);
        }
        self.take_events(now);
        self.await_system_znodes(now);
        self.update_numbering();
        self.answer_words(now);
        self.answer_reconfigs(now);
        if self.drain_deadline.is_none() && self.stopping.load(Ordering::Acquire) {
            self.start_draining();
        }
        if now >= self.next_tick {
            self.tick(now);
        }
        self.serve(now);
        let is_drained = |until| self.client_sockets.is_empty() || self.clock.now().mono >= until;
        if self.drain_deadline.is_some_and(is_drained) {
            self.close_all();
            return NextTurn::Over;
        }
        let is_idle = self.touched.is_empty()
            && self.gateway_events.is_empty()
            && self.backlog.is_empty()
            && !self.status_queries.has_more();
        if !is_idle {
            return NextTurn::Again;
        }
        let wait_max =
            if self.system_znodes.is_being_established() { SETUP_INTERVAL } else { TICK };
        NextTurn::Within(self.next_tick.saturating_sub(now).min(wait_max))
    }
}

/// Opens a gateway that wakes the listener when it has events.
fn gateway(client: &Client, service_waker: &ServiceWaker) -> Gateway {
    let service_waker = service_waker.clone();
    client.gateway(move || service_waker.wake())
}

/// The time that [`Listener::stop`] waits beyond `drain_max` for the event loop to drop the server.
const STOP_GRACE: Duration = Duration::from_secs(5);
/// The token of all listening sockets in the event loop. The token of a connection is its id.
const PORT_TOKEN: usize = 0;
/// The id of the first connection, which must differ from [`PORT_TOKEN`].
const FIRST_CONNECTION: u64 = 1;
/// The size of one read from a socket.
const READ_BYTES: usize = 64 << 10;
/// The time in each turn for the member's responses, and again for reading sockets. Unlike the
/// member's own budget, which counts work, it is measured with a clock, because TLS and system
/// calls take much of it.
const STAGE_TIME_MAX: Duration = Duration::from_millis(20);
/// The interval between connection ticks.
const TICK: Duration = Duration::from_millis(100);
/// The interval between the steps that create the system znodes. At one step for each `TICK`, the
/// first request to a new cluster would wait for a second.
const SETUP_INTERVAL: Duration = Duration::from_millis(2);
