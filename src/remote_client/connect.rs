//! `Client::connect`, and the thread and socket of a remote client.

use std::{
    fmt, io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::Builder,
    time::Duration,
};

use mio::event::Event;
use parking_lot::Mutex;
use slog::{Logger, debug, info, warn};

use crate::{
    client::{Client, exit},
    driver::HostContext,
    id::ClusterId,
    net::{EventLoop, NextTurn, Registration, Service, Stream},
    remote_client::{LinkOptions, RemoteHost, candidates::Candidates},
    tcp::{
        ClusterSecret, Streams, TcpError, TcpOptions,
        dialing::{Connecting, DialFault, Next, OutboundHandshake},
        discovery::ANY_NODE,
        frames::{FrameBatch, FrameReader},
        hello::Hello,
        is_address,
    },
};

/// A builder for a remote client. See [`Client::connect`].
#[doc(alias("ConnectOptions", "CuratorFrameworkFactory"))]
#[derive(Clone, Debug)]
pub struct Connect {
    addresses: Vec<String>,
    cluster: Option<ClusterId>,
    login: Option<(String, String)>,
    stale_images: bool,
    options: TcpOptions,
}

impl Client {
    /// Returns a builder for a remote client, which uses a cluster without being a member. It has
    /// the same handles and guarantees as a member's client: sessions, locks, watches and
    /// [`Service`](crate::service::Service).
    ///
    /// One member's address (`host:port`) is enough; the client discovers the others. It connects
    /// to one member at a time, and fails over if that member is unreachable, partitioned or
    /// stopped. Sessions, watches and requests in flight move with it. Operations that need the
    /// local tree (views and history) fail with an error that names the alternative.
    ///
    /// The client stays in the cluster that it contacts first, even if another cluster later takes
    /// over an address. Use [`Connect::cluster`] to check the first one too.
    ///
    /// The connection closes when the last handle is dropped. When `main` returns, the process
    /// waits up to 1 s for the cluster to release the sessions and locks that were dropped. That
    /// relies on thread-local destructors of the main thread, which glibc runs and some platforms
    /// do not; waiting for [`Service::close`](crate::service::Service::close) works everywhere.
    ///
    /// ```no_run
    /// # fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use std::time::Duration;
    /// use quorate::client::Client;
    /// let client = Client::connect(["10.0.0.1:7001", "10.0.0.2:7001"]).start()?;
    /// let session = client.open_session(Duration::from_secs(10)).wait()?;
    /// let lock = session.lock(&"/locks/report".parse()?).wait()?;
    /// println!("held, fenced by token {}", lock.token());
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias("connectString", "endpoints", "newClient"))]
    pub fn connect(addresses: impl IntoIterator<Item = impl ToString>) -> Connect {
        let addresses = addresses.into_iter().map(|it| it.to_string()).collect();
        let options = TcpOptions::default();
        Connect { addresses, cluster: None, login: None, stale_images: false, options }
    }
}

impl Connect {
    /// Sets the name of the cluster to connect to. Default: that of the first member that responds.
    ///
    /// The name is checked at first contact, which needs a member of release 0.3 or later. From
    /// then on the client accepts only that cluster, or one that was restored or rescued from it
    /// under any name.
    #[must_use]
    pub fn cluster(mut self, name: &str) -> Self {
        self.cluster = Some(ClusterId::named(name));
        self
    }

    /// Authenticates with one of the cluster's [client secrets](TcpOptions::client_secrets), or
    /// with the secret of its members.
    #[must_use]
    pub fn secret(mut self, secret: ClusterSecret) -> Self {
        self.options.secret = Some(secret);
        self
    }

    /// Authenticates as a user of ZooKeeper's `digest` ACL scheme. The user name and password are
    /// sent to the members as they are, so use TLS as well.
    #[doc(alias("digest", "login"))]
    #[must_use]
    pub fn user(mut self, user: impl Into<String>, password: impl Into<String>) -> Self {
        self.login = Some((user.into(), password.into()));
        self
    }

    /// Enables TLS with this client's certificate and the name of the cluster whose members it
    /// trusts. The certificate's subject is the client's identity in ACLs.
    #[cfg(feature = "tls-no-provider")]
    #[must_use]
    pub fn tls(mut self, certificates: crate::tls::MemberCertificates) -> Self {
        self.options.certificates = Some(certificates);
        self
    }

    /// Connects through byte streams that the application dials, instead of TCP sockets.
    #[must_use]
    pub fn streams(mut self, streams: Streams) -> Self {
        self.options.streams = Some(streams);
        self
    }

