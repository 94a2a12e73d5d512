//! The time for which a window lets data queue (docs/design/flow-control.md, "Windows").

use std::time::Duration;

use crate::base::mutant::Mutant;

/// The longest time that a keep-alive or its confirmation should spend in the queue of one hop,
/// such as the link from a client to its member.
///
/// Neither message can pass the data that a window has already admitted, so the time is a fraction
/// of the shortest TTL whose renewals cross the hop. The default is for a hop without leases, and
/// limits nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct QueueTime(Duration);

impl QueueTime {
    /// Returns the queue time for a hop that carries the renewals of leases with TTLs of at least
    /// `shortest_ttl`.
    pub(crate) fn for_ttl(shortest_ttl: Duration) -> Self {
        Self(shortest_ttl / QUEUES_PER_TTL)
    }

    /// Returns the shorter of this queue time and `usual`, the time that a window would allow on a
    /// hop without leases.
    pub(crate) fn limit(self, usual: Duration) -> Duration {
        if Mutant::QueuesIgnoreTtl.active() { usual } else { usual.min(self.0) }
    }

    /// Divides the queue time evenly among `senders` whose windows fill the same queue.
    pub(crate) fn shared_by(self, senders: u32) -> Self {
        Self(self.0 / senders)
    }
}

impl Default for QueueTime {
    fn default() -> Self {
        Self::for_ttl(Duration::MAX)
    }
}

/// The ratio of the TTL to the queue time.
///
/// A keep-alive is sent after a third of the TTL, so its renewal must complete within the other two
/// thirds. The leader commits renewals in batches, and the wait for the next batch takes up to a
/// third of the TTL. The remaining third must cover a full queue in each direction, and the round
/// trips.
const QUEUES_PER_TTL: u32 = 8;
