//! The amounts of log and of unused znodes that a member keeps while it is far from its limits
//! (docs/design/snapshots.md, "Schedule" and "The log in memory").

use std::time::Duration;

use super::Limits;

/// The amounts that a member normally keeps in memory, and writes between two snapshots. `Limits`
/// has the maximums for the log, `log_tail_bytes_max` and `snapshot_log_bytes`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Retention {
    /// The size of the in-memory log while no member lags.
    pub(crate) tail_bytes: usize,
    /// The least growth of the log on disk that triggers a snapshot.
    pub(crate) snapshot_bytes: usize,
    /// The least time between snapshots, unless the log reaches `Limits::snapshot_log_bytes`.
    pub(crate) snapshot_gap: Duration,
    /// The number of empty transient containers that keep their whole grace period.
    pub(crate) unused_containers: usize,
}

impl Retention {
    pub(super) fn new(limits: &Limits) -> Self {
        let tail_bytes = TAIL_BYTES.min(limits.log_tail_bytes_max);
        let usual = Self {
            tail_bytes,
            snapshot_bytes: SNAPSHOT_BYTES,
            snapshot_gap: SNAPSHOT_GAP,
            unused_containers: UNUSED_CONTAINERS,
        };
        // With the default `snapshot_log_bytes`, snapshots are taken long before the log reaches
        // that size. An application that sets another size expects that size to apply.
        if limits.snapshot_log_bytes == Limits::default().snapshot_log_bytes {
            return usual;
        }
        // `snapshot_log_bytes` counts only the data of entries. A log of many small entries grows
        // much faster on disk, so its growth there triggers a snapshot too, but only after a long
        // gap.
        let snapshot_bytes = SNAPSHOT_BYTES.max(limits.snapshot_log_bytes);
        Self { snapshot_bytes, snapshot_gap: CONFIGURED_SNAPSHOT_GAP, ..usual }
    }
}

/// The in-memory log that is kept while no member lags, unless the limit is lower.
const TAIL_BYTES: usize = 2 << 20;
/// The least growth of the log on disk that is worth a snapshot.
const SNAPSHOT_BYTES: usize = 8 << 20;
/// The least time between snapshots under the default limits. Without such a gap, snapshots would
/// take a fifth of a saturated member's time.
const SNAPSHOT_GAP: Duration = Duration::from_secs(10);
/// The least time between snapshots if the application has chosen `snapshot_log_bytes`. It is long,
/// so that the configured size usually decides.
const CONFIGURED_SNAPSHOT_GAP: Duration = Duration::from_secs(600);
/// The value to which the first leader of a new cluster lowers `history_bytes_max`, to save memory,
/// unless the limits are configured. The default itself stays higher, because founders of all
/// releases must produce the same bootstrap snapshot (docs/design/releases.md, "Limits").
pub(crate) const NEW_HISTORY_BYTES: u64 = 4 << 20;
/// The unused paths of locks that are kept. With more, a flood of new names no longer fits into the
/// CPU's cache, and each lock gets slower (`cargo bench --bench locks`).
const UNUSED_CONTAINERS: usize = 1_000;
