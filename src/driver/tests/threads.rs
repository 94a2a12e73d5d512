//! Running drivers under disk stalls and thread panics, with real threads and in real time
//! (docs/design/run-loop.md, "Lone writes").

use std::{
    fmt, io,
    path::Path as FsPath,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex as Gate};
use testkit::wait::{DEADLINE, NEVER, until_ok, until_some as until};

use super::*;
use crate::{
    base::{config::Limits, op::OpError},
    client::{Completion, Written},
    core::node::{Ended, Waiting},
    storage::wal::{Fs, FsFile, MemoryFs, Wal, WalOptions},
};

/// An in-memory disk whose syncs can be made to stall or panic.
#[derive(Clone, Debug, Default)]
struct FaultyFs {
    disk: MemoryFs,
    control: Arc<FaultControl>,
}

/// The faults of a `FaultyFs`, which it shares with its files and the test.
#[derive(Default)]
struct FaultControl {
    /// While this is set, a sync waits on `goes_on`.
    stalled: Gate<bool>,
    goes_on: Condvar,
    /// The number of operations that have met a stall.
    waited: AtomicU64,
    /// Makes every sync panic.
    panics: AtomicBool,
    /// If set, syncs on threads other than the run loop's are unaffected.
    only_on_loop: AtomicBool,
    /// Whether the run loop has last run on another thread than its own.
    loop_is_away: AtomicBool,
    /// The operation other than a sync that stalls. It waits on `released`.
    held: Gate<Option<Operation>>,
    released: Condvar,
}

/// An operation other than a sync that can be made to stall: the read of a file, or the release of
/// the directory's lock.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Operation {
    Read,
    Unlock,
}

impl FaultControl {
    fn wait_while_held(&self, operation: Operation) {
        let mut held = self.held.lock();
        if *held == Some(operation) {
            self.waited.fetch_add(1, Ordering::SeqCst);
            self.released.wait_while(&mut held, |held| held.is_some());
        }
    }
}

impl fmt::Debug for FaultControl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Oddity")
    }
}

#[derive(Debug)]
struct FaultyFile {
    file: Box<dyn FsFile>,
    control: Arc<FaultControl>,
    /// Whether this is the lock of the directory, which its drop releases.
    is_lock: bool,
}

impl Drop for FaultyFile {
    fn drop(&mut self) {
        if self.is_lock {
            self.control.wait_while_held(Operation::Unlock);
        }
    }
}

impl FaultyFs {
    fn stall(&self, stalled: bool) {
        *self.control.stalled.lock() = stalled;
        self.control.goes_on.notify_all();
    }

    fn wrap(&self, file: io::Result<Box<dyn FsFile>>) -> io::Result<Box<dyn FsFile>> {
        let control = Arc::clone(&self.control);
        Ok(Box::new(FaultyFile { file: file?, control, is_lock: false }))
    }
}

impl Fs for FaultyFs {
    fn create_dir(&self, dir: &FsPath) -> io::Result<()> {
        self.disk.create_dir(dir)
    }

    fn list(&self, dir: &FsPath) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn open(&self, path: &FsPath) -> io::Result<Box<dyn FsFile>> {
        self.wrap(self.disk.open(path))
    }

    fn create(&self, path: &FsPath) -> io::Result<Box<dyn FsFile>> {
        self.wrap(self.disk.create(path))
    }

    fn rename(&self, from: &FsPath, to: &FsPath) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &FsPath) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn sync_dir(&self, dir: &FsPath) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }

    fn lock(&self, path: &FsPath) -> io::Result<Box<dyn FsFile>> {
        let control = Arc::clone(&self.control);
        Ok(Box::new(FaultyFile { file: self.disk.lock(path)?, control, is_lock: true }))
    }
}

impl FsFile for FaultyFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.control.wait_while_held(Operation::Read);
        self.file.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        if self.control.only_on_loop.load(Ordering::SeqCst) && !is_loops_thread() {
            return Ok(());
        }
        let mut stalled = self.control.stalled.lock();
        if *stalled {
            self.control.waited.fetch_add(1, Ordering::SeqCst);
            self.control.goes_on.wait_while(&mut stalled, |stalled| *stalled);
        }
        drop(stalled);
        assert!(!self.control.panics.load(Ordering::SeqCst), "the disk's code has a bug");
        self.file.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
}

