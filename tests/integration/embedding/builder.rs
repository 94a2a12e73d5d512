//! The options of `Host::builder`, and the closing of a host.
//!
//! The helpers come from `manual`. A *disk job* is a closure in which the host has the application
//! run its blocking calls to the store.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, AtomicUsize, Ordering},
        mpsc,
    },
    task::{Context, Waker},
    thread,
    time::Duration,
};

use quorate::{
    Bytes, ClusterId, Config, NodeId, Service,
    client::{Clock, Completion},
    driver::{ClientHost, Driver, Host, HostError, Inbox, Storage},
    options::ConfigError,
    status::Ended,
    store::{Batch, BoxError, MemoryStore, Store},
    tcp::TcpTransport,
    tree::CreateMode,
};
use testkit::{ports, wait};

use super::manual::{config, finish, run_until};

/// A store that counts the commits that have started, and makes them wait for a mutex.
#[derive(Clone, Default)]
struct Stalling {
    store: MemoryStore,
    gate: Arc<Mutex<()>>,
    started: Arc<AtomicUsize>,
}

impl Store for Stalling {
    fn load(&mut self) -> Result<BTreeMap<u64, Bytes>, BoxError> {
        self.store.load()
    }

    fn commit(&mut self, batch: Batch) -> Result<(), BoxError> {
        self.started.fetch_add(1, Ordering::SeqCst);
        // This waits for as long as the test holds the lock.
        drop(self.gate.lock());
        self.store.commit(batch)
    }
}

/// Returns the configuration of a cluster of one.
fn alone() -> Config {
    config(1, 1).build().unwrap()
}

fn create(host: &Host, path: &str) -> Completion<impl Sized + use<>> {
    host.client().create(&path.parse().unwrap(), "", CreateMode::Persistent)
}

fn exists(host: &Host, path: &str) -> bool {
    host.node().view().stat(&path.parse().unwrap()).unwrap().is_some()
}

