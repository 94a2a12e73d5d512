//! Everything that a node reports about itself: its status, readiness and counters, and the
//! explanations that operators see.

#[cfg(feature = "sim")]
pub(super) mod basic_status;
pub(super) mod certificates;
#[cfg(feature = "metrics")]
pub(super) mod counts;
pub(crate) mod elections;
pub(crate) mod mistakes;
pub(crate) mod readiness;
pub(crate) mod status;
pub(crate) mod waiting;
