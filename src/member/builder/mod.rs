//! The options of an instance, and its startup.
//!
//! `Builder::start` creates the parts of a [`Member`]: the transport, the `Controller` that
//! decides, the `Instance` that owns the data directory, the driver that runs one node after
//! another, and the thread that gives the `Instance` its turns. Each field of the builder is
//! documented at the method that sets it.

mod anchor;
#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, fmt, path::PathBuf, sync::Arc, thread, time::Duration};

use crossbeam_channel::Sender;
use parking_lot::Mutex;
use slog::Logger;

use super::{
    Member, MemberError, Running,
    anchor::{OnReply, Patience, UnspawnedTask},
    announcement,
    controller::Controller,
    data_dir::DataDir,
    directory::LOCATIONS_MAX,
    founding_request::ask_to_found,
    instance::Instance,
    runtime::{Runtime, Signal},
    session_file,
    settings::{Settings, node_id},
};
use crate::{
    base::{
        collections::CollectOrdered,
        config::{
            Config, ConfigBuilder,
            address::{host_if_port_0, is_address, normalize},
            default_logger,
        },
        id::{ClusterId, NodeId},
        op::{FOUNDERS_MAX, Identities},
    },
    core::node::bootstrap_check::REQUEST_LIFETIME,
    driver::{Driver, Host, HostContext, Inbox, SystemClock, numbered::FoundingRequests},
    service::Service,
    storage::wal::{Fs, MemoryFs, OsFs},
    transport::tcp::{
        ANY_NODE, ClusterSecret, DiscoveryHandler, Streams, TcpError, TcpHandle, TcpOptions,
        TcpTransport,
    },
};

/// # Starting
impl Member {
    /// Returns a builder for an instance of the cluster with this name.
    pub fn builder(cluster: impl Into<String>) -> Builder {
        Builder::new(cluster.into())
    }

    /// Returns a builder for a cluster of one that opens no port. For development and tests.
    ///
    /// The member elects itself at once. It keeps its data in memory, unless you set a
    /// directory with [`data`](Builder::data). No other member or remote client can connect to it,
    /// and setting an address is an error. [`TestCluster`](super::TestCluster) has several members.
    ///
    /// ```
    /// let member = quorate::Member::standalone().start()?;
    /// member.put("/config/price", "12").wait()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias = "dev", alias = "in_memory", alias = "TestingServer")]
    pub fn standalone() -> Builder {
        Builder::standalone()
    }

    /// Asks for a new cluster, as `quorate init` does. [Founders](Builder::founders) with empty
    /// directories wait until one of them gets this request, which expires after ten minutes.
    ///
    /// Make this call once, when an operator asks for it. A program that makes it at every start
    /// founds a [second cluster](crate::manual::operating#split-brain) if its volumes are not
    /// mounted.
    ///
    /// Returns `false`, and has no effect, if the instance has data, has met a cluster, or lists no
    /// founders. Blocks until the member has reported its status, for at most a second.
    #[doc(alias("init", "initialize", "bootstrap"))]
    pub fn found(&self) -> bool {
        let is_taken =
            ask_to_found(&self.client, &self.controller, REQUEST_LIFETIME, self.clock.now().mono);
        self.wake();
        is_taken
    }
}

