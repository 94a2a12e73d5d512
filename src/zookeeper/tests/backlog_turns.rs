//! The budget of a turn and the holding of writers, on a backlog that the test feeds by hand.

use std::time::Duration;

use super::{
    scripted::{Scripted, bytes_of, take_packets},
    world::{World, set},
};
use crate::{
    base::{
        id::Zxid,
        op::{Event, EventKind, Outcome, Stat},
        path::Path,
    },
    client::{Changes, GatewayAnswer},
    core::node::ReadOutcome,
    zookeeper::{
        backlog::{Connections, NotificationBacklog},
        *,
    },
};

/// A backlog with two connections, of which `WATCHER` has a persistent watch on `/a`.
struct Port {
    backlog: NotificationBacklog,
    connections: Pair,
    watches: Watches,
    now: Duration,
    zxid: u64,
}

struct Pair([Connection; 2]);

impl Connections for Pair {
    fn open(&mut self, id: u64) -> Option<&mut Connection> {
        self.0.get_mut(id as usize)
    }
}

impl Port {
    fn new(bytes_max: usize) -> Self {
        let serving = |id| Scripted::serving(id, ConnectionOptions::default()).connection;
        let mut port = Self {
            backlog: NotificationBacklog::new(bytes_max).busy_at(BUSY),
            connections: Pair([serving(0), serving(1)]),
            watches: Watches::default(),
            now: Duration::ZERO,
            zxid: 0,
        };
        // Mode 0 is a persistent watch that is not recursive.
        port.send(WATCHER, &Request::AddWatch(WatchRequest { path: "/a", kind: 0 }));
        port.end_turn();
        port
    }

    /// Returns a port whose watcher lags, and has used up this turn's share of current connections.
    fn lagging() -> Self {
        let mut port = Self::new(usize::MAX);
        // `BUSY` notifications make the turn busy, and `FEW` more make the watcher lag.
        port.change(BUSY + FEW);
        take_packets(&mut port.connections.0[WATCHER]);
        port
    }

    fn send(&mut self, id: usize, request: &Request<'_>) {
        self.connections.0[id].receive(&bytes_of(request), &mut self.watches, self.now);
    }

    fn answer(&mut self, id: usize, answer: GatewayAnswer) {
        self.backlog.answer(id as u64, answer, &mut self.connections, &mut self.watches, self.now);
    }

    /// Reports a transaction that changes `/a` so many times.
    fn change(&mut self, count: usize) {
        self.zxid += 1;
        let zxid = Zxid::new(self.zxid);
        let event = Event {
            zxid,
            kind: EventKind::DataChanged,
            path: Path::new("/a").unwrap(),
            czxid: Zxid::ZERO,
            before: None,
            after: None,
            acl: None,
            acl_above: None,
        };
        let changes = Changes { zxid, events: vec![event; count] };
        self.backlog.notify(changes, &mut self.connections, &mut self.watches);
    }

    /// Answers the oldest write of `WRITER` with the last zxid.
    fn confirm(&mut self) {
        let result = Ok(Outcome::Set { stat: Stat::default() });
        self.answer(WRITER, GatewayAnswer::Reply { zxid: Zxid::new(self.zxid), result });
    }

    /// Lets `WRITER` cause so many notifications, and send its next write.
    fn write(&mut self, count: usize) {
        // An earlier call has usually sent the write that this one answers.
        if self.connections.0[WRITER].pending() == 0 {
            self.send(WRITER, &set("/a", -1));
        }
        self.change(count);
        self.confirm();
        self.send(WRITER, &set("/a", -1));
    }

    /// Returns whether the next write, which `write` has sent, is held. A held write has not been
    /// passed to the member, so it does not count as pending.
    fn is_held(&self) -> bool {
        self.connections.0[WRITER].pending() == 0
    }

    /// Lets the backlog deliver a turn's share. Returns the number of packets that the watcher has
    /// received since the last call.
    fn end_turn(&mut self) -> usize {
        // The closure says that the turn has time left.
        self.backlog.catch_up(&mut self.connections, &mut self.watches, self.now, || true);
        take_packets(&mut self.connections.0[WATCHER]).len()
    }

    fn lags(&self) -> bool {
        self.connections.0[WATCHER].lags()
    }
}

#[test]
fn a_connection_lags_only_after_many_notifications_within_one_busy_turn() {
    let mut port = Port::new(usize::MAX);
    for _ in 0..2 {
        port.change(BUSY + FEW - 1);
        assert!(!port.lags());
        assert_eq!(port.end_turn(), BUSY + FEW - 1);
    }
    port.change(BUSY + FEW);
    assert!(port.lags());
    port.end_turn();
    assert!(!port.lags() && port.backlog.is_empty());
    assert!(!port.connections.0[WATCHER].is_over());
    port.change(1);
    assert!(port.backlog.is_empty(), "nothing is queued unless a connection lags");
}

