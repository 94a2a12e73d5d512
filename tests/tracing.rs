//! Tests the events that a `tracing` subscriber receives from members that have no logger.

#![expect(clippy::unwrap_used, reason = "a failed setup fails the test")]

use std::{
    fmt,
    sync::{Arc, Mutex},
    time::Duration,
};

use quorate::{
    Boot, ClusterId, Config, CreateMode, NodeId, Now, StoreId,
    client::{Clock, Completion},
    driver::{Host, Inbox, Log, MemoryNetwork},
    node::Restored,
    tcp::TcpTransport,
};
use testkit::wait;
use tracing::{
    Event, Level, Metadata, Subscriber,
    field::{Field, Visit},
    span,
};

/// Keeps each event as a line: `LEVEL message key=value ..`.
#[derive(Clone, Default)]
struct Lines(Arc<Mutex<Vec<(Level, String)>>>);

struct Text(String);

impl Visit for Text {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        match field.name() {
            "message" => self.0.insert_str(0, &format!("{value:?}")),
            name => self.0.push_str(&format!(" {name}={value:?}")),
        }
    }
}

impl Subscriber for Lines {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "quorate"
    }

    fn event(&self, event: &Event<'_>) {
        let mut text = Text(String::new());
        event.record(&mut text);
        self.0.lock().unwrap().push((*event.metadata().level(), text.0));
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        unreachable!("a member has no spans")
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

impl Lines {
    /// Returns the events since the last call that have at least this severity.
    fn take(&self, level: Level) -> Vec<String> {
        let lines = std::mem::take(&mut *self.0.lock().unwrap());
        lines
            .into_iter()
            .filter(|it| it.0 <= level)
            .map(|it| format!("{} {}", it.0, it.1))
            .collect()
    }
}

/// Three members on virtual time.
struct Trio {
    hosts: Vec<Host>,
    now: Arc<Mutex<Duration>>,
}

impl Trio {
    fn new() -> Self {
        let (board, now) = (MemoryNetwork::new(), Arc::new(Mutex::new(Duration::ZERO)));
        let ids = [1, 2, 3].map(|id| NodeId::new(id).unwrap());
        let open = |id: NodeId| {
            let (inbox, n) = (Inbox::new(), id.as_u64());
            let boot = Boot { counter: 1, nonce: n };
            let restored = Restored::new(StoreId::from_bytes([n as u8; 16]), boot);
            let config = Config::founding(ClusterId::named("quiet"), id, ids).build().unwrap();
            let line = board.connect(id, inbox.clone());
            let host = Host::new(config, Log::Memory, restored, line, inbox).unwrap();
            let now = Arc::clone(&now);
            host.simulated(Clock::new(move || *now.lock().unwrap()), move || [n as u8; 16])
        };
        Self { hosts: ids.map(open).into(), now }
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds * 50 {
            *self.now.lock().unwrap() += Duration::from_millis(20);
            let now = Now { mono: *self.now.lock().unwrap(), wall_ms: 7 };
            for _ in 0..4 {
                self.hosts.iter_mut().for_each(|host| drop(host.turn(now)));
            }
        }
    }

    fn wait<T>(&mut self, mut answer: Completion<T>) -> T {
        self.run(1);
        answer.try_take().expect("a second is enough").unwrap()
    }
}

#[test]
fn a_healthy_cluster_is_quiet_and_one_without_a_quorum_logs_why() {
    let lines = Lines::default();
    tracing::subscriber::with_default(lines.clone(), || {
        let mut trio = Trio::new();
        trio.run(5);
        let started = lines.take(Level::DEBUG);
        let said = |text: &str| started.iter().any(|line| line.starts_with(text));
        assert!(said("INFO following member=1 leader="), "{started:#?}");
        assert!(said("DEBUG became leader at term"), "raft's own: {started:#?}");

        let client = trio.hosts[0].client();
        let session = trio.wait(client.open_session(Duration::from_secs(3)));
        for n in 0..5 {
            let path = format!("/n{n}").parse().unwrap();
            trio.wait(session.create(&path, "", CreateMode::Ephemeral));
        }
        trio.run(10);
        assert_eq!(lines.take(Level::INFO), [""; 0], "while all is well");

        trio.hosts.truncate(1);
        trio.run(20);
        let warned = lines.take(Level::WARN);
        let [line] = &warned[..] else { panic!("once: {warned:#?}") };
        assert!(line.starts_with("WARN no leader is known"), "{line}");
        assert!(line.contains(" member=1 why=no leader can be elected without"), "{line}");
    });
}

#[test]
fn connections_are_logged_with_member_peer_and_cause() {
    let lines = Lines::default();
    tracing::subscriber::set_global_default(lines.clone()).unwrap();
    let bind = |id, cluster| {
        let (id, cluster) = (NodeId::new(id).unwrap(), ClusterId::named(cluster));
        TcpTransport::bind(id, cluster, "127.0.0.1:0", Inbox::new()).unwrap()
    };
    let mut seen = Vec::new();
    let mut until = |parts: &[&str]| {
        wait::until_ok("a log record", || {
            seen.extend(lines.take(Level::INFO));
            let found =
                seen.iter().any(|line: &String| parts.iter().all(|part| line.contains(part)));
            found.then_some(()).ok_or_else(|| format!("no {parts:?} in {seen:#?}"))
        });
    };
    let (own, peer, stranger) = (bind(1, "ours"), bind(2, "ours"), bind(3, "another"));
    peer.connect(NodeId::new(1).unwrap(), own.local_addr()).unwrap();
    until(&["INFO a peer has connected member=1 peer=2 address=127.0.0.1:"]);
    until(&["INFO connected member=2 peer=1 address=127.0.0.1:", " socket=127.0.0.1:"]);
    stranger.connect(NodeId::new(1).unwrap(), own.local_addr()).unwrap();
    until(&["WARN connection refused: give all members the same cluster", "member=1", "why=the "]);
    drop(peer);
    until(&[
        "INFO the connection of a peer has ended member=1 peer=2",
        "why=the peer has closed it",
    ]);
}