/// The options of a [`Member`]. Use the same ones on every instance, and for every start, except
/// for those that concern one instance, such as its own address.
///
/// [`Member::builder`] returns one. An instance needs a [`data`](Self::data) directory, an address
/// to [`listen`](Self::listen) on, and the [`founders`](Self::founders), some
/// [`seeds`](Self::seeds) or an [`anchor`](Self::anchor). Then call [`start`](Self::start).
///
/// The other options have defaults. They control [discovery](#discovery-and-membership),
/// [failover](#failover), [security](#security), [logging and tuning](#logging-and-tuning), and
/// [connections](#connections). An instance that listens beyond the loopback interface needs a
/// [`secret`](Self::secret) or certificates.
///
/// # Examples
///
/// ```no_run
/// use std::time::Duration;
///
/// let member = quorate::Member::builder("orders")
///     .data("/var/lib/orders")
///     .listen("0.0.0.0:7001")
///     .secret(quorate::tcp::ClusterSecret::from_file("/etc/orders.secret")?)
///     .founders(["orders-0:7001", "orders-1:7001", "orders-2:7001"])
///     // Other instances take over 5 s after a crash of this one.
///     .session_ttl(Duration::from_secs(5))
///     .start()?;
/// member.ready().wait()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "nothing runs until `start` is called"]
pub struct Builder {
    cluster: String,
    fs: Arc<dyn Fs>,
    /// Whether `fs` is the real file system.
    is_on_disk: bool,
    data: PathBuf,
    /// Set for a standalone member and in a test cluster. It replaces the addresses below, which
    /// must then be unset.
    in_process: Option<InProcess>,
    listen: String,
    advertise: Option<String>,
    founders: BTreeSet<String>,
    seeds: BTreeSet<String>,
    anchor: Option<UnspawnedTask>,
    /// The only subtrees in which the application may store data, or `None` for no such limit.
    rebuildable: Option<Vec<String>>,
    recover_after: Option<Duration>,
    /// The value of `outlast_anchor_outage`.
    anchor_outage: Duration,
    found_at_once: bool,
    never_found: bool,
    identities: Identities,
    session_ttl: Duration,
    fast_takeover: Option<Duration>,
    reclaims_session: bool,
    /// The time that `stop` allows for leaving the cluster, or `None` to remain a member.
    /// `leave_on_stop` sets it.
    patience: Option<Patience>,
    waits_for_successor: bool,
    transport: TcpOptions,
    /// Changes the configuration of the node from its defaults.
    configure: Arc<dyn Fn(ConfigBuilder) -> ConfigBuilder + Send + Sync>,
    logger: Logger,
}

/// The addresses and connections of a member that only this process can reach.
#[derive(Clone, Debug)]
pub(super) struct InProcess {
    pub(super) address: String,
    pub(super) founders: Vec<String>,
    pub(super) streams: Streams,
}

impl Builder {
    pub(super) fn new(cluster: String) -> Self {
        Self {
            cluster,
            fs: Arc::new(OsFs),
            is_on_disk: true,
            data: PathBuf::new(),
            in_process: None,
            listen: String::new(),
            advertise: None,
            founders: BTreeSet::new(),
            seeds: BTreeSet::new(),
            anchor: None,
            rebuildable: None,
            recover_after: None,
            anchor_outage: Duration::ZERO,
            found_at_once: false,
            never_found: false,
            identities: Identities::none(),
            session_ttl: Service::TTL,
            fast_takeover: None,
            reclaims_session: false,
            patience: None,
            waits_for_successor: true,
            transport: TcpOptions::default(),
            configure: Arc::new(|config| config),
            logger: default_logger(),
        }
    }

    pub(super) fn standalone() -> Self {
        let address = super::discovery::STANDALONE_ADDRESS.to_owned();
        let founders = vec![address.clone()];
        let streams = Streams::in_process(&founders).remove(0);
        let network = InProcess { address, founders, streams };
        Self::in_process("standalone", network, MemoryFs::new())
            // With a reclaimed session, a restart during development need not wait for the old
            // locks. Reclaiming needs the kernel's boot id, which not every system has.
            .reclaim_session(crate::sys::platform::system::HAS_BOOT_ID)
    }

    /// Returns the builder of a founder that stores its data on `disk`.
    pub(super) fn in_process(cluster: &str, network: InProcess, disk: MemoryFs) -> Self {
        Self {
            fs: Arc::new(disk),
            is_on_disk: false,
            data: "/memory".into(),
            in_process: Some(network),
            found_at_once: true,
            ..Self::new(cluster.to_owned())
        }
    }
}

