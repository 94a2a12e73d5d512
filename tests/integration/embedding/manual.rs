//! Hosts without a transport, and hosts on a `Store`.
//!
//! A manual host has no thread or transport: the test turns it, and carries its messages. The
//! `limit` of `run_until` and `finish` is the size of the largest message that is delivered. It is
//! 0 for a single member, which sends no messages. The later tests run hosts on a `Driver`, which
//! turns them on its own thread.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use quorate::{
    Bytes, ClusterId, Config, NodeId, Service,
    client::Completion,
    driver::{Driver, Host, HostError, Inbox, MemoryNetwork, MemoryTransport, Transport},
    node::Message,
    options::{ConfigBuilder, Limits},
    status::Ended,
    store::{Batch, BoxError, MemoryStore, Store},
    tree::CreateMode,
    wal::{Wal, WalOptions},
};
use testkit::wait;

/// Returns the configuration of member `id` in a cluster of the founders 1 to `members`. Its
/// request timeout is 60 s, so that a busy machine fails no call. `found_at_once` skips the seconds
/// for which founders listen for an existing cluster.
pub(super) fn config(id: u64, members: u64) -> ConfigBuilder {
    let ids = (1..=members).filter_map(NodeId::new);
    let config = Config::founding(ClusterId::named("manual"), NodeId::new(id).unwrap(), ids);
    config.found_at_once(true).limits(fixtures::cluster::patient_limits())
}

/// Turns the hosts on this thread until `is_done`. Messages above `limit` are dropped.
pub(super) fn run_until(
    hosts: &mut [Host],
    limit: usize,
    mut is_done: impl FnMut(&mut [Host]) -> bool,
) {
    let deadline = hosts[0].now().mono + wait::DEADLINE;
    while !is_done(hosts) {
        assert!(hosts[0].now().mono < deadline, "timed out: {:?}", hosts[0].node().status());
        // Only the first host can end the wait below, so the wait is short for the sake of the
        // others.
        let mut timeout = Duration::from_millis(5);
        for at in 0..hosts.len() {
            let turn = hosts[at].turn(hosts[at].now());
            // Only a host with a transport returns background tasks for its caller to run.
            timeout = timeout.min(turn.timeout);
            for Message { to, bytes, .. } in turn.messages {
                if let Some(host) = hosts.iter().find(|it| it.id() == to && bytes.len() <= limit) {
                    host.inbox().deliver(hosts[at].id(), bytes);
                    timeout = Duration::ZERO;
                }
            }
        }
        hosts[0].wait(timeout);
    }
}

/// Turns the hosts until `completion` is done, and returns its result, which must be a success.
pub(super) fn finish<T>(hosts: &mut [Host], limit: usize, completion: Completion<T>) -> T {
    run_until(hosts, limit, |_| completion.is_done());
    completion.wait().unwrap()
}

/// The loop has no timer, so the writes complete only if calls and the disk wake the loop.
#[tokio::test]
async fn calls_and_completed_writes_wake_an_async_loop() {
    for has_threads in [false, true] {
        // With ticks and renewals a minute apart, no timer can complete a write.
        let minute = Duration::from_secs(60);
        let mut limits = Limits::default();
        // The shortest TTL must be at least two renewal intervals.
        limits.session_ttl_min = minute * 10;
        let slow = config(1, 1).tick_interval(minute).renewal_interval(minute).limits(limits);
        let mut host = Host::builder(slow.build().unwrap()).open(MemoryStore::new()).unwrap();
        if has_threads {
            host = host.with_disk_threads().unwrap();
        }
        // Virtual time, for the election.
        let mut now = host.now();
        while !host.node().is_leader() {
            now.mono += minute;
            host.turn(now);
        }
        let client = host.client();
        let turns = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&turns);
        let task = tokio::spawn(async move {
            loop {
                counted.fetch_add(1, Ordering::Relaxed);
                host.turn(now);
                host.woken().await;
            }
        });
        for number in 0..20 {
            let path = format!("/{number}").parse().unwrap();
            let write = client.create(&path, "", CreateMode::Persistent);
            tokio::time::timeout(wait::DEADLINE, write).await.unwrap().unwrap();
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
        // The bound is a generous ten turns for each write.
        assert!(turns.load(Ordering::Relaxed) < 200, "the loop must not spin");
        task.abort();
    }
}

