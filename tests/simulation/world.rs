//! The world of a simulated run: its conditions that are not faults. The project's own simulations
//! draw them from a seed (docs/design/testing.md, "The world").
//!
//! Each condition applies to a share of the seeds. `swarm/mod.rs` adds what `World` does not have:
//! the disk thread, the number of founders, and the adjustments to the load and the learners.
//!
//! - Round trips of up to 300 ms: 30% none, 30% equal on all links, 30% three unequal regions, 10%
//!   different on each link.
//! - Commit latency: 50% none, 25% up to 20 ms, 25% up to 300 ms. Above 20 ms, hosts have a disk
//!   thread.
//! - Bandwidth of 10 to 1,280 Mbit/s: 50%.
//! - Hashed ids, on plain hosts: 75%.
//! - An even number of founders: 25%.
//! - A load of 25 to 200 writes per second, less on more than three founders: 20%.
//! - A temporary learner every 3 to 12 s: 25%. If three voters serve remote clients, four learners
//!   arrive at once, as in a rollout.
//!
//! `--ideal 1` uses the defaults of `sim::Builder` instead, which have no added latency and no
//! load, and under which work takes no time.
//!
//! The members have small limits on their logs, so that snapshots and compactions occur within
//! seconds. These limits, the TTLs of the workloads and the pauses between their calls all grow
//! with the latency of the world.

use std::{fmt, time::Duration};

use crate::sim::{Builder, Rng, rng::mix};

/// The network, the disks, the ids and the background activity of one run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct World {
    topology: Topology,
    /// The bits per second of each link and direction. `None` is unlimited.
    pub(super) bandwidth: Option<u64>,
    /// The duration of a sync.
    pub(super) commit_latency: Duration,
    /// Whether the ids of members are 62-bit hashes, as those of a `Member` are, instead of 1,
    /// 2, 3.
    pub(super) has_hashed_ids: bool,
    /// The writes per second of the sustained load.
    pub(super) load: u32,
    /// The mean time between the arrivals of temporary learners, if there are any.
    pub(super) learner_interval: Option<Duration>,
}

/// The round trips between machines.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Topology {
    /// All links have this round trip.
    Uniform(Duration),
    /// The machines are assigned to three regions in turn. Each element is the round trip between
    /// the two other regions.
    Regions([Duration; 3]),
    /// Each link has its own round trip of up to `most`, which is derived from `seed`.
    Scattered { seed: u64, most: Duration },
}

impl World {
    /// The defaults of [`Builder`]: links and disks without added latency, the ids 1, 2, 3, no load
    /// and no temporary learners.
    pub(super) const IDEAL: Self = Self {
        topology: Topology::Uniform(Duration::ZERO),
        bandwidth: None,
        commit_latency: Duration::ZERO,
        has_hashed_ids: false,
        load: 0,
        learner_interval: None,
    };

    /// The longest supported round trip and commit latency, on all links and disks, with the lowest
    /// load.
    pub(super) const FARTHEST: Self = Self {
        topology: Topology::Uniform(LATENCY_MAX),
        commit_latency: LATENCY_MAX,
        load: LOAD_MIN,
        ..Self::IDEAL
    };

    /// Returns the ideal world, with this round trip on all links.
    pub(super) fn apart(round_trip: Duration) -> Self {
        Self { topology: Topology::Uniform(round_trip), ..Self::IDEAL }
    }

    /// Returns the world of a seed.
    pub(super) fn draw(seed: u64) -> Self {
        let mut rng = Rng::stream(seed, STREAM);
        // Short links and fast disks stay common, because they give the most interleavings.
        let topology = match rng.below(10) {
            0..3 => Topology::Uniform(Duration::ZERO),
            3..6 => Topology::Uniform(latency(&mut rng)),
            6..9 => Topology::Regions([(); 3].map(|()| latency(&mut rng))),
            _ => Topology::Scattered { seed: rng.next(), most: latency(&mut rng) },
        };
        let commit_latency = match rng.below(4) {
            0 | 1 => Duration::ZERO,
            // Up to 20 ms.
            2 => rng.between(Duration::ZERO, LATENCY_MAX / 15),
            _ => latency(&mut rng),
        };
        let learner_interval = rng.between(Duration::from_secs(3), Duration::from_secs(12));
        Self {
            topology,
            // `chance` takes parts per million.
            bandwidth: rng.chance(500_000).then(|| BANDWIDTH_MIN << rng.below(8)),
            commit_latency,
            has_hashed_ids: rng.chance(750_000),
            load: if rng.chance(200_000) { LOAD_MIN << rng.below(4) } else { 0 },
            learner_interval: rng.chance(250_000).then_some(learner_interval),
        }
    }

