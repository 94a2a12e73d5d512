//! Panics of the application that must not stop a member (docs/design/run-loop.md, "Panics").
//!
//! A test that turns its own host knows that a destructor runs in a turn, and not before.

use std::{
    future::{pending, poll_fn},
    io::{self, Write as _},
    net::TcpStream,
    panic::resume_unwind,
    pin::pin,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll, Wake, Waker},
    thread,
    time::Duration,
};

use fixtures::cluster::patient;
use futures_util::{FutureExt as _, future::select};
use quorate::{
    Bytes, ClusterId, Config, Host, Logger, Member, NodeId, Service,
    member::{Anchor, Builder},
    service::{FailureCause, FailurePolicy, Schedule},
    store::MemoryStore,
};
use tempfile::TempDir;
use testkit::{log::Log, wait};

use super::fixture::{LONG_TTL, SECOND};

#[test]
fn the_closure_of_a_failure_policy_may_panic_when_it_is_dropped() {
    let mut own = OwnLoop::new();
    let (fragile, has_panicked) = Fragile::new();
    let policy = FailurePolicy::restart(move |_| _ = &fragile);
    let joining = own.service.with_failure_policy(policy).join_election("/leader", "me");
    drop(own.wait(joining).unwrap());
    own.survive(&has_panicked);
}

#[test]
fn the_owner_of_a_candidates_value_may_panic_when_it_is_dropped() {
    let mut own = OwnLoop::new();
    let (fragile, has_panicked) = Fragile::new();
    let joining = own.service.join_election("/leader", Bytes::from_owner(fragile));
    drop(own.wait(joining).unwrap());
    own.survive(&has_panicked);
}

#[test]
fn the_owner_of_a_registrations_data_may_panic_when_it_is_dropped() {
    for is_update in [false, true] {
        let mut own = OwnLoop::new();
        let (fragile, has_panicked) = Fragile::new();
        let mut data = vec![Bytes::from_owner(fragile)];
        if is_update {
            data.push("first".into());
        }
        let registering = own.service.register("/living", data.pop().unwrap());
        let registration = own.wait(registering).unwrap();
        if let Some(data) = data.pop() {
            own.wait(registration.update(data)).unwrap();
        }
        drop(registration);
        own.survive(&has_panicked);
    }
}

#[test]
fn the_owner_of_created_data_may_panic_when_it_is_dropped() {
    let mut own = OwnLoop::new();
    let (fragile, has_panicked) = Fragile::new();
    let creating = own.service.create("/value", Bytes::from_owner(fragile));
    own.survive(&has_panicked);
    assert!(own.wait(creating).unwrap());
}

#[test]
fn a_call_returns_although_the_owner_of_its_data_has_stopped_the_member() {
    let member = Member::standalone().start().unwrap();
    member.ready().wait().unwrap();
    let (fragile, _) = Fragile::new();
    let service = member.service().clone();
    let caller = thread::spawn(move || service.put("/value", Bytes::from_owner(fragile)).wait());
    wait::until("the end of the call", || caller.is_finished());
}

#[test]
fn the_waker_of_a_cancelled_job_may_panic_when_it_is_dropped() {
    let mut own = OwnLoop::new();
    let (fragile, has_panicked) = Fragile::new();
    let waker = Waker::from(Arc::new(fragile));
    let runs = AtomicBool::new(false);
    let call = own.service.lead("/leader", |_| poll_fn(|_| set_and_stay_pending(&runs)));
    own.cancel_once(&runs, call, &waker);
    drop(waker);
    own.survive(&has_panicked);
}

#[test]
fn the_payload_of_a_cancelled_jobs_panic_may_panic_when_it_is_dropped() {
    struct Throws(Option<Fragile>);

    impl Drop for Throws {
        fn drop(&mut self) {
            resume_unwind(Box::new(self.0.take()));
        }
    }

    let mut own = OwnLoop::new();
    let (fragile, has_panicked) = Fragile::new();
    let fragile = &Mutex::new(Some(fragile));
    let runs = &AtomicBool::new(false);
    let call = own.service.partitions("/ingest", 1, move |_, _| {
        let throws = Throws(fragile.lock().unwrap().take());
        poll_fn(move |_| {
            _ = &throws;
            set_and_stay_pending(runs)
        })
    });
    own.cancel_once(runs, call, Waker::noop());
    own.survive(&has_panicked);
}

