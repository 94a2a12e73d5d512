//! The encoding of a frozen state into chunks, and the set of snapshots in progress: written
//! locally, sent to a lagging member, or received from a peer (docs/design/snapshots.md). An
//! [`Image`] gives the application the same encoding, as a backup.

use std::{
    fmt,
    io::{self, Read},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;

use crate::{
    base::{
        collections::SmallMap,
        config::{ConfigBuilder, Limits, Parameters},
        id::{ClusterId, Lineage, NodeId, Zxid},
        op::Identities,
    },
    core::{
        namespace::{Decoder, Encoder, Frozen, Namespace, View, snapshot::label::BackupLabel},
        node::{
            cluster::membership::Membership,
            run_loop::ready::SnapshotWrite,
            snapshot::{incoming::IncomingSnapshot, outgoing::OutgoingSnapshot, pace::ChunkPace},
        },
        wire::Chunk,
    },
};

/// The index and term of the last entry that a snapshot covers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SnapshotId {
    pub(crate) index: u64,
    pub(crate) term: u64,
}

/// A snapshot that this member writes for itself.
#[derive(Debug)]
pub(crate) struct Local {
    pub(crate) id: SnapshotId,
    /// The schedule by which the chunks are spread over ticks.
    pub(crate) pace: ChunkPace,
    stream: SnapshotStream,
    /// Whether the write that creates the snapshot's file has been issued.
    has_begun: bool,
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
#[derive(Clone)]
#[doc(alias("backup", "snapshot"))]
pub struct Image {
    index: u64,
    content: Content,
}

/// The data of an [`Image`].
#[derive(Clone, Debug)]
enum Content {
    /// The state of a member in this process, which is encoded on demand.
    Frozen(Box<SnapshotSource>),
    /// An encoded image received from a member.
    #[cfg_attr(not(feature = "driver"), expect(dead_code, reason = "only drivers receive one"))]
    Received { zxid: Zxid, lineage: Lineage, chunks: Arc<[Bytes]> },
}

impl Image {
    pub(crate) fn new(index: u64, source: SnapshotSource) -> Self {
        Self { index, content: Content::Frozen(Box::new(source)) }
    }

    /// Returns the header that is sent to a remote client before the chunks: the index and the
    /// zxid, in little-endian order, and the lineage.
    #[cfg(feature = "driver")]
    pub(crate) fn head(&self) -> Bytes {
        let mut head = self.index.to_le_bytes().to_vec();
        head.extend(self.zxid().as_u64().to_le_bytes());
        head.extend(self.lineage().as_bytes());
        head.into()
    }

    /// Rebuilds an image from its header and chunks. Returns `None` if the header is malformed.
    #[cfg(feature = "driver")]
    pub(crate) fn received(head: &[u8], chunks: Vec<Bytes>) -> Option<Self> {
        let (index, rest) = head.split_first_chunk()?;
        let (zxid, lineage) = rest.split_first_chunk()?;
        let zxid = Zxid::new(u64::from_le_bytes(*zxid));
        let lineage = Lineage::from_bytes(lineage.try_into().ok()?);
        let content = Content::Received { zxid, lineage, chunks: chunks.into() };
        Some(Self { index: u64::from_le_bytes(*index), content })
    }

    /// Reads saved [`chunks`](Self::chunks), for [`Config::restoring`](crate::Config::restoring).
    ///
    /// The input is validated while it is read, so a wrong file of any size is refused early.
    ///
    /// # Errors
    ///
    /// Fails if `reader` does, and with `InvalidData` if the input is not a complete backup.
    pub fn read_backup(reader: impl Read) -> io::Result<Vec<Bytes>> {
        let mut chunks = Vec::new();
        Self::decode_backup(reader, |chunk| chunks.push(chunk))?;
        Ok(chunks)
    }

