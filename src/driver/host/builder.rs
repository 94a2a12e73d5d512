//! [`HostBuilder`], which collects the options of a host and applies them when it is opened.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use super::{
    Host, HostError,
    healing::Healing,
    manual::{Manual, Outbox},
};
use crate::{
    base::config::Config,
    client::Completion,
    driver::{
        Inbox, Storage, Transport,
        disk::{Executor, JOB_LOST, Spawn},
        random::RandomSource,
    },
    storage::store::StoreError,
    sys::task::Clock,
};

/// A builder for a [`Host`] on the application's own loop and transport. It starts no thread and
/// opens no socket.
///
/// ```
/// use quorate::{ClusterId, Config, NodeId, driver::Host, store::MemoryStore};
///
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let numbers = [1, 2, 3].map(|number| NodeId::new(number).expect("not 0"));
/// let config = Config::founding(ClusterId::named("orders"), numbers[0], numbers).build()?;
/// let runtime = tokio::runtime::Handle::current();
/// let host = Host::builder(config)
///     .self_healing()
///     .disk_jobs(move |job| drop(runtime.spawn_blocking(job)))
///     .open_async(MemoryStore::new())
///     .await?;
/// // Turn the host, and finally:
/// host.close().await?;
/// # Ok(()) }
/// ```
#[must_use = "a builder opens nothing until `open` is called"]
pub struct HostBuilder {
    config: Config,
    /// Whether the host is [self-healing](Self::self_healing).
    heals: bool,
    /// The function of [`disk_jobs`](Self::disk_jobs).
    spawn: Option<Spawn>,
    /// The simulated clock, or `None` for the system's.
    clock: Option<Clock>,
    random: RandomSource,
    transport: Option<(Box<dyn Transport>, Inbox)>,
}

/// # Opening a host
impl Host {
    /// Returns a builder for the member that `config` describes.
    #[doc(alias("embed", "RawNode"))]
    pub fn builder(config: Config) -> HostBuilder {
        HostBuilder {
            config,
            heals: false,
            spawn: None,
            clock: None,
            random: RandomSource::default(),
            transport: None,
        }
    }
}

impl HostBuilder {
    /// Makes the cluster replace the members that have lost their storage. Default: off.
    ///
    /// The ids in the configuration become fixed *server numbers*, which must be below 10^12. Set
    /// this on all members, at every start, and keep their configuration the same.
    ///
    /// - **A server that starts with empty storage** takes a new member id, whose last digits are
    ///   its number. The leader adds that id, waits for it to catch up, removes the old one, and
    ///   promotes the new one. This needs a majority of the voters without that server. Its handles
    ///   stay valid, but a call of a [`Client`](crate::Client) that is in flight when the id
    ///   changes fails as it would without a leader.
    /// - **A cluster that was [restored](Config::restoring) on one server** adds and promotes the
    ///   others, which start with empty storage and their usual configuration. It serves clients
    ///   once all of them vote. Then change that server to [`Config::founding`], so that it cannot
    ///   restore the backup again if it loses its storage.
    ///
    /// The transport and [`Host::id`] use only numbers. The [status](crate::status::Status) and the
    /// calls that change the membership use member ids, and
    /// [`Status::member_id`](crate::status::Status::member_id) looks up that of a server.
    ///
    /// Storage that is damaged, was rolled back or belongs to a removed member is never erased. The
    /// host ends or does not open; move the storage away, and start again. A server that was
    /// removed with [`Client::remove`](crate::Client::remove) is not added again automatically,
    /// but a configured one that was demoted may be promoted again.
    ///
    /// The [configured members](crate::options::ConfigBuilder::configured_members) are the servers
    /// that should vote. They default to the founders, so list them on a server that has
    /// [joined](Config::joining) later.
    pub fn self_healing(mut self) -> Self {
        self.heals = true;
        self
    }

    /// Passes all disk work to `spawn`, so that [`Host::turn`] never blocks. Default: it runs
    /// within the turns.
    ///
    /// `spawn` must not block, and must run each job once, on any thread that may block. A job that
    /// is dropped stops the member. The jobs of a host may run in any order and at the same time,
    /// but never call its [`Store`](crate::store::Store) concurrently. One pool can serve any
    /// number of hosts. It needs a thread for each commit that may be slow at the same time.
    ///
    /// The store is dropped in a job too, and so may outlive the host. Wait for [`Host::close`]
    /// before you reopen it. With a [`transport`](Self::transport), only
    /// [`open_async`](Self::open_async) uses `spawn`, because a [`Driver`](crate::driver::Driver)
    /// has its own disk threads.
    ///
    /// Use this if disk commits take over 100 ms. A blocked loop resends lost messages too slowly,
    /// so writes time out and locks are lost.
    #[doc(alias("spawn_blocking", "executor", "pool"))]
    pub fn disk_jobs(
        mut self,
        spawn: impl Fn(Box<dyn FnOnce() + Send>) + Send + Sync + 'static,
    ) -> Self {
        self.spawn = Some(Arc::new(spawn));
        self
    }

