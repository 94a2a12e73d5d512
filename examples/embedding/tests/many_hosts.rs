//! Runs 1,000 hosts on one runtime, or 100 at the short length. This is the only test of its
//! process, because it counts threads.
#![cfg(target_os = "linux")]

use std::{
    collections::BTreeMap,
    fs,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use quorate::{
    Bytes, ClusterId, Config, NodeId, Service,
    client::Clock,
    driver::{Host, Inbox},
    store::{Batch, BoxError, MemoryStore, Store},
};
use testkit::length;
use tokio::{
    runtime::{self, Handle},
    time::{Instant, sleep},
};

const MEMBERS: u64 = 5;
const DISK_THREADS: usize = 6;

/// A store on an async database. Blocking on it panics on a thread that runs tasks.
struct AsyncStore(MemoryStore, Handle);

impl Store for AsyncStore {
    fn load(&mut self) -> Result<BTreeMap<u64, Bytes>, BoxError> {
        self.1.block_on(async { self.0.load() })
    }

    fn commit(&mut self, batch: Batch) -> Result<(), BoxError> {
        self.1.block_on(async { self.0.commit(batch) })
    }
}

async fn run(mut host: Host, group: BTreeMap<NodeId, Inbox>) {
    loop {
        let turn = host.turn(host.now());
        assert_eq!(turn.ended, None);
        for message in turn.messages {
            group[&message.to].deliver(host.id(), message.bytes);
        }
        tokio::select! {
            () = host.woken() => {}
            () = sleep(turn.timeout) => {}
        }
    }
}

async fn open_group(name: &str, draws: &Arc<AtomicU64>) -> Vec<Host> {
    let ids = || (1..=MEMBERS).filter_map(NodeId::new);
    let mut hosts = Vec::new();
    for id in ids() {
        let config = Config::founding(ClusterId::named(name), id, ids())
            .found_at_once(true)
            .build()
            .expect("valid");
        let start = Instant::now();
        let runtime = Handle::current();
        let clock = Clock::new(move || start.elapsed());
        let draws = Arc::clone(draws);
        let entropy = move || u128::from(draws.fetch_add(1, Ordering::Relaxed)).to_le_bytes();
        let host = Host::builder(config)
            .disk_jobs(move |job| drop(runtime.spawn_blocking(job)))
            .simulated(clock, entropy)
            .open_async(AsyncStore(MemoryStore::new(), Handle::current()));
        hosts.push(host.await.expect("it opens"));
    }
    hosts
}

#[test]
fn a_thousand_hosts_and_their_disk_work_need_at_most_eight_threads() {
    let groups = length::pick(20, 200);
    // The paused clock keeps a slow machine from causing elections.
    let mut runtime = runtime::Builder::new_current_thread();
    runtime.enable_time().start_paused(true).max_blocking_threads(DISK_THREADS);
    runtime.build().expect("a runtime").block_on(async {
        let draws = Arc::default();
        let mut services = Vec::new();
        for number in 0..groups {
            let hosts = open_group(&format!("group {number}"), &draws).await;
            let inboxes: BTreeMap<_, _> =
                hosts.iter().map(|host| (host.id(), host.inbox())).collect();
            for host in hosts {
                services.push(Service::new(host.client()));
                tokio::spawn(run(host, inboxes.clone()));
            }
        }
        assert_eq!(services.len() as u64, groups * MEMBERS);
        let key = |position: usize| format!("/{position}");
        let writes = services.iter().enumerate().map(|(position, one)| one.put(key(position), "x"));
        for write in writes.collect::<Vec<_>>() {
            write.await.expect("every host writes");
        }
        let threads = fs::read_dir("/proc/self/task").expect("it is Linux").count();
        assert!(threads <= 8, "{threads} threads, including the two of the test harness");
    });
}
