//! Tests of remote clients while members fail and restart (docs/design/remote.md).
//!
//! The fixture `RemoteClient`, which the tests call `out` or `world`, joins a real `LinkLoop` to
//! the members of a `Testbed`, and carries their messages in place of a socket. A test can drop
//! chosen messages, or break the connection, after which the client connects to the next member. An
//! *ask* is a message from the client, and a *tell* one from the member.

mod attachments;
mod claims;
mod failover;
mod followers;
mod leaders;
mod old_members;

use std::{sync::Arc, time::Duration};

use bytes::BytesMut;

use crate::{
    NodeId, Path,
    base::op::{CreateMode, EventKind, Filter, Identities, Identity, List, OpError},
    client::{Client, Error, LeaseState, Position, Session, SessionKey, call::Call},
    core::{
        recipes::State,
        remote::{
            ClientMessage, ClientPayload, ConnectionEvent, LinkOptions, RemoteQueue, ServerMessage,
            ServerPayload,
        },
        request::{Consistency, Detach, RequestError, SubmitError, Unknown},
    },
    driver::{
        HostContext, Inbox, LinkLoop,
        tests::{
            Testbed,
            failures::{fill_up, on_disks},
        },
    },
    service::Service,
    sys::task::Clock,
};

fn id(id: u64) -> NodeId {
    NodeId::new(id).expect("small")
}

fn path(text: &str) -> Path {
    text.parse().expect("valid")
}

fn held(state: State) -> bool {
    matches!(state, State::Held { .. })
}

/// A remote client, connected to one of three members.
pub(super) struct RemoteClient {
    pub(super) testbed: Testbed,
    /// The loop of the remote client, and not of a member.
    pub(super) host: LinkLoop,
    pub(super) client: Client,
    /// The current connection.
    line: Option<Connection>,
    /// The number of connections that have been made.
    lines: u64,
    /// The members to connect to, in order. Each moves to the end when it is tried.
    members: Vec<u64>,
    /// Returns whether a message from the member is lost.
    loses: fn(&ServerMessage) -> bool,
    /// The identities with which the next connection is authenticated.
    who: Identities,
    /// Whether the connection silently drops everything.
    is_black_hole: bool,
    /// The messages that the client has received.
    pub(super) told: Vec<ServerMessage>,
}

struct Connection {
    member: u64,
    number: u64,
    remote_queue: Arc<RemoteQueue>,
}

impl RemoteClient {
    pub(super) fn new() -> Self {
        Self::of(Testbed::new())
    }

    pub(super) fn of(testbed: Testbed) -> Self {
        let now = Arc::clone(&testbed.now);
        let clock = Clock::new(move || *now.lock().unwrap());
        let host_context = HostContext::simulated(Inbox::new(), clock);
        let options =
            LinkOptions { max_drift_ppm: 1_000, request_timeout: Duration::from_secs(10) };
        let mut drawn = 0_u128;
        // The client's random numbers must differ from those of the members. The values are
        // otherwise arbitrary.
        let draw = move || {
            drawn += 1 << 64;
            Ok((drawn + 77).to_le_bytes())
        };
        let host = LinkLoop::new(options, &host_context, draw);
        let (client, members) = (host_context.client(), vec![1, 2, 3]);
        let (lines, told) = (0, Vec::new());
        let (loses, is_black_hole): (fn(&ServerMessage) -> bool, _) = (|_| false, false);
        let who = Identities::none();
        Self { testbed, host, client, line: None, lines, members, loses, who, is_black_hole, told }
    }

    fn now(&self) -> Duration {
        *self.testbed.now.lock().unwrap()
    }

    /// Passes events of a connection to its member, if that runs.
    fn connection_events(&self, line: &Connection, connection_events: Vec<ConnectionEvent>) {
        if let Some(host) = &self.testbed.hosts[line.member as usize - 1] {
            let (remote_queue, number) = (Arc::clone(&line.remote_queue), line.number);
            let connection_events = connection_events
                .into_iter()
                .map(|connection_event| (number, connection_event))
                .collect();
            host.client().call(Call::Remote { remote_queue, connection_events });
        }
    }

