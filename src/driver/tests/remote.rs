//! A member's responses to the messages of remote clients.
//!
//! The tests pass messages straight to a host, without a link or sockets. The `number` of a message
//! also names the watch or the claim that it registers. The second argument of `Watch::of` is its
//! credit.

use super::*;
use crate::{
    base::{
        config::Limits,
        id::{Secret, SessionId},
        op::Identities,
    },
    client::{GatewayRequest, call::Call},
    core::{
        remote::{ClientMessage, ClientPayload, ConnectionEvent, RemoteQueue, ServerPayload},
        request::{
            AdminRequest, Caller, Claim, ClaimStatus, ClientKind, ClientLoads, Read, ReadOp,
            ReadOutcome, Request, Seq, SubmitError, Watch,
        },
    },
};

const TTL: Duration = Duration::from_secs(3);
const SECRET: Secret = Secret::from_bytes([7; 16]);
/// The connection that has the session, if there is one.
const OWNER: u64 = 1;
/// A connection without the session.
const OTHER: u64 = 2;

/// A host, and the queue of a transport whose clients are played by the test.
struct Server {
    sole: Testbed,
    queue: Arc<RemoteQueue>,
}

impl Server {
    fn on(sole: Testbed) -> Self {
        // The arguments are the queue's id, and a function to wake the transport, which tests poll.
        Self { sole, queue: Arc::new(RemoteQueue::new(1, || {})) }
    }

    /// Returns a sole voter to which `OWNER` and `OTHER` are connected.
    fn connected(
        set: fn(crate::base::config::ConfigBuilder) -> crate::base::config::ConfigBuilder,
    ) -> Self {
        let mut server = Self::on(Testbed::sole_voter(set));
        server.connect(OWNER);
        server.connect(OTHER);
        server
    }

    /// Passes events to the host, each with the number of its connection, and runs one step.
    fn deliver(&mut self, connection_events: Vec<(u64, ConnectionEvent)>) {
        let call = Call::Remote { remote_queue: Arc::clone(&self.queue), connection_events };
        self.sole.host(1).inbox().mailbox.call(call);
        self.sole.step();
    }

    /// Takes all messages, and returns those for `connection`.
    fn take(&self, connection: u64) -> Vec<ServerPayload> {
        let mut messages = Vec::new();
        self.queue.outgoing.take(&mut messages);
        messages.retain(|(to, _)| *to == connection);
        messages.into_iter().map(|(_, message)| message.what).collect()
    }

    fn connect(&mut self, connection: u64) -> Vec<ServerPayload> {
        let connected = ConnectionEvent::Connected(Identities::none());
        let window = message(ClientPayload::ReceiveWindowEnd(u64::MAX));
        self.deliver(vec![(connection, connected), (connection, window)]);
        self.take(connection)
    }

    /// Sends a message with the number 1, and returns the immediate responses.
    fn ask(&mut self, connection: u64, what: ClientPayload) -> Vec<ServerPayload> {
        self.deliver(vec![(connection, message(what))]);
        self.take(connection)
    }

    /// Runs the host for `millis`, and returns the messages for `connection`.
    fn wait(&mut self, connection: u64, millis: u64) -> Vec<ServerPayload> {
        self.sole.run(Duration::from_millis(millis));
        self.take(connection)
    }

    /// Writes through a local handle, and returns the resulting messages for `OWNER`.
    fn write(&mut self, txn: impl Into<Txn>) -> Vec<ServerPayload> {
        let written = self.sole.client(1).txn(txn.into());
        self.sole.wait(written).expect("written");
        self.take(OWNER)
    }

    fn open_session(&mut self, ttl: Duration) -> SessionId {
        let open = Request::OpenSession { secret: SECRET, ttl, identities: Identities::none() };
        match &self.ask(OWNER, ClientPayload::Request(open))[..] {
            [ServerPayload::Attached(attachment)] => attachment.session,
            other => panic!("{other:?}"),
        }
    }

    /// Opens a session with the ephemeral znodes `/a` and `/b`, and returns their claims.
    fn claims(&mut self) -> [Claim; 2] {
        let session = self.open_session(TTL);
        let paths = ["/a", "/b"].map(path);
        let txn = Txn::all(paths.iter().map(|path| Op::Create {
            path: path.clone().into(),
            data: "".into(),
            mode: CreateMode::Ephemeral,
            acl: None,
        }));
        // This is the first write of the session's first attachment.
        let seq = Seq { session, epoch: 1, seq: 1, acked: 0 };
        self.ask(OWNER, ClientPayload::Request(Request::SessionTxn { seq, txn }));
        let as_of = self.sole.host(1).node().status().zxid;
        paths.map(|path| Claim { session, path, as_of })
    }

