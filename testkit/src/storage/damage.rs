//! Corruption of durable data: flipped bits, truncated files, and zeroed or swapped sectors. A
//! damaged store must either fail with a typed error and leave its files unchanged, or recover a
//! known prefix of its log.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use quorate::{
    LogEntry,
    node::{Node, Restored, RestoredSnapshot},
    wal::{Fs, MemoryFs, Wal, WalError},
};

use super::{
    model::Model,
    script::{Plan, Script, Step, dir},
};

/// A closed store, and its contents with and without the last batch.
pub struct Store {
    plan: Plan,
    segment_bytes: u64,
    fs: MemoryFs,
    whole: Model,
    before: Model,
    old: BTreeMap<u64, LogEntry>,
    /// The file of the last batch, and the offsets of its start and end.
    last: (PathBuf, usize, usize),
    files: Vec<(PathBuf, Vec<u8>)>,
    snapshot: RestoredSnapshot,
    /// Whether the store has been reopened, so that its manifest covers the last batch.
    sealed: bool,
    /// The checksum of the state in the snapshot.
    state: u32,
}

/// The outcomes of the tested cases.
#[derive(Clone, Copy, Debug, Default)]
pub struct Report {
    pub cases: u64,
    /// Cases that gave a typed error.
    pub refused: u64,
    /// Cases in which no data was affected.
    pub whole: u64,
    /// Cases in which the last batch was truncated, and the store reported it.
    pub cut: u64,
    /// Cases in which the last batch lost whole sectors, and so looks like a torn write.
    pub torn: u64,
}

impl Report {
    pub fn add(&mut self, other: &Self) {
        self.cases += other.cases;
        self.refused += other.refused;
        self.whole += other.whole;
        self.cut += other.cut;
        self.torn += other.torn;
    }
}

/// The outcome of one case.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Found {
    Refused,
    Whole,
    Cut,
    Torn,
}

impl Store {
    /// Replays a script until the log and the snapshot each have at least `bytes_min` bytes,
    /// counting only sectors in use, and returns that store.
    pub fn of(script: &Script, segment_bytes: u64, bytes_min: usize) -> Self {
        let fs = MemoryFs::new();
        let (mut wal, _) = script.plan.open(&fs, segment_bytes).expect("a sound disk");
        let (mut model, mut old) = (Model::default(), BTreeMap::new());
        for step in &script.steps {
            let Step::Write { write, .. } = step else {
                drop(wal);
                wal = script.plan.open(&fs, segment_bytes).expect("a sound disk").0;
                continue;
            };
            let states = model.through(write, &mut old);
            wal.persist(write).expect("a sound disk");
            let plain = write.snapshot.is_empty() && write.compact_to.is_none();
            let whole = states.last().expect("there is one").clone();
            let before = std::mem::replace(&mut model, whole);
            // Delay the chores, because they delete files that could be damaged.
            let status = wal.status();
            if status.segments > SEGMENTS_MAX || write.compact_to.is_some() {
                run_chores(&mut wal);
            }
            if !plain || write.entries.is_empty() || status.snapshot_index <= 1 {
                continue;
            }
            if log_bytes(&fs) >= bytes_min && snapshot_bytes(&fs) >= bytes_min {
                drop(wal);
                let models = [before, model];
                return Self::new(script, segment_bytes, &fs, models, old);
            }
        }
        panic!("the files never reach the requested size");
    }

    fn new(
        script: &Script,
        segment_bytes: u64,
        fs: &MemoryFs,
        [before, whole]: [Model; 2],
        old: BTreeMap<u64, LogEntry>,
    ) -> Self {
        let plan = script.plan;
        let restored = plan.open(&fs.fork(), segment_bytes).expect("a sound disk").1;
        assert!(whole.is(&restored, &old), "the store is what was written");
        let snapshot = restored.snapshot.expect("there is one");
        let state = script.states[&snapshot.index];
        let files = files(fs);
        let (path, bytes) = files.iter().rfind(|it| is_log(&it.0)).expect("there is a log");
        let at = *batches(bytes).last().expect("there is a batch");
        let last = (path.clone(), at, end_of(bytes));
        let fs = fs.fork();
        let sealed = false;
        Self { plan, segment_bytes, fs, whole, before, old, last, files, snapshot, sealed, state }
    }

    /// Reopens the store, after which no part of its log may be truncated.
    pub fn sealed(mut self) -> Self {
        self.open(&self.fs).expect("a sound disk");
        self.files = files(&self.fs);
        self.sealed = true;
        self
    }

    /// Returns the sizes of the log and the snapshot, in bytes.
    pub fn sizes(&self) -> (usize, usize) {
        (log_bytes(&self.fs), snapshot_bytes(&self.fs))
    }

    /// Returns the number of cases, for the files and for the state in the snapshot.
    pub fn cases(&self) -> u64 {
        let files = self.files.iter().map(|(path, sound)| changes(path, sound).len());
        let bits = self.snapshot.chunks.iter().map(|chunk| chunk.len() * 8);
        files.chain(bits).sum::<usize>() as u64
    }