    /// Breaks the connection.
    pub(super) fn disconnect(&mut self) {
        if let Some(line) = self.line.take() {
            self.connection_events(&line, vec![ConnectionEvent::Disconnected]);
            self.host.link.disconnected();
        }
    }

    /// Connects to the first of `members` that runs, if there is one.
    fn connect(&mut self) {
        let runs = |it: &u64| self.testbed.hosts[*it as usize - 1].is_some();
        let Some(at) = self.members.iter().position(runs) else { return };
        let member = self.members.remove(at);
        self.members.push(member);
        self.lines += 1;
        // The queue has the member's responses. `step` polls it, so it needs no callback.
        let remote_queue = Arc::new(RemoteQueue::new(self.lines, || {}));
        let line = Connection { member, number: self.lines, remote_queue };
        self.connection_events(&line, vec![ConnectionEvent::Connected(self.who.clone())]);
        self.host.link.connected();
        self.line = Some(line);
    }

    /// Steps the members, reconnects if necessary, and carries the messages in both directions.
    pub(super) fn step(&mut self) {
        self.testbed.step();
        let now = self.now();
        self.host.begin_turn(now);
        let is_over = |it: &Connection| {
            it.remote_queue.outgoing.is_over()
                || self.testbed.hosts[it.member as usize - 1].is_none()
        };
        if self.line.as_ref().is_some_and(is_over) || self.host.link.reason_to_leave().is_some() {
            self.disconnect();
        }
        if self.line.is_none() {
            self.connect();
        }
        if let Some(line) = self.line.take() {
            let mut tells = Vec::new();
            line.remote_queue.outgoing.take(&mut tells);
            for (number, tell) in tells {
                if number == line.number && !self.is_black_hole && !(self.loses)(&tell) {
                    let mut frame = bytes::BytesMut::new();
                    tell.put(&mut frame);
                    self.host.link.receive(frame.freeze()).expect("it was written by a member");
                    self.told.push(tell);
                }
            }
            self.line = Some(line);
        }
        while self.host.turn(now).more {}
        // The argument is the size of a frame at most, and any generous value would do.
        while let Some(frame) = self.host.link.send(1 << 20) {
            let asks = ClientMessage::all(frame).map(|ask| {
                let ask = ask.expect("it was written by a link");
                ConnectionEvent::Message(Box::new(ask))
            });
            let asks: Vec<ConnectionEvent> = asks.collect();
            if self.is_black_hole {
                continue;
            }
            if let Some(line) = &self.line {
                self.connection_events(line, asks);
            }
        }
    }

    /// Steps until `done` returns a value. Panics with `what` after two minutes of virtual time.
    pub(super) fn until<T>(
        &mut self,
        what: &str,
        mut done: impl FnMut(&mut Self) -> Option<T>,
    ) -> T {
        for _ in 0..12_000 {
            if let Some(result) = done(self) {
                return result;
            }
            self.step();
        }
        panic!("never: {what}");
    }

    pub(super) fn run(&mut self, time: Duration) {
        let end = self.now() + time;
        while self.now() < end {
            self.step();
        }
    }

    pub(super) fn wait<T>(&mut self, mut answer: crate::client::Completion<T>) -> Result<T, Error> {
        self.until("an answer", |_| answer.try_take())
    }

    /// Acquires `/lock`.
    pub(super) fn lock(&mut self, session: &Session) -> Position {
        let mut lock = session.lock(&path("/lock"));
        self.until("the lock", |_| lock.try_take()).expect("nobody has it")
    }

