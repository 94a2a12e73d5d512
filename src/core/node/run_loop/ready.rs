//! The types that a node exchanges with its caller: a batch of messages, writes and outputs
//! ([`Ready`]), the token that confirms a write, and the state that a store returns after a restart
//! ([`Restored`]).

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;

use crate::{
    base::{
        id::{Boot, NodeId, StoreId},
        item::put_delimited,
    },
    core::{
        node::{Event, ReplayBacklog},
        request::Output,
        wire::{HardState, LogEntry, Pin},
    },
};

/// A batch of work returned by a node.
///
/// Process it in this order: send the messages, persist the write, [`confirm`] it, and handle the
/// events and outputs.
///
/// A batch contains a write or outputs, never both, so that a response does not wait for the fsync
/// of a later write.
///
/// [`confirm`]: crate::node::Node::confirm
#[derive(Debug, Default)]
#[non_exhaustive]
#[must_use = "a drained Ready that is dropped loses its events and poisons the node"]
pub struct Ready {
    /// Messages that may be sent immediately.
    pub messages: Vec<Message>,
    /// A write, and the token to return once it is durable.
    pub write: Option<(Write, Token)>,
    /// The results of the node's [calls](crate::node::Node#calls), and their later changes.
    pub events: Vec<Event>,
    /// The responses to [requests](crate::node::Node::submit) and the events of their watches, in
    /// apply order. An application that makes only calls can ignore these.
    pub outputs: Vec<Output>,
    /// Obsolete state that may be expensive to drop. Drop it on another thread.
    pub garbage: Garbage,
}

/// A message for another member. Its contents are opaque to the transport.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message {
    /// The recipient.
    pub to: NodeId,
    /// The encoded frame.
    pub bytes: Bytes,
}

impl Message {
    pub(crate) fn new(to: NodeId, bytes: Bytes) -> Self {
        Self { to, bytes }
    }
}

impl fmt::Debug for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Message(to {}, {} bytes)", self.to, self.bytes.len())
    }
}

/// State that must survive a crash. Persist the parts in the order of the fields.
///
/// After a crash, either all parts or a prefix of them must be durable. A torn part must be treated
/// as absent. Later releases may add parts, so prefer a [`Store`](crate::store::Store), which keeps
/// opaque records, to interpreting the fields.
#[derive(Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Write {
    /// Operations on the staged snapshot, in order. At most one snapshot is staged at a time.
    pub snapshot: Vec<SnapshotWrite>,
    /// Replaces the member's local record, which is opaque to the log.
    pub local: Option<Bytes>,
    /// Entries to append. They replace all existing entries from the first one's index onwards.
    pub entries: Vec<LogEntry>,
    /// Replaces the hard state.
    pub hard_state: Option<HardState>,
    /// Entries up to this index are covered by the installed snapshot and may be dropped.
    pub compact_to: Option<u64>,
}

impl Write {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns `true` if, apart from entries and hard state, the write only adds bytes to a
    /// snapshot that is not in use yet.
    pub(crate) fn only_stages(&self) -> bool {
        self.local.is_none()
            && self.compact_to.is_none()
            && self.snapshot.iter().all(SnapshotWrite::only_stages)
    }

    /// Returns `true` if the write has steps of a snapshot whose entries the log still has, and
    /// nothing on which a message could depend. Such a write need not block the node.
    ///
    /// `entries` is not checked, because the node asks before it adds Raft's state to the write.
    pub(in crate::core::node) fn only_takes_snapshot(&self) -> bool {
        let has_state = self.local.is_some() || self.hard_state.is_some();
        let resets_or_discards = self.snapshot.iter().any(|step| {
            matches!(step, SnapshotWrite::Install { reset_log: true, .. } | SnapshotWrite::Discard)
        });
        !has_state && !self.snapshot.is_empty() && !resets_or_discards
    }

    /// Returns `true` if [`append`](Self::append) may merge `next` into this write.
    ///
    /// Both writes must consist of entries and an optional hard state, the entries must be
    /// consecutive, and their total size must fit in one write. This write may also stage snapshot
    /// bytes.
    pub fn takes(&self, next: &Self) -> bool {
        let Some(last) = self.entries.last() else { return false };
        let Some(first) = next.entries.first() else { return false };
        self.only_stages()
            && next.only_stages()
            && next.snapshot.is_empty()
            && last.index.checked_add(1) == Some(first.index)
            && self.entry_data_bytes() + next.entry_data_bytes() <= APPEND_BYTES_MAX
    }

    fn entry_data_bytes(&self) -> usize {
        self.entries.iter().map(|entry| entry.data.len()).sum()
    }

