//! A cluster on stores that crash between the steps of compactions and of split writes.
//!
//! A `Store` may limit the size of a commit, so one write of the log can take several. Each of
//! three members crashes after a random number of commits, and restarts on the same records. Every
//! acknowledged znode must survive, and the stores must not accumulate obsolete records.

use std::{collections::BTreeMap, time::Duration};

use fixtures::world::{World, numbers};
use quorate::{
    Bytes, ClusterId, Config, Consistency, NodeId, Path,
    client::Completion,
    driver::Host,
    options::Limits,
    store::{Batch, BoxError, MemoryStore, Store},
    tree::CreateMode,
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
    world: World,
    random: SplitMix,
    crashes: usize,
}

impl Cluster {
    fn new(seed: u64) -> Self {
        let mut world = World::default();
        world.step_time = Duration::from_millis(10);
        world.turns_per_step = 3;
        let mut cluster = Self { world, random: SplitMix(seed), crashes: 0 };
        for id in numbers() {
            cluster.start(id);
        }
        cluster
    }

    /// Starts or restarts a member, with limits so small that it compacts its log often. Its store
    /// crashes after 10 to 159 commits.
    fn start(&mut self, id: NodeId) {
        let mut limits = Limits::default();
        limits.payload_bytes_max = 30_000;
        limits.pending_bytes_max = 96_000;
        limits.snapshot_log_bytes = 100_000;
        limits.log_tail_bytes_max = 200_000;
        limits.history_count_max = 4;
        let config = Config::founding(ClusterId::named("compaction"), id, numbers())
            .found_at_once(true)
            .limits(limits);
        let commits_left = 10 + self.random.below(150);
        let records = self.world.stores.entry(id).or_default().clone();
        let builder = Host::builder(config.build().expect("valid"));
        self.world.add(builder, Crashing { records, commits_left });
    }

    /// Runs all members for 10 ms, and restarts those that crash.
    fn step(&mut self) {
        self.world.step();
        for id in numbers() {
            if let Some(ended) = &self.world.servers[&id].ended {
                assert!(ended.to_string().contains("crashed"), "{ended}");
                self.crashes += 1;
                self.start(id);
            }
        }
    }

    /// Runs until `call` completes, and returns `None` if it has failed, as it may in a crash.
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
            let client = cluster.world.client(numbers()[number % 3]);
            let create = client.create(&path, "value", CreateMode::Persistent);
            if number % 20 == 0 {
                // These fill the log, and make writes that need several commits.
                (0..3).for_each(|_| drop(client.set(&path, vec![7; 30_000], None)));
            }
            written.extend(cluster.finish(create).map(|_| path));
        }
        // The run proves something only if most writes have succeeded, and members have crashed.
        assert!(written.len() > 300 && cluster.crashes > 8, "seed {seed}");
        for id in numbers() {
            // The linearizable read makes the member catch up before its view is taken. A crash can
            // fail either call, so they are retried.
            let view = loop {
                let client = cluster.world.client(id);
                let read = client.exists(&Path::root(), Consistency::Linearizable);
                let view = cluster.finish(read).and_then(|_| cluster.finish(client.view()));
                if let Some(view) = view {
                    break view;
                }
            };
            assert!(written.iter().all(|path| view.stat(path).unwrap().is_some()), "seed {seed}");
            // Without the removal of obsolete records, the 400 creates would have left more than
            // this.
            let records = cluster.world.stores[&id].clone().load().unwrap().len();
            assert!(records < 200, "seed {seed}: {records} records");
        }
    }
}
