//! The options and the status of a log.

use crate::storage::wal::{WalError, sector::SECTOR};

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
    /// existing log. The default of 32 MiB is lowered to as little as 4 MiB while snapshots and
    /// writes are small, so that a small state wastes little space. Any other value is not lowered.
    pub segment_bytes: u64,
    /// The maximum number of *spares*: obsolete segments that are kept for reuse. With the defaults
    /// of this and of `segment_bytes`, a busy log keeps up to 256 MiB of them, or a quarter of the
    /// free space if that is less.
    pub spares_max: usize,
    /// Whether [`Restored::entries`](crate::node::Restored::entries) holds only the last 2 MiB of
    /// the committed entries. [`Node::open`](crate::node::Node::open) then reads and applies the
    /// earlier ones in pieces, so that a restart needs no more memory than the running member.
    ///
    /// If this is set, open the node before writing to the log, because the node reads the files as
    /// they were when the store was opened. Default: false, but a `Member`, and a `Host` that is
    /// given a directory, set it.
    pub stream_entries: bool,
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
    /// The error that poisoned the log, if any. A poisoned log refuses all further writes.
    pub poisoned: Option<String>,
}

impl WalOptions {
    /// Returns the size above which recovery does not keep committed entries in memory. A small
    /// `segment_bytes` lowers it, so that a short log can be read in pieces too.
    pub(super) fn retained_bytes(&self) -> usize {
        if self.stream_entries {
            self.segment_bytes.min(RETAINED_BYTES) as usize
        } else {
            usize::MAX
        }
    }

    pub(super) fn check(&self) -> Result<(), WalError> {
        let bytes = self.segment_bytes;
        if !bytes.is_multiple_of(SECTOR as u64)
            || !(SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&bytes)
        {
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
        Self {
            entropy: None,
            segment_bytes: SEGMENT_BYTES_DEFAULT,
            spares_max: 4,
            stream_entries: false,
        }
    }
}

pub(super) const SEGMENT_BYTES_DEFAULT: u64 = 32 << 20;
/// The size of the committed entries that recovery keeps in memory with `stream_entries`.
const RETAINED_BYTES: u64 = 2 << 20;
const SEGMENT_BYTES_MIN: u64 = 4096;
const SEGMENT_BYTES_MAX: u64 = 1 << 40;