    /// Merges the next write into this one, so that they share an fsync. Afterwards, return both
    /// tokens in order. Call this only if [`takes`](Self::takes) returns `true`.
    pub fn append(&mut self, next: Self) {
        self.entries.extend(next.entries);
        self.hard_state = next.hard_state.or(self.hard_state);
    }
}

/// The maximum size of the entries in a merged write.
const APPEND_BYTES_MAX: usize = 16 << 20;

impl fmt::Debug for Write {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let range = self.entries.first().zip(self.entries.last());
        f.debug_struct("Write")
            .field("snapshot", &self.snapshot)
            .field("local", &self.local.as_ref().map(Bytes::len))
            .field("entries", &range.map(|(first, last)| first.index..=last.index))
            .field("hard_state", &self.hard_state)
            .field("compact_to", &self.compact_to)
            .finish()
    }
}

/// One step of staging and installing a snapshot.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum SnapshotWrite {
    /// Starts staging a snapshot, and discards any previously staged one.
    Begin {
        /// The index of the last entry that the snapshot covers.
        index: u64,
        /// The term of that entry.
        term: u64,
    },
    /// Appends bytes to the snapshot that `Begin` started, which is not installed yet.
    Chunk {
        /// The offset of the bytes, which always equals the length staged so far.
        offset: u64,
        /// The bytes to append.
        bytes: Bytes,
    },
    /// Completes the staged snapshot. From now on, it must survive a crash.
    Finish {
        /// The total length, in bytes.
        length: u64,
        /// The CRC32C of the whole snapshot.
        crc: u32,
    },
    /// Atomically makes the finished snapshot the current one.
    Install {
        /// The index of the last entry that the snapshot covers.
        index: u64,
        /// The term of that entry.
        term: u64,
        /// Whether to discard the whole log, because the snapshot came from a leader and the log
        /// continues after it. Otherwise entries are kept until `compact_to` releases them.
        reset_log: bool,
    },
    /// Discards the staged snapshot.
    Discard,
}

impl SnapshotWrite {
    /// Returns `true` if the step only starts or extends a snapshot that is not complete yet.
    fn only_stages(&self) -> bool {
        matches!(self, Self::Begin { .. } | Self::Chunk { .. })
    }
}

impl fmt::Debug for SnapshotWrite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Begin { index, term } => write!(f, "Begin({index}, term {term})"),
            Self::Chunk { offset, bytes } => write!(f, "Chunk({} at {offset})", bytes.len()),
            Self::Finish { length, crc } => write!(f, "Finish({length} bytes, crc {crc:08x})"),
            Self::Install { index, reset_log, .. } => {
                write!(f, "Install({index}, reset_log {reset_log})")
            }
            Self::Discard => f.write_str("Discard"),
        }
    }
}

/// The state that a log recovers when it is opened.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[doc(alias("Recovered"))]
pub struct Restored {
    /// The store's id, generated randomly when the store was created.
    pub store: StoreId,
    /// The current boot. It must be durable before the node sends any message.
    pub boot: Boot,
    /// The last hard state, or `None` in a new store.
    pub hard_state: Option<HardState>,
    /// The last value of [`Write::local`].
    pub local: Option<Bytes>,
    /// The current snapshot, or `None` in a new store.
    pub snapshot: Option<RestoredSnapshot>,
    /// The consecutive log entries, up to the first gap. Entries at or below the snapshot's index
    /// may be missing, and so may committed ones with
    /// [`WalOptions::stream_entries`](crate::wal::WalOptions::stream_entries).
    pub entries: Vec<LogEntry>,
    /// The entries between the snapshot and `entries`, if they were not loaded.
    pub(crate) backlog: Option<ReplayBacklog>,
    /// The size of the largest record that the store accepts.
    pub(crate) record_bytes_max: usize,
    /// Whether a damaged last batch, which may have been acknowledged, was truncated. If so, the
    /// node must not vote until it has caught up.
    pub tail_cut: bool,
}

impl Restored {
    /// Creates the state of a new, empty store.
    pub fn new(store: StoreId, boot: Boot) -> Self {
        Self {
            store,
            boot,
            hard_state: None,
            local: None,
            snapshot: None,
            entries: Vec::new(),
            backlog: None,
            record_bytes_max: usize::MAX,
            tail_cut: false,
        }
    }

    /// Returns `true` if the store belongs to a member that joins or has joined its cluster. Such a
    /// store must be opened with [`Config::joining`](crate::Config::joining).
    pub fn is_joiner(&self) -> bool {
        self.local_record().is_some_and(|local_record| !local_record.founder)
    }

