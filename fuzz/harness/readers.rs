//! The decoders of untrusted input, isolated so that their allocations can be measured.
//!
//! `tests/allocation.rs` runs each `Reader`, and checks its allocations against `times` and
//! `beside`. A *dense* input has as many small elements as fit, which is the worst case for a
//! decoder.
//!
//! `edited` and `damage` treat an input as a list of changes to single bytes of a real snapshot or
//! store, so the seeds of those two readers are such lists.

use bytes::{Bytes, BytesMut};
use prost::encoding::{WireType, encode_key, encode_varint};

use super::samples::{
    NODE, bodies, cluster, create, damage, edited, entries, frame_of, head, hello, incarnation,
    open, populated, real_snapshot, real_store, sealed, snapshot_of, stored,
};
use crate::{
    base::{
        config::TXN_OPS_MAX,
        id::{Origin, Secret, SessionId},
        op::{CreateMode, Identities, Op, Txn},
        path::Path,
    },
    core::{
        command::{Command, CommandBatch, Entry, KEEP_ALIVES_MAX, KeepAlive},
        namespace::{Decoder, Namespace},
        wire::{Body, FRAME_BYTES_MAX, Frame, Pin},
    },
    storage::wal::{Fs, MemoryFs},
};

/// A decoder of untrusted input.
#[derive(Clone, Copy, Debug)]
pub struct Reader {
    /// The name of the decoded format.
    pub name: &'static str,
    /// The fuzz target that covers the decoder.
    pub target: &'static str,
    /// The number of bytes that it may allocate per byte of input.
    pub times: usize,
    /// The number of bytes that it may allocate in addition.
    pub beside: usize,
    /// Returns seed inputs.
    pub seeds: fn() -> Vec<Vec<u8>>,
    /// Prepares the decoding of an input.
    pub read: fn(&[u8]) -> Reading,
    /// Prepares inputs of about the given size, with as many elements as possible.
    pub dense: fn(usize) -> Vec<Reading>,
}

/// A prepared input, and the closure that decodes it.
#[must_use = "nothing is read until `run` is called"]
pub struct Reading {
    /// The size of the input.
    pub bytes: usize,
    /// Decodes the input, and drops the result.
    pub run: Box<dyn FnOnce()>,
}

impl Reading {
    pub(super) fn new(bytes: usize, run: impl FnOnce() + 'static) -> Self {
        Self { bytes, run: Box::new(run) }
    }
}

impl std::fmt::Debug for Reading {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Reading({} bytes)", self.bytes)
    }
}

/// The memory allowed for the operations of one transaction, which are larger when decoded.
pub(super) const OPS_BYTES: usize = 16 << 20;

/// All decoders of untrusted input. The usual bound is four times the input plus 1 MiB.
pub const READERS: &[Reader] = &[
    Reader {
        name: "frame",
        target: "frame",
        times: 4,
        beside: 1 << 20,
        seeds: frames,
        read: frame,
        dense: dense_frames,
    },
    Reader {
        name: "message",
        target: "frame",
        times: 4,
        beside: 1 << 20,
        seeds: || vec![vec![0; 64]],
        read: message,
        dense: dense_messages,
    },
    Reader {
        name: "entry",
        target: "entry",
        times: 4,
        beside: OPS_BYTES,
        seeds: entries,
        read: entry,
        dense: dense_entries,
    },
    // This bound is higher, because the decoder returns the whole state with its indexes.
    Reader {
        name: "snapshot",
        target: "snapshot",
        times: 7,
        beside: 1 << 20,
        seeds: || vec![Vec::new(), vec![9, 0, 1]],
        read: snapshot,
        dense: dense_snapshots,
    },
    Reader {
        name: "log",
        target: "log",
        times: 4,
        beside: 1 << 20,
        seeds: || vec![vec![0, 0, 0, 1]],
        read: log,
        dense: dense_logs,
    },
    #[cfg(feature = "driver")]
    super::remote::REMOTE,
    #[cfg(feature = "tls")]
    super::handshake::GREETING,
    #[cfg(feature = "zookeeper")]
    super::packets::REQUEST,
    #[cfg(feature = "zookeeper")]
    super::packets::CONNECTION,
];

