//! The size of segments, and the number of spares (docs/design/storage.md, "Segments").
//!
//! A segment is removed only as a whole, so a small state needs small segments. Starting a segment
//! costs several syncs, so large batches need large segments. A new segment is written twice, first
//! with zeros, so a busy log must reuse all that a snapshot frees.

use crate::storage::wal::{
    WalOptions, log::Spare, manifest::Manifest, options::SEGMENT_BYTES_DEFAULT, recover::Segment,
};

/// The size and number of new and spare segments that suit the present state of a log.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizing {
    /// The size of the next new segment: that of the existing log, so that the log doubles until it
    /// reaches `length_max`.
    pub(super) next_segment_bytes: u64,
    /// The size of the largest segment that is created or kept as a spare.
    length_max: u64,
    spares_max: usize,
    /// The space that spares beyond `spares_max` may take while the log is busy.
    surplus_bytes: u64,
}

impl Sizing {
    pub(super) fn new<'a>(
        options: &WalOptions,
        manifest: &Manifest,
        segments: impl Iterator<Item = &'a Segment>,
        usual_batch_bytes: u64,
    ) -> Self {
        let mut length_max = options.segment_bytes;
        let mut spares_max = options.spares_max;
        // Only the default size adapts. A value that the application has chosen is used as it is.
        if options.segment_bytes == SEGMENT_BYTES_DEFAULT {
            let snapshot_bytes = manifest.snapshots.first().map_or(0, |file| file.length);
            // Half the size of the current snapshot keeps the unused space of segments in
            // proportion to the state. `usual_batch_bytes` is a moving average of recent batches.
            let suitable_bytes = (snapshot_bytes / 2).max(usual_batch_bytes * BATCHES_PER_SEGMENT);
            // A power of two changes rarely, so that obsolete segments can be reused.
            length_max = 1 << suitable_bytes.clamp(SMALL_SEGMENT_BYTES, length_max).ilog2();
            // Small segments also get fewer spares, unless the application has chosen a number.
            if length_max == SMALL_SEGMENT_BYTES && spares_max == WalOptions::default().spares_max {
                spares_max = SMALL_SPARES_MAX;
            }
        }
        let log_bytes: u64 = segments.map(|segment| segment.length).sum();
        let next_segment_bytes = log_bytes.max(FIRST_SEGMENT_BYTES).min(length_max);
        Self { next_segment_bytes, length_max, spares_max, surplus_bytes: 0 }
    }

    /// Allows further spares, unless the application has chosen their number or size. They leave
    /// most of the `free_bytes` to snapshots and to other programs.
    pub(super) fn when_busy(self, options: &WalOptions, free_bytes: u64) -> Self {
        let default = WalOptions::default();
        if (options.segment_bytes, options.spares_max)
            != (default.segment_bytes, default.spares_max)
        {
            return self;
        }
        Self { surplus_bytes: SURPLUS_BYTES_MAX.min(free_bytes / 4), ..self }
    }

    /// Returns `true` if an obsolete segment of `length` is worth keeping beside `spares`. It must
    /// be at least as large as a new segment would be, and must not exceed the maximum.
    pub(super) fn wants_spare(self, length: u64, spares: &[Spare]) -> bool {
        let is_usual = (self.next_segment_bytes..=self.length_max).contains(&length)
            && spares.len() < self.spares_max;
        // The sizes follow the batches, and a busy log must not drop all spares when those vary.
        let is_surplus = length >= self.next_segment_bytes / 2
            && spares.iter().map(|spare| spare.length).sum::<u64>() + length <= self.surplus_bytes;
        is_usual || is_surplus
    }
}

/// The free space that a new store needs so as not to count as full. The three multiples of
/// `FIRST_SEGMENT_BYTES` are its first segment, a spare, and a margin for the small files.
/// `KEPT_FREE_BYTES` is the space that the log leaves to other processes.
#[cfg(feature = "tcp")]
pub(crate) const NEW_STORE_BYTES: u64 = 3 * FIRST_SEGMENT_BYTES + super::log::KEPT_FREE_BYTES;
/// The size of the first segment of a log. It is small, so that a new member starts quickly.
const FIRST_SEGMENT_BYTES: u64 = 1 << 20;
/// The size to which segments grow even if the state and the batches are small.
const SMALL_SEGMENT_BYTES: u64 = 4 << 20;
/// The number of spares for small segments: as many as a log fills between two snapshots, unless it
/// is under heavy load.
const SMALL_SPARES_MAX: usize = 2;
/// The number of usual batches over which the cost of starting a segment is spread.
const BATCHES_PER_SEGMENT: u64 = 24;
/// The most space for the spares of a busy log: twice what it fills between two snapshots of a
/// small state.
const SURPLUS_BYTES_MAX: u64 = 256 << 20;
