//! The configuration of a member: identity, timing and resource limits.
//!
//! Fields without a comment are described at their setters in [`ConfigBuilder`]. The *owner* of a
//! node is the code that runs it, such as a `Member` or a `Host`.

#[cfg(feature = "driver")]
pub(crate) mod address;
mod anchored;
mod escaping;
#[cfg(feature = "tracing")]
mod events;
mod limits;
mod parameters;
mod position;
pub(crate) mod recovery;
mod retention;

use std::{
    collections::BTreeSet, fmt, num::NonZeroU64, ops::RangeInclusive, sync::Arc, time::Duration,
};

use bytes::Bytes;
use slog::Logger;
use thiserror::Error;

use crate::base::{
    collections::CollectOrdered,
    id::{ClusterId, NodeId, Zxid},
    path::Path,
    release::Release,
    time::as_micros,
};

pub(crate) use self::escaping::escaping_logger;
#[cfg(feature = "tracing")]
pub use self::events::tracing_logger;
#[cfg(feature = "tracing")]
pub(crate) use self::events::tracing_logger as default_logger;
pub(crate) use self::{
    anchored::{ANCHORED_TTL_MAX, AnchoredStart},
    limits::Parameters,
    position::StoredPosition,
    recovery::{ClusterWait, RecoveryWait},
    retention::{NEW_HISTORY_BYTES, Retention},
};
pub use self::{limits::Limits, parameters::OtherParameters};

/// The validated configuration of a member.
///
/// ```
/// use std::time::Duration;
/// use quorate::{ClusterId, Config, NodeId};
/// let ids = [1, 2, 3].map(|id| NodeId::new(id).expect("ids are not 0"));
/// let config = Config::founding(ClusterId::named("orders"), ids[0], ids)
///     .tick_interval(Duration::from_millis(20))
///     .build()?;
/// assert_eq!(config.election_timeout(), Duration::from_millis(200));
/// # Ok::<(), quorate::options::ConfigError>(())
/// ```
#[derive(Clone)]
pub struct Config {
    pub(crate) id: NodeId,
    pub(crate) cluster: ClusterId,
    /// The founders (initial voters), or `None` if this member joins a running cluster.
    pub(crate) founders: Option<BTreeSet<NodeId>>,
    /// The backup to bootstrap from, instead of an empty state.
    pub(crate) backup: Option<Backup>,
    /// Whether `backup` is the state of a rescued member.
    pub(crate) is_rescue: bool,
    /// The cluster that this member founds, if an anchor has chosen it.
    pub(crate) anchored: Option<AnchoredStart>,
    /// The number of voters that the deployment is configured with, or 0 if it is unknown.
    pub(crate) configured_voters: usize,
    /// The members that the deployment is configured with. Empty if they are unknown.
    pub(crate) configured_members: BTreeSet<NodeId>,
    /// If set, ids that are equal modulo this number belong to the same server, which takes a new
    /// id whenever it loses its store.
    pub(crate) id_modulus: Option<NonZeroU64>,
    pub(crate) tick_interval: Duration,
    pub(crate) heartbeat_ticks: u32,
    pub(crate) election_ticks: u32,
    pub(crate) renewal_interval: Duration,
    /// The session TTL of every `Service` on this member, if `fast_takeover` is set.
    pub(crate) fast_takeover: Option<Duration>,
    pub(crate) seed: u64,
    pub(crate) max_drift_ppm: u32,
    pub(crate) limits: Limits,
    /// The amounts of log that a member normally keeps in memory, and writes between two snapshots.
    /// They are below the maximums in `limits`.
    pub(crate) retention: Retention,
    /// Whether the application has set the limits. If not, a new cluster lowers `history_bytes_max`
    /// to [`NEW_HISTORY_BYTES`].
    pub(crate) is_history_configured: bool,
    pub(crate) session_rate: Option<SessionRate>,
    /// The size limit of the transport.
    pub(crate) frame_bytes_max: Option<usize>,
    pub(crate) accept_cut_tail: bool,
    pub(crate) found_at_once: bool,
    /// Whether the transport leads nowhere, so that a founder need not listen for a cluster.
    pub(crate) is_unreachable: bool,
    /// Whether the node may bootstrap, if its owner has checked for an existing cluster in place of
    /// the node. With `None`, the node checks by itself.
    pub(crate) owner_approves: Option<bool>,
    /// Whether the node's owner chooses the voters. The node then refuses the promotions and
    /// demotions that others request, because the owner would undo them.
    pub(crate) owner_chooses_voters: bool,
    pub(crate) cluster_name: Option<Arc<str>>,
    /// The last change in the files of the ZooKeeper server that this member replaces. The member
    /// does not join an import that lacks it.
    pub(crate) zookeeper_zxid: Zxid,
    /// The only subtrees in which the application may store data, or `None` for no such limit.
    pub(crate) rebuildable: Option<Arc<[Path]>>,
    /// Whether this is a self-healing server: one with a fixed number, whose supervisor changes the
    /// membership to replace a lost store.
    pub(crate) heals: bool,
    /// Whether the transport names each member by its id modulo `id_modulus`.
    pub(crate) addresses_by_number: bool,
    pub(crate) upgrade_delay: Duration,
    /// The latest release whose rules this member can apply. Tests set an earlier one.
    pub(crate) release: Release,
    pub(crate) logger: Logger,
}