    /// Replaces the clocks and all randomness, for a deterministic test. Default: the system's.
    ///
    /// The same configuration, storage, readings, random bytes and input then give the same
    /// messages and commits. [`Host::now`] and all handles read `clock`, which also serves as the
    /// time since the Unix epoch. The host and its handles must share one thread, so blocking on a
    /// pending result panics.
    ///
    /// `entropy` supplies the store's id, the nonce that identifies each opening of the store,
    /// session secrets and new member ids. **It must not repeat its bytes, even after a restart or
    /// on another member.** Otherwise the peers cannot tell that a store was wiped. Share one
    /// seeded generator between all hosts of a test.
    ///
    /// ```
    /// # use std::sync::{Arc, atomic::{AtomicU64, Ordering}};
    /// # use quorate::{ClusterId, Config, NodeId, client::Clock, driver::Host, store::MemoryStore};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let id = NodeId::new(1).expect("not 0");
    /// # let config = Config::founding(ClusterId::named("test"), id, [id]).build()?;
    /// let start = tokio::time::Instant::now(); // follows tokio's paused clock
    /// let draws = Arc::new(AtomicU64::new(0)); // shared by all hosts
    /// let entropy = move || u128::from(draws.fetch_add(1, Ordering::Relaxed)).to_le_bytes();
    /// let host = Host::builder(config)
    ///     .simulated(Clock::new(move || start.elapsed()), entropy)
    ///     .open(MemoryStore::new())?;
    /// # drop(host); Ok(()) }
    /// ```
    #[doc(alias("turmoil", "madsim", "deterministic"))]
    pub fn simulated(
        mut self,
        clock: Clock,
        entropy: impl FnMut() -> [u8; 16] + Send + 'static,
    ) -> Self {
        self.clock = Some(clock);
        self.random = RandomSource::new(entropy);
        self
    }

    /// Sends the messages through `transport`, which delivers to `inbox`, so that a
    /// [`Driver`](crate::driver::Driver) can run the host. Default: [`Host::turn`] returns them.
    pub fn transport(mut self, transport: impl Transport + 'static, inbox: Inbox) -> Self {
        self.transport = Some((Box::new(transport), inbox));
        self
    }

    /// Opens the host, and blocks this thread while it reads and writes `storage`.
    ///
    /// # Errors
    ///
    /// Fails if the storage cannot be opened, or if it or the transport does not match the
    /// configuration.
    pub fn open(self, storage: impl Into<Storage>) -> Result<Host, HostError> {
        // A blocking open cannot be cancelled, so it passes a flag that is not set.
        self.open_cancellable(storage.into(), Arc::default())
    }

    /// Opens the host. A `Store` gets no further commit once `is_closed` is set.
    fn open_cancellable(
        self,
        storage: Storage,
        is_closed: Arc<AtomicBool>,
    ) -> Result<Host, HostError> {
        let Self { mut config, heals, spawn, clock, random, transport } = self;
        if heals {
            Healing::configure(&mut config)?;
        }
        // `restored` is the state that the storage holds. In a simulation, `store_seed` supplies
        // the random bytes for the store's id and the boot nonce.
        let (log, restored) = storage.open(&config, random.store_seed(), is_closed)?;

        // Without a transport, an outbox collects the messages that each turn returns.
        let mut outbox = None;
        let (transport, inbox) = match transport {
            Some(supplied) => supplied,
            None => {
                let collector = Outbox::default();
                outbox = Some(collector.clone());
                (Box::new(collector) as Box<dyn Transport>, Inbox::new())
            }
        };

        // A standalone host is never replaced by another, so its handles close when it ends.
        let mut host = Host::standalone(config, log, restored, transport, inbox, heals)?;
        if let Some(clock) = clock {
            host.simulate(clock, random);
        }
        // Until its first tick, the node would date requests at time zero, which may be far from
        // the clock. A node accepts a tick only after a drain, so the first turn drains the node
        // before it ticks.
        host.drains_before_first_tick = true;

        if let Some(outbox) = outbox {
            // Writes are deferred to the next turn, because the application sends the messages only
            // after a turn. With a write within the turn, the followers would start their fsync
            // after the leader's has ended.
            host.disk.defer();
            if let Some(spawn) = spawn {
                host.disk.spawn_on(Executor::shared(spawn), &host.shared.signal);
            }
            host.manual = Some(Manual::new(outbox));
        }
        Ok(host)
    }

    /// Opens the host like [`open`](Self::open), but in one of the [disk jobs](Self::disk_jobs).
    /// Without that option, the first poll blocks.
    ///
    /// After the future is dropped, no commit starts. A load or a commit may still be running.
    ///
    /// # Errors
    ///
    /// Fails like [`open`](Self::open), or if the job is dropped or panics.
    pub async fn open_async(self, storage: impl Into<Storage>) -> Result<Host, HostError> {
        let storage = storage.into();
        let Some(spawn) = self.spawn.clone() else { return self.open(storage) };

        let (opened, promise) = Completion::pair();
        let is_closed = Arc::<AtomicBool>::default();
        let mut guard = CloseOnDrop(Some(Arc::clone(&is_closed)));
        spawn(Box::new(move || {
            if !is_closed.load(Ordering::Acquire) {
                promise.fill(Ok(self.open_cancellable(storage, is_closed)));
            }
        }));

        let result = opened.await;
        // Disarm the guard. The host now owns the flag, and setting it would stop the host's
        // commits.
        guard.0 = None;
        // The completion fails only if the job was dropped or has panicked.
        result.unwrap_or_else(|_| Err(StoreError::Load(JOB_LOST.into()).into()))
    }
}

/// A guard that cancels an open when its future is dropped. The application may then open the store
/// again, and the abandoned job must not write to it.
struct CloseOnDrop(Option<Arc<AtomicBool>>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        if let Some(is_closed) = &self.0 {
            is_closed.store(true, Ordering::Release);
        }
    }
}

impl fmt::Debug for HostBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HostBuilder")
            .field("config", &self.config)
            .field("heals", &self.heals)
            .finish_non_exhaustive()
    }
}
