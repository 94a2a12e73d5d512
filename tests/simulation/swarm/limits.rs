//! The limits of the swarm's members.

use std::time::Duration;

use super::progress::Bounds;
use crate::{
    base::config::{ConfigBuilder, Limits, Retention},
    sim::world::World,
};

/// Sets limits so small that snapshots, segments and watch histories turn over within seconds.
///
/// The limits grow with the number of entries that are in flight under the latency and the load
/// (writes per second) of `world`. A healthy follower would otherwise need one snapshot after
/// another.
pub(super) fn small(config: ConfigBuilder, world: &World) -> ConfigBuilder {
    let lag = world.round_trip_max() + 2 * world.commit_latency;
    // One more multiple for each 150 ms of lag, times one more for each 50 writes per second.
    let scale = (1 + lag.as_millis() as usize / 150) * (1 + world.load as usize / 50);
    let limits = Limits {
        payload_bytes_max: PAYLOAD_BYTES_MAX,
        snapshot_log_bytes: scale * (24 << 10),
        log_tail_bytes_max: scale * (16 << 10),
        snapshot_chunk_bytes: 4 << 10,
        history_count_max: 200 * scale.div_ceil(2),
        // `false` selects the bounds for local clients. The grace period is the same for both
        // kinds.
        container_grace: container_grace(Bounds::new(world, false)),
        session_pending_bytes_max: SESSION_BYTES_MAX,
        ..Limits::default()
    };
    // `tail_bytes` is the size of the log in memory while no member lags. `snapshot_bytes` is the
    // growth of the log on disk that triggers a snapshot, and `snapshot_gap` the least time between
    // two such snapshots.
    let retention = Retention {
        tail_bytes: limits.log_tail_bytes_max / 8,
        snapshot_bytes: 2 * limits.snapshot_log_bytes,
        snapshot_gap: Duration::from_secs(2),
        // The paths of the recipes then often go early, between any two steps of a caller.
        unused_containers: 2,
    };
    config.limits(limits).retention(retention)
}

/// Returns the lifetime of an empty container. It must be long enough for a recipe to create a
/// container, and then a child in it, before the cluster deletes the container.
pub(super) fn container_grace(bounds: Bounds) -> Duration {
    // 700 ms, eight round trips and eight syncs.
    bounds.sum(700, 8, 8)
}

/// The limit on a session's pending bytes. It is low enough for a workload to exceed it on purpose,
/// but is rarely reached by accident.
pub(super) const SESSION_BYTES_MAX: usize = 3 << 10;
/// The limit on a value. The workloads send a larger value to see it refused. At the default limit,
/// such a value would keep a slow link busy for seconds.
pub(super) const PAYLOAD_BYTES_MAX: usize = 8 << 10;