fn frames() -> Vec<Vec<u8>> {
    bodies().map(|body| frame_of(body).encode().to_vec()).into()
}

/// Prepares a whole frame, with a corrected checksum.
fn frame(data: &[u8]) -> Reading {
    let (head, body) = match data.split_at_checked(head().len()) {
        Some((head, body)) => (Bytes::copy_from_slice(head), body),
        None => (head(), data),
    };
    let kind = u16::from_le_bytes([head[6], head[7]]);
    read_frame(sealed(&head, kind, body))
}

fn read_frame(bytes: Bytes) -> Reading {
    Reading::new(bytes.len(), move || drop(Frame::decode(&bytes, FRAME_BYTES_MAX)))
}

/// Prepares each kind of frame with a body of zeros, and a hello with many pins.
fn dense_frames(bytes: usize) -> Vec<Reading> {
    // A pin takes roughly 24 bytes.
    let pins = vec![Pin { node: NODE, incarnation: incarnation() }; just_grown(bytes / 24)];
    let kinds = frames().into_iter().map(|frame| u16::from_le_bytes([frame[6], frame[7]]));
    let zeros = |kind| sealed(&head(), kind, &vec![0; bytes]);
    let hello = frame_of(Body::Hello(hello(pins))).encode();
    kinds.map(zeros).chain([hello]).map(read_frame).collect()
}

/// Returns a number near `count` that is one more than a power of two. A vector that grows to this
/// length has just doubled its capacity, and so wastes the most memory.
fn just_grown(count: usize) -> usize {
    count.next_power_of_two() / 2 + 1
}

/// Prepares the entries of a Raft message.
fn message(data: &[u8]) -> Reading {
    let mut body = BytesMut::new();
    // The fields of `RaftRecord`: an append (kind 3) of term 1, with `data` as its entries. The
    // frame's own kind, 3 too, is that of Raft.
    for (tag, number) in [(1, 3), (2, 1)] {
        encode_key(tag, WireType::Varint, &mut body);
        encode_varint(number, &mut body);
    }
    encode_key(7, WireType::LengthDelimited, &mut body);
    encode_varint(data.len() as u64, &mut body);
    body.extend_from_slice(data);
    read_frame(sealed(&head(), 3, &body))
}

fn dense_messages(bytes: usize) -> Vec<Reading> {
    // Empty entries, entries with only an index and a term, and entries of one byte. Each starts
    // with its length, and the protobuf keys 16, 24 and 34 precede the term, the index and the
    // data.
    let items: [&[u8]; 3] = [&[0], &[4, 16, 1, 24, 1], &[7, 16, 1, 24, 1, 34, 1, 9]];
    items.map(|item| message(&item.repeat(bytes / item.len()))).into()
}

/// Prepares a log entry or, if the input is none, a batch of commands.
fn entry(data: &[u8]) -> Reading {
    let bytes = Bytes::copy_from_slice(data);
    Reading::new(bytes.len(), move || {
        let mut batch = match Entry::decode(bytes.clone()) {
            Ok(entry) => entry.commands,
            Err(_) => CommandBatch(bytes),
        };
        while batch.next_command().is_some() {}
    })
}

/// Prepares entries that each repeat one command: the largest transaction, a small one, and lists
/// of keep-alives.
fn dense_entries(bytes: usize) -> Vec<Reading> {
    let origin = Origin { node: NODE, boot_nonce: 5, counter: 1 };
    let identities = Identities::none();
    let path = Path::root();
    let looks = vec![Op::Exists { path }; TXN_OPS_MAX as usize];
    let many = Command::PlainTxn { origin, identities, txn: Txn::all(looks) };
    let session = SessionId::new(1).into_iter();
    let beat = |session| KeepAlive {
        session,
        lease: None,
        epoch: 0,
        number: 0,
        acked: 0,
        short_ttl_us: None,
    };
    let beats = |count| session.clone().map(beat).cycle().take(count).collect();
    // The first list is the longest valid one. The second fills the input, at about three bytes for
    // each keep-alive.
    let many_beats = [KEEP_ALIVES_MAX, bytes / 3].map(|count| Command::KeepAlives(beats(count)));
    let [few, more] = many_beats;
    let commands = [many, create("/a", 1), few, more].map(|it| it.encode());
    let repeated = commands.map(|it| vec![it.clone(); (bytes / it.len()).max(1)]);
    // The two times of the entry are arbitrary.
    repeated.map(|it| entry(&Entry::encode(1, 2, &it))).into()
}

