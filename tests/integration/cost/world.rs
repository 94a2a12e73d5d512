//! One member and its workers, on a network that counts bytes.
//!
//! Time is virtual, and advances by one *step* for each turn of the hosts. Tests lengthen the step
//! to pass long times quickly.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use fixtures::world::{self, Server};
use quorate::{
    ClusterId, Config, Host, NodeId, Service,
    driver::{ClientHost, Storage},
    internal::MemoryFs,
    store::MemoryStore,
    wal::WalOptions,
};
use testkit::executor::Task;

/// The hosts, and the background tasks of a test, which run for as long as they are kept here.
pub(super) struct World {
    hosts: world::World,
    tasks: Vec<Task<()>>,
}

/// A number that its clones share.
#[derive(Clone, Default)]
pub(super) struct Count(Arc<AtomicU64>);

/// The requests that the member has received, including those that have failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Cost {
    pub(super) writes: u64,
    pub(super) reads: u64,
}

impl World {
    pub(super) fn new() -> Self {
        Self::with_storage(MemoryStore::new().into())
    }

    /// Returns a world whose member has its files in `dir` on `disk`.
    pub(super) fn on_disk(disk: &MemoryFs, dir: &Path) -> Self {
        let mut options = WalOptions::default();
        // Small segments leave little space allocated in advance, so that a full disk shows soon.
        options.segment_bytes = 64 << 10;
        let opened = quorate::internal::open_wal(
            Arc::new(disk.clone()),
            dir,
            cluster(),
            member_id(),
            options,
        );
        Self::with_storage(opened.unwrap().into())
    }

    fn with_storage(storage: Storage) -> Self {
        let mut hosts = world::World::default();
        let config = Config::founding(cluster(), member_id(), [member_id()])
            .found_at_once(true)
            .build()
            .unwrap();
        let builder = Host::builder(config).simulated(hosts.clock(), hosts.entropy());
        hosts.servers.insert(member_id(), Server::new(builder.open(storage).unwrap()));
        let mut world = Self { hosts, tasks: Vec::new() };
        world.set_step_ms(20);
        // The member first listens for an existing cluster, and then elects itself.
        world.run(5);
        world
    }

    /// Sets the time between two turns, and so that of a round trip.
    pub(super) fn set_step_ms(&mut self, step_ms: u64) {
        self.hosts.step_time = Duration::from_millis(step_ms);
    }

    /// Returns the size of all messages to and from workers.
    pub(super) fn bytes(&self) -> u64 {
        self.hosts.worker_bytes()
    }

    /// Returns a new service on the member itself.
    pub(super) fn local(&self) -> Service {
        Service::new(self.hosts.client(member_id()))
    }

    /// Starts a worker, and returns a new service on it.
    pub(super) fn worker(&mut self) -> Service {
        // The last argument is the limit on the size of a message.
        let host = ClientHost::new(cluster(), [member_id()], usize::MAX).unwrap();
        let host = host.simulated(self.hosts.clock(), self.hosts.entropy());
        let service = Service::new(host.client());
        self.hosts.workers.insert(self.hosts.workers.len().to_string(), host);
        service
    }

    /// Returns a service on the member and one on a new worker. Each has run a job for long enough
    /// to write the report of its session. A service does that once, and it must not count towards
    /// a measurement.
    pub(super) fn warm_services(&mut self) -> [Service; 2] {
        [self.local(), self.worker()].map(|service| {
            let job = service.with_lock("/warm-up", |_| service.sleep(Duration::from_secs(2)));
            self.wait(job).unwrap().unwrap();
            service
        })
    }

    pub(super) fn spawn(&mut self, task: impl Future + 'static) {
        self.tasks.push(self.hosts.executor.spawn(async { drop(task.await) }));
    }

    #[track_caller]
    pub(super) fn wait<T>(&mut self, future: impl Future<Output = T>) -> T {
        self.hosts.finish(future)
    }

    /// Runs for `seconds`, and returns the bytes that were sent to and from workers meanwhile.
    pub(super) fn run(&mut self, seconds: u64) -> u64 {
        let before = self.bytes();
        self.hosts.run_for(Duration::from_secs(seconds));
        self.bytes() - before
    }

    /// Returns the requests of all clients during `action`.
    pub(super) fn cost<T>(&mut self, action: impl FnOnce(&mut Self) -> T) -> Cost {
        let before = self.total();
        // The output stays alive until after the count, so that requests caused by dropping it are
        // not included.
        let _output = action(self);
        let after = self.total();
        Cost { writes: after.writes - before.writes, reads: after.reads - before.reads }
    }

    /// Returns all requests so far. Only a remote client can ask for them, so the first worker must
    /// exist.
    fn total(&mut self) -> Cost {
        // Requests that no call waits for may still be on their way.
        for _ in 0..3 {
            self.step();
        }
        let clients = self
            .wait(quorate::internal::client_loads(&self.hosts.workers["0"].client()))
            .unwrap()
            .clients;
        Cost {
            writes: clients.iter().map(|client| client.load.writes).sum(),
            reads: clients.iter().map(|client| client.load.reads).sum(),
        }
    }

    /// Gives each task and each host one turn.
    pub(super) fn step(&mut self) {
        self.hosts.step();
    }
}

impl Count {
    pub(super) fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Relaxed);
    }

    pub(super) fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

fn cluster() -> ClusterId {
    ClusterId::named("cost")
}

fn member_id() -> NodeId {
    NodeId::new(1).unwrap()
}
