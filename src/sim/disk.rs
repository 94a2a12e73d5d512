//! The simulated disk: a [`MemoryFs`] or a [`Store`], with latency and additional faults.
//!
//! A fault of a single operation is *armed* first, and *strikes* when the process performs an
//! operation that it applies to. A disk is *dark* from a power failure until the simulator has
//! ended the process. Operations return at once, and only add their duration to `busy`, by which
//! the simulator then delays the caller.
//!
//! `MemoryFs` has faults of its own, each with the number of the operation that it affects. When a
//! fault of this disk strikes, it arms the matching one there with the number 1, which is the next
//! such operation.

use std::{collections::BTreeMap, io, path::Path, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{
    sim::{FaultEvent, FaultId, FaultKind, Rng},
    storage::{
        store::{Batch, BoxError, MemoryStore, Store},
        wal::{Fault, Fs, FsFile, Keep, MemoryFs},
    },
};

/// A member's disk. Clones share the same disk.
#[derive(Clone, Debug)]
pub(super) struct Disk {
    /// The files, for a member that uses the write-ahead log.
    memory: MemoryFs,
    /// The records, for a member that uses a `Store` instead.
    store: MemoryStore,
    /// The duration of a sync without faults.
    commit_latency: Duration,
    control: Arc<Mutex<Control>>,
}

/// The contents of a disk. The default is empty.
#[derive(Clone, Debug, Default)]
pub(super) struct Image {
    memory: MemoryFs,
    store: MemoryStore,
}

/// The active and pending faults of a disk.
#[derive(Debug, Default)]
struct Control {
    /// Faults that wait for an operation to affect.
    armed: Vec<FaultEvent>,
    /// Faults that have affected an operation since the last `take_struck`.
    struck: Vec<FaultEvent>,
    /// The number of operations until the power fails, or 0 if it will not.
    fuse: u64,
    /// The fault that cut the power.
    dark: Option<FaultEvent>,
    full: bool,
    /// Whether syncs report success without making anything durable.
    lying: bool,
    /// The duration of each read and write on a slow disk.
    io_time: Duration,
    /// The duration of a sync on a slow disk.
    sync_time: Duration,
    /// The time for each byte that is written. Zero means an unlimited throughput.
    time_per_byte: Duration,
    /// The time spent on operations in this turn.
    busy: Duration,
    #[cfg(all(test, quorate_dev))]
    syncs: u64,
}

impl Control {
    /// Returns whether a fault of `kind` is armed.
    fn waits(&self, kind: FaultKind) -> bool {
        self.armed.iter().any(|event| event.id.kind == kind)
    }

    /// Triggers the armed faults of `kind`, and returns the first of them. No fault strikes a disk
    /// without power.
    fn strike(&mut self, kind: FaultKind) -> Option<FaultEvent> {
        if self.dark.is_some() || !self.waits(kind) {
            return None;
        }
        let all = std::mem::take(&mut self.armed).into_iter();
        let (struck, armed): (Vec<_>, Vec<_>) = all.partition(|event| event.id.kind == kind);
        self.armed = armed;
        let first = struck.first().cloned();
        self.struck.extend(struck);
        first
    }
}

impl Disk {
    pub(super) fn new() -> Self {
        let Image { memory, store } = Image::default();
        Self { memory, store, commit_latency: SYNC, control: Arc::default() }
    }

    /// Sets the duration of a sync without faults.
    pub(super) fn with_commit_latency(self, latency: Duration) -> Self {
        Self { commit_latency: latency.max(SYNC), ..self }
    }

    /// Returns a copy of the disk's contents.
    pub(super) fn image(&self) -> Image {
        let store = MemoryStore::new();
        store.records().clone_from(&self.store.records());
        Image { memory: self.memory.fork(), store }
    }

    /// Replaces the disk's contents.
    pub(super) fn replace(&mut self, image: Image) {
        self.memory = image.memory;
        self.store = image.store;
    }

    /// Returns the duration of a sync that begins now.
    fn sync_time(&self) -> Duration {
        self.control.lock().sync_time.max(self.commit_latency)
    }

    /// Returns whether the power has failed.
    pub(super) fn is_dark(&self) -> bool {
        self.control.lock().dark.is_some()
    }

    /// Returns the fault that cut the power, if the power is off.
    pub(super) fn power_loss(&self) -> Option<FaultEvent> {
        self.control.lock().dark.clone()
    }

    /// Returns the time spent on operations since [`begin_turn`](Self::begin_turn).
    pub(super) fn busy(&self) -> Duration {
        self.control.lock().busy
    }

    /// Resets the count of `busy`.
    pub(super) fn begin_turn(&self) {
        self.control.lock().busy = Duration::ZERO;
    }

    /// Arms a fault for the next operation that it applies to. [`take_struck`](Self::take_struck)
    /// reports when it has triggered.
    pub(super) fn arm(&self, event: &FaultEvent) {
        let mut control = self.control.lock();
        // A single-operation fault is ignored while another one of its kind is armed.
        let kind = event.id.kind;
        if goes_on(kind) || !control.waits(kind) {
            control.armed.push(event.clone());
        }
    }

    /// Disarms a fault, and returns it if it was still armed.
    pub(super) fn disarm(&self, fault: FaultId) -> Option<FaultEvent> {
        let armed = &mut self.control.lock().armed;
        armed.iter().position(|event| event.id == fault).map(|at| armed.remove(at))
    }

    /// Returns the faults that have triggered since the last call.
    pub(super) fn take_struck(&self) -> Vec<FaultEvent> {
        std::mem::take(&mut self.control.lock().struck)
    }

    /// Cuts the power after `operations` operations, unless a power failure is already scheduled.
    pub(super) fn burn(&self, event: &FaultEvent, operations: u64) {
        self.arm(event);
        let mut control = self.control.lock();
        if control.fuse == 0 {
            control.fuse = operations;
        }
    }

    pub(super) fn set_full(&self, full: bool) {
        self.control.lock().full = full;
    }

    pub(super) fn set_lying(&self, lying: bool) {
        self.control.lock().lying = lying;
        if !lying {
            // `Fault::LieSync` affects all later syncs, until the faults of the `MemoryFs` are
            // replaced.
            self.memory.arm(&[]);
        }
    }

    /// Sets the latency of reads and writes, and of syncs. Zero means a healthy disk.
    pub(super) fn slow_down(&self, io_time: Duration, sync_time: Duration) {
        let mut control = self.control.lock();
        control.io_time = io_time;
        control.sync_time = sync_time;
    }

    /// Sets the time for each byte that is written. Bytes with the value 0 take no time, because
    /// the log writes them to reserve space.
    pub(super) fn limit_throughput(&self, time_per_byte: Duration) {
        self.control.lock().time_per_byte = time_per_byte;
    }

    pub(super) fn is_full(&self) -> bool {
        self.control.lock().full
    }

    pub(super) fn is_slow(&self) -> bool {
        let control = self.control.lock();
        !(control.io_time + control.sync_time).is_zero()
    }

    /// Simulates a crash. If `power` is set, the power fails too, and it selects the unsynced data
    /// that survives. Otherwise the page cache survives. Single-operation faults are disarmed, and
    /// lasting ones continue.
    pub(super) fn crash(&self, power: Option<Keep>) {
        if let Some(keep) = power {
            self.memory.crash(keep);
        }
        let mut control = self.control.lock();
        control.armed.retain(|event| goes_on(event.id.kind));
        control.fuse = 0;
        control.dark = None;
        control.busy = Duration::ZERO;
    }

    /// Ends all faults.
    pub(super) fn heal(&self) {
        *self.control.lock() = Control::default();
        self.memory.arm(&[]);
    }

    /// Flips a durable bit of one file in `dir`. Returns whether there was one.
    pub(super) fn rot(&self, dir: &Path, rng: &mut Rng) -> bool {
        let mut rot = || -> io::Result<bool> {
            let names = self.memory.list(dir)?;
            let names: Vec<&str> = names.iter().map(String::as_str).collect();
            let Some(name) = rng.pick(&names) else {
                return Ok(false);
            };
            let file = self.memory.open(&dir.join(name))?;
            let length = file.len()?;
            if length == 0 {
                return Ok(false);
            }
            let at = rng.below(length);
            let mut byte = [0];
            file.read_at(&mut byte, at)?;
            byte[0] ^= 1 << rng.below(8);
            file.write_at(&byte, at)?;
            file.sync_data()?;
            Ok(true)
        };
        rot().unwrap_or(false)
    }

    /// Flips a bit in the last batch of the log in `dir` (docs/design/storage.md, "Batches").
    pub(super) fn damage_last_write(&self, dir: &Path) {
        let names = self.memory.list(dir).unwrap_or_default();
        let Some(segment) = names.iter().rfind(|name| name.starts_with("wal-")) else { return };
        let path = dir.join(segment);
        let mut bytes = self.memory.contents(&path).expect("it was listed");
        // A batch begins a sector, after the sector's stamp of 8 bytes.
        if let Some(sector) = bytes.chunks_exact_mut(512).rfind(|bytes| bytes[8..12] == *b"QRB1") {
            sector[70] ^= 1;
            self.memory.put(&path, &bytes);
        }
    }

    /// Counts an operation, and cuts the power if that is due.
    fn operation(&self) {
        self.work(Duration::ZERO);
    }

    /// Counts a read or a write, which takes longer on a slow disk.
    fn transfer(&self) {
        let mut control = self.control.lock();
        let time = control.io_time;
        if !time.is_zero() {
            // A lasting fault strikes only to record that it has had an effect.
            control.strike(FaultKind::SlowDisk);
        }
        drop(control);
        self.work(time);
    }

    /// Counts the time that a disk with a limited throughput takes for `data`.
    fn write_bytes(&self, data: &[u8]) {
        let mut control = self.control.lock();
        if !control.time_per_byte.is_zero() {
            let count = data.iter().filter(|byte| **byte != 0).count();
            let time = control.time_per_byte * u32::try_from(count).unwrap_or(u32::MAX);
            control.busy += time;
        }
    }

    /// Counts an operation that takes `time` beyond the minimum, and cuts the power if that is due.
    fn work(&self, time: Duration) {
        let mut control = self.control.lock();
        control.busy += OPERATION + time;
        if control.fuse > 0 {
            control.fuse -= 1;
            if control.fuse == 0 {
                control.dark = control.strike(FaultKind::PowerLoss);
                self.memory.arm(&[Fault::PowerCut(1)]);
            }
        }
    }

    #[cfg(all(test, quorate_dev))]
    pub(super) fn syncs(&self) -> u64 {
        self.control.lock().syncs
    }

    /// Counts a sync, and returns whether it fails.
    fn sync(&self) -> bool {
        self.operation();
        let time = self.sync_time();
        let mut control = self.control.lock();
        #[cfg(all(test, quorate_dev))]
        {
            control.syncs += 1;
        }
        control.busy += time;
        if time > self.commit_latency {
            control.strike(FaultKind::SlowDisk);
        }
        control.strike(FaultKind::FailedSync).is_some()
    }

    /// Checks for space, before an operation that needs some.
    ///
    /// # Errors
    ///
    /// Fails if the disk is full.
    fn take_space(&self) -> io::Result<()> {
        let mut control = self.control.lock();
        if control.full {
            control.strike(FaultKind::FullDisk);
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}

/// Returns whether a fault of this kind outlasts a crash of the process.
fn goes_on(kind: FaultKind) -> bool {
    matches!(kind, FaultKind::SlowDisk | FaultKind::FullDisk | FaultKind::LyingSync)
}

impl Fs for Disk {
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.operation();
        self.memory.create_dir(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.operation();
        self.memory.list(dir)
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        self.operation();
        Ok(Box::new(File { disk: self.clone(), file: self.memory.open(path)? }))
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        self.operation();
        self.take_space()?;
        Ok(Box::new(File { disk: self.clone(), file: self.memory.create(path)? }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.operation();
        self.memory.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.operation();
        self.memory.remove(path)
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        match self.take_space() {
            Ok(()) => self.memory.free_bytes(dir),
            Err(_) => Ok(0),
        }
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.operation();
        self.memory.sync_dir(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FsFile>> {
        self.operation();
        Ok(Box::new(File { disk: self.clone(), file: self.memory.lock(path)? }))
    }
}

/// A commit is atomic, so a fault decides only whether it has taken effect.
impl Store for Disk {
    fn load(&mut self) -> Result<BTreeMap<u64, Bytes>, BoxError> {
        self.store.load()
    }

    fn commit(&mut self, batch: Batch) -> Result<(), BoxError> {
        self.transfer();
        self.take_space()?;
        if self.is_dark() || self.control.lock().strike(FaultKind::FailedWrite).is_some() {
            return Err("the write has failed".into());
        }
        self.store.commit(batch)?;
        // The batch has taken effect, so a failure from here on is reported for a durable commit.
        if self.sync() || self.is_dark() {
            return Err("the sync has failed".into());
        }
        Ok(())
    }
}

/// A file of a `MemoryFs`, whose operations take time and meet the faults of `disk`.
#[derive(Debug)]
struct File {
    disk: Disk,
    file: Box<dyn FsFile>,
}

impl File {
    /// Returns the offset at which a misdirected write of `length` bytes lands, instead of
    /// `offset`. If the write fits nowhere else in the file, it keeps its offset, and the fault
    /// waits for the next write.
    fn elsewhere(&self, length: usize, offset: u64) -> io::Result<u64> {
        // The number of sectors at which the write could start within the file, less its own.
        let others = self.file.len()?.saturating_sub(length as u64) / SECTOR;
        if others == 0 {
            return Ok(offset);
        }
        let event = self.disk.control.lock().strike(FaultKind::MisdirectedWrite);
        Ok(event.map_or(offset, |event| {
            let drawn = Rng::stream(event.draw, PLACE).below(others);
            // Skip the sector that the write was meant for.
            (drawn + u64::from(drawn >= offset / SECTOR)) * SECTOR
        }))
    }
}

impl FsFile for File {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.disk.transfer();
        self.file.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.disk.transfer();
        self.disk.write_bytes(bytes);
        // Only a write that extends the file needs free space.
        if offset + bytes.len() as u64 > self.file.len()? {
            self.disk.take_space()?;
        }
        let mut control = self.disk.control.lock();
        if control.strike(FaultKind::FailedWrite).is_some() {
            self.disk.memory.arm(&[Fault::FailWrite(1)]);
        }
        let misdirected = control.waits(FaultKind::MisdirectedWrite);
        drop(control);
        let offset = if misdirected { self.elsewhere(bytes.len(), offset)? } else { offset };
        self.file.write_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        let fails = self.disk.sync();
        let mut control = self.disk.control.lock();
        if fails {
            self.disk.memory.arm(&[Fault::FailSync(1)]);
        } else if control.lying && control.dark.is_none() {
            control.strike(FaultKind::LyingSync);
            self.disk.memory.arm(&[Fault::LieSync(1)]);
        }
        drop(control);
        self.file.sync_data()
    }

    fn drop_cached(&self) -> io::Result<()> {
        self.file.drop_cached()
    }

    fn len(&self) -> io::Result<u64> {
        self.disk.operation();
        self.file.len()
    }
}

const SECTOR: u64 = 512;
/// The random stream that chooses the sector of a misdirected write, from the fault's random value
/// `draw`. The number is arbitrary.
const PLACE: u64 = 7 << 32;
/// The minimum duration of any operation.
const OPERATION: Duration = Duration::from_micros(1);
/// The minimum duration of a sync.
const SYNC: Duration = Duration::from_micros(50);
