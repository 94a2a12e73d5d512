//! Hosts under disk failure, a full disk, corruption and overload.
//!
//! `arm` sets the faults of a disk in memory, and an empty list repairs it. The number in a fault
//! says which of the following operations it hits.

use std::path::Path as FsPath;

use super::*;
use crate::{
    base::{config::Limits, id::Secret},
    client::{Completion, Written},
    core::node::{DiskFault, Ended},
    storage::wal::{Fault, Fs, MemoryFs, Wal, WalOptions},
};

/// The directory of each member's log.
pub(super) const DIR: &str = "/data";

/// Opens the log of member `n`. `draw` varies its random bytes, and must differ at each reopening.
///
/// The segments are small, so that a few writes fill one.
pub(super) fn open(fs: &MemoryFs, n: u64, draw: u64) -> (Log, Restored) {
    let mut options = WalOptions::default();
    let mut entropy = [n as u8; 32];
    entropy[..8].copy_from_slice(&draw.to_le_bytes());
    options.entropy = Some(entropy);
    options.segment_bytes = 64 << 10;
    let (fs, cluster): (Arc<dyn Fs>, _) = (Arc::new(fs.clone()), ClusterId::named("testbed"));
    let opened = Wal::open_on(fs, FsPath::new(DIR), cluster, id(n), options);
    let (wal, restored) = opened.expect("the store opens");
    (Log::Wal(Box::new(wal)), restored)
}

/// Returns three hosts on disks with fault injection.
pub(crate) fn on_disks() -> (Testbed, [MemoryFs; 3]) {
    let (board, now) = (MemoryNetwork::new(), Arc::new(Mutex::new(Duration::ZERO)));
    let disks = [(); 3].map(|()| MemoryFs::new());
    let host = |n: u64| {
        let log = open(&disks[n as usize - 1], n, 1);
        Some(host_on(log, n, &board, &now, |config| config))
    };
    let hosts = (1..=3).map(host).collect();
    let mut testbed = Testbed { hosts, board, now };
    testbed.run(Duration::from_secs(3));
    (testbed, disks)
}

/// Returns why the node of member `n` has ended, if it has.
pub(super) fn ended(testbed: &Testbed, n: u64) -> Option<Ended> {
    testbed.hosts[n as usize - 1].as_ref()?.node().ended().cloned()
}

/// Steps until the disk of member `n` has failed, and returns the message.
fn reason(testbed: &mut Testbed, n: u64) -> String {
    match testbed.until("it ends", |it| ended(it, n)) {
        Ended::DiskFailed { why, .. } => why,
        other => panic!("{other:?}"),
    }
}

/// Creates the znode `name` with `bytes` bytes of data.
pub(super) fn make(client: &Client, name: &str, bytes: usize) -> Completion<Written> {
    client.create(&path(name), vec![7; bytes], CreateMode::Persistent)
}

#[test]
fn a_disk_failure_stops_its_host_and_the_others_continue() {
    for fault in [Fault::FailSync(1), Fault::FailWrite(1)] {
        let (mut testbed, disks) = on_disks();
        let leader = testbed.leader();
        let client = testbed.client(leader);
        for n in 0..5 {
            let made = make(&client, &format!("/before{n}"), 1);
            testbed.wait(made).expect("all is well");
        }
        disks[leader as usize - 1].arm(&[fault]);
        let waiting: Vec<_> = (0..5).map(|n| make(&client, &format!("/w{n}"), 1)).collect();
        let why = reason(&mut testbed, leader);
        assert!(
            why.contains(&format!("/data{}", std::path::MAIN_SEPARATOR)),
            "names the file: {why}"
        );
        // The remedy for a failed operation is a restart on the same data.
        let told = ended(&testbed, leader).expect("it has");
        assert!(matches!(&told, Ended::DiskFailed { fault: DiskFault::Failed, .. }), "{told:?}");
        assert!(told.to_string().contains("on the same data"), "{told}");
        for write in waiting {
            let error = testbed.wait(write).expect_err("nothing was acknowledged");
            assert!(error.outcome_unknown(), "{fault:?}: {error:?}");
        }
        let late = testbed.wait(make(&client, "/late", 1)).expect_err("it ended");
        assert!(
            matches!(&late, Error::Closed { why: told, submitted: false } if told.contains(&why))
        );
        let other = testbed.client(leader % 3 + 1);
        let made = testbed.until("a successor", |it| it.wait(make(&other, "/after", 1)).ok());
        assert!(made.path().is_some());
        // After the same disk is repaired, it has every acknowledged write.
        testbed.hosts[leader as usize - 1] = None;
        disks[leader as usize - 1].arm(&[]);
        let log = open(&disks[leader as usize - 1], leader, 2);
        let back = host_on(log, leader, &testbed.board, &testbed.now, |config| config);
        testbed.hosts[leader as usize - 1] = Some(back);
        let client = testbed.client(leader);
        testbed.until("it has caught up", |testbed| {
            let read = client.exists(&path("/after"), Consistency::Local);
            testbed.wait(read).ok().flatten()
        });
        for n in 0..5 {
            let read = client.exists(&path(&format!("/before{n}")), Consistency::Local);
            assert!(testbed.wait(read).expect("local").is_some(), "{n}");
        }
    }
}