/// The chunks of a backup, in order.
#[derive(Clone)]
pub(crate) struct Backup {
    pub(crate) chunks: Arc<[Bytes]>,
    /// The CRC-32C of all chunks together.
    pub(crate) crc: u32,
}

/// A per-session rate limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SessionRate {
    pub(crate) per_second: u32,
    /// The number of operations allowed at once after an idle period.
    pub(crate) burst: u32,
}

impl Config {
    /// Starts configuring a founder: one of the initial voters that bootstrap a new cluster.
    ///
    /// `members` lists all founders and must include `id`. All founders must be configured with the
    /// same cluster id, members, intervals and replicated limits. Three to five voters suit most
    /// deployments; add further members as learners.
    pub fn founding(
        cluster: ClusterId,
        id: NodeId,
        members: impl IntoIterator<Item = NodeId>,
    ) -> ConfigBuilder {
        let mut founders = BTreeSet::new();
        // This fills `founders`, and finds the last duplicate, for which `insert` returns `false`.
        // Unlike `find`, `last` visits all members.
        let twice = members.into_iter().filter(|member| !founders.insert(*member)).last();
        ConfigBuilder { twice, ..ConfigBuilder::new(cluster, id, Some(founders)) }
    }

    /// Starts configuring the member on which a new cluster is restored from a backup.
    ///
    /// **Restore on one member only**, because each restore starts a separate cluster. All members
    /// start with empty storage, and the others join this one:
    ///
    /// - With [`self_healing`](crate::driver::HostBuilder::self_healing), `members` lists all
    ///   founders. The others use [`founding`](Self::founding), and become voters by themselves.
    /// - Without it, `members` is `[id]`. Set
    ///   [`configured_voters`](ConfigBuilder::configured_voters), and add and promote the others,
    ///   which use [`joining`](Self::joining). Any further founder in `members` would need the same
    ///   backup.
    ///
    /// `backup` is the [`chunks`](crate::node::Image::chunks) of an image taken from a member of
    /// any cluster. The intervals must be those stored in the backup, and the limits stored in it
    /// apply to the new cluster. Once restored, the storage can be reopened with the same backup,
    /// or without one (using `founding`).
    ///
    /// Stop all remaining members of the old cluster and remove their storage first, or clients may
    /// write to both. If old storage may return, also give the new cluster a different id.
    ///
    /// Changes made after the backup was taken are lost. In the restored cluster:
    ///
    /// - The old sessions and leases have ended, and their ephemeral znodes are deleted.
    /// - Zxids, session ids and lease ids continue 2^40 higher. The first leader also adds its wall
    ///   clock in microseconds to the zxid, so fencing tokens keep increasing even if the same
    ///   backup was restored before, provided that the clock has not gone back since then.
    /// - The history restarts in a new [`Lineage`](crate::tree::Lineage), so resumed watches end
    ///   with `Compacted`. The lineage of the backup becomes a
    ///   [predecessor](crate::status::Status::predecessors).
    /// - Znode versions continue from those in the backup. Read a znode again before making a write
    ///   that is conditional on its version.
    ///
    /// ```no_run
    /// # use quorate::{ClusterId, Config, NodeId, client::Client};
    /// # fn example(old: Client, ids: [NodeId; 3]) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut file = Vec::new();
    /// for chunk in old.image().wait()?.chunks() {
    ///     file.extend_from_slice(&chunk);
    /// }
    /// // Much later, on one of three self-healing servers:
    /// let cluster = ClusterId::named("orders");
    /// let config = Config::restoring(cluster, ids[0], ids, [file.into()]).build()?;
    /// # drop(config);
    /// # Ok(())
    /// # }
    /// ```
    pub fn restoring(
        cluster: ClusterId,
        id: NodeId,
        members: impl IntoIterator<Item = NodeId>,
        backup: impl IntoIterator<Item = Bytes>,
    ) -> ConfigBuilder {
        let chunks: Arc<[Bytes]> = backup.into_iter().collect();
        let crc = chunks.iter().fold(0, |crc, chunk| crc32c::crc32c_append(crc, chunk));
        let mut builder = Self::founding(cluster, id, members);
        builder.config.backup = Some(Backup { chunks, crc });
        builder
    }

