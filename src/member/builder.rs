//! What an instance needs to be told, and why it does not start.

use std::{
    collections::BTreeSet,
    fmt, io,
    path::PathBuf,
    sync::{Arc, atomic::AtomicBool},
    thread,
    time::Duration,
};

use crossbeam_channel::Sender;
use parking_lot::Mutex;
use slog::Logger;
use thiserror::Error;

use super::{
    Member, Running,
    instance::Instance,
    runtime::{News, Runtime},
    steward::{Setup, Steward},
    store::Store,
};
use crate::{
    config::{Config, ConfigBuilder, ConfigError, default_logger},
    driver::{Driver, Host, HostError, Inbox, Seat, SystemClock, Vacancy},
    id::{ClusterId, NodeId},
    node::Ended,
    service::Service,
    tcp::{ClusterSecret, Reception, TcpError, TcpHandle, TcpOptions, TcpTransport, is_address},
    wal::{OsFs, WalError},
};

/// Collects what an instance needs to be told: the same on every one, in every start.
#[must_use = "nothing runs until `start` is called"]
pub struct Builder {
    cluster: String,
    data: PathBuf,
    listen: String,
    advertise: Option<String>,
    founders: BTreeSet<String>,
    seeds: BTreeSet<String>,
    found_at_once: bool,
    session_ttl: Duration,
    leaves: Option<Duration>,
    transport: TcpOptions,
    /// Changes the configuration of the node from its defaults.
    configure: Arc<dyn Fn(ConfigBuilder) -> ConfigBuilder + Send + Sync>,
    logger: Logger,
}

impl Builder {
    pub(super) fn new(cluster: String) -> Self {
        Self {
            cluster,
            data: PathBuf::new(),
            listen: String::new(),
            advertise: None,
            founders: BTreeSet::new(),
            seeds: BTreeSet::new(),
            found_at_once: false,
            session_ttl: Service::TTL,
            leaves: None,
            transport: TcpOptions::default(),
            configure: Arc::new(|config| config),
            logger: default_logger(),
        }
    }

    /// The directory of this instance; it is made if it is not there. An instance whose directory
    /// is lost joins anew.
    pub fn data(mut self, dir: impl Into<PathBuf>) -> Self {
        self.data = dir.into();
        self
    }

    /// Where the instance listens for the others, as `host:port`: `0.0.0.0:7001` for any address.
    pub fn listen(mut self, address: impl ToString) -> Self {
        self.listen = address.to_string();
        self
    }

    /// Where the others reach this instance, as `host:port`, if that is neither its place among the
    /// founders nor the listening port at the address that they see.
    pub fn advertise(mut self, address: impl ToString) -> Self {
        self.advertise = Some(place(&address));
        self
    }

    /// The places (`host:port`) of the instances that vote and found the cluster together, 1 to 7
    /// of them, best 3 or 5.
    pub fn founders<T: ToString>(mut self, places: impl IntoIterator<Item = T>) -> Self {
        self.founders = places.into_iter().map(|it| place(&it)).collect();
        self
    }

    /// Further addresses where members of the cluster may answer. One name may stand for many.
    pub fn seeds<T: ToString>(mut self, addresses: impl IntoIterator<Item = T>) -> Self {
        self.seeds = addresses.into_iter().map(|it| place(&it)).collect();
        self
    }

    /// Whether the only founder begins without listening for 5 s first, in case its cluster lives
    /// already: for tests. One that has lost its disk founds a second cluster then. Default: false.
    pub fn found_at_once(mut self, at_once: bool) -> Self {
        self.found_at_once = at_once;
        self
    }

    /// How long after an instance has died others take over what it leads, locks and has
    /// registered, from 2 s to 1 h. Default: 10 s. See [`Service::with_ttl`].
    pub fn session_ttl(mut self, ttl: Duration) -> Self {
        self.session_ttl = ttl;
        self
    }

    /// Lets [`Member::stop`] leave the cluster for good, as [`Member::leave`] does with this
    /// patience: for instances that come and go, each with an empty directory. Default: it stays a
    /// member, and comes back.
    pub fn leave_on_stop(mut self, patience: Duration) -> Self {
        self.leaves = Some(patience);
        self
    }