/// Writes until the leader's disk is out of space. It counts as full until the log retries.
pub(crate) fn fill_up(testbed: &mut Testbed, disks: &[MemoryFs; 3], leader: u64) {
    let (host, client) = (leader as usize - 1, testbed.client(leader));
    let no_space = |testbed: &Testbed| {
        let log = testbed.hosts[host].as_ref().map(|it| it.log_status());
        log.flatten().is_some_and(|it| it.no_space)
    };
    let mono = *testbed.now.lock().unwrap();
    let mut n = 0;
    while !no_space(testbed) {
        n += 1;
        assert!(n < 100, "a segment never fills up");
        let write = make(&client, &format!("/fill{n}"), 4000);
        let running = testbed.hosts[host].as_mut().expect("it runs");
        // Only the creation of the next spare segment hits the full disk.
        running.turn_without_tasks(Now { mono, wall_ms: 7 });
        let done = running.take_background_tasks();
        disks[host].arm(&[Fault::NoSpace(1)]);
        for done in done.into_iter().filter_map(BackgroundTask::run) {
            running.background_task_done(done);
        }
        disks[host].arm(&[]);
        if !no_space(testbed) {
            testbed.wait(write).expect("there is room");
        }
    }
}

#[test]
fn a_nearly_full_disk_refuses_growth_and_accepts_deletes() {
    let (mut testbed, disks) = on_disks();
    let leader = testbed.leader();
    let (client, session) = (testbed.client(leader), testbed.session(leader));
    testbed.wait(make(&client, "/old", 1)).expect("there is room");
    let mono = *testbed.now.lock().unwrap();
    fill_up(&mut testbed, &disks, leader);
    // The disk counts as full until the log retries. These calls are therefore all taken in one
    // turn, at the time of the failure and before that turn's background tasks run.
    let status = client.status();
    let mut refused = make(&client, "/refused", 1);
    let mut opened = client.open_session(Duration::from_secs(3));
    let delete = client.delete(&path("/old"), None);
    let closed = session.close();
    let running = testbed.hosts[leader as usize - 1].as_mut().expect("it runs");
    running.turn_without_tasks(Now { mono, wall_ms: 7 });
    let tasks = running.take_background_tasks();
    let disk = status.wait().expect("it runs").disk;
    assert!(disk.is_full && disk.log_bytes >= 4096 && disk.snapshot_bytes > 0, "{disk:?}");
    for answer in [
        refused.try_take().expect("at once").map(drop),
        opened.try_take().expect("at once").map(drop),
    ] {
        let error = answer.expect_err("no room");
        assert_eq!(error, Error::Submit(SubmitError::DiskFull));
        assert!(error.is_retryable() && !error.outcome_unknown());
    }
    for done in tasks.into_iter().filter_map(BackgroundTask::run) {
        testbed.hosts[leader as usize - 1].as_mut().expect("it runs").background_task_done(done);
    }
    testbed.wait(delete).expect("it makes room");
    testbed.wait(closed).expect("it makes room");
    testbed.until("it clears by itself", |it| it.wait(make(&client, "/new", 1)).ok());
    assert_eq!(ended(&testbed, leader), None);
}