/// # Required options, and starting
impl Builder {
    /// Sets the data directory, which is created if necessary. A relative path is resolved once, by
    /// [`start`](Self::start). An instance that has lost its directory rejoins the cluster.
    ///
    /// The member touches only its own files, and moves a store that it stops using to a directory
    /// `set-aside-N`. It keeps only the latest store of a member that has left or was removed, and
    /// the latest of a cluster that was replaced through an anchor, so those need no cleanup. On
    /// Unix, its files have no permissions for users other than the owner and the group. If it
    /// warns that all users can read one, run `chmod -R o-rwx` on the directory.
    pub fn data(mut self, dir: impl Into<PathBuf>) -> Self {
        self.fs = Arc::new(OsFs);
        self.is_on_disk = true;
        self.data = dir.into();
        self
    }

    /// Sets the `host:port` to listen on, such as `0.0.0.0:7001` for all interfaces.
    pub fn listen(mut self, address: impl ToString) -> Self {
        self.listen = address.to_string();
        self
    }

    /// Sets the addresses (`host:port`) of the instances that bootstrap the cluster and become its
    /// voters: one to seven, usually three or five.
    ///
    /// From then on, the cluster has its own list, which
    /// [`Client::set_voters`](crate::Client::set_voters) changes. This option then serves only to
    /// find the cluster, and a list that differs is a [warning](Member::health).
    ///
    /// Each address must lead to one instance. With a name that resolves to several, or the address
    /// of a load balancer, no cluster is bootstrapped. List such a name in [`seeds`](Self::seeds).
    ///
    /// The cluster's first start needs a request, from `quorate init` or [`Member::found`].
    ///
    /// For a sole founder, port 0 stands for the port that this instance listens on.
    ///
    /// A bootstrap needs exactly one empty process at each address. No founder or seed may have
    /// data or list different founders. The founders also listen for 3 s, and do not bootstrap if a
    /// member of any cluster makes contact. Each bootstrap logs `bootstrapping a new cluster`, as a
    /// warning if a configured address, which might have data, did not answer.
    #[doc(alias = "voters", alias = "initial_cluster")]
    pub fn founders<T: ToString>(mut self, places: impl IntoIterator<Item = T>) -> Self {
        self.founders = places.into_iter().map(|address| normalize(&address)).collect_set();
        self
    }