    /// Tests every `stride`-th case of shard `share.0` of `share.1`. Panics if a wrong state is
    /// recovered.
    pub fn damage(&self, stride: u64, share: (u64, u64), done: &AtomicU64) -> Report {
        let mut report = Report::default();
        let mut number = 0;
        for (path, sound) in &self.files {
            for change in changes(path, sound) {
                number += 1;
                if number % stride != 0 || number / stride % share.1 != share.0 {
                    continue;
                }
                done.fetch_add(1, Ordering::Relaxed);
                report.cases += 1;
                let bytes = change.of(sound);
                if bytes == *sound {
                    report.whole += 1;
                    continue;
                }
                match self.check(path, bytes, change) {
                    Found::Refused => report.refused += 1,
                    Found::Whole => report.whole += 1,
                    Found::Cut => report.cut += 1,
                    Found::Torn => report.torn += 1,
                }
            }
        }
        report
    }

    fn open(&self, fs: &MemoryFs) -> Result<(Wal, Restored), WalError> {
        self.plan.open(fs, self.segment_bytes)
    }

    fn check(&self, path: &Path, bytes: Vec<u8>, change: Change) -> Found {
        let what = || format!("{}: {change:?}", path.display());
        let fs = self.fs.fork();
        fs.put(path, &bytes);
        let mut restored = match self.open(&fs) {
            Ok((_, restored)) => restored,
            Err(error) => {
                let typed = matches!(
                    error,
                    WalError::Corrupt { .. } | WalError::Version { .. } | WalError::Missing { .. }
                );
                assert!(typed, "{}: {error}", what());
                assert_eq!(fs.contents(path), Some(bytes), "{}: touched", what());
                return Found::Refused;
            }
        };
        let cut = std::mem::take(&mut restored.tail_cut);
        if cut {
            let (_, again) = self.open(&fs).expect("it was opened before");
            assert!(again.tail_cut, "{}: the truncation must still be reported", what());
        }
        if self.whole.is(&restored, &self.old) {
            return Found::Whole;
        }
        let prefix = !self.sealed && self.before.is(&restored, &self.old);
        assert!(prefix, "{}: {restored:#?}", what());
        if cut {
            return Found::Cut;
        }
        // A lost sector cannot be distinguished from one that was never written.
        let (last, from, to) = &self.last;
        let lost = change.is_of_sectors() && path == last.as_path() && change.touches(*from, *to);
        assert!(lost, "{}: an acknowledged batch was lost without an error", what());
        Found::Torn
    }

    /// Flips every `stride`-th bit of the snapshot's state before its checksum is computed, to test
    /// the validation of the contents.
    pub fn damage_state(&self, stride: u64, share: (u64, u64), done: &AtomicU64) -> Report {
        let mut report = Report::default();
        let bytes = self.snapshot.chunks.concat();
        let mut sound = self.open(&self.fs.fork()).expect("a sound disk").1;
        let (index, term) = (self.snapshot.index, self.snapshot.term);
        sound.entries.clear();
        sound.hard_state.iter_mut().for_each(|it| it.commit = index);
        let step = (stride * share.1) as usize;
        for bit in ((stride * share.0) as usize..bytes.len() * 8).step_by(step) {
            done.fetch_add(1, Ordering::Relaxed);
            report.cases += 1;
            let mut bytes = bytes.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let chunks = vec![Bytes::from(bytes)];
            let mut restored = sound.clone();
            restored.snapshot = Some(RestoredSnapshot::new(index, term, chunks));
            match Node::open(self.plan.config(), restored) {
                Err(_) => report.refused += 1,
                Ok(node) => {
                    assert_eq!(node.image().checksum(), self.state, "bit {bit}");
                    report.whole += 1;
                }
            }
        }
        report
    }
}

/// One kind of damage at one position.
#[derive(Clone, Copy, Debug)]
enum Change {
    Flip {
        bit: usize,
    },
    Byte {
        at: usize,
        to: u8,
    },
    Cut {
        length: usize,
    },
    Zero {
        sector: usize,
    },
    Swap {
        one: usize,
        other: usize,
    },
    Copy {
        from: usize,
        to: usize,
    },
    /// Swaps two batches, given by number.
    Batches {
        one: usize,
        other: usize,
    },
}

