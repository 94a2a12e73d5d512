//! The sender's side of a snapshot transfer (docs/design/snapshots.md, "Transfer").
//!
//! The receiver needs the entries after the snapshot next, so the sender retains them. It gives the
//! transfer up as failed if those entries exceed twice `Limits::log_tail_bytes_max`, or if no new
//! chunk is pulled for `Limits::transfer_ticks_max` ticks. If it then offers a newer snapshot, the
//! receiver drops an incomplete transfer from that sender at once. A member that has already
//! applied the offered index answers `SnapshotStaged` without pulling anything.

use std::collections::VecDeque;

#[cfg(any(test, feature = "sim"))]
use crate::base::invariant::{SCAN_MAX, ensure};
use crate::{
    base::config::Config,
    core::{
        node::snapshot::transfer::{SnapshotId, SnapshotSource, SnapshotStream},
        wire::Chunk,
    },
};

/// A snapshot that is being sent to one peer.
#[derive(Debug)]
pub(crate) struct OutgoingSnapshot {
    pub(crate) id: SnapshotId,
    /// The frozen state, from which `stream` is restarted if the receiver goes back.
    source: SnapshotSource,
    /// The encoder of the chunks. It only moves forward.
    stream: SnapshotStream,
    chunk_bytes: usize,
    election_ticks: u64,
    /// The offset of the last pull that was served.
    pulled_offset: Option<u64>,
    /// The encoded chunks from `pulled_offset` on. Invariant: they are contiguous, and end at the
    /// offset of `stream`. Checked by `check_invariants`.
    chunks: VecDeque<Chunk>,
    /// How many of `chunks` have been sent since the last loss.
    in_flight: usize,
    window: ChunkWindow,
    /// The last tick at which a new offset was pulled.
    progress_tick: u64,
    /// The last tick at which the snapshot was offered to the peer.
    offered_tick: u64,
    /// Whether Raft is waiting for this snapshot. While Raft waits, the log after the snapshot is
    /// retained. The wait ends if the transfer becomes inactive, or if that log grows too large.
    /// The transfer can then be resumed only if the log still has all entries after the snapshot.
    pub(crate) is_awaited_by_raft: bool,
}

/// The number of chunks that may be in flight. It is adapted once per round trip.
#[derive(Debug)]
struct ChunkWindow {
    chunks: usize,
    /// The offset of the chunk whose round trip is being timed, and the tick at which it was sent.
    timed: Option<(u64, u64)>,
}

impl OutgoingSnapshot {
    pub(crate) fn new(id: SnapshotId, source: SnapshotSource, config: &Config, tick: u64) -> Self {
        let chunk_bytes = config.limits.snapshot_chunk_bytes;
        Self {
            id,
            stream: source.stream(chunk_bytes),
            source,
            chunk_bytes,
            election_ticks: config.election_ticks.into(),
            pulled_offset: None,
            chunks: VecDeque::new(),
            in_flight: 0,
            window: ChunkWindow::new(),
            progress_tick: tick,
            offered_tick: tick,
            is_awaited_by_raft: true,
        }
    }

    /// Handles a pull, and returns the chunks to send.
    pub(crate) fn pull(&mut self, offset: u64, tick: u64) -> Vec<Chunk> {
        if self.pulled_offset.is_some_and(|pulled| offset <= pulled) {
            // A pull for a lower offset was usually just delayed in the network. If it asks for the
            // start, or the transfer has paused, the receiver has started over instead. A receiver
            // repeats a pull after an election timeout, so no progress for half of that time counts
            // as a pause.
            let is_overtaken = self.pulled_offset != Some(offset)
                && offset > 0
                && tick - self.progress_tick < self.election_ticks / 2;
            if is_overtaken {
                return Vec::new();
            }
            // The chunks in flight count as lost, and are sent again with the initial chunk window.
            self.in_flight = 0;
            self.window = ChunkWindow::new();
        }

        if !self.seek(offset) {
            return Vec::new();
        }
        if self.pulled_offset != Some(offset) {
            self.pulled_offset = Some(offset);
            self.progress_tick = tick;
        }

        let chunks_max = (WINDOW_BYTES_MAX / self.chunk_bytes).min(WINDOW_CHUNKS_MAX);
        self.window.acknowledged(offset, tick, self.election_ticks, chunks_max);
        self.next_burst(tick)
    }