    /// Starts the instance. Returns without waiting for the cluster; see [`Member::waiting`].
    ///
    /// # Errors
    ///
    /// Fails if an option is invalid, or the port or the data directory cannot be used. A damaged
    /// store is an error only if there is no other member to replace it from.
    pub fn start(mut self) -> Result<Member, MemberError> {
        self = self.with_implied_options()?;
        self.check()?;
        self.data = self.fs.absolute(&self.data);

        let cluster = ClusterId::named(&self.cluster);
        // The nonce identifies this process in probes, whether or not it has a member id.
        let nonce = u64::from_le_bytes(random()?[..8].try_into().expect("it has 16 bytes"));
        // The transport needs a member id before the instance has one.
        let temporary_id = node_id(&random()?);
        let inbox = Inbox::new();
        let socket = self.bind(temporary_id, cluster, &inbox)?;
        let transport = socket.handle();
        // The check is skipped for the application's own streams, which may come from any listener.
        if let (Some(announced), None) = (&self.advertise, &self.transport.streams) {
            if let Some(warning) = announcement::warning(announced, transport.local_addr()) {
                slog::warn!(self.logger, "{}", warning);
            }
        }

        let host_context = HostContext::new(inbox);
        let clock = host_context.clock;
        let client = host_context.client().with_identities(self.identities.clone());
        let mut instance = self.instance(nonce, &transport, &host_context)?;
        let controller = Arc::clone(&instance.controller);
        // One pending signal is enough to wake the controller's thread.
        let (signals, received) = crossbeam_channel::bounded(1);
        transport.set_discovery_handler(discovery_handler(&controller, clock, signals.clone()));
        let first_host = instance.start(clock.now().mono)?;

        // While there is no node, a placeholder with this configuration serves the handles.
        let mut joining = (self.configure)(Config::joining(cluster, temporary_id));
        if self.anchor.is_some() {
            // With an anchor, TTLs are at most 30 s, and `stop` leaves the cluster even without
            // `leave_on_stop`.
            joining = joining.anchored_ttls();
            self.patience.get_or_insert(Patience::DEFAULT);
        }
        let joining = joining.build()?;
        // A host would pass the TTL of `fast_takeover` and the logger to the handles, but the
        // handles may be used before there is a host.
        *host_context.shared.fast_takeover.lock() = joining.fast_takeover;
        host_context.shared.set_logger(self.logger.clone());
        let service = match joining.fast_takeover {
            Some(ttl) => Service::with_fast_takeover(client.clone(), ttl),
            None => Service::with_ttl(client.clone(), self.session_ttl),
        };
        let placeholder = instance.placeholder(joining)?;
        let (driver, hosts) = Driver::spawn_without_host(&host_context, &self.cluster, placeholder)
            .map_err(MemberError::Thread)?;
        if let Some(host) = first_host {
            hosts.put(host).map_err(MemberError::Thread)?;
        }
        // From now on, the driver's thread serves the sockets.
        transport.move_to(hosts.sockets()).map_err(MemberError::Thread)?;

        let mut anchor = None;
        let anchor_thread = Arc::default();
        if let Some(task) = self.anchor.take() {
            let on_reply = anchor_handler(&controller, clock, &signals, &anchor_thread);
            anchor = Some(task.spawn(on_reply, Arc::clone(client.signal())));
        }
        let data = self.is_on_disk.then(|| self.data.clone());
        let requests = data.map(FoundingRequests::new);
        let runtime =
            Runtime { instance, hosts, transport: transport.clone(), anchor, clock, requests };
        let wake = signals.clone();
        let thread = thread::Builder::new()
            .name(format!("quorate-{}-controller", self.cluster))
            .spawn(move || runtime.run(&received, wake))
            .map_err(MemberError::Thread)?;

        let member = Member {
            service,
            client,
            clock,
            controller,
            transport,
            signals,
            patience: self.patience,
            probes: Arc::new(super::health::Probes::new(Arc::clone(&host_context.stop_permission))),
            shutdown_token: std::sync::OnceLock::new(),
            anchor_thread,
            running: Arc::new(Mutex::new(Some(Running { thread, driver, socket }))),
        };
        // Reclaiming needs a real disk, because a file lock proves that the previous process is
        // dead.
        if self.reclaims_session && self.is_on_disk {
            session_file::reclaim(&self.data, &member.service, &self.logger);
        }
        // The controller takes its first turn at once.
        member.wake();
        Ok(member)
    }
}

/// # Discovery and membership
impl Builder {
    /// Sets further addresses at which to look for members. A name may resolve to several of them,
    /// and up to 64 are asked.
    ///
    /// Empty founders do not bootstrap if a seed has data, even if they are asked to.
    pub fn seeds<T: ToString>(mut self, addresses: impl IntoIterator<Item = T>) -> Self {
        self.seeds = addresses.into_iter().map(|address| normalize(&address)).collect_set();
        self
    }

    /// Sets the `host:port` at which other instances reach this one.
    ///
    /// This is needed only if the port is remapped, or if the address is neither a founder address,
    /// the listening address, nor the source address of this instance's connections. A founder
    /// also needs it if it cannot connect to its own address, as behind many NAT routers.
    pub fn advertise(mut self, address: impl ToString) -> Self {
        self.advertise = Some(normalize(&address));
        self
    }

    /// Lets empty founders bootstrap without [a request](Member::found), and without first
    /// listening for an existing cluster, which takes 3 s, 5 s for a sole founder, or 15 s with an
    /// [anchor](Self::anchor). Default: false.
    ///
    /// Use this only in tests: founders that have lost their disks then start a second cluster.
    pub fn found_at_once(mut self, at_once: bool) -> Self {
        self.found_at_once = at_once;
        self
    }

    /// With an [anchor](Self::anchor), makes every start with an empty tree wait for
    /// [`Member::rescue_allowing_empty`]. Default: false.
    pub fn never_found(mut self, never: bool) -> Self {
        self.never_found = never;
        self
    }

    /// Makes [`Member::stop`] remove the instance from the cluster, like [`Member::leave`] with
    /// this timeout. By default, a stopped instance remains a member.
    ///
    /// Use it for learners that always start with an empty directory. **Do not use it on
    /// founders**: if they all leave and return empty, they can cause
    /// [split brain](crate::manual::operating#split-brain).
    pub fn leave_on_stop(mut self, patience: Duration) -> Self {
        self.patience = Some(Patience::exactly(patience));
        self
    }
}