    /// Opens a session with a TTL of this many seconds.
    pub(super) fn session(&mut self, ttl: u64) -> Session {
        let opened = self.client.open_session(Duration::from_secs(ttl));
        self.wait(opened).expect("the cluster is whole")
    }
}

#[test]
fn remote_handles_behave_like_those_of_a_member() {
    let mut out = RemoteClient::new();
    let (client, node) = (out.client.clone(), path("/a"));
    let made = out.wait(client.create(&node, "1", CreateMode::Persistent)).expect("a leader");
    assert_eq!(made.path(), Some(&node));
    for consistency in
        [Consistency::Local, Consistency::AtLeast(made.zxid), Consistency::Linearizable]
    {
        assert_eq!(out.wait(client.get(&node, consistency)).expect("it is there").0, "1");
    }
    let again = out.wait(client.create(&node, "2", CreateMode::Persistent));
    assert!(matches!(again.expect_err("it exists").op(), Some(OpError::NodeExists { .. })));
    let list = out.wait(client.list(List::of(Path::root()), Consistency::Local));
    assert!(list.expect("it is there").children.iter().any(|child| child.name == "a"));
    let session = out.session(4);
    let own = out.wait(session.create(&path("/e"), "", CreateMode::Ephemeral)).expect("it lives");
    assert_eq!(own.stat().expect("made").owner, Some(session.id().lease()));
    let lock = out.lock(&session);
    assert!(matches!(lock.state(), State::Held { .. }));
    let lease = out.wait(session.grant_lease(Duration::from_secs(3))).expect("there is room");
    out.run(Duration::from_secs(20));
    assert!(matches!(session.state(), LeaseState::Held { .. }), "{session:?}");
    assert!(matches!(lease.state(), LeaseState::Held { .. }), "{lease:?}");
    assert!(matches!(lock.state(), State::Held { .. }));
    drop((lock, lease));
    out.wait(session.close()).expect("it lives");
    let gone = out.wait(client.exists(&path("/e"), Consistency::Linearizable));
    assert_eq!(gone.expect("a leader"), None);
}

#[test]
fn an_election_with_more_than_a_page_of_candidates_is_observed_during_constant_writes() {
    let mut out = RemoteClient::new();
    let member = out.testbed.client(1);
    out.wait(member.create(&path("/election"), "", CreateMode::Persistent)).unwrap();
    let session = out.testbed.session(1);
    let campaigns: Vec<_> = (0..=List::LIMIT_MAX)
        .map(|number| {
            // Such a name makes a znode a candidate, whose data is its proposal.
            let candidate = path(&format!("/election/c-latch-{number:010}"));
            session.create(&candidate, number.to_string(), CreateMode::Ephemeral)
        })
        .collect();
    for campaign in campaigns {
        out.wait(campaign).unwrap();
    }

    let mut writes = Vec::new();
    for client in [member.clone(), out.client.clone()] {
        let mut following = Service::new(client).follow_leader("/election");
        // The tree changes between the pages of the listing.
        for _ in 0..20 {
            let other = path(&format!("/other-{}", writes.len()));
            writes.push(member.create(&other, "", CreateMode::Persistent));
            out.step();
        }
        let leader = following.try_take().expect("it is loaded").unwrap();
        assert_eq!(leader.latest(), Some("0".into()));
    }
}

#[test]
fn unsupported_remote_calls_are_refused_with_an_alternative() {
    let mut out = RemoteClient::new();
    let client = out.client.clone();
    let refused = out.wait(client.view()).expect_err("it is elsewhere").to_string();
    assert!(refused.contains("read znodes"), "{refused}");
    assert!(out.wait(client.past()).is_err());
    let watcher = out.wait(client.watch(Filter::Node(path("/a")), None)).expect("it stands");
    let looked = watcher.view().read(&path("/a"));
    assert_eq!(looked, Err(OpError::NoView { path: path("/a") }));
    assert!(watcher.view().stat(&path("/a")).is_err());
}

