//! Valid frames, commands, states and stores, from which fuzz inputs are derived.
//!
//! The samples only have to be valid, so their indexes, terms, times and other numbers are
//! arbitrary unless a comment explains them.

use std::{
    path::Path as Directory,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;

use crate::{
    base::{
        config::Config,
        id::{Boot, ClusterId, Incarnation, NodeId, Origin, Secret, SessionId, StoreId, Zxid},
        op::{Check, ChildRange, CreateMode, Guard, Identities, List, Op, Txn},
        path::Path,
        release::Release,
    },
    core::{
        command::{Command, Entry},
        consensus::MembershipChange,
        namespace::{Encoder, Frozen, Namespace},
        node::{Restored, Write},
        wire::{
            Body, ChangeAsk, ChangeRefusal, Chunk, DigestReport, DurablePromise, EntryKind,
            Forward, Frame, HardState, Hello, LogEntry, Opening, Pin, RaftMessage, Refusal,
        },
    },
    storage::wal::{Fs, MemoryFs, Wal, WalError, WalOptions},
};

pub(super) fn cluster() -> ClusterId {
    ClusterId::named("fuzz")
}

pub(super) fn incarnation() -> Incarnation {
    Incarnation { store: StoreId::from_bytes([7; 16]), boot: Boot { counter: 1, nonce: 2 } }
}

/// Returns a frame with this kind and body, and a valid header and checksum, so that it reaches the
/// body's decoder. The other fields of the header are those of `head`.
///
/// The header has the kind at offset 6, the body's length at 72, and the checksum at 76.
pub(super) fn sealed(head: &[u8], kind: u16, body: &[u8]) -> Bytes {
    let mut bytes = head[..HEADER_BYTES].to_vec();
    bytes[6..8].copy_from_slice(&kind.to_le_bytes());
    bytes[72..76].copy_from_slice(&u32::try_from(body.len()).unwrap_or(u32::MAX).to_le_bytes());
    let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes[..76]), body);
    bytes[76..80].copy_from_slice(&crc.to_le_bytes());
    bytes.extend_from_slice(body);
    bytes.into()
}

/// Returns a valid frame header.
pub(super) fn head() -> Bytes {
    frame_of(Body::ReadIndex { context: [0; 16], is_deferrable: false, promise: None })
        .encode()
        .slice(..HEADER_BYTES)
}

/// Returns a frame from `NODE` to itself.
pub(super) fn frame_of(body: Body) -> Frame {
    Frame { cluster: cluster(), from: NODE, to: NODE, incarnation: incarnation(), body }
}

/// Returns one body of each kind.
pub(super) fn bodies() -> [Body; 20] {
    let bytes = create("/seed", 1).encode();
    let entry = LogEntry::new(9, 2, EntryKind::Normal, bytes.clone());
    // The kind 3 is raft's append.
    let message = RaftMessage { kind: 3, term: 2, entries: vec![entry], ..RaftMessage::default() };
    let promise = DurablePromise::default();
    let change = MembershipChange::AddLearner(NODE).encode(Bytes::from_static(&[3; 16]));
    let silent = [NODE].into();
    let why = ChangeRefusal { reason: 10, node: 1, number: 5, silent };
    [
        Body::Hello(hello(Vec::new())),
        Body::Refused { reason: Refusal::NotAMember, known: None, promise, answers: Some(5) },
        Body::Raft(message),
        Body::Forward(Forward { commands: bytes.clone(), term: 2, number: 1 }),
        Body::ReadIndex { context: [3; 16], is_deferrable: false, promise: None },
        Body::ReadIndexReply {
            context: [3; 16],
            index: 9,
            term: 2,
            stalled_bytes: None,
            permit: None,
        },
        Body::SnapshotOffer { index: 9, term: 2 },
        Body::SnapshotPull { index: 9, term: 2, offset: 512 },
        Body::SnapshotChunk(Chunk { index: 9, term: 2, offset: 0, bytes, crc: Some(4) }),
        Body::SnapshotStaged { index: 9, term: 2, crc: 4 },
        Body::DigestReport(DigestReport { index: 9, version: 1, digest: 5 }),
        Body::DigestAsk { index: 9 },
        Body::MarksAsk { after: Zxid::new(2) },
        Body::Marks { after: Zxid::ZERO, items: vec![(Zxid::new(1), 6), (Zxid::new(3), 7)] },
        Body::StateAsk { index: 9 },
        Body::StateOffer { index: 9, term: 2 },
        Body::ChangeAsk(ChangeAsk { change, term: 2, number: 2, force: true }),
        Body::ChangeRefused { context: [3; 16], why: Some(why) },
        Body::TransferAsk { to: NODE, term: 2, number: 3 },
        Body::PeerProbe(crate::core::wire::PeerProbe {
            lineage: crate::base::id::Lineage::from_bytes([1; 16]),
            is_response: false,
            is_restored: true,
            is_joining: false,
            only_joins: false,
            asks_to_found: false,
            lacks_leader: true,
            keeps_learner: false,
        }),
    ]
}