/// # Failover
impl Builder {
    /// Sets the TTL of this member's session. Default: 10 s. An anchor and `recover_after` narrow
    /// [its range](crate::manual::anchors#limits).
    ///
    /// If the instance dies, others take over its leaderships and locks after this time. See
    /// [`Service::with_ttl`].
    pub fn session_ttl(mut self, ttl: Duration) -> Self {
        self.session_ttl = ttl;
        self
    }

    /// Makes the jobs of this instance move to another one `ttl` after a crash. `ttl` must be at
    /// least 500 ms. This replaces [`session_ttl`](Self::session_ttl).
    ///
    /// A short stall of the instance, the network or the disks then interrupts a healthy job, and
    /// every member syncs its disk more often. Read [the manual](crate::manual::jobs#fast-takeover)
    /// first. [`ConfigBuilder::fast_takeover`] has the details, and does the same for a `Host`.
    ///
    /// Every session opens with at least the cluster's minimum TTL. That first lease must be
    /// honored, so a short TTL takes effect only after it. A short delay also ends registrations,
    /// so make them on a second service from `Service::with_ttl`, whose writes are not ordered with
    /// this one's.
    ///
    /// # The cost of a short TTL
    ///
    /// The delays in the manual are calculated: a session is renewed after a third of its TTL,
    /// which leaves almost two thirds for a delay or an election. The syncs are the log entries
    /// that `src/sim/tests/jobs/takeover.rs` counts in the simulator, with disks that sync in 5 ms.
    /// In those tests, killing the Raft leader's process interrupts no job on other instances. The
    /// jobs of a frozen or partitioned Raft leader move only after its replacement is elected.
    ///
    /// Renewals share the network with writes, so the cluster keeps its queues shorter while a
    /// session has a short TTL. On simulated links of 100 Mbit/s, another `Service` can bulk-load
    /// values of up to 200 kB without interrupting a job. Slower networks or larger values need a
    /// longer TTL.
    ///
    /// # If the TTL is too short
    ///
    /// If renewals keep arriving after the lease has run out, as with a TTL of 500 ms and a round
    /// trip of 300 ms, the instance falls back to a longer TTL in a new session. It then checks
    /// once a minute<!--=LATENCY_CHECK_INTERVAL--> whether writes are fast again. If so, its next
    /// session gets the configured TTL. The current session is shortened too, unless the fallback's
    /// TTL exceeds the cluster's minimum.
    #[doc(alias = "short_ttl", alias = "failover_time")]
    pub fn fast_takeover(mut self, ttl: Duration) -> Self {
        self.fast_takeover = Some(ttl);
        self
    }

    /// Makes a restarted instance close the session of its crashed predecessor, which releases its
    /// locks, leaderships and registrations without waiting for the TTL. Default: false, except
    /// for a [standalone](Member::standalone) member on Linux.
    ///
    /// This happens as soon as the cluster has a leader, but only if the predecessor is provably
    /// dead: it also used this option, and ran on the same boot of the same Linux kernel with the
    /// same data directory, not a copy. Otherwise its session expires as usual. So do sessions
    /// other than that of [`Member::service`], and so may a session if the restarted instance
    /// crashes before closing it.
    ///
    /// The session's key is kept in the file `SESSION`. To restart a member within one process,
    /// first drop the old one with its services and jobs, which hold a lock on that file.
    ///
    /// **This ends a lease early**, so leave it off in these cases:
    ///
    /// - A job starts child processes or sends unfenced requests, and relies on the TTL to let them
    ///   finish.
    /// - Another system has been given the lease's deadline.
    /// - Running virtual machines are cloned with their memory, and so have the same boot id.
    pub fn reclaim_session(mut self, reclaims: bool) -> Self {
        self.reclaims_session = reclaims;
        self
    }
}