#[test]
fn large_writes_and_snapshots_pass_a_transport_with_a_small_limit() {
    const LIMIT: usize = 1_024;
    let stores = [(); 3].map(|()| MemoryStore::new());
    let open = |id: u64| {
        let mut limits = Limits::default();
        // These limits cause early snapshots, and keep little of the log behind them.
        (limits.snapshot_log_bytes, limits.log_tail_bytes_max) = (16 << 10, 1 << 10);
        let config = config(id, 3).limits(limits).frame_bytes_max(LIMIT).build().unwrap();
        Host::builder(config).open(stores[id as usize - 1].clone()).unwrap()
    };
    let mut hosts = vec![open(1), open(2), open(3)];
    let service = Service::new(hosts[0].client());
    finish(&mut hosts, LIMIT, service.put("/first", "1"));

    // Member 3 stops, and misses so much that it needs a snapshot.
    let behind = hosts.pop().unwrap().node().status().last_index;
    let large = Bytes::from(vec![7; 70_000]);
    for _ in 0..5 {
        finish(&mut hosts, LIMIT, service.put("/large", large.clone()));
    }
    let burst: Vec<_> = (0..300).map(|at| service.put(format!("/burst/{at}"), "x")).collect();
    burst.into_iter().for_each(|put| finish(&mut hosts, LIMIT, put));
    // The log had five large writes, so it can be this small only after a compaction.
    let has_compacted = |host: &Host| host.node().status().disk.log_bytes < 3 * 70_000;
    run_until(&mut hosts, LIMIT, |hosts| hosts.iter().all(has_compacted));

    hosts.push(open(3));
    assert!(hosts[2].node().status().last_index <= behind);
    let caught_up = Service::new(hosts[2].client());
    assert_eq!(finish(&mut hosts, LIMIT, caught_up.get("/large")), Some(large));
    assert_eq!(finish(&mut hosts, LIMIT, caught_up.get("/burst/299")), Some("x".into()));
}

#[test]
#[ignore = "slow"]
fn a_log_in_a_directory_is_compacted_and_reopened() {
    for has_threads in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let open = || {
            let mut limits = Limits::default();
            (limits.snapshot_log_bytes, limits.log_tail_bytes_max) = (256 << 10, 1 << 10);
            // The log may grow to the size of the last snapshot, which includes the history. A
            // short history therefore keeps the log small.
            limits.history_count_max = 4;
            let config = config(1, 1).limits(limits).build().unwrap();
            let mut options = WalOptions::default();
            options.segment_bytes = 1 << 20;
            let (cluster, id) = (config.cluster(), config.id());
            let log = Wal::open_with(dir.path(), cluster, id, options).unwrap();
            let host = Host::builder(config).open(log).unwrap();
            [if has_threads { host.with_disk_threads().unwrap() } else { host }]
        };
        let mut hosts = open();
        let service = Service::new(hosts[0].client());
        for round in 0..200 {
            finish(&mut hosts, 0, service.put("/value", vec![round; 100_000]));
        }
        // 20 MB were written, so the log can be this small only after a compaction.
        run_until(&mut hosts, 0, |hosts| hosts[0].node().status().disk.log_bytes < 5_000_000);
        drop(hosts);
        let mut hosts = open();
        let read = Service::new(hosts[0].client());
        assert_eq!(finish(&mut hosts, 0, read.get("/value")), Some(vec![199; 100_000].into()));
    }
}

/// A store whose commits wait for a mutex, and fail on request.
#[derive(Clone, Default)]
struct Faulty {
    store: MemoryStore,
    gate: Arc<Mutex<()>>,
    fails: Arc<AtomicBool>,
}

impl Store for Faulty {
    fn load(&mut self) -> Result<BTreeMap<u64, Bytes>, BoxError> {
        self.store.load()
    }

    fn commit(&mut self, batch: Batch) -> Result<(), BoxError> {
        drop(self.gate.lock());
        match self.fails.load(Ordering::SeqCst) {
            true => Err("the volume is gone".into()),
            false => self.store.commit(batch),
        }
    }
}

#[test]
fn disk_threads_keep_a_stalled_commit_off_the_loop_and_a_failed_one_stops_the_member() {
    let store = Faulty::default();
    let host = Host::builder(config(1, 1).build().unwrap()).open(store.clone()).unwrap();
    let mut hosts = [host.with_disk_threads().unwrap()];
    let service = Service::new(hosts[0].client());
    finish(&mut hosts, 0, service.put("/value", "1"));

    let stalled = store.gate.lock().unwrap();
    let put = service.put("/value", "2");
    // The loop keeps turning, and the status reports that the member waits for its disk.
    run_until(&mut hosts, 0, |hosts| hosts[0].node().status().waiting.is_some());
    assert!(!put.is_done());
    store.fails.store(true, Ordering::SeqCst);
    drop(stalled);
    run_until(&mut hosts, 0, |_| put.is_done());
    assert!(put.wait().is_err());
    let ended = hosts[0].turn(hosts[0].now()).ended;
    assert!(matches!(ended, Some(Ended::DiskFailed { why, .. }) if why.contains("volume is gone")));
}