    /// Starts configuring a member that joins a running cluster once it is added as a learner.
    ///
    /// The intervals must match those of the founders.
    pub fn joining(cluster: ClusterId, id: NodeId) -> ConfigBuilder {
        ConfigBuilder::new(cluster, id, None)
    }

    /// Returns the id of this member.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// Returns the id of the cluster.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the interval at which the node must be ticked.
    pub fn tick_interval(&self) -> Duration {
        self.tick_interval
    }

    /// Returns the minimum time that a follower waits for a leader before it starts an election.
    ///
    /// The actual timeout is less than twice this value.
    pub fn election_timeout(&self) -> Duration {
        self.tick_interval * self.election_ticks
    }

    /// Lowers the size limit of frames to that of a transport.
    #[cfg(feature = "driver")]
    pub(crate) fn limit_frames(&mut self, bytes: usize) -> Result<(), ConfigError> {
        check_frame_limit(bytes)?;
        self.frame_bytes_max = Some(self.frame_bytes_max.map_or(bytes, |max| max.min(bytes)));
        Ok(())
    }

    /// Converts ticks to whole *link ticks*, which last one tick or [`LINK_TICK_MIN`], whichever is
    /// longer. They are the unit of times that depend on the network, which a shorter tick interval
    /// does not make faster.
    pub(crate) fn link_ticks(&self, ticks: u64) -> u64 {
        ticks * as_micros(self.tick_interval.min(LINK_TICK_MIN)) / as_micros(LINK_TICK_MIN)
    }

    pub(crate) fn upgrade_delay_ticks(&self) -> u64 {
        let ticks = self.upgrade_delay.as_nanos().div_ceil(self.tick_interval.as_nanos());
        u64::try_from(ticks).unwrap_or(u64::MAX)
    }

    /// Returns the resource limits.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Returns the parameters that all replicas must agree on, as stored in the bootstrap snapshot.
    pub(crate) fn parameters(&self) -> Parameters {
        Parameters::new(self)
    }