/// Starts three drivers, each with a disk thread.
fn on_faulty_disks() -> (Vec<Driver>, [FaultyFs; 3]) {
    on_faulty_disks_with(&Limits::default())
}

fn on_faulty_disks_with(limits: &Limits) -> (Vec<Driver>, [FaultyFs; 3]) {
    let (board, ids) = (MemoryNetwork::new(), [1, 2, 3].map(id));
    let disks = [(); 3].map(|()| FaultyFs::default());
    let drivers = ids.map(|id| {
        let config = Config::founding(ClusterId::named("testbed"), id, ids)
            .found_at_once(true)
            .limits(limits.clone())
            .tick_interval(Duration::from_millis(10))
            .renewal_interval(Duration::from_millis(100));
        let inbox = Inbox::new();
        let line = board.connect(id, inbox.clone());
        let fs: Arc<dyn Fs> = Arc::new(disks[id.as_u64() as usize - 1].clone());
        let (dir, options) = (FsPath::new("/data"), WalOptions::default());
        let opened = Wal::open_on(fs, dir, ClusterId::named("testbed"), id, options);
        let (wal, restored) = opened.expect("it opens");
        let log = Log::Wal(Box::new(wal));
        let config = config.build().expect("in range");
        let host = Host::builder(config)
            .transport(line, inbox)
            .open(log.with(restored))
            .expect("it opens");
        Driver::spawn(host).expect("threads")
    });
    (drivers.into(), disks)
}

/// Repeats an idempotent write, because an election can leave the outcome of an attempt unknown.
fn write_until_acknowledged(client: &Client) {
    until("a write", || client.set(&Path::root(), "", None).wait().ok());
}

/// Waits until a driver other than `not` leads. Both are indexes into `drivers`.
fn leader(drivers: &[Driver], not: Option<usize>) -> usize {
    until("a leader", || {
        (0..drivers.len()).filter(|&n| Some(n) != not).find(|&n| {
            let status = drivers[n].client().status().wait();
            status.is_ok_and(|it| it.role == Role::Leader)
        })
    })
}

fn make(client: &Client, name: &str) -> Completion<Written> {
    client.create(&path(name), "x", CreateMode::Persistent)
}

/// Another member becomes the leader during the stall. The stalled one then follows, and no write
/// is lost or applied twice.
#[test]
fn a_disk_stall_moves_the_leadership_and_loses_no_write() {
    let (drivers, disks) = on_faulty_disks_with(&patient_limits());
    let first = leader(&drivers, None);
    let session = drivers[first].client().open_session(NEVER).wait();
    let session = session.expect("a leader");
    let before: Vec<_> = (0..100)
        .map(|n| session.create(&path(&format!("/b{n}")), "x", CreateMode::Persistent))
        .collect();
    before.into_iter().for_each(|it| drop(it.wait().expect("all is well")));
    disks[first].stall(true);
    let mut stuck: Vec<_> = (0..10)
        .map(|n| session.create(&path(&format!("/s{n}")), "x", CreateMode::Persistent))
        .collect();
    let second = leader(&drivers, Some(first));
    for n in 0..100 {
        let name = format!("/d{n}");
        // A change of leader can leave the outcome of an attempt unknown.
        until("a write beside the stall", || match make(drivers[second].client(), &name).wait() {
            Ok(_) => Some(()),
            Err(error) => matches!(error.op(), Some(OpError::NodeExists { .. })).then_some(()),
        });
    }
    assert!(disks[first].control.waited.load(Ordering::SeqCst) > 0, "nothing met the stall");
    assert!(stuck.iter_mut().all(|it| !it.is_done()), "answered before it was durable here");
    disks[first].stall(false);
    for answer in stuck {
        answer.wait().expect("a session's write is sent again, and done once");
    }
    let client = drivers[first].client();
    for name in (0..100).map(|n| format!("/d{n}")).chain((0..100).map(|n| format!("/b{n}"))) {
        let there = client.exists(&path(&name), Consistency::Linearizable).wait();
        assert!(there.expect("a leader").is_some(), "{name}");
    }
    assert!(drivers.iter().all(Driver::is_running));
    until_ok("three states at one index", || {
        // The session's renewals advance the log, so nothing slow may separate the three requests.
        let requests = Vec::from_iter(drivers.iter().map(|it| it.client().image()));
        let images = Vec::from_iter(requests.into_iter().map(|it| it.wait().expect("it runs")));
        if images.iter().any(|it| it.index() != images[0].index()) {
            return Err(format!("{:?}", Vec::from_iter(images.iter().map(|it| it.index()))));
        }
        let checksums = Vec::from_iter(images.iter().map(|it| it.checksum()));
        assert_eq!(checksums, [checksums[0]; 3]);
        Ok(())
    });
    drop(session);
}