    /// Lets [`Client::image`] use a member that has no leader, to back up a cluster that has lost
    /// its quorum. Such an image may lack committed writes. By default, the request fails over to a
    /// member that has a leader.
    #[must_use]
    pub fn allow_stale_images(mut self) -> Self {
        self.stale_images = true;
        self
    }

    /// Sets the logger. By default, logs are discarded, or go to `tracing` if that feature is
    /// enabled.
    #[must_use]
    pub fn logger(mut self, logger: Logger) -> Self {
        self.options.logger = logger;
        self
    }

    /// Starts the client without waiting for a connection. Requests wait for one.
    ///
    /// # Errors
    ///
    /// Returns [`TcpError::Address`] if an address is invalid or none was given, and
    /// [`TcpError::Thread`] if a thread or file descriptor cannot be allocated.
    pub fn start(self) -> Result<Client, TcpError> {
        let wrong = |address: &str| TcpError::Address { address: address.to_owned() };
        if let Some(address) = self.addresses.iter().find(|it| !is_address(it)) {
            return Err(wrong(address));
        }
        if self.addresses.is_empty() {
            return Err(wrong(""));
        }
        let failed = |source| TcpError::Thread { source };
        let host_context = HostContext::remote();
        let options =
            LinkOptions { max_drift_ppm: MAX_DRIFT_PPM, request_timeout: REQUEST_TIMEOUT };
        let mut host = RemoteHost::new(options, &host_context, crate::random::bytes);
        if let Some(cluster) = self.cluster {
            host.expect_cluster(cluster);
        }
        if let Some((user, password)) = self.login {
            host.log_in(user, password);
        }
        if self.stale_images {
            host.allow_stale_images();
        }
        let client = host_context.client();
        exit::register(&host_context.shared);
        let sockets = EventLoop::new().map_err(failed)?;
        client.mailbox().set_event_loop(sockets.handle());
        let mut made = None;
        let make = |registration| -> io::Result<Box<dyn Service>> {
            let connector =
                made.insert(Arc::new(Shared::new(self.addresses, self.options, registration)));
            Ok(Box::new(LoopService(Arc::clone(connector))))
        };
        sockets.handle().register(make).map_err(failed)?;
        let connector = made.ok_or_else(|| failed(io::ErrorKind::Other.into()))?;
        let thread = Builder::new().name("quorate-client".into());
        let thread = thread.spawn(move || run(host, &host_context, sockets, &connector));
        thread.map(|_| client).map_err(failed)
    }
}

/// Runs the client's thread, which serves the handles and the socket.
fn run(mut host: RemoteHost, host_context: &HostContext, mut sockets: EventLoop, shared: &Shared) {
    let (clock, mailbox) = (host_context.clock, Arc::clone(&host_context.shared.mailbox));
    while host.is_wanted() {
        mailbox.poll_stopped();
        let now = clock.now().mono;
        host.begin_turn(now);
        let mut connector = shared.connector.lock();
        let next = connector.turn(&mut host, now);
        #[cfg(feature = "tls-no-provider")]
        let next = next.min(connector.renew(clock.now()));
        let turn = host.turn(now);
        connector.send(&mut host, now);
        let next = next.min(connector.reconnect_at(&mut host));
        drop(connector);
        let next = next.min(turn.next);
        let more = turn.more || host.leaves().is_some();
        let left = if more { Duration::ZERO } else { next.saturating_sub(clock.now().mono) };
        let noticed = || shared.noticed.swap(false, Ordering::AcqRel);
        sockets.serve_until(left, || noticed() || mailbox.has_work(false));
    }
    host.end("all handles were dropped");
}

/// The connection, and its state as reported by the event loop.
struct Shared {
    connector: Mutex<Connector>,
    noticed: AtomicBool,
}

impl Shared {
    fn new(addresses: Vec<String>, options: TcpOptions, registration: Registration) -> Self {
        Self {
            connector: Mutex::new(Connector::new(addresses, options, registration)),
            noticed: false.into(),
        }
    }
}

struct LoopService(Arc<Shared>);

impl Service for LoopService {
    fn notice(&mut self, _: usize, event: &Event) {
        if let Some(stream) = self.0.connector.lock().state.stream() {
            stream.notice(event);
        }
        self.0.noticed.store(true, Ordering::Release);
    }

    fn turn(&mut self) -> NextTurn {
        self.0.noticed.store(true, Ordering::Release);
        NextTurn::Within(Duration::MAX)
    }
}

