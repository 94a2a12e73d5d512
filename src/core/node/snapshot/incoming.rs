//! The receiver's side of a snapshot transfer (docs/design/snapshots.md, "Transfer").
//!
//! Each chunk is decoded as it arrives. A lagging member also stages the chunks on its disk. A
//! quarantined member uses the same type to copy the state of a peer, and keeps that copy only in
//! memory.

use bytes::Bytes;

use crate::{
    base::id::NodeId,
    core::{
        namespace::{Decoder, Namespace},
        node::{
            cluster::membership::Membership,
            run_loop::ready::SnapshotWrite,
            snapshot::{
                outgoing::{WINDOW_BYTES_MAX, WINDOW_CHUNKS_MAX},
                transfer::{SnapshotId, decode},
            },
        },
        wire::{Body, Chunk},
    },
};

/// A snapshot that this member receives.
#[derive(Debug)]
pub(crate) struct IncomingSnapshot {
    /// The member from which the chunks are pulled.
    pub(crate) from: NodeId,
    pub(crate) id: SnapshotId,
    /// The number of bytes decoded so far, which is the offset of the next chunk.
    pub(crate) offset: u64,
    /// The checksum of the bytes before `offset`.
    pub(crate) crc: u32,
    /// `None` once the last chunk has been decoded.
    decoder: Option<Decoder>,
    /// The chunks that have overtaken the one at `offset`. At most a chunk window is kept.
    early: Vec<Chunk>,
    /// The decoded state, once the snapshot is complete.
    pub(crate) decoded: Option<Box<(Namespace, Membership)>>,
    /// Whether the complete snapshot is durable.
    pub(crate) durable: bool,
    /// The tick at which `offset` last advanced, or at which the current leader was first notified
    /// of the durable snapshot. An offer of another snapshot is ignored while this tick is recent.
    pub(crate) progress_tick: u64,
    /// The tick at which a chunk was last requested or received. The timeout of a pull counts from
    /// it.
    active_tick: u64,
    /// The tick at which the last chunk arrived, whether or not it was new.
    arrived_tick: u64,
    /// The most ticks that the link has taken for one chunk, or 0 if that has not been measured.
    slowest_chunk_ticks: u64,
    /// The leader (and its term) that has offered a different snapshot, and has been told that this
    /// one is already durable. Only the first such offer of a leader resets `progress_tick`, so
    /// that a leader which cannot use this snapshot gets its own accepted in the end.
    pub(crate) notified_leader: Option<(NodeId, u64)>,
}

/// The result of receiving a chunk.
#[derive(Debug)]
pub(crate) enum Received {
    /// The chunk is not the expected one, so the offset has not changed.
    NoProgress,
    /// The offset has advanced, and more chunks follow.
    More,
    /// The last chunk has arrived. Staging the writes completes the snapshot.
    Finished,
    /// The data is not a valid snapshot, and must be discarded.
    Corrupt(String),
}

impl IncomingSnapshot {
    pub(crate) fn new(from: NodeId, id: SnapshotId, decoder: Decoder, tick: u64) -> Self {
        Self {
            from,
            id,
            offset: 0,
            crc: 0,
            decoder: Some(decoder),
            early: Vec::new(),
            decoded: None,
            durable: false,
            progress_tick: tick,
            active_tick: tick,
            arrived_tick: tick,
            slowest_chunk_ticks: 0,
            notified_leader: None,
        }
    }

    /// Verifies and decodes a chunk and the early ones that follow it, and adds them to `writes`.
    /// This happens before Raft learns of the snapshot.
    pub(crate) fn receive(
        &mut self,
        chunk: Chunk,
        tick: u64,
        writes: &mut Vec<SnapshotWrite>,
    ) -> Received {
        let id = SnapshotId { index: chunk.index, term: chunk.term };
        if id != self.id {
            return Received::NoProgress;
        }

        let is_duplicate = chunk.offset < self.offset;
        self.record_arrival(is_duplicate, tick);

        // An empty chunk does not advance the offset, so it must not count as progress. The last
        // chunk is exempt, because its checksum completes the snapshot.
        let is_empty = chunk.bytes.is_empty() && chunk.crc.is_none();
        if is_empty || is_duplicate || self.decoder.is_none() {
            return Received::NoProgress;
        }
        if chunk.offset > self.offset {
            self.keep_early(chunk);
            return Received::NoProgress;
        }

        self.progress_tick = tick;
        let mut received = self.append(chunk, writes);
        while matches!(received, Received::More) {
            self.early.retain(|early| early.offset >= self.offset);
            let Some(at) = self.early.iter().position(|early| early.offset == self.offset) else {
                return received;
            };
            let next = self.early.swap_remove(at);
            received = self.append(next, writes);
        }
        self.early.clear();
        received
    }