#[test]
#[ignore = "slow"]
fn a_member_reports_its_status_and_gives_its_image_to_a_superuser() {
    let mut out = RemoteClient::new();
    let client = out.client.clone();
    for name in ["/a", "/b", "/c"] {
        // Together, these make an image of several chunks.
        let data = vec![7; 900_000];
        out.wait(client.create(&path(name), data, CreateMode::Persistent)).expect("a leader");
    }
    let told = out.wait(client.status()).expect("it is asked");
    let own = out.testbed.client(told.id.as_u64());
    let known = out.testbed.wait(own.status()).expect("it runs");
    assert_eq!((&told.members, &told.incarnation), (&known.members, &known.incarnation));
    assert_eq!(
        (&told.limits, told.digest, told.leader),
        (&known.limits, known.digest, known.leader)
    );
    assert!(told.tree_bytes > 2_700_000 && told.release == known.release);

    let refused = out.wait(client.image()).expect_err("all data is in it");
    assert!(matches!(refused.op(), Some(OpError::NoAuth { .. })), "{refused}");
    out.who = Identities::new([Identity::Super]).expect("one");
    out.disconnect();
    // Another member may have applied more, or the replicated clock may have advanced.
    let (image, known) = (0..50)
        .find_map(|_| {
            let image = out.wait(client.image()).expect("it may");
            let own = out.testbed.client(out.line.as_ref().map_or(1, |it| it.member));
            let known = out.testbed.wait(own.image()).expect("it runs");
            (image.index() == known.index()).then_some((image, known))
        })
        .expect("it rests at times");
    assert_eq!((image.zxid(), image.lineage()), (known.zxid(), known.lineage()));
    assert!(image.chunks().count() > 2 && image.checksum() == known.checksum());
}

/// The status matters most when there is no leader.
#[test]
fn a_member_without_a_leader_reports_its_status() {
    let mut out = RemoteClient::new();
    let leader = out.testbed.leader();
    // Only one follower remains.
    for n in 1..=3 {
        if n != leader % 3 + 1 {
            out.testbed.hosts[n as usize - 1] = None;
        }
    }
    out.run(Duration::from_secs(8));
    let status = out.client.status();
    let status = out.wait(status).expect("one member is there");
    assert_eq!((status.leader, status.id.as_u64()), (None, leader % 3 + 1));
}

#[test]
fn watches_and_followers_resume_on_the_next_member() {
    let mut out = RemoteClient::new();
    let client = out.client.clone();
    for name in ["/t", "/t/a", "/t/b"] {
        out.wait(client.create(&path(name), "1", CreateMode::Persistent)).expect("a leader");
    }
    let mut watcher = out.wait(client.watch(Filter::Subtree(path("/t")), None)).expect("it stands");
    let service = Service::new(client.clone());
    let tree = out.wait(service.follow_tree("/t")).expect("it is there");
    let one = out.wait(service.follow("/t/a")).expect("it is there");
    assert_eq!((tree.get().len(), one.get()), (3, Some("1".into())));
    for round in 2..=7 {
        out.disconnect();
        let (at, made) = (1 + round % 3, path(&format!("/t/{round}")));
        let other = out.testbed.client(at);
        // Write while the client is disconnected.
        let set = other.set(&path("/t/a"), round.to_string(), None);
        out.testbed.wait(set).expect("a leader");
        out.testbed.wait(other.create(&made, "", CreateMode::Persistent)).expect("a leader");
        out.testbed.wait(other.delete(&made, None)).expect("a leader");
        let mut told = Vec::new();
        out.until("three events", |_| {
            while let Some(changes) = watcher.next_timeout(Duration::ZERO) {
                told.extend(changes.expect("no gap").events.into_iter().map(|it| it.kind));
            }
            (told.len() >= 3).then_some(())
        });
        assert_eq!(told, [EventKind::DataChanged, EventKind::Created, EventKind::Deleted]);
        out.until("the newest", |_| (one.get() == Some(round.to_string().into())).then_some(()));
        out.until("the newest", |_| (tree.get()[&path("/t/a")] == round.to_string()).then_some(()));
        assert_eq!(tree.get().len(), 3);
    }
}

