//! State that exists only in tests, and lets a simulation inject a fault at a chosen request.
//!
//! A test reads the count of submitted requests after each turn, and injects its fault when that
//! count has reached the request that it aims at.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::core::node::DiskUse;

/// The values that a test shares with one host.
#[derive(Debug, Default)]
pub(crate) struct TestHooks {
    /// The requests that the host had submitted by the end of its last turn.
    pub(crate) submitted: Mutex<RequestCounts>,
    /// Makes a member treat its disk as full from its next turn on. Filling the simulated disk is
    /// too imprecise, because the member notices that only when its log needs another segment.
    pub(crate) is_disk_full: AtomicBool,
}

/// The numbers of submitted requests that expect a response, whether or not it has arrived.
/// Keep-alives and watches are not counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct RequestCounts {
    pub(crate) all: u64,
    /// The writes, and the openings of sessions.
    pub(crate) writes: u64,
}

impl TestHooks {
    /// Returns the state of the disk that the member acts on.
    pub(crate) fn disk_use(&self, actual: DiskUse) -> DiskUse {
        DiskUse { is_full: actual.is_full || self.is_disk_full.load(Ordering::Relaxed), ..actual }
    }
}