/// While its disk hangs, the node accepts no input and does not tick, but the calls must still end.
/// A test in `failures.rs` checks how long they take.
#[test]
#[ignore = "slow"]
fn a_disk_that_hangs_holds_up_no_answer_no_status_and_no_stop() {
    let (mut drivers, disks) = on_faulty_disks();
    let first = leader(&drivers, None);
    let client = drivers[first].client().clone();
    let open_session = || until("a session", || client.open_session(NEVER).wait().ok());
    let session = open_session();
    let guard = session.lock(&path("/l")).wait().expect("it is free");
    let closing = open_session();
    disks[first].stall(true);
    let under_way = make(&client, "/under-way");
    until("a status that says so", || {
        let status = client.status().wait().expect("it answers");
        (status.waiting == Some(Waiting::Disk)).then_some(())
    });
    let late = make(&client, "/late");
    let [one, two] = ["/one", "/two"].map(|it| session.set(&path(it), "", None));
    let (release, close) = (guard.release(), closing.close());
    let read = client.exists(&path("/l"), Consistency::Linearizable);
    assert!(under_way.wait().expect_err("it is not durable here").outcome_unknown());
    let refused = late.wait().expect_err("it was not taken");
    assert!(matches!(refused, Error::Submit(SubmitError::DiskHangs { .. })), "{refused:?}");
    assert!(matches!(one.wait(), Err(Error::Submit(SubmitError::DiskHangs { .. }))));
    assert_eq!(two.wait(), Err(Error::Withheld), "it would leave a hole");
    assert!(read.wait().is_err_and(|it| it.is_retryable()));
    for answer in [release.wait(), close.wait()] {
        assert!(answer.expect_err("nobody knows").outcome_unknown());
    }
    assert_eq!(drivers.remove(first).stop(), None);
    assert!(client.status().wait().is_err(), "it has stopped though its disk still hangs");
    disks[first].stall(false);
}

/// The node cannot know which writes are durable. It stops, pending calls fail, and the other
/// members continue.
#[test]
fn a_disk_thread_that_panics_ends_its_node() {
    let (mut drivers, disks) = on_faulty_disks();
    let first = leader(&drivers, None);
    let client = drivers[first].client().clone();
    write_until_acknowledged(&client);
    disks[first].control.panics.store(true, Ordering::SeqCst);
    let error = make(&client, "/lost").wait().expect_err("it is not durable here");
    assert!(error.outcome_unknown(), "{error:?}");
    until("the end of the node", || (!drivers[first].is_running()).then_some(()));
    let ended = drivers.remove(first).stop();
    assert!(matches!(ended, Some(Ended::TokenDropped)), "{ended:?}");
    let late = client.status().wait().expect_err("it ended");
    assert!(matches!(late, Error::Closed { .. }), "{late:?}");
    let other = drivers[0].client();
    write_until_acknowledged(other);
}

/// A transport that records the thread of the run loop.
struct NullTransport(Arc<FaultControl>);

impl Transport for NullTransport {
    fn send(&mut self, _: crate::core::node::Message) {}

    fn flush(&mut self) {
        self.0.loop_is_away.store(!is_loops_thread(), Ordering::SeqCst);
    }
}

fn is_loops_thread() -> bool {
    // A driver names the thread of its loop after its member id.
    thread::current().name() == Some("quorate-1")
}

/// Starts a single member whose disk faults affect only the thread of its run loop.
fn with_faults_on_loop_thread() -> (Driver, FaultyFs) {
    let (cluster, disk, inbox) = (ClusterId::named("alone"), FaultyFs::default(), Inbox::new());
    disk.control.only_on_loop.store(true, Ordering::SeqCst);
    let config = Config::founding(cluster, id(1), [id(1)]).found_at_once(true);
    // The loop's thread performs lone writes only while they are quick, which is relative to the
    // tick. With this tick, a write may take 10 ms.
    let config = config.tick_interval(Duration::from_millis(500));
    let line = NullTransport(Arc::clone(&disk.control));
    let opened = Log::open(Arc::new(disk.clone()), FsPath::new("/data"), cluster, id(1));
    let (log, restored) = opened.expect("it opens");
    let host = Host::builder(config.build().expect("in range"))
        .transport(line, inbox)
        .open(log.with(restored));
    (Driver::spawn(host.expect("it opens")).expect("threads"), disk)
}

