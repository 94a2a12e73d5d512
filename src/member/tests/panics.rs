//! A panic on a thread or in a task of a member stops that member (docs/design/run-loop.md,
//! "Panics").

use std::{fmt, io, sync::atomic::AtomicBool};

use super::*;
use crate::{
    Consistency, Error, Path,
    transport::tcp::{ANY_NODE, DiscoveryHandler},
};

/// A logger that panics on one thread while its flag is set, as `println!` does on a closed pipe.
struct Fragile {
    /// The end of the name of that thread.
    thread: &'static str,
    is_broken: Arc<AtomicBool>,
}

impl slog::Drain for Fragile {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, _: &slog::Record<'_>, _: &slog::OwnedKVList) -> Result<(), slog::Never> {
        let is_here = thread::current().name().is_some_and(|name| name.ends_with(self.thread));
        assert!(!(is_here && self.is_broken.load(Ordering::SeqCst)), "the log is closed");
        Ok(())
    }
}

fn fragile(thread: &'static str, is_broken: &Arc<AtomicBool>) -> slog::Logger {
    slog::Logger::root(Fragile { thread, is_broken: Arc::clone(is_broken) }, slog::o!())
}

/// Asserts that the member stops by itself, and reports a panic as the cause.
#[track_caller]
fn assert_stops(member: &Member) {
    let cause = until("the liveness probe fails", || member.health().alive.err());
    assert!(cause.to_string().contains("panic"), "{cause}");
    assert!(matches!(member.put("/after", "").wait(), Err(Error::Closed { .. })));
    let error = member.stop().unwrap_err();
    assert!(error.to_string().contains("panic"), "{error}");
}

#[test]
fn a_panic_of_the_controller_stops_a_running_member() {
    let at: [String; 2] = addresses();
    let world = World::new(&at[..1]);
    let is_broken = Arc::default();
    let first = world.builder("1", &at[0]).logger(fragile("controller", &is_broken));
    let first = first.start().unwrap();
    ready(&[&first]);
    is_broken.store(true, Ordering::SeqCst);
    // The controller logs that it adds the learner.
    let _second = world.start("2", &at[1]);
    assert_stops(&first);
}

#[test]
fn a_panic_of_a_task_stops_a_member_with_or_without_a_node() {
    let at: [String; 2] = addresses();
    // In the case with two founders, the second never starts, so the member runs no node.
    for founders in [&at[..1], &at[..]] {
        let world = World::new(founders);
        let member = world.start("1", &at[0]);
        if founders.len() == 1 {
            ready(&[&member]);
        }
        member.client().spawn(async { panic!("a bug") });
        assert_stops(&member);
    }
}

#[test]
fn a_call_that_is_queued_at_a_panic_is_not_told_to_retry() {
    let at: [String; 1] = addresses();
    let world = World::new(&at);
    let member = world.start("1", &at[0]);
    ready(&[&member]);
    let client = member.client().clone();
    let (sender, queued) = std::sync::mpsc::channel();
    // Tasks run last in a turn, so the call is still in the mailbox when the host stops.
    member.client().spawn(async move {
        sender.send(client.get(&Path::root(), Consistency::Linearizable)).unwrap();
        panic!("a bug")
    });
    let error = queued.recv().unwrap().wait().unwrap_err();
    assert!(matches!(&error, Error::Closed { why, .. } if why.contains("panic")), "{error}");
}

#[test]
fn a_panic_of_the_network_stops_its_member() {
    let at: [String; 1] = addresses();
    let world = World::new(&at);
    let member = world.start("1", &at[0]);
    ready(&[&member]);
    // The member probes its own address, which calls this handler on the network's thread.
    // `ANY_NODE` is the receiver's id in a probe.
    member.transport().set_discovery_handler(DiscoveryHandler {
        receiver: ANY_NODE,
        answer: Box::new(|_, _| panic!("a bug")),
        on_response: Box::new(|_, _| panic!("a bug")),
    });
    member.transport().probe(at[0].clone(), Vec::new());
    assert_stops(&member);
}

#[test]
fn a_panic_that_ends_the_future_of_the_anchor_stops_its_member() {
    /// An anchor, and its error, which cannot be formatted.
    #[derive(Debug)]
    struct Broken;

    impl std::error::Error for Broken {}

    impl fmt::Display for Broken {
        fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
            panic!("a bug")
        }
    }

    impl Anchor for Broken {
        async fn read(&mut self) -> io::Result<Option<String>> {
            Err(io::Error::other(Self))
        }

        async fn replace(&mut self, _: Option<&str>, _: &str) -> io::Result<bool> {
            Err(io::Error::other(Self))
        }
    }

    // A panic inside a call of the anchor only fails that call. This one comes afterwards, when the
    // error is formatted.
    let world = World::new(&[]);
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let spawn = move |calls| thread::spawn(move || runtime.block_on(calls));
    assert_stops(&world.builder("1", "127.0.0.1:0").anchor(Broken, spawn, &["/"]).start().unwrap());
}

#[test]
fn a_panic_on_the_thread_of_a_remote_client_or_in_its_task_fails_its_calls() {
    let cluster = TestCluster::start(1).wait().unwrap();
    for is_in_task in [false, true] {
        // Without the task, the client's thread panics at its first log record.
        let is_broken = Arc::new(AtomicBool::new(!is_in_task));
        let client = cluster.connect().logger(fragile("client", &is_broken)).start().unwrap();
        if is_in_task {
            client.spawn(async { panic!("a bug") });
        }
        until("the client has stopped", || client.is_stopped().then_some(()));
        let error = client.status().wait().unwrap_err();
        assert!(error.to_string().contains("panic"), "{error}");
    }
}
