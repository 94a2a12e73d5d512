//! More notifications than fit into a turn (docs/design/zookeeper.md, "The backlog"). Times are
//! counted in turns.
//!
//! Each client's id is its index: see `WATCHERS`, `WRITERS` and `BYSTANDER`.

use std::ops::Range;

use bytes::Bytes;

use super::world::{World, create, delete, get, set};
use crate::zookeeper::code::EventType;
use crate::{
    base::{
        op::{Op, Txn},
        path::Path,
    },
    zookeeper::{backlog::NotificationBacklog, listings::Listings, record::*, *},
};

/// Clients with a recursive watch on many znodes, clients that may write those, and a bystander.
struct Crowd {
    world: World,
    paths: Vec<String>,
    /// The notifications that each client has received, as their type and path.
    notified: Vec<Vec<(i32, String)>>,
    /// The other packets of each client, except for the responses to pings. Each has the number of
    /// notifications before it.
    responses: Vec<Vec<(usize, ReplyHeader)>>,
}

impl Crowd {
    /// Connects all clients to one of three members, with a backlog of at most `bytes_max`.
    fn new(bytes_max: usize) -> Self {
        let mut world = World::of(3, crate::base::config::Limits::default());
        world.backlog = NotificationBacklog::new(bytes_max).busy_at(BUSY);
        world.watches_max = ZNODES;
        let mut crowd = Self {
            world,
            paths: (0..ZNODES).map(|number| format!("/services/{number}")).collect(),
            notified: vec![Vec::new(); BYSTANDER + 1],
            responses: vec![Vec::new(); BYSTANDER + 1],
        };
        crowd.write_on_another_member();
        for _ in 0..=BYSTANDER {
            // The client has seen no zxid. Session 0 asks for a new one, so the password is blank.
            crowd.world.send_handshake(0, 0, Some(&[0; 16]));
        }
        crowd.world.run(10);
        for client in &mut crowd.world.clients {
            client.packet().expect("it has a session");
        }
        assert_eq!(crowd.world.ask(BYSTANDER, &create("/config", 0)), 0);
        for id in WATCHERS {
            // Mode 1 is a persistent recursive watch.
            crowd.world.send(id, &Request::AddWatch(WatchRequest { path: "/services", kind: 1 }));
        }
        crowd.run(1);
        crowd.responses.iter_mut().for_each(Vec::clear);
        crowd
    }

    /// Changes all znodes in one transaction, which notifies for more than two turns.
    fn write_on_another_member(&mut self) {
        let put = |path: &String| Op::Put { path: Path::new(path).unwrap(), data: Bytes::new() };
        drop(self.world.others[0].client().txn(Txn::all(self.paths.iter().map(put))));
    }

    /// Lets the client `id` change all znodes in one multi.
    fn write(&mut self, id: usize) {
        let parts = self.paths.iter().map(|path| set(path, -1)).collect();
        self.world.send(id, &Request::Multi(parts));
    }

    /// Runs so many turns, with a ping from each client to keep its session alive.
    fn run(&mut self, turns: usize) {
        for _ in 0..turns {
            for id in 0..=BYSTANDER {
                self.world.send(id, &Request::Ping);
            }
            self.world.run(1);
            (0..=BYSTANDER).for_each(|id| self.receive(id));
        }
    }

    fn receive(&mut self, id: usize) {
        while let Some(packet) = self.world.clients[id].packet() {
            let xid = i32::from_be_bytes(*packet.0.first_chunk().unwrap());
            let number = |at: usize| i32::from_be_bytes(*packet.0[at..].first_chunk().unwrap());
            // The xid -1 marks a notification, and -2 the response to a ping. A header has the xid,
            // the zxid at byte 4, and the error code at byte 12.
            if xid == -1 {
                let Ok((_, Response::Event(event))) = Response::decode(None, &packet.0) else {
                    panic!("{packet:?} is no event");
                };
                self.notified[id].push((event.kind, event.path.to_owned()));
            } else if xid != -2 {
                let zxid = i64::from_be_bytes(*packet.0[4..].first_chunk().unwrap());
                let header = ReplyHeader { xid, zxid, err: number(12) };
                self.responses[id].push((self.notified[id].len(), header));
            }
        }
    }

    /// Sends a request of the bystander, and requires its success within the turns of a commit.
    #[track_caller]
    fn ask(&mut self, request: &Request<'_>) {
        self.world.send(BYSTANDER, request);
        self.run(COMMIT_TURNS);
        let (_, header) = self.responses[BYSTANDER].pop().expect("the bystander has to wait");
        assert_eq!(header.err, 0);
    }