/// A task of the host reports a timeout, because the run may block the thread of its call.
#[test]
fn the_logger_and_the_payload_of_a_policys_panic_may_panic_at_the_report_of_a_timeout() {
    let (logger, logger_has_panicked) = fragile_logger("quorate::service::failure");
    let mut own = OwnLoop::logging(logger);
    let (fragile, has_panicked) = Fragile::new();
    let fragile = Mutex::new(Some(fragile));
    let policy = FailurePolicy::restart(move |_| {
        let payload = fragile.lock().unwrap().take();
        resume_unwind(Box::new(payload));
    });
    own.time_out_a_run(policy, || has_panicked.load(SeqCst));
    assert!(logger_has_panicked.load(SeqCst));
}

#[cfg(feature = "metrics")]
#[test]
fn the_recorder_of_metrics_may_panic_at_the_report_of_a_timeout() {
    use metrics::{
        Counter, CounterFn, Gauge, Histogram, Key, KeyName, Metadata, SharedString, Unit,
    };

    /// A recorder that panics when a failure of a job is counted.
    struct Recorder(Arc<AtomicBool>);

    impl CounterFn for Recorder {
        fn increment(&self, count: u64) {
            self.0.fetch_or(count > 0, SeqCst);
            assert_eq!(count, 0, "the exporter is gone");
        }

        fn absolute(&self, _: u64) {}
    }

    impl metrics::Recorder for Recorder {
        fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

        fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

        fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

        fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
            if key.name() == "quorate_job_failures_total" {
                return Counter::from_arc(Arc::new(Self(Arc::clone(&self.0))));
            }
            Counter::noop()
        }

        fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
            Gauge::noop()
        }

        fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
            Histogram::noop()
        }
    }

    let recorder = Recorder(Arc::default());
    let causes = Log::new();
    let reported = causes.clone();
    let policy = FailurePolicy::restart(move |failure| reported.push(failure.cause.clone()));
    metrics::with_local_recorder(&recorder, || {
        OwnLoop::new().time_out_a_run(policy, || !causes.is_empty());
    });
    assert!(recorder.0.load(SeqCst));
    assert_eq!(causes.entries()[0], FailureCause::TimedOut);
}

#[test]
fn the_logger_may_panic_at_a_refused_connection() {
    let data = TempDir::new().unwrap();
    let (logger, has_panicked) = fragile_logger("quorate::transport::tcp");
    let spawn = |calls| thread::spawn(|| block_on(calls));
    let member = start(builder(&data).logger(logger).anchor(Hanging::default(), spawn, &["/"]));
    has_panicked.store(false, SeqCst);
    let mut stranger = TcpStream::connect(member.transport().local_addr()).unwrap();
    stranger.write_all(&[0xff; 256]).unwrap();
    wait::until("the refusal is logged", || has_panicked.load(SeqCst));
    super::fixture::connect(&member).put("/after", "").wait().unwrap();
}

#[test]
fn a_cancelled_call_of_an_anchor_may_panic_when_it_is_dropped() {
    let data = TempDir::new().unwrap();
    let (fragile, has_panicked) = Fragile::new();
    let anchor = Hanging { first_read: Some(fragile), record: None };
    let member =
        start(builder(&data).anchor(anchor, |calls| thread::spawn(|| block_on(calls)), &["/"]));
    assert!(has_panicked.load(SeqCst));
    member.put("/after", "").wait().unwrap();
}

#[test]
fn a_panic_that_only_drops_the_future_of_the_anchor_does_not_stop_the_member() {
    let data = TempDir::new().unwrap();
    let (fail, failed) = tokio::sync::oneshot::channel::<()>();
    let (send_thread, runtime) = crossbeam_channel::unbounded();
    let spawn = move |calls| {
        let thread = thread::spawn(|| {
            let _calls = block_on(select(calls, failed));
            panic!("a bug elsewhere in the application");
        });
        send_thread.send(thread).unwrap();
    };
    let member = start(builder(&data).anchor(Hanging::default(), spawn, &["/"]));
    drop(fail);
    assert!(runtime.recv().unwrap().join().is_err());
    member.put("/after", "").wait().unwrap();
}

/// A sole voter that the test turns, and a service on it.
struct OwnLoop {
    host: Host,
    service: Service,
}

impl OwnLoop {
    fn new() -> Self {
        Self::logging(Logger::root(slog::Discard, slog::o!()))
    }

    fn logging(logger: Logger) -> Self {
        let id = NodeId::new(1).unwrap();
        let config = Config::founding(ClusterId::named("panics"), id, [id]).found_at_once(true);
        let config = patient(config).logger(logger).build().unwrap();
        let host = Host::builder(config).open(MemoryStore::new()).unwrap();
        let service = Service::with_ttl(host.client(), LONG_TTL);
        Self { host, service }
    }

