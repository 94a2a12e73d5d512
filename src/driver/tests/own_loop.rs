//! The contract of a turn with the application's own loop.
//!
//! The clock of a loop may have any origin, so some tests start it at an arbitrary 2^30 s.

use std::{
    pin::pin,
    task::{Context, Waker},
};

use super::*;
use crate::{
    base::{config::Limits, op::Identities},
    storage::wal::{Fault, MemoryFs, Wal},
};

#[test]
fn a_turn_that_leaves_a_write_asks_for_the_next_one_after_a_yield() {
    let mut sole = Testbed::sole_voter(|config| config);
    let host = sole.host(1);
    let _write = host.client().set(&Path::root(), "new", None);
    let turn = host.turn(host.now());
    assert_eq!((turn.has_more, turn.timeout), (true, Duration::ZERO));
    let mut woken = pin!(host.woken());
    let mut context = Context::from_waker(Waker::noop());
    // The first poll yields, so that a busy host does not starve the other tasks of its runtime.
    assert!(woken.as_mut().poll(&mut context).is_pending());
    assert!(woken.as_mut().poll(&mut context).is_ready());
}

#[test]
fn frames_beyond_the_bound_of_a_turn_are_taken_by_the_next_one() {
    let mut sole = Testbed::sole_voter(|config| config);
    let host = sole.host(1);
    // A turn takes at most 4,096 frames.
    assert_eq!(host.inbox().deliver_all(id(2), vec!["invalid".into(); 5_000]), 5_000);
    assert!(host.turn(host.now()).has_more);
    host.turn(host.now());
    assert_eq!(host.node().status().refused_frames, 5_000);
}

#[test]
fn a_worker_is_answered_within_a_turn() {
    let mut sole = Testbed::sole_voter(|config| config);
    let time = Arc::clone(&sole.now);
    let worker = ClientHost::new(ClusterId::named("testbed"), [id(1)], 1_200).expect("valid");
    // The worker shares the virtual clock, and its random bytes are constant.
    let mut worker = worker.simulated(Clock::new(move || *time.lock().unwrap()), || [7; 16]);
    let mut write = worker.client().set(&Path::root(), "new", None);
    // Time stands still, so no step may depend on a retransmission.
    let host = sole.host(1);
    for _ in 0..20 {
        for message in worker.turn(worker.now()).messages {
            let inbox = worker.inbox();
            let reply = move |bytes| _ = inbox.deliver(id(1), bytes);
            host.inbox().deliver_from_worker("worker", Identities::none(), message.bytes, reply);
        }
        assert!(host.turn(host.now()).messages.is_empty());
    }
    write.try_take().expect("it is answered").expect("written");

    // Blocking on the thread that turns the worker would be a deadlock.
    let mut pending = worker.client().set(&Path::root(), "newer", None);
    let wait = std::panic::AssertUnwindSafe(|| pending.wait_timeout(Duration::from_millis(1)));
    assert!(std::panic::catch_unwind(wait).is_err());
}

#[test]
fn the_handles_of_a_worker_adopt_the_origin_of_its_loop() {
    let mut worker = ClientHost::new(ClusterId::named("testbed"), [id(1)], 1_200).expect("valid");
    let mono = Duration::from_secs(1 << 30);
    worker.turn(Now { mono, wall_ms: 7 });
    assert!(worker.client().now() >= mono);
}

#[test]
fn disk_threads_take_the_log_only_from_a_host_without_a_transport() {
    for has_transport in [false, true] {
        let mut builder = Host::builder(sole_founder().build().expect("valid"));
        if has_transport {
            let inbox = Inbox::new();
            builder = builder.transport(MemoryNetwork::new().connect(id(1), inbox.clone()), inbox);
        }
        let host = builder.open(MemoryStore::new()).expect("it opens");
        let host = host.with_disk_threads().expect("threads start");
        // The flag stops the jobs of the log. It is `None` once the log has moved to other threads.
        assert_eq!(host.closed_flag().is_some(), has_transport);
    }
}

