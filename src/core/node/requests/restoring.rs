//! The watches "from now on" of a member that has yet to regain its state (docs/design/watches.md,
//! "After a restart").
//!
//! The wait ends when the member has applied its whole stored log, or meets an entry of a later
//! term, which has replaced the rest. The watch starts at exactly that point, so it does not miss a
//! write that the application has submitted after it. The wait also ends when the member has run
//! for the time that bounds readiness, because the application may need the watch to reach a
//! quorum. The watch is then *provisional*: if one of the remaining old entries has an event for
//! it, it ends with `Compacted` instead. Views and local reads never wait for a leader, for the
//! same reason.

#[cfg(feature = "driver")]
use crate::core::{
    namespace::View,
    request::{SubmitError, Watch, WatchId},
};
use crate::core::{node::Node, wire::LogEntry};

/// The end of the log entries that this member may have applied before it was opened.
#[derive(Clone, Copy, Debug)]
pub(in crate::core::node) struct Restoring {
    last_index: u64,
    last_term: u64,
}

impl Node {
    /// Notes the entries that the opened node must apply before a watch starts from its state.
    pub(in crate::core::node) fn begin_restoring(&mut self) {
        // Any snapshot takes a member that joins beyond the first entry.
        let last_index = self.consensus.last_index().max(u64::from(self.config.founders.is_none()));
        if self.log.applied < last_index {
            self.restoring = Some(Restoring { last_index, last_term: self.consensus.last_term() });
        }
    }

    /// Starts the deferred watches if the state is restored. `next` is the entry that is about to
    /// be applied, if any.
    pub(in crate::core::node) fn check_restored(&mut self, next: Option<&LogEntry>) {
        let Some(Restoring { last_index, last_term }) = self.restoring else { return };
        // A later leader has replaced the rest of the stored entries, so those were never
        // committed. Its entries may have writes that were submitted after the watch.
        let is_replaced = next.is_some_and(|entry| entry.term > last_term);
        if self.log.applied >= last_index || is_replaced {
            self.restoring = None;
            self.watches.confirm_provisional();
            self.watches.start_deferred(&self.namespace, false);
        }
    }

    /// Starts the deferred watches provisionally once they have waited for long enough.
    pub(in crate::core::node) fn tick_restoring(&mut self) {
        if self.restoring.is_some() && !self.defers_watches() {
            self.watches.start_deferred(&self.namespace, true);
        }
    }

    /// Returns whether a new watch from now on must wait for the state.
    ///
    /// The wait is bounded, because an application may need the watch in order to reach a quorum,
    /// as for the addresses of the other servers. A member that has not caught up in that time is
    /// not ready either.
    fn defers_watches(&self) -> bool {
        let waited = self
            .config
            .tick_interval
            .saturating_mul(u32::try_from(self.clock.tick).unwrap_or(u32::MAX));
        let is_within_timeout = self.clock.tick < u64::from(self.config.limits.request_ticks_max);
        self.restoring.is_some() && waited < self.freshness.limit() && is_within_timeout
    }

    /// Returns whether entries that the store has as committed are still to be applied.
    #[cfg(feature = "driver")]
    pub(crate) fn has_unapplied_store(&self) -> bool {
        self.log.applied < self.unapplied.restored_through
    }
}

#[cfg(feature = "driver")]
impl Node {
    /// Accepts a watch from now on while the state is being restored. The host learns of its start
    /// from [`take_started_watches`](Self::take_started_watches).
    pub(super) fn defer_watch(&mut self, watch: Watch) -> Result<WatchId, SubmitError> {
        let (id, identities, _) = self.admit_watch(&watch)?;
        let flow = self.flow_of(&watch.caller);
        self.watches.defer(id, watch, identities, flow);
        // The wait may be over already.
        self.tick_restoring();
        Ok(id)
    }

    /// Takes the deferred watches that have started, each with the tree from which it did.
    pub(crate) fn take_started_watches(&mut self) -> Vec<(WatchId, View)> {
        self.watches.take_started()
    }
}