    #[track_caller]
    fn turn_until<T>(&mut self, mut find: impl FnMut() -> Option<T>) -> T {
        wait::until_some("the host makes progress", || {
            let turn = self.host.turn(self.host.now());
            assert!(turn.ended.is_none(), "{:?}", turn.ended);
            find()
        })
    }

    #[track_caller]
    fn wait<T>(&mut self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        self.turn_until(|| future.as_mut().now_or_never())
    }

    /// Asserts that the panic happens in one of the next turns, and that the host goes on serving.
    #[track_caller]
    fn survive(&mut self, has_panicked: &AtomicBool) {
        assert!(!has_panicked.load(SeqCst));
        self.turn_until(|| has_panicked.load(SeqCst).then_some(()));
        self.wait(self.service.put("/after", "")).unwrap();
    }

    /// Polls `call` with `waker` until its job `runs`, and then drops it.
    fn cancel_once(&mut self, runs: &AtomicBool, call: impl Future, waker: &Waker) {
        let mut call = pin!(call);
        self.turn_until(|| {
            assert!(call.as_mut().poll(&mut Context::from_waker(waker)).is_pending());
            runs.load(SeqCst).then_some(())
        });
    }

    /// Lets a scheduled run hang until its timeout `is_reported`. The host must go on serving.
    fn time_out_a_run(&mut self, policy: FailurePolicy, is_reported: impl Fn() -> bool) {
        let service = self.service.with_failure_policy(policy.run_timeout(SECOND / 10));
        let times = Schedule::every(Duration::from_secs(1));
        let mut call = pin!(service.schedule("/report", times, |_, _| pending::<()>()));
        self.turn_until(|| {
            assert!(call.as_mut().now_or_never().is_none());
            is_reported().then_some(())
        });
        self.wait(self.service.put("/after", "")).unwrap();
    }
}

/// A value whose destructor sets a flag, and panics.
struct Fragile(Arc<AtomicBool>);

impl Fragile {
    fn new() -> (Self, Arc<AtomicBool>) {
        let has_panicked = Arc::default();
        (Self(Arc::clone(&has_panicked)), has_panicked)
    }
}

impl Drop for Fragile {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
        panic!("there is no runtime on this thread");
    }
}

impl AsRef<[u8]> for Fragile {
    fn as_ref(&self) -> &[u8] {
        b"data"
    }
}

impl Wake for Fragile {
    fn wake(self: Arc<Self>) {}
}

/// Returns a logger that sets a flag, and panics, at each record of `module`.
fn fragile_logger(module: &'static str) -> (Logger, Arc<AtomicBool>) {
    struct Drain(&'static str, Arc<AtomicBool>);

    impl slog::Drain for Drain {
        type Ok = ();
        type Err = slog::Never;

        fn log(&self, record: &slog::Record<'_>, _: &slog::OwnedKVList) -> Result<(), slog::Never> {
            if record.module().starts_with(self.0) {
                self.1.store(true, SeqCst);
                panic!("the log is closed");
            }
            Ok(())
        }
    }

    let has_panicked = Arc::default();
    (Logger::root(Drain(module, Arc::clone(&has_panicked)), slog::o!()), has_panicked)
}

/// An anchor in memory. If it has a value for its first read, that call owns it and hangs.
#[derive(Default)]
struct Hanging {
    first_read: Option<Fragile>,
    record: Option<String>,
}

impl Anchor for Hanging {
    async fn read(&mut self) -> io::Result<Option<String>> {
        if let Some(_owned) = self.first_read.take() {
            pending::<()>().await;
        }
        Ok(self.record.clone())
    }

    async fn replace(&mut self, old: Option<&str>, new: &str) -> io::Result<bool> {
        let is_current = self.record.as_deref() == old;
        if is_current {
            self.record = Some(new.to_owned());
        }
        Ok(is_current)
    }
}

fn builder(data: &TempDir) -> Builder {
    let builder = Member::builder("panics").data(data.path()).listen("127.0.0.1:0");
    builder.found_at_once(true).configure(patient)
}

fn start(builder: Builder) -> Member {
    let member = builder.start().unwrap();
    member.ready().wait().unwrap();
    member
}

fn set_and_stay_pending(flag: &AtomicBool) -> Poll<()> {
    flag.store(true, SeqCst);
    Poll::Pending
}

fn block_on<F: Future>(future: F) -> F::Output {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(future)
}
