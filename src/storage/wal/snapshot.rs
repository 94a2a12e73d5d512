//! Writing, finishing and verifying snapshot files (docs/design/storage.md, "Snapshot files").

use std::{
    io,
    path::{Path, PathBuf},
};

use bytes::Bytes;

use crate::{
    base::{id::StoreId, mutant::Mutant},
    storage::wal::{
        WalError,
        fs::{Fs, FsFile},
        manifest::{SnapshotFile, open_listed},
        segment::{FORMAT_VERSION, u32_at, u64_at},
    },
};

/// A snapshot that is being written to a temporary file.
#[derive(Debug)]
pub(super) struct SnapshotWriter {
    file: Box<dyn FsFile>,
    /// The present name of the file, which is temporary until `finish` has renamed it.
    path: PathBuf,
    store: StoreId,
    /// The metadata of the snapshot. Its length and checksum cover the chunks written so far.
    snapshot: SnapshotFile,
    unsynced_bytes: u64,
    /// Whether a sync has failed, so that written chunks may be lost.
    is_lost: bool,
}

impl SnapshotWriter {
    /// Creates the temporary file for the snapshot at `index` and `term`. `serial` makes its name
    /// unique.
    pub(super) fn begin(
        fs: &dyn Fs,
        dir: &Path,
        store: StoreId,
        index: u64,
        term: u64,
        serial: u64,
    ) -> Result<Self, WalError> {
        let snapshot = SnapshotFile { index, term, length: 0, crc: 0, serial };
        let path = dir.join(format!("{}{TEMPORARY_SUFFIX}", file_name(&snapshot)));
        let file = fs.create(&path).map_err(|error| WalError::io("create", &path, error))?;
        Ok(Self { file, path, store, snapshot, unsynced_bytes: 0, is_lost: false })
    }

    /// Appends a chunk, syncing periodically to keep [`finish`](Self::finish) fast.
    pub(super) fn chunk(&mut self, offset: u64, bytes: &Bytes) -> Result<(), WalError> {
        self.check_not_lost()?;
        if offset != self.snapshot.length {
            return Err(WalError::misuse(format!(
                "snapshot chunk has offset {offset}, expected {}",
                self.snapshot.length
            )));
        }
        self.file
            .write_at(bytes, HEADER_BYTES as u64 + offset)
            .map_err(|error| WalError::io("write", &self.path, error))?;
        self.snapshot.length += bytes.len() as u64;
        self.snapshot.crc = crc32c::crc32c_append(self.snapshot.crc, bytes);
        self.unsynced_bytes += bytes.len() as u64;
        if self.unsynced_bytes >= SYNC_INTERVAL_BYTES {
            return self.sync();
        }
        // Log writes run on this thread, and so wait during each periodic sync. Starting the
        // writeback now leaves little for that sync to do.
        self.file.start_writeback();
        Ok(())
    }

    /// Durably turns the written chunks into a finished snapshot file. Can be retried after a lack
    /// of space or descriptors.
    pub(super) fn finish(
        &mut self,
        fs: &dyn Fs,
        dir: &Path,
        length: u64,
        crc: u32,
    ) -> Result<SnapshotFile, WalError> {
        self.check_not_lost()?;
        let written = self.snapshot;
        if (length, crc) != (written.length, written.crc) {
            return Err(WalError::misuse(format!(
                "snapshot `Finish` declares {length} bytes with CRC {crc:08x}, but {} bytes with \
                 CRC {:08x} are staged",
                written.length, written.crc
            )));
        }
        let path = dir.join(file_name(&written));
        // A retry finds the file already renamed if only the sync of the directory has failed.
        if self.path != path {
            self.file
                .write_at(&encode_header(self.store, &written), 0)
                .map_err(|error| WalError::io("write", &self.path, error))?;
            if !Mutant::SnapshotNotSynced.active() {
                self.sync()?;
            }
            fs.rename(&self.path, &path)
                .map_err(|error| WalError::io("rename to", &path, error))?;
            self.path = path;
        }
        fs.sync_dir(dir).map_err(|error| WalError::io("sync", dir, error))?;
        Ok(written)
    }

