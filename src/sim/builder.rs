//! Configuration of a simulated cluster.

use std::{
    fmt,
    num::NonZeroU64,
    time::{Duration, SystemTime},
};

use crate::{
    base::{
        config::{Config, ConfigBuilder, ConfigError},
        id::{ClusterId, NodeId},
    },
    sim::{
        Application, Cluster, Faults, Plan, Program, Rng, application::Idle, clients::ClientKind,
        clock::WALL_MS, links::Links,
    },
};

/// A builder for a [`Cluster`].
#[must_use = "a builder does nothing until `build` is called"]
pub struct Builder {
    /// The seed, and the subset of its faults to inject.
    pub(super) plan: Plan,
    pub(super) nodes: u64,
    pub(super) faults: Faults,
    /// The initial period without faults, or `None` for the default of `grace_period`.
    pub(super) grace: Option<Duration>,
    pub(super) disk_thread: bool,
    pub(super) kind: MachineKind,
    pub(super) clients: ClientKind,
    /// Whether the connections of remote clients break at random even without `faults`.
    pub(super) breaks_connections: bool,
    /// Whether the work of a turn takes virtual time, according to the counts of `cost`.
    pub(super) has_costs: bool,
    /// The round trips and the bandwidth of the network.
    pub(super) links: Links,
    pub(super) commit_latency: Duration,
    /// The wall-clock time at the start, in milliseconds since the Unix epoch.
    pub(super) start_ms: i64,
    pub(super) has_hashed_ids: bool,
    pub(super) learner_interval: Option<Duration>,
    /// The test's changes to the configuration of each member.
    pub(super) configure: Box<dyn Fn(ConfigBuilder) -> ConfigBuilder>,
    pub(super) application: Box<dyn FnMut(NodeId) -> Box<dyn Application>>,
    pub(super) invariants: Vec<Invariant>,
}

/// The way in which the machines run quorate.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum MachineKind {
    /// A [`Host`](crate::Host) with a transport, as under a `Driver`.
    Host,
    /// A [self-healing](crate::driver::HostBuilder::self_healing) host on the application's loop.
    HealingHost,
    /// A [`Member`](crate::Member).
    #[cfg(quorate_dev)]
    Member,
}

impl MachineKind {
    /// All kinds.
    pub const ALL: &'static [Self] = &[
        Self::Host,
        Self::HealingHost,
        #[cfg(quorate_dev)]
        Self::Member,
    ];
}

/// A check that runs after each step. Its error has the name of the failed check and the reason.
pub(super) struct Invariant {
    #[expect(clippy::type_complexity, reason = "wraps the user's closure and its name")]
    pub(super) holds: Box<dyn FnMut(&Cluster) -> Result<(), (String, String)>>,
}

impl Builder {
    pub(super) fn new() -> Self {
        Self {
            plan: Plan::new(0),
            nodes: 3,
            faults: Faults::none(),
            grace: None,
            disk_thread: true,
            kind: MachineKind::Host,
            clients: ClientKind::Local,
            breaks_connections: false,
            has_costs: false,
            links: Links::new(),
            commit_latency: Duration::ZERO,
            start_ms: WALL_MS,
            has_hashed_ids: false,
            learner_interval: None,
            configure: Box::new(|config| config),
            application: Box::new(|_| Box::new(Idle)),
            invariants: Vec::new(),
        }
    }

    /// Sets the seed from which all randomness is derived. Default: 0.
    pub fn seed(mut self, seed: u64) -> Self {
        self.plan = Plan::new(seed);
        self
    }

    /// Sets the seed and the subset of its faults to inject, as provided by [`search()`].
    ///
    /// [`search()`]: crate::sim::search()
    pub fn plan(mut self, plan: &Plan) -> Self {
        self.plan = plan.clone();
        self
    }