    /// Requests the report on the load of each client.
    fn loads(&mut self) -> ClientLoads {
        match &self.ask(OWNER, ClientPayload::Admin(AdminRequest::Loads))[..] {
            [ServerPayload::Chunk { data, last: true }] => {
                ClientLoads::decode(data).expect("valid")
            }
            other => panic!("{other:?}"),
        }
    }

    /// Sets the address that the transport knows for member 1.
    fn set_address(&self, address: &str) {
        self.queue.addresses.lock().insert(id(1), address.to_owned());
    }
}

fn message(what: ClientPayload) -> ConnectionEvent {
    ConnectionEvent::Message(Box::new(ClientMessage { number: 1, what }))
}

fn put(at: &str, bytes: usize) -> Op {
    Op::Put { path: path(at), data: vec![0; bytes].into() }
}

fn delete(claim: &Claim) -> Op {
    Op::Delete { path: claim.path.clone(), version: None }
}

/// Returns the request for a watch on the whole tree that begins with its znodes.
fn watch_with_content() -> ClientPayload {
    let watch = Watch::of(Filter::Subtree(Path::root()), 9);
    ClientPayload::Watch { watch, content: true, takes_edits: false, takes_reports: true }
}

fn keep_alive(session: SessionId) -> ClientPayload {
    ClientPayload::Request(Request::KeepAlive { session, epoch: 1, acked: 0 })
}

#[test]
fn the_removal_of_a_claim_is_reported_to_its_owner_while_it_is_tracked() {
    let mut server = Server::connected(|config| config);
    let [first, second] = server.claims();
    let track = |claim: &Claim| ClientPayload::Claim(claim.clone());
    let checked = |status| [ServerPayload::ClaimChecked(status)];
    assert_eq!(server.ask(OTHER, track(&first)), checked(ClaimStatus::Detached));

    // The second claim takes the number of the first, which is then no longer tracked.
    for claim in [&first, &second] {
        assert_eq!(server.ask(OWNER, track(claim)), checked(ClaimStatus::Present));
    }
    assert_eq!(server.write(delete(&first)), []);
    assert_eq!(server.write(delete(&second)), [ServerPayload::ClaimRemoved]);
    assert_eq!(server.ask(OWNER, track(&second)), checked(ClaimStatus::Removed));
}

/// Asserts that `messages` fail a request with the remedy, and make the client leave.
#[track_caller]
fn assert_refused_as_too_old(messages: &[ServerPayload]) {
    let [ServerPayload::Refused(SubmitError::Refused { why }), ServerPayload::State(state)] =
        messages
    else {
        panic!("{messages:?}")
    };
    assert!(why.contains("upgrade the client to 0.10 or later"), "{why}");
    assert_eq!((state.refusal.as_ref(), state.has_leader), (Some(why), false));
}

#[test]
fn a_client_before_the_floor_gets_only_the_status() {
    let mut server = Server::connected(|config| config);
    let session = server.open_session(TTL);
    let identities = Identities::none;
    let open = Request::OpenSession { secret: SECRET, ttl: TTL, identities: identities() };
    let attach = Request::Attach { session, secret: SECRET, epoch: 2, identities: identities() };
    for request in
        [ClientPayload::Request(open), ClientPayload::Request(attach), watch_with_content()]
    {
        let window = message(ClientPayload::OutdatedWindow);
        server.deliver(vec![(3, ConnectionEvent::Connected(identities())), (3, window)]);
        server.take(3);
        let status = server.ask(3, ClientPayload::Admin(AdminRequest::Status));
        assert!(matches!(status[..], [ServerPayload::Chunk { .. }]), "{status:?}");
        assert_refused_as_too_old(&server.ask(3, request));
    }
    server.deliver(vec![(OWNER, message(keep_alive(session)))]);
    assert_eq!(server.wait(OWNER, 600), [ServerPayload::Renewed]);
}

