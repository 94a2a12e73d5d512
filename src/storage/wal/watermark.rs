//! The watermark in the lock file, by which recovery detects that the last synced batch was lost
//! (docs/design/storage.md, "Watermark").
//!
//! Invariant: it can be stale or missing, but is never ahead of the durable log.
//!
//! `MemoryFs`, the simulator's file system, discards the watermark, so simulated crashes cover the
//! case in which it is lost.

use std::path::Path;

use crate::storage::wal::{WalError, fs::FsFile, manifest::Manifest, open::LOCK, segment::u64_at};

/// Records that batch `lsn` is durable. A lack of space or memory is ignored, because a stale
/// watermark is valid too.
pub(super) fn write(
    lock: &dyn FsFile,
    dir: &Path,
    manifest: &Manifest,
    lsn: u64,
) -> Result<(), WalError> {
    let written = lock.write_hint(&encode(manifest, lsn));
    match written.map_err(|error| WalError::io("write", &dir.join(LOCK), error)) {
        Err(error) if error.is_passing() => Ok(()),
        written => written,
    }
}

/// Returns the last LSN that was recorded during the store's previous boot, which `manifest` still
/// names, or 0 if there is no valid watermark.
///
/// A watermark from another boot is ignored, because a release that does not maintain the watermark
/// may have truncated the log since.
pub(super) fn read(lock: &dyn FsFile, dir: &Path, manifest: &Manifest) -> Result<u64, WalError> {
    let mut bytes = [0; BYTES];
    lock.read_at(&mut bytes, 0).map_err(|error| WalError::io("read", &dir.join(LOCK), error))?;
    // Encoding the LSN again checks the store, the boot and the checksum at once.
    Ok(u64_at(&bytes, LSN_AT).filter(|lsn| bytes == encode(manifest, *lsn)).unwrap_or(0))
}

fn encode(manifest: &Manifest, lsn: u64) -> [u8; BYTES] {
    let mut out = [0; BYTES];
    out[..16].copy_from_slice(manifest.store.as_bytes());
    out[16..24].copy_from_slice(&manifest.boot.counter.to_le_bytes());
    out[24..32].copy_from_slice(&manifest.boot.nonce.to_le_bytes());
    out[LSN_AT..40].copy_from_slice(&lsn.to_le_bytes());
    let crc = crc32c::crc32c(&out[..40]);
    out[40..].copy_from_slice(&crc.to_le_bytes());
    out
}

const LSN_AT: usize = 32;
/// The size of the watermark: the store id, the boot, the LSN and a checksum.
const BYTES: usize = 44;