/// A `put` must carry its value only once, even if it has to create the znode. Two copies of this
/// value would exceed the limit of a transaction.
#[test]
fn a_value_is_sent_once() {
    let mut out = RemoteClient::new();
    let service = Service::new(out.client.clone());
    for byte in [1, 2] {
        let value = vec![byte; 1_000_000];
        out.wait(service.put("/made/for/it", value.clone())).expect("it fits");
        assert_eq!(out.wait(service.get("/made/for/it")), Ok(Some(value.into())));
    }
}

/// The member crashes after the commit and before the reply.
#[test]
fn a_lost_response_is_repeated_by_the_next_member() {
    let mut out = RemoteClient::new();
    let session = out.session(6);
    out.wait(session.create(&path("/q"), "", CreateMode::Persistent)).expect("it lives");
    out.loses = |tell| matches!(tell.what, ServerPayload::Reply { .. });
    let prefix = Path::sequential_prefix("/q/n-").expect("valid");
    let made: Vec<_> = (0..5)
        .map(|_| session.create_sequential(prefix.clone(), "", CreateMode::Persistent))
        .collect();
    out.run(Duration::from_secs(1));
    assert!(made.iter().all(|it| !it.is_done()));
    out.loses = |_| false;
    out.disconnect();
    for (n, made) in made.into_iter().enumerate() {
        let made = out.wait(made).expect("it was done once");
        assert_eq!(made.path(), Some(&path(&format!("/q/n-{n:010}"))));
    }
    let list = out.wait(session.list(List::of(path("/q")), Consistency::Linearizable));
    assert_eq!(list.expect("it is there").children.len(), 5);
    assert!(matches!(session.state(), LeaseState::Held { .. }));
}

/// The connection drops everything, without a reset.
#[test]
fn a_guard_is_not_held_for_longer_than_its_session_lasts() {
    let mut out = RemoteClient::new();
    let session = out.session(4);
    let lock = out.lock(&session);
    let other = out.testbed.session(2);
    let mut next = other.lock(&path("/lock"));
    out.is_black_hole = true;
    let mut left = false;
    for _ in 0..2_000 {
        out.step();
        // Member 1 is the last in the list only while the client has not tried another.
        left |= !out.members.ends_with(&[1]);
        if let Some(taken) = next.try_take() {
            assert!(!held(lock.state()), "two hold it");
            drop(taken.expect("it is free"));
            assert!(left, "it was never tried elsewhere");
            return;
        }
    }
    panic!("the lock never came free");
}

/// The client's member is partitioned.
#[test]
#[ignore = "slow"]
fn a_client_leaves_a_member_without_a_quorum_in_time() {
    let mut out = RemoteClient::new();
    let session = out.session(6);
    let at = out.line.as_ref().expect("it is connected").member;
    for other in (1..=3).filter(|it| *it != at) {
        out.testbed.board.cut(id(at), id(other));
        out.testbed.board.cut(id(other), id(at));
    }
    let set = session.create(&path("/a"), "", CreateMode::Persistent);
    let begun = out.now();
    out.wait(set).expect("the others are a majority");
    assert!(out.now() - begun < Duration::from_secs(6));
    assert!(matches!(session.state(), LeaseState::Held { .. }));
    assert_ne!(out.line.as_ref().expect("it is connected").member, at);
}

