//! Misuse of handles, and their use at awkward times.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    task::{Context, Wake, Waker},
};

use super::*;
use crate::{base::config::ConfigError, client::Completion, core::node::ReadOp};

/// The missing ancestors of a contender's znode are created as containers, which are deleted
/// a grace period after their last child.
#[test]
fn a_lock_leaves_nothing_behind_and_can_be_taken_again() {
    let mut testbed = Testbed::new();
    let (session, client) = (testbed.session(1), testbed.client(2));
    testbed.wait(client.create(&path("/kept"), "", CreateMode::Persistent)).expect("made");
    let is_there = |testbed: &mut Testbed, place| {
        let found = client.exists(&path(place), Consistency::Linearizable);
        testbed.wait(found).expect("read").is_some()
    };
    let mut limits = testbed.wait(client.status()).expect("it runs").limits;
    limits.container_grace = Duration::from_secs(2);
    testbed.wait(client.set_limits(limits)).expect("in range");
    let mut token = Zxid::ZERO;
    for _ in 0..2 {
        for place in ["/locks/a", "/kept/b"] {
            let mut turn = session.lock(&path(place));
            let guard = testbed.until("its turn", |_| turn.try_take()).expect("it is free");
            assert!(guard.token() > token, "a token grows, also in a folder that was made anew");
            token = guard.token();
            testbed.wait(guard.release()).expect("released");
            assert!(is_there(&mut testbed, place), "the next contender may come at once");
        }
        // Each level has its own grace period.
        testbed.run(Duration::from_secs(6));
        assert!(!is_there(&mut testbed, "/locks") && !is_there(&mut testbed, "/kept/b"));
        assert!(is_there(&mut testbed, "/kept"));
    }
}

#[test]
fn a_permanent_refusal_ends_the_wait_to_join_a_queue() {
    let mut testbed = Testbed::new();
    let session = testbed.session(1);
    // The candidate's data of 2 MiB exceeds the limit of a payload.
    let mut acquire = session.campaign(&path("/election"), vec![7; 2 << 20]);
    let error = testbed.until("it is refused", |_| acquire.try_take()).expect_err("too large");
    assert!(
        matches!(error.op(), Some(OpError::Limit { limit: LimitName::PayloadBytes, .. })),
        "{error:?}"
    );
    let fits = session.campaign(&path("/election"), "me");
    let mut fits = fits;
    assert!(testbed.until("it leads", |_| fits.try_take()).is_ok());
}

#[test]
fn a_guard_says_held_when_it_is_handed_out() {
    let mut testbed = Testbed::new();
    let (holder, waiter) = (testbed.session(1), testbed.session(2));
    let mut first = holder.lock(&path("/l"));
    let first = testbed.until("it is free", |_| first.try_take()).expect("free");
    let mut second = waiter.lock(&path("/l"));
    testbed.run(Duration::from_millis(500));
    assert_eq!(second.ahead(), Some(1));
    // All hosts are suspended for longer than any session's TTL. Missed ticks are not made up, so
    // the sessions live on, but their holders cannot be sure of that until the next renewal.
    *testbed.now.lock().unwrap() += Duration::from_secs(60);
    drop(first);
    let second = testbed.until("its turn comes", |_| second.try_take()).expect("both live on");
    assert!(held(second.state()), "{:?}", second.state());
}

#[test]
fn an_inbox_belongs_to_one_host() {
    let (board, inbox) = (MemoryNetwork::new(), Inbox::new());
    let open = |n: u64| {
        let config = Config::founding(ClusterId::named("one"), id(n), [1, 2].map(id)).build();
        let boot = Boot { counter: 1, nonce: n };
        let restored = Restored::new(StoreId::from_bytes([n as u8; 16]), boot);
        let line = board.connect(id(n), inbox.clone());
        Host::builder(config.expect("in range"))
            .transport(line, inbox.clone())
            .open(Log::Memory.with(restored))
    };
    let first = open(1);
    assert!(matches!(open(2), Err(HostError::InboxTaken)));
    assert_eq!(first.expect("the first").id(), id(1));
}

#[test]
fn founders_are_named_once() {
    let twice = Config::founding(ClusterId::named("one"), id(1), [1, 2, 2].map(id)).build();
    assert_eq!(twice.err(), Some(ConfigError::NamedTwice { id: id(2) }));
}

/// A waker that sets its flag, and then panics.
struct PanickingWaker(AtomicBool);

impl Wake for PanickingWaker {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::SeqCst);
        panic!("on purpose: a waker of an application");
    }
}

#[test]
fn a_waker_that_panics_leaves_the_node_alone() {
    let mut testbed = Testbed::new();
    let client = testbed.client(1);
    let panics = Arc::new(PanickingWaker(AtomicBool::new(false)));
    let waker = Waker::from(Arc::clone(&panics));
    let mut write: Completion<_> = client.create(&path("/a"), "", CreateMode::Persistent);
    let poll = Future::poll(std::pin::Pin::new(&mut write), &mut Context::from_waker(&waker));
    assert!(poll.is_pending());
    assert!(testbed.wait(write).is_ok());
    assert!(panics.0.load(Ordering::SeqCst), "it was woken");
    assert!(testbed.wait(client.create(&path("/b"), "", CreateMode::Persistent)).is_ok());
}

