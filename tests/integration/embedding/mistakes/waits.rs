//! Blocking calls on the thread that turns a host. They take real time, so they run side by side.
//!
//! Such a call could never complete, because only a turn of the host can complete it. It must panic
//! after 10 s without a turn, while a thread that waits for a host on another thread must not.

use std::{
    sync::{
        atomic::{AtomicBool, Ordering::Relaxed},
        mpsc,
    },
    thread,
    time::Duration,
};

use quorate::{
    ClusterId, Host, Path, Service, driver::ClientHost, store::MemoryStore, tree::Filter,
};
use testkit::{log::LogCapture, wait};

use super::{CLUSTER, config, id};

fn open() -> Host {
    let config = config(0, 1).found_at_once(true).limits(fixtures::cluster::patient_limits());
    Host::builder(config.build().unwrap()).open(MemoryStore::new()).unwrap()
}

fn turn_until(host: &mut Host, is_done: impl Fn(&Host) -> bool) {
    while !is_done(host) {
        let turn = host.turn(host.now());
        host.wait(turn.timeout);
    }
}

/// Mistake: blocks on a call
#[test]
fn a_blocking_call_on_the_thread_of_the_loop_panics_with_the_cause() {
    // The client is created only after the host's last turn. A thread that has only taken a client
    // gets a log record instead of a panic, so taking one must not hide the earlier turn.
    let after_another_client = || {
        let mut host = open();
        host.turn(host.now());
        let _ = Service::new(host.client()).put("/a", "x").wait();
    };
    // The host has moved to another thread than the one that created it and its client.
    let call = || {
        let host = open();
        let service = Service::new(host.client());
        let turning = thread::spawn(move || {
            let mut host = host;
            turn_until(&mut host, |host| host.node().is_leader());
            let _ = service.put("/a", "x").wait();
        });
        turning.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    };
    let job = || {
        let mut host = open();
        let service = Service::new(host.client());
        turn_until(&mut host, |host| host.node().is_leader());
        let _ = service.with_lock_blocking("/lock", |_| ());
    };
    let watch = || {
        let mut host = open();
        let watch = host.client().watch(Filter::Node(Path::root()), None);
        turn_until(&mut host, |_| watch.is_done());
        watch.wait().unwrap().blocking().next();
    };
    let worker = || {
        // `usize::MAX` means that the transport has no limit on the size of a message.
        let mut worker = ClientHost::new(ClusterId::named(CLUSTER), [id(0)], usize::MAX).unwrap();
        let service = Service::new(worker.client());
        worker.turn(worker.now());
        let _ = service.get("/a").wait();
    };
    let mistakes: [fn(); 5] = [after_another_client, call, job, watch, worker];
    for thread in mistakes.map(thread::spawn) {
        wait::until("the call ends", || thread.is_finished());
        let message = thread.join().unwrap_err().downcast::<String>().unwrap();
        assert!(message.contains("the thread that turns its host"), "{message}");
    }
}

/// The test's thread has turned the host, and then waits for an event while another thread turns
/// it. That wait takes 11 s, longer than the 10 s after which a wait on the loop's thread panics.
#[test]
fn a_thread_that_has_handed_the_host_over_may_block_for_any_time() {
    let mut host = open();
    let client = host.client();
    let watch = client.watch(Filter::Node(Path::root()), None);
    turn_until(&mut host, |_| watch.is_done());
    let mut watcher = watch.wait().unwrap();

    let is_done = AtomicBool::new(false);
    let (start, started) = mpsc::channel();
    thread::scope(|scope| {
        scope.spawn(|| {
            // A `Receiver` is not `Sync`, so the closure must own it instead of borrowing it.
            let started = started;
            started.recv().unwrap();
            turn_until(&mut host, |_| is_done.load(Relaxed));
        });
        scope.spawn(|| {
            // The other thread begins to turn only after the wait below has begun.
            thread::sleep(Duration::from_millis(100));
            start.send(()).unwrap();
            thread::sleep(Duration::from_secs(11));
            client.set(&Path::root(), "x", None).wait().unwrap();
            is_done.store(true, Relaxed);
        });
        watcher.blocking().next().unwrap().unwrap();
    });
}

#[test]
fn a_wait_for_a_loop_that_starts_late_is_logged_and_completes() {
    let log = LogCapture::default();
    let config = config(0, 1).found_at_once(true).limits(fixtures::cluster::patient_limits());
    let config = config.logger(log.logger()).build().unwrap();
    let mut host = Host::builder(config).open(MemoryStore::new()).unwrap();
    let service = Service::new(host.client());

    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            wait::until("the wait is logged", || log.text().contains("its host has had no turn"));
            turn_until(&mut host, |_| is_done.load(Relaxed));
        });
        let result = service.put("/a", "x").wait();
        is_done.store(true, Relaxed);
        result.unwrap();
    });
}