/// # Security
impl Builder {
    /// Sets the shared secret that authenticates and encrypts all connections. A remote client that
    /// has it may take backups and change the membership.
    pub fn secret(mut self, secret: ClusterSecret) -> Self {
        self.transport.secret = Some(secret);
        self
    }

    /// Also accepts `secret` from members and clients, in order to rotate the cluster's
    /// [`secret`](Self::secret) without downtime. Each call adds one.
    pub fn accept_secret(mut self, secret: ClusterSecret) -> Self {
        self.transport.accepted_secrets.push(secret);
        self
    }

    /// Accepts `secret` from remote clients, which cannot use it to act as members. Each call adds
    /// one. The members must have a different [`secret`](Self::secret).
    pub fn client_secret(mut self, secret: ClusterSecret) -> Self {
        self.transport.client_secrets.push(secret);
        self
    }

    /// Lets remote clients with this identity bypass ACLs, take backups and change the membership.
    /// Each call adds one. There is no superuser by default.
    pub fn superuser(mut self, identity: crate::base::op::Identity) -> Self {
        self.transport.superusers.push(identity);
        self
    }

    /// Sets the identities with which this member's own calls and jobs pass ACLs. Default: none.
    ///
    /// ```no_run
    /// # fn example(builder: quorate::member::Builder) -> Result<(), Box<dyn std::error::Error>> {
    /// use quorate::tree::{DigestId, Identities, Identity};
    /// let password = std::fs::read_to_string("orders.password")?;
    /// let orders = Identity::Digest(DigestId::of_password("orders", password.trim_end())?);
    /// let member = builder.identities(Identities::new([orders])?).start()?;
    /// # Ok(()) }
    /// ```
    #[doc(alias("user", "login"))]
    pub fn identities(mut self, identities: Identities) -> Self {
        self.identities = identities;
        self
    }

    /// Enables mutual TLS between the instances.
    #[cfg(feature = "tls-no-provider")]
    pub fn certificates(mut self, certificates: crate::transport::tls::MemberCertificates) -> Self {
        self.transport.certificates = Some(certificates);
        self
    }

    /// Permits unauthenticated peers while a running cluster migrates to a secret or to TLS. See
    /// [`TcpOptions::accept_unproven`]. Default: false.
    pub fn accept_unproven(mut self, accepts: bool) -> Self {
        self.transport.accept_unproven = accepts;
        self
    }
}

/// # Logging and tuning
impl Builder {
    /// Sets the logger. By default, records go to `tracing` or `log`.
    pub fn logger(mut self, logger: Logger) -> Self {
        self.logger = crate::base::config::escaping_logger(logger);
        self
    }

    /// Changes the configuration of the node: its limits and intervals. A second call replaces the
    /// first.
    ///
    /// ```no_run
    /// # let builder = quorate::Member::builder("orders");
    /// let builder = builder.configure(|config| config.session_rate(1_000, 100));
    /// ```
    pub fn configure(
        mut self,
        change: impl Fn(ConfigBuilder) -> ConfigBuilder + Send + Sync + 'static,
    ) -> Self {
        self.configure = Arc::new(change);
        self
    }
}

/// # Connections
impl Builder {
    /// Uses byte streams that the application accepts and dials, instead of a port of its own.
    ///
    /// The [`listen`](Self::listen) address is then not bound. Set it to the address on which the
    /// application listens, from which the instance derives the address that it announces. If the
    /// application's addresses are not IP addresses, set [`advertise`](Self::advertise) instead.
    pub fn streams(mut self, streams: Streams) -> Self {
        self.transport.streams = Some(streams);
        self
    }

    /// Sets the limits and timeouts of the connections. Secrets, certificates, superusers, streams
    /// and `accept_unproven` keep their values, unless `options` sets them.
    pub fn transport(mut self, mut options: TcpOptions) -> Self {
        options.secret = options.secret.or(self.transport.secret);
        if options.accepted_secrets.is_empty() {
            options.accepted_secrets = self.transport.accepted_secrets;
        }
        if options.client_secrets.is_empty() {
            options.client_secrets = self.transport.client_secrets;
        }
        if options.superusers.is_empty() {
            options.superusers = self.transport.superusers;
        }
        #[cfg(feature = "tls-no-provider")]
        {
            options.certificates = options.certificates.or(self.transport.certificates);
        }
        options.streams = options.streams.or(self.transport.streams);
        options.accept_unproven |= self.transport.accept_unproven;
        self.transport = options;
        self
    }
}

