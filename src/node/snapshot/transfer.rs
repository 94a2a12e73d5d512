//! Snapshots in progress: written locally, sent to a lagging member, or received from a peer.
//!
//! The receiver pulls a snapshot one chunk at a time, so a transfer delays no heartbeats and can be
//! resumed. The sender serves it in any Raft role and, within limits, retains the log that follows
//! the snapshot. Raft learns of the snapshot only after the receiver has verified and durably
//! staged all of it (docs/design/snapshots.md, "Transfer").

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

use crate::{
    id::{ClusterId, Lineage, NodeId, Zxid},
    namespace::{Decoder, Encoder, Frozen, Namespace},
    node::{cluster::membership::Membership, run_loop::ready::SnapshotWrite, snapshot::pace::Pace},
    wire::{Body, Chunk},
};

/// The index and term of the last entry that a snapshot covers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SnapshotId {
    pub(crate) index: u64,
    pub(crate) term: u64,
}

/// A snapshot that is being sent to one peer.
#[derive(Debug)]
pub(crate) struct Outgoing {
    pub(crate) id: SnapshotId,
    source: Source,
    stream: Stream,
    last: Option<Chunk>,
    /// The last tick at which a new chunk was pulled.
    progress_tick: u64,
    offered_tick: u64,
    /// Whether Raft is waiting for this snapshot. The log is retained while it is, up to a
    /// deadline. Afterwards the transfer can be resumed only if the log still starts early enough.
    pub(crate) awaited: bool,
}

/// A snapshot that this member writes for itself.
#[derive(Debug)]
pub(crate) struct Local {
    pub(crate) id: SnapshotId,
    /// The log growth, in bytes, that triggered this snapshot.
    pub(crate) log_bytes: usize,
    pub(crate) pace: Pace,
    stream: Stream,
    begun: bool,
}

/// A snapshot that this member receives.
#[derive(Debug)]
pub(crate) struct Incoming {
    pub(crate) from: NodeId,
    pub(crate) id: SnapshotId,
    pub(crate) offset: u64,
    pub(crate) crc: u32,
    decoder: Option<Decoder>,
    /// The decoded state, once the snapshot is complete.
    pub(crate) staged: Option<Box<(Namespace, Membership)>>,
    /// Whether the complete snapshot is durable.
    pub(crate) durable: bool,
    /// The tick at which the last chunk arrived, or at which the current leader was first notified
    /// of the durable snapshot.
    pub(crate) progress_tick: u64,
    /// The tick of the last chunk request.
    pub(crate) asked_tick: u64,
    /// The leader (and its term) that offered a different snapshot and was notified of this one.
    pub(crate) told: Option<(NodeId, u64)>,
}

/// The result of receiving a chunk.
#[derive(Debug)]
pub(crate) enum Received {
    /// The chunk is not the expected one, and was ignored.
    Stale,
    /// The chunk must be staged, and more chunks follow.
    More(SnapshotWrite),
    /// This was the last chunk. Staging it completes the snapshot.
    Finished([SnapshotWrite; 2]),
    /// The data is not a valid snapshot, and must be discarded.
    Corrupt(String),
}

/// A snapshot of the whole replicated state at one log index.
///
/// It contains the tree, sessions, cached replies, clock, history and membership. Use it to compare
/// members, or as a backup from which [`Config::restoring`](crate::Config::restoring) bootstraps a
/// new cluster.
///
/// Members that have applied the same index have the same checksum.
///
/// ```no_run
/// # fn example(a: quorate::client::Client, b: quorate::client::Client)
/// # -> Result<(), Box<dyn std::error::Error>> {
/// let (a, b) = (a.image().wait()?, b.image().wait()?);
/// assert!(a.index() != b.index() || a.checksum() == b.checksum());
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[doc(alias("backup", "snapshot"))]
pub struct Image {
    index: u64,
    content: Content,
}

#[derive(Clone, Debug)]
enum Content {
    Frozen(Box<Source>),
    /// An encoded image received from a member.
    #[cfg_attr(not(feature = "driver"), expect(dead_code, reason = "only drivers receive one"))]
    Received {
        zxid: Zxid,
        lineage: Lineage,
        chunks: Arc<[Bytes]>,
    },
}

