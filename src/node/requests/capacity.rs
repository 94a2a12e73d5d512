//! The limits on the number and size of a member's pending requests (docs/design/flow-control.md,
//! "Flows").
//!
//! One flow can fill `pending_count_max` or `pending_bytes_max`. To keep it from locking out all
//! other clients, a reserve beyond each limit accepts the requests of flows that have few and small
//! pending requests.

use crate::{config::Limits, node::requests::pending::refuse_if, request::SubmitError};

/// The number and size of the pending requests of one flow. When a new request is checked, `bytes`
/// includes that request and `count` does not.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Held {
    pub(super) count: usize,
    pub(super) bytes: usize,
}

impl Held {
    /// Returns whether the flow holds so little that it may use the reserve.
    pub(super) fn may_use_reserve(self, limits: &Limits) -> bool {
        self.count < limits.pending_count_max / SMALL_FLOW_DIVISOR
            && self.bytes <= limits.pending_bytes_max / SMALL_FLOW_DIVISOR * 4
    }
}

/// Fails if another request does not fit beside `count` pending ones. `held` returns the part of
/// the requesting flow, and is called only if the reserve is needed.
pub(super) fn check_count(
    count: usize,
    limits: &Limits,
    held: impl FnOnce() -> Held,
) -> Result<(), SubmitError> {
    let max = limits.pending_count_max;
    refuse_if(!fits(count + 1, max, || held().may_use_reserve(limits)), "pending_count_max", max)
}

/// Fails if requests with a total size of `bytes` do not fit. `held` returns the part of the
/// requesting flow, and is called only if the reserve is needed.
pub(super) fn check_bytes(
    bytes: usize,
    limits: &Limits,
    held: impl FnOnce() -> Held,
) -> Result<(), SubmitError> {
    let max = limits.pending_bytes_max;
    refuse_if(!fits(bytes, max, || held().may_use_reserve(limits)), "pending_bytes_max", max)
}

fn fits(total: usize, max: usize, may_use_reserve: impl FnOnce() -> bool) -> bool {
    if total <= max {
        return true;
    }
    let fits_reserve = total - max <= max / RESERVE_DIVISOR;
    fits_reserve && may_use_reserve()
}

/// The ratio of each limit to the reserve beyond it.
const RESERVE_DIVISOR: usize = 8;
/// Scales the limits down to what a flow may hold and still use the reserve. With the default
/// limits, that is fewer than 16 requests and up to 64 KiB.
const SMALL_FLOW_DIVISOR: usize = 4_096;