#[cfg(feature = "sim")]
#[test]
fn probes_report_the_end_of_a_host_even_if_they_are_created_after_it() {
    for is_created_early in [true, false] {
        let mut sole = Testbed::sole_voter(|config| config);
        let early = is_created_early.then(|| sole.host(1).probes());
        sole.host(1).node_mut().end_with_violation("a gap".to_owned());
        sole.step();
        let probes = early.unwrap_or_else(|| sole.host(1).probes());
        let why = probes.health().alive.expect_err("it has ended");
        assert!(why.contains("a gap"), "{why}");
    }
}

#[test]
fn a_request_before_the_first_turn_is_dated_on_the_clock_of_the_loop() {
    let builder = Host::builder(sole_founder().build().expect("valid"));
    let mut host = builder.open(MemoryStore::new()).expect("it opens");
    let opening = host.client().open_session(Duration::from_secs(10));
    let mut mono = Duration::from_secs(1 << 30);
    while !opening.is_done() {
        let turn = host.turn(Now { mono, wall_ms: 7 });
        mono += turn.timeout;
    }
    // A lease that was dated on another clock would seem to have ended long before `mono`.
    assert!(opening.wait().expect("opened").until() > mono);
}

/// Opens the log of member 1 on `fs`, with 1 as an arbitrary seed of its random bytes.
fn wal(fs: &MemoryFs) -> (Wal, Restored) {
    match failures::open(fs, 1, 1) {
        (Log::Wal(wal), restored) => (*wal, restored),
        _ => unreachable!("it opens a directory"),
    }
}

/// The disk jobs that a host has spawned and that have not run yet.
type Jobs = Arc<Mutex<Vec<Box<dyn FnOnce() + Send>>>>;

/// Returns a sole voter whose disk jobs wait in the returned list.
fn with_disk_jobs(fs: &MemoryFs, config: crate::base::config::ConfigBuilder) -> (Testbed, Jobs) {
    let jobs = Jobs::default();
    let queue = Arc::clone(&jobs);
    let spawn = move |job| queue.lock().unwrap().push(job);
    (Testbed::of_one_on(wal(fs), config, |builder| builder.disk_jobs(spawn)), jobs)
}

fn run_jobs(jobs: &Jobs) {
    let waiting = std::mem::take(&mut *jobs.lock().unwrap());
    for job in waiting {
        job();
    }
}

/// Returns a sole founder that takes a snapshot, in several chunks, after a write of 10,000 bytes.
fn with_early_snapshots() -> crate::base::config::ConfigBuilder {
    let limits = Limits::default();
    sole_founder().limits(Limits { snapshot_log_bytes: 4_096, snapshot_chunk_bytes: 512, ..limits })
}

#[test]
fn with_disk_jobs_no_turn_touches_the_disk() {
    let fs = MemoryFs::new();
    let (mut sole, jobs) = with_disk_jobs(&fs, with_early_snapshots());
    let _write = sole.client(1).set(&Path::root(), vec![0; 10_000], None);
    // These 1.1 s include a snapshot, and the first scrub (a check of the files for corruption)
    // after it, which comes after a second.
    for _ in 0..110 {
        let operations = fs.operations();
        sole.step();
        assert_eq!(fs.operations(), operations);
        run_jobs(&jobs);
    }
}

#[cfg(feature = "sim")]
#[test]
fn the_end_of_a_host_is_reported_as_soon_as_its_last_write_has_run() {
    let (mut sole, jobs) = with_disk_jobs(&MemoryFs::new(), sole_founder());
    sole.until("readiness", |sole| {
        run_jobs(&jobs);
        sole.host(1).node().status().check_ready().ok()
    });
    let _write = sole.client(1).set(&Path::root(), "new", None);
    sole.step();
    let host = sole.host(1);
    host.node_mut().end_with_violation("a gap".to_owned());
    assert_eq!(host.turn(host.now()).ended, None);
    // The end of one job can start another. No time passes.
    for _ in 0..5 {
        run_jobs(&jobs);
        host.turn(host.now());
    }
    let turn = host.turn(host.now());
    // `told` means that the handles may have been notified, so that a loop polls its completions.
    assert!(turn.ended.is_some() && turn.woke_handles, "{turn:?}");
}

