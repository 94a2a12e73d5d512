//! Fuzzes the recovery of a corrupted store.
//!
//! `log` overwrites any bytes, which mostly tests the checksums. `manifest` repairs the checksums
//! after its edits, and so tests the validation behind them. docs/design/storage.md has the layouts
//! that the offsets in this file refer to.

use std::{
    path::{Path as Directory, PathBuf},
    sync::OnceLock,
};

use super::{
    input::Input,
    samples::{DIRECTORY, damage, open, real_store},
};
use crate::{
    core::{
        node::Write,
        wire::{HardState, LogEntry},
    },
    storage::wal::{Fs, MemoryFs, NUMBER_END, WalError},
};

/// Checks that a mutated store either opens with a prefix of its entries, or reports the damage.
pub(super) fn log(data: &[u8]) {
    let (fs, written) = real_store();
    damage(&fs, data);
    match open(&fs) {
        Ok((_, restored)) => {
            let same = written.starts_with(&restored.entries);
            assert!(same, "unexpected entries: {:?}", restored.entries);
            let short = restored.entries.len() < written.len();
            // A store that has lost entries must report that the tail of its log was cut.
            assert!(!short || restored.tail_cut, "unreported truncation");
        }
        Err(WalError::Io { .. }) => panic!("a sound disk gives no such error"),
        Err(_) => {}
    }
}

/// Returns no damage, and a few edits in the format of `damage`. Each edit has four bytes: the
/// index of a file, a 16-bit offset, and the new value.
pub(super) fn log_seeds() -> Vec<Vec<u8>> {
    vec![Vec::new(), vec![0, 0, 0, 1], vec![1, 0, 2, 9, 1, 4, 2, 9], vec![2, 100, 2, 255]]
}

/// Mutates the manifest and the hard state, keeping their checksums valid. The store must open with
/// the written entries or return an error, and give the same result when opened again.
pub(super) fn manifest(data: &[u8]) {
    static STORE: OnceLock<VoteOnlyStore> = OnceLock::new();
    let VoteOnlyStore { fs, written, last, segment, at } = STORE.get_or_init(VoteOnlyStore::new);
    let (fs, mut input) = (fs.fork(), Input::new(data));
    // Whether the last batch, and whether the manifest, has been edited.
    let mut touched = [false; 2];
    while !input.is_spent() {
        let of_manifest = input.below(2) == 0;
        touched[usize::from(of_manifest)] = true;
        match of_manifest {
            true => edit_manifest(&fs, &mut input),
            false => edit_batch(&fs, segment, *at, &mut input),
        }
    }
    match open(&fs) {
        Ok((wal, restored)) => {
            // An edit may have turned the hard state in the last batch into a log entry, so the
            // last entry is then left out of the comparison.
            let kept = restored.entries.len().saturating_sub(usize::from(touched[0]));
            let same = written.starts_with(&restored.entries[..kept]);
            assert!(same, "unexpected entries: {:?}", restored.entries);
            assert!(touched != [false; 2] || restored.hard_state == Some(*last));
            drop(wal);
            match open(&fs) {
                Ok((_, again)) => assert_eq!(
                    (again.hard_state, again.entries),
                    (restored.hard_state, restored.entries)
                ),
                // Every boot needs a higher counter, so none can follow the last one in range.
                Err(WalError::Corrupt { reason, .. })
                    if restored.boot.counter == NUMBER_END - 1 =>
                {
                    assert_eq!(reason, "a number is out of range");
                }
                Err(error) => panic!("it was opened before: {error}"),
            }
        }
        Err(WalError::Io { .. }) => panic!("a sound disk gives no such error"),
        Err(error) => {
            // Only an edited store may fail to open, and the failed attempt must not repair it.
            assert_ne!(touched, [false; 2], "{error}");
            assert!(open(&fs).is_err(), "it was not opened before: {error}");
        }
    }
}

pub(super) fn manifest_seeds() -> Vec<Vec<u8>> {
    // There is one seed for each choice of `edit_manifest` that selects a number, and for each of
    // `edit_batch`. The first byte selects the manifest (0) or the batch (1), and the second the
    // place. The rest is the new number: 1 gives `u64::MAX`, and 3, 2, 0 gives 2.
    let mut seeds: Vec<Vec<u8>> = (0..12).map(|place| vec![0, 4 + place, 1]).collect();
    seeds.extend((0..14).map(|place| vec![1, place, 3, 2, 0]));
    seeds.push(Vec::new());
    seeds
}

/// A store whose last batch is one sector with only a hard state.
struct VoteOnlyStore {
    fs: MemoryFs,
    written: &'static [LogEntry],
    /// The hard state in the last batch.
    last: HardState,
    /// The segment that has the last batch.
    segment: PathBuf,
    /// The offset of the last batch in that segment.
    at: usize,
}