/// Writes repeatedly until the run loop's thread stalls in a write, and returns that write. The
/// writes that the disk's thread performs in the meantime are unaffected, and complete.
fn stall_lone_write(client: &Client, disk: &FaultyFs) -> Completion<Written> {
    let waited = || disk.control.waited.load(Ordering::SeqCst);
    let before = waited();
    disk.stall(true);
    until("a write on the loop's thread", || {
        (0..100).find_map(|_| {
            let mut write = client.set(&Path::root(), "x", None);
            while write.wait_timeout(Duration::from_millis(1)).is_none() {
                if waited() > before {
                    return Some(write);
                }
            }
            None
        })
    })
}

#[test]
fn the_loop_continues_during_a_stalled_lone_write_and_returns_to_its_thread() {
    let (driver, disk) = with_faults_on_loop_thread();
    let is_offloaded = || disk.control.loop_is_away.load(Ordering::SeqCst);
    for _ in 0..20 {
        let stuck = stall_lone_write(driver.client(), &disk);
        let status = driver.client().status().wait_timeout(DEADLINE);
        assert!(status.expect("the other thread runs the loop").is_ok());
        until("the loop is away", || is_offloaded().then_some(()));
        assert!(!stuck.is_done(), "answered before it was durable");
        disk.stall(false);
        stuck.wait().expect("it is durable now");
        until("the loop is back", || (!is_offloaded()).then_some(()));
    }
    assert_eq!(driver.stop(), None);
}

#[test]
fn a_lone_write_that_hangs_holds_up_no_stop_and_its_log_is_closed_after_it() {
    let (driver, disk) = with_faults_on_loop_thread();
    let stuck = stall_lone_write(driver.client(), &disk);
    assert_eq!(driver.stop(), None);
    assert!(stuck.wait().expect_err("it has stopped").outcome_unknown());
    let lock = || disk.lock(FsPath::new("/data/LOCK")).ok();
    assert!(lock().is_none(), "it may still write");
    disk.stall(false);
    until("the log is closed", lock);
}

#[test]
fn a_lone_write_that_panics_ends_its_node() {
    let (driver, disk) = with_faults_on_loop_thread();
    let stuck = stall_lone_write(driver.client(), &disk);
    disk.control.panics.store(true, Ordering::SeqCst);
    disk.stall(false);
    assert!(stuck.wait().expect_err("it is not durable").outcome_unknown());
    until("the end of the node", || (!driver.is_running()).then_some(()));
    assert_eq!(driver.stop(), Some(Ended::TokenDropped));
}

#[test]
fn the_loop_of_a_member_with_readers_waits_for_no_write() {
    let (driver, disk) = with_faults_on_loop_thread();
    let (client, root) = (driver.client(), Path::root());
    make(client, "/a").wait().expect("it leads");
    disk.stall(true);
    for _ in 0..50 {
        // With reads between its writes, the member is not idle, so no write is a lone one.
        let reads = [(); 8].map(|()| client.exists(&root, Consistency::Linearizable));
        assert!(reads.into_iter().all(|read| read.wait().is_ok()));
        client.set(&root, "x", None).wait().expect("the disk's thread writes it");
    }
    assert_eq!(disk.control.waited.load(Ordering::SeqCst), 0);
}

/// A transport that can be made to panic.
struct FaultyTransport(MemoryTransport, Arc<AtomicBool>);

impl Transport for FaultyTransport {
    fn send(&mut self, message: crate::core::node::Message) {
        assert!(!self.1.load(Ordering::SeqCst), "the transport's code has a bug");
        self.0.send(message);
    }

    fn flush(&mut self) {
        self.0.flush();
    }
}