    /// Validates `limits` and returns the replicated parameters with those limits.
    pub(crate) fn parameters_with(&self, limits: Limits) -> Result<Parameters, ConfigError> {
        limits.check(as_millis(self.renewal_interval))?;
        Ok(Self { limits, ..self.clone() }.parameters())
    }
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("id", &self.id)
            .field("cluster", &self.cluster)
            .field("founders", &self.founders)
            .field("backup", &self.backup.as_ref().map(|backup| backup.crc))
            .field("is_rescue", &self.is_rescue)
            .field("configured_voters", &self.configured_voters)
            .field("configured_members", &self.configured_members)
            .field("id_modulus", &self.id_modulus)
            .field("tick_interval", &self.tick_interval)
            .field("heartbeat_ticks", &self.heartbeat_ticks)
            .field("election_ticks", &self.election_ticks)
            .field("renewal_interval", &self.renewal_interval)
            .field("seed", &self.seed)
            .field("max_drift_ppm", &self.max_drift_ppm)
            .field("limits", &self.limits)
            .field("session_rate", &self.session_rate)
            .field("frame_bytes_max", &self.frame_bytes_max)
            .field("accept_cut_tail", &self.accept_cut_tail)
            .field("found_at_once", &self.found_at_once)
            .field("upgrade_delay", &self.upgrade_delay)
            .finish_non_exhaustive()
    }
}

/// A builder for [`Config`].
///
/// **The tick interval, the election timeout and the renewal interval are fixed at bootstrap.** A
/// member with other values cannot join the cluster or open its store.
#[derive(Clone, Debug)]
#[must_use = "a builder makes nothing until `build` is called"]
pub struct ConfigBuilder {
    config: Config,
    /// A founder that was listed more than once, reported by `build`.
    twice: Option<NodeId>,
}

impl ConfigBuilder {
    fn new(cluster: ClusterId, id: NodeId, founders: Option<BTreeSet<NodeId>>) -> Self {
        Self {
            config: Config {
                id,
                cluster,
                configured_members: founders.clone().unwrap_or_default(),
                founders,
                backup: None,
                is_rescue: false,
                anchored: None,
                id_modulus: None,
                configured_voters: 0,
                tick_interval: Duration::from_millis(50),
                heartbeat_ticks: 2,
                election_ticks: 10,
                renewal_interval: Duration::from_millis(500),
                fast_takeover: None,
                seed: 0,
                max_drift_ppm: 10_000,
                limits: Limits::default(),
                retention: Retention::new(&Limits::default()),
                is_history_configured: false,
                session_rate: None,
                frame_bytes_max: None,
                accept_cut_tail: false,
                found_at_once: false,
                is_unreachable: false,
                owner_approves: None,
                owner_chooses_voters: false,
                cluster_name: None,
                zookeeper_zxid: Zxid::ZERO,
                rebuildable: None,
                heals: false,
                addresses_by_number: false,
                upgrade_delay: Duration::from_secs(3600),
                release: Release::OWN,
                logger: default_logger(),
            },
            twice: None,
        }
    }

    /// Sets the interval at which the node must be ticked, from 1 ms to 60 s. Default: 50 ms.
    ///
    /// Requests time out after [`Limits::request_ticks_max`] ticks, so raise that limit with a
    /// shorter interval.
    pub fn tick_interval(mut self, interval: Duration) -> Self {
        self.config.tick_interval = interval;
        self
    }

    /// Sets the number of ticks between the leader's heartbeats, from 1 to 1,000. Default: 2.
    pub fn heartbeat_ticks(mut self, ticks: u32) -> Self {
        self.config.heartbeat_ticks = ticks;
        self
    }

    /// Sets the minimum election timeout, from two heartbeat intervals to 10,000 ticks. Default:
    /// 10.
    ///
    /// A follower starts an election after a randomized timeout of between one and two times this
    /// many ticks without contact from a leader.
    ///
    /// Followers wait six<!--=PARTIAL_FRAME_ELECTIONS--> election timeouts for a value that is
    /// arriving, so by default 1 MiB needs 3 Mbit/s to each. A slower write causes an election, and
    /// its retries can cause more until the writer's session ends. On slower networks, lower
    /// `Limits::payload_bytes_max`. A session's renewal can also queue behind one write from each
    /// member. If sending those writes takes over a second, use a longer TTL.
    pub fn election_ticks(mut self, ticks: u32) -> Self {
        self.config.election_ticks = ticks;
        self
    }

