//! A cluster on stores that crash between the steps of compactions and of split writes.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use quorate::{
    Bytes, ClusterId, Config, Consistency, CreateMode, Limits, NodeId, Now, Path,
    client::{Clock, Completion},
    driver::Host,
    store::{Batch, BoxError, MemoryStore, Store},
};
use testkit::random::SplitMix;

/// A store that fails after some commits.
struct Crashing {
    records: MemoryStore,
    commits_left: u64,
}

impl Store for Crashing {
    fn load(&mut self) -> Result<BTreeMap<u64, Bytes>, BoxError> {
        self.records.load()
    }

    fn commit(&mut self, batch: Batch) -> Result<(), BoxError> {
        self.commits_left = self.commits_left.checked_sub(1).ok_or("crashed")?;
        self.records.commit(batch)
    }

    fn commit_bytes_max(&self) -> usize {
        100_000
    }
}

struct Cluster {
    hosts: Vec<Host>,
    stores: [MemoryStore; 3],
    micros: Arc<AtomicU64>,
    random: SplitMix,
    crashes: usize,
}

impl Cluster {
    fn new(seed: u64) -> Self {
        let mut cluster = Self {
            hosts: Vec::new(),
            stores: Default::default(),
            micros: Arc::default(),
            random: SplitMix(seed),
            crashes: 0,
        };
        cluster.hosts = (0..3).map(|at| cluster.open(at)).collect();
        cluster
    }

    fn open(&mut self, at: usize) -> Host {
        let mut limits = Limits::default();
        limits.payload_bytes_max = 30_000;
        limits.pending_bytes_max = 96_000;
        limits.snapshot_log_bytes = 100_000;
        limits.log_tail_bytes_max = 200_000;
        limits.history_count_max = 4;
        let ids = [1, 2, 3].map(|id| NodeId::new(id).expect("not 0"));
        let config = Config::founding(ClusterId::named("compaction"), ids[at], ids).limits(limits);
        let commits_left = 10 + self.random.below(150);
        let store = Crashing { records: self.stores[at].clone(), commits_left };
        let micros = Arc::clone(&self.micros);
        let clock = Clock::new(move || Duration::from_micros(micros.load(Relaxed)));
        let host = Host::manual(config.build().expect("valid"), store).expect("the store opens");
        host.simulated(clock, || [1; 16])
    }

    /// Runs all members for 10 ms, and restarts those that crash.
    fn step(&mut self) {
        let micros = self.micros.fetch_add(10_000, Relaxed) + 10_000;
        let now = Now { mono: Duration::from_micros(micros), wall_ms: micros / 1_000 };
        for at in (0..3).cycle().take(9) {
            let from = self.hosts[at].id();
            let turn = self.hosts[at].turn(now);
            for message in turn.messages {
                self.hosts[message.to.as_u64() as usize - 1].step(from, message.bytes);
            }
            if let Some(ended) = turn.ended {
                assert!(ended.to_string().contains("crashed"), "{ended}");
                self.crashes += 1;
                self.hosts[at] = self.open(at);
            }
        }
    }

    fn finish<T>(&mut self, call: Completion<T>) -> Option<T> {
        while !call.is_done() {
            self.step();
        }
        call.wait().ok()
    }
}

#[test]
fn acknowledged_writes_survive_crashes_between_the_commits_of_a_store() {
    for seed in 0..2 {
        let mut cluster = Cluster::new(seed);
        let mut written = Vec::new();
        for number in 0..400 {
            let path: Path = format!("/n{number}").parse().unwrap();
            let client = cluster.hosts[number % 3].client();
            let create = client.create(&path, "value", CreateMode::Persistent);
            if number % 20 == 0 {
                // These fill the log, and make writes that need several commits.
                (0..3).for_each(|_| drop(client.set(&path, vec![7; 30_000], None)));
            }
            written.extend(cluster.finish(create).map(|_| path));
        }
        assert!(written.len() > 300 && cluster.crashes > 8, "seed {seed}");
        for at in 0..3 {
            let view = loop {
                let client = cluster.hosts[at].client();
                let read = client.exists(&Path::root(), Consistency::Linearizable);
                let view = cluster.finish(read).and_then(|_| cluster.finish(client.view()));
                if let Some(view) = view {
                    break view;
                }
            };
            assert!(written.iter().all(|path| view.stat(path).unwrap().is_some()), "seed {seed}");
            let records = cluster.stores[at].load().unwrap().len();
            assert!(records < 200, "seed {seed}: {records} records");
        }
    }
}
