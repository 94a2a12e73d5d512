//! Tests the events that a `tracing` subscriber receives from members that have no logger.

#![expect(clippy::unwrap_used, reason = "a failed setup fails the test")]

use std::{
    fmt,
    sync::{Arc, Mutex},
    time::Duration,
};

use fixtures::world::{World, numbers};
use quorate::{
    ClusterId, Config, NodeId,
    client::Completion,
    driver::{Host, Inbox, MemoryNetwork},
    internal::Log,
    node::{Boot, Restored, StoreId},
    tcp::TcpTransport,
    tree::CreateMode,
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
        // In `tracing`, a more severe level compares as smaller.
        let lines = std::mem::take(&mut *self.0.lock().unwrap());
        lines
            .into_iter()
            .filter(|it| it.0 <= level)
            .map(|it| format!("{} {}", it.0, it.1))
            .collect()
    }
}

/// Returns three members that have no logger.
fn three_members() -> World {
    let mut world = World::default();
    world.step_time = Duration::from_millis(20);
    world.turns_per_step = 4;
    let network = MemoryNetwork::new();
    for id in numbers() {
        let inbox = Inbox::new();
        // Each member starts from an empty store with its own id, in its first boot.
        let boot = Boot { counter: 1, nonce: id.as_u64() };
        let restored = Restored::new(StoreId::from_bytes([id.as_u64() as u8; 16]), boot);
        let config = Config::founding(ClusterId::named("quiet"), id, numbers())
            .found_at_once(true)
            .build()
            .unwrap();
        let transport = network.connect(id, inbox.clone());
        world.add(Host::builder(config).transport(transport, inbox), Log::Memory.with(restored));
    }
    world
}

fn after_a_second<T>(world: &mut World, mut answer: Completion<T>) -> T {
    world.run_for(Duration::from_secs(1));
    answer.try_take().expect("a second is enough").unwrap()
}

#[test]
fn a_healthy_cluster_is_quiet_and_one_without_a_quorum_logs_why() {
    let lines = Lines::default();
    tracing::subscriber::with_default(lines.clone(), || {
        let mut world = three_members();
        let [first, ..] = numbers();
        world.run_for(Duration::from_secs(5));
        let started = lines.take(Level::DEBUG);
        let said = |text: &str| started.iter().any(|line| line.starts_with(text));
        assert!(said("INFO following member=1 leader="), "{started:#?}");
        assert!(said("DEBUG became leader at term"), "raft's own: {started:#?}");

        let client = world.client(first);
        let session = after_a_second(&mut world, client.open_session(Duration::from_secs(3)));
        for n in 0..5 {
            let path = format!("/n{n}").parse().unwrap();
            after_a_second(&mut world, session.create(&path, "", CreateMode::Ephemeral));
        }
        world.run_for(Duration::from_secs(10));
        assert_eq!(lines.take(Level::INFO), [""; 0], "while all is well");

        // This crashes the other two members.
        world.servers.retain(|id, _| *id == first);
        world.run_for(Duration::from_secs(20));
        let warned = lines.take(Level::WARN);
        let [line] = &warned[..] else { panic!("once: {warned:#?}") };
        assert!(line.starts_with("WARN no leader is known"), "{line}");
        assert!(line.contains(" member=1 why=no leader can be elected without"), "{line}");
    });
}

#[test]
fn connections_are_logged_with_member_peer_and_cause() {
    let lines = Lines::default();
    // The transports log on their own threads, which a scoped subscriber would not reach.
    tracing::subscriber::set_global_default(lines.clone()).unwrap();
    let bind = |id, cluster| {
        let (id, cluster) = (NodeId::new(id).unwrap(), ClusterId::named(cluster));
        TcpTransport::bind(id, cluster, "127.0.0.1:0", Inbox::new()).unwrap()
    };
    let mut seen = Vec::new();
    // Waits for one event that contains all of `parts`.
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
