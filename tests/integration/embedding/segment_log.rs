//! The metadata of a streaming log, on the transport of the example `own_transport`.
//!
//! Each topic has one writer at a time, which seals the previous segment, fills the next one, and
//! resigns. Server 1 founds the cluster, and the others join through a running server. Each server
//! has a thread and a runtime of its own, so that the test can freeze or kill it.

#[path = "../../../examples/own_transport/network.rs"]
mod network;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{Arc, Mutex, mpsc},
    thread,
    time::Duration,
};

use quorate::{
    ClusterId, Config, Host, NodeId, Path, Service, Term,
    service::FailurePolicy,
    store::MemoryStore,
    tree::{List, Op, Txn},
};
use testkit::{ports, wait};
use tokio::{net::TcpListener, runtime, sync::oneshot, time::sleep};

use self::network::{FRAME_BYTES_MAX, Outcome, admit};
use super::SECOND;

const TOPICS: usize = 2;

/// The segments' files, which are outside the cluster.
#[derive(Default)]
struct Files {
    /// The highest fencing token and the length of each segment, by topic.
    topics: [(u64, BTreeMap<u64, u64>); TOPICS],
    /// The servers that have completed a segment since the test last cleared this.
    writers: BTreeSet<u64>,
}

type Shared = Arc<Mutex<Files>>;

async fn write_segment(service: Service, term: Term, topic: usize, files: Shared) -> Outcome {
    let token = term.token().as_u64();
    let head = Path::new(&format!("/topics/{topic}/head"))?;
    let previous: u64 = match service.get(&head).await? {
        Some(text) => std::str::from_utf8(&text)?.parse()?,
        None => 0,
    };
    let length = {
        // From here on, the files refuse the previous writer.
        let (highest, lengths) = &mut files.lock().unwrap().topics[topic];
        *highest = token.max(*highest);
        lengths.get(&previous).copied().unwrap_or(0)
    };
    let sealed = Path::new(&format!("/topics/{topic}/sealed/{previous}"))?;
    term.txn(Txn::all([
        Op::Put { path: sealed, data: length.to_string().into() },
        Op::Put { path: head, data: (previous + 1).to_string().into() },
    ]))
    .await?;

    for _ in 0..10 {
        {
            let (highest, lengths) = &mut files.lock().unwrap().topics[topic];
            if token == *highest {
                *lengths.entry(previous + 1).or_default() += 1;
            }
        }
        sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

async fn write_topic(service: Service, server: u64, topic: usize, files: Shared) {
    let job = |term| write_segment(service.clone(), term, topic, Arc::clone(&files));
    while service.lead(format!("/topics/{topic}/writer"), job).await.is_ok() {
        files.lock().unwrap().writers.insert(server);
    }
}

/// A running server. Dropping it kills the server.
struct Server {
    service: Service,
    runtime: runtime::Handle,
    stop: Option<oneshot::Sender<()>>,
    thread: Option<thread::JoinHandle<()>>,
}

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.stop.take());
        self.thread.take().unwrap().join().unwrap();
    }
}

#[derive(Default)]
struct Log {
    files: Shared,
    addresses: BTreeMap<u64, SocketAddr>,
    stores: BTreeMap<u64, MemoryStore>,
    servers: BTreeMap<u64, Server>,
}

impl Log {
    /// Starts a server that knows no address but its own.
    fn start(&mut self, number: u64) {
        let id = NodeId::new(number).unwrap();
        let is_new = !self.addresses.contains_key(&number);
        let address = *self.addresses.entry(number).or_insert_with(ports::socket_address);
        let cluster = ClusterId::named("log");
        let config = match number {
            1 => Config::founding(cluster, id, [id]).found_at_once(is_new),
            _ => Config::joining(cluster, id),
        };
        let builder = Host::builder(config.frame_bytes_max(FRAME_BYTES_MAX).build().unwrap());
        let store = self.stores.entry(number).or_default().clone();
        let host = builder.self_healing().open(store).unwrap();
        let service = Service::with_ttl(host.client(), 3 * SECOND)
            .with_failure_policy(FailurePolicy::restart(|_| ()));

        let runtime = runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let listener = runtime.block_on(TcpListener::bind(address)).unwrap();
        runtime.spawn(network::run(host, listener));
        for topic in 0..TOPICS {
            runtime.spawn(write_topic(service.clone(), number, topic, Arc::clone(&self.files)));
        }
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel();
        let thread = thread::spawn(move || drop(runtime.block_on(stopped)));
        let server = Server { service, runtime: handle, stop: Some(stop), thread: Some(thread) };
        self.servers.insert(number, server);
    }

    /// Lets the server `seed` admit the server `number`.
    fn join(&self, number: u64, seed: u64) {
        let service = &self.servers[&seed].service;
        let runtime = runtime::Builder::new_current_thread().build().unwrap();
        let id = NodeId::new(number).unwrap();
        wait::until_ok("the join", || {
            runtime.block_on(admit(service, id, self.addresses[&number]))
        });
    }

    /// Waits until each of `servers` has written a segment and votes, and checks all segments.
    fn settle(&self, servers: &[u64]) {
        self.files.lock().unwrap().writers.clear();
        for number in servers {
            wait::until("a segment and a vote", || {
                let status = self.servers[number].service.client().status().wait().unwrap();
                status.members.get(&status.id).is_some_and(|member| member.voter)
                    && self.files.lock().unwrap().writers.contains(number)
            });
        }
        let service = &self.servers[&servers[0]].service;
        for topic in 0..TOPICS {
            let sealed = Path::new(&format!("/topics/{topic}/sealed")).unwrap();
            let segments: Vec<_> = wait::until_ok("the sealed segments", || {
                service.scan(List::of(sealed.clone()).with_data()).wait()?.blocking().collect()
            });
            let lengths = &self.files.lock().unwrap().topics[topic].1;
            for segment in segments {
                let length = lengths.get(&segment.name.parse().unwrap()).unwrap_or(&0);
                assert_eq!(segment.data.unwrap(), length.to_string(), "{}", segment.name);
            }
        }
    }
}

#[test]
fn sealed_segments_keep_their_length_through_joins_a_freeze_a_full_restart_and_lost_disks() {
    let mut log = Log::default();
    for number in 1..=3 {
        log.start(number);
        log.join(number, 1.max(number - 1));
    }
    log.settle(&[1, 2, 3]);

    let (thaw, frozen) = mpsc::channel::<()>();
    log.servers[&1].runtime.spawn(async move { frozen.recv() });
    log.settle(&[2, 3]);
    drop(thaw);
    log.settle(&[1, 2, 3]);

    // These two can find each other only through their own trees.
    log.servers.clear();
    log.start(2);
    log.start(3);
    log.settle(&[2, 3]);
    log.start(1);
    log.settle(&[1, 2, 3]);

    for (number, seed) in [(1, 2), (2, 3)] {
        log.servers.remove(&number);
        log.stores.remove(&number);
        log.start(number);
        log.join(number, seed);
        log.settle(&[1, 2, 3]);
    }
}
