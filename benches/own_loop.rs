//! Compares a `Node` and a `Host` on a loop that sleeps in mio with a `Member`.
//!
//! `cargo bench --bench own_loop -- [DIR]`
//!
//! Each cluster has three members in this process, with logs in `DIR`, on loopback. They take turns
//! in short rounds of single writes on the leader, and then rest. The exit code is 1 if a write
//! takes too long, or if a resting loop makes more passes than it has ticks and messages.
#![expect(clippy::disallowed_methods, reason = "a benchmark measures real time on real threads")]

use std::{
    collections::BTreeMap,
    error::Error,
    net::SocketAddr,
    path::Path,
    process::ExitCode,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
        mpsc::{self, Receiver, Sender},
    },
    task::{Wake, Waker},
    thread,
    time::{Duration, Instant},
};

use fixtures::bench::{disk, measure::percentile, members};
use mio::{Events, Interest, Poll, Token, net::UdpSocket};
use quorate::{
    Bytes, ClusterId, Config, Host, NodeId, Service,
    client::Completion,
    disk::Disk,
    driver::SystemClock,
    node::{Event, Message, Node},
};

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

const ROUNDS: usize = 20;
const WRITES_PER_ROUND: usize = 100;
const RATIO_MAX: f64 = 1.2;
const REST: Duration = Duration::from_secs(5);
const TICK: Duration = Duration::from_millis(50);

fn main() -> ExitCode {
    let Err(error) = run() else { return ExitCode::SUCCESS };
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

fn run() -> Outcome {
    let parent = std::env::args().skip(1).find(|it| !it.starts_with("--"));
    let dir = tempfile::tempdir_in(parent.map_or_else(std::env::temp_dir, Into::into))?;
    println!("{}", disk::machine(dir.path())?);
    let members = members::members(&dir.path().join("members"), 3)?;
    let leader = &members[members::leader(&members)?];
    let mut clusters = [
        ("Node", Cluster::start::<OnNode>(&dir.path().join("nodes"))?),
        ("Host", Cluster::start::<OnHost>(&dir.path().join("hosts"))?),
    ];

    let mut reference_ns = Vec::new();
    for _ in 0..ROUNDS {
        for _ in 0..WRITES_PER_ROUND {
            let started = Instant::now();
            leader.put("/value", "x").wait()?;
            reference_ns.push(started.elapsed().as_nanos() as u64);
        }
        clusters.iter_mut().try_for_each(|(_, cluster)| cluster.measure())?;
    }
    let reference = percentile(&mut reference_ns, 0.5);
    println!("Member: a write takes {reference:.0} us");

    let mut is_met = true;
    for (name, cluster) in &mut clusters {
        let ratio = percentile(&mut cluster.samples_ns, 0.5) / reference;
        let (passes, messages) = cluster.rest();
        let ticks = 3 * (REST.div_duration_f64(TICK) as u64 + 1);
        println!(
            "{name}: {ratio:.2} times as long; at rest, {passes} passes for {ticks} ticks and \
             {messages} messages"
        );
        is_met &= ratio <= RATIO_MAX && passes <= ticks + messages;
    }
    if is_met { Ok(()) } else { Err("a loop has missed its target".into()) }
}

/// Three loops, each on its own thread.
struct Cluster {
    /// The queues through which each loop is asked for a round, and their wakers.
    loops: Vec<(Sender<()>, Waker)>,
    /// The samples of each round. They are empty for a member that does not lead.
    rounds: Receiver<Vec<u64>>,
    samples_ns: Vec<u64>,
    counts: Arc<Counts>,
}

#[derive(Default)]
struct Counts {
    passes: AtomicU64,
    messages: AtomicU64,
}

impl Cluster {
    fn start<A: Api>(dir: &Path) -> Outcome<Self> {
        let mut sockets = BTreeMap::new();
        let mut addresses = BTreeMap::new();
        for id in (1..=3).filter_map(NodeId::new) {
            let socket = UdpSocket::bind("127.0.0.1:0".parse()?)?;
            addresses.insert(id, socket.local_addr()?);
            sockets.insert(id, socket);
        }
        let (results, rounds) = mpsc::channel();
        let mut cluster =
            Self { loops: Vec::new(), rounds, samples_ns: Vec::new(), counts: Arc::default() };
        for (id, mut socket) in sockets {
            let poll = Poll::new()?;
            poll.registry().register(&mut socket, Token(0), Interest::READABLE)?;
            let waker = Waker::from(Arc::new(Bell(mio::Waker::new(poll.registry(), Token(1))?)));
            let config = Config::founding(ClusterId::named("loops"), id, addresses.keys().copied());
            let config = config.found_at_once(true).frame_bytes_max(DATAGRAM_BYTES).build()?;
            let api = A::open(config, &dir.join(id.to_string()), waker.clone())?;
            let (sender, requests) = mpsc::channel();
            cluster.loops.push((sender, waker));
            let (addresses, results, counts) =
                (addresses.clone(), results.clone(), Arc::clone(&cluster.counts));
            let own = Loop { poll, socket, addresses, requests, results, counts };
            thread::spawn(move || own.run(api).map_err(|error| eprintln!("error: {error}")));
        }
        while cluster.samples_ns.is_empty() {
            thread::sleep(TICK);
            cluster.measure()?;
        }
        cluster.samples_ns.clear();
        Ok(cluster)
    }

    fn measure(&mut self) -> Outcome {
        for (requests, waker) in &self.loops {
            requests.send(())?;
            waker.wake_by_ref();
            self.samples_ns.extend(self.rounds.recv()?);
        }
        Ok(())
    }

    /// Returns the passes and the messages of all loops during a rest.
    fn rest(&self) -> (u64, u64) {
        self.counts.passes.store(0, Relaxed);
        self.counts.messages.store(0, Relaxed);
        thread::sleep(REST);
        (self.counts.passes.load(Relaxed), self.counts.messages.load(Relaxed))
    }
}

struct Bell(mio::Waker);

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        let _ = self.0.wake();
    }
}

