//! The connection's side of the two mechanisms that keep one client from delaying the others: the
//! turns that [`Listings`](crate::zookeeper::listings::Listings) gives, and the
//! [`NotificationBacklog`](crate::zookeeper::backlog::NotificationBacklog).

use std::time::Duration;

use super::{Connection, Phase};
use crate::{
    base::mutant::Mutant,
    zookeeper::{code::OpCode, watches::Watches},
};

/// The number of listings that a connection may start before it must wait for other connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ListingAllowance {
    /// The owner of the connection does not schedule listings.
    Any,
    /// The connection has its turn, during [`Connection::start_listing`].
    One,
    /// The connection waits for its turn.
    None,
}

impl Connection {
    /// Makes each listing wait for [`start_listing`](Self::start_listing).
    pub(crate) fn with_listings_in_turn(self) -> Self {
        let listing_allowance = if Mutant::TurnsUnbounded.active() {
            ListingAllowance::Any
        } else {
            ListingAllowance::None
        };
        Self { listing_allowance, ..self }
    }

    /// Returns whether the next request is a listing that only waits for its turn: its packet is
    /// complete (`complete_bytes`), and no limit of the connection holds it back
    /// (`takes_requests`).
    pub(crate) fn awaits_listing(&self) -> bool {
        self.listing_allowance == ListingAllowance::None
            && self.complete_bytes > 0
            && self.phase == Phase::Serving
            && self.takes_requests()
            && self.next_op().is_some_and(OpCode::is_listing)
    }

    /// Submits the listing that waits for its turn, and the requests up to the next listing.
    pub(crate) fn start_listing(&mut self, watches: &mut Watches, now: Duration) {
        self.now = now;
        self.listing_allowance = ListingAllowance::One;
        self.advance(watches, now);
        // The turn ends here, whether or not `advance` has used it.
        self.listing_allowance = ListingAllowance::None;
    }

    /// Makes further writes wait until [`release_writes`](Self::release_writes). Returns the
    /// longest time that they may wait.
    pub(in crate::zookeeper) fn hold_writes(&mut self) -> Duration {
        self.holds_writes = true;
        // Pings wait behind a write, and a client disconnects from a server that is silent for two
        // thirds of the session timeout. Writes therefore wait for only one third.
        self.timeout() / 3
    }

    pub(in crate::zookeeper) fn release_writes(&mut self, watches: &mut Watches, now: Duration) {
        self.now = now;
        self.holds_writes = false;
        self.advance(watches, now);
    }

    pub(in crate::zookeeper) fn set_lags(&mut self, lags: bool) {
        self.lags = lags;
    }

    /// Returns whether the responses of this connection wait in the backlog.
    pub(in crate::zookeeper) fn lags(&self) -> bool {
        self.lags
    }

    pub(crate) fn listings_in_flight(&self) -> usize {
        self.slots.listings
    }

    /// Returns whether a write or a `sync`, a request to catch up with the leader, is pending. The
    /// member answers in order, so a new read would then wait for a quorum too.
    pub(crate) fn awaits_quorum(&self) -> bool {
        self.slots.writes + self.slots.syncs > 0
    }
}