    /// Returns the next chunks that the chunk window allows, and counts them as in flight.
    fn next_burst(&mut self, tick: u64) -> Vec<Chunk> {
        let mut burst = Vec::new();
        while self.in_flight < self.window.chunks && burst.len() < BURST_CHUNKS_MAX {
            if self.in_flight == self.chunks.len() && !self.encode_next() {
                break;
            }
            let chunk = self.chunks[self.in_flight].clone();
            self.in_flight += 1;
            self.window.timed.get_or_insert((chunk.offset, tick));
            burst.push(chunk);
        }
        burst
    }

    /// Resumes this transfer when Raft requests a snapshot again.
    pub(crate) fn resume(&mut self, tick: u64) {
        if !self.is_awaited_by_raft {
            self.is_awaited_by_raft = true;
            self.progress_tick = tick;
        }
        self.offered_tick = tick;
    }

    /// Returns whether no new chunk has been pulled for `ticks_max` ticks.
    pub(crate) fn is_inactive(&self, tick: u64, ticks_max: u64) -> bool {
        tick - self.progress_tick >= ticks_max
    }

    /// Returns whether Raft waits for this transfer, and nothing has happened for `ticks_max`
    /// ticks. The offer, or a later message, has then probably been lost.
    pub(crate) fn is_unanswered(&self, tick: u64, ticks_max: u64) -> bool {
        self.is_awaited_by_raft && tick - self.progress_tick.max(self.offered_tick) >= ticks_max
    }

    /// Makes the chunk at `offset` the first one, and returns whether that has succeeded. Each call
    /// skips a bounded number of chunks, so a distant offset needs repeated pulls.
    fn seek(&mut self, offset: u64) -> bool {
        if offset < self.first_offset() {
            // The encoder only moves forward, so it starts again from the first byte.
            self.stream = self.source.stream(self.chunk_bytes);
            self.chunks.clear();
        }

        let acknowledged = self.chunks.partition_point(|chunk| is_acknowledged(chunk, offset));
        self.chunks.drain(..acknowledged);
        self.in_flight = self.in_flight.saturating_sub(acknowledged).min(self.chunks.len());

        // Encode and discard the chunks that the receiver already has.
        for _ in 0..SKIPPED_CHUNKS_MAX {
            if self.stream.offset() >= offset || !self.encode_next() {
                break;
            }
            self.chunks.retain(|chunk| !is_acknowledged(chunk, offset));
        }

        // An earlier leader may have sent the same snapshot in chunks of another size, so the
        // offset can lie inside a chunk.
        if let Some(chunk) = self.chunks.front_mut() {
            let end = chunk.offset + chunk.bytes.len() as u64;
            if chunk.offset < offset && offset <= end {
                chunk.bytes = chunk.bytes.slice((offset - chunk.offset) as usize..);
                chunk.offset = offset;
                // Sending starts again with the shortened chunk, which begins at the pulled offset.
                self.in_flight = 0;
            }
        }
        self.first_offset() == offset
    }

    /// Returns the lowest offset that can be served without restarting the encoder.
    fn first_offset(&self) -> u64 {
        self.chunks.front().map_or(self.stream.offset(), |chunk| chunk.offset)
    }

