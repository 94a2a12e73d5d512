//! The order in which connections start their listings (docs/design/flow-control.md, "The ZooKeeper
//! port").
//!
//! The member's responses for all connections arrive in one queue, and the response to a listing
//! can take long to build. Only a few listings may therefore be in flight at a time, so that they
//! do not delay the responses behind them. Each listing in flight takes one of a few *places*.

use std::collections::{BTreeSet, VecDeque};

use crate::zookeeper::Connection;

/// Decides which connection of a listener starts the next listing.
#[derive(Debug, Default)]
pub(crate) struct Listings {
    /// The connections whose next request is a listing, in the order in which they may start.
    waiting: VecDeque<u64>,
    /// The same ids as in `waiting`, for lookup.
    waiting_ids: BTreeSet<u64>,
    /// The connections that may have listings in flight.
    running: BTreeSet<u64>,
}

impl Listings {
    /// Queues a connection, if its next request is a listing. Call this whenever the connection has
    /// had input or a response.
    pub(crate) fn notice(&mut self, id: u64, connection: &Connection) {
        if connection.awaits_listing() && self.waiting_ids.insert(id) {
            self.waiting.push_back(id);
        }
    }

    /// Returns the connection that may [start a listing](Connection::start_listing) now. `find`
    /// looks up a connection that is still open.
    pub(crate) fn next<'a>(&mut self, find: impl Fn(u64) -> Option<&'a Connection>) -> Option<u64> {
        debug_assert_eq!(self.waiting.len(), self.waiting_ids.len());
        if self.waiting.is_empty() {
            return None;
        }
        // The listings of a lagging connection take no places, because they would keep them for as
        // long as their responses wait in the backlog.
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
            self.waiting_ids.remove(&id);
            // Behind a pending write or `sync`, a listing keeps its place until a quorum has
            // responded. It may therefore start only while more than half of the places are free,
            // which leaves the rest to quick listings. A lagging connection takes no places, so it
            // is limited to one listing in flight instead. A connection that is skipped for either
            // reason is queued again when the response that it waits for arrives.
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

/// The number of places, which bounds the listings that any response can wait behind.
const IN_FLIGHT_MAX: usize = 8;
