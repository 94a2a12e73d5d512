//! The limits on the number and size of a member's pending requests (docs/design/flow-control.md,
//! "Flows").
//!
//! One flow can fill `pending_count_max` or `pending_bytes_max`. To keep it from locking out all
//! other clients, a *reserve* beyond each limit accepts the requests of flows that have few and
//! small pending requests.

use crate::{
    base::config::Limits,
    core::{node::requests::pending::refuse_if, request::SubmitError},
};

/// The number and size of the pending requests of one flow. When a new request is checked, `bytes`
/// includes that request and `count` does not.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct FlowUsage {
    pub(super) count: usize,
    pub(super) bytes: usize,
}

impl FlowUsage {
    /// Returns whether the flow holds so little that it may use the reserve.
    pub(super) fn may_use_reserve(self, limits: &Limits) -> bool {
        self.count < limits.pending_count_max / SMALL_FLOW_DIVISOR
            && self.bytes <= limits.pending_bytes_max / SMALL_FLOW_DIVISOR * SMALL_FLOW_BYTES_FACTOR
    }
}

/// Fails if another request does not fit beside `count` pending ones. `usage` returns the part of
/// the requesting flow. It can be costly, and is called only if the reserve is needed.
pub(super) fn check_count(
    count: usize,
    limits: &Limits,
    usage: impl FnOnce() -> FlowUsage,
) -> Result<(), SubmitError> {
    let max = limits.pending_count_max;
    refuse_if(!fits(count + 1, max, || usage().may_use_reserve(limits)), "pending_count_max", max)
}

/// Fails if requests with a total size of `bytes` do not fit. `usage` returns the part of the
/// requesting flow, and is called only if the reserve is needed.
pub(super) fn check_bytes(
    bytes: usize,
    limits: &Limits,
    usage: impl FnOnce() -> FlowUsage,
) -> Result<(), SubmitError> {
    let max = limits.pending_bytes_max;
    refuse_if(!fits(bytes, max, || usage().may_use_reserve(limits)), "pending_bytes_max", max)
}

/// Returns whether `total` is within `max`, or within the reserve of a flow that may use it.
fn fits(total: usize, max: usize, may_use_reserve: impl FnOnce() -> bool) -> bool {
    if total <= max {
        return true;
    }
    let fits_reserve = total - max <= max / RESERVE_DIVISOR;
    fits_reserve && may_use_reserve()
}

/// The ratio of each limit to the reserve beyond it.
const RESERVE_DIVISOR: usize = 8;
/// The ratio of `pending_count_max` to the number of requests below which a flow may use the
/// reserve. With the default limits, that is 16 requests.
const SMALL_FLOW_DIVISOR: usize = 4_096;
/// The factor by which such a flow's share of `pending_bytes_max` exceeds its share of the count.
/// With the default limits, the flow may have 64 KiB, or 4 KiB for each request.
const SMALL_FLOW_BYTES_FACTOR: usize = 4;