    pub(super) fn length(&self) -> u64 {
        self.snapshot.length
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Fails if a sync has failed. The kernel may have marked the unwritten pages clean, so another
    /// sync would succeed without writing them.
    fn check_not_lost(&self) -> Result<(), WalError> {
        if self.is_lost {
            let source = io::Error::other("an earlier sync has failed, so the snapshot is lost");
            return Err(WalError::io("sync", &self.path, source));
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), WalError> {
        self.unsynced_bytes = 0;
        let synced = self.file.sync_data();
        self.is_lost = synced.is_err();
        synced.map_err(|error| WalError::io("sync", &self.path, error))
    }
}

/// Reads and verifies a finished snapshot, passing each chunk to `consume`.
pub(super) fn read(
    fs: &dyn Fs,
    dir: &Path,
    store: StoreId,
    expected: &SnapshotFile,
    consume: impl FnMut(Bytes),
) -> Result<(), WalError> {
    let (file, path) = open(fs, dir, store, expected)?;
    let mut offset = 0;
    let mut crc = 0;
    let to_the_end = u64::MAX;
    read_from(&*file, &path, expected, (&mut offset, &mut crc), to_the_end, PIECE_BYTES, consume)
}

/// Verifies a whole finished snapshot, reading from the device rather than the page cache.
pub(super) fn verify(
    fs: &dyn Fs,
    dir: &Path,
    store: StoreId,
    expected: &SnapshotFile,
) -> Result<(), WalError> {
    read_piece(fs, dir, store, expected, (&mut 0, &mut 0), u64::MAX)
}

/// Verifies up to `bytes_max` bytes of a finished snapshot, reading from the device rather than the
/// page cache.
///
/// `place` holds the offset and the running checksum, and both are advanced. The checksum is
/// compared only when the end of the snapshot is reached.
pub(super) fn read_piece(
    fs: &dyn Fs,
    dir: &Path,
    store: StoreId,
    expected: &SnapshotFile,
    place: (&mut u64, &mut u32),
    bytes_max: u64,
) -> Result<(), WalError> {
    let (file, path) = open(fs, dir, store, expected)?;
    file.drop_cached().map_err(|error| WalError::io("read", &path, error))?;
    read_from(&*file, &path, expected, place, bytes_max, BACKGROUND_PIECE_BYTES, drop)
}

/// Opens a finished snapshot and checks its length and header against the manifest.
fn open(
    fs: &dyn Fs,
    dir: &Path,
    store: StoreId,
    expected: &SnapshotFile,
) -> Result<(Box<dyn FsFile>, PathBuf), WalError> {
    let path = dir.join(file_name(expected));
    let file = open_listed(fs, &path)?;
    let io = |op, error| WalError::io(op, &path, error);
    let length = file.len().map_err(|error| io("measure", error))?;
    if length.checked_sub(HEADER_BYTES as u64) != Some(expected.length) {
        let wanted = expected.length.saturating_add(HEADER_BYTES as u64);
        let reason = format!("{length} bytes long, expected {wanted}");
        return Err(WalError::corrupt(&path, 0, reason));
    }
    let mut header = [0; HEADER_BYTES];
    file.read_at(&mut header, 0).map_err(|error| io("read", error))?;
    if header != encode_header(store, expected) {
        let reason = "the snapshot header does not match the manifest";
        return Err(WalError::corrupt(&path, 0, reason));
    }
    Ok((file, path))
}

/// Reads up to `bytes_max` bytes from offset `at`, and passes them to `consume` in pieces. Advances
/// `at` and the running checksum `crc`, which is verified at the end of the snapshot.
fn read_from(
    file: &dyn FsFile,
    path: &Path,
    expected: &SnapshotFile,
    (at, crc): (&mut u64, &mut u32),
    bytes_max: u64,
    piece_bytes: u64,
    mut consume: impl FnMut(Bytes),
) -> Result<(), WalError> {
    let end = expected.length.min(at.saturating_add(bytes_max));
    while *at < end {
        let mut piece = vec![0; (end - *at).min(piece_bytes) as usize];
        let offset = HEADER_BYTES as u64 + *at;
        let count =
            file.read_at(&mut piece, offset).map_err(|error| WalError::io("read", path, error))?;
        if count < piece.len() {
            let reason = "the file was truncated while it was being read";
            return Err(WalError::corrupt(path, offset, reason));
        }
        *crc = crc32c::crc32c_append(*crc, &piece);
        *at += count as u64;
        consume(piece.into());
    }
    if *at == expected.length && *crc != expected.crc {
        let reason = format!("the checksum is {crc:08x}, expected {:08x}", expected.crc);
        return Err(WalError::corrupt(path, HEADER_BYTES as u64, reason));
    }
    Ok(())
}

/// Reads the header of a finished snapshot that is not yet in the manifest. Returns `None` if the
/// header is invalid.
pub(super) fn peek(
    fs: &dyn Fs,
    path: &Path,
    store: StoreId,
) -> Result<Option<SnapshotFile>, WalError> {
    let file = fs.open_read(path).map_err(|error| WalError::io("open", path, error))?;
    let mut header = [0; HEADER_BYTES];
    let count = file.read_at(&mut header, 0).map_err(|error| WalError::io("read", path, error))?;
    let snapshot = (|| {
        Some(SnapshotFile {
            index: u64_at(&header, 32)?,
            term: u64_at(&header, 40)?,
            length: u64_at(&header, 48)?,
            serial: u64_at(&header, 56)?,
            crc: u32_at(&header, 64)?,
        })
    })();
    // Encoding the fields again checks the magic, the version, the store and the checksum at once.
    let is_valid = |found: &SnapshotFile| {
        count == HEADER_BYTES
            && header == encode_header(store, found)
            && path.file_name().and_then(|name| name.to_str()) == Some(&file_name(found))
    };
    Ok(snapshot.filter(is_valid))
}

pub(super) fn file_name(snapshot: &SnapshotFile) -> String {
    format!("{PREFIX}{:016x}-{:016x}-{:x}{SUFFIX}", snapshot.index, snapshot.term, snapshot.serial)
}

/// Encodes the first sector of a snapshot file. `peek` reads the same offsets. The last 4 bytes are
/// the checksum of the header itself.
fn encode_header(store: StoreId, snapshot: &SnapshotFile) -> [u8; HEADER_BYTES] {
    let mut out = [0; HEADER_BYTES];
    out[..8].copy_from_slice(MAGIC);
    out[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
    out[16..32].copy_from_slice(store.as_bytes());
    out[32..40].copy_from_slice(&snapshot.index.to_le_bytes());
    out[40..48].copy_from_slice(&snapshot.term.to_le_bytes());
    out[48..56].copy_from_slice(&snapshot.length.to_le_bytes());
    out[56..64].copy_from_slice(&snapshot.serial.to_le_bytes());
    out[64..68].copy_from_slice(&snapshot.crc.to_le_bytes());
    let crc = crc32c::crc32c(&out[..HEADER_BYTES - 4]);
    out[HEADER_BYTES - 4..].copy_from_slice(&crc.to_le_bytes());
    out
}

pub(super) const PREFIX: &str = "snap-";
pub(super) const SUFFIX: &str = ".snap";
/// The suffix of a temporary file.
pub(super) const TEMPORARY_SUFFIX: &str = ".tmp";

const MAGIC: &[u8; 8] = b"QRSNAPS1";
const HEADER_BYTES: usize = 512;
/// The number of bytes that are written between syncs.
const SYNC_INTERVAL_BYTES: u64 = 4 << 20;
/// The size of a read at startup. The decoder needs a buffer of this size beside the tree.
const PIECE_BYTES: u64 = 256 << 10;
/// The size of a read while the log is in use. A log write may have to wait for one such read.
const BACKGROUND_PIECE_BYTES: u64 = 64 << 10;