#[test]
fn the_refusals_of_old_clients_are_logged_with_the_remedy_once_a_minute() {
    let log = testkit::log::LogCapture::default();
    let config = Config::founding(ClusterId::named("testbed"), id(1), [id(1)]).logger(log.logger());
    let mut server = Server::on(Testbed::of_one(config, |builder| builder));
    for connection in 1..=4 {
        server.deliver(vec![(connection, ConnectionEvent::Connected(Identities::none()))]);
        server.deliver(vec![(connection, ConnectionEvent::Address(format!("old:{connection}")))]);
        server.ask(connection, watch_with_content());
        server.wait(connection, 200);
    }
    let mut warnings = Vec::new();
    for (millis, expected) in [(50_000, 1), (11_000, 2), (61_000, 2)] {
        server.wait(OWNER, millis);
        warnings.extend(log.take_warnings().into_iter().filter(|line| line.contains("client")));
        assert_eq!(warnings.len(), expected, "{warnings:?}");
    }
    for (warning, (address, count)) in warnings.iter().zip([("old:1", 1), ("old:4", 3)]) {
        for part in ["upgrade it to 0.10 or later", address, &format!("refusals={count}")] {
            assert!(warning.contains(part), "{warning}");
        }
    }
}

#[test]
fn a_burst_of_keep_alives_is_confirmed_once() {
    let mut server = Server::connected(|config| config);
    let session = server.open_session(TTL);
    server.deliver(vec![(OWNER, message(keep_alive(session))); 100]);
    assert_eq!(server.wait(OWNER, 200), [ServerPayload::Renewed]);
}

#[test]
fn only_its_owner_can_shorten_a_session() {
    const SHORT: Duration = Duration::from_millis(200);
    // With fast takeover, a session may ask for a TTL below the minimum. Each confirmation shows
    // whether the short TTL is in force.
    let mut server = Server::connected(|config| config.fast_takeover(SHORT));
    let session = server.open_session(Duration::ZERO);
    for (connection, confirmation) in
        [(OTHER, ServerPayload::Renewed), (OWNER, ServerPayload::RenewedFor(SHORT))]
    {
        server.wait(OWNER, 50);
        server.ask(connection, ClientPayload::Shorten { session, epoch: 1, ttl: SHORT });
        server.deliver(vec![(OWNER, message(keep_alive(session)))]);
        // Keep-alives are confirmed in batches, every 100 ms.
        assert_eq!(server.wait(OWNER, 120), [confirmation]);
    }
}

#[test]
fn only_the_client_of_a_scan_can_end_it() {
    let mut server = Server::connected(|config| {
        config.limits(Limits { history_count_max: 8, ..Limits::default() })
    });
    // Requests a page of one znode. Returns the id of the scan's snapshot, or `None` if the given
    // snapshot is gone.
    let scan = |server: &mut Server, snapshot| {
        let op = ReadOp::Scan { list: Box::new(List::of(Path::root()).limit(1)), snapshot };
        let read = Read { caller: Caller::world(), op, consistency: Consistency::Local };
        match server.ask(OWNER, ClientPayload::Read(read)).pop() {
            Some(ServerPayload::Found {
                outcome: ReadOutcome::Scanned { snapshot, .. }, ..
            }) => Some(snapshot),
            _ => None,
        }
    };
    server.write(Txn::all([put("/a", 0), put("/b", 0)]));
    let snapshot = scan(&mut server, None).expect("a page");
    // These are more changes than the history keeps, so it cannot rebuild the snapshot.
    server.write(Txn::all(vec![put("/a", 0); 20]));
    for (connection, is_kept) in [(OTHER, true), (OWNER, false)] {
        // A snapshot's id is a lineage and a zxid, and this message takes only the zxid.
        server.ask(connection, ClientPayload::EndScan(snapshot.1));
        assert_eq!(scan(&mut server, Some(snapshot)).is_some(), is_kept);
    }
}

#[test]
fn the_initial_content_of_a_watch_comes_in_chunks_and_before_any_event() {
    use ServerPayload::{Access, Armed, Content, Events};
    let mut server = Server::connected(|config| config);
    // A chunk has about 256 KiB.
    server.write(Txn::all([put("/a", 300_000), put("/b", 0)]));
    let messages = server.ask(OWNER, watch_with_content());
    assert!(matches!(messages[..], [Armed { .. }, Access(_), Content { last: false, .. }]));
    assert_eq!(server.write(put("/c", 0)), []);
    let messages = server.ask(OWNER, ClientPayload::More);
    assert!(matches!(messages[..], [Content { last: true, .. }, Events { .. }]), "{messages:?}");
}