/// Pending calls fail instead of waiting forever.
#[test]
fn a_panic_in_a_custom_transport_fails_all_pending_calls() {
    let (board, panics) = (MemoryNetwork::new(), Arc::new(AtomicBool::new(false)));
    let drivers = [1, 2, 3].map(|n| {
        let config = Config::founding(ClusterId::named("testbed"), id(n), [1, 2, 3].map(id))
            .found_at_once(true)
            .tick_interval(Duration::from_millis(10))
            .renewal_interval(Duration::from_millis(100));
        let inbox = Inbox::new();
        let line = board.connect(id(n), inbox.clone());
        let boot = Boot { counter: 1, nonce: n };
        let restored = Restored::new(StoreId::from_bytes([n as u8; 16]), boot);
        let config = config.build().expect("in range");
        let panics = if n == 1 { Arc::clone(&panics) } else { Arc::default() };
        let host = Host::builder(config)
            .transport(FaultyTransport(line, panics), inbox)
            .open(Log::Memory.with(restored));
        Driver::spawn(host.expect("it opens")).expect("threads")
    });
    let client = drivers[0].client();
    write_until_acknowledged(client);
    let mut watcher = client.watch(Filter::Node(path("/watched")), None).wait().expect("it runs");
    panics.store(true, Ordering::SeqCst);
    let error = make(client, "/late").wait().expect_err("it has panicked");
    let told = |error: &Error| matches!(error, Error::Closed { why, .. } if why.contains("panic"));
    assert!(told(&error), "{error:?}");
    let end = watcher.blocking().next().expect("the end").expect_err("it has panicked");
    assert!(told(&end), "{end:?}");
    until("the end of its thread", || (!drivers[0].is_running()).then_some(()));
    write_until_acknowledged(drivers[1].client());
}

/// A backup bootstraps a new directory, which can later be opened without the backup.
#[test]
fn a_backup_founds_a_cluster_in_a_directory_of_its_own() {
    let root = tempfile::tempdir().expect("a directory");
    let start = |config: crate::base::config::ConfigBuilder, dir: &str| {
        let (config, inbox) = (config.build().expect("valid"), Inbox::new());
        let line = MemoryNetwork::new().connect(id(1), inbox.clone());
        let host = Host::builder(config)
            .transport(line, inbox)
            .open(root.path().join(dir))
            .expect("opens");
        Driver::spawn(host).expect("threads")
    };
    let founding =
        |name| Config::founding(ClusterId::named(name), id(1), [id(1)]).found_at_once(true);
    let old = start(founding("old"), "old");
    // 4 MB make a backup of several chunks.
    for n in 0..200 {
        let made = old.client().create(&path(&format!("/{n}")), vec![7; 20_000], PERSISTENT);
        made.wait().expect("made");
    }
    let image = old.client().image().wait().expect("it runs");
    let backup: Vec<Bytes> = image.chunks().collect();
    assert!(backup.len() > 3, "of several pieces");
    old.stop();
    let name = ClusterId::named("new");
    let new = start(Config::restoring(name, id(1), [id(1)], backup).found_at_once(true), "new");
    let set = new.client().set(&path("/7"), "new", Some(0)).wait().expect("set");
    // A restored cluster adds the wall clock in microseconds to its zxid, which exceeds 2^50.
    assert!(set.zxid.as_u64() > 1 << 50, "the first leader adds its wall clock");
    let status = new.client().status().wait().expect("it runs");
    assert_ne!(status.lineage, image.lineage());
    #[cfg(feature = "tcp")]
    {
        // A restored member refuses writes while it knows of another cluster with its name.
        let conflict = crate::core::node::Conflict { address: "peer:7001".into(), lineage: None };
        drop(new.client().on_node(|node| node.set_conflict(Some(conflict))));
        let refused = new.client().set(&path("/7"), "split", None).wait();
        assert!(matches!(
            refused,
            Err(Error::Submit(crate::core::request::SubmitError::Conflict { .. }))
        ));
    }
    new.stop();
    let again = start(founding("new"), "new");
    let (data, stat) =
        again.client().get(&path("/7"), Consistency::Linearizable).wait().expect("read");
    assert_eq!((&data[..], stat.mzxid), (&b"new"[..], set.zxid));
    // All 200 znodes are there, and the count has not reached its limit of 999.
    let view = again.client().view().wait().expect("it runs");
    assert_eq!(
        (view.lineage(), view.descendants(&Path::root(), 999)),
        (status.lineage, Ok((200, false)))
    );
    again.stop();
}

const PERSISTENT: CreateMode = CreateMode::Persistent;

