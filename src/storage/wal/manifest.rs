//! The manifest: a small file that lists the store's live files. For the layout, see
//! docs/design/storage.md, "Manifest".
//!
//! Starting a segment needs a new manifest, for which a full disk would have no space. If the file
//! system reports its free space, the log therefore allocates the next `MANIFEST.tmp` in advance,
//! and later overwrites it in place.

use std::{io, path::Path};

use crate::{
    base::{
        id::{Boot, ClusterId, NodeId, StoreId},
        mutant::Mutant,
    },
    storage::wal::{
        WalError,
        fs::{Fs, FsFile},
        segment::{FORMAT_VERSION, u32_at, u64_at},
    },
};

/// The contents of the manifest.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Manifest {
    pub(super) cluster: ClusterId,
    pub(super) node: NodeId,
    pub(super) store: StoreId,
    /// A random number that is mixed into the stamps of the sectors.
    pub(super) key: u64,
    pub(super) boot: Boot,
    /// The first live segment. Earlier ones are obsolete.
    pub(super) first_segment: u64,
    /// The LSN of the first batch in `first_segment`.
    pub(super) first_lsn: u64,
    /// The segment being appended to, or `first_segment - 1` if there is none yet.
    pub(super) active_segment: u64,
    /// The length of the active segment's file, by which recovery detects a truncated file.
    pub(super) active_length: u64,
    /// The LSN of the last batch known to be durable.
    pub(super) synced_lsn: u64,
    /// The LSN of a damaged last batch that opening has truncated although it may have been
    /// acknowledged, or 0. The member must not vote after such a loss, so this stays set until the
    /// node has recorded the loss in the log.
    pub(super) tail_cut_lsn: u64,
    /// The serial number for the next snapshot file.
    pub(super) next_serial: u64,
    /// The current snapshot, followed by the retained older ones, newest first.
    pub(super) snapshots: Vec<SnapshotFile>,
}

/// The metadata of a finished snapshot file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SnapshotFile {
    /// The index of the last entry that the snapshot covers.
    pub(super) index: u64,
    pub(super) term: u64,
    /// The size of the content, without the file's header.
    pub(super) length: u64,
    pub(super) crc: u32,
    /// Distinguishes the files of snapshots with the same index and term.
    pub(super) serial: u64,
}

/// A temporary file that was allocated by [`Manifest::reserve`].
#[derive(Debug)]
pub(super) struct Reservation {
    length: usize,
}