    /// Sets how long the leader batches keep-alives into one log entry. Default: 500 ms.
    ///
    /// It must be from one tick to 10 min. While any deadline is pending, the replicated clock also
    /// advances at least this often.
    pub fn renewal_interval(mut self, interval: Duration) -> Self {
        self.config.renewal_interval = interval;
        self
    }

    /// Makes the jobs of this member move to another instance `ttl` after a crash. `ttl` must be at
    /// least ten ticks, which is 500 ms by default, and at most 1 h.
    ///
    /// `ttl` is the TTL of every `Service::new` on this member, even below the cluster's
    /// [minimum](Limits::session_ttl_min). No other session is affected. While a session is that
    /// short, the leader renews and expires all sessions ten times per TTL, and every member syncs
    /// its disk up to as often. A short stall then interrupts a healthy job; docs/jobs.md has the
    /// details.
    ///
    /// This option also allows short sessions in the cluster permanently, so that remote clients
    /// can use `Service::with_fast_takeover`.
    #[doc(alias = "short_ttl", alias = "failover_time")]
    pub fn fast_takeover(mut self, ttl: Duration) -> Self {
        self.config.fast_takeover = Some(ttl);
        self
    }

    /// Sets the seed for all pseudo-random choices. Default: 0.
    ///
    /// The same seed and the same inputs produce byte-identical output.
    pub fn seed(mut self, seed: u64) -> Self {
        self.config.seed = seed;
        self
    }

    /// Sets the maximum clock drift between members, in parts per million. Default: 10,000 (1%).
    ///
    /// Leases are safe as long as no member's clock runs faster than another's by more than this.
    /// It must be at most 500,000.
    pub fn max_drift_ppm(mut self, ppm: u32) -> Self {
        self.config.max_drift_ppm = ppm;
        self
    }

    /// Sets the resource limits. Default: [`Limits::default`], except that a new cluster keeps only
    /// 4 MiB of [history](Limits::history_bytes_max). Its first leader decides that, so call this
    /// on all founders or on none.
    pub fn limits(mut self, limits: Limits) -> Self {
        self.config.retention = Retention::new(&limits);
        self.config.is_history_configured = true;
        self.config.limits = limits;
        self
    }

    /// Lets a new cluster choose the size of its history, although [`limits`](Self::limits) was
    /// called.
    pub(crate) fn default_history(mut self) -> Self {
        self.config.is_history_configured = false;
        self
    }

    /// Replaces the amounts of log to keep in memory and between snapshots, which
    /// [`limits`](Self::limits) has derived.
    #[cfg(any(test, quorate_dev))]
    pub(crate) fn retention(mut self, retention: Retention) -> Self {
        self.config.retention = retention;
        self
    }

    /// Limits the rate of operations of each session on this member. Default: unlimited.
    ///
    /// `per_second` is the sustained rate, and `burst` is the number of operations allowed at once
    /// after an idle period. Both must be from 1 to 10,000,000. Transactions, reads and watches
    /// count towards the limit; keep-alives and closing the session do not. Requests over the limit
    /// fail with [`SubmitError::RateLimited`](crate::error::SubmitError::RateLimited).
    ///
    /// Each member enforces the limit independently. It measures time in ticks, starting when the
    /// session attaches.
    ///
    /// A session's allowance is refilled at each tick, but never above `burst`. A `burst` below one
    /// tick's worth of `per_second` therefore lowers the sustained rate, and so can one below two
    /// ticks' worth if requests or ticks come unevenly. For remote clients, allow a second's worth,
    /// because they learn of each refusal only after a round trip.
    pub fn session_rate(mut self, per_second: u32, burst: u32) -> Self {
        self.config.session_rate = Some(SessionRate { per_second, burst });
        self
    }