/// Returns a hello with these pins, each of which names the store of one member.
pub(super) fn hello(pins: Vec<Pin>) -> Hello {
    Hello {
        bootstrap: 3,
        founder: true,
        founded: false,
        pins,
        reply: true,
        opening: Opening::default(),
        receiver: Some(incarnation().store),
        release: Release::OWN,
        disk_full: true,
        member_since_ms: 7,
        agrees: true,
        answers: Some(5),
    }
}

/// Returns log entries: one for each command, and one with all commands.
pub(super) fn entries() -> Vec<Vec<u8>> {
    // This is the session that `populated` has opened. The ids and paths here are all valid, so no
    // `Option` below is empty.
    let session = SessionId::new(1);
    let set = |path: Path| Op::Set { path, data: Bytes::from_static(b"new"), version: Some(0) };
    let mut commands = vec![create("/a/b", 7), create("/a/b/c", 8)];
    commands.extend(session.zip(some_path()).map(|(session, path)| {
        let (epoch, seq, acked) = (1, 1, 0);
        Command::SessionTxn { session, epoch, seq, acked, txn: set(path).into() }
    }));
    commands.extend(session.map(|it| Command::Expire { lease: it.lease() }));
    commands.extend(session.zip(Path::new("/a/p/q").ok()).into_iter().flat_map(
        |(session, path)| {
            let put = Op::Put { path: path.clone(), data: Bytes::from_static(b"new") };
            let delete = Op::DeleteIfPresent { path };
            let txns =
                [put.clone().into(), delete.clone().into(), Txn::all([put]).or_else([delete])];
            txns.map(|txn| Command::SessionTxn { session, epoch: 1, seq: 2, acked: 0, txn })
        },
    ));
    commands.push(Command::ReapUnused { paths: Vec::from_iter(some_path()), since: Zxid::new(9) });
    commands.push(Command::CompareStates { index: 9, version: 1, digest: 5 });
    let parts: Vec<Bytes> = commands.iter().map(Command::encode).collect();
    let one = |part: &Bytes| Entry::encode(1, 2, std::slice::from_ref(part)).to_vec();
    let mut seeds: Vec<_> = parts.iter().map(one).collect();
    seeds.push(Entry::encode(50_000, 1_000, &parts).to_vec());
    seeds.extend(session.zip(some_path()).map(|(session, path)| one(&ranges(session, path))));
    seeds
}

/// Returns a command with ranges, leased puts and a guard that accepts a missing znode.
fn ranges(session: SessionId, path: Path) -> Bytes {
    let check = Check::AbsentOr(Box::new(Check::Exists(true)));
    let txn = Txn::all([
        Op::GetIfPresent { path: path.clone() },
        Op::List(List::of(Path::root()).start("a").end("b").after("a/a").recursive().with_count()),
        Op::DeleteRange(ChildRange::of(path.clone()).start("a").end("z").limit(100)),
        Op::PutWithTtl { path: path.clone(), data: Bytes::new(), ttl: CreateMode::TTL_MAX },
        Op::PutLeased { path: path.clone(), data: Bytes::new(), lease: Some(session.lease()) },
    ]);
    let txn = txn.guard(Guard { path, check });
    Command::SessionTxn { session, epoch: 1, seq: 1, acked: 0, txn }.encode()
}

/// Returns a state with a session, ephemeral and sequential znodes, and a history.
pub(super) fn populated() -> Namespace {
    static STATE: OnceLock<Frozen> = OnceLock::new();
    Namespace::from_frozen(STATE.get_or_init(|| populate().freeze()).clone())
}

/// Builds that state by applying commands.
fn populate() -> Namespace {
    let parameters = match Config::founding(cluster(), NODE, [NODE]).build() {
        Ok(config) => config.parameters(),
        Err(error) => panic!("the defaults are valid: {error}"),
    };
    let mut namespace = Namespace::new(parameters);
    // The arguments are the advance of the replicated clock in microseconds, and the wall clock in
    // milliseconds.
    namespace.begin_entry(10_000, 1_000);
    let secret = Secret::from_bytes([7; 16]).hash();
    let (origin, identities) = (origin(1), Identities::none());
    namespace.apply_and_notify(
        &Command::OpenSession { origin, secret, ttl_us: 1_000_000, identities },
        |_, _| {},
    );
    for (counter, name) in (2..).zip(["/a", "/a/x", "/b", "/b/y", "/b/y/z"]) {
        namespace.apply_and_notify(&create(name, counter), |_, _| {});
    }
    if let (Some(session), Some(path)) = (SessionId::new(1), some_path()) {
        let (mode, data) = (CreateMode::EphemeralSequential, Bytes::from_static(b"mine"));
        let txn = Op::Create { path: path.into(), data, mode, acl: None }.into();
        namespace.apply_and_notify(
            &Command::SessionTxn { session, epoch: 1, seq: 1, acked: 0, txn },
            |_, _| {},
        );
    }
    namespace
}