    /// What every instance of the cluster knows, and nobody else: each connection proves it.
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
    pub fn superuser(mut self, identity: crate::Identity) -> Self {
        self.transport.superusers.push(identity);
        self
    }

    /// Certificates with which the instances know each other.
    #[cfg(feature = "tls-no-provider")]
    pub fn certificates(mut self, certificates: crate::tls::MemberCertificates) -> Self {
        self.transport.certificates = Some(certificates);
        self
    }

    /// For the time in which a running cluster changes over to a secret or to certificates: see
    /// [`TcpOptions::accept_unproven`]. Default: false.
    pub fn accept_unproven(mut self, accepts: bool) -> Self {
        self.transport.accept_unproven = accepts;
        self
    }

    /// Other bounds and deadlines of the connections. The secrets, the certificates, the
    /// superusers and `accept_unproven` stay as they were given, unless `options` sets them.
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
        options.accept_unproven |= self.transport.accept_unproven;
        self.transport = options;
        self
    }

    /// Where to log. Default: nowhere, or to `tracing` with the feature of that name.
    pub fn logger(mut self, logger: Logger) -> Self {
        self.logger = logger;
        self
    }

    /// Changes the configuration of the node: its limits and intervals.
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

    /// Starts the instance. It returns at once: the cluster may need others to be there, and
    /// [`Member::waiting`] says whom.
    ///
    /// # Errors
    ///
    /// What is wrong with the options, the port or the directory, and the remedy.
    pub fn start(self) -> Result<Member, MemberError> {
        self.check()?;
        let cluster = ClusterId::named(&self.cluster);
        let nonce = u64::from_le_bytes(random()?[..8].try_into().expect("of 16 bytes"));
        // Until it has an id, nobody knows it by this one.
        let stranger = NodeId::new(nonce >> 2 | 1).expect("62 bits, and not 0");
        let inbox = Inbox::new();
        let mut options = self.transport.clone();
        options.logger = self.logger.clone();
        let socket =
            TcpTransport::bind_with(stranger, cluster, &*self.listen, inbox.clone(), options)?;
        let (transport, seat) = (socket.handle(), Seat::new(inbox));
        let (clock, client) = (seat.clock, seat.client());
        let mut instance = self.instance(nonce, &transport, &seat);
        // First, so that nobody hears from a member that it is empty.
        let first = instance.begin(clock.now().mono)?;
        let joining = (self.configure)(Config::joining(cluster, stranger)).build()?;
        let vacancy = Vacancy::new(joining, Arc::clone(&instance.waiting));
        let vacancy = vacancy.map_err(HostError::from)?;
        let (driver, hosts) =
            Driver::spawn_vacant(&seat, &self.cluster, vacancy).map_err(MemberError::Thread)?;
        if let Some(host) = first {
            hosts.put(host).map_err(MemberError::Thread)?;
        }
        let (news, arrived) = crossbeam_channel::bounded(NEWS_MAX);
        let steward = Arc::clone(&instance.steward);
        transport.receive(reception(&steward, clock, news.clone()));
        transport.move_to(hosts.sockets()).map_err(MemberError::Thread)?;
        let runtime = Runtime { instance, hosts, transport: transport.clone(), clock };
        let thread = thread::Builder::new().name(format!("quorate-{}-steward", self.cluster));
        let wake = news.clone();
        let thread =
            thread.spawn(move || runtime.run(&arrived, wake)).map_err(MemberError::Thread)?;
        let running = Mutex::new(Some(Running { thread, driver, socket }));
        let service = Service::with_ttl(client.clone(), self.session_ttl);
        let (leaves, is_back) = (self.leaves, AtomicBool::new(false));
        Ok(Member { client, service, clock, steward, transport, news, leaves, is_back, running })
    }

    fn instance(&self, nonce: u64, transport: &TcpHandle, seat: &Seat) -> Instance {
        let setup = Setup {
            cluster: self.cluster.clone(),
            founders: self.founders.clone(),
            seeds: self.seeds.clone(),
            found_at_once: self.found_at_once,
            advertise: self.advertise.clone(),
            port: transport.local_addr().port(),
            nonce,
        };
        let steward = Steward::new(setup, seat.clock.now().mono);
        let store = Store {
            fs: Arc::new(OsFs),
            dir: self.data.clone(),
            cluster: ClusterId::named(&self.cluster),
            draw: Box::new(|| random().map_err(|error| error.to_string())),
        };
        let (change, logger) = (Arc::clone(&self.configure), self.logger.clone());
        let configure = move |config: ConfigBuilder| change(config.logger(logger.clone()));
        let (line, host_seat) = (transport.clone(), seat.clone());
        let make_host = move |config: Config, log, restored| {
            line.set_id(config.id());
            Host::on_seat(config, log, restored, line.line(), &host_seat)
        };
        let logger = self.logger.clone();
        Instance::new(steward, seat.client(), store, configure, make_host, logger)
    }

    fn check(&self) -> Result<(), MemberError> {
        let given = self.founders.iter().chain(&self.seeds).chain(&self.advertise);
        if let Some(text) = given.chain([&self.listen]).find(|it| !is_address(it)) {
            return Err(MemberError::Place { text: text.clone() });
        }
        if self.data.as_os_str().is_empty() {
            return Err(MemberError::NoDirectory);
        }
        if self.founders.is_empty() && self.seeds.is_empty() {
            return Err(MemberError::NobodyNamed);
        }
        match self.founders.len() {
            actual if actual > FOUNDERS_MAX => {
                Err(MemberError::TooManyFounders { actual, max: FOUNDERS_MAX })
            }
            _ => Ok(()),
        }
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

/// A place as people type it: names of hosts are the same in capitals.
pub(super) fn place(text: &impl ToString) -> String {
    text.to_string().trim().to_lowercase()
}

/// Questions, and answers to its own, go to the steward on the thread of the sockets.
fn reception(steward: &Arc<Mutex<Steward>>, clock: SystemClock, news: Sender<News>) -> Reception {
    let (asked, told) = (Arc::clone(steward), Arc::clone(steward));
    Reception {
        answer: Box::new(move |from, question| {
            asked.lock().answer(from, question, clock.now().mono)
        }),
        hear: Box::new(move |address, answer| {
            told.lock().hear(address, answer, clock.now().mono);
            // It looks soon, whatever comes.
            let _ = news.try_send(News::Heard);
        }),
    }
}

fn random() -> Result<[u8; 16], MemberError> {
    let mut bytes = [0; 16];
    let filled = getrandom::fill(&mut bytes);
    filled.map_err(|error| MemberError::NoRandomness { why: error.to_string() })?;
    Ok(bytes)
}

/// Why an instance does not start, or has ended.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum MemberError {
    /// Something is no address.
    #[error("`{text}` is no address: write `host:port`, with a port from 0 to 65535")]
    Place {
        /// What was given.
        text: String,
    },
    /// Nobody says where the data goes.
    #[error("the instance needs a directory: name it with `data`")]
    NoDirectory,
    /// Nobody says where the others are.
    #[error(
        "an instance needs to know where the others are: name those that vote with `founders`, the \
         same on every instance"
    )]
    NobodyNamed,
    /// Too many are to vote.
    #[error(
        "{actual} founders are named, and at most {max} may vote: name three or five; all others \
         join by themselves"
    )]
    TooManyFounders {
        /// As many were named.
        actual: usize,
        /// As many are possible.
        max: usize,
    },
    /// The port or an option of the connections cannot be used.
    #[error(transparent)]
    Transport(#[from] TcpError),
    /// The directory cannot be used.
    #[error(transparent)]
    Store(#[from] WalError),
    /// What the directory holds does not fit.
    #[error(transparent)]
    Host(#[from] HostError),
    /// The configuration is not possible.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The system has no thread or no descriptor left.
    #[error("the system gives no thread or no descriptor: {0}")]
    Thread(#[source] io::Error),
    /// The system gives no random bytes.
    #[error("the system gives no random bytes: {why}")]
    NoRandomness {
        /// What it says.
        why: String,
    },
    /// The node has ended, and cannot go on by itself.
    #[error(transparent)]
    Ended(#[from] Ended),
    /// The cluster cannot do without this instance yet.
    #[error(
        "nobody has taken the vote of this instance, so it stays a member, which is down: start \
         it again, or start another one at its place"
    )]
    StillNeeded,
}

/// More voters make every write slower, and hardly safer.
const FOUNDERS_MAX: usize = 7;
/// One is enough to make the thread look.
const NEWS_MAX: usize = 1;