    /// Configures a cluster for this world. The load must be started on the built cluster.
    pub(super) fn configure(self, builder: Builder) -> Builder {
        let builder = builder
            .break_connections()
            .round_trips(move |one, other| self.round_trip(one, other))
            // For the builder, 0 is unlimited.
            .bandwidth(self.bandwidth.unwrap_or(0))
            .commit_latency(self.commit_latency)
            .hashed_ids(self.has_hashed_ids);
        self.learner_interval.into_iter().fold(builder, Builder::learners)
    }

    /// Returns the round trip between two machines, in either order. They are given by their
    /// indexes in `Cluster::nodes`.
    pub(super) fn round_trip(&self, one: usize, other: usize) -> Duration {
        match self.topology {
            _ if one == other => Duration::ZERO,
            Topology::Uniform(round_trip) => round_trip,
            Topology::Regions(_) if one % 3 == other % 3 => Duration::ZERO,
            // The regions are 0, 1 and 2, so this is the one that neither machine is in.
            Topology::Regions(round_trips) => round_trips[3 - one % 3 - other % 3],
            Topology::Scattered { seed, most } => {
                // `mix` is a hash. XOR is commutative, so both directions get the same random
                // stream.
                let link = mix(one as u64) ^ mix(other as u64);
                Rng::stream(seed, link).between(Duration::ZERO, most)
            }
        }
    }

    /// Returns an upper bound of all round trips.
    pub(super) fn round_trip_max(&self) -> Duration {
        match self.topology {
            Topology::Uniform(most) | Topology::Scattered { most, .. } => most,
            Topology::Regions([first, second, third]) => first.max(second).max(third),
        }
    }
}

impl fmt::Display for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.topology {
            Topology::Uniform(round_trip) => write!(f, "round trips of {round_trip:.0?}")?,
            Topology::Regions(round_trips) => write!(f, "regions {round_trips:.0?} apart")?,
            Topology::Scattered { most, .. } => write!(f, "round trips of up to {most:.0?}")?,
        }
        write!(f, ", commits of {:.0?}", self.commit_latency)?;
        if let Some(bandwidth) = self.bandwidth {
            write!(f, ", {} Mbit/s", bandwidth / 1_000_000)?;
        }
        if self.has_hashed_ids {
            f.write_str(", hashed ids")?;
        }
        if self.load > 0 {
            write!(f, ", {} writes/s", self.load)?;
        }
        if let Some(interval) = self.learner_interval {
            write!(f, ", a learner every {interval:.0?}")?;
        }
        Ok(())
    }
}

/// Draws a round trip or a commit latency. The range reaches a fifth beyond the supported maximum
/// and is then capped, so that one draw in six is exactly that maximum.
fn latency(rng: &mut Rng) -> Duration {
    rng.between(Duration::ZERO, LATENCY_MAX * 6 / 5).min(LATENCY_MAX)
}

/// The longest round trip and the longest commit that the default configuration supports.
const LATENCY_MAX: Duration = Duration::from_millis(300);
/// The lowest bandwidth, in bits per second. A seed doubles it up to seven times.
const BANDWIDTH_MIN: u64 = 10_000_000;
/// The lowest load, in writes per second. A seed doubles it up to three times.
const LOAD_MIN: u32 = 25;
/// An arbitrary number that separates the world's random stream from the other streams of the same
/// seed. Changing it changes the world of every seed.
const STREAM: u64 = 0x53 << 32;
