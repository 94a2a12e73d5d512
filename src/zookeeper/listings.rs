//! The turns in which connections start their listings (docs/design/flow-control.md, "The ZooKeeper
//! port").
//!
//! The member's responses arrive in one line, and a listing can take long to build. Only a few may
//! therefore be in that line at a time.

use std::collections::{BTreeSet, VecDeque};

use crate::zookeeper::Connection;

#[derive(Debug, Default)]
pub(crate) struct Listings {
    /// The connections whose next request is a listing, in turn.
    waiting: VecDeque<u64>,
    is_waiting: BTreeSet<u64>,
    /// The connections that may have listings in flight.
    running: BTreeSet<u64>,
}

impl Listings {
    /// Queues a connection, if its next request is a listing. Call this after it has had input.
    pub(crate) fn notice(&mut self, id: u64, connection: &Connection) {
        if connection.awaits_listing() && self.is_waiting.insert(id) {
            self.waiting.push_back(id);
        }
    }

    /// Returns the connection that may [start a listing](Connection::start_listing) now.
    pub(crate) fn next<'a>(&mut self, find: impl Fn(u64) -> Option<&'a Connection>) -> Option<u64> {
        if self.waiting.is_empty() {
            return None;
        }
        // The listings of a lagging connection wait in the backlog, and must not keep the places of
        // other connections for that long.
        let in_flight = |id: &u64| match find(*id) {
            Some(connection) if !connection.lags() => connection.listings_in_flight(),
            _ => 0,
        };
        self.running.retain(|id| in_flight(id) > 0);
        let count: usize = self.running.iter().map(in_flight).sum();
        if count >= IN_FLIGHT_MAX {
            return None;
        }
        loop {
            let id = self.waiting.pop_front()?;
            self.is_waiting.remove(&id);
            // One that waits for a commit must leave room for those that do not. If it is refused,
            // the response to that commit brings it back. So does that to the one listing of a
            // lagging connection.
            let may_start = |connection: &Connection| {
                connection.awaits_listing()
                    && (count < IN_FLIGHT_MAX / 2 || !connection.awaits_quorum())
                    && !(connection.lags() && connection.listings_in_flight() > 0)
            };
            if find(id).is_some_and(may_start) {
                self.running.insert(id);
                return Some(id);
            }
        }
    }
}

const IN_FLIGHT_MAX: usize = 8;