#[test]
fn corruption_at_rest_stops_an_idle_node() {
    let (mut testbed, disks) = on_disks();
    let client = testbed.client(1);
    // 160 kB fill several segments. The bit flips in the oldest, which only a scrub reads again.
    for n in 0..40 {
        testbed.wait(make(&client, &format!("/n{n}"), 4000)).expect("fine");
    }
    // This is the disk of member 2.
    let names = disks[1].list(FsPath::new(DIR)).expect("it is there");
    let full = |name: &&String| name.ends_with(".log") && !name.starts_with("spare-");
    let first = names.iter().filter(full).min().expect("there are segments");
    let file = FsPath::new(DIR).join(first);
    let mut bytes = disks[1].contents(&file).expect("it is there");
    // The first item of a segment starts at byte 512.
    bytes[512 + 100] ^= 1;
    disks[1].put(&file, &bytes);
    let why = reason(&mut testbed, 2);
    let place = format!("{} is corrupt at byte 512", file.display());
    assert!(why.contains(&place), "{why}");
    let told = ended(&testbed, 2).expect("it has");
    assert!(matches!(told, Ended::DiskFailed { fault: DiskFault::Damaged, .. }), "{told:?}");
    let remedy = told.to_string();
    assert!(remedy.contains("under a new id") && !remedy.contains("same data"), "{remedy}");
    assert_eq!((ended(&testbed, 1), ended(&testbed, 3)), (None, None));
}

#[test]
fn a_driver_reports_why_its_node_stopped() {
    let fs = MemoryFs::new();
    let config = Config::founding(ClusterId::named("testbed"), id(1), [id(1)])
        .found_at_once(true)
        .limits(patient_limits())
        .tick_interval(Duration::from_millis(10))
        .renewal_interval(Duration::from_millis(100));
    let inbox = Inbox::new();
    let line = MemoryNetwork::new().connect(id(1), inbox.clone());
    let (log, restored) = open(&fs, 1, 1);
    let config = config.build().expect("in range");
    let host =
        Host::builder(config).transport(line, inbox).open(log.with(restored)).expect("it opens");
    let driver = Driver::spawn(host).expect("a thread");
    let client = driver.client().clone();
    make(&client, "/a", 1).wait().expect("alone");
    assert!(driver.is_running());
    // The thread that prepares the next segment also syncs, and may be the first to fail.
    fs.arm(&Vec::from_iter((1..=1_000).map(Fault::FailSync)));
    let error = make(&client, "/b", 1).wait().expect_err("the disk fails");
    let came_too_late = matches!(error, Error::Closed { submitted: false, .. });
    assert!(error.outcome_unknown() || came_too_late, "{error:?}");
    // The response may arrive just before the thread exits, so repeat the call until it fails.
    let error = loop {
        match client.status().wait() {
            Ok(_) => {}
            Err(error) => break error,
        }
    };
    let told = matches!(&error, Error::Closed { why, .. } if why.contains("the sync failed"));
    assert!(told, "{error:?}");
    testkit::wait::until("the end of its thread", || !driver.is_running());
    let cause = driver.stop();
    assert!(
        matches!(cause, Some(Ended::DiskFailed { why, .. }) if why.contains("the sync failed"))
    );
}

#[test]
fn too_many_writes_are_refused_in_order_and_it_recovers() {
    let (board, now) = (MemoryNetwork::new(), Arc::new(Mutex::new(Duration::ZERO)));
    let limits = Limits { pending_count_max: 8, ..Limits::default() };
    let host = |n| Some(host_with(n, &board, &now, |it| it.limits(limits.clone())));
    let hosts = (1..=3).map(host).collect();
    let mut testbed = Testbed { hosts, board, now };
    testbed.run(Duration::from_secs(3));
    let session = testbed.session(1);
    let write = |n: usize| session.create(&path(&format!("/n{n}")), "", CreateMode::Persistent);
    let mut writes: Vec<_> = (0..12).map(write).collect();
    testbed.run(Duration::from_secs(1));
    // Submitted when there is capacity again, but before the refusal has been read.
    let unseen = write(12);
    // Eight writes fit, the ninth is refused, and the rest are withheld.
    let mut answers = Vec::new();
    for write in writes.drain(..9) {
        answers.push(testbed.wait(write));
    }
    let refusal = answers.pop().expect("nine").expect_err("one too many");
    assert!(answers.iter().all(Result::is_ok), "{answers:?}");
    let what = "pending_count_max";
    assert_eq!(refusal, Error::Submit(SubmitError::Overloaded { what, max: 8 }));
    assert!(refusal.is_retryable() && !refusal.outcome_unknown());
    writes.push(unseen);
    for withheld in writes {
        let error = testbed.wait(withheld).expect_err("it would leave a hole");
        assert_eq!(error, Error::Withheld);
    }
    for n in 8..13 {
        testbed.wait(write(n)).expect("seen, so it goes on");
    }
}