#[test]
fn a_driver_can_be_stopped_on_its_own_thread() {
    let inbox = Inbox::new();
    let transport = MemoryNetwork::new().connect(id(1), inbox.clone());
    let builder = Host::builder(sole_founder().limits(patient_limits()).build().expect("valid"));
    let host = builder.transport(transport, inbox).open(MemoryStore::new()).expect("it opens");
    let driver = Driver::spawn(host).expect("a thread");
    let client = driver.client().clone();
    let (sender, stopped) = std::sync::mpsc::channel();
    client.spawn(async move { sender.send(driver.stop()).expect("the test waits") });
    assert_eq!(stopped.recv(), Ok(None));
}

/// The owner of a sequence of hosts reopens the directory as soon as it learns of the end.
#[cfg(feature = "tcp")]
#[test]
fn the_end_of_a_host_is_handed_over_only_when_its_directory_is_no_longer_used() {
    /// A transport whose drop shows that its host has been dropped.
    struct Silent {
        _host_alive: Arc<()>,
    }

    impl Transport for Silent {
        fn send(&mut self, _: crate::core::node::Message) {}
    }

    for operation in [Operation::Read, Operation::Unlock] {
        let fs = FaultyFs::default();
        let cluster = ClusterId::named("testbed");
        let open = || {
            let options = WalOptions::default();
            Wal::open_on(Arc::new(fs.clone()), FsPath::new("/data"), cluster, id(1), options)
        };
        let context = HostContext::new(Inbox::new());
        let joining = Config::joining(cluster, id(1)).build().expect("valid");
        // As in a `Member`, the driver runs a sequence of hosts, and the placeholder answers the
        // handles while there is none.
        let placeholder = PlaceholderEndpoint::new(joining, Arc::default()).expect("it opens");
        let (_driver, hosts) =
            Driver::spawn_without_host(&context, "test", placeholder).expect("threads");
        let (wal, restored) = open().expect("it opens");
        let config = sole_founder().limits(patient_limits()).build().expect("valid");
        let host_alive = Arc::new(());
        let transport = Silent { _host_alive: Arc::clone(&host_alive) };
        let log = Log::Wal(Box::new(wal));
        let host = Host::with_context(config, log, restored, transport, &context);
        hosts.put(host.expect("it opens")).expect("threads");
        let client = context.client();
        write_until_acknowledged(&client);

        let (sender, gone) = std::sync::mpsc::channel();
        // The observer gets the node after each turn, and `None` once the node is gone.
        hosts.set_observer(move |node| {
            if node.is_none() {
                // The send may fail, because the receiver `gone` is dropped before the driver.
                let _ = sender.send(());
            }
        });
        *fs.control.held.lock() = Some(operation);
        let has_stalled = || (fs.control.waited.load(Ordering::SeqCst) > 0).then_some(());
        // The only reads are those of a scrub, the background check of the log for corruption.
        if operation == Operation::Read {
            until("a scrub", has_stalled);
        }
        // A failed write to the disk ends the host. The fault is armed anew in each attempt,
        // because it may hit a background task instead of the client's write.
        until("the drop of the host", || {
            fs.disk.arm(&[crate::storage::wal::Fault::FailWrite(1)]);
            drop(client.set(&Path::root(), "", None));
            (Arc::strong_count(&host_alive) == 1).then_some(())
        });
        until("the stall", has_stalled);
        // This gives the loop time to go on, if it does not wait for the operation.
        let _ = gone.recv_timeout(Duration::from_millis(200));
        let early = hosts.take_ended();
        *fs.control.held.lock() = None;
        fs.control.released.notify_all();
        assert_eq!(early, None, "{operation:?}");

        until("the end", || hosts.take_ended());
        fs.disk.arm(&[]);
        open().expect("the directory is free");
    }
}

#[cfg(feature = "tcp")]
#[test]
fn frames_do_not_pile_up_while_a_member_has_no_host() {
    // The inbox holds one frame, so the second delivery succeeds only if the turn has emptied it.
    let context = HostContext::new(Inbox::bounded(1, 100, 1));
    let joining = Config::joining(ClusterId::named("testbed"), id(1)).build().expect("valid");
    let placeholder = PlaceholderEndpoint::new(joining, Arc::default()).expect("it opens");
    for _ in 0..2 {
        assert!(context.inbox.deliver(id(2), "frame".into()));
        placeholder.turn(&context, context.clock.now());
    }
}