#[test]
fn a_store_that_panics_stops_the_member_and_is_named() {
    /// A store that panics after the given number of commits.
    struct Panics(MemoryStore, usize);
    impl Store for Panics {
        fn load(&mut self) -> Result<BTreeMap<u64, Bytes>, BoxError> {
            self.0.load()
        }

        fn commit(&mut self, batch: Batch) -> Result<(), BoxError> {
            self.1 = self.1.checked_sub(1).expect("a deliberate panic");
            self.0.commit(batch)
        }
    }
    // The one commit that succeeds is that of the opening.
    let host = Host::builder(config(1, 1).build().unwrap()).open(Panics(MemoryStore::new(), 1));
    let mut hosts = [host.unwrap().with_disk_threads().unwrap()];
    run_until(&mut hosts, 0, |hosts| hosts[0].node().ended().is_some());
    assert!(hosts[0].node().ended().unwrap().to_string().contains("`Store::commit` panicked"));
}

#[test]
fn a_leader_that_prepares_to_stop_transfers_its_leadership() {
    let open = |id| Host::builder(config(id, 3).build().unwrap()).open(MemoryStore::new()).unwrap();
    let mut hosts = [1, 2, 3].map(open);
    let service = Service::new(hosts[0].client());
    finish(&mut hosts, usize::MAX, service.put("/value", "1"));
    let at = hosts.iter().position(|it| it.node().is_leader()).unwrap();
    // `prepare_to_stop` returns `true` for as long as it needs further turns.
    run_until(&mut hosts, usize::MAX, |hosts| !hosts[at].prepare_to_stop());
    assert!(!hosts[at].node().is_leader());
}

/// A transport that declares a limit, and panics if it is exceeded.
struct Limited(MemoryTransport, usize);

impl Transport for Limited {
    fn send(&mut self, message: Message) {
        assert!(message.bytes.len() <= self.1, "{message:?} is too large");
        self.0.send(message);
    }

    fn flush(&mut self) {
        self.0.flush();
    }

    fn frame_bytes_max(&self) -> Option<usize> {
        Some(self.1)
    }
}

#[test]
fn drivers_run_on_a_store_and_respect_the_limit_of_their_transport() {
    let network = MemoryNetwork::new();
    let stores = [(); 3].map(|()| MemoryStore::new());
    let open = |id: u64, limit| {
        let (config, inbox) = (config(id, 3).build().unwrap(), Inbox::new());
        let transport = Limited(network.connect(config.id(), inbox.clone()), limit);
        Host::builder(config).transport(transport, inbox).open(stores[id as usize - 1].clone())
    };
    // The smallest limit that a transport may declare is 256 bytes.
    assert!(matches!(open(1, 255), Err(HostError::Config(_))));
    // Each member's transport has a different limit.
    let start = || [1, 2, 3].map(|id| Driver::spawn(open(id, 256 * id as usize).unwrap()).unwrap());
    let large = Bytes::from(vec![7; 70_000]);
    let drivers = start();
    let service = Service::new(drivers[0].client().clone());
    wait::until_ok("a write", || service.put("/large", large.clone()).wait());
    // All three stop at the same time, and then restart on the same stores.
    thread::scope(|scope| drivers.map(|driver| drop(scope.spawn(|| driver.stop()))));

    let drivers = start();
    let service = Service::new(drivers[2].client().clone());
    assert_eq!(wait::until_ok("a read", || service.get("/large").wait()), Some(large));
}

#[test]
fn a_driver_refuses_a_manual_host() {
    let host = Host::builder(config(1, 1).build().unwrap()).open(MemoryStore::new()).unwrap();
    assert_eq!(Driver::spawn(host).unwrap_err().kind(), std::io::ErrorKind::InvalidInput);
}

#[test]
fn a_stopping_driver_waits_for_a_write_as_slow_as_the_one_before() {
    /// A store whose next commit takes 1.3 s if the flag is set. That is longer than a stopping
    /// driver waits for a disk that has been fast so far.
    struct Slow(MemoryStore, Arc<AtomicBool>);
    impl Store for Slow {
        fn load(&mut self) -> Result<BTreeMap<u64, Bytes>, BoxError> {
            self.0.load()
        }

        fn commit(&mut self, batch: Batch) -> Result<(), BoxError> {
            if self.1.swap(false, Ordering::SeqCst) {
                thread::sleep(Duration::from_millis(1_300));
            }
            self.0.commit(batch)
        }
    }
    let next_is_slow = Arc::new(AtomicBool::new(false));
    let store = Slow(MemoryStore::new(), Arc::clone(&next_is_slow));
    let config = config(1, 1).build().unwrap();
    let inbox = Inbox::new();
    let transport = MemoryNetwork::new().connect(config.id(), inbox.clone());
    let driver =
        Driver::spawn(Host::builder(config).transport(transport, inbox).open(store).unwrap())
            .unwrap();
    let service = Service::new(driver.client().clone());
    wait::until_ok("a write", || service.put("/value", "1").wait());
    next_is_slow.store(true, Ordering::SeqCst);
    service.put("/value", "2").wait().unwrap();
    next_is_slow.store(true, Ordering::SeqCst);
    let last = service.put("/value", "3");
    driver.stop();
    last.wait().unwrap();
}