impl Change {
    fn of(self, sound: &[u8]) -> Vec<u8> {
        let mut bytes = sound.to_vec();
        match self {
            Self::Flip { bit } => bytes[bit / 8] ^= 1 << (bit % 8),
            Self::Byte { at, to } => bytes[at] = to,
            Self::Cut { length } => bytes.truncate(length),
            Self::Zero { sector } => bytes[sector * 512..][..512].fill(0),
            Self::Swap { one, other } => {
                bytes[one * 512..][..512].copy_from_slice(&sound[other * 512..][..512]);
                bytes[other * 512..][..512].copy_from_slice(&sound[one * 512..][..512]);
            }
            Self::Copy { from, to } => {
                bytes[to * 512..][..512].copy_from_slice(&sound[from * 512..][..512]);
            }
            Self::Batches { one, other } => {
                let mut starts = batches(sound);
                let end = end_of(sound);
                starts.push(end);
                let batch = |nth: usize| &sound[starts[nth]..starts[nth + 1]];
                let mut order: Vec<usize> = (0..starts.len() - 1).collect();
                order.swap(one, other);
                let all = order.into_iter().map(batch).collect::<Vec<_>>().concat();
                bytes[starts[0]..end].copy_from_slice(&all);
            }
        }
        bytes
    }

    fn is_of_sectors(self) -> bool {
        !matches!(self, Self::Flip { .. } | Self::Byte { .. } | Self::Cut { .. })
    }

    /// Returns whether the change affects a byte between `from` and `to`.
    fn touches(self, from: usize, to: usize) -> bool {
        let inside = |sector: usize| (from..to).contains(&(sector * 512));
        match self {
            Self::Flip { bit } => (from..to).contains(&(bit / 8)),
            Self::Byte { at, .. } => (from..to).contains(&at),
            Self::Cut { length } => length < to,
            Self::Zero { sector } | Self::Copy { to: sector, .. } => inside(sector),
            Self::Swap { one, other } => inside(one) || inside(other),
            Self::Batches { .. } => true,
        }
    }
}

/// Returns all changes to test on one file.
fn changes(path: &Path, sound: &[u8]) -> Vec<Change> {
    let mut all: Vec<Change> = (0..sound.len() * 8).map(|bit| Change::Flip { bit }).collect();
    for at in 0..sound.len() {
        all.push(Change::Cut { length: at });
        all.extend([0, 0xff].map(|to| Change::Byte { at, to }));
    }
    let sectors = sound.len() / 512;
    for one in 0..sectors {
        all.push(Change::Zero { sector: one });
        for other in 0..sectors {
            if one < other {
                all.push(Change::Swap { one, other });
            }
            if one != other {
                all.push(Change::Copy { from: one, to: other });
            }
        }
    }
    if is_log(path) {
        let count = batches(sound).len();
        for one in 0..count {
            all.extend((one + 1..count).map(|other| Change::Batches { one, other }));
        }
    }
    all
}

/// Returns the segments, the snapshots and the manifest.
fn files(fs: &MemoryFs) -> Vec<(PathBuf, Vec<u8>)> {
    let names = fs.list(dir()).expect("a sound disk");
    let counts = |name: &&String| {
        is_log(&dir().join(name)) || name.ends_with(".snap") || *name == "MANIFEST"
    };
    let read = |name: &String| {
        let path = dir().join(name);
        let bytes = fs.contents(&path).expect("it is there");
        (path, bytes)
    };
    names.iter().filter(counts).map(read).collect()
}

fn is_log(path: &Path) -> bool {
    path.file_name().and_then(|name| name.to_str()).is_some_and(|name| name.starts_with("wal-"))
}

/// Returns the number of bytes written to the log.
fn log_bytes(fs: &MemoryFs) -> usize {
    files(fs).iter().filter(|it| is_log(&it.0)).map(|it| end_of(&it.1)).sum()
}

/// Returns the size of the newest snapshot.
fn snapshot_bytes(fs: &MemoryFs) -> usize {
    let files = files(fs);
    let snapshots = files.iter().filter(|it| it.0.extension().is_some_and(|it| it == "snap"));
    snapshots.map(|it| it.1.len()).next_back().unwrap_or_default()
}

/// Returns the offsets of the batches, which are contiguous and numbered consecutively. Data after
/// the last one is left over from an earlier use of the file.
fn batches(bytes: &[u8]) -> Vec<usize> {
    let number = |at: usize| u64::from_le_bytes(*bytes[at + 24..].first_chunk().expect("inside"));
    let (mut at, mut starts) = (512, Vec::<usize>::new());
    while bytes.get(at + 8..at + 12) == Some(b"QRB1") {
        if starts.last().is_some_and(|last| number(*last) + 1 != number(at)) {
            break;
        }
        starts.push(at);
        at += extent(bytes, at);
    }
    starts
}

/// Returns the size of a batch in its segment.
fn extent(bytes: &[u8], at: usize) -> usize {
    let body = u32::from_le_bytes(*bytes[at + 16..].first_chunk().expect("inside")) as usize;
    (56 + body).div_ceil(504) * 512
}

/// Returns the offset of the end of the last batch.
fn end_of(bytes: &[u8]) -> usize {
    batches(bytes).last().map_or(0, |last| last + extent(bytes, *last))
}

fn run_chores(wal: &mut Wal) {
    while let Some(chore) = wal.chore() {
        wal.chore_done(chore.run()).expect("a sound disk");
    }
}

/// The number of segments above which the log is compacted.
const SEGMENTS_MAX: usize = 64;