    /// Commits this number of transactions on another member, which must leave a backlog.
    fn lag_behind(&mut self, transactions: usize) {
        (0..transactions).for_each(|_| self.write_on_another_member());
        self.run(COMMIT_TURNS);
        assert!(!self.world.backlog.is_empty());
    }

    fn catch_up(&mut self) {
        while !self.world.backlog.is_empty() {
            self.run(1);
        }
    }

    fn is_connected(&self, id: usize) -> bool {
        self.world.clients[id].connection.session().is_some()
    }

    /// Asserts that each watcher has had each change of so many transactions once, and in order.
    #[track_caller]
    fn assert_notified_of(&self, transactions: usize) {
        let changed = |path: &String| (EventType::NodeDataChanged.number(), path.clone());
        let all = self.paths.iter().cycle().take(transactions * ZNODES);
        let expected: Vec<_> = all.map(changed).collect();
        for id in WATCHERS {
            assert!(self.notified[id] == expected, "{} to {id}", self.notified[id].len());
            assert!(self.is_connected(id));
        }
    }
}

#[test]
fn a_client_with_some_one_shot_watches_on_the_busy_znodes_does_not_wait_for_the_backlog() {
    let mut crowd = Crowd::new(usize::MAX);
    for path in crowd.paths.clone() {
        crowd.world.send(BYSTANDER, &get(&path, true));
    }
    while crowd.responses[BYSTANDER].len() < ZNODES {
        crowd.run(1);
    }
    crowd.lag_behind(20);
    crowd.ask(&get("/config", false));
    assert!(!crowd.world.backlog.is_empty());
    assert_eq!(crowd.notified[BYSTANDER].len(), ZNODES);
}

#[test]
#[ignore = "slow"]
fn writers_that_await_each_write_do_not_outrun_their_notifications() {
    let mut crowd = Crowd::new(usize::MAX);
    let mut sent = [0; WRITERS.end];
    for _ in 0..20 {
        for id in WRITERS {
            if crowd.responses[id].len() == sent[id] {
                crowd.write(id);
                sent[id] += 1;
            }
        }
        crowd.ask(&get("/config", false));
        let written: usize = WRITERS.map(|id| crowd.responses[id].len()).sum();
        let notified = crowd.notified[0].len() / ZNODES;
        // Both count transactions. Each writer may be at most two ahead of the notifications.
        assert!(written <= notified + 2 * WRITERS.len(), "{written} writes, {notified} notified");
    }
    assert!(WRITERS.into_iter().all(|id| sent[id] > 2), "{sent:?}");
    while WRITERS.into_iter().any(|id| crowd.responses[id].len() < sent[id]) {
        crowd.run(1);
    }
    crowd.catch_up();
    crowd.assert_notified_of(sent.iter().sum());
}

#[test]
#[ignore = "slow"]
fn a_writer_on_another_member_delays_no_request_or_renewal_of_a_bystander() {
    let mut crowd = Crowd::new(usize::MAX);
    crowd.lag_behind(40);
    // The backlog still has earlier changes of these znodes, which must not trigger the new
    // watches.
    crowd.ask(&get("/services/0", true));
    crowd.ask(&Request::GetChildren(WatchedRequest { path: "/", watch: true }));
    assert_eq!(crowd.notified[BYSTANDER], []);
    crowd.ask(&create("/lock", 1));
    assert_eq!(crowd.notified[BYSTANDER], [(EventType::NodeChildrenChanged.number(), "/".into())]);
    crowd.ask(&delete("/lock"));
    assert!(!crowd.world.backlog.is_empty());

    // The backlog outlasts the timeout of the sessions, which must all be renewed.
    let end = crowd.world.now + crowd.world.clients[0].connection.session().unwrap().ttl;
    let mut transactions = 40;
    while crowd.world.now < end {
        crowd.write_on_another_member();
        transactions += 1;
        crowd.run(2);
    }
    assert!(!crowd.world.backlog.is_empty());
    // `until` is the end of a session's lease, which each renewal extends.
    let until = |id: usize| crowd.world.clients[id].connection.session().unwrap().until;
    for id in WATCHERS {
        assert!(until(id).abs_diff(until(BYSTANDER)).as_millis() <= 500, "{id} is renewed late");
    }
    crowd.catch_up();
    crowd.assert_notified_of(transactions);
    let changed = (EventType::NodeDataChanged.number(), "/services/0".to_owned());
    assert_eq!(crowd.notified[BYSTANDER][1..], [changed]);
    assert!(crowd.is_connected(BYSTANDER));
}