impl Image {
    pub(crate) fn new(index: u64, source: Source) -> Self {
        Self { index, content: Content::Frozen(Box::new(source)) }
    }

    /// Returns the header that is sent to a remote client before the chunks.
    #[cfg(feature = "driver")]
    pub(crate) fn head(&self) -> Bytes {
        let mut head = self.index.to_le_bytes().to_vec();
        head.extend(self.zxid().as_u64().to_le_bytes());
        head.extend(self.lineage().as_bytes());
        head.into()
    }

    #[cfg(feature = "driver")]
    pub(crate) fn received(head: &[u8], chunks: Vec<Bytes>) -> Option<Self> {
        let (index, rest) = head.split_first_chunk()?;
        let (zxid, lineage) = rest.split_first_chunk()?;
        let zxid = Zxid::new(u64::from_le_bytes(*zxid));
        let lineage = Lineage::from_bytes(lineage.try_into().ok()?);
        let content = Content::Received { zxid, lineage, chunks: chunks.into() };
        Some(Self { index: u64::from_le_bytes(*index), content })
    }

    /// Returns the index of the last log entry that the image covers.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns the zxid of the last transaction in the image.
    pub fn zxid(&self) -> Zxid {
        match &self.content {
            Content::Frozen(source) => source.frozen.zxid(),
            Content::Received { zxid, .. } => *zxid,
        }
    }

    /// Returns the lineage of the cluster from which the image was taken.
    pub fn lineage(&self) -> Lineage {
        match &self.content {
            Content::Frozen(source) => source.frozen.lineage(),
            Content::Received { lineage, .. } => *lineage,
        }
    }

    /// Returns the canonical snapshot encoding, in chunks of at most 1 MiB.
    ///
    /// Chunks are encoded lazily, on any thread. The encoding ends with a digest, so that
    /// corruption is detected when it is read.
    ///
    /// The encoding contains all data, including hashes that are equivalent to client passwords.
    /// Protect it as you would the data directories of the members.
    pub fn chunks(&self) -> impl Iterator<Item = Bytes> {
        self.clone().into_chunks()
    }

    pub(crate) fn into_chunks(self) -> impl Iterator<Item = Bytes> + Send + 'static {
        let (mut stream, received) = match self.content {
            Content::Frozen(source) => (Some(source.stream(IMAGE_CHUNK_BYTES)), None),
            Content::Received { chunks, .. } => (None, Some(chunks)),
        };
        let mut at = 0;
        std::iter::from_fn(move || match (&mut stream, &received) {
            (Some(stream), _) => stream.next(IMAGE_CHUNK_BYTES).map(|(_, bytes, _)| bytes),
            (None, received) => {
                at += 1;
                received.as_ref()?.get(at - 1).cloned()
            }
        })
    }

    /// Returns the CRC32C of the canonical encoding. This takes as long as encoding a snapshot.
    pub fn checksum(&self) -> u32 {
        self.chunks().fold(0, |crc, chunk| crc32c::crc32c_append(crc, &chunk))
    }
}

/// A frozen state, and the metadata that a snapshot of it needs.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    pub(crate) frozen: Frozen,
    pub(crate) cluster: ClusterId,
    pub(crate) membership: Membership,
}

/// A sequential encoder for one snapshot.
#[derive(Debug)]
struct Stream {
    encoder: Encoder,
    next: Option<Bytes>,
    offset: u64,
    crc: u32,
}

impl Source {
    fn stream(&self, chunk_bytes: usize) -> Stream {
        let (members, removed) = self.membership.encode();
        let mut encoder = Encoder::new(self.frozen.clone(), self.cluster, members, removed);
        let next = encoder.next_chunk(chunk_bytes);
        Stream { encoder, next, offset: 0, crc: 0 }
    }
}

impl Stream {
    /// Returns the offset and bytes of the next chunk and, for the last one, the total checksum.
    fn next(&mut self, chunk_bytes: usize) -> Option<(u64, Bytes, Option<u32>)> {
        let bytes = self.next.take()?;
        self.next = self.encoder.next_chunk(chunk_bytes);
        let offset = self.offset;
        self.offset += bytes.len() as u64;
        self.crc = crc32c::crc32c_append(self.crc, &bytes);
        let crc = self.next.is_none().then_some(self.crc);
        Some((offset, bytes, crc))
    }
}

