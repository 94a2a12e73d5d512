//! Snapshots on their way: written locally, sent to a member that lags, received from one.
//!
//! A transfer is pulled by its receiver, one chunk at a time, so it delays no heartbeat and resumes
//! where it stopped. The sender serves it in any role, and pins its log from the snapshot on,
//! within bounds; raft hears of it only when the receiver has durably staged and verified every
//! byte (docs/design/snapshots.md, "Transfer").

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;

use crate::{
    id::{ClusterId, Lineage, NodeId, Zxid},
    namespace::{Decoder, Encoder, Frozen, Namespace},
    node::{cluster::membership::Membership, run_loop::ready::SnapshotWrite},
    wire::{Body, Chunk},
};

/// The last entry that a snapshot covers, and its term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SnapshotId {
    pub(crate) index: u64,
    pub(crate) term: u64,
}

/// A snapshot for one other member.
#[derive(Debug)]
pub(crate) struct Outgoing {
    pub(crate) id: SnapshotId,
    source: Source,
    stream: Stream,
    last: Option<Chunk>,
    /// When a chunk was last pulled for the first time.
    progress_tick: u64,
    offered_tick: u64,
    /// Whether raft waits for it: as long as it does, and no longer than the deadline, the log is
    /// kept for it. Otherwise it is taken up again if the log still goes on there.
    pub(crate) awaited: bool,
}

/// A snapshot that this member writes for itself.
#[derive(Debug)]
pub(crate) struct Local {
    pub(crate) id: SnapshotId,
    /// Bytes of the log that it was begun for.
    pub(crate) log_bytes: usize,
    /// It is written as fast as the disk takes it.
    pub(crate) hurries: bool,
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
    /// What it holds, once it is whole.
    pub(crate) staged: Option<Box<(Namespace, Membership)>>,
    /// The finished snapshot is on the disk.
    pub(crate) durable: bool,
    /// When the last bytes came, or when the present leader was first told of what is durable.
    pub(crate) progress_tick: u64,
    /// When it was last asked for more.
    pub(crate) asked_tick: u64,
    /// The leader, and its term, that was told of what is durable though it offers another.
    pub(crate) told: Option<(NodeId, u64)>,
}

/// What a chunk did.
#[derive(Debug)]
pub(crate) enum Received {
    /// Not the next bytes: nothing.
    Stale,
    /// The bytes are to be staged; the next ones are at the new offset.
    More(SnapshotWrite),
    /// The last bytes: they are to be staged, and then the snapshot is whole.
    Finished([SnapshotWrite; 2]),
    /// The bytes are no snapshot: nothing of them is used.
    Corrupt(String),
}

/// The whole state at one index of the log, frozen: tree, sessions, replies, clock, history and
/// members. To compare with others', or to keep as a backup, from which
/// [`Config::restoring`](crate::Config::restoring) founds a cluster.
///
/// Replicas that have applied the same index have the same checksum.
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
pub struct Image {
    index: u64,
    content: Content,
}

#[derive(Clone, Debug)]
enum Content {
    Frozen(Box<Source>),
    /// From another member, encoded.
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

    /// What goes before the chunks to a client outside the cluster.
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

    /// The last entry that it covers.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The last transaction.
    pub fn zxid(&self) -> Zxid {
        match &self.content {
            Content::Frozen(source) => source.frozen.zxid(),
            Content::Received { zxid, .. } => *zxid,
        }
    }

    /// Of which history it is.
    pub fn lineage(&self) -> Lineage {
        match &self.content {
            Content::Frozen(source) => source.frozen.lineage(),
            Content::Received { lineage, .. } => *lineage,
        }
    }

    /// Its canonical encoding, a snapshot, in pieces of at most 1 MiB, each encoded when it is
    /// asked for; on any thread. It ends with a digest, so that whoever reads it notices damage.
    ///
    /// All data is in it, and hashes that stand for the passwords of clients: keep it as safe as
    /// the directories of the members.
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