#[test]
fn a_lagging_client_is_notified_before_it_can_read_a_change() {
    let mut crowd = Crowd::new(usize::MAX);
    crowd.world.send(0, &get("/config", true));
    crowd.lag_behind(10);
    crowd.ask(&set("/config", -1));
    // The second read renews the watch, for a change that is already waiting when it is answered.
    crowd.world.send(0, &get("/config", true));
    crowd.run(1);
    crowd.ask(&set("/config", -1));
    assert_eq!(crowd.responses[0].len(), 1);
    crowd.catch_up();
    let changed = (EventType::NodeDataChanged.number(), "/config".to_owned());
    assert_eq!(crowd.notified[0][10 * ZNODES..], [changed.clone(), changed]);
    // The read's response came after the first notification for `/config`, and before the second.
    assert_eq!(crowd.responses[0][1].0, 10 * ZNODES + 1);
}

#[test]
fn a_client_that_begins_to_lag_later_gets_no_change_twice() {
    let mut crowd = Crowd::new(usize::MAX);
    crowd.lag_behind(10);
    for id in WRITERS {
        crowd.world.send(id, &Request::AddWatch(WatchRequest { path: "/services", kind: 1 }));
    }
    crowd.lag_behind(3);
    let late = WRITERS.start;
    assert!(crowd.world.clients[late].connection.lags());
    crowd.catch_up();
    crowd.assert_notified_of(13);
    assert!(crowd.notified[late] == crowd.notified[0][10 * ZNODES..]);
}

#[test]
#[ignore = "slow"]
fn a_write_is_held_for_at_most_a_third_of_the_session_timeout() {
    let mut crowd = Crowd::new(usize::MAX);
    // The backlog must outlast the hold. Virtual time passes only in turns after which the member
    // has no work left, so the hold can last for many turns.
    crowd.lag_behind(120);
    let writer = WRITERS.start;
    crowd.write(writer);
    crowd.run(COMMIT_TURNS);
    crowd.world.send(writer, &set("/config", -1));
    let began = crowd.world.now;
    while crowd.responses[writer].len() < 2 {
        crowd.run(1);
    }
    let waited = (crowd.world.now - began).as_millis();
    // A third of the timeout is 2 s.
    assert!((1_500..2_500).contains(&waited), "{waited} ms");
    assert!(!crowd.world.backlog.is_empty());
}

/// A *listing* is a read that may visit many znodes. Only eight run at a time, each in one *place*.
/// A lagging client's listing waits in the backlog, where it would block the listings of others.
#[test]
fn the_listings_of_lagging_clients_take_no_places() {
    let mut crowd = Crowd::new(usize::MAX);
    crowd.lag_behind(10);
    let world = &mut crowd.world;
    for mut client in std::mem::take(&mut world.clients) {
        // Each listing of this connection waits for `start_listing`.
        client.connection = client.connection.with_listings_in_turn();
        world.clients.push(client);
    }
    let mut listings = Listings::default();
    let mut started = Vec::new();
    // Each watcher asks twice, but a lagging client may have only one listing in flight. `notice`
    // queues a connection, and `next` returns one that may start its listing.
    for id in WATCHERS.chain(WATCHERS).chain([BYSTANDER]) {
        world.send(id, &Request::GetChildren(WatchedRequest { path: "/", watch: false }));
        listings.notice(id as u64, &world.clients[id].connection);
        while let Some(id) = listings.next(|id| Some(&world.clients[id as usize].connection)) {
            world.clients[id as usize].connection.start_listing(&mut world.watches, world.now);
            started.push(id as usize);
        }
    }
    assert_eq!(started, WATCHERS.chain([BYSTANDER]).collect::<Vec<_>>());
}

#[test]
fn a_backlog_above_its_limit_closes_only_the_lagging_clients() {
    // The limit in bytes is above the backlog of three transactions, and below that of 20 more.
    let mut crowd = Crowd::new(100_000);
    crowd.lag_behind(3);
    assert!(WATCHERS.into_iter().all(|id| crowd.is_connected(id)));
    (0..20).for_each(|_| crowd.write_on_another_member());
    crowd.ask(&get("/config", false));
    assert!(crowd.world.backlog.is_empty());
    for id in 0..=BYSTANDER {
        assert_eq!(crowd.is_connected(id), !WATCHERS.contains(&id), "{id}");
    }
}

/// The clients with a recursive watch on `/services`.
const WATCHERS: Range<usize> = 0..16;
/// The clients that write in some tests, and have no watch at first.
const WRITERS: Range<usize> = 16..24;
/// The client that must not be delayed by the others.
const BYSTANDER: usize = 24;
/// The number of znodes below `/services`.
const ZNODES: usize = 150;
/// The number of notifications that make a turn busy.
const BUSY: usize = 512;
/// The turns within which a write commits and is answered.
const COMMIT_TURNS: usize = 5;
