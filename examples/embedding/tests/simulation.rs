//! Runs the loop and the application of `own_loop` and `worker` under turmoil.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    io,
    net::{Ipv4Addr, SocketAddr},
    rc::Rc,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

use embedding::{
    counter,
    udp::{self, DATAGRAM_BYTES, Servers, Socket},
};
use quorate::{
    Client, ClusterId, Config, NodeId,
    client::Clock,
    driver::{ClientHost, Host},
    store::MemoryStore,
};
use turmoil::{Sim, net::UdpSocket};

const SERVERS: [&str; 3] = ["server-1", "server-2", "server-3"];
const PORT: u16 = 7_000;
const SECOND: Duration = Duration::from_secs(1);

/// The state that survives the crashes of simulated hosts.
#[derive(Clone)]
struct World {
    servers: Servers,
    stores: Rc<RefCell<BTreeMap<NodeId, MemoryStore>>>,
    clients: Rc<RefCell<BTreeMap<NodeId, Client>>>,
    draws: Arc<AtomicU64>,
    trace: Trace,
}

#[derive(PartialEq, Eq, Debug)]
enum Event {
    Sent(SocketAddr, Vec<u8>),
    Reported(&'static str, String, u64),
}

#[derive(Clone, Default)]
struct Trace(Arc<Mutex<Vec<(Duration, Event)>>>);

struct TracedSocket(UdpSocket, Trace);

impl Trace {
    fn events(&self) -> std::sync::MutexGuard<'_, Vec<(Duration, Event)>> {
        self.0.lock().expect("no thread has panicked")
    }

    fn record(&self, event: Event) {
        let time = if is_in_virtual_time() { turmoil::elapsed() } else { Duration::ZERO };
        self.events().push((time, event));
    }
}

impl World {
    fn entropy(&self) -> impl FnMut() -> [u8; 16] + Send + use<> {
        let draws = Arc::clone(&self.draws);
        move || u128::from(draws.fetch_add(1, Ordering::Relaxed)).to_le_bytes()
    }

    async fn socket(&self) -> io::Result<TracedSocket> {
        Ok(TracedSocket(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?, self.trace.clone()))
    }

    /// Runs the application, and restarts it after an error as a supervisor would.
    async fn run_application(&self, name: &'static str, client: Client) -> turmoil::Result {
        let report =
            |event: &str, value| self.trace.record(Event::Reported(name, event.into(), value));
        loop {
            let _ = counter::run(client.clone(), report).await;
            tokio::time::sleep(SECOND).await;
        }
    }

    async fn run_server(self, name: &'static str, number: NodeId) -> turmoil::Result {
        let config =
            Config::founding(cluster(), number, self.servers.keys().copied()).found_at_once(true);
        let store = self.stores.borrow_mut().entry(number).or_default().clone();
        let host = Host::builder(config.frame_bytes_max(DATAGRAM_BYTES).build()?)
            .self_healing()
            .simulated(clock(), self.entropy())
            .open(store)?;
        self.clients.borrow_mut().insert(number, host.client());
        let application = self.run_application(name, host.client());
        let socket = self.socket().await?;
        tokio::select! {
            biased;
            ended = udp::run(host, socket, self.servers.clone()) => Err(ended.into()),
            result = application => result,
        }
    }

    async fn run_worker(self) -> turmoil::Result {
        let host = ClientHost::new(cluster(), self.servers.keys().copied(), DATAGRAM_BYTES)?;
        let host = host.simulated(clock(), self.entropy());
        let client = host.client();
        tokio::task::spawn_local(udp::run(host, self.socket().await?, self.servers.clone()));
        self.run_application("worker", client).await
    }

    /// Returns the values of the events of one kind, in order, each with its reporter.
    fn reported(&self, kind: &str) -> Vec<(&'static str, u64)> {
        let trace = self.trace.events();
        let value = |(_, event): &(Duration, Event)| match event {
            Event::Reported(name, event, value) if event == kind => Some((*name, *value)),
            _ => None,
        };
        trace.iter().filter_map(value).collect()
    }

    /// Runs until every instance has seen a later value than all that were written so far.
    fn expect_progress(&self, sim: &mut Sim<'_>, names: &[&str]) {
        let written = self.reported("wrote").last().map_or(0, |(_, value)| *value);
        let deadline = sim.elapsed() + 30 * SECOND;
        let has_progressed = |name: &&str| {
            self.reported("sees").iter().any(|(seer, value)| seer == name && *value > written + 2)
        };
        while !names.iter().all(has_progressed) {
            assert!(sim.elapsed() < deadline, "{names:?} do not pass {written}");
            run_for(sim, SECOND / 2);
        }
    }