impl Builder {
    /// Sets the options that follow from others.
    fn with_implied_options(mut self) -> Result<Self, MemberError> {
        if let Some(InProcess { address, founders, streams }) = self.in_process.clone() {
            self.check_no_address()?;
            self = self.advertise(address).founders(founders).streams(streams);
        }
        // With the application's streams and an advertised address, `listen` is optional.
        if self.transport.streams.is_some() && self.advertise.is_some() && self.listen.is_empty() {
            // This placeholder is never bound.
            self.listen = "0.0.0.0:0".to_owned();
        }
        if let Some(ttl) = self.fast_takeover {
            let configure = Arc::clone(&self.configure);
            self.configure = Arc::new(move |config| configure(config).fast_takeover(ttl));
        }
        if let Some(subtrees) = self.rebuildable_subtrees()? {
            let configure = Arc::clone(&self.configure);
            self.configure =
                Arc::new(move |config| configure(config).rebuildable(Arc::clone(&subtrees)));
        }
        Ok(self)
    }

    /// Creates the transport, which uses `id` until the first node starts. It also answers
    /// discovery probes, which are addressed to `ANY_NODE` because their senders know no id.
    fn bind(
        &self,
        id: NodeId,
        cluster: ClusterId,
        inbox: &Inbox,
    ) -> Result<TcpTransport, TcpError> {
        let mut options = self.transport.clone();
        options.logger = self.logger.clone();
        // The transport needs room for every address that the instance may know. Former members are
        // still dialed for a while, and must not keep new ones out.
        options.peers_max = options.peers_max.max(LOCATIONS_MAX);
        TcpTransport::bind_answering(id, cluster, &*self.listen, inbox.clone(), options, ANY_NODE)
    }

    /// Creates the instance and its controller. The data directory is not read yet.
    fn instance(
        &self,
        nonce: u64,
        transport: &TcpHandle,
        host_context: &HostContext,
    ) -> Result<Instance, MemberError> {
        let listen = transport.local_addr();
        let port = listen.port();
        let settings = Settings {
            cluster: self.cluster.clone(),
            founders: self
                .founders
                .iter()
                .map(|address| replace_port_0(address, port))
                .collect_set(),
            are_founders_temporary: self.in_process.is_some()
                || self.founders.iter().any(|address| host_if_port_0(address).is_some()),
            seeds: self.seeds.clone(),
            found_at_once: self.found_at_once,
            never_found: self.never_found,
            is_in_process: self.in_process.is_some(),
            advertise: self.advertise.as_ref().map(|address| replace_port_0(address, port)),
            listen,
            // A rescue waits for at least this long, so it must cover the TTL of either option.
            session_ttl: self.session_ttl.max(self.fast_takeover.unwrap_or_default()),
            nonce,
            anchor: self.anchor_settings(listen)?,
        };
        let dir = DataDir {
            fs: Arc::clone(&self.fs),
            path: self.data.clone(),
            cluster: ClusterId::named(&self.cluster),
            random: Box::new(|| random().map_err(|error| error.to_string())),
        };

        let customize = Arc::clone(&self.configure);
        let logger = self.logger.clone();
        let name = self.cluster.clone();
        let configure = Box::new(move |config: ConfigBuilder| {
            customize(config.logger(logger.clone()).cluster_name(&name))
        });
        let transport = transport.clone();
        let shared = host_context.clone();
        let make_host = Box::new(move |config: Config, log, restored| {
            // The transport outlives the nodes, and each of them may have another id.
            transport.set_id(config.id());
            Host::with_context(config, log, restored, transport.shared_transport(), &shared)
        });

        let controller = Controller::new(settings);
        Ok(Instance::new(
            controller,
            host_context.client(),
            dir,
            configure,
            make_host,
            self.logger.clone(),
        ))
    }