    /// Declares the size of the largest message that the transport can carry, which must be at
    /// least 256 bytes. Default: no limit.
    ///
    /// Larger frames are then sent in pieces, and the receiver reassembles them. **Set this if the
    /// transport has any limit.** A single frame can exceed 5 MB, and one that never arrives stalls
    /// all later writes. Members may have different limits.
    #[doc(alias("mtu", "max_message_size", "fragment"))]
    pub fn frame_bytes_max(mut self, bytes: usize) -> Self {
        self.config.frame_bytes_max = Some(bytes);
        self
    }

    /// Allows this member to vote even though recovery truncated a corrupt log tail that it may
    /// have acknowledged. Default: false.
    ///
    /// Use this only if the cluster cannot elect a leader because so many voters (or the only
    /// voter) are in [`Waiting::CutTail`](crate::status::Waiting::CutTail) that the rest do not
    /// form a quorum. **The most recently acknowledged writes may be lost.** Members that have
    /// applied those writes stop with an error that gives the remedy. Set this option on only as
    /// many waiting members as are needed for a quorum, restart them, and remove it afterwards.
    pub fn accept_cut_tail(mut self, accept: bool) -> Self {
        self.config.accept_cut_tail = accept;
        self
    }

    /// Sets the name from which the cluster's id was derived, for the labels of backups.
    pub(crate) fn cluster_name(mut self, name: &str) -> Self {
        self.config.cluster_name = Some(name.into());
        self
    }

    /// Sets the last change in the files of the ZooKeeper server that this member replaces.
    #[cfg(feature = "zookeeper")]
    pub(crate) fn zookeeper_zxid(mut self, zxid: Zxid) -> Self {
        self.config.zookeeper_zxid = zxid;
        self
    }

    /// Lets founders bootstrap as soon as all of them have answered. Default: false.
    ///
    /// By default, empty founders wait for [a request](crate::node::Node::found), and listen for an
    /// existing cluster for 3 s, or 5 s if there is only one. Both prevent a [second
    /// cluster](crate::manual::operating#split-brain). Enable this only in tests, or if the storage
    /// is not meant to outlive the process.
    pub fn found_at_once(mut self, at_once: bool) -> Self {
        self.config.found_at_once = at_once;
        self
    }

    /// Sets whether the transport leads nowhere.
    pub(crate) fn unreachable(mut self, is_unreachable: bool) -> Self {
        self.config.is_unreachable = is_unreachable;
        self
    }

    /// Tells the node whether it may bootstrap, because its owner has looked for an existing
    /// cluster. The node then does not listen for one itself.
    #[cfg(feature = "tcp")]
    pub(crate) fn checked_by_owner(mut self, approves: bool) -> Self {
        self.config.owner_approves = Some(approves);
        self.found_at_once(true)
    }

    /// Makes the node refuse every promotion and demotion, except those that its owner has chosen.
    #[cfg(feature = "tcp")]
    pub(crate) fn voters_chosen_by_owner(mut self) -> Self {
        self.config.owner_chooses_voters = true;
        self
    }

    /// Declares that this is a self-healing server, whose supervisor changes the membership.
    #[cfg(feature = "driver")]
    pub(crate) fn healed_by_policy(mut self) -> Self {
        self.config.heals = true;
        self
    }

    /// Sets the number of voters that the deployment is configured with. Default: 0 (unknown).
    ///
    /// A cluster that was just restored from a backup accepts no writes and no sessions until it
    /// has a majority of `count` voters, and reports
    /// [`Waiting::RestoredVoters`](crate::status::Waiting::RestoredVoters) meanwhile. This prevents
    /// split brain if the backup was restored on several members, or beside a running cluster.
    /// Membership changes and local reads are not affected.
    ///
    /// The leader replicates the requirement, so members that join do not need this setting. It has
    /// no effect on a cluster that has ever met the requirement or accepted a write.
    pub fn configured_voters(mut self, count: usize) -> Self {
        self.config.configured_voters = count;
        self
    }