    fn voters(&self, sim: &mut Sim<'_>) -> Vec<u64> {
        let mut status = self.clients.borrow().values().next().expect("server 1").status();
        run_for(sim, SECOND / 2);
        let status = status.try_take().expect("a response").expect("it runs");
        let voters = status.members.into_iter().filter(|(_, member)| member.voter);
        voters.map(|(id, _)| id.as_u64()).collect()
    }
}

impl Socket for TracedSocket {
    fn send(&self, datagram: &[u8], to: SocketAddr) {
        self.1.record(Event::Sent(to, datagram.to_vec()));
        let _ = self.0.try_send_to(datagram, to);
    }

    async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
        self.0.recv_from(buffer).await
    }
}

fn cluster() -> ClusterId {
    ClusterId::named("simulation")
}

/// Returns the current host's view of the simulation's time since the Unix epoch.
fn clock() -> Clock {
    let start = tokio::time::Instant::now();
    let epoch = turmoil::since_epoch().expect("it runs in a simulation");
    let latest = Mutex::new(epoch);
    Clock::new(move || {
        let mut latest = latest.lock().expect("no thread has panicked");
        if is_in_virtual_time() {
            *latest = epoch + start.elapsed();
        }
        *latest
    })
}

/// Returns `false` while a crash drops a host. That happens outside its runtime, where tokio and
/// turmoil tell the real time.
fn is_in_virtual_time() -> bool {
    tokio::runtime::Handle::try_current().is_ok()
}

fn run_for(sim: &mut Sim<'_>, time: Duration) {
    let end = sim.elapsed() + time;
    while sim.elapsed() < end {
        sim.step().expect("no host fails");
    }
}

/// Runs a cluster through a partition, restarts and a lost disk, and returns the trace.
fn run(seed: u64) -> Vec<(Duration, Event)> {
    let mut sim = turmoil::Builder::new()
        .rng_seed(seed)
        .epoch(SystemTime::UNIX_EPOCH + 1_700_000_000 * SECOND)
        .simulation_duration(600 * SECOND)
        .tick_duration(Duration::from_millis(5))
        .max_message_latency(Duration::from_millis(60))
        .build();
    let numbers = || (1..).filter_map(NodeId::new);
    let world = World {
        servers: numbers().zip(SERVERS.map(|name| (sim.lookup(name), PORT).into())).collect(),
        stores: Rc::default(),
        clients: Rc::default(),
        draws: Arc::new(AtomicU64::new(seed << 32)),
        trace: Trace::default(),
    };
    for (number, name) in numbers().zip(SERVERS) {
        let world = world.clone();
        sim.host(name, move || world.clone().run_server(name, number));
    }
    let for_worker = world.clone();
    sim.host("worker", move || for_worker.clone().run_worker());
    let all = [SERVERS[0], SERVERS[1], SERVERS[2], "worker"];
    world.expect_progress(&mut sim, &all);

    all[1..].iter().for_each(|other| sim.partition(all[0], *other));
    world.expect_progress(&mut sim, &all[1..]);
    all[1..].iter().for_each(|other| sim.repair(all[0], *other));
    sim.bounce(all[1]);
    sim.bounce("worker");
    world.expect_progress(&mut sim, &all);

    sim.crash(all[2]);
    world.stores.borrow_mut().pop_last();
    sim.bounce(all[2]);
    world.expect_progress(&mut sim, &all);
    let is_healed = |voters: &[u64]| matches!(voters, [1, 2, new] if *new > 3 && new % 1_000 == 3);
    assert!((0..40).any(|_| is_healed(&world.voters(&mut sim))), "server 3 does not vote again");
    // The new member counts: the quorum needs it now.
    sim.crash(all[0]);
    world.expect_progress(&mut sim, &all[1..]);

    let mut written: Vec<u64> = world.reported("wrote").iter().map(|(_, value)| *value).collect();
    written.sort_unstable();
    assert!(written.windows(2).all(|pair| pair[0] < pair[1]), "two leaders wrote the same value");
    // A host sends its queued packets when it is dropped, which works only within the simulation.
    for name in all {
        sim.crash(name);
    }
    std::mem::take(&mut world.trace.events())
}

#[test]
fn a_seed_gives_the_same_trace_through_partitions_restarts_and_a_lost_disk() {
    let trace = run(1);
    assert!(trace == run(1), "the traces differ");
    assert!(trace != run(2), "the seed has no effect");
}
