//! The digest of a tree, as ZooKeeper 3.6 and later record it in snapshots and transactions.
//!
//! It is the sum of a CRC-32 of the path, data and stat of each znode. It omits ACLs, but not their
//! versions.

use flate2::Crc;

use super::tree::Znode;

/// The digest under each of the [`CHARSET_ENDS`]. ZooKeeper encodes paths for it in the default
/// charset of its JVM, which the files do not name.
#[derive(Clone, Copy, Default)]
pub(super) struct Digest([u64; CHARSET_ENDS.len()]);

impl Digest {
    /// Adds a znode. The path of the root is empty.
    pub(super) fn add(&mut self, path: &str, znode: &Znode) {
        for (sum, term) in self.0.iter_mut().zip(terms(path, znode)) {
            *sum = sum.wrapping_add(term.into());
        }
    }

    pub(super) fn remove(&mut self, path: &str, znode: &Znode) {
        for (sum, term) in self.0.iter_mut().zip(terms(path, znode)) {
            *sum = sum.wrapping_sub(term.into());
        }
    }

    pub(super) fn matches(self, recorded: u64) -> bool {
        self.matches_with_error(recorded, Self::default())
    }

    /// Returns the amount by which `recorded` exceeds this digest.
    pub(super) fn error_of(self, recorded: u64) -> Self {
        Self(self.0.map(|sum| recorded.wrapping_sub(sum)))
    }

    pub(super) fn matches_with_error(self, recorded: u64, error: Self) -> bool {
        self.error_of(recorded).0.iter().zip(&error.0).any(|(found, known)| found == known)
    }
}

fn terms(path: &str, znode: &Znode) -> [u32; CHARSET_ENDS.len()] {
    if path.starts_with("/zookeeper/") {
        return Default::default();
    }
    let in_utf8 = checksum(path.as_bytes(), znode);
    CHARSET_ENDS.map(|end| match end {
        Some(end) if !path.is_ascii() => {
            let encode = |character| u8::try_from(character).ok().filter(|byte| *byte <= end);
            let bytes: Vec<_> =
                path.chars().map(|character| encode(character).unwrap_or(b'?')).collect();
            checksum(&bytes, znode)
        }
        _ => in_utf8,
    })
}

fn checksum(path: &[u8], znode: &Znode) -> u32 {
    let stat = &znode.stat;
    let mut numbers = [0; 60];
    let longs = [stat.czxid, stat.mzxid, stat.pzxid, stat.ctime, stat.mtime];
    numbers[..40].copy_from_slice(longs.map(i64::to_be_bytes).as_flattened());
    let ints = [stat.version, stat.children_made, stat.aversion];
    numbers[40..52].copy_from_slice(ints.map(i32::to_be_bytes).as_flattened());
    numbers[52..].copy_from_slice(&stat.owner.to_be_bytes());
    let mut crc = Crc::new();
    crc.update(path);
    crc.update(znode.data.as_deref().unwrap_or_default());
    crc.update(&numbers);
    crc.sum()
}

/// The version of the algorithm in all releases from 3.6 to 3.9.
pub(super) const VERSION: i32 = 2;
/// The last character of each charset that has one byte per character: UTF-8, ASCII and Latin-1.
const CHARSET_ENDS: [Option<u8>; 3] = [None, Some(0x7f), Some(0xff)];