#[test]
fn an_abandoned_open_starts_no_commit() {
    let store = Stalling::default();
    let (sender, jobs) = mpsc::channel();
    let builder = Host::builder(alone()).disk_jobs(move |job| sender.send(job).unwrap());
    let mut open = Box::pin(builder.open_async(store.clone()));
    assert!(open.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    drop(open);
    // Run the job that the dropped future has left behind.
    jobs.try_recv().unwrap()();
    assert_eq!(store.started.load(Ordering::SeqCst), 0);
}

#[test]
fn a_closed_host_starts_no_commit_and_reports_when_its_store_is_free() {
    let with_threads =
        |store| Host::builder(alone()).open(store).unwrap().with_disk_threads().unwrap();
    let with_jobs = |store| {
        Host::builder(alone()).disk_jobs(|job| drop(thread::spawn(job))).open(store).unwrap()
    };
    for open in [with_threads as fn(Stalling) -> Host, with_jobs] {
        let store = Stalling::default();
        let started = || store.started.load(Ordering::SeqCst);
        let mut hosts = [open(store.clone())];
        let first = create(&hosts[0], "/first");
        finish(&mut hosts, 0, first);

        let stall = store.gate.lock().unwrap();
        let before = started();
        let _stalled = create(&hosts[0], "/stalled");
        run_until(&mut hosts, 0, |_| started() > before);
        let _queued = create(&hosts[0], "/queued");
        // One more turn queues the second write behind the stalled commit.
        let [mut host] = hosts;
        host.turn(host.now());
        let before = started();
        let mut closed = host.close();
        assert!(closed.wait_timeout(Duration::from_millis(50)).is_none(), "a commit is running");
        drop(stall);
        closed.wait().unwrap();
        assert_eq!(started(), before);
        assert_eq!(Arc::strong_count(&store.started), 1, "the store was dropped");

        let mut hosts = [open(store.clone())];
        let last = create(&hosts[0], "/last");
        finish(&mut hosts, 0, last);
        assert!(exists(&hosts[0], "/first") && !exists(&hosts[0], "/queued"));
    }
}

#[test]
fn a_driver_that_has_given_up_on_its_disk_starts_no_further_commit() {
    let store = Stalling::default();
    let started = || store.started.load(Ordering::SeqCst);
    let inbox = Inbox::new();
    let transport = quorate::driver::MemoryNetwork::new().connect(alone().id(), inbox.clone());
    let host = Host::builder(alone()).transport(transport, inbox).open(store.clone()).unwrap();
    let driver = Driver::spawn(host).unwrap();
    // The loop thread may commit a small write itself. These are too large for that, so the stall
    // blocks only the disk thread.
    let write = || driver.client().set(&"/".parse().unwrap(), vec![7; 10_000], None);
    write().wait().unwrap();
    let stall = store.gate.lock().unwrap();
    let before = started();
    let _stalled = write();
    wait::until("a commit stalls", || started() > before);
    let _queued = write();
    // Calls are handled in order, so this response shows that the host has taken the write.
    driver.client().status().wait().unwrap();
    // The commit is still stalled, so the stop gives up its wait for the disk.
    driver.stop();
    let before = started();
    drop(stall);
    wait::until("the store is dropped", || Arc::strong_count(&store.started) == 1);
    assert_eq!(started(), before);
}

#[tokio::test]
async fn a_disk_job_that_is_dropped_stops_the_member_or_fails_the_opening() {
    let builder = || Host::builder(alone()).disk_jobs(drop);
    let error = builder().open_async(MemoryStore::new()).await.unwrap_err();
    assert!(error.to_string().contains("dropped without being run"), "{error}");
    let mut host = builder().open(MemoryStore::new()).unwrap();
    let ended = wait::until_some("the member ends", || host.turn(host.now()).ended);
    assert!(matches!(ended, Ended::DiskFailed { why, .. } if why.contains("dropped")));
    host.close().await.unwrap();
}

#[test]
fn a_simulated_host_takes_its_time_and_its_store_id_only_from_the_application() {
    let now = Duration::from_secs(1_000);
    let dirs = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let in_dirs = dirs.each_ref().map(|dir| Storage::from(dir.path()));
    let in_stores = [(); 3].map(|()| Storage::from(MemoryStore::new()));
    for storages in [in_dirs, in_stores] {
        // The first two hosts get the same entropy, and the third gets another.
        let mut first_draws = [0, 0, 100].into_iter();
        let [one, same, other] = storages.map(|storage| {
            let draws = AtomicU64::new(first_draws.next().unwrap());
            let entropy = move || u128::from(draws.fetch_add(1, Ordering::SeqCst)).to_le_bytes();
            let builder = Host::builder(config(1, 3).seed(1).build().unwrap());
            let host = builder.simulated(Clock::new(move || now), entropy).open(storage).unwrap();
            assert_eq!((host.now().mono, host.now().wall_ms), (now, 1_000_000));
            host.node().status().incarnation
        });
        // An *incarnation* is the id of a store and its boot.
        assert_eq!(one, same);
        assert!(one.store != other.store && one.boot.nonce != other.boot.nonce);
    }
    // Without `simulated`, a seed in the configuration must not make the ids repeat.
    let seeded =
        || Host::builder(config(1, 3).seed(1).build().unwrap()).open(MemoryStore::new()).unwrap();
    let [one, other] = [seeded(), seeded()].map(|host| host.node().status().incarnation);
    assert!(one.store != other.store && one.boot.nonce != other.boot.nonce);
}

#[test]
fn drivers_on_tcp_replace_a_lost_disk_and_answer_probes() {
    let addresses: [String; 3] = ports::addresses();
    let start = |number: u64| {
        let config = config(number, 3).build().unwrap();
        let inbox = Inbox::new();
        let address = &addresses[number as usize - 1];
        let tcp =
            TcpTransport::bind(config.id(), config.cluster(), address, inbox.clone()).unwrap();
        let peers = (1..).filter_map(NodeId::new).zip(&addresses);
        for (peer, address) in peers.filter(|(peer, _)| *peer != config.id()) {
            tcp.connect(peer, address).unwrap();
        }
        let builder = Host::builder(config).self_healing().transport(tcp, inbox);
        let host = builder.open(MemoryStore::new()).unwrap();
        (host.probes(), Driver::spawn(host).unwrap())
    };
    let [(probes, first), _second, third] = [1, 2, 3].map(start);
    wait::until_ok("a write", || {
        Service::new(third.1.client().clone()).put("/value", "kept").wait()
    });
    drop(third);

    // Each start gets a new `MemoryStore`, so server 3 returns without its data.
    let (third_probes, third) = start(3);
    // The founders have the ids 1 to 3, and an id is never reused.
    wait::until("server 3 votes under a new id", || {
        let status = third.client().status().wait();
        status.is_ok_and(|status| {
            status.id.as_u64() > 3 && status.members.get(&status.id).is_some_and(|own| own.voter)
        })
    });
    wait::until_ok("it is ready", || third_probes.health().ready);
    wait::until_ok("server 1 may stop", || probes.may_stop());
    first.stop();
    assert!(probes.health().alive.is_err());
    let value =
        wait::until_ok("a read", || Service::new(third.client().clone()).get("/value").wait());
    assert_eq!(value.unwrap(), "kept");
}

#[test]
fn invalid_numbers_and_limits_are_refused() {
    // This is too large for the number of a self-healing server.
    let id = NodeId::new(1_000_000_000_000).unwrap();
    let config =
        Config::founding(ClusterId::named("a"), id, [id]).found_at_once(true).build().unwrap();
    let error = Host::builder(config).self_healing().open(MemoryStore::new()).unwrap_err();
    assert!(matches!(error, HostError::Config(ConfigError::OutOfRange { .. })), "{error}");
    // A worker needs a server, and a size limit of at least 256 bytes for its messages.
    assert!(ClientHost::new(ClusterId::named("a"), [], 1_200).is_err());
    assert!(ClientHost::new(ClusterId::named("a"), [id], 255).is_err());
}