/// The watch learns its position from progress notifications while it has no events.
#[test]
fn a_quiet_watch_outlives_its_member_and_the_history() {
    let mut out = RemoteClient::new();
    let client = out.client.clone();
    for name in ["/quiet", "/busy"] {
        out.wait(client.create(&path(name), "", CreateMode::Persistent)).expect("a leader");
    }
    let mut watcher =
        out.wait(client.watch(Filter::Node(path("/quiet")), None)).expect("it stands");
    for round in 1..=2 {
        // These 20 MB are more than the 16 MiB that the history keeps.
        for _ in 0..100 {
            let busy = out.testbed.client(1);
            let set = busy.set(&path("/busy"), vec![round; 200_000], None);
            out.wait(set).expect("a leader");
        }
        // The member reports the progress of an idle watch every 100 ticks, so this is ample time.
        out.run(Duration::from_secs(25));
        out.disconnect();
        out.wait(client.set(&path("/quiet"), vec![round], None)).expect("a leader");
        let told = out.until("an event", |_| watcher.next_timeout(Duration::ZERO));
        assert_eq!(told.expect("no gap").events.len(), 1);
        assert!(watcher.next_timeout(Duration::ZERO).is_none());
    }
}

/// Three responses to attach requests are lost, and then another client takes over the session.
#[test]
#[ignore = "slow"]
fn a_link_distinguishes_its_own_lost_attempts_from_another_client() {
    let mut out = RemoteClient::new();
    let session = out.session(30);
    out.loses = |tell| matches!(tell.what, ServerPayload::Attached(_));
    for _ in 0..3 {
        out.disconnect();
        out.run(Duration::from_secs(1));
    }
    out.loses = |_| false;
    out.disconnect();
    let made = out.wait(session.create(&path("/a"), "", CreateMode::Ephemeral));
    made.expect("the session lives");
    let key = session.key();
    let rival = SessionKey::new(key.session, key.secret, key.epoch + 1);
    let taken = out.testbed.client(2).attach(rival);
    let taken = out.wait(taken).expect("it has the key");
    out.until("the end", |_| session.over());
    assert_eq!(session.over(), Some(Detach::Moved));
    out.run(Duration::from_secs(3));
    assert_eq!(taken.over(), None, "it is not taken back");
}

/// The second write is too large and is refused, with two more queued behind it.
#[test]
fn nothing_after_a_refused_write_takes_effect() {
    let mut out = RemoteClient::new();
    let session = out.session(6);
    let create = |name: &str, size: usize| {
        session.create(&path(name), vec![1; size], CreateMode::Persistent)
    };
    let answers: Vec<_> = [("/1", 1), ("/2", 1 << 21), ("/3", 1), ("/4", 1)]
        .map(|(name, size)| create(name, size))
        .into_iter()
        .collect();
    let mut answers = answers.into_iter().map(|it| out.wait(it)).collect::<Vec<_>>().into_iter();
    assert!(matches!(answers.next(), Some(Ok(_))));
    assert!(matches!(answers.next(), Some(Err(Error::Submit(SubmitError::Limit { .. })))));
    assert!(answers.all(|it| matches!(it, Err(Error::Withheld))));
    for name in ["/5", "/6"] {
        out.wait(create(name, 1)).expect("the refusal was seen");
    }
    let list = out.wait(session.list(List::of(Path::root()), Consistency::Local)).expect("there");
    let names: Vec<_> = list.children.iter().map(|it| it.name.as_str()).collect();
    assert_eq!(names, ["1", "5", "6"]);
}

/// The next member has a full disk. It still responds to writes that were applied, and new writes
/// move on to a member with free space.
#[test]
fn a_member_with_a_full_disk_repeats_responses_and_is_left_for_new_writes() {
    let (mut testbed, disks) = on_disks();
    let (leader, mut out) = (testbed.leader(), RemoteClient::of(testbed));
    // The client begins at a follower, and moves to the leader, whose disk will be full.
    out.members = [leader % 3 + 1, leader, (leader + 1) % 3 + 1].into();
    let session = out.session(6);
    out.loses = |tell| matches!(tell.what, ServerPayload::Reply { .. });
    let mut done = session.create(&path("/done"), "", CreateMode::Persistent);
    out.run(Duration::from_secs(1));
    assert!(done.try_take().is_none());
    out.loses = |_| false;
    fill_up(&mut out.testbed, &disks, leader);
    out.disconnect();
    out.wait(done).expect("it was done once");
    let new = session.create(&path("/new"), "", CreateMode::Persistent);
    out.wait(new).expect("others have room");
    assert!(matches!(session.state(), LeaseState::Held { .. }));
}