    /// Sets the wall-clock time at which the simulation starts, in whole milliseconds from 1970 to
    /// the year 9999. Default: 2023-11-14T22:13:20Z.
    ///
    /// To [test a nightly job](crate::manual::schedules), start a minute before it is due.
    pub fn start_time(mut self, time: SystemTime) -> Self {
        let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let start_ms = i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX);
        self.start_ms = start_ms.min(START_MAX_MS);
        self
    }

    /// Sets the number of founders, clamped to between 1 and 9. Default: 3.
    pub fn nodes(mut self, nodes: u64) -> Self {
        self.nodes = nodes.clamp(1, 9);
        self
    }

    /// Sets the faults to inject. Default: none.
    pub fn faults(mut self, faults: Faults) -> Self {
        self.faults = faults;
        self
    }

    /// Sets the initial period without faults. Default: 3 s, plus ten times the sum of the commit
    /// latency and the longest round trip between the founders.
    ///
    /// A cluster cannot bootstrap if its founders lose their disks during the bootstrap.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = Some(grace);
        self
    }

    /// Sets whether a simulated disk thread writes each member's log, as under a
    /// [`Driver`](crate::driver::Driver). Otherwise the host writes within its turns. Default:
    /// true.
    pub fn disk_thread(mut self, has_one: bool) -> Self {
        self.disk_thread = has_one;
        self
    }

    /// Sets whether the applications are remote clients ([`Client::connect`]) that connect to any
    /// member. Otherwise each uses the member on its own machine. Default: false.
    ///
    /// If the cluster has any [faults](Self::faults), their connections also break at random.
    ///
    /// [`Client::connect`]: crate::client::Client::connect
    pub fn outside(mut self, are_outside: bool) -> Self {
        self.clients = if are_outside { ClientKind::Remote } else { ClientKind::Local };
        self
    }

    /// Breaks the connections of remote clients at random even without faults.
    pub(crate) fn break_connections(mut self) -> Self {
        self.breaks_connections = true;
        self
    }

    /// Sets the way in which the machines run quorate. Only plain hosts have hashed ids.
    pub(super) fn machines(mut self, kind: MachineKind) -> Self {
        self.kind = kind;
        self
    }

    /// Sets the kind of client that the applications use.
    pub(super) fn clients(mut self, kind: ClientKind) -> Self {
        self.clients = kind;
        self
    }

    /// Sets whether the work of a turn takes time.
    pub(super) fn costs(mut self, has_costs: bool) -> Self {
        self.has_costs = has_costs;
        self
    }

    /// Sets the steady round trip of each link, up to an hour. Default: zero.
    ///
    /// `between` gets the positions of two machines in [`Cluster::nodes`], with the lower one
    /// first. Machines that join later follow the founders. Each direction takes half of the round
    /// trip, plus the 0.4 ms that the simulated network adds to every frame on average.
    ///
    /// ```
    /// use std::time::Duration;
    /// use quorate::sim::Cluster;
    /// const REGIONS_MS: [[u64; 3]; 3] = [[1, 70, 250], [70, 1, 160], [250, 160, 1]];
    /// let mut cluster = Cluster::builder()
    ///     .round_trips(|one, other| Duration::from_millis(REGIONS_MS[one % 3][other % 3]))
    ///     .build()?;
    /// cluster.run_until(Duration::from_secs(30), |cluster| cluster.leader())?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[doc(alias = "latency")]
    pub fn round_trips(mut self, between: impl Fn(usize, usize) -> Duration + 'static) -> Self {
        self.links.round_trip = Box::new(between);
        self
    }

    /// Sets the bandwidth of each link between members, and of each connection of a remote client,
    /// in each direction. Frames queue behind each other. Default: 0, which is unlimited.
    pub fn bandwidth(mut self, bits_per_second: u64) -> Self {
        self.links.bandwidth = NonZeroU64::new(bits_per_second);
        self
    }

    /// Sets the time that every disk takes to sync a file, up to an hour. Default: 0.05 ms, which
    /// is also the minimum.
    pub fn commit_latency(mut self, latency: Duration) -> Self {
        self.commit_latency = latency.min(HOUR);
        self
    }

    /// Sets whether the ids of the members are 62-bit hashes, like those of a `Member`. Otherwise
    /// they are 1, 2, 3 and so on. Default: false.
    pub fn hashed_ids(mut self, are_hashed: bool) -> Self {
        self.has_hashed_ids = are_hashed;
        self
    }

    /// Adds a learner at an average interval of `mean` (up to an hour), from the end of the
    /// [grace period](Self::grace) until [`Cluster::heal`]. Default: no learners.
    ///
    /// Each runs the application for one to three times `mean`. Then it is removed, and its machine
    /// stops responding, in either order. At most three run at a time.
    pub fn learners(mut self, mean: Duration) -> Self {
        self.learner_interval = Some(mean.min(HOUR));
        self
    }

    /// Customizes the configuration of all members, including those that join later.
    pub fn config(mut self, configure: impl Fn(ConfigBuilder) -> ConfigBuilder + 'static) -> Self {
        self.configure = Box::new(configure);
        self
    }

    /// Sets the function that creates a member's application each time its process starts. Default:
    /// no application.
    pub fn application(self, start: impl FnMut(NodeId) -> Program + 'static) -> Self {
        self.polled_application(start)
    }

    /// Like [`application`](Self::application), for one that is a state machine.
    pub(crate) fn polled_application<T: Application + 'static>(
        mut self,
        mut start: impl FnMut(NodeId) -> T + 'static,
    ) -> Self {
        self.application = Box::new(move |node| Box::new(start(node)));
        self
    }

    /// Adds an invariant that is checked after each step. An error ends the run with a
    /// [`Violation`].
    ///
    /// [`Violation`]: crate::sim::Violation
    pub fn invariant(
        mut self,
        name: &str,
        mut holds: impl FnMut(&Cluster) -> Result<(), String> + 'static,
    ) -> Self {
        let name = name.to_owned();
        let holds =
            Box::new(move |cluster: &Cluster| holds(cluster).map_err(|why| (name.clone(), why)));
        self.invariants.push(Invariant { holds });
        self
    }

    /// Adds several invariants in one closure, whose error names the one that failed.
    pub(super) fn invariants(
        mut self,
        mut hold: impl FnMut(&Cluster) -> Result<(), (&'static str, String)> + 'static,
    ) -> Self {
        let named = |(name, why): (&str, String)| (name.to_owned(), why);
        let holds = Box::new(move |cluster: &Cluster| hold(cluster).map_err(named));
        self.invariants.push(Invariant { holds });
        self
    }

    /// Builds the cluster. Its members start in the first step.
    ///
    /// # Errors
    ///
    /// Fails if the configuration is invalid.
    pub fn build(mut self) -> Result<Cluster, ConfigError> {
        let is_plain = self.kind == MachineKind::Host;
        // Healing hosts have the numbers 1, 2, 3 and so on, and a `Member` draws its own id.
        self.has_hashed_ids &= is_plain;
        let id = |position| member_id(self.plan.seed(), position, self.has_hashed_ids);
        let ids: Vec<NodeId> = (0..self.nodes).map(id).collect();
        let cluster = ClusterId::named(CLUSTER);
        let mut configs = Vec::new();
        for id in &ids {
            let config = Config::founding(cluster, *id, ids.iter().copied());
            // Plain hosts skip the period in which founders listen for an existing cluster.
            let config = config.found_at_once(is_plain).seed(self.plan.seed());
            configs.push((self.configure)(config).build()?);
        }
        Ok(Cluster::new(self, configs))
    }

    /// Returns the initial period without faults, which must cover the bootstrap.
    pub(super) fn grace_period(&self) -> Duration {
        self.grace.unwrap_or_else(|| {
            let founders = 0..self.nodes as usize;
            let links = founders.flat_map(|other| (0..other).map(move |one| (one, other)));
            let round_trips = links.map(|(one, other)| (self.links.round_trip)(one, other));
            let longest = round_trips.max().unwrap_or_default().min(HOUR);
            Duration::from_secs(3) + 10 * (longest + self.commit_latency)
        })
    }

    /// Returns the configuration of a member that joins later.
    pub(super) fn joining(
        configure: &dyn Fn(ConfigBuilder) -> ConfigBuilder,
        seed: u64,
        id: NodeId,
    ) -> Config {
        let config = Config::joining(ClusterId::named(CLUSTER), id).seed(seed);
        configure(config).build().expect("the founders' configuration was valid")
    }
}

impl fmt::Debug for Builder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Builder")
            .field("plan", &self.plan)
            .field("nodes", &self.nodes)
            .field("faults", &self.faults)
            .finish_non_exhaustive()
    }
}

/// Returns the id of the machine at `position`.
pub(super) fn member_id(seed: u64, position: u64, is_hashed: bool) -> NodeId {
    // An id has 62 bits. Setting the lowest one rules out 0, and the even numbers by which the
    // simulated transport addresses workers.
    let hash = Rng::stream(seed, IDS + position).next() >> 2 | 1;
    NodeId::new(if is_hashed { hash } else { position + 1 }).expect("it has 62 bits and is not 0")
}

/// The name of every simulated cluster.
pub(super) const CLUSTER: &str = "simulated";
const HOUR: Duration = Duration::from_secs(3_600);
/// The start of the year 9999.
const START_MAX_MS: i64 = 253_370_764_800_000;
/// The random stream of the first machine's hashed id. Later machines add their positions. The
/// number is arbitrary, but must differ from those of the other streams.
const IDS: u64 = 0x54 << 32;
