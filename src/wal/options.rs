//! The options and the status of a log.

use crate::wal::{WalError, sector::SECTOR};

/// Options for opening a store.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct WalOptions {
    /// A seed to use instead of the operating system's random source, for reproducible simulations.
    /// Each store must have a different seed.
    pub entropy: Option<[u8; 32]>,
    /// The maximum size of a segment file, unless a single write needs more. Must be a multiple of
    /// 512, from 4096 to 2^40.
    ///
    /// Up to this maximum, the first segment is 1 MiB, and each later one is as large as the
    /// existing log.
    pub segment_bytes: u64,
    /// The maximum number of obsolete segments that are kept for reuse.
    pub spares_max: usize,
}

/// The status of a log.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct WalStatus {
    /// The number of live segment files.
    pub segments: usize,
    /// The total size of the live segment files, including unused space.
    pub bytes: u64,
    /// The number of batches synced since the log was opened.
    pub syncs: u64,
    /// The index of the last durable entry.
    pub synced_index: u64,
    /// The index of the last entry in the current snapshot, or 0 if there is no snapshot.
    pub snapshot_index: u64,
    /// The total size of the retained snapshots.
    pub snapshot_bytes: u64,
    /// The index and term of a snapshot that is finished but not yet installed.
    pub staged: Option<(u64, u64)>,
    /// The number of spare segments that are ready for use.
    pub spares: usize,
    /// Whether the disk lacks space for the next segment and a snapshot. If so, stop accepting
    /// proposals.
    pub no_space: bool,
    /// The number of bytes that can be appended without allocating more disk space. This is 0
    /// while a write is waiting for space.
    pub room_bytes: u64,
    /// The free disk space at the last check, or `u64::MAX` if unknown.
    pub free_bytes: u64,
    /// The error that poisoned the log, if any.
    pub poisoned: Option<String>,
}

impl WalOptions {
    /// Returns the length of the next segment for a log of `log_bytes`.
    pub(super) fn next_length(&self, log_bytes: u64) -> u64 {
        log_bytes.max(SEGMENT_BYTES_FIRST).min(self.segment_bytes)
    }

    /// Returns `true` if an obsolete segment of `length` is worth reusing in a log of `log_bytes`.
    pub(super) fn is_spare(&self, length: u64, log_bytes: u64) -> bool {
        (self.next_length(log_bytes)..=self.segment_bytes).contains(&length)
    }

    pub(super) fn check(&self) -> Result<(), WalError> {
        let bytes = self.segment_bytes;
        if bytes % SECTOR as u64 != 0 || !(SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&bytes) {
            return Err(WalError::misuse(format!(
                "invalid segment size {bytes}: must be a multiple of {SECTOR} from \
                 {SEGMENT_BYTES_MIN} to {SEGMENT_BYTES_MAX}"
            )));
        }
        Ok(())
    }
}

impl Default for WalOptions {
    /// Uses the operating system's random source, segments of up to 32 MiB, and four spares.
    fn default() -> Self {
        Self { entropy: None, segment_bytes: 32 << 20, spares_max: 4 }
    }
}

const SEGMENT_BYTES_FIRST: u64 = 1 << 20;
const SEGMENT_BYTES_MIN: u64 = 4096;
const SEGMENT_BYTES_MAX: u64 = 1 << 40;