#[test]
fn a_full_inbox_leaves_no_hole_in_a_session() {
    let (board, now) = (MemoryNetwork::new(), Arc::new(Mutex::new(Duration::ZERO)));
    let host = |n| {
        let boot = Boot { counter: 1, nonce: n };
        let restored = Restored::new(StoreId::from_bytes([n as u8; 16]), boot);
        // The limits on frames are the defaults, but the inbox's mailbox has room for only two
        // calls.
        let inbox = Inbox::bounded(16_384, 256 << 20, 2);
        Some(host_in(inbox, (Log::Memory, restored), n, (&board, &now), |config| config))
    };
    let hosts = (1..=3).map(host).collect();
    let mut testbed = Testbed { hosts, board, now };
    testbed.run(Duration::from_secs(3));
    let session = testbed.session(1);
    let write = |n: usize| session.create(&path(&format!("/n{n}")), "", CreateMode::Persistent);
    let taken = [write(0), write(1)];
    let mut full = write(2);
    let behind = write(3);
    testbed.run(Duration::from_millis(100));
    // There is capacity again, but only the result of a withheld write has been read.
    assert_eq!(testbed.wait(behind).expect_err("it would leave a hole"), Error::Withheld);
    let unseen = write(4);
    testbed.run(Duration::from_millis(100));
    for write in taken {
        testbed.wait(write).expect("it came before the refusal");
    }
    let error = full.try_take().expect("at once").expect_err("no room");
    assert_eq!(error, Error::Full { max: 2 });
    let seen = write(5);
    testbed.wait(seen).expect("seen, so it goes on");
    assert_eq!(testbed.wait(unseen).expect_err("it would leave a hole"), Error::Withheld);
    // Reading a refusal by the mailbox does not count as reading one by the node. The node refuses
    // `big`, which exceeds the limit of a payload. `big` and write 6 fill the mailbox, which
    // therefore refuses write 7.
    let big = session.create(&path("/big"), vec![0; 2 << 20], CreateMode::Persistent);
    let (_room, full) = (write(6), write(7));
    testbed.run(Duration::from_millis(100));
    assert_eq!(testbed.wait(full).expect_err("no room"), Error::Full { max: 2 });
    assert_eq!(testbed.wait(write(8)).expect_err("the big one failed before"), Error::Withheld);
    testbed.wait(big).expect_err("too big");
    testbed.wait(write(9)).expect("all is seen");
}

#[test]
fn an_open_with_an_unknown_outcome_is_retried_with_its_secret() {
    let mut testbed = Testbed::new();
    let away = testbed.leader() % 3 + 1;
    let (client, ttl) = (testbed.client(away), Duration::from_secs(3));
    let secret = Secret::from_bytes([7; 16]);
    testbed.board.isolate(id(away));
    let error = testbed.wait(client.open_session_with(secret, ttl)).expect_err("nobody hears it");
    assert!(error.outcome_unknown() && !error.is_retryable(), "{error:?}");
    testbed.board.heal();
    let opened =
        testbed.until("a leader", |it| it.wait(client.open_session_with(secret, ttl)).ok());
    let again = testbed.wait(client.open_session_with(secret, ttl)).expect("it is known");
    assert_eq!((opened.id(), again.key().secret), (again.id(), secret));
    let status = testbed.wait(client.status()).expect("it runs");
    assert_eq!(status.sessions, 1);
}

