//! The rule for starting a local snapshot (docs/design/snapshots.md, "Schedule").
//!
//! A *round* has one time slot for each voter.
//!
//! The growth on disk includes headers and padding, so many small entries lead to a snapshot even
//! if they have little data. That bounds the number of records if the log is in the application's
//! key-value `Store`. It also compacts the log of an idle cluster, whose entries have no commands
//! and only advance the replicated clock.
//!
//! A member does not wait for its slot if the log reaches its limit, if a snapshot is already due
//! when the member starts, or if a snapshot would free space on a nearly full disk.

use crate::{
    base::{config::Config, time::as_micros},
    core::wire::LogEntry,
};

/// The growth of the log since a snapshot.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::core::node) struct Growth {
    /// The size of the entries' data.
    pub(in crate::core::node) data_bytes: usize,
    /// An upper bound for the space that the entries take on disk.
    stored_bytes: usize,
}

impl Growth {
    pub(in crate::core::node) fn add<'a>(
        &mut self,
        entries: impl IntoIterator<Item = &'a LogEntry>,
    ) {
        for entry in entries {
            // The log writes each batch of entries in whole sectors, and an entry often has a batch
            // to itself. If a key-value `Store` holds the log instead, this minimum size also
            // bounds the number of its rows.
            let stored = (entry.data.len() + BATCH_OVERHEAD_BYTES).next_multiple_of(SECTOR_BYTES);
            self.data_bytes = self.data_bytes.saturating_add(entry.data.len());
            self.stored_bytes = self.stored_bytes.saturating_add(stored);
        }
    }
}

/// The facts that determine when the next snapshot starts.
#[derive(Debug, Default)]
pub(in crate::core::node) struct SnapshotSchedule {
    pub(in crate::core::node) growth: Growth,
    /// The size of the last snapshot.
    pub(in crate::core::node) snapshot_bytes: usize,
    /// Whether the next snapshot is urgent, whatever the growth.
    is_demanded: bool,
    /// The tick at which the last snapshot was started or received.
    started_tick: u64,
    /// The ticks for which a due snapshot has waited for this member's slot.
    waited_ticks: u64,
}

/// A voter's position among the voters, in the order of their ids.
#[derive(Clone, Copy, Debug)]
pub(super) struct VoterRank {
    pub(super) position: u64,
    pub(super) voters: u64,
}

impl SnapshotSchedule {
    /// Starts from a snapshot of `snapshot_bytes` that was loaded or received at `tick`.
    pub(in crate::core::node) fn new(snapshot_bytes: usize, tick: u64) -> Self {
        Self { snapshot_bytes, started_tick: tick, ..Self::default() }
    }

    /// Makes a snapshot start at once if the recovered log is long enough for one. A member that
    /// restarts often might never run long enough for the minimum gap to pass and its slot to come.
    pub(in crate::core::node) fn recovered(&mut self, config: &Config) {
        self.is_demanded |= self.has_outgrown_state(config);
    }

    /// Makes the next snapshot urgent, so that it waits for neither the minimum gap nor a slot.
    pub(in crate::core::node) fn demand(&mut self) {
        self.is_demanded = true;
    }

    /// Records that a snapshot has started, from which the growth of the log is counted anew.
    pub(super) fn started(&mut self, tick: u64) {
        *self = Self::new(self.snapshot_bytes, tick);
    }

    /// Returns whether a snapshot must start now, without waiting for this member's slot. `rank` is
    /// `None` on a learner.
    pub(super) fn is_urgent(
        &self,
        config: &Config,
        rank: Option<VoterRank>,
        is_disk_full: bool,
    ) -> bool {
        // On a full disk, a snapshot frees space as soon as it is smaller than the log it replaces.
        let frees_space = self.growth.stored_bytes >= FULL_DISK_BYTES.max(self.snapshot_bytes);

        // All members have the same log, so they would reach an equal limit at the same moment.
        // Each voter therefore lowers its limit by a different amount.
        let limit = self.limit_bytes(config) as u64;
        let reduction = match rank {
            Some(rank) => limit / LIMIT_SPREAD * rank.position / rank.voters,
            None => 0,
        };
        self.is_demanded
            || (is_disk_full && frees_space)
            || self.growth.data_bytes as u64 >= limit - reduction
    }