/// Returns a command that creates the znode `name`. `counter` must differ between commands, or they
/// count as repeats.
pub(super) fn create(name: &str, counter: u64) -> Command {
    let (origin, txn) = (origin(counter), create_txn(name));
    Command::PlainTxn { origin, identities: Identities::none(), txn }
}

pub(super) fn create_txn(name: &str) -> Txn {
    let path = Path::new(name).unwrap_or_else(|_| Path::root()).into();
    let (mode, data) = (CreateMode::Persistent, Bytes::from_static(b"value"));
    Op::Create { path, data, mode, acl: None }.into()
}

fn origin(counter: u64) -> Origin {
    Origin { node: NODE, boot_nonce: 5, counter }
}

/// Returns a path that the `populated` state has.
fn some_path() -> Option<Path> {
    Path::new("/a/x").ok()
}

/// Returns the snapshot of the [`populated`] state.
pub(super) fn real_snapshot() -> &'static [u8] {
    static BYTES: OnceLock<Vec<u8>> = OnceLock::new();
    BYTES.get_or_init(|| snapshot_of(&populated()))
}

pub(super) fn snapshot_of(namespace: &Namespace) -> Vec<u8> {
    // The encoder stores the members and the removed ids without interpreting them.
    let (members, removed) = (Bytes::from_static(b"members"), Bytes::new());
    let mut encoder = Encoder::new(namespace.freeze(), cluster(), members, removed);
    let chunks: Vec<Bytes> = std::iter::from_fn(|| encoder.next_chunk(1 << 16)).collect();
    chunks.concat()
}

/// Applies `edits` to a copy of `real`. Each has three bytes: two for a position, and a new value.
pub(super) fn edited(real: &[u8], edits: &[u8]) -> Vec<u8> {
    let mut bytes = real.to_vec();
    for edit in edits.chunks_exact(3) {
        let at = usize::from(u16::from_le_bytes([edit[0], edit[1]])) % bytes.len();
        bytes[at] = edit[2];
    }
    bytes
}

/// Returns a store with 12 entries on a new disk, and those entries.
pub(super) fn real_store() -> (MemoryFs, &'static [LogEntry]) {
    static STORE: OnceLock<(MemoryFs, Vec<LogEntry>)> = OnceLock::new();
    let (fs, written) = STORE.get_or_init(|| stored(12, 90, 3));
    (fs.fork(), written)
}

/// Returns a store with `entries` entries of `bytes` bytes each, written in batches of `batch`.
pub(super) fn stored(entries: u64, bytes: usize, batch: usize) -> (MemoryFs, Vec<LogEntry>) {
    let fs = MemoryFs::new();
    let entry = |index| LogEntry::new(index, 1, EntryKind::Normal, vec![index as u8; bytes].into());
    let written: Vec<LogEntry> = (1..=entries).map(entry).collect();
    let mut wal = match open(&fs) {
        Ok((wal, _)) => wal,
        Err(error) => panic!("an empty disk: {error}"),
    };
    for part in written.chunks(batch) {
        // The term and the vote are 1, and each write commits the entries before it.
        let hard_state = Some(HardState::new(1, 1, part[0].index - 1));
        let write = Write { entries: part.to_vec(), hard_state, ..Write::default() };
        assert!(wal.persist(&write).is_ok(), "the disk is sound");
    }
    drop(wal);
    (fs, written)
}

/// Opens the store with small segments, and with a fixed seed in place of random bytes.
pub(super) fn open(fs: &MemoryFs) -> Result<(Wal, Restored), WalError> {
    let mut options = WalOptions::default();
    (options.entropy, options.segment_bytes) = (Some([7; 32]), 4096);
    let fs: Arc<dyn Fs> = Arc::new(fs.clone());
    Wal::open_on(fs, Directory::new(DIRECTORY), cluster(), NODE, options)
}

/// Applies `edits` to the files. Each has four bytes: a file, two for a position, and a new value.
pub(super) fn damage(fs: &MemoryFs, edits: &[u8]) {
    let names = fs.list(Directory::new(DIRECTORY)).unwrap_or_default();
    for edit in edits.chunks_exact(4) {
        let file = Directory::new(DIRECTORY).join(&names[usize::from(edit[0]) % names.len()]);
        if let Some(mut bytes) = fs.contents(&file).filter(|bytes| !bytes.is_empty()) {
            let at = usize::from(u16::from_le_bytes([edit[1], edit[2]])) % bytes.len();
            bytes[at] = edit[3];
            fs.put(&file, &bytes);
        }
    }
}

/// The directory of the store.
pub(super) const DIRECTORY: &str = "/log";
pub(super) const HEADER_BYTES: usize = crate::core::wire::HEADER_BYTES;
pub(super) const NODE: NodeId = match NodeId::new(1) {
    Some(id) => id,
    None => panic!("1 is an id"),
};