#[test]
fn a_waker_of_a_stream_that_panics_leaves_the_node_alone() {
    let mut testbed = Testbed::new();
    let client = testbed.client(1);
    let watch = client.watch(Filter::Subtree(path("/")), None);
    let mut watcher = testbed.wait(watch).expect("armed");
    // There is one waker each for a watch and a gateway.
    let panics = [(); 2].map(|()| Arc::new(PanickingWaker(AtomicBool::new(false))));
    let wakers = panics.clone().map(Waker::from);
    assert!(watcher.poll_next(&mut Context::from_waker(&wakers[0])).is_pending());
    // A gateway is the means by which a listener, such as ZooKeeper's, serves its clients. The host
    // calls this closure when it has events for the gateway.
    let told = Arc::clone(&panics[1]);
    let _gateway = client.gateway(move || Arc::clone(&told).wake());
    let session = testbed.session(1);
    let mut campaign = session.campaign(&path("/election"), "me");
    assert!(testbed.until("it leads", |_| campaign.try_take()).is_ok());
    testbed.run(Duration::from_millis(200));
    for it in panics {
        assert!(it.0.load(Ordering::SeqCst), "it was woken");
    }
    assert!(testbed.wait(client.create(&path("/b"), "", CreateMode::Persistent)).is_ok());
}

/// A waker that reads a view through its client when it is woken, and stores that view's zxid.
struct ReadingWaker(Client, Mutex<Option<Zxid>>);

impl Wake for ReadingWaker {
    fn wake(self: Arc<Self>) {
        let view = self.0.view().try_take().map(|view| view.expect("the node lives").zxid());
        *self.1.lock().unwrap() = view;
    }
}

#[test]
fn a_view_reflects_every_response_of_its_client() {
    let mut testbed = Testbed::new();
    let client = testbed.client(1);
    let watch = client.watch(Filter::Subtree(path("/")), None);
    let mut watcher = testbed.wait(watch).expect("armed");
    for n in 0..10 {
        // While views are being read, the host publishes one in each turn, so the waker's `view`
        // completes at once.
        let view = client.view();
        testbed.wait(view).expect("the node lives");
        let looks = Arc::new(ReadingWaker(client.clone(), Mutex::default()));
        let waker = Waker::from(Arc::clone(&looks));
        assert!(watcher.poll_next(&mut Context::from_waker(&waker)).is_pending());
        drop(client.create(&path(&format!("/{n}")), "", CreateMode::Persistent));
        let told = testbed.until("the event", |_| watcher.next_timeout(Duration::ZERO));
        let seen = looks.1.lock().unwrap().expect("there is a view");
        assert!(seen >= told.expect("it lives").zxid, "the view shows the tree before the event");
    }
}

#[test]
fn every_call_on_an_ended_session_reports_the_end() {
    let mut testbed = Testbed::new();
    let session = testbed.session(1);
    let clone = session.clone();
    testbed.wait(session.close()).expect("closed");
    let over = Error::SessionOver { session: clone.id(), cause: Detach::Closed };
    assert_eq!(clone.over(), Some(Detach::Closed));
    let read = clone.get(&path("/"), Consistency::Local);
    assert_eq!(testbed.wait(read).map(drop), Err(over.clone()));
    let write = clone.set(&path("/"), "", None);
    assert_eq!(testbed.wait(write).map(drop), Err(over.clone()));
    let watch = clone.watch(Filter::Node(path("/")), None);
    assert_eq!(testbed.wait(watch).map(drop), Err(over));

    let session = testbed.session(1);
    let clone = session.clone();
    // To leave a session is to stop renewing it, so that it can be attached elsewhere.
    let _key = session.leave();
    testbed.run(Duration::from_millis(50));
    assert_eq!(clone.over(), Some(Detach::Moved));
}

#[test]
fn requests_to_a_stopped_host_are_not_retryable() {
    let mut testbed = Testbed::new();
    let client = testbed.client(1);
    testbed.hosts[0] = None;
    let error = client.status().wait().expect_err("it is gone");
    assert!(!error.is_retryable() && !error.outcome_unknown(), "{error}");
    // One member of three cannot elect a leader. A read has no effect, so it fails as timed out,
    // and not with an unknown outcome.
    let alone = testbed.client(2);
    testbed.hosts[2] = None;
    testbed.run(Duration::from_secs(2));
    let read = alone.read(ReadOp::Barrier, Consistency::Linearizable);
    let error = testbed.wait(read).expect_err("no leader");
    assert_eq!(error, Error::Request(RequestError::TimedOut));
}

#[test]
fn a_sequential_create_numbers_whatever_the_mode() {
    let mut testbed = Testbed::new();
    let client = testbed.client(1);
    for mode in [CreateMode::Persistent, CreateMode::PersistentSequential] {
        let prefix = Path::sequential_prefix("/n-").expect("valid");
        let made = testbed.wait(client.create_sequential(prefix, "", mode)).expect("made");
        let name = made.path().expect("made").as_str();
        // The sequence number has ten digits.
        assert!(name.len() == "/n-".len() + 10, "{name}");
    }
    assert_eq!(path("/").join(""), Err(crate::base::path::PathError::EmptyName));
}