    /// Returns whether a snapshot is due, and it is this member's slot. Call this once per tick.
    pub(super) fn poll_slot(
        &mut self,
        config: &Config,
        rank: Option<VoterRank>,
        tick: u64,
        wall_ms: u64,
    ) -> bool {
        let tick_us = as_micros(config.tick_interval);
        let gap_ticks = as_micros(config.retention.snapshot_gap) / tick_us;
        // The minimum gap keeps a busy member from spending much of its time on snapshots.
        if tick - self.started_tick < gap_ticks || !self.has_outgrown_state(config) {
            return false;
        }
        // A learner delays no commit, and a single voter has no other voter to alternate with.
        let Some(VoterRank { position, voters }) = rank.filter(|rank| rank.voters > 1) else {
            return true;
        };

        let slot_ticks = self.slot_ticks(config);
        let round_ticks = slot_ticks * voters;
        let tick_in_round = wall_ms.saturating_mul(1_000) / tick_us % round_ticks;
        // A snapshot that starts in the first quarter of a slot ends within that slot.
        let start = position * slot_ticks;
        let is_own_slot = (start..start + slot_ticks / 4).contains(&tick_in_round);

        // The wall clock may stand still or jump, so the wait is limited to one round.
        self.waited_ticks += 1;
        is_own_slot || self.waited_ticks > round_ticks
    }

    /// Returns the length of one voter's slot, which is enough to write a snapshot.
    fn slot_ticks(&self, config: &Config) -> u64 {
        let bytes_per_tick = CHUNKS_PER_TICK * config.limits.snapshot_chunk_bytes;
        let write_ticks = (self.snapshot_bytes / bytes_per_tick) as u64;
        // A snapshot may start a quarter into its slot, so the slot is a third longer than the
        // write. It is rounded, so that members whose last snapshots differ somewhat agree on the
        // slots.
        (write_ticks + write_ticks / 3).next_power_of_two().max(SLOT_TICKS_MIN)
    }

    /// Returns whether the log on disk has grown enough to be worth replacing with a snapshot.
    fn has_outgrown_state(&self, config: &Config) -> bool {
        // Waiting for twice the size of the state limits the share of snapshots in the disk's
        // writes. The threshold stays below the limit, so that there is time to wait for a slot.
        let by_state = self.snapshot_bytes.saturating_mul(2).min(self.limit_bytes(config) / 4 * 3);
        // `retention.snapshot_bytes` is the least growth, without which a small state would be
        // rewritten all the time.
        self.growth.stored_bytes >= by_state.max(config.retention.snapshot_bytes)
    }

    /// Returns the most data that the log may gain. It is at least the size of the last snapshot,
    /// or a large state would be rewritten after only a few changes.
    fn limit_bytes(&self, config: &Config) -> usize {
        config.limits.snapshot_log_bytes.max(self.snapshot_bytes)
    }
}

/// The chunks of a local snapshot written per tick: 10 MiB/s with the default chunk size and tick.
/// Twice that rate has a noticeable effect on clients.
pub(super) const CHUNKS_PER_TICK: usize = 8;
/// The headers of a batch, an entry and a hard state in the write-ahead log.
const BATCH_OVERHEAD_BYTES: usize = 120;
/// The unit to which the write-ahead log pads each batch.
const SECTOR_BYTES: usize = 512;
/// The least growth of the log that triggers a snapshot on a full disk.
const FULL_DISK_BYTES: usize = 1 << 20;
/// The voters' limits lie below the configured limit by up to that limit divided by this number.
const LIMIT_SPREAD: u64 = 8;
/// The length of the shortest slot, whose first quarter still spans several ticks.
const SLOT_TICKS_MIN: u64 = 16;
