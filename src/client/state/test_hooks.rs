//! The means by which a simulation lets a fault strike at a chosen request.

use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::node::DiskUse;

#[derive(Debug, Default)]
pub(crate) struct TestHooks {
    /// The requests that the host had submitted by the end of its last turn.
    pub(crate) submitted: Mutex<RequestCounts>,
    /// Makes a member treat its disk as full from its next turn on. It notices a simulated disk
    /// that is full only when its log needs another segment.
    pub(crate) is_disk_full: AtomicBool,
}

/// The numbers of requests that have a response, which leaves out keep-alives and watches.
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
