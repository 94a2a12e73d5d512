//! The steady properties of the links between machines: their round trips, their bandwidth and
//! their queues.

use std::{collections::BTreeMap, fmt, num::NonZeroU64, ops::Range, time::Duration};

use crate::base::id::NodeId;

/// The latency and the bandwidth of all links, apart from faults.
pub(super) struct Links {
    /// Returns the round trip between two machines, given their indexes in `machines` with the
    /// lower first.
    pub(super) round_trip: Box<dyn Fn(usize, usize) -> Duration>,
    /// The bits per second of each link and direction. `None` is unlimited.
    pub(super) bandwidth: Option<NonZeroU64>,
    /// A machine whose links have another bandwidth, in bits per second.
    pub(super) narrow: Option<(NodeId, NonZeroU64)>,
    /// The longest time for which a frame waits for its link. A frame that would wait longer is
    /// dropped.
    pub(super) queue: Duration,
    /// The machines, in the order of their creation.
    machines: Vec<NodeId>,
    /// The one-way time of each link (from, to).
    latencies: BTreeMap<(NodeId, NodeId), Duration>,
    /// The time at which each link has transmitted the frames that were sent so far.
    idle_at: BTreeMap<(NodeId, NodeId), Duration>,
}

impl Links {
    /// Creates links without latency, or a limit on their bandwidth or their queues.
    pub(super) fn new() -> Self {
        Self {
            round_trip: Box::new(|_, _| Duration::ZERO),
            bandwidth: None,
            narrow: None,
            queue: Duration::MAX,
            machines: Vec::new(),
            latencies: BTreeMap::new(),
            idle_at: BTreeMap::new(),
        }
    }

    /// Links a new machine to all others.
    pub(super) fn add_machine(&mut self, node: NodeId) {
        for (position, &other) in self.machines.iter().enumerate() {
            let round_trip = (self.round_trip)(position, self.machines.len());
            let latency = round_trip.min(ROUND_TRIP_MAX) / 2;
            self.latencies.insert((node, other), latency);
            self.latencies.insert((other, node), latency);
        }
        self.machines.push(node);
    }

    /// Queues a frame of `bytes` at `now`. Returns the times at which its first and its last bit
    /// are transmitted, or `None` if the queue is full.
    pub(super) fn transmit(
        &mut self,
        now: Duration,
        link: (NodeId, NodeId),
        bytes: usize,
    ) -> Option<Range<Duration>> {
        let bandwidth = self.bandwidth_of(link);
        if bandwidth.is_none() || link.0 == link.1 {
            return Some(now..now);
        }
        let idle_at = self.idle_at.entry(link).or_default();
        let start = now.max(*idle_at);
        if start - now > self.queue {
            return None;
        }
        *idle_at = start + transmission_time(bytes, bandwidth);
        Some(start..*idle_at)
    }

    /// Returns the bandwidth of a link. `None` is unlimited.
    pub(super) fn bandwidth_of(&self, (from, to): (NodeId, NodeId)) -> Option<NonZeroU64> {
        let narrow = self.narrow.filter(|(machine, _)| [from, to].contains(machine));
        narrow.map(|(_, bandwidth)| bandwidth).or(self.bandwidth)
    }

    /// Forgets the frames that wait for the links of a machine, whose connections have closed.
    pub(super) fn clear_queues(&mut self, node: NodeId) {
        self.idle_at.retain(|(from, to), _| *from != node && *to != node);
    }

    /// Removes the latency of all existing links.
    #[cfg(test)]
    pub(super) fn clear_latencies(&mut self) {
        self.latencies.clear();
    }

    /// Returns the one-way time of a link. It is zero within a machine.
    pub(super) fn latency(&self, link: (NodeId, NodeId)) -> Duration {
        self.latencies.get(&link).copied().unwrap_or_default()
    }
}

impl fmt::Debug for Links {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Links")
            .field("bandwidth", &self.bandwidth)
            .field("latencies", &self.latencies)
            .finish_non_exhaustive()
    }
}

/// Returns the time that `bytes` take at `bandwidth` bits per second.
pub(super) fn transmission_time(bytes: usize, bandwidth: Option<NonZeroU64>) -> Duration {
    // Eight bits per byte, and a billion nanoseconds per second.
    let bit_nanos = (bytes as u64).saturating_mul(8 * 1_000_000_000);
    Duration::from_nanos(bandwidth.map_or(0, |bandwidth| bit_nanos / bandwidth))
}

/// The longest round trip. Longer ones are shortened to this, as `Builder::round_trips` documents.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(3_600);
