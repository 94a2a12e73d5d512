//! Paces a leader's removal of empty containers and expired TTL znodes (docs/design/sessions.md,
//! "Reaping").
//!
//! Pacing is local to the leader. The log only gets `ReapNode` commands, which every release can
//! apply.
//!
//! A *container* is a znode that is removed some time after its last child. A znode is *due* once
//! its deadline on the replicated clock has passed. A *renewal* is the periodic entry by which the
//! leader advances that clock.

use bytes::Bytes;

use crate::{
    command::Command,
    config::Limits,
    namespace::{Change, Namespace},
};

/// Decides when a leader proposes a batch of removals, and how large that batch is.
#[derive(Debug, Default)]
pub(in crate::node) struct Reaper {
    /// Whether to search for due znodes. It is set at each renewal, and cleared when a search finds
    /// none.
    is_active: bool,
    /// Whether a tick has passed since the last batch. One batch per tick leaves room for the
    /// writes of clients.
    has_ticked: bool,
    /// Removals that were proposed but not yet applied. Their znodes still appear to be due.
    in_flight: usize,
    /// Containers and TTL znodes created since the last batch.
    created: usize,
}

impl Reaper {
    pub(in crate::node) fn tick(&mut self) {
        self.has_ticked = true;
    }

    /// Records the changes of an applied command.
    pub(in crate::node) fn record_changes(&mut self, changes: &[Change]) {
        let created = changes.iter().filter(|change| change.creates_reapable()).count();
        self.created = self.created.saturating_add(created);
    }

    /// Records that a `ReapNode` command was applied, whether or not it removed its znode.
    pub(in crate::node) fn record_reap(&mut self) {
        // The command may be from an earlier leader, and then was never counted.
        self.in_flight = self.in_flight.saturating_sub(1);
    }

    /// Starts to search for due znodes on every tick, until there are none.
    pub(in crate::node) fn activate(&mut self) {
        self.is_active = true;
    }

    /// Returns the next batch of encoded commands for the znodes that are due at `clock_us`, or an
    /// empty batch if it is too early for another one.
    pub(in crate::node) fn next_batch(
        &mut self,
        namespace: &Namespace,
        clock_us: u64,
        limits: &Limits,
    ) -> Vec<Bytes> {
        if !namespace.has_deadlines() {
            // Without deadlines there are no renewals and no batches, so nothing else would reset
            // the count.
            self.created = 0;
        }
        // Until the previous batch is applied, a search would find its znodes again.
        if !self.is_active || !self.has_ticked || self.in_flight > 0 {
            return Vec::new();
        }

        // A fixed batch size would fall behind clients that pipeline more creates than that.
        let count_max = limits.reaps_max.saturating_add(std::mem::take(&mut self.created));
        let mut batch = Vec::new();
        let mut bytes = 0;
        for (path, czxid) in namespace.due_nodes(clock_us, count_max) {
            // The zxid of the creation keeps the command from removing a later znode at this path.
            let command = Command::ReapNode { path, czxid }.encode();
            bytes += command.len();
            batch.push(command);
            // Paths can be long. Leave room in the uncommitted log for client writes.
            if bytes >= limits.uncommitted_bytes_max / 2 {
                break;
            }
        }

        self.is_active = !batch.is_empty();
        self.has_ticked = false;
        self.in_flight = batch.len();
        batch
    }

    /// Returns whether the next tick may start a batch.
    #[cfg(feature = "driver")]
    pub(in crate::node) fn is_active(&self) -> bool {
        self.is_active
    }
}
