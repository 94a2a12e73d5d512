//! A cluster in one process, for the tests of an application.

use std::{fmt, mem, sync::Arc, thread, time::Duration};

use parking_lot::Mutex;

use super::{Builder, Member, MemberError, POLL_INTERVAL, Transition, builder::InProcess};
use crate::{
    base::op::FOUNDERS_MAX,
    client::Client,
    storage::wal::MemoryFs,
    transport::tcp::{Connect, Streams},
};

/// A cluster of real members in this process, which can be stopped and restarted. For tests.
///
/// It opens no ports and keeps its data in memory, so tests can run in parallel. It needs no
/// particular runtime: await its calls, or [wait](Transition::wait) for them. Dropping it stops all
/// members in the background.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let cluster = quorate::member::TestCluster::start(3).await?;
/// cluster.member(0).put("/price", "12").await?;
/// cluster.stop(0).await?;
/// cluster.member(1).put("/price", "13").await?;
/// let restarted = cluster.restart(0).await?;
/// assert_eq!(restarted.get("/price").await?.as_deref(), Some(&b"13"[..]));
/// # Ok(())
/// # }
/// ```
pub struct TestCluster {
    slots: Vec<Arc<Slot>>,
    /// The addresses of all founders, and the in-process connections of the first member. Remote
    /// clients connect through these.
    network: InProcess,
}

/// One member, across its restarts.
struct Slot {
    /// Returns the options for each start, always with the same disk.
    builder: Box<dyn Fn() -> Builder + Send + Sync>,
    current: Mutex<Arc<Member>>,
    /// Held during a restart, so that a second restart or the drop of the cluster waits for the new
    /// member instead of missing it.
    restarting: Mutex<()>,
}

impl TestCluster {
    /// Starts `count` voters, and completes when all of them are ready.
    ///
    /// # Errors
    ///
    /// Fails if `count` is not from 1 to 7, if the process runs out of threads or file descriptors,
    /// or if a member is not ready within a minute.
    pub fn start(count: usize) -> Transition<Self> {
        Self::start_with(count, |_, builder| builder)
    }

    /// Starts a cluster like [`start`](Self::start). For each start of a member, `configure` gets
    /// its index and can change its options.
    ///
    /// ```no_run
    /// # use {std::time::Duration, quorate::member::TestCluster};
    /// let ttl = Duration::from_secs(2);
    /// let starting = TestCluster::start_with(3, move |_, builder| builder.session_ttl(ttl));
    /// ```
    ///
    /// # Errors
    ///
    /// Also fails if an option is invalid or sets an address.
    pub fn start_with(
        count: usize,
        configure: impl Fn(usize, Builder) -> Builder + Send + Sync + 'static,
    ) -> Transition<Self> {
        Transition::spawn(move || {
            if !(1..=FOUNDERS_MAX).contains(&count) {
                return Err(MemberError::ClusterSize { actual: count, max: FOUNDERS_MAX });
            }

            // The addresses only name the in-process streams, so the port is arbitrary.
            let founders: Vec<_> = (0..count).map(|index| format!("member-{index}:1")).collect();
            let mut networks = Vec::new();
            for (address, streams) in founders.iter().zip(Streams::in_process(&founders)) {
                let address = address.clone();
                networks.push(InProcess { address, founders: founders.clone(), streams });
            }

            let configure = Arc::new(configure);
            let mut cluster = Self { slots: Vec::new(), network: networks[0].clone() };
            for (index, network) in networks.into_iter().enumerate() {
                let configure = Arc::clone(&configure);
                let disk = MemoryFs::new();
                cluster.slots.push(Slot::start(move || {
                    configure(index, Builder::in_process("test", network.clone(), disk.clone()))
                })?);
            }

            for member in cluster.members() {
                wait_until_ready(&member)?;
            }
            Ok(cluster)
        })
    }

    /// Returns the member with this index, counted from 0. The calls of a stopped `Member` fail,
    /// even after a restart, so call this method again to get the new one.
    ///
    /// # Panics
    ///
    /// Panics if the cluster has no such member.
    pub fn member(&self, index: usize) -> Arc<Member> {
        self.slots[index].member()
    }

    /// Returns all members, including those that are stopped.
    pub fn members(&self) -> Vec<Arc<Member>> {
        self.slots.iter().map(|slot| slot.member()).collect()
    }

    /// Returns the builder of a remote client of this cluster.
    pub fn connect(&self) -> Connect {
        Client::connect(&self.network.founders).streams(self.network.streams.clone())
    }

    /// Stops a member as [`Member::shutdown`] does, and keeps its data.
    ///
    /// # Panics
    ///
    /// Panics if the cluster has no such member.
    pub fn stop(&self, index: usize) -> Transition {
        self.member(index).shutdown()
    }

    /// Starts a member again with its data, after stopping it if it is running. This does not wait
    /// until it is ready, which may need the restart of others.
    ///
    /// # Errors
    ///
    /// Fails as [`Member::stop`] and [`Builder::start`] do.
    ///
    /// # Panics
    ///
    /// Panics if the cluster has no such member.
    pub fn restart(&self, index: usize) -> Transition<Arc<Member>> {
        let slot = Arc::clone(&self.slots[index]);
        Transition::spawn(move || slot.restart())
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        // A member waits for its jobs to end, and this thread may be the one that polls them. Each
        // member is therefore stopped by a `Transition`, whose thread goes on after its drop.
        for slot in mem::take(&mut self.slots) {
            drop(Transition::spawn(move || {
                let _restarting = slot.restarting.lock();
                slot.member().end()
            }));
        }
    }
}

impl fmt::Debug for TestCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestCluster").field("members", &self.slots.len()).finish()
    }
}

impl Slot {
    fn start(
        builder: impl Fn() -> Builder + Send + Sync + 'static,
    ) -> Result<Arc<Self>, MemberError> {
        let current = Mutex::new(Arc::new(builder().start()?));
        Ok(Arc::new(Self { builder: Box::new(builder), current, restarting: Mutex::new(()) }))
    }

    fn member(&self) -> Arc<Member> {
        Arc::clone(&self.current.lock())
    }

    fn restart(&self) -> Result<Arc<Member>, MemberError> {
        let _restarting = self.restarting.lock();
        // `end` stops the old member's threads, which releases the disk for the new member. Unlike
        // `Member::stop`, it never leaves the cluster.
        self.member().end()?;
        let member = Arc::new((self.builder)().start()?);
        *self.current.lock() = Arc::clone(&member);
        Ok(member)
    }
}

fn wait_until_ready(member: &Member) -> Result<(), MemberError> {
    let deadline = member.clock.now().mono + READY_TIMEOUT;
    while let Err(cause) = member.health().check_ready() {
        if member.clock.now().mono >= deadline {
            return Err(MemberError::NotReady { timeout: READY_TIMEOUT, cause: Box::new(cause) });
        }
        thread::park_timeout(POLL_INTERVAL);
    }
    Ok(())
}

/// The minute that `TestCluster::start` documents for each member to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
