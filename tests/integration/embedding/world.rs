//! Three self-healing servers and their workers in virtual time, on one loop.

use std::{
    collections::{BTreeMap, VecDeque},
    pin::pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use quorate::{
    Bytes, Client, ClusterId, Config, Host, Identities, NodeId,
    client::Clock,
    driver::{AnyHost, ClientHost, Probes},
    node::Status,
    store::MemoryStore,
};

pub(super) const STEP: Duration = Duration::from_millis(5);
pub(super) const SECOND: Duration = Duration::from_secs(1);

pub(super) type Job = Box<dyn FnOnce() + Send>;

#[derive(Default)]
pub(super) struct World {
    pub(super) micros: Arc<AtomicU64>,
    draws: Arc<AtomicU64>,
    pub(super) servers: BTreeMap<NodeId, Server>,
    pub(super) stores: BTreeMap<NodeId, MemoryStore>,
    pub(super) workers: BTreeMap<&'static str, ClientHost>,
    /// The size above which the transport drops messages, without having declared that.
    pub(super) drops_above: Option<usize>,
    /// Each reply callback that a server still has holds a clone.
    pub(super) routes: Arc<()>,
    /// The number of times that the workers have reconnected. Earlier callbacks lead nowhere.
    pub(super) reconnections: Arc<AtomicU64>,
}

pub(super) struct Server {
    pub(super) host: Host,
    pub(super) probes: Probes,
    jobs: Arc<Mutex<VecDeque<Job>>>,
    pub(super) is_disk_hung: bool,
    /// The time of other work after each turn.
    pub(super) work: Duration,
    pub(super) busy_until: Duration,
}

pub(super) fn numbers() -> [NodeId; 3] {
    [1, 2, 3].map(|number| NodeId::new(number).unwrap())
}

impl World {
    pub(super) fn ready() -> Self {
        let mut world = Self::default();
        numbers().into_iter().for_each(|number| world.start(number));
        world.await_ready();
        world
    }

    pub(super) fn await_ready(&mut self) {
        self.until(|world| {
            world.servers.values().all(|server| server.host.node().status().check_ready().is_ok())
        });
    }

    pub(super) fn now(&self) -> Duration {
        Duration::from_micros(self.micros.load(SeqCst))
    }

    pub(super) fn clock(&self) -> Clock {
        let micros = Arc::clone(&self.micros);
        Clock::new(move || Duration::from_micros(micros.load(SeqCst)))
    }

    pub(super) fn entropy(&self) -> impl FnMut() -> [u8; 16] + Send + use<> {
        let draws = Arc::clone(&self.draws);
        move || u128::from(draws.fetch_add(1, SeqCst)).to_le_bytes()
    }

    /// Starts a server, or restarts it.
    pub(super) fn start(&mut self, number: NodeId) {
        self.servers.remove(&number);
        let config = Config::founding(ClusterId::named("world"), number, numbers());
        let jobs = Arc::<Mutex<VecDeque<_>>>::default();
        let queue = Arc::clone(&jobs);
        let host = Host::builder(config.seed(number.as_u64()).build().unwrap())
            .self_healing()
            .simulated(self.clock(), self.entropy())
            .disk_jobs(move |job| queue.lock().unwrap().push_back(job))
            .open(self.stores.entry(number).or_default().clone())
            .unwrap();
        let probes = host.probes();
        let zero = Duration::ZERO;
        let server =
            Server { host, probes, jobs, is_disk_hung: false, work: zero, busy_until: zero };
        self.servers.insert(number, server);
    }

    pub(super) fn new_worker(&self) -> ClientHost {
        let host = ClientHost::new(ClusterId::named("world"), numbers(), 1_200).unwrap();
        host.simulated(self.clock(), self.entropy())
    }

    pub(super) fn start_worker(&mut self, name: &'static str) -> Client {
        let host = self.new_worker();
        self.workers.entry(name).or_insert(host).client()
    }

    pub(super) fn server(&mut self, number: NodeId) -> &mut Server {
        self.servers.get_mut(&number).unwrap()
    }

    pub(super) fn client(&self, number: NodeId) -> Client {
        self.servers[&number].host.client()
    }

    pub(super) fn status(&self, number: NodeId) -> Status {
        self.servers[&number].host.node().status()
    }

    /// Returns the number of the leader, and then those of the followers.
    pub(super) fn roles(&self) -> [NodeId; 3] {
        let mut numbers = numbers();
        numbers.sort_by_key(|number| !self.servers[number].host.node().is_leader());
        numbers
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        let end = self.now() + time;
        self.until(|world| world.now() >= end);
    }

    /// Runs until `is_done`, and returns the time that it took.
    #[track_caller]
    pub(super) fn until(&mut self, mut is_done: impl FnMut(&Self) -> bool) -> Duration {
        let start = self.now();
        while !is_done(self) {
            assert!(self.now() < start + 120 * SECOND, "it does not happen");
            self.step();
        }
        self.now() - start
    }

    #[track_caller]
    pub(super) fn finish<T>(&mut self, future: impl IntoFuture<Output = T>) -> T {
        let mut future = pin!(future.into_future());
        let mut output = None;
        self.until(|_| {
            if let Poll::Ready(ready) =
                future.as_mut().poll(&mut Context::from_waker(Waker::noop()))
            {
                output = Some(ready);
            }
            output.is_some()
        });
        output.unwrap()
    }

    pub(super) fn may_stop(&mut self, number: NodeId) -> Result<(), String> {
        let probes = self.servers[&number].probes.clone();
        self.finish(probes.may_stop_async())
    }

    fn step(&mut self) {
        self.micros.fetch_add(STEP.as_micros() as u64, SeqCst);
        let now = self.now();
        let mut sent = Vec::new();
        for (&number, server) in &mut self.servers {
            let job = || server.jobs.lock().unwrap().pop_front();
            std::iter::from_fn(job)
                .take(if server.is_disk_hung { 0 } else { 9 })
                .for_each(|job| job());
            if now >= server.busy_until {
                server.busy_until = now + server.work;
                sent.extend(turn(&mut server.host).map(|(to, bytes)| (number, to, bytes)));
            }
        }
        for (from, to, bytes) in sent {
            assert!(numbers().contains(&to), "{to} is no server");
            let fits = self.drops_above.is_none_or(|limit| bytes.len() <= limit);
            if let Some(server) = self.servers.get(&to).filter(|_| fits) {
                server.host.step(from, bytes);
            }
        }
        for (name, worker) in &mut self.workers {
            for (to, bytes) in turn(worker) {
                let Some(server) = self.servers.get(&to) else { continue };
                let back = (worker.inbox(), Arc::clone(&self.routes));
                let reconnections = Arc::clone(&self.reconnections);
                let connection = reconnections.load(SeqCst);
                let reply = move |bytes| {
                    let (inbox, _route) = &back;
                    if reconnections.load(SeqCst) == connection {
                        inbox.deliver(to, bytes);
                    }
                };
                server.host.inbox().deliver_from_worker(name, Identities::none(), bytes, reply);
            }
        }
    }
}

fn turn<H: AnyHost>(host: &mut H) -> impl Iterator<Item = (NodeId, Bytes)> + use<H> {
    host.turn(host.now()).messages.into_iter().map(|message| (message.to, message.bytes))
}