    /// Fails if an option of the network is set, which a member without a network cannot use.
    fn check_no_address(&self) -> Result<(), MemberError> {
        let options = [
            ("listen", !self.listen.is_empty()),
            ("advertise", self.advertise.is_some()),
            ("founders", !self.founders.is_empty()),
            ("seeds", !self.seeds.is_empty()),
            ("anchor", self.anchor.is_some()),
            ("streams", self.transport.streams.is_some()),
        ];
        for (option, is_set) in options {
            if is_set {
                return Err(MemberError::InProcess { option });
            }
        }
        Ok(())
    }

    /// Fails if an option is invalid, or a required one is missing.
    fn check(&self) -> Result<(), MemberError> {
        let given = self.founders.iter().chain(&self.seeds).chain(&self.advertise);
        if let Some(text) = given.chain([&self.listen]).find(|address| !is_address(address)) {
            return Err(MemberError::Place { text: text.clone() });
        }
        if self.data.as_os_str().is_empty() {
            return Err(MemberError::NoDirectory);
        }
        if self.anchor.is_some() {
            return self.check_anchor();
        }
        if self.recover_after.is_some() {
            return Err(MemberError::RecoveryWithoutAnchor);
        }
        if self.never_found {
            return Err(MemberError::NeverFoundWithoutAnchor);
        }

        let count = self.founders.len();
        if count == 0 && self.seeds.is_empty() {
            return Err(MemberError::NobodyNamed);
        }
        if count > FOUNDERS_MAX {
            return Err(MemberError::TooManyFounders { actual: count, max: FOUNDERS_MAX });
        }
        // The other founders could never connect to one with port 0.
        for address in &self.founders {
            if count > 1 && host_if_port_0(address).is_some() {
                return Err(MemberError::FounderPort { address: address.clone() });
            }
        }
        Ok(())
    }
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder")
            .field("cluster", &self.cluster)
            .field("data", &self.data)
            .field("listen", &self.listen)
            .field("founders", &self.founders)
            .field("seeds", &self.seeds)
            .finish_non_exhaustive()
    }
}

/// Returns `address`, with `port` in place of its own port if that is 0.
fn replace_port_0(address: &str, port: u16) -> String {
    match host_if_port_0(address) {
        Some(host) => format!("{host}:{port}"),
        None => address.to_owned(),
    }
}

/// Passes the discovery probes of other instances, and the results of this instance's probes, to
/// the controller. The handler runs on the thread that serves the sockets.
fn discovery_handler(
    controller: &Arc<Mutex<Controller>>,
    clock: SystemClock,
    signals: Sender<Signal>,
) -> DiscoveryHandler {
    let responder = Arc::clone(controller);
    let prober = Arc::clone(controller);
    DiscoveryHandler {
        receiver: ANY_NODE,
        answer: Box::new(move |source, request| {
            responder.lock().respond(source, request, clock.now().mono)
        }),
        on_response: Box::new(move |address, outcome| {
            prober.lock().probe_finished(address, outcome, clock.now().mono);
            // A full channel already has a signal.
            let _ = signals.try_send(Signal::Wake);
        }),
    }
}

/// Passes the replies of the anchor to the controller, on the application's runtime.
fn anchor_handler(
    controller: &Arc<Mutex<Controller>>,
    clock: SystemClock,
    signals: &Sender<Signal>,
    anchor_thread: &Arc<Mutex<Option<thread::ThreadId>>>,
) -> OnReply {
    let anchor_thread = Arc::clone(anchor_thread);
    let controller = Arc::clone(controller);
    let signals = signals.clone();
    Box::new(move |number, reply| {
        // The member remembers this thread, so that dropping the `Member` on it does not block: the
        // member's stop needs further calls to the anchor, which this thread runs.
        *anchor_thread.lock() = Some(thread::current().id());
        controller.lock().anchor_replied(number, reply, clock.now().mono);
        // A full channel already has a signal.
        let _ = signals.try_send(Signal::Wake);
    })
}

fn random() -> Result<[u8; 16], MemberError> {
    crate::sys::random::bytes().map_err(|why| MemberError::NoRandomness { why })
}