const DATAGRAM_BYTES: usize = 1_200;

struct Loop {
    poll: Poll,
    socket: UdpSocket,
    addresses: BTreeMap<NodeId, SocketAddr>,
    requests: Receiver<()>,
    results: Sender<Vec<u64>>,
    counts: Arc<Counts>,
}

impl Loop {
    fn run(mut self, mut api: impl Api) -> Outcome {
        let (mut events, mut buffer) = (Events::with_capacity(2), [0; DATAGRAM_BYTES]);
        let (mut samples_ns, mut started) = (Vec::new(), Instant::now());
        loop {
            self.counts.passes.fetch_add(1, Relaxed);
            let send = |it: Message| _ = self.socket.send_to(&it.bytes, self.addresses[&it.to]);
            let (mut timeout, is_written) = api.pass(send)?;
            if is_written {
                samples_ns.push(started.elapsed().as_nanos() as u64);
            }
            if is_written || self.requests.try_recv().is_ok() {
                if api.node().is_leader() && samples_ns.len() < WRITES_PER_ROUND {
                    (started, timeout) = (Instant::now(), Duration::ZERO);
                    api.put()?;
                } else {
                    self.results.send(std::mem::take(&mut samples_ns))?;
                }
            }

            self.poll.poll(&mut events, Some(timeout))?;
            while let Ok((length, source)) = self.socket.recv_from(&mut buffer) {
                let from = self.addresses.iter().find(|it| *it.1 == source).ok_or("a stranger")?;
                self.counts.messages.fetch_add(1, Relaxed);
                api.receive(*from.0, Bytes::copy_from_slice(&buffer[..length]));
            }
        }
    }
}

trait Api: Sized + Send + 'static {
    fn open(config: Config, dir: &Path, waker: Waker) -> Outcome<Self>;
    fn node(&self) -> &Node;
    fn put(&mut self) -> Outcome;
    fn receive(&mut self, from: NodeId, bytes: Bytes);
    /// Returns the time to sleep, and whether the write has completed.
    fn pass(&mut self, send: impl Fn(Message)) -> Outcome<(Duration, bool)>;
}

struct OnNode(Node, Disk, SystemClock);

impl Api for OnNode {
    fn open(config: Config, dir: &Path, _: Waker) -> Outcome<Self> {
        let (node, disk) = Disk::open(config, dir)?;
        Ok(Self(node, disk, SystemClock::start()))
    }

    fn node(&self) -> &Node {
        &self.0
    }

    fn put(&mut self) -> Outcome {
        Ok(self.0.put("/value", "x").map(drop)?)
    }

    fn receive(&mut self, from: NodeId, bytes: Bytes) {
        let _ = self.0.step(from, bytes);
    }

    fn pass(&mut self, send: impl Fn(Message)) -> Outcome<(Duration, bool)> {
        let Self(node, disk, clock) = self;
        let mut is_written = false;
        node.tick(clock.now())?;
        while let Some(ready) = node.ready() {
            ready.messages.into_iter().for_each(&send);
            disk.persist(node, ready.write);
            for event in ready.events {
                let Event::Written { .. } = event else { return Err(format!("{event:?}").into()) };
                is_written = true;
            }
        }
        Ok((node.timeout(clock.now())?, is_written))
    }
}

struct OnHost(Host, Service, Option<Completion<()>>);

impl Api for OnHost {
    fn open(config: Config, dir: &Path, waker: Waker) -> Outcome<Self> {
        let mut host = Host::builder(config).open(dir)?;
        host.set_waker(waker);
        let service = Service::new(host.client());
        Ok(Self(host, service, None))
    }

    fn node(&self) -> &Node {
        self.0.node()
    }

    fn put(&mut self) -> Outcome {
        self.2 = Some(self.1.put("/value", "x"));
        Ok(())
    }

    fn receive(&mut self, from: NodeId, bytes: Bytes) {
        self.0.inbox().deliver(from, bytes);
    }

    fn pass(&mut self, send: impl Fn(Message)) -> Outcome<(Duration, bool)> {
        let Self(host, _, write) = self;
        let turn = host.turn(host.now());
        turn.messages.into_iter().for_each(send);
        let written = write.as_mut().and_then(Completion::try_take).transpose()?;
        Ok((turn.timeout, written.is_some()))
    }
}
