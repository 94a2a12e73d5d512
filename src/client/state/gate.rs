//! The rule that no write of a session's handle overtakes a refused one (docs/design/sessions.md,
//! "Sequence numbers").
//!
//! After a refusal, the application may already have made further writes, and applying those would
//! leave a gap that it does not know of. They are therefore *withheld*: they fail with
//! `Error::Withheld`. Refusals are numbered from 1.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

/// Withholds the writes that were made before the application had seen the latest refusal.
#[derive(Debug, Default)]
pub(crate) struct RefusalGate {
    /// The number of writes that have been refused.
    refused: AtomicU64,
    /// The number of the latest refusal that the application has read or dropped.
    seen: Arc<AtomicU64>,
}

/// The number of refusals that the application had seen when it made a write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seen(pub(crate) u64);

/// A refusal, stored beside the write's result. Dropping it, with the result or when that is read,
/// opens the gate for later writes.
#[derive(Debug)]
pub(crate) struct UnreadRefusal {
    seen: Arc<AtomicU64>,
    number: u64,
}

impl RefusalGate {
    /// Records a refusal. Later writes are withheld until the returned value is dropped.
    pub(crate) fn refuse(&self) -> UnreadRefusal {
        let number = self.refused.fetch_add(1, Ordering::AcqRel) + 1;
        UnreadRefusal { seen: Arc::clone(&self.seen), number }
    }

    /// Returns the number of refusals that the application has seen so far.
    pub(crate) fn seen(&self) -> Seen {
        Seen(self.seen.load(Ordering::Acquire))
    }

    /// Returns whether a write may proceed, which requires that its caller had seen every refusal.
    pub(crate) fn admits(&self, Seen(seen): Seen) -> bool {
        let refused = self.refused.load(Ordering::Acquire);
        debug_assert!(seen <= refused, "a handle has seen a refusal that did not happen");
        seen == refused
    }
}

impl Drop for UnreadRefusal {
    fn drop(&mut self) {
        self.seen.fetch_max(self.number, Ordering::AcqRel);
    }
}