#[test]
fn a_snapshot_that_does_not_fit_on_the_disk_is_taken_again_later() {
    let fs = MemoryFs::new();
    let mut sole = Testbed::of_one_on(wal(&fs), with_early_snapshots(), |builder| builder).ready();
    let snapshot_bytes = |sole: &mut Testbed| sole.host(1).node().status().disk.snapshot_bytes;
    let mut write = sole.client(1).set(&Path::root(), vec![0; 10_000], None);
    let host = sole.host(1);
    while write.try_take().is_none() {
        host.turn(host.now());
    }
    // The write is durable, and all later writes fail, including those of its snapshot.
    fs.arm(&[Fault::NoSpace(1)]);
    sole.run(Duration::from_millis(100));
    assert!(snapshot_bytes(&mut sole) < 10_000);

    fs.arm(&[]);
    sole.until("a snapshot", |sole| {
        assert_eq!(failures::ended(sole, 1), None);
        (snapshot_bytes(sole) > 10_000).then_some(())
    });
}

#[cfg(feature = "tcp")]
#[test]
fn the_handles_read_no_older_tree_from_the_next_host() {
    // The hosts of a `Member` follow each other in one context, whose handles outlive each of them.
    let clock = Clock::new(|| Duration::ZERO);
    let inbox = Inbox::new();
    let shared = crate::client::Shared::new(Arc::clone(&inbox.mailbox), clock);
    let context = HostContext::of(inbox, shared, SystemClock::start());
    let start = || {
        let transport = MemoryNetwork::new().connect(id(1), context.inbox.clone());
        let restored = Restored::new(StoreId::from_bytes([1; 16]), Boot { counter: 1, nonce: 1 });
        let config = sole_founder().build().expect("valid");
        let host = Host::with_context(config, Log::Memory, restored, transport, &context);
        let hosts = vec![Some(host.expect("it opens"))];
        Testbed { hosts, board: MemoryNetwork::new(), now: Arc::default() }
    };
    let mut first = start();
    first.wait(context.client().set(&Path::root(), "new", None)).expect("written");
    drop(first);

    // The second host has the same lineage, and lacks the write. A read must not succeed there,
    // because it would return an older value than the handles have seen.
    let mut second = start();
    second.run(Duration::from_millis(200));
    let mut read = context.client().get(&Path::root(), Consistency::Local);
    second.step();
    assert!(!matches!(read.try_take(), Some(Ok(_))));
}

#[cfg(feature = "tcp")]
#[test]
fn the_exit_of_a_process_waits_for_a_worker_whose_mailbox_is_full() {
    let worker = ClientHost::new(ClusterId::named("testbed"), [id(1)], 1_200).expect("valid");
    // A call that is refused completes at once, so this fills the mailbox.
    while !worker.client().get(&Path::root(), Consistency::Local).is_done() {}
    // A process that exits waits for this call. It must be queued even in a full mailbox.
    let (flushed, promise) = crate::client::Completion::pair();
    worker.inbox().mailbox.call(crate::client::call::Call::Flush(promise));
    assert!(!flushed.is_done());
}

#[cfg(feature = "tcp")]
#[test]
fn a_worker_without_requests_does_not_delay_the_exit_of_its_process() {
    let mut worker = ClientHost::new(ClusterId::named("testbed"), [id(1)], 1_200).expect("valid");
    let (flushed, promise) = crate::client::Completion::pair();
    worker.inbox().mailbox.call(crate::client::call::Call::Flush(promise));
    worker.turn(worker.now());
    assert!(flushed.is_done());
}