    /// CRC32C of its canonical encoding, a snapshot. Takes as long as to write one.
    pub fn checksum(&self) -> u32 {
        self.chunks().fold(0, |crc, chunk| crc32c::crc32c_append(crc, &chunk))
    }
}

/// A frozen state and what goes with it into a snapshot.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    pub(crate) frozen: Frozen,
    pub(crate) cluster: ClusterId,
    pub(crate) membership: Membership,
}

/// The bytes of one snapshot, in order.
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
    /// The next chunk: its offset and bytes, and in the last one the checksum of them all.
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

    /// The chunk at `offset`: the next one, the last one again, or one that the stream reaches
    /// within a bounded number of chunks; who asks again for one that is farther gets nearer.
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

    /// Raft asks for a snapshot again, and this one still serves.
    pub(crate) fn resume(&mut self, tick: u64) {
        if !self.awaited {
            self.awaited = true;
            self.progress_tick = tick;
        }
        self.offered_tick = tick;
    }

    /// Whether nothing was pulled for so long.
    pub(crate) fn stalls(&self, tick: u64, ticks_max: u64) -> bool {
        tick - self.progress_tick >= ticks_max
    }

    /// Whether its offer, or what followed on it, seems to be lost.
    pub(crate) fn is_unheard(&self, tick: u64, ticks_max: u64) -> bool {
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
        let (hurries, begun, stream) = (false, false, source.stream(chunk_bytes));
        Self { id, log_bytes, hurries, stream, begun }
    }

    /// What was written of it.
    pub(crate) fn bytes(&self) -> usize {
        usize::try_from(self.stream.offset).unwrap_or(usize::MAX)
    }

    /// Writes on by at most `chunks` chunks. Returns whether the snapshot is whole.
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

    /// Takes a chunk: it is checked and decoded before raft hears of the snapshot.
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
            return Received::Corrupt(format!("checksum {:08x}, not {crc:08x}", self.crc));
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

    /// Asks `from` for the next bytes.
    pub(crate) fn ask(&mut self, from: NodeId, tick: u64) -> Body {
        (self.from, self.asked_tick) = (from, tick);
        let SnapshotId { index, term } = self.id;
        Body::SnapshotPull { index, term, offset: self.offset }
    }

    /// Says that it is durable.
    pub(crate) fn staged_body(&self) -> Body {
        let SnapshotId { index, term } = self.id;
        Body::SnapshotStaged { index, term, crc: self.crc }
    }
}

/// Finishes a decoder and reads the members that the snapshot names.
pub(crate) fn decode(decoder: Decoder) -> Result<(Namespace, Membership), String> {
    let (namespace, members, removed) = decoder.finish().map_err(|error| error.to_string())?;
    let membership = Membership::decode(members, &removed).ok_or("its members are not valid")?;
    Ok((namespace, membership))
}

#[derive(Debug, Default)]
pub(crate) struct Transfers {
    pub(crate) outgoing: BTreeMap<NodeId, Outgoing>,
    /// For members whose own state is bad.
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

    /// The log is needed from behind this index on, for transfers that are under way.
    pub(crate) fn pinned(&self) -> Option<u64> {
        let awaited = self.outgoing.values().filter(|outgoing| outgoing.awaited);
        awaited.map(|outgoing| outgoing.id.index).min()
    }

    /// The chunk that a member asks for, if this member holds that snapshot for it.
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

/// Takes out those that are over, if there are any.
pub(crate) fn take_if(
    from: &mut BTreeMap<NodeId, Outgoing>,
    is_over: impl Fn(&Outgoing) -> bool,
) -> Option<BTreeMap<NodeId, Outgoing>> {
    let (over, kept) = std::mem::take(from).into_iter().partition(|(_, it)| is_over(it));
    *from = kept;
    Some(over).filter(|over: &BTreeMap<_, _>| !over.is_empty())
}

/// An image is encoded in pieces of this size.
const IMAGE_CHUNK_BYTES: usize = 1 << 20;
/// Chunks that are made and not sent to reach the one that is pulled.
const SKIPPED_CHUNKS_MAX: usize = 256;