    /// Updates the timers that decide when a pull is repeated.
    fn record_arrival(&mut self, is_duplicate: bool, tick: u64) {
        // The link is still delivering, so a repeated pull would only queue more copies.
        self.active_tick = tick;
        if is_duplicate {
            // A duplicate was queued behind the previous chunk, so the gap between the two is the
            // time that the link takes for one chunk. Any other gap may be due to a loss.
            self.slowest_chunk_ticks = self.slowest_chunk_ticks.max(tick - self.arrived_tick);
        }
        self.arrived_tick = tick;
    }

    /// Buffers a chunk that has arrived before its predecessors, unless the buffer is full.
    fn keep_early(&mut self, chunk: Chunk) {
        self.early.retain(|early| early.offset != chunk.offset);
        let bytes: usize = self.early.iter().map(|early| early.bytes.len()).sum();
        if self.early.len() < WINDOW_CHUNKS_MAX && bytes + chunk.bytes.len() <= WINDOW_BYTES_MAX {
            // Copied, because the frame may keep a much larger buffer of the transport alive.
            let bytes = Bytes::copy_from_slice(&chunk.bytes);
            self.early.push(Chunk { bytes, ..chunk });
        }
    }

    /// Decodes the chunk that starts at `self.offset`, and adds it to `writes`.
    fn append(&mut self, chunk: Chunk, writes: &mut Vec<SnapshotWrite>) -> Received {
        let Some(decoder) = self.decoder.as_mut() else {
            return Received::NoProgress;
        };
        self.crc = crc32c::crc32c_append(self.crc, &chunk.bytes);
        self.offset += chunk.bytes.len() as u64;
        if let Err(error) = decoder.feed(chunk.bytes.clone()) {
            return Received::Corrupt(error.to_string());
        }
        writes.push(SnapshotWrite::Chunk { offset: chunk.offset, bytes: chunk.bytes });

        // Only the last chunk has a checksum, which covers the whole snapshot.
        let Some(crc) = chunk.crc else {
            return Received::More;
        };
        if crc != self.crc {
            return Received::Corrupt(format!("checksum is {:08x}, expected {crc:08x}", self.crc));
        }
        let Some(decoder) = self.decoder.take() else {
            return Received::NoProgress;
        };
        match decode(decoder) {
            Ok(decoded) => self.decoded = Some(Box::new(decoded)),
            Err(why) => return Received::Corrupt(why),
        }
        writes.push(SnapshotWrite::Finish { length: self.offset, crc });
        Received::Finished
    }

    /// Returns whether the next chunk is an election timeout later than expected.
    ///
    /// The measured time for one chunk is added to the timeout. On a narrow link, each chunk takes
    /// longer than an election timeout, and the copies from repeated pulls would fill the link.
    pub(crate) fn is_overdue(&self, tick: u64, election_ticks: u64) -> bool {
        let expected_ticks = self.slowest_chunk_ticks.min(CHUNK_ELECTIONS_MAX * election_ticks);
        tick - self.active_tick >= expected_ticks + election_ticks
    }

    /// Makes `from` the sender, and returns the request for the next chunk to send to it.
    pub(crate) fn pull_from(&mut self, from: NodeId, tick: u64) -> Body {
        self.from = from;
        self.active_tick = tick;
        let SnapshotId { index, term } = self.id;
        Body::SnapshotPull { index, term, offset: self.offset }
    }

    /// Returns the message that reports the snapshot as durable.
    pub(crate) fn staged_message(&self) -> Body {
        let SnapshotId { index, term } = self.id;
        Body::SnapshotStaged { index, term, crc: self.crc }
    }
}

/// The longest time that a link is assumed to take for one chunk, in election timeouts. Without a
/// limit, one pause of the sender would delay every later retry.
const CHUNK_ELECTIONS_MAX: u64 = 4;
