//! The room for pending requests (docs/design/flow-control.md, "Flows").
//!
//! One flow can fill the limits. A reserve beyond them takes only the requests of flows that hold
//! little, so those still find room.

use crate::{config::Limits, node::requests::pending::refuse_if, request::SubmitError};

/// The pending requests of one flow. The bytes include those of the request that asks for room.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Held {
    pub(super) count: usize,
    pub(super) bytes: usize,
}

impl Held {
    /// Returns whether the flow may use the reserve.
    pub(super) fn is_little(self, limits: &Limits) -> bool {
        self.count < limits.pending_count_max / SHARES
            && self.bytes <= limits.pending_bytes_max / SHARES * 4
    }
}

/// Fails if another request does not fit beside `count` pending ones.
pub(super) fn check_count(
    count: usize,
    limits: &Limits,
    held: impl FnOnce() -> Held,
) -> Result<(), SubmitError> {
    let max = limits.pending_count_max;
    refuse_if(!fits(count + 1, max, || held().is_little(limits)), "pending_count_max", max)
}

/// Fails if requests with `bytes` in all do not fit.
pub(super) fn check_bytes(
    bytes: usize,
    limits: &Limits,
    held: impl FnOnce() -> Held,
) -> Result<(), SubmitError> {
    let max = limits.pending_bytes_max;
    refuse_if(!fits(bytes, max, || held().is_little(limits)), "pending_bytes_max", max)
}

fn fits(total: usize, max: usize, has_little: impl FnOnce() -> bool) -> bool {
    total <= max || total - max <= max / RESERVE_DIVISOR && has_little()
}

const RESERVE_DIVISOR: usize = 8;
/// With the default limits, a flow holds little with fewer than 16 requests and up to 64 KiB.
const SHARES: usize = 4_096;