    /// Converts the store of a founder that has not bootstrapped its cluster into that of a member
    /// that joins. Has no effect on any other store.
    ///
    /// Call this before opening the node with [`Config::joining`](crate::Config::joining), if it
    /// has reported [`Waiting::RestoredPeer`](crate::status::Waiting::RestoredPeer).
    pub fn abandon_bootstrap(&mut self) {
        let Some(mut local_record) = self.local_record() else { return };
        // `founded` is set once the bootstrap has completed.
        if !local_record.founder || local_record.founded {
            return;
        }
        let Ok(pins) = Pin::decode_all(local_record.pins.clone()) else { return };

        // Keep only the pin of this store, because peers may know its earlier boots. The pins of
        // the peers are dropped, because their stores may have been replaced.
        let mut own_pin = Vec::new();
        for pin in pins.into_iter().filter(|pin| pin.incarnation.store == self.store) {
            put_delimited(&mut own_pin, &pin.to_proto());
        }
        local_record.pins = own_pin.into();
        local_record.founder = false;
        self.local = Some(prost::Message::encode_to_vec(&local_record).into());
    }

    /// Returns whether the store has nothing but the snapshot with which a founder starts.
    pub(super) fn has_only_bootstrap(&self) -> bool {
        let index = self.snapshot.as_ref().map(|snapshot| snapshot.index);
        index == Some(super::open::FOUNDING.index) && self.entries.is_empty()
    }

    /// Decodes the local record. Returns `None` if there is none, or if it is malformed.
    pub(in crate::core::node) fn local_record(&self) -> Option<crate::base::proto::LocalRecord> {
        prost::Message::decode(self.local.clone()?).ok()
    }
}

#[cfg(feature = "driver")]
impl Restored {
    /// Returns whether this is a founder's store, or `None` if no node has used it yet.
    #[cfg(feature = "tcp")]
    pub(crate) fn is_of_founder(&self) -> Option<bool> {
        self.local_record().map(|local_record| local_record.founder)
    }

    /// Returns `true` if the store holds cluster state. Otherwise it can be discarded without loss.
    pub fn has_state(&self) -> bool {
        match self.local_record() {
            // A founder stores its initial snapshot before the bootstrap completes, so a snapshot
            // proves nothing.
            Some(local_record) if local_record.founder => local_record.founded,
            // A founder that has abandoned its bootstrap still has the snapshot of that bootstrap.
            Some(_) if self.has_only_bootstrap() => false,
            _ => self.snapshot.is_some() || !self.entries.is_empty(),
        }
    }
}

/// A snapshot read back from a store.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoredSnapshot {
    /// The index of the last entry that the snapshot covers.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// The snapshot's bytes, in order, split at arbitrary offsets. Their checksum has been
    /// verified.
    pub chunks: Vec<Bytes>,
}

impl RestoredSnapshot {
    /// Creates a snapshot from its position and chunks.
    pub fn new(index: u64, term: u64, chunks: Vec<Bytes>) -> Self {
        Self { index, term, chunks }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.chunks.iter().map(Bytes::len).sum()
    }
}

impl fmt::Debug for RestoredSnapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RestoredSnapshot({}, term {}, {} bytes)", self.index, self.term, self.bytes())
    }
}

/// A single-use handle for confirming that a [`Write`] is durable.
///
/// Only a node can create a token. It cannot be cloned, and must be returned. Dropping it stops the
/// node, because the contents of the disk are then unknown.
#[must_use = "a dropped token poisons the node"]
pub struct Token {
    pub(crate) node: NodeId,
    pub(crate) boot: Boot,
    /// The number of the write within that boot.
    pub(crate) number: u64,
    /// The node's flag, which is set if the token is dropped before it is spent.
    dropped: Arc<AtomicBool>,
    spent: bool,
}

impl Token {
    pub(crate) fn new(node: NodeId, boot: Boot, number: u64, dropped: Arc<AtomicBool>) -> Self {
        Self { node, boot, number, dropped, spent: false }
    }

    /// Consumes the token without stopping the node.
    pub(crate) fn spend(mut self) {
        self.spent = true;
    }
}

impl Drop for Token {
    fn drop(&mut self) {
        if !self.spent {
            self.dropped.store(true, Ordering::Release);
        }
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Token({:?}, boot {}, write {})", self.node, self.boot.counter, self.number)
    }
}

/// Obsolete state, to be dropped on a thread where that does not delay the run loop.
#[derive(Default)]
#[must_use = "dropping it here may take long; hand it to another thread"]
pub struct Garbage {
    pub(crate) items: Vec<Box<dyn std::any::Any + Send>>,
}

impl Garbage {
    /// Returns `true` if there is nothing to drop.
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    /// Takes over `old`, if there is a value.
    pub(crate) fn add<T: std::any::Any + Send>(&mut self, old: Option<T>) {
        if let Some(old) = old {
            self.items.push(Box::new(old));
        }
    }
}

impl fmt::Debug for Garbage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Garbage({})", self.items.len())
    }
}
