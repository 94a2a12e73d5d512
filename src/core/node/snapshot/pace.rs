//! The rate at which a local snapshot is written (docs/design/snapshots.md, "Writing").
//!
//! The node has no clock that is finer than a tick. To spread the chunks of a tick over that tick,
//! it measures the time by counting its writes.
//!
//! The member normally writes a fixed number of chunks per tick. It writes faster under heavy load,
//! because the frozen state keeps the old value of each changed znode in memory until the snapshot
//! is finished. It also writes faster shortly after a start, or a member that restarts frequently
//! would never finish a snapshot.

/// The schedule of a snapshot's chunks. Each tick *releases* some chunks, and the node's writes to
/// its disk *take* them. `writes` is always the number of writes that the node has issued so far.
#[derive(Debug, Default)]
pub(crate) struct ChunkPace {
    /// The rate while the log grows slowly.
    chunks_per_tick: usize,
    /// The chunks that have been released but not written, at most those of two ticks.
    chunks_due: usize,
    /// The most chunks that one write takes during this tick.
    chunks_per_write: usize,
    /// The number of writes at the last tick.
    writes_at_tick: u64,
    /// The growth of the log at the last tick, in chunks.
    log_chunks_at_tick: usize,
    /// The number of writes between two that take chunks.
    stride: u64,
    /// The value of `writes` from which the next chunks may be taken.
    next_write: u64,
}

impl ChunkPace {
    pub(super) fn new(chunks_per_tick: usize, writes: u64) -> Self {
        Self { chunks_per_tick, writes_at_tick: writes, ..Self::default() }
    }

    /// Releases the chunks of one tick. `log_chunks` is the growth of the log since the snapshot
    /// began, in chunks.
    pub(super) fn tick(&mut self, writes: u64, log_chunks: usize) {
        let log_growth = log_chunks.saturating_sub(self.log_chunks_at_tick);
        self.log_chunks_at_tick = log_chunks;
        // Under load, the snapshot is written several times as fast as the log, up to a limit. It
        // is never slower than the log, which would otherwise grow without bound.
        let outpacing = log_growth.saturating_mul(LOG_FACTOR).min(OUTPACING_CHUNKS_MAX);
        let chunks = self.chunks_per_tick.max(outpacing).max(log_growth);

        // This tick is expected to have as many writes as the previous one. Dividing by one more
        // than the chunks lets the last chunk fall within the tick.
        self.stride = (writes - self.writes_at_tick) / (chunks as u64 + 1);
        self.writes_at_tick = writes;
        // If the stride has shrunk, the next chunk must not wait for the end of the longer one.
        self.next_write = self.next_write.min(writes + self.stride);

        // If chunks are left over from the previous tick, the disk completes too few writes. It
        // then gets several chunks per write, so that the snapshot still reaches the rate.
        self.chunks_per_write = self.chunks_due.clamp(1, chunks);
        // The backlog is limited, so that a stall of the disk is not followed by a long burst.
        self.chunks_due = (self.chunks_due + chunks).min(2 * chunks);
    }

    /// Returns the number of chunks for the next write.
    pub(super) fn take(&mut self, writes: u64) -> usize {
        if writes < self.next_write || self.chunks_due == 0 {
            return 0;
        }
        let chunks = self.chunks_per_write.min(self.chunks_due);
        self.chunks_due -= chunks;
        self.next_write = writes + self.stride;
        chunks
    }
}

/// The factor by which a snapshot outpaces the log. A snapshot is written from a frozen copy of the
/// state, which keeps every value that is replaced meanwhile. At this factor, the log grows by a
/// quarter of the snapshot's size, which bounds that additional memory to about a quarter of the
/// tree.
const LOG_FACTOR: usize = 4;
/// The most chunks per tick, unless the log itself grows faster. This is 160 MiB/s by default, or
/// 16 times the normal rate.
const OUTPACING_CHUNKS_MAX: usize = 128;

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the chunks of each write in the last two of ten ticks, at 8 chunks per tick and with
    /// a log that does not grow. Those two ticks must therefore write 16 chunks.
    fn chunks(writes_per_tick: u64) -> Vec<usize> {
        let mut pace = ChunkPace::new(8, 0);
        let mut all = Vec::new();
        for first in (0..10).map(|tick| tick * writes_per_tick) {
            pace.tick(first, 0);
            all.extend((first..first + writes_per_tick).map(|writes| pace.take(writes)));
        }
        all.split_off(8 * writes_per_tick as usize)
    }

    #[test]
    fn a_busy_member_spreads_single_chunks_over_the_tick() {
        let chunks = chunks(90);
        assert_eq!(chunks.iter().sum::<usize>(), 16);
        // With 90 writes per tick, the stride is 90 / (8 + 1) = 10 writes.
        assert!(chunks.windows(10).all(|it| it.iter().sum::<usize>() <= 1), "{chunks:?}");
    }

    #[test]
    fn a_snapshot_outpaces_a_fast_log() {
        // The expected chunks of one tick are the normal rate, `LOG_FACTOR` times the log's growth,
        // `OUTPACING_CHUNKS_MAX`, and the log's growth itself.
        for (log_chunks, expected) in [(1, 8), (10, 40), (100, 128), (500, 500)] {
            let mut pace = ChunkPace::new(8, 0);
            pace.tick(0, log_chunks);
            let written: usize = (0..1_000).map(|writes| pace.take(writes)).sum();
            assert_eq!(written, expected);
        }
    }

    #[test]
    fn a_slow_disk_reaches_the_rate_with_larger_writes() {
        for writes_per_tick in [1, 2, 5] {
            assert_eq!(chunks(writes_per_tick).iter().sum::<usize>(), 16, "{writes_per_tick}");
        }
    }
}
