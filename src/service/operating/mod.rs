//! The znodes through which an operator sees and controls jobs (docs/design/operating.md).
//!
//! This is public only for the command line of the same release, and is not part of the API.

mod drain_scope;
mod evict;
mod last_failure;
mod layout;
mod runs;
mod session_report;

pub use drain_scope::{DrainScope, SCOPED_MARKER_PREFIX, acl_in_force};
pub use evict::{Eviction, evict, ttl_to_await};
pub use last_failure::{FailedJob, LastFailure};
pub(super) use layout::{BARRIER_MARKER, PARTITIONS_MARKER, SCHEDULE_MARKER, SEMAPHORE_MARKER};
pub use layout::{
    Contender, Part, QueueKind, Recipe, SchedulePaths, drain_marker, drain_markers, is_placeholder,
    is_reserved, session_records,
};
pub use runs::{Run, RunOutcome};
pub(super) use session_report::recipe_checksum;
pub use session_report::{RecentFailure, SessionRecord};

pub use super::recipes::{
    is_group_member, outcome_name, partition_count, schedule_entries, upcoming_times,
};

/// The data that an operator writes to a schedule's [`paused`](SchedulePaths::paused) znode to end
/// the pause. The due times within the pause are then skipped.
pub const RESUME: &[u8] = b"resume";