    /// Sets the voters that the deployment is configured with. Default: the founders, or none for
    /// a member that joins.
    ///
    /// This does not change the membership. The node logs any difference from the actual voters,
    /// and probes the configured members that are not in its cluster. If one of them has data, an
    /// empty founder does not bootstrap. If one has a different history, a sole voter refuses
    /// clients with [`Waiting::Conflict`](crate::status::Waiting::Conflict). An empty list disables
    /// these checks.
    pub fn configured_members(mut self, members: impl IntoIterator<Item = NodeId>) -> Self {
        self.config.configured_members = members.into_iter().collect_set();
        self
    }

    /// Declares that ids which are equal modulo `modulus` belong to the same server, which takes a
    /// new id whenever it loses its store. Default: all ids are unrelated.
    ///
    /// A member then counts as the [configured member](Self::configured_members) whose id is equal
    /// to its own modulo `modulus`. The leader also probes every other peer of its transport, and
    /// reports the empty ones in [`Status::applicants`](crate::status::Status::applicants). It does
    /// not change the membership.
    pub fn id_modulus(mut self, modulus: NonZeroU64) -> Self {
        self.config.id_modulus = Some(modulus);
        self
    }

    /// Marks a [`Config::restoring`] as a rescue, which serves clients without waiting for
    /// [`configured_voters`](Self::configured_voters).
    #[cfg(any(test, feature = "tcp"))]
    pub(crate) fn rescued(mut self) -> Self {
        self.config.is_rescue = true;
        self
    }

    /// Sets how long all members must run a newer release before the cluster activates that
    /// release's changes to the replicated state. Default: 1 h.
    ///
    /// Until then, any member can be downgraded as far as the release whose rules are in force;
    /// afterwards, none can. [`Client::finish_upgrade`](crate::client::Client::finish_upgrade)
    /// skips the delay.
    pub fn upgrade_delay(mut self, delay: Duration) -> Self {
        self.config.upgrade_delay = delay;
        self
    }

    /// Makes a simulated member announce an earlier release, whose rules then stay in force.
    #[cfg(quorate_dev)]
    pub(crate) fn release(mut self, release: Release) -> Self {
        self.config.release = release;
        self
    }

    /// Sets the logger.
    ///
    /// Every record includes the member id. Logging never affects the bytes that the member sends
    /// or stores. By default, records go to `tracing` or `log`.
    pub fn logger(mut self, logger: Logger) -> Self {
        self.config.logger = escaping_logger(logger);
        self
    }

    /// Validates the settings and builds the configuration.
    ///
    /// # Errors
    ///
    /// Returns a [`ConfigError`] with the invalid setting, its value and the allowed values.
    pub fn build(self) -> Result<Config, ConfigError> {
        let mut config = self.config;
        config.logger = config.logger.new(slog::o!("member" => config.id.as_u64()));
        if let Some(id) = self.twice {
            return Err(ConfigError::NamedTwice { id });
        }
        if let Some(founders) = &config.founders {
            if !founders.contains(&config.id) {
                return Err(ConfigError::NotAFounder { id: config.id });
            }
            in_range("number of founders", founders.len() as u64, 1..=MEMBERS_MAX as u64)?;
        }
        let members_max = MEMBERS_MAX as u64;
        in_range("configured voters", config.configured_voters as u64, 0..=members_max)?;
        in_range("configured members", config.configured_members.len() as u64, 0..=members_max)?;
        in_range("tick interval in ms", as_millis(config.tick_interval), 1..=60_000)?;
        in_range("heartbeat ticks", config.heartbeat_ticks.into(), 1..=1_000)?;
        let election_min = u64::from(config.heartbeat_ticks) * 2;
        in_range("election ticks", config.election_ticks.into(), election_min.max(2)..=10_000)?;
        let renewal_ms = as_millis(config.renewal_interval);
        let renewal_min = as_millis(config.tick_interval);
        in_range("renewal interval in ms", renewal_ms, renewal_min..=600_000)?;
        if let Some(ttl) = config.fast_takeover {
            let least_ms = SHORT_TTL_TICKS * as_millis(config.tick_interval);
            in_range("TTL of the fast takeover in ms", as_millis(ttl), least_ms..=3_600_000)?;
        }
        in_range("max drift in ppm", config.max_drift_ppm.into(), 0..=500_000)?;
        if let Some(SessionRate { per_second, burst }) = config.session_rate {
            in_range("session rate in operations per second", per_second.into(), 1..=10_000_000)?;
            in_range("session rate burst", burst.into(), 1..=10_000_000)?;
        }
        if let Some(bytes) = config.frame_bytes_max {
            check_frame_limit(bytes)?;
        }
        config.limits.check(renewal_ms)?;
        Ok(config)
    }
}

