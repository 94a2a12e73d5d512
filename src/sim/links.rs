//! The steady properties of the links between machines: their round trips and their bandwidth.

use std::{collections::BTreeMap, fmt, num::NonZeroU64, time::Duration};

use crate::id::NodeId;

/// The latency and the bandwidth of all links, apart from faults.
pub(super) struct Links {
    /// Returns the round trip between two machines, given their positions with the lower first.
    pub(super) round_trip: Box<dyn Fn(usize, usize) -> Duration>,
    /// The bits per second of each link and direction. `None` is unlimited.
    pub(super) bandwidth: Option<NonZeroU64>,
    /// The machines, in the order of their creation.
    machines: Vec<NodeId>,
    /// The one-way time of each link (from, to).
    latencies: BTreeMap<(NodeId, NodeId), Duration>,
    /// The time at which each link has transmitted the frames that were sent so far.
    idle_at: BTreeMap<(NodeId, NodeId), Duration>,
}

impl Links {
    /// Creates links without latency or a limit on their bandwidth.
    pub(super) fn new() -> Self {
        Self {
            round_trip: Box::new(|_, _| Duration::ZERO),
            bandwidth: None,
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

    /// Queues a frame of `bytes` at `now`, and returns the time until its last bit is transmitted.
    pub(super) fn transmit(
        &mut self,
        now: Duration,
        link: (NodeId, NodeId),
        bytes: usize,
    ) -> Duration {
        let Some(bandwidth) = self.bandwidth else {
            return Duration::ZERO;
        };
        let idle_at = self.idle_at.entry(link).or_default();
        let nanos = (bytes as u64).saturating_mul(8 * 1_000_000_000) / bandwidth;
        *idle_at = now.max(*idle_at) + Duration::from_nanos(nanos);
        *idle_at - now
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

const ROUND_TRIP_MAX: Duration = Duration::from_secs(3_600);