impl Outgoing {
    pub(crate) fn new(id: SnapshotId, source: Source, chunk_bytes: usize, tick: u64) -> Self {
        let stream = source.stream(chunk_bytes);
        let (last, awaited) = (None, true);
        let (progress_tick, offered_tick) = (tick, tick);
        Self { id, source, stream, last, progress_tick, offered_tick, awaited }
    }

    /// Returns the chunk at `offset`. Each call skips a bounded number of chunks to reach it, so a
    /// distant offset needs repeated requests.
    pub(crate) fn pull(&mut self, offset: u64, chunk_bytes: usize, tick: u64) -> Option<Chunk> {
        if let Some(last) = self.last.as_ref().filter(|last| last.offset == offset) {
            return Some(last.clone());
        }
        if offset < self.stream.offset {
            self.stream = self.source.stream(chunk_bytes);
        }
        for _ in 0..SKIPPED_CHUNKS_MAX {
            if self.stream.offset >= offset {
                break;
            }
            self.stream.next(chunk_bytes)?;
        }
        if offset != self.stream.offset {
            return None;
        }
        let (offset, bytes, crc) = self.stream.next(chunk_bytes)?;
        self.progress_tick = tick;
        let SnapshotId { index, term } = self.id;
        let chunk = Chunk { index, term, offset, bytes, crc };
        self.last = Some(chunk.clone());
        Some(chunk)
    }

    /// Resumes this transfer when Raft requests a snapshot again.
    pub(crate) fn resume(&mut self, tick: u64) {
        if !self.awaited {
            self.awaited = true;
            self.progress_tick = tick;
        }
        self.offered_tick = tick;
    }

    /// Returns whether no new chunk has been pulled for `ticks_max` ticks.
    pub(crate) fn stalls(&self, tick: u64, ticks_max: u64) -> bool {
        tick - self.progress_tick >= ticks_max
    }

    /// Returns whether the offer, or a later message, appears to have been lost.
    pub(crate) fn is_unanswered(&self, tick: u64, ticks_max: u64) -> bool {
        self.awaited && tick - self.progress_tick.max(self.offered_tick) >= ticks_max
    }
}

impl Local {
    pub(crate) fn new(
        id: SnapshotId,
        log_bytes: usize,
        source: &Source,
        chunk_bytes: usize,
    ) -> Self {
        let stream = source.stream(chunk_bytes);
        Self { id, log_bytes, pace: Pace::default(), stream, begun: false }
    }

    /// Returns the number of bytes written so far.
    pub(crate) fn bytes(&self) -> usize {
        usize::try_from(self.stream.offset).unwrap_or(usize::MAX)
    }

    /// Writes up to `chunks` more chunks. Returns whether the snapshot is complete.
    pub(crate) fn write(
        &mut self,
        chunks: usize,
        chunk_bytes: usize,
        out: &mut Vec<SnapshotWrite>,
    ) -> bool {
        if !self.begun {
            self.begun = true;
            let SnapshotId { index, term } = self.id;
            out.push(SnapshotWrite::Begin { index, term });
        }
        for _ in 0..chunks {
            let Some((offset, bytes, crc)) = self.stream.next(chunk_bytes) else {
                return true;
            };
            let length = offset + bytes.len() as u64;
            out.push(SnapshotWrite::Chunk { offset, bytes });
            if let Some(crc) = crc {
                out.push(SnapshotWrite::Finish { length, crc });
                return true;
            }
        }
        false
    }
}

impl Incoming {
    pub(crate) fn new(from: NodeId, id: SnapshotId, cluster: ClusterId, tick: u64) -> Self {
        Self {
            from,
            id,
            offset: 0,
            crc: 0,
            decoder: Some(Decoder::new(cluster)),
            staged: None,
            durable: false,
            progress_tick: tick,
            asked_tick: tick,
            told: None,
        }
    }