impl VoteOnlyStore {
    fn new() -> Self {
        // The hard state has the term 2, a vote for member 1, and the commit index 11.
        let ((fs, written), last) = (real_store(), HardState::new(2, 1, 11));
        match open(&fs) {
            Ok((mut wal, _)) => {
                let write = Write { hard_state: Some(last), ..Write::default() };
                assert!(wal.persist(&write).is_ok(), "the disk is sound");
            }
            Err(error) => panic!("a sound store: {error}"),
        }
        let (segment, at) = last_batch(&fs);
        Self { fs, written, last, segment, at }
    }
}

/// Mutates a number or a byte of the manifest.
fn edit_manifest(fs: &MemoryFs, input: &mut Input) {
    let file = Directory::new(DIRECTORY).join("MANIFEST");
    let mut bytes = fs.contents(&file).unwrap_or_default();
    let at = usize::from(input.byte());
    if (4..16).contains(&at) {
        // The choices 4 to 15 select the manifest's twelve 64-bit numbers, which start at offset
        // 48.
        set_number(&mut bytes, 16 + 8 * at, input);
    } else {
        let length = bytes.len();
        bytes[at % length] = input.byte();
    }
    // The checksum covers the whole file, with its own field as zeros.
    bytes[12..16].fill(0);
    let crc = crc32c::crc32c(&bytes);
    bytes[12..16].copy_from_slice(&crc.to_le_bytes());
    fs.put(&file, &bytes);
}

/// Mutates a number or a byte in the sector of the last batch, except for the stamp in its first
/// eight bytes, and repairs both checksums.
fn edit_batch(fs: &MemoryFs, segment: &Directory, at: usize, input: &mut Input) {
    let mut bytes = fs.contents(segment).unwrap_or_default();
    if let Some(sector) = bytes.get_mut(at..at + 512) {
        // The choices 0 to 11 select a 64-bit number in the batch's header or item. The other two
        // select any of the 504 bytes after the stamp.
        let place = input.below(14);
        match place {
            0..12 => set_number(sector, 8 + 8 * place, input),
            _ => sector[8 + usize::from(input.short()) % 504] = input.byte(),
        }
        // The header's checksum is at offset 12, and covers the bytes 16 to 59. The batch's
        // checksum is at offset 60. It continues the previous batch's checksum, which is at offset
        // 56, over the whole sector except its own field.
        let crc = crc32c::crc32c(&sector[16..60]);
        sector[12..16].copy_from_slice(&crc.to_le_bytes());
        let before = u32::from_le_bytes([sector[56], sector[57], sector[58], sector[59]]);
        let crc = crc32c::crc32c_append(before, &sector[..60]);
        let crc = crc32c::crc32c_append(crc, &sector[64..]);
        sector[60..64].copy_from_slice(&crc.to_le_bytes());
        fs.put(segment, &bytes);
    }
}

/// Replaces the 64-bit number at the offset `at` by one that the input chooses.
fn set_number(bytes: &mut [u8], at: usize, input: &mut Input) {
    if let Some(place) = bytes.get_mut(at..at + 8) {
        let mut now = [0; 8];
        now.copy_from_slice(place);
        let number = input.number(&[u64::from_le_bytes(now)]);
        place.copy_from_slice(&number.to_le_bytes());
    }
}

/// Returns the segment that has the last batch, and the batch's offset.
fn last_batch(fs: &MemoryFs) -> (PathBuf, usize) {
    let names = fs.list(Directory::new(DIRECTORY)).unwrap_or_default();
    let segments = names.iter().filter(|name| name.starts_with("wal-"));
    for name in segments.rev() {
        let file = Directory::new(DIRECTORY).join(name);
        let bytes = fs.contents(&file).unwrap_or_default();
        // A batch starts at a sector, with its magic number after the stamp.
        let begins = |at: &usize| bytes.get(at + 8..at + 12) == Some(b"QRB1");
        if let Some(at) = (0..bytes.len()).step_by(512).rfind(begins) {
            return (file, at);
        }
    }
    panic!("something was written");
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A batch with a recomputed checksum must be accepted, or the target would test only
    /// checksums.
    #[test]
    fn a_sealed_hard_state_is_read() {
        let VoteOnlyStore { fs, segment, at, .. } = VoteOnlyStore::new();
        // The term follows the commit index, in the 24 bytes of the item that start at offset 64.
        // It is at offset 80, which the choice 9 selects. The 3 selects a 16-bit value, here 77.
        edit_batch(&fs, &segment, at, &mut Input::new(&[9, 3, 77, 0]));
        let (_, restored) = open(&fs).expect("all checksums hold");
        assert_eq!(restored.hard_state, Some(HardState::new(77, 1, 11)));
        // The choice 12 is the number of the last batch that is known to be durable. It becomes
        // 0x0900, which is beyond the end of the log.
        edit_manifest(&fs, &mut Input::new(&[12, 3, 0, 9]));
        let error = open(&fs).expect_err("more was durable than there is");
        assert!(matches!(error, WalError::Corrupt { .. }), "{error}");
    }
}