/// The connection to the current member, and the failover to the next.
struct Connector {
    options: TcpOptions,
    registration: Registration,
    candidates: Candidates,
    state: State,
    /// The addresses that were tried since a member last served the client, each with its error.
    faults: Vec<(String, String)>,
    rounds: u32,
    /// Reloads changed certificate files.
    #[cfg(feature = "tls-no-provider")]
    renewal: Option<crate::tls::Renewal>,
}

enum State {
    /// Waiting, since a connection ended, for this share of the link's longest reconnect delay.
    Disconnected {
        since: Duration,
        share: f64,
    },
    Pausing(Duration),
    Connecting(Connecting),
    OutboundHandshake(Box<OutboundHandshake>),
    Connected(Box<Connected>),
}

struct Connected {
    stream: Stream,
    reader: FrameReader,
    batch: FrameBatch,
}

impl Connector {
    fn new(given: Vec<String>, options: TcpOptions, registration: Registration) -> Self {
        #[cfg(feature = "tls-no-provider")]
        let renewal = options
            .certificates
            .as_ref()
            .map(|it| crate::tls::Renewal::new(it.certificates().clone(), options.logger.clone()));
        Self {
            #[cfg(feature = "tls-no-provider")]
            renewal,
            options,
            registration,
            candidates: Candidates::new(given),
            state: State::Pausing(Duration::ZERO),
            faults: Vec::new(),
            rounds: 0,
        }
    }

    /// Advances the connection and passes received frames to the host. Returns the time of the next
    /// turn if no event occurs.
    fn turn(&mut self, host: &mut RemoteHost, now: Duration) -> Duration {
        if let Some(why) = host.leaves() {
            self.fail(&why.to_owned(), host, now);
        }
        loop {
            match self.step(host, now) {
                Ok(Next::Step) => {}
                Ok(Next::At(moment)) => return moment,
                Err(fault) => self.fail(&fault, host, now),
            }
        }
    }

    #[cfg(feature = "tls-no-provider")]
    fn renew(&mut self, now: crate::time::Now) -> Duration {
        let service_waker = self.registration.service_waker();
        self.renewal.as_mut().map_or(Duration::MAX, |it| it.tick(now.mono, now, service_waker))
    }

    fn step(&mut self, host: &mut RemoteHost, now: Duration) -> Result<Next, DialFault> {
        match &mut self.state {
            State::Disconnected { .. } => match self.reconnect_at(host) {
                at if now < at => return Ok(Next::At(at)),
                _ => self.state = State::Pausing(now),
            },
            State::Pausing(until) if now < *until => return Ok(Next::At(*until)),
            State::Pausing(_) => {
                self.candidates.advance(host.addresses(), now, random_part);
                let address = self.candidates.current();
                let has_failed = self.faults.iter().any(|it| it.0 == address);
                let is_brief = !has_failed && !self.candidates.is_round_over();
                self.options.connect_timeout =
                    if is_brief { FIRST_CONNECT_TIMEOUT } else { CONNECT_TIMEOUT };
                // The kernel of a paused process still accepts connections.
                self.options.handshake_timeout = self.options.connect_timeout;
                let connecting =
                    Connecting::to(address, SOCKET, &self.options, &self.registration)?;
                self.state = State::Connecting(connecting);
            }
            State::Connecting(connecting) => {
                if let Some(next) =
                    connecting.step(SOCKET, &self.options, &self.registration, now)?
                {
                    return Ok(next);
                }
                if let Some(stream) = connecting.stream.take() {
                    let proves = self.options.secret.is_some();
                    let (cluster, hears) = (ClusterId::from_bytes([0; 16]), false);
                    let (from, to, serves) = (ANY_NODE, ANY_NODE, false);
                    let hello = Hello { cluster, from, to, hears, proves, serves };
                    let handshake =
                        OutboundHandshake::new(stream, &hello, &self.options, false, now)?;
                    self.state = State::OutboundHandshake(Box::new(handshake));
                }
            }
            State::OutboundHandshake(handshake) => {
                match handshake.welcome(&self.options, &mut None)? {
                    None if now < handshake.until => return Ok(Next::At(handshake.until)),
                    None => return Err(io::Error::from(io::ErrorKind::TimedOut).into()),
                    Some(_) => self.welcomed(host),
                }
            }
            State::Connected(connected) => {
                connected.read(host)?;
                let has_choice = self.candidates.has_choice(host.addresses());
                host.link().set_has_choice(has_choice);
                if host.link().is_up() {
                    self.faults.clear();
                }
                return Ok(Next::At(Duration::MAX));
            }
        }
        Ok(Next::Step)
    }

    /// Returns the time of the first attempt after a connection has ended. A new request can bring
    /// it forward.
    fn reconnect_at(&self, host: &mut RemoteHost) -> Duration {
        let State::Disconnected { since, share } = self.state else { return Duration::MAX };
        since.saturating_add(host.link().reconnect_delay_max().mul_f64(share))
    }

