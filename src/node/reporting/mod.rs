//! Everything that a node reports about itself: its status, readiness and counters, and the
//! explanations that operators see.

#[cfg(feature = "sim")]
pub(super) mod basic_status;
pub(super) mod certificates;
#[cfg(feature = "metrics")]
pub(super) mod counts;
pub(super) mod elections;
pub(super) mod mistakes;
pub(super) mod readiness;
pub(super) mod status;
pub(super) mod waiting;
