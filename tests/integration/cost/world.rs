//! One member and its workers, on a network that counts bytes.

use std::{
    path::Path,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
        mpsc,
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use futures_util::{FutureExt, StreamExt, future::LocalBoxFuture, stream::FuturesUnordered};
use quorate::{
    Bytes, ClusterId, Config, Host, Identities, NodeId, Service,
    client::Clock,
    driver::{ClientHost, Storage},
    store::MemoryStore,
    wal::{MemoryFs, Wal, WalOptions},
};

pub(super) struct World {
    member: Host,
    workers: Vec<Worker>,
    millis: Count,
    draws: Count,
    tasks: FuturesUnordered<LocalBoxFuture<'static, ()>>,
    /// The time between two turns, and so that of a round trip.
    pub(super) step_ms: u64,
    /// The size of all messages to and from workers.
    pub(super) bytes: u64,
}

struct Worker {
    host: ClientHost,
    sender: mpsc::Sender<Bytes>,
    inbox: mpsc::Receiver<Bytes>,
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
        options.segment_bytes = 64 << 10;
        let opened = Wal::open_with(Arc::new(disk.clone()), dir, cluster(), member_id(), options);
        Self::with_storage(opened.unwrap().into())
    }

    fn with_storage(storage: Storage) -> Self {
        let millis = Count::default();
        let draws = Count::default();
        let config = Config::founding(cluster(), member_id(), [member_id()]).build().unwrap();
        let builder = Host::builder(config).simulated(clock(&millis), entropy(&draws));
        let mut world = Self {
            member: builder.open(storage).unwrap(),
            workers: Vec::new(),
            millis,
            draws,
            tasks: FuturesUnordered::new(),
            step_ms: 20,
            bytes: 0,
        };
        world.run(5);
        world
    }

    pub(super) fn local(&self) -> Service {
        Service::new(self.member.client())
    }

    pub(super) fn worker(&mut self) -> Service {
        let host = ClientHost::new(cluster(), [member_id()], usize::MAX).unwrap();
        let host = host.simulated(clock(&self.millis), entropy(&self.draws));
        let service = Service::new(host.client());
        let (sender, inbox) = mpsc::channel();
        self.workers.push(Worker { host, sender, inbox });
        service
    }

    /// Returns services on the member and on a worker that have written the records of their
    /// sessions, which each does once.
    pub(super) fn warm_services(&mut self) -> [Service; 2] {
        [self.local(), self.worker()].map(|service| {
            let job = service.with_lock("/warm-up", |_| service.sleep(Duration::from_secs(2)));
            self.wait(job).unwrap().unwrap();
            service
        })
    }

    pub(super) fn spawn(&mut self, task: impl Future + 'static) {
        self.tasks.push(task.map(drop).boxed_local());
    }

    #[track_caller]
    pub(super) fn wait<T>(&mut self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        for _ in 0..10_000 {
            if let Some(output) = future.as_mut().now_or_never() {
                return output;
            }
            self.step();
        }
        panic!("the future has not completed");
    }

    /// Returns the bytes of the next `seconds`.
    pub(super) fn run(&mut self, seconds: u64) -> u64 {
        let before = self.bytes;
        for _ in 0..seconds * 1_000 / self.step_ms {
            self.step();
        }
        self.bytes - before
    }

    /// Returns the requests of all clients during `action`.
    pub(super) fn cost<T>(&mut self, action: impl FnOnce(&mut Self) -> T) -> Cost {
        let before = self.total();
        let _output = action(self);
        let after = self.total();
        Cost { writes: after.writes - before.writes, reads: after.reads - before.reads }
    }

    fn total(&mut self) -> Cost {
        // Requests that no call waits for may still be on their way.
        for _ in 0..3 {
            self.step();
        }
        let clients = self.wait(self.workers[0].host.client().client_loads()).unwrap().clients;
        Cost {
            writes: clients.iter().map(|client| client.load.writes).sum(),
            reads: clients.iter().map(|client| client.load.reads).sum(),
        }
    }

    /// Gives each task and each host one turn.
    pub(super) fn step(&mut self) {
        self.millis.add(self.step_ms);
        let mut context = Context::from_waker(Waker::noop());
        while self.tasks.poll_next_unpin(&mut context) == Poll::Ready(Some(())) {}
        drop(self.member.turn(self.member.now()));
        for (index, Worker { host, sender, inbox }) in self.workers.iter_mut().enumerate() {
            for bytes in inbox.try_iter() {
                self.bytes += bytes.len() as u64;
                host.step(member_id(), bytes);
            }
            for message in host.turn(host.now()).messages {
                self.bytes += message.bytes.len() as u64;
                let sender = sender.clone();
                let reply = move |bytes| drop(sender.send(bytes));
                let name = index.to_string();
                // The worker repeats a message that a full inbox has dropped.
                let _ = self.member.inbox().deliver_from_worker(
                    &name,
                    Identities::none(),
                    message.bytes,
                    reply,
                );
            }
        }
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

fn clock(millis: &Count) -> Clock {
    let millis = millis.clone();
    Clock::new(move || Duration::from_millis(millis.get()))
}

fn entropy(draws: &Count) -> impl FnMut() -> [u8; 16] + Send + use<> {
    let draws = draws.clone();
    move || {
        draws.add(1);
        u128::from(draws.get())
            .wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)
            .to_le_bytes()
    }
}