#[test]
fn without_random_bytes_there_are_no_secrets_and_the_node_continues() {
    let mut testbed = Testbed::new();
    let session = testbed.session(1);
    let host = testbed.hosts[0].take().expect("it runs");
    testbed.hosts[0] = Some(host.without_entropy());
    let client = testbed.client(1);
    let error = testbed.wait(client.open_session(Duration::from_secs(3))).expect_err("no secret");
    assert!(matches!(error, Error::NoRandomness { .. }), "{error:?}");
    assert!(!error.outcome_unknown());
    // A lock also needs random bytes, for the name of its znode. That must not stop the node.
    let lock = session.lock(&path("/l"));
    drop(lock);
    testbed.wait(make(&client, "/on", 1)).expect("it goes on");
    assert_eq!(ended(&testbed, 1), None);
}

/// While the node waits for its disk, the host accepts no requests and requests no idle turns.
#[test]
fn a_host_that_waits_for_its_disk_takes_nothing_and_does_not_spin() {
    let (board, now) = (MemoryNetwork::new(), Arc::new(Mutex::new(Duration::ZERO)));
    let fs = MemoryFs::new();
    let inbox = Inbox::new();
    let line = board.connect(id(1), inbox.clone());
    let config = Config::founding(ClusterId::named("testbed"), id(1), [id(1)]).found_at_once(true);
    let (log, restored) = open(&fs, 1, 1);
    let mut host = Host::builder(config.build().expect("valid"))
        .transport(line, inbox)
        .open(log.with(restored))
        .expect("it opens");
    // The writes of the log wait in this queue until a thread works on it. The node is blocked once
    // it has to write its first term.
    let queue = host.offload_disk().expect("it has one");
    let client = host.client();
    let signal = Arc::clone(client.signal());
    let turn_after = |host: &mut Host, ms| {
        let mut mono = now.lock().unwrap();
        *mono += Duration::from_millis(ms);
        (*mono, host.turn(Now { mono: *mono, wall_ms: 7 }))
    };
    while !host.node().is_blocked() {
        // Each turn comes just after the default tick of 50 ms.
        turn_after(&mut host, 60);
    }
    let mut write = make(&client, "/a", 1);
    for _ in 0..100 {
        let (mono, turned) = turn_after(&mut host, 60);
        assert!(!turned.has_more && turned.next_tick > mono, "{turned:?} at {mono:?}");
    }
    assert!(host.node().is_blocked() && !write.is_done());
    std::thread::scope(|scope| {
        scope.spawn(|| queue.work(&signal));
        let answer = loop {
            // Stop the clock while the node is blocked, so that a slow worker does not look like a
            // hung disk.
            let ms = if host.node().is_blocked() { 0 } else { 1 };
            turn_after(&mut host, ms);
            signal.wait_for_input(Duration::from_millis(1));
            if let Some(answer) = write.try_take() {
                break answer;
            }
        };
        answer.expect("it waited in the mailbox");
        drop(host);
    });
}

#[test]
fn every_call_ends_within_the_request_timeout_while_the_disk_hangs() {
    let (mut testbed, _disks) = on_disks();
    let leader = testbed.leader();
    let client = testbed.client(leader);
    let session = testbed.session(leader);
    let closing = testbed.session(leader);
    let mut locking = session.lock(&path("/l"));
    let guard = testbed.until("the lock", |_| locking.try_take()).expect("it is free");
    // This is the request timeout, at 10 ms per tick.
    let timeout = Duration::from_millis(10) * Limits::default().request_ticks_max;
    // The writes of the log go to this queue, on which no thread works, so the disk hangs.
    let _queue = testbed.hosts[leader as usize - 1].as_mut().expect("it runs").offload_disk();
    let under_way = make(&client, "/under-way", 1);
    // The status has a reason for waiting once the node is blocked on its disk.
    testbed.until("the pause", |testbed| testbed.wait(client.status()).ok()?.waiting);
    let late = make(&client, "/late", 1);
    let sequenced = session.set(&Path::root(), "", None);
    let read = client.exists(&path("/l"), Consistency::Linearizable);
    let ends = [guard.release(), closing.close()];
    testbed.run(timeout + timeout / 10);
    assert!([under_way, late, sequenced].iter().all(Completion::is_done));
    assert!(read.is_done() && ends.iter().all(Completion::is_done));
}