    /// Verifies and decodes a chunk. This happens before Raft learns of the snapshot.
    pub(crate) fn receive(&mut self, chunk: Chunk, tick: u64) -> Received {
        let id = SnapshotId { index: chunk.index, term: chunk.term };
        let is_next = id == self.id && chunk.offset == self.offset;
        if !is_next || (chunk.bytes.is_empty() && chunk.crc.is_none()) {
            return Received::Stale;
        }
        let Some(decoder) = self.decoder.as_mut() else {
            return Received::Stale;
        };
        self.progress_tick = tick;
        self.crc = crc32c::crc32c_append(self.crc, &chunk.bytes);
        self.offset += chunk.bytes.len() as u64;
        if let Err(error) = decoder.feed(chunk.bytes.clone()) {
            return Received::Corrupt(error.to_string());
        }
        let write = SnapshotWrite::Chunk { offset: chunk.offset, bytes: chunk.bytes };
        let Some(crc) = chunk.crc else {
            return Received::More(write);
        };
        if crc != self.crc {
            return Received::Corrupt(format!("checksum is {:08x}, expected {crc:08x}", self.crc));
        }
        let Some(decoder) = self.decoder.take() else {
            return Received::Stale;
        };
        match decode(decoder) {
            Ok(staged) => self.staged = Some(Box::new(staged)),
            Err(why) => return Received::Corrupt(why),
        }
        Received::Finished([write, SnapshotWrite::Finish { length: self.offset, crc }])
    }

    /// Returns the request for the next chunk, to be sent to `from`.
    pub(crate) fn ask(&mut self, from: NodeId, tick: u64) -> Body {
        (self.from, self.asked_tick) = (from, tick);
        let SnapshotId { index, term } = self.id;
        Body::SnapshotPull { index, term, offset: self.offset }
    }

    /// Returns the message that reports the snapshot as durable.
    pub(crate) fn staged_body(&self) -> Body {
        let SnapshotId { index, term } = self.id;
        Body::SnapshotStaged { index, term, crc: self.crc }
    }
}

/// Finishes decoding, and returns the snapshot's state and membership.
pub(crate) fn decode(decoder: Decoder) -> Result<(Namespace, Membership), String> {
    let (namespace, members, removed) = decoder.finish().map_err(|error| error.to_string())?;
    let membership = Membership::decode(members, &removed).ok_or("invalid membership")?;
    Ok((namespace, membership))
}

#[derive(Debug, Default)]
pub(crate) struct Transfers {
    pub(crate) outgoing: BTreeMap<NodeId, Outgoing>,
    /// Transfers to quarantined members.
    pub(crate) states: BTreeMap<NodeId, Outgoing>,
    pub(crate) incoming: Option<Incoming>,
    pub(crate) local: Option<Local>,
}

impl Transfers {
    #[cfg(feature = "driver")]
    pub(crate) fn is_empty(&self) -> bool {
        let Self { outgoing, states, incoming, local } = self;
        outgoing.is_empty() && states.is_empty() && incoming.is_none() && local.is_none()
    }

    /// Returns the index after which the log must be retained for transfers in progress.
    pub(crate) fn pinned(&self) -> Option<u64> {
        let awaited = self.outgoing.values().filter(|outgoing| outgoing.awaited);
        awaited.map(|outgoing| outgoing.id.index).min()
    }

    /// Returns the requested chunk, if this member holds that snapshot for `to`.
    pub(crate) fn pull(
        &mut self,
        to: NodeId,
        id: SnapshotId,
        offset: u64,
        chunk_bytes: usize,
        tick: u64,
    ) -> Option<Chunk> {
        let mut held = self.outgoing.get_mut(&to).into_iter().chain(self.states.get_mut(&to));
        held.find(|it| it.id == id)?.pull(offset, chunk_bytes, tick)
    }
}

/// Removes and returns the transfers that match `is_over`, or `None` if there are none.
pub(crate) fn take_if(
    from: &mut BTreeMap<NodeId, Outgoing>,
    is_over: impl Fn(&Outgoing) -> bool,
) -> Option<BTreeMap<NodeId, Outgoing>> {
    let (over, kept) = std::mem::take(from).into_iter().partition(|(_, it)| is_over(it));
    *from = kept;
    Some(over).filter(|over: &BTreeMap<_, _>| !over.is_empty())
}

/// The chunk size of an image.
const IMAGE_CHUNK_BYTES: usize = 1 << 20;
/// The maximum number of chunks that one pull encodes and discards to reach its offset.
const SKIPPED_CHUNKS_MAX: usize = 256;