/// An invalid configuration.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The member is configured as a founder but is not in the list of founders. Add it, or use
    /// [`Config::joining`].
    #[error("node {id} is not among the founding members: add it to that list, or let it join")]
    NotAFounder {
        /// The id of the member being configured.
        id: NodeId,
    },
    /// The list of founders contains a duplicate. Remove it.
    #[error("member {id} must appear only once in the list of founders")]
    NamedTwice {
        /// The duplicate id.
        id: NodeId,
    },
    /// A setting is outside its allowed range. Use a value from `min` to `max`.
    #[error("{setting} must be from {min} to {max}, not {value}")]
    OutOfRange {
        /// The name of the setting.
        setting: &'static str,
        /// The configured value.
        value: u64,
        /// The minimum allowed value.
        min: u64,
        /// The maximum allowed value.
        max: u64,
    },
}

/// The upper bound for any configured payload, entry or message size. See
/// [`FRAME_BYTES_MAX`](crate::core::wire::FRAME_BYTES_MAX).
pub(crate) const SIZE_BYTES_MAX: usize = 64 << 20;
/// The upper bound for the configured size of a session's retained replies.
const WINDOW_BYTES_MAX: u64 = 1 << 32;
/// An upper bound for every configurable interval, which keeps sums of them from overflowing.
const INTERVAL_US_MAX: u64 = 1 << 52;
/// The shortest link tick. It is the default tick interval, for which the timeouts that repair lost
/// pieces of frames were chosen.
const LINK_TICK_MIN: Duration = Duration::from_millis(50);
/// The size allowance for an operation or its reply in addition to the data: paths, stats, an ACL.
const OP_OVERHEAD_BYTES: u64 = 8 << 10;
/// The hard limit on operations per transaction, regardless of the cluster's limits.
pub(crate) const TXN_OPS_MAX: u64 = 1 << 16;
/// The smallest size limit that a transport may have.
pub(crate) const FRAME_LIMIT_MIN: usize = 256;
/// The maximum number of members in a cluster, including learners.
pub(crate) const MEMBERS_MAX: usize = 64;

/// Returns the logger that is used if the application sets none. It discards all records.
#[cfg(not(feature = "tracing"))]
pub(crate) fn default_logger() -> Logger {
    Logger::root(slog::Discard, slog::o!())
}

/// The minimum TTL of a short session, one for a [fast takeover](ConfigBuilder::fast_takeover), in
/// ticks. It is also the number of renewal intervals per TTL. With only five intervals, the
/// election that follows a killed leader would interrupt healthy jobs.
const SHORT_TTL_TICKS: u64 = 10;

/// Converts a duration to milliseconds, saturating on overflow.
fn as_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn check_frame_limit(bytes: usize) -> Result<(), ConfigError> {
    in_range("frame_bytes_max", bytes as u64, FRAME_LIMIT_MIN as u64..=u64::MAX)
}

fn in_range(
    setting: &'static str,
    value: u64,
    range: RangeInclusive<u64>,
) -> Result<(), ConfigError> {
    if range.contains(&value) {
        return Ok(());
    }
    let (min, max) = range.into_inner();
    Err(ConfigError::OutOfRange { setting, value, min, max })
}
