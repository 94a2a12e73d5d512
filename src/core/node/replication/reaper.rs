//! Paces a leader's removal of empty containers and expired TTL znodes (docs/design/sessions.md,
//! "Reaping").
//!
//! The pace and the choice of znodes are local to the leader. Applying a removal checks it again.
//!
//! The leader searches for due znodes once per renewal interval. If it finds any, it searches again
//! on every tick until none is left. A batch waits for a tick and until the previous batch is
//! applied, so that it adds no further load to a slow disk or network.
//!
//! A container's grace period starts when its last child is removed, so nested containers take one
//! grace period per level.

use bytes::Bytes;

use super::surplus::surplus;
use crate::{
    base::{config::Config, path::Path},
    core::{
        command::{Command, UNUSED_PATHS_MAX},
        namespace::{Change, Namespace},
    },
};

/// Decides when a leader proposes a batch of removals, and how large that batch is.
#[derive(Debug, Default)]
pub(in crate::core::node) struct Reaper {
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
    pub(in crate::core::node) fn tick(&mut self) {
        self.has_ticked = true;
    }

    /// Records the changes of an applied command.
    pub(in crate::core::node) fn record_changes(&mut self, changes: &[Change]) {
        let created = changes.iter().filter(|change| change.creates_reapable()).count();
        self.created = self.created.saturating_add(created);
    }

    /// Records that a command of a batch was applied, whether or not it removed anything.
    pub(in crate::core::node) fn record_reap(&mut self) {
        // The command may be from an earlier leader, and then was never counted.
        self.in_flight = self.in_flight.saturating_sub(1);
    }

    /// Starts to search for due znodes on every tick, until there are none.
    pub(in crate::core::node) fn activate(&mut self) {
        self.is_active = true;
    }

    /// Returns the next batch of encoded commands, or an empty batch if it is too early for another
    /// one. It removes a surplus of unused containers, or else the znodes that are due at
    /// `clock_us`.
    pub(in crate::core::node) fn next_batch(
        &mut self,
        namespace: &Namespace,
        clock_us: u64,
        config: &Config,
    ) -> Vec<Bytes> {
        if !namespace.has_deadlines() {
            // Without deadlines there are no renewals and no batches, so nothing else would reset
            // the count.
            self.created = 0;
        }
        // Until the previous batch is applied, a search would find its znodes again.
        if self.in_flight > 0 {
            return Vec::new();
        }

        // Due znodes come first. They take one batch per tick, whereas a flood of new names could
        // take every batch, and keep TTL znodes from expiring.
        let mut batch = Vec::new();
        if self.is_active && self.has_ticked {
            batch = self.reap_due(namespace, clock_us, config);
            self.is_active = !batch.is_empty();
            self.has_ticked = false;
        }
        if batch.is_empty() {
            batch = reap_surplus(namespace, config);
        }
        self.in_flight = batch.len();
        batch
    }

    fn reap_due(&mut self, namespace: &Namespace, clock_us: u64, config: &Config) -> Vec<Bytes> {
        // A fixed batch size would fall behind clients that pipeline more creates than that.
        let count_max = config.limits.reaps_max.saturating_add(std::mem::take(&mut self.created));
        let due = namespace.due_nodes(clock_us, count_max).into_iter();
        // The zxid of the creation keeps the command from removing a later znode at this path.
        encode_batch(&mut due.map(|(path, czxid)| Command::ReapNode { path, czxid }), config)
    }

    /// Returns whether the next tick may start a batch.
    #[cfg(feature = "driver")]
    pub(in crate::core::node) fn is_active(&self) -> bool {
        self.is_active
    }
}

/// Returns the commands that bring the number of unused containers down to its bound.
fn reap_surplus(namespace: &Namespace, config: &Config) -> Vec<Bytes> {
    let kept = config.retention.unused_containers;
    // The choice examines every container. Waiting for a quarter more spreads that cost, so that
    // at most five are examined for each removal.
    if namespace.unused_container_count() <= kept + kept / 4 {
        return Vec::new();
    }
    let mut chosen = surplus(namespace.unused_containers(), kept).into_iter();
    let mut commands = std::iter::from_fn(|| {
        let mut paths: Vec<Path> = Vec::new();
        let mut bytes = 0;
        for path in chosen.by_ref().take(UNUSED_PATHS_MAX) {
            bytes += path.as_str().len();
            paths.push(path);
            if bytes >= COMMAND_BYTES {
                break;
            }
        }
        (!paths.is_empty()).then(|| Command::ReapUnused { paths, since: namespace.zxid() })
    });
    encode_batch(&mut commands, config)
}

fn encode_batch(commands: &mut dyn Iterator<Item = Command>, config: &Config) -> Vec<Bytes> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    for command in commands {
        let command = command.encode();
        bytes += command.len();
        batch.push(command);
        // Paths can be long. Leave room in the uncommitted log for client writes.
        if bytes >= config.limits.uncommitted_bytes_max / 2 {
            break;
        }
    }
    batch
}

/// The total length of paths at which a `ReapUnused` ends. It is half of the lowest limit on
/// uncommitted entries, so that the command fits wherever the removal of a single znode does.
const COMMAND_BYTES: usize = 512;