impl Manifest {
    /// Reads the manifest in `dir`, or returns `None` if there is none.
    pub(super) fn read(fs: &dyn Fs, dir: &Path) -> Result<Option<Self>, WalError> {
        let path = dir.join(MANIFEST);
        let file = match fs.open_read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(|error| WalError::io("open", &path, error))?,
        };
        let length = file.len().map_err(|error| WalError::io("measure", &path, error))?;
        if length > BYTES_MAX {
            let reason = format!("{length} bytes long, expected at most {BYTES_MAX}");
            return Err(WalError::corrupt(&path, 0, reason));
        }
        let mut bytes = vec![0; length as usize];
        let count =
            file.read_at(&mut bytes, 0).map_err(|error| WalError::io("read", &path, error))?;
        bytes.truncate(count);
        Self::decode(&path, &bytes).map(Some)
    }

    /// Atomically and durably replaces the manifest in `dir`.
    pub(super) fn write(&self, fs: &dyn Fs, dir: &Path) -> Result<(), WalError> {
        self.write_reserved(fs, dir, None)
    }

    /// Allocates the temporary file for the next write, so that this write succeeds even if another
    /// process has filled the disk.
    pub(super) fn reserve(&self, fs: &dyn Fs, dir: &Path) -> Result<Reservation, WalError> {
        let temporary = dir.join(MANIFEST_TEMPORARY);
        let bytes = self.encode();
        let file = create(fs, &temporary)?;
        file.write_at(&bytes, 0).map_err(|error| WalError::io("write", &temporary, error))?;
        Ok(Reservation { length: bytes.len() })
    }

    /// Replaces the manifest like [`write`](Self::write), using the reserved file if possible.
    pub(super) fn write_reserved(
        &self,
        fs: &dyn Fs,
        dir: &Path,
        reservation: Option<Reservation>,
    ) -> Result<(), WalError> {
        let path = dir.join(MANIFEST);
        let temporary = dir.join(MANIFEST_TEMPORARY);
        let bytes = self.encode();
        // `FsFile` cannot truncate, so a reserved file that is longer than this manifest is
        // unusable.
        let reserved = reservation
            .filter(|reserved| reserved.length <= bytes.len())
            .map(|_| fs.open(&temporary));
        let file = match reserved {
            Some(Ok(file)) => file,
            Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => {
                return Err(WalError::io("open", &temporary, error));
            }
            // There is no usable reservation, or another program has removed its file.
            _ => create(fs, &temporary)?,
        };
        file.write_at(&bytes, 0).map_err(|error| WalError::io("write", &temporary, error))?;
        file.sync_data().map_err(|error| WalError::io("sync", &temporary, error))?;
        fs.rename(&temporary, &path).map_err(|error| WalError::io("replace", &path, error))?;
        if Mutant::DirectoryNotSynced.active() {
            return Ok(());
        }
        fs.sync_dir(dir).map_err(|error| WalError::io("sync", dir, error))
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(FIXED_BYTES + self.snapshots.len() * SNAPSHOT_BYTES);
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
        out.extend_from_slice(&[0; 4]); // the checksum
        out.extend_from_slice(self.cluster.as_bytes());
        out.extend_from_slice(self.store.as_bytes());
        for number in [
            self.node.as_u64(),
            self.key,
            self.boot.counter,
            self.boot.nonce,
            self.first_segment,
            self.first_lsn,
            self.active_segment,
            self.active_length,
            self.synced_lsn,
            self.tail_cut_lsn,
            self.next_serial,
            self.snapshots.len() as u64,
        ] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        debug_assert_eq!(out.len(), FIXED_BYTES);
        for snapshot in &self.snapshots {
            for number in [
                snapshot.index,
                snapshot.term,
                snapshot.length,
                snapshot.serial,
                u64::from(snapshot.crc),
            ] {
                out.extend_from_slice(&number.to_le_bytes());
            }
        }
        let crc = crc32c::crc32c(&out);
        out[CRC_AT..CRC_AT + 4].copy_from_slice(&crc.to_le_bytes());
        out
    }

    fn decode(path: &Path, bytes: &[u8]) -> Result<Self, WalError> {
        let corrupt = |reason: &str| WalError::corrupt(path, 0, reason);
        let short = || corrupt("truncated");
        if bytes.get(..8) != Some(MAGIC) {
            return Err(corrupt("invalid manifest magic number"));
        }
        // The checksum is verified before the version, so that a damaged version field is not
        // mistaken for a newer format.
        let mut without_crc = bytes.to_vec();
        let crc = u32_at(bytes, CRC_AT).ok_or_else(short)?;
        without_crc[CRC_AT..CRC_AT + 4].fill(0);
        if crc != crc32c::crc32c(&without_crc) {
            return Err(corrupt("checksum mismatch"));
        }
        // The version follows the 8-byte magic number.
        let found = u32_at(bytes, 8).ok_or_else(short)?;
        if found != FORMAT_VERSION {
            return Err(WalError::Version {
                file: path.to_path_buf(),
                found,
                supported: FORMAT_VERSION,
            });
        }
        // The 16-byte ids of the cluster and the store are at the offsets 16 and 32.
        let id = |at: usize| bytes.get(at..)?.first_chunk::<16>().copied();
        // The numbers are in the order in which `encode` writes them.
        let number = |place: usize| u64_at(bytes, NUMBERS_AT + 8 * place).ok_or_else(short);
        let count = number(FIXED_NUMBERS - 1)?;
        if count > SNAPSHOTS_MAX as u64
            || bytes.len() != FIXED_BYTES + count as usize * SNAPSHOT_BYTES
        {
            return Err(corrupt("the snapshot count does not match the file length"));
        }
        let snapshots = (0..count as usize)
            .map(|nth| {
                let field = |place: usize| number(FIXED_NUMBERS + nth * SNAPSHOT_NUMBERS + place);
                Ok(SnapshotFile {
                    index: field(0)?,
                    term: field(1)?,
                    length: field(2)?,
                    serial: field(3)?,
                    crc: field(4)? as u32,
                })
            })
            .collect::<Result<_, WalError>>()?;
        Ok(Self {
            cluster: ClusterId::from_bytes(id(16).ok_or_else(short)?),
            store: StoreId::from_bytes(id(32).ok_or_else(short)?),
            node: NodeId::new(number(0)?)
                .ok_or_else(|| corrupt("the member id is out of range"))?,
            key: number(1)?,
            boot: Boot { counter: number(2)?, nonce: number(3)? },
            first_segment: number(4)?,
            first_lsn: number(5)?,
            active_segment: number(6)?,
            active_length: number(7)?,
            synced_lsn: number(8)?,
            tail_cut_lsn: number(9)?,
            next_serial: number(10)?,
            snapshots,
        })
    }
}

/// Creates an empty file, replacing an existing one.
fn create(fs: &dyn Fs, path: &Path) -> Result<Box<dyn FsFile>, WalError> {
    match fs.remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(WalError::io("remove", path, error))
        }
        _ => fs.create(path).map_err(|error| WalError::io("create", path, error)),
    }
}

/// Opens a file that the manifest lists, for reading.
pub(super) fn open_listed(fs: &dyn Fs, path: &Path) -> Result<Box<dyn FsFile>, WalError> {
    fs.open_read(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => WalError::Missing { file: path.to_path_buf() },
        _ => WalError::io("open", path, error),
    })
}

pub(crate) const MANIFEST: &str = "MANIFEST";
pub(super) const MANIFEST_TEMPORARY: &str = "MANIFEST.tmp";
/// The maximum number of snapshots in a manifest, including the current one. The log retains two,
/// but drops the older ones only after it has verified the newest, which is normally done in the
/// background. At this limit, the next installation verifies the newest itself.
pub(super) const SNAPSHOTS_MAX: usize = 4;

const MAGIC: &[u8; 8] = b"QRMANIF1";
/// The offset of the 4-byte checksum. It covers the whole file, with zeros in its own place.
const CRC_AT: usize = 12;
/// The offset from which the manifest consists of 64-bit numbers.
const NUMBERS_AT: usize = 48;
/// The count of the numbers before the list of snapshots. The last of them is the length of that
/// list.
const FIXED_NUMBERS: usize = 12;
const FIXED_BYTES: usize = NUMBERS_AT + FIXED_NUMBERS * 8;
/// The count of the numbers that describe one snapshot.
const SNAPSHOT_NUMBERS: usize = 5;
const SNAPSHOT_BYTES: usize = SNAPSHOT_NUMBERS * 8;
/// The maximum length of a manifest of any format version. A newer manifest must be reported as
/// such, not as corrupt, even if it is longer than this release's.
const BYTES_MAX: u64 = 1 << 20;