    /// Encodes one more chunk. Returns `false` at the end of the snapshot.
    fn encode_next(&mut self) -> bool {
        let SnapshotId { index, term } = self.id;
        let Some((offset, bytes, crc)) = self.stream.next(self.chunk_bytes) else {
            return false;
        };
        self.chunks.push_back(Chunk { index, term, offset, bytes, crc });
        true
    }

    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn check_invariants(&self) -> Result<(), String> {
        let index = self.id.index;
        let mut next = self.stream.offset();
        for Chunk { offset, bytes, .. } in self.chunks.iter().rev().take(SCAN_MAX) {
            let end = offset + bytes.len() as u64;
            ensure!(end == next, "a chunk of snapshot {index} ends at {end} instead of {next}");
            next = *offset;
        }
        let sent = self.in_flight;
        let count = self.chunks.len();
        ensure!(sent <= count, "{sent} of {count} chunks of snapshot {index} are in flight");
        Ok(())
    }
}

/// Returns whether a pull for `offset` shows that the receiver has `chunk`. No pull acknowledges
/// the last chunk, which carries the checksum.
fn is_acknowledged(chunk: &Chunk, offset: u64) -> bool {
    chunk.crc.is_none() && chunk.offset + chunk.bytes.len() as u64 <= offset
}

impl ChunkWindow {
    fn new() -> Self {
        Self { chunks: WINDOW_CHUNKS_MIN, timed: None }
    }

    /// Adapts the chunk window if the timed chunk lies before `offset`.
    fn acknowledged(&mut self, offset: u64, tick: u64, election_ticks: u64, chunks_max: usize) {
        let Some((_, sent_tick)) = self.timed.take_if(|(timed, _)| *timed < offset) else {
            return;
        };
        let chunks = match tick - sent_tick {
            // The round trip took less than a tick. Such a short link needs no large chunk window,
            // and encoding one would delay the leader's writes, so the window shrinks slowly.
            0 => self.chunks - self.chunks.div_ceil(8),
            ticks if ticks <= election_ticks => self.chunks * 2,
            // The link is saturated, and heartbeats wait behind the queued chunks.
            _ => self.chunks / 2,
        };
        self.chunks = chunks.min(chunks_max).max(WINDOW_CHUNKS_MIN);
    }
}

/// The most bytes in flight. This is twice what 100 Mbit/s carry in 300 ms, the longest supported
/// round trip.
pub(super) const WINDOW_BYTES_MAX: usize = 8 << 20;
/// The most chunks in flight, if they are small.
pub(super) const WINDOW_CHUNKS_MAX: usize = 256;
/// The chunk window at the start of a transfer, and after a loss.
const WINDOW_CHUNKS_MIN: usize = 2;
/// The most chunks that one pull releases, so that a growing chunk window leaves gaps for
/// heartbeats.
const BURST_CHUNKS_MAX: usize = 3;
/// The maximum number of chunks that one pull encodes and discards to reach its offset, which
/// bounds the time for which it holds up the node.
const SKIPPED_CHUNKS_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::invariant::assert_detected;
    use crate::core::node::tests::{Cluster, id};

    #[test]
    fn broken_invariants_are_detected() {
        let mut cluster = Cluster::new(1);
        let mut config = cluster.config(id(1));
        // Chunks this small give even an empty state several of them.
        config.limits.snapshot_chunk_bytes = 16;
        let source = cluster.node(id(1)).snapshot_source();
        let valid = || {
            let snapshot = SnapshotId { index: 1, term: 1 };
            let mut outgoing = OutgoingSnapshot::new(snapshot, source.clone(), &config, 0);
            // A pull of offset 0 at tick 0 puts the first window of chunks in flight.
            outgoing.pull(0, 0);
            outgoing
        };
        // Each row has a part of the expected error, and the corruption that must cause it.
        assert_detected::<OutgoingSnapshot>(
            valid,
            OutgoingSnapshot::check_invariants,
            &[
                ("ends at", |outgoing| outgoing.chunks[0].offset += 1),
                ("ends at", |outgoing| drop(outgoing.stream.next(16))),
                ("are in flight", |outgoing| outgoing.in_flight += 1),
            ],
        );
    }
}
