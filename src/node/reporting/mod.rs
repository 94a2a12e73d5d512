//! The status and the counters of a node.

#[cfg(feature = "sim")]
pub(super) mod basic_status;
#[cfg(feature = "metrics")]
pub(super) mod counts;
pub(super) mod mistakes;
pub(super) mod readiness;
pub(super) mod status;
pub(super) mod waiting;