#[test]
fn an_image_is_refused_to_a_client_that_is_no_superuser() {
    let mut server = Server::connected(|config| config);
    match &server.ask(OWNER, ClientPayload::Admin(AdminRequest::Image))[..] {
        [ServerPayload::Reply { result: Err(RequestError::Op(OpError::NoAuth { .. })), .. }] => {}
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_load_report_describes_each_client_and_has_a_bounded_number_of_names() {
    let mut server = Server::connected(|config| config);
    server.write(put("/a", 1_000));
    let read = server.sole.client(1).get(&path("/a"), Consistency::Linearizable);
    server.sole.wait(read).expect("it exists");
    server.ask(OWNER, watch_with_content());
    let mut events = vec![(OWNER, ConnectionEvent::Address("worker:1".to_owned()))];
    // The report has names only for the 1,024 busiest clients, a few of which have none.
    for connection in 10..1_100 {
        events.push((connection, ConnectionEvent::Connected(Identities::none())));
        events.push((connection, message(ClientPayload::Name("named".to_owned()))));
    }
    server.deliver(events);

    let clients = server.loads().clients;
    assert_eq!(clients[0].address, "worker:1");
    assert!(clients[0].load.read_bytes > 1_000);
    let local = clients.iter().find(|client| client.kind == ClientKind::Local).expect("a row");
    assert!(local.load.writes == 1 && local.load.read_bytes >= 1_000, "{local:?}");
    let names = clients.iter().filter(|client| client.name.is_some()).count();
    assert!((1_000..=1_024).contains(&names), "{names} names");
}

/// Returns the addresses in `messages`, each of which must be a state.
fn addresses(messages: Vec<ServerPayload>) -> Vec<String> {
    let of_state = |message| match message {
        ServerPayload::State(state) => state.addresses,
        other => panic!("{other:?}"),
    };
    messages.into_iter().flat_map(of_state).collect()
}

#[test]
fn every_client_learns_the_current_addresses_whenever_it_has_connected() {
    // The addresses are announced once a second. `last` is the final address, and `told` is the
    // client that got the other one when it connected, and so needs an update.
    for (last, told) in [("new", OWNER), ("old", OTHER)] {
        let mut server = Server::on(Testbed::sole_voter(|config| config));
        server.set_address("old");
        assert_eq!(addresses(server.connect(OWNER)), ["old"]);
        server.set_address("new");
        assert_eq!(addresses(server.connect(OTHER)), ["new"]);
        server.set_address(last);
        assert_eq!(addresses(server.wait(told, 1_000)), [last]);
    }
}

#[test]
fn a_member_that_has_not_joined_keeps_naming_the_peers_that_it_knows() {
    let config = Config::joining(ClusterId::named("testbed"), id(2));
    let mut server = Server::on(Testbed::of_one(config, |builder| builder));
    server.set_address("peer");
    assert_eq!(addresses(server.connect(OWNER)), ["peer"]);
    // After 2 s without a leader, the member sends its state again.
    assert_eq!(addresses(server.wait(OWNER, 2_100)), ["peer"]);
}

#[test]
fn a_member_that_stops_tells_its_clients_once() {
    let mut server = Server::connected(|config| config);
    // `prepare_to_stop` returns `true` for as long as it waits for the clients to move.
    server
        .sole
        .until("the clients had time", |sole| (!sole.host(1).prepare_to_stop()).then_some(()));
    match &server.take(OWNER)[..] {
        [ServerPayload::State(state)] => assert!(state.refusal.is_some()),
        other => panic!("{other:?}"),
    }
}

#[cfg(feature = "sim")]
#[test]
fn a_server_that_takes_a_new_id_disconnects_its_clients() {
    let config = Config::founding(ClusterId::named("testbed"), id(1), [1, 2, 3].map(id));
    let mut server = Server::on(Testbed::of_one(config, HostBuilder::self_healing));
    server.connect(OWNER);
    // A violated invariant makes a self-healing server give up its store, and take a new id.
    server.sole.host(1).node_mut().end_with_violation("a gap".to_owned());
    server.sole.until("a new id", |sole| (sole.host(1).node().status().id != id(1)).then_some(()));
    assert!(server.queue.outgoing.is_over());
}

#[test]
fn the_load_report_still_counts_a_client_that_has_left_a_gateway() {
    let mut server = Server::connected(|config| config);
    let gateway = server.sole.client(1).gateway(|| {});
    let identities = Identities::none();
    let open = GatewayRequest::Open { secret: SECRET, ttl: TTL, identities, seen: Zxid::ZERO };
    for request in [open, GatewayRequest::Leave] {
        gateway.send(vec![(7, request)]);
        server.sole.step();
    }
    let clients = server.loads().clients;
    let closed = clients.iter().find(|client| client.kind == ClientKind::Closed).expect("a row");
    // The one write is the opening of the session.
    assert_eq!(closed.load.writes, 1);
}