#[test]
fn a_connection_with_a_few_one_shot_watches_never_lags() {
    let mut port = Port::new(usize::MAX);
    // Type 3 removes the watches of any kind.
    port.send(WATCHER, &Request::RemoveWatches(WatchRequest { path: "/a", kind: 3 }));
    for _ in 0..BUSY + FEW {
        let path = Path::new("/a").unwrap();
        // The pair is the connection, and its limit on watches.
        port.watches.add((WATCHER as u64, 1), watches::Kind::Data, path).unwrap();
        port.change(1);
    }
    assert!(!port.lags());
}

/// A turn has a budget of `2 * BUSY` units, of which the current connections of a busy turn have
/// used half. A queued change costs one unit, and each of its notifications another.
#[test]
fn the_queue_gets_half_of_a_busy_turn_and_all_of_a_quiet_one() {
    let mut port = Port::lagging();
    port.change(2 * BUSY);
    assert_eq!(port.end_turn(), BUSY / 2);
    let held_bytes = port.backlog.held_bytes();
    assert_eq!(port.end_turn(), BUSY);
    // Of `3 * BUSY / 2` queued changes, `BUSY / 2` are left.
    assert_eq!(port.backlog.held_bytes(), held_bytes / 3);
    assert_eq!(port.end_turn(), BUSY / 2);
    assert!(port.backlog.is_empty());
}

#[test]
fn a_turn_without_time_ends_after_a_listing_and_renewals_do_not_wait_for_it() {
    let view = World::new().host.node().view();
    let mut port = Port::lagging();
    port.change(2);
    for _ in 0..3 {
        port.send(WATCHER, &Request::GetChildren(WatchedRequest { path: "/", watch: false }));
        let result = Ok(ReadOutcome::View(Box::new(view.clone())));
        port.answer(WATCHER, GatewayAnswer::Read { zxid: Zxid::ZERO, result });
    }
    let until = Duration::from_secs(60);
    port.answer(WATCHER, GatewayAnswer::Renewed(until));
    assert_eq!(port.connections.0[WATCHER].session().unwrap().until, until);

    // The closure says that the turn has no time left. Both notifications and one listing get out.
    port.backlog.catch_up(&mut port.connections, &mut port.watches, port.now, || false);
    assert_eq!(take_packets(&mut port.connections.0[WATCHER]).len(), 2 + 1);
    assert_eq!(port.end_turn(), 2);
}

#[test]
fn a_writer_is_held_while_the_queue_has_too_many_of_its_notifications() {
    let mut port = Port::lagging();
    port.write(BUSY / 2);
    // Neither a write without changes nor the transaction of another client is charged to it.
    port.confirm();
    port.send(WRITER, &set("/a", -1));
    port.change(1);
    // The response gets a later zxid than that change, which is thus another client's.
    port.zxid += 1;
    port.confirm();
    port.write(BUSY / 2);
    assert!(!port.is_held());
    port.write(BUSY / 2);
    assert!(port.is_held());
    // These later changes keep the watcher lagging after the writer's have been delivered.
    port.change(4 * BUSY);
    port.end_turn();
    assert!(port.is_held(), "its first transaction is still being delivered");
    port.backlog.catch_up(&mut port.connections, &mut port.watches, port.now, || true);
    assert!(!port.is_held() && port.lags());
    // Half of the threshold is left from its third transaction.
    port.write(BUSY / 2);
    assert!(!port.is_held());
    port.write(1);
    assert!(port.is_held());
}

#[test]
fn a_held_writer_is_released_after_a_third_of_its_timeout() {
    let mut port = Port::lagging();
    // The two turns below deliver only a small part of so many notifications.
    port.write(9 * BUSY);
    // The session's timeout is 6 s.
    for (ms, is_held) in [(1_999, true), (2_000, false)] {
        port.now = Duration::from_millis(ms);
        port.end_turn();
        assert_eq!(port.is_held(), is_held, "after {ms} ms");
    }
}

#[test]
fn the_queue_and_its_charges_are_dropped_when_the_last_lagging_connection_leaves() {
    let mut port = Port::lagging();
    port.write(9 * BUSY);
    // This is what the listener does when a connection has closed.
    port.watches.leave(WATCHER as u64);
    port.end_turn();
    assert!(port.backlog.is_empty() && !port.is_held());
    assert_eq!(port.backlog.held_bytes(), 0);

    // The response to a write may arrive only after the queue was dropped.
    let mut port = Port::lagging();
    port.send(WRITER, &set("/a", -1));
    port.change(9 * BUSY);
    port.watches.leave(WATCHER as u64);
    port.end_turn();
    port.confirm();
    port.send(WRITER, &set("/a", -1));
    assert!(port.backlog.is_empty() && !port.is_held());
}

const WATCHER: usize = 0;
const WRITER: usize = 1;
/// The number of notifications that make a turn busy.
const BUSY: usize = 16;
/// The number of notifications in a busy turn at which a connection begins to lag.
const FEW: usize = 32;