    /// Decodes a backup, and passes each valid chunk to `keep`.
    pub(crate) fn decode_backup(
        mut reader: impl Read,
        mut keep: impl FnMut(Bytes),
    ) -> io::Result<BackupSummary> {
        let mut decoder = Decoder::of_backup();
        loop {
            let mut chunk = Vec::with_capacity(IMAGE_CHUNK_BYTES);
            if reader.by_ref().take(IMAGE_CHUNK_BYTES as u64).read_to_end(&mut chunk)? == 0 {
                break;
            }
            let chunk = Bytes::from(chunk);
            decoder.feed(chunk.clone()).map_err(invalid_backup)?;
            keep(chunk);
        }
        let label = decoder.label.take();
        let cluster = decoder.named_cluster;
        let (namespace, ..) = decoder.finish().map_err(invalid_backup)?;
        let (znodes, ephemerals) = namespace.znodes();
        Ok(BackupSummary {
            label,
            cluster: cluster.expect("a complete backup has a head"),
            release: namespace.release(),
            znodes,
            ephemerals,
            tree_bytes: namespace.tree_bytes(),
            parameters: *namespace.parameters(),
            view: namespace.view().seen_by(Identities::superuser()),
        })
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
        match self.content {
            Content::Frozen(source) => {
                ImageChunks::Encoding(Box::new(source.stream(IMAGE_CHUNK_BYTES)))
            }
            Content::Received { chunks, .. } => ImageChunks::Received { chunks, position: 0 },
        }
    }

    /// Returns the CRC32C of the canonical encoding. This takes as long as encoding a snapshot.
    pub fn checksum(&self) -> u32 {
        self.chunks().fold(0, |crc, chunk| crc32c::crc32c_append(crc, &chunk))
    }
}

impl fmt::Debug for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The content is left out, because it includes the hashes of passwords.
        f.debug_struct("Image").field("index", &self.index).finish_non_exhaustive()
    }
}

/// An iterator over the chunks of an [`Image`].
enum ImageChunks {
    Encoding(Box<SnapshotStream>),
    Received { chunks: Arc<[Bytes]>, position: usize },
}

impl Iterator for ImageChunks {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        match self {
            Self::Encoding(stream) => stream.next(IMAGE_CHUNK_BYTES).map(|(_, bytes, _)| bytes),
            Self::Received { chunks, position } => {
                let chunk = chunks.get(*position)?.clone();
                *position += 1;
                Some(chunk)
            }
        }
    }
}

fn invalid_backup(error: impl fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("not a valid backup: {error}"))
}

/// A description of the state in a backup.
#[derive(Clone, Debug)]
pub struct BackupSummary {
    /// `None` unless `quorate backup` has taken it under the rules of 0.10 or later.
    pub label: Option<BackupLabel>,
    /// The cluster from which it was taken.
    pub cluster: ClusterId,
    /// The whole tree.
    pub view: View,
    /// The rules under which it was written.
    pub release: crate::base::release::Release,
    /// The number of znodes.
    pub znodes: usize,
    /// The number of ephemeral znodes, which a restore deletes.
    pub ephemerals: u64,
    /// The size of all paths and values.
    pub tree_bytes: u64,
    parameters: Parameters,
}

impl BackupSummary {
    /// Gives `config` the intervals and the limits of the cluster, as its members had them.
    pub fn configure(&self, config: ConfigBuilder) -> ConfigBuilder {
        let Parameters { tick_us, advance_us_max, renewal_us, .. } = self.parameters;
        let election_ticks = advance_us_max.checked_div(tick_us).unwrap_or_default();
        config
            .tick_interval(Duration::from_micros(tick_us))
            .election_ticks(election_ticks.try_into().unwrap_or(u32::MAX))
            .renewal_interval(Duration::from_micros(renewal_us))
            .limits(self.parameters.limits(&Limits::default()))
    }
}

/// A frozen state, and the metadata that a snapshot of it needs.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotSource {
    pub(crate) frozen: Frozen,
    pub(crate) cluster: ClusterId,
    pub(crate) membership: Membership,
}

/// A sequential encoder for one snapshot.
#[derive(Debug)]
pub(super) struct SnapshotStream {
    encoder: Encoder,
    /// The next chunk. It is encoded in advance, so that the last chunk can be recognized.
    next: Option<Bytes>,
    offset: u64,
    /// The checksum of the bytes before `offset`.
    crc: u32,
}

impl SnapshotSource {
    /// Returns an encoder at the start of the snapshot, for chunks of about `chunk_bytes`.
    pub(super) fn stream(&self, chunk_bytes: usize) -> SnapshotStream {
        // `removed` has the ids of the former members.
        let (members, removed) = self.membership.encode();
        let mut encoder = Encoder::new(self.frozen.clone(), self.cluster, members, removed);
        let next = encoder.next_chunk(chunk_bytes);
        SnapshotStream { encoder, next, offset: 0, crc: 0 }
    }
}