#[test]
fn a_plain_write_that_may_have_left_is_not_repeated() {
    let mut out = RemoteClient::new();
    let client = out.client.clone();
    out.run(Duration::from_secs(1));
    out.is_black_hole = true;
    let write = client.create(&path("/a"), "", CreateMode::Persistent);
    out.step();
    out.disconnect();
    out.is_black_hole = false;
    let lost = Error::Request(RequestError::Unknown(Unknown::ConnectionLost));
    assert_eq!(out.wait(write), Err(lost));
    // This write has not been sent yet.
    out.disconnect();
    let write = client.create(&path("/b"), "", CreateMode::Persistent);
    out.wait(write).expect("it was sent once");
}

#[test]
fn a_client_that_reaches_no_member_lists_the_addresses_tried() {
    let mut out = RemoteClient::new();
    for host in &mut out.testbed.hosts {
        drop(host.take());
    }
    out.step();
    out.host.link.set_failed_addresses("10.0.0.1:7001: nobody listens there".into());
    let read = out.client.exists(&path("/a"), Consistency::Local);
    let error = out.wait(read).expect_err("nobody is there");
    assert!(error.to_string().contains("10.0.0.1:7001") && error.is_retryable(), "{error}");
}

#[test]
#[ignore = "slow"]
fn a_member_survives_any_input_from_a_client() {
    let mut out = RemoteClient::new();
    let client = out.client.clone();
    out.wait(client.create(&path("/a"), "1", CreateMode::Persistent)).expect("a leader");
    // A second connection sends valid messages with up to three flipped bits each.
    let line = Connection {
        member: 1,
        number: 1,
        remote_queue: Arc::new(RemoteQueue::new(1 << 40, || {})),
    };
    let window = ClientMessage::unnumbered(ClientPayload::ReceiveWindowEnd(u64::MAX));
    let opening = vec![
        ConnectionEvent::Connected(Identities::none()),
        ConnectionEvent::Message(Box::new(window)),
    ];
    out.connection_events(&line, opening);
    // The seed is arbitrary, and so is the id of the queue above, which no other connection has.
    let mut draw = testkit::random::XorShift(0x9e37_79b9_7f4a_7c15);
    let mut below = |n: usize| draw.index(n);
    let (asks, mut told, mut taken) = (crate::core::remote::protocol::tests::asks(), Vec::new(), 0);
    for _ in 0..20_000 {
        let mut frame = BytesMut::new();
        // With so few numbers, later messages often refer to earlier requests and watches.
        let number = below(40) as u64;
        ClientMessage { number, what: asks[below(asks.len())].clone() }.put(&mut frame);
        for _ in 0..below(4) {
            let at = below(frame.len());
            frame[at] ^= 1 << below(8);
        }
        for ask in ClientMessage::all(frame.freeze()).flatten() {
            taken += 1;
            out.connection_events(&line, vec![ConnectionEvent::Message(Box::new(ask))]);
        }
        if below(20) == 0 {
            out.step();
            line.remote_queue.outgoing.take(&mut told);
        }
    }
    // Otherwise too few frames have been decoded for the test to mean anything.
    assert!(taken > 5_000 && told.len() > 1_000, "{taken} were read, {} answered", told.len());
    out.connection_events(&line, vec![ConnectionEvent::Disconnected]);
    // The messages may have deleted `/a`, as any client can.
    out.wait(client.create(&path("/later"), "2", CreateMode::Persistent)).expect("it goes on");
}
