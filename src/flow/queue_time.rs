//! The time for which a window lets data queue (docs/design/flow-control.md, "Windows").

use std::time::Duration;

use crate::mutant::Mutant;

/// The longest time that a keep-alive or its confirmation should spend in the queue of one hop.
///
/// Neither can pass the data that a window has admitted, so the time follows from the shortest TTL
/// that depends on the hop. The default is that of a hop without leases.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct QueueTime(Duration);

impl QueueTime {
    /// Returns the time for a hop on which the leases with a TTL of `shortest_ttl` or more depend.
    pub(crate) fn for_ttl(shortest_ttl: Duration) -> Self {
        Self(shortest_ttl / QUEUES_PER_TTL)
    }

    /// Returns `usual`, or this time if it is shorter.
    pub(crate) fn limit(self, usual: Duration) -> Duration {
        if Mutant::QueuesIgnoreTtl.active() { usual } else { usual.min(self.0) }
    }

    /// Returns the time for each of `senders` whose windows fill the same queue.
    pub(crate) fn shared_by(self, senders: u32) -> Self {
        Self(self.0 / senders)
    }
}

impl Default for QueueTime {
    fn default() -> Self {
        Self::for_ttl(Duration::MAX)
    }
}

/// A renewal has two thirds of the TTL, and waits for up to a third of it for the leader's next
/// batch. The rest must hold a full queue in each direction, and the round trips.
const QUEUES_PER_TTL: u32 = 8;