/// Prepares a mutation of a real snapshot.
fn snapshot(data: &[u8]) -> Reading {
    read_snapshot(edited(real_snapshot(), data))
}

fn read_snapshot(bytes: Vec<u8>) -> Reading {
    let chunks: Vec<Bytes> = bytes.chunks(1 << 16).map(Bytes::copy_from_slice).collect();
    Reading::new(bytes.len(), move || {
        let mut decoder = Decoder::new(cluster());
        if chunks.into_iter().try_for_each(|chunk| decoder.feed(chunk)).is_ok() {
            drop(decoder.finish());
        }
    })
}

/// Prepares snapshots with many znodes, many sessions, and many znodes without data.
fn dense_snapshots(bytes: usize) -> Vec<Reading> {
    // This allows 100 bytes for each znode or session.
    let count = bytes as u64 / 100;
    let of = |more: fn(&mut Namespace, u64)| {
        let mut namespace = populated();
        (0..count).for_each(|number| more(&mut namespace, number));
        read_snapshot(snapshot_of(&namespace))
    };
    let nodes = of(|namespace, number| {
        // The counters start above those that `populated` has used.
        namespace.apply_and_notify(&create(&format!("/b/{number}"), 10 + number), |_, _| {});
    });
    let sessions = of(|namespace, number| {
        let origin = Origin { node: NODE, boot_nonce: 5, counter: number };
        let (secret, identities) = (Secret::from_bytes(seeded(number)).hash(), Identities::none());
        namespace.apply_and_notify(
            &Command::OpenSession { origin, secret, ttl_us: 1_000_000, identities },
            |_, _| {},
        );
    });
    let empty = of(|namespace, number| {
        let path = Path::new(&format!("/b/{number}")).unwrap_or_else(|_| Path::root()).into();
        let (mode, data) = (CreateMode::Persistent, Bytes::new());
        let txn = Op::Create { path, data, mode, acl: None }.into();
        let origin = Origin { node: NODE, boot_nonce: 5, counter: number };
        namespace.apply_and_notify(
            &Command::PlainTxn { origin, identities: Identities::none(), txn },
            |_, _| {},
        );
    });
    vec![nodes, sessions, empty]
}

/// Returns a secret that differs for each number. The offset is arbitrary.
fn seeded(number: u64) -> [u8; 16] {
    u128::from(number + 8).to_le_bytes()
}

/// Prepares a mutation of a real store.
fn log(data: &[u8]) -> Reading {
    let (fs, _) = real_store();
    damage(&fs, data);
    read_store(fs)
}

fn read_store(fs: MemoryFs) -> Reading {
    let folder = std::path::Path::new(super::samples::DIRECTORY);
    let names = fs.list(folder).unwrap_or_default();
    let sizes = names.iter().filter_map(|name| fs.contents(&folder.join(name)));
    let bytes = sizes.map(|bytes| bytes.len()).sum();
    Reading::new(bytes, move || drop(open(&fs)))
}

fn dense_logs(bytes: usize) -> Vec<Reading> {
    // `stored` takes the number of entries, the size of their data, and the entries in each write.
    // An entry takes 24 bytes in addition to its data, so one with 90 bytes takes 114.
    let small = stored(just_grown(bytes / 24) as u64, 0, 4096).0;
    vec![read_store(small), read_store(stored(bytes as u64 / 114, 90, 1024).0)]
}