impl SnapshotStream {
    /// Returns the offset of the next chunk.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns the offset and bytes of the next chunk and, for the last one, the total checksum.
    pub(super) fn next(&mut self, chunk_bytes: usize) -> Option<(u64, Bytes, Option<u32>)> {
        let bytes = self.next.take()?;
        self.next = self.encoder.next_chunk(chunk_bytes);
        let offset = self.offset;
        self.offset += bytes.len() as u64;
        self.crc = crc32c::crc32c_append(self.crc, &bytes);
        let is_last = self.next.is_none();
        let crc = if is_last { Some(self.crc) } else { None };
        Some((offset, bytes, crc))
    }
}

impl Local {
    pub(crate) fn new(id: SnapshotId, source: &SnapshotSource, chunk_bytes: usize) -> Self {
        let stream = source.stream(chunk_bytes);
        Self { id, pace: ChunkPace::default(), stream, has_begun: false }
    }

    /// Returns the number of bytes written so far.
    pub(crate) fn bytes(&self) -> usize {
        usize::try_from(self.stream.offset).unwrap_or(usize::MAX)
    }

    /// Adds up to `chunks` more chunks to `out`. Returns whether the snapshot is complete.
    pub(crate) fn write(
        &mut self,
        chunks: usize,
        chunk_bytes: usize,
        out: &mut Vec<SnapshotWrite>,
    ) -> bool {
        if !self.has_begun {
            self.has_begun = true;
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

/// Finishes decoding, and returns the snapshot's state and membership.
pub(crate) fn decode(decoder: Decoder) -> Result<(Namespace, Membership), String> {
    let (namespace, members, removed) = decoder.finish().map_err(|error| error.to_string())?;
    let membership = Membership::decode(members, &removed).ok_or("invalid membership")?;
    Ok((namespace, membership))
}

/// The snapshots that a member is sending, receiving or writing.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    /// Transfers to members that lack entries which the log no longer has.
    pub(crate) outgoing: SmallMap<NodeId, OutgoingSnapshot>,
    /// Transfers to quarantined members, which replace their diverged state with the copy.
    pub(crate) to_quarantined: SmallMap<NodeId, OutgoingSnapshot>,
    pub(crate) incoming: Option<IncomingSnapshot>,
    pub(crate) local: Option<Local>,
}

impl Transfers {
    /// Returns `true` if no snapshot is in progress.
    #[cfg(feature = "driver")]
    pub(crate) fn is_empty(&self) -> bool {
        let Self { outgoing, to_quarantined, incoming, local } = self;
        outgoing.is_empty() && to_quarantined.is_empty() && incoming.is_none() && local.is_none()
    }

    /// Returns the index after which the log must be retained for transfers in progress.
    pub(crate) fn retained_after(&self) -> Option<u64> {
        // Raft waits for a transfer only up to a deadline, so a slow one cannot hold the log
        // forever.
        let awaited = self.outgoing.values().filter(|outgoing| outgoing.is_awaited_by_raft);
        awaited.map(|outgoing| outgoing.id.index).min()
    }

    /// Returns the chunks to send for a pull, if this member holds that snapshot for `to`. `tick`
    /// is the current tick, by which a transfer measures its progress.
    pub(crate) fn pull(
        &mut self,
        to: NodeId,
        id: SnapshotId,
        offset: u64,
        tick: u64,
    ) -> Vec<Chunk> {
        for transfers in [&mut self.outgoing, &mut self.to_quarantined] {
            if let Some(outgoing) = transfers.get_mut(&to).filter(|outgoing| outgoing.id == id) {
                return outgoing.pull(offset, tick);
            }
        }
        Vec::new()
    }
}

/// Removes and returns the transfers that match `is_over`, or `None` if there are none, which is
/// the form that `garbage.add` takes.
pub(crate) fn remove_matching(
    from: &mut SmallMap<NodeId, OutgoingSnapshot>,
    is_over: impl Fn(&OutgoingSnapshot) -> bool,
) -> Option<Vec<OutgoingSnapshot>> {
    let mut over = Vec::new();
    while let Some((&to, _)) = from.iter().find(|(_, outgoing)| is_over(outgoing)) {
        over.extend(from.remove(&to));
    }
    if over.is_empty() { None } else { Some(over) }
}

/// The chunk size of an image. A remote client's other responses wait behind each chunk.
const IMAGE_CHUNK_BYTES: usize = 256 << 10;