    fn welcomed(&mut self, host: &mut RemoteHost) {
        let state = std::mem::replace(&mut self.state, State::Pausing(Duration::ZERO));
        if let State::OutboundHandshake(handshake) = state {
            info!(self.options.logger, "connected to a member";
                "address" => self.candidates.current());
            self.rounds = 0;
            let reader = FrameReader::new(self.options.frame_bytes_max);
            let (stream, batch) = (handshake.stream, FrameBatch::default());
            self.state = State::Connected(Box::new(Connected { stream, reader, batch }));
            host.connected();
        }
    }

    /// Sends the queued requests.
    fn send(&mut self, host: &mut RemoteHost, now: Duration) {
        if let State::Connected(connected) = &mut self.state {
            if let Err(error) = connected.write(host) {
                self.fail(&error, host, now);
                // Continue in the next turn.
                self.registration.service_waker().wake();
            }
        }
    }

    /// Abandons the current member and moves on to the next.
    fn fail(&mut self, why: &dyn fmt::Display, host: &mut RemoteHost, now: Duration) {
        let was_connected = matches!(self.state, State::Connected(_));
        let current = self.candidates.current();
        debug!(self.options.logger, "no connection to a member"; "address" => current,
            "why" => %why);
        self.faults.retain(|(address, _)| address != current);
        self.faults.push((current.to_owned(), why.to_string()));
        // A member that has closed the connection is cheap to try again.
        let is_closed = was_connected && host.leaves().is_none();
        if !is_closed && !host.link().was_turned_away() {
            self.candidates.fail(now);
        }
        let transcript = |(address, why): &(String, String)| format!("{address}: {why}");
        let tried = self.faults.iter().map(transcript).collect::<Vec<_>>().join("; ");
        if was_connected {
            self.candidates.end_round();
            self.state = State::Disconnected { since: now, share: random_part() };
            return host.disconnected(Some(tried));
        }
        let pause = if self.candidates.is_round_over() {
            self.rounds = self.rounds.saturating_add(1);
            if self.rounds.is_power_of_two() {
                warn!(self.options.logger, "no member is reachable; start one or check addresses";
                    "tried" => &tried);
            }
            let doubled = self.options.backoff_min.saturating_mul(1 << self.rounds.min(16));
            doubled.min(self.options.backoff_max)
        } else {
            Duration::ZERO
        };
        self.state = State::Pausing(now.saturating_add(pause.mul_f64(random_part())));
        host.disconnected(Some(tried));
    }
}

impl State {
    fn stream(&mut self) -> Option<&mut Stream> {
        match self {
            Self::Disconnected { .. } | Self::Pausing(_) => None,
            Self::Connecting(connecting) => connecting.stream.as_mut(),
            Self::OutboundHandshake(handshake) => Some(&mut handshake.stream),
            Self::Connected(connected) => Some(&mut connected.stream),
        }
    }
}

impl Connected {
    fn read(&mut self, host: &mut RemoteHost) -> io::Result<()> {
        while self.stream.is_readable() {
            match self.reader.fill(&mut self.stream) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(_) => host.link().heard(),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
            let wrong = |error: &dyn fmt::Display| {
                io::Error::new(io::ErrorKind::InvalidData, error.to_string())
            };
            while let Some(frame) = self.reader.next().map_err(|error| wrong(&error))? {
                host.receive(frame).map_err(|error| wrong(&error))?;
            }
        }
        Ok(())
    }

    fn write(&mut self, host: &mut RemoteHost) -> io::Result<()> {
        loop {
            while !self.batch.is_full() && !self.batch.is_begun() {
                let Some(frame) = host.send(FRAME_BYTES) else { break };
                self.batch.push(frame);
            }
            if self.batch.is_empty() || !self.batch.write_to(&mut self.stream)? {
                return Ok(());
            }
            self.batch.clear();
        }
    }
}

/// Returns a random number from 0 to 1.
fn random_part() -> f64 {
    let drawn = crate::random::bytes().map_or(1 << 31, u32::from_le_bytes);
    f64::from(drawn) / f64::from(u32::MAX)
}

/// The only socket of the loop.
const SOCKET: usize = 1;
/// The size up to which queued requests are batched into one frame.
const FRAME_BYTES: usize = 64 << 10;
/// The same as the members' default.
const MAX_DRIFT_PPM: u32 = 10_000;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of the connection and of its handshake at the first attempt of an address, while
/// others are left to try.
const FIRST_CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
